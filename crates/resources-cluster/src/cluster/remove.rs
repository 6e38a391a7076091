//! Removes a member.

use super::{ACTION_TIMEOUT, Executor, cluster, forward_to_executor, name_of, named};
use axum::{extract::State, response::Response};
use holdfast_api::{ActDone, ClusterActRequest, Code};
use holdfast_domain::{ClusterCommand, Command, State as Decided};
use holdfast_server_cluster::Cluster;
use holdfast_server_http::{
    ActionPreview, Caller, Finished, Http, RawRequest, Reason, Result, Versioned,
    guarded_action::{self, already_done},
    proof, refused, write,
};
use holdfast_types::NodeId;
use serde_json::json;
use std::{collections::BTreeSet, time::Duration};

/// `POST /v1/cluster/remove`: permanent.
pub(crate) async fn remove(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    let body: ClusterActRequest = request.json()?;
    let cluster = cluster(&http)?;
    if let Some(answer) = forward_to_executor(&http, cluster, &request, Executor::Leader, true).await? {
        return Ok(answer);
    }
    let (submission, before) = write::open(&http, &caller, &request)?;
    if let Some(executed) = before {
        return Ok(already_done(&executed));
    }
    let node = named(cluster, &body)?;
    let name = name_of(cluster, node);
    let shown = removal(&http, cluster, node).await;
    let act = format!("cluster remove {name}");
    let core = http.clone();
    let run = cluster.clone();
    guarded_action::run(&http, &caller, request, act, shown, move |confirmed| async move {
        let command = Command::Cluster(ClusterCommand::RemoveMember { node, confirmed });
        let executed = match submission.submit(&core, command).await {
            Ok(executed) => executed,
            Err(refused) => return Finished::refused(refused),
        };
        let event = executed.event;
        let done = if wait_until_removed(&run, node).await {
            format!("{name} is no longer a member; its messages are refused")
        } else {
            format!(
                "{name} is removed by event {event}; the membership changes as soon as a majority answers"
            )
        };
        let done = ActDone { event: Some(event), ..ActDone::executed(done) };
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
pub fn remaining_voters(node: NodeId, voters: &BTreeSet<NodeId>, state: &Decided) -> Vec<NodeId> {
    let leaves = |voter: &NodeId| state.members.get(voter).is_some_and(|member| !member.is_present());
    voters.iter().copied().filter(|voter| *voter != node && !leaves(voter)).collect()
}

async fn removal(http: &Http, cluster: &Cluster, node: NodeId) -> Result<ActionPreview> {
    let status = cluster.log().status();
    let name = name_of(cluster, node);
    let left = remaining_voters(node, &status.voters, &http.core.state());
    if left.is_empty() {
        let detail = format!("{name} is the only voter and cannot be removed");
        return Err(refused(Code::Conflict, detail));
    }
    let reports = cluster.reports().await;
    let answering = left
        .iter()
        .filter(|voter| matches!(reports.get(voter),Some(Ok(report))if report.takes_part()))
        .count();
    let quorum = |voters: usize| if cluster.settings().postgres.is_some() { 1 } else { voters / 2 + 1 };
    let needed = quorum(left.len());
    if status.voters.contains(&node) && answering < needed {
        let detail = format!(
            "denied by acked_is_durable: removing {name} leaves {} voters; writes require {needed} of them, \
             and {answering} are reachable",
            left.len()
        );
        return Err(refused(Code::Denied, detail)
            .with_hint("start the members that do not answer, or remove one of those first"));
    }
    http.pushed_images()?.check_removal(&http.core.state(), node, &left).await.map_err(|image| {
        refused(Code::Denied, format!("denied by acked_is_durable: only {name} has {image}"))
            .with_hint("wait until the others have copied it; their logs say why they cannot")
    })?;
    let spare = left.len() - needed;
    let mut will = vec![format!("{name} loses its vote and leaves the cluster. Its messages are refused.")];
    if node == status.own {
        will.push("It is the leader, so another server takes over first.".to_owned());
    }
    if cluster.settings().postgres.is_some() {
        will.push("It still knows the password of the database, so change that password.".to_owned());
    }
    let before = status.voters.len();
    let spare_before = before - quorum(before);
    Ok(ActionPreview {
        will,
        touches: vec![format!(
            "Now {spare_before} of {before} servers may fail. Afterwards {spare} of {} may fail.",
            left.len()
        )],
        irreversible: vec![format!(
            "The id {node} is never used again. The machine can rejoin with a new id."
        )],
        invariants: vec![proof(
            "acked_is_durable",
            format!("{answering} of the {} remaining voters are reachable, {needed} are needed", left.len()),
        )],
        facts: json!({ "voters now": before, "voters afterwards": left.len(), "epoch": http.core.head().epoch.get() }),
        state: json!({
            "who votes": left.iter().chain([&node]).map(ToString::to_string).collect::<Vec<_>>(),
            "epoch": http.core.head().epoch.get(),
        }),
        reason: Reason::Required,
        ..ActionPreview::default()
    })
}
