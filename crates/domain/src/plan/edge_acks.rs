//! What all edges together have acknowledged.
//!
//! An edge counts until it is known to be offline; while it counts and is silent, nothing is
//! acknowledged: a planner that waits too long only waits, one that does not wait cuts connections.
//!
//! If most edges are offline at once, this observer may be the one that is cut off, while they serve their stored
//! plans. Then nothing is acknowledged until they return or an operator drains the lost ones.

use super::{Observed, fresh};
use crate::{
    nodes::NodeHealth,
    state::{NodeState, State},
};
use holdfast_types::{Generation, InstanceId, Name, NodeId, Timestamp, plan::NodeRole};
use std::collections::BTreeSet;

/// Whether every edge that counts acts on a plan at least this new.
pub fn edges_acknowledged(
    state: &State,
    observed: &Observed,
    now: Timestamp,
    generation: Generation,
) -> bool {
    Edges::new(state, observed, now).acknowledged(generation)
}

/// One edge whose acknowledgement counts.
struct Edge {
    name: Name,
    /// The plan it acts on; `None` while it is silent.
    generation: Option<Generation>,
    draining: BTreeSet<InstanceId>,
    draining_requests: BTreeSet<InstanceId>,
}

/// All edges whose acknowledgement counts.
pub(super) struct Edges {
    counted: Vec<Edge>,
    /// Why most edges seem to be offline at once.
    suspicion: Option<String>,
}

impl Edges {
    pub(super) fn new(state: &State, observed: &Observed, now: Timestamp) -> Self {
        let counted = edge_nodes(state, observed)
            .filter(|(_, _, expiry)| now < *expiry)
            .map(|(id, name, _)| {
                let seen = observed.edge(id).filter(|seen| fresh(Some(seen), now));
                Edge {
                    name: name.clone(),
                    generation: seen.map(|seen| seen.generation),
                    draining: seen.map(|seen| seen.draining.clone()).unwrap_or_default(),
                    draining_requests: seen.map(|seen| seen.draining_requests.clone()).unwrap_or_default(),
                }
            })
            .collect();
        Self { counted, suspicion: suspicion(state, observed, now) }
    }

    /// Whether too many edges are offline to know what they serve.
    pub(super) const fn is_suspicious(&self) -> bool {
        self.suspicion.is_some()
    }

    /// Whether every edge acts on a plan at least this new.
    pub(super) fn acknowledged(&self, generation: Generation) -> bool {
        self.suspicion.is_none()
            && self.counted.iter().all(|edge| edge.generation.is_some_and(|has| has >= generation))
    }

    /// Whether an edge still has connections open to an instance that left the plan.
    pub(super) fn holds(&self, instance: InstanceId) -> bool {
        self.counted.iter().any(|edge| edge.draining.contains(&instance))
    }

    /// Whether an edge still has requests of HTTP routes open to an instance that left the plan.
    pub(super) fn has_requests(&self, instance: InstanceId) -> bool {
        self.counted.iter().any(|edge| edge.draining_requests.contains(&instance))
    }

    /// The edges that have not acknowledged, in words; empty when all have.
    pub(super) fn behind(&self, generation: Generation) -> Vec<String> {
        let late = |edge: &Edge| match edge.generation {
            None => Some(format!("edge {} is silent", edge.name)),
            Some(has) if has < generation => {
                Some(format!("edge {} has not applied the change yet", edge.name))
            }
            Some(_) => None,
        };
        self.suspicion.iter().cloned().chain(self.counted.iter().filter_map(late)).collect()
    }
}

/// Why no silent edge is treated as dead: too many are silent. Draining nodes are not counted, so an operator declares
/// an edge dead by draining it, or by confirming the loss of its node.
fn suspicion(state: &State, observed: &Observed, now: Timestamp) -> Option<String> {
    let active = |id: &NodeId| {
        state.nodes.get(id).is_some_and(|node| node.state == NodeState::Active)
            && !state.scheduler.is_lost(*id)
    };
    let is_edge = |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.roles.contains(&NodeRole::Edge));
    let all = state.nodes.keys().filter(|id| active(id) && is_edge(id)).count();
    let online = edge_nodes(state, observed).filter(|(id, _, expiry)| active(id) && now < *expiry).count();
    let silent = all - online;
    (online * 2 < all).then(|| {
        format!(
            "{silent} of {all} edges are offline at once and may still serve: their backends are kept \
             until they reconnect or are drained (holdfast nodes drain NODE)"
        )
    })
}

/// Edge nodes not known to be offline, with the end of each lease.
pub(super) fn edge_nodes<'a>(
    state: &'a State,
    observed: &'a Observed,
) -> impl Iterator<Item = (NodeId, &'a Name, Timestamp)> {
    state
        .nodes
        .iter()
        .filter(|(_, node)| node.roles.contains(&NodeRole::Edge) && node.health == NodeHealth::Reachable)
        .map(|(id, node)| (*id, &node.name, observed.expiry(observed.edge(*id))))
}
