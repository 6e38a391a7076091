//! Servers on external addresses: all client traffic uses TLS, and one fingerprint or the CA certificate is
//! valid for every member.

use crate::cluster::{ALL, saved_fingerprint};
use holdfast_testkit::cluster::ledger;
use holdfast_testkit::cluster::{Cluster, STABLE_LEADER};
use std::process::Stdio;

#[test]
fn requests_forwarding_and_redirects_use_tls() {
    let mut cluster = Cluster::machines(ALL.len());
    cluster.listen_externally();
    cluster.form(ALL.len(), STABLE_LEADER);
    let leader = cluster.wait_leader(&ALL);
    let [one, two] = [1, 2].map(|step| (leader + step) % ALL.len());

    // The context that `cluster init` saved has the address and the fingerprint.
    let pin = saved_fingerprint(&cluster);
    let named = |at: usize| format!("{}#{pin}", cluster.api(at));
    let run = |from: usize, to: &str, words: &[&str]| cluster.run(from, &[words, &["--server", to]].concat());

    // One fingerprint works for all members. A follower forwards a write, and all report its outcome.
    for at in ALL {
        let output = run(one, &named(at), &["cluster", "status", "--json"]);
        assert!(output.stdout.contains(&pin), "{}", output.stdout);
    }
    let id = ledger::new_request_id().to_string();
    let create = ["tokens", "create", "ci", "--role", "viewer", "--request-id", &id];
    run(two, &named(one), &create);
    cluster.caught_up(&ALL);
    for at in ALL {
        let output = run(one, &named(at), &["requests", "show", &id]);
        assert!(output.stdout.contains("executed"), "{}", output.stdout);
    }

    // A client with the CA certificate follows a redirect to the leader's advertised URL.
    let id = ledger::new_request_id().to_string();
    let headers = [("idempotency-key", id.as_str()), ("holdfast-forward", "redirect")];
    let body = ledger::token();
    let sent_on = cluster.post(two, "/v1/tokens", &headers, &body);
    let there = format!("{}/v1/tokens", cluster.api(leader));
    assert_eq!((sent_on.status, sent_on.header("location")), (307, Some(there.as_str())), "{sent_on:?}");
    let curl = |more: &[&str], url: &str| {
        let mut command = cluster.program(one, "curl");
        command.args(["-sS", "--max-time", "20", "--cacert"]).arg(cluster.authority()).args(more).arg(url);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).output().expect("curl: make setup installs it")
    };
    let bearer = format!("authorization: Bearer {}", cluster.token());
    let key = format!("idempotency-key: {id}");
    let body = body.to_string();
    let args = ["-H", &bearer, "-H", &key, "-H", "content-type: application/json", "-d", &body];
    let redirect = ["-H", "holdfast-forward: redirect", "-L", "--location-trusted"];
    let report = ["-w", " %{http_code} %{url_effective}"];
    let done = curl(&[&args[..], &redirect, &report].concat(), &format!("{}/v1/tokens", cluster.api(two)));
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(done.status.success() && text.contains("\"executed\""), "{text} {done:?}");
    assert!(text.ends_with(&format!(" 200 {there}")), "{text}");

    // The outcome is still available after the leader that executed the request is killed.
    let other = named(one);
    cluster.kill(leader);
    cluster.wait_leader(&[one, two]);
    cluster.caught_up(&[one, two]);
    let show = ["requests", "show", &id, "--server", &other];
    let output = cluster.run(two, &show);
    assert!(output.stdout.contains("executed"), "{}", output.stdout);
}
