//! Which addresses belong to this machine and to the instances on it. No server knows the IPv4 addresses of those.

use holdfast_types::{limits, network::IpPrefix};
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};
use tokio::time::Instant;

/// How long the routes of this machine are cached. An agent takes longer from claiming a range to running an app.
const LOCAL_ROUTES_TTL: Duration = Duration::from_millis(100);
/// How long the addresses of this machine are cached.
const HOST_ADDRESSES_TTL: Duration = Duration::from_secs(1);

/// What the kernel has said about this machine, and when.
#[derive(Debug, Default)]
pub struct LocalInstances {
    routes: Mutex<Option<(Instant, Routes)>>,
    host_addresses: Mutex<Option<(Instant, BTreeSet<IpAddr>)>>,
}

/// The IPv4 routes that agents add.
#[derive(Debug, Default)]
struct Routes {
    /// The instance range of each agent.
    ranges: Vec<IpPrefix>,
    /// The interface that each single address is routed to.
    interfaces: HashMap<IpAddr, String>,
}

impl LocalInstances {
    /// Whether an address is in the instance range of an agent. True also if the routes cannot be read.
    pub fn may_have(&self, address: IpAddr) -> bool {
        self.with_routes(|routes| routes.ranges.iter().any(|range| range.contains(address))).unwrap_or(true)
    }

    /// The name of the interface of the instance with this IPv4 address.
    pub fn interface_of(&self, address: IpAddr) -> Option<String> {
        self.with_routes(|routes| routes.interfaces.get(&address).cloned()).flatten()
    }

    /// Whether an address is one of the machine itself.
    pub fn is_host(&self, address: IpAddr) -> bool {
        let mut known = self.host_addresses.lock();
        if known.as_ref().is_none_or(|(read, _)| read.elapsed() >= HOST_ADDRESSES_TTL) {
            *known = Some((Instant::now(), holdfast_os::host_addresses()));
        }
        known.as_ref().is_some_and(|(_, addresses)| addresses.contains(&address))
    }

    /// Returns `None` if the routes cannot be read.
    fn with_routes<T>(&self, find: impl FnOnce(&Routes) -> T) -> Option<T> {
        let mut known = self.routes.lock();
        if known.as_ref().is_none_or(|(read, _)| read.elapsed() >= LOCAL_ROUTES_TTL) {
            let table = std::fs::read_to_string("/proc/thread-self/net/route").ok();
            *known = table.map(|table| (Instant::now(), Routes::parse(&table)));
        }
        known.as_ref().map(|(_, routes)| find(routes))
    }
}

impl Routes {
    /// Reads the text of `/proc/net/route`. An agent has an *unreachable* route to its range, and one route to each instance.
    fn parse(table: &str) -> Self {
        let mut routes = Self::default();
        for line in table.lines() {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let [interface, destination, _, _, _, _, metric, mask, ..] = fields[..] else { continue };
            let Some(network) = parse_network(destination, mask) else { continue };
            if interface == "*" && metric.parse::<u32>() == Ok(limits::INSTANCE_ROUTE_METRIC) {
                routes.ranges.push(network);
            } else if network.length() == 32 {
                routes.interfaces.insert(network.address(), interface.to_owned());
            }
        }
        routes
    }
}

/// Both numbers are hexadecimal, in the byte order of this machine.
fn parse_network(destination: &str, mask: &str) -> Option<IpPrefix> {
    let destination = u32::from_str_radix(destination, 16).ok()?;
    let mask = u32::from_str_radix(mask, 16).ok()?;
    Some(IpPrefix::v4(Ipv4Addr::from(destination.to_ne_bytes()), mask.count_ones() as u8))
}
