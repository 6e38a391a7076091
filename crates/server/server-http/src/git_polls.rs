//! What the leader knows of each Git connection besides the log: its last poll, and the webhooks that it has taken.

use holdfast_egress::{Client, Policy};
use holdfast_os::{Permit, SharedPool};
use holdfast_types::{Digest, EventId, Name, OrgId, Timestamp};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};
use tokio::sync::Notify;

/// The repositories that are asked at once. Each takes a few processes.
const POLLS_MAX: usize = 12;

/// The polls of one server.
pub struct GitPolls {
    /// For repositories and forges.
    pub egress: Client,
    turns: SharedPool<String>,
    connections: Mutex<BTreeMap<EventId, Arc<Poll>>>,
}

/// The polls of one connection.
#[derive(Default)]
pub struct Poll {
    /// Notified when the next poll should not wait for its time.
    pub hint: Notify,
    /// Held during a poll, so that no poll records an older commit after a newer one.
    pub turn: tokio::sync::Mutex<()>,
    pub facts: Mutex<PollFacts>,
}

#[derive(Default)]
pub struct PollFacts {
    /// When the repository last answered.
    pub checked: Option<Timestamp>,
    /// When the last webhook was accepted.
    pub notified: Option<Timestamp>,
    /// The digests of the bodies of the last webhooks.
    pub deliveries: VecDeque<Digest>,
    /// Why things have failed, by what it is that failed.
    pub problems: BTreeMap<&'static str, String>,
}

impl Poll {
    /// Notes that something has failed, or works again.
    pub fn note(&self, what: &'static str, why: Option<String>) {
        let problems = &mut self.facts.lock().problems;
        problems.remove(what);
        problems.extend(why.map(|why| (what, why)));
    }
}

impl GitPolls {
    pub(crate) fn new(policy: Policy) -> Self {
        let egress = Client::new(policy, |settings| settings);
        Self {
            egress,
            turns: SharedPool::new("polls of repositories", POLLS_MAX),
            connections: Mutex::default(),
        }
    }

    /// Waits until Git may run for an app, or its forge may be asked.
    pub async fn turn(&self, org: OrgId, app: &Name) -> Permit<String> {
        self.turns.take(&[format!("org {org}"), format!("app {org}/{app}")]).await
    }

    /// The polls of the connection whose settings this event has made.
    pub fn of(&self, since: EventId) -> Arc<Poll> {
        let mut all = self.connections.lock();
        // The leader's task holds the polls of each connection that it follows.
        if !all.contains_key(&since) {
            all.retain(|_, poll| Arc::strong_count(poll) > 1);
        }
        Arc::clone(all.entry(since).or_default())
    }
}
