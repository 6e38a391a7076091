//! The manifest: what a person declares about an app, after it was read and found sound.
//!
//! The text form is TOML (`holdfast.toml`), read strictly by the command line; on the wire and in
//! the log it is this structure. [`Manifest::errors`] holds the rules that need no other state.

mod basic_auth;
mod check;
mod check_files;
mod check_runtime;
mod check_volumes;
mod database;
mod dependencies;
mod folder;
mod hidden;
mod images;
mod new_keys;
mod placement;
mod pull_policy;
mod restart;
mod route;
mod route_default_limits;
mod route_references;
mod route_rules;
mod sandbox;
mod schedule;
pub mod schema;
mod secrets;
mod service_names;
mod sleep;
mod string_values;
mod task;
mod volume;

pub use basic_auth::{BasicAuth, PasswordHash};
pub use check::ValidationError;
pub use database::{Database, Engine, StandbyMode};
pub use folder::Folder;
pub use hidden::HIDDEN_VALUE;
pub use new_keys::removed_keys_warning;
pub use placement::Placement;
pub use pull_policy::PullPolicy;
pub use restart::Restart;
pub use route::{HttpOptions, ProxyProtocol, Route, RouteMatch, RouteMode};
pub use route_references::{RouteUrl, RouteUrls, has_route_reference, port_reference};
pub use route_rules::{ClientKind, ClientRange, RedirectTarget, RouteRules, SleepAnswer, is_below_any};
pub use sandbox::{CAPABILITIES, Sandbox};
pub use schedule::Schedule;
pub use secrets::SecretFormat;
pub use string_values::{EnvLabel, StatusCodes};
pub use task::{Blocks, Task, When};
pub use volume::{BackupPolicy, SnapshotPolicy, Volume, VolumeMount};

use crate::{
    ByteSize, DurationMs, MilliCpu, Name, NamespacePath, SecretKey, StopSignal, limits,
    microvm::{self, MicroVm},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The only schema number so far.
pub const SCHEMA: u32 = 1;

/// A whole manifest. Ordered maps only: equal manifests have equal bytes, so releases are
/// addressed by their content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The version of the manifest's format.
    #[serde(default = "default_schema")]
    pub schema: u32,
    /// The app's name.
    pub app: Name,
    /// The image of processes and tasks that name none of their own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image: Image,
    /// The environment stops when it has had no request for this long, and the next request starts it again. Absent means
    /// never, and for a preview 15 minutes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sleep_after: Option<DurationMs>,
    /// Named processes, each with its own replicas.
    #[serde(default)]
    pub processes: BTreeMap<Name, Process>,
    /// Commands that run to their end: at a deploy, on a schedule, or on request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tasks: BTreeMap<Name, Task>,
    /// The host names and ports through which connections reach the app.
    #[serde(default)]
    pub routes: Vec<Route>,
    /// Storage that outlives instances.
    #[serde(default)]
    pub volumes: Vec<Volume>,
    /// Secrets that must exist before a deploy.
    #[serde(default)]
    pub secrets: Secrets,
    /// Configuration that is rendered into instances.
    #[serde(default)]
    pub config: Config,
    /// The strategy and the limits of the app's deploys.
    #[serde(default)]
    pub deploy: DeployPolicy,
    /// The other environments that may connect to the app's instances.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: Network,
}

/// Fields are not written at their default, so that a new field changes no stored manifest.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The image that the app runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Image {
    /// `registry/name:tag`, `registry/name@sha256:…`, `oci:PATH[:tag]` for an OCI layout, or `local:NAME` for an image of
    /// the container engine on this machine.
    #[serde(rename = "ref")]
    pub reference: String,
}

/// One kind of process of an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Process {
    /// What to run instead of the image's entry point and its arguments; absent means the image's own.
    #[serde(default)]
    pub command: Vec<String>,
    /// Arguments instead of those that the image gives to its entry point.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// Hard cap on memory, which each instance reserves on its host; absent means `default_memory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteSize>,
    /// The cap without `memory`, which `holdfast memory fit` may lower; absent means 512Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_memory: Option<ByteSize>,
    /// Soft share of processor time, in cores.
    #[serde(default = "default_cpu")]
    pub cpu: MilliCpu,
    /// The number of instances of the process.
    #[serde(default = "default_replicas")]
    pub replicas: u32,
    /// Ports it listens on.
    #[serde(default)]
    pub ports: Vec<Port>,
    /// How to tell that an instance is ready.
    #[serde(default)]
    pub health: Option<Health>,
    /// Environment variables. `${secrets.NAME}` is replaced on the host, as in `command`, `args` and `files`.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The keys whose values viewers and plans do not show: `env.NAME`, `command`, `args` or `health.command`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hidden: BTreeSet<String>,
    /// Between the signal to stop and SIGKILL.
    #[serde(default = "default_stop_grace")]
    pub stop_grace: DurationMs,
    /// The signal to stop; absent means the image's own, else SIGTERM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<StopSignal>,
    /// Whether a small init is process 1, which reaps orphans and forwards signals. Off for images that bring their own.
    #[serde(default = "yes", skip_serializing_if = "is_yes")]
    #[schemars(!skip_serializing_if)]
    pub init: bool,
    /// The size of `/dev/shm`; absent means half of the memory cap, and 64Mi at the least.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm: Option<ByteSize>,
    /// Files that one of its processes may have open; absent means the node's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_files: Option<u64>,
    /// Processes and threads in one instance.
    #[serde(default = "default_pids", skip_serializing_if = "is_default_pids")]
    #[schemars(!skip_serializing_if)]
    pub pids_limit: u32,
    /// When its program is started again after it has ended; absent means `always`. It has no effect on a task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restart: Restart,
    /// How often an instance is started again after a crash; absent means without end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_restarts: Option<u32>,
    /// Never two instances at once: the next starts only when the last one is known to have stopped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unique: bool,
    /// Whether it keeps running while the environment sleeps, with all that it depends on. It has no effect on a task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keep_awake: bool,
    /// The rules for the nodes on which the process runs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub placement: Placement,
    /// The image of this process, if it is not the app's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image: Option<String>,
    /// When an apply takes a newer image of the same tag: `always`, `missing` (only on request), or after a time such as
    /// `7d`. Absent means `missing` for a database, and for an image with a volume that is not the app's own; else `always`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pull: Option<PullPolicy>,
    /// Processes that a deploy makes ready first, and that wake first. Restarts and boots do not wait for them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub depends_on: BTreeSet<Name>,
    /// Those of `depends_on` that need not become ready: a deploy waits for each until it is ready, or has run for 20
    /// seconds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub needs_only_started: BTreeSet<Name>,
    /// Files that it gets, read-only.
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: Vec<File>,
    /// Directories that hide what the image has at their paths. They are read-only, unless a volume is there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub folders: Vec<Folder>,
    /// `USER` or `USER:GROUP`, by name or number, instead of the image's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub user: Option<String>,
    /// The directory that it starts in, instead of the image's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub working_dir: Option<String>,
    /// The host name of its instances. With volumes, absent means the process and the number of the replica: `db-0`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hostname: Option<String>,
    /// More names for it within its environment; they may contain underscores.
    #[serde(default, skip_serializing_if = "is_default")]
    pub aliases: BTreeSet<String>,
    /// Directories in memory, with their sizes. What is in them counts against `memory`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tmpfs: BTreeMap<String, ByteSize>,
    /// Paths whose files may be lost when an instance is replaced. Holdfast adopts no data there, and gives an image's
    /// `VOLUME` there no volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disposable: BTreeSet<String>,
    /// More entries of `/etc/hosts`: names with their addresses.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extra_hosts: BTreeMap<String, std::net::IpAddr>,
    /// What its instances run in; absent means a container. A microVM has a kernel of its own, and is experimental.
    #[serde(default, skip_serializing_if = "is_default")]
    pub runtime: Runtime,
    /// What it gives up of the rights that every instance has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sandbox: Sandbox,
    /// Makes it a database. In a file, write `[databases.NAME]`, which sets this and all that belongs to it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub database: Option<Database>,
}

/// The kind of isolation that an instance runs in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Runtime {
    /// A container, on the kernel of its host.
    #[default]
    Container,
    /// A virtual machine. Its kernel gets memory on top of `memory`.
    Microvm,
}

/// A file in an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct File {
    /// The absolute path of the file in the instance.
    pub path: String,
    /// The text of the file. `${secrets.NAME}` is replaced on the host.
    pub content: Arc<str>,
    /// Whether it can be run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub executable: bool,
}

impl Manifest {
    /// What a process or a task runs. The two share their names.
    pub fn workload(&self, name: &Name) -> Option<&Process> {
        self.processes.get(name).or_else(|| Some(&self.tasks.get(name)?.process))
    }

    /// Lists every process and every task with what it runs.
    pub fn workloads(&self) -> impl Iterator<Item = (&Name, &Process)> {
        self.processes.iter().chain(self.tasks.iter().map(|(name, task)| (name, &task.process)))
    }
}

fn default_schema() -> u32 {
    SCHEMA
}

fn default_cpu() -> MilliCpu {
    MilliCpu::new(100)
}

fn default_replicas() -> u32 {
    1
}

fn default_stop_grace() -> DurationMs {
    limits::STOP_GRACE
}

fn yes() -> bool {
    true
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_yes(value: &bool) -> bool {
    *value
}

fn default_pids() -> u32 {
    limits::INSTANCE_PIDS
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_default_pids(value: &u32) -> bool {
    *value == limits::INSTANCE_PIDS
}

impl Process {
    /// Creates a process with this memory cap and the defaults for all other settings.
    pub fn new(memory: ByteSize) -> Self {
        Self {
            command: Vec::new(),
            args: Vec::new(),
            memory: Some(memory),
            default_memory: None,
            cpu: default_cpu(),
            replicas: default_replicas(),
            ports: Vec::new(),
            health: None,
            env: BTreeMap::new(),
            hidden: BTreeSet::new(),
            stop_grace: default_stop_grace(),
            stop_signal: None,
            init: true,
            shm: None,
            open_files: None,
            pids_limit: limits::INSTANCE_PIDS,
            restart: Restart::default(),
            max_restarts: None,
            unique: false,
            keep_awake: false,
            placement: Placement::default(),
            image: None,
            pull: None,
            depends_on: BTreeSet::new(),
            needs_only_started: BTreeSet::new(),
            files: Vec::new(),
            folders: Vec::new(),
            user: None,
            working_dir: None,
            hostname: None,
            aliases: BTreeSet::new(),
            tmpfs: BTreeMap::new(),
            disposable: BTreeSet::new(),
            extra_hosts: BTreeMap::new(),
            runtime: Runtime::default(),
            sandbox: Sandbox::default(),
            database: None,
        }
    }

    /// The microVM of a new instance, under what an operator requires of its environment; none for a container.
    pub fn microvm(&self, required: Option<MicroVm>) -> Option<MicroVm> {
        required.or((self.runtime == Runtime::Microvm).then_some(MicroVm { allow_emulation: true }))
    }

    /// The memory cap by the manifest, declared or default. An environment may have set another one.
    pub fn cap(&self) -> ByteSize {
        self.memory.or(self.default_memory).unwrap_or(limits::MEMORY_DEFAULT)
    }

    /// What an instance with that cap takes of its node's memory.
    pub fn host_memory(&self, required: Option<MicroVm>) -> ByteSize {
        microvm::with_overhead(self.cap(), self.microvm(required))
    }

    /// The port with this name.
    pub fn port(&self, name: &Name) -> Option<&Port> {
        self.ports.iter().find(|port| port.name == *name)
    }

    /// The number of the port with this name, or the number that the name is.
    pub fn port_number(&self, name: &Name) -> Option<u16> {
        self.port(name).map(|port| port.port).or_else(|| name.as_str().parse().ok().filter(|port| *port > 0))
    }

    /// The declared port with this name, or else the first one with the number that the name is.
    pub(crate) fn port_by_name_or_number(&self, name_or_number: &Name) -> Option<&Port> {
        if let Some(port) = self.port(name_or_number) {
            return Some(port);
        }
        let number = self.port_number(name_or_number)?;
        self.ports.iter().find(|declared| declared.port == number)
    }

    /// The probe that it declares.
    pub fn probe(&self) -> Option<&Health> {
        self.health.as_ref().filter(|health| health.kind != HealthKind::None)
    }
}

/// A named port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Port {
    /// The name by which routes and probes refer to the port.
    pub name: Name,
    /// The number of the port on which the process listens.
    pub port: u16,
    /// The version of HTTP that edges speak to it; absent means HTTP/1.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<HttpVersion>,
}

/// How an edge speaks HTTP to a port. Both are without TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum HttpVersion {
    /// HTTP/1.1.
    #[default]
    #[serde(rename = "http")]
    Http1,
    /// HTTP/2, which gRPC needs.
    #[serde(rename = "h2c", alias = "grpc")]
    Http2,
}

/// A readiness probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Health {
    /// The way in which the probe checks the instance.
    #[serde(rename = "type")]
    pub kind: HealthKind,
    /// The name of the port to ask; none for `exec`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<Name>,
    /// The path that an `http` probe requests.
    #[serde(default)]
    pub path: Option<String>,
    /// For `http`: the name in the `Host` header; absent means that of a route to the port, else the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// More headers for the request of an `http` probe.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// For `http`: whether the request goes over TLS. Certificates are not checked.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub scheme: Scheme,
    /// The status codes that mean *ready* to an `http` probe.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub status: StatusCodes,
    /// For `exec`: a program in the instance that ends with 0 if it is ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// The time between two probes.
    #[serde(default = "default_interval")]
    pub interval: DurationMs,
    /// The longest time that one probe may take.
    #[serde(default = "default_timeout")]
    pub timeout: DurationMs,
    /// How long a fresh instance may take to become ready.
    #[serde(default = "default_grace")]
    pub grace: DurationMs,
    /// As in Docker: an instance is not ready after so many failures in a row, `interval` apart, and a fresh one has that
    /// long beyond `grace`. Absent means three failures in quick succession.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
}

impl Health {
    /// A probe with nothing but its kind and its port declared.
    pub fn new(kind: HealthKind, port: Option<Name>) -> Self {
        Self {
            kind,
            port,
            path: None,
            host: None,
            headers: BTreeMap::new(),
            scheme: Scheme::default(),
            status: StatusCodes::default(),
            command: Vec::new(),
            interval: default_interval(),
            timeout: default_timeout(),
            grace: default_grace(),
            retries: None,
        }
    }
}

fn default_interval() -> DurationMs {
    DurationMs::from_secs(5)
}

fn default_timeout() -> DurationMs {
    DurationMs::from_secs(1)
}

fn default_grace() -> DurationMs {
    DurationMs::from_secs(10)
}

/// The way in which a probe checks an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum HealthKind {
    /// A connection is accepted.
    Tcp,
    /// A GET is answered with an expected status.
    Http,
    /// A TLS handshake succeeds.
    Tls,
    /// A program in the instance ends with 0.
    Exec,
    /// There is no probe, and the image's `HEALTHCHECK` is not used.
    None,
}

/// The scheme with which an HTTP probe connects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Scheme {
    /// The probe connects without TLS.
    #[default]
    Http,
    /// The probe connects over TLS.
    Https,
}

/// Secrets a deploy waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Secrets {
    /// Secrets that a deploy waits for.
    #[serde(default)]
    pub required: BTreeSet<SecretKey>,
    /// Secrets that get a random value at the first apply that names them, unless they are set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generate: BTreeSet<SecretKey>,
    /// The format of a generated value, if it is not 64 hexadecimal digits.
    #[serde(default, skip_serializing_if = "is_default")]
    pub formats: BTreeMap<SecretKey, SecretFormat>,
}

/// Configuration namespaces that are rendered into instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The paths of the namespaces, in the app's org.
    #[serde(default)]
    pub namespaces: Vec<NamespacePath>,
}

/// The strategy and the limits of an app's deploys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeployPolicy {
    /// How long a deploy may take before it fails.
    #[serde(default = "default_deadline")]
    pub deadline: DurationMs,
    /// How many failures of its instances end a deploy.
    #[serde(default = "default_attempts")]
    pub attempts: u32,
    /// How long new instances must stay healthy before the deploy relies on them.
    #[serde(default = "default_stable", skip_serializing_if = "is_default_stable")]
    #[schemars(!skip_serializing_if)]
    pub stable: DurationMs,
    /// In which order old and new instances go and come.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    pub strategy: Strategy,
    /// Of how many releases the servers keep pushed images, for rollbacks.
    #[serde(default = "default_keep_images", skip_serializing_if = "is_default_keep_images")]
    #[schemars(!skip_serializing_if)]
    pub keep_images: u32,
    /// Whether a deploy fails if its new instances fail clearly more HTTP requests than the old ones.
    #[serde(default = "default_check_answers", skip_serializing_if = "is_default_check_answers")]
    #[schemars(!skip_serializing_if)]
    pub check_answers: bool,
}

/// The order in which a deploy replaces instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Strategy {
    /// New ones first, then the old ones go: requests are always answered.
    #[default]
    Rolling,
    /// The old ones stop first: for apps that must run once, or need most of a node's memory.
    Recreate,
}

impl DeployPolicy {
    /// How long new instances must stay healthy: as declared, or the default, for which a short deadline leaves room.
    pub fn settling(&self) -> DurationMs {
        if self.stable == limits::DEPLOY_MIN_HEALTHY_TIME {
            self.stable.min(DurationMs::from_ms(self.deadline.as_ms() / 4))
        } else {
            self.stable
        }
    }
}

impl Default for DeployPolicy {
    fn default() -> Self {
        Self {
            deadline: default_deadline(),
            attempts: default_attempts(),
            stable: default_stable(),
            strategy: Strategy::default(),
            keep_images: default_keep_images(),
            check_answers: default_check_answers(),
        }
    }
}

fn default_check_answers() -> bool {
    true
}

fn is_default_check_answers(value: &bool) -> bool {
    *value == default_check_answers()
}

fn default_keep_images() -> u32 {
    10
}

fn is_default_keep_images(value: &u32) -> bool {
    *value == default_keep_images()
}

fn default_stable() -> DurationMs {
    limits::DEPLOY_MIN_HEALTHY_TIME
}

fn is_default_stable(value: &DurationMs) -> bool {
    *value == limits::DEPLOY_MIN_HEALTHY_TIME
}

/// Who may connect to the instances of an environment, besides those of the environment itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// Environments of the same org, as `app/env`.
    #[serde(default)]
    pub allow_from: BTreeSet<EnvLabel>,
    /// Whether the hosts of its routes should have A records, for clients without IPv6.
    #[serde(default = "yes", skip_serializing_if = "is_yes")]
    #[schemars(!skip_serializing_if)]
    pub ipv4: bool,
}

impl Default for Network {
    fn default() -> Self {
        Self { allow_from: BTreeSet::new(), ipv4: true }
    }
}

fn default_deadline() -> DurationMs {
    limits::DEPLOY_DEADLINE
}

fn default_attempts() -> u32 {
    limits::DEPLOY_ATTEMPTS
}
