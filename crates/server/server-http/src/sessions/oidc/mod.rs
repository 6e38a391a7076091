//! Logins with an OpenID provider: the authorization code flow with PKCE.
//!
//! ```text
//!   begin ─▶ cookie + redirect ─▶ provider ─▶ callback ─▶ finish: code ─▶ ID token ─▶ (issuer, subject)
//!                                                                                         │ linked in the log
//!                                                                                         ▼
//!                                                                              sessions::open_linked
//! ```
//! Invariants:
//! - A user is identified by the issuer and subject of a verified ID token only. The log links them to a user.
//! - A login can be finished once, in time, and only in the browser that started it: see [`pending`].
//! - A failing provider does not affect other logins or open sessions.

mod client;
mod fetch;
mod id_token;
mod pending;

pub use client::{PROVIDER_CACHE_TTL, PROVIDER_PENDING_LOGINS_MAX};
pub use fetch::PROVIDER_WAIT;

use super::{Secrets, providers::Settings};
use crate::{
    audit_attempt::kind,
    cookies::CookieName,
    known_devices::Device,
    response::{ApiError, Result, missing},
    serve::Peer,
    sessions::{self, Authenticator},
};
use axum::http::{Extensions, HeaderMap, HeaderValue};
use client::Client;
use holdfast_api::{AuditRequest, Code, Outcome, Problem};
use holdfast_domain::{Actor, state::Identity};
use holdfast_egress::Policy;
use holdfast_server_core::Secret;
use holdfast_server_storage::audit::{self, AuditedAttempt, Ended, Note};
use holdfast_types::{DurationMs, Name, PersonId, cookie};
use pending::{Pending, PendingLogin};
use sha2::{Digest as _, Sha256};
use std::net::IpAddr;

/// How long a login may take at its provider.
pub const OIDC_LOGIN_TIMEOUT: DurationMs = DurationMs::from_secs(600);
/// Maximum characters of a provider's text in a message.
const PROVIDER_TEXT_CHARS: usize = 200;
/// Maximum length of the page to continue with: browsers limit cookies to 4 KB.
const RETURN_TO_BYTES: usize = 1500;

/// The providers of this server and the logins in progress.
#[derive(Default)]
pub struct Providers {
    all: Vec<Client>,
    pending: Pending,
    /// Browsers use TLS.
    secure: bool,
}

impl Providers {
    /// The providers of validated settings. They are contacted at the first login.
    pub fn new(settings: &Settings, policy: &Policy) -> Self {
        let all = settings.providers.iter();
        let all =
            all.map(|provider| Client::new(provider, settings.callback(&provider.name), policy)).collect();
        Self { all, pending: Pending::default(), secure: settings.url.starts_with("https:") }
    }

    fn find(&self, name: &str) -> Result<&Client> {
        let client = self.all.iter().find(|client| client.settings.name.as_str() == name);
        client.ok_or_else(|| missing(format_args!("login provider {name}")))
    }

    /// The `Set-Cookie` header that stores a login in the browser, or deletes it.
    fn cookie(&self, state: &str, login: &str) -> HeaderValue {
        let ttl = if login.is_empty() { DurationMs::from_ms(0) } else { OIDC_LOGIN_TIMEOUT };
        cookie_name(state).set(login, ttl, self.secure)
    }
}

/// The cookie that binds a login to its browser. Each login has its own, so that several tabs can log in at once. `Lax`:
/// the provider redirects the browser back to this site.
fn cookie_name(state: &str) -> CookieName {
    let suffix = holdfast_types::hex::encode(&Sha256::digest(state)[..4]);
    CookieName { name: format!("{}-{suffix}", cookie::LOGIN).into(), same_site: "Lax" }
}

/// The page to continue with, without the last parameters of its query if it is too long.
fn shortened(to: &str) -> &str {
    if to.len() <= RETURN_TO_BYTES {
        return to;
    }
    to[..to.floor_char_boundary(RETURN_TO_BYTES)].rsplit_once(['?', '&']).map_or("/", |(start, _)| start)
}

/// Text from outside for a message: without control characters and shortened.
fn sanitized(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(PROVIDER_TEXT_CHARS).collect()
}

/// The redirect to a provider.
pub struct Redirect {
    /// The provider's URL.
    pub location: HeaderValue,
    /// The `Set-Cookie` header that binds the login to this browser.
    pub cookie: HeaderValue,
}

/// The query of the callback from a provider.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
pub struct Callback {
    state: String,
    code: String,
    error: String,
    error_description: String,
    iss: Option<String>,
}

/// A session opened with a provider.
pub struct LoggedIn {
    person: PersonId,
    /// For `Set-Cookie` headers; the session's cookie is the first.
    pub cookies: Vec<HeaderValue>,
    /// The session's CSRF token.
    pub csrf: String,
    /// The page to continue with.
    pub to: String,
}

/// Provider logins of one browser. Their results are audited like those of password logins.
pub struct ProviderLogin<'a> {
    /// The server.
    pub auth: &'a Authenticator,
    /// The request headers.
    pub headers: &'a HeaderMap,
    pub connection: &'a Extensions,
}

impl ProviderLogin<'_> {
    /// Names and titles of the providers.
    pub fn titles(auth: &Authenticator) -> Vec<(Name, String)> {
        let all = auth.providers.all.iter();
        all.map(|client| (client.settings.name.clone(), client.settings.title.clone())).collect()
    }

    /// Redirects a browser to a provider; `to` is the page to continue with.
    pub async fn begin(&self, name: &str, to: String) -> std::result::Result<Redirect, Box<Problem>> {
        let redirect = self.redirect(name, to).await.map_err(|refused| refused.problem);
        if let Err(problem) = &redirect {
            self.record(format!("/login/{name}"), None, Err(problem)).await;
        }
        redirect
    }

    /// Begins a login at the provider `name`. Returns the redirect to the provider, and a cookie that holds the pending
    /// login. `to` is the page that opens after the login.
    async fn redirect(&self, name: &str, to: String) -> Result<Redirect> {
        check_fetch_site(self.headers)?;
        let auth = self.auth;
        let client = self.auth.providers.find(name)?;
        let previous_session = sessions::current_key(auth, self.headers, self.connection);
        let device = Device::of(&auth.core, self.headers, self.connection).await;

        let now = auth.core.steady();
        let metadata = match client.cached_metadata(now) {
            Some(metadata) => metadata,
            None => {
                // Fetching the metadata is a request to the provider, and only a few of those may run at a time.
                let _slot = client.reserve_request_slot(device, self.address()).await?;
                client.metadata(now).await?
            }
        };

        // These are the three random values of an OpenID Connect login with PKCE.
        let random = auth.core.random();
        let state = Secret::make(random).reveal().to_owned();
        let nonce = Secret::make(random).reveal().to_owned();
        let verifier = Secret::make(random).reveal().to_owned();
        let provider = client.settings.name.clone();
        let to = shortened(&to).to_owned();
        let login =
            PendingLogin { provider, device, previous: previous_session, nonce, verifier, to, begun: now };

        let location = client.authorization_url(&metadata, &state, &login);
        let location = HeaderValue::from_str(&location).map_err(|error| client.unavailable(error))?;
        let sealed_login = auth.providers.pending.seal(random, &state, &login);
        let cookie = auth.providers.cookie(&state, &sealed_login);
        Ok(Redirect { location, cookie })
    }

    /// Finishes a login with the query of the callback. Also returns the `Set-Cookie` header that deletes the login's
    /// cookie.
    pub async fn finish(
        &self,
        name: &str,
        callback: &Callback,
    ) -> (std::result::Result<LoggedIn, Box<Problem>>, HeaderValue) {
        let mut identity = None;
        let opened = self.open(name, callback, &mut identity).await.map_err(|refused| refused.problem);
        let ended = opened.as_ref().map(|opened| opened.person).map_err(|problem| &**problem);
        if let Err(problem) = &ended {
            self.auth.logins.failed();
            let why = &problem.detail;
            let address = self.address();
            tracing::info!(provider = name, ?address, why, "a login with a provider failed");
        }
        self.record(format!("/login/{name}/callback"), identity, ended).await;
        (opened, self.auth.providers.cookie(&callback.state, ""))
    }

    /// Completes a login at the provider `name`, and opens a session for the user who is linked to the identity.
    ///
    /// Once the provider has confirmed the identity, it is stored in `verified_identity`. The caller thus learns it
    /// even if the login then fails because no user is linked to it.
    async fn open(
        &self,
        name: &str,
        callback: &Callback,
        verified_identity: &mut Option<Identity>,
    ) -> Result<LoggedIn> {
        let auth = self.auth;
        let client = self.auth.providers.find(name)?;
        let cookie = cookie_name(&callback.state)
            .values(self.headers, auth.providers.secure)
            .next()
            .unwrap_or_default();
        let Some(login) = auth.providers.pending.take(&callback.state, name, cookie, auth.core.steady())
        else {
            let detail = format!(
                "the login took longer than {}, was already completed, or began in another browser or window",
                OIDC_LOGIN_TIMEOUT
            );
            return Err(Problem::new(Code::LoginExpired, detail).with_hint("start the login again").into());
        };

        // A callback that names its issuer (RFC 9207) must name the provider at which this login began.
        if callback.iss.as_ref().is_some_and(|iss| *iss != client.settings.issuer) {
            return Err(client.refused("the response is from another provider"));
        }
        if !callback.error.is_empty() {
            let why = format!("{} {}", callback.error, callback.error_description);
            return Err(client.refused(why.trim()));
        }

        // Redeeming the code costs a request to the provider, so it is rate-limited. The attempt is counted as a
        // failure first, and forgiven if it succeeds.
        let attempt = auth.logins.begin_provider_login(self.address(), login.device)?;
        let subject = client.subject(auth, &callback.code, &login, self.address()).await?;
        auth.logins.forgive(&attempt);

        // The caller gets the identity now, because the next step can still fail.
        let identity = verified_identity.insert(Identity { issuer: client.settings.issuer.clone(), subject });
        let Some((person, Secrets { cookie, csrf })) =
            sessions::open_linked(auth, identity, login.previous, self.connection)
        else {
            return Err(unlinked(client, identity));
        };

        let mut cookies = vec![cookie];
        cookies.extend(Device::cookie(&auth.core, person, self.connection).await);
        Ok(LoggedIn { person, cookies, csrf, to: login.to })
    }

    /// The query is not recorded: it contains the code.
    async fn record(
        &self,
        path: String,
        identity: Option<Identity>,
        ended: std::result::Result<PersonId, &Problem>,
    ) {
        let core = &self.auth.core;
        let source = self.address().map(audit::source);
        let body = identity
            .map(|Identity { issuer, subject }| serde_json::json!({ "issuer": issuer, "subject": subject }));
        let request =
            AuditRequest { method: "GET".into(), path: sanitized(&path), body, ..AuditRequest::default() };

        let (kind, actor, outcome) = match ended {
            Ok(person) => (Ended::Executed, Actor::Person(person).to_string(), Outcome::Executed),
            Err(problem) => (kind(problem).unwrap_or(Ended::Denied), "nobody".to_owned(), problem.outcome),
        };
        let flood = Some(source.clone().unwrap_or_else(|| "unknown sources".to_owned()));
        let code = ended.err().map(|problem| problem.code);
        let reason = ended.err().map(|problem| problem.detail.clone()).unwrap_or_default();
        let note = Note { source, code, reason, ..Note::new(kind, actor, request, outcome) };
        self.auth.audit.record(core, AuditedAttempt { at: core.now(), note, flood }).await;
    }

    fn address(&self) -> Option<IpAddr> {
        self.connection.get::<Peer>().map(|peer| peer.0)
    }
}

fn unlinked(client: &Client, identity: &Identity) -> ApiError {
    let Identity { issuer, subject } = identity;
    let title = &client.settings.title;
    let who = sanitized(subject);
    let detail = format!("{title} identified you as {who}, but no user is linked to that identity");
    let issuer = quoted(issuer);
    let subject = quoted(subject);
    let hint =
        format!("ask an owner or admin: holdfast users link NAME --issuer {issuer} --subject {subject}");
    Problem::new(Code::LoginUnlinked, detail).with_hint(hint).into()
}

/// Quotes an argument for a shell: users copy the command.
fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "-_=.:/@+,%".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Whether a login was started from a page of this server or by entering the address.
fn check_fetch_site(headers: &HeaderMap) -> Result<()> {
    let site = headers.get(sessions::SEC_FETCH_SITE).map(|site| site.to_str().unwrap_or_default());
    if site.is_none_or(|site| ["same-origin", "none"].contains(&site)) {
        return Ok(());
    }
    let problem = Problem::new(Code::Forbidden, "another site's page tried to begin this login");
    Err(problem.with_hint("start from this server's login page").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_is_truncated_and_quoted() {
        assert_eq!(sanitized("a\nb\u{1b}[31m"), "ab[31m");
        assert_eq!(sanitized(&"x".repeat(1000)).len(), PROVIDER_TEXT_CHARS);
        assert_eq!(quoted("https://login.example/a"), "https://login.example/a");
        assert_eq!(quoted("x'; rm -rf /"), r"'x'\''; rm -rf /'");
    }
}
