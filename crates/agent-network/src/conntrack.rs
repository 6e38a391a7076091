//! Connections to instances that a service address no longer leads to.
//!
//! The kernel chooses an instance once for each connection. UDP has no end, so a client that keeps its socket would send
//! to a stopped instance for ever.

use holdfast_guest::shared::netlink::{attribute, find, request};
use rustix::net::netlink::NETFILTER;
use std::{collections::BTreeSet, io, net::IpAddr};

/// From the kernel's `nfnetlink_conntrack.h`: requests, then paths of attributes.
const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
const STATUS: u16 = 3;
const STATUS_MASK: u16 = 26;
const PROTOCOL: [u16; 3] = [1, 2, 1];
const REPLY_SOURCE_IPV4: [u16; 3] = [2, 1, 1];
const REPLY_SOURCE_IPV6: [u16; 3] = [2, 1, 3];
const TCP_STATE: [u16; 3] = [4, 1, 1];
/// The status of a connection whose destination is translated.
const DNAT: [u8; 4] = (1u32 << 5).to_be_bytes();
/// The TCP states from *SYN received* to *established*.
const OPEN: [u8; 2] = [2, 3];

/// Forgets the UDP flows to these instances, so that their next datagram goes to another. Returns the addresses to
/// which TCP connections are still open. Blocks.
pub(crate) fn sweep(removed: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<IpAddr>> {
    let mut open = BTreeSet::new();
    // The first four bytes name the address family, here any.
    let filter = [vec![0; 4], attribute(STATUS, &DNAT), attribute(STATUS_MASK, &DNAT)].concat();
    request(Some(NETFILTER), GET, libc::NLM_F_DUMP, &filter, |entry| {
        let value = |path: [u16; 3]| find(entry.get(4..)?, &path);
        let ipv4 = value(REPLY_SOURCE_IPV4).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok());
        let ipv6 = value(REPLY_SOURCE_IPV6).and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
        let address = ipv4.map(IpAddr::from).or(ipv6.map(IpAddr::from));
        let Some(address) = address.filter(|address| removed.contains(address)) else { return };
        if value(PROTOCOL) == Some(&[libc::IPPROTO_UDP as u8]) {
            // This fails if it has just expired.
            let _ = request(Some(NETFILTER), DELETE, 0, entry, |_| {});
        } else if matches!(value(TCP_STATE), Some([state]) if OPEN.contains(state)) {
            open.insert(address);
        }
    })?;
    Ok(open)
}
