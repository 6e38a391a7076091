//! Opens the files of a layout on Linux, where the kernel keeps a path inside its directory.

use crate::Trust;
use rustix::{
    fd::OwnedFd,
    fs::{CWD, Mode, OFlags, ResolveFlags, fstat, openat, openat2},
    io::Errno,
};
use std::{
    io::{Error, ErrorKind},
    path::Path,
};

const DIR: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// More than the maximum depth of a path.
const DEPTH: usize = 2048;
/// The mode bit with which all users can enter a directory. The modes of files are not checked, because common tools create
/// some files of a layout only for their owner.
const ENTER: u32 = 0o001;

/// Opens a file of a layout. The path of the layout may contain links, except magic links of `/proc`. Links inside
/// the layout must not lead out of it. An untrusted layout may have none: they could lead into a closed directory below it.
pub(super) fn open(layout: &Path, below: &str, flags: OFlags, trust: Trust) -> Result<OwnedFd, Error> {
    let dir = openat2(CWD, layout, DIR, Mode::empty(), ResolveFlags::NO_MAGICLINKS);
    if dir.as_ref().is_err_and(|error| *error == Errno::NOSYS) {
        return Err(Error::other(
            "reading a layout requires the openat2 system call: use Linux 5.6 or newer",
        ));
    }
    if trust == Trust::Untrusted && !dir.as_ref().is_ok_and(|dir| is_open_to_all(dir).unwrap_or(false)) {
        return Err(ErrorKind::PermissionDenied.into());
    }

    let links = match trust {
        Trust::Trusted => ResolveFlags::NO_MAGICLINKS,
        Trust::Untrusted => ResolveFlags::NO_SYMLINKS,
    };
    let resolve = ResolveFlags::BENEATH | links;
    openat2(dir?, below, flags, Mode::empty(), resolve).map_err(|error| match error {
        Errno::LOOP if trust == Trust::Untrusted => {
            Error::other(format!("{below} is reached by a link; copy the layout with cp -rL"))
        }
        Errno::XDEV | Errno::LOOP => super::leads_outside(below),
        error => error.into(),
    })
}

/// Whether all users of this machine can enter a directory and its parents.
fn is_open_to_all(dir: &OwnedFd) -> Result<bool, Error> {
    let mut current = dir.try_clone()?;
    for _ in 0..DEPTH {
        let stat = fstat(&current)?;
        let parent = openat(&current, "..", DIR, Mode::empty())?;
        if stat.st_mode & ENTER == 0 {
            return Ok(false);
        }

        // The root is its own parent.
        let parent_stat = fstat(&parent)?;
        if stat.st_dev == parent_stat.st_dev && stat.st_ino == parent_stat.st_ino {
            return Ok(true);
        }
        current = parent;
    }
    Ok(false)
}
