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
            group.staying.iter().chain(pinned).filter_map(|replica| replica.index).collect();
        (0..group.desired).filter(|replica| !taken.contains(replica)).collect()
    }

    /// Whether instances with volumes wait, because with `recreate` the old ones of other processes stop first.
    pub(super) fn awaits_other_processes(&self) -> bool {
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
        if self.awaits_other_processes() {
            return Some("old instances of other processes stop first (recreate)".to_owned());
        }

        let started: Vec<_> =
            group.staying.iter().filter(|replica| !self.state.is_queued(replica.id)).collect();
        let unstable = match started.iter().find(|replica| !replica.available) {
            Some(unavailable) => unavailable,
            None if group.has_stable_instance(self.now) => return None,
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
        self.drain_unneeded(group);
        self.place_missing_replicas(name, group, target);

        let inventory = self.inventory;
        let mut queued = group
            .staying
            .iter()
            .filter(|replica| inventory.state.is_queued(replica.id) && !is_surplus(replica, group.max));
        if let Some(next) = queued.find(|replica| inventory.hand_over_wait(group, replica).is_none()) {
            let command = Command::Instance(InstanceCommand::HandOver { instance: next.id });
            self.push(command, next.instance.changed, "it is prepared, and waits for its volumes");
        }
    }

    /// Stops the instances of a process with volumes that are no longer needed. Their volumes are kept.
    ///
    /// An instance that a successor is waiting for is left alone, because the hand-over of its volumes stops it.
    fn drain_unneeded(&mut self, group: &Group<'_>) {
        let Inventory { state, now, .. } = *self.inventory;
        for replica in &group.staying {
            if is_surplus(replica, group.max) {
                self.drain(replica, surplus_text(group, replica));
            } else if awaits_offline_node(state, replica.id, replica.instance) {
                self.drain(replica, "it waits for an instance on an offline node");
            }
        }

        // Up to `group.max` instances may stay until enough new ones are available and one of those is stable.
        let serving =
            group.staying.iter().filter(|replica| replica.available && !is_surplus(replica, group.desired));
        let is_replaced = serving.count() as u32 >= group.desired && group.has_stable_instance(now);
        let allowed_count = if is_replaced { group.desired } else { group.max };

        let mut available = group.available();
        for replica in group.old.iter().filter(|replica| !state.is_awaited(replica.id)) {
            let awaits_hand_over = state.is_queued(replica.id);
            if awaits_hand_over {
                self.drain(replica, "it waits for a hand-over, and is no longer wanted");
            } else if is_surplus(replica, allowed_count) {
                self.drain(replica, surplus_text(group, replica));
            } else if is_replaced
                && !state.is_pinned(replica.id, replica.instance)
                && available.try_remove(replica).is_some()
            {
                self.drain(replica, "the instances with volumes have replaced it");
            }
        }

        // Give up instances on offline nodes, unless volumes pin them there.
        for replica in &group.stranded {
            if state.is_pinned(replica.id, replica.instance) {
                continue;
            }
            let why = if state.scheduler.is_lost(replica.instance.node) {
                "its node is confirmed as lost"
            } else if available.try_remove(replica).is_some() {
                "its node is offline, and enough others are available"
            } else {
                continue;
            };
            let command = Command::Instance(InstanceCommand::Lose { instance: replica.id });
            self.push(command, replica.instance.changed, why);
        }
    }

    /// Places an instance of `deploy` for each replica of a process with volumes that has no such instance yet.
    fn place_missing_replicas(&mut self, name: &Name, group: &Group<'_>, deploy: DeployId) {
        let inventory = self.inventory;
        let Inventory { state, observed, now, env_id: env, .. } = *inventory;
        let must_wait = group.held_back.is_some()
            || inventory.backoff_until().is_some()
            || inventory.awaits_other_processes()
            || inventory.deploys_by_switchover(name);
        if must_wait {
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
            let Ok(node) = placer.place_replica(inventory, fleet, replica_slot, &chosen) else {
                // A replica without volumes could go to any node. If it finds none, the later replicas will not either.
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

            // The new replica may claim an old instance without volumes as its predecessor. End this pass here, so that
            // the next pass sees which old instances are still unclaimed.
            let has_unclaimed_old = group.old.iter().any(|old| {
                let has_volumes = old.index.is_some();
                !has_volumes && !state.is_awaited(old.id)
            });
            if has_unclaimed_old {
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
