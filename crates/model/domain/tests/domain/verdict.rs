//! The verdict on an environment: one fault at a time, and what `wait` makes of it.

use crate::{
    overlay::announce,
    sim_cluster::{SimCluster, crashed, manifest, name, scale},
};
use holdfast_domain::{
    Alert, Command,
    plan::{DeadLinks, EnvVerdict, Verdicts},
    volumes::{Rooms, VolumeCommand},
};
use holdfast_types::plan::CertificateError;
use holdfast_types::{
    ByteSize, DurationMs,
    EnvHealth::{self, Degraded, Deploying, Down, Healthy, Unknown},
    EnvId, InstanceId, InstanceNote, NodeId, NoteKind, Timestamp,
    manifest::{Manifest, RouteMode, Volume},
    plan::{Change, HttpListeners, Listening, NodeRole, Reason},
    sleep::SleepState,
    volume::{Condition, NodeVolumes},
};
use std::sync::Arc;

/// `shop` serves from the host `a`, behind the edges `e` and `f`.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
    host: NodeId,
    edges: [NodeId; 2],
}

fn shop(tag: &str) -> Manifest {
    manifest("shop", tag, &[("web", 2, 64)], Some("shop.example"))
}

impl Fixture {
    fn new() -> Self {
        let mut sim = SimCluster::new();
        let host = sim.add_agent("a", 1024);
        let edges = ["e", "f"].map(|edge| sim.add_edge(edge));
        sim.apply(shop("1")).expect("accepted");
        let env = sim.env("shop", "prod");
        sim.run(1);
        check(&sim.verdict(env), Deploying, "deploy");
        sim.run(40);
        let verdict = sim.verdict(env);
        assert_eq!((verdict.health, verdict.reasons), (Healthy, Vec::new()));
        Self { sim, env, host, edges }
    }

    fn verdict(&self) -> EnvVerdict {
        self.sim.verdict(self.env)
    }

    /// The verdict of a server that has these reports of links.
    fn with_links(&self, links: Option<&DeadLinks>) -> EnvVerdict {
        Verdicts::new(&self.sim.state, &self.sim.observed, links, self.sim.now)
            .of(self.env)
            .expect("it exists")
    }

    fn instances(&self) -> Vec<InstanceId> {
        self.sim.state.instances_of(self.env).map(|(id, _)| id).collect()
    }
}

#[track_caller]
fn check(verdict: &EnvVerdict, health: EnvHealth, subject: &str) {
    let mut worst = verdict.reasons.iter().filter(|reason| reason.health == health);
    let is_named =
        verdict.summary.contains(subject) || worst.any(|reason| reason.fault.subject().contains(subject));
    assert!(verdict.health == health && is_named, "{verdict:#?}");
}

#[test]
fn rolling_deploy_is_deploying_from_start_to_end() {
    let mut it = Fixture::new();
    it.sim.apply(shop("2")).expect("accepted");
    for _ in 0..30 {
        assert!(it.verdict().health <= Deploying, "{:#?}", it.verdict());
        it.sim.run(1);
    }
    check(&it.verdict(), Healthy, "release 2 is running");
}

#[test]
fn dead_link_counts_only_where_it_is_needed() {
    let mut it = Fixture::new();
    let [e, f] = it.edges;
    let idle = it.sim.add_agent("idle", 1024);
    let cut = |peers: &[NodeId]| it.with_links(Some(&[(it.host, peers.iter().copied().collect())].into()));
    check(&cut(&[idle]), Healthy, "release 1");
    check(&cut(&[e]), Degraded, "link a to e");
    check(&cut(&[e, f]), Down, "route shop.example");
    assert!(cut(&[e]).is_converged() && !cut(&[e, f]).is_converged());
    check(&it.with_links(Some(&[(e, [f].into())].into())), Healthy, "release 1");

    it.sim.ok(scale(it.env, "web", 4));
    it.sim.run(10);
    check(&it.with_links(Some(&[(idle, [it.host].into())].into())), Degraded, "link a to idle");
}

#[test]
fn silent_edges_degrade_and_then_take_it_down() {
    let mut it = Fixture::new();
    it.sim.machine(it.edges[0]).up = false;
    it.sim.run(15);
    check(&it.verdict(), Degraded, "edge e");
    assert!(it.verdict().is_converged());
    it.sim.machine(it.edges[1]).up = false;
    it.sim.run(15);
    check(&it.verdict(), Down, "route shop.example");
}

#[test]
fn sleeping_app_is_down_while_its_host_has_an_edge_and_no_agent() {
    let mut sim = SimCluster::new();
    sim.node("both", &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(4096));
    sim.apply(Manifest { sleep_after: Some(DurationMs::from_secs(60)), ..shop("1") }).expect("accepted");
    sim.run(60);
    let env = sim.env("shop", "prod");

    sim.observed.update_nodes(|_, status| status.agent.as_mut().expect("an agent").last = Timestamp::ZERO);
    check(&sim.verdict(env), Degraded, "both");

    sim.observed.update_nodes(|_, status| {
        status.agent.as_mut().expect("an agent").asleep = Arc::new([(env, SleepState::Asleep)].into());
    });
    check(&sim.verdict(env), Down, "route shop.example");
}

#[test]
fn deploy_names_the_silent_agent_that_it_waits_for() {
    let mut it = Fixture::new();
    it.sim.apply(shop("2")).expect("accepted");
    it.sim.plan();
    it.sim.observed.update_nodes(|_, status| status.agent = None);

    let reasons = format!("{:?}", it.verdict().reasons);
    assert!(reasons.contains("on a cannot start, because the agent of that host is silent"), "{reasons}");
}

#[test]
fn route_without_edge_or_instance_is_down() {
    let mut sim = SimCluster::new();
    sim.add_agent("a", 1024);
    sim.apply(shop("1")).expect("accepted");
    sim.run(10);
    check(&sim.verdict(sim.env("shop", "prod")), Down, "route shop.example");

    let mut it = Fixture::new();
    it.sim.ok(scale(it.env, "web", 0));
    it.sim.run(30);
    check(&it.verdict(), Down, "route shop.example");
    assert!(it.verdict().is_converged());
}

#[test]
fn crashes_degrade_it_until_none_is_ready() {
    let mut it = Fixture::new();
    let all = it.instances();
    it.sim.report(all[0], crashed(Reason::OomKilled));
    check(&it.verdict(), Degraded, "web");
    it.sim.report(all[1], crashed(Reason::Exited));
    check(&it.verdict(), Down, "route shop.example");
    it.sim.run(5);
    check(&it.verdict(), Degraded, "web");
    it.sim.run(120);
    check(&it.verdict(), Healthy, "release 1");
}

#[test]
fn power_cut_after_a_crash_is_no_crash_loop() {
    let mut it = Fixture::new();
    let instance = it.instances()[0];
    it.sim.wait(DurationMs::from_secs(120));
    it.sim.run(1);
    it.sim.report(instance, crashed(Reason::Killed));
    it.sim.run(100);
    it.sim.report(instance, crashed(Reason::Interrupted));
    it.sim.run(5);
    assert_eq!(it.sim.state.instances[&instance].crash.as_ref().map(|crash| crash.in_a_row), Some(1));
    assert!(it.verdict().is_converged());
}

#[test]
fn healthy_at_once_after_a_power_cut_despite_old_crashes() {
    let mut it = Fixture::new();
    let instance = it.instances()[0];
    it.sim.report(instance, crashed(Reason::Exited));
    it.sim.wait(DurationMs::from_secs(1));
    it.sim.run(1);
    it.sim.wait(DurationMs::from_secs(3600));
    it.sim.run(1);
    check(&it.verdict(), Healthy, "release 1");
    it.sim.report(instance, crashed(Reason::Interrupted));
    it.sim.run(5);
    check(&it.verdict(), Healthy, "release 1");
}

#[test]
fn killed_worker_and_silent_agent_degrade_it() {
    let mut it = Fixture::new();
    let notes = [(it.instances()[0], vec![InstanceNote::new(NoteKind::WorkersKilled, "any words")])];
    it.sim.agent_status(it.host).notes = Arc::new(notes.into());
    check(&it.verdict(), Degraded, "memory of web");
    assert!(it.verdict().is_converged());
    it.sim.machine(it.host).up = false;
    it.sim.wait(DurationMs::from_secs(11));
    it.sim.lease_all();
    check(&it.verdict(), Degraded, "node a");
}

#[test]
fn udp_route_to_closed_port_is_down() {
    let mut it = Fixture::new();
    let mut game = manifest("game", "1", &[("web", 1, 64)], Some("game.example"));
    let route = &mut game.routes[0];
    route.mode = Some(RouteMode::Udp);
    route.host = None;
    route.listen = Some(27_015);
    it.sim.apply(game).expect("accepted");
    it.sim.run(40);
    it.env = it.sim.env("game", "prod");
    check(&it.verdict(), Healthy, "release 1");
    let note =
        InstanceNote::new(NoteKind::PortClosed { mode: RouteMode::Udp, port: name("http") }, "any words");
    let notes = [(it.instances()[0], vec![note])];
    it.sim.agent_status(it.host).notes = Arc::new(notes.into());
    check(&it.verdict(), Down, "route port 27015/udp");
}

#[test]
fn old_failed_deploy_degrades_it_and_holds_up_nothing() {
    let mut it = Fixture::new();
    it.sim.apply(shop("2")).expect("accepted");
    it.sim.run_with(70, |state, id| match state.releases[&state.instances[&id].release].number {
        1 => Change::Ready,
        _ => crashed(Reason::Exited),
    });
    check(&it.verdict(), Degraded, "deploy");
    assert!(!it.verdict().is_converged());
    it.sim.wait(DurationMs::from_secs(3600));
    it.sim.run(1);
    check(&it.verdict(), Degraded, "deploy");
    assert!(it.verdict().is_converged(), "{:#?}", it.verdict());
}

#[test]
fn full_volume_degrades_it() {
    let mut it = Fixture::new();
    let size = ByteSize::from_mib(100);
    let room = NodeVolumes { room: ByteSize::from_mib(1000), ..NodeVolumes::default() };
    it.sim.agent_status(it.host).volumes = Some(Arc::new(room));
    let env = it.env;
    let node = it.host;
    let rooms = Rooms::of(&it.sim.observed);
    let create = VolumeCommand::Create { env, name: name("data"), replica: 0, size, node: Some(node), rooms };
    it.sim.ok(Command::Volume(create));
    let (volume, found) = it.sim.state.volumes.named(env, &name("data"), 0).expect("created");
    let mut report = Box::new(found.report.clone());
    report.sequence = 1;
    report.condition = Condition::Ready;
    report.size = size;
    it.sim.ok(Command::Volume(VolumeCommand::Report { node, volume, report }));
    let text = Some("it is 99 % full".to_owned());
    it.sim.ok(Command::Volume(VolumeCommand::Alert { volume, alert: Alert::VolumeFull, text }));
    check(&it.verdict(), Healthy, "release 1");

    let mut next = manifest("shop", "2", &[("web", 1, 64)], Some("shop.example"));
    next.volumes.push(Volume::new(name("data"), name("web"), "/data".to_owned(), size));
    it.sim.apply(next).expect("accepted");
    check(&it.verdict(), Degraded, "volume data");
}

#[test]
fn missing_certificate_is_down_once_none_is_coming() {
    let mut it = Fixture::new();
    let mut blog = manifest("blog", "1", &[("web", 1, 64)], Some("blog.example"));
    blog.routes[0].mode = Some(RouteMode::Http);
    it.sim.apply(blog).expect("accepted");
    it.sim.run(10);
    let env = it.sim.env("blog", "prod");
    check(&it.sim.verdict(env), Deploying, "route blog.example");
    it.sim.observed.is_acme_off = true;
    let certificate_error = Some(CertificateError::NotSent { host: "bank.example".parse().expect("a host") });
    let http = Some(HttpListeners { certificate_error, ..HttpListeners::default() });
    it.sim.edge_status(it.edges[0]).ports = Arc::new(Listening { http, ..Listening::default() });
    let verdict = it.sim.verdict(env);
    check(&verdict, Down, "route blog.example");
    assert!(!format!("{verdict:?}").contains("bank"), "it tells nothing of others: {verdict:#?}");
    check(&it.verdict(), Healthy, "release 1");
}

#[test]
fn failed_first_deploy_is_down_only_if_edges_have_no_backend() {
    for (room_mib, health) in [(100, Degraded), (50, Down)] {
        let mut sim = SimCluster::new();
        sim.add_agent("a", room_mib);
        sim.add_edge("e");
        let mut shop = shop("1");
        shop.deploy.deadline = DurationMs::from_secs(30);
        sim.apply(shop).expect("accepted");

        sim.run(60);

        let env = sim.env("shop", "prod");
        assert!(sim.state.envs[&env].rolling.is_none() && sim.state.envs[&env].serving.is_none());
        let plan = holdfast_domain::node_plans::edge_plan(&sim.state, "test");
        assert_eq!(plan.routes.values().any(|route| !route.backends.is_empty()), health == Degraded);
        check(&sim.verdict(env), health, "deploy");
    }
}

#[test]
fn unknown_is_not_healthy() {
    let mut it = Fixture::new();
    check(&it.with_links(None), Unknown, "nodes");
    announce(&mut it.sim, it.host, 'a', 1).expect("accepted");
    // Another server takes over.
    it.sim.observed.since = it.sim.now;
    it.sim.observed.nodes = Default::default();
    check(&it.verdict(), Unknown, "edge e");
    assert!(!it.verdict().is_converged());
    it.sim.lease_all();
    check(&it.verdict(), Unknown, "links");
    check(&it.with_links(Some(&[(it.host, [].into())].into())), Healthy, "release 1");
}

#[test]
fn new_leader_awaits_no_links_of_an_offline_node() {
    let mut it = Fixture::new();
    announce(&mut it.sim, it.host, 'a', 1).expect("accepted");
    it.sim.add_agent("b", 1024);
    it.sim.add_agent("c", 1024);

    // The leader dies with the host of the app, and another server takes over.
    it.sim.machine(it.host).up = false;
    it.sim.observed.since = it.sim.now;
    it.sim.observed.nodes = Default::default();
    it.sim.wait(DurationMs::from_secs(26));
    it.sim.lease_all();
    for step in holdfast_domain::plan::liveness(&it.sim.state, &it.sim.observed, it.sim.now) {
        it.sim.step(step);
    }

    let verdict = it.verdict();
    assert!(verdict.reasons.iter().any(|reason| reason.fault.actual() == "offline"), "{verdict:#?}");
    assert!(verdict.reasons.iter().all(|reason| reason.health != Unknown), "{verdict:#?}");
}

/// A deployed app with one worker.
fn worker(restart: holdfast_types::manifest::Restart) -> (SimCluster, EnvId, InstanceId) {
    let mut sim = SimCluster::new();
    sim.add_agent("a", 1024);
    let mut app = manifest("shop", "1", &[("worker", 1, 64)], None);
    let process = app.processes.get_mut(&name("worker")).expect("declared");
    process.ports.clear();
    process.health = None;
    process.restart = restart;
    sim.apply(app).expect("accepted");
    let env = sim.env("shop", "prod");
    sim.run(40);
    let (id, _) = sim.state.instances_of(env).next().expect("placed");
    (sim, env, id)
}

#[test]
fn worker_that_exits_with_zero_stays_healthy() {
    let (mut sim, env, id) = worker(holdfast_types::manifest::Restart::Always);
    for change in [Change::Restarting, Change::Booting, Change::Ready, Change::Finished] {
        sim.report(id, change);
        assert_eq!(sim.explain(env), Vec::new());
    }
    let instance = &sim.state.instances[&id];
    assert!(instance.is_finished() && instance.crash.is_none());
}

#[test]
fn instance_that_stays_down_says_why() {
    let (mut sim, _, id) = worker(holdfast_types::manifest::Restart::No);
    sim.report(id, crashed(Reason::Exited));
    let (_, detail) = sim.state.instances[&id].reason.clone().expect("a reason");
    holdfast_golden::assert_wording!("instance that stays down", detail);
}

#[test]
fn server_that_exits_with_zero_is_unready_and_has_not_crashed() {
    let mut it = Fixture::new();
    let id = it.instances()[0];
    it.sim.report(id, Change::Restarting);
    assert!(it.sim.state.instances[&id].fallen_since().is_some());
    it.sim.run(5);
    check(&it.verdict(), Healthy, "release 1");
}
