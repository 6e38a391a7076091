//! Assigns prefixes to nodes, and IPv4 addresses in them to instances. Neither ever changes.

use crate::{
    decide::{Context, Rejection},
    event::{Envelope, Event},
    state::{Instance, Node, State},
};
use holdfast_types::{
    InstanceId, NodeId,
    network::{IPV4_RANGES, IPV6_RANGE, IpPrefix, NODE_IPV4_BITS, NODE_IPV6_BITS, Ranges},
    plan::NodeRole,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

/// The addresses for instances in an IPv4 prefix: all but the first and the last.
const HOST_NUMBERS: u16 = (1 << (32 - NODE_IPV4_BITS)) - 2;

/// The ranges and settings that an enrolment needs to assign prefixes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addressing {
    /// The ranges that the server is configured with. They replace the recorded ones.
    pub ranges: Ranges,
    /// The networks that the host uses, each with its interface. If the host names none, nothing can be
    /// checked, so no IPv4 prefix is assigned.
    pub host_networks: Option<BTreeMap<IpPrefix, String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeRefusal {
    #[error(
        "the cluster's range {range} overlaps with {network} ({by}) of this host; start the servers with another {}",
        flag(*range)
    )]
    Overlap { range: IpPrefix, network: IpPrefix, by: String },
    #[error(
        "the prefix {prefix} of node {node} overlaps with {network} ({by}) of this host; renumber that network, or remove that node"
    )]
    NodeOverlap { prefix: IpPrefix, node: String, network: IpPrefix, by: String },
    #[error(
        "the cluster's range {range} has no free prefix (those of removed nodes are not reused); start the servers with another {}",
        flag(*range)
    )]
    Exhausted { range: IpPrefix },
}

fn flag(range: IpPrefix) -> &'static str {
    if range.address().is_ipv4() { "--ipv4-range" } else { "--ipv6-range" }
}

impl Addressing {
    /// A network of the host that overlaps with a range.
    fn overlap(&self, range: IpPrefix) -> Option<(IpPrefix, String)> {
        let (network, by) =
            self.host_networks.iter().flatten().find(|(network, _)| network.overlaps(range))?;
        Some((*network, by.clone()))
    }

    fn check(&self, state: &State, ranges: Ranges) -> Result<(), RangeRefusal> {
        for range in ranges.ipv4.into_iter().chain(ranges.ipv6) {
            if let Some((network, by)) = self.overlap(range) {
                return Err(RangeRefusal::Overlap { range, network, by });
            }
        }
        // The nodes' prefixes may be of an earlier range.
        for node in state.nodes.values() {
            if let Some(prefix) = node.ipv4
                && let Some((network, by)) = self.overlap(prefix)
            {
                return Err(RangeRefusal::NodeOverlap { prefix, node: node.name.to_string(), network, by });
            }
        }
        Ok(())
    }
}

/// The number of random bits that select where the search for a free IPv6 prefix starts.
const RANDOM_START_BITS: u32 = 56;

/// Chooses the IPv6 prefix of a new node.
///
/// Also returns a `PrefixesAssigned` event if the cluster's address ranges change, or if agents get IPv4 prefixes.
pub(crate) fn assign(
    state: &State,
    id: NodeId,
    roles: &BTreeSet<NodeRole>,
    addressing: &Addressing,
    context: &Context,
) -> Result<(Ipv6Addr, Option<Event>), Rejection> {
    let configured = addressing.ranges;
    let recorded = state.network.ranges;
    let mut ranges =
        Ranges { ipv4: configured.ipv4.or(recorded.ipv4), ipv6: configured.ipv6.or(recorded.ipv6) };

    let mut agents: Vec<_> = state
        .nodes
        .iter()
        .filter(|(_, node)| node.roles.contains(&NodeRole::Agent))
        .map(|(id, node)| (*id, node.ipv4))
        .collect();
    if roles.contains(&NodeRole::Agent) {
        agents.push((id, None));
    }

    // Agents need IPv4 prefixes only once there are several agents. Assign none while the host's networks are
    // unknown, because a prefix could overlap one of those networks.
    let knows_host_networks = addressing.host_networks.is_some();
    let needs_ipv4 = agents.len() > 1 && knows_host_networks;
    if needs_ipv4 && ranges.ipv4.is_none() {
        let unused = IPV4_RANGES.into_iter().find(|range| addressing.overlap(*range).is_none());
        ranges.ipv4 = Some(unused.unwrap_or(IPV4_RANGES[0]));
    }
    addressing.check(state, ranges)?;

    // Give an IPv4 prefix to each agent that has none yet.
    let mut ipv4 = Vec::new();
    if needs_ipv4 && let Some(range) = ranges.ipv4 {
        let start_index = 0;
        let mut free = free_prefixes(state, range, NODE_IPV4_BITS, start_index);
        for (node, _) in agents.iter().filter(|(_, prefix)| prefix.is_none()) {
            let prefix = free.next().ok_or(RangeRefusal::Exhausted { range })?;
            ipv4.push((*node, prefix));
        }
    }

    // The search starts at a random prefix, so that clusters on one machine or network do not collide.
    let range = ranges.ipv6.unwrap_or(IPV6_RANGE);
    let random_start = context.random_bits(2) >> (128 - RANDOM_START_BITS);
    let first_free = free_prefixes(state, range, NODE_IPV6_BITS, random_start).next();
    let Some(IpAddr::V6(prefix)) = first_free.map(IpPrefix::address) else {
        return Err(RangeRefusal::Exhausted { range }.into());
    };

    let has_changes = ranges != recorded || !ipv4.is_empty();
    let event = if has_changes { Some(Event::PrefixesAssigned { ranges, ipv4 }) } else { None };
    Ok((prefix, event))
}

/// The prefixes of this length in a range that no node ever had, from the one with the index `start` around.
fn free_prefixes(state: &State, range: IpPrefix, length: u8, start: u128) -> impl Iterator<Item = IpPrefix> {
    let count = 1u128 << length.saturating_sub(range.length());
    (0..count)
        .map(move |step| nth_prefix(range, length, (start + step) % count))
        .filter(|prefix| !state.network.assigned.contains(prefix))
}

fn nth_prefix(range: IpPrefix, length: u8, index: u128) -> IpPrefix {
    match range.address() {
        IpAddr::V4(first) => IpPrefix::v4((first.to_bits() | (index as u32) << (32 - length)).into(), length),
        IpAddr::V6(first) => IpPrefix::v6((first.to_bits() | index << (128 - length)).into(), length),
    }
}

impl Node {
    /// The prefixes that other hosts route to it: IPv6, and IPv4 if it has one.
    pub fn prefixes(&self) -> Vec<IpPrefix> {
        [IpPrefix::v6(self.prefix, NODE_IPV6_BITS)].into_iter().chain(self.ipv4).collect()
    }

    /// The address of an instance on this node: the node's /64, and the random low half of the instance's id. That needs
    /// no table, and has no collision to speak of.
    pub(crate) fn address_of(&self, instance: InstanceId) -> Ipv6Addr {
        let low = instance.as_u128() & u128::from(u64::MAX);
        Ipv6Addr::from(u128::from(self.prefix) | low.max(2))
    }

    /// The address of the host itself in the overlay.
    pub const fn overlay_address(&self) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.prefix.to_bits() | 1)
    }

    /// The IPv4 address by which other hosts know one of its instances.
    pub fn ipv4_of(&self, instance: &Instance) -> Option<Ipv4Addr> {
        let IpAddr::V4(first) = self.ipv4?.address() else { return None };
        Some(Ipv4Addr::from_bits(first.to_bits() + u32::from(instance.host_number?)))
    }
}

impl State {
    /// Notes a node that was enrolled or is being removed.
    pub(crate) fn record_node_prefix(&mut self, envelope: &Envelope, id: NodeId) {
        let Some(node) = self.nodes.get(&id) else { return };
        self.network.assigned.insert(IpPrefix::v6(node.prefix, NODE_IPV6_BITS));
        if node.roles.contains(&NodeRole::Edge) {
            self.network.all_changed = self.generation_of(envelope.id);
        }
    }

    pub(crate) fn apply_prefixes(
        &mut self,
        envelope: &Envelope,
        ranges: Ranges,
        ipv4: &[(NodeId, IpPrefix)],
    ) {
        self.network.ranges = ranges;
        for (id, prefix) in ipv4 {
            let Some(node) = self.nodes.get_mut(id).map(Arc::make_mut) else { continue };
            node.ipv4 = Some(*prefix);
            self.network.assigned.insert(*prefix);
            // A new node has no instances yet, so no plan changes.
            if self.instances_on(*id).next().is_some() {
                self.network.all_changed = self.generation_of(envelope.id);
            }
        }
    }

    /// Takes the next free host number of a node's IPv4 prefix. Numbers go round, so each is reused as late as
    /// possible. This is part of the fold: changing it would renumber running instances.
    pub(crate) fn take_host_number(&mut self, id: NodeId) -> Option<u16> {
        let first = self.nodes.get(&id)?.host_numbers;
        let count = u64::from(HOST_NUMBERS);
        let used: BTreeSet<u16> = if first < count {
            BTreeSet::new()
        } else {
            self.instances_on(id).filter_map(|(_, instance)| instance.host_number).collect()
        };

        for turn in first..first + count {
            let number = (turn % count) as u16 + 1;
            if !used.contains(&number) {
                Arc::make_mut(self.nodes.get_mut(&id)?).host_numbers = turn + 1;
                return Some(number);
            }
        }
        None
    }
}
