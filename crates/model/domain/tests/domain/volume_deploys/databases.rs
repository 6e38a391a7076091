//! What restarts a database, and what a preview's database may do.

use super::{Fixture, db, volume};
use crate::previews::preview;
use holdfast_domain::state::DeployState;
use holdfast_types::manifest::{Database, Engine, Manifest, ProxyProtocol};

/// A database with `pg_cron`, and with a route.
fn routed() -> Manifest {
    let mut manifest = Manifest { volumes: vec![volume("db", 1024)], ..db("1", 1) };
    for process in manifest.processes.values_mut() {
        process.database = Some(Database {
            engine: Engine::Postgres,
            version: 18,
            extensions: vec!["pg_cron".to_owned()],
            settings: Default::default(),
            copy_from: None,
            copy_to_previews: false,
            isolated: false,
        });
    }
    manifest
}

fn private() -> Manifest {
    Manifest { routes: Vec::new(), ..routed() }
}

fn with_private_database() -> Fixture {
    let mut fixture = Fixture::new(2);
    for pool in fixture.pools.values_mut() {
        *pool = 8192;
    }
    assert_eq!(fixture.deploy(private()), DeployState::Succeeded, "{}", fixture.explained());
    fixture
}

#[test]
fn route_comes_and_goes_without_a_restart() {
    let mut fixture = with_private_database();
    let instances = fixture.ready();

    assert_eq!(fixture.deploy(routed()), DeployState::Succeeded, "{}", fixture.explained());
    let edge_plan = holdfast_domain::node_plans::edge_plan(&fixture.sim.state, "test");
    assert_eq!(edge_plan.routes.values().map(|route| route.backends.len()).sum::<usize>(), 1);

    assert_eq!(fixture.deploy(private()), DeployState::Succeeded, "{}", fixture.explained());
    assert_eq!(fixture.ready(), instances);
}

#[test]
fn route_restarts_it_before_finalising_or_with_a_proxy_header() {
    let mut fixture = with_private_database();
    let instances = fixture.ready();
    let mut with_header = routed();
    with_header.routes[0].proxy_protocol = ProxyProtocol::V2;
    fixture.deploy(with_header);
    assert_ne!(fixture.ready(), instances);

    let mut fixture = with_private_database();
    let instances = fixture.ready();
    fixture.sim.state.format = 1;
    fixture.deploy(routed());
    assert_ne!(fixture.ready(), instances);
}

#[test]
fn only_a_preview_has_its_cron_jobs_turned_off() {
    let mut fixture = with_private_database();
    fixture.sim.ok(preview(&fixture.sim, "pr-1", private()));
    fixture.seconds(20);

    assert_eq!(fixture.running.len(), 2);
    for (_, spec) in fixture.running.values() {
        let settings = &spec.database.as_ref().expect("a database").settings;
        assert_eq!(settings.contains_key("cron.launch_active_jobs"), spec.env.as_str() == "pr-1");
    }
}
