//! Opening a log: what is taken, what is dropped, and what stops the start.
//!
//! Every record that is not archived is read and checked, with the chain. Then:
//!
//! - In a segment that is not the last, everything must be there and right, up to where the next
//!   segment says that it begins.
//! - In the last segment, something that is not a record may be the remains of a write that a
//!   crash tore. A torn write may have lost its beginning and kept its end, so whole records may
//!   stand behind it. But no record written later can know the torn one as durable. If one does,
//!   the torn one was durable once and is now damaged, and the log does not start.
//! - Only then is the tail cut off, and it is reported.
//! - A log that ends before its mark, its newest snapshot or what is noted as committed has lost
//!   something.

use super::{
    appender::{Mistake, Options},
    archive::{self, Archived},
    format::{
        ARCHIVE, CommittedNote, CreateError, FORMAT, Format, FormatProblem, Inventory, LOCK, Mode, NOTHING,
        SEGMENT_HEADER, SegmentHeader, VERSION, VoteError, archive_path, load_mark, segment_path,
        snapshot_path,
    },
    frame::{self, Check, Decoded},
    quarantine,
    readable_state::{LogDirectory, Recent, Segment, View},
    repair,
    replica::Replica,
    segment_reader::{self, Source, Stop},
    snapshot,
};
use crate::{Head, ReadError};
use bytes::Bytes;
use holdfast_os::{Disk, DiskError, DiskFile, DiskLock};
use holdfast_types::{EventId, Index, NodeId};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The maximum number of entries in a torn write.
const TORN_ENTRIES: u64 = 1 << 20;

/// The result of recovery.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The end of the log.
    pub head: Head,
    /// The cluster identity, set when the log was created.
    pub cluster: String,
    /// The number of plain segments.
    pub segments: usize,
    /// The number of archived segments.
    pub archived: usize,
    /// The incomplete tail that was cut off. It was never acknowledged.
    pub dropped: Option<Dropped>,
}

/// A tail that was cut off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// The file.
    pub segment: PathBuf,
    /// Where it began.
    pub offset: u64,
    /// The size of what was dropped, without trailing zeroes.
    pub bytes: u64,
}

const RESTORE: &str = "run `holdfast log verify` to see all damage, keep a copy of the directory, and \
    restore the file from a backup; nothing was changed";

/// Why a log could not be opened. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has opened it.
    #[error("{} is in use by another process ({holder}); stop that one, or use another data directory", dir.display())]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// The description that the other process left.
        holder: String,
    },
    /// There is no log.
    #[error("{} holds no log", dir.display())]
    NotCreated {
        /// The directory.
        dir: PathBuf,
    },
    /// A later version wrote the log.
    #[error(
        "{} is in log format {found}, and this program knows formats up to {VERSION}; \
         start the newer holdfast that wrote it", dir.display()
    )]
    NewerFormat {
        /// The directory.
        dir: PathBuf,
        /// The version found.
        found: u32,
    },
    /// The file `format` is damaged.
    #[error("{} is damaged; {RESTORE}", path.display())]
    FormatDamaged {
        /// The file.
        path: PathBuf,
    },
    /// A file is damaged.
    #[error("{} is damaged at offset {offset}: {why}; {RESTORE}", segment.display())]
    Damaged {
        /// The file.
        segment: PathBuf,
        offset: u64,
        /// What is wrong.
        why: String,
    },
    /// A file is missing.
    #[error("the log lacks its entries from {from} on, up to {next}: a segment is missing; {RESTORE}", next = next.display())]
    Missing {
        /// The first entry that is missing.
        from: Index,
        /// The file after the gap.
        next: PathBuf,
    },
    /// The log ends before an event that was durable.
    #[error(
        "{} ends at offset {offset} with event {found}, but {witness} shows that event {durable} was durable; {RESTORE}",
        segment.display()
    )]
    Shortened {
        /// The last file.
        segment: PathBuf,
        /// Where it ends.
        offset: u64,
        /// The log's last event.
        found: EventId,
        durable: EventId,
        /// The file that shows it.
        witness: String,
    },
    /// A repair was interrupted while it replaced files.
    #[error("the repair of {} was interrupted; start its server to resume it", dir.display())]
    Replacing {
        /// The directory.
        dir: PathBuf,
    },
    /// Another member has refused this directory as an older copy.
    #[error("{} must not be started again: {why}", dir.display())]
    Refused {
        /// The directory.
        dir: PathBuf,
        /// The reason that the other member gave.
        why: String,
    },
    /// The log could not be created.
    #[error(transparent)]
    Create(#[from] CreateError),
    /// The committed entries cannot be read.
    #[error("the log cannot be read")]
    Read(#[source] ReadError),
    /// The vote cannot be read.
    #[error(transparent)]
    Vote(#[from] VoteError),
    /// The writer thread could not be started.
    #[error("cannot start the log writer")]
    Thread(#[source] io::Error),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl From<ReadError> for OpenError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Disk(error) => Self::Disk(error),
            error => Self::Read(error),
        }
    }
}

impl OpenError {
    /// Whether the damage can be repaired from other members; see [`super::Repair`].
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::Missing { .. }
                | Self::Shortened { .. }
                | Self::Replacing { .. }
                | Self::Read(ReadError::Damaged { .. })
        )
    }
}

/// A checked log directory. Nothing was changed.
pub(super) struct Opened {
    pub store: LogDirectory,
    pub node: NodeId,
    pub reserved: u64,
    pub lock: Box<dyn DiskLock>,
    pub recovered: Recovered,
}

/// A checked log directory. Nothing was changed.
pub(super) struct Inspected {
    pub format: Format,
    pub check: Check,
    pub archived: Vec<Archived>,
    pub segments: Segments,
    unfinished: Vec<PathBuf>,
    /// Plain segments that are also archived.
    already_archived: Vec<PathBuf>,
}

/// Checks that the log in `dir` can be opened, and returns its files. Nothing is changed on disk.
pub(super) fn inspect_dir(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    options: &Options,
) -> Result<Inspected, OpenError> {
    if !disk.exists(&dir.join(FORMAT))? {
        return Err(OpenError::NotCreated { dir: dir.into() });
    }

    let format = read_format(&**disk, dir)?;
    if repair::is_replacing(&**disk, dir)? {
        return Err(OpenError::Replacing { dir: dir.into() });
    }
    if let Some((segment, why)) = quarantine::suspected(&**disk, dir)? {
        return Err(OpenError::Damaged { segment, offset: 0, why });
    }

    let log_id = format.log_id();
    let check = if options.mistake == Some(Mistake::ChecksumIgnored) { Check::Ignored } else { Check::Full };

    // Read the stored durable and committed positions before the segments. A running writer may advance them, and
    // they must not be ahead of the segments that are checked.
    let mark = load_mark(&**disk, dir)?;
    let commit_note = CommittedNote::load(&**disk, dir)?;

    let inventory = Inventory::take(&**disk, dir)?;
    let archived = open_archive(&**disk, dir, log_id, &inventory.archived)?;
    let archive_end = archived.last().map_or(NOTHING, |archived| archived.end);

    // A crash during archiving can leave a segment both in the archive and in its original file.
    let (already_archived, live) =
        split_off_archived(&**disk, dir, &archived, &inventory.segments, archive_end)?;
    let segments = open_segments(disk, dir, log_id, archive_end, &live, check)?;
    check_reaches_stored_positions(&segments.all, mark, commit_note)?;
    check_snapshots(&**disk, dir, &segments.all, &inventory.snapshots, &log_id)?;
    Ok(Inspected { format, check, archived, segments, unfinished: inventory.unfinished, already_archived })
}

/// Locks and checks a log directory, and then cleans up after a crash.
pub(super) fn open(disk: Arc<dyn Disk>, dir: &Path, options: &Options) -> Result<Opened, OpenError> {
    if !disk.exists(&dir.join(FORMAT))? {
        return Err(OpenError::NotCreated { dir: dir.into() });
    }
    let lock = lock(&*disk, dir)?;

    let Inspected { format, check, archived, segments, unfinished, already_archived } =
        inspect_dir(&disk, dir, options)?;
    let Segments { all: segments, dropped, mut reserved, last_group } = segments;
    let log_id = format.log_id();
    let last = segments.last().expect("a log has a segment");
    let head = last.end;

    // The checks have passed, so the directory may be changed now. First remove the leftovers of interrupted work.
    for path in &unfinished {
        disk.remove(path)?;
    }
    repair::clear(&*disk, dir)?;
    quarantine::clear_suspect(&*disk, dir)?;

    // Remove the segments that also exist in the archive. The archive's directory is synced first, so that a crash
    // cannot lose both copies.
    if !already_archived.is_empty() {
        disk.sync_dir(&dir.join(ARCHIVE))?;
    }
    for path in &already_archived {
        disk.remove(path)?;
    }

    // Cut off an incomplete last write. Tests can turn that off with a deliberate `Mistake`.
    if let Some(dropped) = &dropped
        && options.mistake != Some(Mistake::TailNotCut)
    {
        last.file.set_len(dropped.offset)?;
        reserved = dropped.offset;
        tracing::warn!(segment = %dropped.segment.display(), offset = dropped.offset, bytes = dropped.bytes,
            event = head.event.get(), "truncated an incomplete tail that was never acknowledged");
    }
    rewrite_last_group(last, last_group)?;
    disk.sync_dir(dir)?;

    let recovered = Recovered {
        head,
        cluster: format.cluster,
        segments: segments.len(),
        archived: archived.len(),
        dropped,
    };
    let recent = Recent::new(options.recent_bytes);
    let view = View { head, segments, archived, recent, replica: Replica::default() };
    let store = LogDirectory::new(disk, dir, log_id, check, view);
    store.show_committed(format.mode == Mode::Standalone)?;
    Ok(Opened { store, node: format.node, reserved, lock, recovered })
}

/// Makes the last group durable before it is read. After a kill it may exist in the page cache only, and
/// after a failed sync the kernel considers the pages clean, so a sync alone would do nothing. Writing the
/// same bytes again forces them to disk.
fn rewrite_last_group(last: &Segment, from: u64) -> Result<(), DiskError> {
    let size =
        usize::try_from(last.durable_bytes.saturating_sub(from)).expect("a group fits the address space");
    let mut bytes = vec![0; size];
    let read = last.file.read_at(from, &mut bytes)?;
    last.file.write_at(from, &bytes[..read])?;
    last.file.sync_data()
}

/// Locks the log against other processes.
///
/// # Errors
/// One has it open, or the disk failed.
pub fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DiskLock>, OpenError> {
    let path = dir.join(LOCK);
    match disk.lock(&path, &format!("process {}", std::process::id())) {
        Ok(lock) => Ok(lock),
        Err(error) if error.is_locked() => {
            let holder = disk.read(&path).unwrap_or_default();
            let holder = String::from_utf8_lossy(&holder).trim().to_string();
            Err(OpenError::Locked { dir: dir.into(), holder })
        }
        Err(error) => Err(error.into()),
    }
}

/// The node that owns the log in this directory.
///
/// # Errors
/// There is no log, or what says so cannot be read.
pub fn node_of(disk: &dyn Disk, dir: &Path) -> Result<NodeId, OpenError> {
    if !disk.exists(&dir.join(FORMAT))? {
        return Err(OpenError::NotCreated { dir: dir.into() });
    }
    Ok(read_format(disk, dir)?.node)
}

/// Durably marks the log in this directory with the format of its events, so that an older program refuses to open it.
/// The caller must have that log open, or must have just created it.
///
/// # Errors
/// The file `format` cannot be read or replaced. It then has the old version or the new one.
pub fn raise_version(disk: &dyn Disk, dir: &Path, version: u32) -> Result<(), OpenError> {
    let mut format = read_format(disk, dir)?;
    if format.version < version {
        format.version = version;
        holdfast_os::replace_file(disk, &dir.join(FORMAT), format.encode().as_bytes())?;
    }
    Ok(())
}

pub(super) fn read_format(disk: &dyn Disk, dir: &Path) -> Result<Format, OpenError> {
    let path = dir.join(FORMAT);
    Format::decode(&disk.read(&path)?).map_err(|problem| match problem {
        FormatProblem::Newer(found) => OpenError::NewerFormat { dir: dir.into(), found },
        FormatProblem::Unreadable => OpenError::FormatDamaged { path },
    })
}

/// The cluster and the node that own the log in this directory; none if there is no log. Reads one small
/// file.
///
/// # Errors
/// It cannot be read, is damaged, or is of a newer Holdfast.
pub fn owner(disk: &dyn Disk, dir: &Path) -> Result<Option<(String, NodeId)>, OpenError> {
    if !disk.exists(&dir.join(FORMAT))? {
        return Ok(None);
    }
    let format = read_format(disk, dir)?;
    Ok(Some((format.cluster, format.node)))
}

/// The headers of the archived segments, in order and without gaps.
fn open_archive(
    disk: &dyn Disk,
    dir: &Path,
    log_id: [u8; 16],
    found: &[Index],
) -> Result<Vec<Archived>, OpenError> {
    let mut archived: Vec<Archived> = Vec::with_capacity(found.len());
    let mut head = NOTHING;
    for first in found {
        let path = archive_path(dir, *first);
        if *first != head.index.next() {
            return Err(OpenError::Missing { from: head.index.next(), next: path });
        }
        let damaged = |why: &str| OpenError::Damaged { segment: path.clone(), offset: 0, why: why.into() };
        let header = Archived::read(disk, &path)?.map_err(damaged)?;
        if header.log_id != log_id {
            return Err(damaged("it belongs to another log"));
        }
        if header.before != head {
            return Err(damaged("it does not chain to the segment before it"));
        }
        head = header.end;
        archived.push(header);
    }
    Ok(archived)
}

/// Splits plain segments into those that are also archived, after a crash, and the others.
fn split_off_archived(
    disk: &dyn Disk,
    dir: &Path,
    archived: &[Archived],
    segments: &[Index],
    history: Head,
) -> Result<(Vec<PathBuf>, Vec<Index>), OpenError> {
    let mut already_archived = Vec::new();
    for first in segments.iter().filter(|first| **first <= history.index) {
        let path = segment_path(dir, *first);
        let matching = archived.iter().find(|archived| archived.before.index.next() == *first);
        let archived = matching.ok_or_else(|| OpenError::Damaged {
            segment: path.clone(),
            offset: 0,
            why: "it overlaps the archive".into(),
        })?;
        archive::unpack(disk, archived).map_err(|error| match error {
            ReadError::Disk(error) => OpenError::Disk(error),
            error => OpenError::Damaged {
                segment: archived.path.clone(),
                offset: 0,
                why: format!(
                    "{error}; the same entries are in {}, so the archived file can be moved away",
                    path.display()
                ),
            },
        })?;
        already_archived.push(path);
    }
    Ok((already_archived, segments.iter().copied().filter(|first| *first > history.index).collect()))
}

/// The plain segments, and the state of the last one.
pub(super) struct Segments {
    pub all: Vec<Segment>,
    pub dropped: Option<Dropped>,
    reserved: u64,
    last_group: u64,
}

fn open_segments(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    log_id: [u8; 16],
    history: Head,
    firsts: &[Index],
    check: Check,
) -> Result<Segments, OpenError> {
    let mut segments = Vec::with_capacity(firsts.len());
    let mut head = history;
    let mut tail = (None, 0);
    let mut last_group = 0;
    for (position, first) in firsts.iter().enumerate() {
        let path = segment_path(dir, *first);
        if *first != head.index.next() {
            return Err(missing_or_damaged(segments.last(), head, path));
        }
        let mut segment = open_segment(&**disk, path, log_id, head)?;
        let is_last = position + 1 == firsts.len();
        let walked = scan_segment(&mut segment, check)?;

        last_group = walked.last_group;
        match walked.stop {
            Stop::Clean if !is_last => {}
            Stop::Broken(offset, why) if !is_last => return Err(damaged(&segment, offset, why)),
            stop => tail = classify_tail(&segment, stop)?,
        }
        head = segment.end;
        segments.push(segment);
    }

    if segments.is_empty() {
        return Err(OpenError::Missing { from: history.index.next(), next: dir.to_path_buf() });
    }
    Ok(Segments { all: segments, dropped: tail.0, reserved: tail.1, last_group })
}

/// The error for a gap before the file `next`: the segment before it is incomplete, or a file is missing.
fn missing_or_damaged(before: Option<&Segment>, head: Head, next: PathBuf) -> OpenError {
    match before {
        Some(segment) if has_content(segment) => damaged(
            segment,
            segment.durable_bytes,
            format!("missing entry: the next segment is {}", next.display()),
        ),
        _ => OpenError::Missing { from: head.index.next(), next },
    }
}

/// Whether anything but zeroes follows the last record.
fn has_content(segment: &Segment) -> bool {
    rest(segment).is_ok_and(|bytes| bytes.iter().any(|byte| *byte != 0))
}

fn rest(segment: &Segment) -> Result<Bytes, DiskError> {
    let size = segment.file.size()?;
    let mut bytes = vec![0; usize::try_from(size.saturating_sub(segment.durable_bytes)).unwrap_or(0)];
    let read = segment.file.read_at(segment.durable_bytes, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes.into())
}

pub(super) fn open_segment(
    disk: &dyn Disk,
    path: PathBuf,
    log_id: [u8; 16],
    before: Head,
) -> Result<Segment, OpenError> {
    let file: Arc<dyn DiskFile> = disk.open(&path)?.into();
    let damaged = |why: &str| OpenError::Damaged { segment: path.clone(), offset: 0, why: why.into() };
    let header = SegmentHeader::read(&*file)?.map_err(damaged)?;
    if header.log_id != log_id {
        return Err(damaged("it belongs to another log"));
    }
    if header.before != before {
        return Err(damaged("it does not chain to the segment before it"));
    }
    Ok(Segment::new(before, path, file))
}

fn damaged(segment: &Segment, offset: u64, why: impl Into<String>) -> OpenError {
    OpenError::Damaged { segment: segment.path.clone(), offset, why: why.into() }
}

/// The result of reading a segment.
pub(super) struct Walked {
    pub stop: Stop,
    /// The offset of the last group: the records that were written together last.
    pub last_group: u64,
}

/// Reads and checks every record of a segment, and indexes them.
pub(super) fn scan_segment(segment: &mut Segment, check: Check) -> Result<Walked, OpenError> {
    let source = Source::File(Arc::clone(&segment.file));
    let mut synced = None;
    let mut last_group = SEGMENT_HEADER as u64;
    let stop = segment_reader::walk(source, segment.before, check, |offset, frame, next| {
        segment.add_record(offset, next, frame.head());
        if synced.replace(frame.synced) != Some(frame.synced) {
            last_group = offset;
        }
    });
    match stop? {
        Stop::Misplaced(offset, why) => Err(damaged(segment, offset, why)),
        stop => Ok(Walked { stop, last_group }),
    }
}

/// Classifies what follows the last record of the last segment: nothing, a torn tail, or damage. Returns the
/// tail to cut, and the length of the file.
pub(super) fn classify_tail(segment: &Segment, stop: Stop) -> Result<(Option<Dropped>, u64), OpenError> {
    let bytes = rest(segment)?;
    let length = segment.durable_bytes + bytes.len() as u64;
    let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else {
        // Cutting the file restores its alignment.
        return Ok((None, length));
    };
    let lost = segment.end.index.next();
    if let Some(offset) = find_witness(&bytes, lost) {
        let what = match stop {
            Stop::Clean => "missing entry".to_string(),
            Stop::Broken(_, why) | Stop::Misplaced(_, why) => {
                format!("invalid entry: {why}")
            }
        };
        let behind = segment.durable_bytes + offset as u64;
        let why = format!("{what}; the entry at offset {behind} shows that entry {lost} was durable");
        return Err(damaged(segment, segment.durable_bytes, why));
    }
    let dropped =
        Dropped { segment: segment.path.clone(), offset: segment.durable_bytes, bytes: last as u64 + 1 };
    Ok((Some(dropped), length))
}

/// A valid record that was written when the entry `lost` was already durable.
fn find_witness(bytes: &Bytes, lost: Index) -> Option<usize> {
    let range = lost.get()..=lost.get() + TORN_ENTRIES;
    (0..bytes.len()).step_by(frame::ALIGN).find(|at| {
        if !frame::may_begin(&bytes[*at..], &range) {
            return false;
        }
        match frame::decode(&bytes.slice(*at..), Check::Full) {
            Decoded::Frame(frame, _) => frame.synced >= lost,
            _ => false,
        }
    })
}

/// The error for a log that is shorter than a witness shows.
fn shortened(last: &Segment, durable: EventId, witness: String) -> OpenError {
    let segment = last.path.clone();
    let offset = last.durable_bytes;
    let found = last.end.event;
    OpenError::Shortened { segment, offset, found, durable, witness }
}

/// Checks that the log reaches the stored mark and commit index.
fn check_reaches_stored_positions(
    segments: &[Segment],
    mark: Option<Head>,
    commit_note: Option<CommittedNote>,
) -> Result<(), OpenError> {
    let last = segments.last().expect("a log has a segment");
    if let Some(mark) = mark {
        if mark.index > last.end.index {
            return Err(shortened(last, mark.event, "the clean shutdown marker".into()));
        }
        let ends = segments.iter().map(|segment| segment.end).chain(segments.iter().map(|s| s.before));
        for head in ends.filter(|head| head.index == mark.index) {
            if head.chain != mark.chain {
                return Err(damaged(last, 0, "its history does not match the clean shutdown marker"));
            }
        }
    }
    let committed_head = commit_note.map_or(NOTHING, |note| note.head);
    if committed_head.index > last.end.index {
        return Err(shortened(last, committed_head.event, "the saved commit index".into()));
    }
    Ok(())
}

/// Checks that no valid snapshot is newer than the log.
fn check_snapshots(
    disk: &dyn Disk,
    dir: &Path,
    segments: &[Segment],
    snapshots: &[EventId],
    log_id: &[u8; 16],
) -> Result<(), OpenError> {
    let last = segments.last().expect("a log has a segment");
    for at in snapshots.iter().rev().take_while(|at| **at > last.end.event) {
        let path = snapshot_path(dir, *at);
        if snapshot::decode(&disk.read(&path)?, log_id, *at).is_ok() {
            return Err(shortened(last, *at, format!("the snapshot {}", path.display())));
        }
    }
    Ok(())
}
