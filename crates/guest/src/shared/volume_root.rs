//! What the top directory of a volume is like when the program starts.
//!
//! As with Docker, an empty volume gets what the image has at its path, with owners and modes. That is copied beside
//! the volume's directory and takes its place by one rename, so a crash leaves the volume empty or filled. A volume
//! with content is never filled, and its mode is never changed: PostgreSQL sets 0700 once and insists on it.
//!
//! If the manifest has a folder at that path, the volume gets the files of the folder and none of the image.

use super::{
    ownership::{Ownership, Role},
    seed::Seed,
};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, Timespec, Timestamps};
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    fs::{self, File, Metadata, Permissions},
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{MetadataExt, PermissionsExt, lchown, symlink},
    },
    path::{Path, PathBuf},
};

/// The name under which the content of the image is copied, beside the volume's directory.
pub const UNFINISHED: &str = "data.new";

/// The user and the group of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

impl Owner {
    pub const ROOT: Self = Self { uid: 0, gid: 0 };

    pub fn of(file: &Metadata) -> Self {
        Self { uid: file.uid(), gid: file.gid() }
    }
}

/// The users and groups that may get a volume.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Owners {
    /// The owner in the manifest.
    pub declared: Option<Owner>,
    /// The user of the instance.
    pub user: Owner,
    /// Whether the manifest names that user. Then the owner of the image's directory is of no use.
    pub is_user_declared: bool,
}

/// The top directory of a volume. Its functions fail if the volume cannot be read or written.
#[derive(Debug)]
pub struct VolumeRoot<'a> {
    pub dir: &'a Path,
    /// The directory that the image has at its path.
    pub content: Option<OwnedFd>,
    /// What fills it instead of that directory.
    pub seed: Option<Seed>,
    /// Who gets it.
    pub owners: Owners,
}

/// A message for users about an error of the volume at this path.
pub fn explain(path: &str, error: &io::Error) -> String {
    let why = match error.kind() {
        io::ErrorKind::StorageFull => {
            "the image's files at that path do not fit in the volume; enlarge it with `holdfast volumes grow NAME --size SIZE`"
                .to_owned()
        }
        _ => format!("it cannot be prepared: {error}"),
    };
    format!("the volume at {path}: {why}")
}

impl VolumeRoot<'_> {
    pub fn content_path(&self) -> Option<PathBuf> {
        self.content.as_ref().map(|dir| PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())))
    }

    /// The owner of a new volume for which the manifest names none. A directory of root in the image does not count: the
    /// user could not write to it.
    pub fn usual_owner(&self) -> io::Result<Owner> {
        Ok(self.owner_in_image()?.filter(|owner| owner.uid != 0).unwrap_or(self.owners.user))
    }

    fn owner_in_image(&self) -> io::Result<Option<Owner>> {
        let dir =
            self.content_path().filter(|_| !self.owners.is_user_declared).map(fs::metadata).transpose()?;
        Ok(dir.map(|dir| Owner::of(&dir)))
    }

    /// Who is to own the files in a directory of it.
    pub fn ownership(&self, dir: File, role: Role) -> io::Result<Ownership> {
        let wanted = self.owners.declared.unwrap_or(self.usual_owner()?);
        let of_image = self.owner_in_image()?.filter(|_| self.owners.declared.is_none());
        Ok(Ownership { dir, owners: self.owners, wanted, of_image, role })
    }

    /// The same for all of it, if the instance has it to itself.
    pub fn exclusive_ownership(&self) -> io::Result<Ownership> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        self.ownership(rustix::fs::open(self.dir, flags, Mode::empty())?.into(), Role::Only)
    }

    /// Whether it needs no change.
    pub fn is_prepared(&self) -> io::Result<bool> {
        Ok(self.change()?.is_none() && self.exclusive_ownership()?.is_settled())
    }

    /// Fills it if it is empty, and gives it and its files their owner.
    pub fn prepare(&self) -> io::Result<()> {
        self.exclusive_ownership()?.settle()?;
        match self.change()? {
            None => Ok(()),
            Some((Owner { uid, gid }, true)) => {
                self.fill(self.content_path().as_deref(), uid, gid)?;
                self.exclusive_ownership()?.settle()
            }
            Some((Owner { uid, gid }, false)) => lchown(self.dir, Some(uid), Some(gid)),
        }
    }

    /// The owner that it is to get, and whether it is empty.
    fn change(&self) -> io::Result<Option<(Owner, bool)>> {
        let found = fs::symlink_metadata(self.dir)?;
        if !found.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let current = Owner::of(&found);
        let usual = self.usual_owner()?;
        let is_empty = fs::read_dir(self.dir)?.next().is_none();
        let owner =
            self.owners.declared.unwrap_or(if is_empty || current == Owner::ROOT { usual } else { current });
        Ok((is_empty || owner != current).then_some((owner, is_empty)))
    }

    fn fill(&self, content: Option<&Path>, uid: u32, gid: u32) -> io::Result<()> {
        let new = self.dir.with_file_name(UNFINISHED);
        if new.exists() {
            fs::remove_dir_all(&new)?;
        }
        let filled = || {
            fs::create_dir(&new)?;
            fs::set_permissions(&new, Permissions::from_mode(0o755))?;
            match (&self.seed, content) {
                (Some(seed), _) => seed.write(&new, Owner { uid, gid })?,
                (None, Some(content)) => copy_tree(content, &new)?,
                (None, None) => {}
            }
            // An image may open its directory to the user that its entry point switches to.
            if let (Some(_), Some(content)) = (&self.seed, content) {
                fs::set_permissions(&new, fs::metadata(content)?.permissions())?;
            }
            lchown(&new, Some(uid), Some(gid))?;
            let parent = File::open(new.parent().expect("it is in the volume's file system"))?;
            rustix::fs::syncfs(&parent)?;
            // This fails unless the directory is still empty.
            fs::rename(&new, self.dir)?;
            parent.sync_all()
        };
        filled().inspect_err(|_| {
            let _retried_next_time = fs::remove_dir_all(&new);
        })
    }
}

/// Copies the content and the attributes of a read-only directory into an empty one. Links are copied as
/// links. Devices, pipes and sockets are left out.
pub fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let mut pending = vec![(from.to_owned(), to.to_owned())];
    let mut linked: HashMap<(u64, u64), PathBuf> = HashMap::new();
    while let Some((from, to)) = pending.pop() {
        for entry in fs::read_dir(&from)? {
            let entry = entry?;
            // This does not follow links.
            let found = entry.metadata()?;
            let target = to.join(entry.file_name());
            if found.is_dir() {
                fs::create_dir(&target)?;
                pending.push((entry.path(), target));
            } else if found.is_symlink() {
                symlink(fs::read_link(entry.path())?, &target)?;
                copy_attributes(&found, &target)?;
            } else if let Some(first) = linked.get(&(found.dev(), found.ino())) {
                fs::hard_link(first, &target)?;
            } else if found.is_file() {
                io::copy(&mut File::open(entry.path())?, &mut File::create_new(&target)?)?;
                copy_attributes(&found, &target)?;
                if found.nlink() > 1 {
                    linked.insert((found.dev(), found.ino()), target);
                }
            }
        }
        copy_attributes(&fs::metadata(&from)?, &to)?;
    }
    Ok(())
}

fn copy_attributes(of: &Metadata, to: &Path) -> io::Result<()> {
    lchown(to, Some(of.uid()), Some(of.gid()))?;
    if !of.is_symlink() {
        fs::set_permissions(to, Permissions::from_mode(of.mode() & 0o7777))?;
    }
    let time = Timespec { tv_sec: of.mtime(), tv_nsec: of.mtime_nsec() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
