//! Corrupt, truncated, swapped and missing objects; wrong keys; stores and disks that fail midway.

use crate::fixture::*;
use async_trait::async_trait;
use futures_util::stream::BoxStream;
use holdfast_backup::{
    BackupDestination, BackupError, ObjectError, RestoreError, Reuse, To, VerifyError, backup, verify,
};
use holdfast_os::SystemClock;
use holdfast_types::EventId;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, local::LocalFileSystem, path::Path,
};
use std::{
    fmt, fs,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

/// A backup of one full and one partial part, with a snapshot, and a few batches archived afterwards.
async fn backed_up() -> BackupFixture {
    let fixture = BackupFixture::new();
    let mut wal = fixture.open();
    let heads = append(&mut wal, 36, 100_000);
    save_snapshot(&wal, heads[2].event);
    fixture.backup().await;
    let mut archiver = fixture.archiver().await;
    append(&mut wal, 3, 100);
    wal.close().expect("closes");
    archiver.step().await.expect("archives");
    fixture.verify(None).await.expect("verifies");
    fixture
}

/// The messages of an error and its causes.
fn error_chain(error: &dyn std::error::Error) -> String {
    std::iter::successors(Some(error), |error| error.source()).map(|error| format!("{error}; ")).collect()
}

async fn assert_rejected(fixture: &BackupFixture, object: &str, what: &str) {
    let error = fixture.verify(None).await.expect_err(what);
    assert!(error.to_string().contains(object), "{what}: {error} does not name {object}");
    let error = error_chain(&fixture.restore("new", To::Last).await.expect_err(what));
    assert!(error.contains(object), "{what}: {error} does not name {object}");
    assert_no_log(&fixture.dir("new"));
}

#[tokio::test]
async fn detects_and_reports_any_object_corruption() {
    let fixture = backed_up().await;
    let all = fixture.stored();
    assert!(all.len() >= 5, "{all:?}");
    for object in &all {
        let path = fixture.objects.join(object);
        let good = fs::read(&path).expect("reads");
        for at in [0, 8, 17, 48, good.len() / 2, good.len() - 1] {
            let mut bad = good.clone();
            bad[at] ^= 0x40;
            fs::write(&path, &bad).expect("writes");
            assert_rejected(&fixture, object, &format!("{object}: a bit at {at}")).await;
        }
        for length in [0, 47, 48, good.len() / 3, good.len() - 1] {
            fs::write(&path, &good[..length]).expect("writes");
            assert_rejected(&fixture, object, &format!("{object}: cut at {length}")).await;
        }
        fs::remove_file(&path).expect("removes");
        // A missing manifest or last archive part is undetectable: the store looks as it did earlier.
        if object.starts_with("objects/") {
            assert_rejected(&fixture, object, &format!("{object} is gone")).await;
        }
        fs::write(&path, &good).expect("writes");
    }
    for (one, other) in all.iter().zip(all.iter().skip(1)) {
        let [first, second] = [one, other].map(|name| fs::read(fixture.objects.join(name)).expect("reads"));
        fs::write(fixture.objects.join(one), &second).expect("writes");
        fs::write(fixture.objects.join(other), &first).expect("writes");
        let error = fixture.verify(None).await.expect_err("they are swapped").to_string();
        assert!(error.contains(one.as_str()) || error.contains(other.as_str()), "{error}");
        fs::write(fixture.objects.join(one), &first).expect("writes");
        fs::write(fixture.objects.join(other), &second).expect("writes");
    }
    fixture.verify(None).await.expect("all is as it was");
}

#[tokio::test]
async fn restores_up_to_corruption_on_request() {
    let fixture = backed_up().await;
    let (_, all) = events(&fixture.log);
    let archived = fixture.first_stored("log/");
    let path = fixture.objects.join(&archived);
    let good = fs::read(&path).expect("reads");
    fs::write(&path, &good[..good.len() - 20]).expect("writes");
    let error = fixture.restore("new", To::Last).await.expect_err("its end is damaged");
    let RestoreError::Broken { reached, .. } = error else { panic!("{error}") };
    let restored = fixture.restore("new", To::Event(reached)).await.expect("the prefix is intact");
    assert_eq!(restored.head.event, reached);
    assert!(events(&fixture.dir("new")).1 == all[..reached.get() as usize]);

    // A part in the middle of what was archived is gone.
    fs::write(&path, &good).expect("writes");
    let mut archiver = fixture.archiver().await;
    for _ in 0..2 {
        append(&mut fixture.open(), 2, 100);
        archiver.step().await.expect("archives");
    }
    fs::remove_file(&path).expect("removes");
    let error = fixture.restore("gap", To::Last).await.expect_err("a part is missing");
    assert!(matches!(error, RestoreError::Broken { reached: found, .. } if found == reached), "{error}");
    // The next archiver detects the gap and closes it.
    let mut archiver = fixture.archiver().await;
    archiver.step().await.expect("archives");
    let (head, _) = events(&fixture.log);
    assert_eq!(fixture.restore("whole", To::Last).await.expect("restores").head, head);
}

#[tokio::test]
async fn wrong_key_is_reported_and_decrypts_nothing() {
    let fixture = backed_up().await;
    let other = other_key();
    let error = verify(&fixture.store, &other, None).await.expect_err("another key");
    let VerifyError::Object(ObjectError::OtherKey { wanted, given, .. }) = error else { panic!("{error}") };
    assert_eq!((wanted, given), (key().id(), other.id()));
    // No text of an event is in the store.
    let secret = event(100, 100_000);
    for name in fixture.stored() {
        let bytes = fs::read(fixture.objects.join(name)).expect("reads");
        assert!(!bytes.windows(32).any(|window| window == &secret[64..96]));
    }
}

#[tokio::test]
async fn corrupt_object_is_not_silently_reused() {
    let fixture = backed_up().await;
    let manifests = fixture.list().await;
    let part = fixture.first_stored("objects/");
    let mut bytes = fs::read(fixture.objects.join(&part)).expect("reads");
    bytes[100] ^= 1;
    fs::write(fixture.objects.join(&part), &bytes).expect("writes");
    let error = fixture.backup_of(fixture.source(), &key()).await;
    assert!(matches!(error, Err(BackupError::Verify(_))), "{error:?}");
    assert_eq!(fixture.list().await, manifests, "it does not count");
    let whole = backup(&fixture.store, &key(), fixture.source(), &SystemClock, Reuse::Nothing).await;
    fixture.verify(Some(whole.expect("a backup").id)).await.expect("repaired");
}

#[tokio::test]
async fn a_damaged_log_is_not_backed_up() {
    let fixture = BackupFixture::new();
    append(&mut fixture.open(), 300, 500);
    let mut segments: Vec<_> =
        fs::read_dir(&fixture.log).expect("lists").map(|found| found.expect("one").path()).collect();
    segments.retain(|path| path.extension().is_some_and(|end| end == "seg"));
    segments.sort();
    let good = fs::read(&segments[1]).expect("reads");
    let mut bad = good.clone();
    bad[good.len() / 2] ^= 1;
    fs::write(&segments[1], &bad).expect("writes");
    let error = fixture.backup_of(fixture.source(), &key()).await;
    let error = error.expect_err("it is damaged");
    let why = std::error::Error::source(&error).expect("a reason").to_string();
    assert!(why.contains(&segments[1].display().to_string()) && why.contains("offset"), "{why}");
    fs::remove_file(&segments[1]).expect("removes");
    let error = fixture.backup_of(fixture.source(), &key()).await;
    let error = error.expect_err("a segment is missing");
    assert!(std::error::Error::source(&error).expect("a reason").to_string().contains("missing"));
    assert!(fixture.list().await.is_empty());
}

/// A store that fails after a given number of calls.
#[derive(Debug)]
pub struct Failing {
    inner: LocalFileSystem,
    left: AtomicI64,
}

impl fmt::Display for Failing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a store that fails")
    }
}

impl Failing {
    /// The store of a fixture, failing after this many calls.
    pub fn store(fixture: &BackupFixture, calls: i64) -> BackupDestination {
        let inner = LocalFileSystem::new_with_prefix(&fixture.objects).expect("a store");
        BackupDestination::on(
            Arc::new(Self { inner, left: AtomicI64::new(calls) }),
            "a store that fails".into(),
        )
    }

    fn call(&self) -> Result<()> {
        if self.left.fetch_sub(1, Ordering::SeqCst) > 0 {
            return Ok(());
        }
        Err(object_store::Error::Generic { store: "test", source: "out of order".into() })
    }
}

#[async_trait]
impl ObjectStore for Failing {
    async fn put_opts(&self, at: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.call()?;
        self.inner.put_opts(at, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(at, options).await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        self.call()?;
        self.inner.get_opts(at, options).await
    }

    fn delete_stream(&self, all: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(all)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

/// The store fails at each call in turn.
#[tokio::test]
async fn store_failure_keeps_older_backups_and_allows_next() {
    let fixture = BackupFixture::new();
    append(&mut fixture.open(), 70, 100_000);
    let first = fixture.backup().await;
    append(&mut fixture.open(), 40, 100_000);
    let mut calls = 0;
    loop {
        let store = Failing::store(&fixture, calls);
        let done = backup(&store, &key(), fixture.source(), &SystemClock, Reuse::Objects).await;
        let all = fixture.list().await;
        if done.is_ok() {
            assert_eq!(all.len(), 2);
            break;
        }
        assert_eq!(fixture.verify(Some(all[0].id)).await.expect("as it was").head, first.head);
        if all.len() > 1 {
            // The manifest was written, and only reading it back failed: it is a whole backup.
            fixture.verify(Some(all[1].id)).await.expect("whole");
            break;
        }
        calls += 1;
    }
    assert!(calls > 5, "only {calls} failure points");
    fixture.verify(Some(fixture.backup().await.id)).await.expect("the next one is whole");
}

/// A 4 MiB tmpfs, unmounted on drop.
struct Tmpfs(std::path::PathBuf);

impl Tmpfs {
    fn mount(at: std::path::PathBuf) -> Self {
        fs::create_dir_all(&at).expect("a directory");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=4m", "tmpfs"]).arg(&at).status();
        assert!(
            mounted.expect("mount runs").success(),
            "mounting needs root, as `make test-system` gives it"
        );
        Self(at)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _best_effort = Command::new("umount").arg(&self.0).status();
    }
}

#[tokio::test]
async fn fm_b_a_full_disk_stops_a_restore_and_leaves_no_log() {
    let fixture = backed_up().await;
    let small = Tmpfs::mount(fixture.dir("small"));
    let error = fixture.restore_into(&small.0, To::Last).await.expect_err("8 MiB do not fit");
    let RestoreError::New(holdfast_log::wal::NewLogError::Disk(disk)) = &error else { panic!("{error}") };
    assert!(disk.is_no_space(), "{error}");
    assert_no_log(&small.0);
    // The partial restore was removed, so a smaller one fits in the same directory.
    let restored =
        fixture.restore_into(&small.0, To::Event(EventId::new(10))).await.expect("a megabyte fits");
    assert_eq!(events(&small.0).0, restored.end);
}
