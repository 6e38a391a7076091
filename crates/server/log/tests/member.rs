//! A member's log and a single-member cluster on a failing disk.

#![allow(
    clippy::disallowed_methods,
    reason = "real threads over a simulated disk: a test waits for them in real time"
)]

use crate::fixtures::{
    CLUSTER, DIR, FatalErrors, create, create_member, id, open_alone, open_leader, open_wal, share, verify,
    wait_for_authority, wait_until,
};
use bytes::Bytes;
use holdfast_log::{
    AppendError, Batch, Kind, Log,
    cluster::{Failover, Member, Options as ClusterOptions, Promotion},
    wal::{
        self, DurableState, Incarnation, LogStopped, MemberLog, Mistake, NewCluster, OnDurable, Options,
        RawEntry, Vote, epoch_payload,
    },
};
use holdfast_os::{Disk, Fault, Operation, SimClock, SimDisk, ThreadSpawner};
use holdfast_types::{DurationMs, Epoch, EventId, Index, NodeId, Term, Timestamp};
use std::{
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(10);
const NEW_CLUSTER: NewCluster<'static> =
    NewCluster { cluster: "another", node: id(7), members: b"the seventh", why: b"it burns" };

fn small() -> Options {
    Options { segment_bytes: 2048, reserve_bytes: 1024, recent_bytes: 300, ..Options::default() }
}

fn cluster_options() -> ClusterOptions {
    ClusterOptions { wal: small(), ..ClusterOptions::default() }
}

fn try_member(disk: &SimDisk) -> Result<(MemberLog, FatalErrors), String> {
    let errors = FatalErrors::default();
    let founding = Bytes::from_static(b"the founder");
    let fatal = errors.handler();
    let opened = MemberLog::open(share(disk), Path::new(DIR), small(), founding, 7, &ThreadSpawner, fatal);
    opened.map(|(log, _)| (log, errors)).map_err(|error| format!("{error:?}"))
}

fn member(disk: &SimDisk) -> (MemberLog, FatalErrors) {
    try_member(disk).expect("opens")
}

/// A member whose only entry opens the first epoch.
fn member_with_epoch() -> (SimDisk, MemberLog, FatalErrors) {
    let disk = create_member(1, id(1));
    let (log, errors) = member(&disk);
    append(&log, vec![opening(id(1))]);
    (disk, log, errors)
}

/// Starts a write and waits until it is durable or has failed.
#[track_caller]
pub fn durable(start: impl FnOnce(OnDurable)) -> Result<(), LogStopped> {
    let (sender, receiver) = mpsc::sync_channel(1);
    start(Box::new(move |result| {
        let _gone = sender.send(result);
    }));
    receiver.recv_timeout(TIMEOUT).expect("the write completes")
}

#[track_caller]
fn append(log: &MemberLog, entries: Vec<RawEntry>) {
    durable(|done| log.append(entries, done).expect("valid entries")).expect("appends");
}

/// Saves a vote for node 2.
#[track_caller]
fn save_vote(log: &MemberLog, term: u64) -> Vote {
    let vote = Vote { term: Term::new(term), voted_for: Some(id(2)) };
    durable(|done| log.save_vote(vote, done)).expect("saves");
    vote
}

fn entry(kind: Kind, payload: impl Into<Bytes>) -> RawEntry {
    RawEntry { kind, term: Term::new(1), leader: id(1), payload: payload.into() }
}

fn opening(leader: NodeId) -> RawEntry {
    RawEntry { leader, ..entry(Kind::Epoch, epoch_payload(leader, b"first")) }
}

fn assert_finishes(what: &str, act: impl FnOnce() + Send + 'static) {
    let (sender, receiver) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        act();
        let _gone = sender.send(());
    });
    assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(()), "{what} does not end");
}

/// The log of one machine with events, archived ones too, and a snapshot at its end.
fn standalone_log(seed: u64) -> (SimDisk, EventId) {
    let disk = create(seed);
    let mut wal = open_wal(&disk, small());
    for number in 0..40 {
        let event = Bytes::from(format!("event {number} {}", "x".repeat(100)));
        wal.append(&[RawEntry::batch(Term::new(1), id(1), &[event])]).expect("appends");
        wal.commit();
        if number == 20 || number == 39 {
            let at = wal.head().event;
            wal.save_snapshot(at, Box::new(|out| out.write_all(b"folded"))).expect("saves");
        }
    }
    let event = wal.head().event;
    wal.close().expect("closes");
    (disk, event)
}

/// All of a standalone log stays committed wherever its first start as a member crashes, and the cluster is
/// bootstrapped only once.
#[test]
fn standalone_to_member_conversion_is_atomic() {
    let mut cuts = 0;
    for operation in 1.. {
        let (disk, event) = standalone_log(operation);
        disk.fail_in(operation, Fault::Crash);
        drop(try_member(&disk));
        let cut = !disk.is_powered();
        disk.clear_faults();
        disk.restart();
        let (log, _) = member(&disk);
        assert_eq!(log.head().event, event, "cut at operation {operation}: all of it is committed");
        let snapshot = log.load_snapshot().expect("loads").expect("there is one").0;
        assert!(snapshot <= log.head().event);
        let (index, .., members) = log.members().expect("founded");
        assert_eq!((index, &members[..]), (log.tail().index, &b"the founder"[..]));
        assert_eq!(log.tail().index.get(), 42, "founded once");
        assert_eq!(log.read(EventId::ZERO, 1000).expect("reads").len(), 40);
        if !cut {
            break;
        }
        cuts += 1;
    }
    assert!(cuts > 20, "{cuts}");
}

#[test]
fn corrupt_commit_index_never_leaves_snapshot_ahead() {
    for lost in [false, true] {
        let (disk, event) = standalone_log(1);
        drop(member(&disk));
        let note = Path::new(DIR).join("committed");
        if lost {
            disk.remove(&note).expect("removes")
        } else {
            disk.damage(&note, |bytes| bytes[20] ^= 1)
        }
        let (log, _) = member(&disk);
        assert_eq!(log.head().event, event, "a snapshot proves the commit");
        assert_eq!(log.load_snapshot().expect("loads").expect("there is one").0, event);
        // Consensus commits the entries after the snapshot again.
        assert_eq!(log.commit(log.tail().index).expect("durable").head, log.tail());
        assert_eq!(&log.members().expect("found again").3[..], b"the founder");
    }
}

#[test]
fn commit_index_and_membership_are_persisted_at_once() {
    for operation in 1..12 {
        let disk = create_member(operation, id(1));
        let (log, _) = member(&disk);
        let members = |text: &'static str| entry(Kind::Membership, text.as_bytes());
        append(&log, vec![opening(id(1)), members("old"), members("new")]);
        log.commit(Index::new(2)).expect("durable");
        log.note_committed().expect("noted");
        log.commit(Index::new(3)).expect("durable");
        disk.fail_in(operation, Fault::Crash);
        let _power_may_fail = log.note_committed();
        drop(log);
        disk.clear_faults();
        disk.restart();
        let (log, _) = member(&disk);
        let (index, .., found) = log.members().expect("noted");
        let expected: &[u8] = if log.head().index.get() == 3 { b"new" } else { b"old" };
        assert_eq!((index, &found[..]), (log.head().index, expected), "cut at operation {operation}");
    }
}

#[test]
fn unchanged_state_is_not_persisted_again() {
    let (disk, log, _) = member_with_epoch();
    log.commit(Index::new(1)).expect("durable");
    log.note_committed().expect("noted");
    let operations = disk.operations();
    log.note_committed().expect("noted");
    assert_eq!(disk.operations(), operations);
}

#[test]
fn fm_cfg6_votes_incarnations_and_fences_need_no_space() {
    let (disk, log, errors) = member_with_epoch();
    // Not even the reserve is needed, which entries may use up.
    disk.set_capacity(Some(0));
    for term in 7..12 {
        save_vote(&log, term);
    }
    assert!(!log.is_short_of_space());
    let incarnation = Incarnation { count: 1, nonce: 1 };
    assert_eq!(
        log.incarnations().admit(id(2), incarnation, DurableState::default()),
        Ok(()),
        "a peer restarts"
    );
    assert_eq!(log.fence().expect("fenced"), Epoch::ZERO);
    let own = log.incarnations().own();
    log.close();
    drop(log);
    disk.restart();
    let (log, _) = member(&disk);
    assert_eq!(log.vote(), Vote { term: Term::new(11), voted_for: Some(id(2)) });
    assert_eq!((log.fenced(), log.incarnations().own().count), (Some(Epoch::ZERO), own.count + 1));
    assert_eq!(log.incarnations().earlier_admission(id(2), incarnation), Some(Ok(())));
    assert_eq!(errors.count(), 0, "a full disk is not fatal");
}

/// On a copy-on-write file system even a vote needs space, and waits for it as entries do.
#[test]
fn a_vote_that_finds_no_space_waits_for_it() {
    let (disk, log, errors) = member_with_epoch();
    (0..3).for_each(|_| disk.fail_next(Operation::Write, Fault::NoSpace));
    let vote = save_vote(&log, 7);
    assert_eq!((errors.count(), disk.faulted()), (0, 3));
    log.close();
    drop(log);
    disk.restart();
    assert_eq!(member(&disk).0.vote(), vote);
}

#[test]
fn uncommitted_entries_are_truncated_on_full_disk() {
    let disk = create_member(1, id(1));
    let (log, errors) = member(&disk);
    append(&log, vec![opening(id(1)), entry(Kind::Blank, ""), entry(Kind::Blank, "")]);
    disk.set_capacity(Some(disk.used()));
    durable(|done| log.cut(Index::new(1), done)).expect("it uses the reserved space");
    assert_eq!((log.tail().index, errors.count()), (Index::new(1), 0));
}

#[test]
fn standalone_to_member_conversion_works_on_full_disk() {
    let (disk, event) = standalone_log(1);
    let options = Options { reserve_bytes: 64 << 10, ..small() };
    let mut wal = open_wal(&disk, options);
    wal.append(&[entry(Kind::Blank, "")]).expect("appends");
    drop(wal);
    disk.set_capacity(Some(disk.used()));
    assert_eq!(member(&disk).0.head().event, event, "it uses the reserved space");
}

#[test]
fn disk_failure_during_space_probe_stops_log() {
    let (disk, log, errors) = member_with_epoch();
    disk.set_capacity(Some(disk.used()));
    append(&log, vec![entry(Kind::Blank, ""); 8]);
    wait_until("the reserve to run short", || log.is_short_of_space());
    disk.fail_next(Operation::Allocate, Fault::Io);
    wait_until("the log to stop", || errors.count() == 1);
    let refused = durable(|done| log.append(vec![entry(Kind::Blank, "")], done).expect("a valid entry"));
    assert_eq!(refused, Err(LogStopped));
}

/// Appends until the next segment finds no space. The last entry still fits into the reserve.
fn fail_rotation(disk: &SimDisk, log: &MemberLog) {
    disk.fail_next(Operation::Create, Fault::NoSpace);
    while disk.faulted() == 0 {
        append(log, vec![entry(Kind::Blank, "")]);
    }
}

/// Found by the simulator: the leader refused writes forever.
#[test]
fn new_segment_ends_space_shortage() {
    let (disk, log, _) = member_with_epoch();
    fail_rotation(&disk, &log);
    append(&log, vec![entry(Kind::Blank, "")]);
    assert!(!log.is_short_of_space());
}

#[test]
fn intact_reserve_ends_space_shortage() {
    let disk = create_member(1, id(1));
    // An earlier start has left more than the reserve, so there is nothing to allocate.
    let options = Options { reserve_bytes: 64 << 10, ..small() };
    let mut wal = open_wal(&disk, options);
    wal.append(&[opening(id(1))]).expect("appends");
    drop(wal);
    let (log, _) = member(&disk);
    fail_rotation(&disk, &log);
    wait_until("the shortage to end", || !log.is_short_of_space());
}

/// Found by the simulator: the former primary had the new leader's epoch entry, but did not know that it was
/// committed.
#[test]
fn manual_failover_deposed_primary_does_not_campaign() {
    let disk = create(1);
    let start = || open_alone(&disk, ClusterOptions { failover: Failover::Operator, ..cluster_options() }).0;
    for _ in 0..2 {
        let log = start();
        wait_for_authority(&log);
        log.close();
    }
    let (log, _) = member(&disk);
    let term = save_vote(&log, 9).term;
    append(&log, vec![RawEntry { term, ..opening(id(2)) }]);
    log.close();
    let silent = start();
    // Wait ten election timeouts.
    std::thread::sleep(10 * ClusterOptions::default().election.1);
    assert_eq!(silent.status().term, term);
    assert_eq!(silent.status().leader, None);
    // An operator can still promote it.
    let promoted = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let promoted = promoted.block_on(silent.promote(b"it is gone"));
    assert!(matches!(promoted, Promotion::Succeeded(_)), "{promoted:?}");
    silent.close();
}

/// Found by the simulator: the leader's clock alone set the time until the next health check.
#[test]
fn one_clock_cannot_set_time_after_adding_a_voter() {
    let disk = create(1);
    let noon = Timestamp::from_ms(1_800_000_000_000);
    let second = DurationMs::from_secs(1);
    let clock = Arc::new(SimClock::new(noon));
    let (log, _) = open_alone(&disk, ClusterOptions { clock: clock.clone(), ..cluster_options() });
    wait_for_authority(&log);
    let time = || log.clocks().and_then(|clocks| clocks.time);
    assert_eq!(time(), Some(noon));

    // The new member never responds: the changes take effect but time out, and its clock stays unknown.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let timeout = Duration::from_millis(10);
    wait_until("a second voter", || {
        let _timed_out = runtime.block_on(log.add_learner(id(2), Member::default(), timeout));
        let _timed_out = runtime.block_on(log.set_voters([id(1), id(2)].into(), timeout));
        log.status().voters.len() == 2
    });
    clock.set(noon.plus(DurationMs::from_secs(3600)));
    clock.advance(second);
    assert_eq!(time(), Some(noon.plus(second)));
}

#[test]
fn a_stop_ends_while_the_writer_waits_for_space() {
    let disk = create(1);
    let (log, errors) = open_leader(&disk, small());
    disk.set_capacity(Some(disk.used()));
    let large = Batch::new(vec![Bytes::from(vec![b'x'; 1500])]);
    let waiting = log.append(EventId::ZERO, large);
    wait_until("the writer to wait for space", || {
        log.append(EventId::ZERO, Batch::new(vec!["more".into()])).wait() == Err(AppendError::NoSpace)
    });
    let closing = log.clone();
    assert_finishes("closing", move || closing.close());
    assert_eq!(waiting.wait(), Err(AppendError::Unknown));
    assert_eq!(errors.count(), 0, "an orderly stop");
}

/// Consensus blocks on the vote, but must still shut down.
#[test]
fn a_stop_ends_while_a_vote_waits_for_space() {
    let disk = create(1);
    open_alone(&disk, cluster_options()).0.close();
    disk.set_capacity(Some(disk.used() - 200));
    let (log, errors) = open_alone(&disk, cluster_options());
    assert_finishes("closing", move || log.close());
    assert_eq!(errors.count(), 0, "an orderly stop");
}

#[test]
fn a_founder_opens_an_epoch_of_its_own() {
    let disk = create(1);
    for starts in 1..4 {
        let (log, _) = open_leader(&disk, small());
        let held = log.authority().borrow().expect("held");
        assert_eq!(held.epoch, Epoch::new(1 + starts), "epoch 1 was opened when the log was created");
        assert!(held.term > Term::new(1), "a term is never reused");
        log.close();
    }
}

#[test]
fn fm_cfg8_joiner_restarted_before_sync_does_not_bootstrap() {
    for fed in 0..3 {
        let disk = create_member(1, id(2));
        let (log, _) = member(&disk);
        for _ in 0..fed {
            append(&log, vec![opening(id(1))]);
        }
        log.commit(Index::new(fed)).expect("durable");
        log.close();
        drop(log);
        let (log, _) = open_alone(&disk, cluster_options());
        assert!(log.status().voters.is_empty(), "fed {fed} entries");
        assert_eq!(log.head().index, Index::new(fed));
        assert!(log.authority().borrow().is_none());
    }
}

/// Wherever it is interrupted, a recovery either leaves the old log untouched or can be completed.
#[test]
fn fm_p2_recovery_is_atomic() {
    let mut cuts = 0;
    let mut old = 0;
    for operation in 1.. {
        let (disk, event) = standalone_log(operation);
        let (log, _) = member(&disk);
        append(&log, vec![entry(Kind::Blank, "")]);
        log.close();
        drop(log);
        let again = || wal::recover(&share(&disk), Path::new(DIR), &NEW_CLUSTER);
        disk.fail_in(operation, Fault::Crash);
        let _power_may_fail = again();
        let cut = !disk.is_powered();
        disk.clear_faults();
        disk.restart();
        let before = wal::position(&share(&disk), Path::new(DIR)).expect("reads");
        if before.cluster == CLUSTER {
            assert_eq!((before.node, before.tail.index.get()), (id(1), 43), "cut at {operation}: untouched");
            old += 1;
        }
        if operation % 2 == 0 || before.cluster == CLUSTER {
            again().expect("repeated");
        }
        // Otherwise startup completes the recovery.
        let (log, _) = member(&disk);
        assert_eq!(
            (log.node(), log.head(), log.head().event),
            (id(7), log.tail(), event),
            "cut at {operation}"
        );
        assert_eq!((log.head().index.get(), log.head().epoch.get()), (45, 2));
        let (index, .., members) = log.members().expect("founded");
        assert_eq!((index.get(), &members[..]), (44, &b"the seventh"[..]));
        assert!(log.vote().term >= log.head().term, "the next leader is elected in a later term");
        assert_eq!(log.read(EventId::ZERO, 1000).expect("reads").len(), 40);
        drop(log);
        let report = verify(&disk);
        assert!(report.is_good(), "{:?}", report.problems);
        if !cut {
            break;
        }
        cuts += 1;
    }
    assert!(cuts > 20 && old > 5, "{cuts} cuts, {old} of them before it began");
}

/// A killed process leaves entries that are readable but not durable. A recovery must sync them before it
/// counts them.
#[test]
fn recovery_counts_only_durable_entries() {
    for operation in 1..60 {
        let (disk, _) = standalone_log(operation);
        drop(member(&disk).0);
        let careless = Options { mistake: Some(Mistake::AnswerBeforeSync), ..small() };
        let mut wal = open_wal(&disk, careless);
        wal.append(&[entry(Kind::Blank, ""), entry(Kind::Blank, "")]).expect("written, not synced");
        disk.kill();
        drop(wal);
        disk.fail_in(operation, Fault::Crash);
        let _power_may_fail = wal::recover(&share(&disk), Path::new(DIR), &NEW_CLUSTER);
        disk.clear_faults();
        disk.restart();
        wal::recover(&share(&disk), Path::new(DIR), &NEW_CLUSTER).expect("resumes or starts");
        let (log, _) = member(&disk);
        let (index, .., members) = log.members().expect("founded");
        assert_eq!(&members[..], b"the seventh", "cut at {operation}");
        assert_eq!(index.next(), log.tail().index, "cut at {operation}: the members, then the epoch");
        drop(log);
        let report = verify(&disk);
        assert!(report.is_good(), "cut at {operation}: {:?}", report.problems);
    }
}

#[test]
fn fence_survives_epochs_of_already_known_elections() {
    let (disk, log, _) = member_with_epoch();
    log.commit(Index::new(1)).expect("durable");
    // The member voted in term 2 and has that term's epoch entry, but does not know yet that it is committed.
    save_vote(&log, 2);
    append(&log, vec![RawEntry { term: Term::new(2), ..opening(id(2)) }]);
    assert_eq!(log.fence().expect("fenced"), Epoch::new(1));
    log.commit(Index::new(2)).expect("durable");
    let epoch = log.head().epoch;
    let ends = |opener, term| (opener, Term::new(term));
    for (opener, term) in [ends(id(2), 2), ends(id(1), 3)] {
        assert!(!log.fence_ends_with(epoch, opener, term), "{opener} in term {term}");
    }
    assert!(log.fence_ends_with(epoch, id(2), Term::new(3)));
    drop(log);
    disk.restart();
    let (log, _) = member(&disk);
    assert_eq!(log.fenced(), Some(Epoch::new(1)));
    assert!(!log.fence_ends_with(epoch, id(2), Term::new(2)));
    log.lift_fence().expect("lifted");
    drop(log);
    disk.restart();
    assert_eq!(member(&disk).0.fenced(), None);
}

#[test]
fn rejected_directory_cannot_restart() {
    let (disk, _) = standalone_log(1);
    let (log, errors) = member(&disk);
    let incarnation = log.incarnations().own().count;
    log.refused("node 1 was started from an older copy of its directory");
    assert_eq!(errors.count(), 1, "the process ends");
    drop(log);
    disk.restart();
    for _ in 0..2 {
        let why = try_member(&disk).expect_err("refused");
        assert!(why.contains("older copy"), "{why}");
    }
    // The old cluster's rejection does not apply to a recovered cluster.
    wal::recover(&share(&disk), Path::new(DIR), &NEW_CLUSTER).expect("recovers");
    assert_eq!(member(&disk).0.incarnations().own().count, incarnation + 1, "no start was counted meanwhile");
}

#[test]
fn concurrent_rejections_mark_directory_before_exit() {
    for seed in 0..500 {
        let (disk, _) = standalone_log(seed);
        let (log, _) = member(&disk);
        let together = std::sync::Barrier::new(4);
        let refuse = || {
            together.wait();
            log.refused("it runs twice");
            assert!(disk.read(&Path::new(DIR).join("refused")).is_ok(), "seed {seed}");
        };
        std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(refuse))));
    }
}

#[test]
fn truncated_entries_are_saved_first_and_oldest_kept() {
    let (disk, log, _) = member_with_epoch();
    let batch = || RawEntry::batch(Term::new(1), id(1), &["event".into()]);
    let cut = || durable(|done| log.cut(Index::new(1), done)).expect("truncates");
    append(&log, vec![entry(Kind::Blank, "")]);
    cut();
    assert!(log.aside().is_empty(), "blank entries are not saved");
    for number in 0..holdfast_log::TRUNCATED_ENTRY_FILES_MAX + 3 {
        // Enough entries to span several segments.
        append(&log, (0..30).map(|_| batch()).collect());
        cut();
        assert_eq!(log.aside().len(), (number + 1).min(holdfast_log::TRUNCATED_ENTRY_FILES_MAX));
    }
    let kept = log.aside();
    drop(log);
    assert_eq!(wal::aside(&disk, Path::new(DIR)).expect("lists"), kept);
    for aside in [&kept[0], &kept[holdfast_log::TRUNCATED_ENTRY_FILES_MAX - 1]] {
        assert_eq!((aside.first, aside.last), (Index::new(2), Index::new(31)));
        let content = disk.read(&aside.path).expect("reads");
        assert_eq!(content.windows(5).filter(|text| text == b"event").count(), 30);
    }
    assert_eq!(member(&disk).0.aside(), kept, "known after a restart");
}
