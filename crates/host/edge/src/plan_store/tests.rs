use super::*;
use holdfast_golden::assert_wording;
use holdfast_os::{Fault, SimDisk, SimRandom, plan_store::Refused};
use holdfast_types::{
    EnvId, Generation, InstanceId, RouteId,
    plan::{Backend, EdgeRoute, RouteMatch},
    plan_lineage::Misfit,
};
use std::collections::BTreeMap;

const DIR: &str = "/edge";

/// A plan whose content depends on its generation, large enough for torn writes.
fn plan(generation: u64) -> EdgePlan {
    let env = EnvId::from_u128(generation.into());
    let address = "[fd00::1]:8080".parse().expect("an address");
    let backend =
        |number| Backend::new(InstanceId::from_u128(u128::from(generation) << 8 | number), env, address);
    let matches = RouteMatch::Tls { host: "shop.example".parse().expect("a host name") };
    let route = EdgeRoute::new(env, matches, (0..20).map(backend).collect());
    EdgePlan {
        cluster: "here".into(),
        epoch: holdfast_types::Epoch::new(1),
        generation: Generation::new(generation),
        routes: BTreeMap::from([(RouteId::from_u128(1), route)]),
        ..EdgePlan::default()
    }
}

fn open(disk: &SimDisk) -> Result<PlanStore, OpenError> {
    super::open(Arc::new(disk.clone()), Path::new(DIR))
}

/// A store on a new disk that has accepted the plan of this generation.
fn store_with(generation: u64) -> (SimDisk, PlanStore) {
    let disk = SimDisk::new(1);
    let mut store = open(&disk).expect("an empty disk");
    store.accept(plan(generation)).expect("the first plan");
    (disk, store)
}

#[test]
fn plan_persists_across_restart() {
    let disk = SimDisk::new(1);
    let mut store = open(&disk).expect("an empty disk");
    assert_eq!(store.name().generation, Generation::ZERO);
    assert!(matches!(store.accept(plan(3)), Ok(Some(_))));
    assert!(matches!(store.accept(plan(3)), Ok(None)));
    let reserved = Reserved {
        ports: [7170].into(),
        names: ["one.example".parse().expect("a name")].into(),
        instance_sources: Some(["192.0.2.7/32".parse().expect("a network")].into()),
    };
    store.set_extra(reserved.clone()).expect("room");
    let again = open(&disk).expect("a good disk");
    assert_eq!(
        (again.current().map(|current| (**current).clone()), again.extra()),
        (Some(plan(3)), &reserved)
    );
}

#[test]
fn generation_never_falls() {
    let (disk, mut store) = store_with(5);
    assert!(matches!(store.accept(plan(4)), Err(Refused::Misfit(Misfit::Older { .. }))));
    let mut store = open(&disk).expect("a good disk");
    assert!(
        matches!(store.accept(plan(4)), Err(Refused::Misfit(Misfit::Older { .. }))),
        "after a restart too"
    );
    let other = EdgePlan { routes: BTreeMap::new(), ..plan(5) };
    assert!(matches!(store.accept(other), Err(Refused::Differs { .. })));
    assert_eq!(store.name().generation, Generation::new(5));
}

#[test]
fn full_disk_rejects_new_plan_and_keeps_current() {
    let (disk, mut store) = store_with(1);
    disk.set_capacity(Some(disk.used() + 100));
    assert!(matches!(store.accept(plan(2)), Err(Refused::Store(_))));
    assert_eq!(store.name().generation, Generation::new(1));
    disk.set_capacity(None);
    assert!(matches!(store.accept(plan(2)), Ok(Some(_))), "once there is space, it goes on");
    assert_eq!(open(&disk).expect("a good disk").name().generation, Generation::new(2));
}

#[test]
fn a_plan_of_a_newer_format_stops_the_start() {
    let disk = SimDisk::new(1);
    let mut slot = Slot::open(Arc::new(disk.clone()), Path::new(DIR), FILE).expect("an empty disk");
    slot.store(br#"{"format":2,"plan":"in a shape of its own"}"#).expect("a good disk");
    let error = open(&disk).expect_err("it is newer");
    assert!(matches!(error, OpenError::Newer { found: 2, .. }), "{error}");
}

#[test]
fn a_damaged_plan_falls_back_to_the_previous_one() {
    let (disk, mut store) = store_with(1);
    store.accept(plan(2)).expect("a good disk");
    disk.damage(&Path::new(DIR).join(FILE), |bytes| bytes[200] ^= 1);
    assert_eq!(open(&disk).expect("the one before is whole").name().generation, Generation::new(1));
}

/// Power failures at any operation, failed syncs, torn writes: afterwards the accepted plan is stored,
/// or a newer one that was offered.
#[test]
fn fm_a2_edge_plan_survives_power_loss_on_faulty_disk() {
    const ROUNDS: u64 = 2000;
    let mut crashed_with_a_plan = 0;
    for seed in 0..ROUNDS {
        let disk = SimDisk::new(seed);
        let rng = SimRandom::new(seed);
        let mut acted_on = 0;
        let mut offered = 0;
        for _ in 0..4 {
            let mut store = match open(&disk) {
                Ok(store) => store,
                // A power failure during the start.
                Err(_) if !disk.is_powered() => {
                    disk.restart();
                    continue;
                }
                Err(error) => panic!("seed {seed}: {error}"),
            };
            let found = store.name().generation.get();
            assert!(found >= acted_on, "seed {seed}: acted on {acted_on}, found {found}");
            assert!(found <= offered, "seed {seed}: offered up to {offered}, found {found}");
            if found > 0 {
                assert_eq!(**store.current().expect("found"), plan(found), "seed {seed}: it is whole");
            }
            acted_on = acted_on.max(found);
            if rng.percent(30) {
                let fault = if rng.percent(50) { Fault::NoSpace } else { Fault::Io };
                disk.fail_in(1 + rng.below(20), fault);
            }
            disk.fail_in(1 + rng.below(60), Fault::Crash);
            while disk.is_powered() {
                offered += 1;
                if let Ok(Some(plan)) = store.accept(plan(offered)) {
                    acted_on = plan.generation.get();
                }
            }
            crashed_with_a_plan += u64::from(acted_on > 0);
            disk.clear_faults();
            disk.restart();
        }
    }
    assert!(crashed_with_a_plan > ROUNDS, "the rounds did what they are for: {crashed_with_a_plan}");
}

/// A plan of another log that has adopted the edge's plans up to a generation.
fn adopting(generation: u64, upto: u64) -> EdgePlan {
    let of = BTreeMap::from([("here".to_owned(), Generation::new(upto))]);
    let event = holdfast_types::EventId::new(3);
    let since = Generation::new(upto + 1);
    let adoption = Some(holdfast_types::plan_lineage::Adoption { event, since, of });
    EdgePlan { cluster: "there".into(), adoption, ..plan(generation) }
}

#[test]
fn follows_new_log_after_it_adopts_current_plan() {
    let (disk, mut store) = store_with(5);
    let other = EdgePlan { cluster: "there".into(), ..plan(6) };
    let error = store.accept(other).expect_err("a plan of another log").to_string();
    assert_wording!("plan of another log", error);
    assert!(error.contains("plan 5"), "{error}");
    assert!(matches!(store.accept(adopting(6, 4)), Err(Refused::Misfit(Misfit::OtherLog { .. }))));
    assert_eq!(open(&disk).expect("a good disk").name().generation, Generation::new(5));
    assert!(matches!(store.accept(adopting(6, 5)), Ok(Some(_))));
    let mut store = open(&disk).expect("a good disk");
    assert_eq!(store.name(), adopting(6, 5).name(), "after a restart too");
    assert_eq!(store.name().event.get(), 3);
    assert!(
        matches!(store.accept(plan(900)), Err(Refused::Misfit(Misfit::OtherLog { .. }))),
        "and never back"
    );
    assert!(matches!(store.accept(adopting(7, 5)), Ok(Some(_))));
}

/// Power failures while another log takes over: the stored plan is always complete, and after the edge
/// has used a plan of the new log, it never uses one of the old log again.
#[test]
fn fm_b_edge_switches_log_atomically() {
    let mut adopted_rounds = 0;
    for seed in 0..1000 {
        let disk = SimDisk::new(seed);
        let rng = SimRandom::new(seed);
        let mut store = open(&disk).expect("an empty disk");
        store.accept(plan(5)).expect("the first plan");
        drop(store);
        let mut acted_on_new = false;
        for _ in 0..3 {
            disk.fail_in(1 + rng.below(60), Fault::Crash);
            if let Ok(mut store) = open(&disk) {
                assert!(!acted_on_new || store.name().cluster == "there", "seed {seed}: it went back");
                acted_on_new |= store.accept(adopting(6, 5)).is_ok();
            }
            disk.clear_faults();
            disk.restart();
        }
        let store = open(&disk).expect("a crash never spoils the plan");
        let current = store.current().expect("one of them");
        assert!(**current == plan(5) && !acted_on_new || **current == adopting(6, 5), "seed {seed}");
        adopted_rounds += u32::from(acted_on_new);
    }
    assert!(adopted_rounds > 100, "the rounds did what they are for: {adopted_rounds}");
}
