//! What all edges together have acknowledged.
//!
//! An edge counts until it is known to be offline; while it counts and is silent, nothing is
//! acknowledged: a planner that waits too long only waits, one that does not wait cuts connections.
//!
//! If most edges are offline at once, this observer may be the one that is cut off, while they serve their stored
//! plans. Then nothing is acknowledged until they return or an operator drains the lost ones.

use super::{Observed, RoleStatus, fresh};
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
}

/// All edges whose acknowledgement counts. They are summed up once, so that no environment has to ask each of them.
#[derive(Default)]
pub(super) struct Edges {
    counted: Vec<Edge>,
    /// The oldest plan that one of them acts on; `None` if none has reported.
    oldest_generation: Option<Generation>,
    is_any_silent: bool,
    /// When the first of their leases ends.
    next_expiry: Option<Timestamp>,
    draining: BTreeSet<InstanceId>,
    draining_requests: BTreeSet<InstanceId>,
    /// Why most edges seem to be offline at once.
    suspicion: Option<String>,
    /// Whether an edge that is not silent counts answers.
    report_answers: bool,
    /// The reports of those edges, except the empty ones.
    answers: Vec<Arc<AnswerReport>>,
}

impl Edges {
    pub(super) fn new(state: &State, observed: &Observed, now: Timestamp) -> Self {
        let mut edges = Self { suspicion: suspicion(state, observed, now), ..Self::default() };
        for (id, name, expiry) in edge_nodes(state, observed) {
            if now >= expiry {
                continue;
            }
            edges.next_expiry = Some(edges.next_expiry.map_or(expiry, |earlier| earlier.min(expiry)));

            let report = observed.edge(id).filter(|report| fresh(Some(report), now));
            edges
                .counted
                .push(Edge { name: name.clone(), generation: report.map(|report| report.generation) });
            match report {
                Some(report) => edges.add_report(report),
                None => edges.is_any_silent = true,
            }
        }
        edges
    }

    fn add_report(&mut self, report: &RoleStatus) {
        let generation = report.generation;
        self.oldest_generation =
            Some(self.oldest_generation.map_or(generation, |other| other.min(generation)));
        self.draining.extend(&report.draining);
        self.draining_requests.extend(&report.draining_requests);

        if let Some(answers) = &report.answers {
            self.report_answers = true;
            if !answers.is_empty() {
                self.answers.push(Arc::clone(answers));
            }
        }
    }

    /// When the next edge stops counting, unless it renews its lease.
    pub(super) const fn next_expiry(&self) -> Option<Timestamp> {
        self.next_expiry
    }

    /// Whether some edge counts the answers of instances.
    pub(super) const fn report_answers(&self) -> bool {
        self.report_answers
    }

    /// Whether some edge has something to report about the answers on some route.
    pub(super) const fn have_answers(&self) -> bool {
        !self.answers.is_empty()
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
            && !self.is_any_silent
            && self.oldest_generation.is_none_or(|oldest| oldest >= generation)
    }

    /// Whether an edge still has connections open to an instance that left the plan.
    pub(super) fn holds(&self, instance: InstanceId) -> bool {
        self.draining.contains(&instance)
    }

    /// Whether an edge still has requests of HTTP routes open to an instance that left the plan.
    pub(super) fn has_requests(&self, instance: InstanceId) -> bool {
        self.draining_requests.contains(&instance)
    }

    /// The edges that have not acknowledged, in words; empty when all have.
    pub(super) fn behind(&self, generation: Generation) -> Vec<String> {
        if self.have_acknowledged(generation) {
            return Vec::new();
        }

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
fn edge_nodes<'a>(
    state: &'a State,
    observed: &'a Observed,
) -> impl Iterator<Item = (NodeId, &'a Name, Timestamp)> {
    state
        .nodes
        .iter()
        .filter(|(_, node)| node.roles.contains(&NodeRole::Edge) && node.health == NodeHealth::Reachable)
        .map(|(id, node)| (*id, &node.name, observed.expiry(observed.edge(*id))))
}
