//! Which running instances break a placement rule, and which go first so that the rest stay spread.

use super::environment_inventory::{Group, Inventory, Replica};
use crate::{
    sleep::Home,
    state::{InstanceState, State},
};
use holdfast_types::{EnvId, InstanceId, Name, NodeId, ZONE_LABEL};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

impl State {
    /// The live instances of an environment that break a hard rule of its target: their node lacks a required label, or
    /// has a better instance of a process with `one_per_host`, or is not the one host of an environment that may sleep.
    /// Instances with volumes stay where these are.
    pub fn misplaced(&self, env: EnvId) -> BTreeSet<InstanceId> {
        let mut misplaced = BTreeSet::new();
        let target = self.envs.get(&env).and_then(|env| self.placed_for(env));
        let Some((target, release)) = target.zip(self.release_of(target)) else { return misplaced };
        if let Some(Home::Fixed(home) | Home::Current(home)) = self.home(env, &release.manifest) {
            let away = self
                .replicas_of(env)
                .filter(|(id, it)| it.is_live() && it.node != home && !self.has_volumes(*id));
            return away.map(|(id, _)| id).collect();
        }
        for (name, process) in &release.manifest.processes {
            let rules = &process.placement;
            let stays = release.manifest.mounts_of(name).next().is_some();
            if stays || (rules.require.is_empty() && !rules.one_per_host) {
                continue;
            }
            let live = self.replicas_of(env).filter(|(_, found)| found.is_live() && found.process == *name);
            let mut best_first: Vec<_> = live.collect();
            best_first.sort_by_cached_key(|(_, found)| {
                let is_ready = found.state == InstanceState::Ready;
                Reverse((self.is_as_of(found, target), is_ready, found.deploy == target))
            });
            let mut taken = BTreeSet::new();
            for (id, found) in best_first {
                let is_allowed = self.nodes.get(&found.node).is_none_or(|node| rules.allows(&node.labels));
                if !is_allowed || (rules.one_per_host && !taken.insert(found.node)) {
                    misplaced.insert(id);
                }
            }
        }
        misplaced
    }
}

/// For each kept instance: the preferred labels that it lacks, and how many come before it in its zone and on its host.
/// Scaling down removes the highest first.
pub(super) fn crowding(
    inventory: &Inventory<'_>,
    name: &Name,
    group: &Group<'_>,
) -> BTreeMap<InstanceId, (usize, u32, u32)> {
    fn next<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K) -> u32 {
        *counts.entry(key).and_modify(|count| *count += 1).or_default()
    }
    let mut hosts = BTreeMap::new();
    let mut zones = BTreeMap::new();
    let on_host =
        |replica: &Replica<'_>| (next(&mut hosts, replica.instance.node), replica.id, replica.instance.node);
    let mut order: Vec<(u32, InstanceId, NodeId)> = group.keep.iter().map(on_host).collect();
    order.sort_unstable();
    let rules = inventory.process(name).map(|process| &process.placement);
    let rank = |(on_host, id, node)| {
        let labels = inventory.state.nodes.get(&node).map(|node| &node.labels);
        let misses = rules.zip(labels).map_or(0, |(rules, labels)| rules.missing_preferred(labels).count());
        let zone = labels.and_then(|labels| labels.get(ZONE_LABEL));
        (id, (misses, next(&mut zones, (misses, zone)), on_host))
    };
    order.into_iter().map(rank).collect()
}

/// The order in which old instances make way.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    /// The instance's host has no new instance, and no room for one while this one runs.
    Blocking,
    /// A new instance runs on its host.
    Doubled,
    Other,
}

/// The order in which old instances make way.
pub(super) fn turn(inventory: &Inventory<'_>, group: &Group<'_>, old: &Replica<'_>) -> Turn {
    if group.keep.iter().any(|kept| kept.instance.node == old.instance.node) {
        return Turn::Doubled;
    }
    match inventory.state.nodes.get(&old.instance.node).zip(inventory.process(&old.instance.process)) {
        Some((node, new))
            if node.takes_instances()
                && new.placement.allows(&node.labels)
                && node.free()
                    < inventory.state.replica_memory(inventory.env_id, &old.instance.process, new) =>
        {
            Turn::Blocking
        }
        _ => Turn::Other,
    }
}
