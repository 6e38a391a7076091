//! The file systems that the app sees, as `runc` makes them from the same specification.

use super::{APP_GROUP, disks::ROOT};
use crate::{context, protocol::Mount};
use rustix::{
    fs::{CWD, FileType, Mode},
    io::Errno,
    mount::{MountFlags, MoveMountFlags, OpenTreeFlags, mount_remount},
};
use std::{
    ffi::CString,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
};

/// The devices that the OCI specification requires, with their numbers.
const DEVICES: [(&str, u32, u32); 6] =
    [("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0)];
const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// A file or directory of the init's root, as a mount that is not attached yet.
struct BindSource {
    tree: OwnedFd,
    is_dir: bool,
}

/// Makes the app's root that of this thread, which has a mount namespace of its own, and mounts all but `/proc`.
pub(super) fn enter(mounts: &[Mount]) -> io::Result<()> {
    // The sources are opened while the init's root can still be reached.
    let sources = mounts.iter().map(open_source).collect::<io::Result<Vec<_>>>()?;

    // From here on, links in the image lead where they will for the app.
    std::env::set_current_dir(ROOT)?;
    rustix::mount::mount_move(".", "/")?;
    std::os::unix::fs::chroot(".")?;
    if fs::create_dir("/tmp").is_ok() {
        fs::set_permissions("/tmp", Permissions::from_mode(0o1777))?;
    }

    for (mount, source) in mounts.iter().zip(sources) {
        context(format!("mounting {}", mount.destination.display()), make(mount, source))?;
    }
    make_devices()
}

/// Makes the app's root read-only in its mount namespace. The mounts in it stay as they are.
pub(super) fn protect_root() -> io::Result<()> {
    Ok(mount_remount("/", MountFlags::BIND | MountFlags::RDONLY, c"")?)
}

/// Opens what a mount binds; `None` if it is a new file system.
fn open_source(mount: &Mount) -> io::Result<Option<BindSource>> {
    let path: &Path = match mount.r#type.as_str() {
        "bind" => &mount.source,
        "cgroup" => APP_GROUP.as_ref(),
        _ => return Ok(None),
    };
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let tree = context(path.display(), rustix::mount::open_tree(CWD, path, flags))?;
    Ok(Some(BindSource { tree, is_dir: path.is_dir() }))
}

fn make_devices() -> io::Result<()> {
    for (name, major, minor) in DEVICES {
        let path = Path::new("/dev").join(name);
        let number = rustix::fs::makedev(major, minor);
        match rustix::fs::mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), number) {
            Ok(()) | Err(Errno::EXIST) => fs::set_permissions(path, Permissions::from_mode(0o666))?,
            Err(error) => return context(path.display(), Err(error)),
        }
    }
    for (name, target) in LINKS {
        let _ = symlink(target, Path::new("/dev").join(name));
    }
    Ok(())
}

/// Creates the mount point of `mount`, and mounts it. `source` is the opened source if this is a bind mount.
fn make(mount: &Mount, source: Option<BindSource>) -> io::Result<()> {
    let target = &mount.destination;
    let mut flags = MountFlags::empty();
    let mut fs_options = Vec::new();
    for option in &mount.options {
        match option.as_str() {
            "ro" => flags |= MountFlags::RDONLY,
            "nosuid" => flags |= MountFlags::NOSUID,
            "noexec" => flags |= MountFlags::NOEXEC,
            "nodev" => flags |= MountFlags::NODEV,
            // These options need no flag here.
            "bind" | "rbind" | "rw" | "exec" | "relatime" | "strictatime" => {}
            other => fs_options.push(other),
        }
    }

    // Inspect the directory that the mount will hide. This comes first, because `make_dirs` creates a missing one.
    let hidden_dir = fs::metadata(target).ok();
    match &source {
        Some(source) if !source.is_dir => make_file(target)?,
        _ => make_dirs(target)?,
    }

    if let Some(source) = source {
        let move_flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
        rustix::mount::move_mount(&source.tree, c"", CWD, target, move_flags)?;
        return Ok(mount_remount(target, MountFlags::BIND | flags, c"")?);
    }
    let kind = mount.r#type.as_str();
    // Only a process in the app's PID namespace can mount `proc`, so `mount_proc` does that later.
    if kind == "proc" {
        return Ok(());
    }
    let options = CString::new(fs_options.join(","))?;
    rustix::mount::mount(&mount.source, target, kind, flags, options.as_c_str())?;

    // A tmpfs without a `mode` option takes the permissions of the directory that it hides.
    let keeps_mode = kind == "tmpfs" && !fs_options.iter().any(|option| option.starts_with("mode="));
    if keeps_mode && let Some(hidden_dir) = hidden_dir {
        fs::set_permissions(target, hidden_dir.permissions())?;
    }
    Ok(())
}

/// Makes an empty file as a mount point, unless a regular file is there.
fn make_file(path: &Path) -> io::Result<()> {
    if path.is_file() && !path.is_symlink() {
        return Ok(());
    }
    make_dirs(path.parent().unwrap_or(path))?;
    let _it_may_be_missing = fs::remove_file(path);
    File::create(path)?;
    Ok(())
}

/// Makes a directory and its parents, also where a link leads to nothing yet, as `/var/run` may.
pub(super) fn make_dirs(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other.map(drop),
    }
    let parent = path.parent().unwrap_or(path);
    make_dirs(parent)?;
    match fs::read_link(path) {
        Ok(target) => make_dirs(&parent.join(target)),
        Err(_) if path.exists() => Ok(()),
        Err(_) => fs::create_dir(path),
    }
}

/// Mounts `/proc`, which only a process of the app's namespace can do.
pub(super) fn mount_proc(read_only: &[PathBuf]) -> io::Result<()> {
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    rustix::mount::mount("proc", "/proc", "proc", flags, None)?;
    for path in read_only.iter().filter(|path| path.exists()) {
        rustix::mount::mount_bind(path, path)?;
        mount_remount(path, MountFlags::BIND | MountFlags::RDONLY | flags, c"")?;
    }
    Ok(())
}
