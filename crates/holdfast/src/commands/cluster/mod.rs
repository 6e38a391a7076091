//! `holdfast cluster`: the servers of a cluster, who leads, and the guarded actions on both.

pub mod args;
mod server_backups;
mod status;

use super::{
    confirm::{self, Action, ReasonArgs, Resolve, failed},
    write,
};
use crate::{
    args::declarations::Uses,
    context::Context,
    failure::Failure,
    output::{self, Form},
};
use clap::{Args, Subcommand};
use holdfast_api::{Client, MemberJoinRequest, Outcome, Receipt, ResultBody, WriteResult, routes};
use holdfast_types::{DurationMs, EventId};

#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Show the servers, the leader, and how far each server has replicated
    #[command(add = Uses::READ)]
    Status,
    /// Create a single-use token with which a server can join
    #[command(add = Uses::WRITE)]
    JoinToken {
        /// The lifetime of the token
        #[arg(long, default_value = "1h", value_name = "DURATION")]
        expires_in: DurationMs,
    },
    /// Promote a server after the leader has failed
    #[command(add = Uses::WRITE)]
    Promote(ServerArgs),
    /// Transfer leadership to another server without losing a write
    #[command(add = Uses::WRITE)]
    Handover(ServerArgs),
    /// Fence a server: it cannot lead until it learns of a higher epoch
    #[command(add = Uses::WRITE)]
    Fence(args::FenceArgs),
    /// Remove a server permanently
    #[command(add = Uses::WRITE)]
    Remove(ServerArgs),
    /// Restore the entries that a PostgreSQL database has lost from a server's copy
    ///
    /// After a failover to an asynchronous standby or a restore, the database lacks acknowledged entries, and the servers
    /// stop writing. Name the server with the highest event in `holdfast cluster status`. To keep the older state
    /// instead, stop the servers and run `holdfast cluster recover --log URL`.
    #[command(add = Uses::WRITE)]
    RestoreTail(ServerArgs),
    /// Take a snapshot on the server
    #[command(add = Uses::WRITE)]
    Snapshot,
    /// Adopt nodes that hold plans which are newer than a restored or recovered log
    #[command(add = Uses::WRITE)]
    Adopt(ReasonArgs),
    /// Back up the log: on the server, or offline with --to; list and verify backups
    #[command(add = Uses::WRITE | Uses::WAIT)]
    Backup(args::BackupArgs),
    #[cfg(feature = "roles")]
    #[command(flatten)]
    Offline(super::offline::OfflineVerb),
}

/// A server, and the reason for a guarded action on it.
#[derive(Clone, Debug, Args)]
pub struct ServerArgs {
    /// The name or id of the server
    pub node: String,
    #[command(flatten)]
    pub why: ReasonArgs,
}

/// Runs the commands that need a server.
pub async fn run(context: &Context, verb: ClusterVerb) -> Result<(), Failure> {
    let (name, operation, resolve, node, mut why) = match verb {
        ClusterVerb::Backup(args) => return server_backups::request(context, &args.key).await,
        ClusterVerb::Status => return status::run(context).await,
        ClusterVerb::JoinToken { expires_in } => return join_token(context, expires_in).await,
        ClusterVerb::Snapshot => return snapshot(context).await,
        ClusterVerb::Promote(ServerArgs { node, why }) => {
            ("promote", routes::CLUSTER_PROMOTE.path(), Resolve::Status, Some(node), why)
        }
        ClusterVerb::Handover(ServerArgs { node, why }) => {
            ("handover", routes::CLUSTER_HANDOVER.path(), Resolve::Status, Some(node), why)
        }
        ClusterVerb::Fence(args::FenceArgs { node, why, .. }) => {
            let why = ReasonArgs { reason: why.reason, confirm: why.confirm };
            ("fence", routes::CLUSTER_FENCE.path(), Resolve::Status, node, why)
        }
        ClusterVerb::Remove(ServerArgs { node, why }) => {
            ("remove", routes::CLUSTER_REMOVE.path(), Resolve::Request, Some(node), why)
        }
        ClusterVerb::RestoreTail(ServerArgs { node, why }) => {
            ("restore-tail", routes::CLUSTER_RESTORE_TAIL.path(), Resolve::Status, Some(node), why)
        }
        ClusterVerb::Adopt(why) => ("adopt", routes::CLUSTER_ADOPT.path(), Resolve::Request, None, why),
        #[cfg(feature = "roles")]
        ClusterVerb::Offline(verb) => unreachable!("{verb:?} needs no server"),
    };
    why.complete(context.form)?;
    let command = format!("cluster {name}");
    let action = Action::new(&command, operation.to_owned(), resolve, node.as_deref(), &why.reason);
    confirm::run(context, action, why.confirm).await
}

async fn join_token(context: &Context, expires_in: DurationMs) -> Result<(), Failure> {
    let id = context.intent();
    let request = MemberJoinRequest { expires_in };
    let call = async |client: &Client| client.write(routes::CLUSTER_JOIN_TOKENS, &[], id, &request).await;
    let made = match write::once(context, id, &context.resolves(id), call).await? {
        WriteResult::Answered(made) => made,
        // The token is valid until it expires, although it was never shown.
        WriteResult::Recovered { state, .. } => {
            match context.form {
                Form::Text => output::note(
                    "The token was created, but the answer with its secret was lost. Create another token.",
                ),
                Form::Json => {
                    let request_id = id;
                    let event = state.event.unwrap_or(EventId::ZERO);
                    let outcome = Outcome::Executed;
                    let events = Vec::new();
                    let result = ResultBody::default();
                    output::outcome_json(&Receipt { request_id, outcome, event, events, result });
                }
            }
            return Ok(());
        }
    };
    context.form.result(&made, || made.secret.clone());
    if context.form.is_text() {
        let end = output::time(made.expires);
        output::note(&format!("This token lets one server join until {end}. It is shown only now."));
    }
    Ok(())
}

async fn snapshot(context: &Context) -> Result<(), Failure> {
    let id = context.intent();
    let made = context.client.order(routes::CLUSTER_SNAPSHOT, &[], id).await;
    let made = made.map_err(|error| failed(error, id, &context.shows_cluster()))?;
    context.form.result(&made, || format!("snapshot of event {}", made.event));
    Ok(())
}
