//! Labels, spreading, one per host, the spare host, and drains.

use crate::sim_cluster::{SimCluster, crashed, manifest, name, scale};
use holdfast_domain::{
    Command, Event, NodeCommand, Rejection,
    plan::{self, Round},
    state::{DeployState, InstanceState},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    EnvId, InstanceId, Labels, NodeId,
    manifest::{Manifest, Placement, Strategy as Order},
    plan::Reason,
    wait::ProcessWait,
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

pub fn events() -> Vec<Event> {
    vec![Event::NodeConfigured {
        node: NodeId::from_u128(9),
        labels: labels("zone=a"),
        drain_parallel: 2,
        capacity: Default::default(),
    }]
}

fn labels(text: &str) -> Labels {
    text.split_whitespace().map(|label| holdfast_types::parse_label(label).expect("a label")).collect()
}

fn configure(node: NodeId, set: &str, remove: &[&str], drain_parallel: Option<u32>) -> Command {
    let remove = remove.iter().map(|text| name(text)).collect();
    let changes = holdfast_domain::NodeChanges {
        labels: labels(set),
        remove_labels: remove,
        drain_parallel,
        ..Default::default()
    };
    Command::Node(NodeCommand::Configure { node, changes })
}

fn join(sim: &mut SimCluster, node_name: &str, mib: u64, set: &str) -> NodeId {
    let node = sim.add_agent(node_name, mib);
    sim.ok(configure(node, set, &[], None));
    node
}

/// An edge, and agents by name, memory and labels.
fn cluster(hosts: &[(&str, u64, &str)]) -> SimCluster {
    let mut sim = SimCluster::new();
    sim.add_edge("edge");
    for (node_name, mib, set) in hosts {
        sim.wait(holdfast_types::DurationMs::from_ms(1));
        join(&mut sim, node_name, *mib, set);
    }
    sim
}

fn app(app_name: &str, tag: &str, replicas: u32, mib: u64, rules: &Placement) -> Manifest {
    let mut manifest =
        manifest(app_name, tag, &[("web", replicas, mib)], Some(&format!("{app_name}.example")));
    manifest.processes.values_mut().for_each(|process| process.placement = rules.clone());
    manifest.deploy.deadline = holdfast_types::DurationMs::from_secs(600);
    manifest
}

/// Runs until three consecutive passes change nothing.
fn settle(sim: &mut SimCluster) {
    let mut quiet = 0;
    for _ in 0..300 {
        let head = sim.state.head;
        sim.run(1);
        quiet = if sim.state.head == head { quiet + 1 } else { 0 };
        if quiet == 3 {
            return;
        }
    }
    panic!("the planner does not converge");
}

fn deploy(sim: &mut SimCluster, manifest: Manifest) -> EnvId {
    let app_name = manifest.app.to_string();
    sim.apply(manifest).expect("accepted");
    settle(sim);
    let env = sim.env(&app_name, "prod");
    let latest = sim.latest_deploy(env);
    assert_eq!(sim.state.deploys[&latest].state, DeployState::Succeeded, "{}", explained(sim, env));
    env
}

fn live(sim: &SimCluster, env: EnvId) -> BTreeSet<InstanceId> {
    sim.state.instances_of(env).filter(|(_, found)| found.is_live()).map(|(id, _)| id).collect()
}

/// The host of each live instance, sorted.
fn hosts(sim: &SimCluster, env: EnvId) -> Vec<&str> {
    let host = |id| sim.state.nodes[&sim.state.instances[&id].node].name.as_str();
    let mut hosts: Vec<&str> = live(sim, env).into_iter().map(host).collect();
    hosts.sort_unstable();
    hosts
}

fn explained(sim: &SimCluster, env: EnvId) -> String {
    sim.explain(env).iter().map(|line| format!("{}: {}\n", line.fault.subject(), line.fault.why())).collect()
}

fn waits(sim: &SimCluster, env: EnvId) -> Vec<ProcessWait> {
    plan::process_waits(&sim.state, env, &sim.observed, sim.now).into_values().flatten().collect()
}

fn drain(sim: &SimCluster, node: NodeId) -> plan::Drain {
    plan::drain(&sim.state, node, &sim.observed, sim.now).expect("it is draining")
}

fn one_per_host() -> Placement {
    Placement { one_per_host: true, ..Placement::default() }
}

fn spare_host() -> Placement {
    Placement { spare_host: true, ..Placement::default() }
}

fn requiring(text: &str) -> Placement {
    Placement { require: labels(text), ..Placement::default() }
}

#[test]
fn labels_are_set_removed_and_bounded() {
    let mut sim = cluster(&[("a", 64, "zone=x disk=ssd")]);
    let a = sim.node_named("a");
    sim.ok(configure(a, "zone=y", &["disk"], None));
    assert_eq!(sim.state.nodes[&a].labels, labels("zone=y"));
    assert!(sim.ok(configure(a, "zone=y", &["disk"], None)).is_empty());
    let many: String = (0..holdfast_types::limits::NODE_LABELS).map(|nth| format!("l{nth}=x ")).collect();
    for (command, why) in [
        (configure(a, &many, &[], None), "too many labels"),
        (configure(a, "disk=ssd", &["disk"], None), "label set and removed"),
        (configure(a, "", &[], Some(0)), "limit of zero"),
    ] {
        assert_refused!(sim.submit(command), why);
    }
}

#[test]
fn zones_stay_even_through_deploys_and_scaling() {
    let mut sim = cluster(&[
        ("a1", 512, "zone=a"),
        ("a2", 512, "zone=a"),
        ("a3", 512, "zone=a"),
        ("b1", 512, "zone=b"),
    ]);
    let in_b = |sim: &SimCluster, env| hosts(sim, env).iter().filter(|host| **host == "b1").count();
    let mut env = None;
    for tag in ["1", "2", "3"] {
        let env = *env.insert(deploy(&mut sim, app("shop", tag, 6, 64, &Placement::default())));
        assert_eq!(hosts(&sim, env), ["a1", "a2", "a3", "b1", "b1", "b1"], "release {tag}");
    }
    let env = env.expect("deployed");
    for replicas in [4, 2] {
        sim.ok(scale(env, "web", replicas));
        settle(&mut sim);
        assert_eq!(in_b(&sim, env), replicas as usize / 2);
    }
}

#[test]
fn scale_down_picks_fullest_host_not_newest_instance() {
    let mut sim = cluster(&[("a", 512, "")]);
    let env = deploy(&mut sim, app("shop", "1", 2, 64, &Placement::default()));
    join(&mut sim, "b", 512, "");
    for replicas in [3, 2] {
        sim.ok(scale(env, "web", replicas));
        settle(&mut sim);
    }
    assert_eq!(hosts(&sim, env), ["a", "b"]);
}

#[test]
fn preferred_nodes_are_used_until_they_are_full() {
    let mut sim = cluster(&[("a", 512, ""), ("b", 128, "disk=ssd")]);
    let rules = Placement { prefer: labels("disk=ssd"), ..Placement::default() };
    let env = deploy(&mut sim, app("shop", "1", 3, 64, &rules));
    assert_eq!(hosts(&sim, env), ["a", "b", "b"]);
}

#[test]
fn one_per_host_rolls_with_as_many_replicas_as_hosts() {
    // In the second cluster only one host has room for two at a time.
    for sizes in [[128, 128, 128], [64, 128, 64]] {
        let mut sim = cluster(&[("a", sizes[0], ""), ("b", sizes[1], ""), ("c", sizes[2], "")]);
        for tag in ["1", "2", "3"] {
            let env = deploy(&mut sim, app("shop", tag, 3, 64, &one_per_host()));
            assert_eq!(hosts(&sim, env), ["a", "b", "c"]);
        }
    }
}

#[test]
fn rule_change_replaces_only_violating_instances() {
    for order in [Order::Rolling, Order::Recreate] {
        let shop = |rules: &Placement| {
            let mut manifest = app("shop", "1", 3, 64, rules);
            manifest.deploy.strategy = order;
            manifest
        };
        let mut sim = cluster(&[("a", 512, "disk=ssd"), ("b", 512, "disk=ssd"), ("c", 512, "")]);
        let env = deploy(&mut sim, shop(&Placement::default()));
        let first = live(&sim, env);
        deploy(&mut sim, shop(&Placement { prefer: labels("disk=ssd"), ..Placement::default() }));
        assert_eq!(live(&sim, env), first);
        deploy(&mut sim, shop(&requiring("disk=ssd")));
        assert_eq!((hosts(&sim, env), (&live(&sim, env) & &first).len()), (vec!["a", "a", "b"], 2));
        deploy(&mut sim, shop(&one_per_host()));
        assert_eq!((hosts(&sim, env), (&live(&sim, env) & &first).len()), (vec!["a", "b", "c"], 2));
    }
}

#[test]
fn instance_serves_until_moved_after_node_loses_label() {
    let mut sim = cluster(&[("a", 512, "disk=ssd"), ("b", 512, "")]);
    let env = deploy(&mut sim, app("shop", "1", 1, 64, &requiring("disk=ssd")));
    sim.ok(configure(sim.node_named("a"), "", &["disk"], None));
    settle(&mut sim);
    assert_eq!(hosts(&sim, env), ["a"]);
    let found = waits(&sim, env);
    let lacks_label = |wait: &ProcessWait| match wait {
        ProcessWait::MissingLabels { node, labels, .. } => *node == name("a") && labels == "disk=ssd",
        _ => false,
    };
    assert!(found.iter().any(lacks_label), "{found:?}");
    assert!(plan::next_wake(&sim.state, env, &sim.observed, sim.now).is_some());
    sim.ok(configure(sim.node_named("b"), "disk=ssd", &[], None));
    settle(&mut sim);
    assert_eq!(hosts(&sim, env), ["b"]);
}

#[test]
fn placement_is_explained_host_by_host() {
    let ssd = "disk=ssd zone=x";
    let mut sim = cluster(&[("a", 512, ssd), ("b", 512, "disk=hdd"), ("c", 32, ssd), ("d", 512, ssd)]);
    sim.ok(Command::Node(NodeCommand::Drain { node: sim.node_named("d") }));
    let rules = Placement { one_per_host: true, prefer: labels("gpu=yes"), ..requiring("disk=ssd") };
    let env = deploy(&mut sim, app("shop", "1", 1, 64, &rules));
    join(&mut sim, "e", 512, "disk=ssd gpu=yes");
    let rows = plan::candidates(&sim.state, env, &sim.observed, sim.now);
    let rows: Vec<String> =
        rows.iter().map(|row| format!("{} {} {}", row.node, row.instances.len(), row.why)).collect();
    let labelled = "has the required disk=ssd; lacks the preferred gpu=yes; zone x has 1 of 1";
    let expected = [
        format!("a 1 {labelled}; already has an instance (one_per_host)"),
        "e 0 has the required disk=ssd; has the preferred gpu=yes; choice 1 for another instance: 512Mi free"
            .into(),
        "b 0 lacks the preferred gpu=yes; lacks the required disk=ssd".into(),
        format!("c 0 {labelled}; has 32Mi of memory left and 64Mi is required"),
        format!("d 0 {labelled}; takes no instances (draining)"),
    ];
    assert_eq!(rows.len(), expected.len());
    rows.iter().zip(&expected).for_each(|(row, start)| assert!(row.starts_with(start), "{row}"));
    sim.ok(scale(env, "web", 3));
    settle(&mut sim);
    let why = explained(&sim, env);
    assert_wording!("each node has its reason", why);
    assert!(why.contains("64Mi") && !why.contains("32Mi"), "{why}");
}

#[test]
fn spare_host_is_reserved_until_host_loss() {
    let mut sim = cluster(&[("a", 256, "")]);
    let refused = sim.apply(app("shop", "1", 1, 64, &spare_host()));
    assert_refused!(refused, "no spare host", "1 of");
    let b = join(&mut sim, "b", 256, "");
    let env = deploy(&mut sim, app("shop", "1", 4, 64, &spare_host()));
    assert!(matches!(sim.submit(scale(env, "web", 5)), Err(Rejection::NoSpareHost { .. })));
    let refused =
        sim.apply(app("blog", "1", 1, 64, &Placement::default())).expect_err("it would take the room");
    let Rejection::NoSpareHost { process, .. } = refused else { panic!("{refused:?}") };
    assert_eq!(process, "another environment");
    sim.machine(b).up = false;
    sim.run(40);
    assert_eq!(hosts(&sim, env), ["a"; 4]);
    assert_wording!("spare host is lost", explained(&sim, env));
    // Scaling down is always accepted.
    sim.ok(scale(env, "web", 2));
    settle(&mut sim);
    deploy(&mut sim, app("shop", "2", 4, 64, &spare_host()));
}

/// Plans every environment against one state, as the server does.
fn round(sim: &mut SimCluster) {
    sim.wait(holdfast_types::DurationMs::from_secs(1));
    sim.lease_all();
    sim.agents(&mut |_, _| holdfast_types::plan::Change::Ready);
    let mut round = Round::default();
    let state = sim.state.clone();
    let steps: Vec<_> =
        state.envs.keys().flat_map(|env| round.rollout(&state, *env, &sim.observed, sim.now)).collect();
    steps.into_iter().for_each(|step| drop(sim.step(step)));
}

#[test]
fn environments_in_one_round_do_not_double_book_memory() {
    let mut sim = cluster(&[("a", 64, ""), ("b", 64, ""), ("c", 64, "")]);
    for app_name in ["one", "two", "three"] {
        sim.apply(app(app_name, "1", 1, 64, &Placement::default())).expect("accepted");
    }
    round(&mut sim);
    assert_eq!(sim.state.instances.len(), 3);
}

#[test]
fn drain_respects_concurrency_limit() {
    for (order, parallel) in [(Order::Rolling, 1), (Order::Rolling, 3), (Order::Recreate, 2)] {
        let mut sim = cluster(&[("a", 1024, "")]);
        for nth in 0..5 {
            let mut manifest = app(&format!("app{nth}"), "1", 2, 64, &Placement::default());
            manifest.deploy.strategy = order;
            deploy(&mut sim, manifest);
        }
        let a = sim.node_named("a");
        join(&mut sim, "b", 1024, "");
        sim.ok(configure(a, "", &[], Some(parallel)));
        sim.ok(Command::Node(NodeCommand::Drain { node: a }));
        let mut most = 0;
        let mut was_explained = false;
        for _ in 0..80 {
            round(&mut sim);
            let is_moving = |env: &&EnvId| match order {
                Order::Rolling => live(&sim, **env).len() > 2,
                Order::Recreate => {
                    sim.state.instances_of(**env).any(|(_, it)| it.state == InstanceState::Draining)
                }
            };
            most = most.max(sim.state.envs.keys().filter(is_moving).count());
            let mut all_waits = sim.state.envs.keys().flat_map(|env| waits(&sim, *env));
            was_explained |= all_waits.any(|wait| matches!(wait, ProcessWait::DrainTurn { .. }));
            assert_eq!(drain(&sim, a).stuck, [""; 0]);
        }
        assert_eq!((most, drain(&sim, a).left), (parallel as usize, 0), "{order:?}");
        assert!(was_explained, "{order:?}");
    }
}

#[test]
fn stuck_drain_reports_reason_and_blocks_no_other_process() {
    let mut sim = cluster(&[("a", 512, "disk=ssd")]);
    let pinned = deploy(&mut sim, app("db", "1", 1, 64, &requiring("disk=ssd")));
    let free = deploy(&mut sim, app("shop", "1", 1, 64, &Placement::default()));
    let a = sim.node_named("a");
    let b = join(&mut sim, "b", 512, "");
    sim.ok(configure(a, "", &[], Some(1)));
    sim.ok(Command::Node(NodeCommand::Drain { node: a }));
    settle(&mut sim);
    assert_eq!((hosts(&sim, pinned), hosts(&sim, free)), (vec!["a"], vec!["b"]));
    let why = "db/prod web: no node has room: a node lacks the required disk=ssd; a node takes no instances (draining)";
    assert_eq!(drain(&sim, a), plan::Drain { left: 1, stuck: vec![why.to_owned()] });
    sim.ok(configure(b, "disk=ssd", &[], None));
    sim.plan();
    assert!(drain(&sim, a).stuck.is_empty());
    let replacement = live(&sim, pinned).into_iter().find(|id| sim.state.instances[id].node == b);
    sim.report(replacement.expect("placed"), crashed(Reason::Exited));
    let message = &drain(&sim, a).stuck[0];
    assert_wording!("replacement crashes", message);
    assert!(message.contains("1 time"), "{message}");
    let mut silent = sim.clone();
    silent.observed.nodes.remove(&a);
    assert_wording!("drain of a silent node", drain(&silent, a).stuck[0]);
    settle(&mut sim);
    assert_eq!(drain(&sim, a), plan::Drain { left: 0, stuck: Vec::new() });
}

/// Hosts by memory in units of 64 MiB, zone and disk.
fn any_cluster() -> impl Strategy<Value = Vec<(u64, u8, bool)>> {
    prop::collection::vec((1..9u64, 0..3u8, any::<bool>()), 2..6)
}

fn built(hosts: &[(u64, u8, bool)]) -> SimCluster {
    let mut sim = cluster(&[]);
    for (nth, (units, zone, ssd)) in hosts.iter().enumerate() {
        join(&mut sim, &format!("n{nth}"), units * 64, &format!("zone={zone} ssd={ssd}"));
    }
    sim
}

fn any_rules() -> impl Strategy<Value = Placement> {
    (0..3usize, any::<bool>()).prop_map(|(kind, one_per_host)| Placement {
        require: labels(["", "ssd=true", ""][kind]),
        prefer: labels(["", "", "ssd=true"][kind]),
        one_per_host,
        spare_host: false,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    /// The simulator checks memory and availability after every event.
    #[test]
    fn a_deploy_finishes_within_its_rules_if_there_is_room(
        machines in any_cluster(),
        releases in prop::collection::vec((any_rules(), 0..2u8), 1..4),
        replicas in 1..5u32,
    ) {
        let mut sim = built(&machines);
        for (rules, tag) in releases {
            let allowed = || machines.iter().filter(|(_, _, ssd)| *ssd || rules.require.is_empty());
            let units: u64 = allowed().map(|(units, _, _)| units).sum();
            if units <= u64::from(replicas) || (rules.one_per_host && allowed().count() < replicas as usize) {
                continue;
            }
            let env = deploy(&mut sim, app("shop", &tag.to_string(), replicas, 64, &rules));
            let nodes: Vec<NodeId> = live(&sim, env).iter().map(|id| sim.state.instances[id].node).collect();
            prop_assert_eq!(nodes.len(), replicas as usize);
            prop_assert!(nodes.iter().all(|node| rules.allows(&sim.state.nodes[node].labels)));
            prop_assert!(!rules.one_per_host || nodes.iter().collect::<BTreeSet<_>>().len() == nodes.len());
        }
    }

    #[test]
    fn zones_and_their_hosts_differ_by_at_most_one(machines in any_cluster(), counts in [1..9u32, 1..9u32]) {
        let mut sim = built(&machines.iter().map(|(_, zone, ssd)| (16, *zone, *ssd)).collect::<Vec<_>>());
        let env = deploy(&mut sim, app("shop", "1", counts[0], 64, &Placement::default()));
        deploy(&mut sim, app("shop", "2", counts[0], 64, &Placement::default()));
        sim.ok(scale(env, "web", counts[1]));
        settle(&mut sim);
        let mut zones = BTreeMap::<u8, Vec<usize>>::new();
        let used = hosts(&sim, env);
        for (nth, (_, zone, _)) in machines.iter().enumerate() {
            zones.entry(*zone).or_default().push(used.iter().filter(|host| **host == format!("n{nth}")).count());
        }
        let is_even = |counts: &Vec<usize>| counts.iter().all(|one| counts.iter().all(|other| *one <= other + 1));
        prop_assert!(zones.values().all(is_even), "{:?}", zones);
        prop_assert!(is_even(&zones.values().map(|hosts| hosts.iter().sum()).collect()), "{:?}", zones);
    }

    #[test]
    fn spare_host_allows_full_recovery_from_any_host_loss(
        machines in any_cluster(),
        apps in prop::collection::vec((any_rules(), any::<bool>(), 1..4u32, 16..130u64), 1..6),
    ) {
        let mut sim = built(&machines);
        let mut protected = Vec::new();
        for (nth, (rules, spare_host, replicas, mib)) in apps.into_iter().enumerate() {
            let app_name = format!("app{nth}");
            if sim.apply(app(&app_name, "1", replicas, mib, &Placement { spare_host, ..rules })).is_ok() {
                settle(&mut sim);
                protected.extend(spare_host.then(|| (sim.env(&app_name, "prod"), replicas as usize)));
            }
        }
        for nth in 0..machines.len() {
            let mut sim = sim.clone();
            sim.disable(sim.node_named(&format!("n{nth}"))).expect("accepted");
            settle(&mut sim);
            for (env, replicas) in &protected {
                prop_assert_eq!(live(&sim, *env).len(), *replicas, "without n{}: {}", nth, explained(&sim, *env));
            }
        }
    }
}
