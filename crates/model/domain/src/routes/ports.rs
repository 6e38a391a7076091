//! Which TCP and UDP ports a route may listen on.
//!
//! An edge listens on the machine's own addresses, beside everything else there. A route on the port of the API would
//! take the place of a server that restarts, and receive the tokens of its clients. Therefore
//! - no route gets a port that Holdfast itself uses; edges refuse it as well, whatever their plan says;
//! - developers choose from a range, and roles that may work on the machines choose any other port;
//! - a port that another program listens on is taken only by a request that names it.
//!
//! Only new routes are checked: an environment keeps the ports that it has.

use crate::{
    event::{Actor, Event},
    observed::Observed,
    state::{Holder, Scope, State},
};
use holdfast_types::{
    HostName, Name, NodeId, PortRange,
    git::Privilege,
    limits::{HOLDFAST_PORTS, HOLDFAST_UDP_PORTS},
    manifest::Manifest,
    plan::{HttpListeners, NodeRole, RouteMatch},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// What a server knows of ports and edges when a command is decided.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// The ports that developers choose from.
    pub range: PortRange,
    /// The ports that Holdfast itself uses, besides its usual ones.
    pub reserved: BTreeSet<u16>,
    /// Those that other programs listen on, each with a node where one does.
    pub in_use: BTreeMap<RouteMatch, Name>,
    /// Those of them that the request takes all the same.
    pub confirmed: BTreeSet<u16>,
    pub server_names: BTreeSet<HostName>,
    /// The ports on which edges serve HTTP routes.
    pub edges: EdgePorts,
}

/// The ports of HTTP routes, unless they are the usual ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EdgePorts {
    /// The port for plain HTTP, if it is not 80.
    pub plain: Option<u16>,
    /// The port for HTTPS, if it is not 443.
    pub tls: Option<u16>,
}

impl EdgePorts {
    /// The ports of the oldest edge that has reported.
    pub fn known(state: &State, observed: &Observed) -> Self {
        match listeners(state, observed).next() {
            Some(http) if !is_behind_local_proxy(http) => {
                Self { plain: unusual_port(http.plain, 80), tls: unusual_port(http.tls, 443) }
            }
            _ => Self::default(),
        }
    }

    /// The URL of the host of an HTTP route, without a path.
    pub fn url(self, host: &HostName) -> String {
        let (scheme, port) = if host.is_local() { ("http", self.plain) } else { ("https", self.tls) };
        format!("{scheme}://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default())
    }
}

fn unusual_port(listener: Option<SocketAddr>, usual: u16) -> Option<u16> {
    listener.map(|address| address.port()).filter(|port| *port != usual)
}

/// Whether visitors reach an edge only through a proxy on its machine, which has the usual ports.
fn is_behind_local_proxy(http: &HttpListeners) -> bool {
    http.plain.is_some_and(|plain| {
        plain.ip().is_loopback() && http.trusted_proxies.iter().any(|proxy| proxy.contains(plain.ip()))
    })
}

/// Whether such proxies have the certificates, so that Holdfast needs none.
pub fn proxies_have_certificates(state: &State, observed: &Observed) -> bool {
    let mut edges = listeners(state, observed).peekable();
    observed.is_acme_off && edges.peek().is_some() && edges.all(is_behind_local_proxy)
}

/// The listeners of the edges that serve HTTP routes, the oldest first.
pub(crate) fn listeners<'a>(
    state: &'a State,
    observed: &'a Observed,
) -> impl Iterator<Item = &'a HttpListeners> {
    let nodes =
        observed.nodes.iter().filter(|(id, _)| state.nodes.contains_key(*id) && !state.is_disabled(**id));
    nodes.filter_map(|(_, seen)| seen.edge.as_ref()?.ports.http.as_ref())
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PortRefusal {
    #[error(
        "routes[{index}].listen: port {port} is used by Holdfast itself; choose another one, for example \
         from {range}"
    )]
    Reserved { index: usize, port: u16, range: PortRange },
    #[error(
        "a developer cannot take port {port}: choose one from {range}, or have an owner, admin or \
         operator apply it once"
    )]
    OutOfRange { port: u16, range: PortRange },
    #[error(
        "another program listens on port {port} of node {node}: choose another port from {range}, or have an owner, \
         admin or operator apply it once"
    )]
    InUse { port: u16, node: Name, range: PortRange },
    #[error(
        "another program listens on port {port} of node {node}, and the route would replace it when it ends: \
         confirm that with holdfast apply --take-port {port}, or choose another port"
    )]
    Unconfirmed { port: u16, node: Name },
    #[error("a service principal takes port {port} from another program only with the scope {scope}")]
    Unscoped { port: u16, scope: String },
}

impl PortRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Reserved { .. } => "invalid_manifest",
            Self::OutOfRange { .. } | Self::Unscoped { .. } => "forbidden",
            Self::InUse { .. } => "conflict",
            Self::Unconfirmed { .. } => "confirmation_required",
        }
    }
}

impl Ports {
    /// What the log and the nodes say now.
    pub fn known(state: &State, observed: &Observed) -> Self {
        let mut reserved = of_servers(state, observed);
        let mut in_use = BTreeMap::new();
        for (id, reports) in &observed.nodes {
            let Some(node) = state.nodes.get(id) else { continue };
            reserved.extend(reports.own_ports());

            let Some(edge) = &reports.edge else { continue };
            for &listen in &edge.ports.others {
                in_use.insert(RouteMatch::Tcp { listen }, node.name.clone());
            }
            for &listen in &edge.ports.others_udp {
                in_use.insert(RouteMatch::Udp { listen }, node.name.clone());
            }
        }

        Self {
            range: observed.route_ports,
            reserved,
            in_use,
            confirmed: BTreeSet::new(),
            server_names: observed.server_names.clone(),
            edges: EdgePorts::known(state, observed),
        }
    }

    /// Why a manifest would be refused for its ports, as far as its routes would be new.
    pub fn refusals(&self, state: &State, actor: Actor, manifest: &Manifest) -> Vec<PortRefusal> {
        let routes = manifest.routes.iter().enumerate();
        let new = routes.filter_map(|(index, route)| Some((index, new_port(state, route)?)));

        let mut refusals = Vec::new();
        for (index, key) in new {
            let actor = state.lender(actor, &Privilege::Route(key.clone()));
            refusals.extend(self.check(state, actor, index, &key).err());
        }
        refusals
    }

    /// Whether only an operator may add this route: for its port, or because it is a wildcard over the name of a server.
    pub(crate) fn needs_operator(&self, key: &RouteMatch) -> bool {
        if let Some(port) = key.listen() {
            return !self.range.contains(port) || self.in_use.contains_key(key);
        }

        let Some(host) = key.host() else { return false };
        host.wildcard_parent().is_some() && self.server_names.iter().any(|name| host.covers(name.as_str()))
    }

    /// Whether a manifest asks for a port that no route has, or for a URL.
    pub fn are_needed_for(state: &State, manifest: &Manifest) -> bool {
        manifest.routes.iter().any(|route| new_port(state, route).is_some())
            || manifest.route_references().next().is_some()
    }

    /// Checks the port of a new route, which stands at this place of its manifest.
    pub(crate) fn check(
        &self,
        state: &State,
        actor: Actor,
        index: usize,
        key: &RouteMatch,
    ) -> Result<(), PortRefusal> {
        let Some(port) = key.listen() else { return Ok(()) };
        let range = self.range;
        let is_privileged = is_privileged(state, actor);
        if HOLDFAST_PORTS.contains(&port) || self.reserved.contains(&port) || is_own_udp(state, key) {
            return Err(PortRefusal::Reserved { index, port, range });
        }
        if !is_privileged && !range.contains(port) {
            return Err(PortRefusal::OutOfRange { port, range });
        }
        match self.in_use.get(key).cloned() {
            None => Ok(()),
            Some(node) if !is_privileged => Err(PortRefusal::InUse { port, node, range }),
            Some(node) if !self.confirmed.contains(&port) => Err(PortRefusal::Unconfirmed { port, node }),
            Some(_) => match lacks_scope(state, actor) {
                Some(scope) => Err(PortRefusal::Unscoped { port, scope: scope.as_str().to_owned() }),
                None => Ok(()),
            },
        }
    }

    /// What the verdict says of new routes that take the place of another program; mostly nothing.
    pub(crate) fn takeover_note(&self, events: &[Event]) -> String {
        let taken = events.iter().filter_map(|event| match event {
            Event::RouteRequested { matches, .. } => Some((matches, self.in_use.get(matches)?)),
            _ => None,
        });
        taken
            .map(|(port, node)| format!("; confirmed: {port}, which another program uses on {node}"))
            .collect()
    }
}

fn new_port(state: &State, route: &holdfast_types::manifest::Route) -> Option<RouteMatch> {
    route.key().filter(|key| key.listen().is_some() && !state.route_keys.contains_key(key))
}

/// Whether it is a UDP port of the resolver or of the overlay.
pub(crate) fn is_own_udp(state: &State, key: &RouteMatch) -> bool {
    let RouteMatch::Udp { listen } = key else { return false };
    let mut announced = state.nodes.keys().filter_map(|id| state.overlay.announced(*id));
    HOLDFAST_UDP_PORTS.contains(listen) || announced.any(|node| node.endpoint.port() == *listen)
}

/// Whether a port outside of the range may be taken: by those who may work on the machines.
pub(crate) fn is_privileged(state: &State, actor: Actor) -> bool {
    actor == Actor::System || state.operates_cluster(actor)
}

/// What a service principal would need to confirm that a port is taken from another program, and has not.
fn lacks_scope(state: &State, actor: Actor) -> Option<Scope> {
    let Actor::Token(id) = actor else { return None };
    let Some(Holder::Service(scopes)) = &state.tokens.get(&id)?.holder else { return None };
    Some(Scope::of_act("apply take-port")).filter(|needed| !scopes.contains(needed))
}

/// The ports of the API and of members, as this server and the log know them.
pub(crate) fn of_servers(state: &State, observed: &Observed) -> BTreeSet<u16> {
    let mut ports: BTreeSet<u16> = observed.listens.iter().copied().collect();
    for member in state.members.values().filter(|member| member.is_present()) {
        ports.extend(port_of_address(&member.peer));
        ports.extend(port_of_url(&member.api));
    }
    ports
}

fn port_of_address(address: &str) -> Option<u16> {
    let (_, port) = address.rsplit_once(':')?;
    port.parse().ok()
}

fn port_of_url(url: &str) -> Option<u16> {
    let (scheme, rest) = url.split_once("://")?;
    let host = rest.split(['/', '#', '?']).next()?;
    let default_port = if scheme == "https" { 443 } else { 80 };
    Some(port_of_address(host).unwrap_or(default_port))
}

/// The ports that the edge of a node must not open, besides Holdfast's usual ones and those that it knows itself. None
/// while a role of the node has not been heard of: what that uses is not known yet.
pub fn reserved_on(state: &State, observed: &Observed, id: NodeId) -> Option<BTreeSet<u16>> {
    let node = state.nodes.get(&id)?;
    let reports = observed.nodes.get(&id)?;
    let have_all_reported = node.roles.iter().all(|role| match role {
        NodeRole::Agent => reports.agent.is_some(),
        NodeRole::Edge => reports.edge.is_some(),
    });
    if !have_all_reported {
        return None;
    }

    let mut ports = of_servers(state, observed);
    ports.extend(reports.own_ports());
    Some(ports)
}
