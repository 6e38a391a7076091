//! Bounds of what runs on a host: instances, deploys that place them, and images.

use crate::{ByteSize, DurationMs};

/// The default limit of processes and threads in one instance.
pub const INSTANCE_PIDS: u32 = 1024;
/// The highest such limit in a manifest: the maximum of 64-bit Linux.
pub const PIDS_MAX: u32 = 4_194_304;
/// The minimum default size of `/dev/shm`, as in Docker. PostgreSQL needs more for parallel queries, so the default is
/// half of the memory cap if that is larger. Its contents count towards the cap.
pub const SHM: ByteSize = ByteSize::from_mib(64);
/// The default soft and hard limits of open files for a process of an instance, as for systemd services.
pub const OPEN_FILES: (u64, u64) = (1024, 524_288);
/// The highest such limit in a manifest: `fs.nr_open` of Linux.
pub const OPEN_FILES_MAX: u64 = 1_048_576;
/// Networks that a joining host reports, to be checked against the ranges of the cluster.
pub const HOST_NETWORKS: usize = 512;
/// Environments that one environment can grant access to.
pub const ALLOWED_ENVS: usize = 64;
/// How long new instances must stay healthy before a deploy relies on them, unless the manifest says otherwise.
pub const DEPLOY_STABLE: DurationMs = DurationMs::from_secs(10);
/// How long after a successful deploy its result reports crashing instances.
pub const DEPLOY_WATCHED: DurationMs = DurationMs::from_secs(600);
/// A crashed instance counts as healthy again when it has been ready for twice as long as before the crash,
/// or for this long.
pub const CRASH_SHOWN: DurationMs = DurationMs::from_secs(300);

/// How long a deploy may take before it fails, unless the manifest says otherwise.
pub const DEPLOY_DEADLINE: DurationMs = DurationMs::from_secs(300);
/// How often instances of a deploy may fail before the deploy does.
pub const DEPLOY_ATTEMPTS: u32 = 3;
/// How long a stopping instance has between SIGTERM and SIGKILL.
pub const STOP_GRACE: DurationMs = DurationMs::from_secs(10);
/// How long after its start an instance is watched for daemonizing.
pub const BACKGROUND_WATCH: DurationMs = DurationMs::from_secs(30);
/// Files scanned to measure an instance's writable layer.
pub const SCRATCH_FILES: usize = 10_000;
/// Less written data than this is not reported.
pub const SCRATCH_DATA: ByteSize = ByteSize::from_bytes(16 << 10);
/// The interval at which writable layers are measured.
pub const SCRATCH_LOOK: DurationMs = DurationMs::from_secs(60);
/// Lines of notes that an agent reports for one running instance.
pub const INSTANCE_NOTES: usize = 4;
/// Names that an agent reads from the certificate of an app.
pub const APP_CERTIFICATE_NAMES: usize = 100;
/// Such names in one lease.
pub const NODE_CERTIFICATE_NAMES: usize = 1024;
/// Hosts of other apps that a warning about such a certificate names.
pub const COVERED_HOSTS_SHOWN: usize = 3;
/// Such lines in the status of an environment.
pub const STATUS_NOTES: usize = 16;
/// Instances of one node with such lines.
pub const NOTED_INSTANCES: usize = 1024;
/// Processes for which an agent remembers an unclean last stop.
pub const BAD_STOPS: usize = 1024;
/// How long a draining instance waits for edges that do not answer before it stops all the same.
pub const DRAIN_WAIT: DurationMs = DurationMs::from_secs(60);
/// How long open connections may delay the stop signal of a draining instance, or its stop grace if that is longer. The
/// stop grace then starts again.
pub const DRAIN_OPEN: DurationMs = DurationMs::from_secs(15);
/// The first wait before a crashed instance is started again; doubles each time.
pub const RESTART_BACKOFF_MIN: DurationMs = DurationMs::from_ms(250);
/// The longest wait before a crashed instance is started again.
pub const RESTART_BACKOFF_MAX: DurationMs = DurationMs::from_secs(60);
/// An instance that ran this long starts again with the first wait.
pub const RESTART_BACKOFF_RESET: DurationMs = DurationMs::from_secs(60);

/// The maximum steps that one planner pass returns.
pub const PLAN_STEPS: usize = 64;

/// How often a server without a master key checks for it during health checks.
pub const MASTER_KEY_LOOK: DurationMs = DurationMs::from_secs(1);
/// How long members are polled for the new master key.
pub const MASTER_KEY_ASKED: DurationMs = DurationMs::from_secs(5);

/// How often a node renews its lease, unless its server names the time.
pub const LEASE_RENEW: DurationMs = DurationMs::from_secs(2);
/// A server lengthens that interval to this much for each node of its cluster.
pub const LEASE_RENEW_PER_NODE: DurationMs = DurationMs::from_ms(10);
/// The longest interval: half of [`LEASE_SUSPECT`].
pub const LEASE_RENEW_MAX: DurationMs = DurationMs::from_secs(5);
/// In a large cluster renewals arrive in batches this far apart, which costs the server less than one by one.
pub const LEASE_SLOT: DurationMs = DurationMs::from_ms(250);
/// How long a node keeps an idle connection to its server; less than [`super::REQUEST_HEAD_WAIT`].
pub const NODE_CONNECTION_IDLE: DurationMs = DurationMs::from_secs(20);
/// The longest interval of keep-alive comments on an idle stream of plans; less than [`super::STREAM_SILENCE`].
pub const NODE_STREAM_PING: DurationMs = DurationMs::from_secs(20);
/// A node not heard of for this long is suspected.
pub const LEASE_SUSPECT: DurationMs = DurationMs::from_secs(10);
/// A role that is silent for this long is reported as down. See [`super::NODE_LEASE`] for when a node is offline.
pub const LEASE_OFFLINE: DurationMs = DurationMs::from_secs(30);
/// How long a node waits for the answer to a lease; then it asks another server.
pub const LEASE_ANSWER: DurationMs = DurationMs::from_secs(5);
/// Leases in a row that a server may refuse before a node asks another one.
pub const LEASE_REFUSALS: u32 = 3;
/// How long a node that failed over waits before checking its first server: between half of this and all of it.
pub const NODE_HOME: DurationMs = DurationMs::from_secs(20);
/// The timeout of that readiness check.
pub const NODE_HOME_LOOK: DurationMs = DurationMs::from_secs(1);

/// Layers of an image.
pub const IMAGE_LAYERS: usize = 128;
/// The manifest and the configuration of an image, each.
pub const IMAGE_DOCUMENT: ByteSize = ByteSize::from_mib(4);
/// One compressed layer of an image.
pub const IMAGE_LAYER: ByteSize = ByteSize::from_mib(8 << 10);
/// An image unpacked.
pub const IMAGE_UNPACKED: ByteSize = ByteSize::from_mib(16 << 10);
/// Files in an image.
pub const IMAGE_FILES: u64 = 1_000_000;
/// Directories inside one another in an image.
pub const IMAGE_DEPTH: usize = 256;
/// A path or a link in a layer.
pub const IMAGE_PATH: usize = 4096;
/// Extended headers of one file in a layer.
pub const IMAGE_HEADER: usize = 1 << 20;
/// How long a registry may take to accept a connection.
pub const IMAGE_CONNECT: DurationMs = DurationMs::from_secs(10);
/// The read timeout of a registry response.
pub const IMAGE_STALL: DurationMs = DurationMs::from_secs(30);
/// Images a host fetches at once; the others wait their turn. A slow registry holds up its own images only
/// until there are this many.
pub const IMAGE_PULLS: usize = 8;
/// Layers of one image that are fetched at once, as Docker does it.
pub const IMAGE_DOWNLOADS: usize = 3;
/// Releases of an environment whose images its nodes keep, the one that serves among them.
pub const IMAGES_KEPT: usize = 4;
/// Images that a host reports to the control plane.
pub const IMAGES_SHOWN: usize = 200;
/// The interval at which a host repeats an unchanged image report, in case the server is new.
pub const IMAGES_REPORT_EVERY: DurationMs = DurationMs::from_secs(60);
/// The delay between a pull and the sync of its layers, so that instances start first.
pub const IMAGE_SETTLED: DurationMs = DurationMs::from_secs(3);
/// The interval of image cleanup while a host has enough space.
pub const IMAGES_CLEANED: DurationMs = DurationMs::from_secs(600);
/// How long an image stays on a host that has no instance of it and may not have to roll back to it.
pub const IMAGE_UNUSED: DurationMs = DurationMs::from_secs(24 * 60 * 60);
/// How long a pull waits for the server to send the login before it uses the previous one.
pub const AGENT_LOGIN: DurationMs = DurationMs::from_secs(5);
/// How long an image is assumed to exist after a registry confirmed it.
pub const IMAGE_SEEN: DurationMs = DurationMs::from_secs(600);
/// How often in a row a download may break without a new byte before it fails.
pub const IMAGE_BREAKS: u32 = 5;
/// The pause after the first of them; it doubles with each.
pub const IMAGE_BREAK_PAUSE: DurationMs = DurationMs::from_ms(250);
/// The minimum of an instance's newest output that its host keeps.
pub const INSTANCE_LOG: ByteSize = ByteSize::from_mib(10);
/// Instances an agent starts at once; the others wait their turn.
pub const AGENT_STARTS: usize = 4;
/// One call of the container runtime or of a network tool by an agent.
pub const AGENT_TOOL: DurationMs = DurationMs::from_secs(30);
/// The probe interval of an instance that has not responded yet.
pub const PROBE_FIRST: DurationMs = DurationMs::from_ms(50);
/// The minimum interval for checking whether a new instance listens. It grows with the startup time.
pub const PROBE_LOOK: DurationMs = DurationMs::from_ms(5);
/// The interval for checking that an instance without a probe still listens.
pub const PROBE_LISTENS: DurationMs = DurationMs::from_secs(1);
/// The interval of `exec` probes of an instance that has not answered yet: each costs some 30 ms of processor time.
pub const PROBE_EXEC_FIRST: DurationMs = DurationMs::from_ms(500);
/// `exec` probes that an agent runs at once; the others wait their turn.
pub const PROBE_EXECS: usize = 8;
/// How long the runtime may take around an `exec` probe, besides the probe's own bound.
pub const PROBE_EXEC_START: DurationMs = DurationMs::from_secs(5);
/// Queued requests for sockets in the network namespaces of instances.
pub const PROBE_SOCKETS: usize = 256;
/// How long an agent drains a probe response after evaluating it, so that the app sees no broken connection.
pub const PROBE_REST: DurationMs = DurationMs::from_secs(1);
/// After this long an agent reports why an instance is not ready yet; then after twice as long, and so on.
pub const PROBE_LATE: DurationMs = DurationMs::from_secs(2);
/// Probes that fail in a row before an instance counts as not ready.
pub const PROBE_FAILURES: u32 = 3;
/// The head of an answer to a probe.
pub const PROBE_HEAD: usize = 8 << 10;
/// How long a relay waits for an app to take a connection.
pub const RELAY_CONNECT: DurationMs = DurationMs::from_secs(5);
/// The relay's buffer per connection and direction.
pub const RELAY_BUFFER: usize = 16 << 10;
/// Connections that wait to be taken by a relay, for each port.
pub const RELAY_BACKLOG: i32 = 1024;
/// After this long the previous version's relay accepts no new connections.
pub const RELAY_HANDOVER: DurationMs = DurationMs::from_secs(60);
/// How long a resolver waits for one nameserver of its host. Clients wait 5 s for all of it.
pub const RESOLVER_UPSTREAM: DurationMs = DurationMs::from_secs(1);
/// Host nameservers that are queried, as in the C library; also the attempts if there is only one.
pub const RESOLVER_UPSTREAMS: usize = 3;
/// Concurrent queries of all instances at a host's resolver.
pub const RESOLVER_QUESTIONS: usize = 2048;
/// Concurrent queries of one instance.
pub const RESOLVER_QUESTIONS_OF_ONE: usize = 256;
/// Connections that wait to be taken by a resolver.
pub const RESOLVER_BACKLOG: i32 = 128;
/// How long a connection to a resolver may be silent.
pub const RESOLVER_IDLE: DurationMs = DurationMs::from_secs(10);
/// The first wait before an agent or an edge asks for its control plane again.
pub const LINK_RETRY_MIN: DurationMs = DurationMs::from_ms(100);
/// The longest such wait.
pub const LINK_RETRY_MAX: DurationMs = DurationMs::from_secs(5);
/// The interval of an agent's full reconciliation, besides those that updates trigger.
pub const AGENT_RECONCILE: DurationMs = DurationMs::from_secs(10);
/// The minimum interval between firewall checks, however often rules are removed on the host.
pub const FIREWALL_PAUSE: DurationMs = DurationMs::from_ms(500);
/// How long finding an image's digest may take before a deploy is decided.
pub const IMAGE_RESOLVE: DurationMs = DurationMs::from_secs(12);
