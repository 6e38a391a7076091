//! Joining, and the addresses of edges in DNS.

use crate::DurationMs;

/// How long `holdfast join` waits until the node is ready.
pub const JOIN_READY: DurationMs = DurationMs::from_secs(60);
/// How long it then waits for the links to other hosts, of which some may be down.
pub const JOIN_LINKS: DurationMs = DurationMs::from_secs(10);
/// Public addresses of one edge.
pub const EDGE_ADDRESSES: usize = 8;
/// The time to live that `holdfast dns` proposes: so long clients keep trying an edge that was removed.
pub const DNS_TTL: DurationMs = DurationMs::from_secs(60);
/// Names, and edges, that `holdfast doctor` checks at the same time. A server checks no more than that.
pub const DNS_CHECKS: usize = 64;
/// The timeout for a test connection to an edge.
pub const EDGE_CHECK: DurationMs = DurationMs::from_secs(3);
