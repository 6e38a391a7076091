//! Limits that are contracts between crates: both sides of a request, a plan or a file go by them. Any other limit
//! stands beside the code that it bounds, because an edit here rebuilds every crate.

use crate::{ByteSize, DurationMs, PortRange};

/// The interval of health checks between members.
pub const MEMBER_HEALTH_CHECK_INTERVAL: DurationMs = DurationMs::from_ms(250);
/// A disk that takes longer than this to make a write durable counts as hanging.
pub const DISK_STALL_THRESHOLD: DurationMs = DurationMs::from_secs(1);
/// The largest body of an HTTP request.
pub const REQUEST_BODY: ByteSize = ByteSize::from_mib(2);
/// The newest format of events that this build reads. Events of a format are written once every member reads it. Only a
/// release freezes a format.
pub const EVENT_FORMAT: u32 = 1;
/// Events that one command may cause.
pub const COMMAND_EVENTS: usize = 256;
/// The largest encoded batch, with room for its frame.
pub const BATCH_BYTES: usize = 16 << 20;
/// Batches handed to the log and not yet durable.
pub const BATCHES_IN_FLIGHT: usize = 64;
/// Rows in one page of a list.
pub const PAGE_ROWS: usize = 500;
/// The interval of keep-alive comments on an idle stream.
pub const STREAM_PING: DurationMs = DurationMs::from_secs(10);
/// The read timeout of a stream.
pub const STREAM_READ_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// How long a client waits for a connection to a server.
pub const CLIENT_CONNECT_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// The default response timeout of a client.
pub const CLIENT_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// The largest answer a client takes into memory.
pub const CLIENT_RESPONSE_BYTES: usize = 32 << 20;
/// The polling interval while waiting for a condition.
pub const WAIT_POLL: DurationMs = DurationMs::from_ms(250);
/// A member's clock is wrong if it differs from the majority's by more than this, and the log's time if it is further
/// ahead than this. Synchronised clocks differ by milliseconds.
pub const CLOCK_SKEW_MAX: DurationMs = DurationMs::from_secs(5);
/// How long a long poll is held open.
pub const POLL_WAIT: DurationMs = DurationMs::from_secs(25);
/// Request ids older than this are refused, so that forgetting a verdict can never run a request twice.
pub const REQUEST_ID_TTL: DurationMs = DurationMs::from_secs(24 * 3600);
/// Request ids from further ahead than this are refused: they would outlive the horizon.
pub const REQUEST_ID_SKEW_MAX: DurationMs = DurationMs::from_secs(300);
/// The minimum retention of a verdict: as long as a client waits for it ([`CLIENT_RESPONSE_TIMEOUT`]).
pub const VERDICT_RETENTION_MIN: DurationMs = CLIENT_RESPONSE_TIMEOUT;
/// The largest request to a metrics listener.
pub const METRICS_REQUEST_BYTES: usize = 4 << 10;
/// Routes in a manifest.
pub const ROUTES: usize = 64;
/// Arguments of a command, and variables of an environment.
pub const ARGUMENTS: usize = 256;
/// Replicas of one process.
pub const REPLICAS: u32 = 1000;
/// The least memory cap an instance can have: below it a runtime cannot start a process.
pub const MEMORY_MIN: ByteSize = ByteSize::from_mib(4);
/// The largest memory cap of an instance.
pub const MEMORY_MAX: ByteSize = ByteSize::from_mib(1 << 20);
/// The largest manifest as text.
pub const MANIFEST_BYTES: usize = 256 << 10;
/// Errors of one manifest that are reported.
pub const MANIFEST_ERRORS: usize = 20;
/// The password or token of a registry; some are whole key files.
pub const REGISTRY_SECRET_BYTES: usize = 16 << 10;
/// Registry tokens and rate limits that a process caches.
pub const REGISTRY_TOKENS: usize = 512;
/// A ClientHello: more than this before the server name is known closes the connection.
pub const CLIENT_HELLO_BYTES: usize = 8 << 10;
/// The default limit of concurrent connections of an edge.
pub const EDGE_CONNECTIONS: usize = 8192;
/// How long an edge lets open connections finish after SIGTERM.
pub const EDGE_DRAIN: DurationMs = DurationMs::from_secs(30);
/// The default port range for routes of developers. It is below Linux's ephemeral ports (from 32768), which could
/// collide.
pub const ROUTE_PORTS: PortRange = PortRange::new(10_000, 29_999);
/// The default ports of servers, members, edges and agents. No route may use them.
pub const HOLDFAST_PORTS: [u16; 4] = [7070, 7071, 7072, 7073];
/// The UDP ports of the resolver and of the overlay. No UDP route may use them either.
pub const HOLDFAST_UDP_PORTS: [u16; 2] = [53, OVERLAY_PORT];
/// Ports of other programs that an edge reports in its lease.
pub const LISTENING_PORTS: usize = 1024;
/// Characters of a tool's error output that are kept in a report.
pub const DETAIL_CHARS: usize = 400;
/// Reports in one call.
pub const REPORT_BATCH: usize = 256;
/// What an edge marks its listening sockets with (`SO_MARK`): the firewall of instances lets connections to
/// them pass like all others. It has none of the bits that kube-proxy, Cilium and Tailscale use.
pub const EDGE_MARK: u32 = 0x4800_0000;
/// The metric of the *unreachable* routes to an agent's instances, with which connections fail immediately while one is
/// down. Edges on its machine know the instances' IPv4 range by it.
pub const INSTANCE_ROUTE_METRIC: u32 = 8192;
/// Below this much free space an agent evicts caches and takes no new instances.
pub const DISK_LOW_FREE_BYTES: ByteSize = ByteSize::from_mib(512);
/// Above this much free space an agent takes new instances again.
pub const DISK_RESUME_FREE_BYTES: ByteSize = ByteSize::from_mib(768);
/// Log chunks buffered between an agent and a reader.
pub const AGENT_BUFFERED_CHUNKS_MAX: usize = 16;
/// How long a stopping server lets responses finish.
pub const SERVER_DRAIN: DurationMs = DurationMs::from_secs(5);
/// The first wait before a member is tried again; doubles each time. Short, because elections depend on it.
pub const PEER_RETRY_MIN: DurationMs = DurationMs::from_ms(50);
/// The longest such wait.
pub const PEER_RETRY_MAX: DurationMs = DurationMs::from_secs(1);
/// Members of a cluster that are present at once.
pub const MEMBERS: usize = 32;
/// Addresses of all servers that nodes and command lines learn.
pub const SERVER_ADDRESSES: usize = 2 * MEMBERS;
/// Lines and events that one page may look through for those that fit a filter.
pub const AUDIT_SCAN: usize = 20_000;
/// Objects in a store of backups.
pub const BACKUP_OBJECTS: usize = 4 << 20;
/// Objects younger than this are not pruned: a backup that runs has not named them yet.
pub const BACKUP_GRACE: DurationMs = DurationMs::from_secs(24 * 3600);
/// Characters in one text field of a backup event: a destination, a name, a reason.
pub const BACKUP_TEXT_CHARS: usize = 400;
/// The default interval of automatic backups.
pub const BACKUP_INTERVAL: DurationMs = DurationMs::from_secs(24 * 3600);
/// The longest identity of a log, in bytes.
pub const IDENTITY_BYTES: usize = 200;
/// The longest password in bytes.
pub const PASSWORD_MAX_BYTES: usize = 1024;
/// The longest URL of an OpenID provider, in bytes.
pub const OIDC_ISSUER_BYTES: usize = 512;
/// The longest subject of a provider, in bytes: what OpenID Connect Core 1.0, section 2, lets it be.
pub const OIDC_SUBJECT_BYTES: usize = 255;
/// How long a client of configuration waits for a server's first answer before it asks another.
pub const CONFIG_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// How long a program that has a copy waits for a live answer before it starts with the copy.
pub const CONFIG_STARTUP_TIMEOUT: DurationMs = DurationMs::from_secs(3);
/// The longest such wait.
pub const CONFIG_RETRY_MAX: DurationMs = DurationMs::from_secs(15);
/// The maximum size of a client's cache, on disk and in transit.
pub const CONFIG_CACHE_BYTES: u64 = 256 << 20;
/// Namespaces that a value can be inherited through, itself included.
pub const CONFIG_INHERITANCE_DEPTH_MAX: usize = 16;
/// The longest key of a value.
pub const CONFIG_KEY_BYTES: usize = 256;
/// The maximum size of one configuration value.
pub const CONFIG_VALUE_BYTES: usize = 1 << 20;
/// The longest description of a value, a namespace or a release, in bytes.
pub const CONFIG_DESCRIPTION_BYTES: usize = 1024;
/// Tags of one value.
pub const CONFIG_TAGS: usize = 16;
/// Values of one namespace, unless it is given less.
pub const CONFIG_ENTRIES: u32 = 10_000;
/// Bytes of the values of one namespace, unless it is given less.
pub const CONFIG_BYTES: ByteSize = ByteSize::from_mib(64);
/// Keys that one namespace has ever had: a version of a key is never used twice, so they are remembered.
pub const CONFIG_LIFETIME_KEYS_MAX: usize = 40_000;
/// Keys that one write or one change sets or deletes; as many others are compared with it.
pub const CONFIG_KEYS_PER_WRITE_MAX: usize = 256;
/// Bytes of the values of one write or one change.
pub const CONFIG_CHANGE_BYTES: usize = 2 << 20;
/// The longest comment, reason or title of a change, in bytes.
pub const CONFIG_COMMENT_BYTES: usize = 4 << 10;
/// Deliveries recorded in one batch.
pub const WEBHOOK_BATCH: usize = 100;
/// The maximum length of a delivery error, in characters.
pub const WEBHOOK_ERROR_CHARS: usize = 300;
/// The heartbeat interval of a client whose status is unchanged.
pub const CONFIG_HEARTBEAT_INTERVAL: DurationMs = DurationMs::from_secs(30);
/// The maximum size of a client's problem text, in bytes.
pub const CONFIG_CLIENT_ERROR_BYTES: usize = 256;
/// Secrets of one environment.
pub const SECRETS: usize = 256;
/// The maximum size of one secret.
pub const SECRET_VALUE_BYTES: usize = 64 << 10;
/// All secret values of one environment.
pub const SECRETS_BYTES: usize = 1 << 20;
/// The bytes that an edge holds for one agent, besides the batch that it is sending. Further lines are dropped.
pub const ACCESS_LOG_BATCH_BYTES: usize = 2 << 20;
/// How long an edge collects lines before it sends them, and waits before it tries again.
pub const ACCESS_LOG_SEND_INTERVAL: DurationMs = DurationMs::from_ms(50);
/// Bytes of a private key in PEM.
pub const KEY_PEM_BYTES: usize = 16 * 1024;
/// The reason given for a guarded action, in characters.
pub const REASON_CHARS: usize = 500;
/// Acknowledgements in one confirmation.
pub const ACKNOWLEDGEMENTS: usize = 16;
/// One acknowledgement, in characters.
pub const ACKNOWLEDGEMENT_CHARS: usize = 200;
/// Names, and edges, that `holdfast doctor` checks at the same time. A server checks no more than that.
pub const DNS_CHECKS: usize = 64;
/// The default limit of processes and threads in one instance.
pub const INSTANCE_PIDS: u32 = 1024;
/// The lowest such limit, in a manifest or as a ceiling.
pub const INSTANCE_PIDS_MIN: u32 = 16;
/// The highest limit of open files in a manifest: `fs.nr_open` of Linux.
pub const OPEN_FILES_MAX: u64 = 1_048_576;
/// Networks that a joining host reports, to be checked against the ranges of the cluster.
pub const HOST_NETWORKS: usize = 512;
/// How long new instances must stay healthy before a deploy relies on them, unless the manifest says otherwise.
pub const DEPLOY_MIN_HEALTHY_TIME: DurationMs = DurationMs::from_secs(10);
/// How long a deploy may take before it fails, unless the manifest says otherwise.
pub const DEPLOY_DEADLINE: DurationMs = DurationMs::from_secs(300);
/// How long a stopping instance has between SIGTERM and SIGKILL.
pub const STOP_GRACE: DurationMs = DurationMs::from_secs(10);
/// Lines of notes that an agent reports for one running instance.
pub const INSTANCE_NOTES: usize = 4;
/// Such names in one lease.
pub const NODE_CERTIFICATE_NAMES: usize = 1024;
/// The first wait before a crashed instance is started again; doubles each time.
pub const RESTART_BACKOFF_MIN: DurationMs = DurationMs::from_ms(250);
/// The longest wait before a crashed instance is started again.
pub const RESTART_BACKOFF_MAX: DurationMs = DurationMs::from_secs(60);
/// An instance that ran this long starts again with the first wait.
pub const RESTART_BACKOFF_RESET: DurationMs = DurationMs::from_secs(60);
/// How often a node renews its lease, unless its server names the time.
pub const LEASE_RENEW: DurationMs = DurationMs::from_secs(2);
/// The longest interval: half of [`LEASE_SUSPECT`].
pub const LEASE_RENEW_MAX: DurationMs = DurationMs::from_secs(5);
/// In a large cluster renewals arrive in batches this far apart, which costs the server less than one by one.
pub const LEASE_BATCH_INTERVAL: DurationMs = DurationMs::from_ms(250);
/// A node not heard of for this long is suspected.
pub const LEASE_SUSPECT: DurationMs = DurationMs::from_secs(10);
/// A role that is silent for this long is reported as down. See [`super::NODE_LEASE`] for when a node is offline.
pub const LEASE_OFFLINE: DurationMs = DurationMs::from_secs(30);
/// The manifest and the configuration of an image, each.
pub const IMAGE_METADATA_BYTES: ByteSize = ByteSize::from_mib(4);
/// The maximum size of an unpacked image.
pub const IMAGE_UNPACKED: ByteSize = ByteSize::from_mib(16 << 10);
/// Images that a host reports to the control plane.
pub const IMAGES_REPORTED_MAX: usize = 200;
/// The first wait before an agent or an edge asks for its control plane again.
pub const LINK_RETRY_MIN: DurationMs = DurationMs::from_ms(100);
/// The longest wait before an agent or an edge asks for its control plane again.
pub const LINK_RETRY_MAX: DurationMs = DurationMs::from_secs(5);
/// How long finding an image's digest may take before a deploy is decided.
pub const IMAGE_RESOLVE_TIMEOUT: DurationMs = DurationMs::from_secs(12);
/// Certificates that an edge fetches with one request.
pub const CERTIFICATE_FETCH_BATCH_MAX: usize = 64;
/// The TCP port at which edges probe other hosts: the discard service (RFC 863). Hosts answer with a reset.
pub const HOST_PROBE_PORT: u16 = 9;
/// Addresses of one node or server that are closed to instances.
pub const HOST_ADDRESSES: usize = 256;
/// Addresses of one node or server that others try, besides its first.
pub const HOST_ADDRESSES_TRIED: usize = 8;
/// The default UDP port of WireGuard.
pub const OVERLAY_PORT: u16 = 51820;
/// The largest MTU in the tunnel: 1500 bytes less the headers of IPv6, UDP and WireGuard.
pub const OVERLAY_MTU_MAX: u16 = 1420;
/// The interval at which a node checks its address, interface and routes, and reports its links.
pub const OVERLAY_CHECK_INTERVAL: DurationMs = DurationMs::from_secs(5);
/// Links of one node that are reported, the worst first.
pub const OVERLAY_LINKS: usize = 32;
/// Labels of one node, and labels in one placement rule.
pub const NODE_LABELS: usize = 32;
/// Nodes that `explain` lists for one process.
pub const EXPLAINED_NODES: usize = 50;
/// The default lease: a node that is silent for this long is offline, and its instances are replaced.
pub const NODE_LEASE: DurationMs = DurationMs::from_secs(10);
pub const VOLUME_MIN: ByteSize = ByteSize::from_mib(16);
pub const VOLUME_MAX: ByteSize = ByteSize::from_mib(8 << 20);
/// Volumes of one process.
pub const PROCESS_VOLUMES: usize = 8;
/// Snapshots that users take of one volume.
pub const VOLUME_SNAPSHOTS: usize = 16;
/// The most backups that a manifest may keep of one volume, and what is kept of a volume without a policy.
pub const VOLUME_BACKUPS: u32 = 400;
/// Tasks that may wait for one volume, and results that are kept.
pub const VOLUME_TASKS: usize = 16;
/// Bytes of an error text in the report of a volume.
pub const VOLUME_ERROR_BYTES: usize = 1000;
/// A copy that makes no progress for this long fails.
pub const VOLUME_COPY_STALL: DurationMs = DurationMs::from_secs(300);
/// Confirmation tokens on one server; past that the oldest of the user with the most makes room.
pub const CONFIRMATIONS: usize = 256;
/// How long a confirmation token lives.
pub const CONFIRMATION_TTL: DurationMs = DurationMs::from_secs(120);

impl Default for PortRange {
    fn default() -> Self {
        ROUTE_PORTS
    }
}
/// How often instances of a deploy may fail before the deploy does.
pub const DEPLOY_ATTEMPTS: u32 = 3;
