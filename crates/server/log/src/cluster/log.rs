//! A member of a cluster: opens its log, starts consensus, and implements [`Log`].

use super::{
    backend::Backend,
    consensus::{Start, leader_lease},
    health::Monitor,
    members::alone,
    postgres::{DatabaseError, Target},
    proposal_queue::ProposalQueue,
    raft_storage::StateMachine,
    read_age::LeaderContacts,
    transport::{self, Message, Network, Transport, TransportError},
    type_config::{Leader, Member, Runtime, encode_members, log_id},
};
use crate::{
    AppendError, AppendFuture, Authority, Batch, Clocks, Head, Log, ReadError, Record, SnapshotError,
    SnapshotWriter,
    entry::EPOCH_REASON_BYTES,
    interface::check_batch,
    wal::{Fatal, LogStopped, MemberLog, OpenError, Recovered, Scrubbed, read_epoch},
};
use bytes::Bytes;
use holdfast_os::{Disk, Failpoint, Spawner};
use holdfast_types::{ByteSize, DurationMs, Epoch, EventId, Index, NodeId, limits};
use openraft::{LogId, Membership, async_runtime::watch::WatchReceiver as _};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fmt, io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

/// The default bytes per second that a leader sends to each member that catches up.
const CATCH_UP_BYTES_PER_SECOND: ByteSize = ByteSize::from_mib(32);
/// How long the target of a handover remembers its reason.
const LEADER_TRANSFER_REASON_TTL: DurationMs = DurationMs::from_secs(5);
/// The reason stored in an epoch that no operator asked for.
pub(super) const REASON_ELECTED: &[u8] = b"elected";

/// The reason stored in the epoch of a node that an operator promoted, but that restarted before its
/// epoch was open. The original reason is in the audit journal of the member that was asked.
pub(super) const REASON_PROMOTION_INTERRUPTED: &[u8] =
    b"elected on an operator's word, and cut short before its epoch was open";

/// Polling interval.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Who may stand for election without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    /// Every voter. When the leader is silent, the others elect a new one.
    Automatic,
    /// Only the node that the last epoch names. Any other node needs an operator.
    Operator,
}

/// Options of a member.
#[derive(Clone, Debug)]
pub struct Options {
    /// Who may stand for election.
    pub failover: Failover,
    /// The election timeout: a random time in this range.
    pub election: (Duration, Duration),
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// This member's addresses, used when it founds a cluster.
    pub own: Member,
    /// Options of its write-ahead log.
    pub wal: crate::wal::Options,
    /// Source of the nonce that identifies this start of the member.
    pub random: Arc<dyn holdfast_os::Random>,
    /// The clock that it reports to other members.
    pub clock: Arc<dyn holdfast_os::Clock>,
    /// The rate at which a lagging member is sent entries, in bytes per second.
    pub catch_up: ByteSize,
    /// The database that replaces Raft.
    pub postgres: Option<Target>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            failover: Failover::Automatic,
            election: (Duration::from_millis(150), Duration::from_millis(300)),
            heartbeat: Duration::from_millis(20),
            own: Member::default(),
            wal: crate::wal::Options::default(),
            random: Arc::new(holdfast_os::OsRandom),
            clock: Arc::new(holdfast_os::SystemClock),
            catch_up: CATCH_UP_BYTES_PER_SECOND,
            postgres: None,
        }
    }
}

/// Why a member could not start.
#[derive(Debug, thiserror::Error)]
pub enum OpenClusterError {
    /// The member's log does not open.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The member's log stopped during the start.
    #[error(transparent)]
    LogStopped(#[from] LogStopped),
    /// The consensus thread could not be started.
    #[error("cannot start the consensus thread")]
    Thread(#[source] io::Error),
    /// The database cannot be used until an operator acts.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// openraft rejected the log or the options.
    #[error("cannot start consensus: {why}")]
    Consensus { why: String },
}

impl OpenClusterError {
    /// Whether a record of the log is damaged; see [`super::repair()`].
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Log(error) if error.is_damage())
    }

    /// The error of the log itself, if that is the cause.
    pub fn open_error(&self) -> Option<&OpenError> {
        match self {
            Self::Log(error) => Some(error),
            _ => None,
        }
    }
}

/// The replicated log, as seen by one member.
#[derive(Clone)]
pub struct ClusterLog(
    pub(super) Arc<Inner>,
    #[allow(dead_code, reason = "it is only dropped")] Option<Arc<CloseOnDrop>>,
);

impl fmt::Debug for ClusterLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterLog").field("log", &self.0.log).finish_non_exhaustive()
    }
}

pub(super) struct Inner {
    pub(super) log: Arc<MemberLog>,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) gate: Arc<Mutex<ProposalQueue>>,
    authority: watch::Receiver<Option<Authority>>,
    pub(super) epochs: watch::Receiver<Option<EpochEntry>>,
    transport: Arc<dyn Transport>,
    failover: Failover,
    /// The members when the log was opened.
    pub(super) members: Membership<NodeId, Member>,
    pub(super) rpc_timeout: Duration,
    pub(super) reason: Arc<Mutex<Option<EpochReason>>>,
    fence: watch::Sender<Option<Epoch>>,
    pub(super) leader_contacts: Mutex<LeaderContacts>,
    pub(super) monitor: Mutex<Monitor>,
    pub(super) clock: Arc<dyn holdfast_os::Clock>,
    stop: Mutex<Option<oneshot::Sender<()>>>,
    thread: Mutex<Option<holdfast_os::TaskHandle>>,
}

/// Closes the log when its user drops the last handle. The handles of the consensus thread do not count: the log would
/// still be locked after that drop, and the thread would later wait for its own end.
struct CloseOnDrop(Arc<Inner>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The last committed epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EpochEntry {
    pub(super) id: LogId<Leader>,
    pub(super) node: NodeId,
}

/// The reason for the next epoch that this node opens.
#[derive(Clone, Debug)]
pub(super) struct EpochReason {
    pub(super) why: Vec<u8>,
    until: Instant,
    /// The node that sent it, if another one did.
    pub(super) sender: Option<NodeId>,
}

impl EpochReason {
    pub(super) fn is_unexpired(&self) -> bool {
        Instant::now() < self.until
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}

impl ClusterLog {
    /// Opens the log of a cluster member, and starts consensus on it.
    ///
    /// A standalone log becomes the first member of a new cluster. A log that was made by
    /// [`crate::wal::Wal::create_member`] waits until an existing cluster adds it.
    ///
    /// Blocks until the log is recovered, so do not call it from an async task.
    ///
    /// # Errors
    /// The log cannot be opened, or consensus does not start. Crash recovery may still have changed the directory.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: Options,
        spawner: &dyn Spawner,
        transport: Arc<dyn Transport>,
        on_fatal: Fatal,
    ) -> Result<(Self, Recovered), OpenClusterError> {
        let (cluster, log, recovered) = open_log(disk, dir, &options, spawner, on_fatal)?;
        let (epoch_sender, epochs) = watch::channel(last_epoch(&log)?);
        let on_epoch = Arc::new(move |id, node| {
            epoch_sender.send_replace(Some(EpochEntry { id, node }));
        });
        let machine = StateMachine::new(Arc::clone(&log), on_epoch).map_err(OpenError::from)?;
        let members = machine.members();

        // These values are shared between the consensus thread and the handle that is returned.
        let reason = Arc::default();
        let weak_inner = Arc::new(OnceLock::new());
        let (fence_sender, fence) = watch::channel(log.fenced());
        let (_, election_timeout_max) = options.election;
        let rpc_timeout = election_timeout_max;
        let failover = options.failover;
        let catch_up = options.catch_up;
        let network_log = Arc::clone(&log);
        let clock = Arc::clone(&options.clock);
        let monitor = Monitor::new(options.wal.mistake);
        let network = Network { transport: Arc::clone(&transport), log: network_log, catch_up };

        let gate = Arc::new(Mutex::new(ProposalQueue::default()));
        let (authority_sender, authority) = watch::channel(None);
        let (started_sender, started) = std::sync::mpsc::sync_channel(1);
        let (stop, stopped) = oneshot::channel();
        let start = Start {
            cluster,
            log: Arc::clone(&log),
            machine,
            network,
            options,
            gate: Arc::clone(&gate),
            authority: authority_sender,
            epochs: epochs.clone(),
            reason: Arc::clone(&reason),
            fence,
            weak_inner: Arc::clone(&weak_inner),
        };

        // Consensus starts on its own thread, and sends back its handle.
        let thread = start.begin(spawner, started_sender, stopped).map_err(OpenClusterError::Thread)?;
        let thread_ended = |_| Err(OpenClusterError::Consensus { why: "its thread ended".into() });
        let backend = started.recv().unwrap_or_else(thread_ended)?;

        let inner = Inner {
            log,
            backend,
            gate,
            authority,
            epochs,
            transport,
            failover,
            members,
            rpc_timeout,
            reason,
            fence: fence_sender,
            leader_contacts: Mutex::default(),
            monitor: Mutex::new(monitor),
            clock,
            stop: Mutex::new(Some(stop)),
            thread: Mutex::new(Some(thread)),
        };

        // The thread gets only a weak reference, so that it does not keep the log open.
        let inner = Arc::new(inner);
        weak_inner.get_or_init(|| Arc::downgrade(&inner));
        let closer = Arc::new(CloseOnDrop(Arc::clone(&inner)));
        Ok((Self(inner, Some(closer)), recovered))
    }

    /// A handle for the consensus thread, which does not keep the log open.
    pub(super) fn borrowed(inner: Arc<Inner>) -> Self {
        Self(inner, None)
    }

    /// The id of this member.
    pub fn node(&self) -> NodeId {
        self.0.log.node()
    }

    /// The node that the last committed epoch names.
    pub fn sequencer(&self) -> Option<NodeId> {
        self.0.epochs.borrow().map(|opened| opened.node)
    }

    /// Handles a message from another member and returns the answer. The caller has authenticated the
    /// sender.
    ///
    /// # Errors
    /// It cannot be read, or consensus has stopped here.
    pub async fn receive(&self, message: Bytes) -> Result<Bytes, TransportError> {
        let log = &self.0.log;
        let (kind, sender, body) = match Message::read(log, &message).await {
            Ok(read) => read,
            Err(error) => return transport::refusal(log, error),
        };
        match kind {
            Message::Position => Ok(transport::answer(log, &self.position())),
            Message::HealthCheck => Ok(transport::answer(log, &self.health().await)),
            Message::Format => Ok(transport::answer(log, &limits::EVENT_FORMAT)),
            Message::Expect => {
                self.expect(sender, transport::content(&body)?).map_err(TransportError::Refused)?;
                Failpoint::HandoverExpected.reached();
                Ok(transport::answer(log, &()))
            }
            Message::Transfer => {
                self.may_take_over(sender).map_err(TransportError::Refused)?;
                Failpoint::HandoverTaking.reached();
                self.0.backend.receive(self, kind, sender, &body).await
            }
            Message::Append | Message::Vote | Message::PreVote | Message::Proven => {
                self.0.backend.receive(self, kind, sender, &body).await
            }
        }
    }

    /// Whether votes and entries can be stored now.
    pub(super) fn can_store(&self) -> Result<(), TransportError> {
        if self.0.log.hangs() {
            Err(TransportError::Refused("the disk of this node does not answer".into()))
        } else {
            Ok(())
        }
    }

    /// Stands for election after a successful pre-vote. Returns when the election is requested, not
    /// when it is won.
    ///
    /// # Errors
    /// Consensus has stopped.
    pub async fn stand(&self) -> Result<(), String> {
        self.may_sequence()?;
        self.0.backend.elect().await
    }

    /// Waits until a majority has confirmed that this node leads and everything committed before is
    /// readable here. Returns the event that a read now includes at least.
    ///
    /// # Errors
    /// It does not lead, or no majority answers.
    pub async fn linearizable(&self) -> Result<EventId, String> {
        if self.fenced().is_some() {
            return Err("this node is fenced".into());
        }
        let requested_at = Instant::now();
        self.0.backend.confirm().await?;
        let event = self.0.log.head().event;
        self.record_contact(requested_at, event);
        Ok(event)
    }

    /// Whether an append would be proposed now. A leader refuses them while it hands over, and while no majority has
    /// answered within its lease.
    pub fn accepts_writes(&self) -> bool {
        let is_open = {
            let gate = lock(&self.0.gate);
            gate.authority.is_some() && gate.transfer_target.is_none()
        };
        if !is_open || self.postgres().is_some() {
            return is_open;
        }
        let metrics = self.0.backend.metrics();
        let lease = leader_lease(self.0.rpc_timeout);
        let metrics = metrics.borrow_watched();
        let is_alone = metrics.membership_config.voter_ids().all(|node| node == metrics.id);
        is_alone || metrics.last_quorum_acked.is_some_and(|at| openraft::Instant::elapsed(&*at) < lease)
    }

    /// Whether other members have a copy of this log.
    fn has_others(&self) -> bool {
        self.status().members.len() > 1
    }

    /// Ends the process if the log is damaged and other members have it. The next start repairs the record from them.
    /// Until then this member must not serve an older state.
    fn stop_for_repair(&self, error: &ReadError) {
        if matches!(error, ReadError::Damaged { .. }) && self.has_others() {
            self.0.log.note_damage(error);
            self.0.log.fail(&error.to_string());
        }
    }

    /// Checks one archived segment: see [`crate::wal::LogDirectory::scrub`]. Damage has the same effect as in a read. Blocks.
    pub fn scrub(&self, after: Index) -> Option<Scrubbed> {
        let scrubbed = self.0.log.scrub(after)?;
        if let Err(error) = &scrubbed.result {
            self.stop_for_repair(error);
        }
        Some(scrubbed)
    }

    /// Writes the commit index to disk for readers outside this process. Blocks for one sync.
    ///
    /// # Errors
    /// The disk failed; only the note is missing.
    pub fn note_committed(&self) -> Result<(), holdfast_os::DiskError> {
        self.0.log.note_committed()
    }

    /// Sets the callback that receives the duration of each write and sync. It can be set once and
    /// must not block.
    pub fn on_sync(&self, synced: crate::wal::Synced) {
        self.0.log.on_sync(synced);
    }

    /// The epoch in which this node is fenced.
    pub fn fenced(&self) -> Option<Epoch> {
        self.0.log.fenced()
    }

    /// Fences this node: it neither leads nor stands for election, also after a restart, until
    /// another node opens a later epoch. It still follows and votes. A fenced leader stops its
    /// heartbeats, so that its followers elect another. Repeating it changes nothing. Returns the
    /// epoch. Blocks for one sync.
    ///
    /// # Errors
    /// The disk failed; the node may be fenced after a restart.
    pub fn fence(&self) -> Result<Epoch, holdfast_os::DiskError> {
        let epoch = self.0.log.fence()?;
        self.0.fence.send_replace(Some(epoch));
        Ok(epoch)
    }

    /// Sets the reason for the next epoch that this node opens before `until`, truncated to
    /// [`EPOCH_REASON_BYTES`].
    pub(super) fn set_reason(&self, why: &[u8], until: Instant) {
        let why = &why[..why.len().min(EPOCH_REASON_BYTES)];
        *lock(&self.0.reason) = Some(EpochReason { why: why.to_vec(), until, sender: None });
    }

    pub(super) fn forget_reason(&self) {
        *lock(&self.0.reason) = None;
    }

    /// Remembers that another node is about to transfer leadership to this one, and why.
    fn expect(&self, from: NodeId, why: Vec<u8>) -> Result<(), String> {
        if why.len() > EPOCH_REASON_BYTES {
            return Err(format!("reason too long: {} bytes (maximum {})", why.len(), EPOCH_REASON_BYTES));
        }
        self.may_sequence()?;
        let until = Instant::now() + Duration::from(LEADER_TRANSFER_REASON_TTL);
        *lock(&self.0.reason) = Some(EpochReason { why, until, sender: Some(from) });
        Ok(())
    }

    /// Whether leadership may be taken over from this node. With `Failover::Operator` it must have
    /// announced the transfer.
    fn may_take_over(&self, from: NodeId) -> Result<(), String> {
        self.may_sequence()?;
        let reason = lock(&self.0.reason);
        let sender = reason.as_ref().filter(|reason| reason.is_unexpired()).and_then(|reason| reason.sender);
        match self.0.failover {
            Failover::Operator if sender != Some(from) => {
                Err(format!("node {from} gave no reason for the leadership transfer"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn may_sequence(&self) -> Result<(), String> {
        if let Some(epoch) = self.fenced() {
            return Err(format!("this node is fenced in epoch {epoch}"));
        }
        if self.0.log.is_short_of_space() {
            return Err("the disk of this node is short of space".into());
        }
        self.can_store().map_err(|error| error.to_string())
    }

    /// Sends a request to another member, with the election timeout.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        id: NodeId,
        member: &Member,
        kind: Message,
        content: &impl Serialize,
    ) -> Result<T, TransportError> {
        self.call_within(self.0.rpc_timeout, id, member, kind, content).await
    }

    /// Sends a request to another member, with a timeout.
    pub(super) async fn call_within<T: DeserializeOwned>(
        &self,
        timeout: Duration,
        id: NodeId,
        member: &Member,
        kind: Message,
        content: &impl Serialize,
    ) -> Result<T, TransportError> {
        let log = &self.0.log;
        let call = self.0.transport.call(id, member, kind.write(log, content), timeout);
        let lost = || TransportError::Lost(format!("no answer within {timeout:?}"));
        let answer = tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| Err(lost()))?;
        transport::answer_of(log, id, &answer).await
    }

    /// The id of the last entry, durable or not.
    pub(super) fn last_id(&self) -> Option<LogId<Leader>> {
        let index = self.0.log.newest();
        let (index, entry) = self.0.log.entries(index, index.next(), 1).ok()?.pop()?;
        log_id(index, entry.term, entry.leader)
    }

    /// Leaves the cluster, writes what is queued and closes the log. Blocks. Dropping the last handle
    /// does the same.
    pub fn close(&self) {
        self.0.close();
    }

    fn propose(&self, expected: EventId, batch: Batch) -> AppendFuture {
        if self.0.log.is_short_of_space() {
            return AppendFuture::ready(Err(AppendError::NoSpace));
        }
        let taken = {
            let mut gate = lock(&self.0.gate);
            gate.take(expected, batch, || self.0.log.head().event, || self.0.describe_leader())
        };
        match taken {
            Ok(future) => {
                self.0.backend.propose(&self.0.gate);
                future
            }
            Err(error) => AppendFuture::ready(Err(error)),
        }
    }
}

pub(super) fn describe(leader: Option<NodeId>) -> String {
    leader.map_or_else(|| "no known leader".to_owned(), |leader| format!("node {leader} leads"))
}

impl Inner {
    fn describe_leader(&self) -> String {
        describe(self.backend.metrics().borrow_watched().current_leader)
    }

    fn close(&self) {
        let refused = lock(&self.gate).close();
        refused.send();
        if let Some(stop) = lock(&self.stop).take() {
            let _ended_already = stop.send(());
        }
        // Consensus may be waiting for the writer, and the writer for disk space. Errors from
        // ending that wait must not end the process, so consensus is told to stop first.
        self.log.stop_waiting_for_space();
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread
            && !thread.join()
        {
            tracing::error!("the consensus thread panicked");
        }
        self.log.close();
    }
}

/// Opens the write-ahead log of a member. Returns its cluster too.
fn open_log(
    disk: Arc<dyn Disk>,
    dir: &Path,
    options: &Options,
    spawner: &dyn Spawner,
    on_fatal: Fatal,
) -> Result<(String, Arc<MemberLog>, Recovered), OpenError> {
    let (cluster, node) =
        crate::wal::owner(&*disk, dir)?.ok_or_else(|| OpenError::NotCreated { dir: dir.into() })?;
    let founding = encode_members(&alone(node, options.own.clone()));
    let nonce = options.random.u128();
    let (log, recovered) = MemberLog::open(disk, dir, options.wal, founding, nonce, spawner, on_fatal)?;
    if options.postgres.is_some() {
        // The copy of a database has proven entries only.
        log.commit(log.tail().index);
        log.announce();
    }
    Ok((cluster, Arc::new(log), recovered))
}

/// The last epoch that was committed before this start.
fn last_epoch(log: &MemberLog) -> Result<Option<EpochEntry>, OpenError> {
    Ok(log.last_epoch()?.and_then(|(index, entry)| {
        let (node, _) = read_epoch(&entry.payload)?;
        Some(EpochEntry { id: log_id(index, entry.term, entry.leader)?, node })
    }))
}

impl Log for ClusterLog {
    fn head(&self) -> Head {
        self.0.log.head()
    }

    fn authority(&self) -> watch::Receiver<Option<Authority>> {
        self.0.authority.clone()
    }

    fn is_short_of_space(&self) -> bool {
        self.0.log.is_short_of_space()
    }

    fn disk_silent(&self) -> Option<Duration> {
        self.0.log.busy()
    }

    fn clocks(&self) -> Option<Clocks> {
        Some(self.read_clocks())
    }

    fn all_read(&self, format: u32) -> bool {
        self.members_read(format)
    }

    fn append(&self, expected: EventId, batch: Batch) -> AppendFuture {
        match check_batch(&batch) {
            Ok(_) => self.propose(expected, batch),
            Err(error) => AppendFuture::ready(Err(error)),
        }
    }

    fn read(&self, after: EventId, max_events: usize) -> Result<Vec<Record>, ReadError> {
        self.0.log.read(after, max_events).inspect_err(|error| self.stop_for_repair(error))
    }

    fn subscribe(&self) -> watch::Receiver<EventId> {
        self.0.log.subscribe()
    }

    fn save_snapshot(&self, at: EventId, write: SnapshotWriter) -> Result<(), SnapshotError> {
        self.0.log.save_snapshot(at, write)
    }

    fn load_snapshot(&self) -> Result<Option<(EventId, Vec<u8>)>, SnapshotError> {
        self.0.log.load_snapshot()
    }
}

/// Checks at compile time that [`super::type_config`] provides a runtime for openraft.
const _: fn() = || {
    fn is_runtime<T: openraft::AsyncRuntime>() {}
    is_runtime::<Runtime>();
};
