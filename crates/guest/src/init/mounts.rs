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

/// Makes the app's root that of this thread, which has a mount namespace of its own, and mounts all but `/proc`.
pub(super) fn enter(mounts: &[Mount]) -> io::Result<()> {
    let open = |path: &Path| {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        context(path.display(), rustix::mount::open_tree(CWD, path, flags))
            .map(|tree| Some((tree, path.is_dir())))
    };
    let source = |mount: &Mount| match mount.r#type.as_str() {
        "bind" => open(&mount.source),
        "cgroup" => open(APP_GROUP.as_ref()),
        _ => Ok(None),
    };
    let sources = mounts.iter().map(source).collect::<io::Result<Vec<_>>>()?;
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
    for (name, major, minor) in DEVICES {
        let path = Path::new("/dev").join(name);
        let number = rustix::fs::makedev(major, minor);
        match rustix::fs::mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), number) {
            Ok(()) | Err(Errno::EXIST) => fs::set_permissions(path, Permissions::from_mode(0o666))?,
            Err(error) => return context(path.display(), Err(error)),
        }
    }
    LINKS.iter().for_each(|(name, target)| _ = symlink(target, Path::new("/dev").join(name)));
    Ok(())
}

fn make(mount: &Mount, source: Option<(OwnedFd, bool)>) -> io::Result<()> {
    let at = &mount.destination;
    let mut flags = MountFlags::empty();
    let mut data = Vec::new();
    for option in &mount.options {
        match option.as_str() {
            "ro" => flags |= MountFlags::RDONLY,
            "nosuid" => flags |= MountFlags::NOSUID,
            "noexec" => flags |= MountFlags::NOEXEC,
            "nodev" => flags |= MountFlags::NODEV,
            "bind" | "rw" | "exec" | "relatime" | "strictatime" => {}
            other => data.push(other),
        }
    }
    let before = fs::metadata(at).ok();
    match source {
        Some((_, false)) if at.is_file() && !at.is_symlink() => {}
        Some((_, false)) => {
            make_dirs(at.parent().unwrap_or(at))?;
            let _it_may_be_missing = fs::remove_file(at);
            File::create(at)?;
        }
        _ => make_dirs(at)?,
    }
    match (source, mount.r#type.as_str()) {
        (Some((tree, _)), _) => {
            let how = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
            rustix::mount::move_mount(&tree, c"", CWD, at, how)?;
            Ok(mount_remount(at, MountFlags::BIND | flags, c"")?)
        }
        (None, "proc") => Ok(()),
        (None, kind) => {
            rustix::mount::mount(&mount.source, at, kind, flags, CString::new(data.join(","))?.as_c_str())?;
            let keeps_mode = kind == "tmpfs" && !data.iter().any(|option| option.starts_with("mode="));
            before
                .filter(|_| keeps_mode)
                .map_or(Ok(()), |before| fs::set_permissions(at, before.permissions()))
        }
    }
}

/// Makes a directory and its parents, also where a link leads to nothing yet, as `/var/run` may.
pub(super) fn make_dirs(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        found => return found.map(drop),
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
