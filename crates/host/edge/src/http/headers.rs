//! What the edge changes in the heads that it forwards.

use super::{
    behind_proxy,
    client_connection::Client,
    request_validation::{self, Ambiguous},
};
use holdfast_types::{DurationMs, HostName, cookie, manifest::HttpVersion};
use hyper::{
    HeaderMap, Method, Request, Uri, Version,
    body::Body,
    header::{
        CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, COOKIE, FORWARDED, HOST, HeaderName, HeaderValue,
        SET_COOKIE, TE, TRANSFER_ENCODING, UPGRADE,
    },
    http::uri::{Authority, Scheme},
};
use std::{net::IpAddr, sync::Arc};

/// The header with the id of a request.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The headers with the name of a visitor who has logged in.
pub const USER_HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("holdfast-user"), HeaderName::from_static("x-forwarded-user")];
/// The header with the id of that visitor. Unlike a name, an id is never given to another user.
pub const USER_ID: HeaderName = HeaderName::from_static("holdfast-user-id");
/// The header that tells search engines what to do with a page.
pub const ROBOTS_TAG: HeaderName = HeaderName::from_static("x-robots-tag");
/// The header in which a script sends a token for visiting.
pub const TOKEN: HeaderName = HeaderName::from_static("holdfast-token");

/// The authority of requests, with the headers that tell apps about it and about the client.
pub struct Origin {
    /// Host and port as the client wrote them.
    pub authority: Authority,
    /// The host; `None` for an address.
    pub host: Option<HostName>,
    /// The port, if the client named one.
    pub port: Option<u16>,
    scheme: behind_proxy::Scheme,
    host_header: HeaderValue,
    forwarded: [(HeaderName, HeaderValue); 5],
}

impl Origin {
    /// The origin of a request of this client.
    ///
    /// # Errors
    /// The authority is not valid.
    pub fn of(client: &Client, authority: &str) -> Result<Arc<Self>, Ambiguous> {
        let mut last = client.origin.lock();
        if let Some(origin) = &*last
            && origin.authority.as_str() == authority
        {
            return Ok(Arc::clone(origin));
        }

        let origin = Arc::new(Self::new(client.address, client.scheme, authority)?);
        *last = Some(Arc::clone(&origin));
        Ok(origin)
    }

    /// The origin of a request from this address.
    ///
    /// # Errors
    /// The authority is not valid.
    pub fn new(client: IpAddr, scheme: behind_proxy::Scheme, authority: &str) -> Result<Self, Ambiguous> {
        let (host, port) = request_validation::split_authority(authority)?;
        let (scheme_name, default_port) =
            if scheme == behind_proxy::Scheme::Https { ("https", 443) } else { ("http", 80) };
        let node = match client {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("\"[{address}]\""),
        };

        let forwarded = [
            (FORWARDED, checked_value(&format!("for={node};host=\"{authority}\";proto={scheme_name}"))),
            checked_header("x-forwarded-for", &client.to_string()),
            checked_header("x-forwarded-proto", scheme_name),
            checked_header("x-forwarded-host", authority),
            checked_header("x-forwarded-port", &port.unwrap_or(default_port).to_string()),
        ];
        let parsed = authority.parse().map_err(|_| "The host is not valid.")?;
        Ok(Self { authority: parsed, host, port, scheme, host_header: checked_value(authority), forwarded })
    }

    /// Whether the browser has used HTTPS. Behind a proxy that does not say, every public name is taken to have it.
    pub fn is_secure(&self) -> bool {
        match self.scheme {
            behind_proxy::Scheme::Https => true,
            behind_proxy::Scheme::Http => false,
            behind_proxy::Scheme::Unknown => !self.host.as_ref().is_some_and(HostName::is_local),
        }
    }

    /// The scheme, host and port, as a browser writes them in `Origin`.
    pub fn url(&self) -> String {
        self.url_at(self.authority.host())
    }

    /// The same for another host of this edge.
    pub fn url_at(&self, host: &str) -> String {
        let (scheme, usual_port) = if self.is_secure() { ("https", 443) } else { ("http", 80) };
        match self.port {
            Some(port) if port != usual_port => format!("{scheme}://{host}:{port}"),
            _ => format!("{scheme}://{host}"),
        }
    }

    /// The scheme and the authority, as the app is told them.
    pub fn as_sent(&self) -> String {
        let scheme = if self.scheme == behind_proxy::Scheme::Https { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }
}

fn checked_header(name: &'static str, text: &str) -> (HeaderName, HeaderValue) {
    (HeaderName::from_static(name), checked_value(text))
}

fn checked_value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("made of checked parts")
}

/// The value of `Strict-Transport-Security`.
pub fn hsts(max_age: DurationMs) -> HeaderValue {
    format!("max-age={}", max_age.as_ms() / 1000).try_into().expect("a valid value")
}

/// The bytes of these fields in HTTP/1.
pub fn size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len()).sum()
}

/// The elements of a header that is a list.
pub fn elements(headers: &HeaderMap, name: HeaderName) -> impl DoubleEndedIterator<Item = &[u8]> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(|value| value.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Whether `Cache-Control` has this directive, with or without a value.
pub fn has_directive(headers: &HeaderMap, name: &str) -> bool {
    elements(headers, CACHE_CONTROL).any(|directive| {
        let own_name = directive.split(|byte| *byte == b'=').next().unwrap_or_default();
        own_name.eq_ignore_ascii_case(name.as_bytes())
    })
}

/// Whether a header is about one connection only (RFC 9110, 7.6.1).
fn is_hop_by_hop(name: &str) -> bool {
    matches!(name, "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade")
}

/// Whether apps would take a header for a statement of the edge, or would get a credential that is meant for the edge.
///
/// CGI and WSGI read `_` as `-`, PHP reads `.` so too, and some servers any punctuation. They read `Proxy` as the variable
/// `HTTP_PROXY`.
fn is_reserved(name: &str) -> bool {
    if is_reserved_as_spelled(name) {
        return true;
    }
    let may_be_respelled =
        (name.starts_with('x') || name.starts_with("holdfast")) && name.contains(is_separator);
    may_be_respelled && is_reserved_as_spelled(&name.replace(is_separator, "-"))
}

/// Whether an app may read a character in the name of a header as a hyphen.
const fn is_separator(character: char) -> bool {
    character != '-' && !character.is_ascii_alphanumeric()
}

fn is_reserved_as_spelled(name: &str) -> bool {
    name.starts_with("x-forwarded-")
        || matches!(name, "forwarded" | "x-real-ip" | "proxy" | "expect")
        || matches!(name, "holdfast-user" | "holdfast-user-id" | "holdfast-token")
}

/// Removes the headers with which some frameworks let a client replace the path of its request, in any spelling.
pub fn remove_path_overrides(headers: &mut HeaderMap) {
    let mut unwanted: Vec<HeaderName> =
        headers.keys().filter(|name| name.as_str().starts_with('x')).cloned().collect();
    unwanted.retain(|name| {
        matches!(&*name.as_str().replace(is_separator, "-"), "x-original-url" | "x-rewrite-url")
    });
    for name in unwanted {
        headers.remove(name);
    }
}

/// Removes from the trailers of a request what is removed from its head. Some frameworks merge the two.
pub fn clean_trailers(trailers: &mut HeaderMap) {
    remove(trailers, is_reserved);
}

/// Removes hop-by-hop headers, those that `Connection` names, and those for which `also` is true.
fn remove(headers: &mut HeaderMap, also: impl Fn(&str) -> bool) {
    let mut unwanted: Vec<HeaderName> =
        headers.keys().filter(|name| is_hop_by_hop(name.as_str()) || also(name.as_str())).cloned().collect();
    if unwanted.is_empty() {
        return;
    }
    let named = elements(headers, CONNECTION).filter(|name| !name.eq_ignore_ascii_case(b"keep-alive"));
    unwanted.extend(named.filter_map(|name| HeaderName::from_bytes(name).ok()));
    for name in unwanted {
        headers.remove(name);
    }
}

/// The protocol to which an HTTP/1.1 request asks to switch. Never another version of HTTP: the edge would not see the
/// requests that follow.
pub fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(UPGRADE)?;
    let is_requested = elements(headers, CONNECTION).any(|option| option.eq_ignore_ascii_case(b"upgrade"));
    if !is_requested || elements(headers, UPGRADE).any(is_http_protocol) {
        return None;
    }
    Some(protocol.clone())
}

fn is_http_protocol(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with(b"h2") || name.starts_with(b"http") || name.starts_with(b"tls/")
}

/// Adds the headers of a switch to another protocol.
pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// Removes what the client says about itself and its connection, and Holdfast's own cookies.
pub fn clean_request(headers: &mut HeaderMap) {
    let wants_trailers = elements(headers, TE).any(|coding| coding.eq_ignore_ascii_case(b"trailers"));
    remove(headers, is_reserved);
    remove_own_cookies(headers);
    if wants_trailers {
        // gRPC servers refuse requests without it.
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
}

fn remove_own_cookies(headers: &mut HeaderMap) {
    if !cookie_pairs(headers).any(cookie::is_reserved) {
        return;
    }

    let app_cookies: Vec<_> = cookie_pairs(headers).filter(|pair| !cookie::is_reserved(pair)).collect();
    let joined = app_cookies.join(&b"; "[..]);
    headers.remove(COOKIE);
    if !joined.is_empty() {
        headers.insert(COOKIE, HeaderValue::from_bytes(&joined).expect("made of valid values"));
    }
}

/// The `NAME=VALUE` pairs of all `Cookie` headers.
pub fn cookie_pairs(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    headers.get_all(COOKIE).into_iter().flat_map(|value| cookie::pairs(value.as_bytes()))
}

/// Adds what the edge knows of the client, and gives a request the form of the version that its backend speaks. May be
/// repeated for another backend.
pub fn prepare_request(
    request: &mut Request<impl Body>,
    origin: &Origin,
    id: &HeaderValue,
    version: HttpVersion,
) {
    let headers = request.headers_mut();
    headers.reserve(origin.forwarded.len() + 2);
    for (name, value) in &origin.forwarded {
        headers.insert(name, value.clone());
    }
    headers.insert(REQUEST_ID, id.clone());

    // HTTP/2 names the host in the URI, and HTTP/1 in a header.
    let mut uri = std::mem::take(request.uri_mut()).into_parts();
    if version == HttpVersion::Http2 {
        uri.scheme = Some(Scheme::HTTP);
        uri.authority = Some(origin.authority.clone());
    } else {
        uri.scheme = None;
        uri.authority = None;
    }
    *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();

    if version == HttpVersion::Http2 {
        *request.version_mut() = Version::HTTP_2;
        request.headers_mut().remove(HOST);
    } else {
        prepare_for_http1(request, origin);
    }
}

fn prepare_for_http1(request: &mut Request<impl Body>, origin: &Origin) {
    let has_body = !request.body().is_end_stream();
    let needs_length = has_body || [Method::POST, Method::PUT, Method::PATCH].contains(request.method());
    let was_http2 = request.version() == Version::HTTP_2;
    *request.version_mut() = Version::HTTP_11;

    let headers = request.headers_mut();
    headers.insert(HOST, origin.host_header.clone());
    if was_http2 {
        join_cookies(headers);
    }

    // The edge sets the framing itself, because hyper would send no body with a GET, and no length with an empty POST.
    if needs_length {
        match headers.get(CONTENT_LENGTH).cloned() {
            // Inserting the first length again removes any repetitions of it.
            Some(length) => headers.insert(CONTENT_LENGTH, length),
            None if has_body => headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked")),
            None => headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0")),
        };
    }
}

/// HTTP/2 clients send a header for each cookie, and HTTP/1 servers read only one (RFC 9113, 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        let all: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        let joined = HeaderValue::from_bytes(&all.join(&b"; "[..])).expect("made of valid values");
        headers.insert(COOKIE, joined);
    }
}

/// Removes what is about the connection to the backend, and cookies that would replace Holdfast's own. `Err`:
/// the body has a transfer coding that was not asked for.
pub fn prepare_response(headers: &mut HeaderMap) -> Result<(), &'static str> {
    if headers.contains_key(TRANSFER_ENCODING) {
        if !elements(headers, TRANSFER_ENCODING).all(|coding| coding.eq_ignore_ascii_case(b"chunked")) {
            return Err("the response has a Transfer-Encoding other than chunked");
        }
        headers.remove(CONTENT_LENGTH);
    }

    // hyper has checked that repeated lengths are equal. Many HTTP/2 clients accept only one (RFC 9110, 8.6).
    if let Some(length) = headers.get_all(CONTENT_LENGTH).iter().nth(1).cloned() {
        headers.insert(CONTENT_LENGTH, length);
    }
    remove(headers, |_| false);

    let cookies = headers.get_all(SET_COOKIE);
    if cookies.iter().any(|value| cookie::is_reserved(value.as_bytes())) {
        let app_cookies: Vec<_> =
            cookies.iter().filter(|value| !cookie::is_reserved(value.as_bytes())).cloned().collect();
        headers.remove(SET_COOKIE);
        headers.extend(app_cookies.into_iter().map(|value| (SET_COOKIE, value)));
    }
    Ok(())
}
