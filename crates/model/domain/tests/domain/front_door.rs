//! Logins of routes and maintenance, where they meet deploys, verdicts and the gate of 1.1.

use crate::{
    http_routes::app,
    sim_cluster::{SimCluster, crashed},
};
use holdfast_domain::{
    Actor, Command, DeployCommand, Event, Ports, Rejection,
    certificates::{CertificateCommand, CertificateEvent},
    maintenance::{MaintenanceCommand, MaintenanceEvent},
    node_plans::edge_plan_of,
    state::DeployState,
};
use holdfast_types::{
    DurationMs, EnvHealth, EnvId, RouteId,
    maintenance::{Notice, PAGE_BYTES_MAX},
    manifest::{Manifest, RouteMode, RouteRules},
    plan::{Change, EdgePlan, Reason},
};

/// The events of maintenance, and the rules of a route that are new in 1.1.
pub fn events() -> Vec<Event> {
    let env = EnvId::from_u128(4);
    let notice = Notice {
        message: Some("Back soon".to_owned()),
        page: Some("<p>".into()),
        retry_after: DurationMs::from_secs(60),
    };
    vec![
        Event::Maintenance(MaintenanceEvent::Started { env, notice }),
        Event::Maintenance(MaintenanceEvent::Ended { env }),
        Event::RouteRulesSet {
            route: RouteId::from_u128(8),
            rules: with_login(&["/hooks"]).routes[0].rules(),
        },
    ]
}

fn open() -> Manifest {
    app("shop", RouteMode::Http, "shop.example")
}

fn with_login(public_paths: &[&str]) -> Manifest {
    let mut manifest = open();
    manifest.routes[0].login = true;
    manifest.routes[0].public_paths = public_paths.iter().map(|path| path.parse().expect("a path")).collect();
    manifest
}

fn name_console(sim: &mut SimCluster, host: Option<&str>) {
    let host = host.map(|host| host.parse().expect("a host"));
    let command = Command::Certificate(CertificateCommand::Record(CertificateEvent::ConsoleNamed { host }));
    sim.submit_by(Actor::System, command).expect("recorded");
}

/// A cluster in which `shop` serves openly.
fn serving() -> (SimCluster, EnvId) {
    let mut sim = SimCluster::new();
    sim.add_host("one", 4096);
    sim.apply(open()).expect("applied");
    sim.run(40);
    let env = sim.env("shop", "prod");
    (sim, env)
}

fn edge_plan(sim: &SimCluster) -> EdgePlan {
    edge_plan_of(&sim.state, "test", sim.node_named("one"))
}

fn rules(sim: &SimCluster) -> RouteRules {
    edge_plan(sim).routes.into_values().next().expect("a route").rules
}

fn start_maintenance(env: EnvId, notice: Notice) -> Command {
    Command::Maintenance(MaintenanceCommand::Start { env, notice })
}

#[test]
fn login_needs_a_console_that_its_visitors_can_reach() {
    let (mut sim, _) = serving();
    for host in [None, Some("console.localhost")] {
        name_console(&mut sim, host);
        let refusal = sim.apply(with_login(&[])).expect_err("refused").to_string();
        assert!(refusal.contains("routes[0].login") && refusal.contains("console-host"), "{refusal}");
    }

    name_console(&mut sim, Some("console.example"));
    sim.apply(with_login(&[])).expect("applied");
    sim.run(40);

    // The route stays closed when the console loses its name.
    name_console(&mut sim, None);
    assert!(rules(&sim).login);
    assert_eq!(edge_plan(&sim).login.expect("a plan").console, None);
}

/// A cluster in which `shop` serves, after a deploy that would have added a login has failed.
fn closed_by_a_failed_deploy() -> (SimCluster, EnvId) {
    let (mut sim, env) = serving();
    name_console(&mut sim, Some("console.example"));

    let mut failing = with_login(&["/hooks"]);
    failing.processes.values_mut().for_each(|process| process.args.push("fail".into()));
    sim.apply(failing).expect("applied");
    assert_eq!(rules(&sim), with_login(&["/hooks"]).routes[0].rules());
    sim.run_with(70, |state, id| match state.releases[&state.instances[&id].release].number {
        1 => Change::Ready,
        _ => crashed(Reason::Exited),
    });
    assert_eq!(sim.state.deploys[&sim.latest_deploy(env)].state, DeployState::Failed);
    assert!(rules(&sim).login);
    (sim, env)
}

#[test]
fn restart_keeps_the_login_of_a_failed_deploy_until_an_apply() {
    let (mut sim, env) = closed_by_a_failed_deploy();
    sim.ok(Command::Deploy(DeployCommand::Restart { env, ports: Ports::default() }));
    sim.run(60);
    assert_eq!(sim.state.deploys[&sim.latest_deploy(env)].state, DeployState::Succeeded);
    assert!(rules(&sim).login);
    assert_eq!(sim.state.routes_kept_closed(env).len(), 1);

    sim.apply(open()).expect("applied");
    sim.run(60);
    assert!(!rules(&sim).login);
}

#[test]
fn deploy_closes_at_its_start_and_opens_only_at_its_end() {
    let (mut sim, _) = closed_by_a_failed_deploy();
    sim.apply(with_login(&["/api", "/hooks/git"])).expect("applied");
    assert_eq!(rules(&sim), with_login(&["/hooks/git"]).routes[0].rules());
    sim.run(60);
    assert_eq!(rules(&sim), with_login(&["/api", "/hooks/git"]).routes[0].rules());

    sim.apply(open()).expect("applied");
    assert!(rules(&sim).login);
    sim.run(60);
    assert!(!rules(&sim).login && edge_plan(&sim).login.is_none());
}

#[test]
fn maintenance_restarts_nothing_and_outlives_a_deploy() {
    let (mut sim, env) = serving();
    let instances: Vec<_> = sim.state.instances_of(env).map(|(id, _)| id).collect();
    let generation = sim.state.edge_generation;

    assert_eq!(sim.ok(start_maintenance(env, Notice::default())).len(), 1);
    assert_eq!(sim.ok(start_maintenance(env, Notice::default())), []);
    assert!(sim.state.edge_generation > generation);
    sim.run(20);
    assert_eq!(sim.state.instances_of(env).map(|(id, _)| id).collect::<Vec<_>>(), instances);

    let mut next = open();
    next.processes.values_mut().for_each(|process| process.args.push("next".into()));
    sim.apply(next).expect("applied");
    sim.run(60);
    assert_eq!(sim.state.deploys[&sim.latest_deploy(env)].state, DeployState::Succeeded);
    assert!(edge_plan(&sim).maintenance.contains_key(&env));

    sim.ok(Command::Maintenance(MaintenanceCommand::End { env }));
    assert!(edge_plan(&sim).maintenance.is_empty());
}

#[test]
fn maintenance_is_a_verdict_that_hides_no_fault() {
    let mut sim = SimCluster::new();
    sim.add_host("one", 4096);
    sim.apply(app("shop", RouteMode::Http, "shop.localhost")).expect("applied");
    sim.run(40);
    let env = sim.env("shop", "prod");

    sim.ok(start_maintenance(env, Notice::default()));
    sim.run(5);
    assert_eq!(sim.verdict(env).health, EnvHealth::Maintenance, "{:?}", sim.verdict(env));

    let (instance, _) = sim.state.instances_of(env).next().expect("an instance");
    sim.report(instance, crashed(Reason::Exited));
    assert_eq!(sim.verdict(env).health, EnvHealth::Down);
}

#[test]
fn maintenance_needs_an_http_route_and_a_notice_within_bounds() {
    let (mut sim, env) = serving();
    for notice in [
        Notice { page: Some("x".repeat(PAGE_BYTES_MAX + 1).into()), ..Notice::default() },
        Notice { page: Some(" ".into()), ..Notice::default() },
        Notice { page: Some("<p>\u{1}".into()), ..Notice::default() },
        Notice { message: Some("two\nlines".to_owned()), ..Notice::default() },
        Notice { retry_after: DurationMs::from_ms(10), ..Notice::default() },
    ] {
        sim.submit(start_maintenance(env, notice)).expect_err("refused");
    }

    sim.apply(app("mail", RouteMode::Tls, "mail.example")).expect("applied");
    let refusal = sim.submit(start_maintenance(sim.env("mail", "prod"), Notice::default()));
    assert!(matches!(refusal, Err(Rejection::LifeCycle { .. })), "{refusal:?}");
}

#[test]
fn pages_of_one_org_are_bounded_together() {
    let (mut sim, _) = serving();
    let largest = Notice { page: Some("x".repeat(PAGE_BYTES_MAX).into()), ..Notice::default() };
    for number in 1..=9 {
        let name = format!("app{number}");
        sim.apply(app(&name, RouteMode::Http, &format!("{name}.example"))).expect("applied");
        let env = sim.env(&name, "prod");
        assert_eq!(sim.submit(start_maintenance(env, largest.clone())).is_ok(), number <= 8, "{number}");
    }
    sim.ok(start_maintenance(sim.env("app9", "prod"), Notice::default()));
}

#[test]
fn nothing_of_it_reaches_edges_of_1_0() {
    let (mut sim, env) = serving();
    name_console(&mut sim, Some("console.example"));
    assert!(edge_plan(&sim).has_1_1_defaults);

    let mut plain = open();
    plain.routes[0].http.compress = false;
    let batches = [
        sim.apply(with_login(&[])).expect("applied"),
        sim.apply(plain).expect("applied"),
        sim.ok(start_maintenance(env, Notice::default())),
    ];

    sim.state.format = 1;
    for events in &batches {
        sim.state.require_features_of(events).expect_err("the gate is closed");
    }
    assert!(!edge_plan(&sim).has_1_1_defaults);
}
