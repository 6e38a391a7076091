//! The root file system of an instance: the read-only layers of its image, and an own scratch layer on top.
//!
//! The caller decides what a run gets of the scratch layer of the last one. No path inside the image is followed here.
//!
//! For a user namespace the layers are idmapped, so all environments share them. The scratch layer is not: the overlay
//! would silently be read-only. So its files have the host's ids, and so has everything that the agent sees in the root.

use crate::overlayfs::{self, Upper};
use holdfast_agent_host::{
    cleanup::{remove_tree, unmount},
    paths::{InstancePaths, Lifetime},
    user_namespace::{MountAccess, UserNamespace},
};
use rustix::{
    mount::{MountFlags, MountPropagationFlags},
    thread::UnshareFlags,
};
use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown},
    },
    path::{Path, PathBuf},
};

/// The files of an image with the image's own ids, for reading. No mount point has them.
#[derive(Debug)]
pub struct View {
    /// The root directory of the image, as long as this value exists.
    pub root: PathBuf,
    _dir: OwnedFd,
}

/// Combines layers, lowest first, for an instance that has a directory.
pub fn view(paths: &InstancePaths, layers: &[PathBuf]) -> io::Result<View> {
    let mount_point = paths.dir.join("image");
    match fs::create_dir(&mount_point) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let dir = overlayfs::view(layers, &mount_point)?;
    Ok(View { root: format!("/proc/self/fd/{}", dir.as_raw_fd()).into(), _dir: dir })
}

/// Mounts an instance's root file system: the image's `layers`, lowest first, with a writable scratch layer on top.
///
/// With a `namespace`, this leaves a mount in [`InstancePaths::staged_mounts`] that the caller may remove.
pub fn mount(
    paths: &InstancePaths,
    layers: &[PathBuf],
    namespace: Option<&UserNamespace>,
    lifetime: Lifetime,
) -> io::Result<()> {
    unmount(&paths.root)?;
    let scratch = &paths.scratch;
    let work = &paths.scratch_work;
    create_empty_dir(work)?;
    create_empty_dir(&paths.root)?;
    fs::create_dir_all(scratch)?;

    // overlayfs takes the mode and owner of `/` from the scratch layer, so copy them from the image's uppermost layer.
    let uppermost = layers.last().ok_or_else(|| io::Error::other("the image has no layer"))?;
    let metadata = fs::metadata(uppermost)?;
    fs::set_permissions(scratch, fs::Permissions::from_mode(metadata.permissions().mode() & 0o7777))?;
    set_owner(scratch, metadata.uid(), metadata.gid(), namespace)?;

    let layers = match namespace {
        Some(namespace) => idmap(layers, &paths.staged_mounts.join("layers"), namespace)?,
        None => layers.to_vec(),
    };
    overlayfs::attach(
        &layers,
        Upper { dir: scratch, work, is_volatile: lifetime == Lifetime::OneRun },
        &paths.root,
    )?;

    // Create `/tmp` if the image has none.
    let tmp = paths.root.join("tmp");
    match fs::create_dir(&tmp) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
        Ok(()) => {
            set_owner(&tmp, 0, 0, namespace)?;
            fs::set_permissions(&tmp, fs::Permissions::from_mode(0o1777))
        }
    }
}

fn create_empty_dir(dir: &Path) -> io::Result<()> {
    remove_tree(dir)?;
    fs::DirBuilder::new().recursive(true).mode(0o755).create(dir)
}

/// Gives a file the owner that the instance sees as `uid` and `gid`.
fn set_owner(path: &Path, uid: u32, gid: u32, namespace: Option<&UserNamespace>) -> io::Result<()> {
    match namespace {
        Some(namespace) => {
            chown(path, Some(namespace.map().on_host(uid)), Some(namespace.map().on_host(gid)))
        }
        None => chown(path, Some(uid), Some(gid)),
    }
}

/// Tries whether layers that are stored in `dir` can be mounted for a user namespace. Leaves nothing behind.
pub fn check_idmap(dir: &Path, namespace: &UserNamespace) -> io::Result<()> {
    std::thread::scope(|scope| {
        scope.spawn(|| try_idmapped_overlay(dir, namespace)).join().expect("it does not panic")
    })
}

/// Must run on a thread of its own: the mounts are in a namespace that ends with that thread.
fn try_idmapped_overlay(dir: &Path, namespace: &UserNamespace) -> io::Result<()> {
    // SAFETY: the table of open files stays shared.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS | UnshareFlags::NEWNS) }?;
    rustix::mount::mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)?;

    let source = File::open(dir)?;
    rustix::mount::mount("tmpfs", "/run", "tmpfs", MountFlags::empty(), None)?;
    let [layer, other, root] = ["/run/layer", "/run/other", "/run/root"].map(PathBuf::from);
    [&layer, &other, &root].into_iter().try_for_each(fs::create_dir)?;

    let source_path = format!("/proc/self/fd/{}", source.as_raw_fd());
    namespace.mount_idmapped(source_path.as_ref(), &layer, MountAccess::ReadOnly)?;
    overlayfs::view(&[layer, other], &root).map(drop)
}

/// Mounts the directory that has all layers at `at`, and returns their paths there. Linux 6.1 takes no layer from a mount
/// without a mount point.
fn idmap(layers: &[PathBuf], at: &Path, namespace: &UserNamespace) -> io::Result<Vec<PathBuf>> {
    let layers = layers.iter().map(fs::canonicalize).collect::<io::Result<Vec<_>>>()?;
    let parent = common_ancestor(&layers).ok_or(io::ErrorKind::NotFound)?;
    fs::create_dir_all(at)?;
    namespace.mount_idmapped(parent, at, MountAccess::ReadOnly)?;
    Ok(layers.iter().map(|layer| at.join(layer.strip_prefix(parent).expect("it has all layers"))).collect())
}

fn common_ancestor(paths: &[PathBuf]) -> Option<&Path> {
    paths.first()?.ancestors().find(|dir| paths.iter().all(|path| path.starts_with(dir)))
}
