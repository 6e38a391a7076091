//! Damage anywhere in one of three members' logs, and its repair from the other two, cut short anywhere:
//! afterwards the log is what it was, or what the leader has, and never a shorter one that looks whole.

use super::{
    repair::{NotRepaired, Others, Question, RepairResponse, RepairTimeouts, repair_within},
    transport::TransportError,
    type_config::{Member, encode_members},
};
use crate::{
    Kind, entry,
    fixtures::{DIR, append, create_member, durable, id, open_member, share, small},
    wal::{
        self, DurableState, Export, ExportedEntry, Incarnation, MemberLog, OpenError, RawEntry, RepairError,
        Repaired, Vote, VoteError, epoch_payload,
    },
};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_golden::assert_wording;
use holdfast_os::{Disk, Fault, SimDisk, SimRandom};
use holdfast_types::{Index, NodeId, Term};
use openraft::Membership;
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

const ROUNDS: u64 = 150;

fn open(disk: &SimDisk) -> MemberLog {
    open_member(disk, small()).expect("opens")
}

fn members() -> Bytes {
    let nodes: BTreeMap<NodeId, Member> = (1..=3).map(|number| (id(number), Member::default())).collect();
    let voters = BTreeSet::from([id(1), id(2), id(3)]);
    encode_members(&Membership::new(vec![voters], nodes).expect("all are members"))
}

/// Entries as a leader of this term makes them, decided on the end of this log.
fn random_entries(random: &SimRandom, log: &MemberLog, term: u64, count: u64) -> Vec<RawEntry> {
    let mut event = log.tail().event;
    let mut epoch = log.tail().epoch;
    let leader = id(2);
    let entry = |kind, payload| RawEntry { kind, term: Term::new(term), leader, payload };
    let made = (0..count).map(|_| match random.below(8) {
        0 => entry(Kind::Blank, Bytes::new()),
        1 => {
            epoch = epoch.plus(1);
            entry(Kind::Epoch, epoch_payload(leader, b"a test"))
        }
        _ => {
            let size = random.below(60) as usize;
            let events: Vec<Bytes> = (0..=random.below(2)).map(|_| Bytes::from(vec![b'x'; size])).collect();
            let payload = entry::proposal(event, epoch, &events);
            event = event.plus(events.len() as u64);
            entry(Kind::Proposal, payload)
        }
    });
    made.collect()
}

/// Every entry of a log, as it travels.
fn everything(log: &MemberLog) -> Vec<ExportedEntry> {
    let mut all = Vec::new();
    let mut head = crate::Head::NOTHING;
    while head.index < log.tail().index {
        match log.export(&head, log.tail().index, 4000).expect("reads") {
            Export::Entries(bytes) => {
                let mut bytes = Bytes::from(bytes);
                while !bytes.is_empty() {
                    let entry = ExportedEntry::take(&mut bytes).expect("whole");
                    head = entry.follows(&head).expect("follows");
                    all.push(entry);
                }
            }
            other => panic!("{other:?}"),
        }
    }
    all
}

/// The other two members.
struct TwoPeers {
    logs: BTreeMap<NodeId, Arc<MemberLog>>,
    leader: Option<NodeId>,
    /// Bytes of entries in one answer.
    piece: usize,
    /// Peers stop responding after this many requests.
    questions: Mutex<u64>,
}

impl Others for TwoPeers {
    fn ask(
        &self,
        to: NodeId,
        _member: &Member,
        question: &Question,
    ) -> BoxFuture<'static, Result<RepairResponse, TransportError>> {
        let mut left = self.questions.lock().expect("no panics");
        let log = self.logs[&to].clone();
        let answer = match (*left, question) {
            (0, _) => Err(TransportError::Unreachable("cut".into())),
            (_, Question::Lead) if self.leader == Some(to) => {
                Ok(RepairResponse::Leads(log.tail().to_bytes().to_vec()))
            }
            (_, Question::Lead) => Err(TransportError::Refused("it does not lead".into())),
            (_, Question::Entries { after, until }) => {
                let after = crate::Head::from_bytes(&after.clone().try_into().expect("a head"));
                Ok(match log.export(&after, *until, self.piece).expect("reads") {
                    Export::Entries(entries) => RepairResponse::Entries(entries),
                    Export::Differs => RepairResponse::Differs,
                    Export::Short => RepairResponse::Short,
                })
            }
        };
        *left -= u64::from(*left > 0);
        std::future::ready(answer).boxed()
    }

    fn report_status(&self, _how: &str) {}
}

const NO_WAIT: RepairTimeouts = RepairTimeouts { leader: Duration::ZERO, alone: Duration::ZERO };

fn repair(disk: &SimDisk, others: &dyn Others, waits: &RepairTimeouts) -> Result<Vec<Repaired>, NotRepaired> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(repair_within(&share(disk), Path::new(DIR), &small(), others, waits))
}

/// A life of one member, and the logs of the other two.
struct Fixture {
    disk: SimDisk,
    others: [Arc<MemberLog>; 2],
    /// What it had, all durable.
    had: Vec<ExportedEntry>,
    committed: Index,
    vote: Vote,
    /// How many incarnations of it the others have heard of.
    incarnations: Cell<u64>,
}

fn files(disk: &SimDisk) -> Vec<PathBuf> {
    let in_log = |path: &PathBuf| {
        let name = path.to_string_lossy();
        (name.ends_with(".seg") || name.ends_with(".zst"))
            && !name.contains("/quarantine/")
            && !name.contains("/repair/")
    };
    disk.files().into_iter().map(|(path, _)| path).filter(in_log).collect()
}

/// The leader of a life leads in this term, after whatever this member has.
const LEADS: u64 = 5;
/// The term in which this member has acknowledged what was never committed, if it had any.
const LOST: u64 = 2;
/// The terms of its last vote, by the seed.
const VOTES: [u64; 4] = [LOST, 3, LEADS, 7];

impl Fixture {
    fn new(seed: u64) -> Self {
        let random = SimRandom::new(seed);
        let disk = create_member(seed, id(1));
        let log = open(&disk);
        let others = [2, 3].map(|node| Arc::new(open(&create_member(seed + 1000, id(node)))));
        let first =
            RawEntry { kind: Kind::Membership, term: Term::new(1), leader: id(2), payload: members() };
        let all = |entries: Vec<RawEntry>| {
            append(&log, entries.clone());
            others.iter().for_each(|other| append(other, entries.clone()));
        };
        all(vec![first]);
        let mut committed = Index::new(1);
        for _ in 0..2 + random.below(25) {
            all(random_entries(&random, &log, 1, 1 + random.below(4)));
            if random.percent(60) {
                committed = log.tail().index;
                log.commit(committed).expect("durable");
            }
            if random.percent(20) {
                let _none_without_events =
                    log.save_snapshot(log.head().event, Box::new(|out| out.write_all(b"state")));
            }
        }
        // What was never committed: another leader has other entries there.
        if random.percent(30) {
            append(&log, random_entries(&random, &log, LOST, 1 + random.below(20)));
        }
        let beyond = random_entries(&random, &others[0], LEADS, 1 + random.below(20));
        others.iter().for_each(|other| append(other, beyond.clone()));
        let term = Term::new(VOTES[(seed % 4) as usize]);
        let vote = Vote { term, voted_for: Some(id(3)) };
        durable(|done| log.save_vote(vote, done));
        let had = everything(&log);
        if random.percent(50) {
            log.note_committed().expect("noted");
        }
        // A process that is killed, or one that stops cleanly.
        let disk = if random.percent(50) { disk.copy() } else { disk };
        drop(log);
        Self { disk, others, had, committed, vote, incarnations: Cell::new(0) }
    }

    fn peers(&self, leader: Option<u128>) -> TwoPeers {
        let logs = [id(2), id(3)].into_iter().zip(self.others.clone()).collect();
        TwoPeers { logs, leader: leader.map(id), piece: 700, questions: Mutex::new(u64::MAX) }
    }

    fn segments(&self) -> Vec<PathBuf> {
        files(&self.disk).into_iter().filter(|path| path.to_string_lossy().ends_with(".seg")).collect()
    }

    /// Flips one byte of a durable record; gives the file.
    fn damage(&self, random: &SimRandom) -> PathBuf {
        let files = files(&self.disk);
        let path = files[random.below(files.len() as u64) as usize].clone();
        let bytes = self.disk.read(&path).expect("reads");
        let used = bytes.iter().rposition(|byte| *byte != 0).expect("has content") + 1;
        let at = if random.percent(40) {
            used - 1 - random.below(used.min(200) as u64) as usize
        } else {
            random.below(used as u64) as usize
        };
        self.disk.damage(&path, |bytes| bytes[at] ^= 1 << random.below(8));
        if path.to_string_lossy().ends_with(".zst") {
            // Only a read finds it.
            if let Ok(log) = open_member(&self.disk, small()) {
                let found = log.export(&crate::Head::NOTHING, log.tail().index, usize::MAX);
                found.as_ref().err().into_iter().for_each(|error| log.note_damage(error));
            }
        }
        path
    }

    /// The log as it is now is whole: nothing that was promised is missing.
    fn assert_complete(&self, disk: &SimDisk, what: &str) {
        let log = open(disk);
        let has = everything(&log);
        let leads = everything(&self.others[0]);
        assert_eq!(has[..self.committed.get() as usize], self.had[..self.committed.get() as usize], "{what}");
        let is_own = has == self.had;
        let is_leaders = has == leads;
        assert!(
            is_own || is_leaders,
            "{what}: {} of {} entries, {} of the leader",
            has.len(),
            self.had.len(),
            leads.len()
        );
        self.assert_vote_and_incarnation(&log, is_leaders, what);
        drop(log);
        let report = wal::verify(disk, Path::new(DIR)).expect("verifies");
        assert!(report.is_good(), "{what}: {:?}", report.problems);
    }

    /// The repaired member keeps its vote, and peers do not mistake it for an older copy.
    fn assert_vote_and_incarnation(&self, log: &MemberLog, is_leaders: bool, what: &str) {
        if is_leaders && self.vote.term < Term::new(LEADS) {
            let vote = log.vote();
            assert_eq!(vote.term, Term::new(LEADS), "{what}: it follows that leader");
            assert!([Some(id(2)), Some(id(3))].contains(&vote.voted_for), "{what}: {vote:?}");
        } else {
            assert_eq!(log.vote(), self.vote, "{what}: the vote is as it was")
        }
        let incarnations = log.incarnations();
        let old = self.others[1].incarnations();
        let acknowledged = DurableState { vote: Term::new(LOST), entry: Index::new(self.had.len() as u64) };
        old.promised(id(1), acknowledged.max(DurableState { vote: self.vote.term, entry: Index::ZERO }));
        // Of each copy of the disk this is another life.
        self.incarnations.set(self.incarnations.get() + 1);
        let life = Incarnation { count: self.incarnations.get(), nonce: 1 };
        assert_eq!(old.admit(id(1), life, incarnations.began()), Ok(()), "{what}");
    }
}

fn is_damaged(disk: &SimDisk) -> bool {
    match open_member(disk, small()) {
        Ok(_) => false,
        Err(error) => {
            assert!(error.is_damage(), "{error}");
            true
        }
    }
}

#[test]
fn fm_cfg6_repair_restores_acked_entries_after_byte_flip() {
    let mut repaired = 0;
    let mut archived = 0;
    let mut proven = 0;
    for seed in 0..ROUNDS {
        let fixture = Fixture::new(seed);
        let random = SimRandom::new(seed ^ 0xdead);
        let path = fixture.damage(&random);
        let damaged = fixture.disk.read(&path).expect("reads");
        // Sealed or cut as a torn tail by the look itself, it would not be what was damaged.
        if !is_damaged(&fixture.disk.copy()) {
            continue;
        }
        let what = format!("seed {seed}, {}", path.display());
        let leader = if random.percent(70) { Some(2) } else { None };
        let peers = fixture.peers(leader);
        match repair(&fixture.disk, &peers, &NO_WAIT) {
            Ok(done) => {
                assert_eq!(done.len(), 1, "{what}");
                assert!(
                    done[0].kept.iter().any(|kept| fixture.disk.read(kept).expect("kept") == damaged),
                    "{what}"
                );
                fixture.assert_complete(&fixture.disk, &what);
                repaired += 1;
                archived += usize::from(path.to_string_lossy().ends_with(".zst"));
                proven += usize::from(leader.is_none());
            }
            // Without a leader the tail of the log is unknown.
            Err(NotRepaired::NoAnswer { .. }) if leader.is_none() => {
                assert!(is_damaged(&fixture.disk), "{what}: damaged as it was");
                let peers = fixture.peers(Some(3));
                repair(&fixture.disk, &peers, &NO_WAIT).expect("a leader is there now");
                fixture.assert_complete(&fixture.disk, &what);
            }
            Err(error) => panic!("{what}: {error:?}"),
        }
    }
    assert!(
        repaired > ROUNDS / 2 && archived > 5 && proven > 5,
        "{repaired}, {archived} archived, {proven} proven"
    );
}

/// A member repaired to a shorter log under a later leader is still accepted by peers to which it had acknowledged
/// more.
#[test]
fn fm_cfg6_member_shortened_by_repair_is_not_stale() {
    let mut shorter = 0;
    for seed in (0..1000).step_by(VOTES.len()) {
        let fixture = Fixture::new(seed);
        let had = Index::new(fixture.had.len() as u64);
        let end = fixture.others[0].tail().index;
        fixture.disk.damage(fixture.segments().last().expect("a segment"), |bytes| bytes[140] ^= 1);
        if had <= end || !is_damaged(&fixture.disk.copy()) {
            continue;
        }
        let what = format!("seed {seed}");
        assert_eq!(fixture.vote.term, Term::new(LOST), "{what}: with this vote it would have forgotten");
        let peers = fixture.peers(Some(3));
        repair(&fixture.disk, &peers, &NO_WAIT).expect("repaired");
        fixture.assert_complete(&fixture.disk, &what);
        assert_eq!(open(&fixture.disk).tail().index, end, "{what}");
        shorter += 1;
        if shorter == 3 {
            return;
        }
    }
    panic!("{shorter} of them had more than the leader");
}

/// Interrupted at any write, it leaves a log that does not open or one that is complete, and the repair resumes.
#[test]
fn fm_cfg6_interrupted_repair_is_marked_or_complete() {
    let mut cuts = 0;
    for seed in 0..10 {
        let fixture = Fixture::new(seed);
        let random = SimRandom::new(seed ^ 0xdead);
        fixture.damage(&random);
        if !is_damaged(&fixture.disk.copy()) {
            continue;
        }
        let peers = fixture.peers(Some(2));
        for operation in 1.. {
            let disk = fixture.disk.copy();
            disk.fail_in(operation, Fault::Crash);
            let _power_may_fail = repair(&disk, &peers, &NO_WAIT);
            let cut = !disk.is_powered();
            disk.clear_faults();
            disk.restart();
            let what = format!("seed {seed}, cut at {operation}");
            if is_damaged(&disk) {
                assert!(cut, "{what}");
                repair(&disk, &peers, &NO_WAIT).expect("goes on");
            }
            fixture.assert_complete(&disk, &what);
            if !cut {
                break;
            }
            cuts += 1;
        }
    }
    assert!(cuts > 200, "{cuts}");
}

/// The others go away in the middle: what was fetched is kept, and fetched no second time.
#[test]
fn fm_cfg6_repair_resumes_with_fetched_entries() {
    let fixture = Fixture::new(3);
    fixture.disk.damage(fixture.segments().last().expect("a segment"), |bytes| bytes[140] ^= 1);
    let mut request_count = 0;
    for allowed in 2.. {
        let peers = TwoPeers { piece: 1, ..fixture.peers(Some(2)) };
        *peers.questions.lock().expect("no panics") = allowed;
        let done = repair(&fixture.disk, &peers, &NO_WAIT);
        request_count += 1;
        match done {
            Ok(_) => break,
            Err(error) => assert!(matches!(error, NotRepaired::NoAnswer { .. }), "{error}"),
        }
        assert!(is_damaged(&fixture.disk), "not whole yet");
        assert!(request_count < 100, "it begins anew each time");
    }
    assert!(request_count > 3, "it took several runs: {request_count}");
    fixture.assert_complete(&fixture.disk, "after several runs");
}

#[test]
fn failed_repair_reports_reason_and_changes_nothing() {
    let fixture = Fixture::new(4);
    let other = Fixture::new(5);
    fixture.disk.damage(&files(&fixture.disk).pop().expect("a segment"), |bytes| bytes[130] ^= 1);
    // No peer is reachable.
    let peers = fixture.peers(Some(2));
    *peers.questions.lock().expect("no panics") = 0;
    let error = repair(&fixture.disk, &peers, &NO_WAIT).expect_err("no peer responds");
    assert!(matches!(&error, NotRepaired::NoAnswer { .. }) && error.to_string().contains("cut"), "{error}");
    // Another history than the one that was committed here.
    let peers = other.peers(Some(2));
    let error = repair(&fixture.disk, &peers, &NO_WAIT);
    assert!(matches!(error, Err(NotRepaired::Failed { .. } | NotRepaired::NoAnswer { .. })), "{error:?}");
    assert!(is_damaged(&fixture.disk));
    // A vote that cannot be read is a promise that is forgotten.
    let copy = fixture.disk.copy();
    let vote = Path::new(DIR).join("vote");
    let spoil = |bytes: &mut Vec<u8>, copy: usize| {
        let at = copy * bytes.len() / 2 + 20;
        bytes[at] ^= 1;
    };
    copy.damage(&vote, |bytes| (0..2).for_each(|copy| spoil(bytes, copy)));
    let peers = fixture.peers(Some(2));
    let refused = |disk: &SimDisk| match repair(disk, &peers, &NO_WAIT).expect_err("must not vote") {
        NotRepaired::Unread(RepairError::Open(OpenError::Vote(error))) => error,
        other => panic!("{other:?}"),
    };
    assert!(matches!(refused(&copy), VoteError::Damaged { .. }));
    assert!(is_damaged(&copy));
    // So is a missing one: every start ensures that it exists.
    let copy = fixture.disk.copy();
    copy.remove(&vote).expect("removes");
    assert!(matches!(refused(&copy), VoteError::Missing { .. }));
    assert!(is_damaged(&copy));
    // One copy of it is enough.
    fixture.disk.damage(&vote, |bytes| spoil(bytes, 0));
    // As it is, it can be.
    repair(&fixture.disk, &peers, &NO_WAIT).expect("repaired");
    fixture.assert_complete(&fixture.disk, "at last");
}

/// The other members, over a slow line, of whom none answers some of the questions.
struct Slow {
    peers: TwoPeers,
    requests: Mutex<u64>,
    silent: Range<u64>,
}

const SLOW: Duration = Duration::from_millis(100);

impl Others for Slow {
    fn ask(
        &self,
        to: NodeId,
        member: &Member,
        question: &Question,
    ) -> BoxFuture<'static, Result<RepairResponse, TransportError>> {
        let mut request_count = self.requests.lock().expect("no panics");
        *request_count += 1;
        if self.silent.contains(&*request_count) {
            return std::future::ready(Err(TransportError::Lost("cut".into()))).boxed();
        }
        let answer = self.peers.ask(to, member, question);
        async move {
            tokio::time::sleep(SLOW).await;
            answer.await
        }
        .boxed()
    }

    fn report_status(&self, _how: &str) {}
}

/// The wait for answers counts from the last one, not from the beginning.
#[test]
fn slow_mid_log_repair_survives_unanswered_request() {
    let fixture = Fixture::new(3);
    fixture.disk.damage(&fixture.segments()[0], |bytes| bytes[140] ^= 1);
    assert!(is_damaged(&fixture.disk.copy()));
    let peers = TwoPeers { piece: 1, ..fixture.peers(None) };
    let slow = Slow { peers, requests: Mutex::new(0), silent: 6..8 };
    let waits = RepairTimeouts { leader: Duration::ZERO, alone: SLOW * 5 };
    repair(&fixture.disk, &slow, &waits).expect("repaired");
    assert!(*slow.requests.lock().expect("no panics") > 8, "it went on after the silence");
    fixture.assert_complete(&fixture.disk, "after the silence");
}

/// A log without peers only reports the damage.
#[test]
fn log_without_peers_is_not_repaired() {
    let disk = create_member(1, id(1));
    let log = open(&disk);
    let alone = super::members::alone(id(1), Member::default());
    let entry = |kind, payload| RawEntry { kind, term: Term::new(1), leader: id(1), payload };
    append(&log, vec![entry(Kind::Membership, encode_members(&alone))]);
    append(&log, vec![entry(Kind::Blank, Bytes::new())]);
    log.close();
    drop(log);
    let path = files(&disk).pop().expect("a segment");
    let end = disk.read(&path).expect("reads").iter().rposition(|byte| *byte != 0).expect("has content");
    disk.damage(&path, |bytes| bytes[end] ^= 1);
    let before: Vec<_> = disk.files();
    let peers = TwoPeers { logs: BTreeMap::new(), leader: None, piece: 700, questions: Mutex::new(u64::MAX) };
    let error = repair(&disk, &peers, &NO_WAIT).expect_err("alone");
    let NotRepaired::Alone { what } = &error else { panic!("{error}") };
    assert_wording!("damage without peers", what);
    assert_eq!(disk.files(), before);
}
