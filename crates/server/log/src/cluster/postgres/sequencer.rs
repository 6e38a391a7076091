//! The loop of a member: copies proven entries, takes over from a silent leader, and writes while it leads.

use super::{
    copy::{store_locally, store_locally_then},
    session::{Contents, DatabaseError, Guard, Mark, Session},
    target::Target,
};
use crate::{
    AppendError, Authority, Head, Kind,
    cluster::{
        ClusterLog, Failover, Position, TransportError, Unfit,
        backend::{Backend, Change, Metrics},
        consensus::{Start, Started},
        health::check_others,
        log::{EpochReason, REASON_ELECTED, REASON_PROMOTION_INTERRUPTED, lock},
        proposal_queue::{PendingAnswers, ProposalQueue},
        transport::{self, Message},
        type_config::{Candidate, Leader, Member, TypeConfig, decode_members, encode_members, log_id},
        wire::TransferAnswer,
    },
    wal::{ExportedEntry, MemberLog, Mistake, RawEntry, epoch_payload},
};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use holdfast_os::Failpoint;
use holdfast_types::{Index, NodeId, Term};
use openraft::{
    Membership, RaftMetrics, ServerState, StoredMembership,
    alias::WatchSenderOf,
    async_runtime::watch::{Watch as _, WatchReceiver as _, WatchSender as _},
    metrics::SerdeInstant,
};
use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    net::IpAddr,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::{Instant, sleep, sleep_until, timeout},
};

/// A statement gets three election timeouts, within these bounds. That is less than the default lease of a node: a
/// leader steps down before it could take the silence of the database for that of nodes.
const STATEMENT_TIMEOUT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));
/// How often a leader reads the settings of the database.
const INSPECT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an error that needs an operator.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// How often the names of the hosts are resolved.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);

/// The database, as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseStatus {
    pub target: Target,
    /// The database's `synchronous_standby_names`; none until it has answered.
    pub standbys: Option<String>,
    /// Why this member cannot use it.
    pub error: Option<DatabaseError>,
    /// The addresses of all its hosts.
    pub addresses: BTreeSet<IpAddr>,
}

impl DatabaseStatus {
    /// Whether commits wait for a standby that is named. `*` also matches a tool that only archives.
    pub fn has_synchronous_standby(&self) -> bool {
        self.standbys.as_ref().is_some_and(|names| !names.trim().is_empty() && !names.contains('*'))
    }
}

/// The handle of the loop.
#[derive(Clone)]
pub(in crate::cluster) struct Postgres(Arc<SequencerState>);

pub(in crate::cluster) struct SequencerState {
    target: Target,
    cluster: String,
    timeout: Duration,
    metrics: WatchSenderOf<TypeConfig, RaftMetrics<TypeConfig>>,
    /// While this member leads: when its last clean write was sent, and the last entry then.
    confirmed: watch::Sender<Option<(Instant, Mark)>>,
    log: Arc<MemberLog>,
    inbox: Mutex<Inbox>,
    wake: Notify,
    health: Mutex<DatabaseHealth>,
}

/// Requests to the loop.
#[derive(Default)]
struct Inbox {
    wants_heartbeat: bool,
    wants_lead: bool,
    announced: Option<(Mark, NodeId)>,
    change: Option<(Change, oneshot::Sender<Result<Index, String>>)>,
}

#[derive(Default)]
struct DatabaseHealth {
    standbys: Option<String>,
    read_error: Option<DatabaseError>,
    /// Reads may work while writes do not. It counts until a leader is confirmed.
    write_error: Option<(Instant, DatabaseError)>,
    resolved: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The address that the database reports, which differs behind a pooler.
    reported: Option<IpAddr>,
}

impl Postgres {
    pub(in crate::cluster) fn read_error(&self) -> Option<DatabaseError> {
        lock(&self.0.health).read_error.clone()
    }

    fn ask(&self, request: impl FnOnce(&mut Inbox)) {
        request(&mut lock(&self.0.inbox));
        self.0.wake.notify_one();
    }

    fn report(&self, change: impl FnOnce(&mut RaftMetrics<TypeConfig>)) {
        self.0.metrics.send_if_modified(|metrics| {
            change(metrics);
            true
        });
    }

    fn guard(&self) -> Guard<'_> {
        Guard { cluster: &self.0.cluster, is_open: true }
    }

    /// What the database has, if it is this cluster's and has `own`.
    async fn inspect(&self, session: &Session, own: Head) -> Result<Contents, DatabaseError> {
        let contents = session.inspect(own.into()).await?;
        contents.check_cluster(&self.0.cluster)?;
        let mut seen = lock(&self.0.health);
        seen.standbys = Some(contents.standbys.clone());
        seen.reported = contents.address;
        contents.check_history(own)?;
        let why = "the log is being moved; finish that on every server: holdfast log copy --to URL";
        if contents.is_open { Ok(contents) } else { Err(DatabaseError::Unavailable(why.into())) }
    }

    /// Keeps the addresses of the hosts current. Never returns.
    async fn resolve(&self) {
        loop {
            for (name, port) in
                self.0.target.endpoints().into_iter().flatten().filter_map(|endpoint| endpoint.address)
            {
                if let Ok(Ok(addresses)) =
                    timeout(self.0.timeout, tokio::net::lookup_host((name.clone(), port))).await
                {
                    lock(&self.0.health)
                        .resolved
                        .insert(name, addresses.map(|address| address.ip()).collect());
                }
            }
            sleep(RESOLVE_INTERVAL).await;
        }
    }
}

#[async_trait]
impl Backend for Postgres {
    fn metrics(&self) -> Metrics {
        self.0.metrics.subscribe()
    }

    fn propose(&self, _: &Arc<Mutex<ProposalQueue>>) {
        self.0.wake.notify_one();
    }

    async fn confirm(&self) -> Result<(), String> {
        let requested_at = Instant::now();
        let mut confirmed = self.0.confirmed.subscribe();
        self.ask(|inbox| inbox.wants_heartbeat = true);
        let confirmed = confirmed
            .wait_for(|last| last.is_none_or(|(sent, _)| sent >= requested_at))
            .await
            .map(|last| *last);
        let (_, mark) = confirmed.ok().flatten().ok_or("this member is not the leader")?;
        // Other members may show the entry already.
        self.0
            .log
            .durable()
            .wait_for(|durable| *durable >= mark.index)
            .await
            .map_err(|_| "the log has stopped")?;
        self.0.log.commit(mark.index);
        self.0.log.announce();
        Ok(())
    }

    async fn elect(&self) -> Result<(), String> {
        self.ask(|inbox| inbox.wants_lead = true);
        Ok(())
    }

    async fn change_members(&self, change: Change) -> Result<Index, String> {
        self.0.confirmed.borrow().ok_or("this member is not the leader")?;
        let (sender, result) = oneshot::channel();
        self.ask(|inbox| inbox.change = Some((change, sender)));
        result.await.map_err(|_| "the change was interrupted, and can be repeated")?
    }

    async fn receive(
        &self,
        _: &ClusterLog,
        kind: Message,
        sender: NodeId,
        body: &[u8],
    ) -> Result<Bytes, TransportError> {
        let log = &self.0.log;
        match kind {
            Message::Proven => {
                let mark: Mark = transport::content(body)?;
                // If this member still leads, its next write shows that it was replaced.
                self.ask(|inbox| (inbox.announced, inbox.wants_heartbeat) = (Some((mark, sender)), true));
                let mut durable = log.durable();
                let _late = timeout(self.0.timeout, durable.wait_for(|at| *at >= mark.index)).await.is_err();
                Ok(transport::answer(log, &log.tail().index))
            }
            Message::Transfer => {
                self.ask(|inbox| inbox.wants_lead = true);
                Ok(transport::answer(log, &TransferAnswer::Ok(())))
            }
            _ => Err(TransportError::Refused("this member's log is on PostgreSQL".into())),
        }
    }
}

impl ClusterLog {
    pub(in crate::cluster) fn postgres(&self) -> Option<&Postgres> {
        (&*self.0.backend as &dyn Any).downcast_ref()
    }

    /// The state of the database; none for the embedded log.
    pub fn database(&self) -> Option<DatabaseStatus> {
        let Postgres(shared) = self.postgres()?;
        let contact = self.since_leader_contact();
        let seen = lock(&shared.health);
        let write_error =
            seen.write_error.clone().filter(|(at, _)| contact.is_none_or(|ago| ago > at.elapsed()));
        let mut addresses: BTreeSet<IpAddr> = seen.resolved.values().flatten().copied().collect();
        if addresses.iter().all(IpAddr::is_loopback) {
            addresses.extend(seen.reported);
        }
        let error = seen.read_error.clone().or(write_error.map(|(_, error)| error));
        Some(DatabaseStatus {
            target: shared.target.clone(),
            standbys: seen.standbys.clone(),
            error,
            addresses,
        })
    }

    /// Appends the entries of this member's copy that a database lacks which went back. Returns the end of the copy.
    /// It continues where an earlier call has stopped.
    ///
    /// # Errors
    /// The database is unavailable, or has other entries in their place.
    pub async fn restore_tail(&self) -> Result<Head, super::CopyError> {
        let postgres =
            self.postgres().ok_or(super::CopyError::Refused("the log is not on PostgreSQL".into()))?;
        super::copy::restore_tail(&self.0.log, &postgres.0.target, postgres.guard()).await
    }
}

/// Runs a member until it is stopped. It starts without the database, but not with one that needs an operator.
pub(in crate::cluster) async fn run(
    start: Start,
    target: Target,
    started: &Started,
    stopped: oneshot::Receiver<()>,
) {
    let shared = SequencerState {
        target,
        cluster: start.cluster.clone(),
        timeout: (start.options.election.1 * 3).clamp(STATEMENT_TIMEOUT.0, STATEMENT_TIMEOUT.1),
        metrics: openraft_rt_tokio::TokioWatch::channel(RaftMetrics::new_initial(start.log.node())).0,
        confirmed: watch::Sender::new(None),
        log: Arc::clone(&start.log),
        inbox: Mutex::default(),
        wake: Notify::new(),
        health: Mutex::default(),
    };
    let postgres = Postgres(Arc::new(shared));
    let now = Instant::now();
    let mut sequencer = Sequencer {
        start: &start,
        postgres: &postgres,
        tail: start.log.tail(),
        members: Membership::default(),
        connections: 0,
        progress: None,
        progress_at: None,
        furthest_reported: None,
        quiet_since: now,
    };
    sequencer.set_members(start.machine.members());
    let session = match sequencer.connect().await {
        Err(error @ DatabaseError::Refused(_)) => return drop(started.send(Err(error.into()))),
        session => session,
    };
    lock(&postgres.0.health).read_error = session.as_ref().err().cloned();
    if started.send(Ok(Arc::new(postgres.clone()))).is_err() {
        return;
    }
    tokio::select! {
        biased;
        _stopped_or_gone = stopped => {}
        () = sequencer.run(session) => {}
        () = start.watch_fitness(postgres.metrics()) => {}
        () = check_others(postgres.metrics(), |it| it.current_leader, Arc::clone(&start.weak_inner)) => {}
        () = postgres.resolve() => {}
    }
    sequencer.step_down();
}

/// A handle of the member, to be held for a short time. Waits while it is being opened or closed.
async fn member_handle(start: &Start) -> ClusterLog {
    loop {
        match start.weak_inner.get().and_then(Weak::upgrade) {
            Some(inner) => return ClusterLog::borrowed(inner),
            None => sleep(crate::cluster::log::POLL_INTERVAL).await,
        }
    }
}

struct Sequencer<'a> {
    start: &'a Start,
    postgres: &'a Postgres,
    /// The last proven entry that was given to the copy.
    tail: Head,
    members: Membership<NodeId, Member>,
    /// Each connection begins with the next host, since a former primary may still answer.
    connections: usize,
    /// The heartbeats and the last row, as last read or written.
    progress: Option<(i64, Index)>,
    /// When another process was last seen to write; none if this one has led since.
    progress_at: Option<Instant>,
    /// Since when nothing has spoken against taking over.
    quiet_since: Instant,
    /// The last proven entry that another member has reported, and that member. It counts also while that is down.
    furthest_reported: Option<(Index, NodeId)>,
}

impl Sequencer<'_> {
    /// Never returns.
    async fn run(&mut self, mut session: Result<Session, DatabaseError>) {
        let mut logged = None;
        loop {
            self.set_read_error(session.as_ref().err()).await;
            let error = match session {
                Ok(session) => {
                    let Err(error) = self.follow(&session).await;
                    error
                }
                Err(error) => error,
            };

            self.step_down();
            if logged.replace(error.clone()).as_ref() != Some(&error) {
                tracing::warn!(%error, "this member does not write");
            }
            match error {
                DatabaseError::NotWritten(_) => sleep(self.start.options.heartbeat).await,
                DatabaseError::Unavailable(_) => sleep(self.interval()).await,
                DatabaseError::Refused(_) | DatabaseError::WentBack { .. } => sleep(REFUSED_PAUSE).await,
            }

            session = self.connect().await;
            self.quiet_since = Instant::now();
        }
    }

    /// A member that has seen the database go back stops all others too, until it sees its entries there again.
    async fn set_read_error(&self, error: Option<&DatabaseError>) {
        lock(&self.postgres.0.health).read_error = error.cloned();
        let went_back = matches!(error, Some(DatabaseError::WentBack { .. }));
        member_handle(self.start).await.note_unfit(Unfit::HISTORY, went_back);
    }

    /// The time between two heartbeats, and between two checks of them.
    fn interval(&self) -> Duration {
        self.start.options.election.0 * 2 / 3
    }

    fn node(&self) -> NodeId {
        self.start.log.node()
    }

    fn is_voter(&self) -> bool {
        self.members.voter_ids().any(|id| id == self.node())
    }

    async fn connect(&mut self) -> Result<Session, DatabaseError> {
        let postgres = self.postgres;
        let own = self.tail;
        let is_voter = self.is_voter();
        let check = |session: Session| async move {
            postgres.inspect(&session, own).await?;
            if is_voter {
                session.check_rights().await?;
            }
            Ok(session)
        };
        self.connections += 1;
        Session::open(&postgres.0.target, self.connections - 1, postgres.0.timeout, check).await
    }

    fn set_members(&mut self, members: Membership<NodeId, Member>) {
        self.members = members.clone();
        self.postgres
            .report(|metrics| metrics.membership_config = Arc::new(StoredMembership::new(None, members)));
    }

    fn set_role(&self, state: ServerState, leader: Option<NodeId>) {
        let state = if self.is_voter() { state } else { ServerState::Learner };
        let node = if state == ServerState::Candidate { self.node() } else { leader.unwrap_or(self.node()) };
        let leader_id = Candidate { term: self.tail.term.get(), node };
        self.postgres.report(|metrics| {
            metrics.state = state;
            metrics.current_leader = leader;
            metrics.vote = openraft::Vote { leader_id, committed: leader.is_some() };
            metrics.replication = (state == ServerState::Leader).then(BTreeMap::new);
        });
    }

    fn step_down(&self) {
        self.start.set_authority(None);
        self.postgres.0.confirmed.send_replace(None);
        self.set_role(ServerState::Follower, None);
        lock(&self.postgres.0.inbox).change = None;
    }

    /// Another process has written.
    fn note_progress(&mut self) {
        self.quiet_since = Instant::now();
        self.progress_at = Some(self.quiet_since);
    }

    /// Runs this member as a follower: copies the leader's entries from the database, and takes over as the leader
    /// when that is due. Returns only with an error, after which the caller must reconnect.
    async fn follow(&mut self, session: &Session) -> Result<Infallible, DatabaseError> {
        let mut check_at = Instant::now();
        loop {
            let (announced, wants_lead) = {
                let mut inbox = lock(&self.postgres.0.inbox);
                (inbox.announced.take(), std::mem::take(&mut inbox.wants_lead))
            };

            // Copy the new entries that the leader has announced.
            if let Some((mark, sender)) = announced.filter(|(mark, _)| mark.index > self.tail.index) {
                self.furthest_reported = self.furthest_reported.max(Some((mark.index, sender)));
                self.note_progress();
                self.copy_up_to(session, mark).await?;
            }

            // A request to lead counts only while its reason has not expired. After that, the operator has been
            // told that the request failed.
            let is_requested =
                wants_lead && lock(&self.start.reason).as_ref().is_some_and(EpochReason::is_unexpired);
            if is_requested || check_at <= Instant::now() {
                check_at = Instant::now() + self.interval();
                if let Some(contents) = self.check_takeover(session, is_requested).await? {
                    // `take_over` returns only when this member has stopped leading, or could not begin to.
                    let outcome = self.take_over(session, &contents, is_requested).await;
                    lock(&self.postgres.0.inbox).wants_lead = false;
                    if let Err(error) = outcome {
                        lock(&self.postgres.0.health).write_error = Some((Instant::now(), error.clone()));
                        return Err(error);
                    }
                    self.step_down();
                }
            }

            // The member that opened the last epoch counts as the leader only while it is seen to write.
            let (_, election_timeout_max) = self.start.options.election;
            let has_recent_writes =
                self.progress_at.is_some_and(|progress_at| progress_at.elapsed() < election_timeout_max * 2);
            let leader = self.start.epochs.borrow().map(|epoch| epoch.node);
            self.set_role(
                ServerState::Follower,
                leader.filter(|node| has_recent_writes && *node != self.node()),
            );
            tokio::select! {
                () = self.postgres.0.wake.notified() => {}
                () = sleep_until(check_at) => {}
            }
        }
    }

    /// Catches up with the database, and decides whether this member should take over as the leader.
    ///
    /// Returns the state of the database if the member should take over now. `is_requested` is true if the member was
    /// asked to lead.
    async fn check_takeover(
        &mut self,
        session: &Session,
        is_requested: bool,
    ) -> Result<Option<Contents>, DatabaseError> {
        // A new heartbeat or a new entry in the database shows that a leader is alive.
        let contents = self.postgres.inspect(session, self.tail).await?;
        let progress = (contents.beats, contents.end().index);
        if self.progress.replace(progress).is_some_and(|before| before != progress) {
            self.note_progress();
        }
        if let Some(proven) = contents.proven {
            self.copy_up_to(session, proven).await?;
        }

        let last_epoch = *self.start.epochs.borrow();
        if self.start.is_fenced(last_epoch).await || !self.is_voter() {
            return Ok(None);
        }

        let member = member_handle(self.start).await;
        let options = &self.start.options;
        let was_last_leader = self.led_last(&contents);

        // Each member pauses for a different time, so that members do not collide. `election_pause` is the maximum
        // timeout plus an offset for this member. `base_pause` is the minimum timeout plus the same offset.
        let (election_timeout_min, election_timeout_max) = options.election;
        let base_pause = self.start.election_pause() - election_timeout_max + election_timeout_min;
        let pause = if member.unfit().is_none() { base_pause } else { base_pause * 4 };

        // The last leader may resume without a pause. `progress_at` is set if another process has written since.
        let may_resume = was_last_leader && self.progress_at.is_none();
        let is_due = self.quiet_since.elapsed() >= pause || may_resume;
        let may_stand = options.failover == Failover::Automatic || was_last_leader;
        let wants_lead = is_requested || (is_due && may_stand);
        if !wants_lead || member.may_sequence().is_err() {
            return Ok(None);
        }

        // The other members are asked whether one of them leads, or has more entries than the database.
        let member = &member;
        let others = self.members.nodes().filter(|(id, _)| **id != self.node());
        let ask_position = async |(id, other): (&NodeId, &Member)| {
            member
                .call::<Position>(*id, other, Message::Position, &())
                .await
                .ok()
                .map(|position| (*id, position))
        };
        let positions: Vec<(NodeId, Position)> =
            join_all(others.map(ask_position)).await.into_iter().flatten().collect();
        self.furthest_reported = self
            .furthest_reported
            .max(positions.iter().map(|(id, position)| (position.committed, *id)).max());

        // Read the database again. It must now contain every entry that the other members have reported.
        let contents = self.postgres.inspect(session, self.tail).await?;
        let has_moved = progress != (contents.beats, contents.end().index);
        let is_leader_alive = has_moved || positions.iter().any(|(_, position)| position.leads);
        if !is_requested && is_leader_alive {
            self.quiet_since = Instant::now();
            return Ok(None);
        }

        // If a member has entries that the database lacks, the database has lost writes, and no member may
        // lead.
        let member_ahead =
            self.furthest_reported.filter(|(index, _)| *index > contents.end().index).map(|(_, id)| id);
        match member_ahead.or_else(|| self.member_reporting_lost_entries(member)) {
            Some(id) => Err(self.lost_entries_error(id)),
            None => Ok(Some(contents)),
        }
    }

    fn led_last(&self, found: &Contents) -> bool {
        found.last.is_some_and(|last| last.leader == self.node())
    }

    /// Another member that reports entries which the database lacks.
    fn member_reporting_lost_entries(&self, member: &ClusterLog) -> Option<NodeId> {
        let lacks = |id: &NodeId| member.unfit_of(*id).is_some_and(|unfit| unfit.has(Unfit::HISTORY));
        self.members.nodes().map(|(id, _)| *id).find(lacks)
    }

    fn lost_entries_error(&self, id: NodeId) -> DatabaseError {
        let name = self.members.get_node(&id).map_or(id.to_string(), |other| other.name.clone());
        let error = DatabaseError::Refused(format!(
            "it went back, and lacks entries that member {name} has; see `holdfast cluster restore-tail --help`"
        ));
        lock(&self.postgres.0.health).write_error = Some((Instant::now(), error.clone()));
        error
    }

    /// Copies the rows up to a proven one.
    async fn copy_up_to(&mut self, session: &Session, until: Mark) -> Result<(), DatabaseError> {
        while self.tail.index < until.index {
            let entries = session.read(self.tail, until).await?;
            self.apply(&entries).await?;
        }
        Ok(())
    }

    /// Adds proven entries to the copy, and acts on epochs and members.
    async fn apply(&mut self, entries: &[ExportedEntry]) -> Result<(), DatabaseError> {
        store_locally(&self.start.log, entries)
            .await
            .map_err(|error| DatabaseError::Refused(error.to_string()))?;
        for ExportedEntry { header, payload } in entries {
            self.tail = header.head();
            match (header.kind, log_id(header.index, header.term, header.leader)) {
                (Kind::Epoch, Some(id)) => (self.start.machine.on_epoch)(id, header.leader),
                (Kind::Membership, _) => {
                    self.set_members(decode_members(payload).map_err(DatabaseError::Refused)?)
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Becomes the leader by writing an epoch entry after the database's last entry, and then leads.
    ///
    /// Returns `Ok` when this member is no longer allowed to lead.
    async fn take_over(
        &mut self,
        session: &Session,
        contents: &Contents,
        is_requested: bool,
    ) -> Result<(), DatabaseError> {
        let node = self.node();
        let last = Mark::from(contents.end());
        self.set_role(ServerState::Candidate, None);

        // Write a heartbeat first. It fails while the database's standby is unreachable, which keeps repeated attempts
        // from piling up epoch entries.
        let beats = session.beat(self.postgres.guard(), last, self.tail.index).await?;
        self.progress = Some((beats, last.index));
        self.copy_up_to(session, last).await?;

        Failpoint::EpochOpening.reached();
        let reason = lock(&self.start.reason).take().filter(EpochReason::is_unexpired);
        let has_request_expired = is_requested && reason.is_none();
        if !self.is_voter() || has_request_expired {
            return Ok(());
        }

        // The default reason is used if no reason was given for this epoch.
        let opened_last_epoch = self.start.epochs.borrow().is_none_or(|epoch| epoch.node == node);
        let is_elected = opened_last_epoch || self.start.options.failover == Failover::Automatic;
        let default_reason = if is_elected { REASON_ELECTED } else { REASON_PROMOTION_INTERRUPTED };
        let payload = epoch_payload(node, reason.as_ref().map_or(default_reason, |reason| &reason.why[..]));
        let term = self.tail.term.max(self.start.log.vote().term).next();
        let epoch = [RawEntry { kind: Kind::Epoch, term, leader: node, payload }.after(&self.tail)];

        let sent_at = Instant::now();
        if let Err(error) = session.append(self.postgres.guard(), last, &epoch).await {
            // If the entry was certainly not written, put the reason back for the next attempt.
            if let DatabaseError::NotWritten(_) = error {
                *lock(&self.start.reason) = reason;
            }
            return Err(error);
        }

        // The epoch is open. Publish that this member leads.
        Failpoint::EpochCommitted.reached();
        self.apply(&epoch).await?;
        self.progress_at = None;
        lock(&self.postgres.0.health).write_error = None;
        self.set_role(ServerState::Leader, Some(node));
        self.confirm(sent_at);
        let leader = Leader { term: term.get(), node };
        self.start.set_authority(Some((Authority { epoch: self.tail.epoch, term }, leader)));

        let start = self.start;
        let postgres = self.postgres;
        tokio::select! {
            biased;
            result = self.lead(session) => result,
            never = announce(start, postgres) => match never {},
        }
    }

    /// Notes a clean write that was sent then.
    fn confirm(&self, sent: Instant) {
        self.postgres.0.confirmed.send_replace(Some((sent, self.tail.into())));
        // Without a notification: nothing waits for this.
        self.postgres.0.metrics.send_if_modified(|metrics| {
            metrics.last_quorum_acked = Some(SerdeInstant::new(openraft::Instant::now()));
            metrics
                .replication
                .get_or_insert_default()
                .insert(metrics.id, log_id(self.tail.index, self.tail.term, metrics.id));
            false
        });
    }

    /// Runs this member as the leader: writes appends, membership changes and heartbeats, one at a time.
    ///
    /// Returns when a write fails, or when this member is fenced or is no longer a voter.
    async fn lead(&mut self, session: &Session) -> Result<(), DatabaseError> {
        let postgres = self.postgres;
        let gate = &self.start.gate;
        let mut next_beat_at = Instant::now();
        let mut next_inspection_at = Instant::now() + INSPECT_INTERVAL;
        while self.start.log.fenced().is_none() && self.is_voter() {
            // Check periodically that the database has not lost entries which another member has.
            if next_inspection_at <= Instant::now() {
                next_inspection_at = Instant::now() + INSPECT_INTERVAL;
                postgres.inspect(session, self.tail).await?;
                if let Some(id) = self.member_reporting_lost_entries(&member_handle(self.start).await) {
                    return Err(self.lost_entries_error(id));
                }
            }

            let (wants_heartbeat, change) = {
                let mut inbox = lock(&postgres.0.inbox);
                (std::mem::take(&mut inbox.wants_heartbeat), inbox.change.take())
            };

            let sent_at = Instant::now();

            // Appends wait while a membership change is pending or a heartbeat is due.
            let is_beat_due = next_beat_at <= sent_at;
            let next_proposal = if next_beat_at > sent_at && change.is_none() {
                lock(gate).begin(gate, postgres)
            } else {
                None
            };

            if let Some((proposal, answers)) = next_proposal {
                self.append(session, proposal.payload, answers).await?;
            } else if let Some((change, reply)) = change {
                // If the change is valid, write the new members as one entry. Then reply with its index or the error.
                let members =
                    members_after_change(&self.members, change).map(|members| encode_members(&members));
                let entry = members.map(|members| [self.entry(Kind::Membership, members)]);
                if let Ok(entry) = &entry {
                    session.append(postgres.guard(), self.tail.into(), entry).await?;
                    self.apply(entry).await?;
                }
                let _gone = reply.send(entry.as_ref().map(|_| self.tail.index).map_err(String::clone));
                // An invalid change has written nothing, so it does not confirm the leadership.
                if entry.is_err() {
                    continue;
                }
            } else if wants_heartbeat || is_beat_due {
                let beats = session.beat(postgres.guard(), self.tail.into(), self.tail.index).await?;
                // The interval counts from the end of the heartbeat, so that appends get their turn when commits
                // are slow.
                next_beat_at = Instant::now() + self.interval();
                self.progress = Some((beats, self.tail.index));
            } else {
                tokio::select! {
                    () = postgres.0.wake.notified() => {}
                    () = sleep_until(next_beat_at) => {}
                }
                continue;
            }

            // The successful write proves that this member was still the leader at `sent_at`.
            self.confirm(sent_at);
        }
        Ok(())
    }

    fn entry(&self, kind: Kind, payload: Bytes) -> ExportedEntry {
        RawEntry { kind, term: self.tail.term, leader: self.node(), payload }.after(&self.tail)
    }

    /// Writes a proposal to the database, and then to the local copy of the log.
    ///
    /// It does not wait for the local write. `answers` are sent when that write is done.
    async fn append(
        &mut self,
        session: &Session,
        payload: Bytes,
        mut answers: PendingAnswers<Postgres>,
    ) -> Result<(), DatabaseError> {
        let before = self.tail;
        let entry = [self.entry(Kind::Proposal, payload)];
        let head = entry[0].header.head();
        assert!(head.event > before.event, "the queue proposes on the last entry");
        let mut written = session.append(self.postgres.guard(), before.into(), &entry).await;

        // A `Mistake` is a deliberate bug, which only tests turn on. With this one, the member reconnects after a
        // failed write. If the database then has the entry, the write counts as successful.
        if written.is_err() && self.start.options.wal.mistake == Some(Mistake::RowLookedFor) {
            self.tail = head;
            written =
                self.connect().await.map(drop).map_err(|error| DatabaseError::NotWritten(error.to_string()));
            self.tail = before;
        }

        if let Err(error) = &written {
            self.start.set_authority(None);
            answers.answer(Err(match error {
                DatabaseError::NotWritten(_) => AppendError::NoAuthority { why: error.to_string() },
                _ => AppendError::Unknown,
            }));
            return written;
        }

        self.tail = head;
        self.progress = self.progress.map(|(beats, _)| (beats, head.index));
        store_locally_then(&self.start.log, &entry, move |stored| {
            answers.answer(stored.map(|()| (before.event, head.index)).map_err(|_| AppendError::Unknown));
        });
        Ok(())
    }
}

/// The members after a change.
fn members_after_change(
    members: &Membership<NodeId, Member>,
    change: Change,
) -> Result<Membership<NodeId, Member>, String> {
    let mut voters: BTreeSet<NodeId> = members.voter_ids().collect();
    let mut nodes: BTreeMap<NodeId, Member> =
        members.nodes().map(|(id, member)| (*id, member.clone())).collect();
    match change {
        Change::AddLearner(id, member) | Change::Readdress(id, member) => drop(nodes.insert(id, member)),
        Change::SetVoters(new) => {
            nodes.retain(|id, _| new.contains(id) || !voters.contains(id));
            voters = new;
        }
        Change::RemoveVoter(id) | Change::RemoveLearner(id) => {
            voters.remove(&id);
            nodes.remove(&id);
        }
    }
    Membership::new(vec![voters], nodes).map_err(|error| error.to_string())
}

/// Tells the other members about each entry that the database has safely stored, so that they can copy it without
/// waiting for a heartbeat. Never returns.
async fn announce(start: &Start, postgres: &Postgres) -> Infallible {
    let announce_to = async |(id, other): (&NodeId, &Member)| {
        let mut confirmed = postgres.0.confirmed.subscribe();
        let mut matched = Index::ZERO;
        loop {
            // Wait for a confirmed entry that this member has not copied yet.
            let newer = confirmed.wait_for(|last| last.is_some_and(|(_, mark)| mark.index > matched)).await;
            let Some((_, mark)) = newer.ok().and_then(|last| *last) else { return };

            // The member replies with the index up to which it has copied.
            let (retry_delay, _) = start.options.election;
            let log = member_handle(start).await;
            let timeout = postgres.0.timeout * 2;
            match log.call_within(timeout, *id, other, Message::Proven, &mark).await {
                Ok(index) => matched = index,
                Err(_) => sleep(retry_delay).await,
            }

            // Record the member's progress in the metrics. Returning false avoids waking their watchers.
            postgres.0.metrics.send_if_modified(|metrics| {
                metrics.replication.get_or_insert_default().insert(*id, log_id(matched, Term::ZERO, *id));
                false
            });
        }
    };

    // The announcements start again whenever the members change.
    let mut metrics = postgres.metrics();
    loop {
        let members = Arc::clone(&metrics.borrow_watched().membership_config);
        let announcements =
            join_all(members.nodes().filter(|(id, _)| **id != start.log.node()).map(&announce_to));
        let members_changed = async {
            while metrics.changed().await.is_ok() && metrics.borrow_watched().membership_config == members {}
        };
        tokio::select! {
            () = members_changed => {}
            never = async { announcements.await; std::future::pending().await } => return never,
        }
    }
}
