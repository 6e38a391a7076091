//! Finds data in the scratch layer of an instance, which a restart deletes. Files in volumes are not in that layer.

use std::{
    collections::VecDeque,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// Files scanned to measure an instance's writable layer.
const SCRATCH_FILES: usize = 10_000;
/// Directories with temporary files.
const TEMPORARY: [&str; 7] = ["tmp", "run", "dev", "var/tmp", "var/run", "var/cache", "var/log"];

/// Returns the total size of the files in `scratch`, and the directory that holds the most data. Skips temporary
/// directories, and stops after a limited number of entries. Blocks on the disk.
pub fn written(scratch: &Path) -> (u64, String) {
    let mut pending_dirs = VecDeque::from([PathBuf::new()]);
    let mut entry_count = 0;
    let mut total_size = 0;
    let mut largest_size = 0;
    let mut largest_dir = PathBuf::new();

    while let Some(dir) = pending_dirs.pop_front() {
        let mut dir_size = 0;
        let Ok(entries) = std::fs::read_dir(scratch.join(&dir)) else { continue };
        for entry in entries.flatten() {
            entry_count += 1;
            let path = dir.join(entry.file_name());
            // `metadata` does not follow symbolic links.
            let Ok(metadata) = entry.metadata() else { continue };
            let is_temporary = TEMPORARY.iter().any(|temporary| path == Path::new(temporary));
            if metadata.is_dir() && !is_temporary {
                pending_dirs.push_back(path);
            } else if metadata.is_file() {
                dir_size += metadata.blocks() * 512;
            }
        }

        total_size += dir_size;
        if dir_size > largest_size {
            largest_size = dir_size;
            largest_dir = dir;
        }
        if entry_count > SCRATCH_FILES {
            break;
        }
    }
    (total_size, largest_dir.display().to_string())
}
