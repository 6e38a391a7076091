//! The tunnel of this node: compares interface, peers and routes with a plan, repairs them, and probes the links.

use super::{
    OverlayConfig,
    keys::Keys,
    link_health::LinkState,
    ping::{Pinger, SMALL},
    routes::{self, Routes},
    underlay_address,
    wireguard::{self, Device},
};
use crate::{firewall::cross_host_rules, ipam, veth};
use holdfast_agent_host::command::ToolError;
use holdfast_api::OverlayReport;
use holdfast_types::{
    DurationMs, NodeId, limits,
    overlay::{Announcement, OverlayPlan, Peer},
};
use ipnet::IpNet;
use sha2::{Digest as _, Sha256};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    time::Duration,
};
use tokio::time::Instant;

/// The length of a round of probes, and the timeout of a probe.
const OVERLAY_PROBE_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// Peers that are probed in one round. More peers take turns.
const OVERLAY_PROBED_PEERS: usize = 32;
/// Internal names avoid a host after this many lost probes in a row.
const OVERLAY_AVOID_AFTER: usize = 2;
/// Links whose MTU is measured in one round.
const MTU_LINKS: usize = 4;

/// The tunnel of one node.
#[derive(Debug)]
pub(super) struct Tunnel {
    config: OverlayConfig,
    /// The name of the interface.
    name: String,
    machine: u32,
    keys: Option<Keys>,
    /// The endpoint of this node.
    endpoint: Option<SocketAddr>,
    /// The announced endpoints of peers, as they were applied last.
    applied: BTreeMap<NodeId, SocketAddr>,
    /// The addresses of the server in use. A peer on its machine may not know them, as behind a cloud's NAT.
    server_addresses: Vec<IpAddr>,
    /// Empty unless there is a peer on another machine.
    links: BTreeMap<NodeId, LinkState>,
    /// The position of the next link to probe.
    turn: usize,
    /// IPv4 prefixes that get no route, because this host uses them otherwise; each with a message.
    overlaps: BTreeMap<String, String>,
    /// The tunnel's nftables table, as it was listed after loading it.
    table: Option<String>,
    /// Why the last repair failed.
    error: Option<String>,
    /// Why the last round of probes could not be sent.
    probe_error: Option<String>,
}

impl Tunnel {
    pub(super) fn new(config: OverlayConfig) -> Self {
        let digest = Sha256::digest(config.node.as_u128().to_be_bytes());
        Self {
            name: format!("hfw{}", holdfast_types::hex::encode(&digest[..5])),
            config,
            machine: underlay_address::machine(),
            keys: None,
            endpoint: None,
            applied: BTreeMap::new(),
            server_addresses: Vec::new(),
            links: BTreeMap::new(),
            turn: 0,
            overlaps: BTreeMap::new(),
            table: None,
            error: None,
            probe_error: None,
        }
    }

    /// Deletes the interface, and with it its routes and its `wireguard-go`, and then its nftables table.
    pub(super) async fn remove(&self) {
        if !veth::exists(&self.name) {
            return;
        }
        match wireguard::ip(&["link", "del", &self.name], "").await {
            // The table may not have been made yet.
            Ok(_) => drop(wireguard::nft(&["delete", "table", "inet", &self.name], "").await),
            Err(error) => tracing::warn!(%error, interface = self.name, "cannot delete the tunnel"),
        }
    }

    /// Closes this host to its peers, unless the rules for that are in force.
    async fn close_host(&mut self) -> Result<(), ToolError> {
        let list = ["--stateless", "list", "table", "inet", self.name.as_str()];
        if self.table.is_some() && wireguard::nft(&list, "").await.ok() == self.table {
            return Ok(());
        }
        wireguard::nft(&["-f", "-"], &cross_host_rules::tunnel_table(&self.name)).await?;
        self.table = Some(wireguard::nft(&list, "").await?);
        Ok(())
    }

    /// Makes the host match a plan. `servers`: URLs, the one in use first.
    pub(super) async fn reconcile(&mut self, plan: &OverlayPlan, servers: &[String]) {
        let detected = match self.config.advertise {
            Some(endpoint) => Some(endpoint),
            None => {
                underlay_address::detect(plan, servers).await.map(|ip| SocketAddr::new(ip, self.config.port))
            }
        };
        let has_moved = self.endpoint.is_some() && detected.is_some() && detected != self.endpoint;
        self.endpoint = detected.or(self.endpoint);
        self.server_addresses = match servers.first() {
            Some(server) if self.links.values().any(LinkState::is_unreached) => {
                underlay_address::resolve(server).await
            }
            _ => Vec::new(),
        };
        let error = self.repair(plan, has_moved).await.err().filter(|_| !plan.peers.is_empty());
        let error = error.map(|error| error.to_string());
        match &error {
            Some(error) if self.error.as_ref() != Some(error) => {
                tracing::error!(error, "the overlay is not set up")
            }
            _ => {}
        }
        self.error = error;
    }

    async fn repair(&mut self, plan: &OverlayPlan, has_moved: bool) -> Result<(), ToolError> {
        // Nodes in this network namespace need no tunnel.
        let is_here = |peer: &Peer| {
            let is_here = |at: &Announcement| {
                at.machine == self.machine && underlay_address::is_local(at.endpoint.ip())
            };
            peer.announced.as_ref().is_some_and(is_here)
        };
        let mut peers: Vec<_> = plan.peers.iter().filter(|(_, peer)| !is_here(peer)).collect();
        if peers.iter().all(|(_, peer)| peer.announced.is_none()) {
            peers.clear();
        }
        let mut old = std::mem::take(&mut self.links);
        self.links = peers.iter().map(|(id, _)| (**id, old.remove(id).unwrap_or_default())).collect();
        if peers.is_empty() {
            self.remove().await;
            return if self.endpoint.is_some() { self.rotate(plan).await } else { Ok(()) };
        }
        // A node outside the overlay may be reached by routes of the operator, which a guard would hide.
        let all = peers.iter().map(|(_, peer)| *peer).filter(|peer| peer.announced.is_some());
        let all = all.chain([&plan.own]);
        let prefixes = all.flat_map(|peer| &peer.prefixes);
        if let Some(prefix) = prefixes.clone().find(|prefix| prefix.parse::<IpNet>().is_err()) {
            return Err(ToolError::new("overlay plan", &format!("{prefix:?} is not a network")));
        }
        // First, so that nothing leaves unencrypted if a later step fails.
        self.overlaps = ipam::overlaps(prefixes.clone()).await;
        let prefixes = prefixes.filter(|prefix| !self.overlaps.contains_key(*prefix));
        routes::run(&Routes::read().await?.guard(prefixes)).await?;
        // Neither missing rules nor a key that cannot be replaced, as on a full disk, stop the tunnel.
        let closed = self.close_host().await;
        let rotated = self.rotate(plan).await;
        if self.keys.is_some() {
            self.connect(plan, has_moved).await?;
        }
        rotated.and(closed)?;
        if let Some(overlap) = self.overlaps.values().next() {
            return Err(ToolError::new("overlay", overlap));
        }
        let undetected =
            || ToolError::new("overlay", &"cannot detect the address of this host; pass --advertise");
        self.endpoint.map(drop).ok_or_else(undetected)
    }

    async fn rotate(&mut self, plan: &OverlayPlan) -> Result<(), ToolError> {
        let keys = match &mut self.keys {
            Some(keys) => keys,
            none => none.insert(Keys::open(&self.config.directory).await?),
        };
        keys.rotate(plan).await
    }

    /// Sets up interface, peers and routes.
    async fn connect(&mut self, plan: &OverlayPlan, has_moved: bool) -> Result<(), ToolError> {
        let name = &self.name;
        let address = plan.own.address;
        let port = self.config.port;
        if !veth::exists(name) {
            wireguard::create(name, port, &self.config.directory.join("wireguard-go.log")).await?;
        }
        let mtu = limits::OVERLAY_MTU_MAX;
        routes::run(&format!(
            "link set {name} mtu {mtu} up\naddress replace {address}/128 dev {name} nodad\n"
        ))
        .await?;
        let mut device = Device::read(name).await?;
        // `wireguard-go` goes on sending from the old address until it has a new socket.
        device.port = device.port.filter(|_| !has_moved);
        let mut wanted = BTreeMap::new();
        let mut reset = BTreeSet::new();
        let mut mtus = BTreeMap::new();
        let mut applied = BTreeMap::new();
        for (id, link) in &mut self.links {
            let peer = &plan.peers[id];
            let Some(Announcement { key, endpoint, .. }) = &peer.announced else { continue };
            let key = key.to_string();
            link.record_received(device.peers.get(&key).map_or(0, |known| known.received));
            link.record_endpoint(device.peers.get(&key).and_then(|known| known.endpoint));
            if self.applied.get(id) != Some(endpoint) {
                link.forget_endpoint();
            }
            // A peer behind NAT corrects this with its next packet.
            if link.is_silent() || self.applied.get(id).is_some_and(|old| old != endpoint) {
                reset.insert(key.clone());
            }
            applied.insert(*id, *endpoint);
            let endpoint = if link.is_starting() || link.is_silent() {
                device.restart_handshake(name, &key).await?;
                let guesses = self.server_addresses.iter().filter(|_| link.is_unreached());
                let others = peer.other_addresses.iter().chain(guesses).filter(|to| is_outside(plan, **to));
                let others: Vec<SocketAddr> =
                    others.map(|to| SocketAddr::new(*to, endpoint.port())).collect();
                link.next_endpoint(*endpoint, &others)
            } else {
                *endpoint
            };
            let routed = peer.prefixes.iter().filter(|prefix| !self.overlaps.contains_key(*prefix));
            mtus.extend(routed.map(|prefix| (prefix, link.route_mtu())));
            let prefixes = peer.prefixes.iter().cloned().collect();
            wanted.insert(key, wireguard::Peer { endpoint: Some(endpoint), prefixes, ..Default::default() });
        }
        let key = &self.keys.as_ref().expect("the caller has opened them").current;
        device.configure(name, key, port, &wanted, &reset).await?;
        self.applied = applied;
        routes::run(&Routes::read().await?.sync_commands(name, self.config.role, address, &mtus)).await
    }

    /// Runs one round of probes. Returns whether the tunnel should be reconciled now.
    pub(super) async fn probe(&mut self, plan: &OverlayPlan) -> bool {
        if self.links.is_empty() {
            tokio::time::sleep(limits::OVERLAY_CHECK_INTERVAL.into()).await;
            return true;
        }
        let round = Duration::from(OVERLAY_PROBE_INTERVAL);
        let end = Instant::now() + round;
        let count = self.links.len().min(OVERLAY_PROBED_PEERS);
        let ids: Vec<NodeId> = self.links.keys().cycle().skip(self.turn).take(count).copied().collect();
        self.turn = (self.turn + count) % self.links.len();
        let probes: Vec<_> = ids.iter().map(|id| (plan.peers[id].address, SMALL)).collect();
        let pinger = Pinger::open(&self.name, plan.own.address);
        // Without the interface, the next repair makes it or says why not.
        let error = pinger.as_ref().err().filter(|_| veth::exists(&self.name));
        self.probe_error = error.map(|error| format!("cannot probe the links: {error}"));
        let pinger = pinger.ok();
        let times = match &pinger {
            Some(pinger) => pinger.ping(&probes, round).await,
            None => vec![None; count],
        };
        let mut due = Vec::new();
        for (id, time) in ids.iter().zip(times) {
            let link = self.links.get_mut(id).expect("it was just listed");
            let peer = &plan.peers[id];
            let was_down = link.is_down();
            link.record(time);
            match (was_down, link.is_down()) {
                (false, true) => tracing::warn!(peer = %peer.name, "the overlay link is down"),
                (true, false) => tracing::info!(peer = %peer.name, "the overlay link is up"),
                _ => {}
            }
            due.extend(time.filter(|_| link.is_mtu_due()).map(|time| (id, time)));
        }
        for (id, time) in due.into_iter().take(MTU_LINKS) {
            let peer = &plan.peers[id];
            let (Some(pinger), Some(at)) = (&pinger, &peer.announced) else { continue };
            let timeout = (time * 4 + round / 5).min(round);
            let mtu = pinger.path_mtu(peer.address, underlay_address::mtu_limit(at.endpoint), timeout).await;
            if mtu.is_some_and(|mtu| self.links.get_mut(id).expect("it was just listed").record_mtu(mtu)) {
                return true;
            }
        }
        tokio::time::sleep_until(end).await;
        ids.iter().any(|id| self.links[id].is_starting()) || self.error.is_none() && !veth::exists(&self.name)
    }

    /// The addresses of the peers that have stopped answering. A node outside the overlay never answers probes.
    pub(super) fn silent_hosts(&self, plan: &OverlayPlan) -> BTreeSet<Ipv6Addr> {
        let silent = self.links.iter().filter(|(_, link)| link.lost_in_a_row() >= OVERLAY_AVOID_AFTER);
        let peers = silent.map(|(id, _)| &plan.peers[id]).filter(|peer| peer.announced.is_some());
        peers.map(|peer| peer.address).collect()
    }

    /// The addresses of the peers that answer elsewhere than the plan says. WireGuard follows a peer that moves.
    pub(super) fn moved_hosts(&self, plan: &OverlayPlan) -> Vec<IpAddr> {
        let moved = self.links.iter().filter_map(|(id, link)| {
            let announced = plan.peers.get(id)?.announced.as_ref()?;
            link.moved_from(announced.endpoint)
        });
        moved.map(|endpoint| endpoint.ip().to_canonical()).collect()
    }

    /// The state for the server. It has the key and endpoint only until they are in the plan.
    pub(super) fn report(&self, plan: &OverlayPlan) -> OverlayReport {
        let announcement = self.keys.as_ref().zip(self.endpoint).map(|(keys, endpoint)| Announcement {
            key: keys.announced().clone(),
            endpoint,
            machine: self.machine,
        });
        let mut links: Vec<_> =
            self.links.iter().filter_map(|(id, link)| link.link(&plan.peers[id])).collect();
        let links_down = links.iter().filter(|link| !link.is_up()).count() as u32;
        links.sort_by_key(|link| (link.is_up(), Reverse(link.loss_percent), link.peer.clone()));
        links.truncate(limits::OVERLAY_LINKS);
        let announcement = announcement.filter(|own| Some(own) != plan.own.announced.as_ref());
        let error =
            self.error.clone().or_else(|| self.probe_error.clone().filter(|_| !self.links.is_empty()));
        OverlayReport { announcement, error, is_outside: false, links, links_down }
    }
}

/// Whether packets to an address leave this host, and not through the tunnel, where they would be encrypted without end.
fn is_outside(plan: &OverlayPlan, address: IpAddr) -> bool {
    let mut prefixes = plan.peers.values().chain([&plan.own]).flat_map(|peer| &peer.prefixes);
    let has_it = |prefix: &String| prefix.parse::<IpNet>().is_ok_and(|prefix| prefix.contains(&address));
    !(address.is_loopback() || underlay_address::is_local(address) || prefixes.any(has_it))
}
