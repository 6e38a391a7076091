use super::{JOURNAL_SEGMENT, *};
use crate::audit::entry::JOURNAL_TEXT;
use holdfast_api::{AuditRequest, AuditType, Outcome};
use holdfast_golden::assert_wording;
use holdfast_os::{Fault, Operation, SimDisk};

const DIR: &str = "/data";

const POSITION: LogPosition =
    LogPosition { node: None, epoch: holdfast_types::Epoch::new(3), event: holdfast_types::EventId::new(7) };

fn note(act: &str) -> Note {
    let body = Some(serde_json::json!({ "reason": "ein \"Grund\"\n", "cpu": 0.5 }));
    let request =
        AuditRequest { method: "POST".into(), path: "/v1/x".into(), body, ..AuditRequest::default() };
    let note = Note::new(AuditType::Refused, "tok_1", request, Outcome::NotExecuted);
    Note { act: Some(act.into()), reason: "größer\nals".into(), ..note }
}

fn disk(seed: u64) -> (SimDisk, Arc<dyn Disk>) {
    let disk = SimDisk::new(seed);
    disk.create_dir(Path::new(DIR)).expect("a directory");
    (disk.clone(), Arc::new(disk))
}

fn open(disk: &Arc<dyn Disk>) -> (Journal, Verified) {
    Journal::open(disk, Path::new(DIR)).expect("a sound journal")
}

fn acts(disk: &Arc<dyn Disk>) -> Vec<String> {
    let mut acts = Vec::new();
    Journal::read(disk.as_ref(), Path::new(DIR), |entry| acts.extend(entry.act)).expect("a sound journal");
    acts
}

#[test]
fn entry_chain_continues_after_restart() {
    let (_, disk) = disk(1);
    assert_eq!(Journal::verify(disk.as_ref(), Path::new(DIR)).expect("none yet"), Verified::default());
    let (journal, verified) = open(&disk);
    assert_eq!(verified.entries, 0);
    assert_eq!(journal.append(Timestamp::from_ms(1), POSITION, note("one")).expect("written"), 1);
    assert!(Journal::open(&disk, Path::new(DIR)).is_err(), "one process at a time");
    drop(journal);
    let (journal, verified) = open(&disk);
    assert_eq!((verified.entries, verified.torn), (1, 0));
    assert_eq!(journal.append(Timestamp::from_ms(2), POSITION, note("two")).expect("written"), 2);
    assert_eq!(acts(&disk), ["one", "two"]);
}

#[test]
fn detects_any_tampering() {
    let (sim, disk) = disk(1);
    let (journal, _) = open(&disk);
    for act in ["one", "two", "three"] {
        journal.append(Timestamp::from_ms(1), POSITION, note(act)).expect("written");
    }
    drop(journal);
    let path = dir_in(Path::new(DIR)).join(NAME);
    let original = disk.read(&path).expect("there");
    for at in 0..original.len() {
        let copy = sim.copy();
        copy.damage(&path, |bytes| bytes[at] ^= 1);
        let read = Journal::verify(&copy, Path::new(DIR));
        // Without its last newline the last line is as if torn; anything else is damage.
        match read {
            Err(JournalError::Damaged { .. }) => {}
            Ok(verified) => assert!(at + 1 == original.len() && verified.missing == [3..=3], "byte {at}"),
            Err(other) => panic!("byte {at}: {other}"),
        }
    }
    sim.damage(&path, |bytes| {
        let first = bytes.iter().position(|byte| *byte == b'\n').expect("a line");
        bytes.drain(..=first);
    });
    let error = Journal::verify(disk.as_ref(), Path::new(DIR)).expect_err("the first is missing");
    assert!(error.to_string().contains("entry 1"), "{error}");
}

#[test]
fn crash_tears_only_unacknowledged_entries() {
    let mut torn = 0;
    for seed in 0..200 {
        let (sim, disk) = disk(seed);
        let (journal, _) = open(&disk);
        journal.append(Timestamp::from_ms(1), POSITION, note("one")).expect("written");
        sim.fail_next(Operation::Sync, Fault::Crash);
        journal.append(Timestamp::from_ms(2), POSITION, note("lost")).expect_err("the power went");
        drop(journal);
        sim.restart();
        let (journal, verified) = open(&disk);
        torn += u64::from(verified.torn > 0);
        assert!((1..=2).contains(&verified.entries), "seed {seed}: {verified:?}");
        journal.append(Timestamp::from_ms(3), POSITION, note("after")).expect("written");
        drop(journal);
        sim.restart();
        let acts = acts(&disk);
        assert_eq!((acts[0].as_str(), acts[acts.len() - 1].as_str()), ("one", "after"), "seed {seed}");
    }
    assert!(torn > 0, "no seed tore a line");
}

#[test]
fn full_disk_rejects_append_and_failed_sync_stops_journal() {
    let (sim, disk) = disk(1);
    let (journal, _) = open(&disk);
    journal.append(Timestamp::from_ms(1), POSITION, note("one")).expect("written");
    sim.set_capacity(Some(sim.used() + 10));
    journal.append(Timestamp::from_ms(2), POSITION, note("no space")).expect_err("the disk is full");
    sim.set_capacity(None);
    assert_eq!(journal.append(Timestamp::from_ms(3), POSITION, note("two")).expect("space again"), 2);
}

#[test]
fn resumes_from_last_durable_entry_after_failed_sync() {
    for seed in 0..50 {
        let (sim, disk) = disk(seed);
        let (journal, _) = open(&disk);
        journal.append(Timestamp::from_ms(1), POSITION, note("one")).expect("written");
        sim.fail_next(Operation::Sync, Fault::Io);
        journal.append(Timestamp::from_ms(2), POSITION, note("refused")).expect_err("the sync failed");
        sim.fail_next(Operation::Sync, Fault::Io);
        let error =
            journal.append(Timestamp::from_ms(3), POSITION, note("refused")).expect_err("it fails still");
        assert_wording!("journal after a failed sync", error);
        assert_eq!(
            journal.append(Timestamp::from_ms(4), POSITION, note("two")).expect("it is well again"),
            2
        );
        assert_eq!(journal.verify_now().expect("sound").entries, 2);
        drop(journal);
        sim.restart();
        assert_eq!(acts(&disk), ["one", "two"], "seed {seed}");
    }
}

#[test]
fn sealing_resumes_after_failure_at_any_step() {
    let mut failed = 0;
    for step in 1..10 {
        let (sim, disk) = disk(step);
        let (journal, _) = open(&disk);
        while journal.end.lock().length < JOURNAL_SEGMENT {
            fill(&journal, journal.last().0 + 1);
        }
        let (last, _) = journal.last();
        sim.fail_in(step, Fault::Io);
        let written = journal.append(Timestamp::from_ms(1), POSITION, note("after")).is_ok();
        failed += u32::from(!written);
        sim.clear_faults();
        journal.append(Timestamp::from_ms(2), POSITION, note("on")).expect("it goes on");
        let verified = journal.verify_now().expect("sound");
        let wanted = last + u64::from(written) + 1;
        assert_eq!((verified.first, verified.entries), (1, wanted), "step {step}");
        drop(journal);
        assert_eq!(open(&disk).1.head(), verified.head(), "step {step}");
    }
    assert!(failed > 2, "no step failed");
}

#[test]
fn read_includes_concurrently_sealed_segments() {
    let (_, disk) = disk(1);
    let (journal, _) = open(&disk);
    // More than one segment takes.
    const MANY: u64 = 1_600;
    fill(&journal, MANY);
    let sealed = |disk: &Arc<dyn Disk>| {
        let names = disk.list(&dir_in(Path::new(DIR))).expect("listed");
        names.iter().filter(|name| name.starts_with("journal.0")).count()
    };
    let before = sealed(&disk);
    assert!(before > 0);
    let mut seqs = Vec::new();
    let verified = Journal::read(disk.as_ref(), Path::new(DIR), |entry| {
        seqs.push(entry.seq);
        // Twice, for what was in use and what is used then.
        if entry.seq == 1 || entry.seq == MANY {
            let upto = journal.last().0 + MANY;
            fill(&journal, upto);
        }
    });
    assert!(sealed(&disk) > before + 1);
    let verified = verified.expect("nothing differs");
    let (last, head) = journal.last();
    assert_eq!((verified.entries, verified.head()), (last, head));
    assert!(seqs.iter().copied().eq(1..=last), "each line once");
}

#[test]
fn startup_truncation_is_recorded_in_next_entry() {
    let (sim, disk) = disk(1);
    let (journal, _) = open(&disk);
    for act in ["one", "two", "three"] {
        journal.append(Timestamp::from_ms(1), POSITION, note(act)).expect("written");
    }
    drop(journal);
    let path = dir_in(Path::new(DIR)).join(NAME);
    // Part of a line that was never said to be written.
    sim.damage(&path, |bytes| bytes.extend_from_within(..70));
    let (journal, verified) = open(&disk);
    assert_eq!((verified.torn, verified.entries), (70, 3));
    sim.set_capacity(Some(sim.used()));
    journal.append(Timestamp::from_ms(2), POSITION, note("no space")).expect_err("the disk is full");
    sim.set_capacity(None);
    assert_eq!(journal.append(Timestamp::from_ms(3), POSITION, note("after")).expect("written"), 5);
    journal.append(Timestamp::from_ms(4), POSITION, note("on")).expect("written");
    let mut entries = Vec::new();
    Journal::read(disk.as_ref(), Path::new(DIR), |entry| entries.push((entry.ended, entry.reason)))
        .expect("sound");
    let lost: Vec<_> = entries.iter().filter(|(kind, _)| *kind == AuditType::Lost).collect();
    assert_eq!(lost, [&entries[3]], "{entries:?}");
    assert_wording!("torn end", entries[3].1);
    assert!(entries[3].1.starts_with("70 ") && entries[3].1.contains("line 3"), "{}", entries[3].1);
}

#[test]
fn long_text_is_truncated_and_marked() {
    let (_, disk) = disk(1);
    let (journal, _) = open(&disk);
    let long = Note { reason: "ü".repeat(JOURNAL_TEXT), ..note("one") };
    journal.append(Timestamp::from_ms(1), POSITION, long).expect("written");
    let mut reason = String::new();
    Journal::read(disk.as_ref(), Path::new(DIR), |entry| reason = entry.reason).expect("sound");
    assert!(reason.len() < JOURNAL_TEXT + 40 && reason.ends_with("(8192 bytes)"), "{reason}");
}

/// The size of a segment as the tests see it: as many lines as fit.
fn fill(journal: &Journal, upto: u64) {
    while journal.last().0 < upto {
        let notes = (0..200).map(|nth| (Timestamp::from_ms(nth), POSITION, note("many"))).collect();
        journal.append_all(notes).expect("written");
    }
}

#[test]
fn chain_continues_across_sealed_segments() {
    let (sim, disk) = disk(1);
    let (journal, _) = open(&disk);
    fill(&journal, 2_600);
    let (last, head) = journal.last();
    let names = disk.list(&dir_in(Path::new(DIR))).expect("listed");
    let sealed: Vec<&String> = names.iter().filter(|name| name.starts_with("journal.0")).collect();
    assert!(sealed.len() >= 2, "{names:?}");
    assert_eq!(*sealed[0], format!("journal.00000000000000000001.{}", "0".repeat(64)));
    let verified = journal.verify_now().expect("sound");
    assert_eq!((verified.first, verified.entries, verified.head()), (1, last, head.clone()));
    for after in [0, 1, 7, last / 3, last / 2, last - 600, last - 3, last] {
        let lines = journal.after(after).expect("read");
        let seqs: Vec<u64> = lines.iter().map(|line| line.seq).collect();
        assert_eq!(seqs, (after + 1..=last).take(seqs.len()).collect::<Vec<_>>(), "after {after}");
        assert_eq!(seqs.is_empty(), after == last);
    }
    drop(journal);
    let (journal, verified) = open(&disk);
    assert_eq!((verified.entries, verified.head()), (last, head.clone()));
    drop(journal);
    // The oldest may be moved away; what is left says where it begins.
    disk.remove(&dir_in(Path::new(DIR)).join(sealed[0])).expect("removed");
    let verified = Journal::verify(disk.as_ref(), Path::new(DIR)).expect("sound");
    assert_eq!((verified.entries, verified.head()), (last, head));
    assert!(verified.first > 1);
    // The segment's first line is held against the chain before it, which its name says.
    let oldest = dir_in(Path::new(DIR)).join(sealed[1]);
    let change = |sim: &SimDisk| {
        sim.damage(&oldest, |bytes| {
            let at = bytes.windows(6).position(|word| word == b"\"many\"").expect("its act");
            bytes[at + 1..at + 5].copy_from_slice(b"none");
        })
    };
    let copy = sim.copy();
    change(&copy);
    let error = Journal::verify(&copy, Path::new(DIR)).expect_err("its first line was changed");
    assert!(matches!(error, JournalError::Damaged { seq, .. } if seq == verified.first), "{error}");
    // The name of a segment that was put back lacks it: that line is taken on trust, and not called verified.
    let copy = sim.copy();
    let old = dir_in(Path::new(DIR)).join(format!("journal.{:020}", verified.first));
    copy.rename(&oldest, &old).expect("renamed");
    let unanchored = Journal::verify(&copy, Path::new(DIR)).expect("sound");
    assert_eq!((unanchored.first, unanchored.head()), (verified.first + 1, verified.head()));
    // A flipped byte in a sealed segment is found, though a start does not look there.
    sim.damage(&oldest, |bytes| bytes[5000] ^= 1);
    let error = Journal::verify(disk.as_ref(), Path::new(DIR)).expect_err("damaged");
    assert!(matches!(error, JournalError::Damaged { seq, .. } if seq > verified.first), "{error}");
}

#[test]
fn a_crash_at_any_step_of_sealing_loses_nothing() {
    for step in 0..16 {
        let (sim, disk) = disk(step);
        let (journal, _) = open(&disk);
        fill(&journal, 1);
        while journal.end.lock().length < JOURNAL_SEGMENT {
            fill(&journal, journal.last().0 + 1);
        }
        let (last, _) = journal.last();
        sim.fail_in(step, Fault::Crash);
        let written = journal.append(Timestamp::from_ms(1), POSITION, note("after"));
        drop(journal);
        if !sim.is_powered() {
            sim.restart();
        }
        sim.clear_faults();
        let (journal, verified) = open(&disk);
        assert!(verified.entries >= last + u64::from(written.is_ok()), "step {step}: {verified:?} of {last}");
        journal.append(Timestamp::from_ms(2), POSITION, note("on")).expect("written");
        let all = journal.verify_now().expect("sound");
        assert_eq!(all.entries, verified.entries + 1, "step {step}");
    }
}

#[test]
fn torn_write_affects_only_its_own_sync_batch() {
    let mut torn = 0;
    for seed in 0..200 {
        let (sim, disk) = disk(seed);
        let (journal, _) = open(&disk);
        let many = |count| (0..count).map(|_| (Timestamp::from_ms(1), POSITION, note("many"))).collect();
        journal.append_all(many(3)).expect("written");
        sim.fail_next(Operation::Sync, Fault::Crash);
        journal.append_all(many(5)).expect_err("the power went");
        drop(journal);
        sim.restart();
        let (journal, verified) = open(&disk);
        torn += u64::from(verified.torn > 0);
        assert!((3..=8).contains(&verified.entries), "seed {seed}: {verified:?}");
        journal.append(Timestamp::from_ms(3), POSITION, note("after")).expect("written");
        drop(journal);
        // What was durable before something else was written is never taken for torn.
        sim.damage(&dir_in(Path::new(DIR)).join(NAME), |bytes| bytes[40] = 0);
        let error = Journal::verify(disk.as_ref(), Path::new(DIR)).expect_err("damaged");
        assert!(matches!(error, JournalError::Damaged { seq: 1, .. }), "seed {seed}: {error}");
    }
    assert!(torn > 0, "no seed tore anything");
}
