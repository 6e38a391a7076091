//! Agents in the test process: they enrol and renew their leases, and run nothing.

use crate::loopback::{LoopbackCluster, name};
use futures_util::StreamExt;
use holdfast_api::{Client, EnrolRequest, JoinTokenRequest, NodeClient, NodeMessage, routes};
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_types::{
    ByteSize, DurationMs, Generation, MilliCpu,
    plan::{Capacity, Lease, NodeRole},
    plan_lineage::PlanVersion,
    volume::NodeVolumes,
};
use std::time::Duration;
use tokio::task::JoinHandle;

/// An agent of the first server. It runs until it is stopped, or the cluster is dropped.
pub struct FakeAgent {
    pub client: NodeClient,
    renewing: JoinHandle<()>,
}

impl FakeAgent {
    pub fn start(cluster: &LoopbackCluster, node: &str) -> Self {
        Self::with_volumes(cluster, node, None)
    }

    pub fn with_volumes(cluster: &LoopbackCluster, node: &str, volumes: Option<NodeVolumes>) -> Self {
        let capacity = Capacity { memory: ByteSize::from_mib(1024), cpu: MilliCpu::new(1000) };
        let client = cluster.block(enrol(&cluster.client(0), node, capacity));
        Self { renewing: cluster.spawn(renew_lease(client.clone(), volumes)), client }
    }

    /// Responds to each request for a log with these chunks.
    pub fn serve_logs(&self, cluster: &LoopbackCluster, chunks: &'static [&'static [u8]]) {
        cluster.spawn(serve_logs(self.client.clone(), chunks));
    }

    /// Stops renewing the lease.
    pub fn stop(&self) {
        self.renewing.abort();
    }
}

/// Enrols a node with the role of an agent.
pub async fn enrol(owner: &Client, node: &str, capacity: Capacity) -> NodeClient {
    let life = JoinTokenRequest::new(DurationMs::from_secs(3600));
    let created = owner.write(routes::JOIN_TOKENS, &[], new_request_id(), &life).await.expect("a join token");
    let request = EnrolRequest {
        host_networks: None,
        join_token: created.result.secret.expect("its secret"),
        name: name(node),
        roles: vec![NodeRole::Agent],
        capacity,
        labels: Default::default(),
        credential: None,
    };
    let enrolled = NodeClient::enrol(&owner.server(), new_request_id(), &request).await.expect("enrolled");
    NodeClient::new(&owner.server(), &enrolled.credential).expect("a client")
}

async fn renew_lease(agent: NodeClient, volumes: Option<NodeVolumes>) {
    let lease = Lease {
        role: NodeRole::Agent,
        generation: Generation::ZERO,
        held: None,
        pressure: None,
        running: Vec::new(),
        asleep: Default::default(),
        wakes: Default::default(),
        usage: Default::default(),
        unapplied_caps: Vec::new(),
        notes: Default::default(),
        draining: Vec::new(),
        draining_requests: Vec::new(),
        ports: Default::default(),
        images: None,
        volumes,
        microvms: None,
        no_user_namespaces: None,
        layers: Vec::new(),
        builds: None,
        instance_sources_digest: None,
        answers: None,
    };
    loop {
        let _again_soon = agent.renew(&lease).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

async fn serve_logs(agent: NodeClient, chunks: &'static [&'static [u8]]) {
    loop {
        if let Ok(messages) = agent.agent_stream(PlanVersion::default()).await {
            let mut messages = Box::pin(messages);
            while let Some(Ok(message)) = messages.next().await {
                let (request, server) = match message {
                    NodeMessage::Logs(request) => (request, None),
                    NodeMessage::RemoteLogs(remote) => (remote.request, Some(remote.server)),
                    _ => continue,
                };
                let text = futures_util::stream::iter(chunks.iter().map(|piece| (*piece).into()));
                let _reader_may_be_gone = agent.answer_logs_at(server.as_ref(), request.ask, text).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
