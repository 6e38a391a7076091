//! Resolves a reference to the digest of an image manifest.
//!
//! The result is never an index. So all agents run the same image.

use crate::{
    Descriptor, FetchError, ImageConfig, Login, Platform, Registries, ResolveError, Source, Trust, defaults,
    digest_check::digest_of,
    manifest::{Document, choose},
    registries::now,
    source::Backend,
};
use holdfast_types::{Digest, image::ResolvedImage, limits, plan::PinnedImage};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};

/// The maximum of nested indexes.
const INDEX_DEPTH: usize = 4;

/// Pauses between retries.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(600)];

/// The annotation with the tag of an image in an OCI layout.
const REF_NAME: &str = "org.opencontainers.image.ref.name";

/// How a registry is accessed.
pub struct RegistryAccess<'a> {
    /// The policy, settings and cached tokens.
    pub registries: &'a Registries,
    /// Whether an operator has approved the image's location.
    pub trust: Trust,
    /// The login to use.
    pub login: Login,
}

/// An image that exists.
pub struct FoundImage {
    /// The image's reference and digest.
    pub pinned: PinnedImage,
    pub source: Source,
    config: Descriptor,
}

impl FoundImage {
    /// Fetches its configuration.
    ///
    /// # Errors
    /// See [`ResolveError`].
    pub async fn with_defaults(self) -> Result<ResolvedImage, ResolveError> {
        let config = self.source.document(&self.config).await?;

        // The configuration of an image from any other source is checked by the agents.
        if matches!(self.source.0, Backend::Cluster(_)) {
            let (manifest, _) = self.source.manifest(&self.pinned.digest).await?;
            ImageConfig::parse(&config, manifest.layers.len(), &Platform::host())
                .map_err(|error| self.source.invalid(self.pinned.digest.as_str(), &error.to_string()))?;
        }
        Ok(ResolvedImage { pinned: self.pinned, defaults: defaults::parse(&config) })
    }
}

/// Resolves an image `reference` to the image for `platform`, and fetches and checks that image's manifest.
///
/// If `pinned` is given, the image with that digest is used, even if the tag now points to another image. Temporary
/// failures are retried for at most [`limits::IMAGE_RESOLVE_TIMEOUT`].
///
/// # Errors
/// See [`ResolveError`].
pub async fn resolve(
    reference: &str,
    pinned: Option<Digest>,
    platform: &Platform,
    access: RegistryAccess<'_>,
) -> Result<FoundImage, ResolveError> {
    let source = Source::new(reference, access.registries, access.trust, access.login)?;
    let deadline = Instant::now() + Duration::from(limits::IMAGE_RESOLVE_TIMEOUT);
    let mut retry_pauses = PAUSES.into_iter();
    let mut has_waited_for_limit = false;

    loop {
        let error = match timeout_at(deadline, find(&source, pinned.as_ref(), platform)).await {
            Ok(Ok((digest, config))) => {
                let image = PinnedImage { reference: reference.to_owned(), digest };
                return Ok(FoundImage { pinned: image, source, config });
            }
            Ok(Err(error)) => error,
            Err(_elapsed) => {
                let why = format!("no complete answer within {}", limits::IMAGE_RESOLVE_TIMEOUT);
                FetchError::unreachable(source.location(), why)
            }
        };

        // An unreachable registry is retried a few times, and a rate limit is waited out once. Other errors are final.
        let pause = match &error {
            FetchError::Unreachable { .. } => retry_pauses.next(),
            FetchError::Limited { until, .. } if !has_waited_for_limit => {
                has_waited_for_limit = true;
                Some(until.since(now()).into())
            }
            _ => None,
        };
        match pause {
            Some(pause) if Instant::now() + pause < deadline => sleep(pause).await,
            _ => return Err(error),
        }
    }
}

/// The digest of the image manifest, and where its configuration is.
async fn find(
    source: &Source,
    pinned: Option<&Digest>,
    platform: &Platform,
) -> Result<(Digest, Descriptor), FetchError> {
    match pinned {
        Some(digest) => source.manifest(digest).await.map(|(manifest, _)| (digest.clone(), manifest.config)),
        None => pin(source, platform).await,
    }
}

async fn pin(source: &Source, platform: &Platform) -> Result<(Digest, Descriptor), FetchError> {
    let (mut digest, mut bytes) = first(source).await?;
    for _ in 0..INDEX_DEPTH {
        match source.parse(digest.as_str(), &bytes)? {
            Document::Manifest(manifest) => return Ok((digest, manifest.config)),
            Document::Index(entries) => {
                let Some(entry) = choose(&entries, platform) else {
                    return Err(source.invalid(digest.as_str(), &wrong_platform(&entries, platform)));
                };
                bytes = source.checked(&entry.digest).await?;
                digest = entry.digest.clone();
            }
        }
    }
    Err(source.invalid(digest.as_str(), "its indexes are nested too deeply"))
}

/// The message for an index that has no image for `platform`.
fn wrong_platform(entries: &[Descriptor], platform: &Platform) -> String {
    let platforms = entries.iter().filter_map(|entry| entry.platform.as_ref()).map(ToString::to_string);
    // Attestations in an index have the platform `unknown/unknown`.
    let offered: BTreeSet<String> = platforms.filter(|name| !name.starts_with("unknown")).collect();
    let offered = Vec::from_iter(offered).join(", ");
    format!("it is for {offered} and the hosts are {platform}; build it with --platform {platform}")
}

/// The manifest or index to which the reference points.
async fn first(source: &Source) -> Result<(Digest, Vec<u8>), FetchError> {
    match &source.0 {
        Backend::Registry(registry) => match registry.digest() {
            Some(digest) => Ok((digest.clone(), source.checked(digest).await?)),
            None => {
                let bytes = registry.document(&registry.wanted()).await?;
                Ok((digest_of(&bytes), bytes))
            }
        },
        Backend::Cluster(cluster) => {
            let digest = cluster.digest.clone();
            let digest = digest.ok_or_else(|| source.invalid("a tag", "only servers resolve tags"))?;
            source.checked(&digest).await.map(|bytes| (digest, bytes))
        }
        Backend::Layout(layout) => {
            let bytes = layout.index().await?;
            let Document::Index(entries) = source.parse("index.json", &bytes)? else {
                return Err(source.invalid("index.json", "it is not an image index"));
            };
            let digest = tagged(source, &entries, layout.tag())?.digest.clone();
            let bytes = source.checked(&digest).await?;
            Ok((digest, bytes))
        }
    }
}

fn tagged<'a>(
    source: &Source,
    entries: &'a [Descriptor],
    tag: Option<&str>,
) -> Result<&'a Descriptor, FetchError> {
    let wanted_tag = match (tag, entries) {
        (Some(tag), _) => tag,
        (None, [only]) => return Ok(only),
        (None, _) => "latest",
    };
    if let Some(entry) = entries.iter().find(|entry| tag_of(entry) == Some(wanted_tag)) {
        return Ok(entry);
    }

    let tags: Vec<&str> = entries.iter().filter_map(tag_of).take(10).collect();
    let what = tag.map_or("an untagged or single image".into(), |tag| format!("the tag {tag}"));
    let why = format!("it has the tags {tags:?}; name one of them after a colon");
    Err(FetchError::not_found(source.location(), what, why))
}

fn tag_of(entry: &Descriptor) -> Option<&str> {
    entry.annotations.as_ref()?.get(REF_NAME).map(String::as_str)
}
