//! Staged releases and their clients.

use crate::{
    edits::{convert_edits, with_conditions},
    namespace_requests::{NamespaceRef, expected_change, unconditional},
    watch::as_client,
};
use axum::extract;
use holdfast_api::{
    ClientHeard, ClientHeartbeat, ClientRow, Code, Page, Problem, RolloutAct, RolloutAnswer, RolloutRequest,
    RolloutRow, StageRow, StagedWriteRequest, StagesRequest,
};
use holdfast_domain::{
    State,
    config::{ConfigCommand, RolloutStep},
    plan::{ClientReport, ClientReports},
    state::{Reader, Rollout},
};
use holdfast_server_core::heartbeats::{CONFIG_CLIENTS, CONFIG_CLIENTS_PER_CALLER_MAX, ReportError};
use holdfast_server_http::{
    ApiError, Caller, FromPath, Http, Path, PathParams, RawRequest, Read, Result, Versioned, Write, missing,
    refused,
};
use holdfast_server_services::config_to_api::by_whom;
use holdfast_types::{ClientId, Name, NamespaceId, NamespacePath, Stages, limits};
use std::sync::Arc;

/// `GET …/rollout`
pub(crate) async fn show(read: Read, namespace_ref: NamespaceRef) -> Result<RolloutAnswer> {
    let rollout = namespace_ref.record.rollout.as_deref().map(|rollout| row(&read.state, rollout));
    Ok(RolloutAnswer { stages: read.state.config.policy(namespace_ref.id).stages, rollout })
}

fn row(state: &State, rollout: &Rollout) -> RolloutRow {
    let stages = rollout.stages.as_slice().iter().map(|stage| StageRow {
        clients: stage.clients.iter().cloned().collect(),
        percent: stage.percent,
        bake: stage.bake,
    });

    // A paused rollout has no time for its next stage.
    let bake =
        if rollout.paused.is_some() { None } else { rollout.current_stage().and_then(|stage| stage.bake) };
    RolloutRow {
        release: rollout.release,
        older: rollout.older.0,
        stages: stages.collect(),
        stage: rollout.stage + 1,
        since: rollout.since,
        next: bake.map(|bake| rollout.since.plus(bake)),
        paused: rollout.paused.as_ref().map(ToString::to_string),
        by: by_whom(state, rollout.by),
        keys: rollout.before.keys().cloned().collect(),
        begun: rollout.begun,
    }
}

/// `POST …/rollout`
pub(crate) async fn step(write: Write<RolloutRequest>, namespace_ref: NamespaceRef) -> Result<ConfigCommand> {
    unconditional(
        &write.precondition,
        "use `release` and `stage` to give the expected state of the rollout",
    )?;
    let RolloutRequest { act, release, stage, why } = write.body;
    let why = Arc::from(why);
    let step = match act {
        RolloutAct::Promote => RolloutStep::Promote { stage: stage_index(stage)? },
        RolloutAct::Finish => RolloutStep::Finish,
        RolloutAct::Pause => RolloutStep::Pause { why },
        RolloutAct::Resume => RolloutStep::Resume,
        RolloutAct::Abort => RolloutStep::Abort { why },
    };
    Ok(ConfigCommand::Rollout { namespace: namespace_ref.id, release, step })
}

/// The stage that the caller has seen, counted from zero.
fn stage_index(stage: Option<u8>) -> Result<u8> {
    stage.and_then(|stage| stage.checked_sub(1)).ok_or_else(|| {
        let problem = Problem::new(Code::InvalidRequest, "the current stage is required");
        problem.with_path("stage").with_hint("holdfast config rollout show NAMESPACE").into()
    })
}

/// `POST …/rollout/write`
pub(crate) async fn write(
    write: Write<StagedWriteRequest>,
    namespace_ref: NamespaceRef,
) -> Result<ConfigCommand> {
    let namespace = namespace_ref.id;
    let StagedWriteRequest { edits, note, stages, only_if } = write.body;
    let edits = convert_edits(&write.state, &write.precondition, namespace, edits)?;
    let command =
        ConfigCommand::WriteInStages { namespace, edits, note: note.into(), stages: check_stages(stages)? };
    Ok(with_conditions(command, namespace, only_if))
}

/// Refuses numbers as client names: `10` without `%` would match no client, and then the release would go to all
/// clients.
pub(crate) fn check_stages(stages: Stages) -> Result<Stages> {
    let mut clients = stages.as_slice().iter().flat_map(|stage| &stage.clients);
    let number = clients.find(|client| client.as_str().bytes().all(|byte| byte.is_ascii_digit())).cloned();
    let Some(number) = number else { return Ok(stages) };

    let detail = format!("invalid client name {number} in the stages: it must not be a number");
    let problem = Problem::new(Code::InvalidRequest, detail).with_path("stages");
    Err(problem.with_hint("write a percentage as 10%").into())
}

/// `POST …/stages`
pub(crate) async fn stages(
    write: Write<StagesRequest>,
    namespace_ref: NamespaceRef,
) -> Result<ConfigCommand> {
    crate::namespaces::must_reach_descendants(&write.state, &write.caller, namespace_ref.id)?;
    let stages = write.body.stages.map(check_stages).transpose()?;
    let expect = expected_change(&write.precondition);
    Ok(ConfigCommand::SetStages { namespace: namespace_ref.id, stages, expect })
}

/// `POST …/clients`: a heartbeat, kept in the leader's memory only.
pub(crate) async fn report(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    path: PathParams,
    request: RawRequest,
) -> Result<Versioned<ClientHeard>> {
    let id = NamespaceRef::find(&http.core.state(), &caller, &path)?.id;
    record(&http, &caller, id, request.json()?)
}

/// `POST /v1/node/config/{org}/{namespace}`: a node is a client with its own name.
pub(crate) async fn report_of_node(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Path((org, path)): Path<(Name, NamespacePath)>,
    request: RawRequest,
) -> Result<Versioned<ClientHeard>> {
    let report: ClientHeartbeat = request.json()?;
    let state = http.core.state();
    let (org, client) = as_client(&state, &caller, &org, &path)?;
    let (id, _) = state.config.at(org, &path).ok_or_else(|| missing(format_args!("namespace {path}")))?;
    record(&http, &caller, id, ClientHeartbeat { client, ..report })
}

fn record(
    http: &Http,
    caller: &Caller,
    id: NamespaceId,
    report: ClientHeartbeat,
) -> Result<Versioned<ClientHeard>> {
    let ClientHeartbeat { client, event, release, trouble, stays } = report;
    let state = http.core.state();
    if trouble.as_ref().is_some_and(|message| message.len() > limits::CONFIG_CLIENT_ERROR_BYTES) {
        let detail = format!("the error message is longer than {} bytes", limits::CONFIG_CLIENT_ERROR_BYTES);
        return Err(Problem::new(Code::InvalidRequest, detail).with_path("trouble").into());
    }

    let (wanted, _) = state.config.seen(id, Reader::Client(client.as_str())).release();
    let by = caller.actor();
    let now = http.core.heartbeat_time();
    let report = ClientReport { by, since: now, at: now, event, release, trouble, stays };
    http.core
        .heartbeats()
        .clients()
        .record(id, client.clone(), report)
        .map_err(|why| not_recorded(&client, why))?;
    Ok(Versioned::new(state.head, ClientHeard { release: wanted }))
}

fn not_recorded(client: &ClientId, why: ReportError) -> ApiError {
    match why {
        ReportError::OtherReporter => {
            let detail = format!("another caller has recently reported as the client {client}");
            let hint = "give each client a unique name, or wait 2 minutes after its last report";
            Problem::new(Code::Conflict, detail).with_hint(hint).into()
        }
        ReportError::TooManyForReporter => {
            let max = CONFIG_CLIENTS_PER_CALLER_MAX;
            refused(Code::TooMany, format!("too many clients for one token (maximum {max})"))
        }
        ReportError::TooMany => {
            let max = CONFIG_CLIENTS;
            refused(Code::TooMany, format!("too many recently active clients (maximum {max})"))
        }
    }
}

/// `GET …/clients`: those of the namespace and of all that inherit from it.
pub(crate) async fn clients(read: Read, namespace_ref: NamespaceRef) -> Result<Page<ClientRow>> {
    let now = read.http.core.heartbeat_time();
    let clients = read.http.core.heartbeats().clients();
    Ok(read.page(clients.with_recent(now, |fleet| rows(&read, fleet, namespace_ref.id, now))))
}

fn rows(
    Read { state, caller, .. }: &Read,
    fleet: &ClientReports,
    id: NamespaceId,
    now: holdfast_types::Timestamp,
) -> Vec<(String, ClientRow)> {
    let mut rows = Vec::new();
    let mut pending = vec![id];
    while let Some(id) = pending.pop() {
        pending.extend(state.config.children_of(id));
        if !caller.reaches(state, state.namespace_scope(id)) {
            continue;
        }
        let Some(namespace) = state.config.namespaces.get(&id) else { continue };
        let Some(reports) = fleet.reports.get(&id) else { continue };

        for (client, heartbeat) in reports {
            let (wanted, _) = state.config.seen(id, Reader::Client(client.as_str())).release();
            let row = ClientRow {
                client: client.clone(),
                namespace: namespace.path.clone(),
                release: heartbeat.release,
                wanted,
                event: heartbeat.event,
                trouble: heartbeat.trouble.clone(),
                age_ms: now.since(heartbeat.at).as_ms(),
            };
            rows.push((format!("{} {client}", namespace.path), row));
        }
    }

    rows.sort_by(|(left, _), (right, _)| left.cmp(right));
    rows
}
