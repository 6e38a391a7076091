//! Fetches images by digest, from a registry, the servers of the cluster or an OCI layout.

use crate::{
    Descriptor, FetchError, ImageManifest, Reference,
    cluster::{self, Cluster},
    digest_check::{Check, digest_of},
    http_client::REGISTRY_BACKOFF,
    layout::Layout,
    manifest::Document,
    registries::{Login, Registries, now},
    registry::{Registry, pause_after},
    trust::Trust,
};
use futures_util::TryStreamExt as _;
use holdfast_types::{Digest, limits};
use std::{fs::File, io::Read};
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt},
    task::spawn_blocking,
};

/// How often in a row a download may break without a new byte before it fails.
const IMAGE_DOWNLOAD_FAILURES_MAX: u32 = 5;

/// The registry or layout of an image.
pub struct Source(pub(crate) Backend);

pub(crate) enum Backend {
    Registry(Box<Registry>),
    Cluster(Cluster),
    Layout(Layout),
}

const BUFFER: usize = 128 << 10;

impl Source {
    /// The source of a reference. Sends no request yet.
    ///
    /// # Errors
    /// The reference is invalid.
    pub fn new(
        reference: &str,
        registries: &Registries,
        trust: Trust,
        login: Login,
    ) -> Result<Self, FetchError> {
        let parsed = reference.parse().map_err(|error: holdfast_types::ParseError| {
            FetchError::invalid("the reference", format_args!("{reference:.80}"), error)
        })?;
        Ok(Self(match parsed {
            Reference::Registry(name) if name.registry == holdfast_types::registry::CLUSTER_REGISTRY => {
                Backend::Cluster(Cluster::new(reference, name.digest, registries.cluster.clone())?)
            }
            Reference::Registry(name) => {
                Backend::Registry(Box::new(Registry::new(name, registries, trust, login)?))
            }
            Reference::Layout(name) => Backend::Layout(Layout::new(name, trust)),
        }))
    }

    /// The name of the registry or layout, for messages.
    pub fn location(&self) -> &str {
        match &self.0 {
            Backend::Registry(registry) => registry.location(),
            Backend::Cluster(_) => cluster::LOCATION,
            Backend::Layout(layout) => layout.location(),
        }
    }

    /// Fetches the manifest with this digest. Also returns its bytes.
    ///
    /// # Errors
    /// See [`FetchError`]. An index is `Invalid`.
    pub async fn manifest(&self, digest: &Digest) -> Result<(ImageManifest, Vec<u8>), FetchError> {
        let bytes = self.checked(digest).await?;
        match self.parse(digest.as_str(), &bytes)? {
            Document::Manifest(manifest) => Ok((manifest, bytes)),
            Document::Index(_) => {
                Err(self.invalid(digest.as_str(), "it is an index of images; pin one of them"))
            }
        }
    }

    /// Fetches a small blob, such as a configuration.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn document(&self, wanted: &Descriptor) -> Result<Vec<u8>, FetchError> {
        if wanted.size > limits::IMAGE_METADATA_BYTES.bytes() {
            return Err(self.invalid(
                wanted.digest.as_str(),
                &format!("it has more than {}", limits::IMAGE_METADATA_BYTES),
            ));
        }
        let mut bytes = Vec::new();
        self.blob(wanted, &mut bytes).await?;
        Ok(bytes)
    }

    /// Writes a blob to `into`. The content is valid only if this returns `Ok`. An interrupted download is resumed, as long
    /// as there is progress.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn blob(
        &self,
        wanted: &Descriptor,
        into: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), FetchError> {
        self.download(Check::new(self.location(), wanted), wanted, into).await
    }

    /// Writes the rest of a blob. `have`: the start, written by an earlier call. The whole content is checked.
    ///
    /// # Errors
    /// See [`FetchError`]. `Mismatch` and `Invalid` can mean that `have` is damaged and must be deleted.
    pub async fn blob_after(
        &self,
        wanted: &Descriptor,
        mut have: File,
        into: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), FetchError> {
        let mut check = Check::new(self.location(), wanted);
        loop {
            let read = spawn_blocking(move || {
                let mut buffer = vec![0; BUFFER];
                let count = have.read(&mut buffer)?;
                buffer.truncate(count);
                Ok((have, buffer))
            });
            let read = read.await.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            let buffer;
            (have, buffer) = read.map_err(|source| self.store(source))?;
            if buffer.is_empty() {
                return self.download(check, wanted, into).await;
            }
            check.add(&buffer)?;
        }
    }

    /// Writes the part of a blob that is not checked yet.
    async fn download(
        &self,
        mut check: Check<'_>,
        wanted: &Descriptor,
        into: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), FetchError> {
        match &self.0 {
            Backend::Registry(_) | Backend::Cluster(_) => {
                self.download_with_retries(&mut check, wanted, into).await?
            }
            Backend::Layout(layout) => self.copy_from_layout(layout, &mut check, wanted, into).await?,
        }
        into.flush().await.map_err(|source| self.store(source))?;

        match (check.finish(), &self.0) {
            // The error may come from a mirror. The next attempt uses the registry itself.
            (Err(FetchError::Mismatch { .. }), Backend::Registry(registry)) if registry.pause_mirrors() => {
                Err(FetchError::unreachable(self.location(), "one of its mirrors sent wrong content"))
            }
            (result, _) => result,
        }
    }

    /// Downloads the blob `wanted` and writes it to `into`, resuming after interruptions. `check` counts and hashes the
    /// received bytes. Gives up after several failures in a row that bring no new bytes.
    async fn download_with_retries(
        &self,
        check: &mut Check<'_>,
        wanted: &Descriptor,
        into: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), FetchError> {
        let mut failures = 0;
        // An empty blob is requested too, so that a missing one is noticed.
        while check.received() < wanted.size || wanted.size == 0 {
            let received_before = check.received();
            let result = self.download_part(check, wanted, into).await;
            let has_progress = check.received() > received_before;
            let error = match result {
                Err(error) => error,
                // Some proxies close the connection early without an error, so go on while bytes are missing.
                Ok(()) if has_progress => continue,
                // The request succeeded without new bytes, so there is nothing more to download.
                Ok(()) => break,
            };

            failures = if has_progress { 0 } else { failures + 1 };
            if failures >= IMAGE_DOWNLOAD_FAILURES_MAX {
                return Err(error);
            }

            match error {
                FetchError::Unreachable { .. } => {}
                // Wait out a rate limit that ends soon. A longer one is returned to the caller.
                FetchError::Limited { until, .. } if until < now().plus(REGISTRY_BACKOFF) => {
                    tokio::time::sleep(until.since(now()).into()).await;
                }
                error => return Err(error),
            }
            tokio::time::sleep(pause_after(failures)).await;
        }
        Ok(())
    }

    async fn copy_from_layout(
        &self,
        layout: &Layout,
        check: &mut Check<'_>,
        wanted: &Descriptor,
        into: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), FetchError> {
        let mut file = layout.blob(&wanted.digest).await?;
        let mut buffer = vec![0; BUFFER];
        let mut bytes_to_skip = check.received();
        loop {
            let count = file.read(&mut buffer).await.map_err(|error| layout.unreachable(&error))?;
            if count == 0 {
                return Ok(());
            }
            self.write(&buffer[..count], &mut bytes_to_skip, check, into).await?;
        }
    }

    /// Sends one request, and writes its response.
    async fn download_part(
        &self,
        check: &mut Check<'_>,
        wanted: &Descriptor,
        into: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), FetchError> {
        if let Backend::Registry(registry) = &self.0 {
            let mut blob = registry.blob(&wanted.digest, check.received(), wanted.size).await?;
            while let Some(bytes) = blob.next().await? {
                self.write(bytes.as_ref(), &mut blob.known, check, into).await?;
            }
        } else if let Backend::Cluster(cluster) = &self.0 {
            let mut chunks = cluster.blob(&wanted.digest, check.received()).await?;
            while let Some(bytes) = chunks.try_next().await? {
                self.write(&bytes, &mut 0, check, into).await?;
            }
        }
        Ok(())
    }

    /// Checks and writes bytes. The first `bytes_to_skip` of a stream were written earlier, and that number is counted
    /// down.
    async fn write(
        &self,
        bytes: &[u8],
        bytes_to_skip: &mut u64,
        check: &mut Check<'_>,
        into: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), FetchError> {
        let skipped = bytes.len().min(usize::try_from(*bytes_to_skip).unwrap_or(usize::MAX));
        *bytes_to_skip -= skipped as u64;
        check.add(&bytes[skipped..])?;
        into.write_all(&bytes[skipped..]).await.map_err(|source| self.store(source))
    }

    fn store(&self, source: std::io::Error) -> FetchError {
        FetchError::Store { location: self.location().into(), source }
    }

    /// Fetches and checks a manifest or index.
    pub(crate) async fn checked(&self, digest: &Digest) -> Result<Vec<u8>, FetchError> {
        let bytes = match &self.0 {
            Backend::Registry(registry) => registry.document(digest.as_str()).await?,
            Backend::Cluster(cluster) => cluster.document(digest).await?,
            Backend::Layout(layout) => layout.document(digest).await?,
        };
        let found = digest_of(&bytes);
        if found == *digest {
            return Ok(bytes);
        }
        Err(FetchError::Mismatch { location: self.location().into(), wanted: digest.clone(), found })
    }

    pub(crate) fn parse(&self, what: &str, bytes: &[u8]) -> Result<Document, FetchError> {
        Document::parse(bytes).map_err(|error| self.invalid(what, &error.to_string()))
    }

    pub(crate) fn invalid(&self, what: &str, why: &str) -> FetchError {
        FetchError::invalid(self.location(), what, why)
    }
}
