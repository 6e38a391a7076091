//! Reads a log without opening it for writing, for `log verify` and `log cat`.
//!
//! Neither needs a lock, so both work on a copy, on a log that does not start, and on one in use (whose last
//! record may then be incomplete).

use super::{
    archive::{self, Archived},
    format::{
        Format, Inventory, NOTHING, SEGMENT_HEADER, SegmentHeader, archive_path, load_mark, segment_path,
        snapshot_path,
    },
    frame::Check,
    readable_state::Segment,
    recover::{self, Dropped, OpenError},
    segment_reader::{self, Source, Stop},
    snapshot,
};
use crate::{EntryHeader, Head, Kind, ReadError};
use bytes::Bytes;
use holdfast_os::{Disk, DiskError, DiskFile};
use holdfast_types::{EventId, Index};
use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A problem in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The file.
    pub path: PathBuf,
    pub offset: u64,
    /// What is wrong.
    pub what: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged at offset {}: {}", self.path.display(), self.offset, self.what)
    }
}

/// The result of checking a log.
#[derive(Clone, Debug)]
pub struct Report {
    /// The cluster identity; empty if it cannot be read.
    pub cluster: String,
    /// The end of the valid entries.
    pub head: Head,
    /// Plain segments.
    pub segments: usize,
    /// Archived segments.
    pub archived: usize,
    pub snapshots: usize,
    /// Valid entries.
    pub entries: u64,
    /// Valid events.
    pub events: u64,
    /// An incomplete append at the end, which was never acknowledged. The next start cuts it off.
    pub torn_tail: Option<Problem>,
    pub problems: Vec<Problem>,
}

impl Report {
    /// Whether the log has no problems.
    pub fn is_good(&self) -> bool {
        self.problems.is_empty()
    }

    /// Adds the next file, which must follow the one before it.
    fn add(&mut self, file: &CheckedFile, path: &Path) {
        let expected = self.head.index.next();
        if let Some(before) = file.before {
            if file.log_file.first > expected {
                let what = format!("the entries from {expected} on, up to this file, are missing");
                self.problem(path, 0, what);
            } else if before != self.head {
                self.problem(path, 0, "it does not chain to the segment before it");
            }
            self.head = file.end;
        }
        if let Some((offset, why)) = &file.problem {
            self.problem(path, *offset, why);
        }
        self.entries += file.entries;
        self.events += file.events;
        self.torn_tail = file.torn_tail.as_ref().map(|dropped| {
            let what = format!("{} bytes of an append that was never acknowledged", dropped.bytes);
            Problem { path: path.into(), offset: dropped.offset, what }
        });
    }

    fn problem(&mut self, path: &Path, offset: u64, what: impl Into<String>) {
        self.problems.push(Problem { path: path.into(), offset, what: what.into() });
    }
}

/// Why a log could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    #[error("{0}")]
    Damaged(Problem),
    /// The log cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Checks the checksums and the hash chain of all segments, the archive and the snapshots. Continues after a
/// problem, so that the report contains all of them.
pub fn verify(disk: &dyn Disk, dir: &Path) -> Result<Report, ScanError> {
    let inventory = Inventory::take(disk, dir)?;
    let mut report = Report {
        cluster: String::new(),
        head: NOTHING,
        segments: inventory.segments.len(),
        archived: inventory.archived.len(),
        snapshots: inventory.snapshots.len(),
        entries: 0,
        events: 0,
        torn_tail: None,
        problems: Vec::new(),
    };

    let format = match recover::read_format(disk, dir) {
        Ok(format) => format,
        Err(error @ (OpenError::Disk(_) | OpenError::NewerFormat { .. })) => return Err(error.into()),
        Err(error) => {
            report.problem(&dir.join(super::format::FORMAT), 0, error.to_string());
            return Ok(report);
        }
    };
    report.cluster.clone_from(&format.cluster);

    let files = check_files(disk, dir, &format)?;
    for file in &files {
        report.add(file, &file.log_file.path(dir));
    }
    if files.last().is_none_or(|file| file.log_file.archived) {
        report.problem(dir, 0, "there is no segment to write to");
    }

    for event in &inventory.snapshots {
        verify_snapshot(disk, &snapshot_path(dir, *event), *event, &format, &mut report)?;
    }

    // The mark records how far the log was durable. A shorter log is reported, unless an earlier problem explains it.
    if let Some(mark) = load_mark(disk, dir)?
        && mark.index > report.head.index
        && report.problems.is_empty()
    {
        let what =
            format!("the log ends at event {}, but was durable up to {}", report.head.event, mark.event);
        report.problem(dir, 0, what);
    }
    Ok(report)
}

/// A file of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogFile {
    pub first: Index,
    pub archived: bool,
}

impl LogFile {
    pub fn path(&self, dir: &Path) -> PathBuf {
        if self.archived { archive_path(dir, self.first) } else { segment_path(dir, self.first) }
    }
}

/// The content of a log file, and the first problem in it.
#[derive(Debug)]
pub(super) struct CheckedFile {
    pub log_file: LogFile,
    /// The head before its first entry; none if the header is damaged.
    pub before: Option<Head>,
    /// The head after its last valid entry.
    pub end: Head,
    pub problem: Option<(u64, String)>,
    /// The last membership entry.
    pub members: Option<(Index, Bytes)>,
    entries: u64,
    events: u64,
    torn_tail: Option<Dropped>,
}

impl CheckedFile {
    fn new(log_file: LogFile, before: Head) -> Self {
        let entries = 0;
        let events = 0;
        let torn_tail = None;
        Self {
            log_file,
            before: Some(before),
            end: before,
            problem: None,
            members: None,
            entries,
            events,
            torn_tail,
        }
    }

    fn bad(log_file: LogFile, why: impl Into<String>) -> Self {
        Self { before: None, problem: Some((0, why.into())), ..Self::new(log_file, NOTHING) }
    }

    /// Reads all records. Returns where they end, and why.
    fn read(&mut self, source: Source) -> Result<(u64, Stop), DiskError> {
        let mut used = SEGMENT_HEADER as u64;
        let stop = segment_reader::walk(source, self.end, Check::Full, |_, frame, next| {
            self.end = frame.head();
            used = next;
            self.entries += 1;
            self.events += u64::from(frame.header.count);
            if frame.header.kind == Kind::Membership {
                self.members = Some((frame.header.index, frame.payload.clone()));
            }
        });
        Ok((used, stop?))
    }
}

/// Checks every file of a log, in order.
pub(super) fn check_files(
    disk: &dyn Disk,
    dir: &Path,
    format: &Format,
) -> Result<Vec<CheckedFile>, DiskError> {
    let inventory = Inventory::take(disk, dir)?;
    let archived = inventory.archived.iter().map(|first| LogFile { first: *first, archived: true });
    // A plain segment that is also archived is removed by the next start.
    let plain = inventory.segments.iter().filter(|first| !inventory.archived.contains(first));
    let mut parts: Vec<LogFile> =
        archived.chain(plain.map(|first| LogFile { first: *first, archived: false })).collect();
    parts.sort_by_key(|log_file| log_file.first);
    let last = parts.last().copied();
    parts
        .into_iter()
        .map(|log_file| check_file(disk, dir, format, log_file, Some(log_file) == last))
        .collect()
}

/// Reads the log file `log_file`, and returns its extent and its first problem, if any.
///
/// `is_last` is true for the log's last segment, which alone may end with an incomplete write.
fn check_file(
    disk: &dyn Disk,
    dir: &Path,
    format: &Format,
    log_file: LogFile,
    is_last: bool,
) -> Result<CheckedFile, DiskError> {
    let path = log_file.path(dir);
    if log_file.archived {
        return check_archived(disk, &path, format, log_file);
    }

    let file: Arc<dyn DiskFile> = disk.open_read(&path)?.into();
    let header = match SegmentHeader::read(&*file)? {
        Ok(header) => header,
        Err(why) => return Ok(CheckedFile::bad(log_file, why)),
    };
    if let Err(why) = check_belongs_to_log(&header.log_id, header.before, format, log_file) {
        return Ok(CheckedFile::bad(log_file, why));
    }

    let mut checked = CheckedFile::new(log_file, header.before);
    let (valid_length, stop) = checked.read(Source::File(Arc::clone(&file)))?;
    match stop {
        Stop::Misplaced(offset, why) => checked.problem = Some((offset, why)),
        Stop::Broken(offset, why) if !is_last => checked.problem = Some((offset, why)),
        // In the last segment, an incomplete write from a crash must be told apart from real damage.
        stop if is_last => {
            let mut segment = Segment::new(header.before, path, file);
            segment.cut(valid_length, checked.end);
            match classify_live_tail(&segment, stop) {
                Ok(dropped) => checked.torn_tail = dropped,
                Err(OpenError::Damaged { offset, why, .. }) => checked.problem = Some((offset, why)),
                Err(OpenError::Disk(error)) => return Err(error),
                Err(error) => checked.problem = Some((valid_length, error.to_string())),
            }
        }
        _ => {}
    }
    Ok(checked)
}

/// [`recover::classify_tail`] for a log that may be in use. Entries that a server has appended since `segment` was read
/// look like entries behind a gap, so the segment is read again before that counts as damage.
fn classify_live_tail(segment: &Segment, stop: Stop) -> Result<Option<Dropped>, OpenError> {
    match recover::classify_tail(segment, stop) {
        Err(damage @ OpenError::Damaged { .. }) => {
            let mut again = Segment::new(segment.before, segment.path.clone(), Arc::clone(&segment.file));
            recover::scan_segment(&mut again, Check::Full)?;
            if again.durable_bytes > segment.durable_bytes { Ok(None) } else { Err(damage) }
        }
        other => other.map(|(dropped, _)| dropped),
    }
}

fn check_archived(
    disk: &dyn Disk,
    path: &Path,
    format: &Format,
    log_file: LogFile,
) -> Result<CheckedFile, DiskError> {
    let archived = match Archived::read(disk, path)? {
        Ok(archived) => archived,
        Err(why) => return Ok(CheckedFile::bad(log_file, why)),
    };
    if let Err(why) = check_belongs_to_log(&archived.log_id, archived.before, format, log_file) {
        return Ok(CheckedFile::bad(log_file, why));
    }
    let mut checked = CheckedFile::new(log_file, archived.before);
    match archive::unpack(disk, &archived) {
        Ok(plain) => match checked.read(Source::Memory(plain))?.1 {
            Stop::Broken(offset, why) | Stop::Misplaced(offset, why) => checked.problem = Some((offset, why)),
            Stop::Clean if checked.end != archived.end => {
                checked.problem = Some((0, "it does not end where its header says".into()));
            }
            Stop::Clean => {}
        },
        Err(ReadError::Disk(error)) => return Err(error),
        Err(error) => checked.problem = Some((0, error.to_string())),
    }
    checked.end = archived.end;
    Ok(checked)
}

fn check_belongs_to_log(
    log_id: &[u8; 16],
    before: Head,
    format: &Format,
    log_file: LogFile,
) -> Result<(), &'static str> {
    if *log_id != format.log_id() {
        return Err("it belongs to another log");
    }
    if before.index.next() != log_file.first {
        return Err("its first entry does not match its name");
    }
    Ok(())
}

fn verify_snapshot(
    disk: &dyn Disk,
    path: &Path,
    at: EventId,
    format: &Format,
    report: &mut Report,
) -> Result<(), ScanError> {
    match snapshot::decode(&disk.read(path)?, &format.log_id(), at) {
        Err(why) => report.problem(path, 0, why),
        Ok(_) if at > report.head.event && report.problems.is_empty() => {
            report.problem(
                path,
                0,
                format!("it is for event {at}, but the log ends at {}", report.head.event),
            );
        }
        Ok(_) => {}
    }
    Ok(())
}

/// Reads the log in `dir`, and calls `each` for every entry after the event `after`, in order.
///
/// `each` gets the entry's header, and either its events or, for an entry without events, its payload. The scan ends
/// quietly at an incomplete last write. Damage is returned as an error when the scan reaches it.
pub fn scan(
    disk: &dyn Disk,
    dir: &Path,
    after: EventId,
    mut each: impl FnMut(&EntryHeader, &[Bytes]),
) -> Result<(), ScanError> {
    let format = recover::read_format(disk, dir)?;
    let inventory = Inventory::take(disk, dir)?;
    let problem =
        |path: &Path, offset, what: String| ScanError::Damaged(Problem { path: path.into(), offset, what });

    let mut head = NOTHING;
    for first in &inventory.archived {
        let path = archive_path(dir, *first);
        let archived = Archived::read(disk, &path)?.map_err(|why| problem(&path, 0, why.into()))?;
        if archived.before != head || archived.log_id != format.log_id() {
            return Err(problem(&path, 0, "it does not chain to the segment before it".into()));
        }
        // An archived segment is decompressed only if it may have wanted entries.
        if archived.end.event > after || after == EventId::ZERO {
            let plain =
                archive::unpack(disk, &archived).map_err(|error| problem(&path, 0, error.to_string()))?;
            let stop = scan_records(Source::Memory(plain), &mut head, after, &mut each);
            if let Stop::Broken(offset, why) | Stop::Misplaced(offset, why) = stop? {
                return Err(problem(&path, offset, why));
            }
        }
        head = archived.end;
    }

    // Continue with the segments that are not archived.
    let live: Vec<Index> = inventory.segments.iter().copied().filter(|first| *first > head.index).collect();
    for (position, first) in live.iter().enumerate() {
        let path = segment_path(dir, *first);
        if *first != head.index.next() {
            let what = format!("the entries from {} on, up to this file, are missing", head.index.next());
            return Err(problem(&path, 0, what));
        }

        let mut segment = recover::open_segment(disk, path.clone(), format.log_id(), head)?;
        let source = Source::File(segment.file.clone());
        let stop = scan_records(source, &mut head, after, &mut each)?;

        // Only the last segment may end with an incomplete write. It is read again to tell that from damage.
        let has_later_segment = position + 1 < live.len();
        match stop {
            Stop::Broken(offset, why) | Stop::Misplaced(offset, why) if has_later_segment => {
                return Err(problem(&path, offset, why));
            }
            _ if has_later_segment => {}
            _ => {
                let scanned = recover::scan_segment(&mut segment, Check::Full)?;
                classify_live_tail(&segment, scanned.stop)?;
            }
        }
    }
    Ok(())
}

/// As [`scan`], for a file of [truncated entries](super::truncated).
pub fn scan_truncated(
    disk: &dyn Disk,
    path: &Path,
    mut each: impl FnMut(&EntryHeader, &[Bytes]),
) -> Result<(), ScanError> {
    let problem = |offset, what: String| ScanError::Damaged(Problem { path: path.into(), offset, what });
    let file: Arc<dyn DiskFile> = disk.open_read(path)?.into();
    let header = SegmentHeader::read(&*file)?.map_err(|why| problem(0, why.into()))?;
    let mut head = header.before;
    match scan_records(Source::File(file), &mut head, EventId::ZERO, &mut each)? {
        Stop::Broken(offset, why) | Stop::Misplaced(offset, why) => Err(problem(offset, why)),
        Stop::Clean => Ok(()),
    }
}

fn scan_records(
    source: Source,
    head: &mut Head,
    after: EventId,
    each: &mut impl FnMut(&EntryHeader, &[Bytes]),
) -> Result<Stop, ScanError> {
    let stop = segment_reader::walk(source, *head, Check::Full, |_, frame, _| {
        *head = frame.head();
        let (is_wanted, parts) = match frame.header.kind {
            Kind::Batch | Kind::Proposal => {
                (frame.header.last() > after, frame.events().expect("`walk` has seen that they add up"))
            }
            _ => (frame.header.first > after, vec![frame.payload.clone()]),
        };
        if is_wanted {
            each(&frame.header, &parts);
        }
    });
    Ok(stop?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fixtures::{DIR, create_member, id, share},
        wal::{Options, RawEntry, Wal},
    };
    use holdfast_types::Term;

    #[test]
    fn entries_appended_while_reading_are_no_damage() {
        let disk = create_member(1, id(1));
        let dir = Path::new(DIR);
        let (mut wal, _) = Wal::open(share(&disk), dir, Options::default()).expect("opens");
        let log_id = recover::read_format(&disk, dir).expect("a format").log_id();
        let path = segment_path(dir, Index::new(1));
        let mut segment = recover::open_segment(&disk, path, log_id, NOTHING).expect("a segment");
        recover::scan_segment(&mut segment, Check::Full).expect("reads");

        for _ in 0..2 {
            let entry =
                RawEntry { kind: Kind::Blank, term: Term::new(1), leader: id(1), payload: Bytes::new() };
            wal.append(&[entry]).expect("appends");
        }
        assert!(matches!(recover::classify_tail(&segment, Stop::Clean), Err(OpenError::Damaged { .. })));
        assert_eq!(classify_live_tail(&segment, Stop::Clean).expect("no damage"), None);
    }
}
