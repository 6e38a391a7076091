//! Nodes by their leases, when the instances of offline ones may be replaced, and the horizon of requests.
//!
//! An offline node may only be cut off from the control plane. Its instances therefore stay in the plans of edges until
//! [`rollout`](mod@super::rollout) has replaced them. Nothing is replaced when most nodes are silent at once: then it is more likely
//! that this observer is cut off.

use super::{Observed, PLAN_STEPS, Step, fresh};
use crate::{
    Alert, NodeCommand, RequestCommand,
    decide::Command,
    hosts,
    nodes::NodeHealth,
    observed::LEASE_FAILOVER,
    requests::VERDICTS,
    state::{Node, NodeState, State},
    upgrades::Process,
};
use holdfast_types::{DurationMs, EnvId, NodeId, Timestamp, limits, plan::NodeRole};

/// Between two moves of the horizon, so that it does not fill the log.
const HORIZON_STEP: DurationMs = DurationMs::from_secs(600);
/// How much longer than its lease a host may be silent while it installs another version of Holdfast. Its instances run
/// on meanwhile. This is enough to notice that the version crashes or does not start, and to go back.
const UPGRADE_GRACE: DurationMs = DurationMs::from_secs(180);

/// When the last lease of a node's roles ends. A node that has just enrolled gets time to start them.
///
/// Nodes get more than a lease to find a new leader, but not one on the machine of a lost server: two silent
/// programs say that the machine is gone, not that the node is searching.
fn lease_expiry(state: &State, observed: &Observed, id: NodeId, now: Timestamp) -> Timestamp {
    let last_report =
        [observed.agent(id), observed.edge(id)].into_iter().flatten().max_by_key(|role| role.last);
    match last_report {
        None if observed.lost_servers.iter().any(|server| hosts::is_beside(state, id, *server)) => {
            observed.since.max(observed.resumed).plus(observed.lease())
        }
        None if id.time() <= now => {
            observed.expiry(None).max(id.time().plus(observed.lease().max(LEASE_FAILOVER)))
        }
        _ => observed.expiry(last_report),
    }
}

/// Whether a role of a node has renewed its lease, and that is not over.
fn has_live_lease(observed: &Observed, id: NodeId, now: Timestamp) -> bool {
    let mut roles = [observed.agent(id), observed.edge(id)].into_iter().flatten();
    roles.any(|role| fresh(Some(role), now) && now < role.last.plus(observed.lease()))
}

/// Whether a node is offline, and has not just returned.
pub(super) fn is_offline(observed: &Observed, id: NodeId, node: &Node, now: Timestamp) -> bool {
    node.health == NodeHealth::Offline && !has_live_lease(observed, id, now)
}

/// Returns a warning if most nodes are silent at once.
///
/// In that case this server may be the one that is cut off from the network, so no instance is replaced. Disabled nodes
/// do not count, nor do nodes that an operator has confirmed as lost.
pub fn suspicion(state: &State, observed: &Observed, now: Timestamp) -> Option<String> {
    let counted_nodes = state.nodes.iter().filter(|(id, node)| {
        node.roles.contains(&NodeRole::Agent)
            && node.state != NodeState::Disabled
            && !state.scheduler.is_lost(**id)
    });

    // Leases of nodes that fail together end a moment apart, so a node counts as silent after half of its lease.
    let soon = now.plus(DurationMs::from_ms(observed.lease().as_ms() / 2));
    let mut all = 0u64;
    let mut silent = 0u64;
    let mut has_expired_lease = false;
    for (id, node) in counted_nodes {
        let is_offline = is_offline(observed, *id, node, now);
        let lease_end = lease_expiry(state, observed, *id, now);
        all += 1;
        if is_offline || lease_end <= soon {
            silent += 1;
        }
        if is_offline || lease_end <= now {
            has_expired_lease = true;
        }
    }

    let is_majority_silent = all >= 2 && silent * 2 > all;
    let is_suspicious = has_expired_lease && is_majority_silent;
    if !is_suspicious {
        return None;
    }
    Some(format!(
        "{silent} of {all} nodes are silent at once: this server may be cut off, so nothing is replaced \
         until they return or are confirmed as lost (holdfast nodes confirm-lost NODE)"
    ))
}

/// Why nothing is replaced though nodes are offline: too much was moved in the last hour.
pub(super) fn move_limit(state: &State, now: Timestamp) -> Option<String> {
    let moves = state.scheduler.moves(now);
    let limit = state.move_limit();
    if moves < limit {
        return None;
    }
    Some(format!(
        "{moves} instances were moved in the last hour (limit {limit}): only nodes that are confirmed as \
         lost are replaced (holdfast nodes confirm-lost NODE)"
    ))
}

/// Says why the instances that an environment has on an offline node are not replaced yet. Returns `None` if they may
/// be replaced now.
pub(super) fn why_not_replaced(
    state: &State,
    observed: &Observed,
    env: EnvId,
    node: NodeId,
    now: Timestamp,
) -> Option<String> {
    let scheduler = &state.scheduler;
    if scheduler.is_lost(node) {
        return None;
    }
    if let Some(why) = suspicion(state, observed, now) {
        return Some(why);
    }
    if let Some(why) = move_limit(state, now) {
        return Some(why);
    }

    let lease_end = lease_expiry(state, observed, node, now);
    let is_upgrading = state.upgrades.has_turn(Process::Node(node, NodeRole::Agent));
    if is_upgrading && now < lease_end.plus(UPGRADE_GRACE) {
        return Some(format!("it is being upgraded, and gets {UPGRADE_GRACE} to return"));
    }

    // A suspicion means that most nodes were silent at once. They come back one by one, so wait for one more lease
    // after the suspicion has ended.
    let has_suspicion_alert = scheduler.alerts.contains_key(&Alert::Suspicion);
    let suspicion_just_ended =
        scheduler.suspicion_ended.is_some_and(|ended| ended <= now && now < ended.plus(observed.lease()));
    if has_suspicion_alert || suspicion_just_ended || now < lease_end {
        return Some("it gets one more lease to return".to_owned());
    }

    let until = scheduler.backoff_until(env, node, now)?;
    Some(format!("this environment has just lost another node: the next move is at {until}"))
}

/// Derives the health of nodes from their leases.
pub fn liveness(state: &State, observed: &Observed, now: Timestamp) -> Vec<Step> {
    let steps = state.nodes.iter().filter_map(|(id, node)| health_change(state, observed, *id, node, now));
    steps.take(PLAN_STEPS).collect()
}

fn health_change(
    state: &State,
    observed: &Observed,
    id: NodeId,
    node: &Node,
    now: Timestamp,
) -> Option<Step> {
    let (health, why) = match node.health {
        NodeHealth::Reachable if now >= lease_expiry(state, observed, id, now) => {
            (NodeHealth::Offline, "expired")
        }
        NodeHealth::Offline if !node.is_revoked && has_live_lease(observed, id, now) => {
            (NodeHealth::Reachable, "was renewed")
        }
        _ => return None,
    };
    Some(Step {
        command: Command::Node(NodeCommand::SetHealth { node: id, health }),
        cause: node.changed,
        why: format!("the lease of node {} {why}", node.name),
    })
}

/// When the next node goes offline unless it renews its lease.
pub fn next_expiry(state: &State, observed: &Observed, now: Timestamp) -> Option<Timestamp> {
    let reachable = state.nodes.iter().filter(|(_, node)| node.health == NodeHealth::Reachable);
    reachable.map(|(id, _)| lease_expiry(state, observed, *id, now)).filter(|at| *at > now).min()
}

/// Advances the request horizon past old requests, and past the oldest ones if there are too many.
pub fn garbage(state: &State, now: Timestamp) -> Vec<Step> {
    let requests = &state.requests;
    let mut to = requests.horizon();

    // An empty memory has nothing to forget; old ids are refused by the clock meanwhile.
    let oldest_valid = now.minus(limits::REQUEST_ID_TTL);
    if !requests.is_empty() && oldest_valid >= requests.horizon().plus(HORIZON_STEP) {
        to = oldest_valid;
    }

    // A tenth more than needed, so that the next time is a while away.
    if requests.len() > VERDICTS
        && let Some(horizon) = requests.horizon_for(VERDICTS / 10 * 9)
    {
        let newest_allowed = now.minus(limits::VERDICT_RETENTION_MIN);
        to = to.max(horizon.min(newest_allowed));
    }

    if to <= requests.horizon() {
        return Vec::new();
    }
    let why = format!("requests made before {to} are refused from now on");
    vec![Step { command: Command::Request(RequestCommand::MoveHorizon { to }), cause: state.head, why }]
}
