//! All limits. Hitting one gives a clear error, never a hang or a crash.

mod access_log;
mod acme;
mod certificates;
mod confirmation;
mod edges;
mod host;
mod http;
mod overlay;
mod placement;
mod scheduler;
mod volumes;

pub use access_log::*;
pub use acme::*;
pub use certificates::*;
pub use confirmation::*;
pub use edges::*;
pub use host::*;
pub use http::*;
pub use overlay::*;
pub use placement::*;
pub use scheduler::*;
pub use volumes::*;

use crate::{ByteSize, DurationMs, Generation, PortRange};

/// How long a write waits for a leader while there is none.
pub const LEADER_WAIT: DurationMs = DurationMs::from_secs(2);
/// How long a member waits for the answer to a request that it forwarded to the leader.
pub const FORWARD_WAIT: DurationMs = DurationMs::from_secs(30);
/// The timeout for a majority to confirm leadership.
pub const LINEARIZABLE_WAIT: DurationMs = DurationMs::from_secs(2);
/// A member that has not heard from a leader for this long answers only requests that accept stale data.
pub const STALE_AFTER: DurationMs = DurationMs::from_secs(10);
/// The interval at which the commit index is written to disk.
pub const COMMIT_NOTE: DurationMs = DurationMs::from_ms(500);
/// How long a backup of a running server waits for the commit index to cover all durable entries.
pub const COMMIT_NOTE_WAIT: DurationMs = DurationMs::from_secs(5);
/// How long a membership change may take before it is checked again.
pub const MEMBERS_WAIT: DurationMs = DurationMs::from_secs(10);
/// The interval of health checks between members.
pub const HEALTH_CHECK: DurationMs = DurationMs::from_ms(250);
/// A disk that takes longer than this to make a write durable counts as hanging.
pub const DISK_ANSWERS: DurationMs = DurationMs::from_secs(1);
/// How often a member of a cluster tests its disk.
pub const DISK_TRIED: DurationMs = DurationMs::from_secs(10);
/// Writes wait this long for a hanging disk; then they are refused.
pub const DISK_WAIT: DurationMs = DurationMs::from_secs(5);
/// The timeout of a member's health report.
pub const PEER_REPORT: DurationMs = DurationMs::from_secs(1);
/// The timeout for admitting a joining member; less than [`PEER_SILENCE`].
pub const PEER_JOIN: DurationMs = DurationMs::from_secs(4);
/// How long a stopping server waits for writes in flight.
pub const WRITER_DRAIN: DurationMs = DurationMs::from_secs(5);
/// How long a starting server waits to be elected before it serves its local state.
pub const ELECTION_WAIT: DurationMs = DurationMs::from_secs(5);
/// The largest body of an HTTP request.
pub const REQUEST_BODY: ByteSize = ByteSize::from_mib(2);
/// The newest format of events that this release reads. Events of a format are written once every member reads it.
pub const EVENT_FORMAT: u32 = 5;
/// Commands that may wait for the sequencer; one more is answered *unavailable*.
pub const COMMAND_QUEUE: usize = 4096;
/// Commands decided into one batch of the log.
pub const BATCH_COMMANDS: usize = 512;
/// Events that one command may cause.
pub const COMMAND_EVENTS: usize = 256;
/// The largest encoded event: one that holds all the values a request body can bring, with room for the rest.
pub const EVENT_BYTES: usize = (2 << 20) + (64 << 10);
/// The largest encoded batch, with room for its frame.
pub const BATCH_BYTES: usize = 16 << 20;
/// The maximum bytes of events in one read of the log, to bound the reader's memory. At least one event is returned.
pub const READ_BYTES: usize = 8 << 20;
/// Batches handed to the log and not yet durable.
pub const BATCHES_IN_FLIGHT: usize = 64;
/// Entries in consensus and not yet settled; batches that arrive meanwhile share the next entry.
pub const ENTRIES_IN_FLIGHT: usize = 4;
/// The default bytes per second that a leader sends to each member that catches up.
pub const CATCH_UP: ByteSize = ByteSize::from_mib(32);
/// Rows in one page of a list.
pub const PAGE_ROWS: usize = 500;
/// Streams and long polls of people and programs that one server holds open.
pub const STREAMS: usize = 1024;
/// Streams and long polls of nodes that one server holds open, besides those of users.
pub const NODE_STREAMS: usize = 8192;
/// How long a peer may read nothing of what is sent to it before its connection is closed.
pub const READER_STALL: DurationMs = DurationMs::from_secs(30);
/// One message of an event stream, as the reader takes it; a whole plan is one message.
pub const STREAM_EVENT: usize = 16 << 20;
/// The interval of keep-alive comments on an idle stream.
pub const STREAM_PING: DurationMs = DurationMs::from_secs(10);
/// The read timeout of a stream.
pub const STREAM_SILENCE: DurationMs = DurationMs::from_secs(30);
/// How long a client waits for a connection to a server.
pub const CLIENT_CONNECT: DurationMs = DurationMs::from_secs(5);
/// The default response timeout of a client.
pub const CLIENT_ANSWER: DurationMs = DurationMs::from_secs(30);
/// The largest answer a client takes into memory.
pub const CLIENT_BODY: usize = 32 << 20;
/// Servers that one command line knows: the one it contacts, and those it can ask for an outcome.
pub const CLIENT_SERVERS: usize = 16;
/// How long the command line polls for the outcome of a request after losing the connection.
pub const OUTCOME_ASK: DurationMs = DurationMs::from_secs(5);
/// The polling interval while waiting for a condition.
pub const WAIT_POLL: DurationMs = DurationMs::from_ms(250);
/// The default time that the command line waits for convergence.
pub const WAIT_DEFAULT: DurationMs = DurationMs::from_secs(600);
/// The delay before reopening a lost stream.
pub const STREAM_REOPEN: DurationMs = DurationMs::from_secs(1);
/// How long an enrolling node waits for a server.
pub const ENROL_WAIT: DurationMs = DurationMs::from_secs(30);
/// A member's clock is wrong if it differs from the majority's by more than this, and the log's time if it is further
/// ahead than this. Synchronised clocks differ by milliseconds.
pub const CLOCK_OFF: DurationMs = DurationMs::from_secs(5);
/// How long clocks must run without a jump before the log's time is set back to them.
pub const CLOCK_STEADY: DurationMs = DurationMs::from_secs(10);
/// For this long after a boot the clock may be unset, so the log's time is not set back to it.
pub const CLOCK_BOOT: DurationMs = DurationMs::from_secs(180);
/// How long a read waits for an event it asked for.
pub const READ_WAIT: DurationMs = DurationMs::from_secs(10);
/// How long a long poll is held open.
pub const POLL_WAIT: DurationMs = DurationMs::from_secs(25);

/// Request ids older than this are refused, so that forgetting a verdict can never run a request twice.
pub const REQUEST_HORIZON: DurationMs = DurationMs::from_secs(24 * 3600);
/// Request ids from further ahead than this are refused: they would outlive the horizon.
pub const REQUEST_AHEAD: DurationMs = DurationMs::from_secs(300);
/// Verdicts remembered, about 100 MB. Beyond that the oldest are evicted early, and request ids of their age are
/// refused. If there are twice as many regardless, a principal with more than its share must wait.
pub const VERDICTS: usize = 500_000;
/// The minimum retention of a verdict: as long as a client waits for it ([`CLIENT_ANSWER`]).
pub const VERDICT_KEPT: DurationMs = CLIENT_ANSWER;

/// Request ids with evicted verdicts that a time correction lists; the request horizon rejects any others.
pub const SPENT: usize = 50_000;

/// Processes in a manifest.
pub const PROCESSES: usize = 16;
/// Routes in a manifest.
pub const ROUTES: usize = 64;
/// Namespaces of configuration that a manifest names.
pub const NAMESPACES: usize = 16;
/// Ports of a process.
pub const PORTS: usize = 16;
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
/// How long a mirror may take to begin its answer, before its registry is asked.
pub const MIRROR_ANSWER: DurationMs = DurationMs::from_secs(3);
/// How long a mirror that failed is not asked.
pub const MIRROR_PAUSE: DurationMs = DurationMs::from_secs(60);
/// How long to back off from a rate-limiting registry that sends no `Retry-After`.
pub const REGISTRY_PAUSE: DurationMs = DurationMs::from_secs(60);
/// The longest pause, even if the registry asks for more.
pub const REGISTRY_PAUSE_MAX: DurationMs = DurationMs::from_secs(3600);
/// Registries at which one org is logged in.
pub const REGISTRY_LOGINS: usize = 100;
/// The name of a registry, and that of its user.
pub const REGISTRY_NAME: usize = 255;
/// The password or token of a registry; some are whole key files.
pub const REGISTRY_SECRET: usize = 16 << 10;
/// Registry tokens and rate limits that a process caches.
pub const REGISTRY_TOKENS: usize = 512;
/// How long a credential helper of Docker may take.
pub const CREDENTIAL_HELPER: DurationMs = DurationMs::from_secs(10);

/// The size at which an instance's log file is rotated.
pub const LOG_FILE: ByteSize = ByteSize::from_mib(4);
/// The size at which the monitor rotates a log file without being told by an agent.
pub const LOG_FILE_MOST: ByteSize = ByteSize::from_mib(256);
/// The interval at which log sizes are checked.
pub const LOG_LOOK: DurationMs = DurationMs::from_ms(500);
/// The same while an instance prints a lot.
pub const LOG_LOOK_BUSY: DurationMs = DurationMs::from_ms(25);
/// How long the output of instances that are gone is kept.
pub const LOGS_KEPT: DurationMs = DurationMs::from_secs(7 * 24 * 3600);
/// The interval at which a host evicts logs by age and size.
pub const LOGS_EVICT: DurationMs = DurationMs::from_secs(60);
/// Compressed logs of removed instances that a host keeps per environment.
pub const ENV_LOGS: ByteSize = ByteSize::from_mib(64);
/// Compressed logs of removed instances that a host keeps in total.
pub const HOST_LOGS: ByteSize = ByteSize::from_mib(1024);
/// How long a receiver of logs may take for a batch.
pub const LOG_DELIVERY: DurationMs = DurationMs::from_secs(60);
/// Bytes of an unterminated line that are buffered before it is shown in parts.
pub const LOG_ANSWER: ByteSize = ByteSize::from_mib(1);
/// The list of logs that one node answers with.
pub const LOG_LIST: ByteSize = ByteSize::from_mib(4);

/// A ClientHello: more than this before the server name is known closes the connection.
pub const CLIENT_HELLO: usize = 8 << 10;
/// How long a client may take to send its ClientHello.
pub const CLIENT_HELLO_WAIT: DurationMs = DurationMs::from_secs(5);
/// How long an edge waits for one backend to accept.
pub const BACKEND_CONNECT: DurationMs = DurationMs::from_secs(2);
/// How long a backend that refused a connection is ejected.
pub const BACKEND_EJECT: DurationMs = DurationMs::from_secs(1);
/// Between two probes that an edge sends to another host.
pub const HOST_PROBE_EVERY: DurationMs = DurationMs::from_ms(250);
/// After so many probes in a row without an answer, an edge ejects all backends of a host.
pub const HOST_PROBES_MISSED: usize = 5;
/// Streams older than this stay open for this long after their host was ejected. Younger ones are closed at once.
pub const HOST_SILENT_GRACE: DurationMs = DurationMs::from_secs(5);
/// How often an edge looks for the route to a host that has none yet.
pub const HOST_ROUTE_EVERY: DurationMs = DurationMs::from_secs(1);
/// The default limit of concurrent connections of an edge.
pub const EDGE_CONNECTIONS: usize = 8192;
/// How long an edge lets open connections finish after SIGTERM.
pub const EDGE_DRAIN: DurationMs = DurationMs::from_secs(30);
/// The total time that an edge tries backends for one connection.
pub const EDGE_CONNECT_TOTAL: DurationMs = DurationMs::from_secs(10);
/// A connection whose backend has ended may stay this long without a byte before it is closed.
pub const EDGE_HALF_CLOSED: DurationMs = DurationMs::from_secs(30);
/// Connections that may wait to be accepted on one listener of an edge.
pub const EDGE_BACKLOG: i32 = 4096;
/// The default port range for routes of developers. It is below Linux's ephemeral ports (from 32768), which could
/// collide.
pub const ROUTE_PORTS: PortRange = PortRange::new(10_000, 29_999);
/// The default ports of servers, members, edges and agents. No route may use them.
pub const HOLDFAST_PORTS: [u16; 4] = [7070, 7071, 7072, 7073];
/// Ports of other programs that an edge reports in its lease.
pub const LISTENING_PORTS: usize = 1024;
/// Holdfast's own ports that a role of a node reports in its lease.
pub const OWN_PORTS: usize = 64;
/// Instances that left the plan and whose counters an edge still shows.
pub const EDGE_RETIRED: usize = 1024;
/// Routes that have lines of their own in an edge's metrics.
pub const EDGE_ROUTES_SHOWN: usize = 1024;
/// Instances that have lines of their own in an edge's metrics, those that left the plan included.
pub const EDGE_INSTANCES_SHOWN: usize = 4096;
/// Nodes that have lines of their own in a server's metrics: those silent for longest.
pub const METRICS_NODES: usize = 1024;
/// The interval at which a server's metrics refresh file sizes.
pub const METRICS_FILES_EVERY: DurationMs = DurationMs::from_secs(5);
/// The shortest time between two leases of an edge.
pub const EDGE_RENEW_SPACING: DurationMs = DurationMs::from_ms(50);
/// The largest request to an edge's metrics listener.
pub const METRICS_REQUEST: usize = 4 << 10;
/// Requests for metrics that are answered at once.
pub const METRICS_REQUESTS: usize = 8;

/// Characters of a tool's error output that are kept in a report.
pub const DETAIL_CHARS: usize = 400;
/// Unsent reports that an agent keeps per instance. Beyond that the oldest are dropped, since each report has the full
/// state.
pub const REPORTS_PER_INSTANCE: usize = 32;
/// Reports in one call.
pub const REPORT_BATCH: usize = 256;
/// Log requests an agent answers at once.
pub const LOG_READERS: usize = 16;
/// The polling interval of a followed log.
pub const LOG_POLL: DurationMs = DurationMs::from_ms(100);
/// The interval for rechecking a port that did not speak its route's protocol.
pub const ROUTE_CHECK: DurationMs = DurationMs::from_secs(60);
/// That time doubles, up to this.
pub const ROUTE_CHECK_MOST: DurationMs = DurationMs::from_secs(3600);
/// What an edge marks its listening sockets with (`SO_MARK`): the firewall of instances lets connections to
/// them pass like all others. It has none of the bits that kube-proxy, Cilium and Tailscale use.
pub const EDGE_MARK: u32 = 0x4800_0000;
/// Below this much free space an agent evicts caches and takes no new instances.
pub const DISK_SHORT: ByteSize = ByteSize::from_mib(512);
/// Above this much free space an agent takes new instances again.
pub const DISK_ENOUGH: ByteSize = ByteSize::from_mib(768);
/// Memory of a machine that is not given to instances: this much and a sixteenth of the whole.
pub const MEMORY_HEADROOM: ByteSize = ByteSize::from_mib(256);

/// Connections a server holds open at once, if the process may have as many; more wait in the kernel's queue.
pub const SERVER_CONNECTIONS: usize = 24_576;
/// File descriptors that a server reserves for its log, its journal and its peers.
pub const SERVER_FILES: usize = 512;
/// The timeout for reading a request head; also the idle timeout of a connection.
pub const REQUEST_HEAD_WAIT: DurationMs = DurationMs::from_secs(30);
/// The timeout for reading a request body.
pub const REQUEST_BODY_WAIT: DurationMs = DurationMs::from_secs(30);
/// The interval at which a server checks that its local socket still exists.
pub const LOCAL_SOCKET_LOOK: DurationMs = DurationMs::from_secs(2);
/// How long a server drains an oversized body, so that the client reads the response.
pub const REQUEST_DRAIN_WAIT: DurationMs = DurationMs::from_secs(5);
/// How long a write waits for its verdict before its answer is *unknown*; less than [`CLIENT_ANSWER`].
pub const VERDICT_WAIT: DurationMs = DurationMs::from_secs(15);
/// How long a reader of a log waits for the instance's agent to answer.
pub const ASK_WAIT: DurationMs = DurationMs::from_secs(10);
/// Log requests that one agent may have waiting.
pub const ASKS_PER_NODE: usize = 16;
/// Log chunks buffered between an agent and a reader.
pub const ASK_PIECES: usize = 16;
/// How long a stopping server lets responses finish.
pub const SERVER_DRAIN: DurationMs = DurationMs::from_secs(5);

/// The largest message between members, or its answer: entries for one member, at least one of which
/// always fits. More closes the connection.
pub const PEER_MESSAGE: usize = 2 * BATCH_BYTES;
/// Larger peer messages are split into pieces of this size, interleaved with small messages.
pub const PEER_PIECE: usize = 64 << 10;
/// The first message on a connection between members, before they are authenticated.
pub const PEER_HELLO: usize = 4 << 10;
/// Messages to one member that wait for an answer; one more is not sent.
pub const PEER_REQUESTS: usize = 128;
/// Connections of other members that one member holds open; more wait in the kernel's queue.
pub const PEER_CONNECTIONS: usize = 256;
/// How long reaching another member may take: connection, TLS and greeting together.
pub const PEER_CONNECT: DurationMs = DurationMs::from_secs(2);
/// The timeout for a connecting peer to authenticate; also the time it gets to read a refusal.
pub const PEER_GREETING: DurationMs = DurationMs::from_secs(5);
/// The ping interval between members.
pub const PEER_PING: DurationMs = DurationMs::from_secs(1);
/// A connection between members on which nothing came or could be sent for this long is lost.
pub const PEER_SILENCE: DurationMs = DurationMs::from_secs(5);
/// An unused connection to a member is closed after this time.
pub const PEER_IDLE: DurationMs = DurationMs::from_secs(60);
/// The first wait before a member is tried again; doubles each time. Short, because elections depend on it.
pub const PEER_RETRY_MIN: DurationMs = DurationMs::from_ms(50);
/// The longest such wait.
pub const PEER_RETRY_MAX: DurationMs = DurationMs::from_secs(1);
/// The member list counts as current if the leader was heard within this time.
pub const PEER_CURRENT: DurationMs = DurationMs::from_secs(3);
/// How far behind a member's clock may be when a certificate is made for it.
pub const PEER_CLOCK_BEHIND: DurationMs = DurationMs::from_secs(24 * 3600);

/// The lifetime of the API's certificates.
pub const API_CERTIFICATE_LIFE: DurationMs = DurationMs::from_secs(90 * 24 * 3600);
/// A certificate is renewed when this much of its lifetime remains.
pub const API_CERTIFICATE_LEFT: DurationMs = DurationMs::from_secs(30 * 24 * 3600);
/// Addresses of a machine for which certificates are kept.
pub const API_CERTIFICATES: usize = 32;

/// Members of a cluster that are present at once.
pub const MEMBERS: usize = 32;
/// An address of a member: for its peers, or the URL of its API.
pub const ADDRESS_CHARS: usize = 300;
/// The name of a guarded act, and that of its target, in characters.
pub const ACT_CHARS: usize = 200;
/// Instances that the explanation of an act lists one by one; the rest is counted.
pub const ACT_ROWS: usize = 64;
/// One segment of the journal; past that it is sealed and a new one begins.
pub const JOURNAL_SEGMENT: u64 = 4 << 20;
/// One text in a line of the journal; a longer one is cut, and says so.
pub const JOURNAL_TEXT: usize = 4 << 10;
/// The body of a request in a line of the journal, as JSON; a longer one is cut, and says so.
pub const JOURNAL_BODY: usize = 4 << 10;
/// Lines of the journal that are kept in memory for readers.
pub const JOURNAL_RECENT: usize = 512;
/// Lines in one page of a member's journal, and their approximate size.
pub const JOURNAL_PAGE: usize = 500;
/// See [`JOURNAL_PAGE`].
pub const JOURNAL_PAGE_BYTES: usize = 1 << 20;
/// Lines and events that one page may look through for those that fit a filter.
pub const AUDIT_SCAN: usize = 20_000;
/// Attempts queued for the journal; further ones are counted as lost, and the count is recorded.
pub const AUDIT_QUEUE: usize = 1024;
/// Attempts that are written and made durable at once.
pub const AUDIT_BATCH: usize = 256;
/// How long a response waits for its attempt to be recorded.
pub const AUDIT_WAIT: DurationMs = DurationMs::from_secs(2);
/// The interval for checking expired flood windows, expired explanations, and free disk space.
pub const AUDIT_TICK: DurationMs = DurationMs::from_ms(500);
/// The window in which a source's denials are counted.
pub const FLOOD_WINDOW: DurationMs = DurationMs::from_secs(60);
/// Denials of one source that are written one by one in a window; the rest is counted.
pub const FLOOD_LINES: u64 = 20;
/// Sources counted separately in a window; all others are counted together.
pub const FLOOD_SOURCES: usize = 1024;
/// How long another member may take to give a page of its journal.
pub const AUDIT_ANSWER: DurationMs = DurationMs::from_secs(2);
/// The timeout for another member to verify its journal.
pub const AUDIT_VERIFY: DurationMs = DurationMs::from_secs(60);
/// Lines of one member's journal about one request that are shown.
pub const REQUEST_LINES: usize = 50;
/// The interval at which a stream polls the members' journals.
pub const AUDIT_LOOK: DurationMs = DurationMs::from_secs(1);
/// The maximum size of the reason in the entry that opens an epoch.
pub const EPOCH_REASON: usize = 4 << 10;
/// Files of truncated entries that are kept; beyond that only the oldest remain.
pub const ASIDE_FILES: usize = 64;
/// Damaged files of a log that are kept; past that nothing is repaired.
pub const QUARANTINE_FILES: usize = 32;
/// Approximate bytes of entries that a peer sends at once for a repair; at least one entry.
pub const REPAIR_PIECE: usize = 4 << 20;
/// How long another member may take to answer a question about a damaged log.
pub const REPAIR_ANSWER: DurationMs = DurationMs::from_secs(10);
/// The timeout for a leader to confirm its leadership and sync its log.
pub const REPAIR_LEAD: DurationMs = DurationMs::from_secs(5);
/// How long a repair looks for a leader; after that, readable entries beyond the damage are proof enough.
pub const REPAIR_LEADER_WAIT: DurationMs = DurationMs::from_secs(3);
/// A member with a damaged log gives up if no peer responds for this long.
pub const REPAIR_ALONE: DurationMs = DurationMs::from_secs(30);
/// Damaged regions of a log that are repaired in one start.
pub const REPAIR_PLACES: usize = 64;
/// The timeout of a confirmed handover.
pub const HANDOVER: DurationMs = DurationMs::from_secs(10);
/// How long the target of a handover remembers its reason.
pub const HANDOVER_REMEMBERED: DurationMs = DurationMs::from_secs(5);
/// How long a stopping leader tries to transfer leadership.
pub const HANDOVER_ON_STOP: DurationMs = DurationMs::from_secs(1);

/// Approximate bytes of log entries in one backup object; exceeded by at most one batch.
pub const BACKUP_PART: usize = 8 << 20;
/// The largest object of a backup besides its manifest, sealed or not.
pub const BACKUP_OBJECT: usize = 2 * (BACKUP_PART + BATCH_BYTES);
/// The largest manifest of a backup, sealed or not.
pub const BACKUP_MANIFEST: usize = 64 << 20;
/// Objects in a store of backups.
pub const BACKUP_OBJECTS: usize = 4 << 20;
/// Objects younger than this are not pruned: a backup that runs has not named them yet.
pub const BACKUP_GRACE: DurationMs = DurationMs::from_secs(24 * 3600);
/// Archived parts younger than this are not pruned: they are being verified.
pub const ARCHIVE_GRACE: DurationMs = DurationMs::from_secs(60);
/// One call to a store of backups over the network.
pub const BACKUP_CALL: DurationMs = DurationMs::from_secs(120);
/// How long calls to a backup store are retried.
pub const BACKUP_RETRY: DurationMs = DurationMs::from_secs(60);
/// The maximum number of such retries.
pub const BACKUP_RETRIES: usize = 5;
/// How long a cluster that claims a backup destination waits for competing claims to be withdrawn.
pub const CLAIM_WAIT: DurationMs = DurationMs::from_secs(10);
/// The timeout for claiming a place for backups; well below [`CLAIM_ENDS`].
pub const CLAIM: DurationMs = DurationMs::from_secs(600);
/// Older claims are ignored: their server was killed.
pub const CLAIM_ENDS: DurationMs = DurationMs::from_secs(3600);
/// Characters in one text field of a backup event: a destination, a name, a reason.
pub const BACKUP_TEXT: usize = 400;
/// The default interval of automatic backups.
pub const BACKUP_EVERY: DurationMs = DurationMs::from_secs(24 * 3600);
/// The minimum backup interval.
pub const BACKUP_EVERY_MIN: DurationMs = DurationMs::from_secs(1);
/// The default number of backups to keep.
pub const BACKUPS_KEPT: usize = 14;
/// The default interval of log archiving.
pub const ARCHIVE_EVERY: DurationMs = DurationMs::from_secs(10);
/// The default interval of restore drills.
pub const DRILL_EVERY: DurationMs = DurationMs::from_secs(7 * 24 * 3600);
/// A drill aborts rather than leave less free space than this.
pub const DRILL_LEAVES: ByteSize = ByteSize::from_mib(256);
/// The first wait before a step of a backup that failed is tried again; doubles each time.
pub const BACKUP_AGAIN_MIN: DurationMs = DurationMs::from_secs(1);
/// The longest such wait.
pub const BACKUP_AGAIN_MAX: DurationMs = DurationMs::from_secs(300);
/// A step that keeps failing is recorded in the log at this interval.
pub const BACKUP_FAILED_AGAIN: DurationMs = DurationMs::from_secs(3600);
/// A step that fails again after a success is recorded again only after this time.
pub const BACKUP_FAILED_APART: DurationMs = DurationMs::from_secs(300);
/// The timeout of the command that prints the backup key.
pub const KEY_COMMAND: DurationMs = DurationMs::from_secs(30);
/// The longest text that can be a key, whitespace around it included.
pub const KEY_TEXT: usize = 4 << 10;

/// The longest identity of a log, in bytes.
pub const IDENTITY_BYTES: usize = 200;
/// The highest valid plan generation.
pub const GENERATION_MAX: Generation = Generation::new(1 << 52);
/// Logs that one log can have adopted plans of; past that the first adopted are forgotten.
pub const ADOPTED_LOGS: usize = 64;
/// Instances that an adoption can name as not running.
pub const ADOPT_ABSENT: usize = 16_384;
/// Nodes described individually in an adoption's explanation, and names in one line; the rest are counted.
pub const ADOPT_NAMED: usize = 8;
/// Nodes that the facts of an adoption, and the status of the cluster, have a row for.
pub const ADOPT_NODES: usize = 256;
/// How long agents keep instances that an adoption stops, while edges still route to them.
pub const ADOPT_EDGES: DurationMs = DurationMs::from_secs(10);

/// Users.
pub const PEOPLE: usize = 10_000;
/// Valid tokens of one user.
pub const TOKENS_OF_A_PERSON: usize = 50;
/// Scopes of one service principal.
pub const SCOPES: usize = 32;
/// The longest scope.
pub const SCOPE_CHARS: usize = 64;
/// The minimum password length, as NIST SP 800-63B (revision 4, 3.1.1.2) requires for a single factor.
pub const PASSWORD_SHORTEST: usize = 15;
/// The longest password in bytes.
pub const PASSWORD_LONGEST: usize = 1024;
/// The longest text of a password's hash.
pub const PASSWORD_HASH: usize = 256;
/// Memory of one Argon2id in KiB, with [`ARGON2_PASSES`] and one lane: the first choice for servers of the
/// OWASP Password Storage Cheat Sheet (19 MiB, 2 passes).
pub const ARGON2_KIB: u32 = 19 * 1024;
/// Passes of Argon2id over its memory.
pub const ARGON2_PASSES: u32 = 2;
/// Passwords hashed at once; one less from devices without an earlier login.
pub const PASSWORD_HASHERS: usize = 2;
/// Passwords queued for hashing, and as many again from known devices; further ones are rejected.
pub const PASSWORDS_WAITING: usize = 32;
/// Failed logins within [`LOGIN_WINDOW`] per known device, and per name and address; further logins from there are
/// throttled.
pub const LOGIN_FAILURES: u32 = 10;
/// Failed logins within [`LOGIN_WINDOW`] per address; then unknown devices at that address are throttled.
pub const LOGIN_FAILURES_PER_ADDRESS: u32 = 50;
/// Failed logins within [`LOGIN_WINDOW`] per name; then the name is throttled on unknown devices. This allows 10
/// million guesses a year against passwords of at least [`PASSWORD_SHORTEST`] characters.
pub const LOGIN_FAILURES_PER_NAME: u32 = 100;
/// The window in which failed logins are counted.
pub const LOGIN_WINDOW: DurationMs = DurationMs::from_secs(300);
/// Names, addresses and devices whose failed logins are counted; past it those with the fewest are forgotten.
pub const LOGIN_COUNTED: usize = 10_000;
/// How long a device stays known after a login.
pub const DEVICE_LIFE: DurationMs = DurationMs::from_secs(365 * 24 * 3600);
/// How long a login waits for the key that signs device cookies; it then proceeds without it.
pub const DEVICE_KEY_WAIT: DurationMs = DurationMs::from_secs(2);
/// A session expires after this long without a request.
pub const SESSION_IDLE: DurationMs = DurationMs::from_secs(30 * 60);
/// A session expires at this age.
pub const SESSION_LIFE: DurationMs = DurationMs::from_secs(12 * 3600);
/// How long a session may create tokens, users and roles after its user has logged in again.
pub const REAUTHENTICATION_LIFE: DurationMs = DurationMs::from_secs(5 * 60);
/// Sessions of one person, or with one token, on one server; one more ends the one that was idle for longest.
pub const SESSIONS_OF_ONE: usize = 20;
/// Sessions on one server; past it the one that was idle for longest ends.
pub const SESSIONS: usize = 10_000;
/// The longest URL of an OpenID provider, in bytes.
pub const ISSUER: usize = 512;
/// The longest subject of a provider, in bytes: what OpenID Connect Core 1.0, section 2, lets it be.
pub const SUBJECT: usize = 255;
/// OpenID providers of one server.
pub const PROVIDERS: usize = 8;
/// The largest file that names them.
pub const PROVIDERS_FILE: u64 = 64 << 10;
/// Completed provider logins remembered to prevent replay. Beyond that the oldest is forgotten; the provider still
/// accepts each code only once.
pub const LOGINS_BACK: usize = 1024;
/// How long a login may take at its provider.
pub const LOGIN_PENDING: DurationMs = DurationMs::from_secs(600);
/// The largest answer that is taken from a provider.
pub const PROVIDER_ANSWER: usize = 256 << 10;
/// Keys of a provider that are looked at.
pub const PROVIDER_KEYS: usize = 64;
/// How long one answer of a provider may take, to its last byte.
pub const PROVIDER_WAIT: DurationMs = DurationMs::from_secs(5);
/// Concurrent logins that wait for one provider; further ones are rejected.
pub const PROVIDER_ASKED: usize = 8;
/// How long a provider's metadata and keys are cached.
pub const PROVIDER_KEPT: DurationMs = DurationMs::from_secs(3600);
/// The sustained request rate of one token or user, per second. Nodes are not limited.
pub const REQUESTS_PER_SECOND: u32 = 1_000;
/// The request burst of one token or user.
pub const REQUESTS_BURST: u32 = 4_000;
/// Callers tracked by the rate limiter; beyond that the least recently active is evicted.
pub const ASKERS_COUNTED: usize = 10_000;

/// The body of a form of the web page.
pub const FORM_BODY: usize = 64 << 10;
/// The same of a form into which a value is typed. Browsers send one byte as up to three, and a line break as six.
pub const FORM_VALUE: usize = FORM_BODY + 6 * CONFIG_VALUE;

/// How long a client of configuration waits for a server's first answer before it asks another.
pub const CONFIG_ANSWER: DurationMs = DurationMs::from_secs(10);
/// How long a program that has a copy waits for a live answer before it starts with the copy.
pub const CONFIG_START: DurationMs = DurationMs::from_secs(3);
/// The first wait before such a client asks a server again that failed; doubles each time.
pub const CONFIG_RETRY_MIN: DurationMs = DurationMs::from_ms(100);
/// The longest such wait.
pub const CONFIG_RETRY_MAX: DurationMs = DurationMs::from_secs(15);
/// The first wait before a file is written again, or its reader notified again, after that failed; doubles each time,
/// up to [`CONFIG_RETRY_MAX`].
pub const CONFIG_AGAIN: DurationMs = DurationMs::from_secs(1);
/// Consecutive failures after which a server is skipped for at least [`CONFIG_BREAKER_REST`].
pub const CONFIG_BREAKER: u32 = 3;
/// See [`CONFIG_BREAKER`].
pub const CONFIG_BREAKER_REST: DurationMs = DurationMs::from_secs(2);
/// The jitter over which clients that lost a server together connect to the next one.
pub const CONFIG_SPREAD: DurationMs = DurationMs::from_ms(300);
/// Changes that a reader in a client may be behind; more are merged into one.
pub const CONFIG_CHANGES: usize = 256;
/// The minimum interval between writes of a client's disk cache.
pub const CONFIG_KEEP_SPACING: DurationMs = DurationMs::from_secs(1);
/// How often a client records on disk that its cache is still current.
pub const CONFIG_KEEP_NOTE: DurationMs = DurationMs::from_secs(60);
/// The default age at which an unconfirmed cache is stale.
pub const CONFIG_STALE: DurationMs = DurationMs::from_secs(300);
/// Steps that a template takes to write a file.
pub const TEMPLATE_STEPS: u64 = 50_000_000;
/// The maximum size of a client's cache, on disk and in transit.
pub const CONFIG_CACHE: u64 = 256 << 20;
/// The largest bootstrap file.
pub const CONFIG_BOOTSTRAP: u64 = 8 << 20;

/// Namespaces of configuration that one org has.
pub const CONFIG_NAMESPACES: usize = 10_000;
/// The longest path of a namespace.
pub const CONFIG_PATH: usize = 255;
/// Names in the path of a namespace.
pub const CONFIG_DEPTH: usize = 8;
/// Namespaces that a value can be inherited through, itself included.
pub const CONFIG_CHAIN: usize = 16;
/// The longest key of a value.
pub const CONFIG_KEY: usize = 256;
/// The largest value.
pub const CONFIG_VALUE: usize = 1 << 20;
/// The longest description of a value, a namespace or a release, in bytes.
pub const CONFIG_DESCRIPTION: usize = 1024;
/// Tags of one value.
pub const CONFIG_TAGS: usize = 16;
/// Values of one namespace, unless it is given less.
pub const CONFIG_ENTRIES: u32 = 10_000;
/// Bytes of the values of one namespace, unless it is given less.
pub const CONFIG_BYTES: ByteSize = ByteSize::from_mib(64);
/// Keys that one namespace has ever had: a version of a key is never used twice, so they are remembered.
pub const CONFIG_KEYS: usize = 40_000;
/// Bytes of the values and schemas of all namespaces of an org, what is proposed included.
pub const CONFIG_ORG_BYTES: ByteSize = ByteSize::from_mib(512);
/// Keys that one write or one change sets or deletes; as many others are compared with it.
pub const CONFIG_EDITS: usize = 256;
/// Bytes of the values of one write or one change.
pub const CONFIG_CHANGE_BYTES: usize = 2 << 20;
/// Changes of one namespace that are neither published nor withdrawn.
pub const CONFIG_OPEN_CHANGES: usize = 64;
/// Comments on one change.
pub const CONFIG_COMMENTS: u32 = 500;
/// The longest comment, reason or title of a change, in bytes.
pub const CONFIG_COMMENT: usize = 4 << 10;
/// Times that one change can be edited.
pub const CONFIG_STEPS: u32 = 500;
/// Approvals that a namespace can ask for.
pub const CONFIG_APPROVALS: u8 = 16;
/// People that a namespace names as reviewers, and as writers.
pub const CONFIG_REVIEWERS: usize = 64;
/// How far ahead a change can be scheduled.
pub const CONFIG_AHEAD: DurationMs = DurationMs::from_secs(366 * 24 * 3600);
/// Due changes that are published in one pass.
pub const CONFIG_DUE: usize = 64;
/// The longest schema of a namespace.
pub const CONFIG_SCHEMA: usize = 256 << 10;
/// Steps that a schema may take to validate one value, with references followed.
pub const CONFIG_SCHEMA_STEPS: usize = 20_000;
/// The same over all parts of the values that one command validates. A step takes a few nanoseconds and blocks other
/// decisions.
pub const CONFIG_SCHEMA_WORK: u64 = 100_000_000;
/// The same for a value whose violations are reported with their paths, which takes memory for each step.
pub const CONFIG_SCHEMA_EXPLAIN_STEPS: u64 = 200_000;
/// Approximate bytes of all compiled patterns of a schema.
pub const CONFIG_SCHEMA_PATTERNS: usize = 32 << 20;
/// Bytes of schemas compiled for one command, on their first use by a server. Each byte takes a few hundred nanoseconds
/// and blocks other decisions. One schema always fits; the next attempt compiles the rest.
pub const CONFIG_SCHEMAS_READ: u64 = CONFIG_SCHEMA as u64;
/// How long a write waits for more schemas to be compiled; less than [`VERDICT_WAIT`].
pub const CONFIG_SCHEMAS_WAIT: DurationMs = DurationMs::from_secs(5);
/// Values that are validated against a new schema before it is set.
pub const CONFIG_SCHEMA_VALUES: usize = 20_000;
/// Required values that one command checks, when it sets a schema or removes something inherited.
pub const CONFIG_REQUIRED: u64 = 50_000;
/// Approximate bytes of values in one page of a list; at least one value.
pub const CONFIG_PAGE_BYTES: u64 = 4 << 20;
/// Bytes of values scanned for one page of a search; the next page continues the scan.
pub const CONFIG_SEARCH_BYTES: u64 = 8 << 20;
/// Events read for one page of historical values.
pub const CONFIG_PAST_EVENTS: usize = 64;
/// Watches of configuration that one server holds open, long polls among them.
pub const CONFIG_WATCHES: usize = 20_000;
/// Approximate bytes of values in one watch message; larger updates are split.
pub const CONFIG_NEWS: u64 = 2 << 20;
/// Values in one message of a watch.
pub const CONFIG_NEWS_VALUES: usize = 1_000;
/// Approximate bytes of updates that a watch builds at once while catching up; at least one message.
pub const CONFIG_NEWS_BATCH: u64 = 256 << 10;
/// Updates of one namespace that are cached for lagging watches.
pub const CONFIG_NEWS_KEPT: usize = 64;
/// Bytes of all cached updates; beyond that, lagging watches read the log.
pub const CONFIG_NEWS_MEMORY: usize = 64 << 20;
/// Watches that read the log at the same time.
pub const CONFIG_CATCH_UPS: usize = 4;
/// Bytes of values in one document.
pub const CONFIG_DOCUMENT: u64 = 8 << 20;
/// Keys in one page of a difference; each may have two values.
pub const CONFIG_DIFF_ROWS: usize = 100;
/// Webhooks of one org.
pub const WEBHOOKS: usize = 32;
/// The longest URL of a webhook.
pub const WEBHOOK_URL: usize = 2048;
/// Kinds of events that one webhook names.
pub const WEBHOOK_KINDS: usize = 32;
/// Events that wait for one webhook; past it the oldest is given up.
pub const WEBHOOK_WAITING: usize = 10_000;
/// Events that were given up and are remembered for one webhook, to be sent again.
pub const WEBHOOK_DEAD: usize = 1_000;
/// Deliveries recorded in one batch.
pub const WEBHOOK_BATCH: usize = 100;
/// How long a delivery may remain unrecorded.
pub const WEBHOOK_NOTED: DurationMs = DurationMs::from_secs(2);
/// Times that one event is sent before it is given up.
pub const WEBHOOK_TRIES: u32 = 12;
/// Events that were given up in a row, after which a webhook is suspended.
pub const WEBHOOK_SUSPEND_AFTER: u32 = 3;
/// The first retry delay of an event; each further one is roughly twice as long.
pub const WEBHOOK_AGAIN: DurationMs = DurationMs::from_secs(1);
/// The longest of those waits, as a multiple of the first. A webhook that is suspended is tried as often.
pub const WEBHOOK_AGAIN_MOST: u64 = 300;
/// How long a webhook may take to answer.
pub const WEBHOOK_ANSWER: DurationMs = DurationMs::from_secs(10);
/// Bytes of an answer of a webhook that are read.
pub const WEBHOOK_ANSWER_BYTES: usize = 4 << 10;
/// The maximum length of a delivery error, in characters.
pub const WEBHOOK_WHY: usize = 300;
/// Recent deliveries that the leader remembers per webhook.
pub const WEBHOOK_RECENT: usize = 50;
/// The longest id of a client.
pub const CONFIG_CLIENT: usize = 128;
/// Stages of a rollout.
pub const CONFIG_STAGES: usize = 16;
/// Clients that all stages of a release name.
pub const CONFIG_NAMED_CLIENTS: usize = 256;
/// The maximum bake time of a stage.
pub const CONFIG_BAKE: DurationMs = DurationMs::from_secs(30 * 24 * 3600);
/// The heartbeat interval of a client whose status is unchanged.
pub const CONFIG_CLIENT_SAYS: DurationMs = DurationMs::from_secs(30);
/// The next heartbeat of a running client is due within this time: [`CONFIG_CLIENT_SAYS`] plus transit time.
pub const CONFIG_CLIENT_DUE: DurationMs = DurationMs::from_secs(35);
/// A client that promised more heartbeats is unhealthy after this much silence; one heartbeat may be lost in a leader
/// change. Shorter than [`CONFIG_CLIENT_FORGOTTEN`], so that it is noticed.
pub const CONFIG_CLIENT_MISSED: DurationMs = DurationMs::from_secs(90);
/// The timeout of an exiting client's last heartbeat.
pub const CONFIG_FAREWELL: DurationMs = DurationMs::from_secs(2);
/// How long a program has to run before `config exec` reports it healthy.
pub const CONFIG_PROVEN: DurationMs = DurationMs::from_secs(10);
/// A heartbeat expires after this time.
pub const CONFIG_CLIENT_FORGOTTEN: DurationMs = DurationMs::from_secs(120);
/// Clients whose heartbeat a server keeps.
pub const CONFIG_CLIENTS: usize = 20_000;
/// Such clients per token, user or node; a whole fleet may share one token.
pub const CONFIG_CLIENTS_OF_ONE: usize = 10_000;
/// The maximum size of a client's problem text, in bytes.
pub const CONFIG_CLIENT_WORDS: usize = 256;
/// The percentage of unhealthy clients with a new release that a rollout tolerates before it pauses.
pub const CONFIG_UNWELL: usize = 10;
/// Bytes of a value that an event is shown with; of a longer one only the size is.
pub const EVENT_VALUE: usize = 256;
/// Keys in one page that an import asks etcd for.
pub const ETCD_PAGE: usize = 500;
/// Violations of a schema that one answer lists; the rest is counted.
pub const CONFIG_VIOLATIONS: usize = 20;

/// Secrets of one environment.
pub const SECRETS: usize = 256;
/// One secret value.
pub const SECRET_VALUE: usize = 64 << 10;
/// All secret values of one environment.
pub const SECRETS_BYTES: usize = 1 << 20;
/// What sealing adds to a value: a nonce and a tag.
pub const SECRET_SEAL: usize = 12 + 16;
/// Versions of an environment's secrets that can be restored, besides those that instances have.
pub const SECRET_VERSIONS: u32 = 50;
