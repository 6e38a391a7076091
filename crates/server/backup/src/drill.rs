//! The restore drill: restores the newest backup into a temporary directory, to prove that it can be done.

use crate::{
    key::Key,
    manifest::{Digest, Id},
    restore::{
        DRILL_MIN_FREE_BYTES, Destination, Fingerprinter, NewIdentity, RestoreError, Restored, To,
        restore_into,
    },
    store::BackupDestination,
    sum::Sum,
};
use holdfast_log::{
    Head, Record,
    wal::{Options, Wal},
};
use holdfast_os::{Clock, Disk};
use holdfast_types::{DurationMs, EventId, NodeId};
use std::{io, path::Path, path::PathBuf, sync::Arc};

/// What a drill proved.
#[derive(Clone, Debug)]
pub struct Drilled {
    /// The backup it began with.
    pub from: Id,
    /// The last restored entry, with the same hash chain as in the old log.
    pub head: Head,
    /// The last restored event.
    pub event: EventId,
    /// Over all events.
    pub fingerprint: Digest,
    /// How long all of it took.
    pub took: DurationMs,
    /// What was read from the store.
    pub read: Sum,
}

/// The directory of the drill within the given one.
const DRILL: &str = "holdfast-drill";
/// The name of the lock beside it.
const LOCK: &str = "holdfast-drill.lock";
/// How many events are read at once.
const PAGE: usize = 4096;

/// Tests that the newest backup can be restored.
///
/// The backup and the archived log are restored into a temporary directory within `scratch`. Every event of the
/// restored log is passed to `fold`, and then the directory is removed. The drill leaves at least
/// [`DRILL_MIN_FREE_BYTES`] free on the disk.
///
/// # Errors
/// The backup cannot be restored, or the restored log does not read back as it was written.
pub async fn drill(
    store: &BackupDestination,
    key: &Key,
    disk: Arc<dyn Disk>,
    scratch: &Path,
    clock: &dyn Clock,
    mut fold: impl FnMut(&Record),
) -> Result<Drilled, RestoreError> {
    let started = clock.now();
    disk.create_dir(scratch)?;
    let _lock = disk.lock(&scratch.join(LOCK), "a drill")?;
    let dir = Scratch::make(scratch.join(DRILL))?;

    // The restored log is thrown away, so its identity is a placeholder.
    let node = NodeId::from_u128(1);
    let cluster = format!("a drill at {started}");
    let identity = NewIdentity { cluster, node };
    let destination = Destination { disk: Arc::clone(&disk), dir: &dir.0, min_free: DRILL_MIN_FREE_BYTES };
    let newest_backup = None;
    let no_event_time = |_: &Record| None;
    let restored =
        restore_into(store, key, newest_backup, destination, To::Last, &identity, no_event_time).await?;

    // Open the restored log and read all of it, as a starting server would.
    let (wal, _) = Wal::open(disk, &dir.0, Options::default())?;
    let mut read_back = Fingerprinter::default();
    let mut cursor = EventId::ZERO;
    loop {
        let page = wal.read(cursor, PAGE)?;
        let Some(last) = page.last() else { break };
        cursor = last.id;
        for record in &page {
            read_back.add(record);
            fold(record);
        }
        holdfast_os::yield_now().await;
    }

    drop(wal);
    let fingerprint = read_back.finish();
    if fingerprint != restored.fingerprint || cursor != restored.head.event {
        return Err(RestoreError::Differs);
    }

    dir.clear()?;
    let took = clock.now().since(started);
    let Restored { from, head, read, .. } = restored;
    Ok(Drilled { from, head, event: cursor, fingerprint, took, read })
}

/// Removes the leftovers of an interrupted drill, unless another one is running.
///
/// # Errors
/// It cannot be removed.
pub fn clear_drill(disk: &dyn Disk, scratch: &Path) -> Result<(), RestoreError> {
    if !scratch.join(DRILL).exists() {
        return Ok(());
    }
    let _one_at_a_time = match disk.lock(&scratch.join(LOCK), "clearing up after a drill") {
        Err(error) if error.is_locked() => return Ok(()),
        lock => lock?,
    };
    Scratch(scratch.join(DRILL)).clear()
}

/// A directory that is removed again.
struct Scratch(PathBuf);

impl Scratch {
    fn make(dir: PathBuf) -> Result<Self, RestoreError> {
        let scratch = Self(dir);
        scratch.clear()?;
        Ok(scratch)
    }

    fn clear(&self) -> Result<(), RestoreError> {
        match std::fs::remove_dir_all(&self.0) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(RestoreError::Scratch { dir: self.0.clone(), source })
            }
            _ => Ok(()),
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = self.clear() {
            tracing::warn!(%error, "a drill has left its directory behind");
        }
    }
}
