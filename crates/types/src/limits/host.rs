//! Bounds of what runs on a host: instances, deploys that place them, and images.

use crate::{ByteSize, DurationMs};

/// Processes and threads in one instance, unless the manifest says otherwise.
pub const INSTANCE_PIDS: u32 = 1024;
/// The most that a manifest may ask for of them: what Linux can count on 64 bits.
pub const PIDS_MAX: u32 = 4_194_304;
/// `/dev/shm` of an instance at the least, unless the manifest says otherwise; as Docker has it. PostgreSQL needs more
/// for queries with several workers, so it is half of the memory cap where that is more: what lies there counts towards it.
pub const SHM: ByteSize = ByteSize::from_mib(64);
/// Files that a process of an instance may have open, and up to which it may raise that by itself, unless the manifest
/// says otherwise: what systemd gives to services.
pub const OPEN_FILES: (u64, u64) = (1024, 524_288);
/// The most that a manifest may ask for of them: `fs.nr_open` of Linux.
pub const OPEN_FILES_MAX: u64 = 1_048_576;
/// Environments that one lets in by name.
pub const ALLOWED_ENVS: usize = 64;
/// How long new instances must stay healthy before a deploy relies on them, unless the manifest says otherwise.
pub const DEPLOY_STABLE: DurationMs = DurationMs::from_secs(10);
/// How long after a deploy has succeeded its result tells of instances that crash.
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
/// How long after its start the first process of an instance is watched for leaving others behind.
pub const BACKGROUND_WATCH: DurationMs = DurationMs::from_secs(30);
/// Files looked at for what an instance has written over its image.
pub const SCRATCH_FILES: usize = 10_000;
/// Less written data than this is not reported.
pub const SCRATCH_DATA: ByteSize = ByteSize::from_bytes(16 << 10);
/// Between two looks at what instances have written.
pub const SCRATCH_LOOK: DurationMs = DurationMs::from_secs(60);
/// What an agent says of one running instance, in lines.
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
/// Processes of apps whose last stop an agent remembers if it was not in order.
pub const BAD_STOPS: usize = 1024;
/// How long a draining instance waits for edges that do not answer before it stops all the same.
pub const DRAIN_WAIT: DurationMs = DurationMs::from_secs(60);
/// How long connections that are open to a draining instance may stay before it is asked to stop, unless its stop grace
/// is longer: then that long. After it, it has its stop grace to end them well.
pub const DRAIN_OPEN: DurationMs = DurationMs::from_secs(15);
/// The first wait before a crashed instance is started again; doubles each time.
pub const RESTART_BACKOFF_MIN: DurationMs = DurationMs::from_ms(250);
/// The longest wait before a crashed instance is started again.
pub const RESTART_BACKOFF_MAX: DurationMs = DurationMs::from_secs(60);
/// An instance that ran this long starts again with the first wait.
pub const RESTART_BACKOFF_RESET: DurationMs = DurationMs::from_secs(60);

/// Steps that one look of a planner returns at most.
pub const PLAN_STEPS: usize = 64;

/// How often a server that lacks a master key looks for it while it is asked how it is.
pub const MASTER_KEY_LOOK: DurationMs = DurationMs::from_secs(1);
/// How long members are asked whether they have a master key that everything is sealed under from now on.
pub const MASTER_KEY_ASKED: DurationMs = DurationMs::from_secs(5);

/// How often a node renews its lease.
pub const LEASE_RENEW: DurationMs = DurationMs::from_secs(2);
/// A node not heard of for this long is suspected.
pub const LEASE_SUSPECT: DurationMs = DurationMs::from_secs(10);
/// A node not heard of for this long is offline, and its stateless instances are placed elsewhere.
pub const LEASE_OFFLINE: DurationMs = DurationMs::from_secs(30);
/// How long a node waits for the answer to a lease; then it asks another server.
pub const LEASE_ANSWER: DurationMs = DurationMs::from_secs(5);
/// Leases in a row that a server may refuse before a node asks another one.
pub const LEASE_REFUSALS: u32 = 3;
/// How long a node that went over to another server leaves its own alone: half of it at least, and all at most.
pub const NODE_HOME: DurationMs = DurationMs::from_secs(20);
/// How long it then waits for that one to say that it is ready.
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
/// How long a registry may say nothing in the middle of an answer.
pub const IMAGE_STALL: DurationMs = DurationMs::from_secs(30);
/// Images a host fetches at once; the others wait their turn. A slow registry holds up its own images only
/// until there are this many.
pub const IMAGE_PULLS: usize = 8;
/// Layers of one image that are fetched at once, as Docker does it.
pub const IMAGE_DOWNLOADS: usize = 3;
/// Releases of an environment whose images its nodes keep, the one that serves among them.
pub const IMAGES_KEPT: usize = 4;
/// Images that a host tells its control plane of.
pub const IMAGES_SHOWN: usize = 200;
/// Between two times that a host tells of its images though nothing has changed: a server may be new.
pub const IMAGES_TOLD: DurationMs = DurationMs::from_secs(60);
/// After a pull, when its layers are made durable: what starts from them comes first.
pub const IMAGE_SETTLED: DurationMs = DurationMs::from_secs(3);
/// Between two times that a host looks for images that it needs no more, while it has space.
pub const IMAGES_CLEANED: DurationMs = DurationMs::from_secs(600);
/// How long an image stays on a host that has no instance of it and may not have to roll back to it.
pub const IMAGE_UNUSED: DurationMs = DurationMs::from_secs(24 * 60 * 60);
/// How long a pull waits for its server to tell the login; then the one that was used last has to do.
pub const AGENT_LOGIN: DurationMs = DurationMs::from_secs(5);
/// How long an image that a registry has shown is taken to be there.
pub const IMAGE_SEEN: DurationMs = DurationMs::from_secs(600);
/// How often in a row a download may break without a new byte before it fails.
pub const IMAGE_BREAKS: u32 = 5;
/// The pause after the first of them; it doubles with each.
pub const IMAGE_BREAK_PAUSE: DurationMs = DurationMs::from_ms(250);
/// Text of an instance that its host keeps at least: the newest that it printed.
pub const INSTANCE_LOG: ByteSize = ByteSize::from_mib(10);
/// Instances an agent starts at once; the others wait their turn.
pub const AGENT_STARTS: usize = 4;
/// One call of the container runtime or of a network tool by an agent.
pub const AGENT_TOOL: DurationMs = DurationMs::from_secs(30);
/// Between two probes of an instance that has not answered yet.
pub const PROBE_FIRST: DurationMs = DurationMs::from_ms(50);
/// The shortest time between two looks at whether a fresh instance listens. It grows with the time that it takes.
pub const PROBE_LOOK: DurationMs = DurationMs::from_ms(5);
/// Between two looks at whether an instance without a probe still listens.
pub const PROBE_LISTENS: DurationMs = DurationMs::from_secs(1);
/// Between two `exec` probes of an instance that has not answered yet: each costs some 30 ms of processor time.
pub const PROBE_EXEC_FIRST: DurationMs = DurationMs::from_ms(500);
/// `exec` probes that an agent runs at once; the others wait their turn.
pub const PROBE_EXECS: usize = 8;
/// How long the runtime may take around an `exec` probe, besides the probe's own bound.
pub const PROBE_EXEC_START: DurationMs = DurationMs::from_secs(5);
/// Requests for sockets in the networks of instances that wait.
pub const PROBE_SOCKETS: usize = 256;
/// How long an agent goes on reading the answer to a probe that it has judged already, so that the app sees no broken
/// connection.
pub const PROBE_REST: DurationMs = DurationMs::from_secs(1);
/// After this long an agent reports why an instance is not ready yet; then after twice as long, and so on.
pub const PROBE_LATE: DurationMs = DurationMs::from_secs(2);
/// Probes that fail in a row before an instance counts as not ready.
pub const PROBE_FAILURES: u32 = 3;
/// The head of an answer to a probe.
pub const PROBE_HEAD: usize = 8 << 10;
/// How long a relay waits for an app to take a connection.
pub const RELAY_CONNECT: DurationMs = DurationMs::from_secs(5);
/// What a relay keeps of a connection in each direction.
pub const RELAY_BUFFER: usize = 16 << 10;
/// Connections that wait to be taken by a relay, for each port.
pub const RELAY_BACKLOG: i32 = 1024;
/// After this long the relay of the release before takes no new connections.
pub const RELAY_HANDOVER: DurationMs = DurationMs::from_secs(60);
/// How long a resolver waits for one nameserver of its host. Clients wait 5 s for all of it.
pub const RESOLVER_UPSTREAM: DurationMs = DurationMs::from_secs(1);
/// Nameservers of a host that are asked, as by the C library; and how often one is that is alone.
pub const RESOLVER_UPSTREAMS: usize = 3;
/// Questions of all instances of a host that its resolver works on at once.
pub const RESOLVER_QUESTIONS: usize = 2048;
/// Such questions of one instance.
pub const RESOLVER_QUESTIONS_OF_ONE: usize = 256;
/// Connections that wait to be taken by a resolver.
pub const RESOLVER_BACKLOG: i32 = 128;
/// How long a connection to a resolver may be silent.
pub const RESOLVER_IDLE: DurationMs = DurationMs::from_secs(10);
/// The first wait before an agent or an edge asks for its control plane again.
pub const LINK_RETRY_MIN: DurationMs = DurationMs::from_ms(100);
/// The longest such wait.
pub const LINK_RETRY_MAX: DurationMs = DurationMs::from_secs(5);
/// Between two looks of an agent at everything it has, besides those that news causes.
pub const AGENT_RECONCILE: DurationMs = DurationMs::from_secs(10);
/// Between two looks of an agent at its firewall rules, however often rules are removed on its host.
pub const FIREWALL_PAUSE: DurationMs = DurationMs::from_ms(500);
/// How long finding an image's digest may take before a deploy is decided.
pub const IMAGE_RESOLVE: DurationMs = DurationMs::from_secs(12);
