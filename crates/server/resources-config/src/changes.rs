//! Changes of configuration: draft, review, publish.
//!
//! The role decides who may write. Who may approve and publish depends on the namespace's settings, which the domain
//! checks; so the routes are open to every role on the namespace.

use crate::{
    change_to_api, from_api,
    namespace_requests::{NamespaceRef, find_namespace, unconditional},
    next_steps, rollouts,
};
use axum::extract;
use holdfast_api::{
    ActRequest, AffectedRow, ApproveRequest, ChangeEdit, ChangeQuery, ChangeRow, ChangeView, ChangesQuery,
    Code, CommentRequest, DraftRequest, EditBody, Override, Page, Problem, RejectRequest, ScheduleRequest,
    StagedPublishRequest, WithdrawRequest,
};
use holdfast_domain::{
    Command, Confirmation, Confirmed, Content, Context, State,
    config::{ChangeStep, ConfigCommand, Edit, Put, Stage},
    state::{Change, Namespace, Reader},
    view::Configs,
};
use holdfast_server_http::{
    ActionPreview, ApiError, Caller, GuardedAction, Http, Path, Permission, Prepared, Query, Read, Reason,
    Result, Versioned, Write, bound, confirmation::ACTION_LISTED_INSTANCES_MAX, missing, proof, read,
    refused, submission,
};
use holdfast_server_services::config_to_api;
use holdfast_types::{ChangeId, NamespaceId, NamespacePath, OrgId, ValueKind, hex, limits};
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns the view of configuration. It waits a while for the view to reach the state, and then takes it as it is.
async fn config_history(http: &Http, state: &State) -> Configs {
    let _late = http.core.wait_for(state.head).await;
    http.core.with_views(|views| views.config().clone())
}

/// `GET …/changes`: lists the changes of an org, newest first.
pub(crate) async fn list(read: Read<ChangesQuery>, org: OrgId) -> Result<Page<ChangeRow>> {
    let Read { http, caller, state, query, .. } = read;
    let past = config_history(&http, &state).await;

    let mut only_namespace = None;
    if let Some(path) = &query.namespace {
        caller.must_reach(&state, state.named_namespace_scope(org, path))?;
        only_namespace = Some(find_namespace(&state, org, path.as_str())?.id);
    }
    let before = query.cursor.as_deref().map(parse_cursor).transpose()?;
    let limit = query.limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
    let now = http.core.now();

    // Search the smallest collection that can answer the query. The state has only the open changes, which are few.
    let newest_first: Box<dyn Iterator<Item = ChangeId> + '_> = if query.open || query.mine {
        Box::new(state.config.changes.keys().rev().copied())
    } else if let Some(namespace) = only_namespace {
        Box::new(past.changes_of(namespace).map(|(id, _)| id))
    } else {
        Box::new(past.changes.keys().rev().copied())
    };

    let mut ids = Vec::new();
    let mut next = None;
    for id in newest_first.filter(|id| before.is_none_or(|before| *id < before)) {
        let Some(change) = past.changes.get(&id) else { continue };
        let is_open = !matches!(change.stage, Stage::Published | Stage::Withdrawn);
        let is_in_namespace = only_namespace.is_none_or(|namespace| change.namespace == namespace);
        if !is_in_namespace || !is_shown(&state, &past, &caller, org, change.namespace) {
            continue;
        }
        if query.open && !is_open {
            continue;
        }
        if query.mine && !awaits_approval_by(&state, &caller, id, now) {
            continue;
        }

        if ids.len() == limit {
            next = ids.last().map(ToString::to_string);
            break;
        }
        ids.push(id);
    }

    let rows = ids.into_iter().filter_map(|id| change_to_api::change(&state, &past, id, now)).collect();
    Ok(Page { rows, next })
}

fn parse_cursor(cursor: &str) -> Result<ChangeId> {
    cursor.parse().map_err(|_| {
        Problem::new(Code::InvalidRequest, "invalid cursor for this list").with_path("cursor").into()
    })
}

fn awaits_approval_by(state: &State, caller: &Caller, id: ChangeId, now: holdfast_types::Timestamp) -> bool {
    let change = state.config.changes.get(&id);
    change.is_some_and(|change| holdfast_domain::can_approve(state, change, caller.actor(), now))
}

/// Whether a namespace, which may be deleted, is in this org and the caller may read it.
fn is_shown(state: &State, past: &Configs, caller: &Caller, org: OrgId, namespace: NamespaceId) -> bool {
    let path = match state.config.namespaces.get(&namespace) {
        Some(record) => Some(&record.path),
        None => past.namespaces.get(&namespace).map(|deleted| &deleted.path),
    };
    let scope = path.and_then(|path| state.named_namespace_scope(org, path));
    state.config.owners.get(&namespace) == Some(&org)
        && scope.is_some_and(|scope| caller.may(state, Permission::Read, &scope))
}

fn no_change(id: &str) -> ApiError {
    missing(format_args!("change {id}"))
}

/// `GET …/changes/{change}`: describes a change, with one page of its differences.
pub(crate) async fn show(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Path((org_name, id_text)): Path<(String, String)>,
    Query(query): Query<ChangeQuery>,
) -> Result<Versioned<ChangeView>> {
    let state = read::fresh(&http, query.at_least).await?;
    let org = caller.org(&state, &org_name)?;
    let past = config_history(&http, &state).await;

    let id: ChangeId = id_text.parse().map_err(|_| no_change(&id_text))?;
    let stored = match past.changes.get(&id) {
        Some(stored) if is_shown(&state, &past, &caller, org, stored.namespace) => stored.clone(),
        _ => return Err(no_change(&id_text)),
    };
    let row = change_to_api::change(&state, &past, id, http.core.now()).ok_or_else(|| no_change(&id_text))?;

    let head = state.head;
    let etag = row.event;
    let steps = change_to_api::steps(&state, &stored);
    let open_steps = next_steps::of(&http, &caller, &state, id);
    let affected = state.config.changes.get(&id).map(|open| affected_envs(&state, &caller, org, open));

    // Older values are read from the log on disk, so this runs on a blocking thread.
    let core = http.core.clone();
    let reading = tokio::task::spawn_blocking(move || {
        let change = change_to_api::StoredChange { id, row: &stored };
        change_to_api::difference(&core, &state, &past, change, query.cursor.as_ref())
    });
    let difference = reading.await.map_err(|error| unreadable(id, error.to_string()))?;
    let (edits, next) = difference.map_err(|error| unreadable(id, error.to_string()))?;

    Ok(Versioned::new(head, ChangeView { change: row, edits, next, steps, open_steps, affected })
        .tagged(etag))
}

fn unreadable(id: ChangeId, why: String) -> ApiError {
    tracing::error!(why, %id, "the values of a change cannot be read");
    refused(Code::Internal, "the log cannot be read; see the server's log output")
}

/// Lists the environments that would get a value from a change, as far as the caller may read them.
fn affected_envs(state: &State, caller: &Caller, org: OrgId, change: &Change) -> Vec<AffectedRow> {
    let mut rows = Vec::new();
    for id in state.env_names.values() {
        let Some(env) = state.envs.get(id) else { continue };
        let Some(app) = state.apps.get(&env.app).filter(|app| app.org == org) else { continue };

        let releases = [env.serving, env.rolling].into_iter().filter_map(|deploy| state.release_of(deploy));
        let mut paths = releases.flat_map(|release| &release.manifest.config.namespaces);
        if let Some(path) = paths.find(|path| is_affected(state, org, path, change))
            && caller.reaches(state, state.env_scope(*id))
        {
            rows.push(AffectedRow { app: app.name.clone(), env: env.name.clone(), namespace: path.clone() });
        }
    }

    rows.sort();
    rows.truncate(limits::PAGE_ROWS);
    rows
}

/// Whether the readers of a namespace get a key of a change, with no override in between.
fn is_affected(state: &State, org: OrgId, path: &NamespacePath, change: &Change) -> bool {
    let Some((id, _)) = state.config.at(org, path) else { return false };
    let view = state.config.seen(id, Reader::Newest);
    state.config.chain(id).any(|(ancestor, _)| ancestor == change.namespace)
        && change.edits.keys().any(|key| view.reads(change.namespace, key))
}

/// Converts edits to the domain.
fn edits(
    state: &State,
    namespace: NamespaceId,
    draft: Option<&Change>,
    bodies: Vec<EditBody>,
) -> Result<Vec<Edit>> {
    from_api::edits(state, namespace, draft, bodies).map_err(|(key, unfit)| {
        let detail = format!("invalid value for {key}: {unfit}");
        Problem::new(Code::InvalidValue, detail).with_path(key.to_string()).into()
    })
}

/// `POST …/config/{namespace}/changes`
pub(crate) async fn draft(write: Write<DraftRequest>, namespace_ref: NamespaceRef) -> Result<Prepared> {
    unconditional(&write.precondition, "use `expect` to give the required version of each key")?;
    let namespace = namespace_ref.id;
    let DraftRequest { title, edits: bodies } = write.body;
    let edits = edits(&write.state, namespace, None, bodies)?;
    let command = Command::Config(ConfigCommand::Draft { namespace, title: title.into(), edits });
    Ok(Prepared::new(command).with_namespace(namespace_ref.record.path.clone()))
}

/// Finds an open change.
fn open<'s>(
    http: &Http,
    state: &'s State,
    caller: &Caller,
    org: OrgId,
    change: &str,
) -> Result<(ChangeId, &'s Arc<Change>, &'s Arc<Namespace>)> {
    let id: ChangeId = change.parse().map_err(|_| no_change(change))?;
    let past = http.core.with_views(|views| views.config().clone());
    if let Some(stored) = state.config.changes.get(&id)
        && is_shown(state, &past, caller, org, stored.namespace)
        && let Some(namespace) = state.config.namespaces.get(&stored.namespace)
    {
        caller.must_reach(state, state.namespace_scope(stored.namespace))?;
        return Ok((id, stored, namespace));
    }

    // The history may still have the change, and then the error says what has become of it.
    let closed = past.changes.get(&id).filter(|closed| is_shown(state, &past, caller, org, closed.namespace));
    let Some(closed) = closed else { return Err(no_change(change)) };
    let path = &past.namespaces.get(&closed.namespace).ok_or_else(|| no_change(change))?.path;
    let detail = match closed.release {
        Some(release) => format!("change {id} of {path} is published: it is release {release}"),
        None => format!("change {id} of {path} is {}", closed.stage.as_str()),
    };
    Err(Problem::new(Code::Conflict, detail).with_hint("draft another one").into())
}

/// Converts a step of an open change; `make` creates it from the body and the change.
fn step<T>(
    write: Write<T>,
    org: OrgId,
    make: impl FnOnce(&State, &Change, T) -> Result<ChangeStep>,
) -> Result<Prepared> {
    let (id, stored, namespace) = open(&write.http, &write.state, &write.caller, org, &write.path["change"])?;
    let path = &namespace.path;
    write.precondition.check(Some(stored.changed)).map_err(|error| error.about(path))?;
    let step = make(&write.state, stored, write.body).map_err(|error| error.about(path))?;
    let command = Command::Config(ConfigCommand::Change { change: id, step });
    Ok(Prepared::new(command).with_namespace(path.clone()))
}

/// `POST …/changes/{change}`
pub(crate) async fn edit(write: Write<ChangeEdit>, org: OrgId) -> Result<Prepared> {
    step(write, org, |state, draft, ChangeEdit { title, edits: bodies, drop, rebase }| {
        let edits = edits(state, draft.namespace, Some(draft), bodies)?;
        Ok(ChangeStep::Edit { title: title.map(Into::into), edits, drop, rebase })
    })
}

/// `POST …/changes/{change}/submit`
pub(crate) async fn submit(write: Write, org: OrgId) -> Result<Prepared> {
    step(write, org, |_, _, ()| Ok(ChangeStep::Submit))
}

/// `POST …/changes/{change}/comment`
pub(crate) async fn comment(write: Write<CommentRequest>, org: OrgId) -> Result<Prepared> {
    step(write, org, |_, _, CommentRequest { text }| Ok(ChangeStep::Comment { text: text.into() }))
}

/// `POST …/changes/{change}/approve`
pub(crate) async fn approve(write: Write<ApproveRequest>, org: OrgId) -> Result<Prepared> {
    step(write, org, |_, _, ApproveRequest { revision, hash }| {
        Ok(ChangeStep::Approve { revision, hash: parse_hash(&hash)? })
    })
}

/// Parses the hash of the reviewed content.
fn parse_hash(text: &str) -> Result<[u8; 32]> {
    hex::decode(&text.to_ascii_lowercase()).ok_or_else(|| {
        let problem = Problem::new(
            Code::InvalidRequest,
            "invalid hash: expected the 64 hexadecimal digits shown with the change",
        );
        problem.with_path("hash").into()
    })
}

/// `POST …/changes/{change}/reject`
pub(crate) async fn reject(write: Write<RejectRequest>, org: OrgId) -> Result<Prepared> {
    step(write, org, |_, _, RejectRequest { revision, reason }| {
        Ok(ChangeStep::Reject { revision, reason: reason.into() })
    })
}

/// `POST …/changes/{change}/withdraw`
pub(crate) async fn withdraw(write: Write<WithdrawRequest>, org: OrgId) -> Result<Prepared> {
    step(write, org, |_, _, WithdrawRequest { reason }| Ok(ChangeStep::Withdraw { reason: reason.into() }))
}

/// `POST …/changes/{change}/schedule`
pub(crate) async fn schedule(write: Write<ScheduleRequest>, org: OrgId) -> Result<Prepared> {
    step(write, org, |_, _, ScheduleRequest { at }| Ok(ChangeStep::Schedule { at }))
}

/// `POST …/changes/{change}/publish`
pub(crate) async fn publish(write: Write, org: OrgId) -> Result<Prepared> {
    step(write, org, |_, _, ()| Ok(ChangeStep::Publish))
}

/// `POST …/changes/{change}/rollout`
pub(crate) async fn publish_in_stages(write: Write<StagedPublishRequest>, org: OrgId) -> Result<Prepared> {
    step(write, org, |_, _, StagedPublishRequest { stages }| {
        Ok(ChangeStep::PublishInStages { stages: rollouts::check_stages(stages)? })
    })
}

/// `POST …/changes/{change}/break-glass`: publishes without approval.
pub(crate) async fn break_glass(write: Write<ActRequest>, org: OrgId) -> Result<GuardedAction> {
    let http = &write.http;
    let state = &write.state;
    let (id, stored, namespace) = open(http, state, &write.caller, org, &write.path["change"])?;
    write.precondition.check(Some(stored.changed)).map_err(|error| error.about(&namespace.path))?;

    let shown = Content::of_change(state, id);
    let trial =
        dry_run(http, &write.caller, state, |confirmed| break_glass_command(id, shown.clone(), confirmed));
    let preview = match trial {
        Ok(()) => Ok(explain_break_glass(state, stored, namespace, &shown, http.core.now())),
        Err(error) => Err(error.about(&namespace.path)),
    };

    let name = format!("config break-glass {id} of {}", namespace.path);
    Ok(GuardedAction::new(name, preview, move |confirmed| break_glass_command(id, shown, confirmed)))
}

fn break_glass_command(change: ChangeId, shown: Content, confirmed: Confirmed) -> Command {
    Command::Config(ConfigCommand::Change { change, step: ChangeStep::BreakGlass { shown, confirmed } })
}

/// Checks whether the change could be published now, before explaining it.
fn dry_run(
    http: &Http,
    caller: &Caller,
    state: &State,
    command: impl FnOnce(Confirmed) -> Command,
) -> Result<()> {
    let now = http.core.now();
    let actor = caller.actor();
    let placeholder = Confirmed {
        actor,
        kind: Confirmation::Script,
        acknowledged: Vec::new(),
        reason: "to see whether it is possible".to_owned(),
        at: now,
    };
    let context = Context { now, actor, judged: None, request: None, cause: None, random: 0 };
    match holdfast_domain::decide(state, &command(placeholder), &context) {
        Err(rejection) if !rejection.is_undecided() => Err(submission::would_be_refused(&rejection)),
        _ => Ok(()),
    }
}

/// Describes a publication without review for the user who has to confirm it.
fn explain_break_glass(
    state: &State,
    change: &Change,
    namespace: &Namespace,
    content: &Content,
    now: holdfast_types::Timestamp,
) -> ActionPreview {
    let (has, needed) = holdfast_domain::approvals(state, change, now);
    let path = &namespace.path;
    let release = namespace.release + 1;
    let listed_edits = change.edits.values().take(ACTION_LISTED_INSTANCES_MAX);
    let facts = listed_edits.map(|proposed| fact(&proposed.edit)).collect();

    ActionPreview {
        will: vec![
            format!(
                "This publishes {:?} to all clients immediately, as release {release} of {path}.",
                change.title
            ),
            format!("It has {has} of the {needed} approvals that {path} requires. The rest are skipped."),
            "The log, the audit log and an alert record the skipped review, your name and your reason."
                .to_owned(),
        ],
        touches: vec![format!(
            "This affects {} keys of {path}, and the namespaces that inherit them. Other changes to \
             these keys lose their approvals.",
            change.edits.len()
        )],
        irreversible: vec![format!(
            "Clients of {path} may read the new values immediately. Rolling back to release {} creates another release.",
            namespace.release
        )],
        invariants: vec![proof("append_only", "all earlier releases are kept and can be restored")],
        overrides: vec![Override {
            invariant: "published_as_approved".to_owned(),
            type_this: format!("{path} without review"),
        }],
        facts: Value::Array(facts),
        state: bound(content),
        reason: Reason::Required,
        ..ActionPreview::default()
    }
}

/// A shortened edit for the explanation.
fn fact(edit: &holdfast_domain::config::VersionedEdit) -> Value {
    let becomes = match &edit.put {
        Put::Set(value) => {
            let text = match config_to_api::json(value) {
                Value::Null if value.kind == ValueKind::Secret => "a secret".to_owned(),
                Value::String(text) => text,
                other => other.to_string(),
            };
            let line: String = text.chars().take(PREVIEW_CHARS).collect();
            if line.len() < text.len() { format!("{line}… ({} bytes)", text.len()) } else { line }
        }
        Put::Delete => "deleted".to_owned(),
        Put::Inherit => "as inherited".to_owned(),
    };
    json!({ "key": edit.key.as_str(), "version": edit.base + 1, "becomes": becomes })
}

/// Maximum characters of a value in an explanation.
const PREVIEW_CHARS: usize = 80;
