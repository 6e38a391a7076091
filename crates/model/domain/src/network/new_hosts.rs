//! Hosts that get no instance until the edges have heard of them.
//!
//! A host masks its instances with its own address. An edge that does not know that address yet would take them for a trusted
//! proxy, or for a client that `allow_from` admits. The reasons are in docs/internals/edge.md.

use super::hosts;
use crate::{
    observed::{Observed, RoleStatus, fresh},
    state::State,
};
use holdfast_types::{NodeId, Timestamp, manifest::ClientKind, network::IpPrefix};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

/// Lists the agents that must not get their first instance until the edge proxies have learned their addresses.
///
/// An edge that does not know an agent's address could mistake its instances for a trusted proxy, or admit them to a
/// restricted route. Edges that have stopped reporting are ignored, so that a lost machine blocks nothing.
pub(crate) fn unknown_to_edges(state: &State, observed: &Observed, now: Timestamp) -> BTreeSet<NodeId> {
    let edges = state.nodes.keys().filter_map(|id| observed.edge(*id)).filter(|edge| fresh(Some(edge), now));

    // Most edges share the same list of known addresses. Group them by that list, so that it is searched only once.
    let mut edges_by_list = BTreeMap::<_, Vec<&RoleStatus>>::new();
    for edge in edges {
        let list_pointer = edge.instance_sources.as_ref().map(Arc::as_ptr);
        edges_by_list.entry(list_pointer).or_default().push(edge);
    }

    let mut unknown = BTreeSet::new();
    for (id, node) in &state.nodes {
        let has_instances = state.instances_on(*id).next().is_some();
        if observed.agent(*id).is_none() || has_instances {
            continue;
        }
        let host = hosts::node_host(state, observed, *id, node, hosts::Host::default());

        for address in host.instance_sources() {
            let mut unaware_edges: Vec<&RoleStatus> = Vec::new();
            for group in edges_by_list.values() {
                // All edges of a group know the same addresses, so ask only the first.
                if !knows_address(group[0], address) {
                    unaware_edges.extend(group.iter().copied().filter(|edge| !is_on_host(edge, &host)));
                }
            }
            if unaware_edges.is_empty() {
                continue;
            }

            let is_trusted_as_proxy = unaware_edges.iter().any(|edge| trusts(edge, address));
            if is_trusted_as_proxy || admits_only_while_unknown(state, address) {
                unknown.insert(*id);
            }
        }
    }
    unknown
}

fn is_on_host(edge: &RoleStatus, host: &hosts::Host) -> bool {
    hosts::routable(&edge.ports.addresses).is_subset(&host.own)
}

fn knows_address(edge: &RoleStatus, address: IpAddr) -> bool {
    edge.instance_sources.as_ref().is_some_and(|sources| sources.contains(&IpPrefix::from(address)))
}

fn trusts(edge: &RoleStatus, address: IpAddr) -> bool {
    edge.ports.http.iter().flat_map(|http| &http.trusted_proxies).any(|network| network.contains(address))
}

/// Whether a route admits the address only as long as it is not known as that of a host.
fn admits_only_while_unknown(state: &State, address: IpAddr) -> bool {
    state.routes.values().any(|route| {
        route.rules.admits(address, || ClientKind::Ordinary)
            && !route.rules.admits(address, || ClientKind::SharedHost)
    })
}
