//! Individual rules of the planners.

use crate::sim_cluster::{SimCluster, crashed, decision, image, manifest, name, scale};
use holdfast_domain::{
    Command, DeployFailure, Event, InstanceCommand, NodeCommand, NodeHealth, Rejection, node_plans,
    placement::{Ask, Assignment, Fleet},
    plan::{self, DRAIN_WAIT},
    state::InstanceState,
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ByteSize, DurationMs, EnvId, MilliCpu, NodeId,
    manifest::{Manifest, Process, Strategy},
    plan::{Change, NodeRole, Reason},
};
use std::collections::BTreeMap;

fn shop(tag: &str) -> Manifest {
    manifest("shop", tag, &[("web", 2, 64)], Some("shop.example"))
}

/// Two agents and an edge, and an app that serves with two instances.
fn serving() -> (SimCluster, EnvId) {
    let mut sim = SimCluster::new();
    sim.add_agent("a", 512);
    sim.add_agent("b", 512);
    sim.add_edge("edge");
    sim.apply(shop("1")).expect("accepted");
    sim.run(8);
    let env = sim.env("shop", "prod");
    assert!(sim.state.envs[&env].serving.is_some(), "it serves");
    (sim, env)
}

#[test]
fn backoff_doubles_up_to_maximum() {
    let waits: Vec<u64> = [0, 1, 2, 3, 8, 9, 40, u32::MAX].map(|count| plan::backoff(count).as_ms()).to_vec();
    assert_eq!(waits, [0, 250, 500, 1000, 32_000, 60_000, 60_000, 60_000]);
}

#[test]
fn nodes_keep_the_images_of_the_releases_that_served_last() {
    let (mut sim, env) = serving();
    for tag in ["2", "3", "4", "5", "6"] {
        sim.apply(shop(tag)).expect("accepted");
        sim.run(40);
    }
    assert_eq!(sim.state.envs[&env].promoted.len(), 6);
    let kept = |node: &str| {
        let plan = node_plans::node_plan(&sim.state, "test", sim.node_named(node)).expect("a plan");
        plan.kept_images
    };
    let last = ["3", "4", "5", "6"].map(|tag| image(&format!("registry.test/shop:{tag}")).digest);
    assert_eq!(kept("a"), last.into());
    assert!(kept("edge").is_empty(), "it has no instance of it");
}

#[test]
fn a_first_deploy_places_everything_at_once_and_spreads_it() {
    let mut sim = SimCluster::new();
    let nodes = ["a", "b"].map(|text| sim.add_agent(text, 512));
    sim.apply(manifest("shop", "1", &[("web", 2, 64)], None)).expect("accepted");
    sim.plan();
    let placed: Vec<NodeId> = sim.state.instances.values().map(|found| found.node).collect();
    assert_eq!(placed.len(), 2);
    assert!(nodes.iter().all(|node| placed.contains(node)), "one on each");
}

#[test]
fn failing_deploy_ends_with_last_reason_and_rollback_hint() {
    let (mut sim, env) = serving();
    sim.apply(shop("2")).expect("accepted");
    sim.run_with(10, |_, _| crashed(Reason::OomKilled));
    let failed = sim.latest_deploy(env);
    let failure = sim.state.deploys[&failed].failure.clone();
    assert!(
        matches!(failure, Some(DeployFailure::Attempts { reason: Reason::OomKilled, .. })),
        "{failure:?}"
    );
    let description = sim.state.deploys[&failed].failure_description().expect("it has failed");
    assert!(description.starts_with("web ran out of memory"), "{description}");
    assert_eq!(
        plan::rollback_hint(&sim.state, failed).as_deref(),
        Some("release 1 still serves; go back with holdfast rollback, or fix the cause and apply again")
    );
    let ready = sim.state.instances.values().filter(|found| found.state == InstanceState::Ready);
    assert_eq!(ready.count(), 2, "what served goes on");
    let lines = sim.explain(env);
    assert!(
        lines
            .iter()
            .any(|line| line.fault.subject() == "deploy" && line.fault.why().contains("ran out of memory")),
        "{lines:?}"
    );
}

/// The release passes its health check and exits two seconds later, on every start.
#[test]
fn fm_n1_release_crashing_after_ready_replaces_nothing() {
    let (mut sim, env) = serving();
    let served: Vec<_> = sim.state.instances.keys().copied().collect();
    let mut next = shop("2");
    next.deploy.stable = DurationMs::from_secs(10);
    sim.apply(next).expect("accepted");
    let deploy = sim.state.envs[&env].rolling.expect("under way");
    for _ in 0..30 {
        sim.run(1);
        let rolling = sim.state.instances.iter().find(|(_, found)| found.deploy == deploy);
        let dies = rolling.filter(|(_, found)| {
            found.state == InstanceState::Ready && sim.now.since(found.since) >= DurationMs::from_secs(2)
        });
        let dies = dies.map(|(id, _)| *id);
        dies.map(|id| sim.report(id, crashed(Reason::Exited)));
        assert!(served.iter().all(|id| sim.state.instances[id].state == InstanceState::Ready));
    }
    let failed = &sim.state.deploys[&deploy];
    assert!(matches!(failed.failure, Some(DeployFailure::Attempts { .. })), "{failed:?}");
    assert!(failed.last_failure.as_ref().is_some_and(|last| !served.contains(&last.instance)), "{failed:?}");
    assert_eq!(sim.state.instances.len(), served.len(), "nothing of it is left");
}

#[test]
fn fm_n2_stop_first_restarts_old_release_on_failure() {
    let (mut sim, env) = serving();
    let mut next = shop("2");
    next.deploy.strategy = Strategy::Recreate;
    sim.apply(next).expect("accepted");
    sim.run_with(30, |state, id| match state.releases[&state.instances[&id].release].number {
        1 => Change::Ready,
        _ => crashed(Reason::Exited),
    });
    assert!(sim.state.envs[&env].rolling.is_none(), "it was given up");
    let serves = plan::serves(&sim.state, env);
    assert_eq!((serves.as_str(), sim.state.instances.len()), ("release 1 still serves", 2));
}

#[test]
fn deploy_without_capacity_reports_it_and_times_out() {
    let (mut sim, env) = serving();
    sim.apply(manifest("shop", "2", &[("web", 2, 1024)], Some("shop.example"))).expect("accepted");
    sim.run(1);
    let lines = sim.explain(env);
    let why = &lines.iter().find(|line| line.fault.subject() == "web").expect("a difference").fault.why();
    assert_wording!("no room for the surge", why);
    assert!(!why.contains("448Mi") && why.contains("1Gi"), "{why}");
    let wake = plan::next_wake(&sim.state, env, &sim.observed, sim.now).expect("a deadline");
    assert!(wake <= sim.now.plus(DurationMs::from_secs(60)));
    sim.run(62);
    let failed = sim.latest_deploy(env);
    let Some(DeployFailure::Deadline { waiting }) = &sim.state.deploys[&failed].failure else {
        panic!("no deadline")
    };
    assert_wording!("deadline without room", waiting);
}

#[test]
fn silent_edge_does_not_count_as_acknowledged() {
    let (mut sim, env) = serving();
    let edge = sim.node_named("edge");
    sim.ok(scale(env, "web", 1));
    sim.plan();
    let draining = |sim: &SimCluster| {
        let found = sim.state.instances.iter().find(|(_, found)| found.state == InstanceState::Draining);
        found.map(|(id, found)| (*id, found.released))
    };
    let (id, released) = draining(&sim).expect("one too many");
    assert!(!released, "the edge still has the plan before");
    for agent in sim.state.nodes.clone().keys().filter(|node| **node != edge) {
        sim.lease(*agent);
    }
    // A server that has just started has no lease from the edge: partial_view_removes_nothing.
    sim.observed.nodes.remove(&edge);
    sim.observed.since = sim.now;
    assert!(sim.rollout(env).is_empty());
    // The edge reports the old plan, then the new one with connections still open.
    sim.lease(edge);
    assert!(sim.rollout(env).is_empty());
    sim.machine(edge).generation = sim.state.edge_generation;
    sim.lease(edge);
    sim.edge_status(edge).draining.insert(id);
    assert!(sim.rollout(env).is_empty());
    sim.edge_status(edge).draining.clear();
    let steps = sim.rollout(env);
    assert_eq!(steps.len(), 1);
    assert_eq!(steps[0].command, Command::Instance(InstanceCommand::Release { instance: id, forced: false }));
}

#[test]
fn open_connections_drain_for_process_stop_timeout() {
    for (grace, open) in [(300, 300), (1, 15)].map(|(grace, open)| (DurationMs::from_secs(grace), open)) {
        let (mut sim, env) = serving();
        let mut calls = shop("1");
        calls.processes.get_mut(&name("web")).expect("declared").stop_grace = grace;
        sim.apply(calls).expect("accepted");
        sim.run(20);
        sim.ok(scale(env, "web", 1));
        sim.plan();
        let edge = sim.node_named("edge");
        let drained = sim.now;
        let is_draining = |state: InstanceState| state == InstanceState::Draining;
        let found = sim.state.instances.iter().find(|(_, found)| is_draining(found.state));
        let id = *found.expect("one too many").0;
        let mut steps_at = |seconds: u64| {
            sim.now = drained.plus(DurationMs::from_secs(seconds));
            sim.lease_all();
            sim.edge_status(edge).draining.insert(id);
            sim.rollout(env)
        };
        assert!(steps_at(open - 1).is_empty(), "{grace}");
        let release = Command::Instance(InstanceCommand::Release { instance: id, forced: true });
        assert_eq!(steps_at(open)[0].command, release, "{grace}");
    }
}

#[test]
fn open_connections_are_cut_after_maximum_wait() {
    let (mut sim, env) = serving();
    let edge = sim.node_named("edge");
    sim.machine(edge).lag = u32::MAX;
    sim.ok(scale(env, "web", 1));
    sim.plan();
    let drained = sim.now;
    let mut events = Vec::new();
    while sim.now < drained.plus(DRAIN_WAIT) {
        assert!(events.is_empty());
        sim.wait(DurationMs::from_secs(1));
        sim.lease_all();
        let steps = sim.rollout(env);
        events.extend(steps.into_iter().flat_map(|step| sim.step(step)));
    }
    assert!(matches!(events[..], [Event::InstanceReleased { forced: true, .. }]), "{events:?}");
}

#[test]
fn lost_node_instances_are_replaced_unless_most_are_lost() {
    let (mut sim, env) = serving();
    let a = sim.node_named("a");
    let b = sim.node_named("b");
    sim.machine(a).up = false;
    let count = |sim: &SimCluster, node: NodeId| {
        sim.state.instances_on(node).filter(|(_, found)| found.is_live()).count()
    };
    sim.run(9);
    assert_eq!((count(&sim, a), sim.state.nodes[&a].health), (1, NodeHealth::Reachable), "not yet");
    sim.run(8);
    assert_eq!(sim.state.nodes[&a].health, NodeHealth::Offline);
    assert_eq!((count(&sim, a), count(&sim, b)), (0, 2));
    sim.machine(b).up = false;
    sim.run(40);
    assert_eq!(sim.state.nodes[&b].health, NodeHealth::Offline);
    assert_eq!(count(&sim, b), 2, "both silent at once: the observer suspects itself");
    let why = plan::suspicion(&sim.state, &sim.observed, sim.now).expect("most are silent");
    assert_wording!("all nodes silent", why);
    assert!(why.contains("2 of 2"), "{why}");
    assert!(!sim.explain(env).is_empty());
}

#[test]
fn node_drains_without_downtime() {
    let (mut sim, env) = serving();
    let a = sim.node_named("a");
    sim.ok(Command::Node(NodeCommand::Drain { node: a }));
    for _ in 0..12 {
        sim.run(1);
        let ready =
            sim.state.instances_of(env).filter(|(_, found)| found.state == InstanceState::Ready).count();
        assert!(ready >= 2, "what is wanted stays up");
    }
    assert_eq!(sim.state.instances_on(a).count(), 0);
}

#[test]
fn removed_process_serves_until_new_release_is_ready() {
    let mut sim = SimCluster::new();
    sim.add_host("a", 1024);
    sim.apply(shop("1")).expect("accepted");
    sim.run(8);
    sim.apply(manifest("shop", "2", &[("front", 2, 64)], Some("shop.example"))).expect("accepted");
    let ready = |sim: &SimCluster, process: &str| {
        let here = sim.state.instances.values();
        here.filter(|found| found.process == name(process) && found.state == InstanceState::Ready).count()
    };
    while ready(&sim, "front") < 2 {
        assert_eq!(ready(&sim, "web"), 2);
        sim.run(1);
    }
    sim.run(10);
    assert_eq!((ready(&sim, "web"), ready(&sim, "front")), (0, 2));
    let route = sim.state.routes.values().next().expect("its route");
    assert_eq!(
        (route.process.clone(), route.state),
        (Some(name("front")), holdfast_domain::state::RouteState::Active)
    );
}

fn place(sim: &SimCluster, asks: &[Ask]) -> Vec<Assignment> {
    let mut fleet = Fleet::new(&sim.state, &sim.observed, sim.now);
    asks.iter().map(|ask| fleet.place(&sim.state, ask)).collect()
}

#[test]
fn placement_refuses_with_a_reason_per_node() {
    let mut sim = SimCluster::new();
    let env = EnvId::from_u128(1);
    let ask = Ask::new(&sim.state, env, &name("web"), &Process::new(ByteSize::from_mib(64)), 1);
    let none = place(&sim, std::slice::from_ref(&ask)).remove(0).unplaced.expect("no nodes");
    assert_eq!(none.to_string(), "no node has room: no node has joined as an agent");
    let silent = sim.add_agent("silent", 512);
    sim.observed.nodes.remove(&silent);
    let short = sim.add_agent("short", 512);
    sim.agent_status(short).pressure = Some(Reason::DiskFull);
    sim.add_agent("tiny", 8);
    sim.node("edge", &[NodeRole::Edge], ByteSize::from_mib(512));
    let text = place(&sim, &[ask]).remove(0).unplaced.expect("no room").to_string();
    assert_wording!("each node has its reason", text);
    for hidden in ["8Mi", "tiny", "silent"] {
        assert!(!text.contains(hidden), "tenants see neither names nor free memory of nodes: {text}");
    }
    assert!(!text.contains("edge"), "an edge takes no instances: {text}");
}

#[test]
fn placement_spreads_evenly_within_memory() {
    let mut sim = SimCluster::new();
    for nth in 0..40 {
        sim.add_agent(&format!("n{nth}"), 640 + 64 * (nth % 3));
    }
    let ask = |env: u128, process: &str, mib, count| Ask {
        env: EnvId::from_u128(env),
        process: name(process),
        microvm: None,
        memory: ByteSize::from_mib(mib),
        source: holdfast_domain::MemorySource::Node,
        cpu: MilliCpu::new(250),
        rules: Default::default(),
        kept: Vec::new(),
        count,
    };
    let asks = vec![
        ask(1, "web", 64, 100),
        ask(2, "web", 32, 60),
        ask(1, "worker", 128, 70),
        ask(3, "web", 64, 900),
    ];
    let placed = place(&sim, &asks);
    assert_eq!(placed, place(&sim, &asks), "the same again");
    let mut used = BTreeMap::<NodeId, u64>::new();
    for (ask, placed) in asks.iter().zip(&placed) {
        placed.nodes.iter().for_each(|node| *used.entry(*node).or_default() += ask.memory.bytes());
    }
    for (node, bytes) in used {
        assert!(bytes <= sim.state.nodes[&node].capacity.memory.bytes());
    }
    let spread = |placed: &[NodeId]| {
        let mut counts = BTreeMap::<NodeId, u32>::new();
        placed.iter().for_each(|node| *counts.entry(*node).or_default() += 1);
        (counts.len(), *counts.values().min().expect("some"), *counts.values().max().expect("some"))
    };
    assert_eq!(spread(&placed[0].nodes), (40, 2, 3));
    assert_eq!(spread(&placed[1].nodes), (40, 1, 2));
    assert_eq!(placed[2].nodes.len(), 70);
    assert!(placed[3].nodes.len() < 900 && placed[3].unplaced.is_some());
    assert!(placed[3].nodes.len() > 100, "the rest of the memory is used");
}

#[test]
fn memory_limit_is_also_enforced_on_decide() {
    let (sim, env) = serving();
    let deploy = sim.state.envs[&env].target().expect("it serves");
    let process = name("web");
    let node = sim.node_named("edge");
    let refused =
        decision(&sim, &Command::Instance(InstanceCommand::Allocate { env, process, deploy, node }));
    assert!(matches!(refused, Err(Rejection::LifeCycle { .. } | Rejection::NoMemory { .. })), "{refused:?}");
}

/// Other instances may fail between planning a step and deciding it.
#[test]
fn stale_drain_step_is_rechecked_against_ready_instances() {
    let (mut sim, env) = serving();
    sim.ok(scale(env, "web", 1));
    let steps = sim.rollout(env);
    let drained = steps.iter().find_map(|step| match step.command {
        Command::Instance(InstanceCommand::Drain { instance }) => Some(instance),
        _ => None,
    });
    let drained = drained.expect("one too many");
    let other = sim.state.instances.keys().copied().find(|id| *id != drained).expect("there were two");
    sim.report(other, crashed(Reason::Exited));
    let drain = Command::Instance(InstanceCommand::Drain { instance: drained });
    assert_refused!(sim.submit(drain.clone()), "drain of the last ready instance", " 0 ");
    sim.report(other, Change::Ready);
    sim.lease_all();
    sim.ok(drain);
}

#[test]
#[should_panic = "memory_is_never_oversubscribed"]
fn rejects_log_that_oversubscribes_memory() {
    let (sim, _) = serving();
    let last = sim.log.iter().rev().find(|found| matches!(found.event, Event::InstanceAllocated { .. }));
    let mut again = last.expect("two were placed").clone();
    let mut state = sim.state.clone();
    for nth in 1..=8 {
        let Event::InstanceAllocated { instance, .. } = &mut again.event else { panic!("it is one") };
        *instance = holdfast_types::InstanceId::from_u128(nth);
        again.id = state.head.next();
        state.apply(&again);
    }
}

/// Applies a release whose instances never become ready, and whose agents report that they listen on port 3000.
fn deploy_on_wrong_port(sim: &mut SimCluster, env: holdfast_types::EnvId) -> holdfast_types::DeployId {
    sim.apply(shop("2")).expect("accepted");
    let deploy = sim.state.envs[&env].rolling.expect("under way");
    let report = |state: &holdfast_domain::State, id| {
        if state.instances[&id].deploy == deploy { Change::Booting } else { Change::Ready }
    };
    sim.run_with(5, report);

    let port = holdfast_types::web_port::WrongPort { expected: 8080, actual: 3000, is_only_local: false };
    let (id, instance) = sim.state.instances.iter().find(|(_, it)| it.deploy == deploy).expect("placed");
    let notes = [(*id, vec![holdfast_types::InstanceNote::of_wrong_port(port)])];
    let node = instance.node;
    sim.agent_status(node).notes = std::sync::Arc::new(notes.into());
    sim.plan();
    deploy
}

#[test]
fn app_on_another_port_fails_its_deploy_at_once() {
    let (mut sim, env) = serving();
    let served: Vec<_> = sim.state.instances.keys().copied().collect();
    let deploy = deploy_on_wrong_port(&mut sim, env);

    let why = sim.state.deploys[&deploy].failure_description().expect("it has failed");
    assert!(why.starts_with("web listens on port 3000, but requests go to port 8080; "), "{why}");
    assert!(!why.contains("--port"), "the flag is no use for an image of a registry: {why}");
    assert!(served.iter().all(|id| sim.state.instances[id].state == InstanceState::Ready));
}

#[test]
fn app_on_another_port_waits_until_the_upgrade_is_finalised() {
    let (mut sim, env) = serving();
    sim.state.format = 1;
    let deploy = deploy_on_wrong_port(&mut sim, env);
    assert!(sim.state.deploys[&deploy].state.is_active());
}

#[test]
fn first_release_does_not_serve_before_it_is_live() {
    let mut sim = SimCluster::new();
    sim.add_agent("a", 512);
    sim.apply(manifest("shop", "1", &[("web", 1, 64), ("db", 1, 64)], None)).expect("accepted");
    sim.run_with(5, |state, id| match state.instances[&id].process.as_str() {
        "db" => Change::Ready,
        _ => Change::Booting,
    });

    let text = plan::serves(&sim.state, sim.env("shop", "prod"));
    assert_eq!(text, "release 1 has 1 instance ready, but has never been live");
}
