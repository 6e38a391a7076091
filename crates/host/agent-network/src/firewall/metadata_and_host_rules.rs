//! The firewall rules that close other hosts and the metadata services of clouds to instances.

use crate::firewall::{
    confinement::{PRIVATE_FOUR, PRIVATE_SIX},
    elements::Elements,
};
use holdfast_types::network::HostGroup;
use std::{
    fmt::Write as _,
    net::{IpAddr, SocketAddr},
};

/// The metadata services of clouds: link-local addresses, Azure, Oracle, Alibaba and Volcengine.
const CLOUD_FOUR: &str = "169.254.0.0/16, 168.63.129.16, 192.0.0.0/24, 100.100.100.200, 100.96.0.96";
/// The IPv6 addresses of the metadata services of Amazon, Google, Oracle, Akamai, Scaleway and Alibaba.
const CLOUD_SIX: &str =
    "fd00:ec2::/32, fd20:ce::/32, fd00:c1::/64, fd00:a9fe:a9fe::/48, fd00:42::42, fd00:100::100:200";

/// The words in which the rules for a client's packets differ from those for the answers (`admission.rs`).
struct Direction {
    /// Ends the name of each chain.
    suffix: &'static str,
    /// The fields of a packet that describe the server's end.
    interface: &'static str,
    address: &'static str,
    port: &'static str,
    refuse: &'static str,
}

const TO_SERVER: Direction =
    Direction { suffix: "", interface: "oifname", address: "daddr", port: "dport", refuse: "goto closed" };
const FROM_SERVER: Direction = Direction {
    suffix: "_mirrored",
    interface: "iifname",
    address: "saddr",
    port: "sport",
    refuse: "counter drop",
};

/// The sets, and the chains that the table of `firewall.rs` jumps to. `services`: what an operator has opened.
/// `servers`: the addresses at which this agent reaches the control plane.
pub(super) fn rules(
    hosts: &[HostGroup],
    services: &[SocketAddr],
    servers: &[SocketAddr],
    elements: &mut Elements,
) -> String {
    let mut text = String::new();
    for (version, ip) in [(4, "ip"), (6, "ip6")] {
        let all = hosts.iter().flat_map(|group| addresses_of(group, ip));
        text += &elements.declare(&format!("hosts{version}"), &format!("ipv{version}_addr"), all);
    }

    for direction in [TO_SERVER, FROM_SERVER] {
        text += &services_chain(services, &direction);
        text += &outside_chains(hosts, servers, &direction);
    }
    text
}

fn services_chain(services: &[SocketAddr], direction: &Direction) -> String {
    let Direction { suffix, address, port, .. } = direction;

    let mut opened = String::new();
    for service in services {
        let ip = family(service.ip());
        let current = format!("{ip} {address} {} th {port} {}", service.ip(), service.port());
        let original =
            format!("ct original {ip} daddr {} ct original proto-dst {}", service.ip(), service.port());
        let _ = writeln!(opened, "meta l4proto {{ tcp, udp }} {current} accept");
        let _ = writeln!(opened, "meta l4proto {{ tcp, udp }} {original} accept");
    }

    format!("chain services{suffix} {{\n{opened}}}\n")
}

/// Returns the nftables chains for traffic between instances and the outside. They keep instances away from the
/// control plane, the cluster's hosts, Docker's containers and the cloud's metadata service.
fn outside_chains(hosts: &[HostGroup], servers: &[SocketAddr], direction: &Direction) -> String {
    let Direction { suffix, interface, address, port, refuse } = direction;

    let mut routes = String::new();
    for group in hosts {
        let ports = group.ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
        for ip in ["ip", "ip6"] {
            let addresses = addresses_of(group, ip).join(", ");
            if !addresses.is_empty() && !ports.is_empty() {
                let _ = writeln!(routes, "{ip} {address} {{ {addresses} }} tcp {port} {{ {ports} }} accept");
            }
        }
    }

    let mut control_plane = String::new();
    for server in servers {
        let ip = family(server.ip());
        let _ =
            writeln!(control_plane, "{ip} {address} {} tcp {port} {} {refuse}", server.ip(), server.port());
    }

    // Docker before version 28 protects its containers only with a default policy, which our accept rules bypass. So
    // we refuse traffic to its bridges ourselves. A bridge named `br-<hex id>` may also be the host's uplink, so on
    // such a bridge only private addresses are refused.
    let bridges: String =
        (0..16).map(|digit| format!("{interface} \"br-{digit:x}*\" jump to_docker{suffix}\n")).collect();

    // The refusals come before `routes`, because a hostile edge can report any address and port as its own.
    // `ct status dnat` matches ports that another program, such as Docker, publishes on this host.
    // `::a9fe:a9fe` is the metadata address 169.254.169.254 behind NAT64.
    format!(
        "chain to_docker{suffix} {{
    ip {address} {{ {PRIVATE_FOUR} }} {refuse}
    ip6 {address} {PRIVATE_SIX} {refuse}
  }}
  chain to_outside{suffix} {{
    jump services{suffix}
    {control_plane}
    ct status dnat {refuse}
    {interface} \"docker*\" {refuse}
    {bridges}
    ip {address} {{ {CLOUD_FOUR} }} {refuse}
    ip6 {address} {{ {CLOUD_SIX} }} {refuse}
    ip6 {address} & ::ffff:ffff == ::a9fe:a9fe {refuse}
    {routes}
    ip {address} @hosts4 {refuse}
    ip6 {address} @hosts6 {refuse}
    iifname @public_only jump to_private
    accept
  }}\n"
    )
}

/// The word of `nft` for the family of an address.
fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

/// The addresses of a group in one [`family`].
fn addresses_of(group: &HostGroup, ip: &str) -> Vec<String> {
    group.addresses.iter().filter(|address| family(**address) == ip).map(IpAddr::to_string).collect()
}
