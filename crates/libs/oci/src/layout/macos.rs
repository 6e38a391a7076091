//! Opens the files of a layout on macOS, where only the command line runs: it reads for its own user.

use crate::Trust;
use rustix::{
    fd::OwnedFd,
    fs::{Mode, OFlags},
};
use std::{
    fs::canonicalize,
    io::{Error, ErrorKind},
    path::Path,
};

/// Opens a file of a layout. Links inside the layout must not lead out of it.
pub(super) fn open(layout: &Path, below: &str, flags: OFlags, trust: Trust) -> Result<OwnedFd, Error> {
    if trust == Trust::Untrusted {
        return Err(ErrorKind::PermissionDenied.into());
    }
    let dir = canonicalize(layout)?;
    let path = canonicalize(dir.join(below))?;
    if !path.starts_with(&dir) {
        return Err(super::leads_outside(below));
    }
    // A link that is put there meanwhile is not followed.
    Ok(rustix::fs::open(path, flags | OFlags::NOFOLLOW_ANY, Mode::empty())?)
}
