//! Instances with volumes: where they go, whom they wait for, and the hand-over.
//!
//! ```text
//!   placed beside its predecessors ─▶ prepared (`VolumeInUse`) ─▶ they are released ─▶ it is the writer ─▶ it starts
//! ```
//! An instance never runs beside a predecessor. If the two need the same volume, the agent sees to that; otherwise the plan
//! names no writer until the predecessor has stopped. So the node is charged only for the larger of the two.

use super::shared_volumes::Sharer;
use crate::{
    decide::{Context, Decision, Rejection, conflict, done, missing},
    event::{Envelope, Event},
    microvms,
    nodes::NodeHealth,
    sleep::MemorySource,
    state::{Instance, InstanceState, NodeState, Release, State},
    volumes::{self, VolumeEvent, VolumeRefusal},
};
use holdfast_types::{
    ByteSize, DeployId, EnvId, InstanceId, Name, NodeId, VolumeId,
    advice::Advice,
    limits,
    manifest::{Manifest, Placement},
    plan::Reason,
    volume::Condition,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// The instances that have to stop before one with volumes starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessors {
    /// The predecessors that have not stopped yet.
    pub awaited: Vec<InstanceId>,
    /// The one of them whose memory it takes over.
    pub memory_of: Option<InstanceId>,
}

/// One replica of a process with volumes, as a release declares it.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaSlot<'a> {
    pub(crate) env: EnvId,
    pub(crate) manifest: &'a Manifest,
    pub(crate) process: &'a Name,
    pub(crate) replica: u32,
}

/// The volumes of a [`ReplicaSlot`].
pub(crate) struct VolumeAffinity {
    /// The node of those that exist.
    pub(crate) node: Option<NodeId>,
    /// The sum of the sizes of the others.
    pub(crate) missing: ByteSize,
}

impl<'a> ReplicaSlot<'a> {
    /// The volumes of the replica that exist.
    pub(crate) fn volumes(self, state: &State) -> Vec<(VolumeId, &Arc<volumes::Volume>)> {
        self.manifest
            .volumes_of(self.process)
            .filter_map(|declared| state.volumes.named(self.env, &declared.name, self.replica))
            .collect()
    }

    /// The placement rules of its process.
    pub(crate) fn rules(self) -> &'a Placement {
        &self.manifest.processes[self.process].placement
    }

    /// The same process as a user of shared volumes.
    pub(crate) fn sharer(self) -> Sharer<'a> {
        Sharer { env: self.env, manifest: self.manifest, name: self.process }
    }

    /// Where it has to run. Rejects volumes that are on different nodes.
    pub(crate) fn affinity(self, state: &State) -> Result<VolumeAffinity, Rejection> {
        let existing = [self.volumes(state), self.sharer().volumes(state)].concat();
        let node = common_node(state, self.process.as_str(), &existing)?;
        let absent = self
            .manifest
            .volumes_of(self.process)
            .filter(|declared| existing.iter().all(|(_, volume)| volume.name != declared.name));
        let missing = ByteSize::from_bytes(absent.map(|declared| declared.size.bytes()).sum());
        Ok(VolumeAffinity { node, missing })
    }

    /// The instances that have one of its volumes or one that a restore replaced, are of the same replica, or must not
    /// run beside it because of `unique` or a shared volume. Rejects one that may run on an offline node.
    pub(crate) fn blockers(self, state: &State) -> Result<Vec<InstanceId>, Rejection> {
        let is_unique = self.manifest.processes[self.process].unique;
        blockers(state, self.env, |id, other| {
            state.volumes.of_instance(id).any(|(_, volume)| self.owns(volume))
                || self.sharer().conflicts_with(state, id)
                || (other.process == *self.process
                    && !other.is_run
                    && (is_unique || state.is_unique(other) || state.replica_of(id) == Some(self.replica)))
        })
    }

    /// Whether a volume has the replica and one of the names that this slot mounts.
    fn owns(self, volume: &volumes::Volume) -> bool {
        volume.replica == self.replica
            && self.manifest.volumes_of(self.process).any(|declared| declared.name == volume.name)
    }

    /// The predecessors of an instance on this node: the rivals, or else an instance from before the process had
    /// volumes.
    pub(crate) fn predecessors(self, state: &State, blockers: &[InstanceId], node: NodeId) -> Predecessors {
        let mut awaited = blockers.to_vec();
        if !blockers.iter().any(|id| state.instances[id].is_live()) {
            let without_volumes = state.replicas_of(self.env).filter(|(id, other)| {
                other.process == *self.process
                    && other.is_live()
                    && state.replica_of(*id).is_none()
                    && state.is_reachable(other.node)
                    && !state.is_awaited(*id)
            });
            // One on the same node is preferred, and then one that is not ready.
            let best = without_volumes
                .min_by_key(|(_, other)| (other.node != node, other.state == InstanceState::Ready));
            if let Some((id, _)) = best {
                awaited.push(id);
            }
        }

        let memory_of = awaited
            .iter()
            .copied()
            .filter(|id| self.can_take_memory_of(state, *id, node))
            .max_by_key(|id| state.instances[id].memory);
        Predecessors { awaited, memory_of }
    }

    /// Whether a new instance on `node` can take over the memory of a predecessor.
    fn can_take_memory_of(self, state: &State, id: InstanceId, node: NodeId) -> bool {
        let other = &state.instances[&id];
        other.node == node && self.memory_source().is_shared_with(other) && state.sharer(id).is_none()
    }

    pub(crate) fn memory_source(self) -> MemorySource {
        MemorySource::of_replica(self.manifest, self.process)
    }

    /// What an instance adds to the memory that its node is charged for.
    pub(crate) fn added_memory(self, state: &State, predecessors: &Predecessors, node: NodeId) -> ByteSize {
        let credit = predecessors.memory_of.map_or(0, |id| state.instances[&id].memory.bytes());
        let memory = state.replica_memory(self.env, self.process, &self.manifest.processes[self.process]);
        let more = ByteSize::from_bytes(memory.bytes().saturating_sub(credit));
        state.memory_cost(node, self.env, more, self.memory_source())
    }

    /// Rejects volumes that it cannot mount: shared ones that cannot be used, or those of a guest for a container.
    pub(crate) fn check_mounts(self, state: &State) -> Result<(), Rejection> {
        self.sharer().node(state)?;
        for (id, volume) in self.volumes(state) {
            state.check_not_paused(id, volume)?;
            microvms::check_mount(state, self.manifest, self.process, volume)?;
        }
        Ok(())
    }
}

/// The node of volumes that `user` mounts together; none if there are none. Rejects volumes on different nodes.
pub(crate) fn common_node(
    state: &State,
    user: &str,
    volumes: &[(VolumeId, &Arc<volumes::Volume>)],
) -> Result<Option<NodeId>, Rejection> {
    let Some((_, first)) = volumes.first() else { return Ok(None) };
    let Some((_, other)) = volumes.iter().find(|(_, other)| other.node != first.node) else {
        return Ok(Some(first.node));
    };
    let here = state.node_name(first.node);
    let there = state.node_name(other.node);
    let one = first.short_name();
    let volume = other.short_name();
    let is = format!("is on {there}, and {user} also mounts {one}, which is on {here}");
    let command = Advice::Move { volume: Some(volume.clone()), to: here };
    let instead = format!("to bring them to one node, run {command}");
    Err(VolumeRefusal::Busy { volume, is, instead }.into())
}

/// The instances of an environment that `blocks` names and that may run. Rejects one on an offline node, and a
/// run that has the volumes of a process: no hand-over interrupts that.
pub(super) fn blockers(
    state: &State,
    env: EnvId,
    blocks: impl Fn(InstanceId, &Instance) -> bool,
) -> Result<Vec<InstanceId>, Rejection> {
    let mut blockers = Vec::new();
    for (id, other) in state.instances_of(env) {
        if !blocks(id, other) || !state.may_run(other) || state.is_fenced_off(id) {
            continue;
        }
        if !state.is_reachable(other.node) {
            let node = state.node_name(other.node);
            let cannot =
                "be replaced; if the host is off, confirm that with holdfast nodes confirm-lost NODE";
            return Err(conflict(format!("instance {id}"), format!("on the offline node {node}"), cannot));
        }
        if other.is_run && state.replica_of(id).is_some() {
            let is = format!("lent to run {id} (to end it: holdfast tasks stop {id})");
            return Err(conflict("the volume", is, "be mounted until that run has ended"));
        }
        blockers.push(id);
    }
    Ok(blockers)
}

impl State {
    /// The replica whose volumes an instance has to itself; none for an instance without such volumes.
    pub fn replica_of(&self, instance: InstanceId) -> Option<u32> {
        let mut own = self.volumes.of_instance(instance).filter(|(_, volume)| !self.shares(instance, volume));
        own.next().map(|(_, volume)| volume.replica)
    }

    /// What an instance's node is charged for it: its limit, less what it takes over from a predecessor.
    pub fn memory_of(&self, id: InstanceId) -> ByteSize {
        let predecessor = self.predecessors.get(&id).and_then(|predecessors| predecessors.memory_of);
        let credit = predecessor.map_or(0, |predecessor| self.reserved_bytes(predecessor));
        ByteSize::from_bytes(self.reserved_bytes(id).saturating_sub(credit))
    }

    fn reserved_bytes(&self, id: InstanceId) -> u64 {
        match self.instances.get(&id) {
            Some(instance) if instance.holds_memory() => instance.memory.bytes(),
            _ => 0,
        }
    }

    /// What its node gets back when an instance stops.
    pub(crate) fn memory_freed_by(&self, id: InstanceId, instance: &Instance) -> ByteSize {
        let sharer = self.sharer(id).and_then(|other| self.instances.get(&other));
        let still_reserved = sharer.map_or(0, |sharer| sharer.memory.bytes());
        ByteSize::from_bytes(instance.memory.bytes().saturating_sub(still_reserved))
    }

    /// The instance with which this one shares its memory, as predecessor or as successor.
    pub(crate) fn sharer(&self, id: InstanceId) -> Option<InstanceId> {
        if let Some(predecessor) = self.predecessors.get(&id).and_then(|predecessors| predecessors.memory_of)
        {
            return Some(predecessor);
        }
        let (successor, _) =
            self.successors(id).find(|(_, predecessors)| predecessors.memory_of == Some(id))?;
        Some(successor)
    }

    pub(crate) fn successors(&self, id: InstanceId) -> impl Iterator<Item = (InstanceId, &Predecessors)> {
        self.predecessors
            .iter()
            .filter(move |(_, predecessors)| predecessors.awaited.contains(&id))
            .map(|(successor, predecessors)| (*successor, predecessors))
    }

    /// Whether a live instance waits for this one.
    pub(crate) fn is_awaited(&self, id: InstanceId) -> bool {
        self.successors(id)
            .any(|(other, _)| self.instances.get(&other).is_some_and(|successor| successor.is_live()))
    }

    /// The predecessors of an instance that have not stopped.
    pub(crate) fn awaited(&self, id: InstanceId) -> impl Iterator<Item = (InstanceId, &Arc<Instance>)> {
        let ids = self.predecessors.get(&id).into_iter().flat_map(|predecessors| &predecessors.awaited);
        ids.filter_map(|id| Some((*id, self.instances.get(id)?)))
    }

    /// Whether a predecessor of an instance is live, so that it needs a hand-over.
    pub(crate) fn is_queued(&self, id: InstanceId) -> bool {
        self.awaited(id).any(|(_, other)| other.is_live())
    }

    /// Whether a plan may name an instance as a writer.
    pub(crate) fn may_start(&self, id: InstanceId) -> bool {
        if self.awaits_moved_dependency(id) {
            return false;
        }
        self.awaited(id).all(|(other, predecessor)| {
            // The agent keeps the two apart only if one of them has a volume of both to itself.
            let are_exclusive = self.volumes.of_instance(id).any(|(_, volume)| {
                volume.instances.contains(&other) && !(self.shares(id, volume) && self.shares(other, volume))
            });
            are_exclusive && (predecessor.released || predecessor.state == InstanceState::Failed)
        })
    }

    /// Whether an instance has a volume that the target mounts in its process. Only a hand-over replaces it.
    pub(crate) fn is_pinned(&self, id: InstanceId, instance: &Instance) -> bool {
        let (Some(replica), Some(env)) = (self.replica_of(id), self.envs.get(&instance.env)) else {
            return false;
        };
        let Some(Release { manifest, .. }) = self.release_of(self.placed_for(env)).map(Arc::as_ref) else {
            return false;
        };
        let replica_slot = ReplicaSlot { env: instance.env, manifest, process: &instance.process, replica };
        replica_slot.volumes(self).iter().any(|(_, volume)| volume.instances.contains(&id))
            && self.wanted(env).get(&instance.process).is_some_and(|wanted| replica < *wanted)
    }

    /// Notes that an instance has stopped or is forgotten: it waits for none, and none waits for it.
    pub(super) fn end_waits(&mut self, envelope: &Envelope, id: InstanceId) {
        self.predecessors.remove(&id);
        for successor in self.successors(id).map(|(id, _)| id).collect::<Vec<_>>() {
            let Some(mut left) = self.predecessors.remove(&successor) else { continue };
            left.awaited.retain(|other| *other != id);
            left.memory_of.take_if(|other| *other == id);
            if !left.awaited.is_empty() {
                self.predecessors.insert(successor, left);
            }
            self.follow_instance(envelope, successor);
        }
    }

    /// Lets the successors of an instance become writers, if it no longer keeps them from that.
    pub(super) fn follow_successors(&mut self, envelope: &Envelope, id: InstanceId) {
        for successor in self.successors(id).map(|(id, _)| id).collect::<Vec<_>>() {
            self.follow_instance(envelope, successor);
        }
    }

    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.health == NodeHealth::Reachable)
    }

    /// Whether an instance counts as ready for users. One on an offline node does not, though that was its last report.
    pub fn counts_as_ready(&self, instance: &Instance) -> bool {
        instance.state == InstanceState::Ready && !instance.is_standby && self.is_reachable(instance.node)
    }

    /// The name of a node, or its id if it was removed.
    pub(crate) fn node_name(&self, id: NodeId) -> String {
        self.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.name.to_string())
    }
}

/// Rejects a node for an instance. Volumes that exist outweigh placement rules and a drain: it can run nowhere else.
pub(crate) fn check_node(
    state: &State,
    rules: &Placement,
    affinity: &VolumeAffinity,
    id: NodeId,
) -> Result<(), Rejection> {
    let node = state.nodes.get(&id).ok_or_else(|| missing(format!("node {id}")))?;
    let is = match (affinity.node, node.state) {
        (Some(required), _) if required != id => "not the node of its volumes",
        _ if node.health == NodeHealth::Offline => "offline",
        (_, NodeState::Disabled) => "disabled",
        (Some(_), NodeState::Draining) if affinity.missing.bytes() == 0 => return Ok(()),
        _ if !node.takes_instances() => "not active",
        (None, _) if !rules.allows(&node.labels) => "without a required label",
        _ => return Ok(()),
    };
    Err(conflict(format!("node {}", node.name), is, "take this instance"))
}

/// A new instance, with its deploy and its node.
pub(super) struct Allocation {
    pub(super) instance: InstanceId,
    pub(super) deploy: DeployId,
    pub(super) node: NodeId,
}

/// Returns the events that attach a replica's volumes to its new instance, and that create any missing volumes.
pub(super) fn allocate(
    state: &State,
    replica_slot: ReplicaSlot<'_>,
    allocation: Allocation,
    context: &Context,
) -> Result<Vec<Event>, Rejection> {
    let Allocation { instance, deploy, node } = allocation;
    let ReplicaSlot { process, replica, .. } = replica_slot;
    replica_slot.check_mounts(state)?;
    let affinity = replica_slot.affinity(state)?;
    check_node(state, replica_slot.rules(), &affinity, node)?;

    // Blockers are the instances that have to stop first. If one of them is an up-to-date instance of the same
    // replica, the new instance is not needed.
    let blockers = replica_slot.blockers(state)?;
    for &id in &blockers {
        let other = &state.instances[&id];
        let is_duplicate = other.is_live()
            && other.deploy == deploy
            && !state.has_outdated_cap(other)
            && !state.lacks_adopted_volume(other)
            && state.replica_of(id) == Some(replica);
        if is_duplicate {
            return Err(conflict(
                format!("replica {replica} of {process}"),
                format!("placed as {id}"),
                "be placed again",
            ));
        }
    }

    let predecessors = replica_slot.predecessors(state, &blockers, node);
    let free = state.nodes[&node].free();
    let wanted = replica_slot.added_memory(state, &predecessors, node);
    if free < wanted {
        return Err(Rejection::NoMemory { node: state.node_name(node), free, wanted });
    }

    let mut events = attach_own_volumes(state, replica_slot, instance, node, context)?;
    let last_own_volume = last_attached_volume(&events);
    for (volume, _) in replica_slot.sharer().volumes(state) {
        events.push(VolumeEvent::Attached { volume, instance });
    }

    // If old instances still use the volumes, the new instance waits until they have stopped. An event needs one
    // volume as its subject, so use the last one of the replica.
    if !predecessors.awaited.is_empty()
        && let Some(volume) = last_own_volume
    {
        events.push(VolumeEvent::Queued { volume, instance, predecessors });
    }
    Ok(events.into_iter().map(Event::Volume).collect())
}

/// The events that give an instance the volumes that a replica has to itself, and create those that are missing.
pub(crate) fn attach_own_volumes(
    state: &State,
    replica_slot: ReplicaSlot<'_>,
    instance: InstanceId,
    node: NodeId,
    context: &Context,
) -> Result<Vec<VolumeEvent>, Rejection> {
    let ReplicaSlot { env, manifest, process, replica } = replica_slot;
    let mut events = Vec::new();
    for (declared, nth) in manifest.volumes_of(process).zip(1..) {
        let volume = match state.volumes.named(env, &declared.name, replica) {
            Some((volume, _)) => volume,
            None => {
                let name = declared.name.clone();
                let size = declared.size;
                volumes::decide::may_create(state, env, size)?;
                let volume = VolumeId::from_parts(context.now, context.random_bits(nth));
                events.push(VolumeEvent::Created { volume, env, name, replica, node, size });
                volume
            }
        };
        events.push(VolumeEvent::Attached { volume, instance });
    }
    Ok(events)
}

/// The volume that the last of these events attaches.
pub(crate) fn last_attached_volume(events: &[VolumeEvent]) -> Option<VolumeId> {
    match events.last() {
        Some(VolumeEvent::Attached { volume, .. }) => Some(*volume),
        _ => None,
    }
}

/// Checks whether the old instances that hold the volumes of `instance` may be stopped, so that it can take over.
///
/// Returns the reason to wait, or `None` if the hand-over may begin.
pub(crate) fn obstacle(state: &State, id: InstanceId, instance: &Instance) -> Option<String> {
    let env = state.envs.get(&instance.env)?;
    let has_own_volumes = state.replica_of(id).is_some();
    // The instance may be a one-off run that borrows the volumes of a replica.
    let borrowing_run = if has_own_volumes { state.runs.get(id) } else { None };

    let is_wanted = match borrowing_run {
        Some(run) => run.may_start(),
        None => {
            // A replica is wanted if the current deploy would start it with the same release and secrets.
            let current_deploy = state.placed_for(env);
            current_deploy.is_some_and(|deploy| state.is_as_of(instance, deploy))
        }
    };
    if !instance.is_live() || !is_wanted || state.has_outdated_cap(instance) {
        return Some("it is no longer wanted".to_owned());
    }

    let unready_volume =
        state.volumes.of_instance(id).find(|(_, volume)| volume.report.condition != Condition::Ready);
    if let Some((_, volume)) = unready_volume {
        return Some(format!("volume {} is not ready", volume.short_name()));
    }

    // An agent reports `VolumeInUse` once it has prepared the instance and waits only for the volume.
    let is_prepared = matches!(instance.reason, Some((Reason::VolumeInUse, _)));
    if !is_prepared {
        return Some("it is not prepared".to_owned());
    }

    // Only one replica of a process may be down at a time. That rule matters only if this instance is itself a
    // replica, and would stop a ready one.
    let is_replica_with_volumes = has_own_volumes && borrowing_run.is_none();
    let stops_ready_replica = is_replica_with_volumes && has_ready_predecessor(state, id);
    if !stops_ready_replica {
        return None;
    }

    // Wait until every replica is served, either by its new instance or by its old one.
    let mut served_replicas = BTreeSet::new();
    for (other_id, other) in state.instances_of(instance.env) {
        let is_running_sibling =
            other.process == instance.process && other.is_live() && state.is_reachable(other.node);
        let is_served = other.state == InstanceState::Ready || has_ready_predecessor(state, other_id);
        if is_running_sibling && is_served {
            served_replicas.extend(state.replica_of(other_id));
        }
    }

    let replica_count = state.wanted(env).get(&instance.process).copied().unwrap_or(0);
    let down_replica = (0..replica_count).find(|replica| !served_replicas.contains(replica));
    down_replica.map(|down| format!("replica {down} is not ready, and one replica stops at a time"))
}

fn has_ready_predecessor(state: &State, id: InstanceId) -> bool {
    state.awaited(id).any(|(_, predecessor)| predecessor.state == InstanceState::Ready)
}

/// Stops the predecessors of a prepared instance, without waiting for their connections.
pub(super) fn hand_over(state: &State, id: InstanceId) -> Result<Decision, Rejection> {
    let instance = state.instances.get(&id).ok_or_else(|| missing(format!("instance {id}")))?;
    if let Some(why) = obstacle(state, id, instance) {
        return Err(conflict(format!("instance {id}"), format!("waiting ({why})"), "take over"));
    }
    let mut events = Vec::new();
    // What is more than one command may cause follows in the next.
    for (instance, _) in
        state.awaited(id).filter(|(_, other)| other.is_live()).take(limits::COMMAND_EVENTS / 2)
    {
        events.extend([
            Event::InstanceDraining { instance },
            Event::InstanceReleased { instance, forced: true },
        ]);
    }
    Ok(done(events, "handed over"))
}
