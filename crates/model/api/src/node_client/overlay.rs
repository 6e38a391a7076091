//! A node fetches its plan of the overlay network, and reports its links.

use crate::{
    ClientError, NodeClient, NodeStreamQuery, client::LEASE_RESPONSE_TIMEOUT, overlay::OverlayReport, routes,
};
use holdfast_types::{limits, overlay::OverlayPlan};
use reqwest::Method;
use std::time::Duration;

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
