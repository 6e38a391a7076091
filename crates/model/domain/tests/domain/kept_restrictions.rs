//! A rollback opens no route, unless it is asked to.

use crate::{
    copies::{password, production, shop},
    sim_cluster::SimCluster,
};
use holdfast_domain::{Command, DeployCommand, Ports, Restrictions};
use serde_json::{Value, json};

/// A cluster whose second release has replaced the routes of its first.
fn after_two_releases(first: Value, second: Value) -> SimCluster {
    let mut sim = production(first);
    sim.apply(shop(second)).expect("applied");
    sim.run(60);
    sim
}

/// Starts a rollback to the first release.
fn start_rollback(sim: &mut SimCluster, restrictions: Restrictions) {
    let env = sim.env("shop", "prod");
    let release = Some(sim.state.envs[&env].releases[0]);
    sim.ok(Command::Deploy(DeployCommand::Rollback { env, release, restrictions, ports: Ports::default() }));
}

fn routes(sim: &SimCluster) -> Vec<String> {
    let routes = sim.state.routes.values();
    let mut described: Vec<String> = routes
        .map(|route| {
            format!("{} {}", route.matches, if route.rules.is_restricted() { "closed" } else { "open" })
        })
        .collect();
    described.sort();
    described
}

#[test]
fn rollback_keeps_restrictions_until_it_is_asked_to_reopen() {
    let mut sim = after_two_releases(
        json!([{ "host": "a.test", "process": "web" }, { "host": "b.test", "process": "admin" }]),
        json!([
            { "host": "a.test", "process": "web" },
            { "host": "a.test", "path": "/staff", "process": "web", "basic_auth": password() },
            { "host": "b.test", "process": "admin", "allow_from": ["192.0.2.0/24"] },
        ]),
    );
    let closed = ["a.test open", "a.test/staff closed", "b.test closed"];

    start_rollback(&mut sim, Restrictions::Keep);
    sim.run(60);
    assert_eq!(routes(&sim), closed);

    // The release that was closed may still answer until the cutover.
    start_rollback(&mut sim, Restrictions::Remove);
    assert_eq!(routes(&sim), closed);
    sim.run(60);
    assert_eq!(routes(&sim), ["a.test open", "b.test open"]);
}

#[test]
fn route_that_has_moved_takes_its_restrictions_back_with_it() {
    let mut sim = after_two_releases(
        json!([{ "host": "old.test", "process": "web" }]),
        json!([{ "host": "new.test", "process": "web", "basic_auth": password() }]),
    );

    start_rollback(&mut sim, Restrictions::Keep);
    assert_eq!(routes(&sim), ["new.test closed", "old.test closed"]);
    sim.run(60);
    assert_eq!(routes(&sim), ["old.test closed"]);
}
