//! `partial_view_removes_nothing`: a leader removes nothing just because it lacks information.
//!
//! - A node is marked offline only if this leader has had no heartbeat from it for a whole lease.
//! - An instance is marked lost only if its node sends no heartbeats, and enough other replicas are ready or
//!   an operator has confirmed the loss.
//! - An instance is stopped before the drain timeout only if no edge that may be alive routes to it.

use crate::{Violation, machine::Machine};
use holdfast_domain::{Command, InstanceCommand, NodeCommand, NodeHealth, State, state::InstanceState};
use holdfast_types::{DurationMs, InstanceId, NodeId, Timestamp, plan::NodeRole};
use std::collections::{BTreeMap, BTreeSet};

/// The invariant's name.
pub const NAME: &str = "partial_view_removes_nothing";

/// The heartbeats that the current leader has received.
pub(crate) struct ReceivedHeartbeats {
    /// When it began to lead.
    pub since: Timestamp,
    pub lease: DurationMs,
    pub last: BTreeMap<(NodeId, NodeRole), Timestamp>,
}

impl ReceivedHeartbeats {
    pub(crate) const fn new(since: Timestamp, lease: DurationMs) -> Self {
        Self { since, lease, last: BTreeMap::new() }
    }
}

/// The actual state of the cluster when a step is planned.
pub(crate) struct View<'a> {
    pub state: &'a State,
    pub heartbeats: &'a ReceivedHeartbeats,
    /// Nodes that an operator confirmed as off.
    pub nodes_confirmed_off: &'a BTreeSet<NodeId>,
    pub machines: &'a [Machine],
    pub now: Timestamp,
}

impl View<'_> {
    /// Checks one step of a planner.
    pub(crate) fn check(&self, command: &Command) -> Result<(), Violation> {
        let problem = match *command {
            Command::Node(NodeCommand::SetHealth { node, health: NodeHealth::Offline }) => {
                self.check_offline(node)
            }
            Command::Instance(InstanceCommand::Lose { instance }) => self.check_loss(instance),
            Command::Instance(InstanceCommand::Release { instance, forced: false }) => {
                self.check_release(instance)
            }
            _ => None,
        };
        match problem {
            Some(what) => Err(Violation::new(NAME, what)),
            None => Ok(()),
        }
    }

    fn check_offline(&self, node: NodeId) -> Option<String> {
        if self.may_live(node, NodeRole::Agent) || self.may_live(node, NodeRole::Edge) {
            return Some(format!("{} is called offline within a lease", self.state.nodes[&node].name));
        }
        None
    }

    fn check_release(&self, instance: InstanceId) -> Option<String> {
        for edge in self.machines {
            let is_reachable = self.state.nodes[&edge.id].health == NodeHealth::Reachable;
            if is_reachable && self.may_live(edge.id, NodeRole::Edge) && edge.routes_to(instance) {
                return Some(format!("{instance} is stopped while {} routes to it", edge.name));
            }
        }
        None
    }

    fn check_loss(&self, id: InstanceId) -> Option<String> {
        let state = self.state;
        let lost = &self.state.instances[&id];
        let last = self.heartbeats.last.get(&(lost.node, NodeRole::Agent));
        if last.is_some_and(|last| {
            self.now < last.plus(self.heartbeats.lease.min(holdfast_types::limits::LEASE_SUSPECT))
        }) {
            return Some(format!("{id} is given up although its agent is heard"));
        }

        let wanted = state.wanted(&state.envs[&lost.env]).get(&lost.process).copied().unwrap_or(0) as usize;
        let others = state.instances_of(lost.env).filter(|(_, other)| {
            other.process == lost.process && other.node != lost.node && other.state == InstanceState::Ready
        });
        let ready = others.count();
        if ready < wanted && !self.nodes_confirmed_off.contains(&lost.node) {
            return Some(format!(
                "{id} may still serve, and is given up while {ready} of {wanted} others are ready"
            ));
        }
        None
    }

    /// Whether a role may be alive: this leader has not yet gone a whole lease without its heartbeat.
    fn may_live(&self, node: NodeId, role: NodeRole) -> bool {
        self.now
            < self
                .heartbeats
                .last
                .get(&(node, role))
                .unwrap_or(&self.heartbeats.since)
                .plus(self.heartbeats.lease)
    }
}
