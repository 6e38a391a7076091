//! Keeps the agent's own records writable on a full disk: its plan, its reports and the records of volumes. Otherwise it
//! could not take the plan that frees the disk.
//!
//! A file holds room for them. A write that finds the disk full takes what it needs from that file and is tried again.
//! Only so much is given up each time, because whatever filled the disk would take the rest.

use super::disk_pressure;
use holdfast_os::{Disk, DiskError, DiskFile, DiskLock};
use holdfast_types::ByteSize;
use parking_lot::Mutex;
use rustix::fs::FallocateFlags;
use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// The size of the reserve; a 64th of a small disk.
const RESERVE: ByteSize = ByteSize::from_mib(16);
/// Given up beyond the bytes of a write, for directories and the file system's own records.
const MARGIN_BYTES: u64 = 64 << 10;
/// How often a write takes from the reserve before it fails.
const ATTEMPTS: usize = 4;

/// The file with the reserved room.
#[derive(Debug)]
pub struct Reserve {
    path: PathBuf,
    resizing: Mutex<()>,
}

/// A disk or file whose writes may use the reserve.
#[derive(Debug)]
struct WithReserve<T> {
    inner: T,
    reserve: Arc<Reserve>,
}

impl Reserve {
    pub fn new(data_dir: &Path) -> Arc<Self> {
        Arc::new(Self { path: data_dir.join("reserve"), resizing: Mutex::new(()) })
    }

    /// Wraps a disk so that its writes may use the reserve.
    pub fn back(self: &Arc<Self>, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(WithReserve { inner: disk, reserve: Arc::clone(self) })
    }

    /// Brings the reserve to its full size. For times without pressure.
    pub fn refill(&self) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let Some(space) = self.path.parent().and_then(disk_pressure::space) else { return Ok(()) };
        let size = RESERVE.bytes().min(space.total / 64);
        if std::fs::metadata(&self.path).is_ok_and(|file| file.len() >= size) {
            return Ok(());
        }
        let file = File::options().write(true).create(true).truncate(false).open(&self.path)?;
        Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, size)?)
    }

    /// Runs an operation that needs so many bytes, and can be repeated.
    fn spend<T>(&self, bytes: u64, operation: impl Fn() -> Result<T, DiskError>) -> Result<T, DiskError> {
        for _ in 0..ATTEMPTS {
            match operation() {
                Err(error) if error.is_no_space() && self.give_up(bytes + MARGIN_BYTES).is_ok() => {}
                result => return result,
            }
        }
        operation()
    }

    fn give_up(&self, bytes: u64) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let file = File::options().write(true).open(&self.path)?;
        let left = file.metadata()?.len();
        if left == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.set_len(left.saturating_sub(bytes))?;
        // Freed blocks can be used again only after a commit.
        file.sync_all()
    }
}

impl WithReserve<Arc<dyn Disk>> {
    fn file(&self, inner: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        Box::new(WithReserve { inner, reserve: Arc::clone(&self.reserve) })
    }
}

impl Disk for WithReserve<Arc<dyn Disk>> {
    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.inner.open(path).map(|file| self.file(file))
    }

    fn open_read(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.inner.open_read(path)
    }

    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        self.reserve.spend(0, || self.inner.create(path)).map(|file| self.file(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        self.reserve.spend(0, || self.inner.rename(from, to))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        self.inner.remove(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        self.inner.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> Result<(), DiskError> {
        self.reserve.spend(0, || self.inner.create_dir(dir))
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        self.inner.sync_dir(dir)
    }

    fn lock(&self, path: &Path, holder: &str) -> Result<Box<dyn DiskLock>, DiskError> {
        self.reserve.spend(0, || self.inner.lock(path, holder))
    }

    fn free_space(&self, dir: &Path) -> Result<u64, DiskError> {
        self.inner.free_space(dir)
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        self.inner.exists(path)
    }

    fn lag(&self) -> Duration {
        self.inner.lag()
    }
}

impl DiskFile for WithReserve<Box<dyn DiskFile>> {
    fn size(&self) -> Result<u64, DiskError> {
        self.inner.size()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.inner.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.reserve.spend(bytes.len() as u64, || self.inner.write_at(offset, bytes))
    }

    fn allocate(&self, length: u64) -> Result<(), DiskError> {
        self.inner.allocate(length)
    }

    fn set_len(&self, length: u64) -> Result<(), DiskError> {
        self.inner.set_len(length)
    }

    // Never repeated: after a failed sync nothing is known about the file.
    fn sync_data(&self) -> Result<(), DiskError> {
        self.inner.sync_data()
    }

    fn path(&self) -> &Path {
        self.inner.path()
    }
}
