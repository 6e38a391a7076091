//! The addresses at which clients reach an edge. They are found anew for each heartbeat: an edge starts before the
//! network is up.

use crate::config::Config;
use holdfast_os::own_addresses;
use std::net::{IpAddr, SocketAddr};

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
