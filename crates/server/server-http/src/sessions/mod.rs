//! Sessions of the web console, and protection against cross-site requests.
//!
//! ```text
//!   password ─▶ open_with_password ───┐
//!   token ─▶ begin_with_token ────────┤
//!   a provider's word ─▶ open_linked ─┴─▶ begin ─▶ cookie + CSRF token ─▶ authenticate (each request) ─▶ Caller
//!                                            │ handed on to the leader: the member says who it is
//!                                            ▼
//!                                         shut: idle, old, logged in anew, logged out, other password,
//!                                               other link, removed, token over
//! ```
//! Invariants:
//! - A session is kept in the memory of its server, and ends with the server. The log has nothing of it.
//! - `cookies_open_nothing`: browsers send cookies to every port of a host, so also to apps. A session is found only by
//!   the hash of its cookie together with its CSRF token, which stays in the origin of the console.
//! - A session is invalid once its user was removed, the password or identity link that opened it changed, or its
//!   token is invalid. The role is read from the log for each request.
//! - A session from a password is invalid while an org requires a second factor that its user does not have.
//! - A browser has one session: a login from one of its pages ends it.
//! - Requests that an open page makes by itself do not keep the session alive.
//! - A write needs the same origin. A shell needs a grant too: see [`shells`].
//! - A browser creates tokens, users and roles only in the first minutes of a session that has replaced an open one,
//!   that is, after its user has logged in again.
//! - `only_members_vouch`: a session of another server is accepted only in requests forwarded by that member.

pub mod lifetimes;
pub mod oidc;
pub mod password;
pub mod providers;
mod sealed_password;
pub mod shells;
mod used_codes;

use crate::{
    audit_attempt::Attempt,
    bearer_tokens,
    caller::{Caller, Credential, Principal, SessionKey},
    cookies::{CookieName, is_encrypted},
    known_devices::Device,
    login_throttle::Logins,
    permissions,
    response::{ApiError, Result},
};
use axum::{
    extract::Request,
    http::{Extensions, HeaderMap, HeaderName, HeaderValue, header, request::Parts},
};
use holdfast_api::{
    Code, LoginAnswer, Problem,
    operation::{Access, Declared},
    routes,
};
use holdfast_domain::{
    Actor, State,
    state::{Identity, Person},
};
use holdfast_server_cluster::Forwarded;
use holdfast_server_core::{Core, Secret};
use holdfast_server_storage::audit::Audit;
use holdfast_types::{DurationMs, EventId, Name, PersonId, Timestamp, TokenId, cookie};
use lifetimes::{REAUTHENTICATION_TTL, SESSION_IDLE, SESSION_TTL};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Sessions of one person, or with one token, on one server; one more ends the one that was idle for longest.
pub const SESSIONS_PER_PRINCIPAL_MAX: usize = 20;
/// Sessions on one server; past it the one that was idle for longest ends.
const SESSIONS: usize = 10_000;
const COOKIE: CookieName =
    CookieName { name: std::borrow::Cow::Borrowed(cookie::SESSION), same_site: "Strict" };
/// Tells the answering member which session a forwarded request has.
const FORWARDED_SESSION: HeaderName = HeaderName::from_static("holdfast-vouched");
/// The header with which browsers tell where a request comes from.
pub const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Marks requests that an open page makes by itself.
pub const UNATTENDED: HeaderName = HeaderName::from_static("holdfast-unattended");

/// What logins and sessions need of a server.
pub struct Authenticator {
    core: Core,
    audit: Audit,
    pub sessions: Sessions,
    pub logins: Logins,
    providers: oidc::Providers,
    pub hashers: password::Hashers,
    pub(crate) used_codes: used_codes::UsedCodes,
    password_key: ring::aead::LessSafeKey,
}

impl Authenticator {
    pub(crate) fn new(core: Core, audit: Audit, providers: oidc::Providers) -> Self {
        Self {
            password_key: sealed_password::new_key(&core),
            used_codes: used_codes::UsedCodes::default(),
            core,
            audit,
            sessions: Sessions::default(),
            logins: Logins::default(),
            providers,
            hashers: password::Hashers::default(),
        }
    }
}

/// The sessions of one server.
#[derive(Debug, Default)]
pub struct Sessions {
    open: Mutex<BTreeMap<SessionKey, Session>>,
    /// Notified when one is ended, so that its shells end at once.
    pub ended: tokio::sync::Notify,
}

#[derive(Clone, Debug)]
struct Session {
    /// The user, and the login that opened it.
    by: Credential,
    /// Whether its login counts as the second one that [`Declared::needs_reauthentication`] asks for.
    is_reauthentication: bool,
    /// In monotonic time, like `used`.
    opened: Timestamp,
    used: Timestamp,
    org: Option<Name>,
    shells: shells::Shells,
}

impl Session {
    fn new(auth: &Authenticator, by: Credential, is_reauthentication: bool) -> Self {
        let now = auth.core.steady();
        Self { by, is_reauthentication, opened: now, used: now, org: None, shells: Default::default() }
    }

    fn lives(&self, now: Timestamp) -> bool {
        now.since(self.used) < SESSION_IDLE && now.since(self.opened) < SESSION_TTL
    }
}

/// The two secrets of a session.
pub struct Secrets {
    /// The `Set-Cookie` header.
    pub cookie: HeaderValue,
    /// The CSRF token: 32 hexadecimal digits.
    pub csrf: String,
}

/// A new session.
pub struct NewSession {
    /// For `Set-Cookie` headers; the session's cookie is the first.
    pub cookies: Vec<HeaderValue>,
    pub answer: LoginAnswer,
}

/// The session of a request.
#[derive(Clone, Debug)]
pub struct ActiveSession {
    key: SessionKey,
    by: Credential,
    /// Whether it may create tokens, users and roles now.
    pub is_reauthenticated: bool,
    /// The org that its user has selected in the console.
    pub org: Option<Name>,
}

impl ActiveSession {
    /// The user.
    pub fn owner(&self) -> Actor {
        self.by.owner()
    }
}

impl Sessions {
    /// The number of open sessions.
    pub fn count(&self) -> usize {
        self.open.lock().len()
    }

    /// Whether a session is open. Does not count as use.
    pub fn lives(&self, key: &SessionKey, now: Timestamp) -> bool {
        self.open.lock().get(key).is_some_and(|session| session.lives(now))
    }

    fn add(&self, key: SessionKey, session: Session, now: Timestamp) {
        let mut all = self.open.lock();
        all.retain(|_, session| session.lives(now));

        let owner = session.by.owner();
        let own_sessions = all.iter().filter(|(_, other)| other.by.owner() == owner);
        let evicted = if own_sessions.clone().count() >= SESSIONS_PER_PRINCIPAL_MAX {
            own_sessions.min_by_key(|(_, other)| other.used)
        } else if all.len() >= SESSIONS {
            all.iter().min_by_key(|(_, other)| other.used)
        } else {
            None
        };
        if let Some((&evicted_key, _)) = evicted {
            all.remove(&evicted_key);
        }

        all.insert(key, session);
    }

    /// The session of a key if it is open. `is_use` keeps it alive.
    fn get(&self, key: SessionKey, now: Timestamp, is_use: bool) -> Option<ActiveSession> {
        let mut all = self.open.lock();
        let session = all.get_mut(&key)?;
        if !session.lives(now) {
            all.remove(&key);
            return None;
        }
        if is_use {
            session.used = now;
        }
        let is_recent = now.since(session.opened) < REAUTHENTICATION_TTL;
        Some(ActiveSession {
            key,
            by: session.by,
            is_reauthenticated: session.is_reauthentication && is_recent,
            org: session.org.clone(),
        })
    }

    /// Sets the org that the console shows to a session.
    pub fn select_org(&self, session: &ActiveSession, org: Option<Name>) {
        self.open.lock().entry(session.key).and_modify(|session| session.org = org);
    }

    /// Ends a session, if there is one.
    fn end(&self, key: Option<SessionKey>) {
        let Some(key) = key else { return };
        let was_open = self.open.lock().remove(&key).is_some();
        if was_open {
            self.ended.notify_waiters();
        }
    }
}

/// The user of a request that was authenticated by a session.
#[derive(Clone, Copy, Debug)]
struct Authenticated {
    by: Credential,
    key: Option<SessionKey>,
}

/// Authenticates a request by its session cookie, and stores the user in the request. Does nothing if the request has
/// a bearer token, which takes precedence.
pub(crate) fn authenticate(auth: &Authenticator, operation: &Declared, request: &mut Request) -> Result<()> {
    // A server that forwards a request names the user in the header `FORWARDED_SESSION`. A client could forge that
    // header, so it is always removed. Its value is used only if the request really was forwarded.
    let forwarded_session = request.headers_mut().remove(FORWARDED_SESSION);
    if request.extensions().get::<Forwarded>().is_some() {
        if let Some(authenticated) = forwarded_session.as_ref().and_then(read_forwarded) {
            request.extensions_mut().insert(authenticated);
        }
        return Ok(());
    }

    let headers = request.headers();
    let Access::May(permission) = operation.access else { return Ok(()) };
    if headers.contains_key(header::AUTHORIZATION) || !has_session_cookie(headers, request.extensions()) {
        return Ok(());
    }

    let Some(session) = find(auth, headers, request.extensions()) else {
        let detail =
            format!("the session has ended, or its CSRF token is not in the header {}", routes::CSRF);
        return Err(Problem::new(Code::Unauthenticated, detail).with_hint("log in again").into());
    };
    if operation.method != "GET" {
        check_origin(headers)?;
    }

    if operation.needs_reauthentication && !session.is_reauthenticated {
        Attempt::set_actor(request.extensions(), session.owner());

        // A new login does not help a user whose role forbids the operation. So the role is checked first.
        let state = auth.core.state();
        let mut user = caller(&state, session.by, auth.core.now())?;
        user.permission = permission;
        user.check_may_call(&state, operation, request.uri().path())?;

        let problem = Problem::new(Code::LoginRequired, "this action needs a new login");
        let hint = format!("log in again, and repeat this within {REAUTHENTICATION_TTL}");
        return Err(problem.with_hint(hint).into());
    }

    // Replace the cookie and the CSRF token with a header that names the user, in case the request is forwarded later.
    request.headers_mut().insert(FORWARDED_SESSION, write_forwarded(session.by));
    request.headers_mut().remove(header::COOKIE);
    request.headers_mut().remove(routes::CSRF);
    request.extensions_mut().insert(Authenticated { by: session.by, key: Some(session.key) });
    Ok(())
}

fn write_forwarded(credential: Credential) -> HeaderValue {
    let text = match credential {
        Credential::Session { person, proof } => format!("{person} {proof}"),
        Credential::Token(token) => token.to_string(),
    };
    HeaderValue::from_str(&text).expect("an id and a number can stand in a header")
}

fn read_forwarded(value: &HeaderValue) -> Option<Authenticated> {
    let text = value.to_str().ok()?;
    let by = match text.split_once(' ') {
        Some((person, proof)) => {
            Credential::Session { person: person.parse().ok()?, proof: proof.parse().ok()? }
        }
        None => Credential::Token(text.parse().ok()?),
    };
    Some(Authenticated { by, key: None })
}

/// The caller that [`authenticate`] found.
pub(crate) fn authenticated(auth: &Authenticator, extensions: &Extensions) -> Option<Result<Caller>> {
    let Authenticated { by, key } = *extensions.get::<Authenticated>()?;
    let caller = caller(&auth.core.state(), by, auth.core.now());
    Some(caller.map(|caller| Caller { session: key, ..caller }))
}

fn caller(state: &State, by: Credential, now: Timestamp) -> Result<Caller> {
    match by {
        Credential::Token(token) => bearer_tokens::bearer_of(state, token, now),
        Credential::Session { person, proof } => {
            let user = user_of(state, person, proof).ok_or_else(session_ended)?;
            let who = Principal::Person { role: user.role, org: user.org };
            Ok(Caller::new(by, who, state))
        }
    }
}

/// The user of a session, if the password or identity link that opened it is unchanged and still enough.
pub fn user_of(state: &State, id: PersonId, proof: EventId) -> Option<&Person> {
    state.people.get(&id).filter(|person| state.accepts_login(person, proof))
}

/// The session whose cookie and CSRF token a request has. Keeps it alive, unless the page made the request by itself.
pub(crate) fn find(
    auth: &Authenticator,
    headers: &HeaderMap,
    connection: &Extensions,
) -> Option<ActiveSession> {
    let csrf = headers.get(routes::CSRF)?.as_bytes();
    let is_use = !headers.contains_key(UNATTENDED);

    // Without TLS a sibling name can add cookies of the same name.
    let mut keys = COOKIE.values(headers, is_encrypted(connection)).map(|secret| key_of(secret, csrf));
    let session = keys.find_map(|key| auth.sessions.get(key, auth.core.steady(), is_use))?;

    match caller(&auth.core.state(), session.by, auth.core.now()) {
        Err(refused) if refused.problem.code == Code::Unauthenticated => {
            auth.sessions.end(Some(session.key));
            None
        }
        // The user may have lost a permission, and can get it back.
        _ => Some(session),
    }
}

pub(crate) fn session_ended() -> ApiError {
    let problem = Problem::new(Code::Unauthenticated, "the session has ended");
    problem.with_hint("log in again").into()
}

fn key_of(cookie: &str, csrf: &[u8]) -> SessionKey {
    Sha256::new().chain_update(Sha256::digest(cookie)).chain_update(csrf).finalize().into()
}

/// The open session of a browser.
pub(crate) fn current_key(
    auth: &Authenticator,
    headers: &HeaderMap,
    connection: &Extensions,
) -> Option<SessionKey> {
    find(auth, headers, connection).map(|session| session.key)
}

/// Whether a browser sends a session cookie, valid or not.
pub(crate) fn has_session_cookie(headers: &HeaderMap, connection: &Extensions) -> bool {
    COOKIE.values(headers, is_encrypted(connection)).next().is_some()
}

/// Whether a write comes from a browser.
pub fn is_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ORIGIN) || headers.contains_key(SEC_FETCH_SITE)
}

/// Whether a request comes from a page of this server. Browsers send one of two headers with every write; other
/// clients have no use for a cookie.
///
/// `Sec-Fetch-Site` takes precedence: with `no-referrer` browsers send `Origin: null`.
pub fn check_origin(headers: &HeaderMap) -> Result<()> {
    if comes_from_own_page(headers) {
        return Ok(());
    }
    let problem = Problem::new(Code::Forbidden, "the request does not come from a page of this server");
    Err(problem.with_hint("open the page on this server and submit the form there").into())
}

fn comes_from_own_page(headers: &HeaderMap) -> bool {
    if let Some(site) = header_text(headers, SEC_FETCH_SITE) {
        return site == "same-origin";
    }

    let Some(origin) = header_text(headers, header::ORIGIN) else { return false };
    let authority = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://"));
    let host = header_text(headers, header::HOST).unwrap_or_default();
    !host.is_empty() && authority == Some(host)
}

/// The value of a header; empty if it is not text.
fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Opens a session for a token and ends the browser's previous one.
pub(crate) fn begin_with_token(
    auth: &Authenticator,
    token: TokenId,
    headers: &HeaderMap,
    connection: &Extensions,
) -> Result<Secrets> {
    let by = Credential::Token(token);
    caller(&auth.core.state(), by, auth.core.now())?;
    Ok(replace(auth, by, current_key(auth, headers, connection), connection))
}

/// Ends the session of a browser. Returns a cookie that deletes its own.
pub(crate) fn end(auth: &Authenticator, headers: &HeaderMap, connection: &Extensions) -> HeaderValue {
    auth.sessions.end(current_key(auth, headers, connection));
    cookie("", is_encrypted(connection))
}

/// Opens a session in place of the browser's previous one. Both secrets are new, so that a thief of the old ones gains
/// nothing from a reauthentication.
fn replace(
    auth: &Authenticator,
    by: Credential,
    previous: Option<SessionKey>,
    connection: &Extensions,
) -> Secrets {
    auth.sessions.end(previous);
    begin(auth, Session::new(auth, by, previous.is_some()), connection)
}

fn begin(auth: &Authenticator, session: Session, connection: &Extensions) -> Secrets {
    auth.logins.opened();
    let secret = Secret::make(auth.core.random());
    let csrf = format!("{:032x}", auth.core.random().u128());
    auth.sessions.add(key_of(secret.reveal(), csrf.as_bytes()), session, auth.core.steady());
    Secrets { cookie: cookie(secret.reveal(), is_encrypted(connection)), csrf }
}

/// Opens a session for a user whom [`crate::password_login`] has verified. `proof` is [`Person::password`] as verified.
pub(crate) async fn open_with_password(
    auth: &Authenticator,
    id: PersonId,
    proof: EventId,
    parts: &Parts,
) -> Result<NewSession> {
    let state = auth.core.state();
    let person = user_of(&state, id, proof).ok_or_else(session_ended)?;
    let role = permissions::to_api(person.role).ok_or_else(session_ended)?;

    let previous = current_key(auth, &parts.headers, &parts.extensions);
    // Other clients log in for the one thing that they do, as `holdfast login` does for a token.
    let is_reauthentication = previous.is_some() || !is_browser(&parts.headers);
    auth.sessions.end(previous);

    let session = Session::new(auth, Credential::Session { person: id, proof }, is_reauthentication);
    let Secrets { cookie, csrf } = begin(auth, session, &parts.extensions);
    let mut cookies = vec![cookie];
    cookies.extend(Device::cookie(&auth.core, id, &parts.extensions).await);

    let answer = LoginAnswer {
        person: id,
        name: person.name.clone(),
        role,
        org: state.orgs.get(&person.org).map(|org| org.name.clone()),
        csrf,
        idle: SESSION_IDLE,
        ends: auth.core.now().plus(SESSION_TTL),
        recovery_codes: Vec::new(),
    };
    Ok(NewSession { cookies, answer })
}

/// Opens a session for an identity that a provider has confirmed, and ends the browser's previous one. None if no
/// user is linked to it.
pub(crate) fn open_linked(
    auth: &Authenticator,
    identity: &Identity,
    previous: Option<SessionKey>,
    connection: &Extensions,
) -> Option<(PersonId, Secrets)> {
    let state = auth.core.state();
    let person = *state.identities.get(identity)?;
    let proof = state.people.get(&person)?.link.as_ref()?.event;
    user_of(&state, person, proof)?;
    Some((person, replace(auth, Credential::Session { person, proof }, previous, connection)))
}

/// Ends the session of a request and returns a cookie that deletes its own.
pub fn close(auth: &Authenticator, caller: &Caller, parts: &Parts) -> HeaderValue {
    auth.sessions.end(caller.session);
    cookie("", is_encrypted(&parts.extensions))
}

fn cookie(secret: &str, encrypted: bool) -> HeaderValue {
    let ttl = if secret.is_empty() { DurationMs::from_ms(0) } else { SESSION_TTL };
    COOKIE.set(secret, ttl, encrypted)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_ms(1_763_673_600_000);

    fn session(person: u128, used: Timestamp) -> Session {
        let by = Credential::Session { person: PersonId::from_u128(person), proof: EventId::new(1) };
        Session { org: None, by, is_reauthentication: false, opened: NOW, used, shells: Default::default() }
    }

    fn bearer(token: u128, used: Timestamp) -> Session {
        Session { by: Credential::Token(TokenId::from_u128(token)), ..session(0, used) }
    }

    fn key(nth: u64) -> SessionKey {
        Sha256::digest(nth.to_be_bytes()).into()
    }

    #[test]
    fn session_expires_on_idle_timeout_and_max_age() {
        let sessions = Sessions::default();
        let idle = SESSION_IDLE;
        let ttl = SESSION_TTL;
        sessions.add(key(1), session(1, NOW), NOW);
        let mut at = NOW;
        while at.plus(idle).since(NOW) < ttl {
            at = Timestamp::from_ms(at.plus(idle).as_ms() - 1);
            assert!(sessions.get(key(1), at, true).is_some(), "used in time");
        }
        assert!(sessions.lives(&key(1), at));
        assert!(sessions.get(key(1), NOW.plus(ttl), true).is_none(), "too old, however often used");
        sessions.add(key(2), session(1, NOW), NOW);
        assert!(!sessions.lives(&key(2), NOW.plus(idle)));
        assert!(sessions.get(key(3), NOW, true).is_none(), "never opened");
    }

    #[test]
    fn background_requests_do_not_extend_session() {
        let sessions = Sessions::default();
        sessions.add(key(1), session(1, NOW), NOW);
        let at = |ms: u64| Timestamp::from_ms(NOW.as_ms() + ms);
        let idle = SESSION_IDLE.as_ms();
        for ms in (0..idle).step_by(60_000) {
            assert!(sessions.get(key(1), at(ms), false).is_some());
        }
        assert!(sessions.get(key(1), at(idle), false).is_none());
    }

    #[test]
    fn session_limit_evicts_longest_idle() {
        let max = SESSIONS_PER_PRINCIPAL_MAX as u64;
        let at = |nth: u64| Timestamp::from_ms(NOW.as_ms() + nth);
        for of_one in [|used| session(1, used), |used| bearer(1, used)] as [fn(Timestamp) -> Session; 2] {
            let sessions = Sessions::default();
            sessions.add(key(1000), session(2, NOW), NOW);
            sessions.add(key(1001), bearer(2, NOW), NOW);
            for nth in 0..=max {
                sessions.add(key(nth), of_one(at(nth)), at(nth));
            }
            assert_eq!(sessions.count(), SESSIONS_PER_PRINCIPAL_MAX + 2);
            let lives = |nth| sessions.lives(&key(nth), at(max));
            assert!(!lives(0) && lives(1), "the oldest of the same");
            assert!(lives(1000) && lives(1001), "other principals keep theirs");
        }
    }

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let name = HeaderName::from_static;
        pairs.iter().map(|(key, value)| (name(key), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn session_writes_require_same_origin() {
        let host = ("host", "one.example:7070");
        let own = ("origin", "http://one.example:7070");
        let site = ("sec-fetch-site", "same-origin");
        assert!(check_origin(&headers(&[host, own])).is_ok());
        assert!(check_origin(&headers(&[host, site])).is_ok());
        assert!(check_origin(&headers(&[host, site, ("origin", "null")])).is_ok(), "a form");
        for wrong in [
            vec![host],
            vec![host, ("origin", "null")],
            vec![host, ("origin", "http://evil.example")],
            vec![host, ("origin", "http://one.example:15000")],
            vec![host, ("origin", "http://one.example:7070.evil.example")],
            vec![host, own, ("sec-fetch-site", "cross-site")],
            vec![host, ("sec-fetch-site", "same-site")],
            vec![host, ("sec-fetch-site", "none")],
            vec![own],
        ] {
            assert!(check_origin(&headers(&wrong)).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn cookie_is_parsed_among_others_and_is_http_only() {
        let found = |line: &str, encrypted| {
            let line = HeaderValue::from_bytes(line.as_bytes()).expect("a header");
            let headers = HeaderMap::from_iter([(header::COOKIE, line)]);
            COOKIE.values(&headers, encrypted).collect::<Vec<_>>().join(",")
        };
        assert_eq!(found("city=Köln; holdfast=hf_x; c=d; holdfast=hf_y", false), "hf_x,hf_y");
        let both = "holdfast=hf_x; __Host-holdfast=hf_y";
        assert_eq!(found(both, false), "hf_x");
        assert_eq!(found(both, true), "hf_y");
        assert_eq!(found("holdfast=hf_x", true), "", "anything on this host may have set it");
        assert_eq!(found("myholdfast=hf_x; holdfast-device=d", false), "");
        let plain = cookie("hf_x", false);
        assert_eq!(plain, "holdfast=hf_x; Path=/; Max-Age=43200; HttpOnly; SameSite=Strict");
        let secure = cookie("", true);
        assert_eq!(secure, "__Host-holdfast=; Path=/; Max-Age=0; HttpOnly; SameSite=Strict; Secure");
    }
}
