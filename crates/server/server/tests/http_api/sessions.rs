//! What an app can do with a leaked session cookie, and when a browser has to log in again.

use crate::http_api::{
    console::{PAGES, Visitor, enter, hidden},
    test_server::*,
};
use holdfast_api::{Code, Outcome, TokenRole, routes};
use holdfast_types::{DurationMs, RequestId};
use reqwest::{RequestBuilder, StatusCode};
use serde_json::json;

/// A request with the cookie and every header that a program could forge.
fn with_cookie(api: &TestServer, method: &str, path: &str, cookie: &str) -> RequestBuilder {
    let request = no_redirects().request(method.parse().expect("a method"), format!("{}{path}", api.url()));
    request
        .header("cookie", cookie.as_bytes())
        .header("sec-fetch-site", "same-origin")
        .header("accept", "text/html")
}

fn create_token(visitor: &Visitor<'_>, id: RequestId) -> RequestBuilder {
    let request = visitor.api("POST", routes::TOKEN_CREATE.path()).request_id(id);
    request.json(&json!({ "name": "ci", "role": "owner", "expires_in": "1h" }))
}

#[tokio::test]
async fn cookies_open_nothing() {
    let api = TestServer::start().await;
    let owner = Visitor::new(&api, OWNER).await.again(OWNER).await;
    let viewer = Visitor::new(&api, VIEWER).await;
    let head = api.head();
    let reads = PAGES.into_iter().chain(["/live", "/do/token"]).map(|path| ("GET", path));
    for (method, path) in reads.chain([("POST", "/do/token"), ("POST", "/logout")]) {
        for path in [path.to_owned(), viewer.path(path)] {
            let response = with_cookie(&api, method, &path, &owner.cookie).fetch().await;
            let location = response.headers().get("location").map(|url| url.to_str().expect("text"));
            let is_refused =
                location.is_some_and(|url| url.starts_with("/login?")) || response.status() == 401;
            assert!(is_refused, "{method} {path}: {response:?}");
            let whole = format!("{response:?}") + &response.text().await.expect("text");
            assert!(!whole.contains(&owner.csrf), "{method} {path}: {whole}");
        }
    }
    let login = with_cookie(&api, "GET", "/login?resume", &owner.cookie).fetch_text().await;
    assert!(!login.contains(&owner.csrf));
    // A login with the cookie does not end its session.
    let login = with_cookie(&api, "POST", "/login", &owner.cookie).body(format!("token={VIEWER}"));
    let login = login.header("content-type", "application/x-www-form-urlencoded").fetch().await;
    assert_eq!(login.status(), StatusCode::SEE_OTHER);
    assert_eq!(owner.role_and_org().await, ["owner", "main"]);
    assert_eq!(api.head(), head);

    let without_cookie = with_cookie(&api, "GET", &owner.path("/"), "").fetch().await;
    assert_eq!(without_cookie.status(), StatusCode::SEE_OTHER, "nor is the address of a page enough");
}

#[tokio::test]
async fn a_cookie_alone_keeps_no_session_alive() {
    let api = TestServer::start().await;
    let owner = Visitor::new(&api, OWNER).await;
    for _ in 0..2 {
        api.clock.advance(DurationMs::from_ms(holdfast_server::SESSION_IDLE.as_ms() / 2));
        with_cookie(&api, "GET", "/", &owner.cookie).fetch().await;
    }
    assert!(owner.is_out().await);
}

#[tokio::test]
async fn sibling_domain_cookies_do_not_shadow_session() {
    let api = TestServer::start().await;
    let mut owner = Visitor::new(&api, OWNER).await;
    let viewer = Visitor::new(&api, VIEWER).await;
    owner.cookie = format!("city=Köln; {}; {}", viewer.cookie, owner.cookie);
    assert_eq!(owner.role_and_org().await, ["owner", "main"]);
}

#[tokio::test]
async fn token_user_and_role_changes_require_reauthentication() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Owner).await;
    let password = [("name", "ann"), ("password", PASSWORD)];
    let ann = Visitor::of(&api, &enter(&api, None, &password).await);
    let head = api.head();
    for operation in [
        routes::TOKEN_CREATE.path(),
        routes::OWN_TOKEN_CREATE.path(),
        routes::JOIN_TOKENS.path(),
        routes::MACHINE_TOKENS.path(),
        routes::CLUSTER_JOIN_TOKENS.path(),
        routes::MEMBER_ADD.path(),
        &routes::MEMBER_SET.filled(&["ann"]),
        &routes::MEMBER_LINK.filled(&["ann"]),
    ] {
        let (status, problem) = problem(ann.api("POST", operation)).await;
        assert_eq!((status, problem.code), (403, Code::LoginRequired), "{operation}");
    }
    let page = ann.page("/tokens").await;
    assert!(page.contains("id=\"token-login\"") && !page.contains("/do/token"), "{page}");
    let wrong = enter(&api, Some(&ann), &[("name", "ann"), ("password", "a guess at it")]).await;
    assert_eq!(wrong.status(), StatusCode::UNAUTHORIZED);
    assert_eq!(problem(create_token(&ann, api.id())).await.1.code, Code::LoginRequired);
    assert_eq!(api.head(), head);

    let again = Visitor::of(&api, &enter(&api, Some(&ann), &password).await);
    let id = api.id();
    assert!(ann.is_out().await && again.csrf != ann.csrf, "a thief of the old secrets gains nothing");
    assert_eq!(create_token(&again, id).fetch().await.status(), StatusCode::OK);
    let form = hidden(&again.page("/tokens").await, "token", "request_id");

    api.clock.advance(holdfast_server::REAUTHENTICATION_TTL);
    let (_, late) = problem(create_token(&again, api.id())).await;
    assert_eq!((late.code, late.outcome), (Code::LoginRequired, Outcome::NotExecuted));
    let (_, repeated) = problem(create_token(&again, id)).await;
    assert_eq!((repeated.code, repeated.outcome), (Code::LoginRequired, Outcome::Unknown), "it did run");
    let fields = [("request_id", &*form), ("from_page", "/tokens"), ("name", "typed"), ("role", "viewer")];
    let (status, page) = again.post("token", &fields).await;
    assert_eq!((status, hidden(&page, "token", "name")), (StatusCode::FORBIDDEN, "typed".to_owned()));
    assert!(page.contains("id=\"token-login\""), "{page}");
}
