//! Who may connect to the instances of another environment: those that its releases name, on the nodes where both run.

use crate::world::{World, manifest};
use holdfast_domain::node_plans;
use holdfast_types::{ByteSize, EnvId, Generation, manifest::Manifest, plan::NodeRole};
use std::collections::{BTreeMap, BTreeSet};

fn database(tag: &str, allow_from: &[&str]) -> Manifest {
    let mut manifest = manifest("db", tag, &[("pg", 1, 64)], None);
    manifest.network.allow_from =
        allow_from.iter().map(|text| text.parse().expect("an environment")).collect();
    manifest
}

fn handle(world: &mut World) -> (Generation, BTreeMap<EnvId, BTreeSet<EnvId>>) {
    for _ in 0..40 {
        world.lease_all();
        world.agents(&mut |_, _| holdfast_types::plan::Change::Ready);
        world.plan();
        world.wait(holdfast_types::DurationMs::from_secs(5));
    }
    let plan = node_plans::node_plan(&world.state, "test", world.node_named("one")).expect("a plan");
    (plan.generation, plan.allowed)
}

#[test]
fn an_environment_lets_in_those_that_its_release_names_and_no_others() {
    let mut world = World::new();
    world.node("one", &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(1024));
    world.apply(manifest("shop", "1", &[("web", 1, 64)], None)).expect("applied");
    world.apply(manifest("blog", "1", &[("web", 1, 64)], None)).expect("applied");
    world.apply(database("1", &["shop/prod", "shop/test", "gone/prod"])).expect("applied");
    let (before, allowed) = handle(&mut world);
    let [shop, blog, db] = ["shop", "blog", "db"].map(|app| world.env(app, "prod"));
    assert_eq!(allowed, [(db, [shop].into())].into());

    world.apply(database("2", &["blog/prod"])).expect("applied");
    let (after, allowed) = handle(&mut world);
    assert_eq!(allowed, [(db, [blog].into())].into());
    assert!(after > before, "agents take newer plans only");
}

#[test]
fn whom_a_release_lets_in_holds_though_its_instances_stay() {
    let mut world = World::new();
    world.node("one", &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(1024));
    world.apply(manifest("shop", "1", &[("web", 1, 64)], None)).expect("applied");
    world.apply(database("1", &[])).expect("applied");
    let (mut before, allowed) = handle(&mut world);
    assert_eq!(allowed, BTreeMap::new());
    let [shop, db] = ["shop", "db"].map(|app| world.env(app, "prod"));
    let instances = |world: &World| world.state.instances_of(db).map(|(id, _)| id).collect::<Vec<_>>();
    let running = instances(&world);
    for (names, wanted) in [(&["shop/prod"][..], [(db, [shop].into())].into()), (&[], BTreeMap::new())] {
        world.apply(database("1", names)).expect("applied");
        let (after, allowed) = handle(&mut world);
        assert_eq!(allowed, wanted);
        assert!(after > before, "agents take newer plans only");
        before = after;
    }
    assert_eq!(instances(&world), running);
}

#[test]
fn the_grants_of_a_deleted_environment_end_with_a_new_plan() {
    let mut world = World::new();
    let node = world.node("one", &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(1024));
    world.apply(manifest("shop", "1", &[("web", 1, 64)], None)).expect("applied");
    world.apply(database("1", &["shop/prod"])).expect("applied");
    let (before, allowed) = handle(&mut world);
    world.delete_env(world.env("db", "prod")).expect("deleted");
    let plan = node_plans::node_plan(&world.state, "test", node).expect("a plan");
    assert_eq!((allowed.len(), plan.allowed.len()), (1, 0));
    assert!(plan.generation > before, "agents take newer plans only");
}
