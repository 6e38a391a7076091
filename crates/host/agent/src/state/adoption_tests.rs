//! An agent that changes to another log: which plans it accepts, and what it reports to that log.

use super::{
    journal::Journal,
    plan_store::{OpenError, PlanStore, Refusal},
};
use crate::fixtures;
use holdfast_os::{Fault, Random, SimDisk, SimRandom, plan_store::Refused};
use holdfast_types::{
    EventId, Generation, InstanceId, Timestamp,
    plan::{Change, NodePlan},
    plan_lineage::{Adoption, Misfit},
};
use std::{collections::BTreeMap, path::Path, sync::Arc};

const DIR: &str = "/data";
const ID: InstanceId = InstanceId::from_u128(1);
const OTHER: InstanceId = InstanceId::from_u128(2);
const NOW: Timestamp = Timestamp::from_ms(1_000_000);

fn open(disk: &SimDisk) -> Result<PlanStore, OpenError> {
    PlanStore::open(Arc::new(disk.clone()), Path::new(DIR), fixtures::NODE, "test")
}

fn open_journal(disk: &SimDisk) -> Journal {
    Journal::open(Arc::new(disk.clone()), Path::new(DIR), NOW).expect("it opens")
}

/// A plan of another log that has adopted the node's plans up to a generation.
fn adopting(generation: u64, upto: u64) -> NodePlan {
    let of = BTreeMap::from([("test".to_owned(), Generation::new(upto))]);
    let adoption = Adoption { event: EventId::new(3), since: Generation::new(upto + 1), of };
    NodePlan { cluster: "new".into(), adoption: Some(adoption), ..fixtures::plan(generation, &[1]) }
}

#[test]
fn follows_new_log_after_it_adopts_current_plan() {
    let disk = SimDisk::new(1);
    let mut plans = open(&disk).expect("an empty disk");
    plans.accept(fixtures::plan(5, &[1, 2])).expect("the first plan");
    let foreign = NodePlan { cluster: "new".into(), ..fixtures::plan(900, &[]) };
    for refused in [foreign, adopting(6, 4)] {
        let refusal = plans.accept(refused).expect_err("not adopted");
        assert!(matches!(refusal, Refusal::ByStore(Refused::Misfit(Misfit::OtherLog { .. }))), "{refusal}");
    }
    assert_eq!(open(&disk).expect("a good disk").stored_version().generation, Generation::new(5));
    plans.accept(adopting(6, 5)).expect("adopted");
    let mut plans = open(&disk).expect("it is the plan of this node");
    assert_eq!(plans.stored_version(), adopting(6, 5).name(), "after a restart too");
    let back = plans.accept(fixtures::plan(900, &[1])).expect_err("never back");
    assert!(matches!(back, Refusal::ByStore(Refused::Misfit(Misfit::OtherLog { .. }))), "{back}");
    plans.accept(adopting(7, 5)).expect("it goes on");
}

#[test]
fn agent_without_plan_awaits_enrolling_log_or_successor() {
    let disk = SimDisk::new(1);
    let mut plans = open(&disk).expect("an empty disk");
    assert_eq!(
        (plans.stored_version().cluster.as_str(), plans.stored_version().generation),
        ("test", Generation::ZERO)
    );
    let foreign = NodePlan { cluster: "new".into(), ..fixtures::plan(4, &[]) };
    assert!(matches!(plans.accept(foreign), Err(Refusal::ByStore(Refused::Misfit(Misfit::OtherLog { .. })))));
    plans.accept(adopting(4, 0)).expect("adopted");
}

#[test]
fn same_plan_from_a_new_leader_changes_nothing() {
    let disk = SimDisk::new(1);
    let mut plans = open(&disk).expect("an empty disk");
    plans.accept(fixtures::plan(5, &[1])).expect("the first");
    let again = NodePlan { epoch: holdfast_types::Epoch::new(2), ..fixtures::plan(5, &[1]) };
    assert!(matches!(plans.accept(again), Ok(None)));
}

#[test]
fn reports_all_instances_again_after_log_takeover() {
    let disk = SimDisk::new(1);
    let journal = open_journal(&disk);
    journal.report_to(&fixtures::plan(5, &[1, 2]), NOW);
    [Change::Preparing, Change::Booting, Change::Ready]
        .into_iter()
        .for_each(|change| journal.note(ID, NOW, change));
    [Change::Stopped, Change::Collected].into_iter().for_each(|change| journal.note(OTHER, NOW, change));
    journal.store().expect("stored");
    journal.confirm(&BTreeMap::from([(ID, 3), (OTHER, 2)]));
    assert!(journal.unconfirmed().is_empty());
    journal.note(OTHER, NOW, Change::Preparing);
    journal.note(OTHER, NOW, Change::Collected);
    journal.report_to(&fixtures::plan(6, &[1, 2]), NOW);
    journal.store().expect("stored");
    assert_eq!(journal.unconfirmed().len(), 2, "the same log gets only the unconfirmed reports");
    // The plan is stored, and a power failure happens before the journal is.
    drop(journal);
    disk.restart();
    let journal = open_journal(&disk);
    journal.report_to(&adopting(7, 6), NOW);
    journal.store().expect("stored");
    let reports: Vec<_> = journal
        .unconfirmed()
        .into_iter()
        .map(|report| (report.instance, report.sequence, report.change))
        .collect();
    assert_eq!(reports, [(ID, 4, Change::Ready)], "the reports for the other log are dropped");
    assert_eq!(journal.last(OTHER), None, "nothing of it is left: if it is wanted again it is new");
    drop(journal);
    let journal = open_journal(&disk);
    journal.report_to(&adopting(8, 6), NOW);
    assert_eq!(journal.unconfirmed().len(), 1, "reported once");
}

#[test]
fn fm_b_agent_switches_log_atomically() {
    let mut adopted_rounds = 0;
    for seed in 0..400 {
        let disk = SimDisk::new(seed);
        let rng = SimRandom::new(seed ^ 0xB);
        open(&disk).expect("an empty disk").accept(fixtures::plan(5, &[1, 2])).expect("the first plan");
        let mut acted_on_new = false;
        for _ in 0..3 {
            disk.fail_in(1 + (rng.u128() as u64) % 60, Fault::Crash);
            if let Ok(mut plans) = open(&disk) {
                assert!(
                    !acted_on_new || plans.stored_version().cluster == "new",
                    "seed {seed}: it went back"
                );
                acted_on_new |= plans.accept(adopting(6, 5)).is_ok();
            }
            disk.clear_faults();
            disk.restart();
        }
        let plans = open(&disk).expect("a crash never spoils the plan");
        let current = plans.current().expect("one of them");
        assert!(
            **current == fixtures::plan(5, &[1, 2]) && !acted_on_new || **current == adopting(6, 5),
            "seed {seed}"
        );
        adopted_rounds += u32::from(acted_on_new);
    }
    assert!(adopted_rounds > 50, "the rounds did what they are for: {adopted_rounds}");
}
