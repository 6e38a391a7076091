//! The firewall rules that share the host's conntrack table between environments.
//!
//! Once instances hold half of the table, each environment can add only a small share. The kernel counts connections in
//! lists that it walks for each new one, so they are spread over many short lists. It does not count closed connections:
//! those are forgotten early, and their rate is limited. The reasons are in docs/internals/network.md.

use crate::firewall::REFUSE;

/// The size of the table.
const SETTING: &str = "/proc/sys/net/netfilter/nf_conntrack_max";
/// Shares bind when instances hold this part of the table: one half.
const SHORT_PART: u32 = 2;
/// The part of the table that an environment can add then.
const SHARE_PART: u32 = 32;
/// The part of the table that an environment can open per second.
const RATE_PART: u32 = 16;
/// Seconds for which a closed TCP connection stays in the table; the kernel's default is 120.
const CLOSED_SECONDS: u32 = 5;
/// DNS queries of an environment per second, and at once. More could overflow the one socket of the resolver.
const QUERY_RATE: u32 = 10_000;
const QUERY_BURST: u32 = 2_000;
/// The lists for all connections, and for those of one environment.
const TOTAL_LISTS: u32 = 256;
const SHARE_LISTS: u32 = 16;

/// The size of the conntrack table; `None` until the kernel has loaded that module.
pub(super) fn table_size() -> Option<u32> {
    std::fs::read_to_string(SETTING).ok()?.trim().parse().ok().filter(|size| *size > 0)
}

/// The rules for a conntrack table of this size. They fill the chains `share_iif`, for connections that instances open,
/// and `share_oif`, for those that they get from instances on other hosts.
pub fn rules(size: u32) -> String {
    let sent = share_rules("iif", size);
    let received = share_rules("oif", size);
    format!(
        "ct timeout closed_early {{
    protocol tcp; l3proto inet; policy = {{ time_wait: {CLOSED_SECONDS}, close: {CLOSED_SECONDS} }};
  }}
  set total {{ type mark; flags dynamic; size 65535; }}
  set queries {{ type devgroup; flags dynamic; timeout 1m; size 65535; }}
  chain share_iif {{
    udp dport 53 update @queries {{ iifgroup limit rate over {QUERY_RATE}/second burst {QUERY_BURST} packets }} drop
  }}
  {sent}
  {received}"
    )
}

/// The sets and chains that limit the connections of each environment at one `end`, which is `iif` or `oif`.
fn share_rules(end: &str, size: u32) -> String {
    let short = (size / SHORT_PART / TOTAL_LISTS).max(1);
    let share = (size / SHARE_PART / SHARE_LISTS).max(1);
    let rate = (size / RATE_PART).max(1);
    format!(
        "set rates_{end} {{ type devgroup; flags dynamic; timeout 1m; size 65535; }}
  set shares_{end} {{ typeof {end}group . numgen random mod {SHARE_LISTS}; flags dynamic; size 65535; }}
  chain over_{end} {{
    update @limited {{ {end}name }}
    {REFUSE}
  }}
  chain share_{end} {{
    ct state != new return
    ct status confirmed return
    meta l4proto tcp ct timeout set \"closed_early\"
    update @rates_{end} {{ {end}group limit rate over {rate}/second burst {rate} packets }} goto over_{end}
    add @total {{ numgen random mod {TOTAL_LISTS} ct count over {short} }} \
    add @shares_{end} {{ {end}group . numgen random mod {SHARE_LISTS} ct count over {share} }} goto over_{end}
  }}"
    )
}
