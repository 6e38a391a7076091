//! Moves of volumes to another node: what one would do, its start, its progress, and its cancellation.
//!
//! Progress comes from leases, which only the leader has. So it answers these reads.

use super::to_api::node_name;
use holdfast_api::{
    Code, DrainMoveRequest, DrainPlanQuery, MovePauseRequest, MovePlan, MoveQuery, MoveRequest, MoveRow,
    MoveState, MovingVolume, Page, PlannedMove, operation::Permission, rounded_duration, rounded_size,
};
use holdfast_domain::{
    Command, State,
    plan::{self, MoveWait, Observed},
    state::NodeState,
    volumes::{
        Rooms, VolumeCommand,
        moves::{self, Abandonment, Move, MoveCommand, MoveId, MoveOptions, MovePhase, Selection},
    },
};
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_http::{
    Caller, FromPath, Http, PathParams, Read, Result, Write,
    lookup::{self, EnvironmentRef},
    missing, refused,
    submission::would_be_refused,
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, NodeId, RoleScope, Timestamp,
    plan::RouteMatch,
    volume::{DesiredVolume, Origin},
    volume_move::Pace,
};
use std::collections::BTreeSet;

/// A move that a path names.
pub(crate) struct MoveRef {
    id: MoveId,
}

impl FromPath for MoveRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let env = EnvironmentRef::find(state, caller, path)?;
        let text = &path["id"];
        let Some((id, record)) = state.moves_of(env.id).find(|(id, _)| id.to_string() == *text) else {
            return Err(missing(format_args!("move {text}")).with_hint("holdfast move"));
        };

        // It is an operator's order.
        if record.is_of_drain {
            caller.must(state, Permission::Operate, &RoleScope::Cluster)?;
        }
        Ok(Self { id })
    }
}

/// A move off the node that a path names. An operator of the cluster needs no role in its org.
pub(crate) struct NodeMoveRef {
    id: MoveId,
}

impl FromPath for NodeMoveRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let node = NodeId::find(state, caller, path)?;
        let text = &path["id"];
        for (id, record) in &state.volumes.moves {
            if record.from == node && id.to_string() == *text {
                return Ok(Self { id: *id });
            }
        }
        Err(missing(format_args!("move {text}")).with_hint("holdfast nodes"))
    }
}

/// `GET …/envs/{env}/moves`
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<Page<MoveRow>> {
    let (observed, now) = read.http.core.observed();
    Ok(Page { rows: rows_of_env(&read.state, &observed, now, env.id), next: None })
}

/// `GET /v1/nodes/{node}/moves`
pub(crate) async fn list_of_node(read: Read, node: NodeId) -> Result<Page<MoveRow>> {
    let (observed, now) = read.http.core.observed();
    Ok(Page { rows: rows_of_node(&read.state, &observed, now, node), next: None })
}

/// `GET …/envs/{env}/moves/plan`
pub(crate) async fn plan(read: Read<MoveQuery>, env: EnvironmentRef) -> Result<MovePlan> {
    let state = &read.state;
    let (observed, _) = read.http.core.observed();
    let request = domain_request(state, env.id, &read.query)?;
    let planned =
        plan::plan_move(state, &observed, &request).map_err(|rejection| would_be_refused(&rejection))?;

    let mut answer = MovePlan::default();
    add_to_plan(&mut answer, state, &observed, &request, &planned);
    if request.selection == Selection::Environment && !planned.is_empty() {
        answer.notes.extend(staying_processes_note(state, &request, &planned));
    }
    Ok(answer)
}

/// `GET /v1/nodes/{node}/drain/plan`
pub(crate) async fn plan_drain(read: Read<DrainPlanQuery>, node: NodeId) -> Result<MovePlan> {
    let state = &read.state;
    let (observed, now) = read.http.core.observed();
    let to = read.query.to.as_ref().map(|text| lookup::node_named(state, text)).transpose()?;
    if to == Some(node) {
        return Err(refused(Code::InvalidRequest, "the data has to go to another node").with_path("to"));
    }

    let mut answer = MovePlan::default();
    for drained in plan::plan_drain(state, &observed, node, to, now) {
        match drained.plan {
            Ok((request, planned)) => add_to_plan(&mut answer, state, &observed, &request, &planned),
            Err(rejection) => answer.refusals.push(format!("{}: {rejection}", state.env_label(drained.env))),
        }
    }
    answer.under_way = rows_of_node(state, &observed, now, node);
    answer.under_way.retain(|row| !row.state.has_ended());
    answer.notes.extend(staying_volumes_note(state, node));
    Ok(answer)
}

/// Names the volumes that no drain moves, and that would be lost with the machine.
fn staying_volumes_note(state: &State, node: NodeId) -> Option<String> {
    let mut staying = Vec::new();
    for (id, volume) in state.volumes.on_node(node) {
        if volume.planned() != DesiredVolume::Deleted && state.lasting_snapshots(volume) > 0 {
            staying.push(format!("{} ({id}, the snapshots that users have taken)", volume.label));
            continue;
        }
        let goes_by_itself = volume.has_moved_intact() || volume.is_being_compared() || volume.is_pending;
        if volume.is_current() || goes_by_itself || volume.planned() == DesiredVolume::Deleted {
            continue;
        }
        let kind = if volume.desired == DesiredVolume::Deleted { "kept for an undelete" } else { "replaced" };
        staying.push(format!("{} ({id}, {kind})", volume.label));
    }
    if staying.is_empty() {
        return None;
    }

    let count = staying.len();
    staying.truncate(LISTED_NAMES_MAX);
    Some(format!(
        "Volumes that are not in use do not move, and the node cannot be removed while it has them. It has {count}: {}.",
        staying.join(", ")
    ))
}

/// `POST …/envs/{env}/moves`
pub(crate) async fn start(write: Write<MoveRequest>, env: EnvironmentRef) -> Result<Command> {
    let state = &write.state;
    let body = &write.body;
    // That takes from the other tenants of the two hosts.
    if body.pace == Pace::Unlimited {
        write.caller.must(state, Permission::Operate, &RoleScope::Cluster)?;
    }

    let mut request = domain_request(state, env.id, &body.query())?;
    request.options = options(body.pace, body.max_pause, body.deadline);
    checked_request(&write.http, state, request)
}

/// `POST /v1/nodes/{node}/moves`
pub(crate) async fn start_for_drain(write: Write<DrainMoveRequest>, node: NodeId) -> Result<Command> {
    let state = &write.state;
    let body = &write.body;
    let name = node_name(state, node);
    if state.nodes[&node].state == NodeState::Active {
        let hint = format!("holdfast nodes drain {name} --move-data");
        return Err(refused(Code::Conflict, format!("node {name} is not being drained")).with_hint(hint));
    }
    let Some(volume) = state.volumes.get(body.volume).filter(|volume| volume.node == node) else {
        return Err(missing(format_args!("volume {} on {name}", body.volume)).with_path("volume"));
    };

    let request = moves::MoveRequest {
        env: volume.env,
        selection: Selection::Environment,
        from: Some(node),
        to: target_node(state, &body.to)?,
        options: options(body.pace, body.max_pause, body.deadline),
        is_of_drain: true,
    };
    checked_request(&write.http, state, request)
}

fn options(pace: Pace, max_pause: Option<DurationMs>, deadline: Option<DurationMs>) -> MoveOptions {
    let default = MoveOptions::default();
    MoveOptions {
        pace,
        max_pause: max_pause.unwrap_or(default.max_pause),
        deadline: deadline.unwrap_or(default.deadline),
    }
}

/// The command for a request, if it passes the checks that need the leases of the nodes.
fn checked_request(http: &Http, state: &State, request: moves::MoveRequest) -> Result<Command> {
    let observed = http.core.heartbeats().snapshot();
    plan::plan_move(state, &observed, &request).map_err(|rejection| would_be_refused(&rejection))?;
    Ok(command(MoveCommand::Request { request, rooms: Rooms::of(&observed) }))
}

fn target_node(state: &State, text: &str) -> Result<NodeId> {
    lookup::node_named(state, text).map_err(|refusal| refusal.with_hint("holdfast nodes"))
}

/// `POST /v1/nodes/{node}/moves/{id}/cancel`
pub(crate) async fn cancel_for_drain(_: Write, found: NodeMoveRef) -> Result<Command> {
    Ok(command(MoveCommand::Abandon { id: found.id, why: Abandonment::Cancelled }))
}

/// `POST /v1/nodes/{node}/moves/{id}/pause`
pub(crate) async fn allow_pause_for_drain(
    write: Write<MovePauseRequest>,
    found: NodeMoveRef,
) -> Result<Command> {
    Ok(command(MoveCommand::AllowPause { id: found.id, max_pause: write.body.max_pause }))
}

/// `POST …/moves/{id}/cancel`
pub(crate) async fn cancel(_: Write, found: MoveRef) -> Result<Command> {
    Ok(command(MoveCommand::Abandon { id: found.id, why: Abandonment::Cancelled }))
}

/// `POST …/moves/{id}/pause`
pub(crate) async fn allow_pause(write: Write<MovePauseRequest>, found: MoveRef) -> Result<Command> {
    Ok(command(MoveCommand::AllowPause { id: found.id, max_pause: write.body.max_pause }))
}

const fn command(command: MoveCommand) -> Command {
    Command::Volume(VolumeCommand::Move(command))
}

/// Looks up the names of a request. The result has the default options.
fn domain_request(state: &State, env: EnvId, query: &MoveQuery) -> Result<moves::MoveRequest> {
    if query.to.is_empty() {
        return Err(refused(Code::InvalidRequest, "name the node that gets the data").with_path("to"));
    }
    let selection = match (&query.process, &query.volume) {
        (None, None) => Selection::Environment,
        (Some(process), None) => Selection::Process(process.clone()),
        (None, Some(name)) => {
            let mut volumes = state.volumes.of_env(env);
            let found = volumes.find(|(_, volume)| volume.is_current() && volume.short_name() == *name);
            let (id, _) = found
                .ok_or_else(|| missing(format_args!("volume {name}")).with_hint("holdfast volumes list"))?;
            Selection::Volume(id)
        }
        (Some(_), Some(_)) => {
            return Err(
                refused(Code::InvalidRequest, "name a process or a volume, not both").with_path("volume")
            );
        }
    };

    let from = query.from.as_ref().map(|text| lookup::node_named(state, text)).transpose()?;
    let to = target_node(state, &query.to)?;
    Ok(moves::MoveRequest { env, selection, from, to, options: MoveOptions::default(), is_of_drain: false })
}

/// Adds the moves of one request to a plan, with what their user should know.
fn add_to_plan(
    answer: &mut MovePlan,
    state: &State,
    observed: &Observed,
    request: &moves::MoveRequest,
    planned: &[moves::PlannedMove],
) {
    let label = state.env_label(request.env);
    for one in planned {
        answer.moves.extend(describe(state, observed, request.env, one, request.to));

        let from = node_name(state, one.from);
        for volume in one.volumes.iter().filter_map(|id| state.volumes.get(*id)) {
            let name = &volume.label;
            let snapshots = volume.report.snapshots.len();
            if snapshots > 0 {
                let until = if state.lasting_snapshots(volume) > 0 {
                    "until you delete that"
                } else {
                    "for a day or until the next move"
                };
                answer.notes.push(format!(
                    "The snapshots of {name} ({snapshots}) do not move. They stay on {from} with the old volume, {until}."
                ));
            }
            if let Origin::Move { volume: earlier } = volume.origin
                && let Some(earlier) = state.volumes.get(earlier)
                && earlier.has_moved_intact()
                && earlier.desired == DesiredVolume::Fenced
                && state.lasting_snapshots(earlier) == 0
            {
                answer.notes.push(format!(
                    "This deletes the old copy of {name} that its last move has left on {}, with that copy's snapshots.",
                    node_name(state, earlier.node)
                ));
            }
            if let Some(standby) = volume.standby().and_then(|standby| state.volumes.get(standby.volume)) {
                if standby.node == request.to && one.volumes.len() == 1 {
                    answer.notes.push(format!(
                        "The standby of {name} is on that node. If it is automatic and nothing would be lost, it takes over instead of a copy."
                    ));
                }
                answer.notes.push(format!(
                    "Afterwards {name} would not survive the loss of its host, until a new standby has caught up."
                ));
            }
            if volume.is_disposable {
                answer.notes.push(format!(
                    "The disposable volume {name} is copied whole while its process is stopped."
                ));
            }
        }
    }

    let has_other_routes =
        state.routes_of(request.env).any(|(_, route)| !matches!(route.matches, RouteMatch::Http { .. }));
    if has_other_routes && !planned.is_empty() {
        answer.notes.push(format!(
            "Only HTTP requests wait. Clients of the other routes of {label} have to connect again."
        ));
    }
}

/// Tells the user who moves a whole environment which of its processes do not come along.
fn staying_processes_note(
    state: &State,
    request: &moves::MoveRequest,
    planned: &[moves::PlannedMove],
) -> Option<String> {
    let mut staying = BTreeSet::new();
    for (id, instance) in state.replicas_of(request.env) {
        let is_moved = planned.iter().any(|one| one.processes.contains(&instance.process));
        let follows = instance.may_sleep() || state.has_volumes(id);
        if instance.is_live() && instance.node != request.to && !is_moved && !follows {
            staying.insert(instance.process.as_str());
        }
    }
    if staying.is_empty() {
        return None;
    }
    let names = Vec::from_iter(staying).join(", ");
    Some(format!("Processes without volumes stay where they are: {names}. A drain takes them off a host."))
}

fn describe(
    state: &State,
    observed: &Observed,
    env_id: EnvId,
    planned: &moves::PlannedMove,
    to: NodeId,
) -> Option<PlannedMove> {
    let env = state.envs.get(&env_id)?;
    let app = state.apps.get(&env.app)?;

    let mut volumes = Vec::new();
    for id in &planned.volumes {
        let Some(volume) = state.volumes.get(*id) else { continue };
        let used = observed.volume_usage(*id, volume).map(|usage| usage.used);
        volumes.push(MovingVolume { name: volume.short_name(), id: *id, size: volume.size, used });
    }

    Some(PlannedMove {
        org: state.orgs.get(&app.org)?.name.clone(),
        app: app.name.clone(),
        env: env.name.clone(),
        from: node_name(state, planned.from),
        to: node_name(state, to),
        volumes,
        processes: planned.processes.iter().cloned().collect(),
    })
}

/// The moves of an environment, oldest first.
pub(crate) fn rows_of_env(state: &State, observed: &Observed, now: Timestamp, env: EnvId) -> Vec<MoveRow> {
    state.moves_of(env).filter_map(|(id, record)| row(state, observed, now, id, record)).collect()
}

/// The moves off a node, oldest first.
fn rows_of_node(state: &State, observed: &Observed, now: Timestamp, node: NodeId) -> Vec<MoveRow> {
    let of_node = state.volumes.moves.iter().filter(|(_, record)| record.from == node);
    of_node.filter_map(|(id, record)| row(state, observed, now, *id, record)).collect()
}

fn row(state: &State, observed: &Observed, now: Timestamp, id: MoveId, record: &Move) -> Option<MoveRow> {
    let sources = record.sources();
    let processes = state.processes_with(record.env, &sources);
    let planned = moves::PlannedMove { from: record.from, volumes: sources.into_iter().collect(), processes };
    let what = describe(state, observed, record.env, &planned, record.to)?;

    let wait = plan::move_wait(state, observed, id, now);
    let needed_pause = if let Some(MoveWait::Consent(pause)) = wait { Some(pause) } else { None };
    let move_state = match record.phase {
        MovePhase::Queued => MoveState::Queued,
        MovePhase::Copying if needed_pause.is_some() => MoveState::Asking,
        MovePhase::Copying => MoveState::Copying,
        MovePhase::Paused => MoveState::Paused,
        MovePhase::Starting => MoveState::Starting,
        MovePhase::Done => MoveState::Done,
        MovePhase::Returning => MoveState::Returning,
        MovePhase::Abandoned => MoveState::Abandoned,
    };

    let pause = pause_of(record);
    let is_promoted = record
        .volumes
        .iter()
        .filter_map(|volume| state.volumes.get(volume.source))
        .any(|old| old.is_former_primary());
    let progress = match (record.phase, wait, &record.abandonment) {
        (.., Some(why)) => why.to_string(),
        (_, Some(MoveWait::Copy), _) => copy_progress(observed, record),
        (_, Some(wait), _) => wait.to_string(),
        (MovePhase::Queued, ..) => "it is about to begin".to_owned(),
        (MovePhase::Copying | MovePhase::Paused, ..) => {
            "the app stops, and the rest of its data is copied".to_owned()
        }
        (MovePhase::Starting, ..) => format!("the data has arrived, and the app starts on {}", what.to),
        _ if is_promoted => "its standby has taken over, and its clients connect again".to_owned(),
        _ => match pause {
            Some(pause) => format!("the app was stopped for {}", pause_text(pause)),
            None => "no instance had to stop".to_owned(),
        },
    };

    let mut old_volumes = record.volumes.iter().filter_map(|volume| state.volumes.get(volume.source));
    let has_moved = matches!(record.phase, MovePhase::Starting | MovePhase::Done);
    let is_comparing = has_moved && old_volumes.any(|old| old.is_being_compared());

    Some(MoveRow {
        id,
        what,
        request_id: record.request,
        requested: record.requested,
        state: move_state,
        progress,
        is_of_drain: record.is_of_drain,
        max_pause: record.options.max_pause,
        needed_pause,
        pause,
        is_comparing,
    })
}

/// For how long a move has stopped its app; none if it has not, or still does.
fn pause_of(record: &Move) -> Option<DurationMs> {
    let pause = record.pause.as_ref().filter(|pause| !pause.processes.is_empty())?;
    Some(pause.ended?.since(pause.began))
}

/// A pause to a tenth of a second, as long as that matters.
fn pause_text(pause: DurationMs) -> String {
    match pause.as_ms() {
        ms @ ..60_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        _ => rounded_duration(pause),
    }
}

/// `copying, 1.2 GiB of 4 GiB`; in later rounds `copying what has changed, …`.
fn copy_progress(observed: &Observed, record: &Move) -> String {
    let mut received = 0u64;
    let mut total = 0u64;
    let mut is_first_round = false;
    for progress in plan::move_progress(observed, record) {
        is_first_round |=
            progress.is_none_or(|progress| progress.round <= 1 && progress.last_round.is_none());
        received = received.saturating_add(progress.map_or(0, |progress| progress.received.bytes()));
        total = total.saturating_add(progress.map_or(0, |progress| progress.total.bytes()));
    }
    if total == 0 {
        return "the copy begins".to_owned();
    }

    let verb = if is_first_round { "copying" } else { "copying what has changed" };
    let received = rounded_size(ByteSize::from_bytes(received));
    format!("{verb}, {received} of {}", rounded_size(ByteSize::from_bytes(total)))
}

/// One line for each move of an environment that is under way, for its status.
pub(crate) fn status_notes(state: &State, observed: &Observed, now: Timestamp, env: EnvId) -> Vec<String> {
    let mut notes = Vec::new();
    for row in rows_of_env(state, observed, now, env).into_iter().filter(|row| !row.state.has_ended()) {
        let PlannedMove { from, to, .. } = &row.what;
        let mut note = format!("Moving {} from {from} to {to}: {}.", row.volume_names(), row.progress);
        if row.state == MoveState::Asking {
            note += &format!(" It goes ahead by itself if {} become enough.", row.max_pause);
            if !row.is_of_drain {
                note += " To answer, run: holdfast move --wait";
            }
        }
        notes.push(note);
    }
    notes
}
