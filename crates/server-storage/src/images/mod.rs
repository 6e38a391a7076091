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

pub use store::Store;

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
    ) -> BoxFuture<'_, Result<PeerResponse, String>>;
}

/// The images of this server, and the others that it can copy from.
#[derive(Clone, Debug)]
pub struct PushedImages {
    pub store: Store,
    pub cluster: Option<Arc<dyn ImagePeers>>,
}

/// Runs what blocks on the disk.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("the store does not panic")
}

impl PushedImages {
    /// Calls the store for a blob, on a thread that may block.
    pub async fn with_store<T: Send + 'static>(
        &self,
        repository: &Repository,
        digest: &Digest,
        work: impl FnOnce(&Store, &Repository, &Digest) -> T + Send + 'static,
    ) -> T {
        let store = self.store.clone();
        let repository = repository.clone();
        let digest = digest.clone();
        blocking(move || work(&store, &repository, &digest)).await
    }

    /// The size of a blob, which is copied from another server if this one lacks it. The copy goes on if the caller is
    /// cancelled.
    pub async fn ensure(&self, repository: &Repository, digest: &Digest) -> Result<u64, FetchError> {
        if let Some((_, size)) = self.with_store(repository, digest, Store::blob).await {
            return Ok(size);
        }
        let own = self.clone();
        let repository = repository.clone();
        let digest = digest.clone();
        let copying = tokio::spawn(async move {
            let mut error = FetchError::not_in_cluster(&digest);
            for peer in own.peers() {
                match own.copy_from(peer, &repository, &digest).await {
                    Ok(Some(size)) => return Ok(size),
                    Ok(None) => {}
                    Err(why) => {
                        error =
                            FetchError::of_cluster(format_args!("{digest} was not copied from {peer}: {why}"))
                    }
                }
            }
            Err(error)
        });
        copying.await.map_err(FetchError::of_cluster)?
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
    async fn complete(&self, repository: &Repository, digest: &Digest) -> Result<(), FetchError> {
        let (_, references) = self.manifest(repository, digest).await?;
        for blob in &references.blobs {
            self.ensure(repository, &blob.digest).await?;
        }
        Ok(())
    }

    /// Has a second server copy an image, if there is another that votes.
    pub async fn replicate(&self, repository: &Repository, digest: &Digest) -> Result<(), String> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        let voters = cluster.voters();
        let mut errors = Vec::new();
        for peer in self.peers().into_iter().filter(|peer| voters.contains(peer)) {
            let request = PeerRequest::Copy(repository.clone(), digest.clone());
            let cluster = cluster.clone();
            let turn = COPIES.acquire().await;
            // The other server goes on if the client leaves, so the turn lasts too.
            let asking = tokio::spawn(async move {
                let _turn = turn;
                cluster.ask_for_images(peer, request, IMAGE_COPY_TIMEOUT.into()).await
            });
            match asking.await.map_err(|error| error.to_string())? {
                Ok(_) => return Ok(()),
                Err(why) => errors.push(format!("member {peer} {why}")),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
    }

    /// Fails with an image that a server has, and none of those that are left without it.
    pub async fn check_removal(&self, state: &State, leaving: NodeId, left: &[NodeId]) -> Result<(), String> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        let missing = async |node: NodeId| {
            let mut missing = BTreeSet::new();
            for (repository, pushed) in &state.images {
                let request =
                    PeerRequest::Missing(repository.clone(), pushed.images.keys().cloned().collect());
                let answer = if node == cluster.node_id() {
                    self.answer(request).await
                } else {
                    cluster.ask_for_images(node, request, CHUNK_TIMEOUT.into()).await
                };
                let (_, flags) = answer.ok()??;
                let keys = pushed.images.keys().zip(flags).filter(|(_, flag)| *flag != 0);
                missing.extend(keys.map(|(digest, _)| repository.reference(digest)));
            }
            Some(missing)
        };
        // One that does not answer has nothing to give.
        let Some(lost) = missing(leaving).await else { return Ok(()) };
        let mut only_there: Option<BTreeSet<String>> = None;
        for node in left {
            if let Some(lacks) = missing(*node).await {
                only_there.get_or_insert_with(|| &lacks - &lost).retain(|image| lacks.contains(image));
            }
        }
        only_there.and_then(|mut images| images.pop_first()).map_or(Ok(()), Err)
    }

    /// Answers another server.
    pub async fn answer(&self, request: PeerRequest) -> Result<PeerResponse, String> {
        match request {
            PeerRequest::Read(repository, digest, offset) => {
                let Some((file, size)) = self.with_store(&repository, &digest, Store::blob).await else {
                    return Ok(None);
                };
                let chunk = blocking(move || chunk(&file, offset, size)).await;
                chunk.map(|chunk| Some((size, chunk))).map_err(|error| error.to_string())
            }
            PeerRequest::Missing(repository, digests) => {
                let store = self.store.clone();
                let is_missing = move |digest: &Digest| {
                    let has =
                        |blob: &holdfast_oci::Descriptor| store.blob(&repository, &blob.digest).is_some();
                    u8::from(
                        !read_manifest(&store, &repository, digest)
                            .is_some_and(|(_, it)| it.blobs.iter().all(has)),
                    )
                };
                Ok(Some((0, blocking(move || digests.iter().map(is_missing).collect()).await)))
            }
            PeerRequest::Sent(repository, digest) => {
                let was_sent = self.with_store(&repository, &digest, Store::was_sent).await;
                Ok(was_sent.then(|| (0, Bytes::new())))
            }
            PeerRequest::Copy(repository, digest) => {
                // First, so that a blob that was about to be swept is either kept or copied again.
                let (_, references) =
                    self.manifest(&repository, &digest).await.map_err(|error| error.to_string())?;
                for blob in references.blobs.iter().map(|blob| &blob.digest).chain([&digest]) {
                    self.with_store(&repository, blob, Store::keep).await;
                }
                self.complete(&repository, &digest).await.map(|()| None).map_err(|error| error.to_string())
            }
        }
    }

    /// Copies the images of the log that this server lacks, and deletes those that have expired, until shutdown.
    pub async fn run(self, core: Core, shutdown: CancellationToken) {
        let work = async {
            let mut seen = None;
            let mut complete = BTreeSet::new();
            let mut known = 0;
            let mut copy_at = Instant::now();
            let mut sweep_at = Instant::now();
            loop {
                tokio::time::sleep(COPY_INTERVAL).await;
                let count: usize = core.state().images.values().map(|pushed| pushed.images.len()).sum();
                let has_shrunk = std::mem::replace(&mut known, count) > count;
                if (has_shrunk || Instant::now() >= sweep_at) && self.is_current(&core) {
                    self.sweep(&core).await;
                    complete.clear();
                    copy_at = Instant::now();
                    sweep_at = Instant::now() + SWEEP_INTERVAL;
                }
                let images = core.state().images.clone();
                if seen.replace(images.clone()).is_some_and(|seen| seen.ptr_eq(&images))
                    && Instant::now() < copy_at
                {
                    continue;
                }
                copy_at = sweep_at;
                for (repository, pushed) in &images {
                    for digest in pushed.images.keys() {
                        let key = (repository.clone(), digest.clone());
                        if complete.contains(&key) {
                            continue;
                        }
                        match self.complete(repository, digest).await {
                            Ok(()) => drop(complete.insert(key)),
                            Err(error) => {
                                tracing::warn!(%repository, %digest, %error, "this server lacks a pushed image");
                                copy_at = Instant::now() + COPY_RETRY;
                            }
                        }
                    }
                }
            }
        };
        shutdown.run_until_cancelled(work).await;
    }

    /// Whether this server knows every image that is older than a push takes.
    fn is_current(&self, core: &Core) -> bool {
        let age = self.cluster.as_ref().map_or(Some(Duration::ZERO), |cluster| cluster.age(core));
        age.is_some_and(|age| age <= Duration::from(STALE_AFTER))
    }

    async fn sweep(&self, core: &Core) {
        let state = core.state();
        for repository in state.images.keys().filter(|_| core.leads()) {
            if !state.expired_images(repository, core.now()).is_empty() {
                core.submit(Command::Image(ImageCommand::Prune(repository.clone())), Actor::System, None)
                    .await;
            }
        }
        let store = self.store.clone();
        let state = core.state();
        blocking(move || {
            for repository in store.repositories() {
                let mut needed = BTreeSet::new();
                let mut is_known = true;
                for digest in
                    state.images.get(&repository).into_iter().flat_map(|pushed| pushed.images.keys())
                {
                    needed.insert(digest.clone());
                    match read_manifest(&store, &repository, digest) {
                        Some((_, references)) => {
                            needed.extend(references.blobs.into_iter().map(|blob| blob.digest))
                        }
                        None => is_known &= store.is_missing(&repository, digest),
                    }
                }
                // A manifest that cannot be read now may need any file.
                if is_known {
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
    ) -> Result<Option<u64>, String> {
        let Some(cluster) = &self.cluster else { return Ok(None) };
        let read = |offset| {
            let request = PeerRequest::Read(repository.clone(), digest.clone(), offset);
            async move {
                let _turn = READS.acquire().await;
                cluster.ask_for_images(peer, request, CHUNK_TIMEOUT.into()).await
            }
        };
        let lock = self.store.lock(repository, &format!("copy-{}", digest.hex())).await;
        if let Some((_, size)) = self.with_store(repository, digest, Store::blob).await {
            return Ok(Some(size));
        }
        let Some((size, _)) = read(u64::MAX).await? else { return Ok(None) };
        let mut upload = blocking(move || lock.start(None, size)).await.map_err(|error| error.to_string())?;
        while upload.length < size {
            let chunk = read(upload.length).await?.filter(|(_, chunk)| !chunk.is_empty());
            let (_, chunk) = chunk.ok_or("no longer has it")?;
            upload = blocking(move || upload.append(&chunk)).await.map_err(|error| error.to_string())?;
        }
        let digest = digest.clone();
        blocking(move || upload.finish(&digest)).await.map(|()| Some(size)).map_err(|error| error.to_string())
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
            let found = self.with_store(&repository, &digest, Store::blob).await;
            let (file, size) = found.ok_or_else(|| FetchError::not_in_cluster(&digest))?;
            let store = self.store.clone();
            let mut offset = from;
            let mut hash = Sha256::new();
            let next = move || {
                let chunk = chunk(&file, offset, size).map_err(FetchError::of_cluster)?;
                offset += chunk.len() as u64;
                hash.update(&chunk);
                if from == 0
                    && offset == size
                    && Digest::from_sha256(hash.clone().finalize().into()) != digest
                {
                    tracing::error!(%repository, %digest, "deleted a damaged part of a pushed image");
                    store.remove(&repository, &digest);
                    return Err(FetchError::of_cluster(format_args!("{digest} was damaged on a server")));
                }
                Ok(chunk)
            };
            let chunks = stream::try_unfold(next, |mut next| {
                blocking(move || next().map(|chunk| (!chunk.is_empty()).then_some((chunk, next))))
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

/// A manifest that is damaged is deleted.
fn read_manifest(store: &Store, repository: &Repository, digest: &Digest) -> Option<(Vec<u8>, References)> {
    let (file, _) = store.blob(repository, digest)?;
    let mut bytes = Vec::new();
    file.take(limits::IMAGE_METADATA_BYTES.bytes()).read_to_end(&mut bytes).ok()?;
    if holdfast_oci::digest_of(&bytes) != *digest {
        store.remove(repository, digest);
        return None;
    }
    let references = References::parse(&bytes).ok()?;
    Some((bytes, references))
}
