//! Snapshots: the folded state at an event, so that a start need not read all of history.
//!
//! ```text
//! magic [u8;8], log id [u8;16], event u64, content …, content length u64, crc32c u32 over all
//! ```
//!
//! A snapshot also proves that the log was durable up to its event: a log that ends before its
//! snapshot has lost something, and recovery says so.

use super::{
    archive, archive_summary,
    format::{Inventory, SNAPSHOTS, UNFINISHED, snapshot_path},
    quarantine,
    readable_state::LogDirectory,
};
use crate::{SnapshotError, SnapshotWriter};
use holdfast_os::{DiskError, DiskFile, if_exists};
use holdfast_types::EventId;
use std::{
    io::{self, Write},
    path::Path,
};

const MAGIC: &[u8; 8] = b"HFSNAP\0\x01";
const HEADER: usize = 8 + 16 + 8;
const TRAILER: usize = 8 + 4;
/// How many snapshots are kept.
const KEPT: usize = 2;
const BUFFER: usize = 256 << 10;

/// Writes a file from its beginning and computes the checksum.
struct Output<'a> {
    file: &'a dyn DiskFile,
    buffer: Vec<u8>,
    offset: u64,
    checksum: u32,
    /// The error of the disk, which does not fit into [`io::Error`].
    failed: Option<DiskError>,
}

impl Output<'_> {
    fn flush_buffer(&mut self) -> io::Result<()> {
        if let Err(error) = self.file.write_at(self.offset, &self.buffer) {
            let kind = error.source.kind();
            self.failed = Some(error);
            return Err(kind.into());
        }
        self.checksum = crc32c::crc32c_append(self.checksum, &self.buffer);
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER {
            self.flush_buffer()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flush_buffer()
    }
}

impl LogDirectory {
    /// Saves a snapshot, removes all but the last two, and archives the segments before the oldest one. See
    /// [`crate::Log::save_snapshot`].
    ///
    /// # Errors
    /// As there.
    pub fn save_snapshot(&self, at: EventId, write: SnapshotWriter) -> Result<(), SnapshotError> {
        save(self, at, write)
    }

    /// The newest valid snapshot. Damaged ones are moved to the quarantine while there is room. `None` if
    /// there is none: the log contains every event from the first on.
    ///
    /// # Errors
    /// The disk failed.
    pub fn load_snapshot(&self) -> Result<Option<(EventId, Vec<u8>)>, SnapshotError> {
        load(self).map_err(SnapshotError::Disk)
    }
}

/// Saves a snapshot of the state at the event `at`. Then it removes old snapshots, and archives the segments before
/// the oldest remaining snapshot.
fn save(store: &LogDirectory, at: EventId, write: SnapshotWriter) -> Result<(), SnapshotError> {
    let head = store.head().event;
    if at > head {
        return Err(SnapshotError::Ahead { at, head });
    }

    // Store the commit index first, so that a restart never finds a snapshot that is ahead of the commit index.
    store.note_committed().map_err(SnapshotError::Disk)?;

    let _one_at_a_time = store.sealing.lock().expect("no code panics while it holds this lock");
    let disk = &*store.disk;
    let path = snapshot_path(&store.dir, at);
    let unfinished = path.with_extension(format!("snap{UNFINISHED}"));
    if_exists(disk.remove(&unfinished)).map_err(SnapshotError::Disk)?;

    if let Err(error) = write_file(store, &unfinished, at, write) {
        // Release the disk space, and report the original error.
        let _best_effort = disk.remove(&unfinished);
        return Err(error);
    }
    disk.rename(&unfinished, &path).map_err(SnapshotError::Disk)?;
    disk.sync_dir(&store.dir.join(SNAPSHOTS)).map_err(SnapshotError::Disk)?;

    let oldest = drop_old(store).map_err(SnapshotError::Disk)?;
    archive::seal(store, oldest).map_err(|error| SnapshotError::Seal { why: error.to_string() })?;
    if let Err(error) = archive_summary::update(store) {
        tracing::warn!(%error, "cannot summarise the archive; a start reads it instead");
    }
    store.forget_unpacked();
    Ok(())
}

fn write_file(
    store: &LogDirectory,
    new: &Path,
    at: EventId,
    write: SnapshotWriter,
) -> Result<(), SnapshotError> {
    let file = store.disk.create(new).map_err(SnapshotError::Disk)?;
    let mut buffer = Vec::with_capacity(2 * BUFFER);
    buffer.extend_from_slice(MAGIC);
    buffer.extend_from_slice(&store.log_id);
    buffer.extend_from_slice(&at.get().to_le_bytes());
    let mut output = Output { file: &*file, buffer, offset: 0, checksum: 0, failed: None };

    let write_content_and_trailer = || -> io::Result<()> {
        write(&mut output)?;
        output.flush_buffer()?;
        let length = output.offset - HEADER as u64;
        output.buffer.extend_from_slice(&length.to_le_bytes());
        output.flush_buffer()?;
        let checksum = output.checksum;
        output.buffer.extend_from_slice(&checksum.to_le_bytes());
        output.flush_buffer()
    };
    if let Err(error) = write_content_and_trailer() {
        return Err(match output.failed {
            Some(error) => SnapshotError::Disk(error),
            None => SnapshotError::Content(error),
        });
    }
    file.sync_data().map_err(SnapshotError::Disk)
}

/// Removes all but the last snapshots, and returns the oldest one that is kept. Damaged snapshots do not
/// count.
fn drop_old(store: &LogDirectory) -> Result<EventId, DiskError> {
    let disk = &*store.disk;
    let mut retained = Vec::new();
    for event in Inventory::take(disk, &store.dir)?.snapshots.into_iter().rev() {
        let path = snapshot_path(&store.dir, event);
        if retained.len() >= KEPT {
            disk.remove(&path)?;
        } else if decode(&disk.read(&path)?, &store.log_id, event).is_ok() {
            retained.push(event);
        }
    }
    Ok(retained.last().copied().unwrap_or(EventId::ZERO))
}

fn set_aside(store: &LogDirectory, path: &Path) -> Result<(), DiskError> {
    let _not_while_one_is_saved = store.sealing.lock().expect("no code panics while it holds this lock");
    quarantine::keep(&*store.disk, &store.dir, path)?;
    store.disk.remove(path)?;
    store.disk.sync_dir(&store.dir.join(SNAPSHOTS))
}

fn load(store: &LogDirectory) -> Result<Option<(EventId, Vec<u8>)>, DiskError> {
    let disk = &*store.disk;
    for at in Inventory::take(disk, &store.dir)?.snapshots.into_iter().rev() {
        let path = snapshot_path(&store.dir, at);
        match decode(&disk.read(&path)?, &store.log_id, at) {
            Ok(content) => return Ok(Some((at, content.to_vec()))),
            Err(why) => {
                let is_moved = quarantine::has_room(disk, &store.dir)?;
                if is_moved {
                    set_aside(store, &path)?;
                }
                tracing::warn!(snapshot = %path.display(), why, is_moved, "a snapshot is damaged and not used");
            }
        }
    }
    Ok(None)
}

/// The event of the newest valid snapshot, or `event` if none is newer.
pub(super) fn newest_after(store: &LogDirectory, event: EventId) -> Result<EventId, DiskError> {
    let snapshots = Inventory::take(&*store.disk, &store.dir)?.snapshots;
    for at in snapshots.into_iter().rev().take_while(|at| *at > event) {
        let content = store.disk.read(&snapshot_path(&store.dir, at))?;
        if decode(&content, &store.log_id, at).is_ok() {
            return Ok(at);
        }
    }
    Ok(event)
}

/// Encodes a snapshot file.
pub(super) fn encode(log_id: &[u8; 16], at: EventId, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER + content.len() + TRAILER);
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(log_id);
    out.extend_from_slice(&at.get().to_le_bytes());
    out.extend_from_slice(content);
    out.extend_from_slice(&(content.len() as u64).to_le_bytes());
    let checksum = crc32c::crc32c(&out);
    out.extend_from_slice(&checksum.to_le_bytes());
    out
}

/// Decodes and checks a snapshot file.
pub(super) fn decode<'a>(bytes: &'a [u8], log_id: &[u8; 16], at: EventId) -> Result<&'a [u8], &'static str> {
    if bytes.len() < HEADER + TRAILER {
        return Err("it is truncated");
    }
    let (body, checksum) = bytes.split_at(bytes.len() - 4);
    if crc32c::crc32c(body).to_le_bytes() != *checksum {
        return Err("checksum mismatch");
    }
    if body[..8] != *MAGIC {
        return Err("not a snapshot file");
    }
    if body[8..24] != *log_id {
        return Err("it belongs to another log");
    }
    if body[24..32] != at.get().to_le_bytes() {
        return Err("its event does not match its name");
    }
    let (content, length) = body[HEADER..].split_at(body.len() - HEADER - 8);
    if *length != (content.len() as u64).to_le_bytes() {
        return Err("its length does not match its header");
    }
    Ok(content)
}
