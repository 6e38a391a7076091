//! Point-in-time restore, to any event or time.

use crate::fixture::*;
use holdfast_backup::{
    Archiver, BackupError, Directory, Fingerprinter, Live, NewIdentity, RestoreError, Reuse, Source, To,
    backup, drill, prune, restore,
};
use holdfast_golden::assert_wording;
use holdfast_log::{
    Batch, Kind, Log,
    cluster::{ClusterLog, Failover},
    wal::{EntriesError, MemberLog, NewLogError, RawEntry, Wal, epoch_payload},
};
use holdfast_os::{SystemClock, ThreadSpawner};
use holdfast_types::{DurationMs, EventId, Index, NodeId, Term, Timestamp, limits};
use std::{fs, num::NonZeroUsize, path::Path, sync::Arc};

#[tokio::test]
async fn restored_log_keeps_events_and_chain_under_new_name() {
    let fixture = BackupFixture::new();
    let mut wal = fixture.open();
    append(&mut wal, 60, 700);
    let kind = Kind::Epoch;
    let term = wal.tail().term;
    let leader = wal.node();
    let payload = epoch_payload(leader, b"a test");
    wal.append(&[RawEntry { kind, term, leader, payload }]).expect("an epoch");
    append(&mut wal, 60, 700);
    save_snapshot(&wal, EventId::new(90));
    save_snapshot(&wal, EventId::new(150));
    append(&mut wal, 5, 700);
    assert!(fs::read_dir(fixture.log.join("archive")).expect("an archive").count() > 1);
    wal.close().expect("closes");

    let done = fixture.backup().await;
    let verified = fixture.verify(None).await.expect("verifies");
    assert_eq!((verified.id, verified.head), (done.id, done.head));
    let (head, old) = events(&fixture.log);
    assert_eq!(done.head, head);

    let restored = fixture.restore("new", To::Last).await.expect("restores");
    let (found, new) = events(&fixture.dir("new"));
    assert_eq!((found, restored.head), (restored.end, head), "the chain is the same, and one entry more");
    assert_eq!((found.index, found.epoch), (head.index.next(), head.epoch.plus(1)));
    assert!(new == old, "every event is the same");
    let mut print = Fingerprinter::default();
    old.iter().for_each(|record| print.add(record));
    assert_eq!(restored.fingerprint, print.finish());
    assert_eq!(restored.source_cluster, CLUSTER);
    let (wal, recovered) = Wal::open(disk(), &fixture.dir("new"), options()).expect("opens");
    assert_eq!((recovered.cluster.as_str(), wal.node()), ("the new cluster", NodeId::from_u128(9)));
    assert_eq!(recovered.dropped, None);
    let snapshot = wal.load_snapshot().expect("reads").expect("a snapshot");
    assert_eq!(snapshot, (EventId::new(150), b"the state at 150".to_vec()));
    // The restored log accepts appends, and rejects files of the old log.
    drop(wal);
    let (mut wal, _) = Wal::open(disk(), &fixture.dir("new"), options()).expect("opens");
    append(&mut wal, 1, 100);
    drop(wal);
    let (last, _) = events(&fixture.dir("new"));
    assert!(last.event > head.event);
    let old_snapshot = format!("snapshots/{:020}.snap", 150);
    fs::copy(fixture.log.join(&old_snapshot), fixture.dir("new").join(&old_snapshot)).expect("copies");
    let report = holdfast_log::wal::verify(&holdfast_os::RealDisk, &fixture.dir("new")).expect("reads");
    assert_wording!("snapshot of another log", report.problems[0].what);
}

/// Part of the log is in the backup, the rest in the archive; every event is used as a restore target.
#[tokio::test]
async fn fm_b_restore_stops_at_last_batch_before_event_or_time() {
    let fixture = BackupFixture::new();
    let mut wal = fixture.open();
    let mut borders = append(&mut wal, 9, 200);
    fixture.backup().await;
    let mut archiver = fixture.archiver().await;
    for _ in 0..3 {
        borders.extend(append(&mut wal, 2, 200));
        // In use by `wal`, so its very last write is not known to be durable yet.
        archiver.step().await.expect("archives");
    }
    wal.close().expect("closes");
    archiver.step().await.expect("archives");
    let last = borders.last().expect("batches").event;
    assert_eq!(archiver.archived().event, last);
    let (_, all) = events(&fixture.log);

    for target in 0..=last.get() {
        let border = borders.iter().rev().find(|head| head.event.get() <= target);
        let inside = borders.iter().find(|head| head.event.get() > target).map(|head| head.event);
        let begins = border.map_or(0, |head| head.event.get());
        for (kind, to) in [
            ("event", To::Event(EventId::new(target))),
            ("time", To::Time(Timestamp::from_ms(target * 100 + 50))),
        ] {
            let name = format!("{kind}-{target}");
            let restored = fixture.restore(&name, to).await.expect("restores");
            assert_eq!(restored.head.event.get(), begins, "{name}");
            if let Some(border) = border {
                assert_eq!(restored.head, *border, "{name}: the chain at that entry");
            }
            let wanted = if kind == "event" && target > begins { inside } else { None };
            assert_eq!(restored.inside_batch_to, wanted, "{name}");
            let (head, found) = events(&fixture.dir(&name));
            assert_eq!(head, restored.end);
            assert!(found == all[..begins as usize], "{name}");
        }
    }
    let beyond = fixture.restore("beyond", To::Event(last.next())).await.expect_err("there is no such event");
    assert!(
        matches!(beyond, RestoreError::Beyond { requested, ends } if requested == last.next() && ends == last)
    );
    assert_no_log(&fixture.dir("beyond"));
    assert_eq!(
        fixture.restore("all", To::Time(Timestamp::from_ms(u64::MAX))).await.expect("all").head.event,
        last
    );
}

#[tokio::test]
async fn stored_objects_are_not_uploaded_again() {
    let fixture = BackupFixture::new();
    let mut wal = fixture.open();
    // More than two parts.
    append(&mut wal, 70, 100_000);
    let first = fixture.backup().await;
    assert!(
        first.sent.objects >= 3 && first.sent.bytes > 2 * holdfast_backup::BACKUP_PART as u64,
        "{first:?}"
    );
    assert_eq!(first.reused.objects, 0);

    let again = fixture.backup().await;
    assert_eq!(again.sent.objects, 0, "the same log has the same objects");
    assert_eq!(again.reused, first.sent);

    append(&mut wal, 2, 1000);
    let more = fixture.backup().await;
    assert_eq!(more.sent.objects, 1, "only the last part has grown");
    let whole =
        backup(&fixture.store, &key(), fixture.source(), &SystemClock, Reuse::Nothing).await.expect("whole");
    assert_eq!(whole.sent.objects, more.sent.objects + more.reused.objects);

    // Another key shares nothing, neither names nor content.
    let under = fixture.backup_of(fixture.source(), &other_key()).await.expect("another");
    assert_eq!(under.reused.objects, 0);
    assert_eq!(fixture.list().await.len(), 5);
    fixture.verify(Some(whole.id)).await.expect("the others are as they were");
}

#[tokio::test]
async fn prune_keeps_referenced_and_recent_objects() {
    let fixture = BackupFixture::new();
    let mut wal = fixture.open();
    let mut done = Vec::new();
    for _ in 0..4 {
        append(&mut wal, 3, 500);
        done.push(fixture.backup().await);
    }
    let mut archiver = fixture.archiver().await;
    append(&mut wal, 3, 500);
    archiver.step().await.expect("archives");
    append(&mut wal, 3, 500);
    wal.close().expect("closes");
    archiver.step().await.expect("archives");
    let before = fixture.stored();
    let two = NonZeroUsize::new(2).expect("not zero");
    let young = prune(&fixture.store, &key(), &SystemClock, two, limits::BACKUP_GRACE).await.expect("prunes");
    assert_eq!(young.objects.objects, 0, "all objects are young");
    assert_eq!(young.removed, [done[0].id, done[1].id]);
    assert_eq!(fixture.stored().len(), before.len() - 2, "two manifests");
    let old = fixture.prune(2).await;
    assert_eq!(old.objects.objects, 2, "objects that only the first two referenced");
    for done in &done[2..] {
        fixture.verify(Some(done.id)).await.expect("verifies");
    }
    let (head, _) = events(&fixture.log);
    assert_eq!(fixture.restore("all", To::Last).await.expect("restores").head, head);
    // A newer backup supersedes the entries archived before it.
    fixture.backup().await;
    let done = fixture.prune(2).await;
    assert!(done.objects.objects >= 2);
    assert!(!fixture.stored().iter().any(|name| name.starts_with("log/")));
    assert_eq!(fixture.restore("still", To::Last).await.expect("restores").head, head);
    // Without a retained backup's key, prune cannot tell which objects it references.
    let other = other_key();
    let before = fixture.stored();
    prune(&fixture.store, &other, &SystemClock, two, DurationMs::from_ms(0)).await.expect_err("another key");
    assert_eq!(fixture.stored(), before);
}

#[tokio::test]
async fn drill_replays_every_event_and_cleans_up() {
    let fixture = BackupFixture::new();
    let mut wal = fixture.open();
    append(&mut wal, 40, 300);
    wal.close().expect("closes");
    fixture.backup().await;
    let scratch = fixture.dir("scratch");
    // Leftovers of a killed drill.
    fs::create_dir_all(scratch.join("holdfast-drill/archive")).expect("a directory");
    fs::write(scratch.join("holdfast-drill/00000000000000000001.seg"), b"half").expect("a file");
    let mut count = 0;
    let mut sum = 0;
    let key = key();
    let drilled = drill(&fixture.store, &key, disk(), &scratch, &SystemClock, |record| {
        count += 1;
        sum += record.id.get();
    });
    let drilled = drilled.await.expect("it can be restored");
    let (head, all) = events(&fixture.log);
    assert_eq!((drilled.event, count), (head.event, all.len()));
    assert_eq!(sum, all.iter().map(|record| record.id.get()).sum::<u64>());
    assert!(!scratch.join("holdfast-drill").exists());
    for name in fixture.stored().iter().filter(|name| name.starts_with("objects/")) {
        fs::remove_file(fixture.objects.join(name)).expect("removes");
    }
    drill(&fixture.store, &key, disk(), &scratch, &SystemClock, |_| {}).await.expect_err("it cannot");
    assert!(!scratch.join("holdfast-drill").exists());
}

#[tokio::test]
async fn a_directory_that_is_not_empty_is_left_alone() {
    let fixture = BackupFixture::new();
    append(&mut fixture.open(), 3, 100);
    fixture.backup().await;
    fs::create_dir(fixture.dir("full")).expect("a directory");
    fs::write(fixture.dir("full").join("letter"), b"dear").expect("a file");
    let refused = fixture.restore("full", To::Last).await.expect_err("it is not empty");
    assert!(matches!(&refused, RestoreError::New(NewLogError::NotEmpty { found, .. }) if found == "letter"));
    assert_eq!(fs::read_dir(fixture.dir("full")).expect("lists").count(), 1);
    let refused = fixture.restore_into(&fixture.log, To::Last).await.expect_err("it holds a log");
    assert!(matches!(refused, RestoreError::New(NewLogError::NotEmpty { .. })), "{refused}");

    let same = NewIdentity { cluster: CLUSTER.into(), ..new_identity() };
    let refused =
        restore(&fixture.store, &key(), None, disk(), &fixture.dir("new"), To::Last, &same, time_of).await;
    assert!(matches!(refused, Err(RestoreError::SameCluster { .. })));
    assert!(!fixture.dir("new").exists());
}

/// The same cluster, but another history: a copy of the directory that was started by mistake.
#[tokio::test]
async fn truncated_or_forked_log_does_not_overwrite_backup() {
    let fixture = BackupFixture::new();
    let mut wal = fixture.open();
    append(&mut wal, 5, 100);
    wal.close().expect("closes");
    let fork = BackupFixture { log: fixture.dir("fork"), ..BackupFixture::new() };
    copy(&fixture.log, &fork.log);
    append(&mut fixture.open(), 3, 100);
    let good = fixture.backup().await;

    let source = || Arc::new(Directory::new(disk(), &fork.log));
    let behind = fixture.backup_of(source(), &key()).await;
    assert!(matches!(behind, Err(BackupError::Behind { last, .. }) if last == good.id), "{behind:?}");
    append(&mut fork.open(), 4, 200);
    for reuse in [Reuse::Objects, Reuse::Nothing] {
        let forked = backup(&fixture.store, &key(), source(), &SystemClock, reuse).await;
        assert!(matches!(forked, Err(BackupError::Log(EntriesError::Diverged { .. }))), "{forked:?}");
    }
    let mut archiver = Archiver::start(fixture.store.clone(), key(), source())
        .await
        .expect("starts; it has read nothing yet");
    archiver.step().await.expect_err("it has another history");
    assert_eq!(fixture.restore("new", To::Last).await.expect("restores").head, good.head);

    // Another cluster may not use the store at all.
    let other = BackupFixture::other_cluster();
    let other = fixture.backup_of(other.source(), &key()).await;
    assert!(other.expect_err("not its store").to_string().contains(CLUSTER));
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("lists") {
        let entry = entry.expect("an entry");
        let to = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy(&entry.path(), &to)
        } else {
            fs::copy(entry.path(), to).expect("copies");
        }
    }
}

/// Appends entries as consensus would: epochs, membership changes, and valid and stale proposals.
fn member_entries(wal: &mut Wal, rounds: u64) {
    let leader = NodeId::from_u128(3);
    for round in 0..rounds {
        let term = Term::new(1 + round / 5);
        let entry = |kind, payload| RawEntry { kind, term, leader, payload };
        if round % 5 == 0 {
            wal.append(&[entry(Kind::Epoch, epoch_payload(leader, b"a test"))]).expect("appends");
            wal.append(&[entry(Kind::Membership, vec![1, 2, 3].into())]).expect("appends");
        }
        let head = wal.tail();
        let proposal = |expected: EventId| {
            let mut payload = expected.get().to_le_bytes().to_vec();
            payload.extend_from_slice(&head.epoch.get().to_le_bytes());
            for id in [1, 2] {
                let event = event((head.event.get() + id) * 100, 300);
                payload.extend_from_slice(&(event.len() as u32).to_le_bytes());
                payload.extend_from_slice(&event);
            }
            entry(Kind::Proposal, payload.into())
        };
        // The second has no effect: its expected head is stale.
        wal.append(&[proposal(head.event), proposal(head.event)]).expect("appends");
    }
}

const FOUNDER: &[u8] = b"a founder";

fn member(dir: &Path) -> MemberLog {
    let fatal = Box::new(|error: &holdfast_os::DiskError| panic!("{error}"));
    MemberLog::open(disk(), dir, options(), FOUNDER.into(), 1, &ThreadSpawner, fatal).expect("opens").0
}

/// The log of a single-server cluster. The restored member elects itself and accepts writes.
#[tokio::test]
async fn restored_cluster_log_continues_without_old_members() {
    let fixture = BackupFixture::new();
    let write = async |log: &ClusterLog, count: u64| {
        for _ in 0..count {
            let head = log.head().event;
            log.append(head, Batch::new(vec![event(head.get() * 100 + 100, 300)])).await.expect("appends");
        }
        log.head()
    };
    let old = open_leader(&fixture.log, Failover::Automatic).await;
    write(&old, 20).await;
    let live: Arc<dyn Source> = Arc::new(Live::new(Arc::new(old.clone()), disk(), &fixture.log));
    let done = fixture.backup_of(live, &key()).await.expect("a backup");
    old.close();
    for (name, failover) in [("automatic", Failover::Automatic), ("operator", Failover::Operator)] {
        let restored = fixture.restore(name, To::Event(EventId::new(15))).await.expect("restores");
        assert_eq!(restored.source_cluster, CLUSTER);
        let new = open_leader(&fixture.dir(name), failover).await;
        let head = write(&new, 3).await;
        assert_eq!(head.event, EventId::new(18));
        assert!(head.epoch > done.head.epoch, "{name}: it opened a new epoch");
        assert_eq!(new.sequencer(), Some(NodeId::from_u128(9)));
        new.close();
    }
}

#[tokio::test]
async fn member_log_is_restored_to_commit_point() {
    let fixture = BackupFixture::new();
    let make = |name: &str, node: u128| {
        let dir = fixture.dir(name);
        Wal::create_member(&disk(), &dir, "a cluster of three", NodeId::from_u128(node)).expect("a log");
        member_entries(&mut Wal::open(disk(), &dir, options()).expect("opens").0, 20);
        let member = member(&dir);
        member.commit(Index::new(30)).expect("it is durable");
        member.close();
        dir
    };
    let one = make("one", 1);
    let two = make("two", 2);
    let source = |dir| Arc::new(Directory::new(disk(), dir));
    let done = fixture.backup_of(source(&one), &key()).await.expect("a backup");
    assert_eq!(done.head.index, Index::new(30), "what comes after is not committed");
    let other = fixture.backup_of(source(&two), &key()).await.expect("a backup");
    assert_eq!((other.sent.objects, other.head), (0, done.head), "the same entries make the same objects");

    let restored = fixture.restore("new", To::Last).await.expect("restores");
    assert_eq!(restored.head, done.head);
    let member = member(&fixture.dir("new"));
    assert_eq!(member.head().event, done.head.event, "all of it is known to be committed");
    let (index, _, leader, payload) = member.members().expect("it has members");
    assert!(index > done.head.index, "none of the old ones");
    assert_eq!((leader, payload.as_ref()), (NodeId::from_u128(9), FOUNDER));
    let all = member.read(EventId::ZERO, 1000).expect("reads");
    assert_eq!(all.len() as u64, done.head.event.get());
    assert!(all.iter().all(|record| time_of(record) == Some(Timestamp::from_ms(record.id.get() * 100))));
}

#[tokio::test]
async fn live_directory_is_backed_up_to_known_durable_point() {
    let fixture = BackupFixture::new();
    let mut wal = fixture.open();
    let heads = append(&mut wal, 10, 100);
    let done = fixture.backup().await;
    assert_eq!(done.head, heads[8], "the tenth append shows that the ninth was durable");
    let batch = RawEntry::batch(wal.tail().term, wal.node(), &[event(1, 100)]);
    wal.append(&[batch.clone(), batch]).expect("appends");
    assert_eq!(fixture.backup().await.head, heads[9], "one write counts as a whole");
    drop(wal);
    assert!(fixture.backup().await.head.event.get() == heads[9].event.get() + 2, "the log is closed");
}
