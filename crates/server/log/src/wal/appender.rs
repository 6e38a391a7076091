//! Appending to the log. A plain state machine over the disk, without threads or a clock.

use super::{
    format::{
        ARCHIVE, CreateError, FORMAT, Format, Inventory, LOCK, Mode, NOTHING, SEGMENT_HEADER, SNAPSHOTS,
        SegmentHeader, UNFINISHED, Vote, VoteError, save_mark, segment_path,
    },
    frame::{self, Check},
    preallocated_file::is_only_space,
    readable_state::{LogDirectory, Segment},
    recover::{self, OpenError, Recovered},
    replica::{RawEntry, Uncommitted, epoch_payload},
    segment_reader::{Reader, Source, Step},
    truncated::{self, TruncatedError},
};
use crate::{EntryHeader, Head, Kind, ReadError};
use holdfast_os::{Disk, DiskError, DiskFile, DiskLock, Operation, if_exists};
use holdfast_types::{Epoch, EventId, Index, NodeId, Term};
use std::{ops::Deref, path::Path, sync::Arc};

/// The default size of a segment. A start checks every segment that is not archived, and reading an old event
/// decompresses its whole segment, so segments are small.
pub(super) const SEGMENT_BYTES: u64 = 8 << 20;

/// Options of the write-ahead log. The defaults suit a server.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// A new segment begins when the current one would grow past this size.
    pub segment_bytes: u64,
    /// How much space is reserved ahead of the last record, filled with zeroes.
    pub reserve_bytes: u64,
    /// How much memory the most recent events may use.
    pub recent_bytes: usize,
    /// A deliberate mistake, for tests that prove that it would be noticed.
    #[doc(hidden)]
    pub mistake: Option<Mistake>,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES, reserve_bytes: 4 << 20, recent_bytes: 4 << 20, mistake: None }
    }
}

/// A deliberate mistake. The simulator shows that each one visibly breaks an invariant.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Answer an append before its sync.
    AnswerBeforeSync,
    /// Ignore checksums and the hash chain.
    ChecksumIgnored,
    /// Keep the torn tail that recovery should cut off.
    TailNotCut,
    /// Keep entries that another leader has replaced.
    SuffixNotCut,
    /// Decide commands as leader before the own epoch is committed.
    EpochNotAwaited,
    /// Continue in the old term after a restart of the leader.
    LeaderResumes,
    /// Remain leader while the disk does not answer.
    HangingLeads,
    /// Use the own clock as cluster time.
    OwnTime,
    /// Date the answer of a leader by when it is read.
    AgedWhenRead,
    /// Settle an unknown write to PostgreSQL by looking for its row.
    RowLookedFor,
}

/// Why entries were not appended.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The disk is full. Nothing was written, and the next append may succeed.
    #[error("the disk of the log has no space")]
    NoSpace(#[source] DiskError),
    /// The disk failed. Only recovery can tell whether the entries were written. The process must end.
    #[error("disk error in the log; this process must not write to it again")]
    Failed(#[source] DiskError),
    /// An earlier write failed.
    #[error("the log has stopped after a failed write")]
    Stopped,
}

impl GroupError {
    /// The error of the disk, if there is one.
    pub(super) fn into_disk(self) -> Option<DiskError> {
        match self {
            Self::NoSpace(error) | Self::Failed(error) => Some(error),
            Self::Stopped => None,
        }
    }

    /// Classifies an error while replacing a small file. On a full disk the old content is unchanged; after a
    /// failed sync the content is unknown.
    fn of_small_file(error: DiskError) -> Self {
        if is_only_space(&error) { Self::NoSpace(error) } else { Self::Failed(error) }
    }
}

/// The write-ahead log in one directory, opened for writing.
#[derive(Debug)]
pub struct Wal {
    pub(super) store: Arc<LogDirectory>,
    options: Options,
    node: NodeId,
    /// The length of the last segment's file. Everything after its last record is zero.
    reserved: u64,
    buffer: Vec<u8>,
    stopped: bool,
    /// Whether the reserve could not be allocated, see [`Self::lacks_reserve`].
    short: bool,
    _lock: Box<dyn DiskLock>,
}

/// Everything that only reads is in [`LogDirectory`].
impl Deref for Wal {
    type Target = LogDirectory;

    fn deref(&self) -> &LogDirectory {
        &self.store
    }
}

impl Wal {
    /// Creates a log whose first entry opens epoch 1 for `node`. Atomic: after a crash it can be called
    /// again.
    pub fn create(disk: &Arc<dyn Disk>, dir: &Path, cluster: &str, node: NodeId) -> Result<(), CreateError> {
        let format = Format::new(Mode::Standalone, cluster, node);
        if !format.is_writable() {
            return Err(CreateError::Identity);
        }
        Self::begin(disk, dir, &format, &first_segment(&format))
    }

    /// Creates the empty log of a member that joins a cluster. It receives all entries from the other
    /// members.
    pub fn create_member(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        cluster: &str,
        node: NodeId,
    ) -> Result<(), CreateError> {
        let format = Format::new(Mode::Replicated, cluster, node);
        if !format.is_writable() {
            return Err(CreateError::Identity);
        }
        let empty = SegmentHeader { log_id: format.log_id(), before: NOTHING }.encode();
        Self::begin(disk, dir, &format, &empty)
    }

    fn begin(disk: &Arc<dyn Disk>, dir: &Path, format: &Format, content: &[u8]) -> Result<(), CreateError> {
        for part in [dir.to_path_buf(), dir.join(ARCHIVE), dir.join(SNAPSHOTS)] {
            disk.create_dir(&part)?;
        }
        let _lock = disk.lock(&dir.join(LOCK), "creating the log\n")?;
        if disk.exists(&dir.join(FORMAT))? {
            return Err(CreateError::Exists { dir: dir.into() });
        }

        let inventory = Inventory::take(&**disk, dir)?;
        let first = segment_path(dir, Index::new(1));
        if !inventory.archived.is_empty() || inventory.segments.iter().any(|index| index.get() != 1) {
            return Err(CreateError::Remains { dir: dir.into() });
        }
        if !inventory.segments.is_empty() {
            // Nothing can have been appended without `format`, unless that file was removed.
            if disk.open_read(&first)?.size()? > content.len() as u64 {
                return Err(CreateError::Remains { dir: dir.into() });
            }
        }

        holdfast_os::replace_file(&**disk, &first, content)?;
        holdfast_os::replace_file(&**disk, &dir.join(FORMAT), format.encode().as_bytes())?;
        Ok(())
    }

    /// Whether the directory contains a log.
    pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
        disk.exists(&dir.join(FORMAT))
    }

    /// Opens and recovers a log. An incomplete tail is cut off and reported; any other damage is an error.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: Options) -> Result<(Self, Recovered), OpenError> {
        let opened = recover::open(disk, dir, &options)?;
        let wal = Self {
            store: Arc::new(opened.store),
            options,
            node: opened.node,
            reserved: opened.reserved,
            buffer: Vec::with_capacity(1 << 20),
            stopped: false,
            short: false,
            _lock: opened.lock,
        };
        Ok((wal, opened.recovered))
    }

    /// The node that owns this log.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// This node's last vote.
    pub fn vote(&self) -> Result<Vote, VoteError> {
        Vote::load(&*self.store.disk, &self.store.dir)
    }

    /// Makes the vote durable, and allocates its file so that later votes need no disk space.
    pub(super) fn settle_vote(&mut self) -> Result<Vote, VoteError> {
        let store = Arc::clone(&self.store);
        let mut vote = Ok(Vote::default());
        let settled = self.write_using_reserve(|| match Vote::settle(&*store.disk, &store.dir) {
            Err(VoteError::Disk(error)) => Err(error),
            found => {
                vote = found;
                Ok(())
            }
        });
        match settled {
            Ok(()) => vote,
            // The preallocated file could not be created, so the vote stays in the old one.
            Err(error) if is_only_space(&error) => self.vote(),
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces the vote. Durable when it returns. Needs no disk space, except on file systems that copy on
    /// write: there it may use the reserve. If that fails too, the old vote is unchanged.
    pub fn save_vote(&mut self, vote: Vote) -> Result<(), GroupError> {
        if self.stopped {
            return Err(GroupError::Stopped);
        }
        let store = Arc::clone(&self.store);
        let saved = self.write_using_reserve(|| vote.save(&*store.disk, &store.dir));
        let saved = saved.map_err(GroupError::of_small_file);
        self.stopped |= matches!(saved, Err(GroupError::Failed(_)));
        saved
    }

    /// Saves the entries after `last` before they are truncated; see [`super::truncated`].
    pub(super) fn save_truncated(&mut self, last: Index) -> Result<(), GroupError> {
        if self.stopped || last >= self.tail().index {
            return Ok(());
        }

        let store = Arc::clone(&self.store);
        let mut read_error = None;
        let saved = self.write_using_reserve(|| match truncated::save_copy(&store, last) {
            Ok(()) => Ok(()),
            Err(TruncatedError::Disk(error) | TruncatedError::Read(ReadError::Disk(error))) => Err(error),
            Err(TruncatedError::Read(error)) => {
                read_error = Some(error);
                Ok(())
            }
        });

        if let Some(error) = read_error {
            let source = std::io::Error::other(error.to_string());
            return Err(GroupError::Failed(DiskError::new(Operation::Read, &store.dir, source)));
        }
        saved.map_err(GroupError::of_small_file)
    }

    /// Writes small files. If the disk is full, the reserve is released for them.
    pub(super) fn write_using_reserve(
        &mut self,
        mut write: impl FnMut() -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        match write() {
            Err(error) if error.is_no_space() && self.reserved > self.used() => {
                self.short = true;
                self.reserved = self.used();
                self.last_file().set_len(self.reserved)?;
                write()
            }
            result => result,
        }
    }

    /// Appends `entries` with a single write and a single sync.
    ///
    /// The entries are durable when this function returns. Readers see them only after [`Self::commit`].
    pub fn append(&mut self, entries: &[RawEntry]) -> Result<(), GroupError> {
        if self.stopped {
            return Err(GroupError::Stopped);
        }
        if entries.is_empty() {
            return Ok(());
        }

        // Encode all entries into one buffer, and remember where each entry ends in it.
        self.buffer.clear();
        let mut encoded = Vec::with_capacity(entries.len());
        let mut tail = self.tail();
        let synced = tail.index;
        for entry in entries {
            let (mut header, events) = entry.encode_after(&tail);
            frame::encode(&mut self.buffer, &mut header, synced, &tail.chain, |out| {
                out.extend_from_slice(&entry.payload);
            });
            tail = header.head();
            encoded.push((Uncommitted::new(&header, &entry.payload, events), self.buffer.len() as u64));
        }

        self.make_durable()?;

        // Add the new entries to the segment's index, and queue them until they are committed.
        let mut view = self.store.change();
        let view = &mut *view;
        let segment = view.segments.last_mut().expect("a log has a segment");
        let buffer_offset = segment.durable_bytes;
        let mut offset = segment.durable_bytes;
        for (uncommitted, end_in_buffer) in encoded {
            segment.add_record(offset, buffer_offset + end_in_buffer, uncommitted.end);
            offset = buffer_offset + end_in_buffer;
            view.replica.push_uncommitted(uncommitted);
        }
        Ok(())
    }

    /// Commits everything that is durable. Only for a log without other members.
    pub fn commit(&mut self) {
        self.store.commit(self.tail().index).expect("it is durable");
    }

    /// Writes and syncs the buffer. After any error except a full disk, the log accepts no more writes.
    fn make_durable(&mut self) -> Result<(), GroupError> {
        let result = self.make_room().and_then(|()| self.write());
        self.stopped |= matches!(result, Err(GroupError::Failed(_)));
        result
    }

    fn used(&self) -> u64 {
        self.store.view().segments.last().expect("a log has a segment").durable_bytes
    }

    fn last_file(&self) -> Arc<dyn DiskFile> {
        Arc::clone(&self.store.view().segments.last().expect("a log has a segment").file)
    }

    /// Whether the reserve could not be allocated. Appends still succeed within the remaining space, but new
    /// work should wait.
    pub(super) fn lacks_reserve(&self) -> bool {
        self.short
    }

    /// Tries again to allocate the reserve.
    pub(super) fn replenish(&mut self) -> Result<(), GroupError> {
        if self.short && !self.stopped {
            let used = self.used();
            self.reserve(used)?;
        }
        Ok(())
    }

    /// Makes sure that the buffer fits into the reserved space of the last segment. May begin a new segment.
    fn make_room(&mut self) -> Result<(), GroupError> {
        let size = self.buffer.len() as u64;
        let used = self.used();
        if used > SEGMENT_HEADER as u64 && used + size > self.options.segment_bytes {
            match self.rotate() {
                // If a new segment cannot be created, the last one may grow past its limit.
                Err(GroupError::NoSpace(_)) if used + size <= self.reserved => self.short = true,
                rotated => rotated?,
            }
        }
        let end = self.used() + size;
        if end + self.options.reserve_bytes / 2 <= self.reserved {
            return Ok(());
        }
        self.reserve(end)
    }

    /// Reserves space after `end`, or at least up to it.
    fn reserve(&mut self, end: u64) -> Result<(), GroupError> {
        let file = self.last_file();
        // If the full reserve does not fit, reserve only what is needed.
        for target in [end + self.options.reserve_bytes, end] {
            let allocated = if target > self.reserved { file.allocate(target) } else { Ok(()) };
            match allocated {
                Ok(()) => {
                    self.short = target == end && self.options.reserve_bytes > 0;
                    self.reserved = self.reserved.max(target);
                    return Ok(());
                }
                Err(error) if error.is_no_space() => {
                    self.short = true;
                    file.set_len(self.reserved).map_err(GroupError::Failed)?;
                    if target == end {
                        return Err(GroupError::NoSpace(error));
                    }
                }
                Err(error) => return Err(GroupError::Failed(error)),
            }
        }
        unreachable!("the last goal returns")
    }

    /// Begins a new segment with a full reserve. All entries of the last one are durable.
    fn rotate(&mut self) -> Result<(), GroupError> {
        let disk = &*self.store.disk;
        let before = self.tail();
        let path = segment_path(&self.store.dir, before.index.next());
        let new = path.with_extension(format!("seg{UNFINISHED}"));
        let made = self.make_segment(&new, before);
        let (file, reserved) = match made {
            Ok(made) => made,
            Err(error) if error.is_no_space() && error.operation != Operation::Sync => {
                if_exists(disk.remove(&new)).map_err(GroupError::Failed)?;
                return Err(GroupError::NoSpace(error));
            }
            Err(error) => return Err(GroupError::Failed(error)),
        };
        disk.rename(&new, &path).and_then(|()| disk.sync_dir(&self.store.dir)).map_err(GroupError::Failed)?;
        // Releases the unused reserve. If that fails, the file only keeps some zeroes.
        let _best_effort = self.last_file().set_len(self.used());
        self.reserved = reserved;
        self.short = false;
        self.store.change().segments.push(Segment::new(before, path, file));
        Ok(())
    }

    fn make_segment(&self, new: &Path, before: Head) -> Result<(Arc<dyn DiskFile>, u64), DiskError> {
        let disk = &*self.store.disk;
        if_exists(disk.remove(new))?;
        let file: Arc<dyn DiskFile> = disk.create(new)?.into();
        let header = SegmentHeader { log_id: self.store.log_id, before };
        file.write_at(0, &header.encode())?;
        let reserved = SEGMENT_HEADER as u64 + self.buffer.len() as u64 + self.options.reserve_bytes;
        file.allocate(reserved)?;
        file.sync_data()?;
        Ok((file, reserved))
    }

    fn write(&mut self) -> Result<(), GroupError> {
        let file = self.last_file();
        let used = self.used();
        if let Err(error) = file.write_at(used, &self.buffer) {
            if !error.is_no_space() {
                return Err(GroupError::Failed(error));
            }
            // A file system that copies on write may run out of space even within the reserve. A later
            // recovery must not find the part that was written.
            file.set_len(used).and_then(|()| file.sync_data()).map_err(GroupError::Failed)?;
            self.reserved = used;
            return Err(GroupError::NoSpace(error));
        }
        if self.options.mistake == Some(Mistake::AnswerBeforeSync) {
            return Ok(());
        }
        file.sync_data().map_err(GroupError::Failed)
    }

    /// Truncates the log after `last`, because a leader has different entries there. Only uncommitted entries
    /// may be truncated, never archived ones or those in a snapshot.
    pub fn cut_suffix(&mut self, last: Index) -> Result<(), GroupError> {
        if self.stopped {
            return Err(GroupError::Stopped);
        }
        if last >= self.tail().index || self.options.mistake == Some(Mistake::SuffixNotCut) {
            return Ok(());
        }
        assert!(last >= self.last_archived(), "what is archived is committed, and is never cut");
        let cut = self.cut(last);
        self.stopped |= matches!(cut, Err(GroupError::Failed(_)));
        cut
    }

    fn cut(&mut self, last: Index) -> Result<(), GroupError> {
        let store = Arc::clone(&self.store);
        let disk = &*store.disk;
        let (end, used, file) = {
            let view = store.view();
            let position = view.segments.partition_point(|segment| segment.before.index < last);
            // The first segment may lose all its entries, but the file stays.
            let position = position.saturating_sub(1);
            let segment = &view.segments[position];
            (segment.before, segment.durable_bytes, Arc::clone(&segment.file))
        };
        let (head, offset) = find_end(end, used, &file, last).map_err(GroupError::Failed)?;

        let snapshots = Inventory::take(disk, &store.dir).map_err(GroupError::Failed)?.snapshots;
        assert!(
            snapshots.iter().all(|event| *event <= head.event),
            "what a snapshot reflects is committed, and is never cut"
        );
        assert!(store.head().index <= head.index, "what is committed is never cut");

        // The mark contains what the next start must find, so it is lowered first. If that fails on a full
        // disk, nothing has changed.
        let lower_mark = || save_mark(disk, &store.dir, &head);
        self.write_using_reserve(lower_mark).map_err(GroupError::of_small_file)?;
        self.cut_files(head, offset, &file).map_err(GroupError::Failed)
    }

    /// Truncates the log on disk so that it ends at `head`, which lies at `offset` in the segment `file`.
    fn cut_files(&mut self, head: Head, offset: u64, file: &Arc<dyn DiskFile>) -> Result<(), DiskError> {
        let store = Arc::clone(&self.store);
        let disk = &*store.disk;

        // Remove the segments after `head`, newest first. Each removal is synced, so that a crash leaves no gap.
        loop {
            let path = {
                let mut view = store.change();
                let newest = view.segments.last().expect("a log has a segment");
                if newest.before.index < head.index || view.segments.len() == 1 {
                    break;
                }
                let path = newest.path.clone();
                view.segments.pop();
                path
            };
            disk.remove(&path)?;
            disk.sync_dir(&store.dir)?;
        }

        file.set_len(offset)?;
        file.sync_data()?;

        let mut view = store.change();
        view.segments.last_mut().expect("a log has a segment").cut(offset, head);
        view.replica.cut(&head);
        drop(view);
        self.reserved = offset;
        Ok(())
    }

    /// Stores the end of the log, so that the next start notices if entries are missing, and releases the
    /// lock. Without it the log is as safe as after a crash.
    pub fn close(self) -> Result<(), DiskError> {
        if self.stopped {
            return Ok(());
        }
        save_mark(&*self.store.disk, &self.store.dir, &self.tail())
    }
}

/// The head after the entry `last`, and the offset where its record ends.
fn find_end(
    before: Head,
    used: u64,
    file: &Arc<dyn DiskFile>,
    last: Index,
) -> Result<(Head, u64), DiskError> {
    let mut reader = Reader::new(Source::File(Arc::clone(file)), SEGMENT_HEADER as u64, used, Check::Full);
    let mut head = before;
    let mut end_offset = None;

    loop {
        match reader.next()? {
            Step::Frame(offset, _) if head.index == last => {
                end_offset.get_or_insert(offset);
                break;
            }
            Step::Frame(_, frame) => head = frame.head(),
            Step::End(offset) => {
                end_offset.get_or_insert(offset);
                break;
            }
            Step::Bad(offset, why) => {
                let error = std::io::Error::other(format!("at offset {offset}: {why}"));
                return Err(DiskError::new(Operation::Read, file.path(), error));
            }
        }
    }
    Ok((head, end_offset.unwrap_or(used)))
}

/// The first segment of a new log, with the entry that opens the first epoch.
fn first_segment(format: &Format) -> Vec<u8> {
    let mut bytes = SegmentHeader { log_id: format.log_id(), before: NOTHING }.encode().to_vec();
    let mut header = EntryHeader {
        kind: Kind::Epoch,
        index: Index::new(1),
        term: Term::new(1),
        leader: format.node,
        epoch: Epoch::new(1),
        first: EventId::new(1),
        count: 0,
        chain: [0; 32],
    };
    let payload = epoch_payload(format.node, b"the log was created");
    frame::encode(&mut bytes, &mut header, Index::ZERO, &NOTHING.chain, |out| {
        out.extend_from_slice(&payload)
    });
    bytes
}
