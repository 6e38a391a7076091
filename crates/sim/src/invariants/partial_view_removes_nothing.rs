//! `partial_view_removes_nothing`: what a leader has not heard is not absent.
//!
//! - A node is offline only if this leader has listened for a whole lease and heard nothing.
//! - An instance is given up only on a node that is not heard, and only if enough others are ready or an operator has
//!   confirmed the loss.
//! - An instance is stopped before the drain limit only if it is in the real plan of no edge that may be alive.

use crate::{Violation, hosts::machine::Machine};
use holdfast_domain::{Command, InstanceCommand, NodeCommand, NodeHealth, State, state::InstanceState};
use holdfast_types::{DurationMs, InstanceId, NodeId, Timestamp, plan::NodeRole};
use std::collections::{BTreeMap, BTreeSet};

/// The invariant's name.
pub const NAME: &str = "partial_view_removes_nothing";

/// What the present leader has really received.
pub(crate) struct Heard {
    /// When it began to lead.
    pub since: Timestamp,
    pub lease: DurationMs,
    pub last: BTreeMap<(NodeId, NodeRole), Timestamp>,
}

impl Heard {
    pub(crate) const fn new(since: Timestamp, lease: DurationMs) -> Self {
        Self { since, lease, last: BTreeMap::new() }
    }
}

/// The truth at the moment when a step is planned.
pub(crate) struct View<'a> {
    pub state: &'a State,
    pub heard: &'a Heard,
    /// Nodes that an operator confirmed as off.
    pub confirmed: &'a BTreeSet<NodeId>,
    pub machines: &'a [Machine],
    pub now: Timestamp,
}

impl View<'_> {
    /// Checks one step of a planner.
    pub(crate) fn check(&self, command: &Command) -> Result<(), Violation> {
        let wrong = match *command {
            Command::Node(NodeCommand::SetHealth { node, health: NodeHealth::Offline }) => {
                let may_live = self.may_live(node, NodeRole::Agent) || self.may_live(node, NodeRole::Edge);
                may_live.then(|| format!("{} is called offline within a lease", self.state.nodes[&node].name))
            }
            Command::Instance(InstanceCommand::Lose { instance }) => self.check_loss(instance),
            Command::Instance(InstanceCommand::Release { instance, forced: false }) => {
                let counts = |edge: &&Machine| {
                    self.state.nodes[&edge.id].health == NodeHealth::Reachable
                        && self.may_live(edge.id, NodeRole::Edge)
                };
                let edge = self.machines.iter().filter(counts).find(|edge| edge.routes_to(instance));
                edge.map(|edge| format!("{instance} is stopped while {} routes to it", edge.name))
            }
            _ => None,
        };
        wrong.map_or(Ok(()), |what| Err(Violation::new(NAME, what)))
    }

    fn check_loss(&self, id: InstanceId) -> Option<String> {
        let (state, lost) = (self.state, &self.state.instances[&id]);
        let last = self.heard.last.get(&(lost.node, NodeRole::Agent));
        if last.is_some_and(|last| {
            self.now < last.plus(self.heard.lease.min(holdfast_types::limits::LEASE_SUSPECT))
        }) {
            return Some(format!("{id} is given up although its agent is heard"));
        }
        let wanted = state.wanted(&state.envs[&lost.env]).get(&lost.process).copied().unwrap_or(0) as usize;
        let others = state.instances_of(lost.env).filter(|(_, other)| {
            other.process == lost.process && other.node != lost.node && other.state == InstanceState::Ready
        });
        let ready = others.count();
        (ready < wanted && !self.confirmed.contains(&lost.node)).then(|| {
            format!("{id} may still serve, and is given up while {ready} of {wanted} others are ready")
        })
    }

    /// Whether this leader has not yet listened to a role in vain for a whole lease.
    fn may_live(&self, node: NodeId, role: NodeRole) -> bool {
        self.now < self.heard.last.get(&(node, role)).unwrap_or(&self.heard.since).plus(self.heard.lease)
    }
}
