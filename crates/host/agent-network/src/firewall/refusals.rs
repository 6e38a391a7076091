//! What the firewall has refused. The kernel collects it in sets, and the agent turns those into notes on instances.

use crate::dns::{Entry, Table};
use holdfast_guest::shared::netlink::{attribute, find, request};
use holdfast_types::{InstanceNote, NoteKind};
use rustix::net::netlink::NETFILTER;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// Destinations in one note.
const NAMED_MAX: usize = 4;
/// The sets with the interfaces that had a refusal in the last hour. If they are empty, so are the others.
const BY_INTERFACE: [&str; 2] = ["limited", "recorded"];

/// The options of every set of refusals.
const KEPT: &str = "flags dynamic; timeout 1h; size 4096;";
/// From the kernel's `nf_tables.h`: the request for the elements of a set, its attributes, and the path to an element.
const GET_ELEMENTS: u16 = 10 << 8 | 13;
const TABLE: u16 = 1;
const SET: u16 = 2;
const FIRST_ELEMENT: [u16; 2] = [3, 1];

/// Whether the kernel confirms that this table has recorded no refusal. This starts no program. Blocks.
pub(crate) fn are_none_recorded(table: &str) -> bool {
    BY_INTERFACE.into_iter().all(|set| is_set_empty(table, set))
}

fn is_set_empty(table: &str, set: &str) -> bool {
    let query =
        [vec![libc::NFPROTO_INET as u8, 0, 0, 0], text_attribute(TABLE, table), text_attribute(SET, set)]
            .concat();
    let mut is_empty = true;
    let listed = request(Some(NETFILTER), GET_ELEMENTS, libc::NLM_F_DUMP, &query, |answer| {
        is_empty &= answer.get(4..).is_some_and(|attributes| find(attributes, &FIRST_ELEMENT).is_none());
    });
    listed.is_ok() && is_empty
}

fn text_attribute(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, format!("{text}\0").as_bytes())
}

/// The sets, and the rules of the chains `record_closed` and `record_denied`. An instance adds only a few destinations a
/// minute, so one that scans does not hide the others.
///
/// Multicast is not recorded. The host's own, such as that of systemd-resolved, comes back on the interface of each instance.
pub(crate) fn rules() -> String {
    let by_interface = BY_INTERFACE.map(|name| format!("set {name} {{ type ifname; {KEPT} }}\n"));
    by_interface.concat() + &recording_rules("closed") + &recording_rules("denied")
}

/// The sets and the chain that record one kind of refusals.
fn recording_rules(kind: &str) -> String {
    const PORTS: &str = "meta l4proto { tcp, udp }";
    let [to4, to6] =
        ["ip", "ip6"].map(|ip| format!("iifname . ct original {ip} daddr . ct original proto-dst"));
    format!(
        "set {kind}4 {{ type ifname . ipv4_addr . inet_service; {KEPT} }}
  set {kind}6 {{ type ifname . ipv6_addr . inet_service; {KEPT} }}
  chain record_{kind} {{
    meta l4proto != {{ tcp, udp }} return
    ip daddr 224.0.0.0/4 return
    ip6 daddr ff00::/8 return
    {PORTS} {to4} @{kind}4 return
    {PORTS} {to6} @{kind}6 return
    update @recorded {{ iifname limit rate over 1/minute burst 16 packets }} return
    {PORTS} meta nfproto ipv4 add @{kind}4 {{ {to4} }}
    {PORTS} meta nfproto ipv6 add @{kind}6 {{ {to6} }}
  }}\n"
    )
}

/// The refusals of the last hour, by the host's interface of each instance.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// Addresses of hosts and of cloud metadata.
    closed: BTreeMap<String, BTreeSet<SocketAddr>>,
    /// Addresses in other environments.
    pub(crate) denied: BTreeMap<String, BTreeSet<SocketAddr>>,
    /// Where connections were over the share of their environment.
    limited: BTreeSet<String>,
}

impl Refusals {
    pub(crate) fn is_empty(&self) -> bool {
        self.closed.is_empty() && self.denied.is_empty() && self.limited.is_empty()
    }

    /// Splits the output of `nft --stateless list table` into the part that neither traffic nor plans change, and the refusals.
    pub(crate) fn split(listing: &str) -> (String, Self) {
        let mut fixed = String::new();
        let mut refusals = Self::default();
        for block in listing.split("\n\n") {
            // Traffic fills the dynamic sets, and plans fill the other sets and the maps.
            if block.contains("flags dynamic") {
                refusals.add_elements_of(block);
            } else if !is_set_or_map(block) {
                fixed += block;
            }
        }
        (fixed, refusals)
    }

    /// Adds the refusals in the listing of one dynamic set.
    fn add_elements_of(&mut self, set: &str) {
        let elements = set.split_once("elements = {").map_or("", |(_, elements)| elements);
        for element in elements.split([',', '}']) {
            self.add_element(set, element);
        }
    }

    fn add_element(&mut self, set: &str, element: &str) {
        let fields: Vec<&str> = element.trim().split(" . ").map(|field| field.trim_matches('"')).collect();
        match fields[..] {
            [interface] if set.contains("set limited ") => {
                self.limited.insert(interface.to_owned());
            }
            [interface, address, port] => {
                let by_interface =
                    if set.contains("set denied") { &mut self.denied } else { &mut self.closed };
                let destinations = by_interface.entry(interface.to_owned()).or_default();
                if let (Ok(address), Ok(port)) = (address.parse(), port.parse()) {
                    destinations.insert(SocketAddr::new(address, port));
                }
            }
            _ => {}
        }
    }

    /// The notes for the instance with this interface.
    pub(crate) fn notes(&self, interface: &str) -> Vec<InstanceNote> {
        let mut notes = Vec::new();
        if let Some(all) = self.closed.get(interface)
            && let Some(first) = all.first()
        {
            let named = all.iter().take(NAMED_MAX).map(SocketAddr::to_string).collect::<Vec<_>>().join(", ");
            let more = if all.len() > NAMED_MAX { " and more" } else { "" };
            let text = format!(
                "the firewall has refused its connections to {named}{more}: hosts and cloud metadata are closed, and so are \
                 private networks to previews; an operator opens one with --allow-service {first}"
            );
            notes.push(InstanceNote::new(NoteKind::ConnectionsRefused, text));
        }
        if self.limited.contains(interface) {
            let text = "its environment has exceeded its share of tracked connections, and new ones were refused; \
                        reuse connections, or have an operator raise net.netfilter.nf_conntrack_max";
            notes.push(InstanceNote::new(NoteKind::ConnectionsLimited, text));
        }
        notes
    }
}

fn is_set_or_map(block: &str) -> bool {
    block.lines().any(|line| line.starts_with("\tset ") || line.starts_with("\tmap "))
}

/// The note for an instance whose connections to these addresses of other environments were refused. It has only the
/// names that the instance can look up itself.
pub(crate) fn not_allowed(table: &Table, client: &Entry, denied: &[SocketAddr]) -> Option<InstanceNote> {
    let mut names = BTreeSet::new();
    for destination in denied {
        let name = match table.name_of(client, destination.ip()) {
            Some(name) => format!("{name}:{}", destination.port()),
            None => destination.to_string(),
        };
        names.insert(name);
    }

    let first = names.first()?;
    let Entry { app, env, .. } = client;
    let more = if names.len() > 1 { " and more" } else { "" };
    let text = format!(
        "allow_from does not admit its connections to {first}{more}; an app of this org opens itself with \
         allow_from = [\"{app}/{env}\"] below [network]"
    );
    Some(InstanceNote::new(NoteKind::ConnectionsNotAllowed, text))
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
            let sets = set("limited", limited) + &set("closed6", refused);
            format!("table inet t {{\n\tset edges {{\n\t}}\n\n{sets}\tchain closed {{\n\t}}\n}}\n")
        };
        let refused =
            "\t\telements = { \"hf1\" . fd00:42::42 . 80,\n\t\t\t     \"hf1\" . 2001:db8::1 . 22 }\n";
        let (fixed, refusals) = Refusals::split(&listing("\t\telements = { \"hf2\" }\n", refused));
        assert_eq!(fixed, Refusals::split(&listing("", "")).0);
        assert!(!fixed.contains("set edges") && fixed.contains("chain closed"));
        let [closed, limited, none] = ["hf1", "hf2", "hf3"].map(|name| refusals.notes(name));
        let InstanceNote { kind, text: closed, .. } = &closed[0];
        assert_eq!(*kind, NoteKind::ConnectionsRefused);
        assert!(closed.contains("to [2001:db8::1]:22, [fd00:42::42]:80: "), "{closed}");
        assert!(closed.ends_with("--allow-service [2001:db8::1]:22"), "{closed}");
        assert!(limited[0].kind == NoteKind::ConnectionsLimited && none.is_empty());
    }
}
