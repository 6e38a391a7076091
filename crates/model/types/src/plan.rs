//! What the control plane declares to a node and to an edge, and what they report back.
//!
//! A plan is complete, so a node can act on it without a server. Only on its way may it be a delta.
//! It carries the [`Generation`] it was made at; an agent or edge never goes back to a lower
//! one (`generation_never_falls`).

use crate::{
    ByteSize, Digest, DurationMs, EnvId, Epoch, EventId, Generation, HostName, HostPattern, InstanceId,
    MilliCpu, Name, NamespacePath, NodeId, RouteId, SecretKey, StopSignal, Timestamp, VolumeId,
    manifest::{
        File, Folder, Health, HttpOptions, HttpVersion, PasswordHash, ProxyProtocol, Restart, RouteRules,
        Sandbox, is_default,
    },
    microvm::{MicroVm, Support},
    network::{Confinement, Remote, Services},
    plan_lineage::{Adoption, PlanVersion},
    registry::split_registry,
    run::{Attached, RunEnd, RunSpec},
    sleep::{SleepPlan, SleepState},
    volume::{Mount, NodeVolumes, VolumePlan},
};
pub use crate::{image::PinnedImage, manifest::RouteMatch};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv6Addr, SocketAddr},
};

/// Everything one agent is to keep running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePlan {
    /// Whose plan this is; an agent refuses another node's.
    pub node: NodeId,
    /// The identity of the log that it was made from; a node that holds another log's plan refuses this
    /// one, unless that is adopted.
    pub cluster: String,
    /// The epoch of the event that it reflects.
    pub epoch: Epoch,
    pub generation: Generation,
    /// The plans of other logs that this plan's log has adopted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Adoption>,
    /// Every instance the node should have. One that it has and that is not here is to be removed.
    pub instances: BTreeMap<InstanceId, InstancePlan>,
    /// Environments whose instances may connect to those of another, by that other. Within one environment all may.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub allowed: BTreeMap<EnvId, BTreeSet<EnvId>>,
    /// Images of releases that environments with instances here may go back to: the node keeps those it has.
    /// A change of these alone makes no new plan.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_images: BTreeSet<Digest>,
    /// Instances and edges on other nodes.
    #[serde(default, skip_serializing_if = "Remote::is_empty")]
    pub remote: Remote,
    /// The names of processes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub services: Services,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<VolumeId, VolumePlan>,
    /// The instances that run only while their environment is needed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sleep: SleepPlan,
    /// What the firewall closes to the instances of some environments.
    #[serde(default, skip_serializing_if = "is_default")]
    pub confinement: Confinement,
}

impl NodePlan {
    /// Identifies this plan by its log and generation.
    pub fn name(&self) -> PlanVersion {
        named(&self.cluster, self.epoch, self.generation, self.adoption.as_ref())
    }
}

impl EdgePlan {
    /// Identifies this plan by its log and generation.
    pub fn name(&self) -> PlanVersion {
        named(&self.cluster, self.epoch, self.generation, self.adoption.as_ref())
    }
}

fn named(cluster: &str, epoch: Epoch, generation: Generation, adoption: Option<&Adoption>) -> PlanVersion {
    // Since an adoption, generations are as far ahead of the events as that one is.
    let lift = adoption.map_or(0, |last| last.since.get().saturating_sub(last.event.get()));
    let event = EventId::new(generation.get().saturating_sub(lift));
    PlanVersion { cluster: cluster.to_owned(), epoch, event, generation }
}

/// One instance on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstancePlan {
    /// Run it, or stop it.
    pub desired: Desired,
    pub spec: InstanceSpec,
}

/// The state that the control plane wants an instance to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Desired {
    /// Running; started again when it ends, as far as its `restart` allows.
    Running,
    /// Stopped: SIGTERM, the grace, SIGKILL. Only set when no edge sends to it any more.
    Stopped,
}

/// All that an agent needs to run one instance, without asking a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceSpec {
    /// The org, app, environment and process, for people and log lines.
    pub org: Name,
    pub app: Name,
    pub env: Name,
    pub process: Name,
    /// The environment's id, which is the unit of isolation.
    pub env_id: EnvId,
    pub image: PinnedImage,
    /// What to run; empty means the image's own entry point.
    pub command: Vec<String>,
    /// The program's arguments; empty means the image's own if the entry point is too, else none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// Environment variables. Never values of secrets.
    pub variables: BTreeMap<String, String>,
    /// The hard memory cap, swap included. A change restarts no container.
    pub memory: ByteSize,
    /// The soft share of processor time.
    pub cpu: MilliCpu,
    /// The instance's own address.
    pub address: Ipv6Addr,
    /// Named ports it listens on.
    pub ports: BTreeMap<Name, u16>,
    /// How to tell that it is ready; without one it is ready when it listens on all its ports.
    pub health: Option<Health>,
    /// Between SIGTERM and SIGKILL.
    pub stop_grace: DurationMs,
    /// The version of its environment's secrets that it is given in a file; never the secrets themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets: Option<u32>,
    /// If there are any, it gets only these secrets, and its command, arguments, variables, files and check are read by
    /// [`crate::secret_reference`]. Otherwise they are literal.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub secret_names: BTreeSet<SecretKey>,
    /// Files that it gets, read-only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<File>,
    /// Directories that hide those of its image, or that fill its volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<Folder>,
    /// Namespaces of the org whose values it finds below `/run/config`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub config: Vec<NamespacePath>,
    /// The number of its release within the environment. None for the tools that an agent runs by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// The signal to stop; else the image's, else SIGTERM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<StopSignal>,
    /// Whether a small init is process 1.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub init: bool,
    /// The size of `/dev/shm`, if declared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm: Option<ByteSize>,
    /// `USER` or `USER:GROUP`, instead of the image's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The directory that it starts in, instead of the image's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// The host name of the instance, if the manifest declares one or the instance has volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Directories in memory, with their sizes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tmpfs: BTreeMap<String, ByteSize>,
    /// More entries of `/etc/hosts`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra_hosts: BTreeMap<String, std::net::IpAddr>,
    /// Files that one of its processes may have open, if declared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_files: Option<u64>,
    /// Processes and threads in it, if not [`crate::limits::INSTANCE_PIDS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pids_limit: Option<u32>,
    /// When its program is started again after it has ended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restart: Restart,
    /// How often it is started again after a crash, if that is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_restarts: Option<u32>,
    /// How long it must run before it counts as ready, where there is nothing to ask: no port and no probe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable: Option<DurationMs>,
    /// What its routes promise of its ports, by the name of the port.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub routed: BTreeMap<Name, RoutedPort>,
    /// The instance's volumes. It starts when the plan names it as the writer of each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Mount>,
    /// Whether its image is pulled with the rights of its org's developers, and not with those of the machine. A change
    /// restarts nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricted_pull: bool,
    /// Present if it is a run: its exit is its result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunSpec>,
    /// Present if it runs in a microVM. `memory` stays what its app gets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub microvm: Option<MicroVm>,
    /// Present if it is a database. Its agent then adds the script and the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<Box<crate::manifest::Database>>,
    /// Its restrictions. Its networks are in [`NodePlan::confinement`] instead, because they change while it runs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sandbox: Sandbox,
}

/// What a route promises of the port that it leads to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutedPort {
    /// The name that clients ask for, over TLS. None for a route with a port of its own: that carries any bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    /// The PROXY header that each connection begins with.
    #[serde(default)]
    pub proxy_protocol: ProxyProtocol,
    /// For an HTTP route: its host, and the version that edges speak.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<(HostPattern, HttpVersion)>,
    /// Whether a UDP route leads to it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub udp: bool,
}

/// The registry that an image reference names, as it is written there: `registry.example:5000`. None where no host
/// is written, and for an OCI layout.
pub fn registry_of(reference: &str) -> Option<String> {
    if reference.starts_with("oci:") {
        return None;
    }
    let (host, _) = split_registry(reference);
    host.map(str::to_ascii_lowercase)
}

/// Everything an edge routes. All edges of a cluster hold the same.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgePlan {
    /// The identity of the log that it was made from.
    pub cluster: String,
    /// The epoch of the event that it reflects.
    pub epoch: Epoch,
    pub generation: Generation,
    /// The plans of other logs that this plan's log has adopted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Adoption>,
    /// Every route, by id.
    pub routes: BTreeMap<RouteId, EdgeRoute>,
    /// For hosts of HTTP routes: the fingerprint of the certificate to serve. Edges fetch it with its key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub certificates: BTreeMap<HostPattern, Digest>,
    /// ACME challenges that edges answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub challenges: Vec<Challenge>,
    /// The primaries that their standbys have replaced, and that may still run. Edges reset the connections to them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deposed: BTreeSet<InstanceId>,
    /// Whether edges may do by default what version 1.0 does not: compress responses, answer for `/robots.txt`, and send
    /// a [`WakeRequest`](crate::sleep::WakeRequest).
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_1_1_defaults: bool,
    /// Present if a route has `login`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<crate::visit::LoginPlan>,
    /// The environments that are in maintenance.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub maintenance: BTreeMap<EnvId, crate::maintenance::MaintenancePlan>,
}

/// An ACME challenge. Edges answer it as HTTP-01 (RFC 8555, 8.3) and as TLS-ALPN-01 (RFC 8737).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Challenge {
    /// The name that is validated.
    pub host: HostName,
    /// The token, a dot, and the thumbprint of the account's key (RFC 8555, 8.1).
    pub key_authorization: String,
}

/// A certificate with its private key, as an edge gets it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertifiedKey {
    /// SHA-256 of the first certificate of the chain, in DER.
    pub fingerprint: Digest,
    /// The certificate, then its issuers, in PEM.
    pub chain: String,
    /// The private key, in PEM.
    pub key: String,
}

impl std::fmt::Debug for CertifiedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertifiedKey").field("fingerprint", &self.fingerprint).finish_non_exhaustive()
    }
}

/// One route and the backends that may take its connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeRoute {
    /// The environment that owns the name; a backend of another is never in this route.
    pub env: EnvId,
    /// The host name or port that the edge listens for.
    pub matches: RouteMatch,
    /// Whether backends get the client's address, unless a backend overrides it.
    pub proxy_protocol: ProxyProtocol,
    /// Instances that were ready when the plan was made. A draining one is not here.
    pub backends: Vec<Backend>,
    /// The limits and options of an HTTP route.
    #[serde(default, skip_serializing_if = "is_default")]
    pub http: HttpOptions,
    /// Which clients it serves, and where it redirects them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rules: RouteRules,
    /// All instances of the route's environment with their addresses, if the route has `allow_from`. Its ranges admit
    /// no other instances.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub own_instances: BTreeMap<InstanceId, Ipv6Addr>,
    /// The hash for `basic_auth`, which a server adds when it sends the plan to an edge. A route with `basic_auth` and
    /// without a hash is closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PasswordHash>,
    /// Whether a user has stopped the route's process. Visitors of an HTTP route then read that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_stopped: bool,
    /// If the environment may sleep: the /64 of each host whose agent has to [wake](crate::sleep) it for a request.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub wakes: BTreeSet<Ipv6Addr>,
    /// Whether the environment is stopped for a moment, because its data moves. Requests wait for a plan without this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_paused: bool,
    /// Whether search engines are told to leave its pages out, as those of a preview.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_unlisted: bool,
}

impl EdgeRoute {
    /// A route with default options.
    pub fn new(env: EnvId, matches: RouteMatch, backends: Vec<Backend>) -> Self {
        let http = HttpOptions::default();
        let rules = RouteRules::default();
        let own_instances = BTreeMap::new();
        Self {
            env,
            matches,
            proxy_protocol: ProxyProtocol::Off,
            backends,
            http,
            rules,
            own_instances,
            password: None,
            is_paused: false,
            is_unlisted: false,
            is_stopped: false,
            wakes: BTreeSet::new(),
        }
    }
}

/// One instance as a target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backend {
    pub instance: InstanceId,
    /// The environment it belongs to; checked against the route's before it is used.
    pub env: EnvId,
    pub address: SocketAddr,
    /// Whether it gets the client's address, if its release differs from the route. Absent when they agree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_protocol: Option<ProxyProtocol>,
    /// The version of HTTP that the instance speaks, if the route is an HTTP route.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: HttpVersion,
}

impl Backend {
    /// A backend that is spoken to as its route says, and in HTTP/1.1 by an HTTP route.
    pub fn new(instance: InstanceId, env: EnvId, address: SocketAddr) -> Self {
        Self { instance, env, address, proxy_protocol: None, version: HttpVersion::Http1 }
    }
}

/// A change of an instance that an agent saw. Reported once each, in order, until acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Transition {
    pub instance: InstanceId,
    /// Counted by the agent per instance from 1, so that a report sent twice is applied once.
    pub sequence: u64,
    /// The time at which the agent saw the change.
    pub at: Timestamp,
    pub change: Change,
}

/// A change of an instance that its agent reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The image is being fetched or the root is being made.
    Preparing,
    /// The instance cannot go on yet; the agent tries again by itself.
    Waiting {
        reason: Reason,
        /// Details for users, at most a few hundred characters.
        detail: String,
    },
    /// The process was started.
    Booting,
    /// The instance answers its probe.
    Ready,
    /// The instance ran and no longer answers its probe.
    Unready { detail: String },
    /// The process ended by itself; the agent starts it again after a wait, unless its `restart` forbids that.
    Crashed {
        reason: Reason,
        detail: String,
        /// The number of times that the process has ended so far.
        restarts: u32,
    },
    /// The instance can never run as declared; the agent gives up.
    Failed { reason: Reason, detail: String },
    /// The instance was stopped because the plan says so.
    Stopped,
    /// Nothing of it is left on the node.
    Collected,
    /// The program of a run has ended, or it cannot be known whether it has run.
    Ended(RunEnd),
    /// The process did its work and exited with 0, which is no crash. The agent starts it again.
    Restarting,
    /// The process exited with 0, and its `restart` says that it is not started again.
    Finished,
    /// The instance has this data outside of its volumes, and no other. That is no change of its state.
    Wrote(Vec<crate::layer::DataPath>),
}

/// The closed set of reasons why an instance is not running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The registry or layout could not be reached.
    ImageUnavailable,
    /// The registry or layout has no such image.
    ImageNotFound,
    /// What was fetched is not what the digest says, breaks a limit, or would unpack outside its root.
    ImageInvalid,
    /// The command is not in the image or cannot be executed.
    CommandInvalid,
    /// The runtime could not start it.
    RuntimeFailed,
    /// The network of the instance could not be made.
    NetworkFailed,
    /// The process ended with an exit code.
    Exited,
    /// The process was killed by a signal.
    Killed,
    /// The process ended together with its monitor while no agent ran, as when its host loses power. This is no fault
    /// of the app, so it does not count as a crash.
    Interrupted,
    /// The process was killed at its memory cap.
    OomKilled,
    /// The instance never answered its probe within the grace.
    HealthTimeout,
    /// The instance stopped answering its probe and was ended.
    HealthLost,
    /// The host has no space.
    DiskFull,
    /// Secrets could not be delivered.
    SecretsInjectionFailed,
    NodeLost,
    /// The configuration of the instance has not been delivered yet.
    ConfigMissing,
    /// The instance is prepared, and starts when the previous instance has released its volume.
    VolumeInUse,
    /// The instance's volume is still being created or restored, or cannot be mounted.
    VolumeUnavailable,
    /// The file system of its volume is damaged.
    VolumeDamaged,
    /// The kernel of its microVM has panicked.
    GuestPanicked,
    /// The instance's microVM has stopped answering, or has not booted in time.
    GuestHung,
}

impl Reason {
    /// The word used on the wire and shown to people.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ImageUnavailable => "image_unavailable",
            Self::ImageNotFound => "image_not_found",
            Self::ImageInvalid => "image_invalid",
            Self::CommandInvalid => "command_invalid",
            Self::RuntimeFailed => "runtime_failed",
            Self::NetworkFailed => "network_failed",
            Self::Exited => "exited",
            Self::Killed => "killed",
            Self::Interrupted => "interrupted",
            Self::OomKilled => "oom_killed",
            Self::HealthTimeout => "health_timeout",
            Self::HealthLost => "health_lost",
            Self::DiskFull => "disk_full",
            Self::SecretsInjectionFailed => "secrets_injection_failed",
            Self::NodeLost => "node_lost",
            Self::ConfigMissing => "config_missing",
            Self::VolumeInUse => "volume_in_use",
            Self::VolumeUnavailable => "volume_unavailable",
            Self::VolumeDamaged => "volume_damaged",
            Self::GuestPanicked => "guest_panicked",
            Self::GuestHung => "guest_hung",
        }
    }
}

impl Restart {
    /// Whether an instance stays down after a crash. `crashes` counts this crash too. A program that Holdfast has ended
    /// for its health check, or that ended with its host, is always started again.
    pub fn gives_up(self, max_restarts: Option<u32>, reason: Reason, crashes: u32) -> bool {
        let is_own_fault = matches!(reason, Reason::Exited | Reason::Killed | Reason::OomKilled);
        is_own_fault && (self == Self::No || max_restarts.is_some_and(|max| crashes > max))
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What a node can give, as it says itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    /// The memory that the node offers to instances.
    pub memory: ByteSize,
    /// Processor time for instances.
    pub cpu: MilliCpu,
}

impl Capacity {
    /// What a machine with so much memory offers by default. The system and Holdfast keep 256 MiB and a sixteenth.
    pub const fn default_memory(machine: ByteSize) -> ByteSize {
        let mib = (machine.bytes() - machine.bytes() / 16) >> 20;
        ByteSize::from_mib(mib.saturating_sub(256))
    }
}

/// The parts a node plays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    /// An agent runs instances.
    Agent,
    /// An edge routes connections.
    Edge,
}

/// A renewal of a node's lease, with its current state. Not an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The role that sends it.
    pub role: NodeRole,
    /// The plan that it acknowledges: nothing on it uses an older one.
    pub generation: Generation,
    /// The plan that it has stored. If absent, it is the plan that it acknowledges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<PlanVersion>,
    /// Whether new instances may be placed here; `Some` names what is short.
    pub pressure: Option<Reason>,
    /// Instances whose process runs here now, in an agent's word. What an agent has taken hold of or
    /// started; after its restart one that it has yet to adopt is missing for a moment. So it is for
    /// people: nothing may be concluded from an instance that is not in it. Empty for edges.
    pub running: Vec<InstanceId>,
    /// The environments that are asleep. Agents only.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub asleep: BTreeMap<EnvId, SleepState>,
    /// What has woken environments last. Agents only, for those that have changed, and from time to time for all.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wakes: BTreeMap<EnvId, crate::sleep::Wake>,
    /// Notes about instances: the progress of an image pull, workers killed for memory, an ignored stop
    /// signal. At most [`crate::limits::INSTANCE_NOTES`] lines for each. Agents only.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub notes: BTreeMap<InstanceId, Vec<crate::InstanceNote>>,
    /// The usage of running instances; only agents send it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub usage: BTreeMap<InstanceId, crate::InstanceUsage>,
    /// Instances that may have another memory limit than their cap in the acknowledged plan. Agents only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unapplied_caps: Vec<InstanceId>,
    /// Instances no longer in the plan that connections are still open to: by an edge, or through a service address.
    #[serde(default)]
    pub draining: Vec<InstanceId>,
    /// The draining instances with open requests of HTTP routes, which get longer than other connections. Edges only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub draining_requests: Vec<InstanceId>,
    /// Ports of its machine that are listened on.
    #[serde(default)]
    pub ports: Listening,
    /// What images take of the node's disk. Agents only, when it has changed and from time to time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<StoredImages>,
    /// Room for volumes, and their usage. Agents only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<NodeVolumes>,
    /// The layers that it keeps of instances that have ended. Agents only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layers: Vec<crate::layer::KeptLayer>,
    /// Whether it can run microVMs. Agents only; absent while one finds out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub microvms: Option<Support>,
    /// Present if the host cannot put containers into user namespaces. Agents only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_user_namespaces: Option<NoUserNamespaces>,
    /// Present if the host builds images. Agents only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builds: Option<crate::build::BuildLimits>,
    /// The digest that came with the edge's list of instance sources. The answer leaves out a list with this digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance_sources_digest: Option<Digest>,
    /// What the visitors of HTTP routes get. Edges only, and only if the answer to their last lease has asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<crate::answers::AnswerReport>,
}

/// A host cannot put containers into user namespaces. Its text follows the name of the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoUserNamespaces {
    /// Why it cannot, and what to do.
    pub why: String,
    /// Whether its operator has allowed containers without them. Otherwise the host starts no containers.
    pub is_allowed: bool,
}

impl std::fmt::Display for NoUserNamespaces {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let effect = if self.is_allowed {
            "runs containers without user namespaces, so their root is the host's root"
        } else {
            "starts no containers, because it has no user namespaces"
        };
        write!(f, "{effect}: {}", self.why)
    }
}

/// The images on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredImages {
    /// All that images take of the disk. Layers that several of them have count once.
    pub disk: ByteSize,
    /// The images, those that would free most first; at most [`limits::IMAGES_REPORTED_MAX`](crate::limits::IMAGES_REPORTED_MAX).
    pub images: Vec<StoredImage>,
}

/// An image on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredImage {
    /// The reference by which the image was first fetched.
    pub reference: String,
    /// The digest of its manifest.
    pub digest: Digest,
    /// All of its layers.
    pub size: ByteSize,
    /// Those that no other image has: what removing it would free.
    pub own: ByteSize,
    /// When an instance of it was started last, by the node's clock.
    pub used: Timestamp,
}

/// TCP ports of a node's machine that are listened on, as one role of the node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    /// By Holdfast: this role, and the servers that it knows.
    #[serde(default)]
    pub own: BTreeSet<u16>,
    /// The ports that other programs use; only edges send them.
    #[serde(default)]
    pub others: BTreeSet<u16>,
    /// The same for UDP.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub others_udp: BTreeSet<u16>,
    /// Other hosts that the certificates of instances behind TLS routes are for. Agents only.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub certified: BTreeSet<(InstanceId, HostPattern)>,
    /// The listeners for HTTP routes; only edges send them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<HttpListeners>,
    /// The addresses of the machine's interfaces.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub addresses: BTreeSet<std::net::IpAddr>,
}

/// Why the certificates of an edge are not those of its plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum CertificateError {
    #[error("cannot fetch certificates: {detail}")]
    Fetch { detail: String },
    #[error("the server did not send the certificate of {host}")]
    NotSent { host: HostPattern },
    #[error("the certificate of {host} cannot be used: {detail}")]
    Unusable { host: HostPattern, detail: String },
    #[error("certificates are served, but not stored for the next start: {detail}")]
    NotStored { detail: String },
}

impl CertificateError {
    /// The error cut to a bounded size. A server does not trust an edge to have done that.
    pub fn bounded(mut self) -> Self {
        if let Self::Fetch { detail } | Self::Unusable { detail, .. } | Self::NotStored { detail } = &mut self
        {
            *detail = detail.chars().take(crate::limits::DETAIL_CHARS).collect();
        }
        self
    }
}

/// The listeners of an edge for HTTP routes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpListeners {
    /// The address for TLS.
    pub tls: Option<SocketAddr>,
    /// The address for plain HTTP. It is bound only while there is an HTTP route.
    pub plain: Option<SocketAddr>,
    /// Why the address for plain HTTP is not listened on, although there is an HTTP route.
    pub plain_error: Option<String>,
    /// Why certificates of its plan are not served.
    pub certificate_error: Option<CertificateError>,
    /// The addresses at which clients reach it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public: Vec<std::net::IpAddr>,
    /// The networks of the proxies that it trusts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<crate::network::IpPrefix>,
}

/// What an instance's state was at an event; for tables and explanations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// The event the statement reflects.
    pub event: EventId,
    pub at: Timestamp,
}

impl InstanceSpec {
    /// The digests of its image and of the images that hold its folders.
    pub fn image_digests(&self) -> Vec<Digest> {
        let layers = self.folders.iter().filter_map(Folder::layer).map(|layer| layer.digest);
        std::iter::once(self.image.digest.clone()).chain(layers).collect()
    }

    /// The streams of an attached run; none for other instances.
    pub fn attached(&self) -> Option<Attached> {
        self.run?.attached
    }

    /// The environment that a build makes images for; none for other instances.
    pub fn builds_for(&self) -> Option<EnvId> {
        self.run?.builds_for
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_gives_up_only_after_faults_of_the_program() {
        assert!(Restart::No.gives_up(None, Reason::Exited, 1));
        assert!(!Restart::No.gives_up(None, Reason::Interrupted, 1));
        assert!(!Restart::No.gives_up(None, Reason::HealthLost, 1));
        assert!(!Restart::OnFailure.gives_up(None, Reason::Exited, 100));
        assert!(!Restart::OnFailure.gives_up(Some(2), Reason::Exited, 2));
        assert!(Restart::OnFailure.gives_up(Some(2), Reason::Exited, 3));
    }
}
