//! The rows, one by one: an ordinary write and a guarded act, with one server and with three.

use crate::operators::{
    dropped_connections,
    loopback_cluster::{LoopbackCluster, TIMEOUT, new_request_id, to_cli},
    proxy::{Cut, Proxy},
};
use holdfast_api::RequestVerdict;
use holdfast_rt::Failpoint::{self, *};
use holdfast_testkit::{Cli, wait_for};
use holdfast_types::RequestId;
use std::process::Child;

/// What the log must say of a request afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Truth {
    Executed,
    NotExecuted,
}

/// An ordinary write: where a server dies in it, and what that leaves.
const WRITE: [(Failpoint, Truth); 4] = [
    (WriteReceived, Truth::NotExecuted),
    (WriteDecided, Truth::NotExecuted),
    (WriteDurable, Truth::Executed),
    (WriteAnswered, Truth::Executed),
];

/// The same for a guarded act, from its confirmation on.
const ACT: [(Failpoint, Truth); 6] = [
    (ActJudged, Truth::NotExecuted),
    (ActConfirmed, Truth::NotExecuted),
    (WriteReceived, Truth::NotExecuted),
    (WriteDecided, Truth::NotExecuted),
    (WriteDurable, Truth::Executed),
    (ActDone, Truth::Executed),
];

/// The command line that makes a token, as this request.
fn create(id: RequestId, servers: &str) -> Vec<String> {
    let words = ["tokens", "create", "ci", "--role", "viewer", "--json", "--request-id"];
    let mut words: Vec<String> = words.iter().map(ToString::to_string).collect();
    words.extend([id.to_string(), "--server".to_owned(), servers.to_owned()]);
    words
}

/// The command line that removes a member, as this request, with more words.
fn remove(member: &str, id: RequestId, servers: &str, more: &[&str]) -> Vec<String> {
    let words = ["cluster", "remove", member, "--reason", "sold", "--json", "--request-id"];
    let mut words: Vec<String> = words.iter().map(ToString::to_string).collect();
    words.extend([id.to_string(), "--server".to_owned(), servers.to_owned()]);
    words.extend(more.iter().map(ToString::to_string));
    words
}

fn words(line: &[String]) -> Vec<&str> {
    line.iter().map(String::as_str).collect()
}

/// Has an act explained and gives its token.
fn explained(cluster: &LoopbackCluster, line: &[String]) -> String {
    let explained = cluster.cli(&[words(line), vec!["--explain"]].concat());
    let explained = explained.executed().expect("an explanation").json().expect("JSON");
    explained["token"].as_str().expect("a token").to_owned()
}

fn end(child: Child) -> Cli {
    to_cli(&child.wait_with_output().expect("the program ends"))
}

/// The outcome that the command line told with `--json`, of its receipt or of its problem.
fn outcome(output: &Cli) -> String {
    let text = if output.code == 0 { &output.stdout } else { &output.stderr };
    let value: serde_json::Value =
        serde_json::from_str(text.trim()).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    value["outcome"].as_str().unwrap_or_else(|| panic!("no outcome: {output:?}")).to_owned()
}

/// What the command line told is the truth, and with what it named the truth is certain at this server.
fn agrees(cluster: &LoopbackCluster, at: usize, (output, id): (&Cli, RequestId), truth: Truth) {
    match (output.code, truth) {
        (0, Truth::Executed) => assert_eq!(outcome(output), "executed"),
        (7, _) => {
            assert_eq!(outcome(output), "unknown", "{output:?}");
            for verb in ["show", "void"] {
                assert!(output.stderr.contains(&format!("holdfast requests {verb} {id}")), "{output:?}");
            }
        }
        _ => panic!("{truth:?}, and it was told {output:?}"),
    }
    let url = cluster.url(at);
    let show = ["requests", "show", &id.to_string(), "--server", &url];
    let shown = cluster.cli(&show);
    match truth {
        Truth::Executed => {
            assert_eq!(shown.code, 0, "{shown:?}");
            assert_eq!(cluster.verdict(at, id), RequestVerdict::Executed);
            assert!(!cluster.void(at, id), "what ran is not voided");
            assert_eq!(cluster.effects(at, id).len(), 1, "once, and wholly");
        }
        Truth::NotExecuted => {
            assert_eq!((shown.code, cluster.state(at, id).is_final), (7, false), "{shown:?}");
            assert!(cluster.void(at, id), "it may never run any more");
            assert_eq!(cluster.effects(at, id), Vec::<String>::new());
        }
    }
}

/// The members are as the truth has it: one that is removed goes as soon as a leader sees to it.
fn shows(cluster: &LoopbackCluster, at: usize, member: &str, truth: Truth) {
    match truth {
        Truth::NotExecuted => assert!(cluster.has_member(at, member)),
        Truth::Executed => {
            wait_for("a member to be gone", TIMEOUT, || (!cluster.has_member(at, member)).then_some(()))
                .expect("it was removed");
        }
    }
}

/// Lines of a server's journal that hold this.
fn journal(cluster: &LoopbackCluster, at: usize, text: &str) -> Vec<String> {
    let dir = std::fs::read_dir(cluster.data(at).join("audit")).expect("a journal");
    let files = dir.filter_map(|entry| std::fs::read(entry.ok()?.path()).ok());
    let lines: Vec<String> = files
        .flat_map(|bytes| String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect::<Vec<_>>())
        .collect();
    lines.into_iter().filter(|line| line.contains(text)).collect()
}

fn confirmed(cluster: &LoopbackCluster, at: usize, id: RequestId) -> bool {
    journal(cluster, at, &id.to_string()).iter().any(|line| line.contains(r#""confirmed""#))
}

impl LoopbackCluster {
    /// A proxy before a server.
    pub fn proxy(&self, at: usize, cut: Cut) -> Proxy {
        let to = self.address(at).parse().expect("an address");
        self.block(async { Proxy::start(to, cut).await })
    }
}

#[test]
fn fm_o1_client_death_before_send_has_no_effect() {
    let cluster = LoopbackCluster::of(1);
    cluster.add_offline_member("ghost");
    let proxy = cluster.proxy(0, Cut::NONE);
    let (write, act) = (new_request_id(), new_request_id());
    let create = create(write, &proxy.url);
    let token = explained(&cluster, &remove("ghost", act, &cluster.url(0), &[]));
    let remove = remove("ghost", act, &proxy.url, &["--confirm", &token]);
    let before = cluster.events_by_request(0);
    cluster.run_until_killed(&words(&create), CallBegun);
    cluster.run_until_killed(&words(&remove), CallBegun);
    assert_eq!(proxy.heard(), Vec::<String>::new(), "nothing was sent");
    assert_eq!(cluster.events_by_request(0), before, "no record of anything");
    assert!(cluster.has_member(0, "ghost") && journal(&cluster, 0, &act.to_string()).is_empty());
    for id in [write, act] {
        let shown = cluster.cli(&["requests", "show", &id.to_string(), "--server", &cluster.url(0)]);
        assert_eq!(shown.code, 7, "not seen so far: {shown:?}");
    }
    // The user runs the same command again.
    for line in [&create, &remove] {
        cluster.cli(&words(line)).executed().expect("done now");
    }
    assert_eq!(proxy.writes().len(), 2, "{:?}", proxy.heard());
    shows(&cluster, 0, "ghost", Truth::Executed);
    for id in [write, act] {
        assert_eq!(cluster.effects(0, id).len(), 1);
    }
}

#[test]
fn fm_o2_unconfirmed_action_is_discarded_on_crash() {
    let mut cluster = LoopbackCluster::of(1);
    cluster.add_offline_member("ghost");
    let before = cluster.events_by_request(0);
    let proxy = cluster.proxy(0, Cut::NONE);
    // The client dies with the explanation in its hands.
    let id = new_request_id();
    cluster.run_until_killed(&words(&remove("ghost", id, &proxy.url, &[])), CallExplained);
    assert_eq!(proxy.heard(), ["POST /v1/cluster/remove?explain HTTP/1.1"]);
    // The server dies as it hands the token out.
    cluster.arm(0, ActExplained);
    let lost = cluster.cli(&words(&remove("ghost", id, &proxy.url, &[])));
    cluster.wait_killed(0);
    assert_eq!((lost.code, outcome(&lost).as_str()), (6, "not_executed"), "{lost:?}");
    cluster.start(0);
    // The confirmation dies with the server.
    let token = explained(&cluster, &remove("ghost", id, &proxy.url, &[]));
    cluster.restart(0);
    let confirm = remove("ghost", id, &proxy.url, &["--confirm", &token]);
    let refused = cluster.cli(&words(&confirm));
    assert_eq!((refused.code, outcome(&refused).as_str()), (5, "not_executed"), "{refused:?}");
    assert!(refused.stderr.contains("confirmation_invalid"), "{refused:?}");
    // It dies when the token is used up and nothing was written down: used up it stays.
    let token = explained(&cluster, &remove("ghost", id, &proxy.url, &[]));
    cluster.arm(0, ActJudged);
    let confirm = remove("ghost", id, &proxy.url, &["--confirm", &token]);
    let child = cluster.spawn_cli(&words(&confirm), None);
    cluster.wait_killed(0);
    cluster.start(0);
    let output = end(child);
    assert_eq!((output.code, outcome(&output).as_str()), (7, "unknown"), "{output:?}");
    assert_eq!(cluster.cli(&words(&confirm)).code, 5, "the token died with the server");
    assert!(!confirmed(&cluster, 0, id), "nothing says that it was confirmed");
    assert_eq!(cluster.events_by_request(0), before, "nothing was done");
    assert!(cluster.has_member(0, "ghost") && cluster.void(0, id));
}

#[test]
fn fm_o3_log_records_outcome_of_confirmed_action() {
    let mut cluster = LoopbackCluster::of(1);
    for (round, (boundary, truth)) in ACT.into_iter().enumerate() {
        let (name, id) = (format!("ghost-{round}"), new_request_id());
        cluster.add_offline_member(&name);
        let proxy = cluster.proxy(0, Cut::NONE);
        let token = explained(&cluster, &remove(&name, id, &cluster.url(0), &[]));
        cluster.arm(0, boundary);
        let line = remove(&name, id, &proxy.url, &["--confirm", &token]);
        let child = cluster.spawn_cli(&words(&line), None);
        cluster.wait_killed(0);
        cluster.start(0);
        let output = end(child);
        eprintln!("server killed at {}: {truth:?}, told {}", boundary.name(), output.code);
        assert_eq!(proxy.writes().len(), 1, "sent once: {:?}", proxy.heard());
        agrees(&cluster, 0, (&output, id), truth);
        shows(&cluster, 0, &name, truth);
        assert_eq!(confirmed(&cluster, 0, id), boundary != ActJudged, "written down before it is done");
    }
}

#[test]
fn fm_o3_request_completes_when_waiting_client_dies() {
    let cluster = LoopbackCluster::of(1);
    cluster.add_offline_member("ghost");
    let proxy = cluster.proxy(0, Cut::NONE);
    let (write, act) = (new_request_id(), new_request_id());
    let token = explained(&cluster, &remove("ghost", act, &cluster.url(0), &[]));
    let lines =
        [(write, create(write, &proxy.url)), (act, remove("ghost", act, &proxy.url, &["--confirm", &token]))];
    for (id, line) in &lines {
        // The server is paused before it responds; the client is gone when it resumes.
        cluster.arm_to_stop(0, WriteDurable);
        let mut child = cluster.spawn_cli(&words(line), None);
        cluster.wait_stopped(0);
        child.kill().expect("SIGKILL");
        child.wait().expect("reaped");
        cluster.resume(0);
        wait_for("a verdict", TIMEOUT, || cluster.state(0, *id).is_final.then_some(())).expect("it goes on");
        assert_eq!(cluster.verdict(0, *id), RequestVerdict::Executed);
        assert_eq!(cluster.effects(0, *id).len(), 1);
    }
    assert_eq!(proxy.writes().len(), 2);
    shows(&cluster, 0, "ghost", Truth::Executed);
    // The server dies before it responds, and the write is durable.
    let id = new_request_id();
    cluster.run_until_killed(&words(&create(id, &proxy.url)), CallAnswered);
    assert_eq!(cluster.verdict(0, id), RequestVerdict::Executed);
    // The same command again does nothing and gives the first one's outcome.
    let again = cluster.cli(&words(&create(id, &proxy.url))).executed().expect("the same outcome");
    assert!(again.stdout.contains("executed before"), "{again:?}");
    assert_eq!(cluster.effects(0, id).len(), 1);
}

#[test]
fn fm_o3_other_server_reports_outcome_after_leader_death() {
    let mut cluster = LoopbackCluster::of(3);
    for (round, (boundary, truth)) in
        [(ActConfirmed, Truth::NotExecuted), (WriteDurable, Truth::Executed)].into_iter().enumerate()
    {
        let (name, id) = (format!("ghost-{round}"), new_request_id());
        if round == 0 {
            cluster.add_offline_member("ghost-0");
            cluster.add_offline_member("ghost-1");
        }
        let leader = cluster.leader();
        let token = explained(&cluster, &remove(&name, id, &cluster.url(leader), &[]));
        cluster.arm(leader, boundary);
        let line = remove(&name, id, &cluster.urls(leader), &["--confirm", &token]);
        let child = cluster.spawn_cli(&words(&line), None);
        cluster.wait_killed(leader);
        let next = cluster.leader();
        let output = end(child);
        let code = if truth == Truth::Executed { 0 } else { 7 };
        assert_eq!(output.code, code, "leader killed at {}: {output:?}", boundary.name());
        agrees(&cluster, next, (&output, id), truth);
        cluster.start(leader);
        wait_for("the verdict where it is back", TIMEOUT, || {
            cluster.state(leader, id).is_final.then_some(())
        })
        .expect("it catches up");
        shows(&cluster, next, &name, truth);
    }
}

#[test]
fn fm_o4_server_crash_around_dispatch_is_atomic() {
    let mut cluster = LoopbackCluster::of(1);
    let mut done = Vec::new();
    for (boundary, truth) in WRITE {
        let (id, proxy) = (new_request_id(), cluster.proxy(0, Cut::NONE));
        cluster.arm(0, boundary);
        let child = cluster.spawn_cli(&words(&create(id, &proxy.url)), None);
        cluster.wait_killed(0);
        cluster.start(0);
        let output = end(child);
        eprintln!("killed at {}: {truth:?}, told {}", boundary.name(), output.code);
        assert_eq!(proxy.writes().len(), 1, "sent once: {:?}", proxy.heard());
        agrees(&cluster, 0, (&output, id), truth);
        done.push((id, truth));
    }
    // Never replayed: neither by a restart, nor by another.
    let before = cluster.events_by_request(0);
    cluster.restart(0);
    cluster.restart(0);
    assert_eq!(cluster.events_by_request(0), before);
    for (id, truth) in done {
        assert_eq!(cluster.effects(0, id).len(), usize::from(truth == Truth::Executed));
    }
}

#[test]
fn fm_o4_peer_reports_outcome_of_leader_crash_at_dispatch() {
    let mut cluster = LoopbackCluster::of(3);
    for (boundary, truth) in WRITE {
        let (id, leader) = (new_request_id(), cluster.leader());
        cluster.arm(leader, boundary);
        let child = cluster.spawn_cli(&words(&create(id, &cluster.urls(leader))), None);
        cluster.wait_killed(leader);
        let next = cluster.leader();
        let output = end(child);
        let code = if truth == Truth::Executed { 0 } else { 7 };
        assert_eq!(output.code, code, "leader killed at {}: {output:?}", boundary.name());
        agrees(&cluster, next, (&output, id), truth);
        cluster.start(leader);
        let found = wait_for("the same verdict everywhere", TIMEOUT, || {
            let states: Vec<_> = (0..3).map(|at| cluster.state(at, id)).collect();
            (states[0] == states[1] && states[1] == states[2] && states[0].is_final).then_some(())
        });
        found.unwrap_or_else(|error| panic!("{error}: {:?}", cluster.state(leader, id)));
    }
}

#[test]
fn fm_o6_refusal_is_verbatim_and_unlogged_outcome_unknown() {
    let mut cluster = LoopbackCluster::of(3);
    let leader = cluster.leader();
    // A rule says no: the words are those of the server, also of the log afterwards.
    let id = new_request_id();
    dropped_connections::apply(&cluster, &dropped_connections::image(cluster.dir()), "64Mi");
    let text = id.to_string();
    let line = ["scale", "nobody=3", "--app", "shop", "--json", "--request-id", &text, "--server"];
    let url = cluster.url(leader);
    let refused = cluster.cli(&[&line[..], &[url.as_str()]].concat());
    assert_eq!((refused.code, outcome(&refused).as_str()), (4, "not_executed"), "{refused:?}");
    let state = cluster.state(leader, id);
    assert_eq!((state.state, state.is_final), (RequestVerdict::Refused, true), "{state:?}");
    let reason = state.reason.expect("why");
    let problem: serde_json::Value = serde_json::from_str(refused.stderr.trim()).expect("a problem");
    assert_eq!(problem["detail"], reason);
    let shown = cluster.cli(&["requests", "show", &id.to_string(), "--server", &url]);
    assert!(shown.code == 0 && shown.stdout.contains(&reason), "{shown:?}");

    // The log fails: without a majority nothing is certain, and nothing is said.
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    others.iter().for_each(|at| cluster.kill(*at));
    let id = new_request_id();
    let output = cluster.cli(&[words(&create(id, &url)), vec!["--timeout", "3s"]].concat());
    assert!([6, 7].contains(&output.code), "{output:?}");
    let lost = output.code == 7;
    assert_eq!(outcome(&output), if lost { "unknown" } else { "not_executed" });
    others.iter().for_each(|at| cluster.start(*at));
    let next = cluster.leader();
    if lost {
        // It answers again: now it is certain, whichever way.
        let _was_open = cluster.void(next, id);
    }
    let ran = cluster.state(next, id).state == RequestVerdict::Executed;
    assert!(!ran || lost, "{output:?}");
    assert_eq!(cluster.effects(next, id).len(), usize::from(ran));
}

#[test]
fn fm_o7_invalid_and_abandoned_requests_have_no_effect() {
    let cluster = LoopbackCluster::of(1);
    cluster.add_offline_member("ghost");
    let before = cluster.events_by_request(0);
    let proxy = cluster.proxy(0, Cut::NONE);
    // What makes no sense is not sent, and nothing is made of it.
    let manifest = cluster.dir().join("holdfast.toml");
    std::fs::write(&manifest, "schema = 1\napp = \"shop\"\n[procesess.web]\nmemory = \"64Mi\"\n")
        .expect("written");
    for line in
        [&["apply", "--yes"][..], &["tokens", "create", "CI!", "--role", "viewer"], &["scale", "web=many"]]
    {
        let output = cluster.cli(&[line, &["--json", "--server", &proxy.url]].concat());
        assert_eq!((output.code, outcome(&output).as_str()), (2, "not_executed"), "{line:?}: {output:?}");
    }
    assert_eq!(proxy.heard(), Vec::<String>::new());
    // Input that only the server can check is refused with the reason, never corrected.
    for (line, code) in [
        (&["scale", "web=3", "--app", "nobody"][..], 4),
        (&["cluster", "remove", "nobody", "--reason", "sold"], 4),
        (&["nodes", "drain", "nobody"], 4),
    ] {
        let output = cluster.cli(&[line, &["--json", "--server", &proxy.url]].concat());
        assert_eq!((output.code, outcome(&output).as_str()), (code, "not_executed"), "{line:?}: {output:?}");
        assert!(output.stderr.contains("nobody"), "{output:?}");
    }
    let refused = cluster.events_by_request(0);
    let new = refused.iter().filter(|(id, _)| !before.contains_key(id));
    assert!(
        new.clone().all(|(_, kinds)| kinds.len() == 1),
        "nothing but verdicts: {:?}",
        new.collect::<Vec<_>>()
    );
    // An act that was explained and left: nothing happens, and nothing is cleaned up.
    let id = new_request_id();
    let left = cluster.cli(&words(&remove("ghost", id, &proxy.url, &[])));
    assert_eq!(left.code, 5, "{left:?}");
    assert!(cluster.has_member(0, "ghost"));
    assert_eq!(cluster.events_by_request(0), refused);
    assert!(!cluster.state(0, id).is_final, "not seen so far");
}
