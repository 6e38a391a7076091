//! Untrusted directories, as repositories are, and files that a user names.
//!
//! A symbolic link in a repository can point anywhere: to `/proc/self/environ` with the secrets of a pipeline, or to a
//! file that would be overwritten. So links are followed only within the directory. The resolved path is then opened
//! component by component from the handle of the directory and without links, so that a link that is exchanged meanwhile
//! is not followed.

use rustix::{
    fd::{AsFd, OwnedFd},
    fs::{self, AtFlags, Dir, Mode, OFlags},
    io::Errno,
};
use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Write as _},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

/// Where git stores the credentials with which a pipeline has fetched the repository.
const GIT: &str = ".git";

/// How a directory is opened for lookups. Only Linux can do that without the permission to list it.
const LOOKUP: OFlags = cfg_select! { target_os = "linux" => OFlags::PATH, _ => OFlags::RDONLY };
/// Flags for directories.
const STEP: OFlags = LOOKUP.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
/// Flags for files. A pipe does not wait for its other end.
const FILE: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);

/// An open directory.
#[derive(Debug)]
pub struct Directory {
    real: PathBuf,
    handle: OwnedFd,
}

/// What a path in a directory points to.
#[derive(Debug)]
pub enum Entry {
    /// A regular file.
    File(File),
    /// A directory: its device and inode, and the names in it.
    Directory((u64, u64), Vec<OsString>),
}

impl Directory {
    /// Opens a directory that a user names, which may be a link.
    pub fn open(path: &Path) -> io::Result<Self> {
        let real = std::fs::canonicalize(path)?;
        let handle = fs::open(&real, STEP, Mode::empty())?;
        Ok(Self { real, handle })
    }

    /// Opens a path in the directory, and follows links within it.
    ///
    /// # Errors
    /// `CrossesDevices`, as the kernel names it, for a path that leaves the directory or enters `.git`; the path is neither
    /// a file nor a directory; or the system refused.
    pub fn entry(&self, below: &Path) -> io::Result<Entry> {
        let inside = self.inside(below)?;
        let (dir, name) = self.parent_and_name(&inside)?;
        let file = File::from(fs::openat(&dir, &name, OFlags::RDONLY | FILE, Mode::empty())?);
        let metadata = file.metadata()?;

        if metadata.is_dir() {
            let mut names = Vec::new();
            for entry in Dir::new(OwnedFd::from(file))? {
                names.push(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned());
            }
            names.retain(|name| name != "." && name != "..");
            names.sort();
            return Ok(Entry::Directory((metadata.dev(), metadata.ino()), names));
        }
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        Ok(Entry::File(file))
    }

    /// The parent directory and the name of a file that is to be replaced. A link to a file in this directory means that
    /// file.
    ///
    /// # Errors
    /// As for [`Self::entry`].
    pub fn target(&self, name: &OsStr) -> io::Result<(OwnedFd, OsString)> {
        match self.inside(Path::new(name)) {
            Ok(inside) => self.parent_and_name(&inside),
            // A dangling link is replaced itself.
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.parent_and_name(Path::new(name)),
            Err(error) => Err(error),
        }
    }

    /// Writes a file, and creates its parent directories.
    ///
    /// # Errors
    /// The path has a link, or is not a regular file; or the system refused.
    pub fn write(&self, below: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut dir = self.handle.try_clone()?;
        for part in below.parent().into_iter().flat_map(Path::iter) {
            match fs::mkdirat(&dir, part, Mode::from_raw_mode(0o777)) {
                Err(Errno::EXIST) | Ok(()) => {}
                Err(error) => return Err(error.into()),
            }
            dir = step(&dir, part)?;
        }

        let name = below.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | FILE;
        let opened = fs::openat(&dir, name, flags, Mode::from_raw_mode(0o666));
        let mut file = File::from(opened.map_err(|error| behind_link(error, name))?);
        if file.metadata()?.is_file() {
            file.write_all(bytes)
        } else {
            Err(io::Error::other("it is not a regular file"))
        }
    }

    /// Removes a file, and its parent directories if they are empty.
    ///
    /// # Errors
    /// The path has a link, or the system refused.
    pub fn remove(&self, below: &Path) -> io::Result<()> {
        let (dir, name) = match self.parent_and_name(below) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        match fs::unlinkat(dir, name, AtFlags::empty()) {
            Err(Errno::NOENT) | Ok(()) => {}
            Err(error) => return Err(error.into()),
        }

        for above in below.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()) {
            let (dir, name) = self.parent_and_name(above)?;
            // The directory is not empty.
            if fs::unlinkat(dir, name, AtFlags::REMOVEDIR).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// The resolved path, relative to the directory.
    fn inside(&self, below: &Path) -> io::Result<PathBuf> {
        let real = std::fs::canonicalize(self.real.join(below))?;
        let Ok(inside) = real.strip_prefix(&self.real) else {
            let why = format!("it is a link that leads out of the directory, to {}", real.display());
            return Err(io::Error::new(io::ErrorKind::CrossesDevices, why));
        };

        // Some file systems ignore case.
        if inside.iter().any(|part| part.eq_ignore_ascii_case(GIT)) {
            let why = format!("it leads into {GIT}, where credentials are");
            return Err(io::Error::new(io::ErrorKind::CrossesDevices, why));
        }
        Ok(inside.to_owned())
    }

    /// The parent directory and the name of a resolved path; `.` for the directory itself.
    fn parent_and_name(&self, inside: &Path) -> io::Result<(OwnedFd, OsString)> {
        let mut dir = self.handle.try_clone()?;
        for part in inside.parent().into_iter().flat_map(Path::iter) {
            dir = step(&dir, part)?;
        }
        Ok((dir, inside.file_name().unwrap_or(OsStr::new(".")).to_owned()))
    }
}

fn step(dir: impl AsFd, part: &OsStr) -> io::Result<OwnedFd> {
    fs::openat(dir, part, STEP, Mode::empty()).map_err(|error| behind_link(error, part))
}

/// Explains the error of a link that is not followed.
fn behind_link(error: Errno, name: &OsStr) -> io::Error {
    match error {
        Errno::LOOP | Errno::NOTDIR => io::Error::other(format!(
            "{} is a symlink or not a directory; symlinks are not followed here",
            name.display()
        )),
        error => error.into(),
    }
}

/// Opens a file that a user names, which may be a link or a pipe; but not a link into `/proc`, where a repository could
/// point to the environment of this process.
///
/// # Errors
/// It is a link into `/proc`, or the system refused.
pub fn open_named(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    #[cfg(target_os = "linux")]
    if !path.starts_with("/proc") && fs::fstatfs(&file)?.f_type == fs::PROC_SUPER_MAGIC {
        return Err(io::Error::other("it is a link into /proc; name the file itself"));
    }
    Ok(file)
}

/// Opens a file in the current directory; a link must not leave it.
///
/// # Errors
/// As for [`Directory::entry`].
pub fn open_here(name: &str) -> io::Result<File> {
    // Not a link: this works without access to the parent directories.
    if let Ok(file) = fs::openat(fs::CWD, name, OFlags::RDONLY | FILE, Mode::empty()).map(File::from)
        && file.metadata()?.is_file()
    {
        return Ok(file);
    }
    match Directory::open(Path::new("."))?.entry(Path::new(name))? {
        Entry::File(file) => Ok(file),
        Entry::Directory(..) => Err(io::ErrorKind::IsADirectory.into()),
    }
}
