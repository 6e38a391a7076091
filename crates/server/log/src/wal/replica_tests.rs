//! A member's log on a disk that loses power, against a model: whatever was done in whatever order,
//! what was acknowledged is there, and what was committed is never anything else.

use super::{appender::Wal, replica::RawEntry};
use crate::{
    Kind, entry,
    fixtures::{DIR, create_member, id, share, small},
};
use bytes::Bytes;
use holdfast_os::{Fault, Random as _, SimDisk, SimRandom};
use holdfast_types::{EventId, Index, Term};
use std::path::Path;

const ROUNDS: u64 = 4000;

/// What must be there.
#[derive(Default)]
struct Model {
    /// Entries that were acknowledged as durable, the first one's index being 1.
    durable: Vec<RawEntry>,
    /// Entries of the last append, if power failed under it: each may be there or not.
    maybe_durable: Vec<RawEntry>,
    /// So many of them are committed, and were seen so.
    committed: usize,
    events: Vec<Bytes>,
}

fn open(disk: &SimDisk) -> Wal {
    Wal::open(share(disk), Path::new(DIR), small()).expect("opens").0
}

fn random_entry(random: &SimRandom, wal: &Wal, term: Term) -> RawEntry {
    let number = random.u128();
    let leader = id(u128::from(term.get() % 3));
    let events: Vec<Bytes> =
        (0..=number % 3).map(|nth| Bytes::from(format!("event {nth} of {number:x}"))).collect();
    let tail = wal.tail();
    let (kind, payload) = match number >> 64 & 7 {
        0 => (Kind::Blank, Bytes::new()),
        1 => (Kind::Epoch, super::replica::epoch_payload(leader, b"a test")),
        // Decided on a head that is not the head: void.
        2 => (Kind::Proposal, entry::proposal(tail.event.next(), tail.epoch, &events)),
        3 => (Kind::Proposal, entry::proposal(tail.event, tail.epoch.plus(1), &events)),
        _ => (Kind::Proposal, entry::proposal(tail.event, tail.epoch, &events)),
    };
    RawEntry { kind, term, leader, payload }
}

/// One thing that may happen to a member's log. Power may fail in it.
fn step(random: &SimRandom, wal: &mut Wal, model: &mut Model, term: &mut Term) {
    let draw = random.u128();
    match draw % 8 {
        0..=3 => {
            *term = term.plus((draw >> 8 & 7 == 0).into());
            let entries = vec![random_entry(random, wal, *term)];
            wal.store.cache_for_replication(&entries);
            model.maybe_durable.clone_from(&entries);
            if wal.append(&entries).is_ok() {
                model.durable.append(&mut model.maybe_durable);
            }
        }
        4 | 5 => {
            let waiting = model.durable.len() - model.committed;
            let more = (draw >> 8) as usize % (waiting + 1);
            if model.committed + more > 0 {
                let index = Index::new((model.committed + more) as u64);
                let committed = wal.store.commit(index).expect("it is durable");
                model.committed += more;
                // Power may fail under a read as well.
                let Ok(shown) = wal.read(EventId::ZERO, 10_000) else { return };
                assert_eq!(committed.head.event, shown.last().map_or(EventId::ZERO, |last| last.id));
                model.events = shown.into_iter().map(|record| record.bytes).collect();
            }
        }
        6 => {
            let keep = model.committed + (draw >> 8) as usize % (model.durable.len() - model.committed + 1);
            let last = Index::new(keep as u64);
            wal.store.take_back(last);
            // Power may fail before or after: what is cut may be there or not, what is kept must be.
            model.maybe_durable = model.durable.split_off(keep);
            if wal.cut_suffix(last).is_ok() {
                model.maybe_durable.clear();
            }
        }
        _ => {
            let _power_may_fail = wal.store.note_committed();
        }
    }
}

fn check(wal: &Wal, model: &mut Model) {
    let found = wal.store.entries(Index::new(1), Index::new(u64::MAX), usize::MAX).unwrap_or_default();
    let found: Vec<RawEntry> = found.into_iter().map(|(_, entry)| entry).collect();
    let all: Vec<RawEntry> = model.durable.iter().chain(&model.maybe_durable).cloned().collect();
    assert!(found.len() >= model.durable.len(), "what was acknowledged is there");
    assert_eq!(found[..], all[..found.len()], "and is what it was");
    let head = wal.store.head();
    assert!(head.index.get() <= model.committed as u64, "what is noted as committed never runs ahead");
    model.durable = found;
    model.maybe_durable.clear();
    if model.committed > 0 {
        wal.store.commit(Index::new(model.committed as u64)).expect("it is durable");
    }
    let shown = wal.read(EventId::ZERO, 10_000).expect("reads");
    let shown: Vec<Bytes> = shown.into_iter().map(|record| record.bytes).collect();
    assert_eq!(shown[..model.events.len()], model.events, "what was read is the same for ever");
    model.events = shown;
}

#[test]
fn acked_and_committed_entries_survive_power_cuts() {
    let mut cuts = 0;
    let mut void = 0;
    for seed in 0..ROUNDS {
        let disk = create_member(seed, id(1));
        let random = SimRandom::new(seed);
        let mut model = Model::default();
        let mut term = Term::new(1);
        for _life in 0..3 {
            let mut wal = open(&disk);
            check(&wal, &mut model);
            if !random.u128().is_multiple_of(3) {
                disk.fail_in(1 + (random.u128() % 60) as u64, Fault::Crash);
            }
            for _ in 0..40 {
                step(&random, &mut wal, &mut model, &mut term);
                if !disk.is_powered() {
                    cuts += 1;
                    break;
                }
            }
            if random.u128().is_multiple_of(2) {
                // An orderly stop notes the end, and a cut in the next life must note another.
                let _power_may_have_failed = wal.close();
            }
            disk.clear_faults();
            disk.restart();
        }
        let wal = open(&disk);
        check(&wal, &mut model);
        let tail = wal.tail();
        void += model.durable.len() - tail.event.get().min(model.durable.len() as u64) as usize;
        let report = super::verify(&disk, Path::new(DIR)).expect("verifies");
        assert!(report.is_good(), "seed {seed}: {:?}", report.problems);
    }
    assert!(cuts > ROUNDS, "power failed {cuts} times");
    assert!(void > 0, "some proposals were void");
}

/// Found by the fuzz target `log_reader`.
#[test]
fn rejects_empty_event_entry_before_write() {
    let term = Term::new(1);
    let leader = id(1);
    let checked = |kind, payload: Bytes| super::replica::check(&RawEntry { kind, term, leader, payload });
    for (kind, head) in [(Kind::Batch, 0), (Kind::Proposal, entry::PROPOSAL)] {
        assert_eq!(checked(kind, vec![0; head].into()), Err("it has no event".to_owned()), "{kind:?}");
        assert_eq!(checked(kind, [vec![0; head], vec![1, 0, 0, 0, 7]].concat().into()), Ok(()), "{kind:?}");
    }
}
