//! Passes the files of a volume to a new owner, once.
//!
//! The old owner is that of the top directory, which changes last. Two attributes of that directory, which apps cannot
//! see and which go into snapshots and backups, hold the owner that was last wanted and the one that files are passing
//! to. ext4 makes such changes durable in their order, so after a crash the next start goes on. No link is followed.

use super::volume_root::{Owner, Owners};
use rustix::{
    fs::{self, AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, XattrFlags},
    io::Errno,
};
use std::{fs::File, io, os::unix::fs::fchown};

/// Both fit in the inode, so they need no room in a full volume.
const LAST: &str = "trusted.holdfast.owner";
const NEXT: &str = "trusted.holdfast.next";
/// Each level of directories takes a descriptor. What lies deeper keeps its owner.
const DEPTH_MAX: usize = 256;

/// The place of an instance among those that write to a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The instance has the volume to itself.
    Only,
    /// The instance's mount is the first of a shared volume.
    First,
    /// Another mount of the shared volume came first, so this one takes only what belongs to root.
    Other,
}

/// The directory that an instance mounts, and who is to own it. Its functions fail if that cannot be read or written.
#[derive(Debug)]
pub struct Ownership {
    pub(super) dir: File,
    pub(super) owners: Owners,
    pub(super) wanted: Owner,
    /// The owner of the directory in the image, unless the manifest names an owner or a user.
    pub(super) of_image: Option<Owner>,
    pub(super) role: Role,
}

/// Notes that files are copied into a volume, so that they pass to its first owner. One that has had an owner keeps it.
pub fn mark_as_copied_into(top: &File) {
    let _has_an_owner = fs::fsetxattr(top, LAST, &[0; 8], XattrFlags::CREATE);
}

impl Ownership {
    /// Whether [`Self::settle`] would begin to pass files on. A change that was interrupted has had its snapshot.
    pub fn needs_snapshot(&self) -> io::Result<bool> {
        Ok(self.read(NEXT).is_none() && self.is_due()?)
    }

    /// Whether [`Self::settle`] has nothing to do.
    pub fn is_settled(&self) -> bool {
        self.read(NEXT).is_none() && self.read(LAST) == Some(self.wanted)
    }

    /// Finishes an interrupted change, and passes the files on if the wanted owner is another than last time.
    pub fn settle(&self) -> io::Result<()> {
        if let Some(next) = self.read(NEXT) {
            self.pass_to(next)?;
        }
        let is_due = self.is_due()?;
        if is_due {
            self.write(NEXT, self.wanted)?;
            self.pass_to(self.wanted)?;
        }
        // Without the record the instance can still start.
        if self.role == Role::Other && self.owners.declared.is_none() {
            if is_due {
                let _ = fs::fremovexattr(&self.dir, LAST);
            }
        } else if !self.is_settled() {
            let _ = self.write(LAST, self.wanted);
        }
        Ok(())
    }

    /// An entry point that runs as root may have chosen an owner itself. That one stays until the manifest names another.
    fn is_due(&self) -> io::Result<bool> {
        let last = self.read(LAST);
        let current = self.current()?;
        // A volume without a record keeps the owner that it has in the image, root too: the app works with that one.
        if self.role == Role::Only && last.is_none() && self.of_image == Some(current) {
            return Ok(false);
        }
        let follows_user = match self.role {
            Role::Only => last == Some(current) || self.owners.user.uid != 0,
            Role::First => last == Some(current),
            Role::Other => false,
        };
        // Root can write the files of any owner.
        let may_take = self.owners.declared.is_some()
            || (self.wanted.uid != 0 && (current == Owner::ROOT || follows_user));
        // The images of a shared volume may each give one user another group.
        let differs =
            if self.role == Role::Only { current != self.wanted } else { current.uid != self.wanted.uid };
        let is_new = last != Some(self.wanted) && differs;
        // The first two entries are `.` and `..`.
        Ok(may_take && is_new && Dir::read_from(&self.dir)?.nth(2).is_some())
    }

    fn pass_to(&self, to: Owner) -> io::Result<()> {
        let from = self.current()?;
        if from != to {
            pass_below(&self.dir, from, to)?;
            fchown(&self.dir, Some(to.uid), Some(to.gid))?;
        }
        self.write(LAST, to)?;
        Ok(fs::fremovexattr(&self.dir, NEXT)?)
    }

    fn current(&self) -> io::Result<Owner> {
        self.dir.metadata().map(|metadata| Owner::of(&metadata))
    }

    fn read(&self, name: &str) -> Option<Owner> {
        let mut value = [0_u8; 8];
        fs::fgetxattr(&self.dir, name, &mut value).ok().filter(|length| *length == 8)?;
        let both = u64::from_le_bytes(value);
        Some(Owner { uid: (both >> 32) as u32, gid: both as u32 })
    }

    fn write(&self, name: &str, Owner { uid, gid }: Owner) -> io::Result<()> {
        let both = (u64::from(uid) << 32) | u64::from(gid);
        Ok(fs::fsetxattr(&self.dir, name, &both.to_le_bytes(), XattrFlags::empty())?)
    }
}

/// Changes the owner of everything below `top` that belongs to the user of `from` to the user of `to`. The group changes
/// too if it was the group of `from`.
fn pass_below(top: &File, from: Owner, to: Owner) -> io::Result<()> {
    let mut dir_stack = vec![Dir::read_from(top)?];
    while let Some(dir) = dir_stack.last_mut() {
        let Some(entry) = dir.read().transpose()? else {
            dir_stack.pop();
            continue;
        };
        if matches!(entry.file_name().to_bytes(), b"." | b"..") {
            continue;
        }

        // Open the entry before inspecting it, because other instances may rename files in a shared volume meanwhile.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = match fs::openat(dir.fd()?, entry.file_name(), flags, Mode::empty()) {
            Err(Errno::NOENT) => continue,
            file => file?,
        };

        let stat = fs::fstat(&file)?;
        if stat.st_uid == from.uid {
            let new_group = if stat.st_gid == from.gid { Some(Gid::from_raw(to.gid)) } else { None };
            let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW;
            fs::chownat(&file, c"", Some(Uid::from_raw(to.uid)), new_group, flags)?;
        }

        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory && dir_stack.len() < DEPTH_MAX {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            let subdir = fs::openat(&file, c".", flags, Mode::empty())?;
            dir_stack.push(Dir::new(subdir)?);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, lchown, symlink};

    /// A volume of user 5 with a file of user 9, and a link to a directory of user 5 outside of it.
    struct Fixture(tempfile::TempDir);

    impl Fixture {
        fn new() -> Self {
            let fixture = Self(tempfile::tempdir().expect("a directory"));
            let at = |path: &str| fixture.0.path().join(path);
            for dir in ["data/deep", "outside/file"] {
                std::fs::create_dir_all(at(dir)).expect("made");
            }
            for file in ["data/deep/own", "data/foreign"] {
                std::fs::write(at(file), "").expect("written");
            }
            symlink(at("outside"), at("data/link")).expect("a link");
            for path in ["data", "data/deep", "data/deep/own", "data/link", "outside", "outside/file"] {
                fixture.chown(path, 5);
            }
            fixture.chown("data/foreign", 9);
            fixture
        }

        fn chown(&self, path: &str, id: u32) {
            lchown(self.0.path().join(path), Some(id), Some(id)).expect("the test runs as root");
        }

        fn of(&self, id: u32, role: Role) -> Ownership {
            let dir = File::open(self.0.path().join("data")).expect("opened");
            let owners = Owners { declared: None, user: Owner { uid: id, gid: id }, is_user_declared: false };
            Ownership { dir, owners, wanted: Owner { uid: id, gid: id }, of_image: None, role }
        }

        fn users(&self) -> [u32; 6] {
            ["data", "data/deep/own", "data/link", "data/foreign", "outside", "outside/file"]
                .map(|path| std::fs::symlink_metadata(self.0.path().join(path)).expect("it exists").uid())
        }
    }

    #[test]
    fn only_files_of_the_old_owner_pass_and_only_once() {
        let fixture = Fixture::new();
        let new = fixture.of(7, Role::Only);
        assert!(new.needs_snapshot().expect("read"));
        new.settle().expect("passed");
        assert_eq!(fixture.users(), [7, 7, 7, 9, 5, 5]);
        fixture.chown("data", 9);
        assert!(new.is_settled() && !new.needs_snapshot().expect("read"));
        new.settle().and_then(|()| fixture.of(0, Role::Only).settle()).expect("nothing to do");
        assert_eq!(fixture.users(), [9, 7, 7, 9, 5, 5]);
    }

    #[test]
    fn owner_that_an_entry_point_chose_outlasts_a_new_image() {
        for (first, owner) in [(5, 7), (6, 5)] {
            let fixture = Fixture::new();
            for of_image in [first, 7] {
                let as_root =
                    Ownership { wanted: Owner { uid: of_image, gid: of_image }, ..fixture.of(0, Role::Only) };
                as_root.settle().expect("settled");
            }
            assert_eq!(fixture.users()[..2], [owner, owner]);
        }
    }

    #[test]
    fn mounts_that_differ_only_in_the_group_pass_nothing() {
        let fixture = Fixture::new();
        let mut other = fixture.of(5, Role::Other);
        other.owners.declared = Some(Owner { uid: 5, gid: 0 });
        other.wanted = Owner { uid: 5, gid: 0 };
        assert!(!other.needs_snapshot().expect("read"));
    }

    #[test]
    fn interrupted_change_is_finished_or_undone() {
        for next in [7, 5] {
            let fixture = Fixture::new();
            let old = fixture.of(5, Role::Only);
            old.settle().and_then(|()| old.write(NEXT, Owner { uid: 7, gid: 7 })).expect("begun");
            fixture.chown("data/link", 7);
            let ownership = fixture.of(next, Role::Only);
            assert!(!ownership.is_settled() && !ownership.needs_snapshot().expect("read"));
            ownership.settle().expect("passed");
            assert_eq!(fixture.users(), [next, next, next, 9, 5, 5]);
        }
    }

    #[test]
    fn shared_volume_follows_only_its_first_mount() {
        let fixture = Fixture::new();
        for (user, role, owner) in [(5, Role::First, 5), (6, Role::Other, 5), (7, Role::First, 7)] {
            fixture.of(user, role).settle().expect("settled");
            assert_eq!(fixture.users()[1], owner);
        }
    }
}
