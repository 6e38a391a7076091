//! Wakes only those streams and long polls of nodes that a new state concerns.

use super::Core;
use holdfast_domain::{State, overlay};
use holdfast_types::{NodeId, plan::NodeRole};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// One signal for each kind of plan that all nodes share, and one for each agent that has asked.
#[derive(Debug, Default)]
pub(super) struct PlanChanges {
    agents: Mutex<BTreeMap<NodeId, watch::Sender<()>>>,
    edges: watch::Sender<()>,
    overlay: watch::Sender<()>,
}

impl PlanChanges {
    /// Signals what differs between two states. The newer one must be visible to readers already.
    pub(super) fn publish(&self, before: &State, state: &State) {
        // A credential may have ended, or a plan that was withheld may be sent now.
        let concerns_all = !state.tokens.ptr_eq(&before.tokens)
            || state.nodes.len() != before.nodes.len()
            || state.adopted_since() != before.adopted_since();
        if concerns_all || state.edge_generation != before.edge_generation {
            self.edges.send_replace(());
        }
        if concerns_all || overlay::generation(state) != overlay::generation(before) {
            self.overlay.send_replace(());
        }

        if !concerns_all && state.nodes.ptr_eq(&before.nodes) && state.network == before.network {
            return;
        }
        self.agents.lock().retain(|node, agent| {
            if concerns_all || state.plan_generation(*node) != before.plan_generation(*node) {
                agent.send_replace(());
            }
            !agent.is_closed()
        });
    }
}

impl Core {
    /// Changes when a role of a node may have a newer plan, or its credential may have ended.
    pub fn plan_changes(&self, node: NodeId, role: NodeRole) -> watch::Receiver<()> {
        match role {
            NodeRole::Agent => self.0.plan_changes.agents.lock().entry(node).or_default().subscribe(),
            NodeRole::Edge => self.0.plan_changes.edges.subscribe(),
        }
    }

    /// Signals each state that may change the plans of the overlay.
    pub fn overlay_changes(&self) -> watch::Receiver<()> {
        self.0.plan_changes.overlay.subscribe()
    }
}
