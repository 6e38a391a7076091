//! The largest packets in the tunnel between hosts, and how its links are reported.

use crate::DurationMs;

/// The largest MTU in the tunnel: 1500 bytes less the headers of IPv6, UDP and WireGuard.
pub const OVERLAY_MTU_MAX: u16 = 1420;
/// The interval at which a node checks its address, interface and routes, and reports its links.
pub const OVERLAY_CHECK_INTERVAL: DurationMs = DurationMs::from_secs(5);
/// Links of one node that are reported, the worst first.
pub const OVERLAY_LINKS: usize = 32;
