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
    applied_endpoints: BTreeMap<NodeId, SocketAddr>,
    /// The addresses of the server in use. A peer on its machine may not know them, as behind a cloud's NAT.
    server_addresses: Vec<IpAddr>,
    /// Empty unless there is a peer on another machine.
    links: BTreeMap<NodeId, LinkState>,
    /// The position of the next link to probe.
    next_probe_index: usize,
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
            applied_endpoints: BTreeMap::new(),
            server_addresses: Vec::new(),
            links: BTreeMap::new(),
            next_probe_index: 0,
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
    async fn load_firewall(&mut self) -> Result<(), ToolError> {
        let list = ["--stateless", "list", "table", "inet", self.name.as_str()];
        if self.table.is_some() && wireguard::nft(&list, "").await.ok() == self.table {
            return Ok(());
        }
        wireguard::nft(&["-f", "-"], &cross_host_rules::tunnel_table(&self.name)).await?;
        self.table = Some(wireguard::nft(&list, "").await?);
        Ok(())
    }

    /// Brings this host's tunnel in line with a plan, and records any error.
    ///
    /// `servers` has the URLs of the servers, starting with the one in use.
    pub(super) async fn reconcile(&mut self, plan: &OverlayPlan, servers: &[String]) {
        let detected = match self.config.advertise {
            Some(endpoint) => Some(endpoint),
            None => {
                underlay_address::detect(plan, servers).await.map(|ip| SocketAddr::new(ip, self.config.port))
            }
        };
        let has_moved = match (self.endpoint, detected) {
            (Some(previous), Some(detected)) => previous != detected,
            _ => false,
        };
        self.endpoint = detected.or(self.endpoint);

        // A peer that we have never reached may be at the server's address, so look that up as a guess.
        self.server_addresses = match servers.first() {
            Some(server) if self.links.values().any(LinkState::is_unreached) => {
                underlay_address::resolve(server).await
            }
            _ => Vec::new(),
        };

        // A host without peers needs no tunnel, so its errors do not count.
        let error = match self.repair(plan, has_moved).await {
            Err(error) if !plan.peers.is_empty() => Some(error.to_string()),
            _ => None,
        };
        if error != self.error
            && let Some(error) = &error
        {
            tracing::error!(error, "the overlay is not set up");
        }
        self.error = error;
    }

    /// Creates, updates or removes the tunnel, so that it reaches the peers of a plan. `has_moved` says that the
    /// address of this host has changed.
    async fn repair(&mut self, plan: &OverlayPlan, has_moved: bool) -> Result<(), ToolError> {
        // Peers on this machine are reached without the tunnel. If no remaining peer has announced a key, there is
        // no tunnel to build, so the list is emptied.
        let mut peers: Vec<_> =
            plan.peers.iter().filter(|(_, peer)| !self.is_on_this_machine(peer)).collect();
        let has_peer_with_key = peers.iter().any(|(_, peer)| peer.announced.is_some());
        if !has_peer_with_key {
            peers.clear();
        }

        // Keep the link state of the peers that remain, and start a new one for each new peer.
        let mut old_links = std::mem::take(&mut self.links);
        for (id, _) in &peers {
            self.links.insert(**id, old_links.remove(id).unwrap_or_default());
        }

        // Without peers the tunnel is removed. A host with a known address still needs a key to announce.
        if peers.is_empty() {
            self.remove().await;
            if self.endpoint.is_some() {
                self.open_and_rotate_keys(plan).await?;
            }
            return Ok(());
        }

        // Add *unreachable* routes for the overlay's prefixes first, so that no packet leaves unencrypted if a later
        // step fails. Peers without a key are skipped, because the operator's own routes may lead to them.
        let mut prefixes = Vec::new();
        for (_, peer) in peers {
            if peer.announced.is_some() {
                prefixes.extend(&peer.prefixes);
            }
        }
        prefixes.extend(&plan.own.prefixes);
        self.guard_prefixes(&prefixes).await?;

        // Connect even if loading the firewall rules or rotating the key fails, for example on a full disk. Those
        // errors are returned afterwards.
        let firewall_result = self.load_firewall().await;
        let rotate_result = self.open_and_rotate_keys(plan).await;
        if self.keys.is_some() {
            self.connect(plan, has_moved).await?;
        }
        rotate_result?;
        firewall_result?;

        if let Some(overlap) = self.overlaps.values().next() {
            return Err(ToolError::new("overlay", overlap));
        }
        if self.endpoint.is_none() {
            return Err(ToolError::new(
                "overlay",
                &"cannot detect the address of this host; pass --advertise",
            ));
        }
        Ok(())
    }

    fn is_on_this_machine(&self, peer: &Peer) -> bool {
        let Some(announcement) = &peer.announced else { return false };
        announcement.machine == self.machine && underlay_address::is_local(announcement.endpoint.ip())
    }

    /// Adds an *unreachable* route for each prefix, except those that overlap with a network of this host.
    async fn guard_prefixes(&mut self, prefixes: &[&String]) -> Result<(), ToolError> {
        if let Some(prefix) = prefixes.iter().find(|prefix| prefix.parse::<IpNet>().is_err()) {
            return Err(ToolError::new("overlay plan", &format!("{prefix:?} is not a network")));
        }

        self.overlaps = ipam::overlaps(prefixes.iter().copied()).await;
        let current_routes = Routes::read().await?;
        let routed = prefixes.iter().copied().filter(|prefix| !self.overlaps.contains_key(*prefix));
        let commands = current_routes.guard(routed);
        routes::run(&commands).await
    }

    async fn open_and_rotate_keys(&mut self, plan: &OverlayPlan) -> Result<(), ToolError> {
        let keys = match &mut self.keys {
            Some(keys) => keys,
            none => none.insert(Keys::open(&self.config.directory).await?),
        };
        keys.rotate(plan).await
    }

    /// Sets up the WireGuard interface, its peers and the routes into it.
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

        // After this host has moved, `wireguard-go` keeps sending from the old address. Treating the port as unset
        // makes `configure` set it again, which opens a new socket.
        let mut device = Device::read(name).await?;
        if has_moved {
            device.port = None;
        }

        let mut wanted_peers = BTreeMap::new();
        let mut keys_to_reset = BTreeSet::new();
        let mut route_mtus = BTreeMap::new();
        let mut announced_endpoints = BTreeMap::new();
        for (id, link) in &mut self.links {
            let peer = &plan.peers[id];
            let Some(announcement) = &peer.announced else { continue };
            let key = announcement.key.to_string();
            let announced = announcement.endpoint;
            announced_endpoints.insert(*id, announced);

            let on_device = device.peers.get(&key);
            link.record_received(on_device.map_or(0, |peer| peer.received));
            link.record_endpoint(on_device.and_then(|peer| peer.endpoint));
            let previously_announced = self.applied_endpoints.get(id).copied();
            if previously_announced != Some(announced) {
                link.forget_endpoint();
            }

            // Reset a peer that is silent or has moved. A reset overwrites the endpoint that WireGuard has learnt.
            // A peer behind NAT stays reachable, because WireGuard learns the endpoint again from its next packet.
            let has_peer_moved = previously_announced.is_some_and(|previous| previous != announced);
            if link.is_silent() || has_peer_moved {
                keys_to_reset.insert(key.clone());
            }

            // While a peer does not answer, its other addresses are tried in turn.
            let mut endpoint = announced;
            if link.is_starting() || link.is_silent() {
                device.restart_handshake(name, &key).await?;
                let guesses = if link.is_unreached() { &self.server_addresses[..] } else { &[] };
                let alternatives: Vec<SocketAddr> = peer
                    .other_addresses
                    .iter()
                    .chain(guesses)
                    .filter(|address| is_outside(plan, **address))
                    .map(|address| SocketAddr::new(*address, announced.port()))
                    .collect();
                endpoint = link.next_endpoint(announced, &alternatives);
            }

            for prefix in &peer.prefixes {
                if !self.overlaps.contains_key(prefix) {
                    route_mtus.insert(prefix, link.route_mtu());
                }
            }
            let prefixes = peer.prefixes.iter().cloned().collect();
            wanted_peers
                .insert(key, wireguard::Peer { endpoint: Some(endpoint), prefixes, ..Default::default() });
        }

        let own_key = &self.keys.as_ref().expect("the caller has opened them").current;
        device.configure(name, own_key, port, &wanted_peers, &keys_to_reset).await?;
        self.applied_endpoints = announced_endpoints;

        let commands = Routes::read().await?.sync_commands(name, self.config.role, address, &route_mtus);
        routes::run(&commands).await
    }

    /// Runs one round of probes. Returns whether the tunnel should be reconciled now.
    pub(super) async fn probe(&mut self, plan: &OverlayPlan) -> bool {
        if self.links.is_empty() {
            tokio::time::sleep(limits::OVERLAY_CHECK_INTERVAL.into()).await;
            return true;
        }

        // A round probes a limited number of peers, so the peers take turns.
        let round = Duration::from(OVERLAY_PROBE_INTERVAL);
        let round_end = Instant::now() + round;
        let count = self.links.len().min(OVERLAY_PROBED_PEERS);
        let ids: Vec<NodeId> =
            self.links.keys().cycle().skip(self.next_probe_index).take(count).copied().collect();
        self.next_probe_index = (self.next_probe_index + count) % self.links.len();

        let probes: Vec<_> = ids.iter().map(|id| (plan.peers[id].address, SMALL)).collect();
        let pinger = self.open_pinger(plan);
        let round_trips = match &pinger {
            Some(pinger) => pinger.ping(&probes, round).await,
            None => vec![None; count],
        };

        let mut due_for_mtu = Vec::new();
        for (id, round_trip) in ids.iter().zip(round_trips) {
            let link = self.links.get_mut(id).expect("it was just listed");
            let peer = &plan.peers[id];
            let was_down = link.is_down();
            link.record(round_trip);
            if link.is_down() && !was_down {
                tracing::warn!(peer = %peer.name, "the overlay link is down");
            } else if was_down && !link.is_down() {
                tracing::info!(peer = %peer.name, "the overlay link is up");
            }
            if let Some(round_trip) = round_trip
                && link.is_mtu_due()
            {
                due_for_mtu.push((id, round_trip));
            }
        }

        // Measure the path MTU of a few links. If an MTU has changed, return at once so that the routes are updated.
        for (id, round_trip) in due_for_mtu.into_iter().take(MTU_LINKS) {
            let peer = &plan.peers[id];
            let (Some(pinger), Some(announcement)) = (&pinger, &peer.announced) else { continue };
            // Allow a few round trips and some slack, but no more than a whole round.
            let timeout = (round_trip * 4 + round / 5).min(round);
            let limit = underlay_address::mtu_limit(announcement.endpoint);
            let Some(mtu) = pinger.path_mtu(peer.address, limit, timeout).await else { continue };
            let has_changed = self.links.get_mut(id).expect("it was just listed").record_mtu(mtu);
            if has_changed {
                return true;
            }
        }
        tokio::time::sleep_until(round_end).await;

        // A new link that has not answered yet needs another handshake.
        if ids.iter().any(|id| self.links[id].is_starting()) {
            return true;
        }
        // If the last repair succeeded and the interface is missing, another program has deleted it.
        self.error.is_none() && !veth::exists(&self.name)
    }

    /// Opens the socket for probes, and records why that has failed.
    fn open_pinger(&mut self, plan: &OverlayPlan) -> Option<Pinger> {
        let result = Pinger::open(&self.name, plan.own.address);
        // A missing interface is no error of the probes: the next repair makes it, or says why not.
        self.probe_error = match &result {
            Err(error) if veth::exists(&self.name) => Some(format!("cannot probe the links: {error}")),
            _ => None,
        };
        result.ok()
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
        let mut announcement = None;
        if let Some(keys) = &self.keys
            && let Some(endpoint) = self.endpoint
        {
            let own = Announcement { key: keys.announced().clone(), endpoint, machine: self.machine };
            if plan.own.announced.as_ref() != Some(&own) {
                announcement = Some(own);
            }
        }

        // The worst links are reported first: those that are down, then those with the most loss.
        let mut links: Vec<_> =
            self.links.iter().filter_map(|(id, link)| link.link(&plan.peers[id])).collect();
        let links_down = links.iter().filter(|link| !link.is_up()).count() as u32;
        links.sort_by_key(|link| (link.is_up(), Reverse(link.loss_percent), link.peer.clone()));
        links.truncate(limits::OVERLAY_LINKS);

        let mut error = self.error.clone();
        if error.is_none() && !self.links.is_empty() {
            error.clone_from(&self.probe_error);
        }
        OverlayReport { announcement, error, is_outside: false, links, links_down }
    }
}

/// Whether packets to an address leave this host, and not through the tunnel, where they would be encrypted without end.
fn is_outside(plan: &OverlayPlan, address: IpAddr) -> bool {
    if address.is_loopback() || underlay_address::is_local(address) {
        return false;
    }

    let is_in_overlay = plan
        .peers
        .values()
        .chain([&plan.own])
        .flat_map(|peer| &peer.prefixes)
        .filter_map(|prefix| prefix.parse::<IpNet>().ok())
        .any(|network| network.contains(&address));
    !is_in_overlay
}
