//! The root file system of an instance: the read-only layers of its image, and an own scratch layer on top.
//!
//! Each run starts with an empty scratch layer. No path inside the image is followed here.

use crate::overlayfs::{self, Upper};
use holdfast_agent_host::{
    cleanup::{remove_tree, unmount},
    paths::InstancePaths,
};
use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::PathBuf,
};

/// Mounts the root file system with an empty scratch layer. `layers`: those of the image, lowest first.
pub fn mount(paths: &InstancePaths, layers: &[PathBuf]) -> io::Result<()> {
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
