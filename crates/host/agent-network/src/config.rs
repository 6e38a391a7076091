//! Settings of the network of instances.

use ipnet::{IpNet, Ipv4Net};
use std::net::{Ipv6Addr, SocketAddr};

/// What an operator has set for the network of a host's instances.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// IPv4 addresses of instances; `None`: any range that the host does not use.
    pub instance_range: Option<Ipv4Net>,
    /// Edges on other machines. Besides the host, only they may connect to instances.
    pub edges: Vec<Ipv6Addr>,
    /// TCP services of the host that instances may connect to.
    pub services: Vec<SocketAddr>,
    /// The private networks that previews and their builds may connect to.
    pub preview_networks: Vec<IpNet>,
}
