//! Gets an image out of an engine, without the layers that the cluster has.
//!
//! Engines know a layer by the digest of its files, and registries by that of its compressed form. A cache has the second
//! for the first, so that an unchanged layer is neither exported nor compressed again.

use super::{
    build_engine::{Engine, failed},
    check,
    push::{Blob, Target},
};
use crate::failure::Failure;
use holdfast_oci::{Descriptor, ImageManifest, References, digest_of};
use holdfast_types::Digest;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead as _, BufReader},
    path::{Path, PathBuf},
    time::Duration,
};
use tempfile::TempDir;

/// The start of the names of temporary directories.
const SCRATCH: &str = "holdfast-image-";
/// The age at which one was left by a command that was killed.
const SCRATCH_AGE: Duration = Duration::from_secs(24 * 3600);
/// How long the cache has a layer that is not sent.
const CACHE_AGE: Duration = Duration::from_secs(90 * 24 * 3600);
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
pub(super) const CONFIG: &str = "application/vnd.oci.image.config.v1+json";

/// Layers that the cluster has, by the digest of their files.
type KnownLayers = BTreeMap<Digest, Descriptor>;

/// Sends an image of an engine, and returns the digest of its manifest.
pub(super) async fn send(target: &Target<'_>, engine: Engine, name: &str) -> Result<Digest, Failure> {
    let scratch = scratch()?;
    let dir = scratch.path();
    let broken = |error: io::Error| {
        failed(
            format!("{name} cannot be exported to {}: {error}", dir.display()),
            "free space there, or set TMPDIR",
        )
    };
    let inspected =
        engine.shares_storage().then(|| Engine::BUILDAH.run(&["inspect", "--type", "image", "--", name]));
    let inspected = inspected.and_then(|json| serde_json::from_slice::<Inspected>(&json.ok()?).ok());
    let (config, files, known) = if let Some(Inspected { config, id, docker }) = inspected {
        let diff_ids = check(target, name, config.as_bytes(), docker.rootfs.diff_ids.len())?.diff_ids;
        let known = known(target, &diff_ids).await?;
        // Buildah does not write a blob that a layout has.
        fs::create_dir_all(dir.join("blobs/sha256")).map_err(broken)?;
        known.keys().try_for_each(|layer| File::create(blob_path(dir, layer)).map(drop)).map_err(broken)?;
        let mut blobs = diff_ids.clone();
        if diff_ids.iter().any(|layer| !known.contains_key(layer)) {
            Engine::BUILDAH.run(&["push", "--quiet", &id, &format!("oci:{}", dir.display())])?;
            blobs = exported(dir, diff_ids.len()).map_err(broken)?;
        }
        let files = blobs.iter().map(|blob| blob_path(dir, blob)).zip(diff_ids).collect::<Vec<_>>();
        (config.into_bytes(), files, known)
    } else {
        engine.run(&["save", "--output", &dir.join("image.tar").to_string_lossy(), "--", name])?;
        let (config, paths) = unpack(dir).map_err(broken)?;
        let diff_ids = check(target, name, &config, paths.len())?.diff_ids;
        let known = known(target, &diff_ids).await?;
        (config, paths.into_iter().zip(diff_ids).collect(), known)
    };
    let mut layers = Vec::new();
    let mut blobs = Vec::new();
    for (path, diff_id) in files {
        let descriptor = match known.get(&diff_id) {
            Some(descriptor) => descriptor.clone(),
            None => {
                let blob = compress(&path, &dir.join(format!("layer-{}", layers.len()))).map_err(broken)?;
                blobs.push(blob.clone());
                blob.descriptor
            }
        };
        remember(&diff_id, &descriptor);
        layers.push(descriptor);
    }
    let descriptor = Descriptor::new(CONFIG, digest_of(&config), config.len() as u64);
    let path = dir.join("config");
    fs::write(&path, config).map_err(broken)?;
    blobs.push(Blob { descriptor: descriptor.clone(), path });
    target.push(&blobs, ImageManifest { config: descriptor, layers }.to_json()).await
}

/// What `buildah inspect` says. `config` is the image's own, which its conversion to OCI would cut.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspected {
    config: String,
    #[serde(rename = "FromImageID")]
    id: String,
    docker: Parsed,
}

#[derive(Deserialize)]
struct Parsed {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    #[serde(default)]
    diff_ids: Vec<Digest>,
}

/// The blobs of the layers of the only image in a layout.
fn exported(dir: &Path, count: usize) -> io::Result<Vec<Digest>> {
    let read = |path: PathBuf| References::parse(&fs::read(path)?).map_err(io::Error::other);
    let manifest = read(dir.join("index.json"))?.manifests.pop().ok_or(io::ErrorKind::NotFound)?;
    let layers = read(blob_path(dir, &manifest.digest))?.blobs.into_iter().skip(1).map(|blob| blob.digest);
    (layers.len() == count)
        .then(|| layers.collect())
        .ok_or_else(|| io::Error::other("its layers have changed"))
}

/// The entry of `manifest.json` in the archive of `docker save`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ArchiveManifest {
    config: PathBuf,
    layers: Vec<PathBuf>,
}

/// Unpacks that archive, and returns the configuration and the files of the layers.
fn unpack(dir: &Path) -> io::Result<(Vec<u8>, Vec<PathBuf>)> {
    let archive = dir.join("image.tar");
    let files = dir.join("image");
    tar::Archive::new(File::open(&archive)?).unpack(&files)?;
    fs::remove_file(archive)?;
    let saved: Vec<ArchiveManifest> = serde_json::from_slice(&fs::read(files.join("manifest.json"))?)?;
    let [ArchiveManifest { config, layers }] = &saved[..] else {
        return Err(io::Error::other("that name has several images; add a tag"));
    };
    Ok((fs::read(files.join(config))?, layers.iter().map(|layer| files.join(layer)).collect()))
}

/// The blob of a layer, which is written to `to` unless it is compressed already. Equal layers give equal blobs.
pub(super) fn compress(from: &Path, to: &Path) -> io::Result<Blob> {
    let mut layer = BufReader::new(File::open(from)?);
    let (path, suffix) = match layer.fill_buf()? {
        [0x1f, 0x8b, ..] => (from, "gzip"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => (from, "zstd"),
        _ => zstd::stream::copy_encode(layer, File::create(to)?, zstd::DEFAULT_COMPRESSION_LEVEL)
            .map(|()| (to, "zstd"))?,
    };
    let mut hash = Sha256::new();
    let size = io::copy(&mut File::open(path)?, &mut hash)?;
    let digest = Digest::from_sha256(hash.finalize().into());
    Ok(Blob {
        descriptor: Descriptor::new(&format!("{LAYER}+{suffix}"), digest, size),
        path: path.to_owned(),
    })
}

fn blob_path(layout: &Path, digest: &Digest) -> PathBuf {
    layout.join("blobs/sha256").join(digest.hex())
}

async fn known(target: &Target<'_>, diff_ids: &[Digest]) -> Result<KnownLayers, Failure> {
    let Some(cache) = cache() else { return Ok(KnownLayers::new()) };
    remove_old(&cache, "", CACHE_AGE);
    let read = |layer: &Digest| {
        Some((layer.clone(), serde_json::from_slice(&fs::read(cache.join(layer.hex())).ok()?).ok()?))
    };
    let mut cached: KnownLayers = diff_ids.iter().filter_map(read).collect();
    let missing = target.missing(cached.values()).await?;
    cached.retain(|_, descriptor| !missing.contains(&descriptor.digest));
    Ok(cached)
}

/// Without a cache, layers are compressed each time.
fn remember(diff_id: &Digest, descriptor: &Descriptor) {
    if let Some(cache) = cache().filter(|cache| fs::create_dir_all(cache).is_ok()) {
        let _optional = fs::write(cache.join(diff_id.hex()), serde_json::json!(descriptor).to_string());
    }
}

fn cache() -> Option<PathBuf> {
    crate::files::cache_dir("layers")
}

/// A private temporary directory. `/tmp` is often too small for images.
pub(super) fn scratch() -> Result<TempDir, Failure> {
    let base = std::env::var_os("TMPDIR").map_or_else(|| PathBuf::from("/var/tmp"), PathBuf::from);
    remove_old(&base, SCRATCH, SCRATCH_AGE);
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let made = tempfile::Builder::new().prefix(SCRATCH).permissions(private).tempdir_in(&base);
    made.map_err(|error| {
        failed(format!("cannot create a directory in {}: {error}", base.display()), "set TMPDIR")
    })
}

fn remove_old(dir: &Path, prefix: &str, age: Duration) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_old = || {
            entry
                .metadata()
                .and_then(|it| it.modified())
                .is_ok_and(|at| at.elapsed().is_ok_and(|it| it > age))
        };
        if entry.file_name().to_string_lossy().starts_with(prefix) && is_old() {
            let _of_another_user =
                fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        }
    }
}
