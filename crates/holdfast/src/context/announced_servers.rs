//! The servers that the cluster of a context has announced.
//!
//! Any command may write them, so they have a file of their own: two commands at once must not lose a token. The
//! context itself is written only when its server has left the cluster.

use super::{is_same_address, saved::SavedContexts};
use crate::files;
use holdfast_api::Fingerprint;
use holdfast_types::Name;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The place of one context in that file.
#[derive(Clone, Debug)]
pub struct AnnouncedServers {
    path: PathBuf,
    /// The file of the saved contexts.
    contexts_path: PathBuf,
    context: Name,
    /// A hash of its servers and its token. A context that now has another cluster must not send its token to the old one.
    of: String,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    of: String,
    servers: Vec<String>,
}

impl AnnouncedServers {
    /// For the current context of the file at `path`; none if nothing is saved.
    pub fn of(saved: &SavedContexts, path: &Path) -> Option<Self> {
        let both = format!("{} {}", saved.server.as_ref()?, saved.token.as_deref().unwrap_or_default());
        let of = Fingerprint::of(both.as_bytes()).to_string();
        Some(Self {
            path: path.with_extension("servers"),
            contexts_path: path.to_owned(),
            context: saved.name(),
            of,
        })
    }

    /// The stored servers; none if the file cannot be read.
    pub fn load(&self) -> Vec<String> {
        let entry = self.entries().remove(self.context.as_str()).filter(|entry| entry.of == self.of);
        entry.map(|entry| entry.servers).unwrap_or_default()
    }

    /// Stores servers that have changed. If that fails, as in a read-only directory, the next command learns them again.
    pub fn store(&self, servers: Vec<String>) {
        if servers != self.load() {
            let mut entries = self.entries();
            entries.insert(self.context.to_string(), Entry { of: self.of.clone(), servers });
            let text = toml::to_string(&entries).expect("it is plain data");
            let _best_effort = files::replace_private(&self.path, &text);
        }
    }

    /// Whether `server` is among the stored servers, and no longer among those that are `announced` now. An address
    /// that was never announced, such as that of a tunnel, is the user's own choice.
    pub fn has_left(&self, server: &str, announced: &[String]) -> bool {
        let is_in = |servers: &[String]| servers.iter().any(|other| is_same_address(other, server));
        is_in(&self.load()) && !is_in(announced)
    }

    /// Saves `successor` in the context, in the place of the server `left`. Returns the context's new place in the file
    /// of announced servers; none if the context cannot be written, or has been changed meanwhile.
    pub fn replace_server(&self, left: &str, successor: &str) -> Option<Self> {
        let mut saved = SavedContexts::load(Some(&self.contexts_path)).ok()?;
        let current = saved.name();
        saved.select(&self.context).ok()?;
        if Self::of(&saved, &self.contexts_path)?.of != self.of {
            return None;
        }

        let mut servers = saved.servers();
        servers.retain(|server| !is_same_address(server, left) && !is_same_address(server, successor));
        servers.insert(0, successor.to_owned());
        saved.server = Some(servers.join(","));
        let replaced = Self::of(&saved, &self.contexts_path);

        saved.select(&current).ok()?;
        saved.save(&self.contexts_path).ok()?;
        replaced
    }

    fn entries(&self) -> BTreeMap<String, Entry> {
        toml::from_str(&std::fs::read_to_string(&self.path).unwrap_or_default()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learned_servers_are_not_used_for_another_cluster() {
        let dir = tempfile::tempdir().expect("a directory");
        let learned = |server: &str, token: &str| {
            let saved = SavedContexts {
                server: Some(server.into()),
                token: Some(token.into()),
                ..SavedContexts::default()
            };
            AnnouncedServers::of(&saved, &dir.path().join("context.toml")).expect("it is saved")
        };
        learned("https://one", "hf_a").store(vec!["https://two".into()]);
        assert_eq!(learned("https://one", "hf_a").load(), ["https://two"]);
        assert!(learned("https://one", "hf_b").load().is_empty());
        assert!(learned("https://other", "hf_a").load().is_empty());
    }

    #[test]
    fn context_follows_when_its_announced_server_leaves() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("context.toml");
        let mut saved = SavedContexts::default();
        saved.keep("https://old", "hf_a");
        let file = AnnouncedServers::of(&saved, &path).expect("it is saved");
        saved.keep("https://elsewhere", "hf_b");
        saved.save(&path).expect("written");

        let both = ["https://old".to_owned(), "https://new".to_owned()];
        assert!(!file.has_left("https://old", &both[1..]), "it was never announced");
        file.store(both.to_vec());
        assert!(!file.has_left("https://old", &both), "it is only down");
        assert!(file.has_left("https://old", &both[1..]));

        file.replace_server("https://old", "https://new").expect("written");
        saved.contexts.values_mut().next().expect("the first context").server = Some("https://new".into());
        assert_eq!(SavedContexts::load(Some(&path)).expect("read"), saved);
        assert!(file.replace_server("https://old", "https://third").is_none(), "it has changed meanwhile");
    }
}
