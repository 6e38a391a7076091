//! Network partitions between hosts.
//!
//! The receiver drops the packets, so that the sender gets no error, as on a real network. The client is never cut off.

use super::{API_PORT, Hosts};
use crate::net::Way;

/// The packets that a cut drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Connections to the API.
    Control,
    /// WireGuard, which is all UDP between hosts.
    Overlay,
    /// All packets.
    All,
}

impl Hosts {
    /// Drops traffic between a host and all others. `way` is seen from that host.
    pub fn cut(&self, at: usize, traffic: Traffic, way: Way) {
        for other in (0..self.count()).filter(|other| *other != at) {
            self.cut_between(at, other, traffic, way);
        }
    }

    /// Drops traffic between two hosts. `way` is seen from the first.
    pub fn cut_between(&self, at: usize, other: usize, traffic: Traffic, way: Way) {
        if way != Way::Out {
            self.drop_packets(other, at, traffic);
        }
        if way != Way::In {
            self.drop_packets(at, other, traffic);
        }
    }

    /// Ends all cuts. Hosts that are off stay silent.
    pub fn heal(&self) {
        (0..self.count()).filter(|at| !self.machines[*at].is_off).for_each(|at| self.host(at).heal());
    }

    fn drop_packets(&self, from: usize, to: usize, traffic: Traffic) {
        let packets = match traffic {
            Traffic::Control if to == 0 => format!("tcp dport {API_PORT}"),
            Traffic::Control => format!("tcp sport {API_PORT}"),
            Traffic::Overlay => "meta l4proto udp".to_owned(),
            Traffic::All => String::new(),
        };
        let source = self.host(from).address();
        self.host(to).nft(&format!("add rule inet cut in ip saddr {source} {packets} drop"));
    }
}
