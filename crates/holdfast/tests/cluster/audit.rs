//! The audit log of three members: each attempt is recorded once, whichever member is killed, and tampering
//! is detected.

use crate::cluster::{ALL, faulty_disk::Disk};
use crate::support::without_cause;
use holdfast_golden::assert_wording;
use holdfast_testkit::cluster::http_client::{self, ApiResponse, Call};
use holdfast_testkit::cluster::ledger::{self, new_request_id};
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, retry, wait_some};
use serde_json::{Value, json};

fn id() -> String {
    new_request_id().to_string()
}

fn send(cluster: &Cluster, at: usize, path: &str, id: &str, body: &Value) -> ApiResponse {
    cluster.post(at, path, &[("idempotency-key", id)], body)
}

/// The audit log as a member serves it.
fn audit(cluster: &Cluster, at: usize) -> Value {
    cluster.read(at, "/v1/audit?limit=500")
}

/// The types of a request's audit rows, in order.
fn row_types(audit: &Value, id: &str) -> Vec<String> {
    let rows = audit["rows"].as_array().expect("rows").iter();
    let rows = rows.filter(|row| row["request"]["id"] == id);
    rows.map(|row| row["type"].as_str().expect("a type").to_owned()).collect()
}

fn journal<'a>(audit: &'a Value, name: &str) -> &'a Value {
    let all = audit["journals"].as_array().expect("journals");
    all.iter().find(|journal| journal["name"] == name).expect("every member is named")
}

/// Waits until a member's audit meets the condition.
fn wait_audit(cluster: &Cluster, at: usize, what: &str, condition: impl Fn(&Value) -> bool) {
    retry(what, || {
        let shown = audit(cluster, at);
        if condition(&shown) { Ok(()) } else { Err(shown.to_string()) }
    });
}

/// Waits until a member reads all journals: a member that was unreachable is tried again after a pause.
fn reads_all(cluster: &Cluster, at: usize) {
    wait_audit(cluster, at, "all journals to be read", |shown| {
        NAMES.iter().take(3).all(|name| journal(shown, name)["unread"].is_null())
    });
}

/// Makes one attempt of every kind, and returns the id and audit type of each. Restarts members 1 and 2.
fn attempts(cluster: &mut Cluster) -> Vec<(String, &'static str)> {
    let executed = id();
    let refused = id();
    let denied = id();
    let failed = id();
    let abandoned = id();
    assert_eq!(send(cluster, 1, "/v1/tokens", &executed, &ledger::token()).status, 200);
    let scale = json!({ "process": "web", "replicas": 1, "password": "hunter2" });
    let path = "/v1/orgs/main/apps/none/envs/prod/scale";
    let answer = send(cluster, 1, path, &refused, &scale);
    assert!((400..500).contains(&answer.status), "{answer:?}");
    let headers = [("idempotency-key", denied.as_str()), ("authorization", "Bearer hf_guessed")];
    let token = ledger::token();
    let call = Call::post("/v1/tokens", &headers, &token);
    let answer = http_client::call(cluster.host(2), &call, REQUEST_TIMEOUT).expect("a response");
    assert_eq!(answer.status, 401, "{answer:?}");

    // Explained at member 2, which shuts down cleanly before the confirmation.
    let body = json!({ "node": NAMES[2], "reason": "to be abandoned" });
    let answer = send(cluster, 2, "/v1/cluster/fence?explain", &abandoned, &body);
    assert_eq!(answer.status, 200, "{answer:?}");
    cluster.stop(2);
    cluster.kill(1);
    // A write accepted before it notices the lost quorum could still commit when the others return.
    wait_some("member 0 to notice the lost quorum", || {
        cluster.get(0, "/health/ready").ok().filter(|answer| answer.status == 503)
    });
    let answer = send(cluster, 0, "/v1/tokens", &failed, &ledger::token());
    assert!(answer.status >= 500, "{answer:?}");
    cluster.start(1);
    cluster.start(2);
    cluster.wait_voters(3);
    // A member shows executed requests from the events that it has applied.
    cluster.caught_up(&ALL);
    vec![
        (executed, "executed"),
        (refused, "refused"),
        (denied, "denied"),
        (failed, "failed"),
        (abandoned, "abandoned"),
    ]
}

#[test]
fn audit_lists_each_attempt_once_after_any_member_is_killed() {
    let mut cluster = Cluster::of_three();
    let attempts = attempts(&mut cluster);
    let once = |cluster: &Cluster, at: usize| {
        let shown = audit(cluster, at);
        for (id, kind) in &attempts {
            assert_eq!(row_types(&shown, id), [*kind], "{id} at {}: {shown:#}", NAMES[at]);
        }
        let text = shown.to_string();
        assert!(text.contains("[redacted]") && !text.contains("hunter2") && !text.contains("hf_guessed"));
    };
    for at in ALL {
        reads_all(&cluster, at);
        once(&cluster, at);
    }
    for at in ALL {
        cluster.kill(at);
        let other = (at + 1) % 3;
        wait_audit(&cluster, other, "the dead member's journal to be named", |shown| {
            let dead = journal(shown, NAMES[at]);
            dead["unread"].is_string() && dead["as_of"].is_u64()
        });
        // Rows already fetched from the dead member are still shown.
        once(&cluster, other);
        cluster.start(at);
        cluster.wait_voters(3);
        cluster.caught_up(&ALL);
        reads_all(&cluster, at);
        once(&cluster, at);
    }
    assert_cli_agrees(&cluster, &attempts);
    assert_tampering_is_detected(&mut cluster);
}

fn assert_cli_agrees(cluster: &Cluster, attempts: &[(String, &'static str)]) {
    let table = cluster.run(1, &["audit", "--limit", "200"]).stdout;
    let export = cluster.run(1, &["audit", "--all", "--json"]).stdout;
    for (id, kind) in attempts {
        let line = table.lines().find(|line| line.contains(id)).unwrap_or_else(|| panic!("{id} in {table}"));
        assert!(line.contains(kind), "{line}");
        let rows = export.lines().map(|line| serde_json::from_str::<Value>(line).expect("a row"));
        assert_eq!(rows.filter(|row| row["request"]["id"] == **id && row["type"] == *kind).count(), 1);
    }
    let (denied, _) = &attempts[2];
    let shown = cluster.cli(0, &["requests", "show", denied]);
    assert_eq!(shown.code, 7, "it was never seen by the log: {shown:?}");
    assert!(shown.stdout.contains("denied"), "{shown:?}");
    let verdict: Vec<&str> = shown.stdout.lines().take(2).collect();
    assert_wording!("request that was only denied", verdict.join("\n"));
}

fn assert_tampering_is_detected(cluster: &mut Cluster) {
    let sound = cluster.run(0, &["audit", "verify"]);
    for name in NAMES.iter().take(3) {
        assert!(sound.stdout.lines().any(|line| line.starts_with(name)), "{sound:?}");
    }
    // The manual check in `docs/operations/audit.md` gives the same head.
    let by_hand = by_hand(cluster.data(0));
    assert!(sound.stdout.contains(&by_hand), "{by_hand} is not in {sound:?}");
    // The leader's journal has the most entries.
    let data = cluster.data(0).display().to_string();
    let path = cluster.data(0).join("audit/journal");
    let offline = |cluster: &Cluster| cluster.cli(0, &["audit", "verify", "--data-dir", &data]);
    offline(cluster).executed().expect("an intact journal");
    cluster.kill(0);
    let mut bytes = std::fs::read(&path).expect("a journal");
    let last = bytes[..bytes.len() - 1].iter().rposition(|byte| *byte == b'\n').expect("a line");
    std::fs::write(&path, &bytes[..=last]).expect("written");
    let output = offline(cluster);
    assert!(output.code == 1 && output.stdout.contains("missing: line"), "{output:?}");
    let second = bytes.iter().position(|byte| *byte == b'\n').expect("a line") + 40;
    bytes[second] ^= 1;
    std::fs::write(&path, bytes).expect("written");
    let output = offline(cluster);
    assert_eq!(output.code, 1, "{output:?}");
    assert!(output.stdout.contains("DIFFERS") && output.stdout.contains("at entry 2"), "{output:?}");
}

/// The head of a journal as the commands of `docs/operations/audit.md` compute it.
fn by_hand(data: &std::path::Path) -> String {
    let page = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations/audit.md");
    let page = std::fs::read_to_string(page).expect("the page");
    let script = page.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next()).expect("a script");
    let mut bash = std::process::Command::new("bash");
    let output = bash.arg("-c").arg(script).current_dir(data.join("audit")).output().expect("bash");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text").trim().to_owned()
}

#[test]
fn full_disk_rejects_guarded_actions_and_shows_in_readiness() {
    let disk = Disk::new(24);
    let mut cluster = Cluster::machines(1);
    cluster.set_data_dir(0, disk.data());
    cluster.bootstrap(&[]);
    let body = json!({ "node": NAMES[0], "reason": "the disk is full" });
    let explain = || {
        let explained = send(&cluster, 0, "/v1/cluster/fence?explain", &id(), &body);
        explained.body["token"].as_str().expect("a token").to_owned()
    };
    let confirm = |token: &str| cluster.post(0, "/v1/cluster/fence", &[("holdfast-confirm", token)], &body);
    let token = explain();
    disk.fill();
    let refused = confirm(&token);
    assert_eq!((refused.status, refused.code()), (503, "unavailable"), "{refused:?}");
    let detail = refused.body["detail"].as_str().expect("a detail");
    assert_wording!("action without a journal", without_cause(detail));
    let ready = cluster.response(0, "/health/ready");
    assert_eq!(ready.status, 200, "{ready:?}");
    let reason = ready.body["reason"].as_str().unwrap_or_default();
    assert_wording!("readiness without a journal", without_cause(reason));
    assert_eq!(cluster.response(0, "/v1/nodes").status, 200, "reads still work");
    disk.clear();
    wait_audit(&cluster, 0, "the gap to be written", |shown| {
        shown["rows"].as_array().is_some_and(|rows| rows.iter().any(|row| row["type"] == "lost"))
    });
    let done = confirm(&explain());
    assert_eq!(done.status, 200, "{done:?}");
}
