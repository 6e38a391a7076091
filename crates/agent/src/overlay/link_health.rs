//! What the probes of one link mean.

use holdfast_api::Link;
use holdfast_types::overlay::Peer;
use std::{collections::VecDeque, time::Duration};

/// A link is down after this many lost probes in a row.
const OVERLAY_DOWN_AFTER: usize = 3;
/// The number of probes that loss is calculated from.
const OVERLAY_LOSS_WINDOW: usize = 20;
/// The path MTU is measured again after this many probes of a link.
const OVERLAY_MTU_RECHECK_PROBES: u32 = 10;
/// The smallest MTU that IPv6 allows.
pub(super) const OVERLAY_MTU_MIN: u16 = 1280;

/// The measurements of the link to one peer.
#[derive(Debug, Default)]
pub(super) struct LinkState {
    /// The round-trip times of the last probes, the newest first.
    probes: VecDeque<Option<Duration>>,
    /// The largest packet that passed; zero if only small ones did.
    mtu: Option<u16>,
    /// Probes until the MTU is measured again.
    mtu_due_in: u32,
    /// Bytes received from the peer at the last check, and whether that was more than at the one before.
    received: (u64, bool),
}

impl LinkState {
    /// Records a probe.
    pub(super) fn record(&mut self, round_trip: Option<Duration>) {
        // The wait for the first handshake is not loss.
        if round_trip.is_some() && self.probes.len() < OVERLAY_LOSS_WINDOW && self.median().is_none() {
            self.probes.clear();
        }
        self.probes.push_front(round_trip);
        self.probes.truncate(OVERLAY_LOSS_WINDOW);
        self.mtu_due_in = self.mtu_due_in.saturating_sub(1);
    }

    /// Records a measurement of the MTU. Returns whether it has changed.
    pub(super) fn record_mtu(&mut self, mtu: u16) -> bool {
        self.mtu_due_in = OVERLAY_MTU_RECHECK_PROBES;
        self.mtu.replace(mtu) != Some(mtu)
    }

    /// Records WireGuard's counter of received bytes.
    pub(super) fn record_received(&mut self, bytes: u64) {
        self.received = (bytes, bytes > self.received.0);
    }

    /// Whether the MTU should be measured.
    pub(super) const fn is_mtu_due(&self) -> bool {
        self.mtu_due_in == 0
    }

    /// The MTU for routes, once it is measured.
    pub(super) fn route_mtu(&self) -> Option<u16> {
        self.mtu.map(|mtu| mtu.max(OVERLAY_MTU_MIN))
    }

    /// Whether the last probes were all lost.
    pub(super) fn is_down(&self) -> bool {
        self.lost_in_a_row() >= OVERLAY_DOWN_AFTER
    }

    /// How many probes were lost since the last answer.
    pub(super) fn lost_in_a_row(&self) -> usize {
        self.probes.iter().take_while(|probe| probe.is_none()).count()
    }

    /// Whether the first probes of a new link were lost, and it is not down yet.
    pub(super) fn is_starting(&self) -> bool {
        !self.probes.is_empty() && self.median().is_none() && !self.is_down()
    }

    /// Whether nothing at all comes from the peer.
    pub(super) fn is_silent(&self) -> bool {
        self.is_down() && !self.received.1
    }

    fn median(&self) -> Option<Duration> {
        let mut times: Vec<Duration> = self.probes.iter().flatten().copied().collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }

    /// The link for a report; none while it is not known whether it works.
    pub(super) fn link(&self, peer: &Peer) -> Option<Link> {
        let round_trip = self.median().filter(|_| !self.is_down());
        let lost = self.probes.iter().filter(|probe| probe.is_none()).count();
        (round_trip.is_some() || self.is_down()).then(|| Link {
            peer: peer.name.clone(),
            round_trip_us: round_trip.map(|time| time.as_micros() as u64),
            loss_percent: (lost * 100 / self.probes.len()) as u8,
            mtu: self.mtu.filter(|mtu| *mtu > 0),
            error: self.error(peer),
        })
    }

    fn error(&self, peer: &Peer) -> Option<String> {
        let name = &peer.name;
        let Some(endpoint) = peer.announced.as_ref().map(|announced| announced.endpoint) else {
            return Some(format!(
                "{name} has not announced a WireGuard key: it is not running, needs an upgrade, or has an overlay error"
            ));
        };
        let port = endpoint.port();
        if self.is_silent() {
            return Some(format!(
                "no answer from {name} at {endpoint}: the host is down, or UDP port {port} is blocked. Allow the port \
                 in both directions; if the address is wrong, start {name} with --advertise"
            ));
        }
        if self.is_down() {
            return Some(format!(
                "packets from {name} arrive, but probes get no answer: UDP port {port} is blocked towards {endpoint}, \
                 or a firewall there drops ICMPv6 echo"
            ));
        }
        (self.mtu == Some(0)).then(|| {
            format!(
                "MTU black hole: small packets reach {name} at {endpoint}, but packets of {} bytes are lost. Set the \
                 real MTU on the network interfaces of both hosts, or allow ICMP \"packet too big\" on the path",
                OVERLAY_MTU_MIN
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::overlay::Announcement;

    #[test]
    fn link_goes_down_with_reason_after_three_lost_probes() {
        let key = format!("{}=", "A".repeat(43)).try_into().expect("a key");
        let endpoint = "192.0.2.1:51820".parse().expect("an address");
        let peer = Peer {
            name: "two".parse().expect("a name"),
            address: std::net::Ipv6Addr::LOCALHOST,
            prefixes: Vec::new(),
            announced: Some(Announcement { key, endpoint, machine: 0 }),
        };
        let (mut state, answer) = (LinkState::default(), Some(Duration::from_micros(300)));
        let error = |state: &LinkState| state.link(&peer).and_then(|link| link.error).unwrap_or_default();
        state.record(None);
        assert_eq!(state.link(&peer), None);
        [answer, answer, None, None].into_iter().for_each(|probe| state.record(probe));
        let link = state.link(&peer).expect("it is known");
        assert_eq!((link.is_up(), link.round_trip_us, link.loss_percent), (true, Some(300), 50));
        state.record(None);
        assert!(error(&state).contains("the host is down, or UDP port 51820 is blocked"));
        state.record_received(148);
        assert!(error(&state).contains("blocked towards 192.0.2.1:51820") && !state.is_silent());
        state.record(answer);
        assert!(state.record_mtu(0) && error(&state).starts_with("MTU black hole"));
        assert_eq!(state.route_mtu(), Some(OVERLAY_MTU_MIN));
    }
}
