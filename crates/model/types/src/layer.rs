//! What instances write outside of volumes: the data in their writable layers, and the layers that hosts keep.
//!
//! The reasons are in `docs/internals/layers.md`.

use crate::{ByteSize, DurationMs, EnvId, InstanceId, Name, Timestamp, manifest::Volume};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, path::Path};

/// How long a host keeps the layer of an instance that has ended.
pub const LAYER_KEPT: DurationMs = DurationMs::from_secs(48 * 3600);
/// The most layers that one host keeps.
pub const KEPT_LAYERS_MAX: usize = 256;
/// The most [`DataPath`]s in one report.
pub const DATA_PATHS_MAX: usize = 16;
/// The most [`DataPath::files`].
pub const DATA_FILES_MAX: usize = 32;

/// Data that an instance has written: a whole directory, or some files in a directory that it shares with code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataPath {
    /// The absolute path of the directory.
    pub dir: String,
    /// The names of the files. Without any, all that the app has made in the directory is meant.
    pub files: BTreeSet<String>,
    pub kind: DataKind,
    /// The data is not larger than this. It is rounded up, so that it seldom changes.
    pub size: ByteSize,
}

/// Why files count as data, which decides how a volume holds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DataKind {
    /// A database, which one instance has to itself.
    Database,
    /// Uploads, which instances share.
    Uploads,
    /// The image declares the directory with `VOLUME`.
    ImageVolume,
    /// A manifest has given the directory a volume.
    Declared,
}

impl DataPath {
    /// A whole directory of unknown size.
    pub fn whole(dir: &str, kind: DataKind) -> Self {
        Self { dir: dir.to_owned(), files: BTreeSet::new(), kind, size: ByteSize::default() }
    }

    /// The absolute paths of the files, or that of the directory.
    pub fn paths(&self) -> Vec<String> {
        if self.files.is_empty() {
            return vec![self.dir.clone()];
        }
        let dir = self.dir.trim_end_matches('/');
        self.files.iter().map(|name| format!("{dir}/{name}")).collect()
    }

    /// Whether a path is a part of the data, or the data is below it.
    pub fn overlaps(&self, path: &str) -> bool {
        self.paths().iter().any(|own| Volume::overlap(own, path))
    }

    /// The part of the data that is not at or below one of these paths.
    pub fn without<'a>(&self, paths: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let mut rest = self.clone();
        for path in paths {
            if Path::new(&rest.dir).starts_with(path) {
                return None;
            }
            if !rest.files.is_empty() {
                rest.files.retain(|name| Path::new(&self.dir).join(name) != Path::new(path));
                if rest.files.is_empty() {
                    return None;
                }
            }
        }
        Some(rest)
    }

    /// Whether an agent could have found this. Apps choose the names, and a guest may report anything.
    pub fn is_valid_finding(&self) -> bool {
        matches!(self.kind, DataKind::Database | DataKind::Uploads)
            && self.files.len() <= DATA_FILES_MAX
            && self.files.iter().all(|name| !name.contains('/'))
            && self.paths().iter().all(|path| Volume::path_problem(path).is_none())
    }
}

impl fmt::Display for DataPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let paths = self.paths();
        match paths.len() {
            1 | 2 => f.write_str(&paths.join(" and ")),
            count => write!(f, "{} and {} more files beside it", paths[0], count - 1),
        }
    }
}

/// Names all of some data, for a sentence.
pub fn listed<'a>(data: impl IntoIterator<Item = &'a DataPath>) -> String {
    data.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The layer of an instance that has ended, as its host keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptLayer {
    /// The instance that wrote it.
    pub instance: InstanceId,
    /// The environment of that instance.
    pub env: EnvId,
    pub process: Name,
    /// The number of the release that it ran.
    pub release: u32,
    /// When the instance ended.
    pub ended: Timestamp,
    /// What the layer takes of the disk.
    pub size: ByteSize,
}
