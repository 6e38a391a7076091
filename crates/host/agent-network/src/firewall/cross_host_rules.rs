//! The firewall rules for traffic between hosts.
//!
//! Both hosts check a connection. The sender refuses what its plan does not allow, so that it fails at once. The receiver
//! drops what its plan does not allow: it may learn of a new instance a moment later, and TCP then retransmits. The
//! sender may be hostile, and only its prefix is proven. So edges reach only routed ports, and the host itself answers
//! only probes.
//!
//! IPv4 addresses of instances are host-local. In the overlay each is translated one to one into its address in the
//! node's prefix. The reasons are in docs/internals/network.md.

use crate::{
    firewall::{NEEDED_ICMP, NOT_OPENING, REFUSE, elements::Elements},
    ipam::{GROUPS, OVERLAY},
    veth::Endpoint,
};
use holdfast_types::{
    EnvId, InstanceId,
    limits::{EDGE_MARK, HOST_PROBE_PORT, MOVE_PORT, WAKE_PORT},
    network::RemoteInstance,
    plan::NodePlan,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The elements of the sets for other hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteAccess {
    /// Interface groups, and remote addresses that they may connect to.
    reachable: BTreeSet<(u32, IpAddr)>,
    /// Interface groups, and remote addresses that may connect to them.
    admitted: BTreeSet<(u32, IpAddr)>,
    /// The overlay addresses of edges.
    edges: BTreeSet<Ipv6Addr>,
    /// The ports of local instances that those may connect to.
    routed: BTreeSet<(Ipv6Addr, u16)>,
    /// The addresses and ports that UDP routes lead to.
    routed_udp: BTreeSet<(Ipv6Addr, u16)>,
    /// The overlay address of each host-local IPv4 address.
    translated: BTreeMap<Ipv4Addr, Ipv4Addr>,
}

impl RemoteAccess {
    /// Computes which remote addresses the `local` instances may connect to, and which may connect to them.
    pub fn of(plan: &NodePlan, local: &BTreeMap<InstanceId, (EnvId, Endpoint)>) -> Self {
        let remote = &plan.remote;
        let groups: BTreeMap<EnvId, u32> =
            local.values().map(|(env, endpoint)| (*env, endpoint.group)).collect();
        let mut access = Self {
            edges: remote.edges.clone(),
            routed: routed(plan),
            routed_udp: routed_udp(plan),
            ..Self::default()
        };

        // Instances may connect within their own environment, and to environments that allow theirs.
        let mut connections: Vec<(EnvId, EnvId)> = groups.keys().map(|env| (*env, *env)).collect();
        for (to, callers) in &plan.allowed {
            connections.extend(callers.iter().map(|from| (*from, *to)));
        }
        for (from, to) in connections {
            if let Some(group) = groups.get(&from) {
                access.reachable.extend(remote_addresses(plan, to).map(|address| (*group, address)));
            }
            if let Some(group) = groups.get(&to) {
                access.admitted.extend(remote_addresses(plan, from).map(|address| (*group, address)));
            }
        }

        // In the overlay an instance has a second IPv4 address, which is translated to and from its local address.
        for (id, overlay_address) in &remote.ipv4 {
            if let Some((_, endpoint)) = local.get(id) {
                access.translated.insert(endpoint.address, *overlay_address);
            }
        }
        access
    }

    /// Returns the sets and chains for traffic with other hosts, and adds the sets' elements to `elements`. The main
    /// chains of the firewall jump to these chains. `direct` lists the edges that connect outside the overlay.
    pub(crate) fn rules(&self, direct: &[Ipv6Addr], elements: &mut Elements) -> String {
        let sets = self.sets(direct, elements);
        let from_overlay = from_overlay();

        format!(
            "{sets}
  {from_overlay}
  chain outside_overlay {{
    ip6 daddr @remote6 counter drop
    ip daddr @remote4 ct state new {REFUSE}
    ip daddr @remote4 counter drop
  }}
  chain to_remote {{
    iifgroup . ip6 daddr @reachable6 accept
    iifgroup . ip daddr @reachable4 accept
    goto denied
  }}
  chain from_remote {{
    oifgroup . ip6 saddr @admitted6 goto admit
    oifgroup . ip saddr @admitted4 goto admit
    ip6 saddr @edges ip6 daddr . tcp dport @routed accept
    ip6 saddr @edges ip6 daddr . udp dport @routed_udp accept
    ip6 saddr @edges tcp dport {HOST_PROBE_PORT} reject with tcp reset
  }}
  chain admit {{
    jump share_oif
    accept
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

    /// Returns the declarations of the nftables sets and maps for other hosts, and adds their content to `elements`.
    fn sets(&self, direct: &[Ipv6Addr], elements: &mut Elements) -> String {
        let overlay_edges = self.edges.iter().filter(|edge| !direct.contains(edge));
        let mut overlay_addresses: BTreeSet<IpAddr> = overlay_edges.map(|edge| IpAddr::V6(*edge)).collect();
        overlay_addresses.extend(self.reachable.iter().chain(&self.admitted).map(|(_, address)| *address));

        let mut text = elements.declare("edges", "ipv6_addr", self.edges.iter().map(Ipv6Addr::to_string));
        for (name, ports) in [("routed", &self.routed), ("routed_udp", &self.routed_udp)] {
            let ports = ports.iter().map(|(address, port)| format!("{address} . {port}"));
            text += &elements.declare(name, "ipv6_addr . inet_service", ports);
        }

        // A set holds addresses of one IP version, so these sets exist twice.
        for version in [4, 6] {
            let is_ipv4 = version == 4;
            let kind = format!("ipv{version}_addr");
            for (name, pairs) in [("reachable", &self.reachable), ("admitted", &self.admitted)] {
                let pairs = pairs.iter().filter(|(_, address)| address.is_ipv4() == is_ipv4);
                let pairs = pairs.map(|(group, address)| format!("{group} . {address}"));
                text += &elements.declare(&format!("{name}{version}"), &format!("devgroup . {kind}"), pairs);
            }
            let remote = overlay_addresses.iter().filter(|address| address.is_ipv4() == is_ipv4);
            text += &elements.declare(&format!("remote{version}"), &kind, remote.map(IpAddr::to_string));
        }

        let kind = "ipv4_addr : ipv4_addr";
        let to_overlay = self.translated.iter().map(|(local, outer)| format!("{local} : {outer}"));
        text += &elements.declare("to_overlay", kind, to_overlay);
        let to_local = self.translated.iter().map(|(local, outer)| format!("{outer} : {local}"));
        text += &elements.declare("to_local", kind, to_local);
        text
    }
}

/// The addresses of an environment's instances on other hosts.
fn remote_addresses(plan: &NodePlan, env: EnvId) -> impl Iterator<Item = IpAddr> {
    let instances = plan.remote.envs.get(&env).into_iter().flat_map(|env| &env.instances);
    instances.flat_map(RemoteInstance::addresses)
}

/// The addresses and ports of a plan's instances that edges on other hosts may connect to.
fn routed(plan: &NodePlan) -> BTreeSet<(Ipv6Addr, u16)> {
    let mut all = BTreeSet::new();
    if plan.remote.edges.is_empty() {
        return all;
    }

    for (id, planned) in &plan.instances {
        let ports: Vec<u16> = match &plan.remote.routed {
            Some(routed) => routed.get(id).into_iter().flatten().copied().collect(),
            None => planned.spec.ports.values().copied().collect(),
        };
        all.extend(ports.into_iter().map(|port| (planned.spec.address, port)));
    }
    all
}

/// The addresses and ports that the UDP routes of a plan lead to.
fn routed_udp(plan: &NodePlan) -> BTreeSet<(Ipv6Addr, u16)> {
    let mut all = BTreeSet::new();
    for (id, ports) in &plan.remote.routed_udp {
        if let Some(planned) = plan.instances.get(id) {
            all.extend(ports.iter().map(|port| (planned.spec.address, *port)));
        }
    }
    all
}

/// The chain for what other hosts send to this host itself: answers, and the probes of agents and edges. Edges get a
/// reset, because the kernel limits the rate of ICMP errors. Their marked UDP sockets are connected to one instance each.
/// The agent itself checks that a connection which wakes an environment comes from an edge, and that one which
/// fetches a volume comes from the node in its plan.
fn from_overlay() -> String {
    format!(
        "chain from_overlay {{
    {NOT_OPENING} accept
    {NEEDED_ICMP}
    meta l4proto udp socket mark {EDGE_MARK} accept
    icmpv6 type echo-request accept
    tcp dport {WAKE_PORT} accept
    tcp dport {MOVE_PORT} accept
    tcp dport {HOST_PROBE_PORT} reject with tcp reset
    {REFUSE}
  }}"
    )
}

/// The table of a tunnel, with the name of its interface. It protects a host also without the table of an agent: one
/// with only an edge, or whose agent has stopped without instances. It tracks no connections.
pub fn tunnel_table(name: &str) -> String {
    let from_overlay = from_overlay();
    format!(
        "table inet {name}
delete table inet {name}
table inet {name} {{
  {from_overlay}
  chain to_host {{
    type filter hook input priority filter - 10; policy accept;
    iifname \"{name}\" jump from_overlay
  }}
  chain no_transit {{
    type filter hook forward priority filter - 10; policy accept;
    iifname \"{name}\" oifgroup < {GROUPS} counter drop
  }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_testkit::plans;

    #[test]
    fn edges_get_declared_ports_until_the_plan_names_routed_ones() {
        let mut plan = plans::plan(1, &[1]);
        let id = InstanceId::from_u128(1);
        let spec = &mut plan.instances.get_mut(&id).expect("planned").spec;
        spec.ports =
            [("http", 80), ("db", 5432)].map(|(name, port)| (name.parse().expect("a name"), port)).into();
        let ports = |plan: &NodePlan| routed(plan).into_iter().map(|(_, port)| port).collect::<Vec<u16>>();
        plan.remote.edges.insert(Ipv6Addr::LOCALHOST);
        assert_eq!(ports(&plan), [80, 5432]);
        plan.remote.routed = Some([(id, [80].into())].into());
        assert_eq!(ports(&plan), [80]);
        plan.remote.routed = Some(BTreeMap::new());
        assert!(ports(&plan).is_empty());
    }
}
