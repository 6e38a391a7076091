//! The cluster: its status, join tokens, and guarded actions on its servers.
//!
//! An action is explained and confirmed on the server that carries it out, which has the token in memory: the future
//! leader, the current leader, or the server to be fenced. Other servers forward the request, once.

pub mod adopt;
mod leadership;
mod left_behind;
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
    if let Ok(node) = named.parse::<NodeId>()
        && members.contains_key(&node)
    {
        return Ok(node);
    }
    if let Some((node, _)) = members.iter().find(|(_, member)| member.name == named) {
        return Ok(*node);
    }
    Err(missing(format_args!("member {named}")).with_hint("holdfast cluster status lists the members"))
}

/// The member that an action is about; by default this server.
fn target_member(cluster: &Cluster, body: &ClusterActRequest) -> Result<NodeId> {
    match &body.node {
        Some(name) => member(cluster, name),
        None => Ok(cluster.node_id()),
    }
}

/// The other members that do not report the current master key.
pub(crate) async fn without_key(http: &Http) -> Vec<String> {
    let Some(cluster) = &http.cluster else { return Vec::new() };
    let status = cluster.log().status();
    let sealed = http.core.head().event;
    let others = status.members.iter().filter(|(node, _)| **node != status.own);
    let requests = others.map(|(node, member)| async move {
        let waiting = wait_for_key(cluster, *node, member, sealed);
        match tokio::time::timeout(MASTER_KEY_POLL_TIMEOUT.into(), waiting).await {
            Ok(()) => None,
            Err(_) => Some(name_of(cluster, *node)),
        }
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

/// Where the outcome of a guarded action is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecordedIn {
    /// The log keeps it under the request id, so a lost answer can be looked up.
    Log,
    /// Only the audit journal of the executing server has it.
    Journal,
}

/// Forwards a guarded action to the server that executes it, and returns that server's answer. Returns `None` if this
/// server is the executor.
async fn forward_to_executor(
    http: &Http,
    cluster: &Cluster,
    request: &RawRequest,
    executor: Executor,
    recorded_in: RecordedIn,
) -> Result<Option<Response>> {
    let node = match executor {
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
    let is_in_log = recorded_in == RecordedIn::Log;
    forwarding::to_member(cluster, node, request, is_in_log).await.map(Some)
}

/// The name of a member for users.
fn name_of(cluster: &Cluster, node: NodeId) -> String {
    let members = cluster.log().status().members;
    match members.get(&node) {
        Some(member) if !member.name.is_empty() => format!("{} ({node})", member.name),
        _ => node.to_string(),
    }
}

/// `GET /v1/cluster`
pub(crate) async fn status(read: Read, (): ()) -> Result<ClusterStatus> {
    status_of(&read.http).await
}

/// Asks all members for their reports, and combines them with this server's own view of the cluster.
pub(crate) async fn status_of(http: &Http) -> Result<ClusterStatus> {
    let cluster = cluster(http)?;
    let status = cluster.log().status();
    let mut reports = cluster.reports().await;
    let newest_event = reports.values().flatten().map(|report| report.event).max().unwrap_or_default();
    let contacts = cluster.contacts().all();
    let health = cluster.transport().health();
    let now = http.core.steady();
    let clocks = http.core.clocks().all;

    let answering_voters = status.voters.iter().filter(|node| is_participating(reports.get(node))).count();
    let backup = backups::status(&http.core, reports.values().flatten());

    let mut members = Vec::new();
    for (node, member) in &status.members {
        let member_time = clock_warnings::of(&clocks, *node);
        let mut row = member_row(*node, member, reports.remove(node), newest_event.get(), member_time);

        // While the membership changes, only a member that votes both before and after is shown as a voter.
        row.votes = status.stable_voters.contains(node);
        row.clock_ahead_ms = clocks.members.get(node).copied();

        // `heard_ms` is the time since the last contact with the member.
        if *node == status.own {
            row.heard_ms = Some(0);
        } else {
            // Both a call from the member and its answer to one of our calls count as contact.
            let last_contact = contacts.get(node).map(|contact| contact.last_heard);
            let last_answer = health.get(node).and_then(|health| health.last_heard);
            let last_heard = Option::max(last_contact, last_answer);
            row.heard_ms = last_heard.map(|time| now.since(time).as_ms());
        }

        if let Some(clock_trouble) = clock_warnings::trouble(&clocks, *node) {
            row.trouble = match row.trouble {
                Some(trouble) => Some(format!("{trouble}; {clock_trouble}")),
                None => Some(clock_trouble),
            };
        }
        members.push(row);
    }
    members.sort_by(|left, right| (&left.name, left.node).cmp(&(&right.name, right.node)));

    let head = http.core.head();
    let refused = cluster.contacts().refused();
    let database = cluster.database();

    // If the log is in a database, writes need only that database. Otherwise they need a majority of the voters.
    let has_quorum = match &database {
        Some(database) => database.error.is_none(),
        None => answering_voters > status.voters.len() / 2,
    };

    Ok(ClusterStatus {
        cluster: cluster.name().to_owned(),
        fingerprint: cluster.identity().fingerprint().ok().map(|print| Fingerprint(print).to_string()),
        own: status.own,
        failover: cluster.settings().failover,
        leader: members.iter().find(|row| row.leads).map(|row| row.node),
        epoch: head.epoch,
        term: status.term,
        quorum: has_quorum,
        head: head.event,
        members,
        refused: refused.map(|last| PeerRefused { from: last.from.to_string(), why: last.why, at: last.at }),
        backup,
        apart: foreign_nodes::status_rows(&http.core),
        database,
    })
}

/// Whether a member has answered with a report that says it takes part.
fn is_participating(report: Option<&std::result::Result<MemberReport, TransportError>>) -> bool {
    matches!(report, Some(Ok(report)) if report.takes_part())
}

/// The name of a member without a name.
const UNNAMED: &str = "unnamed";

/// Builds the status row of a cluster member from its report. If the member did not answer, the row shows the error.
///
/// `now` must be the time on the member's own clock, because it is compared with times in the report.
fn member_row(
    node: NodeId,
    member: &Member,
    report: Option<std::result::Result<MemberReport, TransportError>>,
    newest_event: u64,
    now: Timestamp,
) -> MemberRow {
    let mut row = MemberRow {
        node,
        name: member.name.parse().unwrap_or_else(|_| UNNAMED.parse().expect("a valid name")),
        peer: member.peer.clone(),
        api: member.api.clone(),
        votes: false,
        leads: false,
        epoch: None,
        applied_event: None,
        index: None,
        lag_events: None,
        heard_ms: None,
        disk_free: None,
        snapshot_event: None,
        snapshot_age_ms: None,
        clock_ahead_ms: None,
        fenced: false,
        short_of_space: false,
        aside: Default::default(),
        trouble: None,
        standby: false,
    };

    let report = match report {
        Some(Ok(report)) => report,
        Some(Err(error)) => return MemberRow { trouble: Some(describe_transport_error(&error)), ..row },
        None => return row,
    };

    if let Some((event, made_at)) = report.snapshot {
        row.snapshot_event = Some(event);
        row.snapshot_age_ms = Some(now.since(made_at).as_ms());
    }
    MemberRow {
        // The member that sequences the log is the leader.
        leads: report.sequences,
        epoch: Some(report.epoch),
        applied_event: Some(report.applied),
        index: Some(report.index),
        lag_events: Some(newest_event.saturating_sub(report.event.get())),
        disk_free: report.disk_free.map(ByteSize::from_bytes),
        fenced: report.fenced,
        short_of_space: report.short_of_space,
        aside: report.aside,
        trouble: report.trouble,
        standby: report.is_standby,
        ..row
    }
}

fn describe_transport_error(error: &TransportError) -> String {
    match error {
        TransportError::Unreachable(why) => format!("cannot be reached: {why}"),
        TransportError::Lost(why) => format!("does not answer: {why}"),
        TransportError::Refused(why) => format!("refuses: {why}"),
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
    let (submission, earlier_result) = write::begin(&http, &caller, &request)?;
    if earlier_result.is_some() {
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
