//! Replaces generated files of users when their content changes.
//!
//! ```text
//!   written beside the file ─▶ renamed onto it     readers see the old or the new content
//!            │ refused               │ refused
//!            └───────────┬───────────┘
//!                        ▼
//!            written in place, with a message      readers may see a part of it
//! ```
//! A mount point cannot be replaced by renaming: `docker run -v FILE:FILE` and `subPath` of Kubernetes create one. The same
//! applies if the user can write the file, but not its directory.

use super::directory::Directory;
use crate::output;
use rustix::{
    fs::{AtFlags, Mode, OFlags, RawMode, openat, renameat, unlinkat},
    io::Errno,
};
use std::{
    ffi::{OsStr, OsString},
    fs::{self, File, Metadata, Permissions},
    io::{self, Read as _, Write as _},
    os::{
        fd::OwnedFd,
        unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _},
    },
    path::Path,
    sync::Once,
};

/// The mode of a new file, before the umask.
const NEW_MODE: RawMode = 0o644;

/// Replaces a file if its content differs, and returns whether it did. The file keeps its mode and owner.
///
/// The file is replaced in one step. If that is impossible, it is written in place, and a note says so once. The target
/// of a link must be in the same directory, because repositories can have links that lead elsewhere.
///
/// # Errors
/// The system refused, or a link leads elsewhere; the file is unchanged.
pub fn replace(path: &Path, text: &[u8]) -> io::Result<bool> {
    replace_after(path, text, || Ok(()))
}

/// Replaces a file if its content differs from `text`, and returns whether it did. `before_change` is called just
/// before the file changes. See [`replace`] for how the file is written.
///
/// # Errors
/// Fails if the file cannot be written, if a link in `path` may not be followed, or if `before_change` fails. The file
/// is then unchanged.
pub fn replace_after(
    path: &Path,
    text: &[u8],
    before_change: impl Fn() -> io::Result<()>,
) -> io::Result<bool> {
    // Accept only regular files, because reading a terminal or a pipe can block. Also refuse a link into /proc, such as
    // /dev/stdout, because it stands for one of this process's own streams.
    let is_stream = fs::read_link(path).is_ok_and(|target| target.starts_with("/proc"));
    if is_stream || fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }

    let parent = Directory::open(super::parent(path))?;
    let file_name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let (dir, name) = parent.target(file_name)?;
    let entry = DirEntry { dir, name };

    let mut old_content = Vec::new();
    let old_metadata = match entry.open(&entry.name, OFlags::RDONLY, 0) {
        Ok(mut file) => {
            file.read_to_end(&mut old_content)?;
            if old_content == text {
                return Ok(false);
            }
            Some(file.metadata()?)
        }
        // There is no file, or only a dangling link. In both cases a new file takes that name.
        Err(Errno::NOENT | Errno::LOOP) => None,
        Err(error) => return Err(error.into()),
    };

    // The usual way is to write a temporary file and rename it onto the target.
    let rename_error = match entry.rename_onto(old_metadata.as_ref(), text, &before_change) {
        Ok(()) => return Ok(true),
        Err(error) => error,
    };

    // The rename has failed. If the file exists and `only_in_place` knows the error, overwrite the file in place.
    if old_metadata.is_none() {
        return Err(rename_error);
    }
    let Some((why, advice)) = only_in_place(&rename_error) else { return Err(rename_error) };
    before_change()?;
    entry.write_in_place(&old_content, text)?;

    // Writing in place is not atomic, so warn the user, but only once in each run.
    static REPORTED: Once = Once::new();
    REPORTED.call_once(|| {
        let path = path.display();
        output::note(&format!(
            "note: {path} is written in place, because {why}: a program may read a part of it; {advice}"
        ));
    });
    Ok(true)
}

/// Why a file can only be written in place, and how to change that.
fn only_in_place(error: &io::Error) -> Option<(&'static str, &'static str)> {
    match Errno::from_io_error(error)? {
        Errno::BUSY => Some(("it is a mount point", "mount its directory instead")),
        Errno::ACCESS | Errno::PERM | Errno::ROFS => {
            Some(("its directory is not writable", "let this user write its directory"))
        }
        _ => None,
    }
}

/// A file by the handle of its directory, without links.
struct DirEntry {
    dir: OwnedFd,
    name: OsString,
}

impl DirEntry {
    fn open(&self, name: &OsStr, flags: OFlags, mode: RawMode) -> Result<File, Errno> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        openat(&self.dir, name, flags, Mode::from_raw_mode(mode)).map(File::from)
    }

    /// Writes a new file with the same mode and owner, and renames it.
    fn rename_onto(
        &self,
        before: Option<&Metadata>,
        text: &[u8],
        before_change: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let new_name = OsString::from(format!(".{}.{}.new", self.name.to_string_lossy(), std::process::id()));
        // A file of that name may be left over from a crash.
        let _absent = unlinkat(&self.dir, &new_name, AtFlags::empty());

        let result = self.write_and_rename(&new_name, before, text, before_change);
        if result.is_err() {
            let _best_effort = unlinkat(&self.dir, &new_name, AtFlags::empty());
        }
        result
    }

    fn write_and_rename(
        &self,
        new_name: &OsStr,
        before: Option<&Metadata>,
        text: &[u8],
        before_change: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        // A replacement is private until it has the owner and the mode of the old file.
        let mode = if before.is_some() { 0o600 } else { NEW_MODE };
        let mut file = self.open(new_name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, mode)?;
        if let Some(before) = before {
            let created = file.metadata()?;
            if created.uid() != before.uid() || created.gid() != before.gid() {
                std::os::unix::fs::fchown(&file, Some(before.uid()), Some(before.gid()))?;
            }
            file.set_permissions(Permissions::from_mode(before.mode() & 0o7777))?;
        }

        file.write_all(text)?;
        file.sync_all()?;

        before_change()?;
        renameat(&self.dir, new_name, &self.dir, &self.name)?;
        self.open(OsStr::new("."), OFlags::RDONLY | OFlags::DIRECTORY, 0)?.sync_all()
    }

    /// Overwrites the file. On Linux space is reserved first, so that a full disk does not destroy the old content; if writing fails,
    /// the old content is written back.
    fn write_in_place(&self, before: &[u8], text: &[u8]) -> io::Result<()> {
        let file = self.open(&self.name, OFlags::WRONLY, 0)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }

        #[cfg(target_os = "linux")]
        match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, text.len().max(1) as u64)
        {
            // Some file systems cannot reserve space.
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
            Err(error) => {
                // Releases the reserved space.
                let _best_effort = file.set_len(before.len() as u64);
                return Err(error.into());
            }
        }

        write_over(&file, text).map_err(|error| match write_over(&file, before) {
            Ok(()) => error,
            Err(_) => io::Error::other(format!("{error}, and the old content cannot be restored")),
        })
    }
}

/// Overwrites a file, which is never empty meanwhile.
fn write_over(file: &File, text: &[u8]) -> io::Result<()> {
    file.write_all_at(text, 0)?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn replaces_atomically_keeps_mode_and_skips_unchanged() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("real");
        let link = dir.path().join("link");
        assert!(replace(&path, b"1").expect("written"));
        fs::set_permissions(&path, Permissions::from_mode(0o640)).expect("set");
        std::os::unix::fs::symlink(&path, &link).expect("linked");
        let before = fs::metadata(&path).expect("there").ino();
        assert!(!replace(&link, b"1").expect("read"));
        assert_eq!(fs::metadata(&path).expect("there").ino(), before);
        assert!(replace(&link, b"2").expect("written"));
        assert_eq!(fs::metadata(&path).expect("there").mode() & 0o777, 0o640);
        assert_eq!(fs::read_to_string(&path).expect("read"), "2");
        assert!(fs::symlink_metadata(&link).expect("there").is_symlink());
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 2, "nothing is left over");
        for (path, why) in [
            ("/dev/null", "device"),
            ("/dev/stdout", "standard output"),
            ("/no/such/dir/file", "missing directory"),
        ] {
            let error = replace(Path::new(path), b"3").expect_err(path).to_string();
            assert_wording!(why, error);
        }
    }

    #[test]
    fn in_place_write_truncates_old_content() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a");
        fs::write(&path, "a long text").expect("written");
        let (dir, name) = Directory::open(dir.path()).expect("open").target(OsStr::new("a")).expect("there");
        let entry = DirEntry { dir, name };
        let inode = fs::metadata(&path).expect("there").ino();
        for text in ["short", "", "a text that is longer than it was"] {
            let before = fs::read(&path).expect("read");
            entry.write_in_place(&before, text.as_bytes()).expect("written");
            assert_eq!(fs::read_to_string(&path).expect("read"), text);
        }
        assert_eq!(fs::metadata(&path).expect("there").ino(), inode);
    }
}
