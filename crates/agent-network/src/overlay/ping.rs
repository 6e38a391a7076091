//! ICMPv6 echo through the tunnel. The peer's kernel answers, so a link can be measured while its agent restarts.

use crate::overlay::link_health::OVERLAY_MTU_MIN;
use holdfast_types::limits;
use rustix::net::sockopt::{self, Ipv6PathMtuDiscovery};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    time::Duration,
};
use tokio::{net::UdpSocket, time::Instant};

/// The size of a probe that only asks for an answer.
pub(super) const SMALL: u16 = 64;
const IPV6_HEADER: usize = 40;
const ECHO_REQUEST: u8 = 128;
const ECHO_REPLY: u8 = 129;

/// A raw socket on the tunnel's interface.
#[derive(Debug)]
pub(super) struct Pinger(UdpSocket);

impl Pinger {
    /// Opens it with this source address.
    pub(super) fn open(interface: &str, source: Ipv6Addr) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
        socket.bind_device(Some(interface.as_bytes()))?;
        socket.bind(&SocketAddr::from((source, 0)).into())?;
        socket.set_nonblocking(true)?;
        // Large probes are sent in one piece, whatever the MTU of the route is.
        sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?;
        UdpSocket::from_std(socket.into()).map(Self)
    }

    /// Sends a packet of each size to its address, and returns the round-trip times of those that were answered.
    pub(super) async fn ping(&self, probes: &[(Ipv6Addr, u16)], timeout: Duration) -> Vec<Option<Duration>> {
        let deadline = Instant::now() + timeout;
        // Type, code, checksum (by the kernel), identifier, sequence number, and data that tells this call from others.
        let mut packet = [0; limits::OVERLAY_MTU_MAX as usize];
        let call = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).tv_nsec as u32;
        packet[0] = ECHO_REQUEST;
        packet[8..12].copy_from_slice(&call.to_be_bytes());
        let mut sent = Vec::new();
        for (nth, (address, size)) in (0u16..).zip(probes) {
            packet[6..8].copy_from_slice(&nth.to_be_bytes());
            sent.push(Instant::now());
            let sending = self.0.send_to(&packet[..usize::from(*size) - IPV6_HEADER], (*address, 0));
            // A probe that cannot be sent is lost.
            let _ = tokio::time::timeout_at(deadline, sending).await;
        }
        let mut times = vec![None; probes.len()];
        let mut reply = [0; 12];
        while times.contains(&None) && Instant::now() < deadline + timeout {
            let Ok(received) = tokio::time::timeout_at(deadline, self.0.recv_from(&mut reply)).await else {
                break;
            };
            let Ok((12, from)) = received else { continue };
            let nth = usize::from(u16::from_be_bytes([reply[6], reply[7]]));
            let is_expected = probes.get(nth).is_some_and(|(address, _)| IpAddr::V6(*address) == from.ip());
            if reply[0] == ECHO_REPLY && reply[8..] == call.to_be_bytes() && is_expected {
                times[nth].get_or_insert(sent[nth].elapsed());
            }
        }
        times
    }

    /// The largest packet up to `limit` that reaches an address; zero if only small ones do, and none if the link is
    /// down.
    pub(super) async fn path_mtu(&self, to: Ipv6Addr, limit: u16, timeout: Duration) -> Option<u16> {
        if self.ping(&[(to, limit)], timeout).await[0].is_some() {
            return Some(limit);
        }
        // Each size twice, against loss. The small probe is last: when it is back, the others had their time.
        let sizes = (OVERLAY_MTU_MIN..limit).step_by(16).chain([limit]);
        let probes: Vec<_> = sizes.clone().chain(sizes).chain([SMALL]).map(|size| (to, size)).collect();
        let times = self.ping(&probes, timeout).await;
        times.last().copied().flatten()?;
        let passed = probes.iter().zip(times).filter(|(_, time)| time.is_some()).map(|((_, size), _)| *size);
        Some(passed.filter(|size| *size != SMALL).max().unwrap_or(0))
    }
}
