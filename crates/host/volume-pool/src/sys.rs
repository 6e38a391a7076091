//! System calls that the standard library lacks, and bounded waiting.

use crate::error::{Context, Error, if_exists};
use holdfast_types::DurationMs;
use rustix::mount::UnmountFlags;
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, MetadataExt},
    },
    path::Path,
    time::{Duration, Instant},
};

/// Calls an ioctl whose argument is a structure without pointers, or nothing.
///
/// # Safety
///
/// The kernel must access no more than `argument` for this request.
pub(crate) unsafe fn ioctl(file: &File, request: u32, argument: &mut [u8]) -> io::Result<i32> {
    // SAFETY: the descriptor is open, and the caller answers for the length.
    match unsafe { libc::ioctl(file.as_raw_fd(), request as _, argument.as_mut_ptr()) } {
        -1 => Err(io::Error::last_os_error()),
        result => Ok(result),
    }
}

/// The `N` bytes of a structure at this offset.
pub(crate) fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the slice has N bytes")
}

/// Sets a field of a structure.
pub(crate) fn put(bytes: &mut [u8], at: usize, value: impl AsRef<[u8]>) {
    bytes[at..at + value.as_ref().len()].copy_from_slice(value.as_ref());
}

pub(crate) fn open(path: &Path) -> Result<File, Error> {
    File::open(path).context("open", path)
}

pub(crate) fn open_writable(path: &Path) -> Result<File, Error> {
    File::options().read(true).write(true).open(path).context("open", path)
}

/// Makes a file or the entries of a directory durable.
pub(crate) fn sync(path: &Path) -> Result<(), Error> {
    open(path)?.sync_all().context("sync", path)
}

/// Starts to write a file's cached data to the disk, so that a later sync has little to wait for.
pub(crate) fn start_writeback(file: &File) {
    // SAFETY: the call accesses no memory. Its errors are reported by the later sync.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Makes a directory and its parents, for the owner only.
pub(crate) fn make_dir(path: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).context("create", path)
}

/// A number in sysfs.
pub(crate) fn read_number(path: &Path) -> Result<u64, Error> {
    let text = fs::read_to_string(path).context("read", path)?;
    text.trim().parse().map_err(io::Error::other).context("read", path)
}

/// The directory at `path`, if a file system is mounted there. It stays that file system's after an unmount.
pub(crate) fn mounted(path: &Path) -> Result<Option<File>, Error> {
    let Some(dir) = if_exists(File::open(path)).context("open", path)? else { return Ok(None) };
    let parent = fs::metadata(path.parent().unwrap_or(path)).context("inspect the parent of", path)?;
    Ok((dir.metadata().context("inspect", path)?.dev() != parent.dev()).then_some(dir))
}

/// Unmounts and removes a mount point. Removing it also takes the mount out of namespaces that copied it.
pub(crate) fn unmount(path: &Path) -> Result<(), Error> {
    match rustix::mount::unmount(path, UnmountFlags::DETACH) {
        Ok(()) | Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => {}
        Err(error) => return Err(error).context("unmount", path),
    }
    if_exists(fs::remove_dir(path)).context("remove", path).map(drop)
}

/// Asks until the answer is yes or the time is up, and returns the last answer.
pub(crate) fn wait_until(
    limit: DurationMs,
    mut is_done: impl FnMut() -> Result<bool, Error>,
) -> Result<bool, Error> {
    let started = Instant::now();
    while !is_done()? {
        let waited = started.elapsed();
        if waited > Duration::from(limit) {
            return Ok(false);
        }
        std::thread::sleep((waited / 8).clamp(Duration::from_millis(1), Duration::from_millis(100)));
    }
    Ok(true)
}

pub(crate) fn length(path: &Path) -> Result<u64, Error> {
    Ok(fs::metadata(path).context("inspect", path)?.len())
}
