//! Network prefixes of nodes, and the remote hosts in their plans.

use crate::{
    overlay::{announce, announcement},
    sim_cluster::{SimCluster, manifest, name},
};
use holdfast_domain::{
    Addressing, Command, Event, NewToken, NodeCommand, RangeRefusal, Rejection, State, node_plans::node_plan,
    overlay::OverlayCommand,
};
use holdfast_types::{
    ByteSize, Generation, MilliCpu, NodeId,
    manifest::Manifest,
    network::{IpPrefix, Ranges},
    plan::{Capacity, NodePlan, NodeRole},
};
use std::collections::BTreeSet;

fn net(text: &str) -> IpPrefix {
    text.parse().expect("a network")
}

/// The events of this file, for the tests of the codec.
pub fn events() -> Vec<Event> {
    let ranges = Ranges { ipv4: Some(net("10.64.0.0/12")), ipv6: None };
    vec![Event::PrefixesAssigned { ranges, ipv4: vec![(NodeId::from_u128(9), net("10.64.4.0/22"))] }]
}

/// Enrols an agent that never runs anything, and returns its prefixes.
fn join(
    sim: &mut SimCluster,
    text: &str,
    ranges: Ranges,
    networks: &[&str],
) -> Result<Vec<IpPrefix>, Rejection> {
    let mut hash = [7; 32];
    hash[..8].copy_from_slice(&sim.state.head.get().to_be_bytes());
    let token = NewToken { name: name(text), hash, expires: None };
    let events = sim.ok(Command::Node(NodeCommand::CreateJoin { token }));
    let Event::TokenCreated { token: join, .. } = events[0] else { panic!("a token") };
    let host_networks = Some(networks.iter().map(|text| (net(text), "on eth0".to_owned())).collect());
    hash[31] = 8;
    sim.submit(Command::Node(NodeCommand::Enrol {
        addressing: Addressing { ranges, host_networks },
        join,
        name: name(text),
        roles: [NodeRole::Agent].into(),
        capacity: Capacity { memory: ByteSize::default(), cpu: MilliCpu::new(0) },
        labels: Default::default(),
        credential: hash,
    }))?;
    Ok(sim.state.nodes[&sim.node_named(text)].prefixes())
}

fn remove(sim: &mut SimCluster, text: &str) {
    let node = sim.node_named(text);
    sim.disable(node).expect("disabled");
    sim.remove(node, &[]).expect("removed");
}

#[test]
fn prefixes_come_from_the_recorded_ranges_and_are_never_reused() {
    let mut sim = SimCluster::new();
    let unset = Ranges::default();
    let ranges = Ranges { ipv4: Some(net("10.9.0.0/20")), ipv6: Some(net("fd12::/62")) };
    let mut all = join(&mut sim, "a", ranges, &[]).expect("enrolled");
    assert_eq!(all.len(), 1, "one host needs no IPv4 prefix");
    all.extend(join(&mut sim, "b", unset, &[]).expect("enrolled"));
    all.extend(sim.state.nodes[&sim.node_named("a")].ipv4);
    remove(&mut sim, "b");
    for text in ["c", "d"] {
        all.extend(join(&mut sim, text, unset, &[]).expect("enrolled"));
    }
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 8);
    assert!(
        all.iter().all(|one| [ranges.ipv4, ranges.ipv6].iter().flatten().any(|range| range.overlaps(*one)))
    );
    let full = join(&mut sim, "e", unset, &[]).expect_err("four were assigned");
    assert_eq!(full, Rejection::Range(RangeRefusal::Exhausted { range: net("10.9.0.0/20") }));
    assert!(full.to_string().contains("--ipv4-range"), "{full}");
    let wider = Ranges { ipv4: Some(net("10.9.0.0/16")), ipv6: None };
    let full = join(&mut sim, "e", wider, &[]).expect_err("four were assigned");
    assert_eq!(full, Rejection::Range(RangeRefusal::Exhausted { range: net("fd12::/62") }));
    assert!(full.to_string().contains("--ipv6-range"), "{full}");

    let before = sim.state.nodes.clone();
    let prefixes = join(&mut sim, "e", Ranges { ipv6: Some(net("fd13::/48")), ..wider }, &[]);
    assert_eq!(prefixes.expect("enrolled")[1], net("10.9.16.0/22"));
    assert!(before.iter().all(|(id, node)| sim.state.nodes[id].prefixes() == node.prefixes()));
}

#[test]
fn a_host_whose_network_overlaps_is_refused_with_the_cause() {
    let mut sim = SimCluster::new();
    let unset = Ranges::default();
    join(&mut sim, "a", unset, &["10.0.0.0/8"]).expect("the first host is not affected by a default");
    let prefixes = join(&mut sim, "b", unset, &["10.0.0.0/8"]).expect("another default is taken");
    assert_eq!(prefixes[1], net("172.24.4.0/22"));
    let result = join(&mut sim, "c", unset, &["172.25.3.0/24"]);
    assert_refused!(result, "range overlaps a host's network", "172.24.0.0/14", "172.25.3.0/24", "eth0");
    let other = Ranges { ipv4: Some(net("10.9.0.0/16")), ipv6: Some(net("fd12::/48")) };
    let result = join(&mut sim, "c", other, &["172.24.5.0/24"]);
    assert_refused!(result, "block overlaps a host's network", "172.24.4.0/22", "172.24.5.0/24");
    let result = join(&mut sim, "c", other, &["fd12:0:0:7::/64"]);
    assert_refused!(result, "overlap of IPv6 ranges", "--ipv6-range");
    join(&mut sim, "c", other, &["172.25.3.0/24"]).expect("no prefix is in it");
}

/// An app whose instances run on the nodes with this value of the label `rack`.
fn app(app: &str, tag: &str, rack: &str, replicas: u32, allow_from: &[&str]) -> Manifest {
    let mut manifest = manifest(app, tag, &[("web", replicas, 64)], None);
    manifest.network.allow_from =
        allow_from.iter().map(|text| text.parse().expect("an environment")).collect();
    let process = manifest.processes.get_mut(&name("web")).expect("declared");
    process.placement.require = [(name("rack"), rack.parse().expect("a value"))].into();
    manifest
}

fn plan(state: &State, node: NodeId) -> NodePlan {
    node_plan(state, "test", node).expect("a plan")
}

/// Replays the log. A plan that changes must get a new generation, and other nodes cause one only if it
/// changes.
pub fn assert_generations_follow_content(sim: &SimCluster) {
    let content = |plan: NodePlan| (plan.instances, plan.allowed, plan.remote, plan.services);
    let mut state = State::default();
    for envelope in &sim.log {
        let before = state.clone();
        state.apply(envelope);
        for (id, node) in state.nodes.iter().filter(|(id, _)| before.nodes.contains_key(*id)) {
            let old = plan(&before, *id);
            let new = plan(&state, *id);
            assert!(new.generation >= old.generation, "{envelope:?}");
            let is_newer = new.generation > old.generation;
            let differs = content(old) != content(new);
            let is_own = node.generation != before.nodes[id].generation;
            // New prefixes and tunnels concern all nodes.
            let is_global = matches!(envelope.event, Event::PrefixesAssigned { .. } | Event::Overlay(_));
            assert!(is_newer || !differs, "{}: no new generation after {envelope:?}", node.name);
            assert!(
                !is_newer || differs || is_own || is_global,
                "{}: needless after {envelope:?}",
                node.name
            );
        }
    }
}

#[test]
fn plan_lists_related_instances_and_changes_only_with_them() {
    let mut sim = SimCluster::new();
    let [a, b, c, d] = [("a", "x"), ("b", "x"), ("c", "y"), ("d", "z")].map(|(text, rack)| {
        let node = sim.add_agent(text, 1024);
        let set = [(name("rack"), rack.parse().expect("a value"))].into();
        let changes = holdfast_domain::NodeChanges { labels: set, ..Default::default() };
        sim.ok(Command::Node(NodeCommand::Configure { node, changes }));
        announce(&mut sim, node, text.parse().expect("one letter"), 51820).expect("announced");
        node
    });
    let deploy = |sim: &mut SimCluster, manifest| {
        sim.apply(manifest).expect("applied");
        sim.run(40);
    };
    // The grant is older than its client.
    deploy(&mut sim, app("db", "1", "y", 1, &["shop/prod"]));
    deploy(&mut sim, app("shop", "1", "x", 2, &[]));
    deploy(&mut sim, app("blog", "1", "z", 1, &[]));
    let edge = sim.add_edge("edge");
    join(&mut sim, "late", Ranges::default(), &[]).expect("running instances get IPv4 addresses");
    remove(&mut sim, "late");
    let [shop, db, blog] = ["shop", "db", "blog"].map(|app| sim.env(app, "prod"));
    let known = |sim: &SimCluster, node| {
        let envs = plan(&sim.state, node).remote.envs.into_iter();
        envs.map(|(id, env)| (id, env.instances.iter().filter(|one| one.ready).count()))
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(known(&sim, a), [(shop, 1), (db, 1)].into());
    assert_eq!([known(&sim, c), known(&sim, d)], [[(shop, 2)].into(), [].into()]);
    let of_b = plan(&sim.state, b);
    let of_c = plan(&sim.state, c);
    assert!([&of_b, &of_c].iter().all(|plan| plan.allowed == [(db, [shop].into())].into()));
    assert_eq!(of_c.remote.edges, [sim.state.nodes[&edge].overlay_address()].into());
    let ipv4 = of_b.remote.envs[&db].instances[0].ipv4.expect("an address");
    assert_eq!(of_c.remote.ipv4.into_values().collect::<Vec<_>>(), [ipv4]);

    let generations =
        |sim: &SimCluster| -> [Generation; 2] { [c, d].map(|node| plan(&sim.state, node).generation) };
    let before = generations(&sim);
    deploy(&mut sim, app("shop", "2", "x", 2, &[]));
    assert!(generations(&sim)[0] > before[0] && generations(&sim)[1] == before[1]);

    deploy(&mut sim, app("db", "1", "y", 1, &["blog/prod"]));
    assert_eq!([known(&sim, a), known(&sim, c)], [[(shop, 1)].into(), [(blog, 1)].into()]);
    deploy(&mut sim, app("shop", "2", "x", 2, &["db/prod"]));
    for env in [blog, shop] {
        sim.delete_env(env).expect("deleted");
        sim.run(40);
    }
    remove(&mut sim, "edge");
    let remote = plan(&sim.state, c).remote;
    assert!(remote.envs.is_empty() && remote.edges.is_empty());
    assert_generations_follow_content(&sim);
}

#[test]
fn names_reach_other_hosts_only_if_both_are_in_overlay() {
    let mut sim = SimCluster::new();
    let [a, b] = ["a", "b"].map(|text| sim.add_agent(text, 1024));
    sim.apply(manifest("shop", "1", &[("web", 2, 64)], None)).expect("applied");
    sim.run(40);
    let shop = sim.env("shop", "prod");
    for (node, key) in [(a, 'a'), (b, 'b')] {
        let before = plan(&sim.state, node);
        assert!(!before.remote.envs[&shop].instances[0].ready);
        let announcement = announcement(key, 1);
        sim.ok(Command::Overlay(OverlayCommand::Announce { node, announcement }));
        assert!(plan(&sim.state, node).generation > before.generation);
    }
    assert!(plan(&sim.state, a).remote.envs[&shop].instances[0].ready);
}

#[test]
fn host_numbers_wrap_and_skip_used() {
    let mut sim = SimCluster::new();
    let node = sim.add_agent("a", 1024);
    let mut numbers = Vec::new();
    for app in ["shop", "blog", "wiki"] {
        sim.apply(manifest(app, "1", &[("web", 1, 64)], None)).expect("applied");
        sim.run(40);
        numbers.extend(sim.state.instances_of(sim.env(app, "prod")).filter_map(|(_, one)| one.host_number));
        // As after a thousand more deploys.
        let found = std::sync::Arc::make_mut(sim.state.nodes.get_mut(&node).expect("enrolled"));
        found.host_numbers = found.host_numbers.max(1021);
    }
    assert_eq!(numbers, [1, 1022, 2]);
}

/// Events of labels, the overlay, the scheduler and prefixes.
pub fn events_of_hosts() -> Vec<Event> {
    [crate::placement::events(), crate::overlay::events(), crate::node_loss::events(), events()].concat()
}
