//! The PROXY protocol header: tells an edge or a backend who the client is.
//!
//! From the HAProxy project's `proxy-protocol.txt`. Version 1 (section 2.1) is a line of text. Version 2 (section 2.2)
//! is a 12-byte signature, one byte of version and command, one of family and transport, a length, the two addresses
//! and ports.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
const VERSION_2_LOCAL: u8 = 0x20;
const VERSION_2_PROXY: u8 = 0x21;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;
/// The type of the field whose lowest bit says that the client has used TLS (section 2.2.6).
const TYPE_SSL: u8 = 0x20;
/// The start and the greatest length of version 1.
const LINE_START: &[u8] = b"PROXY ";
const LINE_BYTES: usize = 107;

/// The longest header that is read. Those of clouds have about 100 bytes.
pub const HEADER_BYTES: usize = 4096;

/// The first byte of a header of version 2. Neither HTTP nor TLS begins with it.
pub const FIRST_BYTE: u8 = SIGNATURE[0];

/// A header that was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The length of the header in bytes.
    pub length: usize,
    /// The client, and the address that it connected to. `None` for the sender's own connections, such as health checks.
    pub addresses: Option<(SocketAddr, SocketAddr)>,
    /// Whether the sender says that it has ended the client's TLS.
    pub has_tls: bool,
}

/// Why some bytes do not begin with a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoHeader {
    /// The bytes are of another protocol.
    Absent,
    /// More bytes are needed to decide.
    Incomplete,
    /// The bytes begin like a header, but are malformed or too long.
    Invalid,
}

/// Reads a header of either version from the first bytes of a connection.
///
/// # Errors
/// [`NoHeader`].
pub fn parse(bytes: &[u8]) -> Result<Header, NoHeader> {
    if let Some(rest) = bytes.strip_prefix(&SIGNATURE[..]) {
        parse_v2(rest)
    } else if bytes.starts_with(LINE_START) {
        parse_v1(&bytes[..bytes.len().min(LINE_BYTES)])
    } else if SIGNATURE.starts_with(bytes) || LINE_START.starts_with(bytes) {
        Err(NoHeader::Incomplete)
    } else {
        Err(NoHeader::Absent)
    }
}

fn parse_v1(bytes: &[u8]) -> Result<Header, NoHeader> {
    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
        return Err(if bytes.len() < LINE_BYTES { NoHeader::Incomplete } else { NoHeader::Invalid });
    };
    let line = String::from_utf8_lossy(&bytes[..end]);
    let words: Vec<&str> = line.split(' ').collect();

    let addresses = match words[..] {
        [_, "UNKNOWN", ..] => None,
        [_, "TCP4" | "TCP6", from, to, from_port, to_port] => {
            Some((parse_address(from, from_port)?, parse_address(to, to_port)?))
        }
        _ => return Err(NoHeader::Invalid),
    };
    Ok(Header { length: end + 2, addresses, has_tls: false })
}

fn parse_address(ip: &str, port: &str) -> Result<SocketAddr, NoHeader> {
    match (ip.parse(), port.parse()) {
        (Ok(ip), Ok(port)) => Ok(SocketAddr::new(ip, port)),
        _ => Err(NoHeader::Invalid),
    }
}

/// `bytes`: what follows the signature.
fn parse_v2(bytes: &[u8]) -> Result<Header, NoHeader> {
    let [command, family, high, low, ref rest @ ..] = *bytes else { return Err(NoHeader::Incomplete) };
    let size = usize::from(u16::from_be_bytes([high, low]));
    let length = SIGNATURE.len() + 4 + size;
    if length > HEADER_BYTES {
        return Err(NoHeader::Invalid);
    }
    let body = rest.get(..size).ok_or(NoHeader::Incomplete)?;
    let header = match (command, family) {
        (VERSION_2_PROXY, TCP_OVER_IPV4) => parse_body::<4>(body, length),
        (VERSION_2_PROXY, TCP_OVER_IPV6) => parse_body::<16>(body, length),
        (VERSION_2_PROXY | VERSION_2_LOCAL, _) => Some(Header { length, addresses: None, has_tls: false }),
        _ => None,
    };
    header.ok_or(NoHeader::Invalid)
}

/// Two addresses of `N` bytes, two ports, then fields with a type and a length each.
fn parse_body<const N: usize>(body: &[u8], length: usize) -> Option<Header>
where
    IpAddr: From<[u8; N]>,
{
    let (from, rest) = body.split_first_chunk::<N>()?;
    let (to, rest) = rest.split_first_chunk::<N>()?;
    let (from_port, rest) = rest.split_first_chunk::<2>()?;
    let (to_port, mut fields) = rest.split_first_chunk::<2>()?;
    let mut has_tls = false;
    while let [kind, high, low, ref rest @ ..] = *fields {
        let (value, next) = rest.split_at_checked(usize::from(u16::from_be_bytes([high, low])))?;
        has_tls |= kind == TYPE_SSL && value.first().is_some_and(|flags| *flags & 1 == 1);
        fields = next;
    }
    let from = SocketAddr::new(IpAddr::from(*from), u16::from_be_bytes(*from_port));
    let to = SocketAddr::new(IpAddr::from(*to), u16::from_be_bytes(*to_port));
    Some(Header { length, addresses: Some((from, to)), has_tls })
}

/// The header of version 1 for a connection from `client` to `edge`, the address that the client connected to.
pub fn header_v1(client: SocketAddr, edge: SocketAddr) -> Vec<u8> {
    let from = client.ip().to_canonical();
    let to = edge.ip().to_canonical();
    let from_port = client.port();
    let to_port = edge.port();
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
    let from = client.ip().to_canonical();
    let to = edge.ip().to_canonical();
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
    fn parses_both_versions_however_they_are_cut() {
        for (from, to) in [("192.0.2.1:1", "192.0.2.2:2"), ("[2001:db8::1]:1", "[2001:db8::2]:2")] {
            let from = address(from);
            let to = address(to);
            for bytes in [header_v1(from, to), header(from, to)] {
                let expected = Header { length: bytes.len(), addresses: Some((from, to)), has_tls: false };
                assert_eq!(parse(&[&bytes[..], &b"GET /\r\n"[..]].concat()), Ok(expected));
                assert!((0..bytes.len()).all(|cut| parse(&bytes[..cut]) == Err(NoHeader::Incomplete)));
            }
        }
    }

    #[test]
    fn health_checks_name_no_client_and_other_bytes_are_no_header() {
        let mut local = header(address("192.0.2.1:1"), address("192.0.2.2:2"));
        local[12] = VERSION_2_LOCAL;
        for bytes in [&local[..], &b"PROXY UNKNOWN\r\n"[..]] {
            assert_eq!(parse(bytes), Ok(Header { length: bytes.len(), addresses: None, has_tls: false }));
        }
        assert_eq!(parse(b"PROPFIND / HTTP/1.1\r\n"), Err(NoHeader::Absent));
        local[14] = 0xff;
        let endless = format!("PROXY {}", "1".repeat(LINE_BYTES));
        for bytes in [&local[..], endless.as_bytes(), &b"PROXY TCP4 192.0.2.1 nowhere 1 2\r\n"[..]] {
            assert_eq!(parse(bytes), Err(NoHeader::Invalid));
        }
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
