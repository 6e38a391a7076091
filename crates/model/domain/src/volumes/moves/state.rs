//! What the events of a move do to the state, and what plans say of it.

use super::{Move, MoveChange, MoveCheck, MoveId, MoveOptions, MovePhase, MovedVolume, Pause};
use crate::{
    decide::Rejection,
    event::Envelope,
    state::{Instance, InstanceState, State},
    volumes::{Volume, decide::busy},
};
use holdfast_types::{
    EnvId, InstanceId, NodeId, Timestamp, VolumeId,
    volume::{DesiredVolume, Origin},
    volume_move::{MoveStage, Pace, Receiving, Sending},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The moves of one environment that are remembered after they have ended.
const ENDED_MOVES_KEPT: usize = 8;

impl Move {
    /// The old volumes.
    pub fn sources(&self) -> BTreeSet<VolumeId> {
        self.volumes.iter().map(|volume| volume.source).collect()
    }

    /// The new volumes.
    pub fn targets(&self) -> BTreeSet<VolumeId> {
        self.volumes.iter().map(|volume| volume.target).collect()
    }

    /// The stage that the agents are told while the data lives at the source.
    const fn stage(&self) -> Option<MoveStage> {
        match self.phase {
            MovePhase::Copying => Some(MoveStage::Copying),
            MovePhase::Paused => Some(MoveStage::Finishing),
            _ => None,
        }
    }
}

impl Volume {
    /// Whether a move has made it, and has not given it the name. Nothing has written to it then.
    pub const fn is_unfinished_move(&self) -> bool {
        matches!(self.origin, Origin::Move { .. }) && self.as_of.is_none()
    }
}

impl State {
    /// The moves of an environment, oldest first.
    pub fn moves_of(&self, env: EnvId) -> impl Iterator<Item = (MoveId, &Move)> {
        let ids = self
            .volumes
            .moves_by_env
            .range((env, MoveId::from_u128(0))..=(env, MoveId::from_u128(u128::MAX)));
        ids.filter_map(|(_, id)| Some((*id, self.volumes.moves.get(id)?.as_ref())))
    }

    /// Whether an environment has a move that has not ended.
    pub fn is_moving(&self, env: EnvId) -> bool {
        self.moves_of(env).any(|(_, record)| !record.phase.has_ended())
    }

    /// Whether edges hold the HTTP requests of an environment, because a move has stopped it.
    pub(crate) fn holds_requests(&self, env: EnvId) -> bool {
        let mut pauses = self.moves_of(env).filter_map(|(_, record)| record.pause.as_ref());
        pauses.any(|pause| pause.holds_requests && pause.ended.is_none())
    }

    /// The undecided move that has a volume as one of its old or new ones, and that pair of volumes.
    pub(crate) fn move_with(&self, id: VolumeId, volume: &Volume) -> Option<(&Move, MovedVolume)> {
        for (_, record) in self.moves_of(volume.env).filter(|(_, record)| record.phase.is_undecided()) {
            if let Some(pair) = record.volumes.iter().find(|pair| pair.source == id || pair.target == id) {
                return Some((record, *pair));
            }
        }
        None
    }

    /// Whether a volume waits for the last round of its move, so that no instance may get it.
    pub(crate) fn is_paused(&self, id: VolumeId, volume: &Volume) -> bool {
        self.move_with(id, volume).is_some_and(|(record, _)| record.phase == MovePhase::Paused)
    }

    /// Rejects a new instance for a volume that waits for the last round of its move.
    pub(crate) fn check_not_paused(&self, id: VolumeId, volume: &Volume) -> Result<(), Rejection> {
        if self.is_paused(id, volume) {
            return Err(busy(
                volume,
                "is in the last round of its move",
                "the app starts when that has ended",
            ));
        }
        Ok(())
    }

    /// Whether an instance was placed for a move that has not given it its volumes. Its program has never started.
    pub fn awaits_move(&self, instance: InstanceId) -> bool {
        self.volumes.of_instance(instance).any(|(_, volume)| volume.is_unfinished_move())
    }

    /// The live instances that have one of these volumes.
    pub(crate) fn live_instances_with(&self, volumes: BTreeSet<VolumeId>) -> BTreeMap<InstanceId, &Instance> {
        let mut instances = self.instances_with(volumes);
        instances.retain(|_, instance| instance.is_live());
        instances
    }

    /// The instances that have one of these volumes, and have not stopped.
    pub(crate) fn instances_with(&self, volumes: BTreeSet<VolumeId>) -> BTreeMap<InstanceId, &Instance> {
        let mut instances = BTreeMap::new();
        for id in
            volumes.into_iter().filter_map(|id| self.volumes.get(id)).flat_map(|volume| &volume.instances)
        {
            if let Some(instance) = self.instances.get(id) {
                instances.insert(*id, instance.as_ref());
            }
        }
        instances
    }

    /// The live instance that waits on the target of a move to take the place of this one.
    pub(crate) fn successor_in_move(&self, id: InstanceId) -> Option<(InstanceId, &Instance)> {
        for (successor_id, _) in self.successors(id) {
            let Some(successor) = self.instances.get(&successor_id) else { continue };
            let is_pending = self.volumes.of_instance(successor_id).any(|(_, volume)| volume.is_pending);
            if successor.is_live() && is_pending && self.awaits_move(successor_id) {
                return Some((successor_id, successor));
            }
        }
        None
    }

    /// Whether the program of one instance needs that of another, so that a move stops it earlier and starts it later.
    pub(crate) fn needs(&self, instance: &Instance, other: &Instance) -> bool {
        let Some(release) = self.releases.get(&instance.release) else { return false };
        let order = release.manifest.wake_order(&instance.process);
        order.depends_on.contains(&other.process) && !order.needs_only_started.contains(&other.process)
    }

    /// Whether an instance has just arrived by a move, with another one that it needs and that is not ready yet.
    pub(crate) fn awaits_moved_dependency(&self, id: InstanceId) -> bool {
        let Some(instance) = self.instances.get(&id) else { return false };
        let starting = self.moves_of(instance.env).find(|(_, record)| record.phase == MovePhase::Starting);
        let Some((_, record)) = starting else { return false };

        let arrived = self.live_instances_with(record.targets());
        let mut unready =
            arrived.values().filter(|other| !other.was_ready && other.state != InstanceState::Ready);
        arrived.contains_key(&id) && unready.any(|other| self.needs(instance, other))
    }

    /// What lets the node of a volume send it, or hash what it has sent.
    pub(in crate::volumes) fn sending(&self, id: VolumeId, volume: &Volume) -> Option<Sending> {
        if volume.move_check.is_some() {
            if volume.planned() != DesiredVolume::Fenced || volume.report.move_hashes.sent.is_some() {
                return None;
            }
            let to = volume.replaced_by?;
            let peer = self.nodes.get(&self.volumes.get(to)?.node)?.prefix;
            return Some(Sending { to, peer, stage: MoveStage::Moved, pace: Pace::Gentle });
        }

        let (record, pair) = self.move_with(id, volume).filter(|(_, pair)| pair.source == id)?;
        let peer = self.nodes.get(&record.to)?.prefix;
        Some(Sending { to: pair.target, peer, stage: record.stage()?, pace: record.options.pace })
    }

    /// What lets the node of a new volume fetch it, or hash what it has got.
    pub(in crate::volumes) fn receiving(&self, id: VolumeId, volume: &Volume) -> Option<Receiving> {
        let Origin::Move { volume: from } = volume.origin else { return None };
        let is_done = !volume.is_pending && volume.report.move_hashes.received.is_some();
        if is_done || volume.planned() == DesiredVolume::Deleted {
            return None;
        }

        let stage = if volume.is_pending { self.move_with(id, volume)?.0.stage()? } else { MoveStage::Moved };
        let source = self.volumes.get(from)?;
        // The last round is hashed also after its node was removed.
        let peer = self.nodes.get(&source.node).or(self.nodes.get(&volume.node))?.prefix;
        Some(Receiving { from, peer, stage, is_guest_written: source.guest_since.is_some() })
    }

    /// Applies one step of the move `id`.
    pub(in crate::volumes) fn apply_move(&mut self, envelope: &Envelope, id: MoveId, change: MoveChange) {
        if let MoveChange::Requested { volumes, options, is_of_drain } = change {
            return self.add_move(envelope, volumes, options, is_of_drain);
        }
        let Some(mut record) = self.volumes.moves.get(&id).map(|record| Move::clone(record)) else { return };
        let old_phase = record.phase;

        match change {
            MoveChange::Requested { .. } => {}
            MoveChange::Started => record.phase = MovePhase::Copying,
            MoveChange::PauseAllowed { max_pause } => record.options.max_pause = max_pause,
            MoveChange::Paused { processes, holds_requests } => {
                self.edge_generation = self.generation_of(envelope.id);
                let routed = self.edge_generation;
                record.phase = MovePhase::Paused;
                record.pause =
                    Some(Pause { began: envelope.at, ended: None, processes, holds_requests, routed });
            }
            MoveChange::Moved => {
                record.phase = MovePhase::Starting;
                for volume in &record.volumes {
                    self.take_name(envelope, *volume);
                }
                // Edges wake a sleeping app on its new host from now on.
                self.edge_generation = self.generation_of(envelope.id);
            }
            MoveChange::Abandoned(why) => {
                record.phase =
                    if record.pause.is_some() { MovePhase::Returning } else { MovePhase::Abandoned };
                record.abandonment = Some(why);
                for volume in &record.volumes {
                    self.end_volume(envelope, volume.target, DesiredVolume::Deleted);
                }
            }
            MoveChange::Resumed => {
                record.phase =
                    if record.abandonment.is_some() { MovePhase::Abandoned } else { MovePhase::Done };
                if let Some(pause) = &mut record.pause {
                    pause.ended = Some(envelope.at);
                }
                self.edge_generation = self.generation_of(envelope.id);
            }
        }

        if record.phase != old_phase {
            record.since = envelope.at;
            self.touch_node_plan(envelope, record.from);
            self.touch_node_plan(envelope, record.to);
        }
        let env = record.env;
        let targets = record.targets();
        self.volumes.moves.insert(id, Arc::new(record));
        for target in targets {
            self.choose_writers(target);
        }
        self.forget_ended_moves(env, ENDED_MOVES_KEPT);
    }

    fn add_move(
        &mut self,
        envelope: &Envelope,
        volumes: Vec<MovedVolume>,
        options: MoveOptions,
        is_of_drain: bool,
    ) {
        let Some(first) = volumes.first().copied() else { return };
        let (Some(old), Some(new)) = (self.volumes.get(first.source), self.volumes.get(first.target)) else {
            return;
        };

        let record = Move {
            env: old.env,
            from: old.node,
            to: new.node,
            volumes,
            options,
            is_of_drain,
            request: envelope.request,
            requested: envelope.at,
            phase: MovePhase::Queued,
            since: envelope.at,
            pause: None,
            abandonment: None,
        };
        self.volumes.moves_by_env.insert((record.env, first.target));
        self.volumes.moves.insert(first.target, Arc::new(record));
    }

    /// Fences the old volume of a move. The new one gets its name, and all that the log knows of its content.
    fn take_name(&mut self, envelope: &Envelope, volume: MovedVolume) {
        let Some(old) = self.volumes.get(volume.source).cloned() else { return };
        self.fence_volume(envelope, volume.source, volume.target);
        self.choose_writers(volume.source);
        if let Some(fenced) = self.volumes.edit(volume.source) {
            fenced.move_check = Some(MoveCheck::Pending);
            fenced.last_snapshot_in_use = fenced.last_snapshot.number;
        }

        let last_proven = old.last_proven().cloned();
        if let Some(backup) = &last_proven {
            self.volumes.add_heir(backup, volume.target);
        }
        let Some(new) = self.volumes.edit(volume.target) else { return };
        new.as_of = Some(envelope.at);
        new.scheduled = envelope.at;
        new.best_proven = last_proven.as_ref().map(|backup| backup.at);
        new.source = last_proven;
        new.snapshot = old.snapshot.clone();
        new.backup = old.backup.clone();
        new.is_disposable = old.is_disposable;
        new.was_always_disposable = old.was_always_disposable;
        new.was_filled = old.was_filled;
        new.database = old.database.clone();
        new.has_database_files = old.has_database_files;
        new.guest_since = old.guest_since.and(Some(Timestamp::ZERO));
        new.is_trusted = old.is_trusted;
    }

    /// Ends the move of a former primary as done, if the promotion has brought the database where the move was to take it.
    pub(in crate::volumes) fn finish_move_by_promotion(
        &mut self,
        envelope: &Envelope,
        old: VolumeId,
        node: NodeId,
    ) {
        let Some((record, pair)) = self.volumes.get(old).and_then(|volume| self.move_with(old, volume))
        else {
            return;
        };
        let has_arrived = record.to == node || record.is_of_drain;
        if !has_arrived || record.volumes.len() > 1 || record.phase == MovePhase::Paused {
            return;
        }

        let planned_node = record.to;
        let done = Move { to: node, phase: MovePhase::Done, since: envelope.at, ..record.clone() };
        self.volumes.moves.insert(pair.target, Arc::new(done));
        self.end_volume(envelope, pair.target, DesiredVolume::Deleted);
        self.touch_node_plan(envelope, planned_node);
    }

    /// Lets the instances that have arrived by a move start, when those that they need have become ready.
    pub(in crate::volumes) fn follow_arrivals(&mut self, envelope: &Envelope, instance: InstanceId) {
        let Some(env) = self.instances.get(&instance).map(|instance| instance.env) else { return };
        let starting = self.moves_of(env).find(|(_, record)| record.phase == MovePhase::Starting);
        let Some((node, targets)) = starting.map(|(_, record)| (record.to, record.targets())) else { return };

        for target in targets {
            if self.choose_writers(target) {
                self.touch_node_plan(envelope, node);
            }
        }
    }

    /// Forgets the moves of an environment that have ended, except for the newest ones.
    fn forget_ended_moves(&mut self, env: EnvId, kept: usize) {
        let ended = self.moves_of(env).filter(|(_, record)| record.phase.has_ended());
        let ids: Vec<MoveId> = ended.map(|(id, _)| id).collect();
        for id in ids.into_iter().rev().skip(kept) {
            self.forget_move(env, id);
        }
    }

    /// Forgets all moves of an environment that is forgotten.
    pub(crate) fn forget_moves(&mut self, env: EnvId) {
        let ids: Vec<MoveId> = self.moves_of(env).map(|(id, _)| id).collect();
        for id in ids {
            self.forget_move(env, id);
        }
    }

    fn forget_move(&mut self, env: EnvId, id: MoveId) {
        self.volumes.moves.remove(&id);
        self.volumes.moves_by_env.remove(&(env, id));
    }
}
