//! Alerts about conditions that are normal for a moment: links that are down, and drains that wait.

use crate::heartbeats::Heartbeats;
use holdfast_domain::{
    Alert, State,
    plan::{self, Observed, Step},
    state::NodeState,
};
use holdfast_types::{NodeId, Timestamp, limits};
use parking_lot::Mutex;

/// Since when a condition has lasted.
#[derive(Debug, Default)]
pub(super) struct Pending {
    first_seen: Mutex<Option<Timestamp>>,
}

impl Pending {
    /// Raises an alert when there have been findings for [`limits::LEASE_OFFLINE`], and clears it when there are none.
    pub(super) fn alert(
        &self,
        state: &State,
        observed: &Observed,
        now: Timestamp,
        alert: Alert,
        findings: Vec<String>,
    ) -> Option<Step> {
        let mut first_seen = self.first_seen.lock();
        if findings.is_empty() {
            *first_seen = None;
        } else {
            // Findings from before this server became the leader do not count.
            let start = first_seen.unwrap_or(now).max(observed.since);
            *first_seen = Some(start.min(now));
        }

        // A new leader has no reports at first, so it also waits before it clears an alert.
        let waiting_since = first_seen.unwrap_or(observed.since);
        if now < waiting_since.plus(limits::LEASE_OFFLINE) {
            return None;
        }

        plan::alert(state, alert, findings)
    }
}

/// Why drains are stuck.
pub(super) fn stuck_drains(state: &State, observed: &Observed, now: Timestamp) -> Vec<String> {
    let mut findings = Vec::new();
    for (id, node) in &state.nodes {
        if node.state != NodeState::Draining || state.scheduler.is_lost(*id) {
            continue;
        }
        if let Some(drain) = plan::drain(state, *id, observed, now)
            && let Some(reason) = drain.stuck.first()
        {
            findings.push(format!("the drain of {} is stuck: {reason}", node.name));
        }
    }
    findings
}

/// Links that are down between nodes that both renew their leases.
pub(super) fn links_down(
    heartbeats: &Heartbeats,
    state: &State,
    observed: &Observed,
    now: Timestamp,
) -> Vec<String> {
    let mut findings = Vec::new();
    for (id, report) in &heartbeats.faulty_tunnels() {
        let Some(node) = state.nodes.get(id) else { continue };
        if !renews_lease(observed, id, now) {
            continue;
        }

        if !report.is_outside
            && let Some(error) = &report.error
        {
            findings.push(format!("{} has no tunnel: {error}", node.name));
        }

        for link in report.links.iter().filter(|link| !link.is_up()) {
            if let Some(peer_id) = state.node_names.get(&link.peer)
                && renews_lease(observed, peer_id, now)
            {
                let why = link.error.as_deref().unwrap_or("no answer");
                findings.push(format!("link from {} to {}: {why}", node.name, link.peer));
            }
        }
    }
    findings
}

/// Whether the agent or the edge of a node has renewed its lease recently.
fn renews_lease(observed: &Observed, node: &NodeId, now: Timestamp) -> bool {
    let Some(status) = observed.nodes.get(node) else { return false };
    let mut roles = status.agent.iter().chain(&status.edge);
    roles.any(|role| now < role.last.plus(limits::LEASE_SUSPECT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{START, envelope};
    use holdfast_api::{Link, OverlayReport};
    use holdfast_domain::{
        Command, Event, SchedulerCommand,
        plan::{NodeStatus, RoleStatus},
    };
    use holdfast_types::{ByteSize, DurationMs, MilliCpu, TokenId, plan::Capacity};

    const NODES: [(NodeId, &str); 2] = [(NodeId::from_u128(1), "a"), (NodeId::from_u128(2), "b")];

    fn enrolled() -> State {
        let mut state = State::default();
        for (node, name) in NODES {
            let event = Event::NodeEnrolled {
                node,
                name: name.parse().expect("a name"),
                roles: Default::default(),
                capacity: Capacity { memory: ByteSize::from_mib(1), cpu: MilliCpu::new(1) },
                prefix: std::net::Ipv6Addr::UNSPECIFIED,
                join: TokenId::from_u128(1),
            };
            state.apply(&envelope(state.head.next(), event));
        }
        state
    }

    #[test]
    fn link_down_is_partition_unless_peer_is_silent() {
        let state = enrolled();
        let heartbeats = Heartbeats::new(START);
        let pending = Pending::default();
        let peer = "b".parse().expect("a name");
        let links = vec![Link { peer, round_trip_us: None, loss_percent: 100, mtu: None, error: None }];
        heartbeats.record_tunnel(NODES[0].0, OverlayReport { links, ..OverlayReport::default() });
        let error = Some(OverlayReport::OUTSIDE.to_owned());
        heartbeats
            .record_tunnel(NODES[1].0, OverlayReport { error, is_outside: true, ..OverlayReport::default() });
        let check = |seconds: u64, heard: usize| {
            let now = START.plus(DurationMs::from_secs(seconds));
            let agent = Some(RoleStatus { last: now, ..RoleStatus::default() });
            let seen = NodeStatus { agent, ..NodeStatus::default() };
            let nodes = NODES[..heard].iter().map(|(id, _)| (*id, seen.clone())).collect();
            let observed = Observed { since: START, nodes, ..Observed::default() };
            let down = links_down(&heartbeats, &state, &observed, now);
            pending.alert(&state, &observed, now, Alert::Partition, down).map(|step| step.command)
        };
        assert_eq!([check(0, 1), check(100, 1), check(101, 2), check(130, 2)], [None, None, None, None]);
        let text = "link from a to b: no answer".to_owned();
        let raise = SchedulerCommand::Raise { alert: Alert::Partition, text };
        assert_eq!(check(131, 2), Some(Command::Scheduler(raise)));
    }
}
