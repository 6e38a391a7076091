//! Nodes, instances and deploys.

use super::Page;
use crate::metrics::volumes::METRICS_NODES;
use holdfast_domain::{Alert, NodeHealth, state::NodeState};
use holdfast_server_http::ApiState;
use holdfast_types::{NodeId, plan::NodeRole};
use serde::Serialize;
use std::{cmp::Reverse, collections::BTreeMap, sync::atomic::Ordering};

pub(crate) fn figures(http: &ApiState, page: &mut Page) {
    // Only the leader gets heartbeats.
    if http.core.leads() {
        leases(http, page);
        scheduler(http, page);
    }
    let restarts = http.core.metrics().reconciler_restarts.load(Ordering::Relaxed);
    page.counter("reconciler_restarts_total", "Planners that hung or panicked.", restarts);
    states(http, page);
    page.gauge("agents_attended", "Agents with an open stream.", http.log_relay.connected());
}

/// The time since the last heartbeat of one role of a node.
struct LeaseAge<'a> {
    age_ms: u64,
    node: NodeId,
    name: &'a str,
    role: &'static str,
}

/// Writes the metrics that come from heartbeats: the age of each lease, and the number of nodes in trouble.
fn leases(http: &ApiState, page: &mut Page) {
    let (observed, now) = http.core.observed();
    let state = http.core.state();
    let leader_since = observed.since;

    let mut leases = Vec::new();
    for (id, node) in &state.nodes {
        let report = observed.nodes.get(id);
        for role in &node.roles {
            let (role_name, status) = match role {
                NodeRole::Agent => ("agent", report.and_then(|report| report.agent.as_ref())),
                NodeRole::Edge => ("edge", report.and_then(|report| report.edge.as_ref())),
            };
            // This server receives heartbeats only since it became the leader. Time before that is not counted as
            // silence.
            let silent_since = match status {
                Some(status) => status.last.max(leader_since),
                None => leader_since,
            };
            let age_ms = now.since(silent_since).as_ms();
            leases.push(LeaseAge { age_ms, node: *id, name: node.name.as_str(), role: role_name });
        }
    }

    // The number of series is limited, so only the leases with the longest silence get one.
    leases.sort_unstable_by_key(|lease| (Reverse(lease.age_ms), lease.node, lease.role));
    let left_out = leases.len().saturating_sub(METRICS_NODES);
    page.gauge("leases_left_out", "Node roles omitted from the per-node series.", left_out);
    page.head("lease_age_seconds", "gauge", "Seconds since the last heartbeat of a node role.");
    for lease in leases.iter().take(METRICS_NODES) {
        let id = lease.node.to_string();
        let labels = [("node", id.as_str()), ("name", lease.name), ("role", lease.role)];
        page.line("lease_age_seconds", &labels, lease.age_ms as f64 / 1000.0);
    }

    let with_foreign_plan = observed.nodes.values().filter(|report| report.apart.is_some()).count();
    page.gauge("nodes_apart", "Nodes that hold a plan from another log.", with_foreign_plan);

    let agents = observed.nodes.values().filter_map(|report| report.agent.as_ref());
    let under_pressure = agents.filter(|agent| agent.pressure.is_some()).count();
    page.gauge("nodes_short", "Nodes that accept no new instances due to resource pressure.", under_pressure);

    let drains =
        state.nodes.keys().filter_map(|id| holdfast_domain::plan::drain(&state, *id, &observed, now));
    let stuck = drains.filter(|drain| !drain.stuck.is_empty()).count();
    page.gauge("drains_stuck", "Draining nodes with an instance that cannot move.", stuck);
}

fn scheduler(http: &ApiState, page: &mut Page) {
    use Alert::{
        DatabaseArchive, DiskPressure, DrainStuck, EdgeDown, MoveLimit, Partition, Restarted, Suspicion,
        TaskFailed, TaskMissed, TaskUnknown, VolumeBackupFailed, VolumeDamaged, VolumeFull, VolumeNodeLost,
        VolumeUnproven,
    };
    let state = http.core.state();
    let scheduler = &state.scheduler;

    let of_nodes = [Suspicion, MoveLimit, Restarted, EdgeDown, Partition, DrainStuck, DiskPressure];
    let of_volumes =
        [VolumeBackupFailed, VolumeUnproven, VolumeFull, VolumeDamaged, VolumeNodeLost, DatabaseArchive];
    let alerts = of_nodes.into_iter().chain(of_volumes).chain([TaskFailed, TaskMissed, TaskUnknown]);
    let raised = alerts.map(|alert| (alert.name(), u8::from(state.is_raised(alert))));
    page.by("alert_raised", "gauge", "Whether a built-in alert is raised.", "condition", raised);

    let help = "Instances that were moved off offline nodes in the last hour.";
    page.gauge("recent_moves", help, scheduler.moves(http.core.now()));
    let down = state.nodes.iter().filter(|(id, node)| {
        node.health == NodeHealth::Offline && node.state != NodeState::Disabled && !scheduler.is_lost(**id)
    });
    page.gauge("nodes_down", "Offline nodes that are neither disabled nor confirmed as lost.", down.count());
}

/// Writes how many nodes, instances and deploys are in each state, and how late the most overdue deploy is.
fn states(http: &ApiState, page: &mut Page) {
    use holdfast_domain::state::{DeployState as Deploy, InstanceState as Instance, NodeState as Node};
    const NODES: [Node; 4] = [Node::Enrolled, Node::Active, Node::Draining, Node::Disabled];
    const INSTANCES: [Instance; 7] = [
        Instance::Allocated,
        Instance::Preparing,
        Instance::Booting,
        Instance::Ready,
        Instance::Draining,
        Instance::Stopped,
        Instance::Failed,
    ];
    const DEPLOYS: [Deploy; 5] =
        [Deploy::Started, Deploy::Rolling, Deploy::Cutover, Deploy::Succeeded, Deploy::Failed];

    let state = http.core.state();
    page.head("nodes", "gauge", "Enrolled nodes, by state and health.");
    for node_state in NODES {
        for health in [NodeHealth::Reachable, NodeHealth::Offline] {
            let count =
                state.nodes.values().filter(|node| node.state == node_state && node.health == health).count();
            page.line(
                "nodes",
                &[("state", &variant_name(node_state)), ("health", &variant_name(health))],
                count,
            );
        }
    }

    let instances = count_by_variant(INSTANCES, state.instances.values().map(|instance| instance.state));
    page.by("instances", "gauge", "Instances, by state.", "state", instances);

    // This counts every deploy that the state still has, including those that have ended.
    let deploys = count_by_variant(DEPLOYS, state.deploys.values().map(|deploy| deploy.state));
    let help = "Deploys of this log, by state.";
    page.by("deploys", "gauge", help, "state", deploys);

    // A deploy that may be waiting for old instances to finish their requests does not count as overdue.
    let now = http.core.now();
    let mut overdue_ms = 0;
    for deploy in state.deploys.values() {
        if deploy.state.is_active() && !state.is_draining_requests(deploy.env) {
            overdue_ms = overdue_ms.max(now.since(deploy.deadline).as_ms());
        }
    }
    let help = "How far the most overdue running deploy is past its deadline; 0 if none is.";
    page.gauge("deploy_overdue_seconds", help, overdue_ms as f64 / 1000.0);
}

/// The number of values equal to each variant, by its name.
fn count_by_variant<T: Copy + Ord + Serialize, const N: usize>(
    variants: [T; N],
    all: impl Iterator<Item = T>,
) -> [(String, u64); N] {
    let mut counts = BTreeMap::new();
    for value in all {
        *counts.entry(value).or_default() += 1;
    }
    variants.map(|variant| (variant_name(variant), counts.get(&variant).copied().unwrap_or_default()))
}

/// The name of a variant, as in JSON.
fn variant_name(variant: impl Serialize) -> String {
    let name = serde_json::to_value(variant).expect("a variant without fields is plain data");
    name.as_str().expect("a variant without fields is a string").to_owned()
}
