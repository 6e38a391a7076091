//! What the agent asks of the image cache: an image, its root disk, and eviction.

use crate::{
    access::Access,
    cache::{Cache, Evict, IMAGE_UNUSED_TTL, Pull, PullKey, State, open},
    disk_share::Room,
    download::PullProgress,
    error::{ImageError, ImageErrorKind, OpenError, PullError, ok_if_missing},
    pull, record, root_disk,
    unpacked_image::UnpackedImage,
};
use futures_util::FutureExt;
use holdfast_agent_host::tenant::{Slot, Tenant};
use holdfast_oci::Registries;
use holdfast_types::{
    ByteSize, Digest, DurationMs, InstanceNote, limits,
    plan::{PinnedImage, StoredImages},
    registry::Credential,
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

/// The delay between a pull and the sync of its layers, so that instances start first.
const IMAGE_SYNC_DELAY: DurationMs = DurationMs::from_secs(3);

/// The number of pulls since the start of the agent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pulls {
    pub started: u64,
    pub failed: u64,
}

/// The image cache of this host. Clones share it.
#[derive(Clone)]
pub struct ImageStore {
    cache: Arc<Cache>,
    /// In whose shares its pulls count.
    tenant: Option<Tenant>,
}

impl ImageStore {
    /// Opens the cache in `dir`, creates it if it is missing, and deletes incomplete content.
    ///
    /// # Errors
    /// The directory cannot be created, read or cleaned.
    pub fn open(dir: &Path, registries: impl Into<Registries>) -> Result<Self, OpenError> {
        open(dir, registries.into())
            .map(|cache| Self { cache: Arc::new(cache), tenant: None })
            .map_err(|source| OpenError { path: dir.to_owned(), source })
    }

    /// [`Self::ensure_as`] with the rights of the machine, without a login.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub async fn ensure(&self, image: &PinnedImage) -> Result<Arc<UnpackedImage>, ImageError> {
        self.ensure_as(image, Access::MACHINE, std::future::ready(None)).await
    }

    /// Returns an image, and pulls it unless it is cached for these rights. `login` is awaited only for a pull. Concurrent
    /// calls for the same image share the pull, which continues if a caller is cancelled.
    ///
    /// # Errors
    /// See [`ImageError`]. A slow pull is not an error.
    pub async fn ensure_as(
        &self,
        image: &PinnedImage,
        access: Access,
        login: impl Future<Output = Option<Credential>>,
    ) -> Result<Arc<UnpackedImage>, ImageError> {
        if let Some(found) = self.cached(&image.digest).filter(|found| access.may_use(&found.origins)) {
            return Ok(found);
        }
        let key = PullKey { image: image.clone(), access: access.clone(), login: login.await };
        let mut released = self.cache.slots.releases();
        let pull = loop {
            {
                let mut state = self.cache.state.lock();
                if let Some(found) = state.find(&image.digest).filter(|found| access.may_use(&found.origins))
                {
                    return Ok(found);
                }
                if let Some(pull) = self.join_or_start(&mut state, &key) {
                    break pull;
                }
            }
            released.changed().await.expect("the sender lives in self");
        };
        pull.await
    }

    /// Makes the root disk of a cached image unless that is intact. It counts like a pull, and continues if the caller is
    /// cancelled.
    pub async fn ensure_disk(
        &self,
        pinned: &PinnedImage,
        image: &Arc<UnpackedImage>,
    ) -> Result<(), ImageError> {
        if root_disk::is_intact(&image.disk) {
            return Ok(());
        }

        // The slot is taken before the lock, so that no tenant waits for the share of another.
        let tenant = self.tenant.clone().unwrap_or_else(|| Tenant::unknown("host"));
        let slot = self.cache.slots.take(tenant.holders()).await;
        let turn = self.cache.unpack_lock(&image.digest).lock_owned().await;
        if root_disk::is_intact(&image.disk) {
            return Ok(());
        }

        let cache = self.cache.clone();
        let image = image.clone();
        let task = holdfast_agent_host::blocking::blocking(move || {
            let _held = (turn, slot);
            make_disk(&cache, &image, &tenant)
        });
        task.await.map_err(|error| error.about(pinned))
    }

    /// A handle of this cache whose pulls count in the shares of a tenant: of concurrent pulls, and of the disk.
    pub fn for_tenant(&self, tenant: Tenant) -> Self {
        Self { cache: self.cache.clone(), tenant: Some(tenant) }
    }

    /// A message if the tenant cannot start to pull this image now.
    pub fn pull_wait(&self, image: &Digest, tenant: &Tenant) -> Option<String> {
        let over = self.cache.slots.refusal(tenant.holders())?;
        let is_cached = self.cache.state.lock().images.contains_key(image);
        (!is_cached).then(|| format!("waiting to pull its image: {over}"))
    }

    /// A pull can be joined only after it has a slot, so no tenant waits for the share of another.
    fn join_or_start(&self, state: &mut State, key: &PullKey) -> Option<Pull> {
        if let Some(pull) = state.pulls.get(key) {
            return Some(pull.clone());
        }
        let tenant = self.tenant.clone().unwrap_or_else(|| Tenant::unknown("host"));
        let slot = self.cache.slots.try_take_nested(tenant.holders()).ok()?;
        let room = self.tenant.as_ref().map(|tenant| Arc::new(Room::new(self.cache.clone(), tenant.app())));
        state.rooms.retain(|room| room.strong_count() > 0);
        state.rooms.extend(room.as_ref().map(Arc::downgrade));
        let pull = self.start(key.clone(), slot, room);
        state.pulls.insert(key.clone(), pull.clone());
        Some(pull)
    }

    /// The number of pulls.
    pub fn pulls(&self) -> Pulls {
        Pulls {
            started: self.cache.pulls_started.load(Ordering::Relaxed),
            failed: self.cache.pulls_failed.load(Ordering::Relaxed),
        }
    }

    /// The progress of the pull of this image, if there is one.
    pub fn pull_progress(&self, image: &Digest) -> Option<InstanceNote> {
        self.cache.state.lock().progress.get(image).map(PullProgress::note)
    }

    /// Starts a pull in a task of its own, and returns a future that all callers can share.
    fn start(&self, key: PullKey, slot: Slot, room: Option<Arc<Room>>) -> Pull {
        let task = tokio::spawn(run_pull(self.cache.clone(), key.clone(), slot, room));
        let cache = self.cache.clone();
        async move {
            task.await.unwrap_or_else(|error| {
                cache.state.lock().pulls.remove(&key);
                Err(PullError::Interrupted(format!("background task failed: {error}")).about(&key.image))
            })
        }
        .boxed()
        .shared()
    }

    pub fn cached(&self, digest: &Digest) -> Option<Arc<UnpackedImage>> {
        self.cache.state.lock().find(digest)
    }

    /// The cached images and their sizes.
    pub fn stored(&self) -> StoredImages {
        self.cache.state.lock().stored()
    }

    /// Evicts unused images, the least recently used first, and returns the freed space. Blocks on the disk.
    ///
    /// An image is unused if it is not in `keep` and nothing refers to it. Layers that other images share are kept.
    ///
    /// # Errors
    /// The disk failed. Some images may be evicted already.
    pub fn evict_unused(&self, keep: &BTreeSet<Digest>, extent: Evict) -> Result<ByteSize, io::Error> {
        let cache = &self.cache;
        let now = SystemTime::now();
        // The images in `keep` count as used now.
        for digest in keep {
            if let Some(cached) = cache.state.lock().images.get_mut(digest) {
                cached.last_used = now;
                record::touch(&cache.records(), digest, now);
            }
        }

        let mut freed = cache.blobs.evict(&|| self.has_enough_space(extent))?.bytes();
        if !self.has_enough_space(extent) {
            freed += cache.remove_partial_downloads()?;
        }

        loop {
            freed += cache.remove_unused_layers()?;

            // An image can be evicted if its last use was before `cutoff`. With enough space, that is one TTL ago.
            // While space is short, `cutoff` lies in the future, so that any unused image qualifies.
            let ttl = Duration::from(IMAGE_UNUSED_TTL);
            let cutoff = if self.has_enough_space(extent) { now - ttl } else { now + ttl };
            let Some(oldest) = cache.state.lock().take_oldest(keep, cutoff) else { break };

            fs::remove_file(record::path(&cache.records(), &oldest.digest)).or_else(ok_if_missing)?;
            fs::remove_file(&oldest.disk).or_else(ok_if_missing)?;
            freed += oldest.disk_bytes();
            tracing::info!(digest = %oldest.digest, "evicted an unused image");
        }

        // Make all layers durable. The previous agent may have exited before it synced its newest layers.
        cache.sync();
        Ok(ByteSize::from_bytes(freed))
    }

    fn has_enough_space(&self, extent: Evict) -> bool {
        extent == Evict::AsNeeded
            && self.cache.free_space().is_ok_and(|free| free >= limits::DISK_RESUME_FREE_BYTES)
    }
}

/// Makes the root disk of an image, within the tenant's share of the disk. Blocks.
fn make_disk(cache: &Arc<Cache>, image: &UnpackedImage, tenant: &Tenant) -> Result<(), PullError> {
    let room = Arc::new(Room::new(cache.clone(), tenant.app()));
    cache.state.lock().rooms.push(Arc::downgrade(&room));
    room.reserve_download(image.pinned_layers.iter().map(|layer| layer.marker.disk.bytes()).sum())?;

    image.disk_app.get_or_init(|| tenant.app().to_owned());
    root_disk::make(image, &cache.scratch_path("disk"))?;
    image.measure_disk();
    Ok(())
}

/// Pulls an image and adds it to the cache. Holds the slot and the room until then.
async fn run_pull(
    cache: Arc<Cache>,
    key: PullKey,
    slot: Slot,
    room: Option<Arc<Room>>,
) -> Result<Arc<UnpackedImage>, ImageError> {
    let PullKey { image, access, login } = &key;
    cache.pulls_started.fetch_add(1, Ordering::Relaxed);
    let pull_result = match pull::pull(&cache, image, access, login.clone(), room.as_ref()).await {
        Ok((record, layers)) => cache.add(record, layers).map_err(PullError::from),
        Err(error) => Err(error),
    };

    {
        let mut state = cache.state.lock();
        state.pulls.remove(&key);
        state.progress.remove(&image.digest);
    }
    drop(slot);
    drop(room);

    let result = pull_result.map_err(|error| {
        cache.pulls_failed.fetch_add(1, Ordering::Relaxed);
        let mut error = error.about(image);
        if error.kind == ImageErrorKind::DiskFull {
            error.explain(&cache.disk_usage());
        }
        error
    });
    tokio::spawn(sync_later(cache));
    result
}

/// Makes new layers durable after a delay, because the instances that start now need the disk first.
async fn sync_later(cache: Arc<Cache>) {
    tokio::time::sleep(IMAGE_SYNC_DELAY.into()).await;
    if let Err(error) = tokio::task::spawn_blocking(move || cache.sync()).await {
        tracing::error!(%error, "syncing layers has failed");
    }
}
