//! The login of a route at an edge ([`holdfast_types::visit`]).
//!
//! Invariants:
//! - A session counts only for the environment and the host name in its ticket.
//! - A cookie counts only in requests from the site itself, and in navigations. Browsers also send it with the requests of
//!   sibling names, and those may be the apps of other tenants.
//! - Only navigations are redirected, and only to the console or to the site itself.

use super::{
    body::Download,
    edge_cookies::Cookie,
    error_pages::{self, Refusal},
    fetch_metadata,
    headers::{Origin, TOKEN},
    https_redirect::{https_port, see_other},
    pass::{Pass, Visit},
    request_validation::{normalized, query_parameter},
};
use crate::{
    routing_table::{Paths, Route},
    sessions::{self, Verified},
    state::EdgeState,
    visitors::Visitors,
};
use holdfast_os::{Clock as _, OsRandom, Random as _, SystemClock};
use holdfast_types::{
    DurationMs, EnvId, PathPrefix, Timestamp, hex,
    visit::{CONSOLE_PATH, LoginEvents, TICKET_TTL, VisitorId},
};
use hyper::{
    HeaderMap, Response, StatusCode,
    header::{AUTHORIZATION, SET_COOKIE},
    http::request::Parts,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::sync::{Arc, atomic::Ordering::Relaxed};

/// How long a browser keeps its nonce. A login page that was opened in the evening still works in the morning.
const NONCE_TTL: DurationMs = DurationMs::from_secs(86_400);
/// The bytes of the path and query that a visitor returns to. They are encoded twice on the way.
const RETURN_PATH_BYTES_MAX: usize = 2048;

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
    pub visitors: &'a Visitors,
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
            return self.redirect_to_console(route).map(Outcome::Redirected);
        }
        Err(refusal)
    }

    /// Finds the visitor by a token, or else by the cookie.
    fn identify(self, env: EnvId, bearer: Option<VisitorId>) -> Result<Visit, Refusal> {
        let headers = &self.head.headers;
        let now = SystemClock.now();
        if let Some(secret) = headers.get(TOKEN) {
            let token = self.visitors.token(secret.as_bytes()).ok_or(Refusal::InvalidToken)?;
            return self.visit_with_token(token, env, now);
        }
        if let Some(token) = bearer {
            return self.visit_with_token(token, env, now);
        }

        let mut cookies = Cookie::Session(env).values(self.origin, headers);
        let visit = cookies.find_map(|cookie| self.visit_with_cookie(cookie, env, now));
        let visit = visit.ok_or(Refusal::LoginRequired)?;

        let is_cross_origin = fetch_metadata::is_cross_origin(headers, || self.origin.url());
        if is_cross_origin && !fetch_metadata::is_navigation(self.head) {
            return Err(Refusal::CrossOrigin);
        }
        Ok(visit)
    }

    fn visit_with_token(self, token: VisitorId, env: EnvId, now: Timestamp) -> Result<Visit, Refusal> {
        let login = LoginEvents::OF_TOKEN;
        let visitor = self.visitors.admitted(token, login, env, now).ok_or(Refusal::InvalidToken)?;
        Ok(Visit { visitor: Arc::clone(visitor), login, expires: visitor.planned.expires, renewal: None })
    }

    fn visit_with_cookie(self, cookie: &[u8], env: EnvId, now: Timestamp) -> Option<Visit> {
        let verified = self.verify(cookie, now)?;
        let session = &verified.session;
        if session.env != env {
            return None;
        }
        let visitor = self.visitors.admitted(session.visitor, session.login, env, now)?;

        let renewed = self.shared.sessions.renewed_cookie(&verified, now);
        Some(Visit {
            visitor: Arc::clone(visitor),
            login: session.login,
            expires: Some(session.expires.min(visitor.planned.expires.unwrap_or(session.expires))),
            renewal: renewed.and_then(|value| Cookie::Session(env).set(self.origin, &value, TICKET_TTL)),
        })
    }

    /// The session of a cookie, if it is for this host name and has not expired.
    fn verify(self, cookie: &[u8], now: Timestamp) -> Option<Arc<Verified>> {
        let verified = self.shared.sessions.verify(self.visitors.public_key.as_ref()?, cookie)?;
        let session = &verified.session;
        let is_valid = Some(&session.host) == self.origin.host.as_ref() && now < session.expires;
        if is_valid { Some(verified) } else { None }
    }

    fn redirect_to_console(self, route: &Route) -> Result<Response<Download>, Refusal> {
        let Some(console) = &self.visitors.console else { return Err(Refusal::NoLogin) };
        if self.visitors.public_key.is_none() {
            return Err(Refusal::NoLogin);
        }
        let host = self.origin.host.as_ref().ok_or(Refusal::NoRoute)?;

        // The nonce stays the same, so that several tabs can log in at once.
        let nonce = self.nonce().unwrap_or_else(|| format!("{:032x}", OsRandom.u128()));
        let target = self.head.uri.path_and_query().map_or("/", |target| target.as_str());
        let return_path = if target.len() <= RETURN_PATH_BYTES_MAX { target } else { route.prefix() };

        let mut location = format!(
            "https://{console}{}{CONSOLE_PATH}?route={}&host={host}&state={}&to={}",
            https_port(self.shared, self.origin),
            route.id,
            sessions::nonce_hash(&nonce),
            utf8_percent_encode(return_path, NON_ALPHANUMERIC),
        );
        if let Some(port) = self.origin.port {
            location.push_str(&format!("&port={port}"));
        }

        let mut response = if self.shared.meter.control_linked.load(Relaxed) == 0 {
            console_is_away(&location)
        } else {
            see_other(&location)?
        };
        response
            .headers_mut()
            .extend(Cookie::Nonce.set(self.origin, &nonce, NONCE_TTL).map(|it| (SET_COOKIE, it)));
        Ok(response)
    }

    fn nonce(self) -> Option<String> {
        let mut values = Cookie::Nonce.values(self.origin, &self.head.headers);
        values.find_map(|value| hex::decode::<16>(str::from_utf8(value).ok()?)).map(hex::encode)
    }

    /// Takes the ticket that a browser brings from the console, and sends it on to the page that it had asked for.
    ///
    /// A failure is a page with a link. A redirect could go round in circles.
    pub fn finish(self, routes: &Paths) -> Result<Response<Download>, Refusal> {
        let uri = &self.head.uri;
        let return_path = query_parameter(uri, "to").filter(|path| path.starts_with('/'));
        let return_url = format!("{}{}", self.origin.url(), return_path.as_deref().unwrap_or("/"));

        let now = SystemClock.now();
        let ticket = query_parameter(uri, "ticket").unwrap_or_default();
        let cookie = sessions::cookie_value(&ticket, &self.nonce().unwrap_or_default());
        let Some(verified) = self.verify(cookie.as_bytes(), now) else {
            let text =
                "This login began in another browser or too long ago, or your browser keeps no cookies.";
            return Ok(try_again(text, &return_url));
        };

        let session = &verified.session;
        let has_route = routes.iter().any(|route| route.env == session.env && route.rules.login);
        if !has_route || self.visitors.admitted(session.visitor, session.login, session.env, now).is_none() {
            return Ok(try_again("This site does not know of your role yet, or no longer.", &return_url));
        }

        let mut response = see_other(&return_url)?;
        let stored = Cookie::Session(session.env).set(self.origin, &cookie, session.expires.since(now));
        response.headers_mut().extend(stored.map(|value| (SET_COOKIE, value)));
        Ok(response)
    }

    /// Deletes the cookies of this host. Without its nonce, no ticket in the browser's history is of any use.
    pub fn log_out(self, routes: &Paths) -> Response<Download> {
        let text =
            "This browser has left this site. If it is still logged in to the console, log out there too.";
        let console_url = self
            .visitors
            .console
            .as_ref()
            .map(|console| format!("https://{console}{}/", https_port(self.shared, self.origin)));
        let link = console_url.as_deref().map(|url| ("Open the console", url));
        let mut response = error_pages::html("You are logged out", text, link);

        let mut cookies = vec![Cookie::Nonce];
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
fn public_path(route: &Route, path: &str) -> Option<PathPrefix> {
    let prefix = route.rules.public_paths.iter().find(|prefix| prefix.matches(path))?;

    // An app that decodes twice, or drops control characters, could find a `..` in such a path.
    let lenient = normalized(path);
    if lenient.contains('%') || lenient.contains(char::is_control) || !prefix.matches(&lenient) {
        return None;
    }
    Some(prefix.clone())
}
