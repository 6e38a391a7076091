//! Generated host names: their form, who may have them, changes of the domain, and references to routes.

use crate::{
    certificates::certificate,
    host_owners::grant,
    http_routes::app,
    sim_cluster::{SimCluster, apply_command, manifest, name, pins},
};
use holdfast_domain::{
    AccessCommand, Actor, Command, DeployCommand, Draft, Event, Ports, Rejection, Role,
    certificates::CertificateCommand,
    plan::closed_routes::closed,
    routes::{generated::taken_warning, ports::EdgePorts},
};
use holdfast_types::{
    OrgId,
    manifest::{Manifest, Route, RouteMode},
};
use std::collections::BTreeSet;

/// The events of the domain.
pub fn events() -> Vec<Event> {
    vec![Event::DomainSet { domain: "apps.example".parse().expect("a host name") }]
}

/// A cluster with a host, and its second org.
fn cluster() -> (SimCluster, OrgId) {
    let mut sim = SimCluster::new();
    sim.add_host("one", 4096);
    sim.ok(Command::Access(AccessCommand::CreateOrg { name: name("web") }));
    let other = sim.state.org_names[&name("web")];
    (sim, other)
}

fn set_domain(sim: &mut SimCluster, domain: &str) -> Result<Vec<Event>, Rejection> {
    sim.submit(Command::Domain(domain.parse().expect("a host name")))
}

fn route(process: &str, port: &str) -> Route {
    Route::new(RouteMode::Http, name(process), name(port))
}

/// An app whose only process has a route without a host.
fn unnamed(app: &str, process: &str) -> Manifest {
    public(app, &[process])
}

/// An app whose processes each have a route without a host, in this order.
fn public(app: &str, processes: &[&str]) -> Manifest {
    let sizes: Vec<_> = processes.iter().map(|process| (*process, 1, 64)).collect();
    let routes = processes.iter().map(|process| route(process, "http")).collect();
    Manifest { routes, ..manifest(app, "1", &sizes, None) }
}

fn draft(sim: &SimCluster, org: OrgId, env: &str, manifest: &Manifest) -> Result<Draft, Rejection> {
    sim.state.draft(org, &name(env), manifest, &pins(manifest), EdgePorts { plain: Some(8080), tls: None })
}

fn drafted_hosts(sim: &SimCluster, org: OrgId, env: &str, manifest: &Manifest) -> Vec<String> {
    let routes = draft(sim, org, env, manifest).expect("valid").declared.routes;
    routes.into_iter().map(|route| route.host.expect("a host").to_string()).collect()
}

/// The hosts of `shop/prod`, once its deploy has ended.
fn served_hosts(sim: &mut SimCluster) -> Vec<String> {
    sim.run(15);
    let routes = sim.state.routes_of(sim.env("shop", "prod"));
    routes.map(|(_, route)| route.matches.host().expect("a host").to_string()).collect()
}

#[test]
fn generated_names_are_readable_and_never_change() {
    let (sim, other) = cluster();
    for (org, app, env, process, label) in [
        (sim.org, "shop", "prod", "web", "shop"),
        (sim.org, "my-shop", "pr-12", "web", "my-shop--pr-12"),
        (sim.org, "shop", "prod", "api", "shop"),
        (other, "shop", "prod", "web", "shop--prod--web--web"),
        (sim.org, "shop--test", "prod", "web", "shop-test----0b28ca213b93aa8979f8"),
        (sim.org, "ui", "test", "web", "ui-test----d8c3dee6c4ab0148a2ee"),
    ] {
        assert_eq!(drafted_hosts(&sim, org, env, &unnamed(app, process)), [format!("{label}.localhost")]);
    }
}

/// Deploys a manifest as `shop/prod`. Returns the hosts of its routes, in their order.
fn deploy(sim: &mut SimCluster, manifest: Manifest) -> Vec<String> {
    let hosts = drafted_hosts(sim, sim.org, "prod", &manifest);
    sim.apply(manifest).expect("applied");
    sim.run(30);
    hosts
}

#[test]
fn web_gets_the_short_name_among_new_processes() {
    let (sim, _) = cluster();
    let hosts = |processes: &[&str]| drafted_hosts(&sim, sim.org, "prod", &public("shop", processes));
    assert_eq!(hosts(&["server", "admin"]), ["shop.localhost", "shop--prod--admin.localhost"]);
    assert_eq!(hosts(&["admin", "web"]), ["shop--prod--admin.localhost", "shop.localhost"]);
}

#[test]
fn processes_keep_their_names_when_others_come_and_go() {
    let (mut sim, _) = cluster();
    assert_eq!(deploy(&mut sim, public("shop", &["server"])), ["shop.localhost"]);
    let both = public("shop", &["web", "server"]);
    assert_eq!(deploy(&mut sim, both.clone()), ["shop--prod--web.localhost", "shop.localhost"]);
    set_domain(&mut sim, "apps.test").expect("set");
    assert_eq!(deploy(&mut sim, both), ["shop--prod--web.apps.test", "shop.apps.test"]);
    assert_eq!(deploy(&mut sim, public("shop", &["web"])), ["shop--prod--web.apps.test"]);
}

#[test]
fn short_name_waits_for_a_process_that_became_private() {
    let (mut sim, _) = cluster();
    deploy(&mut sim, public("shop", &["server"]));
    let mut shop = public("shop", &["admin", "server"]);
    deploy(&mut sim, Manifest { routes: Vec::new(), ..shop.clone() });
    shop.routes.truncate(1);
    assert_eq!(drafted_hosts(&sim, sim.org, "prod", &shop), ["shop--prod--admin.localhost"]);
}

#[test]
fn renamed_process_gets_the_short_name_with_a_warning() {
    let (mut sim, _) = cluster();
    deploy(&mut sim, public("shop", &["server"]));
    let renamed = draft(&sim, sim.org, "prod", &public("shop", &["app"])).expect("valid");
    assert_eq!(renamed.warnings, ["shop.localhost will lead to the process app instead of server"]);
}

#[test]
fn written_hosts_are_not_taken_for_generated_names() {
    let (mut sim, _) = cluster();
    let mut shop = public("shop", &["api", "admin"]);
    shop.routes[0].host = Some("shop.example.com".parse().expect("a host"));
    deploy(&mut sim, Manifest { routes: shop.routes[..1].to_vec(), ..shop.clone() });
    assert_eq!(deploy(&mut sim, shop.clone()), ["shop.example.com", "shop.localhost"]);
    shop.routes[0].host = Some("shop.localhost".parse().expect("a host"));
    assert_eq!(deploy(&mut sim, shop), ["shop.localhost", "shop--prod--admin.localhost"]);
}

#[test]
fn written_path_of_the_short_name_does_not_free_that_name() {
    let (mut sim, _) = cluster();
    assert_eq!(deploy(&mut sim, public("shop", &["site"])), ["shop.localhost"]);
    let mut shop = public("shop", &["site", "web"]);
    let mut path = shop.routes[0].clone();
    path.host = Some("shop.localhost".parse().expect("a host"));
    path.path = "/old".parse().expect("a path");
    shop.routes.push(path);
    assert_eq!(deploy(&mut sim, shop), ["shop.localhost", "shop--prod--web.localhost", "shop.localhost"]);
}

#[test]
fn generated_names_are_distinct_single_labels() {
    let (sim, other) = cluster();
    let long = "x".repeat(62);
    let longer = "x".repeat(63);
    let names = ["a", "xn", "a-a", "a--a", "a---80", "web", "prod", long.as_str(), longer.as_str()];
    let mut seen = BTreeSet::new();
    for app in names {
        let routes = names.into_iter().flat_map(|process| [route(process, "http"), route(process, "80")]);
        let manifest = Manifest { routes: routes.collect(), ..public(app, &names) };
        for (org, env) in names.into_iter().flat_map(|env| [(sim.org, env), (other, env)]) {
            for host in drafted_hosts(&sim, org, env, &manifest) {
                assert!(host.matches('.').count() == 1 && &host[2..4] != "--", "{host}");
                assert!(seen.insert(host.clone()), "{host} twice");
            }
        }
    }
}

#[test]
fn equal_routes_merge_and_further_ports_get_a_name() {
    let (mut sim, _) = cluster();
    let mut shop = manifest("shop", "1", &[("web", 1, 64), ("db", 1, 64)], None);
    let socket = Route { path: "/ws".parse().expect("a path"), ..route("web", "9002") };
    shop.routes = vec![route("web", "http"), route("web", "8080"), route("web", "9001"), socket];
    let hosts = ["shop.localhost", "shop---9001.localhost", "shop.localhost"];
    assert_eq!(drafted_hosts(&sim, sim.org, "prod", &shop), hosts);
    sim.apply(shop).expect("its own names");
    assert_eq!(served_hosts(&mut sim).len(), 3);
    assert!(sim.state.routes.values().all(|route| route.leads_to(&name("web"))), "db stays private");
}

#[test]
fn process_with_only_paths_joins_the_first_site() {
    let (sim, _) = cluster();
    let mut shop = manifest("shop", "1", &[("web", 1, 64), ("api", 1, 64)], None);
    let api = Route { path: "/api".parse().expect("a path"), ..route("api", "http") };
    shop.routes = vec![api, route("web", "http")];
    assert_eq!(drafted_hosts(&sim, sim.org, "prod", &shop), ["shop.localhost", "shop.localhost"]);
}

#[test]
fn no_other_environment_claims_a_generated_name() {
    let (mut sim, other) = cluster();
    set_domain(&mut sim, "apps.test").expect("set");
    let developer = Actor::Token(sim.create_token(2, Role::Developer, None));
    let org = sim.org;
    let now = sim.now;
    let upload = |org: OrgId, host: &str| {
        Command::Certificate(CertificateCommand::Upload {
            org,
            certificate: certificate(1, &[host], now, 90),
        })
    };
    assert_refused!(
        sim.submit_by(developer, upload(org, "shop.apps.test")),
        "certificate for a generated host"
    );
    for stage in ["unused", "in use"] {
        for (mode, host) in [
            (RouteMode::Http, "shop.apps.test"),
            (RouteMode::Http, "shop.apps.test/login"),
            (RouteMode::Http, "login.shop.apps.test"),
            (RouteMode::Http, "*.apps.test"),
            (RouteMode::Tls, "shop.apps.test"),
        ] {
            assert_refused!(
                sim.apply(app("blog", mode, host)),
                format!("{stage}: {mode:?} route for {host}"),
                "blog.apps.test"
            );
            assert_refused!(
                sim.submit(apply_command(other, app("shop", mode, host), Ports::default())),
                format!("{stage}: {mode:?} route of another org for {host}")
            );
        }
        assert_refused!(
            sim.submit_by(developer, upload(org, "*.apps.test")),
            format!("{stage}: wildcard certificate")
        );
        sim.apply(unnamed("shop", "web")).expect("its own name");
    }
    for host in ["shop.apps.test", "*.apps.test"] {
        assert_eq!(grant(&mut sim, "shop", host, "blog"), Err("conflict"));
    }
    sim.apply(app("blog", RouteMode::Http, "www.blog.apps.test")).expect("below its own name");
    assert_refused!(sim.submit(upload(other, "shop.apps.test")), "certificate for another org's host");
    sim.ok(upload(other, "*.apps.test"));
    sim.assert_replays();
}

#[test]
fn hosts_from_before_the_domain_stay() {
    let (mut sim, _) = cluster();
    sim.apply(app("site", RouteMode::Http, "www.apps.test")).expect("free");
    sim.apply(app("pages", RouteMode::Http, "*.pages.test")).expect("free");
    assert_refused!(set_domain(&mut sim, "pages.test"), "domain that is routed", "pages/prod");
    assert_refused!(set_domain(&mut sim, "test"), "domain of one label");
    set_domain(&mut sim, "apps.test").expect("set");
    assert!(taken_warning(&sim.state).expect("a warning").ends_with("www.apps.test (site/prod)"));
    assert_rejected!(sim.apply(unnamed("www", "web")), Rejection::RouteTaken { .. });
    sim.apply(app("site", RouteMode::Http, "www.apps.test/new")).expect("still its own");
}

#[test]
fn only_an_apply_moves_routes_to_a_new_domain() {
    let (mut sim, _) = cluster();
    sim.apply(unnamed("shop", "web")).expect("applied");
    assert_eq!(served_hosts(&mut sim), ["shop.localhost"]);
    set_domain(&mut sim, "apps.test").expect("set");
    // As `deploy --image` does.
    let mut current = sim.state.releases.values().next().expect("a release").declared().clone();
    current.image.reference = "registry.test/shop:2".into();
    sim.apply(current).expect("applied");
    assert_eq!(served_hosts(&mut sim), ["shop.localhost"]);
    sim.apply(unnamed("shop", "web")).expect("applied");
    assert_eq!(served_hosts(&mut sim), ["shop.apps.test"]);
    let env = sim.env("shop", "prod");
    sim.ok(Command::Deploy(DeployCommand::Rollback {
        restrictions: Default::default(),
        env,
        release: None,
        ports: Ports::default(),
    }));
    assert_eq!(served_hosts(&mut sim), ["shop.localhost"]);
}

#[test]
fn local_name_needs_no_certificate() {
    let (mut sim, _) = cluster();
    sim.apply(unnamed("shop", "web")).expect("applied");
    sim.run(15);
    assert_eq!(sim.state.https_hosts().count(), 0);
    assert!(!sim.state.needs_acme(sim.org, &"shop.localhost".parse().expect("a host")));
    let route = sim.state.routes.values().next().expect("a route");
    assert_eq!(closed(&sim.state, &sim.observed, route), None);
}

#[test]
fn references_to_routes_are_filled_in_once() {
    let (sim, _) = cluster();
    let with = |text: &str| {
        let mut shop = manifest("shop", "1", &[("web", 1, 64), ("api", 1, 64), ("db", 1, 64)], None);
        let named = |host: &str| Route { host: host.parse().ok(), ..route("api", "http") };
        shop.routes = vec![route("web", "http"), named("*.shop.test"), named("shop.test")];
        shop.processes.get_mut("db").expect("declared").args = vec![text.to_owned()];
        draft(&sim, sim.org, "prod", &shop)
    };
    for (text, wanted, warnings) in [
        ("${routes.web.url}/a ${routes.web.host}", "http://shop.localhost:8080/a shop.localhost", 0),
        ("${routes.api.url}", "https://shop.test", 0),
        ("${routes.length} ${routes.web.path}", "${routes.length} ${routes.web.path}", 0),
        ("${routes.wbe.url}", "${routes.wbe.url}", 1),
    ] {
        let first = with(text).expect("valid");
        assert_eq!(first.manifest.processes[&name("db")].args, [wanted]);
        assert_eq!(first.warnings.len(), warnings, "{text}");
        assert_eq!(draft(&sim, sim.org, "prod", &first.declared).expect("valid").declared, first.declared);
    }
    assert_refused!(with("${routes.db.url}"), "URL of a process without a route", "processes.db.args[0]");
    assert_refused!(with(&"${routes.web.url}".repeat(513)), "too many references", "512");
}
