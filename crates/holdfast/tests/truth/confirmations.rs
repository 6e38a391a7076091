//! Guarded acts from the command line: nothing runs without a token that was shown, and what is not
//! known is said.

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

fn problem(status: u16, code: &str, exit_outcome: &str) -> Reaction {
    Reaction::Answer(
        status,
        json!({
            "type": format!("docs/errors/{code}.md"), "title": "t", "status": status, "code": code,
            "detail": "it moved", "outcome": exit_outcome, "hint": "POST /v1/cluster/promote?explain",
        }),
    )
}

#[test]
fn non_interactive_action_prints_plan_and_confirm_command() {
    for yes in [&[][..], &["--yes"]] {
        let fake = Fake::start(|_| Reaction::Answer(200, explained(json!([]))));
        let output = holdfast(&fake.url, &[PROMOTE, yes].concat());
        assert_eq!(output.code, 5, "{}", output.err);
        assert!(
            output.out.contains("open epoch 4") && output.out.contains("two of three promise"),
            "{}",
            output.out
        );
        let next = format!(
            "holdfast cluster promote two --reason 'it'\\''s gone' --server {} --confirm act_0123",
            fake.url
        );
        assert!(output.err.contains(&next), "{}", output.err);
        assert_eq!(output.err.contains("--yes does not confirm"), !yes.is_empty());
        let writes = fake.writes();
        assert_eq!(writes.len(), 1);
        assert_eq!(writes[0].line, "POST /v1/cluster/promote?explain");
        assert!(writes[0].text.contains(r#"{"node":"two","reason":"it's gone"}"#), "{}", writes[0].text);
    }
}

#[test]
fn hint_omits_override_acknowledgement_phrase() {
    let risk = json!([{ "invariant": "acked_is_durable", "type_this": "lose 3 events" }]);
    let fake = Fake::start(move |_| Reaction::Answer(200, explained(risk.clone())));
    let output = holdfast(&fake.url, PROMOTE);
    assert_eq!(output.code, 5);
    assert!(output.out.contains("lose 3 events"), "{}", output.out);
    assert!(output.err.contains("--acknowledge") && !output.err.contains("lose 3"), "{}", output.err);
}

#[test]
fn json_outputs_explanation_and_problem() {
    let fake = Fake::start(|_| Reaction::Answer(200, explained(json!([]))));
    let output = holdfast(&fake.url, &[PROMOTE, &["--json"]].concat());
    assert_eq!(output.code, 5);
    let shown: Value = serde_json::from_str(&output.out).expect("one value");
    assert_eq!(shown, explained(json!([])));
    let problem: Value = serde_json::from_str(&output.err).expect("one problem");
    assert_eq!(problem["code"], "confirmation_required");
    assert_eq!(holdfast(&fake.url, &[PROMOTE, &["--explain"]].concat()).code, 0);
    assert!(fake.writes().iter().all(|heard| heard.line.ends_with("?explain")));
}

#[test]
fn confirm_token_runs_action_once_non_interactively() {
    let done =
        json!({ "outcome": "executed", "done": "two has authority", "epoch": 4, "event": 12, "gap_ms": 40 });
    let fake = Fake::start(move |_| Reaction::Answer(200, done.clone()));
    let confirm = ["--confirm", "act_0123", "--acknowledge", "lose 3 events", "--request-id", ID];
    let output = holdfast(&fake.url, &[PROMOTE, &confirm].concat());
    assert_eq!((output.code, output.err.as_str()), (0, ""));
    assert_eq!(output.out, "two has authority (epoch 4, event 12, no writes for 40 ms)\n");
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
        let fake = Fake::start(|_| problem(409, "confirmation_stale", "not_executed"));
        let fence = ["cluster", "fence", "--reason", "cut off", "--confirm", "act_1"];
        let output = holdfast(&fake.url, &[&fence[..], named.as_slice()].concat());
        let writes = fake.writes();
        assert!(writes[0].line.ends_with("/v1/cluster/fence") && writes[0].text.contains(sent), "{writes:?}");
        assert_eq!(writes[0].text.contains("\"node\""), named.is_some(), "{writes:?}");
        assert!(output.err.contains("next: the same command without --confirm"), "{}", output.err);
    }
    let both = holdfast("http://127.0.0.1:1", &["cluster", "fence", "two", "--data-dir", "d"]);
    assert_eq!(both.code, 2, "{}", both.err);
}

#[test]
fn stale_confirmation_is_rejected_with_explain_hint() {
    let fake = Fake::start(|_| problem(409, "confirmation_stale", "not_executed"));
    let output = holdfast(&fake.url, &[PROMOTE, &["--confirm", "act_1"]].concat());
    assert_eq!(output.code, 5);
    assert!(
        output.err.contains("it moved") && output.err.contains("next: the same command without --confirm"),
        "{}",
        output.err
    );
}

#[test]
fn lost_action_response_is_unknown_and_not_retried() {
    for (args, next) in [
        (PROMOTE, "holdfast cluster status".to_owned()),
        (&["cluster", "remove", "two", "--reason", "sold"], format!("holdfast requests show {ID}")),
    ] {
        let fake = Fake::start(|_| Reaction::Cut);
        let output = holdfast(&fake.url, &[args, &["--confirm", "act_1", "--request-id", ID]].concat());
        assert_eq!(output.code, 7, "{}", output.err);
        assert!(output.err.contains(&next), "{}", output.err);
        assert_eq!(fake.writes().len(), 1);
    }
    // What is a request in the log is looked up there.
    let fake = losing(state("executed", true, Some(42), None, None));
    let remove = ["cluster", "remove", "two", "--reason", "sold", "--confirm", "act_1", "--request-id", ID];
    let output = holdfast(&fake.url, &remove);
    assert_eq!(
        (output.code, output.out.as_str()),
        (0, "confirmed by the log: executed (event 42)\n"),
        "{}",
        output.err
    );
    assert_eq!(fake.writes().len(), 1);
    let fake = losing(state("voided", true, Some(9), Some("by its owner"), None));
    assert_eq!(holdfast(&fake.url, &remove).code, 5);
    // What is not is told by the state of the cluster, and no request is asked for in vain.
    let fake = Fake::start(|_| Reaction::Cut);
    let output = holdfast(&fake.url, &["cluster", "fence", "--confirm", "act_1", "--json"]);
    assert_eq!((output.code, fake.count()), (7, 1), "{}", output.err);
    let problem: Value = serde_json::from_str(&output.err).expect("one problem");
    assert_eq!(problem["outcome"], "unknown");
    assert_eq!(problem["hint"], format!("holdfast cluster status --server {}", fake.url));
    // The explanation changes nothing: it may be asked for again.
    let fake = Fake::start(|_| Reaction::Cut);
    assert_eq!(holdfast(&fake.url, PROMOTE).code, 6);
}

#[test]
fn join_token_goes_to_stdout_and_lost_response_exits_7() {
    let fake = Fake::start(|_| {
        Reaction::Answer(
            200,
            json!({ "outcome": "executed", "secret": "hfm_1", "expires": 1_800_000_000_000_u64 }),
        )
    });
    let output = holdfast(&fake.url, &["cluster", "join-token"]);
    assert_eq!((output.code, output.out.as_str()), (0, "hfm_1\n"));
    assert!(fake.writes()[0].text.contains(r#"{"expires_in":"1h"}"#), "{:?}", fake.writes());
    let cut = Fake::start(|_| Reaction::Cut);
    assert_eq!(holdfast(&cut.url, &["cluster", "join-token"]).code, 7);
    let fake = Fake::start(|_| Reaction::Answer(200, json!({ "outcome": "executed", "event": 41 })));
    assert_eq!(holdfast(&fake.url, &["cluster", "snapshot"]).out, "snapshot of event 41\n");
}

#[test]
fn confirm_command_includes_path_parameters() {
    let delete = ["envs", "delete", "staging", "--org", "acme", "--reason", "over"];
    let fake = Fake::start(|_| Reaction::Answer(200, explained(json!([]))));
    let output = holdfast(&fake.url, &delete);
    assert_eq!(output.code, 5, "{}", output.err);
    let next = "holdfast envs delete staging --app shop --org acme --reason over --server ";
    assert!(output.err.contains(next) && output.err.contains("--confirm act_0123"), "{}", output.err);
    let writes = fake.writes();
    assert_eq!(writes[0].line, "POST /v1/orgs/acme/apps/shop/envs/staging/delete?explain");
    assert!(writes[0].text.contains(r#"{"reason":"over"}"#), "{}", writes[0].text);
}

#[test]
fn lossless_action_needs_no_confirmation() {
    let mut free = explained(json!([]));
    free["token"] = "".into();
    let shown = free.clone();
    let fake = Fake::start(move |heard| {
        if heard.line.ends_with("?explain") {
            Reaction::Answer(200, shown.clone())
        } else {
            Reaction::Answer(200, json!({ "outcome": "executed", "done": "deleted app shop", "event": 12 }))
        }
    });
    let output = holdfast(&fake.url, &["apps", "delete", "shop"]);
    assert_eq!((output.code, output.out.as_str()), (0, "deleted app shop (event 12)\n"), "{}", output.err);
    let lines: Vec<String> = fake.writes().iter().map(|heard| heard.line.clone()).collect();
    let path = "POST /v1/orgs/main/apps/shop/delete";
    assert_eq!(lines, [format!("{path}?explain"), path.to_owned()]);
    assert!(!fake.writes()[1].text.to_lowercase().contains("holdfast-confirm"));
    // To explain is not to do.
    assert_eq!(holdfast(&fake.url, &["apps", "delete", "shop", "--explain"]).code, 0);
    assert_eq!(fake.writes().len(), 3);
}
