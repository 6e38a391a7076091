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

/// The bytes of files that are not temporary, and the directory with most of them. Blocks on the disk, and checks a
/// limited number of files.
pub fn written(scratch: &Path) -> (u64, String) {
    let mut folders = VecDeque::from([PathBuf::new()]);
    let mut count = 0;
    let mut sum = 0;
    let mut largest = (0, PathBuf::new());
    while let Some(folder) = folders.pop_front() {
        let mut size = 0;
        for entry in std::fs::read_dir(scratch.join(&folder)).into_iter().flatten().flatten() {
            count += 1;
            let path = folder.join(entry.file_name());
            // This does not follow links.
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() && !TEMPORARY.iter().any(|dir| path == Path::new(dir)) {
                folders.push_back(path);
            } else if metadata.is_file() {
                size += metadata.blocks() * 512;
            }
        }
        sum += size;
        if size > largest.0 {
            largest = (size, folder);
        }
        if count > SCRATCH_FILES {
            break;
        }
    }
    (sum, largest.1.display().to_string())
}
