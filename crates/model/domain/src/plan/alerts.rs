//! Raises an alert when its condition begins, and clears it when that ends. Channels get each raised alert once.

use super::{Observed, PLAN_STEPS, Step, node_liveness};
use crate::{
    alert_kinds::Alert,
    decide::Command,
    node_loss::SchedulerCommand,
    nodes::NodeHealth,
    plan::volume_alerts,
    short_list::listed,
    state::{NodeState, State},
};
use holdfast_types::{
    DurationMs, Timestamp, limits,
    plan::{NodeRole, Reason},
};

/// How long the alert about a restarted reconciler stays raised.
const RESTART_ALERT_TTL: DurationMs = DurationMs::from_secs(600);

/// The alerts to raise and to clear.
pub fn alerts(state: &State, observed: &Observed, now: Timestamp) -> Vec<Step> {
    let restarted = state.scheduler.alerts.get(&Alert::Restarted);
    let restarted = restarted.filter(|raised| raised.at <= now && now.since(raised.at) < RESTART_ALERT_TTL);
    let mut steps = vec![
        alert(state, Alert::Suspicion, node_liveness::suspicion(state, observed, now)),
        alert(state, Alert::MoveLimit, node_liveness::move_limit(state, now)),
        alert(state, Alert::Restarted, restarted.map(|raised| raised.text.clone())),
    ];
    // A new leader knows too little to raise or clear these.
    if now >= observed.since.plus(observed.lease().max(limits::LEASE_OFFLINE)) {
        steps.push(alert(state, Alert::EdgeDown, edges_down(state, observed, now)));
        steps.push(alert(state, Alert::DiskPressure, full_disks(state, observed)));
    }
    let of_volumes = volume_alerts::steps(state, observed, now);
    steps.into_iter().flatten().chain(of_volumes).take(PLAN_STEPS).collect()
}

/// Raises an alert if there are findings, and clears it if there are none. `None` if nothing changes.
pub fn alert(state: &State, alert: Alert, findings: impl IntoIterator<Item = String>) -> Option<Step> {
    let command = match (listed(findings.into_iter()), state.scheduler.alerts.contains_key(&alert)) {
        (Some(text), false) => SchedulerCommand::Raise { alert, text },
        (None, true) => SchedulerCommand::Clear { alert },
        _ => return None,
    };
    Some(Step { command: Command::Scheduler(command), cause: state.head, why: alert.name().to_owned() })
}

/// Silent edges of nodes that are not offline. A restart of an edge raises nothing, nor does its first start.
fn edges_down(state: &State, observed: &Observed, now: Timestamp) -> Vec<String> {
    let mut findings = Vec::new();
    for (id, node) in state.nodes.iter().filter(|(_, node)| node.roles.contains(&NodeRole::Edge)) {
        let edge = observed.edge(*id);
        let is_in_use = node.state == NodeState::Active && node.health == NodeHealth::Reachable;
        let is_edge_silent =
            now >= observed.expiry(edge).max(observed.last(edge).plus(limits::LEASE_OFFLINE));
        let is_agent_live = now < observed.expiry(observed.agent(*id));
        let has_just_joined = (id.time()..id.time().plus(limits::LEASE_OFFLINE)).contains(&now);

        if is_in_use && is_edge_silent && is_agent_live && !has_just_joined {
            findings.push(format!("the edge of {} does not renew its lease", node.name));
        }
    }
    findings
}

/// Reachable nodes under disk pressure.
fn full_disks(state: &State, observed: &Observed) -> Vec<String> {
    let full = state.nodes.iter().filter(|(id, node)| {
        node.health == NodeHealth::Reachable
            && observed.agent(**id).is_some_and(|agent| agent.pressure == Some(Reason::DiskFull))
    });
    full.map(|(_, node)| format!("the disk of {} is nearly full", node.name)).collect()
}
