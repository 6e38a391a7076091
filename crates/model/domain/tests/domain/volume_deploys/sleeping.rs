//! Environments that may sleep: their one host, their pool, and what plans say of them.

use super::{Fixture, mib, volume};
use crate::{
    memory_caps::set,
    sim_cluster::{SimCluster, manifest, name},
};
use holdfast_domain::{
    Command, NodeChanges, NodeCommand,
    memory_caps::{ShortageKind, run_waiting_for_room, shortage},
    node_plans,
    runs::RunCommand,
    state::DeployState,
};
use holdfast_types::{
    DurationMs, NodeId,
    manifest::{EnvLabel, Manifest},
};
use std::collections::BTreeSet;

const AFTER: Option<DurationMs> = Some(DurationMs::from_secs(60));

/// Two replicas of `web` and a database: 300 MiB in all.
fn stack(app: &str) -> Manifest {
    let host = format!("{app}.example");
    Manifest { sleep_after: AFTER, ..manifest(app, "1", &[("web", 2, 100), ("db", 1, 100)], Some(&host)) }
}

fn with_volume() -> Manifest {
    Manifest { volumes: vec![volume("data", 100)], ..stack("shop") }
}

fn hosts(fixture: &Fixture) -> Vec<NodeId> {
    let live = fixture.sim.state.instances_of(fixture.env()).filter(|(_, it)| it.is_live());
    live.map(|(_, it)| it.node).collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn host_reserves_the_largest_sleeper_and_lends_what_is_free() {
    let mut fixture = Fixture::with(1, stack("shop"));
    let node = fixture.nodes[0];
    for app in ["blog", "wiki", "mail", "chat"] {
        // They have fallen asleep.
        fixture.running.clear();
        fixture.deploy(stack(app));
    }
    assert_eq!(fixture.ready().len(), 15);
    assert_eq!(fixture.sim.state.nodes[&node].used, mib(300));
    let part = |fixture: &Fixture| fixture.plan(node).sleep.parts.into_values().collect::<Vec<_>>();
    assert_eq!(part(&fixture), [mib(1024)]);

    fixture.deploy(manifest("always", "1", &[("web", 1, 700)], None));
    assert_eq!(part(&fixture), [mib(324)]);
    fixture.deploy(manifest("late", "1", &[("web", 1, 100)], None));
    assert_eq!(fixture.ready().len(), 16, "no instance gets the memory that is reserved for waking");
}

#[test]
fn spread_environment_gathers_at_its_volume_when_it_may_sleep() {
    let mut fixture = Fixture::with(3, Manifest { sleep_after: None, ..with_volume() });
    assert!(hosts(&fixture).len() > 1);
    assert_eq!(fixture.deploy(with_volume()), DeployState::Succeeded, "{}", fixture.explained());
    let home = fixture.data(0).1;
    assert_eq!(hosts(&fixture), [home]);
    let route =
        node_plans::edge_plan(&fixture.sim.state, "test").routes.into_values().next().expect("a route");
    assert_eq!(route.wakes, [fixture.sim.state.nodes[&home].prefix].into());

    fixture.sim.ok(Command::Node(NodeCommand::Drain { node: home }));
    fixture.seconds(30);
    assert_eq!(hosts(&fixture), [home], "nothing leaves the volume");
    fixture.back_up();
    let other = fixture.other_than(home);
    fixture.restore(other);
    fixture.seconds(60);
    assert_eq!(hosts(&fixture), [other], "{}", fixture.explained());
}

#[test]
fn environment_without_volumes_leaves_a_drained_host_together() {
    let mut fixture = Fixture::with(3, stack("shop"));
    let [home] = hosts(&fixture)[..] else { panic!("it is on several hosts") };
    fixture.sim.ok(Command::Node(NodeCommand::Drain { node: home }));
    fixture.seconds(60);
    assert!(matches!(hosts(&fixture)[..], [other] if other != home));
    assert_eq!(fixture.sim.state.nodes[&home].used, mib(0));
}

#[test]
fn deploy_keeps_it_awake_and_another_time_replaces_nothing() {
    let mut fixture = Fixture::with(1, with_volume());
    let after = |fixture: &Fixture| fixture.plan(fixture.nodes[0]).sleep.envs[&fixture.env()].after;
    assert_eq!(after(&fixture), AFTER);
    let before = fixture.ready();
    let longer = Some(DurationMs::from_secs(600));
    fixture.sim.apply(Manifest { sleep_after: longer, ..with_volume() }).expect("accepted");
    fixture.finish();
    assert_eq!(after(&fixture), longer);
    assert_eq!(fixture.ready(), before);

    for (memory, expected) in [(2000, longer), (50, None)] {
        let mut changed = with_volume();
        changed.processes.get_mut(&name("web")).expect("a process").memory = Some(mib(memory));
        fixture.sim.apply(changed).expect("accepted");
        fixture.seconds(1);
        assert_eq!(after(&fixture), expected, "only a deploy that has room keeps it awake");
    }
}

#[test]
fn worker_keeps_its_database_awake_and_callers_keep_everything() {
    let processes = [("web", 1, 100), ("db", 1, 200), ("worker", 1, 300)];
    let mut declared =
        Manifest { sleep_after: AFTER, ..manifest("shop", "1", &processes, Some("shop.example")) };
    let worker = declared.processes.get_mut("worker").expect("declared");
    worker.keep_awake = true;
    worker.depends_on.insert(name("db"));
    let fixture = Fixture::with(2, declared.clone());
    let [home] = hosts(&fixture)[..] else { panic!("it is on several hosts") };
    let node = &fixture.sim.state.nodes[&home];
    assert_eq!([node.pool, node.used], [mib(100), mib(600)]);

    declared.network.allow_from.insert(EnvLabel { app: name("blog"), env: name("prod") });
    assert!(!declared.sleeps());
    assert!(declared.sleep_warnings()[0].contains("network.allow_from"));
}

#[test]
fn caps_and_forecasts_of_sleepers_go_by_the_pool() {
    let mut fixture = Fixture::with(1, stack("shop"));
    for app in [stack("blog"), manifest("always", "1", &[("web", 1, 600)], None)] {
        fixture.running.clear();
        fixture.deploy(app);
    }
    let env = fixture.env();
    let lacks = |fixture: &Fixture| shortage(&fixture.sim.state, env).map(|it| it.kind);
    assert_eq!(lacks(&fixture), None);
    for (cap, pool) in [(200, 400), (50, 300), (224, 424)] {
        fixture.sim.ok(set(env, "db", Some(cap)));
        fixture.running.clear();
        fixture.seconds(5);
        let node = &fixture.sim.state.nodes[&fixture.nodes[0]];
        assert_eq!((node.pool, node.used), (mib(pool), mib(600 + pool)));
    }
    assert_eq!(lacks(&fixture), Some(ShortageKind::RollingDeploy));
}

#[test]
fn run_of_a_preview_leaves_production_its_room() {
    let mut fixture = Fixture::with(1, stack("shop"));
    let small = Manifest { sleep_after: AFTER, ..manifest("shop", "1", &[("web", 1, 50)], None) };
    fixture.sim.ok(crate::previews::preview(&fixture.sim, "pr-1", small));
    fixture.seconds(60);
    let used = |fixture: &Fixture| fixture.sim.state.nodes[&fixture.nodes[0]].used;
    assert_eq!(used(&fixture), mib(300));
    let env = fixture.sim.env("shop", "pr-1");
    assert!(fixture.plan(fixture.nodes[0]).sleep.envs[&env].is_preview);
    let command = vec!["date".to_owned()];
    let start = RunCommand::Start {
        env,
        name: name("web"),
        command,
        skips_entrypoint: false,
        timeout: None,
        attached: None,
        volumes: None,
    };
    fixture.sim.ok(Command::Run(start.clone()));
    assert_eq!(run_waiting_for_room(&fixture.sim.state, env), None);
    fixture.sim.plan();
    assert_eq!(used(&fixture), mib(400));

    let changes = NodeChanges { memory: Some(mib(449)), ..NodeChanges::default() };
    fixture.sim.ok(Command::Node(NodeCommand::Configure { node: fixture.nodes[0], changes }));
    fixture.sim.ok(Command::Run(start));
    fixture.sim.plan();
    assert_eq!(run_waiting_for_room(&fixture.sim.state, env).map(|it| it.memory), Some(mib(50)));
}

#[test]
fn org_has_a_limited_number_of_sleepers_on_a_host() {
    let mut sim = SimCluster::new();
    sim.add_host("a", 8192);
    for (app, replicas) in [("shop", 625), ("wiki", 625), ("blog", 1)] {
        sim.apply(Manifest { sleep_after: AFTER, ..manifest(app, "1", &[("web", replicas, 4)], None) })
            .expect("accepted");
        while sim.plan() > 0 {}
    }
    assert_eq!(sim.state.instances.len(), 1250);
    let why = sim.explain(sim.env("blog", "prod"))[0].fault.why();
    assert!(why.contains("at most 1250 instances"), "{why}");
}
