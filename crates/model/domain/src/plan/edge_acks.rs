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
use holdfast_types::{
    Generation, InstanceId, Name, NodeId, RouteId, Timestamp,
    answers::{AnswerReport, InstanceAnswers},
    plan::NodeRole,
};
use std::{collections::BTreeSet, sync::Arc};

/// Whether every edge that counts acts on a plan at least this new.
pub fn edges_acknowledged(
    state: &State,
    observed: &Observed,
    now: Timestamp,
    generation: Generation,
) -> bool {
    Edges::new(state, observed, now).have_acknowledged(generation)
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
    /// The reports of the edges that are not silent, and that count answers.
    answers: Vec<Arc<AnswerReport>>,
}

impl Edges {
    pub(super) fn new(state: &State, observed: &Observed, now: Timestamp) -> Self {
        let mut counted = Vec::new();
        let mut answers = Vec::new();
        for (id, name, expiry) in edge_nodes(state, observed) {
            if now >= expiry {
                continue;
            }
            let report = observed.edge(id).filter(|report| fresh(Some(report), now));
            answers.extend(report.and_then(|report| report.answers.clone()));
            counted.push(Edge {
                name: name.clone(),
                generation: report.map(|report| report.generation),
                draining: report.map(|report| report.draining.clone()).unwrap_or_default(),
                draining_requests: report.map(|report| report.draining_requests.clone()).unwrap_or_default(),
            });
        }
        Self { counted, suspicion: suspicion(state, observed, now), answers }
    }

    /// Whether some edge counts the answers of instances.
    pub(super) const fn report_answers(&self) -> bool {
        !self.answers.is_empty()
    }

    /// Whether some edge has something to report about the answers on some route.
    pub(super) fn have_answers(&self) -> bool {
        self.answers.iter().any(|report| !report.is_empty())
    }

    /// What the edges report of the instances of a route.
    pub(super) fn answers(&self, route: RouteId) -> impl Iterator<Item = &InstanceAnswers> {
        self.answers.iter().filter_map(move |report| report.get(&route)).flatten()
    }

    /// Whether too many edges are offline to know what they serve.
    pub(super) const fn is_suspicious(&self) -> bool {
        self.suspicion.is_some()
    }

    /// Whether every edge acts on a plan at least this new.
    pub(super) fn have_acknowledged(&self, generation: Generation) -> bool {
        self.suspicion.is_none()
            && self.counted.iter().all(|edge| edge.generation.is_some_and(|applied| applied >= generation))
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
        let mut reasons = Vec::from_iter(self.suspicion.clone());
        for edge in &self.counted {
            match edge.generation {
                None => reasons.push(format!("edge {} is silent", edge.name)),
                Some(applied) if applied < generation => {
                    reasons.push(format!("edge {} has not applied the change yet", edge.name));
                }
                Some(_) => {}
            }
        }
        reasons
    }
}

/// Why no silent edge is treated as dead: too many are silent. Draining nodes are not counted, so an operator declares
/// an edge dead by draining it, or by confirming the loss of its node.
fn suspicion(state: &State, observed: &Observed, now: Timestamp) -> Option<String> {
    let all = state.nodes.keys().filter(|id| is_active_edge(state, **id)).count();
    let online = edge_nodes(state, observed)
        .filter(|(id, _, expiry)| is_active_edge(state, *id) && now < *expiry)
        .count();
    if online * 2 >= all {
        return None;
    }

    let silent = all - online;
    Some(format!(
        "{silent} of {all} edges are offline at once and may still serve: their backends are kept \
         until they reconnect or are drained (holdfast nodes drain NODE)"
    ))
}

fn is_active_edge(state: &State, id: NodeId) -> bool {
    let Some(node) = state.nodes.get(&id) else { return false };
    node.roles.contains(&NodeRole::Edge) && node.state == NodeState::Active && !state.scheduler.is_lost(id)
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
