//! The firewall of instances: an nftables table for each agent.
//!
//! An instance can connect to instances of its own environment, to those of environments that allow it, and to everything
//! that its host can reach. It cannot connect to other instances, to the control plane, to the metadata services of clouds,
//! which have credentials of the host, or to any host except for its resolver and edges (`metadata_and_host_rules.rs`). Operators
//! can open further services. From outside only edges can connect to instances. The same holds across hosts
//! (`cross_host_rules.rs`), and through service addresses (`service_balancing.rs`). Some instances reach less
//! (`confinement.rs`).
//!
//! The host's interfaces of all instances of an environment are in one interface group, and the rules refer to groups. So
//! the rules change with environments and permissions, not with instances. Agents on the same machine do not affect each
//! other. The table stays in the kernel when the agent ends, and is removed when an agent without instances stops. If
//! another program deletes it (`nft flush ruleset`, a restart of the nftables service), it is loaded again immediately, and
//! forbidden connections from the gap end (`admission.rs`).
//! The reasons are in docs/internals/network.md.

mod admission;
mod batches;
pub(crate) mod confinement;
pub mod conntrack_shares;
pub(crate) mod cross_host_rules;
mod elements;
mod forwarding;
mod metadata_and_host_rules;
pub(crate) mod refusals;
pub(crate) mod service_balancing;

use crate::{
    config::NetworkConfig,
    firewall::{
        batches::Batches, confinement::Confined, cross_host_rules::RemoteAccess, elements::Elements,
        forwarding::Family, refusals::Refusals, service_balancing::Services,
    },
    ipam::{AddressPool, GROUPS, OVERLAY},
    veth,
};
use holdfast_agent_host::{
    blocking::blocking,
    command::{self, ToolError},
    paths::AgentPaths,
    preflight::{self, Tools},
};
use holdfast_types::{InstanceId, limits::EDGE_MARK, network::HostGroup};
use parking_lot::Mutex;
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, bind, netlink, netlink::SocketAddrNetlink,
    recv, socket_with,
};
use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
    os::fd::OwnedFd,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::io::{Interest, unix::AsyncFd};

/// Matches the TCP packets that open no connection.
pub(crate) const NOT_OPENING: &str = "tcp flags & (syn | ack) != syn";
/// Accepts the ICMP that IP needs.
pub(crate) const NEEDED_ICMP: &str = "\
    icmp type { echo-reply, destination-unreachable, time-exceeded, parameter-problem } accept
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, echo-reply, destination-unreachable, packet-too-big, \
        time-exceeded, parameter-problem } accept";
/// Rejects instead of dropping, so that a connection fails immediately with *permission denied*.
pub(crate) const REFUSE: &str = "counter reject with icmpx type admin-prohibited";
/// Drops packets with a forged source address.
pub(crate) const ANTI_SPOOFING: &str = "fib saddr . iif oif missing counter drop";

/// The chain for forwarded packets.
const FORWARDED: &str = "past_host";

/// The part of the rules that changes while the agent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Pairs of interface groups. Instances of the first can connect to those of the second.
    pub pairs: BTreeSet<(u32, u32)>,
    /// The servers of the control plane, which instances cannot connect to.
    pub servers: Vec<SocketAddr>,
    /// The addresses of nodes and servers.
    pub hosts: Vec<HostGroup>,
    /// Instances and edges on other hosts.
    pub remote: RemoteAccess,
    /// Where service addresses lead.
    pub services: Services,
    /// The instances that reach less than others.
    pub confined: Confined,
}

/// The content of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rules {
    /// The firewall itself, the record of refusals, and the shares of tracked connections. Each needs those before it.
    /// The last two are left out if the kernel or `nft` lacks a feature.
    parts: [String; 3],
    elements: Elements,
}

/// The firewall of one agent.
#[derive(Debug)]
pub struct Firewall {
    tools: Tools,
    table: String,
    gateway: Ipv4Addr,
    /// All groups of this agent.
    groups: RangeInclusive<u32>,
    edges: Vec<Ipv6Addr>,
    services: Vec<SocketAddr>,
    preview_networks: Vec<ipnet::IpNet>,
    /// Locked while rules are loaded.
    update: tokio::sync::Mutex<()>,
    batches: Batches,
    /// The rules in force, or why there are none.
    loaded: Mutex<Result<Arc<Loaded>, ToolError>>,
    /// As of the last listing of the table.
    refusals: Mutex<Refusals>,
    /// Whether an error about forwarding was logged.
    is_error_logged: AtomicBool,
    /// Whether the table was made anew since the last call of [`Firewall::take_reload`].
    was_reloaded: AtomicBool,
}

/// Rules as they were wanted, and their chains as `nft` lists them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Loaded {
    rules: Rules,
    /// How many parts of them are in force.
    parts: usize,
    listing: String,
}

impl Firewall {
    pub fn new(tools: Tools, paths: &AgentPaths, config: &NetworkConfig, addresses: &AddressPool) -> Self {
        let none = ToolError { tool: "nft".into(), output: "the rules are not loaded yet".into() };
        Self {
            tools,
            table: paths.name.clone(),
            gateway: addresses.gateway(),
            groups: addresses.groups(),
            edges: config.edges.clone(),
            services: config.services.clone(),
            preview_networks: config.preview_networks.clone(),
            update: tokio::sync::Mutex::default(),
            batches: Batches::default(),
            loaded: Mutex::new(Err(none)),
            refusals: Mutex::default(),
            is_error_logged: AtomicBool::new(false),
            was_reloaded: AtomicBool::new(false),
        }
    }

    /// Whether the rules were in force at the last check, or the error.
    pub fn check_in_force(&self) -> Result<(), ToolError> {
        self.last_load().map(drop)
    }

    /// Whether the table was made anew since the last call, so that the rules may have been gone for a while.
    pub(crate) fn take_reload(&self) -> bool {
        self.was_reloaded.swap(false, Ordering::Relaxed)
    }

    /// Whether any instance had a connection refused, as of the last check.
    pub(crate) fn has_refusals(&self) -> bool {
        !self.refusals.lock().is_empty()
    }

    /// Notes on the refused connections of the instance with this interface.
    pub fn notes(&self, interface: &str) -> Vec<holdfast_types::InstanceNote> {
        self.refusals.lock().notes(interface)
    }

    /// The addresses in other environments that the instance with this interface was not allowed to connect to.
    pub(crate) fn denied(&self, interface: &str) -> BTreeSet<SocketAddr> {
        self.refusals.lock().denied.get(interface).cloned().unwrap_or_default()
    }

    fn last_load(&self) -> Result<Arc<Loaded>, ToolError> {
        self.loaded.lock().clone()
    }

    /// Loads the rules if they have changed. `access` is read under the lock, so that older rules never replace newer ones.
    /// Callers that wait together are served by the `access` of one of them.
    pub async fn apply(&self, access: impl FnOnce() -> Access) -> Result<(), ToolError> {
        let update = async {
            let _update = self.update.lock().await;
            let rules = self.rules(access());
            if let Ok(before) = self.last_load()
                && before.rules != rules
            {
                self.record(self.replace(&before, &rules).await);
            }
        };
        self.batches.run(update).await;
        self.check_in_force()
    }

    /// Checks that the rules are in force, loads them if necessary, and turns on forwarding.
    ///
    /// `instances` has the interface group of each instance, which is set again after a load. `is_untouched` says that
    /// a [`RulesetMonitor`] has seen no change since the last call.
    pub async fn enforce(
        &self,
        instances: &[(InstanceId, u32)],
        is_untouched: bool,
        access: impl FnOnce() -> Access,
    ) {
        let _update = self.update.lock().await;
        let previous = self.last_load();
        let rules = self.rules(access());

        // The rules that we loaded last time are intact if a new listing of the table equals the stored listing.
        // Listing is slow, so it is skipped if no program has touched the rules. It is not skipped after a refused
        // connection, because `list_table` also updates the record of refused connections.
        let mut intact_rules = None;
        if let Ok(loaded) = &previous {
            let may_skip_listing = is_untouched && self.has_refused_nothing().await;
            if may_skip_listing || self.list_table().await.is_ok_and(|listing| listing == loaded.listing) {
                intact_rules = Some(loaded);
            }
        }
        let result = match intact_rules {
            Some(loaded) => self.replace(loaded, &rules).await,
            None => self.load(&rules, instances).await,
        };

        // Log the result only if it differs from the previous one.
        let table = &self.table;
        match (&previous, &result) {
            (Ok(_), Ok(_)) if intact_rules.is_some() => {}
            (Ok(_), Ok(_)) => {
                tracing::warn!(
                    table,
                    "firewall rules were deleted or changed by another program; reloading them"
                )
            }
            (Err(_), Ok(_)) => tracing::info!(table, "firewall rules are loaded"),
            (Err(previous_error), Err(error)) if previous_error == error => {}
            (_, Err(error)) => tracing::error!(
                table, %error, "cannot load the firewall rules; running instances may be unprotected, and no others are started"
            ),
        }
        self.record(result);

        // Forwarding is never turned on without the firewall.
        if self.check_in_force().is_ok() {
            for family in Family::ALL {
                self.turn_on_forwarding(family);
            }
        }
    }

    fn turn_on_forwarding(&self, family: Family) {
        match family.turn_on() {
            Ok(true) => tracing::info!(?family, "turned on forwarding on this host for its instances"),
            Ok(false) => {}
            Err(error) if !self.is_error_logged.swap(true, Ordering::Relaxed) => {
                tracing::error!(?family, %error, "cannot turn on forwarding; instances can reach only their host")
            }
            Err(_) => {}
        }
    }

    fn record(&self, result: Result<Loaded, ToolError>) {
        *self.loaded.lock() = result.map(Arc::new);
    }

    /// Makes a new table, with as many parts of the rules as this host supports.
    async fn load(&self, rules: &Rules, instances: &[(InstanceId, u32)]) -> Result<Loaded, ToolError> {
        let clear = format!("table inet {0}\ndelete table inet {0}\n", self.table);
        let elements = rules.elements.commands(&self.table, &Elements::default());
        let mut loaded = self.run(&clear, rules, rules.parts.len(), &elements).await;

        // If that fails, the optional parts are left out one by one.
        for (parts, lacks) in
            [(2, "limit tracked connections"), (1, "limit tracked or record refused connections")]
        {
            let Some(error) = loaded.as_ref().err().cloned() else { break };
            loaded = self.run(&clear, rules, parts, &elements).await;
            if loaded.is_ok() {
                tracing::warn!(%error, "nftables lacks a feature; the firewall does not {lacks}");
            }
        }

        if loaded.is_ok() && !instances.is_empty() {
            veth::regroup(&self.tools, instances).await?;
        }
        self.was_reloaded.fetch_or(loaded.is_ok(), Ordering::Relaxed);
        loaded
    }

    /// Replaces the rules in force if they differ. The sets that traffic fills stay: a deploy must not reset a share.
    async fn replace(&self, before: &Loaded, rules: &Rules) -> Result<Loaded, ToolError> {
        if before.rules == *rules {
            return Ok(before.clone());
        }
        let elements = rules.elements.commands(&self.table, &before.rules.elements);
        if before.rules.parts == rules.parts {
            return match command::run(&self.tools.nft, &["-f", "-"], &elements).await {
                Ok(_) => {
                    Ok(Loaded { rules: rules.clone(), parts: before.parts, listing: before.listing.clone() })
                }
                Err(_) => self.load(rules, &[]).await,
            };
        }
        let clear = format!("flush table inet {}\n", self.table);
        match self.run(&clear, rules, before.parts, &elements).await {
            Ok(loaded) => Ok(loaded),
            Err(_) => self.load(rules, &[]).await,
        }
    }

    /// Runs `clear`, adds the first `parts` of the rules and runs `elements`, in one transaction.
    async fn run(
        &self,
        clear: &str,
        rules: &Rules,
        parts: usize,
        elements: &str,
    ) -> Result<Loaded, ToolError> {
        let blocks: Vec<String> = rules.parts[..parts]
            .iter()
            .map(|part| format!("table inet {} {{\n  {part}\n}}\n", self.table))
            .collect();
        command::run(&self.tools.nft, &["-f", "-"], &(clear.to_owned() + &blocks.concat() + elements))
            .await?;
        Ok(Loaded { rules: rules.clone(), parts, listing: self.list_table().await? })
    }

    /// Whether the table has recorded no refusals. This is faster than [`Self::list_table`], which takes 170 ms with
    /// 500 instances.
    async fn has_refused_nothing(&self) -> bool {
        let table = self.table.clone();
        if !blocking(move || refusals::are_none_recorded(&table)).await {
            return false;
        }
        *self.refusals.lock() = Refusals::default();
        true
    }

    /// Reads the refusals, and returns the table without its sets.
    async fn list_table(&self) -> Result<String, ToolError> {
        let listing =
            command::run(&self.tools.nft, &["--stateless", "list", "table", "inet", &self.table], "").await?;
        let (listed, refusals) = Refusals::split(&listing);
        *self.refusals.lock() = refusals;
        Ok(listed)
    }

    /// Removes the table. The last agent on the machine also turns off forwarding, if Holdfast has turned it on.
    pub async fn remove(&self) {
        if let Err(error) = command::run(&self.tools.nft, &["delete", "table", "inet", &self.table], "").await
        {
            tracing::debug!(table = self.table, %error, "no firewall rules to remove");
        }
        let tables = command::run(&self.tools.nft, &["list", "tables"], "").await;
        if tables.is_ok_and(|tables| !tables.contains(" holdfast-")) {
            for family in Family::ALL {
                if let Err(error) = family.turn_off() {
                    tracing::warn!(?family, %error, "forwarding stays on");
                }
            }
        }
    }

    fn rules(&self, access: Access) -> Rules {
        let ours = format!("{{ {}-{} }}", self.groups.start(), self.groups.end());
        let pairs = access.pairs.iter().map(|(from, to)| format!("{from} . {to}"));
        let services = access.services.rules(&ours);
        let mut elements = access.services.elements;
        let firewall = [
            elements.declare("allowed", "devgroup . devgroup", pairs),
            access.remote.rules(&self.edges, &mut elements),
            access.confined.rules(&self.preview_networks, &mut elements),
            metadata_and_host_rules::rules(&access.hosts, &self.services, &access.servers, &mut elements),
            services,
            self.chains(&ours),
            admission::rules(&ours, self.gateway, &self.edges),
        ];
        let shares = conntrack_shares::table_size().map(conntrack_shares::rules);
        let parts = [firewall.join("\n"), refusals::rules(), shares.unwrap_or_default()];
        Rules { parts, elements }
    }

    /// Returns the nftables chains that do not depend on the plan. `ours` is the set of this agent's interface groups.
    ///
    /// The first four chains are declared empty here, and other modules add their rules.
    fn chains(&self, ours: &str) -> String {
        let gateway = self.gateway;
        let EdgeRules { from_edges, unmasked } = self.rules_for_edges();
        let others: String =
            Family::ALL.into_iter().filter(|family| family.is_only_for_holdfast()).map(drop_others).collect();
        format!(
            "chain record_closed {{ }}
  chain record_denied {{ }}
  chain share_iif {{ }}
  chain share_oif {{ }}
  chain closed {{ jump record_closed; {REFUSE}; }}
  chain denied {{ jump record_denied; {REFUSE}; }}
  chain to_host {{
    type filter hook input priority filter - 10; policy accept;
    iifgroup {ours} jump from_instance
    iifname \"{OVERLAY}*\" jump from_overlay
  }}
  chain from_instance {{
    jump share_iif
    {NOT_OPENING} jump tracked_to_host
    {NEEDED_ICMP}
    {ANTI_SPOOFING}
    jump label_new
    ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 accept
    iifname @internal meta l4proto tcp counter reject with tcp reset
    socket mark {EDGE_MARK} accept
    iifname @internal {REFUSE}
    jump services
    {NOT_OPENING} goto end_connection
    goto closed
  }}
  chain {FORWARDED} {{
    type filter hook forward priority filter - 10; policy accept;
    iifgroup {ours} jump leaving
    oifgroup {ours} jump arriving
    jump no_transit
    {others}
  }}
  chain leaving {{
    tcp flags syn tcp option maxseg size set rt mtu
    oifgroup < {GROUPS} oifname != \"{OVERLAY}*\" jump outside_overlay
    jump tracked
    {ANTI_SPOOFING}
    jump to_separated
    jump share_iif
    iifgroup . oifgroup @allowed accept
    oifgroup >= {GROUPS} goto to_remote
    oifname \"{OVERLAY}*\" goto to_remote
    iifname @internal {REFUSE}
    goto to_outside
  }}
  chain arriving {{
    tcp flags syn tcp option maxseg size set rt mtu
    tcp flags syn jump clamp
    jump tracked
    iifgroup >= {GROUPS} jump from_remote
    iifname \"{OVERLAY}*\" jump from_remote
    iifname \"{OVERLAY}*\" counter drop
    {from_edges}
    {REFUSE}
  }}
  chain masked {{
    type nat hook postrouting priority srcnat; policy accept;
    meta iif 0 jump set_edge_source
    ip6 saddr @edges jump set_edge_source
    {unmasked}
    jump set_source
    oifname \"{OVERLAY}*\" snat ip to ip saddr map @to_overlay
    oifname \"{OVERLAY}*\" accept
    iifgroup {ours} oifgroup < {GROUPS} masquerade
  }}"
        )
    }

    fn rules_for_edges(&self) -> EdgeRules {
        if self.edges.is_empty() {
            return EdgeRules::default();
        }
        let edges = self.edges.iter().map(Ipv6Addr::to_string).collect::<Vec<_>>().join(", ");
        EdgeRules {
            from_edges: format!("ip6 saddr {{ {edges} }} meta l4proto {{ tcp, udp }} accept"),
            unmasked: format!("ip6 saddr {{ {edges} }} jump set_edge_source\nip6 daddr {{ {edges} }} accept"),
        }
    }
}

/// The rules for edges on other machines.
#[derive(Default)]
struct EdgeRules {
    /// Accepts their connections.
    from_edges: String,
    /// Keeps the address of answers to them from being masked.
    unmasked: String,
}

/// Drops packets between other networks of the host, which it would not forward without Holdfast.
fn drop_others(family: Family) -> String {
    let family = match family {
        Family::Four => "ipv4",
        Family::Six => "ipv6",
    };
    format!("meta nfproto {family} iifgroup < {GROUPS} oifgroup < {GROUPS} counter drop\n")
}

/// The address in the URL of a server: `https://192.0.2.7:7070#…`. `None` for host names and loopback addresses.
pub fn socket_of(url: &str) -> Option<SocketAddr> {
    let authority = url.split_once("://")?.1.split(['/', '#']).next()?;
    authority.parse().ok().filter(|to: &SocketAddr| !to.ip().is_loopback())
}

/// Whether the firewall of the agent with this data directory is in force; `None` if no instance is connected. Works also
/// if the agent does not run.
pub fn is_firewalled(data_dir: &Path) -> Option<bool> {
    let paths = AgentPaths::new(&data_dir.canonicalize().ok()?);
    if !paths.on_disk().ok()?.into_iter().any(|id| veth::exists(&veth::host_end(id))) {
        return None;
    }
    let Ok(nft) = preflight::find("nft", "nftables") else { return Some(false) };
    Some(command::run_blocking(&nft, &["list", "chain", "inet", &paths.name, FORWARDED]).is_ok())
}

/// Notices when a program changes tables, chains or rules of nftables, or forwarding.
#[derive(Debug)]
pub struct RulesetMonitor {
    rules: AsyncFd<OwnedFd>,
    forwarding: AsyncFd<OwnedFd>,
}

/// From the kernel's `nfnetlink.h` and `nf_tables.h`.
const NFTABLES_GROUP: u32 = 7;
const NFTABLES: u16 = 10 << 8;
/// Messages about elements of sets, and the one that ends each transaction.
const NOT_RULES: [u16; 3] = [NFTABLES | 12, NFTABLES | 14, NFTABLES | 15];
/// From `rtnetlink.h` and `netconf.h`: changed settings of IPv4 and IPv6. The first attribute of a message is the interface,
/// and -1 means all.
const SETTINGS_GROUPS: [u32; 2] = [24, 25];
const ALL_INTERFACES: [u8; 4] = (-1i32).to_ne_bytes();
/// The position of its value: after the header (16 bytes), the family (4) and the header of the attribute (4).
const INTERFACE: std::ops::Range<usize> = 24..28;
/// More than the maximum size of a message.
const MESSAGE: usize = 32 << 10;

impl RulesetMonitor {
    /// Subscribes to the notifications of the kernel.
    ///
    /// # Errors
    /// The kernel has no nftables, or refuses the socket.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            rules: subscribe(Some(netlink::NETFILTER), &[NFTABLES_GROUP])?,
            forwarding: subscribe(None, &SETTINGS_GROUPS)?,
        })
    }

    /// Waits for the next change. Also returns if the kernel has dropped messages.
    pub async fn changed(&self) {
        tokio::select! {
            () = wait_for(&self.rules, changes_rules) => {}
            () = wait_for(&self.forwarding, |text| text.get(INTERFACE) == Some(&ALL_INTERFACES)) => {}
        }
    }
}

/// Notices when an interface of the host gains or loses an address.
#[derive(Debug)]
pub struct AddressMonitor(AsyncFd<OwnedFd>);

/// From `rtnetlink.h`: changed addresses of IPv4 and IPv6.
const ADDRESS_GROUPS: [u32; 2] = [5, 9];

impl AddressMonitor {
    /// Subscribes to the notifications of the kernel.
    ///
    /// # Errors
    /// The kernel refuses the socket.
    pub fn listen() -> io::Result<Self> {
        subscribe(None, &ADDRESS_GROUPS).map(Self)
    }

    /// Waits for the next change.
    pub async fn changed(&self) {
        wait_for(&self.0, |_| true).await;
    }
}

/// Notices whether the IPv4 routes of the host may have changed since it was made.
#[derive(Debug)]
pub(crate) struct RouteMonitor(AsyncFd<OwnedFd>);

/// From `rtnetlink.h`: changed interfaces, IPv4 addresses and IPv4 routes. The kernel does not announce the routes that
/// it deletes with an interface or an address.
const ROUTE_GROUPS: [u32; 3] = [1, 5, 7];

impl RouteMonitor {
    pub(crate) fn listen() -> io::Result<Self> {
        subscribe(None, &ROUTE_GROUPS).map(Self)
    }

    /// Returns the monitor if nothing has changed.
    pub(crate) fn if_unchanged(self) -> Option<Self> {
        let is_unchanged = recv(&self.0, &mut [0u8; 1], RecvFlags::empty()) == Err(rustix::io::Errno::AGAIN);
        is_unchanged.then_some(self)
    }
}

/// `None`: the protocol of routes and interfaces.
fn subscribe(protocol: Option<Protocol>, groups: &[u32]) -> io::Result<AsyncFd<OwnedFd>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    let groups = groups.iter().fold(0, |all, group| all | 1 << (group - 1));
    bind(&socket, &SocketAddrNetlink::new(0, groups))?;
    // SAFETY: the descriptor is owned, and stays open for as long as the registration does.
    Ok(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE)? })
}

async fn wait_for(socket: &AsyncFd<OwnedFd>, is_wanted: fn(&[u8]) -> bool) {
    let mut buffer = vec![0; MESSAGE];
    loop {
        match socket.async_io(Interest::READABLE, |socket| receive(socket, &mut buffer)).await {
            Ok(length) if !is_wanted(&buffer[..length]) => {}
            _ => return,
        }
    }
}

fn receive(socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<usize> {
    let (length, _) = recv(socket, buffer, RecvFlags::empty())?;
    Ok(length)
}

/// Whether one of the messages in a datagram is about rules. Each starts with its length (4 bytes) and type (2 bytes),
/// and they are aligned to 4 bytes.
fn changes_rules(mut text: &[u8]) -> bool {
    while let [a, b, c, d, e, f, ..] = *text {
        if !NOT_RULES.contains(&u16::from_ne_bytes([e, f])) {
            return true;
        }
        let length = u32::from_ne_bytes([a, b, c, d]) as usize;
        text = text.get(length.next_multiple_of(4).max(16)..).unwrap_or_default();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_server_socket_address_from_url() {
        let known = |url: &str| socket_of(url).map(|to| to.to_string());
        assert_eq!(known("https://192.0.2.7:7070#ab12").as_deref(), Some("192.0.2.7:7070"));
        assert_eq!(known("https://[2001:db8::1]:7070/").as_deref(), Some("[2001:db8::1]:7070"));
        assert_eq!([known("http://127.0.0.1:7070"), known("https://one.example:7070")], [None, None]);
    }
}
