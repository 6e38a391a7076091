//! Backups while a writer writes as fast as it can.

use crate::fixture::*;
use holdfast_backup::{Archiver, Live, Source, To};
use holdfast_log::{Batch, Log, cluster::Failover};
use holdfast_types::{DurationMs, EventId};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fm_b_backup_under_write_load_has_valid_chain() {
    let fixture = BackupFixture::new();
    let log = Arc::new(open_leader(&fixture.log, Failover::Automatic).await);
    let running = Arc::new(AtomicBool::new(true));
    let writer = std::thread::spawn({
        let log = Arc::clone(&log);
        let running = Arc::clone(&running);
        move || {
            let mut expected = log.head().event;
            let mut sealed = expected;
            while running.load(Ordering::SeqCst) {
                let events: Vec<_> = (1..=5).map(|nth| event((expected.get() + nth) * 100, 600)).collect();
                let appended = log.append(expected, Batch::new(events)).wait().expect("an append");
                expected = appended.last;
                // Archives segments while the backup reads them.
                if expected.get() > sealed.get() + 500 {
                    sealed = expected;
                    log.save_snapshot(expected, Box::new(|to| to.write_all(b"state"))).expect("a snapshot");
                }
            }
            expected
        }
    });
    let source: Arc<dyn Source> = Arc::new(Live::new(Arc::clone(&log) as Arc<dyn Log>, disk(), &fixture.log));
    let key = key();
    let back_up = |source| fixture.backup_of(source, &key);
    let mut done = vec![back_up(Arc::clone(&source)).await.expect("a backup")];
    let archiver =
        Archiver::start(fixture.store.clone(), key.clone(), Arc::clone(&source)).await.expect("starts");
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let archiving = tokio::spawn(archiver.run(DurationMs::from_ms(20), stopped, |step| {
        step.as_ref().expect("archives");
    }));
    for _ in 0..6 {
        done.push(back_up(Arc::clone(&source)).await.expect("a backup"));
    }
    // Back up the same directory without the live log handle.
    done.push(back_up(fixture.source()).await.expect("a backup"));
    running.store(false, Ordering::SeqCst);
    let last = writer.join().expect("the writer");
    stop.send(true).expect("it listens");
    archiving.await.expect("it ends");
    log.close();

    let (head, all) = events(&fixture.log);
    assert_eq!(head.event, last);
    assert!(done.first().expect("one").head.event < done[5].head.event, "the log grew meanwhile");
    for done in &done {
        assert_eq!(fixture.verify(Some(done.id)).await.expect("verifies").head, done.head);
    }
    let restored = fixture.restore("new", To::Last).await.expect("restores");
    assert_eq!(restored.head, head, "what was archived reaches the last append");
    assert!(events(&fixture.dir("new")).1 == all);
    // Restoring to any backup's head yields the log's prefix up to that event.
    let middle = done[3].head;
    let restored = fixture.restore("middle", To::Event(middle.event)).await.expect("restores");
    assert_eq!(restored.head.event, middle.event);
    assert!(events(&fixture.dir("middle")).1 == all[..middle.event.get() as usize]);
    assert!(restored.snapshot.is_none_or(|at| at <= middle.event));
    assert!(restored.head.event > EventId::ZERO);
}

/// Without the live log handle the last write is not known to be durable, although an earlier backup has it.
#[tokio::test]
async fn events_in_older_backup_count_as_committed() {
    let fixture = BackupFixture::new();
    let log = Arc::new(open_leader(&fixture.log, Failover::Automatic).await);
    let append = async || {
        let at = log.head().event;
        log.append(at, Batch::new(vec![event((at.get() + 1) * 100, 600)])).await.expect("an append");
    };
    for _ in 0..5 {
        append().await;
    }
    let source: Arc<dyn Source> = Arc::new(Live::new(Arc::clone(&log) as Arc<dyn Log>, disk(), &fixture.log));
    let key = key();
    let beside = fixture.source();
    let live = fixture.backup_of(Arc::clone(&source), &key).await;
    let live = live.expect("a backup");
    assert!(beside.head().expect("reads").index < live.head.index, "its commit index is behind");
    assert_eq!(fixture.backup().await.head, live.head, "nothing was lost");

    let mut archiver = Archiver::start(fixture.store.clone(), key.clone(), source).await.expect("starts");
    append().await;
    let archived = archiver.step().await.expect("archives").head;
    assert!(beside.head().expect("reads").index < archived.index);
    let mut archiver = Archiver::start(fixture.store.clone(), key, beside).await.expect("starts");
    assert_eq!(archiver.step().await.expect("archives").head, archived);
    log.close();
}
