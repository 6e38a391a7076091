//! Removes a member. The only voter can be removed if a standby is ready to take its place.

use super::{
    ACTION_TIMEOUT, Executor, MASTER_KEY_POLL_TIMEOUT, RecordedIn, cluster, forward_to_executor,
    is_participating, left_behind, name_of, target_member, wait_for_key,
};
use axum::{extract, response::Response};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use holdfast_api::{ActDone, ClusterActRequest, Code};
use holdfast_domain::{ClusterCommand, Command, State};
use holdfast_log::cluster::TransportError;
use holdfast_server_cluster::{Cluster, MemberReport};
use holdfast_server_http::{
    ActionPreview, Caller, Finished, Http, RawRequest, Reason, Result, Versioned,
    guarded_action::{self, already_done},
    proof, refused, write,
};
use holdfast_types::NodeId;
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// What each member has reported, or why it has not.
type Reports = BTreeMap<NodeId, std::result::Result<MemberReport, TransportError>>;

/// `POST /v1/cluster/remove`: removes a server from the cluster for good. The leader executes it.
pub(crate) async fn remove(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    let body: ClusterActRequest = request.json()?;
    let cluster = cluster(&http)?;
    if let Some(answer) =
        forward_to_executor(&http, cluster, &request, Executor::Leader, RecordedIn::Log).await?
    {
        return Ok(answer);
    }

    let (submission, earlier_result) = write::begin(&http, &caller, &request)?;
    if let Some(executed) = earlier_result {
        return Ok(already_done(&executed));
    }

    let node = target_member(cluster, &body)?;
    let name = name_of(cluster, node);
    let preview = removal_preview(&http, cluster, node).await;

    let act = format!("cluster remove {name}");
    let task_http = http.clone();
    let task_cluster = cluster.clone();
    guarded_action::run(&http, &caller, request, act, preview, move |confirmed| async move {
        let command = Command::Cluster(ClusterCommand::RemoveMember { node, confirmed });
        let event = match submission.submit(&task_http, command).await {
            Ok(executed) => executed.event,
            Err(refused) => return Finished::refused(refused),
        };

        let summary = if wait_until_removed(&task_cluster, node).await {
            format!("{name} is no longer a member; its messages are refused")
        } else {
            format!(
                "{name} is removed by event {event}; the membership changes as soon as a majority answers. Do not \
                 switch it off while `holdfast cluster status` lists it"
            )
        };
        let done = ActDone { event: Some(event), ..ActDone::executed(summary) };
        Finished::in_log(Versioned::new(event, done))
    })
    .await
}

/// Waits up to [`ACTION_TIMEOUT`] until the consensus has removed it.
async fn wait_until_removed(cluster: &Cluster, node: NodeId) -> bool {
    let deadline = tokio::time::Instant::now() + ACTION_TIMEOUT;
    while cluster.log().status().members.contains_key(&node) {
        if node == cluster.node_id() && is_refused_by_successor(cluster).await {
            return true;
        }
        if tokio::time::Instant::now() > deadline {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    true
}

/// Whether the new leader refuses this server. A server does not receive the entry that drops it, so this is its only
/// evidence.
async fn is_refused_by_successor(cluster: &Cluster) -> bool {
    let Some(leader) = cluster.log().sequencer() else { return false };
    // Asking for the reports makes this server connect.
    cluster.reports().await;
    cluster.transport().health().get(&leader).is_some_and(|health| health.refuses)
}

/// The voters without this one, and without those that the log has removed already.
pub fn remaining_voters(node: NodeId, voters: &BTreeSet<NodeId>, state: &State) -> Vec<NodeId> {
    let mut remaining = Vec::new();
    for voter in voters {
        let is_removed = state.members.get(voter).is_some_and(|member| !member.is_present());
        if *voter != node && !is_removed {
            remaining.push(*voter);
        }
    }
    remaining
}

/// How many of these voters a write needs. With the log on PostgreSQL, one is enough.
fn write_quorum(cluster: &Cluster, voters: usize) -> usize {
    if cluster.settings().postgres.is_some() { 1 } else { voters / 2 + 1 }
}

/// The standby that takes the place of the only voter, which has this name.
fn standby_successor(name: &str, reports: &Reports, state: &State) -> Result<NodeId> {
    for (node, report) in reports {
        let is_present = state.members.get(node).is_some_and(|member| member.is_present() && member.votes);
        if is_present && report.as_ref().is_ok_and(|report| report.is_standby) {
            return Ok(*node);
        }
    }

    let detail = format!("{name} is the only voter, and no standby is ready to take its place");
    let hint = if reports.len() > 1 {
        "holdfast cluster status shows what the other servers are doing"
    } else {
        "add the server that replaces it first: holdfast nodes join-token --roles server,agent,edge"
    };
    Err(refused(Code::Conflict, detail).with_hint(hint))
}

/// Fails unless one of the `remaining` servers has all that this leader has: the log, and the master key.
async fn check_successors(http: &Http, cluster: &Cluster, remaining: &[NodeId]) -> Result<()> {
    // A key that this server lacks cannot be lost with it.
    if http.core.key_error().await.is_some() {
        return Ok(());
    }

    let head = http.core.head().event;
    let members = cluster.log().status().members;
    let mut waits = FuturesUnordered::new();
    for (node, member) in members.iter().filter(|(node, _)| remaining.contains(node)) {
        waits.push(wait_for_key(cluster, *node, member, head));
    }
    if tokio::time::timeout(MASTER_KEY_POLL_TIMEOUT.into(), waits.next()).await.is_ok() {
        return Ok(());
    }

    let name = name_of(cluster, cluster.node_id());
    let reports = cluster.reports().await;
    let has_log = |node| matches!(reports.get(node), Some(Ok(report)) if report.applied >= head);
    if remaining.iter().any(has_log) {
        let detail =
            format!("denied by acked_is_durable: only {name} has the master key that decrypts the secrets");
        return Err(refused(Code::Denied, detail)
            .with_hint("give the other servers the same master.key, or the same --master-key-command"));
    }
    let detail = format!("denied by acked_is_durable: the other servers are still copying the log of {name}");
    Err(refused(Code::Denied, detail).with_hint("holdfast cluster status shows how far behind they are"))
}

/// Builds the preview for removing a server. Fails if the remaining servers could not accept writes, or if that server
/// has the only copy of an image or of the master key.
async fn removal_preview(http: &Http, cluster: &Cluster, node: NodeId) -> Result<ActionPreview> {
    let status = cluster.log().status();
    let name = name_of(cluster, node);
    let reports = cluster.reports().await;

    let mut will = vec![format!("{name} loses its vote and leaves the cluster. Its messages are refused.")];
    let mut remaining = remaining_voters(node, &status.voters, &http.core.state());
    if remaining.is_empty() {
        let successor = standby_successor(&name, &reports, &http.core.state())?;
        will.push(format!("The standby {} gets a vote and takes over first.", name_of(cluster, successor)));
        remaining.push(successor);
    } else if node == status.own {
        will.push("It is the leader, so another server takes over first.".to_owned());
    }

    let answering = remaining.iter().filter(|voter| is_participating(reports.get(voter))).count();
    let voters_after = remaining.len();
    let needed = write_quorum(cluster, voters_after);
    if status.voters.contains(&node) && answering < needed {
        let detail = format!(
            "denied by acked_is_durable: removing {name} leaves {voters_after} voters; writes require {needed} of them, \
             and {answering} are reachable"
        );
        return Err(refused(Code::Denied, detail)
            .with_hint("start the members that do not answer, or remove one of those first"));
    }

    if node == status.own {
        check_successors(http, cluster, &remaining).await?;
    }
    let images = http.pushed_images()?;
    if let Err(image) = images.check_removal(&http.core.state(), node, &remaining).await {
        return Err(refused(Code::Denied, format!("denied by acked_is_durable: only {name} has {image}"))
            .with_hint("wait until the others have copied it; their logs say why they cannot"));
    }

    if cluster.settings().postgres.is_some() {
        will.push("It still knows the password of the database, so change that password.".to_owned());
    }

    // Count how many voters may fail without stopping writes, before and after the removal.
    let voters_now = status.voters.len();
    let spare_now = voters_now - write_quorum(cluster, voters_now);
    let spare_after = voters_after - needed;

    // The confirmation is bound to the voters and to the server that is removed.
    let mut voter_ids: Vec<String> = remaining.iter().map(ToString::to_string).collect();
    voter_ids.push(node.to_string());

    Ok(ActionPreview {
        will,
        remarks: left_behind::remarks(http, cluster, node, &remaining).await,
        touches: vec![format!(
            "Now {spare_now} of {voters_now} servers may fail. Afterwards {spare_after} of {voters_after} may fail."
        )],
        irreversible: vec![format!(
            "The id {node} is never used again. The machine can rejoin with a new id."
        )],
        invariants: vec![proof(
            "acked_is_durable",
            format!("{answering} of the {voters_after} remaining voters are reachable, {needed} are needed"),
        )],
        facts: json!({
            "voters now": voters_now,
            "voters afterwards": voters_after,
            "epoch": http.core.head().epoch.get(),
        }),
        state: json!({ "who votes": voter_ids, "epoch": http.core.head().epoch.get() }),
        reason: Reason::Required,
        ..ActionPreview::default()
    })
}
