//! Whole transcripts of `status`, `explain` and `events` in the usual states of an app.

use super::{DEPLOY, FakeServer};
use holdfast_golden::assert_transcript;
use holdfast_os::{Clock, SystemClock};
use holdfast_types::env_fault::EnvFault;
use serde_json::{Value, json};

const INSTANCE: &str = "ins_01JD0000000000000000000007";

/// The status of `shop/prod`, where release 2 serves with two instances.
fn serving() -> Value {
    let at = SystemClock.now().as_ms() - 330_000;
    let image =
        json!({ "reference": "registry.test/shop:2", "digest": format!("sha256:{}", "0b5d".repeat(16)) });
    json!({
        "id": "env_01JD0000000000000000000003", "org": "main", "app": "shop", "env": "prod", "event": 414,
        "converged": true, "why": [],
        "verdict": { "health": "healthy", "summary": "shop/prod is healthy: release 2 is running", "lines": [] },
        "serving": { "release": 2, "deploy": DEPLOY, "by": "ann", "at": at },
        "release": {
            "id": "rel_01JD0000000000000000000004", "number": 2, "image": image, "created": at, "state": "promoted",
            "current": true,
        },
        "processes": [{
            "process": "web", "desired": 2, "placed": 2, "ready": 2, "current": 2, "starting": 0, "draining": 0,
            "failing": 0, "routed": 2,
        }],
        "routes": [],
    })
}

/// The status with a verdict whose lines all have its health.
fn with_verdict(health: &str, faults: &[Value]) -> Value {
    let line = |fault: &Value| {
        let fault: EnvFault = serde_json::from_value(fault.clone()).expect("a fault");
        let next = fault.next(&"shop".parse().expect("a name"), &"prod".parse().expect("a name"));
        json!({
            "health": health, "awaited": true, "subject": fault.subject(), "desired": fault.desired(),
            "actual": fault.actual(), "why": fault.why(), "next": next, "fault": fault,
        })
    };
    let lines: Vec<Value> = faults.iter().map(line).collect();
    let mut status = serving();
    status["verdict"] =
        json!({ "health": health, "summary": format!("shop/prod is {health}"), "lines": lines });
    status
}

fn web(ready: u32, detail: &str) -> Value {
    json!({ "kind": "process", "process": "web", "desired": 2, "ready": ready, "has_crashed": ready == 0, "detail": detail })
}

fn deploy(state: &str, detail: &str) -> Value {
    json!({ "kind": "deploy", "deploy": DEPLOY, "release": 3, "state": state, "detail": detail })
}

fn stdout_of(response: Value, args: &[&str]) -> String {
    FakeServer::always(response).cli(args).success().stdout
}

#[test]
fn status_of_healthy_app_has_ids_only_if_verbose() {
    let output = stdout_of(serving(), &["status"]);
    assert_transcript!("status_healthy", output);
    assert!(!output.contains("event") && !output.contains("sha256:"), "{output}");
    let verbose = stdout_of(serving(), &["status", "--verbose"]);
    assert!(verbose.contains("event 414") && verbose.contains(&"0b5d".repeat(16)), "{verbose}");
}

#[test]
fn status_hides_old_instance_that_is_stopping() {
    let status = with_verdict("healthy", &[web(2, "ins_000007 on vps is stopping")]);
    assert!(!stdout_of(status.clone(), &["status"]).contains("stopping"));
    assert!(stdout_of(status, &["status", "--verbose"]).contains("stopping"));
}

#[test]
fn status_during_deploy_names_each_wait_once() {
    let wait = "ins_000007 on vps is starting";
    let detail = format!("web has 0 of 2 new instances in service: {wait}");
    let mut status = with_verdict("deploying", &[deploy("rolling", &detail), web(2, wait)]);
    status["processes"][0]["starting"] = json!(1);
    let output = stdout_of(status, &["status"]);
    assert_transcript!("status_deploying", output);
    assert_eq!(output.matches(wait).count(), 1, "{output}");
}

#[test]
fn status_after_failed_deploy_says_what_serves() {
    let detail = "an instance exited (exit status 1); release 2 still serves";
    let status = with_verdict("degraded", &[deploy("failed", detail)]);
    assert_transcript!("status_failed_deploy", stdout_of(status, &["status"]));
}

#[test]
fn status_and_explain_say_why_app_is_down() {
    let cause = json!({ "no_ready_instance": { "process": "web" } });
    let route = holdfast_types::plan::RouteMatch::Tcp { listen: 8080 };
    let route = json!({ "kind": "route_unreachable", "route": route, "cause": cause });
    let mut status = with_verdict("down", &[web(0, "ins_000007 on vps exited (exit status 1)"), route]);
    status["processes"][0]["ready"] = json!(0);
    status["processes"][0]["failing"] = json!(2);
    assert_transcript!("explain_down", stdout_of(status["verdict"].clone(), &["explain"]));
    assert_transcript!("status_down", stdout_of(status, &["status"]));
}

#[test]
fn status_of_stopped_app_says_how_to_start_it() {
    let mut status = with_verdict("stopped", &[]);
    status["verdict"]["summary"] = json!("shop is stopped. Start it with: holdfast start");
    for count in ["desired", "placed", "ready", "current", "routed"] {
        status["processes"][0][count] = json!(0);
    }
    status["processes"][0]["stopped"] = json!(true);
    assert_transcript!("status_stopped", stdout_of(status, &["status"]));
}

#[test]
fn events_are_lines_without_json() {
    let event = |id: u64, kind: &str, subject: &str, subject_id: &str, data: Value| {
        json!({
            "id": id, "at": 1_800_000_000_000_u64, "kind": kind, "app": "shop", "env": "prod", "epoch": 1,
            "actor": "system", "subject": { "type": subject, "id": subject_id, "sequence": id }, "data": data,
        })
    };
    let release = json!({ "number": 3, "manifest": { "name": "hidden" } });
    let crash = json!({ "change": { "crashed": { "reason": "exited", "detail": "exit status 1" } } });
    let mut events = [
        event(1, "release.created", "release", "rel_01JD0000000000000000000004", release),
        event(2, "instance.crashed", "instance", INSTANCE, crash),
        event(3, "scale.set", "environment", "env_1", json!({ "process": "web", "replicas": 3 })),
    ];
    events[2]["actor"] = json!("tok_1");
    events[2]["actor_name"] = json!("ann");
    let output =
        stdout_of(json!({ "events": events, "head": 3 }), &["events", "--after", "0", "--limit", "3"]);
    assert_transcript!("events", output);
    assert!(!output.contains('{') && !output.contains(INSTANCE) && !output.contains("hidden"), "{output}");
}
