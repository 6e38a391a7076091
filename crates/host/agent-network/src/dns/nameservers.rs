//! Queries the nameservers of the host.

use super::RESOLVER_UPSTREAM_TIMEOUT;
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketType, netdevice::name_to_index};
use simple_dns::RCODE;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

/// Host nameservers that are queried, as in the C library; also the attempts if there is only one.
const RESOLVER_UPSTREAMS: usize = 3;

/// Parses the nameservers of a `resolv.conf`. The default is the host itself, as in the C library.
pub(super) fn nameservers(text: &str) -> Vec<SocketAddr> {
    let lines = text.lines().filter_map(|line| line.trim().strip_prefix("nameserver"));
    let mut servers: Vec<SocketAddr> =
        lines.filter_map(|rest| address(rest.split_whitespace().next()?)).collect();
    if servers.is_empty() {
        servers.push((Ipv4Addr::LOCALHOST, 53).into());
    }
    servers.truncate(RESOLVER_UPSTREAMS);
    servers
}

/// Parses an address. A link-local one may have an interface: `fe80::1%eth0`.
fn address(text: &str) -> Option<SocketAddr> {
    let Some((ip, scope)) = text.split_once('%') else {
        return Some((text.parse::<IpAddr>().ok()?, 53).into());
    };
    let index = scope.parse().ok().or_else(|| {
        let socket = rustix::net::socket(AddressFamily::INET6, SocketType::DGRAM, None).ok()?;
        name_to_index(socket, scope).ok()
    })?;
    Some(SocketAddrV6::new(ip.parse().ok()?, 53, 0, index).into())
}

/// How long a later nameserver stays preferred before the first one is tried again.
const PREFERRED: Duration = Duration::from_secs(30);

/// The nameserver to ask first, because those before it did not answer.
#[derive(Debug, Default)]
pub(super) struct Preferred(Mutex<Option<Fallback>>);

#[derive(Debug)]
struct Fallback {
    servers: Vec<SocketAddr>,
    index: usize,
    since: Instant,
}

impl Fallback {
    fn is_valid_for(&self, servers: &[SocketAddr]) -> bool {
        self.servers == servers && self.since.elapsed() < PREFERRED
    }
}

impl Preferred {
    fn set(&self, servers: &[SocketAddr], index: usize) {
        let mut fallback = self.0.lock();
        if index == 0 {
            *fallback = None;
            return;
        }

        // Further answers of the same server do not extend its preference.
        let since = match &*fallback {
            Some(old) if old.index == index && old.is_valid_for(servers) => old.since,
            _ => Instant::now(),
        };
        *fallback = Some(Fallback { servers: servers.to_vec(), index, since });
    }

    fn get(&self, servers: &[SocketAddr]) -> usize {
        match &*self.0.lock() {
            Some(fallback) if fallback.is_valid_for(servers) => fallback.index,
            _ => 0,
        }
    }
}

/// Sends a query to one nameserver after the other, until one answers. If all refuse it, returns the first refusal.
pub(super) async fn forward(
    servers: &[SocketAddr],
    preferred: &Preferred,
    question: &[u8],
    protocol: Protocol,
) -> Result<Vec<u8>, NoAnswer> {
    let limit = Duration::from(RESOLVER_UPSTREAM_TIMEOUT);
    let first = preferred.get(servers);
    let mut refusals = Vec::new();

    // Start with the preferred server. If there are few servers, try them more than once, because packets get lost.
    let attempts = servers.len().max(RESOLVER_UPSTREAMS);
    for attempt in first..first + attempts {
        let have_all_refused = refusals.len() >= servers.len();
        if have_all_refused {
            break;
        }

        let index = attempt % servers.len();
        let server = servers[index];
        let Some(mut answer) = ask(server, question, protocol).await else { continue };

        // Another nameserver may know the name.
        if matches!(response_code(&answer), RCODE::ServerFailure | RCODE::Refused) {
            refusals.push(answer);
            continue;
        }

        // Some clients do not repeat a truncated query over TCP, so the resolver does it for them.
        let flags = answer[2];
        let is_truncated = protocol == Protocol::Udp && flags & TRUNCATED != 0;
        if is_truncated && let Ok(Ok(complete)) = timeout(limit, by_tcp(server, question)).await {
            answer = complete;
        }

        preferred.set(servers, index);
        return Ok(answer);
    }

    refusals.into_iter().next().ok_or(NoAnswer)
}

/// Sends a query to one nameserver. Returns `None` after an error or a timeout.
async fn ask(server: SocketAddr, question: &[u8], protocol: Protocol) -> Option<Vec<u8>> {
    let limit = Duration::from(RESOLVER_UPSTREAM_TIMEOUT);
    let result = match protocol {
        Protocol::Udp => timeout(limit, by_udp(server, question)).await,
        Protocol::Tcp => {
            if let Ok(Ok(answer)) = timeout(limit / 2, by_tcp(server, question)).await {
                return Some(answer);
            }
            // Some home routers support only UDP.
            timeout(limit / 2, by_udp(server, question)).await
        }
    };
    result.ok()?.ok()
}

/// The transport protocol of a query, also used to forward it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Udp,
    Tcp,
}

/// No nameserver answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoAnswer;

// The header of a message (RFC 1035, 4.1.1).
const HEADER: usize = 12;
const TRUNCATED: u8 = 0x02;
const RESPONSE: u8 = 0x80;

/// The response code of an answer from [`forward`].
pub(super) fn response_code(answer: &[u8]) -> RCODE {
    u16::from(answer[3] & 0x0f).into()
}

fn answers(question: &[u8], answer: &[u8]) -> bool {
    answer.len() >= HEADER && answer[..2] == question[..2] && answer[2] & RESPONSE != 0
}

async fn by_udp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    // A new port for each query, connected to the server, protects against forged answers.
    let any = if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut answer = vec![0; usize::from(u16::MAX)];
    loop {
        let length = socket.recv(&mut answer).await?;
        if answers(question, &answer[..length]) {
            answer.truncate(length);
            return Ok(answer);
        }
    }
}

async fn by_tcp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    write(&mut stream, question).await?;
    let answer = read(&mut stream).await?;
    if answers(question, &answer) { Ok(answer) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Writes a message to TCP, after its length.
pub(super) async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidData)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// Reads a message from TCP.
pub(super) async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_nameserver_is_tried_again() {
        let servers = |last: u8| [1, last].map(|host| SocketAddr::from(([192, 0, 2, host], 53)));
        let preferred = Preferred::default();
        preferred.set(&servers(2), 1);
        assert_eq!(preferred.get(&servers(2)), 1);
        assert_eq!(preferred.get(&servers(3)), 0, "resolv.conf has changed");
        let since = || preferred.0.lock().as_ref().expect("a fallback").since;
        let first = since();
        preferred.set(&servers(2), 1);
        assert_eq!(since(), first, "more answers do not extend it");
        let expired = first.checked_sub(PREFERRED).expect("a time");
        preferred.0.lock().as_mut().expect("a fallback").since = expired;
        assert_eq!(preferred.get(&servers(2)), 0);
        preferred.set(&servers(2), 1);
        assert_eq!(preferred.get(&servers(2)), 1, "the first one failed again");
    }

    #[test]
    fn parses_nameservers_like_libc() {
        let text = "# by hand\nsearch example.org\nnameserver 192.0.2.1\nnameserver\t2001:db8::1 \nnameserver fe80::1%7\noptions edns0\n";
        let found: Vec<String> = nameservers(text).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["192.0.2.1:53", "[2001:db8::1]:53", "[fe80::1%7]:53"]);
        assert_eq!(nameservers("search example.org"), ["127.0.0.1:53".parse().expect("an address")]);
    }
}
