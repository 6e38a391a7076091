//! The log to back up.

use holdfast_log::{
    Head, Log,
    wal::{Entries, EntriesError},
};
use holdfast_os::Disk;
use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A log to back up. All methods may read from disk, so call them where blocking is allowed.
pub trait Source: Send + Sync + fmt::Debug + 'static {
    /// The last committed entry, where a backup ends.
    ///
    /// # Errors
    /// The log cannot be read.
    fn head(&self) -> Result<Head, EntriesError>;

    /// A reader at the first entry.
    ///
    /// # Errors
    /// The log cannot be read.
    fn entries(&self) -> Result<Entries, EntriesError>;
}

/// The last committed entry, given that `known` was committed. The commit index on disk may lag behind an
/// earlier backup. If the log contains the last entry of that backup, it is committed up to there.
///
/// # Errors
/// The disk failed. Entries that end earlier or are others change nothing: `head` stays as it was.
pub(crate) fn advance_to(
    mut entries: Entries,
    head: Head,
    known: Head,
) -> Result<(Head, Entries), EntriesError> {
    if known.index <= head.index {
        return Ok((head, entries));
    }
    match entries.seek(&known) {
        Ok(()) => Ok((known, entries)),
        Err(error @ (EntriesError::Disk(_) | EntriesError::Open(_))) => Err(error),
        Err(_) => Ok((head, entries)),
    }
}

/// A log directory, with or without a running server. The commit index is read from disk; see
/// [`Entries::find_committed`].
#[derive(Clone, Debug)]
pub struct Directory {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl Directory {
    /// The log in `dir`.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self { disk, dir: dir.into() }
    }
}

impl Source for Directory {
    fn head(&self) -> Result<Head, EntriesError> {
        self.entries()?.find_committed()
    }

    fn entries(&self) -> Result<Entries, EntriesError> {
        Entries::open(Arc::clone(&self.disk), &self.dir)
    }
}

/// An open log of this process, and its directory. It never delays appends.
pub struct Live {
    log: Arc<dyn Log>,
    directory: Directory,
}

impl Live {
    /// This log, which lies in `dir`.
    pub fn new(log: Arc<dyn Log>, disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self { log, directory: Directory::new(disk, dir) }
    }
}

impl fmt::Debug for Live {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live").field("directory", &self.directory).finish()
    }
}

impl Source for Live {
    fn head(&self) -> Result<Head, EntriesError> {
        Ok(self.log.head())
    }

    fn entries(&self) -> Result<Entries, EntriesError> {
        self.directory.entries()
    }
}
