//! The file system in which an environment's builds keep their cache.
//!
//! It is ext4 in an image on the host's disk. While a build has it, all of its room is allocated, so neither can fill the
//! disk under the other. Between builds it takes only what it holds.

use crate::{
    error::{Context, Error},
    ext4, guest_mark,
    layout::DATA,
    loop_device::{self, LoopDevice, Role},
    sys,
};
use rustix::{
    fs::{FallocateFlags, SeekFrom},
    mount::MountFlags,
};
use std::{
    fs::File,
    path::{Path, PathBuf},
};

/// Whether this host has loop devices, which [`mount`] needs.
pub fn is_supported() -> bool {
    Path::new(loop_device::CONTROL).exists()
}

/// Makes an empty file system of `bytes` in a new image. Uses the directory `scratch` for a moment.
pub fn create(image: &Path, bytes: u64, scratch: &Path) -> Result<File, Error> {
    let file = File::create_new(image).context("create", image)?;
    file.set_len(bytes / ext4::BLOCK * ext4::BLOCK).context("resize", image)?;
    ext4::make(&file, scratch).map(|()| file)
}

/// Allocates the whole image on the host's disk.
pub fn reserve(image: &Path) -> Result<(), Error> {
    let file = sys::open_writable(image)?;
    let length = file.metadata().context("inspect", image)?.len();
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, length).context("allocate", image)
}

/// Mounts an image that no guest has written at the new directory `at`, and returns the directory that a build gets.
pub fn mount(image: &Path, at: &Path) -> Result<PathBuf, Error> {
    guest_mark::refuse(image)?;
    sys::make_dir(at)?;
    let device = LoopDevice::attach(image, Role::Image)?;
    // An image that was mounted at a crash is thrown away, so the host's disk need not wait for it.
    let options = c"errors=remount-ro,noinit_itable,nobarrier,noauto_da_alloc";
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOATIME;
    rustix::mount::mount(device.path(), at, "ext4", flags, options).context("mount", at)?;
    Ok(at.join(DATA))
}

/// Unmounts an image if it is mounted at `at` and removes that directory, gives its unused room back to the host, and makes it durable.
pub fn release(image: &Path, at: &Path) -> Result<(), Error> {
    if let Some(root) = sys::mounted(at)? {
        rustix::fs::syncfs(&root).context("write out", at)?;
        let _keeps_more_room = ext4::trim(&root);
        drop(root);
        // A mount namespace that was made during the build has a copy of the mount, which lasts as long as the mount point.
        sys::unmount(at)?;
        LoopDevice::wait_detached(image, "the cache of builds")?;
    }
    // What is allocated and was never written counts as a hole.
    let file = sys::open_writable(image)?;
    let length = file.metadata().context("inspect", image)?.len();
    let mut data = 0;
    while let Some(hole) = rustix::fs::seek(&file, SeekFrom::Hole(data)).ok().filter(|hole| *hole < length) {
        data = match rustix::fs::seek(&file, SeekFrom::Data(hole)) {
            Err(rustix::io::Errno::NXIO) => length,
            found => found.context("inspect", image)?,
        };
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&file, punch, hole, data - hole).context("punch a hole in", image)?;
    }
    file.sync_all().context("write out", image)
}
