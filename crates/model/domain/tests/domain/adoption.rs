//! Adopting nodes after the log is restored to an earlier point: generations, plan origins, instances.

use crate::sim_cluster::{SimCluster, confirmed, manifest};
use holdfast_domain::{
    ClusterCommand, Command, Event, InstanceCommand, NodeCommand, Rejection, State, node_plans,
    state::{AdoptedLog, ForeignReason, InstanceState, PlanOrigin},
};
use holdfast_types::{
    Epoch, EventId, Generation, InstanceId, NodeId,
    plan::{Change, Transition},
    plan_lineage::{PlanVersion, follows},
};

const OLD: &str = "old";
const NEW: &str = "new";

fn held(cluster: &str, epoch: u64, generation: u64) -> PlanVersion {
    let epoch = Epoch::new(epoch);
    let generation = Generation::new(generation);
    PlanVersion { cluster: cluster.into(), epoch, event: EventId::new(generation.get()), generation }
}

fn taken(cluster: &str, generation: Generation) -> AdoptedLog {
    AdoptedLog { cluster: cluster.into(), generation, epoch: Epoch::new(1) }
}

fn adopt(taken: Vec<AdoptedLog>, absent: Vec<InstanceId>) -> Command {
    let confirmed = confirmed("restored");
    Command::Cluster(ClusterCommand::Adopt { cluster: NEW.into(), taken, absent, confirmed })
}

/// A cluster with two serving instances on one node, and the node's plan from a later history that is lost.
fn restored() -> (SimCluster, NodeId, PlanVersion) {
    let mut sim = SimCluster::new();
    let node = sim.add_host("one", 1024);
    sim.ok(Command::Node(NodeCommand::Activate { node }));
    sim.apply(manifest("shop", "1", &[("web", 2, 64)], Some("shop.example"))).expect("applied");
    sim.run(40);
    let mut future = sim.clone();
    future.apply(manifest("shop", "2", &[("web", 2, 64)], Some("shop.example"))).expect("applied");
    future.run(40);
    let plan = node_plans::node_plan(&future.state, OLD, node).expect("a plan");
    assert!(plan.generation.get() > sim.state.head.get());
    (sim, node, plan.name())
}

fn name_of(state: &State, node: NodeId) -> PlanVersion {
    node_plans::node_plan(state, NEW, node).expect("a plan").name()
}

#[test]
fn distinguishes_own_plans_from_foreign_plans() {
    let (sim, node, later) = restored();
    let state = &sim.state;
    let own = name_of(state, node);
    assert_eq!(
        (own.cluster.as_str(), own.epoch, own.event.get()),
        (NEW, Epoch::new(1), own.generation.get())
    );
    assert_eq!(state.plan_origin(NEW, &own), PlanOrigin::Own);
    assert_eq!(state.plan_origin(NEW, &PlanVersion::default()), PlanOrigin::Own, "no plan");
    assert_eq!(
        state.plan_origin(NEW, &PlanVersion::from(own.generation)),
        PlanOrigin::Own,
        "a plan that names no log"
    );
    let enrolled_elsewhere = PlanVersion { cluster: OLD.into(), ..PlanVersion::default() };
    let ahead = PlanVersion { cluster: NEW.into(), ..later.clone() };
    let other_epoch = PlanVersion { epoch: Epoch::new(5), ..own };
    assert_eq!(state.plan_origin(NEW, &later), PlanOrigin::Foreign(ForeignReason::OtherLog));
    assert_eq!(state.plan_origin(NEW, &enrolled_elsewhere), PlanOrigin::Foreign(ForeignReason::OtherLog));
    assert_eq!(state.plan_origin(NEW, &ahead), PlanOrigin::Foreign(ForeignReason::Ahead));
    assert_eq!(state.plan_origin(NEW, &other_epoch), PlanOrigin::Foreign(ForeignReason::Branch));
}

#[test]
fn adoption_raises_plan_generations_above_nodes() {
    let (mut sim, node, later) = restored();
    let before = name_of(&sim.state, node);
    assert!(follows(&later, &before, sim.state.adoption().as_ref()).is_err());
    let events = sim.ok(adopt(vec![taken(OLD, later.generation)], Vec::new()));
    assert!(matches!(&events[..], [Event::ClusterAdopted { cluster, .. }] if cluster == NEW));
    let state = &sim.state;
    let since = sim.state.adopted_since();
    assert!(since > later.generation, "{since} and {later}");
    for generation in [state.nodes[&node].generation, state.edge_generation] {
        assert_eq!(generation, since);
    }
    let after = name_of(state, node);
    assert_eq!(after.event, state.head);
    assert_eq!(follows(&later, &after, state.adoption().as_ref()), Ok(()));
    assert_eq!(follows(&before, &after, state.adoption().as_ref()), Ok(()), "a node that came meanwhile");
    assert_eq!(state.plan_origin(NEW, &later), PlanOrigin::Adopted);
    assert_eq!(state.plan_origin(NEW, &before), PlanOrigin::Own);
    assert_eq!(state.plan_origin(NEW, &after), PlanOrigin::Own);
    let beyond_adopted = held(OLD, 1, later.generation.get() + 1);
    assert_eq!(state.plan_origin(NEW, &beyond_adopted), PlanOrigin::Foreign(ForeignReason::OtherLog));
    // Generations skipped by the adoption map to no event.
    let between = PlanVersion::from(Generation::new(since.get() - 1));
    assert_eq!(state.event_of(between.generation), None);
    // Generations continue from there, and still map back to their events.
    sim.ok(Command::Node(NodeCommand::Drain { node }));
    let state = &sim.state;
    let head = sim.state.head;
    assert_eq!(state.event_of(state.generation_of(head)), Some(head));
    assert_eq!(state.generation_of(head), since.next());
    assert_eq!(state.event_of(before.generation), Some(before.event), "of before the adoption");
}

#[test]
fn second_adoption_raises_again_and_repeat_is_noop() {
    let (mut sim, node, later) = restored();
    sim.ok(adopt(vec![taken(OLD, later.generation)], Vec::new()));
    let head = sim.state.head;
    let first = sim.state.adopted_since();
    assert_eq!(sim.ok(adopt(vec![taken(OLD, later.generation)], Vec::new())), []);
    assert_eq!(sim.state.head, head);
    let far = Generation::new(10_000);
    sim.ok(adopt(vec![taken("third", far)], Vec::new()));
    assert_eq!(sim.state.adopted_since(), far.next());
    assert_eq!(sim.state.event_of(first), Some(head));
    for old in [later, held("third", 7, 10_000)] {
        assert_eq!(sim.state.plan_origin(NEW, &old), PlanOrigin::Adopted);
        let offered = name_of(&sim.state, node);
        assert_eq!(follows(&old, &offered, sim.state.adoption().as_ref()), Ok(()));
    }
}

#[test]
fn truncated_log_adopts_its_lost_tail() {
    let (mut sim, node, later) = restored();
    let lost = PlanVersion { cluster: NEW.into(), epoch: Epoch::new(9), ..later };
    sim.ok(adopt(vec![taken(NEW, lost.generation)], Vec::new()));
    assert_eq!(sim.state.plan_origin(NEW, &lost), PlanOrigin::Adopted);
    let offered = name_of(&sim.state, node);
    assert_eq!(follows(&lost, &offered, sim.state.adoption().as_ref()), Ok(()));
}

#[test]
fn instance_state_is_reported_again_after_adoption() {
    let (mut sim, node, later) = restored();
    let ids: Vec<InstanceId> = sim.state.instances_on(node).map(|(id, _)| id).collect();
    let [runs, gone] = ids[..] else { panic!("{ids:?}") };
    let sequence = sim.state.instances[&runs].report;
    assert!(sequence > 0);
    sim.ok(adopt(vec![taken(OLD, later.generation)], vec![gone]));
    let is = |sim: &SimCluster, id| sim.state.instances[&id].state;
    assert_eq!((is(&sim, runs), is(&sim, gone)), (InstanceState::Ready, InstanceState::Booting));
    let edges = node_plans::edge_plan(&sim.state, NEW);
    let backends: Vec<InstanceId> =
        edges.routes.values().flat_map(|route| &route.backends).map(|backend| backend.instance).collect();
    assert_eq!(backends, [runs], "only running instances get traffic");
    // The agent restarted the instance and numbers its reports from 1, as for a new one.
    let at = sim.now;
    let report = |sequence, change| Transition { instance: gone, sequence, at, change };
    let transitions =
        vec![report(1, Change::Preparing), report(2, Change::Booting), report(3, Change::Ready)];
    assert_eq!(sim.ok(Command::Instance(InstanceCommand::Report { node, transitions })).len(), 3);
    assert_eq!(is(&sim, gone), InstanceState::Ready);
}

#[test]
fn an_adoption_is_bounded() {
    let (mut sim, _, _) = restored();
    let many: Vec<AdoptedLog> =
        (0..=holdfast_domain::ADOPTED_LOGS).map(|nth| taken(&nth.to_string(), Generation::new(1))).collect();
    let refused = sim.submit(adopt(many, Vec::new())).expect_err("too many");
    assert!(matches!(refused, Rejection::TooMany { .. }), "{refused}");
    let refused =
        sim.submit(adopt(vec![taken("", Generation::new(1))], Vec::new())).expect_err("no cluster id");
    assert!(matches!(refused, Rejection::Invalid { .. }), "{refused}");
    // Past the limit the oldest adopted logs are dropped: a node that still has such a plan is listed again.
    for nth in 0..=holdfast_domain::ADOPTED_LOGS {
        sim.ok(adopt(vec![taken(&format!("log-{nth}"), Generation::new(1))], Vec::new()));
    }
    assert_eq!(sim.state.adoption().expect("adopted").of.len(), holdfast_domain::ADOPTED_LOGS);
    assert!(!sim.state.has_adopted(NEW, &held("log-0", 1, 1)));
}
