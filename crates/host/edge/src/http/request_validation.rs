//! Refuses requests that an app could read differently than the edge. Pure, and the same for HTTP/1 and HTTP/2.
//!
//! hyper checks the syntax. Host, target and framing are left to its user by RFC 9110, 9112 and 9113.

use holdfast_types::HostName;
use hyper::{
    Method, Uri,
    header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING},
    http::request::Parts,
};
use std::borrow::Cow;

/// Why a request is ambiguous, for its sender.
pub type Ambiguous = &'static str;

/// The one authority of a request: its host, and its port if it names one. `raw_head` is what is known of the bytes of
/// an HTTP/1 head.
///
/// # Errors
/// The request is ambiguous.
pub fn check<'a>(head: &'a Parts, raw_head: &[u8]) -> Result<&'a str, Ambiguous> {
    check_framing(head, raw_head)?;
    let path = head.uri.path();
    if !(path.starts_with('/') || (path == "*" && head.method == Method::OPTIONS)) {
        return Err("The request target must be a path.");
    }
    let mut hosts = head.headers.get_all(HOST).iter();
    let host = hosts.next().map(|host| host.to_str().map_err(|_| INVALID_HOST)).transpose()?;
    match (head.uri.authority().map(|authority| authority.as_str()), host) {
        // RFC 9112, 3.2.
        _ if hosts.next().is_some() => Err("The request has more than one Host header."),
        (None, None) => Err("The request names no host."),
        // RFC 9112, 3.2, and RFC 9113, 8.3.1.
        (Some(target), Some(host)) if !target.eq_ignore_ascii_case(host) => {
            Err("The request target and the Host header name different hosts.")
        }
        (Some(authority), _) | (None, Some(authority)) => Ok(authority),
    }
}

const INVALID_HOST: Ambiguous = "The host is not valid.";

/// The host name and port of an authority. The name is `None` for an address, which no route has.
///
/// # Errors
/// It is not a host with an optional port; user information is not allowed (RFC 9110, 4.2.4).
pub fn split_authority(authority: &str) -> Result<(Option<HostName>, Option<u16>), Ambiguous> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => (host, port),
        _ => (authority, ""),
    };
    let port = match port {
        "" => None,
        _ if !port.bytes().all(|byte| byte.is_ascii_digit()) => return Err(INVALID_HOST),
        _ => Some(port.parse().map_err(|_| INVALID_HOST)?),
    };
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        }
    };
    if !is_valid {
        return Err(INVALID_HOST);
    }
    Ok((HostName::from_wire(host).ok(), port))
}

/// RFC 9112, 6.1 and 6.3; RFC 9110, 8.6.
fn check_framing(head: &Parts, raw_head: &[u8]) -> Result<(), Ambiguous> {
    let mut lengths = head.headers.get_all(CONTENT_LENGTH).iter();
    if lengths.next().is_some_and(|first| lengths.any(|other| other != first)) {
        return Err("The request has different Content-Length headers.");
    }
    let mut codings = head.headers.get_all(TRANSFER_ENCODING).iter();
    let Some(coding) = codings.next() else { return Ok(()) };
    if !coding.as_bytes().eq_ignore_ascii_case(b"chunked") || codings.next().is_some() {
        return Err("The only supported Transfer-Encoding is chunked.");
    }
    // hyper drops the length of such a request and closes the connection after it, which is the other way that the RFC
    // allows. So only the raw head shows it.
    let mut lines = raw_head.split(|byte| *byte == b'\n').take_while(|line| !line.trim_ascii().is_empty());
    if lines.any(|line| line.get(..15).is_some_and(|name| name.eq_ignore_ascii_case(b"content-length:"))) {
        Err("The request has both Transfer-Encoding and Content-Length.")
    } else {
        Ok(())
    }
}

/// The path as the most lenient app would read it: decoded, without dot segments, empty segments and parameters, and with
/// backslashes as slashes. It is used only to check that this leads to the same route; apps get the path as it was sent.
pub fn normalized(path: &str) -> Cow<'_, str> {
    if !path.contains(['%', '\\', ';']) && !path.contains("/.") && !path.contains("//") {
        return Cow::Borrowed(path);
    }
    let decoded = decode(path);
    let mut kept = Vec::new();
    for segment in segments(&decoded) {
        match segment {
            "" | "." => {}
            ".." => drop(kept.pop()),
            name => kept.push(name),
        }
    }
    Cow::Owned(format!("/{}", kept.join("/")))
}

/// Whether such an app finds the segment `..` in a path.
pub fn has_parent_segment(path: &str) -> bool {
    (path.contains('%') || path.contains("..")) && segments(&decode(path)).any(|segment| segment == "..")
}

/// The first value of a parameter in the query, decoded.
pub fn query_parameter(uri: &Uri, name: &str) -> Option<String> {
    let value = uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    Some(decode(value))
}

fn decode(path: &str) -> String {
    let mut decoded = Vec::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        if *first == b'%'
            && let Some(byte) = hex_byte(after)
        {
            decoded.push(byte);
            rest = &after[2..];
        } else {
            decoded.push(*first);
            rest = after;
        }
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

/// The byte that the first two characters of `text` spell in hexadecimal.
fn hex_byte(text: &[u8]) -> Option<u8> {
    let [high, low, ..] = *text else { return None };
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    Some((high * 16 + low) as u8)
}

/// The segments of a decoded path, without their parameters.
fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split(['/', '\\']).map(|segment| segment.split_once(';').map_or(segment, |(name, _)| name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_authority_with_optional_port() {
        let split =
            |text| split_authority(text).map(|(host, port)| (host.map(|host| host.to_string()), port));
        assert_eq!(split("Shop.Example.:8443"), Ok((Some("shop.example".into()), Some(8443))));
        assert_eq!(split("shop.example:"), Ok((Some("shop.example".into()), None)));
        assert_eq!(split("[::1]"), Ok((None, None)));
        assert_eq!(split("192.0.2.1:80"), Ok((None, Some(80))));
        for bad in
            ["", ":80", "ann@shop.example", "shop.example:http", "shop.example:65536", "a b", "a,b", "[a]"]
        {
            assert!(split(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn paths_are_normalized_as_in_rfc_3986() {
        for (path, normal) in
            [("/a/b/c/./../../g", "/a/g"), ("/%7Eann//x", "/~ann/x"), ("/..", "/"), ("/5%", "/5%")]
        {
            assert_eq!(normalized(path), normal);
        }
    }
}
