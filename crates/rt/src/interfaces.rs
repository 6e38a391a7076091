//! The addresses and interfaces of this machine.

use holdfast_types::{InstanceId, hex, limits};
use ring::digest::{SHA256, digest};
use std::{
    collections::BTreeSet,
    ffi::CStr,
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
    let source = |to: IpAddr| {
        let any =
            if to.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((to, 9)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let is_link_local = |address: &IpAddr| matches!(address, IpAddr::V6(six) if six.is_unicast_link_local());
    DEFAULT_ROUTE_PROBES.into_iter().filter_map(source).filter(|address| !is_link_local(address)).collect()
}

/// The addresses of all interfaces in the network namespace of this thread, at most [`limits::HOST_ADDRESSES`].
/// Loopback and link-local addresses are left out, and so are Holdfast's interfaces. Empty if they cannot be listed.
pub fn host_addresses() -> BTreeSet<IpAddr> {
    let mut first = std::ptr::null_mut();
    // SAFETY: the call writes one pointer.
    if unsafe { libc::getifaddrs(&raw mut first) } != 0 {
        return BTreeSet::new();
    }
    let mut all = BTreeSet::new();
    let mut next = first;
    // SAFETY: the list is valid until it is freed. Each entry has a name, and no address or one of the family that it
    // names.
    unsafe {
        while let Some(entry) = next.as_ref() {
            next = entry.ifa_next;
            let address = entry.ifa_addr;
            if address.is_null() || CStr::from_ptr(entry.ifa_name).to_bytes().starts_with(b"hf") {
                continue;
            }
            match i32::from((*address).sa_family) {
                libc::AF_INET => {
                    let four = address.cast::<libc::sockaddr_in>().read_unaligned();
                    all.insert(IpAddr::from(four.sin_addr.s_addr.to_ne_bytes()));
                }
                libc::AF_INET6 => {
                    let six = address.cast::<libc::sockaddr_in6>().read_unaligned();
                    all.insert(IpAddr::from(six.sin6_addr.s6_addr));
                }
                _ => {}
            }
        }
        libc::freeifaddrs(first);
    }
    all.into_iter().filter(holdfast_types::network::is_routable).take(limits::HOST_ADDRESSES).collect()
}
