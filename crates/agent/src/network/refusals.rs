//! What the firewall has refused. The kernel collects it in sets, and the agent turns those into notes on instances.

use holdfast_types::plan::{CONNECTIONS_LIMITED, CONNECTIONS_REFUSED};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// Destinations in one note.
const NAMED_MAX: usize = 4;

/// The sets, and the rules of the chain `record`. An instance adds only a few destinations a minute, so one that scans
/// does not hide the others.
pub(super) const RULES: &str = "set limited { type ifname; flags dynamic; timeout 1h; size 4096; }
  set recorded { type ifname; flags dynamic; timeout 1h; size 4096; }
  set refused4 { type ifname . ipv4_addr . inet_service; flags dynamic; timeout 1h; size 4096; }
  set refused6 { type ifname . ipv6_addr . inet_service; flags dynamic; timeout 1h; size 4096; }
  chain record {
    meta l4proto != { tcp, udp } return
    meta l4proto { tcp, udp } iifname . ct original ip daddr . ct original proto-dst @refused4 return
    meta l4proto { tcp, udp } iifname . ct original ip6 daddr . ct original proto-dst @refused6 return
    update @recorded { iifname limit rate over 1/minute burst 16 packets } return
    meta l4proto { tcp, udp } meta nfproto ipv4 add @refused4 { iifname . ct original ip daddr . ct original proto-dst }
    meta l4proto { tcp, udp } meta nfproto ipv6 add @refused6 { iifname . ct original ip6 daddr . ct original proto-dst }
  }";

/// The refusals of the last hour, by the host's interface of each instance.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// Addresses of hosts and of cloud metadata.
    closed: BTreeMap<String, BTreeSet<SocketAddr>>,
    /// Where connections were over the share of their environment.
    limited: BTreeSet<String>,
}

impl Refusals {
    /// Splits the output of `nft --stateless list table` into the part that traffic does not change, and the refusals.
    pub(super) fn split(listing: &str) -> (String, Self) {
        let (mut fixed, mut refusals) = (String::new(), Self::default());
        for block in listing.split("\n\n") {
            if !block.contains("flags dynamic") {
                fixed += block;
                continue;
            }
            let elements = block.split_once("elements = {").map_or("", |(_, elements)| elements);
            for element in elements.split([',', '}']) {
                match element.trim().split(" . ").map(|part| part.trim_matches('"')).collect::<Vec<_>>()[..] {
                    [interface] if block.contains("set limited ") => {
                        refusals.limited.insert(interface.to_owned());
                    }
                    [interface, address, port] => {
                        let to = address.parse().ok().zip(port.parse().ok());
                        let to = to.map(|(address, port)| SocketAddr::new(address, port));
                        refusals.closed.entry(interface.to_owned()).or_default().extend(to);
                    }
                    _ => {}
                }
            }
        }
        (fixed, refusals)
    }

    /// The notes for the instance with this interface.
    pub(super) fn notes(&self, interface: &str) -> Vec<String> {
        let closed = self.closed.get(interface).and_then(|all| {
            let named = all.iter().take(NAMED_MAX).map(SocketAddr::to_string).collect::<Vec<_>>().join(", ");
            let more = if all.len() > NAMED_MAX { " and more" } else { "" };
            let first = all.first()?;
            Some(format!(
                "{CONNECTIONS_REFUSED} {named}{more}: hosts and cloud metadata are closed; an operator opens one with \
                 --allow-service {first}"
            ))
        });
        let limited = self.limited.contains(interface).then(|| {
            format!(
                "{CONNECTIONS_LIMITED}, and new ones were refused; reuse connections, or have an operator raise \
                 net.netfilter.nf_conntrack_max"
            )
        });
        closed.into_iter().chain(limited).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_is_split_into_rules_and_refusals() {
        let listing = |limited: &str, refused: &str| {
            let set = |name: &str, elements: &str| {
                format!("\tset {name} {{\n\t\tflags dynamic,timeout\n\t\ttimeout 1h\n{elements}\t}}\n\n")
            };
            let sets = set("limited", limited) + &set("refused6", refused);
            format!("table inet t {{\n\tset edges {{\n\t}}\n\n{sets}\tchain closed {{\n\t}}\n}}\n")
        };
        let refused =
            "\t\telements = { \"hf1\" . fd00:42::42 . 80,\n\t\t\t     \"hf1\" . 2001:db8::1 . 22 }\n";
        let (fixed, refusals) = Refusals::split(&listing("\t\telements = { \"hf2\" }\n", refused));
        assert_eq!(fixed, Refusals::split(&listing("", "")).0);
        assert!(fixed.contains("set edges") && fixed.contains("chain closed"));
        let [closed, limited, none] = ["hf1", "hf2", "hf3"].map(|name| refusals.notes(name).join("\n"));
        assert!(closed.contains("to [2001:db8::1]:22, [fd00:42::42]:80: "), "{closed}");
        assert!(closed.ends_with("--allow-service [2001:db8::1]:22"), "{closed}");
        assert!(limited.starts_with(CONNECTIONS_LIMITED) && none.is_empty());
    }
}
