//! Implements openraft's log storage and state machine on top of [`MemberLog`].
//!
//! - An appended entry is readable at once, but counts only when it is durable: [`MemberLog::append`].
//! - A leader sends entries while it writes them, except with [`RaftStorage::durable_first`].
//! - A vote is durable before it is answered. openraft blocks while it saves a vote, and a leader with a
//!   hanging disk would never learn of a new leader. So only a candidate's own vote blocks here. For other
//!   votes the answer waits, see [`MemberLog::promised`]. Whether a vote had won is not stored, so a
//!   restarted leader needs a new election.
//! - Committed entries become visible in order: [`crate::wal::LogDirectory::commit`]. The state machine does nothing
//!   else; readers fold the events.
//! - Nothing is purged. A member that is far behind receives entries from the archive, so snapshots are never
//!   sent between members.

use super::type_config::{
    Applied, Candidate, Leader, LogEntry, Member, TypeConfig, decode_members, from_raft_index, log_id,
};
use crate::{
    Kind,
    wal::{Committed, LogStopped, MemberLog, RawEntry, Vote},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use holdfast_os::Failpoint;
use holdfast_types::{Index, NodeId, Term};
use openraft::{
    EntryPayload, LogId, Membership, OptionalSend, RaftLogReader, RaftSnapshotBuilder, StoredMembership,
    alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf},
    storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine},
};
use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds, RangeInclusive},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::sync::oneshot;

/// How many bytes of entries are read at once.
const SEND_BYTES: usize = 2 << 20;
/// The commit index is written to disk after this many entries, so that a long catch-up resumes after a
/// restart.
const NOTE_EVERY: u64 = 4096;
/// How often entries that wait for the disk check whether it hangs.
const DISK_CHECK: Duration = Duration::from_millis(50);

/// openraft's log storage over a member's log.
#[derive(Clone, Debug)]
pub struct RaftStorage {
    log: Arc<MemberLog>,
    /// The last vote, including whether it has won, which is not stored on disk.
    vote: Arc<Mutex<Option<VoteOf<TypeConfig>>>>,
    /// Whether a leader sends only entries that are durable here. Otherwise it can come back from a crash with a
    /// shorter log than all others, and lose every election. That matters if only this member may stand.
    pub(super) durable_first: bool,
}

fn broken(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(error.to_string())
}

/// Waits until the writer has finished a job.
pub(super) async fn done(start: impl FnOnce(crate::wal::OnDurable)) -> Result<(), io::Error> {
    let (sender, receiver) = oneshot::channel();
    start(Box::new(move |result: Result<(), LogStopped>| {
        let _gone = sender.send(result);
    }));
    receiver.await.map_err(|_| broken(LogStopped))?.map_err(broken)
}

impl RaftStorage {
    /// Storage over this log.
    pub fn new(log: Arc<MemberLog>) -> Self {
        let vote = log.vote();
        let leader_id = |node| Candidate { term: vote.term.get(), node };
        let vote = vote.voted_for.map(|node| openraft::Vote { leader_id: leader_id(node), committed: false });
        Self { log, vote: Arc::new(Mutex::new(vote)), durable_first: false }
    }

    fn vote(&self) -> MutexGuard<'_, Option<VoteOf<TypeConfig>>> {
        self.vote.lock().expect("no thread panics while it holds this")
    }

    /// Waits until an entry is durable or leadership changes. A disk that hangs or is full ends the wait too: a
    /// handover needs the entry at its target.
    async fn wait_until_durable(&self, index: Index) {
        let mut durable = self.log.durable();
        let vote = self.log.vote();
        while self.log.vote() == vote && !self.log.hangs() && !self.log.is_short_of_space() {
            if tokio::time::timeout(DISK_CHECK, durable.wait_for(|at| *at >= index)).await.is_ok() {
                return;
            }
        }
    }

    async fn entries(&self, from: Index, until: Index, bytes: usize) -> Result<Vec<LogEntry>, io::Error> {
        // Recent entries are in memory; older ones are read from disk.
        let entries = match self.log.hot_entries(from, until, bytes) {
            Some(entries) => entries,
            None => {
                let log = Arc::clone(&self.log);
                let entries = holdfast_os::blocking(move || {
                    // A read error stops consensus, and then the process.
                    log.entries(from, until, bytes).inspect_err(|error| log.note_damage(error))
                });
                entries.await.map_err(broken)?.map_err(broken)?
            }
        };
        entries.into_iter().map(|(index, raw)| LogEntry::from_raw(index, raw).map_err(broken)).collect()
    }
}

/// Converts a range of openraft's indexes to ours; the end is exclusive.
fn range_of(range: &impl RangeBounds<u64>) -> (Index, Index) {
    let from = match range.start_bound() {
        Bound::Included(at) => from_raft_index(*at),
        Bound::Excluded(at) => from_raft_index(*at + 1),
        Bound::Unbounded => Index::new(1),
    };
    let until = match range.end_bound() {
        Bound::Included(at) => from_raft_index(*at + 1),
        Bound::Excluded(at) => from_raft_index(*at),
        Bound::Unbounded => Index::new(u64::MAX),
    };
    (from, until)
}

/// Drops what [`StateMachine`] does not read: it commits events by the index of their entry.
fn without_events(mut entry: LogEntry) -> LogEntry {
    if let EntryPayload::Normal(data) = &mut entry.payload
        && data.code != Kind::Epoch.code()
    {
        data.payload = Bytes::new();
    }
    entry
}

impl RaftLogReader<TypeConfig> for RaftStorage {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let (mut from, until) = range_of(&range);
        let mut all = Vec::new();
        while from < until {
            let more = self.entries(from, until, SEND_BYTES).await?;
            let Some(last) = more.last() else { break };
            from = from_raft_index(last.id.index).next();
            all.extend(more);
        }
        Ok(all)
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<TypeConfig>>, io::Error> {
        Ok(*self.vote())
    }

    /// The entries for [`StateMachine`], without their events. A member that was away may have a long history to
    /// apply, and openraft collects this whole stream in memory before it applies the first entry.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, until) = range_of(&range);
        let storage = self.clone();
        let pieces = stream::try_unfold(from, move |from| {
            let storage = storage.clone();
            async move {
                if from >= until {
                    return Ok::<_, io::Error>(None);
                }
                let piece = storage.entries(from, until, SEND_BYTES).await?;
                let next = piece.last().map(|last| from_raft_index(last.id.index).next());
                Ok(next.map(|next| (stream::iter(piece.into_iter().map(without_events).map(Ok)), next)))
            }
        });
        pieces.try_flatten()
    }

    /// The entries for another member.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        let entries = self.entries(from_raft_index(start), from_raft_index(end), SEND_BYTES).await?;
        if let Some(last) = entries.last().filter(|_| self.durable_first) {
            self.wait_until_durable(from_raft_index(last.id.index)).await;
        }
        Ok(entries)
    }

    /// The last entry of each leader. The documentation of openraft 0.10.2 says the first,
    /// but its code and test suite expect the last.
    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<LogId<Leader>>,
    ) -> Result<Vec<LogId<Leader>>, io::Error> {
        let first = from_raft_index(range.start().index);
        let last = from_raft_index(range.end().index);
        let log = Arc::clone(&self.log);
        let leaders = holdfast_os::blocking(move || log.leaders(first, last)).await.map_err(broken)?;
        let firsts = leaders.map_err(broken)?;
        let next = firsts.iter().skip(1).map(|(index, ..)| *index).chain([last.next()]);
        let lasts = firsts
            .iter()
            .zip(next)
            .filter_map(|((_, term, leader), next)| log_id(Index::new(next.get() - 1), *term, *leader));
        Ok(lasts.collect())
    }
}

impl RaftLogStorage<TypeConfig> for RaftStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let index = self.log.newest();
        let last = if index > Index::ZERO {
            self.entries(index, index.next(), 1).await?.pop().map(|entry| entry.id)
        } else {
            None
        };
        Ok(LogState { last_purged_log_id: None, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<TypeConfig>) -> Result<(), io::Error> {
        let Candidate { term, node } = vote.leader_id;
        let stored = Vote { term: Term::new(term), voted_for: Some(node) };
        // Whether a vote has won is kept in memory only: a restarted leader needs a new election.
        let is_same_vote = self.vote().is_some_and(|last| last.leader_id == vote.leader_id);
        if !is_same_vote && node == self.log.node() {
            Failpoint::VoteOwn.reached();
            done(|on_done| self.log.save_vote(stored, on_done)).await?;
            Failpoint::VoteOwnDurable.reached();
        } else if !is_same_vote {
            Failpoint::VoteGiven.reached();
            let on_done = |saved: Result<(), LogStopped>| {
                saved.iter().for_each(|()| Failpoint::VoteGivenDurable.reached())
            };
            self.log.save_vote(stored, Box::new(on_done));
        }
        *self.vote() = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut next = self.log.newest().next();
        let mut raw = Vec::new();
        for entry in entries {
            if from_raft_index(entry.id.index) != next {
                return Err(broken(format!("unexpected entry {}: expected {next}", entry.id)));
            }
            next = next.next();
            raw.push(entry.to_raw().map_err(broken)?);
        }

        let last_epoch = raw.iter().rfind(|entry: &&RawEntry| entry.kind == Kind::Epoch);
        let opens_own_epoch = last_epoch.map(|entry| entry.leader == self.log.node());
        if opens_own_epoch == Some(true) {
            Failpoint::EpochAppended.reached();
        }

        let on_done = move |result: Result<(), LogStopped>| {
            match opens_own_epoch {
                Some(true) => Failpoint::EpochDurable.reached(),
                Some(false) => Failpoint::EpochCopied.reached(),
                None => {}
            }
            callback.io_completed(result.map_err(broken));
        };
        self.log.append(raw, Box::new(on_done)).map_err(broken)
    }

    async fn truncate_after(&mut self, last: Option<LogId<Leader>>) -> Result<(), io::Error> {
        let last = last.map_or(Index::ZERO, |id| from_raft_index(id.index));
        done(|on_done| self.log.cut(last, on_done)).await
    }

    async fn purge(&mut self, id: LogId<Leader>) -> Result<(), io::Error> {
        // openraft purges only after a snapshot, and there are none.
        Err(broken(format!("cannot purge entries up to {id}: the log is never purged")))
    }
}

/// openraft's state machine: makes committed entries visible.
#[derive(Clone)]
pub struct StateMachine {
    log: Arc<MemberLog>,
    members: Arc<Mutex<StoredMembershipOf<TypeConfig>>>,
    pub(super) on_epoch: OnEpoch,
}

/// Called for every committed epoch, with its entry and the node that leads it. Must not block.
pub(super) type OnEpoch = Arc<dyn Fn(LogId<Leader>, NodeId) + Send + Sync>;

impl StateMachine {
    /// A state machine over this log.
    ///
    /// # Errors
    /// The log cannot be read.
    pub(super) fn new(log: Arc<MemberLog>, on_epoch: OnEpoch) -> Result<Self, crate::ReadError> {
        let members = match log.members() {
            Some((index, term, leader, payload)) => {
                let members = decode_members(&payload).map_err(|why| crate::ReadError::Damaged {
                    path: log.dir.clone(),
                    offset: 0,
                    why,
                })?;
                StoredMembership::new(log_id(index, term, leader), members)
            }
            None => StoredMembership::default(),
        };
        Ok(Self { log, members: Arc::new(Mutex::new(members)), on_epoch })
    }

    /// The committed members.
    pub fn members(&self) -> Membership<NodeId, Member> {
        self.members.lock().expect("no thread panics while it holds this").membership().clone()
    }

    /// Waits until a committed entry is durable here: the other members may have formed a majority
    /// without this one.
    async fn commit(&self, index: Index) -> Result<Applied, io::Error> {
        let applied = |committed: Committed| Applied { last: committed.head.event, events: committed.events };
        if let Some(committed) = self.log.commit(index) {
            return Ok(applied(committed));
        }
        let mut durable = self.log.durable();
        durable.wait_for(|at| *at >= index).await.map_err(|_| broken(LogStopped))?;
        self.log.commit(index).map(applied).ok_or_else(|| broken("what is durable can be committed"))
    }

    /// Off the consensus thread, which must not wait for the disk. A full disk is no error: consensus
    /// determines the commit index again after a restart.
    async fn note_committed(&self) -> Result<(), io::Error> {
        let log = Arc::clone(&self.log);
        match holdfast_os::blocking(move || log.note_committed()).await.map_err(broken)? {
            Err(error) if error.is_no_space() => {
                tracing::warn!(%error, "cannot save the commit index");
                Ok(())
            }
            result => result.map_err(broken),
        }
    }

    async fn note(&self, entry: &LogEntry) -> Result<(), io::Error> {
        match &entry.payload {
            EntryPayload::Membership(members) => {
                let stored = StoredMembership::new(Some(entry.id), members.clone());
                self.note_committed().await?;
                *self.members.lock().expect("no thread panics while it holds this") = stored;
            }
            EntryPayload::Normal(data) if data.code == Kind::Epoch.code() => {
                if let Some((node, _)) = crate::wal::read_epoch(&data.payload) {
                    let own = node == self.log.node();
                    if own { Failpoint::EpochCommitted } else { Failpoint::EpochLearned }.reached();
                    // Who may stand for election after a restart depends on the last
                    // epoch.
                    self.note_committed().await?;
                    (self.on_epoch)(entry.id, node);
                }
            }
            EntryPayload::Normal(_) | EntryPayload::Blank => {}
        }
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = io::Cursor<Vec<u8>>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<Leader>>, StoredMembershipOf<TypeConfig>), io::Error> {
        let index = self.log.head().index;
        let applied = if index > Index::ZERO {
            let entry = self.log.entries(index, index.next(), 1).map_err(broken)?.pop();
            entry.and_then(|(index, raw)| log_id(index, raw.term, raw.leader))
        } else {
            None
        };
        let members = self.members.lock().expect("no thread panics while it holds this").clone();
        Ok((applied, members))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let applied = self.commit(from_raft_index(entry.id.index)).await?;
            // Wake readers first, so that a caller can read what it has written.
            self.log.announce();
            self.note(&entry).await?;
            if entry.id.index % NOTE_EVERY == 0 {
                self.note_committed().await?;
            }
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<TypeConfig>,
        _data: Self::SnapshotData,
    ) -> Result<(), io::Error> {
        Err(broken("snapshot transfer is not supported; members replicate entries"))
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, Self::SnapshotData>>, io::Error> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = io::Cursor<Vec<u8>>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Self::SnapshotData>, io::Error> {
        Err(broken("snapshots are made from the log's events, not by the consensus layer"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fixtures::{append, create_member, id, open_member},
        wal::Options,
    };

    #[test]
    fn entries_to_apply_keep_no_events_in_memory() {
        let disk = create_member(1, id(1));
        let log = Arc::new(open_member(&disk, Options::default()).expect("opens"));
        append(&log, vec![RawEntry::batch(Term::new(1), id(1), &[Bytes::from_static(b"event")])]);

        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let mut storage = RaftStorage::new(log);
        let entries = runtime.block_on(storage.entries_stream(0..1));
        let entries: Vec<LogEntry> = runtime.block_on(entries.try_collect()).expect("reads");

        assert_eq!(entries[0].bytes(), size_of::<LogEntry>());
    }

    #[test]
    fn interrupted_catch_up_resumes() {
        let disk = create_member(1, id(1));
        let open = || open_member(&disk, Options::default()).expect("opens");
        let log = Arc::new(open());
        let blank = RawEntry { kind: Kind::Blank, term: Term::new(1), leader: id(1), payload: Bytes::new() };
        let count = NOTE_EVERY + 10;
        append(&log, vec![blank; count as usize]);
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async {
            let mut machine = StateMachine::new(Arc::clone(&log), Arc::new(|_, _| {})).expect("reads");
            let mut storage = RaftStorage::new(Arc::clone(&log));
            let entries = storage.entries_stream(0..count).await;
            let entries = entries.map_ok(|entry| (entry, None));
            machine.apply(Box::pin(entries)).await.expect("applied");
        });
        assert_eq!(log.head().index.get(), count);
        disk.restart();
        drop(log);
        assert!(open().head().index.get() >= NOTE_EVERY, "what was noted on the way");
    }
}
