//! How many servers a cluster has, and how many addresses and labels each host has.

/// Members of a cluster that are present at once.
pub const MEMBERS: usize = 32;
/// Addresses of all servers that nodes and command lines learn.
pub const SERVER_ADDRESSES: usize = 2 * MEMBERS;
/// Addresses of one node or server that are closed to instances.
pub const HOST_ADDRESSES: usize = 256;
/// Addresses of one node or server that others try, besides its first.
pub const HOST_ADDRESSES_TRIED: usize = 8;
/// Networks that a joining host reports, to be checked against the ranges of the cluster.
pub const HOST_NETWORKS: usize = 512;
/// Labels of one node, and labels in one placement rule.
pub const NODE_LABELS: usize = 32;
