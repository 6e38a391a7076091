//! Reading a log entry by entry while it is being written, and building a new log from entries.

use crate::fixtures::{DIR, create, create_member, id, open_wal, share};
use bytes::Bytes;
use holdfast_log::{
    Head,
    wal::{Entries, EntriesError, ExportedEntry, NewLog, NewLogError, Options, RawEntry, Wal},
};
use holdfast_os::{Fault, SimDisk};
use holdfast_types::{EventId, Index, Term};
use std::path::Path;

fn small() -> Options {
    Options { segment_bytes: 1500, reserve_bytes: 200, recent_bytes: 300, ..Options::default() }
}

fn open_entries(disk: &SimDisk) -> Entries {
    Entries::open(share(disk), Path::new(DIR)).expect("opens")
}

fn append(wal: &mut Wal, batches: usize) {
    for number in 0..batches {
        let event = |nth| Bytes::from(format!("event {nth} of batch {number}"));
        let events: Vec<_> = (0..=number % 3).map(event).collect();
        wal.append(&[RawEntry::batch(Term::new(1), id(1), &events)]).expect("appends");
        wal.commit();
    }
}

fn all(entries: &mut Entries, until: Index) -> Vec<ExportedEntry> {
    std::iter::from_fn(|| entries.next(until).expect("reads")).collect()
}

#[test]
fn reads_entries_during_writes_and_from_archive() {
    let disk = create(1);
    let mut wal = open_wal(&disk, small());
    let mut entries = open_entries(&disk);
    let mut found = Vec::new();
    for round in 0..6 {
        append(&mut wal, 7);
        found.extend(all(&mut entries, wal.head().index));
        assert_eq!(entries.head(), wal.head(), "round {round}");
        // Seals what the reader may have open.
        wal.save_snapshot(wal.head().event, Box::new(|to| to.write_all(b"state"))).expect("a snapshot");
    }
    assert!(wal.last_archived() > Index::ZERO);
    let mut again = open_entries(&disk);
    assert!(all(&mut again, wal.head().index) == found, "from the archive it is the same");
    let records: Vec<_> = found.iter().flat_map(|entry| entry.records().expect("decodes")).collect();
    assert_eq!(records, wal.read(EventId::ZERO, 1000).expect("reads"));

    // Seek to every entry.
    let mut head = Head::NOTHING;
    for (index, entry) in found.iter().enumerate() {
        head = entry.follows(&head).expect("it follows");
        again.seek(&head).expect("it is there");
        assert!(all(&mut again, wal.head().index) == found[index + 1..]);
        let other = Head { chain: [1; 32], ..head };
        assert!(matches!(again.seek(&other), Err(EntriesError::Diverged { .. })));
    }
    let (at, content) = again.snapshot(wal.head().event).expect("reads").expect("one");
    assert_eq!((at, content.as_slice()), (wal.head().event, b"state".as_slice()));
}

/// A leader's uncommitted entries are truncated and replaced. A reader that has read the file before must not
/// return the old ones.
#[test]
fn truncated_entries_are_not_served_from_memory() {
    let disk = create_member(1, id(1));
    let mut wal = open_wal(&disk, small());
    let batch = |term, text: &'static [u8]| RawEntry::batch(Term::new(term), id(1), &[text.into()]);
    wal.append(&[batch(1, b"one"), batch(1, b"never committed"), batch(1, b"nor this")]).expect("appends");
    let mut entries = open_entries(&disk);
    assert_eq!(all(&mut entries, Index::new(1)).len(), 1, "one is committed");
    wal.cut_suffix(Index::new(1)).expect("cuts");
    wal.append(&[batch(2, b"two"), batch(2, b"three")]).expect("appends");
    let found = all(&mut entries, Index::new(3));
    assert_eq!(entries.head(), wal.tail());
    let texts: Vec<_> = found.iter().flat_map(|entry| entry.records().expect("decodes")).collect();
    assert_eq!(texts.iter().map(|record| &*record.bytes).collect::<Vec<_>>(), [b"two".as_slice(), b"three"]);
}

#[test]
fn exported_entries_round_trip_and_reject_truncation() {
    let disk = create(1);
    let mut wal = open_wal(&disk, small());
    append(&mut wal, 5);
    let found = all(&mut open_entries(&disk), wal.head().index);
    let mut bytes = Vec::new();
    found.iter().for_each(|entry| entry.put(&mut bytes));
    assert_eq!(bytes.len(), found.iter().map(ExportedEntry::size).sum::<usize>());
    let mut rest = Bytes::from(bytes.clone());
    for entry in &found {
        assert_eq!(ExportedEntry::take(&mut rest).as_ref(), Ok(entry));
    }
    assert!(rest.is_empty());
    let first = found[0].size();
    for length in 0..first {
        assert!(ExportedEntry::take(&mut Bytes::copy_from_slice(&bytes[..length])).is_err(), "{length}");
    }
    // A flipped bit fails either parsing or the hash chain check.
    for at in 0..first {
        let mut changed = bytes[..first].to_vec();
        changed[at] ^= 1;
        let taken = ExportedEntry::take(&mut changed.into());
        assert!(taken.is_err() || taken.is_ok_and(|entry| entry.follows(&Head::NOTHING).is_err()), "{at}");
    }
}

/// Injects a power loss, an I/O error or a full disk at every operation of writing a new log.
#[test]
fn fm_b_log_creation_is_atomic_under_disk_faults() {
    let source = create(1);
    let mut wal = open_wal(&source, small());
    append(&mut wal, 40);
    let head = wal.head();
    let found = all(&mut open_entries(&source), head.index);
    let write = |disk: &SimDisk| -> Result<(), NewLogError> {
        let mut log = NewLog::begin(share(disk), Path::new("/new"), "new", id(1))?;
        let mut fill = || {
            found.iter().try_for_each(|entry| log.push(entry))?;
            log.snapshot(EventId::new(3), b"state")?;
            log.finish(|_| {})
        };
        match fill() {
            Ok(end) => assert_eq!(end, head),
            Err(error) => {
                log.abandon();
                return Err(error);
            }
        }
        Ok(())
    };
    for fault in [Fault::Crash, Fault::Io, Fault::NoSpace] {
        let mut operation = 1;
        loop {
            let disk = SimDisk::new(1);
            disk.fail_in(operation, fault);
            let written = write(&disk);
            disk.clear_faults();
            if fault == Fault::Crash {
                disk.restart();
            }
            match Wal::open(share(&disk), Path::new("/new"), small()) {
                Ok((wal, _)) => assert_eq!(wal.head(), head, "{fault:?} at {operation}"),
                Err(_) => assert!(written.is_err(), "{fault:?} at {operation}"),
            }
            if written.is_ok() {
                break;
            }
            if fault != Fault::Crash {
                write(&disk).unwrap_or_else(|error| panic!("{fault:?} at {operation}: again: {error}"));
            }
            operation += 1;
        }
        assert!(operation > 15, "{fault:?}: only {operation} operations");
    }
}
