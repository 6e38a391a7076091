//! The PROXY protocol header: tells a backend who the client is.
//!
//! From the HAProxy project's `proxy-protocol.txt`. Version 1 (section 2.1) is a line of text. Version 2 (section 2.2)
//! is a 12-byte signature, one byte of version and command, one of family and transport, a length, the two addresses
//! and ports.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
const VERSION_2_PROXY: u8 = 0x21;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

/// The first byte of a header of version 2. Neither HTTP nor TLS begins with it.
pub const FIRST_BYTE: u8 = SIGNATURE[0];

/// The header of version 1 for a connection from `client` to `edge`, the address that the client connected to.
pub fn header_v1(client: SocketAddr, edge: SocketAddr) -> Vec<u8> {
    let (from, to) = (client.ip().to_canonical(), edge.ip().to_canonical());
    let (from_port, to_port) = (client.port(), edge.port());
    match (from, to) {
        (IpAddr::V4(_), IpAddr::V4(_)) => format!("PROXY TCP4 {from} {to} {from_port} {to_port}\r\n"),
        _ => format!("PROXY TCP6 {} {} {from_port} {to_port}\r\n", as_ipv6(from), as_ipv6(to)),
    }
    .into_bytes()
}

/// The header of version 2 for a connection from `client` to `edge`, the address that the client connected to.
///
/// IPv4-mapped addresses of a dual-stack listener are written as IPv4.
pub fn header(client: SocketAddr, edge: SocketAddr) -> Vec<u8> {
    let (from, to) = (client.ip().to_canonical(), edge.ip().to_canonical());
    let (family, addresses) = match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => (TCP_OVER_IPV4, [from.octets(), to.octets()].concat()),
        _ => (TCP_OVER_IPV6, [as_ipv6(from).octets(), as_ipv6(to).octets()].concat()),
    };
    let length = (addresses.len() + 4) as u16;
    let mut header = Vec::with_capacity(SIGNATURE.len() + 4 + usize::from(length));
    header.extend_from_slice(&SIGNATURE);
    header.extend_from_slice(&[VERSION_2_PROXY, family]);
    header.extend_from_slice(&length.to_be_bytes());
    header.extend_from_slice(&addresses);
    header.extend_from_slice(&client.port().to_be_bytes());
    header.extend_from_slice(&edge.port().to_be_bytes());
    header
}

/// How many bytes follow these first ones of a header; `None` unless [`header`] made it.
pub fn remaining(first: &[u8; 16]) -> Option<usize> {
    match first.strip_prefix(&SIGNATURE[..])? {
        [VERSION_2_PROXY, TCP_OVER_IPV4, 0, 12] => Some(12),
        [VERSION_2_PROXY, TCP_OVER_IPV6, 0, 36] => Some(36),
        _ => None,
    }
}

/// The client's address in the [`remaining`] bytes of a header.
pub fn client(remaining: &[u8]) -> Option<IpAddr> {
    match remaining.len() {
        12 => remaining.first_chunk::<4>().copied().map(IpAddr::from),
        _ => remaining.first_chunk::<16>().copied().map(IpAddr::from),
    }
}

fn as_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("a socket address")
    }

    #[test]
    fn an_ipv4_client_of_a_dual_stack_listener_is_ipv4() {
        let header = header(address("[::ffff:192.0.2.1]:4000"), address("[::ffff:192.0.2.2]:443"));
        assert_eq!(&header[..12], b"\r\n\r\n\0\r\nQUIT\n");
        assert_eq!(&header[12..16], &[0x21, 0x11, 0, 12]);
        assert_eq!(&header[16..], &[192, 0, 2, 1, 192, 0, 2, 2, 0x0f, 0xa0, 0x01, 0xbb]);
    }

    #[test]
    fn the_client_is_read_back() {
        for (from, to) in [("192.0.2.1:1", "192.0.2.2:2"), ("[2001:db8::1]:1", "[2001:db8::2]:2")] {
            let header = header(address(from), address(to));
            let (first, rest) = header.split_first_chunk::<16>().expect("long enough");
            assert_eq!((remaining(first), client(rest)), (Some(rest.len()), Some(address(from).ip())));
        }
        assert_eq!(remaining(b"GET / HTTP/1.1\r\n"), None);
    }

    #[test]
    fn version_1_is_a_line() {
        let line = header_v1(address("[::ffff:192.0.2.1]:4000"), address("[::ffff:192.0.2.2]:443"));
        assert_eq!(line, b"PROXY TCP4 192.0.2.1 192.0.2.2 4000 443\r\n");
        let line = header_v1(address("[2001:db8::1]:1"), address("[2001:db8::2]:2"));
        assert_eq!(line, b"PROXY TCP6 2001:db8::1 2001:db8::2 1 2\r\n");
    }

    #[test]
    fn an_ipv6_client_is_ipv6() {
        let header = header(address("[2001:db8::1]:1"), address("[2001:db8::2]:2"));
        assert_eq!(&header[12..16], &[0x21, 0x21, 0, 36]);
        assert_eq!(header.len(), 16 + 36);
    }
}
