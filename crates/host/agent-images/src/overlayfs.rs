//! Overlay mounts: read-only layers combined to one tree, optionally with a writable layer.
//!
//! A mount is created detached, so that a crash leaves none behind. Kernels before 6.8 need all layers in one string of
//! at most a page. It has short paths of file descriptors instead of the real ones.

use rustix::{
    fd::{AsRawFd, OwnedFd},
    fs::{CWD, Mode, OFlags},
    io::Errno,
    mount::{
        FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MoveMountFlags, UnmountFlags, fsconfig_create,
        fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, mount, move_mount, unmount,
    },
};
use std::{
    ffi::CString,
    io,
    path::{Path, PathBuf},
};

/// The writable layer, and the working directory that the kernel needs for it.
#[derive(Clone, Copy, Debug)]
pub struct Upper<'a> {
    pub dir: &'a Path,
    pub work: &'a Path,
    /// `fsync` and unmounting do not wait for the disk, because the layer is deleted after the run.
    pub is_volatile: bool,
}

/// Options of a writable mount:
/// - `redirect_dir`: directories of the image can be renamed;
/// - `index` and `metacopy` off: layers can be combined freely, independent of the kernel's defaults.
const WRITABLE: [(&str, &str); 3] = [("redirect_dir", "on"), ("index", "off"), ("metacopy", "off")];

const VOLATILE: &str = "volatile";

/// Mounts layers, lowest first, at `target`.
pub fn attach(layers: &[PathBuf], upper: Upper<'_>, target: &Path) -> io::Result<()> {
    match detached(layers, Some(upper)) {
        Ok(made) => Ok(move_mount(&made, c"", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?),
        Err(Errno::INVAL | Errno::NOSYS) => Ok(attach_by_handles(layers, Some(upper), target)?),
        Err(error) => Err(error.into()),
    }
}

/// Combines layers, lowest first, to a read-only tree that exists as long as the returned descriptor. Older kernels
/// need `mount_point` for a moment.
pub fn view(layers: &[PathBuf], mount_point: &Path) -> io::Result<OwnedFd> {
    if let [only] = layers {
        // An overlay without a writable layer needs at least two layers.
        return Ok(open_handle(only)?);
    }
    match detached(layers, None) {
        Err(Errno::INVAL | Errno::NOSYS) => {
            attach_by_handles(layers, None, mount_point)?;
            let made = open_handle(mount_point);
            unmount(mount_point, UnmountFlags::DETACH)?;
            Ok(made?)
        }
        made => Ok(made?),
    }
}

fn detached(layers: &[PathBuf], upper: Option<Upper<'_>>) -> Result<OwnedFd, Errno> {
    let context = fsopen(c"overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, c"source", c"overlay")?;

    let mut handles = Vec::new();
    for layer in layers.iter().rev() {
        set_path(&context, "lowerdir+", layer, &mut handles)?;
    }
    if let Some(upper) = upper {
        set_path(&context, "upperdir", upper.dir, &mut handles)?;
        set_path(&context, "workdir", upper.work, &mut handles)?;
        for (key, value) in WRITABLE {
            fsconfig_set_string(&context, key, value)?;
        }
        if upper.is_volatile {
            fsconfig_set_flag(&context, VOLATILE)?;
        }
    }

    fsconfig_create(&context)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NODEV | MountAttrFlags::MOUNT_ATTR_NOSUID;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

/// Sets an option of a mount to a path. A value has at most 255 bytes, so a longer path is passed as a file descriptor.
/// That is added to `handles`, which must stay open until the mount is created.
fn set_path(context: &OwnedFd, key: &str, path: &Path, handles: &mut Vec<OwnedFd>) -> Result<(), Errno> {
    if path.as_os_str().len() < 256 {
        return fsconfig_set_string(context, key, path);
    }
    let (handle, short) = by_handle(path)?;
    handles.push(handle);
    fsconfig_set_string(context, key, short.as_str())
}

fn attach_by_handles(layers: &[PathBuf], upper: Option<Upper<'_>>, target: &Path) -> Result<(), Errno> {
    let handles: Vec<_> = layers.iter().rev().map(|layer| by_handle(layer)).collect::<Result<_, _>>()?;
    let lower: Vec<&str> = handles.iter().map(|(_, short)| short.as_str()).collect();
    let mut options = format!("lowerdir={}", lower.join(":"));
    let _held = match upper {
        None => None,
        Some(upper) => {
            let (dir, dir_path) = by_handle(upper.dir)?;
            let (work, work_path) = by_handle(upper.work)?;
            options.push_str(&format!(",upperdir={dir_path},workdir={work_path}"));
            if upper.is_volatile {
                options.push_str(&format!(",{VOLATILE}"));
            }
            for (key, value) in WRITABLE {
                options.push_str(&format!(",{key}={value}"));
            }
            Some((dir, work))
        }
    };
    let options = CString::new(options).expect("paths of handles have no zero byte");
    mount("overlay", target, "overlay", MountFlags::NODEV | MountFlags::NOSUID, options.as_c_str())
}

fn by_handle(path: &Path) -> Result<(OwnedFd, String), Errno> {
    let handle = open_handle(path)?;
    let short = format!("/proc/self/fd/{}", handle.as_raw_fd());
    Ok((handle, short))
}

fn open_handle(dir: &Path) -> Result<OwnedFd, Errno> {
    rustix::fs::open(dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// As many layers as an image may have, each with its own file and one that all have.
    fn layers(dir: &Path) -> Vec<PathBuf> {
        let make = |number: usize| {
            let layer = dir.join(number.to_string());
            fs::create_dir(&layer).expect("made");
            fs::write(layer.join(format!("own-{number}")), "").expect("written");
            fs::write(layer.join("all"), number.to_string()).expect("written");
            layer
        };
        (0..holdfast_oci::IMAGE_LAYERS).map(make).collect()
    }

    #[test]
    fn mounts_maximum_layer_count_with_both_methods() {
        let dir = tempfile::tempdir().expect("a directory");
        let layers = layers(dir.path());
        let root = dir.path().join("root");
        let spare = dir.path().join("spare");
        let [dir_, work] = ["upper", "work"].map(|name| dir.path().join(name));
        for each in [&root, &spare, &dir_, &work] {
            fs::create_dir(each).expect("made");
        }
        let check = |root: &Path| {
            assert_eq!(fs::read_to_string(root.join("all")).expect("readable"), "127", "the highest counts");
            assert_eq!(fs::read_dir(root).expect("readable").count(), layers.len() + 1);
        };
        let upper = Upper { dir: &dir_, work: &work, is_volatile: true };
        for by_handles in [false, true] {
            if by_handles {
                attach_by_handles(&layers, Some(upper), &root).expect("mounted")
            } else {
                attach(&layers, upper, &root).expect("mounted")
            }
            check(&root);
            fs::write(root.join("new"), "").expect("it can be written to");
            fs::remove_file(root.join("new")).expect("removed");
            unmount(&root, UnmountFlags::DETACH).expect("unmounted");
            fs::remove_dir_all(&work).expect("removed");
            fs::create_dir(&work).expect("made");
        }
        let seen = view(&layers, &spare).expect("mounted");
        check(Path::new(&format!("/proc/self/fd/{}", seen.as_raw_fd())));
        attach_by_handles(&layers, None, &spare).expect("mounted");
        check(&spare);
        unmount(&spare, UnmountFlags::DETACH).expect("unmounted");
    }
}
