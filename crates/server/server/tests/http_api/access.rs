//! Authorization: every API route, with every kind of wrong token.

use crate::http_api::test_server::*;
use holdfast_api::{Code, RequestVerdict, routes};
use holdfast_golden::assert_wording;
use std::collections::BTreeSet;

/// Every operation, with its path parameters set to resources that exist.
pub fn everything(org: &str) -> Vec<(String, &'static str, String)> {
    let mut all = Vec::new();
    for operation in routes::ALL {
        let filled = operation
            .path
            .replace("{org}", org)
            .replace("{app}", "shop")
            .replace("{env}", "prod")
            .replace("{name}", "apps")
            .replace("{node}", "one")
            .replace("{volume}", "data")
            .replace("{ask}", "1")
            .replace("{namespace}", "shop%2Fprod")
            .replace("{key}", "db%2Furl")
            .replace("{change}", "chg_00000000000000000000000001")
            .replace("{deploy}", "dep_00000000000000000000000001")
            .replace("{id}", "00000000000000000000000001");
        all.push((operation.method.to_owned(), operation.path, filled));
    }
    all
}

pub fn is_open(path: &str) -> bool {
    let open = [
        routes::HEALTH_LIVE.path(),
        routes::HEALTH_READY.path(),
        routes::METRICS.path(),
        routes::OPENAPI.path(),
        routes::VERSION.path(),
        routes::ENROL.path(),
        routes::LOGIN.path(),
        routes::LOGIN_ENROL.path(),
        routes::LOGIN_CODE_RECORD.path(),
        routes::GIT_NOTIFY.path(),
    ];
    open.contains(&path)
}

async fn all_answer(
    api: &TestServer,
    secret: Option<&str>,
    status: u16,
    fits: impl Fn(&str, &str) -> bool,
) -> usize {
    let mut count = 0;
    for (method, path, url) in everything("main") {
        if is_open(path) || !fits(&method, path) {
            continue;
        }
        let mut request = api.bare(&method, &url);
        if let Some(secret) = secret {
            request = request.bearer_auth(secret);
        }
        let (got, problem) = problem(request).await;
        assert_eq!(got, status, "{method} {path} with {secret:?}: {problem:?}");
        count += 1;
    }
    count
}

#[tokio::test]
async fn rejects_requests_without_valid_token() {
    let api = TestServer::with_shop().await;
    let head = api.head();
    for secret in [None, Some("hf_unknown"), Some(EXPIRED), Some(REVOKED), Some("")] {
        assert!(all_answer(&api, secret, 401, |_, _| true).await > 30);
    }
    let (status, basic) =
        problem(api.bare("GET", routes::WHOAMI.path()).header("authorization", "Basic abc")).await;
    assert_eq!((status, basic.code), (401, Code::Unauthenticated));
    let (_, expired) = problem(api.bare("GET", routes::WHOAMI.path()).bearer_auth(EXPIRED)).await;
    assert_wording!("expired token", expired.detail);
    assert!(expired.hint.is_some(), "{expired:?}");
    assert_eq!(api.head(), head, "nothing was written for any of them");
}

#[tokio::test]
async fn rejects_malformed_tokens() {
    let api = TestServer::with_shop().await;
    let head = api.head();
    let long = format!("Bearer {}", "a".repeat(10_000));
    let owner_twice = format!("Bearer {OWNER} {OWNER}");
    for header in [
        "",
        "Bearer",
        "Bearer ",
        "Basic aGZfb3duZXI6",
        OWNER,
        "Bearer hf_",
        "Bearer \u{e9}",
        "Token hf_owner",
        long.as_str(),
        owner_twice.as_str(),
    ] {
        for (method, path, url) in everything("main").into_iter().filter(|(_, path, _)| !is_open(path)) {
            let value = reqwest::header::HeaderValue::from_bytes(header.as_bytes()).expect("a header");
            let (status, problem) = problem(api.bare(&method, &url).header("authorization", value)).await;
            assert_eq!((status, problem.code), (401, Code::Unauthenticated), "{method} {path} {header:?}");
            assert!(!problem.detail.contains("hf_owner"), "no secret comes back: {problem:?}");
        }
    }
    assert_eq!(api.head(), head, "nothing was written for any of them");
}

#[tokio::test]
async fn viewer_cannot_write_or_read_server_state() {
    let api = TestServer::with_shop().await;
    let head = api.head();
    // Self-service routes need a user, and are tested with users.
    let is_own = |path: &str| path.starts_with("/v1/whoami/") || path == routes::LOGOUT.path();
    // Any reader of configuration may report its release, and each namespace names its reviewers: the domain
    // checks these.
    let is_judged_later = |path: &str| {
        [
            routes::CONFIG_CLIENTS.path(),
            routes::CHANGE_COMMENT.path(),
            routes::CHANGE_APPROVE.path(),
            routes::CHANGE_REJECT.path(),
            routes::CHANGE_WITHDRAW.path(),
            routes::CHANGE_SCHEDULE.path(),
            routes::CHANGE_PUBLISH.path(),
            routes::CHANGE_ROLLOUT.path(),
            routes::CONFIG_ROLLOUT.path(),
        ]
        .contains(&path)
    };
    let is_write = |method: &str, path: &str| method != "GET" && !is_own(path) && !is_judged_later(path);
    let writes = all_answer(&api, Some(VIEWER), 403, is_write).await;
    assert!(writes >= 14, "{writes}");
    let infrastructure = [
        routes::NODES.path(),
        routes::TOKENS.path(),
        routes::AGENT_STREAM.path(),
        routes::EDGE_STREAM.path(),
    ];
    all_answer(&api, Some(VIEWER), 403, |method, path| method == "GET" && infrastructure.contains(&path))
        .await;
    assert_eq!(api.head(), head);
    assert!(api.client(VIEWER).read(routes::ENV, SHOP_PROD).await.is_ok());
}

#[tokio::test]
async fn node_credentials_and_user_tokens_have_disjoint_paths() {
    let api = TestServer::with_shop().await;
    all_answer(&api, Some(NODE_ONE), 403, |_, path| !path.starts_with("/v1/node/")).await;
    all_answer(&api, Some(OWNER), 403, |_, path| path.starts_with("/v1/node/")).await;
    all_answer(&api, Some(JOIN), 403, |_, _| true).await;
}

#[tokio::test]
async fn other_orgs_resources_return_not_found() {
    let api = TestServer::with_shop().await;
    let mut seen = BTreeSet::new();
    let foreign = everything("main");
    let nowhere = everything("nowhere");
    for ((method, path, theirs), (_, _, none)) in foreign.into_iter().zip(nowhere) {
        // Node routes are closed to users of any org.
        if !path.contains("{org}") || path.starts_with("/v1/node/") {
            continue;
        }
        let request = |url: &str| api.bare(&method, url).bearer_auth(FOREIGN).request_id(api.id());
        let (status, foreign) = problem(request(&theirs)).await;
        let (other_status, missing) = problem(request(&none)).await;
        assert_eq!((status, other_status), (404, 404), "{method} {path}: {foreign:?}");
        assert_eq!(foreign.detail.replace("main", "nowhere"), missing.detail, "{method} {path}");
        assert_eq!((foreign.code, &foreign.hint), (missing.code, &missing.hint));
        seen.insert(path);
    }
    assert!(seen.len() >= 16, "{seen:?}");
}

#[tokio::test]
async fn routes_without_org_in_path_are_isolated_too() {
    let api = TestServer::start().await;
    let receipt = api.apply(IMAGE).await;
    let foreign = api.client(FOREIGN);
    let seen = foreign.read(routes::REQUEST, &[&receipt.request_id]).await.expect("an answer");
    assert_eq!(seen.state, RequestVerdict::NotSeen);
    assert_eq!(code(foreign.start(routes::REQUEST_VOID, &[&receipt.request_id]).await), Code::NotFound);
    let own = api.owner().rows(routes::TOKENS, &[]).await.expect("tokens");
    assert_eq!(foreign.rows(routes::TOKENS, &[]).await.expect("tokens").len(), 1);
    let revoked = foreign.order(routes::TOKEN_REVOKE, &[&own[0].id], api.id()).await.expect_err("not theirs");
    assert_eq!(revoked.code(), Some(Code::NotFound));
    let of_apps = ["app", "environment", "release", "deploy", "route"];
    assert!(all_events(&foreign).await.iter().all(|event| !of_apps.contains(&event.subject.kind.as_str())));
}

#[tokio::test]
async fn every_bad_request_returns_problem_details() {
    let api = TestServer::start().await;
    let (status, none) = problem(api.bare("GET", "/v2/nothing")).await;
    assert_eq!((status, none.code), (404, Code::NotFound));
    let response = api.bare("PUT", routes::NODES.path()).bearer_auth(OWNER).fetch().await;
    assert_eq!(response.headers()["allow"], "GET");
    let (status, wrong) = problem(api.bare("PUT", routes::NODES.path()).bearer_auth(OWNER)).await;
    assert_eq!((status, wrong.code), (405, Code::InvalidRequest));
    let (status, query) = problem(api.bare("GET", "/v1/events?after=x").bearer_auth(OWNER)).await;
    assert_eq!((status, query.code), (400, Code::InvalidRequest));
    let (status, path) = problem(api.bare("GET", "/v1/orgs/%FF/apps").bearer_auth(OWNER)).await;
    assert_eq!((status, path.code), (400, Code::InvalidRequest));
    let bad = api.bare("POST", "/v1/orgs/main/apply").bearer_auth(OWNER);
    let (status, bad) = problem(bad.request_id(api.id()).body("{\n  nonsense")).await;
    assert_eq!((status, bad.code), (400, Code::InvalidRequest));
    assert_eq!(bad.path.as_deref(), Some("line 2, column 3"), "{bad:?}");
    assert!(bad.request_id.is_some());
}
