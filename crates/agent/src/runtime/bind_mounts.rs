//! Volumes in a container, and what their top directory is like when the program starts.
//!
//! As with Docker, an empty volume gets what the image has at its path, with owners and modes. That is copied beside
//! the volume's directory and takes its place by one rename, so a crash leaves the volume empty or filled. A volume
//! with content is never filled, and its mode is never changed: PostgreSQL sets 0700 once and insists on it.

pub(super) mod shared;

use super::{
    CONFIG_DIR, StartError, rootfs,
    user::{self, Identity},
};
use crate::secrets;
use holdfast_types::{
    plan::{InstanceSpec, Reason},
    volume::Mount,
};
use rustix::{
    fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, Timespec, Timestamps},
    io::Errno,
};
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
const UNFINISHED: &str = "data.new";
/// How often a path in the image is resolved.
const OPEN_ATTEMPTS: usize = 100;

/// Where the runtime mounts other things. The rest of its mounts are below these.
const OTHER_MOUNTS: [&str; 8] =
    ["/proc", "/dev", "/sys", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf", secrets::FILES, CONFIG_DIR];

/// A directory of the host, and where an instance has it.
#[derive(Clone, Debug)]
pub(crate) struct Bind {
    pub(crate) source: PathBuf,
    pub(crate) mount: Mount,
}

/// Whether an instance may change its volumes yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// It is their writer, or one of those that share them.
    Writer,
    /// Another one may have them.
    Waiting,
}

/// Prepares the volumes of an instance whose image is mounted at `root`, and returns those that are prepared. Blocks.
///
/// # Errors
/// The manifest does not fit the image, or a volume cannot be written.
pub(crate) fn prepare(
    binds: Vec<Bind>,
    access: Access,
    root: &Path,
    spec: &InstanceSpec,
    user: &Identity,
) -> Result<Vec<Bind>, StartError> {
    let mut prepared = Vec::new();
    let is_disjoint = access == Access::Writer || are_disjoint(&binds, root, spec);
    for bind in binds {
        let top = VolumeRoot::of(&bind, root, spec, user)?;
        if top.prepare(access).map_err(|error| unavailable(&bind.mount.path, &error))? && is_disjoint {
            prepared.push(bind);
        }
    }
    Ok(prepared)
}

/// Whether no mount of the container can lie in a volume. Otherwise the runtime, as root, would work in directories that
/// the volume's writer changes at the same time.
fn are_disjoint(binds: &[Bind], root: &Path, spec: &InstanceSpec) -> bool {
    let others = || OTHER_MOUNTS.iter().copied().chain(spec.tmpfs.keys().map(String::as_str));
    let is_plain = |path: &str| open_in(root, path, OFlags::empty(), ResolveFlags::NO_SYMLINKS).is_ok();
    binds.iter().map(|bind| &bind.mount.path).all(|path| {
        is_plain(path) && others().all(|other| is_plain(other) && !Path::new(other).starts_with(path))
    })
}

fn unavailable(path: &str, error: &io::Error) -> StartError {
    let why = match error.kind() {
        io::ErrorKind::StorageFull => {
            "the image's files at that path do not fit in the volume; enlarge it with `holdfast volumes grow`"
                .to_owned()
        }
        _ => format!("it cannot be prepared: {error}"),
    };
    StartError::new(Reason::VolumeUnavailable, &format!("the volume at {path}: {why}"))
}

/// Opens a path of the image, if it exists. Links cannot lead out of the image.
pub(super) fn open_in(
    root: &Path,
    path: &str,
    kind: OFlags,
    how: ResolveFlags,
) -> io::Result<Option<OwnedFd>> {
    let flags = OFlags::PATH | OFlags::CLOEXEC | kind;
    let root = rustix::fs::open(root, flags, Mode::empty())?;
    let open = || rustix::fs::openat2(&root, path, flags, Mode::empty(), how | ResolveFlags::IN_ROOT);
    // The kernel asks for a repetition if anything was renamed or mounted at the same time.
    let opened = (0..OPEN_ATTEMPTS).map(|_| open()).find(|opened| !matches!(opened, Err(Errno::AGAIN)));
    match opened.unwrap_or(Err(Errno::AGAIN)) {
        Err(Errno::NOENT) => Ok(None),
        opened => Ok(Some(opened?)),
    }
}

/// The top directory of a volume.
struct VolumeRoot<'a> {
    dir: &'a Path,
    /// The directory that the image has at its path.
    content: Option<OwnedFd>,
    /// The owner in the manifest.
    owner: Option<Identity>,
    /// The user of the instance.
    user: &'a Identity,
    /// Whether the manifest names that user. Then the owner of the image's directory is of no use.
    is_user_declared: bool,
}

impl<'a> VolumeRoot<'a> {
    /// Looks up the owner and the path of a volume in the image that is mounted at `root`.
    fn of(bind: &'a Bind, root: &Path, spec: &InstanceSpec, user: &'a Identity) -> Result<Self, StartError> {
        let path = &bind.mount.path;
        let invalid =
            |why: &str| StartError::new(Reason::ImageInvalid, &format!("the volume at {path}: {why}"));
        let owner = bind.mount.owner.as_ref().map(|owner| {
            user::resolve(root, owner).map_err(|_| {
                invalid(&format!("its owner {owner:?} is not a user or group of the image; use numbers"))
            })
        });
        let owner = owner.transpose()?;
        let content = open_in(root, path, OFlags::DIRECTORY, ResolveFlags::empty()).map_err(|error| {
            invalid(&format!("the path is not a directory in the image ({error}); choose another path"))
        })?;
        Ok(Self { dir: &bind.source, content, owner, user, is_user_declared: spec.user.is_some() })
    }

    fn content_path(&self) -> Option<PathBuf> {
        self.content.as_ref().map(|dir| PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())))
    }

    fn declared_owner(&self) -> Option<(u32, u32)> {
        self.owner.as_ref().map(|owner| (owner.uid, owner.gid))
    }

    /// The owner of a new volume for which the manifest names none.
    fn usual_owner(&self) -> io::Result<(u32, u32)> {
        let of_image =
            self.content_path().filter(|_| !self.is_user_declared).map(fs::metadata).transpose()?;
        Ok(of_image.map_or((self.user.uid, self.user.gid), |dir| (dir.uid(), dir.gid())))
    }

    /// Returns false if it needs a change that this instance may not make yet.
    fn prepare(&self, access: Access) -> io::Result<bool> {
        let found = fs::symlink_metadata(self.dir)?;
        if !found.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let (content, declared, usual) = (self.content_path(), self.declared_owner(), self.usual_owner()?);
        let current = (found.uid(), found.gid());
        let is_empty = fs::read_dir(self.dir)?.next().is_none();
        // Content that was copied in before the first start is in a directory of root.
        let (uid, gid) = declared.unwrap_or(if is_empty || current == (0, 0) { usual } else { current });
        if !is_empty && (uid, gid) == current {
            return Ok(true);
        }
        if access == Access::Waiting {
            return Ok(false);
        }
        if is_empty {
            self.fill(content.as_deref(), uid, gid)?
        } else {
            lchown(self.dir, Some(uid), Some(gid))?
        }
        Ok(true)
    }

    fn fill(&self, content: Option<&Path>, uid: u32, gid: u32) -> io::Result<()> {
        let new = self.dir.with_file_name(UNFINISHED);
        rootfs::remove_tree(&new)?;
        let filled = || {
            fs::create_dir(&new)?;
            fs::set_permissions(&new, Permissions::from_mode(0o755))?;
            content.map_or(Ok(()), |content| copy_tree(content, &new))?;
            lchown(&new, Some(uid), Some(gid))?;
            let parent = File::open(new.parent().expect("it is in the volume's file system"))?;
            rustix::fs::syncfs(&parent)?;
            // This fails unless the directory is still empty.
            fs::rename(&new, self.dir)?;
            parent.sync_all()
        };
        filled().inspect_err(|_| {
            let _retried_next_time = rootfs::remove_tree(&new);
        })
    }
}

/// Copies the content and the attributes of a read-only directory into an empty one. Links are copied as
/// links. Devices, pipes and sockets are left out.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let mut pending = vec![(from.to_owned(), to.to_owned())];
    let mut linked: HashMap<(u64, u64), PathBuf> = HashMap::new();
    while let Some((from, to)) = pending.pop() {
        for entry in fs::read_dir(&from)? {
            let entry = entry?;
            // This does not follow links.
            let (found, target) = (entry.metadata()?, to.join(entry.file_name()));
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

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::VolumeId;

    /// An image and an empty volume.
    pub(super) struct BindFixture(tempfile::TempDir);

    impl BindFixture {
        pub(super) fn new() -> Self {
            let fixture = Self(tempfile::tempdir().expect("a directory"));
            fixture.write("image/etc/passwd", "postgres:x:70:71::/:/bin/sh\n");
            fs::create_dir_all(fixture.at("volume/data")).expect("made");
            fixture
        }

        pub(super) fn at(&self, path: &str) -> PathBuf {
            self.0.path().join(path)
        }

        pub(super) fn write(&self, path: &str, text: &str) {
            fs::create_dir_all(self.at(path).parent().expect("a directory")).expect("made");
            fs::write(self.at(path), text).expect("written");
        }

        /// Whether the volume is prepared for an image whose user is 1000.
        fn prepare(&self, path: &str, owner: Option<&str>, access: Access) -> Result<bool, StartError> {
            let mount = Mount { owner: owner.map(Into::into), ..Mount::new(VolumeId::from_u128(1), path) };
            let binds = vec![Bind { source: self.at("volume/data"), mount }];
            let user = Identity { uid: 1000, gid: 1000, groups: Vec::new() };
            prepare(binds, access, &self.at("image"), &crate::fixtures::spec(1), &user)
                .map(|prepared| !prepared.is_empty())
        }

        pub(super) fn owner_and_mode(&self, path: &str) -> (u32, u32, u32) {
            let found = fs::symlink_metadata(self.at(path)).expect("it exists");
            (found.uid(), found.gid(), found.mode() & 0o7777)
        }

        pub(super) fn names(&self, path: &str) -> Vec<String> {
            holdfast_rt::Disk::list(&holdfast_rt::RealDisk, &self.at(path)).expect("listed")
        }
    }

    #[test]
    fn seeds_empty_volume_from_image_after_interrupted_copy() {
        let fixture = BindFixture::new();
        fixture.write("image/db/conf/main", "settings");
        fs::hard_link(fixture.at("image/db/conf/main"), fixture.at("image/db/same")).expect("linked");
        for (path, mode) in [("image/db", 0o700), ("image/db/conf/main", 0o640)] {
            lchown(fixture.at(path), Some(70), Some(71)).expect("the test runs as root");
            fs::set_permissions(fixture.at(path), Permissions::from_mode(mode)).expect("set");
        }
        fixture.write("volume/data.new/half", "of an earlier copy");
        assert_eq!(fixture.prepare("/db", None, Access::Waiting), Ok(false));
        assert!(fixture.names("volume/data").is_empty(), "only the writer changes a volume");
        assert_eq!(fixture.prepare("/db", None, Access::Writer), Ok(true));
        assert_eq!(fixture.names("volume"), ["data"]);
        assert_eq!(fixture.names("volume/data"), ["conf", "same"]);
        assert_eq!(fixture.owner_and_mode("volume/data"), (70, 71, 0o700));
        assert_eq!(fixture.owner_and_mode("volume/data/conf/main"), (70, 71, 0o640));
        assert_eq!(fs::read_to_string(fixture.at("volume/data/conf/main")).expect("read"), "settings");
        assert_eq!(fs::metadata(fixture.at("volume/data/same")).expect("it exists").nlink(), 2);
    }

    #[test]
    fn keeps_content_and_mode_and_chowns_only_if_declared() {
        let fixture = BindFixture::new();
        fixture.write("image/db/seed", "of the image");
        fixture.write("volume/data/table", "of the app");
        lchown(fixture.at("volume/data"), Some(5), Some(5)).expect("the test runs as root");
        fs::set_permissions(fixture.at("volume/data"), Permissions::from_mode(0o700)).expect("set");
        assert_eq!(fixture.prepare("/db", None, Access::Waiting), Ok(true));
        assert_eq!(fixture.prepare("/db", Some("postgres"), Access::Waiting), Ok(false));
        assert_eq!(fixture.prepare("/db", None, Access::Writer), Ok(true));
        assert_eq!(fixture.owner_and_mode("volume/data"), (5, 5, 0o700));
        assert_eq!(fixture.prepare("/db", Some("postgres"), Access::Writer), Ok(true));
        assert_eq!(fixture.owner_and_mode("volume/data"), (70, 71, 0o700));
        assert_eq!(fixture.names("volume/data"), ["table"]);
    }

    #[test]
    fn links_do_not_lead_out_of_the_image() {
        let fixture = BindFixture::new();
        fixture.write("host/private", "of the host");
        symlink(fixture.at("host"), fixture.at("image/out")).expect("a link");
        assert_eq!(fixture.prepare("/out", None, Access::Writer), Ok(true));
        assert!(fixture.names("volume/data").is_empty());
        assert_eq!(fixture.owner_and_mode("volume/data"), (1000, 1000, 0o755), "the user of the image");
        symlink(fixture.at("host"), fixture.at("image/etc/out")).expect("a link");
        assert_eq!(fixture.prepare("/etc", None, Access::Writer), Ok(true));
        assert_eq!(fs::read_link(fixture.at("volume/data/out")).expect("a link"), fixture.at("host"));
    }

    #[test]
    fn volume_in_use_is_not_mounted_with_possible_nested_mount() {
        let fixture = BindFixture::new();
        fixture.write("volume/data/table", "of the app");
        lchown(fixture.at("volume/data"), Some(5), Some(5)).expect("the test runs as root");
        assert_eq!(fixture.prepare("/db", None, Access::Waiting), Ok(true));
        assert_eq!(fixture.prepare("/etc", None, Access::Waiting), Ok(false));
        symlink("/db/hosts", fixture.at("image/etc/hosts")).expect("a link");
        assert_eq!(fixture.prepare("/db", None, Access::Waiting), Ok(false));
        assert_eq!(fixture.prepare("/db", None, Access::Writer), Ok(true));
    }

    #[test]
    fn manifest_image_mismatch_fails_before_handover() {
        let fixture = BindFixture::new();
        for (path, owner, text) in [("/db", Some("mysql"), "\"mysql\""), ("/etc/passwd", None, "directory")] {
            let error = fixture.prepare(path, owner, Access::Waiting).expect_err("refused");
            assert!(error.is_final() && error.detail.contains(text), "{error}");
        }
    }
}
