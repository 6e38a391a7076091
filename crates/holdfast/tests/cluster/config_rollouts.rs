//! A staged rollout while members fail: clients keep their release, and the rollout advances or holds across leader
//! changes.

use holdfast_testkit::cluster::http_client::Call;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, TIMEOUT};
use holdfast_testkit::wait_for;
use serde_json::{Value, json};

const ALL: [usize; 3] = [0, 1, 2];
const SHOP: &str = "/v1/orgs/main/config/shop";

/// Sends one request to whichever member takes it, until one says that it was executed.
pub fn post(cluster: &Cluster, path: &str, body: &Value) -> Value {
    let id = new_request_id().to_string();
    let headers = [("idempotency-key", id.as_str())];
    let call = Call { method: "POST", path, headers: &headers, body: Some(body) };
    let mut last = None;
    let answer = wait_for("a write to be executed", TIMEOUT, || {
        let running = ALL.iter().filter(|at| cluster.runs(**at));
        last = running
            .filter_map(|at| cluster.call(*at, &call, REQUEST_TIMEOUT).ok())
            .find(|it| it.status == 200);
        last.clone()
    });
    answer.unwrap_or_else(|error| panic!("{error}: {path}: {last:?}")).body
}

fn write(cluster: &Cluster, value: &str, stages: &str) {
    let edits = json!([{ "key": "a", "put": { "set": { "value": value } } }]);
    post(cluster, &format!("{SHOP}/rollout/write"), &json!({ "edits": edits, "stages": stages }));
}

/// Waits until these members tell a client this value.
fn reads(cluster: &Cluster, members: &[usize], client: &str, value: &str) {
    for at in members {
        let path = format!("{SHOP}/values/a?client={client}");
        let mut last = None;
        wait_for("a client to be told its release", TIMEOUT, || {
            last = cluster.get(*at, &path).ok().map(|answer| answer.body["value"].clone());
            (last.as_ref()? == value).then_some(())
        })
        .unwrap_or_else(|error| panic!("{error}: {client} at {}: {last:?}", NAMES[*at]));
    }
}

/// Waits until the leader's view of the rollout meets the condition.
fn until(cluster: &Cluster, what: &str, is: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    let found = wait_for(what, TIMEOUT, || {
        let leader =
            cluster.leader_of(&ALL.into_iter().filter(|at| cluster.runs(*at)).collect::<Vec<_>>())?;
        last = cluster.get(leader, &format!("{SHOP}/rollout")).ok()?.body["rollout"].clone();
        is(&last).then(|| last.clone())
    });
    found.unwrap_or_else(|error| panic!("{error}: {last}"))
}

#[test]
fn staged_release_survives_failover_and_full_restart() {
    let mut cluster = Cluster::of_three();
    post(&cluster, "/v1/orgs/main/config", &json!({ "path": "shop" }));
    write(&cluster, "old", "");
    write(&cluster, "new", "canary:5s;canary-2:1d;100%");
    let first = cluster.wait_leader(&ALL);
    cluster.kill(first);
    let others: Vec<usize> = ALL.into_iter().filter(|at| *at != first).collect();
    cluster.wait_leader(&others);
    reads(&cluster, &others, "canary", "new");
    reads(&cluster, &others, "web", "old");
    until(&cluster, "the next leader to move it on", |rollout| rollout["stage"] == 2);
    reads(&cluster, &others, "canary-2", "new");
    cluster.start(first);
    cluster.wait_voters(3);

    let release = until(&cluster, "it to be there", |rollout| rollout["begun"].is_u64());
    let word =
        json!({ "client": "canary", "event": release["begun"], "release": 2, "trouble": "orders fail" });
    let paused = until(&cluster, "it to be paused", |rollout| {
        // Clients say it again and again: the next leader has not heard it.
        post(&cluster, &format!("{SHOP}/clients"), &word);
        rollout["paused"].is_string()
    });
    ALL.into_iter().for_each(|at| cluster.kill(at));
    ALL.into_iter().for_each(|at| cluster.start(at));
    cluster.wait_voters(3);
    let after = until(&cluster, "it to be as it was", |rollout| rollout["stage"] == 2);
    assert_eq!(after, paused);
    for (client, value) in [("canary", "new"), ("canary-2", "new"), ("web", "old")] {
        reads(&cluster, &ALL, client, value);
    }

    post(
        &cluster,
        &format!("{SHOP}/rollout"),
        &json!({ "act": "abort", "release": 2, "why": "orders fail" }),
    );
    for client in ["canary", "canary-2", "web"] {
        reads(&cluster, &ALL, client, "old");
    }
    let events = cluster.assert_consistent(&ALL);
    let count = |kind: &str| events.iter().filter(|event| event["kind"] == kind).count();
    let kinds = ["rollout.begun", "rollout.advanced", "rollout.paused", "rollout.aborted"];
    assert_eq!(kinds.map(count), [1; 4], "each step once, whoever led");
}
