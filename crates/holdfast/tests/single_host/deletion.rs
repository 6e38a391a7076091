//! Guarded actions on real processes: a deleted app stops and loses its routes, and other apps keep running.

use super::{DeployedApp, HOST, TIMEOUT, assert_no_failures, ids, processes, responds, wait, wait_until};
use holdfast_testkit::{Load, Manifest, Routes, Running, Target, free_ports, wait_for};
use serde_json::Value;

impl DeployedApp {
    /// Runs an action with `--explain`, and returns its confirmation token.
    fn explain(&self, action: &[&str]) -> String {
        let explained = self.platform.json(&[action, &["--explain"]].concat());
        explained["token"].as_str().expect("a token").to_owned()
    }

    /// Confirms an action as a script does.
    fn confirm(&self, action: &[&str]) -> Value {
        let unconfirmed = self.cli(&[action, &["--yes"]].concat());
        assert_eq!(unconfirmed.code, 5, "without a confirmation nothing runs: {unconfirmed:?}");
        let token = self.explain(action);
        self.platform.json(&[action, &["--confirm", token.as_str()]].concat())
    }

    /// Waits until exactly `count` instances run.
    fn wait_running(&self, count: usize) -> Vec<Running> {
        let running = || Some(self.platform.running()).filter(|all| all.len() == count);
        wait_for(&format!("{count} instances"), TIMEOUT, running).unwrap_or_else(|error| {
            let instances = self.cli(&["ps", "--all"]);
            let events = self.cli(&["events", "--limit", "500"]);
            panic!("{error}\n{}\n{}", instances.stdout, events.stdout)
        })
    }
}

#[test]
fn deletion_stops_app_and_leaves_others_running() {
    let mut app = DeployedApp::serving();
    let first = ids(&app.two_instances());
    let [port] = free_ports().expect("a port");
    let other = Manifest { image: &app.image("v1"), host: "other.example", tcp: port, replicas: 1 };
    let other = other.text().replace("app = \"demo\"", "app = \"other\"");
    app.apply(&other, &[]).success();
    let kept: Vec<Running> =
        app.wait_running(3).into_iter().filter(|one| !first.contains(&one.instance)).collect();
    let untouched = processes(&kept);
    let route = Target::plain(port);
    wait_until("the other app to answer", || responds(&route));
    let load = Load::start(&Routes { tls: route.clone(), tcp: route.clone() }).expect("a load");

    let done = app.confirm(&["apps", "delete", "demo", "--reason", "over"]);
    assert!(done["event"].as_u64().is_some(), "{done}");
    for target in [&app.routes.tls, &app.routes.tcp] {
        wait_until("the route to be removed", || !responds(target));
    }
    let left = app.wait_running(1);
    assert_eq!(processes(&left), untouched, "the other app runs as before");
    wait("its memory to be released", || {
        let nodes = app.cli(&["nodes", "list", "--json"]).json().ok()?;
        nodes.as_array()?.iter().any(|row| row["used"]["memory"] == "64Mi").then_some(())
    });
    assert_eq!(app.cli(&["status", "--app", "demo"]).code, 4);
    let events = app.cli(&["events", "--limit", "500", "--json"]).stdout;
    for kind in ["environment.deleted", "app.deleted", "route.removed"] {
        assert!(events.contains(kind), "{kind} stays in the log");
    }
    assert!(assert_no_failures(&load).requests > 0, "the other app was under load");
    drop(load);

    let listed = app.cli(&["undelete"]).stdout;
    assert!(listed.contains("demo/prod"), "{listed}");
    let undeleted = app.cli(&["undelete", "demo"]);
    assert!(undeleted.code == 0 && undeleted.stdout.contains("is live"), "{undeleted:?}");
    app.wait_serving();
    app.confirm(&["apps", "delete", "demo", "--purge"]);
    app.wait_running(1);

    // The deleted app's name and its routes are free.
    app.deploy("v1");
    app.wait_serving();
    assert!(ids(&app.wait_running(3)).is_disjoint(&first));
    assert!(app.routes.tls.tls.is_some(), "{HOST} is requested by name");
    app.platform.stop().expect("a clean shutdown");
}
