//! OIDC login against a misbehaving test issuer. The end-to-end tests cover a real provider.

use crate::http_api::{
    fake_oidc_provider::{Issuer, Mistake, parameter},
    test_server::*,
};
use holdfast_api::{
    AuditRow, AuditType, ClientError, Code, LoginRequest, Outcome, Password, PersonIdentity, PersonRequest,
    Receipt, TokenRole, Whoami, routes,
};
use holdfast_golden::{assert_wording, element_text};
use holdfast_os::Clock as _;
use holdfast_server::{Options, providers::Settings};
use holdfast_types::DurationMs;
use reqwest::{Response, StatusCode, header::HeaderMap};

const SUBJECT: &str = "248289761001";

struct OidcFixture {
    api: TestServer,
    issuer: Issuer,
}

/// A login in progress: the browser's cookie and the redirect target.
struct PendingLogin {
    cookie: String,
    location: String,
}

/// The final page of a login.
struct LoginPage {
    status: u16,
    page: String,
    /// The headers of the session, if one was opened.
    session: Option<HeaderMap>,
}

impl LoginPage {
    #[track_caller]
    fn assert_refused(&self, code: Code) {
        assert!(self.page.contains(&format!("<code>{code}</code>")), "{code}: {}", self.page);
        assert_eq!((self.status, &self.session), (code.status(), &None), "{}", self.page);
    }
}

fn cookies(answer: &Response) -> Vec<String> {
    let lines = answer.headers().get_all("set-cookie").iter();
    lines.map(|line| line.to_str().expect("text").to_owned()).collect()
}

impl OidcFixture {
    async fn new() -> Self {
        Self::at("http://127.0.0.1:7070").await
    }

    /// A server with this public URL, and one user with a linked identity.
    async fn at(url: &str) -> Self {
        let issuer = Issuer::start(START.as_ms()).await;
        let providers = Some(Settings { url: url.into(), providers: vec![issuer.provider()] });
        let options = Options { providers, ..Options::default() };
        let api = TestServer::audited_with(&holdfast_os::SimDisk::new(1), options).await;
        let fixture = Self { api, issuer };
        fixture.add("ann", None).await;
        fixture.link("ann", SUBJECT).await.expect("linked");
        fixture
    }

    async fn add(&self, called: &str, password: Option<&str>) {
        let password = password.map(Password::new);
        let request =
            PersonRequest { name: name(called), role: TokenRole::Developer, on: Vec::new(), password };
        self.api.write(routes::MEMBER_ADD, &[], &request).await.expect("added");
    }

    async fn link(&self, called: &str, subject: &str) -> Result<Receipt, ClientError> {
        let identity = PersonIdentity { issuer: self.issuer.url(), subject: subject.into() };
        self.api.write(routes::MEMBER_LINK, &[&name(called)], &identity).await
    }

    fn get(&self, path: &str) -> reqwest::RequestBuilder {
        no_redirects().get(format!("{}{path}", self.api.url()))
    }

    async fn begin(&self) -> PendingLogin {
        self.begin_with(&HeaderMap::new()).await
    }

    /// Starts a login in a browser that has this session.
    async fn begin_with(&self, session: &HeaderMap) -> PendingLogin {
        let request = self.get("/login/corp?to=%2Fnodes").headers(session.clone());
        let answer = request.fetch().await;
        assert_eq!(answer.status(), StatusCode::SEE_OTHER, "{:?}", answer.text().await);
        let location = answer.headers()["location"].to_str().expect("text").to_owned();
        let set = cookies(&answer).remove(0);
        assert!(set.contains("HttpOnly") && set.contains("SameSite=Lax"), "{set}");
        PendingLogin { cookie: set.split(';').next().expect("a pair").to_owned(), location }
    }

    /// A login that is refused before the redirect.
    async fn begin_refused(&self) -> LoginPage {
        seen(self.get("/login/corp").fetch().await).await
    }

    async fn back(&self, cookie: &str, query: &str) -> LoginPage {
        let request = self.get(&format!("/login/corp/callback?{query}"));
        seen(request.header("cookie", cookie).fetch().await).await
    }

    /// A login up to the provider's redirect. Returns the browser's cookie and the query of the callback.
    async fn authorize(&self, subject: &str) -> (String, String) {
        let sent = self.begin().await;
        (sent.cookie, self.issuer.logs_in(&sent.location, subject))
    }

    /// A complete login of this subject.
    async fn log_in(&self, subject: &str) -> LoginPage {
        let (cookie, query) = self.authorize(subject).await;
        self.back(&cookie, &query).await
    }

    async fn status_of(&self, session: &HeaderMap) -> u16 {
        let request = self.api.bare("GET", routes::WHOAMI.path()).headers(session.clone());
        request.fetch().await.status().as_u16()
    }
}

async fn seen(answer: Response) -> LoginPage {
    let status = answer.status().as_u16();
    let set = cookies(&answer);
    let session = set.iter().find(|line| line.starts_with("holdfast=hf_"));
    let session = session.map(|line| {
        let csrf = answer.headers()["refresh"].to_str().expect("text").split('/').nth(2);
        let pairs = [("cookie", line.split(';').next()), (routes::CSRF, csrf)];
        let header = |(name, value): (&str, Option<&str>)| Some((name.parse().ok()?, value?.parse().ok()?));
        pairs.into_iter().filter_map(header).collect()
    });
    LoginPage { status, page: answer.text().await.expect("text"), session }
}

#[tokio::test]
async fn linked_user_logs_in_and_returns_to_target() {
    let fixture = OidcFixture::new().await;
    let page = fixture.get("/login?to=%2Fnodes").fetch_text().await;
    let link = element_text(&page, &["href=\"/login/corp?to=%2Fnodes\""]);
    assert_wording!("link to a provider", link);
    let head = fixture.api.head();
    let sent = fixture.begin().await;
    let query_string = sent.location.split_once('?').expect("a query").1;
    assert_eq!(
        parameter(query_string, "redirect_uri").as_deref(),
        Some("http://127.0.0.1:7070/login/corp/callback")
    );
    assert_eq!(
        parameter(query_string, "of").as_deref(),
        Some("test"),
        "the query of the provider's endpoint is kept"
    );
    let query = fixture.issuer.logs_in(&sent.location, SUBJECT);
    let request = fixture.get(&format!("/login/corp/callback?{query}")).header("cookie", &sent.cookie);
    let answer = request.fetch().await;
    let refresh = answer.headers()["refresh"].to_str().expect("text");
    assert!(
        answer.status() == 200 && refresh.starts_with("0;url=/s/") && refresh.ends_with("/nodes"),
        "{answer:?}"
    );
    assert!(
        cookies(&answer).iter().any(|line| line.starts_with("holdfast-login-") && line.contains("=; ")),
        "taken back"
    );
    let session = seen(answer).await.session.expect("a session");
    let who: Whoami =
        fixture.api.bare("GET", routes::WHOAMI.path()).headers(session.clone()).fetch_json().await;
    assert_eq!((who.role, who.member, who.token), (TokenRole::Developer, Some(name("ann")), None));
    assert_eq!(fixture.api.head(), head, "a login is nothing for the log");
    let page = fixture.get("/").headers(session.clone()).fetch().await;
    assert_eq!(page.status(), StatusCode::OK);
    let own = fixture.get("/members").headers(session.clone()).fetch_text().await;
    assert_wording!("login with a provider", element_text(&own, &["<dt>Logged in", "<dd>"]));
    assert!(own.contains("own-token-login"), "a token for the command line: {own}");
    let keys = fixture.issuer.key_requests();
    assert!(fixture.log_in(SUBJECT).await.session.is_some());
    assert_eq!(fixture.issuer.key_requests(), keys, "the provider's keys are cached");
    fixture.api.clock.advance(holdfast_server::PROVIDER_CACHE_TTL);
    fixture.begin().await;
    assert_eq!(fixture.issuer.key_requests(), keys + 1, "and no longer");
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
        let (cookie, query) = fixture.authorize(SUBJECT).await;
        fixture.issuer.makes(mistake);
        let seen = fixture.back(&cookie, &query).await;
        fixture.issuer.makes(None);
        eprintln!("{mistake:?}: {}", seen.status);
        seen.assert_refused(code);
        fixture.back(&cookie, &query).await.assert_refused(Code::LoginExpired);
    }
    assert!(fixture.log_in(SUBJECT).await.session.is_some(), "and what does is taken");
}

#[tokio::test]
async fn rotated_provider_keys_are_fetched_once() {
    let fixture = OidcFixture::new().await;
    assert!(fixture.log_in(SUBJECT).await.session.is_some());
    let keys = fixture.issuer.key_requests();
    fixture.issuer.rotate();
    assert!(fixture.log_in(SUBJECT).await.session.is_some());
    assert_eq!(fixture.issuer.key_requests(), keys + 1);
    let (cookie, query) = fixture.authorize(SUBJECT).await;
    fixture.issuer.makes(Mistake::UnknownKey);
    fixture.back(&cookie, &query).await.assert_refused(Code::LoginRefused);
    assert_eq!(fixture.issuer.key_requests(), keys + 2);
}

#[tokio::test]
async fn callback_is_single_use_and_bound_to_browser() {
    let fixture = OidcFixture::new().await;
    let one = fixture.begin().await;
    let other = fixture.begin().await;
    let query = fixture.issuer.logs_in(&one.location, SUBJECT);
    fixture.back(&other.cookie, &query).await.assert_refused(Code::LoginExpired);
    assert!(
        fixture.back(&one.cookie, &query).await.session.is_some(),
        "another browser's attempt does not use it up"
    );
    fixture.back(&one.cookie, &query).await.assert_refused(Code::LoginExpired);
    let sent = other;
    for query in ["", "state=made-up&code=x", "state=a&state=b", "error=access_denied"] {
        fixture.back(&sent.cookie, query).await.assert_refused(Code::LoginExpired);
    }
    let (_, query) = fixture.authorize(SUBJECT).await;
    fixture.back("", &query).await.assert_refused(Code::LoginExpired);
    let (cookie, query) = fixture.authorize(SUBJECT).await;
    fixture.api.clock.advance(holdfast_server::OIDC_LOGIN_TIMEOUT);
    fixture.back(&cookie, &query).await.assert_refused(Code::LoginExpired);
}

#[tokio::test]
async fn rejects_provider_error_and_issuer_mismatch() {
    let fixture = OidcFixture::new().await;
    let sent = fixture.begin().await;
    let state = parameter(sent.location.split_once('?').expect("a query").1, "state").expect("a state");
    let denied = format!("error=access_denied&error_description=%3Cb%3Eno%0Ano&state={state}");
    let seen = fixture.back(&sent.cookie, &denied).await;
    seen.assert_refused(Code::LoginRefused);
    assert!(seen.page.contains("access_denied &lt;b&gt;nono"), "{}", seen.page);
    let (cookie, query) = fixture.authorize(SUBJECT).await;
    let of_another = format!("{query}&iss=https%3A%2F%2Fanother.example");
    fixture.back(&cookie, &of_another).await.assert_refused(Code::LoginRefused);
    let (cookie, query) = fixture.authorize(SUBJECT).await;
    let iss: String = form_urlencoded::byte_serialize(fixture.issuer.url().as_bytes()).collect();
    let own = format!("{query}&iss={iss}");
    assert!(fixture.back(&cookie, &own).await.session.is_some());
}

#[tokio::test]
async fn unlinked_subject_gets_hint_and_email_does_not_link() {
    let fixture = OidcFixture::new().await;
    // The provider reports the same name and email for every subject; both are ignored.
    let seen = fixture.log_in("o'stranger").await;
    seen.assert_refused(Code::LoginUnlinked);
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
    fixture.api.write(routes::MEMBER_LINK, &[&name("bea")], &elsewhere).await.expect("linked");
    fixture.log_in("o'stranger").await.assert_refused(Code::LoginUnlinked);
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
    let api = &fixture.api;
    let session = fixture.log_in(SUBJECT).await.session.expect("a session");
    assert_eq!(fixture.status_of(&session).await, 200);
    for password in ["", "anything at all"] {
        let request = LoginRequest::new("ann", Password::new(password));
        let refused = api.client("").login(&request, None).await.expect_err("she has none");
        assert_eq!(refused.code(), Some(Code::Unauthenticated));
    }
    api.order(routes::MEMBER_UNLINK, &[&name("ann")]).await.expect("unlinked");
    assert_eq!(fixture.status_of(&session).await, 401);
    fixture.log_in(SUBJECT).await.assert_refused(Code::LoginUnlinked);
    fixture.link("ann", SUBJECT).await.expect("linked");
    assert_eq!(fixture.status_of(&session).await, 401, "another link opens no old session");
    let session = fixture.log_in(SUBJECT).await.session.expect("a session");
    // The user is removed during the login.
    let (cookie, query) = fixture.authorize(SUBJECT).await;
    api.order(routes::MEMBER_REMOVE, &[&name("ann")]).await.expect("removed");
    fixture.back(&cookie, &query).await.assert_refused(Code::LoginUnlinked);
    assert_eq!(fixture.status_of(&session).await, 401);
    // Another user gets the name, but not the identity.
    fixture.add("ann", None).await;
    fixture.log_in(SUBJECT).await.assert_refused(Code::LoginUnlinked);
}

#[tokio::test]
async fn browser_has_one_session_across_login_methods() {
    let fixture = OidcFixture::new().await;
    let first = fixture.log_in(SUBJECT).await;
    let elsewhere = fixture.log_in(SUBJECT).await;
    let first = first.session.expect("a session");
    let elsewhere = elsewhere.session.expect("a session");
    // On the cross-site redirect back, a browser sends the login cookie but not the session cookie.
    let sent = fixture.begin_with(&first).await;
    fixture.back(&sent.cookie, "error=access_denied").await.assert_refused(Code::LoginExpired);
    assert_eq!(fixture.status_of(&first).await, 200, "a failed login keeps the session");
    let sent = fixture.begin_with(&first).await;
    assert!(sent.location.ends_with("&prompt=login") && !fixture.begin().await.location.contains("prompt="));
    let query = fixture.issuer.logs_in(&sent.location, SUBJECT);
    let second = fixture.back(&sent.cookie, &query).await.session.expect("a session");
    let mut statuses = Vec::new();
    for session in [&first, &second, &elsewhere] {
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
        let rows = fixture.api.audit_rows().await;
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
    let callback = "/login/corp/callback";
    let begun = "/login/corp";
    fixture.log_in("stranger").await.assert_refused(Code::LoginUnlinked);
    let row = row_of(Some(Code::LoginUnlinked)).await;
    is(&row, AuditType::Denied, callback);
    assert_eq!((row.actor.as_str(), row.outcome), ("nobody", Outcome::NotExecuted));
    let identity = serde_json::json!({ "issuer": fixture.issuer.url(), "subject": "stranger" });
    assert_eq!(row.request.body, Some(identity), "whom the provider vouched for");
    let (cookie, query) = fixture.authorize(SUBJECT).await;
    fixture.issuer.makes(Mistake::WrongNonce);
    fixture.back(&cookie, &query).await.assert_refused(Code::LoginRefused);
    let row = row_of(Some(Code::LoginRefused)).await;
    is(&row, AuditType::Denied, callback);
    assert!(row.request.body.is_none(), "{row:?}");
    assert_wording!("wrong nonce", row.reason);
    fixture.issuer.makes(Mistake::None);
    fixture.back(&cookie, &query).await.assert_refused(Code::LoginExpired);
    is(&row_of(Some(Code::LoginExpired)).await, AuditType::Denied, callback);
    assert!(fixture.log_in(SUBJECT).await.session.is_some());
    let row = row_of(None).await;
    is(&row, AuditType::Executed, callback);
    let ann = fixture.api.owner().rows(routes::MEMBERS, &[]).await.expect("members").remove(0);
    assert_eq!(row.actor, ann.id.to_string());
    let crossed = fixture.get("/login/corp").header("sec-fetch-site", "cross-site");
    seen(crossed.fetch().await).await.assert_refused(Code::Forbidden);
    is(&row_of(Some(Code::Forbidden)).await, AuditType::Denied, begun);
    fixture.issuer.makes(Mistake::Down);
    fixture.api.clock.advance(holdfast_server::PROVIDER_CACHE_TTL);
    fixture.begin_refused().await.assert_refused(Code::ProviderUnavailable);
    is(&row_of(Some(Code::ProviderUnavailable)).await, AuditType::Failed, begun);
    let knock = fixture.get("/login/nowhere");
    for _ in 0..holdfast_server::FLOOD_LINES + 5 {
        seen(knock.try_clone().expect("no body").fetch().await).await;
    }
    let rows = fixture.api.audit_rows().await;
    let lines = rows.iter().filter(|row| row.request.path == "/login/nowhere").count() as u64;
    assert!(lines <= holdfast_server::FLOOD_LINES, "repeated denials are only counted: {lines}");
}

#[tokio::test]
async fn linking_requires_permission_to_set_password() {
    let fixture = OidcFixture::new().await;
    let api = &fixture.api;
    let identity = PersonIdentity { issuer: fixture.issuer.url(), subject: "mine".into() };
    let refused = api.client(VIEWER).write(routes::MEMBER_LINK, &[&name("ann")], api.id(), &identity).await;
    assert_eq!(refused.expect_err("a viewer").code(), Some(Code::Forbidden));
    let foreign = api.client(FOREIGN).write(routes::MEMBER_LINK, &[&name("ann")], api.id(), &identity).await;
    assert_eq!(foreign.expect_err("another org's").code(), Some(Code::NotFound));
    let admin = api.client_with(TokenRole::Admin).await;
    let owner = PersonRequest { name: name("bea"), role: TokenRole::Owner, on: Vec::new(), password: None };
    api.write(routes::MEMBER_ADD, &[], &owner).await.expect("added");
    let refused = admin.write(routes::MEMBER_LINK, &[&name("bea")], api.id(), &identity).await;
    assert_eq!(refused.expect_err("an admin is no owner").code(), Some(Code::Forbidden));
    let refused = admin.order(routes::MEMBER_UNLINK, &[&name("bea")], api.id()).await;
    assert_eq!(refused.expect_err("an admin is no owner").code(), Some(Code::Forbidden));
    admin.write(routes::MEMBER_LINK, &[&name("ann")], api.id(), &identity).await.expect("a developer");
}

#[tokio::test]
async fn provider_failure_does_not_block_other_logins() {
    use Mistake::*;
    let fixture = OidcFixture::new().await;
    fixture.add("bea", Some(PASSWORD)).await;
    let session = fixture.log_in(SUBJECT).await.session.expect("a session");
    for mistake in [Down, HugeDiscovery, HugeKeys, RedirectedDiscovery, DiscoveryOfAnother, ElsewhereLogin] {
        fixture.api.clock.advance(DurationMs::from_ms(holdfast_server::SESSION_IDLE.as_ms() - 1000));
        assert_eq!(fixture.status_of(&session).await, 200);
        fixture.api.clock.advance(DurationMs::from_ms(holdfast_server::SESSION_IDLE.as_ms() - 1000));
        assert_eq!(fixture.status_of(&session).await, 200);
        fixture.api.clock.advance(DurationMs::from_secs(60));
        assert_eq!(fixture.status_of(&session).await, 200);
        fixture.issuer.makes(mistake);
        fixture.begin_refused().await.assert_refused(Code::ProviderUnavailable);
        eprintln!("{mistake:?}");
    }
    let request = LoginRequest::new("bea", Password::new(PASSWORD));
    fixture.api.client("").login(&request, Default::default()).await.expect("a password needs no provider");
    assert_eq!(fixture.status_of(&session).await, 200);
    fixture.issuer.makes(ElsewhereToken);
    let (cookie, query) = fixture.authorize(SUBJECT).await;
    let seen = fixture.back(&cookie, &query).await;
    seen.assert_refused(Code::ProviderUnavailable);
    assert_wording!("remote endpoint of a local provider", problem_detail(&seen.page));
}

#[tokio::test]
async fn hung_provider_times_out_and_pending_logins_are_capped() {
    let fixture = OidcFixture::new().await;
    let other = OidcFixture::new().await;
    let (cookie, query) = other.authorize(SUBJECT).await;
    other.issuer.makes(Mistake::SlowToken);
    fixture.issuer.makes(Mistake::SlowDiscovery);
    let since = std::time::Instant::now();
    let requests = (0..holdfast_server::PROVIDER_PENDING_LOGINS_MAX + 3).map(|_| fixture.begin_refused());
    let (seen, back) = tokio::join!(futures_util::future::join_all(requests), other.back(&cookie, &query));
    back.assert_refused(Code::ProviderUnavailable);
    // One address leaves a slot for others.
    let share = holdfast_server::PROVIDER_PENDING_LOGINS_MAX - 1;
    let full = format!("has {share} of {}", share + 1);
    assert_eq!(seen.iter().filter(|seen| seen.page.contains(&full)).count(), 4);
    seen.iter().for_each(|seen| seen.assert_refused(Code::ProviderUnavailable));
    let took = since.elapsed();
    let wait = std::time::Duration::from(holdfast_server::PROVIDER_WAIT);
    assert!(took >= wait && took < wait * 3, "{took:?}");
    assert_eq!(fixture.issuer.discovery_requests(), share);
}

#[tokio::test]
async fn login_requires_same_origin_and_sets_host_cookie() {
    let fixture = OidcFixture::at("https://holdfast.example").await;
    for site in ["cross-site", "same-site"] {
        let request = fixture.get("/login/corp").header("sec-fetch-site", site);
        seen(request.fetch().await).await.assert_refused(Code::Forbidden);
    }
    let sent = fixture.begin().await;
    assert!(sent.cookie.starts_with("__Host-holdfast-login-"), "{}", sent.cookie);
    let unknown = seen(fixture.get("/login/other").fetch().await).await;
    unknown.assert_refused(Code::NotFound);
    let plain = TestServer::start().await;
    let page = plain.bare("GET", "/login").fetch_text().await;
    assert!(!page.contains("/login/"), "no provider, no link");
    assert!(fixture.api.clock.now() >= START);
}
