use super::*;
use crate::{
    backend::METRICS_RETIRED_INSTANCES_MAX,
    connection_labels::Outcome,
    instance_counters::{Awaited, InstanceCounters, OpenConnection},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    EnvId, RouteId,
    plan::{Backend, EdgeRoute, RouteMatch},
};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::atomic::{
        AtomicBool,
        Ordering::{Relaxed, SeqCst},
    },
};

const ENV: EnvId = EnvId::from_u128(1);

fn backend(number: u64) -> Backend {
    let address = SocketAddr::new([127, 0, 0, 1].into(), 1 + (number % 60_000) as u16);
    Backend::new(InstanceId::from_u128(number.into()), ENV, address)
}

fn route(listen: u16, backends: Vec<Backend>) -> EdgeRoute {
    EdgeRoute::new(ENV, RouteMatch::Tcp { listen }, backends)
}

fn plan(generation: u64, routes: Vec<EdgeRoute>) -> EdgePlan {
    EdgePlan {
        cluster: "here".into(),
        epoch: holdfast_types::Epoch::new(1),
        generation: Generation::new(generation),
        routes: (1..).map(RouteId::from_u128).zip(routes).collect(),
        ..EdgePlan::default()
    }
}

/// Stops the other threads when dropped, also if an assertion fails.
struct EndOnDrop<'a>(&'a AtomicBool);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Each plan has its own instance. Once a generation is acknowledged, no connection to an instance of an
/// earlier plan is opened, and their open connections are reported as draining.
#[test]
fn acked_means_unused() {
    const GENERATIONS: u64 = 3000;
    let active = ActiveTable::new();
    let over = AtomicBool::new(false);
    active.change(&plan(1, vec![route(1, vec![backend(1)])]), &Reserved::default());
    std::thread::scope(|scope| {
        let _end = EndOnDrop(&over);
        for _ in 0..3 {
            scope.spawn(|| {
                let mut open = Vec::new();
                while !over.load(SeqCst) {
                    let table = active.table();
                    let target = &table.by_port(1).expect("every plan has it").backends[0].target;
                    std::thread::yield_now();
                    let new = OpenConnection::new(Arc::clone(&target.counters), Awaited::Connection);
                    drop(table);
                    open.push(new);
                    open.truncate(3);
                }
            });
        }
        let mut settled: BTreeMap<u64, (Arc<InstanceCounters>, u64)> = BTreeMap::new();
        let mut checked = 0;
        for generation in 2..=GENERATIONS {
            active.change(&plan(generation, vec![route(1, vec![backend(generation)])]), &Reserved::default());
            let acknowledged = active.acknowledged().get();
            let draining = active.draining();
            for metrics in active.instance_metrics() {
                let number = metrics.counters.instance.as_u128() as u64;
                if number >= acknowledged {
                    continue;
                }
                let opened = metrics.counters.opened.load(Relaxed);
                let (_, before) = settled.entry(number).or_insert((Arc::clone(&metrics.counters), opened));
                assert_eq!(*before, opened, "{number} was opened after {acknowledged} was acknowledged");
                let open = metrics.counters.open();
                assert!(
                    open == 0 || draining.contains(&metrics.counters.instance),
                    "{number} has {open} open"
                );
                checked += 1;
            }
        }
        assert!(checked > GENERATIONS, "the acknowledgement moved on: {checked}");
    });
    assert_eq!(active.acknowledged(), Generation::new(GENERATIONS));
    assert_eq!(active.draining(), []);
    assert!(
        active.instance_metrics().len() <= METRICS_RETIRED_INSTANCES_MAX + 1,
        "old instances are forgotten"
    );
}

#[test]
fn table_in_use_delays_ack_of_later_tables() {
    let active = ActiveTable::new();
    active.change(&plan(1, vec![]), &Reserved::default());
    let first = active.table();
    active.change(&plan(2, vec![]), &Reserved::default());
    let second = active.table();
    active.change(&plan(3, vec![]), &Reserved::default());
    assert_eq!((active.acknowledged().get(), active.generation().get()), (1, 3));
    drop(first);
    assert_eq!(active.acknowledged().get(), 2);
    drop(second);
    assert_eq!(active.acknowledged().get(), 3);
}

#[test]
fn backend_state_survives_a_new_table() {
    let active = ActiveTable::new();
    active.change(&plan(1, vec![route(1, vec![backend(1), backend(2)])]), &Reserved::default());
    let target = Arc::clone(&active.table().by_port(1).expect("it is there").backends[0].target);
    target.record_refused(active.now_ms());
    let open = OpenConnection::new(Arc::clone(&target.counters), Awaited::Connection);
    active.change(&plan(2, vec![route(1, vec![backend(2)])]), &Reserved::default());
    assert_eq!(active.draining(), [backend(1).instance]);
    active.change(&plan(3, vec![route(1, vec![backend(1)])]), &Reserved::default());
    assert_eq!(active.draining(), [], "it is in the plan again");
    let again = Arc::clone(&active.table().by_port(1).expect("it is there").backends[0].target);
    assert!(Arc::ptr_eq(&target, &again) && again.is_ejected());
    drop(open);
    assert_eq!(again.counters.closed.load(Relaxed), 1);
}

#[test]
fn a_table_keeps_environments_and_names_apart() {
    let foreign = Backend { env: EnvId::from_u128(2), ..backend(2) };
    let active = ActiveTable::new();
    let routes = vec![route(1, vec![foreign.clone(), backend(1)]), route(1, vec![backend(3)])];
    let left_out = active.change(&plan(1, routes), &Reserved::default());
    assert_eq!(left_out.len(), 2);
    assert_wording!("foreign backend", left_out[0]);
    assert_wording!("port claimed twice", left_out[1]);
    assert!(left_out[1].to_string().contains("port 1"), "{}", left_out[1]);
    let table = active.table();
    let reachable: Vec<_> = table.instances().collect();
    assert_eq!(reachable, [backend(1).instance]);
    assert!(active.instance_metrics().iter().all(|metrics| metrics.counters.instance != foreign.instance));
}

#[test]
fn every_outcome_has_its_own_counter() {
    for (index, outcome) in Outcome::ALL.iter().enumerate() {
        assert_eq!(*outcome as usize, index, "{}", outcome.as_str());
    }
}
