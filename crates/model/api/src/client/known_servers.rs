//! The servers that a client knows: those that it was given, and those that the cluster has announced.
//!
//! Command lines ([`super::failover`]) and nodes (`node_server_selector.rs`) choose among them, and differ only in when
//! they switch.

use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct KnownServers {
    /// The servers that the client was given, its own first.
    named: Vec<String>,
    /// The servers that the cluster has announced last.
    learned: watch::Sender<Vec<String>>,
    /// Where the learned servers begin, so that clients which lose a server spread over the others.
    spread: usize,
}

impl KnownServers {
    pub(crate) fn new(own: String, others: Vec<String>, learned: Vec<String>, spread: usize) -> Self {
        let named = std::iter::once(own).chain(others).collect();
        Self { named, learned: watch::Sender::new(learned), spread }
    }

    /// The announced servers, as they change.
    pub(crate) fn learned(&self) -> watch::Receiver<Vec<String>> {
        self.learned.subscribe()
    }

    /// Replaces the announced servers. An empty list is not authoritative, and changes nothing.
    pub(crate) fn learn(&self, announced: Vec<String>) {
        if !announced.is_empty() {
            self.learned.send_if_modified(|current| {
                let is_new = *current != announced;
                *current = announced;
                is_new
            });
        }
    }

    /// Each server once, in the order in which this client tries them.
    pub(crate) fn all(&self) -> Vec<String> {
        let learned = self.learned.borrow();
        let begin = self.spread % learned.len().max(1);
        let mut all = Vec::new();
        for server in self.named.iter().chain(&learned[begin..]).chain(&learned[..begin]) {
            if !all.contains(server) {
                all.push(server.clone());
            }
        }
        all
    }

    /// [`Self::all`], beginning with `first` if that is known.
    pub(crate) fn all_from(&self, first: &str) -> Vec<String> {
        let mut all = self.all();
        let begin = all.iter().position(|server| server == first).unwrap_or(0);
        all.rotate_left(begin);
        all
    }
}
