//! Decisions about moves. The planner proposes most of them, and each is checked again here against the newest state.

use super::{
    Abandonment, Move, MoveChange, MoveCommand, MoveId, MovePhase, MoveRequest, MovedVolume, check_time,
};
use crate::{
    decide::{Context, Decision, Rejection, conflict, missing},
    event::Event,
    state::{Instance, InstanceState, NodeState, Predecessors, State},
    volumes::{Restored, Rooms, VolumeEvent, decide::decision_for_env},
};
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, VolumeId,
    microvm::with_overhead,
    plan::Reason,
    volume::{Condition, Origin},
};
use std::collections::BTreeSet;

/// Decides a command about moves.
pub(crate) fn decide(state: &State, command: &MoveCommand, context: &Context) -> Result<Decision, Rejection> {
    match command {
        MoveCommand::Request { request, rooms } => queue(state, request, rooms, context),
        MoveCommand::AllowPause { id, max_pause } => allow_pause(state, *id, *max_pause),
        MoveCommand::Abandon { id, why } => abandon(state, *id, why),
        MoveCommand::Start { id } => start(state, *id),
        MoveCommand::Prepare { id, instance } => prepare(state, *id, *instance, context),
        MoveCommand::Pause { id } => pause(state, *id),
        MoveCommand::Finish { id } => finish(state, *id),
        MoveCommand::Resume { id } => {
            let record = find(state, *id, &[MovePhase::Starting, MovePhase::Returning], "end its pause")?;
            Ok(changed(state, *id, record, MoveChange::Resumed, "the pause has ended"))
        }
        MoveCommand::DeleteSource { volume } => super::sources::delete(state, *volume, context.now),
    }
}

/// Finds a move that is in one of these phases.
fn find<'a>(
    state: &'a State,
    id: MoveId,
    phases: &[MovePhase],
    cannot: &'static str,
) -> Result<&'a Move, Rejection> {
    let record = state.volumes.moves.get(&id).ok_or_else(|| missing(format!("move {id}")))?;
    if phases.contains(&record.phase) {
        return Ok(record);
    }

    let is = match record.phase {
        MovePhase::Queued => "waiting for its turn",
        MovePhase::Copying => "copying",
        MovePhase::Paused => "in its last round",
        MovePhase::Starting | MovePhase::Done => "complete",
        MovePhase::Returning | MovePhase::Abandoned => "abandoned",
    };
    Err(conflict("the move", is, cannot))
}

fn changed(state: &State, id: MoveId, record: &Move, change: MoveChange, summary: &str) -> Decision {
    decision_for_env(state, record.env, vec![VolumeEvent::Move { volume: id, change }], summary.to_owned())
}

fn queue(
    state: &State,
    request: &MoveRequest,
    rooms: &Rooms,
    context: &Context,
) -> Result<Decision, Rejection> {
    let mut events = Vec::new();
    let mut names = Vec::new();
    for planned in request.plan(state, rooms)? {
        let mut volumes = Vec::new();
        for source in planned.volumes {
            let old = &state.volumes.all[&source];
            let target = VolumeId::from_parts(context.now, context.random_bits(names.len() as u64));
            let new = Restored {
                env: old.env,
                name: old.name.clone(),
                replica: old.replica,
                node: request.to,
                size: old.size,
                origin: Origin::Move { volume: source },
                as_of: None,
                source: None,
                replaces: Some(source),
                database: old.database.clone(),
            };
            events.push(VolumeEvent::MoveTargetCreated { volume: target, restore: Box::new(new) });
            volumes.push(MovedVolume { source, target });
            names.push(old.short_name());
        }

        let id = volumes[0].target;
        let change =
            MoveChange::Requested { volumes, options: request.options, is_of_drain: request.is_of_drain };
        events.push(VolumeEvent::Move { volume: id, change });
    }

    let to = state.node_name(request.to);
    let summary = match crate::short_list::listed(names.into_iter()) {
        Some(names) => format!("moving {names} to {to}"),
        None => format!("nothing has to move to {to}"),
    };
    Ok(decision_for_env(state, request.env, events, summary))
}

fn allow_pause(state: &State, id: MoveId, max_pause: DurationMs) -> Result<Decision, Rejection> {
    check_time("the longest pause", max_pause)?;
    let record = find(state, id, &[MovePhase::Queued, MovePhase::Copying], "get another pause")?;
    let summary = format!("the move may stop the app for a last round of {max_pause}");
    Ok(changed(state, id, record, MoveChange::PauseAllowed { max_pause }, &summary))
}

fn abandon(state: &State, id: MoveId, why: &Abandonment) -> Result<Decision, Rejection> {
    let undecided = [MovePhase::Queued, MovePhase::Copying, MovePhase::Paused];
    let record = find(state, id, &undecided, "be cancelled")?;
    let summary = format!("abandoned the move; the data stays on {}", state.node_name(record.from));
    Ok(changed(state, id, record, MoveChange::Abandoned(why.clone()), &summary))
}

fn start(state: &State, id: MoveId) -> Result<Decision, Rejection> {
    let record = find(state, id, &[MovePhase::Queued], "start")?;
    if state.move_ahead_of(id, record).is_some() {
        return Err(conflict("the move", "behind another", "start"));
    }
    Ok(changed(state, id, record, MoveChange::Started, "the copy begins"))
}

/// The memory that the successor of an instance holds on its node.
pub(crate) fn successor_memory(state: &State, instance: &Instance) -> ByteSize {
    let release = state.releases.get(&instance.release);
    let Some(process) = release.and_then(|release| release.manifest.processes.get(&instance.process)) else {
        return instance.memory;
    };
    let cap = state.replica_cap(instance.env, &instance.process, process);
    with_overhead(cap, process.microvm(state.required_microvm(instance.env)))
}

/// Places an instance on the target that is like `old_id`, has the new volumes, and starts when that one has stopped.
fn prepare(state: &State, id: MoveId, old_id: InstanceId, context: &Context) -> Result<Decision, Rejection> {
    let record = find(state, id, &[MovePhase::Copying], "place instances")?;
    let instances = state.live_instances_with(record.sources());
    let old = instances.get(&old_id).filter(|old| !old.is_run);
    let Some(old) = old.filter(|_| state.successor_in_move(old_id).is_none()) else {
        return Err(conflict(format!("instance {old_id}"), "stopped or provided for", "get a successor"));
    };
    if let Some(why) = state.move_obstacle(record) {
        return Err(conflict("the move", format!("held up ({why})"), "place instances"));
    }

    let node = &state.nodes[&record.to];
    let wanted = state.memory_cost(record.to, old.env, successor_memory(state, old), old.memory_source());
    if node.free() < wanted {
        return Err(Rejection::NoMemory { node: node.name.to_string(), free: node.free(), wanted });
    }

    let instance = InstanceId::from_parts(context.now, context.random_bits(0));
    let mut events = Vec::new();
    for volume in &record.volumes {
        if state.volumes.all[&volume.source].instances.contains(&old_id) {
            events.push(VolumeEvent::Attached { volume: volume.target, instance });
        }
    }
    let predecessors = Predecessors { awaited: vec![old_id], memory_of: None };
    events.push(VolumeEvent::Queued { volume: id, instance, predecessors });

    let mut decision = decision_for_env(state, record.env, events, "placed".to_owned());
    decision.events.push(Event::InstanceAllocated {
        instance,
        env: old.env,
        process: old.process.clone(),
        release: old.release,
        deploy: old.deploy,
        node: record.to,
        address: node.address_of(instance),
    });
    Ok(decision)
}

/// Takes the instances with the old volumes out of service. The planner lets them stop when their requests have ended.
fn pause(state: &State, id: MoveId) -> Result<Decision, Rejection> {
    let record = find(state, id, &[MovePhase::Copying], "stop the app")?;
    let held_up = state.move_obstacle(record).or_else(|| state.work_before_pause(record));
    if let Some(why) = held_up.or_else(|| state.unprepared_successor(record)) {
        return Err(conflict("the move", format!("held up ({why})"), "stop the app"));
    }

    let stopping = state.live_instances_with(record.sources());
    let processes: BTreeSet<_> = stopping.values().map(|instance| instance.process.clone()).collect();

    // Any request may need a process that stops. So all of them wait, unless other replicas go on serving.
    let mut unserved = processes.clone();
    for (other_id, other) in state.replicas_of(record.env) {
        if !stopping.contains_key(&other_id) && state.counts_as_ready(other) {
            unserved.remove(&other.process);
        }
    }

    let change = MoveChange::Paused { processes, holds_requests: !unserved.is_empty() };
    let mut decision = changed(state, id, record, change, "the app stops");
    decision.events.extend(stopping.into_keys().map(|instance| Event::InstanceDraining { instance }));
    Ok(decision)
}

fn finish(state: &State, id: MoveId) -> Result<Decision, Rejection> {
    let record = find(state, id, &[MovePhase::Paused], "finish")?;
    if let Some(why) = state.move_obstacle(record) {
        return Err(conflict("the move", format!("held up ({why})"), "finish"));
    }
    if !state.has_last_round(record) {
        return Err(conflict("the move", "still sending its last round", "finish"));
    }
    let summary = format!("the data lives on {}", state.node_name(record.to));
    Ok(changed(state, id, record, MoveChange::Moved, &summary))
}

impl State {
    /// The move that a queued one waits for: one of the same environment, or of the same drain.
    pub(crate) fn move_ahead_of(&self, id: MoveId, record: &Move) -> Option<&Move> {
        for (other_id, other) in &self.volumes.moves {
            let is_same_drain = record.is_of_drain && other.is_of_drain && other.from == record.from;
            let is_ahead =
                if other.phase == MovePhase::Queued { *other_id < id } else { !other.phase.has_ended() };
            if is_ahead && (other.env == record.env || (is_same_drain && !self.waits_for_its_tenant(other))) {
                return Some(other);
            }
        }
        None
    }

    /// Whether work of its own environment holds a move up. It then gives up its turn in a drain, so that one tenant does
    /// not keep all others on the node.
    fn waits_for_its_tenant(&self, record: &Move) -> bool {
        match record.phase {
            MovePhase::Queued => {
                let mut of_env = self.moves_of(record.env).map(|(_, other)| other.phase);
                of_env.any(|phase| phase != MovePhase::Queued && !phase.has_ended())
            }
            MovePhase::Copying => self.work_before_pause(record).is_some(),
            _ => false,
        }
    }

    /// Why a move can never succeed, as a clause. A node that is offline may return, so that is no reason.
    pub(crate) fn move_obstacle(&self, record: &Move) -> Option<String> {
        if self.is_deleted(record.env) {
            return Some("its environment was deleted".to_owned());
        }
        for node in [record.from, record.to] {
            if !self.nodes.contains_key(&node) || self.is_revoked(node) || self.scheduler.is_lost(node) {
                return Some(format!("node {} was given up", self.node_name(node)));
            }
        }

        if self.is_disabled(record.from) {
            return Some(format!(
                "node {} was disabled, which cuts it off from the others",
                self.node_name(record.from)
            ));
        }

        // A drain of the target does not undo a pause that has begun.
        let to = self.node_name(record.to);
        let is_unwanted =
            record.phase != MovePhase::Paused && self.nodes[&record.to].state != NodeState::Active;
        if is_unwanted || self.is_disabled(record.to) {
            return Some(format!("node {to} takes no more instances"));
        }

        if record.phase != MovePhase::Paused {
            if record.is_of_drain && self.nodes[&record.from].state == NodeState::Active {
                return Some(format!("the drain of {} was cancelled", self.node_name(record.from)));
            }
            let sources = record.sources();
            if let Some(why) = self.placement_obstacle(record.env, &sources, record.to) {
                return Some(format!("node {to} cannot take the volumes: {why}"));
            }
        }

        for volume in &record.volumes {
            let (Some(old), Some(new)) = (self.volumes.get(volume.source), self.volumes.get(volume.target))
            else {
                return Some("one of its volumes was deleted".to_owned());
            };
            let name = old.short_name();
            if !old.is_current() || !new.is_pending {
                return Some(format!("volume {name} was deleted or replaced"));
            }
            if old.report.condition != Condition::Ready {
                return Some(format!("volume {name} is damaged"));
            }
            if old.size != new.size {
                return Some(format!("volume {name} has grown to {}", old.size));
            }
            if let Condition::Failed(why) | Condition::Damaged(why) = &new.report.condition {
                return Some(format!("{to} cannot take volume {name}: {why}"));
            }
        }

        let sources = record.sources();
        let needed = self.with_tied_volumes(record.env, record.from, sources.clone());
        let left_behind = needed.difference(&sources).next()?;
        let name = self.volumes.all[left_behind].short_name();
        Some(format!("a deploy has added volume {name}, which has to move too"))
    }

    /// What has to end before the app is stopped, as a clause.
    pub(crate) fn work_before_pause(&self, record: &Move) -> Option<String> {
        if self.envs.get(&record.env)?.rolling.is_some() {
            return Some("a deploy is under way".to_owned());
        }
        for (id, instance) in self.live_instances_with(record.sources()) {
            if instance.is_run {
                return Some(format!("run {id} of {} has one of the volumes", instance.process));
            }
            if self.predecessors.contains_key(&id) {
                return Some(format!("{} is being restarted", instance.process));
            }
        }

        for volume in record.volumes.iter().filter_map(|volume| self.volumes.get(volume.source)) {
            if volume.standby().is_some_and(|standby| standby.phase.attempt().is_some()) {
                return Some(format!("the standby of {} is being promoted", volume.short_name()));
            }
        }

        // The fence would drop a task that a user waits for.
        let mut sources = record.volumes.iter().filter_map(|volume| self.volumes.get(volume.source));
        let with_task = sources.find(|volume| !volume.tasks.is_empty())?;
        Some(format!("a snapshot, backup or verification of volume {} is under way", with_task.short_name()))
    }

    /// Why the target could not start one of the instances at once, as a clause.
    pub(crate) fn unprepared_successor(&self, record: &Move) -> Option<String> {
        let to = self.node_name(record.to);
        for (id, old) in self.live_instances_with(record.sources()) {
            let process = &old.process;
            let Some((_, successor)) = self.successor_in_move(id) else {
                return Some(format!("{process} has no instance on {to} yet"));
            };
            match &successor.reason {
                Some((Reason::VolumeInUse, _)) => {}
                None | Some((Reason::VolumeUnavailable, _)) => {
                    return Some(format!("{to} fetches the image of {process}"));
                }
                Some((_, detail)) => return Some(format!("{to} cannot prepare {process}: {detail}")),
            }
        }
        None
    }

    /// Why the target has given up an instance that it was to prepare, as a clause.
    pub(crate) fn failed_successor(&self, record: &Move) -> Option<String> {
        let targets = record.volumes.iter().filter_map(|volume| self.volumes.get(volume.target));
        let mut successors =
            targets.flat_map(|volume| &volume.instances).filter_map(|id| self.instances.get(id));
        let failed = successors.find(|instance| instance.state == InstanceState::Failed)?;
        let detail = failed.reason.as_ref().map_or("it has failed", |(_, detail)| detail);
        Some(format!("{} cannot run {}: {detail}", self.node_name(record.to), failed.process))
    }

    /// Whether all instances with the old volumes have stopped, and the target has all that they wrote.
    pub(crate) fn has_last_round(&self, record: &Move) -> bool {
        for volume in &record.volumes {
            let has_stopped = self.volumes.get(volume.source).is_some_and(|old| old.instances.is_empty());
            let new = self.volumes.get(volume.target);
            if !has_stopped || new.is_none_or(|new| new.report.condition != Condition::Ready) {
                return false;
            }
        }
        self.is_reachable(record.to)
    }
}
