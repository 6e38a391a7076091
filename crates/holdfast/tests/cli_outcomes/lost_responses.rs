//! Lost responses: where the outcome is looked up, and what is printed.

use super::*;

#[test]
fn outcome_lookup_fails_over_to_another_server() {
    let first = FakeServer::cutting();
    let second = losing_responses(executed());
    let both = format!("{},{}", first.url, second.url);
    scale(&both).success().stdout_has(&["event 42 (scale.set)"]);
    assert_eq!((first.writes().len(), second.writes().len()), (1, 0), "sent once, and to the first");
    // No server knows the outcome: the suggested commands name the same servers.
    let second = losing_responses(not_seen());
    let both = format!("{},{}", first.url, second.url);
    let output = scale(&both).exits(7);
    for verb in ["show", "void"] {
        output.stderr_has(&[&format!("holdfast requests {verb} {ID} --server {both}")]);
    }
}

#[test]
fn json_lost_response_prints_one_problem_with_outcome() {
    let args = ["scale", "web=3", "--no-wait", "--json", "--request-id", ID];
    for (verdict, exit, outcome) in [
        (not_seen(), 7, "unknown"),
        (voided(9), 5, "not_executed"),
        (refused("conflict", "gone"), 5, "not_executed"),
    ] {
        let fake = losing_responses(verdict);
        let output = fake.cli(&args);
        assert_eq!((output.code, output.stdout.as_str()), (exit, ""), "{}", output.stderr);
        let problem = output.problem();
        assert_eq!((&problem["outcome"], &problem["request_id"]), (&json!(outcome), &json!(ID)), "{problem}");
    }
    let fake = losing_responses(executed());
    let output = fake.cli(&args);
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
    let receipt = output.json().expect("one object");
    assert_eq!(receipt["outcome"], "executed");
}

#[test]
fn verbose_prints_request_id_before_sending() {
    let fake = FakeServer::cutting();
    let output = fake.cli(&["scale", "web=3", "--no-wait", "--verbose"]).exits(7);
    let first = output.stderr.lines().next().unwrap_or_default().to_owned();
    let id = first.strip_prefix("request ").expect("its id, and nothing before it");
    let writes = fake.writes();
    let text = writes[0].text.to_lowercase();
    assert!(text.contains(&format!("idempotency-key: {}", id.to_lowercase())), "{text}");
}
