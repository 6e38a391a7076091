//! An image per process, and what images supply.

use crate::sim_cluster::{SimCluster, apply_command, image, manifest, name};
use holdfast_domain::{
    Actor, Command, DeployCommand, Event, Ports, Role,
    node_plans::{edge_plan, node_plan},
};
use holdfast_types::{
    EnvId, InstanceId, NodeId, ReleaseId,
    image::{ImageDefaults, Pins, ResolvedImage},
    manifest::{Health, HealthKind, Manifest, ProxyProtocol, RouteMode},
    plan::{Desired, InstanceSpec},
};
use std::sync::Arc;

const DB: &str = "db.test/postgres:17";

/// `web` with the app's image and a route, and `db` with its own.
fn stack(tag: &str) -> Manifest {
    let mut stack = manifest("shop", tag, &[("web", 1, 64), ("db", 1, 64)], Some("shop.test"));
    stack.processes.get_mut("db").expect("declared").image = Some(DB.into());
    stack
}

fn defaults(ports: &[u16]) -> ImageDefaults {
    let health = Health { command: vec!["/bin/check".into()], ..Health::new(HealthKind::Exec, None) };
    ImageDefaults {
        sizes_itself: false,
        ports: ports.iter().copied().collect(),
        volumes: ["/data".into()].into(),
        health: Some(health),
    }
}

fn pins_with(manifest: &Manifest, defaults: &ImageDefaults) -> Pins {
    Pins::new(manifest, |_, it| Arc::new(ResolvedImage { pinned: image(it), defaults: defaults.clone() }))
}

fn apply_with(sim: &SimCluster, manifest: &Manifest, defaults: &ImageDefaults) -> Command {
    let images = pins_with(manifest, defaults);
    let manifest = Box::new(manifest.clone());
    Command::Deploy(DeployCommand::Apply {
        org: sim.org,
        env: name("prod"),
        manifest,
        images,
        ports: Ports::default(),
    })
}

fn deploy(sim: &mut SimCluster, manifest: &Manifest, defaults: &ImageDefaults) {
    sim.submit_by(Actor::System, apply_with(sim, manifest, defaults)).expect("applied");
    sim.run(20);
}

fn running(sim: &SimCluster, node: NodeId, process: &str) -> (InstanceId, InstanceSpec) {
    let mut all = node_plan(&sim.state, "test", node).expect("a plan").instances.into_iter();
    let found = all.find(|(_, it)| it.desired == Desired::Running && it.spec.process.as_str() == process);
    found.map(|(id, planned)| (id, planned.spec)).expect("it runs")
}

fn cluster() -> (SimCluster, NodeId) {
    let mut sim = SimCluster::new();
    let node = sim.add_host("one", 4096);
    (sim, node)
}

pub fn events() -> Vec<Event> {
    let release = ReleaseId::from_u128(5);
    let env = EnvId::from_u128(4);
    let manifest = Box::new(stack("1"));
    let images = pins_with(&manifest, &defaults(&[80]));
    vec![Event::ReleaseCreated { release, env, number: 3, manifest, images, content: [9; 32] }]
}

#[test]
fn new_image_replaces_only_its_processes() {
    let (mut sim, node) = cluster();
    deploy(&mut sim, &stack("1"), &ImageDefaults::default());
    let web = running(&sim, node, "web");
    let db = running(&sim, node, "db");
    assert_eq!((&web.1.image, &db.1.image), (&image("registry.test/shop:1"), &image(DB)));

    deploy(&mut sim, &stack("2"), &ImageDefaults::default());
    let web = running(&sim, node, "web");
    assert_eq!((&web.1.image, running(&sim, node, "db")), (&image("registry.test/shop:2"), db));
    assert_eq!(node_plan(&sim.state, "test", node).expect("a plan").kept_images.len(), 3);
    let (_, exposure) = sim.state.node_access.exposures(node).next().expect("one environment");
    assert_eq!(Vec::from_iter(&exposure.registries), ["db.test", "registry.test"]);

    // Where an image is written does not matter.
    let mut moved = stack("2");
    moved.processes.get_mut("web").expect("declared").image =
        Some(std::mem::take(&mut moved.image.reference));
    deploy(&mut sim, &moved, &ImageDefaults::default());
    assert_eq!(running(&sim, node, "web"), web);
}

#[test]
fn moved_tag_of_one_process_is_a_new_release() {
    let (mut sim, node) = cluster();
    deploy(&mut sim, &stack("1"), &ImageDefaults::default());
    let mut command = apply_with(&sim, &stack("1"), &ImageDefaults::default());
    let moved = image("moved").digest;
    let Command::Deploy(DeployCommand::Apply { manifest, images, .. }) = &mut command else {
        panic!("an apply")
    };
    *images = Pins::new(manifest, |name, reference| {
        let mut pinned = image(reference);
        pinned.digest = name.map_or(pinned.digest, |_| moved.clone());
        Arc::new(pinned.into())
    });
    sim.submit_by(Actor::System, command).expect("applied");
    sim.run(20);
    assert_eq!(running(&sim, node, "db").1.image.digest, moved);
}

#[test]
fn each_image_is_pulled_with_the_rights_of_who_chose_it() {
    let (mut sim, node) = cluster();
    let developer = Actor::Token(sim.create_token(10, Role::Developer, None));
    let alone = manifest("shop", "1", &[("web", 1, 32)], None);
    sim.submit_by(developer, apply_command(sim.org, alone, Ports::default())).expect("applied");
    deploy(&mut sim, &stack("1"), &ImageDefaults::default());
    assert_eq!(["web", "db"].map(|name| running(&sim, node, name).1.restricted_pull), [true, false]);
}

#[test]
fn healthcheck_needs_the_images_own_command() {
    let health = |change: fn(&mut holdfast_types::manifest::Process)| {
        let mut stack = stack("1");
        change(stack.processes.get_mut("db").expect("declared"));
        let completed = stack.with_image_defaults(&pins_with(&stack, &defaults(&[]))).expect("complete");
        completed.processes["db"].health.as_ref().map(|health| health.kind)
    };
    assert_eq!(health(|_| {}), Some(HealthKind::Exec));
    assert_eq!(health(|db| db.health = Some(Health::new(HealthKind::None, None))), Some(HealthKind::None));
    assert_eq!(health(|db| db.command = vec!["sh".into()]), None);
    assert_eq!(health(|db| db.args = vec!["worker".into()]), None);
    assert_eq!(
        health(|db| db.health = Some(Health::new(HealthKind::Tcp, Some(name("http"))))),
        Some(HealthKind::Tcp)
    );
}

#[test]
fn route_takes_the_only_declared_or_exposed_port() {
    let (mut sim, node) = cluster();
    // The port that edges connect to, and those that readiness waits for.
    let ports = |sim: &mut SimCluster, manifest: &Manifest, exposed: &[u16]| {
        deploy(sim, manifest, &ImageDefaults { health: None, ..defaults(exposed) });
        let route = edge_plan(&sim.state, "test").routes.into_values().next().expect("a route");
        (route.backends[0].address.port(), Vec::from_iter(running(sim, node, "web").1.ports.into_values()))
    };
    let mut shop = stack("1");
    shop.routes[0].port = None;
    assert_eq!(ports(&mut sim, &shop, &[80]), (8080, vec![8080]));
    shop.routes[0].port = Some(name("8080"));
    assert_eq!(ports(&mut sim, &shop, &[80]), (8080, vec![8080]));

    shop.processes.get_mut("web").expect("declared").ports.clear();
    shop.routes[0].port = Some(name("3000"));
    assert_eq!(ports(&mut sim, &shop, &[80]), (3000, vec![3000]));
    shop.routes[0].port = None;
    assert_eq!(ports(&mut sim, &shop, &[80]), (80, vec![]));
    shop.image.reference.push('1');
    assert_eq!(ports(&mut sim, &shop, &[81]), (81, vec![]));

    let several = sim.submit_by(Actor::System, apply_with(&sim, &shop, &defaults(&[80, 443])));
    assert_refused!(several, "image with several ports", "routes[0].port", "80, 443");
}

#[test]
fn route_is_http_by_default() {
    let (sim, _) = cluster();
    let mut shop = stack("1");
    shop.routes[0].mode = None;
    let drafted = |sim: &SimCluster, env: &str, manifest: &Manifest| {
        let draft = sim.state.draft(
            sim.org,
            &name(env),
            manifest,
            &pins_with(manifest, &defaults(&[])),
            Default::default(),
        );
        draft
            .map(|draft| (draft.declared.routes[0].mode.expect("filled"), draft.warnings.len()))
            .expect("valid")
    };
    assert_eq!(drafted(&sim, "prod", &shop), (RouteMode::Http, 0));
    let mut secure = shop.clone();
    secure.processes.get_mut("web").expect("declared").ports[0].port = 8443;
    assert_eq!(drafted(&sim, "prod", &secure), (RouteMode::Http, 1));
    secure.routes[0].mode = Some(RouteMode::Http);
    assert_eq!(drafted(&sim, "prod", &secure), (RouteMode::Http, 0));

    shop.routes[0].proxy_protocol = ProxyProtocol::V2;
    assert_eq!(drafted(&sim, "staging", &shop), (RouteMode::Tls, 0));
    shop.routes[0].host = None;
    shop.routes[0].listen = Some(20_000);
    assert_eq!(drafted(&sim, "prod", &shop), (RouteMode::Tcp, 0));
}

/// An app whose variable `PORT` refers to the port that its manifest leaves open.
fn without_port() -> Manifest {
    let mut shop = manifest("shop", "1", &[("web", 1, 64)], Some("shop.test"));
    shop.routes[0].mode = None;
    shop.routes[0].port = None;
    let web = shop.processes.get_mut("web").expect("declared");
    web.ports.clear();
    web.health = Some(Health::new(HealthKind::Tcp, None));
    web.env.insert("PORT".into(), "${routes.web.port}".into());
    shop
}

#[test]
fn reference_to_the_port_declares_that_of_the_image() {
    for (exposed, port) in [(&[80, 443, 9000][..], 80), (&[2368], 2368), (&[], 8080)] {
        let (mut sim, node) = cluster();
        deploy(&mut sim, &without_port(), &defaults(exposed));

        let (_, spec) = running(&sim, node, "web");
        assert_eq!(Vec::from_iter(spec.ports.into_values()), [port]);
        assert_eq!(spec.variables["PORT"], port.to_string());
        assert_eq!(spec.health.and_then(|health| health.port), Some(name(&port.to_string())));
    }
}

#[test]
fn reference_to_the_port_prefers_the_manifest_to_the_image() {
    let (mut sim, node) = cluster();
    let mut shop = without_port();
    shop.processes.get_mut("web").expect("declared").health = None;
    shop.routes[0].port = Some(name("3000"));
    deploy(&mut sim, &shop, &defaults(&[80]));
    assert_eq!(running(&sim, node, "web").1.variables["PORT"], "3000");
}

#[test]
fn url_before_the_build_is_that_of_the_release() {
    let (sim, _) = cluster();
    let mut shop = without_port();
    shop.routes[0].host = None;

    for (env, url) in [("prod", "http://shop.localhost"), ("pr-7", "http://shop--pr-7.localhost")] {
        let before = sim.state.route_urls(sim.org, &name(env), &shop, Default::default());
        assert_eq!(before.fill("${routes.web.url}"), url);

        let images = pins_with(&shop, &defaults(&[80]));
        let draft = sim.state.draft(sim.org, &name(env), &shop, &images, Default::default()).expect("valid");
        assert_eq!(draft.manifest.route_urls(|host| format!("http://{host}")), before);
    }
}
