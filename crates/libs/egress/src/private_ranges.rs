//! Distinguishes addresses on the internet from those of private and local networks.

use ipnet::IpNet;
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// The metadata service of Azure, which has a public address.
const AZURE: Ipv4Addr = Ipv4Addr::new(168, 63, 129, 16);

/// Whether an address is not on the internet.
pub fn is_inside(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(four) => is_inside_four(four),
        IpAddr::V6(six) => is_inside_six(six),
    }
}

/// Whether an address is in a private network, but neither a loopback nor a link-local address.
pub(crate) fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(four) => four.is_private() || is_shared(four),
        IpAddr::V6(six) => six.is_unique_local(),
    }
}

/// The shared addresses of RFC 6598, also used by overlay networks.
fn is_shared(four: Ipv4Addr) -> bool {
    four.octets()[0] == 100 && (64..128).contains(&four.octets()[1])
}

fn is_inside_four(four: Ipv4Addr) -> bool {
    let [first, second, third, _] = four.octets();
    let is_for_protocols = [first, second, third] == [192, 0, 0];
    let is_for_benchmarks = first == 198 && (18..20).contains(&second);
    first == 0
        || first >= 240
        || four == AZURE
        || is_shared(four)
        || is_for_protocols
        || is_for_benchmarks
        || four.is_loopback()
        || four.is_private()
        || four.is_link_local()
        || four.is_multicast()
}

fn is_inside_six(six: Ipv6Addr) -> bool {
    if let Some(four) = embedded_four(six) {
        return is_inside_four(four);
    }

    // The internet is 2000::/3, except for 2001::/23, which is reserved for protocols such as tunnels.
    let [first, second, ..] = six.segments();
    let is_global = first & 0xe000 == 0x2000;
    let is_for_protocols = first == 0x2001 && second < 0x200;
    !is_global || is_for_protocols
}

/// The IPv4 address in an address of NAT64, in an IPv4-compatible one, or in one of 6to4.
fn embedded_four(six: Ipv6Addr) -> Option<Ipv4Addr> {
    match six.segments() {
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0, 0, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
            Some(Ipv4Addr::from(u32::from(high) << 16 | u32::from(low)))
        }
        _ => None,
    }
}

/// A network: `10.1.0.0/16`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// Whether an address is in it.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl From<Network> for IpNet {
    fn from(network: Network) -> Self {
        network.0.trunc()
    }
}

impl FromStr for Network {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).map(Self);
        network.map_err(|_| {
            format!("{text:?} is not a network: use an address and a prefix length, as in 10.1.0.0/16")
        })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn private_addresses_are_recognized_in_every_notation() {
        for inside in [
            "0.0.0.0",
            "10.1.2.3",
            "100.64.0.1",
            "127.0.0.1",
            "127.9.9.9",
            "169.254.169.254",
            "168.63.129.16",
            "172.16.0.1",
            "192.0.0.192",
            "192.168.0.1",
            "198.18.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::127.0.0.1",
            "::ffff:169.254.169.254",
            "64:ff9b::a9fe:a9fe",
            "64:ff9b:1::a9fe:a9fe",
            "2002:7f00:1::",
            "::ffff:0:127.0.0.1",
            "2001::80ff:fffe",
            "5f00::1",
            "fc00::1",
            "fd00:ec2::254",
            "fe80::1",
            "fec0::1",
            "ff02::1",
        ] {
            assert!(is_inside(at(inside)), "{inside}");
        }
        for outside in
            ["1.1.1.1", "100.128.0.1", "172.32.0.1", "192.0.2.1", "2606:4700::1", "64:ff9b::101:101"]
        {
            assert!(!is_inside(at(outside)), "{outside}");
        }
    }

    #[test]
    fn loopback_and_link_local_are_not_private_networks() {
        for private in ["10.1.2.3", "172.16.0.1", "192.168.0.1", "100.64.0.1", "fd00::1", "::ffff:10.0.0.1"] {
            assert!(is_private(at(private)) && is_inside(at(private)), "{private}");
        }
        for other in ["127.0.0.1", "169.254.169.254", "0.0.0.0", "::1", "fe80::1", "1.1.1.1", "2606:4700::1"]
        {
            assert!(!is_private(at(other)), "{other}");
        }
    }

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        let has = |network: &str, address| network.parse::<Network>().expect(network).contains(at(address));
        assert!(has("10.1.0.0/16", "10.1.255.1") && !has("10.1.0.0/16", "10.2.0.1"));
        assert!(has("10.1.0.0/16", "::ffff:10.1.0.1") && has("0.0.0.0/0", "10.2.0.1"));
        assert!(has("127.0.0.1", "127.0.0.1") && !has("127.0.0.1", "127.0.0.2"));
        assert!(has("fd00::/8", "fd12::1") && !has("fd00::/8", "fe00::1") && has("::/0", "fe00::1"));
        for bad in ["", "10.0.0.0/33", "::/129", "10.0.0/8", "10.0.0.0/", "example.com"] {
            assert!(bad.parse::<Network>().is_err(), "{bad:?}");
        }
    }
}
