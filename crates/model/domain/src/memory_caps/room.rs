//! Whether the hosts have the memory for an environment, as far as the log can tell.
//!
//! This is a forecast for users. Each instance is checked again when it is placed.

use crate::{
    decide::{Context, applied},
    event::Event,
    instances::volume_handover::ReplicaSlot,
    sleep::{MemorySource, Pool},
    state::State,
};
use holdfast_types::{ByteSize, EnvId, InstanceId, Name, NodeId, manifest::Strategy};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// An instance for which no host has enough memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub process: Name,
    /// What the instance would take of its host.
    pub memory: ByteSize,
    pub kind: ShortageKind,
}

impl Shortage {
    fn of_slot(state: &State, slot: ReplicaSlot<'_>, kind: ShortageKind) -> Self {
        Self { process: slot.process.clone(), memory: memory(state, slot), kind }
    }
}

/// What a [`Shortage`] prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortageKind {
    /// An instance that the environment is to run.
    Replica,
    /// The one more instance that a rolling deploy starts beside the others.
    RollingDeploy,
}

/// The first instance of an environment's target that finds no room, when its present instances have made way.
pub fn shortage(state: &State, env: EnvId) -> Option<Shortage> {
    shortage_if_replacing(Room::without_builds_of(state, env), env, |_| true)
}

/// Simulates replacing all instances of an environment, and returns the first replica that would not fit in memory.
///
/// For each process selected by `is_replaced`, there must also be room for the extra instance of a rolling deploy.
fn shortage_if_replacing(
    mut room: Room<'_>,
    env: EnvId,
    is_replaced: impl Fn(&Name) -> bool,
) -> Option<Shortage> {
    let state = room.state;
    let demand = state.newest_demand(env)?;

    // Start from the memory that would be free without this environment.
    for (id, _) in state.instances_of(env) {
        room.give_back(id);
    }

    // List the wanted replicas, each with the node that it runs on now.
    let mut slots = Vec::new();
    for (process, count) in &demand.counts {
        let mut running =
            state.replicas_of(env).filter(|(_, instance)| instance.is_live() && instance.process == *process);
        for replica in 0..*count {
            let slot = ReplicaSlot { env, manifest: demand.manifest, process, replica };
            let current_node = running.next().map(|(_, instance)| instance.node);
            slots.push((slot, current_node));
        }
    }

    // Place running replicas before new ones, and within each group the largest first.
    slots.sort_by_cached_key(|(slot, current_node)| {
        let is_new = current_node.is_none();
        (is_new, Reverse(memory(state, *slot)))
    });
    for &(slot, current_node) in &slots {
        let fits = room.take(slot, current_node);
        if !fits {
            return Some(Shortage::of_slot(state, slot, ShortageKind::Replica));
        }
    }

    // A rolling deploy runs only one extra instance at a time. So try each process once, using its first replica, on
    // a fresh copy of the free memory.
    for &(slot, _) in &slots {
        let needs_extra_instance =
            slot.replica == 0 && starts_before_old_stops(slot) && is_replaced(slot.process);
        if !needs_extra_instance {
            continue;
        }
        let fits = room.clone().take_anywhere(slot);
        if !fits {
            return Some(Shortage::of_slot(state, slot, ShortageKind::RollingDeploy));
        }
    }
    None
}

/// The [`shortage`] of an environment after these events.
pub fn shortage_after(state: &State, env: EnvId, events: &[Event], context: &Context) -> Option<Shortage> {
    shortage(&applied(state, events, context), env)
}

/// The instance that an environment lacks now for want of memory.
pub fn waiting_for_room(state: &State, id: EnvId) -> Option<Shortage> {
    let env = state.envs.get(&id)?;
    let outdated =
        state.replicas_of(id).find(|(_, instance)| instance.is_live() && state.has_outdated_cap(instance));
    if let Some((_, instance)) = outdated
        && !can_replace_outdated(state, id, &instance.process)
    {
        let process = instance.process.clone();
        let declared = state.release_of(env.target())?.manifest.processes.get(&process)?;
        let memory = state.replica_memory(id, &process, declared);
        return Some(Shortage { process, memory, kind: ShortageKind::RollingDeploy });
    }

    if !lacks_instances(state, id) {
        return None;
    }
    next_shortage(Room::without_builds_of(state, id), id)
}

/// Whether an environment is being deployed, or has fewer instances than it wants.
pub(crate) fn lacks_instances(state: &State, id: EnvId) -> bool {
    let env = &state.envs[&id];
    let live = state.replicas_of(id).filter(|(_, instance)| instance.is_live()).count();
    env.rolling.is_some() || live < state.wanted(env).values().sum::<u32>() as usize
}

/// The shortage of an environment whose deploy has come as far as it has.
fn next_shortage(room: Room<'_>, id: EnvId) -> Option<Shortage> {
    let state = room.state;
    let env = &state.envs[&id];

    let mut replaced = BTreeSet::new();
    if let Some(deploy) = env.rolling
        && state.strategy(env) == Strategy::Rolling
    {
        let old = state
            .replicas_of(id)
            .filter(|(_, instance)| instance.is_live() && !state.is_as_of(instance, deploy));
        replaced.extend(old.map(|(_, instance)| &instance.process));
    }
    shortage_if_replacing(room, id, |process| replaced.contains(process))
}

/// Whether the instances that an environment lacks would find no room if a node had so much memory free.
pub(crate) fn is_short_with(state: &State, env: EnvId, node: NodeId, free: ByteSize) -> bool {
    let mut room = Room::of(state);
    room.free.insert(node, free.bytes());
    lacks_instances(state, env) && next_shortage(room, env).is_some()
}

/// Whether a pending run would find no room if a node had so much memory free.
pub(crate) fn is_run_short_with(state: &State, run: InstanceId, node: NodeId, free: ByteSize) -> bool {
    let Some(run) = state.runs.get(run) else { return false };
    let Some(workload) = state.workload_of(run) else { return false };
    let memory = workload.host_memory(state.required_microvm(run.of.env));

    let mut hosts = state.nodes.iter().filter(|(_, host)| host.takes_instances());
    hosts.all(|(id, host)| memory > if *id == node { free } else { host.free() })
}

/// A pending run of an environment for which no host has the memory.
pub fn run_waiting_for_room(state: &State, env: EnvId) -> Option<Shortage> {
    state.runs.of(env).filter(|(_, run)| run.is_pending()).find_map(|(_, run)| {
        let memory = state.workload_of(run)?.host_memory(state.required_microvm(env));
        let source = MemorySource::of_run(&state.releases.get(&run.of.release)?.manifest);
        let hosts = state.nodes.iter().filter(|(_, node)| node.takes_instances());
        let fits =
            hosts.map(|(id, node)| state.memory_cost(*id, env, memory, source) <= node.free()).max()?;
        (!fits).then(|| Shortage { process: run.of.name.clone(), memory, kind: ShortageKind::Replica })
    })
}

/// Returns whether there is enough memory to replace, one by one, a process's instances that have an outdated cap.
pub(super) fn can_replace_outdated(state: &State, env: EnvId, process: &Name) -> bool {
    let Some(demand) = state.newest_demand(env) else { return true };
    let live =
        state.replicas_of(env).filter(|(_, instance)| instance.is_live() && instance.process == *process);
    let (outdated, current): (Vec<_>, Vec<_>) =
        live.partition(|(_, instance)| state.has_outdated_cap(instance));

    // If more instances are live than wanted, the extra ones are replacements that have already been placed.
    let wanted = demand.counts.get(process).copied().unwrap_or(0) as usize;
    let placed_replacements = (outdated.len() + current.len()).saturating_sub(wanted);

    let mut room = Room::of(state);
    // Instances that are already stopping will free their memory.
    for (id, instance) in state.replicas_of(env) {
        if !instance.is_live() && instance.process == *process {
            room.give_back(id);
        }
    }

    for (index, (id, _)) in outdated.into_iter().enumerate() {
        // This instance already has a replacement, so it only frees memory.
        if index < placed_replacements {
            room.give_back(id);
            continue;
        }

        let replica = state.replica_of(id).unwrap_or(0);
        let slot = ReplicaSlot { env, manifest: demand.manifest, process, replica };

        // A rolling replacement starts before the old instance stops. Any other replacement starts afterwards.
        let fits;
        if starts_before_old_stops(slot) {
            fits = room.take_anywhere(slot);
            room.give_back(id);
        } else {
            room.give_back(id);
            fits = room.take_anywhere(slot);
        }
        if !fits {
            return false;
        }
    }
    true
}

fn memory(state: &State, slot: ReplicaSlot<'_>) -> ByteSize {
    state.replica_memory(slot.env, slot.process, &slot.manifest.processes[slot.process])
}

/// Whether a new instance starts before the old one stops.
fn starts_before_old_stops(ReplicaSlot { manifest, process, .. }: ReplicaSlot<'_>) -> bool {
    manifest.deploy.strategy == Strategy::Rolling
        && !manifest.processes[process].unique
        && manifest.volumes_of(process).next().is_none()
}

/// The memory of all hosts, while instances are imagined to come and go.
#[derive(Clone)]
struct Room<'a> {
    state: &'a State,
    free: BTreeMap<NodeId, u64>,
    /// The pools that were needed so far.
    pools: BTreeMap<NodeId, Pool>,
}

impl<'a> Room<'a> {
    fn of(state: &'a State) -> Self {
        let free = state.nodes.iter().map(|(id, node)| (*id, node.free().bytes())).collect();
        Self { state, free, pools: BTreeMap::new() }
    }

    /// A build takes all that a small host has left, but makes way for the deploy of its environment.
    fn without_builds_of(state: &'a State, env: EnvId) -> Self {
        let mut room = Self::of(state);
        for (id, run) in state.runs.of(env) {
            if run.of.build.is_some() && state.instances.contains_key(&id) {
                room.give_back(id);
            }
        }
        room
    }

    fn pool(&mut self, node: NodeId) -> &mut Pool {
        self.pools.entry(node).or_insert_with(|| self.state.pool(node))
    }

    fn give_back(&mut self, id: InstanceId) {
        let instance = &self.state.instances[&id];
        let mut freed = self.state.memory_of(id);
        if instance.may_sleep() {
            freed = self.pool(instance.node).give_back(instance.env, freed);
        }
        *self.free.entry(instance.node).or_default() += freed.bytes();
    }

    /// Takes the memory of a replica on whichever node has the most left.
    fn take_anywhere(&mut self, slot: ReplicaSlot<'_>) -> bool {
        self.take(slot, None)
    }

    /// Takes the memory of a replica, at its `home` if it fits there. Returns false if it lacks nothing but memory.
    fn take(&mut self, slot: ReplicaSlot<'_>, home: Option<NodeId>) -> bool {
        let state = self.state;
        let wanted = memory(state, slot);
        let source = slot.memory_source();
        let bound = slot.affinity(state).ok().and_then(|affinity| affinity.node);

        let allowed = state.nodes.iter().filter(|(id, node)| match bound {
            Some(bound) => bound == **id,
            None => node.takes_instances() && slot.rules().allows(&node.labels),
        });
        let choices = allowed.map(|(id, _)| {
            let cost = match source {
                MemorySource::Node => wanted,
                _ => self.pool(*id).clone().take(state, slot.env, wanted, source),
            };
            (*id, self.free[id].checked_sub(cost.bytes()))
        });
        let best = choices.max_by_key(|(id, left)| (left.is_some() && home == Some(*id), *left));

        let Some((node, left)) = best else { return true };
        if source != MemorySource::Node {
            self.pool(node).take(state, slot.env, wanted, source);
        }
        self.free.insert(node, left.unwrap_or(0));
        left.is_some()
    }
}
