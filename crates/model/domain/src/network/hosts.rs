//! The addresses of nodes and servers, which are closed to instances except for the ports of routes.
//!
//! Hosts report their addresses, and the leader records what differs from the log. A role that is silent keeps what it
//! reported last, until its node is revoked or removed, or its member removed. Reports are not verified, so they can name
//! only single addresses, and no machine opens a port at the interface of another. The reasons are in
//! docs/internals/network.md.

use crate::{
    decide::{Decision, Rejection, at_most, done},
    event::{Envelope, Event},
    network::overlay::{self, OverlayEvent},
    observed::Observed,
    state::{Node, NodeState, State},
};
use holdfast_types::{
    Digest, EnvId, Generation, NodeId, Timestamp, limits,
    network::{HostGroup, IpPrefix, is_routable},
    plan::{NodeRole, RouteMatch},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

/// Hosts in one event.
pub const CHANGES_MAX: usize = 64;

const USUAL_HTTP_PORT: u16 = 80;
const USUAL_HTTPS_PORT: u16 = 443;

/// The addresses of a node or server. Stored in events: its shape must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The addresses of the host's interfaces.
    pub own: BTreeSet<IpAddr>,
    /// Those at which clients reach it, also through NAT or a load balancer.
    pub public: BTreeSet<IpAddr>,
    /// The address of the host's tunnel endpoint.
    pub endpoint: Option<IpAddr>,
    /// The TLS listener of its edge; `None` without an edge that serves routes.
    pub tls: Option<SocketAddr>,
    /// The listener of its edge for plain HTTP.
    pub http: Option<SocketAddr>,
}

impl Host {
    fn is_edge(&self) -> bool {
        self.tls.is_some() || self.http.is_some()
    }

    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.own.iter().chain(&self.public).chain(&self.endpoint).copied()
    }

    /// The addresses that mask the host's instances. The public ones are left out: they may be those of a load balancer.
    pub(super) fn instance_sources(&self) -> impl Iterator<Item = IpAddr> {
        self.own.iter().chain(&self.endpoint).copied()
    }

    /// The host's addresses other than `known`, those first that are most likely reached from elsewhere.
    pub fn others(&self, known: Option<IpAddr>) -> impl Iterator<Item = IpAddr> + use<> {
        let mut all: Vec<IpAddr> = self.addresses().filter(|address| Some(*address) != known).collect();
        all.sort_by_key(|address| (!self.public.contains(address), is_private(address), *address));
        all.dedup();
        all.into_iter().take(limits::HOST_ADDRESSES_TRIED)
    }

    /// The ports that lead to a listener from one of the host's addresses. NAT may map the `usual` port to it.
    fn ports(&self, address: IpAddr, listener: Option<SocketAddr>, usual: u16) -> Vec<u16> {
        let Some(listener) = listener else { return Vec::new() };
        if !self.own.contains(&address) {
            return vec![listener.port(), usual];
        }
        // `[::]` includes IPv4.
        let is_wildcard = listener.ip().is_unspecified() && (listener.is_ipv6() || address.is_ipv4());
        if is_wildcard || listener.ip() == address { vec![listener.port()] } else { Vec::new() }
    }
}

const fn is_private(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// Returns the hosts whose current addresses differ from those recorded in the log. A removed host maps to `None`.
///
/// `servers` must list all cluster members. A member that did not answer is listed without interface addresses.
pub fn changes(
    state: &State,
    observed: &Observed,
    servers: &BTreeMap<NodeId, Host>,
    now: Timestamp,
) -> Vec<(NodeId, Option<Host>)> {
    let recorded = &state.network.hosts;

    // Nodes come before servers, because the changes are recorded in this order. A server may share its machine with an
    // edge. The ports of that edge stay open to instances only if the edge is recorded first.
    let mut hosts = Vec::new();
    for (id, node) in &state.nodes {
        let earlier = recorded.get(id).cloned().unwrap_or_default();
        hosts.push((*id, node_host(state, observed, *id, node, earlier)));
    }
    let server_hosts: Vec<(NodeId, Host)> =
        servers.iter().map(|(id, server)| (*id, server_host(server, recorded.get(id), &hosts))).collect();
    hosts.extend(server_hosts);

    // Record nothing until the cluster spans several machines and its edges have reported their ports.
    if recorded.is_empty() && !may_begin(state, observed, &hosts, now) {
        return Vec::new();
    }

    let mut changes = Vec::new();
    for (id, host) in hosts {
        let has_no_addresses = host == Host::default();
        let new_record = if has_no_addresses { None } else { Some(host) };
        if new_record.as_ref() != recorded.get(&id) {
            changes.push((id, new_record));
        }
    }
    for id in recorded.keys() {
        if !state.nodes.contains_key(id) && !servers.contains_key(id) {
            changes.push((*id, None));
        }
    }
    changes
}

/// The addresses of a server. One that does not answer keeps the interfaces that were recorded.
fn server_host(reported: &Host, recorded: Option<&Host>, nodes: &[(NodeId, Host)]) -> Host {
    let own = if reported.own.is_empty() {
        recorded.map(|host| host.own.clone()).unwrap_or_default()
    } else {
        routable(&reported.own)
    };
    let mut host = Host { own, public: routable(&reported.public), ..Host::default() };

    // Behind NAT, the address of a server also leads to an edge on its machine, which may not know it.
    if !host.own.is_empty()
        && let Some((_, edge)) = nodes.iter().find(|(_, node)| node.is_edge() && node.own == host.own)
    {
        host.tls = edge.tls;
        host.http = edge.http;
    }
    host
}

/// Whether a node is on the machine of a server, by their recorded addresses.
pub fn is_beside(state: &State, node: NodeId, server: NodeId) -> bool {
    let hosts = &state.network.hosts;
    hosts.get(&node).zip(hosts.get(&server)).is_some_and(|(node, server)| {
        !node.own.is_empty() && (node.own == server.own || !node.own.is_disjoint(&server.public))
    })
}

/// Whether the first addresses are to be recorded: not while all is on one machine, whose agent closes that by itself,
/// and not before the edges have named their ports.
fn may_begin(state: &State, observed: &Observed, hosts: &[(NodeId, Host)], now: Timestamp) -> bool {
    let all: BTreeSet<IpAddr> = hosts.iter().flat_map(|(_, host)| host.addresses()).collect();
    let has_others = hosts.iter().any(|(id, host)| {
        let knows_fewer = !host.own.is_empty() && host.own.len() < all.len();
        host.endpoint.is_some() || (has_role(state, *id, NodeRole::Agent) && knows_fewer)
    });
    if !has_others {
        return false;
    }

    let awaits_edge =
        state.nodes.keys().any(|id| has_role(state, *id, NodeRole::Edge) && observed.edge(*id).is_none());
    !awaits_edge || now >= observed.expiry(None)
}

fn has_role(state: &State, id: NodeId, role: NodeRole) -> bool {
    state.nodes.get(&id).is_some_and(|node| node.roles.contains(&role))
}

/// Updates the recorded addresses of a node with its leases and its endpoint.
pub(super) fn node_host(state: &State, observed: &Observed, id: NodeId, node: &Node, mut host: Host) -> Host {
    // What it has reported may be the addresses of others.
    if node.is_revoked {
        return Host::default();
    }

    let edge = observed.edge(id);
    let reporter = if node.roles.contains(&NodeRole::Agent) { observed.agent(id) } else { edge };
    if let Some(role) = reporter {
        host.own = routable(&role.ports.addresses);
    }
    if let Some(announced) = state.overlay.announced(id) {
        host.endpoint = routable(&[announced.endpoint.ip()]).pop_first();
    }
    if let Some(listeners) = edge.and_then(|edge| edge.ports.http.as_ref()) {
        host.public = routable(&listeners.public);
        host.tls = listeners.tls.map(without_scope);
        host.http = if listeners.plain_error.is_none() { listeners.plain.map(without_scope) } else { None };
    }
    if node.state == NodeState::Disabled {
        host.tls = None;
        host.http = None;
    }
    host
}

/// Events do not store the scope of an IPv6 address.
fn without_scope(listener: SocketAddr) -> SocketAddr {
    SocketAddr::new(listener.ip(), listener.port())
}

pub(super) fn routable<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> BTreeSet<IpAddr> {
    addresses.into_iter().map(IpAddr::to_canonical).filter(is_routable).take(limits::HOST_ADDRESSES).collect()
}

/// Records the result of [`changes`].
pub(crate) fn record(hosts: &[(NodeId, Option<Host>)]) -> Result<Decision, Rejection> {
    at_most("hosts in one event", hosts.len(), CHANGES_MAX)?;
    let event = Event::Overlay(OverlayEvent::AddressesChanged { hosts: hosts.to_vec() });
    Ok(done(vec![event], format!("recorded the addresses of {} hosts", hosts.len())))
}

/// The networks that an edge or a proxy may see connections of instances come from: the prefixes of agents, and the
/// addresses of their hosts, which mask them. Every edge asks with each lease, so a server keeps this between requests.
#[derive(Debug, Default)]
pub struct InstanceSources {
    /// The generation of the overlay that `networks` was computed for. It changes with nodes, prefixes and addresses.
    generation: Generation,
    networks: Arc<BTreeSet<IpPrefix>>,
    /// This has read `networks`, and is not finished.
    hasher: Sha256,
}

impl InstanceSources {
    /// Reads all nodes of the state.
    pub fn new(state: &State) -> Self {
        let mut networks = BTreeSet::new();
        for (id, node) in state.nodes.iter().filter(|(_, node)| node.roles.contains(&NodeRole::Agent)) {
            networks.extend(node.prefixes());
            if let Some(host) = state.network.hosts.get(id) {
                networks.extend(host.instance_sources().map(IpPrefix::from));
            }
        }
        let hasher = networks.iter().copied().fold(Sha256::new(), hash_network);
        Self { generation: overlay::generation(state), networks: networks.into(), hasher }
    }

    /// Reads a newer state. Networks that are unchanged stay shared with the edges that have confirmed them.
    #[must_use]
    pub fn updated(&self, state: &State) -> Self {
        let mut new = Self::new(state);
        if new.networks == self.networks {
            new.networks = self.networks();
        }
        new
    }

    /// The networks that all edges get.
    pub fn networks(&self) -> Arc<BTreeSet<IpPrefix>> {
        Arc::clone(&self.networks)
    }

    /// Whether `state` still has the nodes and addresses that were read. This takes constant time.
    pub fn is_current(&self, state: &State) -> bool {
        self.generation == overlay::generation(state)
    }

    /// The list for an edge whose machine has the addresses `own`. They are added because a single host is not recorded.
    pub fn list(&self, own: &BTreeSet<IpAddr>) -> BTreeSet<IpPrefix> {
        let mut all = BTreeSet::clone(&self.networks);
        all.extend(Self::own_part(own));
        all
    }

    /// What [`Self::list`] adds to the networks that all edges get.
    pub fn own_part(own: &BTreeSet<IpAddr>) -> BTreeSet<IpPrefix> {
        routable(own).into_iter().map(IpPrefix::from).collect()
    }

    /// A digest that changes whenever [`Self::list`] does. Its cost does not grow with the cluster.
    pub fn digest(&self, own: &BTreeSet<IpAddr>) -> Digest {
        let hasher = routable(own).into_iter().map(IpPrefix::from).fold(self.hasher.clone(), hash_network);
        Digest::from_sha256(hasher.finalize().into())
    }
}

fn hash_network(hasher: Sha256, network: IpPrefix) -> Sha256 {
    hasher.chain_update(format!("{network}\n"))
}

/// The part of an agent's plan that lists all hosts. It changes seldom, so a server keeps it between plans.
#[derive(Debug, Default)]
pub struct HostList {
    /// The generations that it was computed for: that of the overlay, and that of the ports of edges.
    generations: [Generation; 2],
    /// The overlay addresses of all edges.
    pub(super) edges: BTreeSet<Ipv6Addr>,
    pub(super) groups: Vec<HostGroup>,
}

impl HostList {
    /// Reads all nodes and routes of the state.
    pub fn new(state: &State) -> Self {
        let edges = state.nodes.values().filter(|node| node.roles.contains(&NodeRole::Edge));
        Self {
            generations: Self::generations_of(state),
            edges: edges.map(|node| node.overlay_address()).collect(),
            groups: groups(state),
        }
    }

    /// Whether `state` still has the hosts and ports that were read. This takes constant time.
    pub fn is_current(&self, state: &State) -> bool {
        self.generations == Self::generations_of(state)
    }

    fn generations_of(state: &State) -> [Generation; 2] {
        [overlay::generation(state), state.network.all_changed]
    }
}

/// Groups the addresses of all hosts by the ports that instances may reach there.
fn groups(state: &State) -> Vec<HostGroup> {
    if state.network.hosts.is_empty() {
        return Vec::new();
    }
    let has_http = http_routes(state).next().is_some();

    // Collect the listeners by address, and then by machine, because several machines may report the same address.
    // A machine is identified by the set of its interface addresses.
    let mut machines_by_address = BTreeMap::<IpAddr, BTreeMap<&BTreeSet<IpAddr>, Listeners>>::new();
    for host in state.network.hosts.values() {
        for address in host.addresses() {
            let machines = machines_by_address.entry(address).or_default();
            let listeners = machines.entry(&host.own).or_default();
            listeners.is_edge |= host.is_edge();
            listeners.ports.extend(host.ports(address, host.tls, USUAL_HTTPS_PORT));
            // Open the HTTP port only if a route uses it. Otherwise another program may be listening there.
            if has_http {
                listeners.ports.extend(host.ports(address, host.http, USUAL_HTTP_PORT));
            }
        }
    }

    // Merge the listeners of each address, and group the addresses that end up with the same ones.
    let mut addresses_by_listeners = BTreeMap::<Listeners, BTreeSet<IpAddr>>::new();
    for (address, machines) in machines_by_address {
        let listeners = merged_listeners(address, &machines);
        addresses_by_listeners.entry(listeners).or_default().insert(address);
    }

    let mut groups = Vec::new();
    for (Listeners { is_edge, mut ports }, addresses) in addresses_by_listeners {
        if is_edge {
            ports.extend(state.route_keys.keys().filter_map(tcp_port));
        }
        ports.retain(|port| !limits::HOLDFAST_PORTS.contains(port));
        groups.push(HostGroup { addresses, ports });
    }
    groups
}

const fn tcp_port(key: &RouteMatch) -> Option<u16> {
    match key {
        RouteMatch::Tcp { listen } => Some(*listen),
        RouteMatch::Tls { .. } | RouteMatch::Http { .. } | RouteMatch::Udp { .. } => None,
    }
}

/// The listeners of one address.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Listeners {
    is_edge: bool,
    ports: BTreeSet<u16>,
}

/// What all machines open that have the address on an interface; without one, what any machine opens. A machine is known
/// by the addresses of its interfaces.
fn merged_listeners(address: IpAddr, machines: &BTreeMap<&BTreeSet<IpAddr>, Listeners>) -> Listeners {
    let owners = machines.iter().filter(|(own, _)| own.contains(&address)).map(|(_, open)| open.clone());
    let of_all =
        owners.reduce(|a, b| Listeners { is_edge: a.is_edge && b.is_edge, ports: &a.ports & &b.ports });
    of_all.unwrap_or_else(|| {
        machines.values().fold(Listeners::default(), |a, b| Listeners {
            is_edge: a.is_edge || b.is_edge,
            ports: &a.ports | &b.ports,
        })
    })
}

fn http_routes(state: &State) -> impl Iterator<Item = &RouteMatch> {
    state.route_keys.keys().filter(|key| matches!(key, RouteMatch::Http { .. }))
}

impl State {
    /// The recorded addresses of a node or server.
    pub fn host(&self, id: NodeId) -> Option<&Host> {
        self.network.hosts.get(&id)
    }

    /// Whether the addresses of any host are recorded. They are not while the whole cluster is on one machine.
    pub fn has_recorded_hosts(&self) -> bool {
        !self.network.hosts.is_empty()
    }

    pub(crate) fn apply_addresses(&mut self, envelope: &Envelope, hosts: &[(NodeId, Option<Host>)]) {
        for (id, host) in hosts {
            match host {
                Some(host) => self.network.hosts.insert(*id, host.clone()),
                None => self.network.hosts.remove(id),
            };
        }
        self.network.all_changed = self.generation_of(envelope.id);
    }

    /// Notes that a route may lead to other ports of the instances of its environment.
    pub(crate) fn touch_routed_ports(&mut self, envelope: &Envelope, env: EnvId) {
        if !self.network.hosts.is_empty() {
            let nodes: BTreeSet<NodeId> = self.instances_of(env).map(|(_, instance)| instance.node).collect();
            nodes.into_iter().for_each(|node| self.touch_node_plan(envelope, node));
        }
    }

    /// Notes that a route was added or removed. It may open or close a port of all edges.
    pub(crate) fn touch_edge_ports(&mut self, envelope: &Envelope, route: &RouteMatch) {
        if self.network.hosts.is_empty() {
            return;
        }
        let has_own_port = match route {
            RouteMatch::Tcp { .. } => true,
            RouteMatch::Http { .. } => http_routes(self).all(|other| other == route),
            RouteMatch::Tls { .. } | RouteMatch::Udp { .. } => false,
        };
        if has_own_port {
            self.network.all_changed = self.generation_of(envelope.id);
        }
    }
}
