//! Network partitions between hosts.
//!
//! The receiver drops the packets, so that the sender gets no error, as on a real network. The client is
//! never cut off.

use super::{API_PORT, Hosts};
use crate::net::Direction;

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
    /// Drops traffic between a host and all others. `direction` is seen from that host.
    pub fn cut(&self, index: usize, traffic: Traffic, direction: Direction) {
        for other in (0..self.count()).filter(|other| *other != index) {
            self.cut_between(index, other, traffic, direction);
        }
    }

    /// Drops traffic between two hosts. `direction` is seen from the first.
    pub fn cut_between(&self, index: usize, other: usize, traffic: Traffic, direction: Direction) {
        if direction != Direction::Out {
            self.drop_packets(other, index, traffic);
        }
        if direction != Direction::In {
            self.drop_packets(index, other, traffic);
        }
    }

    /// Removes all partitions. Powered-off hosts stay unreachable.
    pub fn heal(&self) {
        (0..self.count())
            .filter(|index| !self.machines[*index].is_off)
            .for_each(|index| self.host(index).heal());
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
