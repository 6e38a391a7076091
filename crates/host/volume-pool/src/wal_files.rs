//! Copies the WAL of PostgreSQL between its own image and its volume.
//!
//! A tenant may change these directories meanwhile. So no link is followed, only regular files are read, and no more is
//! copied than the image holds.

use crate::error::{Context, Error, if_exists};
use holdfast_types::database::{DATA_DIR, Lsn};
use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, ResolveFlags};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::{FileExt, MetadataExt, fchown},
    path::{Path, PathBuf},
};

/// The largest image holds 1,024 segments.
const FILES_MAX: usize = 4096;
/// The offset of `checkPointCopy.redo` in PostgreSQL's `ControlFileData`.
const REDO_OFFSET: u64 = 40;
/// The offset of `xlp_pageaddr` in its `XLogPageHeaderData`.
const ADDRESS_OFFSET: u64 = 8;

/// A directory with WAL. PostgreSQL makes the directories in it again when it starts.
pub(crate) struct WalFiles {
    dir: File,
    path: PathBuf,
}

/// The segments that a snapshot gets.
#[derive(Clone, Copy)]
pub(crate) enum Segments {
    /// Those that a recovery from the last checkpoint reads.
    ForRecovery,
    /// Also the earlier ones that replication slots hold. The database must not be running.
    Retained,
}

/// A copy that is being made.
pub(crate) struct WalCopy<'a> {
    from: &'a WalFiles,
    to: WalFiles,
    copied: BTreeSet<String>,
    /// The bytes that may still be copied.
    room: u64,
}

impl WalFiles {
    /// `None` if there is no such directory.
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, Error> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let dir = if_exists(rustix::fs::openat(CWD, path, flags, Mode::empty()).map_err(io::Error::from));
        Ok(dir.context("open", path)?.map(|dir| Self { dir: dir.into(), path: path.to_owned() }))
    }

    /// The names of its regular files, in order.
    fn names(&self) -> Result<BTreeSet<String>, Error> {
        let mut names = BTreeSet::new();
        for (count, entry) in Dir::read_from(&self.dir).context("list", &self.path)?.enumerate() {
            let entry = entry.context("list", &self.path)?;
            if count > FILES_MAX {
                return Err(io::Error::other("it has too many files")).context("list", &self.path);
            }
            if entry.file_type() == FileType::RegularFile
                && let Ok(name) = entry.file_name().to_str()
            {
                names.insert(name.to_owned());
            }
        }
        Ok(names)
    }

    /// Removes its files.
    pub(crate) fn clear(&self) -> Result<(), Error> {
        for name in self.names()? {
            rustix::fs::unlinkat(&self.dir, &name, AtFlags::empty()).context("clear", &self.path)?;
        }
        Ok(())
    }

    /// Begins a copy of at most `room` bytes, in the place of the files at `path`.
    pub(crate) fn copy_to(&self, path: &Path, room: u64) -> Result<WalCopy<'_>, Error> {
        let _exists_or_fails_below = fs::create_dir(path);
        let to = Self::open(path)?.ok_or(io::ErrorKind::NotFound).context("create", path)?;
        copy_owner(&self.dir, &to.dir).context("set the owner of", path)?;
        to.clear()?;
        Ok(WalCopy { from: self, to, copied: BTreeSet::new(), room })
    }

    /// Durably copies all files of a database that does not run.
    pub(crate) fn copy_all(&self, path: &Path, room: u64) -> Result<(), Error> {
        let mut copy = self.copy_to(path, room)?;
        copy.add(self.names()?)?;
        copy.sync()
    }

    /// The segments that a recovery from the last checkpoint reads, in order. A segment that waits to be used again has a
    /// later name than its header says.
    fn needed_segments(&self, volume: &Path) -> Result<Vec<String>, Error> {
        let control = format!("{DATA_DIR}/global/pg_control");
        let volume = File::open(volume).context("open", volume)?;
        // A read beside a write may be torn. An earlier checkpoint only makes the copy larger.
        let redo = read_lsn(&volume, &control, REDO_OFFSET).unwrap_or_default();
        let redo_again = read_lsn(&volume, &control, REDO_OFFSET).unwrap_or_default();
        let first = redo.min(redo_again).segment_start();
        Ok(self.names()?.into_iter().filter(|name| self.is_segment_from(name, first)).collect())
    }

    /// Whether a file is a segment that starts at `first` or later, and holds the WAL that its name says.
    fn is_segment_from(&self, name: &str, first: Lsn) -> bool {
        let Some(start) = Lsn::of_file(name) else { return false };
        start >= first && read_lsn(&self.dir, name, ADDRESS_OFFSET) == Some(start)
    }
}

impl WalCopy<'_> {
    /// Copies the needed segments that are not written any more. `volume` is the directory that instances get.
    pub(crate) fn add_complete(&mut self, volume: &Path) -> Result<(), Error> {
        let mut segments = self.from.needed_segments(volume)?;
        segments.pop();
        self.add(segments)?;
        self.sync()
    }

    /// Copies all segments of a database that does not run, except those that wait to be used again.
    pub(crate) fn add_retained(&mut self) -> Result<(), Error> {
        let mut names = self.from.names()?;
        names.retain(|name| self.from.is_segment_from(name, Lsn(0)));
        self.add(names)
    }

    /// Copies the rest, with the history of timelines, while the WAL is frozen.
    pub(crate) fn add_needed(&mut self, volume: &Path) -> Result<(), Error> {
        self.add(self.from.needed_segments(volume)?)?;
        self.add(self.from.names()?.into_iter().filter(|name| name.ends_with(".history")))
    }

    fn add(&mut self, names: impl IntoIterator<Item = String>) -> Result<(), Error> {
        for name in names {
            if !self.copied.contains(&name) {
                // A checkpoint removes only what is no longer needed.
                if_exists(self.copy_file(&name)).context("copy the WAL to", &self.to.path)?;
                self.copied.insert(name);
            }
        }
        Ok(())
    }

    fn copy_file(&mut self, name: &str) -> io::Result<()> {
        let from = open_file(&self.from.dir, name)?;
        let length = from.metadata()?.len();
        self.room = self.room.checked_sub(length).ok_or(io::ErrorKind::FileTooLarge)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut to = File::from(rustix::fs::openat(&self.to.dir, name, flags, Mode::RUSR | Mode::WUSR)?);
        copy_owner(&from, &to)?;
        io::copy(&mut from.take(length), &mut to).map(drop)
    }

    fn sync(&self) -> Result<(), Error> {
        rustix::fs::syncfs(&self.to.dir).context("sync", &self.to.path)
    }
}

fn open_file(dir: &File, path: &str) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOATIME | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::openat2(dir, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?);
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

fn read_lsn(dir: &File, path: &str, offset: u64) -> Option<Lsn> {
    let mut bytes = [0; 8];
    open_file(dir, path).ok()?.read_exact_at(&mut bytes, offset).ok()?;
    Some(Lsn(u64::from_le_bytes(bytes)))
}

fn copy_owner(from: &File, to: &File) -> io::Result<()> {
    let metadata = from.metadata()?;
    fchown(to, Some(metadata.uid()), Some(metadata.gid()))
}
