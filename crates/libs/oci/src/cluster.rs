//! Images that were pushed to the cluster. Agents read them from servers, and servers from their own store.

use crate::FetchError;
use bytes::Bytes;
use futures_util::{TryStreamExt as _, future::BoxFuture, stream::BoxStream};
use holdfast_types::{
    Digest, limits,
    registry::{CLUSTER_REGISTRY, Repository},
};
use std::{
    fmt::{Debug, Display},
    sync::Arc,
};

pub(crate) const LOCATION: &str = "the cluster's registry";

/// The content of a blob.
pub type Chunks = BoxStream<'static, Result<Bytes, FetchError>>;

/// Reads pushed images. The content is checked by the caller.
pub trait ClusterImages: Debug + Send + Sync {
    /// A manifest or blob without its first `from` bytes.
    fn read(
        &self,
        repository: Repository,
        digest: Digest,
        from: u64,
    ) -> BoxFuture<'_, Result<Chunks, FetchError>>;
}

impl FetchError {
    /// No server has answered.
    pub fn of_cluster(why: impl Display) -> Self {
        Self::unreachable(LOCATION, why)
    }

    /// No server has it.
    pub fn not_in_cluster(digest: &Digest) -> Self {
        Self::not_found(LOCATION, digest, "push the image again; holdfast apply does that")
    }
}

/// One repository of the cluster.
pub(crate) struct Cluster {
    images: Arc<dyn ClusterImages>,
    repository: Repository,
    /// The digest of the reference.
    pub(crate) digest: Option<Digest>,
}

impl Cluster {
    pub(crate) fn new(
        reference: &str,
        digest: Option<Digest>,
        images: Option<Arc<dyn ClusterImages>>,
    ) -> Result<Self, FetchError> {
        let why = format_args!("expected {CLUSTER_REGISTRY}/ORG/APP:TAG");
        let (repository, _) =
            Repository::of(reference).ok_or_else(|| FetchError::invalid("the reference", reference, why))?;
        let images = images.ok_or_else(|| FetchError::of_cluster("there is no server"))?;
        Ok(Self { images, repository, digest })
    }

    pub(crate) async fn blob(&self, digest: &Digest, from: u64) -> Result<Chunks, FetchError> {
        self.images.read(self.repository.clone(), digest.clone(), from).await
    }

    /// The content of a manifest or index, not verified.
    pub(crate) async fn document(&self, digest: &Digest) -> Result<Vec<u8>, FetchError> {
        let mut chunks = self.blob(digest, 0).await?;
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.try_next().await? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() as u64 > limits::IMAGE_METADATA_BYTES.bytes() {
                return Err(FetchError::invalid(LOCATION, digest, "it is too large for a manifest"));
            }
        }
        Ok(bytes)
    }
}
