//! Entries that are durable and not committed yet, and the newest entries as they are sent to others.
//!
//! ```text
//!   archive … segments …  │ committed: readers see it │ durable here │ handed over │
//!                                                     ▲ head         ▲ tail        ▲ hot
//! ```
//!
//! Invariants:
//!
//! - Readers see an event only once its entry is committed: what a majority holds is never cut.
//! - Whether a proposal takes effect follows from the entries before it alone, so it is settled when
//!   it is written, and every member settles it alike.
//! - `committed` on disk may lag behind; it never runs ahead.

use super::{
    appender::{GroupError, Wal},
    archive_summary::Summary,
    format::{COMMITTED, CommittedNote, FORMAT, Format, MembersNote, Mode, NOTHING, Vote},
    frame::Frame,
    readable_state::{LogDirectory, View},
    recover::{OpenError, read_format},
    segment_reader::{Reader, Source, Step},
    snapshot,
};
use crate::{EntryHeader, Head, Kind, ReadError, Record, entry};
use bytes::Bytes;
use holdfast_os::DiskError;
use holdfast_types::{Index, NodeId, Term};
use std::{collections::VecDeque, path::Path, sync::Arc};

/// How many bytes of recent entries are kept in memory for the other members. A member that is further behind gets
/// entries from the segments.
const HOT_BYTES: usize = 4 << 20;
/// How many bytes of uncommitted events are kept in memory; the rest is read from disk.
const WAITING_BYTES: usize = 32 << 20;

/// An entry as proposed by consensus. Its index is the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawEntry {
    /// What it carries.
    pub kind: Kind,
    /// The term of its leader.
    pub term: Term,
    /// The leader of that term.
    pub leader: NodeId,
    /// The payload, encoded for its kind.
    pub payload: Bytes,
}

/// The payload of an entry that opens an epoch in which `node` sequences.
pub fn epoch_payload(node: NodeId, why: &[u8]) -> Bytes {
    [node.as_u128().to_le_bytes().as_slice(), why].concat().into()
}

/// The node in the payload of an epoch entry, and the reason.
pub fn read_epoch(payload: &Bytes) -> Option<(NodeId, Bytes)> {
    let node = payload.get(..16)?.try_into().expect("a range of sixteen bytes");
    Some((NodeId::from_u128(u128::from_le_bytes(node)), payload.slice(16..)))
}

/// The result of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The head after it.
    pub head: Head,
    /// The number of events.
    pub events: u64,
}

/// A durable entry that is not committed yet.
#[derive(Debug)]
pub(super) struct Uncommitted {
    pub end: Head,
    /// The entry's events; `None` if they must be read from disk.
    records: Option<Vec<Record>>,
    /// The membership, if it is a membership entry.
    members: Option<MembersNote>,
}

/// What the directory shows about commits.
#[derive(Debug)]
pub(super) struct KnownCommitted {
    pub committed: Head,
    members: Option<MembersNote>,
    waiting: VecDeque<Uncommitted>,
    noted_index: Index,
}

/// Uncommitted and recent entries.
#[derive(Debug, Default)]
pub(super) struct Replica {
    waiting: VecDeque<Uncommitted>,
    waiting_bytes: usize,
    hot: VecDeque<RawEntry>,
    /// The index of the first entry in `hot`.
    hot_from: u64,
    hot_bytes: usize,
    /// The last committed membership entry.
    members: Option<MembersNote>,
}

impl Replica {
    /// Removes everything after `end`.
    pub(super) fn cut(&mut self, end: &Head) {
        self.waiting.retain(|waiting| waiting.end.index <= end.index);
        self.waiting_bytes = self.waiting.iter().map(Uncommitted::bytes).sum();
        self.forget_hot_after(end.index);
    }

    fn forget_hot_after(&mut self, last: Index) {
        let keep = (last.get() + 1).saturating_sub(self.hot_from);
        self.hot.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
        self.hot_bytes = self.hot.iter().map(RawEntry::bytes).sum();
        // The next entry follows `last`, even if no entry was in memory.
        self.hot_from = self.hot_from.min(last.get() + 1);
    }

    pub(super) fn push_uncommitted(&mut self, mut waiting: Uncommitted) {
        let bytes = waiting.bytes();
        if self.waiting_bytes + bytes > WAITING_BYTES {
            waiting.records = None;
        } else {
            self.waiting_bytes += bytes;
        }
        self.waiting.push_back(waiting);
    }

    /// The entries from `from` on, if the first one is in memory.
    fn hot(&self, from: Index, until: Index, max_bytes: usize) -> Option<Vec<(Index, RawEntry)>> {
        let skip = usize::try_from(from.get().checked_sub(self.hot_from)?).ok()?;
        if skip >= self.hot.len() {
            return None;
        }

        let mut bytes = 0;
        let mut entries = Vec::new();
        for (position, entry) in self.hot.iter().enumerate().skip(skip) {
            let index = Index::new(self.hot_from + position as u64);
            bytes += entry.bytes();
            if index >= until || (bytes > max_bytes && !entries.is_empty()) {
                break;
            }
            entries.push((index, entry.clone()));
        }
        Some(entries)
    }
}

impl Uncommitted {
    /// An entry that was just written, with its events.
    pub(super) fn new(header: &EntryHeader, payload: &Bytes, events: Vec<Bytes>) -> Self {
        let record =
            |(position, bytes)| Record { id: header.first.plus(position as u64), epoch: header.epoch, bytes };
        let records = Some(events.into_iter().enumerate().map(record).collect());
        Self { end: header.head(), records, members: members_in(header, payload) }
    }

    /// An entry read from disk.
    fn read(frame: &Frame) -> Self {
        Self { end: frame.head(), records: None, members: members_in(&frame.header, &frame.payload) }
    }

    fn bytes(&self) -> usize {
        let records = self.records.iter().flatten();
        records.map(|record| record.bytes.len() + size_of::<Record>()).sum()
    }
}

impl RawEntry {
    /// An entry with these events that takes effect unconditionally.
    pub fn batch(term: Term, leader: NodeId, events: &[Bytes]) -> Self {
        let mut payload = Vec::with_capacity(entry::payload_size(events));
        entry::put_events(&mut payload, events);
        Self { kind: Kind::Batch, term, leader, payload: payload.into() }
    }

    fn bytes(&self) -> usize {
        self.payload.len() + size_of::<Self>()
    }

    /// The entry's header after this head, without the hash chain, and its events.
    pub(super) fn encode_after(&self, before: &Head) -> (EntryHeader, Vec<Bytes>) {
        assert!(self.term >= before.term, "terms never fall");
        let events = match self.kind {
            Kind::Batch => entry::events_in(&self.payload, 0),
            Kind::Proposal if entry::takes_effect(&self.payload, before).unwrap_or(false) => {
                entry::events_in(&self.payload, entry::PROPOSAL)
            }
            _ => Ok(Vec::new()),
        };
        let events = events.expect("entries are checked where they come in");
        let header = EntryHeader {
            kind: self.kind,
            index: before.index.next(),
            term: self.term,
            leader: self.leader,
            epoch: before.epoch.plus(u64::from(self.kind == Kind::Epoch)),
            first: before.event.next(),
            count: u32::try_from(events.len()).expect("a batch is smaller than that"),
            chain: [0; 32],
        };
        (header, events)
    }
}

/// The membership, if this is a membership entry.
fn members_in(header: &EntryHeader, payload: &Bytes) -> Option<MembersNote> {
    let EntryHeader { kind, index, term, leader, .. } = *header;
    (kind == Kind::Membership).then(|| MembersNote { index, term, leader, payload: payload.clone() })
}

impl View {
    /// The last durable entry.
    pub(super) fn tail(&self) -> Head {
        self.segments.last().expect("a log has a segment").end
    }
}

impl LogDirectory {
    /// Works out how much of the log is known to be committed when it is opened.
    ///
    /// `commit_note` is the stored commit position, which may lag. Returns the committed head, the membership at that
    /// head, and the entries that still wait for their commit.
    pub(super) fn known_committed(
        &self,
        commit_note: Option<CommittedNote>,
        is_standalone: bool,
    ) -> Result<KnownCommitted, ReadError> {
        let commit_note = commit_note.unwrap_or(CommittedNote { head: NOTHING, members: None });
        let mut committed = commit_note.head;
        let mut members = commit_note.members;
        let mut waiting = VecDeque::new();

        // A standalone log is committed up to its end. Only its last entry is read, in case that is a membership.
        if is_standalone {
            committed = self.view().tail();
            self.walk(committed.index, |_, frame| {
                members = members_in(&frame.header, &frame.payload);
                true
            })?;
            return Ok(KnownCommitted { committed, members, waiting, noted_index: commit_note.head.index });
        }

        self.check_noted_head(&commit_note.head)?;

        // Walk the entries after the note. Those that are archived or covered by a snapshot are committed too. The
        // others still wait for their commit.
        let sealed = self.view().archived.last().map_or(NOTHING, |archived| archived.end);
        let snapshot_event = snapshot::newest_after(self, commit_note.head.event).map_err(ReadError::Disk)?;
        self.walk(commit_note.head.index.next(), |head, frame| {
            if head.index <= sealed.index || committed.event < snapshot_event {
                committed = head;
                members = members_in(&frame.header, &frame.payload).or(members.take());
            } else {
                waiting.push_back(Uncommitted::read(frame));
            }
            true
        })?;
        Ok(KnownCommitted { committed, members, waiting, noted_index: commit_note.head.index })
    }

    /// Makes the committed entries visible. Called before anything is read.
    pub(super) fn show_committed(&self, is_plain: bool) -> Result<(), ReadError> {
        let noted = CommittedNote::load(&*self.disk, &self.dir).map_err(ReadError::Disk)?;
        let state = self.known_committed(noted, is_plain)?;
        let mut view = self.change();
        view.replica.members = state.members;
        view.replica.hot_from = view.tail().index.get() + 1;
        state.waiting.into_iter().for_each(|waiting| view.replica.push_uncommitted(waiting));
        view.head = state.committed;
        drop(view);
        *self.noted() = state.noted_index;
        self.announce();
        Ok(())
    }

    /// Checks that the entry in the note is the one in the log.
    fn check_noted_head(&self, noted: &Head) -> Result<(), ReadError> {
        let head = self.head_at(noted.index)?;
        if head.is_none_or(|head| head.chain == noted.chain) && noted.index <= self.view().tail().index {
            return Ok(());
        }
        Err(ReadError::Damaged {
            path: self.dir.join(COMMITTED),
            offset: 0,
            why: format!("the log does not match committed entry {}", noted.index),
        })
    }

    /// The head after an entry of a plain segment; `None` for an archived one and for 0.
    fn head_at(&self, index: Index) -> Result<Option<Head>, ReadError> {
        let mut head_after = None;
        if self.view().archived.last().map_or(Index::ZERO, |archived| archived.end.index) < index {
            self.walk(index, |head, _| {
                head_after = Some(head);
                false
            })?;
        }
        Ok(head_after)
    }

    /// Adds entries that the writer will make durable. They can be sent to other members at once.
    pub(super) fn cache_for_replication(&self, entries: &[RawEntry]) {
        let mut view = self.change();
        let tail = view.tail().index;
        let replica = &mut view.replica;
        replica.hot.extend(entries.iter().cloned());
        replica.hot_bytes += entries.iter().map(RawEntry::bytes).sum::<usize>();
        while replica.hot_bytes > HOT_BYTES && replica.hot_from <= tail.get() {
            let Some(oldest) = replica.hot.pop_front() else { break };
            replica.hot_from += 1;
            replica.hot_bytes -= oldest.bytes();
        }
    }

    /// Removes added entries after `last`, before the writer truncates them.
    pub(super) fn take_back(&self, last: Index) {
        self.change().replica.forget_hot_after(last);
    }

    /// The last entry, durable or not.
    pub fn newest(&self) -> Index {
        let view = self.view();
        let handed_over = view.replica.hot_from + view.replica.hot.len() as u64 - 1;
        view.tail().index.max(Index::new(handed_over))
    }

    /// Commits the entries up to `index`, which makes them visible to readers.
    ///
    /// Returns `None` if they are not durable yet. The caller must then wait for [`super::MemberLog::durable`].
    pub fn commit(&self, index: Index) -> Option<Committed> {
        let mut view = self.change();
        if view.head.index >= index {
            // The entry is visible already, as it is after a restart.
            return Some(Committed { head: view.head, events: 0 });
        }
        if view.tail().index < index {
            return None;
        }

        let view = &mut *view;
        let mut events = 0;
        while view.head.index < index {
            let next = view.replica.waiting.pop_front().expect("up to the tail all wait");
            let Uncommitted { end, records, members } = next;
            if members.is_some() {
                view.replica.members = members;
            }

            events = end.event.get() - view.head.event.get();
            match records {
                Some(records) => {
                    for record in records {
                        view.replica.waiting_bytes -= record.bytes.len() + size_of::<Record>();
                        view.recent.push(record);
                    }
                }
                // This entry's events were not kept in memory. The cache must not have a gap, so it is emptied.
                None if events > 0 => view.recent.clear(),
                None => {}
            }
            view.head = end;
        }
        Some(Committed { head: view.head, events })
    }

    /// Stores the commit index and the members. An older state never replaces a newer one.
    ///
    /// # Errors
    /// The disk failed; only the shortcut is lost.
    pub fn note_committed(&self) -> Result<(), DiskError> {
        let mut noted = self.noted();
        let note = {
            let view = self.view();
            CommittedNote { head: view.head, members: view.replica.members.clone() }
        };
        if note.head.index > *noted {
            note.save(&*self.disk, &self.dir)?;
            *noted = note.head.index;
        }
        Ok(())
    }

    /// As [`Self::entries`], if the first one is in memory. Never blocks.
    pub fn hot_entries(&self, from: Index, until: Index, max_bytes: usize) -> Option<Vec<(Index, RawEntry)>> {
        self.view().replica.hot(from, until, max_bytes)
    }

    /// The entries from `from` until `until` (exclusive): at least one if there is one, and about `max_bytes`
    /// in total.
    ///
    /// # Errors
    /// The disk failed or what is on it is not what was written.
    pub fn entries(
        &self,
        from: Index,
        until: Index,
        max_bytes: usize,
    ) -> Result<Vec<(Index, RawEntry)>, ReadError> {
        if let Some(entries) = self.hot_entries(from, until, max_bytes) {
            return Ok(entries);
        }

        let mut entries = Vec::new();
        let mut bytes = 0;
        self.walk(from, |head, frame| {
            let header = frame.header;
            let entry = RawEntry {
                kind: header.kind,
                term: header.term,
                leader: header.leader,
                payload: frame.payload.clone(),
            };
            bytes += entry.bytes();
            if head.index >= until || (bytes > max_bytes && !entries.is_empty()) {
                return false;
            }
            entries.push((head.index, entry));
            true
        })?;
        Ok(entries)
    }

    /// The first entry of each term in a range, with its leader.
    ///
    /// # Errors
    /// The disk failed or what is on it is not what was written.
    pub fn leaders(&self, first: Index, last: Index) -> Result<Vec<(Index, Term, NodeId)>, ReadError> {
        let spans: Vec<(Head, Head)> = {
            let view = self.view();
            let archived = view.archived.iter().map(|archived| (archived.before, archived.end));
            archived.chain(view.segments.iter().map(|segment| (segment.before, segment.end))).collect()
        };

        let summary = Summary::load(self);
        let summarised = summary.as_ref().map_or(Index::ZERO, |summary| summary.end.index);
        let mut leaders = summary.map_or_else(Vec::new, |summary| summary.leaders(first, last));
        for (before, end) in spans.into_iter().filter(|(_, end)| end.index > summarised) {
            // Skip segments in which the term does not change.
            let is_conclusive = before.term != end.term || leaders.is_empty();
            if !is_conclusive || end.index < first || before.index >= last {
                continue;
            }
            self.walk(before.index.next().max(first), |head, frame| {
                if leaders.last().is_none_or(|(_, term, _)| *term != head.term) {
                    leaders.push((head.index, head.term, frame.header.leader));
                }
                head.index < end.index && head.index < last && head.term < end.term
            })?;
        }
        Ok(leaders)
    }

    /// The last committed entry that opened an epoch.
    ///
    /// # Errors
    /// The disk failed or what is on it is not what was written.
    pub fn last_epoch(&self) -> Result<Option<(Index, RawEntry)>, ReadError> {
        self.last_epoch_until(self.head().index)
    }

    /// Finds the last entry up to `committed` that opens an epoch.
    pub(super) fn last_epoch_until(&self, committed: Index) -> Result<Option<(Index, RawEntry)>, ReadError> {
        // The summary of the archive knows the last epoch up to its own end, so only later segments are searched.
        let summary = Summary::load(self).filter(|summary| summary.end.index <= committed);
        let summary_end = summary.as_ref().map_or(Index::ZERO, |summary| summary.end.index);
        let spans: Vec<(Head, Head)> = {
            let view = self.view();
            let archived = view.archived.iter().map(|archived| (archived.before, archived.end));
            let live = view.segments.iter().map(|segment| (segment.before, segment.end));
            archived.chain(live).filter(|(_, end)| end.index > summary_end).collect()
        };

        // The segments are searched from the newest, and only those in which the epoch changes are read.
        for (before, end) in spans.into_iter().rev() {
            if before.epoch == end.epoch || before.index >= committed {
                continue;
            }
            let mut epoch_entry = None;
            self.walk(before.index.next(), |head, frame| {
                if head.index <= committed && frame.header.kind == Kind::Epoch {
                    let kind = frame.header.kind;
                    let term = frame.header.term;
                    let leader = frame.header.leader;
                    epoch_entry =
                        Some((head.index, RawEntry { kind, term, leader, payload: frame.payload.clone() }));
                }
                // Keep walking until the end of this segment, or of the committed entries.
                head.index < end.index && head.index < committed
            })?;
            if epoch_entry.is_some() {
                return Ok(epoch_entry);
            }
        }
        Ok(summary.and_then(|summary| summary.last_epoch))
    }

    /// The last committed entry that changed the members: index, term, leader, payload.
    pub fn members(&self) -> Option<(Index, Term, NodeId, Bytes)> {
        let members = self.view().replica.members.clone();
        members.map(|note| (note.index, note.term, note.leader, note.payload))
    }

    /// Calls `each` for every durable entry, starting at the index `from`.
    ///
    /// `each` gets the log's head after the entry, and the entry's record. It returns false to end the walk.
    pub(super) fn walk(
        &self,
        from: Index,
        mut each: impl FnMut(Head, &Frame) -> bool,
    ) -> Result<(), ReadError> {
        let mut next = from.max(Index::new(1));
        loop {
            // The view is locked only while the segment with the next entry is looked up.
            let (reader, path, end) = {
                let view = self.view();
                if next > view.tail().index {
                    return Ok(());
                }
                let archive_position = view.archived.partition_point(|archived| archived.end.index < next);
                if let Some(archived) = view.archived.get(archive_position).cloned() {
                    drop(view);
                    let content = self.unpack(&archived)?;
                    let limit = content.len() as u64;
                    let start = super::format::SEGMENT_HEADER as u64;
                    let reader = Reader::new(Source::Memory(content), start, limit, self.check);
                    (reader, archived.path, archived.end.index)
                } else {
                    let position = view.segments.partition_point(|segment| segment.end.index < next);
                    let segment = &view.segments[position];
                    let source = Source::File(segment.file.clone());
                    let reader =
                        Reader::new(source, segment.offset_of_entry(next), segment.durable_bytes, self.check);
                    (reader, segment.path.clone(), segment.end.index)
                }
            };
            let should_continue = walk_one(reader, &path, next, end, &mut each)?;
            if !should_continue {
                return Ok(());
            }
            next = end.next();
        }
    }
}

/// The entries of one segment, from `from` to `end`. Returns false if `each` stopped.
fn walk_one(
    mut reader: Reader,
    path: &Path,
    from: Index,
    end: Index,
    each: &mut impl FnMut(Head, &Frame) -> bool,
) -> Result<bool, ReadError> {
    let damaged = |offset, why: &str| ReadError::Damaged { path: path.into(), offset, why: why.into() };
    loop {
        match reader.next().map_err(ReadError::Disk)? {
            Step::Frame(_, frame) if frame.header.index < from => {}
            Step::Frame(_, frame) => {
                let head = frame.head();
                if !each(head, &frame) {
                    return Ok(false);
                }
                if head.index >= end {
                    return Ok(true);
                }
            }
            Step::End(offset) => return Err(damaged(offset, "previously stored entries are missing")),
            Step::Bad(offset, why) => return Err(damaged(offset, why)),
        }
    }
}

impl Wal {
    /// Founds a cluster: turns a standalone log into the log of the cluster's first member.
    ///
    /// It does nothing if the log already belongs to a cluster.
    pub(super) fn found_cluster(&mut self, members: Bytes) -> Result<(), OpenError> {
        let store = Arc::clone(&self.store);
        let disk = &*store.disk;
        let dir = &store.dir;
        let format = read_format(disk, dir)?;
        if format.mode != Mode::Standalone {
            return Ok(());
        }

        let term = store.tail().term;
        let node = format.node;
        if store.members().is_none() {
            let entry = [RawEntry { kind: Kind::Membership, term, leader: node, payload: members }];
            store.cache_for_replication(&entry);
            self.append(&entry).map_err(founding_error)?;
        }

        // The existing entries count as written under this node's leadership, so the first election gets a later term.
        let own_vote = Vote { term, voted_for: Some(node) };
        if Vote::load(disk, dir)?.term < own_vote.term {
            self.write_using_reserve(|| own_vote.save(disk, dir))?;
        }
        self.commit();
        self.write_using_reserve(|| store.note_committed())?;

        // The format file changes last, so that a start after a crash repeats the steps above.
        let format = Format { mode: Mode::Replicated, ..format };
        Ok(self.write_using_reserve(|| {
            holdfast_os::replace_file(disk, &dir.join(FORMAT), format.encode().as_bytes())
        })?)
    }
}

/// Checks an entry from another member before it is written.
pub fn check(entry: &RawEntry) -> Result<(), String> {
    // An entry without events would be written, and the log would not open again.
    let require_events =
        |events: Vec<Bytes>| if events.is_empty() { Err("it has no event".to_owned()) } else { Ok(()) };
    match entry.kind {
        Kind::Batch => require_events(entry::events_in(&entry.payload, 0)?),
        Kind::Proposal => {
            entry::takes_effect(&entry.payload, &super::format::NOTHING)?;
            require_events(entry::events_in(&entry.payload, entry::PROPOSAL)?)
        }
        Kind::Epoch if entry.payload.len() < 16 => Err("an epoch names no node".into()),
        Kind::Blank | Kind::Membership | Kind::Epoch => Ok(()),
    }
}

pub(super) fn founding_error(error: GroupError) -> OpenError {
    let error = error.into_disk().expect("nothing was written before");
    error.into()
}
