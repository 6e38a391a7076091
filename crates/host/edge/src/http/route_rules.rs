//! What a route does besides forwarding: it refuses clients, redirects them, strips its prefix, and keeps them with one
//! instance.

use super::{
    body::Download,
    client_connection::Client,
    error_pages::Refusal,
    headers::{self, Origin},
    https_redirect::{self, https_port},
    request_validation::{has_parent_segment, normalized},
};
use crate::{
    closed_routes,
    routing_table::{Paths, Route},
    sticky_sessions::Affinity,
    target_ejection::Target,
};
use holdfast_types::{
    PathPrefix,
    manifest::{RedirectTarget, Scheme},
    plan::RouteMatch,
};
use hyper::{
    HeaderMap, Response, Uri,
    header::{HeaderName, HeaderValue, SET_COOKIE, STRICT_TRANSPORT_SECURITY},
    http::request::Parts,
};

/// The header that names the prefix which was stripped from a path.
pub const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// Checks a request against its route, one of the `routes` of its host. Returns the response if that is a redirect.
///
/// # Errors
/// The client is not allowed, or the path is ambiguous.
pub fn check(
    client: &Client,
    origin: &Origin,
    routes: &Paths,
    route: &Route,
    head: &Parts,
) -> Result<Option<Response<Download>>, Refusal> {
    let path = head.uri.path();
    if routes.is_restricted() {
        check_restrictions(client, routes, route, path)?;
    }

    let RouteMatch::Http { path: prefix, .. } = &route.matches else { return Ok(None) };
    if route.options.strip_path && !stays_below(prefix, path) {
        return Err(Refusal::Malformed(
            "The path is ambiguous: it has dots or slashes after the app's prefix.",
        ));
    }

    let Some(target) = &route.rules.redirect_to else { return Ok(None) };
    let location = with_rest(target.path.base(), prefix, &head.uri);
    let mut response = https_redirect::redirect(&format!("{}{location}", site(client, origin, target)))?;
    if client.is_https()
        && let Some(max_age) = route.options.hsts
    {
        response.headers_mut().insert(STRICT_TRANSPORT_SECURITY, headers::hsts(max_age));
    }
    route.counters.count_response(response.status().as_u16());
    Ok(Some(response))
}

/// Checks that the client may use the route of a path, and any other route that the app may take the path for.
fn check_restrictions(client: &Client, routes: &Paths, route: &Route, path: &str) -> Result<(), Refusal> {
    // Some apps, such as those of Express, take `/Admin` for `/admin`.
    let lenient_route = routes.by_path_in_any_case(&normalized(path));
    if let Some(other) = lenient_route
        && !admits(other, client)
    {
        return Err(Refusal::NotAllowed);
    }
    if !admits(route, client) {
        return Err(Refusal::NotAllowed);
    }

    // Only the password and the login of the route that serves the request are asked for.
    if let Some(other) = lenient_route
        && other.id != route.id
    {
        if other.rules.basic_auth.is_some() {
            return Err(Refusal::Malformed(
                "The path is ambiguous: in another spelling it needs a password.",
            ));
        }
        if other.rules.login {
            return Err(Refusal::Malformed("The path is ambiguous: in another spelling it needs a login."));
        }
    }

    // An app that does not resolve dots stays in the closed path that they seem to leave.
    if has_parent_segment(path) {
        return Err(Refusal::Malformed("The path is ambiguous: it has dots for a segment."));
    }
    Ok(())
}

fn admits(route: &Route, client: &Client) -> bool {
    closed_routes::admits(&client.shared, route, client.address, client.arrival)
}

/// Whether the rest of a path means the same without its prefix. URL parsers take a leading `//` for a host.
fn stays_below(prefix: &PathPrefix, path: &str) -> bool {
    let rest = path.strip_prefix(prefix.base()).unwrap_or(path);
    let joined = format!("{}{}", prefix.base(), normalized(rest));
    !rest.starts_with("//")
        && !rest.starts_with("/\\")
        && joined.trim_end_matches('/') == normalized(path).trim_end_matches('/')
}

/// The path and query of a request, with `base` in the place of the prefix of its route.
fn with_rest(base: &str, prefix: &PathPrefix, uri: &Uri) -> String {
    let rest = uri.path().strip_prefix(prefix.base()).filter(|rest| rest.starts_with('/'));
    let rest = rest.unwrap_or(if base.is_empty() { "/" } else { "" });
    let mark = if uri.query().is_some() { "?" } else { "" };
    format!("{base}{rest}{mark}{}", uri.query().unwrap_or_default())
}

/// The scheme, host and port of a redirect.
fn site(client: &Client, origin: &Origin, target: &RedirectTarget) -> String {
    let is_plain = match target.scheme {
        Some(scheme) => scheme == Scheme::Http,
        None => target.host.is_local(),
    };
    let port = match (target.port, target.scheme) {
        (Some(port), _) => format!(":{port}"),
        (None, Some(_)) => String::new(),
        (None, None) if is_plain => origin.port.map(|port| format!(":{port}")).unwrap_or_default(),
        (None, None) => https_port(&client.shared, origin),
    };
    format!("{}://{}{port}", if is_plain { "http" } else { "https" }, target.host)
}

/// What a sticky or stripping route changes in one request and its response.
pub struct Rewrite {
    prefix: PathPrefix,
    is_stripped: bool,
    /// The instance that the client prefers, if the route is sticky.
    pub affinity: Option<Affinity>,
}

impl Rewrite {
    /// `None` for other routes.
    pub fn of(client: &Client, route: &Route, head: &Parts) -> Option<Self> {
        let is_sticky = route.options.sticky;
        let is_stripped = route.options.strip_path;
        let RouteMatch::Http { path, .. } = &route.matches else { return None };
        if !is_sticky && !is_stripped {
            return None;
        }

        let affinity = if is_sticky {
            Some(Affinity::of_request(client.address, &head.headers, &route.backends))
        } else {
            None
        };
        Some(Self { prefix: path.clone(), is_stripped, affinity })
    }

    /// Moves the prefix from the path into a header. The client's own such header must be removed before.
    pub fn request(&self, head: &mut Parts) {
        if self.is_stripped {
            head.uri = with_rest("", &self.prefix, &head.uri).parse::<Uri>().unwrap_or_default();
            head.headers.insert(
                FORWARDED_PREFIX,
                HeaderValue::from_str(self.prefix.as_str()).expect("a valid value"),
            );
        }
    }

    /// Adds the cookie that names the instance which has answered.
    pub fn response(&self, client: &Client, target: &Target, headers: &mut HeaderMap) {
        // Pages of other sites may hold a session too, and the cookie gives no access.
        let attributes = if client.is_https() { "; Secure; SameSite=None" } else { "" };
        if let Some(affinity) = self.affinity
            && let Some(cookie) = affinity.cookie(target, &self.prefix, attributes)
        {
            headers.append(SET_COOKIE, cookie);
        }
    }
}
