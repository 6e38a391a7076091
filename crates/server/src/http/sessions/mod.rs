//! Sessions of the web console, and protection against cross-site requests.
//!
//! ```text
//!   name + password ─▶ open ──────────┐
//!   token ─▶ Shared::log_in ──────────┤
//!   a provider's word ─▶ open_linked ─┴─▶ begin ─▶ cookie ─▶ authenticate (each request) ─▶ Caller
//!                                            │ handed on to the leader: the member says who it is
//!                                            ▼
//!                                         shut: idle, old, logged in anew, logged out, other password,
//!                                               other link, removed, token over
//! ```
//! Invariants:
//! - A session is kept in the memory of its server, by the SHA-256 of its secret, and ends with the server. The log
//!   has nothing of it.
//! - A session is invalid once its user was removed, the password or identity link that opened it changed, or its
//!   token is invalid. The role is read from the log for each request.
//! - A browser has one session: a login ends the previous one.
//! - Requests that an open page makes by itself do not keep the session alive.
//! - A write needs the session's CSRF token and the same origin.
//! - `only_members_vouch`: a session of another server is accepted only in requests forwarded by that member.

pub(crate) mod devices;
pub(crate) mod oidc;
pub mod providers;

use super::password::Lane;
use crate::http::{
    ApiError, Caller, Http, Result, Shared,
    layers::{
        audit::Attempt,
        authorization::{self, Credential, Principal},
    },
    permissions,
};
use crate::{cluster::Forwarded, secret::Secret};
use api::{
    Code, LoginAnswer, LoginRequest, Problem,
    operation::{Access, Declared},
    routes,
};
use axum::{
    extract::Request,
    http::{Extensions, HeaderMap, HeaderName, HeaderValue, header, request::Parts},
};
use devices::Device;
use domain::{
    Actor, State as Decided,
    state::{Identity, Person},
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, net::IpAddr};
use types::{DurationMs, EventId, Name, PersonId, Timestamp, TokenId, limits};

const COOKIE: CookieName = CookieName { plain: "holdfast", secure: "__Host-holdfast", same_site: "Strict" };
/// Tells the answering member which session a forwarded request has.
const FORWARDED_SESSION: HeaderName = HeaderName::from_static("holdfast-vouched");
/// The header with which browsers tell where a request comes from.
pub const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Marks requests that an open page makes by itself.
pub const UNATTENDED: HeaderName = HeaderName::from_static("holdfast-unattended");

/// The SHA-256 of a session's secret.
pub(crate) type Key = [u8; 32];

/// The names of a cookie.
pub(crate) struct CookieName {
    /// For plain HTTP, which is only served on loopback addresses.
    pub(crate) plain: &'static str,
    /// For TLS: browsers restrict the prefix `__Host-` to this host, the path `/` and TLS.
    pub(crate) secure: &'static str,
    pub(crate) same_site: &'static str,
}

impl CookieName {
    const fn over(&self, encrypted: bool) -> &'static str {
        if encrypted { self.secure } else { self.plain }
    }

    /// Its value in a request. Over TLS the plain name is ignored: any HTTP server on this host could have set it.
    pub(crate) fn find<'a>(&self, headers: &'a HeaderMap, encrypted: bool) -> Option<&'a str> {
        let ours = self.over(encrypted);
        let lines = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
        let mut pairs =
            lines.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
        pairs.find(|(name, _)| *name == ours).map(|(_, value)| value)
    }

    /// The value of a `Set-Cookie` header. Without `Domain` it is for this host only.
    pub(crate) fn set(&self, value: &str, life: DurationMs, encrypted: bool) -> HeaderValue {
        let (name, only_tls) = (self.over(encrypted), if encrypted { "; Secure" } else { "" });
        let (life, site) = (life.as_ms() / 1000, self.same_site);
        let text = format!("{name}={value}; Path=/; Max-Age={life}; HttpOnly; SameSite={site}{only_tls}");
        HeaderValue::from_str(&text).expect("a value of ours can stand in a header")
    }
}

/// The peer's address of a connection; set on each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Peer(pub(crate) IpAddr);

/// The request came over TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Encrypted;

/// The sessions of one server.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<Key, Session>>);

#[derive(Clone, Debug)]
struct Session {
    /// The user, and the login that opened it.
    by: Credential,
    csrf: String,
    /// In monotonic time, like `used`.
    opened: Timestamp,
    used: Timestamp,
}

impl Session {
    fn lives(&self, now: Timestamp) -> bool {
        now.since(self.used) < limits::SESSION_IDLE && now.since(self.opened) < limits::SESSION_LIFE
    }
}

/// A new session.
pub(crate) struct NewSession {
    /// For `Set-Cookie` headers; the session's cookie is the first.
    pub(crate) cookies: Vec<HeaderValue>,
    pub(crate) answer: LoginAnswer,
}

/// The session of a request.
#[derive(Clone, Debug)]
pub(crate) struct ActiveSession {
    key: Key,
    by: Credential,
    /// The CSRF token, which every write must contain.
    pub(crate) csrf: String,
}

impl ActiveSession {
    /// The user.
    pub(crate) fn owner(&self) -> Actor {
        self.by.owner()
    }
}

impl Sessions {
    /// The number of open sessions.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Whether a session is open. Does not count as use.
    pub(crate) fn lives(&self, key: &Key, now: Timestamp) -> bool {
        self.0.lock().get(key).is_some_and(|session| session.lives(now))
    }

    fn add(&self, key: Key, session: Session, now: Timestamp) {
        let mut all = self.0.lock();
        all.retain(|_, session| session.lives(now));
        let (owner, oldest) = (session.by.owner(), |(_, other): &(&Key, &Session)| other.used);
        let of_one = all.iter().filter(|(_, other)| other.by.owner() == owner);
        let full = match of_one.clone().count() >= limits::SESSIONS_OF_ONE {
            true => of_one.min_by_key(oldest).map(|(key, _)| *key),
            false if all.len() >= limits::SESSIONS => all.iter().min_by_key(oldest).map(|(key, _)| *key),
            false => None,
        };
        full.map(|key| all.remove(&key));
        all.insert(key, session);
    }

    /// The session of a key if it is open. `is_use` keeps it alive.
    fn get(&self, key: Key, now: Timestamp, is_use: bool) -> Option<ActiveSession> {
        let mut all = self.0.lock();
        let session = all.get_mut(&key)?;
        if !session.lives(now) {
            all.remove(&key);
            return None;
        }
        if is_use {
            session.used = now;
        }
        Some(ActiveSession { key, by: session.by, csrf: session.csrf.clone() })
    }

    /// Ends sessions.
    fn end(&self, previous: &[Key]) {
        previous.iter().for_each(|key| drop(self.0.lock().remove(key)));
    }
}

/// The user of a request that was authenticated by a session.
#[derive(Clone, Copy, Debug)]
struct Authenticated {
    by: Credential,
    key: Option<Key>,
}

/// Finds the session of a request and adds its user for the answering member. A bearer token takes precedence over a
/// cookie.
pub(crate) fn authenticate(http: &Http, row: &Declared, request: &mut Request) -> Result<()> {
    let vouched = request.headers_mut().remove(FORWARDED_SESSION);
    if request.extensions().get::<Forwarded>().is_some() {
        let introduced = vouched.as_ref().and_then(read_forwarded);
        introduced.map(|introduced| request.extensions_mut().insert(introduced));
        return Ok(());
    }
    let headers = request.headers();
    if !matches!(row.access, Access::May(_)) || headers.contains_key(header::AUTHORIZATION) {
        return Ok(());
    }
    if !has_session_cookie(headers, request.extensions()) {
        return Ok(());
    }
    let Some(found) = find(http, headers, request.extensions()) else { return Err(session_ended()) };
    if row.method != "GET" {
        check_write(&found, headers, None)?;
    }
    let introduced = Authenticated { by: found.by, key: Some(found.key) };
    let value = match found.by {
        Credential::Session { person, proof } => format!("{person} {proof}"),
        Credential::Token(token) => token.to_string(),
    };
    let value = HeaderValue::from_str(&value);
    request.headers_mut().insert(FORWARDED_SESSION, value.expect("an id and a number can stand in a header"));
    // Only this server needs the secret.
    request.headers_mut().remove(header::COOKIE);
    request.extensions_mut().insert(introduced);
    Ok(())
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
pub(crate) fn authenticated(http: &Shared, extensions: &Extensions) -> Option<Result<Caller>> {
    let Authenticated { by, key } = *extensions.get::<Authenticated>()?;
    let caller = caller(&http.core.state(), by, http.core.now());
    Some(caller.map(|caller| Caller { session: key, ..caller }))
}

fn caller(state: &Decided, by: Credential, now: Timestamp) -> Result<Caller> {
    match by {
        Credential::Token(token) => authorization::bearer_of(state, token, now),
        Credential::Session { person, proof } => {
            let found = user_of(state, person, proof).ok_or_else(session_ended)?;
            let who = Principal::Person { role: found.role, org: found.org };
            Ok(Caller { by, who, session: None, judged: state.head })
        }
    }
}

/// The user of a session, if the password or identity link that opened it is unchanged.
pub(crate) fn user_of(state: &Decided, id: PersonId, proof: EventId) -> Option<&Person> {
    state.people.get(&id).filter(|person| person.proves(proof))
}

/// The session whose cookie a request has. Keeps it alive, unless the page made the request by itself.
pub(crate) fn find(http: &Shared, headers: &HeaderMap, connection: &Extensions) -> Option<ActiveSession> {
    let key = hashed(secret(headers, connection)?);
    let found = http.sessions.get(key, http.core.steady(), !headers.contains_key(UNATTENDED))?;
    match caller(&http.core.state(), found.by, http.core.now()) {
        Err(refused) if refused.problem.code == Code::Unauthenticated => {
            http.sessions.0.lock().remove(&key);
            None
        }
        // It may have lost a permission, and can get it back.
        _ => Some(found),
    }
}

fn session_ended() -> ApiError {
    let problem = Problem::new(Code::Unauthenticated, "the session has ended");
    problem.with_hint("log in again").into()
}

fn hashed(secret: &str) -> Key {
    Sha256::digest(secret.as_bytes()).into()
}

/// The secret in the session's cookie.
fn secret<'a>(headers: &'a HeaderMap, connection: &Extensions) -> Option<&'a str> {
    COOKIE.find(headers, is_encrypted(connection))
}

/// The sessions that a browser has, valid or not.
pub(crate) fn session_keys(headers: &HeaderMap, connection: &Extensions) -> Vec<Key> {
    secret(headers, connection).map(hashed).into_iter().collect()
}

/// Whether a browser sends a session cookie, valid or not.
pub(crate) fn has_session_cookie(headers: &HeaderMap, connection: &Extensions) -> bool {
    secret(headers, connection).is_some()
}

/// Whether a session may write with this request: it needs the CSRF token, in the header or in `field`, and the same
/// origin.
pub(crate) fn check_write(found: &ActiveSession, headers: &HeaderMap, field: Option<&str>) -> Result<()> {
    check_origin(headers)?;
    let presented =
        headers.get(routes::CSRF).and_then(|value| value.to_str().ok()).or(field).unwrap_or_default();
    // Hashed first, so that the comparison time reveals nothing.
    if Sha256::digest(presented.as_bytes()) != Sha256::digest(found.csrf.as_bytes()) {
        let detail = format!("a write of a session needs its CSRF token in {}", routes::CSRF);
        let problem = Problem::new(Code::Forbidden, detail);
        return Err(problem.with_hint("load the page again and send the form from there").into());
    }
    Ok(())
}

/// Whether a request comes from a page of this server. Browsers send one of two headers with every write; other
/// clients have no use for a cookie.
///
/// `Sec-Fetch-Site` takes precedence: with `no-referrer` browsers send `Origin: null`.
pub(crate) fn check_origin(headers: &HeaderMap) -> Result<()> {
    let text = |name: HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = text(header::HOST).unwrap_or_default();
    let is_own = |origin: &str| {
        let authority = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://"));
        !host.is_empty() && authority == Some(host)
    };
    let comes_from_here = match (text(SEC_FETCH_SITE), text(header::ORIGIN)) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => is_own(origin),
        (None, None) => false,
    };
    if comes_from_here {
        return Ok(());
    }
    let problem = Problem::new(Code::Forbidden, "the request does not come from a page of this server");
    Err(problem.with_hint("open the page here and send its form from there").into())
}

/// Opens a session for a token and ends the browser's previous one. Returns the cookie.
pub(crate) fn begin_with_token(
    http: &Shared,
    token: TokenId,
    headers: &HeaderMap,
    connection: &Extensions,
) -> Result<HeaderValue> {
    let by = Credential::Token(token);
    caller(&http.core.state(), by, http.core.now())?;
    Ok(begin(http, by, &session_keys(headers, connection), connection).0)
}

/// Ends the session of a browser. Returns a cookie that deletes its own.
pub(crate) fn end(http: &Shared, headers: &HeaderMap, connection: &Extensions) -> HeaderValue {
    http.sessions.end(&session_keys(headers, connection));
    cookie("", is_encrypted(connection))
}

/// Opens a session in place of the browser's previous one. Returns the cookie and the CSRF token.
fn begin(http: &Shared, by: Credential, previous: &[Key], connection: &Extensions) -> (HeaderValue, String) {
    http.sessions.end(previous);
    http.logins.opened();
    let now = http.core.steady();
    let secret = Secret::make(http.core.random());
    let csrf = format!("{:032x}", http.core.random().u128());
    http.sessions.add(secret.hash(), Session { by, csrf: csrf.clone(), opened: now, used: now }, now);
    (cookie(secret.reveal(), is_encrypted(connection)), csrf)
}

/// Verifies a name and a password and opens a session.
pub(crate) async fn open(http: &Http, asked: &LoginRequest, parts: &Parts) -> Result<NewSession> {
    let address = parts.extensions.get::<Peer>().map(|peer| peer.0);
    let name = asked.name.trim().parse::<Name>().ok();
    // Invalid names are counted together.
    let counted = name.as_ref().map_or("", Name::as_str).to_owned();
    let state = http.core.state();
    let id = name.and_then(|name| state.person_names.get(&name).copied());
    let found = id.and_then(|id| Some((id, state.people.get(&id)?)));
    let device = Device::of(http, &parts.headers, &parts.extensions).await;
    let device = device.filter(|device| Some(device.member) == id);
    // Without a free place the password is not tried.
    let place = http.hashers.place(if device.is_some() { Lane::Known } else { Lane::Strangers })?;
    let tried = http.logins.begin(&counted, address, device)?;
    // A user without a password is treated like an unknown one.
    let hash = found.map(|(_, person)| person.hash.clone()).filter(|hash| !hash.is_empty());
    let fits = place.check(&asked.password, hash).await?;
    let Some((id, person)) = found.filter(|_| fits) else {
        http.logins.failed();
        tracing::info!(name = counted, ?address, "a login failed");
        return Err(Problem::new(Code::Unauthenticated, "the name or the password is wrong").into());
    };
    // Verifying took a while: the password may have changed.
    if user_of(&http.core.state(), id, person.password).is_none() {
        return Err(session_ended());
    }
    http.logins.forgive(&tried);
    let role = permissions::to_api(person.role).ok_or_else(session_ended)?;
    let by = Credential::Session { person: id, proof: person.password };
    Attempt::is_of(&parts.extensions, by.owner());
    let (cookie, csrf) = begin(http, by, &session_keys(&parts.headers, &parts.extensions), &parts.extensions);
    let cookies = std::iter::once(cookie).chain(Device::cookie(http, id, &parts.extensions).await).collect();
    let answer = LoginAnswer {
        person: id,
        name: person.name.clone(),
        role,
        csrf,
        idle: limits::SESSION_IDLE,
        ends: http.core.now().plus(limits::SESSION_LIFE),
    };
    Ok(NewSession { cookies, answer })
}

/// Opens a session for an identity that a provider has confirmed, and ends the browser's previous ones. None if no
/// user is linked to it.
pub(crate) fn open_linked(
    http: &Shared,
    identity: &Identity,
    previous: &[Key],
    connection: &Extensions,
) -> Option<(PersonId, HeaderValue)> {
    let state = http.core.state();
    let person = *state.identities.get(identity)?;
    let proof = state.people.get(&person)?.link.as_ref()?.event;
    user_of(&state, person, proof)?;
    Some((person, begin(http, Credential::Session { person, proof }, previous, connection).0))
}

/// Ends the session of a request and returns a cookie that deletes its own.
pub(crate) fn close(http: &Shared, caller: &Caller, parts: &Parts) -> HeaderValue {
    if let Some(key) = caller.session {
        http.sessions.0.lock().remove(&key);
    }
    cookie("", is_encrypted(&parts.extensions))
}

/// Whether a request came over TLS.
pub(crate) fn is_encrypted(connection: &Extensions) -> bool {
    connection.get::<Encrypted>().is_some()
}

fn cookie(secret: &str, encrypted: bool) -> HeaderValue {
    let life = if secret.is_empty() { DurationMs::from_ms(0) } else { limits::SESSION_LIFE };
    COOKIE.set(secret, life, encrypted)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_ms(1_763_673_600_000);

    fn session(person: u128, used: Timestamp) -> Session {
        let by = Credential::Session { person: PersonId::from_u128(person), proof: EventId::new(1) };
        Session { by, csrf: "c".into(), opened: NOW, used }
    }

    fn bearer(token: u128, used: Timestamp) -> Session {
        Session { by: Credential::Token(TokenId::from_u128(token)), ..session(0, used) }
    }

    fn key(nth: u64) -> Key {
        Sha256::digest(nth.to_be_bytes()).into()
    }

    #[test]
    fn a_session_ends_when_it_is_idle_and_when_it_is_old() {
        let sessions = Sessions::default();
        let (idle, life) = (limits::SESSION_IDLE, limits::SESSION_LIFE);
        sessions.add(key(1), session(1, NOW), NOW);
        let mut at = NOW;
        while at.plus(idle).since(NOW) < life {
            at = Timestamp::from_ms(at.plus(idle).as_ms() - 1);
            assert!(sessions.get(key(1), at, true).is_some(), "used in time");
        }
        assert!(sessions.lives(&key(1), at));
        assert!(sessions.get(key(1), NOW.plus(life), true).is_none(), "too old, however often used");
        sessions.add(key(2), session(1, NOW), NOW);
        assert!(!sessions.lives(&key(2), NOW.plus(idle)));
        assert!(sessions.get(key(3), NOW, true).is_none(), "never opened");
    }

    #[test]
    fn what_a_page_asks_by_itself_is_no_use_of_its_session() {
        let sessions = Sessions::default();
        sessions.add(key(1), session(1, NOW), NOW);
        let at = |ms: u64| Timestamp::from_ms(NOW.as_ms() + ms);
        let idle = limits::SESSION_IDLE.as_ms();
        for ms in (0..idle).step_by(60_000) {
            assert!(sessions.get(key(1), at(ms), false).is_some());
        }
        assert!(sessions.get(key(1), at(idle), false).is_none());
    }

    #[test]
    fn sessions_are_bounded_and_the_one_that_was_idle_for_longest_goes() {
        let (most, at) = (limits::SESSIONS_OF_ONE as u64, |nth: u64| Timestamp::from_ms(NOW.as_ms() + nth));
        for of_one in [|used| session(1, used), |used| bearer(1, used)] as [fn(Timestamp) -> Session; 2] {
            let sessions = Sessions::default();
            sessions.add(key(1000), session(2, NOW), NOW);
            sessions.add(key(1001), bearer(2, NOW), NOW);
            for nth in 0..=most {
                sessions.add(key(nth), of_one(at(nth)), at(nth));
            }
            assert_eq!(sessions.count(), limits::SESSIONS_OF_ONE + 2);
            let lives = |nth| sessions.lives(&key(nth), at(most));
            assert!(!lives(0) && lives(1), "the oldest of the same");
            assert!(lives(1000) && lives(1001), "nobody else's goes");
        }
    }

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let name = HeaderName::from_static;
        pairs.iter().map(|(key, value)| (name(key), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn only_a_page_of_this_server_writes_in_the_name_of_a_session() {
        let found =
            ActiveSession { key: key(1), by: Credential::Token(TokenId::from_u128(1)), csrf: "token".into() };
        let host = ("host", "one.example:7070");
        let (own, csrf) = (("origin", "http://one.example:7070"), ("holdfast-csrf", "token"));
        assert!(check_write(&found, &headers(&[host, own, csrf]), None).is_ok());
        assert!(check_write(&found, &headers(&[host, own]), Some("token")).is_ok(), "in a form");
        let site = ("sec-fetch-site", "same-origin");
        assert!(check_write(&found, &headers(&[host, site, csrf]), None).is_ok());
        assert!(
            check_write(&found, &headers(&[host, site, csrf, ("origin", "null")]), None).is_ok(),
            "a form"
        );
        for wrong in [
            vec![host, own],
            vec![host, own, ("holdfast-csrf", "other")],
            vec![host, csrf],
            vec![host, csrf, ("origin", "null")],
            vec![host, csrf, ("origin", "http://evil.example")],
            vec![host, csrf, ("origin", "http://one.example:7070.evil.example")],
            vec![host, csrf, own, ("sec-fetch-site", "cross-site")],
            vec![host, csrf, ("sec-fetch-site", "same-site")],
            vec![host, csrf, ("sec-fetch-site", "none")],
            vec![own, csrf],
        ] {
            assert!(check_write(&found, &headers(&wrong), None).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn the_cookie_is_found_among_others_and_kept_from_scripts() {
        let (mut tls, http) = (Extensions::new(), Extensions::new());
        tls.insert(Encrypted);
        let found = |line, connection| secret(&headers(&[("cookie", line)]), connection).map(str::to_owned);
        assert_eq!(found("a=b; holdfast=hf_x; c=d", &http).as_deref(), Some("hf_x"));
        let both = "holdfast=hf_x; __Host-holdfast=hf_y";
        assert_eq!(found(both, &http).as_deref(), Some("hf_x"));
        assert_eq!(found(both, &tls).as_deref(), Some("hf_y"));
        assert_eq!(found("holdfast=hf_x", &tls), None, "anything on this host may have set it");
        assert_eq!(found("myholdfast=hf_x", &http), None);
        let plain = cookie("hf_x", false);
        assert_eq!(plain, "holdfast=hf_x; Path=/; Max-Age=43200; HttpOnly; SameSite=Strict");
        let secure = cookie("", true);
        assert_eq!(secure, "__Host-holdfast=; Path=/; Max-Age=0; HttpOnly; SameSite=Strict; Secure");
    }
}
