//! `POST /v1/cluster/promote`: makes another server the leader.

use super::{
    Executor, RecordedIn, cluster, forward_to_executor, leadership::encode_confirmation, name_of,
    target_member,
};
use axum::{extract::State, response::Response};
use holdfast_api::{ActDone, ClusterActRequest, Code, Problem};
use holdfast_log::{
    Log,
    cluster::{Denied, Position, PreVote, Promotion, Validation},
};
use holdfast_server_cluster::Cluster;
use holdfast_server_http::{
    ActionPreview, ApiError, Caller, Finished, Http, RawRequest, Reason, Result, Versioned, guarded_action,
    proof, refused,
};
use holdfast_server_storage::audit::Ended;
use holdfast_types::NodeId;
use serde_json::{Value, json};

/// The named server does it.
pub(crate) async fn promote(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    let body: ClusterActRequest = request.json()?;
    let cluster = cluster(&http)?;
    let node = target_member(cluster, &body)?;
    if let Some(answer) =
        forward_to_executor(&http, cluster, &request, Executor::Member(node), RecordedIn::Journal).await?
    {
        return Ok(answer);
    }

    let name = name_of(cluster, node);
    let validation = cluster.log().validate().await;
    let preview = match &validation.verdict {
        Ok(()) if cluster.settings().postgres.is_some() => Ok(preview_with_database(cluster, &validation)),
        Ok(()) => Ok(preview(cluster, &validation)),
        Err(denied) => Err(denial(denied)),
    };

    let task_cluster = cluster.clone();
    let act = format!("cluster promote {name}");
    guarded_action::run(&http, &caller, request, act, preview, move |confirmed| async move {
        let promotion = task_cluster.log().promote(&encode_confirmation(&confirmed)).await;
        to_outcome(promotion, &task_cluster, &name)
    })
    .await
}

fn to_outcome(promotion: Promotion, cluster: &Cluster, name: &str) -> Finished {
    match promotion {
        Promotion::Succeeded(epoch) => {
            let head = cluster.log().head().event;
            let done = ActDone::executed(format!("{name} is the leader in epoch {epoch}"));
            let done = ActDone { epoch: Some(epoch), event: Some(head), ..done };
            Finished::executed(format!("epoch {epoch} is open"), Versioned::new(head, done))
        }
        Promotion::Denied(denied) => Finished::failed(Ended::Denied, denied.to_string(), denial(&denied)),
        Promotion::NotWon => {
            let hint = "holdfast cluster status; if there is still no leader, promote again";
            let problem = Problem::new(Code::Conflict, NOT_WON).with_hint(hint);
            Finished::failed(Ended::Failed, NOT_WON.to_owned(), problem.into())
        }
        Promotion::Unknown => {
            let hint = "holdfast cluster status (check which epoch the members report)";
            let problem = Problem::new(Code::UnknownOutcome, UNKNOWN).with_hint(hint);
            Finished::failed(Ended::Failed, UNKNOWN.to_owned(), problem.into())
        }
    }
}

const NOT_WON: &str = "it lost the election: the leader is unchanged";
const UNKNOWN: &str = "it stood for election, but its epoch is not committed yet: the outcome is unknown";

/// The error with the invariant that cannot be proven.
fn denial(denied: &Denied) -> ApiError {
    let (invariant, hint) = match denied {
        Denied::MajorityMissing { .. } => (
            "one_authority",
            "start the members that are missing; if a majority is lost for good: holdfast cluster recover --data-dir DIR --reason TEXT",
        ),
        Denied::PrimaryAlive { .. } => (
            "one_authority",
            "holdfast cluster handover NODE --reason TEXT transfers leadership from a running leader",
        ),
        Denied::Behind { .. } => {
            ("acked_is_durable", "promote the most up-to-date member: holdfast cluster status")
        }
        Denied::Later { .. } => ("promotion_is_atomic", "holdfast cluster status shows the current leader"),
        Denied::Fenced => ("one_authority", "promote another member; the fence is lifted by a higher epoch"),
        Denied::NotAVoter => ("one_authority", "only a member that votes can be promoted"),
        Denied::Database(_) => ("acked_is_durable", "holdfast cluster status"),
        Denied::IsPrimary => ("one_authority", "there is nothing to do"),
    };
    let detail = format!("denied by {invariant}: {denied}; nothing has changed");
    refused(Code::Denied, detail).with_hint(hint)
}

/// Builds the preview for promoting this server to leader. `validation` holds the other voters' answers to a trial
/// vote.
fn preview(cluster: &Cluster, validation: &Validation) -> ActionPreview {
    let own_id = cluster.node_id();
    let status = cluster.log().status();
    let head = cluster.log().head();
    let name = name_of(cluster, own_id);
    let previous_leader = match cluster.log().sequencer() {
        Some(node) => name_of(cluster, node),
        None => "nobody".to_owned(),
    };

    let mut promising_voters = Vec::new();
    let mut silent_voters = Vec::new();
    for (node, answer) in &validation.answers {
        match answer {
            PreVote::Would(_) => promising_voters.push(node.to_string()),
            PreVote::Silent(_) => silent_voters.push(name_of(cluster, *node)),
            _ => {}
        }
    }

    // This server votes for itself.
    let promises = promising_voters.len() + 1;
    let voters = status.voters.len();
    let needed = voters / 2 + 1;

    let losses = if silent_voters.is_empty() {
        "Nothing is lost: every voter promises its vote and none has more entries.".to_owned()
    } else {
        format!(
            "Nothing that was acknowledged is lost. Unacknowledged entries that {} did not replicate to \
             a majority are set aside there when it returns.",
            silent_voters.join(" and ")
        )
    };
    let will = vec![
        format!("{name} asks every voter again for its promise. Nothing is written before that."),
        format!(
            "It stands for election: {promises} of {voters} voters promise their votes, and {needed} are needed."
        ),
        format!(
            "One entry opens the epoch after {}, and {name} becomes the leader (previous leader: {previous_leader}).",
            head.epoch
        ),
        losses,
    ];

    // Raft numbers its entries from 0, but Holdfast shows them from 1.
    let last_entry = validation.own.last.map(|log_id| log_id.index + 1);

    ActionPreview {
        will,
        touches: vec![
            "Only the leader changes. Running instances, routes and open connections are not affected."
                .to_owned(),
        ],
        irreversible: vec![
            "The new epoch stays. Going back requires another promotion or a handover.".to_owned(),
        ],
        invariants: vec![
            proof(
                "one_authority",
                format!(
                    "{promises} of {voters} voters promise their votes, and none hears from a leader \
                     (previous leader: {previous_leader})"
                ),
            ),
            proof(
                "acked_is_durable",
                "every acknowledged entry is on a majority, and no promising voter is ahead of this node",
            ),
            proof(
                "promotion_is_atomic",
                "one committed entry names the new leader; until then the leader is unchanged",
            ),
        ],
        facts: facts(cluster, validation),
        state: json!({
            "epoch": head.epoch.get(),
            "the node that sequences": previous_leader,
            "this node's last entry": last_entry,
            "who promises": promising_voters,
        }),
        reason: Reason::Required,
        ..ActionPreview::default()
    }
}

/// With the log on PostgreSQL no votes are needed.
fn preview_with_database(cluster: &Cluster, validation: &Validation) -> ActionPreview {
    let name = name_of(cluster, cluster.node_id());
    let epoch = cluster.log().head().epoch;
    ActionPreview {
        will: vec![
            format!("{name} writes a heartbeat to the database, and copies the entries that it lacks."),
            format!("One entry opens the epoch after {epoch}, and {name} becomes the leader."),
        ],
        invariants: vec![
            proof("one_authority", "the database refuses all writes of an earlier leader after that entry"),
            proof(
                "acked_is_durable",
                "the entry follows the last one in the database, and no member that answers has more",
            ),
        ],
        state: json!({ "epoch": epoch.get() }),
        ..preview(cluster, validation)
    }
}

/// What each member has reported.
fn facts(cluster: &Cluster, validation: &Validation) -> Value {
    let mut facts =
        vec![member_facts(cluster, cluster.node_id(), "is to be promoted", Some(&validation.own))];
    for (node, answer) in &validation.answers {
        let (vote, position) = describe_vote(answer);
        facts.push(member_facts(cluster, *node, &vote, position));
    }
    json!(facts)
}

fn member_facts(cluster: &Cluster, node: NodeId, vote: &str, position: Option<&Position>) -> Value {
    json!({
        "member": name_of(cluster, node),
        "says": vote,
        "last_entry": position.and_then(|position| position.last).map(|id| id.index + 1),
        "committed": position.map(|position| position.committed.get()),
        "epoch": position.map(|position| position.epoch.get()),
        "term": position.map(|position| position.term.get()),
    })
}

fn describe_vote(answer: &PreVote) -> (String, Option<&Position>) {
    match answer {
        PreVote::Would(at) => ("would vote for it".into(), Some(at)),
        PreVote::HearsLeader(at) => ("hears a leader".into(), Some(at)),
        PreVote::IsAhead(at) => ("has more entries".into(), Some(at)),
        PreVote::KnowsLater(at) => ("knows of a later election".into(), Some(at)),
        PreVote::Leads(at) => ("leads".into(), Some(at)),
        PreVote::Silent(error) => (format!("no response, state unknown: {error}"), None),
    }
}
