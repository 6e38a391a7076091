//! Who may use a route with `allow_from`. Its ranges admit no instance of another environment.
//!
//! An instance on this machine connects from its own address, so the edge knows whose it is. An instance that comes from
//! another machine, or back through a proxy, has the address of its host, which says nothing about its environment. The
//! reasons are in docs/internals/edge.md.

use crate::{routing_table::Route, state::EdgeState};
use holdfast_types::{manifest::ClientKind, network::IpPrefix};
use std::net::IpAddr;

/// How the edge has learned the address of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The address is that of the socket's other end.
    Direct,
    /// A trusted proxy has named the address.
    Proxied,
}

/// Whether a route serves a client. `address` is not IPv4-mapped.
pub fn admits(shared: &EdgeState, route: &Route, address: IpAddr, arrival: Arrival) -> bool {
    route.rules.admits(address, || client_kind(shared, route, address, arrival))
}

fn client_kind(shared: &EdgeState, route: &Route, address: IpAddr, arrival: Arrival) -> ClientKind {
    let local = &shared.local_instances;
    if address.is_loopback() || route.own_instances.addresses.contains(&address) {
        return ClientKind::Ordinary;
    }
    // The guest of a microVM can give itself any link-local address.
    if matches!(address, IpAddr::V6(address) if address.is_unicast_link_local()) {
        return ClientKind::ForeignInstance;
    }
    if local.may_have(address) {
        let is_own =
            local.interface_of(address).is_some_and(|name| route.own_instances.interfaces.contains(&name));
        return if is_own { ClientKind::Ordinary } else { ClientKind::ForeignInstance };
    }
    match kind_by_servers(shared, address) {
        // An instance gets this machine's address only when it leaves the machine, so this is a program of the host.
        ClientKind::SharedHost if arrival == Arrival::Direct && local.is_host(address) => {
            ClientKind::Ordinary
        }
        kind => kind,
    }
}

/// Servers list hosts as single addresses, and instances as the prefixes of their nodes. Until a server has done so, any
/// address may be that of a host.
fn kind_by_servers(shared: &EdgeState, address: IpAddr) -> ClientKind {
    let reserved = shared.ports.by_servers.borrow();
    let Some(sources) = &reserved.instance_sources else { return ClientKind::SharedHost };
    // A network sorts before the addresses in it, so a node cannot report an instance as a host.
    match sources.iter().find(|network| network.contains(address)) {
        None => ClientKind::Ordinary,
        Some(network) if *network == IpPrefix::from(address) => ClientKind::SharedHost,
        Some(_) => ClientKind::ForeignInstance,
    }
}
