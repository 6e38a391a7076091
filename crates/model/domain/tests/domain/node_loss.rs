//! The loss of nodes: leases, suspicion, unique processes, and the limits of moves.

use crate::sim_cluster::{SimCluster, decision, manifest, name};
use holdfast_domain::{
    Alert, ClusterCommand, Command, Content, DeployCommand, Event, InstanceCommand, NodeCommand, NodeHealth,
    PARTIAL_VIEW_REMOVES_NOTHING, Rejection, SchedulerCommand, SchedulerEvent, hosts::Host, node_plans, plan,
    state::InstanceState,
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    DurationMs, InstanceId, NodeId,
    env_fault::EnvFault,
    manifest::Manifest,
    plan::{Change, NodeRole},
    wait::ProcessWait,
};

/// One event of each kind, for the codec tests.
pub fn events() -> Vec<Event> {
    let alert = Alert::Suspicion;
    let confirmed = SimCluster::new().confirmed(&[PARTIAL_VIEW_REMOVES_NOTHING]);
    let all = [
        SchedulerEvent::LossConfirmed { node: NodeId::from_u128(9), confirmed },
        SchedulerEvent::AlertRaised { alert, text: "2 of 3".into() },
        SchedulerEvent::AlertCleared { alert },
    ];
    all.map(Event::Scheduler).into()
}

/// Hosts with an agent and an edge each, and this app.
fn hosts<const N: usize>(names: [&str; N], mib: u64, app: Manifest) -> (SimCluster, [NodeId; N]) {
    let mut sim = SimCluster::new();
    let nodes = names.map(|text| sim.add_host(text, mib));
    sim.apply(app).expect("accepted");
    seconds(&mut sim, 10);
    (sim, nodes)
}

fn web(replicas: u32) -> Manifest {
    manifest("shop", "1", &[("web", replicas, 64)], Some("shop.example"))
}

fn unique(tag: &str) -> Manifest {
    let mut app = manifest("shop", tag, &[("web", 1, 64)], Some("shop.example"));
    app.processes.values_mut().for_each(|process| process.unique = true);
    app
}

fn seconds(sim: &mut SimCluster, count: u32) {
    for _ in 0..count {
        sim.wait(DurationMs::from_secs(1));
        sim.lease_all();
        sim.agents(&mut |_, _| Change::Ready);
        let alerts = plan::alerts(&sim.state, &sim.observed, sim.now);
        alerts.into_iter().for_each(|step| drop(sim.step(step)));
        sim.plan();
    }
}

/// The nodes of the backends in the plan of edges.
fn routed(sim: &SimCluster) -> Vec<NodeId> {
    let routes = node_plans::edge_plan(&sim.state, "test").routes;
    let backends = routes.values().flat_map(|route| &route.backends);
    backends.map(|backend| sim.state.instances[&backend.instance].node).collect()
}

fn placed(sim: &SimCluster) -> usize {
    sim.log.iter().filter(|found| matches!(found.event, Event::InstanceAllocated { .. })).count()
}

fn raised(sim: &SimCluster) -> Vec<Alert> {
    sim.state.scheduler.alerts.keys().copied().collect()
}

fn explained(sim: &SimCluster) -> String {
    let lines = sim.explain(sim.env("shop", "prod"));
    lines.iter().map(|line| format!("{:?} {}\n", line.severity, line.fault)).collect()
}

/// Whether the explanation has a line about a host, and if so, whether that is a problem.
fn is_host_problem(sim: &SimCluster, host: &str) -> Option<bool> {
    let lines = sim.explain(sim.env("shop", "prod"));
    let line =
        lines.iter().find(|line| matches!(&line.fault, EnvFault::Node { node, .. } if node == host))?;
    Some(matches!(line.severity, plan::Severity::Problem))
}

fn confirm(sim: &mut SimCluster, node: NodeId, acknowledged: &[&str]) -> Result<Vec<Event>, Rejection> {
    let shown = Content::of_removal(&sim.state, node);
    let confirmed = sim.confirmed(acknowledged);
    sim.submit(Command::Scheduler(SchedulerCommand::ConfirmLost { node, shown, confirmed }))
}

fn only(sim: &SimCluster) -> (InstanceId, NodeId) {
    let live = sim.state.instances.iter().filter(|(_, found)| found.is_live());
    let live: Vec<_> = live.map(|(id, found)| (*id, found.node)).collect();
    assert_eq!(live.len(), 1, "{live:?}");
    live[0]
}

#[test]
fn lost_host_is_routed_until_lease_expires_then_replaced() {
    let (mut sim, [a, b]) = hosts(["a", "b"], 512, web(2));
    sim.machine(a).up = false;
    seconds(&mut sim, 9);
    assert_eq!(placed(&sim), 2);
    let end = sim.now.plus(DurationMs::from_secs(1));
    assert_eq!(plan::next_expiry(&sim.state, &sim.observed, sim.now), Some(end));
    seconds(&mut sim, 1);
    assert_eq!(placed(&sim), 3);
    assert!(routed(&sim).contains(&a), "it may only be cut off from the control plane");
    assert_eq!(is_host_problem(&sim, "a"), Some(true), "{}", explained(&sim));
    seconds(&mut sim, 4);
    assert_eq!(routed(&sim), [b, b], "its edge is not waited for");
    seconds(&mut sim, 4);
    let lines = sim.explain(sim.env("shop", "prod"));
    assert_eq!(is_host_problem(&sim, "a"), Some(false), "{lines:?}");
    assert!(
        !lines.iter().any(|line| matches!(line.severity, plan::Severity::Problem)),
        "it has converged without the node: {lines:?}"
    );
    sim.machine(a).up = true;
    for _ in 0..5 {
        seconds(&mut sim, 1);
        assert_eq!(routed(&sim), [b, b]);
    }
    assert_eq!((sim.state.instances_on(a).count(), raised(&sim)), (0, vec![]));
}

#[test]
fn instance_without_alternative_node_is_not_restarted() {
    let (mut sim, [a, _]) = hosts(["a", "b"], 64, web(2));
    let before = routed(&sim);
    sim.machine(a).up = false;
    seconds(&mut sim, 100);
    assert_eq!(routed(&sim), before);
    let waits = plan::process_waits(&sim.state, sim.env("shop", "prod"), &sim.observed, sim.now);
    let offline = ProcessWait::OfflineNodes { count: 1, has_volumes: false };
    assert!(waits[&name("web")].contains(&offline), "{waits:?}");
    sim.machine(a).up = true;
    seconds(&mut sim, 5);
    assert_eq!((routed(&sim), placed(&sim)), (before, 2));
}

#[test]
fn new_or_paused_leader_gives_nodes_grace_period() {
    let (mut sim, [a, ..]) = hosts(["a", "b", "c"], 512, web(3));
    sim.machine(a).up = false;
    sim.observed.since = sim.now;
    sim.observed.nodes = Default::default();
    seconds(&mut sim, 19);
    sim.observed.resumed = sim.now;
    seconds(&mut sim, 9);
    assert_eq!(sim.state.nodes[&a].health, NodeHealth::Reachable);
    seconds(&mut sim, 1);
    assert_eq!(sim.state.nodes[&a].health, NodeHealth::Offline);
}

#[test]
fn only_the_node_beside_a_lost_server_gets_no_grace_period() {
    let (mut sim, [a, b, ..]) = hosts(["a", "b", "c", "d", "e"], 512, web(5));
    let server = NodeId::from_u128(7);
    // Every machine with Docker has the second address.
    let host = |last: u8| Host {
        own: [[10, 0, 0, last], [172, 17, 0, 1]].map(std::net::IpAddr::from).into(),
        ..Host::default()
    };
    let addresses = vec![(a, Some(host(1))), (b, Some(host(2))), (server, Some(host(1)))];
    sim.submit(Command::Cluster(ClusterCommand::RecordAddresses { hosts: addresses })).expect("recorded");
    sim.machine(a).up = false;
    sim.machine(b).up = false;
    sim.observed.since = sim.now;
    sim.observed.nodes = Default::default();
    sim.observed.lost_servers = [server].into();
    seconds(&mut sim, 9);
    assert_eq!(placed(&sim), 5, "it gets a whole lease");
    seconds(&mut sim, 1);
    assert_eq!((sim.state.nodes[&a].health, placed(&sim)), (NodeHealth::Offline, 6));
    seconds(&mut sim, 9);
    assert_eq!(sim.state.nodes[&b].health, NodeHealth::Reachable, "it may still look for the leader");
}

#[test]
fn new_node_is_not_offline_before_first_lease() {
    let (mut sim, _) = hosts(["a"], 512, web(1));
    seconds(&mut sim, 60);
    let new = sim.add_agent("new", 64);
    sim.observed.nodes.remove(&new);
    sim.machine(new).up = false;
    seconds(&mut sim, 19);
    assert_eq!(sim.state.nodes[&new].health, NodeHealth::Reachable);
    seconds(&mut sim, 1);
    assert_eq!(sim.state.nodes[&new].health, NodeHealth::Offline);
}

#[test]
fn brief_staggered_host_outages_move_nothing() {
    let (mut sim, [a, b, _]) = hosts(["a", "b", "c"], 512, web(3));
    sim.machine(a).up = false;
    seconds(&mut sim, 3);
    sim.machine(b).up = false;
    seconds(&mut sim, 60);
    assert_eq!(raised(&sim), [Alert::Suspicion]);
    let message = explained(&sim);
    assert_wording!("most nodes silent", message);
    assert!(message.contains("2 of 3"), "{message}");
    sim.machine(a).up = true;
    seconds(&mut sim, 8);
    sim.machine(b).up = true;
    seconds(&mut sim, 30);
    assert_eq!((placed(&sim), raised(&sim)), (3, vec![]));
}

#[test]
fn a_suspicion_ends_when_the_loss_is_confirmed() {
    let (mut sim, [a, b, c]) = hosts(["a", "b", "c"], 512, web(3));
    assert!(confirm(&mut sim, a, &[PARTIAL_VIEW_REMOVES_NOTHING]).is_err(), "it is not offline");
    [a, b].into_iter().for_each(|node| sim.machine(node).up = false);
    seconds(&mut sim, 30);
    assert!(confirm(&mut sim, a, &[]).is_err(), "nothing is acknowledged");
    confirm(&mut sim, a, &[PARTIAL_VIEW_REMOVES_NOTHING]).expect("it is offline");
    seconds(&mut sim, 1);
    assert_eq!(placed(&sim), 4, "the confirmed one at once");
    seconds(&mut sim, 20);
    assert_eq!((routed(&sim), raised(&sim)), (vec![c, c, c], vec![]));
    sim.machine(a).up = true;
    seconds(&mut sim, 1);
    assert!(!sim.state.scheduler.is_lost(a), "the confirmation is of one loss");
}

/// The simulator checks `unique_runs_once` at every placement.
#[test]
fn unique_process_stops_first_in_deploys_and_drains() {
    let (mut sim, _) = hosts(["a", "b"], 512, unique("1"));
    let env = sim.env("shop", "prod");
    sim.apply(unique("2")).expect("accepted");
    seconds(&mut sim, 15);
    assert_eq!(plan::serves(&sim.state, env), "release 2 still serves");
    let (_, node) = only(&sim);
    sim.ok(Command::Node(NodeCommand::Drain { node }));
    seconds(&mut sim, 15);
    assert_eq!((routed(&sim).len(), placed(&sim)), (1, 3));
    let (_, node) = only(&sim);
    let process = name("web");
    let deploy = sim.state.envs[&env].target().expect("it serves");
    let more = DeployCommand::Scale { env, process: process.clone(), replicas: 2 };
    let late = InstanceCommand::Allocate { env, process, deploy, node };
    assert_refused!(decision(&sim, &Command::Deploy(more)), "scaling of a unique process");
    assert_refused!(decision(&sim, &Command::Instance(late)), "second instance of a unique process");
}

#[test]
fn unique_process_moves_only_after_confirmed_host_loss() {
    let (mut sim, _) = hosts(["a", "b"], 512, unique("1"));
    let (first, node) = only(&sim);
    sim.machine(node).up = false;
    seconds(&mut sim, 300);
    assert_eq!((placed(&sim), sim.state.instances[&first].state), (1, InstanceState::Ready));
    let command = format!("holdfast nodes confirm-lost {}", sim.state.nodes[&node].name);
    assert!(explained(&sim).contains(&command), "{}", explained(&sim));
    confirm(&mut sim, node, &[PARTIAL_VIEW_REMOVES_NOTHING]).expect("it is offline");
    seconds(&mut sim, 8);
    assert_ne!(only(&sim).1, node);
    assert_eq!(routed(&sim).len(), 1);
}

/// Cuts off the host of an instance until it is replaced; returns how many seconds that took.
fn flap(sim: &mut SimCluster) -> u32 {
    let node = routed(sim)[0];
    let before = placed(sim);
    sim.machine(node).up = false;
    let took = (1..=400).find(|_| {
        seconds(sim, 1);
        placed(sim) > before
    });
    seconds(sim, 5);
    sim.machine(node).up = true;
    seconds(sim, 3);
    took.unwrap_or(u32::MAX)
}

#[test]
fn rescheduling_backs_off_on_repeated_host_failures() {
    let (mut sim, _) = hosts(["a", "b"], 512, web(1));
    let waits: Vec<u32> = (0..6).map(|_| flap(&mut sim)).collect();
    assert_eq!(waits, [10, 10, 10, 12, 32, 72]);
    sim.wait(holdfast_domain::MOVE_WINDOW);
    seconds(&mut sim, 1);
    assert_eq!([flap(&mut sim), flap(&mut sim)], [10, 10]);
}

#[test]
fn hourly_move_limit_stops_moves_and_alerts() {
    let (mut sim, _) = hosts(["a", "b"], 8192, web(60));
    while raised(&sim).is_empty() {
        assert!(flap(&mut sim) < 100 && placed(&sim) < 300, "{}", placed(&sim));
    }
    assert_eq!(raised(&sim), [Alert::MoveLimit]);
    assert_eq!(flap(&mut sim), u32::MAX);
    sim.wait(holdfast_domain::MOVE_WINDOW);
    seconds(&mut sim, 1);
    assert_eq!((flap(&mut sim), raised(&sim)), (10, vec![]));
}

#[test]
fn edge_on_new_host_gets_startup_grace_period() {
    let (mut sim, _) = hosts(["a", "b"], 512, web(2));
    seconds(&mut sim, 60);
    let new = sim.add_host("c", 512);
    sim.machine(new).roles.remove(&NodeRole::Edge);
    sim.observed.nodes.get_mut(&new).expect("heard").edge = None;
    seconds(&mut sim, 29);
    assert_eq!(raised(&sim), []);
    seconds(&mut sim, 2);
    assert_eq!(raised(&sim), [Alert::EdgeDown]);
}

#[test]
fn unresponsive_edge_on_live_host_raises_alert() {
    let (mut sim, [a, _]) = hosts(["a", "b"], 512, web(2));
    sim.machine(a).roles.remove(&NodeRole::Edge);
    seconds(&mut sim, 30);
    assert_eq!(raised(&sim), [Alert::EdgeDown]);
    sim.machine(a).roles.insert(NodeRole::Edge);
    seconds(&mut sim, 1);
    assert_eq!(raised(&sim), []);
}
