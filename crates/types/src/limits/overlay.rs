//! Limits of the overlay network.

use crate::DurationMs;

/// The default UDP port of WireGuard.
pub const OVERLAY_PORT: u16 = 51820;
/// The persistent keepalive of every peer. NAT gateways forget idle UDP flows after 30 s.
pub const OVERLAY_KEEPALIVE: DurationMs = DurationMs::from_secs(15);
/// The length of a round of probes, and the timeout of a probe.
pub const OVERLAY_PROBE: DurationMs = DurationMs::from_secs(1);
/// Peers that are probed in one round. More peers take turns.
pub const OVERLAY_PROBED_PEERS: usize = 32;
/// A link is down after this many lost probes in a row.
pub const OVERLAY_DOWN_AFTER: usize = 3;
/// Internal names avoid a host after this many lost probes in a row.
pub const OVERLAY_AVOID_AFTER: usize = 2;
/// The number of probes that loss is calculated from.
pub const OVERLAY_LOSS_WINDOW: usize = 20;
/// The path MTU is measured again after this many probes of a link.
pub const OVERLAY_MTU_EVERY: u32 = 10;
/// The largest MTU in the tunnel: 1500 bytes less the headers of IPv6, UDP and WireGuard.
pub const OVERLAY_MTU_MAX: u16 = 1420;
/// The smallest MTU that IPv6 allows.
pub const OVERLAY_MTU_MIN: u16 = 1280;
/// The interval at which a node checks its address, interface and routes, and reports its links.
pub const OVERLAY_CHECK: DurationMs = DurationMs::from_secs(5);
/// Each peer adds this to the interval of reports that have no news.
pub const OVERLAY_REPORT_PER_PEER: DurationMs = DurationMs::from_ms(50);
/// The delay before a failed request about the overlay is repeated.
pub const OVERLAY_RETRY: DurationMs = DurationMs::from_secs(1);
/// How long `wireguard-go` may take to start.
pub const OVERLAY_START: DurationMs = DurationMs::from_secs(10);
/// Links of one node that are reported, the worst first.
pub const OVERLAY_LINKS: usize = 32;
/// Links that have metrics of their own, the worst first.
pub const METRICS_LINKS: usize = 1024;
/// Changes of one node's key or endpoint that are recorded without delay.
pub const OVERLAY_ANNOUNCE_BURST: u64 = 10;
/// The interval of further ones. Each is an event, and a new plan for every node.
pub const OVERLAY_ANNOUNCE_EVERY: DurationMs = DurationMs::from_secs(60);
/// Open polls for overlay plans on one server.
pub const OVERLAY_POLLS: usize = 4096;
