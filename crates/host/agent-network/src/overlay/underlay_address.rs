//! Addresses of this host in the network below the tunnel. A connected UDP socket asks the routing table, and sends
//! nothing.

use super::OVERLAY_RETRY;
use crate::overlay::link_health::OVERLAY_MTU_MIN;
use holdfast_types::{limits, overlay::OverlayPlan};
use rustix::net::sockopt;
use sha2::{Digest as _, Sha256};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// A hash of the machine id, which itself is confidential.
pub(super) fn machine() -> u32 {
    let id = std::fs::read("/etc/machine-id").unwrap_or_default();
    let hash = Sha256::new().chain_update(b"holdfast overlay").chain_update(id).finalize();
    u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
}

/// The address of this host for its peers: the announced one while it has that, else the one from which it reaches a
/// server, else a peer. None for a host that talks only to itself.
pub(super) async fn detect(plan: &OverlayPlan, servers: &[String]) -> Option<IpAddr> {
    let announced = plan.own.announced.as_ref().map(|own| own.endpoint.ip());
    if let Some(address) = announced.filter(|address| is_local(*address)) {
        return Some(address);
    }
    for (index, server) in servers.iter().enumerate() {
        // A server on this machine announces all its addresses, also those that no peer reaches.
        let mut found = resolve(server).await.into_iter().filter(|address| index == 0 || !is_local(*address));
        if let Some(address) = found.find_map(source_towards) {
            return Some(address);
        }
    }
    plan.peers.values().find_map(|peer| source_towards(peer.announced.as_ref()?.endpoint.ip()))
}

/// The addresses of the host in a URL.
pub(super) async fn resolve(url: &str) -> Vec<IpAddr> {
    let Some(url) = reqwest::Url::parse(url).ok() else { return Vec::new() };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    match tokio::time::timeout(OVERLAY_RETRY.into(), tokio::net::lookup_host((host, 0))).await {
        Ok(Ok(found)) => found.map(|found| found.ip()).collect(),
        _ => Vec::new(),
    }
}

fn connect(from: Option<IpAddr>, to: IpAddr) -> Option<UdpSocket> {
    let any = if to.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((from.unwrap_or(any), 0)).ok()?;
    socket.connect((to, limits::OVERLAY_PORT)).ok().map(|()| socket)
}

/// The source address of packets to an address, unless they stay on loopback.
fn source_towards(to: IpAddr) -> Option<IpAddr> {
    let source = connect(None, to)?.local_addr().ok()?.ip();
    (!source.is_loopback()).then_some(source)
}

/// Whether this host has an address. `bind` alone would not tell on hosts with `ip_nonlocal_bind`.
pub(super) fn is_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(_) => connect(Some(address), address).is_some(),
        IpAddr::V6(_) => address.is_loopback() || source_towards(address) == Some(address),
    }
}

/// The largest MTU in the tunnel to an endpoint, by what the kernel knows about the path.
pub(super) fn mtu_limit(to: SocketAddr) -> u16 {
    // The headers of IP, UDP (8) and WireGuard (32).
    let inner = connect(None, to.ip()).and_then(|socket| match to {
        SocketAddr::V4(_) => sockopt::ip_mtu(&socket).ok()?.checked_sub(60),
        SocketAddr::V6(_) => sockopt::ipv6_mtu(&socket).ok()?.checked_sub(80),
    });
    match inner.and_then(|inner| u16::try_from(inner).ok()) {
        // WireGuard pads packets to a multiple of 16 bytes.
        Some(inner) if inner < limits::OVERLAY_MTU_MAX => (inner / 16 * 16).max(OVERLAY_MTU_MIN),
        _ => limits::OVERLAY_MTU_MAX,
    }
}
