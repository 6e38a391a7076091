//! Logging in by way of a provider, against a test issuer that makes every mistake; a real provider is met
//! by the tests of the whole binary.

use crate::http_api::{
    fake_oidc_provider::{Issuer, Mistake, said},
    test_server::*,
};
use holdfast_api::{
    AuditQuery, AuditRow, AuditType, ClientError, Code, LoginRequest, Password, PersonIdentity,
    PersonRequest, TokenRole, routes,
};
use holdfast_rt::Clock as _;
use holdfast_server::{Options, providers::Settings};
use holdfast_types::{DurationMs, limits};
use reqwest::{Response, StatusCode, header::HeaderMap};

const PASSWORD: &str = "tables of green rain";
const SUBJECT: &str = "248289761001";

struct OidcFixture {
    api: TestServer,
    issuer: Issuer,
}

/// A login on its way: what the browser was given, and where it was sent.
struct Sent {
    cookie: String,
    place: String,
}

/// What a browser was shown in the end.
struct Seen {
    status: u16,
    page: String,
    /// The headers of the session, if one was opened.
    session: Option<HeaderMap>,
}

impl Seen {
    #[track_caller]
    fn is_refused_as(&self, code: Code) {
        assert!(self.page.contains(&format!("<code>{code}</code>")), "{code}: {}", self.page);
        assert_eq!((self.status, &self.session), (code.status(), &None), "{}", self.page);
    }
}

/// A client that stays where it is sent away.
fn unmoved() -> reqwest::Client {
    let _installed_before = rustls::crypto::ring::default_provider().install_default();
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    client.no_proxy().tls_certs_only([]).build().expect("a client")
}

fn cookies(answer: &Response) -> Vec<String> {
    let lines = answer.headers().get_all("set-cookie").iter();
    lines.map(|line| line.to_str().expect("text").to_owned()).collect()
}

impl OidcFixture {
    async fn new() -> Self {
        Self::at("http://127.0.0.1:7070").await
    }

    /// A server that browsers reach there, and one member, linked.
    async fn at(url: &str) -> Self {
        let issuer = Issuer::start(START.as_ms()).await;
        let providers = Some(Settings { url: url.into(), providers: vec![issuer.provider()] });
        let options = Options { providers, ..Options::default() };
        let api = TestServer::audited_with(&holdfast_rt::SimDisk::new(1), options).await;
        let fixture = Self { api, issuer };
        fixture.add("ann", None).await;
        fixture.link("ann", SUBJECT).await.expect("linked");
        fixture
    }

    async fn add(&self, called: &str, password: Option<&str>) {
        let password = password.map(Password::new);
        let request = PersonRequest { name: name(called), role: TokenRole::Developer, password };
        self.api.owner().write(routes::MEMBER_ADD, &[], self.api.id(), &request).await.expect("added");
    }

    async fn link(&self, called: &str, subject: &str) -> Result<holdfast_api::Receipt, ClientError> {
        let identity = PersonIdentity { issuer: self.issuer.url(), subject: subject.into() };
        self.api.owner().write(routes::MEMBER_LINK, &[&name(called)], self.api.id(), &identity).await
    }

    fn get(&self, path: &str) -> reqwest::RequestBuilder {
        unmoved().get(format!("{}{path}", self.api.url()))
    }

    async fn begin(&self) -> Sent {
        self.begin_with(&HeaderMap::new()).await
    }

    /// The same in a browser that has this session.
    async fn begin_with(&self, session: &HeaderMap) -> Sent {
        let request = self.get("/login/corp?to=%2Fnodes").headers(session.clone());
        let answer = request.send().await.expect("an answer");
        assert_eq!(answer.status(), StatusCode::SEE_OTHER, "{:?}", answer.text().await);
        let place = answer.headers()["location"].to_str().expect("text").to_owned();
        let set = cookies(&answer).remove(0);
        assert!(set.contains("HttpOnly") && set.contains("SameSite=Lax"), "{set}");
        Sent { cookie: set.split(';').next().expect("a pair").to_owned(), place }
    }

    /// A login that is refused before the redirect.
    async fn begin_in_vain(&self) -> Seen {
        seen(self.get("/login/corp").send().await.expect("an answer")).await
    }

    async fn back(&self, cookie: &str, query: &str) -> Seen {
        let request = self.get(&format!("/login/corp/callback?{query}"));
        seen(request.header("cookie", cookie).send().await.expect("an answer")).await
    }

    /// A complete login of this subject.
    async fn log_in(&self, subject: &str) -> Seen {
        let sent = self.begin().await;
        let query = self.issuer.logs_in(&sent.place, subject);
        self.back(&sent.cookie, &query).await
    }

    async fn status_of(&self, session: &HeaderMap) -> u16 {
        let request = self.api.bare("GET", routes::WHOAMI.path()).headers(session.clone());
        request.send().await.expect("an answer").status().as_u16()
    }
}

async fn seen(answer: Response) -> Seen {
    let status = answer.status().as_u16();
    let set = cookies(&answer);
    let session = set.iter().find(|line| line.starts_with("holdfast=hf_"));
    let session = session.map(|line| {
        let csrf = answer.headers()["refresh"].to_str().expect("text").split('/').nth(2);
        let pairs = [("cookie", line.split(';').next()), (routes::CSRF, csrf)];
        let header = |(name, value): (&str, Option<&str>)| Some((name.parse().ok()?, value?.parse().ok()?));
        pairs.into_iter().filter_map(header).collect()
    });
    Seen { status, page: answer.text().await.expect("text"), session }
}

#[tokio::test]
async fn linked_user_logs_in_and_returns_to_target() {
    let fixture = OidcFixture::new().await;
    let page = fixture.get("/login?to=%2Fnodes").send().await.expect("an answer").text().await.expect("text");
    assert!(page.contains("href=\"/login/corp?to=%2Fnodes\">Log in with Test Issuer</a>"), "{page}");
    let head = fixture.api.core.head().event;
    let sent = fixture.begin().await;
    let query_string = sent.place.split_once('?').expect("a query").1;
    assert_eq!(
        said(query_string, "redirect_uri").as_deref(),
        Some("http://127.0.0.1:7070/login/corp/callback")
    );
    assert_eq!(
        said(query_string, "of").as_deref(),
        Some("test"),
        "what the provider's own place says is kept"
    );
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    let request = fixture.get(&format!("/login/corp/callback?{query}")).header("cookie", &sent.cookie);
    let answer = request.send().await.expect("an answer");
    let refresh = answer.headers()["refresh"].to_str().expect("text");
    assert!(
        answer.status() == 200 && refresh.starts_with("0;url=/s/") && refresh.ends_with("/nodes"),
        "{answer:?}"
    );
    assert!(cookies(&answer).iter().any(|line| line.starts_with("holdfast-login=; ")), "taken back");
    let session = seen(answer).await.session.expect("a session");
    let who = fixture.api.bare("GET", routes::WHOAMI.path()).headers(session.clone()).send().await;
    let who: holdfast_api::Whoami = who.expect("an answer").json().await.expect("JSON");
    assert_eq!((who.role, who.member, who.token), (TokenRole::Developer, Some(name("ann")), None));
    assert_eq!(fixture.api.core.head().event, head, "a login is nothing for the log");
    let page = fixture.get("/").headers(session.clone()).send().await.expect("an answer");
    assert_eq!(page.status(), StatusCode::OK);
    let own = fixture.get("/members").headers(session.clone()).send().await.expect("an answer");
    let own = own.text().await.expect("text");
    assert!(own.contains("as ann, with a password or a login provider"), "{own}");
    assert!(own.contains("own-token-login"), "a token for the command line: {own}");
    let keys = fixture.issuer.asked_for_keys();
    assert!(fixture.log_in(SUBJECT).await.session.is_some());
    assert_eq!(fixture.issuer.asked_for_keys(), keys, "what the provider said is kept for a while");
    fixture.api.clock.advance(holdfast_server::PROVIDER_CACHE_TTL);
    fixture.begin().await;
    assert_eq!(fixture.issuer.asked_for_keys(), keys + 1, "and no longer");
}

#[tokio::test]
async fn rejects_invalid_provider_token_responses() {
    use Mistake::*;
    let fixture = OidcFixture::new().await;
    for (mistake, code) in [
        (WrongNonce, Code::LoginRefused),
        (NoNonce, Code::LoginRefused),
        (WrongIssuer, Code::LoginRefused),
        (WrongAudience, Code::LoginRefused),
        (TwoAudiences, Code::LoginRefused),
        (OtherParty, Code::LoginRefused),
        (Expired, Code::LoginRefused),
        (AlgorithmNone, Code::LoginRefused),
        (SharedSecret, Code::LoginRefused),
        (OtherKey, Code::LoginRefused),
        (UnknownKey, Code::LoginRefused),
        (NoSubject, Code::LoginRefused),
        (LongSubject, Code::LoginRefused),
        (NoIdToken, Code::LoginRefused),
        (InvalidGrant, Code::LoginRefused),
        (NoToken, Code::ProviderUnavailable),
        (HugeToken, Code::ProviderUnavailable),
    ] {
        let sent = fixture.begin().await;
        let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
        fixture.issuer.makes(mistake);
        let seen = fixture.back(&sent.cookie, &query).await;
        fixture.issuer.makes(None);
        eprintln!("{mistake:?}: {}", seen.status);
        seen.is_refused_as(code);
        fixture.back(&sent.cookie, &query).await.is_refused_as(Code::LoginExpired);
    }
    assert!(fixture.log_in(SUBJECT).await.session.is_some(), "and what does is taken");
}

#[tokio::test]
async fn rotated_provider_keys_are_fetched_once() {
    let fixture = OidcFixture::new().await;
    assert!(fixture.log_in(SUBJECT).await.session.is_some());
    let keys = fixture.issuer.asked_for_keys();
    fixture.issuer.rotate();
    assert!(fixture.log_in(SUBJECT).await.session.is_some());
    assert_eq!(fixture.issuer.asked_for_keys(), keys + 1);
    let sent = fixture.begin().await;
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    fixture.issuer.makes(Mistake::UnknownKey);
    fixture.back(&sent.cookie, &query).await.is_refused_as(Code::LoginRefused);
    assert_eq!(fixture.issuer.asked_for_keys(), keys + 2);
}

#[tokio::test]
async fn callback_is_single_use_and_bound_to_browser() {
    let fixture = OidcFixture::new().await;
    let (one, other) = (fixture.begin().await, fixture.begin().await);
    let query = fixture.issuer.logs_in(&one.place, SUBJECT);
    fixture.back(&other.cookie, &query).await.is_refused_as(Code::LoginExpired);
    assert!(fixture.back(&one.cookie, &query).await.session.is_some(), "whoever else tried to bring it");
    fixture.back(&one.cookie, &query).await.is_refused_as(Code::LoginExpired);
    let sent = other;
    for query in ["", "state=made-up&code=x", "state=a&state=b", "error=access_denied"] {
        fixture.back(&sent.cookie, query).await.is_refused_as(Code::LoginExpired);
    }
    let sent = fixture.begin().await;
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    fixture.back("", &query).await.is_refused_as(Code::LoginExpired);
    let sent = fixture.begin().await;
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    fixture.api.clock.advance(holdfast_server::OIDC_LOGIN_TIMEOUT);
    fixture.back(&sent.cookie, &query).await.is_refused_as(Code::LoginExpired);
}

#[tokio::test]
async fn rejects_provider_error_and_issuer_mismatch() {
    let fixture = OidcFixture::new().await;
    let sent = fixture.begin().await;
    let state = said(sent.place.split_once('?').expect("a query").1, "state").expect("a state");
    let denied = format!("error=access_denied&error_description=%3Cb%3Eno%0Ano&state={state}");
    let seen = fixture.back(&sent.cookie, &denied).await;
    seen.is_refused_as(Code::LoginRefused);
    assert!(seen.page.contains("access_denied &lt;b&gt;nono"), "{}", seen.page);
    let sent = fixture.begin().await;
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    let of_another = format!("{query}&iss=https%3A%2F%2Fanother.example");
    fixture.back(&sent.cookie, &of_another).await.is_refused_as(Code::LoginRefused);
    let sent = fixture.begin().await;
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    let (_, iss) = fixture
        .issuer
        .url()
        .split_once(':')
        .map(|(a, b)| (a.to_owned(), b.replace('/', "%2F")))
        .expect("a URL");
    let own = format!("{query}&iss=http%3A{}", iss.replace(':', "%3A"));
    assert!(fixture.back(&sent.cookie, &own).await.session.is_some());
}

#[tokio::test]
async fn unlinked_subject_gets_hint_and_email_does_not_link() {
    let fixture = OidcFixture::new().await;
    // The provider says the same name and address of everybody; neither is looked at.
    let seen = fixture.log_in("o'stranger").await;
    seen.is_refused_as(Code::LoginUnlinked);
    let hint = format!(
        "holdfast users link NAME --issuer {} --subject &#39;o&#39;\\&#39;&#39;stranger&#39;",
        fixture.issuer.url()
    );
    let page = seen.page.replace("&apos;", "&#39;").replace('\'', "&#39;");
    assert!(page.contains(&hint), "{hint} in {page}");
    fixture.add("bea", Some(PASSWORD)).await;
    let taken = fixture.link("bea", SUBJECT).await.expect_err("ann's");
    assert_eq!(taken.code(), Some(Code::Conflict));
    let elsewhere = PersonIdentity { issuer: "https://another.example".into(), subject: "o'stranger".into() };
    fixture
        .api
        .owner()
        .write(routes::MEMBER_LINK, &[&name("bea")], fixture.api.id(), &elsewhere)
        .await
        .expect("linked");
    fixture.log_in("o'stranger").await.is_refused_as(Code::LoginUnlinked);
    fixture.link("bea", "o'stranger").await.expect("linked");
    assert!(fixture.log_in("o'stranger").await.session.is_some());
    let rows = fixture.api.owner().rows(routes::MEMBERS, &[]).await.expect("members");
    let row = |called| rows.iter().find(|row| row.name == name(called)).expect("listed");
    assert_eq!((row("ann").password, row("bea").password), (false, true));
    assert_eq!(row("ann").identity.as_ref().map(|linked| linked.subject.as_str()), Some(SUBJECT));
}

#[tokio::test]
async fn session_ends_on_unlink_or_removal_and_password_fails() {
    let fixture = OidcFixture::new().await;
    let (owner, api) = (fixture.api.owner(), &fixture.api);
    let session = fixture.log_in(SUBJECT).await.session.expect("a session");
    assert_eq!(fixture.status_of(&session).await, 200);
    for password in ["", "anything at all"] {
        let request = LoginRequest { name: "ann".into(), password: Password::new(password) };
        let refused = api.client("").login(&request, None).await.expect_err("she has none");
        assert_eq!(refused.code(), Some(Code::Unauthenticated));
    }
    owner.order(routes::MEMBER_UNLINK, &[&name("ann")], api.id()).await.expect("unlinked");
    assert_eq!(fixture.status_of(&session).await, 401);
    fixture.log_in(SUBJECT).await.is_refused_as(Code::LoginUnlinked);
    fixture.link("ann", SUBJECT).await.expect("linked");
    assert_eq!(fixture.status_of(&session).await, 401, "another link opens no old session");
    let session = fixture.log_in(SUBJECT).await.session.expect("a session");
    // Removed while the provider is asked.
    let sent = fixture.begin().await;
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    owner.order(routes::MEMBER_REMOVE, &[&name("ann")], api.id()).await.expect("removed");
    fixture.back(&sent.cookie, &query).await.is_refused_as(Code::LoginUnlinked);
    assert_eq!(fixture.status_of(&session).await, 401);
    // Another user gets the name, but not the identity.
    fixture.add("ann", None).await;
    fixture.log_in(SUBJECT).await.is_refused_as(Code::LoginUnlinked);
}

#[tokio::test]
async fn browser_has_one_session_across_login_methods() {
    let fixture = OidcFixture::new().await;
    let (first, elsewhere) = (fixture.log_in(SUBJECT).await, fixture.log_in(SUBJECT).await);
    let (first, elsewhere) = (first.session.expect("a session"), elsewhere.session.expect("a session"));
    // Coming back from another site, a browser shows the cookie of the login and not that of the session.
    let sent = fixture.begin_with(&first).await;
    fixture.back(&sent.cookie, "error=access_denied").await.is_refused_as(Code::LoginExpired);
    assert_eq!(fixture.status_of(&first).await, 200, "who does not come in again is not thrown out");
    let sent = fixture.begin_with(&first).await;
    assert!(sent.place.ends_with("&prompt=login") && !fixture.begin().await.place.contains("prompt="));
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    let second = fixture.back(&sent.cookie, &query).await.session.expect("a session");
    let all = [&first, &second, &elsewhere];
    let mut statuses = Vec::new();
    for session in all {
        statuses.push(fixture.status_of(session).await);
    }
    assert_eq!(statuses, [401, 200, 200], "the browser's last one, and another browser's");
    let mut opened = vec![second, elsewhere];
    for _ in 0..holdfast_server::SESSIONS_PER_PRINCIPAL_MAX {
        fixture.api.clock.advance(DurationMs::from_ms(1));
        opened.push(fixture.log_in(SUBJECT).await.session.expect("a session"));
    }
    assert_eq!(fixture.status_of(&opened[0]).await, 401, "one person has a bounded number of them");
    assert_eq!(fixture.status_of(opened.last().expect("some")).await, 200);
}

#[tokio::test]
async fn login_outcomes_are_audited_without_secrets() {
    let fixture = OidcFixture::new().await;
    let row_of = async |code: Option<Code>| {
        let rows = fixture
            .api
            .owner()
            .read_with(routes::AUDIT, &[], &AuditQuery::default())
            .await
            .expect("a page")
            .rows;
        let code = code.map(|code| code.to_string());
        let fits = |row: &AuditRow| row.request.path.starts_with("/login/") && row.code == code;
        let found: Vec<_> = rows.into_iter().filter(fits).collect();
        assert_eq!(found.len(), 1, "{code:?}: {found:#?}");
        found.into_iter().next().expect("one")
    };
    let is = |row: &AuditRow, kind, path: &str| {
        assert_eq!((row.kind, row.request.path.as_str()), (kind, path));
        assert_eq!((row.request.method.as_str(), row.source.as_deref()), ("GET", Some("127.0.0.1")));
        let line = serde_json::to_string(row).expect("JSON");
        for secret in ["hf_", "code-", "state=", "code="] {
            assert!(!line.contains(secret), "{secret} in {line}");
        }
    };
    let (callback, begun) = ("/login/corp/callback", "/login/corp");
    fixture.log_in("stranger").await.is_refused_as(Code::LoginUnlinked);
    let row = row_of(Some(Code::LoginUnlinked)).await;
    is(&row, AuditType::Denied, callback);
    assert_eq!((row.actor.as_str(), row.outcome), ("nobody", holdfast_api::Outcome::NotExecuted));
    let identity = serde_json::json!({ "issuer": fixture.issuer.url(), "subject": "stranger" });
    assert_eq!(row.request.body, Some(identity), "whom the provider vouched for");
    let sent = fixture.begin().await;
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    fixture.issuer.makes(Mistake::WrongNonce);
    fixture.back(&sent.cookie, &query).await.is_refused_as(Code::LoginRefused);
    let row = row_of(Some(Code::LoginRefused)).await;
    is(&row, AuditType::Denied, callback);
    assert!(row.reason.contains("is for another login") && row.request.body.is_none(), "{row:?}");
    fixture.issuer.makes(Mistake::None);
    fixture.back(&sent.cookie, &query).await.is_refused_as(Code::LoginExpired);
    is(&row_of(Some(Code::LoginExpired)).await, AuditType::Denied, callback);
    assert!(fixture.log_in(SUBJECT).await.session.is_some());
    let row = row_of(None).await;
    is(&row, AuditType::Executed, callback);
    let ann = fixture.api.owner().rows(routes::MEMBERS, &[]).await.expect("members").remove(0);
    assert_eq!(row.actor, ann.id.to_string());
    let crossed = fixture.get("/login/corp").header("sec-fetch-site", "cross-site");
    seen(crossed.send().await.expect("an answer")).await.is_refused_as(Code::Forbidden);
    is(&row_of(Some(Code::Forbidden)).await, AuditType::Denied, begun);
    fixture.issuer.makes(Mistake::Down);
    fixture.api.clock.advance(holdfast_server::PROVIDER_CACHE_TTL);
    fixture.begin_in_vain().await.is_refused_as(Code::ProviderUnavailable);
    is(&row_of(Some(Code::ProviderUnavailable)).await, AuditType::Failed, begun);
    let knock = fixture.get("/login/nowhere");
    for _ in 0..holdfast_server::FLOOD_LINES + 5 {
        seen(knock.try_clone().expect("no body").send().await.expect("an answer")).await;
    }
    let rows =
        fixture.api.owner().read_with(routes::AUDIT, &[], &AuditQuery::default()).await.expect("a page").rows;
    let lines = rows.iter().filter(|row| row.request.path == "/login/nowhere").count() as u64;
    assert!(lines <= holdfast_server::FLOOD_LINES, "who knocks again and again is counted: {lines}");
}

#[tokio::test]
async fn linking_requires_permission_to_set_password() {
    let fixture = OidcFixture::new().await;
    let identity = PersonIdentity { issuer: fixture.issuer.url(), subject: "mine".into() };
    let refused = fixture
        .api
        .client(VIEWER)
        .write(routes::MEMBER_LINK, &[&name("ann")], fixture.api.id(), &identity)
        .await;
    assert_eq!(refused.expect_err("a viewer").code(), Some(Code::Forbidden));
    let foreign = fixture
        .api
        .client(FOREIGN)
        .write(routes::MEMBER_LINK, &[&name("ann")], fixture.api.id(), &identity)
        .await;
    assert_eq!(foreign.expect_err("another org's").code(), Some(Code::NotFound));
    let request = holdfast_api::TokenRequest {
        name: name("admin"),
        role: TokenRole::Admin,
        org: None,
        expires_in: DurationMs::from_secs(600),
        scopes: None,
    };
    let made =
        fixture.api.owner().write(routes::TOKEN_CREATE, &[], fixture.api.id(), &request).await.expect("made");
    let admin = fixture.api.client(&made.result.secret.expect("a secret"));
    let owner = PersonRequest { name: name("bea"), role: TokenRole::Owner, password: None };
    fixture.api.owner().write(routes::MEMBER_ADD, &[], fixture.api.id(), &owner).await.expect("added");
    let refused = admin.write(routes::MEMBER_LINK, &[&name("bea")], fixture.api.id(), &identity).await;
    assert_eq!(refused.expect_err("an admin is no owner").code(), Some(Code::Forbidden));
    let refused = admin.order(routes::MEMBER_UNLINK, &[&name("bea")], fixture.api.id()).await;
    assert_eq!(refused.expect_err("an admin is no owner").code(), Some(Code::Forbidden));
    admin
        .write(routes::MEMBER_LINK, &[&name("ann")], fixture.api.id(), &identity)
        .await
        .expect("a developer");
}

#[tokio::test]
async fn provider_failure_does_not_block_other_logins() {
    use Mistake::*;
    let fixture = OidcFixture::new().await;
    fixture.add("bea", Some(PASSWORD)).await;
    let session = fixture.log_in(SUBJECT).await.session.expect("a session");
    for mistake in [Down, HugeDiscovery, HugeKeys, RedirectedDiscovery, DiscoveryOfAnother, ElsewhereLogin] {
        fixture.api.clock.advance(DurationMs::from_ms(limits::SESSION_IDLE.as_ms() - 1000));
        assert_eq!(fixture.status_of(&session).await, 200);
        fixture.api.clock.advance(DurationMs::from_ms(limits::SESSION_IDLE.as_ms() - 1000));
        assert_eq!(fixture.status_of(&session).await, 200);
        fixture.api.clock.advance(DurationMs::from_secs(60));
        assert_eq!(fixture.status_of(&session).await, 200);
        fixture.issuer.makes(mistake);
        fixture.begin_in_vain().await.is_refused_as(Code::ProviderUnavailable);
        eprintln!("{mistake:?}");
    }
    let request = LoginRequest { name: "bea".into(), password: Password::new(PASSWORD) };
    fixture.api.client("").login(&request, Default::default()).await.expect("a password needs no provider");
    assert_eq!(fixture.status_of(&session).await, 200);
    fixture.issuer.makes(ElsewhereToken);
    let sent = fixture.begin().await;
    let query = fixture.issuer.logs_in(&sent.place, SUBJECT);
    let seen = fixture.back(&sent.cookie, &query).await;
    seen.is_refused_as(Code::ProviderUnavailable);
    assert!(seen.page.contains("all endpoints of a local provider must be local"), "{}", seen.page);
}

#[tokio::test]
async fn hung_provider_times_out_and_pending_logins_are_capped() {
    let (fixture, other) = (OidcFixture::new().await, OidcFixture::new().await);
    let sent = other.begin().await;
    let query = other.issuer.logs_in(&sent.place, SUBJECT);
    other.issuer.makes(Mistake::SlowToken);
    fixture.issuer.makes(Mistake::SlowDiscovery);
    let since = std::time::Instant::now();
    let requests = (0..holdfast_server::PROVIDER_PENDING_LOGINS_MAX + 3).map(|_| fixture.begin_in_vain());
    let (seen, back) =
        tokio::join!(futures_util::future::join_all(requests), other.back(&sent.cookie, &query));
    back.is_refused_as(Code::ProviderUnavailable);
    let full = format!("{} other logins are waiting for it", holdfast_server::PROVIDER_PENDING_LOGINS_MAX);
    assert_eq!(seen.iter().filter(|seen| seen.page.contains(&full)).count(), 3);
    seen.iter().for_each(|seen| seen.is_refused_as(Code::ProviderUnavailable));
    let took = since.elapsed();
    let wait = std::time::Duration::from(holdfast_server::PROVIDER_WAIT);
    assert!(took >= wait && took < wait * 3, "{took:?}");
    assert_eq!(fixture.issuer.asked(), holdfast_server::PROVIDER_PENDING_LOGINS_MAX);
}

#[tokio::test]
async fn login_requires_same_origin_and_sets_host_cookie() {
    let fixture = OidcFixture::at("https://holdfast.example").await;
    for site in ["cross-site", "same-site"] {
        let request = fixture.get("/login/corp").header("sec-fetch-site", site);
        seen(request.send().await.expect("an answer")).await.is_refused_as(Code::Forbidden);
    }
    let sent = fixture.begin().await;
    assert!(sent.cookie.starts_with("__Host-holdfast-login="), "{}", sent.cookie);
    let unknown = seen(fixture.get("/login/other").send().await.expect("an answer")).await;
    unknown.is_refused_as(Code::NotFound);
    let plain = TestServer::start().await;
    let page = plain.bare("GET", "/login").send().await.expect("an answer").text().await.expect("text");
    assert!(!page.contains("Log in with <") && !page.contains("/login/"), "no provider, no link");
    assert!(fixture.api.clock.now() >= START);
}
