//! The firewall rules that end connections which were opened while the rules were gone.
//!
//! That the kernel tracks a connection does not show that the firewall has admitted it. So the firewall labels each
//! connection whose first packet it judges, and trusts only that label. The label is in the kernel's entry for the
//! connection, where it outlasts the rules and the agent.
//!
//! A connection without the label is from a gap, or from a version that set no labels. Each of its packets is judged as
//! its first one would be now. Answers pass the mirror image of the rules, in which source and destination are exchanged.
//!
//! The kernel also picks up TCP connections in mid-stream, and takes the first sender for the client. Such a
//! connection goes on only if either end could have opened it. The reasons are in docs/internals/network.md.

use crate::{
    firewall::{ANTI_SPOOFING, NOT_OPENING},
    ipam::{GROUPS, OVERLAY},
};
use holdfast_types::limits::EDGE_MARK;
use std::net::{Ipv4Addr, Ipv6Addr};

/// One of the 128 bits of a connection's label. Other programs count from 0. A mark would not do, because they
/// overwrite marks and route by them. Open connections carry this number through upgrades, so it must not change.
const LABEL: u8 = 104;

/// The chains that the table of `mod.rs` jumps to. `ours`: the interface groups of this agent. `direct`: edges that are
/// configured to connect outside the overlay.
pub(super) fn rules(ours: &str, gateway: Ipv4Addr, direct: &[Ipv6Addr]) -> String {
    // The kernel confirms an entry when the first packet has passed all rules. A refusal discards it with its label.
    let label = format!("chain label_new {{ ct status & confirmed == 0 ct label set {LABEL}; }}");

    [label, forwarded(ours, direct), with_host(ours, gateway)].join("\n")
}

/// Returns the nftables chains that handle forwarded packets by their connection state.
///
/// The chain `tracked` decides on packets of known connections, and leaves all other packets to the calling chain.
/// `ours` is the set of this agent's interface groups. `direct` lists the edges that connect outside the overlay.
fn forwarded(ours: &str, direct: &[Ipv6Addr]) -> String {
    let mut to_edges = String::new();
    let mut from_edges = String::new();
    for edge in direct {
        to_edges += &format!("ip6 daddr {edge} meta l4proto {{ tcp, udp }} accept\n");
        from_edges += &format!("ip6 saddr {edge} meta l4proto {{ tcp, udp }} accept\n");
    }

    // `picked_up` handles connections that the kernel first sees in mid-stream. It lets packets to the outside pass.
    // Those packets are masqueraded, so they cannot continue a connection that was opened from outside.
    //
    // `answer` accepts a reply from outside only for a masqueraded connection, which `ct status snat` matches.
    format!(
        "chain tracked {{
    ct state established ct label {LABEL} accept
    jump label_new
    ct state related accept
    ct state established ct direction reply goto answer
    ct state new {NOT_OPENING} jump picked_up
  }}
  chain picked_up {{
    oifgroup . iifgroup @allowed return
    iifgroup . ip daddr @admitted4 return
    iifgroup . ip6 daddr @admitted6 return
    oifgroup . ip saddr @reachable4 return
    oifgroup . ip6 saddr @reachable6 return
    oifgroup < {GROUPS} oifname != \"{OVERLAY}*\" return
    {ANTI_SPOOFING}
    counter reject with tcp reset
  }}
  chain answer {{
    oifgroup . iifgroup @allowed accept
    iifgroup {ours} goto answer_leaving
    iifgroup >= {GROUPS} goto answer_from_remote
    iifname \"{OVERLAY}*\" goto answer_from_remote
    {from_edges}
    ct status snat goto to_outside_mirrored
    counter drop
  }}
  chain answer_leaving {{
    iifgroup . ip daddr @admitted4 accept
    iifgroup . ip6 daddr @admitted6 accept
    ip6 daddr @edges ip6 saddr . tcp sport @routed accept
    ip6 daddr @edges ip6 saddr . udp sport @routed_udp accept
    {to_edges}
    counter drop
  }}
  chain answer_from_remote {{
    oifgroup . ip saddr @reachable4 accept
    oifgroup . ip6 saddr @reachable6 accept
    counter drop
  }}"
    )
}

/// The chains for TCP connections between instances and their host, which may open any. Datagrams need none, because
/// each one that an instance sends to its host is judged.
///
/// An invalid packet is dropped and not reset. It may be a late packet of an admitted connection.
fn with_host(ours: &str, gateway: Ipv4Addr) -> String {
    format!(
        "chain tracked_to_host {{
    ct label {LABEL} accept
    ct direction reply accept
    ct state related,untracked accept
  }}
  chain end_connection {{
    ct state invalid counter drop
    counter reject with tcp reset
  }}
  chain from_host {{
    type filter hook output priority filter - 10; policy accept;
    oifgroup {ours} meta l4proto tcp jump to_instance
  }}
  chain to_instance {{
    ct label {LABEL} accept
    tcp flags & (syn | ack) == syn goto label_new
    ct state invalid,related,untracked accept
    ct direction original ct status confirmed accept
    socket mark {EDGE_MARK} accept
    ip saddr {gateway} tcp sport 53 accept
    jump services_mirrored
    goto end_connection
  }}"
    )
}
