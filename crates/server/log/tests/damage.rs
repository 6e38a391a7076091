//! Flips or truncates every byte of a small log: the corruption must be detected and located.

use crate::fixtures::{CLUSTER, DIR, create, create_member, files, id, open_wal, share, used_length, verify};
use bytes::Bytes;
use holdfast_log::{
    Kind, ReadError, Record,
    wal::{self, OpenError, Options, RawEntry, Wal, epoch_payload},
};
use holdfast_os::{Disk, SimDisk};
use holdfast_types::{EventId, Index, Term};
use std::{path::Path, sync::Arc};

fn small() -> Options {
    Options { segment_bytes: 1200, reserve_bytes: 64, recent_bytes: 0, ..Options::default() }
}

fn open(disk: &SimDisk) -> Result<(Wal, wal::Recovered), OpenError> {
    Wal::open(share(disk), Path::new(DIR), small())
}

fn group(number: u64) -> Vec<RawEntry> {
    let event =
        |index: u64| Bytes::from(format!("event {index} of group {number}").repeat(1 + number as usize % 4));
    let batch = |count: u64| {
        let events: Vec<_> = (0..count).map(event).collect();
        RawEntry::batch(Term::new(1), id(1), &events)
    };
    (1..=1 + number % 3).map(batch).collect()
}

fn everything(wal: &Wal) -> Vec<Record> {
    wal.read(EventId::ZERO, usize::MAX).expect("reads")
}

/// A log with an archive, two snapshots and several segments, and all its events.
fn example() -> (SimDisk, Wal, Vec<Record>) {
    let disk = create(1);
    let mut wal = open_wal(&disk, small());
    for number in 0..14 {
        wal.append(&group(number)).expect("appends");
        wal.commit();
        if number == 5 || number == 7 {
            let at = wal.head().event;
            wal.save_snapshot(at, Box::new(|out| out.write_all(b"the state"))).expect("saves");
        }
    }
    let events = everything(&wal);
    assert!(wal.last_archived() > Index::ZERO, "something is archived");
    (disk, wal, events)
}

fn closed_example() -> (SimDisk, Vec<Record>) {
    let (disk, wal, events) = example();
    wal.close().expect("closes");
    (disk, events)
}

/// Opens a damaged copy. It must either fail without changing any file, or return all events.
fn refused(disk: &SimDisk, events: &[Record], what: &str) -> Option<OpenError> {
    let contents =
        || -> Vec<_> { disk.files().into_iter().map(|(path, _)| disk.read(&path).expect("reads")).collect() };
    let before = contents();
    match open(disk) {
        Ok((wal, recovered)) => {
            assert_eq!(everything(&wal), events, "{what}: {recovered:?}");
            None
        }
        Err(error) => {
            assert!(before == contents(), "{what}: a refused start changed something");
            Some(error)
        }
    }
}

/// The file and offset that an error reports.
fn location(error: &OpenError) -> (&Path, u64) {
    match error {
        OpenError::Damaged { segment, offset, .. } | OpenError::Shortened { segment, offset, .. } => {
            (segment, *offset)
        }
        OpenError::FormatDamaged { path } => (path, 0),
        other => panic!("names no file: {other}"),
    }
}

#[test]
fn a_flipped_byte_anywhere_in_a_segment_stops_the_start() {
    let (disk, events) = closed_example();
    let segments = files(&disk, ".seg");
    assert!(segments.len() >= 3);
    for (number, (path, size)) in segments.iter().enumerate() {
        let used = used_length(&disk, path);
        for at in 0..*size as usize {
            let copy = disk.copy();
            copy.damage(path, |bytes| bytes[at] ^= 1 << (at % 8));
            let what = format!("{}, byte {at}", path.display());
            let report = verify(&copy);
            match refused(&copy, &events, &what) {
                Some(error) => {
                    let (named, offset) = location(&error);
                    assert_eq!(named, path, "{what}");
                    assert!(offset <= at as u64, "{what}: named {offset}");
                    assert!(!report.is_good(), "{what}: {report:?}");
                }
                // Reserved space holds no data; garbage there is truncated and reported.
                None => assert!(number + 1 == segments.len() && at >= used, "{what} went unnoticed"),
            }
        }
    }
}

#[test]
fn a_segment_cut_short_anywhere_stops_the_start() {
    let (disk, events) = closed_example();
    for (path, size) in files(&disk, ".seg") {
        let used = used_length(&disk, &path);
        for length in 0..size as usize {
            let copy = disk.copy();
            copy.damage(&path, |bytes| bytes.truncate(length));
            let what = format!("{} cut to {length}", path.display());
            match refused(&copy, &events, &what) {
                Some(OpenError::Missing { .. }) | None if length >= used => {}
                Some(error @ OpenError::Missing { .. }) => assert!(error.to_string().contains("missing")),
                Some(error) => assert_eq!(location(&error).0, path, "{what}"),
                None => panic!("{what} went unnoticed"),
            }
        }
    }
}

/// After an unclean shutdown, corruption of the last append looks like a torn write. Only that append may be
/// lost.
#[test]
fn unclean_shutdown_can_lose_only_last_group() {
    let (disk, wal, events) = example();
    let head = wal.head();
    drop(wal);
    let last = group(13).len();
    let kept = events.len() - (1..=last).sum::<usize>();
    let (path, size) = files(&disk, ".seg").pop().expect("has segments");
    let mut dropped = 0;
    for at in 0..size as usize {
        let copy = disk.copy();
        copy.damage(&path, |bytes| bytes[at] ^= 0x40);
        match open(&copy) {
            Err(error) => assert_eq!(location(&error).0, path),
            Ok((wal, recovered)) if wal.head() != head => {
                let cut = recovered.dropped.expect("is reported");
                assert_eq!((&cut.segment, cut.offset <= at as u64), (&path, true));
                let found = everything(&wal);
                assert!(found.len() >= kept && found[..] == events[..found.len()], "byte {at}");
                dropped += 1;
            }
            Ok((wal, _)) => assert_eq!(everything(&wal), events, "byte {at}"),
        }
    }
    assert!(dropped > 100, "{dropped}");
}

#[test]
fn archive_corruption_fails_verify_scan_and_read() {
    let (disk, events) = closed_example();
    let archives = files(&disk, ".zst");
    assert!(!archives.is_empty());
    for (path, size) in archives {
        for at in 0..size as usize {
            let copy = disk.copy();
            copy.damage(&path, |bytes| bytes[at] ^= 0x04);
            let report = verify(&copy);
            assert!(report.problems.iter().any(|problem| problem.path == path), "byte {at}: {report:?}");
            assert!(wal::scan(&copy, Path::new(DIR), EventId::ZERO, |_, _| {}).is_err(), "byte {at}");
            if let Ok((wal, _)) = open(&copy) {
                // Startup does not need the archive, but a read must never return corrupt data.
                let error = wal.read(EventId::ZERO, 1000).expect_err("is damaged");
                assert!(error.to_string().contains(&*path.to_string_lossy()), "{error}");
                let last = EventId::new(events.len() as u64 - 1);
                assert_eq!(wal.read(last, 1).expect("reads")[0], events[events.len() - 1]);
            }
        }
    }
}

#[test]
fn scrub_names_each_damaged_archived_segment() {
    let (disk, _) = closed_example();
    let (wal, _) = open(&disk).expect("opens");
    let damaged = || {
        let mut after = Index::ZERO;
        let mut paths = Vec::new();
        while let Some(scrubbed) = wal.scrub(after) {
            after = scrubbed.end;
            match scrubbed.result {
                Ok(()) => {}
                Err(ReadError::Damaged { path, .. }) => paths.push(path),
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(after, wal.last_archived());
        paths
    };
    let mut expected = Vec::new();
    assert_eq!(damaged(), expected);
    let mut archives = files(&disk, ".zst");
    archives.sort();
    for (path, size) in archives {
        disk.damage(&path, |bytes| bytes[size as usize - 9] ^= 0x04);
        expected.push(path);
        assert_eq!(damaged(), expected);
    }
}

#[test]
fn corrupt_snapshot_is_skipped_and_preserved() {
    let (disk, wal, _) = example();
    let (newest, content) = wal.load_snapshot().expect("loads").expect("is there");
    assert_eq!(content, b"the state");
    wal.close().expect("closes");
    let snapshots = files(&disk, ".snap");
    assert_eq!(snapshots.len(), 2);
    let (path, size) = &snapshots[1];
    for at in 0..*size as usize {
        let copy = disk.copy();
        copy.damage(path, |bytes| bytes[at] ^= 0x80);
        let report = verify(&copy);
        assert!(report.problems.iter().any(|problem| problem.path == *path));
        let wal = open_wal(&copy, small());
        let (older, content) = wal.load_snapshot().expect("falls back").expect("is there");
        assert!(older < newest && content == b"the state", "byte {at}");
        copy.damage(&snapshots[0].0, |bytes| bytes.truncate(at.min(20)));
        assert_eq!(wal.load_snapshot().expect("the log has every event"), None);
        assert_eq!(wal::quarantined(&copy, Path::new(DIR)).expect("lists").len(), 2);
    }
}

#[test]
fn missing_file_fails_open_and_verify() {
    let (disk, _) = closed_example();
    let mut missing = files(&disk, ".seg");
    missing.extend(files(&disk, ".zst"));
    for (path, _) in missing {
        let copy = disk.copy();
        copy.remove(&path).expect("removes");
        let error = open(&copy).expect_err("something is missing");
        assert!(
            matches!(
                error,
                OpenError::Missing { .. } | OpenError::Shortened { .. } | OpenError::Damaged { .. }
            ),
            "{error}"
        );
        let report = verify(&copy);
        assert!(!report.is_good(), "{}: {report:?}", path.display());
    }
    let copy = disk.copy();
    copy.remove(&Path::new(DIR).join("format")).expect("removes");
    assert!(matches!(open(&copy), Err(OpenError::NotCreated { .. })));
    let refused = Wal::create(&share(&copy), Path::new(DIR), CLUSTER, id(1));
    assert!(matches!(refused, Err(wal::CreateError::Remains { .. })), "a new log would hide the old one");
}

#[test]
fn a_good_log_verifies_and_scans() {
    let (disk, events) = closed_example();
    let report = verify(&disk);
    assert!(report.is_good() && report.torn_tail.is_none(), "{report:?}");
    assert_eq!((report.events, report.cluster.as_str()), (events.len() as u64, CLUSTER));
    for after in 0..=events.len() as u64 {
        let mut scanned = Vec::new();
        wal::scan(&disk, Path::new(DIR), EventId::new(after), |header, parts| {
            if header.kind == Kind::Batch {
                for (index, bytes) in parts.iter().enumerate() {
                    let id = header.first.plus(index as u64);
                    if id.get() > after {
                        scanned.push(Record { id, epoch: header.epoch, bytes: bytes.clone() });
                    }
                }
            }
        })
        .expect("scans");
        assert_eq!(scanned[..], events[after as usize..]);
    }
}

#[test]
fn rejects_newer_format_with_hint() {
    let (disk, _) = closed_example();
    disk.damage(&Path::new(DIR).join("format"), |bytes| {
        *bytes =
            String::from_utf8(bytes.clone()).expect("text").replace("version 1", "version 4").into_bytes();
    });
    let error = open(&disk).expect_err("is newer");
    assert!(matches!(error, OpenError::NewerFormat { found: 4, .. }));
}

#[test]
fn second_open_reports_lock_holder() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk: Arc<dyn Disk> = Arc::new(holdfast_os::RealDisk);
    Wal::create(&disk, dir.path(), "locks", id(1)).expect("creates");
    let (wal, _) = Wal::open(disk.clone(), dir.path(), small()).expect("opens");
    let error = Wal::open(disk.clone(), dir.path(), small()).expect_err("is in use");
    assert!(
        matches!(&error, OpenError::Locked { holder, .. } if *holder == format!("process {}", std::process::id()))
    );
    wal.close().expect("closes");
    Wal::open(disk, dir.path(), small()).expect("is free again");
}

#[test]
fn truncation_persists_and_log_continues() {
    let disk = create_member(1, id(1));
    let mut wal = open_wal(&disk, small());
    (0..14).for_each(|number| wal.append(&group(number)).expect("appends"));
    let all = |disk: &SimDisk| {
        let mut wal = open_wal(&disk.copy(), small());
        wal.commit();
        (wal.head(), everything(&wal))
    };
    let (_, events) = all(&disk);
    let segments = files(&disk, ".seg").len();
    // Across segments.
    while wal.tail().index.get() > 10 {
        let last = wal.tail().index.get() - 1;
        wal.cut_suffix(Index::new(last)).expect("cuts");
        assert_eq!(wal.tail().index.get(), last);
        let (head, left) = all(&disk);
        assert_eq!((head, &left[..]), (wal.tail(), &events[..left.len()]));
    }
    assert!(files(&disk, ".seg").len() < segments, "whole segments were cut");
    let term = Term::new(2);
    let leader = id(2);
    let entry = |kind, payload: Bytes| RawEntry { kind, term, leader, payload };
    let event = RawEntry::batch(term, leader, &["goes on".into()]);
    let members = entry(Kind::Membership, "1,2,3".into());
    let opens = entry(Kind::Epoch, epoch_payload(leader, b"the test says so"));
    wal.append(&[entry(Kind::Blank, "".into()), members, event, opens]).expect("appends");
    wal.commit();
    assert_eq!(wal.head().epoch.get(), 1);
    let head = wal.head();
    let left = everything(&wal);
    wal.close().expect("closes");
    assert_eq!(all(&disk), (head, left));
    assert!(verify(&disk).is_good());
}
