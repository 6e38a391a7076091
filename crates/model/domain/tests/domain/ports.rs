//! The ports that a route may listen on: ranges by role, Holdfast's own, and those an environment retains.

use crate::sim_cluster::{SimCluster, apply_command, manifest, name};
use holdfast_domain::{
    Actor, ClusterCommand, Command, DeployCommand, Done, NewMember, Ports, Rejection, Role,
    plan::closed_routes::closed, routes::ports::reserved_on, state::Holder,
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ByteSize, NodeId,
    manifest::{Manifest, Route, RouteMode},
    plan::{Listening, NodeRole},
};
use std::sync::Arc;

/// An app with a route on a port of its own.
fn on(app: &str, port: u16) -> Manifest {
    let mut manifest = manifest(app, "1", &[("web", 1, 64)], None);
    manifest
        .routes
        .push(Route { listen: Some(port), ..Route::new(RouteMode::Tcp, name("web"), name("http")) });
    manifest
}

fn token(sim: &mut SimCluster, role: Role) -> Actor {
    Actor::Token(sim.create_token(role as u8 + 100, role, None))
}

/// A service principal with these scopes and the operator role.
fn service(sim: &mut SimCluster, scopes: &[&str]) -> Actor {
    let holder = Holder::Service(scopes.iter().map(|scope| scope.parse().expect("a scope")).collect());
    Actor::Token(sim.issue_token(scopes.len() as u8 + 200, Role::Operator, holder))
}

fn apply(
    sim: &mut SimCluster,
    actor: Actor,
    manifest: Manifest,
    confirmed: &[u16],
) -> Result<Done, Rejection> {
    let ports = Ports { confirmed: confirmed.iter().copied().collect(), ..known(sim) };
    sim.decide_as(actor, &apply_command(sim.org, manifest, ports))
}

fn known(sim: &SimCluster) -> Ports {
    Ports::known(&sim.state, &sim.observed)
}

fn refused(outcome: Result<Done, Rejection>, port: u16) -> &'static str {
    let rejection = outcome.expect_err("refused");
    assert!(rejection.to_string().contains(&port.to_string()), "{rejection}");
    rejection.code()
}

/// A node with an edge that reports these ports.
fn edge(sim: &mut SimCluster, own: u16, others: &[u16]) -> NodeId {
    let node = sim.node("eu-1", &[NodeRole::Edge], ByteSize::from_mib(64));
    let own = [own].into();
    let others = others.iter().copied().collect();
    let http = Some(Default::default());
    sim.edge_status(node).ports = Arc::new(Listening { own, others, http, ..Listening::default() });
    node
}

#[test]
fn rejects_route_on_server_name() {
    let mut sim = SimCluster::new();
    edge(&mut sim, 12_443, &[]);
    let operator = token(&mut sim, Role::Operator);
    let developer = token(&mut sim, Role::Developer);
    let at = |app: &str, mode, host: &str| {
        let mut manifest = manifest(app, "1", &[("web", 1, 64)], Some(host));
        manifest.routes[0].mode = Some(mode);
        manifest
    };
    apply(&mut sim, developer, at("older", RouteMode::Tls, "one.example"), &[]).expect("not reserved yet");
    sim.observed.server_names =
        ["one.example", "console.corp.example"].map(|name| name.parse().expect("a name")).into();
    let older = sim.state.routes.values().next().expect("a route");
    assert_wording!("name of a server", closed(&sim.state, &sim.observed, older).expect("closed"));
    for (actor, mode, host, expected) in [
        (operator, RouteMode::Http, "console.corp.example", Err("invalid_manifest")),
        (developer, RouteMode::Tls, "console.corp.example", Err("invalid_manifest")),
        (developer, RouteMode::Http, "*.corp.example", Err("forbidden")),
        (developer, RouteMode::Http, "shop.corp.example", Ok(())),
        (developer, RouteMode::Http, "*.console.corp.example", Ok(())),
        (operator, RouteMode::Http, "*.corp.example", Ok(())),
        (developer, RouteMode::Http, "*.corp.example", Ok(())),
    ] {
        let outcome = apply(&mut sim, actor, at("shop", mode, host), &[]);
        assert_eq!(outcome.map(drop).map_err(|rejection| rejection.code()), expected, "{host}");
    }
}

#[test]
fn rejects_route_on_holdfast_port() {
    let mut sim = SimCluster::new();
    let node = edge(&mut sim, 12_443, &[15_432]);
    sim.observed.listens = [17_070].into();
    let member = NewMember {
        name: name("one"),
        peer: "10.0.0.1:17171".into(),
        api: "https://10.0.0.1:17170/".into(),
        votes: true,
    };
    let found = ClusterCommand::FoundMember { node: NodeId::from_u128(9), member, recovered: false };
    sim.ok(Command::Cluster(found));
    for role in [Role::Owner, Role::Operator, Role::Developer] {
        let actor = token(&mut sim, role);
        for port in [7070, 7071, 7072, 7073, 12_443, 17_070, 17_170, 17_171] {
            let outcome = apply(&mut sim, actor, on("shop", port), &[port]);
            assert_eq!(refused(outcome, port), "invalid_manifest", "{role:?}");
        }
    }
    let reserved = reserved_on(&sim.state, &sim.observed, node).expect("every role has reported");
    assert_eq!(reserved, [12_443, 17_070, 17_170, 17_171].into());
    sim.observed.nodes.get_mut(&node).expect("seen").edge = None;
    assert_eq!(reserved_on(&sim.state, &sim.observed, node), None, "it may have others");
}

#[test]
fn developer_ports_are_in_range_and_env_keeps_its_port() {
    let mut sim = SimCluster::new();
    let [developer, operator] = [Role::Developer, Role::Operator].map(|role| token(&mut sim, role));
    for port in [22, 9_999, 30_000] {
        assert_eq!(refused(apply(&mut sim, developer, on("db", port), &[]), port), "forbidden");
    }
    for (app, port) in [("low", 10_000), ("high", 29_999)] {
        apply(&mut sim, developer, on(app, port), &[]).expect("in the range");
    }
    sim.observed.route_ports = "5432-5432".parse().expect("a range");
    apply(&mut sim, developer, on("one", 5432), &[]).expect("in the configured range");
    sim.observed.route_ports = Default::default();

    apply(&mut sim, operator, on("db", 5433), &[]).expect("an operator takes any");
    let mut next = on("db", 5433);
    next.image.reference = "registry.test/db:2".into();
    apply(&mut sim, developer, next.clone(), &[]).expect("the environment has the port");
    let env = sim.env("db", "prod");
    let first = sim.state.envs[&env].releases[0];
    let back = Command::Deploy(DeployCommand::Rollback {
        restrictions: Default::default(),
        env,
        release: Some(first),
        ports: known(&sim),
    });
    sim.decide_as(developer, &back).expect("so it has for this release");
    sim.delete_env(env).expect("deleted");
    assert_eq!(refused(apply(&mut sim, developer, next, &[]), 5433), "forbidden", "it is new again");
}

#[test]
fn port_used_by_other_program_needs_confirmation() {
    let mut sim = SimCluster::new();
    edge(&mut sim, 443, &[15_432, 15_433]);
    let [developer, owner] = [Role::Developer, Role::Owner].map(|role| token(&mut sim, role));
    assert_eq!(refused(apply(&mut sim, developer, on("db", 15_432), &[15_432]), 15_432), "conflict");
    for confirmed in [&[][..], &[15_433]] {
        let outcome = apply(&mut sim, owner, on("db", 15_432), confirmed);
        assert_eq!(refused(outcome, 15_432), "confirmation_required");
    }
    let done = apply(&mut sim, owner, on("db", 15_432), &[15_432]).expect("confirmed");
    let expected = "deploying release 1 of db; confirmed: port 15432, which another program uses on eu-1";
    assert_eq!(done.summary, expected, "the log has it");
    let [without, with] = [&[][..], &["confirm:apply.take-port"]].map(|scopes| service(&mut sim, scopes));
    assert_eq!(refused(apply(&mut sim, without, on("ci", 15_433), &[15_433]), 15_433), "forbidden");
    apply(&mut sim, with, on("ci", 15_433), &[15_433]).expect("it has the scope");

    let route = sim.state.routes.values().next().expect("a route");
    let why = closed(&sim.state, &sim.observed, route).expect("the other program has the port still");
    assert_wording!("port of another program", why);
    assert!(why.contains("15432") && why.contains("eu-1"), "{why}");

    let mut next = on("db", 15_432);
    next.image.reference = "registry.test/db:2".into();
    let done = apply(&mut sim, developer, next, &[]).expect("the environment has the port");
    assert_eq!(done.summary, "deploying release 2 of db");
}

/// The server is configured with another port than when the route was made.
#[test]
fn route_on_port_now_used_by_holdfast_shows_closed() {
    let mut sim = SimCluster::new();
    let developer = token(&mut sim, Role::Developer);
    apply(&mut sim, developer, on("shop", 17_480), &[]).expect("free then");
    let env = sim.env("shop", "prod");
    let of_route = |sim: &SimCluster| {
        let lines = sim.explain(env);
        lines.into_iter().find(|line| line.fault.subject() == "route port 17480").expect("not active yet")
    };
    assert_eq!(of_route(&sim).fault.actual(), "validated");
    sim.observed.listens = [17_480].into();
    let line = of_route(&sim);
    assert_eq!(line.fault.actual(), "closed");
    let message = line.fault.why();
    assert_wording!("port of Holdfast", message);
    assert!(message.contains("17480"), "{message}");
    let mut moved = on("shop", 17_481);
    moved.image.reference = "registry.test/shop:2".into();
    apply(&mut sim, developer, moved, &[]).expect("the way out");
}

#[test]
fn an_operators_rollback_is_not_refused_for_a_port() {
    let mut sim = SimCluster::new();
    let operator = token(&mut sim, Role::Operator);
    let developer = token(&mut sim, Role::Developer);
    let served = |sim: &mut SimCluster, manifest: Manifest| {
        let done = apply(sim, operator, manifest, &[]).expect("applied");
        let deploy = done.deploy.expect("a deploy");
        sim.ok(Command::Deploy(DeployCommand::StartRolling { deploy }));
        sim.ok(Command::Deploy(DeployCommand::CutOver { deploy }));
        sim.ok(Command::Deploy(DeployCommand::Succeed { deploy }));
        done
    };
    let first = served(&mut sim, on("shop", 5433));
    let env = first.env.expect("an environment");
    served(&mut sim, manifest("shop", "2", &[("web", 1, 64)], None));
    let ports = Ports { reserved: [5433].into(), ..known(&sim) };
    let back = Command::Deploy(DeployCommand::Rollback {
        restrictions: Default::default(),
        env,
        release: first.release,
        ports,
    });
    sim.decide_as(developer, &back).expect_err("a developer's is checked");
    sim.decide_as(operator, &back).expect("it comes back");
}

#[test]
fn udp_ports_follow_the_rules_of_tcp() {
    let mut sim = SimCluster::new();
    let node = edge(&mut sim, 12_443, &[15_000]);
    Arc::make_mut(&mut sim.edge_status(node).ports).others_udp.insert(15_001);
    let operator = token(&mut sim, Role::Operator);
    let developer = token(&mut sim, Role::Developer);
    let udp = |port: u16| {
        let mut manifest = on(&format!("app{port}"), port);
        manifest.routes[0].mode = Some(RouteMode::Udp);
        manifest
    };
    for (actor, port, code) in [
        (operator, 53, "invalid_manifest"),
        (operator, 51_820, "invalid_manifest"),
        (developer, 1194, "forbidden"),
        (developer, 15_001, "conflict"),
        (operator, 15_001, "confirmation_required"),
    ] {
        assert_eq!(refused(apply(&mut sim, actor, udp(port), &[]), port), code);
    }
    apply(&mut sim, developer, udp(15_000), &[]).expect("the other program has the TCP port");
    apply(&mut sim, developer, on("tcp", 15_001), &[]).expect("the other program has the UDP port");
}
