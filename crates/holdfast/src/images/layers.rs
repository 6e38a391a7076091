//! Gets an image out of an engine, without the layers that the cluster has.
//!
//! Engines know a layer by the digest of its files, and registries by that of its compressed form. A cache has the second
//! for the first, so that an unchanged layer is neither exported nor compressed again.

use super::{
    build_engine::{Engine, failed, failure},
    check,
    push::{Blob, Target},
};
use crate::failure::Failure;
use digest_io::IoWrapper;
use holdfast_api::built_release::LABEL_PREFIX;
use holdfast_oci::{Descriptor, ImageManifest, References, digest_of};
use holdfast_types::Digest;
use serde::Deserialize;
use serde_json::{Map, Value};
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

/// An image that an engine has written into a temporary directory.
struct ExportedImage {
    config: Vec<u8>,
    /// The file and the diff id of each layer. A layer in `in_cluster` may have an empty file.
    layers: Vec<(PathBuf, Digest)>,
    in_cluster: KnownLayers,
}

/// What decides the labels of a built image.
#[derive(Clone, Copy)]
pub(super) struct BuildLabels<'a> {
    /// The labels of `image.build`.
    pub(super) declared: &'a BTreeMap<String, String>,
    pub(super) dockerfile: &'a str,
}

/// Exports the image `name` from a local `engine`, uploads it to `target`, and returns the digest of its manifest.
///
/// An image that was built gets its `labels` on the way. Buildah would take one more step for them, which no cache saves
/// after a change.
pub(super) async fn send(
    target: &Target<'_>,
    engine: Engine,
    name: &str,
    labels: Option<BuildLabels<'_>>,
) -> Result<Digest, Failure> {
    let scratch = scratch()?;
    let dir = scratch.path();
    let image = match inspect_with_buildah(engine, name) {
        Some(inspected) => export_with_buildah(target, name, inspected, dir).await?,
        None => export_with_save(target, engine, name, dir).await?,
    };

    // Only the layers that the cluster does not have yet are compressed and uploaded.
    let mut layers = Vec::new();
    let mut new_blobs = Vec::new();
    for (path, diff_id) in image.layers {
        let descriptor = match image.in_cluster.get(&diff_id) {
            Some(descriptor) => descriptor.clone(),
            None => {
                let compressed_path = dir.join(format!("layer-{}", layers.len()));
                let blob =
                    compress(&path, &compressed_path).map_err(|error| export_failed(name, dir, &error))?;
                new_blobs.push(blob.clone());
                blob.descriptor
            }
        };
        cache_descriptor(&diff_id, &descriptor);
        layers.push(descriptor);
    }

    let config_json = match labels {
        Some(labels) => with_labels(image.config, labels)
            .map_err(|error| failure(format!("the configuration of {name} cannot be read: {error}")))?,
        None => image.config,
    };
    let config = Descriptor::new(CONFIG, digest_of(&config_json), config_json.len() as u64);
    let config_path = dir.join("config");
    fs::write(&config_path, config_json).map_err(|error| export_failed(name, dir, &error))?;
    new_blobs.push(Blob { descriptor: config.clone(), path: config_path });

    target.push(&new_blobs, ImageManifest { config, layers }.to_json()).await
}

/// Sets the labels in the configuration of an image. If none changes, its bytes and so its digest stay as they are.
///
/// Holdfast's own labels say how this app was built, so those that come from a base image are removed.
fn with_labels(config_json: Vec<u8>, labels: BuildLabels<'_>) -> serde_json::Result<Vec<u8>> {
    let mut config: Map<String, Value> = serde_json::from_slice(&config_json)?;
    let mut settings = take_object(&mut config, "config")?;
    let mut all_labels = take_object(&mut settings, "Labels")?;

    let count = all_labels.len();
    all_labels.retain(|name, _| !name.starts_with(LABEL_PREFIX) || labels.dockerfile.contains(name.as_str()));
    if all_labels.len() == count && labels.declared.is_empty() {
        return Ok(config_json);
    }

    for (name, value) in labels.declared {
        all_labels.insert(name.clone(), value.as_str().into());
    }

    settings.insert("Labels".to_owned(), all_labels.into());
    config.insert("config".to_owned(), settings.into());
    serde_json::to_vec(&config)
}

/// Removes an object from its parent. Engines leave out an empty one, or write `null` for it.
fn take_object(parent: &mut Map<String, Value>, key: &str) -> serde_json::Result<Map<String, Value>> {
    let object: Option<_> = serde_json::from_value(parent.remove(key).unwrap_or_default())?;
    Ok(object.unwrap_or_default())
}

/// What Buildah knows of an image; none if it is not installed or cannot see the engine's images.
fn inspect_with_buildah(engine: Engine, name: &str) -> Option<Inspected> {
    if !engine.shares_storage() {
        return None;
    }
    let json = Engine::BUILDAH.run(&["inspect", "--type", "image", "--", name]).ok()?;
    serde_json::from_slice(&json).ok()
}

/// Exports only the layers that the cluster lacks, into an OCI layout in `dir`.
async fn export_with_buildah(
    target: &Target<'_>,
    name: &str,
    inspected: Inspected,
    dir: &Path,
) -> Result<ExportedImage, Failure> {
    let Inspected { config, id, docker } = inspected;
    let diff_ids = check(target, name, config.as_bytes(), docker.rootfs.diff_ids.len())?.diff_ids;
    let in_cluster = layers_in_cluster(target, &diff_ids).await?;
    create_empty_blobs(dir, &in_cluster).map_err(|error| export_failed(name, dir, &error))?;

    let blob_digests = if diff_ids.iter().all(|layer| in_cluster.contains_key(layer)) {
        diff_ids.clone()
    } else {
        Engine::BUILDAH.run(&["push", "--quiet", &id, &format!("oci:{}", dir.display())])?;
        exported(dir, diff_ids.len()).map_err(|error| export_failed(name, dir, &error))?
    };

    let layers = blob_digests.iter().map(|digest| blob_path(dir, digest)).zip(diff_ids).collect();
    Ok(ExportedImage { config: config.into_bytes(), layers, in_cluster })
}

/// Makes Buildah skip these layers: it does not write a blob that the layout has already.
fn create_empty_blobs(layout: &Path, layers: &KnownLayers) -> io::Result<()> {
    fs::create_dir_all(layout.join("blobs/sha256"))?;
    for diff_id in layers.keys() {
        File::create(blob_path(layout, diff_id))?;
    }
    Ok(())
}

/// Exports all layers with the engine's `save`.
async fn export_with_save(
    target: &Target<'_>,
    engine: Engine,
    name: &str,
    dir: &Path,
) -> Result<ExportedImage, Failure> {
    engine.run(&["save", "--output", &dir.join("image.tar").to_string_lossy(), "--", name])?;
    let (config, paths) = unpack(dir).map_err(|error| export_failed(name, dir, &error))?;

    let diff_ids = check(target, name, &config, paths.len())?.diff_ids;
    let in_cluster = layers_in_cluster(target, &diff_ids).await?;
    Ok(ExportedImage { config, layers: paths.into_iter().zip(diff_ids).collect(), in_cluster })
}

fn export_failed(name: &str, dir: &Path, error: &io::Error) -> Failure {
    failed(
        format!("{name} cannot be exported to {}: {error}", dir.display()),
        "free space there, or set TMPDIR",
    )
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
    let mut index = read_references(&dir.join("index.json"))?;
    let manifest = index.manifests.pop().ok_or(io::ErrorKind::NotFound)?;

    // The first blob is the configuration.
    let blobs = read_references(&blob_path(dir, &manifest.digest))?.blobs;
    let layers: Vec<Digest> = blobs.into_iter().skip(1).map(|blob| blob.digest).collect();
    if layers.len() != count {
        return Err(io::Error::other("its layers have changed"));
    }
    Ok(layers)
}

fn read_references(path: &Path) -> io::Result<References> {
    References::parse(&fs::read(path)?).map_err(io::Error::other)
}

/// The entry of `manifest.json` in the archive of `docker save`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ArchiveManifest {
    config: PathBuf,
    layers: Vec<PathBuf>,
}

/// Unpacks `image.tar` from `docker save`, and returns the configuration and the files of the layers.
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
        _ => {
            zstd::stream::copy_encode(layer, File::create(to)?, zstd::DEFAULT_COMPRESSION_LEVEL)?;
            (to, "zstd")
        }
    };

    let mut hash = IoWrapper(Sha256::new());
    let size = io::copy(&mut File::open(path)?, &mut hash)?;
    let digest = Digest::from_sha256(hash.0.finalize().into());
    Ok(Blob {
        descriptor: Descriptor::new(&format!("{LAYER}+{suffix}"), digest, size),
        path: path.to_owned(),
    })
}

fn blob_path(layout: &Path, digest: &Digest) -> PathBuf {
    layout.join("blobs/sha256").join(digest.hex())
}

/// Finds the layers whose compressed form is in the cache and in the cluster.
async fn layers_in_cluster(target: &Target<'_>, diff_ids: &[Digest]) -> Result<KnownLayers, Failure> {
    let Some(cache) = cache() else { return Ok(KnownLayers::new()) };
    remove_old(&cache, "", CACHE_AGE);

    let mut cached = KnownLayers::new();
    for diff_id in diff_ids {
        if let Ok(json) = fs::read(cache.join(diff_id.hex()))
            && let Ok(descriptor) = serde_json::from_slice(&json)
        {
            cached.insert(diff_id.clone(), descriptor);
        }
    }

    let missing = target.missing(cached.values()).await?;
    cached.retain(|_, descriptor| !missing.contains(&descriptor.digest));
    Ok(cached)
}

/// Caches the compressed form's descriptor of a layer. If that fails, the layer is compressed again the next time.
fn cache_descriptor(diff_id: &Digest, descriptor: &Descriptor) {
    if let Some(cache) = cache()
        && fs::create_dir_all(&cache).is_ok()
    {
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
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().starts_with(prefix) && is_older(&entry, age) {
            let _of_another_user =
                fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
        }
    }
}

fn is_older(entry: &fs::DirEntry, age: Duration) -> bool {
    let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified()) else { return false };
    modified.elapsed().is_ok_and(|elapsed| elapsed > age)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn labelled(config: &Value) -> serde_json::Result<Value> {
        let declared = BTreeMap::from([("team".to_owned(), "a \"b\" $c".to_owned())]);
        let labels = BuildLabels { declared: &declared, dockerfile: "" };
        serde_json::from_slice(&with_labels(config.to_string().into_bytes(), labels)?)
    }

    #[test]
    fn labels_replace_only_those_of_the_same_name() {
        let config =
            json!({ "os": "linux", "config": { "User": "app", "Labels": { "team": "old", "x": "y" } } });
        let wanted = json!({ "os": "linux", "config": { "User": "app", "Labels": { "team": "a \"b\" $c", "x": "y" } } });
        assert_eq!(labelled(&config).unwrap(), wanted);
    }

    #[test]
    fn image_without_labels_gets_them() {
        for config in [json!({}), json!({ "config": null }), json!({ "config": { "Labels": null } })] {
            assert_eq!(
                labelled(&config).unwrap(),
                json!({ "config": { "Labels": { "team": "a \"b\" $c" } } })
            );
        }
        assert!(labelled(&json!({ "config": 1 })).is_err());
    }

    #[test]
    fn configuration_keeps_its_bytes_without_new_labels() {
        let config = b"{ \"os\": \"linux\" }".to_vec();
        let labels = BuildLabels { declared: &BTreeMap::new(), dockerfile: "" };
        assert_eq!(with_labels(config.clone(), labels).unwrap(), config);
    }

    #[test]
    fn base_image_does_not_say_how_the_app_was_built() {
        let inherited = json!({ "holdfast.files": "Dockerfile", "holdfast.language": "node", "author": "a" });
        let config = json!({ "config": { "Labels": inherited } }).to_string().into_bytes();
        let labels =
            BuildLabels { declared: &BTreeMap::new(), dockerfile: "FROM base\nLABEL holdfast.language=node" };

        let result: Value = serde_json::from_slice(&with_labels(config, labels).unwrap()).unwrap();

        assert_eq!(result["config"]["Labels"], json!({ "holdfast.language": "node", "author": "a" }));
    }
}
