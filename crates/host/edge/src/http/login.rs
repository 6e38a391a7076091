//! The login of a route at an edge ([`holdfast_types::visit`]).
//!
//! Invariants:
//! - A session counts only for the environment and the host name in its ticket.
//! - A cookie counts only in requests from the pages of its environment, and in navigations. Browsers also send it with the
//!   requests of other names below the same domain, and those may be the apps of other tenants.
//! - Only navigations are redirected, and only to the console or to a host of the same environment.

use super::{
    body::Download,
    edge_cookies::{self, Cookie},
    error_pages::{self, Refusal},
    fetch_metadata,
    headers::{Origin, TOKEN},
    https_redirect::{https_port, see_other},
    login_round,
    pass::{Pass, Visit},
    request_validation::{normalized, query_parameter},
    siblings,
};
use crate::{
    routing_table::{Paths, Route, Table},
    sessions::{self, Verified},
    state::EdgeState,
    visitors::Visitors,
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use holdfast_os::{Clock as _, OsRandom, Random as _, SystemClock, visit_tickets};
use holdfast_types::{
    DurationMs, EnvId, PathPrefix, Timestamp, hex,
    visit::{CONSOLE_PATH, LoginEvents, TICKET_TTL, VisitorId},
};
use hyper::{
    HeaderMap, Response, StatusCode, Uri,
    header::{AUTHORIZATION, SET_COOKIE},
    http::request::Parts,
};
use std::sync::{Arc, atomic::Ordering::Relaxed};

/// How long a browser keeps its nonce. A login page that was opened in the evening still works in the morning.
const NONCE_TTL: DurationMs = DurationMs::from_secs(86_400);
/// The bytes of the path and query that a visitor returns to. A round through other hosts encodes them twice, and an
/// edge must still take that request.
const RETURN_PATH_BYTES_MAX: usize = 16 << 10;

/// What becomes of a request to a route with a login.
pub enum Outcome {
    Admitted(Pass),
    /// The browser is sent to the console.
    Redirected(Response<Download>),
}

/// One request to a host that may have a login.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    pub shared: &'a EdgeState,
    pub table: &'a Table,
    pub origin: &'a Origin,
    pub head: &'a Parts,
}

impl Login<'_> {
    /// Decides a request to a route that has a login. `bearer` is the token for visiting in `Authorization`.
    ///
    /// # Errors
    /// The request needs a login, and is no navigation; or no login is possible.
    pub fn check(self, route: &Route, bearer: Option<VisitorId>) -> Result<Outcome, Refusal> {
        let refusal = match self.identify(route.env, bearer) {
            Ok(visit) => return Ok(Outcome::Admitted(Pass { visit: Some(visit), ..Pass::default() })),
            Err(refusal) => refusal,
        };

        if let Some(prefix) = public_path(route, self.head.uri.path()) {
            return Ok(Outcome::Admitted(Pass { public_path: Some(prefix), ..Pass::default() }));
        }
        if refusal == Refusal::LoginRequired && fetch_metadata::is_navigation(self.head) {
            let target = self.head.uri.path_and_query().map_or("/", |target| target.as_str());
            let return_path = if target.len() <= RETURN_PATH_BYTES_MAX { target } else { route.prefix() };
            return self.redirect_to_console(route, return_path).map(Outcome::Redirected);
        }
        Err(refusal)
    }

    /// Finds the visitor by a token, or else by the cookie.
    fn identify(self, env: EnvId, bearer: Option<VisitorId>) -> Result<Visit, Refusal> {
        let headers = &self.head.headers;
        let now = SystemClock.now();
        if let Some(secret) = headers.get(TOKEN) {
            let token = self.table.visitors.token(secret.as_bytes()).ok_or(Refusal::InvalidToken)?;
            return self.visit_with_token(token, env, now);
        }
        if let Some(token) = bearer {
            return self.visit_with_token(token, env, now);
        }

        let mut visit = self.visit_with_session(env, now).ok_or(Refusal::LoginRequired)?;
        let is_cross_origin = fetch_metadata::is_cross_origin(headers, || self.origin.url());
        if is_cross_origin && !fetch_metadata::is_navigation(self.head) {
            if !siblings::has_caused(self.table, env, self.origin, headers) {
                return Err(Refusal::CrossOrigin);
            }
            visit.is_from_sibling = true;
        }
        Ok(visit)
    }

    /// Whether the browser has logged in to an environment at this host.
    pub fn has_session(self, env: EnvId) -> bool {
        self.visit_with_session(env, SystemClock.now()).is_some()
    }

    fn visit_with_session(self, env: EnvId, now: Timestamp) -> Option<Visit> {
        let mut cookies = Cookie::Session(env).values(self.origin, &self.head.headers);
        cookies.find_map(|cookie| self.visit_with_cookie(cookie, env, now))
    }

    fn visit_with_token(self, token: VisitorId, env: EnvId, now: Timestamp) -> Result<Visit, Refusal> {
        let login = LoginEvents::OF_TOKEN;
        let visitor = self.table.visitors.admitted(token, login, env, now).ok_or(Refusal::InvalidToken)?;
        let expires = visitor.planned.expires;
        Ok(Visit { visitor: Arc::clone(visitor), login, expires, is_from_sibling: false, renewal: None })
    }

    fn visit_with_cookie(self, cookie: &[u8], env: EnvId, now: Timestamp) -> Option<Visit> {
        let verified = self.verify(cookie, now)?;
        let session = &verified.session;
        if session.env != env {
            return None;
        }
        let visitor = self.table.visitors.admitted(session.visitor, session.login, env, now)?;

        let renewed = self.shared.sessions.renewed_cookie(&verified, now);
        Some(Visit {
            visitor: Arc::clone(visitor),
            login: session.login,
            expires: Some(session.expires.min(visitor.planned.expires.unwrap_or(session.expires))),
            is_from_sibling: false,
            renewal: renewed.and_then(|value| Cookie::Session(env).set(self.origin, &value, TICKET_TTL)),
        })
    }

    /// The session of a cookie, if it is for this host name and has not expired.
    fn verify(self, cookie: &[u8], now: Timestamp) -> Option<Arc<Verified>> {
        let verified = self.shared.sessions.verify(self.table.visitors.public_key.as_ref()?, cookie)?;
        let session = &verified.session;
        let is_valid = Some(&session.host) == self.origin.host.as_ref() && now < session.expires;
        if is_valid { Some(verified) } else { None }
    }

    /// Sends the browser to the console, from which it comes back to `return_path`.
    pub fn redirect_to_console(
        self,
        route: &Route,
        return_path: &str,
    ) -> Result<Response<Download>, Refusal> {
        let Some(console) = &self.table.visitors.console else { return Err(Refusal::NoLogin) };
        if self.table.visitors.public_key.is_none() {
            return Err(Refusal::NoLogin);
        }
        let host = self.origin.host.as_ref().ok_or(Refusal::NoRoute)?;

        let nonce = self.nonces().next().unwrap_or_else(|| format!("{:032x}", OsRandom.u128()));
        let nonce_hash = sessions::nonce_hash(&nonce);

        // The console may have to cut `to` off, so that comes last.
        let location = format!(
            "https://{console}{}{CONSOLE_PATH}?route={}&host={host}&state={nonce_hash}{}&to={}",
            https_port(self.shared, self.origin),
            route.id,
            self.origin.port.map(|port| format!("&port={port}")).unwrap_or_default(),
            encode_path(return_path),
        );

        let mut response = if self.shared.meter.control_linked.load(Relaxed) == 0 {
            console_is_away(&location)
        } else {
            see_other(&location)?
        };
        let stored = Cookie::Nonce(&nonce_hash).set(self.origin, &nonce, NONCE_TTL);
        response.headers_mut().extend(stored.map(|value| (SET_COOKIE, value)));
        Ok(response)
    }

    /// The browser has several if several tabs have begun to log in at the same moment.
    fn nonces(self) -> impl Iterator<Item = String> {
        let values = edge_cookies::nonces(self.origin, &self.head.headers);
        values.filter_map(|value| hex::decode::<16>(str::from_utf8(value).ok()?)).map(hex::encode)
    }

    /// The nonce of this browser to which a ticket is bound.
    fn nonce_of(self, ticket: &str) -> Option<String> {
        let session = visit_tickets::verify(self.table.visitors.public_key.as_ref()?, ticket)?;
        self.nonces().find(|nonce| sessions::nonce_hash(nonce) == session.nonce_hash)
    }

    /// Takes the ticket that a browser brings from the console, and sends it on to the page that it had asked for.
    ///
    /// A failure is a page with a link. A redirect could go round in circles.
    pub fn finish(self, routes: &Paths) -> Result<Response<Download>, Refusal> {
        let uri = &self.head.uri;
        let return_path = return_path(uri);
        let return_url = format!("{}{return_path}", self.origin.url());

        let now = SystemClock.now();
        let ticket = query_parameter(uri, "ticket").unwrap_or_default();
        let cookie = sessions::cookie_value(&ticket, &self.nonce_of(&ticket).unwrap_or_default());
        let Some(verified) = self.verify(cookie.as_bytes(), now) else {
            let text =
                "This login began in another browser or too long ago, or your browser keeps no cookies.";
            return Ok(try_again(text, &return_url));
        };

        let session = &verified.session;
        let has_route = routes.iter().any(|route| route.env == session.env && route.rules.login);
        if !has_route
            || self.table.visitors.admitted(session.visitor, session.login, session.env, now).is_none()
        {
            return Ok(try_again("This site does not know of your role yet, or no longer.", &return_url));
        }

        let round = login_round::begin(self, session.env, &return_path);
        let mut response = round.map_or_else(|| see_other(&return_url), Ok)?;
        let stored = Cookie::Session(session.env).set(self.origin, &cookie, session.expires.since(now));
        response.headers_mut().extend(stored.map(|value| (SET_COOKIE, value)));
        Ok(response)
    }

    /// Deletes the cookies of this host. Without its nonce, no ticket in the browser's history is of any use.
    pub fn log_out(self, routes: &Paths) -> Response<Download> {
        let text =
            "This browser has left this site. If it is still logged in to the console, log out there too.";
        let console_url = self
            .table
            .visitors
            .console
            .as_ref()
            .map(|console| format!("https://{console}{}/", https_port(self.shared, self.origin)));
        let link = console_url.as_deref().map(|url| ("Open the console", url));
        let mut response = error_pages::html("You are logged out", text, link);

        let nonce_hashes: Vec<String> = self.nonces().map(|nonce| sessions::nonce_hash(&nonce)).collect();
        let mut cookies: Vec<Cookie<'_>> = nonce_hashes.iter().map(|hash| Cookie::Nonce(hash)).collect();
        for route in routes.iter() {
            cookies.extend([Cookie::Session(route.env), Cookie::Team(route.env)]);
        }
        for cookie in cookies {
            if cookie.values(self.origin, &self.head.headers).next().is_some()
                && let Some(deletion) = cookie.set(self.origin, "", DurationMs::default())
            {
                response.headers_mut().append(SET_COOKIE, deletion);
            }
        }
        response
    }
}

/// A path with its query as the parameter `to`. Unlike percent-encoding, this does not grow each time a URL is nested.
pub fn encode_path(path: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(path)
}

/// The path in the parameter `to`, or the root.
pub fn return_path(uri: &Uri) -> String {
    let bytes = query_parameter(uri, "to").and_then(|to| BASE64_URL_SAFE_NO_PAD.decode(to).ok());
    let path = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    path.filter(|path| path.starts_with('/')).unwrap_or_else(|| "/".to_owned())
}

/// The browser would show a bare error of its own. Another edge may still reach the console, so the page has the link.
fn console_is_away(url: &str) -> Response<Download> {
    let text = "This site needs a login, and the server that logs you in does not answer. Reload this page in a few minutes.";
    let mut response = error_pages::html("You cannot log in right now", text, Some(("Try it anyway", url)));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}

fn try_again(text: &str, url: &str) -> Response<Download> {
    let mut response = error_pages::html("The login did not finish", text, Some(("Try again", url)));
    *response.status_mut() = StatusCode::FORBIDDEN;
    response
}

/// The token for visiting that a request has in `Authorization`.
pub fn bearer_token(visitors: &Visitors, headers: &HeaderMap) -> Option<VisitorId> {
    let (scheme, secret) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") { visitors.token(secret.trim().as_bytes()) } else { None }
}

/// The public path that a request is for, both as it was sent and as a lenient app would read it.
pub fn public_path(route: &Route, path: &str) -> Option<PathPrefix> {
    let prefix = route.rules.public_paths.iter().find(|prefix| prefix.matches(path))?;

    // An app that decodes twice, or drops control characters, could find a `..` in such a path.
    let lenient = normalized(path);
    if lenient.contains('%') || lenient.contains(char::is_control) || !prefix.matches(&lenient) {
        return None;
    }
    Some(prefix.clone())
}
