//! The real command line against a fake server that drops connections and returns errors. Exit code and
//! messages must claim only what the client can know, and a write is sent at most once.

mod confirmations;
mod lost_responses;
mod offline_fence;
mod status;
mod wording;

use crate::support::{CliExt, PROGRAM, free_addresses, isolated, line_with, run, temp_dir};
use holdfast_golden::assert_wording;
use holdfast_testkit::Cli;
use serde_json::{Value, json};
use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener},
    os::unix::net::UnixStream,
    process::Stdio,
    sync::{Arc, Mutex},
    thread,
};

const ID: &str = "01JD0000000000000000000001";
const DEPLOY: &str = "dep_01JD0000000000000000000002";

/// What the fake server does with a request that it has read.
enum Reaction {
    Ok(Value),
    Error(u16, Value),
    /// Sends only this many bytes of the response.
    Part(usize, Value),
    /// Responds, then stops listening.
    Last(Value),
    Cut,
}

/// Method and path of a request, and its whole text.
#[derive(Clone, Debug)]
struct Request {
    line: String,
    text: String,
}

impl Request {
    fn is_post(&self) -> bool {
        self.line.starts_with("POST")
    }

    fn is_plan(&self) -> bool {
        self.line.contains("plan=true")
    }
}

struct FakeServer {
    url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl FakeServer {
    fn start(mut react: impl FnMut(&Request) -> Reaction + Send + 'static) -> Self {
        let port = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = port.local_addr().expect("bound");
        let url = format!("http://{address}");
        let listener = holdfast_api::local_socket::listen(address).expect("root");
        let requests = Arc::new(Mutex::new(Vec::new()));
        let list = Arc::clone(&requests);
        thread::spawn(move || {
            let _reserved = port;
            while let Ok((mut stream, _)) = listener.accept() {
                let Some(request) = read_request(&mut stream) else { continue };
                list.lock().expect("no panic").push(request.clone());
                let (status, part, body, last) = match react(&request) {
                    Reaction::Ok(body) => (200, usize::MAX, body, false),
                    Reaction::Error(status, body) => (status, usize::MAX, body, false),
                    Reaction::Part(part, body) => (200, part, body, false),
                    Reaction::Last(body) => (200, usize::MAX, body, true),
                    Reaction::Cut => continue,
                };
                let body = body.to_string();
                let answer = format!(
                    "HTTP/1.1 {status} X\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
                if last {
                    // Close before responding, so that the client's next connection is refused.
                    drop(listener);
                    let _ = stream.write_all(answer.as_bytes());
                    return;
                }
                // Ignore errors: the client may have disconnected.
                let _ = stream.write_all(&answer.as_bytes()[..part.min(answer.len())]);
                let _ = stream.shutdown(Shutdown::Both);
            }
        });
        Self { url, requests }
    }

    fn always(body: Value) -> Self {
        Self::start(move |_| Reaction::Ok(body.clone()))
    }

    /// Closes each connection without a response.
    fn cutting() -> Self {
        Self::start(|_| Reaction::Cut)
    }

    fn cli(&self, args: &[&str]) -> Cli {
        holdfast(&self.url, args)
    }

    fn writes(&self) -> Vec<Request> {
        let requests = self.requests.lock().expect("no panic");
        requests.iter().filter(|request| request.is_post() && !request.is_plan()).cloned().collect()
    }

    fn count(&self) -> usize {
        self.requests.lock().expect("no panic").len()
    }
}

fn read_request(stream: &mut UnixStream) -> Option<Request> {
    let mut bytes = Vec::new();
    let mut piece = [0; 4096];
    loop {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let lowercase = head.to_ascii_lowercase();
            let announced =
                lowercase.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            if body.len() >= announced.unwrap_or(0) {
                let line = head.lines().next().unwrap_or_default().trim_end_matches(" HTTP/1.1").to_owned();
                return Some(Request { line, text });
            }
        }
        match stream.read(&mut piece) {
            Ok(0) | Err(_) => return None,
            Ok(count) => bytes.extend_from_slice(&piece[..count]),
        }
    }
}

/// Runs the command line without the caller's context, and without a terminal.
fn holdfast(url: &str, args: &[&str]) -> Cli {
    holdfast_into(url, args, Stdio::piped())
}

/// Like [`holdfast()`], with this as stdout.
fn holdfast_into(url: &str, args: &[&str], stdout: Stdio) -> Cli {
    let dir = temp_dir();
    let variables = [("HOLDFAST_SERVER", url), ("HOLDFAST_TOKEN", "hf_test"), ("HOLDFAST_APP", "shop")];
    run(isolated(PROGRAM, dir.path()).args(args).envs(variables).stdout(stdout))
}

fn scale(url: &str) -> Cli {
    holdfast(url, &["scale", "web=3", "--no-wait", "--request-id", ID])
}

fn receipt() -> Value {
    json!({ "request_id": ID, "outcome": "executed", "event": 42,
        "events": [{ "id": 42, "kind": "scale.set", "subject": "env_01JD0000000000000000000003" }], "result": {} })
}

/// The state of the request in the log.
fn state(state: &str, outcome: &str) -> Value {
    json!({ "request_id": ID, "state": state, "final": state != "not_seen", "outcome": outcome, "event": null,
        "reason": null, "code": null, "at": null })
}

fn not_seen() -> Value {
    state("not_seen", "unknown")
}

fn executed() -> Value {
    let mut state = state("executed", "executed");
    state["event"] = json!(42);
    state
}

fn voided(event: u64) -> Value {
    let mut state = state("voided", "not_executed");
    state["event"] = json!(event);
    state["reason"] = json!("by its owner");
    state
}

fn refused(code: &str, reason: &str) -> Value {
    let mut state = state("refused", "not_executed");
    state["event"] = json!(9);
    state["code"] = json!(code);
    state["reason"] = json!(reason);
    state
}

fn problem(code: &str, status: u16, outcome: &str) -> Value {
    json!({ "type": format!("docs/errors/{code}.md"), "title": "t", "status": status, "detail": "from the server",
        "code": code, "outcome": outcome })
}

fn refusal(status: u16, code: &str) -> Reaction {
    Reaction::Error(status, problem(code, status, "not_executed"))
}

/// A page of events that holds the request's only event.
fn page(kind: &str, subject: &str, id: &str) -> Value {
    json!({ "head": 42, "events": [{ "id": 42, "at": 1, "kind": kind,
        "subject": { "type": subject, "id": id, "sequence": 2 },
        "actor": "system", "request_id": ID, "epoch": 1, "data": {} }] })
}

fn scaled() -> Value {
    page("scale.set", "environment", "env_01JD0000000000000000000003")
}

/// A server that drops the response to every write, and returns `verdict` for request lookups.
fn losing_responses(verdict: Value) -> FakeServer {
    FakeServer::start(move |request| match request.line.split(' ').collect::<Vec<_>>()[..] {
        ["GET", path] if path == format!("/v1/requests/{ID}") => Reaction::Ok(verdict.clone()),
        ["GET", path] if path.starts_with("/v1/events") => Reaction::Ok(scaled()),
        _ => Reaction::Cut,
    })
}

#[test]
fn unreachable_server_exits_6_and_sends_nothing() {
    let [closed] = free_addresses();
    for args in [&["scale", "web=3"][..], &["status"], &["apps"], &["events"]] {
        let output = holdfast(&format!("http://{closed}"), args);
        assert_eq!(output.code, 6, "{args:?}: {}", output.stderr);
        assert_eq!(output.stdout, "");
    }
}

#[test]
fn write_is_sent_once_with_its_request_id() {
    let fake = FakeServer::always(receipt());
    scale(&fake.url).success();
    let writes = fake.writes();
    assert_eq!(writes.len(), 1);
    assert_eq!(writes[0].line, "POST /v1/orgs/main/apps/shop/envs/prod/scale");
    assert!(writes[0].text.to_lowercase().contains(&format!("idempotency-key: {}", ID.to_lowercase())));
}

#[test]
fn lost_response_is_looked_up_and_not_retried() {
    let fake = losing_responses(executed());
    let receipt = fake.cli(&["scale", "web=3", "--no-wait", "--json", "--request-id", ID]).expect_json();
    assert_eq!((&receipt["outcome"], &receipt["event"]), (&json!("executed"), &json!(42)), "{receipt}");
    assert_eq!(fake.writes().len(), 1);

    for (verdict, code) in [
        (refused("route_taken", "the name is gone"), 5),
        (refused("no_such_process", "no such process"), 4),
        (voided(9), 5),
        (state("expired", "unknown"), 7),
    ] {
        let fake = losing_responses(verdict);
        assert_eq!(scale(&fake.url).exits(code).stdout, "");
        assert_eq!(fake.writes().len(), 1);
    }
}

#[test]
fn truncated_response_is_looked_up() {
    for part in [0, 1, 20, 70, 100, 150] {
        let fake = FakeServer::start(move |request| match request.is_post() {
            true => Reaction::Part(part, receipt()),
            false if request.line.contains("/requests/") => Reaction::Ok(executed()),
            false => Reaction::Ok(scaled()),
        });
        let output = scale(&fake.url);
        assert_eq!(output.code, 0, "{part}: {}", output.stderr);
        assert!(output.stdout.starts_with(&format!("executed  request {ID}")), "{part}: {}", output.stdout);
        assert_eq!(fake.writes().len(), 1, "{part}");
    }
}

#[test]
fn unknown_outcome_exits_7_with_both_next_steps() {
    for fake in [losing_responses(not_seen()), FakeServer::cutting()] {
        let output = scale(&fake.url).exits(7);
        output.stderr_has(&[&format!("holdfast requests show {ID}")]);
        output.stderr_has(&[&format!("holdfast requests void {ID}")]);
        assert_eq!(output.stdout, "");
        assert_eq!(fake.writes().len(), 1);
    }
}

#[test]
fn every_refusal_has_its_exit_code() {
    let cases = [
        ("invalid_request", 400, 2),
        ("body_too_large", 413, 2),
        ("unauthenticated", 401, 3),
        ("forbidden", 403, 3),
        ("not_found", 404, 4),
        ("conflict", 409, 5),
        ("request_id_reused", 422, 5),
        ("too_many", 429, 5),
        ("unavailable", 503, 6),
        ("storage_full", 507, 6),
        ("internal", 500, 1),
    ];
    for (code, status, exit) in cases {
        let fake = FakeServer::start(move |_| refusal(status, code));
        let output = scale(&fake.url);
        assert_eq!(output.code, exit, "{code}: {}", output.stderr);
        output.stderr_has(&["from the server"]);
        assert_eq!(fake.count(), 1, "{code}: no further request");
        let output = fake.cli(&["status"]);
        assert_eq!(output.code, exit, "{code}, reading: {}", output.stderr);
    }
    let fake = FakeServer::start(|request| match request.is_post() {
        true => Reaction::Error(504, problem("unknown_outcome", 504, "unknown")),
        false if request.line.contains("/requests/") => Reaction::Ok(executed()),
        false => Reaction::Ok(scaled()),
    });
    assert_eq!(scale(&fake.url).code, 0, "an unknown outcome is looked up");
}

#[test]
fn with_json_an_error_is_one_problem_object() {
    let fake = FakeServer::start(|_| refusal(409, "conflict"));
    let [closed] = free_addresses();
    let cases: [(&str, &[&str], &str, i32); 4] = [
        (&fake.url, &["scale", "web=3", "--json"], "conflict", 5),
        (&format!("http://{closed}"), &["status", "--json"], "unavailable", 6),
        (&fake.url, &["scale", "web", "--json"], "invalid_request", 2),
        (&fake.url, &["apply", "--json"], "invalid_manifest", 2),
    ];
    for (url, args, code, exit) in cases {
        let output = holdfast(url, args);
        assert_eq!((output.code, output.stdout.as_str()), (exit, ""), "{args:?}: {}", output.stderr);
        let value = output.problem();
        assert_eq!(value["code"], code, "{args:?}: {value}");
        assert_eq!(value["outcome"], "not_executed", "{args:?}: {value}");
    }
}

/// A directory with a manifest, and its path.
fn manifest() -> (tempfile::TempDir, String) {
    let dir = temp_dir();
    let path = dir.path().join("holdfast.toml");
    let text =
        "schema = 1\napp = \"shop\"\n[image]\nref = \"r/shop:1\"\n[processes.web]\nmemory = \"64Mi\"\n";
    std::fs::write(&path, text).expect("written");
    let path = path.display().to_string();
    (dir, path)
}

fn plan(changes: Value) -> Value {
    json!({ "changes": changes, "release_exists": false, "warnings": ["mind the gap"],
        "image": { "reference": "r/shop:1", "digest": format!("sha256:{}", "a".repeat(64)) } })
}

fn plan_of_new_app() -> Value {
    plan(json!([{ "path": "app", "before": null, "after": "shop" }]))
}

/// A server that accepts an apply, and reports its deploy in this state.
fn deploying(state: &'static str) -> FakeServer {
    FakeServer::start(move |request| {
        if request.is_plan() {
            return Reaction::Ok(plan_of_new_app());
        }
        if request.is_post() {
            return Reaction::Ok(applied());
        }
        Reaction::Ok(deploy_row(state))
    })
}

/// The receipt of an apply.
fn applied() -> Value {
    json!({ "request_id": ID, "outcome": "executed", "event": 7, "events": [
        { "id": 6, "kind": "release.created", "subject": "rel_01JD0000000000000000000004" },
        { "id": 7, "kind": "deploy.started", "subject": DEPLOY }],
        "result": { "deploy": DEPLOY, "release_number": 3,
            "image": { "reference": "r/shop:1", "digest": format!("sha256:{}", "a".repeat(64)) } } })
}

fn deploy_row(state: &str) -> Value {
    let failed = state == "failed";
    json!({ "id": DEPLOY, "kind": "deploy", "release": 3, "state": state, "started": 1, "deadline": 2,
        "ended": null, "failures": 0, "attempts": 3, "steps": [{ "step": "draining", "count": 2 }],
        "reason": failed.then_some("oom_killed: at its cap"),
        "way_back": failed.then_some("holdfast rollback 2 --app shop") })
}

fn apply(fake: &FakeServer, more: &[&str]) -> Cli {
    let (_dir, path) = manifest();
    fake.cli(&[&["apply", "-f", &path, "--request-id", ID], more].concat())
}

#[test]
fn non_interactive_apply_without_yes_sends_nothing() {
    let fake = deploying("succeeded");
    apply(&fake, &[]).fails(5, &["--yes", "  + app  shop"]);
    assert!(fake.writes().is_empty());
    let (_dir, path) = manifest();
    fake.cli(&["apply", "-f", &path, "--plan"]).success().stdout_has(&["  + app  shop"]);
    assert!(fake.writes().is_empty());
}

#[test]
fn apply_waits_for_the_deploy_and_prints_a_receipt() {
    let fake = deploying("succeeded");
    let output = apply(&fake, &["--yes", "--verbose"]).success();
    output.stderr_has(&["  + app = shop", "warning: mind the gap", "2 old instances are draining"]);
    output.stdout_has(&["events 6–7 (release.created, …, deploy.started)"]);
    assert!(output.stdout.contains(&format!("release 3  sha256:{}", "a".repeat(64))), "{}", output.stdout);
    output.stdout_has(&[&format!("deploy {DEPLOY}  succeeded after ")]);
    let value = apply(&fake, &["--yes", "--json"]).expect_json();
    assert!(value["request_id"] == ID && value["deploy"]["state"] == "succeeded", "{value}");
}

#[test]
fn json_failed_apply_prints_only_problem_to_stderr() {
    let refusing = FakeServer::start(|request| {
        if request.is_plan() { Reaction::Ok(plan_of_new_app()) } else { refusal(409, "conflict") }
    });
    for (fake, code) in [(refusing, "conflict"), (deploying("failed"), "deploy_failed")] {
        let value = apply(&fake, &["--yes", "--json"]).problem();
        assert_eq!(value["code"], code, "{value}");
    }
}

#[test]
fn failed_deploy_exits_1_with_reason_and_rollback_hint() {
    let output = apply(&deploying("failed"), &["--yes"]).exits(1);
    output.stderr_has(&[
        "Release 3 failed.",
        "why: oom_killed: at its cap",
        "next: holdfast rollback 2 --app shop",
    ]);
    output.stdout_has(&[&format!("executed  request {ID}")]);
}

#[test]
fn deploy_timeout_exits_7_with_wait_hint() {
    let output = apply(&deploying("rolling"), &["--yes", "--timeout", "600ms"]).exits(7);
    output.stderr_has(&[&format!("next: holdfast wait {DEPLOY}")]);
    let output = apply(&deploying("rolling"), &["--yes", "--no-wait"]).success();
    output.stdout_has(&[&format!("deploy {DEPLOY}  under way")]);
}

/// How reads fail after a write was executed.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Gone,
    Cuts,
    Unavailable,
    Unauthenticated,
}

/// A server that executes a write with this receipt, and then cannot be read.
fn silent_after(receipt: Value, loss: Loss) -> FakeServer {
    FakeServer::start(move |request| {
        if request.is_plan() {
            return Reaction::Ok(plan_of_new_app());
        }
        match (request.is_post(), loss) {
            (true, Loss::Gone) => Reaction::Last(receipt.clone()),
            (true, _) => Reaction::Ok(receipt.clone()),
            (false, Loss::Unavailable) => refusal(503, "unavailable"),
            (false, Loss::Unauthenticated) => refusal(401, "unauthenticated"),
            (false, Loss::Gone | Loss::Cuts) => Reaction::Cut,
        }
    })
}

/// Asserts exit code 7 for an executed write that could not be followed, and that it is reported as executed.
fn assert_exit_7(output: &Cli, next: &str, about: &str) {
    assert_eq!(output.code, 7, "{about}: {}", output.stderr);
    assert!(output.stdout.contains("executed"), "{about}: the receipt is printed: {}", output.stdout);
    assert!(!output.stdout.contains("nothing changed"), "{about}: {}", output.stdout);
    let last = output.stderr.lines().last().unwrap_or_default();
    let problem: Value = serde_json::from_str(last).expect("one problem object");
    assert_eq!(problem["code"], "still_going", "{about}: {problem}");
    assert_eq!(problem["outcome"], "executed", "{about}: {problem}");
    assert_eq!(problem["request_id"], ID, "{about}: {problem}");
    let hint = problem["hint"].as_str().unwrap_or_default();
    assert!(hint.starts_with(next), "{about}: {problem}");
}

#[test]
fn failed_read_does_not_mask_executed_write() {
    for loss in [Loss::Gone, Loss::Cuts, Loss::Unavailable, Loss::Unauthenticated] {
        let fake = silent_after(receipt(), loss);
        let args = ["scale", "web=3", "--request-id", ID, "--timeout", "1s", "--json"];
        assert_exit_7(&fake.cli(&args), "holdfast wait converged --app shop", &format!("scale, {loss:?}"));
        assert_eq!(fake.writes().len(), 1);
        let fake = silent_after(applied(), loss);
        let output = apply(&fake, &["--yes", "--timeout", "1s", "--json"]);
        assert_exit_7(&output, &format!("holdfast wait {DEPLOY} --app shop"), &format!("apply, {loss:?}"));
        assert_eq!(fake.writes().len(), 1);
    }
}

/// A server that drops the response to an apply, reports it as executed, and fails the first `failures` reads
/// of its events.
fn with_unreadable_events(failures: usize) -> FakeServer {
    let mut left = failures;
    FakeServer::start(move |request| {
        if request.is_plan() {
            return Reaction::Ok(plan_of_new_app());
        }
        if request.is_post() {
            return Reaction::Cut;
        }
        if request.line.contains("/requests/") {
            return Reaction::Ok(executed());
        }
        if request.line.starts_with("GET /v1/events") {
            if left > 0 {
                left -= 1;
                return refusal(503, "unavailable");
            }
            return Reaction::Ok(page("deploy.started", "deploy", DEPLOY));
        }
        Reaction::Ok(deploy_row("failed"))
    })
}

#[test]
fn unreadable_events_are_not_reported_as_no_changes() {
    let fake = with_unreadable_events(2);
    let output = apply(&fake, &["--yes"]);
    assert_eq!(output.code, 1, "read again, and the deploy that failed is found: {}", output.stderr);
    output.stdout_has(&[&format!("deploy {DEPLOY}  failed")]);

    let fake = with_unreadable_events(usize::MAX);
    let output = apply(&fake, &["--yes", "--json"]);
    assert_exit_7(&output, "holdfast wait converged --app shop", "apply");
    let fake = with_unreadable_events(usize::MAX);
    let output = apply(&fake, &["--yes", "--no-wait"]);
    assert_eq!(output.code, 0, "executed, and no wait was requested: {}", output.stderr);
    assert_wording!("receipt without its events", output.stdout);
    assert_eq!(fake.writes().len(), 1);
}

#[test]
fn unwritable_stdout_does_not_change_write_exit_code() {
    let closed = || Stdio::from(std::io::pipe().expect("a pipe").1);
    let full = || Stdio::from(std::fs::File::options().write(true).open("/dev/full").expect("/dev/full"));
    let (_dir, path) = manifest();
    let args = ["apply", "-f", &path, "--yes", "--request-id", ID];
    for (state, exit) in [("failed", 1), ("succeeded", 0)] {
        let fake = deploying(state);
        for (stdout, about) in [(closed(), "closed stdout"), (full(), "full stdout")] {
            let output = holdfast_into(&fake.url, &args, stdout);
            assert_eq!(output.code, exit, "{state}, {about}: {}", output.stderr);
            assert_wording!(about, line_with(&output.stderr, "os error"));
        }
        let wait = ["wait", DEPLOY];
        assert_eq!(holdfast_into(&fake.url, &wait, closed()).code, exit, "waiting, {state}");
    }
    // For reads, a closed pipe is not an error, but a full disk is.
    let fake = FakeServer::always(executed());
    let show = ["requests", "show", ID];
    holdfast_into(&fake.url, &show, closed()).success();
    let fake = FakeServer::always(scaled());
    holdfast_into(&fake.url, &["events"], closed()).success();
    holdfast_into(&fake.url, &["events"], full()).exits(1);
}

#[test]
fn rollback_without_target_requires_confirmation() {
    let fake = deploying("succeeded");
    fake.cli(&["rollback"]).exits(5);
    assert!(fake.writes().is_empty(), "nothing was sent");
    for args in [&["rollback", "--yes"][..], &["rollback", "2"]] {
        let output = fake.cli(args);
        assert_eq!(output.code, 0, "{args:?}: {}", output.stderr);
    }
    assert_eq!(fake.writes().len(), 2);
}

#[test]
fn no_op_apply_and_invalid_manifest_send_nothing() {
    let fake = FakeServer::always(plan(json!([])));
    let (_dir, path) = manifest();
    assert_wording!("apply without changes", fake.cli(&["apply", "-f", &path]).success().stdout);
    assert!(fake.writes().is_empty());

    std::fs::write(&path, "schema = 1\nap = \"shop\"\n").expect("written");
    let before = fake.count();
    let output = fake.cli(&["apply", "-f", &path, "--yes"]).exits(2);
    output.stderr_has(&["holdfast.toml:2:1:"]);
    assert_wording!("unknown key", output.stderr);
    assert_eq!(fake.count(), before, "no request was sent");
}

#[test]
fn a_request_that_was_not_seen_can_be_voided() {
    let fake = FakeServer::start(|request| {
        if request.is_post() { Reaction::Ok(voided(50)) } else { Reaction::Ok(not_seen()) }
    });
    fake.cli(&["requests", "show", ID]).exits(7);
    fake.cli(&["requests", "void", ID]).success();
    assert_eq!(fake.writes().len(), 1);
}

#[test]
fn ignored_flag_is_refused_before_anything_is_sent() {
    let fake = FakeServer::always(receipt());
    fake.cli(&["nodes", "activate", "one", "--app", "shop"]).exits(2);
    assert!(fake.writes().is_empty());
    // The same value is in HOLDFAST_APP.
    fake.cli(&["nodes", "activate", "one"]).success();
}

#[test]
fn events_are_filtered_only_by_a_typed_app() {
    let event = |id: u64, subject: &str, app: Option<&str>| {
        json!({ "id": id, "at": 0, "kind": "instance.ready", "actor": "system", "epoch": 1,
            "subject": { "type": "instance", "id": subject, "sequence": id }, "app": app, "data": {} })
    };
    let of = |id| if id <= 3 { event(id, "ins_a", Some("shop")) } else { event(id, "ins_b", Some("blog")) };
    let events: Vec<_> = (1..=20).map(of).collect();
    let fake = FakeServer::start(move |request| {
        let after = (0..=20).rev().find(|after| request.line.contains(&format!("after={after}")));
        Reaction::Ok(json!({ "events": events[after.unwrap_or(0)..], "head": 20 }))
    });
    assert_eq!(fake.cli(&["events"]).success().stdout.lines().count(), 20);
    let of_shop = fake.cli(&["events", "--app", "shop", "--limit", "2", "--verbose"]).success().stdout;
    let ids: Vec<_> = of_shop.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(ids, ["2", "3"], "the last two of the app, however old: {of_shop}");
}

#[test]
fn usage_error_exits_2() {
    for args in [
        &["scale", "web"][..],
        &["scale", "web=1000000"],
        &["requests", "show", "nonsense"],
        &["status", "--timeout", "5"],
        &["frobnicate"],
        &["wait", "forever"],
    ] {
        let output = holdfast("http://127.0.0.1:1", args);
        assert_eq!(output.code, 2, "{args:?}: {}", output.stderr);
        assert_eq!(output.stdout, "", "{args:?}");
    }
    holdfast("http://127.0.0.1:1", &["--version"]).success();
    holdfast("ftp://127.0.0.1", &["status"]).exits(2);
}

/// A server whose plan has no changes, and refers to a running deploy that ends up in this state.
fn rolling_already(state: &'static str) -> FakeServer {
    FakeServer::start(move |request| {
        if request.is_plan() {
            let mut plan = plan(json!([]));
            plan["rolling"] = json!(DEPLOY);
            return Reaction::Ok(plan);
        }
        if request.is_post() { Reaction::Ok(applied()) } else { Reaction::Ok(deploy_row(state)) }
    })
}

#[test]
fn apply_reports_outcome_of_rollout_in_progress() {
    let (_dir, path) = manifest();
    let apply_during = |state, more: &[&str]| {
        let fake = rolling_already(state);
        let output = fake.cli(&[&["apply", "-f", &path, "--yes"], more].concat());
        assert!(fake.writes().is_empty(), "nothing is sent");
        output
    };
    apply_during("failed", &[]).fails(1, &["oom_killed"]);
    apply_during("succeeded", &[]).success().stdout_has(&["Release 3 is live"]);
    apply_during("rolling", &["--timeout", "600ms"]).exits(7);
    assert_wording!(
        "apply without changes during a deploy",
        apply_during("failed", &["--no-wait"]).success().stdout
    );
}

#[test]
fn no_op_request_with_explicit_id_is_still_sent() {
    let fake = rolling_already("succeeded");
    let output = apply(&fake, &[]).success();
    assert_eq!(fake.writes().len(), 1);
    output.stdout_has(&[&format!("executed  request {ID}"), &format!("deploy {DEPLOY}  succeeded after")]);
}

#[test]
fn deploy_timeout_reports_what_is_pending() {
    let mut row = deploy_row("rolling");
    row["reason"] = json!("web: 0 of 1 available: 0002 preparing on one, disk_full");
    let fake = FakeServer::always(row);
    fake.cli(&["wait", DEPLOY, "--timeout", "600ms"]).fails(7, &["preparing on one, disk_full"]);
}

#[test]
fn wait_ends_at_once_only_for_a_failure_that_is_in_its_way() {
    let after_failure = |awaited: bool| {
        let fault =
            json!({ "kind": "deploy", "deploy": DEPLOY, "release": 3, "state": "failed", "detail": "" });
        let line = json!({ "subject": "deploy", "desired": "release 3", "actual": "failed", "why": "",
            "fault": fault, "awaited": awaited, "next": "holdfast logs" });
        FakeServer::always(json!({ "id": "env_01JD0000000000000000000003", "org": "main", "app": "shop",
            "env": "prod", "deploy": deploy_row("failed"), "routes": [], "processes": [], "event": 7,
            "converged": !awaited, "why": ["deploy: failed"],
            "verdict": { "health": "degraded", "summary": "shop/prod is degraded", "lines": [line] } }))
    };
    after_failure(true).cli(&["wait"]).fails(1, &["oom_killed"]);
    let old = after_failure(false);
    old.cli(&["wait"]).success().stdout_has(&["shop/prod is degraded", "next: holdfast logs"]);
    old.cli(&["wait", "healthy"]).fails(1, &["oom_killed"]);
}

#[test]
fn waits_for_future_event() {
    let ahead = || {
        let mut problem = problem("invalid_request", 400, "not_executed");
        problem["path"] = json!("after");
        Reaction::Error(400, problem)
    };
    let fake = FakeServer::start(move |_| ahead());
    fake.cli(&["wait", "42", "--timeout", "600ms"]).exits(7);
    let mut left = 2;
    let fake = FakeServer::start(move |_| {
        if left > 0 {
            left -= 1;
            return ahead();
        }
        Reaction::Ok(page("deploy.started", "deploy", DEPLOY))
    });
    fake.cli(&["wait", "42", "--timeout", "20s"]).success().stdout_has(&["deploy.started"]);
    // An event that the token may not see counts as reached, and the next event is not printed instead.
    let fake = FakeServer::always(page("deploy.started", "deploy", DEPLOY));
    let output = fake.cli(&["wait", "41"]);
    assert_eq!((output.code, output.stdout.as_str()), (0, ""), "{}", output.stderr);
}

#[test]
fn explain_reports_converged_process_or_not_found() {
    let fake = FakeServer::start(|request| {
        let path = request.line.split(['?', ' ']).nth(1).unwrap_or_default();
        Reaction::Ok(match path.rsplit('/').next() {
            Some("explain") => json!({ "summary": "shop/prod is healthy", "lines": [] }),
            Some("instances") => json!({ "rows": [], "next": null }),
            _ => json!({ "id": "env_01JD0000000000000000000003", "org": "main", "app": "shop",
                "env": "prod", "release": null, "deploy": null, "routes": [], "converged": true,
                "why": [], "event": 7, "processes": [{ "process": "web", "desired": 2, "placed": 2,
                    "ready": 2, "current": 2, "starting": 0, "draining": 0, "failing": 0,
                    "routed": 2, "why": null }] }),
        })
    });
    fake.cli(&["explain", "web"]).success().stdout_has(&["shop/prod is healthy", "2 of 2 ready"]);
    // This status has no verdict.
    assert_wording!("status without a verdict", fake.cli(&["wait"]).success().stdout);
    assert_wording!("unknown subject", fake.cli(&["explain", "wbe"]).exits(4).error());
}
