//! Requests that come twice, and requests that are lost.

use crate::operators::{
    dropped_connections,
    loopback_cluster::{LoopbackCluster, TIMEOUT, new_request_id, to_cli},
};
use holdfast_api::RequestVerdict;
use holdfast_testkit::{Cli, wait_for};
use holdfast_types::RequestId;

fn create(name: &str, id: RequestId, url: &str) -> Vec<String> {
    ["tokens", "create", name, "--role", "viewer", "--json", "--request-id", &id.to_string(), "--server", url]
        .iter()
        .map(ToString::to_string)
        .collect()
}

fn words(line: &[String]) -> Vec<&str> {
    line.iter().map(String::as_str).collect()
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
    let url = cluster.url(1);
    let (executed, refused, voided, not_seen) =
        (new_request_id(), new_request_id(), new_request_id(), new_request_id());
    let expired = RequestId::from_parts(holdfast_types::Timestamp::from_ms(5), 1);
    event(&cluster.cli(&words(&create("ci", executed, &url))));
    dropped_connections::apply(&cluster, &dropped_connections::image(cluster.dir()), "64Mi");
    let id = refused.to_string();
    let scale = ["scale", "nobody=3", "--app", "shop", "--request-id", &id, "--server", &url];
    assert_eq!(cluster.cli(&scale).code, 4, "refused by a rule");
    assert_eq!(cluster.cli(&["requests", "void", &voided.to_string(), "--server", &url]).code, 0);
    let all = [
        (executed, RequestVerdict::Executed, true),
        (refused, RequestVerdict::Refused, true),
        (voided, RequestVerdict::Voided, true),
        (expired, RequestVerdict::Expired, true),
        (not_seen, RequestVerdict::NotSeen, false),
    ];
    let told = |cluster: &LoopbackCluster, at: usize| {
        all.iter().all(|(id, verdict, is_final)| {
            let line = ["requests", "show", &id.to_string(), "--json", "--server", &cluster.url(at)];
            let shown = cluster.cli(&line);
            let Ok(state) = shown.json() else { return false };
            let verdict = serde_json::to_value(verdict).expect("a word");
            let exit = if *is_final { 0 } else { 7 };
            state["state"] == verdict && state["final"] == *is_final && shown.code == exit
        })
    };
    let everywhere = |cluster: &LoopbackCluster, servers: &[usize]| {
        for at in servers {
            // One that was not there may have to catch up; it never says anything else for certain.
            wait_for("five answers", TIMEOUT, || told(cluster, *at).then_some(()))
                .unwrap_or_else(|error| panic!("{error}: at {at}"));
        }
    };
    everywhere(&cluster, &[0, 1, 2]);
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    everywhere(&cluster, &others);
    others.iter().for_each(|at| cluster.kill(*at));
    (0..3).for_each(|at| cluster.launch(at));
    cluster.leader();
    everywhere(&cluster, &[0, 1, 2]);
}

#[test]
fn fm_o5_duplicate_request_runs_once_with_same_outcome() {
    let mut cluster = LoopbackCluster::of(3);
    let id = new_request_id();
    // At all members at once, twice each.
    let begun: Vec<_> =
        (0..6).map(|at| cluster.spawn_cli(&words(&create("ci", id, &cluster.url(at % 3))), None)).collect();
    let outputs: Vec<Cli> =
        begun.into_iter().map(|child| to_cli(&child.wait_with_output().expect("it ends"))).collect();
    let events: Vec<u64> = outputs.iter().map(event).collect();
    assert!(events.iter().all(|event| *event == events[0]), "{outputs:?}");
    let secrets = outputs.iter().filter(|outputs| outputs.stdout.contains("\"secret\":\"hf_")).count();
    assert_eq!(secrets, 1, "one of them was the first: {outputs:?}");
    let leader = cluster.leader();
    assert_eq!(cluster.effects(leader, id), ["token.created"]);
    // After the leader died and came back, and after all of them did.
    cluster.kill(leader);
    let next = cluster.leader();
    assert_eq!(event(&cluster.cli(&words(&create("ci", id, &cluster.url(next))))), events[0]);
    cluster.start(leader);
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.launch(at));
    let leader = cluster.leader();
    for at in 0..3 {
        assert_eq!(event(&cluster.cli(&words(&create("ci", id, &cluster.url(at))))), events[0], "at {at}");
    }
    // Another body is another intent, and is refused at each of them.
    for at in 0..3 {
        let other = cluster.cli(&words(&create("other", id, &cluster.url(at))));
        assert_eq!(other.code, 5, "{other:?}");
        assert!(other.stderr.contains("request_id_reused"), "{other:?}");
    }
    assert_eq!(cluster.effects(leader, id), ["token.created"]);
    assert_eq!(cluster.verdict(leader, id), RequestVerdict::Executed);
    // A member that finds no leader has no less: the copy is not done, and the request was.
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.kill(at));
    let outputs = cluster.cli(&words(&create("ci", id, &cluster.url(leader))));
    assert_eq!(event(&outputs), events[0], "the one that led answers, or looks it up: {outputs:?}");
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.start(at));
    let leader = cluster.leader();
    // Two intents at once under one id, at two members: one runs, the other is refused.
    let id = new_request_id();
    let begun: Vec<_> = ["red", "blue"]
        .iter()
        .enumerate()
        .map(|(at, name)| cluster.spawn_cli(&words(&create(name, id, &cluster.url(at))), None))
        .collect();
    let outputs: Vec<Cli> =
        begun.into_iter().map(|child| to_cli(&child.wait_with_output().expect("it ends"))).collect();
    let mut codes: Vec<i32> = outputs.iter().map(|outputs| outputs.code).collect();
    codes.sort_unstable();
    assert_eq!(codes, [0, 5], "{outputs:?}");
    assert_eq!(cluster.effects(leader, id), ["token.created"]);
}
