//! A staged rollout while members fail: clients keep their release, and the rollout advances or holds across
//! leader changes.

use crate::cluster::{ALL, others};
use holdfast_testkit::cluster::http_client::Call;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, TIMEOUT, retry, wait_some};
use holdfast_testkit::wait_for;
use serde_json::{Value, json};

const SHOP: &str = "/v1/orgs/main/config/shop";

/// Retries one request on all running members until it is executed.
pub fn post(cluster: &Cluster, path: &str, body: &Value) -> Value {
    let id = new_request_id().to_string();
    let headers = [("idempotency-key", id.as_str())];
    let call = Call::post(path, &headers, body);
    let answer = wait_some(&format!("{path} to be executed"), || {
        let running = cluster.running().into_iter();
        running
            .filter_map(|at| cluster.call(at, &call, REQUEST_TIMEOUT).ok())
            .find(|answer| answer.status == 200)
    });
    answer.body
}

fn write(cluster: &Cluster, value: &str, stages: &str) {
    let edits = json!([{ "key": "a", "put": { "set": { "value": value } } }]);
    post(cluster, &format!("{SHOP}/rollout/write"), &json!({ "edits": edits, "stages": stages }));
}

/// Waits until these members serve this value to the client.
fn reads(cluster: &Cluster, members: &[usize], client: &str, value: &str) {
    for at in members {
        let path = format!("{SHOP}/values/a?client={client}");
        retry(&format!("{client} to read {value} at {}", NAMES[*at]), || {
            let read = cluster.get(*at, &path).ok().map(|answer| answer.body["value"].clone());
            if read == Some(json!(value)) { Ok(()) } else { Err(read) }
        });
    }
}

/// Waits until the leader's view of the rollout meets the condition.
fn wait_rollout(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    let found = wait_for(what, TIMEOUT, || {
        let leader = cluster.leader_of(&cluster.running())?;
        last = cluster.get(leader, &format!("{SHOP}/rollout")).ok()?.body["rollout"].clone();
        condition(&last).then(|| last.clone())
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
    let rest = others(first);
    cluster.wait_leader(&rest);
    reads(&cluster, &rest, "canary", "new");
    reads(&cluster, &rest, "web", "old");
    wait_rollout(&cluster, "the next leader to advance it", |rollout| rollout["stage"] == 2);
    reads(&cluster, &rest, "canary-2", "new");
    cluster.start(first);
    cluster.wait_voters(3);

    let release = wait_rollout(&cluster, "the rollout", |rollout| rollout["begun"].is_u64());
    let report =
        json!({ "client": "canary", "event": release["begun"], "release": 2, "trouble": "orders fail" });
    let paused = wait_rollout(&cluster, "it to be paused", |rollout| {
        // Repeat the report, as clients do: a new leader has not received it.
        post(&cluster, &format!("{SHOP}/clients"), &report);
        rollout["paused"].is_string()
    });
    cluster.kill_all(&ALL);
    ALL.into_iter().for_each(|at| cluster.start(at));
    cluster.wait_voters(3);
    let after = wait_rollout(&cluster, "the rollout to be restored", |rollout| rollout["stage"] == 2);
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
    let kinds = ["rollout.started", "rollout.advanced", "rollout.paused", "rollout.aborted"];
    assert_eq!(kinds.map(count), [1; 4], "each step once, under any leader");
}
