//! Finds the damaged part of a member's log.
//!
//! ```text
//!   good │ good │ bad  bad │ good │ good        in the middle: the records after it prove its end
//!   good │ good │ bad  bad │                    at the end of the log
//!          base ┘          └ goal
//! ```
//!
//! All files are read, including the archive. Nothing is changed.

use super::{
    appender::Options,
    format::{Format, Inventory, NOTHING, SEGMENT_HEADER, load_mark},
    frame::{self, Check, Decoded},
    inspect::{CheckedFile, LogFile, Problem, check_files},
    recover::{self, OpenError},
};
use crate::Head;
use bytes::Bytes;
use holdfast_os::Disk;
use holdfast_types::Index;
use std::{path::Path, sync::Arc};

/// Consecutive damaged files of a log.
#[derive(Clone, Debug)]
pub(super) struct DamagedRange {
    /// The head before the range.
    pub base: Head,
    /// The head after the range, if the readable records prove it.
    pub target: Option<Head>,
    pub files: Vec<LogFile>,
    /// The files that will replace them: first entries and kinds. Empty for a range at the end of the log,
    /// where a new file begins when the one before is full.
    pub planned_files: Vec<LogFile>,
    /// Whether the range includes the end of the log.
    pub is_end: bool,
    /// The plain segments before the range with the heads before them, newest first.
    pub earlier_segments: Vec<(LogFile, Head)>,
    /// The plain segments after the range.
    pub later_files: Vec<LogFile>,
    /// The first problem.
    pub problem: Problem,
    /// The last readable membership entry.
    pub members: Option<(Index, Bytes)>,
}

/// Finds the first range of damaged or missing log files. Returns `None` if the log can be opened as it is.
pub(super) fn first_damaged_range(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    format: &Format,
    options: &Options,
) -> Result<Option<DamagedRange>, OpenError> {
    let refusal = match recover::inspect_dir(disk, dir, options) {
        Ok(_) => return Ok(None),
        Err(OpenError::Disk(error)) => return Err(error.into()),
        Err(error) => error,
    };

    let mut checked = check_files(&**disk, dir, format)?;
    mark_gaps(&mut checked);

    let first_damaged = checked.iter().position(|file| file.problem.is_some());
    let lacks_first_file =
        checked.first().is_some_and(|file| file.problem.is_none() && file.before != Some(NOTHING));
    let lacks_live_segment = checked.last().is_none_or(|file| file.log_file.archived);
    let was_shortened = matches!(refusal, OpenError::Shortened { .. }) && first_damaged.is_none();
    let is_short = lacks_live_segment || was_shortened;

    // `span` is the range of positions in `checked` that must be restored.
    let span = match first_damaged {
        // The start of the log is missing, so the range is the gap before the first file.
        _ if lacks_first_file => 0..0,
        Some(start) => {
            let damaged_count = checked[start..].iter().position(|file| file.problem.is_none());
            start..damaged_count.map_or(checked.len(), |count| start + count)
        }
        // All files are intact, but the end of the log is missing. If the last file is a live segment, the range is
        // that file. Otherwise it is the empty range after the last file.
        None if is_short => {
            let is_last_live = checked.last().is_some_and(|file| !file.log_file.archived);
            checked.len() - usize::from(is_last_live)..checked.len()
        }
        None => return Err(refusal),
    };

    let mut damaged = describe_range(&checked, span, dir, &refusal).ok_or(refusal)?;
    if damaged.is_end {
        damaged.target = readable_end(disk, dir, &damaged)?;
    }
    Ok(Some(damaged))
}

/// If entries are missing between two good files, the first one is incomplete.
fn mark_gaps(checked: &mut [CheckedFile]) {
    for position in 1..checked.len() {
        let (left, right) = checked.split_at_mut(position);
        let current = &mut left[position - 1];
        let next = &right[0];
        if let (None, None, Some(before)) = (&current.problem, &next.problem, next.before)
            && current.end.index < before.index
        {
            current.problem = Some((0, format!("it lacks entries from {} on", current.end.index.next())));
        }
    }
}

/// Describes the damaged files `checked[span]` for a repair.
///
/// Returns `None` if the intact files do not all belong to the same log history, which a repair cannot fix.
fn describe_range(
    checked: &[CheckedFile],
    span: std::ops::Range<usize>,
    dir: &Path,
    refusal: &OpenError,
) -> Option<DamagedRange> {
    // The restored entries must lead from the end of the previous file to the start of the next file.
    let base = span.start.checked_sub(1).map_or(NOTHING, |previous| checked[previous].end);
    let next = checked.get(span.end);
    let target = next.and_then(|next| next.before);
    let files: Vec<LogFile> = checked[span.clone()].iter().map(|file| file.log_file).collect();

    // Of two adjacent intact files, the second must begin where the first ends.
    let is_one_history = checked.windows(2).all(|pair| {
        pair[0].problem.is_some() || pair[1].problem.is_some() || Some(pair[0].end) == pair[1].before
    });
    if !is_one_history || target.is_some_and(|target| target.index <= base.index) {
        return None;
    }

    // Plan the restored files, unless the range is at the end of the log. The first file begins right after `base`.
    // The others begin where the damaged files began.
    let mut planned_files = Vec::new();
    if let Some(next) = next {
        let is_archived = files.first().map_or(next.log_file.archived, |file| file.archived);
        planned_files.push(LogFile { first: base.index.next(), archived: is_archived });
        let other_damaged_files =
            files.iter().filter(|file| file.first > base.index.next() && next.log_file.first > file.first);
        planned_files.extend(other_damaged_files);
    }

    let first_problem = checked[span.clone()].iter().find_map(|file| Some((file, file.problem.clone()?)));
    let problem = match first_problem {
        Some((file, (offset, what))) => Problem { path: file.log_file.path(dir), offset, what },
        None => problem_of(refusal, dir),
    };

    // The repair may have to extend the range backwards. List the unarchived segments before it, newest first, each
    // with the head at which it begins.
    let earlier_positions = (0..span.start).rev().filter(|position| !checked[*position].log_file.archived);
    let earlier_segments = earlier_positions.map(|position| {
        (
            checked[position].log_file,
            position.checked_sub(1).map_or(NOTHING, |previous| checked[previous].end),
        )
    });
    let later_files = checked[span.end..].iter().map(|file| file.log_file).collect();
    let latest_members =
        checked.iter().filter_map(|file| file.members.clone()).max_by_key(|(index, _)| *index);

    Some(DamagedRange {
        base,
        target,
        files,
        planned_files,
        is_end: next.is_none(),
        earlier_segments: earlier_segments.collect(),
        later_files,
        problem,
        members: latest_members,
    })
}

/// Describes missing entries where all existing files are good.
fn problem_of(refusal: &OpenError, dir: &Path) -> Problem {
    match refusal {
        OpenError::Shortened { segment, offset, found, durable, witness } => Problem {
            path: segment.clone(),
            offset: *offset,
            what: format!("it ends with event {found}, but {witness} shows that event {durable} was durable"),
        },
        OpenError::Missing { from, .. } => {
            Problem { path: dir.into(), offset: 0, what: format!("its entries from {from} on are missing") }
        }
        other => Problem { path: dir.into(), offset: 0, what: other.to_string() },
    }
}

/// The end of the log, if the records after the damage prove it: nothing follows them, and no note or
/// snapshot shows that there was more.
fn readable_end(disk: &Arc<dyn Disk>, dir: &Path, damaged: &DamagedRange) -> Result<Option<Head>, OpenError> {
    let Some(last) = damaged.files.last().filter(|part| !part.archived) else { return Ok(None) };
    let bytes = Bytes::from(disk.read(&last.path(dir))?);
    let Some(end) = last_record(&bytes, damaged.base.index) else { return Ok(None) };
    let mark = load_mark(&**disk, dir)?.map_or(Index::ZERO, |mark| mark.index);
    let noted = super::format::CommittedNote::load(&**disk, dir)?.map_or(Index::ZERO, |note| note.head.index);
    let snapshots = Inventory::take(&**disk, dir)?.snapshots;
    let is_whole = mark <= end.index && noted <= end.index && snapshots.iter().all(|at| *at <= end.event);
    Ok(is_whole.then_some(end))
}

/// The last record of a segment, if only zeroes follow it.
fn last_record(bytes: &Bytes, base: Index) -> Option<Head> {
    let range = base.next().get()..=u64::MAX;
    let mut offset = SEGMENT_HEADER;
    let mut last: Option<Head> = None;
    let mut end = offset;
    while offset < bytes.len() {
        if frame::may_begin(&bytes[offset..], &range)
            && let Decoded::Frame(record, size) = frame::decode(&bytes.slice(offset..), Check::Full)
            // Bytes inside another record may look like a record, but do not continue the indexes.
            && last.is_none_or(|last| record.header.index > last.index)
        {
            last = Some(record.head());
            offset += size;
            end = offset;
            continue;
        }
        offset += frame::ALIGN;
    }

    last.filter(|_| bytes[end.min(bytes.len())..].iter().all(|byte| *byte == 0))
}
