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
    let (action, node, why) = match verb {
        ClusterVerb::Backup(args) => return server_backups::request(context, &args.key).await,
        ClusterVerb::Status => return status::run(context).await,
        ClusterVerb::JoinToken { expires_in } => return join_token(context, expires_in).await,
        ClusterVerb::Snapshot => return snapshot(context).await,
        ClusterVerb::Promote(ServerArgs { node, why }) => (GuardedVerb::Promote, Some(node), why),
        ClusterVerb::Handover(ServerArgs { node, why }) => (GuardedVerb::Handover, Some(node), why),
        ClusterVerb::Fence(args::FenceArgs { node, why, .. }) => {
            (GuardedVerb::Fence, node, ReasonArgs { reason: why.reason, confirm: why.confirm })
        }
        ClusterVerb::Remove(ServerArgs { node, why }) => (GuardedVerb::Remove, Some(node), why),
        ClusterVerb::RestoreTail(ServerArgs { node, why }) => (GuardedVerb::RestoreTail, Some(node), why),
        ClusterVerb::Adopt(why) => (GuardedVerb::Adopt, None, why),
        #[cfg(feature = "roles")]
        ClusterVerb::Offline(verb) => unreachable!("{verb:?} needs no server"),
    };
    action.run(context, node.as_deref(), why).await
}

/// A subcommand that needs a reason and a confirmation.
#[derive(Clone, Copy)]
enum GuardedVerb {
    Promote,
    Handover,
    Fence,
    Remove,
    RestoreTail,
    Adopt,
}

impl GuardedVerb {
    async fn run(self, context: &Context, node: Option<&str>, mut why: ReasonArgs) -> Result<(), Failure> {
        let (name, path) = match self {
            Self::Promote => ("promote", routes::CLUSTER_PROMOTE.path()),
            Self::Handover => ("handover", routes::CLUSTER_HANDOVER.path()),
            Self::Fence => ("fence", routes::CLUSTER_FENCE.path()),
            Self::Remove => ("remove", routes::CLUSTER_REMOVE.path()),
            Self::RestoreTail => ("restore-tail", routes::CLUSTER_RESTORE_TAIL.path()),
            Self::Adopt => ("adopt", routes::CLUSTER_ADOPT.path()),
        };
        let resolve = match self {
            Self::Promote | Self::Handover | Self::Fence | Self::RestoreTail => Resolve::Status,
            Self::Remove | Self::Adopt => Resolve::Request,
        };

        why.complete(context.form)?;
        let command = format!("cluster {name}");
        let action = Action::new(&command, path.to_owned(), resolve, node, &why.reason);
        confirm::run(context, action, why.confirm).await
    }
}

/// Creates a token with which one server can join, and prints its secret.
async fn join_token(context: &Context, expires_in: DurationMs) -> Result<(), Failure> {
    let request_id = context.write_request_id();
    let request = MemberJoinRequest { expires_in };
    let lookup_hint = context.outcome_lookup_hint(request_id);
    let result = write::once(context, request_id, &lookup_hint, async |client: &Client| {
        client.write(routes::CLUSTER_JOIN_TOKENS, &[], request_id, &request).await
    })
    .await?;

    let token = match result {
        WriteResult::Answered(token) => token,
        // The request was executed, but its response was lost, and the secret of the token with it.
        WriteResult::Recovered { state, .. } => {
            match context.form {
                Form::Text => output::note(
                    "The token was created, but the answer with its secret was lost. Create another token.",
                ),
                Form::Json => output::outcome_json(&Receipt {
                    request_id,
                    outcome: Outcome::Executed,
                    event: state.event.unwrap_or(EventId::ZERO),
                    events: Vec::new(),
                    result: ResultBody::default(),
                }),
            }
            return Ok(());
        }
    };

    context.form.result(&token, || token.secret.clone());
    if context.form.is_text() {
        let end = output::time(token.expires);
        output::note(&format!("This token lets one server join until {end}. It is shown only now."));
    }
    Ok(())
}

async fn snapshot(context: &Context) -> Result<(), Failure> {
    let id = context.write_request_id();
    let response = context.client.order(routes::CLUSTER_SNAPSHOT, &[], id).await;
    let snapshot = response.map_err(|error| failed(error, id, &context.shows_cluster()))?;
    context.form.result(&snapshot, || format!("snapshot of event {}", snapshot.event));
    Ok(())
}
