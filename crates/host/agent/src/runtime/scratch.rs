//! The scratch layer of an instance, which a restart deletes.

use holdfast_agent_host::paths::InstancePaths;
use holdfast_types::ByteSize;
use std::{fs::Metadata, os::unix::fs::MetadataExt, path::Path};

/// Less written data than this is not reported.
const SCRATCH_REPORT_MIN_BYTES: ByteSize = ByteSize::from_bytes(16 << 10);

/// The directory entries that are searched for changes. A layer with more counts as having some.
const SEARCHED_ENTRIES_MAX: usize = 1000;

/// Marks the scratch layer as kept, unless it has only the mount points that the runtime made before it wrote `pid_file`.
/// A kept file system stays mounted. Blocks on the disk.
pub(crate) fn keep(paths: &InstancePaths, pid_file: &Path) -> std::io::Result<()> {
    let created = pid_file.metadata().ok().as_ref().map(changed_at);
    let mut folders = vec![paths.scratch.clone()];
    let mut searched = 0;
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            searched += 1;
            // This does not follow links.
            let Ok(metadata) = entry.metadata() else { continue };

            // The clock may have been set back, so content counts whatever its time.
            let has_content = metadata.is_file() && metadata.len() > 0;
            let is_newer = Some(changed_at(&metadata)) > created;
            if searched > SEARCHED_ENTRIES_MAX || is_newer || has_content {
                return std::fs::write(&paths.scratch_kept, "");
            }
            if metadata.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    Ok(())
}

/// When a file was last changed, in seconds and nanoseconds.
fn changed_at(file: &Metadata) -> (i64, i64) {
    (file.ctime(), file.ctime_nsec())
}

/// What the scratch file system at `disk` holds; zero if none is mounted there.
pub(crate) fn used(disk: &Path) -> ByteSize {
    let Ok(space) = rustix::fs::statvfs(disk) else { return ByteSize::from_bytes(0) };
    let is_mounted = device(disk) != disk.parent().and_then(device);
    let blocks = if is_mounted { space.f_blocks.saturating_sub(space.f_bfree) } else { 0 };
    ByteSize::from_bytes(blocks * space.f_frsize)
}

fn device(path: &Path) -> Option<u64> {
    std::fs::metadata(path).map(|metadata| metadata.dev()).ok()
}

/// A message about data that a restart would delete, and where most of it is; `None` if there is little.
pub(crate) fn lost_at_restart((bytes, folder): (u64, String)) -> Option<String> {
    if bytes < SCRATCH_REPORT_MIN_BYTES.bytes() {
        return None;
    }

    let unit = if bytes < 1 << 20 { 1 << 10 } else { 1 << 20 };
    let size = ByteSize::from_bytes(bytes.next_multiple_of(unit));
    Some(format!(
        "a restart or a deploy loses what it has written: {size} of files, most of them in /{folder}; [[volumes]] in the manifest keeps data"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_files_are_not_reported_as_data() {
        let lost_at_restart = |dir: &Path| lost_at_restart(holdfast_guest::shared::scratch::written(dir));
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
        assert!(note.contains("in /var/lib/app/data; [[volumes]]"), "{note}");
        assert_eq!(lost_at_restart(&dir.path().join("none")), None);
    }
}
