//! The addresses at which clients reach an edge. They are found anew for each heartbeat: an edge starts before the
//! network is up.

use crate::edge::Config;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// One address of each family that only a default route leads to. Both are reserved for documentation.
const DEFAULT_ROUTE_PROBES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 113)), IpAddr::V6(Ipv6Addr::new(0x3fff, 0xfff, 0, 0, 0, 0, 0, 1))];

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

/// The configured addresses, or else those of this machine that the listener accepts connections at.
pub fn public(config: &Config) -> Vec<IpAddr> {
    match config.listen_tls {
        Some(listen) if config.public_addresses.is_empty() => accepted(listen, own_addresses),
        _ => config.public_addresses.clone(),
    }
}

fn accepted(listen: SocketAddr, own: impl FnOnce() -> Vec<IpAddr>) -> Vec<IpAddr> {
    if !listen.ip().is_unspecified() {
        return vec![listen.ip()];
    }
    // `[::]` includes IPv4.
    own().into_iter().filter(|address| listen.is_ipv6() || address.is_ipv4()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_listening_addresses() {
        let own: Vec<IpAddr> = ["192.0.2.1", "2001:db8::1"].map(|text| text.parse().expect("valid")).into();
        let at = |listen: &str| accepted(listen.parse().expect("valid"), || own.clone());
        assert_eq!(at("[::]:443"), own);
        assert_eq!(at("0.0.0.0:443"), own[..1]);
        assert_eq!(at("10.0.0.5:443"), [IpAddr::from([10, 0, 0, 5])]);
    }
}
