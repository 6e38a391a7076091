//! The caches of builds: one [disk](holdfast_volume_pool::cache_disk) for each environment.
//!
//! A disk is in `idle/` between builds, and in `open/` during one. What an agent finds in `open/` at its start may be
//! damaged, and is deleted. Each deletion is recorded with its reason, which the next build shows.

use super::cache_records::{Discard, Record, Records};
use crate::runtime::bind_mounts::Bind;
use holdfast_agent_host::{
    blocking::blocking,
    cleanup::{remove_tree, unmount},
    disk_pressure::{self, Space},
};
use holdfast_os::DiskError;
use holdfast_types::{
    ByteSize, EnvId, VolumeId,
    build::CACHE_DIR,
    plan::{InstanceSpec, PinnedImage, Reason},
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
const IDLE_DAYS_MAX: u64 = 14;
const IDLE_MAX: Duration = Duration::from_secs(IDLE_DAYS_MAX * 86_400);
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
    records: Records,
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
    /// Why it is not the cache of an earlier build.
    discarded: Option<Discard>,
    turn: Option<OwnedMutexGuard<()>>,
}

/// A disk that is ready for a build.
struct OpenDisk {
    source: PathBuf,
    discarded: Option<Discard>,
}

impl Cache {
    /// Why the build does not have the cache of an earlier build, if there was one.
    pub(super) fn why_empty(&self) -> Option<String> {
        self.discarded.as_ref().map(Discard::to_string)
    }

    /// Records that the build gets a private image.
    pub(super) async fn note_private_image(&self, image: PinnedImage) -> Result<(), DiskError> {
        let caches = Arc::clone(&self.caches);
        let env = self.env;
        blocking(move || {
            let mut record = caches.records.read(env);
            let is_new = record.private_images.insert(image);
            if is_new { caches.records.write(env, &record) } else { Ok(()) }
        })
        .await
    }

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
                caches.records.note_discard(env, Discard::Failed(error.to_string()));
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

/// The cache that a file or a folder is named after.
fn cache_of(path: &Path) -> Option<EnvId> {
    path.file_name()?.to_str()?.parse().ok()
}

fn allocated(file: &Metadata) -> u64 {
    file.blocks() * 512
}

impl Caches {
    pub(super) fn open(dir: PathBuf) -> Arc<Self> {
        for name in ["idle", "records"] {
            // If this fails, so does the first build, which says why.
            let _made = fs::DirBuilder::new().mode(0o700).recursive(true).create(dir.join(name));
        }

        let records = Records(dir.join("records"));
        if let Ok(entries) = fs::read_dir(dir.join("open")) {
            for entry in entries.flatten() {
                // The folder has no disk if the agent ended just after it had put the disk back.
                let had_disk = entry.path().join("cache").exists();
                discard(&entry.path());
                if had_disk && let Some(env) = cache_of(&entry.path()) {
                    records.note_discard(env, Discard::Interrupted);
                }
            }
        }
        Arc::new(Self { dir, records, turns: Mutex::default(), room: Mutex::default() })
    }

    fn open_dir(&self, env: EnvId) -> PathBuf {
        self.dir.join(format!("open/{env}"))
    }

    fn idle_image(&self, env: EnvId) -> PathBuf {
        self.dir.join(format!("idle/{env}"))
    }

    /// Waits until no other build has a cache.
    pub(super) async fn wait_for_turn(&self, env: EnvId) -> OwnedMutexGuard<()> {
        let turn = {
            let mut turns = self.turns.lock();
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            Arc::clone(turns.entry(env).or_default())
        };
        turn.lock_owned().await
    }

    pub(super) async fn record(self: &Arc<Self>, env: EnvId) -> Record {
        let caches = Arc::clone(self);
        blocking(move || caches.records.read(env)).await
    }

    /// The cache of a build's environment, of at most `limit`. It is empty if there is a `refusal` of the old one.
    pub(super) async fn take(
        self: &Arc<Self>,
        turn: OwnedMutexGuard<()>,
        spec: &InstanceSpec,
        limit: ByteSize,
        refusal: Option<Discard>,
    ) -> Result<Cache, CacheError> {
        let env = spec.env_id;
        let caches = Arc::clone(self);
        let spec = spec.clone();
        blocking(move || {
            let had_disk = caches.idle_image(env).exists();
            match caches.make_open(&spec, limit.bytes(), refusal) {
                Ok(OpenDisk { source, discarded }) => {
                    Ok(Cache { caches, env, source, discarded, turn: Some(turn) })
                }
                Err(error) => {
                    discard(&caches.open_dir(env));
                    if had_disk {
                        caches.records.note_discard(env, Discard::Failed(error.to_string()));
                    }
                    Err(error)
                }
            }
        })
        .await
    }

    /// Prepares the cache disk for a build, with at most `limit` bytes. Its source is the path of the disk image for a
    /// microVM, or its mount point for a container.
    fn make_open(
        &self,
        spec: &InstanceSpec,
        limit: u64,
        refusal: Option<Discard>,
    ) -> Result<OpenDisk, CacheError> {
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
        let has_built_before = spec.builds_for().is_some_and(|env| self.records.note_build(env));
        let mut discarded = self.records.read(spec.env_id).discarded.or(refusal);
        if discarded.is_none() {
            discarded = match &old_disk {
                Some(disk) if !(min_size..=max_size).contains(&disk.len()) => Some(Discard::Resized),
                Some(_) if holdfast_volume_pool::is_marked(&image) != is_for_guest => {
                    Some(Discard::OtherRuntime)
                }
                None if has_built_before => Some(Discard::OtherOwners),
                _ => None,
            };
        }

        if old_disk.is_none() || discarded.is_some() {
            // The removal fails harmlessly if there is no old disk.
            let _ = fs::remove_file(&image);
            self.records.remove(spec.env_id);
            if size < SIZE_MIN.bytes() {
                return Err(CacheError::HostFull);
            }
            let file = cache_disk::create(&image, size, &dir)?;
            if is_for_guest {
                holdfast_volume_pool::mark(&file).map_err(CacheError::Io)?;
            }
        }

        cache_disk::reserve(&image)?;
        let source = if is_for_guest { image } else { cache_disk::mount(&image, &dir.join("mount"))? };
        Ok(OpenDisk { source, discarded })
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
            let why = if is_old {
                Discard::Expired(IDLE_DAYS_MAX)
            } else if size <= budget {
                budget -= size;
                continue;
            } else if pressure.is_some() {
                Discard::DiskShort
            } else {
                Discard::Displaced
            };

            if fs::remove_file(&path).is_ok()
                && let Some(env) = cache_of(&path)
            {
                self.records.note_discard(env, why);
            }
        }
        self.records.remove_old(|env| self.idle_image(env).exists() || self.open_dir(env).exists());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENV: EnvId = EnvId::from_u128(1);

    fn reason_after(dir: &Path, delete: impl FnOnce(&Caches)) -> Option<Discard> {
        let caches = Caches::open(dir.to_owned());
        fs::write(caches.idle_image(ENV), "a disk").expect("written");
        delete(&caches);
        assert!(!caches.idle_image(ENV).exists());
        caches.records.read(ENV).discarded
    }

    #[test]
    fn each_deletion_of_a_cache_is_recorded() {
        let dir = tempfile::tempdir().expect("a folder");

        let expired = reason_after(dir.path(), |caches| {
            let disk = fs::File::open(caches.idle_image(ENV)).expect("a file");
            disk.set_modified(std::time::UNIX_EPOCH).expect("set");
            caches.evict(None);
        });
        assert_eq!(expired, Some(Discard::Expired(IDLE_DAYS_MAX)));

        let short = reason_after(dir.path(), |caches| caches.evict(Some(Reason::DiskFull)));
        assert_eq!(short, Some(Discard::DiskShort));

        let interrupted = reason_after(dir.path(), |caches| {
            fs::create_dir_all(caches.open_dir(ENV)).expect("a folder");
            fs::rename(caches.idle_image(ENV), caches.open_dir(ENV).join("cache")).expect("moved");
            Caches::open(caches.dir.clone());
        });
        assert_eq!(interrupted, Some(Discard::Interrupted));
    }
}
