//! Backups of volumes in restic's repository format.
//!
//! A backup is a snapshot with one file, `/volume.img`, so `restic restore` gives the volume's image. `rustic_core` creates
//! repositories, repairs their index, prunes and checks them. Packs are written and read here: see
//! `docs/internals/volume-backups.md`.
//!
//! Every call blocks: make it on a thread that may, such as one of `spawn_blocking`.
//!
//! Invariants:
//! - A snapshot is written only when all that it needs is stored and indexed, and the lock is still held.
//! - Reading (`open`, `list`, `contents`, `find`, `restore`) writes nothing to the store.
//! - A store that fails is never reported as damage.

mod error;

mod open;

mod backup;
mod contents;
mod incremental;
mod maintenance;
mod restore;
mod snapshot;
mod wal;

mod chunker;
mod index;
mod lock;
mod packer;

mod format;
mod objects;
mod rustic;

pub use backup::NewBackup;
pub use chunker::content_hash;
pub use contents::Contents;
pub use error::Error;
pub use incremental::{Parent, Reading, Shortcut};
pub use snapshot::Source;
pub use wal::{SealedWal, WAL_CHUNK_BYTES_MAX, WalChunk, stored_parts};

use error::Result;
use objects::Kind;
use std::{
    fmt,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

/// Threads of one backup or restore. Each holds about one pack in memory.
const VOLUME_BACKUP_THREADS: usize = 4;

/// Is told the bytes that are done and the bytes in all, from several threads.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// The open repository of one volume.
pub struct Repository {
    objects: objects::Objects,
    key: format::Key,
    /// `key` again, for `rustic_core`.
    credentials: rustic_core::Credentials,
}

impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Repository({})", self.objects.url)
    }
}

impl Repository {
    /// A snapshot or index file; `None` if it is damaged or gone.
    fn read_file<T: serde::de::DeserializeOwned>(
        &self,
        kind: Kind,
        id: &rustic_core::Id,
    ) -> Result<Option<T>> {
        match self.objects.get(kind, id) {
            Ok(bytes) => Ok(self.key.open_file(&bytes)),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fails if the store no longer has this repository. A disk that was unmounted looks like a repository that has lost all
    /// its files, so this must follow a listing before anything is called missing.
    fn check_presence(&self) -> Result<()> {
        let config = self.read_file::<serde::de::IgnoredAny>(Kind::Config, &rustic_core::Id::default())?;
        config.map(drop).ok_or_else(|| self.objects.gone())
    }
}

/// Calls `work` for each item in a few threads, and returns all results in no particular order. Each thread has its own
/// state `S`. The first error stops all threads.
fn parallel<I: Sync, S: Default, T: Send>(
    items: &[I],
    work: impl Fn(&mut S, &I) -> Result<Vec<T>> + Sync,
) -> Result<Vec<T>> {
    let next = AtomicUsize::new(0);
    let failure = OnceLock::new();
    let worker = || {
        let mut state = S::default();
        let mut results = Vec::new();
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed))
            && failure.get().is_none()
        {
            match work(&mut state, item) {
                Ok(more) => results.extend(more),
                Err(error) => {
                    // Only the first error is kept.
                    let _ = failure.set(error);
                }
            }
        }
        results
    };

    let results = thread::scope(|scope| {
        let threads: Vec<_> =
            (0..items.len().min(VOLUME_BACKUP_THREADS)).map(|_| scope.spawn(worker)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("no worker panics")).collect()
    });
    match failure.into_inner() {
        Some(error) => Err(error),
        None => Ok(results),
    }
}
