//! The core of a server: the log, its single writer, the state that readers see, and the views.
//!
//! ```text
//!   submit ──queue──▶ writer: decide a batch ──append──▶ log (one fdatasync for all that wait)
//!                        ▲   pipelined, the overlay runs ahead        │ durable, in order
//!                        └──── reset when an append failed ◀──────────┤
//!                                                     publish state ◀─┘─▶ answer ─▶ views follow
//! ```
//! Invariants: `acked_is_durable` (a command is answered only after its events are durable), and readers never see
//! uncommitted state. When the log returns *unknown*, every command that waits for it, or was decided after it, is
//! answered *unknown* too. Nothing is retried.

pub(crate) mod clock;
mod data_keys;
mod group_commit;
mod plan_changes;
pub(crate) mod snapshot;
pub(crate) mod views;

use crate::{
    command_result::{CommandResult, Guard, Responder},
    encryption::Keyring,
    heartbeats::Heartbeats,
    metrics::Metrics,
    sequencer::{BATCH_COMMANDS, Decided, Proposal, Sequencer},
};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesOrdered};
use group_commit::GroupCommit;
use holdfast_domain::{
    Actor, Command, Envelope, State, codec,
    state::{ForeignReason, PlanOrigin},
    view::Views,
};
use holdfast_log::{AppendError, Authority, Log};
use holdfast_os::Failpoint;
use holdfast_types::{DurationMs, EventId, NodeId, RequestId, Timestamp, limits, plan_lineage::PlanVersion};
use parking_lot::{Mutex, RwLock};
use snapshot::SaveSnapshotError;
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use views::RecentBatches;

/// A member that has not heard from a leader for this long answers only requests that accept stale data.
pub const STALE_AFTER: DurationMs = DurationMs::from_secs(10);
/// Writes wait this long for a hanging disk; then they are refused.
const DISK_STALL_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// How long a stopping server waits for writes in flight.
const WRITER_DRAIN: DurationMs = DurationMs::from_secs(5);
/// Commands that may wait for the sequencer; one more is answered *unavailable*.
pub const COMMAND_QUEUE: usize = 4096;
/// How long a read waits for an event it asked for.
const READ_WAIT: DurationMs = DurationMs::from_secs(10);
/// Batches in flight while the next one is collected. A batch costs as much as several commands, and commands that
/// arrive meanwhile share one sync. With 1 the slowest of 8 connections waits twice as long (`cargo bench --workspace
/// --bench values`).
const MAX_IN_FLIGHT: usize = 2;
const _: () = assert!(MAX_IN_FLIGHT <= limits::BATCHES_IN_FLIGHT / 2, "the log takes no more");
/// The answer to commands on a node that does not lead.
const NOT_LEADING: &str = "this server is not the leader";
/// Events read from the log at once during replay.
const REPLAY_PAGE: usize = 4096;

/// Why a server cannot start from its log.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log cannot be read.
    #[error("the log cannot be read")]
    Read(#[from] holdfast_log::ReadError),
    /// An event cannot be understood.
    #[error("the log has events that this release cannot read; it was written by a newer one or is damaged")]
    Decode(#[from] codec::Error),
}

/// A view did not apply a written event in time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("written at event {event}, not yet visible: the slowest view is at {at}")]
pub struct NotVisible {
    /// The event that was waited for.
    pub event: EventId,
    /// The last event that the slowest view has applied.
    pub at: EventId,
}

type Waiting = (Proposal, Responder);

struct CoreState {
    log: Arc<dyn Log>,
    clock: Arc<dyn holdfast_os::Clock>,
    random: Arc<dyn holdfast_os::Random>,
    queue: mpsc::Sender<Waiting>,
    state: RwLock<Arc<State>>,
    applied: watch::Sender<EventId>,
    /// See [`Core::relevant_changes`].
    relevant_changes: watch::Sender<EventId>,
    plan_changes: plan_changes::PlanChanges,
    recent_batches: RecentBatches,
    views: Mutex<Views>,
    views_head: watch::Sender<EventId>,
    heartbeats: Heartbeats,
    /// The cluster id; not set where only the first event of the log has it.
    cluster_id: OnceLock<String>,
    /// Encrypts and decrypts secrets; not set where nothing is encrypted.
    keyring: OnceLock<Keyring>,
    /// Why the last snapshot failed.
    snapshot_error: Mutex<Option<String>>,
    /// The size of the last snapshot.
    snapshot_bytes: AtomicU64,
    /// Advances time while the clocks are behind the newest event.
    log_clock: Mutex<clock::LogClock>,
    /// The last authority under which the wait for a majority's clocks timed out.
    clock_wait_timed_out_for: Mutex<Option<Authority>>,
    /// The log has returned *unknown* once.
    in_doubt: AtomicBool,
    /// The log had no space for the last batch.
    storage_full: AtomicBool,
    /// Held while views are rebuilt.
    rebuilding: Arc<tokio::sync::Mutex<()>>,
    metrics: Arc<Metrics>,
}

/// A cheap handle to the core of a server.
#[derive(Clone)]
pub struct Core(Arc<CoreState>);

/// The background half of a [`Core`]: the writer and the task that updates the views.
pub struct Driver {
    core: Core,
    queue: mpsc::Receiver<Waiting>,
    /// The authority under which it decided last.
    last_authority: Option<Authority>,
    /// The event of the last snapshot.
    last_snapshot_event: EventId,
    /// The task that writes the last snapshot.
    snapshot_task: Option<tokio::task::JoinHandle<Result<EventId, SaveSnapshotError>>>,
}

impl Core {
    /// Loads the newest snapshot and replays the rest of the log. Returns the core and the driver that runs its writer.
    ///
    /// # Errors
    /// The log cannot be read or decoded completely.
    pub fn open(
        log: Arc<dyn Log>,
        clock: Arc<dyn holdfast_os::Clock>,
        random: Arc<dyn holdfast_os::Random>,
    ) -> Result<(Self, Driver), StartError> {
        // Read the head only once. The log may grow meanwhile, and the state and the views must end at the same event.
        let head = log.head().event;
        let snapshot::Snapshot { mut state, views, bytes } = snapshot::load(log.as_ref(), head);

        // If the snapshot has no views, replay the whole log to rebuild them. The state then skips the events that it
        // already contains.
        let state_head = state.head;
        let replay_from = if views.is_some() { state_head } else { EventId::ZERO };
        let mut views = views.unwrap_or_default();
        replay(log.as_ref(), replay_from, head, |page| {
            for envelope in page {
                if envelope.id > state_head {
                    state.apply(envelope);
                }
            }
            views.apply_all(page);
        })?;

        let (queue_sender, queue_receiver) = mpsc::channel(COMMAND_QUEUE);
        let shared = CoreState {
            heartbeats: Heartbeats::new(clock.now().max(state.at)),
            cluster_id: OnceLock::new(),
            keyring: OnceLock::new(),
            log,
            clock,
            random,
            queue: queue_sender,
            state: RwLock::new(Arc::new(state)),
            applied: watch::Sender::new(head),
            relevant_changes: watch::Sender::new(head),
            plan_changes: Default::default(),
            recent_batches: RecentBatches::default(),
            views: Mutex::new(views),
            views_head: watch::Sender::new(head),
            snapshot_error: Mutex::new(None),
            snapshot_bytes: AtomicU64::new(bytes),
            log_clock: Mutex::default(),
            clock_wait_timed_out_for: Mutex::default(),
            in_doubt: AtomicBool::new(false),
            storage_full: AtomicBool::new(false),
            rebuilding: Arc::default(),
            metrics: Arc::default(),
        };

        let core = Self(Arc::new(shared));
        let driver = Driver {
            core: core.clone(),
            queue: queue_receiver,
            last_authority: None,
            last_snapshot_event: replay_from,
            snapshot_task: None,
        };
        Ok((core, driver))
    }

    /// Submits a command and returns its result once that is durable.
    pub async fn submit(
        &self,
        command: Command,
        actor: Actor,
        request: Option<(RequestId, [u8; 32])>,
    ) -> CommandResult {
        self.propose(Proposal { command, actor, judged: None, request, cause: None }).await
    }

    /// Submits a proposal; reconcilers set its cause.
    pub async fn propose(&self, proposal: Proposal) -> CommandResult {
        self.propose_with(proposal, None).await
    }

    /// Submits a proposal and keeps `guard` alive until the log has answered, even if the caller is gone.
    pub async fn propose_with(&self, proposal: Proposal, guard: Option<Guard>) -> CommandResult {
        if let Some(why) = self.disk_hangs(DISK_STALL_TIMEOUT) {
            let answer = CommandResult::Unavailable { storage_full: false, why };
            self.0.metrics.count_answer(&answer);
            return answer;
        }

        let (responder, response) = Responder::new(guard);
        let sent = self.0.queue.try_send((proposal, responder)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => "the command queue is full",
            mpsc::error::TrySendError::Closed(_) => "the server is stopping",
        });

        let answer = match sent {
            Ok(()) => match response.await {
                // The writer has counted it already.
                Ok(answer) => return answer,
                Err(_) => CommandResult::Unknown { why: "the server stopped".to_owned() },
            },
            Err(why) => CommandResult::Unavailable { storage_full: false, why: why.to_owned() },
        };
        self.0.metrics.count_answer(&answer);
        answer
    }

    fn respond(&self, responder: Responder, answer: CommandResult) {
        self.0.metrics.count_answer(&answer);
        responder.respond(answer);
    }

    /// The current durable state.
    pub fn state(&self) -> Arc<State> {
        self.0.state.read().clone()
    }

    /// The event that [`Core::state`] includes.
    pub fn applied(&self) -> watch::Receiver<EventId> {
        self.0.applied.subscribe()
    }

    /// The last event that changed what reconcilers look at: see [`State::is_reshaped_from`].
    pub fn relevant_changes(&self) -> watch::Receiver<EventId> {
        self.0.relevant_changes.subscribe()
    }

    /// The last event that all healthy views have applied.
    pub fn viewed(&self) -> watch::Receiver<EventId> {
        self.0.views_head.subscribe()
    }

    /// The last event that the state and all healthy views have applied.
    pub fn readable(&self) -> EventId {
        (*self.0.applied.borrow()).min(*self.0.views_head.borrow())
    }

    /// Waits, with a timeout, until the state and the views have applied `event`.
    ///
    /// # Errors
    /// The timeout passed.
    pub async fn wait_for(&self, event: EventId) -> Result<(), NotVisible> {
        let mut applied = self.applied();
        let mut viewed = self.viewed();
        let is_visible = async {
            applied.wait_for(|head| *head >= event).await.is_ok()
                && viewed.wait_for(|head| *head >= event).await.is_ok()
        };

        match tokio::time::timeout(READ_WAIT.into(), is_visible).await {
            Ok(true) => Ok(()),
            _ => Err(NotVisible { event, at: self.readable() }),
        }
    }

    /// Reads the views under their lock. Keep it short: updates wait.
    pub fn with_views<R>(&self, read: impl FnOnce(&Views) -> R) -> R {
        read(&self.0.views.lock())
    }

    /// Decoded events after a cursor.
    ///
    /// # Errors
    /// The log cannot be read or decoded.
    pub fn events(&self, after: EventId, limit: usize) -> Result<Vec<Envelope>, StartError> {
        let records = self.0.log.read(after, limit.min(limits::PAGE_ROWS))?;
        records.iter().map(|record| Ok(codec::decode(record.id, record.epoch, &record.bytes)?)).collect()
    }

    /// The durable head of the log.
    pub fn head(&self) -> holdfast_log::Head {
        self.0.log.head()
    }

    /// The heartbeats of nodes.
    pub fn heartbeats(&self) -> &Heartbeats {
        &self.0.heartbeats
    }

    /// Monotonic time, for ages and timeouts in memory: [`holdfast_os::Clock::steady`].
    pub fn steady(&self) -> Timestamp {
        self.0.clock.steady()
    }

    /// The time for recording heartbeats and computing their age. Ages do not change when a clock is set.
    pub fn heartbeat_time(&self) -> Timestamp {
        let now = self.now();
        self.heartbeats().keep_ages(now, self.steady());
        now
    }

    /// The heartbeats of nodes, and the time to compare them with.
    pub fn observed(&self) -> (holdfast_domain::plan::Observed, Timestamp) {
        let now = self.heartbeat_time();
        (self.heartbeats().snapshot(), now)
    }

    /// The random number generator.
    pub fn random(&self) -> &dyn holdfast_os::Random {
        self.0.random.as_ref()
    }

    /// Sets the cluster id. A restored or recovered log has another id than the one in its first event.
    pub fn set_cluster_id(&self, identity: &str) {
        let _once = self.0.cluster_id.set(identity.to_owned());
    }

    /// The cluster id; plans are named after it.
    pub fn cluster_id(&self) -> String {
        self.0.cluster_id.get().cloned().unwrap_or_else(|| self.state().cluster.clone())
    }

    /// Whether a plan is newer than `state` only because `state` is behind the log.
    pub fn is_state_behind(&self, state: &State, held: &PlanVersion) -> bool {
        let log_generation = state.generation_of(self.head().event);
        let origin = state.plan_origin(&self.cluster_id(), held);
        origin == PlanOrigin::Foreign(ForeignReason::Ahead) && held.generation <= log_generation
    }

    /// Why nothing may be sent to a node: it holds a plan that this log never made, because the log was restored from
    /// an older backup or belongs to another cluster. Only the leader answers this; a former leader has stale
    /// heartbeats.
    pub fn foreign_plan_error(&self, node: NodeId) -> Option<String> {
        if !self.leads() {
            return None;
        }

        let state = self.state();
        let identity = self.cluster_id();
        let log_ref = crate::heartbeats::LogRef { state: &state, identity: &identity };
        let foreign = self.heartbeats().foreign_plan(node, log_ref)?;
        Some(format!("node {node}: {foreign}; {}", crate::heartbeats::HINT))
    }

    /// Whether the log has returned *unknown* in this process. Then a missing request result proves nothing.
    pub fn in_doubt(&self) -> bool {
        self.0.in_doubt.load(Ordering::SeqCst)
    }

    /// The writer's counters.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.0.metrics
    }

    /// Whether the writer accepts commands.
    pub fn is_open(&self) -> bool {
        !self.0.queue.is_closed()
    }

    /// Commands in the queue.
    pub fn queued(&self) -> usize {
        COMMAND_QUEUE - self.0.queue.capacity()
    }

    /// Whether the log had no space for the last batch.
    pub fn is_full(&self) -> bool {
        self.0.storage_full.load(Ordering::SeqCst)
    }

    /// Why the log's disk counts as hanging: it has not answered for longer than `bound`.
    pub fn disk_hangs(&self, bound: holdfast_types::DurationMs) -> Option<String> {
        let silence = self.0.log.disk_silent()?;
        if silence <= std::time::Duration::from(bound) {
            return None;
        }
        Some(format!("the disk of this server's log has not answered for {} s", silence.as_secs()))
    }

    /// Why the last snapshot failed.
    pub fn snapshot_trouble(&self) -> Option<String> {
        self.0.snapshot_error.lock().clone()
    }

    /// The current authority, if this node has it: see [`Log::authority`].
    pub fn authority(&self) -> watch::Receiver<Option<Authority>> {
        self.0.log.authority()
    }

    /// Whether this node is the leader.
    pub fn leads(&self) -> bool {
        self.0.log.authority().borrow().is_some()
    }

    /// The URL of the console, if it has a host name.
    pub fn console_url(&self) -> Option<String> {
        let state = self.state();
        let host = state.certificates.console.as_ref()?.exact()?;
        let (observed, _) = self.observed();
        Some(holdfast_domain::routes::ports::EdgePorts::known(&state, &observed).url(&host))
    }

    /// Runs `work` whenever this node leads, and `after` when it has ended; returns when the log is closed.
    pub async fn while_leading<W: Future<Output = ()>>(&self, work: impl Fn() -> W, after: impl Fn()) {
        let mut authority = self.authority();
        loop {
            let Ok(current) = authority.wait_for(Option::is_some).await.map(|current| *current) else {
                return;
            };

            let leadership_lost = async {
                if authority.wait_for(|latest| *latest != current).await.is_err() {
                    // The sender is gone, so the value is final.
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = work() => {}
                () = leadership_lost => {}
            }
            after();
        }
    }

    fn publish(&self, state: State) {
        let head = state.head;
        let state = Arc::new(state);
        let before = {
            let mut current = self.0.state.write();
            std::mem::replace(&mut *current, state.clone())
        };

        self.0.applied.send_replace(head);
        self.0.plan_changes.publish(&before, &state);
        if state.is_reshaped_from(&before) {
            self.0.relevant_changes.send_replace(head);
        }
    }
}

fn replay(
    log: &dyn Log,
    mut after: EventId,
    until: EventId,
    mut apply_page: impl FnMut(&[Envelope]),
) -> Result<(), StartError> {
    while after < until {
        let remaining = until.get() - after.get();
        let records = log.read(after, remaining.min(REPLAY_PAGE as u64) as usize)?;
        let page = records
            .iter()
            .map(|record| codec::decode(record.id, record.epoch, &record.bytes))
            .collect::<Result<Vec<_>, _>>()?;

        apply_page(&page);
        if let Some(last) = records.last() {
            after = last.id;
        }
    }
    Ok(())
}

/// A batch that is being written, and its callers.
struct InFlight {
    state: State,
    envelopes: Vec<Envelope>,
    answers: Vec<(CommandResult, Responder)>,
}

impl Driver {
    /// Decides, writes, publishes and answers commands until shutdown, then finishes what is in flight.
    pub fn run(mut self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let views_task = holdfast_os::spawn(views::follow(self.core.clone(), shutdown.clone()));
            let clock_task = holdfast_os::spawn(clock::watch(self.core.clone()));
            let mut authority = self.core.0.log.authority();
            let mut waiting: Vec<Waiting> = Vec::new();

            loop {
                let current = *authority.borrow_and_update();
                if let Err(error) = self.catch_up() {
                    tracing::error!(%error, "cannot apply the log to the state");
                    break;
                }
                // If catching up replayed many events, save a snapshot so that the next start need not repeat that.
                self.snapshot_if_due();

                let keep_running = match current {
                    Some(current) => self.lead(current, &mut authority, &mut waiting, &shutdown).await,
                    None => self.follow(&mut authority, &mut waiting, &shutdown).await,
                };
                if !keep_running {
                    break;
                }
            }

            // Refuse the remaining commands, so that their senders know that they were not executed.
            self.queue.close();
            while let Ok(command) = self.queue.try_recv() {
                waiting.push(command);
            }
            self.refuse_as_not_leading(&mut waiting);
            drop(self.queue);

            // The tasks are awaited, so that nothing uses the log after this returns.
            for task in [views_task, clock_task] {
                task.abort();
                let _aborted = task.await;
            }
        })
    }

    /// Decides commands and appends their events to the log, for as long as this node leads.
    ///
    /// Returns true when the leadership ends or an append fails, and false on shutdown. Uncommitted state is discarded.
    async fn lead(
        &mut self,
        current: Authority,
        authority: &mut watch::Receiver<Option<Authority>>,
        waiting: &mut Vec<Waiting>,
        shutdown: &CancellationToken,
    ) -> bool {
        if self.last_authority != Some(current) {
            self.last_authority = Some(current);
            self.begin_leadership(current).await;
        }

        let mut sequencer = Sequencer::new(self.core.state().as_ref().clone(), current.epoch);
        let mut in_flight = FuturesOrdered::new();
        let mut drain_deadline = std::pin::pin!(drain_timeout(shutdown));
        let mut group_commit = GroupCommit::new();
        // `is_stopping` is set when a batch fails or the authority changes. The batches in flight are then
        // finished, and no new ones are started.
        let mut is_stopping = false;
        let mut has_failed = false;
        let mut is_authority_final = false;

        loop {
            if is_stopping && in_flight.is_empty() {
                return true;
            }

            // Without authority nothing new is started, and waiting commands are refused at once.
            let has_lost_authority = is_stopping && authority.borrow().is_none();
            if has_lost_authority {
                self.refuse_as_not_leading(waiting);
            }

            // Refuse the waiting commands if the disk is nearly full, including any left from an earlier leadership.
            if !waiting.is_empty() && self.core.0.log.is_short_of_space() {
                self.core.0.storage_full.store(true, Ordering::SeqCst);
                self.refuse_for_lack_of_space(waiting);
            }

            // Start as many batches as are ready and may be in flight.
            let is_shutting_down = shutdown.is_cancelled();
            while !is_stopping
                && in_flight.len() < MAX_IN_FLIGHT
                && group_commit.is_ready(waiting.len(), is_shutting_down)
            {
                let (decided, responders) = self.decide(&mut sequencer, waiting);
                in_flight.push_back(self.append(decided, responders));
            }

            let is_accepting = !is_stopping && in_flight.len() < MAX_IN_FLIGHT && !is_shutting_down;
            tokio::select! {
                biased;

                Some((result, batch)) = in_flight.next(), if !in_flight.is_empty() => {
                    group_commit.record_answered(batch.answers.len());
                    if self.finish_batch(result, batch, has_failed).is_err() {
                        has_failed = true;
                        is_stopping = true;
                    }
                    self.snapshot_if_due();
                }

                changed = authority.changed(), if !is_stopping && !is_authority_final => match changed {
                    Ok(()) => is_stopping = true,
                    // The sender is gone, so the authority cannot change any more. Keep leading if we still have it.
                    Err(_) if authority.borrow().is_some() => is_authority_final = true,
                    Err(_) => is_stopping = true,
                },

                // Without authority, commands are received only to be refused.
                count = self.queue.recv_many(waiting, BATCH_COMMANDS), if has_lost_authority || is_accepting => {
                    let is_queue_closed = count == 0;
                    if is_queue_closed {
                        return false;
                    }
                }

                () = group_commit.timeout(), if is_accepting && !waiting.is_empty() => {}

                // On shutdown, return once every command is answered. Commands that still wait are decided first.
                () = shutdown.cancelled(), if in_flight.is_empty() => {
                    if waiting.is_empty() {
                        return false;
                    }
                }

                () = &mut drain_deadline, if !in_flight.is_empty() => {
                    // Dropping the batches tells their senders that the outcome is unknown.
                    tracing::warn!(batches = in_flight.len(), "the log does not respond; stopping without it");
                    return false;
                }
            }
        }
    }

    /// Prepares for the first decision under a new authority.
    async fn begin_leadership(&self, authority: Authority) {
        if !self.core.wait_for_clocks().await {
            tracing::warn!("too few clocks of other members are known; using only this member's clock");
        }
        tracing::info!(epoch = %authority.epoch, "this member is the leader now");
        self.core.0.metrics.leads_begun.fetch_add(1, Ordering::Relaxed);

        // The log was read up to this authority, so results that were unknown are known now.
        self.core.0.in_doubt.store(false, Ordering::SeqCst);
        // Nodes sent their heartbeats to the previous leader.
        self.core.heartbeats().reset(self.core.now());
    }

    /// Follows the log of the leader and refuses commands until this node leads. Returns false on shutdown.
    async fn follow(
        &mut self,
        authority: &mut watch::Receiver<Option<Authority>>,
        waiting: &mut Vec<Waiting>,
        shutdown: &CancellationToken,
    ) -> bool {
        let mut durable = self.core.0.log.subscribe();
        // Catch up at once, because the log may have grown since the state was last updated.
        durable.mark_changed();

        loop {
            self.refuse_as_not_leading(waiting);
            tokio::select! {
                biased;
                changed = authority.changed() => return changed.is_ok(),
                changed = durable.changed() => {
                    if changed.is_err() {
                        return false;
                    }
                    if let Err(error) = self.catch_up() {
                        tracing::error!(%error, "cannot apply the log to the state");
                        return false;
                    }
                    self.snapshot_if_due();
                }
                count = self.queue.recv_many(waiting, BATCH_COMMANDS) => {
                    let is_queue_closed = count == 0;
                    if is_queue_closed {
                        return false;
                    }
                }
                () = shutdown.cancelled() => return false,
            }
        }
    }

    /// Applies everything that is committed to the state.
    fn catch_up(&self) -> Result<(), StartError> {
        let head = self.core.head().event;
        if self.core.state().head >= head {
            return Ok(());
        }

        let mut state = self.core.state().as_ref().clone();
        replay(self.core.0.log.as_ref(), state.head, head, |page| {
            page.iter().for_each(|event| state.apply(event))
        })?;
        self.core.publish(state);
        Ok(())
    }

    fn decide(&self, sequencer: &mut Sequencer, waiting: &mut Vec<Waiting>) -> (Decided, Vec<Responder>) {
        let proposals = waiting.iter().map(|(proposal, _)| proposal);
        let now = self.core.now_after(sequencer.time());
        let decided = sequencer.decide(proposals, now, || self.core.0.random.u128());

        // Commands that did not fit into the batch keep waiting.
        let responders = waiting.drain(..decided.answers.len()).map(|(_, responder)| responder).collect();
        (decided, responders)
    }

    /// Starts appending a batch to the log. The returned future gives the result, and the batch to finish with it.
    ///
    /// A batch without events writes nothing. It still queues behind earlier batches, since its answers depend on them.
    fn append(
        &self,
        decided: Decided,
        responders: Vec<Responder>,
    ) -> impl Future<Output = (Result<(), AppendError>, InFlight)> + use<> {
        // Tests can stop the server at the failpoints, but only in a batch that contains a client's request.
        let has_request = decided.envelopes.iter().any(|envelope| envelope.request.is_some());
        if has_request {
            Failpoint::WriteDecided.reached();
        }

        let pending_append = if decided.batch.events.is_empty() {
            None
        } else {
            Some(self.core.0.log.append(decided.expected_head, decided.batch))
        };
        let answers = decided.answers.into_iter().zip(responders).collect();
        let batch = InFlight { state: decided.state, envelopes: decided.envelopes, answers };
        let started = Instant::now();
        let metrics = self.core.0.metrics.clone();

        async move {
            let mut result = Ok(());
            if let Some(pending_append) = pending_append {
                result = pending_append.await.map(drop);
                metrics.count_append(started.elapsed(), &result);
            }
            if has_request && result.is_ok() {
                Failpoint::WriteDurable.reached();
            }
            (result, batch)
        }
    }

    /// Publishes and answers one batch. After an error the uncommitted state must be discarded.
    fn finish_batch(
        &self,
        result: Result<(), AppendError>,
        batch: InFlight,
        follows_failed_batch: bool,
    ) -> Result<(), AppendError> {
        // A batch that depends on a failed one must not be published, even if it wrote nothing: another node may have
        // written different events with the same ids.
        let is_durable = !follows_failed_batch && batch.state.head <= self.core.head().event;
        let error = match result {
            Ok(()) if is_durable => {
                self.commit_batch(batch);
                return Ok(());
            }
            Ok(()) => AppendError::HeadMoved { head: self.core.head().event },
            Err(error) => error,
        };

        self.fail_batch(batch, &error);
        Err(error)
    }

    /// Makes a durable batch visible to readers, and then answers its callers.
    fn commit_batch(&self, batch: InFlight) {
        let has_events = batch.state.head > self.core.state().head;
        if has_events {
            self.core.0.storage_full.store(false, Ordering::SeqCst);
            self.core.0.recent_batches.keep(batch.envelopes);
            self.core.publish(batch.state);
        }

        for (answer, responder) in batch.answers {
            self.core.respond(responder, answer);
        }
    }

    /// Answers the callers of a batch that the log did not confirm.
    fn fail_batch(&self, batch: InFlight, error: &AppendError) {
        tracing::error!(%error, commands = batch.answers.len(), "a batch was not confirmed by the log");
        if *error == AppendError::Unknown {
            self.core.0.in_doubt.store(true, Ordering::SeqCst);
        }
        let storage_full = *error == AppendError::NoSpace;
        if storage_full {
            self.core.0.storage_full.store(true, Ordering::SeqCst);
        }

        // Batches after an unknown one were decided on it and are unknown too.
        let answer = if self.core.in_doubt() {
            CommandResult::Unknown { why: error.to_string() }
        } else {
            CommandResult::Unavailable { storage_full, why: error.to_string() }
        };
        for (_, responder) in batch.answers {
            self.core.respond(responder, answer.clone());
        }
    }

    /// Starts a snapshot in the background when enough events were written since the last.
    fn snapshot_if_due(&mut self) {
        let head = self.core.state().head;
        let is_writing = self.snapshot_task.as_ref().is_some_and(|task| !task.is_finished());
        if is_writing || head < self.last_snapshot_event.plus(self.core.snapshot_interval()) {
            return;
        }

        self.last_snapshot_event = head;
        let core = self.core.clone();
        self.snapshot_task = Some(tokio::task::spawn_blocking(move || core.save_snapshot()));
    }

    fn refuse_as_not_leading(&self, waiting: &mut Vec<Waiting>) {
        let storage_full = false;
        self.refuse_all(waiting, storage_full, NOT_LEADING);
    }

    fn refuse_for_lack_of_space(&self, waiting: &mut Vec<Waiting>) {
        let storage_full = true;
        self.refuse_all(waiting, storage_full, &AppendError::NoSpace.to_string());
    }

    /// Tells the senders of all waiting commands that their commands were not executed.
    fn refuse_all(&self, waiting: &mut Vec<Waiting>, storage_full: bool, why: &str) {
        for (_, responder) in waiting.drain(..) {
            self.core.respond(responder, CommandResult::Unavailable { storage_full, why: why.to_owned() });
        }
    }
}

/// Completes when the time for finishing after a shutdown is over.
async fn drain_timeout(shutdown: &CancellationToken) {
    shutdown.cancelled().await;
    tokio::time::sleep(WRITER_DRAIN.into()).await;
}
