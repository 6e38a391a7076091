//! The names of processes in plans, and draining that waits for callers.

use crate::{
    network::assert_generations_follow_content,
    overlay::announce,
    sim_cluster::{SimCluster, manifest, name},
};
use holdfast_domain::{
    Command, NodeCommand,
    node_plans::node_plan,
    plan::{self, DRAIN_WAIT},
    state::InstanceState,
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    DurationMs, InstanceId, InstanceNote, NodeId, NoteKind,
    env_fault::{EnvFault, Symptom},
    manifest::Manifest,
    network::ServiceAddress,
    plan::{Change, NodePlan},
};
use std::{collections::BTreeSet, sync::Arc};

/// An app with the process `web` on the node of its name.
fn app(app: &str, tag: &str, allow_from: &[&str]) -> Manifest {
    let mut manifest = manifest(app, tag, &[("web", 1, 64)], None);
    manifest.network.allow_from = allow_from.iter().map(|text| text.parse().expect("a label")).collect();
    let process = manifest.processes.get_mut(&name("web")).expect("declared");
    process.placement.require = [(name("app"), app.parse().expect("a value"))].into();
    manifest
}

/// The nodes of `shop`, `db` and `blog`. Only the first and the last are deployed.
fn cluster() -> (SimCluster, [NodeId; 3]) {
    let mut sim = SimCluster::new();
    let nodes = [("shop", 'a'), ("db", 'b'), ("blog", 'c')].map(|(text, key)| {
        let node = sim.add_agent(text, 1024);
        let set = [(name("app"), text.parse().expect("a value"))].into();
        let changes = holdfast_domain::NodeChanges { labels: set, ..Default::default() };
        sim.ok(Command::Node(NodeCommand::Configure { node, changes }));
        announce(&mut sim, node, key, 51820).expect("announced");
        node
    });
    for text in ["shop", "blog"] {
        sim.apply(app(text, "1", &[])).expect("applied");
    }
    sim.run(20);
    (sim, nodes)
}

fn plan_of(sim: &SimCluster, node: NodeId) -> NodePlan {
    node_plan(&sim.state, "test", node).expect("a plan")
}

#[test]
fn callers_know_names_from_their_declaration() {
    let (mut sim, [shop, _, blog]) = cluster();
    let mut db = app("db", "1", &["shop/prod"]);
    sim.apply(db.clone()).expect("applied");
    let env = sim.env("db", "prod");
    let names = |sim: &SimCluster, node| {
        let found = plan_of(sim, node).services.envs.remove(&env);
        found.into_iter().flat_map(|found| found.names.into_keys()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(sim.state.instances_of(env).count(), 0);
    assert_eq!([names(&sim, shop), names(&sim, blog)], ["web", ""]);
    assert_eq!(plan_of(&sim, shop).allowed, [(env, [sim.env("shop", "prod")].into())].into());
    sim.run(20);

    let instances = |sim: &SimCluster| sim.state.instances_of(env).map(|(id, _)| id).collect::<Vec<_>>();
    let before = instances(&sim);
    db.processes.get_mut(&name("web")).expect("declared").aliases = ["My_DB".to_owned()].into();
    sim.apply(db).expect("applied");
    sim.run(20);
    assert_eq!((names(&sim, shop).as_str(), instances(&sim)), ("my_db web", before));

    sim.apply(app("db", "2", &["blog/prod"])).expect("applied");
    sim.run(20);
    assert_eq!([names(&sim, shop), names(&sim, blog)], ["", "web"]);
    sim.delete_env(env).expect("deleted");
    assert_eq!(names(&sim, blog), "");
    sim.run(20);
    assert_generations_follow_content(&sim);
}

/// The service address of a process, in the plan of a node.
fn address(sim: &SimCluster, node: NodeId, app: &str, process: &str) -> ServiceAddress {
    plan_of(sim, node).services.envs[&sim.env(app, "prod")].addresses[&name(process)]
}

#[test]
fn service_address_stays_with_its_process() {
    let (mut sim, [shop, ..]) = cluster();
    let mut given = BTreeSet::from([address(&sim, shop, "shop", "web")]);
    let mut deploy = |sim: &mut SimCluster, app: &str, process: &str| {
        let mut manifest = manifest(app, "1", &[(process, 1, 64)], None);
        manifest.network.allow_from.insert("shop/prod".parse().expect("a label"));
        sim.apply(manifest).expect("applied");
        sim.run(20);
        let found = address(sim, shop, app, process);
        (found, given.insert(found))
    };
    let own = address(&sim, shop, "shop", "web");
    let (first, is_new) = deploy(&mut sim, "db", "first");
    assert!(is_new);
    assert!(deploy(&mut sim, "db", "second").1, "the address of a removed process is not reused");
    assert!(deploy(&mut sim, "wiki", "first").1);
    assert_eq!(deploy(&mut sim, "db", "first").0, first, "a process that returns has its address again");

    sim.delete_env(sim.env("db", "prod")).expect("deleted");
    sim.run(20);
    assert_ne!(deploy(&mut sim, "forum", "first").0.block, first.block);
    let (recreated, is_new) = deploy(&mut sim, "db", "third");
    assert!(is_new && recreated.block == first.block, "the app takes its own block again");
    assert_eq!(address(&sim, shop, "shop", "web"), own);
    assert_generations_follow_content(&sim);
}

#[test]
fn aliases_are_host_names_of_one_process() {
    let error = |alias: &str| {
        let mut manifest = manifest("shop", "1", &[("web", 1, 64), ("db", 1, 64)], None);
        manifest.processes.get_mut(&name("db")).expect("declared").aliases = [alias.to_owned()].into();
        manifest.check().err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert_eq!(["my_db", "db", "db.shop.example"].map(error), [""; 3]);
    assert_wording!("alias of another process", error("WEB"));
    for invalid in ["", "a b", "a..b", "db:5432", &"a".repeat(64)] {
        assert_wording!(format!("alias {invalid:?}"), error(invalid));
    }
}

/// Replaces the instance of `db` and lets `seconds` pass, while `tamper` changes the leases. Returns whether the old
/// instance was released, and what `explain` says.
fn replace(seconds: u64, tamper: impl Fn(&mut SimCluster, [NodeId; 3], InstanceId)) -> (bool, String) {
    let (mut sim, nodes) = cluster();
    sim.apply(app("db", "1", &["shop/prod"])).expect("applied");
    sim.run(20);
    let env = sim.env("db", "prod");
    let (old, _) = sim.state.instances_of(env).next().expect("an instance");
    sim.apply(app("db", "2", &["shop/prod"])).expect("applied");
    let mut left = seconds;
    while left > 0 {
        sim.wait(DurationMs::from_secs(1));
        sim.lease_all();
        tamper(&mut sim, nodes, old);
        sim.agents(&mut |_, _| Change::Ready);
        sim.plan();
        let Some(found) = sim.state.instances.get(&old).filter(|found| !found.released) else {
            return (true, String::new());
        };
        left -= u64::from(found.state == InstanceState::Draining);
    }
    assert!(plan_of(&sim, nodes[1]).services.draining.contains(&old));
    (false, format!("{:?}", plan::explain(&sim.state, env, &sim.observed, sim.now)))
}

#[test]
fn draining_waits_for_callers_within_bounds() {
    let lags = |index: usize| {
        move |sim: &mut SimCluster, nodes: [NodeId; 3], _| {
            sim.agent_status(nodes[index]).generation = Default::default()
        }
    };
    let limit = DRAIN_WAIT.as_ms() / 1000;
    for (index, node) in ["shop", "db"].into_iter().enumerate() {
        let (is_released, text) = replace(limit - 2, lags(index));
        assert!(!is_released && text.contains(&format!("agent {node} has not applied")), "{text}");
    }
    assert!(replace(limit + 2, lags(0)).0);
    assert!(replace(3, lags(2)).0, "it may not connect");

    let holds =
        |sim: &mut SimCluster, nodes: [NodeId; 3], old| sim.agent_status(nodes[0]).draining = [old].into();
    let (is_released, text) = replace(10, holds);
    assert!(!is_released && text.contains("connections are still open"), "{text}");
    assert!(replace(20, holds).0);
}

#[test]
fn explain_shows_refused_connections_to_hosts() {
    let (mut sim, [shop, ..]) = cluster();
    let env = sim.env("shop", "prod");
    let (id, _) = sim.state.instances_of(env).next().expect("an instance");
    let notes = vec![InstanceNote::new(NoteKind::ConnectionsRefused, "192.0.2.1:5432")];
    sim.agent_status(shop).notes = Arc::new([(id, notes)].into());
    let lines = plan::explain(&sim.state, env, &sim.observed, sim.now);
    assert_eq!(lines.iter().map(|line| line.fault.subject()).collect::<Vec<_>>(), ["connections of web"]);
}

#[test]
fn explain_shows_refused_connections() {
    let (mut sim, [shop, ..]) = cluster();
    let env = sim.env("shop", "prod");
    let (id, _) = sim.state.instances_of(env).next().expect("an instance");
    let detail = "web.blog.internal:80".to_owned();
    let notes =
        vec![InstanceNote::info("another"), InstanceNote::new(NoteKind::ConnectionsNotAllowed, &detail)];
    sim.agent_status(shop).notes = Arc::new([(id, notes)].into());
    let lines = plan::explain(&sim.state, env, &sim.observed, sim.now);
    assert_eq!(
        lines.into_iter().map(|line| line.fault).collect::<Vec<_>>(),
        [EnvFault::Symptom { process: name("web"), symptom: Symptom::ConnectionsNotAllowed, detail }]
    );
}
