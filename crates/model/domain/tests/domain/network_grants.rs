//! Network grants: an environment accepts connections from the environments that its releases name, on the
//! nodes where both run.

use crate::sim_cluster::{SimCluster, manifest};
use holdfast_domain::node_plans;
use holdfast_types::{EnvId, Generation, manifest::Manifest};
use std::collections::{BTreeMap, BTreeSet};

fn database(tag: &str, allow_from: &[&str]) -> Manifest {
    let mut manifest = manifest("db", tag, &[("pg", 1, 64)], None);
    manifest.network.allow_from =
        allow_from.iter().map(|text| text.parse().expect("an environment")).collect();
    manifest
}

/// One host that runs `shop`.
fn sim() -> SimCluster {
    let mut sim = SimCluster::new();
    sim.add_host("one", 1024);
    sim.apply(manifest("shop", "1", &[("web", 1, 64)], None)).expect("applied");
    sim
}

/// Deploys the database; returns the generation and the grants of the host's plan.
fn deploy(sim: &mut SimCluster, database: Manifest) -> (Generation, BTreeMap<EnvId, BTreeSet<EnvId>>) {
    sim.apply(database).expect("applied");
    sim.run(40);
    let plan = node_plans::node_plan(&sim.state, "test", sim.node_named("one")).expect("a plan");
    (plan.generation, plan.allowed)
}

#[test]
fn environment_allows_only_peers_named_by_release() {
    let mut sim = sim();
    sim.apply(manifest("blog", "1", &[("web", 1, 64)], None)).expect("applied");
    let (before, allowed) = deploy(&mut sim, database("1", &["shop/prod", "shop/test", "gone/prod"]));
    let [shop, blog, db] = ["shop", "blog", "db"].map(|app| sim.env(app, "prod"));
    assert_eq!(allowed, [(db, [shop].into())].into());

    let (after, allowed) = deploy(&mut sim, database("2", &["blog/prod"]));
    assert_eq!(allowed, [(db, [blog].into())].into());
    assert!(after > before, "agents take newer plans only");
}

#[test]
fn grants_update_without_replacing_instances() {
    let mut sim = sim();
    let (mut before, allowed) = deploy(&mut sim, database("1", &[]));
    assert_eq!(allowed, BTreeMap::new());
    let [shop, db] = ["shop", "db"].map(|app| sim.env(app, "prod"));
    let instances = |sim: &SimCluster| sim.state.instances_of(db).map(|(id, _)| id).collect::<Vec<_>>();
    let running = instances(&sim);
    for (names, wanted) in [(&["shop/prod"][..], [(db, [shop].into())].into()), (&[], BTreeMap::new())] {
        let (after, allowed) = deploy(&mut sim, database("1", names));
        assert_eq!(allowed, wanted);
        assert!(after > before, "agents take newer plans only");
        before = after;
    }
    assert_eq!(instances(&sim), running);
}

#[test]
fn deleting_environment_revokes_grants_in_new_plan() {
    let mut sim = sim();
    let (before, allowed) = deploy(&mut sim, database("1", &["shop/prod"]));
    sim.delete_env(sim.env("db", "prod")).expect("deleted");
    let plan = node_plans::node_plan(&sim.state, "test", sim.node_named("one")).expect("a plan");
    assert_eq!((allowed.len(), plan.allowed.len()), (1, 0));
    assert!(plan.generation > before, "agents take newer plans only");
}
