//! Which addresses may belong to instances on this machine, which are never trusted as proxies.

use holdfast_types::{limits, network::IpPrefix};
use parking_lot::Mutex;
use std::{
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};
use tokio::time::Instant;

/// How long the instance ranges of this machine are cached. An agent takes longer from claiming one to running an app.
const LOCAL_RANGES_TTL: Duration = Duration::from_millis(100);

/// The IPv4 ranges of the agents on this machine, which no server knows, and when they were read.
#[derive(Debug, Default)]
pub struct LocalInstances(Mutex<Option<(Instant, Vec<IpPrefix>)>>);

impl LocalInstances {
    /// True also if the routes cannot be read.
    pub fn may_have(&self, address: IpAddr) -> bool {
        let mut known = self.0.lock();
        if known.as_ref().is_none_or(|(read, _)| read.elapsed() >= LOCAL_RANGES_TTL) {
            let routes = std::fs::read_to_string("/proc/thread-self/net/route").ok();
            *known =
                routes.map(|routes| (Instant::now(), routes.lines().filter_map(instance_range).collect()));
        }
        known.as_ref().is_none_or(|(_, ranges)| ranges.iter().any(|range| range.contains(address)))
    }
}

/// The destination of a line of `/proc/net/route`, if it is an agent's *unreachable* route to its instances.
fn instance_range(line: &str) -> Option<IpPrefix> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    let ["*", destination, _, _, _, _, metric, mask, ..] = fields[..] else { return None };
    let number = |hex: &str| u32::from_str_radix(hex, 16).ok();
    let range =
        IpPrefix::v4(Ipv4Addr::from(number(destination)?.to_ne_bytes()), number(mask)?.count_ones() as u8);
    (metric.parse::<u32>() == Ok(limits::INSTANCE_ROUTE_METRIC)).then_some(range)
}
