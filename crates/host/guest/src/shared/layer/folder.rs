//! Directories that an app controls. The app may change them at any moment, so no link in them is ever followed.

use rustix::{
    fs::{Mode, OFlags, ResolveFlags},
    io::Errno,
};
use std::{
    fs::{self, DirEntry, File, Metadata},
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

/// Each level of a walk takes a descriptor and a frame of the stack.
pub(super) const DEPTH_MAX: usize = 64;

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// An open directory.
#[derive(Debug)]
pub struct Folder(File);

impl Folder {
    /// Opens a path that no app controls.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::open(path, DIRECTORY, Mode::empty())?.into()))
    }

    /// Opens a directory as a program with this root would. Links cannot lead out of the root.
    pub(super) fn in_root(root: &Path, path: &Path) -> io::Result<Self> {
        let root = Self::open(root)?;
        Ok(Self(crate::shared::resolve(&root.0.into(), path, DIRECTORY, ResolveFlags::empty())?.into()))
    }

    /// The directory at a path below this one; `None` if there is none, or the path leads through a link. A leading slash
    /// is ignored.
    pub fn below(&self, path: impl AsRef<Path>) -> io::Result<Option<Self>> {
        let path = path.as_ref();
        let relative = Path::new(".").join(path.strip_prefix("/").unwrap_or(path));
        let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        match rustix::fs::openat2(&self.0, relative, DIRECTORY, Mode::empty(), how) {
            Ok(dir) => Ok(Some(Self(dir.into()))),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The directory of this name, which is made if it is missing. Also returns whether it was.
    pub(super) fn make(&self, name: impl AsRef<Path>) -> io::Result<(Self, bool)> {
        let is_new = match fs::create_dir(self.at(&name)) {
            Ok(()) => true,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
            Err(error) => return Err(error),
        };
        Ok((self.below(name)?.ok_or(io::ErrorKind::NotADirectory)?, is_new))
    }

    /// A path for the entry of this name. It is safe for calls that do not follow a link at the end of their path.
    pub(super) fn at(&self, name: impl AsRef<Path>) -> PathBuf {
        Path::new("/proc/self/fd").join(self.0.as_raw_fd().to_string()).join(name)
    }

    /// Its entries. Their metadata is that of links, and not of their targets.
    pub(super) fn entries(&self) -> io::Result<impl Iterator<Item = DirEntry> + use<>> {
        Ok(fs::read_dir(self.at(""))?.flatten())
    }

    /// The metadata of an entry, if it exists.
    pub(super) fn inspect(&self, name: impl AsRef<Path>) -> Option<Metadata> {
        fs::symlink_metadata(self.at(name)).ok()
    }

    /// Opens an entry for reading, without waiting if it is a pipe.
    pub(super) fn read(&self, name: impl AsRef<Path>) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.0, name.as_ref(), flags, Mode::empty())?.into())
    }

    /// Opens an entry of any type, only to name it.
    pub(super) fn handle(&self, name: impl AsRef<Path>) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.0, name.as_ref(), flags, Mode::empty())?)
    }

    /// Deletes an entry with all that is below it, if it exists.
    pub(super) fn remove(&self, name: impl AsRef<Path>) -> io::Result<()> {
        match self.inspect(&name) {
            None => Ok(()),
            Some(metadata) if metadata.is_dir() => fs::remove_dir_all(self.at(name)),
            Some(_) => fs::remove_file(self.at(name)),
        }
    }

    /// Whether an entry at any depth that is no directory satisfies `test`. A tree with more than `limit` entries counts as
    /// having one.
    pub(super) fn has_file(&self, limit: usize, test: impl Fn(&DirEntry) -> bool) -> bool {
        let mut pending = vec![PathBuf::new()];
        let mut count = 0;
        while let Some(path) = pending.pop() {
            let Ok(Some(dir)) = self.below(&path) else { continue };
            for entry in dir.entries().into_iter().flatten() {
                count += 1;
                let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
                if count > limit || (!is_dir && test(&entry)) {
                    return true;
                }
                if is_dir {
                    pending.push(path.join(entry.file_name()));
                }
            }
        }
        false
    }

    /// The open directory.
    pub const fn file(&self) -> &File {
        &self.0
    }
}

impl AsFd for Folder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
