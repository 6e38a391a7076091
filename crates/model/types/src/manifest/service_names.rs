//! The names by which instances reach processes.

use super::{Manifest, check::Errors, check_runtime::is_host_label};
use crate::Name;

/// Aliases of a process.
const ALIASES: usize = 16;

impl Manifest {
    /// Each name in lower case, with its process: host names, aliases, then the processes' own. Of equal ones the last
    /// counts.
    pub fn names(&self) -> impl Iterator<Item = (String, Name)> {
        let all = self.processes.iter();
        let hosts = all.clone().filter_map(|(name, process)| Some((process.hostname.as_deref()?, name)));
        let aliases =
            all.flat_map(|(name, process)| process.aliases.iter().map(move |alias| (&**alias, name)));
        let own = self.processes.keys().map(|name| (name.as_str(), name));
        hosts.chain(aliases).chain(own).map(|(text, name)| (text.to_ascii_lowercase(), name.clone()))
    }

    pub(super) fn check_aliases(&self, errors: &mut Errors) {
        for (name, process) in &self.processes {
            let path = format!("processes.{name}.aliases");
            if process.aliases.len() > ALIASES {
                return errors.add(path, format!("expected at most {ALIASES} aliases"));
            }
            for alias in &process.aliases {
                if !is_alias(alias) {
                    let expected = "letters, digits, `-` and `_`, at most 63 between dots, as in \"my_db\"";
                    errors.add(&path, format!("{alias:?} is not a host name; expected {expected}"));
                } else if let Some((_, other)) =
                    self.names().find(|(text, other)| other != name && text.eq_ignore_ascii_case(alias))
                {
                    errors.add(&path, format!("{alias:?} is a name of the process {other} too; remove one"));
                }
            }
        }
    }
}

fn is_alias(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(|label| label.len() <= 63 && is_host_label(label))
}
