//! The record of a cached image: its configuration and its layers.

use crate::{
    access::{Access, Origin},
    layer::read_json,
};
use holdfast_oci::ImageConfig;
use holdfast_types::{Digest, limits, plan::PinnedImage};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fs::{self, FileTimes},
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// The version of the record. Images with another one are pulled again.
const VERSION: u32 = 1;

const MAX_BYTES: u64 = 2 * limits::IMAGE_METADATA_BYTES.bytes();

/// One image. The modification time of the file is the last use of the image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    version: u32,
    /// The reference with which it was pulled first.
    pub reference: String,
    pub digest: Digest,
    /// The chain ids of its layers, lowest first.
    pub layers: Vec<Digest>,
    pub config: ImageConfig,
    origins: BTreeSet<Origin>,
}

impl Record {
    pub fn new(image: &PinnedImage, access: &Access, layers: Vec<Digest>, config: ImageConfig) -> Self {
        let PinnedImage { reference, digest } = image.clone();
        Self {
            version: VERSION,
            reference,
            digest,
            layers,
            config,
            origins: access.origin().into_iter().collect(),
        }
    }

    /// The repositories that have delivered all of the image.
    pub fn origins(&self) -> BTreeSet<Origin> {
        self.origins.clone()
    }

    /// Adds the origins of an earlier pull of the image.
    pub fn add_origins(&mut self, origins: BTreeSet<Origin>) {
        self.origins.extend(origins);
    }

    /// Writes it into a directory. It becomes durable together with the layers.
    pub fn write(&self, dir: &Path, scratch: &Path) -> io::Result<()> {
        fs::write(scratch, serde_json::to_vec(self).expect("a record is plain data"))?;
        fs::rename(scratch, path(dir, &self.digest))
    }

    /// Reads a record and the last use of the image; `None` if it is malformed.
    pub fn read(path: &Path) -> Option<(Self, SystemTime)> {
        let record: Self = read_json(path, MAX_BYTES)?;
        let is_named = path.file_name().is_some_and(|name| name == record.digest.hex());
        (record.version == VERSION && is_named).then_some((record, fs::metadata(path).ok()?.modified().ok()?))
    }
}

/// The path of an image's record.
pub fn path(dir: &Path, digest: &Digest) -> PathBuf {
    dir.join(digest.hex())
}

/// Notes that an image was used. If that fails, the image may be evicted too early.
pub fn touch(dir: &Path, digest: &Digest, at: SystemTime) {
    let file = fs::File::options().write(true).open(path(dir, digest));
    let _best_effort = file.and_then(|file| file.set_times(FileTimes::new().set_modified(at)));
}
