//! Writes a new log directory from known entries, for a restore.
//!
//! Invariants:
//!
//! - Every entry is checked against the one before it, including the hash chain, and everything is read back
//!   before the directory counts as a log.
//! - The file `format` is written last, when everything else is durable. Without it there is no log, so an
//!   incomplete directory is never used.
//! - The log has no members, whatever its entries say: the first member that opens it founds a new cluster.

use super::{
    appender::SEGMENT_BYTES,
    exported_entries::ExportedEntry,
    format::{
        ARCHIVE, COMMITTED, FORMAT, Format, LOCK, MARK, Mode, NOTHING, SEGMENT_HEADER, SNAPSHOTS,
        SegmentHeader, UNFINISHED, save_mark, segment_path, snapshot_path,
    },
    frame,
    live_reader::{Entries, EntriesError, Identity},
    replica::{RawEntry, epoch_payload},
    snapshot,
};
use crate::{Head, Kind, Record, entry};
use holdfast_os::{Disk, DiskError, DiskFile, DiskLock};
use holdfast_types::{EventId, Index, NodeId};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// How many bytes are collected before each write.
const WRITE_BYTES: usize = 1 << 20;
/// A directory that a new file system may contain.
const LOST_AND_FOUND: &str = "lost+found";

/// Why a log could not be written.
#[derive(Debug, thiserror::Error)]
pub enum NewLogError {
    #[error(
        "{} is not empty (it has {found}); choose a new directory, or remove the remains of an interrupted \
         restore", dir.display()
    )]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
        /// A name in it.
        found: String,
    },
    /// The identity is not valid.
    #[error("a cluster ID must be one line of 1 to 200 characters")]
    Identity,
    /// An entry does not follow the one before it.
    #[error("invalid entry {at}: {why}")]
    Entry {
        at: Index,
        /// The reason.
        why: String,
    },
    /// The written log cannot be read back.
    #[error("cannot read back the new log")]
    ReadBack(#[source] EntriesError),
    /// The written log reads back differently.
    #[error("the new log failed verification: it ends at {found}, not at {wanted}")]
    Differs {
        /// The last entry written.
        wanted: Index,
        /// The last entry found.
        found: Index,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// A log that is being written.
#[derive(Debug)]
pub struct NewLog {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    format: Format,
    head: Head,
    /// The last synced entry.
    synced: Index,
    file: Option<Box<dyn DiskFile>>,
    /// The offset of the buffer in the file.
    offset: u64,
    buffer: Vec<u8>,
    made: Vec<PathBuf>,
    _lock: Box<dyn DiskLock>,
}

impl NewLog {
    /// Starts writing a new log in `dir`, which must be empty or missing.
    ///
    /// # Errors
    /// The directory is not empty, the identity is invalid, or the disk failed.
    pub fn begin(disk: Arc<dyn Disk>, dir: &Path, cluster: &str, node: NodeId) -> Result<Self, NewLogError> {
        let format = Format::new(Mode::Standalone, cluster, node);
        if !format.is_writable() {
            return Err(NewLogError::Identity);
        }

        disk.create_dir(dir)?;
        for name in disk.list(dir)?.into_iter().filter(|name| name != LOST_AND_FOUND) {
            // An abandoned earlier attempt leaves these two directories behind. They are allowed if they are empty.
            let is_empty_subdir =
                [ARCHIVE, SNAPSHOTS].contains(&&*name) && disk.list(&dir.join(&name))?.is_empty();
            if !is_empty_subdir {
                return Err(NewLogError::NotEmpty { dir: dir.into(), found: name });
            }
        }

        let lock = disk.lock(&dir.join(LOCK), "restoring the log\n")?;
        for subdir in [ARCHIVE, SNAPSHOTS] {
            disk.create_dir(&dir.join(subdir))?;
        }
        Ok(Self {
            disk,
            dir: dir.into(),
            format,
            head: NOTHING,
            synced: Index::ZERO,
            file: None,
            offset: 0,
            buffer: Vec::with_capacity(2 * WRITE_BYTES),
            made: Vec::new(),
            _lock: lock,
        })
    }

    /// The end of the entries added so far.
    pub fn head(&self) -> Head {
        self.head
    }

    /// Adds the next entry. After an error, only [`Self::abandon`] may be called.
    ///
    /// # Errors
    /// It does not follow the one before it, or the disk failed.
    pub fn push(&mut self, carried: &ExportedEntry) -> Result<(), NewLogError> {
        let head = carried
            .follows(&self.head)
            .map_err(|why| NewLogError::Entry { at: self.head.index.next(), why })?;
        let used = self.offset + self.buffer.len() as u64;
        let size = frame::padded(entry::FRAME + carried.payload.len()) as u64;
        if self.file.is_none() || (used > SEGMENT_HEADER as u64 && used + size > SEGMENT_BYTES) {
            self.rotate()?;
        }
        let mut header = carried.header;
        frame::encode(&mut self.buffer, &mut header, self.synced, &self.head.chain, |out| {
            out.extend_from_slice(&carried.payload);
        });
        assert!(header.chain == head.chain, "`follows` has seen that the chain is right");
        self.head = head;
        if self.buffer.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    /// Adds an entry that opens the next epoch for this log's node, in a new term.
    ///
    /// # Errors
    /// The disk failed.
    pub fn open_epoch(&mut self, reason: &str) -> Result<(), NewLogError> {
        let before = self.head;
        let node = self.format.node;
        let payload = epoch_payload(node, reason.as_bytes());
        self.push(
            &RawEntry { kind: Kind::Epoch, term: before.term.plus(1), leader: node, payload }.after(&before),
        )
    }

    fn rotate(&mut self) -> Result<(), NewLogError> {
        self.sync()?;
        let path = segment_path(&self.dir, self.head.index.next());
        self.file = Some(self.disk.create(&path)?);
        self.made.push(path);
        let header = SegmentHeader { log_id: self.format.log_id(), before: self.head };
        self.offset = 0;
        self.buffer.extend_from_slice(&header.encode());
        Ok(())
    }

    fn write(&mut self) -> Result<(), NewLogError> {
        if let Some(file) = &self.file {
            file.write_at(self.offset, &self.buffer)?;
        }
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn sync(&mut self) -> Result<(), NewLogError> {
        self.write()?;
        if let Some(file) = &self.file {
            file.sync_data()?;
        }
        self.synced = self.head.index;
        Ok(())
    }

    /// Adds a snapshot of an event that was already added.
    ///
    /// # Errors
    /// The disk failed.
    pub fn snapshot(&mut self, at: EventId, content: &[u8]) -> Result<(), NewLogError> {
        assert!(at <= self.head.event, "a snapshot reflects events that are there");
        let path = snapshot_path(&self.dir, at);
        let file = self.disk.create(&path)?;
        self.made.push(path);
        file.write_at(0, &snapshot::encode(&self.format.log_id(), at, content))?;
        Ok(file.sync_data()?)
    }

    /// Makes everything durable, reads it back, passing every event to `each`, and then writes `format`.
    ///
    /// # Errors
    /// It does not read back as it was given, or the disk failed: then it is no log, and
    /// [`Self::abandon`] takes it away.
    pub fn finish(&mut self, mut each: impl FnMut(&Record)) -> Result<Head, NewLogError> {
        if self.file.is_none() {
            self.rotate()?;
        }
        self.sync()?;

        let disk = Arc::clone(&self.disk);
        let dir = self.dir.clone();
        let Format { mode, cluster, node, .. } = self.format.clone();
        let identity = Identity { cluster, node, mode };
        let mut written = Entries::of(Arc::clone(&disk), &dir, self.format.log_id(), identity);
        while let Some(entry) = written.next(self.head.index).map_err(NewLogError::ReadBack)? {
            let records = entry.records().expect("`next` has seen that they add up");
            records.iter().for_each(&mut each);
        }
        if written.head() != self.head {
            return Err(NewLogError::Differs { wanted: self.head.index, found: written.head().index });
        }

        save_mark(&*disk, &dir, &self.head)?;
        for part in [dir.join(ARCHIVE), dir.join(SNAPSHOTS), dir.clone()] {
            disk.sync_dir(&part)?;
        }
        holdfast_os::replace_file(&*disk, &dir.join(FORMAT), self.format.encode().as_bytes())?;
        Ok(self.head)
    }

    /// Removes what was written, as far as possible. The directory itself stays.
    pub fn abandon(self) {
        let disk = &*self.disk;
        // `format` first: without it there is no log.
        let small = [FORMAT, MARK, COMMITTED, LOCK].map(|name| self.dir.join(name));
        let unfinished = [FORMAT, MARK, COMMITTED].map(|name| self.dir.join(format!("{name}{UNFINISHED}")));
        let all = small[..1].iter().chain(&self.made).chain(&small[1..]).chain(&unfinished);
        for path in all {
            if let Err(error) = disk.remove(path)
                && !error.is_not_found()
            {
                tracing::warn!(%error, "cannot clean up an unfinished log");
            }
        }
    }
}
