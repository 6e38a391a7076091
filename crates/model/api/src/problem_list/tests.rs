//! The snapshot of the wording. `UPDATE_GOLDEN=1` rewrites it.

use super::*;
use holdfast_types::{DeployId, InstanceId, VolumeId};
use serde_json::{Value, json};
use std::{fmt::Write as _, path::Path};

fn cluster_faults() -> Vec<Value> {
    let problem = json!({ "what": "WHAT", "hint": "HINT" });
    let mut all = vec![
        json!({ "kind": "unchecked", "check": "members", "detail": "DETAIL" }),
        json!({ "kind": "not_ready", "detail": "DETAIL", "hint": "HINT" }),
        json!({ "kind": "ready_with_warning", "detail": "DETAIL" }),
        json!({ "kind": "no_quorum" }),
        json!({ "kind": "no_writer", "error": "ERROR" }),
        json!({ "kind": "nodes_apart", "count": 2 }),
        json!({ "kind": "database_unprotected", "url": "postgres://db/log", "durability": "unprotected" }),
        json!({ "kind": "unrecoverable", "problem": problem, "losses": ["LOSS"] }),
        json!({ "kind": "backup_store", "problem": problem }),
        json!({ "kind": "no_channel" }),
        json!({ "kind": "channel_suspended", "name": "ops", "detail": "DETAIL" }),
        json!({ "kind": "no_hosts", "has_apps": true }),
        json!({ "kind": "view_quarantined", "name": "apps", "detail": "DETAIL" }),
        json!({ "kind": "routes_closed", "detail": "DETAIL" }),
        json!({ "kind": "certificate_covers_others", "host": "shop.test", "env": "shop/prod", "detail": "DETAIL" }),
        json!({ "kind": "git", "env": "shop/prod", "state": { "rights_lost": "DETAIL" } }),
        json!({ "kind": "git", "env": "shop/prod", "state": { "awaits_approval": "4f2a9c1" } }),
    ];
    let unused = json!([{ "env": "blog/prod", "process": "db", "reserved": "1Gi", "used": "40Mi" }]);
    let no_room = json!({ "no_room": { "needed": "512Mi", "unused": unused } });
    for state in [no_room, json!({ "cap_reached": "64Mi" }), json!({ "cap_restored": "512Mi" })] {
        all.push(json!({ "kind": "memory", "env": "shop/prod", "process": "web", "state": state }));
    }
    let mut add = |kind: &str, name: &str, states: Value| {
        let states = states.as_array().expect("a list").iter();
        all.extend(states.map(|state| json!({ "kind": kind, "name": name, "state": state })));
    };
    let troubles = json!([{ "unhealthy": "DETAIL" }, { "wrong_clock": "DETAIL" }, "disk_full", "fenced", "standby",
        "no_address"]);
    add("member", "one", troubles);
    let backups = json!(["disabled", "none_yet", { "failing": { "step": "archive", "detail": "DETAIL" } },
        { "old": { "event": 7, "age": "72h" } }, { "unproven": { "within": "336h" } }]);
    add("log_backup", "", backups);
    let versions = json!([{ "new_release": "1.1.0" }, { "mixed": "1.1.0" }, { "not_finalised": "1.1.0" },
        { "upgrade_stopped": "DETAIL" }]);
    add("version", "", versions);
    let connections = json!({ "env": "shop/prod", "detail": "DETAIL" });
    let hosts = json!(["revoked", "lost", { "offline": { "hold": "HOLD" } }, "suspected", { "apart": "DETAIL" },
        { "silent": "agent" }, { "silent": "edge" }, { "under_pressure": "disk_full" },
        { "drain_stuck": { "left": 1, "parallel": 4, "stuck": ["DETAIL"] } }, { "unknown_volumes": "DETAIL" },
        "outside_overlay", { "no_overlay": "DETAIL" }, { "link_down": { "peer": "b", "detail": "DETAIL" } },
        { "connections_refused": connections }, { "connections_limited": connections }, "emulates_microvms",
        { "offers_too_much": { "offered": "3Gi", "machine": "2Gi" } },
        { "could_offer_more": { "offered": "3Gi", "machine": "8Gi" } },
        { "no_user_namespaces": { "why": "WHY", "is_allowed": false } },
        { "no_user_namespaces": { "why": "WHY", "is_allowed": true } }]);
    add("host", "a", hosts);
    add(
        "certificate",
        "shop.test",
        json!(["missing", "expired", { "expiring": "72h" }, { "not_renewed": "480h" }]),
    );
    all
}

fn env_faults() -> Vec<Value> {
    let route = json!({ "tls": { "host": "shop.test" } });
    let mut all = Vec::new();
    let mut add = |fault: Value, field: &str, values: Value| {
        for value in values.as_array().expect("a list") {
            let mut fault = fault.clone();
            fault[field] = value.clone();
            fault["detail"] = json!("DETAIL");
            all.push(fault);
        }
    };
    let deploy = json!({ "kind": "deploy", "deploy": DeployId::from_u128(1), "release": 2 });
    add(deploy, "state", json!(["needs_secrets", "started", "rolling", "cut_over", "failed"]));
    let in_use = json!([{ "instances": 1 }, { "version": 1, "instances": 2 }]);
    let secrets = json!({ "kind": "secrets", "newest": 2, "in_use": in_use });
    add(secrets, "rollout", json!(["rolling", "pending", "stopped"]));
    let process = json!({ "kind": "process", "process": "web", "desired": 2, "ready": 1 });
    add(process, "has_crashed", json!([false, true]));
    let symptoms = json!([
        "workers_killed",
        "scratch_full",
        "wrong_protocol",
        "connections_not_allowed",
        "no_spare_host",
        "refuses_clients",
        "database_stopped",
        "database_scaled_to_zero"
    ]);
    add(json!({ "kind": "symptom", "process": "web" }), "symptom", symptoms);
    let task =
        json!({ "kind": "task", "task": "report", "run": InstanceId::from_u128(1), "is_scheduled": true });
    add(task, "outcome", json!(["failed", "unknown", "missed"]));
    let states = json!(["being_created", "not_created", "on_offline_node", "on_lost_node", "damaged", "gone",
        { "too_small": { "desired": "2Gi", "actual": "1Gi" } }, "nearly_full", "backup_failed", "unproven"]);
    add(json!({ "kind": "volume", "name": "data", "volume": VolumeId::from_u128(1) }), "state", states);
    add(
        json!({ "kind": "route_pending", "route": route }),
        "phase",
        json!(["requested", "validated", "updating"]),
    );
    let causes =
        json!([[{ "cause": "no_certificate", "detail": "ONE" }, { "cause": "edge", "detail": "TWO" }]]);
    add(json!({ "kind": "route_closed", "route": route }), "causes", causes);
    let web = json!({ "process": "web" });
    let causes = json!(["no_edge", "edges_silent", { "scaled_to_zero": web }, { "no_ready_instance": web },
        { "wrong_protocol": web }, { "cut_off": web }]);
    add(json!({ "kind": "route_unreachable", "route": route }), "cause", causes);
    let states = json!([{ "revoked": { "is_needed": true } }, { "revoked": { "is_needed": false } },
        { "apart": { "detail": "DETAIL" } }, { "offline": { "is_needed": true } }, { "offline": { "is_needed": false } },
        "disabled", "silent", "draining", { "under_pressure": { "reason": "disk_full" } }]);
    add(json!({ "kind": "node", "node": "a", "pins_volumes": false }), "state", states);
    add(json!({ "kind": "node", "node": "a", "pins_volumes": true }), "state", json!(["draining"]));
    let kinds = json!(["edge_silent", "edge_unknown", "link_down", "links_unknown", "not_leader"]);
    add(json!({ "node": "a", "nodes": ["a", "b"] }), "kind", kinds);
    all
}

fn passed() -> Value {
    json!([
        { "check": "members", "count": 3, "leader": "one", "epoch": 2 },
        { "check": "database", "url": "postgres://db/log", "durability": "synchronous" },
        { "check": "backups", "event": 7, "age": "3h" },
        { "check": "recovery", "losses": [] },
        { "check": "nodes", "count": 3, "ready": 2 },
        { "check": "overlay", "links": 6 },
        { "check": "microvms", "first": "a", "others": 2, "support": "kvm" },
        { "check": "microvms", "first": "a", "others": 0, "support": { "unavailable": "WHY" } },
        { "check": "views", "count": 4, "behind": 0 },
        { "check": "apps", "count": 5 },
        { "check": "routes", "count": 6 },
        { "check": "certificates" },
        { "check": "volumes", "url": "s3://backups", "backups": 9 },
    ])
}

fn parsed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value.clone()).unwrap_or_else(|error| panic!("{value}: {error}"))
}

fn describe(fault: &Fault) -> String {
    let FaultText { status, subject, reason, line, next } = fault.text();
    let next = next.unwrap_or_else(|| format!("({})", fault.inspect_command()));
    let check = fault.check().as_str();
    format!("{:?} [{status}] {subject} | {reason}\n  {check}: {line}\n  next: {next}\n", fault.severity())
}

fn in_list(fault: EnvFault) -> Fault {
    let health = match fault {
        _ if fault.is_shared() => return Fault::Infrastructure { fault },
        EnvFault::Deploy { state: DeployFault::Failed, .. } => EnvHealth::Degraded,
        EnvFault::Deploy { .. } | EnvFault::RoutePending { .. } => EnvHealth::Deploying,
        EnvFault::RouteUnreachable { .. } => EnvHealth::Down,
        _ => EnvHealth::Degraded,
    };
    Fault::Environment { env: parsed(json!("shop/prod")), health, fault }
}

#[test]
fn wording_matches_snapshot() {
    let mut text = String::new();
    for fault in cluster_faults() {
        text.push_str(&describe(&parsed(fault)));
    }
    for fault in env_faults().into_iter().map(parsed::<EnvFault>) {
        let status = fault.to_string();
        writeln!(text, "{}  status: {status}", describe(&in_list(fault))).expect("a string");
    }
    for passed in parsed::<Vec<Passed>>(passed()) {
        writeln!(text, "ok {}: {passed}", passed.check().as_str()).expect("a string");
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/problem_list/wording.txt");
    holdfast_golden::assert_file(path, &text);
}
