//! Volumes in a container.

pub(super) mod shared;

use super::{
    CONFIG_DIR, StartError,
    folders::{self, Seeds},
    user::{self, Identity},
};
use crate::runtime::secrets_file;
use holdfast_guest::shared::{
    open_in,
    volume_root::{Owner, Owners, VolumeRoot, explain},
};
use holdfast_types::{
    plan::{InstanceSpec, Reason},
    volume::Mount,
};
use rustix::fs::{OFlags, ResolveFlags};
use std::{
    io,
    path::{Path, PathBuf},
};

/// Where the runtime mounts other things. The rest of its mounts are below these.
const OTHER_MOUNTS: [&str; 8] = [
    "/proc",
    "/dev",
    "/sys",
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
    secrets_file::FILES,
    CONFIG_DIR,
];

/// A directory of the host, or for a microVM the image of a file system, and where an instance has it.
#[derive(Clone, Debug)]
pub(crate) struct Bind {
    pub(crate) source: PathBuf,
    pub(crate) mount: Mount,
}

/// Whether an instance may change its volumes yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The instance is the writer of its volumes, or one of those that share them.
    Writer,
    /// The instance is a writer, but no files may pass to a new owner, because there is no snapshot from before that.
    WriterWithoutSnapshot,
    /// Another instance may have the volumes.
    Waiting,
}

/// Prepares the volumes of an instance whose image is mounted at `root`, and returns those that are prepared. Blocks.
///
/// # Errors
/// The manifest does not fit the image, or a volume cannot be written.
pub(crate) fn prepare(
    binds: Vec<Bind>,
    seeds: &Seeds,
    access: Access,
    root: &Path,
    spec: &InstanceSpec,
    user: &Identity,
) -> Result<Vec<Bind>, StartError> {
    // While another instance writes, a volume may be mounted only if no other mount can lie in it.
    let may_mount = access != Access::Waiting || are_disjoint(&binds, root, spec);

    let mut prepared = Vec::new();
    for bind in binds {
        let top = VolumeRoot {
            seed: seeds.get(&bind.mount.path).cloned(),
            ..volume_root(&bind, root, spec, user)?
        };
        let is_prepared =
            prepare_root(&top, access).map_err(|error| unavailable(&bind.mount.path, &error))?;
        if is_prepared && may_mount {
            prepared.push(bind);
        }
    }
    Ok(prepared)
}

/// Prepares the top directory of a volume as far as `access` allows. Returns whether it is ready for the instance.
fn prepare_root(top: &VolumeRoot<'_>, access: Access) -> io::Result<bool> {
    match access {
        Access::Waiting => top.is_prepared(),
        Access::WriterWithoutSnapshot if top.exclusive_ownership()?.needs_snapshot()? => Ok(false),
        Access::Writer | Access::WriterWithoutSnapshot => {
            top.prepare()?;
            Ok(true)
        }
    }
}

/// Whether no mount of the container can lie in a volume. Otherwise the runtime, as root, would work in directories that
/// the volume's writer changes at the same time.
fn are_disjoint(binds: &[Bind], root: &Path, spec: &InstanceSpec) -> bool {
    // The links in a layer are not those of the image.
    if folders::mounted(spec).any(|folder| folder.source.is_some()) {
        return false;
    }

    let mut others = OTHER_MOUNTS.to_vec();
    others.extend(spec.tmpfs.keys().map(String::as_str));
    others.extend(folders::mounted(spec).map(|folder| folder.path.as_str()));

    binds.iter().all(|bind| {
        let path = &bind.mount.path;
        has_no_links(root, path)
            && others.iter().all(|other| has_no_links(root, other) && !Path::new(other).starts_with(path))
    })
}

fn has_no_links(root: &Path, path: &str) -> bool {
    open_in(root, path, OFlags::empty(), ResolveFlags::NO_SYMLINKS).is_ok()
}

fn invalid_volume(path: &str, why: &str) -> StartError {
    StartError::new(Reason::ImageInvalid, &format!("the volume at {path}: {why}"))
}

fn unavailable(path: &str, error: &io::Error) -> StartError {
    StartError::new(Reason::VolumeUnavailable, &explain(path, error))
}

/// Looks up the owner and the path of a volume in the image that is mounted at `root`.
pub(super) fn volume_root<'a>(
    bind: &'a Bind,
    root: &Path,
    spec: &InstanceSpec,
    user: &Identity,
) -> Result<VolumeRoot<'a>, StartError> {
    let path = &bind.mount.path;
    let mut declared = None;
    if let Some(owner) = &bind.mount.owner {
        let identity = user::resolve(root, owner).map_err(|_| {
            invalid_volume(
                path,
                &format!("its owner {owner:?} is not a user or group of the image; use numbers"),
            )
        })?;
        declared = Some(Owner { uid: identity.uid, gid: identity.gid });
    }

    let content = open_in(root, path, OFlags::DIRECTORY, ResolveFlags::empty()).map_err(|error| {
        invalid_volume(
            path,
            &format!("the path is not a directory in the image ({error}); choose another path"),
        )
    })?;
    let owners = Owners {
        declared,
        user: Owner { uid: user.uid, gid: user.gid },
        is_user_declared: spec.user.is_some(),
    };
    Ok(VolumeRoot { dir: &bind.source, content, seed: None, owners })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{
        VolumeId,
        manifest::{File, Folder},
    };
    use std::{
        fs::{self, Permissions},
        os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink},
    };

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
            prepare(binds, &Seeds::new(), access, &self.at("image"), &crate::fixtures::spec(1), &user)
                .map(|prepared| !prepared.is_empty())
        }

        pub(super) fn owner_and_mode(&self, path: &str) -> (u32, u32, u32) {
            let found = fs::symlink_metadata(self.at(path)).expect("it exists");
            (found.uid(), found.gid(), found.mode() & 0o7777)
        }

        pub(super) fn names(&self, path: &str) -> Vec<String> {
            holdfast_os::Disk::list(&holdfast_os::RealDisk, &self.at(path)).expect("listed")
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
    fn folder_fills_a_volume_once_and_hides_the_image() {
        let fixture = BindFixture::new();
        fixture.write("image/site/default", "of the image");
        let start = |content: &str| {
            let mut spec = crate::fixtures::spec(1);
            let folder =
                Folder { path: "/site".into(), source: None, directories: ["/site/uploads".into()].into() };
            spec.folders = vec![folder];
            spec.files =
                vec![File { path: "/site/index".into(), content: content.into(), executable: false }];
            let mount = Mount::new(VolumeId::from_u128(1), "/site");
            let binds = vec![Bind { source: fixture.at("volume/data"), mount }];
            let seeds = folders::seeds(&spec, &folders::Layers::new());
            let user = Identity { uid: 1000, gid: 1000, groups: Vec::new() };
            prepare(binds, &seeds, Access::Writer, &fixture.at("image"), &spec, &user).expect("prepared");
        };
        start("first");
        start("second");
        assert_eq!(fixture.names("volume/data"), ["index", "uploads"]);
        assert_eq!(fs::read_to_string(fixture.at("volume/data/index")).expect("read"), "first");
        assert_eq!(fixture.owner_and_mode("volume/data/index"), (1000, 1000, 0o644));
    }

    #[test]
    fn keeps_content_and_mode_and_chowns_after_a_snapshot() {
        let fixture = BindFixture::new();
        fixture.write("image/db/seed", "of the image");
        fixture.write("volume/data/table", "copied in");
        let top = fs::File::open(fixture.at("volume/data")).expect("opened");
        holdfast_guest::shared::ownership::mark_as_copied_into(&top);
        fs::set_permissions(fixture.at("volume/data"), Permissions::from_mode(0o700)).expect("set");
        for (owner, old, new) in [(None, 0, 1000), (Some("postgres"), 1000, 70)] {
            for access in [Access::Waiting, Access::WriterWithoutSnapshot] {
                assert_eq!(fixture.prepare("/db", owner, access), Ok(false));
            }
            assert_eq!(fixture.owner_and_mode("volume/data/table").0, old);
            for access in [Access::Writer, Access::Waiting, Access::WriterWithoutSnapshot] {
                assert_eq!(fixture.prepare("/db", owner, access), Ok(true));
            }
            assert_eq!(fixture.owner_and_mode("volume/data/table").0, new);
        }
        assert_eq!(fixture.owner_and_mode("volume/data"), (70, 71, 0o700));
        assert_eq!(fixture.names("volume/data"), ["table"]);
    }

    #[test]
    fn volume_of_an_earlier_version_starts_without_a_snapshot_and_keeps_its_files() {
        let fixture = BindFixture::new();
        fixture.write("image/db/seed", "of the image");
        fixture.write("volume/data/seed", "of the image");
        for _ in 0..2 {
            assert_eq!(fixture.prepare("/db", None, Access::WriterWithoutSnapshot), Ok(true));
        }
        assert_eq!(fixture.owner_and_mode("volume/data/seed").0, 0);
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
        assert_eq!(fixture.prepare("/db", None, Access::Writer), Ok(true));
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
