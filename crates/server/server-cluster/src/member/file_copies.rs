//! Carries the requests with which servers copy pushed images and graphs from each other.

use super::{
    Cluster,
    rpc_messages::{RpcRequest, RpcResponse},
};
use futures_util::future::BoxFuture;
use holdfast_server_core::Core;
use holdfast_server_storage::{
    PeerError,
    graphs::{self, GraphPeers},
    images::{self, ImagePeers, ImageStore, PushedImages},
};
use holdfast_types::NodeId;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

impl Cluster {
    /// The images in `store`, with this cluster as the source of those that it lacks.
    pub fn pushed_images(&self, store: ImageStore) -> PushedImages {
        PushedImages { store, cluster: Some(Arc::new(self.clone())) }
    }

    async fn call_member(
        &self,
        to: NodeId,
        request: RpcRequest,
        timeout: Duration,
    ) -> Result<RpcResponse, PeerError> {
        let member = self.log().status().members.remove(&to).ok_or(PeerError::NotAMember)?;
        Ok(self.call(to, &member, &request, timeout).await?)
    }
}

impl ImagePeers for Cluster {
    fn node_id(&self) -> NodeId {
        self.log().node()
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.log().status().voters
    }

    fn others(&self) -> Vec<NodeId> {
        let status = self.log().status();
        let health = self.transport().health();
        let mut peers: Vec<NodeId> =
            status.members.keys().copied().filter(|node| *node != status.own).collect();
        peers.sort_by_key(|node| {
            let is_leader = status.leader == Some(*node);
            let is_connected = health.get(node).is_some_and(|peer| peer.connected);
            (!is_leader, !is_connected)
        });
        peers
    }

    fn age(&self, core: &Core) -> Option<Duration> {
        Cluster::age(self, core)
    }

    fn ask_for_images(
        &self,
        to: NodeId,
        request: images::PeerRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<images::PeerResponse, PeerError>> {
        Box::pin(async move {
            match self.call_member(to, RpcRequest::Images(request), timeout).await? {
                RpcResponse::Images(answer) => Ok(answer),
                other => Err(other.unexpected().into()),
            }
        })
    }
}

impl GraphPeers for Cluster {
    fn others(&self) -> Vec<NodeId> {
        ImagePeers::others(self)
    }

    fn ask_for_graphs(
        &self,
        to: NodeId,
        request: graphs::PeerRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<graphs::PeerResponse, PeerError>> {
        Box::pin(async move {
            match self.call_member(to, RpcRequest::Graphs(request), timeout).await? {
                RpcResponse::Graphs(answer) => Ok(answer),
                other => Err(other.unexpected().into()),
            }
        })
    }
}
