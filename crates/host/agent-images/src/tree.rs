//! The file tree of a layer that is being unpacked over the layers below it.
//!
//! The layer gets its own directory, in the format of overlay mounts: a character device 0/0 deletes an entry of lower
//! layers, and an attribute makes a directory opaque, which hides all entries of lower layers in it.
//!
//! - No path leads outside the image: each part is opened relative to the descriptor of its directory, without following
//!   links. Symbolic links are resolved here, relative to the image's root.
//! - The layers below are never changed: other images share them. Files that this layer changes are copied first.

use crate::{decompress::Budget, error::PullError};
use rustix::{
    fd::{AsFd, BorrowedFd, OwnedFd},
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    ffi::CString,
    path::Path,
    rc::Rc,
};

/// Directories inside one another in an image.
pub(crate) const IMAGE_DEPTH: usize = 256;
/// A path or a link in a layer.
pub(crate) const IMAGE_PATH: usize = 4096;

/// The tree of a layer.
pub struct Tree {
    root: Dir,
    /// The directory that was used last: most members of an archive are in the same directory as the one before.
    recent: RefCell<Option<(Vec<u8>, OpenDir)>>,
    /// Whether the layer hides all layers below it.
    is_opaque: Cell<bool>,
    /// Whether there are whiteouts of single entries.
    has_whiteouts: Cell<bool>,
    /// Whether there are opaque directories.
    has_opaque_dirs: Cell<bool>,
}

/// A directory in this layer and in the layers below, if it exists there.
#[derive(Clone)]
struct Dir {
    own: Option<Rc<OwnedFd>>,
    below: Option<Rc<OwnedFd>>,
}

/// A directory that exists in this layer.
#[derive(Clone)]
struct OpenDir {
    own: Rc<OwnedFd>,
    below: Option<Rc<OwnedFd>>,
    depth: usize,
}

/// An entry of a directory. It need not exist yet.
pub struct Entry {
    pub dir: Rc<OwnedFd>,
    pub name: CString,
    /// This directory in the layers below.
    below: Option<Rc<OwnedFd>>,
    depth: usize,
}

/// The owner, mode and modification time of a file.
#[derive(Clone, Copy, Debug)]
pub struct Attributes {
    pub uid: u32,
    pub gid: u32,
    pub(crate) mode: u32,
    pub(crate) modified: Timespec,
}

impl Attributes {
    fn of(stat: &Stat) -> Self {
        let modified = Timespec { tv_sec: stat.st_mtime as _, tv_nsec: stat.st_mtime_nsec as _ };
        Self { uid: stat.st_uid, gid: stat.st_gid, mode: stat.st_mode & 0o7777, modified }
    }

    /// Sets them for an open file.
    pub fn set(self, file: impl AsFd) -> Result<(), PullError> {
        let file = file.as_fd();
        // The owner first: changing it removes the set-user-id bit.
        fs::fchown(file, Some(Uid::from_raw(self.uid)), Some(Gid::from_raw(self.gid)))?;
        fs::fchmod(file, Mode::from_raw_mode(self.mode))?;
        Ok(fs::futimens(file, &Timestamps { last_access: self.modified, last_modification: self.modified })?)
    }

    /// Sets the owner of an entry that cannot be opened, such as a symbolic link.
    pub fn set_owner(self, entry: &Entry) -> Result<(), PullError> {
        let uid = Uid::from_raw(self.uid);
        let gid = Gid::from_raw(self.gid);
        Ok(fs::chownat(&entry.dir, &entry.name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Sets owner and mode of a pipe, which would block if it were opened.
    pub fn set_pipe(self, entry: &Entry) -> Result<(), PullError> {
        self.set_owner(entry)?;
        Ok(fs::chmodat(&entry.dir, &entry.name, Mode::from_raw_mode(self.mode), AtFlags::empty())?)
    }
}

/// The maximum of links in a path, as in the kernel.
const LINKS: usize = 40;

const OPAQUE: &std::ffi::CStr = c"trusted.overlay.opaque";

const HANDLE: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Splits and validates the path of a member. The root has no parts.
pub fn parts(path: &[u8]) -> Result<Vec<&[u8]>, PullError> {
    if path.len() > IMAGE_PATH {
        return Err(PullError::Image(format!("a path has more than {} bytes", IMAGE_PATH)));
    }
    let parts: Vec<&[u8]> =
        path.split(|byte| *byte == b'/').filter(|part| !part.is_empty() && *part != b".").collect();
    for part in &parts {
        if *part == b".." {
            return Err(PullError::Image(format!(
                "the path {:?} would leave the image's root",
                escaped(path)
            )));
        }
        if part.contains(&0) || part.len() > 255 {
            return Err(PullError::Image(format!("the path {:?} has an invalid file name", escaped(path))));
        }
    }
    Ok(parts)
}

/// A path from an archive, as error messages show it.
pub fn escaped(path: &[u8]) -> String {
    String::from_utf8_lossy(path).escape_debug().to_string()
}

impl Tree {
    /// Unpacks into the empty directory `own`. `below`: the combined tree of the layers below.
    pub fn open(own: &Path, below: Option<OwnedFd>) -> Result<Self, PullError> {
        let own = fs::open(own, HANDLE, Mode::empty())?;
        if let Some(below) = &below {
            Attributes::of(&fs::fstat(below)?).set(&own)?;
        }
        Ok(Self {
            root: Dir { own: Some(Rc::new(own)), below: below.map(Rc::new) },
            recent: RefCell::default(),
            is_opaque: Cell::new(false),
            has_whiteouts: Cell::new(false),
            has_opaque_dirs: Cell::new(false),
        })
    }

    pub fn root(&self) -> BorrowedFd<'_> {
        self.root.own.as_ref().expect("the layer has a root").as_fd()
    }

    fn root_dir(&self) -> Dir {
        let below = if self.is_opaque.get() { None } else { self.root.below.clone() };
        Dir { own: self.root.own.clone(), below }
    }

    /// The entry of a member. Creates missing directories in its path.
    pub fn entry(&self, parts: &[&[u8]], budget: &mut Budget) -> Result<Entry, PullError> {
        let (name, dirs) = parts.split_last().expect("the root is not an entry");
        let OpenDir { own, below, depth } = self.make(dirs, budget)?;
        Ok(Entry { dir: own, name: c_name(name), below, depth })
    }

    /// The entry of an existing file, which is copied if it is in a lower layer. `None` if it does not exist or is a
    /// directory.
    pub fn file_entry(&self, parts: &[&[u8]], budget: &mut Budget) -> Result<Option<Entry>, PullError> {
        let Some((name, dirs)) = parts.split_last() else { return Ok(None) };
        let Some((dir, _)) = self.walk(dirs, None)? else { return Ok(None) };
        let name = c_name(name);
        match (entry_type(dir.own.as_deref(), &name)?, entry_type(dir.below.as_deref(), &name)?) {
            (Some(FileType::Directory | FileType::CharacterDevice), _) | (None, None) => return Ok(None),
            (Some(_), _) => {}
            (None, Some(FileType::Directory)) => return Ok(None),
            (None, Some(_)) => {
                let entry = self.entry(parts, budget)?;
                copy(entry.below.as_deref().expect("it exists there"), &entry, budget)?;
                return Ok(Some(entry));
            }
        }
        self.entry(parts, budget).map(Some)
    }

    /// Creates an entry. An existing one in this layer is deleted first.
    pub fn replace<T>(&self, entry: &Entry, make: impl Fn() -> Result<T, Errno>) -> Result<T, PullError> {
        match make() {
            Err(Errno::EXIST) => {
                self.recent.take();
                remove(&entry.dir, &entry.name)?;
                Ok(make()?)
            }
            made => Ok(made?),
        }
    }

    /// Creates a directory, if it does not exist. If this layer has a file or a whiteout there, that is replaced, and the
    /// directory hides the one of lower layers.
    pub fn directory(&self, entry: &Entry) -> Result<(), PullError> {
        check_depth(entry.depth + 1)?;
        match entry_type(Some(&entry.dir), &entry.name)? {
            Some(FileType::Directory) => Ok(()),
            None => Ok(fs::mkdirat(&entry.dir, &entry.name, Mode::RWXU)?),
            Some(_) => {
                self.replace(entry, || fs::mkdirat(&entry.dir, &entry.name, Mode::RWXU))?;
                self.hide_below(entry)
            }
        }
    }

    /// Deletes an entry of lower layers. An entry of this layer stays.
    pub fn remove(&self, dirs: &[&[u8]], name: &[u8], budget: &mut Budget) -> Result<(), PullError> {
        let Some((dir, _)) = self.walk(dirs, None)? else { return Ok(()) };
        let name = c_name(name);
        // A whiteout without an entry below would be visible as a device.
        if entry_type(dir.below.as_deref(), &name)?.is_none() {
            return Ok(());
        }
        match entry_type(dir.own.as_deref(), &name)? {
            Some(FileType::Directory) => {
                let OpenDir { own, below, depth } = self.make(dirs, budget)?;
                self.hide_below(&Entry { dir: own, name, below, depth })
            }
            Some(_) => Ok(()),
            None => {
                let dir = self.make(dirs, budget)?;
                self.has_whiteouts.set(true);
                Ok(fs::mknodat(&dir.own, &name, FileType::CharacterDevice, Mode::empty(), 0)?)
            }
        }
    }

    /// Deletes all entries of lower layers in a directory. Entries of this layer stay.
    ///
    /// If the path is a symbolic link in a lower layer, the link is replaced, not followed.
    pub fn hide_lower_entries(&self, dirs: &[&[u8]], budget: &mut Budget) -> Result<(), PullError> {
        let Some((name, above)) = dirs.split_last() else {
            self.is_opaque.set(true);
            self.has_opaque_dirs.set(true);
            self.recent.take();
            return Ok(());
        };
        let Some((dir, _)) = self.walk(above, None)? else { return Ok(()) };
        let name = c_name(name);
        match (entry_type(dir.own.as_deref(), &name)?, entry_type(dir.below.as_deref(), &name)?) {
            (Some(FileType::Directory) | None, Some(FileType::Directory)) => {
                self.make(dirs, budget)?;
                self.hide_below(&self.entry(dirs, budget)?)
            }
            (None, Some(_)) => {
                let entry = self.entry(dirs, budget)?;
                check_depth(entry.depth + 1)?;
                make_dir(&entry.dir, &entry.name, None).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Makes a directory of this layer opaque.
    fn hide_below(&self, entry: &Entry) -> Result<(), PullError> {
        self.recent.take();
        if entry_type(entry.below.as_deref(), &entry.name)? == Some(FileType::Directory) {
            self.has_opaque_dirs.set(true);
            let dir = fs::openat(&entry.dir, &entry.name, HANDLE, Mode::empty())?;
            fs::fsetxattr(dir, OPAQUE, b"y", XattrFlags::empty())?;
        }
        Ok(())
    }

    /// Completes the layer. Returns whether it hides all layers below it.
    pub fn finish(self) -> Result<bool, PullError> {
        // A whiteout in a directory that became opaque later would be visible as a device.
        if self.has_whiteouts.get() && self.has_opaque_dirs.get() {
            clean(fs::openat(self.root(), c".", HANDLE, Mode::empty())?, !self.is_opaque.get())?;
        }
        Ok(self.is_opaque.get())
    }

    /// Opens a directory of this layer, and creates it if it is missing.
    fn make(&self, dirs: &[&[u8]], budget: &mut Budget) -> Result<OpenDir, PullError> {
        let path = dirs.join(&b'/');
        if let Some((known, dir)) = &*self.recent.borrow()
            && *known == path
        {
            return Ok(dir.clone());
        }
        let (dir, depth) = self.walk(dirs, Some(budget))?.expect("missing directories are created");
        let dir = OpenDir { own: dir.own.expect("it was created"), below: dir.below, depth };
        self.recent.replace(Some((path, dir.clone())));
        Ok(dir)
    }

    /// Opens the directory whose path has the components `dirs`, and returns it with its depth below the root.
    /// Symbolic links are followed, but never out of the root.
    ///
    /// With a `budget`, missing directories are created, even the target of a dangling link. Without a budget, a
    /// missing directory gives `None`.
    fn walk(
        &self,
        dirs: &[&[u8]],
        mut budget: Option<&mut Budget>,
    ) -> Result<Option<(Dir, usize)>, PullError> {
        let mut remaining: VecDeque<Vec<u8>> = dirs.iter().map(|part| part.to_vec()).collect();
        // The stack has the root first and the current directory last.
        let mut stack = vec![self.root_dir()];
        let mut followed_links = 0;

        while let Some(part) = remaining.pop_front() {
            if part.is_empty() || part == b"." {
                continue;
            }
            if part == b".." {
                if stack.len() > 1 {
                    stack.pop();
                }
                continue;
            }

            let current = stack.last().expect("the root is never removed");
            let name = c_name(&part);
            let may_create = budget.is_some();
            // The first two arms go on to create the directory below. The other arms continue the loop or fail.
            let in_lower_layers = match current.enter(&name)? {
                // Only lower layers have this directory.
                Lookup::Dir(Dir { own: None, below }) if may_create => below,
                // No layer has this directory.
                Lookup::Nothing => None,
                Lookup::Dir(next) => {
                    stack.push(next);
                    continue;
                }
                Lookup::Link(target) => {
                    followed_links += 1;
                    let is_link_chain_too_long = followed_links > LINKS || remaining.len() > IMAGE_PATH;
                    if is_link_chain_too_long {
                        return Err(not_a_directory(&part));
                    }

                    // Continue with the components of the link's target. An absolute target starts at the root.
                    if target.starts_with(b"/") {
                        stack.truncate(1);
                    }
                    for target_part in target.split(|byte| *byte == b'/').rev() {
                        remaining.push_front(target_part.to_vec());
                    }
                    continue;
                }
                Lookup::Other => return Err(not_a_directory(&part)),
            };

            // This layer lacks the directory, so create it.
            let Some(budget) = budget.as_deref_mut() else { return Ok(None) };
            check_depth(stack.len())?;
            budget.count_entry()?;
            let parent = current.own.as_deref().expect("its parents were created");
            let created = make_dir(parent, &name, in_lower_layers.as_deref())?;
            stack.push(Dir { own: Some(Rc::new(created)), below: in_lower_layers });
        }

        let depth = stack.len() - 1;
        Ok(stack.pop().map(|dir| (dir, depth)))
    }
}

/// The type of an entry, as seen through all layers.
enum Lookup {
    Dir(Dir),
    Link(Vec<u8>),
    Other,
    Nothing,
}

impl Dir {
    /// Looks up a name. An entry of this layer hides one of lower layers, unless both are directories.
    fn enter(&self, name: &CString) -> Result<Lookup, PullError> {
        let type_below = entry_type(self.below.as_deref(), name)?;
        let own_type = entry_type(self.own.as_deref(), name)?;

        if let (Some(own), Some(own_type)) = (&self.own, own_type) {
            return Ok(match own_type {
                FileType::Directory => {
                    let child = open_dir(own, name)?;
                    let below = match (&self.below, type_below) {
                        (Some(below), Some(FileType::Directory)) if !is_opaque(&child)? => {
                            Some(open_dir(below, name)?)
                        }
                        _ => None,
                    };
                    Lookup::Dir(Dir { own: Some(child), below })
                }
                FileType::Symlink => Lookup::Link(read_link(own, name)?),
                // A character device is a whiteout, the mark of a deleted entry. Real devices are never unpacked.
                FileType::CharacterDevice => Lookup::Nothing,
                _ => Lookup::Other,
            });
        }

        // This layer has no such entry, so the lower layers decide.
        let (Some(below), Some(type_below)) = (&self.below, type_below) else { return Ok(Lookup::Nothing) };
        Ok(match type_below {
            FileType::Directory => Lookup::Dir(Dir { own: None, below: Some(open_dir(below, name)?) }),
            FileType::Symlink => Lookup::Link(read_link(below, name)?),
            _ => Lookup::Other,
        })
    }
}

fn open_dir(parent: &OwnedFd, name: &CString) -> Result<Rc<OwnedFd>, Errno> {
    fs::openat(parent, name, HANDLE, Mode::empty()).map(Rc::new)
}

fn read_link(parent: &OwnedFd, name: &CString) -> Result<Vec<u8>, Errno> {
    fs::readlinkat(parent, name, Vec::new()).map(CString::into_bytes)
}

/// Creates a directory, with the attributes of the one in lower layers if there is one. If that was deleted by a
/// whiteout, the new directory is opaque.
fn make_dir(dir: &OwnedFd, name: &CString, below: Option<&OwnedFd>) -> Result<OwnedFd, PullError> {
    let was_removed = match fs::mkdirat(dir, name, Mode::RWXU) {
        Err(Errno::EXIST) => {
            fs::unlinkat(dir, name, AtFlags::empty())?;
            fs::mkdirat(dir, name, Mode::RWXU)?;
            true
        }
        made => {
            made?;
            false
        }
    };
    let made = fs::openat(dir, name, HANDLE, Mode::empty())?;
    match below {
        Some(below) => Attributes::of(&fs::fstat(below)?).set(&made)?,
        None => fs::fchmod(&made, Mode::from_raw_mode(0o755))?,
    }
    if was_removed {
        fs::fsetxattr(&made, OPAQUE, b"y", XattrFlags::empty())?;
    }
    Ok(made)
}

/// Copies a file, link or pipe from a lower layer.
fn copy(from: &OwnedFd, to: &Entry, budget: &mut Budget) -> Result<(), PullError> {
    let dir = &to.dir;
    let name = &to.name;
    let stat = fs::statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
    budget.count_entry()?;
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::Symlink => {
            fs::symlinkat(&fs::readlinkat(from, name, Vec::new())?, dir, name)?;
            Attributes::of(&stat).set_owner(to)
        }
        FileType::RegularFile => {
            budget.copy(u64::try_from(stat.st_size).unwrap_or(u64::MAX))?;
            let read = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let mut source = std::fs::File::from(fs::openat(from, name, read, Mode::empty())?);
            let write = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let mut made = std::fs::File::from(fs::openat(dir, name, write, Mode::RUSR | Mode::WUSR)?);
            std::io::copy(&mut source, &mut made)?;
            Attributes::of(&stat).set(&made)
        }
        kind => {
            fs::mknodat(dir, name, kind, Mode::RUSR | Mode::WUSR, 0)?;
            Attributes::of(&stat).set_pipe(to)
        }
    }
}

fn is_opaque(dir: &OwnedFd) -> Result<bool, PullError> {
    match fs::fgetxattr(dir, OPAQUE, &mut [0u8; 1]) {
        Ok(_) => Ok(true),
        Err(Errno::NODATA) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Deletes whiteouts in directories without visible lower layers.
fn clean(dir: OwnedFd, sees_below: bool) -> Result<(), PullError> {
    for (name, kind) in entries(&dir)? {
        match kind {
            FileType::CharacterDevice if !sees_below => fs::unlinkat(&dir, &name, AtFlags::empty())?,
            FileType::Directory => {
                let next = fs::openat(&dir, &name, HANDLE, Mode::empty())?;
                let sees_below = sees_below && !is_opaque(&next)?;
                clean(next, sees_below)?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn entries(dir: &OwnedFd) -> Result<Vec<(CString, FileType)>, PullError> {
    let mut found = Vec::new();
    for entry in fs::Dir::read_from(dir)? {
        let name = entry?.file_name().to_owned();
        if name.as_bytes() != b"." && name.as_bytes() != b".." {
            let stat = fs::statat(dir, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            found.push((name, FileType::from_raw_mode(stat.st_mode)));
        }
    }
    Ok(found)
}

fn c_name(part: &[u8]) -> CString {
    CString::new(part).expect("a part of a path has no zero byte")
}

fn check_depth(depth: usize) -> Result<(), PullError> {
    if depth > IMAGE_DEPTH {
        return Err(PullError::Image(format!("its directories are nested deeper than {}", IMAGE_DEPTH)));
    }
    Ok(())
}

fn not_a_directory(path: &[u8]) -> PullError {
    PullError::Image(format!("a path contains {:?}, which is not a directory", String::from_utf8_lossy(path)))
}

/// The type of an entry, without following links; `None` if it does not exist.
fn entry_type(dir: Option<&OwnedFd>, name: &CString) -> Result<Option<FileType>, PullError> {
    let Some(dir) = dir else { return Ok(None) };
    match fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok(Some(FileType::from_raw_mode(stat.st_mode))),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Deletes an entry and everything below it. Does not follow links.
fn remove(dir: &OwnedFd, name: &CString) -> Result<(), PullError> {
    match fs::unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(()),
        Err(Errno::ISDIR) => {}
        Err(error) => return Err(error.into()),
    }
    let inner = fs::openat(dir, name, HANDLE, Mode::empty())?;
    entries(&inner)?.iter().try_for_each(|(name, _)| remove(&inner, name))?;
    Ok(fs::unlinkat(dir, name, AtFlags::REMOVEDIR)?)
}
