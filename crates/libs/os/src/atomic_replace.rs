//! Replaces files atomically.

use crate::{Disk, DiskError, if_exists};
use std::path::{Path, PathBuf};

/// The temporary name of a file. Leftovers of a crash are overwritten.
pub(crate) fn unfinished(path: &Path) -> PathBuf {
    let mut name = path.file_name().expect("a file has a name").to_os_string();
    name.push(".new");
    path.with_file_name(name)
}

/// The directory of a file.
pub(crate) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

/// Writes `bytes` durably to the temporary name, without renaming it.
pub(crate) fn write_unfinished(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<PathBuf, DiskError> {
    let new = unfinished(path);
    if_exists(disk.remove(&new))?;
    let file = disk.create(&new)?;
    let written = file.write_at(0, bytes).and_then(|()| file.sync_data());
    if written.is_err() {
        // Release the disk space, and report the original error.
        let _best_effort = disk.remove(&new);
    }
    written.map(|()| new)
}

/// Replaces or creates a file atomically. After `Ok` the new content survives a crash. After an error or a
/// crash the file has either the old or the new content.
pub fn replace_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), DiskError> {
    let new = write_unfinished(disk, path, bytes)?;
    disk.rename(&new, path)?;
    disk.sync_dir(parent(path))
}
