//! HTTP routes: host ownership, edge plans, and when a cluster supports them.

use crate::{
    host_owners::grant,
    sim_cluster::{SimCluster, apply_command, manifest, name, scale},
};
use holdfast_domain::{
    Command, Event, NodeCommand, Ports, Rejection,
    node_plans::edge_plan,
    state::{DeployState, InstanceState, Org},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ByteSize, DurationMs, EnvId, OrgId, RouteId,
    manifest::{ClientRange, HttpOptions, HttpVersion, Manifest, ProxyProtocol, Route, RouteMode},
    plan::{Change, EdgeRoute, RouteMatch},
};
use std::collections::BTreeSet;

/// The events of HTTP routes.
pub fn events() -> Vec<Event> {
    let route = RouteId::from_u128(8);
    let env = EnvId::from_u128(4);
    let host = "*.shop.example".parse().expect("a host");
    let path = "/api".parse().expect("a prefix");
    let process = name("web");
    let port = name("http");
    let proxy_protocol = ProxyProtocol::Off;
    let http =
        HttpOptions { hsts: Some(DurationMs::from_secs(60)), access_log: true, ..HttpOptions::default() };
    let matches = RouteMatch::Http { host, path };
    vec![
        Event::RouteRequested {
            route,
            env,
            matches,
            process: Some(process),
            port: Some(port),
            proxy_protocol,
        },
        Event::RouteHttpOptionsSet { route, http },
    ]
}

/// The events of redirects and allowed ranges.
pub fn events_of_rules() -> Vec<Event> {
    let route = RouteId::from_u128(8);
    let env = EnvId::from_u128(4);
    let redirect =
        Route { allow_from: only_from("192.0.2.0/24"), ..redirect("www.shop.example", "shop.example") };
    vec![
        Event::RouteRequested {
            route,
            env,
            matches: redirect.key().expect("a key"),
            process: None,
            port: None,
            proxy_protocol: redirect.proxy_protocol,
        },
        Event::RouteRulesSet { route, rules: redirect.rules() },
    ]
}

fn redirect(host: &str, target: &str) -> Route {
    serde_json::from_value(serde_json::json!({ "host": host, "redirect_to": target })).expect("a route")
}

fn only_from(range: &str) -> Option<BTreeSet<ClientRange>> {
    Some([range.parse().expect("a range")].into())
}

/// An app with one route: `shop.example/api` is a host and a path.
pub fn app(app: &str, mode: RouteMode, route: &str) -> Manifest {
    let (host, path) = route.split_at(route.find('/').unwrap_or(route.len()));
    let mut manifest = manifest(app, "1", &[("web", 1, 64)], Some(host));
    manifest.routes[0].mode = Some(mode);
    manifest.routes[0].path = path.parse().unwrap_or_default();
    manifest
}

fn apply(sim: &mut SimCluster, org: OrgId, manifest: Manifest, ports: Ports) -> Result<(), Rejection> {
    sim.submit(apply_command(org, manifest, ports)).map(drop)
}

fn sim() -> SimCluster {
    let mut sim = SimCluster::new();
    sim.add_host("one", 4096);
    sim
}

/// Lets planners and agents work until nothing changes. `each` sees the routes of edges after every round.
fn settle(sim: &mut SimCluster, mut each: impl FnMut(&SimCluster, Vec<EdgeRoute>)) {
    for _ in 0..30 {
        sim.lease_all();
        sim.plan();
        sim.agents(&mut |_, _| Change::Ready);
        sim.wait(DurationMs::from_ms(500));
        each(sim, edge_plan(&sim.state, "test").routes.into_values().collect());
    }
}

#[test]
fn hosts_are_shared_within_org_but_not_across_orgs() {
    use RouteMode::{Http, Tls};
    let mut sim = sim();
    let ours = sim.org;
    let theirs = OrgId::from_u128(99);
    sim.state.orgs.insert(theirs, Org { name: name("other"), sequence: 1 });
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
        let outcome = apply(&mut sim, org, app(&format!("app{nth}"), mode, route), Ports::default());
        let expected = if is_free { Ok(()) } else { Err(Rejection::RouteTaken { route: route.into() }) };
        assert_eq!(outcome, expected, "{mode:?} {route}");
        // A grant is for the environment of that name in the owner's org, and in no other.
        let grants =
            [(0, "shop.example", "app1"), (0, "shop.example", "app7"), (4, "db.shop.example", "app5")];
        for (_, host, to) in grants.into_iter().filter(|(owner, ..)| *owner == nth) {
            grant(&mut sim, &format!("app{nth}"), host, to).expect("granted");
        }
    }
}

#[test]
fn limit_change_updates_edges_without_replacing_instances() {
    let mut sim = sim();
    let mut manifest = app("shop", RouteMode::Http, "shop.example");
    manifest.processes.values_mut().for_each(|process| process.ports[0].protocol = Some(HttpVersion::Http2));
    sim.apply(manifest.clone()).expect("applied");
    settle(&mut sim, |_, _| ());
    let before = edge_plan(&sim.state, "test");
    manifest.routes[0].http.max_body = ByteSize::from_mib(1);
    sim.apply(manifest.clone()).expect("applied");
    settle(&mut sim, |_, _| ());
    let after = edge_plan(&sim.state, "test");
    assert!(after.generation > before.generation);
    let [was, is] = [before, after].map(|plan| plan.routes.into_values().next().expect("a route"));
    assert_eq!((is.http, &is.backends), (manifest.routes[0].http, &was.backends));
    assert_eq!(is.backends[0].version, HttpVersion::Http2);
}

#[test]
fn drain_waits_for_requests_beyond_the_deploy_deadline() {
    let mut sim = SimCluster::new();
    // The second new instance needs the memory of the first old one.
    let host = sim.add_host("one", 3 * 64);
    let shop = |tag: &str| {
        let mut shop = manifest("shop", tag, &[("web", 2, 64)], Some("shop.example"));
        shop.routes[0].mode = Some(RouteMode::Http);
        shop
    };
    sim.apply(shop("1")).expect("applied");
    sim.run(10);
    sim.apply(shop("2")).expect("applied");
    let deploy = sim.latest_deploy(sim.env("shop", "prod"));
    let deadline = sim.state.deploys[&deploy].deadline;
    let timeout = HttpOptions::default().timeout;
    let mut waits = Vec::new();
    for _ in 0..300 {
        sim.wait(DurationMs::from_secs(1));
        sim.lease_all();
        sim.agents(&mut |_, _| Change::Ready);
        let all =
            sim.state.instances.iter().filter(|(_, it)| it.state == InstanceState::Draining && !it.released);
        let draining: Vec<_> = all.map(|(id, it)| (*id, it.since)).collect();
        let edge = sim.edge_status(host);
        edge.draining = draining.iter().map(|(id, _)| *id).collect();
        edge.draining_requests = edge.draining.clone();
        sim.plan();
        let released = draining.iter().filter(|(id, _)| sim.state.instances[id].released);
        waits.extend(released.map(|(_, since)| sim.now.since(*since)));
    }
    assert_eq!(waits, [timeout; 2]);
    let deploy = &sim.state.deploys[&deploy];
    assert_eq!((deploy.state, deploy.deadline), (DeployState::Succeeded, deadline.plus(timeout)));
    sim.assert_replays();
}

#[test]
fn tcp_connections_do_not_get_the_time_of_requests() {
    let mut sim = SimCluster::new();
    let host = sim.add_host("one", 512);
    let shop = |tag: &str| {
        let mut shop = manifest("shop", tag, &[("web", 1, 64)], Some("shop.example"));
        shop.routes[0].mode = Some(RouteMode::Http);
        shop
    };
    sim.apply(shop("1")).expect("applied");
    sim.run(10);
    let old = *sim.state.instances.keys().next().expect("an instance");
    sim.apply(shop("2")).expect("applied");
    while !sim.state.instances[&old].released {
        sim.wait(DurationMs::from_secs(1));
        sim.lease_all();
        sim.agents(&mut |_, _| Change::Ready);
        // The edge has a connection open, and no request.
        sim.edge_status(host).draining = [old].into();
        sim.plan();
        assert!(sim.state.deploys.values().all(|deploy| deploy.state != DeployState::Failed));
    }
    assert_eq!(sim.now.since(sim.state.instances[&old].since), DurationMs::from_secs(15));
}

#[test]
fn node_drain_is_stuck_when_requests_hold_it_for_hours() {
    let mut sim = SimCluster::new();
    let one = sim.add_host("one", 512);
    let mut shop = manifest("shop", "1", &[("web", 1, 64)], Some("shop.example"));
    shop.routes[0].mode = Some(RouteMode::Http);
    shop.routes[0].http.timeout = DurationMs::from_secs(86_400);
    sim.apply(shop).expect("applied");
    sim.run(10);
    let old = *sim.state.instances.keys().next().expect("an instance");
    let two = sim.add_host("two", 512);
    sim.ok(Command::Node(NodeCommand::Drain { node: one }));
    let mut stuck_after = |seconds: u64| {
        sim.wait(DurationMs::from_secs(seconds));
        sim.lease_all();
        sim.agents(&mut |_, _| Change::Ready);
        sim.edge_status(two).draining = [old].into();
        sim.edge_status(two).draining_requests = [old].into();
        sim.plan();
        holdfast_domain::plan::drain(&sim.state, one, &sim.observed, sim.now).expect("it is draining").stuck
    };
    for _ in 0..30 {
        stuck_after(1);
    }
    assert_eq!(stuck_after(600), [""; 0]);
    assert_wording!("drain behind open requests", stuck_after(3600).concat());
}

#[test]
fn host_mode_change_never_routes_to_old_mode_instances() {
    let mut sim = sim();
    for (nth, mode) in [RouteMode::Tls, RouteMode::Http, RouteMode::Tls].into_iter().enumerate() {
        sim.apply(app("shop", mode, "shop.example")).expect("applied");
        if mode == RouteMode::Http {
            settle(&mut sim, |sim, routes| {
                let has_tls =
                    |route: &EdgeRoute| route.matches.mode() == RouteMode::Tls && !route.backends.is_empty();
                assert!(routes.iter().any(has_tls), "the old instances serve until there is a certificate");
                assert!(sim.state.envs[&sim.env("shop", "prod")].rolling.is_some());
            });
            crate::certificates::upload(&mut sim, 1, &["shop.example"], 90);
        }
        settle(&mut sim, |sim, routes| {
            assert!(nth == 0 || routes.iter().any(|route| !route.backends.is_empty()), "nothing serves");
            for (route, backend) in
                routes.iter().flat_map(|route| route.backends.iter().map(move |b| (route, b)))
            {
                let release = &sim.state.releases[&sim.state.instances[&backend.instance].release];
                assert_eq!(release.manifest.routes[0].mode, Some(route.matches.mode()));
            }
        });
        let modes: Vec<_> = sim.state.routes.values().map(|route| route.matches.mode()).collect();
        assert_eq!(modes, [mode]);
    }
}

#[test]
fn new_route_overrides_wider_one_once_it_has_a_backend() {
    let mut sim = sim();
    sim.apply(app("shop", RouteMode::Http, "*.shop.example")).expect("applied");
    settle(&mut sim, |_, _| ());
    grant(&mut sim, "shop", "a.shop.example", "api").expect("granted");
    sim.apply(app("api", RouteMode::Http, "a.shop.example/api")).expect("applied");
    let count = |sim: &SimCluster| edge_plan(&sim.state, "test").routes.len();
    assert_eq!(count(&sim), 1);
    settle(&mut sim, |_, routes| assert!(routes.iter().all(|route| !route.backends.is_empty())));
    sim.ok(scale(sim.env("api", "prod"), "web", 0));
    settle(&mut sim, |sim, _| assert_eq!(count(sim), 2, "its requests are not the wildcard's"));
}

#[test]
fn redirect_and_process_swap_hosts_without_a_gap() {
    let mut sim = sim();
    for (nth, hosts) in
        [["shop.example", "www.shop.example"], ["www.shop.example", "shop.example"]].iter().enumerate()
    {
        let mut manifest = app("shop", RouteMode::Http, hosts[0]);
        manifest.routes.push(redirect(hosts[1], hosts[0]));
        sim.apply(manifest).expect("applied");
        settle(&mut sim, |_, routes| {
            let (redirects, served): (Vec<_>, Vec<_>) =
                routes.iter().partition(|route| route.rules.redirect_to.is_some());
            assert!(redirects.len() == 1 && redirects[0].backends.is_empty());
            assert!(nth == 0 || !served[0].backends.is_empty());
        });
        let served = sim.state.routes.values().find(|route| route.leads_to(&name("web"))).expect("a route");
        assert_eq!(served.matches.to_string(), hosts[0]);
        assert!(sim.state.envs[&sim.env("shop", "prod")].rolling.is_none());
    }
}

#[test]
fn ranges_close_before_a_deploy_and_open_after_it() {
    let mut sim = sim();
    let open = app("shop", RouteMode::Http, "shop.example");
    let mut closed = open.clone();
    closed.routes[0].allow_from = only_from("192.0.2.0/24");
    let is_open = |sim: &SimCluster| {
        edge_plan(&sim.state, "test").routes.values().all(|route| route.rules.allow_from.is_none())
    };
    sim.apply(open.clone()).expect("applied");
    settle(&mut sim, |_, _| ());
    sim.apply(closed).expect("applied");
    assert!(!is_open(&sim));
    settle(&mut sim, |sim, _| assert!(!is_open(sim)));
    sim.apply(open).expect("applied");
    assert!(!is_open(&sim));
    settle(&mut sim, |_, _| ());
    assert!(is_open(&sim));
}

#[test]
fn edges_know_every_instance_of_a_closed_routes_environment() {
    let mut sim = sim();
    let mut closed = app("shop", RouteMode::Http, "shop.example");
    closed.routes[0].allow_from = only_from("10.0.0.0/8");
    sim.apply(closed).expect("applied");
    sim.apply(app("blog", RouteMode::Http, "blog.example")).expect("applied");
    settle(&mut sim, |_, _| ());
    let shop = sim.env("shop", "prod");
    let before = edge_plan(&sim.state, "test");
    let instances_before = sim.state.instances_of(shop).count();
    sim.ok(scale(shop, "web", instances_before as u32 + 1));
    sim.plan();
    let plan = edge_plan(&sim.state, "test");
    assert!(plan.generation > before.generation, "edges learn of an instance before it is ready");
    for route in plan.routes.values() {
        let expected = if route.env == shop { instances_before + 1 } else { 0 };
        assert_eq!(route.own_instances.len(), expected);
        assert!(route.own_instances.keys().all(|id| sim.state.instances[id].env == shop));
    }
}

#[test]
fn closed_path_is_closed_at_once_and_after_a_failed_deploy() {
    let mut sim = sim();
    let open = app("shop", RouteMode::Http, "shop.example");
    // No old instance has the port of the new route.
    let mut closed = crate::sim_cluster::with_port(open.clone(), "next", 9090, ProxyProtocol::Off);
    let path = "/admin".parse().expect("a prefix");
    let allow_from = only_from("192.0.2.0/24");
    closed.routes.push(Route { path, allow_from, ..closed.routes[0].clone() });
    let is_closed = |sim: &SimCluster| {
        edge_plan(&sim.state, "test").routes.values().any(|route| route.rules.allow_from.is_some())
    };
    sim.apply(open.clone()).expect("applied");
    settle(&mut sim, |_, _| ());
    sim.apply(closed).expect("applied");
    assert!(is_closed(&sim));
    sim.run_with(70, |state, id| match state.releases[&state.instances[&id].release].number {
        1 => Change::Ready,
        _ => crate::sim_cluster::crashed(holdfast_types::plan::Reason::Exited),
    });
    let deploy = sim.latest_deploy(sim.env("shop", "prod"));
    assert_eq!(sim.state.deploys[&deploy].state, DeployState::Failed);
    assert!(is_closed(&sim));
    sim.apply(open).expect("applied");
    sim.run(60);
    assert!(!is_closed(&sim));
}

#[test]
fn password_holds_from_the_start_of_a_deploy_to_the_end_of_the_next() {
    let mut sim = sim();
    let open = app("shop", RouteMode::Http, "shop.example");
    let mut closed = open.clone();
    let basic_auth = serde_json::json!({ "user": "team", "secret": "PASSWORD" });
    closed.routes[0].basic_auth = serde_json::from_value(basic_auth).expect("a password");
    let is_open = |sim: &SimCluster| {
        edge_plan(&sim.state, "test").routes.values().all(|route| route.rules.basic_auth.is_none())
    };
    sim.apply(open.clone()).expect("applied");
    settle(&mut sim, |_, _| ());
    sim.apply(closed).expect("applied");
    assert!(!is_open(&sim));
    settle(&mut sim, |sim, _| assert!(!is_open(sim)));
    sim.apply(open).expect("applied");
    assert!(!is_open(&sim));
    settle(&mut sim, |_, _| ());
    assert!(is_open(&sim));
}
