//! A user who logged in on one member writes through another, and loses access on all at once.

use crate::cluster::ALL;
use holdfast_os::{Clock as _, SystemClock};
use holdfast_server::totp;
use holdfast_testkit::cluster::http_client::{self, ApiResponse, Call};
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{Cluster, TIMEOUT, wait_some};
use serde_json::{Value, json};

const PASSWORD: &str = "tables of green rain";

/// Sends a request without the owner's token.
fn call(cluster: &Cluster, at: usize, request: &Call<'_>) -> ApiResponse {
    http_client::call(cluster.host(at), request, TIMEOUT).expect("a response")
}

fn get(cluster: &Cluster, at: usize, path: &str, headers: &[(&str, &str)]) -> ApiResponse {
    call(cluster, at, &Call { method: "GET", path, headers, body: None })
}

/// A null body is not sent.
fn post(cluster: &Cluster, at: usize, path: &str, headers: &[(&str, &str)], body: &Value) -> ApiResponse {
    let body = Some(body).filter(|body| !body.is_null());
    call(cluster, at, &Call { method: "POST", path, headers, body })
}

fn add_user(cluster: &Cluster, leader: usize) {
    let id = new_request_id().to_string();
    let ann = json!({ "name": "ann", "role": "admin", "password": PASSWORD });
    let added = cluster.call(leader, &Call::post("/v1/members", &[("idempotency-key", &id)], &ann), TIMEOUT);
    assert_eq!(added.expect("a response").status, 200);
}

/// Logs in as soon as the member knows the user. Returns the cookie and the CSRF token.
fn login(cluster: &Cluster, at: usize) -> (String, String) {
    let body = json!({ "name": "ann", "password": PASSWORD });
    let answer = wait_some("a login", || {
        Some(post(cluster, at, "/v1/login", &[], &body)).filter(|answer| answer.status == 200)
    });
    let cookie = answer.header("set-cookie").and_then(|cookie| cookie.split(';').next()).expect("a cookie");
    (cookie.to_owned(), answer.body["csrf"].as_str().expect("a token").to_owned())
}

#[test]
fn session_writes_via_leader_and_ends_with_its_member() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.wait_leader(&ALL);
    let at = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let as_owner = |method: &str, path: &str, body: Option<&Value>| {
        let id = new_request_id().to_string();
        let headers = [("idempotency-key", id.as_str())];
        cluster.call(leader, &Call { method, path, headers: &headers, body }, TIMEOUT).expect("a response")
    };
    let ann = json!({ "name": "ann", "role": "admin", "password": PASSWORD });
    let added = as_owner("POST", "/v1/members", Some(&ann));
    assert_eq!(added.status, 200, "{added:?}");

    let (cookie, csrf) = login(&cluster, at);
    let id = new_request_id().to_string();
    let session = [
        ("cookie", cookie.as_str()),
        ("origin", "http://holdfast"),
        ("holdfast-csrf", csrf.as_str()),
        ("idempotency-key", id.as_str()),
    ];
    let token = json!({ "name": "made", "role": "viewer", "expires_in": "1h" });
    let made = post(&cluster, at, "/v1/tokens", &session, &token);
    assert_eq!(made.status, 200, "forwarded to the leader: {made:?}");
    let without = post(&cluster, at, "/v1/tokens", &session[..2], &token);
    assert_eq!(without.status, 401, "no CSRF token: {without:?}");
    let elsewhere = get(&cluster, other, "/v1/whoami", &session[..3]);
    assert_eq!(elsewhere.status, 401, "the session belongs to the member that opened it: {elsewhere:?}");
    let me = get(&cluster, at, "/v1/whoami", &session[..3]);
    let person = me.body["principal"].as_str().expect("a person").to_owned();
    for event in 1..40 {
        let header_value = format!("{person} {event}");
        let vouched = get(&cluster, leader, "/v1/whoami", &[("holdfast-vouched", &header_value)]);
        assert_eq!(vouched.status, 401, "clients cannot vouch");
    }

    by_token(&cluster, at, leader);

    let gone = as_owner("DELETE", "/v1/members/ann", None);
    assert_eq!(gone.status, 200, "{gone:?}");
    let token = json!({ "name": "late", "role": "viewer", "expires_in": "1h" });
    let late = post(&cluster, at, "/v1/tokens", &session, &token);
    assert_eq!(late.status, 401, "the leader knows at once: {late:?}");
    cluster.stop(at);
    cluster.start(at);
    let after = get(&cluster, at, "/v1/whoami", &session[..3]);
    assert_eq!(after.status, 401, "the session ends when its server restarts: {after:?}");
}

/// Runs the same checks for a console session opened with a token.
fn by_token(cluster: &Cluster, at: usize, leader: usize) {
    let own = ("origin", "http://holdfast");
    let form = Value::String(format!("token={}&to=%2Ftokens", cluster.token()));
    let log_in = |headers: &[(&str, &str)]| {
        let entered = post(cluster, at, "/login", headers, &form);
        let cookie = entered.header("set-cookie").and_then(|cookie| cookie.split(';').next());
        let csrf = entered.header("location").and_then(|page| page.split('/').nth(2));
        [cookie, csrf].map(|secret| secret.unwrap_or_else(|| panic!("{entered:?}")).to_owned())
    };
    let [cookie, csrf] = log_in(&[own]);
    let id = new_request_id().to_string();
    let first = [("cookie", &*cookie), own, ("holdfast-csrf", &*csrf)];
    let early = post(cluster, at, "/v1/tokens", &first, &Value::Null);
    assert_eq!(early.body["code"], "login_required", "it is not forwarded: {early:?}");
    let [cookie, csrf] = log_in(&first);
    let session = [("cookie", &*cookie), own, ("holdfast-csrf", &*csrf), ("idempotency-key", &*id)];
    let token = json!({ "name": "by-token", "role": "viewer", "expires_in": "1h" });
    let made = post(cluster, at, "/v1/tokens", &session, &token);
    assert_eq!(made.status, 200, "forwarded to the leader: {made:?}");
    let me = get(cluster, at, "/v1/whoami", &session[..3]);
    let token = me.body["token"].as_str().expect("a token");
    for path in ["/v1/whoami", "/v1/tokens"] {
        let vouched = get(cluster, leader, path, &[("holdfast-vouched", token)]);
        assert_eq!(vouched.status, 401, "clients cannot vouch: {vouched:?}");
    }
    let out = post(cluster, at, "/logout", &session[..3], &Value::Null);
    assert_eq!(out.status, 303, "{out:?}");
    let after = get(cluster, at, "/v1/whoami", &session[..3]);
    assert_eq!(after.status, 401, "logged out: {after:?}");
}

#[test]
fn code_of_a_second_factor_works_once_in_the_cluster_and_also_without_quorum() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.wait_leader(&ALL);
    let at = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    add_user(&cluster, leader);
    login(&cluster, at);

    let offer =
        post(&cluster, at, "/v1/login/enrolment", &[], &json!({ "name": "ann", "password": PASSWORD }));
    let secret = offer.body["secret"]
        .as_str()
        .and_then(totp::Secret::from_base32)
        .unwrap_or_else(|| panic!("{offer:?}"));
    let now = SystemClock.now();
    let first = json!({ "name": "ann", "password": PASSWORD, "enrolment": offer.body["id"], "code": secret.code_at(now) });
    let enrolled = post(&cluster, at, "/v1/login", &[], &first);
    assert_eq!(enrolled.status, 200, "{enrolled:?}");

    let with_code = |code: &Value| json!({ "name": "ann", "password": PASSWORD, "code": code });
    let recovery_codes = &enrolled.body["recovery_codes"];
    assert_eq!(post(&cluster, at, "/v1/login", &[], &with_code(&recovery_codes[0])).status, 200);
    for member in [leader, other] {
        let without_code = json!({ "name": "ann", "password": PASSWORD });
        wait_some("the factor", || {
            (post(&cluster, member, "/v1/login", &[], &without_code).status == 401).then_some(())
        });
        assert_eq!(post(&cluster, member, "/v1/login", &[], &with_code(&recovery_codes[0])).status, 401);
    }

    cluster.kill_all(&[leader, other]);
    let next_code = with_code(&json!(secret.code_at(now.plus(totp::STEP))));
    assert_eq!(post(&cluster, at, "/v1/login", &[], &next_code).status, 200);
    assert_eq!(post(&cluster, at, "/v1/login", &[], &next_code).status, 401);
    assert_eq!(post(&cluster, at, "/v1/login", &[], &with_code(&recovery_codes[1])).status, 503);
}

/// The first enrolment needs the leader, which creates the cluster's key.
#[test]
fn first_enrolment_waits_for_a_leader_and_is_confirmed_at_once() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.wait_leader(&ALL);
    let at = (leader + 1) % 3;
    add_user(&cluster, leader);
    login(&cluster, at);
    cluster.kill_all(&[leader]);

    // A slow election may outlast the wait of one request, but that is no fault of a key.
    let offer = wait_some("an offer", || {
        let login = json!({ "name": "ann", "password": PASSWORD });
        let answer = post(&cluster, at, "/v1/login/enrolment", &[], &login);
        assert_ne!(answer.body["code"], "secrets_sealed", "{answer:?}");
        if answer.status == 200 { Some(answer) } else { None }
    });

    let secret = offer.body["secret"].as_str().and_then(totp::Secret::from_base32).expect("a secret");
    let code = secret.code_at(SystemClock.now());
    let first = json!({ "name": "ann", "password": PASSWORD, "enrolment": offer.body["id"], "code": code });
    let enrolled = post(&cluster, at, "/v1/login", &[], &first);
    assert_eq!(enrolled.status, 200, "{enrolled:?}");
}
