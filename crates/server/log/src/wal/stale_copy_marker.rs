//! Marks a directory that another member has refused as an older copy. It must not be started again, because
//! every start would make it look newer.

use holdfast_os::{Disk, DiskError, if_exists};
use std::path::Path;

const REFUSED: &str = "refused";

/// Marks the directory, with the reason.
pub(super) fn save(disk: &dyn Disk, dir: &Path, why: &str) -> Result<(), DiskError> {
    holdfast_os::replace_file(disk, &dir.join(REFUSED), format!("{why}\n").as_bytes())
}

/// The reason why this directory must not be started.
pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<String>, DiskError> {
    let bytes = if_exists(disk.read(&dir.join(REFUSED)))?;
    Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned()))
}

/// Removes the marker, when the directory becomes that of a new node.
pub(super) fn lift(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    match if_exists(disk.remove(&dir.join(REFUSED)))? {
        Some(()) => disk.sync_dir(dir),
        None => Ok(()),
    }
}
