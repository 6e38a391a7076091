//! Nodes that have a plan of another log: that plan, the plan of this log, and what would change.

use holdfast_api::ApartRow;
use holdfast_domain::{node_plans, plan::Observed};
use holdfast_resources_apps::volumes::warnings;
use holdfast_server_core::{
    Core,
    heartbeats::{ForeignPlan, LogRef},
};
use holdfast_types::{
    InstanceId, NodeId,
    plan::{Desired, NodeRole},
};
use std::collections::BTreeSet;

/// Nodes that the facts of an adoption, and the status of the cluster, have a row for.
pub const ADOPT_NODES: usize = 256;

/// All nodes that have a plan of another log.
pub struct ForeignNodes {
    pub rows: Vec<ApartRow>,
    /// Agents among them that have not reported their instances.
    pub silent_agents: BTreeSet<NodeId>,
    /// The names of nodes that have not reported their plan.
    pub unreported_nodes: Vec<String>,
    /// For the first nodes that have volumes which this log does not know, a text that says so.
    pub unknown_volumes: Vec<String>,
}

/// Lists the agents and edges that follow a plan from another log, and what is still unknown about the nodes.
pub fn list(core: &Core) -> ForeignNodes {
    let state = core.state();
    let identity = core.cluster_id();
    let observations = core.heartbeats();
    let log = LogRef { state: &state, identity: &identity };
    let foreign_plans = observations.foreign_plans(log);
    let observed = observations.snapshot();

    let mut silent_agents = BTreeSet::new();
    let mut rows = Vec::new();
    for (&(node, role), foreign_plan) in &foreign_plans {
        let running = running_instances(&observed, node);
        if role == NodeRole::Agent && running.is_none() {
            silent_agents.insert(node);
        }
        rows.extend(row(log, node, role, foreign_plan, running));
    }

    let mut unreported_nodes = Vec::new();
    for (id, node) in &state.nodes {
        if !node.is_revoked && !node.roles.iter().all(|role| observations.has_reported(*id, *role)) {
            unreported_nodes.push(node.name.to_string());
        }
    }

    ForeignNodes {
        rows,
        silent_agents,
        unreported_nodes,
        unknown_volumes: warnings::of_unknown_volumes(&state, &observed),
    }
}

/// The first of them, for the status of the cluster.
pub fn status_rows(core: &Core) -> Vec<ApartRow> {
    let mut rows = list(core).rows;
    rows.truncate(ADOPT_NODES);
    rows
}

fn running_instances(observed: &Observed, node: NodeId) -> Option<&BTreeSet<InstanceId>> {
    Some(&observed.nodes.get(&node)?.agent.as_ref()?.running)
}

/// Builds the status row of an agent or edge that follows a plan from another log.
///
/// `running` holds the instances that an agent has reported. If it is given, the row also lists which instances an
/// adoption by this log would stop, start and keep.
fn row(
    log: LogRef<'_>,
    node: NodeId,
    role: NodeRole,
    foreign_plan: &ForeignPlan,
    running: Option<&BTreeSet<InstanceId>>,
) -> Option<ApartRow> {
    let LogRef { state, identity } = log;
    let record = state.nodes.get(&node)?;
    let generation = match role {
        NodeRole::Agent => state.plan_generation(node)?,
        NodeRole::Edge => state.edge_generation,
    };
    let mut row = ApartRow {
        node,
        name: record.name.clone(),
        role,
        holds: foreign_plan.held.clone(),
        here: node_plans::plan_version(state, identity, generation),
        why: foreign_plan.to_string(),
        stops: Vec::new(),
        starts: Vec::new(),
        keeps: Vec::new(),
    };

    if role == NodeRole::Agent
        && let Some(running) = running
    {
        let plan = node_plans::node_plan(state, identity, node)?;
        let mut planned = BTreeSet::new();
        for (id, instance) in &plan.instances {
            if instance.desired == Desired::Running {
                planned.insert(*id);
            }
        }

        row.stops = running.difference(&planned).copied().collect();
        row.starts = planned.difference(running).copied().collect();
        row.keeps = running.intersection(&planned).copied().collect();
    }
    Some(row)
}
