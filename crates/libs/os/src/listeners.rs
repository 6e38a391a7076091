//! The listening sockets of a network namespace.
//!
//! They come from sock_diag(7), as for `ss -l`. The tables in `/proc` are only for kernels without it: to read one, the
//! kernel walks all connections of the host, however few the namespace has.

use rustix::{
    net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, OwnedFd},
};

/// `SOCK_DIAG_BY_FAMILY`, and the sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
const BY_FAMILY: u16 = 20;
const HEADER: usize = 16;
const QUERY: usize = 56;
const ANSWER: usize = 72;
/// The kernel's datagrams are no longer than this.
const DATAGRAM_BYTES: usize = 32 << 10;

/// A TCP socket that listens, or a UDP socket that is not connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The address that it is bound to.
    pub local: SocketAddr,
    /// Whether connections or datagrams wait for its program.
    pub has_backlog: bool,
}

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Tcp,
    Udp,
}

impl Transport {
    /// The protocol's table, its number, and the state of its listeners (`TCP_LISTEN` and `TCP_CLOSE` in `tcp_states.h`).
    const fn constants(self) -> (&'static str, i32, u8) {
        match self {
            Self::Tcp => ("tcp", libc::IPPROTO_TCP, 10),
            Self::Udp => ("udp", libc::IPPROTO_UDP, 7),
        }
    }
}

/// The listeners in the network namespace of a process or, without one, of this thread.
///
/// # Errors
/// The process has ended.
pub fn listeners(pid: Option<i32>, transport: Transport) -> io::Result<Vec<Listener>> {
    let socket = match pid {
        Some(pid) => in_network_of(&File::open(format!("/proc/{pid}/ns/net"))?, open_diagnostics_socket),
        None => open_diagnostics_socket(),
    };
    if let Ok(socket) = socket
        && let Ok(listeners) = from_netlink(&socket, transport)
    {
        return Ok(listeners);
    }
    from_proc(pid, transport)
}

fn open_diagnostics_socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?)
}

/// Creates a socket in another network namespace, where it stays. This takes microseconds.
///
/// # Errors
/// The namespace cannot be entered, or `create` fails.
pub fn in_network_of(namespace: &File, create: impl FnOnce() -> io::Result<OwnedFd>) -> io::Result<OwnedFd> {
    let home = File::open("/proc/thread-self/ns/net")?;
    // Entering its own namespace first stops a process that could leave it but not return.
    enter_network(&home)?;

    enter_network(namespace)?;
    let socket = create();
    if let Err(error) = enter_network(&home) {
        // Other tasks of this thread would open their sockets in a tenant's network.
        tracing::error!(%error, "cannot return to the host's network namespace");
        std::process::abort();
    }
    socket
}

fn enter_network(namespace: &File) -> rustix::io::Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
}

fn from_netlink(socket: &OwnedFd, transport: Transport) -> io::Result<Vec<Listener>> {
    let (_, protocol, state) = transport.constants();
    let mut listeners = Vec::new();
    let mut buffer = vec![0; DATAGRAM_BYTES];
    for family in [libc::AF_INET, libc::AF_INET6] {
        let mut query = [0; HEADER + QUERY];
        query[..4].copy_from_slice(&((HEADER + QUERY) as u32).to_ne_bytes());
        query[4..6].copy_from_slice(&BY_FAMILY.to_ne_bytes());
        query[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
        query[HEADER..HEADER + 2].copy_from_slice(&[family as u8, protocol as u8]);
        query[HEADER + 4..HEADER + 8].copy_from_slice(&(1u32 << state).to_ne_bytes());
        rustix::net::send(socket, &query, SendFlags::empty())?;

        loop {
            let (length, _) = rustix::net::recv(socket, &mut buffer[..], RecvFlags::empty())?;
            if add_answers(&buffer[..length], &mut listeners)? {
                break;
            }
        }
    }
    Ok(listeners)
}

/// Adds the sockets in one datagram of the answer. Returns whether it was the last one.
fn add_answers(mut datagram: &[u8], found: &mut Vec<Listener>) -> io::Result<bool> {
    while let Some((header, body)) = datagram.split_first_chunk::<HEADER>() {
        let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        match (u16::from_ne_bytes([header[4], header[5]]), body.first_chunk::<ANSWER>()) {
            (BY_FAMILY, Some(answer)) => {
                let ip = &answer[8..if i32::from(answer[0]) == libc::AF_INET { 12 } else { 24 }];
                let port = u16::from_be_bytes([answer[4], answer[5]]);
                let has_backlog = answer[56..60] != [0; 4];
                found.extend(address(ip).map(|ip| Listener { local: (ip, port).into(), has_backlog }));
            }
            (kind, _) if i32::from(kind) == libc::NLMSG_DONE && body.starts_with(&[0; 4]) => return Ok(true),
            _ => return Err(io::ErrorKind::Unsupported.into()),
        }
        datagram = datagram.get(length.max(HEADER).next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

pub(crate) fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

fn from_proc(pid: Option<i32>, transport: Transport) -> io::Result<Vec<Listener>> {
    let (table, _, listening) = transport.constants();
    let process = pid.map_or("thread-self".to_owned(), |pid| pid.to_string());
    let path = format!("/proc/{process}/net/{table}");
    let mut files = vec![File::open(&path)?];
    // A kernel may have no IPv6.
    if let Ok(ipv6_file) = File::open(format!("{path}6")) {
        files.push(ipv6_file);
    }

    let mut listeners = Vec::new();
    for file in files {
        for line in BufReader::new(file).lines().skip(1) {
            match parse_socket_row(&line?) {
                Some((state, listener)) if state == listening => listeners.push(listener),
                // Listeners come first, and there may be thousands of connections.
                _ if transport == Transport::Tcp => break,
                _ => {}
            }
        }
    }
    Ok(listeners)
}

/// Parses `0: 00000000:1F90 00000000:0000 0A 00000000:00000002 …`: number, local and remote address, state, and the
/// lengths of both queues. Addresses are groups of four bytes, each in the byte order of this machine.
pub fn parse_socket_row(line: &str) -> Option<(u8, Listener)> {
    let mut words = line.split_ascii_whitespace().skip(1);
    let (ip_hex, port_hex) = words.next()?.split_once(':')?;
    let _remote_address = words.next()?;
    let state = u8::from_str_radix(words.next()?, 16).ok()?;
    let (_, receive_queue) = words.next()?.split_once(':')?;
    let has_backlog = receive_queue.bytes().any(|digit| digit != b'0');

    let mut ip_bytes = Vec::new();
    for start in (0..ip_hex.len()).step_by(8) {
        let group = u32::from_str_radix(ip_hex.get(start..start + 8)?, 16).ok()?;
        ip_bytes.extend(group.to_ne_bytes());
    }
    let local = SocketAddr::new(address(&ip_bytes)?, u16::from_str_radix(port_hex, 16).ok()?);
    Some((state, Listener { local, has_backlog }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream, UdpSocket};

    #[test]
    fn netlink_and_proc_list_the_same_listeners() {
        let socket = rustix::net::socket(AddressFamily::NETLINK, SocketType::DGRAM, Some(netlink::SOCK_DIAG));
        let socket = socket.expect("netlink");
        for any in ["127.0.0.1:0", "[::1]:0"] {
            let listener = TcpListener::bind(any).expect("a port");
            let local = listener.local_addr().expect("bound");
            let assert_listed = |has_backlog| {
                for found in [from_netlink(&socket, Transport::Tcp), from_proc(None, Transport::Tcp)] {
                    assert!(found.expect("listed").contains(&Listener { local, has_backlog }), "{local}");
                }
            };
            assert_listed(false);
            let _waiting = TcpStream::connect(local).expect("the kernel accepts it");
            assert_listed(true);
            let udp = UdpSocket::bind(any).expect("a port");
            let own = Listener { local: udp.local_addr().expect("bound"), has_backlog: false };
            for found in [listeners(None, Transport::Udp), from_proc(None, Transport::Udp)] {
                assert!(found.expect("listed").contains(&own));
            }
        }
    }
}
