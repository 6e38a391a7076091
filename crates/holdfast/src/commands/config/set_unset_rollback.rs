//! `holdfast config set`, `unset` and `rollback`: direct writes.

use super::{
    changes::suggest_next,
    edits::{self, EditsArgs},
    get_list_history, rollout,
};
use crate::{
    args::YesArgs,
    commands::{confirm::quoted, write::Executed, write_progress},
    context::Context,
    failure::Failure,
    output,
    prompt::confirm,
};
use clap::Args;
use holdfast_api::{
    Code, ComparedRow, ConditionBody, ConfigRollbackRequest, EditBody, PutBody, StagedWriteRequest,
    WriteRequest, routes,
};
use holdfast_types::{ConfigKey, NamespacePath, Stages};

#[derive(Debug, Args)]
pub struct SetArgs {
    /// The namespace
    pub namespace: NamespacePath,
    #[command(flatten)]
    pub edits: EditsArgs,
    /// Only write if another key has this version, 0 for no value. Can be repeated
    #[arg(long, value_name = "KEY=N", value_parser = edits::condition)]
    pub only_if: Vec<ConditionBody>,
    /// A note for the history
    #[arg(long, short = 'm', value_name = "TEXT", default_value = "")]
    pub note: String,
    /// Roll the release out in these stages, as in 'canary-1;10%:10m;50%:30m'; '' for all clients at once [default: the
    /// stages of the namespace]
    #[arg(long, value_name = "STAGES")]
    pub stages: Option<Stages>,
}

#[derive(Debug, Args)]
pub struct UnsetArgs {
    /// The namespace
    pub namespace: NamespacePath,
    /// The keys
    #[arg(required = true)]
    pub keys: Vec<ConfigKey>,
    /// Hide the keys, including inherited values
    #[arg(long)]
    pub hide: bool,
    /// A note for the history
    #[arg(long, short = 'm', value_name = "TEXT", default_value = "")]
    pub note: String,
    /// Roll the release out in these stages, as in 'canary-1;10%:10m;50%:30m'; '' for all clients at once [default: the
    /// stages of the namespace]
    #[arg(long, value_name = "STAGES")]
    pub stages: Option<Stages>,
}

/// `holdfast config set`
pub async fn set(context: &Context, args: SetArgs) -> Result<(), Failure> {
    let SetArgs { namespace, edits: given, only_if, note, stages } = args;
    let edits = edits::read(context, &namespace, &given).await?;
    if edits.is_empty() {
        let what = "there is nothing to write: name a key and its value";
        return Err(Failure::usage(what, format!("holdfast config set {namespace} db/pool=20")));
    }
    let draft = draft_command(&namespace, &edits::words(&given, &edits), &note);
    send(context, &namespace, WriteRequest { edits, note, only_if }, stages, draft).await
}

/// `holdfast config unset`
pub async fn unset(context: &Context, args: UnsetArgs) -> Result<(), Failure> {
    let UnsetArgs { namespace, keys, hide, note, stages } = args;
    let (put, flag) = if hide { (PutBody::Delete, "--hide") } else { (PutBody::Inherit, "--unset") };
    let words: Vec<String> = keys.iter().map(|key| format!("{flag} {key}")).collect();
    let edits = keys.iter().map(|key| edits::edit(key, put.clone())).collect::<Vec<EditBody>>();
    let draft = draft_command(&namespace, &words.join(" "), &note);
    send(context, &namespace, WriteRequest { edits, note, only_if: Vec::new() }, stages, draft).await
}

/// The command that raises the limits of a namespace.
pub fn raise_limits(namespace: &NamespacePath) -> String {
    format!("holdfast config namespaces set {namespace} --entries N, or --bytes SIZE")
}

/// The command that drafts the same edits.
fn draft_command(namespace: &NamespacePath, words: &str, note: &str) -> String {
    let title = if note.is_empty() { String::new() } else { format!(" --title {}", quoted(note)) };
    format!("holdfast config draft {namespace} {words}{title}")
}

/// Writes the edits of `request` without a review. If `stages` are given, the edits are rolled out in those stages.
///
/// If the namespace requires a review, the error suggests `draft_command`.
async fn send(
    context: &Context,
    namespace: &NamespacePath,
    request: WriteRequest,
    stages: Option<Stages>,
    draft_command: String,
) -> Result<(), Failure> {
    let keys: Vec<_> = request.edits.iter().map(|edit| edit.key.clone()).collect();
    let response = match stages {
        None => context.write(routes::VALUES_WRITE, &[&context.org, namespace], &request).await,
        Some(stages) => {
            let WriteRequest { edits, note, only_if } = request;
            let request = StagedWriteRequest { edits, note, stages, only_if };
            context.write(routes::CONFIG_ROLLOUT_WRITE, &[&context.org, namespace], &request).await
        }
    };

    let done = response.map_err(|failure| {
        let hint = match (failure.problem.code, keys.as_slice()) {
            (Code::ReviewRequired, _) => draft_command,
            (Code::TooMany, _) => raise_limits(namespace),
            (Code::SchemaViolated, _) => format!("holdfast config schema {namespace}"),
            (Code::VersionConflict, [key]) => format!("holdfast config history {namespace} {key}"),
            (Code::VersionConflict, _) => format!("holdfast config list {namespace}"),
            // A conflict without a hint means that an earlier rollout is still in progress.
            (Code::Conflict, _) if failure.problem.hint.is_none() => {
                format!("holdfast config rollout show {namespace}")
            }
            _ => return failure,
        };
        failure.with_hint(hint)
    })?;
    print_release(context, namespace, done).await
}

/// Prints the receipt, and how to follow a rollout.
async fn print_release(context: &Context, namespace: &NamespacePath, done: Executed) -> Result<(), Failure> {
    let in_stages = rollout::has_started(&done);
    write_progress::print_receipt(context, done).await?;
    if in_stages {
        suggest_next(context, &format!("holdfast config rollout show {namespace}"));
    }
    Ok(())
}

/// Rolls a namespace back to an earlier release, after showing the changes and asking for a confirmation.
pub async fn rollback(
    context: &Context,
    namespace: &NamespacePath,
    request: ConfigRollbackRequest,
    yes: YesArgs,
) -> Result<(), Failure> {
    let release = request.release;
    if request.in_steps && context.has_given_request_id() {
        let what = "--in-steps can need several writes, and --request-id names one";
        let next = "omit --request-id: the same command continues where it stopped";
        return Err(Failure::usage(what, next));
    }

    let changes_since = get_list_history::compare(context, namespace, Some(release), None).await?;
    if context.form.is_text() {
        output::note(&format!("{namespace}, as it was at release {release}:"));
        let rollback_changes: Vec<ComparedRow> = changes_since.into_iter().map(reversed).collect();
        for line in get_list_history::difference(&rollback_changes) {
            output::note(&line);
        }
    }
    confirm(yes, &format!("roll {namespace} back to release {release}?"))?;

    // With `--in-steps`, repeat the request until it creates no release, which means that no difference is left.
    let done = loop {
        let done = context.write(routes::CONFIG_ROLLBACK, &[&context.org, namespace], &request).await?;
        if !request.in_steps {
            break done;
        }
        let Some(new_release) = done.receipt.result.config_release else { break done };
        context.form.note(&format!("release {new_release}"));
    };

    // In a namespace that requires a review, the rollback has only created a draft.
    let draft = done.receipt.result.change;
    print_release(context, namespace, done).await?;
    if let Some(id) = draft {
        suggest_next(context, &format!("changes are reviewed here: holdfast config submit {id}"));
    }
    Ok(())
}

/// Swaps the old and the new value of a difference.
fn reversed(row: ComparedRow) -> ComparedRow {
    ComparedRow { before: row.after, after: row.before, ..row }
}
