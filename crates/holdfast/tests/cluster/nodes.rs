//! Nodes go on getting updates when their server is lost or replaced.

use crate::cluster::{ALL, confirmation_token, others};
use crate::support::line_with;
use holdfast_golden::assert_wording;
use holdfast_testkit::Process;
use holdfast_testkit::cluster::http_client::{self, Call};
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{Cluster, REQUEST_TIMEOUT, STABLE_LEADER, TIMEOUT, wait_some};
use holdfast_types::env_fault::NO_LEASES;
use serde_json::json;

/// The node's machine; the members run on the others.
const OUTPOST: usize = 3;

/// The newest plan that the node's edge has acknowledged, according to this member.
fn acknowledged_plan(cluster: &Cluster, at: usize) -> Option<u64> {
    let page = cluster.get(at, "/v1/nodes").ok()?.body;
    let row = page["rows"].as_array()?.iter().find(|row| row["name"] == "outpost")?.clone();
    row["edge_acknowledged"].as_u64()
}

/// Starts the edge. `first` holds the flags that only its first start needs.
fn edge(cluster: &Cluster, first: &[&str]) -> Process {
    let mut command = cluster.program(OUTPOST, env!("CARGO_BIN_EXE_holdfast"));
    command.args(["edge", "--data-dir", "outpost", "--name", "outpost"]);
    command.args(["--tls-listen", "127.0.0.1:0", "--edge-metrics", "127.0.0.1:0"]).args(first);
    Process::start(cluster.dir(), "outpost", &mut command).expect("an edge")
}

#[test]
fn fm_h1_node_gets_updates_from_another_server_after_loss() {
    let mut cluster = Cluster::machines(OUTPOST + 1);
    cluster.listen_externally();
    cluster.form(OUTPOST, STABLE_LEADER);

    // The edge gets one address; the join token carries the cluster's fingerprint.
    let created = cluster.run_json(0, &["nodes", "join-token", "--json"]);
    let secret = created["result"]["secret"].as_str().expect("a secret").to_owned();
    let pin = secret.rsplit_once('.').expect("a fingerprint").1.to_owned();
    let api = cluster.api(0);
    let mut process = edge(&cluster, &["--join-token", &secret, "--server", &api]);
    let known = cluster.dir().join("outpost/servers");
    // No server was given its URL.
    let urls = ALL.map(|index| cluster.api(index));
    let has_all = |file: &std::path::Path| {
        std::fs::read_to_string(file).is_ok_and(|text| urls.iter().all(|url| text.contains(url.as_str())))
    };
    let heard = || {
        let leader = cluster.leader_of(&ALL)?;
        acknowledged_plan(&cluster, leader).filter(|_| has_all(&known))
    };
    let before = process.wait_until("its lease to be renewed", TIMEOUT, heard).expect("a lease");

    cluster.run(OUTPOST, &["contexts", "add", "--server", &format!("{api}#{pin}")]);
    wait_some("the context to learn the servers", || {
        cluster.run(OUTPOST, &["whoami"]);
        has_all(&cluster.dir().join("four.servers")).then_some(())
    });

    cluster.kill(0);
    let leader = cluster.wait_leader(&[1, 2]);
    let written = cluster.run(OUTPOST, &["tokens", "create", "after", "--role", "viewer"]);
    assert_wording!("first server unreachable", line_with(&written.stderr, &api));
    assert_eq!(cluster.cli(OUTPOST, &["whoami", "--server", &api]).code, 6, "only what is named");
    let server = format!("{}#{pin}", cluster.api(leader));
    let disable = ["nodes", "disable", "outpost", "--server", &server];
    let token = confirmation_token(&cluster, leader, &disable);
    cluster.run_json(leader, &[&disable[..], &["--confirm", &token, "--json"]].concat());
    let newer = |than: u64| acknowledged_plan(&cluster, leader).filter(|plan| *plan > than);
    let disabled = process.wait_until("the next plan", TIMEOUT, || newer(before)).expect("a failover");

    // An edge that restarts while its server is down reads the other addresses from disk.
    process.kill_hard();
    cluster.run_json(leader, &["nodes", "activate", "outpost", "--server", &server, "--json"]);
    let _process = edge(&cluster, &[]);
    wait_some("a plan after a restart", || newer(disabled));

    // Only the leader tracks leases. A follower asks it, and shows "unknown" when there is no leader.
    let follower = if leader == 1 { 2 } else { 1 };
    wait_some("the lease at a follower", || acknowledged_plan(&cluster, follower));
    cluster.kill(leader);
    let server = format!("{}#{pin}", cluster.api(follower));
    let output = cluster.run(follower, &["nodes", "--stale", "--server", &server]);
    assert!(output.stdout.contains("unknown") && output.stderr.contains(NO_LEASES), "{output:?}");
    // Default reads succeed until the data is too stale.
    let plain = cluster.response(follower, "/v1/nodes");
    assert!(plain.body["rows"][0]["unknown"].is_string() || plain.code() == "no_quorum", "{plain:?}");
}

#[test]
fn leader_without_a_majority_does_not_take_a_newer_plan_for_a_foreign_one() {
    let mut cluster = Cluster::machines(ALL.len());
    cluster.form(ALL.len(), STABLE_LEADER);
    let leader = cluster.wait_leader(&ALL);
    let host = cluster.host(leader);

    let created = cluster.run_json(leader, &["nodes", "join-token", "--json"]);
    let secret = created["result"]["secret"].as_str().expect("a secret").split('.').next();
    let capacity = json!({ "memory": "1Gi", "cpu": 1.0 });
    let node = json!({ "join_token": secret, "name": "outpost", "roles": ["agent"], "capacity": capacity });
    let id = new_request_id().to_string();
    let headers = [("idempotency-key", id.as_str())];
    let enrolled = http_client::call(host, &Call::post("/v1/enrol", &headers, &node), REQUEST_TIMEOUT);
    let enrolled = enrolled.expect("an answer").body;
    let credential = enrolled["credential"].as_str().expect("a credential");

    // For all that this server knows, the others have elected a new leader, which has made this plan.
    let generation = cluster.head(leader).expect("it has events") + 100;
    let lease = json!({ "role": "agent", "generation": generation, "pressure": null, "running": [] });
    let followers = others(leader);
    followers.iter().for_each(|index| cluster.signal(*index, libc::SIGSTOP));
    let answer =
        http_client::call_as(host, credential, &Call::post("/v1/node/lease", &[], &lease), REQUEST_TIMEOUT);
    followers.iter().for_each(|index| cluster.signal(*index, libc::SIGCONT));

    let answer = answer.expect("an answer");
    assert_eq!(answer.status, 503, "{answer:?}");
}
