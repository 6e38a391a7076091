//! Alerts about conditions that are normal for a moment: links that are down, and drains that wait.

use crate::heartbeats::Heartbeats;
use holdfast_domain::{
    Alert, State,
    plan::{self, Observed, Step},
};
use holdfast_types::{NodeId, Timestamp, limits};
use parking_lot::Mutex;

/// Since when a condition has lasted.
#[derive(Debug, Default)]
pub(super) struct Pending(Mutex<Option<Timestamp>>);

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
        let mut since = self.0.lock();
        *since = (!findings.is_empty()).then(|| since.unwrap_or(now).max(observed.since).min(now));
        // A new leader has no reports at first.
        let is_settled = now >= since.unwrap_or(observed.since).plus(limits::LEASE_OFFLINE);
        plan::alert(state, alert, findings).filter(|_| is_settled)
    }
}

/// Why drains are stuck.
pub(super) fn stuck_drains(state: &State, observed: &Observed, now: Timestamp) -> Vec<String> {
    let nodes = state.nodes.iter().filter(|(id, _)| !state.scheduler.is_lost(**id));
    let stuck = nodes.filter_map(|(id, node)| {
        let drain = plan::drain(state, *id, observed, now)?;
        Some(format!("the drain of {} is stuck: {}", node.name, drain.stuck.first()?))
    });
    stuck.collect()
}

/// Links that are down between nodes that both renew their leases.
pub(super) fn links_down(
    heartbeats: &Heartbeats,
    state: &State,
    observed: &Observed,
    now: Timestamp,
) -> Vec<String> {
    let is_live = |id: &NodeId| {
        let mut roles =
            observed.nodes.get(id).into_iter().flat_map(|seen| [&seen.agent, &seen.edge]).flatten();
        roles.any(|role| now < role.last.plus(limits::LEASE_SUSPECT))
    };
    let mut texts = Vec::new();
    for (id, node) in &state.nodes {
        let Some(report) = heartbeats.faulty_tunnel(*id).filter(|_| is_live(id)) else { continue };
        let error = report.error.filter(|_| !report.is_outside);
        texts.extend(error.map(|error| format!("{} has no tunnel: {error}", node.name)));
        for link in report.links.iter().filter(|link| !link.is_up()) {
            if state.node_names.get(&link.peer).is_some_and(is_live) {
                let why = link.error.as_deref().unwrap_or("no answer");
                texts.push(format!("link from {} to {}: {why}", node.name, link.peer));
            }
        }
    }
    texts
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
