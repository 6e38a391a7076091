//! Clusters that claim one destination at the same moment, on stores of every kind.

use crate::{
    key::Key,
    store::{BackupDestination, ObjectError},
};
use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use holdfast_golden::assert_wording;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt as _, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    memory::InMemory, path::Path,
};
use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

/// What a store does with "only if it is not there yet".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Conditions {
    Honoured,
    Ignored,
    Refused,
}

/// A store whose calls take their time before and after they take effect.
#[derive(Debug)]
struct Slow {
    inner: InMemory,
    conditions: Conditions,
    rng: AtomicU64,
    /// Every owner marker that was ever written.
    owners: Mutex<BTreeSet<Vec<u8>>>,
}

impl fmt::Display for Slow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a slow store")
    }
}

impl Slow {
    fn new(conditions: Conditions, seed: u64) -> Self {
        let rng = AtomicU64::new(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1);
        Self { inner: InMemory::new(), conditions, rng, owners: Mutex::default() }
    }

    fn roll(&self) -> u64 {
        let mut rng = self.rng.load(Ordering::SeqCst);
        rng ^= rng << 13;
        rng ^= rng >> 7;
        rng ^= rng << 17;
        self.rng.store(rng, Ordering::SeqCst);
        rng >> 32
    }

    async fn wait(&self) {
        for _ in 0..self.roll() % 6 {
            tokio::task::yield_now().await;
        }
    }
}

#[async_trait]
impl ObjectStore for Slow {
    async fn put_opts(&self, at: &Path, payload: PutPayload, mut options: PutOptions) -> Result<PutResult> {
        self.wait().await;
        if options.mode == PutMode::Create {
            match self.conditions {
                Conditions::Honoured => {}
                Conditions::Ignored => options.mode = PutMode::Overwrite,
                Conditions::Refused => {
                    return Err(object_store::Error::Generic { store: "test", source: "501".into() });
                }
            }
        }
        let text = payload.iter().flat_map(|bytes| bytes.to_vec()).collect();
        let done = self.inner.put_opts(at, payload, options).await;
        if done.is_ok() && at.as_ref() == "cluster" {
            self.owners.lock().expect("no panic").insert(text);
        }
        self.wait().await;
        done
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(at, options).await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        self.wait().await;
        let found = self.inner.get_opts(at, options).await;
        self.wait().await;
        found
    }

    fn delete_stream(&self, all: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(all)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let rounds = self.roll() % 6;
        let all = self.inner.list(prefix);
        let wait = async move {
            for _ in 0..rounds {
                tokio::task::yield_now().await;
            }
            all
        };
        stream::once(wait).flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

/// The winners among clusters that claim the store at once; the last one may be killed on the way.
async fn claimed(store: &Arc<Slow>, clusters: u64, killed: bool) -> Vec<String> {
    let claims = (0..clusters).map(|nth| {
        let slow = Arc::clone(store);
        tokio::spawn(async move {
            let destination =
                BackupDestination::on(Arc::clone(&slow) as Arc<dyn ObjectStore>, "the store".into());
            slow.wait().await;
            let cluster = format!("cluster {nth}");
            destination.claim(&Key::new([1; 32]), &cluster).await.map(|()| cluster)
        })
    });
    let claims: Vec<_> = claims.collect();
    if killed {
        for _ in 0..store.roll() % 40 {
            tokio::task::yield_now().await;
        }
        claims.last().expect("some").abort();
    }
    let mut owners = Vec::new();
    for claim in claims {
        match claim.await {
            Ok(Ok(owner)) => owners.push(owner),
            Ok(Err(ObjectError::Claimed { .. } | ObjectError::OtherCluster { .. })) => {}
            Ok(Err(error)) => panic!("{error}"),
            Err(aborted) => assert!(killed && aborted.is_cancelled()),
        }
    }
    owners
}

#[tokio::test(start_paused = true)]
async fn fm_b2_concurrent_claims_have_one_winner_on_any_store() {
    for conditions in [Conditions::Honoured, Conditions::Ignored, Conditions::Refused] {
        for seed in 0..400 {
            let clusters = 2 + seed % 3;
            let killed = seed % 4 == 3;
            let store = Arc::new(Slow::new(conditions, seed));
            let owners = claimed(&store, clusters, killed).await;
            let markers = store.owners.lock().expect("no panic").len();
            assert!(markers <= 1 && owners.len() <= 1, "{conditions:?} {seed}: {owners:?}");
            if killed {
                continue;
            }
            assert_eq!(owners.len(), 1, "{conditions:?} {seed}: none");
            let left = store.inner.list(None).count().await;
            assert_eq!(left, 1, "{conditions:?} {seed}: the others have left something");
        }
    }
}

/// The claim of a process that was killed is in the way for an hour, and no longer.
#[tokio::test(start_paused = true)]
async fn stale_claim_is_reported_and_own_claim_ignored() {
    let store = Arc::new(Slow::new(Conditions::Ignored, 1));
    let left = "holdfast log backup\nversion 1\ncluster gone\n";
    store.inner.put(&"claims/0".into(), left.into()).await.expect("put");
    let destination = BackupDestination::on(Arc::clone(&store) as Arc<dyn ObjectStore>, "the store".into());
    let key = Key::new([1; 32]);
    let error = destination.claim(&key, "new").await.expect_err("it is claimed").to_string();
    assert_wording!("store claimed by another cluster", error);
    assert!(error.contains("1h"), "{error}");
    destination.claim(&key, "gone").await.expect("it is its own");
    assert_eq!(destination.owner().await.expect("marked").cluster, "gone");
}
