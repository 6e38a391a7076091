//! The network interface of an instance: a veth pair between the host and the instance's network namespace, with an address
//! of each family.
//!
//! `runc` creates the namespace without a name. It ends with the processes of the instance, and the veth pair with it, so a
//! crash leaves nothing behind. The host's end has the addresses `fe80::1` and the IPv4 gateway (`ipam.rs`), which are the
//! default routes inside, and host routes to the instance. Addresses are set without duplicate detection, which would take a
//! second.

use holdfast_agent_host::{
    command::{self, ToolError},
    preflight::Tools,
};
use holdfast_types::InstanceId;
use rustix::net::{AddressFamily, SocketType, netdevice::name_to_index};
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, Ipv6Addr};

/// The metric of the *unreachable* route to each instance, with which connections fail immediately while it is down.
pub const UNREACHABLE_METRIC: u32 = holdfast_types::limits::INSTANCE_ROUTE_METRIC;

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
    /// `ip` failed.
    #[error(transparent)]
    Tool(#[from] ToolError),
}

/// The name of the host's end. Edges recognise instances by it.
pub fn host_end(id: InstanceId) -> String {
    holdfast_rt::instance_interface(id)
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
    /// The `ip` commands for IPv4 inside. They can be repeated.
    fn inside(&self) -> String {
        let Endpoint { address, .. } = self.endpoint;
        let gateway = self.gateway;
        format!(
            "address replace {address}/32 dev eth0\n\
             route replace {gateway}/32 dev eth0\n\
             route replace 0.0.0.0/0 via {gateway} dev eth0\n"
        )
    }

    /// The `ip` commands for IPv4 on the host. The host's end needs an address, or hosts with `arp_ignore` would not answer.
    fn outside(&self, host: &str) -> String {
        let Endpoint { address, .. } = self.endpoint;
        let gateway = self.gateway;
        format!("address replace {gateway}/32 dev {host}\nroute replace {address}/32 dev {host}\n")
    }
}

/// Connects the network namespace of a process. The host's end is created in its interface group, so that the firewall
/// applies from the start.
pub async fn connect(
    tools: &Tools,
    id: InstanceId,
    pid: i32,
    config: InterfaceConfig,
) -> Result<(), NetworkError> {
    if !ipv6_is_on() {
        return Err(NetworkError::NoIpv6);
    }
    let host = host_end(id);
    let InterfaceConfig { address, endpoint: Endpoint { group, .. }, .. } = config;
    // Created from the inside, so that two runs of `ip` are enough. The kernel also accepts the id of a thread.
    let inside = format!(
        "link add eth0 type veth peer name {host} group {group} netns {}\n\
         link set lo up\n\
         link set eth0 addrgenmode none\n\
         address add {address}/128 dev eth0 nodad\n\
         link set eth0 up\n\
         route replace ::/0 via fe80::1 dev eth0\n{}",
        rustix::thread::gettid().as_raw_nonzero(),
        config.inside()
    );
    // The routes come last: a connection before the inside is up would wait a second for neighbour discovery.
    let outside = format!(
        "link set {host} addrgenmode none\n\
         address add fe80::1/64 dev {host} nodad\n\
         link set {host} up\n{}\
         route replace {address}/128 dev {host}\n\
         route replace unreachable {address}/128 metric {UNREACHABLE_METRIC}\n",
        config.outside(&host)
    );
    tools.ip_in_namespace(pid, &inside).await?;
    Ok(tools.ip(&outside).await?)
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
    let socket = rustix::net::socket(AddressFamily::INET6, SocketType::DGRAM, None);
    socket.is_ok_and(|socket| name_to_index(socket, name).is_ok())
}

/// Moves the host's ends of all connected instances to their interface groups.
pub async fn regroup(tools: &Tools, groups: &[(InstanceId, u32)]) -> Result<(), ToolError> {
    let lines = || -> String {
        let ends = groups.iter().map(|(id, group)| (host_end(*id), group)).filter(|(end, _)| exists(end));
        ends.map(|(end, group)| format!("link set {end} group {group}\n")).collect()
    };
    // If an instance ends at the same time, its interface is missing. The second attempt does not include it.
    if command::run(&tools.ip, &["-force", "-batch", "-"], &lines()).await.is_err() {
        tools.ip(&lines()).await?;
    }
    Ok(())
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
