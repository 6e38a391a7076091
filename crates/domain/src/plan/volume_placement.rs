//! The node of a replica with volumes, and whether a manifest's volumes can work at all.
//!
//! Volumes that exist decide the node. New ones go to the best node of [`crate::placement`] that has memory for the
//! instance and room for all of them.

use super::{Observed, environment_inventory::Inventory, fresh, shared_volumes::Colocation};
use crate::{
    decide::Rejection,
    instances::volume_handover::{ReplicaSlot, VolumeAffinity, check_node},
    placement::{Ask, Fleet, Unplaced},
    short_list::distinct_obstacles,
    state::State,
    volumes::{Rooms, VolumeRefusal, decide::may_create},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, Name, NodeId, OrgId, limits,
    manifest::{self, Manifest, Placement},
    plan::NodeRole,
    volume::Condition,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The room for volumes on each node. Placing takes from it.
pub(super) struct VolumePlacer {
    rooms: Rooms,
    /// Bytes that were promised since the state was read.
    promised: BTreeMap<NodeId, u64>,
}

/// A replica to place, with the node of its volumes and the instances that must stop first.
#[derive(Clone, Copy)]
struct PendingReplica<'a> {
    replica_slot: ReplicaSlot<'a>,
    affinity: &'a VolumeAffinity,
    blockers: &'a [InstanceId],
}

impl VolumePlacer {
    pub(super) fn new(observed: &Observed) -> Self {
        Self { rooms: Rooms::of(observed), promised: BTreeMap::new() }
    }

    /// Chooses the node of a replica, or says why there is none. `chosen` has the replicas that were just placed.
    pub(super) fn take(
        &mut self,
        inventory: &Inventory<'_>,
        fleet: &mut Fleet,
        replica_slot: ReplicaSlot<'_>,
        chosen: &[(u32, NodeId)],
    ) -> Result<NodeId, String> {
        let state = inventory.state;
        let text = |rejection: Rejection| rejection.to_string();
        let affinity = replica_slot.affinity(state).map_err(text)?;
        replica_slot.check_mounts(state).map_err(text)?;
        let volumes = [replica_slot.volumes(state), replica_slot.sharer().volumes(state)].concat();
        if let Some((_, it)) = volumes
            .iter()
            .find(|(_, it)| matches!(it.report.condition, Condition::Damaged(_) | Condition::Deleted))
        {
            return Err(format!("volume {} is damaged", it.short_name()));
        }
        if affinity.missing.bytes() > 0 {
            may_create(state, replica_slot.env, limits::VOLUME_MIN).map_err(text)?;
        }
        let ReplicaSlot { env, manifest, process, .. } = replica_slot;
        let ask = Ask::new(state, env, process, &manifest.processes[process], 1);
        if let Some(node) = affinity.node {
            let bound =
                |why| format!("it runs only on the node of volume {}: {why}", volumes[0].1.short_name());
            check_node(state, replica_slot.rules(), &affinity, node).map_err(text).map_err(bound)?;
            let blockers = replica_slot.blockers(state).map_err(text)?;
            check_agent(inventory, node, &blockers, &ask).map_err(bound)?;
            let pending = PendingReplica { replica_slot, affinity: &affinity, blockers: &blockers };
            let reserved = self.reserve_on(state, fleet, pending, node);
            return reserved.map_err(|why| bound(format!("{} {why}", state.node_name(node))));
        }
        let blockers = replica_slot.blockers(state).map_err(text)?;
        let mut kept: BTreeMap<u32, NodeId> = chosen.iter().copied().collect();
        let declared =
            |name: &Name| replica_slot.manifest.volumes_of(replica_slot.process).any(|it| it.name == *name);
        let siblings =
            state.volumes.of_env(replica_slot.env).filter(|(_, it)| it.is_current() && declared(&it.name));
        kept.extend(siblings.map(|(_, it)| (it.replica, it.node)));
        // What it needs of memory depends on the node, where it may take over from a predecessor.
        let ask = Ask { kept: kept.into_values().collect(), memory: ByteSize::default(), ..ask };
        let pending = PendingReplica { replica_slot, affinity: &affinity, blockers: &blockers };
        let mut reasons = Vec::new();
        for (node, excluded) in fleet.verdicts_for(state, manifest, &ask) {
            match excluded.map_or_else(|| self.reserve_on(state, fleet, pending, node), Err) {
                Ok(node) => {
                    fleet.note_home(env, manifest, node);
                    return Ok(node);
                }
                Err(why) => reasons.push(why),
            }
        }
        Err(Unplaced::of(reasons).to_string())
    }

    /// Takes the memory and the room that a replica needs on a node. The error is a sentence without its subject.
    fn reserve_on(
        &mut self,
        state: &State,
        fleet: &mut Fleet,
        pending: PendingReplica<'_>,
        node: NodeId,
    ) -> Result<NodeId, String> {
        let PendingReplica { replica_slot, affinity, blockers } = pending;
        let slot = fleet.find(node);
        let found = &state.nodes[&node];
        let memory = replica_slot.charge(state, &replica_slot.predecessors(state, blockers, node), node);
        let free = slot.map_or(found.free(), |slot| ByteSize::from_bytes(fleet.slots[slot].free));
        if free < memory {
            return Err(format!("has less than {memory} of memory left"));
        }
        self.reserve(state, node, affinity.missing).map_err(|rejection| Rooms::obstacle(&rejection))?;
        if let Some(slot) = slot {
            let ask = Ask::new(
                state,
                replica_slot.env,
                replica_slot.process,
                &replica_slot.manifest.processes[replica_slot.process],
                1,
            );
            fleet.slots[slot].take(&Ask { memory, ..ask });
        }
        Ok(node)
    }

    /// Takes room for new volumes. Without any, it only rejects an agent that cannot mount volumes.
    pub(super) fn reserve(&mut self, state: &State, node: NodeId, size: ByteSize) -> Result<(), Rejection> {
        if size.bytes() == 0 {
            return self.rooms.fits(state, node, size).map(drop);
        }
        let promised = self.promised.entry(node).or_default();
        self.rooms.takes(state, node, ByteSize::from_bytes(*promised + size.bytes()))?;
        *promised += size.bytes();
        Ok(())
    }
}

/// Rejects an agent that is silent or cannot run the instance, and one under pressure unless the replica is down: it can
/// run nowhere else.
fn check_agent(
    inventory: &Inventory<'_>,
    node: NodeId,
    blockers: &[InstanceId],
    ask: &Ask,
) -> Result<(), String> {
    let agent = inventory.observed.agent(node);
    let name = inventory.state.node_name(node);
    let of_runtime = match ask.microvm {
        Some(microvm) => inventory.observed.microvm_obstacle(node, microvm),
        None => crate::observed::container_obstacle(agent),
    };
    match agent.and_then(|seen| seen.pressure) {
        _ if !fresh(agent, inventory.now) => Err(format!("{name} has not reported recently")),
        Some(pressure) if blockers.iter().any(|id| inventory.state.instances[id].is_live()) => {
            Err(format!("{name} is short of resources ({pressure})"))
        }
        _ => of_runtime.map_or(Ok(()), |why| Err(format!("{name} {why}"))),
    }
}

/// Rejects a manifest whose volumes cannot work by what the leases say. What is declared already is not checked again,
/// and a node that has not been heard of may have room.
///
/// # Errors
/// A size is below what is used, a node has no room, or the volumes of a replica are on different nodes.
pub fn check_volumes(
    state: &State,
    observed: &Observed,
    org: OrgId,
    env: &Name,
    manifest: &Manifest,
) -> Result<(), Rejection> {
    let app = state.app_names.get(&(org, manifest.app.clone()));
    let env = app.and_then(|app| state.env_names.get(&(*app, env.clone()))).copied();
    // An environment that does not exist yet has no volumes.
    let env = env.unwrap_or(EnvId::from_u128(0));
    let state = &state.with_renames(env, manifest);
    let counts = state.replicas(state.envs.get(&env).map(Arc::as_ref), manifest);
    let mut placer = VolumePlacer::new(observed);
    for declared in &manifest.volumes {
        (0..declared.count(&counts))
            .try_for_each(|replica| placer.check_size(state, observed, env, declared, replica))?;
    }
    let mut colocated = BTreeSet::new();
    for declared in manifest.volumes.iter().filter(|it| it.is_shared()) {
        if declared.users().all(|(user, _)| !colocated.contains(user)) {
            let users = Colocation::of(env, manifest, declared);
            placer.check_room(state, observed, users.affinity(state, &counts)?, &users.ask(state).rules)?;
            colocated.extend(users.users);
        }
    }
    let has_own = |name: &Name| manifest.volumes_of(name).next().is_some() && !colocated.contains(name);
    for (process, count) in counts.iter().filter(|(name, _)| has_own(name)) {
        for replica in 0..*count {
            let replica_slot = ReplicaSlot { env, manifest, process, replica };
            placer.check_room(state, observed, replica_slot.affinity(state)?, replica_slot.rules())?;
        }
    }
    Ok(())
}

impl VolumePlacer {
    fn check_size(
        &mut self,
        state: &State,
        observed: &Observed,
        env: EnvId,
        declared: &manifest::Volume,
        replica: u32,
    ) -> Result<(), Rejection> {
        let is_new = state.declared_volume(env, &declared.name).is_none_or(|it| it.size != declared.size);
        let found = state.volumes.named(env, &declared.name, replica).filter(|_| is_new);
        let Some((id, volume)) = found else { return Ok(()) };
        let Some(seen) = observed.agent(volume.node).and_then(|agent| agent.volumes.as_ref()) else {
            return Ok(());
        };
        let used = seen.usage.get(&id).map(|usage| usage.used);
        let wanted = declared.size;
        if used.is_some_and(|used| used > wanted) {
            return Err(VolumeRefusal::Smaller {
                volume: volume.short_name(),
                size: volume.size,
                used,
                wanted,
            }
            .into());
        }
        if wanted > volume.size {
            let promised = self.promised.entry(volume.node).or_default();
            *promised += wanted.bytes() - volume.size.bytes();
            self.rooms.fits(state, volume.node, ByteSize::from_bytes(*promised))?;
        }
        Ok(())
    }

    fn check_room(
        &mut self,
        state: &State,
        observed: &Observed,
        affinity: VolumeAffinity,
        rules: &Placement,
    ) -> Result<(), Rejection> {
        let VolumeAffinity { node: required_node, missing } = affinity;
        let nodes = state.nodes.iter().filter(|(id, node)| match required_node {
            Some(required_node) => required_node == **id,
            None => node.roles.contains(&NodeRole::Agent) && rules.allows(&node.labels),
        });
        let mut refusals = Vec::new();
        for (id, _) in nodes.filter(|_| missing.bytes() > 0) {
            match self.reserve(state, *id, missing) {
                Err(refusal) if observed.agent(*id).is_some() || !state.is_reachable(*id) => {
                    refusals.push(Rooms::obstacle(&refusal));
                }
                _ => return Ok(()),
            }
        }
        let refusals = distinct_obstacles(refusals);
        if refusals.is_empty() {
            Ok(())
        } else {
            Err(VolumeRefusal::NoNode { wanted: missing, why: refusals.join(". ") }.into())
        }
    }
}
