//! The cluster: its status, join tokens, and guarded actions on its servers.
//!
//! An action is explained and confirmed on the server that carries it out, which has the token in memory: the future
//! leader, the current leader, or the server to be fenced. Other servers forward the request, once.

pub mod adopt;
mod leadership;
pub(crate) mod promote;
pub mod remove;
mod restore_tail;

pub(crate) use adopt::adopt;
pub(crate) use leadership::{fence, handover};
pub(crate) use promote::promote;
pub(crate) use remove::remove;
pub(crate) use restore_tail::restore_tail;

use crate::{backups, nodes::foreign_nodes};
use axum::{Json, extract::State, response::Response};
use bytes::Bytes;
use holdfast_api::{
    ClusterActRequest, ClusterStatus, Code, Fingerprint, KeyRotated, MemberJoinRequest, MemberJoinSecret,
    MemberRow, Outcome, PeerRefused, Problem, Ready, SnapshotDone, routes as at,
};
use holdfast_domain::{ClusterCommand, Command, NewToken};
use holdfast_log::cluster::{Member, TransportError};
use holdfast_server_cluster::{
    Cluster, HttpRequest, Invitation, MemberReport, PEER_HEALTH_REPORT_TIMEOUT, clock_warnings,
};
use holdfast_server_core::Secret;
use holdfast_server_http::{
    ApiError, Caller, Http, RawRequest, Read, Result, Versioned, layers::forwarding, missing, refused,
    token_lifetime, write,
};
use holdfast_types::{ByteSize, DurationMs, EventId, NodeId, Timestamp};
use std::time::Duration;

/// How long members are polled for the new master key.
const MASTER_KEY_POLL_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// The interval in which another server is asked for its key.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn cluster(http: &Http) -> Result<&Cluster> {
    http.cluster.as_ref().ok_or_else(|| refused(Code::Unavailable, "this server's log has no members"))
}

/// The member with this name or id.
fn member(cluster: &Cluster, named: &str) -> Result<NodeId> {
    let members = cluster.log().status().members;
    let by_name = || members.iter().find(|(_, member)| member.name == named).map(|(node, _)| *node);
    let by_id = named.parse::<NodeId>().ok().filter(|node| members.contains_key(node));
    by_id.or_else(by_name).ok_or_else(|| {
        missing(format_args!("member {named}")).with_hint("holdfast cluster status lists the members")
    })
}

/// The member that an action is about; by default this server.
fn named(cluster: &Cluster, body: &ClusterActRequest) -> Result<NodeId> {
    body.node.as_deref().map_or(Ok(cluster.node_id()), |named| member(cluster, named))
}

/// The other members that do not report the current master key.
pub(crate) async fn without_key(http: &Http) -> Vec<String> {
    let Some(cluster) = &http.cluster else { return Vec::new() };
    let status = cluster.log().status();
    let sealed = http.core.head().event;
    let others = status.members.iter().filter(|(node, _)| **node != status.own);
    let requests = others.map(|(node, member)| async move {
        let wait_for_key = tokio::time::timeout(
            MASTER_KEY_POLL_TIMEOUT.into(),
            wait_for_key(cluster, *node, member, sealed),
        );
        wait_for_key.await.is_err().then(|| name_of(cluster, *node))
    });
    futures_util::future::join_all(requests).await.into_iter().flatten().collect()
}

/// Waits until a member has this event and can decrypt secrets. It reloads its key from time to time.
async fn wait_for_key(cluster: &Cluster, node: NodeId, member: &Member, sealed: EventId) {
    loop {
        let request = HttpRequest {
            method: "GET".to_owned(),
            uri: at::HEALTH_READY.path().to_owned(),
            headers: Vec::new(),
            body: Bytes::new(),
            by: cluster.node_id(),
        };
        let response = cluster.forward(node, member, request, PEER_HEALTH_REPORT_TIMEOUT.into()).await.ok();
        let ready = response.and_then(|response| serde_json::from_slice::<Ready>(&response.body).ok());
        if ready.is_some_and(|ready| ready.applied >= sealed && !ready.is_sealed) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Who carries out a guarded action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Executor {
    Member(NodeId),
    Leader,
}

/// The answer of another server that carries out the action; none if this one does. `in_log`: whether the log keeps a
/// verdict under the request id.
async fn forward_to_executor(
    http: &Http,
    cluster: &Cluster,
    request: &RawRequest,
    by: Executor,
    in_log: bool,
) -> Result<Option<Response>> {
    let node = match by {
        Executor::Member(node) => node,
        Executor::Leader if http.core.leads() => cluster.node_id(),
        Executor::Leader => {
            let leader = cluster.leader().ok_or_else(|| {
                let problem = Problem::new(Code::Unavailable, cluster.why_no_leader());
                problem.with_hint("holdfast cluster status shows which members are reachable")
            })?;
            leader.node
        }
    };
    if node == cluster.node_id() {
        return Ok(None);
    }
    forwarding::to_member(cluster, node, request, in_log).await.map(Some)
}

/// The name of a member for users.
fn name_of(cluster: &Cluster, node: NodeId) -> String {
    let members = cluster.log().status().members;
    let name = members.get(&node).map(|member| member.name.clone()).filter(|name| !name.is_empty());
    name.map_or(node.to_string(), |name| format!("{name} ({node})"))
}

/// `GET /v1/cluster`
pub(crate) async fn status(read: Read, (): ()) -> Result<ClusterStatus> {
    status_of(&read.http).await
}

/// The cluster as this server sees it, after it has asked the others.
pub(crate) async fn status_of(http: &Http) -> Result<ClusterStatus> {
    let cluster = cluster(http)?;
    let status = cluster.log().status();
    let mut reports = cluster.reports().await;
    let newest = reports.values().flatten().map(|report| report.event).max().unwrap_or_default();
    let contacts = cluster.contacts().all();
    let health = cluster.transport().health();
    let now = http.core.steady();
    let clocks = http.core.clocks().all;
    let heard = |node: &NodeId| {
        let last_contact = contacts.get(node).map(|contact| contact.last_heard);
        last_contact.max(health.get(node).and_then(|health| health.last_heard))
    };
    let answers = |node: &&NodeId| matches!(reports.get(*node),Some(Ok(report))if report.takes_part());
    let answering = status.voters.iter().filter(answers).count();
    let backup = backups::status(&http.core, reports.values().flatten());
    let members = status.members.iter().map(|(node, member)| {
        let local_time = clock_warnings::of(&clocks, *node);
        let row = row(*node, member, reports.remove(node), newest.get(), local_time);
        let troubles = [row.trouble, clock_warnings::trouble(&clocks, *node)].into_iter().flatten();
        MemberRow {
            votes: status.stable_voters.contains(node),
            clock_ahead_ms: clocks.members.get(node).copied(),
            heard_ms: if *node == status.own { Some(0) } else { heard(node).map(|at| now.since(at).as_ms()) },
            trouble: troubles.reduce(|one, other| format!("{one}; {other}")),
            ..row
        }
    });
    let mut members: Vec<MemberRow> = members.collect();
    members.sort_by(|one, other| (&one.name, one.node).cmp(&(&other.name, other.node)));
    let head = http.core.head();
    let refused = cluster.contacts().refused();
    let database = cluster.database();
    Ok(ClusterStatus {
        cluster: cluster.name().to_owned(),
        fingerprint: cluster.identity().fingerprint().ok().map(|print| Fingerprint(print).to_string()),
        own: status.own,
        failover: cluster.settings().failover,
        leader: members.iter().find(|row| row.leads).map(|row| row.node),
        epoch: head.epoch,
        term: status.term,
        quorum: database.as_ref().map_or(answering > status.voters.len() / 2, |it| it.error.is_none()),
        head: head.event,
        members,
        refused: refused.map(|last| PeerRefused { from: last.from.to_string(), why: last.why, at: last.at }),
        backup,
        apart: foreign_nodes::first(&http.core),
        database,
    })
}

/// The name of a member without a name.
const UNNAMED: &str = "unnamed";

/// What a member reports. `now` is the time by its own clock.
fn row(
    node: NodeId,
    member: &Member,
    report: Option<std::result::Result<MemberReport, TransportError>>,
    newest: u64,
    now: Timestamp,
) -> MemberRow {
    let (report, unreachable) = match report.transpose() {
        Ok(report) => (report, None),
        Err(TransportError::Unreachable(why)) => (None, Some(format!("cannot be reached: {why}"))),
        Err(TransportError::Lost(why)) => (None, Some(format!("does not answer: {why}"))),
        Err(TransportError::Refused(why)) => (None, Some(format!("refuses: {why}"))),
    };
    let known = report.as_ref();
    let standby = known.is_some_and(|report| report.is_standby);
    MemberRow {
        node,
        name: member.name.parse().unwrap_or_else(|_| UNNAMED.parse().expect("a valid name")),
        peer: member.peer.clone(),
        api: member.api.clone(),
        votes: false,
        leads: known.is_some_and(|report| report.sequences),
        epoch: known.map(|report| report.epoch),
        applied_event: known.map(|report| report.applied),
        index: known.map(|report| report.index),
        lag_events: known.map(|report| newest.saturating_sub(report.event.get())),
        heard_ms: None,
        disk_free: known.and_then(|report| report.disk_free).map(ByteSize::from_bytes),
        snapshot_event: known.and_then(|report| report.snapshot).map(|(event, _)| event),
        snapshot_age_ms: known.and_then(|report| report.snapshot).map(|(_, at)| now.since(at).as_ms()),
        clock_ahead_ms: None,
        fenced: known.is_some_and(|report| report.fenced),
        short_of_space: known.is_some_and(|report| report.short_of_space),
        aside: known.map(|report| report.aside.clone()).unwrap_or_default(),
        trouble: report.and_then(|report| report.trouble).or(unreachable),
        standby,
    }
}

/// `POST /v1/cluster/join-tokens`
pub(crate) async fn join_token(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Versioned<MemberJoinSecret>> {
    let cluster = cluster(&http)?;
    if cluster.settings().listen.is_none() {
        let detail = "this member has no peer address, so no server can join through it";
        let hint = "holdfast nodes join-token --roles server (gives it one, without a restart)";
        return Err(refused(Code::Conflict, detail).with_hint(hint));
    }
    let body: MemberJoinRequest = request.json()?;
    let (submission, before) = write::open(&http, &caller, &request)?;
    if before.is_some() {
        return Err(refused(
            Code::Conflict,
            "this request already created a secret, which was returned only in the first response",
        ));
    }
    let secret = Secret::make(http.core.random());
    let expires = http.core.now().plus(token_lifetime::lifetime(body.expires_in)?);
    let name = "member-join".parse().expect("a valid name");
    let token = NewToken { name, hash: secret.hash(), expires: Some(expires) };
    let executed = submission.submit(&http, Command::Cluster(ClusterCommand::CreateJoin { token })).await?;
    let authority = cluster.identity().fingerprint().map_err(|error| internal(&error))?;
    let secret = Invitation { secret, authority }.to_string();
    Ok(Versioned::new(executed.event, MemberJoinSecret { outcome: Outcome::Executed, secret, expires }))
}

/// The fingerprint by which other machines know this server; none if they cannot reach it.
pub(crate) fn pin(http: &Http) -> Option<Fingerprint> {
    http.pin.or_else(|| http.cluster.as_ref()?.opened_pin())
}

pub(crate) fn internal(error: &dyn std::fmt::Display) -> ApiError {
    refused(Code::Internal, error.to_string())
}

/// `POST /v1/cluster/snapshot`
pub(crate) async fn snapshot(State(http): State<Http>) -> Result<Versioned<SnapshotDone>> {
    let core = http.core.clone();
    let saved = tokio::task::spawn_blocking(move || core.save_snapshot()).await;
    let event = saved.map_err(|error| internal(&error))?.map_err(|why| {
        let problem = Problem::new(Code::Unavailable, format!("cannot create the snapshot: {why}"));
        problem.with_hint("the log is not affected; the previous snapshot is kept")
    })?;
    Ok(Versioned::new(event, SnapshotDone { outcome: Outcome::Executed, event }))
}

/// How long an action waits for its effect.
const ACTION_TIMEOUT: Duration = Duration::from_secs(10);

/// `POST /v1/master-key/rotate`
pub(crate) async fn rotate_key(State(http): State<Http>) -> Result<Json<KeyRotated>> {
    let done = http.core.rewrap_keys().await.map_err(Problem::from)?;
    let keys = done.keys as u64;
    let anew = done.rewrapped as u64;
    let lacking = without_key(&http).await;
    Ok(Json(KeyRotated { master_key: done.by.to_string(), keys, anew, lacking }))
}
