//! The firewall rules for traffic between hosts.
//!
//! Both hosts check a connection. The sender refuses what its plan does not allow, so that it fails at once. The receiver
//! drops what its plan does not allow: it may learn of a new instance a moment later, and TCP then retransmits.
//!
//! IPv4 addresses of instances are host-local. In the overlay each is translated one to one into its address in the
//! node's prefix. The reasons are in docs/decisions/0065-instances-across-hosts.md.

use super::{
    AllowedEnvs,
    ipam::{Endpoint, GROUPS},
};
use holdfast_types::{
    EnvId, InstanceId,
    network::{Remote, RemoteInstance},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The prefix of the names of overlay interfaces.
pub(super) const OVERLAY: &str = "hfw";

/// The elements of the sets for other hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RemoteAccess {
    /// Interface groups, and remote addresses that they may connect to.
    reachable: BTreeSet<(u32, IpAddr)>,
    /// Interface groups, and remote addresses that may connect to them.
    admitted: BTreeSet<(u32, IpAddr)>,
    /// The overlay addresses of edges.
    edges: BTreeSet<Ipv6Addr>,
    /// The overlay address of each host-local IPv4 address.
    translated: BTreeMap<Ipv4Addr, Ipv4Addr>,
}

impl RemoteAccess {
    /// The access that a plan gives to the `local` instances.
    pub(crate) fn of(
        remote: &Remote,
        allowed: &AllowedEnvs,
        local: &BTreeMap<InstanceId, (EnvId, Endpoint)>,
    ) -> Self {
        let groups: BTreeMap<EnvId, u32> =
            local.values().map(|(env, endpoint)| (*env, endpoint.group)).collect();
        let pairs = |local: EnvId, other: EnvId| {
            let instances = remote.envs.get(&other).into_iter().flat_map(|env| &env.instances);
            let group = groups.get(&local).copied();
            instances.flat_map(RemoteInstance::addresses).filter_map(move |address| Some((group?, address)))
        };
        let granted = allowed.iter().flat_map(|(to, from)| from.iter().map(move |from| (*from, *to)));
        let mut access = Self { edges: remote.edges.clone(), ..Self::default() };
        for (from, to) in groups.keys().map(|env| (*env, *env)).chain(granted) {
            access.reachable.extend(pairs(from, to));
            access.admitted.extend(pairs(to, from));
        }
        let translated =
            remote.ipv4.iter().filter_map(|(id, outer)| Some((local.get(id)?.1.address, *outer)));
        access.translated = translated.collect();
        access
    }

    /// The sets, and the chains that the table of `firewall.rs` jumps to. `to_host`: what instances may send to a host.
    /// `direct`: edges that are configured to connect outside the overlay.
    pub(super) fn rules(&self, to_host: &str, refuse: &str, direct: &[Ipv6Addr]) -> String {
        let sets = self.sets(direct);
        format!(
            "{sets}
  chain from_overlay {{
    ip6 saddr & ::ffff:ffff:ffff:ffff == ::1 accept
    {to_host}
    {refuse}
  }}
  chain outside_overlay {{
    ip6 daddr @remote6 counter drop
    ip daddr @remote4 ct state new {refuse}
    ip daddr @remote4 counter drop
  }}
  chain to_remote {{
    iifgroup . ip6 daddr @reachable6 accept
    iifgroup . ip daddr @reachable4 accept
    {refuse}
  }}
  chain from_remote {{
    oifgroup . ip6 saddr @admitted6 accept
    oifgroup . ip saddr @admitted4 accept
    ip6 saddr @edges accept
  }}
  chain no_transit {{
    iifname \"{OVERLAY}*\" oifgroup < {GROUPS} counter drop
    oifname \"{OVERLAY}*\" iifgroup < {GROUPS} counter drop
  }}
  chain translated {{
    type nat hook prerouting priority dstnat; policy accept;
    iifname \"{OVERLAY}*\" dnat ip to ip daddr map @to_local
  }}"
        )
    }

    fn sets(&self, direct: &[Ipv6Addr]) -> String {
        let edges = self.edges.iter().filter(|edge| !direct.contains(edge)).map(|edge| IpAddr::V6(*edge));
        let all: BTreeSet<IpAddr> =
            self.reachable.iter().chain(&self.admitted).map(|(_, address)| *address).chain(edges).collect();
        let mut text = declare("set edges", "ipv6_addr", self.edges.iter().map(Ipv6Addr::to_string));
        for (version, is_ipv4) in [(4, true), (6, false)] {
            let kind = format!("ipv{version}_addr");
            for (name, pairs) in [("reachable", &self.reachable), ("admitted", &self.admitted)] {
                let pairs = pairs.iter().filter(|(_, address)| address.is_ipv4() == is_ipv4);
                let pairs = pairs.map(|(group, address)| format!("{group} . {address}"));
                text += &declare(&format!("set {name}{version}"), &format!("devgroup . {kind}"), pairs);
            }
            let all = all.iter().filter(|address| address.is_ipv4() == is_ipv4).map(IpAddr::to_string);
            text += &declare(&format!("set remote{version}"), &kind, all);
        }
        let (kind, pairs) = ("ipv4_addr : ipv4_addr", || self.translated.iter());
        text += &declare("map to_overlay", kind, pairs().map(|(local, outer)| format!("{local} : {outer}")));
        text + &declare("map to_local", kind, pairs().map(|(local, outer)| format!("{outer} : {local}")))
    }
}

/// The declaration of a set or map. `nft` rejects an empty list of elements.
pub(super) fn declare(what: &str, kind: &str, elements: impl Iterator<Item = String>) -> String {
    match elements.collect::<Vec<_>>().join(", ") {
        elements if elements.is_empty() => format!("{what} {{ type {kind}; }}\n"),
        elements => format!("{what} {{ type {kind}; elements = {{ {elements} }} }}\n"),
    }
}
