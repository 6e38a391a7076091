//! What a trusted proxy says of its visitor in `X-Forwarded-For` and `X-Forwarded-Proto`. Pure.
//!
//! Proxies append to what they get, and a visitor can send anything. So the lists are read from the right, and only for as
//! long as a trusted proxy has written them.

use super::headers::elements;
use crate::trusted_proxies::may_speak_for;
use hyper::{HeaderMap, header::HeaderName};
use std::net::{IpAddr, SocketAddr};

/// The longest chain of proxies that is followed.
const HOPS_MAX: usize = 16;

/// How a client has reached the first proxy, or the edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Http,
    Https,
    /// A proxy has come without TLS and does not say. It may have ended TLS, and then a redirect to HTTPS would loop.
    Unknown,
}

/// The visitor of a request from a trusted `proxy`, whose connection has the scheme `own`.
pub fn visitor(
    proxy: IpAddr,
    own: Scheme,
    headers: &HeaderMap,
    trusts: impl Fn(IpAddr) -> bool,
) -> (IpAddr, Scheme) {
    let mut address = proxy;
    let mut hops = 0_usize;
    for hop in from_right(headers, "x-forwarded-for").take(HOPS_MAX) {
        let Some(next) = parse_hop(hop) else { break };
        if !may_speak_for(address, next) {
            break;
        }
        address = next;
        hops += 1;
        if !trusts(address) {
            break;
        }
    }

    // Most proxies set or pass on a single value. Some append one for each hop.
    let scheme = match from_right(headers, "x-forwarded-proto").take(hops.max(1)).last() {
        Some(name) if name.eq_ignore_ascii_case(b"https") || name.eq_ignore_ascii_case(b"wss") => {
            Scheme::Https
        }
        Some(_) => Scheme::Http,
        None if hops > 0 && own == Scheme::Http => Scheme::Unknown,
        None => own,
    };
    (address, scheme)
}

/// The elements of a list header, the last one first.
fn from_right<'a>(headers: &'a HeaderMap, name: &'static str) -> impl Iterator<Item = &'a [u8]> {
    elements(headers, HeaderName::from_static(name)).rev()
}

/// An address. Azure's gateways add its port.
fn parse_hop(hop: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(hop).ok()?;
    let address = match text.parse::<IpAddr>() {
        Ok(address) => address,
        Err(_) => text.parse::<SocketAddr>().ok()?.ip(),
    };
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderValue;

    /// Behind `10.0.0.1`, of the trusted `10.0.0.0/8`. A `|` begins another line of the header.
    fn read(addresses: &str, schemes: &str) -> (String, Scheme) {
        let mut headers = HeaderMap::new();
        for (name, lines) in [("x-forwarded-for", addresses), ("x-forwarded-proto", schemes)] {
            for line in lines.split_terminator('|') {
                headers.append(name, HeaderValue::from_str(line).expect("valid"));
            }
        }
        let trusts = |address: IpAddr| address.to_string().starts_with("10.");
        let (address, scheme) = visitor(IpAddr::from([10, 0, 0, 1]), Scheme::Http, &headers, trusts);
        (address.to_string(), scheme)
    }

    #[test]
    fn visitor_is_the_last_address_that_is_not_trusted() {
        for (addresses, expected) in [
            ("", "10.0.0.1"),
            ("192.0.2.7", "192.0.2.7"),
            ("10.9.9.9, 198.51.100.1, 192.0.2.7, 10.0.0.2", "192.0.2.7"),
            ("198.51.100.1|192.0.2.7,10.0.0.3|10.0.0.2", "192.0.2.7"),
            ("10.0.0.3, 10.0.0.2", "10.0.0.3"),
            ("192.0.2.7, unknown, 10.0.0.2", "10.0.0.2"),
            ("192.0.2.7:4711", "192.0.2.7"),
            ("[2001:db8::7]:4711", "2001:db8::7"),
            ("::ffff:127.0.0.1", "10.0.0.1"),
        ] {
            assert_eq!(read(addresses, "").0, expected, "{addresses}");
        }
    }

    #[test]
    fn scheme_is_that_of_the_visitors_hop() {
        for (addresses, schemes, expected) in [
            ("", "", Scheme::Http),
            ("", "HTTPS", Scheme::Https),
            ("192.0.2.7", "", Scheme::Unknown),
            ("192.0.2.7", "https|http", Scheme::Http),
            ("192.0.2.7, 10.0.0.2", "https, http", Scheme::Https),
            ("192.0.2.7, 10.0.0.2", "https", Scheme::Https),
        ] {
            assert_eq!(read(addresses, schemes).1, expected, "{addresses}: {schemes}");
        }
    }
}
