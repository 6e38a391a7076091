//! Under any declarations and failures, the planners keep the invariants that [`SimCluster`] checks at every
//! event, and converge once the failures stop.

use crate::{
    memory_caps::{fit, on_jvm, set, with_defaults},
    sim_cluster::{SimCluster, crashed, manifest, name, scale, with_port},
};
use holdfast_domain::{
    Command, DeployCommand, NodeCommand, NodeHealth, PARTIAL_VIEW_REMOVES_NOTHING, Rejection, State, codec,
    state::InstanceState, view,
};
use holdfast_types::{
    DurationMs, EventId, InstanceId, NodeId,
    manifest::{Manifest, ProxyProtocol, Strategy as DeployStrategy},
    plan::{Change, NodeRole, Reason},
};
use proptest::prelude::*;

/// A generated action. Indexes are taken modulo the number of existing items.
#[derive(Clone, Debug)]
enum Act {
    Apply { app: u8, tag: u8, web: u32, worker: Option<u32>, mib: u64, shape: u8 },
    Scale { app: u8, worker: bool, to: u32 },
    Cap { app: u8, worker: bool, mib: u64 },
    Restart { app: u8 },
    Rollback { app: u8 },
    Crash { nth: usize },
    Unready { nth: usize },
    Kill { node: usize },
    Revive { node: usize },
    Drain { node: usize },
    Activate { node: usize },
    DeleteEnv { app: u8 },
    DeleteApp { app: u8 },
    Disable { node: usize },
    // Any node, even an enabled or unreachable one: the removal is rejected or executed.
    Remove { node: usize, acknowledged: bool },
    Lag { node: usize, passes: u32 },
    Forget,
    Run { passes: u32 },
}

fn act() -> impl Strategy<Value = Act> {
    let worker = prop::option::of(1..3u32);
    let shape = prop_oneof![2 => Just(0u8), 1 => 0..128u8];
    prop_oneof![
        4 => (0..2u8, 0..6u8, 1..4u32, worker, 1..5u64, shape)
            .prop_map(|(app, tag, web, worker, mib, shape)| {
                Act::Apply { app, tag, web, worker, mib: mib * 32, shape }
            }),
        2 => (0..2u8, any::<bool>(), 0..5u32).prop_map(|(app, worker, to)| Act::Scale { app, worker, to }),
        2 => (0..2u8, any::<bool>(), 1..8u64).prop_map(|(app, worker, size)| Act::Cap { app, worker, mib: size * 32 }),
        1 => (0..2u8).prop_map(|app| Act::Restart { app }),
        1 => (0..2u8).prop_map(|app| Act::Rollback { app }),
        2 => (0..8usize).prop_map(|nth| Act::Crash { nth }),
        1 => (0..8usize).prop_map(|nth| Act::Unready { nth }),
        1 => (0..5usize).prop_map(|node| Act::Kill { node }),
        2 => (0..5usize).prop_map(|node| Act::Revive { node }),
        1 => (0..5usize).prop_map(|node| Act::Drain { node }),
        1 => (0..5usize).prop_map(|node| Act::Activate { node }),
        1 => (0..2u8).prop_map(|app| Act::DeleteEnv { app }),
        1 => (0..2u8).prop_map(|app| Act::DeleteApp { app }),
        1 => (0..5usize).prop_map(|node| Act::Disable { node }),
        1 => (0..5usize, any::<bool>()).prop_map(|(node, acknowledged)| Act::Remove { node, acknowledged }),
        2 => (0..5usize, 1..40u32).prop_map(|(node, passes)| Act::Lag { node, passes }),
        1 => Just(Act::Forget),
        8 => (1..45u32).prop_map(|passes| Act::Run { passes }),
    ]
}

/// Tag 5 can never run, tag 4 dies at its memory limit; all others run.
fn fate(state: &State, id: InstanceId) -> Change {
    let release = &state.releases[&state.instances[&id].release];
    match release.images.main().reference.as_bytes().last() {
        Some(b'5') => Change::Failed { reason: Reason::CommandInvalid, detail: "no such file".into() },
        Some(b'4') => crashed(Reason::OomKilled),
        _ => Change::Ready,
    }
}

/// Like `fate`, but serving releases always run: a broken release may have been promoted with no instances.
fn kind_fate(state: &State, id: InstanceId) -> Change {
    let instance = &state.instances[&id];
    let serving = state.envs[&instance.env].serving.and_then(|deploy| state.deploys.get(&deploy));
    if serving.is_some_and(|serving| serving.release == instance.release) {
        Change::Ready
    } else {
        fate(state, id)
    }
}

fn nth_node(sim: &SimCluster, nth: usize) -> NodeId {
    *sim.machines.keys().nth(nth % sim.machines.len()).expect("there are nodes")
}

fn nth_live(sim: &SimCluster, nth: usize) -> Option<InstanceId> {
    let up = |node| sim.machines[&node].up;
    let live = sim.state.instances.iter().filter(|(_, found)| found.is_live() && up(found.node));
    let live: Vec<InstanceId> = live.map(|(id, _)| *id).collect();
    live.get(nth.checked_rem(live.len())?).copied()
}

/// The bits of `shape`, lowest first: another port, PROXY protocol, route to the worker, a second route, a
/// stabilization time, the recreate strategy, a unique worker.
fn shaped(declared: Manifest, shape: u8) -> Manifest {
    let (port, number) = if shape & 1 == 0 { ("http", 8080) } else { ("web", 9090) };
    let proxy_protocol = if shape & 2 == 0 { ProxyProtocol::Off } else { ProxyProtocol::V2 };
    let mut declared = with_port(declared, port, number, proxy_protocol);
    if shape & 8 != 0 {
        let mut second = declared.routes[0].clone();
        second.host = Some(format!("{}-2.example", declared.app).parse().expect("a host name"));
        declared.routes.push(second);
    }
    if shape & 16 != 0 {
        declared.deploy.stable = DurationMs::from_secs(4);
    }
    if shape & 32 != 0 {
        declared.deploy.strategy = DeployStrategy::Recreate;
    }
    if let Some(worker) = declared.processes.get_mut(&name("worker")).filter(|_| shape & 64 != 0) {
        worker.unique = true;
        worker.replicas = 1;
    }
    if shape & 4 != 0 && declared.processes.contains_key(&name("worker")) {
        declared.routes[0].process = Some(name("worker"));
    }
    declared
}

fn run(sim: &mut SimCluster, act: &Act) {
    let app = |nth: u8| if nth == 0 { "shop" } else { "blog" };
    let env = |sim: &SimCluster, nth: u8| {
        let app = sim.state.app_names.get(&(sim.org, name(app(nth))))?;
        sim.state.env_names.get(&(*app, name("prod"))).copied()
    };
    match *act {
        Act::Apply { app: nth, tag, web, worker, mib, shape } => {
            let mut processes = vec![("web", web, mib)];
            processes.extend(worker.map(|count| ("worker", count, mib * 2)));
            let host = format!("{}.example", app(nth));
            let declared = manifest(app(nth), &tag.to_string(), &processes, Some(&host));
            let declared = with_defaults(if nth == 0 { declared } else { on_jvm(declared) });
            match sim.apply(shaped(declared, shape)) {
                Ok(_) | Err(Rejection::NoRoomBeside { .. }) => {}
                Err(refused) => panic!("a valid manifest is accepted: {refused}"),
            }
        }
        Act::Scale { app, worker, to } => {
            let process = if worker { "worker" } else { "web" };
            let env = env(sim, app);
            // May be rejected: the process may not exist.
            env.map(|env| sim.submit(scale(env, process, to)));
        }
        Act::Cap { app, worker, mib } => {
            let process = if worker { "worker" } else { "web" };
            let Some(env) = env(sim, app) else { return };
            // A cap that cannot be fitted is set by hand, which may be rejected too.
            if sim.submit(fit(env, process, mib)).is_err() {
                drop(sim.submit(set(env, process, Some(mib))));
            }
        }
        Act::Restart { app } => drop(env(sim, app).map(|env| {
            sim.submit(Command::Deploy(DeployCommand::Restart { env, ports: Default::default() }))
        })),
        Act::Rollback { app } => {
            let rollback = |env| DeployCommand::Rollback {
                restrictions: Default::default(),
                env,
                release: None,
                ports: Default::default(),
            };
            env(sim, app).map(|env| sim.submit(Command::Deploy(rollback(env))));
        }
        Act::Crash { nth } => {
            let found = nth_live(sim, nth);
            found.map(|id| sim.report(id, crashed(Reason::Exited)));
        }
        Act::Unready { nth } => {
            let found = nth_live(sim, nth).filter(|id| sim.state.instances[id].state == InstanceState::Ready);
            found.map(|id| sim.report(id, Change::Unready { detail: "no answer".into() }));
        }
        Act::Kill { node } => sim.machine(nth_node(sim, node)).up = false,
        Act::Revive { node } => sim.machine(nth_node(sim, node)).up = true,
        Act::Drain { node } => {
            drop(sim.submit(Command::Node(NodeCommand::Drain { node: nth_node(sim, node) })))
        }
        Act::Activate { node } => {
            drop(sim.submit(Command::Node(NodeCommand::Activate { node: nth_node(sim, node) })))
        }
        Act::DeleteEnv { .. } | Act::DeleteApp { .. } | Act::Disable { .. } | Act::Remove { .. } => {
            take_out(sim, act);
        }
        Act::Lag { node, passes } => sim.machine(nth_node(sim, node)).lag = passes,
        Act::Forget => {
            // A server restarts and loses its observations.
            sim.observed.since = sim.now;
            sim.observed.nodes.clear();
        }
        Act::Run { passes } => sim.run_with(passes, fate),
    }
}

/// A confirmed removal is executed, or refused because it would leave something unknown.
fn take_out(sim: &mut SimCluster, act: &Act) {
    let app = |sim: &SimCluster, nth: u8| {
        let called = if nth == 0 { "shop" } else { "blog" };
        sim.state.app_names.get(&(sim.org, name(called))).copied()
    };
    match *act {
        Act::DeleteEnv { app: nth } => {
            let app = app(sim, nth);
            let env = app.and_then(|app| sim.state.env_names.get(&(app, name("prod"))).copied());
            env.map(|env| sim.delete_env(env).expect("it is as shown"));
        }
        Act::DeleteApp { app: nth } => {
            let app = app(sim, nth);
            app.map(|app| sim.delete_app(app).expect("it is as shown"));
        }
        Act::Disable { node } => drop(sim.disable(nth_node(sim, node)).expect("it is as shown")),
        Act::Remove { node, acknowledged } => {
            let id = nth_node(sim, node);
            // The other instances still have a node and an edge.
            let is_last = |role| {
                let has = |found: &&NodeId| sim.machines[*found].roles.contains(&role);
                sim.machines.keys().filter(has).collect::<Vec<_>>() == [&id]
            };
            let needed = sim.state.nodes[&id].name == name("big")
                || is_last(NodeRole::Agent)
                || is_last(NodeRole::Edge);
            if !needed {
                // Once the node has stopped its instances, the next attempt succeeds.
                drop(sim.disable(id).expect("it is as shown"));
                drop(sim.remove(id, if acknowledged { &[PARTIAL_VIEW_REMOVES_NOTHING] } else { &[] }));
            }
        }
        _ => {}
    }
}

fn sim(acts: &[Act]) -> SimCluster {
    let mut sim = SimCluster::new();
    sim.add_agent("big", 16 << 10);
    sim.add_agent("small-1", 200);
    sim.add_host("small-2", 400);
    sim.add_edge("edge-1");
    sim.add_edge("edge-2");
    acts.iter().for_each(|act| run(&mut sim, act));
    sim
}

/// Ends all failures, and runs passes until nothing changes.
fn calm(sim: &mut SimCluster) -> u32 {
    for id in sim.machines.keys().copied().collect::<Vec<_>>() {
        let machine = sim.machine(id);
        machine.up = true;
        machine.lag = 0;
        drop(sim.submit(Command::Node(NodeCommand::Activate { node: id })));
    }
    let mut quiet = 0;
    for passes in 0..400 {
        let head = sim.state.head;
        let taken = sim.tick(kind_fate);
        quiet = if taken == 0 && head == sim.state.head { quiet + 1 } else { 0 };
        // Longer than any backoff, deadline or drain.
        if quiet > 65 {
            return passes;
        }
    }
    let lines: Vec<_> = sim.state.envs.keys().flat_map(|env| sim.explain(*env)).collect();
    let tail: Vec<_> = sim.log.iter().rev().take(12).map(|e| format!("{} {:?}", e.id, e.event)).collect();
    panic!("the cluster does not converge: {lines:#?}\n{tail:#?}");
}

fn check_rest(sim: &SimCluster) {
    assert!(!sim.state.instances.values().any(|it| it.awaits_cap()), "every cap is acknowledged");
    for (id, node) in &sim.state.nodes {
        assert_eq!(node.health, NodeHealth::Reachable, "{}", node.name);
        assert!(sim.machines[id].up);
    }
    for (id, env) in &sim.state.envs {
        assert!(!sim.state.is_deleted(*id), "what was deleted is forgotten");
        assert_eq!(env.rolling, None, "{}: every deploy has ended", sim.state.env_label(*id));
        let lines = sim.explain(*id);
        assert!(
            lines.iter().all(|line| line.fault.subject() == "deploy"
                || line
                    .fault
                    .why()
                    .rsplit("; ")
                    .next()
                    .is_some_and(|last| last.contains("and is ready again"))),
            "nothing to explain but a failed deploy and past crashes: {lines:?}"
        );
        let Some(serving) = env.serving.and_then(|id| sim.state.deploys.get(&id)) else { continue };
        for process in sim.state.releases[&serving.release].manifest.processes.keys() {
            let ready = sim
                .state
                .instances_of(*id)
                .filter(|(_, found)| found.process == *process && found.state == InstanceState::Ready);
            assert_eq!(
                ready.count() as u32,
                sim.state.wanted(env)[process],
                "{process} of {}",
                sim.state.env_label(*id)
            );
        }
    }
    assert!(sim.state.instances.values().all(|found| found.is_live()), "nothing is left half gone");
    assert!(sim.state.routes.values().all(|route| route.state == holdfast_domain::state::RouteState::Active));
}

fn config(cases: u32) -> ProptestConfig {
    ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config(80))]

    /// Never oversubscribed, never below minimum availability, every step accepted (all checked inside the
    /// simulator), and converged within a bounded number of passes once the failures stop.
    #[test]
    fn healthy_cluster_converges(acts in prop::collection::vec(act(), 1..40)) {
        let mut sim = sim(&acts);
        calm(&mut sim);
        check_rest(&sim);
    }
}

/// Regression: the status promised a replacement that no deploy was there to make.
#[test]
fn new_cap_replaces_nothing_after_a_failed_first_deploy() {
    let acts = [
        Act::Apply { app: 1, tag: 0, web: 1, worker: Some(1), mib: 96, shape: 0 },
        Act::Run { passes: 3 },
        Act::Cap { app: 1, worker: false, mib: 64 },
        Act::Apply { app: 1, tag: 4, web: 1, worker: None, mib: 32, shape: 0 },
        Act::Disable { node: 0 },
    ];
    let mut sim = sim(&acts);
    calm(&mut sim);
    check_rest(&sim);
}

/// Regression: a restarted server scaled down and stopped the only instance that edges knew.
#[test]
fn silent_edge_does_not_make_ready_instance_surplus() {
    let acts = [
        Act::Apply { app: 0, tag: 0, web: 2, worker: None, mib: 32, shape: 0 },
        Act::Run { passes: 4 },
        Act::Kill { node: 2 },
        Act::Forget,
        Act::Scale { app: 0, worker: false, to: 1 },
        Act::Crash { nth: 0 },
        Act::Run { passes: 1 },
    ];
    let mut sim = sim(&acts);
    calm(&mut sim);
    check_rest(&sim);
}

proptest! {
    #![proptest_config(config(40))]

    /// Equal inputs give equal logs, and replaying a stored log gives the same state and views.
    #[test]
    fn a_log_folds_to_the_same_state_and_views(acts in prop::collection::vec(act(), 1..25)) {
        let first = sim(&acts);
        let second = sim(&acts);
        prop_assert_eq!(&first.log, &second.log);
        let mut state = State::default();
        let mut views = view::Views::new();
        for envelope in &first.log {
            let stored = codec::encode(envelope);
            let read = codec::decode(envelope.id, envelope.epoch, &stored).expect("it was just written");
            prop_assert_eq!(envelope, &read);
            state.apply(&read);
            views.apply(&read);
        }
        prop_assert_eq!(&state, &first.state);
        for name in view::NAMES {
            prop_assert_eq!(views.quarantined(name), None);
            prop_assert_eq!(views.checkpoint(name), Some(EventId::new(first.log.len() as u64)));
            prop_assert_eq!(views.fingerprint(name), first.views.fingerprint(name));
        }
    }
}
