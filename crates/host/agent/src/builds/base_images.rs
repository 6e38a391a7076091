//! Pulls private base images for a builder, which gets their bytes and never a login.
//!
//! The builder may be hostile. It gets only the blobs of images that a server has allowed, and no more bytes than its
//! disk holds.

use super::{
    cache::Cache,
    cache_records::{Discard, Record},
    server_calls::with_retries,
};
use futures_util::future::join_all;
use holdfast_api::{
    Code, NodeClient,
    builds::{BASE_IMAGES_MAX, BaseImage, BaseImageAccess, BuildCall, PullLogin},
};
use holdfast_oci::{Descriptor, Login, Registries, Source, Trust};
use holdfast_types::{ByteSize, Digest, InstanceId, plan::PinnedImage};
use std::{collections::BTreeMap, io, sync::Arc};
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The bytes of a blob that are passed on at once.
const CHUNK_BYTES: usize = 256 << 10;

/// The base images of one build.
pub(super) struct BaseImages<'a> {
    id: InstanceId,
    client: &'a NodeClient,
    registries: &'a Registries,
    cache: &'a Cache,
    /// How many images the builder has named.
    requests: usize,
    blobs: BTreeMap<Digest, AllowedBlob>,
    bytes_left: u64,
}

struct AllowedBlob {
    descriptor: Descriptor,
    source: Arc<Source>,
}

impl<'a> BaseImages<'a> {
    /// `limit` is the size of the build's disk.
    pub(super) fn new(
        id: InstanceId,
        client: &'a NodeClient,
        registries: &'a Registries,
        cache: &'a Cache,
        limit: ByteSize,
    ) -> Self {
        Self { id, client, registries, cache, requests: 0, blobs: BTreeMap::new(), bytes_left: limit.bytes() }
    }

    /// Asks a server for an image, and allows its blobs. Returns none for a public image.
    pub(super) async fn allow(&mut self, reference: String) -> Result<Option<BaseImage>, String> {
        self.requests += 1;
        if self.requests > BASE_IMAGES_MAX {
            return Err(format!("a build can name at most {BASE_IMAGES_MAX} base images"));
        }

        let Some(access) = ask_server(self.client, self.id, reference, None).await? else { return Ok(None) };
        let BaseImageAccess { image, login, is_trusted } = access;
        let trust = if is_trusted { Trust::Trusted } else { Trust::Untrusted };
        let login = match login {
            PullLogin::None => Login::None,
            PullLogin::Machine => Login::Machine,
            PullLogin::Org(credential) => Login::User(credential),
        };

        let source = Source::new(&image.reference, self.registries, trust, login)
            .map_err(|error| error.to_string())?;
        let (manifest, bytes) = source.manifest(&image.digest).await.map_err(|error| error.to_string())?;
        let text = String::from_utf8(bytes).map_err(|error| error.to_string())?;

        // The record comes first, so that no cache has a private image that the next build does not check.
        self.cache.note_private_image(image).await.map_err(|error| error.to_string())?;

        let layers = manifest.layers.iter().map(|layer| layer.digest.clone()).collect();
        let base = BaseImage { manifest: text, config: manifest.config.digest.clone(), layers };
        let source = Arc::new(source);
        for descriptor in manifest.layers.into_iter().chain([manifest.config]) {
            self.blobs
                .insert(descriptor.digest.clone(), AllowedBlob { descriptor, source: Arc::clone(&source) });
        }
        Ok(Some(base))
    }

    /// Sends a blob in chunks, as [`holdfast_api::builds::AgentCall::BaseBlob`] says.
    pub(super) async fn send_blob(
        &mut self,
        digest: &Digest,
        builder: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), String> {
        let (mut download_end, mut builder_end) = tokio::io::duplex(CHUNK_BYTES);
        let download = async move { self.download(digest, &mut download_end).await };
        let forward = async move {
            let mut chunk = vec![0; CHUNK_BYTES];
            loop {
                let length = builder_end.read(&mut chunk).await?;
                builder.write_all(&[&(length as u32).to_be_bytes(), &chunk[..length]].concat()).await?;
                if length == 0 {
                    return Ok::<(), io::Error>(());
                }
            }
        };

        let (downloaded, forwarded) = tokio::join!(download, forward);
        forwarded.map_err(|error| error.to_string())?;
        downloaded
    }

    async fn download(
        &mut self,
        digest: &Digest,
        into: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), String> {
        let AllowedBlob { descriptor, source } =
            self.blobs.get(digest).ok_or_else(|| format!("no base image of this build has {digest}"))?;
        self.bytes_left = self
            .bytes_left
            .checked_sub(descriptor.size)
            .ok_or("the base images are larger than the agent's --build-cache")?;
        source.blob(descriptor, into).await.map_err(|error| error.to_string())
    }
}

async fn ask_server(
    client: &NodeClient,
    id: InstanceId,
    reference: String,
    digest: Option<Digest>,
) -> Result<Option<BaseImageAccess>, String> {
    let call = BuildCall::BaseImage { reference, digest };
    let answer = with_retries(|| async {
        match client.build_call(id, &call).await {
            // An older server does not know the call.
            Err(error) if error.code() == Some(Code::InvalidRequest) => Ok(None),
            answer => answer.map(Some),
        }
    });
    let answer = answer.await?.ok_or("builds get private images only when the servers run version 1.1")?;

    // The text of an error could quote the login.
    serde_json::from_value(answer).map_err(|_| "the server's answer cannot be read".to_owned())
}

/// Why a build must not get a cache with this record; none if it may still pull all private images in there.
///
/// A step can copy an image to any place in the cache, so it would not be enough to remove the image.
pub(super) async fn check_cache(client: &NodeClient, id: InstanceId, record: Record) -> Option<Discard> {
    if record.private_images.len() > BASE_IMAGES_MAX {
        return Some(Discard::TooManyImages);
    }

    let checks = record.private_images.into_iter().map(|PinnedImage { reference, digest }| async move {
        let why = ask_server(client, id, reference.clone(), Some(digest)).await.err()?;
        Some(Discard::ImageRefused { reference, why })
    });
    join_all(checks).await.into_iter().flatten().next()
}
