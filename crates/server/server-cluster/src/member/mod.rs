//! A server as a member of a cluster: its replicated log and the requests between members.
//!
//! ```text
//!   settings ─┐
//!   peer/ ────┼─► opening ─► ClusterLog ◄──────── door ◄── other members, over TLS
//!   log/ ─────┘                 ▲                  │ consensus │ HTTP forwarded │ reports │ joining
//!                               │                  ▼
//!   membership: the log's list of members, which the leader applies to consensus
//! ```
//!
//! One code path for one member and for many: a server without [`Settings`] is a cluster of one that listens for no
//! others, until an owner opens it to them.

mod api_addresses;
mod file_copies;
mod health_monitor;
mod host_addresses;
pub(crate) mod join;
mod leader_fitness;
pub(crate) mod listen_for_others;
mod membership_loop;
pub(crate) mod open_log;
pub(crate) mod postgres;
pub(crate) mod repair;
pub(crate) mod report;
pub(crate) mod rpc_handler;
pub(crate) mod rpc_messages;
mod scrub;
pub(crate) mod upgrades;

use self::report::MemberReport;
use crate::{
    peer::{Contacts, Identity, MEMBER_LIST_TTL, PeerTransport, serve},
    settings::Settings,
};
use axum::Router;
use holdfast_api::Failover;
use holdfast_log::{
    Log as _,
    cluster::{ClusterLog, Member, Transport, TransportError},
};
use holdfast_server_core::Core;
use holdfast_server_storage::{
    audit::{Audit, JournalRequest, JournalResponse},
    backups::Backups,
};
use holdfast_types::{DurationMs, NodeId, limits};
use parking_lot::Mutex;
use rpc_messages::{HttpRequest, HttpResponse, RpcRequest, RpcResponse};
use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{net::TcpListener, sync::watch, time::Instant};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The interval at which the commit index is written to disk.
const COMMIT_INDEX_FLUSH_INTERVAL: DurationMs = DurationMs::from_ms(500);
/// The timeout of a member's health report.
pub const PEER_HEALTH_REPORT_TIMEOUT: DurationMs = DurationMs::from_secs(1);
/// The timeout of a confirmed handover.
pub const LEADER_TRANSFER_TIMEOUT: DurationMs = DurationMs::from_secs(10);

/// This server as a member of its cluster.
#[derive(Clone)]
pub struct Cluster(Arc<MemberState>);

struct MemberState {
    log: ClusterLog,
    /// The cluster id.
    name: String,
    /// The addresses in the settings change when the server is opened to others.
    settings: watch::Sender<Arc<Settings>>,
    start_options: OnceLock<listen_for_others::StartOptions>,
    identity: Identity,
    data_dir: PathBuf,
    transport: PeerTransport,
    contacts: Contacts,
    /// Set when HTTP is ready.
    services: OnceLock<Services>,
    /// Forwarded requests in progress; closed on shutdown.
    forwarded: TaskTracker,
    /// Members that reported a new address: the new one, and the one that consensus had then.
    moved_members: Mutex<BTreeMap<NodeId, (Member, Member)>>,
    /// The URLs that members have announced, including this one.
    api_addresses: Mutex<BTreeMap<NodeId, Vec<String>>>,
    /// The warning about an archived segment that the scrub could not read.
    archive_damage: Mutex<Option<String>>,
    versions: upgrades::Versions,
}

/// What answers requests of other members.
pub struct Services {
    pub core: Core,
    pub router: Router,
    pub audit: Audit,
    /// None if this server makes no backups, whatever is configured.
    pub backups: Option<Backups>,
    pub images: holdfast_server_storage::images::ImageStore,
    pub graphs: holdfast_server_storage::graphs::Graphs,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("name", &self.0.name)
            .field("own", &self.node_id())
            .finish_non_exhaustive()
    }
}

/// The current leader, as this member knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub node: NodeId,
    pub member: Member,
}

/// The services of this member do not run yet.
#[derive(Debug, thiserror::Error)]
#[error("this member is still starting; try again")]
struct StillStarting;

/// Why the audit journal of another member was not read.
#[derive(Debug, thiserror::Error)]
pub enum ReadJournalError {
    /// The member has left the cluster.
    #[error("no longer a member")]
    NotAMember,
    /// The member was not reached, has refused the request, or has sent no fitting response.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The response is not the JSON of a journal.
    #[error("{0}")]
    Json(serde_json::Error),
}

impl Cluster {
    /// The replicated log.
    pub fn log(&self) -> &ClusterLog {
        &self.0.log
    }

    /// The cluster id.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The node id of this member.
    pub fn node_id(&self) -> NodeId {
        self.0.log.node()
    }

    /// The settings of this member.
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.0.settings.borrow())
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.0.data_dir
    }

    /// The certificate of this member.
    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// Connections to other members and their health.
    pub fn transport(&self) -> &PeerTransport {
        &self.0.transport
    }

    /// Connections from other members.
    pub fn contacts(&self) -> &Contacts {
        &self.0.contacts
    }

    /// The leader, if it is another member and was heard lately.
    pub fn leader(&self) -> Option<Leader> {
        let status = self.0.log.status();
        let silence = status.last_contact?;
        if silence >= Duration::from(MEMBER_LIST_TTL) {
            return None;
        }

        let node = status.leader.filter(|leader| *leader != status.own)?;
        let member = status.members.get(&node)?.clone();
        Some(Leader { node, member })
    }

    /// The time up to which all acknowledged writes can be read here: see [`ClusterLog::current`].
    pub fn current(&self, core: &Core) -> Option<Instant> {
        self.0.log.current(core.readable())
    }

    /// The maximum age of what can be read here; none if unknown.
    pub fn age(&self, core: &Core) -> Option<Duration> {
        self.0.log.age(core.readable())
    }

    /// Whether there are other voters.
    pub fn has_other_voters(&self) -> bool {
        self.0.log.status().voters.len() > 1
    }

    /// Why this member can neither write nor forward writes; none if it can.
    pub fn why_not_ready(&self, leads: bool) -> Option<String> {
        if leads || self.leader().is_some() {
            return None;
        }
        Some(self.why_no_leader())
    }

    /// Explains to an operator why there is no leader to write to.
    pub fn why_no_leader(&self) -> String {
        let status = self.0.log.status();
        let last_leader = self.0.log.sequencer();

        // The database's own error is left out. It names hosts and roles, and `/health/ready` shows this text to
        // clients without a token.
        if self.database_error().is_some() {
            return "the database cannot be used; the cluster status has its error".to_owned();
        }

        if let Some(leader) = self.hanging_leader() {
            let advice = match self.settings().failover {
                Failover::Automatic => "another member becomes leader as soon as possible",
                Failover::Operator => {
                    "make another member the leader: holdfast cluster handover NODE --reason TEXT"
                }
            };
            return format!("member {} leads, and its disk does not answer; {advice}", leader.node);
        }

        match (self.settings().failover, status.leader) {
            (_, Some(leader)) if leader == status.own => {
                "this member is the leader, but no majority of the voters responds".to_owned()
            }
            (Failover::Automatic, Some(leader)) => format!("the leader, member {leader}, does not respond"),
            (Failover::Automatic, None) if self.settings().postgres.is_some() => {
                "no member leads yet".to_owned()
            }
            (Failover::Automatic, None) => {
                "no member leads: a majority of the voters is needed to elect one".to_owned()
            }
            (Failover::Operator, _) => {
                let last_leader = last_leader.map_or("unknown".to_owned(), |node| node.to_string());
                format!(
                    "no leader responds; the last one was {last_leader}, and an operator must appoint another: holdfast cluster promote NODE --reason TEXT"
                )
            }
        }
    }

    /// Records the new address of a member.
    fn record_address(&self, node: NodeId, member: Member) {
        // Only members can move, so the map is bounded.
        let Some(recorded) = self.0.log.status().members.remove(&node) else { return };
        if node != self.node_id() && recorded != member {
            self.0.moved_members.lock().insert(node, (member, recorded));
        }
    }

    /// The new addresses of members, including this one, until consensus has them. They are contacted there from now
    /// on.
    fn new_addresses(&self) -> BTreeMap<NodeId, Member> {
        let recorded = self.0.log.status().members;
        let mut changed: BTreeMap<NodeId, Member> = {
            let mut moves = self.0.moved_members.lock();
            // A move is forgotten once consensus no longer has the address from before it.
            moves.retain(|node, (_, before)| recorded.get(node) == Some(before));
            moves.iter().map(|(node, (after, _))| (*node, after.clone())).collect()
        };

        // Consensus uses these addresses too.
        let mut peer_addresses = BTreeMap::new();
        for (node, member) in &recorded {
            let current = changed.get(node).unwrap_or(member);
            peer_addresses.insert(*node, current.peer.clone());
        }
        self.0.transport.set_addresses(peer_addresses);

        let own = self.settings().member();
        if !own.peer.is_empty() && recorded.get(&self.node_id()).is_some_and(|member| *member != own) {
            changed.insert(self.node_id(), own);
        }
        changed
    }

    /// From now on requests of other members are answered.
    pub fn start_services(&self, services: Services) {
        let metrics = services.core.metrics().clone();
        self.0.log.on_sync(Box::new(move |took| metrics.sync.observe(took)));
        let _once = self.0.services.set(services);
    }

    fn services(&self) -> Result<&Services, StillStarting> {
        self.0.services.get().ok_or(StillStarting)
    }

    /// Refuses new forwarded requests and waits, with a timeout, for those in progress.
    pub async fn stop_services(&self) {
        self.0.forwarded.close();
        let drained = tokio::time::timeout(limits::SERVER_DRAIN.into(), self.0.forwarded.wait()).await;
        if drained.is_err() {
            tracing::warn!("requests of other members were still in progress after {}", limits::SERVER_DRAIN);
        }
    }

    /// Reads the audit journal of another member.
    ///
    /// # Errors
    /// The member did not answer.
    pub async fn read_journal(
        &self,
        to: NodeId,
        request: &JournalRequest,
        timeout: Duration,
    ) -> Result<JournalResponse, ReadJournalError> {
        let member = self.0.log.status().members.get(&to).cloned().ok_or(ReadJournalError::NotAMember)?;
        match self.call(to, &member, &RpcRequest::Journal(request.clone()), timeout).await? {
            RpcResponse::Journal(reply) => serde_json::from_slice(&reply).map_err(ReadJournalError::Json),
            other => Err(other.unexpected().into()),
        }
    }

    /// The backup worker.
    pub fn backups(&self) -> Option<&Backups> {
        self.0.services.get()?.backups.as_ref()
    }

    /// Accepts connections of other members until shutdown.
    pub async fn serve(&self, listener: TcpListener, shutdown: CancellationToken) {
        let Ok(tls) = self.0.identity.tls() else {
            // The certificate was usable when the member was opened.
            tracing::error!(
                "the certificate of this member is unusable; connections of other members are refused"
            );
            return shutdown.cancelled().await;
        };
        let tls = tls.in_mode(self.settings().mode());
        serve(listener, tls, Arc::new(self.clone()), self.0.contacts.clone(), shutdown).await;
    }

    /// Periodically stores the committed index, which offline backups read, until shutdown.
    pub async fn persist_commit_index(self, shutdown: CancellationToken) {
        let mut persisted = self.0.log.head().index;
        while shutdown
            .run_until_cancelled(holdfast_os::next_tick(COMMIT_INDEX_FLUSH_INTERVAL.into()))
            .await
            .is_some()
        {
            let index = self.0.log.head().index;
            if index == persisted {
                continue;
            }
            persisted = index;
            let log = self.0.log.clone();
            match tokio::task::spawn_blocking(move || log.note_committed()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::debug!(%error, "the committed index was not stored"),
                Err(error) => tracing::error!(%error, "storing the committed index failed"),
            }
        }
    }

    /// Forwards an HTTP request to another member.
    ///
    /// # Errors
    /// *Unreachable*: certainly not executed. *Refused*: not accepted. *Lost*: unknown.
    pub async fn forward(
        &self,
        to: NodeId,
        member: &Member,
        rpc: HttpRequest,
        timeout: Duration,
    ) -> Result<HttpResponse, TransportError> {
        match self.call(to, member, &RpcRequest::Http(rpc), timeout).await? {
            RpcResponse::Http(reply) => Ok(reply),
            other => Err(other.unexpected()),
        }
    }

    /// The reports of all members, including this one.
    pub async fn reports(&self) -> BTreeMap<NodeId, Result<MemberReport, TransportError>> {
        let status = self.0.log.status();
        let own = status.own;
        let requests = status.members.iter().map(|(node, member)| async move {
            let report =
                if *node == own { Ok(self.report()) } else { self.request_report(*node, member).await };
            (*node, report)
        });
        futures_util::future::join_all(requests).await.into_iter().collect()
    }

    async fn request_report(&self, node: NodeId, member: &Member) -> Result<MemberReport, TransportError> {
        let request = self.call(node, member, &RpcRequest::Report, PEER_HEALTH_REPORT_TIMEOUT.into());
        let (response, greeting) = tokio::join!(request, self.0.log.greet(node));
        let mut report = match response? {
            RpcResponse::Report(report) => *report,
            other => return Err(TransportError::Refused(format!("unexpected response: {}", other.kind()))),
        };

        // A member that consensus refuses takes no part, even if it is otherwise healthy.
        if let Err(TransportError::Refused(why)) = greeting {
            report.trouble = Some(format!("not participating: {why}"));
        }
        Ok(report)
    }

    async fn call(
        &self,
        to: NodeId,
        member: &Member,
        request: &RpcRequest,
        timeout: Duration,
    ) -> Result<RpcResponse, TransportError> {
        let answer = self.0.transport.call(to, member, request.write(), timeout).await?;
        RpcResponse::read(&answer).map_err(|error| TransportError::Lost(error.to_string()))
    }
}
