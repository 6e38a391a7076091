//! What the agent does for a container, and the init of a microVM for its app. Each exists once, so both behave alike.

pub mod layer;
pub mod netlink;
pub mod ownership;
pub mod program_check;
pub mod programs;
pub mod seed;
pub mod volume_root;

pub use holdfast_archive as archive;

use rustix::{
    fs::{Mode, OFlags, ResolveFlags},
    io::Errno,
};
use std::{fs::File, io, os::fd::OwnedFd, path::Path};

/// How often a path in an image is resolved.
const OPEN_ATTEMPTS: usize = 100;

/// Opens a path of the image, if it exists. Links cannot lead out of the image.
///
/// # Errors
/// It cannot be opened in this way.
pub fn open_in(root: &Path, path: &str, kind: OFlags, how: ResolveFlags) -> io::Result<Option<OwnedFd>> {
    let root = open_root(root)?;
    match resolve(&root, Path::new(path), OFlags::PATH | kind, how) {
        Err(Errno::NOENT) => Ok(None),
        opened => Ok(Some(opened?)),
    }
}

/// Opens a file of the image for reading, without waiting if it is a pipe. Links cannot lead out of the image.
///
/// # Errors
/// It does not exist, or cannot be read.
pub fn open_to_read(root: &Path, path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
    Ok(resolve(&open_root(root)?, path, flags, ResolveFlags::empty())?.into())
}

fn open_root(root: &Path) -> Result<OwnedFd, Errno> {
    rustix::fs::open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
}

fn resolve(root: &OwnedFd, path: &Path, flags: OFlags, how: ResolveFlags) -> Result<OwnedFd, Errno> {
    // The kernel asks for a repetition if anything was renamed or mounted at the same time.
    for _ in 0..OPEN_ATTEMPTS {
        match rustix::fs::openat2(
            root,
            path,
            flags | OFlags::CLOEXEC,
            Mode::empty(),
            how | ResolveFlags::IN_ROOT,
        ) {
            Err(Errno::AGAIN) => {}
            opened => return opened,
        }
    }
    Err(Errno::AGAIN)
}

/// The number in the line `NAME NUMBER` of a control group's file; 0 if there is none.
pub fn counter(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}
