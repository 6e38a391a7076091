//! A registry and its mirrors, with the protocol of the OCI distribution specification.
//!
//! Mirrors are tried first. If a mirror fails, it is not used for a while, and the request goes to the registry itself. Users
//! see only errors of the registry.

use crate::{
    FetchError, Login, Registries, RegistryName, Trust,
    http_client::{Endpoint, Wanted},
    manifest::DOCUMENTS,
    mirror_failover::{MIRROR_RESPONSE_TIMEOUT, is_harmless},
};
use holdfast_types::{Digest, DurationMs, limits};
use reqwest::{Response, StatusCode, header};
use std::time::Duration;

/// The pause after the first of them; it doubles with each.
const IMAGE_DOWNLOAD_BACKOFF_MIN: DurationMs = DurationMs::from_ms(250);

/// One repository of a registry.
pub(crate) struct Registry {
    name: RegistryName,
    mirrors: Vec<Endpoint>,
    own: Endpoint,
}

/// The response with a blob or a part of it.
pub(crate) struct Blob<'a> {
    from: &'a Endpoint,
    response: Response,
    /// The number of bytes at its start that are known already.
    pub(crate) known: u64,
}

impl Registry {
    pub(crate) fn new(
        name: RegistryName,
        registries: &Registries,
        trust: Trust,
        login: Login,
    ) -> Result<Self, FetchError> {
        let mirrors = Endpoint::mirrors(&name, registries);
        Ok(Self { own: Endpoint::of_registry(&name, registries, trust, login)?, mirrors, name })
    }

    pub(crate) fn location(&self) -> &str {
        self.own.location()
    }

    /// The digest of the reference, or its tag.
    pub(crate) fn wanted(&self) -> String {
        match (&self.name.digest, &self.name.tag) {
            (Some(digest), _) => digest.to_string(),
            (None, Some(tag)) => tag.clone(),
            (None, None) => "latest".into(),
        }
    }

    pub(crate) fn digest(&self) -> Option<&Digest> {
        self.name.digest.as_ref()
    }

    /// The content of a manifest or index, not verified.
    pub(crate) async fn document(&self, tag_or_digest: &str) -> Result<Vec<u8>, FetchError> {
        let wanted = Wanted { kind: "manifests", reference: tag_or_digest, accept: DOCUMENTS, part: None };
        for mirror in &self.mirrors {
            let fetched = async { mirror.read(mirror.get(&wanted).await?).await };
            match tokio::time::timeout(MIRROR_RESPONSE_TIMEOUT.into(), fetched).await {
                Ok(Ok(Some(bytes))) if has_digest(tag_or_digest, &bytes) => return Ok(bytes),
                Ok(Err(error)) if is_harmless(&error) => {}
                _ => mirror.pause(),
            }
        }
        let bytes = self.own.read(self.own.get(&wanted).await?).await?;
        let why = format!("its manifest has more than {}", limits::IMAGE_METADATA_BYTES);
        bytes.ok_or_else(|| FetchError::invalid(self.location(), self.own.what(tag_or_digest), why))
    }

    /// Requests a blob without its first `have` bytes. The content is not verified.
    pub(crate) async fn blob(&self, digest: &Digest, have: u64, size: u64) -> Result<Blob<'_>, FetchError> {
        let part = (have > 0).then(|| (have, size.saturating_sub(1)));
        let wanted = Wanted { kind: "blobs", reference: digest.as_str(), accept: "*/*", part };
        for from in &self.mirrors {
            match tokio::time::timeout(MIRROR_RESPONSE_TIMEOUT.into(), from.get(&wanted)).await {
                Ok(Ok(response)) if known(&response, have).is_some() => {
                    return Ok(Blob::new(from, response, have));
                }
                Ok(Err(error)) if is_harmless(&error) => {}
                _ => from.pause(),
            }
        }
        let from = &self.own;
        let response = match from.get(&wanted).await {
            Ok(response) if known(&response, have).is_some() => response,
            // The registry does not support ranges.
            Ok(_) | Err(FetchError::Invalid { .. }) if part.is_some() => {
                from.get(&Wanted { part: None, ..wanted }).await?
            }
            answer => answer?,
        };
        Ok(Blob::new(from, response, have))
    }

    /// Does not use the mirrors for a while. Returns whether there are any.
    pub(crate) fn pause_mirrors(&self) -> bool {
        self.mirrors.iter().for_each(Endpoint::pause);
        !self.mirrors.is_empty()
    }
}

/// The number of bytes at the start of a response that are known already; `None` if the response starts too late.
fn known(response: &Response, have: u64) -> Option<u64> {
    if response.status() != StatusCode::PARTIAL_CONTENT {
        return Some(have);
    }
    let range = response.headers().get(header::CONTENT_RANGE)?.to_str().ok()?;
    let begins: u64 = range.strip_prefix("bytes ")?.split('-').next()?.parse().ok()?;
    have.checked_sub(begins)
}

/// Whether the content has the requested digest. Always true for a tag.
fn has_digest(tag_or_digest: &str, bytes: &[u8]) -> bool {
    tag_or_digest.parse::<Digest>().map_or(true, |digest| crate::digest_check::digest_of(bytes) == digest)
}

impl<'a> Blob<'a> {
    fn new(from: &'a Endpoint, response: Response, have: u64) -> Self {
        let known = known(&response, have).unwrap_or_default();
        Self { from, response, known }
    }

    /// The next bytes; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<impl AsRef<[u8]> + use<>>, FetchError> {
        self.response.chunk().await.map_err(|error| self.from.broken(error))
    }
}

/// The pause after a download was interrupted so many times in a row without progress.
pub(crate) fn pause_after(breaks: u32) -> Duration {
    match breaks.checked_sub(1) {
        None => Duration::ZERO,
        Some(before) => Duration::from(IMAGE_DOWNLOAD_BACKOFF_MIN) * 2u32.saturating_pow(before),
    }
}
