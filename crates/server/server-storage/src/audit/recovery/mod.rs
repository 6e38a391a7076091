//! Restores the current segment when its file was compressed by `logrotate`, moved, deleted or truncated.
//!
//! ```text
//!   under the server   the open file still has the lines ─► written anew, and a line says so
//!   … cut short        what memory still has is written anew ─► the rest is missing
//!   at a start         the note of the last write says how many there were ─► the rest is missing
//! ```
//!
//! A segment after missing lines has the number of the first missing one in its name. So the hash chain continues,
//! [`Journal::verify`] names the missing lines, and accepts them once a file that contains them is restored.

use super::{
    entry,
    head::Head,
    journal::{Files, Journal, JournalError, Tail, Verified, describe_missing},
    segments::{self, ChainReader, NAME, NEXT, Start},
};
use crate::audit::journal::JOURNAL_CACHED_LINES_MAX;
use holdfast_os::{Disk, DiskError};
use holdfast_types::hex;
use std::{collections::VecDeque, path::Path, sync::Arc};

/// What is left of a segment that was moved away.
struct Rescued {
    /// The beginning of the segment, if later lines are lost.
    sealed: Option<(Start, Vec<u8>)>,
    /// The new current segment.
    start: Start,
    content: Vec<u8>,
}

impl Journal {
    /// Whether the file has a line end with this hash chain at each of these lengths.
    pub(super) fn has_line_ends(&self, path: &Path, ends: &[(u64, [u8; 32])]) -> Result<bool, DiskError> {
        let file = match self.disk.open_read(path) {
            Err(error) if error.is_not_found() => return Ok(false),
            opened => opened?,
        };
        for (length, chain) in ends {
            let end = format!("\"{}\"}}\n", hex::encode(*chain)).into_bytes();
            // An empty file lacks nothing.
            let Some(at) = length.checked_sub(end.len() as u64) else { continue };
            let mut actual = vec![0; end.len()];
            if file.read_at(at, &mut actual)? < end.len() || actual != end {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Recreates the journal's current segment after its file was moved, deleted or truncated, and updates `end`.
    ///
    /// The lines are recovered from the file handle that is still open, and from the cache in memory.
    pub(super) fn restore(&self, end: &mut Tail) -> Result<(), JournalError> {
        let path = self.dir.join(NAME);
        if !self.disk.exists(&self.dir)? {
            self.disk.create_dir(&self.dir)?;
            self.disk.sync_dir(self.dir.parent().unwrap_or(&self.dir))?;
            let holder = format!("process {}", std::process::id());
            *self.dir_lock.lock() = self.disk.lock(&self.dir.join("lock"), &holder)?;
        }

        let next_start = Start { first: end.entries + 1, chain_before: Some(end.chain), first_lost: None };
        let sealed_path = self.dir.join(end.start.name());

        // The file may have been renamed by an interrupted attempt to seal it. Then nothing is lost, and the new
        // segment starts empty.
        let is_sealed = end.length > 0 && self.has_line_ends(&sealed_path, &[(end.length, end.chain)])?;
        let rescued = if is_sealed {
            Rescued { sealed: None, start: next_start, content: Vec::new() }
        } else {
            self.rescue(end)
        };

        // Move any other file with the segment's name out of the way. Then write each rescued segment under the
        // temporary name `NEXT`, from which it is renamed.
        let set_aside = self.set_aside(&path, &rescued.content, end.entries)?;
        if let Some((start, content)) = &rescued.sealed {
            self.write_next_file(content)?;
            self.disk.rename(&self.dir.join(NEXT), &self.dir.join(start.name()))?;
        }
        self.write_next_file(&rescued.content)?;

        // Write the head file before the rename. If lines were lost, only the head file tells the next process at
        // which line number the new segment begins.
        let head = Head { start: rescued.start, ..end.head() };
        head.write_durably(self.disk.as_ref(), &self.dir)?;
        self.disk.rename(&self.dir.join(NEXT), &path)?;
        self.disk.sync_dir(&self.dir)?;

        end.file = self.disk.open(&path)?;
        end.start = rescued.start;
        end.length = rescued.content.len() as u64;
        end.is_broken = false;
        if !is_sealed {
            self.record_loss(end, set_aside);
            end.files.missing = segments::missing_line_count(self.disk.as_ref(), &self.dir, &end.start)?;
        }
        Ok(())
    }

    /// Records that the current file was moved away, and what is missing.
    fn record_loss(&self, end: &mut Tail, other: Option<String>) {
        let what = match end.start.first_lost {
            Some(first_lost) => describe_missing(&[first_lost..=end.start.first - 1]),
            None => "its lines were restored, none is missing".to_owned(),
        };
        let other = other.map(|name| format!("; the file in its place is kept as audit/{name}"));
        let what = format!(
            "the file audit/{NAME} was moved, deleted or truncated while in use: {what}{}; exclude audit/ \
             from logrotate and similar tools",
            other.unwrap_or_default()
        );
        tracing::error!("{what}");
        end.unrecorded_problem =
            Some(end.unrecorded_problem.take().map_or(what.clone(), |before| format!("{before}; {what}")));
        end.files.taken += 1;
    }

    /// Recovers as many lines of the current segment as possible, from its open file and from the cache in memory.
    fn rescue(&self, end: &Tail) -> Rescued {
        // Cut off any bytes that a failed write has left after the last line.
        if end.file.size().is_ok_and(|size| size > end.length) {
            let _best_effort = end.file.set_len(end.length);
        }

        // Keep the file's content up to its first damaged line.
        let mut content = self.current_content(end).unwrap_or_default();
        let mut reader = ChainReader::default();
        reader.enter(&end.start);
        let until = None;
        let _damaged = reader.read_lines(end.file.path(), &content, until, |_| {});
        let intact_length =
            usize::try_from(reader.verified.length).expect("it is no longer than what was read");
        content.truncate(intact_length);

        // If the cache continues where the intact lines end, nothing is lost.
        let last_intact = reader.verified.entries;
        let (first_cached, chain_before, lines) = end.cached_lines(last_intact);
        if first_cached == last_intact + 1 {
            content.extend(lines);
            return Rescued { sealed: None, start: end.start, content };
        }

        // Otherwise there is a gap. The intact lines become a sealed segment, and the cached lines begin a new segment.
        let mut sealed = None;
        let mut first_lost = last_intact + 1;
        if !content.is_empty() {
            sealed = Some((end.start, content));
        } else if let Some(earlier_loss) = end.start.first_lost {
            // No line is intact, so this gap continues the gap before the segment.
            first_lost = earlier_loss;
        }
        Rescued {
            sealed,
            start: Start {
                first: first_cached,
                chain_before: Some(chain_before),
                first_lost: Some(first_lost),
            },
            content: lines,
        }
    }

    /// Renames a foreign file that has the name of the current segment, unless its content is written again anyway.
    fn set_aside(&self, path: &Path, content: &[u8], entries: u64) -> Result<Option<String>, JournalError> {
        let size = match self.disk.open_read(path) {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?.size()?,
        };
        if size <= content.len() as u64 && content.starts_with(&self.disk.read(path)?) {
            return Ok(None);
        }
        let name = format!("other.{entries}");
        self.disk.rename(path, &self.dir.join(&name))?;
        Ok(Some(name))
    }

    /// Creates a durable file that only needs to be renamed.
    pub(super) fn write_next_file(&self, content: &[u8]) -> Result<(), DiskError> {
        let next = self.dir.join(NEXT);
        if self.disk.exists(&next)? {
            self.disk.remove(&next)?;
        }
        let file = self.disk.create(&next)?;
        let written = file.write_at(0, content).and_then(|()| file.sync_data());
        // A partial file would use space that the log may need.
        written.inspect_err(|_| drop(self.disk.remove(&next)))
    }
}

impl Tail {
    /// The lines after `kept` that are still intact in memory: the first number, the chain before it, and the text.
    fn cached_lines(&self, kept: u64) -> (u64, [u8; 32], Vec<u8>) {
        let mut first = self.entries + 1;
        let mut before = self.chain;
        let mut lines = Vec::new();
        for (position, entry) in self.recent.iter().enumerate().rev() {
            if entry.seq <= kept {
                break;
            }
            let Some(previous_chain) = self.chain_before(position) else { break };

            let line = serde_json::to_string(entry.as_ref()).expect("an entry is plain data");
            let is_intact =
                entry::check(line.as_bytes(), Some(previous_chain)).is_ok_and(|(_, chain)| chain == before);
            if !is_intact {
                break;
            }
            lines.push(line);
            first = entry.seq;
            before = previous_chain;
        }

        let mut text = Vec::new();
        for line in lines.iter().rev() {
            text.extend_from_slice(line.as_bytes());
            text.push(b'\n');
        }
        (first, before, text)
    }

    /// The chain before the cached line at this position, if it is known.
    fn chain_before(&self, position: usize) -> Option<[u8; 32]> {
        if self.recent[position].seq == self.start.first {
            return self.start.chain_before;
        }
        let previous = &self.recent[position.checked_sub(1)?];
        hex::decode(&previous.chain)
    }
}

/// Opens the audit journal in `dir` for appending, and repairs it after a crash or a loss of lines.
///
/// Only the last two segments are read. Returns the end of the journal, and the result of verifying those segments.
pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Result<(Tail, Verified), JournalError> {
    let path = dir.join(NAME);
    // A crash may have left the current segment under its temporary name.
    if !disk.exists(&path)? {
        if disk.exists(&dir.join(NEXT))? {
            disk.rename(&dir.join(NEXT), &path)?
        } else {
            disk.create(&path)?.sync_data()?
        }
    }
    // Sync the directory even if the file existed, because its creator may have crashed before the name was durable.
    disk.sync_dir(dir)?;

    let mut recent = VecDeque::new();
    let mut cache_line = |entry| {
        recent.push_back(Arc::new(entry));
        if recent.len() > JOURNAL_CACHED_LINES_MAX {
            recent.pop_front();
        }
    };
    let head = Head::read(disk, dir);
    let mut reader = ChainReader::default();
    if let Some(sealed) = segments::sealed(disk, dir)?.last() {
        let next_segment = None;
        reader.read_sealed(disk, sealed, next_segment, &mut cache_line)?;
    }
    let start = reader.read_current(&path, &disk.read(&path)?, head.as_ref(), &mut cache_line)?;

    let file = disk.open(&path)?;
    let Verified { entries: last_on_disk, length, torn, .. } = reader.verified;
    if torn > 0 {
        tracing::warn!(file = %path.display(), bytes = torn, "truncated a torn write in the journal");
        file.set_len(length)?;
    }
    // The lines may be only in the page cache if the last process was killed, so they are synced.
    file.sync_data()?;

    // If the head file records more lines than the segments have, this advances the reader past the missing lines.
    reader.finish(head.as_ref());
    let verified = reader.verified;
    let has_lost_last_lines = verified.entries > last_on_disk;

    let mut end = Tail {
        file,
        start,
        entries: verified.entries,
        chain: verified.chain,
        length,
        is_broken: false,
        unrecorded_problem: None,
        files: Files::default(),
        recent,
    };
    if torn > 0 {
        end.unrecorded_problem = Some(truncation_message(torn, last_on_disk));
    }

    if has_lost_last_lines {
        skip_lost(disk, dir, &mut end, last_on_disk)?;
    }

    // A loss of lines must be noted in the segment that follows the gap. If the current segment follows a gap and
    // is empty, that note has not been written yet.
    if end.length == 0
        && let Some(first_lost) = end.start.first_lost
    {
        let last_lost = end.start.first - 1;
        let what = describe_missing(&[first_lost..=last_lost]);
        tracing::error!("the file audit/{NAME} was moved, deleted or truncated: {what}");
        end.unrecorded_problem =
            Some(format!("the file audit/{NAME} was moved, deleted or truncated: {what}"));
    }

    end.files.missing = segments::missing_line_count(disk, dir, &end.start)?;

    // After a loss the head file must be durable, because it tells where the current segment begins.
    if end.start.first_lost.is_some() {
        end.head().write_durably(disk, dir)?;
    } else {
        let _best_effort = end.head().write_unsynced(disk, dir);
    }
    Ok((end, verified))
}

/// Starts a segment after lost lines and seals what is left before them.
fn skip_lost(disk: &dyn Disk, dir: &Path, end: &mut Tail, kept: u64) -> Result<(), JournalError> {
    let path = dir.join(NAME);
    let mut lost = end.start.first_lost.unwrap_or(kept + 1);
    if end.length > 0 {
        lost = kept + 1;
        disk.rename(&path, &dir.join(end.start.name()))?;
        disk.sync_dir(dir)?;
        disk.create(&path)?.sync_data()?;
        disk.sync_dir(dir)?;
        end.file = disk.open(&path)?;
    }
    end.start = Start { first: end.entries + 1, chain_before: Some(end.chain), first_lost: Some(lost) };
    end.length = 0;
    Ok(())
}

/// Describes a torn write.
fn truncation_message(bytes: u64, line: u64) -> String {
    format!(
        "{bytes} bytes after line {line} were torn, probably by a crash, and were truncated at startup; \
         their content is lost"
    )
}

#[cfg(test)]
mod tests;
