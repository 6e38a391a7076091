//! Whether the hosts have the memory for an environment, as far as the log can tell.
//!
//! This is a forecast for users. Each instance is checked again when it is placed.

use crate::{
    decide::{Context, applied},
    event::Event,
    instances::volume_handover::ReplicaSlot,
    state::State,
};
use holdfast_types::{ByteSize, EnvId, Name, NodeId, manifest::Strategy};
use std::{cmp::Reverse, collections::BTreeMap};

/// An instance for which no host has enough memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub process: Name,
    /// What the instance would take of its host.
    pub memory: ByteSize,
    pub kind: ShortageKind,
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
    let demand = state.demands(env).pop()?;
    let mut free = free_memory(state);
    for (id, instance) in state.instances_of(env) {
        *free.entry(instance.node).or_default() += state.memory_of(id).bytes();
    }
    let mut slots = Vec::new();
    for (process, count) in &demand.counts {
        let mut homes = state.replicas_of(env).filter(|(_, it)| it.is_live() && it.process == *process);
        for replica in 0..*count {
            let slot = ReplicaSlot { env, manifest: demand.manifest, process, replica };
            slots.push((slot, homes.next().map(|(_, it)| it.node)));
        }
    }
    slots.sort_by_cached_key(|(slot, home)| (home.is_none(), Reverse(memory(state, *slot))));
    let short = |slot: ReplicaSlot<'_>, kind| Shortage {
        process: slot.process.clone(),
        memory: memory(state, slot),
        kind,
    };
    if let Some((slot, _)) = slots.iter().find(|(slot, home)| !take(state, &mut free, *slot, *home)) {
        return Some(short(*slot, ShortageKind::Replica));
    }
    let mut rolling = slots.iter().map(|(slot, _)| *slot).filter(|slot| slot.replica == 0 && rolls(*slot));
    let slot = rolling.find(|slot| !take(state, &mut free.clone(), *slot, None))?;
    Some(short(slot, ShortageKind::RollingDeploy))
}

/// The [`shortage`] of an environment after these events.
pub fn shortage_after(state: &State, env: EnvId, events: &[Event], context: &Context) -> Option<Shortage> {
    shortage(&applied(state, events, context), env)
}

/// The instance that an environment lacks now for want of memory.
pub fn waiting_for_room(state: &State, id: EnvId) -> Option<Shortage> {
    let env = state.envs.get(&id)?;
    let live = || state.replicas_of(id).map(|(_, it)| it).filter(|it| it.is_live());
    let mut outdated = live().find(|it| state.has_outdated_cap(it)).map(|it| it.process.clone());
    if let Some(process) = outdated.take_if(|name| !can_replace_outdated(state, id, name)) {
        let declared = state.release_of(env.target())?.manifest.processes.get(&process)?;
        let memory = state.replica_memory(id, &process, declared);
        return Some(Shortage { process, memory, kind: ShortageKind::RollingDeploy });
    }
    if env.rolling.is_none() && live().count() >= state.wanted(env).values().sum::<u32>() as usize {
        return None;
    }
    shortage(state, id).filter(|it| it.kind == ShortageKind::Replica)
}

/// Whether there is room to replace, one by one, the instances of a process that lack its cap.
pub(super) fn can_replace_outdated(state: &State, env: EnvId, process: &Name) -> bool {
    let Some(demand) = state.demands(env).pop() else { return true };
    let live = state.replicas_of(env).filter(|(_, it)| it.is_live() && it.process == *process);
    let (outdated, current): (Vec<_>, Vec<_>) = live.partition(|(_, it)| state.has_outdated_cap(it));
    let wanted = demand.counts.get(process).copied().unwrap_or(0) as usize;
    // The replacements of these are placed already.
    let mut replaced = (outdated.len() + current.len()).saturating_sub(wanted);
    let mut free = free_memory(state);
    // Instances that are stopping, as in a hand-over, make way by themselves.
    for (id, stopping) in state.replicas_of(env).filter(|(_, it)| !it.is_live() && it.process == *process) {
        *free.entry(stopping.node).or_default() += state.memory_of(id).bytes();
    }
    for (id, old) in outdated {
        let replica = state.replica_of(id).unwrap_or(0);
        let slot = ReplicaSlot { env, manifest: demand.manifest, process, replica };
        let starts_first = replaced == 0 && rolls(slot);
        if starts_first && !take(state, &mut free, slot, None) {
            return false;
        }
        *free.entry(old.node).or_default() += state.memory_of(id).bytes();
        if replaced == 0 && !starts_first && !take(state, &mut free, slot, None) {
            return false;
        }
        replaced = replaced.saturating_sub(1);
    }
    true
}

fn free_memory(state: &State) -> BTreeMap<NodeId, u64> {
    state.nodes.iter().map(|(id, node)| (*id, node.free().bytes())).collect()
}

fn memory(state: &State, slot: ReplicaSlot<'_>) -> ByteSize {
    state.replica_memory(slot.env, slot.process, &slot.manifest.processes[slot.process])
}

/// Whether a new instance starts before the old one stops.
fn rolls(ReplicaSlot { manifest, process, .. }: ReplicaSlot<'_>) -> bool {
    manifest.deploy.strategy == Strategy::Rolling
        && !manifest.processes[process].unique
        && manifest.volumes_of(process).next().is_none()
}

/// Takes the memory of a replica, at its `home` if it fits there. Returns false if it lacks nothing but memory.
fn take(
    state: &State,
    free: &mut BTreeMap<NodeId, u64>,
    slot: ReplicaSlot<'_>,
    home: Option<NodeId>,
) -> bool {
    let wanted = memory(state, slot).bytes();
    let bound = slot.affinity(state).ok().and_then(|affinity| affinity.node);
    let allowed = free.iter_mut().filter(|(id, _)| match bound {
        Some(bound) => bound == **id,
        None => {
            state.nodes.get(*id).is_some_and(|it| it.takes_instances() && slot.rules().allows(&it.labels))
        }
    });
    let best = allowed.max_by_key(|(id, left)| (**left >= wanted && home == Some(**id), **left));
    let Some((_, left)) = best else { return true };
    let fits = *left >= wanted;
    *left = left.saturating_sub(wanted);
    fits
}
