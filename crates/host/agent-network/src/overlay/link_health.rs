//! What the probes of one link mean.

use holdfast_api::Link;
use holdfast_types::overlay::Peer;
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// A link is down after this many lost probes in a row.
const OVERLAY_DOWN_AFTER: usize = 3;
/// A link that has worked stays at its endpoint for this many lost probes in a row: most outages end by themselves.
const OVERLAY_SEARCH_AFTER: usize = 10;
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
    /// The endpoint at which the peer has answered last.
    working: Option<SocketAddr>,
    /// Endpoints that were tried since then.
    attempts: usize,
    /// Whether a probe to the last of those was lost.
    has_failed: bool,
}

impl LinkState {
    /// Records a probe.
    pub(super) fn record(&mut self, round_trip: Option<Duration>) {
        // The wait for the first handshake is not loss.
        if round_trip.is_some() && self.probes.len() < OVERLAY_LOSS_WINDOW && self.median().is_none() {
            self.probes.clear();
        }
        self.has_failed = round_trip.is_none();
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

    /// Records the endpoint that WireGuard uses.
    pub(super) fn record_endpoint(&mut self, endpoint: Option<SocketAddr>) {
        if self.probes.front().is_some_and(Option::is_some) {
            self.working = endpoint.or(self.working);
            self.attempts = 0;
        }
    }

    /// The endpoint at which the peer answers, if that is on another address than the `announced` one.
    pub(super) fn moved_from(&self, announced: SocketAddr) -> Option<SocketAddr> {
        self.working.filter(|working| working.ip() != announced.ip() && !self.is_down())
    }

    /// Begins again with the announced endpoint, which is new.
    pub(super) fn forget_endpoint(&mut self) {
        self.working = None;
        self.attempts = 0;
        self.has_failed = false;
    }

    /// Whether no endpoint has worked yet, and the last one was tried in vain.
    pub(super) fn is_unreached(&self) -> bool {
        self.working.is_none() && self.has_failed
    }

    /// The endpoint to try next, of the announced one and the `others`. Every second turn is for the one that has worked
    /// last, or else the announced one: the peer most likely returns there.
    pub(super) fn next_endpoint(&mut self, announced: SocketAddr, others: &[SocketAddr]) -> SocketAddr {
        let usual = self.working.unwrap_or(announced);
        let is_searching = self.working.is_none() || self.lost_in_a_row() >= OVERLAY_SEARCH_AFTER;
        if self.has_failed && is_searching {
            self.attempts += 1;
        }
        self.has_failed = false;

        let others = std::iter::once(&announced).chain(others).filter(|other| **other != usual);
        let others: Vec<SocketAddr> = others.copied().collect();
        if others.is_empty() || self.attempts.is_multiple_of(2) {
            return usual;
        }
        others[self.attempts / 2 % others.len()]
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
        let round_trip = if self.is_down() { None } else { Some(self.median()?) };
        let lost = self.probes.iter().filter(|probe| probe.is_none()).count();
        Some(Link {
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
                "{name} has not announced a WireGuard key: it is not running, or has an overlay error"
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

        // An MTU of zero means that only small probes got through.
        if self.mtu == Some(0) {
            return Some(format!(
                "MTU black hole: small packets reach {name} at {endpoint}, but packets of {} bytes are lost. Set the \
                 real MTU on the network interfaces of both hosts, or allow ICMP \"packet too big\" on the path",
                OVERLAY_MTU_MIN
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;
    use holdfast_types::overlay::Announcement;

    #[test]
    fn silent_peer_is_tried_at_every_address() {
        let [announced, public, third] = [1, 2, 3].map(|last| SocketAddr::from(([192, 0, 2, last], 51820)));
        let mut state = LinkState::default();
        let after_loss = |state: &mut LinkState| {
            state.record(None);
            state.next_endpoint(announced, &[public, third])
        };
        assert_eq!(state.next_endpoint(announced, &[public, third]), announced);
        assert_eq!([(); 5].map(|()| after_loss(&mut state)), [public, announced, third, announced, public]);
        assert_eq!(state.next_endpoint(announced, &[public, third]), public, "it was not probed yet");
        state.record(Some(Duration::ZERO));
        state.record_endpoint(Some(public));
        assert_eq!([announced, public].map(|at| state.moved_from(at)), [Some(public), None]);
        assert!((1..OVERLAY_SEARCH_AFTER).all(|_| after_loss(&mut state) == public), "a short outage");
        assert_eq!([(); 3].map(|()| after_loss(&mut state)), [announced, public, third]);
    }

    #[test]
    fn link_goes_down_with_reason_after_three_lost_probes() {
        let key = format!("{}=", "A".repeat(43)).try_into().expect("a key");
        let endpoint = "192.0.2.1:51820".parse().expect("an address");
        let peer = Peer {
            name: "two".parse().expect("a name"),
            address: std::net::Ipv6Addr::LOCALHOST,
            prefixes: Vec::new(),
            announced: Some(Announcement { key, endpoint, machine: 0 }),
            other_addresses: Vec::new(),
        };
        let mut state = LinkState::default();
        let answer = Some(Duration::from_micros(300));
        let error = |state: &LinkState| state.link(&peer).and_then(|link| link.error).unwrap_or_default();
        state.record(None);
        assert_eq!(state.link(&peer), None);
        [answer, answer, None, None].into_iter().for_each(|probe| state.record(probe));
        let link = state.link(&peer).expect("it is known");
        assert_eq!((link.is_up(), link.round_trip_us, link.loss_percent), (true, Some(300), 50));
        state.record(None);
        let message = error(&state);
        assert_wording!("silent peer", message);
        assert!(message.contains("51820"), "{message}");
        state.record_received(148);
        let message = error(&state);
        assert_wording!("blocked in one direction", message);
        assert!(message.contains("192.0.2.1:51820"), "{message}");
        assert!(!state.is_silent());
        state.record(answer);
        assert!(state.record_mtu(0));
        assert_wording!("large packets are lost", error(&state));
        assert_eq!(state.route_mtu(), Some(OVERLAY_MTU_MIN));
    }
}
