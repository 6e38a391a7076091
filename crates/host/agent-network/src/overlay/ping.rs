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

    /// Sends an ICMPv6 echo request for each probe, which is an address and a packet size.
    ///
    /// Returns the round-trip time of each probe, or `None` for a probe that got no reply.
    pub(super) async fn ping(&self, probes: &[(Ipv6Addr, u16)], timeout: Duration) -> Vec<Option<Duration>> {
        let deadline = Instant::now() + timeout;

        // In an echo request, byte 0 is the type, bytes 6 and 7 are the sequence number, and the data starts at byte 8.
        // We send the probe's index as the sequence number, and an id of this call as the data.
        let call_id = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).tv_nsec as u32;
        let mut packet = [0; limits::OVERLAY_MTU_MAX as usize];
        packet[0] = ECHO_REQUEST;
        packet[8..12].copy_from_slice(&call_id.to_be_bytes());

        let mut sent_at = Vec::new();
        for (sequence, (address, size)) in (0u16..).zip(probes) {
            packet[6..8].copy_from_slice(&sequence.to_be_bytes());
            sent_at.push(Instant::now());
            let sending = self.0.send_to(&packet[..usize::from(*size) - IPV6_HEADER], (*address, 0));
            // A probe that cannot be sent is lost.
            let _ = tokio::time::timeout_at(deadline, sending).await;
        }

        // After `deadline`, `timeout_at` still returns replies that are already queued. `hard_deadline` ends the loop
        // even if a flood of replies keeps the queue full.
        let hard_deadline = deadline + timeout;
        let mut round_trips = vec![None; probes.len()];
        let mut reply = [0; 12];
        while round_trips.contains(&None) && Instant::now() < hard_deadline {
            let Ok(received) = tokio::time::timeout_at(deadline, self.0.recv_from(&mut reply)).await else {
                break;
            };
            let Ok((length, from)) = received else { continue };
            if length != reply.len() {
                continue;
            }

            let index = usize::from(u16::from_be_bytes([reply[6], reply[7]]));
            let answers_this_call = reply[0] == ECHO_REPLY && reply[8..] == call_id.to_be_bytes();
            let is_from_probed_address =
                probes.get(index).is_some_and(|(address, _)| IpAddr::V6(*address) == from.ip());
            if answers_this_call && is_from_probed_address {
                round_trips[index].get_or_insert(sent_at[index].elapsed());
            }
        }
        round_trips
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
