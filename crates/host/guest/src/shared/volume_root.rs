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

/// What the top directory of a volume needs before the program starts.
enum Change {
    /// It is empty, and is filled for this owner.
    Fill(Owner),
    /// It has content, and gets this owner.
    SetOwner(Owner),
}

/// Returns a message for users about an error of the volume at this path.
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
        if self.owners.is_user_declared {
            return Ok(None);
        }
        let Some(dir) = self.content_path() else { return Ok(None) };
        Ok(Some(Owner::of(&fs::metadata(dir)?)))
    }

    /// Decides who is to own the files in a directory of the volume.
    pub fn ownership(&self, dir: File, role: Role) -> io::Result<Ownership> {
        let wanted = self.owners.declared.unwrap_or(self.usual_owner()?);
        let owner_in_image = self.owner_in_image()?;
        let of_image = if self.owners.declared.is_none() { owner_in_image } else { None };
        Ok(Ownership { dir, owners: self.owners, wanted, of_image, role })
    }

    /// Decides who is to own all files of a volume that the instance has to itself.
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
            Some(Change::Fill(owner)) => {
                self.fill(owner)?;
                self.exclusive_ownership()?.settle()
            }
            Some(Change::SetOwner(Owner { uid, gid })) => lchown(self.dir, Some(uid), Some(gid)),
        }
    }

    fn change(&self) -> io::Result<Option<Change>> {
        let metadata = fs::symlink_metadata(self.dir)?;
        if !metadata.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }

        let current = Owner::of(&metadata);
        let usual = self.usual_owner()?;
        let is_empty = fs::read_dir(self.dir)?.next().is_none();
        let owner = match self.owners.declared {
            Some(declared) => declared,
            None if is_empty || current == Owner::ROOT => usual,
            None => current,
        };

        if is_empty {
            Ok(Some(Change::Fill(owner)))
        } else if owner != current {
            Ok(Some(Change::SetOwner(owner)))
        } else {
            Ok(None)
        }
    }

    fn fill(&self, owner: Owner) -> io::Result<()> {
        let new = self.dir.with_file_name(UNFINISHED);
        if new.exists() {
            fs::remove_dir_all(&new)?;
        }
        let filled = self.fill_and_rename(&new, owner);
        if filled.is_err() {
            let _retried_next_time = fs::remove_dir_all(&new);
        }
        filled
    }

    /// Makes the directory `new` with the first content of the volume, and durably puts it in the place of the empty one.
    fn fill_and_rename(&self, new: &Path, owner: Owner) -> io::Result<()> {
        fs::create_dir(new)?;
        fs::set_permissions(new, Permissions::from_mode(0o755))?;
        let content = self.content_path();
        if let Some(seed) = &self.seed {
            seed.write(new, owner)?;
            // An image may open its directory to the user that its entry point switches to.
            if let Some(content) = content {
                fs::set_permissions(new, fs::metadata(content)?.permissions())?;
            }
        } else if let Some(content) = content {
            copy_tree(&content, new)?;
        }
        lchown(new, Some(owner.uid), Some(owner.gid))?;

        let parent = File::open(new.parent().expect("it is in the volume's file system"))?;
        rustix::fs::syncfs(&parent)?;
        // This fails unless the directory is still empty.
        fs::rename(new, self.dir)?;
        parent.sync_all()
    }
}

/// Copies the content and the attributes of a read-only directory into an empty one. Links are copied as
/// links. Devices, pipes and sockets are left out.
pub fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let mut pending = vec![(from.to_owned(), to.to_owned())];
    // This maps each inode with several hard links to its first copy.
    let mut linked: HashMap<(u64, u64), PathBuf> = HashMap::new();
    while let Some((from, to)) = pending.pop() {
        for entry in fs::read_dir(&from)? {
            let entry = entry?;
            // `metadata` does not follow symbolic links.
            let metadata = entry.metadata()?;
            let inode = (metadata.dev(), metadata.ino());
            let target = to.join(entry.file_name());
            if metadata.is_dir() {
                fs::create_dir(&target)?;
                pending.push((entry.path(), target));
            } else if metadata.is_symlink() {
                symlink(fs::read_link(entry.path())?, &target)?;
                copy_attributes(&metadata, &target)?;
            } else if let Some(first) = linked.get(&inode) {
                fs::hard_link(first, &target)?;
            } else if metadata.is_file() {
                io::copy(&mut File::open(entry.path())?, &mut File::create_new(&target)?)?;
                copy_attributes(&metadata, &target)?;
                if metadata.nlink() > 1 {
                    linked.insert(inode, target);
                }
            }
        }
        copy_attributes(&fs::metadata(&from)?, &to)?;
    }
    Ok(())
}

fn copy_attributes(source: &Metadata, to: &Path) -> io::Result<()> {
    lchown(to, Some(source.uid()), Some(source.gid()))?;
    if !source.is_symlink() {
        fs::set_permissions(to, Permissions::from_mode(source.mode() & 0o7777))?;
    }
    let time = Timespec { tv_sec: source.mtime(), tv_nsec: source.mtime_nsec() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
