//! What an instance has in memory: its secrets file, the `files` of its manifest, and a `config.json` with secrets.
//!
//! They are on a tmpfs beside its other files, and bound read-only into the container. The host keeps that mounted only for
//! `config.json`, from which `runc exec` reads the variables. Otherwise it exists only in the container, and ends with it.

use super::{
    StartError,
    folders::{self, Layers},
    user::Identity,
};
use crate::runtime::secrets_file::SecretsFile;
use holdfast_agent_host::{paths::InstancePaths, user_namespace::IdMap};
use holdfast_guest::shared::open_in;
use holdfast_types::{
    manifest::File,
    plan::{InstanceSpec, Reason},
    secret_file,
};
use rustix::{
    fs::{OFlags, ResolveFlags},
    io::Errno,
    mount::MountFlags,
};
use std::{
    ffi::CStr,
    fs::{self, Permissions},
    io::{self, ErrorKind, Write as _},
    os::{
        fd::AsRawFd as _,
        unix::fs::{PermissionsExt as _, chown, fchown, symlink},
    },
    path::{Path, PathBuf},
};

/// A file of the manifest, ready to be bound.
pub(super) struct Staged {
    pub(super) source: PathBuf,
    /// The path in the container, without links.
    pub(super) path: String,
    pub(super) is_executable: bool,
}

/// A read-only folder of the manifest, ready to be bound.
pub(super) struct StagedFolder {
    pub(super) source: PathBuf,
    /// The path in the container.
    pub(super) path: String,
    /// Whether `source` is a layer, whose files have the ids of the container and not those of the host.
    pub(super) is_layer: bool,
}

/// The host's ids for the files that the agent makes for a container. Other ids would have no owner in the container.
#[derive(Clone, Copy, Debug)]
pub(super) struct HostIds {
    /// The user and group of the container's root.
    pub(super) root: u32,
    /// The user and group of its program.
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl HostIds {
    pub(super) fn new(user: &Identity, map: Option<&IdMap>) -> Self {
        match map {
            Some(map) => {
                Self { root: map.on_host(0), uid: map.on_host(user.uid), gid: map.on_host(user.gid) }
            }
            None => Self { root: 0, uid: user.uid, gid: user.gid },
        }
    }
}

/// Mounts the tmpfs if it is needed, and writes the secrets and the manifest's files to it. Returns the files that need a
/// mount of their own. The image must be mounted. Blocks.
///
/// # Errors
/// The image has no place for a file, or it cannot be written.
pub(super) fn prepare(
    own: &InstancePaths,
    spec: &InstanceSpec,
    secrets: Option<&SecretsFile>,
    ids: HostIds,
) -> Result<Vec<Staged>, StartError> {
    if secrets.is_none() && spec.files.is_empty() && spec.folders.is_empty() && spec.microvm.is_none() {
        return Ok(Vec::new());
    }

    mount(&own.secrets).map_err(|error| failed(&error))?;
    if let Some(secrets) = secrets {
        let file = File { path: secret_file::PATH.into(), content: secrets.text().into(), executable: false };
        write(&source(own, &file.path), &file, ids).map_err(|error| failed(&error))?;
    }

    let mut mounted = Vec::new();
    for file in &spec.files {
        let staged = stage(own, spec, file, ids).map_err(|error| file_error(file, &error))?;
        if !folders::carries(spec, file) {
            mounted.push(staged);
        }
    }
    Ok(mounted)
}

/// Writes one file of the manifest to the tmpfs.
fn stage(own: &InstancePaths, spec: &InstanceSpec, file: &File, ids: HostIds) -> io::Result<Staged> {
    // A folder hides the image, so the image needs no place for a file in one.
    let path = match folders::around(spec, &file.path) {
        Some(_) => file.path.clone(),
        None => mount_point(&own.root, spec, file, ids)?,
    };
    let source = source(own, &path);
    write(&source, file, ids)?;
    Ok(Staged { source, path, is_executable: file.executable })
}

/// Tells a path that does not fit the image from a failure of the host.
fn file_error(file: &File, error: &io::Error) -> StartError {
    let what = format!("the file {}", file.path);
    match error.kind() {
        ErrorKind::InvalidInput => StartError::new(Reason::ImageInvalid, &format!("{what}: {error}")),
        ErrorKind::NotADirectory | ErrorKind::IsADirectory | ErrorKind::AlreadyExists => {
            let text = format!("{what}: the image has no place for it ({error}); choose another path");
            StartError::new(Reason::ImageInvalid, &text)
        }
        _ => StartError::io(&what, error),
    }
}

/// Creates the directories for the folders in `spec`, and returns the folders to mount. Call this after [`prepare`].
/// Blocks on the disk.
///
/// # Errors
/// A directory cannot be created, or a folder that comes from a layer lacks the mount point for a mount inside it.
pub(super) fn prepare_folders(
    paths: &InstancePaths,
    spec: &InstanceSpec,
    layers: &Layers,
    ids: HostIds,
) -> Result<Vec<StagedFolder>, StartError> {
    let mut mounts: Vec<&String> = spec.volumes.iter().map(|mount| &mount.path).collect();
    mounts.extend(spec.tmpfs.keys());
    mounts.extend(spec.folders.iter().map(|folder| &folder.path));

    for folder in &spec.folders {
        // Create the mount points inside the folder now, because the runtime cannot once the folder is read-only.
        let inner_mounts = mounts.iter().copied().filter(|path| folder.below(path).is_some());
        for path in std::iter::once(&folder.path).chain(&folder.directories).chain(inner_mounts) {
            make_dirs(&source(paths, path), ids).map_err(|error| failed(&error))?;
        }
    }

    let mut staged = Vec::new();
    for folder in folders::mounted(spec) {
        let path = folder.path.clone();
        let Some(layer) = folders::layer_of(layers, folder) else {
            staged.push(StagedFolder { source: source(paths, &path), path, is_layer: false });
            continue;
        };

        // A layer cannot be changed, so it must have the mount points already.
        let mount_and_file_paths = mounts.iter().copied().chain(spec.files.iter().map(|file| &file.path));
        for relative_path in mount_and_file_paths.filter_map(|path| folder.below(path)) {
            let mount_point = open_in(layer, relative_path, OFlags::empty(), ResolveFlags::NO_SYMLINKS);
            if !matches!(mount_point, Ok(Some(_))) {
                let text = format!(
                    "the folder {path} has no place for the mount at {relative_path}; choose a path beside it"
                );
                return Err(StartError::new(Reason::ImageInvalid, &text));
            }
        }
        staged.push(StagedFolder { source: layer.clone(), path, is_layer: true });
    }
    Ok(staged)
}

/// Where the tmpfs has what the container gets at this path. So a file below `/run/secrets` is also in that directory,
/// which is read-only when the runtime looks for its mount point.
pub(super) fn source(own: &InstancePaths, path: &str) -> PathBuf {
    own.secrets.join("files").join(path.trim_start_matches('/'))
}

/// Writes `config.json`. If it has secrets, the bundle has only a link to it.
pub(super) fn write_config(own: &InstancePaths, spec: &InstanceSpec, text: &str) -> io::Result<()> {
    let [in_bundle, in_memory] = [&own.bundle, &own.secrets].map(|dir| dir.join("config.json"));
    if spec.secret_names.is_empty() {
        return fs::write(in_bundle, text);
    }
    fs::write(&in_memory, text)?;
    symlink(std::path::absolute(in_memory)?, in_bundle)
}

pub(super) fn failed(error: &dyn std::fmt::Display) -> StartError {
    StartError::new(
        Reason::SecretsInjectionFailed,
        &format!("its secrets and files cannot be provided: {error}"),
    )
}

/// Mounts a tmpfs, without swap if the kernel supports that.
fn mount(dir: &Path) -> io::Result<()> {
    const OPTIONS: [&CStr; 2] = [c"size=8m,mode=700,noswap", c"size=8m,mode=700"];
    let flags = MountFlags::NODEV | MountFlags::NOSUID;
    fs::create_dir_all(dir)?;
    match rustix::mount::mount("tmpfs", dir, "tmpfs", flags, OPTIONS[0]) {
        Err(Errno::INVAL) => Ok(rustix::mount::mount("tmpfs", dir, "tmpfs", flags, OPTIONS[1])?),
        mounted => Ok(mounted?),
    }
}

fn write(to: &Path, file: &File, ids: HostIds) -> io::Result<()> {
    make_dirs(to.parent().unwrap_or(to), ids)?;
    let mut made = fs::File::create_new(to)?;
    made.write_all(file.content.as_bytes())?;
    fchown(&made, Some(ids.uid), Some(ids.gid))?;
    // Most servers that start as root switch to another user.
    let readers = if ids.uid == ids.root { 0o777 } else { 0o700 };
    made.set_permissions(Permissions::from_mode(mode(file) & readers))
}

fn mode(file: &File) -> u32 {
    if file.executable { 0o555 } else { 0o444 }
}

fn make_dirs(innermost: &Path, ids: HostIds) -> io::Result<()> {
    let missing: Vec<&Path> = innermost.ancestors().take_while(|dir| !dir.exists()).collect();
    missing.into_iter().rev().try_for_each(|dir| make_dir(dir, ids))
}

fn make_dir(dir: &Path, ids: HostIds) -> io::Result<()> {
    fs::create_dir(dir)?;
    chown(dir, Some(ids.root), Some(ids.root))?;
    fs::set_permissions(dir, Permissions::from_mode(0o755))
}

/// Creates an empty file below `root` as the mount point for `file`. Returns its path inside the container.
///
/// Symbolic links to directories are followed within the image, as the app would follow them. If the file's own path is
/// a link, the link is replaced.
fn mount_point(root: &Path, spec: &InstanceSpec, file: &File, ids: HostIds) -> io::Result<String> {
    if let Some(problem) = File::path_problem(&file.path) {
        return Err(io::Error::new(ErrorKind::InvalidInput, problem));
    }

    // Walk down to the file's directory, and create each directory that is missing.
    let (parent, name) = file.path.rsplit_once('/').expect("the path is absolute");
    let top = directory(root, "/")?.ok_or(ErrorKind::NotFound)?;
    let mut dir = top.clone();
    let mut walked_path = String::new();
    for part in parent.split('/').skip(1) {
        walked_path.extend(["/", part]);
        if let Some(existing) = directory(root, &walked_path)? {
            dir = existing;
        } else {
            dir = dir.join(part);
            make_dir(&dir, ids)?;
        }
    }

    // Validate the resolved path too, because links may lead to a place where the manifest must not put a file.
    let target = dir.join(name);
    let relative = target.strip_prefix(&top).ok().and_then(Path::to_str).ok_or(ErrorKind::NotADirectory)?;
    let path = format!("/{relative}");
    let mut problem = File::path_problem(&path);
    for volume in &spec.volumes {
        if directory(root, &volume.path)?.is_some_and(|dir| target.starts_with(dir)) {
            problem = Some("that is in a volume; choose a path beside it".to_owned());
        }
    }
    if let Some(problem) = problem {
        let text = format!("a link in the image leads to {path}: {problem}");
        return Err(io::Error::new(ErrorKind::InvalidInput, text));
    }

    if let Err(error) = fs::remove_file(&target)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }

    // Give the empty file the real file's mode, because a later check reads it to see if the app's program can run.
    fs::File::create_new(&target)?.set_permissions(Permissions::from_mode(mode(file)))?;
    Ok(path)
}

/// The path on the host, without links, of a directory of the image. No process changes the image yet.
fn directory(root: &Path, path: &str) -> io::Result<Option<PathBuf>> {
    let dir = open_in(root, path, OFlags::DIRECTORY, ResolveFlags::empty())?;
    dir.map(|dir| fs::read_link(format!("/proc/self/fd/{}", dir.as_raw_fd()))).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_point_stays_in_the_image() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("image");
        let host = dir.path().join("host");
        for made in [root.join("run"), root.join("proc"), host.clone()] {
            fs::create_dir_all(made).expect("made");
        }
        fs::write(root.join("zone"), "of the image").expect("written");
        for (link, to) in [("var", "/run"), ("localtime", "/zone"), ("kernel", "/proc")] {
            symlink(to, root.join(link)).expect("a link");
        }
        symlink(&host, root.join("out")).expect("a link");
        let at = |path: &str| {
            let file = File { path: path.into(), content: "".into(), executable: false };
            mount_point(&root, &crate::fixtures::spec(1), &file, HostIds::new(&Identity::default(), None))
                .map_err(|error| error.kind())
        };
        assert_eq!(at("/var/new/a"), Ok("/run/new/a".to_owned()));
        assert!(root.join("run/new/a").is_file());
        assert_eq!(at("/localtime"), Ok("/localtime".to_owned()));
        assert_eq!(fs::read_to_string(root.join("zone")).expect("read"), "of the image");
        assert_eq!(at("/kernel/a"), Err(ErrorKind::InvalidInput));
        assert_eq!(at("/out/a"), Err(ErrorKind::AlreadyExists));
        assert_eq!(at("/zone/a"), Err(ErrorKind::NotADirectory));
        assert_eq!(at("/var/new"), Err(ErrorKind::IsADirectory));
        assert_eq!(fs::read_dir(host).expect("listed").count(), 0);
    }
}
