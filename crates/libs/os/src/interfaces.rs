//! The addresses and interfaces of this machine.

#[cfg(target_os = "linux")]
use crate::address_list::routable_addresses;
use holdfast_types::{InstanceId, hex, limits};
use ring::digest::{SHA256, digest};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
};

/// One address of each family that only a default route leads to. Both are reserved for documentation.
const DEFAULT_ROUTE_PROBES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 113)), IpAddr::V6(Ipv6Addr::new(0x3fff, 0xfff, 0, 0, 0, 0, 0, 1))];

/// The name of the host's end of an instance's interface. Names of interfaces have at most 15 bytes.
pub fn instance_interface(id: InstanceId) -> String {
    let hash = digest(&SHA256, &id.as_u128().to_be_bytes());
    format!("hf{}", hex::encode(&hash.as_ref()[..6]))
}

/// The source addresses of this machine's default routes, IPv4 first. No packet is sent.
pub fn own_addresses() -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for probe in DEFAULT_ROUTE_PROBES {
        let Some(address) = source_address(probe) else { continue };
        let is_link_local = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        if !is_link_local {
            addresses.push(address);
        }
    }
    addresses
}

/// The address from which the kernel would send to `destination`.
fn source_address(destination: IpAddr) -> Option<IpAddr> {
    let wildcard = if destination.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((wildcard, 0)).ok()?;
    socket.connect((destination, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The addresses of all interfaces in the network namespace of this thread, at most [`limits::HOST_ADDRESSES`].
/// Loopback and link-local addresses are left out, and so are Holdfast's interfaces. Empty if they cannot be listed.
pub fn host_addresses() -> BTreeSet<IpAddr> {
    let all = routable_addresses().unwrap_or_default();
    all.into_iter().take(limits::HOST_ADDRESSES).collect()
}

/// Only roles ask for the addresses, and roles run only on Linux.
#[cfg(not(target_os = "linux"))]
fn routable_addresses() -> std::io::Result<BTreeSet<IpAddr>> {
    Err(std::io::ErrorKind::Unsupported.into())
}
