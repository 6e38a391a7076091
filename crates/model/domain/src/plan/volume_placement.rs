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
    volumes::{Rooms, Volume, VolumeRefusal, decide::may_create},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, Name, NodeId, OrgId, VolumeId, limits,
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

/// Why a volume, or a replica with volumes, has no node now.
#[derive(Debug, thiserror::Error)]
pub(super) enum PlacementError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("volume {volume} is damaged")]
    Damaged { volume: String },
    #[error("it runs only on the node of volume {volume}: {why}")]
    UnfitNode { volume: String, why: String },
    #[error("{0}")]
    NoNode(Unplaced),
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

    /// Chooses the node for a replica with volumes, and reserves memory and disk space there.
    ///
    /// `chosen` lists the index and the node of each replica that the caller has already placed in this pass.
    pub(super) fn place_replica(
        &mut self,
        inventory: &Inventory<'_>,
        fleet: &mut Fleet,
        replica_slot: ReplicaSlot<'_>,
        chosen: &[(u32, NodeId)],
    ) -> Result<NodeId, PlacementError> {
        let state = inventory.state;
        let ReplicaSlot { env, manifest, process, .. } = replica_slot;
        let affinity = replica_slot.affinity(state)?;
        replica_slot.check_mounts(state)?;

        // The replica needs both its own volumes and the shared ones intact.
        let mut volumes = replica_slot.volumes(state);
        volumes.extend(replica_slot.sharer().volumes(state));
        for (_, volume) in &volumes {
            if matches!(volume.report.condition, Condition::Damaged(_) | Condition::Deleted) {
                return Err(PlacementError::Damaged { volume: volume.short_name() });
            }
        }
        let needs_new_volumes = affinity.missing.bytes() > 0;
        if needs_new_volumes {
            may_create(state, env, limits::VOLUME_MIN)?;
        }

        // A replica that already has volumes can run only on their node.
        let mut ask = Ask::new(state, env, process, &manifest.processes[process], 1);
        if let Some(node) = affinity.node {
            check_node(state, replica_slot.rules(), &affinity, node)
                .map_err(|rejection| unfit_node(&volumes, rejection.to_string()))?;
            let blockers = replica_slot.blockers(state)?;
            check_agent(inventory, node, &blockers, &ask).map_err(|why| unfit_node(&volumes, why))?;

            let pending = PendingReplica { replica_slot, affinity: &affinity, blockers: &blockers };
            return self
                .reserve_on(state, fleet, pending, node)
                .map_err(|why| unfit_node(&volumes, format!("{} {why}", state.node_name(node))));
        }

        // A replica without volumes may go to any node.
        let blockers = replica_slot.blockers(state)?;
        let pending = PendingReplica { replica_slot, affinity: &affinity, blockers: &blockers };
        let sibling_nodes = nodes_of_replicas(state, replica_slot, chosen);
        ask.kept = sibling_nodes.into_values().collect();

        // Rank the nodes without regard to memory, which `reserve_on` checks. A replica needs less memory on a node
        // where it takes over from an old instance.
        ask.memory = ByteSize::default();

        let mut reasons = Vec::new();
        for (node, obstacle) in fleet.verdicts_for(state, manifest, &ask) {
            if let Some(why) = obstacle {
                reasons.push(why);
                continue;
            }
            match self.reserve_on(state, fleet, pending, node) {
                Ok(node) => {
                    fleet.note_home(env, manifest, node);
                    return Ok(node);
                }
                Err(why) => reasons.push(why),
            }
        }
        Err(PlacementError::NoNode(Unplaced::of(reasons)))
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
        let ReplicaSlot { env, manifest, process, .. } = replica_slot;

        let predecessors = replica_slot.predecessors(state, blockers, node);
        let memory = replica_slot.added_memory(state, &predecessors, node);
        let slot = fleet.find(node);
        let free = match slot {
            Some(index) => ByteSize::from_bytes(fleet.slots[index].free),
            None => state.nodes[&node].free(),
        };
        if free < memory {
            return Err(format!("has less than {memory} of memory left"));
        }

        self.reserve(state, node, affinity.missing).map_err(|rejection| Rooms::obstacle(&rejection))?;
        if let Some(index) = slot {
            let ask = Ask::new(state, env, process, &manifest.processes[process], 1);
            fleet.take(index, &Ask { memory, ..ask });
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

/// The error of a replica that cannot run on the node of its volumes.
fn unfit_node(volumes: &[(VolumeId, &Arc<Volume>)], why: String) -> PlacementError {
    let (_, first_volume) = volumes[0];
    PlacementError::UnfitNode { volume: first_volume.short_name(), why }
}

/// The node of each replica of a process that has volumes already, or was just placed.
fn nodes_of_replicas(
    state: &State,
    replica_slot: ReplicaSlot<'_>,
    chosen: &[(u32, NodeId)],
) -> BTreeMap<u32, NodeId> {
    let ReplicaSlot { env, manifest, process, .. } = replica_slot;
    let mut nodes: BTreeMap<u32, NodeId> = chosen.iter().copied().collect();
    for (_, volume) in state.volumes.of_env(env) {
        if volume.is_current() && manifest.volumes_of(process).any(|declared| declared.name == volume.name) {
            nodes.insert(volume.replica, volume.node);
        }
    }
    nodes
}

/// Rejects an agent that is silent or cannot run the instance, and one under pressure unless the replica is down: it
/// can run nowhere else.
fn check_agent(
    inventory: &Inventory<'_>,
    node: NodeId,
    blockers: &[InstanceId],
    ask: &Ask,
) -> Result<(), String> {
    let agent = inventory.observed.agent(node);
    let name = inventory.state.node_name(node);
    if !fresh(agent, inventory.now) {
        return Err(format!("{name} has not reported recently"));
    }

    if let Some(pressure) = agent.and_then(|agent| agent.pressure)
        && blockers.iter().any(|id| inventory.state.instances[id].is_live())
    {
        return Err(format!("{name} is short of resources ({pressure})"));
    }

    let runtime_obstacle = match ask.microvm {
        Some(microvm) => inventory.observed.microvm_obstacle(node, microvm),
        None => crate::observed::container_obstacle(agent),
    };
    match runtime_obstacle {
        Some(why) => Err(format!("{name} {why}")),
        None => Ok(()),
    }
}

/// Checks that the nodes have disk space for the volumes of a manifest, according to their latest reports.
///
/// Volumes that are already declared with the same size are not checked again. A node without a report is assumed to
/// have room.
///
/// # Errors
/// Fails if a volume would be smaller than its contents, if no node has room for it, or if the volumes of one replica
/// are on different nodes.
pub fn check_volumes(
    state: &State,
    observed: &Observed,
    org: OrgId,
    env_name: &Name,
    manifest: &Manifest,
) -> Result<(), Rejection> {
    // If the environment does not exist yet, the id 0 stands in for it, so that every lookup below finds no volumes.
    let app = state.app_names.get(&(org, manifest.app.clone()));
    let existing_env = app.and_then(|app| state.env_names.get(&(*app, env_name.clone()))).copied();
    let env = existing_env.unwrap_or(EnvId::from_u128(0));

    // The checks see the volumes under the names that the manifest gives them.
    let state = &state.with_renames(env, manifest);
    let counts = state.replicas(state.envs.get(&env).map(Arc::as_ref), manifest);

    let mut placer = VolumePlacer::new(observed);
    for declared in &manifest.volumes {
        for replica in 0..declared.count(&counts) {
            placer.check_size(state, observed, env, declared, replica)?;
        }
    }

    // Processes that share a volume run on one node, which needs room for all their volumes.
    let mut colocated = BTreeSet::new();
    for declared in manifest.volumes.iter().filter(|volume| volume.is_shared()) {
        let is_already_checked = declared.users().any(|(user, _)| colocated.contains(user));
        if !is_already_checked {
            let colocation = Colocation::of(env, manifest, declared);
            let affinity = colocation.affinity(state, &counts)?;
            placer.check_room(state, observed, affinity, &colocation.ask(state).rules)?;
            colocated.extend(colocation.users);
        }
    }

    // Each replica of the other processes may have a node of its own.
    for (process, count) in &counts {
        if manifest.volumes_of(process).next().is_none() || colocated.contains(process) {
            continue;
        }
        for replica in 0..*count {
            let replica_slot = ReplicaSlot { env, manifest, process, replica };
            placer.check_room(state, observed, replica_slot.affinity(state)?, replica_slot.rules())?;
        }
    }
    Ok(())
}

impl VolumePlacer {
    /// Checks that an existing volume can be resized: its contents must fit, and its node must have room for any
    /// growth.
    fn check_size(
        &mut self,
        state: &State,
        observed: &Observed,
        env: EnvId,
        declared: &manifest::Volume,
        replica: u32,
    ) -> Result<(), Rejection> {
        if state.declared_volume(env, &declared.name).is_some_and(|current| current.size == declared.size) {
            return Ok(());
        }
        let Some((id, volume)) = state.volumes.named(env, &declared.name, replica) else { return Ok(()) };
        let Some(report) = observed.agent(volume.node).and_then(|agent| agent.volumes.as_ref()) else {
            return Ok(());
        };

        let used = report.usage.get(&id).map(|usage| usage.used);
        let wanted = declared.size;
        if !declared.grows && used.is_some_and(|used| used > wanted) {
            return Err(VolumeRefusal::Smaller {
                volume: volume.short_name(),
                size: volume.size,
                used,
                wanted,
            }
            .into());
        }

        if wanted > volume.size {
            // The node needs room for this growth together with that of the volumes checked before.
            let promised_bytes = self.promised.entry(volume.node).or_default();
            *promised_bytes += wanted.bytes() - volume.size.bytes();
            self.rooms.fits(state, volume.node, ByteSize::from_bytes(*promised_bytes))?;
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
        if missing.bytes() == 0 {
            return Ok(());
        }

        let nodes = state.nodes.iter().filter(|(id, node)| match required_node {
            Some(required_node) => required_node == **id,
            None => node.roles.contains(&NodeRole::Agent) && rules.allows(&node.labels),
        });
        let mut refusals = Vec::new();
        for (id, _) in nodes {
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
