//! Whether a service address may still lead to a draining instance. Each agent balances for its own instances, so it
//! counts as an edge does: until it is known to be offline.

use super::{environment_inventory::Inventory, fresh};
use crate::{nodes::NodeHealth, state::Instance};
use holdfast_types::{Generation, InstanceId, NodeId, Timestamp};

/// A node with instances that may connect to those of an environment.
pub(super) struct Caller {
    node: NodeId,
    /// The generation of the newest plan of the caller's node.
    newest: Generation,
    /// When it stops counting, unless its agent renews its lease.
    pub(super) expiry: Timestamp,
}

impl Inventory<'_> {
    /// The callers whose acknowledgement counts.
    pub(super) fn callers(&self) -> &[Caller] {
        let Self { state, observed, now, .. } = *self;
        let caller = |node: NodeId| {
            let expiry = observed.expiry(observed.agent(node));
            let counts = state.nodes.get(&node)?.health == NodeHealth::Reachable && now < expiry;
            counts.then_some(Caller { node, newest: state.plan_generation(node)?, expiry })
        };
        let nodes = || state.nodes_of(&state.callers(self.env_id));
        self.callers.get_or_init(|| nodes().into_iter().filter_map(caller).collect())
    }

    /// The agents of callers that have not acknowledged a plan without a draining instance, in words.
    pub(super) fn callers_behind(&self, instance: &Instance) -> Vec<String> {
        // One that has failed, or was never ready, answers no request anyway.
        if !instance.was_ready || instance.reason.is_some() {
            return Vec::new();
        }
        let drained = self.state.generation_of(instance.changed);
        let late = |caller: &Caller| {
            let name = &self.state.nodes.get(&caller.node)?.name;
            let wanted = drained.min(caller.newest);
            let seen = self.observed.agent(caller.node).filter(|seen| fresh(Some(seen), self.now));
            match seen.map(|seen| seen.generation) {
                None => Some(format!("agent {name} is silent")),
                Some(has) if has < wanted => Some(format!("agent {name} has not applied the change yet")),
                Some(_) => None,
            }
        };
        self.callers().iter().filter_map(late).collect()
    }

    /// Whether an edge or a caller still has connections open to a draining instance.
    pub(super) fn is_connected(&self, instance: InstanceId) -> bool {
        let mut agents = self.callers().iter().filter_map(|caller| self.observed.agent(caller.node));
        self.edges.holds(instance) || agents.any(|agent| agent.draining.contains(&instance))
    }
}
