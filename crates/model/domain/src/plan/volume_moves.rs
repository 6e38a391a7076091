//! The planner of [moves]: when the copy begins, when the app stops, and when a move is given up.
//!
//! Planning and explaining both use [`MoveWait`], so a user reads the reason that the planner acts on.

use super::{Observed, environment_inventory::Inventory, fresh, rollout::Pass};
use crate::{
    Actor, InstanceCommand,
    decide::{Command, Context, Rejection, applied},
    observed::container_obstacle,
    state::{Instance, InstanceState, State},
    volumes::{
        Rooms, VolumeCommand, VolumeRefusal,
        moves::{
            self, Abandonment, Move, MoveCommand, MoveId, MoveOptions, MovePhase, MoveRequest, Pause,
            PlannedMove, Selection, successor_memory,
        },
    },
};
use holdfast_types::{
    DurationMs, EnvId, InstanceId, NodeId, Timestamp, plan::NodeRole, sleep::WAKE_TIMEOUT,
    volume_move::Progress,
};
use std::{cmp::Reverse, collections::BTreeSet, fmt};

/// How long open requests, and edges that do not answer, may delay the stop of an app whose new requests wait already.
const REQUEST_WAIT: DurationMs = DurationMs::from_secs(5);
/// What a pause may take beyond the stop of the app and twice the accepted last round. An agent restarts in less.
const PAUSE_MARGIN: DurationMs = DurationMs::from_secs(30);
/// The nodes whose refusal a drain names, for an environment that no node can take.
const LISTED_REFUSALS_MAX: usize = 3;

/// Why a move has not stopped its app yet. Its text is a clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveWait {
    /// The move of this environment comes first.
    Turn(String),
    /// Each round of the copy is still much shorter than the one before.
    Copy,
    /// The copy makes no progress, for this reason.
    Interrupted(String),
    /// The last round would take this long, which is more than its user has accepted.
    Consent(DurationMs),
    /// Other work has to end first.
    Work(String),
    /// The instances on the target are not ready to take over.
    Successors(String),
}

impl fmt::Display for MoveWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Turn(label) => write!(f, "the move of {label} comes first"),
            Self::Copy => f.write_str("the data is being copied"),
            Self::Interrupted(why) => write!(f, "the copy is interrupted: {why}"),
            Self::Consent(pause) => {
                write!(f, "the app would have to stop for about {pause}, which needs your consent")
            }
            Self::Work(why) | Self::Successors(why) => f.write_str(why),
        }
    }
}

/// What the target has last reported of the copy of each volume of a move, in the order of [`Move::volumes`].
pub fn move_progress<'a>(observed: &'a Observed, record: &Move) -> Vec<Option<&'a Progress>> {
    let volumes = observed.agent(record.to).and_then(|agent| agent.volumes.as_deref());
    let mut progress = Vec::new();
    for volume in &record.volumes {
        let usage = volumes.and_then(|volumes| volumes.usage.get(&volume.target));
        progress.push(usage.and_then(|usage| usage.move_progress.as_ref()));
    }
    progress
}

/// Why a queued or copying move does not stop its app now. It is `None` if it does, and in all other phases.
pub fn move_wait(state: &State, observed: &Observed, id: MoveId, now: Timestamp) -> Option<MoveWait> {
    let record = state.volumes.moves.get(&id)?;
    if record.phase == MovePhase::Queued {
        let ahead = state.move_ahead_of(id, record)?;
        // The name of another org's app is none of this user's business.
        let is_own = ahead.env == record.env;
        return Some(MoveWait::Turn(if is_own {
            state.env_label(ahead.env)
        } else {
            "another app".to_owned()
        }));
    }
    if record.phase != MovePhase::Copying {
        return None;
    }

    for node in [record.from, record.to] {
        if !state.is_reachable(node) || !fresh(observed.agent(node), now) {
            return Some(MoveWait::Interrupted(format!("{} does not answer", state.node_name(node))));
        }
    }

    let mut last_round_ms = 0u64;
    for progress in move_progress(observed, record) {
        if let Some(error) = progress.and_then(|progress| progress.error.as_ref()) {
            return Some(MoveWait::Interrupted(error.clone()));
        }
        let Some(last_round) = progress.and_then(|progress| progress.last_round) else {
            return Some(MoveWait::Copy);
        };
        last_round_ms = last_round_ms.saturating_add(last_round.as_ms());
    }

    let instances = state.live_instances_with(record.sources());
    if !instances.is_empty() && last_round_ms > record.options.max_pause.as_ms() {
        return Some(MoveWait::Consent(DurationMs::from_secs(
            last_round_ms.div_ceil(1000).min(u32::MAX.into()),
        )));
    }
    if let Some(why) = state.work_before_pause(record) {
        return Some(MoveWait::Work(why));
    }

    for (instance_id, instance) in instances {
        if state.successor_in_move(instance_id).is_none()
            && let Some(why) = successor_obstacle(state, observed, record.to, instance)
        {
            return Some(MoveWait::Work(format!("{} {why}", state.node_name(record.to))));
        }
    }
    state.unprepared_successor(record).map(MoveWait::Successors)
}

/// Why a node cannot take the successor of an instance now, in words that follow the node's name.
fn successor_obstacle(
    state: &State,
    observed: &Observed,
    node: NodeId,
    instance: &Instance,
) -> Option<String> {
    let memory = successor_memory(state, instance);
    let wanted = state.memory_cost(node, instance.env, memory, instance.memory_source());
    if state.nodes.get(&node)?.free() < wanted {
        return Some(format!("has less than {wanted} of memory left for {}", instance.process));
    }
    if instance.may_sleep()
        && let Some(why) = state.sleepers_obstacle(node, instance.env, 1)
    {
        return Some(why);
    }
    match instance.microvm {
        Some(microvm) => observed.microvm_obstacle(node, microvm),
        None => container_obstacle(observed.agent(node)),
    }
}

/// [`MoveRequest::plan`], and the checks of the target that need its lease.
///
/// # Errors
/// Fails with the reason why a volume cannot move now, or why the target cannot take it or its instances.
pub fn plan_move(
    state: &State,
    observed: &Observed,
    request: &MoveRequest,
) -> Result<Vec<PlannedMove>, Rejection> {
    let moves = request.plan(state, &Rooms::of(observed))?;
    let volumes = moves.iter().flat_map(|planned| planned.volumes.clone()).collect();
    for instance in state.live_instances_with(volumes).into_values().filter(|instance| !instance.is_run) {
        if let Some(why) = successor_obstacle(state, observed, request.to, instance) {
            let node = state.nodes[&request.to].name.clone();
            return Err(VolumeRefusal::Node { node, why: format!("it {why}") }.into());
        }
    }
    Ok(moves)
}

/// What a drain does with the volumes that one environment has on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainedEnv {
    pub env: EnvId,
    /// The request that moves them and what it moves, or why there is none.
    pub plan: Result<(MoveRequest, Vec<PlannedMove>), Rejection>,
}

/// Chooses a target for each environment with volumes on a node, unless a move has those already. `to` is the user's choice.
///
/// Each choice takes its room and memory from the later ones.
pub fn plan_drain(
    state: &State,
    observed: &Observed,
    from: NodeId,
    to: Option<NodeId>,
    now: Timestamp,
) -> Vec<DrainedEnv> {
    let mut envs = BTreeSet::new();
    for (id, volume) in state.volumes.on_node(from).filter(|(_, volume)| volume.is_current()) {
        let is_moving = state.volumes.replacement(id).is_some_and(|(_, new)| new.is_unfinished_move());
        if !is_moving && !state.is_deleted(volume.env) {
            envs.insert(volume.env);
        }
    }

    let mut state = state.clone();
    let options = MoveOptions::default();
    let mut context =
        Context { now, actor: Actor::System, judged: None, request: None, cause: None, random: 0 };
    let mut drained = Vec::new();
    for env in envs {
        let selection = Selection::Environment;
        let request = MoveRequest { env, selection, from: Some(from), to: from, options, is_of_drain: true };
        let plan = choose_target(&state, observed, request, to);

        if let Ok((request, _)) = &plan {
            let command = MoveCommand::Request { request: request.clone(), rooms: Rooms::of(observed) };
            // The new volumes of this trial need distinct ids.
            context.now = context.now.plus(DurationMs::from_ms(1));
            if let Ok(decision) = moves::decide(&state, &command, &context) {
                state = applied(&state, &decision.events, &context);
            }
        }
        drained.push(DrainedEnv { env, plan });
    }
    drained
}

/// Gives a request of a drain the best target that can take it. Other replicas are avoided, and then the most room wins.
fn choose_target(
    state: &State,
    observed: &Observed,
    mut request: MoveRequest,
    chosen: Option<NodeId>,
) -> Result<(MoveRequest, Vec<PlannedMove>), Rejection> {
    let from = request.to;
    let rooms = Rooms::of(observed);
    let mut candidates = Vec::new();
    for (id, node) in &state.nodes {
        if *id != from && node.roles.contains(&NodeRole::Agent) && chosen.is_none_or(|chosen| chosen == *id) {
            let room = rooms.takes(state, *id, Default::default()).unwrap_or_default();
            candidates.push((has_other_replica(state, request.env, from, *id), Reverse(room), *id));
        }
    }
    candidates.sort();

    let mut refusals = Vec::new();
    for (.., node) in candidates {
        request.to = node;
        match plan_move(state, observed, &request) {
            Ok(moves) => return Ok((request, moves)),
            Err(refusal) => refusals.push(refusal.to_string()),
        }
    }

    refusals.dedup();
    refusals.truncate(LISTED_REFUSALS_MAX);
    let mut why = refusals.join(". ");
    if why.is_empty() {
        why = "no other node runs apps".to_owned();
    }
    Err(VolumeRefusal::NoTarget { why }.into())
}

/// Whether `to` has another replica of a volume that an environment has on `from`.
fn has_other_replica(state: &State, env: EnvId, from: NodeId, to: NodeId) -> bool {
    let current: Vec<_> = state.volumes.of_env(env).filter(|(_, volume)| volume.is_current()).collect();
    let leaving: BTreeSet<_> =
        current.iter().filter(|(_, volume)| volume.node == from).map(|(_, volume)| &volume.name).collect();
    current.iter().any(|(_, volume)| volume.node == to && leaving.contains(&volume.name))
}

impl Inventory<'_> {
    /// When a move is given up, or ceases to wait for its app, if it is still in its present phase then.
    fn phase_deadline(&self, record: &Move) -> Option<Timestamp> {
        let stops_app = record.pause.as_ref().is_some_and(|pause| !pause.processes.is_empty());
        match record.phase {
            MovePhase::Queued | MovePhase::Done | MovePhase::Abandoned => None,
            // A new leader gives the agents the whole time again, because they had no server to report to.
            MovePhase::Paused if stops_app => {
                Some(record.since.max(self.observed.since).plus(self.pause_limit(record)))
            }
            MovePhase::Copying | MovePhase::Paused => Some(record.since.plus(record.options.deadline)),
            MovePhase::Starting | MovePhase::Returning => Some(record.since.plus(WAKE_TIMEOUT)),
        }
    }

    /// The longest time from the beginning of a pause until the last round has arrived.
    fn pause_limit(&self, record: &Move) -> DurationMs {
        let mut limit_ms = PAUSE_MARGIN.as_ms() + 2 * record.options.max_pause.as_ms();
        for name in record.pause.iter().flat_map(|pause| &pause.processes) {
            limit_ms += self.process(name).map_or(0, |process| process.stop_grace.as_ms());
        }
        DurationMs::from_ms(limit_ms)
    }

    /// Why an undecided move has to be given up now.
    fn reason_to_abandon(&self, id: MoveId, record: &Move) -> Option<Abandonment> {
        let state = self.state;
        if let Some(why) = state.move_obstacle(record).or_else(|| state.failed_successor(record)) {
            return Some(Abandonment::Obstacle(why));
        }

        let is_late = self.phase_deadline(record).is_some_and(|deadline| self.now >= deadline);
        if record.phase == MovePhase::Copying && is_late {
            let wait = move_wait(state, self.observed, id, self.now)?;
            return Some(Abandonment::Deadline(wait.to_string()));
        }
        if record.phase != MovePhase::Paused || state.has_last_round(record) {
            return None;
        }

        if !state.is_reachable(record.to) {
            let to = state.node_name(record.to);
            return Some(Abandonment::Obstacle(format!("node {to} went offline during the last round")));
        }
        if is_late {
            return Some(Abandonment::PauseTooLong(DurationMs::from_secs(
                self.now.since(record.since).as_ms() / 1000,
            )));
        }
        None
    }

    /// Whether the pause of a move can end: its processes serve again, or it is no use to wait for them.
    fn may_resume(&self, record: &Move, pause: &Pause) -> bool {
        let node = if record.phase == MovePhase::Starting { record.to } else { record.from };
        let is_late = self.phase_deadline(record).is_some_and(|deadline| self.now >= deadline);
        if is_late || !self.state.is_reachable(node) || self.state.is_deleted(self.env_id) {
            return true;
        }

        for group in pause.processes.iter().filter_map(|name| self.groups.get(name)) {
            let is_ready_there = group.ready().any(|replica| replica.instance.node == node);
            let mut replicas = group.staying.iter().filter(|replica| replica.instance.node == node);
            let is_starting_there = replicas.any(|replica| !replica.is_ready());

            // A deploy during the pause may have given the process other volumes, on any node.
            let is_served_elsewhere = group.ready().count() >= group.desired as usize;
            if group.desired > 0 && (is_starting_there || !(is_ready_there || is_served_elsewhere)) {
                return false;
            }
        }
        true
    }

    /// Whether edges or other instances may still have requests for an instance that a pause has taken out of service.
    fn has_open_requests(&self, pause: &Pause, id: InstanceId, instance: &Instance) -> bool {
        if !self.edges.have_acknowledged(pause.routed.max(instance.routed)) {
            return true;
        }
        if !pause.holds_requests {
            return self.edges.has_requests(id) || !self.callers_behind(instance).is_empty();
        }
        // A request to any process of the environment may need this instance.
        self.state.replicas_of(self.env_id).any(|(other, _)| self.edges.has_requests(other))
    }

    /// Whether a move stops an instance, and so decides when that may happen.
    pub(super) fn is_stopped_by_move(&self, instance: InstanceId) -> bool {
        let mut volumes = self.state.volumes.of_instance(instance);
        volumes.any(|(id, volume)| volume.is_current() && self.state.is_paused(id, volume))
    }

    /// The times at which a move, or the old volume of one, needs the planner without any event.
    pub(super) fn move_wakes(&self) -> Vec<Timestamp> {
        let mut times = Vec::new();
        for (_, record) in self.state.moves_of(self.env_id) {
            times.extend(self.phase_deadline(record));
            if record.phase == MovePhase::Paused {
                times.push(record.since.plus(REQUEST_WAIT));
            }
        }
        for (id, volume) in self.state.volumes.of_env(self.env_id) {
            times.extend(self.state.source_expiry(id, volume));
        }
        times
    }
}

impl Pass<'_, '_> {
    /// Takes a move of the environment one step further, or removes what ended moves have left.
    ///
    /// Returns whether a step was added. The caller must then plan nothing else in this pass, because the step makes the
    /// state outdated.
    pub(super) fn reconcile_moves(&mut self) -> bool {
        let Inventory { state, env_id, now, .. } = *self.inventory;
        let earlier_steps = self.steps.len();
        for (id, record) in state.moves_of(env_id) {
            self.reconcile_move(id, record);
            if self.steps.len() > earlier_steps {
                return true;
            }
        }

        for (id, instance) in state.instances_of(env_id) {
            if instance.is_live() && state.awaits_move(id) && !is_needed_successor(state, id) {
                let command = Command::Instance(InstanceCommand::Drain { instance: id });
                self.push(command, instance.changed, "the move that it was placed for does not need it");
            }
        }

        for (id, volume) in state.volumes.of_env(env_id) {
            if state.source_expiry(id, volume).is_some_and(|expiry| now >= expiry) {
                self.push_move(
                    MoveCommand::DeleteSource { volume: id },
                    "its data has arrived, and it has expired",
                );
            }
        }
        self.steps.len() > earlier_steps
    }

    fn push_move(&mut self, command: MoveCommand, why: impl Into<String>) {
        self.push(Command::Volume(VolumeCommand::Move(command)), self.inventory.env.changed, why);
    }

    fn reconcile_move(&mut self, id: MoveId, record: &Move) {
        let inventory = self.inventory;
        let Inventory { state, observed, now, .. } = *inventory;
        if record.phase.is_undecided()
            && let Some(why) = inventory.reason_to_abandon(id, record)
        {
            let text = why.to_string();
            return self.push_move(MoveCommand::Abandon { id, why }, text);
        }

        match (record.phase, &record.pause) {
            (MovePhase::Queued, _) if state.move_ahead_of(id, record).is_none() => {
                self.push_move(MoveCommand::Start { id }, "no other move is ahead of it");
            }
            (MovePhase::Copying, _) => match move_wait(state, observed, id, now) {
                None => self.push_move(
                    MoveCommand::Pause { id },
                    "the copy has caught up, and the target is prepared",
                ),
                Some(MoveWait::Successors(_)) => self.place_successor(id, record),
                Some(_) => {}
            },
            (MovePhase::Paused, _) if state.has_last_round(record) => {
                self.push_move(
                    MoveCommand::Finish { id },
                    "the target has synced and checked the last round",
                );
            }
            (MovePhase::Paused, Some(pause)) => self.release_paused(record, pause),
            (MovePhase::Starting | MovePhase::Returning, Some(pause))
                if inventory.may_resume(record, pause) =>
            {
                self.push_move(MoveCommand::Resume { id }, "requests need not wait any longer");
            }
            _ => {}
        }
    }

    /// Places one missing successor. The next pass sees what memory is left then.
    fn place_successor(&mut self, id: MoveId, record: &Move) {
        let state = self.inventory.state;
        let mut instances = state.live_instances_with(record.sources()).into_keys();
        if let Some(instance) = instances.find(|instance| state.successor_in_move(*instance).is_none()) {
            self.push_move(MoveCommand::Prepare { id, instance }, "the copy has caught up");
        }
    }

    /// Lets the instances with the old volumes stop: each after its requests, and after the instances that need it.
    fn release_paused(&mut self, record: &Move, pause: &Pause) {
        let inventory = self.inventory;
        let state = inventory.state;
        let has_waited = inventory.now >= record.since.plus(REQUEST_WAIT);
        let stopping = state.instances_with(record.sources());

        for (id, instance) in &stopping {
            if instance.state != InstanceState::Draining || instance.released {
                continue;
            }
            let is_in_use = inventory.has_open_requests(pause, *id, instance);
            let is_needed = stopping.values().any(|other| state.needs(other, instance));
            if !is_needed && (!is_in_use || has_waited) {
                let command =
                    Command::Instance(InstanceCommand::Release { instance: *id, forced: is_in_use });
                self.push(command, instance.changed, "its volumes move");
            }
        }
    }
}

/// Whether the move that an instance was placed for still has a use for it.
fn is_needed_successor(state: &State, id: InstanceId) -> bool {
    let Some((volume_id, volume)) = state.volumes.of_instance(id).next() else { return false };
    volume.is_pending && (state.is_queued(id) || state.is_paused(volume_id, volume))
}
