//! Shared volumes in a rollout: the node of a new one, and the instances that wait for one.
//!
//! A shared volume is created before any of its instances is placed. These are then rolled as any others, but on its
//! node ([`crate::instances::shared_volumes`]). They wait for a hand-over only if the volume had one writer before.

use super::{
    environment_inventory::Inventory,
    rollout::Pass,
    volume_placement::{PlacementError, VolumePlacer},
};
use crate::{
    InstanceCommand,
    decide::{Command, Rejection},
    instances::{
        shared_volumes::Sharer,
        volume_handover::{VolumeAffinity, common_node, obstacle},
    },
    placement::{Ask, Assignment, Fleet, Unplaced},
    sleep::MemorySource,
    state::{Instance, State},
    volumes::{Rooms, VolumeCommand, decide::may_create},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, Name, NodeId,
    manifest::{self, Manifest},
};
use std::collections::{BTreeMap, BTreeSet};

/// Processes and tasks that shared volumes tie to one node, directly or through one another.
pub(super) struct Colocation<'a> {
    env: EnvId,
    manifest: &'a Manifest,
    pub(super) users: BTreeSet<&'a Name>,
}

impl<'a> Colocation<'a> {
    /// The users of a shared volume, and those that they are tied to.
    pub(super) fn of(env: EnvId, manifest: &'a Manifest, volume: &'a manifest::Volume) -> Self {
        let mut users = BTreeSet::new();
        let mut pending = vec![volume];
        while let Some(volume) = pending.pop() {
            for (user, _) in volume.users() {
                if users.insert(user) {
                    pending.extend(manifest.shared_volumes_of(user));
                }
            }
        }
        Self { env, manifest, users }
    }

    /// Where all their volumes have to be, shared or not. Rejects volumes that are on different nodes.
    pub(super) fn affinity(
        &self,
        state: &State,
        replicas: &BTreeMap<Name, u32>,
    ) -> Result<VolumeAffinity, Rejection> {
        let mut existing = Vec::new();
        let mut missing = 0;
        for declared in &self.manifest.volumes {
            if !declared.users().any(|(user, _)| self.users.contains(user)) {
                continue;
            }
            for replica in 0..declared.count(replicas) {
                match state.volumes.named(self.env, &declared.name, replica) {
                    Some(volume) => existing.push(volume),
                    None => missing += declared.size.bytes(),
                }
            }
        }

        let node = common_node(state, "it or a process that it shares a volume with", &existing)?;
        Ok(VolumeAffinity { node, missing: ByteSize::from_bytes(missing) })
    }

    /// The memory that they need on a node, besides what their instances have there.
    fn memory(&self, state: &State, replicas: &BTreeMap<Name, u32>, node: NodeId) -> u64 {
        let mut wanted = 0;
        for (name, process) in self.manifest.processes.iter().filter(|(name, _)| self.users.contains(name)) {
            let count = replicas.get(name).copied().unwrap_or(0);
            wanted += state.replica_cap(self.env, name, process).bytes() * u64::from(count);
        }

        let mut held = 0;
        for (_, instance) in state.instances_of(self.env) {
            if instance.node == node && instance.holds_memory() && self.users.contains(&instance.process) {
                held += instance.memory.bytes();
            }
        }
        wanted.saturating_sub(held)
    }

    /// Asks for a node by the rules of all of them, for the largest of their instances.
    pub(super) fn ask(&self, state: &State) -> Ask {
        let workloads: Vec<_> =
            self.manifest.workloads().filter(|(name, _)| self.users.contains(name)).collect();
        let (name, largest) = workloads
            .iter()
            .max_by_key(|(name, workload)| state.replica_cap(self.env, name, workload))
            .expect("a volume has a user");

        let mut ask = Ask::new(state, self.env, name, largest, 1);
        for (_, workload) in workloads {
            ask.rules.require.extend(workload.placement.require.clone());
            ask.rules.prefer.extend(workload.placement.prefer.clone());
        }
        ask
    }
}

impl<'a> Inventory<'a> {
    /// The first shared volume of the target that does not exist.
    pub(super) fn missing_shared_volume(&self) -> Option<&'a manifest::Volume> {
        let mut declared = self.release?.manifest.volumes.iter();
        declared.find(|volume| {
            volume.is_shared() && self.state.volumes.named(self.env_id, &volume.name, 0).is_none()
        })
    }

    /// Chooses the node of a new shared volume, and reserves room there.
    ///
    /// If a process that uses the volume already has other volumes, the new one goes to their node. Otherwise it goes
    /// to the best node that has memory and disk space for all processes that use it.
    pub(super) fn choose_node(
        &self,
        volume: &manifest::Volume,
        fleet: &mut Fleet,
        placer: &mut VolumePlacer,
    ) -> Result<NodeId, PlacementError> {
        let state = self.state;
        let manifest = &self.release.expect("the target declares the volume").manifest;
        let users = Colocation::of(self.env_id, manifest, volume);
        let replicas = state.wanted(self.env);
        may_create(state, self.env_id, volume.size)?;

        let VolumeAffinity { node: node_of_other_volumes, missing: disk_needed } =
            users.affinity(state, &replicas)?;
        if let Some(node) = node_of_other_volumes {
            placer.reserve(state, node, volume.size)?;
            return Ok(node);
        }

        // Rank the nodes without regard to memory. The memory needed differs by node, so the loop below checks it.
        let mut ask = users.ask(state);
        let largest_instance_bytes = ask.memory.bytes();
        ask.memory = ByteSize::default();
        let mut verdicts = fleet.verdicts_for(state, manifest, &ask);

        // Prefer nodes that would still have memory for one extra instance, by sorting the others to the end.
        if !manifest.sleeps() {
            verdicts.sort_by_cached_key(|(node, _)| {
                let bytes_with_extra = users.memory(state, &replicas, *node) + largest_instance_bytes;
                free_bytes(fleet, *node) < bytes_with_extra
            });
        }

        let mut reasons = Vec::new();
        for (node, obstacle) in verdicts {
            if let Some(why) = obstacle {
                reasons.push(why);
                continue;
            }

            let needed = ByteSize::from_bytes(users.memory(state, &replicas, node));
            let source = MemorySource::of_replica(manifest, &ask.process);
            let memory = state.memory_cost(node, self.env_id, needed, source);
            if free_bytes(fleet, node) < memory.bytes() {
                reasons.push(format!("has less memory left than the {memory} of all that share the volume"));
                continue;
            }
            if let Err(rejection) = placer.reserve(state, node, disk_needed) {
                reasons.push(Rooms::obstacle(&rejection));
                continue;
            }

            // The memory is reserved now, so that other placements in this round do not take it.
            fleet.place_on(state, &Ask { memory, ..ask }, node);
            fleet.note_home(self.env_id, manifest, node);
            return Ok(node);
        }
        Err(PlacementError::NoNode(Unplaced::of(reasons)))
    }

    /// A shared volume of the target that no node can take, and why.
    pub(super) fn unplaced_shared_volume(&self) -> Option<(&'a Name, String)> {
        let volume = self.missing_shared_volume()?;
        let mut fleet = Fleet::new(self.state, self.observed, self.now);
        let mut placer = VolumePlacer::new(self.observed);
        let error = self.choose_node(volume, &mut fleet, &mut placer).err()?;
        Some((&volume.name, error.to_string()))
    }
}

/// The memory that is left on a node; zero if it takes no instances.
fn free_bytes(fleet: &Fleet, node: NodeId) -> u64 {
    fleet.find(node).map_or(0, |index| fleet.slots[index].free)
}

impl Fleet {
    /// Places instances of a process or a task of this manifest: with shared volumes on their node, else as
    /// [`Fleet::place_without_volumes`] does.
    pub(crate) fn place_workload(&mut self, state: &State, manifest: &Manifest, ask: &Ask) -> Assignment {
        let sharer = Sharer { env: ask.env, manifest, name: &ask.process };
        if ask.count == 0 || manifest.shared_volumes_of(&ask.process).next().is_none() {
            return self.place_without_volumes(state, manifest, ask);
        }

        let (nodes, why) = match sharer.blockers(state).and_then(|_| sharer.node(state)) {
            Ok(node) => {
                let (nodes, why) = self.place_on(state, ask, node.expect("it has shared volumes"));
                let name = &sharer.volumes(state)[0].1.name;
                (nodes, why.map(|why| format!("it runs only on the node of volume {name}, and {why}")))
            }
            Err(rejection) => (Vec::new(), Some(rejection.to_string())),
        };
        Assignment { nodes, unplaced: why.map(|why| Unplaced { reasons: vec![why] }) }
    }
}

impl Pass<'_, '_> {
    /// Creates one shared volume. The next pass puts those that are tied to it on the same node.
    pub(super) fn create_shared_volume(&mut self) {
        let Inventory { state, observed, now, env_id: env, .. } = *self.inventory;
        let Some(volume) = self.inventory.missing_shared_volume() else { return };
        let fleet = self.round.fleet.get_or_insert_with(|| Fleet::new(state, observed, now));
        let placer = self.round.placer.get_or_insert_with(|| VolumePlacer::new(observed));
        let Ok(node) = self.inventory.choose_node(volume, fleet, placer) else { return };

        let name = volume.name.clone();
        let size = volume.size;
        let rooms = Rooms::of(observed);
        let create = VolumeCommand::Create { env, name, replica: 0, size, node: Some(node), rooms };
        self.push(Command::Volume(create), self.inventory.env.changed, "the manifest declares it as shared");
    }

    /// Hands a volume that has just become shared over to its new instances, once all of them are prepared.
    ///
    /// Returns whether a step was added: the hand-over, or the drain of a new instance that waits for an offline node.
    /// The caller must then plan nothing else in this pass, because the step makes the state outdated.
    pub(super) fn hand_over_to_sharers(&mut self) -> bool {
        let Inventory { state, env, env_id, .. } = *self.inventory;
        let target = state.placed_for(env);

        let mut queued = Vec::new();
        for (id, instance) in state.instances_of(env_id) {
            // Instances that have a replica's own volumes are handed over elsewhere.
            let has_predecessors = state.predecessors.contains_key(&id);
            let has_own_volumes = state.replica_of(id).is_some();
            let awaits_shared_volume = instance.is_live() && has_predecessors && !has_own_volumes;
            if !awaits_shared_volume || state.awaits_move(id) {
                continue;
            }

            // Drain an instance whose predecessor is on an offline node. The run of a task is exempt, because it is
            // placed only once and has its own time limit.
            if !instance.is_run && awaits_offline_node(state, id, instance) {
                let drain = Command::Instance(InstanceCommand::Drain { instance: id });
                self.push(drain, instance.changed, "it waits for an instance on an offline node");
                return true;
            }
            let needs_hand_over = state.is_queued(id);
            if needs_hand_over && target.is_some_and(|target| state.is_as_of(instance, target)) {
                queued.push((id, instance));
            }
        }

        let are_all_prepared = queued.iter().all(|(id, instance)| obstacle(state, *id, instance).is_none());
        if !are_all_prepared {
            return false;
        }
        let Some(&(id, instance)) = queued.first() else { return false };
        let command = Command::Instance(InstanceCommand::HandOver { instance: id });
        self.push(command, instance.changed, "it is prepared, and waits for its shared volumes");
        true
    }
}

/// Whether an instance waits for the volumes of an instance on another node, which is offline.
pub(super) fn awaits_offline_node(state: &State, id: InstanceId, instance: &Instance) -> bool {
    state.awaited(id).any(|(_, other)| other.node != instance.node && !state.is_reachable(other.node))
}
