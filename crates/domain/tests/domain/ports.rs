//! Which ports a route may listen on: those of each role, those of Holdfast, and those that an environment keeps.

use crate::world::{World, image, manifest, name};
use holdfast_domain::{
    Actor, ClusterCommand, Command, DeployCommand, Done, Event, Handled, NewMember, NewToken, Ports,
    Rejection, Role, TokenCommand,
    plan::explain,
    routes::ports::{closed, reserved_on},
    state::Holder,
};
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

fn token(world: &mut World, role: Role) -> Actor {
    let token = NewToken { name: name("token"), hash: [role as u8 + 100; 32], expires: None };
    let events = world.ok(Command::Token(TokenCommand::Create { org: world.org, role, token }));
    let Event::TokenCreated { token, .. } = events[0] else { panic!("a token") };
    Actor::Token(token)
}

/// A program with these scopes and the role of an operator.
fn service(world: &mut World, scopes: &[&str]) -> Actor {
    let token = NewToken { name: name("ci"), hash: [scopes.len() as u8 + 200; 32], expires: None };
    let holder = Holder::Service(scopes.iter().map(|scope| scope.parse().expect("a scope")).collect());
    let events =
        world.ok(Command::Token(TokenCommand::Issue { org: world.org, role: Role::Operator, holder, token }));
    let Event::TokenIssued { token, .. } = events[0] else { panic!("a token") };
    Actor::Token(token)
}

fn submit(world: &mut World, actor: Actor, command: &Command) -> Result<Done, Rejection> {
    match world.submit_as(actor, command, None, None) {
        Handled::Decided { outcome, .. } => outcome,
        other => panic!("{other:?}"),
    }
}

fn apply(world: &mut World, actor: Actor, manifest: Manifest, confirmed: &[u16]) -> Result<Done, Rejection> {
    let ports = Ports { confirmed: confirmed.iter().copied().collect(), ..known(world) };
    let image = image(&manifest.image.reference);
    let (org, env, manifest) = (world.org, name("prod"), Box::new(manifest));
    submit(world, actor, &Command::Deploy(DeployCommand::Apply { org, env, manifest, image, ports }))
}

fn known(world: &World) -> Ports {
    Ports::known(&world.state, &world.observed)
}

fn refused(outcome: Result<Done, Rejection>, port: u16) -> &'static str {
    let rejection = outcome.expect_err("refused");
    assert!(rejection.to_string().contains(&port.to_string()), "{rejection}");
    rejection.code()
}

/// A node with an edge that tells of these ports.
fn edge(world: &mut World, own: u16, others: &[u16]) -> NodeId {
    let node = world.node("eu-1", &[NodeRole::Edge], ByteSize::from_mib(64));
    let seen = world.observed.nodes.get_mut(&node).and_then(|seen| seen.edge.as_mut());
    let others = others.iter().copied().collect();
    seen.expect("it has a lease").ports = Arc::new(Listening {
        own: [own].into(),
        others,
        http: Some(Default::default()),
        ..Listening::default()
    });
    node
}

#[test]
fn names_of_servers_are_no_routes() {
    let mut world = World::new();
    edge(&mut world, 12_443, &[]);
    let (operator, developer) = (token(&mut world, Role::Operator), token(&mut world, Role::Developer));
    let at = |app: &str, mode, host: &str| {
        let mut manifest = manifest(app, "1", &[("web", 1, 64)], Some(host));
        manifest.routes[0].mode = Some(mode);
        manifest
    };
    apply(&mut world, developer, at("older", RouteMode::Tls, "one.example"), &[]).expect("not reserved yet");
    world.observed.server_names =
        ["one.example", "console.corp.example"].map(|name| name.parse().expect("a name")).into();
    let older = world.state.routes.values().next().expect("a route");
    assert!(
        closed(&world.state, &world.observed, older).expect("closed").contains("name of a Holdfast server")
    );
    for (actor, mode, host, expected) in [
        (operator, RouteMode::Http, "console.corp.example", Err("invalid_manifest")),
        (developer, RouteMode::Tls, "console.corp.example", Err("invalid_manifest")),
        (developer, RouteMode::Http, "*.corp.example", Err("forbidden")),
        (developer, RouteMode::Http, "shop.corp.example", Ok(())),
        (developer, RouteMode::Http, "*.console.corp.example", Ok(())),
        (operator, RouteMode::Http, "*.corp.example", Ok(())),
        (developer, RouteMode::Http, "*.corp.example", Ok(())),
    ] {
        let outcome = apply(&mut world, actor, at("shop", mode, host), &[]);
        assert_eq!(outcome.map(drop).map_err(|rejection| rejection.code()), expected, "{host}");
    }
}

#[test]
fn ports_of_holdfast_are_no_routes() {
    let mut world = World::new();
    let node = edge(&mut world, 12_443, &[15_432]);
    world.observed.listens = [17_070].into();
    let member = NewMember {
        name: name("one"),
        peer: "10.0.0.1:17171".into(),
        api: "https://10.0.0.1:17170/".into(),
        votes: true,
    };
    world.ok(Command::Cluster(ClusterCommand::FoundMember {
        node: NodeId::from_u128(9),
        member,
        recovered: false,
    }));
    for role in [Role::Owner, Role::Operator, Role::Developer] {
        let actor = token(&mut world, role);
        for port in [7070, 7071, 7072, 7073, 12_443, 17_070, 17_170, 17_171] {
            let outcome = apply(&mut world, actor, on("shop", port), &[port]);
            assert_eq!(refused(outcome, port), "invalid_manifest", "{role:?}");
        }
    }
    let told = reserved_on(&world.state, &world.observed, node).expect("every role was heard of");
    assert_eq!(told, [12_443, 17_070, 17_170, 17_171].into());
    world.observed.nodes.get_mut(&node).expect("seen").edge = None;
    assert_eq!(reserved_on(&world.state, &world.observed, node), None, "it may have others");
}

#[test]
fn developers_choose_from_the_range_and_an_environment_keeps_its_port() {
    let mut world = World::new();
    let [developer, operator] = [Role::Developer, Role::Operator].map(|role| token(&mut world, role));
    for port in [22, 9_999, 30_000] {
        assert_eq!(refused(apply(&mut world, developer, on("db", port), &[]), port), "forbidden");
    }
    for (app, port) in [("low", 10_000), ("high", 29_999)] {
        apply(&mut world, developer, on(app, port), &[]).expect("in the range");
    }
    world.observed.route_ports = "5432-5432".parse().expect("a range");
    apply(&mut world, developer, on("one", 5432), &[]).expect("in the range that the server was told");
    world.observed.route_ports = Default::default();

    apply(&mut world, operator, on("db", 5433), &[]).expect("an operator takes any");
    let mut next = on("db", 5433);
    next.image.reference = "registry.test/db:2".into();
    apply(&mut world, developer, next.clone(), &[]).expect("the environment has the port");
    let env = world.env("db", "prod");
    let first = world.state.envs[&env].releases[0];
    let back = Command::Deploy(DeployCommand::Rollback { env, release: Some(first), ports: known(&world) });
    submit(&mut world, developer, &back).expect("so it has for this release");
    world.delete_env(env).expect("deleted");
    assert_eq!(refused(apply(&mut world, developer, next, &[]), 5433), "forbidden", "it is new again");
}

#[test]
fn a_port_of_another_program_is_taken_only_by_name() {
    let mut world = World::new();
    edge(&mut world, 443, &[15_432, 15_433]);
    let [developer, owner] = [Role::Developer, Role::Owner].map(|role| token(&mut world, role));
    assert_eq!(refused(apply(&mut world, developer, on("db", 15_432), &[15_432]), 15_432), "conflict");
    for confirmed in [&[][..], &[15_433]] {
        let outcome = apply(&mut world, owner, on("db", 15_432), confirmed);
        assert_eq!(refused(outcome, 15_432), "confirmation_required");
    }
    let done = apply(&mut world, owner, on("db", 15_432), &[15_432]).expect("confirmed");
    let said = "deploying release 1 of db; confirmed: port 15432, which another program uses on eu-1";
    assert_eq!(done.summary, said, "the log has it");
    let [without, with] = [&[][..], &["confirm:apply.take-port"]].map(|scopes| service(&mut world, scopes));
    assert_eq!(refused(apply(&mut world, without, on("ci", 15_433), &[15_433]), 15_433), "forbidden");
    apply(&mut world, with, on("ci", 15_433), &[15_433]).expect("it has the scope");

    let route = world.state.routes.values().next().expect("a route");
    let why = closed(&world.state, &world.observed, route).expect("the other program has the port still");
    assert!(why.contains("another program listens on port 15432 of node eu-1"), "{why}");

    let mut next = on("db", 15_432);
    next.image.reference = "registry.test/db:2".into();
    let done = apply(&mut world, developer, next, &[]).expect("the environment has the port");
    assert_eq!(done.summary, "deploying release 2 of db");
}

/// The server was told another port than when the route was made, or an older version allowed the route.
#[test]
fn a_route_on_a_port_that_holdfast_uses_by_now_is_shown_as_closed() {
    let mut world = World::new();
    let developer = token(&mut world, Role::Developer);
    apply(&mut world, developer, on("shop", 17_480), &[]).expect("free then");
    let env = world.env("shop", "prod");
    let of_route = |world: &World| {
        let lines = explain(&world.state, env, &world.observed, world.now);
        lines.into_iter().find(|line| line.subject == "route port 17480").expect("not active yet")
    };
    assert_eq!(of_route(&world).actual, "validated");
    world.observed.listens = [17_480].into();
    let line = of_route(&world);
    assert_eq!(line.actual, "closed");
    assert!(line.why.contains("port 17480 is used by Holdfast itself"), "{line:?}");
    let mut moved = on("shop", 17_481);
    moved.image.reference = "registry.test/shop:2".into();
    apply(&mut world, developer, moved, &[]).expect("the way out");
}

#[test]
fn an_operators_rollback_is_not_refused_for_a_port() {
    let mut world = World::new();
    let (operator, developer) = (token(&mut world, Role::Operator), token(&mut world, Role::Developer));
    let served = |world: &mut World, manifest: Manifest| {
        let done = apply(world, operator, manifest, &[]).expect("applied");
        let deploy = done.deploy.expect("a deploy");
        world.ok(Command::Deploy(DeployCommand::StartRolling { deploy }));
        world.ok(Command::Deploy(DeployCommand::CutOver { deploy }));
        world.ok(Command::Deploy(DeployCommand::Succeed { deploy }));
        done
    };
    let first = served(&mut world, on("shop", 5433));
    let env = first.env.expect("an environment");
    served(&mut world, manifest("shop", "2", &[("web", 1, 64)], None));
    let ports = Ports { reserved: [5433].into(), ..known(&world) };
    let back = Command::Deploy(DeployCommand::Rollback { env, release: first.release, ports });
    submit(&mut world, developer, &back).expect_err("a developer's is checked");
    submit(&mut world, operator, &back).expect("it comes back");
}
