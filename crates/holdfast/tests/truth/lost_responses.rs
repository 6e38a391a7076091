//! Answers that are lost: who is asked instead, and what is printed of it.

use super::*;

#[test]
fn outcome_lookup_fails_over_to_another_server() {
    let first = Fake::start(|_| Reaction::Cut);
    let verdict = state("executed", true, Some(42), None, None);
    let second = losing(verdict);
    let both = format!("{},{}", first.url, second.url);
    let output = scale(&both);
    assert_eq!(output.code, 0, "{}", output.err);
    assert!(output.out.contains("event 42 (scale.set)"), "{}", output.out);
    assert_eq!((first.writes().len(), second.writes().len()), (1, 0), "sent once, and to the first");
    // No server knows the outcome: the suggested commands name the same servers.
    let second = losing(state("not_seen", false, None, None, None));
    let both = format!("{},{}", first.url, second.url);
    let output = scale(&both);
    assert_eq!(output.code, 7, "{}", output.err);
    for verb in ["show", "void"] {
        assert!(
            output.err.contains(&format!("holdfast requests {verb} {ID} --server {both}")),
            "{}",
            output.err
        );
    }
}

#[test]
fn json_lost_response_prints_one_problem_with_outcome() {
    let args = ["scale", "web=3", "--no-wait", "--json", "--request-id", ID];
    for (verdict, exit, outcome) in [
        (state("not_seen", false, None, None, None), 7, "unknown"),
        (state("voided", true, Some(9), Some("by its owner"), None), 5, "not_executed"),
        (state("refused", true, Some(9), Some("gone"), Some("conflict")), 5, "not_executed"),
    ] {
        let fake = losing(verdict);
        let output = holdfast(&fake.url, &args);
        assert_eq!((output.code, output.out.as_str()), (exit, ""), "{}", output.err);
        let problem: Value = serde_json::from_str(&output.err).expect("one object and nothing beside it");
        assert_eq!((&problem["outcome"], &problem["request_id"]), (&json!(outcome), &json!(ID)), "{problem}");
    }
    let fake = losing(state("executed", true, Some(42), None, None));
    let output = holdfast(&fake.url, &args);
    assert_eq!((output.code, output.err.as_str()), (0, ""));
    let receipt: Value = serde_json::from_str(&output.out).expect("one object");
    assert_eq!(receipt["outcome"], "executed");
}

#[test]
fn generated_request_id_is_printed_before_sending() {
    let fake = Fake::start(|_| Reaction::Cut);
    let output = holdfast(&fake.url, &["scale", "web=3", "--no-wait"]);
    assert_eq!(output.code, 7, "{}", output.err);
    let first = output.err.lines().next().unwrap_or_default().to_owned();
    let id = first.strip_prefix("request ").expect("its id, and nothing before it");
    let writes = fake.writes();
    let heard = writes[0].text.to_lowercase();
    assert!(heard.contains(&format!("idempotency-key: {}", id.to_lowercase())), "{heard}");
}
