//! Shared volumes in a container. Other instances change them at the same time, and may put links anywhere in them.
//!
//! So nothing in one is reached by a path: directories are opened one by one without following links, the runtime gets
//! a subdirectory as a mount of its descriptor, and no other mount may lie in the volume. No directory is replaced
//! either, since others may have it mounted: what the image has is moved into it.
//!
//! The result does not depend on whether a reader or a writer starts first. A directory belongs to root until a writer
//! that is not root mounts it.

use super::{Access, Bind, OTHER_MOUNTS, unavailable, volume_root};
use crate::runtime::{
    StartError,
    folders::{self, Seeds},
    secrets_file,
    user::Identity,
};
use holdfast_agent_host::{cleanup::remove_tree, paths::InstancePaths};
use holdfast_guest::shared::{
    ownership::{Role, mark_as_copied_into},
    seed::Seed,
    volume_root::{Owner, UNFINISHED, VolumeRoot, copy_tree},
};
use holdfast_types::{
    plan::{InstanceSpec, Reason},
    volume::Sharing,
};
use rustix::{
    fs::{CWD, Dir, FlockOperation, Mode, OFlags, RenameFlags},
    io::Errno,
    path::Arg,
};
use std::{
    ffi::OsString,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsFd, AsRawFd},
        unix::fs::{PermissionsExt, fchown},
    },
    path::{Path, PathBuf},
};

/// With more directories than this a volume counts as filled, also without files.
const EMPTY_DIRS_MAX: usize = 64;
/// Steps of the resolution of one path in an image.
const PATH_STEPS_MAX: usize = 256;

/// Prepares the shared volumes of an instance, and returns the binds that are ready to mount. `root` is the root of the
/// instance's image. Subdirectories of volumes are mounted in [`InstancePaths::staged_mounts`]. Blocks on the disk.
///
/// # Errors
/// The manifest does not fit the image, or a volume cannot be written.
pub(crate) fn prepare(
    binds: Vec<Bind>,
    seeds: &Seeds,
    access: Access,
    root: &Path,
    paths: &InstancePaths,
    spec: &InstanceSpec,
    user: &Identity,
) -> Result<Vec<Bind>, StartError> {
    if !binds.is_empty() {
        check_apart(root, spec).map_err(|why| StartError::new(Reason::ImageInvalid, &why))?;
    }

    let mut prepared = Vec::new();
    for (index, mut bind) in binds.into_iter().enumerate() {
        let Some(sharing) = bind.mount.sharing.clone() else { continue };
        // A read-only mount never changes the owner of files, so the owner need not exist in this image.
        if sharing.read_only {
            bind.mount.owner = None;
        }
        let volume = VolumeRoot {
            seed: seeds.get(&bind.mount.path).cloned(),
            ..volume_root(&bind, root, spec, user)?
        };

        // While another instance may still write to the volume, only the validation in `volume_root` runs.
        if access == Access::Waiting {
            continue;
        }

        let path = &bind.mount.path;
        let dir = prepare_shared(&volume, &sharing, access).map_err(|error| unavailable(path, &error))?;
        // A volume whose files need a new owner is left out until it has a snapshot.
        let Some(dir) = dir else { continue };
        let source = if sharing.subdir.is_some() {
            let target = paths.staged_mounts.join(format!("subdir-{index}"));
            mount_dir(&dir, target).map_err(|error| unavailable(path, &error))?
        } else {
            bind.source.clone()
        };
        prepared.push(Bind { source, ..bind });
    }
    Ok(prepared)
}

fn mount_dir(dir: &File, target: PathBuf) -> io::Result<PathBuf> {
    fs::create_dir_all(&target)?;
    rustix::mount::mount_bind(format!("/proc/self/fd/{}", dir.as_raw_fd()), &target)?;
    Ok(target)
}

/// Opens the directory of a shared volume that is to be mounted, and creates it if it is missing. For a writable mount,
/// this also sets the directory's owner, and copies the image's content into it if it has no files yet.
///
/// Returns `None` if existing files need a new owner, which requires a snapshot first.
fn prepare_shared(volume: &VolumeRoot<'_>, sharing: &Sharing, access: Access) -> io::Result<Option<File>> {
    // Instances that start at the same time prepare the volume one after another.
    let lock = File::open(volume.dir.parent().expect("it is in the volume's file system"))?;
    rustix::fs::flock(&lock, FlockOperation::LockExclusive)?;

    // If the manifest names a folder to fill the volume from, copy it in while the volume has no files.
    let mut dir = open_dir(CWD, volume.dir)?;
    if let Some(seed) = &volume.seed
        && dirs_without_files(&dir)?.is_some()
    {
        fill_from_folder(volume, seed, sharing, &dir)?;
    }

    let mut is_new = false;
    if let Some(subdir) = &sharing.subdir {
        for name in subdir.split('/') {
            (dir, is_new) = make_dir(&dir, name)?;
        }
    }
    if sharing.read_only {
        return Ok(Some(dir));
    }

    let is_unowned = is_new || owner_of(&dir)? == Owner::ROOT;

    // `dirs_without_files` returns `None` as soon as it finds a file.
    let empty_dirs = dirs_without_files(&dir)?;
    let has_files = empty_dirs.is_none();
    let role = if sharing.is_first { Role::First } else { Role::Other };
    let ownership = volume.ownership(dir.try_clone()?, role)?;
    if access == Access::WriterWithoutSnapshot && has_files && ownership.needs_snapshot()? {
        return Ok(None);
    }
    ownership.settle()?;

    // The manifest's owner wins. Otherwise a directory keeps the owner that it already has.
    let current_owner = owner_of(&dir)?;
    let default_owner = if is_unowned { volume.usual_owner()? } else { current_owner };
    let new_owner = volume.owners.declared.unwrap_or(default_owner);

    if let Some(empty_dirs) = empty_dirs {
        // Instances with read-only mounts may have created subdirectories, which still belong to root.
        for empty_dir in &empty_dirs {
            if owner_of(empty_dir).is_ok_and(|owner| owner == Owner::ROOT) {
                fchown(empty_dir, Some(new_owner.uid), Some(new_owner.gid))?;
            }
        }

        // Copy the image's content, unless the manifest names a folder to fill the volume from.
        if volume.seed.is_none()
            && let Some(content) = volume.content_path()
        {
            let staging_dir = volume.dir.with_file_name(UNFINISHED);
            let filled = fill(&content, &staging_dir, &dir);
            // Remove the staging directory even if the copy has failed.
            remove_tree(&staging_dir)?;
            filled?;
            if is_unowned {
                dir.set_permissions(fs::metadata(content)?.permissions())?;
            }
        }
    }

    if new_owner != current_owner {
        fchown(&dir, Some(new_owner.uid), Some(new_owner.gid))?;
    }
    Ok(Some(dir))
}

/// Fills all of a volume from a folder. A reader does that too, because it may start first. Its files belong to root, and
/// pass to the first writer like files that were copied in.
fn fill_from_folder(top: &VolumeRoot<'_>, seed: &Seed, sharing: &Sharing, dir: &File) -> io::Result<()> {
    let owner =
        if sharing.read_only { Owner::ROOT } else { top.owners.declared.unwrap_or(top.usual_owner()?) };
    let new = top.dir.with_file_name(UNFINISHED);
    remove_tree(&new)?;
    fs::create_dir(&new)?;
    let filled = seed.write(&new, owner).and_then(|()| move_into(&new, dir));
    remove_tree(&new).and(filled)?;
    if owner == Owner::ROOT && dirs_without_files(dir)?.is_none() {
        mark_as_copied_into(dir);
    }
    Ok(())
}

fn open_dir(parent: impl AsFd, name: impl Arg) -> rustix::io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(parent, name, flags, Mode::empty()).map(File::from)
}

fn owner_of(dir: &File) -> io::Result<Owner> {
    dir.metadata().map(|metadata| Owner::of(&metadata))
}

/// Opens a directory in another, and says whether it had to be made. A new one has the owner of its parent.
fn make_dir(parent: &File, name: &str) -> io::Result<(File, bool)> {
    if matches!(name, "" | "." | "..") {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let is_new = match rustix::fs::mkdirat(parent, name, Mode::RWXU) {
        Ok(()) => true,
        Err(Errno::EXIST) => false,
        Err(error) => return Err(error.into()),
    };
    let dir = open_dir(parent, name).map_err(|error| match error {
        Errno::NOTDIR | Errno::LOOP => io::Error::other(format!("{name} in its subdir is a file or a link")),
        error => error.into(),
    })?;
    if is_new {
        let wanted = owner_of(parent)?;
        fchown(&dir, Some(wanted.uid), Some(wanted.gid))?;
        dir.set_permissions(Permissions::from_mode(0o755))?;
    }
    Ok((dir, is_new))
}

/// A directory and all below it, if there is nothing else in them.
fn dirs_without_files(top: &File) -> io::Result<Option<Vec<File>>> {
    let mut pending = vec![top.try_clone()?];
    let mut visited = Vec::new();
    while let Some(dir) = pending.pop() {
        for entry in Dir::read_from(&dir)? {
            let entry = entry?;
            if matches!(entry.file_name().to_bytes(), b"." | b"..") {
                continue;
            }
            match open_dir(&dir, entry.file_name()) {
                Ok(below) if pending.len() + visited.len() < EMPTY_DIRS_MAX => pending.push(below),
                _ => return Ok(None),
            }
        }
        visited.push(dir);
    }
    Ok(Some(visited))
}

/// Copies a directory of the image to `new`, which no instance sees, and moves into `to` what that does not have.
fn fill(content: &Path, new: &Path, to: &File) -> io::Result<()> {
    remove_tree(new)?;
    fs::create_dir(new)?;
    copy_tree(content, new)?;
    move_into(new, to)
}

/// Moves what `new` has and `to` does not have into `to`.
fn move_into(new: &Path, to: &File) -> io::Result<()> {
    rustix::fs::syncfs(to)?;
    let mut pending = vec![(new.to_owned(), to.try_clone()?)];
    while let Some((from, to)) = pending.pop() {
        for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
            let path = entry.path();
            let name = entry.file_name();
            match rustix::fs::renameat_with(CWD, &path, &to, &name, RenameFlags::NOREPLACE) {
                Err(Errno::EXIST) if entry.file_type()?.is_dir() => {
                    if let Ok(below) = open_dir(&to, &name) {
                        pending.push((path, below));
                    }
                }
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

/// How a path resolves in an image.
#[derive(Default)]
struct Resolved {
    /// Each path on the way.
    passed: Vec<PathBuf>,
    /// The parts of the path that are links.
    links: Vec<PathBuf>,
    end: PathBuf,
}

/// Follows links as the runtime does, within `root`. What does not exist is taken as it is written.
fn resolve(root: &Path, path: &str) -> Result<Resolved, String> {
    let mut rest = parts_in_reverse(path.as_ref());
    let mut resolved = Resolved::default();
    for _ in 0..PATH_STEPS_MAX {
        let Some(part) = rest.pop() else { return Ok(resolved) };
        match part.to_str() {
            Some("/") => resolved.end.clear(),
            Some(".") => {}
            Some("..") => {
                resolved.end.pop();
            }
            _ => {
                resolved.end.push(part);
                resolved.passed.push(resolved.end.clone());
                if let Ok(target) = fs::read_link(root.join(&resolved.end)) {
                    resolved.links.push(resolved.end.clone());
                    resolved.end.pop();
                    rest.extend(parts_in_reverse(&target));
                }
            }
        }
    }
    Err(format!("{path} leads through too many links in the image; choose another path"))
}

fn parts_in_reverse(path: &Path) -> Vec<OsString> {
    path.iter().rev().map(OsString::from).collect()
}

/// The paths at which an instance gets a mount.
fn mount_paths(spec: &InstanceSpec) -> Vec<&str> {
    let mut paths: Vec<&str> = spec.volumes.iter().map(|mount| mount.path.as_str()).collect();
    for file in &spec.files {
        // Files beside the secrets are in that mount.
        if !folders::carries(spec, file) && !Path::new(&file.path).starts_with(secrets_file::FILES) {
            paths.push(&file.path);
        }
    }
    paths.extend(OTHER_MOUNTS);
    paths.extend(spec.tmpfs.keys().map(String::as_str));
    paths.extend(folders::mounted(spec).map(|folder| folder.path.as_str()));
    paths
}

/// Whether the mount at a path is a `tmpfs` or a folder without a layer. Neither has links in it.
fn is_free_of_links(spec: &InstanceSpec, path: &str) -> bool {
    spec.tmpfs.contains_key(path)
        || folders::mounted(spec).any(|folder| folder.path == path && folder.source.is_none())
}

/// Rejects mounts of which one leads through another, unless that is a `tmpfs` that hides no link on the way. The
/// runtime, as root, could be led into a shared volume there.
fn check_apart(root: &Path, spec: &InstanceSpec) -> Result<(), String> {
    let mut mounts = Vec::new();
    for path in mount_paths(spec) {
        mounts.push((path, resolve(root, path)?));
    }

    for (path, Resolved { passed, links, .. }) in &mounts {
        for (outer, Resolved { end, .. }) in &mounts {
            let on_the_way = if is_free_of_links(spec, outer) { links } else { passed };
            // A mount's own end does not count as lying in that mount.
            if on_the_way.iter().any(|step| step.starts_with(end) && (step != end || path != outer)) {
                return Err(format!(
                    "{path} lies in {outer}, and with a shared volume no mount may lie in another; choose a path beside it"
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{super::tests::BindFixture, *};
    use holdfast_golden::assert_wording;
    use holdfast_types::{VolumeId, volume::Mount};
    use std::os::unix::fs::symlink;

    /// Prepares the volume at `/data` for a user.
    fn mount(fixture: &BindFixture, uid: u32, read_only: bool, subdir: Option<&str>) -> io::Result<File> {
        let bind =
            Bind { source: fixture.at("volume/data"), mount: Mount::new(VolumeId::from_u128(1), "/data") };
        let spec = InstanceSpec { user: Some(uid.to_string()), ..crate::fixtures::spec(1) };
        let user = Identity { uid, gid: uid, groups: Vec::new() };
        let top = volume_root(&bind, &fixture.at("image"), &spec, &user).expect("the image fits");
        let sharing = Sharing { read_only, subdir: subdir.map(Into::into), is_first: false };
        prepare_shared(&top, &sharing, Access::WriterWithoutSnapshot).map(|dir| dir.expect("no files pass"))
    }

    #[test]
    fn writer_fills_and_owns_what_a_reader_has_mounted_first() {
        let fixture = BindFixture::new();
        fixture.write("image/data/static/css/main", "of the image");
        let read = mount(&fixture, 33, true, Some("static")).expect("made");
        assert!(fixture.names("volume/data/static").is_empty());
        mount(&fixture, 1000, false, None).expect("prepared");
        assert_eq!(
            (owner_of(&read).expect("open"), fixture.names("volume")),
            (Owner { uid: 1000, gid: 1000 }, vec!["data".into()])
        );
        assert!(open_dir(&read, "css").is_ok(), "the reader's directory was not replaced");
        for other in [0, 2000] {
            mount(&fixture, other, false, None).expect("prepared");
            assert_eq!(fixture.owner_and_mode("volume/data").0, 1000);
        }
        mount(&fixture, 2000, false, Some("jobs/done")).expect("made");
        assert_eq!(
            ["volume/data/jobs", "volume/data/jobs/done"].map(|at| fixture.owner_and_mode(at).0),
            [1000, 2000]
        );
    }

    #[test]
    fn subdir_follows_no_link() {
        let fixture = BindFixture::new();
        fixture.write("host/private", "of the host");
        symlink(fixture.at("host"), fixture.at("volume/data/out")).expect("a link");
        for subdir in ["out", "out/new", ".."] {
            assert!(mount(&fixture, 1000, false, Some(subdir)).is_err(), "{subdir}");
        }
        assert_eq!((fixture.names("host"), fixture.owner_and_mode("host").0), (vec!["private".into()], 0));
    }

    #[test]
    fn rejects_mount_in_shared_volume_but_allows_other_links() {
        let fixture = BindFixture::new();
        fixture.write("image/var/lib/file", "");
        symlink("../run", fixture.at("image/var/run")).expect("a link");
        let check = |path: &str, tmpfs: &str| {
            let mut spec = crate::fixtures::spec(1);
            spec.volumes = vec![Mount::new(VolumeId::from_u128(1), path)];
            spec.tmpfs.insert(tmpfs.into(), holdfast_types::ByteSize::from_mib(1));
            check_apart(&fixture.at("image"), &spec)
        };
        assert_eq!(check("/var/run/db", "/run"), Ok(()));
        let message = check("/var/run/db", "/run/db/cache").expect_err("nested");
        assert_wording!("mount inside a shared volume", message);
        assert!(message.starts_with("/run/db/cache"), "{message}");
        let message = check("/var/run", "/tmp").expect_err("nested");
        assert_wording!("secrets inside a shared volume", message);
        assert!(message.starts_with("/run/secrets"), "{message}");
    }
}
