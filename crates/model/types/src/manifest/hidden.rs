//! The texts of a process that viewers and plans do not show, because they come from a file of variables.
//!
//! Unlike secrets they are part of the release, and so roll back with it.

use super::{Manifest, Process, check::Errors};

/// What stands in the place of a hidden text. No manifest with it can be applied.
pub const HIDDEN_VALUE: &str = "(hidden)";
/// The keys that `hidden` can name besides variables.
const COMMANDS: [&str; 3] = ["command", "args", "health.command"];

impl Process {
    /// Each hidden text, with the name of its variable or the key of its command.
    pub fn hidden_texts(&self) -> Vec<(&str, &str)> {
        let check = self.health.as_ref().map_or(&[][..], |health| &health.command);

        let mut texts = Vec::new();
        for (key, words) in COMMANDS.into_iter().zip([&self.command[..], &self.args, check]) {
            if self.hidden.contains(key) {
                texts.extend(words.iter().map(|word| (key, word.as_str())));
            }
        }
        for name in self.hidden.iter().filter_map(|key| key.strip_prefix("env.")) {
            texts.extend(self.env.get(name).map(|value| (name, value.as_str())));
        }
        texts
    }

    /// Replaces each hidden text by [`HIDDEN_VALUE`].
    fn hide_texts(&mut self) {
        for key in &self.hidden {
            let words = match key.as_str() {
                "command" => Some(&mut self.command),
                "args" => Some(&mut self.args),
                "health.command" => self.health.as_mut().map(|health| &mut health.command),
                _ => None,
            };
            if let Some(words) = words.filter(|words| !words.is_empty()) {
                *words = vec![HIDDEN_VALUE.to_owned()];
            }

            if let Some(value) = key.strip_prefix("env.").and_then(|name| self.env.get_mut(name)) {
                HIDDEN_VALUE.clone_into(value);
            }
        }
    }

    /// `path` is that of the process or task.
    pub(super) fn check_hidden(&self, path: &str, errors: &mut Errors) {
        for key in
            self.hidden.iter().filter(|key| !key.starts_with("env.") && !COMMANDS.contains(&key.as_str()))
        {
            let problem = format!("{key:?}: expected env.NAME, command, args or health.command");
            errors.add(format!("{path}.hidden"), problem);
        }
        for (key, _) in self.hidden_texts().into_iter().filter(|(_, text)| *text == HIDDEN_VALUE) {
            let problem =
                format!("{key} was hidden from the user who copied this manifest; put its real value there");
            errors.add(format!("{path}.hidden"), problem);
        }
    }
}

impl Manifest {
    /// Whether it has files or hidden texts, which only those may read who may run commands in its environment.
    pub fn has_private_texts(&self) -> bool {
        self.workloads().any(|(_, workload)| !workload.files.is_empty() || !workload.hidden.is_empty())
    }

    /// Replaces each hidden text by [`HIDDEN_VALUE`], and the content of each file by what `file` makes of it.
    pub fn hide_private_texts(&mut self, file: impl Fn(&str) -> String) {
        for (_, workload) in self.workloads_mut() {
            workload.hide_texts();
            for mounted in &mut workload.files {
                mounted.content = file(&mounted.content).into();
            }
        }
    }

    /// The paths of the hidden texts, as in `processes.web.env.SENTRY_DSN`.
    pub fn hidden_paths(&self) -> impl Iterator<Item = String> {
        self.workloads().flat_map(|(name, workload)| {
            let path = self.workload_path(name);
            workload.hidden.iter().map(move |key| format!("{path}.{key}"))
        })
    }
}
