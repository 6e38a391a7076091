//! The audit journal: `audit/` in the data directory, one line for each attempt that the log does not record.
//!
//! ```text
//!   audit/journal.00000000000000000001.CHAIN ─► audit/journal.00000000000000009120.CHAIN ─► audit/journal
//!   sealed, never written again; named after its first line and the chain before it         the one in use
//! ```
//!
//! Invariants:
//! - Appended lines never change: any difference from the hash chain is an error and is never repaired.
//! - A crash can only tear the last write; the torn part is cut off, and a line says how long it was.
//! - After a failed write or sync nothing is appended until the file was cut back to the last durable line and read
//!   again.
//! - A line counts as written only if it can be read under the file's name. A file that was moved, deleted or
//!   truncated is written again ([`super::recovery`]); missing lines stay known.
//! - Nothing is removed: sealed segments stay until an operator moves them away, oldest first.

use super::{
    entry::{self, Entry, LogPosition, Note},
    head::Head,
    recovery::load,
    segments::{self, ChainReader, NAME, NEXT, Start},
};
use crate::audit::reading::JOURNAL_PAGE;
use holdfast_api::{AuditRequest, AuditType, Outcome};
use holdfast_os::{Disk, DiskError, DiskFile, DiskLock};
use holdfast_types::{Timestamp, hex};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::Arc,
};

/// One segment of the journal; past that it is sealed and a new one begins. Unit tests fill dozens of them.
const JOURNAL_SEGMENT: u64 = if cfg!(test) { 256 << 10 } else { 4 << 20 };
/// Lines of the journal that are kept in memory for readers.
pub(super) const JOURNAL_CACHED_LINES_MAX: usize = 512;
/// See `JOURNAL_PAGE`.
const JOURNAL_PAGE_BYTES: usize = 1 << 20;

/// Why the journal cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A line was changed.
    #[error("{} is damaged at entry {seq}: {why}; keep the file and check its copies", path.display())]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// The damaged line.
        seq: u64,
        /// What is wrong.
        why: String,
    },
    /// There is no journal.
    #[error("this server has no journal")]
    Absent,
    /// An earlier write failed, and the file cannot be restored yet.
    #[error("{} could not be written and cannot be continued: {why}", path.display())]
    Broken {
        /// The current segment.
        path: PathBuf,
        /// The reason.
        why: String,
    },
}

/// The result of reading the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The first verified line; earlier segments were moved away. 0 if there is none.
    pub first: u64,
    /// The number of the last line.
    pub entries: u64,
    /// The hash chain after it.
    pub chain: [u8; 32],
    /// Torn bytes after the last complete line.
    pub torn: u64,
    /// Missing lines. Segments moved away from the beginning do not count.
    pub missing: Vec<RangeInclusive<u64>>,
    /// Bytes of complete lines in the current segment.
    pub length: u64,
}

impl Verified {
    /// The hash chain in hexadecimal.
    pub fn head(&self) -> String {
        hex::encode(self.chain)
    }

    /// A message that names the missing lines.
    pub fn lacks(&self) -> Option<String> {
        if self.missing.is_empty() {
            return None;
        }
        Some(describe_missing(&self.missing))
    }
}

/// Names the missing lines and says how to restore them.
pub(super) fn describe_missing(missing: &[RangeInclusive<u64>]) -> String {
    let ranges: Vec<String> = missing.iter().map(describe_lines).collect();
    let name = missing.first().map(|lines| segments::put_back_as(*lines.start())).unwrap_or_default();
    format!("missing: {}; restore a copy of the file as audit/{name}", ranges.join(", "))
}

fn describe_lines(lines: &RangeInclusive<u64>) -> String {
    let first = lines.start();
    let last = lines.end();
    if first == last { format!("line {first}") } else { format!("lines {first} to {last}") }
}

/// Problems with the journal's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// Missing lines.
    pub missing: u64,
    /// How often the current file was moved, deleted or truncated while in use.
    pub taken: u64,
}

/// The journal, open for appending by one process.
#[derive(Debug)]
pub struct Journal {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    end: Mutex<Tail>,
    pub(super) dir_lock: Mutex<Box<dyn DiskLock>>,
}

#[derive(Debug)]
pub struct Tail {
    pub(super) file: Box<dyn DiskFile>,
    /// Where the current segment starts.
    pub start: Start,
    pub entries: u64,
    pub chain: [u8; 32],
    pub length: u64,
    pub(super) is_broken: bool,
    /// A file problem that is not recorded in a line yet.
    pub(super) unrecorded_problem: Option<String>,
    pub files: Files,
    /// The last lines, cached for readers.
    pub(super) recent: VecDeque<Arc<Entry>>,
}

impl Tail {
    pub fn head(&self) -> Head {
        Head { start: self.start, entries: self.entries, chain: self.chain }
    }
}

/// How often a write is retried if its file disappears meanwhile.
const WRITE_ATTEMPTS: usize = 3;

pub(super) fn dir_in(data_dir: &Path) -> PathBuf {
    data_dir.join("audit")
}

impl Journal {
    /// Opens the journal of a data directory, or creates it, and cuts off a torn end. Also returns what was found
    /// before that. Of the sealed segments only the last one is read: [`Self::verify`] reads all.
    ///
    /// # Errors
    /// A disk error, another process that uses the journal, or a changed line.
    pub fn open(disk: &Arc<dyn Disk>, data_dir: &Path) -> Result<(Self, Verified), JournalError> {
        let dir = dir_in(data_dir);
        disk.create_dir(&dir)?;
        disk.sync_dir(data_dir)?;
        let lock = disk.lock(&dir.join("lock"), &format!("process {}", std::process::id()))?;
        let (end, verified) = load(disk.as_ref(), &dir)?;
        Ok((Self { disk: disk.clone(), dir, end: Mutex::new(end), dir_lock: Mutex::new(lock) }, verified))
    }

    /// Verifies a whole journal without locking it. A missing journal is empty.
    ///
    /// # Errors
    /// A disk error, or the first changed line.
    pub fn verify(disk: &dyn Disk, data_dir: &Path) -> Result<Verified, JournalError> {
        Self::read(disk, data_dir, |_| {})
    }

    /// Verifies a whole journal and passes each line to `each`.
    ///
    /// # Errors
    /// A disk error, or the first changed line.
    pub fn read(disk: &dyn Disk, data_dir: &Path, each: impl FnMut(Entry)) -> Result<Verified, JournalError> {
        segments::read(disk, &dir_in(data_dir), each)
    }

    /// Verifies the whole journal, including that it ends with what this process has written. Blocks.
    ///
    /// # Errors
    /// As [`Self::verify`].
    pub fn verify_now(&self) -> Result<Verified, JournalError> {
        let path = self.dir.join(NAME);
        // Nothing is sealed until the list is made and the last segment is read: a segment sealed meanwhile would be
        // missed. Lines written meanwhile come after what is verified.
        let (sealed, content, head) = {
            let mut end = self.end.lock();
            self.repair(&mut end)?;
            let mut content = segments::current_content(self.disk.as_ref(), &path)?;
            content.truncate(usize::try_from(end.length).expect("a segment fits the address space"));
            (segments::sealed(self.disk.as_ref(), &self.dir)?, content, end.head())
        };
        let mut walk = ChainReader::default();
        for (nth, segment) in sealed.iter().enumerate() {
            walk.read_sealed(self.disk.as_ref(), segment, sealed.get(nth + 1), |_| {})?;
        }
        // These lines were completely written, so none may be torn.
        walk.enter(&head.start);
        walk.read_lines(&path, &content, None, |_| {})?;
        check_complete(&path, &walk.verified, head.entries, head.chain)?;
        Ok(walk.verified)
    }

    /// The complete lines of the current segment.
    pub fn current_content(&self, end: &Tail) -> Result<Vec<u8>, JournalError> {
        let mut content = vec![0; usize::try_from(end.length).expect("a segment fits the address space")];
        let read = end.file.read_at(0, &mut content)?;
        content.truncate(read);
        Ok(content)
    }

    /// Makes sure that the current segment exists under its name and ends with the last line. After a failed write
    /// the unfinished part is cut off and the journal is read again.
    fn repair(&self, end: &mut Tail) -> Result<(), JournalError> {
        let path = self.dir.join(NAME);
        let exists = self.has_line_ends(&path, &[(end.length, end.chain)])?;
        if exists && !end.is_broken {
            return Ok(());
        }

        let repaired = if exists { self.reload(end, &path) } else { self.restore(end) };
        repaired.map_err(|why| JournalError::Broken { path, why: why.to_string() })
    }

    /// Cuts off the rest of a failed write, and reads the journal again.
    fn reload(&self, end: &mut Tail, path: &Path) -> Result<(), JournalError> {
        end.file.set_len(end.length)?;
        end.file.sync_data()?;

        let (reloaded, verified) = load(self.disk.as_ref(), &self.dir)?;
        check_complete(path, &verified, end.entries, end.chain)?;
        *end = Tail { unrecorded_problem: end.unrecorded_problem.take(), files: end.files, ..reloaded };
        Ok(())
    }

    /// Appends an entry and returns its number once it is durable. Blocks.
    ///
    /// # Errors
    /// The entry was not written: the action it records must not continue.
    pub fn append(&self, at: Timestamp, position: LogPosition, note: Note) -> Result<u64, JournalError> {
        self.append_all(vec![(at, position, note)])
    }

    /// Appends entries with one sync and returns the number of the last one. File problems are recorded before them.
    /// Blocks.
    ///
    /// # Errors
    /// None of the notes was written.
    pub fn append_all(&self, notes: Vec<(Timestamp, LogPosition, Note)>) -> Result<u64, JournalError> {
        let mut end = self.end.lock();
        let Some((at, position, _)) = notes.first() else { return Ok(end.entries) };
        self.append_lines(&mut end, *at, *position, &notes)
    }

    /// Checks the files while nothing is appended: restores a missing one and records the problem. Blocks.
    ///
    /// # Errors
    /// A disk error; it is tried again with the next line.
    pub fn check_files(&self, at: Timestamp, position: LogPosition) -> Result<Files, JournalError> {
        let mut end = self.end.lock();
        self.append_lines(&mut end, at, position, &[])?;
        if end.files.missing > 0 {
            end.files.missing = segments::missing_line_count(self.disk.as_ref(), &self.dir, &end.start)?;
        }
        Ok(end.files)
    }

    fn append_lines(
        &self,
        end: &mut Tail,
        at: Timestamp,
        position: LogPosition,
        notes: &[(Timestamp, LogPosition, Note)],
    ) -> Result<u64, JournalError> {
        for _ in 0..WRITE_ATTEMPTS {
            self.repair(end)?;

            // A segment after lost lines is kept short, so that everything before it can be moved away soon.
            let is_loss_recorded =
                end.start.first_lost.is_some() && end.length > 0 && end.unrecorded_problem.is_none();
            if end.length >= JOURNAL_SEGMENT || is_loss_recorded {
                self.seal(end)?;
            }

            let mut lines = Vec::new();
            if let Some(reason) = &end.unrecorded_problem {
                lines.push((at, position, file_problem(reason.clone())));
            }
            lines.extend_from_slice(notes);
            if lines.is_empty() || self.write(end, lines)? {
                return Ok(end.entries);
            }
        }

        let why = "the file disappears during every write".to_owned();
        Err(JournalError::Broken { path: self.dir.join(NAME), why })
    }

    /// Appends one line for each note to the journal, whose current end is `end`, and syncs the file.
    ///
    /// Returns false if the file has been moved or replaced. In that case no note counts as written.
    fn write(
        &self,
        end: &mut Tail,
        notes: Vec<(Timestamp, LogPosition, Note)>,
    ) -> Result<bool, JournalError> {
        let mut seq = end.entries;
        let mut chain = end.chain;
        let mut text = String::new();
        let mut entries = Vec::with_capacity(notes.len());

        // Lines that are written together are marked with the number of the first of them.
        let first_seq = seq + 1;
        let group = if notes.len() > 1 { Some(first_seq) } else { None };
        for (at, position, note) in notes {
            seq += 1;
            let unchained = Entry { group, ..Entry::new(seq, at, position, note) };
            let (entry, line, next_chain) = entry::written(unchained, chain);
            chain = next_chain;
            text.push_str(&line);
            text.push('\n');
            entries.push(Arc::new(entry));
        }

        if let Err(error) = end.file.write_at(end.length, text.as_bytes()) {
            // A full disk may have accepted part of the text. If that cannot be cut off, the journal is broken.
            end.is_broken = end.file.set_len(end.length).is_err();
            return Err(error.into());
        }

        // The journal counts as broken until the lines are known to be durable and in the right file.
        end.is_broken = true;
        end.file.sync_data()?;
        let length = end.length + text.len() as u64;

        // Check that the file under the journal's name has both the previous last line and the new one.
        let expected_ends = [(end.length, end.chain), (length, chain)];
        if !self.has_line_ends(&self.dir.join(NAME), &expected_ends)? {
            return Ok(false);
        }

        end.length = length;
        end.is_broken = false;
        end.unrecorded_problem = None;
        end.entries = seq;
        end.chain = chain;
        end.recent.extend(entries);
        while end.recent.len() > JOURNAL_CACHED_LINES_MAX {
            end.recent.pop_front();
        }

        // The lines are durable even without the head file, so a failure to update that file is only logged.
        if let Err(error) = end.head().write_unsynced(self.disk.as_ref(), &self.dir) {
            tracing::debug!(%error, "the head file of the journal was not written");
        }
        Ok(true)
    }

    /// Seals the current segment and starts the next. If that is impossible, the old one stays in use.
    fn seal(&self, end: &mut Tail) -> Result<(), JournalError> {
        let path = self.dir.join(NAME);
        let next = self.dir.join(NEXT);
        if let Err(error) = self.write_next_file(&[]) {
            tracing::warn!(%error, "cannot start a new journal segment; continuing with the old one");
            return Ok(());
        }
        // From the first rename on, only the disk knows the state.
        end.is_broken = true;
        self.disk.rename(&path, &self.dir.join(end.start.name()))?;
        // Without this sync a crash could keep the second rename and lose the first.
        self.disk.sync_dir(&self.dir)?;
        self.disk.rename(&next, &path)?;
        self.disk.sync_dir(&self.dir)?;
        end.file = self.disk.open(&path)?;
        end.start = Start { first: end.entries + 1, chain_before: Some(end.chain), first_lost: None };
        end.length = 0;
        end.is_broken = false;
        Ok(end.head().write_durably(self.disk.as_ref(), &self.dir)?)
    }

    /// The number of the last line, and the hash chain after it in hexadecimal.
    pub fn last(&self) -> (u64, String) {
        let end = self.end.lock();
        (end.entries, hex::encode(end.chain))
    }

    /// The lines after `seq` in order, up to one page. Blocks.
    ///
    /// # Errors
    /// A disk error, or an unreadable line.
    pub fn after(&self, seq: u64) -> Result<Vec<Arc<Entry>>, JournalError> {
        let mut end = self.end.lock();
        let oldest = end.recent.front().map_or(end.entries + 1, |entry| entry.seq);
        if seq + 1 >= oldest {
            return Ok(page(end.recent.iter().filter(|entry| entry.seq > seq).cloned()));
        }

        if seq + 1 < end.start.first {
            let sealed = segments::sealed(self.disk.as_ref(), &self.dir)?;
            drop(end);

            // Starts with the segment that contains the line; moved or lost segments are skipped.
            let first = sealed.iter().rposition(|segment| segment.start.first <= seq + 1).unwrap_or(0);
            for segment in &sealed[first..] {
                let content = self.disk.read(&segment.path)?;
                let lines = lines_after(&content, seq, &segment.path)?;
                if !lines.is_empty() {
                    return Ok(page(lines.into_iter()));
                }
            }
            end = self.end.lock();
        }

        let content = self.current_content(&end)?;
        drop(end);
        Ok(page(lines_after(&content, seq, &self.dir.join(NAME))?.into_iter()))
    }
}

/// As many entries as fit on a page, at least one.
fn page(entries: impl Iterator<Item = Arc<Entry>>) -> Vec<Arc<Entry>> {
    let mut size = 0;
    entries
        .take(JOURNAL_PAGE)
        .take_while(|entry| {
            let before = size;
            size += serde_json::to_string(entry.as_ref()).map_or(0, |text| text.len());
            before < JOURNAL_PAGE_BYTES
        })
        .collect()
}

/// The lines of a segment after `seq`, up to one page.
fn lines_after(content: &[u8], seq: u64, path: &Path) -> Result<Vec<Arc<Entry>>, JournalError> {
    let mut entries = Vec::new();
    for line in content.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let entry = entry::read(line).map_err(|error| JournalError::Damaged {
            path: path.to_owned(),
            seq: seq + 1 + entries.len() as u64,
            why: error.to_string(),
        })?;
        if entry.seq > seq {
            entries.push(Arc::new(entry));
        }
        if entries.len() >= JOURNAL_PAGE {
            break;
        }
    }
    Ok(entries)
}

/// Checks that everything that was written was read.
fn check_complete(
    path: &Path,
    verified: &Verified,
    entries: u64,
    chain: [u8; 32],
) -> Result<(), JournalError> {
    let (seq, why) = match verified.entries {
        read if read < entries => (read + 1, format!("file truncated: {entries} entries were written")),
        read if (read, verified.chain) != (entries, chain) => {
            (read, "the last entry differs from what this server wrote".to_owned())
        }
        _ => return Ok(()),
    };
    Err(JournalError::Damaged { path: path.to_owned(), seq, why })
}

/// The entry that records a file problem.
fn file_problem(reason: String) -> Note {
    Note { reason, ..Note::new(AuditType::Lost, "several", AuditRequest::default(), Outcome::Unknown) }
}

#[cfg(test)]
mod tests;
