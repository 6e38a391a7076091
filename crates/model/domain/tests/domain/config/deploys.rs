//! Configuration referenced by manifests: it must exist before a deploy, and only nodes that run the app can
//! read it.

use super::{Fixture, path, refusal};
use crate::{secrets, sim_cluster::manifest};
use holdfast_domain::{
    AccessCommand, Actor, Command, Ports, Rejection,
    config::{ConfigRefusal, Settings},
    node_plans,
    secrets::{EarlierValues, SecretRefusal, SecretsCommand},
};
use holdfast_golden::assert_wording;
use holdfast_types::{NamespacePath, manifest::Manifest};

fn named(paths: &[&str]) -> Manifest {
    let mut manifest = manifest("shop", "1", &[("web", 1, 64)], None);
    manifest.config.namespaces = paths.iter().map(|path| path.parse().expect("a path")).collect();
    manifest
}

#[test]
fn rejects_deploy_with_missing_namespace_and_names_path() {
    let mut fixture = Fixture::new();
    fixture.namespace("shop", Settings::default());
    let refused = fixture.sim.apply(named(&["shop", "shop/prod"])).expect_err("one is missing");
    let Rejection::Manifest(error) = refused else { panic!("{refused:?}") };
    assert_eq!(error.path, "config.namespaces[1]");
    assert_wording!("missing namespace", error.problem);
    assert!(error.problem.contains("shop/prod"), "{}", error.problem);
    fixture.namespace("shop/prod", Settings::default());
    fixture.sim.apply(named(&["shop", "shop/prod"])).expect("both are there");
    let twice = fixture.sim.apply(named(&["shop", "shop"])).expect_err("twice");
    assert_wording!("namespace named twice", twice);
}

#[test]
fn namespace_in_use_by_app_cannot_be_deleted() {
    let (mut fixture, [used, other]) = Fixture::with_namespaces(["used", "other"]);
    fixture.sim.apply(named(&["used"])).expect("applied");
    let refused = refusal(fixture.delete_namespace(used, None));
    assert_eq!(refused, ConfigRefusal::Named { path: path("used"), env: "shop/prod".into() });
    fixture.delete_namespace(other, None).expect("unused");
}

#[test]
fn node_reads_only_namespaces_in_its_plan() {
    let (mut fixture, _) = Fixture::with_namespaces(["shop", "shop/prod", "other"]);
    let [one, two] = ["one", "two"].map(|node| fixture.sim.add_agent(node, 1024));
    fixture.sim.lease_all();
    fixture.sim.apply(named(&["shop/prod"])).expect("applied");
    while fixture.sim.plan() > 0 {}
    let state = &fixture.sim.state;
    let org = fixture.sim.org;
    let plans = [one, two].map(|node| node_plans::node_plan(state, "test", node).expect("a plan"));
    let (with, without) = if plans[0].instances.is_empty() { (two, one) } else { (one, two) };
    let [there, above, other]: [NamespacePath; 3] =
        ["shop/prod", "shop", "other"].map(|path| path.parse().expect("a path"));
    let planned = plans.iter().flat_map(|plan| plan.instances.values());
    let specs: Vec<_> = planned.map(|planned| planned.spec.config.clone()).collect();
    assert_eq!(specs, [vec![there.clone()]]);
    assert!(node_plans::names_config(state, with, org, &there));
    assert!(!node_plans::names_config(state, without, org, &there), "nothing of it is placed there");
    assert!(!node_plans::names_config(state, with, org, &above), "what it inherits from comes with it");
    assert!(!node_plans::names_config(state, with, org, &other));
}

#[test]
fn rollback_checks_the_authors_of_earlier_values() {
    let (Fixture { mut sim, bob, cid, .. }, _) = Fixture::with_namespaces(["payroll"]);
    let org = sim.state.org_scope(sim.org).expect("an org");
    let leave_org = |person| {
        Command::Access(AccessCommand::Grant {
            holder: Actor::Person(person),
            role: None,
            on: vec![org.clone()],
        })
    };
    sim.add_agent("one", 1024);
    sim.apply(named(&[])).expect("applied");
    let env = sim.env("shop", "prod");
    sim.submit_by(Actor::Person(cid), secrets::change(&sim.state, env, &["OPTIONS"], &[]))
        .expect("version 1");
    sim.run(60);
    let release = sim.state.envs[&env].releases[0];
    sim.ok(leave_org(cid));

    sim.submit_by(Actor::Person(bob), secrets::change(&sim.state, env, &["OPTIONS"], &[]))
        .expect("version 2");
    sim.apply(named(&["payroll"])).expect("Bob may read it");
    sim.run(60);
    let names = vec!["OPTIONS".parse().expect("a name")];
    let refused = Err(SecretRefusal::ForeignAuthor { names, namespace: path("payroll") }.into());
    assert_eq!(sim.submit(secrets::roll_back(env, Some(1))), refused);
    let values = EarlierValues::Restore;
    let with_values = SecretsCommand::RollBackRelease {
        restrictions: Default::default(),
        env,
        release,
        ports: Ports::default(),
        values,
    };
    assert_eq!(sim.submit(Command::Secrets(with_values)), refused);

    sim.ok(leave_org(bob));
    secrets::set(&mut sim, env, &["OPTIONS"]);
    sim.run(60);
    sim.submit(secrets::roll_back(env, Some(2))).expect("Bob's value has served with the namespace");
}
