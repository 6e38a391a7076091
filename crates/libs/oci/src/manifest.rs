//! The JSON documents of an image: index, manifest and configuration.
//!
//! Supports the media types of OCI and Docker's schema 2. Unknown keys are ignored, as the specification requires.

use holdfast_types::{ByteSize, Digest, limits};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Layers of an image.
pub const IMAGE_LAYERS: usize = 128;
/// One compressed layer of an image.
const IMAGE_LAYER_BYTES: ByteSize = ByteSize::from_mib(8 << 10);

/// A reference to a document or blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: Digest,
    /// The size in bytes.
    pub size: u64,
    #[serde(default, skip_serializing)]
    pub(crate) platform: Option<PlatformEntry>,
    #[serde(default, skip_serializing)]
    pub(crate) annotations: Option<std::collections::BTreeMap<String, String>>,
}

impl Descriptor {
    /// One without annotations.
    pub fn new(media_type: &str, digest: Digest, size: u64) -> Self {
        Self { media_type: media_type.to_owned(), digest, size, platform: None, annotations: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct PlatformEntry {
    #[serde(default)]
    architecture: String,
    #[serde(default)]
    os: String,
    #[serde(default)]
    variant: Option<String>,
}

impl fmt::Display for PlatformEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)
    }
}

/// An operating system and processor architecture, with the names of image indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Platform {
    /// Always `linux`.
    pub os: String,
    /// `amd64`, `arm64`, …
    pub architecture: String,
}

impl Platform {
    /// The platform of this machine.
    pub fn host() -> Self {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "x86" => "386",
            "aarch64" => "arm64",
            "powerpc64" => "ppc64le",
            other => other,
        };
        Self { os: "linux".into(), architecture: architecture.into() }
    }

    /// Whether an image for this platform can run here. Empty values match everything.
    pub fn runs(&self, os: &str, architecture: &str) -> bool {
        (os.is_empty() || os == self.os) && (architecture.is_empty() || architecture == self.architecture)
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)
    }
}

/// Why a manifest or an index cannot be used. The text goes on from the name of the image.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error("invalid manifest: {0}")]
    Json(serde_json::Error),
    #[error("its schema version is not 2; push it again with a current tool")]
    SchemaVersion,
    #[error("its media type is {media_type:?}, which is not an image type")]
    MediaType { media_type: String },
    /// A document that is both would be a different image for different clients.
    #[error("it is neither a manifest nor an index")]
    NeitherManifestNorIndex,
    #[error("it is an index of images")]
    IsIndex,
    #[error("it has more than {IMAGE_LAYERS} layers or images")]
    TooManyReferences,
    #[error("it is an artifact ({config_type}), not a container image")]
    Artifact { config_type: String },
    #[error("its configuration has more than {}", limits::IMAGE_METADATA_BYTES)]
    ConfigTooLarge,
    #[error("it has {count} layers (maximum {})", IMAGE_LAYERS)]
    TooManyLayers { count: usize },
    #[error("a layer has the unknown media type {media_type:?}")]
    LayerMediaType { media_type: String },
    #[error("a layer has more than {}", IMAGE_LAYER_BYTES)]
    LayerTooLarge,
    #[error("its layers have more than {}", limits::IMAGE_UNPACKED)]
    ImageTooLarge,
}

/// Why the configuration of an image cannot be used. The text goes on from the name of the image.
#[derive(Debug, thiserror::Error)]
pub enum ImageConfigError {
    #[error("its configuration cannot be read: {0}")]
    Json(serde_json::Error),
    #[error("it is for {os}/{architecture} and the hosts are {hosts}; build it with --platform {hosts}")]
    WrongPlatform { os: String, architecture: String, hosts: Platform },
    #[error("its configuration lists {in_config} layers, its manifest {in_manifest}")]
    LayerCount { in_config: usize, in_manifest: usize },
}

/// The manifest of one image for one platform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageManifest {
    /// The image's configuration.
    pub config: Descriptor,
    /// The layers, lowest first.
    pub layers: Vec<Descriptor>,
}

impl ImageManifest {
    /// The manifest in its OCI form.
    pub fn to_json(&self) -> Vec<u8> {
        let Self { config, layers } = self;
        let manifest = serde_json::json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers });
        manifest.to_string().into_bytes()
    }

    /// Parses a manifest.
    pub fn parse(bytes: &[u8]) -> Result<Self, DocumentError> {
        match Document::parse(bytes)? {
            Document::Manifest(manifest) => Ok(manifest),
            Document::Index(_) => Err(DocumentError::IsIndex),
        }
    }
}

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// What a manifest or an index refers to. It need not be an image that can run: builders push attestations with images.
#[derive(Clone, Debug)]
pub struct References {
    /// The media type of the document.
    pub media_type: &'static str,
    /// The configuration and the layers of a manifest.
    pub blobs: Vec<Descriptor>,
    /// The entries of an index.
    pub manifests: Vec<Descriptor>,
}

impl References {
    /// Parses a manifest or an index.
    pub fn parse(bytes: &[u8]) -> Result<Self, DocumentError> {
        let raw = RawDocument::parse(bytes)?;
        let mut references = match (raw.config, raw.layers, raw.manifests) {
            (Some(config), Some(layers), None) => {
                Self { media_type: MANIFEST, blobs: [vec![config], layers].concat(), manifests: Vec::new() }
            }
            (None, None, Some(entries)) => {
                Self { media_type: INDEX, blobs: Vec::new(), manifests: known(entries) }
            }
            _ => return Err(DocumentError::NeitherManifestNorIndex),
        };
        if references.blobs.len() + references.manifests.len() > IMAGE_LAYERS + 1 {
            return Err(DocumentError::TooManyReferences);
        }

        if let Some(declared) = DOCUMENTS.split(", ").find(|kind| raw.media_type.as_deref() == Some(*kind)) {
            references.media_type = declared;
        }
        Ok(references)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawDocument {
    schema_version: Option<u32>,
    media_type: Option<String>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<RawEntry>>,
}

/// Index entries with unknown digest algorithms are ignored.
#[derive(Deserialize)]
#[serde(untagged)]
enum RawEntry {
    Known(Descriptor),
    Other(serde::de::IgnoredAny),
}

/// A manifest or an index.
pub(crate) enum Document {
    Manifest(ImageManifest),
    Index(Vec<Descriptor>),
}

const CONFIGS: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];

const LAYERS: [&str; 8] = [
    "application/vnd.oci.image.layer.v1.tar",
    "application/vnd.oci.image.layer.v1.tar+gzip",
    "application/vnd.oci.image.layer.v1.tar+zstd",
    "application/vnd.oci.image.layer.nondistributable.v1.tar",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
    "application/vnd.docker.image.rootfs.diff.tar",
];

/// The media types that [`Document::parse`] supports.
pub(crate) const DOCUMENTS: &str = "application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json, \
     application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json";

impl RawDocument {
    fn parse(bytes: &[u8]) -> Result<Self, DocumentError> {
        let raw: Self = serde_json::from_slice(bytes).map_err(DocumentError::Json)?;
        if raw.schema_version != Some(2) {
            return Err(DocumentError::SchemaVersion);
        }
        if let Some(media_type) = &raw.media_type
            && !DOCUMENTS.contains(media_type)
        {
            return Err(DocumentError::MediaType { media_type: media_type.clone() });
        }
        Ok(raw)
    }
}

impl Document {
    /// Parses a manifest or an index.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, DocumentError> {
        let raw = RawDocument::parse(bytes)?;
        match (raw.config, raw.layers, raw.manifests) {
            (Some(config), Some(layers), None) => manifest(config, layers).map(Self::Manifest),
            (None, None, Some(entries)) => Ok(Self::Index(known(entries))),
            _ => Err(DocumentError::NeitherManifestNorIndex),
        }
    }
}

fn known(entries: Vec<RawEntry>) -> Vec<Descriptor> {
    let mut descriptors = Vec::new();
    for entry in entries {
        if let RawEntry::Known(descriptor) = entry {
            descriptors.push(descriptor);
        }
    }
    descriptors
}

fn manifest(config: Descriptor, layers: Vec<Descriptor>) -> Result<ImageManifest, DocumentError> {
    if !CONFIGS.contains(&config.media_type.as_str()) {
        return Err(DocumentError::Artifact { config_type: config.media_type });
    }
    if config.size > limits::IMAGE_METADATA_BYTES.bytes() {
        return Err(DocumentError::ConfigTooLarge);
    }
    if layers.len() > IMAGE_LAYERS {
        return Err(DocumentError::TooManyLayers { count: layers.len() });
    }

    let mut total_bytes = 0u64;
    for layer in &layers {
        if !LAYERS.contains(&layer.media_type.as_str()) {
            return Err(DocumentError::LayerMediaType { media_type: layer.media_type.clone() });
        }
        if layer.size > IMAGE_LAYER_BYTES.bytes() {
            return Err(DocumentError::LayerTooLarge);
        }
        total_bytes = total_bytes.saturating_add(layer.size);
    }
    if total_bytes > limits::IMAGE_UNPACKED.bytes() {
        return Err(DocumentError::ImageTooLarge);
    }
    Ok(ImageManifest { config, layers })
}

/// The entry of an index for a platform. One without a variant is preferred.
pub(crate) fn choose<'a>(entries: &'a [Descriptor], platform: &Platform) -> Option<&'a Descriptor> {
    // If the only entry has no platform, that of the configuration is checked later.
    if let [only] = entries
        && only.platform.is_none()
    {
        return Some(only);
    }

    let mut first_with_variant = None;
    for entry in entries {
        let Some(offered) = &entry.platform else { continue };
        if offered.os != platform.os || offered.architecture != platform.architecture {
            continue;
        }
        if offered.variant.is_none() {
            return Some(entry);
        }
        first_with_variant.get_or_insert(entry);
    }
    first_with_variant
}

/// The configuration of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageConfig {
    /// The start of the command.
    pub entrypoint: Vec<String>,
    /// The rest of it.
    pub cmd: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// The working directory; empty means `/`.
    pub working_dir: String,
    /// `user`, `uid`, `user:group` or `uid:gid`; empty means root.
    pub user: String,
    /// The signal that stops it, as a name or number, if it is not SIGTERM.
    pub stop_signal: Option<String>,
    /// The digests of the decompressed layers, lowest first.
    pub diff_ids: Vec<Digest>,
}

#[derive(Deserialize)]
struct RawConfig {
    #[serde(default)]
    architecture: String,
    #[serde(default)]
    os: String,
    config: Option<RawRun>,
    rootfs: RawRoot,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RawRun {
    user: Option<String>,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    working_dir: Option<String>,
    stop_signal: Option<String>,
}

#[derive(Deserialize)]
struct RawRoot {
    diff_ids: Option<Vec<Digest>>,
}

impl ImageConfig {
    /// Reads the configuration of an image that has so many layers, and is to run on `platform`.
    pub fn parse(bytes: &[u8], layers: usize, platform: &Platform) -> Result<Self, ImageConfigError> {
        let raw: RawConfig = serde_json::from_slice(bytes).map_err(ImageConfigError::Json)?;
        if !platform.runs(&raw.os, &raw.architecture) {
            return Err(ImageConfigError::WrongPlatform {
                os: raw.os,
                architecture: raw.architecture,
                hosts: platform.clone(),
            });
        }

        let diff_ids = raw.rootfs.diff_ids.unwrap_or_default();
        if diff_ids.len() != layers {
            return Err(ImageConfigError::LayerCount { in_config: diff_ids.len(), in_manifest: layers });
        }

        let run = raw.config.unwrap_or_default();
        Ok(Self {
            entrypoint: run.entrypoint.unwrap_or_default(),
            cmd: run.cmd.unwrap_or_default(),
            env: run.env.unwrap_or_default(),
            working_dir: run.working_dir.unwrap_or_default(),
            user: run.user.unwrap_or_default(),
            stop_signal: run.stop_signal.filter(|signal| !signal.is_empty()),
            diff_ids,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;
    use serde_json::json;

    fn descriptor(kind: &str, size: u64) -> serde_json::Value {
        json!({"mediaType": kind, "digest": format!("sha256:{}", "0".repeat(64)), "size": size})
    }

    fn refusal(document: serde_json::Value) -> String {
        match Document::parse(document.to_string().as_bytes()) {
            Err(why) => why.to_string(),
            Ok(_) => panic!("taken: {document}"),
        }
    }

    #[test]
    fn invalid_and_oversized_images_are_refused_with_a_reason() {
        let config = || descriptor(CONFIGS[0], 10);
        let layer = |size| descriptor(LAYERS[1], size);
        let with = |layers: Vec<_>| json!({"schemaVersion": 2, "config": config(), "layers": layers});
        assert!(Document::parse(with(vec![layer(5)]).to_string().as_bytes()).is_ok());
        assert!(refusal(with(vec![layer(5); 129])).contains("129"));
        let message = refusal(with(vec![layer((8 << 30) + 1)]));
        assert_wording!("oversized layer", message);
        assert!(message.contains("8Gi"), "{message}");
        let message = refusal(with(vec![layer(8 << 30); 3]));
        assert_wording!("oversized image", message);
        assert!(message.contains("16Gi"), "{message}");
        assert_wording!("unknown type of layer", refusal(with(vec![descriptor("application/x-wasm", 1)])));
        assert_wording!("old schema", refusal(json!({"schemaVersion": 1})));
        let artifact =
            json!({"schemaVersion": 2, "config": descriptor("application/x-helm", 1), "layers": []});
        assert_wording!("chart in place of an image", refusal(artifact));
        let both = json!({"schemaVersion": 2, "config": config(), "layers": [], "manifests": []});
        assert_wording!("both image and index", refusal(both));
        assert_wording!("list in place of a manifest", refusal(json!([])));
        let huge = json!({"schemaVersion": 2, "config": descriptor(CONFIGS[0], (4 << 20) + 1), "layers": []});
        assert!(refusal(huge).contains("4Mi"));
    }

    #[test]
    fn index_selects_platform_image_not_attestation() {
        let entry = |os: &str, architecture: &str, digit: &str| {
            json!({"digest": format!("sha256:{}", digit.repeat(64)), "size": 1,
                   "platform": {"os": os, "architecture": architecture}})
        };
        let index = json!({"schemaVersion": 2, "manifests": [
            {"digest": "sha512:abc", "size": 1}, entry("unknown", "unknown", "1"),
            entry("linux", "arm64", "2"), entry("linux", "amd64", "3")]});
        let Ok(Document::Index(entries)) = Document::parse(index.to_string().as_bytes()) else {
            panic!("an index")
        };
        let amd64 = Platform { os: "linux".into(), architecture: "amd64".into() };
        assert_eq!(choose(&entries, &amd64).map(|chosen| chosen.digest.hex().starts_with('3')), Some(true));
        let riscv = Platform { os: "linux".into(), architecture: "riscv64".into() };
        assert_eq!(choose(&entries, &riscv), None);
    }

    #[test]
    fn config_must_match_manifest_and_platform() {
        let text =
            json!({"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": []},
            "config": {"Cmd": ["/a"], "Entrypoint": null, "User": "7:8", "Env": ["A=b"], "StopSignal": ""}})
            .to_string();
        let amd64 = Platform { os: "linux".into(), architecture: "amd64".into() };
        let config = ImageConfig::parse(text.as_bytes(), 0, &amd64).expect("valid");
        assert_eq!(
            (config.cmd, config.user.as_str(), config.stop_signal),
            (vec!["/a".to_owned()], "7:8", None)
        );
        assert!(
            ImageConfig::parse(text.as_bytes(), 1, &amd64)
                .expect_err("layers")
                .to_string()
                .contains("0 layers")
        );
        let arm = Platform { os: "linux".into(), architecture: "arm64".into() };
        assert!(
            ImageConfig::parse(text.as_bytes(), 0, &arm)
                .expect_err("platform")
                .to_string()
                .contains("linux/arm64")
        );
    }
}
