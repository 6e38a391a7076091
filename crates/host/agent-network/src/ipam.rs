//! Assigns IPv4 addresses to instances. They are used only on their host, so each agent chooses a range that its host does
//! not use otherwise.
//!
//! The first address of the range is the gateway and resolver of the instances. An instance keeps its address until it is
//! deleted.
//!
//! This also assigns the interface groups of environments (`firewall.rs`). Their numbers are derived from the range: ranges
//! do not overlap, so the groups of agents on the same machine are different.

use crate::veth::{Endpoint, UNREACHABLE_METRIC};
use holdfast_agent_host::{
    command::{self, ToolError},
    paths::AgentPaths,
    preflight::Tools,
};
use holdfast_types::{
    EnvId, InstanceId,
    network::{IPV4_RANGES, IpPrefix},
};
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use serde::Deserialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    ops::RangeInclusive,
    path::Path,
};

/// The prefix of the names of overlay interfaces.
pub const OVERLAY: &str = "hfw";
/// The prefix length of an automatic range: 4,093 instances.
const BITS: u8 = 20;
/// The prefix lengths of configured ranges: 13 to 65,533 instances.
const NAMED_BITS: RangeInclusive<u8> = 16..=28;
/// The networks for automatic ranges: private ones (RFC 1918), rarely used ones first, and finally the one for benchmarks
/// (RFC 2544).
const NETWORKS: [(Ipv4Addr, u8); 5] = [
    (Ipv4Addr::new(10, 128, 0, 0), 9),
    (Ipv4Addr::new(10, 0, 0, 0), 9),
    (Ipv4Addr::new(172, 16, 0, 0), 12),
    (Ipv4Addr::new(192, 168, 0, 0), 16),
    (Ipv4Addr::new(198, 18, 0, 0), 15),
];
/// Routes with a shorter prefix are default routes. Some VPNs use one for each half of the address space.
const DEFAULT_ROUTE_BITS: u8 = 7;
/// Routes with a shorter prefix, such as that of a VPN to 10.0.0.0/8, summarise networks: the overlay may take a part.
const LAN_BITS: u8 = 16;
/// The interface groups of all agents have this bit. So they do not collide with groups that administrators use.
pub const GROUPS: u32 = 1 << 30;

/// Lists the routes of all tables, which include the addresses of the host.
const ROUTES: [&str; 6] = ["-json", "-4", "route", "show", "table", "all"];

/// There is no range for the IPv4 addresses of instances.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    /// The configured range is too small, too large, or reserved.
    #[error(
        "invalid instance address range {0}: expected a private network of /{first} to /{last}, as in \
         10.200.0.0/20",
        first = NAMED_BITS.start(), last = NAMED_BITS.end()
    )]
    Unfit(Ipv4Net),
    /// The host already uses it.
    #[error("the address range {range} is already in use on this host ({by}); {}", advice(*free))]
    Taken {
        /// The configured range.
        range: Ipv4Net,
        /// The route to it.
        by: String,
        free: Option<Ipv4Net>,
    },
    /// The host has routes to all private networks.
    #[error(
        "this host has routes to every private IPv4 network; configure a range that its network does not use: --instance-range 10.200.0.0/20"
    )]
    NoneFree,
    /// `ip` failed.
    #[error("the IPv4 addresses of instances cannot be prepared: {0}")]
    Tool(String),
}

impl From<ToolError> for RangeError {
    fn from(error: ToolError) -> Self {
        Self::Tool(error.to_string())
    }
}

fn advice(free: Option<Ipv4Net>) -> String {
    match free {
        Some(free) => {
            format!("omit --instance-range, or use a free one: --instance-range {free}")
        }
        None => "configure another with --instance-range".to_owned(),
    }
}

/// All addresses of the range are in use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "all addresses of {0} are used by instances; drain this node and give it a larger range with --instance-range"
)]
pub struct Exhausted(Ipv4Net);

/// The address range of one agent.
#[derive(Debug)]
pub struct AddressPool {
    range: Ipv4Net,
    /// Why it is not the configured range.
    refusal: Option<String>,
    /// A network of the host that overlapped at the last check.
    overlap: Mutex<Option<String>>,
    assigned: Mutex<BTreeMap<InstanceId, (EnvId, Endpoint)>>,
}

/// A route in the output of `ip -json`.
#[derive(Clone, Debug, Deserialize)]
pub struct Route {
    dst: String,
    #[serde(default)]
    dev: String,
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    pub gateway: Option<Ipv4Addr>,
}

impl Route {
    /// Whether it leads anywhere, instead of blocking packets.
    fn is_forwarding(&self) -> bool {
        !["unreachable", "blackhole", "prohibit", "throw"].contains(&&*self.kind)
    }

    /// The route's destination, unless it is a default route or blocks packets.
    fn network(&self) -> Option<Ipv4Net> {
        let network = self.dst.parse().or_else(|_| self.dst.parse::<Ipv4Addr>().map(Ipv4Net::from)).ok()?;
        (self.is_forwarding() && network.prefix_len() > DEFAULT_ROUTE_BITS).then_some(network)
    }

    fn overlaps(&self, range: Ipv4Net) -> bool {
        self.network().is_some_and(|network| network.contains(&range) || range.contains(&network))
    }

    /// Whether it leads to a single network of this host, and not into the overlay or to a summary of networks.
    fn is_to_lan(&self) -> bool {
        !self.dev.starts_with(OVERLAY)
            && self.network().is_some_and(|network| network.prefix_len() >= LAN_BITS)
    }

    /// Whether it was created by an agent with this range.
    fn is_own(&self, range: Ipv4Net) -> bool {
        (self.dev.starts_with("hf") && !self.dev.starts_with(OVERLAY))
            || self.dst == gateway_of(range).to_string()
    }
}

/// A route of the host that overlaps with a range.
fn conflict<'a>(range: Ipv4Net, routes: impl IntoIterator<Item = &'a Route>) -> Option<String> {
    let route = routes.into_iter().find(|route| route.overlaps(range))?;
    Some(format!("{} on {}", route.dst, route.dev))
}

/// The first free range. The search starts at a position that depends on the agent, so that agents that start at the same
/// time choose different ranges.
fn choose(seed: u32, routes: &[Route]) -> Option<Ipv4Net> {
    for (first, bits) in NETWORKS {
        let network = Ipv4Net::new(first, bits).expect("fewer than 32 bits");
        let mut ranges: Vec<Ipv4Net> = network.subnets(BITS).expect("they are larger").collect();
        let start = seed as usize % ranges.len();
        ranges.rotate_left(start);

        for range in ranges {
            if !is_reserved_for_cluster(range) && conflict(range, routes).is_none() {
                return Some(range);
            }
        }
    }
    None
}

/// Whether the cluster may take this range later.
fn is_reserved_for_cluster(range: Ipv4Net) -> bool {
    IPV4_RANGES.iter().any(|reserved| reserved.contains(range.network().into()))
}

fn gateway_of(range: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(range.network().to_bits() + 1)
}

/// The input for choosing the range of an agent.
#[derive(Clone, Copy, Debug)]
struct RangeRequest<'a> {
    configured: Option<Ipv4Net>,
    /// The range of the previous agent.
    stored: Option<Ipv4Net>,
    /// Whether instances are connected with addresses of the stored range.
    is_in_use: bool,
    /// Whether there are instances. Then a wrong configuration must not stop the agent.
    has_instances: bool,
    seed: u32,
    routes: &'a [Route],
}

impl RangeRequest<'_> {
    /// A route of the host that overlaps with a range, except those of this agent.
    fn conflict(&self, range: Ipv4Net) -> Option<String> {
        if self.stored == Some(range) {
            conflict(range, self.routes.iter().filter(|route| !route.is_own(range)))
        } else {
            conflict(range, self.routes)
        }
    }

    /// Chooses the range. The text says why it is not the configured one.
    fn choose(&self) -> Result<(Ipv4Net, Option<String>), RangeError> {
        if self.is_in_use
            && let Some(stored) = self.stored
        {
            let other = self.configured.filter(|configured| configured.trunc() != stored);
            let refusal = other.map(|configured| {
                format!(
                    "instances keep their addresses of {stored}; to use {configured}, drain this node and restart its agent"
                )
            });
            return Ok((stored, refusal));
        }
        let Some(configured) = self.configured else { return Ok((self.any()?, None)) };
        match self.refusal(configured) {
            None => Ok((configured.trunc(), None)),
            Some(refusal) if self.has_instances => Ok((self.any()?, Some(refusal.to_string()))),
            Some(refusal) => Err(refusal),
        }
    }

    fn refusal(&self, range: Ipv4Net) -> Option<RangeError> {
        if !NAMED_BITS.contains(&range.prefix_len()) || !is_for_hosts(range) {
            return Some(RangeError::Unfit(range));
        }
        let by = self.conflict(range.trunc())?;
        Some(RangeError::Taken { range, by, free: choose(self.seed, self.routes) })
    }

    /// The stored range, or any free one.
    fn any(&self) -> Result<Ipv4Net, RangeError> {
        if let Some(stored) = self.stored
            && self.conflict(stored).is_none()
        {
            return Ok(stored);
        }
        choose(self.seed, self.routes).ok_or(RangeError::NoneFree)
    }
}

fn is_for_hosts(range: Ipv4Net) -> bool {
    let first = range.network();
    !(first.is_loopback()
        || first.is_multicast()
        || first.is_link_local()
        || matches!(first.octets()[0], 0 | 240..))
}

/// A message about a network of the host that overlaps with the range in use.
fn overlap(range: Ipv4Net, routes: &[Route]) -> Option<String> {
    let by = conflict(range, routes.iter().filter(|route| !route.is_own(range)))?;
    Some(format!(
        "the addresses of instances, {range}, overlap with a network of this host ({by}), which they cannot reach completely; drain this node and restart its agent to change them"
    ))
}

/// A message if the IPv4 addresses of the agent with this data directory overlap with a network of its host.
pub fn address_overlap(data_dir: &Path) -> Option<String> {
    let paths = AgentPaths::new(&data_dir.canonicalize().ok()?);
    let range = std::fs::read_to_string(&paths.instance_range).ok()?.trim().parse().ok()?;
    overlap(range, &routes_now())
}

/// The IPv4 routes of this host; empty if `ip` fails. Blocks.
pub fn routes_now() -> Vec<Route> {
    let Ok(ip) = holdfast_agent_host::preflight::find("ip", "iproute2") else { return Vec::new() };
    let listed = command::run_blocking(&ip, &ROUTES);
    listed.ok().and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

/// The networks of both families that this host has addresses in or routes to, each with its interface. Routes of
/// Holdfast are left out. Empty if `ip` fails. Blocks.
pub fn host_networks() -> BTreeMap<IpPrefix, String> {
    let mut networks = Vec::new();
    for family in ["-4", "-6"] {
        for ListedRoute { dst, dev, kind } in list_routes(family).unwrap_or_default() {
            let route = Route { dst, dev, kind, gateway: None };
            let Some(network) = parse_destination(&route.dst) else { continue };
            let is_default = network.length() <= DEFAULT_ROUTE_BITS;
            let is_of_holdfast = route.dev.starts_with("hf");
            if route.is_forwarding() && !is_default && !is_of_holdfast {
                networks.push((network, format!("on {}", route.dev)));
            }
        }
    }

    // A router with a full table has too many, so only the largest networks are kept.
    networks.sort_by_key(|(network, _)| network.length());
    networks.into_iter().take(holdfast_types::limits::HOST_NETWORKS).collect()
}

/// A route of either family in the output of `ip -json`. [`Route`] cannot parse an IPv6 gateway.
#[derive(Deserialize)]
struct ListedRoute {
    dst: String,
    #[serde(default)]
    dev: String,
    #[serde(default, rename = "type")]
    kind: String,
}

fn list_routes(family: &str) -> Option<Vec<ListedRoute>> {
    let ip = holdfast_agent_host::preflight::find("ip", "iproute2").ok()?;
    let text = command::run_blocking(&ip, &["-json", family, "route", "show", "table", "all"]).ok()?;
    serde_json::from_str(&text).ok()
}

/// Parses the destination of a route. `ip` prints a single address without its length.
fn parse_destination(text: &str) -> Option<IpPrefix> {
    if let Ok(network) = text.parse() {
        return Some(network);
    }
    [128, 32].into_iter().find_map(|length| format!("{text}/{length}").parse().ok())
}

/// The IPv4 prefixes of nodes that a route into the overlay would take from a network of this host, each with a message.
/// Only joining hosts are checked at their enrolment, and networks may be added later.
pub async fn overlaps(prefixes: impl Iterator<Item = &String>) -> BTreeMap<String, String> {
    let prefixes: Vec<Ipv4Net> = prefixes.filter_map(|prefix| prefix.parse().ok()).collect();
    let routes = tokio::task::spawn_blocking(routes_now).await.unwrap_or_default();
    shadowing(&prefixes, &routes)
}

fn shadowing(prefixes: &[Ipv4Net], routes: &[Route]) -> BTreeMap<String, String> {
    let lan_routes: Vec<&Route> = routes.iter().filter(|route| route.is_to_lan()).collect();
    let mut messages = BTreeMap::new();
    for prefix in prefixes {
        let Some(by) = conflict(*prefix, lan_routes.iter().copied()) else { continue };
        let text = format!(
            "the node prefix {prefix} overlaps with a network of this host ({by}) and is not routed; set another --ipv4-range and join its node again"
        );
        messages.insert(prefix.to_string(), text);
    }
    messages
}

/// Reads the address and group that an earlier agent has stored for an instance.
fn stored_endpoint(paths: &AgentPaths, id: InstanceId) -> Option<Endpoint> {
    let bytes = std::fs::read(&paths.instance(id).endpoint).ok()?;
    serde_json::from_slice(&bytes).ok()
}

impl AddressPool {
    /// Chooses the IPv4 range for instances, and assigns its first address to the host.
    ///
    /// Each of the existing `instances` keeps its previous address if possible, and otherwise gets a new one.
    pub async fn open(
        tools: &Tools,
        paths: &AgentPaths,
        configured: Option<Ipv4Net>,
        instances: &[(InstanceId, EnvId)],
    ) -> Result<Self, RangeError> {
        let file = &paths.instance_range;
        let stored = std::fs::read_to_string(file).ok().and_then(|text| text.trim().parse::<Ipv4Net>().ok());

        // Load the stored addresses that lie in the stored range. The range is in use if one of their instances still
        // has its network interface.
        let mut assigned = BTreeMap::new();
        for (id, env) in instances {
            if let Some(endpoint) = stored_endpoint(paths, *id)
                && stored.is_some_and(|stored| stored.contains(&endpoint.address))
            {
                assigned.insert(*id, (*env, endpoint));
            }
        }
        let is_in_use = assigned.keys().any(|id| crate::veth::exists(&crate::veth::host_end(*id)));
        let has_instances = !instances.is_empty();

        // Choose a range and claim it. If another agent has claimed the range first, read the routes and choose again.
        // A `refusal` explains why the configured range was not chosen.
        let (range, refusal) = loop {
            let routes = routes(tools).await?;
            let request = RangeRequest {
                configured,
                stored,
                is_in_use,
                has_instances,
                seed: paths.seed,
                routes: &routes,
            };
            let (range, refusal) = request.choose()?;
            if let Some(refusal) = &refusal {
                tracing::error!("{refusal}");
            }
            let is_new = stored != Some(range);
            let is_claimed = claim(tools, range, is_new).await?;
            if is_claimed {
                break (range, refusal);
            }
        };

        // If the range has changed, the previous addresses are no longer valid.
        if stored != Some(range) {
            assigned.clear();
            if let Some(previous) = stored {
                release(tools, previous).await;
            }
            if let Err(error) = std::fs::write(file, format!("{range}\n")) {
                tracing::warn!(%error, "the address range of instances cannot be stored; the next agent may choose another");
            }
        }
        tracing::info!(%range, "IPv4 addresses of instances");

        let pool = Self { range, refusal, overlap: Mutex::default(), assigned: Mutex::new(assigned) };
        for (id, env) in instances {
            if let Err(error) = pool.assign(*id, *env) {
                tracing::error!(instance = %id, %error, "it gets no IPv4 address");
            }
        }
        Ok(pool)
    }

    /// Checks whether another network of the host, for example a VPN, overlaps with the range.
    pub async fn check_overlap(&self, tools: &Tools) -> Result<(), ToolError> {
        let routes = routes(tools).await?;
        let current = overlap(self.range, &routes);
        let mut previous = self.overlap.lock();
        if current != *previous
            && let Some(message) = &current
        {
            tracing::warn!("{message}");
        }
        *previous = current;
        Ok(())
    }

    /// Whether the range is the configured one and nothing overlaps with it.
    pub fn are_valid(&self) -> bool {
        self.refusal.is_none() && self.overlap.lock().is_none()
    }

    /// Removes the host's address in the range.
    pub async fn remove(&self, tools: &Tools) {
        release(tools, self.range).await;
    }

    /// The address of the host for its instances.
    pub fn gateway(&self) -> Ipv4Addr {
        gateway_of(self.range)
    }

    /// The address that apps see for IPv6 clients whose packets are translated: the one before the gateway.
    pub(crate) fn translated_client(&self) -> Ipv4Addr {
        self.range.network()
    }

    /// The address of an instance, if it has one.
    pub fn of(&self, id: InstanceId) -> Option<Endpoint> {
        self.assigned.lock().get(&id).map(|(_, endpoint)| *endpoint)
    }

    /// Assigns an address and group to an instance, unless it has them already.
    pub fn assign(&self, id: InstanceId, env: EnvId) -> Result<Endpoint, Exhausted> {
        let mut assigned = self.assigned.lock();
        if let Some((assigned_env, endpoint)) = assigned.get(&id)
            && *assigned_env == env
        {
            return Ok(*endpoint);
        }

        // Addresses are reused as late as possible, because others may still have connections to the previous instance.
        // So the search starts after the highest address in use, and wraps around.
        let first = self.gateway().to_bits() + 1;
        let last = self.range.broadcast().to_bits() - 1;
        let taken: BTreeSet<u32> =
            assigned.values().map(|(_, endpoint)| endpoint.address.to_bits()).collect();
        let next = taken.last().map_or(first, |highest| highest + 1);
        let above_highest = next..=last;
        let from_start = (first..=last).take_while(|bits| *bits < next);
        let mut candidates = above_highest.chain(from_start);
        let free = candidates.find(|bits| !taken.contains(bits)).ok_or(Exhausted(self.range))?;
        let address = Ipv4Addr::from_bits(free);

        // All instances of an environment share one group.
        let group = match assigned.values().find(|(other_env, _)| *other_env == env) {
            Some((_, sibling)) => sibling.group,
            None => {
                let taken_groups: BTreeSet<u32> =
                    assigned.values().map(|(_, endpoint)| endpoint.group).collect();
                self.groups()
                    .find(|group| !taken_groups.contains(group))
                    .expect("there are as many groups as addresses")
            }
        };

        let endpoint = Endpoint { address, group };
        assigned.insert(id, (env, endpoint));
        Ok(endpoint)
    }

    /// Releases the address of an instance.
    pub fn release(&self, id: InstanceId) {
        self.assigned.lock().remove(&id);
    }

    /// Which groups may connect to which: each to itself, and the others as allowed.
    pub fn pairs(&self, allowed: &BTreeMap<EnvId, BTreeSet<EnvId>>) -> BTreeSet<(u32, u32)> {
        let groups: BTreeMap<EnvId, u32> =
            self.assigned.lock().values().map(|(env, endpoint)| (*env, endpoint.group)).collect();

        let mut pairs: BTreeSet<(u32, u32)> = groups.values().map(|group| (*group, *group)).collect();
        for (to, callers) in allowed {
            let Some(to_group) = groups.get(to) else { continue };
            for from_group in callers.iter().filter_map(|from| groups.get(from)) {
                pairs.insert((*from_group, *to_group));
            }
        }
        pairs
    }

    /// All instances with an address.
    pub fn assigned(&self) -> BTreeMap<InstanceId, (EnvId, Endpoint)> {
        self.assigned.lock().clone()
    }

    /// All instances with an address, and their groups.
    pub fn groups_by_instance(&self) -> Vec<(InstanceId, u32)> {
        self.assigned.lock().iter().map(|(id, (_, endpoint))| (*id, endpoint.group)).collect()
    }

    /// The interface groups of this agent.
    pub fn groups(&self) -> RangeInclusive<u32> {
        group_of(self.range.network())..=group_of(self.range.broadcast())
    }
}

fn group_of(address: Ipv4Addr) -> u32 {
    GROUPS | (address.to_bits() & (GROUPS - 1))
}

async fn routes(tools: &Tools) -> Result<Vec<Route>, ToolError> {
    let text = command::run(&tools.ip, &ROUTES, "").await?;
    serde_json::from_str(&text).map_err(|error| ToolError::new("ip route", &error))
}

/// Assigns the first address of the range to the host. Returns false if another agent has just chosen the same range.
async fn claim(tools: &Tools, range: Ipv4Net, is_new: bool) -> Result<bool, ToolError> {
    let gateway = gateway_of(range);
    let verb = if is_new { "add" } else { "replace" };
    let added = command::run(&tools.ip, &["address", verb, &format!("{gateway}/32"), "dev", "lo"], "").await;
    match added {
        // The message depends on the version of the kernel.
        Err(error)
            if is_new
                && ["File exists", "already assigned"].iter().any(|text| error.output.contains(text)) =>
        {
            return Ok(false);
        }
        other => other?,
    };
    tools.ip(&format!("route replace unreachable {range} metric {UNREACHABLE_METRIC}\n")).await?;
    Ok(true)
}

async fn release(tools: &Tools, range: Ipv4Net) {
    let gateway = gateway_of(range);
    let lines = format!(
        "address del {gateway}/32 dev lo\nroute del unreachable {range} metric {UNREACHABLE_METRIC}\n"
    );
    if let Err(error) = command::run(&tools.ip, &["-force", "-batch", "-"], &lines).await {
        tracing::debug!(%range, %error, "there was no address range to remove");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> Ipv4Net {
        text.parse().expect("a network")
    }

    fn route(dst: &str, dev: &str, kind: &str) -> Route {
        Route { dst: dst.into(), dev: dev.into(), kind: kind.into(), gateway: None }
    }

    fn range_request(routes: &[Route]) -> RangeRequest<'_> {
        RangeRequest {
            configured: None,
            stored: None,
            is_in_use: false,
            has_instances: false,
            seed: 7,
            routes,
        }
    }

    #[test]
    fn chooses_range_unused_by_host() {
        let usual =
            [route("default", "eth0", ""), route("10.128.0.0/9", "vpn", ""), route("0.0.0.0/1", "vpn", "")];
        let (range, warning) = range_request(&usual).choose().expect("there is one");
        assert!(net("10.0.0.0/9").contains(&range) && range.prefix_len() == BITS, "{range}");
        assert_eq!(warning, None);
        assert_eq!(range_request(&usual).choose().expect("the same").0, range);
        let other = RangeRequest { seed: 8, ..range_request(&usual) };
        assert_ne!(other.choose().expect("there is one").0, range);
        let private = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"].map(|dst| route(dst, "vpn", ""));
        assert!(net("198.18.0.0/15").contains(&range_request(&private).choose().expect("there is one").0));
        let nowhere = private.clone().map(|route| Route { kind: "unreachable".into(), ..route });
        assert!(net("10.128.0.0/9").contains(&range_request(&nowhere).choose().expect("there is one").0));
    }

    #[test]
    fn conflicting_range_is_rejected_and_current_range_kept() {
        let routes = [route("10.200.4.0/24", "eth0", "")];
        let named = RangeRequest { configured: Some(net("10.200.0.0/20")), ..range_request(&routes) };
        let refused = named.choose().expect_err("it is taken").to_string();
        assert!(
            refused.contains("10.200.4.0/24 on eth0") && refused.contains("--instance-range 10."),
            "{refused}"
        );
        let previous = net("10.130.0.0/20");
        let (range, warning) = RangeRequest { has_instances: true, stored: Some(previous), ..named }
            .choose()
            .expect("it goes on");
        assert_eq!((range, warning), (previous, Some(refused)));
        for unfit in ["10.0.0.0/8", "10.0.0.0/30", "127.0.0.0/16", "224.0.0.0/20", "169.254.0.0/16"] {
            let refused = RangeRequest { configured: Some(net(unfit)), ..range_request(&[]) }.choose();
            assert_eq!(refused, Err(RangeError::Unfit(net(unfit))));
        }
    }

    #[test]
    fn range_in_use_is_kept_and_later_conflict_reported() {
        let previous = net("10.130.0.0/20");
        let own = [route("10.130.0.1", "lo", "local"), route("10.130.0.2", "hf0123", "")];
        let serving = RangeRequest {
            stored: Some(previous),
            is_in_use: true,
            has_instances: true,
            ..range_request(&own)
        };
        assert_eq!(serving.choose(), Ok((previous, None)));
        let later = [own.as_slice(), &[route("10.130.0.0/16", "vpn", "")]].concat();
        assert_eq!(RangeRequest { routes: &later, ..serving }.choose(), Ok((previous, None)));
        assert!(overlap(previous, &later).is_some_and(|text| text.contains("10.130.0.0/16 on vpn")));
        assert_eq!(overlap(previous, &own), None);
        let (range, warning) =
            RangeRequest { configured: Some(net("10.9.0.0/20")), ..serving }.choose().expect("it goes on");
        assert!(range == previous && warning.is_some_and(|text| text.contains("drain")));
        let after_reboot = RangeRequest { routes: &later, is_in_use: false, ..serving };
        assert_ne!(after_reboot.choose().expect("there is one").0, previous, "no address of it is in use");
    }

    #[test]
    fn overlay_does_not_overlap_host_networks() {
        let routes = [
            route("10.64.5.0/24", "eth0", ""),
            route("10.64.0.0/22", "hfw1", ""),
            route("10.0.0.0/8", "vpn", ""),
        ];
        let found = shadowing(&[net("10.64.0.0/22"), net("10.64.4.0/22")], &routes);
        assert_eq!(found.keys().collect::<Vec<_>>(), ["10.64.4.0/22"]);
        assert!(found["10.64.4.0/22"].contains("10.64.5.0/24 on eth0"));
        let vpn = [route("10.128.0.0/9", "vpn", "")];
        assert!(
            !net("10.64.0.0/12").contains(&choose(1024, &vpn).expect("there is one")),
            "it is for the overlay"
        );
    }

    fn addresses(range: &str) -> AddressPool {
        AddressPool {
            range: net(range),
            refusal: None,
            overlap: Mutex::default(),
            assigned: Mutex::default(),
        }
    }

    #[test]
    fn instance_addresses_and_environment_groups_are_unique() {
        let all = addresses("10.200.0.0/28");
        let id = InstanceId::from_u128;
        let env = EnvId::from_u128;
        let given: Vec<Endpoint> =
            (0..13).map(|one| all.assign(id(one), env(one / 2)).expect("there is one")).collect();
        let distinct = |of: fn(&Endpoint) -> u32| given.iter().map(of).collect::<BTreeSet<_>>().len();
        assert_eq!((distinct(|one| one.address.to_bits()), distinct(|one| one.group)), (13, 7));
        assert!(given.iter().all(|one| all.groups().contains(&one.group) && one.address != all.gateway()));
        assert_eq!(all.assign(id(3), env(1)), Ok(given[3]), "it keeps what it has");
        assert_eq!(all.assign(id(13), env(1)), Err(Exhausted(all.range)));
        all.release(id(4));
        assert_eq!(all.assign(id(13), env(1)).expect("one is free again").address, given[4].address);
        let other = addresses("10.200.0.16/28");
        assert!(all.groups().end() < other.groups().start());
    }
}
