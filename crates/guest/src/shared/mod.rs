//! What the agent does for a container, and the init of a microVM for its app. Each exists once, so both behave alike.

pub mod netlink;
pub mod ownership;
pub mod program_check;
pub mod programs;
pub mod scratch;
pub mod seed;
pub mod volume_root;

pub use holdfast_archive as archive;

use rustix::{
    fs::{Mode, OFlags, ResolveFlags},
    io::Errno,
};
use std::{io, os::fd::OwnedFd, path::Path};

/// How often a path in an image is resolved.
const OPEN_ATTEMPTS: usize = 100;

/// Opens a path of the image, if it exists. Links cannot lead out of the image.
///
/// # Errors
/// It cannot be opened in this way.
pub fn open_in(root: &Path, path: &str, kind: OFlags, how: ResolveFlags) -> io::Result<Option<OwnedFd>> {
    let flags = OFlags::PATH | OFlags::CLOEXEC | kind;
    let root = rustix::fs::open(root, flags, Mode::empty())?;
    let open = || rustix::fs::openat2(&root, path, flags, Mode::empty(), how | ResolveFlags::IN_ROOT);
    // The kernel asks for a repetition if anything was renamed or mounted at the same time.
    let opened = (0..OPEN_ATTEMPTS).map(|_| open()).find(|opened| !matches!(opened, Err(Errno::AGAIN)));
    match opened.unwrap_or(Err(Errno::AGAIN)) {
        Err(Errno::NOENT) => Ok(None),
        opened => Ok(Some(opened?)),
    }
}

/// The number in the line `NAME NUMBER` of a control group's file; 0 if there is none.
pub fn counter(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}
