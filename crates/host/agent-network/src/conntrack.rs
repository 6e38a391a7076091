//! Corrects the kernel's table of tracked connections, where rules cannot.
//!
//! The kernel chooses an instance once for each connection to a service address. UDP has no end, so a client that keeps
//! its socket would send to a stopped instance for ever ([`sweep`]).
//!
//! A TCP client of an instance that is lost would wait for many minutes, or for ever if it sends nothing. Its entry is deleted,
//! and it is made to send a packet, which is then refused with a reset.
//!
//! While the firewall's rules are gone, the kernel may pick up a connection in mid-stream. It takes the first sender for
//! the client, so a connection to the host can look like one from the host ([`forget_picked_up`]).

use crate::tcp_prompt::Prompter;
use holdfast_guest::shared::netlink::{attribute, find, request};
use rustix::net::netlink::NETFILTER;
use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
};

/// From the kernel's `nfnetlink_conntrack.h`: requests, then paths of attributes.
const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
const STATUS: u16 = 3;
const STATUS_MASK: u16 = 26;
/// The source and the destination of the first packet, in IPv4 and in IPv6.
const ORIGINAL_ADDRESSES: [[u16; 3]; 4] = [[1, 1, 1], [1, 1, 2], [1, 1, 3], [1, 1, 4]];
const PROTOCOL: [u16; 3] = [1, 2, 1];
const ORIGINAL_PORTS: [[u16; 3]; 2] = [[1, 2, 2], [1, 2, 3]];
const REPLY_SOURCE_IPV4: [u16; 3] = [2, 1, 1];
const REPLY_SOURCE_IPV6: [u16; 3] = [2, 1, 3];
const TCP_STATE: [u16; 3] = [4, 1, 1];
const TCP_CLIENT_FLAGS: [u16; 3] = [4, 1, 4];
/// The status of a connection whose destination is translated.
const DNAT: [u8; 4] = (1u32 << 5).to_be_bytes();
/// The status bits of a connection whose source or destination is translated.
const ANY_NAT: [u8; 4] = (1u32 << 4 | 1 << 5).to_be_bytes();
/// From `nf_conntrack_tcp.h`: the handshake has offered window scaling, and sequence numbers are not checked.
const WINDOW_SCALE: u8 = 0x01;
const LIBERAL: u8 = 0x08;
/// The TCP states from *SYN received* to *established*.
const OPEN: [u8; 2] = [2, 3];
/// Those from *SYN sent* to *close wait*, in which a client may be waiting for an answer.
const UNFINISHED: std::ops::RangeInclusive<u8> = 1..=5;

/// Forgets the UDP flows to the `removed` instances, so that their next datagram goes to another. Breaks the TCP connections
/// to those of them that are `lost`, and returns the addresses of the others to which some are still open. Blocks.
pub(crate) fn sweep(removed: &BTreeSet<IpAddr>, lost: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<IpAddr>> {
    let mut open = BTreeSet::new();
    let mut broken = Vec::new();
    // The first four bytes name the address family, here any.
    let filter = [vec![0; 4], attribute(STATUS, &DNAT), attribute(STATUS_MASK, &DNAT)].concat();
    request(Some(NETFILTER), GET, libc::NLM_F_DUMP, &filter, |entry| {
        let Some(attributes) = entry.get(4..) else { return };
        let reply_source = find(attributes, &REPLY_SOURCE_IPV4).or(find(attributes, &REPLY_SOURCE_IPV6));
        let Some(address) = reply_source.and_then(parse_address) else { return };
        if !removed.contains(&address) {
            return;
        }

        if find(attributes, &PROTOCOL) == Some(&[libc::IPPROTO_UDP as u8]) {
            // This fails if the entry has just expired.
            let _ = request(Some(NETFILTER), DELETE, 0, entry, |_| {});
        } else if let Some([state]) = find(attributes, &TCP_STATE)
            && lost.contains(&address)
            && UNFINISHED.contains(state)
        {
            let _ = request(Some(NETFILTER), DELETE, 0, entry, |_| {});
            broken.extend(client_and_service(attributes));
        } else if let Some([state]) = find(attributes, &TCP_STATE)
            && OPEN.contains(state)
        {
            open.insert(address);
        }
    })?;

    if !broken.is_empty() {
        tracing::info!(connections = broken.len(), "breaking the connections to instances that are lost");
    }
    let mut prompter = Prompter::default();
    for (client, service) in broken {
        if let Err(error) = prompter.prompt(client, service) {
            tracing::debug!(%client, %error, "this client finds its connection broken only when it sends");
        }
    }
    Ok(open)
}

/// The two ends of a connection, as its client knows them.
fn client_and_service(attributes: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    let mut addresses = ORIGINAL_ADDRESSES.iter().filter_map(|path| parse_address(find(attributes, path)?));
    let mut end = |port_path: &[u16; 3]| {
        let port = u16::from_be_bytes(find(attributes, port_path)?.try_into().ok()?);
        Some(SocketAddr::new(addresses.next()?, port))
    };
    Some((end(&ORIGINAL_PORTS[0])?, end(&ORIGINAL_PORTS[1])?))
}

/// Forgets the TCP connections of these instances that were picked up in mid-stream, so that the firewall judges them
/// again. Translated connections are left alone, because they cannot go on without their entry. Blocks.
pub(crate) fn forget_picked_up(instances: &BTreeSet<IpAddr>) -> io::Result<()> {
    let untranslated = [vec![0; 4], attribute(STATUS, &[0; 4]), attribute(STATUS_MASK, &ANY_NAT)].concat();
    request(Some(NETFILTER), GET, libc::NLM_F_DUMP, &untranslated, |entry| {
        let Some(attributes) = entry.get(4..) else { return };
        let mut ends = ORIGINAL_ADDRESSES.iter().filter_map(|path| parse_address(find(attributes, path)?));

        if is_picked_up(attributes) && ends.any(|address| instances.contains(&address)) {
            // This fails if it has just expired.
            let _ = request(Some(NETFILTER), DELETE, 0, entry, |_| {});
        }
    })
}

/// The kernel makes an entry liberal when it has seen no handshake, and so no window scaling either.
fn is_picked_up(attributes: &[u8]) -> bool {
    let Some([flags, ..]) = find(attributes, &TCP_CLIENT_FLAGS) else { return false };
    flags & (LIBERAL | WINDOW_SCALE) == LIBERAL
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    match <[u8; 4]>::try_from(bytes) {
        Ok(ipv4) => Some(ipv4.into()),
        Err(_) => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}
