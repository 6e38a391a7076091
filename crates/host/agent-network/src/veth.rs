//! The network interface of an instance: a veth pair between the host and the instance's network namespace, with an address
//! of each family.
//!
//! `runc` creates the namespace without a name. It ends with the processes of the instance, and the veth pair with it, so a
//! crash leaves nothing behind. The host's end has the addresses `fe80::1` and the IPv4 gateway (`ipam.rs`), which are the
//! default routes inside, and host routes to the instance. Addresses are set without duplicate detection, which would take a
//! second.

use crate::rtnetlink::{Link, NextHop, replace_route};
use holdfast_agent_host::{
    blocking::blocking,
    command::{self, ToolError},
    preflight::Tools,
};
use holdfast_types::InstanceId;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};
use std::{
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::AsFd,
    thread,
};

/// The metric of the *unreachable* route to each instance, with which connections fail immediately while it is down.
pub const UNREACHABLE_METRIC: u32 = holdfast_types::limits::INSTANCE_ROUTE_METRIC;
/// The name of the instance's end.
const INSIDE_END: &str = "eth0";
/// The IPv6 address of the host's end.
const IPV6_GATEWAY: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1), 64);

/// The network interface of an instance could not be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    #[error(
        "IPv6 is off on this host; turn it on: sysctl -w net.ipv6.conf.all.disable_ipv6=0 net.ipv6.conf.default.disable_ipv6=0 (and no ipv6.disable=1 on the kernel's command line)"
    )]
    NoIpv6,
    /// The firewall is not in force.
    #[error("no firewall: {0}")]
    NoFirewall(ToolError),
    /// The kernel refused a step.
    #[error(transparent)]
    Tool(#[from] ToolError),
}

/// The name of the host's end. Edges recognise instances by it.
pub fn host_end(id: InstanceId) -> String {
    holdfast_os::instance_interface(id)
}

fn ipv6_is_on() -> bool {
    ["all", "default"].iter().all(|scope| {
        std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{scope}/disable_ipv6"))
            .is_ok_and(|text| text.trim() == "0")
    })
}

/// The configuration of an instance's network interface.
#[derive(Clone, Copy, Debug)]
pub struct InterfaceConfig {
    pub address: Ipv6Addr,
    pub endpoint: Endpoint,
    /// The IPv4 address of the host for its instances.
    pub gateway: Ipv4Addr,
}

impl InterfaceConfig {
    /// Makes the veth pair and configures both ends. Blocks.
    fn create(&self, name: &str, pid: i32) -> io::Result<()> {
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        let link = Link::add_veth(name, self.endpoint.group, INSIDE_END, &namespace)?;

        // The thread ends in the instance's namespace, so no other work can happen there by mistake.
        thread::scope(|scope| {
            let inside = thread::Builder::new().spawn_scoped(scope, || self.configure_inside(&namespace))?;
            inside.join().expect("it does not panic")
        })?;

        // The host's routes come last: a connection before the inside is up would wait a second for neighbour discovery.
        self.configure_outside(link)
    }

    /// Moves this thread into the instance's namespace, and configures the interfaces there.
    fn configure_inside(&self, namespace: &File) -> io::Result<()> {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        Link::named("lo")?.set_up()?;
        let link = Link::named(INSIDE_END)?;
        link.generate_no_address()?;
        link.add_address(single(self.address))?;
        link.set_up()?;
        replace_route(Ipv6Net::default().into(), NextHop::Gateway(link, IPV6_GATEWAY.addr().into()))?;
        link.add_address(single(self.endpoint.address))?;
        replace_route(single(self.gateway), NextHop::Direct(link))?;
        replace_route(Ipv4Net::default().into(), NextHop::Gateway(link, self.gateway.into()))
    }

    fn configure_outside(&self, link: Link) -> io::Result<()> {
        link.generate_no_address()?;
        link.add_address(IPV6_GATEWAY.into())?;
        link.set_up()?;
        // The host's end needs an IPv4 address, or hosts with `arp_ignore` would not answer.
        link.add_address(single(self.gateway))?;
        replace_route(single(self.endpoint.address), NextHop::Direct(link))?;
        replace_route(single(self.address), NextHop::Direct(link))?;
        replace_route(single(self.address), NextHop::Unreachable { metric: UNREACHABLE_METRIC })
    }
}

/// The network that has only this address.
fn single(address: impl Into<IpAddr>) -> IpNet {
    IpNet::from(address.into())
}

/// Connects the network namespace of a process. The host's end is created in its interface group, so that the firewall
/// applies from the start.
pub async fn connect(id: InstanceId, pid: i32, config: InterfaceConfig) -> Result<(), NetworkError> {
    if !ipv6_is_on() {
        return Err(NetworkError::NoIpv6);
    }
    let created = blocking(move || config.create(&host_end(id), pid)).await;
    Ok(created.map_err(|error| ToolError::new("network interface", &error))?)
}

/// Removes the host's end. The kernel would do that later, but the next run of the instance needs the name and the route.
pub async fn disconnect(tools: &Tools, id: InstanceId) -> Result<(), ToolError> {
    let host = host_end(id);
    if !exists(&host) {
        return Ok(());
    }
    match command::run(&tools.ip, &["link", "del", &host], "").await {
        Err(error) if exists(&host) => Err(error),
        _ => Ok(()),
    }
}

/// Whether an interface with this name exists in the network namespace of this thread.
pub fn exists(name: &str) -> bool {
    Link::named(name).is_ok()
}

/// Moves the host's ends of all connected instances to their interface groups.
pub async fn regroup(tools: &Tools, groups: &[(InstanceId, u32)]) -> Result<(), ToolError> {
    // If an instance ends at the same time, its interface is missing. The second attempt does not include it.
    if command::run(&tools.ip, &["-force", "-batch", "-"], &regroup_commands(groups)).await.is_err() {
        tools.ip(&regroup_commands(groups)).await?;
    }
    Ok(())
}

/// The commands of `ip` that set the group of each interface that exists now.
fn regroup_commands(groups: &[(InstanceId, u32)]) -> String {
    let mut lines = String::new();
    for (id, group) in groups {
        let end = host_end(*id);
        if exists(&end) {
            lines += &format!("link set {end} group {group}\n");
        }
    }
    lines
}

/// Removes the *unreachable* route of an instance that is deleted.
pub async fn remove_route(tools: &Tools, address: Ipv6Addr) {
    let line = format!("route del unreachable {address}/128 metric {UNREACHABLE_METRIC}\n");
    // The route does not exist if the instance was never connected since the last boot.
    let _ = command::run(&tools.ip, &["-6", "-batch", "-"], &line).await;
}

/// The IPv4 address and interface group of an instance. Its IPv6 address is in the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub address: Ipv4Addr,
    /// The interface group of its environment on this host.
    pub group: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_names_are_short_and_unique() {
        let names: std::collections::BTreeSet<String> =
            (0..1000).map(|bits| host_end(InstanceId::from_u128(bits))).collect();
        assert_eq!(names.len(), 1000);
        assert!(names.iter().all(|name| name.len() <= 15));
    }
}
