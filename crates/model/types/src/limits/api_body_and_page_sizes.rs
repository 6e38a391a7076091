//! How large the requests, answers and pages of the API may be.

use crate::ByteSize;

/// The largest body of an HTTP request.
pub const REQUEST_BODY: ByteSize = ByteSize::from_mib(2);
/// The largest answer a client takes into memory.
pub const CLIENT_RESPONSE_BYTES: usize = 32 << 20;
/// Rows in one page of a list.
pub const PAGE_ROWS: usize = 500;
/// Lines and events that one page may look through for those that fit a filter.
pub const AUDIT_SCAN: usize = 20_000;
/// Nodes that `explain` lists for one process.
pub const EXPLAINED_NODES: usize = 50;
/// Names, and edges, that `holdfast doctor` checks at the same time. A server checks no more than that.
pub const DNS_CHECKS: usize = 64;
/// The largest request to a metrics listener.
pub const METRICS_REQUEST_BYTES: usize = 4 << 10;
/// Log chunks buffered between an agent and a reader.
pub const AGENT_BUFFERED_CHUNKS_MAX: usize = 16;
