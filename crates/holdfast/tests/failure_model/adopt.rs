//! A control plane that was taken back: what runs goes on untouched until an operator adopts it.

use super::{DeployedApp, TIMEOUT, counted, meanwhile, processes};
use holdfast_testkit::{Cli, Role, Running, get_blocking, wait_for};
use serde_json::Value;
use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt, time::Duration};

const ACKNOWLEDGED: [&str; 2] = ["what only other members have is lost", "no other member runs or will run"];

impl DeployedApp {
    fn cli(&self, arguments: &[&str]) -> Cli {
        self.platform.cli(arguments).expect("an answer")
    }

    fn done(&self, arguments: &[&str]) -> Value {
        self.cli(arguments).executed().expect("executed").json().expect("JSON")
    }

    /// The nodes that nothing is pushed to, once both have said what they hold.
    fn apart(&self) -> Vec<Value> {
        wait_for("both nodes to say what they hold", TIMEOUT, || {
            let status = self.cli(&["cluster", "status", "--json"]).json().ok()?;
            let rows = status["apart"].as_array()?.clone();
            let knows = |row: &Value| {
                row["role"] == "edge"
                    || row["keeps"].as_array().map_or(0, Vec::len) > 0
                    || row["stops"].as_array().map_or(0, Vec::len) > 0
            };
            (rows.len() == 2 && rows.iter().all(knows)).then_some(rows)
        })
        .expect("two nodes apart")
    }

    /// Explains an adoption, and what it says.
    fn explained(&self) -> Value {
        self.done(&["cluster", "adopt", "--reason", "taken back", "--explain", "--json"])
    }

    fn adopt(&self) -> Value {
        let explained = self.explained();
        let token = explained["token"].as_str().expect("a token");
        self.done(&["cluster", "adopt", "--reason", "taken back", "--confirm", token, "--json"])
    }

    /// Makes a backup of the server's log; where its data directory is.
    fn backed_up(&self) -> String {
        let key = self.platform.dir().join("key");
        fs::write(&key, format!("{}A=", "A".repeat(42))).expect("written");
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("private");
        let data = self.platform.data(Role::Server).display().to_string();
        let to = ["--to", "backups", "--key-file", "key"];
        self.done(&[&["cluster", "backup", "--data-dir", &data, "--json"], &to[..]].concat());
        data
    }

    /// The server dies with its disk, and goes on with what the backup has.
    fn taken_back(&mut self, data: &str) {
        self.platform.kill_hard(Role::Server);
        fs::remove_dir_all(data).expect("the disk is lost");
        self.done(&[
            "cluster",
            "restore",
            "--from",
            "backups",
            "--key-file",
            "key",
            "--into",
            data,
            "--json",
        ]);
        self.platform.start_server().expect("the restored server");
    }

    /// The power goes, and the nodes come back from their disks without a server.
    fn comes_back(&mut self) {
        self.platform.cut_power().expect("nothing left");
        self.platform.start_agent().expect("the agent, without a server");
        self.platform.start_edge().expect("the edge, without a server");
        self.answered();
    }

    /// The version that is served by way of the edge.
    fn version(&self) -> Option<String> {
        let answer = get_blocking(&self.routes.tcp, "/version", Duration::from_secs(3)).ok()?;
        Some(String::from_utf8_lossy(&answer.body).trim().to_owned())
    }

    fn status(&self) -> Value {
        self.cli(&["status", "--app", "demo", "--json"]).json().expect("JSON")
    }
}

fn ids(running: &[Running]) -> BTreeSet<String> {
    running.iter().map(|one| one.instance.clone()).collect()
}

#[test]
fn fm_b_workloads_unknown_after_restore_run_until_adopted() {
    let mut app = DeployedApp::serving();
    let first = ids(&app.two());
    let data = app.backed_up();
    // What comes after the backup is lost with the server's disk.
    let image = format!("oci:{}:v2", app.layout.display());
    app.apply(&image).expect("an answer").executed().expect("version 2 deployed");
    app.converged();
    let before = app.two();
    assert!(ids(&before).is_disjoint(&first));
    let load = app.load();
    app.taken_back(&data);

    let apart = app.apart();
    let agent = apart.iter().find(|row| row["role"] == "agent").expect("the agent");
    let listed = |row: &Value, what: &str| -> BTreeSet<String> {
        let all = row[what].as_array().cloned().unwrap_or_default();
        all.iter().filter_map(|id| id.as_str().map(str::to_owned)).collect()
    };
    assert_eq!((listed(agent, "stops"), listed(agent, "starts")), (ids(&before), first.clone()), "{agent}");
    assert!(agent["holds"]["generation"].as_u64() > agent["here"]["generation"].as_u64(), "{agent}");
    assert_ne!(agent["holds"]["cluster"], agent["here"]["cluster"], "{agent}");
    let status = app.status();
    assert_eq!(status["converged"], false, "{status}");
    assert!(status["why"].to_string().contains("cluster adopt"), "{status}");
    let nodes = app.cli(&["nodes", "list"]);
    assert!(nodes.stderr.contains("which is from another log"), "{nodes:?}");
    // A plain write is written, and waits.
    let scaled = app.cli(&["scale", "web=3", "--app", "demo", "--no-wait"]);
    assert_eq!(scaled.code, 0, "{scaled:?}");
    let explained = app.explained().to_string();
    for id in &ids(&before) {
        assert!(explained.contains(&format!("{id} (not known to this log)")), "{explained}");
    }
    // Explained and not confirmed, or confirmed with an invalid token: nothing changes.
    assert_eq!(app.cli(&["cluster", "adopt", "--reason", "x"]).code, 5);
    assert_eq!(app.cli(&["cluster", "adopt", "--reason", "x", "--confirm", "act_1"]).code, 5);
    meanwhile(3);
    assert_eq!(app.version().as_deref(), Some("v2"));
    assert_eq!(processes(&app.two()), processes(&before), "nothing was touched");
    assert_eq!(app.apart().len(), 2);
    let tally = counted(&load);
    assert_eq!(tally.failed, 0, "{tally:?}");
    drop(load);

    let done = app.adopt();
    assert!(done["event"].as_u64().is_some(), "{done}");
    wait_for("version 1 to be served again", TIMEOUT, || (app.version()? == "v1").then_some(()))
        .expect("served");
    app.converged();
    let after = app.platform.running();
    assert_eq!(after.len(), 3, "what was written meanwhile is done too");
    assert!(ids(&after).is_superset(&first) && ids(&after).is_disjoint(&ids(&before)));
    let again = app.cli(&["cluster", "adopt", "--reason", "x", "--explain"]);
    assert_eq!(again.code, 5, "{again:?}");
    assert!(again.stderr.contains("nothing to adopt"), "{again:?}");
    app.comes_back();
    assert_eq!(app.version().as_deref(), Some("v1"));
    app.platform.start_server().expect("the server, later");
    app.converged();
    app.apply(&image).expect("an answer").executed().expect("version 2 deployed anew");
    assert_eq!(app.version().as_deref(), Some("v2"));
    app.platform.stop().expect("an orderly end");
}

#[test]
fn fm_b_instances_get_restored_logs_secret_versions() {
    let mut app = DeployedApp::serving();
    let data = app.backed_up();
    app.set("API_KEY", "wrong", &[]).executed().expect("version 1, which is in no backup");
    app.both_find("API_KEY='wrong'\n");
    app.taken_back(&data);
    app.apart();
    app.set("API_KEY", "right", &["--no-wait"]).executed().expect("version 1 again");
    // What an adoption would do is shown, and must be the same when it is confirmed.
    wait_for("an instance with it to be placed", TIMEOUT, || {
        let listed = app.done(&["secrets", "list", "--app", "demo", "--json"]);
        listed["instances"].as_array()?.iter().any(|one| one["version"] == 1).then_some(())
    })
    .expect("placed");
    app.adopt();
    app.both_find("API_KEY='right'\n");
    app.converged();
    app.comes_back();
    app.both_find("API_KEY='right'\n");
    app.platform.stop().expect("an orderly end");
}

#[test]
fn fm_b_recovered_log_adopts_running_instances() {
    let mut app = DeployedApp::serving();
    let data = app.platform.data(Role::Server).display().to_string();
    let before = app.two();
    let load = app.load();
    app.platform.kill_hard(Role::Server);
    let recover = ["cluster", "recover", "--data-dir", &data, "--reason", "burnt", "--json"];
    let explained = app.done(&[&recover[..], &["--explain"]].concat());
    let token = explained["token"].as_str().expect("a token");
    let [one, two] = ACKNOWLEDGED;
    app.done(&[&recover[..], &["--confirm", token, "--acknowledge", one, "--acknowledge", two]].concat());
    app.platform.start_server().expect("the recovered server");
    for row in app.apart() {
        assert_eq!((&row["stops"], &row["starts"]), (&Value::Array(vec![]), &Value::Array(vec![])), "{row}");
        assert_eq!(row["holds"]["event"], row["here"]["event"], "the same history so far: {row}");
    }
    let done = app.adopt();
    assert!(done["event"].as_u64().is_some(), "{done}");
    app.converged();
    assert_eq!(processes(&app.two()), processes(&before), "nothing was started or stopped");
    let tally = counted(&load);
    assert_eq!(tally.failed, 0, "{tally:?}");
    let scaled = app.cli(&["scale", "web=3", "--app", "demo"]);
    assert_eq!(scaled.code, 0, "{scaled:?}");
    assert_eq!(app.platform.running().len(), 3, "plans are followed again");
    app.platform.stop().expect("an orderly end");
}
