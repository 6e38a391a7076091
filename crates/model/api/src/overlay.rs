//! The overlay network: what nodes report about their tunnels.

use crate::delta::Update;
use holdfast_types::{DurationMs, Name, NodeId, limits, overlay::Announcement};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Each peer adds this to the interval of reports that have no news.
const OVERLAY_REPORT_PER_PEER: DurationMs = DurationMs::from_ms(50);

/// The overlay plan for a node that takes deltas. A response with this body has the header
/// [`crate::routes::HOLDFAST_DELTA_BASE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayUpdate {
    /// The node that has asked.
    pub node: NodeId,
    /// The [directory](holdfast_types::overlay::OverlayDirectory) from which it makes its plan.
    pub directory: Update,
}

/// The tunnel from a node to one peer, as that node measures it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Link {
    /// The name of the node at the other end of the link.
    pub peer: Name,
    /// The median round-trip time in microseconds. Absent while the link is down.
    pub round_trip_us: Option<u64>,
    /// The share of recent probes that were lost.
    pub loss_percent: u8,
    /// The largest packet that passes the tunnel, in bytes. Absent until it is measured.
    pub mtu: Option<u16>,
    /// What is wrong with it, and what to do.
    pub error: Option<String>,
}

impl Link {
    /// Whether the peer answers, and packets of full size pass.
    pub const fn is_up(&self) -> bool {
        self.round_trip_us.is_some() && self.error.is_none()
    }
}

/// The state of a node's tunnel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OverlayReport {
    /// The host's public key and endpoint. They are written to the log if they have changed.
    pub announcement: Option<Announcement>,
    /// Why its tunnel could not be set up.
    pub error: Option<String>,
    /// Whether the error is that its agent keeps its own routing. That raises no alert, which would never end and hide others.
    #[serde(default)]
    pub is_outside: bool,
    /// The node's links, the worst first. A node with many peers sends only the first ones.
    pub links: Vec<Link>,
    /// How many of all its links are not up.
    pub links_down: u32,
}

impl OverlayReport {
    /// The error of an agent that keeps its own routing.
    pub const OUTSIDE: &str = "its traffic with other hosts is not encrypted, because its agent has --edge. To encrypt it, \
        allow the overlay's UDP port, and start the agent with --advertise IP";

    /// How often a node with this many peers reports if it has no news.
    pub fn interval(peers: usize) -> Duration {
        Duration::from(limits::OVERLAY_CHECK_INTERVAL)
            + Duration::from(OVERLAY_REPORT_PER_PEER) * peers as u32
    }
}
