//! What previews and undeleted copies get of their originals.

use crate::{
    previews::preview,
    sim_cluster::{SimCluster, manifest, name},
};
use holdfast_domain::{
    copies::{CopyKind, CopyTerms},
    node_plans::node_plan,
    undelete::KeptId,
};
use holdfast_types::manifest::{Manifest, Route};
use serde_json::{Value, json};

/// The app `shop` with the processes `web` and `admin`, and these routes.
pub fn shop(routes: Value) -> Manifest {
    let mut manifest = manifest("shop", "1", &[("web", 1, 64), ("admin", 1, 64)], None);
    manifest.routes = serde_json::from_value(routes).expect("routes");
    manifest
}

pub fn password() -> Value {
    json!({ "user": "team", "secret": "SITE_PASSWORD" })
}

/// A cluster in which production serves with these routes.
pub fn production(routes: Value) -> SimCluster {
    let mut sim = SimCluster::new();
    sim.add_host("one", 4096);
    sim.apply(shop(routes)).expect("applied");
    sim.run(60);
    sim
}

fn terms(sim: &SimCluster, manifest: &Manifest) -> CopyTerms {
    sim.state.copy_terms(CopyKind::Preview(sim.org, &name("pr-1")), manifest).expect("possible")
}

/// Each route as its process, its path and the user name of its password.
fn described(routes: &[Route]) -> Vec<String> {
    let user = |route: &Route| route.basic_auth.as_ref().map_or("open".to_owned(), |auth| auth.user.clone());
    let process = |route: &Route| route.process.clone().expect("a process");
    routes.iter().map(|route| format!("{} {} {}", process(route), route.path, user(route))).collect()
}

#[test]
fn branch_cannot_open_what_production_has_closed() {
    let sim = production(json!([
        { "host": "shop.test", "process": "web" },
        { "host": "shop.test", "path": "/staff", "process": "web", "basic_auth": password() },
        { "host": "admin.test", "process": "admin", "allow_from": ["192.0.2.0/24"], "basic_auth": password() },
    ]));
    let branch = shop(json!([{ "process": "web" }, { "process": "admin", "allow_from": ["0.0.0.0/0"] }]));

    let CopyTerms { manifest, own_secrets, note, .. } = terms(&sim, &branch);
    assert_eq!(described(&manifest.routes), ["web / open", "admin / team", "web /staff team"]);
    assert_eq!(json!(manifest.routes[1].allow_from), json!(["192.0.2.0/24"]));
    assert_eq!(own_secrets, manifest.secrets.generate);
    assert!(note.expect("a note").contains("secrets show SITE_PASSWORD --app shop --env pr-1"));

    // Applying the result again changes nothing.
    assert_eq!(terms(&sim, &manifest).manifest, manifest);
}

#[test]
fn renamed_or_unrouted_process_is_closed() {
    let sim = production(json!([{ "host": "admin.test", "process": "admin", "basic_auth": password() }]));
    let mut branch = shop(json!([{ "process": "staff" }, { "process": "web" }]));
    let admin = branch.processes.remove(&name("admin")).expect("declared");
    branch.processes.insert(name("staff"), admin);

    assert_eq!(described(&terms(&sim, &branch).manifest.routes), ["staff / team", "web / preview"]);
}

#[test]
fn open_site_has_an_open_preview_unless_that_has_its_data() {
    let sim = production(json!([{ "host": "shop.test", "process": "web" }]));
    let mut branch = shop(json!([{ "process": "web", "login": true, "public_paths": ["/api"] }]));
    assert_eq!(terms(&sim, &branch).manifest, branch);

    let database = json!({ "engine": "postgres", "version": 18, "copy_from": "prod" });
    branch.processes.get_mut(&name("admin")).expect("declared").database =
        Some(serde_json::from_value(database).expect("a database"));
    assert_eq!(described(&terms(&sim, &branch).manifest.routes), ["web / preview"]);

    branch.routes = serde_json::from_value(json!([{ "process": "web", "listen": 5000 }])).expect("routes");
    let refusal = sim.state.copy_terms(CopyKind::Preview(sim.org, &name("pr-1")), &branch).expect_err("open");
    assert!(refusal.to_string().contains("allow_from"), "{refusal}");
}

#[test]
fn closing_production_closes_its_previews() {
    let mut sim = production(json!([{ "host": "shop.test", "process": "web" }]));
    sim.ok(preview(&sim, "pr-1", shop(json!([{ "host": "pr-1.shop.test", "process": "web" }]))));
    sim.run(60);
    let ranges = |sim: &SimCluster| {
        let routes = sim.state.routes_of(sim.env("shop", "pr-1"));
        json!(routes.map(|(_, route)| &route.rules.allow_from).collect::<Vec<_>>())
    };
    assert_eq!(ranges(&sim), json!([null]));

    let staff =
        json!({ "host": "shop.test", "path": "/staff", "process": "web", "allow_from": ["192.0.2.0/24"] });
    sim.apply(shop(json!([{ "host": "shop.test", "process": "web" }, staff]))).expect("applied");
    assert_eq!(ranges(&sim), json!([["192.0.2.0/24"]]));
    sim.run(60);
    assert_eq!(ranges(&sim), json!([["192.0.2.0/24"]]));
}

#[test]
fn only_previews_are_kept_from_private_networks() {
    let mut sim = production(json!([]));
    sim.ok(preview(&sim, "pr-1", shop(json!([]))));
    sim.run(60);

    let plan = node_plan(&sim.state, "test", sim.node_named("one")).expect("a plan");
    assert_eq!(plan.confinement.public_only, [sim.env("shop", "pr-1")].into());
}

#[test]
fn undeleted_copy_runs_nothing() {
    let mut sim = production(json!([]));
    let env = sim.env("shop", "prod");
    sim.keep_env(env).expect("deleted");
    sim.run(60);

    sim.undelete(KeptId::Env(env), Some("prod-old")).expect("brought back");
    sim.run(60);
    assert!(sim.state.envs[&env].stopped.is_everything());
    assert_eq!(sim.state.instances_of(env).filter(|(_, instance)| instance.is_live()).count(), 0);
}
