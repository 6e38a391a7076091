//! The firewall rules that lead from the service address of a process to its ready instances.
//!
//! The caller's host chooses an instance and translates the destination. The packet then passes the same checks as one
//! that was sent to that instance. The rules are fixed, and instances are elements of maps, which change one by one.
//! The reasons are in docs/decisions/0095-service-addresses.md.

use super::{
    AllowedEnvs,
    firewall::ANTI_SPOOFING,
    ipam::{Endpoint, GROUPS},
};
use crate::dns::{Entry, SERVICE_RANGES, Table};
use holdfast_types::{EnvId, InstanceId};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    net::{IpAddr, Ipv6Addr},
};

/// The prefix of the names of all sets and maps of this file.
pub(super) const SETS: &str = "svc_";
/// Up to this number of ready instances a chain exists in advance, so that most deploys change no rule.
const CHAINS: usize = 8;
/// The largest TCP segment that fits every IPv6 path. `nat64.rs` does not translate *packet too big*.
const MSS_MIN: u16 = 1220;

/// The content of the maps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Elements {
    /// By the name of the map and the key: the value after a colon, or nothing in a set.
    all: BTreeMap<(String, String), String>,
    /// The numbers of ready instances that occur.
    counts: BTreeSet<usize>,
}

impl Elements {
    /// The services of a table that the `local` instances may use.
    pub(super) fn of(
        table: &Table,
        allowed: &AllowedEnvs,
        local: &BTreeMap<InstanceId, (EnvId, Endpoint)>,
    ) -> Self {
        let mut instances = BTreeMap::<_, Vec<&Entry>>::new();
        table.instances.iter().for_each(|entry| instances.entry(entry.path()).or_default().push(entry));
        let is_local = |entry: &&Entry| entry.id.is_some_and(|id| local.contains_key(&id));
        let caller = |entry: &Entry| {
            let (env, endpoint) = local.get(&entry.id?)?;
            Some((*env, (entry.env.clone(), endpoint.group)))
        };
        let callers: BTreeMap<_, _> = table.instances.iter().filter_map(caller).collect();
        let mut elements = Self::default();
        for service in &table.services {
            let instances = instances.get(&service.path()).map_or(&[][..], Vec::as_slice);
            let admitted = allowed.get(&service.env_id).into_iter().flatten().chain([&service.env_id]);
            // Names lead only to environments of the same name, and addresses are unique only among those.
            let callers = admitted.filter_map(|env| callers.get(env)).filter(|(env, _)| *env == service.env);
            for address in service.addresses.iter().copied() {
                let of_family = |entry: &Entry| {
                    entry.addresses.iter().copied().find(|own| own.is_ipv4() == address.is_ipv4())
                };
                let ready: Vec<IpAddr> = instances
                    .iter()
                    .filter(|entry| entry.is_ready)
                    .filter_map(|entry| of_family(entry))
                    .collect();
                callers.clone().for_each(|(_, group)| elements.balance(*group, address, &ready));
                for entry in instances.iter().copied().filter(is_local) {
                    let Some(own) = of_family(entry) else { continue };
                    elements.add("hairpin", own, format!("{own} . {own}"), String::new());
                    if !entry.is_ready {
                        elements.add("own", own, format!("{own} . {address}"), format!(" : {own}"));
                    }
                }
            }
        }
        elements
    }

    fn balance(&mut self, group: u32, address: IpAddr, ready: &[IpAddr]) {
        self.counts.insert(ready.len());
        self.add("chains", address, format!("{group} . {address}"), format!(" : goto pick_{}", ready.len()));
        for (index, to) in ready.iter().enumerate() {
            self.add("ready", address, format!("{group} . {address} . {index}"), format!(" : {to}"));
        }
    }

    /// Gives the IPv6 clients of a port the source address that `nat64.rs` translates.
    pub(super) fn translate(&mut self, address: Ipv6Addr, port: u16, source: Ipv6Addr) {
        self.add("nat", address.into(), format!("{address} . {port}"), format!(" : {source}"));
    }

    fn add(&mut self, map: &str, family: IpAddr, key: String, value: String) {
        self.all.insert((format!("{SETS}{map}{}", if family.is_ipv4() { 4 } else { 6 }), key), value);
    }

    /// The commands that turn `before` into these.
    pub(super) fn commands(&self, table: &str, before: &Self) -> String {
        let mut text = String::new();
        for ((map, key), _) in before.missing_in(self) {
            let _ = writeln!(text, "delete element inet {table} {map} {{ {key} }}");
        }
        for ((map, key), value) in self.missing_in(before) {
            let _ = writeln!(text, "add element inet {table} {map} {{ {key}{value} }}");
        }
        text
    }

    fn missing_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a (String, String), &'a String)> {
        self.all.iter().filter(|(key, value)| other.all.get(*key) != Some(*value))
    }

    /// The empty maps, and the chains. The table of `firewall.rs` jumps to `clamp` and `set_source`. `ours`: the
    /// interface groups of this agent.
    pub(super) fn rules(&self, ours: &str) -> String {
        let mut text = String::new();
        for (version, ip) in [(4, "ip"), (6, "ip6")] {
            let address = format!("ipv{version}_addr");
            text += &format!(
                "map {SETS}chains{version} {{ type devgroup . {address} : verdict; }}
  map {SETS}ready{version} {{ typeof iifgroup . {ip} daddr . numgen random mod 1 : {ip} daddr; }}
  map {SETS}own{version} {{ type {address} . {address} : {address}; }}
  set {SETS}hairpin{version} {{ type {address} . {address}; }}\n"
            );
        }
        for count in (1..=CHAINS).chain(self.counts.range(CHAINS + 1..).copied()) {
            // A packet that meets an update may find no instance, and is sent again.
            text += &format!(
                "chain pick_{count} {{
    dnat ip to iifgroup . ip daddr . numgen random mod {count} map @{SETS}ready4
    dnat ip6 to iifgroup . ip6 daddr . numgen random mod {count} map @{SETS}ready6
    drop
  }}\n"
            );
        }
        let [range4, range6] = SERVICE_RANGES;
        format!(
            "{text}
  map {SETS}nat6 {{ type ipv6_addr . inet_service : ipv6_addr; }}
  chain pick_0 {{
    meta l4proto tcp reject with tcp reset
    reject
  }}
  chain balanced {{
    type nat hook prerouting priority dstnat; policy accept;
    iifgroup {ours} ip daddr {range4} goto to_service
    iifgroup {ours} ip6 daddr {range6} goto to_service
  }}
  chain to_service {{
    {ANTI_SPOOFING}
    dnat ip to ip saddr . ip daddr map @{SETS}own4
    dnat ip6 to ip6 saddr . ip6 daddr map @{SETS}own6
    iifgroup . ip daddr vmap @{SETS}chains4
    iifgroup . ip6 daddr vmap @{SETS}chains6
    goto denied
  }}
  chain clamp {{
    iifgroup < {GROUPS} ip6 daddr . tcp dport @{SETS}nat6 tcp option maxseg size set {MSS_MIN}
  }}
  chain set_source {{
    meta l4proto {{ tcp, udp }} snat ip6 to ip6 daddr . th dport map @{SETS}nat6
    ip saddr . ip daddr @{SETS}hairpin4 snat ip to ct original ip daddr
    ip6 saddr . ip6 daddr @{SETS}hairpin6 snat ip6 to ct original ip6 daddr
  }}"
        )
    }
}
