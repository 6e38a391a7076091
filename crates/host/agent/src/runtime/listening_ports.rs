//! The ports on which an instance listens, from the tables of the kernel. This needs no connections to the app.

use holdfast_os::{Transport, listeners};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// Which address families others can use to connect to a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Reach {
    ipv6: bool,
    ipv4: bool,
    /// Whether connections wait to be accepted by the app.
    has_backlog: bool,
    /// An address of localhost at which the port is open.
    loopback: Option<IpAddr>,
}

/// The addresses of an instance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InstanceAddresses {
    pub(crate) ipv6: Ipv6Addr,
    /// None if the host had no IPv4 address for the instance.
    pub(crate) ipv4: Option<Ipv4Addr>,
}

/// Why others cannot connect to a port of an instance.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PortError {
    /// The port is open only for IPv4, and the instance has no IPv4 address.
    #[error(
        "the app listens on port {port} with IPv4 only, and this instance has only an IPv6 address: \
         let the app listen on [::], or deploy again"
    )]
    NoIpv4Address { port: u16 },
    /// The port is open only on localhost.
    #[error(
        "the app listens on port {port} only on localhost, so nothing else can connect: \
         let the app listen on 0.0.0.0 or [::]"
    )]
    OnlyLocalhost { port: u16 },
    /// The port is closed. `open_ports` lists the first few that are open instead.
    #[error("nothing listens on port {port}{}", open_ports_hint(.open_ports))]
    Closed { port: u16, open_ports: Vec<u16> },
}

/// Names the ports that an app does listen on, as the end of a message.
fn open_ports_hint(open_ports: &[u16]) -> String {
    let numbers: Vec<String> = open_ports.iter().map(u16::to_string).collect();
    match numbers.as_slice() {
        [] => String::new(),
        [one] => format!("; the app listens on port {one}"),
        many => format!("; the app listens on ports {}", many.join(", ")),
    }
}

/// The open ports in the network namespace of a process.
#[derive(Clone, Debug)]
pub(crate) struct Ports {
    own: InstanceAddresses,
    /// Ports that are open only on localhost have neither family in their [`Reach`].
    all: BTreeMap<u16, Reach>,
}

impl Ports {
    /// Reads the TCP ports.
    ///
    /// # Errors
    /// The process has ended.
    pub(crate) fn of_tcp(pid: i32, own: InstanceAddresses) -> io::Result<Self> {
        let mut ports = Self { own, all: BTreeMap::new() };
        for listener in listeners(Some(pid), Transport::Tcp)? {
            ports.add(listener.local, listener.has_backlog);
        }
        Ok(ports)
    }

    /// Reads the TCP and UDP ports.
    ///
    /// # Errors
    /// The process has ended.
    pub(crate) fn of_all(pid: i32, own: InstanceAddresses) -> io::Result<Self> {
        Self::of_tcp(pid, own)?.with_udp(pid)
    }

    /// Reads the UDP ports.
    ///
    /// # Errors
    /// The process has ended.
    pub(crate) fn of_udp(pid: i32, own: InstanceAddresses) -> io::Result<Self> {
        Self { own, all: BTreeMap::new() }.with_udp(pid)
    }

    fn with_udp(mut self, pid: i32) -> io::Result<Self> {
        for listener in listeners(Some(pid), Transport::Udp)? {
            self.add(listener.local, false);
        }
        Ok(self)
    }

    /// Reads the ports from rows of a guest's tables of sockets.
    pub(crate) fn of_rows(tcp: &[String], udp: &[String], own: InstanceAddresses) -> Self {
        let mut ports = Self { own, all: BTreeMap::new() };
        for (_, socket) in tcp.iter().filter_map(|row| holdfast_os::parse_socket_row(row)) {
            ports.add(socket.local, socket.has_backlog);
        }
        for (_, socket) in udp.iter().filter_map(|row| holdfast_os::parse_socket_row(row)) {
            ports.add(socket.local, false);
        }
        ports
    }

    fn add(&mut self, local: SocketAddr, has_backlog: bool) {
        let reach = self.all.entry(local.port()).or_default();
        match local.ip().to_canonical() {
            // `[::]` usually includes IPv4, but others use IPv6 anyway.
            IpAddr::V6(ip) if ip.is_unspecified() || ip == self.own.ipv6 => reach.ipv6 = true,
            IpAddr::V4(ip) if ip.is_unspecified() || Some(ip) == self.own.ipv4 => reach.ipv4 = true,
            ip if ip.is_loopback() => {
                reach.loopback = Some(ip);
                return;
            }
            _ => return,
        }
        reach.has_backlog |= has_backlog;
    }

    /// The address with which others can connect to this port.
    pub(crate) fn address_of(&self, port: u16) -> Result<SocketAddr, PortError> {
        match (self.all.get(&port), self.own.ipv4) {
            (Some(Reach { ipv6: true, .. }), _) => Ok((self.own.ipv6, port).into()),
            (Some(Reach { ipv4: true, .. }), Some(own)) => Ok((own, port).into()),
            (Some(Reach { ipv4: true, .. }), None) => Err(PortError::NoIpv4Address { port }),
            (Some(_), _) => Err(PortError::OnlyLocalhost { port }),
            (None, _) => Err(PortError::Closed { port, open_ports: self.open().take(5).collect() }),
        }
    }

    /// Whether connections to this port wait to be accepted by the app.
    pub(crate) fn has_backlog(&self, port: u16) -> bool {
        self.all.get(&port).is_some_and(|reach| reach.has_backlog)
    }

    /// The ports that others can connect to.
    pub(crate) fn open(&self) -> impl Iterator<Item = u16> {
        self.all.iter().filter(|(_, reach)| reach.ipv4 || reach.ipv6).map(|(port, _)| *port)
    }

    /// An address for each port, at which a program in the instance can connect to it.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for (port, reach) in &self.all {
            let on_loopback = reach.loopback.map(|ip| SocketAddr::new(ip, *port));
            addresses.extend(self.address_of(*port).ok().or(on_loopback));
        }
        addresses
    }

    /// The given ports that are open only for IPv4.
    pub(crate) fn by_ipv4_only(&self, ports: impl IntoIterator<Item = u16>) -> BTreeSet<u16> {
        ports
            .into_iter()
            .filter(|port| self.all.get(port).is_some_and(|reach| reach.ipv4 && !reach.ipv6))
            .collect()
    }

    /// Whether a translated port needs no translation any more: these TCP ports or the `udp` ports have it open for IPv6,
    /// and neither only for IPv4. A port that is closed, as during a reload, still needs it.
    pub(crate) fn has_gained_ipv6(&self, udp: &Self, port: u16) -> bool {
        let both = [self, udp].map(|ports| ports.all.get(&port).copied().unwrap_or_default());
        both.iter().any(|reach| reach.ipv6) && both.iter().all(|reach| reach.ipv6 || !reach.ipv4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;
    use std::net::{TcpListener, UdpSocket};

    fn own() -> InstanceAddresses {
        InstanceAddresses { ipv6: Ipv6Addr::LOCALHOST, ipv4: Some(Ipv4Addr::new(127, 0, 0, 9)) }
    }

    fn pid() -> i32 {
        std::process::id().cast_signed()
    }

    #[test]
    fn ports_have_the_address_that_clients_connect_to() {
        let listen = |at: &str| {
            let listener = TcpListener::bind(at).expect("a free port");
            let port = listener.local_addr().expect("bound").port();
            (listener, port)
        };
        let (_both, both) = listen("[::]:0");
        let (_old, old) = listen("0.0.0.0:0");
        let (_inner, inner) = listen("127.0.0.1:0");
        let datagrams = UdpSocket::bind("[::]:0").expect("a free port");
        let question = datagrams.local_addr().expect("bound").port();
        let ports = Ports::of_tcp(pid(), own()).expect("this process lives");
        assert_eq!(ports.address_of(both), Ok((Ipv6Addr::LOCALHOST, both).into()));
        assert_eq!(ports.address_of(old), Ok((Ipv4Addr::new(127, 0, 0, 9), old).into()));
        assert!(ports.address_of(inner).expect_err("localhost").to_string().contains("0.0.0.0"));
        assert!(ports.address_of(1).expect_err("closed").to_string().contains("port 1;"));
        assert_eq!(ports.by_ipv4_only([both, old, inner, 1]), [old].into());
        let bare = Ports { own: InstanceAddresses { ipv4: None, ..own() }, ..ports };
        assert_wording!("instance without IPv4", bare.address_of(old).expect_err("no IPv4"));
        let ports = Ports::of_all(pid(), own()).expect("this process lives");
        assert!(ports.address_of(question).is_ok() && ports.address_of(both).is_ok());
    }

    #[test]
    fn an_app_that_does_not_accept_connections_is_noticed() {
        let listener = TcpListener::bind("[::1]:0").expect("a free port");
        let at = listener.local_addr().expect("bound");
        assert!(!Ports::of_tcp(pid(), own()).expect("it lives").has_backlog(at.port()));
        let _waits = std::net::TcpStream::connect(at).expect("the kernel takes it");
        assert!(Ports::of_tcp(pid(), own()).expect("it lives").has_backlog(at.port()));
    }

    #[test]
    fn late_ipv6_socket_ends_the_translation() {
        let open = |addresses: &[&str]| {
            let mut ports = Ports { own: own(), all: BTreeMap::new() };
            for address in addresses {
                ports.add(address.parse().expect("an address"), false);
            }
            ports
        };
        let closed = open(&[]);
        let ipv4 = open(&["0.0.0.0:5432"]);
        let both = open(&["0.0.0.0:5432", "[::]:5432"]);
        assert!(both.has_gained_ipv6(&closed, 5432));
        assert!(!ipv4.has_gained_ipv6(&closed, 5432));
        assert!(!closed.has_gained_ipv6(&closed, 5432), "the app may be reloading");
        assert!(!both.has_gained_ipv6(&ipv4, 5432), "UDP still needs it");
    }
}
