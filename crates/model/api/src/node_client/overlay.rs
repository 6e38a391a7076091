//! A node fetches its plan of the overlay network, and reports its links.

use crate::{
    ClientError, NodeClient, NodeStreamQuery,
    client::{LEASE_RESPONSE_TIMEOUT, Wire},
    overlay::{OverlayReport, OverlayUpdate},
    routes,
};
use holdfast_types::{
    limits,
    overlay::{OverlayDirectory, OverlayPlan},
};
use reqwest::{Method, RequestBuilder, StatusCode};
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
        let call = super::with_delta_base(call, &super::lock(&self.overlay));
        tokio::select! {
            answer = self.receive_overlay_plan(&wire, call) => answer,
            _ = self.server_switched() => Ok(None),
        }
    }

    async fn receive_overlay_plan(
        &self,
        wire: &Wire,
        call: RequestBuilder,
    ) -> Result<Option<OverlayPlan>, ClientError> {
        let response = wire.send(call).await?;
        if response.status() == StatusCode::NO_CONTENT {
            return Ok(None);
        }
        if !response.headers().contains_key(routes::HOLDFAST_DELTA_BASE) {
            return wire.answer(response).await.map(Some);
        }

        let OverlayUpdate { node, directory } = wire.answer(response).await?;
        let directory: OverlayDirectory =
            super::read_update(wire, &mut super::lock(&self.overlay), directory)?;
        match directory.into_plan(node) {
            Some(plan) => Ok(Some(plan)),
            None => Err(wire.bad_answer(StatusCode::OK, "the overlay does not have this node".to_owned())),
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
