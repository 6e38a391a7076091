//! An image in the cache, as instances hold it.

use crate::{access::Origins, layer::Layer};
use holdfast_oci::ImageConfig;
use holdfast_types::Digest;
use std::{
    fs,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

/// A cached image. It is not evicted while this is referenced.
#[derive(Debug)]
pub struct UnpackedImage {
    /// The digest of its manifest.
    pub digest: Digest,
    /// The directories of its layers, lowest first, for an overlay mount. Other images share them: they are read-only.
    pub layers: Vec<PathBuf>,
    pub config: ImageConfig,
    /// Where its root disk is, once [`crate::ImageStore::ensure_disk`] has made that.
    pub disk: PathBuf,
    /// The size of that disk, or zero.
    pub disk_bytes: AtomicU64,
    /// The app that has made that disk since the agent started.
    pub disk_app: OnceLock<String>,
    pub reference: String,
    pub origins: Origins,
    /// Keeps the layers from being deleted.
    pub pinned_layers: Vec<Arc<Layer>>,
}

impl UnpackedImage {
    /// A directory of the host that is not in the cache, with its root disk beside it.
    pub fn of_directory(dir: PathBuf) -> Self {
        let (config, disk_bytes, disk_app, reference, origins, pinned_layers) = <_>::default();
        let digest = Digest::from_sha256([0; 32]);
        let disk = dir.with_extension("erofs");
        Self {
            digest,
            layers: vec![dir],
            config,
            disk,
            disk_bytes,
            disk_app,
            reference,
            origins,
            pinned_layers,
        }
    }

    /// The users and groups of its files that need a line of their own in a user namespace, from the top layer down.
    pub fn large_ids(&self) -> impl Iterator<Item = u32> {
        self.pinned_layers.iter().rev().flat_map(|layer| layer.marker.large_ids.iter().copied())
    }

    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// The app that its disk counts for. After a restart of the agent that is its top layer's.
    pub fn disk_app(&self) -> Option<&str> {
        self.disk_app.get().or_else(|| self.pinned_layers.last()?.marker.app.as_ref()).map(String::as_str)
    }

    pub fn measure_disk(&self) {
        self.disk_bytes.store(fs::metadata(&self.disk).map_or(0, |found| found.len()), Ordering::Relaxed);
    }
}
