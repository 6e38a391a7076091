//! The file system of the machine.

use crate::{Disk, DiskError, DiskFile, DiskLock, Operation};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// The size of each write while space is reserved.
static ZEROES: [u8; 256 << 10] = [0; 256 << 10];
/// New files are readable by their owner only, also while they are written: they contain plans, reports, the
/// log and secrets.
const FILE_MODE: u32 = 0o600;
/// The free space that pushed images and request bodies leave to the log; on a small disk, a quarter of it.
const LOG_RESERVE_BYTES: u64 = 2 << 30;

/// The free space of a file system that the log may share, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct SpareSpace {
    /// What is free besides the reserve.
    pub bytes: u64,
    /// What is kept for the log.
    pub reserve: u64,
}

/// The file system of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

/// Raises the limit of open files towards `wanted`, and returns the new limit.
pub fn open_files(wanted: usize) -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.unwrap_or(u64::MAX);
    let allowed = limit.maximum.unwrap_or(u64::MAX).min(wanted as u64);
    let more = Rlimit { current: Some(allowed), maximum: limit.maximum };
    let is_raised = allowed > current && setrlimit(Resource::Nofile, more).is_ok();
    usize::try_from(if is_raised { allowed } else { current }).unwrap_or(usize::MAX)
}

#[derive(Debug)]
struct RealFile {
    file: File,
    path: PathBuf,
}

#[derive(Debug)]
struct RealLock(#[expect(dead_code, reason = "the lock is held as long as the file is open")] File);

impl DiskLock for RealLock {}

fn at<'a>(operation: Operation, path: &'a Path) -> impl FnOnce(io::Error) -> DiskError + 'a {
    move |source| DiskError::new(operation, path, source)
}

fn boxed(file: File, path: &Path) -> Box<dyn DiskFile> {
    Box::new(RealFile { file, path: path.to_path_buf() })
}

fn sorted_names(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

fn lock_file(path: &Path, holder: &str) -> io::Result<File> {
    // Do not follow a link: the file's content is replaced below.
    let flags = rustix::fs::OFlags::NOFOLLOW.bits() as i32;
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(false).custom_flags(flags).open(path)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(io::ErrorKind::WouldBlock.into()),
        Err(TryLockError::Error(error)) => return Err(error),
    }

    // The name of the holder only informs people. The lock is valid without it, for example on a full disk.
    let _best_effort = file.set_len(0).and_then(|()| file.write_all(holder.as_bytes()));
    Ok(file)
}

impl Disk for RealDisk {
    fn open(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let opened = OpenOptions::new().read(true).write(true).open(path);
        opened.map(|file| boxed(file, path)).map_err(at(Operation::Open, path))
    }

    fn open_read(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        File::open(path).map(|file| boxed(file, path)).map_err(at(Operation::Open, path))
    }

    fn create(&self, path: &Path) -> Result<Box<dyn DiskFile>, DiskError> {
        let opened = OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE).open(path);
        opened.map(|file| boxed(file, path)).map_err(at(Operation::Create, path))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        fs::rename(from, to).map_err(at(Operation::Rename, from))
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        fs::remove_file(path).map_err(at(Operation::Remove, path))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        sorted_names(dir).map_err(at(Operation::List, dir))
    }

    fn create_dir(&self, dir: &Path) -> Result<(), DiskError> {
        fs::create_dir_all(dir).map_err(at(Operation::CreateDir, dir))
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(at(Operation::SyncDir, dir))
    }

    fn lock(&self, path: &Path, holder: &str) -> Result<Box<dyn DiskLock>, DiskError> {
        let file = lock_file(path, holder).map_err(at(Operation::Lock, path))?;
        Ok(Box::new(RealLock(file)))
    }

    fn free_space(&self, dir: &Path) -> Result<u64, DiskError> {
        let stat =
            rustix::fs::statvfs(dir).map_err(|errno| DiskError::new(Operation::Space, dir, errno.into()))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        path.try_exists().map_err(at(Operation::Open, path))
    }
}

impl RealDisk {
    /// What others than the log may take of the file system of `dir`.
    ///
    /// # Errors
    /// The system does not say.
    pub fn spare_space(&self, dir: &Path) -> io::Result<SpareSpace> {
        let stat = rustix::fs::statvfs(dir)?;
        let reserve = LOG_RESERVE_BYTES.min(stat.f_blocks.saturating_mul(stat.f_frsize) / 4);
        Ok(SpareSpace { bytes: stat.f_bavail.saturating_mul(stat.f_frsize).saturating_sub(reserve), reserve })
    }

    /// The usable size of the file system of `dir`, free or not, in bytes, as `df` computes it.
    ///
    /// # Errors
    /// The system does not say.
    pub fn usable_space(&self, dir: &Path) -> Result<u64, DiskError> {
        let stat =
            rustix::fs::statvfs(dir).map_err(|errno| DiskError::new(Operation::Space, dir, errno.into()))?;
        let blocks = stat.f_blocks.saturating_sub(stat.f_bfree).saturating_add(stat.f_bavail);
        Ok(blocks.saturating_mul(stat.f_frsize))
    }
}

impl DiskFile for RealFile {
    fn size(&self) -> Result<u64, DiskError> {
        self.file.metadata().map(|data| data.len()).map_err(at(Operation::Read, &self.path))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let mut done = 0;
        while done < buffer.len() {
            match self.file.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(at(Operation::Read, &self.path)(error)),
            }
        }
        Ok(done)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_all_at(bytes, offset).map_err(at(Operation::Write, &self.path))
    }

    fn allocate(&self, length: u64) -> Result<(), DiskError> {
        let old = self.size()?;
        if length <= old {
            return Ok(());
        }
        let error = at(Operation::Allocate, &self.path);
        // fallocate reports at once whether there is enough space. But the first write into an allocated
        // extent makes fdatasync commit metadata, so zeroes are written too. File systems without fallocate
        // only get the zeroes.
        match rustix::fs::fallocate(&self.file, rustix::fs::FallocateFlags::empty(), old, length - old) {
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::INVAL) => {}
            Err(errno) => return Err(error(errno.into())),
        }
        let mut offset = old;
        while offset < length {
            let piece = ZEROES.len().min(usize::try_from(length - offset).unwrap_or(usize::MAX));
            self.file.write_all_at(&ZEROES[..piece], offset).map_err(at(Operation::Allocate, &self.path))?;
            offset += piece as u64;
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), DiskError> {
        self.file.set_len(length).map_err(at(Operation::SetLength, &self.path))
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        self.file.sync_data().map_err(at(Operation::Sync, &self.path))
    }

    fn path(&self) -> &Path {
        &self.path
    }
}
