//! When the nodes of a large cluster renew their leases (docs/internals/hosts.md).
//!
//! The interval grows with the number of nodes, up to half of the lease. It is divided into slots, and each role has
//! its own: so renewals arrive in small batches, also after an event that made all nodes renew at once.

use holdfast_types::{DurationMs, NodeId, Timestamp, limits, plan::NodeRole};

/// A server lengthens that interval to this much for each node of its cluster.
const LEASE_RENEW_PER_NODE: DurationMs = DurationMs::from_ms(10);

/// The time until the next slot of a role; none if the cluster is small, or the lease too short for a longer interval.
pub(super) fn renew_in(
    nodes: usize,
    lease: DurationMs,
    node: NodeId,
    role: NodeRole,
    now: Timestamp,
) -> Option<DurationMs> {
    let slot_ms = limits::LEASE_BATCH_INTERVAL.as_ms();
    let longest_ms = limits::LEASE_RENEW_MAX.as_ms().min(lease.as_ms() / 2);
    let wanted_ms = LEASE_RENEW_PER_NODE.as_ms() * nodes as u64;
    let slots = wanted_ms.min(longest_ms) / slot_ms;
    let interval_ms = slots * slot_ms;
    if interval_ms <= limits::LEASE_RENEW.as_ms() {
        return None;
    }

    // The roles of a node take turns, so the node is heard twice as often as each of them.
    let mut own_slot = (node.as_u128() % u128::from(slots)) as u64;
    if role == NodeRole::Edge {
        own_slot += slots / 2;
    }

    let elapsed_ms = (now.as_ms() + own_slot * slot_ms) % interval_ms;
    Some(DurationMs::from_ms(interval_ms - elapsed_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    const NOW: Timestamp = Timestamp::from_ms(1_800_000_000_123);

    fn roles(nodes: u128) -> impl Iterator<Item = (NodeId, NodeRole)> {
        (0..nodes).flat_map(|id| [NodeRole::Agent, NodeRole::Edge].map(|role| (NodeId::from_u128(id), role)))
    }

    #[test]
    fn interval_scales_with_cluster_up_to_half_the_lease() {
        for (nodes, lease_s, interval_ms) in [
            (200, 10, None),
            (300, 10, Some(3000)),
            (1000, 10, Some(5000)),
            (1000, 5, Some(2500)),
            (9000, 60, Some(5000)),
        ] {
            for (node, role) in roles(40) {
                let next = |now| renew_in(nodes, DurationMs::from_secs(lease_s), node, role, now);
                let first = next(NOW).unwrap_or_default();
                assert!(first.as_ms() <= interval_ms.unwrap_or(0));
                // The delay of a renewal is taken off the next pause.
                let late = NOW.plus(first).plus(DurationMs::from_ms(7));
                assert_eq!(next(late).map(|pause| pause.as_ms() + 7), interval_ms);
            }
        }
    }

    #[test]
    fn simultaneous_renewals_are_spread_by_batch_and_role() {
        let next = |node, role| {
            renew_in(1000, limits::NODE_LEASE, node, role, NOW).expect("a large cluster").as_ms()
        };
        let mut batches = BTreeMap::<u64, usize>::new();
        roles(1000).for_each(|(node, role)| *batches.entry(next(node, role)).or_default() += 1);
        assert_eq!(batches.into_values().collect::<Vec<_>>(), [100; 20]);
        let node = NodeId::from_u128(77);
        assert_eq!(next(node, NodeRole::Agent).abs_diff(next(node, NodeRole::Edge)), 2500);
    }
}
