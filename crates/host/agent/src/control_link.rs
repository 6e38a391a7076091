//! The agent's connection to the control plane. Instances do not depend on it: requests are repeated until they succeed.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::BoxStream};
use holdfast_api::{
    ClientError, Code, LeaseAnswer, NodeMessage, NodeRegistry, NodeSecrets,
    graphs::{HostUsage, Measurements},
};
use holdfast_oci::{Chunks, ClusterImages, FetchError};
use holdfast_types::{
    Digest, DurationMs, EnvId, InstanceId, Name, NamespacePath, VolumeId,
    plan::{Lease, Transition},
    plan_lineage::PlanVersion,
    registry::Repository,
    volume::{RepositoryAccess, VolumeReport},
};
use std::{collections::BTreeMap, sync::Arc};

/// How long an agent waits for a registry login or a backup store before it uses the stored one.
pub(crate) const CREDENTIALS_FETCH_TIMEOUT: DurationMs = DurationMs::from_secs(5);

/// The requests of an agent to its control plane. Tests implement it without a server.
#[async_trait]
pub trait ControlLink: Send + Sync + 'static {
    /// Streams plans newer than the one held, and requests for logs.
    async fn stream(
        &self,
        held: PlanVersion,
    ) -> Result<BoxStream<'static, Result<NodeMessage, ClientError>>, ClientError>;

    /// Reports that the node is alive, and its state.
    async fn renew(&self, lease: &Lease, host: Option<HostUsage>) -> Result<LeaseAnswer, ClientError>;

    /// Sends reports of instances. Returns the highest confirmed sequence number of each instance.
    async fn report(&self, transitions: &[Transition]) -> Result<BTreeMap<InstanceId, u64>, ClientError>;

    /// Sends reports of volumes. Sending one again changes nothing.
    async fn report_volumes(&self, reports: &BTreeMap<VolumeId, VolumeReport>) -> Result<(), ClientError>;

    /// Where a volume of this node is backed up to; `None` if its org has no store.
    async fn backup_store(&self, volume: VolumeId) -> Result<Option<RepositoryAccess>, ClientError>;

    /// One version of the secrets of an environment. This node must have an instance of it.
    async fn secrets(&self, env: EnvId, version: u32) -> Result<NodeSecrets, ClientError>;

    /// The login for pulling images from a registry for an environment.
    async fn registry_login(&self, env: EnvId, registry: &str) -> Result<NodeRegistry, ClientError>;

    /// Answers a request for logs. Ends with the text, or when the reader has left.
    async fn answer_logs(&self, request: u64, text: BoxStream<'static, Bytes>) -> Result<(), ClientError>;

    /// The client for copies into and out of volumes, exec sessions and pushed images; none if there are no servers.
    fn copies(&self) -> Option<holdfast_api::NodeClient> {
        None
    }

    /// The URLs of the known servers.
    fn servers(&self) -> Vec<String>;

    /// The servers of the configuration in this namespace.
    fn config(&self, org: &Name, namespace: &NamespacePath) -> Vec<Arc<dyn holdfast_client::Server>>;
}

#[async_trait]
impl ControlLink for holdfast_api::NodeClient {
    async fn stream(
        &self,
        held: PlanVersion,
    ) -> Result<BoxStream<'static, Result<NodeMessage, ClientError>>, ClientError> {
        Ok(self.agent_stream(held).await?.boxed())
    }

    async fn renew(&self, lease: &Lease, host: Option<HostUsage>) -> Result<LeaseAnswer, ClientError> {
        self.renew_with(lease, &Measurements { host, traffic: None }).await
    }

    async fn report(&self, transitions: &[Transition]) -> Result<BTreeMap<InstanceId, u64>, ClientError> {
        Ok(Self::report(self, transitions.to_vec()).await?.accepted)
    }

    async fn report_volumes(&self, reports: &BTreeMap<VolumeId, VolumeReport>) -> Result<(), ClientError> {
        Self::report_volumes(self, reports).await
    }

    async fn backup_store(&self, volume: VolumeId) -> Result<Option<RepositoryAccess>, ClientError> {
        Self::backup_store(self, volume).await
    }

    async fn secrets(&self, env: EnvId, version: u32) -> Result<NodeSecrets, ClientError> {
        Self::secrets(self, env, version).await
    }

    async fn registry_login(&self, env: EnvId, registry: &str) -> Result<NodeRegistry, ClientError> {
        Self::registry_login(self, env, registry).await
    }

    async fn answer_logs(&self, request: u64, text: BoxStream<'static, Bytes>) -> Result<(), ClientError> {
        Self::answer_logs(self, request, text).await
    }

    fn copies(&self) -> Option<holdfast_api::NodeClient> {
        Some(self.clone())
    }

    fn servers(&self) -> Vec<String> {
        Self::servers(self)
    }

    fn config(&self, org: &Name, namespace: &NamespacePath) -> Vec<Arc<dyn holdfast_client::Server>> {
        vec![Arc::new(ConfigServer { client: self.clone(), org: org.clone(), namespace: namespace.clone() })]
    }
}

/// The servers as the source of pushed images.
#[derive(Debug)]
pub(crate) struct Servers(pub(crate) Option<holdfast_api::NodeClient>);

impl ClusterImages for Servers {
    fn read(
        &self,
        repository: Repository,
        digest: Digest,
        from: u64,
    ) -> BoxFuture<'_, Result<Chunks, FetchError>> {
        Box::pin(async move {
            let client = self.0.as_ref().ok_or_else(|| FetchError::of_cluster("this node has no server"))?;
            match client.blob(&repository, &digest, from).await {
                Ok(chunks) => Ok(chunks.map(|chunk| chunk.map_err(FetchError::of_cluster)).boxed()),
                Err(ClientError::Problem(problem)) if problem.code == Code::ImageNotFound => {
                    Err(FetchError::not_in_cluster(&digest))
                }
                Err(error) => Err(FetchError::of_cluster(error)),
            }
        })
    }
}

/// The configuration of a namespace, read with the credentials of this node.
#[derive(Debug)]
struct ConfigServer {
    client: holdfast_api::NodeClient,
    org: Name,
    namespace: NamespacePath,
}

#[async_trait]
impl holdfast_client::Server for ConfigServer {
    fn name(&self) -> String {
        self.client.server()
    }

    async fn page(
        &self,
        query: &holdfast_api::WatchQuery,
    ) -> Result<holdfast_api::ConfigNewsPage, holdfast_api::ClientError> {
        self.client.config_news(&[&self.org, &self.namespace], query).await
    }

    async fn stream(
        &self,
        query: &holdfast_api::WatchQuery,
    ) -> Result<holdfast_client::News, holdfast_api::ClientError> {
        Ok(self.client.config_stream(&[&self.org, &self.namespace], query).await?.boxed())
    }

    async fn send_heartbeat(
        &self,
        word: &holdfast_api::ClientHeartbeat,
    ) -> Result<(), holdfast_api::ClientError> {
        self.client.config_heartbeat(&[&self.org, &self.namespace], word).await.map(drop)
    }
}
