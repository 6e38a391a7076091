//! The console over real HTTP, without a browser: login, forms, and that it allows no more than the API.

use crate::http_api::{
    logs::{agent_messages, log_request},
    test_server::*,
};
use futures_util::StreamExt;
use holdfast_api::{TokenRole, routes};
use holdfast_golden::{assert_wording, element_text};
use holdfast_types::{DurationMs, EventId, TokenId};
use reqwest::{Response, StatusCode};
use std::collections::BTreeSet;

pub const PAGES: [&str; 13] = [
    "/",
    "/apps",
    "/config",
    "/changes",
    "/routes",
    "/nodes",
    "/cluster",
    "/events",
    "/audit",
    "/requests",
    "/views",
    "/members",
    "/tokens",
];

/// A simulated logged-in browser.
pub struct Visitor<'a> {
    api: &'a TestServer,
    pub cookie: String,
    pub csrf: String,
}

impl<'a> Visitor<'a> {
    pub async fn new(api: &'a TestServer, secret: &str) -> Self {
        let answer = log_in(api, secret).await;
        assert_eq!(answer.status(), StatusCode::SEE_OTHER);
        assert!(!set_cookie(&answer).contains(secret), "the token is in no cookie");
        Self::of(api, &answer)
    }

    /// Logs in again, so that it may create tokens, users and roles.
    pub async fn again(self, secret: &str) -> Self {
        Self::of(self.api, &enter(self.api, Some(&self), &[("token", secret)]).await)
    }

    /// The visitor for the session that a login response opens.
    pub fn of(api: &'a TestServer, answer: &Response) -> Self {
        let cookie = set_cookie(answer);
        assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
        assert!(!cookie.contains("Domain"), "for the requested host only: {cookie}");
        let cookie = cookie.split(';').next().expect("a pair").to_owned();
        assert!(cookie.starts_with("holdfast="), "one cookie for every login method: {cookie}");
        let csrf = answer.headers()["location"].to_str().expect("text").split('/').nth(2);
        Self { api, cookie, csrf: csrf.expect("a token").to_owned() }
    }

    /// The path of a page in its session.
    pub fn path(&self, path: &str) -> String {
        format!("/s/{}{path}", self.csrf)
    }

    pub fn request(&self, method: &str, path: &str) -> reqwest::RequestBuilder {
        self.api.bare(method, &self.path(path)).header("cookie", self.cookie.as_bytes())
    }

    /// A call of the API from one of its pages.
    pub fn api(&self, method: &str, path: &str) -> reqwest::RequestBuilder {
        let request = self.api.bare(method, path).header("cookie", self.cookie.as_bytes());
        request.header(routes::CSRF, &self.csrf).header("sec-fetch-site", "same-origin")
    }

    /// The page text with the session prefix stripped from links.
    pub async fn text(&self, answer: Response) -> String {
        answer.text().await.expect("a page").replace(&self.path(""), "")
    }

    /// A request that the script of an open page sends without user interaction.
    pub async fn get_unattended(&self, path: &str) -> Response {
        self.request("GET", path).header("holdfast-unattended", "true").fetch().await
    }

    async fn log_out(&self) -> Response {
        self.request("POST", "/logout").header("sec-fetch-site", "same-origin").fetch().await
    }

    pub async fn get(&self, path: &str) -> Response {
        self.request("GET", path).header("accept", "text/html").fetch().await
    }

    /// Whether its session has ended. A browser would be redirected to the login page.
    pub async fn is_out(&self) -> bool {
        self.request("GET", "/live").fetch().await.status() == StatusCode::UNAUTHORIZED
    }

    /// The role and the org that the header of a page shows.
    pub async fn role_and_org(&self) -> [String; 2] {
        let user = element_text(&self.page("/").await, &["action=\"/logout\"", "<span"]);
        let role = user.rsplit("· ").next().and_then(|rest| rest.split(' ').next());
        [role, user.rsplit(' ').next()].map(|word| word.expect("a word").to_owned())
    }

    pub async fn page(&self, path: &str) -> String {
        let answer = self.get(path).await;
        let status = answer.status();
        let text = self.text(answer).await;
        assert_eq!(status, StatusCode::OK, "{path}: {text}");
        text
    }

    /// Sends a form with the request id from its page.
    pub async fn send(&self, page: &str, act: &str, fields: &[(&str, &str)]) -> (StatusCode, String) {
        let id = hidden(&self.page(page).await, act, "request_id");
        self.post(act, &[&[("request_id", id.as_str())], fields].concat()).await
    }

    /// Sends a form that must succeed, and returns the next page.
    pub async fn submit(&self, page: &str, act: &str, fields: &[(&str, &str)]) -> String {
        let (status, text) = self.send(page, act, fields).await;
        assert_eq!(status, StatusCode::OK, "{act}: {text}");
        text
    }

    pub async fn post(&self, act: &str, fields: &[(&str, &str)]) -> (StatusCode, String) {
        let answer = self.form(act, fields).header("sec-fetch-site", "same-origin").fetch().await;
        (answer.status(), self.text(answer).await)
    }

    fn form(&self, act: &str, fields: &[(&str, &str)]) -> reqwest::RequestBuilder {
        let request = self.request("POST", &format!("/do/{act}"));
        request.header("content-type", "application/x-www-form-urlencoded").body(encoded(fields))
    }
}

pub fn encoded(fields: &[(&str, &str)]) -> String {
    let part = |text: &str| routes::fill("/{x}", &[text])[1..].to_owned();
    let pairs: Vec<String> =
        fields.iter().map(|(name, value)| format!("{}={}", part(name), part(value))).collect();
    pairs.join("&")
}

fn set_cookie(answer: &Response) -> String {
    answer.headers()["set-cookie"].to_str().expect("text").to_owned()
}

async fn log_in(api: &TestServer, secret: &str) -> Response {
    enter(api, None, &[("token", secret), ("to", "/nodes")]).await
}

/// Submits the login form, from an existing session if given.
pub async fn enter(api: &TestServer, from: Option<&Visitor<'_>>, fields: &[(&str, &str)]) -> Response {
    let (path, cookie) = from.map_or(("/login".to_owned(), ""), |from| (from.path("/login"), &from.cookie));
    let request = no_redirects().post(format!("{}{path}", api.url())).header("sec-fetch-site", "same-origin");
    let request =
        request.header("content-type", "application/x-www-form-urlencoded").header("cookie", cookie);
    request.body(encoded(fields)).fetch().await
}

/// The value of a hidden field in the form for the action `act`.
pub fn hidden(page: &str, act: &str, name: &str) -> String {
    let form = page.split("<form ").find(|form| form.contains(&format!("action=\"/do/{act}\"")));
    let form = form.unwrap_or_else(|| panic!("no form {act} in {page}"));
    let after = form.split(&format!("name=\"{name}\" value=\"")).nth(1);
    after.and_then(|rest| rest.split('"').next()).unwrap_or_else(|| panic!("no {name} in {form}")).to_owned()
}

const PROD: &str = "/apps/shop/prod";
const SETTINGS: &str = "/apps/shop/prod/settings";
const SHOP: [(&str, &str); 2] = [("app", "shop"), ("env", "prod")];

#[tokio::test]
async fn unauthenticated_visit_redirects_and_keeps_return_path() {
    let api = TestServer::start().await;
    let rejected = [EXPIRED, REVOKED, JOIN, NODE_ONE, "hf_unknown", "", "a\nb"];
    for secret in rejected {
        let answer = log_in(&api, secret).await;
        assert!(answer.status().is_client_error(), "{secret:?}: {}", answer.status());
        assert!(!answer.headers().contains_key("set-cookie"), "{secret:?}");
    }
    for path in PAGES {
        let request = no_redirects().get(format!("{}{path}", api.url())).header("accept", "text/html");
        let answer = request.fetch().await;
        assert_eq!(answer.status(), StatusCode::SEE_OTHER, "{path}");
        assert!(answer.headers()["location"].to_str().expect("text").starts_with("/login?to=%2F"), "{path}");
    }
    let posted = api.bare("POST", "/do/scale").fetch().await;
    assert!(posted.status().is_client_error(), "{}", posted.status());
    let live = api.bare("GET", "/live").fetch().await;
    assert_eq!(live.status(), StatusCode::UNAUTHORIZED);
    let answer = log_in(&api, OWNER).await;
    assert_eq!(answer.headers()["location"], Visitor::of(&api, &answer).path("/nodes"));
}

#[tokio::test]
async fn every_page_is_small_timestamped_and_sets_csp() {
    let api = TestServer::start().await;
    api.apply("registry.test/<b>shop:1").await;
    let instance = api.place(ONE).await;
    let visitor = Visitor::new(&api, OWNER).await;
    let deploy = api.core.state().deploys.keys().next().expect("a deploy").to_string();
    let more =
        ["", "/deploys", "/settings", &format!("/deploys/{deploy}"), &format!("/instances/{instance}")]
            .map(|below| format!("{PROD}{below}"));
    let mut shows_image = false;
    for path in PAGES.into_iter().chain(more.iter().map(String::as_str)).chain(["/nodes/one"]) {
        let answer = visitor.get(path).await;
        assert_eq!(answer.headers()["x-content-type-options"], "nosniff");
        assert_eq!(answer.headers()["referrer-policy"], "no-referrer");
        assert_eq!(answer.headers()["cache-control"], "no-store");
        let policy = answer.headers()["content-security-policy"].to_str().expect("text").to_owned();
        assert!(policy.starts_with("default-src 'none'") && policy.contains("frame-ancestors 'none'"));
        assert!(!policy.contains("unsafe"), "{policy}");
        let status = answer.status();
        let text = answer.text().await.expect("a page");
        // The test server's log has no cluster members, so that page is unavailable.
        let wanted = if path == "/cluster" { 503 } else { 200 };
        assert_eq!(status.as_u16(), wanted, "{path}: {text}");
        assert!(text.len() < 100 << 10, "{path}: {} bytes", text.len());
        let links = text.split("<a ").chain(text.split("<form ")).skip(1).map(|tag| tag.split('>').next());
        let is_plain = |tag: &&str| tag.contains("=\"/") && !tag.contains(&visitor.path("/"));
        assert_eq!(links.flatten().find(is_plain), None, "{path}: it works without a script");
        assert!(!text.contains("<b>"), "{path} shows what it was given as markup");
        assert!(!text.contains("style=\"") && !text.contains("onclick"), "{path} has nothing inline");
        assert!(text.contains("<html lang=\"en\">") && text.contains("href=\"#main\""), "{path}");
        if path != "/requests" && status.is_success() {
            assert_wording!("freshness", freshness(&text));
        }
        let loads: Vec<&str> =
            text.split("\"/assets/").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(loads.len() == 3 || loads.len() > 3 && !PAGES.contains(&path), "{path}: {loads:?}");
        shows_image |= text.contains("registry.test/&lt;b&gt;shop:1");
        for name in loads {
            let asset = api.bare("GET", &format!("/assets/{name}")).fetch().await;
            assert!(asset.headers()["cache-control"].to_str().expect("text").contains("immutable"), "{name}");
        }
    }
    assert!(shows_image, "the name of the image is shown, escaped");
    assert_eq!(visitor.get("/apps/shop/none").await.status(), StatusCode::NOT_FOUND);
    assert_eq!(visitor.get("/assets/none.css").await.status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn first_page_loads_under_100_kb() {
    let api = TestServer::with_shop().await;
    api.place(ONE).await;
    let visitor = Visitor::new(&api, OWNER).await;
    let text = visitor.page("/").await;
    let mut bytes = text.len();
    for name in text.split("\"/assets/").skip(1).filter_map(|rest| rest.split('"').next()) {
        bytes +=
            api.bare("GET", &format!("/assets/{name}")).fetch().await.bytes().await.expect("whole").len();
    }
    assert!(bytes < 100_000, "{bytes} bytes");
}

#[tokio::test]
async fn a_form_that_is_sent_twice_runs_once() {
    let api = TestServer::with_shop().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let page = visitor.page(PROD).await;
    let id = hidden(&page, "scale", "request_id");
    let fields = [&SHOP[..], &[("process", "web"), ("replicas", "5"), ("request_id", &id)]].concat();
    let (first, second) = tokio::join!(visitor.post("scale", &fields), visitor.post("scale", &fields));
    for (status, text) in [&first, &second] {
        assert_eq!(*status, StatusCode::OK, "{text}");
        assert!(
            text.contains("scale.set") && text.contains("holdfast scale web=5 --app shop --env prod"),
            "{text}"
        );
        assert!(text.contains(&format!("/requests?id={id}")), "{text}");
    }
    let head = api.head();
    let (status, _) = visitor.post("scale", &fields).await;
    assert_eq!((status, api.head()), (StatusCode::OK, head), "a reload writes nothing");
    assert_eq!(api.core.state().envs[&api.env()].scale[&name("web")], 5);
    let looked = visitor.page(&format!("/requests?id={id}")).await;
    assert!(looked.contains("executed") && looked.contains(&id), "{looked}");
}

#[tokio::test]
async fn rejection_is_shown_verbatim_with_request_outcome() {
    let api = TestServer::with_shop().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let head = api.head();
    let fields = [&SHOP[..], &[("process", "<i>"), ("replicas", "many")]].concat();
    let (status, text) = visitor.send(PROD, "scale", &fields).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{text}");
    assert!(
        text.contains("not executed") && text.contains("invalid_request") && !text.contains("<i>"),
        "{text}"
    );
    let fields = [&SHOP[..], &[("process", "none"), ("replicas", "1")]].concat();
    let (status, text) = visitor.send(PROD, "scale", &fields).await;
    assert_eq!(status, StatusCode::NOT_FOUND, "{text}");
    assert!(text.contains("no_such_process"), "{text}");
    let (status, _) = visitor.send(PROD, "scale", &[("app", "other"), ("env", "x")]).await;
    assert!(status.is_client_error());
    assert!(api.head().get() <= head.get() + 1, "but for a verdict nothing is written");
}

#[tokio::test]
async fn form_with_unknown_outcome_retries_as_same_request() {
    let api = TestServer::with_shop().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let page = visitor.page(PROD).await;
    let id = hidden(&page, "scale", "request_id");
    let fields = [&SHOP[..], &[("process", "web"), ("replicas", "5"), ("request_id", &id)]].concat();
    api.log.hold();
    let ((status, text), ()) = tokio::join!(visitor.post("scale", &fields), async {
        api.until_held().await;
        api.log.fail_held(holdfast_log::AppendError::Unknown);
    });
    assert_eq!(status, StatusCode::GATEWAY_TIMEOUT, "{text}");
    assert_eq!(hidden(&text, "scale", "request_id"), id, "{text}");
    assert_eq!(hidden(&text, "scale", "replicas"), "5", "{text}");
}

#[tokio::test]
async fn rejects_form_from_other_origin_or_session() {
    let api = TestServer::with_shop().await;
    let visitor = Visitor::new(&api, OWNER).await;
    let other = Visitor::new(&api, OWNER).await;
    let page = visitor.page(PROD).await;
    let id = hidden(&page, "scale", "request_id");
    let fields = [&SHOP[..], &[("process", "web"), ("replicas", "7"), ("request_id", &id)]].concat();
    let head = api.head();
    let mixed = Visitor { csrf: visitor.csrf.clone(), ..other };
    assert_eq!(mixed.post("scale", &fields).await.0, StatusCode::UNAUTHORIZED, "another session's token");
    for headers in [
        vec![("sec-fetch-site", "cross-site")],
        vec![("sec-fetch-site", "same-site")],
        vec![("origin", "http://evil.example")],
        vec![("origin", "null")],
        vec![],
    ] {
        let request = visitor.form("scale", &fields);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let status = request.fetch().await.status();
        assert_eq!(status, StatusCode::FORBIDDEN, "{headers:?}");
    }
    assert_eq!(api.head(), head, "nothing was done");
    let large = "x".repeat(holdfast_console::FORM_BODY + 1);
    let (status, text) = visitor.post("scale", &[("process", &large)]).await;
    assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE);
    assert!(text.contains("<code>body_too_large</code>") && text.contains("64Ki"), "{text}");
    assert_wording!("hint for a large form", element_text(&text, &["<dt>Next step", "<dd>"]));
}

#[tokio::test]
async fn viewer_is_read_only() {
    let api = TestServer::with_shop().await;
    let viewer = Visitor::new(&api, VIEWER).await;
    let text = viewer.page(PROD).await;
    assert!(!text.contains("/do/"), "{text}");
    let views = viewer.page("/views").await;
    assert_wording!("no actions", element_text(&views, &["id=\"acts\"", "class=\"note\""]));
    for path in ["/nodes", "/nodes/one", "/tokens"] {
        assert_eq!(viewer.get(path).await.status(), StatusCode::FORBIDDEN, "{path}");
    }
    let head = api.head();
    let id = api.id().to_string();
    for act in ["scale", "restart", "rollback", "deploy", "drain", "token", "revoke", "promote", "adopt"] {
        let fields =
            [&SHOP[..], &[("process", "web"), ("replicas", "1"), ("node", "one"), ("id", "x")]].concat();
        let fields =
            [&fields[..], &[("image", "x"), ("name", "n"), ("role", "owner"), ("request_id", &id)]].concat();
        let fields = [&fields[..], &[("expires_in", "1h"), ("reason", "why"), ("release", "1")]].concat();
        let (status, text) = viewer.post(act, &fields).await;
        assert_eq!(status, StatusCode::FORBIDDEN, "{act}: {text}");
    }
    assert_eq!(api.head(), head);
    // Another org's owner sees none of this one's.
    let foreign = Visitor::new(&api, FOREIGN).await;
    assert_eq!(foreign.get(PROD).await.status(), StatusCode::NOT_FOUND);
    assert!(!foreign.page("/").await.contains("shop"));
}

#[tokio::test]
async fn session_ends_on_token_revocation_timeout_or_logout() {
    let api = TestServer::start().await;
    let visitor = Visitor::new(&api, OWNER).await.again(OWNER).await;
    let fields = [("name", "short"), ("role", "owner"), ("expires_in", "1h")];
    let text = visitor.submit("/tokens", "token", &fields).await;
    let secret =
        text.split("class=\"secret\">").nth(1).and_then(|rest| rest.split('<').next()).expect("a secret");
    let short = Visitor::new(&api, secret).await;
    short.page("/").await;
    api.clock.advance(DurationMs::from_secs(1799));
    short.page("/").await;
    visitor.page("/").await;
    api.clock.advance(DurationMs::from_secs(1799));
    short.page("/").await;
    visitor.page("/").await;
    api.clock.advance(DurationMs::from_secs(10));
    assert!(short.is_out().await, "the token is over, so its session is");
    visitor.page("/").await;
    api.clock.advance(holdfast_server::SESSION_IDLE);
    assert!(visitor.is_out().await, "idle timeout");
    let again = Visitor::new(&api, OWNER).await;
    Visitor { cookie: again.cookie.clone(), ..visitor }.log_out().await;
    again.page("/").await;
    again.log_out().await;
    assert!(again.is_out().await);
}

#[tokio::test]
async fn live_stream_signals_each_event_and_ends_with_session() {
    let api = TestServer::start().await;
    let visitor = Visitor::new(&api, VIEWER).await;
    let head = api.head();
    let mut pulse = visitor.get(&format!("/live?after={head}")).await;
    assert_eq!(pulse.headers()["content-type"], "text/event-stream");
    api.apply(IMAGE).await;
    let first = soon("a pulse", pulse.chunk()).await.expect("bytes").expect("a line");
    let text = String::from_utf8_lossy(&first).into_owned();
    assert!(text.starts_with(&format!("data: {}", EventId::new(head.get() + 1))), "{text}");
    let token = TokenId::from_u128(22);
    api.revoke(token).await;
    soon("the end", async { while let Ok(Some(_)) = pulse.chunk().await {} }).await;
    assert!(visitor.is_out().await);
}

#[tokio::test]
async fn user_logs_in_by_password_acts_by_role_and_logs_out() {
    let api = TestServer::with_shop().await;
    api.add_user("ann", TokenRole::Developer).await;
    let enter = async |password: &str| enter(&api, None, &[("name", "ann"), ("password", password)]).await;
    let wrong = enter("a guess at a password").await;
    assert_eq!(wrong.status(), StatusCode::UNAUTHORIZED);
    assert!(!wrong.headers().contains_key("set-cookie"));
    let entered = enter(PASSWORD).await;
    assert_eq!(entered.status(), StatusCode::SEE_OTHER);
    let ann = Visitor::of(&api, &entered);
    assert_eq!(ann.role_and_org().await, ["developer", "main"]);
    let fields = [&SHOP[..], &[("process", "web"), ("replicas", "4")]].concat();
    ann.submit(PROD, "scale", &fields).await;
    assert_eq!(api.core.state().envs[&api.env()].scale[&name("web")], 4);
    let id = api.id().to_string();
    let (status, text) = ann.post("drain", &[("node", "one"), ("request_id", &id)]).await;
    assert_eq!(status, StatusCode::FORBIDDEN, "{text}");
    ann.log_out().await;
    assert!(ann.is_out().await);
}

/// The actions of the forms on a page.
fn acts(page: &str) -> impl Iterator<Item = String> {
    let after = page.split("action=\"/do/").skip(1);
    after.map(|rest| rest.split('"').next().unwrap_or_default().to_owned())
}

#[tokio::test]
async fn form_visibility_matches_api_permissions() {
    let api = TestServer::with_shop().await;
    api.add_user("ann", TokenRole::Viewer).await;
    // A developer may delete only a preview.
    let mut preview = shop(IMAGE);
    preview.env = name("pr-1");
    preview.expires = Some(DurationMs::from_secs(3600));
    preview.manifest.routes.clear();
    api.write(routes::APPLY, MAIN_ORG, &preview).await.expect("a preview");
    api.order(routes::NODE_DRAIN, &[&"two"]).await.expect("it can be activated again");
    let unseen = format!("/requests?id={}", api.id());
    let mut shown = Vec::new();
    for role in TokenRole::ALL {
        let secret = api.create_token(role).await.secret;
        let visitor = Visitor::new(&api, &secret).await.again(&secret).await;
        let mut offered = BTreeSet::new();
        let mut menus = String::new();
        let mut opened = BTreeSet::new();
        let others =
            [PROD, SETTINGS, "/apps/shop/pr-1/settings", "/nodes/one", "/nodes/two", unseen.as_str()];
        for path in PAGES.into_iter().chain(others) {
            let answer = visitor.get(path).await;
            let status = answer.status();
            let text = visitor.text(answer).await;
            if status != StatusCode::FORBIDDEN {
                opened.insert(path);
                menus.extend(text.split("<nav ").skip(1).filter_map(|rest| rest.split("</nav>").next()));
            }
            offered.extend(acts(&text));
        }
        for path in PAGES {
            // A visitor has a first page, and may open the empty form for requests. Neither is worth a menu.
            let is_unlisted = role == TokenRole::Visitor && matches!(path, "/" | "/requests");
            let leads = menus.contains(&format!("href=\"{path}\"")) || is_unlisted;
            assert_eq!(leads, opened.contains(path), "{role}: whether the menu or a tab leads to {path}");
        }
        shown.push((role, visitor, offered));
    }
    let all = shown[0].2.clone();
    assert!(all.len() >= 16, "{all:?}");
    assert!(shown.iter().all(|(_, _, offered)| offered.is_subset(&all)), "an owner may do everything");
    for (role, visitor, offered) in &shown {
        // The target does not exist, so nothing is executed for any caller.
        let id = api.id().to_string();
        let targets = ["app", "env", "node", "id", "name"].map(|field| (field, "none"));
        let fields = [&targets[..], &[("request_id", &id)]].concat();
        for act in &all {
            let secret = [("name", "NONE"), ("value", "none")].into_iter().filter(|_| act == "set-secret");
            let fields: Vec<_> = secret.chain(fields.iter().copied()).collect();
            let (status, text) = visitor.post(act, &fields).await;
            let refused = status == StatusCode::FORBIDDEN && text.contains("may not do this; it requires");
            assert_eq!(refused, !offered.contains(act), "{role}: {act} is {status}: {text}");
        }
    }
}

#[tokio::test]
async fn audit_page_lists_and_filters_attempts() {
    let api = TestServer::audited().await;
    let executed = api.apply(IMAGE).await.request_id;
    let (status, _) = problem(api.bare("POST", routes::TOKENS.path())).await;
    assert_eq!(status, 401);
    let visitor = Visitor::new(&api, OWNER).await;
    let all = visitor.page("/audit").await;
    for part in
        ["denied", &executed.to_string(), "POST /v1/tokens", "nobody", ">ok<", "holdfast audit --limit 30"]
    {
        assert!(all.contains(part), "{part}: {all}");
    }
    let denied = visitor.page("/audit?type=denied&outcome=&actor=nobody&since=1h").await;
    assert!(denied.contains("POST /v1/tokens") && !denied.contains(&executed.to_string()), "{denied}");
    assert!(denied.contains("holdfast audit --limit 30 --type denied --actor nobody --since 1h"), "{denied}");
    let none = visitor.page("/audit?type=abandoned").await;
    assert_wording!("no audit rows", element_text(&none, &["id=\"attempts\"", "class=\"none\""]));
    let first = visitor.page("/audit?from=beginning").await;
    assert!(
        first.find("POST /v1/tokens") > first.find(&executed.to_string()),
        "in the order of the log: {first}"
    );
    let answer = visitor.get("/audit?since=yesterday").await;
    assert_eq!(answer.status(), StatusCode::BAD_REQUEST);
    let viewer = Visitor::new(&api, VIEWER).await;
    assert_eq!(viewer.get("/audit").await.status(), StatusCode::FORBIDDEN);
    assert!(!viewer.page("/events").await.contains("href=\"/audit\""));
}

#[tokio::test]
async fn user_management_and_self_service_forms_work() {
    let api = TestServer::start().await;
    let owner = Visitor::new(&api, OWNER).await.again(OWNER).await;
    let long = " a long password ";
    let longer = "a much longer password";
    let ann = [("name", "ann"), ("role", "viewer"), ("password", long)];
    let text = owner.submit("/members", "add-member", &ann).await;
    assert!(text.contains("holdfast users create ann --role viewer") && !text.contains(long), "{text}");
    let enter = async |password: &str| {
        let fields = [("name", "ann"), ("password", password)];
        let first =
            Some(enter(&api, None, &fields).await).filter(|answer| answer.status().is_redirection())?;
        Some(Visitor::of(&api, &enter(&api, Some(&Visitor::of(&api, &first)), &fields).await))
    };
    let visitor = enter(long).await.expect("spaces are kept");
    let page = visitor.page("/members").await;
    assert_wording!("login with a password", element_text(&page, &["<dt>Logged in", "<dd>"]));
    assert_wording!("users are hidden", element_text(&page, &["<p class=\"quiet\">"]));
    assert!(!page.contains("/do/add-member") && !page.contains(">auditor</option>"), "{page}");
    let token = [("name", "own"), ("role", "viewer"), ("expires_in", "1h"), ("member", "ann")];
    let (status, text) = visitor.send("/members", "own-token", &token).await;
    assert!(status == StatusCode::OK && text.contains("class=\"secret\">"), "{text}");
    let page = visitor.page("/members").await;
    let id = page.split("/members?row=").nth(1).and_then(|rest| rest.split('#').next()).expect("a link");
    let form = format!("/members?row={id}");
    assert_eq!(hidden(&visitor.page(&form).await, "revoke-own", "id"), id);
    visitor.submit(&form, "revoke-own", &[("id", id)]).await;
    assert!(!visitor.page(&form).await.contains("/do/revoke-own"), "it is revoked");
    let change = [("current", long), ("password", longer)];
    let (status, text) = visitor.send("/members", "own-password", &change).await;
    assert!(status == StatusCode::OK && !text.contains(longer), "{text}");
    assert!(visitor.is_out().await, "the old password opened it");
    assert!(enter(long).await.is_none());
    let visitor = enter(longer).await.expect("the new one");
    owner.submit("/members?row=ann", "set-role", &[("name", "ann"), ("role", "auditor")]).await;
    assert!(visitor.page("/audit").await.contains("id=\"attempts\""));
    let service = [
        ("name", "ci"),
        ("role", "operator"),
        ("scopes", "confirm:cluster.promote  confirm:cluster.fence"),
        ("expires_in", "1h"),
    ];
    owner.submit("/members", "service", &service).await;
    let page = owner.page("/members").await;
    assert!(page.contains("confirm:cluster.fence") && page.contains("confirm:cluster.promote"), "{page}");
    let form = "/members?open=remove-member&row=ann";
    assert!(page.contains(&form.replace('&', "&amp;")) && !page.contains("/do/remove-member"), "{page}");
    assert_eq!(hidden(&owner.page(form).await, "remove-member", "name"), "ann");
    assert!(!visitor.page(form).await.contains("#row"), "an auditor has no actions on users");
    owner.submit(form, "remove-member", &[("name", "ann")]).await;
    assert!(visitor.is_out().await);
}

#[tokio::test]
async fn browser_has_one_session_across_credentials() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Developer).await;
    let bearer = Visitor::new(&api, VIEWER).await;
    let failed = enter(&api, Some(&bearer), &[("name", "ann"), ("password", "a guess at it")]).await;
    assert_eq!(failed.status(), StatusCode::UNAUTHORIZED);
    assert_eq!(bearer.role_and_org().await, ["viewer", "main"], "a login that failed ends nothing");
    let ann = [("name", "ann"), ("password", PASSWORD)];
    let ann = Visitor::of(&api, &enter(&api, Some(&bearer), &ann).await);
    assert!(bearer.is_out().await, "the new login replaced it");
    assert_eq!(ann.role_and_org().await, ["developer", "main"]);
    let owner = Visitor::of(&api, &enter(&api, Some(&ann), &[("token", OWNER)]).await);
    assert!(ann.is_out().await, "and so the other way round");
    assert_eq!(owner.role_and_org().await, ["owner", "main"]);
    let body = serde_json::json!({ "name": "ann", "password": PASSWORD });
    let login = owner.api("POST", routes::LOGIN.path()).json(&body).fetch().await;
    assert!(login.status().is_success() && owner.is_out().await, "a login of the API too");
    // A session opened with a token is also valid for the API.
    let owner = Visitor::new(&api, OWNER).await;
    let apply = owner.api("POST", "/v1/orgs/main/apply").request_id(api.id());
    let applied = apply.json(&shop(IMAGE)).fetch().await;
    assert_eq!(applied.status(), StatusCode::OK);
    // A cross-site request cannot log a user out.
    let foreign = api.bare("POST", "/logout").header("sec-fetch-site", "cross-site");
    let foreign = foreign.fetch().await;
    assert_eq!(foreign.status(), StatusCode::FORBIDDEN);
    assert!(!foreign.headers().contains_key("set-cookie"));
}

#[tokio::test]
async fn open_page_does_not_prevent_idle_timeout() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Developer).await;
    let entered = enter(&api, None, &[("name", "ann"), ("password", PASSWORD)]).await;
    let ann = Visitor::of(&api, &entered);
    let bearer = Visitor::new(&api, VIEWER).await;
    let step = DurationMs::from_secs(300);
    let open_for = async |half_hours: u64| {
        for _ in 0..half_hours * (holdfast_server::SESSION_IDLE.as_ms() / step.as_ms()) - 1 {
            api.clock.advance(step);
            for visitor in [&ann, &bearer] {
                assert_eq!(visitor.get_unattended("/").await.status(), StatusCode::OK);
                assert_eq!(visitor.get("/live").await.status(), StatusCode::OK);
            }
        }
    };
    open_for(1).await;
    ann.page("/").await;
    bearer.page("/").await;
    open_for(1).await;
    api.clock.advance(step);
    assert!(ann.is_out().await && bearer.is_out().await, "pages that are open are no visit");
    let why = no_redirects()
        .get(api.url() + &ann.path("/"))
        .header("cookie", &ann.cookie)
        .header("accept", "text/html");
    let why = why.fetch().await.headers()["location"].to_str().expect("text").to_owned();
    let (_, reason) = why.split_once("why=").expect("a reason");
    assert_wording!("ended session", reason.split('&').next().expect("a value").replace("%20", " "));
}

#[tokio::test]
async fn followed_log_ends_with_readers_session() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let mut messages = agent_messages(&api).await;
    let visitor = Visitor::new(&api, OWNER).await;
    let path = format!("/instances/{instance}/log?tail=1&follow=true");
    let (mut log, (line, upload)) = tokio::join!(visitor.get(&path), async {
        let request = log_request(&mut messages).await;
        let (line, lines) = tokio::sync::mpsc::channel::<&'static str>(1);
        line.send("before\n").await.expect("room");
        let lines = futures_util::stream::unfold(lines, |mut lines| async move {
            let line = lines.recv().await?;
            Some((bytes::Bytes::from(line), lines))
        });
        let agent = api.node(NODE_ONE);
        let upload = tokio::spawn(async move { agent.answer_logs(request.ask, lines.boxed()).await });
        (line, upload)
    });
    assert_eq!(log.status(), StatusCode::OK);
    let first = soon("a line", log.chunk()).await.expect("bytes").expect("a line");
    assert_eq!(&first[..], b"before\n");
    visitor.log_out().await;
    let _unread = line.send("after\n").await;
    let rest = soon("the end", async {
        let mut rest = Vec::new();
        while let Ok(Some(piece)) = log.chunk().await {
            rest.extend_from_slice(&piece);
        }
        rest
    })
    .await;
    assert_eq!(String::from_utf8_lossy(&rest), "", "nothing is shown after the logout");
    drop(line);
    let _ended = soon("the upload", upload).await.expect("no panic");
}

#[tokio::test]
async fn login_does_not_redirect_off_host() {
    let api = TestServer::start().await;
    let host = format!("holdfast.localhost:{}", api.address.port());
    let request = no_redirects().post(format!("{}/login", api.url())).header("host", &host);
    let request = request.header("content-type", "application/x-www-form-urlencoded");
    let request = request.header("origin", format!("http://{host}"));
    let answer = request.body(encoded(&[("token", OWNER), ("to", "/\t/evil.example")])).fetch().await;
    assert_eq!(answer.status(), StatusCode::SEE_OTHER);
    assert_eq!(
        answer.headers()["location"],
        Visitor::of(&api, &answer).path("/"),
        "no way to another server"
    );
    Visitor::of(&api, &answer).page("/").await;
    let form = api.bare("GET", "/login?to=/%09/evil.example").fetch_text().await;
    assert!(form.contains("name=\"to\" value=\"/\"") && !form.contains("evil"), "{form}");
}

#[tokio::test]
async fn web_only_responses_are_audited_like_api_responses() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    api.add_user("ann", TokenRole::Viewer).await;
    let owner = Visitor::new(&api, OWNER).await;
    for secret in ["hf_unknown", EXPIRED] {
        assert_eq!(log_in(&api, secret).await.status(), StatusCode::UNAUTHORIZED);
    }
    let password = [("name", "ann"), ("password", PASSWORD)];
    assert_eq!(enter(&api, None, &password).await.status(), StatusCode::SEE_OTHER);
    let fields = [&SHOP[..], &[("process", "web"), ("replicas", "3")]].concat();
    let elsewhere = owner.form("scale", &fields);
    let elsewhere = elsewhere.header("sec-fetch-site", "cross-site").fetch().await;
    assert_eq!(elsewhere.status(), StatusCode::FORBIDDEN);
    let stranger = Visitor { api: &api, cookie: "holdfast=hf_none".to_owned(), csrf: owner.csrf.clone() };
    assert_eq!(stranger.post("scale", &fields).await.0, StatusCode::UNAUTHORIZED);
    let mistyped = [("explained", "yes"), ("confirm", "act_1"), ("typed", "shop/beta")];
    let (status, page) = owner.send(SETTINGS, "delete-env", &[&SHOP[..], &mistyped].concat()).await;
    assert!(status.is_client_error(), "{page}");
    assert_wording!("mistyped name", problem_detail(&page));
    assert!(!page.contains("<a class=\"id\" href=\"/requests?id="), "{page}");
    assert!(owner.log_out().await.status().is_success(), "the page after it");

    let rows = api.audit_rows().await;
    let actual: Vec<(&str, &str, &str, Option<&str>)> = rows
        .iter()
        .filter(|row| row.act.is_none())
        .map(|row| (row.kind.as_str(), row.actor.as_str(), row.request.path.as_str(), row.code.as_deref()))
        .collect();
    let token = |id| TokenId::from_u128(id).to_string();
    let bearer = token(21);
    let expired = token(24);
    let ann = api.core.state().person_names[&name("ann")].to_string();
    let stranger = (Some("unauthenticated"), Some("forbidden"));
    assert_eq!(
        actual,
        [
            ("executed", bearer.as_str(), "/login", None),
            ("denied", "nobody", "/login", stranger.0),
            ("denied", expired.as_str(), "/login", stranger.0),
            ("executed", ann.as_str(), routes::LOGIN.path(), None),
            ("denied", "nobody", "/do/scale", stranger.1),
            ("denied", "nobody", "/do/scale", stranger.0),
            ("refused", bearer.as_str(), "/do/delete-env", Some("acknowledgement_required")),
            ("executed", bearer.as_str(), "/logout", None),
        ],
        "{rows:#?}"
    );
    let text = format!("{rows:?}");
    assert!(!text.contains(OWNER) && !text.contains("hf_unknown") && !text.contains(&owner.csrf), "{text}");
}
