//! State outside the log: leases of nodes, and which plans they act on. Not events.

use crate::state::State;
use holdfast_types::{
    DurationMs, EnvId, Generation, HostName, InstanceId, NodeId, PortRange, Timestamp,
    answers::AnswerReport,
    limits,
    microvm::{MicroVm, Support},
    network::IpPrefix,
    plan::{Listening, NoUserNamespaces, NodeRole, Reason},
    sleep::SleepState,
    volume::NodeVolumes,
};
use imbl::OrdMap;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The least time that a new leader gives nodes to find it.
pub(crate) const LEASE_FAILOVER: DurationMs = DurationMs::from_secs(20);

/// State outside the log: leases and acknowledgements. Not events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// The time at which this server began to observe.
    pub since: Timestamp,
    /// When it last went on after it could not receive renewals. No lease ends sooner than a lease after that.
    pub resumed: Timestamp,
    /// Servers that fell silent at about [`Observed::since`], and are still.
    pub lost_servers: BTreeSet<NodeId>,
    /// The length of leases, if it is not [`limits::NODE_LEASE`].
    pub node_lease: Option<DurationMs>,
    /// The ports that this server itself listens on.
    pub listens: BTreeSet<u16>,
    /// The host names that operators have configured for servers.
    pub server_names: BTreeSet<HostName>,
    /// The port range for developers' routes, as configured on this server.
    pub route_ports: PortRange,
    /// This server was told to order no certificates.
    pub is_acme_off: bool,
    /// Every node it has heard of since. Copies share the entries, so a copy costs the same in a cluster of any size.
    pub nodes: OrdMap<NodeId, NodeStatus>,
}

/// The last known status of one node, by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The last lease of the node's agent.
    pub agent: Option<RoleStatus>,
    /// The last lease of the node's edge.
    pub edge: Option<RoleStatus>,
    /// Why nothing is pushed to it: it holds a plan that this log never made.
    pub apart: Option<String>,
}

/// The newest lease of one role of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleStatus {
    /// The time at which the last lease arrived.
    pub last: Timestamp,
    /// The plan it has stored and acts on.
    pub generation: Generation,
    /// The resource that the node is short of, if any.
    pub pressure: Option<Reason>,
    /// The instances that run on the node.
    pub running: BTreeSet<InstanceId>,
    /// The environments that are asleep on the node, for users. Planners ignore them.
    pub asleep: Arc<BTreeMap<EnvId, SleepState>>,
    /// Notes on its running instances, for users. Planners look only for workers that were killed at a cap.
    pub notes: Arc<BTreeMap<InstanceId, Vec<holdfast_types::InstanceNote>>>,
    /// Instances that may have another memory limit than their cap in that plan.
    pub unapplied_caps: BTreeSet<InstanceId>,
    /// Instances that need nearly all of their cap.
    pub near_cap: BTreeSet<InstanceId>,
    /// Instances that left the plan and still have open connections.
    pub draining: BTreeSet<InstanceId>,
    /// The draining instances with open requests of HTTP routes.
    pub draining_requests: BTreeSet<InstanceId>,
    /// What the visitors of HTTP routes get; `None` for an agent, and for an edge that does not report that.
    pub answers: Option<Arc<AnswerReport>>,
    /// Ports of its machine that are listened on.
    pub ports: Arc<Listening>,
    /// The networks of instances that an edge has confirmed last; `None` before it has confirmed any to this leader.
    pub instance_sources: Option<Arc<BTreeSet<IpPrefix>>>,
    /// The node's room for volumes and their usage; `None` for an edge.
    pub volumes: Option<Arc<NodeVolumes>>,
    /// The layers that the node keeps of instances that have ended.
    pub layers: Arc<Vec<holdfast_types::layer::KeptLayer>>,
    /// Whether it can run microVMs; `None` if it has not said. Only new instances depend on it.
    pub microvms: Option<Arc<Support>>,
    /// Present if it cannot put containers into user namespaces. Only new instances depend on it.
    pub no_user_namespaces: Option<Arc<NoUserNamespaces>>,
    /// Present if it builds images.
    pub builds: Option<holdfast_types::build::BuildLimits>,
}

/// Whether the leader hears from a role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The role renews its lease.
    Live,
    /// The role has not had the time to renew its lease: the leader or the node is new, or the leader was paused.
    Expected,
    /// The role is dead, or cut off.
    Silent,
}

/// Why an agent with this support cannot start a microVM, to follow the name of its node.
pub(crate) fn microvm_obstacle(support: Option<&Support>, microvm: MicroVm) -> Option<String> {
    let why = match support {
        Some(support) if support.admits(microvm) => return None,
        Some(Support::Unavailable(why)) => return Some(format!("cannot run microVMs: {why}")),
        Some(_) => {
            "only emulates microVMs, and the operator's requirement does not allow that (holdfast microvms)"
        }
        None => "has not found out yet whether it can run microVMs",
    };
    Some(why.to_owned())
}

/// Why an agent cannot start a container, to follow the name of its node.
pub(crate) fn container_obstacle(agent: Option<&RoleStatus>) -> Option<String> {
    let missing = agent?.no_user_namespaces.as_deref()?;
    (!missing.is_allowed).then(|| missing.to_string())
}

impl NodeStatus {
    /// The ports that its roles and the servers which they know listen on.
    pub(crate) fn own_ports(&self) -> impl Iterator<Item = u16> {
        [&self.agent, &self.edge].into_iter().flatten().flat_map(|role| role.ports.own.iter().copied())
    }
}

impl Observed {
    /// Changes the status of every node.
    pub fn update_nodes(&mut self, mut update: impl FnMut(NodeId, &mut NodeStatus)) {
        for (id, mut status) in std::mem::take(&mut self.nodes) {
            update(id, &mut status);
            self.nodes.insert(id, status);
        }
    }

    /// The length of leases.
    pub fn lease(&self) -> DurationMs {
        self.node_lease.unwrap_or(limits::NODE_LEASE)
    }

    /// When the lease of a role ends. A role that has not found this leader yet gets [`LEASE_FAILOVER`].
    pub fn expiry(&self, role: Option<&RoleStatus>) -> Timestamp {
        let lease = self.lease();
        let own = if role.is_some() { lease } else { lease.max(LEASE_FAILOVER) };
        self.last(role).plus(own).max(self.resumed.plus(lease))
    }

    /// Whether a role of a node is heard from. For people: planners go by [`Self::expiry`].
    pub fn contact(&self, state: &State, node: NodeId, role: NodeRole, now: Timestamp) -> Contact {
        let seen = match role {
            NodeRole::Agent => self.agent(node),
            NodeRole::Edge => self.edge(node),
        };
        let expected_until = match seen {
            Some(_) => self.resumed.plus(limits::LEASE_SUSPECT),
            None => self.since.max(node.time()).plus(limits::LEASE_OFFLINE),
        };
        if fresh(seen, now) {
            Contact::Live
        } else if now < expected_until && state.is_reachable(node) {
            Contact::Expected
        } else {
            Contact::Silent
        }
    }

    /// Why a node cannot start a microVM, to follow its name; none if it can.
    pub fn microvm_obstacle(&self, node: NodeId, microvm: MicroVm) -> Option<String> {
        let agent = self.agent(node);
        microvm_obstacle(agent.and_then(|it| it.microvms.as_deref()), microvm)
    }

    pub(crate) fn agent(&self, node: NodeId) -> Option<&RoleStatus> {
        self.nodes.get(&node)?.agent.as_ref()
    }

    pub(crate) fn edge(&self, node: NodeId) -> Option<&RoleStatus> {
        self.nodes.get(&node)?.edge.as_ref()
    }

    /// When a role was last heard of; never later than now, never before this observer began.
    pub(crate) fn last(&self, role: Option<&RoleStatus>) -> Timestamp {
        role.map_or(self.since, |seen| seen.last.max(self.since))
    }
}

/// Whether a lease is recent enough to believe.
pub(crate) fn fresh(role: Option<&RoleStatus>, now: Timestamp) -> bool {
    role.is_some_and(|seen| now < seen.last.plus(limits::LEASE_SUSPECT))
}
