//! `depends_on`: the order of processes in a deploy, and what never waits.

use crate::sim_cluster::{SimCluster, crashed, manifest, name, scale};
use holdfast_domain::{
    DeployFailure, State,
    state::{DeployState, InstanceState},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    InstanceId,
    manifest::{Manifest, Strategy, Task, When},
    plan::{Change, Reason},
};
use std::collections::BTreeSet;

/// `web` depends on `api`, and that on `db`.
fn stack(tag: &str) -> Manifest {
    let app = manifest("shop", tag, &[("web", 2, 64), ("api", 2, 64), ("db", 1, 64)], Some("shop.example"));
    depending(depending(app, "web", "api"), "api", "db")
}

fn depending(mut app: Manifest, process: &str, on: &str) -> Manifest {
    app.processes.get_mut(&name(process)).expect("declared").depends_on.insert(name(on));
    app
}

fn cluster() -> SimCluster {
    let mut sim = SimCluster::new();
    for node in ["a", "b", "c"] {
        sim.add_agent(node, 1024);
    }
    sim.add_edge("edge");
    sim
}

/// Deploys, and checks after each second that no process has a new instance before those before it are ready.
fn deploy_in_order(sim: &mut SimCluster, app: Manifest) {
    sim.apply(app).expect("accepted");
    let deploy = sim.latest_deploy(sim.env("shop", "prod"));
    for _ in 0..60 {
        sim.run(1);
        let live = |process: &str| {
            let all = sim.state.instances.values();
            all.filter(|it| it.process == name(process) && it.is_live()).collect::<Vec<_>>()
        };
        for (process, dependency, count) in [("api", "db", 1), ("web", "api", 2)] {
            let ready = live(dependency)
                .into_iter()
                .map(|it| it.deploy == deploy && it.state == InstanceState::Ready);
            let has_begun = live(process).iter().any(|it| it.deploy == deploy);
            assert!(!has_begun || ready.eq(vec![true; count]), "{process} before {dependency}");
        }
    }
    assert_eq!(sim.state.deploys[&deploy].state, DeployState::Succeeded);
}

fn instances(sim: &SimCluster, process: &str) -> BTreeSet<InstanceId> {
    let all = sim.state.instances.iter();
    all.filter(|(_, it)| it.process == name(process) && it.is_live()).map(|(id, _)| *id).collect()
}

fn db_crashes(state: &State, id: InstanceId) -> Change {
    if state.instances[&id].process == name("db") { crashed(Reason::Exited) } else { Change::Ready }
}

#[test]
fn deploys_follow_depends_on_with_each_strategy() {
    for strategy in [Strategy::Rolling, Strategy::Recreate] {
        let mut sim = cluster();
        for tag in ["1", "2"] {
            let mut app = stack(tag);
            app.deploy.strategy = strategy;
            deploy_in_order(&mut sim, app);
        }
    }
}

#[test]
fn failing_dependency_leaves_dependents_and_is_named() {
    let release = |tag| {
        let mut app = stack(tag);
        let web = app.processes.get_mut(&name("web")).expect("declared");
        web.unique = true;
        web.replicas = 1;
        app.deploy.attempts = 100;
        app
    };
    let mut sim = cluster();
    deploy_in_order(&mut sim, release("1"));
    let before = ["web", "api"].map(|process| instances(&sim, process));
    sim.apply(release("2")).expect("accepted");
    sim.run_with(10, db_crashes);
    let env = sim.env("shop", "prod");
    let lines = sim.explain(env);
    let web = lines.iter().find(|line| line.fault.subject() == "web").expect("it waits");
    assert_wording!("waiting for a dependency", web.fault.why());
    sim.run_with(60, db_crashes);
    let failure = sim.state.deploys[&sim.latest_deploy(env)].failure.clone();
    let Some(DeployFailure::Deadline { waiting }) = failure else { panic!("{failure:?}") };
    assert!(waiting.starts_with("db has 0 of 1"), "{waiting}");
    assert_wording!("deadline behind a dependency", waiting);
    assert_eq!(["web", "api"].map(|process| instances(&sim, process)), before);
}

#[test]
fn scaling_and_unchanged_processes_never_wait() {
    let mut sim = cluster();
    deploy_in_order(&mut sim, stack("1"));
    let env = sim.env("shop", "prod");
    sim.report(instances(&sim, "db").pop_first().expect("one"), crashed(Reason::Exited));
    sim.ok(scale(env, "web", 3));
    sim.run_with(5, db_crashes);
    assert_eq!(instances(&sim, "web").len(), 3);
    let mut app = stack("1");
    app.processes.get_mut(&name("db")).expect("declared").args = vec!["--broken".to_owned()];
    app.deploy.attempts = 100;
    sim.apply(app).expect("accepted");
    sim.ok(scale(env, "web", 4));
    sim.run_with(5, db_crashes);
    assert_eq!((instances(&sim, "web").len(), sim.state.envs[&env].rolling.is_some()), (4, true));
}

#[test]
fn dependency_scaled_to_zero_holds_nothing_back() {
    let mut sim = cluster();
    deploy_in_order(&mut sim, stack("1"));
    let env = sim.env("shop", "prod");
    sim.ok(scale(env, "api", 0));
    sim.apply(stack("2")).expect("accepted");
    sim.run(40);
    assert_eq!(sim.state.deploys[&sim.latest_deploy(env)].state, DeployState::Succeeded);
}

#[test]
fn changing_depends_on_or_aliases_replaces_nothing() {
    let mut sim = cluster();
    deploy_in_order(&mut sim, stack("1"));
    let before = instances(&sim, "web");
    let mut app = depending(stack("1"), "web", "db");
    app.processes.get_mut(&name("web")).expect("declared").aliases.insert("front_end".to_owned());
    sim.apply(app).expect("accepted");
    sim.run(20);
    assert_eq!((instances(&sim, "web"), sim.explain(sim.env("shop", "prod"))), (before, Vec::new()));
}

#[test]
fn rejects_unknown_dependencies_and_cycles() {
    let mut sim = cluster();
    let with_task = |mut app: Manifest, when: Option<When>| {
        let mut task: Task =
            serde_json::from_str(r#"{"memory": "64Mi", "depends_on": ["db"]}"#).expect("a task");
        task.when = when;
        app.tasks.insert(name("migrate"), task);
        app
    };
    let on_task = |process, when| with_task(depending(stack("1"), process, "migrate"), when);
    for (app, words) in [
        (depending(stack("1"), "web", "cache"), "unknown dependency"),
        (depending(stack("1"), "web", "web"), "dependency on itself"),
        (depending(stack("1"), "db", "web"), "cycle of processes"),
        (on_task("db", Some(When::Deploy)), "cycle through a task"),
        (on_task("web", None), "task outside deploys"),
    ] {
        assert_refused!(sim.apply(app), words);
    }
    sim.apply(on_task("web", Some(When::Deploy))).expect("accepted");
}

#[test]
fn dependency_that_needs_only_to_start_holds_back_for_a_while() {
    let mut sim = cluster();
    let mut app = stack("1");
    app.processes.get_mut(&name("api")).expect("declared").needs_only_started.insert(name("db"));
    sim.apply(app).expect("accepted");
    let db_boots = |state: &State, id: InstanceId| {
        if state.instances[&id].process == name("db") { Change::Booting } else { Change::Ready }
    };
    sim.run_with(10, db_boots);
    assert_eq!(instances(&sim, "api").len(), 0);
    sim.run_with(25, db_boots);
    assert_eq!(instances(&sim, "api").len(), 2);
}

#[test]
fn task_may_block_only_its_dependents() {
    let mut sim = cluster();
    let mut app = depending(stack("1"), "web", "migrate");
    let mut task: Task =
        serde_json::from_str(r#"{"memory": "64Mi", "blocks": "dependents"}"#).expect("a task");
    task.when = Some(When::Deploy);
    app.tasks.insert(name("migrate"), task);
    sim.apply(app).expect("accepted");
    sim.run(1);
    assert_eq!(["db", "web"].map(|process| instances(&sim, process).len()), [1, 0]);
}
