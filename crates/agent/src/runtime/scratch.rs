//! The scratch layer of an instance, which a restart deletes.

use holdfast_types::ByteSize;
use std::{os::unix::fs::MetadataExt, path::Path};

/// Less written data than this is not reported.
const SCRATCH_REPORT_MIN_BYTES: ByteSize = ByteSize::from_bytes(16 << 10);

/// What the scratch file system at `disk` holds; zero if none is mounted there.
pub(crate) fn used(disk: &Path) -> ByteSize {
    let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
    let space = rustix::fs::statvfs(disk).ok().filter(|_| device(disk) != disk.parent().and_then(device));
    ByteSize::from_bytes(
        space.map_or(0, |space| space.f_blocks.saturating_sub(space.f_bfree) * space.f_frsize),
    )
}

/// A message about data that a restart would delete, and where most of it is; `None` if there is little.
pub(crate) fn lost_at_restart((sum, folder): (u64, String)) -> Option<String> {
    (sum >= SCRATCH_REPORT_MIN_BYTES.bytes()).then(|| {
        let size = ByteSize::from_bytes(sum.next_multiple_of(1 << if sum < 1 << 20 { 10 } else { 20 }));
        format!("a restart or a deploy loses what it has written: {size} of files, most of them in /{folder}; [[volumes]] in the manifest keeps data")
    })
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
