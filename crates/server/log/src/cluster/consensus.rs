//! The consensus thread: runs openraft, opens an epoch after each election, and gives up leadership when
//! it must.

use super::{
    backend::{Backend, Metrics},
    health::{Unfit, check_others},
    log::{
        ClusterLog, EpochEntry, EpochReason, Failover, Inner, OpenClusterError, Options, POLL_INTERVAL,
        REASON_ELECTED, REASON_PROMOTION_INTERRUPTED, lock,
    },
    proposal_queue::ProposalQueue,
    raft_storage::{RaftStorage, StateMachine},
    startup_notice::announce_start,
    transport::Network,
    type_config::{Callback, Data, Leader, TypeConfig, from_raft_index},
};
use crate::{
    Authority, Kind,
    wal::{MemberLog, Mistake, epoch_payload, read_epoch},
};
use holdfast_os::{Failpoint, Spawner, TaskHandle};
use holdfast_types::{DurationMs, Epoch, Index, NodeId, Term, limits};
use openraft::{
    Config, Raft, ServerState, SnapshotPolicy, StepDownPolicy,
    alias::WatchReceiverOf,
    async_runtime::watch::{RecvError, WatchReceiver as _},
    errors::ClientWriteError,
    metrics::RaftServerMetrics,
    raft::ClientWriteResult,
};
use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

/// How often a member of a cluster tests its disk.
const DISK_PROBE_INTERVAL: DurationMs = DurationMs::from_secs(10);
/// How long a stopping leader tries to transfer leadership.
const LEADER_TRANSFER_STOP_TIMEOUT: DurationMs = DurationMs::from_secs(1);
/// How often a member checks whether it should give up leadership.
const FITNESS_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long an unfit leader waits after no voter took over.
const UNFIT_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How many bytes of entries are read at once while looking for the last epoch.
const EPOCH_SCAN_BYTES: usize = 1 << 20;

/// Everything the consensus thread starts with.
pub(super) struct Start {
    pub(super) cluster: String,
    pub(super) log: Arc<MemberLog>,
    pub(super) machine: StateMachine,
    pub(super) network: Network,
    pub(super) options: Options,
    pub(super) gate: Arc<Mutex<ProposalQueue>>,
    pub(super) authority: watch::Sender<Option<Authority>>,
    pub(super) epochs: watch::Receiver<Option<EpochEntry>>,
    pub(super) reason: Arc<Mutex<Option<EpochReason>>>,
    pub(super) fence: watch::Receiver<Option<Epoch>>,
    /// The log these parts belong to; set once it is open.
    pub(super) weak_inner: Arc<OnceLock<Weak<Inner>>>,
}

pub(super) type Started = std::sync::mpsc::SyncSender<Result<Arc<dyn Backend>, OpenClusterError>>;

fn refuse_start(started: &Started, error: impl ToString) {
    let _gone = started.send(Err(OpenClusterError::Consensus { why: error.to_string() }));
}

impl Start {
    /// Starts consensus on its own thread, or as a task in a simulation.
    pub(super) fn begin(
        self,
        spawner: &dyn Spawner,
        started: Started,
        stopped: oneshot::Receiver<()>,
    ) -> io::Result<TaskHandle> {
        let Some(tasks) = spawner.tasks() else {
            return spawner.spawn("consensus", Box::new(move || self.run_on_thread(&started, stopped)));
        };
        let handle = tasks.spawn_loop(async move { self.run(&started, stopped).await });
        tasks.settle(|| false);
        Ok(handle)
    }

    /// Runs consensus until told to stop. It uses a single thread: a write passes through several
    /// tasks, and waking another core costs more than each task.
    fn run_on_thread(self, started: &Started, stopped: oneshot::Receiver<()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(error) => return refuse_start(started, error),
        };
        let Some(target) = self.options.postgres.clone() else {
            return holdfast_os::block_on(&runtime, self.run(started, stopped));
        };
        holdfast_os::block_on(&runtime, super::postgres::run(self, target, started, stopped));
        // Without waiting for a lookup of the database's name.
        runtime.shutdown_background();
    }

    /// Starts Raft, reports the result to `started`, and runs until `stopped` fires or consensus fails.
    async fn run(self, started: &Started, stopped: oneshot::Receiver<()>) {
        let node = self.log.node();
        let mut storage = RaftStorage::new(Arc::clone(&self.log));
        // With failover by an operator, a leader sends only entries that are durable on its own disk. After a crash
        // its log is then not shorter than the others, so it can win its election again.
        storage.durable_first = self.options.failover == Failover::Operator;

        // A fenced node neither stands for election nor sends heartbeats.
        let config = Config {
            enable_elect: self.options.failover == Failover::Automatic && self.log.fenced().is_none(),
            enable_heartbeat: self.log.fenced().is_none(),
            ..config(&self.options)
        };
        let config = match config.validate() {
            Ok(config) => Arc::new(config),
            Err(error) => return refuse_start(started, error),
        };

        let machine = self.machine.clone();
        let raft = match Raft::new(node, config, self.network.clone(), storage, machine).await {
            Ok(raft) => raft,
            Err(error) => return refuse_start(started, error),
        };

        // Sending fails if the caller no longer waits for the log to open.
        if started.send(Ok(Arc::new(raft.clone()))).is_err() {
            return;
        }

        let log = Arc::clone(&self.log);
        let steps_down_on_stop = self.options.failover == Failover::Automatic;
        let gate = Arc::clone(&self.gate);
        let (_, election_timeout_max) = self.options.election;
        let start_announcements = announce_start(raft.clone(), self.network.clone(), election_timeout_max);
        let fitness_monitor = self.watch_fitness(raft.metrics());
        let health_checks = check_others(
            raft.server_metrics(),
            |metrics| metrics.current_leader,
            Arc::clone(&self.weak_inner),
        );

        // Only `follow_authority` ends by itself, and only when consensus has stopped.
        let has_failed = tokio::select! {
            biased;
            _stopped_or_gone = stopped => false,
            () = fitness_monitor => false,
            () = start_announcements => false,
            () = health_checks => false,
            () = self.follow_authority(raft.clone()) => true,
        };

        // On an orderly stop, a leader first tries to hand its leadership to another voter.
        if steps_down_on_stop && !has_failed && log.fenced().is_none() {
            let wait = Duration::from(LEADER_TRANSFER_STOP_TIMEOUT);
            let _not_in_time = tokio::time::timeout(wait, step_down(&raft, &gate)).await;
        }
        let shutdown = raft.shutdown().await;
        if let Err(error) = &shutdown {
            tracing::error!(%error, "consensus shut down with an error");
        }

        // A request that was sent just as openraft shut down may never get a reply. Tell the callers of all such
        // requests that the outcome is unknown.
        let unanswered = lock(&gate).answer_unknown();
        unanswered.send();

        if has_failed {
            log.fail("consensus stopped unexpectedly");
        }
    }

    /// See [`FitnessMonitor::run`].
    pub(super) fn watch_fitness(&self, metrics: Metrics) -> impl Future<Output = ()> + use<> {
        let fitness = FitnessMonitor {
            metrics,
            log: Arc::clone(&self.log),
            gate: Arc::clone(&self.gate),
            has_automatic_failover: self.options.failover == Failover::Automatic,
            disk_timeout: self.options.election.1.max(limits::DISK_STALL_THRESHOLD.into()),
            ignores_hanging_disk: self.options.wal.mistake == Some(Mistake::HangingLeads),
        };
        fitness.run(Arc::clone(&self.weak_inner))
    }

    /// Keeps this node's authority, its right to append, in step with its Raft role. Returns when consensus stops.
    ///
    /// After winning an election, the node proposes an entry that opens a new epoch. It has the authority from the
    /// commit of that entry until it stops leading. See the invariant `one_authority`.
    async fn follow_authority(self, raft: Raft<TypeConfig, StateMachine>) {
        let mut metrics = raft.server_metrics();
        let mut epochs = self.epochs.clone();
        let mut fence = self.fence.clone();
        // The leadership for which this process has proposed an epoch. It is `None` after every restart.
        let mut attempted_for = None;
        // The leadership whose epoch entry is proposed, but not committed yet.
        let mut pending_for = None;
        let mut last_stood_at = None::<Instant>;
        let (election_timeout_min, election_timeout_max) = self.options.election;
        let election_pause = self.election_pause();

        // A `Mistake` is a deliberate bug, which only tests turn on.
        let skips_epoch_wait = self.options.wal.mistake == Some(Mistake::EpochNotAwaited);
        if self.options.wal.mistake == Some(Mistake::LeaderResumes) {
            self.resume_last_epoch().await;
        }

        loop {
            let current_metrics = metrics.borrow_watched().clone();
            let Some((leadership, has_no_leader)) = leadership_status(&current_metrics) else {
                return self.set_authority(None);
            };
            let last_epoch = *epochs.borrow_and_update();
            let is_fenced = self.apply_fence(&raft, last_epoch, &mut fence).await;

            // A fenced node neither leads nor stands for election.
            let leadership = leadership.filter(|_| !is_fenced);
            let has_no_leader = has_no_leader && !is_fenced;
            let has_lost_quorum = leadership.is_some() && is_cut_off(&raft, election_timeout_max * 3);

            // Starting an election discards the votes of the previous election, so elections are spaced out.
            let is_election_due =
                has_no_leader && last_stood_at.is_none_or(|stood_at| stood_at.elapsed() >= election_pause);
            if is_election_due && self.may_stand(last_epoch) {
                last_stood_at = Some(Instant::now());
                if raft.trigger().elect(true).await.is_err() {
                    return self.set_authority(None);
                }
            }

            match leadership {
                None => self.set_authority(None),
                // This leader has lost its quorum, and another node may lead already. It has no authority until a
                // majority answers again.
                Some(leader) if attempted_for == Some(leader) && has_lost_quorum => self.set_authority(None),
                // The epoch that this process has proposed is committed, so the node has the authority.
                Some(leader)
                    if skips_epoch_wait
                        || attempted_for == Some(leader)
                            && last_epoch.is_some_and(|epoch| epoch.id.leader_id == leader) =>
                {
                    let epoch = self.log.head().epoch;
                    self.set_authority(Some((Authority { epoch, term: Term::new(leader.term) }, leader)));
                }
                // Wait for the pending proposal. Proposing again could open a second epoch.
                Some(leader) if pending_for == Some(leader) => self.set_authority(None),
                // This node has just become the leader, or its last proposal was refused.
                Some(leader) => {
                    self.set_authority(None);
                    attempted_for = Some(leader);
                    match self.open_epoch(&raft, leader, last_epoch).await {
                        // The next round sees the new epoch, and sets the authority.
                        Opening::Committed => {}
                        Opening::Pending => pending_for = attempted_for,
                        Opening::Refused => {
                            if !self.wait_before_retry(&raft).await {
                                return self.set_authority(None);
                            }
                            continue;
                        }
                    }
                }
            }

            // Wait until something changes. A closed channel means that consensus has stopped.
            tokio::select! {
                biased;
                changed = role_changed(&mut metrics, current_metrics) => {
                    if changed.is_err() { return self.set_authority(None) }
                }
                changed = epochs.changed() => if changed.is_err() { return self.set_authority(None) },
                changed = fence.changed() => if changed.is_err() { return self.set_authority(None) },
                // A leader checks periodically whether it still has a quorum.
                () = tokio::time::sleep(election_timeout_min), if leadership.is_some() => {}
                // With failover by an operator, wake up to retry an election that was not won.
                () = tokio::time::sleep(election_pause), if has_no_leader && self.options.failover == Failover::Operator => {}
            }
        }
    }

    /// Holds the authority from before a restart for one election timeout, without an election. This is a deliberate
    /// mistake, for tests.
    async fn resume_last_epoch(&self) {
        let Some(opened) = *self.epochs.borrow() else { return };
        if opened.node != self.log.node() {
            return;
        }

        let leader = opened.id.leader_id;
        let authority = Authority { epoch: self.log.head().epoch, term: Term::new(leader.term) };
        self.set_authority(Some((authority, leader)));
        tokio::time::sleep(self.options.election.1).await;
    }

    /// How long this node waits for votes before it stands again. It differs between nodes, so that
    /// two candidates do not keep colliding.
    pub(super) fn election_pause(&self) -> Duration {
        let (min, max) = self.options.election;
        let span = u128::max((max - min).as_millis(), 1);
        max + Duration::from_millis((self.log.node().as_u128() % span) as u64)
    }

    /// With `Failover::Operator`, a node stands for election only if the last epoch names it, or if
    /// it led the last term in its log (an operator asked for that election). During a leadership
    /// transfer it does not stand.
    fn may_stand(&self, opened: Option<EpochEntry>) -> bool {
        self.options.failover == Failover::Operator
            && lock(&self.gate).transfer_target.is_none()
            && (self.is_named_by_last_epoch(opened) || self.led_last())
    }

    /// Whether the last epoch in this log names this node. An uncommitted epoch counts: it may be
    /// committed elsewhere, and another node may have sequenced in it.
    fn is_named_by_last_epoch(&self, opened: Option<EpochEntry>) -> bool {
        let mut named = opened.map(|opened| opened.node);
        let opened_index = opened.map_or(Index::ZERO, |opened| from_raft_index(opened.id.index));
        let head = self.log.head().index;

        // An epoch is reported before the entry after it is committed. So at most the last
        // committed entry can be an unreported epoch, and few entries are read here, however old
        // the epoch is.
        let mut from = opened_index.next().max(head);
        let until = self.log.newest().next();
        while from < until {
            let entries = self.log.entries(from, until, EPOCH_SCAN_BYTES);
            let Ok(entries) = entries.inspect_err(|error| self.log.note_damage(error)) else { return false };
            let Some((last, _)) = entries.last() else { break };
            from = last.next();
            let epochs = entries.iter().filter(|(_, entry)| entry.kind == Kind::Epoch);
            if let Some((_, entry)) = epochs.last() {
                named = read_epoch(&entry.payload).map(|(node, _)| node);
            }
        }
        named == Some(self.log.node())
    }

    /// Pauses after an entry was refused because the lease is young or leadership was lost. Returns
    /// false when consensus has stopped, which the server metrics do not show.
    async fn wait_before_retry(&self, raft: &Raft<TypeConfig, StateMachine>) -> bool {
        tokio::time::sleep(self.options.heartbeat).await;
        raft.trigger().heartbeat().await.is_ok()
    }

    /// Whether this node led the term of the last entry in its log.
    fn led_last(&self) -> bool {
        let index = self.log.newest();
        let last = self.log.entries(index, index.next(), 1).ok().and_then(|mut found| found.pop());
        last.is_some_and(|(_, entry)| entry.leader == self.log.node())
    }

    /// Whether this node is fenced. A fenced node sends no heartbeats and does not stand for election.
    async fn apply_fence(
        &self,
        raft: &Raft<TypeConfig, StateMachine>,
        opened: Option<EpochEntry>,
        fence: &mut watch::Receiver<Option<Epoch>>,
    ) -> bool {
        let has_fence = fence.borrow_and_update().is_some();
        let fenced = has_fence && self.is_fenced(opened).await;
        let config = raft.runtime_config();
        config.heartbeat(!fenced);
        config.elect(!fenced && self.options.failover == Failover::Automatic);
        config.tick(needs_ticks(&raft.server_metrics().borrow_watched()));
        fenced
    }

    /// Lifts the fence once another node has opened an epoch in a later term than any this node knew of.
    pub(super) async fn is_fenced(&self, opened: Option<EpochEntry>) -> bool {
        let epoch = self.log.head().epoch;
        let replaced = opened.is_some_and(|EpochEntry { id, node }| {
            self.log.fence_ends_with(epoch, node, Term::new(id.leader_id.term))
        });
        let mut fenced = self.log.fenced().is_some();
        if fenced && replaced {
            let log = Arc::clone(&self.log);
            match holdfast_os::blocking(move || log.lift_fence()).await {
                Ok(Ok(())) => fenced = false,
                Ok(Err(error)) => tracing::warn!(%error, "the fence of this node could not be lifted"),
                Err(error) => tracing::warn!(%error, "the fence of this node was not lifted"),
            }
        }
        fenced
    }

    pub(super) fn set_authority(&self, held: Option<(Authority, Leader)>) {
        let mut gate = lock(&self.gate);
        if gate.authority == held {
            return;
        }
        let refused = gate.set_authority(held);
        drop(gate);
        refused.send();
        self.authority.send_replace(held.map(|(authority, _)| authority));
    }

    /// Proposes the entry that opens a new epoch for `leader`, which is this node, and waits for its commit.
    ///
    /// The entry records why the leader has changed. The reason comes from an operator or from the former leader, and
    /// otherwise a default is used.
    async fn open_epoch(
        &self,
        raft: &Raft<TypeConfig, StateMachine>,
        leader: Leader,
        last_epoch: Option<EpochEntry>,
    ) -> Opening {
        Failpoint::EpochOpening.reached();
        let is_promotion =
            self.options.failover == Failover::Operator && !self.is_named_by_last_epoch(last_epoch);
        let default_reason = if is_promotion { REASON_PROMOTION_INTERRUPTED } else { REASON_ELECTED };

        // A given reason applies to one epoch only, so it is taken out of its slot. An expired reason is dropped.
        let reason = lock(&self.reason).take().filter(EpochReason::is_unexpired);
        let why = reason.as_ref().map(|reason| &reason.why[..]);
        let payload = epoch_payload(leader.node, why.unwrap_or(default_reason));
        let data = Data { code: Kind::Epoch.code(), payload };

        // The callback sends the result of the write to `reply`. An error is reduced to `is_refused`, which is true
        // if the entry has reached no log.
        let (sender, reply) = oneshot::channel();
        let callback = Callback(Box::new(move |result: ClientWriteResult<TypeConfig>| {
            let is_refused = matches!(result, Err(ClientWriteError::ForwardToLeader(_)));
            let _gone = sender.send(result.map(|_| ()).map_err(|_| is_refused));
        }) as Box<dyn FnOnce(_) + Send>);
        let written = raft.write(data).responder(callback).with_leader(leader).await;

        // The wait has a timeout, because the callback may never be called once this node has lost its leadership.
        let (_, election_timeout_max) = self.options.election;
        let reply = match written {
            Ok(()) => tokio::time::timeout(election_timeout_max * 3, reply).await,
            // The write could not be submitted. This is the same as a reply with `is_refused` set.
            Err(_) => Ok(Ok(Err(true))),
        };

        // From the outside in, the three results are those of the timeout, of the channel, and of the write.
        match reply {
            Ok(Ok(Ok(()))) => Opening::Committed,
            // The entry has reached no log, so the reason is put back for the next attempt.
            Ok(Ok(Err(true))) => {
                let mut slot = lock(&self.reason);
                if slot.is_none() {
                    *slot = reason;
                }
                Opening::Refused
            }
            // Another entry has replaced this entry, or consensus has dropped the callback.
            Ok(Ok(Err(false)) | Err(_)) => Opening::Refused,
            Err(_timed_out) => Opening::Pending,
        }
    }
}

/// The outcome of proposing an epoch.
enum Opening {
    Committed,
    /// Not committed in time. It may still be committed while this node leads.
    Pending,
    /// The proposal was refused.
    Refused,
}

/// The term this node leads, if any, and whether no leader is known; `None` when consensus has stopped.
/// The closed channel does not show that reliably, because another handle may keep it open.
fn leadership_status(metrics: &RaftServerMetrics<TypeConfig>) -> Option<(Option<Leader>, bool)> {
    let vote = &metrics.vote;
    let leads = (metrics.state == ServerState::Leader && vote.committed)
        .then_some(Leader { term: vote.leader_id.term, node: vote.leader_id.node });
    (metrics.state != ServerState::Shutdown).then_some((leads, metrics.current_leader.is_none()))
}

/// Waits until the vote, the role, the leader or the members differ from `seen`. The metrics also hold the time of the
/// leader's last message, so on a follower they change with every heartbeat.
///
/// # Errors
/// Consensus has stopped.
async fn role_changed(
    metrics: &mut WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    mut seen: RaftServerMetrics<TypeConfig>,
) -> Result<(), RecvError> {
    loop {
        metrics.changed().await?;

        let current = metrics.borrow_watched();
        seen.last_leader_contact = current.last_leader_contact;
        if *current != seen {
            return Ok(());
        }
    }
}

/// Ticks drive only heartbeats. A leader without other members needs none, and they would be most of its work at rest.
fn needs_ticks(metrics: &RaftServerMetrics<TypeConfig>) -> bool {
    metrics.state != ServerState::Leader || metrics.membership_config.nodes().nth(1).is_some()
}

/// Whether this leader has not heard from a majority for longer than `bound`.
fn is_cut_off(raft: &Raft<TypeConfig, StateMachine>, bound: Duration) -> bool {
    let acked = raft.metrics().borrow_watched().last_quorum_acked;
    let silent = acked.map(|at| openraft::Instant::elapsed(&*at));
    !is_alone(&raft.metrics()) && silent.is_some_and(|silent| silent > bound)
}

/// Whether this node is the only voter.
fn is_alone(metrics: &Metrics) -> bool {
    let metrics = metrics.borrow_watched();
    metrics.membership_config.voter_ids().all(|node| node == metrics.id)
}

/// Watches whether this member should give up leadership.
struct FitnessMonitor {
    metrics: Metrics,
    log: Arc<MemberLog>,
    gate: Arc<Mutex<ProposalQueue>>,
    /// Whether it may do so without an operator.
    has_automatic_failover: bool,
    /// How long a write to disk may take. Followers wait as long for a silent leader.
    disk_timeout: Duration,
    ignores_hanging_disk: bool,
}

impl FitnessMonitor {
    /// Monitors this node's health, and hands the leadership to another voter if this node is unfit to lead, for
    /// example because its disk hangs. Never returns.
    async fn run(mut self, weak_inner: Arc<OnceLock<Weak<Inner>>>) {
        let mut logged_unfit = Unfit::default();
        let mut last_probe_at = Instant::now();
        loop {
            tokio::time::sleep(FITNESS_CHECK_INTERVAL).await;

            // Write to the disk periodically, so that a hanging disk is noticed even while the log is idle.
            if last_probe_at.elapsed() > DISK_PROBE_INTERVAL.into() && !is_alone(&self.metrics) {
                last_probe_at = Instant::now();
                self.log.probe();
            }

            let is_leader = self.metrics.borrow_watched().state == ServerState::Leader;
            if !is_leader && self.log.hangs() {
                // This node no longer leads and its disk hangs, so it cannot learn the outcome of its pending writes.
                // Tell their callers that the outcome is unknown.
                let unanswered = lock(&self.gate).answer_unknown();
                unanswered.send();
            }

            // Only a leader with automatic failover looks for a successor.
            let may_transfer = is_leader && self.has_automatic_failover;
            let Some(inner) = weak_inner.get().and_then(Weak::upgrade).filter(|_| may_transfer) else {
                continue;
            };
            let log = ClusterLog::borrowed(inner);
            let is_disk_hanging = self.log.busy().is_some_and(|busy| busy > self.disk_timeout);
            let unfit = log.unfit().set(Unfit::DISK, is_disk_hanging && !self.ignores_hanging_disk);

            // There is nothing to do if this node is fit, or if it is the only voter.
            if unfit.is_none() || is_alone(&self.metrics) {
                logged_unfit = Unfit::default();
                if is_alone(&self.metrics) {
                    // A single voter has no successor, so it waits until the members change.
                    let _changed_or_stopped = self.metrics.changed().await;
                }
                continue;
            }

            // Warn only when the reason changes.
            if std::mem::replace(&mut logged_unfit, unfit) != unfit {
                tracing::warn!(why = %unfit, "this node is unfit to lead; looking for a new leader");
            }
            let has_transferred = log.yield_lead(unfit).await;
            if !has_transferred {
                tokio::time::sleep(UNFIT_RETRY_DELAY).await;
            }
        }
    }
}

/// Transfers leadership to the most up-to-date voter after pending writes have finished. Returns when
/// another node leads, or when there is no other voter.
async fn step_down(raft: &Raft<TypeConfig, StateMachine>, gate: &Mutex<ProposalQueue>) {
    let own = *raft.node_id();
    let others = {
        let metrics = raft.metrics().borrow_watched().clone();
        let voters: BTreeSet<NodeId> = metrics.membership_config.membership().voter_ids().collect();
        let matched = metrics.replication.into_iter().flatten();
        matched.filter(|(id, _)| *id != own && voters.contains(id)).max_by_key(|(_, at)| *at)
    };
    let Some((to, Some(_))) = others else { return };
    while lock(gate).in_flight > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if raft.trigger().transfer_leader(to).await.is_err() {
        return;
    }
    let leads = || raft.metrics().borrow_watched().current_leader == Some(own);
    while leads() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// How long after a majority's last answer openraft accepts writes, by the longest election timeout.
pub(super) fn leader_lease(election_max: Duration) -> Duration {
    election_max * 2 / 5
}

fn config(options: &Options) -> Config {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: "holdfast".into(),
        // openraft 0.10.2 considers a leader lost after its lease (the larger of the two
        // timeouts) plus one more timeout (`Engine::election_deadline`, `EngineConfig`). Two fifths of the
        // configured time each keep the total within it.
        election_timeout_min: ms(options.election.0 * 2 / 5),
        election_timeout_max: ms(leader_lease(options.election.1)),
        heartbeat_interval: ms(options.heartbeat),
        snapshot_policy: SnapshotPolicy::Never,
        max_payload_entries: limits::BATCHES_IN_FLIGHT as u64,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        removed_leader_step_down: match options.failover {
            Failover::Automatic => StepDownPolicy::After(ms(options.election.0)),
            Failover::Operator => StepDownPolicy::Never,
        },
        ..Config::default()
    }
}
