//! Root disks of microVMs: all layers of an image in one read-only erofs. One is made for the first guest of its image,
//! and deleted with that.

use crate::{error::PullError, rootfs, unpacked_image::UnpackedImage};
use holdfast_agent_host::{
    cleanup::{remove_tree, unmount},
    command,
    helper::NOBODY,
    paths::InstancePaths,
};
use rustix::{mount::MountPropagationFlags, thread::UnshareFlags};
use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt, fchown},
    path::Path,
    time::{Duration, SystemTime},
};

/// How long making one may take, as `timeout` reads it.
const MKFS_TIMEOUT: &str = "1h";

/// The time of modification of a disk of this length. Any later write or cut changes one of the two.
fn seal(length: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(length / 4096)
}

/// Whether a disk exists as it was made.
pub(crate) fn is_intact(disk: &Path) -> bool {
    fs::metadata(disk).is_ok_and(|found| found.modified().is_ok_and(|time| time == seal(found.len())))
}

/// Makes the disk of an image durably, with the help of the new directory `tmp`. Blocks.
pub(crate) fn make(image: &UnpackedImage, tmp: &Path) -> Result<(), PullError> {
    if image.disk.exists() {
        tracing::warn!(digest = %image.digest, "the root disk of an image is damaged; making it again");
    }

    let result = std::thread::scope(|scope| {
        scope.spawn(|| make_in_new_namespace(image, tmp)).join().expect("it does not panic")
    });
    remove_tree(tmp)?;
    result
}

/// Must run on a thread of its own. The image is mounted in a namespace that ends with that thread, so no crash leaves
/// the mount behind.
fn make_in_new_namespace(image: &UnpackedImage, tmp: &Path) -> Result<(), PullError> {
    let paths = InstancePaths::new(tmp.to_owned());
    let new_disk = tmp.join("erofs");
    fs::create_dir(tmp)?;
    let file = File::create_new(&new_disk)?;
    fchown(&file, Some(NOBODY), None)?;

    // SAFETY: the table of open files stays shared.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::FS | UnshareFlags::NEWNS) }
        .map_err(io::Error::from)?;
    let private = MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM;
    rustix::mount::mount_change("/", private).map_err(io::Error::from)?;

    rootfs::mount(&paths, &image.layers, None, holdfast_agent_host::paths::Lifetime::OneRun)?;
    let mkfs_result = mkfs(&new_disk, &paths.root);
    unmount(&paths.root)?;
    mkfs_result?;

    fchown(&file, Some(0), None)?;
    file.set_permissions(Permissions::from_mode(0o444))?;
    file.set_modified(seal(file.metadata()?.len()))?;
    file.sync_all()?;
    Ok(fs::rename(&new_disk, &image.disk)?)
}

/// The files are a tenant's, so the program can read them, and write nothing but the disk.
fn mkfs(disk: &Path, root: &Path) -> Result<(), PullError> {
    let words = format!(
        "--reuid={NOBODY} --regid={NOBODY} --clear-groups --no-new-privs --inh-caps=+dac_read_search \
         --ambient-caps=+dac_read_search timeout {MKFS_TIMEOUT} mkfs.erofs --quiet --preserve-mtime"
    );
    let paths = [disk, root].map(Path::to_string_lossy);
    let arguments: Vec<&str> = words.split(' ').chain(paths.iter().map(|path| &**path)).collect();
    command::run_blocking("setpriv".as_ref(), &arguments).map(drop).map_err(|error| {
        let is_full = error.output.contains("No space left");
        let kind = if is_full { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
        io::Error::new(kind, format!("its root disk cannot be made: {}", error.output)).into()
    })
}
