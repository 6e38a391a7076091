//! Packs and unpacks the tar archives that are copied into and out of volumes, on nodes and in the command line.
//!
//! Neither an archive nor a volume is trusted. Paths are walked one name at a time from an open directory, and no symbolic
//! link is followed, so nothing outside that directory is read or written.

use rustix::{
    fs::{self, AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid},
    io::Errno,
};
use std::{
    cell::Cell,
    collections::{HashMap, hash_map::Entry as MapEntry},
    ffi::OsStr,
    fs::{File, Permissions},
    io::{self, Read, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt},
    },
    path::{Component, Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};
use tar::{Builder, Entry, EntryType, Header};

/// How deep directories of a copy may be nested.
const VOLUME_COPY_DEPTH: usize = 128;
/// The most bytes of a header with its long names and attributes.
const HEADER_BYTES: u64 = 2 << 20;
/// The name of a file until it is whole.
const PARTIAL: &str = ".holdfast-copy";

/// Who owns unpacked files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owners {
    /// This process.
    Caller,
    /// The owner of the directory that they are unpacked into.
    Directory,
    /// Those that the archive names by number. Only then set-user-ID and set-group-ID bits are kept.
    Archive,
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The names in a path, whose `/` is the directory that it is used in.
fn names(path: &Path) -> io::Result<Vec<&OsStr>> {
    let names = path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(Ok(name)),
        Component::ParentDir => Some(Err(io::Error::other("a path must not contain `..`"))),
        _ => None,
    });
    let names = names.collect::<io::Result<Vec<_>>>()?;
    check_depth(names.len()).map(|()| names)
}

fn check_depth(depth: usize) -> io::Result<()> {
    if depth > VOLUME_COPY_DEPTH {
        Err(io::Error::other(format!("it is nested deeper than {}", VOLUME_COPY_DEPTH)))
    } else {
        Ok(())
    }
}

fn open_dir(parent: &File, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match fs::openat(parent, name, flags, Mode::empty()) {
        Err(Errno::LOOP | Errno::NOTDIR) => Err(io::Error::other(format!(
            "{} is not a directory, and symbolic links are not followed",
            name.display()
        ))),
        opened => Ok(opened?.into()),
    }
}

fn descend(top: &File, names: &[&OsStr]) -> io::Result<File> {
    names.iter().try_fold(top.try_clone()?, |dir, name| open_dir(&dir, name))
}

/// Writes an archive of what is at `path` in `top`: the content of a directory, or one file under its name. Sockets, pipes
/// and devices in a directory are left out.
///
/// # Errors
/// Something cannot be read or changes meanwhile, or `to` fails.
pub fn pack(top: &File, path: &Path, to: &mut dyn Write) -> io::Result<()> {
    let names = names(path).map_err(at(path))?;
    let (name, above) = names.split_last().map_or((OsStr::new("."), &[][..]), |(name, above)| (*name, above));
    let dir = descend(top, above).map_err(at(path))?;
    let kind = fs::statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW).map_err(|error| at(path)(error.into()))?;
    let is_failed = Cell::new(false);
    let mut packing =
        Packing { archive: Builder::new(FusedWriter { to, is_failed: &is_failed }), links: HashMap::new() };
    let packed = match FileType::from_raw_mode(kind.st_mode) {
        FileType::Directory => packing.content(&open_dir(&dir, name)?, Path::new("")),
        FileType::RegularFile | FileType::Symlink => {
            packing.entry(&dir, name, name.as_ref()).map(drop).map_err(at(path))
        }
        _ => Err(at(path)(io::Error::other("it is not a file or a directory"))),
    };
    is_failed.set(packed.is_err());
    packed.and_then(|()| packing.archive.finish())
}

/// Takes nothing after a failure: a dropped builder writes the end mark, as if the archive were whole.
struct FusedWriter<'a> {
    to: &'a mut dyn Write,
    is_failed: &'a Cell<bool>,
}

impl Write for FusedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_failed.get() { Ok(0) } else { self.to.write(bytes) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

struct Packing<W: Write> {
    archive: Builder<W>,
    /// The first name of each file that has several.
    links: HashMap<(u64, u64), PathBuf>,
}

impl<W: Write> Packing<W> {
    fn content(&mut self, dir: &File, path: &Path) -> io::Result<()> {
        check_depth(path.components().count() + 1).map_err(at(path))?;
        for entry in Dir::read_from(dir)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }
            let path = path.join(name);
            if let Some(below) = self.entry(dir, name, &path).map_err(at(&path))? {
                self.content(&below, &path)?;
            }
        }
        Ok(())
    }

    /// Adds one entry, and returns it if it is a directory.
    fn entry(&mut self, dir: &File, name: &OsStr, path: &Path) -> io::Result<Option<File>> {
        let stat = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let mut header = Header::new_gnu();
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut file = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => open_dir(dir, name)?,
            FileType::RegularFile => File::from(fs::openat(dir, name, flags, Mode::empty())?),
            FileType::Symlink => {
                header.set_entry_type(EntryType::Symlink);
                header.set_mode(0o777);
                header.set_uid(stat.st_uid.into());
                header.set_gid(stat.st_gid.into());
                header.set_mtime(stat.st_mtime.try_into().unwrap_or_default());
                header.set_size(0);
                let target = fs::readlinkat(dir, name, Vec::new())?;
                self.archive.append_link(&mut header, path, OsStr::from_bytes(target.as_bytes()))?;
                return Ok(None);
            }
            // Devices and pipes are not opened.
            _ => return Ok(None),
        };
        let meta = file.metadata()?;
        let changed = || io::Error::other("it changed while it was read");
        header.set_metadata(&meta);
        header.set_size(0);
        if meta.is_dir() {
            return self.archive.append_data(&mut header, path, io::empty()).map(|()| Some(file));
        }
        if !meta.is_file() {
            return Err(changed());
        }
        if meta.nlink() > 1 {
            match self.links.entry((meta.dev(), meta.ino())) {
                MapEntry::Vacant(first) => drop(first.insert(path.into())),
                MapEntry::Occupied(first) => {
                    header.set_entry_type(EntryType::Link);
                    return self.archive.append_link(&mut header, path, first.get()).map(|()| None);
                }
            }
        }
        self.archive.append_file(path, &mut file)?;
        let after = file.metadata()?;
        if (after.len(), after.modified()?) == (meta.len(), meta.modified()?) {
            Ok(None)
        } else {
            Err(changed())
        }
    }
}

/// Unpacks an archive into the directory `path` in `top`, which is created if necessary. A file is replaced when the new one
/// is whole. Directories stay writable for their owner, and do not keep their times.
///
/// # Errors
/// The archive is cut or damaged, has a device or a pipe, leads through a link, or something cannot be written.
pub fn unpack(from: &mut dyn Read, top: &File, path: &Path, owners: Owners) -> io::Result<()> {
    let dir = make_dirs(top, &names(path).map_err(at(path))?, owners).map_err(at(path))?;
    let allowed = Cell::new(0);
    let mut archive = tar::Archive::new(Strict { from, allowed: &allowed });
    let mut entries = archive.entries()?;
    loop {
        // The library holds long names and attributes in memory.
        allowed.set(HEADER_BYTES);
        let Some(mut entry) = entries.next().transpose()? else { return Ok(()) };
        allowed.set(u64::MAX);
        let path = entry.path()?.into_owned();
        put(&mut entry, &dir, &path, owners).map_err(at(&path))?;
    }
}

/// Fails at the end of its input, which the library would take for the end of the archive.
struct Strict<'a> {
    from: &'a mut dyn Read,
    allowed: &'a Cell<u64>,
}

impl Read for Strict<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(into)?;
        if length == 0 && !into.is_empty() {
            return Err(io::Error::other("unexpected end of archive"));
        }
        let left = self.allowed.get().checked_sub(length as u64);
        self.allowed.set(left.ok_or_else(|| io::Error::other("a header of the archive is too long"))?);
        Ok(length)
    }
}

fn owner_of(dir: &File) -> io::Result<(Option<Uid>, Option<Gid>)> {
    dir.metadata().map(|meta| (Some(Uid::from_raw(meta.uid())), Some(Gid::from_raw(meta.gid()))))
}

fn make_dirs(top: &File, names: &[&OsStr], owners: Owners) -> io::Result<File> {
    names.iter().try_fold(top.try_clone()?, |dir, name| {
        match fs::mkdirat(&dir, *name, Mode::from_raw_mode(0o755)) {
            Ok(()) if owners != Owners::Caller => {
                let (user, group) = owner_of(&dir)?;
                fs::chownat(&dir, *name, user, group, AtFlags::SYMLINK_NOFOLLOW)?;
            }
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        open_dir(&dir, name)
    })
}

fn put(entry: &mut Entry<'_, impl Read>, top: &File, path: &Path, owners: Owners) -> io::Result<()> {
    let header = entry.header().clone();
    let names = names(path)?;
    let Some((name, above)) = names.split_last().filter(|_| !header.entry_type().is_pax_global_extensions())
    else {
        return Ok(());
    };
    let id = |id: u64| {
        let id = u32::try_from(id).ok().filter(|id| *id != u32::MAX);
        id.ok_or_else(|| io::Error::other("invalid owner ID"))
    };
    let ((user, group), mask) = match owners {
        Owners::Caller => ((None, None), 0o1777),
        Owners::Directory => (owner_of(top)?, 0o1777),
        Owners::Archive => {
            ((Some(Uid::from_raw(id(header.uid()?)?)), Some(Gid::from_raw(id(header.gid()?)?))), 0o7777)
        }
    };
    let dir = make_dirs(top, above, owners)?;
    let mode = header.mode()? & mask;
    let set = |file: &File, mode| -> io::Result<()> {
        fs::fchown(file, user, group)?;
        file.set_permissions(Permissions::from_mode(mode))
    };
    let target = entry.link_name()?.unwrap_or_default().into_owned();
    match header.entry_type() {
        EntryType::Directory => set(&make_dirs(&dir, &[name], owners)?, mode | 0o700),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => replace(&dir, name, || {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = File::from(fs::openat(&dir, PARTIAL, flags, Mode::from_raw_mode(0o600))?);
            write_sparse(entry, &file)?;
            set(&file, mode)?;
            let time = UNIX_EPOCH.checked_add(Duration::from_secs(header.mtime()?));
            time.map_or(Ok(()), |time| file.set_modified(time))
        }),
        EntryType::Symlink => replace(&dir, name, || {
            fs::symlinkat(&target, &dir, PARTIAL)?;
            Ok(fs::chownat(&dir, PARTIAL, user, group, AtFlags::SYMLINK_NOFOLLOW)?)
        }),
        EntryType::Link => replace(&dir, name, || {
            let names = self::names(&target)?;
            let (first, above) = names.split_last().ok_or(io::ErrorKind::NotFound)?;
            Ok(fs::linkat(descend(top, above)?, *first, &dir, PARTIAL, AtFlags::empty())?)
        }),
        _ => Err(io::Error::other("only files, directories and links are copied")),
    }
}

/// Gives `name` to what `make` creates as [`PARTIAL`].
fn replace(dir: &File, name: &OsStr, make: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let clear = || match fs::unlinkat(dir, PARTIAL, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    };
    let replaced = clear().and_then(|()| make()).and_then(|()| Ok(fs::renameat(dir, PARTIAL, dir, name)?));
    replaced.and(clear())
}

/// Writes a file with holes for long runs of zeros.
fn write_sparse(from: &mut impl Read, file: &File) -> io::Result<()> {
    static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
    let mut block = Vec::with_capacity(ZEROS.len());
    let mut size = 0;
    while from.by_ref().take(ZEROS.len() as u64).read_to_end(&mut block)? > 0 {
        if block != ZEROS {
            file.write_all_at(&block, size)?;
        }
        size += block.len() as u64;
        block.clear();
    }
    file.set_len(size)
}

#[cfg(test)]
mod tests;
