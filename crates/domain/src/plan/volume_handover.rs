//! The rollout of a process with volumes. Each replica has its own volumes, and its instances follow one another by
//! hand-overs ([`crate::instances::volume_handover`]), one replica at a time, whatever `strategy` and `unique` say.

use super::{
    PLAN_STEPS,
    environment_inventory::{Group, Inventory, Replica},
    rollout::Pass,
    shared_volumes::awaits_offline_node,
    volume_placement::VolumePlacer,
};
use crate::{
    InstanceCommand,
    decide::Command,
    instances::volume_handover::{ReplicaSlot, obstacle},
    placement::Fleet,
    volumes::{Rooms, Volume, VolumeCommand},
};
use holdfast_types::{ByteSize, DeployId, Name, VolumeId, manifest::Strategy, volume::Condition};
use std::collections::BTreeSet;

impl<'a> Inventory<'a> {
    /// A replica as the target declares it.
    pub(super) fn replica_slot<'s>(&'s self, process: &'s Name, replica: u32) -> Option<ReplicaSlot<'s>> {
        Some(ReplicaSlot { env: self.env_id, manifest: &self.release?.manifest, process, replica })
    }

    /// The wanted replicas that have no instance of the target. One on an offline node keeps its place.
    pub(super) fn vacancies(&self, group: &Group<'_>) -> Vec<u32> {
        let pinned =
            group.stranded.iter().filter(|replica| self.state.is_pinned(replica.id, replica.instance));
        let taken: BTreeSet<u32> =
            group.keep.iter().chain(pinned).filter_map(|replica| replica.index).collect();
        (0..group.desired).filter(|replica| !taken.contains(replica)).collect()
    }

    /// Whether instances with volumes wait, because with `recreate` the old ones of other processes stop first.
    pub(super) fn awaits_others(&self) -> bool {
        self.strategy == Strategy::Recreate
            && self.is_rolling()
            && self
                .groups
                .values()
                .any(|group| !group.has_volumes && !group.awaits_task && group.has_outgoing())
    }

    /// Why an instance that waits for a hand-over does not get it now; none if it does.
    pub(super) fn hand_over_wait(&self, group: &Group<'_>, next: &Replica<'_>) -> Option<String> {
        if let Some(why) = obstacle(self.state, next.id, next.instance) {
            return Some(why);
        }
        if !group.has_volumes {
            return Some("the other instances that share its volumes are not prepared".to_owned());
        }
        if self.awaits_others() {
            return Some("old instances of other processes stop first (recreate)".to_owned());
        }

        let started: Vec<_> = group.keep.iter().filter(|replica| !self.state.is_queued(replica.id)).collect();
        let unstable = match started.iter().find(|replica| !replica.available) {
            Some(unavailable) => unavailable,
            None if group.is_proven(self.now) => return None,
            None => started.first()?,
        };
        Some(format!("one replica at a time: {} is not stable yet", unstable.id.short()))
    }

    /// The volumes of wanted replicas that are smaller than the target declares, each with that size.
    pub(super) fn undersized(&self) -> Vec<(VolumeId, &'a Volume, ByteSize)> {
        let Some(release) = self.release else { return Vec::new() };

        let mut undersized = Vec::new();
        for declared in &release.manifest.volumes {
            for replica in 0..declared.count(&self.state.wanted(self.env)) {
                if let Some((id, volume)) = self.state.volumes.named(self.env_id, &declared.name, replica)
                    && volume.size < declared.size
                    && volume.report.condition == Condition::Ready
                {
                    undersized.push((id, volume.as_ref(), declared.size));
                }
            }
        }
        undersized
    }
}

impl Pass<'_, '_> {
    /// Grows one volume to its declared size. The next pass sees what room is left then.
    pub(super) fn grow_volume(&mut self) {
        let Inventory { state, observed, env, .. } = *self.inventory;
        for (id, volume, size) in self.inventory.undersized() {
            let rooms = Rooms::of(observed);
            let more = ByteSize::from_bytes(size.bytes() - volume.size.bytes());
            if rooms.fits(state, volume.node, more).is_ok() {
                let command = Command::Volume(VolumeCommand::Grow { volume: id, size, rooms });
                return self.push(command, env.changed, format!("the manifest declares {size}"));
            }
        }
    }

    pub(super) fn reconcile_volumes(&mut self, name: &Name, group: &Group<'_>, target: DeployId) {
        self.retire(group);
        self.fill(name, group, target);

        let inventory = self.inventory;
        let mut queued = group
            .keep
            .iter()
            .filter(|replica| inventory.state.is_queued(replica.id) && !is_surplus(replica, group.max));
        if let Some(next) = queued.find(|replica| inventory.hand_over_wait(group, replica).is_none()) {
            let command = Command::Instance(InstanceCommand::HandOver { instance: next.id });
            self.push(command, next.instance.changed, "it is prepared, and waits for its volumes");
        }
    }

    /// Stops the instances of a process with volumes that no hand-over will replace. Their volumes are kept.
    fn retire(&mut self, group: &Group<'_>) {
        let Inventory { state, now, .. } = *self.inventory;
        for replica in &group.keep {
            if is_surplus(replica, group.max) {
                self.drain(replica, surplus_text(group, replica));
            } else if awaits_offline_node(state, replica.id, replica.instance) {
                self.drain(replica, "it waits for an instance on an offline node");
            }
        }

        // Until the new instances have replaced the old ones, as many may stay as there were before.
        let serving =
            group.keep.iter().filter(|replica| replica.available && !is_surplus(replica, group.desired));
        let is_replaced = serving.count() as u32 >= group.desired && group.is_proven(now);
        let allowed_count = if is_replaced { group.desired } else { group.max };

        let mut available = group.available();
        for replica in group.old.iter().filter(|replica| !state.is_awaited(replica.id)) {
            if state.is_queued(replica.id) {
                self.drain(replica, "it waits for a hand-over, and is no longer wanted");
            } else if is_surplus(replica, allowed_count) {
                self.drain(replica, surplus_text(group, replica));
            } else if is_replaced
                && !state.is_pinned(replica.id, replica.instance)
                && available.spare(replica).is_some()
            {
                self.drain(replica, "the instances with volumes have replaced it");
            }
        }

        for replica in group.stranded.iter().filter(|replica| !state.is_pinned(replica.id, replica.instance))
        {
            let why = if state.scheduler.is_lost(replica.instance.node) {
                "its node is confirmed as lost"
            } else if available.spare(replica).is_some() {
                "its node is offline, and enough others are available"
            } else {
                continue;
            };
            let command = Command::Instance(InstanceCommand::Lose { instance: replica.id });
            self.push(command, replica.instance.changed, why);
        }
    }

    /// Places an instance of the target for each replica that lacks one.
    fn fill(&mut self, name: &Name, group: &Group<'_>, deploy: DeployId) {
        let inventory = self.inventory;
        let Inventory { state, observed, now, env_id: env, .. } = *inventory;
        if group.held_back.is_some() || inventory.held_until().is_some() || inventory.awaits_others() {
            return;
        }

        let mut chosen = Vec::new();
        for replica in inventory.vacancies(group) {
            if self.steps.len() >= PLAN_STEPS {
                return;
            }
            let Some(replica_slot) = inventory.replica_slot(name, replica) else { return };

            let fleet = self.round.fleet.get_or_insert_with(|| Fleet::new(state, observed, now));
            let placer = self.round.placer.get_or_insert_with(|| VolumePlacer::new(observed));
            let Ok(node) = placer.take(inventory, fleet, replica_slot, &chosen) else {
                // If a replica that has no volumes yet finds no node, the following ones find none either.
                if replica_slot.volumes(state).is_empty() {
                    return;
                }
                continue;
            };

            chosen.push((replica, node));
            let command =
                InstanceCommand::AllocateReplica { env, process: name.clone(), replica, deploy, node };
            self.push(
                Command::Instance(command),
                inventory.env.changed,
                format!("replica {replica} of {name} is wanted"),
            );

            // The new replica may take over from an old instance without volumes. Only the next pass knows which ones
            // are left for the other replicas.
            if group.old.iter().any(|old| old.index.is_none() && !state.is_awaited(old.id)) {
                return;
            }
        }
    }
}

fn surplus_text(group: &Group<'_>, replica: &Replica<'_>) -> String {
    format!("{} wanted, and it is replica {}", group.desired, replica.index.unwrap_or(0))
}

fn is_surplus(replica: &Replica<'_>, count: u32) -> bool {
    replica.index.is_some_and(|index| index >= count)
}
