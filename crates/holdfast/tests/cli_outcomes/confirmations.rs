//! Guarded actions on the command line: nothing runs without a confirmation token, and unknown outcomes are
//! reported.

use super::*;

const PROMOTE: &[&str] = &["cluster", "promote", "two", "--reason", "it's gone"];

fn explained(overrides: Value) -> Value {
    json!({
        "act": "cluster promote two",
        "will": ["open epoch 4"],
        "touches": ["one", "two", "three"],
        "irreversible": ["epoch 4"],
        "invariants": [{ "name": "one_authority", "proven_by": "two of three promise" }],
        "overrides": overrides,
        "facts": [{ "name": "one", "index": 7 }],
        "token": "act_0123",
        "expires_ms": 120_000,
    })
}

fn stale_confirmation() -> Reaction {
    let mut problem = problem("confirmation_stale", 409, "not_executed");
    (problem["detail"], problem["hint"]) = (json!("it moved"), json!("POST /v1/cluster/promote?explain"));
    Reaction::Error(409, problem)
}

#[test]
fn non_interactive_action_prints_plan_and_confirm_command() {
    for yes in [&[][..], &["--yes"]] {
        let fake = FakeServer::always(explained(json!([])));
        let output = fake.cli(&[PROMOTE, yes].concat()).exits(5);
        output.stdout_has(&["open epoch 4"]);
        assert!(!output.stdout.contains("one_authority"), "{output:?}");
        let next = format!(
            "holdfast cluster promote two --reason 'it'\\''s gone' --server {} --confirm act_0123",
            fake.url
        );
        output.stderr_has(&[&next]);
        let notes_yes =
            output.stderr.lines().any(|line| line.starts_with("note: ") && line.contains("--yes"));
        assert_eq!(notes_yes, !yes.is_empty(), "{output:?}");
        let writes = fake.writes();
        assert_eq!(writes.len(), 1);
        assert_eq!(writes[0].line, "POST /v1/cluster/promote?explain");
        assert!(writes[0].text.contains(r#"{"node":"two","reason":"it's gone"}"#), "{}", writes[0].text);
    }
}

#[test]
fn explain_and_verbose_add_the_invariants() {
    let fake = FakeServer::always(explained(json!([])));
    for flag in ["--explain", "--verbose"] {
        fake.cli(&[PROMOTE, &[flag]].concat()).stdout_has(&["one_authority: two of three promise"]);
    }
}

#[test]
fn missing_reason_names_the_flag_without_a_terminal() {
    let fake = FakeServer::always(explained(json!([])));
    fake.cli(&["cluster", "promote", "two"]).fails(2, &["--reason TEXT"]);
    assert_eq!(fake.count(), 0);
    let mut refusal = problem("invalid_request", 400, "not_executed");
    refusal["detail"] = json!("this action requires a reason");
    refusal["path"] = json!("reason");
    let fake = FakeServer::start(move |_| Reaction::Error(400, refusal.clone()));
    let output = fake.cli(&["apps", "delete", "shop", "--confirm", "act_1"]);
    output.stderr_has(&["error: this action requires a reason\n  next: ", "--reason TEXT"]);
}

#[test]
fn hint_omits_override_acknowledgement_phrase() {
    let risk = json!([{ "invariant": "acked_is_durable", "type_this": "lose 3 events" }]);
    let fake = FakeServer::always(explained(risk));
    let output = fake.cli(PROMOTE).exits(5);
    output.stdout_has(&["lose 3 events"]);
    assert!(output.stderr.contains("--acknowledge") && !output.stderr.contains("lose 3"), "{output:?}");
}

#[test]
fn json_outputs_explanation_and_problem() {
    let fake = FakeServer::always(explained(json!([])));
    let output = fake.cli(&[PROMOTE, &["--json"]].concat()).exits(5);
    let shown = output.json().expect("one value");
    assert_eq!(shown, explained(json!([])));
    let problem = output.problem();
    assert_eq!(problem["code"], "confirmation_required");
    fake.cli(&[PROMOTE, &["--explain"]].concat()).success();
    assert!(fake.writes().iter().all(|request| request.line.ends_with("?explain")));
}

#[test]
fn result_names_its_epoch_once() {
    let done = json!({ "outcome": "executed", "done": "two is the leader in epoch 4", "epoch": 4 });
    let output = FakeServer::always(done).cli(&[PROMOTE, &["--confirm", "act_0123"]].concat());
    assert_eq!(output.stdout, "two is the leader in epoch 4.\n");
}

#[test]
fn confirm_token_runs_action_once_non_interactively() {
    let done =
        json!({ "outcome": "executed", "done": "two has authority", "epoch": 4, "event": 12, "gap_ms": 40 });
    let fake = FakeServer::always(done);
    let confirm = ["--confirm", "act_0123", "--acknowledge", "lose 3 events", "--request-id", ID];
    let output = fake.cli(&[PROMOTE, &confirm].concat());
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
    assert_eq!(output.stdout, "two has authority (epoch 4, no writes for 40 ms).\n");
    let writes = fake.writes();
    assert_eq!((writes.len(), writes[0].line.as_str()), (1, "POST /v1/cluster/promote"));
    let text = writes[0].text.to_lowercase();
    for part in [
        "holdfast-confirm: act_0123",
        "holdfast-confirmed-by: script",
        &format!("idempotency-key: {}", ID.to_lowercase()),
        r#""acknowledge":["lose 3 events"]"#,
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
}

#[test]
fn fence_targets_named_or_contacted_member() {
    for (named, sent) in [(Some("two"), r#""node":"two""#), (None, r#""reason":"cut off""#)] {
        let fake = FakeServer::start(|_| stale_confirmation());
        let fence = ["cluster", "fence", "--reason", "cut off", "--confirm", "act_1"];
        let output = fake.cli(&[&fence[..], named.as_slice()].concat());
        let writes = fake.writes();
        assert!(writes[0].line.ends_with("/v1/cluster/fence") && writes[0].text.contains(sent), "{writes:?}");
        assert_eq!(writes[0].text.contains("\"node\""), named.is_some(), "{writes:?}");
        assert_wording!("hint after a stale fence", output.hint());
    }
    holdfast("http://127.0.0.1:1", &["cluster", "fence", "two", "--data-dir", "d"]).exits(2);
}

#[test]
fn stale_confirmation_is_rejected_with_explain_hint() {
    let fake = FakeServer::start(|_| stale_confirmation());
    let output = fake.cli(&[PROMOTE, &["--confirm", "act_1"]].concat()).exits(5);
    output.stderr_has(&["it moved"]);
    assert_wording!("hint after a stale promotion", output.hint());
}

#[test]
fn lost_action_response_is_unknown_and_not_retried() {
    for (args, next) in [
        (PROMOTE, "holdfast cluster status".to_owned()),
        (&["cluster", "remove", "two", "--reason", "sold"], format!("holdfast requests show {ID}")),
    ] {
        let fake = FakeServer::cutting();
        fake.cli(&[args, &["--confirm", "act_1", "--request-id", ID]].concat()).fails(7, &[&next]);
        assert_eq!(fake.writes().len(), 1);
    }
    // An action that the log records as a request is looked up there.
    let fake = losing_responses(executed());
    let remove = ["cluster", "remove", "two", "--reason", "sold", "--confirm", "act_1", "--request-id", ID];
    assert_eq!(fake.cli(&remove).success().stdout, "The log confirms that it was executed.\n");
    assert_eq!(fake.writes().len(), 1);
    let fake = losing_responses(voided(9));
    fake.cli(&remove).exits(5);
    // For other actions the hint is the status of the cluster, and no request is looked up.
    let fake = FakeServer::cutting();
    let output = fake.cli(&["cluster", "fence", "--confirm", "act_1", "--json"]);
    assert_eq!((output.code, fake.count()), (7, 1), "{}", output.stderr);
    let problem = output.problem();
    assert_eq!(problem["outcome"], "unknown");
    assert_eq!(problem["hint"], format!("holdfast cluster status --server {}", fake.url));
    // A preview is read-only, so it is safe to retry.
    FakeServer::cutting().cli(PROMOTE).exits(6);
}

#[test]
fn join_token_goes_to_stdout_and_lost_response_exits_7() {
    let created = json!({ "outcome": "executed", "secret": "hfm_1", "expires": 1_800_000_000_000_u64 });
    let fake = FakeServer::always(created);
    assert_eq!(fake.cli(&["cluster", "join-token"]).success().stdout, "hfm_1\n");
    assert!(fake.writes()[0].text.contains(r#"{"expires_in":"1h"}"#), "{:?}", fake.writes());
    FakeServer::cutting().cli(&["cluster", "join-token"]).exits(7);
    let fake = FakeServer::always(json!({ "outcome": "executed", "event": 41 }));
    assert_eq!(fake.cli(&["cluster", "snapshot"]).stdout, "snapshot of event 41\n");
}

#[test]
fn confirm_command_includes_path_parameters() {
    let delete = ["envs", "delete", "staging", "--org", "acme", "--reason", "over"];
    let fake = FakeServer::always(explained(json!([])));
    let output = fake.cli(&delete).exits(5);
    let next = "holdfast envs delete staging --app shop --org acme --reason over --server ";
    output.stderr_has(&[next, "--confirm act_0123"]);
    let writes = fake.writes();
    assert_eq!(writes[0].line, "POST /v1/orgs/acme/apps/shop/envs/staging/delete?explain");
    assert!(writes[0].text.contains(r#"{"reason":"over"}"#), "{}", writes[0].text);
}

#[test]
fn lossless_action_needs_no_confirmation() {
    let mut free = explained(json!([]));
    free["token"] = "".into();
    let fake = FakeServer::start(move |request| {
        if request.line.ends_with("?explain") {
            Reaction::Ok(free.clone())
        } else {
            Reaction::Ok(json!({ "outcome": "executed", "done": "deleted app shop", "event": 12 }))
        }
    });
    assert_eq!(fake.cli(&["apps", "delete", "shop"]).success().stdout, "Deleted app shop.\n");
    let lines: Vec<String> = fake.writes().iter().map(|request| request.line.clone()).collect();
    let path = "POST /v1/orgs/main/apps/shop/delete";
    assert_eq!(lines, [format!("{path}?explain"), path.to_owned()]);
    assert!(!fake.writes()[1].text.to_lowercase().contains("holdfast-confirm"));
    // `--explain` does not execute the action.
    fake.cli(&["apps", "delete", "shop", "--explain"]).success();
    assert_eq!(fake.writes().len(), 3);
}
