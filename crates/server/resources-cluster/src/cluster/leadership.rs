//! Leadership transfer and fencing.

use super::{Executor, RecordedIn, cluster, forward_to_executor, name_of, target_member};
use axum::{extract::State, response::Response};
use holdfast_api::{ActDone, ClusterActRequest, Code, Problem};
use holdfast_domain::Confirmed;
use holdfast_log::{
    Log,
    cluster::{HandedOver, TransportError},
};
use holdfast_server_cluster::{Cluster, LEADER_TRANSFER_TIMEOUT};
use holdfast_server_http::{
    ActionPreview, Caller, Finished, Http, RawRequest, Reason, Result, Versioned, guarded_action, proof,
    refused,
};
use holdfast_server_storage::audit::Ended;
use holdfast_types::NodeId;
use serde_json::json;

/// Whether the disk of the current leader answers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaderDisk {
    Answers,
    Hangs,
}

/// `POST /v1/cluster/handover`: makes another server the leader.
///
/// Normally the current leader executes this request. A leader whose disk hangs cannot record the user's confirmation,
/// so in that case another server records it and then asks the leader to step down.
pub(crate) async fn handover(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    let body: ClusterActRequest = request.json()?;
    let cluster = cluster(&http)?;
    let successor = target_member(cluster, &body)?;

    let hanging_leader = cluster.hanging_leader();
    let executor = match &hanging_leader {
        None => Executor::Leader,
        // This server is the leader and its own disk hangs, so the successor executes the request.
        Some(leader) if leader.node == cluster.node_id() => Executor::Member(successor),
        // The leader is another server and its disk hangs, so this server executes the request.
        Some(_) => Executor::Member(cluster.node_id()),
    };
    if let Some(answer) = forward_to_executor(&http, cluster, &request, executor, RecordedIn::Journal).await?
    {
        return Ok(answer);
    }

    let name = name_of(cluster, successor);
    let task_cluster = cluster.clone();
    let act = format!("cluster handover {name}");

    // Ask a hanging leader over the network to hand over.
    if let Some(leader) = hanging_leader
        && leader.node != cluster.node_id()
    {
        let preview = handover_preview(cluster, leader.node, successor, LeaderDisk::Hangs);
        return guarded_action::run(&http, &caller, request, act, preview, move |confirmed| async move {
            match task_cluster.request_handover(&leader, successor, encode_confirmation(&confirmed)).await {
                Ok(result) => handover_succeeded(&task_cluster, &result, &name),
                Err(error @ TransportError::Lost(_)) => {
                    handover_failed(Code::UnknownOutcome, error.to_string())
                }
                Err(error) => handover_failed(Code::Conflict, error.to_string()),
            }
        })
        .await;
    }

    // Otherwise this server is the leader, and hands over by itself.
    let preview = handover_preview(cluster, cluster.node_id(), successor, LeaderDisk::Answers);
    guarded_action::run(&http, &caller, request, act, preview, move |confirmed| async move {
        let timeout = LEADER_TRANSFER_TIMEOUT.into();
        match task_cluster.log().hand_over(successor, &encode_confirmation(&confirmed), timeout).await {
            Ok(result) => handover_succeeded(&task_cluster, &result, &name),
            Err(error) if error.is_unknown() => handover_failed(Code::UnknownOutcome, error.to_string()),
            Err(error) => handover_failed(Code::Conflict, error.to_string()),
        }
    })
    .await
}

/// The confirmation as it is stored in the epoch that an action opens.
pub(crate) fn encode_confirmation(confirmed: &Confirmed) -> Vec<u8> {
    serde_json::to_vec(confirmed).expect("a confirmation is plain data")
}

fn handover_succeeded(cluster: &Cluster, result: &HandedOver, name: &str) -> Finished {
    let head = cluster.log().head().event;
    let done = ActDone {
        epoch: Some(result.epoch),
        event: Some(head),
        gap_ms: u64::try_from(result.gap.as_millis()).ok(),
        ..ActDone::executed(format!("{name} is the leader in epoch {}", result.epoch))
    };
    Finished::executed(format!("epoch {}", result.epoch), Versioned::new(head, done))
}

fn handover_failed(code: Code, why: String) -> Finished {
    let problem = Problem::new(code, why.clone()).with_hint("holdfast cluster status");
    Finished::failed(Ended::Failed, why, problem.into())
}

/// Builds the preview of a handover from `leader` to `successor`. Fails if the successor cannot take over.
fn handover_preview(
    cluster: &Cluster,
    leader: NodeId,
    successor: NodeId,
    disk: LeaderDisk,
) -> Result<ActionPreview> {
    let status = cluster.log().status();
    let head = cluster.log().head();
    let from = name_of(cluster, leader);
    let to = name_of(cluster, successor);

    if successor == leader {
        return Err(refused(Code::Conflict, format!("{from} is already the leader")));
    }
    if !status.voters.contains(&successor) {
        return Err(refused(Code::Conflict, format!("{to} does not vote, so it cannot lead")));
    }

    let epoch = head.epoch;
    let will = if disk == LeaderDisk::Hangs {
        vec![
            format!("{from} steps down at once, since its disk does not answer."),
            format!("{to} is elected and opens the epoch after {epoch}."),
            format!(
                "Clients that wait for a write at {from} get an unknown outcome. Completed writes are in the log."
            ),
        ]
    } else {
        vec![
            format!(
                "{from} stops accepting writes, finishes those in flight, and waits until {to} has caught up."
            ),
            format!("{to} is elected and opens the epoch after {epoch}. Until then writes wait."),
            format!("If anything fails before the election, {from} continues as before."),
        ]
    };
    let durability_proof = if disk == LeaderDisk::Hangs {
        format!("{to} has everything that {from} sent to the others before the election")
    } else {
        format!("{to} has every entry before the election")
    };

    let successor_index = status.matched.get(&successor);
    let missing_entries = successor_index.map(|index| head.index.get().saturating_sub(index.get()));
    Ok(ActionPreview {
        will,
        touches: vec![
            "Only the leader changes. Reads, instances, routes and open connections are not affected."
                .to_owned(),
        ],
        irreversible: vec!["The new epoch stays. Going back requires another handover.".to_owned()],
        invariants: vec![
            proof("acked_is_durable", durability_proof),
            proof("one_authority", format!("{from} accepts no writes once the election begins")),
        ],
        facts: json!({ "entries that it lacks now": missing_entries, "epoch": head.epoch.get() }),
        state: json!({ "epoch": head.epoch.get(), "the node that sequences": leader.to_string() }),
        reason: Reason::Required,
        ..ActionPreview::default()
    })
}

/// `POST /v1/cluster/fence`: explains, or makes the node that is named refuse to sequence.
pub(crate) async fn fence(State(http): State<Http>, caller: Caller, request: RawRequest) -> Result<Response> {
    let body: ClusterActRequest = request.json()?;
    let cluster = cluster(&http)?;
    let node = target_member(cluster, &body)?;
    if let Some(answer) =
        forward_to_executor(&http, cluster, &request, Executor::Member(node), RecordedIn::Journal).await?
    {
        return Ok(answer);
    }

    let preview = fence_preview(cluster, http.core.leads());
    let name = name_of(cluster, node);
    let task_cluster = cluster.clone();
    let act = format!("cluster fence {name}");
    guarded_action::run(&http, &caller, request, act, Ok(preview), move |_| write_fence(task_cluster, name))
        .await
}

/// Builds the preview for fencing this server. A fenced server cannot lead until another server has opened a new epoch.
fn fence_preview(cluster: &Cluster, is_leader: bool) -> ActionPreview {
    let head = cluster.log().head();
    let name = name_of(cluster, cluster.node_id());

    let mut will = vec![format!(
        "{name} writes a marker to its disk and cannot lead until an epoch after {} is committed here.",
        head.epoch
    )];
    if is_leader {
        will.push(
            "It is the leader, so no server accepts writes until another one is elected or promoted."
                .to_owned(),
        );
    }

    let mut irreversible = vec!["Only a higher epoch clears the marker.".to_owned()];
    if cluster.log().status().voters.len() < 2 {
        irreversible.push(
            "No other server can open a new epoch. This log can continue only with: holdfast cluster \
             recover --data-dir DIR --reason TEXT"
                .to_owned(),
        );
    }

    ActionPreview {
        will,
        touches: vec![format!(
            "Only {name} is affected. It votes, follows and serves reads as before, and forces no leader to step down."
        )],
        irreversible,
        invariants: vec![proof("one_authority", "a fenced node cannot lead, even after a restart")],
        facts: json!({
            "epoch": head.epoch.get(),
            "last event": head.event.get(),
            "last entry": head.index.get(),
            "sequences now": is_leader,
        }),
        state: json!({ "epoch": head.epoch.get(), "it sequences now": is_leader }),
        reason: Reason::Required,
        ..ActionPreview::default()
    }
}

async fn write_fence(cluster: Cluster, name: String) -> Finished {
    let log = cluster.log().clone();
    let result = holdfast_os::blocking(move || (log.fence(), log.head())).await;
    let why = match result {
        Ok((Ok(epoch), head)) => {
            let done = format!(
                "{name} is fenced in epoch {epoch}, at entry {} and event {}",
                head.index, head.event
            );
            let done = ActDone { epoch: Some(epoch), event: Some(head.event), ..ActDone::executed(done) };
            return Finished::executed(format!("epoch {epoch}"), Versioned::new(head.event, done));
        }
        Ok((Err(error), _)) => format!("the marker could not be written: {error}"),
        Err(error) => error.to_string(),
    };
    Finished::failed(Ended::Failed, why.clone(), refused(Code::Internal, why))
}
