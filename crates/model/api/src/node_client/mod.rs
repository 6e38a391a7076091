//! The client of agents and edges. They repeat lost calls and reopen lost streams: reports have sequence numbers and
//! plans have generations, so repetitions are harmless. `node_server_selector` chooses the server.

mod builds;
mod certificates;
mod exec;
mod overlay;
mod pushed_images;
mod registries;
mod visits;
mod volume_copy;
mod volumes;

use crate::{
    ClientError, ClientHeard, ClientHeartbeat, ConfigNews, ConfigNewsPage, EnrolRequest, Enrolled,
    LeaseAnswer, NodeMessage, NodeSecrets, NodeSecretsQuery, NodeStreamQuery, ReportAnswer, ReportRequest,
    WatchQuery,
    client::Wire,
    graphs::Measurements,
    node_server_selector::Servers,
    operation::PathParams,
    routes,
    upgrades::{InstallerLink, VersionReport},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use holdfast_types::{
    EnvId, RequestId, limits,
    plan::{EdgePlan, Lease, NodePlan, Transition},
    plan_lineage::PlanVersion,
};
use reqwest::{Method, RequestBuilder};
use std::sync::Arc;
use tokio::sync::watch;

/// A node's client. Clones use the same server.
#[derive(Clone, Debug)]
pub struct NodeClient {
    pub(crate) servers: Arc<Servers>,
    installer: InstallerLink,
}

/// The body of a renewal.
#[derive(serde::Serialize)]
struct Renewal<'a> {
    #[serde(flatten)]
    lease: &'a Lease,
    #[serde(flatten)]
    measurements: &'a Measurements,
    #[serde(flatten)]
    version: VersionReport,
}

impl NodeClient {
    /// A client of the servers at these URLs, separated by commas, with a node's credential. The first one is used,
    /// and the others of its cluster while it does not renew the node's lease.
    ///
    /// # Errors
    /// *Not sent*, if a URL is not valid for a server.
    pub fn new(servers: &str, credential: &str) -> Result<Self, ClientError> {
        Ok(Self {
            servers: Arc::new(Servers::new(servers, credential)?),
            installer: InstallerLink::default(),
        })
    }

    /// The link through which each renewal of the lease reports the version, and brings back orders to upgrade.
    pub fn installer(&self) -> InstallerLink {
        self.installer.clone()
    }

    /// Adds servers that an earlier client has learned: see [`Self::learned`].
    #[must_use]
    pub fn with_learned(self, learned: &[String]) -> Self {
        self.learn(learned);
        self
    }

    /// Replaces the learned servers with those of another client of this node. An empty list changes nothing.
    pub fn learn(&self, learned: &[String]) {
        self.servers.learn(learned);
    }

    /// The servers learned from the cluster, as they change: to be saved for the next start.
    pub fn learned(&self) -> watch::Receiver<Vec<String>> {
        self.servers.learned()
    }

    /// The URLs of all known servers of the cluster, the current one first.
    pub fn servers(&self) -> Vec<String> {
        self.servers.all_from_current()
    }

    /// Whether the last renewal of the node's lease has failed.
    pub fn is_failing(&self) -> bool {
        self.servers.is_failing()
    }

    /// While [`Self::is_failing`], looks for a server of the cluster on these hosts, for about a second. One that proves
    /// itself with a pinned fingerprint is added to [`Self::learned`].
    pub async fn search_servers(&self, hosts: &[std::net::IpAddr]) {
        self.servers.search(hosts).await;
    }

    /// Waits until the client switches to another server, and returns it.
    pub async fn server_switched(&self) -> String {
        self.servers.switched_from(&self.wire()).await;
        self.server()
    }

    pub(crate) fn wire(&self) -> Wire {
        self.servers.current()
    }

    /// A call that nodes make at rest. It uses a kept connection, except after a failed renewal: a change of the
    /// network may have broken all of them unnoticed.
    pub(crate) fn routine(&self, wire: &Wire, method: Method, path: &str) -> RequestBuilder {
        if self.servers.is_failing() { wire.call(method, path) } else { wire.call_keep_alive(method, path) }
    }

    /// Enrolls a node with a join token, which can be used once.
    ///
    /// # Errors
    /// As any call. If the outcome is unknown, the same request can be repeated; its answer has no credential then,
    /// so that a new join token may be needed.
    pub async fn enrol(server: &str, id: RequestId, request: &EnrolRequest) -> Result<Enrolled, ClientError> {
        let wire = Wire::new(server, None, limits::CLIENT_RESPONSE_TIMEOUT.into())?;
        wire.write(routes::ENROL.path(), id, request).await
    }

    /// Streams new plans and log requests for this node's agent.
    ///
    /// Ends with an error if the connection is lost or silent for [`limits::STREAM_READ_TIMEOUT`], and without one if the
    /// client switches to another server.
    ///
    /// # Errors
    /// As any call; *unknown* harms nothing here.
    pub async fn agent_stream<H: Into<PlanVersion>>(
        &self,
        held: H,
    ) -> Result<impl Stream<Item = Result<NodeMessage, ClientError>> + Send + use<H>, ClientError> {
        let wire = self.wire();
        let query = NodeStreamQuery::of(held.into(), false);
        let request = wire.stream(routes::AGENT_STREAM.path());
        let response = wire.send(request.query(&query)).await?;

        let messages = wire.messages(response).take_until(self.servers.switched_from(&wire));
        Ok(messages.filter_map(|message| async move {
            let (wire, message) = match message {
                Ok(message) => message,
                Err(error) => return Some(Err(error)),
            };
            match message.event.as_str() {
                "plan" => Some(wire.read(&message.data).map(|plan| NodeMessage::Plan(Box::new(plan)))),
                "logs" => Some(wire.read(&message.data).map(NodeMessage::Logs)),
                "remote-logs" => Some(wire.read(&message.data).map(NodeMessage::RemoteLogs)),
                "copy" => Some(wire.read(&message.data).map(NodeMessage::Copy)),
                "exec" => Some(wire.read(&message.data).map(NodeMessage::Exec)),
                // Sent by a newer server.
                _ => None,
            }
        }))
    }

    /// Streams new plans for this node's edge; see [`Self::agent_stream`].
    ///
    /// # Errors
    /// As any call; *unknown* harms nothing here.
    pub async fn edge_stream<H: Into<PlanVersion>>(
        &self,
        held: H,
    ) -> Result<impl Stream<Item = Result<EdgePlan, ClientError>> + Send + use<H>, ClientError> {
        let wire = self.wire();
        let query = NodeStreamQuery::of(held.into(), false);
        let response = wire.send(wire.stream(routes::EDGE_STREAM.path()).query(&query)).await?;
        let messages = wire.messages(response).take_until(self.servers.switched_from(&wire));
        Ok(messages.filter_map(|message| async move {
            match message {
                Ok((wire, message)) if message.event == "plan" => Some(wire.read(&message.data)),
                Ok(_) => None,
                Err(error) => Some(Err(error)),
            }
        }))
    }

    /// Polls for a newer plan for the agent; `None` after the timeout.
    ///
    /// # Errors
    /// As any call.
    pub async fn agent_poll(&self, held: impl Into<PlanVersion>) -> Result<Option<NodePlan>, ClientError> {
        self.poll(routes::AGENT_STREAM.path(), held.into()).await
    }

    /// Polls for a newer plan for the edge; `None` after the timeout.
    ///
    /// # Errors
    /// As any call.
    pub async fn edge_poll(&self, held: impl Into<PlanVersion>) -> Result<Option<EdgePlan>, ClientError> {
        self.poll(routes::EDGE_STREAM.path(), held.into()).await
    }

    async fn poll<T: serde::de::DeserializeOwned>(
        &self,
        path: &str,
        held: PlanVersion,
    ) -> Result<Option<T>, ClientError> {
        let wire = self.wire();
        let query = NodeStreamQuery::of(held, true);
        let wait = std::time::Duration::from(limits::POLL_WAIT)
            + std::time::Duration::from(limits::CLIENT_RESPONSE_TIMEOUT);
        wire.json_or_nothing(wire.call(Method::GET, path).query(&query).timeout(wait)).await
    }

    /// The URL of the current server.
    pub fn server(&self) -> String {
        self.wire().server
    }

    /// Changes after an event, or all values, of a namespace that instances on this node use.
    ///
    /// # Errors
    /// As any call.
    pub async fn config_news(
        &self,
        path: PathParams<'_>,
        query: &WatchQuery,
    ) -> Result<ConfigNewsPage, ClientError> {
        self.wire().news(&routes::NODE_CONFIG.filled(path), query).await
    }

    /// The same as a stream; ends as [`Self::agent_stream`] does.
    ///
    /// # Errors
    /// As any call.
    pub async fn config_stream(
        &self,
        path: PathParams<'_>,
        query: &WatchQuery,
    ) -> Result<impl Stream<Item = Result<ConfigNews, ClientError>> + Send + use<>, ClientError> {
        let wire = self.wire();
        let path = routes::NODE_CONFIG.filled(path);
        let response = wire.send(wire.stream(&path).query(query)).await?;
        let messages = wire.messages(response).take_until(self.servers.switched_from(&wire));
        Ok(messages.map(|message| message.and_then(|(wire, message)| wire.read(&message.data))))
    }

    /// Reports which release of a namespace this node's instances have. The server uses the name of the node.
    ///
    /// # Errors
    /// As any call.
    pub async fn config_heartbeat(
        &self,
        path: PathParams<'_>,
        heartbeat: &ClientHeartbeat,
    ) -> Result<ClientHeard, ClientError> {
        let wire = self.wire();
        let path = routes::NODE_CONFIG.filled(path);
        wire.json(wire.call(Method::POST, &path).json(heartbeat)).await
    }

    /// Renews the lease of one role of this node. If that fails, the client switches to another server.
    ///
    /// # Errors
    /// As any call.
    pub async fn renew(&self, lease: &Lease) -> Result<LeaseAnswer, ClientError> {
        self.renew_with(lease, &Measurements::default()).await
    }

    /// The same, with measurements for graphs.
    ///
    /// # Errors
    /// As any call.
    pub async fn renew_with(
        &self,
        lease: &Lease,
        measurements: &Measurements,
    ) -> Result<LeaseAnswer, ClientError> {
        let wire = self.wire();
        let renewal = self.routine(&wire, Method::POST, routes::LEASE.path());
        let version = VersionReport { installation: self.installer.installation.borrow().clone() };
        let renewal =
            renewal.timeout(self.servers.lease_timeout()).json(&Renewal { lease, measurements, version });
        let (answer, ()) = tokio::join!(wire.json(renewal), self.servers.try_failback());
        self.servers.record_renewal(&wire, &answer);
        match &answer {
            Ok(answer) => self.installer.plan.send_modify(|plan| plan.clone_from(&answer.installer)),
            Err(_) => self.servers.skip_unready(&wire).await,
        }
        answer
    }

    /// Reports transitions. Accepted ones are durable and need not be repeated.
    ///
    /// # Errors
    /// As any call; if the outcome is unknown, repeat the report.
    pub async fn report(&self, transitions: Vec<Transition>) -> Result<ReportAnswer, ClientError> {
        let wire = self.wire();
        wire.json(wire.call(Method::POST, routes::REPORT.path()).json(&ReportRequest { transitions })).await
    }

    /// Streams a log that was requested; ends when the log or its reader does.
    ///
    /// # Errors
    /// As any call; *not found* if the reader is gone.
    pub async fn answer_logs(
        &self,
        ask: u64,
        bytes: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<(), ClientError> {
        self.answer_logs_at(None, ask, bytes).await
    }

    /// The same for a request that names the server of its reader.
    ///
    /// # Errors
    /// As [`Self::answer_logs`].
    pub async fn answer_logs_at(
        &self,
        server: Option<&String>,
        ask: u64,
        bytes: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<(), ClientError> {
        let wire = self.wire_of(server)?;
        let body = reqwest::Body::wrap_stream(bytes.map(Ok::<_, std::convert::Infallible>));
        let call = wire.open(Method::POST, &routes::ASK.filled(&[&ask.to_string()]));
        wire.send(call.header("content-type", "application/octet-stream").body(body)).await.map(drop)
    }

    /// The secrets of an instance that this node has.
    ///
    /// # Errors
    /// As any call; *not found* if no instance here has that version.
    pub async fn secrets(&self, env: EnvId, version: u32) -> Result<NodeSecrets, ClientError> {
        let wire = self.wire();
        let query = NodeSecretsQuery { env, version };
        wire.json(wire.call(Method::GET, routes::NODE_SECRETS.path()).query(&query)).await
    }
}
