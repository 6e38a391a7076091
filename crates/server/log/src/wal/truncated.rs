//! Entries that were truncated because the cluster never committed them, saved for analysis.
//!
//! Each file is a normal segment under `aside/`, named after its first and last entry and a number. Nothing
//! reads them automatically. At most [`TRUNCATED_ENTRY_FILES_MAX`] are saved; after that new ones are discarded,
//! with an error in the log.

use super::{
    TRUNCATED_ENTRY_FILES_MAX,
    format::{SEGMENT_HEADER, SegmentHeader, UNFINISHED},
    frame,
    readable_state::LogDirectory,
};
use crate::{Head, Kind, ReadError};
use holdfast_os::{Disk, DiskError, if_exists};
use holdfast_types::Index;
use std::path::{Path, PathBuf};

const ASIDE: &str = "aside";
const SUFFIX: &str = ".seg";
/// The size of each write.
const PIECE: usize = 1 << 20;

/// A file of truncated entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TruncatedEntries {
    /// The file.
    pub path: PathBuf,
    /// The first entry in it.
    pub first: Index,
    /// The last entry in it.
    pub last: Index,
    /// Increases with each file.
    pub number: u64,
}

impl TruncatedEntries {
    fn named(dir: &Path, name: &str) -> Option<Self> {
        let mut parts = name.strip_suffix(SUFFIX)?.split('-').map(str::parse);
        let mut next = || parts.next()?.ok();
        let first = next()?;
        let last = next()?;
        let number = next()?;
        let path = dir.join(ASIDE).join(name);
        Some(Self { path, first: Index::new(first), last: Index::new(last), number })
    }
}

/// The truncated entries of a log directory, oldest first.
///
/// # Errors
/// The disk failed.
pub fn aside(disk: &dyn Disk, dir: &Path) -> Result<Vec<TruncatedEntries>, DiskError> {
    let names = if_exists(disk.list(&dir.join(ASIDE)))?.unwrap_or_default();
    let mut files: Vec<TruncatedEntries> =
        names.iter().filter_map(|name| TruncatedEntries::named(dir, name)).collect();
    files.sort_by_key(|aside| aside.number);
    Ok(files)
}

/// Why entries could not be saved.
#[derive(Debug)]
pub(super) enum TruncatedError {
    Read(ReadError),
    Disk(DiskError),
}

/// Saves a copy of the entries after `last`, which are about to be truncated. Nothing is saved if they hold no events.
pub(super) fn save_copy(store: &LogDirectory, last: Index) -> Result<(), TruncatedError> {
    let tail = store.view().tail().index;

    // Find the log's head at `last`, and walk on until the first later entry with events.
    let mut head_at_last = None;
    let mut has_later_events = false;
    store
        .walk(last.max(Index::new(1)), |head, frame| {
            if head.index == last {
                head_at_last = Some(head);
            }
            let kind = frame.header.kind;
            has_later_events |= head.index > last && matches!(kind, Kind::Batch | Kind::Proposal);
            !has_later_events
        })
        .map_err(TruncatedError::Read)?;
    if !has_later_events {
        return Ok(());
    }

    let mut saved_files = store.truncated_entries();
    if saved_files.len() >= TRUNCATED_ENTRY_FILES_MAX {
        tracing::error!(
            first = last.get() + 1,
            last = tail.get(),
            most = TRUNCATED_ENTRY_FILES_MAX,
            "uncommitted entries truncated without saving a copy: too many copies already"
        );
        return Ok(());
    }

    let number = saved_files.last().map_or(0, |aside| aside.number) + 1;
    let first = last.next();
    let name = format!("{:020}-{:020}-{number}{SUFFIX}", first.get(), tail.get());
    let path = store.dir.join(ASIDE).join(name);
    let before = head_at_last.unwrap_or(super::format::NOTHING);
    write(store, &path, before)?;
    tracing::warn!(file = %path.display(), "uncommitted entries truncated; a copy is saved");
    saved_files.push(TruncatedEntries { path, first, last: tail, number });
    Ok(())
}

fn write(store: &LogDirectory, path: &Path, before: Head) -> Result<(), TruncatedError> {
    let disk = &*store.disk;
    let dir = store.dir.join(ASIDE);
    disk.create_dir(&dir).and_then(|()| disk.sync_dir(&store.dir)).map_err(TruncatedError::Disk)?;
    let new = path.with_extension(format!("seg{UNFINISHED}"));
    let written = fill(store, &new, before);
    if written.is_err() {
        // Release the disk space, and report the original error.
        let _best_effort = disk.remove(&new);
    }
    written?;
    disk.rename(&new, path).and_then(|()| disk.sync_dir(&dir)).map_err(TruncatedError::Disk)
}

/// Writes the entries after `before` to the file `new`, in the format of a segment.
fn fill(store: &LogDirectory, new: &Path, before: Head) -> Result<(), TruncatedError> {
    let disk = &*store.disk;
    if_exists(disk.remove(new)).map_err(TruncatedError::Disk)?;
    let file = disk.create(new).map_err(TruncatedError::Disk)?;
    let header = SegmentHeader { log_id: store.log_id, before };
    file.write_at(0, &header.encode()).map_err(TruncatedError::Disk)?;

    // The entries are collected in a buffer, which is written out whenever it is full.
    let mut buffer = Vec::with_capacity(PIECE);
    let mut offset = SEGMENT_HEADER as u64;
    let mut chain = before.chain;
    let mut write_error = None;
    let mut flush = |buffer: &mut Vec<u8>| {
        let written = file.write_at(offset, buffer);
        offset += buffer.len() as u64;
        buffer.clear();
        written
    };

    let walked = store.walk(before.index.next(), |_, frame| {
        let mut header = frame.header;
        frame::encode(&mut buffer, &mut header, frame.synced, &chain, |out| {
            out.extend_from_slice(&frame.payload);
        });
        chain = header.chain;
        if buffer.len() >= PIECE {
            write_error = flush(&mut buffer).err();
        }
        write_error.is_none()
    });
    walked.map_err(TruncatedError::Read)?;

    let written = write_error.map_or_else(|| flush(&mut buffer), Err);
    written.and_then(|()| file.sync_data()).map_err(TruncatedError::Disk)
}
