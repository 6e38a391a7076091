//! Makes interfaces, addresses and routes as `ip` does, without the cost of starting it. See rtnetlink(7).
//!
//! All functions block, and act in the network namespace of their thread.

use holdfast_guest::shared::netlink::{attribute, request};
use ipnet::IpNet;
use rustix::net::{AddressFamily, SocketFlags, SocketType, netdevice::name_to_index, socket_with};
use std::{fs::File, io, net::IpAddr, os::fd::AsRawFd};

/// From the kernel's `veth.h` and `if_link.h`.
const VETH_INFO_PEER: u16 = 1;
const INET6_ADDR_GEN_MODE: u16 = 8;
const ADDR_GEN_MODE_NONE: u8 = 1;

const CREATE_OR_REPLACE: i32 = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;

/// An interface, by its index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link(u32);

/// Where a route leads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NextHop {
    Direct(Link),
    Gateway(Link, IpAddr),
    Unreachable { metric: u32 },
}

impl Link {
    pub(crate) fn named(name: &str) -> io::Result<Self> {
        let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        Ok(Self(name_to_index(socket, name)?))
    }

    /// Creates a veth pair, and returns the end that is here. The other end is `peer` in `namespace`.
    pub(crate) fn add_veth(name: &str, group: u32, peer: &str, namespace: &File) -> io::Result<Self> {
        let peer = [new_link(peer), attribute(libc::IFLA_NET_NS_FD, &namespace.as_raw_fd().to_ne_bytes())];
        let info = [
            attribute(libc::IFLA_INFO_KIND, b"veth"),
            attribute(libc::IFLA_INFO_DATA, &attribute(VETH_INFO_PEER, &peer.concat())),
        ];
        let link = [
            new_link(name),
            attribute(libc::IFLA_GROUP, &group.to_ne_bytes()),
            attribute(libc::IFLA_LINKINFO, &info.concat()),
        ];
        send("create the interface", libc::RTM_NEWLINK, libc::NLM_F_CREATE | libc::NLM_F_EXCL, &link)?;
        Self::named(name)
    }

    /// Keeps the kernel from giving the interface a link-local address.
    pub(crate) fn generate_no_address(self) -> io::Result<()> {
        let ipv6 = attribute(libc::AF_INET6 as u16, &attribute(INET6_ADDR_GEN_MODE, &[ADDR_GEN_MODE_NONE]));
        send("configure IPv6", libc::RTM_NEWLINK, 0, &[self.header(0), attribute(libc::IFLA_AF_SPEC, &ipv6)])
    }

    pub(crate) fn set_up(self) -> io::Result<()> {
        send("bring the interface up", libc::RTM_NEWLINK, 0, &[self.header(libc::IFF_UP.cast_unsigned())])
    }

    /// Adds an address without duplicate detection.
    pub(crate) fn add_address(self, address: IpNet) -> io::Result<()> {
        let (family, bytes) = encode(address.addr());
        let flags = if address.addr().is_ipv6() { libc::IFA_F_NODAD as u8 } else { 0 };
        // This is an `ifaddrmsg`.
        let header = [[family, address.prefix_len(), flags, libc::RT_SCOPE_UNIVERSE], self.0.to_ne_bytes()];
        let parts =
            [header.concat(), attribute(libc::IFA_LOCAL, &bytes), attribute(libc::IFA_ADDRESS, &bytes)];
        send(&format!("add the address {address}"), libc::RTM_NEWADDR, CREATE_OR_REPLACE, &parts)
    }

    /// An `ifinfomsg` that sets these flags and leaves the others alone.
    fn header(self, flags: u32) -> Vec<u8> {
        [0, self.0, flags, flags].map(u32::to_ne_bytes).concat()
    }

    /// The attribute of a route that leads out of this interface.
    fn as_route_output(self) -> Vec<u8> {
        attribute(libc::RTA_OIF, &self.0.to_ne_bytes())
    }
}

/// The header and the name of an interface that has no index yet.
fn new_link(name: &str) -> Vec<u8> {
    [Link(0).header(0), attribute(libc::IFLA_IFNAME, format!("{name}\0").as_bytes())].concat()
}

/// Adds a route to the main table, or replaces it.
pub(crate) fn replace_route(to: IpNet, next: NextHop) -> io::Result<()> {
    let (scope, kind, attributes) = match next {
        NextHop::Direct(link) => (libc::RT_SCOPE_LINK, libc::RTN_UNICAST, link.as_route_output()),
        NextHop::Gateway(link, gateway) => {
            let (_, gateway_bytes) = encode(gateway);
            let attributes = [link.as_route_output(), attribute(libc::RTA_GATEWAY, &gateway_bytes)];
            (libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST, attributes.concat())
        }
        NextHop::Unreachable { metric } => (
            libc::RT_SCOPE_UNIVERSE,
            libc::RTN_UNREACHABLE,
            attribute(libc::RTA_PRIORITY, &metric.to_ne_bytes()),
        ),
    };
    let (family, bytes) = encode(to.addr());
    // This is an `rtmsg`.
    let header =
        [[family, to.prefix_len(), 0, 0], [libc::RT_TABLE_MAIN, libc::RTPROT_BOOT, scope, kind], [0; 4]];
    let parts = [header.concat(), attribute(libc::RTA_DST, &bytes), attributes];
    send(&format!("add the route to {to}"), libc::RTM_NEWROUTE, CREATE_OR_REPLACE, &parts)
}

/// The family and the bytes of an address.
fn encode(address: IpAddr) -> (u8, Vec<u8>) {
    match address {
        IpAddr::V4(address) => (libc::AF_INET as u8, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6 as u8, address.octets().to_vec()),
    }
}

fn send(action: &str, kind: u16, flags: i32, parts: &[Vec<u8>]) -> io::Result<()> {
    let sent = request(None, kind, flags, &parts.concat(), |_| {});
    sent.map_err(|error| io::Error::new(error.kind(), format!("cannot {action}: {error}")))
}
