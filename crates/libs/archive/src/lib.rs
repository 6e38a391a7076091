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
    collections::HashMap,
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
fn path_components(path: &Path) -> io::Result<Vec<&OsStr>> {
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
    let names = path_components(path).map_err(at(path))?;
    let (name, above) = match names.split_last() {
        Some((name, above)) => (*name, above),
        None => (OsStr::new("."), &[][..]),
    };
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

    /// Adds the entry `name` of `dir` to the archive as `path`. If it is a directory, returns it opened, so that the
    /// caller can add its content.
    fn entry(&mut self, dir: &File, name: &OsStr, path: &Path) -> io::Result<Option<File>> {
        let stat = fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut file = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => open_dir(dir, name)?,
            FileType::RegularFile => File::from(fs::openat(dir, name, flags, Mode::empty())?),
            FileType::Symlink => {
                self.symlink(dir, name, path, &stat)?;
                return Ok(None);
            }
            // Devices and pipes are not opened.
            _ => return Ok(None),
        };

        // The entry may have been replaced since `statat`, so use the metadata of the open file from here on.
        let before = file.metadata()?;
        let mut header = Header::new_gnu();
        header.set_metadata(&before);
        header.set_size(0);
        if before.is_dir() {
            self.archive.append_data(&mut header, path, io::empty())?;
            return Ok(Some(file));
        }
        if !before.is_file() {
            return Err(changed_error());
        }

        // A file with several hard links is stored once, under its first path. Later paths are stored as links to it.
        if before.nlink() > 1 {
            let inode = (before.dev(), before.ino());
            if let Some(first_path) = self.links.get(&inode) {
                header.set_entry_type(EntryType::Link);
                self.archive.append_link(&mut header, path, first_path)?;
                return Ok(None);
            }
            self.links.insert(inode, path.into());
        }

        self.archive.append_file(path, &mut file)?;
        let after = file.metadata()?;
        if after.modified()? != before.modified()? || after.len() != before.len() {
            return Err(changed_error());
        }
        Ok(None)
    }

    fn symlink(&mut self, dir: &File, name: &OsStr, path: &Path, stat: &fs::Stat) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_mode(0o777);
        header.set_uid(stat.st_uid.into());
        header.set_gid(stat.st_gid.into());
        header.set_mtime(stat.st_mtime.try_into().unwrap_or_default());
        header.set_size(0);
        let target = fs::readlinkat(dir, name, Vec::new())?;
        self.archive.append_link(&mut header, path, OsStr::from_bytes(target.as_bytes()))
    }
}

fn changed_error() -> io::Error {
    io::Error::other("it changed while it was read")
}

/// Unpacks an archive into the directory `path` in `top`, which is created if necessary. A file is replaced when the new one
/// is whole. Directories stay writable for their owner, and do not keep their times.
///
/// # Errors
/// The archive is cut or damaged, has a device or a pipe, leads through a link, or something cannot be written.
pub fn unpack(from: &mut dyn Read, top: &File, path: &Path, owners: Owners) -> io::Result<()> {
    let dir = make_dirs(top, &path_components(path).map_err(at(path))?, owners).map_err(at(path))?;
    let allowed = Cell::new(0);
    let mut archive = tar::Archive::new(Strict { from, allowed: &allowed });
    let mut entries = archive.entries()?;
    loop {
        // The library holds long names and attributes in memory.
        allowed.set(HEADER_BYTES);
        let Some(mut entry) = entries.next().transpose()? else { return Ok(()) };
        allowed.set(u64::MAX);
        let path = entry.path()?.into_owned();
        unpack_entry(&mut entry, &dir, &path, owners).map_err(at(&path))?;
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

/// The user and the group that an unpacked file gets. With `None` it keeps that of this process.
#[derive(Clone, Copy)]
struct Owner {
    user: Option<Uid>,
    group: Option<Gid>,
}

impl Owner {
    const CALLER: Self = Self { user: None, group: None };

    fn of_dir(dir: &File) -> io::Result<Self> {
        let metadata = dir.metadata()?;
        Ok(Self { user: Some(Uid::from_raw(metadata.uid())), group: Some(Gid::from_raw(metadata.gid())) })
    }

    fn in_header(header: &Header) -> io::Result<Self> {
        let user = Uid::from_raw(owner_id(header.uid()?)?);
        let group = Gid::from_raw(owner_id(header.gid()?)?);
        Ok(Self { user: Some(user), group: Some(group) })
    }
}

/// Checks the id of a user or group. The highest one means "no change" to the kernel.
fn owner_id(id: u64) -> io::Result<u32> {
    match u32::try_from(id) {
        Ok(id) if id != u32::MAX => Ok(id),
        _ => Err(io::Error::other("invalid owner ID")),
    }
}

fn make_dirs(top: &File, names: &[&OsStr], owners: Owners) -> io::Result<File> {
    let mut dir = top.try_clone()?;
    for name in names {
        match fs::mkdirat(&dir, *name, Mode::from_raw_mode(0o755)) {
            Ok(()) if owners != Owners::Caller => {
                let owner = Owner::of_dir(&dir)?;
                fs::chownat(&dir, *name, owner.user, owner.group, AtFlags::SYMLINK_NOFOLLOW)?;
            }
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        dir = open_dir(&dir, name)?;
    }
    Ok(dir)
}

/// Unpacks one entry to `path` in `top`.
fn unpack_entry(entry: &mut Entry<'_, impl Read>, top: &File, path: &Path, owners: Owners) -> io::Result<()> {
    let header = entry.header().clone();
    let names = path_components(path)?;
    let Some((name, parents)) = names.split_last() else { return Ok(()) };
    if header.entry_type().is_pax_global_extensions() {
        return Ok(());
    }

    // The setuid and setgid bits are kept only together with the archive's owners.
    let (owner, mode_mask) = match owners {
        Owners::Caller => (Owner::CALLER, 0o1777),
        Owners::Directory => (Owner::of_dir(top)?, 0o1777),
        Owners::Archive => (Owner::in_header(&header)?, 0o7777),
    };
    let dir = make_dirs(top, parents, owners)?;
    let mode = header.mode()? & mode_mask;
    let target = entry.link_name()?.unwrap_or_default().into_owned();

    // Files and links are created under the name `PARTIAL`, and `replace` then renames them.
    match header.entry_type() {
        EntryType::Directory => {
            // The directory's owner always gets full access, so that its content can be unpacked.
            let new_dir = make_dirs(&dir, &[name], owners)?;
            set_owner_and_mode(&new_dir, owner, mode | 0o700)
        }
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => replace(&dir, name, || {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = File::from(fs::openat(&dir, PARTIAL, flags, Mode::from_raw_mode(0o600))?);
            write_sparse(entry, &file)?;
            set_owner_and_mode(&file, owner, mode)?;
            if let Some(time) = UNIX_EPOCH.checked_add(Duration::from_secs(header.mtime()?)) {
                file.set_modified(time)?;
            }
            Ok(())
        }),
        EntryType::Symlink => replace(&dir, name, || {
            fs::symlinkat(&target, &dir, PARTIAL)?;
            Ok(fs::chownat(&dir, PARTIAL, owner.user, owner.group, AtFlags::SYMLINK_NOFOLLOW)?)
        }),
        EntryType::Link => replace(&dir, name, || link_partial(top, &target, &dir)),
        _ => Err(io::Error::other("only files, directories and links are copied")),
    }
}

fn set_owner_and_mode(file: &File, owner: Owner, mode: u32) -> io::Result<()> {
    fs::fchown(file, owner.user, owner.group)?;
    file.set_permissions(Permissions::from_mode(mode))
}

/// Makes [`PARTIAL`] in `dir` a hard link to the file at `target` in `top`.
fn link_partial(top: &File, target: &Path, dir: &File) -> io::Result<()> {
    let names = path_components(target)?;
    let (target_name, above) = names.split_last().ok_or(io::ErrorKind::NotFound)?;
    let target_dir = descend(top, above)?;
    Ok(fs::linkat(target_dir, *target_name, dir, PARTIAL, AtFlags::empty())?)
}

/// Gives `name` to what `make` creates as [`PARTIAL`].
fn replace(dir: &File, name: &OsStr, make: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let replaced = remove_partial(dir).and_then(|()| {
        make()?;
        Ok(fs::renameat(dir, PARTIAL, dir, name)?)
    });
    // The name remains after a failure, and after a rename onto another link to the same file.
    let removed = remove_partial(dir);
    replaced.and(removed)
}

fn remove_partial(dir: &File) -> io::Result<()> {
    match fs::unlinkat(dir, PARTIAL, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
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
