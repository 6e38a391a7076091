//! The one address of each family from which apps get the requests of HTTP routes, whichever edge sends them.
//!
//! The firewall gives it to connections of edges, and of the host itself, to the ports of such routes. Instances never
//! have it, nor do the clients of other routes, whose bytes no edge has checked. The reasons are in
//! docs/internals/edge.md.

use holdfast_types::plan::InstanceSpec;
use std::net::{Ipv4Addr, Ipv6Addr};

/// Private, because many frameworks trust those by default, and the last of its block, because no host has that.
pub const EDGE_IPV4: Ipv4Addr = Ipv4Addr::new(10, 255, 255, 255);
/// Next to the range of service addresses.
pub const EDGE_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd68, 0x6f6c, 0x6465, 0, 0, 0, 0, 1);

/// The ports of an instance that HTTP routes lead to.
pub fn http_ports(spec: &InstanceSpec) -> Vec<u16> {
    let routed = spec.routed.iter().filter(|(_, port)| port.http.is_some() && port.host.is_none());
    routed
        .filter_map(|(name, _)| spec.ports.get(name).copied().or_else(|| name.as_str().parse().ok()))
        .collect()
}
