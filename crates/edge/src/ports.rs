//! Ports and host names that no route may use, and ports that other programs on this machine listen on.
//!
//! A port that Holdfast itself uses is never opened for a route: a server that restarts would find it taken, and its
//! clients would send their tokens to an app. The edge knows some of these ports itself, and servers send the others,
//! and their host names.

use holdfast_types::{HostName, limits};
use parking_lot::Mutex;
use socket2::{Socket, Type};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufRead, BufReader, Read},
};
use tokio::sync::watch;

/// The kernel's lists of TCP sockets.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// The state of a listening socket (`TCP_LISTEN`).
const LISTENING: u8 = 10;
/// `SOCK_DIAG_BY_FAMILY` of sock_diag(7).
const BY_FAMILY: u16 = 20;
/// The sizes of `nlmsghdr` and of `inet_diag_req_v2`.
const HEADER: usize = 16;
const QUERY: usize = 56;

/// What Holdfast itself uses, and no route gets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// TCP ports.
    pub ports: BTreeSet<u16>,
    /// Host names of servers.
    pub names: BTreeSet<HostName>,
}

/// The reserved and open ports.
#[derive(Debug)]
pub struct Ports {
    /// Ports of Holdfast that the edge knows itself.
    pub own: BTreeSet<u16>,
    /// What servers have reserved.
    pub by_servers: watch::Sender<Reserved>,
    /// Ports that are open for routes.
    open: Mutex<BTreeSet<u16>>,
}

/// An open port of a route. Dropping it notes that the port is closed.
pub struct Open<'a>(&'a Ports, u16);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.open.lock().remove(&self.1);
    }
}

impl Ports {
    /// `own`: ports that the edge knows itself. `by_servers`: what servers have reserved before.
    pub fn new(own: BTreeSet<u16>, by_servers: Reserved) -> Self {
        Self { own, by_servers: watch::Sender::new(by_servers), open: Mutex::default() }
    }

    /// All that no route may use.
    pub fn reserved(&self) -> Reserved {
        let mut reserved = self.by_servers.borrow().clone();
        reserved.ports.extend(&self.own);
        reserved
    }

    /// Updates what servers reserve. `None` changes nothing: it comes from older servers, and from those that have just
    /// started and do not know all ports yet.
    pub fn reserve(&self, ports: Option<BTreeSet<u16>>, names: Option<BTreeSet<HostName>>) {
        self.by_servers.send_if_modified(|known| {
            let ports = ports.unwrap_or_else(|| known.ports.clone());
            let names = names.unwrap_or_else(|| known.names.clone());
            std::mem::replace(known, Reserved { ports, names }) != *known
        });
    }

    /// Notes that a port is open.
    pub fn opened(&self, port: u16) -> Open<'_> {
        self.open.lock().insert(port);
        Open(self, port)
    }

    /// The ports that other programs listen on.
    pub fn others(&self) -> BTreeSet<u16> {
        // Read before and after, because a listener may close in between.
        let before = self.open.lock().clone();
        let listening = listening();
        let after = self.open.lock();
        let is_ours = |port: &u16| [&before, &*after, &self.own].iter().any(|ours| ours.contains(port));
        listening.into_iter().filter(|port| !is_ours(port)).take(limits::LISTENING_PORTS).collect()
    }
}

/// The ports that any program on this machine listens on.
fn listening() -> BTreeSet<u16> {
    from_netlink().unwrap_or_else(|_| from_proc())
}

/// Asks the kernel for listening sockets only, as `ss -lt` does; see sock_diag(7).
fn from_netlink() -> io::Result<BTreeSet<u16>> {
    let kind = Type::DGRAM.nonblocking();
    let mut socket = Socket::new(libc::AF_NETLINK.into(), kind, Some(libc::NETLINK_SOCK_DIAG.into()))?;
    // The kernel's datagrams are no longer than this.
    let (mut ports, mut buffer) = (BTreeSet::new(), vec![0; 32 << 10]);
    for family in [libc::AF_INET, libc::AF_INET6] {
        let mut query = [0; HEADER + QUERY];
        query[..4].copy_from_slice(&((HEADER + QUERY) as u32).to_ne_bytes());
        query[4..6].copy_from_slice(&BY_FAMILY.to_ne_bytes());
        query[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
        query[HEADER..HEADER + 2].copy_from_slice(&[family as u8, libc::IPPROTO_TCP as u8]);
        query[HEADER + 4..HEADER + 8].copy_from_slice(&(1u32 << LISTENING).to_ne_bytes());
        socket.send(&query)?;
        loop {
            let length = socket.read(&mut buffer)?;
            if add_ports(&buffer[..length], &mut ports)? {
                break;
            }
        }
    }
    Ok(ports)
}

/// Adds the ports in one datagram of the answer. Returns whether it was the last one.
fn add_ports(mut datagram: &[u8], ports: &mut BTreeSet<u16>) -> io::Result<bool> {
    while let Some((header, body)) = datagram.split_first_chunk::<HEADER>() {
        let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        match (u16::from_ne_bytes([header[4], header[5]]), body) {
            (BY_FAMILY, [_, _, _, _, high, low, ..]) => ports.insert(u16::from_be_bytes([*high, *low])),
            (kind, [0, 0, 0, 0, ..]) if i32::from(kind) == libc::NLMSG_DONE => return Ok(true),
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        datagram = datagram.get(length.max(HEADER).next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

/// For kernels without `tcp_diag`. Listeners come first, but to find the next socket the kernel walks its whole table of
/// connections, which takes milliseconds.
fn from_proc() -> BTreeSet<u16> {
    let tables = TABLES.iter().filter_map(|table| File::open(table).ok());
    let lines =
        tables.flat_map(|table| BufReader::new(table).lines().skip(1).map_while(|line| port(&line.ok()?)));
    lines.collect()
}

/// The port of a line, if the socket is listening.
fn port(line: &str) -> Option<u16> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (local, state) = (fields.next()?, fields.nth(1)?);
    let (_, port) = local.rsplit_once(':')?;
    (u8::from_str_radix(state, 16) == Ok(LISTENING)).then(|| u16::from_str_radix(port, 16).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn netlink_and_proc_both_list_a_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("bound").port();
        assert!(from_netlink().expect("tcp_diag").contains(&port));
        assert!(from_proc().contains(&port));
    }

    #[test]
    fn only_listeners_of_other_programs_are_listed() {
        let ports = Ports::new([7070].into(), Reserved::default());
        for any in ["127.0.0.1:0", "[::1]:0"] {
            // A machine need not have both families.
            let Ok(listener) = TcpListener::bind(any) else { continue };
            let address = listener.local_addr().expect("bound");
            let client = TcpStream::connect(address).expect("connected");
            assert!(ports.others().contains(&address.port()));
            assert!(!ports.others().contains(&client.local_addr().expect("connected").port()));
            let open = ports.opened(address.port());
            assert!(!ports.others().contains(&address.port()));
            drop(open);
            assert!(ports.others().contains(&address.port()));
            drop(listener);
            assert!(!ports.others().contains(&address.port()));
        }
    }
}
