//! The servers that the cluster of a context has announced.
//!
//! Any command may write them, so they have a file of their own: two commands at once must not lose a token.

use super::saved::SavedContexts;
use crate::files;
use holdfast_api::Fingerprint;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The place of one context in that file.
#[derive(Clone, Debug)]
pub struct AnnouncedServers {
    path: PathBuf,
    context: String,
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
        Some(Self { path: path.with_extension("servers"), context: saved.name().to_string(), of })
    }

    /// The stored servers; none if the file cannot be read.
    pub fn load(&self) -> Vec<String> {
        let entry = self.entries().remove(&self.context).filter(|entry| entry.of == self.of);
        entry.map(|entry| entry.servers).unwrap_or_default()
    }

    /// Stores servers that have changed. If that fails, as in a read-only directory, the next command learns them again.
    pub fn store(&self, servers: Vec<String>) {
        if servers != self.load() {
            let mut entries = self.entries();
            entries.insert(self.context.clone(), Entry { of: self.of.clone(), servers });
            let text = toml::to_string(&entries).expect("it is plain data");
            let _best_effort = files::replace_private(&self.path, &text);
        }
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
}
