//! The state of a log that readers see, shared between them and the writer.
//!
//! The lock is held for lookups and updates, never during disk access. Readers take the open file and the
//! offset, and read without the lock, because committed entries do not change.

use super::{
    archive::{self, Archived},
    format::SEGMENT_HEADER,
    frame::Check,
    replica::Replica,
    segment_reader::{Reader, Source, Step},
    truncated::TruncatedEntries,
};
use crate::{
    Head, ReadError, Record,
    interface::{READ_BYTES, one_read},
};
use bytes::Bytes;
use holdfast_os::{Disk, DiskFile};
use holdfast_types::{EventId, Index};
use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard},
};
use tokio::sync::watch;

/// The distance in bytes between two indexed records.
const MARK_EVERY: u64 = 16 << 10;

/// A plain segment.
#[derive(Debug)]
pub(super) struct Segment {
    /// The head before its first entry.
    pub before: Head,
    /// The head after its last durable entry.
    pub end: Head,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    /// The end of its durable records.
    pub durable_bytes: u64,
    /// An index of some of its records.
    marks: Vec<Mark>,
}

/// The position of a record.
#[derive(Clone, Copy, Debug)]
struct Mark {
    index: Index,
    event: EventId,
    offset: u64,
}

impl Segment {
    pub(super) fn new(before: Head, path: PathBuf, file: Arc<dyn DiskFile>) -> Self {
        Self { before, end: before, path, file, durable_bytes: SEGMENT_HEADER as u64, marks: Vec::new() }
    }

    /// Adds a durable record from `offset` to `next`, after which the head is `end`.
    pub(super) fn add_record(&mut self, offset: u64, next: u64, end: Head) {
        if self.marks.last().is_none_or(|mark| offset >= mark.offset + MARK_EVERY) {
            self.marks.push(Mark { index: self.end.index.next(), event: self.end.event.next(), offset });
        }
        self.end = end;
        self.durable_bytes = next;
    }

    /// Removes everything from `used` on.
    pub(super) fn cut(&mut self, used: u64, end: Head) {
        self.marks.retain(|mark| mark.offset < used);
        self.durable_bytes = used;
        self.end = end;
    }

    /// Where to start reading for this event.
    fn offset_of_event(&self, event: EventId) -> u64 {
        let after = self.marks.partition_point(|mark| mark.event <= event);
        after.checked_sub(1).map_or(SEGMENT_HEADER as u64, |at| self.marks[at].offset)
    }

    /// Where to start reading for this entry.
    pub(super) fn offset_of_entry(&self, index: Index) -> u64 {
        let after = self.marks.partition_point(|mark| mark.index <= index);
        after.checked_sub(1).map_or(SEGMENT_HEADER as u64, |at| self.marks[at].offset)
    }
}

/// The most recent events, kept in memory for readers that follow the log.
#[derive(Debug)]
pub(super) struct Recent {
    records: VecDeque<Record>,
    bytes: usize,
    limit: usize,
}

impl Recent {
    pub(super) fn new(limit: usize) -> Self {
        Self { records: VecDeque::new(), bytes: 0, limit }
    }

    pub(super) fn push(&mut self, record: Record) {
        self.bytes += record.bytes.len() + size_of::<Record>();
        self.records.push_back(record);
        while self.bytes > self.limit {
            let Some(oldest) = self.records.pop_front() else { break };
            self.bytes -= oldest.bytes.len() + size_of::<Record>();
        }
    }

    pub(super) fn clear(&mut self) {
        self.records.clear();
        self.bytes = 0;
    }

    /// `None` unless the next event is in memory.
    fn after(&self, after: EventId, max: usize) -> Option<Vec<Record>> {
        let first = self.records.front()?.id;
        let skip = usize::try_from(after.next().get().checked_sub(first.get())?).ok()?;
        if skip >= self.records.len() {
            return None;
        }
        Some(self.records.range(skip..).take(max).cloned().collect())
    }
}

/// The state that readers look at.
#[derive(Debug)]
pub(super) struct View {
    /// The last committed entry.
    pub head: Head,
    /// In order; the last one is written to.
    pub segments: Vec<Segment>,
    /// In order, all before the first segment.
    pub archived: Vec<Archived>,
    pub recent: Recent,
    /// Uncommitted and recent entries.
    pub replica: Replica,
}

/// A log directory, for reading.
#[derive(Debug)]
pub struct LogDirectory {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(super) log_id: [u8; 16],
    pub(super) check: Check,
    view: RwLock<View>,
    durable: watch::Sender<EventId>,
    /// Locked while a snapshot is saved or segments are archived.
    pub(super) sealing: Mutex<()>,
    /// The last decompressed segment: a replay reads each one many times in a row.
    unpacked: Mutex<Option<(Index, Bytes)>>,
    /// The stored commit index; locked while it is written.
    noted: Mutex<Index>,
    /// The saved truncated entries.
    aside: Mutex<Vec<TruncatedEntries>>,
}

/// Where the next events are stored.
enum Location {
    Ready(Vec<Record>),
    Segment { path: PathBuf, reader: Reader, until: EventId },
    Archived(Archived),
}

impl LogDirectory {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path, log_id: [u8; 16], check: Check, view: View) -> Self {
        Self {
            disk,
            dir: dir.to_path_buf(),
            log_id,
            check,
            durable: watch::Sender::new(view.head.event),
            view: RwLock::new(view),
            sealing: Mutex::new(()),
            unpacked: Mutex::new(None),
            noted: Mutex::new(Index::ZERO),
            aside: Mutex::default(),
        }
    }

    pub(super) fn view(&self) -> RwLockReadGuard<'_, View> {
        self.view.read().expect("no code panics while it holds this lock")
    }

    /// For the writer, and for archiving.
    pub(super) fn change(&self) -> RwLockWriteGuard<'_, View> {
        self.view.write().expect("no code panics while it holds this lock")
    }

    pub(super) fn noted(&self) -> MutexGuard<'_, Index> {
        self.noted.lock().expect("no code panics while it holds this lock")
    }

    pub(super) fn truncated_entries(&self) -> MutexGuard<'_, Vec<TruncatedEntries>> {
        self.aside.lock().expect("no code panics while it holds this lock")
    }

    /// Notifies subscribers if the head has changed.
    pub fn announce(&self) {
        let head = self.head().event;
        self.durable.send_if_modified(|announced| std::mem::replace(announced, head) != head);
    }

    /// The end of what is committed.
    pub fn head(&self) -> Head {
        self.view().head
    }

    /// The end of what is durable here, committed or not.
    pub fn tail(&self) -> Head {
        self.view().tail()
    }

    /// The last entry that only the archive has; [`Index::ZERO`] when it has none.
    pub fn last_archived(&self) -> Index {
        self.view().archived.last().map_or(Index::ZERO, |archived| archived.end.index)
    }

    /// The last committed event, and a wake-up whenever that moves.
    pub fn subscribe(&self) -> watch::Receiver<EventId> {
        self.durable.subscribe()
    }

    /// Committed events after the cursor, in order and without gaps; empty only at the head. See
    /// [`crate::Log::read`].
    ///
    /// # Errors
    /// As there.
    pub fn read(&self, after: EventId, max: usize) -> Result<Vec<Record>, ReadError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut cursor = after;
        while records.len() < max && bytes < READ_BYTES {
            let more = self.read_some(cursor, max - records.len())?;
            let Some(last) = more.last() else { break };
            cursor = last.id;
            bytes += more.iter().map(|record| record.bytes.len()).sum::<usize>();
            records.extend(more);
        }
        records.truncate(one_read(records.iter()));
        Ok(records)
    }

    /// As [`Self::read`], from one segment only.
    fn read_some(&self, after: EventId, max: usize) -> Result<Vec<Record>, ReadError> {
        match self.find(after, max)? {
            Location::Ready(records) => Ok(records),
            Location::Segment { path, reader, until } => collect(reader, &path, after, until, max),
            Location::Archived(archived) => {
                let content = self.unpack(&archived)?;
                let limit = content.len() as u64;
                let reader = Reader::new(Source::Memory(content), SEGMENT_HEADER as u64, limit, self.check);
                collect(reader, &archived.path, after, archived.end.event, max)
            }
        }
    }

    fn find(&self, after: EventId, max: usize) -> Result<Location, ReadError> {
        let view = self.view();
        if after > view.head.event {
            return Err(ReadError::Ahead { after, head: view.head.event });
        }
        if after == view.head.event {
            return Ok(Location::Ready(Vec::new()));
        }
        if let Some(records) = view.recent.after(after, max) {
            return Ok(Location::Ready(records));
        }

        // A segment without events ends where it begins, so it is never selected.
        let segment = view.segments.partition_point(|segment| segment.end.event <= after);
        if let Some(segment) = view.segments.get(segment)
            && segment.before.event <= after
        {
            let source = Source::File(Arc::clone(&segment.file));
            let reader =
                Reader::new(source, segment.offset_of_event(after.next()), segment.durable_bytes, self.check);
            return Ok(Location::Segment { path: segment.path.clone(), reader, until: view.head.event });
        }

        let archived = view.archived.partition_point(|archived| archived.end.event <= after);
        let archived = view.archived.get(archived).expect("recovery has seen that nothing is missing");
        Ok(Location::Archived(archived.clone()))
    }

    /// Releases the memory of the last decompressed segment.
    pub(super) fn forget_unpacked(&self) {
        *self.unpacked.lock().expect("no code panics while it holds this lock") = None;
    }

    pub(super) fn unpack(&self, archived: &Archived) -> Result<Bytes, ReadError> {
        let first = archived.before.index.next();
        let cached = self.unpacked.lock().expect("no code panics while it holds this lock").clone();
        if let Some((cached_first, content)) = cached
            && cached_first == first
        {
            return Ok(content);
        }
        let content = archive::unpack(&*self.disk, archived)?;
        *self.unpacked.lock().expect("no code panics while it holds this lock") =
            Some((first, content.clone()));
        Ok(content)
    }
}

/// Reads the events from `after` (exclusive) to `until` (inclusive) from one segment.
///
/// It stops early after `max` events, or after about [`READ_BYTES`].
fn collect(
    mut reader: Reader,
    path: &Path,
    after: EventId,
    until: EventId,
    max: usize,
) -> Result<Vec<Record>, ReadError> {
    let damaged =
        |offset, why: &str| ReadError::Damaged { path: path.to_path_buf(), offset, why: why.into() };
    let mut records: Vec<Record> = Vec::new();
    let mut bytes = 0;
    while records.len() < max && bytes < READ_BYTES && records.last().is_none_or(|last| last.id < until) {
        let (offset, frame) = match reader.next().map_err(ReadError::Disk)? {
            Step::Frame(offset, frame) => (offset, frame),
            Step::End(offset) if records.is_empty() => {
                return Err(damaged(offset, "previously stored events are missing"));
            }
            Step::End(_) => break,
            Step::Bad(offset, why) => return Err(damaged(offset, why)),
        };

        let events = frame.events().map_err(|why| damaged(offset, &why))?;
        let first = frame.header.first;
        for (position, event) in events.into_iter().enumerate() {
            let id = first.plus(position as u64);
            if id > after && id <= until && records.len() < max {
                let expected_id = records.last().map_or(after, |last| last.id).next();
                if id != expected_id {
                    return Err(damaged(offset, "its events do not follow those before"));
                }
                bytes += event.len();
                records.push(Record { id, epoch: frame.header.epoch, bytes: event });
            }
        }
    }
    Ok(records)
}
