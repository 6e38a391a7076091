//! The content of pushed images. The log says which images exist ([`holdfast_domain::images`]), and every server keeps
//! all of them.
//!
//! ```text
//!   client ─ blobs, manifest ─► a server ─► a second one copies ─► the log has the image ─► the others copy
//! ```
//!
//! Invariant: where several servers vote, two have all of an image before the log has it.

mod store;

pub use store::Quota;
pub use store::StoreError;
pub use store::Upload;

pub use store::ImageStore;

use crate::PeerError;
use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use holdfast_api::IMAGE_COPY_TIMEOUT;
use holdfast_domain::{
    Actor, Command, State,
    images::{ImageCommand, Pullable},
};
use holdfast_oci::{Chunks, ClusterImages, FetchError, References};
use holdfast_server_core::{Core, STALE_AFTER};
use holdfast_types::{Digest, DurationMs, NodeId, limits, registry::Repository};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeSet,
    fmt,
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};
use tokio_util::sync::CancellationToken;

/// Bytes that are read, written or sent to another server at a time.
pub const CHUNK_BYTES: usize = 1 << 20;
/// How long another server may take for one chunk.
const CHUNK_TIMEOUT: DurationMs = DurationMs::from_secs(20);
/// The interval at which a server looks for new images in the log.
const COPY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an image could not be copied.
const COPY_RETRY: Duration = Duration::from_secs(30);
/// The interval at which all images are looked at, and files are deleted.
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);

// Images share the connections and the `PEER_REQUESTS` of the log, which must get through however much is pushed. A copy
// waits for reads, so they are counted apart.
/// Copies that other servers are asked for at a time.
static COPIES: Semaphore = Semaphore::const_new(16);
/// Chunks that other servers are asked for at a time.
static READS: Semaphore = Semaphore::const_new(16);

/// A request of another server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Send the chunk of a blob at this offset.
    Read(Repository, Digest, u64),
    /// Copy this manifest and its blobs.
    Copy(Repository, Digest),
    /// Send a byte for each of these images: 1 if you lack a part of it.
    Missing(Repository, Vec<Digest>),
    /// Answer with an empty chunk if a role on only previews has sent you this blob lately.
    Sent(Repository, Digest),
}

/// The size of a blob and a chunk of it; none if the server lacks it, and for a copy.
pub type PeerResponse = Option<(u64, Bytes)>;

/// The cluster, as far as copies of images need it.
pub trait ImagePeers: fmt::Debug + Send + Sync {
    /// The id of this server.
    fn node_id(&self) -> NodeId;
    /// The servers that vote.
    fn voters(&self) -> BTreeSet<NodeId>;
    /// The other servers: the leader first, then those that are connected.
    fn others(&self) -> Vec<NodeId>;
    /// The maximum age of what can be read on this server; none if it is unknown.
    fn age(&self, core: &Core) -> Option<Duration>;
    /// Asks another server for a part of an image, or to copy one.
    fn ask_for_images(
        &self,
        to: NodeId,
        request: PeerRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<PeerResponse, PeerError>>;
}

/// The images of this server, and the others that it can copy from.
#[derive(Clone, Debug)]
pub struct PushedImages {
    pub store: ImageStore,
    pub cluster: Option<Arc<dyn ImagePeers>>,
}

/// Runs what blocks on the disk.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("the store does not panic")
}

/// Why no second server has an image.
#[derive(Debug, thiserror::Error)]
pub enum ReplicationError {
    /// Every other voter has failed: each is listed with its answer.
    #[error("{}", describe_failures(.0))]
    Failed(Vec<(NodeId, PeerError)>),
    /// The task that sends the request has panicked, or was cancelled.
    #[error("{0}")]
    Task(tokio::task::JoinError),
}

fn describe_failures(failures: &[(NodeId, PeerError)]) -> String {
    let lines: Vec<String> = failures.iter().map(|(peer, why)| format!("member {peer} {why}")).collect();
    lines.join("; ")
}

/// Why the request of another server has failed here.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// The chunk cannot be read from the disk.
    #[error("{0}")]
    Read(io::Error),
    /// The image cannot be copied to this server.
    #[error(transparent)]
    Copy(#[from] FetchError),
}

/// Why a blob was not copied from another server.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    /// The other server did not answer.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// The other server has deleted the blob during the copy.
    #[error("no longer has it")]
    Gone,
    /// The blob cannot be stored here.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// An image that would be lost with the server that leaves.
#[derive(Debug, thiserror::Error)]
#[error("{image}")]
pub struct LastCopy {
    image: String,
}

impl PushedImages {
    /// Calls the store for a blob, on a thread that may block.
    pub async fn with_store<T: Send + 'static>(
        &self,
        repository: &Repository,
        digest: &Digest,
        work: impl FnOnce(&ImageStore, &Repository, &Digest) -> T + Send + 'static,
    ) -> T {
        let store = self.store.clone();
        let repository = repository.clone();
        let digest = digest.clone();
        blocking(move || work(&store, &repository, &digest)).await
    }

    /// The size of a blob, which is copied from another server if this one lacks it. The copy goes on if the caller is
    /// cancelled.
    pub async fn ensure(&self, repository: &Repository, digest: &Digest) -> Result<u64, FetchError> {
        if let Some((_, size)) = self.with_store(repository, digest, ImageStore::blob).await {
            return Ok(size);
        }

        let images = self.clone();
        let repository = repository.clone();
        let digest = digest.clone();
        let copying = tokio::spawn(async move { images.copy_from_any(&repository, &digest).await });
        copying.await.map_err(FetchError::of_cluster)?
    }

    async fn copy_from_any(&self, repository: &Repository, digest: &Digest) -> Result<u64, FetchError> {
        let mut last_error = FetchError::not_in_cluster(digest);
        for peer in self.peers() {
            match self.copy_from(peer, repository, digest).await {
                Ok(Some(size)) => return Ok(size),
                Ok(None) => {}
                Err(why) => {
                    last_error =
                        FetchError::of_cluster(format_args!("{digest} was not copied from {peer}: {why}"));
                }
            }
        }
        Err(last_error)
    }

    /// A manifest or an index, and what it refers to.
    pub async fn manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<(Vec<u8>, References), FetchError> {
        self.ensure(repository, digest).await?;
        self.with_store(repository, digest, read_manifest)
            .await
            .ok_or_else(|| FetchError::not_in_cluster(digest))
    }

    /// The manifest or the configuration of an image, up to [`limits::IMAGE_METADATA_BYTES`]. There is none if every
    /// server has answered that it lacks it.
    pub async fn document(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<Option<Vec<u8>>, FetchError> {
        match self.ensure(repository, digest).await {
            Ok(_size) => Ok(self.with_store(repository, digest, read_document).await),
            Err(FetchError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Those of `blobs` that are closed to a caller who may pull these images. A digest is no secret, so a role on only
    /// previews gets a blob only if one of its images has it, or if such a role has sent the content to this server.
    pub async fn closed_blobs(
        &self,
        repository: &Repository,
        pullable: Pullable,
        mut blobs: BTreeSet<Digest>,
    ) -> BTreeSet<Digest> {
        let Pullable::Only(images) = pullable else { return BTreeSet::new() };
        let store = self.store.clone();
        let repository = repository.clone();
        blocking(move || {
            blobs.retain(|blob| !images.contains(blob) && !store.was_sent(&repository, blob));
            for image in &images {
                if blobs.is_empty() {
                    break;
                }
                let Some((_, references)) = read_manifest(&store, &repository, image) else { continue };
                for blob in &references.blobs {
                    blobs.remove(&blob.digest);
                }
            }
            blobs
        })
        .await
    }

    /// Whether a role on only previews has sent a blob to another server lately. A server that is silent counts as no.
    pub async fn was_sent_elsewhere(&self, repository: &Repository, digest: &Digest) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        for peer in cluster.others() {
            let request = PeerRequest::Sent(repository.clone(), digest.clone());
            let _turn = READS.acquire().await;
            if matches!(cluster.ask_for_images(peer, request, CHUNK_TIMEOUT.into()).await, Ok(Some(_))) {
                return true;
            }
        }
        false
    }

    /// Copies what this server lacks of an image.
    async fn copy_missing_blobs(&self, repository: &Repository, digest: &Digest) -> Result<(), FetchError> {
        let (_, references) = self.manifest(repository, digest).await?;
        for blob in &references.blobs {
            self.ensure(repository, &blob.digest).await?;
        }
        Ok(())
    }

    /// Has a second server copy an image, if there is another that votes.
    pub async fn replicate(&self, repository: &Repository, digest: &Digest) -> Result<(), ReplicationError> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        let voters = cluster.voters();

        let mut failures = Vec::new();
        for peer in self.peers().into_iter().filter(|peer| voters.contains(peer)) {
            let request = PeerRequest::Copy(repository.clone(), digest.clone());
            let cluster = cluster.clone();
            let turn = COPIES.acquire().await;
            // The other server goes on if the client leaves, so the turn lasts too.
            let copying = tokio::spawn(async move {
                let _turn = turn;
                cluster.ask_for_images(peer, request, IMAGE_COPY_TIMEOUT.into()).await
            });
            match copying.await.map_err(ReplicationError::Task)? {
                Ok(_) => return Ok(()),
                Err(why) => failures.push((peer, why)),
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(ReplicationError::Failed(failures)) }
    }

    /// Fails with an image that the `leaving` server has, and that none of the servers that are `left` reports to have.
    pub async fn check_removal(
        &self,
        state: &State,
        leaving: NodeId,
        left: &[NodeId],
    ) -> Result<(), LastCopy> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        // One that does not answer has nothing to give.
        let Some(missing_on_leaving) = self.missing_on(&**cluster, state, leaving).await else {
            return Ok(());
        };

        let mut only_on_leaving = BTreeSet::new();
        for (repository, pushed) in &state.images {
            only_on_leaving.extend(pushed.images.keys().map(|digest| repository.reference(digest)));
        }
        only_on_leaving.retain(|image| !missing_on_leaving.contains(image));

        for node in left {
            let Some(missing) = self.missing_on(&**cluster, state, *node).await else { continue };
            only_on_leaving.retain(|image| missing.contains(image));
        }

        match only_on_leaving.pop_first() {
            Some(image) => Err(LastCopy { image }),
            None => Ok(()),
        }
    }

    /// The images of the log that a server lacks; none if it does not answer.
    async fn missing_on(
        &self,
        cluster: &dyn ImagePeers,
        state: &State,
        node: NodeId,
    ) -> Option<BTreeSet<String>> {
        let mut missing = BTreeSet::new();
        for (repository, pushed) in &state.images {
            let request = PeerRequest::Missing(repository.clone(), pushed.images.keys().cloned().collect());
            let response = if node == cluster.node_id() {
                self.answer(request).await.ok()?
            } else {
                cluster.ask_for_images(node, request, CHUNK_TIMEOUT.into()).await.ok()?
            };
            let (_, flags) = response?;

            for (digest, is_missing) in pushed.images.keys().zip(flags) {
                if is_missing != 0 {
                    missing.insert(repository.reference(digest));
                }
            }
        }
        Some(missing)
    }

    /// Answers another server.
    pub async fn answer(&self, request: PeerRequest) -> Result<PeerResponse, AnswerError> {
        match request {
            PeerRequest::Read(repository, digest, offset) => {
                let Some((file, size)) = self.with_store(&repository, &digest, ImageStore::blob).await else {
                    return Ok(None);
                };
                let bytes = blocking(move || chunk(&file, offset, size)).await.map_err(AnswerError::Read)?;
                Ok(Some((size, bytes)))
            }
            PeerRequest::Missing(repository, digests) => {
                let store = self.store.clone();
                let flags = blocking(move || missing_flags(&store, &repository, &digests)).await;
                Ok(Some((0, flags)))
            }
            PeerRequest::Sent(repository, digest) => {
                let was_sent = self.with_store(&repository, &digest, ImageStore::was_sent).await;
                Ok(was_sent.then_some((0, Bytes::new())))
            }
            PeerRequest::Copy(repository, digest) => {
                self.keep_and_complete(&repository, &digest).await?;
                Ok(None)
            }
        }
    }

    async fn keep_and_complete(&self, repository: &Repository, digest: &Digest) -> Result<(), FetchError> {
        // First, so that a blob that was about to be swept is either kept or copied again.
        let (_, references) = self.manifest(repository, digest).await?;
        for blob in &references.blobs {
            self.with_store(repository, &blob.digest, ImageStore::keep).await;
        }
        self.with_store(repository, digest, ImageStore::keep).await;

        self.copy_missing_blobs(repository, digest).await
    }

    /// Copies the images of the log that this server lacks, and deletes those that have expired, until shutdown.
    pub async fn run(self, core: Core, shutdown: CancellationToken) {
        shutdown.run_until_cancelled(self.copy_and_sweep_forever(&core)).await;
    }

    /// Keeps this server's image store in step with the log: copies missing images from other servers, and sweeps away
    /// unused data. Never returns.
    async fn copy_and_sweep_forever(&self, core: &Core) {
        let mut last_images = None;
        let mut last_count = 0;
        let mut complete_images = BTreeSet::new();
        let mut copy_at = Instant::now();
        let mut sweep_at = Instant::now();

        loop {
            tokio::time::sleep(COPY_INTERVAL).await;

            // Sweep periodically, and as soon as an image has been removed.
            let count: usize = core.state().images.values().map(|pushed| pushed.images.len()).sum();
            let has_shrunk = count < last_count;
            last_count = count;
            let is_sweep_due = has_shrunk || Instant::now() >= sweep_at;
            if is_sweep_due && self.is_current(core) {
                self.sweep(core).await;
                complete_images.clear();
                copy_at = Instant::now();
                sweep_at = Instant::now() + SWEEP_INTERVAL;
            }

            // Look for missing images if the set of images has changed, or if another check is due.
            let images = core.state().images.clone();
            let previous_images = last_images.replace(images.clone());
            let is_unchanged = previous_images.is_some_and(|previous| previous.ptr_eq(&images));
            if is_unchanged && Instant::now() < copy_at {
                continue;
            }

            // Unless a copy fails, the same images are not checked again before the next sweep.
            copy_at = sweep_at;
            for (repository, pushed) in &images {
                for digest in pushed.images.keys() {
                    let image = (repository.clone(), digest.clone());
                    if complete_images.contains(&image) {
                        continue;
                    }
                    if let Err(error) = self.copy_missing_blobs(repository, digest).await {
                        tracing::warn!(%repository, %digest, %error, "this server lacks a pushed image");
                        copy_at = Instant::now() + COPY_RETRY;
                    } else {
                        complete_images.insert(image);
                    }
                }
            }
        }
    }

    /// Whether the state of this server is recent enough to decide which images are not needed.
    fn is_current(&self, core: &Core) -> bool {
        let Some(cluster) = &self.cluster else { return true };
        cluster.age(core).is_some_and(|age| age <= Duration::from(STALE_AFTER))
    }

    async fn sweep(&self, core: &Core) {
        let state = core.state();
        for repository in state.images.keys() {
            if core.leads() && !state.expired_images(repository, core.now()).is_empty() {
                let prune = Command::Image(ImageCommand::Prune(repository.clone()));
                core.submit(prune, Actor::System, None).await;
            }
        }

        let store = self.store.clone();
        let state = core.state();
        blocking(move || {
            for repository in store.repositories() {
                if let Some(needed) = needed_blobs(&store, &state, &repository) {
                    store.sweep(&repository, &needed);
                }
            }
        })
        .await;
    }

    /// The other servers: first the leader, then those that are connected.
    fn peers(&self) -> Vec<NodeId> {
        self.cluster.as_ref().map(|cluster| cluster.others()).unwrap_or_default()
    }

    /// Returns the size of the blob; none if that server lacks it.
    async fn copy_from(
        &self,
        peer: NodeId,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<Option<u64>, CopyError> {
        let Some(cluster) = &self.cluster else { return Ok(None) };
        let lock = self.store.lock(repository, &format!("copy-{}", digest.hex())).await;
        if let Some((_, size)) = self.with_store(repository, digest, ImageStore::blob).await {
            return Ok(Some(size));
        }

        // A read past the end returns only the size.
        let size_request = PeerRequest::Read(repository.clone(), digest.clone(), u64::MAX);
        let Some((size, _)) = read_in_turn(&**cluster, peer, size_request).await? else { return Ok(None) };

        let mut upload = blocking(move || lock.start(None, size)).await?;
        while upload.length < size {
            let request = PeerRequest::Read(repository.clone(), digest.clone(), upload.length);
            let chunk = match read_in_turn(&**cluster, peer, request).await? {
                Some((_, chunk)) if !chunk.is_empty() => chunk,
                _ => return Err(CopyError::Gone),
            };
            upload = blocking(move || upload.append(&chunk)).await?;
        }

        let digest = digest.clone();
        blocking(move || upload.finish(&digest)).await?;
        Ok(Some(size))
    }
}

async fn read_in_turn(
    cluster: &dyn ImagePeers,
    peer: NodeId,
    request: PeerRequest,
) -> Result<PeerResponse, PeerError> {
    let _turn = READS.acquire().await;
    cluster.ask_for_images(peer, request, CHUNK_TIMEOUT.into()).await
}

/// One byte for each image: 1 if its manifest or one of its blobs is missing here.
fn missing_flags(store: &ImageStore, repository: &Repository, digests: &[Digest]) -> Bytes {
    digests.iter().map(|digest| u8::from(!has_image(store, repository, digest))).collect()
}

fn has_image(store: &ImageStore, repository: &Repository, digest: &Digest) -> bool {
    let Some((_, references)) = read_manifest(store, repository, digest) else { return false };
    references.blobs.iter().all(|blob| store.blob(repository, &blob.digest).is_some())
}

/// The manifests and blobs that the log needs of an app; none if that is not known.
fn needed_blobs(store: &ImageStore, state: &State, repository: &Repository) -> Option<BTreeSet<Digest>> {
    let mut needed = BTreeSet::new();
    let Some(pushed) = state.images.get(repository) else { return Some(needed) };

    let mut is_known = true;
    for digest in pushed.images.keys() {
        needed.insert(digest.clone());
        match read_manifest(store, repository, digest) {
            Some((_, references)) => needed.extend(references.blobs.into_iter().map(|blob| blob.digest)),
            // A manifest that cannot be read now may need any file.
            None => is_known &= store.is_missing(repository, digest),
        }
    }
    is_known.then_some(needed)
}

/// Reads a blob in chunks, and checks its digest if it is read from the start.
struct BlobReader {
    store: ImageStore,
    repository: Repository,
    digest: Digest,
    file: std::fs::File,
    size: u64,
    start: u64,
    offset: u64,
    hash: Sha256,
}

impl BlobReader {
    /// The next chunk, which is empty at the end. Blocks.
    fn next_chunk(&mut self) -> Result<Bytes, FetchError> {
        let bytes = chunk(&self.file, self.offset, self.size).map_err(FetchError::of_cluster)?;
        self.offset += bytes.len() as u64;
        self.hash.update(&bytes);

        let Self { repository, digest, .. } = &*self;
        let is_whole = self.start == 0 && self.offset == self.size;
        if is_whole && Digest::from_sha256(self.hash.clone().finalize().into()) != *digest {
            tracing::error!(%repository, %digest, "deleted a damaged part of a pushed image");
            self.store.remove(repository, digest);
            return Err(FetchError::of_cluster(format_args!("{digest} was damaged on a server")));
        }
        Ok(bytes)
    }
}

impl ClusterImages for PushedImages {
    /// A whole blob is checked. If it is damaged, it is deleted, so that it is copied or pushed again.
    fn read(
        &self,
        repository: Repository,
        digest: Digest,
        from: u64,
    ) -> BoxFuture<'_, Result<Chunks, FetchError>> {
        Box::pin(async move {
            self.ensure(&repository, &digest).await?;
            let blob = self.with_store(&repository, &digest, ImageStore::blob).await;
            let (file, size) = blob.ok_or_else(|| FetchError::not_in_cluster(&digest))?;

            let store = self.store.clone();
            let reader = BlobReader {
                store,
                repository,
                digest,
                file,
                size,
                start: from,
                offset: from,
                hash: Sha256::new(),
            };
            let chunks = stream::try_unfold(reader, |mut reader| {
                blocking(move || {
                    let bytes = reader.next_chunk()?;
                    Ok(if bytes.is_empty() { None } else { Some((bytes, reader)) })
                })
            });
            Ok(chunks.boxed())
        })
    }
}

/// The chunk at an offset; empty at the end.
fn chunk(file: &std::fs::File, offset: u64, size: u64) -> io::Result<Bytes> {
    let mut chunk = vec![0; size.saturating_sub(offset).min(CHUNK_BYTES as u64) as usize];
    file.read_exact_at(&mut chunk, offset.min(size)).map(|()| chunk.into())
}

fn read_document(store: &ImageStore, repository: &Repository, digest: &Digest) -> Option<Vec<u8>> {
    let (file, _) = store.blob(repository, digest)?;
    let mut bytes = Vec::new();
    file.take(limits::IMAGE_METADATA_BYTES.bytes()).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// Reads a manifest and the blobs that it names. A manifest that does not match its digest is deleted.
fn read_manifest(
    store: &ImageStore,
    repository: &Repository,
    digest: &Digest,
) -> Option<(Vec<u8>, References)> {
    let bytes = read_document(store, repository, digest)?;
    if holdfast_oci::digest_of(&bytes) != *digest {
        store.remove(repository, digest);
        return None;
    }
    let references = References::parse(&bytes).ok()?;
    Some((bytes, references))
}
