//! Leadership transfer and fencing.

use super::{Executor, cluster, forward_to_executor, name_of, named};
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
use holdfast_types::{EventId, NodeId};
use serde_json::json;

/// `POST /v1/cluster/handover`: the leader does it. If the leader's disk does not answer, its journal cannot store the
/// confirmation: then another server confirms it and asks the leader.
pub(crate) async fn handover(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    let body: ClusterActRequest = request.json()?;
    let cluster = cluster(&http)?;
    let to = named(cluster, &body)?;
    let hanging = cluster.hanging_leader();
    let by = match &hanging {
        None => Executor::Leader,
        Some(leader) if leader.node == cluster.node_id() => Executor::Member(to),
        Some(_) => Executor::Member(cluster.node_id()),
    };
    if let Some(answer) = forward_to_executor(&http, cluster, &request, by, false).await? {
        return Ok(answer);
    }
    let name = name_of(cluster, to);
    let run = cluster.clone();
    let act = format!("cluster handover {name}");
    if let Some(leader) = hanging.filter(|leader| leader.node != cluster.node_id()) {
        let shown = explained(cluster, leader.node, to, true);
        return guarded_action::run(&http, &caller, request, act, shown, move |confirmed| async move {
            let result = run.request_handover(&leader, to, in_epoch(&confirmed)).await;
            let result =
                result.map_err(|error| (matches!(error, TransportError::Lost(_)), error.to_string()));
            to_outcome(result, &name, run.log().head().event)
        })
        .await;
    }
    let shown = explained(cluster, cluster.node_id(), to, false);
    guarded_action::run(&http, &caller, request, act, shown, move |confirmed| async move {
        let result = run.log().hand_over(to, &in_epoch(&confirmed), LEADER_TRANSFER_TIMEOUT.into()).await;
        let result = result.map_err(|error| (error.is_unknown(), error.to_string()));
        to_outcome(result, &name, run.log().head().event)
    })
    .await
}

/// The confirmation as it is stored in the epoch that an action opens.
pub(crate) fn in_epoch(confirmed: &Confirmed) -> Vec<u8> {
    serde_json::to_vec(confirmed).expect("a confirmation is plain data")
}

/// `result`: or whether the outcome is unknown, and why.
fn to_outcome(
    result: std::result::Result<HandedOver, (bool, String)>,
    name: &str,
    head: EventId,
) -> Finished {
    match result {
        Ok(result) => {
            let done = ActDone::executed(format!("{name} is the leader in epoch {}", result.epoch));
            let gap_ms = u64::try_from(result.gap.as_millis()).ok();
            let done = ActDone { epoch: Some(result.epoch), event: Some(head), gap_ms, ..done };
            Finished::executed(format!("epoch {}", result.epoch), Versioned::new(head, done))
        }
        Err((is_unknown, why)) => {
            let code = if is_unknown { Code::UnknownOutcome } else { Code::Conflict };
            let problem = Problem::new(code, why.clone()).with_hint("holdfast cluster status");
            Finished::failed(Ended::Failed, why, problem.into())
        }
    }
}

/// What a handover would do. If `hangs`, the disk of the current leader does not answer.
fn explained(cluster: &Cluster, leader: NodeId, to: NodeId, hangs: bool) -> Result<ActionPreview> {
    let status = cluster.log().status();
    let head = cluster.log().head();
    let from = name_of(cluster, leader);
    let name = name_of(cluster, to);
    if to == leader {
        return Err(refused(Code::Conflict, format!("{from} is already the leader")));
    }
    if !status.voters.contains(&to) {
        return Err(refused(Code::Conflict, format!("{name} does not vote, so it cannot lead")));
    }
    let (will, proven_by) = if hangs {
        (
            vec![
                format!("{from} steps down at once, since its disk does not answer."),
                format!("{name} is elected and opens the epoch after {}.", head.epoch),
                format!(
                    "Clients that wait for a write at {from} get an unknown outcome. Completed writes are in the log."
                ),
            ],
            format!("{name} has everything that {from} sent to the others before the election"),
        )
    } else {
        (
            vec![
                format!(
                    "{from} stops accepting writes, finishes those in flight, and waits until {name} has caught up."
                ),
                format!(
                    "{name} is elected and opens the epoch after {}. Until then writes wait.",
                    head.epoch
                ),
                format!("If anything fails before the election, {from} continues as before."),
            ],
            format!("{name} has every entry before the election"),
        )
    };
    let lag = status.matched.get(&to).map(|at| head.index.get().saturating_sub(at.get()));
    Ok(ActionPreview {
        will,
        touches: vec![
            "Only the leader changes. Reads, instances, routes and open connections are not affected."
                .to_owned(),
        ],
        irreversible: vec!["The new epoch stays. Going back requires another handover.".to_owned()],
        invariants: vec![
            proof("acked_is_durable", proven_by),
            proof("one_authority", format!("{from} accepts no writes once the election begins")),
        ],
        facts: json!({ "entries that it lacks now": lag, "epoch": head.epoch.get() }),
        state: json!({ "epoch": head.epoch.get(), "the node that sequences": leader.to_string() }),
        reason: Reason::Required,
        ..ActionPreview::default()
    })
}

/// `POST /v1/cluster/fence`: explains, or makes the node that is named refuse to sequence.
pub(crate) async fn fence(State(http): State<Http>, caller: Caller, request: RawRequest) -> Result<Response> {
    let body: ClusterActRequest = request.json()?;
    let cluster = cluster(&http)?;
    let node = named(cluster, &body)?;
    if let Some(answer) = forward_to_executor(&http, cluster, &request, Executor::Member(node), false).await?
    {
        return Ok(answer);
    }
    let shown = fencing(cluster, http.core.leads());
    let name = name_of(cluster, node);
    let run = cluster.clone();
    let act = format!("cluster fence {name}");
    guarded_action::run(&http, &caller, request, act, Ok(shown), move |_| fenced(run, name)).await
}

/// What a fence would do.
fn fencing(cluster: &Cluster, sequences: bool) -> ActionPreview {
    let head = cluster.log().head();
    let name = name_of(cluster, cluster.node_id());
    let mut will = vec![format!(
        "{name} writes a marker to its disk and cannot lead until an epoch after {} is committed here.",
        head.epoch
    )];
    if sequences {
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
        facts: json!({ "epoch": head.epoch.get(), "last event": head.event.get(), "last entry": head.index.get(), "sequences now": sequences }),
        state: json!({ "epoch": head.epoch.get(), "it sequences now": sequences }),
        reason: Reason::Required,
        ..ActionPreview::default()
    }
}

async fn fenced(cluster: Cluster, name: String) -> Finished {
    let log = cluster.log().clone();
    let fenced = holdfast_rt::blocking(move || (log.fence(), log.head())).await;
    let (why, code) = match fenced {
        Ok((Ok(epoch), head)) => {
            let done = format!(
                "{name} is fenced in epoch {epoch}, at entry {} and event {}",
                head.index, head.event
            );
            let done = ActDone { epoch: Some(epoch), event: Some(head.event), ..ActDone::executed(done) };
            return Finished::executed(format!("epoch {epoch}"), Versioned::new(head.event, done));
        }
        Ok((Err(error), _)) => (format!("the marker could not be written: {error}"), Code::Internal),
        Err(gone) => (gone.to_string(), Code::Internal),
    };
    Finished::failed(Ended::Failed, why.clone(), refused(code, why))
}
