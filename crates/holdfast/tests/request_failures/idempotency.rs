//! Duplicate and lost requests.

use crate::loopback::{LoopbackCluster, shop};
use crate::request_failures::{create_token, words};
use holdfast_api::RequestVerdict;
use holdfast_testkit::Cli;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{wait_output, wait_until};
use holdfast_types::RequestId;
use std::process::Child;

/// Starts a command that creates a token at a server with this request id.
fn create(cluster: &LoopbackCluster, at: usize, name: &str, id: RequestId) -> Child {
    cluster.spawn_cli(0, &words(&create_token(name, id, &cluster.api(at))))
}

/// The event of a receipt.
fn event(output: &Cli) -> u64 {
    let receipt = output.json().expect("a receipt");
    assert_eq!((output.code, receipt["outcome"].as_str()), (0, Some("executed")), "{output:?}");
    receipt["event"].as_u64().expect("an event")
}

#[test]
fn fm_o3_every_server_reports_request_outcome_from_log() {
    let mut cluster = LoopbackCluster::of(3);
    let url = cluster.api(1);
    let executed = new_request_id();
    let refused = new_request_id();
    let voided = new_request_id();
    let not_seen = new_request_id();
    let expired = RequestId::from_parts(holdfast_types::Timestamp::from_ms(5), 1);
    event(&wait_output(create(&cluster, 1, "ci", executed)));
    shop::apply(&cluster);
    let id = refused.to_string();
    let scale = ["scale", "unknown=3", "--app", "shop", "--request-id", &id, "--server", &url];
    assert_eq!(cluster.cli(0, &scale).code, 4, "refused by a rule");
    assert_eq!(cluster.cli(0, &["requests", "void", &voided.to_string(), "--server", &url]).code, 0);
    let all = [
        (executed, RequestVerdict::Executed, true),
        (refused, RequestVerdict::Refused, true),
        (voided, RequestVerdict::Voided, true),
        (expired, RequestVerdict::Expired, true),
        (not_seen, RequestVerdict::NotSeen, false),
    ];
    let reports_all = |cluster: &LoopbackCluster, at: usize| {
        all.iter().all(|(id, verdict, is_final)| {
            let line = ["requests", "show", &id.to_string(), "--json", "--server", &cluster.api(at)];
            let shown = cluster.cli(0, &line);
            let Ok(state) = shown.json() else { return false };
            let verdict = serde_json::to_value(verdict).expect("a word");
            let exit = if *is_final { 0 } else { 7 };
            state["state"] == verdict && state["final"] == *is_final && shown.code == exit
        })
    };
    let everywhere = |cluster: &LoopbackCluster, servers: &[usize]| {
        for at in servers {
            // A server that was down may have to catch up first.
            wait_until(&format!("five outcomes at {at}"), || reports_all(cluster, *at));
        }
    };
    everywhere(&cluster, &[0, 1, 2]);
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    everywhere(&cluster, &others);
    cluster.kill_all(&others);
    cluster.start_all(&[0, 1, 2]);
    cluster.leader();
    everywhere(&cluster, &[0, 1, 2]);
}

#[test]
fn fm_o5_duplicate_request_runs_once_with_same_outcome() {
    let mut cluster = LoopbackCluster::of(3);
    let id = new_request_id();
    // At all members at once, twice each.
    let begun: Vec<_> = (0..6).map(|at| create(&cluster, at % 3, "ci", id)).collect();
    let outputs: Vec<Cli> = begun.into_iter().map(wait_output).collect();
    let events: Vec<u64> = outputs.iter().map(event).collect();
    assert!(events.iter().all(|event| *event == events[0]), "{outputs:?}");
    let secrets = outputs.iter().filter(|output| output.stdout.contains("\"secret\":\"hf_")).count();
    assert_eq!(secrets, 1, "one of them was the first: {outputs:?}");
    let leader = cluster.leader();
    assert_eq!(cluster.effects(leader, id), ["token.created"]);
    // After the leader died and came back, and after all of them did.
    cluster.kill(leader);
    let next = cluster.leader();
    assert_eq!(event(&wait_output(create(&cluster, next, "ci", id))), events[0]);
    cluster.start_and_wait(leader);
    cluster.kill_all(&[0, 1, 2]);
    cluster.start_all(&[0, 1, 2]);
    let leader = cluster.leader();
    for at in 0..3 {
        assert_eq!(event(&wait_output(create(&cluster, at, "ci", id))), events[0], "at {at}");
    }
    // The same id with a different body is refused by every member.
    for at in 0..3 {
        let other = wait_output(create(&cluster, at, "other", id));
        assert_eq!(other.code, 5, "{other:?}");
        assert!(other.stderr.contains("request_id_reused"), "{other:?}");
    }
    assert_eq!(cluster.effects(leader, id), ["token.created"]);
    assert_eq!(cluster.verdict(leader, id), RequestVerdict::Executed);
    // Even without a quorum, a duplicate returns the original outcome.
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.kill(at));
    let output = wait_output(create(&cluster, leader, "ci", id));
    assert_eq!(event(&output), events[0], "the original outcome is returned: {output:?}");
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.start_and_wait(at));
    let leader = cluster.leader();
    // Two different requests with one id, at two members at once: one runs, the other is refused.
    let id = new_request_id();
    let outputs = [create(&cluster, 0, "red", id), create(&cluster, 1, "blue", id)].map(wait_output);
    let mut codes: Vec<i32> = outputs.iter().map(|output| output.code).collect();
    codes.sort_unstable();
    assert_eq!(codes, [0, 5], "{outputs:?}");
    assert_eq!(cluster.effects(leader, id), ["token.created"]);
}
