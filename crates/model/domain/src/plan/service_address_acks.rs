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
        self.callers.get_or_init(|| {
            let nodes = self.state.nodes_of(&self.state.callers(self.env_id));
            nodes.into_iter().filter_map(|node| self.caller_on(node)).collect()
        })
    }

    /// A node as a caller; none if it is known to be offline.
    fn caller_on(&self, node: NodeId) -> Option<Caller> {
        let expiry = self.observed.expiry(self.observed.agent(node));
        let is_reachable = self.state.nodes.get(&node)?.health == NodeHealth::Reachable;
        if !is_reachable || self.now >= expiry {
            return None;
        }
        let newest = self.state.plan_generation(node)?;
        Some(Caller { node, newest, expiry })
    }

    /// The agents of callers that have not acknowledged a plan without a draining instance, in words.
    pub(super) fn callers_behind(&self, instance: &Instance) -> Vec<String> {
        // One that has failed, or was never ready, answers no request anyway.
        if !instance.was_ready || instance.reason.is_some() {
            return Vec::new();
        }
        let drained = self.state.generation_of(instance.changed);

        let mut reasons = Vec::new();
        for caller in self.callers() {
            let Some(node) = self.state.nodes.get(&caller.node) else { continue };
            let name = &node.name;
            let wanted = drained.min(caller.newest);
            let report = self.observed.agent(caller.node).filter(|report| fresh(Some(report), self.now));
            match report {
                None => reasons.push(format!("agent {name} is silent")),
                Some(report) if report.generation < wanted => {
                    reasons.push(format!("agent {name} has not applied the change yet"));
                }
                Some(_) => {}
            }
        }
        reasons
    }

    /// Whether an edge or a caller still has connections open to a draining instance.
    pub(super) fn is_connected(&self, instance: InstanceId) -> bool {
        let mut agents = self.callers().iter().filter_map(|caller| self.observed.agent(caller.node));
        self.edges.holds(instance) || agents.any(|agent| agent.draining.contains(&instance))
    }
}
