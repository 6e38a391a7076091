//! The disk abstraction: the only operations that storage code may use.
//!
//! The contract is the weakest that real file systems keep:
//!
//! - What was written is durable only after [`DiskFile::sync_data`] returned. Until then a crash
//!   may keep any part of it, in any order.
//! - A new, renamed or removed name is durable only after [`Disk::sync_dir`] on its directory.
//! - After a failed sync nothing is known about the file; the caller must stop using it.
//! - A rename within one directory is atomic: the new name is the old file or the new one.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// The operations of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Opening an existing file.
    Open,
    /// Creating a new file.
    Create,
    /// Reading.
    Read,
    /// Writing.
    Write,
    /// Reserving space.
    Allocate,
    /// Setting the length.
    SetLength,
    /// Making content durable.
    Sync,
    /// Renaming.
    Rename,
    /// Removing.
    Remove,
    /// Listing a directory.
    List,
    /// Creating a directory.
    CreateDir,
    /// Making names durable.
    SyncDir,
    /// Taking the exclusive lock.
    Lock,
    /// Asking for free space.
    Space,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::Create => "create",
            Self::Read => "read",
            Self::Write => "write",
            Self::Allocate => "allocate space for",
            Self::SetLength => "set the length of",
            Self::Sync => "sync",
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::List => "list",
            Self::CreateDir => "create the directory",
            Self::SyncDir => "sync the directory",
            Self::Lock => "lock",
            Self::Space => "get the free space of",
        })
    }
}

/// A failed disk operation.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}: {source}", path.display())]
pub struct DiskError {
    pub operation: Operation,
    /// The file.
    pub path: PathBuf,
    /// The error of the system.
    pub source: io::Error,
}

impl DiskError {
    /// An error of this operation on this path.
    pub fn new(operation: Operation, path: &Path, source: io::Error) -> Self {
        Self { operation, path: path.to_path_buf(), source }
    }

    /// Whether there is no such file.
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }

    /// Whether the disk or the quota is full.
    pub fn is_no_space(&self) -> bool {
        matches!(self.source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// Whether another process holds the lock.
    pub fn is_locked(&self) -> bool {
        self.operation == Operation::Lock && self.source.kind() == io::ErrorKind::WouldBlock
    }
}

/// `None` if there is no such file: `if_exists(disk.read(path))?`.
///
/// # Errors
/// The disk failed otherwise.
pub fn if_exists<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// A file system. Paths are absolute or relative to the process.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Opens an existing file for reading only.
    fn open_read(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Creates a file that must not exist yet, for reading and writing.
    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Gives a file another name in the same directory, replacing what has that name.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError>;

    /// Removes a file.
    fn remove(&self, path: &Path) -> Result<(), DiskError>;

    /// The names of the files and directories in a directory, sorted.
    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError>;

    /// Creates a directory and its parents, unless they exist.
    fn create_dir(&self, dir: &Path) -> Result<(), DiskError>;

    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError>;

    /// Locks this file exclusively, creating it if necessary, and writes `holder` into it as information for
    /// people. The lock ends when the value is dropped or the process ends. Does not wait: see
    /// [`DiskError::is_locked`].
    fn lock(&self, path: &Path, holder: &str) -> Result<Box<dyn DiskLock>, DiskError>;

    /// The free space on the file system of this directory, in bytes.
    fn free_space(&self, dir: &Path) -> Result<u64, DiskError>;

    /// The content of a whole file.
    fn read(&self, path: &Path) -> Result<Vec<u8>, DiskError> {
        let file = self.open_read(path)?;
        let size = file.size()?;
        let mut content = vec![0; usize::try_from(size).expect("a file fits the address space")];
        let read = file.read_at(0, &mut content)?;
        content.truncate(read);
        Ok(content)
    }

    /// Whether there is a file or directory of this name.
    fn exists(&self, path: &Path) -> Result<bool, DiskError>;

    /// How long a writer must wait before the next operation. Always zero on a real disk, which blocks its
    /// callers. In a simulation all tasks share one thread, so they wait themselves.
    fn lag(&self) -> Duration {
        Duration::ZERO
    }
}

/// An open file. Closed when dropped, which makes nothing durable.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// The length of the file.
    fn size(&self) -> Result<u64, DiskError>;

    /// Reads from `offset` until the buffer is full or the file ends, and returns the number of bytes.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError>;

    /// Writes all bytes at `offset`.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Reserves space so that the file is at least this long and writing within it needs no
    /// metadata. What was not written reads as zeroes.
    fn allocate(&self, length: u64) -> Result<(), DiskError>;

    /// Cuts or extends the file.
    fn set_len(&self, length: u64) -> Result<(), DiskError>;

    /// Makes the written data durable. After an error the file must not be used any more.
    fn sync_data(&self) -> Result<(), DiskError>;

    /// The path of the file, for messages.
    fn path(&self) -> &Path;
}

/// An exclusive lock, held until dropped.
pub trait DiskLock: Send + Sync + fmt::Debug {}
