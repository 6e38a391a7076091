//! The loss of nodes: leases, suspicion, unique processes, and the limits of moves.

use crate::world::{World, decision, manifest, name};
use holdfast_domain::{
    Alert, Command, Content, DeployCommand, Event, InstanceCommand, NodeCommand, NodeHealth,
    PARTIAL_VIEW_REMOVES_NOTHING, Rejection, SchedulerCommand, SchedulerEvent, node_plans, plan,
    state::InstanceState,
};
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, NodeId,
    manifest::Manifest,
    plan::{Change, NodeRole},
};

/// One of each, for the tests of their stored form.
pub fn events() -> Vec<Event> {
    let (alert, confirmed) = (Alert::Suspicion, World::new().confirmed(&[PARTIAL_VIEW_REMOVES_NOTHING]));
    let all = [
        SchedulerEvent::LossConfirmed { node: NodeId::from_u128(9), confirmed },
        SchedulerEvent::AlertRaised { alert, text: "2 of 3".into() },
        SchedulerEvent::AlertCleared { alert },
    ];
    all.map(Event::Scheduler).into()
}

/// Hosts with an agent and an edge each, and this app.
fn hosts<const N: usize>(names: [&str; N], mib: u64, app: Manifest) -> (World, [NodeId; N]) {
    let mut world = World::new();
    let nodes =
        names.map(|text| world.node(text, &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(mib)));
    world.apply(app).expect("accepted");
    seconds(&mut world, 10);
    (world, nodes)
}

fn web(replicas: u32) -> Manifest {
    manifest("shop", "1", &[("web", replicas, 64)], Some("shop.example"))
}

fn unique(tag: &str) -> Manifest {
    let mut app = manifest("shop", tag, &[("web", 1, 64)], Some("shop.example"));
    app.processes.values_mut().for_each(|process| process.unique = true);
    app
}

fn seconds(world: &mut World, count: u32) {
    for _ in 0..count {
        world.wait(DurationMs::from_secs(1));
        world.lease_all();
        world.agents(&mut |_, _| Change::Ready);
        let alerts = plan::alerts(&world.state, &world.observed, world.now);
        alerts.into_iter().for_each(|step| drop(world.step(step)));
        world.plan();
    }
}

fn power(world: &mut World, node: NodeId, up: bool) {
    world.machines.get_mut(&node).expect("known").up = up;
}

/// The nodes of the backends in the plan of edges.
fn routed(world: &World) -> Vec<NodeId> {
    let routes = node_plans::edge_plan(&world.state, "test").routes;
    let backends = routes.values().flat_map(|route| &route.backends);
    backends.map(|backend| world.state.instances[&backend.instance].node).collect()
}

fn placed(world: &World) -> usize {
    world.log.iter().filter(|found| matches!(found.event, Event::InstanceAllocated { .. })).count()
}

fn raised(world: &World) -> Vec<Alert> {
    world.state.scheduler.alerts.keys().copied().collect()
}

fn explained(world: &World) -> String {
    format!("{:?}", plan::explain(&world.state, world.env("shop", "prod"), &world.observed, world.now))
}

fn confirm(world: &mut World, node: NodeId, acknowledged: &[&str]) -> Result<Vec<Event>, Rejection> {
    let (shown, confirmed) = (Content::of_removal(&world.state, node), world.confirmed(acknowledged));
    world.submit(Command::Scheduler(SchedulerCommand::ConfirmLost { node, shown, confirmed }))
}

fn only(world: &World) -> (InstanceId, NodeId) {
    let live = world.state.instances.iter().filter(|(_, found)| found.is_live());
    let live: Vec<_> = live.map(|(id, found)| (*id, found.node)).collect();
    assert_eq!(live.len(), 1, "{live:?}");
    live[0]
}

#[test]
fn one_of_two_hosts_is_replaced_when_its_lease_ends_and_routed_to_until_then() {
    let (mut world, [a, b]) = hosts(["a", "b"], 512, web(2));
    power(&mut world, a, false);
    seconds(&mut world, 9);
    assert_eq!(placed(&world), 2);
    let end = world.now.plus(DurationMs::from_secs(1));
    assert_eq!(plan::next_expiry(&world.state, &world.observed, world.now), Some(end));
    seconds(&mut world, 1);
    assert_eq!(placed(&world), 3);
    assert!(routed(&world).contains(&a), "it may only be cut off from the control plane");
    assert!(explained(&world).contains("Problem, subject: \"node a\""), "{}", explained(&world));
    seconds(&mut world, 4);
    assert_eq!(routed(&world), [b, b], "its edge is not waited for");
    seconds(&mut world, 4);
    let said = explained(&world);
    assert!(
        said.contains("node a") && !said.contains("Problem"),
        "it has converged without the node: {said}"
    );
    power(&mut world, a, true);
    for _ in 0..5 {
        seconds(&mut world, 1);
        assert_eq!(routed(&world), [b, b]);
    }
    assert_eq!((world.state.instances_on(a).count(), raised(&world)), (0, vec![]));
}

#[test]
fn an_instance_that_has_no_other_place_stays_and_is_not_restarted() {
    let (mut world, [a, _]) = hosts(["a", "b"], 64, web(2));
    let before = routed(&world);
    power(&mut world, a, false);
    seconds(&mut world, 100);
    assert_eq!(routed(&world), before);
    assert!(explained(&world).contains("1 on offline nodes"), "{}", explained(&world));
    power(&mut world, a, true);
    seconds(&mut world, 5);
    assert_eq!((routed(&world), placed(&world)), (before, 2));
}

#[test]
fn a_new_leader_and_a_paused_one_give_nodes_time() {
    let (mut world, [a, ..]) = hosts(["a", "b", "c"], 512, web(3));
    power(&mut world, a, false);
    (world.observed.since, world.observed.nodes) = (world.now, Default::default());
    seconds(&mut world, 19);
    world.observed.resumed = world.now;
    seconds(&mut world, 9);
    assert_eq!(world.state.nodes[&a].health, NodeHealth::Reachable);
    seconds(&mut world, 1);
    assert_eq!(world.state.nodes[&a].health, NodeHealth::Offline);
}

#[test]
fn a_node_that_joins_an_old_leader_is_not_offline_before_its_first_lease() {
    let (mut world, _) = hosts(["a"], 512, web(1));
    seconds(&mut world, 60);
    let new = world.node("new", &[NodeRole::Agent], ByteSize::from_mib(64));
    world.observed.nodes.remove(&new);
    power(&mut world, new, false);
    seconds(&mut world, 19);
    assert_eq!(world.state.nodes[&new].health, NodeHealth::Reachable);
    seconds(&mut world, 1);
    assert_eq!(world.state.nodes[&new].health, NodeHealth::Offline);
}

#[test]
fn hosts_that_vanish_and_return_a_moment_apart_move_nothing() {
    let (mut world, [a, b, _]) = hosts(["a", "b", "c"], 512, web(3));
    power(&mut world, a, false);
    seconds(&mut world, 3);
    power(&mut world, b, false);
    seconds(&mut world, 60);
    assert_eq!(raised(&world), [Alert::Suspicion]);
    assert!(explained(&world).contains("2 of 3 nodes are silent at once"));
    power(&mut world, a, true);
    seconds(&mut world, 8);
    power(&mut world, b, true);
    seconds(&mut world, 30);
    assert_eq!((placed(&world), raised(&world)), (3, vec![]));
}

#[test]
fn a_suspicion_ends_when_the_loss_is_confirmed() {
    let (mut world, [a, b, c]) = hosts(["a", "b", "c"], 512, web(3));
    assert!(confirm(&mut world, a, &[PARTIAL_VIEW_REMOVES_NOTHING]).is_err(), "it is not offline");
    [a, b].into_iter().for_each(|node| power(&mut world, node, false));
    seconds(&mut world, 30);
    assert!(confirm(&mut world, a, &[]).is_err(), "nothing is acknowledged");
    confirm(&mut world, a, &[PARTIAL_VIEW_REMOVES_NOTHING]).expect("it is offline");
    seconds(&mut world, 1);
    assert_eq!(placed(&world), 4, "the confirmed one at once");
    seconds(&mut world, 20);
    assert_eq!((routed(&world), raised(&world)), (vec![c, c, c], vec![]));
    power(&mut world, a, true);
    seconds(&mut world, 1);
    assert!(!world.state.scheduler.is_lost(a), "the confirmation is of one loss");
}

/// The world checks `unique_runs_once` at every placement.
#[test]
fn a_unique_process_stops_before_it_starts_in_deploys_and_drains() {
    let (mut world, _) = hosts(["a", "b"], 512, unique("1"));
    let env = world.env("shop", "prod");
    world.apply(unique("2")).expect("accepted");
    seconds(&mut world, 15);
    assert_eq!(plan::serves(&world.state, env), "release 2 still serves");
    let (_, node) = only(&world);
    world.ok(Command::Node(NodeCommand::Drain { node }));
    seconds(&mut world, 15);
    assert_eq!((routed(&world).len(), placed(&world)), (1, 3));
    let (_, node) = only(&world);
    let (process, deploy) = (name("web"), world.state.envs[&env].target().expect("it serves"));
    let more = DeployCommand::Scale { env, process: process.clone(), replicas: 2 };
    let late = InstanceCommand::Allocate { env, process, deploy, node };
    for command in [Command::Deploy(more), Command::Instance(late)] {
        assert!(decision(&world, &command).expect_err("one is there").to_string().contains("unique"));
    }
}

#[test]
fn a_unique_process_leaves_a_silent_host_only_when_that_is_confirmed_lost() {
    let (mut world, _) = hosts(["a", "b"], 512, unique("1"));
    let (first, node) = only(&world);
    power(&mut world, node, false);
    seconds(&mut world, 300);
    assert_eq!((placed(&world), world.state.instances[&first].state), (1, InstanceState::Ready));
    let command = format!("holdfast nodes confirm-lost {}", world.state.nodes[&node].name);
    assert!(explained(&world).contains(&command), "{}", explained(&world));
    confirm(&mut world, node, &[PARTIAL_VIEW_REMOVES_NOTHING]).expect("it is offline");
    seconds(&mut world, 8);
    assert_ne!(only(&world).1, node);
    assert_eq!(routed(&world).len(), 1);
}

/// Cuts off the host of an instance until it is replaced; returns how many seconds that took.
fn flap(world: &mut World) -> u32 {
    let (node, before) = (routed(world)[0], placed(world));
    power(world, node, false);
    let took = (1..=400).find(|_| {
        seconds(world, 1);
        placed(world) > before
    });
    seconds(world, 5);
    power(world, node, true);
    seconds(world, 3);
    took.unwrap_or(u32::MAX)
}

#[test]
fn an_app_whose_hosts_keep_failing_moves_less_and_less_often() {
    let (mut world, _) = hosts(["a", "b"], 512, web(1));
    let waits: Vec<u32> = (0..6).map(|_| flap(&mut world)).collect();
    assert_eq!(waits, [10, 10, 10, 12, 32, 72]);
    world.wait(holdfast_domain::MOVE_WINDOW);
    seconds(&mut world, 1);
    assert_eq!([flap(&mut world), flap(&mut world)], [10, 10]);
}

#[test]
fn moves_stop_at_the_limit_of_the_hour_which_alerts() {
    let (mut world, _) = hosts(["a", "b"], 8192, web(60));
    while raised(&world).is_empty() {
        assert!(flap(&mut world) < 100 && placed(&world) < 300, "{}", placed(&world));
    }
    assert_eq!(raised(&world), [Alert::MoveLimit]);
    assert_eq!(flap(&mut world), u32::MAX);
    world.wait(holdfast_domain::MOVE_WINDOW);
    seconds(&mut world, 1);
    assert_eq!((flap(&mut world), raised(&world)), (10, vec![]));
}

#[test]
fn the_edge_of_a_host_that_has_just_joined_gets_time_to_start() {
    let (mut world, _) = hosts(["a", "b"], 512, web(2));
    seconds(&mut world, 60);
    let new = world.node("c", &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(512));
    world.machines.get_mut(&new).expect("known").roles.remove(&NodeRole::Edge);
    world.observed.nodes.get_mut(&new).expect("heard").edge = None;
    seconds(&mut world, 29);
    assert_eq!(raised(&world), []);
    seconds(&mut world, 2);
    assert_eq!(raised(&world), [Alert::EdgeDown]);
}

#[test]
fn a_silent_edge_on_a_live_host_is_an_alert() {
    let (mut world, [a, _]) = hosts(["a", "b"], 512, web(2));
    world.machines.get_mut(&a).expect("known").roles.remove(&NodeRole::Edge);
    seconds(&mut world, 30);
    assert_eq!(raised(&world), [Alert::EdgeDown]);
    world.machines.get_mut(&a).expect("known").roles.insert(NodeRole::Edge);
    seconds(&mut world, 1);
    assert_eq!(raised(&world), []);
}
