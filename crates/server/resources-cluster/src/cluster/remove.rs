//! Removes a member.

use super::{
    ACTION_TIMEOUT, Executor, RecordedIn, cluster, forward_to_executor, is_participating, name_of,
    target_member,
};
use axum::{extract, response::Response};
use holdfast_api::{ActDone, ClusterActRequest, Code};
use holdfast_domain::{ClusterCommand, Command, State};
use holdfast_server_cluster::Cluster;
use holdfast_server_http::{
    ActionPreview, Caller, Finished, Http, RawRequest, Reason, Result, Versioned,
    guarded_action::{self, already_done},
    proof, refused, write,
};
use holdfast_types::NodeId;
use serde_json::json;
use std::{collections::BTreeSet, time::Duration};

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
                "{name} is removed by event {event}; the membership changes as soon as a majority answers"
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
        if tokio::time::Instant::now() > deadline {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    true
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

/// Builds the preview for removing a server. Fails if the remaining servers could not accept writes, or if this server
/// has the only copy of an image.
async fn removal_preview(http: &Http, cluster: &Cluster, node: NodeId) -> Result<ActionPreview> {
    let status = cluster.log().status();
    let name = name_of(cluster, node);
    let remaining = remaining_voters(node, &status.voters, &http.core.state());
    if remaining.is_empty() {
        let detail = format!("{name} is the only voter and cannot be removed");
        return Err(refused(Code::Conflict, detail));
    }

    let reports = cluster.reports().await;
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

    let images = http.pushed_images()?;
    if let Err(image) = images.check_removal(&http.core.state(), node, &remaining).await {
        return Err(refused(Code::Denied, format!("denied by acked_is_durable: only {name} has {image}"))
            .with_hint("wait until the others have copied it; their logs say why they cannot"));
    }

    let mut will = vec![format!("{name} loses its vote and leaves the cluster. Its messages are refused.")];
    if node == status.own {
        will.push("It is the leader, so another server takes over first.".to_owned());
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
