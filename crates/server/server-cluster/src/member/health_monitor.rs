//! Logs changes in the cluster's health, one line each. The consensus library's own log has a line for every failed
//! heartbeat and is not used.

use super::Cluster;
use crate::peer::MEMBER_LIST_TTL;
use holdfast_log::cluster::Status;
use holdfast_server_core::Core;
use holdfast_types::{DurationMs, NodeId, Timestamp};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Interval between checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// Checks without a leader before that is reported: a new leader has no answers yet.
const MIN_CHECKS: u8 = 3;
/// A member that lacks more entries than this is behind; the alert `HoldfastReplicationLag` uses the same number.
const BEHIND_ENTRIES: u64 = 1000;
/// A member has caught up when it lacks at most this many entries.
const CAUGHT_UP_ENTRIES: u64 = 100;

/// A change in the cluster's health.
#[derive(Debug, PartialEq, Eq)]
enum HealthChange {
    /// The leader, confirmed by a majority; none if there is no leader.
    Leads(Option<NodeId>),
    /// A member lacks this many entries.
    Behind(NodeId, u64),
    /// A member that was behind has caught up.
    CaughtUp(NodeId),
}

/// What was logged last.
#[derive(Default)]
struct Monitor {
    leader: Option<Option<NodeId>>,
    /// Checks since a leader was last found.
    checks_without_leader: u8,
    behind: BTreeSet<NodeId>,
}

impl Cluster {
    /// Logs every change, and tells the leases of a leader which servers are silent, until shutdown.
    pub async fn monitor_health(self, core: Core, shutdown: CancellationToken) {
        let mut monitor = Monitor::default();
        // No peer has been heard from right after a start.
        let mut pause = tokio::time::sleep(MEMBER_LIST_TTL.into());
        while shutdown.run_until_cancelled(pause).await.is_some() {
            pause = holdfast_os::next_tick(INTERVAL);
            let status = self.log().status();
            for change in monitor.check(&status) {
                log_change(&self, &status, &change);
            }
            if core.leads() {
                core.heartbeats().set_server_silences(&self.silences(core.steady()), core.now());
            }
        }
    }

    /// How long ago each member that was ever heard has last asked or answered.
    fn silences(&self, steady: Timestamp) -> BTreeMap<NodeId, DurationMs> {
        let mut silences = BTreeMap::new();
        for (node, contact) in self.contacts().all() {
            silences.insert(node, steady.since(contact.last_heard));
        }

        for (node, health) in self.transport().health() {
            let Some(last_response) = health.last_heard else { continue };
            let silence = steady.since(last_response);
            let shortest = silences.entry(node).or_insert(silence);
            *shortest = silence.min(*shortest);
        }
        silences
    }
}

impl Monitor {
    fn check(&mut self, status: &Status) -> Vec<HealthChange> {
        let mut changes = Vec::new();

        // A single member is always the leader.
        if status.members.len() > 1 {
            let leader = heard_leader(status);
            self.checks_without_leader =
                if leader.is_some() { 0 } else { self.checks_without_leader.saturating_add(1) };
            let is_confirmed = leader.is_some() || self.checks_without_leader >= MIN_CHECKS;
            if is_confirmed && self.leader.replace(leader) != Some(leader) {
                changes.push(HealthChange::Leads(leader));
            }
        }

        // Only the leader knows the position of the others.
        self.behind.retain(|node| status.matched.contains_key(node));
        for (node, stored) in &status.matched {
            let missing = status.committed.get().saturating_sub(stored.get());
            if missing > BEHIND_ENTRIES && self.behind.insert(*node) {
                changes.push(HealthChange::Behind(*node, missing));
            } else if missing <= CAUGHT_UP_ENTRIES && self.behind.remove(node) {
                changes.push(HealthChange::CaughtUp(*node));
            }
        }
        changes
    }
}

/// The leader, if it was heard here or a majority answered it lately.
fn heard_leader(status: &Status) -> Option<NodeId> {
    let is_alone = status.voters.iter().eq([&status.own]);
    let is_recent = status.last_contact.is_some_and(|silence| silence < Duration::from(MEMBER_LIST_TTL));
    if is_alone || is_recent { status.leader } else { None }
}

fn log_change(cluster: &Cluster, status: &Status, change: &HealthChange) {
    match change {
        HealthChange::Leads(Some(node)) => {
            tracing::info!(%node, name = member_name(status, node), "leader elected");
        }
        HealthChange::Leads(None) => tracing::warn!(why = cluster.why_no_leader(), "no leader for writes"),
        HealthChange::Behind(node, missing) => {
            tracing::warn!(%node, name = member_name(status, node), entries = missing, "a member is behind");
        }
        HealthChange::CaughtUp(node) => {
            tracing::info!(%node, name = member_name(status, node), "a member has caught up");
        }
    }
}

fn member_name<'a>(status: &'a Status, node: &NodeId) -> &'a str {
    status.members.get(node).map_or("", |member| member.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_server_core::fixtures::{id, status};
    use holdfast_types::Index;

    /// Member 1 of three, which leads and was answered so long ago.
    fn leads(heard: Duration) -> Status {
        let heard = Some(heard);
        Status { last_contact: heard, ..status(&[1, 2, 3], &[], &[(1, 9), (2, 9), (3, 9)]) }
    }

    #[test]
    fn quorum_loss_and_recovery_are_each_reported_once() {
        let now = Duration::ZERO;
        let long_ago = Duration::from(MEMBER_LIST_TTL);
        let mut monitor = Monitor::default();
        assert_eq!(monitor.check(&leads(now)), [HealthChange::Leads(Some(id(1)))]);
        assert_eq!(monitor.check(&leads(now)), []);
        for _ in 1..MIN_CHECKS {
            assert_eq!(monitor.check(&leads(long_ago)), [], "it may be for a moment");
        }
        assert_eq!(monitor.check(&leads(long_ago)), [HealthChange::Leads(None)]);
        assert_eq!(monitor.check(&Status { leader: None, ..leads(now) }), [], "still no leader");
        assert_eq!(
            monitor.check(&Status { leader: Some(id(2)), ..leads(now) }),
            [HealthChange::Leads(Some(id(2)))]
        );
        assert_eq!(monitor.check(&leads(now)), [HealthChange::Leads(Some(id(1)))]);
    }

    #[test]
    fn new_leader_without_responses_yet_raises_no_alert() {
        let mut monitor = Monitor::default();
        let follows = Status { leader: Some(id(2)), ..leads(Duration::ZERO) };
        assert_eq!(monitor.check(&follows), [HealthChange::Leads(Some(id(2)))]);
        assert_eq!(monitor.check(&Status { last_contact: None, ..leads(Duration::ZERO) }), []);
        assert_eq!(monitor.check(&leads(Duration::ZERO)), [HealthChange::Leads(Some(id(1)))]);
    }

    #[test]
    fn single_member_reports_nothing() {
        assert_eq!(Monitor::default().check(&status(&[1], &[], &[(1, 9)])), []);
    }

    #[test]
    fn lagging_member_is_reported_until_caught_up() {
        let mut monitor = Monitor::default();
        monitor.check(&leads(Duration::ZERO));
        let mut at = |stored: u64| {
            let mut status = leads(Duration::ZERO);
            status.committed = Index::new(5000);
            status.matched = [(id(1), 5000), (id(2), stored)].map(|(id, at)| (id, Index::new(at))).into();
            monitor.check(&status)
        };
        assert_eq!(at(4000), []);
        assert_eq!(at(3999), [HealthChange::Behind(id(2), 1001)]);
        assert_eq!(at(3000), [], "it is known");
        assert_eq!(at(4100), [], "it has not caught up yet");
        assert_eq!(at(4900), [HealthChange::CaughtUp(id(2))]);
        assert_eq!(at(4899), []);
        assert_eq!(at(0), [HealthChange::Behind(id(2), 5000)]);
        assert_eq!(monitor.check(&leads(Duration::ZERO)), [HealthChange::CaughtUp(id(2))]);
    }

    #[test]
    fn former_leader_does_not_report_member_caught_up() {
        let mut monitor = Monitor::default();
        let mut far = leads(Duration::ZERO);
        far.committed = Index::new(5000);
        assert_eq!(monitor.check(&far).len(), 4, "who leads, and three that are behind");
        let follows = Status { leader: Some(id(2)), matched: [].into(), ..far };
        assert_eq!(monitor.check(&follows), [HealthChange::Leads(Some(id(2)))]);
    }
}
