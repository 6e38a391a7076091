//! Shared volumes in a rollout: the node of a new one, and the instances that wait for one.
//!
//! A shared volume is created before any of its instances is placed. These are then rolled as any others, but on its
//! node ([`crate::instances::shared_volumes`]). They wait for a hand-over only if the volume had one writer before.

use super::{environment_inventory::Inventory, rollout::Pass, volume_placement::VolumePlacer};
use crate::{
    InstanceCommand,
    decide::{Command, Rejection},
    instances::{
        shared_volumes::Sharer,
        volume_handover::{VolumeAffinity, common_node, obstacle},
    },
    placement::{Ask, Assignment, Fleet, Unplaced},
    sleep::MemorySource,
    state::State,
    volumes::{Rooms, VolumeCommand, decide::may_create},
};
use holdfast_types::{
    ByteSize, EnvId, Name, NodeId,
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
            for (user, _) in volume.users().filter(|(user, _)| users.insert(*user)) {
                pending.extend(manifest.shared_volumes_of(user));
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
        for declared in
            self.manifest.volumes.iter().filter(|it| it.users().any(|(user, _)| self.users.contains(user)))
        {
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
        let wanted = self.manifest.processes.iter().filter(|(name, _)| self.users.contains(name));
        let wanted = wanted.map(|(name, it)| {
            state.replica_cap(self.env, name, it).bytes()
                * u64::from(replicas.get(name).copied().unwrap_or(0))
        });
        let own = state.instances_of(self.env).map(|(_, instance)| instance);
        let held = own.filter(|it| it.node == node && it.holds_memory() && self.users.contains(&it.process));
        wanted.sum::<u64>().saturating_sub(held.map(|it| it.memory.bytes()).sum())
    }

    /// Asks for a node by the rules of all of them, for the largest of their instances.
    pub(super) fn ask(&self, state: &State) -> Ask {
        let workloads = || self.manifest.workloads().filter(|(name, _)| self.users.contains(name));
        let (name, largest) = workloads()
            .max_by_key(|(name, it)| state.replica_cap(self.env, name, it))
            .expect("a volume has a user");
        let mut ask = Ask::new(state, self.env, name, largest, 1);
        for (_, workload) in workloads() {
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
        declared.find(|it| it.is_shared() && self.state.volumes.named(self.env_id, &it.name, 0).is_none())
    }

    /// Chooses the node of a new shared volume, or says why there is none. The volumes of its users decide; else it is
    /// the best node with memory and room for all of them, if possible with memory for one more instance too.
    pub(super) fn choose_node(
        &self,
        volume: &manifest::Volume,
        fleet: &mut Fleet,
        placer: &mut VolumePlacer,
    ) -> Result<NodeId, String> {
        let state = self.state;
        let text = |rejection: Rejection| rejection.to_string();
        let manifest = &self.release.expect("the target declares the volume").manifest;
        let users = Colocation::of(self.env_id, manifest, volume);
        let replicas = state.wanted(self.env);
        may_create(state, self.env_id, volume.size).map_err(text)?;
        let VolumeAffinity { node, missing } = users.affinity(state, &replicas).map_err(text)?;
        if let Some(node) = node {
            return placer.reserve(state, node, volume.size).map(|()| node).map_err(text);
        }
        let ask = users.ask(state);
        let spare = ask.memory.bytes();
        let ask = Ask { memory: ByteSize::default(), ..ask };
        let mut verdicts = fleet.verdicts_for(state, manifest, &ask);
        let free = |fleet: &Fleet, node| fleet.find(node).map_or(0, |index| fleet.slots[index].free);
        verdicts.sort_by_cached_key(|(node, _)| {
            !manifest.sleeps() && free(fleet, *node) < users.memory(state, &replicas, *node) + spare
        });
        let mut reasons = Vec::new();
        for (node, excluded) in verdicts {
            let needed = users.memory(state, &replicas, node);
            let left = ByteSize::from_bytes(free(fleet, node));
            let source = MemorySource::of_replica(manifest, &ask.process);
            let memory = state.memory_cost(node, self.env_id, ByteSize::from_bytes(needed), source);
            reasons.push(match excluded {
                Some(why) => why,
                None if left < memory => {
                    format!("has less memory left than the {memory} of all that share the volume")
                }
                None => match placer.reserve(state, node, missing) {
                    Err(rejection) => Rooms::obstacle(&rejection),
                    Ok(()) => {
                        // So that what else is placed in this round leaves it to them.
                        fleet.place_on(state, &Ask { memory, ..ask }, node);
                        fleet.note_home(self.env_id, manifest, node);
                        return Ok(node);
                    }
                },
            });
        }
        Err(Unplaced::of(reasons).to_string())
    }

    /// A shared volume of the target that no node can take, and why.
    pub(super) fn unplaced_shared_volume(&self) -> Option<(&'a Name, String)> {
        let volume = self.missing_shared_volume()?;
        let mut fleet = Fleet::new(self.state, self.observed, self.now);
        Some((
            &volume.name,
            self.choose_node(volume, &mut fleet, &mut VolumePlacer::new(self.observed)).err()?,
        ))
    }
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

    /// Stops the one writer of a volume that is shared now, when all that wait for it are prepared. Returns whether it
    /// has added a step, which changes what the rest of the pass would see.
    pub(super) fn hand_over_to_sharers(&mut self) -> bool {
        let Inventory { state, env, env_id, .. } = *self.inventory;
        let target = state.placed_for(env);
        let waiting = state.instances_of(env_id).filter(|(id, it)| {
            state.predecessors.contains_key(id) && it.is_live() && state.replica_of(*id).is_none()
        });
        let mut queued = Vec::new();
        for (instance, found) in waiting {
            // A run is placed once, and gives up by itself.
            let is_far = |node| node != found.node && !state.is_reachable(node);
            if !found.is_run && state.awaited(instance).any(|(_, it)| is_far(it.node)) {
                let drain = Command::Instance(InstanceCommand::Drain { instance });
                self.push(drain, found.changed, "it waits for an instance on an offline node");
                return true;
            }
            if state.is_queued(instance) && target.is_some_and(|target| state.is_as_of(found, target)) {
                queued.push((instance, found));
            }
        }
        let are_prepared = queued.iter().all(|(id, found)| obstacle(state, *id, found).is_none());
        let Some(&(instance, found)) = queued.first().filter(|_| are_prepared) else { return false };
        let command = Command::Instance(InstanceCommand::HandOver { instance });
        self.push(command, found.changed, "it is prepared, and waits for its shared volumes");
        true
    }
}
