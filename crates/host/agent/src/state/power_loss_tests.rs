//! The stored plan and reports on a disk that loses, tears and reorders writes that were not
//! synced, with thousands of simulated crashes.

use super::{
    journal::Journal,
    plan_store::{PlanStore, Refusal},
};
use crate::fixtures;
use holdfast_os::{Disk, Fault, Random, SimDisk, SimRandom, plan_store::Refused};
use holdfast_types::{
    Generation, InstanceId, Timestamp,
    plan::{Change, Reason, Transition},
    plan_lineage::Misfit,
};
use std::{collections::BTreeMap, path::Path, sync::Arc};

const DIR: &str = "/data";
const ROUNDS: u64 = 400;
const CRASHES: u64 = 12;

fn open_plans(disk: &SimDisk) -> PlanStore {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    PlanStore::open(disk, Path::new(DIR), fixtures::NODE, "test").expect("a crash never spoils the plan")
}

fn open_journal(disk: &SimDisk) -> Journal {
    Journal::open(Arc::new(disk.clone()), Path::new(DIR), Timestamp::ZERO)
        .expect("a crash never spoils the reports")
}

fn roll(rng: &SimRandom) -> u64 {
    rng.u128() as u64
}

/// A random disk failure, a few operations from now.
fn next_fault(rng: &SimRandom) -> (u64, Fault) {
    let fault = match roll(rng) % 4 {
        0 => Fault::NoSpace,
        1 => Fault::Io,
        _ => Fault::Crash,
    };
    (1 + roll(rng) % 24, fault)
}

#[test]
fn fm_a2_agent_plan_survives_power_loss_on_faulty_disk() {
    for seed in 0..ROUNDS {
        let disk = SimDisk::new(seed);
        let rng = SimRandom::new(seed ^ 0xA2);
        let mut acknowledged = Generation::ZERO;
        let mut offered = 0;
        for _ in 0..CRASHES {
            let mut plans = open_plans(&disk);
            let held = plans.stored_version().generation;
            assert!(held >= acknowledged, "seed {seed}: {acknowledged} was acknowledged, {held} is here");
            assert!(held.get() <= offered, "seed {seed}: {held} was never offered");
            if let Some(plan) = plans.current() {
                assert_eq!(**plan, sample(held.get()), "seed {seed}: the plan is whole");
            }
            let (after, fault) = next_fault(&rng);
            disk.fail_in(after, fault);
            for _ in 0..6 {
                offered += 1;
                match plans.accept(sample(offered)) {
                    Ok(_) => acknowledged = Generation::new(offered),
                    Err(Refusal::ByStore(Refused::Store(_))) => break,
                    Err(other) => panic!("seed {seed}: {other}"),
                }
                let older = plans.accept(sample(offered - 1));
                assert!(
                    matches!(older, Err(Refusal::ByStore(Refused::Misfit(Misfit::Older { .. }))))
                        || offered == 1,
                    "seed {seed}: {older:?}"
                );
            }
            drop(plans);
            disk.restart();
        }
    }
}

/// A plan whose content depends on its generation.
fn sample(generation: u64) -> holdfast_types::plan::NodePlan {
    let numbers: Vec<u128> = (0..u128::from(generation % 5)).collect();
    fixtures::plan(generation, &numbers)
}

#[test]
fn fm_a2_agent_reports_exactly_once_on_faulty_disk() {
    let ids = [InstanceId::from_u128(1), InstanceId::from_u128(2)];
    for seed in 0..ROUNDS {
        let disk = SimDisk::new(seed);
        let rng = SimRandom::new(seed ^ 0x0B);
        // The reports on the server: a sequence number is never used for two different reports.
        let mut server: BTreeMap<(InstanceId, u64), Transition> = BTreeMap::new();
        for _ in 0..CRASHES {
            let journal = open_journal(&disk);
            let (after, fault) = next_fault(&rng);
            disk.fail_in(after, fault);
            for step in 0..8 {
                let id = ids[(roll(&rng) % 2) as usize];
                let at = Timestamp::from_ms(roll(&rng) % 1_000_000);
                match roll(&rng) % 3 {
                    0 => journal.note(id, at, Change::Booting),
                    1 => journal.note(id, at, Change::Ready),
                    _ => journal.note_crash(id, at, Reason::Exited, format!("step {step}")),
                }
                if journal.store().is_err() {
                    break;
                }
                let sent = journal.unconfirmed();
                let mut accepted = BTreeMap::new();
                for report in sent {
                    let key = (report.instance, report.sequence);
                    let known = server.entry(key).or_insert_with(|| report.clone());
                    assert_eq!(*known, report, "seed {seed}: one number, two reports");
                    accepted.insert(report.instance, report.sequence);
                }
                // A response may be lost. Then the same reports are sent again.
                if roll(&rng).is_multiple_of(2) {
                    journal.confirm(&accepted);
                }
            }
            drop(journal);
            disk.restart();
        }
        let journal = open_journal(&disk);
        for id in ids {
            let newest = server.keys().filter(|(of, _)| *of == id).map(|(_, sequence)| *sequence).max();
            journal.note(id, Timestamp::ZERO, Change::Stopped);
            journal.store().expect("no fault is injected");
            let next = journal.unconfirmed().into_iter().rfind(|report| report.instance == id);
            let next = next.expect("it was noted").sequence;
            assert!(newest.is_none_or(|newest| next > newest), "seed {seed}: numbers go on");
        }
    }
}
