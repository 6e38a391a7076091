//! The redirect from plain HTTP to HTTPS. The redirects that routes declare start from the same response.

use super::{body::Download, error_pages::Refusal, headers::Origin};
use crate::state::EdgeState;
use holdfast_types::HostName;
use hyper::{
    Response, StatusCode,
    header::{CACHE_CONTROL, HeaderValue, LOCATION},
    http::request::Parts,
};

/// Redirects a request to the same host and path over HTTPS.
pub(super) fn to_https(
    shared: &EdgeState,
    origin: &Origin,
    host: &HostName,
    head: &Parts,
) -> Result<Response<Download>, Refusal> {
    let target = head.uri.path_and_query().map(|target| target.as_str()).filter(|target| *target != "*");
    let port = https_port(shared, origin);
    redirect(&format!("https://{host}{port}{}", target.unwrap_or("/")))
}

/// The port in such a redirect. A client that came to port 80 is sent to 443, also if a router maps these to other ports.
pub(super) fn https_port(shared: &EdgeState, origin: &Origin) -> String {
    match (origin.port, shared.tls_address.map(|address| address.port())) {
        (None | Some(80), _) | (_, None | Some(443)) => String::new(),
        (_, Some(port)) => format!(":{port}"),
    }
}

/// A permanent redirect that keeps the method.
pub(super) fn redirect(location: &str) -> Result<Response<Download>, Refusal> {
    // A client may have sent its path as UTF-8, which `from_str` refuses.
    let location = HeaderValue::from_bytes(location.as_bytes())
        .map_err(|_| Refusal::Malformed("The path is not valid."))?;
    let mut response = Response::new(Download::Page(None));
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

/// A redirect to a page, which no cache keeps.
pub(super) fn see_other(location: &str) -> Result<Response<Download>, Refusal> {
    let mut response = redirect(location)?;
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}
