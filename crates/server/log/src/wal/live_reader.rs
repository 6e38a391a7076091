//! Reads a log directory entry by entry while a server may be writing to it, for backups.
//!
//! It takes no lock and never delays the writer. This is safe because:
//!
//! - Only committed entries are read, and those never change.
//! - A segment is in the archive before its plain file is removed, and an open file stays readable.
//! - Every entry is checked against the one before it, including the hash chain.

use super::{
    archive::{self, Archived},
    exported_entries::ExportedEntry,
    format::{
        CommittedNote, Inventory, Mode, NOTHING, SEGMENT_HEADER, SegmentHeader, archive_path, segment_path,
        snapshot_path,
    },
    frame::Check,
    inspect::Problem,
    readable_state::Segment,
    recover::{self, OpenError},
    segment_reader::{Reader, Source, Step},
    snapshot,
};
use crate::{Head, ReadError};
use holdfast_os::{Disk, DiskError, DiskFile, if_exists};
use holdfast_types::{EventId, Index, NodeId};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The owner of a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster identity, set when the log was created.
    pub cluster: String,
    pub node: NodeId,
    pub mode: Mode,
}

/// Why entries could not be read.
#[derive(Debug, thiserror::Error)]
pub enum EntriesError {
    /// A file is damaged.
    #[error("{0}")]
    Damaged(Problem),
    #[error("{} lacks its entries from {from} on: a segment is missing", dir.display())]
    Missing {
        /// The directory.
        dir: PathBuf,
        /// The first missing entry.
        from: Index,
    },
    /// The log has a different history than expected.
    #[error("{} has diverged: its entry {at} differs from the one seen before", dir.display())]
    Diverged {
        /// The directory.
        dir: PathBuf,
        /// The first entry that differs.
        at: Index,
    },
    /// The directory contains no log, or one of a newer format.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// A reader positioned in a log directory.
#[derive(Debug)]
pub struct Entries {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log_id: [u8; 16],
    identity: Identity,
    head: Head,
    open: Option<Open>,
    /// Everything up to here was committed when the segment was last read.
    committed_until: Index,
}

/// The open segment.
#[derive(Debug)]
struct Open {
    path: PathBuf,
    source: Source,
    reader: Reader,
}

impl Open {
    /// Reads again from disk, starting at `offset`.
    fn reread_from(&mut self, offset: u64) {
        self.reader = Reader::new(self.source.clone(), offset, u64::MAX, Check::Full);
    }
}

impl Entries {
    /// A reader before the first entry of the log in `dir`.
    ///
    /// # Errors
    /// There is no log, or none that this program knows.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, EntriesError> {
        if !disk.exists(&dir.join(super::format::FORMAT))? {
            return Err(OpenError::NotCreated { dir: dir.into() }.into());
        }
        let format = recover::read_format(&*disk, dir)?;
        let log_id = format.log_id();
        let identity = Identity { cluster: format.cluster, node: format.node, mode: format.mode };
        Ok(Self {
            disk,
            dir: dir.into(),
            log_id,
            identity,
            head: NOTHING,
            open: None,
            committed_until: Index::ZERO,
        })
    }

    /// As [`Self::open`], for a directory without `format`.
    pub(super) fn of(disk: Arc<dyn Disk>, dir: &Path, log_id: [u8; 16], identity: Identity) -> Self {
        Self {
            disk,
            dir: dir.into(),
            log_id,
            identity,
            head: NOTHING,
            open: None,
            committed_until: Index::ZERO,
        }
    }

    /// The owner of the log.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The head after the last entry that was read; at first [`Head::NOTHING`].
    pub fn head(&self) -> Head {
        self.head
    }

    /// Moves the reader after the entry `to.index`, and checks that the history up to it is the same.
    ///
    /// # Errors
    /// [`EntriesError::Diverged`] if it has not; or it cannot be read.
    pub fn seek(&mut self, to: &Head) -> Result<(), EntriesError> {
        self.head = NOTHING;
        self.open = None;
        if to.index == Index::ZERO {
            return Ok(());
        }

        let inventory = Inventory::take(&*self.disk, &self.dir)?;
        let firsts = inventory.archived.iter().chain(&inventory.segments);
        let first = firsts.filter(|first| **first <= to.index).max().copied();
        let first = first.ok_or(EntriesError::Missing { dir: self.dir.clone(), from: Index::new(1) })?;

        self.head = self.open_segment(first)?;
        while self.next(to.index)?.is_some() {}
        if self.head != *to {
            return Err(EntriesError::Diverged { dir: self.dir.clone(), at: to.index });
        }
        Ok(())
    }

    /// Reads and verifies the next entry. Returns `None` once the entry `until` has been read.
    ///
    /// The caller must guarantee that all entries up to `until` are committed.
    ///
    /// # Errors
    /// The entry is missing or damaged.
    pub fn next(&mut self, until: Index) -> Result<Option<ExportedEntry>, EntriesError> {
        if self.head.index >= until {
            return Ok(None);
        }

        if until > self.committed_until {
            // More entries are committed than at the last call. The buffer may hold entries that were uncommitted
            // then and have been replaced since, so it is filled again. The file can stay open, because a segment
            // with committed entries is never removed.
            self.committed_until = until;
            if let Some(open) = &mut self.open {
                open.reread_from(open.reader.offset());
            }
        }

        // A read that races with a write may see half a record. So a bad or missing record is read a second time.
        let mut may_reread = true;
        loop {
            // If no segment is open, open the segment that holds the next entry.
            let Some(open) = &mut self.open else {
                let before = self.open_segment(self.head.index.next())?;
                if before != self.head {
                    let path = &self.open.as_ref().expect("it was just entered").path;
                    return Err(problem(path, 0, "it does not chain to the segment before it"));
                }
                may_reread = false;
                continue;
            };

            match open.reader.next()? {
                Step::Frame(offset, frame) => {
                    if let Err(why) = frame.follows(&self.head, Check::Full) {
                        return Err(problem(&open.path, offset, why));
                    }
                    self.head = frame.head();
                    return Ok(Some(ExportedEntry { header: frame.header, payload: frame.payload }));
                }
                Step::End(offset) | Step::Bad(offset, _) if may_reread => {
                    open.reread_from(offset);
                    may_reread = false;
                }
                Step::End(_) => self.open = None,
                Step::Bad(offset, why) => return Err(problem(&open.path, offset, why)),
            }
        }
    }

    /// Opens the segment that begins with this entry, and returns the head before it.
    fn open_segment(&mut self, first: Index) -> Result<Head, EntriesError> {
        let path = segment_path(&self.dir, first);
        if let Some(file) = if_exists(self.disk.open_read(&path))? {
            return self.enter_plain(path, file.into());
        }
        let path = archive_path(&self.dir, first);
        let Some(archived) = if_exists(Archived::read(&*self.disk, &path))? else {
            return Err(EntriesError::Missing { dir: self.dir.clone(), from: first });
        };
        let archived = archived.map_err(|why| problem(&path, 0, why))?;
        self.check_log(&path, &archived.log_id)?;
        let plain = archive::unpack(&*self.disk, &archived).map_err(|error| match error {
            ReadError::Disk(error) => EntriesError::Disk(error),
            error => problem(&path, 0, error.to_string()),
        })?;
        self.begin(path, Source::Memory(plain));
        Ok(archived.before)
    }

    fn enter_plain(&mut self, path: PathBuf, file: Arc<dyn DiskFile>) -> Result<Head, EntriesError> {
        let header = SegmentHeader::read(&*file)?.map_err(|why| problem(&path, 0, why))?;
        self.check_log(&path, &header.log_id)?;
        self.begin(path, Source::File(file));
        Ok(header.before)
    }

    fn check_log(&self, path: &Path, found: &[u8; 16]) -> Result<(), EntriesError> {
        let ours = *found == self.log_id;
        if ours { Ok(()) } else { Err(problem(path, 0, "it belongs to another log")) }
    }

    fn begin(&mut self, path: PathBuf, source: Source) {
        let reader = Reader::new(source.clone(), SEGMENT_HEADER as u64, u64::MAX, Check::Full);
        self.open = Some(Open { path, source, reader });
    }

    /// Returns the last entry that the files on disk prove to be committed.
    ///
    /// For a cluster member this is the stored commit index, which may lag behind the running member. For a standalone
    /// log it is the end of the log. While a writer is using a standalone log, it is the last entry that a later
    /// record shows to be durable.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn find_committed(&self) -> Result<Head, EntriesError> {
        if self.identity.mode == Mode::Replicated {
            // The stored commit position and the end of the archive are both committed. Use the later one.
            let inventory = Inventory::take(&*self.disk, &self.dir)?;
            let noted_head = CommittedNote::load(&*self.disk, &self.dir)?.map(|note| note.head);
            let sealed = self.last_sealed(&inventory)?;
            return Ok(noted_head
                .into_iter()
                .chain([sealed])
                .max_by_key(|head| head.index)
                .unwrap_or(NOTHING));
        }

        // Holding the lock keeps writers out. If the lock cannot be taken, a writer may be running.
        let lock = recover::lock(&*self.disk, &self.dir).ok();
        let inventory = Inventory::take(&*self.disk, &self.dir)?;
        let Some(first) = inventory.segments.last() else { return self.last_sealed(&inventory) };
        let path = segment_path(&self.dir, *first);
        let Some(file) = if_exists(self.disk.open_read(&path))? else {
            // The segment was archived just now, so there is a newer one.
            drop(lock);
            return self.find_committed();
        };

        let file: Arc<dyn DiskFile> = file.into();
        let header = SegmentHeader::read(&*file)?.map_err(|why| problem(&path, 0, why))?;
        let mut segment = Segment::new(header.before, path, file);
        if lock.is_none() {
            return last_proven_durable(&segment);
        }
        let walked = recover::scan_segment(&mut segment, Check::Full)?;
        recover::classify_tail(&segment, walked.stop)?;
        Ok(segment.end)
    }

    /// The end of the archive.
    fn last_sealed(&self, found: &Inventory) -> Result<Head, EntriesError> {
        let Some(last) = found.archived.last() else { return Ok(NOTHING) };
        let path = archive_path(&self.dir, *last);
        let archived = Archived::read(&*self.disk, &path)?.map_err(|why| problem(&path, 0, why))?;
        Ok(archived.end)
    }

    /// The newest valid snapshot of an event up to `last`, with its content.
    ///
    /// # Errors
    /// The disk failed. A snapshot that is damaged, or is gone meanwhile, is passed over: it is only a
    /// shortcut.
    pub fn snapshot(&self, last: EventId) -> Result<Option<(EventId, Vec<u8>)>, EntriesError> {
        let snapshots = Inventory::take(&*self.disk, &self.dir)?.snapshots;
        for event in snapshots.into_iter().rev().filter(|event| *event <= last) {
            let path = snapshot_path(&self.dir, event);
            let Some(bytes) = if_exists(self.disk.read(&path))? else { continue };
            match snapshot::decode(&bytes, &self.log_id, event) {
                Ok(content) => return Ok(Some((event, content.to_vec()))),
                Err(why) => tracing::warn!(snapshot = %path.display(), why, "a snapshot is damaged"),
            }
        }
        Ok(None)
    }
}

/// The last entry that a later record of the segment shows to have been durable.
fn last_proven_durable(segment: &Segment) -> Result<Head, EntriesError> {
    let source = Source::File(Arc::clone(&segment.file));
    let mut reader = Reader::new(source, SEGMENT_HEADER as u64, u64::MAX, Check::Full);
    // A segment begins when everything before it is durable.
    let mut durable = segment.before;
    let mut head = segment.before;
    let mut waiting = std::collections::VecDeque::new();
    while let Step::Frame(offset, frame) = reader.next()? {
        frame.follows(&head, Check::Full).map_err(|why| problem(&segment.path, offset, why))?;
        head = frame.head();
        while let Some(next) = waiting.pop_front_if(|next: &mut Head| next.index <= frame.synced) {
            durable = next;
        }
        waiting.push_back(head);
    }
    Ok(durable)
}

fn problem(path: &Path, offset: u64, what: impl Into<String>) -> EntriesError {
    EntriesError::Damaged(Problem { path: path.into(), offset, what: what.into() })
}
