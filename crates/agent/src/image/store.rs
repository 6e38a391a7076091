//! The image cache: cached images, pulls in progress, and eviction.

use super::{
    access::{Access, Origins},
    blobs::Blobs,
    disk,
    download::{Download, PullProgress},
    error::{ImageError, ImageErrorKind, OpenError, PullError},
    layer::{self, Layer},
    pull,
    record::{self, Record},
    room::Room,
};
use crate::{
    host::disk_pressure::{self, Space},
    tenant::{Slot, Tenant, TenantPool},
};
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use holdfast_oci::{Descriptor, ImageConfig, Registries, Source};
use holdfast_types::{
    ByteSize, Digest, DurationMs, Timestamp, limits,
    plan::{PinnedImage, StoredImage, StoredImages},
    registry::Credential,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};
use tokio::sync::Semaphore;

/// Images a host fetches at once; the others wait their turn.
const IMAGE_PULLS: usize = 16;
/// The delay between a pull and the sync of its layers, so that instances start first.
const IMAGE_SYNC_DELAY: DurationMs = DurationMs::from_secs(3);
/// How long an image stays on a host that has no instance of it and may not have to roll back to it.
const IMAGE_UNUSED_TTL: DurationMs = DurationMs::from_secs(24 * 60 * 60);

/// A cached image. It is not evicted while this is referenced.
#[derive(Debug)]
pub struct UnpackedImage {
    /// The digest of its manifest.
    pub digest: Digest,
    /// The directories of its layers, lowest first, for an overlay mount. Other images share them: they are read-only.
    pub layers: Vec<PathBuf>,
    /// Its configuration.
    pub config: ImageConfig,
    /// Where its root disk is, once [`ImageStore::ensure_disk`] has made that.
    pub(crate) disk: PathBuf,
    /// The size of that disk, or zero.
    disk_bytes: AtomicU64,
    /// The app that has made that disk since the agent started.
    disk_app: OnceLock<String>,
    reference: String,
    origins: Origins,
    /// Keeps the layers from being deleted.
    pinned_layers: Vec<Arc<Layer>>,
}

impl UnpackedImage {
    /// A directory of the host that is not in the cache, with its root disk beside it.
    pub(crate) fn of_directory(dir: PathBuf) -> Self {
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

    fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// The app that its disk counts for. One of an earlier agent counts as its top layer does.
    fn disk_app(&self) -> Option<&str> {
        self.disk_app.get().or_else(|| self.pinned_layers.last()?.marker.app.as_ref()).map(String::as_str)
    }

    fn measure_disk(&self) {
        self.disk_bytes.store(fs::metadata(&self.disk).map_or(0, |found| found.len()), Ordering::Relaxed);
    }
}

/// How many unused images are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evict {
    /// Those not used for [`IMAGE_UNUSED_TTL`], and more while less than [`limits::DISK_RESUME_FREE_BYTES`] is free.
    AsNeeded,
    /// All, because an image did not fit.
    Everything,
}

/// The number of pulls since the start of the agent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pulls {
    pub(crate) started: u64,
    pub(crate) failed: u64,
}

/// The image cache of this host. Clones share it.
#[derive(Clone)]
pub struct ImageStore {
    shared: Arc<Inner>,
    /// In whose shares its pulls count.
    tenant: Option<Tenant>,
}

/// Pulls with the same image, rights and login are shared. Others may succeed where one has failed.
type PullKey = (PinnedImage, Access, Option<Credential>);
type Pull = Shared<BoxFuture<'static, Result<Arc<UnpackedImage>, ImageError>>>;

pub(crate) struct Inner {
    dir: PathBuf,
    pub(crate) registries: Registries,
    pub(crate) blobs: Blobs,
    state: Mutex<State>,
    /// Locked while layers are synced.
    sync: Mutex<()>,
    /// Locked while a layer is moved into the cache.
    installing: Mutex<()>,
    /// Limits concurrent pulls.
    slots: TenantPool,
    /// The number of the next temporary file.
    next: AtomicU64,
    started: AtomicU64,
    failed: AtomicU64,
}

#[derive(Default)]
struct State {
    images: BTreeMap<Digest, CachedImage>,
    /// By chain id.
    layers: BTreeMap<Digest, Arc<Layer>>,
    /// Locks of layers that are being unpacked, by the [`Access::key`] of their chain id: a shared layer is unpacked once.
    unpack_locks: BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>,
    pulls: BTreeMap<PullKey, Pull>,
    progress: BTreeMap<Digest, PullProgress>,
    /// By the [`Access::key`] of the blob: a shared layer is downloaded once.
    downloads: BTreeMap<Digest, Weak<Download>>,
    rooms: Vec<Weak<Room>>,
}

struct CachedImage {
    image: Arc<UnpackedImage>,
    last_used: SystemTime,
}

impl ImageStore {
    /// Opens the cache in `dir`, creates it if it is missing, and deletes incomplete content.
    ///
    /// # Errors
    /// The directory cannot be created, read or cleaned.
    pub fn open(dir: &Path, registries: impl Into<Registries>) -> Result<Self, OpenError> {
        open(dir, registries.into())
            .map(|store| Self { shared: Arc::new(store), tenant: None })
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
        let key = (image.clone(), access.clone(), login.await);
        let mut released = self.shared.slots.releases();
        let pull = loop {
            {
                let mut state = self.shared.state.lock();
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
    pub(crate) async fn ensure_disk(
        &self,
        pinned: &PinnedImage,
        image: &Arc<UnpackedImage>,
    ) -> Result<(), ImageError> {
        if disk::is_intact(&image.disk) {
            return Ok(());
        }
        let tenant = self.tenant.clone().unwrap_or_else(|| Tenant::unknown("host"));
        // Before the lock, so that no tenant waits for the share of another.
        let slot = self.shared.slots.take(tenant.holders()).await;
        let turn = self.shared.unpack_lock(&image.digest).lock_owned().await;
        if disk::is_intact(&image.disk) {
            return Ok(());
        }
        let store = self.shared.clone();
        let image = image.clone();
        let make = move || {
            let _held = (turn, slot);
            let room = Arc::new(Room::new(store.clone(), tenant.app()));
            store.state.lock().rooms.push(Arc::downgrade(&room));
            room.download(image.pinned_layers.iter().map(|layer| layer.marker.disk.bytes()).sum())?;
            image.disk_app.get_or_init(|| tenant.app().to_owned());
            disk::make(&image, &store.scratch("disk")).map(|()| image.measure_disk())
        };
        crate::volumes::blocking(make).await.map_err(|error| error.about(pinned))
    }

    /// The same cache, whose pulls count in the shares of this tenant: of concurrent pulls, and of the disk.
    pub fn for_tenant(&self, tenant: Tenant) -> Self {
        Self { shared: self.shared.clone(), tenant: Some(tenant) }
    }

    /// A message if the tenant cannot start to pull this image now.
    pub fn pull_wait(&self, image: &Digest, tenant: &Tenant) -> Option<String> {
        let over = self.shared.slots.refusal(tenant.holders())?;
        let is_cached = self.shared.state.lock().images.contains_key(image);
        (!is_cached).then(|| format!("waiting to pull its image: {over}"))
    }

    /// A pull can be joined only after it has a slot, so no tenant waits for the share of another.
    fn join_or_start(&self, state: &mut State, key: &PullKey) -> Option<Pull> {
        if let Some(pull) = state.pulls.get(key) {
            return Some(pull.clone());
        }
        let tenant = self.tenant.clone().unwrap_or_else(|| Tenant::unknown("host"));
        let slot = self.shared.slots.try_take_nested(tenant.holders()).ok()?;
        let room = self.tenant.as_ref().map(|tenant| Arc::new(Room::new(self.shared.clone(), tenant.app())));
        state.rooms.retain(|room| room.strong_count() > 0);
        state.rooms.extend(room.as_ref().map(Arc::downgrade));
        let pull = self.start(key.clone(), slot, room);
        state.pulls.insert(key.clone(), pull.clone());
        Some(pull)
    }

    /// The number of pulls.
    pub(crate) fn pulls(&self) -> Pulls {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Pulls { started: read(&self.shared.started), failed: read(&self.shared.failed) }
    }

    /// A message about the progress of the pull of this image, if there is one.
    pub fn pull_progress(&self, image: &Digest) -> Option<String> {
        self.shared.state.lock().progress.get(image).map(PullProgress::to_string)
    }

    fn start(&self, key: PullKey, slot: Slot, room: Option<Arc<Room>>) -> Pull {
        let store = self.shared.clone();
        let task_key = key.clone();
        let task = tokio::spawn(async move {
            let (image, access, login) = &task_key;
            store.started.fetch_add(1, Ordering::Relaxed);
            let result = pull::pull(&store, image, access, login.clone(), room.as_ref()).await;
            let result = result.and_then(|(record, layers)| Ok(store.add(record, layers)?));
            {
                let mut state = store.state.lock();
                state.pulls.remove(&task_key);
                state.progress.remove(&image.digest);
            }
            drop((slot, room));
            let result = result.map_err(|error| {
                store.failed.fetch_add(1, Ordering::Relaxed);
                let mut error = error.about(image);
                if error.kind == ImageErrorKind::DiskFull {
                    error.explain(&store.disk_usage());
                }
                error
            });
            tokio::spawn(async move {
                // The instances that start now need the disk first.
                tokio::time::sleep(IMAGE_SYNC_DELAY.into()).await;
                if let Err(error) = tokio::task::spawn_blocking(move || store.sync()).await {
                    tracing::error!(%error, "syncing layers has failed");
                }
            });
            result
        });
        let store = self.shared.clone();
        async move {
            task.await.unwrap_or_else(|error| {
                store.state.lock().pulls.remove(&key);
                Err(PullError::Interrupted(format!("background task failed: {error}")).about(&key.0))
            })
        }
        .boxed()
        .shared()
    }

    pub fn cached(&self, digest: &Digest) -> Option<Arc<UnpackedImage>> {
        self.shared.state.lock().find(digest)
    }

    /// The cached images and their sizes.
    pub(crate) fn stored(&self) -> StoredImages {
        self.shared.state.lock().stored()
    }

    /// Evicts images that are neither in `keep` nor referenced, the least recently used first, and their layers unless
    /// other images share them. Blocks on the disk.
    ///
    /// # Errors
    /// The disk failed. Some images may be evicted already.
    pub fn evict_unused(&self, keep: &BTreeSet<Digest>, extent: Evict) -> Result<ByteSize, io::Error> {
        let store = &self.shared;
        let now = SystemTime::now();
        for digest in keep {
            if let Some(cached) = store.state.lock().images.get_mut(digest) {
                cached.last_used = now;
                record::touch(&store.records(), digest, now);
            }
        }
        let is_enough = || {
            extent == Evict::AsNeeded && store.free().is_ok_and(|free| free >= limits::DISK_RESUME_FREE_BYTES)
        };
        let mut freed = store.blobs.evict(&is_enough)?.bytes();
        if !is_enough() {
            freed += store.remove_partial_downloads()?;
        }
        loop {
            freed += store.remove_unused_layers()?;
            let unused_since = if is_enough() {
                now - Duration::from(IMAGE_UNUSED_TTL)
            } else {
                now + Duration::from(IMAGE_UNUSED_TTL)
            };
            let Some(oldest) = store.state.lock().take_oldest(keep, unused_since) else { break };
            fs::remove_file(record::path(&store.records(), &oldest.digest)).or_else(ok_if_missing)?;
            fs::remove_file(&oldest.disk).or_else(ok_if_missing)?;
            freed += oldest.disk_bytes();
            tracing::info!(digest = %oldest.digest, "evicted an unused image");
        }
        // The previous agent may have ended before it synced new layers.
        store.sync();
        Ok(ByteSize::from_bytes(freed))
    }
}

impl State {
    fn find(&mut self, digest: &Digest) -> Option<Arc<UnpackedImage>> {
        let cached = self.images.get_mut(digest)?;
        if !cached.image.layers.iter().all(|layer| layer.is_dir()) {
            // Its files were deleted by hand. It is pulled again.
            self.images.remove(digest);
            self.layers.retain(|_, layer| layer.files.is_dir());
            return None;
        }
        cached.last_used = SystemTime::now();
        Some(cached.image.clone())
    }

    fn stored(&self) -> StoredImages {
        let mut images_with = BTreeMap::<&Path, usize>::new();
        for layer in self.images.values().flat_map(|cached| &cached.image.pinned_layers) {
            *images_with.entry(&layer.dir).or_default() += 1;
        }
        let size = |layers: &mut dyn Iterator<Item = &Arc<Layer>>, disks: u64| {
            ByteSize::from_bytes(disks + layers.map(|layer| layer.marker.disk.bytes()).sum::<u64>())
        };
        let image = |(digest, cached): (&Digest, &CachedImage)| {
            let layers = &cached.image.pinned_layers;
            let disk = cached.image.disk_bytes();
            let since = cached.last_used.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            StoredImage {
                reference: cached.image.reference.clone(),
                digest: digest.clone(),
                size: size(&mut layers.iter(), disk),
                own: size(&mut layers.iter().filter(|layer| images_with[layer.dir.as_path()] == 1), disk),
                used: Timestamp::from_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)),
            }
        };
        let mut images: Vec<StoredImage> = self.images.iter().map(image).collect();
        images.sort_by(|one, other| other.own.cmp(&one.own).then_with(|| one.digest.cmp(&other.digest)));
        images.truncate(limits::IMAGES_REPORTED_MAX);
        let disks = self.images.values().map(|cached| cached.image.disk_bytes()).sum();
        StoredImages { disk: size(&mut self.layers.values(), disks), images }
    }

    /// Removes the least recently used image from the cache.
    fn take_oldest(
        &mut self,
        keep: &BTreeSet<Digest>,
        unused_since: SystemTime,
    ) -> Option<Arc<UnpackedImage>> {
        let is_unused = |(digest, cached): &(&Digest, &CachedImage)| {
            !keep.contains(*digest)
                && Arc::strong_count(&cached.image) == 1
                && cached.last_used < unused_since
        };
        let unused = self.images.iter().filter(is_unused);
        let oldest = unused.min_by_key(|(_, cached)| cached.last_used)?.0.clone();
        self.images.remove(&oldest).map(|cached| cached.image)
    }
}

impl Inner {
    pub(crate) fn track_pull(&self, image: &Digest, progress: PullProgress) {
        self.state.lock().progress.insert(image.clone(), progress);
    }

    fn records(&self) -> PathBuf {
        self.dir.join("records")
    }

    /// A new path for a temporary file or directory.
    pub(crate) fn scratch(&self, what: &str) -> PathBuf {
        self.dir.join("tmp").join(format!("{what}-{}", self.next.fetch_add(1, Ordering::Relaxed)))
    }

    /// Starts to download a blob, or returns the running download.
    pub(crate) fn download(
        &self,
        key: &Digest,
        blob: &Descriptor,
        source: &Arc<Source>,
        slots: &Arc<Semaphore>,
    ) -> Arc<Download> {
        let mut state = self.state.lock();
        state.downloads.retain(|_, download| download.strong_count() > 0);
        let running = state.downloads.get(key).and_then(Weak::upgrade);
        if let Some(download) = running.filter(|download| !download.has_failed()) {
            return download;
        }
        let path = self.dir.join("partial").join(key.hex());
        let download = Arc::new(Download::start(source.clone(), blob.clone(), path, slots.clone()));
        state.downloads.insert(key.clone(), Arc::downgrade(&download));
        download
    }

    /// A complete layer.
    pub(crate) fn layer(&self, chain: &Digest) -> Option<Arc<Layer>> {
        self.state.lock().layers.get(chain).filter(|layer| layer.files.is_dir()).cloned()
    }

    /// The lock that is held while a layer is unpacked.
    pub(crate) fn unpack_lock(&self, chain: &Digest) -> Arc<tokio::sync::Mutex<()>> {
        let mut state = self.state.lock();
        state.unpack_locks.retain(|_, lock| lock.strong_count() > 0);
        if let Some(lock) = state.unpack_locks.get(chain).and_then(Weak::upgrade) {
            return lock;
        }
        let lock = Arc::default();
        state.unpack_locks.insert(chain.clone(), Arc::downgrade(&lock));
        lock
    }

    /// Marks a layer as complete and moves it into the cache, or deletes it if the cache has it already. Blocks.
    pub(crate) fn install(&self, unpacked: &Path, marker: layer::Marker) -> io::Result<Arc<Layer>> {
        let guard = self.installing.lock();
        if let Some(layer) = self.layer(&marker.chain) {
            drop(guard);
            return fs::remove_dir_all(unpacked).map(|()| layer);
        }
        marker.write(unpacked)?;
        let dir = self.dir.join("layers").join(marker.chain.hex());
        if dir.exists() {
            self.remove(&dir)?;
        }
        fs::rename(unpacked, &dir)?;
        let layer = Arc::new(Layer::new(dir, marker));
        self.state.lock().layers.insert(layer.marker.chain.clone(), layer.clone());
        Ok(layer)
    }

    fn add(&self, mut record: Record, layers: Vec<Arc<Layer>>) -> io::Result<Arc<UnpackedImage>> {
        let mut state = self.state.lock();
        if let Some(known) = state.find(&record.digest) {
            record.reference.clone_from(&known.reference);
            record.add_origins(known.origins.all());
        }
        record.write(&self.records(), &self.scratch("record"))?;
        Ok(state.add(&self.dir, record, layers, SystemTime::now()))
    }

    /// Makes new layers durable. Blocks on the disk.
    fn sync(&self) {
        let _guard = self.sync.lock();
        let new: Vec<Arc<Layer>> =
            self.state.lock().layers.values().filter(|layer| !layer.is_durable()).cloned().collect();
        if new.is_empty() {
            return;
        }
        let synced =
            layer::sync_all(&self.dir).and_then(|()| new.iter().try_for_each(|layer| layer.mark_durable()));
        if let Err(error) = synced {
            tracing::warn!(%error, "new layers are not durable; after a power failure they are pulled again");
        }
    }

    /// Renames a directory before it is deleted, so that there is no incomplete one under its name.
    fn remove(&self, dir: &Path) -> io::Result<()> {
        let gone = self.scratch("gone");
        match fs::rename(dir, &gone) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed?,
        }
        layer::sync_dir(dir.parent().expect("it is in the cache"))?;
        fs::remove_dir_all(gone)
    }

    /// Deletes layers that no image and no running pull refers to.
    pub(crate) fn remove_unused_layers(&self) -> io::Result<u64> {
        let mut unused = Vec::new();
        self.state.lock().layers.retain(|_, layer| {
            let is_used = Arc::strong_count(layer) > 1;
            if !is_used {
                unused.push(layer.clone());
            }
            is_used
        });
        let mut freed = 0;
        for layer in unused {
            self.remove(&layer.dir)?;
            freed += layer.marker.disk.bytes();
        }
        Ok(freed)
    }

    /// Deletes interrupted downloads. A running one has locked its file.
    fn remove_partial_downloads(&self) -> io::Result<u64> {
        let mut freed = 0;
        for entry in fs::read_dir(self.dir.join("partial"))? {
            let path = entry?.path();
            if let Ok(file) = fs::File::open(&path)
                && file.try_lock().is_ok()
            {
                freed += file.metadata()?.len();
                fs::remove_file(&path).or_else(ok_if_missing)?;
            }
        }
        Ok(freed)
    }

    /// The disk space of an app's layers and root disks, and its running pulls.
    pub(super) fn usage_of(&self, app: &str) -> (u64, Vec<Arc<Room>>) {
        let state = self.state.lock();
        let layers = state.layers.values().filter(|layer| layer.marker.app.as_deref() == Some(app));
        let layers = layers.map(|layer| layer.marker.disk.bytes());
        let images = state.images.values().filter(|cached| cached.image.disk_app() == Some(app));
        let rooms = state.rooms.iter().filter_map(Weak::upgrade).filter(|room| room.app == app);
        (layers.chain(images.map(|cached| cached.image.disk_bytes())).sum(), rooms.collect())
    }

    pub(super) fn space(&self) -> Option<Space> {
        disk_pressure::space(&self.dir)
    }

    /// Free and used space, for the error message that the disk is full.
    fn disk_usage(&self) -> String {
        let rounded = |size: ByteSize| ByteSize::from_mib(size.bytes() >> 20);
        let dir = self.dir.display();
        let used = rounded(self.state.lock().stored().disk);
        let free = self.free().map_or_else(|_| "little".to_owned(), |free| rounded(free).to_string());
        format!(", and {dir} has {free} left; images use {used} there (see: holdfast images)")
    }

    pub(crate) fn free(&self) -> io::Result<ByteSize> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        Ok(ByteSize::from_bytes(disk.f_bavail.saturating_mul(disk.f_frsize)))
    }
}

impl State {
    fn add(
        &mut self,
        dir: &Path,
        record: Record,
        pinned_layers: Vec<Arc<Layer>>,
        last_used: SystemTime,
    ) -> Arc<UnpackedImage> {
        let proven = record.origins();
        pinned_layers.iter().for_each(|layer| layer.origins.add(proven.iter().cloned()));
        let Record { reference, digest, config, .. } = record;
        if let Some(found) = self.find(&digest) {
            found.origins.add(proven);
            return found;
        }
        let origins = Origins::default();
        origins.add(proven);
        let mut layers = layer::visible(&pinned_layers);
        if layers.is_empty() {
            layers.push(dir.join("empty"));
        }
        let image = Arc::new(UnpackedImage {
            digest: digest.clone(),
            reference,
            origins,
            layers,
            config,
            disk: dir.join("disks").join(digest.hex()),
            disk_bytes: AtomicU64::new(0),
            disk_app: OnceLock::new(),
            pinned_layers,
        });
        image.measure_disk();
        self.images.insert(digest, CachedImage { image: image.clone(), last_used });
        image
    }
}

pub(super) fn ok_if_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

fn open(dir: &Path, registries: Registries) -> io::Result<Inner> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // Images contain set-user-id programs, which other users of this machine must not reach.
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
    let dir = dir.canonicalize()?;
    let blobs = dir.join("blobs/sha256");
    let tmp = dir.join("tmp");
    remove_tree(&tmp)?;
    for each in ["blobs/sha256", "disks", "empty", "layers", "partial", "records", "roots", "tmp"] {
        fs::create_dir_all(dir.join(each))?;
    }
    let store = Inner {
        blobs: Blobs::new(blobs, tmp),
        dir,
        registries,
        state: Mutex::default(),
        sync: Mutex::default(),
        installing: Mutex::default(),
        slots: TenantPool::new("image pulls", IMAGE_PULLS),
        next: AtomicU64::new(0),
        started: AtomicU64::new(0),
        failed: AtomicU64::new(0),
    };
    store.read()?;
    Ok(store)
}

impl Inner {
    /// Reads the content of the cache, and deletes incomplete parts.
    fn read(&self) -> io::Result<()> {
        let mut state = State::default();
        self.each("layers", |path| {
            let found = Layer::find(path.to_owned()).map(Arc::new);
            found.is_some_and(|layer| state.layers.insert(layer.marker.chain.clone(), layer).is_none())
        })?;
        self.each("records", |path| {
            let Some((record, used)) = Record::read(path) else { return false };
            let layers = record.layers.iter().map(|chain| state.layers.get(chain).cloned()).collect();
            let Some(layers) = layers else { return false };
            state.add(&self.dir, record, layers, used);
            true
        })?;
        self.each("roots", |path| {
            let Some((record, disk)) = record::read_legacy(path) else { return false };
            let layer = Arc::new(Layer::whole_image(path.to_owned(), record.digest.clone(), disk));
            state.layers.insert(record.digest.clone(), layer.clone());
            let used = fs::metadata(path).and_then(|meta| meta.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
            state.add(&self.dir, record, vec![layer], used);
            true
        })?;
        self.each("disks", |path| state.images.values().any(|cached| cached.image.disk == path))?;
        *self.state.lock() = state;
        Ok(())
    }

    fn each(&self, what: &str, mut is_complete: impl FnMut(&Path) -> bool) -> io::Result<()> {
        for entry in fs::read_dir(self.dir.join(what))? {
            let path = entry?.path();
            if !is_complete(&path) {
                tracing::warn!(path = %path.display(), "deleting incomplete image cache content");
                let gone = self.scratch("gone");
                fs::rename(&path, &gone)?;
                remove_tree(&gone)?;
            }
        }
        Ok(())
    }
}

/// Deletes a file or directory if it exists. Does not follow links.
fn remove_tree(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => ok_if_missing(error),
    }
}
