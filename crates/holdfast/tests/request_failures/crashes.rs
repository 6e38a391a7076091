//! The failure model's rows for an ordinary write and a guarded action, with one server and with three.

use crate::loopback::{LoopbackCluster, shop};
use crate::request_failures::{create_token, words};
use holdfast_api::RequestVerdict;
use holdfast_os::Failpoint::{self, *};
use holdfast_testkit::Cli;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{wait_output, wait_until};
use holdfast_types::RequestId;

/// The outcome that the log must show for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Truth {
    Executed,
    NotExecuted,
}

/// The failpoints of an ordinary write, and the outcome of a server crash at each.
const WRITE: [(Failpoint, Truth); 4] = [
    (WriteReceived, Truth::NotExecuted),
    (WriteDecided, Truth::NotExecuted),
    (WriteDurable, Truth::Executed),
    (WriteAnswered, Truth::Executed),
];

/// The same for a guarded action, from its confirmation on.
const ACT: [(Failpoint, Truth); 6] = [
    (ActJudged, Truth::NotExecuted),
    (ActConfirmed, Truth::NotExecuted),
    (WriteReceived, Truth::NotExecuted),
    (WriteDecided, Truth::NotExecuted),
    (WriteDurable, Truth::Executed),
    (ActDone, Truth::Executed),
];

/// The command line that removes a member with this request id.
fn remove(member: &str, id: RequestId, servers: &str) -> String {
    format!("cluster remove {member} --reason sold --json --request-id {id} --server {servers}")
}

/// Like [`remove`], with the confirmation token.
fn confirm_removal(member: &str, id: RequestId, servers: &str, token: &str) -> String {
    format!("{} --confirm {token}", remove(member, id, servers))
}

/// Runs a command with `--explain` and returns its confirmation token.
fn explained(cluster: &LoopbackCluster, line: &str) -> String {
    let explanation = cluster.run_json(0, &words(&format!("{line} --explain")));
    explanation["token"].as_str().expect("a token").to_owned()
}

/// Runs a command during which the only server dies at the failpoint and is started again.
fn run_with_crash(cluster: &mut LoopbackCluster, line: &str, failpoint: Failpoint) -> Cli {
    cluster.arm(0, failpoint, 1);
    let child = cluster.spawn_cli(0, &words(line));
    cluster.wait_killed(0, failpoint);
    cluster.start_and_wait(0);
    wait_output(child)
}

/// Runs a command during which the leader dies at the failpoint. Returns the next leader too.
fn run_with_failover(
    cluster: &mut LoopbackCluster,
    leader: usize,
    line: &str,
    failpoint: Failpoint,
) -> (Cli, usize) {
    cluster.arm(leader, failpoint, 1);
    let child = cluster.spawn_cli(0, &words(line));
    cluster.wait_killed(leader, failpoint);
    let next = cluster.leader();
    (wait_output(child), next)
}

/// The outcome in the CLI's `--json` output, from the receipt or the error.
fn outcome(output: &Cli) -> String {
    let text = if output.code == 0 { &output.stdout } else { &output.stderr };
    let value: serde_json::Value =
        serde_json::from_str(text.trim()).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    value["outcome"].as_str().unwrap_or_else(|| panic!("no outcome: {output:?}")).to_owned()
}

/// Asserts that the reported outcome is correct or unknown, and that the hinted commands settle it.
fn assert_outcome(cluster: &LoopbackCluster, at: usize, output: &Cli, id: RequestId, truth: Truth) {
    match (output.code, truth) {
        (0, Truth::Executed) => assert_eq!(outcome(output), "executed"),
        (7, _) => {
            assert_eq!(outcome(output), "unknown", "{output:?}");
            for verb in ["show", "void"] {
                assert!(output.stderr.contains(&format!("holdfast requests {verb} {id}")), "{output:?}");
            }
        }
        _ => panic!("{truth:?}, but it reported {output:?}"),
    }
    let shown = cluster.cli(at, &["requests", "show", &id.to_string()]);
    match truth {
        Truth::Executed => {
            assert_eq!(shown.code, 0, "{shown:?}");
            assert_eq!(cluster.verdict(at, id), RequestVerdict::Executed);
            assert!(!cluster.void(at, id), "what ran is not voided");
            assert_eq!(cluster.effects(at, id).len(), 1, "exactly one effect");
        }
        Truth::NotExecuted => {
            assert_eq!((shown.code, cluster.state(at, id).is_final), (7, false), "{shown:?}");
            assert!(cluster.void(at, id), "an unseen request can be voided");
            assert_eq!(cluster.effects(at, id), Vec::<String>::new());
        }
    }
}

/// Asserts that membership matches the outcome. The leader completes a removal asynchronously.
fn assert_membership(cluster: &LoopbackCluster, at: usize, member: &str, truth: Truth) {
    match truth {
        Truth::NotExecuted => assert!(cluster.has_member(at, member)),
        Truth::Executed => wait_until("a member to be gone", || !cluster.has_member(at, member)),
    }
}

/// The lines of a server's audit journal that contain `part`.
fn journal(cluster: &LoopbackCluster, at: usize, part: &str) -> Vec<String> {
    let dir = std::fs::read_dir(cluster.data(at).join("audit")).expect("a journal");
    let files = dir.filter_map(|entry| std::fs::read(entry.ok()?.path()).ok());
    let text: String = files.map(|bytes| String::from_utf8_lossy(&bytes).into_owned() + "\n").collect();
    text.lines().filter(|line| line.contains(part)).map(str::to_owned).collect()
}

fn confirmed(cluster: &LoopbackCluster, at: usize, id: RequestId) -> bool {
    journal(cluster, at, &id.to_string()).iter().any(|line| line.contains(r#""confirmed""#))
}

/// A single server, and an offline member `ghost` to remove.
fn cluster_with_ghost() -> LoopbackCluster {
    let cluster = LoopbackCluster::of(1);
    cluster.add_offline_member("ghost");
    cluster
}

#[test]
fn fm_o1_client_death_before_send_has_no_effect() {
    let cluster = cluster_with_ghost();
    let proxy = cluster.proxy();
    let write = new_request_id();
    let act = new_request_id();
    let create = create_token("ci", write, &proxy.url);
    let token = explained(&cluster, &remove("ghost", act, &cluster.api(0)));
    let remove = confirm_removal("ghost", act, &proxy.url, &token);
    let before = cluster.events_by_request(0);
    cluster.run_until_killed(&words(&create), CallBegun);
    cluster.run_until_killed(&words(&remove), CallBegun);
    assert_eq!(proxy.requests(), Vec::<String>::new(), "nothing was sent");
    assert_eq!(cluster.events_by_request(0), before, "no record of anything");
    assert!(cluster.has_member(0, "ghost") && journal(&cluster, 0, &act.to_string()).is_empty());
    for id in [write, act] {
        let shown = cluster.cli(0, &["requests", "show", &id.to_string()]);
        assert_eq!(shown.code, 7, "not seen so far: {shown:?}");
    }
    // The user runs the same command again.
    for line in [&create, &remove] {
        cluster.run(0, &words(line));
    }
    assert_eq!(proxy.writes().len(), 2, "{:?}", proxy.requests());
    assert_membership(&cluster, 0, "ghost", Truth::Executed);
    for id in [write, act] {
        assert_eq!(cluster.effects(0, id).len(), 1);
    }
}

#[test]
fn fm_o2_unconfirmed_action_is_discarded_on_crash() {
    let mut cluster = cluster_with_ghost();
    let before = cluster.events_by_request(0);
    let proxy = cluster.proxy();
    // The client dies after receiving the explanation.
    let id = new_request_id();
    cluster.run_until_killed(&words(&remove("ghost", id, &proxy.url)), CallExplained);
    assert_eq!(proxy.requests(), ["POST /v1/cluster/remove?explain HTTP/1.1"]);
    // The server dies just before it returns the token.
    cluster.arm(0, ActExplained, 1);
    let lost = cluster.cli(0, &words(&remove("ghost", id, &proxy.url)));
    cluster.wait_killed(0, ActExplained);
    assert_eq!((lost.code, outcome(&lost).as_str()), (6, "not_executed"), "{lost:?}");
    cluster.start_and_wait(0);
    // A server restart invalidates the token.
    let token = explained(&cluster, &remove("ghost", id, &proxy.url));
    cluster.restart_and_wait(0);
    let confirm = confirm_removal("ghost", id, &proxy.url, &token);
    let refused = cluster.cli(0, &words(&confirm));
    assert_eq!((refused.code, outcome(&refused).as_str()), (5, "not_executed"), "{refused:?}");
    assert!(refused.stderr.contains("confirmation_invalid"), "{refused:?}");
    // The server dies after consuming the token but before recording that; the token stays invalid.
    let token = explained(&cluster, &remove("ghost", id, &proxy.url));
    let confirm = confirm_removal("ghost", id, &proxy.url, &token);
    let output = run_with_crash(&mut cluster, &confirm, ActJudged);
    assert_eq!((output.code, outcome(&output).as_str()), (7, "unknown"), "{output:?}");
    assert_eq!(cluster.cli(0, &words(&confirm)).code, 5, "the token died with the server");
    assert!(!confirmed(&cluster, 0, id), "no confirmation is recorded");
    assert_eq!(cluster.events_by_request(0), before, "nothing was done");
    assert!(cluster.has_member(0, "ghost") && cluster.void(0, id));
}

#[test]
fn fm_o3_log_records_outcome_of_confirmed_action() {
    let mut cluster = LoopbackCluster::of(1);
    for (round, (boundary, truth)) in ACT.into_iter().enumerate() {
        let name = format!("ghost-{round}");
        let id = new_request_id();
        cluster.add_offline_member(&name);
        let proxy = cluster.proxy();
        let token = explained(&cluster, &remove(&name, id, &cluster.api(0)));
        let line = confirm_removal(&name, id, &proxy.url, &token);
        let output = run_with_crash(&mut cluster, &line, boundary);
        eprintln!("server killed at {}: {truth:?}, exit code {}", boundary.name(), output.code);
        assert_eq!(proxy.writes().len(), 1, "sent once: {:?}", proxy.requests());
        assert_outcome(&cluster, 0, &output, id, truth);
        assert_membership(&cluster, 0, &name, truth);
        assert_eq!(confirmed(&cluster, 0, id), boundary != ActJudged, "recorded before it runs");
    }
}

#[test]
fn fm_o3_request_completes_when_waiting_client_dies() {
    let cluster = cluster_with_ghost();
    let proxy = cluster.proxy();
    let write = new_request_id();
    let act = new_request_id();
    let token = explained(&cluster, &remove("ghost", act, &cluster.api(0)));
    let lines = [
        (write, create_token("ci", write, &proxy.url)),
        (act, confirm_removal("ghost", act, &proxy.url, &token)),
    ];
    for (id, line) in &lines {
        // The server is paused before it responds; the client is gone when it resumes.
        cluster.arm_to_stop(0, WriteDurable);
        let mut child = cluster.spawn_cli(0, &words(line));
        cluster.wait_stopped(0);
        child.kill().expect("SIGKILL");
        child.wait().expect("reaped");
        cluster.signal(0, libc::SIGCONT);
        wait_until("a verdict", || cluster.state(0, *id).is_final);
        assert_eq!(cluster.verdict(0, *id), RequestVerdict::Executed);
        assert_eq!(cluster.effects(0, *id).len(), 1);
    }
    assert_eq!(proxy.writes().len(), 2);
    assert_membership(&cluster, 0, "ghost", Truth::Executed);
    // The client dies after receiving the response but before printing it.
    let id = new_request_id();
    cluster.run_until_killed(&words(&create_token("ci", id, &proxy.url)), CallAnswered);
    assert_eq!(cluster.verdict(0, id), RequestVerdict::Executed);
    // Repeating the command has no effect and returns the original outcome.
    let again = cluster.run(0, &words(&create_token("ci", id, &proxy.url)));
    assert!(again.stdout.contains("executed before"), "{again:?}");
    assert_eq!(cluster.effects(0, id).len(), 1);
}

#[test]
fn fm_o3_other_server_reports_outcome_after_leader_death() {
    let mut cluster = LoopbackCluster::of(3);
    cluster.add_offline_member("ghost-0");
    cluster.add_offline_member("ghost-1");
    for (name, boundary, truth) in
        [("ghost-0", ActConfirmed, Truth::NotExecuted), ("ghost-1", WriteDurable, Truth::Executed)]
    {
        let id = new_request_id();
        let leader = cluster.leader();
        let token = explained(&cluster, &remove(name, id, &cluster.api(leader)));
        let line = confirm_removal(name, id, &cluster.urls(leader), &token);
        let (output, next) = run_with_failover(&mut cluster, leader, &line, boundary);
        let code = if truth == Truth::Executed { 0 } else { 7 };
        assert_eq!(output.code, code, "leader killed at {}: {output:?}", boundary.name());
        assert_outcome(&cluster, next, &output, id, truth);
        cluster.start_and_wait(leader);
        wait_until("the verdict on the restarted server", || cluster.state(leader, id).is_final);
        assert_membership(&cluster, next, name, truth);
    }
}

#[test]
fn fm_o4_server_crash_around_dispatch_is_atomic() {
    let mut cluster = LoopbackCluster::of(1);
    let mut done = Vec::new();
    for (boundary, truth) in WRITE {
        let id = new_request_id();
        let proxy = cluster.proxy();
        let output = run_with_crash(&mut cluster, &create_token("ci", id, &proxy.url), boundary);
        eprintln!("killed at {}: {truth:?}, exit code {}", boundary.name(), output.code);
        assert_eq!(proxy.writes().len(), 1, "sent once: {:?}", proxy.requests());
        assert_outcome(&cluster, 0, &output, id, truth);
        done.push((id, truth));
    }
    // Restarts never replay a request.
    let before = cluster.events_by_request(0);
    cluster.restart_and_wait(0);
    cluster.restart_and_wait(0);
    assert_eq!(cluster.events_by_request(0), before);
    for (id, truth) in done {
        assert_eq!(cluster.effects(0, id).len(), usize::from(truth == Truth::Executed));
    }
}

#[test]
fn fm_o4_peer_reports_outcome_of_leader_crash_at_dispatch() {
    let mut cluster = LoopbackCluster::of(3);
    for (boundary, truth) in WRITE {
        let id = new_request_id();
        let leader = cluster.leader();
        let line = create_token("ci", id, &cluster.urls(leader));
        let (output, next) = run_with_failover(&mut cluster, leader, &line, boundary);
        let code = if truth == Truth::Executed { 0 } else { 7 };
        assert_eq!(output.code, code, "leader killed at {}: {output:?}", boundary.name());
        assert_outcome(&cluster, next, &output, id, truth);
        cluster.start_and_wait(leader);
        wait_until("the same verdict everywhere", || {
            let states: Vec<_> = (0..3).map(|at| cluster.state(at, id)).collect();
            states[0] == states[1] && states[1] == states[2] && states[0].is_final
        });
    }
}

#[test]
fn fm_o6_refusal_is_verbatim_and_unlogged_outcome_unknown() {
    let mut cluster = LoopbackCluster::of(3);
    let leader = cluster.leader();
    // A refusal: the CLI prints the server's reason verbatim, and the log has the same text.
    let id = new_request_id();
    shop::apply(&cluster);
    let url = cluster.api(leader);
    let line = format!("scale nosuch=3 --app shop --json --request-id {id} --server {url}");
    let refused = cluster.cli(0, &words(&line));
    assert_eq!((refused.code, outcome(&refused).as_str()), (4, "not_executed"), "{refused:?}");
    let state = cluster.state(leader, id);
    assert_eq!((state.state, state.is_final), (RequestVerdict::Refused, true), "{state:?}");
    let reason = state.reason.expect("why");
    let problem: serde_json::Value = serde_json::from_str(refused.stderr.trim()).expect("a problem");
    assert_eq!(problem["detail"], reason);
    let shown = cluster.cli(0, &["requests", "show", &id.to_string(), "--server", &url]);
    assert!(shown.code == 0 && shown.stdout.contains(&reason), "{shown:?}");

    // Without a quorum the write cannot commit, and must not be reported as executed.
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    cluster.kill_all(&others);
    let id = new_request_id();
    let output = cluster.cli(0, &[words(&create_token("ci", id, &url)), vec!["--timeout", "3s"]].concat());
    assert!([6, 7].contains(&output.code), "{output:?}");
    let lost = output.code == 7;
    assert_eq!(outcome(&output), if lost { "unknown" } else { "not_executed" });
    others.iter().for_each(|at| cluster.start_and_wait(*at));
    let next = cluster.leader();
    if lost {
        // With the quorum back, voiding settles the outcome either way.
        let _was_open = cluster.void(next, id);
    }
    let ran = cluster.state(next, id).state == RequestVerdict::Executed;
    assert!(!ran || lost, "{output:?}");
    assert_eq!(cluster.effects(next, id).len(), usize::from(ran));
}

#[test]
fn fm_o7_invalid_and_abandoned_requests_have_no_effect() {
    let cluster = cluster_with_ghost();
    let before = cluster.events_by_request(0);
    let proxy = cluster.proxy();
    // Invalid input is rejected locally and never sent.
    let manifest = cluster.dir().join("holdfast.toml");
    std::fs::write(&manifest, "schema = 1\napp = \"shop\"\n[procesess.web]\nmemory = \"64Mi\"\n")
        .expect("written");
    for line in
        [&["apply", "--yes"][..], &["tokens", "create", "CI!", "--role", "viewer"], &["scale", "web=many"]]
    {
        let output = cluster.cli(0, &[line, &["--json", "--server", &proxy.url]].concat());
        assert_eq!((output.code, outcome(&output).as_str()), (2, "not_executed"), "{line:?}: {output:?}");
    }
    assert_eq!(proxy.requests(), Vec::<String>::new());
    // Input that only the server can check is refused with the reason, never corrected.
    for (line, code) in [
        (&["scale", "web=3", "--app", "nosuch"][..], 4),
        (&["cluster", "remove", "nosuch", "--reason", "sold"], 4),
        (&["nodes", "drain", "nosuch"], 4),
    ] {
        let output = cluster.cli(0, &[line, &["--json", "--server", &proxy.url]].concat());
        assert_eq!((output.code, outcome(&output).as_str()), (code, "not_executed"), "{line:?}: {output:?}");
        assert!(output.stderr.contains("nosuch"), "{output:?}");
    }
    let refused = cluster.events_by_request(0);
    let new = refused.iter().filter(|(id, _)| !before.contains_key(id));
    assert!(
        new.clone().all(|(_, kinds)| kinds.len() == 1),
        "nothing but verdicts: {:?}",
        new.collect::<Vec<_>>()
    );
    // An action that is explained but never confirmed has no effect.
    let id = new_request_id();
    let left = cluster.cli(0, &words(&remove("ghost", id, &proxy.url)));
    assert_eq!(left.code, 5, "{left:?}");
    assert!(cluster.has_member(0, "ghost"));
    assert_eq!(cluster.events_by_request(0), refused);
    assert!(!cluster.state(0, id).is_final, "not seen so far");
}
