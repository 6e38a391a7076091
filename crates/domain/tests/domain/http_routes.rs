//! HTTP routes: who may have a host, what edges are told, and when a cluster is ready for them.

use crate::{
    codec::{envelopes, is_still_read},
    world::{World, image, manifest, name},
};
use holdfast_domain::{
    Command, DeployCommand, Envelope, Event, Ports, Rejection, node_plans::edge_plan, state::Org,
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, OrgId, RouteId,
    manifest::{HttpOptions, HttpVersion, Manifest, ProxyProtocol, RouteMode},
    plan::{Change, EdgeRoute, NodeRole, RouteMatch},
};

/// The events of HTTP routes.
pub fn events() -> Vec<Event> {
    let (route, env) = (RouteId::from_u128(8), EnvId::from_u128(4));
    let (host, path) = ("*.shop.example".parse().expect("a host"), "/api".parse().expect("a prefix"));
    let (process, port, proxy_protocol) = (name("web"), name("http"), ProxyProtocol::Off);
    let http =
        HttpOptions { hsts: Some(DurationMs::from_secs(60)), access_log: true, ..HttpOptions::default() };
    vec![
        Event::RouteRequested {
            route,
            env,
            matches: RouteMatch::Http { host, path },
            process,
            port,
            proxy_protocol,
        },
        Event::RouteConfigured { route, http },
    ]
}

/// Written when format 4 began.
#[test]
fn the_first_events_of_http_routes_are_still_read() {
    let ours = events();
    let began: Vec<Envelope> =
        envelopes().into_iter().filter(|envelope| ours.contains(&envelope.event)).collect();
    assert_eq!(began.len(), ours.len());
    is_still_read("events-v4-routes", &began);
}

/// An app with one route: `shop.example/api` is a host and a path.
fn app(app: &str, mode: RouteMode, route: &str) -> Manifest {
    let (host, path) = route.split_at(route.find('/').unwrap_or(route.len()));
    let mut manifest = manifest(app, "1", &[("web", 1, 64)], Some(host));
    manifest.routes[0].mode = Some(mode);
    manifest.routes[0].path = path.parse().unwrap_or_default();
    manifest
}

fn apply(world: &mut World, org: OrgId, manifest: Manifest, ports: Ports) -> Result<(), Rejection> {
    let (image, env, manifest) = (image(&manifest.image.reference), name("prod"), Box::new(manifest));
    world.submit(Command::Deploy(DeployCommand::Apply { org, env, manifest, image, ports })).map(drop)
}

fn world() -> World {
    let mut world = World::new();
    world.node("one", &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(4096));
    world
}

/// Lets planners and agents work until nothing changes. `each` sees the routes of edges after every round.
fn settle(world: &mut World, mut each: impl FnMut(&World, Vec<EdgeRoute>)) {
    for _ in 0..30 {
        world.lease_all();
        world.plan();
        world.agents(&mut |_, _| Change::Ready);
        world.wait(DurationMs::from_ms(500));
        each(world, edge_plan(&world.state, "test").routes.into_values().collect());
    }
}

#[test]
fn an_org_shares_hosts_by_path_and_wildcard_and_two_orgs_share_none() {
    use RouteMode::{Http, Tls};
    let mut world = world();
    let (ours, theirs) = (world.org, OrgId::from_u128(99));
    world.state.orgs.insert(theirs, Org { name: name("other"), sequence: 1 });
    let cases = [
        (ours, Http, "shop.example", true),
        (ours, Http, "shop.example/api", true),
        (ours, Http, "shop.example/api", false),
        (ours, Tls, "shop.example", false),
        (ours, Http, "*.shop.example", true),
        (ours, Tls, "db.shop.example", true),
        (ours, Http, "db.shop.example/admin", false),
        (theirs, Http, "shop.example/blog", false),
        (theirs, Http, "a.shop.example", false),
        (theirs, Tls, "b.shop.example", false),
        (theirs, Tls, "a.blog.example", true),
        (ours, Http, "*.blog.example", false),
    ];
    for (nth, (org, mode, route, is_free)) in cases.into_iter().enumerate() {
        let outcome = apply(&mut world, org, app(&format!("app{nth}"), mode, route), Ports::default());
        let expected = if is_free { Ok(()) } else { Err(Rejection::RouteTaken { route: route.into() }) };
        assert_eq!(outcome, expected, "{mode:?} {route}");
    }
}

#[test]
fn other_limits_reach_edges_in_a_new_plan_and_replace_no_instance() {
    let mut world = world();
    let mut manifest = app("shop", RouteMode::Http, "shop.example");
    manifest.processes.values_mut().for_each(|process| process.ports[0].protocol = Some(HttpVersion::Http2));
    world.apply(manifest.clone()).expect("applied");
    settle(&mut world, |_, _| ());
    let before = edge_plan(&world.state, "test");
    manifest.routes[0].http.max_body = ByteSize::from_mib(1);
    world.apply(manifest.clone()).expect("applied");
    settle(&mut world, |_, _| ());
    let after = edge_plan(&world.state, "test");
    assert!(after.generation > before.generation);
    let [was, is] = [before, after].map(|plan| plan.routes.into_values().next().expect("a route"));
    assert_eq!((is.http, &is.backends), (manifest.routes[0].http, &was.backends));
    assert_eq!(is.backends[0].version, HttpVersion::Http2);
}

#[test]
fn a_host_changes_its_mode_and_no_instance_is_spoken_to_in_the_other_one() {
    let mut world = world();
    for (nth, mode) in [RouteMode::Tls, RouteMode::Http, RouteMode::Tls].into_iter().enumerate() {
        world.apply(app("shop", mode, "shop.example")).expect("applied");
        if mode == RouteMode::Http {
            settle(&mut world, |world, routes| {
                let has_tls =
                    |route: &EdgeRoute| route.matches.mode() == RouteMode::Tls && !route.backends.is_empty();
                assert!(routes.iter().any(has_tls), "the old instances serve until there is a certificate");
                assert!(world.state.envs[&world.env("shop", "prod")].rolling.is_some());
            });
            crate::certificates::upload(&mut world, 1, &["shop.example"], 90);
        }
        settle(&mut world, |world, routes| {
            assert!(nth == 0 || routes.iter().any(|route| !route.backends.is_empty()), "nothing serves");
            for (route, backend) in
                routes.iter().flat_map(|route| route.backends.iter().map(move |b| (route, b)))
            {
                let release = &world.state.releases[&world.state.instances[&backend.instance].release];
                assert_eq!(release.manifest.routes[0].mode, Some(route.matches.mode()));
            }
        });
        let modes: Vec<_> = world.state.routes.values().map(|route| route.matches.mode()).collect();
        assert_eq!(modes, [mode]);
    }
}

#[test]
fn http_routes_wait_until_servers_and_edges_are_upgraded() {
    let mut world = world();
    let (org, manifest) = (world.org, app("shop", RouteMode::Http, "shop.example"));
    let old_edge = Ports { without_http: Some(name("two")), ..Ports::default() };
    let refused = apply(&mut world, org, manifest.clone(), old_edge);
    assert_eq!(refused, Err(Rejection::EdgeNotUpgraded { node: name("two") }));
    world.state.format = 3;
    assert_eq!(apply(&mut world, org, manifest, Ports::default()), Err(Rejection::NotUpgraded));
}

#[test]
fn a_new_route_takes_requests_from_a_wider_one_with_its_first_backend() {
    let mut world = world();
    world.apply(app("shop", RouteMode::Http, "*.shop.example")).expect("applied");
    settle(&mut world, |_, _| ());
    world.apply(app("api", RouteMode::Http, "a.shop.example/api")).expect("applied");
    let count = |world: &World| edge_plan(&world.state, "test").routes.len();
    assert_eq!(count(&world), 1);
    settle(&mut world, |_, routes| assert!(routes.iter().all(|route| !route.backends.is_empty())));
    world.ok(Command::Deploy(DeployCommand::Scale {
        env: world.env("api", "prod"),
        process: name("web"),
        replicas: 0,
    }));
    settle(&mut world, |world, _| assert_eq!(count(world), 2, "its requests are not the wildcard's"));
}
