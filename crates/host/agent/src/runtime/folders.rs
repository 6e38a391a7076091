//! The `folders` of an instance: each one is mounted read-only, or fills the volume at its path.
//!
//! A folder with a `source` is the only layer of an image in the cache. Any other is made of the `files` below its path.

use super::StartError;
use holdfast_agent_images::UnpackedImage;
use holdfast_guest::shared::seed::{Seed, SeedFile};
use holdfast_types::{
    manifest::{File, Folder, Volume},
    plan::{InstanceSpec, Reason},
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The image of each folder that has a `source`, by the folder's path. A folder whose image is missing here is empty, as
/// in a command that only verifies a backup.
pub(crate) type Layers = BTreeMap<String, Arc<UnpackedImage>>;

/// What fills each volume that has a folder, by the volume's path.
pub(crate) type Seeds = BTreeMap<String, Seed>;

/// Refuses folders that this instance cannot have. The other functions rely on its checks of paths.
pub(super) fn check(spec: &InstanceSpec, layers: &Layers) -> Result<(), StartError> {
    for folder in &spec.folders {
        let layer = layers.get(&folder.path);
        let files = spec.files.iter().map(|file| &file.path).filter(|path| folder.below(path).is_some());
        let mut paths = std::iter::once(&folder.path).chain(&folder.directories).chain(files);
        let problem = if layer.is_some() && spec.microvm.is_some() {
            Some(
                "a microVM cannot have a folder that is sent as a layer; put its files into the image"
                    .to_owned(),
            )
        } else if layer.is_some_and(|image| image.layers.len() != 1) {
            Some("its source is an image that does not have exactly one layer; name a directory".to_owned())
        } else {
            paths.find_map(|path| Volume::path_problem(path))
        };
        if let Some(problem) = problem {
            return Err(StartError::new(
                Reason::ImageInvalid,
                &format!("the folder {}: {problem}", folder.path),
            ));
        }
    }
    Ok(())
}

/// The folders that are mounted, which are those without a volume at their path.
pub(super) fn mounted(spec: &InstanceSpec) -> impl Iterator<Item = &Folder> {
    spec.folders.iter().filter(|folder| spec.volumes.iter().all(|mount| mount.path != folder.path))
}

/// The innermost folder that a path lies in.
pub(super) fn around<'a>(spec: &'a InstanceSpec, path: &str) -> Option<&'a Folder> {
    spec.folders.iter().filter(|folder| folder.below(path).is_some()).max_by_key(|folder| folder.path.len())
}

/// Whether a file comes with its folder, and so needs no mount of its own.
pub(super) fn carries(spec: &InstanceSpec, file: &File) -> bool {
    let Some(folder) = around(spec, &file.path) else { return false };
    let is_hidden_by_tmpfs = spec
        .tmpfs
        .keys()
        .any(|tmpfs| folder.below(tmpfs).is_some() && Path::new(&file.path).starts_with(tmpfs));
    folder.source.is_none() && !is_hidden_by_tmpfs
}

/// The directory of the host that has the files of a folder with a `source`.
pub(super) fn layer_of<'a>(layers: &'a Layers, folder: &Folder) -> Option<&'a PathBuf> {
    layers.get(&folder.path)?.layers.first()
}

/// The content of each folder. `spec` has the values of its secrets.
pub(super) fn seeds(spec: &InstanceSpec, layers: &Layers) -> Seeds {
    spec.folders.iter().map(|folder| (folder.path.clone(), seed_of(folder, spec, layers))).collect()
}

fn seed_of(folder: &Folder, spec: &InstanceSpec, layers: &Layers) -> Seed {
    if let Some(layer) = layer_of(layers, folder) {
        return Seed::Directory(layer.clone());
    }

    let directories =
        folder.directories.iter().filter_map(|path| folder.below(path)).map(PathBuf::from).collect();
    let mut files = Vec::new();
    for file in &spec.files {
        if let Some(path) = folder.below(&file.path) {
            files.push(SeedFile {
                path: path.into(),
                content: file.content.to_string(),
                is_executable: file.executable,
            });
        }
    }
    Seed::Listed { directories, files }
}

/// Whether a program may be found in a folder, where the image does not show it. `search_path` is the value of `PATH`.
pub(super) fn may_have_program(spec: &InstanceSpec, program: &str, cwd: &Path, search_path: &str) -> bool {
    if program.contains('/') {
        is_in_folder(spec, &cwd.join(program))
    } else {
        search_path.split(':').any(|dir| is_in_folder(spec, &cwd.join(dir)))
    }
}

fn is_in_folder(spec: &InstanceSpec, path: &Path) -> bool {
    spec.folders.iter().any(|folder| path.starts_with(&folder.path))
}
