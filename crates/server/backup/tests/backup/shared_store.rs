//! Two clusters with one destination: the second is rejected, and mixed backups are split.

use crate::{damage::Failing, fixture::*};
use holdfast_backup::{
    ArchiveError, Archiver, BackupDestination, BackupError, Key, ObjectError, Origin, RepairError,
    RestoreError, To, VerifyError, plan_repair, prune, repair, restore, survey, verify,
};
use holdfast_golden::assert_wording;
use holdfast_os::SystemClock;
use holdfast_types::DurationMs;
use std::{
    collections::BTreeMap,
    fs,
    num::NonZeroUsize,
    path::Path,
    time::{Duration, SystemTime},
};

/// Every file below a directory, and what is in it.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut all = BTreeMap::new();
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(next) = dirs.pop() {
        for entry in fs::read_dir(next).expect("lists") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                let name = path.strip_prefix(dir).expect("below it").display().to_string();
                all.insert(name, fs::read(path).expect("reads"));
            }
        }
    }
    all
}

/// Takes two backups, each after `batches` appends, then archives `archived` more batches.
async fn backed_up(fixture: &BackupFixture, key: &Key, batches: u64, archived: u64) {
    for _ in 0..2 {
        append(&mut fixture.open(), batches, 300 + batches as usize);
        fixture.backup_of(fixture.source(), key).await.expect("a backup");
    }
    let mut archiver =
        Archiver::start(fixture.store.clone(), key.clone(), fixture.source()).await.expect("starts");
    append(&mut fixture.open(), archived, 300);
    archiver.step().await.expect("archives");
}

/// A destination shared by two clusters, as if its marker had been overwritten.
async fn taken(others_key: &Key) -> (BackupFixture, BackupFixture) {
    let fixture = BackupFixture::new();
    let other = BackupFixture::other_cluster();
    backed_up(&fixture, &key(), 20, 3).await;
    // The other cluster's archive continues where the first one's ends.
    backed_up(&other, others_key, 15, 30).await;
    for (name, bytes) in files(&other.objects) {
        fs::write(fixture.objects.join(name), bytes).expect("writes");
    }
    (fixture, other)
}

#[tokio::test]
async fn fm_b2_a_second_cluster_is_refused_and_changes_nothing() {
    let fixture = BackupFixture::new();
    backed_up(&fixture, &key(), 5, 3).await;
    let before = files(&fixture.objects);
    let other = BackupFixture::other_cluster();
    append(&mut other.open(), 9, 100);
    for key in [key(), other_key()] {
        let refused = fixture.backup_of(other.source(), &key).await;
        let Err(BackupError::Object(error @ ObjectError::OtherCluster { .. })) = refused else {
            panic!("{refused:?}")
        };
        assert_wording!("store of another cluster", error);
        for expected in [CLUSTER, OTHER_CLUSTER, " 20"] {
            assert!(error.to_string().contains(expected), "{expected}: {error}");
        }
        let archiver = Archiver::start(fixture.store.clone(), key, other.source()).await;
        let refused = archiver.expect_err("refused");
        assert!(matches!(refused, ArchiveError::Object(ObjectError::OtherCluster { .. })), "{refused}");
    }
    assert!(files(&fixture.objects) == before, "something was changed");

    // A lifecycle rule may remove the owner marker; the backups still belong to the first cluster.
    fs::remove_file(fixture.objects.join("cluster")).expect("removed");
    let refused = fixture.backup_of(other.source(), &key()).await;
    assert!(matches!(refused, Err(BackupError::Object(ObjectError::Mixed { .. }))), "{refused:?}");
    fixture.backup().await;
    assert_eq!(fixture.store.owner().await.expect("marked anew").cluster, CLUSTER);
}

#[tokio::test]
async fn taken_over_destination_fails_without_further_loss() {
    for others_key in [key(), other_key()] {
        let (fixture, _other) = taken(&others_key).await;
        let before = files(&fixture.objects);
        let hint = "holdfast cluster repair-backups";
        let error = fixture.backup_of(fixture.source(), &key()).await;
        let error = error.expect_err("it was taken");
        assert!(matches!(error, BackupError::Object(ObjectError::Overtaken { .. })), "{error}");
        assert!(error.to_string().contains(hint), "{error}");
        let archived = Archiver::start(fixture.store.clone(), key(), fixture.source()).await;
        assert!(archived.expect_err("it was taken").to_string().contains(hint));
        let read = fixture.verify(None).await.expect_err("they are mixed");
        assert!(matches!(read, VerifyError::Object(ObjectError::Mixed { .. })), "{read}");
        assert!(read.to_string().contains(hint), "{read}");
        let restored = fixture.restore("new", To::Last).await.expect_err("they are mixed").to_string();
        assert!(restored.contains(hint), "{restored}");
        // The cluster that took over prunes none of the other's backups.
        let one = NonZeroUsize::MIN;
        let now = DurationMs::from_ms(0);
        let pruned = prune(&fixture.store, &others_key, &SystemClock, one, now).await;
        assert!(matches!(pruned, Err(ObjectError::Mixed { .. })), "{pruned:?}");
        assert!(files(&fixture.objects) == before, "something was changed");
        // A backup can still be restored by id: its manifest names its cluster.
        let all = survey(&fixture.store, &key()).await.expect("reads");
        let last = all.iter().rfind(|one| one.origin == Origin::Cluster(CLUSTER.into())).expect("one").id;
        let to = To::Event(last.event());
        let new = fixture.dir("new");
        let identity = new_identity();
        let restored =
            restore(&fixture.store, &key(), Some(last), disk(), &new, to, &identity, time_of).await;
        assert_eq!(restored.expect("restores").source_cluster, CLUSTER);
    }
}

/// Repairs the destination through a store that fails at every single call in turn, as if it was killed
/// there.
async fn repair_with_failures(fixture: &BackupFixture, owner: Option<&str>) {
    for calls in 0..10_000 {
        let failing = Failing::store(fixture, calls);
        let Ok(found) = plan_repair(&failing, &key(), owner).await else { continue };
        if repair(&failing, &key(), &found).await.is_ok() {
            assert!(calls > 10, "only {calls} failure points");
            return;
        }
    }
    panic!("the repair never succeeds");
}

#[tokio::test]
async fn fm_b2_repair_splits_shared_destination_for_both_clusters() {
    for others_key in [key(), other_key()] {
        let (fixture, other) = taken(&others_key).await;
        let shares_key = others_key.id() == key().id();
        let found = plan_repair(&fixture.store, &key(), None).await;
        if shares_key {
            assert!(matches!(&found, Err(RepairError::Several { clusters, .. }) if clusters.len() == 2))
        } else {
            assert_eq!(found.expect("one cluster").owner, CLUSTER)
        }
        let missing = plan_repair(&fixture.store, &key(), Some("unknown")).await;
        assert!(matches!(missing, Err(RepairError::NotThere { .. })), "{missing:?}");
        repair_with_failures(&fixture, Some(CLUSTER)).await;
        assert!(plan_repair(&fixture.store, &key(), None).await.expect("one cluster").is_done());

        // The owner keeps all its backups and can take new ones.
        assert_eq!(fixture.list().await.len(), 2);
        let head = events(&fixture.log).0;
        assert_eq!(fixture.verify(None).await.expect("verifies").reach, head);
        assert_eq!(fixture.restore("new", To::Last).await.expect("restores").head, head);
        append(&mut fixture.open(), 2, 300);
        fixture.backup().await;
        fixture.prune(1).await;
        fixture.verify(None).await.expect("verifies");

        // The other cluster's backups are intact in their own directory.
        let name = if shares_key { OTHER_CLUSTER.to_owned() } else { format!("key-{}", others_key.id()) };
        let moved =
            BackupDestination::directory(&fixture.objects.join("others").join(name)).expect("a store");
        if !shares_key {
            let found = plan_repair(&moved, &others_key, None).await.expect("one cluster");
            repair(&moved, &others_key, &found).await.expect("marked");
        }
        let all = verify(&moved, &others_key, None).await.expect("verifies");
        assert_eq!(all.reach, events(&other.log).0);
        let refused = fixture.backup_of(other.source(), &others_key).await;
        assert!(matches!(refused, Err(BackupError::Object(ObjectError::OtherCluster { .. }))), "{refused:?}");
    }
}

#[tokio::test]
async fn backup_of_an_earlier_build_is_refused_untouched() {
    let fixture = BackupFixture::new();
    append(&mut fixture.open(), 5, 300);
    fixture.backup().await;
    // Those builds had another magic, and another title above the same version number.
    for (name, mut bytes) in files(&fixture.objects) {
        if bytes.starts_with(b"HFSEAL") {
            bytes[6] = 0;
            fs::write(fixture.objects.join(name), bytes).expect("writes");
        }
    }
    let mark = fixture.objects.join("cluster");
    fs::write(&mark, format!("holdfast backup\nversion 1\ncluster {CLUSTER}\n")).expect("writes");
    let before = files(&fixture.objects);

    let refused = fixture.restore("restored", To::Last).await.map(drop).expect_err("refused");
    assert!(
        matches!(refused, RestoreError::Backup(VerifyError::Object(ObjectError::Prerelease { .. }))),
        "{refused:?}"
    );
    let refused = fixture.backup_of(fixture.source(), &key()).await;
    assert!(matches!(refused, Err(BackupError::Object(ObjectError::Prerelease { .. }))), "{refused:?}");
    let refused = plan_repair(&fixture.store, &key(), None).await.map(drop);
    assert!(
        matches!(refused, Err(RepairError::Backup(VerifyError::Object(ObjectError::Prerelease { .. })))),
        "{refused:?}"
    );
    assert!(files(&fixture.objects) == before, "something was changed");

    fs::remove_file(&mark).expect("removes");
    let before = files(&fixture.objects);
    let refused = fixture.backup_of(fixture.source(), &key()).await;
    assert!(matches!(refused, Err(BackupError::Object(ObjectError::Prerelease { .. }))), "{refused:?}");
    assert!(files(&fixture.objects) == before, "something was changed");
}

/// Only the owner marker was overwritten, as a second cluster with the same key would do.
#[tokio::test]
async fn repair_does_not_reclaim_destination_with_corrupt_backup() {
    let fixture = BackupFixture::new();
    append(&mut fixture.open(), 5, 300);
    fixture.backup().await;
    let mark = fixture.objects.join("cluster");
    fs::write(&mark, format!("holdfast log backup\nversion 1\ncluster {OTHER_CLUSTER}\n")).expect("writes");
    let object = fixture.first_stored("objects/");
    let good = fs::read(fixture.objects.join(&object)).expect("reads");
    fs::write(fixture.objects.join(&object), &good[1..]).expect("writes");
    let found = plan_repair(&fixture.store, &key(), None).await.expect("one cluster");
    assert!(!found.is_done() && found.others.is_empty());
    let before = files(&fixture.objects);
    repair(&fixture.store, &key(), &found).await.expect_err("its backup is damaged");
    assert!(files(&fixture.objects) == before, "something was changed");
    fs::write(fixture.objects.join(&object), &good).expect("writes");
    repair(&fixture.store, &key(), &found).await.expect("given back");
    assert_eq!(fixture.store.owner().await.expect("marked").cluster, CLUSTER);
    fixture.backup().await;
}

/// `cp` and `aws s3 sync` write objects in any order, with new modification times.
#[tokio::test]
async fn old_key_backups_belong_to_owner_in_copied_store() {
    let fixture = BackupFixture::new();
    let former = other_key();
    for key in [&former, &key()] {
        append(&mut fixture.open(), 5, 300);
        fixture.backup_of(fixture.source(), key).await.expect("a backup");
    }
    let oldest = fixture.list().await[0].id;
    let manifest = fs::File::options().write(true).open(fixture.objects.join(format!("manifests/{oldest}")));
    let later = SystemTime::now() + Duration::from_secs(60);
    manifest.and_then(|manifest| manifest.set_modified(later)).expect("dated");
    assert!(plan_repair(&fixture.store, &key(), None).await.expect("one cluster").is_done());
    assert_eq!(fixture.prune(1).await.removed, [oldest]);
}
