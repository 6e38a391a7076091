//! The ports that routes may get, and those that Holdfast itself uses.

use crate::PortRange;

/// The default port range for routes of developers. It is below Linux's ephemeral ports (from 32768), which could
/// collide.
pub const ROUTE_PORTS: PortRange = PortRange::new(10_000, 29_999);
/// The default ports of servers, members, edges and agents. No route may use them.
pub const HOLDFAST_PORTS: [u16; 5] = [7070, 7071, 7072, 7073, WAKE_PORT];
/// The TCP port in the overlay at which edges wake the environments of another host.
pub const WAKE_PORT: u16 = 7074;
/// The TCP port in the overlay at which an agent sends the volumes that move to another host.
pub const MOVE_PORT: u16 = 7075;
/// The UDP ports of the resolver and of the overlay. No UDP route may use them either.
pub const HOLDFAST_UDP_PORTS: [u16; 2] = [53, OVERLAY_PORT];
/// The default UDP port of WireGuard.
pub const OVERLAY_PORT: u16 = 51820;
/// The TCP port at which edges probe other hosts: the discard service (RFC 863). Hosts answer with a reset.
pub const HOST_PROBE_PORT: u16 = 9;

impl Default for PortRange {
    fn default() -> Self {
        ROUTE_PORTS
    }
}
