//! Nodes that have a plan of another log: that plan, the plan of this log, and what would change.

use holdfast_api::ApartRow;
use holdfast_domain::{State, node_plans, plan::Observed};
use holdfast_resources_apps::volumes::warnings;
use holdfast_server_core::{
    Core,
    heartbeats::{ForeignPlan, LogRef},
};
use holdfast_types::{
    InstanceId, NodeId,
    plan::{Desired, NodeRole},
};
use std::collections::{BTreeMap, BTreeSet};

/// Nodes that the facts of an adoption, and the status of the cluster, have a row for.
pub const ADOPT_NODES: usize = 256;

/// All nodes that have a plan of another log.
pub struct Apart {
    pub rows: Vec<ApartRow>,
    /// Agents among them that have not reported their instances.
    pub silent: BTreeSet<NodeId>,
    /// The names of nodes that have not reported their plan.
    pub unheard: Vec<String>,
    /// For the first nodes that have volumes which this log does not know, a text that says so.
    pub unknown_volumes: Vec<String>,
}

pub fn known(core: &Core) -> Apart {
    let state = core.state();
    let identity = core.cluster_id();
    let observations = core.heartbeats();
    let foreign_plans = observations.foreign_plans(LogRef { state: &state, identity: &identity });
    let observed = observations.snapshot();
    let mut silent = BTreeSet::new();
    for (node, role) in foreign_plans.keys() {
        let is_silent = agent(&observed, *node).is_none();
        silent.extend((*role == NodeRole::Agent && is_silent).then_some(*node));
    }
    let rows = rows(&state, &identity, &observed, &foreign_plans);
    let heard = |id: &NodeId, role: &NodeRole| observations.has_reported(*id, *role);
    let unheard = state
        .nodes
        .iter()
        .filter(|(id, node)| !node.is_revoked && !node.roles.iter().all(|role| heard(id, role)));
    let unheard = unheard.map(|(_, node)| node.name.to_string()).collect();
    Apart { rows, silent, unheard, unknown_volumes: warnings::unknown(&state, &observed) }
}

/// The first of them, for the status of the cluster.
pub fn first(core: &Core) -> Vec<ApartRow> {
    let mut rows = known(core).rows;
    rows.truncate(ADOPT_NODES);
    rows
}

fn agent(observed: &Observed, node: NodeId) -> Option<&BTreeSet<InstanceId>> {
    Some(&observed.nodes.get(&node)?.agent.as_ref()?.running)
}

fn rows(
    state: &State,
    identity: &str,
    observed: &Observed,
    foreign_plans: &BTreeMap<(NodeId, NodeRole), ForeignPlan>,
) -> Vec<ApartRow> {
    let row = |((node, role), foreign): (&(NodeId, NodeRole), &ForeignPlan)| {
        let found = state.nodes.get(node)?;
        let generation = match role {
            NodeRole::Agent => state.plan_generation(*node)?,
            NodeRole::Edge => state.edge_generation,
        };
        let mut row = ApartRow {
            node: *node,
            name: found.name.clone(),
            role: *role,
            holds: foreign.held.clone(),
            here: node_plans::name(state, identity, generation),
            why: foreign.to_string(),
            stops: Vec::new(),
            starts: Vec::new(),
            keeps: Vec::new(),
        };
        if let (NodeRole::Agent, Some(running)) = (role, agent(observed, *node)) {
            let plan = node_plans::node_plan(state, identity, *node)?;
            let wanted = plan.instances.iter().filter(|(_, planned)| planned.desired == Desired::Running);
            let wanted: BTreeSet<InstanceId> = wanted.map(|(id, _)| *id).collect();
            row.stops = running.difference(&wanted).copied().collect();
            row.starts = wanted.difference(running).copied().collect();
            row.keeps = running.intersection(&wanted).copied().collect();
        }
        Some(row)
    };
    foreign_plans.iter().filter_map(row).collect()
}
