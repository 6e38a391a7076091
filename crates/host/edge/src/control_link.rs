//! The edge's connection to the control plane. Traffic does not depend on it.

use futures_util::{FutureExt, StreamExt, TryFutureExt, future::BoxFuture, stream::BoxStream};
use holdfast_api::{
    ClientError, LeaseAnswer,
    graphs::{Measurements, Traffic},
};
use holdfast_types::{
    Digest,
    plan::{CertifiedKey, EdgePlan, Lease},
    plan_lineage::PlanVersion,
};

/// Plans as they arrive.
pub type Plans = BoxStream<'static, Result<EdgePlan, ClientError>>;

/// The requests of an edge to its control plane. Each may fail at any time and is repeated.
pub trait ControlLink: Send + Sync + 'static {
    /// Streams all plans newer than the one held.
    fn plans(&self, held: PlanVersion) -> BoxFuture<'_, Result<Plans, ClientError>>;

    /// Reports the state of the edge. The answer has the newest generation and the reserved ports.
    fn renew(
        &self,
        lease: Lease,
        traffic: Option<Traffic>,
    ) -> BoxFuture<'_, Result<LeaseAnswer, ClientError>>;

    /// Fetches certificates of the plan with their keys. Unknown ones are left out.
    fn certificates(
        &self,
        fingerprints: Vec<Digest>,
    ) -> BoxFuture<'_, Result<Vec<CertifiedKey>, ClientError>>;

    /// Exchanges the ticket of a visitor for one that expires later.
    fn renew_ticket(&self, ticket: String) -> BoxFuture<'_, Result<String, ClientError>>;

    /// The URLs of the servers, the preferred one first.
    fn servers(&self) -> Vec<String> {
        Vec::new()
    }
}

impl ControlLink for holdfast_api::NodeClient {
    fn plans(&self, held: PlanVersion) -> BoxFuture<'_, Result<Plans, ClientError>> {
        self.edge_stream(held).map_ok(StreamExt::boxed).boxed()
    }

    fn renew(
        &self,
        lease: Lease,
        traffic: Option<Traffic>,
    ) -> BoxFuture<'_, Result<LeaseAnswer, ClientError>> {
        async move { self.renew_with(&lease, &Measurements { host: None, traffic }).await }.boxed()
    }

    fn certificates(
        &self,
        fingerprints: Vec<Digest>,
    ) -> BoxFuture<'_, Result<Vec<CertifiedKey>, ClientError>> {
        async move { Self::certificates(self, &fingerprints).await }.boxed()
    }

    fn renew_ticket(&self, ticket: String) -> BoxFuture<'_, Result<String, ClientError>> {
        Self::renew_ticket(self, ticket).boxed()
    }

    fn servers(&self) -> Vec<String> {
        Self::servers(self)
    }
}
