//! Finds data in the scratch layer of an instance, which a restart deletes. Files in volumes are not in that layer.

use holdfast_types::{ByteSize, plan::LOST_AT_RESTART};
use std::{
    collections::VecDeque,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// Files scanned to measure an instance's writable layer.
const SCRATCH_FILES: usize = 10_000;
/// Less written data than this is not reported.
const SCRATCH_REPORT_MIN_BYTES: ByteSize = ByteSize::from_bytes(16 << 10);
/// Directories with temporary files.
const TEMPORARY: [&str; 7] = ["tmp", "run", "dev", "var/tmp", "var/run", "var/cache", "var/log"];

/// What the scratch file system at `disk` holds; zero if none is mounted there.
pub(crate) fn used(disk: &Path) -> ByteSize {
    let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
    let space = rustix::fs::statvfs(disk).ok().filter(|_| device(disk) != disk.parent().and_then(device));
    ByteSize::from_bytes(
        space.map_or(0, |space| space.f_blocks.saturating_sub(space.f_bfree) * space.f_frsize),
    )
}

/// A message about data that a restart would delete, and where most of it is; `None` if there is little. Blocks on the disk,
/// and checks at most [`SCRATCH_FILES`] files.
pub(crate) fn lost_at_restart(scratch: &Path) -> Option<String> {
    let mut folders = VecDeque::from([PathBuf::new()]);
    let (mut count, mut sum, mut largest) = (0, 0, (0, PathBuf::new()));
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
    (sum >= SCRATCH_REPORT_MIN_BYTES.bytes()).then(|| {
        let size = ByteSize::from_bytes(sum.next_multiple_of(1 << if sum < 1 << 20 { 10 } else { 20 }));
        let folder = largest.1.display();
        format!("{LOST_AT_RESTART}: {size} of files, most of them in /{folder}; [[volumes]] in the manifest keeps data")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_files_are_not_reported_as_data() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |path: &str, size: usize| {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            std::fs::write(path, vec![1; size]).expect("written");
        };
        write("run/app.pid", 10);
        write("tmp/upload", 1 << 20);
        write("etc/app.conf", 100);
        assert_eq!(lost_at_restart(dir.path()), None);
        write("var/lib/app/data/table", 3 << 20);
        let note = lost_at_restart(dir.path()).expect("there is data");
        assert!(
            note.starts_with(LOST_AT_RESTART) && note.contains("in /var/lib/app/data; [[volumes]]"),
            "{note}"
        );
        assert_eq!(lost_at_restart(&dir.path().join("none")), None);
    }
}
