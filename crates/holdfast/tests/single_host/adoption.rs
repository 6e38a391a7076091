//! After a restore or recovery of the control plane, workloads run untouched until an operator adopts them.

use super::{DeployedApp, assert_no_failures, ids, processes, sleep_secs, wait, wait_until, write_key};
use crate::support::CliExt;
use holdfast_golden::assert_wording;
use holdfast_testkit::Role;
use serde_json::Value;
use std::{collections::BTreeSet, fs};

const ACKNOWLEDGED: [&str; 2] = ["what only other members have is lost", "no other member runs or will run"];

impl DeployedApp {
    /// Waits until agent and edge await adoption and have reported their plans. Returns their status rows.
    fn wait_apart(&self) -> Vec<Value> {
        wait("both nodes to report their plans", || {
            let status = self.cli(&["cluster", "status", "--json"]).json().ok()?;
            let rows = status["apart"].as_array()?.clone();
            let has_any = |list: &Value| list.as_array().is_some_and(|all| !all.is_empty());
            let has_reported =
                |row: &Value| row["role"] == "edge" || has_any(&row["keeps"]) || has_any(&row["stops"]);
            (rows.len() == 2 && rows.iter().all(has_reported)).then_some(rows)
        })
    }

    fn explain_adoption(&self) -> Value {
        self.platform.json(&["cluster", "adopt", "--reason", "taken back", "--explain"])
    }

    fn adopt(&self) -> Value {
        let explained = self.explain_adoption();
        let token = explained["token"].as_str().expect("a token");
        self.platform.json(&["cluster", "adopt", "--reason", "taken back", "--confirm", token])
    }

    /// Backs up the server's log. Returns its data directory.
    fn back_up(&self) -> String {
        write_key(&self.platform.dir().join("key"), &format!("{}A=", "A".repeat(42)));
        let data = self.platform.data(Role::Server).display().to_string();
        let backup = ["cluster", "backup", "--data-dir", &data, "--to", "backups", "--key-file", "key"];
        self.platform.json(&backup);
        data
    }

    /// Kills the server, deletes its data, and restarts it from the backup.
    fn restore_server(&mut self, data: &str) {
        self.platform.kill_hard(Role::Server);
        fs::remove_dir_all(data).expect("the disk is lost");
        self.platform.json(&["cluster", "restore", "--from", "backups", "--key-file", "key", "--into", data]);
        self.platform.start_server().expect("the restored server");
    }
}

#[test]
fn fm_b_workloads_unknown_after_restore_run_until_adopted() {
    let mut app = DeployedApp::serving();
    let first = ids(&app.two_instances());
    let data = app.back_up();
    // This deploy is not in the backup, so it is lost with the server's disk.
    app.deploy("v2");
    app.wait_converged();
    let before = app.two_instances();
    assert!(ids(&before).is_disjoint(&first));
    let load = app.load();
    app.restore_server(&data);

    let apart = app.wait_apart();
    let agent = apart.iter().find(|row| row["role"] == "agent").expect("the agent");
    let listed = |row: &Value, what: &str| -> BTreeSet<String> {
        let all = row[what].as_array().cloned().unwrap_or_default();
        all.iter().filter_map(|id| id.as_str().map(str::to_owned)).collect()
    };
    assert_eq!((listed(agent, "stops"), listed(agent, "starts")), (ids(&before), first.clone()), "{agent}");
    assert!(agent["holds"]["generation"].as_u64() > agent["here"]["generation"].as_u64(), "{agent}");
    assert_ne!(agent["holds"]["cluster"], agent["here"]["cluster"], "{agent}");
    let status = app.cli(&["status", "--app", "demo", "--json"]).json().expect("JSON");
    assert_eq!(status["converged"], false, "{status}");
    assert!(status["why"].to_string().contains("cluster adopt"), "{status}");
    let nodes = app.cli(&["nodes", "list"]);
    assert!(nodes.stderr.contains("which is from another log"), "{nodes:?}");
    // A normal write is accepted, but takes effect only after adoption.
    app.platform.run(&["scale", "web=3", "--app", "demo", "--no-wait"]);
    let explained = app.explain_adoption().to_string();
    for id in &ids(&before) {
        assert!(explained.contains(&format!("{id} (not known to this log)")), "{explained}");
    }
    // Nothing changes without a valid confirmation token.
    assert_eq!(app.cli(&["cluster", "adopt", "--reason", "x"]).code, 5);
    assert_eq!(app.cli(&["cluster", "adopt", "--reason", "x", "--confirm", "act_1"]).code, 5);
    sleep_secs(3);
    assert_eq!(app.version().as_deref(), Some("v2"));
    assert_eq!(processes(&app.two_instances()), processes(&before), "nothing was touched");
    assert_eq!(app.wait_apart().len(), 2);
    assert_no_failures(&load);
    drop(load);

    let done = app.adopt();
    assert!(done["event"].as_u64().is_some(), "{done}");
    wait_until("version 1 to be served again", || app.version().as_deref() == Some("v1"));
    app.wait_converged();
    let after = app.platform.running();
    assert_eq!(after.len(), 3, "the pending scale is applied too");
    assert!(ids(&after).is_superset(&first) && ids(&after).is_disjoint(&ids(&before)));
    let again = app.cli(&["cluster", "adopt", "--reason", "x", "--explain"]);
    assert_eq!(again.code, 5, "{again:?}");
    assert_wording!("nothing to adopt", again.error());
    app.reboot_without_server();
    app.wait_serving();
    assert_eq!(app.version().as_deref(), Some("v1"));
    app.platform.start_server().expect("the server, later");
    app.wait_converged();
    app.deploy("v2");
    assert_eq!(app.version().as_deref(), Some("v2"));
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn fm_b_instances_get_restored_logs_secret_versions() {
    let mut app = DeployedApp::serving();
    let data = app.back_up();
    // Version 1 of the secrets, which is in no backup. The restored log gets another version 1.
    app.set_secret("wrong", &[]).success();
    app.wait_secret("wrong");
    app.restore_server(&data);
    app.wait_apart();
    app.set_secret("right", &["--no-wait"]).success();
    // Let placement settle, or the preview would be stale when it is confirmed.
    wait("an instance with the new secret", || {
        let listed = app.platform.json(&["secrets", "list", "--app", "demo"]);
        listed["instances"].as_array()?.iter().any(|one| one["version"] == 1).then_some(())
    });
    app.adopt();
    app.wait_secret("right");
    app.wait_converged();
    app.reboot_without_server();
    app.wait_serving();
    app.wait_secret("right");
    app.platform.stop().expect("a clean shutdown");
}

#[test]
fn fm_b_recovered_log_adopts_running_instances() {
    let mut app = DeployedApp::serving();
    let data = app.platform.data(Role::Server).display().to_string();
    let before = app.two_instances();
    let load = app.load();
    app.platform.kill_hard(Role::Server);
    let recover = ["cluster", "recover", "--data-dir", &data, "--reason", "burnt"];
    let explained = app.platform.json(&[&recover[..], &["--explain"]].concat());
    let token = explained["token"].as_str().expect("a token");
    let [one, two] = ACKNOWLEDGED;
    app.platform
        .json(&[&recover[..], &["--confirm", token, "--acknowledge", one, "--acknowledge", two]].concat());
    app.platform.start_server().expect("the recovered server");
    for row in app.wait_apart() {
        assert_eq!((&row["stops"], &row["starts"]), (&Value::Array(vec![]), &Value::Array(vec![])), "{row}");
        assert_eq!(row["holds"]["event"], row["here"]["event"], "the same history so far: {row}");
    }
    let done = app.adopt();
    assert!(done["event"].as_u64().is_some(), "{done}");
    app.wait_converged();
    assert_eq!(processes(&app.two_instances()), processes(&before), "nothing was started or stopped");
    assert_no_failures(&load);
    app.platform.run(&["scale", "web=3", "--app", "demo"]);
    assert_eq!(app.platform.running().len(), 3, "plans are followed again");
    drop(load);
    app.platform.stop().expect("a clean shutdown");
}
