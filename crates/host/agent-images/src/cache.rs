//! The content of the image cache, in memory and on disk: images, layers, and running pulls.

use crate::{
    access::{Access, Origins},
    blobs::Blobs,
    disk_share::{DiskUsage, Room},
    download::{Download, PullProgress},
    error::{ImageError, ok_if_missing},
    layer::{self, Layer},
    record::Record,
    unpacked_image::UnpackedImage,
};
use futures_util::future::{BoxFuture, Shared};
use holdfast_agent_host::{
    disk_pressure::{self, Space},
    tenant::TenantPool,
};
use holdfast_oci::{Descriptor, Registries, Source};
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
    time::SystemTime,
};
use tokio::sync::Semaphore;

/// Images a host fetches at once; the others wait their turn.
const IMAGE_PULLS: usize = 16;
/// How long an image stays on a host that has no instance of it and may not have to roll back to it.
pub const IMAGE_UNUSED_TTL: DurationMs = DurationMs::from_secs(24 * 60 * 60);

/// Pulls with the same image, rights and login are shared. Others may succeed where one has failed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PullKey {
    pub image: PinnedImage,
    pub access: Access,
    pub login: Option<Credential>,
}

pub type Pull = Shared<BoxFuture<'static, Result<Arc<UnpackedImage>, ImageError>>>;

pub struct Cache {
    pub dir: PathBuf,
    pub registries: Registries,
    pub blobs: Blobs,
    pub state: Mutex<State>,
    /// Locked while layers are synced.
    pub sync: Mutex<()>,
    /// Locked while a layer is moved into the cache.
    pub installing: Mutex<()>,
    /// Limits concurrent pulls.
    pub slots: TenantPool,
    /// The number of the next temporary file.
    pub next_scratch_number: AtomicU64,
    pub pulls_started: AtomicU64,
    pub pulls_failed: AtomicU64,
}

impl Cache {
    pub fn track_pull(&self, image: &Digest, progress: PullProgress) {
        self.state.lock().progress.insert(image.clone(), progress);
    }

    pub fn records(&self) -> PathBuf {
        self.dir.join("records")
    }

    /// A new path for a temporary file or directory.
    pub fn scratch_path(&self, what: &str) -> PathBuf {
        self.dir
            .join("tmp")
            .join(format!("{what}-{}", self.next_scratch_number.fetch_add(1, Ordering::Relaxed)))
    }

    /// Starts to download a blob, or returns the running download.
    pub fn start_download(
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
    pub fn layer(&self, chain: &Digest) -> Option<Arc<Layer>> {
        self.state.lock().layers.get(chain).filter(|layer| layer.files.is_dir()).cloned()
    }

    /// The lock that is held while a layer is unpacked.
    pub fn unpack_lock(&self, chain: &Digest) -> Arc<tokio::sync::Mutex<()>> {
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
    pub fn install(&self, unpacked: &Path, marker: layer::Marker) -> io::Result<Arc<Layer>> {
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

    pub fn add(&self, mut record: Record, layers: Vec<Arc<Layer>>) -> io::Result<Arc<UnpackedImage>> {
        let mut state = self.state.lock();
        if let Some(known) = state.find(&record.digest) {
            record.reference.clone_from(&known.reference);
            record.add_origins(known.origins.all());
        }
        record.write(&self.records(), &self.scratch_path("record"))?;
        Ok(state.add(&self.dir, record, layers, SystemTime::now()))
    }

    /// Makes new layers durable. Blocks on the disk.
    pub fn sync(&self) {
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
    pub fn remove(&self, dir: &Path) -> io::Result<()> {
        let gone = self.scratch_path("gone");
        match fs::rename(dir, &gone) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed?,
        }
        layer::sync_dir(dir.parent().expect("it is in the cache"))?;
        fs::remove_dir_all(gone)
    }

    /// Deletes layers that no image and no running pull refers to.
    pub fn remove_unused_layers(&self) -> io::Result<u64> {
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
    pub fn remove_partial_downloads(&self) -> io::Result<u64> {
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

    /// Free and used space, for the error message that the disk is full.
    pub fn disk_usage(&self) -> String {
        let dir = self.dir.display();
        let used = whole_mib(self.state.lock().stored().disk);
        let free = match self.free_space() {
            Ok(free) => whole_mib(free).to_string(),
            Err(_) => "little".to_owned(),
        };
        format!(", and {dir} has {free} left; images use {used} there (see: holdfast images)")
    }

    pub fn free_space(&self) -> io::Result<ByteSize> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        Ok(ByteSize::from_bytes(disk.f_bavail.saturating_mul(disk.f_frsize)))
    }
}

fn whole_mib(size: ByteSize) -> ByteSize {
    ByteSize::from_mib(size.bytes() >> 20)
}

impl Cache {
    /// Reads the content of the cache, and deletes incomplete parts.
    pub fn load_from_disk(&self) -> io::Result<()> {
        let mut state = State::default();
        self.retain_complete("layers", |path| {
            let Some(layer) = Layer::find(path.to_owned()) else { return false };
            let duplicate = state.layers.insert(layer.marker.chain.clone(), Arc::new(layer));
            duplicate.is_none()
        })?;

        // An image is complete only if all of its layers are.
        self.retain_complete("records", |path| {
            let Some((record, last_used)) = Record::read(path) else { return false };
            let layers = record.layers.iter().map(|chain| state.layers.get(chain).cloned()).collect();
            let Some(layers) = layers else { return false };
            state.add(&self.dir, record, layers, last_used);
            true
        })?;
        self.retain_complete("disks", |path| state.images.values().any(|cached| cached.image.disk == path))?;

        *self.state.lock() = state;
        Ok(())
    }

    /// Deletes the entries of a subdirectory for which `is_complete` returns false.
    fn retain_complete(&self, what: &str, mut is_complete: impl FnMut(&Path) -> bool) -> io::Result<()> {
        for entry in fs::read_dir(self.dir.join(what))? {
            let path = entry?.path();
            if !is_complete(&path) {
                tracing::warn!(path = %path.display(), "deleting incomplete image cache content");
                let gone = self.scratch_path("gone");
                fs::rename(&path, &gone)?;
                remove_tree(&gone)?;
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub struct State {
    pub images: BTreeMap<Digest, CachedImage>,
    /// By chain id.
    pub layers: BTreeMap<Digest, Arc<Layer>>,
    /// Locks of layers that are being unpacked, by the [`Access::key`] of their chain id: a shared layer is unpacked once.
    pub unpack_locks: BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>,
    pub pulls: BTreeMap<PullKey, Pull>,
    pub progress: BTreeMap<Digest, PullProgress>,
    /// By the [`Access::key`] of the blob: a shared layer is downloaded once.
    pub downloads: BTreeMap<Digest, Weak<Download>>,
    pub rooms: Vec<Weak<Room>>,
}

impl State {
    pub fn find(&mut self, digest: &Digest) -> Option<Arc<UnpackedImage>> {
        let cached = self.images.get_mut(digest)?;
        if !cached.image.layers.iter().all(|layer| layer.is_dir()) {
            // The image's files were deleted by hand, so the image is pulled again.
            self.images.remove(digest);
            self.layers.retain(|_, layer| layer.files.is_dir());
            return None;
        }
        cached.last_used = SystemTime::now();
        Some(cached.image.clone())
    }

    /// Returns the disk usage of the whole cache and of its largest images.
    pub fn stored(&self) -> StoredImages {
        // Count the images that use each layer. A layer with a single user is part of that image's `own` size.
        let mut users_by_layer = BTreeMap::<&Path, usize>::new();
        for layer in self.images.values().flat_map(|cached| &cached.image.pinned_layers) {
            *users_by_layer.entry(&layer.dir).or_default() += 1;
        }

        let mut images = Vec::new();
        for (digest, cached) in &self.images {
            let layers = &cached.image.pinned_layers;
            let unshared_layers = layers.iter().filter(|layer| users_by_layer[layer.dir.as_path()] == 1);
            let root_disk_bytes = cached.image.disk_bytes();
            let last_used = cached.last_used.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            images.push(StoredImage {
                reference: cached.image.reference.clone(),
                digest: digest.clone(),
                size: ByteSize::from_bytes(root_disk_bytes + bytes_of(layers.iter())),
                own: ByteSize::from_bytes(root_disk_bytes + bytes_of(unshared_layers)),
                used: Timestamp::from_ms(u64::try_from(last_used.as_millis()).unwrap_or(u64::MAX)),
            });
        }

        // The report keeps the images whose eviction would free the most space.
        images.sort_by(|left, right| right.own.cmp(&left.own).then_with(|| left.digest.cmp(&right.digest)));
        images.truncate(limits::IMAGES_REPORTED_MAX);

        let root_disk_bytes: u64 = self.images.values().map(|cached| cached.image.disk_bytes()).sum();
        StoredImages { disk: ByteSize::from_bytes(root_disk_bytes + bytes_of(self.layers.values())), images }
    }

    /// Removes the least recently used image from the cache.
    pub fn take_oldest(
        &mut self,
        keep: &BTreeSet<Digest>,
        unused_since: SystemTime,
    ) -> Option<Arc<UnpackedImage>> {
        let (oldest, _) = self
            .images
            .iter()
            .filter(|(digest, cached)| !keep.contains(*digest) && cached.is_unused_since(unused_since))
            .min_by_key(|(_, cached)| cached.last_used)?;
        let oldest = oldest.clone();
        self.images.remove(&oldest).map(|cached| cached.image)
    }
}

/// The disk space that these layers take.
fn bytes_of<'a>(layers: impl Iterator<Item = &'a Arc<Layer>>) -> u64 {
    layers.map(|layer| layer.marker.disk.bytes()).sum()
}

impl State {
    /// Adds an image whose layers are all unpacked. If the image is already cached, only its origins are extended.
    ///
    /// The origins of an image or layer record who has pulled it, and so decide who may use the cached copy.
    pub fn add(
        &mut self,
        dir: &Path,
        record: Record,
        pinned_layers: Vec<Arc<Layer>>,
        last_used: SystemTime,
    ) -> Arc<UnpackedImage> {
        let new_origins = record.origins();
        for layer in &pinned_layers {
            layer.origins.add(new_origins.iter().cloned());
        }

        let Record { reference, digest, config, .. } = record;
        if let Some(image) = self.find(&digest) {
            image.origins.add(new_origins);
            return image;
        }

        let origins = Origins::default();
        origins.add(new_origins);

        // An image needs at least one directory to mount, even if it has no files.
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

pub struct CachedImage {
    pub image: Arc<UnpackedImage>,
    pub last_used: SystemTime,
}

impl CachedImage {
    fn is_unused_since(&self, time: SystemTime) -> bool {
        Arc::strong_count(&self.image) == 1 && self.last_used < time
    }
}

pub fn open(dir: &Path, registries: Registries) -> io::Result<Cache> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // Images contain set-user-id programs, which other users of this machine must not reach.
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
    let dir = dir.canonicalize()?;

    let blobs = dir.join("blobs/sha256");
    let tmp = dir.join("tmp");
    remove_tree(&tmp)?;
    for subdirectory in ["blobs/sha256", "disks", "empty", "layers", "partial", "records", "tmp"] {
        fs::create_dir_all(dir.join(subdirectory))?;
    }

    let cache = Cache {
        blobs: Blobs::new(blobs, tmp),
        dir,
        registries,
        state: Mutex::default(),
        sync: Mutex::default(),
        installing: Mutex::default(),
        slots: TenantPool::new("image pulls", IMAGE_PULLS),
        next_scratch_number: AtomicU64::new(0),
        pulls_started: AtomicU64::new(0),
        pulls_failed: AtomicU64::new(0),
    };
    cache.load_from_disk()?;
    Ok(cache)
}

/// Deletes a file or directory if it exists. Does not follow links.
fn remove_tree(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => ok_if_missing(error),
    }
}

/// How many unused images are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evict {
    /// Images not used for [`IMAGE_UNUSED_TTL`], and more while less than [`limits::DISK_RESUME_FREE_BYTES`] is free.
    AsNeeded,
    /// All, because an image did not fit.
    Everything,
}

impl DiskUsage for Cache {
    fn usage_of(&self, app: &str) -> (u64, Vec<Arc<Room>>) {
        let state = self.state.lock();
        let layers = state.layers.values().filter(|layer| layer.marker.app.as_deref() == Some(app));
        let images = state.images.values().filter(|cached| cached.image.disk_app() == Some(app));
        let root_disk_bytes: u64 = images.map(|cached| cached.image.disk_bytes()).sum();
        let rooms = state.rooms.iter().filter_map(Weak::upgrade).filter(|room| room.app == app);
        (bytes_of(layers) + root_disk_bytes, rooms.collect())
    }

    fn space(&self) -> Option<Space> {
        disk_pressure::space(&self.dir)
    }
}
