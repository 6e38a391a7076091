//! A small disk that can be filled, and one that can hang.

use std::{
    fs::File,
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// A small file system, removed on drop.
pub struct Disk {
    dir: tempfile::TempDir,
    /// The backing file, if it is a loop device.
    image: Option<tempfile::NamedTempFile>,
}

impl Disk {
    pub fn new(mebibytes: u32) -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-disk-").tempdir().expect("a directory");
        let size = format!("size={mebibytes}m");
        run("mount", &["-t", "tmpfs", "-o", &size, "holdfast-test"], dir.path());
        Self { dir, image: None }
    }

    /// A file system on a loop device; unlike tmpfs, it can be frozen.
    pub fn device() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-disk-").tempdir().expect("a directory");
        let image = tempfile::NamedTempFile::new().expect("a file");
        image.as_file().set_len(256 << 20).expect("a sparse file");
        run("mkfs.ext4", &["-q"], image.path());
        run("mount", &["-o", "loop", &image.path().display().to_string()], dir.path());
        Self { dir, image: Some(image) }
    }

    /// Blocks all writes.
    pub fn freeze(&self) {
        run("fsfreeze", &["--freeze"], self.dir.path());
    }

    /// Unblocks writes.
    pub fn thaw(&self) {
        run("fsfreeze", &["--unfreeze"], self.dir.path());
    }

    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Uses up all free space.
    pub fn fill(&self) {
        let mut file = File::create(self.dir.path().join("fill")).expect("a file");
        for size in [1 << 20, 4096, 1] {
            while file.write_all(&vec![1; size]).is_ok() {}
        }
    }

    pub fn clear(&self) {
        std::fs::remove_file(self.dir.path().join("fill")).expect("removed");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.image.is_some() {
            // A process blocked on it cannot be killed. This fails if it is not frozen.
            let _ = Command::new("fsfreeze")
                .arg("--unfreeze")
                .arg(self.dir.path())
                .stderr(Stdio::null())
                .status();
        }
        // Unmount lazily: processes that are being killed may still have files open.
        let _ = Command::new("umount").arg("-l").arg(self.dir.path()).status();
    }
}

fn run(program: &str, arguments: &[&str], at: &Path) {
    let status = Command::new(program).args(arguments).arg(at).status().expect("it runs");
    assert!(status.success(), "{program} {arguments:?}: this needs root");
}
