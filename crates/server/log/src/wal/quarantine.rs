//! Copies of damaged files, saved for analysis before the files are replaced.
//!
//! Each copy is named after the file and its checksum, so saving it again changes nothing. Nothing reads or
//! removes the copies. At most [`QUARANTINE_FILES`] are saved; after that no more repairs are made.

use super::archive;
use holdfast_os::{Disk, DiskError, if_exists};
use std::path::{Path, PathBuf};

/// Damaged files of a log that are kept; past that nothing is repaired.
pub(super) const QUARANTINE_FILES: usize = 32;
const QUARANTINE: &str = "quarantine";
/// Contains the name of an archived segment that a read found damaged.
const SUSPECT: &str = "suspect";

/// The saved files of a log directory.
///
/// # Errors
/// The disk failed.
pub fn quarantined(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
    let quarantine_dir = dir.join(QUARANTINE);
    let names = if_exists(disk.list(&quarantine_dir))?.unwrap_or_default();
    // Incomplete copies of a crash do not count.
    let whole = names.iter().filter(|name| !name.ends_with(super::format::UNFINISHED));
    Ok(whole.map(|name| quarantine_dir.join(name)).collect())
}

/// Whether another file can be saved.
pub(super) fn has_room(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    Ok(quarantined(disk, dir)?.len() < QUARANTINE_FILES)
}

/// Saves a copy of a file durably and returns its path; none if the file is missing.
pub(super) fn keep(disk: &dyn Disk, dir: &Path, path: &Path) -> Result<Option<PathBuf>, DiskError> {
    let Some(bytes) = if_exists(disk.read(path))? else { return Ok(None) };
    let quarantine_dir = dir.join(QUARANTINE);
    disk.create_dir(&quarantine_dir)?;
    disk.sync_dir(dir)?;
    let name = path.file_name().expect("a file has a name").to_string_lossy();
    let copy = quarantine_dir.join(format!("{name}.{:08x}", crc32c::crc32c(&bytes)));
    if !disk.exists(&copy)? {
        holdfast_os::replace_file(disk, &copy, &bytes)?;
    }
    disk.sync_dir(&quarantine_dir)?;
    Ok(Some(copy))
}

/// Marks an archived segment as damaged. A normal start does not read the content of archived segments.
pub(super) fn suspect(disk: &dyn Disk, dir: &Path, path: &Path) -> Result<(), DiskError> {
    let name = path.file_name().expect("a file has a name").to_string_lossy();
    holdfast_os::replace_file(disk, &dir.join(SUSPECT), name.as_bytes())
}

/// The marked segment with its problem, if it is really damaged.
pub(super) fn suspected(disk: &dyn Disk, dir: &Path) -> Result<Option<(PathBuf, String)>, DiskError> {
    let Some(name) = if_exists(disk.read(&dir.join(SUSPECT)))? else { return Ok(None) };
    let path = dir.join(super::format::ARCHIVE).join(String::from_utf8_lossy(&name).as_ref());
    if !disk.exists(&path)? {
        return Ok(None);
    }
    let wrong = match archive::Archived::read(disk, &path)? {
        Err(why) => Some(why.to_owned()),
        Ok(archived) => match archive::unpack(disk, &archived) {
            Ok(_) => None,
            Err(crate::ReadError::Disk(error)) => return Err(error),
            Err(error) => Some(error.to_string()),
        },
    };
    Ok(wrong.map(|why| (path, why)))
}

/// Removes the mark.
pub(super) fn clear_suspect(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    match if_exists(disk.remove(&dir.join(SUSPECT)))? {
        Some(()) => disk.sync_dir(dir),
        None => Ok(()),
    }
}
