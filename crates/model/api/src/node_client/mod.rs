//! The client of agents and edges. They repeat lost calls and reopen lost streams: reports have sequence numbers and
//! plans have generations, so repetitions are harmless. `node_server_selector` chooses the server.

mod builds;
mod certificates;
mod exec;
mod leases;
mod overlay;
mod pushed_images;
mod registries;
mod visits;
mod volume_copy;
mod volumes;

use crate::{
    ClientError, ClientHeard, ClientHeartbeat, ConfigNews, ConfigNewsPage, EnrolRequest, Enrolled,
    NodeMessage, NodeSecrets, NodeSecretsQuery, NodeStreamQuery, ReportAnswer, ReportRequest, SseMessage,
    WatchQuery,
    client::Wire,
    delta::{Replica, Update},
    node_server_selector::Servers,
    nodes::{PLAN_DELTA_EVENT, PLAN_EVENT},
    operation::PathParams,
    routes,
    upgrades::InstallerLink,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use holdfast_types::{
    Digest, EnvId, RequestId, limits,
    plan::{EdgePlan, NodePlan, NodeRole, Transition},
    plan_lineage::PlanVersion,
};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::de::DeserializeOwned;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// A node's client. Clones use the same server.
#[derive(Clone, Debug)]
pub struct NodeClient {
    pub(crate) servers: Arc<Servers>,
    installer: InstallerLink,
    renewals: Arc<Mutex<leases::Renewals>>,
    /// The last directory of the overlay.
    overlay: Arc<Mutex<Replica>>,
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
            renewals: Arc::default(),
            overlay: Arc::default(),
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

    /// A call that nodes make often, and may repeat. It uses a kept connection, except after a failed renewal: a change of the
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
    /// Each plan is whole, also if the server has sent only a delta. After an error the caller opens a new stream.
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
        let (wire, messages) = self.open_plan_stream(NodeRole::Agent, held.into()).await?;
        let mut replica = Replica::default();
        Ok(messages.filter_map(move |message| {
            let read = message.and_then(|message| read_agent_message(&wire, &mut replica, message));
            std::future::ready(read.transpose())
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
        let (wire, messages) = self.open_plan_stream(NodeRole::Edge, held.into()).await?;
        let mut replica = Replica::default();
        Ok(messages.filter_map(move |message| {
            let read = message.and_then(|message| read_plan(&wire, &mut replica, message));
            std::future::ready(read.transpose())
        }))
    }

    /// The messages of a role's stream as they arrive, for measuring them. The id of each is the generation of its plan.
    ///
    /// # Errors
    /// As [`Self::agent_stream`].
    pub async fn raw_plan_stream(
        &self,
        role: NodeRole,
        held: PlanVersion,
    ) -> Result<impl Stream<Item = Result<SseMessage, ClientError>> + Send + use<>, ClientError> {
        Ok(self.open_plan_stream(role, held).await?.1)
    }

    async fn open_plan_stream(
        &self,
        role: NodeRole,
        held: PlanVersion,
    ) -> Result<(Wire, impl Stream<Item = Result<SseMessage, ClientError>> + Send + use<>), ClientError> {
        let path = match role {
            NodeRole::Agent => routes::AGENT_STREAM.path(),
            NodeRole::Edge => routes::EDGE_STREAM.path(),
        };
        let wire = self.wire();
        let request = wire.stream(path).query(&NodeStreamQuery::of(held, false));

        // Each stream begins with a whole plan, so opening a new one is the way on after a delta that does not fit.
        let response = wire.send(with_delta_base(request, &Replica::default())).await?;
        let messages = wire.messages(response).take_until(self.servers.switched_from(&wire));
        Ok((wire, messages.map_ok(|(_, message)| message)))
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

    async fn poll<T: DeserializeOwned>(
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

    /// Reports transitions. Accepted ones are durable and need not be repeated.
    ///
    /// # Errors
    /// As any call; if the outcome is unknown, repeat the report.
    pub async fn report(&self, transitions: Vec<Transition>) -> Result<ReportAnswer, ClientError> {
        let wire = self.wire();
        let request = self.routine(&wire, Method::POST, routes::REPORT.path());
        wire.json(request.json(&ReportRequest { transitions })).await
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

/// Tells the server that this node takes deltas, and from which version.
fn with_delta_base(request: RequestBuilder, replica: &Replica) -> RequestBuilder {
    request.header(routes::HOLDFAST_DELTA_BASE, replica.digest().map_or("none", Digest::as_str))
}

/// Reads a message of an agent's stream. Returns `None` for a kind that only a newer server knows.
fn read_agent_message(
    wire: &Wire,
    replica: &mut Replica,
    message: SseMessage,
) -> Result<Option<NodeMessage>, ClientError> {
    let request = match message.event.as_str() {
        "logs" => NodeMessage::Logs(wire.read(&message.data)?),
        "remote-logs" => NodeMessage::RemoteLogs(wire.read(&message.data)?),
        "copy" => NodeMessage::Copy(wire.read(&message.data)?),
        "exec" => NodeMessage::Exec(wire.read(&message.data)?),
        _ => return Ok(read_plan(wire, replica, message)?.map(NodeMessage::Plan)),
    };
    Ok(Some(request))
}

/// Reads a whole plan or a delta, and returns the whole plan. Returns `None` for any other message.
fn read_plan<T: DeserializeOwned>(
    wire: &Wire,
    replica: &mut Replica,
    message: SseMessage,
) -> Result<Option<T>, ClientError> {
    let update = match message.event.as_str() {
        PLAN_EVENT => Update::Whole(message.data.into()),
        PLAN_DELTA_EVENT => Update::Delta(wire.read(&message.data)?),
        _ => return Ok(None),
    };
    read_update(wire, replica, update).map(Some)
}

fn read_update<T: DeserializeOwned>(
    wire: &Wire,
    replica: &mut Replica,
    update: Update,
) -> Result<T, ClientError> {
    match replica.apply(update) {
        Ok(document) => wire.read(document.text()),
        Err(error) => Err(wire.bad_answer(StatusCode::OK, error.to_string())),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
