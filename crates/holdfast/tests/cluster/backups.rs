//! Scheduled backups when the leader, or every member, is lost.

use crate::cluster::{ALL, others};
use holdfast_testkit::cluster::ledger::{Writers, assert_writable};
use holdfast_testkit::cluster::{Cluster, wait_some};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    time::{Duration, Instant},
};

/// Three servers that share one destination for backups.
fn backed_up(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::machines(3);
    fs::create_dir(cluster.dir().join("backups")).expect("made");
    let key = cluster.dir().join("key");
    fs::write(&key, "A".repeat(43) + "=").expect("written");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("private");
    let own = ["--backup-to", "backups", "--backup-key-file", "key", "--backup-archive", "1s"];
    cluster.serve_with(&[&own, flags].concat());
    cluster.form(3, &[]);
    cluster
}

fn backup(cluster: &Cluster, at: usize) -> Option<Value> {
    Some(cluster.status(at)?["backup"].clone()).filter(|status| !status.is_null())
}

/// Waits until a member's backup status meets the condition.
fn wait_backup(cluster: &Cluster, at: usize, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    wait_some(what, || backup(cluster, at).filter(|status| condition(status)))
}

#[test]
fn fm_b_new_leader_continues_backups() {
    let mut cluster = backed_up(&["--backup-every", "2s", "--backup-drill", "3s", "--backup-keep", "3"]);
    let leader = cluster.wait_leader(&ALL);
    let rest = others(leader);
    let writers = Writers::start(&cluster, &rest);
    writers.wait_executed(10);
    // Every member reports the backup status.
    for at in ALL {
        wait_backup(&cluster, at, "a backup and a drill", |status| {
            status["last"]["event"].is_u64()
                && status["drill"]["event"].is_u64()
                && status["archive"].is_object()
        });
    }
    cluster.kill(leader);
    let next = cluster.wait_leader(&rest);
    writers.wait_executed(10);
    let since = backup(&cluster, next).expect("known")["last"]["event"].as_u64().expect("an event");
    cluster.start(leader);
    cluster.wait_voters(3);
    writers.stop().verify(&cluster, &ALL);
    let event = assert_writable(&cluster, rest[0]).reported.event().expect("an event");
    let done = wait_backup(&cluster, rest[0], "a later backup, and all archived", |status| {
        let event_of = |part: &str| status[part]["event"].as_u64().unwrap_or_default();
        event_of("last") > since && event_of("archive") >= event && event_of("last") >= event
    });
    let goes_on = |failure: &&Value| failure["goes_on"] == true;
    let failures = done["failures"].as_array().cloned().unwrap_or_default();
    assert_eq!(failures.iter().find(goes_on), None, "{done}");
    // The whole store verifies, so no two members wrote to it at once.
    cluster.kill_all(&ALL);
    let verify = ["cluster", "backup", "--to", "backups", "--key-file", "key", "--verify", "--json"];
    let verified = cluster.run_json(0, &verify);
    assert!(verified["reach"].as_u64() >= Some(event), "{verified}");
}

#[test]
fn fm_b_archived_data_survives_loss_of_all_members() {
    let mut cluster = backed_up(&["--backup-every", "1h", "--backup-drill", "off"]);
    let leader = cluster.wait_leader(&ALL);
    wait_backup(&cluster, leader, "the first backup", |status| status["last"]["event"].is_u64());
    let record = assert_writable(&cluster, (leader + 1) % 3);
    let event = record.reported.event().expect("an event");
    let acknowledged = Instant::now();
    wait_backup(&cluster, leader, "it to be archived", |status| {
        status["archive"]["event"].as_u64() >= Some(event)
    });
    assert!(acknowledged.elapsed() < Duration::from_secs(10), "{:?}", acknowledged.elapsed());
    for at in ALL {
        cluster.kill(at);
        fs::remove_dir_all(cluster.data(at)).expect("the disk is lost");
    }
    let into = cluster.dir().join("new").display().to_string();
    let restore = ["cluster", "restore", "--from", "backups", "--key-file", "key", "--into", &into, "--json"];
    let restored = cluster.run_json(0, &restore);
    assert!(restored["event"].as_u64() >= Some(event), "{restored}");
    let events = cluster.run(0, &["log", "cat", "--data-dir", &into, "--json"]);
    assert!(events.stdout.contains(&record.request.to_string()), "{record:?} is not in the restored log");
}
