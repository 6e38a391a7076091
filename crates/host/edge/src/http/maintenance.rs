//! The maintenance page of an environment, and the link that lets its team through.

use super::{
    body::Download,
    edge_cookies::Cookie,
    error_pages::{self, Form, Refusal},
    headers::Origin,
    https_redirect::see_other,
    request_validation::query_parameter,
};
use crate::routing_table::{Paths, Route};
use holdfast_os::visit_tickets::hash_secret;
use holdfast_types::{
    DurationMs,
    maintenance::{MaintenancePlan, Notice},
};
use hyper::{
    HeaderMap, Response, StatusCode,
    header::{CACHE_CONTROL, HeaderValue, RETRY_AFTER, SET_COOKIE},
    http::request::Parts,
};

const TITLE: &str = "Down for maintenance";
const DEFAULT_MESSAGE: &str = "This site is being worked on. Please come back later.";
/// How long a browser keeps the key. It is of no use once the maintenance has ended.
const TEAM_COOKIE_TTL: DurationMs = DurationMs::from_secs(7 * 86_400);

/// The hash of the team's key, if a request has that in its cookie.
pub fn team_key(
    route: &Route,
    plan: &MaintenancePlan,
    origin: &Origin,
    headers: &HeaderMap,
) -> Option<[u8; 32]> {
    let mut hashes = Cookie::Team(route.env).values(origin, headers).map(hash_secret);
    hashes.find(|hash| Some(*hash) == plan.key_hash)
}

/// What visitors get.
pub fn page(notice: &Notice, form: Form) -> Response<Download> {
    let message = notice.message.as_deref().unwrap_or(DEFAULT_MESSAGE);
    let mut response = match (form, &notice.page) {
        (Form::Html, Some(own)) => error_pages::page(error_pages::HTML, own.to_string()),
        (Form::Html, None) => error_pages::html(TITLE, message, None),
        (Form::Text, _) => error_pages::text(format!("{TITLE}\n{message}\n")),
        (Form::Empty, _) => Response::new(Download::Page(None)),
    };

    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    let headers = response.headers_mut();
    headers.insert(RETRY_AFTER, notice.retry_after.as_ms().div_ceil(1000).into());
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Answers the team's link: stores its key in a cookie, and sends the browser to the app.
///
/// # Errors
/// The host is in maintenance, and the key is not that of this maintenance.
pub fn open_link(routes: &Paths, origin: &Origin, head: &Parts) -> Result<Response<Download>, Refusal> {
    let key = query_parameter(&head.uri, "key").unwrap_or_default();
    let hash = hash_secret(key.as_bytes());

    // The last route has the shortest path.
    let mut opened = None;
    let mut is_in_maintenance = false;
    for route in routes.iter() {
        let Some(plan) = &route.maintenance else { continue };
        is_in_maintenance = true;
        if plan.key_hash == Some(hash) {
            opened = Some(route);
        }
    }

    let Some(route) = opened else {
        // After the maintenance, a link that is still open in a tab leads to the app.
        let start = routes.shortest().map_or("/", Route::prefix);
        return if is_in_maintenance { Err(Refusal::InvalidLink) } else { see_other(start) };
    };
    let mut response = see_other(route.prefix())?;
    let cookie = Cookie::Team(route.env).set(origin, &key, TEAM_COOKIE_TTL);
    response.headers_mut().extend(cookie.map(|value| (SET_COOKIE, value)));
    Ok(response)
}
