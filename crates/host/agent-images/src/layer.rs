//! Unpacked layers. Images share a layer if the ones below it are the same too.
//!
//! A layer is used before it is durable. Its marker names the boot until then, and a layer of an earlier boot is
//! deleted: a power failure can leave empty files of the right name and size.

use crate::access::Origins;
use holdfast_types::{ByteSize, Digest};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// The version of the marker. Layers with another one are deleted.
const VERSION: u32 = 1;

const MARKER: &str = "complete";

/// The maximum size of a marker.
const MARKER_BYTES: u64 = 4096;

/// A complete layer. It is not evicted while this is referenced.
#[derive(Debug)]
pub struct Layer {
    pub dir: PathBuf,
    /// The directory of its files, for an overlay mount.
    pub files: PathBuf,
    pub marker: Marker,
    /// Known from the records of images, and from pulls since the start.
    pub origins: Origins,
    durable: AtomicBool,
}

/// The properties of a complete layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    version: u32,
    /// The chain id of the OCI image specification: it identifies the layer and all below it.
    pub chain: Digest,
    /// Bytes and files of this layer and all below it, for the limits of an image.
    pub unpacked: ByteSize,
    pub entries: u64,
    /// The disk space of this layer.
    pub disk: ByteSize,
    /// The app in whose share of the disk it counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// Whether it hides all layers below it.
    pub is_opaque: bool,
    /// The users and groups of its files that need a line of their own in a user namespace.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub large_ids: BTreeSet<u32>,
    /// The boot in which it was made, until it is durable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot: Option<String>,
}

impl Marker {
    pub fn new(chain: Digest, budget: &crate::decompress::Budget, is_opaque: bool) -> Self {
        let unpacked = budget.unpacked();
        let entries = budget.files();
        let disk = budget.disk();
        let app = budget.room.as_ref().map(|room| room.app.clone());
        let large_ids = budget.large_ids.clone();
        let boot = Some(boot_id());
        Self { version: VERSION, chain, unpacked, entries, disk, app, is_opaque, large_ids, boot }
    }

    /// Marks the layer in `dir` as complete.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        fs::write(dir.join(MARKER), serde_json::to_vec(self).expect("a marker is plain data"))
    }
}

/// Reads a small JSON file; `None` if it is missing, too large or malformed.
pub fn read_json<T: DeserializeOwned>(path: &Path, limit: u64) -> Option<T> {
    let metadata = fs::symlink_metadata(path).ok()?;
    if !metadata.is_file() || metadata.len() > limit {
        return None;
    }
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

impl Layer {
    pub fn new(dir: PathBuf, marker: Marker) -> Self {
        let durable = AtomicBool::new(marker.boot.is_none());
        Self { files: dir.join("diff"), dir, marker, origins: Origins::default(), durable }
    }

    /// The layer in a directory; `None` if it is incomplete or may have been damaged by a power failure.
    pub fn find(dir: PathBuf) -> Option<Self> {
        let marker: Marker = read_json(&dir.join(MARKER), MARKER_BYTES)?;
        let is_same_boot = marker.boot.as_ref().is_none_or(|boot| *boot == boot_id());
        let is_named = dir.file_name().is_some_and(|name| name == marker.chain.hex());
        (marker.version == VERSION && is_same_boot && is_named && dir.join("diff").is_dir())
            .then(|| Self::new(dir, marker))
    }

    pub fn is_durable(&self) -> bool {
        self.durable.load(Ordering::Relaxed)
    }

    /// Marks the layer as durable. To be called after its files were synced.
    pub fn mark_durable(&self) -> io::Result<()> {
        let marker = Marker { boot: None, ..self.marker.clone() };
        let new = self.dir.join("complete.new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(&marker).expect("a marker is plain data"))?;
        file.sync_all()?;
        fs::rename(new, self.dir.join(MARKER))?;
        sync_dir(&self.dir)?;
        self.durable.store(true, Ordering::Relaxed);
        Ok(())
    }
}

fn boot_id() -> String {
    holdfast_agent_host::boot::boot_id().unwrap_or_default()
}

/// The directories of the layers that are visible from above, lowest first.
pub fn visible(layers: &[Arc<Layer>]) -> Vec<PathBuf> {
    let lowest = layers.iter().rposition(|layer| layer.marker.is_opaque).unwrap_or(0);
    layers[lowest..].iter().map(|layer| layer.files.clone()).collect()
}

/// The chain id of a layer.
pub fn chain_id(below: Option<&Digest>, diff_id: &Digest) -> Digest {
    match below {
        None => diff_id.clone(),
        Some(below) => Digest::from_sha256(Sha256::digest(format!("{below} {diff_id}")).into()),
    }
}

/// Makes the entries of a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    Ok(rustix::fs::fsync(open_dir(dir)?)?)
}

/// Makes everything on the file system of a directory durable. Syncing each file would take minutes.
pub fn sync_all(dir: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(open_dir(dir)?)?)
}

fn open_dir(dir: &Path) -> io::Result<rustix::fd::OwnedFd> {
    Ok(rustix::fs::open(dir, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?)
}
