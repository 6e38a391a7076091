//! Pulls an image: the manifest, the configuration, then the missing layers. Several layers are downloaded at the same
//! time. Each is unpacked during its download, after the ones below it.
//!
//! A slow pull is not interrupted. Connections without any data time out.

use crate::{
    access::Access,
    blobs::blocking,
    cache::Cache,
    decompress::Budget,
    disk_share::Room,
    download::{Download, PullProgress},
    error::PullError,
    layer::{self, Layer, Marker},
    overlayfs,
    record::Record,
    tree::Tree,
    unpack,
};
use holdfast_oci::{Descriptor, ImageConfig, ImageManifest, Platform, Source};
use holdfast_types::{Digest, plan::PinnedImage, registry::Credential};
use std::{fs, io::Read, path::Path, sync::Arc};
use tokio::sync::Semaphore;

/// Layers of one image that are fetched at once, as Docker does it.
const IMAGE_DOWNLOADS: usize = 3;

/// A layer that is not unpacked yet.
struct MissingLayer {
    chain: Digest,
    diff_id: Digest,
    blob: Descriptor,
    download: Arc<Download>,
    room: Option<Arc<Room>>,
}

/// Pulls and unpacks all missing layers of an image.
pub async fn pull(
    cache: &Arc<Cache>,
    image: &PinnedImage,
    access: &Access,
    login: Option<Credential>,
    room: Option<&Arc<Room>>,
) -> Result<(Record, Vec<Arc<Layer>>), PullError> {
    // The server has already checked the registry's address. `Source` checks the addresses that it redirects to.
    let source =
        Arc::new(Source::new(&image.reference, &cache.registries, access.trust(image), access.login(login))?);
    let manifest = load_manifest(cache, &source, &image.digest).await?;
    let config = load_config(cache, &source, access, &manifest).await?;

    // A chain id identifies a layer together with all layers below it.
    let mut chain_ids: Vec<Digest> = Vec::new();
    for diff_id in &config.diff_ids {
        chain_ids.push(layer::chain_id(chain_ids.last(), diff_id));
    }

    // Take the layers from the cache, lowest first, and stop at the first missing layer.
    let mut layers = Vec::new();
    for (chain, blob) in chain_ids.iter().zip(&manifest.layers) {
        let Some(layer) = usable_layer(cache, &access.for_layer(&blob.digest), chain) else { break };
        layers.push(layer);
    }

    // Fail early if even the compressed layers do not fit on the disk, or in the app's share of it.
    let download_bytes: u64 = manifest.layers.iter().skip(layers.len()).map(|layer| layer.size).sum();
    if cache.free_space().is_ok_and(|free| free.bytes() < download_bytes) {
        let disk_full = PullError::Disk(std::io::ErrorKind::StorageFull.into());
        return Err(disk_full.with_download_size(download_bytes));
    }
    if download_bytes > 0
        && let Some(room) = room
    {
        room.reserve_download(download_bytes)?;
    }

    // Start the downloads of all missing layers. The semaphore limits how many run at once.
    let slots = Arc::new(Semaphore::new(IMAGE_DOWNLOADS));
    let mut missing = Vec::new();
    for (number, blob) in manifest.layers.iter().enumerate().skip(layers.len()) {
        let download = cache.start_download(&access.key(&blob.digest), blob, &source, &slots);
        let chain = chain_ids[number].clone();
        let diff_id = config.diff_ids[number].clone();
        missing.push(MissingLayer { chain, diff_id, blob: blob.clone(), download, room: room.cloned() });
    }
    let downloads = missing.iter().map(|layer| (&*layer.download, layer.blob.size));
    cache.track_pull(&image.digest, PullProgress::of(downloads));

    // Unpack the layers in order, because each layer is unpacked on top of those below it.
    for layer in &missing {
        let layer_access = access.for_layer(&layer.blob.digest);
        match unpack_layer(cache, &layer_access, layer, &layers).await {
            Ok(unpacked) => layers.push(unpacked),
            Err(error) => {
                let layer_index = layers.len();
                let error = in_layer(error, layer_index, &layer.blob).with_download_size(download_bytes);
                if !error.is_resumable() {
                    clean_up(cache, &missing, layers).await;
                }
                return Err(error);
            }
        }
    }
    Ok((Record::new(image, access, chain_ids, config), layers))
}

/// Deletes the downloads and layers of an image that cannot be used.
async fn clean_up(cache: &Arc<Cache>, missing: &[MissingLayer], layers: Vec<Arc<Layer>>) {
    missing.iter().for_each(|layer| layer.download.delete_on_drop());
    drop(layers);
    let cache = cache.clone();
    if let Err(error) = blocking(move || cache.remove_unused_layers()).await {
        tracing::warn!(%error, "cannot delete the layers of a failed pull; retrying later");
    }
}

/// A cached layer that needs no download.
fn usable_layer(cache: &Cache, access: &Access, chain: &Digest) -> Option<Arc<Layer>> {
    cache.layer(chain).filter(|layer| access.may_use(&layer.origins))
}

/// Any pull may use a cached manifest: the server has read it with the rights of the release's author.
async fn load_manifest(cache: &Cache, source: &Source, digest: &Digest) -> Result<ImageManifest, PullError> {
    if let Some(bytes) = cache.blobs.small(digest).await {
        return ImageManifest::parse(&bytes).map_err(|error| PullError::Image(error.to_string()));
    }
    let (manifest, bytes) = source.manifest(digest).await?;
    cache.blobs.store(digest, bytes).await?;
    Ok(manifest)
}

async fn load_config(
    cache: &Cache,
    source: &Source,
    access: &Access,
    manifest: &ImageManifest,
) -> Result<ImageConfig, PullError> {
    let blob = &manifest.config;
    let bytes = match cache.blobs.small(&blob.digest).await {
        Some(cached) if !access.is_restricted() => cached,
        _ => {
            let bytes = source.document(blob).await?;
            cache.blobs.store(&blob.digest, bytes.clone()).await?;
            bytes
        }
    };
    ImageConfig::parse(&bytes, manifest.layers.len(), &Platform::host())
        .map_err(|error| PullError::Image(error.to_string()))
}

/// Unpacks one layer, unless the pull of another image has done that in the meantime.
///
/// If the layer is cached but `access` may not use it, the layer is downloaded and unpacked again. Unpacking proves
/// that the puller has the layer's content. A matching hash is not enough: a chain id is the hash of a public text,
/// and anyone can upload that text as a blob.
async fn unpack_layer(
    cache: &Arc<Cache>,
    access: &Access,
    missing: &MissingLayer,
    below: &[Arc<Layer>],
) -> Result<Arc<Layer>, PullError> {
    let lock = cache.unpack_lock(&access.key(&missing.chain));
    let _guard = lock.lock().await;
    if let Some(layer) = usable_layer(cache, access, &missing.chain) {
        missing.download.delete_on_drop();
        return Ok(layer);
    }

    let packed = missing.download.reader();
    let dir = cache.scratch_path("layer");
    let target = dir.clone();
    let below = below.to_vec();
    let chain = missing.chain.clone();
    let diff_id = missing.diff_id.clone();
    let room = missing.room.clone();
    let unpack_result = blocking(move || unpack(&target, packed, &below, chain, &diff_id, room)).await;

    // The layer no longer counts as being unpacked.
    if let Some(room) = &missing.room {
        room.set_unpacked_bytes(0);
    }

    // A failed download also makes unpacking fail, so a download error takes precedence.
    let download_result = match &unpack_result {
        Ok(_) => missing.download.finish().await,
        Err(_) => missing.download.check_not_failed(),
    };
    let result = download_result.and(unpack_result);

    let cache = cache.clone();
    let layer = blocking(move || install_or_delete(&cache, &dir, result)).await?;
    layer.origins.add(access.origin());
    missing.download.delete_on_drop();
    Ok(layer)
}

/// Moves an unpacked layer into the cache. Deletes its directory if that or the unpacking has failed. Blocks.
fn install_or_delete(
    cache: &Cache,
    dir: &Path,
    marker: Result<Marker, PullError>,
) -> Result<Arc<Layer>, PullError> {
    let result = marker.and_then(|marker| cache.install(dir, marker).map_err(PullError::from));
    if result.is_err() {
        // If this fails, the directory is deleted at the next start.
        drop(fs::remove_dir_all(dir));
    }
    result
}

/// Unpacks a layer into a new directory. Blocks.
fn unpack(
    dir: &Path,
    packed: impl Read + Send + 'static,
    below: &[Arc<Layer>],
    chain: Digest,
    diff_id: &Digest,
    room: Option<Arc<Room>>,
) -> Result<Marker, PullError> {
    let diff = dir.join("diff");
    let mount_point = dir.join("below");
    fs::create_dir_all(&diff)?;
    let visible = layer::visible(below);
    let lower = if visible.is_empty() {
        None
    } else {
        fs::create_dir(&mount_point)?;
        let view = overlayfs::view(&visible, &mount_point)?;
        fs::remove_dir(&mount_point)?;
        Some(view)
    };

    let mut budget = match below.last() {
        Some(layer) => Budget::after(layer.marker.unpacked, layer.marker.entries),
        None => Budget::default(),
    };
    budget.room = room;
    let is_opaque = unpack::layer(Tree::open(&diff, lower)?, packed, diff_id, &mut budget)?;
    Ok(Marker::new(chain, &budget, is_opaque))
}

fn in_layer(error: PullError, number: usize, layer: &Descriptor) -> PullError {
    match error {
        PullError::Image(why) => PullError::Image(format!("layer {} ({}): {why}", number + 1, layer.digest)),
        other => other,
    }
}
