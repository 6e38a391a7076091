//! Clusters of real servers, each in its own network namespace, with real kills and partitions: the
//! multi-member rows of `docs/design/failure-model.md`.
//!
//! Clients write continuously and record each reported outcome; afterwards every member's log must match
//! those outcomes. Needs root, `ip` and `nft` (`make setup`).

mod audit;
mod automatic_failover;
mod backups;
mod client_clock_skew;
mod clocks;
pub mod config_consistency;
mod config_rollouts;
mod failover_crashes;
pub mod faulty_disk;
mod full_disk;
pub mod graphs;
mod hung_disk;
mod joining;
mod log_corruption;
mod logs;
mod manual_failover;
mod master_key_rotation;
mod nodes;
mod pushed_images;
mod read_staleness;
mod reviews;
mod scheduler;
mod tls;
mod users;
mod volume_copy;
mod watches;
mod webhooks;

use holdfast_testkit::Cli;
use holdfast_testkit::cluster::http_client::{self, Call};
use holdfast_testkit::cluster::ledger::{Reported, classify, new_request_id};
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, retry};
use serde_json::Value;

/// The members of a cluster of three.
const ALL: [usize; 3] = [0, 1, 2];

/// The other two members.
fn others(member: usize) -> Vec<usize> {
    ALL.into_iter().filter(|at| *at != member).collect()
}

/// Sends a write through a member until it is executed. Returns its event and the response body.
fn execute_as(cluster: &Cluster, at: usize, token: &str, call: &Call<'_>) -> (u64, Value) {
    retry(&format!("{} through {}", call.path, NAMES[at]), || {
        let response = http_client::call_as(cluster.host(at), token, call, REQUEST_TIMEOUT);
        match (classify(&response), response) {
            ((Reported::Executed(event), _), Ok(response)) => Ok((event, response.body)),
            (failure, _) => Err(failure),
        }
    })
}

/// Like [`execute_as`], with the owner's token and a fresh request id.
fn execute(cluster: &Cluster, at: usize, method: &str, path: &str, body: &Value) -> (u64, Value) {
    let id = new_request_id().to_string();
    let headers = [("idempotency-key", id.as_str())];
    execute_as(cluster, at, cluster.token(), &Call { method, path, headers: &headers, body: Some(body) })
}

/// Runs a guarded command with `--explain` and returns its confirmation token.
#[track_caller]
fn confirmation_token(cluster: &Cluster, at: usize, command: &[&str]) -> String {
    let explanation = cluster.run_json(at, &[command, &["--explain", "--json"]].concat());
    explanation["token"].as_str().expect("a token").to_owned()
}

/// Explains and confirms a guarded command, which must succeed.
#[track_caller]
fn run_confirmed(cluster: &Cluster, at: usize, command: &[&str]) -> Cli {
    let token = confirmation_token(cluster, at, command);
    cluster.run(at, &[command, &["--confirm", &token]].concat())
}

/// The TLS fingerprint that `cluster init` saved in the CLI context, after the first member's URL.
fn saved_fingerprint(cluster: &Cluster) -> String {
    let saved = std::fs::read_to_string(cluster.dir().join(format!("{}.toml", NAMES[0]))).expect("a context");
    let rest = saved.split(&format!("{}#", cluster.api(0))).nth(1);
    rest.and_then(|rest| rest.split('"').next())
        .unwrap_or_else(|| panic!("no fingerprint: {saved}"))
        .to_owned()
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}
