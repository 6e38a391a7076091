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
    /// Finds the live instances of an environment that break a hard placement rule of its target.
    ///
    /// There are three such rules. A node must have the labels that the process requires. A process with `one_per_host`
    /// may have only one instance on each host. An environment that may sleep must run entirely on its home host.
    /// Instances with volumes cannot move, so they are never listed.
    pub fn misplaced(&self, env: EnvId) -> BTreeSet<InstanceId> {
        let mut misplaced = BTreeSet::new();
        let Some(target) = self.envs.get(&env).and_then(|env| self.placed_for(env)) else { return misplaced };
        let Some(release) = self.release_of(Some(target)) else { return misplaced };

        if let Some(Home::Fixed(home) | Home::Current(home)) = self.home(env, &release.manifest) {
            for (id, instance) in self.replicas_of(env) {
                if instance.is_live() && instance.node != home && !self.has_volumes(id) {
                    misplaced.insert(id);
                }
            }
            return misplaced;
        }

        for (name, process) in &release.manifest.processes {
            let rules = &process.placement;
            let has_mounts = release.manifest.mounts_of(name).next().is_some();
            let has_hard_rules = !rules.require.is_empty() || rules.one_per_host;
            if has_mounts || !has_hard_rules {
                continue;
            }

            // With `one_per_host`, only the first instance on each host stays. So sort the instances that are most
            // worth keeping to the front.
            let mut best_first: Vec<_> = self
                .replicas_of(env)
                .filter(|(_, instance)| instance.is_live() && instance.process == *name)
                .collect();
            best_first.sort_by_cached_key(|(_, instance)| {
                Reverse(Worth {
                    matches_target: self.is_as_of(instance, target),
                    is_ready: instance.state == InstanceState::Ready,
                    was_created_by_target: instance.deploy == target,
                })
            });

            let mut taken_nodes = BTreeSet::new();
            for (id, instance) in best_first {
                let is_allowed = self.nodes.get(&instance.node).is_none_or(|node| rules.allows(&node.labels));
                let is_second_on_host = rules.one_per_host && taken_nodes.contains(&instance.node);
                if is_allowed && !is_second_on_host {
                    taken_nodes.insert(instance.node);
                } else {
                    misplaced.insert(id);
                }
            }
        }
        misplaced
    }
}

/// How much an instance is worth keeping. Fields are compared in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Worth {
    matches_target: bool,
    is_ready: bool,
    was_created_by_target: bool,
}

/// How badly an instance is placed among the others of its process. Fields are compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Crowding {
    /// The preferred labels that its node lacks.
    missing_labels: usize,
    /// How many instances come before it in its zone.
    index_in_zone: u32,
    /// How many instances come before it on its host.
    index_on_host: u32,
}

/// Rates each instance that is to stay. Scaling down removes the most crowded one first.
pub(super) fn crowding(
    inventory: &Inventory<'_>,
    name: &Name,
    group: &Group<'_>,
) -> BTreeMap<InstanceId, Crowding> {
    let mut per_host = BTreeMap::new();
    let mut order: Vec<(u32, InstanceId, NodeId)> = Vec::new();
    for replica in &group.staying {
        let node = replica.instance.node;
        let index_on_host = next_index(&mut per_host, node);
        order.push((index_on_host, replica.id, node));
    }
    order.sort_unstable();

    let rules = inventory.process(name).map(|process| &process.placement);
    let mut per_zone = BTreeMap::new();
    let mut ranks = BTreeMap::new();
    for (index_on_host, id, node) in order {
        let labels = inventory.state.nodes.get(&node).map(|node| &node.labels);
        let missing_labels = match (rules, labels) {
            (Some(rules), Some(labels)) => rules.missing_preferred(labels).count(),
            _ => 0,
        };
        let zone = labels.and_then(|labels| labels.get(ZONE_LABEL));
        let index_in_zone = next_index(&mut per_zone, (missing_labels, zone));
        ranks.insert(id, Crowding { missing_labels, index_in_zone, index_on_host });
    }
    ranks
}

/// Counts a key, and returns how often it was counted before.
fn next_index<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K) -> u32 {
    *counts.entry(key).and_modify(|count| *count += 1).or_default()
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
pub(super) fn drain_order(inventory: &Inventory<'_>, group: &Group<'_>, old: &Replica<'_>) -> Turn {
    if group.staying.iter().any(|kept| kept.instance.node == old.instance.node) {
        return Turn::Doubled;
    }

    let state = inventory.state;
    let name = &old.instance.process;
    if let Some(node) = state.nodes.get(&old.instance.node)
        && let Some(process) = inventory.process(name)
        && node.takes_instances()
        && process.placement.allows(&node.labels)
        && node.free() < state.replica_memory(inventory.env_id, name, process)
    {
        return Turn::Blocking;
    }
    Turn::Other
}
