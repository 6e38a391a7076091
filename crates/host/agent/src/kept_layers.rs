//! The layers of instances that have ended, which a host keeps for a while (docs/internals/layers.md).
//!
//! ```text
//!  layers/<instance>/disk          what was `instances/<instance>/disk`, unmounted
//!  layers/<instance>/layer.json    whose it was, and when it ended
//!  layers/mounts/<number>          a layer, while something reads it
//! ```

use crate::runtime::layer::{GUEST_IMAGE, GUEST_MARK};
use holdfast_agent_host::{
    cleanup::{remove_tree, unmount, unmount_all_in},
    paths::AgentPaths,
};
use holdfast_types::{
    DurationMs, EnvId, InstanceId, Timestamp,
    layer::{KEPT_LAYERS_MAX, KeptLayer, LAYER_KEPT},
};
use holdfast_volume_pool::Scratch;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

const DISK: &str = "disk";
const RECORD: &str = "layer.json";
const MOUNTS: &str = "mounts";
/// All layers together take at most this part of the disk.
const DISK_PARTS: u64 = 10;
/// The bounds spare a layer that is younger than this: a volume may be about to adopt its data.
const SPARED_FOR: DurationMs = DurationMs::from_secs(600);

/// The kept layers of a host.
pub(crate) struct KeptLayers {
    paths: AgentPaths,
    records: Mutex<BTreeMap<InstanceId, KeptLayer>>,
    /// Held while a layer changes its place or is mounted. Counts the mounts.
    moving: Mutex<u64>,
    /// Notified when a layer was added.
    pub(crate) added: tokio::sync::Notify,
}

/// A layer that can be read until this is dropped.
pub(crate) struct MountedLayer {
    pub(crate) dir: PathBuf,
}

impl MountedLayer {
    /// The image of the layer if a guest has written it. The host never mounts that.
    pub(crate) fn guest_image(&self) -> io::Result<Option<PathBuf>> {
        if !self.dir.join(GUEST_MARK).exists() {
            return Ok(None);
        }

        // QEMU owns the directory of the image, and could put a link there at any time. It cannot reach this second name.
        let image = self.dir.join("guest-image");
        if let Err(error) = fs::hard_link(self.dir.join(GUEST_IMAGE), &image)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error);
        }
        if fs::symlink_metadata(&image)?.is_file() {
            Ok(Some(image))
        } else {
            Err(io::ErrorKind::InvalidData.into())
        }
    }
}

impl Drop for MountedLayer {
    fn drop(&mut self) {
        let _the_next_agent_does_it = unmount(&self.dir).and_then(|()| fs::remove_dir(&self.dir));
    }
}

impl KeptLayers {
    /// Reads the records, and unmounts what an earlier agent was reading. Blocks.
    pub(crate) fn open(paths: AgentPaths, now: Timestamp) -> Self {
        if let Err(error) = unmount_all_in(&paths.layers.join(MOUNTS)) {
            tracing::warn!(%error, "cannot unmount the layers that were being read");
        }

        let mut records = BTreeMap::new();
        for entry in fs::read_dir(&paths.layers).into_iter().flatten().flatten() {
            let Ok(id) = entry.file_name().to_string_lossy().parse() else { continue };
            let stored = fs::read(entry.path().join(RECORD)).unwrap_or_default();
            records.insert(id, serde_json::from_slice(&stored).unwrap_or_else(|_| Self::unknown(id, now)));
        }
        Self { paths, records: Mutex::new(records), moving: Mutex::new(0), added: Default::default() }
    }

    /// The record of a layer whose owner a power cut has erased. It can still fill a volume.
    pub(crate) fn unknown(instance: InstanceId, ended: Timestamp) -> KeptLayer {
        let process = "unknown".parse().expect("it is a name");
        KeptLayer { instance, env: EnvId::from_u128(0), process, release: 0, ended, size: Default::default() }
    }

    fn dir(&self, id: InstanceId) -> PathBuf {
        self.paths.layers.join(id.to_string())
    }

    /// The layers, newest first.
    pub(crate) fn list(&self) -> Vec<KeptLayer> {
        let mut layers: Vec<KeptLayer> = self.records.lock().values().cloned().collect();
        layers.sort_by_key(|layer| std::cmp::Reverse(layer.ended));
        layers
    }

    /// The environment and the release whose instance has written a kept layer.
    pub(crate) fn owner_of(&self, id: InstanceId) -> Option<(EnvId, u32)> {
        self.records.lock().get(&id).map(|layer| (layer.env, layer.release))
    }

    /// Takes over the layer of an instance that has no run. The size of `record` is measured here. Blocks.
    pub(crate) fn keep(&self, record: KeptLayer) -> io::Result<()> {
        let id = record.instance;
        let dir = self.dir(id);

        let moving = self.moving.lock();
        remove_tree(&dir)?;
        fs::create_dir(&dir)?;
        let (size, file_system) =
            Scratch::put_away(&self.paths.instance(id).disk, &dir.join(DISK)).map_err(io::Error::other)?;
        let record = KeptLayer { size, ..record };
        self.records.lock().insert(id, record.clone());
        drop(moving);
        self.added.notify_one();

        drop(file_system);
        fs::write(dir.join(RECORD), serde_json::to_vec(&record)?)
    }

    /// Mounts the layer of an instance, whether that has ended or not; `None` if there is none. Blocks.
    pub(crate) fn mount(&self, id: InstanceId) -> io::Result<Option<MountedLayer>> {
        let mut count = self.moving.lock();
        let places = [self.paths.instance(id).disk, self.dir(id).join(DISK)];
        let Some(disk) = places.iter().map(PathBuf::as_path).find(|disk| Path::exists(disk)) else {
            return Ok(None);
        };

        *count += 1;
        let mounted = MountedLayer { dir: self.paths.layers.join(MOUNTS).join(count.to_string()) };
        fs::create_dir_all(&mounted.dir)?;
        Scratch::show(disk, &mounted.dir).map_err(io::Error::other)?;
        Ok(Some(mounted))
    }

    /// Deletes the layers for which `is_unwanted` returns true. Blocks.
    pub(crate) fn remove_if(&self, is_unwanted: impl Fn(&KeptLayer) -> bool) {
        for layer in self.list().iter().filter(|layer| is_unwanted(layer)) {
            self.remove(layer.instance);
        }
    }

    /// Deletes the layers whose time is over, and those beyond the bounds, unless they are `pinned`. Blocks.
    pub(crate) fn expire(&self, now: Timestamp, disk_bytes: u64, pinned: &BTreeSet<InstanceId>) {
        self.remove_if(|layer| now >= layer.ended.plus(LAYER_KEPT) && !pinned.contains(&layer.instance));

        let may_go =
            |layer: &KeptLayer| now >= layer.ended.plus(SPARED_FOR) && !pinned.contains(&layer.instance);
        loop {
            let layers = self.list();
            let next = if layers.len() > KEPT_LAYERS_MAX {
                oldest_of_largest(&layers, |_| 1, |layer| !pinned.contains(&layer.instance))
            } else if layers.iter().map(|layer| layer.size.bytes()).sum::<u64>() > disk_bytes / DISK_PARTS {
                oldest_of_largest(&layers, |layer| layer.size.bytes(), may_go)
            } else {
                None
            };
            let Some(id) = next else { return };
            self.remove(id);
        }
    }

    /// Deletes one layer that is not `pinned`, to make room. Returns whether there was one. Blocks.
    pub(crate) fn evict_one(&self, pinned: &BTreeSet<InstanceId>) -> bool {
        let next = oldest_of_largest(
            &self.list(),
            |layer| layer.size.bytes(),
            |layer| !pinned.contains(&layer.instance),
        );
        next.inspect(|id| self.remove(*id)).is_some()
    }

    fn remove(&self, id: InstanceId) {
        self.records.lock().remove(&id);
        if let Err(error) = remove_tree(&self.dir(id)) {
            tracing::warn!(instance = %id, %error, "cannot delete its kept layer; the next agent retries");
        }
    }
}

/// The oldest layer that may go, of the environment whose layers weigh most. So no environment pushes out those of others.
fn oldest_of_largest(
    layers: &[KeptLayer],
    weight: impl Fn(&KeptLayer) -> u64,
    may_go: impl Fn(&KeptLayer) -> bool,
) -> Option<InstanceId> {
    let mut weights: BTreeMap<EnvId, u64> = BTreeMap::new();
    for layer in layers {
        *weights.entry(layer.env).or_default() += weight(layer);
    }
    let candidates = layers.iter().filter(|layer| may_go(layer));
    candidates
        .max_by_key(|layer| (weights[&layer.env], std::cmp::Reverse(layer.ended)))
        .map(|layer| layer.instance)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::ByteSize;

    #[test]
    fn layers_go_by_age_and_from_the_environment_that_takes_most() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = KeptLayers::open(AgentPaths::new(dir.path()), Timestamp::ZERO);
        let hour = |count: u64| Timestamp::from_ms(count * 3_600_000);
        for (id, env, ended, mib) in [(1, 1, 0, 1), (2, 1, 1, 1), (3, 1, 10, 1), (4, 2, 20, 6), (5, 2, 30, 6)]
        {
            let instance = InstanceId::from_u128(id);
            let unknown = KeptLayers::unknown(instance, hour(ended));
            let layer = KeptLayer { env: EnvId::from_u128(env), size: ByteSize::from_mib(mib), ..unknown };
            store.records.lock().insert(instance, layer);
        }
        let left = || store.list().iter().map(|layer| layer.instance.as_u128()).collect::<Vec<_>>();

        let pinned = BTreeSet::from([InstanceId::from_u128(1)]);
        store.expire(hour(50), 1000 << 20, &pinned);
        assert_eq!(left(), [5, 4, 3, 1], "only its time ends a layer that no volume waits for");
        store.expire(hour(50), 100 << 20, &pinned);
        assert_eq!(left(), [5, 3, 1], "a tenth of the disk");
        while store.evict_one(&pinned) {}
        assert_eq!(left(), [1]);
    }
}
