//! `POST /v1/cluster/restore-tail`: gives a database that went back the entries of a member's copy.

use super::{Executor, RecordedIn, cluster, forward_to_executor, name_of, target_member};
use axum::{extract::State, response::Response};
use holdfast_api::{ActDone, ClusterActRequest, Code};
use holdfast_log::cluster::postgres::{CopyError, DatabaseError};
use holdfast_server_cluster::Cluster;
use holdfast_server_http::{
    ActionPreview, Caller, Finished, Http, RawRequest, Reason, Result, Versioned, guarded_action, proof,
    refused,
};
use holdfast_server_storage::audit::Ended;
use serde_json::json;

/// Restores the last log entries after the database has lost them. The entries come from the local copy of the log on
/// the server that the request names.
pub(crate) async fn restore_tail(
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
    let log = cluster.log().clone();
    let act = format!("cluster restore-tail {name}");
    let preview = preview(cluster, &name);
    guarded_action::run(&http, &caller, request, act, preview, move |_| async move {
        match log.restore_tail().await {
            Ok(end) => {
                let summary = format!("the database has the entries of {name}, up to event {}", end.event);
                let answer = ActDone { event: Some(end.event), ..ActDone::executed(summary.clone()) };
                Finished::executed(summary, Versioned::new(end.event, answer))
            }
            Err(error) => {
                let (code, hint) = match error {
                    CopyError::Refused(_) => (Code::Conflict, DIVERGED),
                    // After any other error, some of the entries may already be in the database.
                    _ => (Code::UnknownOutcome, "the same command: it continues where it stopped"),
                };
                let why = error.to_string();
                Finished::failed(Ended::Failed, why.clone(), refused(code, why).with_hint(hint))
            }
        }
    })
    .await
}

const DIVERGED: &str = "another server has written since; accept that state: holdfast cluster recover --data-dir DIR --log URL --reason TEXT";

/// Builds the preview for restoring lost entries to the database. Fails if this server's copy of the log has no entries
/// that the database lacks.
fn preview(cluster: &Cluster, name: &str) -> Result<ActionPreview> {
    let Some(status) = cluster.log().database() else {
        return Err(refused(Code::Conflict, "this cluster uses the embedded log"));
    };
    let Some(DatabaseError::WentBack { database: database_end, own: copy_end }) = status.error else {
        let detail = format!("{name} knows of no entries that the database lacks");
        return Err(
            refused(Code::Conflict, detail).with_hint("holdfast cluster status shows which server does")
        );
    };

    Ok(ActionPreview {
        will: vec![
            format!(
                "{name} checks that the database, which ends at event {}, is the start of its copy.",
                database_end.event
            ),
            format!(
                "It appends the entries after {} up to {}, which ends at event {}.",
                database_end.index, copy_end.index, copy_end.event
            ),
            "The servers accept writes again once the database has the entries of all of them.".to_owned(),
        ],
        touches: vec![format!(
            "This changes the database {}. Instances and routes are not affected.",
            status.target
        )],
        irreversible: vec!["If the database was restored on purpose, this undoes the restore.".to_owned()],
        invariants: vec![
            proof(
                "append_only",
                "entries are only added, and each continues the hash chain of the one before",
            ),
            proof("acked_is_durable", "a server's copy has only entries that the database had acknowledged"),
        ],
        facts: json!({
            "last event in the database": database_end.event.get(),
            "last event in the copy": copy_end.event.get(),
        }),
        state: json!({ "the database ends at": database_end.index.get(), "the copy ends at": copy_end.index.get() }),
        reason: Reason::Required,
        ..ActionPreview::default()
    })
}
