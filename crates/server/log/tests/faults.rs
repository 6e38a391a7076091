//! The log on a failing disk: which errors are returned, and which are fatal.

use crate::{
    conformance_suite as conformance,
    fixtures::{DIR, create, id, open_leader, open_wal, share},
};
use bytes::Bytes;
use holdfast_log::{
    AppendError, Batch, Log,
    cluster::ClusterLog,
    wal::{GroupError, Options, RawEntry, Wal},
};
use holdfast_os::{Fault, Operation};
use holdfast_types::{EventId, Term};
use std::path::Path;

fn small() -> Options {
    Options { segment_bytes: 2048, reserve_bytes: 256, recent_bytes: 0, ..Options::default() }
}

fn batch(size: usize) -> Batch {
    Batch::new(vec![Bytes::from(vec![b'x'; size])])
}

fn append(log: &ClusterLog, size: usize) -> Result<u64, AppendError> {
    log.append(log.head().event, batch(size)).wait().map(|appended| appended.last.get())
}

/// Appends as soon as the log has seen that there is space again.
fn append_again(log: &ClusterLog, size: usize) -> Result<u64, AppendError> {
    loop {
        match append(log, size) {
            Err(AppendError::NoSpace) => std::thread::yield_now(),
            result => return result,
        }
    }
}

/// Failure modes J1 and CFG6: on a full disk, writes fail with a definite error and reads work. The log
/// recovers once space is freed.
#[test]
fn fm_j1_full_disk_rejects_appends_and_log_recovers() {
    let disk = create(1);
    let (log, errors) = open_leader(&disk, small());
    for _ in 0..10 {
        append(&log, 100).expect("there is space");
    }
    disk.set_capacity(Some(disk.used() + 1000));
    let refused =
        (0..50).map(|_| append(&log, 100)).filter(|result| *result == Err(AppendError::NoSpace)).count();
    assert!((30..50).contains(&refused), "{refused}");
    let head = log.head();
    let records = log.read(EventId::ZERO, 1000).expect("reads work");
    conformance::assert_gapless(&records);
    assert_eq!(records.len() as u64, head.event.get());
    // A larger append is rejected too.
    assert_eq!(append(&log, 5000), Err(AppendError::NoSpace));
    assert_eq!(log.head(), head, "a refused append leaves nothing");
    disk.set_capacity(None);
    assert_eq!(append_again(&log, 5000), Ok(head.event.get() + 1));
    assert_eq!(errors.count(), 0, "a full disk is not fatal");
    drop(log);
    let (log, _) = open_leader(&disk, small());
    assert_eq!(log.head().event, head.event.next());
    conformance::assert_gapless(&log.read(EventId::ZERO, 1000).expect("reads"));
}

/// Space that runs out in the middle of a write leaves nothing of it, also after a crash.
#[test]
fn partial_append_on_full_disk_leaves_nothing() {
    for operation in 1..12 {
        for seed in 0..20 {
            let disk = create(seed);
            let mut wal = open_wal(&disk, small());
            let entry = |size| [RawEntry::batch(Term::new(1), id(1), &batch(size).events)];
            wal.append(&entry(500)).expect("appends");
            let head = wal.tail();
            disk.fail_in(operation, Fault::NoSpace);
            let result = wal.append(&entry(1900));
            let head = match result {
                Ok(()) => wal.tail(),
                Err(GroupError::NoSpace(_)) => head,
                // A failed sync or rename stops the whole log, which is not tested here.
                Err(_) => continue,
            };
            assert_eq!(wal.tail(), head);
            disk.clear_faults();
            if seed % 2 == 0 {
                wal.append(&entry(30)).expect("appends");
            }
            let head = wal.tail();
            drop(wal);
            disk.restart();
            let (wal, recovered) = Wal::open(share(&disk), Path::new(DIR), small()).expect("opens");
            assert_eq!((wal.head(), recovered.dropped), (head, None), "operation {operation}, seed {seed}");
        }
    }
}

/// After a failed sync, waiting callers get the true outcome, nothing more is written, and the process dies.
#[test]
fn fm_p2_a_failed_sync_stops_the_log_for_good() {
    for fault in [Fault::Io, Fault::NoSpace] {
        for seed in 0..50 {
            let disk = create(seed);
            let (log, errors) = open_leader(&disk, small());
            append(&log, 100).expect("appends");
            let before = log.head();
            disk.fail_next(Operation::Sync, fault);
            let waiting: Vec<_> =
                (0..10).map(|index| log.append(before.event.plus(index), batch(1))).collect();
            let results: Vec<_> = waiting.into_iter().map(|future| future.wait()).collect();
            assert_eq!(results[0], Err(AppendError::Unknown), "seed {seed}: it may or may not be there");
            let is_refused = |result: &Result<_, _>| {
                matches!(result, Err(AppendError::Unknown | AppendError::NoAuthority { .. }))
            };
            assert!(results.iter().all(is_refused), "seed {seed}: {results:?}");
            let operations = disk.operations();
            assert!(append(&log, 1).is_err());
            assert_eq!(log.head(), before, "readers see what is durable and no more");
            log.close();
            assert_eq!(errors.count(), 1, "seed {seed}: the process must end, once");
            assert_eq!(disk.operations(), operations, "nothing was written afterwards");
            disk.restart();
            let (log, _) = open_leader(&disk, small());
            assert!(log.head().event >= before.event, "seed {seed}: what was acknowledged is there");
        }
    }
}

/// An append accepted before the full disk was detected waits for space, as do those queued behind it.
#[test]
fn queued_appends_wait_behind_append_without_space() {
    let disk = create(4);
    let (log, errors) = open_leader(&disk, small());
    append(&log, 10).expect("appends");
    disk.set_capacity(Some(disk.used()));
    let first = log.append(EventId::new(1), batch(3000));
    let second = log.append(EventId::new(2), batch(1));
    disk.set_capacity(None);
    assert_eq!(first.wait().map(|appended| appended.last.get()), Ok(2));
    let second = second.wait().map(|appended| appended.last.get());
    assert!(matches!(second, Ok(3) | Err(AppendError::NoSpace)), "{second:?}");
    assert_eq!(errors.count(), 0);
}

#[test]
fn restart_opens_new_epoch_and_records_keep_theirs() {
    let disk = create(5);
    let (log, _) = open_leader(&disk, small());
    append(&log, 10).expect("appends");
    let first = log.head().epoch;
    drop(log);
    disk.restart();
    let (log, _) = open_leader(&disk, small());
    assert_eq!((log.head().epoch, log.head().event), (first.next(), EventId::new(1)));
    append(&log, 10).expect("appends");
    let epochs: Vec<_> =
        log.read(EventId::ZERO, 10).expect("reads").iter().map(|record| record.epoch).collect();
    assert_eq!(epochs, [first, first.next()]);
}

/// A snapshot that cannot be written is harmless (row CFG7), and a closed log still serves reads.
#[test]
fn fm_cfg7_failed_snapshot_keeps_previous_one() {
    let disk = create(6);
    let (log, errors) = open_leader(&disk, small());
    append(&log, 100).expect("appends");
    let save = |content: usize| {
        log.save_snapshot(log.head().event, Box::new(move |out| out.write_all(&vec![9; content])))
    };
    save(100).expect("saves");
    append(&log, 100).expect("appends");
    disk.set_capacity(Some(disk.used() + 3000));
    save(1 << 20).expect_err("there is no space");
    assert_eq!(log.load_snapshot().expect("loads").expect("is there"), (EventId::new(1), vec![9; 100]));
    append(&log, 100).expect("its space was given back");
    disk.set_capacity(None);
    save(200).expect("saves");
    assert_eq!(errors.count(), 0);
    log.close();
    assert_eq!(append(&log, 1), Err(AppendError::Stopped));
    assert_eq!(log.read(EventId::ZERO, 10).expect("reads").len(), 3);
}
