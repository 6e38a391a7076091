//! The segments of a journal: their names, and reading them along the hash chain.

use super::{
    entry::{self, Entry},
    head::Head,
    journal::{JournalError, Verified},
};
use holdfast_os::Disk;
use holdfast_types::hex;
use std::path::{Path, PathBuf};

/// The current segment, and its name while it is created.
pub(super) const NAME: &str = "journal";
pub(super) const NEXT: &str = "journal.next";
/// Digits of the line number in a segment's name. `logrotate` uses names like `journal.1`.
const DIGITS: usize = 20;

/// Where a segment starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Start {
    /// The number of its first line.
    pub first: u64,
    /// The hash chain before it, so that it can be verified without the previous segments. The name of a
    /// segment that was put back lacks it.
    pub chain_before: Option<[u8; 32]>,
    /// The first of the lost lines before it; none if nothing was lost.
    pub first_lost: Option<u64>,
}

/// A sealed segment.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sealed {
    pub(super) start: Start,
    pub(super) path: PathBuf,
}

impl Start {
    /// The file name of the sealed segment.
    pub fn name(&self) -> String {
        let before = self.chain_before.map(|before| format!(".{}", hex::encode(before)));
        let lost = self.first_lost.map(|lost| format!(".{lost:0DIGITS$}"));
        format!("{NAME}.{:0DIGITS$}{}{}", self.first, before.unwrap_or_default(), lost.unwrap_or_default())
    }
}

fn parse(name: &str) -> Option<Start> {
    let mut parts = name.strip_prefix(NAME)?.strip_prefix('.')?.split('.');
    let mut start = Start { first: parse_line_number(parts.next()?)?, chain_before: None, first_lost: None };
    for part in parts {
        match (hex::decode(part), parse_line_number(part)) {
            (Some(before), _) if start.chain_before.is_none() && start.first_lost.is_none() => {
                start.chain_before = Some(before)
            }
            (None, Some(lost)) if start.first_lost.is_none() => start.first_lost = Some(lost),
            _ => return None,
        }
    }
    Some(start)
}

fn parse_line_number(digits: &str) -> Option<u64> {
    if digits.len() != DIGITS {
        return None;
    }
    digits.parse().ok()
}

/// The name under which a file with lost lines can be restored.
pub(super) fn put_back_as(first: u64) -> String {
    Start { first, chain_before: None, first_lost: None }.name()
}

/// The number of lost lines. They no longer count once a segment with the first of them is restored, or the segment
/// after them was moved away.
pub(super) fn missing_line_count(disk: &dyn Disk, dir: &Path, current: &Start) -> Result<u64, JournalError> {
    let mut starts: Vec<Start> = sealed(disk, dir)?.iter().map(|segment| segment.start).collect();
    starts.push(*current);

    let mut count = 0;
    for start in &starts {
        let Some(first_lost) = start.first_lost else { continue };
        let is_restored = starts.iter().any(|other| other.first == first_lost);
        if !is_restored {
            count += start.first - first_lost;
        }
    }
    Ok(count)
}

/// The sealed segments, oldest first.
pub(super) fn sealed(disk: &dyn Disk, dir: &Path) -> Result<Vec<Sealed>, JournalError> {
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        Err(error) => return Err(error.into()),
    };

    let mut segments = Vec::new();
    for name in &names {
        if let Some(start) = parse(name) {
            segments.push(Sealed { start, path: dir.join(name) });
        }
    }
    segments.sort();
    Ok(segments)
}

/// The content of the current segment; empty if it is missing.
pub(super) fn current_content(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, JournalError> {
    match disk.read(path) {
        Ok(content) => Ok(content),
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Reads and verifies the whole journal, and calls `each` for every entry. Another process may be writing meanwhile.
pub(super) fn read(
    disk: &dyn Disk,
    dir: &Path,
    mut each: impl FnMut(Entry),
) -> Result<Verified, JournalError> {
    let current = dir.join(NAME);
    let mut segments = sealed(disk, dir)?;
    let mut reader = ChainReader::default();
    // The number of the first line of the newest sealed segment that has been read.
    let mut newest_read = None;

    loop {
        let newest_of_last_round = newest_read;
        for (position, segment) in segments.iter().enumerate() {
            let is_read_already = newest_of_last_round.is_some_and(|first| segment.start.first <= first);
            if is_read_already {
                continue;
            }
            let next_segment = segments.get(position + 1);
            reader.read_sealed(disk, segment, next_segment, &mut each)?;
            newest_read = Some(segment.start.first);
        }

        // Read the head file before the current segment, so that the head cannot be ahead of the segment.
        let head = Head::read(disk, dir);
        let content = current_content(disk, &current)?;

        // If the writer has sealed another segment meanwhile, go round again to read that segment first.
        segments = sealed(disk, dir)?;
        let newest_sealed = segments.last().map(|segment| segment.start.first);
        if newest_sealed <= newest_read {
            reader.read_current(&current, &content, head.as_ref(), each)?;
            reader.finish(head.as_ref());
            return Ok(reader.verified);
        }
    }
}

/// Whether later lines were synced after this one and its group.
///
/// Any part of an unfinished write may be on the disk; missing parts read as zeroes, which no line contains. A line
/// of a later write proves that this one was complete.
fn has_later_group(rest: &[u8], seq: u64) -> bool {
    let mut later = rest.split(|byte| *byte == b'\n').filter_map(|line| entry::read(line).ok());
    later.any(|entry| entry.group.unwrap_or(entry.seq) > seq)
}

/// Reads segments along the hash chain.
#[derive(Default)]
pub(super) struct ChainReader {
    pub(super) verified: Verified,
    /// The chain after the last line; none before a first line whose segment does not name it.
    chain_before: Option<[u8; 32]>,
    /// Whether a segment was entered.
    is_started: bool,
}

fn damaged(path: &Path, seq: u64, why: String) -> JournalError {
    JournalError::Damaged { path: path.to_owned(), seq, why }
}

impl ChainReader {
    /// Enters a segment and records the lines missing before it. Segments before the oldest one were moved away,
    /// unless its name says that lines were lost.
    pub(super) fn enter(&mut self, start: &Start) {
        let next = self.verified.entries + 1;
        let lost = if self.is_started { Some(next) } else { start.first_lost };
        if !self.is_started || start.first > next {
            self.verified.missing.extend(lost.map(|lost| lost..=start.first - 1));
            self.chain_before = if start.first == 1 { Some([0; 32]) } else { start.chain_before };
            self.verified.entries = start.first.saturating_sub(1);
            self.verified.chain = self.chain_before.unwrap_or_default();
        }
        self.is_started = true;
    }

    /// Reads a sealed segment up to the start of the next one: a restored file may contain lines that the next
    /// segment has too.
    pub(super) fn read_sealed(
        &mut self,
        disk: &dyn Disk,
        segment: &Sealed,
        next: Option<&Sealed>,
        each: impl FnMut(Entry),
    ) -> Result<(), JournalError> {
        self.enter(&segment.start);
        let until = match next {
            Some(next) if next.start.first_lost.is_some() => next.start.first,
            _ => u64::MAX,
        };
        self.read_lines(&segment.path, &disk.read(&segment.path)?, Some(until), each)
    }

    /// Reads the current segment and returns where it starts.
    pub(super) fn read_current(
        &mut self,
        path: &Path,
        content: &[u8],
        head: Option<&Head>,
        each: impl FnMut(Entry),
    ) -> Result<Start, JournalError> {
        let start = self.start_of(content, head);
        self.enter(&start);
        self.read_lines(path, content, None, each)?;
        Ok(start)
    }

    /// Finds where the current segment starts, which is normally after the newest sealed one. If that one was moved
    /// away, the head file or the first line of `content` shows it.
    fn start_of(&self, content: &[u8], head: Option<&Head>) -> Start {
        // The chain before the very first line is zero.
        let before =
            if self.is_started { self.chain_before } else { Some(self.chain_before.unwrap_or([0; 32])) };
        let after_sealed = Start { first: self.verified.entries + 1, chain_before: before, first_lost: None };

        let first_line = content.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let first_seq = entry::read(first_line).ok().map(|entry| entry.seq);
        if let Some(head) = head {
            let matches_content = first_seq.is_none_or(|seq| seq == head.start.first);
            if matches_content && head.start.first > after_sealed.first {
                return head.start;
            }
        } else if let Some(first) = first_seq
            && first > after_sealed.first
        {
            return Start { first, chain_before: None, first_lost: Some(after_sealed.first) };
        }
        after_sealed
    }

    /// Records lines that are missing at the end.
    pub(super) fn finish(&mut self, head: Option<&Head>) {
        let Some(head) = head.filter(|head| head.entries > self.verified.entries) else { return };
        self.verified.missing.push(self.verified.entries + 1..=head.entries);
        self.verified.entries = head.entries;
        self.verified.chain = head.chain;
    }

    /// Verifies the lines in `content`, which is one segment of the journal, and calls `each` for every entry.
    ///
    /// For a sealed segment, `until` is the line number at which to stop, or `u64::MAX` to read all of it. For the
    /// current segment it is `None`, and only that segment may end with an incomplete write.
    pub(super) fn read_lines(
        &mut self,
        path: &Path,
        content: &[u8],
        until: Option<u64>,
        mut each: impl FnMut(Entry),
    ) -> Result<(), JournalError> {
        self.verified.length = 0;
        let mut rest = content;
        let is_current_segment = until.is_none();
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let (line, after) = rest.split_at(end + 1);
            let seq = self.verified.entries + 1;
            if until.is_some_and(|until| seq >= until) {
                self.verified.torn = 0;
                return Ok(());
            }

            // Zero bytes in the lines that were written last come from an interrupted write, and are not damage.
            let is_torn_write = is_current_segment && line.contains(&0) && !has_later_group(after, seq);
            if is_torn_write {
                break;
            }

            let (entry, chain) = entry::check(&line[..end], self.chain_before)
                .map_err(|error| damaged(path, seq, error.to_string()))?;
            if entry.seq != seq {
                return Err(damaged(path, seq, format!("unexpected sequence number {}", entry.seq)));
            }

            // Note the first verified line. A line can be verified only if the hash of the line before it is known.
            let is_first_verified_line = self.verified.first == 0 && self.chain_before.is_some();
            if is_first_verified_line {
                self.verified.first = seq;
            }

            self.chain_before = Some(chain);
            self.verified.chain = chain;
            self.verified.entries = seq;
            self.verified.length += line.len() as u64;
            each(entry);
            rest = after;
        }

        self.verified.torn = rest.len() as u64;

        // A sealed segment that is read in full must end with a complete line.
        let is_read_in_full = until == Some(u64::MAX);
        if is_read_in_full && !rest.is_empty() {
            let seq = self.verified.entries + 1;
            let why = "the last line of this sealed segment is incomplete".to_owned();
            return Err(damaged(path, seq, why));
        }
        Ok(())
    }
}
