//! The overlay network: what nodes report about their tunnels.

use crate::{ClientError, NodeClient, NodeStreamQuery, routes};
use holdfast_types::{
    DurationMs, Name, limits,
    overlay::{Announcement, OverlayPlan},
};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// How long a node waits for the answer to a lease; then it asks another server.
pub(crate) const LEASE_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// Each peer adds this to the interval of reports that have no news.
const OVERLAY_REPORT_PER_PEER: DurationMs = DurationMs::from_ms(50);

/// The tunnel from a node to one peer, as that node measures it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Link {
    /// The other node.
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OverlayReport {
    /// Its public key and endpoint. They are written to the log if they have changed.
    #[schema(value_type = Option<Object>)]
    pub announcement: Option<Announcement>,
    /// Why its tunnel could not be set up.
    pub error: Option<String>,
    /// Its links, the worst first. With many peers only the first ones.
    pub links: Vec<Link>,
    /// How many of all its links are not up.
    pub links_down: u32,
}

impl OverlayReport {
    /// The error of an agent that keeps its own routing. It raises no alert, which would never end and hide others.
    pub const OUTSIDE: &str = "its traffic with other hosts is not encrypted, because its agent has --edge. To encrypt it, \
        allow the overlay's UDP port, and start the agent with --advertise IP";

    /// How often a node with this many peers reports if it has no news.
    pub fn interval(peers: usize) -> Duration {
        Duration::from(limits::OVERLAY_CHECK_INTERVAL)
            + Duration::from(OVERLAY_REPORT_PER_PEER) * peers as u32
    }
}

impl NodeClient {
    /// Waits for an overlay plan other than `held`; `None` after the timeout.
    ///
    /// # Errors
    /// As any call; *not found* from servers that have no overlay yet.
    pub async fn overlay_poll(&self, held: Option<&OverlayPlan>) -> Result<Option<OverlayPlan>, ClientError> {
        let (after, cluster) = held.map(|held| (held.generation, held.cluster.clone())).unwrap_or_default();
        let wire = self.wire();
        let query = NodeStreamQuery { after, cluster, ..NodeStreamQuery::default() };
        let wait = Duration::from(limits::POLL_WAIT) + Duration::from(LEASE_RESPONSE_TIMEOUT);
        let call = self.routine(&wire, Method::GET, routes::NODE_OVERLAY.path()).query(&query).timeout(wait);
        tokio::select! {
            answer = wire.json_or_nothing(call) => answer,
            _ = self.server_switched() => Ok(None),
        }
    }

    /// Reports the state of this node's tunnel.
    ///
    /// # Errors
    /// As any call; it can be repeated.
    pub async fn overlay_report(&self, report: &OverlayReport) -> Result<(), ClientError> {
        let wire = self.wire();
        let call = self.routine(&wire, Method::POST, routes::NODE_OVERLAY_REPORT.path());
        wire.send(call.timeout(LEASE_RESPONSE_TIMEOUT.into()).json(report)).await.map(drop)
    }
}
