//! The saved contexts of a user: one per server, in one file.
//!
//! The current context is at the top of the file, the others are below `[contexts.NAME]`. So a file with one context has
//! the format of versions without names.

use super::{DEFAULT_SERVER, is_known, is_same_address, servers, with_known_fingerprints};
use crate::{args::Global, failure::Failure, files};
use holdfast_types::Name;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    mem,
    path::{Path, PathBuf},
};

/// The name of the first context.
const FIRST: &str = "default";
/// The command that lists them.
const LISTS: &str = "holdfast contexts";

/// The current context and the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedContexts {
    /// The name, unless it is `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<Name>,
    pub server: Option<String>,
    /// The token for that server.
    pub token: Option<String>,
    pub org: Option<Name>,
    pub app: Option<Name>,
    /// The environment.
    pub env: Option<Name>,
    /// The other contexts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub contexts: BTreeMap<Name, SavedContexts>,
}

/// The file of the contexts: `$HOLDFAST_CONFIG`, or one in the user's configuration directory.
pub fn saved_path() -> Option<PathBuf> {
    if let Some(path) = files::path_variable("HOLDFAST_CONFIG") {
        return Some(path);
    }

    let base = match files::path_variable("XDG_CONFIG_HOME") {
        Some(base) => base,
        None => std::env::home_dir()?.join(".config"),
    };
    Some(base.join("holdfast").join("context.toml"))
}

fn unreadable(path: &Path, why: &str, next: &str) -> Failure {
    let what = format!("the saved contexts in {} cannot be read: {}", path.display(), why.trim_end());
    Failure::usage(what, next)
}

impl SavedContexts {
    /// Reads the saved contexts; without a file there is one empty context.
    pub fn load(path: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = path else { return Ok(Self::default()) };
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => {
                return Err(unreadable(path, &error.to_string(), "name another file with HOLDFAST_CONFIG"));
            }
        };

        let next = "correct that line; the file has the tokens of all contexts";
        toml::from_str(&text).map_err(|error| unreadable(path, &files::toml_error(&text, &error), next))
    }

    /// Writes the file, readable only by its owner.
    pub fn save(&self, path: &Path) -> std::io::Result<()> {
        files::replace_private(path, &toml::to_string(self).expect("a context is plain data"))
    }

    /// The name of the current context.
    pub fn name(&self) -> Name {
        self.name.clone().unwrap_or_else(|| FIRST.parse().expect("a valid name"))
    }

    /// The URLs of its servers.
    pub fn servers(&self) -> Vec<String> {
        servers(self.server.as_deref().unwrap_or(DEFAULT_SERVER))
    }

    /// Switches to another context.
    ///
    /// # Errors
    /// There is no context of this name.
    pub fn select(&mut self, name: &Name) -> Result<(), Failure> {
        if *name == self.name() {
            return Ok(());
        }
        let Some(context) = self.contexts.remove(name) else {
            return Err(Failure::usage(format!("there is no context `{name}`"), LISTS));
        };
        self.switch_to(name.clone(), context);
        Ok(())
    }

    /// Creates a context and switches to it.
    pub fn create_and_select(&mut self, name: Name) {
        self.switch_to(name, Self::default());
    }

    fn switch_to(&mut self, name: Name, context: Self) {
        let mut contexts = mem::take(&mut self.contexts);
        let previous_name = self.name();
        let previous = Self { name: None, ..mem::take(self) };
        // An empty context is not kept.
        if previous != Self::default() {
            contexts.insert(previous_name, previous);
        }

        let name = (name.as_str() != FIRST).then_some(name);
        *self = Self { name, contexts, ..context };
    }

    /// Switches to the context that the command line selects; gives its name if it is not the current one.
    ///
    /// # Errors
    /// The command line names a context that does not exist.
    pub fn select_context(&mut self, global: &Global) -> Result<Option<Name>, Failure> {
        let before = self.name();
        if let Some(name) = &global.context {
            self.select(name)?;
        } else if let Some(list) = &global.server
            && !self.knows(list)
            && let Some(name) = self.find_other(|other| other.knows(list))
        {
            self.select(&name)?;
        }
        Ok(Some(self.name()).filter(|name| *name != before))
    }

    /// The name of the first other context that meets a condition.
    fn find_other(&self, condition: impl Fn(&Self) -> bool) -> Option<Name> {
        let (name, _) = self.contexts.iter().find(|(_, other)| condition(other))?;
        Some(name.clone())
    }

    /// Whether this context has all these servers.
    fn knows(&self, list: &str) -> bool {
        let own_servers = self.servers();
        let named = with_known_fingerprints(list, &own_servers);
        !named.is_empty() && named.iter().all(|server| is_known(server, &own_servers))
    }

    /// Saves the token of a server in the context of its address, or in a new one, and switches to it. It never replaces
    /// another token: that may be the only copy.
    pub fn keep(&mut self, server: &str, token: &str) {
        // The only context is reused for another server if it has no token to lose.
        let is_reusable = self.token.is_none() && self.contexts.is_empty();
        if !self.can_keep(server, token) && !is_reusable {
            match self.find_other(|other| other.can_keep(server, token)) {
                Some(name) => self.select(&name).expect("it was found"),
                None => self.create_and_select(self.name_for(server)),
            }
        }
        self.server = Some(server.to_owned());
        self.token = Some(token.to_owned());
    }

    /// Whether this context has neither another server nor another token.
    fn can_keep(&self, server: &str, token: &str) -> bool {
        let server_fits = self.server.as_deref().is_none_or(|saved| is_same_address(saved, server));
        let token_fits = self.token.as_deref().is_none_or(|saved| saved == token);
        server_fits && token_fits
    }

    /// An unused context name, derived from the host of a server.
    pub fn name_for(&self, server: &str) -> Name {
        let stem = name_stem(server);
        let mut text = stem.clone();
        let mut number = 1;
        loop {
            let name: Name = text.parse().expect("letters, digits and hyphens");
            if name != self.name() && !self.contexts.contains_key(&name) {
                return name;
            }
            number += 1;
            text = format!("{stem}-{number}");
        }
    }
}

/// The host of the first server in a list, as a valid name that leaves room for a number.
fn name_stem(server: &str) -> String {
    let without_scheme = server.split_once("://").map_or(server, |(_, rest)| rest);
    let address = without_scheme.split(['/', '#', ',']).next().unwrap_or_default();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    if ["127.0.0.1", "[::1]", "localhost"].contains(&host) {
        return "local".to_owned();
    }

    let hyphenated = host.to_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    let shortened: String = hyphenated.trim_matches('-').chars().take(50).collect();
    if shortened.is_empty() { "server".to_owned() } else { shortened.trim_end_matches('-').to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn one() -> SavedContexts {
        let name = |text: &str| Some(text.parse().expect("valid"));
        let server = Some("https://10.0.0.1:7070".into());
        SavedContexts {
            server,
            token: Some("secret".into()),
            org: name("acme"),
            app: name("old"),
            ..SavedContexts::default()
        }
    }

    #[test]
    fn the_saved_context_is_for_its_owner_only() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a/b/context.toml");
        one().save(&path).expect("saved");
        one().save(&path).expect("saved over itself");
        assert_eq!(std::fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        assert_eq!(SavedContexts::load(Some(&path)).expect("read"), one());
        std::fs::write(&path, "server = 5").expect("written");
        assert_eq!(SavedContexts::load(Some(&path)).expect_err("damaged").exit, 2);
        assert_eq!(
            SavedContexts::load(Some(&dir.path().join("none"))).expect("empty"),
            SavedContexts::default()
        );
    }

    #[test]
    fn each_server_has_a_context_and_no_token_is_lost() {
        let mut saved = SavedContexts::default();
        saved.keep(DEFAULT_SERVER, "hf_first");
        assert_eq!((saved.name().as_str(), saved.contexts.len()), ("default", 0), "a file as it always was");
        saved.keep(DEFAULT_SERVER, "hf_first");
        assert!(saved.contexts.is_empty(), "the same token makes no other");
        saved.keep("https://10.0.0.1:7070", "hf_far");
        assert_eq!(saved.name().as_str(), "10-0-0-1");
        saved.keep(DEFAULT_SERVER, "hf_second");
        assert_eq!(
            saved.name().as_str(),
            "local",
            "another data directory at the same address has another owner"
        );
        assert_eq!(
            saved.contexts.values().filter_map(|one| one.token.as_deref()).collect::<Vec<_>>(),
            ["hf_far", "hf_first"]
        );
        saved.keep(&format!("https://10.0.0.1:7070#sha256={}", "ab".repeat(32)), "hf_far");
        assert_eq!((saved.name().as_str(), saved.contexts.len()), ("10-0-0-1", 2));
        let text = toml::to_string(&saved).expect("plain data");
        assert_eq!(toml::from_str::<SavedContexts>(&text).expect("read"), saved);
    }

    #[test]
    fn selects_context_by_name_or_server() {
        let mut saved = one();
        saved.create_and_select("far".parse().expect("valid"));
        saved.server = Some("https://far:7070".into());
        saved.token = Some("hf_far".into());
        let chosen = |context: Option<&str>, server: Option<&str>| {
            let context = context.map(|name| name.parse().expect("valid"));
            let global = Global { context, server: server.map(str::to_owned), ..Global::default() };
            let mut saved = saved.clone();
            let chosen = saved.select_context(&global)?;
            Ok::<_, Failure>((chosen.map(|name| name.to_string()), saved.token.expect("a token")))
        };
        let default = (Some("default".to_owned()), "secret".to_owned());
        assert_eq!(chosen(None, None).expect("there"), (None, "hf_far".to_owned()));
        assert_eq!(chosen(Some("default"), None).expect("there"), default);
        assert_eq!(chosen(None, Some("https://10.0.0.1:7070/")).expect("there"), default);
        assert_eq!(chosen(None, Some("https://nobody:7070")).expect("there"), (None, "hf_far".to_owned()));
        let failure = chosen(Some("typo"), None).expect_err("not there");
        assert_wording!("unknown context", failure.text());
    }
}
