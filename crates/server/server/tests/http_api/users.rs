//! Users of an org: passwords, sessions and tokens, and the access each grants until it is revoked.

use crate::http_api::{
    access::{everything, is_open},
    test_server::*,
};
use holdfast_api::{
    ClientError, Code, LoginRequest, OwnTokenRequest, Password, PasswordChange, PersonChange, PersonRequest,
    Problem, Session, TokenRole, Whoami, routes,
};
use holdfast_os::Clock as _;
use holdfast_types::{DurationMs, PersonId};
use reqwest::StatusCode;

const OTHER: &str = "seven rivers in winter";

async fn login(api: &TestServer, called: &str, password: &str) -> Result<Session, ClientError> {
    let request = LoginRequest::new(called, Password::new(password));
    api.client("").login(&request, None).await
}

/// A session as a browser has it: cookie and CSRF token.
struct Browser {
    cookie: String,
    csrf: String,
    origin: String,
}

impl Browser {
    async fn open(api: &TestServer, called: &str) -> Self {
        let body = serde_json::json!({ "name": called, "password": PASSWORD });
        let answer = api.bare("POST", routes::LOGIN.path()).json(&body).fetch().await;
        assert_eq!(answer.status(), StatusCode::OK);
        let set = answer.headers()["set-cookie"].to_str().expect("text").to_owned();
        assert!(set.contains("HttpOnly") && set.contains("SameSite=Strict"), "{set}");
        let cookie = set.split(';').next().expect("a pair").to_owned();
        let answer: serde_json::Value = answer.json().await.expect("JSON");
        Self { cookie, csrf: answer["csrf"].as_str().expect("a token").to_owned(), origin: api.url() }
    }

    fn read(&self, api: &TestServer, path: &str) -> reqwest::RequestBuilder {
        api.bare("GET", path).header("cookie", &self.cookie).header(routes::CSRF, &self.csrf)
    }

    fn write(&self, api: &TestServer, method: &str, path: &str) -> reqwest::RequestBuilder {
        let request = api.bare(method, path).header("cookie", &self.cookie).header("origin", &self.origin);
        let request = request.header(routes::CSRF, &self.csrf);
        request.request_id(api.id())
    }

    async fn status(&self, api: &TestServer) -> u16 {
        self.read(api, routes::WHOAMI.path()).fetch().await.status().as_u16()
    }
}

const fn almost_idle() -> DurationMs {
    DurationMs::from_ms(holdfast_server::SESSION_IDLE.as_ms() - 1000)
}

#[tokio::test]
async fn login_creates_session_that_identifies_user() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Developer).await;
    let browser = Browser::open(&api, "ann").await;
    let who: Whoami = browser.read(&api, routes::WHOAMI.path()).fetch_json().await;
    assert_eq!((who.role, who.member, who.token), (TokenRole::Developer, Some(name("ann")), None));
    let apply = browser.write(&api, "POST", "/v1/orgs/main/apply").json(&shop(IMAGE));
    assert_eq!(apply.fetch().await.status(), StatusCode::OK);
    let events = all_events(&api.owner()).await;
    let made = events.iter().find(|row| row.kind == "app.created").expect("one");
    assert_eq!(made.actor, who.principal, "the log says who it was");
    let refused = browser.write(&api, "POST", routes::MEMBERS.path()).fetch().await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    let out = browser.write(&api, "POST", routes::LOGOUT.path()).fetch().await;
    assert_eq!(out.status(), StatusCode::NO_CONTENT);
    assert_eq!(browser.status(&api).await, 401);
}

#[tokio::test]
async fn session_writes_require_csrf_token_and_same_origin() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Owner).await;
    let browser = Browser::open(&api, "ann").await;
    let head = api.head();
    let bare = || {
        let request = api.bare("POST", "/v1/orgs/main/apply").header("cookie", &browser.cookie);
        let request = request.json(&shop(IMAGE));
        request.request_id(api.id())
    };
    let csrf = browser.csrf.as_str();
    let own = browser.origin.as_str();
    for request in
        [bare(), bare().header("origin", own), bare().header("origin", own).header(routes::CSRF, "guessed")]
    {
        assert_eq!(problem(request).await.0, 401);
    }
    for request in [
        bare().header(routes::CSRF, csrf),
        bare().header("origin", "http://evil.example").header(routes::CSRF, csrf),
        bare().header("sec-fetch-site", "cross-site").header("origin", own).header(routes::CSRF, csrf),
    ] {
        let (status, problem) = problem(request).await;
        assert_eq!((status, problem.code), (403, Code::Forbidden), "{problem:?}");
    }
    assert_eq!(api.head(), head, "nothing was written");
    let sent = bare().header("origin", own).header(routes::CSRF, csrf).fetch().await;
    assert_eq!(sent.status(), StatusCode::OK);
}

#[tokio::test]
async fn every_operation_requires_session_and_csrf_token() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Owner).await;
    api.add_user("bea", TokenRole::Owner).await;
    api.apply(IMAGE).await;
    let ann = Browser::open(&api, "ann").await;
    let gone = Browser::open(&api, "bea").await;
    api.order(routes::MEMBER_REMOVE, &[&name("bea")]).await.expect("removed");
    let head = api.head();
    for (method, path, url) in everything("main").into_iter().filter(|(_, path, _)| !is_open(path)) {
        for cookie in ["holdfast=", "holdfast=hf_unknown", "__Host-holdfast=hf_unknown", &gone.cookie] {
            let request = api.bare(&method, &url).header("cookie", cookie).header("origin", api.url());
            let (status, _) = problem(request.header(routes::CSRF, &gone.csrf)).await;
            assert_eq!(status, 401, "{method} {path} with {cookie}");
        }
        let by_cookie = api.bare(&method, &url).header("cookie", &ann.cookie);
        let (status, _) = problem(by_cookie.header("origin", api.url())).await;
        assert_eq!(status, 401, "{method} {path} without the CSRF token");
    }
    assert_eq!(api.head(), head, "nothing was written for any of them");
}

#[tokio::test]
async fn client_supplied_vouched_header_is_ignored() {
    let api = TestServer::start().await;
    let added = api.add_user("ann", TokenRole::Owner).await;
    let page = api.owner().rows(routes::MEMBERS, &[]).await.expect("members");
    let header = format!("{} {}", page[0].id, added.event);
    for id in 1..=added.event.get() {
        let header = format!("{} {id}", page[0].id);
        let (status, _) =
            problem(api.bare("GET", routes::WHOAMI.path()).header("holdfast-vouched", header)).await;
        assert_eq!(status, 401);
    }
    let with_token =
        api.bare("GET", routes::WHOAMI.path()).header("holdfast-vouched", header).bearer_auth(VIEWER);
    let who: Whoami = with_token.fetch_json().await;
    assert_eq!(who.role, TokenRole::Viewer);
}

#[tokio::test]
async fn session_ends_on_timeout_or_password_role_user_change() {
    let api = TestServer::start().await;
    for called in ["ann", "bea", "cid", "dan"] {
        api.add_user(called, TokenRole::Viewer).await;
    }
    let ann = Browser::open(&api, "ann").await;
    let bea = Browser::open(&api, "bea").await;
    let cid = Browser::open(&api, "cid").await;
    let dan = Browser::open(&api, "dan").await;
    for browser in [&ann, &bea, &cid, &dan] {
        assert_eq!(browser.status(&api).await, 200);
    }
    api.order(routes::MEMBER_REMOVE, &[&name("ann")]).await.expect("removed");
    assert_eq!(ann.status(&api).await, 401);
    let change = PersonChange { password: Some(Password::new(OTHER)), ..PersonChange::default() };
    api.write(routes::MEMBER_SET, &[&name("bea")], &change).await.expect("changed");
    assert_eq!(bea.status(&api).await, 401);
    assert_eq!(code(login(&api, "bea", PASSWORD).await), Code::Unauthenticated);
    login(&api, "bea", OTHER).await.expect("the new one");
    let change = PersonChange { role: Some(TokenRole::Auditor), ..PersonChange::default() };
    api.write(routes::MEMBER_SET, &[&name("cid")], &change).await.expect("changed");
    let nodes = cid.read(&api, routes::NODES.path()).fetch().await.status();
    assert_eq!(nodes, StatusCode::OK, "a new role counts at once");
    api.clock.advance(almost_idle());
    assert_eq!(dan.status(&api).await, 200);
    api.clock.advance(DurationMs::from_secs(1));
    assert_eq!(cid.status(&api).await, 401, "idle");
    assert_eq!(dan.status(&api).await, 200);
    let begun = api.clock.now();
    while api.clock.now().since(begun) < holdfast_server::SESSION_TTL {
        api.clock.advance(almost_idle());
        dan.status(&api).await;
    }
    assert_eq!(dan.status(&api).await, 401, "old, however often it was used");
}

#[tokio::test]
async fn stream_ends_with_its_session() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Owner).await;
    let browser = Browser::open(&api, "ann").await;
    let stream = browser.read(&api, routes::EVENTS.path()).header("accept", "text/event-stream");
    let mut stream = stream.fetch().await;
    api.until_streams(1).await;
    api.order(routes::MEMBER_REMOVE, &[&name("ann")]).await.expect("removed");
    let ended = async {
        while let Ok(Some(bytes)) = stream.chunk().await {
            assert!(!String::from_utf8_lossy(&bytes).contains("user.removed"), "nothing is shown after it");
        }
    };
    soon("the stream ends", ended).await;
}

#[tokio::test]
async fn wrong_password_and_unknown_user_get_same_response() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Owner).await;
    let answer = async |called: &str| {
        let body = serde_json::json!({ "name": called, "password": "not the password" });
        let (_, problem) = problem(api.bare("POST", routes::LOGIN.path()).json(&body)).await;
        problem
    };
    let wrong = answer("ann").await;
    let unknown = answer("bea").await;
    let none = answer("no name!").await;
    assert_eq!((wrong.code, &wrong), (Code::Unauthenticated, &unknown));
    assert_eq!(wrong, none);
    assert!(api.figures().await.contains("holdfast_logins_total{outcome=\"failed\"} 3"));
}

/// All logins come from the same address here, as through a proxy.
#[tokio::test]
async fn brute_force_does_not_lock_out_known_clients() {
    let api = TestServer::with_master_key().await;
    api.add_user("ann", TokenRole::Owner).await;
    let request = |password: &str| LoginRequest::new("ann", Password::new(password));
    let before = api.client("").login(&request(PASSWORD), None).await.expect("the first one");
    let device = before.device.as_deref().expect("it is known from now on");
    assert!(device.starts_with("__Host-holdfast-device="), "{device}");
    let browser = Browser::open(&api, "ann").await;
    for _ in 0..holdfast_server::LOGIN_FAILURES_PER_NAME {
        assert_eq!(code(login(&api, "ann", "a guess at a password").await), Code::Unauthenticated);
    }
    let body = serde_json::json!({ "name": "ann", "password": PASSWORD });
    let answer = api.bare("POST", routes::LOGIN.path()).json(&body).fetch().await;
    assert_eq!(answer.status(), StatusCode::TOO_MANY_REQUESTS);
    let wait: u64 = answer.headers()["retry-after"].to_str().expect("text").parse().expect("seconds");
    assert!(wait > 0 && wait <= holdfast_server::LOGIN_WINDOW.as_ms() / 1000);
    let problem: Problem = answer.json().await.expect("a problem");
    assert_eq!((problem.code, problem.retry_after_s), (Code::RateLimited, Some(wait)));
    assert!(problem.hint.as_ref().is_some_and(|hint| hint.contains("token")), "{problem:?}");

    let again = api.client("").login(&request(PASSWORD), Some(device)).await.expect("not kept out");
    again.logout().await.expect("out");
    let parts: Vec<&str> = device.split('.').collect();
    let [member, nonce, signature] = parts[..] else { panic!("{device}") };
    for forged in [
        format!("{member}.1.{signature}"),
        format!("{member}.{nonce}.00"),
        format!("__Host-holdfast-device={}.{nonce}.{signature}", PersonId::from_u128(1)),
        "__Host-holdfast-device=..".to_owned(),
    ] {
        let refused = api.client("").login(&request(PASSWORD), Some(&forged)).await;
        assert_eq!(code(refused), Code::RateLimited, "{forged}");
    }
    api.add_user("bea", TokenRole::Viewer).await;
    login(&api, "bea", PASSWORD).await.expect("another name is not kept out");
    let of_bea = LoginRequest { name: "bea".into(), ..request("a guess at a password") };
    let of_another = api.client("").login(&of_bea, Some(device)).await;
    assert_eq!(code(of_another), Code::Unauthenticated, "as a stranger");

    // An existing session keeps working, and can change the password.
    assert_eq!(browser.status(&api).await, 200);
    let change = PasswordChange { current: Password::new(PASSWORD), password: Password::new(OTHER) };
    let changed = browser.write(&api, "POST", routes::OWN_PASSWORD.path()).json(&change).fetch().await;
    assert_eq!(changed.status(), StatusCode::OK);
    api.client("").login(&request(OTHER), Some(device)).await.expect("known with another password too");
    for _ in 0..holdfast_server::LOGIN_FAILURES {
        let refused = api.client("").login(&request(PASSWORD), Some(device)).await;
        assert_eq!(code(refused), Code::Unauthenticated);
    }
    let refused = api.client("").login(&request(OTHER), Some(device)).await;
    assert_eq!(code(refused), Code::RateLimited, "a device fails as often as others");
}

#[tokio::test]
async fn log_contains_no_password_or_fast_hash() {
    let api = TestServer::start().await;
    let id = api.id();
    let request = |password: &str| PersonRequest {
        password: Some(Password::new(password)),
        ..user_request("ann", TokenRole::Viewer)
    };
    let first = api.owner().write(routes::MEMBER_ADD, &[], id, &request(PASSWORD)).await.expect("added");
    // The stored request hash excludes the password, so a retry with another one is the same request.
    let again =
        api.owner().write(routes::MEMBER_ADD, &[], id, &request(OTHER)).await.expect("the same verdict");
    assert_eq!(first.event, again.event);
    login(&api, "ann", PASSWORD).await.expect("the first one was taken");
    let state = api.core.state();
    let person = state.people.values().next().expect("a person");
    assert!(person.hash.starts_with("$argon2id$"), "{}", person.hash);
    let shown = serde_json::to_string(&all_events(&api.owner()).await).expect("JSON");
    assert!(shown.contains("user.added") && !shown.contains("argon2") && !shown.contains(PASSWORD));
}

#[tokio::test]
async fn rejects_weak_password() {
    let api = TestServer::start().await;
    let request =
        PersonRequest { password: Some(Password::new("short")), ..user_request("ann", TokenRole::Viewer) };
    let refused = api.write(routes::MEMBER_ADD, &[], &request).await;
    assert_eq!(code(refused), Code::InvalidRequest);
}

#[tokio::test]
async fn an_org_keeps_an_owner() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Owner).await;
    let own = api.owner().read(routes::WHOAMI, &[]).await.expect("an answer").token.expect("a token");
    api.order(routes::TOKEN_REVOKE, &[&own]).await.expect("ann is left");
    let browser = Browser::open(&api, "ann").await;
    let (status, last) = problem(browser.write(&api, "DELETE", "/v1/members/ann")).await;
    assert_eq!((status, last.code), (409, Code::Conflict));
    let demote = browser.write(&api, "POST", "/v1/members/ann").json(&serde_json::json!({ "role": "admin" }));
    assert_eq!(problem(demote).await.1.code, Code::Conflict);
    // Her personal token does not count as another owner: it is revoked with her.
    let body = serde_json::json!({ "name": "laptop", "expires_in": "1h" });
    let made = browser.write(&api, "POST", routes::OWN_TOKENS.path()).json(&body).fetch().await;
    assert_eq!(made.status(), StatusCode::OK);
    let (_, last) = problem(browser.write(&api, "DELETE", "/v1/members/ann")).await;
    assert_eq!(last.code, Code::Conflict);
    let bea = serde_json::json!({ "name": "bea", "role": "owner", "password": PASSWORD });
    let added = browser.write(&api, "POST", routes::MEMBERS.path()).json(&bea).fetch().await;
    assert_eq!(added.status(), StatusCode::OK);
    let gone = browser.write(&api, "DELETE", "/v1/members/ann").fetch().await;
    assert_eq!(gone.status(), StatusCode::OK, "bea is left");
}

#[tokio::test]
async fn admin_manages_all_users_except_owners() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Owner).await;
    api.add_user("bea", TokenRole::Admin).await;
    let session = login(&api, "bea", PASSWORD).await.expect("in");
    let token = OwnTokenRequest { name: name("t"), role: None, expires_in: DurationMs::from_secs(600) };
    let secret = session.create_token(api.id(), &token).await.expect("made").result.secret.expect("a secret");
    let admin = api.client(&secret);
    let change = PersonChange { password: Some(Password::new(OTHER)), ..PersonChange::default() };
    let taken_over = admin.write(routes::MEMBER_SET, &[&name("ann")], api.id(), &change).await;
    assert_eq!(code(taken_over), Code::Forbidden, "setting a password requires the user's role");
    assert_eq!(code(admin.order(routes::MEMBER_REMOVE, &[&name("ann")], api.id()).await), Code::Forbidden);
    let promoted = PersonChange { role: Some(TokenRole::Owner), ..PersonChange::default() };
    assert_eq!(
        code(admin.write(routes::MEMBER_SET, &[&name("bea")], api.id(), &promoted).await),
        Code::Forbidden
    );
    let request = user_request("cid", TokenRole::Operator);
    admin.write(routes::MEMBER_ADD, &[], api.id(), &request).await.expect("added");
    assert_eq!(
        code(api.client(FOREIGN).order(routes::MEMBER_REMOVE, &[&name("cid")], api.id()).await),
        Code::NotFound
    );
    assert!(api.client(FOREIGN).rows(routes::MEMBERS, &[]).await.expect("members").is_empty());
    admin.order(routes::MEMBER_REMOVE, &[&name("cid")], api.id()).await.expect("removed");
}

#[tokio::test]
async fn personal_token_has_user_permissions_and_ends_with_user() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Developer).await;
    let session = login(&api, "ann", PASSWORD).await.expect("in");
    let make = async |role| {
        let expires_in = DurationMs::from_secs(600);
        session.create_token(api.id(), &OwnTokenRequest { name: name("t"), role, expires_in }).await
    };
    assert_eq!(code(make(Some(TokenRole::Operator)).await), Code::Forbidden);
    let secret = make(None).await.expect("made").result.secret.expect("a secret");
    let reads = make(Some(TokenRole::Viewer)).await.expect("made").result.secret.expect("a secret");
    let client = api.client(&secret);
    let reader = api.client(&reads);
    client.write(routes::APPLY, MAIN_ORG, api.id(), &shop(IMAGE)).await.expect("applied");
    assert_eq!(client.rows(routes::OWN_TOKENS, &[]).await.expect("tokens").len(), 2);
    assert_eq!(
        code(reader.write(routes::APPLY, MAIN_ORG, api.id(), &shop("registry.test/shop:2")).await),
        Code::Forbidden
    );
    // A token alone cannot create another token, which could outlive it.
    let body = serde_json::json!({ "name": "more", "expires_in": "1h" });
    let more = api.bare("POST", routes::OWN_TOKENS.path()).bearer_auth(&secret).json(&body);
    let (status, _) = problem(more.request_id(api.id())).await;
    assert_eq!(status, 403);
    let demoted = PersonChange { role: Some(TokenRole::Viewer), ..PersonChange::default() };
    api.write(routes::MEMBER_SET, &[&name("ann")], &demoted).await.expect("changed");
    assert_eq!(code(client.read(routes::WHOAMI, &[]).await), Code::Forbidden, "it may more than ann may now");
    reader.read(routes::WHOAMI, &[]).await.expect("this one does not");
    api.order(routes::MEMBER_REMOVE, &[&name("ann")]).await.expect("removed");
    assert_eq!(code(reader.read(routes::WHOAMI, &[]).await), Code::Unauthenticated);
    session.logout().await.expect_err("it ended with ann");
}

#[tokio::test]
async fn password_change_requires_current_password() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Viewer).await;
    let browser = Browser::open(&api, "ann").await;
    let change_from = |current: &str| {
        let change = PasswordChange { current: Password::new(current), password: Password::new(OTHER) };
        browser.write(&api, "POST", routes::OWN_PASSWORD.path()).json(&change)
    };
    assert_eq!(problem(change_from("a guess at a password")).await.1.code, Code::Forbidden);
    assert_eq!(change_from(PASSWORD).fetch().await.status(), StatusCode::OK);
    assert_eq!(browser.status(&api).await, 401, "what was opened with the old one is shut");
    login(&api, "ann", OTHER).await.expect("the new one");
}

#[tokio::test]
async fn rejects_cross_origin_login() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Viewer).await;
    let body = serde_json::json!({ "name": "ann", "password": PASSWORD });
    let foreign = api.bare("POST", routes::LOGIN.path()).header("origin", "http://evil.example").json(&body);
    assert_eq!(problem(foreign).await.0, 403);
}

#[tokio::test]
async fn rate_limited_client_gets_retry_after() {
    let slow = holdfast_server::Options { requests_per_second: 1, requests_burst: 3, ..Default::default() };
    let api = TestServer::with(slow).await;
    let one = async |secret: &str| {
        let answer = api.bare("GET", routes::WHOAMI.path()).bearer_auth(secret).fetch().await;
        (answer.status(), answer.headers().get("retry-after").cloned())
    };
    let mut turned_away = None;
    for _ in 0..100 {
        let response = one(VIEWER).await;
        if response.0 == StatusCode::TOO_MANY_REQUESTS {
            turned_away = Some(response);
            break;
        }
    }
    let (_, wait) = turned_away.expect("turned away after a burst");
    assert_eq!(wait.expect("a header"), "1");
    assert_eq!(one(OWNER).await.0, StatusCode::OK, "another client is not limited");
    assert_eq!(one(NODE_ONE).await.0, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn a_service_principal_is_shown_with_its_scopes() {
    let api = TestServer::start().await;
    let request = |scopes: &[&str]| service_request(TokenRole::Operator, scopes);
    for wrong in ["cluster.promote", "confirm:all", "confirm:", "confirm:a.b.c", "confirm:Cluster.promote"] {
        let refused = api.write(routes::TOKEN_CREATE, &[], &request(&[wrong])).await;
        assert_eq!(code(refused), Code::InvalidRequest, "{wrong}");
    }
    let made = api.write(routes::TOKEN_CREATE, &[], &request(&["confirm:cluster.promote"])).await;
    let made = made.expect("made");
    let rows = api.owner().rows(routes::TOKENS, &[]).await.expect("tokens");
    let row = rows.iter().find(|row| Some(row.id) == made.result.token).expect("listed");
    assert_eq!(row.scopes.as_deref(), Some(&["confirm:cluster.promote".to_owned()][..]));
    let client = api.client(&made.result.secret.expect("a secret"));
    assert_eq!(client.read(routes::WHOAMI, &[]).await.expect("in").role, TokenRole::Operator);
}

#[tokio::test]
async fn service_principal_cannot_grant_beyond_its_scopes() {
    let api = TestServer::start().await;
    let request = service_request(TokenRole::Admin, &["confirm:cluster.fence"]);
    let made = api.write(routes::TOKEN_CREATE, &[], &request).await.expect("made");
    let bot = api.client(&made.result.secret.expect("a secret"));
    let service = |scopes: &[&str]| service_request(TokenRole::Operator, scopes);
    for refused in [token_request(TokenRole::Operator), service(&["confirm:cluster.promote"])] {
        let refused = code(bot.write(routes::TOKEN_CREATE, &[], api.id(), &refused).await);
        assert_eq!(refused, Code::Forbidden);
    }
    for within in [service(&[]), service(&["confirm:cluster.fence"])] {
        bot.write(routes::TOKEN_CREATE, &[], api.id(), &within).await.expect("no more than it has");
    }
    api.add_user("ann", TokenRole::Viewer).await;
    let person = user_request("bea", TokenRole::Viewer);
    assert_eq!(code(bot.write(routes::MEMBER_ADD, &[], api.id(), &person).await), Code::Forbidden);
    let change = PersonChange { role: None, password: Some(Password::new(OTHER)) };
    assert_eq!(
        code(bot.write(routes::MEMBER_SET, &[&name("ann")], api.id(), &change).await),
        Code::Forbidden
    );
    assert_eq!(code(bot.order(routes::MEMBER_REMOVE, &[&name("ann")], api.id()).await), Code::Forbidden);
    login(&api, "ann", PASSWORD).await.expect("is as she was");
}

#[tokio::test]
async fn user_and_token_verdicts_are_hidden_from_non_owners() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Viewer).await;
    api.apply("shop:1").await;
    let verdicts = async |secret: &str| {
        let decided =
            all_events(&api.client(secret)).await.into_iter().filter(|event| event.kind == "request.decided");
        decided.map(|event| event.data.get("verdict").map(ToString::to_string)).collect::<Vec<_>>()
    };
    let all = verdicts(OWNER).await;
    let some = verdicts(VIEWER).await;
    assert!(all[0].as_ref().is_some_and(|text| text.contains("ann")), "{all:?}");
    assert_eq!((some[0].as_ref(), some.len()), (None, all.len()), "{some:?}");
    assert!(some[1].is_some() && some[1] == all[1], "what apps do, all of the org may read: {some:?}");
}
