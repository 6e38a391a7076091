//! Requests that a page of an environment makes to another host name of the same environment, as a frontend does to its API.
//!
//! Such a page is trusted like one of the route's own origin. A host that also has a route of another environment is not.

use super::{body::Download, headers::Origin};
use crate::routing_table::Table;
use holdfast_types::{EnvId, HostName};
use hyper::{
    HeaderMap, Method, Response, StatusCode, Uri,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
        ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_REQUEST_HEADERS,
        ACCESS_CONTROL_REQUEST_METHOD, CACHE_CONTROL, HeaderValue, ORIGIN, REFERER,
    },
    http::request::Parts,
};

/// Whether a page of this environment has caused a request. Browsers send no `Origin` for a picture or a script, so
/// `Referer` counts then.
pub fn has_caused(table: &Table, env: EnvId, origin: &Origin, headers: &HeaderMap) -> bool {
    let page = headers.get(ORIGIN).or(headers.get(REFERER));
    let Some(page) = page.and_then(|url| Uri::try_from(url.as_bytes()).ok()) else { return false };
    let Some(host) = page.host().and_then(|host| host.parse::<HostName>().ok()) else { return false };

    // Another port of that host may be the TCP route of another tenant.
    let (Some(scheme), Some(authority)) = (page.scheme(), page.authority()) else { return false };
    format!("{scheme}://{authority}") == origin.url_at(host.as_str()) && table.is_host_of(&host, env)
}

/// Whether a browser asks for permission before a request to another origin (Fetch, 3.2.2). It sends no credentials.
pub fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Permits the request of a sibling page, so that the preflight reaches nothing closed. The app's answer to the request
/// itself still decides whether the page may read it.
pub fn permit(request: &HeaderMap) -> Response<Download> {
    let mut response = Response::new(Download::Page(None));
    *response.status_mut() = StatusCode::NO_CONTENT;

    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for (wanted, allowed) in [
        (ACCESS_CONTROL_REQUEST_METHOD, ACCESS_CONTROL_ALLOW_METHODS),
        (ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_ALLOW_HEADERS),
    ] {
        if let Some(value) = request.get(wanted) {
            headers.insert(allowed, value.clone());
        }
    }
    let_page_read(request, headers);
    response
}

/// Lets the sibling page that has sent a request read an answer of the edge itself.
pub fn let_page_read(request: &HeaderMap, response: &mut HeaderMap) {
    let Some(page) = request.get(ORIGIN) else { return };
    response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, page.clone());
    response.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    response.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("Retry-After"));
}
