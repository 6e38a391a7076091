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
        // Of other sources, agents check it.
        if matches!(self.source.0, Backend::Cluster(_)) {
            let (manifest, _) = self.source.manifest(&self.pinned.digest).await?;
            let parsed = ImageConfig::parse(&config, manifest.layers.len(), &Platform::host());
            parsed.map_err(|why| self.source.invalid(self.pinned.digest.as_str(), &why))?;
        }
        Ok(ResolvedImage { pinned: self.pinned, defaults: defaults::parse(&config) })
    }
}

/// Returns the digest of the image manifest for `platform`. The manifest is fetched and checked. If `pinned` is given, that
/// image is checked and used, even if the tag has changed.
///
/// # Errors
/// See [`ResolveError`]. Takes at most [`limits::IMAGE_RESOLVE_TIMEOUT`].
pub async fn resolve(
    reference: &str,
    pinned: Option<Digest>,
    platform: &Platform,
    access: RegistryAccess<'_>,
) -> Result<FoundImage, ResolveError> {
    let source = Source::new(reference, access.registries, access.trust, access.login)?;
    let end = Instant::now() + Duration::from(limits::IMAGE_RESOLVE_TIMEOUT);
    let mut pauses = PAUSES.into_iter();
    let mut may_wait = true;
    loop {
        let found = timeout_at(end, find(&source, pinned.as_ref(), platform)).await.unwrap_or_else(|_| {
            let why = format!("no complete answer within {}", limits::IMAGE_RESOLVE_TIMEOUT);
            Err(FetchError::unreachable(source.location(), why))
        });
        let pause = match &found {
            Err(FetchError::Unreachable { .. }) => pauses.next(),
            Err(FetchError::Limited { until, .. }) => {
                std::mem::take(&mut may_wait).then(|| until.since(now()).into())
            }
            _ => None,
        };
        match pause.filter(|pause| Instant::now() + *pause < end) {
            Some(pause) => sleep(pause).await,
            None => {
                let (digest, config) = found?;
                return Ok(FoundImage {
                    pinned: PinnedImage { reference: reference.to_owned(), digest },
                    source,
                    config,
                });
            }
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
                let entry = choose(&entries, platform).ok_or_else(|| {
                    let others = entries.iter().filter_map(|entry| entry.platform.as_ref());
                    // Attestations in an index have the platform `unknown/unknown`.
                    let others: BTreeSet<String> = others
                        .map(ToString::to_string)
                        .filter(|other| !other.starts_with("unknown"))
                        .collect();
                    let others = others.into_iter().collect::<Vec<_>>().join(", ");
                    let why = format!(
                        "it is for {others} and the hosts are {platform}; build it with --platform {platform}"
                    );
                    source.invalid(digest.as_str(), &why)
                })?;
                (digest, bytes) = (entry.digest.clone(), source.checked(&entry.digest).await?);
            }
        }
    }
    Err(source.invalid(digest.as_str(), "its indexes are nested too deeply"))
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
    let name = |entry: &'a Descriptor| entry.annotations.as_ref()?.get(REF_NAME).map(String::as_str);
    let found = match tag {
        Some(tag) => entries.iter().find(|entry| name(entry) == Some(tag)),
        None => match entries {
            [only] => Some(only),
            _ => entries.iter().find(|entry| name(entry) == Some("latest")),
        },
    };
    found.ok_or_else(|| {
        let known: Vec<&str> = entries.iter().filter_map(name).take(10).collect();
        let what = tag.map_or("an untagged or single image".into(), |tag| format!("the tag {tag}"));
        let why = format!("it has the tags {known:?}; name one of them after a colon");
        FetchError::not_found(source.location(), what, why)
    })
}
