//! Changes that others review: drafted, submitted, approved, published.
//!
//! Invariant: a user approves what was shown, by its revision and hash; the server refuses if either has changed. A change
//! that was not named is shown and must be confirmed.

use super::{
    change_id::{self, Purpose},
    edits::{self, EditsArgs},
    rollout,
};
use crate::{
    args::{YesArgs, declarations::Uses, time_spec::When},
    commands::{
        confirm::{self, Action, ConfirmArgs},
        write::Executed,
        write_progress,
    },
    context::Context,
    failure::Failure,
    output::{self, Form},
    prompt,
};
use clap::{Args, Subcommand};
use holdfast_api::{
    ApproveRequest, ChangeEdit, ChangeRow, ChangeView, ChangesQuery, Code, CommentRequest, DraftRequest,
    EditBody, Outcome, RejectRequest, ScheduleRequest, StagedPublishRequest, WithdrawRequest, config_display,
    operation::Write, routes,
};
use holdfast_types::{ChangeId, ConfigKey, EventId, NamespacePath, Stages, limits};
use serde::Serialize;

#[derive(Debug, Args)]
pub struct DraftArgs {
    /// The namespace
    pub namespace: NamespacePath,
    #[command(flatten)]
    pub edits: EditsArgs,
    /// The title [default: the keys]
    #[arg(long, short = 'm', alias = "note", value_name = "TEXT")]
    pub title: Option<String>,
    /// Submit the change for review
    #[arg(long)]
    pub submit: bool,
}

#[derive(Debug, Args)]
pub struct ChangesArgs {
    /// Only list changes of this namespace
    pub namespace: Option<NamespacePath>,
    /// Only list changes that need my approval
    #[arg(long)]
    pub mine: bool,
    /// Also list published and withdrawn changes
    #[arg(long, short, conflicts_with = "mine")]
    pub all: bool,
}

#[derive(Debug, Subcommand)]
pub enum ChangeVerb {
    /// Show the difference and the history of a change
    #[command(add = Uses::READ | Uses::ORG)]
    Show {
        /// The id of the change or its last characters [default: the only open change]
        change: Option<String>,
    },
}

#[derive(Debug, Args)]
pub struct EditArgs {
    /// The id of the change or its last characters [default: the only open change]
    pub change: Option<String>,
    #[command(flatten)]
    pub edits: EditsArgs,
    /// Remove this key from the change
    #[arg(long, value_name = "KEY")]
    pub drop: Vec<ConfigKey>,
    /// A new title
    #[arg(long, short = 'm', value_name = "TEXT")]
    pub title: Option<String>,
    /// Rebase the change on the present values
    #[arg(long)]
    pub rebase: bool,
    /// Submit the change for review
    #[arg(long)]
    pub submit: bool,
    #[command(flatten)]
    pub yes: YesArgs,
}

/// A change, and its confirmation if it is not named.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// The id of the change or its last characters [default: the only one that is possible]
    pub change: Option<String>,
    #[command(flatten)]
    pub yes: YesArgs,
}

#[derive(Debug, Args)]
pub struct PublishArgs {
    #[command(flatten)]
    pub target: ChangeArgs,
    /// Roll the release out in these stages, as in 'canary-1;10%:10m;50%:30m'; '' for all clients at once [default: the
    /// stages of the namespace]
    #[arg(long, value_name = "STAGES")]
    pub stages: Option<Stages>,
}

#[derive(Debug, Args)]
pub struct ScheduleArgs {
    #[command(flatten)]
    pub target: ChangeArgs,
    /// The time, as in 2026-11-20T09:00:00Z, or a delay, as in 2h
    #[arg(long, value_name = "TIME", required_unless_present = "never")]
    pub at: Option<When>,
    /// Cancel the schedule
    #[arg(long, conflicts_with = "at")]
    pub never: bool,
}

/// Suggests the next command.
pub fn suggest_next(context: &Context, text: &str) {
    context.form.note(&format!("next: {text}"));
}

/// `holdfast config draft`
pub async fn draft(context: &Context, args: DraftArgs) -> Result<(), Failure> {
    let DraftArgs { namespace, edits: given, title, submit } = args;
    let edits = edits::read(context, &namespace, &given).await?;
    if edits.is_empty() {
        let what = "there is nothing to write: name a key and its value";
        return Err(Failure::usage(what, format!("holdfast config draft {namespace} db/pool=20")));
    }
    require_one_write(context, submit)?;

    let request = DraftRequest { title: title.unwrap_or_else(|| title_of(&edits)), edits };
    let done = context.write(routes::DRAFT, &[&context.org, &namespace], &request).await?;
    match done.receipt.result.change {
        Some(id) => print_draft(context, id, done, submit).await,
        None => write_progress::print_receipt(context, done).await,
    }
}

/// A request id names one write.
fn require_one_write(context: &Context, submit: bool) -> Result<(), Failure> {
    if !submit || !context.has_given_request_id() {
        return Ok(());
    }
    let what = "--submit is a second write, and --request-id names only one";
    Err(Failure::usage(what, "omit --submit, and submit with another request id"))
}

/// The first keys of a change.
pub fn title_of(edits: &[EditBody]) -> String {
    let keys: Vec<&str> = edits.iter().take(3).map(|edit| edit.key.as_str()).collect();
    match edits.len() - keys.len() {
        0 => keys.join(", "),
        more => format!("{} and {more} more", keys.join(", ")),
    }
}

/// Submits a new draft, or prints its receipt. It stays if submitting fails.
async fn print_draft(
    context: &Context,
    id: ChangeId,
    drafted: Executed,
    submit: bool,
) -> Result<(), Failure> {
    if !submit {
        write_progress::print_receipt(context, drafted).await?;
        suggest_next(context, &format!("holdfast config submit {}", output::handle(id)));
        return Ok(());
    }
    context.form.note(&format!("Drafted the change {}.", output::handle(id)));
    write(context, id, routes::CHANGE_SUBMIT, &()).await.map_err(|mut failure| {
        let state = match failure.problem.outcome {
            Outcome::Unknown => "is written, and may be submitted",
            _ => "is written, but not submitted",
        };
        failure.problem.detail.insert_str(0, &format!("change {id} {state}: "));
        failure.or_hint(format!("holdfast config submit {id}"))
    })
}

/// Changes the values or the title of an open change, and submits it if `--submit` is given.
pub async fn edit(context: &Context, args: EditArgs) -> Result<(), Failure> {
    let EditArgs { mut change, edits: mut edit_args, drop, title, rebase, submit, yes } = args;
    require_one_write(context, submit)?;

    // The id of the change is optional. If the first argument cannot be an id, it is the first value to set.
    let first_value = change.take_if(|word| !change_id::may_be_id_or_suffix(word));
    if let Some(value) = first_value {
        edit_args.values.insert(0, value);
    }
    let view = change_id::view(context, change.as_deref(), Purpose::Show).await?;
    let id = view.change.id;
    let edits = edits::read(context, &view.change.namespace, &edit_args).await?;

    let has_work = !edits.is_empty() || !drop.is_empty() || title.is_some() || rebase;
    if !has_work {
        let what = "there is nothing to change: name a value, --drop, --title or --rebase";
        let hint = if submit {
            format!("holdfast config submit {id} submits it as it is")
        } else {
            format!("holdfast config edit {id} --rebase")
        };
        return Err(Failure::usage(what, hint));
    }

    // If the user has not named the change, have them confirm the change that was chosen.
    if change.is_none() {
        confirm_unnamed(context, &view, yes, "edit")?;
    }

    let edit = ChangeEdit { title, edits, drop, rebase };
    let done = context.write(routes::CHANGE_EDIT, &[&context.org, &id], &edit).await?;
    print_draft(context, id, done, submit).await
}

/// `holdfast config changes`, newest first
pub async fn list(context: &Context, args: ChangesArgs) -> Result<(), Failure> {
    let ChangesArgs { namespace, mine, all } = args;
    let query = ChangesQuery { namespace, mine, open: !all, ..ChangesQuery::default() };
    let rows = context.rows_with(routes::CHANGES, &[&context.org], &query).await?;

    let none = match (mine, all) {
        (true, _) => "no change waits for your approval",
        (false, true) => "no changes",
        (false, false) => "no change is open; draft one with: holdfast config draft NAMESPACE KEY=VALUE",
    };
    let headings = ["CHANGE", "NAMESPACE", "STAGE", "KEYS", "AUTHOR", "UPDATED", "TITLE"];
    output::list(context.form, &rows, &headings, none, |row| {
        vec![
            output::handle(row.id),
            row.namespace.to_string(),
            stage(row),
            row.keys.to_string(),
            row.author.name.clone(),
            output::time(row.changed),
            row.title.clone(),
        ]
    });
    Ok(())
}

/// The stage of a change, and what it waits for.
fn stage(row: &ChangeRow) -> String {
    if let Some(release) = row.release {
        return format!("release {release}");
    }

    let mut parts = vec![row.stage.as_str().to_owned()];
    if row.awaits_approvals() {
        parts.push(format!("{} of {}", row.approvals, row.needed));
    }
    if let Some(due) = row.scheduled {
        parts.push(format!("due {}", output::time(due)));
    }
    if row.suspended.is_some() {
        parts.push("suspended".to_owned());
    }
    parts.join(", ")
}

/// `holdfast config change show`
pub async fn show(context: &Context, change: Option<String>) -> Result<(), Failure> {
    let view = change_id::view(context, change.as_deref(), Purpose::Show).await?;
    context.form.print(&view, || describe(&view).iter().for_each(|line| output::line(line)));
    Ok(())
}

/// The change for a step. If it was not named, it is shown and must be confirmed.
async fn select(
    context: &Context,
    args: &ChangeArgs,
    purpose: Purpose,
    step: &str,
) -> Result<ChangeId, Failure> {
    let named = args.change.as_deref();
    if named.is_some() {
        return change_id::find(context, named, purpose).await;
    }
    let view = change_id::view(context, None, purpose).await?;
    confirm_unnamed(context, &view, args.yes, step)?;
    Ok(view.change.id)
}

/// Shows a change that was not named, and asks whether it is the right one.
fn confirm_unnamed(context: &Context, view: &ChangeView, yes: YesArgs, step: &str) -> Result<(), Failure> {
    preview(context, view);
    let question = format!("{step} this change of {}?", view.change.namespace);
    let hint = format!("the same command with {}, if that is meant, or with --yes", view.change.id);
    prompt::confirm(yes, &question).map_err(|failure| failure.with_hint(hint))
}

/// Shows a change before a question.
fn preview(context: &Context, view: &ChangeView) {
    if context.form.is_text() {
        describe(view).iter().for_each(|line| output::note(line));
    }
}

fn describe(view: &ChangeView) -> Vec<String> {
    let change = &view.change;
    let namespace = &change.namespace;
    let revision = change.revision;
    let author = &change.author.name;
    let mut lines = vec![
        format!("{}  {}", change.id, change.title),
        format!("{namespace}  {}  revision {revision}  by {author}", stage(change)),
    ];
    if let Some(why) = &change.suspended {
        lines.push(format!("suspended: {why}"));
    }
    if let Some(until) = &change.waiting {
        lines.push(format!("waits {until}"));
    }

    lines.push(String::new());
    lines.extend(config_display::difference(view));

    lines.push(String::new());
    for step in &view.steps {
        let actor = step.by.as_ref().map_or("automatic", |by| by.name.as_str());
        let text = if step.text.is_empty() { String::new() } else { format!(": {}", step.text) };
        lines.push(format!("{}  {actor}  {}{text}", output::time(step.at), step.label()));
    }
    lines
}

/// Sends a write about a change, and prints its receipt and the next command.
async fn write<I: Serialize>(
    context: &Context,
    change: ChangeId,
    operation: Write<I>,
    body: &I,
) -> Result<(), Failure> {
    let sent = context.write(operation, &[&context.org, &change], body).await;
    let done = sent.map_err(|failure| with_hint(failure, change))?;

    let after = done.receipt.event;
    let in_stages = rollout::has_started(&done);
    let mut events = done.receipt.events.iter().map(|event| event.kind.as_str());
    let in_review = events.any(|kind| ["change.submitted", "change.approved"].contains(&kind));
    write_progress::print_receipt(context, done).await?;

    if in_review && context.form.is_text() {
        suggest_review_step(context, change, after).await;
    }
    // The command has succeeded, whether this can be read or not.
    if in_stages && let Ok(view) = context.read(routes::CHANGE, &[&context.org, &change]).await {
        suggest_next(context, &format!("holdfast config rollout show {}", view.change.namespace));
    }
    Ok(())
}

/// Suggests an approval or the publication.
async fn suggest_review_step(context: &Context, change: ChangeId, after: EventId) {
    let query = ChangesQuery { open: true, at_least: Some(after), ..ChangesQuery::default() };
    let open = context.rows_with(routes::CHANGES, &[&context.org], &query).await.unwrap_or_default();
    let Some(row) = open.iter().find(|row| row.id == change) else { return };
    if row.approvals < row.needed {
        suggest_next(context, &format!("ask a reviewer to run: holdfast config approve {change}"));
    } else {
        suggest_next(context, &format!("holdfast config publish {change}"));
    }
}

/// Adds the command that resolves a refusal.
fn with_hint(failure: Failure, change: ChangeId) -> Failure {
    let hint = match failure.problem.code {
        Code::BaseMoved => format!(
            "holdfast config change show {change} (then, to keep it: holdfast config edit {change} --rebase --submit)"
        ),
        Code::ApprovalsMissing => format!("ask a reviewer to run: holdfast config approve {change}"),
        Code::FourEyes => format!("ask another reviewer to run: holdfast config approve {change}"),
        Code::SchemaViolated => format!("holdfast config edit {change} KEY=VALUE --submit"),
        _ => return failure,
    };
    failure.with_hint(hint)
}

/// `holdfast config submit`
pub async fn submit(context: &Context, args: &ChangeArgs) -> Result<(), Failure> {
    let change = select(context, args, Purpose::Submit, "submit").await?;
    write(context, change, routes::CHANGE_SUBMIT, &()).await
}

/// `holdfast config comment`
pub async fn comment(context: &Context, change: &str, text: String) -> Result<(), Failure> {
    let change = change_id::find(context, Some(change), Purpose::Show).await?;
    write(context, change, routes::CHANGE_COMMENT, &CommentRequest { text }).await
}

/// `holdfast config approve`
pub async fn approve(context: &Context, args: &ChangeArgs) -> Result<(), Failure> {
    let view = change_id::view(context, args.change.as_deref(), Purpose::Review).await?;
    let id = view.change.id;
    let revision = view.change.revision;
    let Some(hash) = view.change.hash.clone() else {
        let what = format!("change {id} was never submitted, so there is nothing to approve");
        return Err(Failure::new(Code::Conflict, what, format!("holdfast config submit {id}")));
    };
    preview(context, &view);
    prompt::confirm(args.yes, &format!("approve revision {revision} as shown?"))?;
    write(context, id, routes::CHANGE_APPROVE, &ApproveRequest { revision, hash }).await
}

/// `holdfast config reject`
pub async fn reject(context: &Context, args: &ChangeArgs, reason: String) -> Result<(), Failure> {
    let view = change_id::view(context, args.change.as_deref(), Purpose::Review).await?;
    if args.change.is_none() {
        confirm_unnamed(context, &view, args.yes, "reject")?;
    }
    let request = RejectRequest { revision: view.change.revision, reason };
    write(context, view.change.id, routes::CHANGE_REJECT, &request).await
}

/// `holdfast config withdraw`
pub async fn withdraw(context: &Context, change: &str, reason: String) -> Result<(), Failure> {
    let change = change_id::find(context, Some(change), Purpose::Show).await?;
    write(context, change, routes::CHANGE_WITHDRAW, &WithdrawRequest { reason }).await
}

/// `holdfast config schedule`
pub async fn schedule(context: &Context, args: ScheduleArgs) -> Result<(), Failure> {
    let step = if args.at.is_some() { "schedule" } else { "unschedule" };
    let change = select(context, &args.target, Purpose::Publish, step).await?;
    let at = match args.at {
        Some(When::At(at)) => Some(at),
        Some(when) => {
            let at = when.after(context.time().await?);
            when.note_zone("--at", at);
            Some(at)
        }
        None => None,
    };
    write(context, change, routes::CHANGE_SCHEDULE, &ScheduleRequest { at }).await?;
    if let (Some(at), Form::Text) = (at, context.form) {
        output::note(&format!(
            "The change will be published at {}. If that fails, the change is suspended.",
            output::time(at)
        ));
    }
    Ok(())
}

/// `holdfast config publish`
pub async fn publish(context: &Context, args: PublishArgs) -> Result<(), Failure> {
    let change = select(context, &args.target, Purpose::Publish, "publish").await?;
    match args.stages {
        Some(stages) => {
            write(context, change, routes::CHANGE_ROLLOUT, &StagedPublishRequest { stages }).await
        }
        None => write(context, change, routes::CHANGE_PUBLISH, &()).await,
    }
}

/// `holdfast config break-glass`
pub async fn break_glass(
    context: &Context,
    change: &str,
    reason: String,
    confirm: ConfirmArgs,
) -> Result<(), Failure> {
    if reason.len() > limits::CONFIG_COMMENT_BYTES {
        let what = format!(
            "the reason has {} bytes, and the limit is {}",
            reason.len(),
            limits::CONFIG_COMMENT_BYTES
        );
        return Err(Failure::usage(what, "use a shorter one"));
    }

    let change = change_id::find(context, Some(change), Purpose::Show).await?;
    let org = &context.org;
    let command = format!("config break-glass {change} --org {org}");
    let path = routes::CHANGE_BREAK_GLASS.filled(&[org.to_string(), change.to_string()]);
    confirm::run(context, Action::for_request(&command, path, &reason), confirm).await
}
