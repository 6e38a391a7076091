//! `folders`: directories of the project that a process gets instead of those of its image.

use super::{Manifest, Process, Runtime, Volume, check::Errors, is_default};
use crate::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, path::Path};

/// The most folders that a process has.
const FOLDERS_MAX: usize = 32;
/// The most entries in the `directories` of one folder.
const DIRECTORIES_MAX: usize = 64;
/// The longest `source`, in bytes.
const SOURCE_BYTES_MAX: usize = 512;

/// A directory in an instance. It has only its `source` and the `files` below its path. If a volume is mounted at the same
/// path, the folder fills that whole volume while the volume is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Folder {
    /// The absolute path of the directory in the instance.
    pub path: String,
    /// A directory, relative to the manifest. `apply` sends it as a layer, and the release has the layer's reference here.
    #[serde(default, skip_serializing_if = "is_default")]
    pub source: Option<String>,
    /// The absolute paths of empty directories in a folder that has no `source`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub directories: BTreeSet<String>,
}

impl Folder {
    /// The rest of an absolute path that lies in the folder. There is none for the folder's own path.
    pub fn below<'a>(&self, path: &'a str) -> Option<&'a str> {
        path.strip_prefix(self.path.as_str())?.strip_prefix('/')
    }
}

impl Manifest {
    /// The volume that a folder of a process or a task fills. Without one the folder is read-only.
    pub fn volume_filled_by<'a>(&'a self, name: &'a Name, folder: &Folder) -> Option<&'a Volume> {
        self.mounts_of(name).find(|(_, path)| *path == folder.path).map(|(volume, _)| volume)
    }

    pub(super) fn check_folders(&self, name: &Name, process: &Process, errors: &mut Errors) {
        let path = format!("{}.folders", self.workload_path(name));
        if process.folders.len() > FOLDERS_MAX {
            errors.add(path, format!("expected at most {FOLDERS_MAX} folders"));
            return;
        }
        for (index, folder) in process.folders.iter().enumerate() {
            let is_repeated = process.folders[..index].iter().any(|other| other.path == folder.path);
            let problem = Volume::path_problem(&folder.path)
                .or_else(|| {
                    is_repeated.then(|| "an earlier folder has this path; remove one of them".to_owned())
                })
                .or_else(|| content_problem(process, folder))
                .or_else(|| self.nesting_problem(name, process, folder));
            if let Some(problem) = problem {
                errors.add(format!("{path}[{index}].path"), problem);
            }
        }
    }

    /// Why a folder cannot be where it is, given the other mounts of its process.
    fn nesting_problem(&self, name: &Name, process: &Process, folder: &Folder) -> Option<String> {
        let own = Path::new(&folder.path);
        if let Some((_, at)) = self.mounts_of(name).find(|(_, at)| *at != folder.path && own.starts_with(at))
        {
            return Some(format!(
                "a volume is at {at}, and a folder cannot be in one; choose a path beside it, or copy the files \
                 into the volume"
            ));
        }
        let files = process.files.iter().map(|file| &file.path);
        let mut same = process.tmpfs.keys().filter(|at| **at == folder.path).chain(files);
        let at = same.find(|at| own.starts_with(at))?;
        Some(format!("a file or a tmpfs is at {at}; choose another path"))
    }
}

fn content_problem(process: &Process, folder: &Folder) -> Option<String> {
    let are_all_inside = folder
        .directories
        .iter()
        .all(|path| folder.below(path).is_some() && Volume::path_problem(path).is_none());
    if folder.directories.len() > DIRECTORIES_MAX || !are_all_inside {
        return Some(format!(
            "expected at most {DIRECTORIES_MAX} `directories`, with absolute paths in the folder"
        ));
    }

    let source = folder.source.as_ref()?;
    if !(1..=SOURCE_BYTES_MAX).contains(&source.len()) {
        Some(format!("expected a `source` of 1 to {SOURCE_BYTES_MAX} characters"))
    } else if !folder.directories.is_empty() {
        Some("a folder has `source` or `directories`; remove one of them".to_owned())
    } else if process.runtime == Runtime::Microvm {
        Some(
            "a microVM cannot have a folder that is sent as a layer; put its files into the image".to_owned(),
        )
    } else {
        None
    }
}
