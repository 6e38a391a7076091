//! Nodes: `enrolled → active ⇄ draining`, each `→ disabled → active`; health is beside it and comes
//! from leases. A revoked node stays disabled and offline.

use super::NodeHealth;
use crate::{
    event::{Envelope, Event},
    nodes::settings::DRAIN_PARALLEL,
    state::{InstanceState, State},
};
use holdfast_types::{
    ByteSize, EventId, Generation, InstanceId, Labels, MilliCpu, Name, NodeId, TokenId,
    plan::{Capacity, NodeRole},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::Ipv6Addr, sync::Arc};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// Known, not used yet.
    Enrolled,
    /// The node takes instances.
    Active,
    /// Nothing new; what is there moves away.
    Draining,
    /// Nothing at all: what is there goes at once, its edge routes nothing, and it gets no secrets and no peers.
    Disabled,
}

/// The legal changes; nothing else ever happens to a node.
pub(crate) const TRANSITIONS: &[(NodeState, NodeState)] = &[
    (NodeState::Enrolled, NodeState::Active),
    (NodeState::Active, NodeState::Draining),
    (NodeState::Draining, NodeState::Active),
    (NodeState::Enrolled, NodeState::Disabled),
    (NodeState::Active, NodeState::Disabled),
    (NodeState::Draining, NodeState::Disabled),
    (NodeState::Disabled, NodeState::Active),
];

/// A machine that runs an agent, an edge or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The name is unique in the cluster.
    pub name: Name,
    /// The parts it plays.
    pub roles: BTreeSet<NodeRole>,
    pub capacity: Capacity,
    /// Placement rules select nodes by these labels.
    pub labels: Labels,
    /// How many instances move at a time while it is drained.
    pub drain_parallel: u32,
    /// Memory caps placed on it. Instances that may sleep count only through `pool`.
    pub used: ByteSize,
    /// The part of `used` that is reserved for waking environments.
    pub pool: ByteSize,
    /// Processor shares placed on it.
    pub cpu_used: MilliCpu,
    /// The /64 its instances' addresses come from.
    pub prefix: Ipv6Addr,
    /// The IPv4 prefix by which other hosts know its instances; none while it is the only agent.
    pub ipv4: Option<holdfast_types::network::IpPrefix>,
    /// How many host numbers of that prefix were taken or skipped so far.
    pub host_numbers: u64,
    pub state: NodeState,
    /// Whether its leases are current.
    pub health: NodeHealth,
    /// A revoked node has no credential, and stays disabled and offline.
    pub is_revoked: bool,
    /// The event that last changed its own part of its plan; see [`State::plan_generation`].
    pub generation: Generation,
    /// The event that last changed the node itself.
    pub changed: EventId,
    /// The number of events about this node so far.
    pub sequence: u64,
}

impl Node {
    pub(crate) fn transition_to(&mut self, to: NodeState) {
        if TRANSITIONS.contains(&(self.state, to)) {
            self.state = to;
        }
    }

    /// Memory not yet promised to an instance.
    pub const fn free(&self) -> ByteSize {
        ByteSize::from_bytes(self.capacity.memory.bytes().saturating_sub(self.used.bytes()))
    }

    /// Whether new instances may go there, as far as the log knows.
    pub fn takes_instances(&self) -> bool {
        self.state == NodeState::Active
            && self.health == NodeHealth::Reachable
            && self.roles.contains(&NodeRole::Agent)
    }
}

impl State {
    /// Applies an event that enrols, changes or removes the node `id`.
    pub(crate) fn apply_node(&mut self, envelope: &Envelope, id: NodeId) {
        // Setting a plan's generation to this value marks that plan as changed, so that it is sent out again.
        let new_plan_generation = self.generation_of(envelope.id);

        if let Event::NodeEnrolled { name, roles, capacity, prefix, join, .. } = envelope.event.clone() {
            self.node_names.insert(name.clone(), id);
            let node = Node {
                name,
                roles,
                capacity,
                labels: Labels::new(),
                drain_parallel: DRAIN_PARALLEL,
                used: ByteSize::default(),
                pool: ByteSize::default(),
                cpu_used: MilliCpu::default(),
                prefix,
                ipv4: None,
                host_numbers: 0,
                state: NodeState::Enrolled,
                health: NodeHealth::Reachable,
                is_revoked: false,
                generation: new_plan_generation,
                changed: envelope.id,
                sequence: envelope.sequence,
            };
            self.nodes.insert(id, Arc::new(node));
            self.record_node_prefix(envelope, id);
            self.invalidate_token(join);
            return;
        }

        let Some(node) = self.nodes.get_mut(&id).map(Arc::make_mut) else { return };
        let was_disabled = node.state == NodeState::Disabled;
        node.changed = envelope.id;
        node.sequence = envelope.sequence;

        match envelope.event {
            Event::NodeActivated { .. } => node.transition_to(NodeState::Active),
            Event::NodeDraining { .. } => node.transition_to(NodeState::Draining),
            Event::NodeConfigured { ref labels, drain_parallel, capacity, .. } => {
                // A new capacity needs a new plan, which tells the node how much memory is free for waking instances.
                if node.capacity != capacity {
                    node.generation = new_plan_generation;
                }
                node.capacity = capacity;
                node.labels = labels.clone();
                node.drain_parallel = drain_parallel;
            }
            Event::NodeDisabled { .. } => node.transition_to(NodeState::Disabled),
            Event::NodeHealthChanged { health, .. } => node.health = health,
            Event::NodeRemoved { .. } => return self.remove_node(envelope, id),
            _ => {}
        }

        // A disabled edge node routes no traffic, so disabling or enabling one changes the routing plan.
        let is_disabled = node.state == NodeState::Disabled;
        let is_toggled = is_disabled != was_disabled;
        if is_toggled && node.roles.contains(&NodeRole::Edge) {
            self.edge_generation = new_plan_generation;
        }
    }

    /// What it had is nowhere any more, and its credential opens nothing.
    fn remove_node(&mut self, envelope: &Envelope, id: NodeId) {
        let instances: Vec<InstanceId> = self.instances_on(id).map(|(instance, _)| instance).collect();
        for instance in instances {
            self.step_instance(envelope, instance, InstanceState::Draining);
            self.forget_instance(envelope, instance);
        }
        self.kill_credentials(id);
        self.node_access.forget_node(id);
        self.record_node_prefix(envelope, id);
        if let Some(node) = self.nodes.remove(&id)
            && self.node_names.get(&node.name) == Some(&id)
        {
            self.node_names.remove(&node.name);
        }
    }

    pub(super) fn kill_credentials(&mut self, id: NodeId) {
        let credentials: Vec<TokenId> =
            self.tokens.iter().filter(|(_, token)| token.node == Some(id)).map(|(token, _)| *token).collect();
        credentials.into_iter().for_each(|token| self.invalidate_token(token));
    }

    pub(crate) fn touch_node_plan(&mut self, envelope: &Envelope, id: NodeId) {
        let generation = self.generation_of(envelope.id);
        if let Some(node) = self.nodes.get_mut(&id) {
            Arc::make_mut(node).generation = generation;
        }
    }

    pub(crate) fn charge(&mut self, id: NodeId, memory: ByteSize, cpu: MilliCpu, charge: Charge) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let node = Arc::make_mut(node);
        let used = node.used.bytes();
        let cpu_used = node.cpu_used.get();
        let (used, cpu_used) = match &charge {
            Charge::Take => (used.saturating_add(memory.bytes()), cpu_used.saturating_add(cpu.get())),
            Charge::Give => (used.saturating_sub(memory.bytes()), cpu_used.saturating_sub(cpu.get())),
        };
        assert!(
            matches!(charge, Charge::Give) || used <= node.capacity.memory.bytes(),
            "memory_is_never_oversubscribed: {} bytes placed on {}, which has {}",
            used,
            node.name,
            node.capacity.memory.bytes()
        );
        node.used = ByteSize::from_bytes(used);
        node.cpu_used = MilliCpu::new(cpu_used);
    }
}

pub(crate) enum Charge {
    Take,
    Give,
}
