//! Sends each folder with a `source` as an image of one layer, which the cluster keeps and guards like any pushed image.
//!
//! The archive has no times and no owners, so an unchanged folder has the same digest and is not sent again. Links in a
//! folder stay links and are never followed. `.git`, `__pycache__`, sockets and pipes are left out.

use super::{
    layers::{CONFIG, compress, scratch},
    push::{Blob, Target},
};
use crate::{
    consent::{Consent, Thing},
    failure::Failure,
    files::directory::Entry,
};
use holdfast_oci::{Descriptor, ImageManifest, digest_of};
use holdfast_types::{
    Digest, Name,
    manifest::{Folder, Manifest, Process},
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};
use tar::{EntryType, Header};

/// The most files, links and directories in a folder.
const ENTRIES_MAX: usize = 100_000;
/// The largest total size of a folder's files, in bytes.
const BYTES_MAX: u64 = 1 << 30;

/// The real path of each folder that is on this machine, by its `source`.
pub(super) struct Layers(BTreeMap<String, PathBuf>);

/// What is at a path in a layer.
#[derive(Debug, PartialEq, Eq)]
enum Member {
    Directory,
    /// A file of the folder.
    File,
    /// An empty file over which a file of the manifest is mounted.
    MountPoint,
    Link(PathBuf),
}

/// The members of a layer, by their paths in it. A directory comes before what is in it.
type Members = BTreeMap<PathBuf, Member>;

impl Layers {
    /// Finds the folders of a manifest, and notes those that need consent.
    pub(super) fn find(manifest: &Manifest, consent: &Consent) -> Result<Self, Failure> {
        let folders = manifest.workloads().flat_map(|(_, workload)| &workload.folders);
        let mut paths = BTreeMap::new();
        for source in
            folders.filter(|folder| folder.layer().is_none()).filter_map(|folder| folder.source.as_ref())
        {
            let real = consent.register_path(Path::new(source)).map_err(|error| unsent(source, &error))?;
            paths.insert(source.clone(), real);
        }
        Ok(Self(paths))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sends the folders, and replaces each `source` by the reference of its layer.
    pub(super) async fn send(
        &self,
        target: &Target<'_>,
        manifest: &mut Manifest,
        consent: &Consent,
    ) -> Result<(), Failure> {
        let declared = manifest.clone();
        for (name, workload) in manifest.workloads_mut() {
            let process = workload.clone();
            for folder in &mut workload.folders {
                let Some(source) = &folder.source else { continue };
                let Some(root) = self.0.get(source) else { continue };

                let mut members = list(root, consent).map_err(|error| unsent(source, &error))?;
                if declared.volume_filled_by(name, folder).is_none() {
                    add_mount_points(&mut members, &declared, name, &process, folder);
                }

                let dir = scratch()?;
                let diff_id = pack(root, &members, consent, &dir.path().join("layer.tar"))
                    .map_err(|error| unsent(source, &error))?;
                let digest = push(target, dir.path(), diff_id).await?;
                folder.source = Some(target.repository.reference(&digest));
            }
        }
        Ok(())
    }
}

fn unsent(source: &str, error: &io::Error) -> Failure {
    Failure::usage(
        format!("the folder {source} cannot be sent: {error}"),
        "check its path and its permissions; if it has the data of a local run, mount a named volume instead",
    )
}

/// Lists the files, links and directories below `root` that `consent` allows the project to read. `root` must be a
/// canonical path.
fn list(root: &Path, consent: &Consent) -> io::Result<Members> {
    let mut members = Members::new();
    let mut total_bytes = 0;

    let mut pending_directories = vec![PathBuf::new()];
    while let Some(directory) = pending_directories.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let is_unsent = holdfast_compose::UNSENT_NAMES.into_iter().any(|name| entry.file_name() == name);
            if is_unsent || !consent.allows(&Thing::Path(entry.path())) {
                continue;
            }

            // In an image layer, a name that begins with `.wh.` is a whiteout, which would delete another file.
            let path = directory.join(entry.file_name());
            if entry.file_name().to_string_lossy().starts_with(".wh.") {
                return Err(io::Error::other(format!("a layer cannot have the name {}", path.display())));
            }

            // `DirEntry::metadata` does not follow links.
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                pending_directories.push(path.clone());
                members.insert(path, Member::Directory);
            } else if metadata.is_symlink() {
                members.insert(path, Member::Link(fs::read_link(entry.path())?));
            } else if metadata.is_file() {
                total_bytes += metadata.len();
                members.insert(path, Member::File);
            }

            if members.len() > ENTRIES_MAX || total_bytes > BYTES_MAX {
                let limit = format!("it has more than {ENTRIES_MAX} files or {} MiB", BYTES_MAX >> 20);
                return Err(io::Error::other(limit));
            }
        }
    }
    Ok(members)
}

/// Adds a place for each mount inside a folder. The host cannot make one in a read-only layer.
fn add_mount_points(
    members: &mut Members,
    manifest: &Manifest,
    name: &Name,
    process: &Process,
    folder: &Folder,
) {
    let volumes = manifest.mounts_of(name).map(|(_, path)| path);
    let others = process.tmpfs.keys().chain(process.folders.iter().map(|other| &other.path));
    let directories = volumes.chain(others.map(String::as_str)).map(|path| (path, Member::Directory));
    let files = process.files.iter().map(|file| (file.path.as_str(), Member::MountPoint));

    for (path, member) in directories.chain(files) {
        let Some(path) = folder.below(path).map(Path::new) else { continue };
        members.retain(|other, _| !other.starts_with(path));
        for parent in path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
            members.insert(parent.to_owned(), Member::Directory);
        }
        members.insert(path.to_owned(), member);
    }
}

/// Writes the `members` of the folder `root` to a tar archive at `to`, and returns the archive's digest.
///
/// All entries get a fixed owner and time, and are readable by every user.
fn pack(root: &Path, members: &Members, consent: &Consent, to: &Path) -> io::Result<Digest> {
    let mut archive = tar::Builder::new(io::BufWriter::new(File::create(to)?));
    for (path, member) in members {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(0);
        header.set_mode(0o755);

        match member {
            Member::Directory => {
                header.set_entry_type(EntryType::Directory);
                archive.append_data(&mut header, path, io::empty())?;
            }
            // A mount point is an empty file.
            Member::MountPoint => archive.append_data(&mut header, path, io::empty())?,
            Member::Link(target) => {
                header.set_entry_type(EntryType::Symlink);
                archive.append_link(&mut header, path, target)?;
            }
            Member::File => {
                let Entry::File(file) = consent.open(&root.join(path))? else {
                    return Err(changed_meanwhile(path));
                };
                let metadata = file.metadata()?;
                let is_executable = metadata.permissions().mode() & 0o100 != 0;
                header.set_size(metadata.len());
                header.set_mode(if is_executable { 0o755 } else { 0o644 });

                let mut content = file.take(metadata.len());
                archive.append_data(&mut header, path, &mut content)?;

                // `limit` is the number of expected bytes that could not be read.
                let has_shrunk = content.limit() > 0;
                if has_shrunk {
                    return Err(changed_meanwhile(path));
                }
            }
        }
    }
    archive.into_inner()?.flush()?;

    // All members were allowed when they were listed. If consent is missing now, a member was replaced in the meantime
    // by a link that leads outside the allowed folders.
    if !consent.missing().is_empty() {
        return Err(io::Error::other("it has changed while it was read"));
    }
    super::file_sync::digest_of_file(to)
}

fn changed_meanwhile(path: &Path) -> io::Error {
    io::Error::other(format!("{} has changed while it was read", path.display()))
}

fn unwritable(dir: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("cannot write to {}: {error}", dir.display()))
}

/// Pushes `layer.tar` of a temporary directory as an image, and returns the digest of that image.
async fn push(target: &Target<'_>, dir: &Path, diff_id: Digest) -> Result<Digest, Failure> {
    let layer =
        compress(&dir.join("layer.tar"), &dir.join("layer")).map_err(|error| unwritable(dir, &error))?;

    let config = serde_json::json!({
        "architecture": target.platform.architecture,
        "os": target.platform.os,
        "config": {},
        "rootfs": {"type": "layers", "diff_ids": [diff_id]},
    });
    let config = config.to_string().into_bytes();
    let descriptor = Descriptor::new(CONFIG, digest_of(&config), config.len() as u64);
    let path = dir.join("config");
    fs::write(&path, config).map_err(|error| unwritable(dir, &error))?;

    let manifest = ImageManifest { config: descriptor.clone(), layers: vec![layer.descriptor.clone()] };
    target.push(&[layer, Blob { descriptor, path }], manifest.to_json()).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consent::Grants;

    #[test]
    fn layer_has_links_as_links_and_no_git() {
        let dir = tempfile::tempdir().expect("a directory");
        let shop = dir.path().canonicalize().expect("a real path").join("shop");
        fs::create_dir_all(shop.join(".git")).expect("made");
        fs::write(shop.join("logo"), [0xff, 0]).expect("written");
        std::os::unix::fs::symlink("../private", shop.join("link")).expect("linked");
        let consent = Consent::new(&shop, &Grants::default());
        let members = list(&shop, &consent).expect("listed");
        let link = (PathBuf::from("link"), Member::Link("../private".into()));
        assert_eq!(members, Members::from([link, (PathBuf::from("logo"), Member::File)]));
        let digest = || pack(&shop, &members, &consent, &dir.path().join("layer.tar")).expect("packed");
        let first = digest();
        fs::write(shop.join("logo"), [0xff, 0]).expect("written");
        assert_eq!(digest(), first);
        fs::write(shop.join("logo"), [0xff, 1]).expect("written");
        assert_ne!(digest(), first);
    }
}
