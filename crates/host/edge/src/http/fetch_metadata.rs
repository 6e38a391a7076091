//! What a browser says about the cause of a request (W3C, Fetch Metadata Request Headers). Pure.
//!
//! No page can set these headers. Other clients can, but they hold no cookie of another person.

use hyper::{
    HeaderMap, Method,
    header::{ACCEPT, HeaderName, HeaderValue, ORIGIN, UPGRADE},
    http::request::Parts,
};

const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// Whether the browser says that a page of another origin has caused the request.
pub fn has_other_initiator(headers: &HeaderMap) -> bool {
    headers.get(SITE).is_some_and(|site| site != "same-origin" && site != "none")
}

/// Whether a page of another origin than `own_origin` has caused the request. For a WebSocket, some browsers send only
/// `Origin`.
pub fn is_cross_origin(headers: &HeaderMap, own_origin: impl FnOnce() -> String) -> bool {
    if headers.contains_key(SITE) {
        return has_other_initiator(headers);
    }
    headers.get(ORIGIN).is_some_and(|origin| !origin.as_bytes().eq_ignore_ascii_case(own_origin().as_bytes()))
}

/// Whether a browser opens a page in a tab, and would lose nothing by a redirect.
pub fn is_navigation(head: &Parts) -> bool {
    let headers = &head.headers;
    if head.method != Method::GET || headers.contains_key(UPGRADE) {
        return false;
    }
    let Some(mode) = headers.get(MODE) else { return headers.get(ACCEPT).is_some_and(accepts_html) };

    // A frame has another destination. Behind a service worker, that of a tab becomes `empty`.
    let is_tab = headers
        .get(DESTINATION)
        .is_none_or(|destination| destination == "document" || destination == "empty");
    mode == "navigate" && is_tab
}

fn accepts_html(accept: &HeaderValue) -> bool {
    accept.to_str().is_ok_and(|types| types.contains("text/html"))
}
