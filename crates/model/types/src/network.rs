//! Addresses of the network between hosts, and what a node knows about instances on other hosts.

use crate::{EnvId, InstanceId, Name, ParseError};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// An IPv4 or IPv6 network in CIDR notation: `10.64.0.0/22`. Its host bits are zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct IpPrefix(IpNet);

crate::text_values::plain_schema!(IpPrefix, "address range", "string");

impl IpPrefix {
    /// The IPv4 network of this length, at most 32, that contains an address.
    pub fn v4(address: Ipv4Addr, length: u8) -> Self {
        Self(IpNet::new_assert(address.into(), length).trunc())
    }

    /// The IPv6 network of this length, at most 128, that contains an address.
    pub fn v6(address: Ipv6Addr, length: u8) -> Self {
        Self(IpNet::new_assert(address.into(), length).trunc())
    }

    /// The network of this length that contains an address; `None` if the address has fewer bits.
    pub fn new(address: IpAddr, length: u8) -> Option<Self> {
        Some(Self(IpNet::new(address, length).ok()?.trunc()))
    }

    /// A network for a constant. The host bits of `first` must be zero.
    const fn starting_at(first: IpAddr, length: u8) -> Self {
        Self(IpNet::new_assert(first, length))
    }

    /// The first address of the prefix.
    pub fn address(self) -> IpAddr {
        self.0.addr()
    }

    /// The number of its network bits.
    pub fn length(self) -> u8 {
        self.0.prefix_len()
    }

    /// Whether an address is in it.
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    /// Whether an address is in both.
    pub fn overlaps(self, other: Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }
}

impl FromStr for IpPrefix {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        // The parser of `ipnet` differs from that of version 1.0 in what it accepts, such as leading zeros.
        let parts = text.split_once('/');
        let parsed =
            parts.and_then(|(address, length)| Self::new(address.parse().ok()?, length.parse().ok()?));
        parsed.ok_or_else(|| {
            ParseError::new("network", text, "expected an address and a prefix length, as in 10.64.0.0/12")
        })
    }
}

impl From<IpAddr> for IpPrefix {
    /// The network of this one address.
    fn from(address: IpAddr) -> Self {
        Self(address.into())
    }
}

impl fmt::Display for IpPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl TryFrom<String> for IpPrefix {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

impl From<IpPrefix> for String {
    fn from(prefix: IpPrefix) -> Self {
        prefix.to_string()
    }
}

/// Whether an address can lead to one host in another network.
pub fn is_routable(address: &IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

/// The prefix length of a node's IPv4 prefix: 1,022 instances.
pub const NODE_IPV4_BITS: u8 = 22;
/// The prefix length of a node's IPv6 prefix.
pub const NODE_IPV6_BITS: u8 = 64;
/// The default IPv6 range: unique local addresses (RFC 4193).
pub const IPV6_RANGE: IpPrefix =
    IpPrefix::starting_at(IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0)), 8);
/// The default IPv4 ranges. A cluster takes the first that its second host does not use.
pub const IPV4_RANGES: [IpPrefix; 3] = [
    IpPrefix::starting_at(IpAddr::V4(Ipv4Addr::new(10, 64, 0, 0)), 12),
    IpPrefix::starting_at(IpAddr::V4(Ipv4Addr::new(172, 24, 0, 0)), 14),
    IpPrefix::starting_at(IpAddr::V4(Ipv4Addr::new(198, 18, 0, 0)), 16),
];

/// The ranges that prefixes of nodes come from; `None`: not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    /// [`Ranges::parse_ipv4`] checks this range.
    pub ipv4: Option<IpPrefix>,
    /// [`Ranges::parse_ipv6`] checks this range.
    pub ipv6: Option<IpPrefix>,
}

impl Ranges {
    /// Parses an IPv4 range.
    ///
    /// # Errors
    /// It is not a private network with room for two nodes.
    pub fn parse_ipv4(text: &str) -> Result<IpPrefix, ParseError> {
        let private = [([10, 0], 8), ([172, 16], 12), ([192, 168], 16), ([100, 64], 10), ([198, 18], 15)];
        let private = private.map(|([a, b], length)| IpPrefix::v4(Ipv4Addr::new(a, b, 0, 0), length));
        within(text.parse()?, &private, NODE_IPV4_BITS).ok_or_else(|| {
            ParseError::new("IPv4 range", text, "expected a private network of /8 to /21, as in 10.64.0.0/12")
        })
    }

    /// Parses an IPv6 range.
    ///
    /// # Errors
    /// It is not a unique local network with room for two nodes.
    pub fn parse_ipv6(text: &str) -> Result<IpPrefix, ParseError> {
        within(text.parse()?, &[IPV6_RANGE], NODE_IPV6_BITS).ok_or_else(|| {
            ParseError::new(
                "IPv6 range",
                text,
                "expected a network of /8 to /63 in fd00::/8, as in fd12:3456:789a::/48",
            )
        })
    }
}

fn within(range: IpPrefix, networks: &[IpPrefix], node_bits: u8) -> Option<IpPrefix> {
    let is_covered = networks.iter().any(|network| network.0.contains(&range.0));
    (range.length() < node_bits && is_covered).then_some(range)
}

/// The part of a node's plan about other hosts. Empty in a cluster of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remote {
    /// Instances on other nodes: of the environments on this node, and of those related to them by `allow_from`.
    pub envs: BTreeMap<EnvId, RemoteEnv>,
    /// The overlay addresses of the edges on other nodes.
    pub edges: BTreeSet<Ipv6Addr>,
    /// The IPv4 addresses by which other hosts know the instances of this node.
    pub ipv4: BTreeMap<InstanceId, Ipv4Addr>,
    /// The addresses of all nodes and servers, which are closed to instances.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<HostGroup>,
    /// The ports of this node's instances that edges may connect to. `None` until the addresses of hosts are
    /// recorded: then all declared ports.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routed: Option<BTreeMap<InstanceId, BTreeSet<u16>>>,
    /// The UDP ports that edges may send to.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routed_udp: BTreeMap<InstanceId, BTreeSet<u16>>,
}

/// Addresses of hosts that have the same ports open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostGroup {
    /// The addresses, of both families.
    pub addresses: BTreeSet<IpAddr>,
    /// The TCP ports at which an edge serves routes there.
    pub ports: BTreeSet<u16>,
}

impl Remote {
    /// Whether it names nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The instances of one environment on other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteEnv {
    pub org: Name,
    pub app: Name,
    pub env: Name,
    /// All of them, from their placement until they are removed.
    pub instances: Vec<RemoteInstance>,
}

/// An instance on another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteInstance {
    pub id: InstanceId,
    pub process: Name,
    pub address: Ipv6Addr,
    /// The instance's address in the IPv4 prefix of its node, if that has one.
    pub ipv4: Option<Ipv4Addr>,
    /// Whether the service address of its process leads to it.
    pub ready: bool,
    /// Whether its program has been started and is not ready. Its own environment reaches it while none is ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starting: bool,
    /// Whether it is a primary that its standby has replaced. It acknowledges nothing, so connections to it are broken.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deposed: bool,
    /// The host name that it has because of its volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_name: Option<String>,
}

impl RemoteInstance {
    /// The addresses of the instance, IPv6 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [IpAddr::V6(self.address)].into_iter().chain(self.ipv4.map(IpAddr::V4))
    }
}

/// The part of a node's plan about service addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Services {
    /// The names of the environments on this node, and of those that admit them.
    pub envs: BTreeMap<EnvId, EnvServices>,
    /// Instances of this node that are to get no new connections.
    pub draining: BTreeSet<InstanceId>,
}

/// The part of a node's plan about connections that are open to other instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Confinement {
    /// The environments whose instances do not reach private networks: previews, and their builds.
    pub public_only: BTreeSet<EnvId>,
    /// The pairs of processes of an environment that do not reach each other.
    pub separated: BTreeMap<EnvId, BTreeSet<(Name, Name)>>,
}

/// The names of one environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvServices {
    pub org: Name,
    pub app: Name,
    pub env: Name,
    /// The process that each name or alias leads to, also if it has no instances. Tasks have no names.
    pub names: BTreeMap<String, Name>,
    /// The service address of each of those processes.
    pub addresses: BTreeMap<Name, ServiceAddress>,
}

/// Where service addresses are: in reserved IPv4 space (RFC 1112), and in a unique local network.
pub const SERVICE_RANGES: [IpPrefix; 2] = [
    IpPrefix::starting_at(IpAddr::V4(SERVICES_IPV4), 6),
    IpPrefix::starting_at(IpAddr::V6(SERVICES_IPV6), 48),
];
const SERVICES_IPV4: Ipv4Addr = Ipv4Addr::new(244, 0, 0, 0);
const SERVICES_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd68, 0x6f6c, 0x6466, 0, 0, 0, 0, 0);

/// The place of a process in [`SERVICE_RANGES`]. The log allocates it, and no two processes have the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceAddress {
    /// The block of the process's environment.
    pub block: u16,
    /// The number of the process in that block, from 1 to 254.
    pub host: u8,
}

impl ServiceAddress {
    /// The IPv6 and the IPv4 address. They are the same in every release of Holdfast, since running apps keep them.
    pub fn addresses(self) -> [IpAddr; 2] {
        let offset = (u32::from(self.block) << u8::BITS) | u32::from(self.host);
        let ipv6 = Ipv6Addr::from_bits(SERVICES_IPV6.to_bits() | u128::from(offset));
        let ipv4 = Ipv4Addr::from_bits(SERVICES_IPV4.to_bits() | offset);
        [ipv6.into(), ipv4.into()]
    }
}

/// The name of a single instance: that of its process and the end of its id, at most 63 characters.
pub fn instance_name(id: InstanceId, process: &Name) -> String {
    let id = id.to_string().to_ascii_lowercase();
    let process: String = process.as_str().chars().take(48).collect();
    format!("{}-{}", process.trim_end_matches('-'), &id[id.len() - 8..])
}

/// The host name of each instance of a replica with volumes, as in `db-0`; at most 63 characters.
pub fn replica_name(process: &Name, replica: u32) -> String {
    let process: String = process.as_str().chars().take(52).collect();
    format!("{}-{replica}", process.trim_end_matches('-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_overlap_only_within_a_family() {
        let net = |text: &str| text.parse::<IpPrefix>().expect("a network");
        assert_eq!(net("10.64.3.7/22").to_string(), "10.64.0.0/22");
        assert!(
            net("10.0.0.0/8").overlaps(net("10.64.0.0/22")) && net("10.64.0.0/22").overlaps(net("0.0.0.0/0"))
        );
        assert!(
            !net("10.64.4.0/22").overlaps(net("10.64.0.0/22")) && !net("::/0").overlaps(net("10.0.0.0/8"))
        );
        for bad in ["10.0.0.0", "10.0.0.0/33", "fd00::/129", "/8"] {
            assert!(bad.parse::<IpPrefix>().is_err(), "{bad}");
        }
    }

    #[test]
    fn networks_keep_the_text_and_order_of_version_1_0() {
        let written = ["::ffff:1.2.3.4/120", "10.0.0.0/+16", "FD00::1/0008", "10.0.0.1/008", "9.0.0.0/24"];
        let mut networks = written.map(|text| text.parse::<IpPrefix>().expect(text));
        networks.sort_unstable();

        let stored = r#"["9.0.0.0/24","10.0.0.0/8","10.0.0.0/16","::ffff:1.2.3.0/120","fd00::/8"]"#;
        assert_eq!(serde_json::to_string(&networks).expect("they are strings"), stored);
        assert!("010.0.0.0/8".parse::<IpPrefix>().is_err());
    }

    #[test]
    fn constant_ranges_have_no_host_bits() {
        for range in IPV4_RANGES.into_iter().chain(SERVICE_RANGES).chain([IPV6_RANGE]) {
            assert_eq!(IpPrefix::new(range.address(), range.length()), Some(range));
        }
    }

    #[test]
    fn service_addresses_never_change() {
        let addresses = ServiceAddress { block: 0x0102, host: 3 }.addresses();
        assert_eq!(addresses.map(|address| address.to_string()), ["fd68:6f6c:6466::1:203", "244.1.2.3"]);
    }

    #[test]
    fn a_range_is_private_and_has_room_for_two_nodes() {
        for range in IPV4_RANGES {
            assert_eq!(Ranges::parse_ipv4(&range.to_string()), Ok(range));
        }
        for bad in ["10.0.0.0/22", "10.0.0.0/7", "8.0.0.0/8", "127.0.0.0/8", "fd00::/16"] {
            assert!(Ranges::parse_ipv4(bad).is_err(), "{bad}");
        }
        assert!(Ranges::parse_ipv6("fd12:3456:789a::/48").is_ok());
        for bad in ["fd00::/64", "fe80::/10", "10.0.0.0/8"] {
            assert!(Ranges::parse_ipv6(bad).is_err(), "{bad}");
        }
    }
}
