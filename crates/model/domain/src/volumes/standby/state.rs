//! What the events of a pair do to the state, and what plans say of it.

use super::{
    AbandonedPromotion, Departure, LOSSES_FORGIVEN_AFTER, Pair, PairChange, PromotionKind, Standby,
    StandbyPhase, Succession, Takeover,
};
use crate::{
    event::Envelope,
    feature_gates::Feature,
    state::State,
    volumes::{Rooms, Volume},
};
use holdfast_types::{
    EnvId, Generation, InstanceId, Name, Timestamp, VolumeId,
    database::Lsn,
    manifest::{Manifest, StandbyMode},
    standby::{Duty, Follower, PairStatus, PrimaryPlan, Replication, StandbyPlan},
    volume::{DesiredVolume, Origin},
};
use std::{collections::BTreeSet, net::Ipv6Addr, sync::Arc};

impl Volume {
    /// Whether it is the volume of a standby, and has neither been promoted nor given up.
    pub fn is_standby(&self) -> bool {
        self.is_pending && matches!(self.origin, Origin::Standby { .. })
    }

    /// Whether it was made for a standby that was never promoted. It has nothing that its primary lacks.
    pub const fn is_unpromoted_copy(&self) -> bool {
        matches!(self.origin, Origin::Standby { .. }) && self.replaces.is_none()
    }

    /// Whether it was a primary until its standby was promoted.
    pub fn is_former_primary(&self) -> bool {
        self.deposed_at().is_some()
    }

    /// When its standby was promoted; `None` unless it is a former primary.
    pub(crate) fn deposed_at(&self) -> Option<Timestamp> {
        let pair = self.pair.as_ref()?;
        // A promotion is the last step of a pair.
        pair.succession.map(|_| pair.since)
    }

    /// The standby of its database, if that has one.
    pub fn standby(&self) -> Option<Standby> {
        self.pair.as_ref()?.standby
    }

    fn is_switching_over(&self) -> bool {
        let attempt = self.standby().and_then(|standby| standby.phase.attempt());
        attempt.is_some_and(|attempt| attempt.kind == PromotionKind::Switchover)
    }
}

impl Pair {
    const fn new(epoch: u64, step: Generation, since: Timestamp) -> Self {
        Self {
            epoch,
            step,
            since,
            standby: None,
            failed_standbys: 0,
            avoided: None,
            departure: None,
            abandoned: None,
            takeover: None,
            succession: None,
        }
    }

    const fn set_phase(&mut self, phase: StandbyPhase) {
        if let Some(standby) = &mut self.standby {
            standby.phase = phase;
        }
    }

    fn demote(&mut self, departure: Departure, now: Timestamp) {
        if let Some(standby) = &mut self.standby {
            if standby.phase == StandbyPhase::Eligible && now >= self.since.plus(LOSSES_FORGIVEN_AFTER) {
                standby.losses = 0;
            }
            standby.losses = standby.losses.saturating_add(departure.is_fault.into());
            standby.phase = StandbyPhase::Following;
        }
        self.departure = Some(departure);
    }
}

impl State {
    /// Whether a manifest gives the database of this name a standby in an environment. Quotas and the planner both ask here.
    pub(crate) fn declared_standby(
        &self,
        env: EnvId,
        manifest: &Manifest,
        name: &Name,
    ) -> Option<StandbyMode> {
        if self.is_preview(env) || self.volumes.is_rehearsal {
            return None;
        }
        manifest.processes.get(name)?.database.as_ref()?.standby
    }

    /// Whether nothing that may run the database of a volume has replication settings of its own.
    ///
    /// Otherwise a deploy could start it with settings under which commits do not wait, while its standby still counts as eligible.
    pub(crate) fn can_keep_standby(&self, volume: &Volume) -> bool {
        if volume.database.is_none()
            || !volume.is_current()
            || self.is_deleted(volume.env)
            || self.volumes.is_rehearsal
        {
            return false;
        }
        let is_compatible = |manifest: &Manifest, name: &Name| {
            let database = manifest.processes.get(name).and_then(|process| process.database.as_ref());
            database.is_some_and(|database| database.replication_setting().is_none())
        };

        for instance in volume.instances.iter().filter_map(|id| self.instances.get(id)) {
            let release = self.releases.get(&instance.release);
            if !release.is_some_and(|release| is_compatible(&release.manifest, &instance.process)) {
                return false;
            }
        }
        for release in self.releases_in_use(volume.env) {
            if !is_compatible(&release.manifest, &volume.name) {
                return false;
            }
        }
        true
    }

    /// How the standby of a volume's database is promoted; `None` if it is to have none. Every release in use has to declare one.
    pub fn standby_mode(&self, volume: &Volume) -> Option<StandbyMode> {
        if !self.can_keep_standby(volume) {
            return None;
        }

        let mut mode = None;
        for release in self.releases_in_use(volume.env) {
            let declared = self.declared_standby(volume.env, &release.manifest, &volume.name)?;
            if mode != Some(StandbyMode::Manual) {
                mode = Some(declared);
            }
        }
        mode
    }

    /// Whether a database of an environment has a standby or should have one, so that leases matter to its planner.
    pub fn has_pairs(&self, env: EnvId) -> bool {
        self.volumes
            .of_env(env)
            .any(|(_, volume)| volume.standby().is_some() || self.standby_mode(volume).is_some())
    }

    /// Whether Holdfast may take a running database off its node by a switchover, as soon as its standby is eligible.
    pub fn can_switch_over(&self, id: VolumeId, volume: &Volume, rooms: &Rooms) -> bool {
        let standby = volume.standby().and_then(|standby| self.volumes.get(standby.volume));
        let has_target = standby
            .and_then(|standby| self.nodes.get(&standby.node))
            .is_some_and(|node| node.takes_instances());
        let is_lossless = match rooms.pair_status(volume.node, id) {
            Some(PairStatus::Primary(status)) => status.is_switchover_lossless() && !status.is_down,
            _ => false,
        };
        has_target
            && is_lossless
            && volume.writer.is_some()
            && self.standby_mode(volume) == Some(StandbyMode::Automatic)
    }

    /// `the database db has failed over from eu-1 to eu-2 at TIME`; `None` unless a failover has made this volume a primary.
    pub fn failover_text(&self, volume: &Volume) -> Option<String> {
        let takeover = volume.pair.as_ref()?.takeover?;
        if takeover.kind != PromotionKind::Failover {
            return None;
        }

        let name = volume.short_name();
        let from = self.node_name(self.volumes.get(volume.replaces?)?.node);
        let to = self.node_name(volume.node);
        Some(format!("the database {name} has failed over from {from} to {to} at {}", takeover.at))
    }

    /// Whether an instance is a primary that hands over to its standby. Service addresses then lead nowhere, so that
    /// clients get the refusal of a database that restarts, which their drivers know to be passing.
    pub(crate) fn is_handing_over(&self, instance: InstanceId) -> bool {
        self.volumes.of_instance(instance).any(|(_, volume)| volume.is_switching_over())
    }

    /// Whether an instance ran a primary whose standby was promoted.
    pub(crate) fn is_deposed(&self, instance: InstanceId) -> bool {
        self.volumes.of_instance(instance).any(|(_, volume)| volume.is_former_primary())
    }

    /// The instances of former primaries that have not stopped.
    pub(crate) fn deposed_instances(&self) -> BTreeSet<InstanceId> {
        let former = self.volumes.all.values().filter(|volume| volume.is_former_primary());
        former.flat_map(|volume| volume.instances.iter().copied()).collect()
    }

    /// The role of a volume in the plan of its node.
    pub(in crate::volumes) fn replication(&self, id: VolumeId, volume: &Volume) -> Option<Replication> {
        if let Origin::Standby { volume: primary } = volume.origin
            && volume.is_unpromoted_copy()
        {
            return Some(Replication::Standby(self.standby_plan(id, primary)));
        }
        if !volume.is_current() {
            return None;
        }

        let pair = volume.pair.as_deref()?;
        Some(Replication::Primary(PrimaryPlan {
            step: pair.step,
            standby: pair.standby.map(|standby| self.follower(standby)),
            sequel_from: pair.takeover.and_then(|takeover| takeover.archived),
            has_new_image: pair.takeover.is_some_and(|takeover| takeover.has_new_image),
            keeps_slots: self.supports(Feature::V1_2),
        }))
    }

    fn standby_plan(&self, id: VolumeId, primary: VolumeId) -> StandbyPlan {
        let pair = self.volumes.get(primary).and_then(|primary| primary.pair.as_deref());
        let standby = pair.and_then(|pair| pair.standby).filter(|standby| standby.volume == id);
        let (Some(pair), Some(standby)) = (pair, standby) else {
            return StandbyPlan { step: Generation::ZERO, primary: None, is_sealed: true };
        };

        let is_sealed = matches!(standby.phase, StandbyPhase::Sealing(_));
        StandbyPlan { step: pair.step, primary: self.writer_address(primary), is_sealed }
    }

    fn follower(&self, standby: Standby) -> Follower {
        let duty = match standby.phase {
            StandbyPhase::Following => Duty::Feed { steady_for: standby.rejoin_delay() },
            StandbyPhase::Joining => Duty::Prove,
            StandbyPhase::Yielding(attempt) | StandbyPhase::Sealing(attempt)
                if attempt.kind == PromotionKind::Switchover =>
            {
                Duty::Yield { accepts_unlogged_loss: attempt.accepts_unlogged_loss }
            }
            StandbyPhase::Eligible | StandbyPhase::Yielding(_) | StandbyPhase::Sealing(_) => Duty::Wait,
        };
        Follower { volume: standby.volume, address: self.writer_address(standby.volume), duty }
    }

    fn writer_address(&self, volume: VolumeId) -> Option<Ipv6Addr> {
        Some(self.instances.get(&self.writer(volume)?)?.address)
    }

    /// Gives a new plan to the node with the other volume of a pair.
    pub(in crate::volumes) fn touch_partner(&mut self, envelope: &Envelope, id: VolumeId) {
        let Some(volume) = self.volumes.get(id) else { return };
        let partner = match volume.origin {
            Origin::Standby { volume: primary } if volume.is_standby() => Some(primary),
            _ => volume.standby().map(|standby| standby.volume),
        };
        if let Some(node) = partner.and_then(|partner| self.volumes.get(partner)).map(|partner| partner.node)
        {
            self.touch_node_plan(envelope, node);
        }
    }

    /// Applies one step of the pair whose primary is `id`.
    pub(in crate::volumes) fn apply_pair(&mut self, envelope: &Envelope, id: VolumeId, change: PairChange) {
        let step = self.generation_of(envelope.id);
        let now = envelope.at;
        let Some(primary) = self.volumes.get(id) else { return };
        let mut pair = primary.pair.as_deref().cloned().unwrap_or(Pair::new(1, step, now));
        let standby = pair.standby;
        let was_switching_over = primary.is_switching_over();

        match change {
            PairChange::Added { standby: volume } => {
                pair.standby =
                    Some(Standby { volume, phase: StandbyPhase::Following, proven: None, losses: 0 });
            }
            PairChange::Joining => pair.set_phase(StandbyPhase::Joining),
            PairChange::Proven => {
                pair.standby = standby.map(|standby| Standby {
                    phase: StandbyPhase::Eligible,
                    proven: Some(step),
                    ..standby
                });
                pair.failed_standbys = 0;
                pair.departure = None;
            }
            PairChange::Demoted(departure) => pair.demote(departure, now),
            PairChange::Retired(departure) => self.retire_standby(envelope, &mut pair, departure),
            PairChange::PromotionBegan { attempt, .. } => pair.set_phase(match attempt.kind {
                PromotionKind::Switchover => StandbyPhase::Yielding(attempt),
                PromotionKind::Failover => StandbyPhase::Sealing(attempt),
            }),
            PairChange::Yielded => {
                if let Some(attempt) = standby.and_then(|standby| standby.phase.attempt()) {
                    pair.set_phase(StandbyPhase::Sealing(attempt));
                }
            }
            PairChange::Abandoned { why } => {
                pair.set_phase(StandbyPhase::Eligible);
                pair.abandoned = Some(AbandonedPromotion { at: now, why });
            }
            PairChange::Promoted { archived } => self.promote_standby(envelope, id, &mut pair, archived),
        }

        pair.step = step;
        pair.since = now;
        let Some(primary) = self.volumes.edit(id) else { return };
        primary.pair = Some(Box::new(pair));

        if primary.is_switching_over() != was_switching_over {
            let Volume { env, node, .. } = *primary;
            self.touch_remote_plans(envelope, env, node);
        }
        self.touch_partner(envelope, id);
    }

    fn retire_standby(&mut self, envelope: &Envelope, pair: &mut Pair, departure: Departure) {
        let Some(standby) = pair.standby.take() else { return };
        let Some(node) = self.volumes.get(standby.volume).map(|volume| volume.node) else { return };
        if departure.is_fault {
            pair.failed_standbys = pair.failed_standbys.saturating_add(1);
            pair.avoided = Some(node);
        }
        pair.departure = Some(departure);

        self.end_volume(envelope, standby.volume, DesiredVolume::Deleted);
        self.choose_writers(standby.volume);
        self.touch_node_plan(envelope, node);
    }

    /// Fences a primary. Its standby gets the name, and all that the log knows of the data.
    fn promote_standby(
        &mut self,
        envelope: &Envelope,
        old_id: VolumeId,
        pair: &mut Pair,
        archived: Option<Lsn>,
    ) {
        let Some(standby) = pair.standby.take() else { return };
        let Some(attempt) = standby.phase.attempt() else { return };
        let Some(old) = self.volumes.get(old_id).cloned() else { return };
        let new_id = standby.volume;

        pair.succession = Some(Succession { series: old.report.archive.open });
        self.redirect_replacement(envelope, old_id, new_id);
        self.fence_volume(envelope, old_id, new_id);

        let last_proven = old.last_proven().cloned();
        if let Some(backup) = &last_proven {
            self.volumes.add_heir(backup, new_id);
        }

        let mut new_pair = Pair::new(pair.epoch + 1, self.generation_of(envelope.id), envelope.at);
        let Some(new) = self.volumes.edit(new_id) else { return };
        let has_new_image = new.database.as_ref().map(|server| &server.image)
            != old.database.as_ref().map(|server| &server.image);
        new_pair.takeover = Some(Takeover { kind: attempt.kind, at: envelope.at, archived, has_new_image });
        new_pair.avoided = Some(old.node);

        new.pair = Some(Box::new(new_pair));
        new.replaces = Some(old_id);
        new.scheduled = envelope.at;
        new.best_proven = last_proven.as_ref().map(|backup| backup.at);
        new.source = last_proven;
        new.snapshot = old.snapshot.clone();
        new.backup = old.backup.clone();
        new.was_filled = old.was_filled;
        let node = new.node;
        let instances = new.instances.clone();

        // Its instance is a replica from now on, so service addresses and routes lead to it.
        self.edge_generation = self.generation_of(envelope.id);
        for id in instances {
            if let Some(instance) = self.instances.get_mut(&id).map(Arc::make_mut) {
                instance.is_standby = false;
                instance.changed = envelope.id;
                instance.routed = self.edge_generation;
            }
        }
        self.touch_remote_plans(envelope, old.env, node);
        self.touch_node_plan(envelope, node);
        self.finish_move_by_promotion(envelope, old_id, node);
    }

    /// Keeps a restore or an upgrade of a primary from taking the name while its promoted standby has that.
    fn redirect_replacement(&mut self, envelope: &Envelope, old_id: VolumeId, new_id: VolumeId) {
        let Some((id, pending)) = self.volumes.replacement(old_id) else { return };
        let node = pending.node;
        match pending.origin {
            // The planner abandons a move whose volume was replaced.
            Origin::Move { .. } => {}
            // An upgrade would go on from the data of the former primary, and lose what the new one commits.
            Origin::Upgrade { .. } => {
                self.end_volume(envelope, id, DesiredVolume::Deleted);
                self.touch_node_plan(envelope, node);
            }
            _ => {
                if let Some(restore) = self.volumes.edit(id) {
                    restore.replaces = Some(new_id);
                    restore.is_declared_off = false;
                }
            }
        }
    }
}
