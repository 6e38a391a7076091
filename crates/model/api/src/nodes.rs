//! Nodes, and the messages of their agents and edges.
//!
//! A stream is a sequence of whole plans, each newer than the one before. A client that loses it opens it again with
//! the generation it holds.

use crate::state_label::{StateClass, StateLabel};
use crate::{
    LogsAsk,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{
    ByteSize, DurationMs, Epoch, EventId, Generation, InstanceId, Labels, MilliCpu, Name, NodeId, Timestamp,
    limits,
    microvm::Support,
    named_enum,
    plan::{Capacity, NoUserNamespaces, NodePlan, NodeRole, Reason, Transition},
    plan_lineage::PlanVersion,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv6Addr,
};

/// A node: a host that runs an agent, an edge or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRow {
    /// The id of the node, as in `nod_…`.
    pub id: NodeId,
    /// The name by which users and commands refer to the node.
    pub name: Name,
    /// The point that the node has reached in its lifecycle.
    pub state: NodeState,
    /// The roles that the node runs: agent, edge or both.
    pub roles: Vec<NodeRole>,
    /// The resources that the node offers to instances.
    pub capacity: Capacity,
    /// The capacity allocated to instances.
    pub used: Capacity,
    /// The time of the last contact, by the server's clock.
    pub last_seen: Option<Timestamp>,
    /// The generation of the newest plan made for its agent.
    pub generation: Generation,
    /// The generation acknowledged by its agent.
    pub acknowledged: Option<Generation>,
    /// The generation acknowledged by its edge.
    pub edge_acknowledged: Option<Generation>,
    /// The node's roles that do not renew their leases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeRole>,
    /// The resource pressure that keeps it from taking new instances, if any.
    pub pressure: Option<Reason>,
    /// Whether the node can run microVMs: `"kvm"`, `"emulated"` or `{"unavailable": WHY}`. Absent until its agent has
    /// said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub microvms: Option<Support>,
    /// Present if the node cannot put containers into user namespaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_user_namespaces: Option<NoUserNamespaces>,
    /// The reason why the node gets no plans: it holds a plan that this log did not produce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apart: Option<String>,
    /// Why its last contact, acknowledgements, pressure and links are unknown: the server that answers does not lead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
    /// Why its instances are not replaced though it is offline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<String>,
    /// That it has lately sent more than its share to the server that answers, and what.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttled: Option<String>,
    /// What to install, if the node's program is too old for this cluster. Servers refuse such a node while it is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outdated: Option<String>,
    /// The UDP address of its WireGuard interface. Absent without an overlay network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<std::net::SocketAddr>,
    /// The node's WireGuard public key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_key: Option<String>,
    /// Why its tunnel could not be set up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlay_error: Option<String>,
    /// Whether the node has no tunnel because its agent keeps its own routing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outside_overlay: bool,
    /// Names volumes on it that this log does not know, as after a restore of the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown_volumes: Option<String>,
    /// The node's links to other hosts, the worst first. With many hosts only the first ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<crate::Link>,
    /// The node's labels. The label `zone` names its zone.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// How many instances it has of each process, as `app/env/process`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub instances: BTreeMap<String, u32>,
    /// The progress of the node's drain, while it is draining.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainStatus>,
}

named_enum! {
    /// The lifecycle state of a node. Missing heartbeats hide the first four.
    #[derive(JsonSchema)]
    pub enum NodeState {
        /// The node has joined and takes no instances yet.
        Enrolled = "enrolled",
        /// The node takes instances.
        Active = "active",
        /// The node's instances move to other nodes.
        Draining = "draining",
        /// An operator has taken it out of service.
        Disabled = "disabled",
        /// The node's heartbeat is overdue.
        Suspected = "suspected",
        /// The node's lease is over.
        Offline = "offline",
        /// An operator has confirmed that it is off.
        Lost = "lost",
        /// The node's credential is no longer accepted.
        Revoked = "revoked",
    }
}

impl From<NodeState> for StateLabel {
    fn from(state: NodeState) -> Self {
        let class = match state {
            NodeState::Enrolled | NodeState::Draining => StateClass::Busy,
            NodeState::Active => StateClass::Good,
            NodeState::Disabled => StateClass::Idle,
            NodeState::Suspected => StateClass::Warning,
            NodeState::Offline | NodeState::Lost | NodeState::Revoked => StateClass::Bad,
        };
        Self { word: state.as_str(), class }
    }
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainStatus {
    /// Instances that have not stopped yet. The drain is finished at 0.
    pub left: u32,
    /// How many instances move at a time.
    pub parallel: u32,
    /// Why it is stuck; empty if it is not.
    pub stuck: Vec<String>,
}

impl std::fmt::Display for DrainStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.left, self.stuck.as_slice()) {
            (0, _) => f.write_str("drain finished: no instances left"),
            (left, []) => write!(f, "draining: {left} left, at most {} at a time", self.parallel),
            (left, stuck) => write!(f, "drain stuck with {left} left: {}", stuck.join("; ")),
        }
    }
}

/// Change the labels, the capacity or the drain limit of a node. What is left out stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeSettings {
    /// The labels to add to the node or to change.
    #[serde(default)]
    pub labels: Labels,
    /// The names of the labels to remove from the node.
    #[serde(default)]
    pub remove_labels: Vec<Name>,
    /// How many instances move at a time when the node is drained.
    #[serde(default)]
    pub drain_parallel: Option<u32>,
    /// The memory that the node offers to instances. It is at least what they reserve there, and less than the machine has.
    #[serde(default)]
    pub memory: Option<ByteSize>,
    /// The processor time that the node offers to instances.
    #[serde(default)]
    pub cpu: Option<MilliCpu>,
}

/// Create a join token. The response's `result.secret` enrols one node, once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// The time for which the join token stays valid.
    pub expires_in: DurationMs,
    /// The roles that the node may have. By default both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<NodeRole>,
    /// The labels that the node gets; it cannot choose others. By default it chooses its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<Labels>,
}

impl JoinTokenRequest {
    /// Makes the request for a node that chooses its own roles and labels.
    pub const fn new(expires_in: DurationMs) -> Self {
        Self { expires_in, roles: Vec::new(), labels: None }
    }
}

/// Create a join token, and make the leader listen for other machines if it does not yet. The response's `result.secret`
/// lets one machine join, once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MachineTokenRequest {
    /// How long it is valid; for a server at most an hour.
    pub expires_in: DurationMs,
    /// Whether the machine becomes a server, and gets the master key.
    #[serde(default)]
    pub server: bool,
    /// The roles that its node may have. By default none for a server, and otherwise both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<NodeRole>,
    /// The labels that its node gets; it cannot choose others. By default it chooses its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<Labels>,
    /// The address at which other machines reach the leader. By default the one that it has announced, or that of its
    /// default route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<std::net::IpAddr>,
}

/// The request with which a host enrols as a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnrolRequest {
    /// The secret of the join token, which works once.
    pub join_token: String,
    /// The name that the node wants to have.
    pub name: Name,
    /// The roles that the node will run.
    pub roles: Vec<NodeRole>,
    /// The resources that the node offers to instances.
    pub capacity: Capacity,
    /// The labels of the node. The label `zone` names its zone.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// The networks that the host uses, each with its interface. The cluster's ranges must not overlap with them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_networks: Option<BTreeMap<holdfast_types::network::IpPrefix, String>>,
    /// The credential that the node has made for itself: `hf_` and 64 random hexadecimal digits. With it, an enrolment
    /// whose answer was lost can be repeated. By default the server makes one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
}

/// A node's identity. The credential is returned only once; the node stores it on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Enrolled {
    /// The id that the server gave to the node.
    pub node: NodeId,
    /// The bearer secret of the node.
    pub credential: String,
    /// The identity of the log that enrolled it.
    pub cluster: String,
    /// The first address of the /64 that the node's instances are numbered from.
    pub prefix: Ipv6Addr,
}

/// How a node opens its stream, or polls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStreamQuery {
    /// The generation it holds: only a newer plan is sent. 0: it holds none.
    #[serde(default)]
    pub after: Generation,
    /// The identity of the log that made the plan it holds; without a plan, the one it was enrolled in.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// The epoch of that plan.
    #[serde(default)]
    pub epoch: Epoch,
    /// The event of that plan.
    #[serde(default)]
    pub event: EventId,
    /// Long-poll instead of streaming: return one plan as JSON, or 204 after the timeout.
    #[serde(default)]
    pub poll: bool,
}

impl NodeStreamQuery {
    /// Asks for what follows this plan.
    pub fn of(held: PlanVersion, poll: bool) -> Self {
        let PlanVersion { cluster, epoch, event, generation } = held;
        Self { after: generation, cluster, epoch, event, poll }
    }

    /// The plan that the node holds.
    pub fn held(&self) -> PlanVersion {
        let Self { after, cluster, epoch, event, .. } = self.clone();
        PlanVersion { cluster, epoch, event, generation: after }
    }
}

/// The server-sent event with a whole plan.
pub const PLAN_EVENT: &str = "plan";
/// The server-sent event with a [delta](crate::delta::Delta) from the plan before it on the same stream.
pub const PLAN_DELTA_EVENT: &str = "plan-delta";

/// A message of an agent's stream. As server-sent events: `plan`, `logs`, `remote-logs`, `copy` and `exec`, with JSON data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeMessage {
    /// The complete plan of the node, which replaces the one that it holds.
    Plan(Box<NodePlan>),
    /// A request for a log.
    Logs(LogsAsk),
    /// The same for another server.
    RemoteLogs(crate::RemoteLogsAsk),
    /// A request for a copy into or out of a volume.
    Copy(crate::volume_copy::CopyAsk),
    /// A request to join an exec session.
    Exec(crate::exec::Ask),
}

/// The answer to a renewed lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseAnswer {
    /// The newest plan generation for this role. A node with an older one reopens its stream.
    pub generation: Generation,
    /// The time by the server's clock when it answered.
    pub server_time: Timestamp,
    /// The identity of the log that answers.
    pub cluster: String,
    /// The API URLs of the cluster's members, with fingerprints. A node fails over to them if it loses its server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<String>,
    /// Ports that edges must not open for routes, besides those they reserve themselves. Absent for agents, and until
    /// the server knows all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved: Option<BTreeSet<u16>>,
    /// Host names of servers, which edges must not serve. Absent for agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_names: Option<BTreeSet<holdfast_types::HostName>>,
    /// The host name of the console, whose TLS connections edges pass through to a server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console_host: Option<holdfast_types::HostName>,
    /// The networks that connections of instances may come from. Only for edges, and absent if the lease has named
    /// the digest of this list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance_sources: Option<BTreeSet<holdfast_types::network::IpPrefix>>,
    /// The digest of `instance_sources`, which the edge names in its next lease. Only for edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance_sources_digest: Option<holdfast_types::Digest>,
    /// Whether the edge is to report what visitors get, and to request pages itself. Only for edges.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_answers: bool,
    /// Whether the log takes reports of the data that instances have outside of volumes. Only for agents.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_data: bool,
    /// The environments of the lease's layers that are gone for good. The agent deletes those layers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub purged: BTreeSet<holdfast_types::EnvId>,
    /// When to renew next, unless something changes. Absent in small clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renew_in: Option<DurationMs>,
    /// What the cluster wants of the installer on the node's host.
    #[serde(default)]
    pub installer: holdfast_types::upgrade::InstallerPlan,
}

impl LeaseAnswer {
    /// How long the node waits until its next regular renewal.
    pub fn pause(&self) -> std::time::Duration {
        self.renew_in
            .unwrap_or(limits::LEASE_RENEW)
            .clamp(limits::LEASE_BATCH_INTERVAL, limits::LEASE_RENEW_MAX)
            .into()
    }
}

/// Instance transitions observed by an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportRequest {
    /// The transitions, in order for each instance.
    pub transitions: Vec<Transition>,
}

/// How far the reports are durable, so that the agent may forget them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportAnswer {
    /// For each reported instance: the highest sequence number that is durable or no longer needed.
    pub accepted: BTreeMap<InstanceId, u64>,
}

impl NodeRow {
    /// The node's roles that have sent no heartbeat to this server yet, or none lately.
    pub fn silent_roles(&self) -> impl Iterator<Item = NodeRole> {
        self.roles.iter().copied().filter(|role| {
            let acknowledged = match role {
                NodeRole::Agent => self.acknowledged,
                NodeRole::Edge => self.edge_acknowledged,
            };
            acknowledged.is_none() || self.silent.contains(role)
        })
    }

    /// Whether the node's lease is over, so that what it has reported is outdated.
    pub fn is_offline(&self) -> bool {
        matches!(self.state, NodeState::Offline | NodeState::Lost | NodeState::Revoked)
    }

    /// Whether the node can run microVMs, for people.
    pub fn microvms_text(&self) -> Option<String> {
        Some(match self.microvms.as_ref()? {
            Support::Kvm => "kvm".to_owned(),
            Support::Emulated => "emulated".to_owned(),
            Support::Unavailable(why) => format!("no: {why}"),
        })
    }

    /// Whether the node's containers get user namespaces, for people. `None` if it has no agent that has said so.
    pub fn user_namespaces_text(&self) -> Option<String> {
        match &self.no_user_namespaces {
            Some(missing) => Some(format!("no: it {missing}")),
            None => self.acknowledged.map(|_| "yes".to_owned()),
        }
    }

    /// Whether the node is active, and all its roles run.
    pub fn is_ready(&self) -> bool {
        self.state == NodeState::Active && self.apart.is_none() && self.silent_roles().next().is_none()
    }
}

impl Listed for NodeRow {
    const EMPTY: &'static str = "no nodes yet; create a join token with: holdfast nodes join-token";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Node", |node, _| Cell::text(&node.name)),
        ("State", |node, _| Cell::state(node.state)),
        ("Ready", |node, _| match node.unknown {
            Some(_) => Cell::text("unknown"),
            None => Cell::text(if node.is_ready() { "ready" } else { "no" }),
        }),
        ("Roles", |node, _| {
            let names = node.roles.iter().map(|role| match role {
                NodeRole::Agent => "agent",
                NodeRole::Edge => "edge",
            });
            Cell::text(names.collect::<Vec<_>>().join(","))
        }),
        ("Memory", |node, _| Cell::text(format!("{}/{}", node.used.memory, node.capacity.memory))),
        ("CPU", |node, _| Cell::text(format!("{}/{}", node.used.cpu, node.capacity.cpu))),
        ("Links", |node, _| {
            let up = node.links.iter().filter(|link| link.is_up()).count();
            Cell::maybe((!node.links.is_empty()).then(|| format!("{up}/{}", node.links.len())))
        }),
        // A server does not know what was heard before it began to lead.
        ("Last seen", |node, _| node.last_seen.map_or(Cell::text("unknown"), Cell::Ago)),
        ("Plan", |node, _| Cell::text(node.generation)),
        ("Agent has", |node, _| Cell::maybe(node.acknowledged)),
        ("Edge has", |node, _| Cell::maybe(node.edge_acknowledged)),
        ("Pressure", |node, _| Cell::maybe(node.pressure)),
        ("Labels", |node, _| {
            Cell::maybe(Some(holdfast_types::labels_text(&node.labels)).filter(|text| !text.is_empty()))
        }),
        ("Id", |node, _| Cell::id(node.id)),
        ("User namespaces", |node, _| Cell::maybe(node.user_namespaces_text())),
        ("MicroVMs", |node, _| Cell::maybe(node.microvms_text())),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Plan", "Agent has", "Edge has", "Id", "User namespaces", "MicroVMs"]
    }
}
