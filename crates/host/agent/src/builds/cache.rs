//! The caches of builds: one [disk](holdfast_volume_pool::cache_disk) for each environment.
//!
//! A disk is in `idle/` between builds, and in `open/` during one. What an agent finds in `open/` at its start may be
//! damaged, and is deleted.

use crate::runtime::bind_mounts::Bind;
use holdfast_agent_host::{
    blocking::blocking,
    cleanup::{remove_tree, unmount},
    disk_pressure::{self, Space},
};
use holdfast_types::{
    ByteSize, EnvId, VolumeId,
    build::CACHE_DIR,
    plan::{InstanceSpec, Reason},
    volume::Mount,
};
use holdfast_volume_pool::cache_disk;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    error::Error,
    fs::{self, Metadata},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::OwnedMutexGuard;

/// The smallest disk that a build starts with.
const SIZE_MIN: ByteSize = ByteSize::from_mib(128);
/// A cache that no build has used for this long is deleted.
const IDLE_MAX: Duration = Duration::from_secs(14 * 86_400);
/// All idle caches together take at most this fraction of the host's disk.
const DISK_PARTS: u64 = 5;

/// Why a build gets no cache disk.
#[derive(Debug, thiserror::Error)]
pub(super) enum CacheError {
    /// The host's disk cannot be measured.
    #[error("the free space of its host is not known")]
    UnknownSpace,
    /// The host has no room for even the smallest cache.
    #[error("the disk of its host is nearly full")]
    HostFull,
    /// The cache's directory cannot be created, or its image cannot be marked for a guest.
    #[error("{0}")]
    Io(io::Error),
    /// The image cannot be created, allocated or mounted.
    #[error(transparent)]
    Disk(#[from] holdfast_volume_pool::Error),
}

/// The caches on one host.
pub(super) struct Caches {
    dir: PathBuf,
    /// Held from the start of an environment's build until its disk is idle again.
    turns: Mutex<BTreeMap<EnvId, Arc<tokio::sync::Mutex<()>>>>,
    /// Held while room is measured and taken.
    room: Mutex<()>,
}

/// The cache of a running build. It becomes idle when this is dropped, which must be after the build is removed.
pub(crate) struct Cache {
    caches: Arc<Caches>,
    env: EnvId,
    /// The mounted directory or, for a microVM, the image.
    source: PathBuf,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Cache {
    /// Where the build has it.
    pub(crate) fn bind(&self) -> Bind {
        Bind {
            source: self.source.clone(),
            mount: Mount::new(VolumeId::from_u128(self.env.as_u128()), CACHE_DIR),
        }
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        let caches = Arc::clone(&self.caches);
        let env = self.env;
        let turn = self.turn.take();
        std::thread::spawn(move || {
            if let Err(error) = caches.make_idle(env) {
                tracing::warn!(%error, "the cache of a build cannot be kept");
            }
            discard(&caches.open_dir(env));
            drop(turn);
            caches.evict(None);
        });
    }
}

fn discard(open_dir: &Path) {
    if let Err(error) = unmount(&open_dir.join("mount")).and_then(|()| remove_tree(open_dir)) {
        tracing::warn!(%error, "cannot remove {}", open_dir.display());
    }
}

fn allocated(file: &Metadata) -> u64 {
    file.blocks() * 512
}

impl Caches {
    pub(super) fn open(dir: PathBuf) -> Arc<Self> {
        // If this fails, so does the first build, which says why.
        let _made = fs::DirBuilder::new().mode(0o700).recursive(true).create(dir.join("idle"));
        if let Ok(entries) = fs::read_dir(dir.join("open")) {
            for entry in entries.flatten() {
                discard(&entry.path());
            }
        }
        Arc::new(Self { dir, turns: Mutex::default(), room: Mutex::default() })
    }

    fn open_dir(&self, env: EnvId) -> PathBuf {
        self.dir.join(format!("open/{env}"))
    }

    fn idle_image(&self, env: EnvId) -> PathBuf {
        self.dir.join(format!("idle/{env}"))
    }

    /// The cache of a build's environment, of at most `limit`.
    pub(super) async fn take(
        self: &Arc<Self>,
        spec: &InstanceSpec,
        limit: ByteSize,
    ) -> Result<Cache, CacheError> {
        let env = spec.env_id;
        let turn = {
            let mut turns = self.turns.lock();
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            Arc::clone(turns.entry(env).or_default())
        };
        let turn = Some(turn.lock_owned().await);

        let caches = Arc::clone(self);
        let spec = spec.clone();
        blocking(move || match caches.make_open(&spec, limit.bytes()) {
            Ok(source) => Ok(Cache { caches, env, source, turn }),
            Err(error) => {
                discard(&caches.open_dir(env));
                Err(error)
            }
        })
        .await
    }

    /// Prepares the cache disk for a build, with at most `limit` bytes. Returns the path of the disk image for a
    /// microVM, or its mount point for a container.
    fn make_open(&self, spec: &InstanceSpec, limit: u64) -> Result<PathBuf, CacheError> {
        let dir = self.open_dir(spec.env_id);
        let image = dir.join("cache");
        let _room_lock = self.room.lock();
        fs::DirBuilder::new().mode(0o700).recursive(true).create(&dir).map_err(CacheError::Io)?;

        // Take over the disk of the environment's previous build, if there is one.
        let has_old_disk = fs::rename(self.idle_image(spec.env_id), &image).is_ok();
        let old_disk = if has_old_disk { image.metadata().ok() } else { None };

        // The old disk's space counts as available, and the space that the host must keep free does not.
        let space = disk_pressure::space(&dir).ok_or(CacheError::UnknownSpace)?;
        let must_stay_free = space.low();
        let room = space.free.saturating_sub(must_stay_free) + old_disk.as_ref().map_or(0, allocated);

        // The cache takes at most half of the room, because the built image needs space too.
        let size = limit.min(room / 2);

        // Reuse the old disk if it has about the right size, and the same kind of runtime has written it.
        let min_size = size * 2 / 3;
        let max_size = limit.min(room * 3 / 4);
        let is_for_guest = spec.microvm.is_some();
        let has_usable_size = old_disk.is_some_and(|disk| (min_size..=max_size).contains(&disk.len()));
        let is_reusable = has_usable_size && holdfast_volume_pool::is_marked(&image) == is_for_guest;
        if !is_reusable {
            // The removal fails harmlessly if there is no old disk.
            let _ = fs::remove_file(&image);
            if size < SIZE_MIN.bytes() {
                return Err(CacheError::HostFull);
            }
            let file = cache_disk::create(&image, size, &dir)?;
            if is_for_guest {
                holdfast_volume_pool::mark(&file).map_err(CacheError::Io)?;
            }
        }

        cache_disk::reserve(&image)?;
        if is_for_guest { Ok(image) } else { Ok(cache_disk::mount(&image, &dir.join("mount"))?) }
    }

    fn make_idle(&self, env: EnvId) -> Result<(), Box<dyn Error>> {
        let image = self.open_dir(env).join("cache");
        cache_disk::release(&image, &self.open_dir(env).join("mount"))?;
        Ok(fs::rename(image, self.idle_image(env))?)
    }

    /// Deletes idle caches, those that were used least recently first.
    pub(super) fn evict(&self, pressure: Option<Reason>) {
        let _room = self.room.lock();
        let Some(Space { total, .. }) = disk_pressure::space(&self.dir) else { return };
        let Ok(entries) = fs::read_dir(self.dir.join("idle")) else { return };
        let mut idle = Vec::new();
        for entry in entries.flatten() {
            if let Ok(metadata) = entry.metadata() {
                idle.push((entry.path(), metadata));
            }
        }
        idle.sort_by_key(|(_, metadata)| std::cmp::Reverse(metadata.mtime()));

        let mut budget = if pressure.is_some() { 0 } else { total / DISK_PARTS };
        for (path, metadata) in idle {
            let is_old = metadata.modified().is_ok_and(|used| used.elapsed().is_ok_and(|age| age > IDLE_MAX));
            let size = allocated(&metadata);
            if is_old || size > budget {
                let _ = fs::remove_file(path);
            } else {
                budget -= size;
            }
        }
    }
}
