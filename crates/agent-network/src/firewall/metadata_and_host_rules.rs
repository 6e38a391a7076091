//! The firewall rules that close other hosts and the metadata services of clouds to instances.

use crate::firewall::elements::Elements;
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

/// The sets, and the chains that the table of `firewall.rs` jumps to. `services`: what an operator has opened.
/// `servers`: the addresses at which this agent reaches the control plane.
///
/// The order matters: a hostile edge can report any address as its own, with any port. A translated destination is a
/// port that another program, such as Docker, publishes on this host. `a9fe:a9fe` is 169.254.169.254 behind NAT64.
pub(super) fn rules(
    hosts: &[HostGroup],
    services: &[SocketAddr],
    servers: &[SocketAddr],
    elements: &mut Elements,
) -> String {
    let mut sets = String::new();
    let mut routes = String::new();
    let mut opened = String::new();
    let mut control_plane = String::new();
    for (version, ip, is_ipv4) in [(4, "ip", true), (6, "ip6", false)] {
        let of_family = |group: &HostGroup| -> Vec<String> {
            group
                .addresses
                .iter()
                .filter(|address| address.is_ipv4() == is_ipv4)
                .map(IpAddr::to_string)
                .collect()
        };
        let all = hosts.iter().flat_map(of_family);
        sets += &elements.declare(&format!("hosts{version}"), &format!("ipv{version}_addr"), all);
        for group in hosts {
            let addresses = of_family(group).join(", ");
            let ports = group.ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
            if !addresses.is_empty() && !ports.is_empty() {
                let _ = writeln!(routes, "{ip} daddr {{ {addresses} }} tcp dport {{ {ports} }} accept");
            }
        }
        let split = |to: &SocketAddr| (to.is_ipv4() == is_ipv4).then(|| (to.ip(), to.port()));
        for (address, port) in services.iter().filter_map(split) {
            let _ =
                writeln!(opened, "{ip} daddr {address} meta l4proto {{ tcp, udp }} th dport {port} accept");
            let original = format!("ct original {ip} daddr {address} ct original proto-dst {port}");
            let _ = writeln!(opened, "meta l4proto {{ tcp, udp }} {original} accept");
        }
        for (address, port) in servers.iter().filter_map(split) {
            let _ = writeln!(control_plane, "{ip} daddr {address} tcp dport {port} goto closed");
        }
    }
    // Docker before 28 protects its containers only with a policy, which our rules in other firewalls come before. Its
    // bridges are docker0, Swarm's docker_gwbridge, and br- with a hexadecimal id. A host's uplink may have a name of the
    // last kind too, so there the internet stays open.
    let bridges: String =
        (0..16).map(|digit| format!("oifname \"br-{digit:x}*\" jump to_docker\n")).collect();
    format!(
        "{sets}
  chain to_docker {{
    ip daddr {{ 10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16, 198.18.0.0/15, 240.0.0.0/4 }} goto closed
    ip6 daddr fc00::/7 goto closed
  }}
  chain services {{
    {opened}
  }}
  chain to_outside {{
    jump services
    {control_plane}
    ct status dnat goto closed
    oifname \"docker*\" goto closed
    {bridges}
    ip daddr {{ {CLOUD_FOUR} }} goto closed
    ip6 daddr {{ {CLOUD_SIX} }} goto closed
    ip6 daddr & ::ffff:ffff == ::a9fe:a9fe goto closed
    {routes}
    ip daddr @hosts4 goto closed
    ip6 daddr @hosts6 goto closed
    accept
  }}"
    )
}
