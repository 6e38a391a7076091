//! The root file system of an instance: the read-only layers of its image, and an own scratch layer on top.
//!
//! Each run starts with an empty scratch layer. No path inside the image is followed here.

use crate::{
    config::InstancePaths,
    image::overlayfs::{self, Upper},
};
use rustix::mount::UnmountFlags;
use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// Mounts the root file system with an empty scratch layer. `layers`: those of the image, lowest first.
pub(crate) fn mount(paths: &InstancePaths, layers: &[PathBuf]) -> io::Result<()> {
    unmount(&paths.root)?;
    let scratch = &paths.scratch;
    let work = &paths.scratch_work;
    for dir in [scratch, work, &paths.root] {
        remove_tree(dir)?;
        fs::DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
    }
    // The merged root directory has the mode and owner of the uppermost layer.
    let uppermost = layers.last().ok_or_else(|| io::Error::other("the image has no layer"))?;
    let of = fs::metadata(uppermost)?;
    fs::set_permissions(scratch, fs::Permissions::from_mode(of.permissions().mode() & 0o7777))?;
    std::os::unix::fs::chown(scratch, Some(of.uid()), Some(of.gid()))?;
    overlayfs::attach(layers, Upper { dir: scratch, work }, &paths.root)?;
    let tmp = paths.root.join("tmp");
    match fs::create_dir(&tmp) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
        Ok(()) => fs::set_permissions(&tmp, fs::Permissions::from_mode(0o1777)),
    }
}

/// Unmounts everything at this path.
pub(crate) fn unmount(at: &Path) -> io::Result<()> {
    loop {
        match rustix::mount::unmount(at, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Deletes directories on a thread for blocking work: an instance can leave millions of files, which must not delay the
/// lease. Continues if the caller is cancelled.
pub(crate) async fn remove_trees(dirs: Vec<PathBuf>) -> io::Result<()> {
    let work = tokio::task::spawn_blocking(move || dirs.iter().try_for_each(|dir| remove_tree(dir)));
    work.await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Deletes a directory if it exists. Does not follow links.
pub(crate) fn remove_tree(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn deleting_directories_does_not_block_tasks() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().expect("a runtime");
        let dir = tempfile::tempdir().expect("a directory");
        let tree = dir.path().join("scratch");
        fs::create_dir_all(tree.join("a/b")).expect("made");
        fs::write(tree.join("a/file"), "left").expect("written");
        runtime.block_on(async {
            // The only thread for blocking work is busy, so nothing can be deleted yet.
            let (release, held) = std::sync::mpsc::sync_channel::<()>(0);
            let busy = tokio::task::spawn_blocking(move || held.recv());
            let mut removal = std::pin::pin!(remove_trees(vec![tree.clone(), dir.path().join("none")]));
            assert!(removal.as_mut().now_or_never().is_none(), "it was removed by the task itself");
            assert!(tree.exists());
            release.send(()).expect("it waits");
            removal.await.expect("removed");
            assert!(!tree.exists());
            busy.await.expect("no panic").expect("released");
        });
    }
}
