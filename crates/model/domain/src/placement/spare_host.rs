//! `spare_host`: room for the loss of one host.
//!
//! The room is checked when an apply or a scale asks for more, not when instances are placed: replacements, rolling
//! deploys and drains may use it. The check looks at the cluster as it will be when every environment has what it
//! wants. It holds in whatever order the instances of a lost host are placed, so it errs towards refusing.

use crate::{
    decide::Rejection,
    placement::{Ask, Fleet},
    state::State,
};
use holdfast_types::{EnvId, Name, manifest::Manifest};
use std::collections::BTreeMap;

/// What an environment is to run: a manifest, and how many of each process.
pub(crate) struct Demand<'a> {
    pub(crate) manifest: &'a Manifest,
    pub(crate) counts: BTreeMap<Name, u32>,
}

/// Instances of a process that would have no place.
pub(crate) struct Shortfall {
    count: u64,
    /// After the loss of which node; none if they have no place even now.
    node: Option<Name>,
}

impl std::fmt::Display for Shortfall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.node {
            Some(node) => {
                write!(f, "if node {node} is lost, {} of its instances may find no room", self.count)
            }
            None => write!(f, "{} of its instances find no room even with all nodes", self.count),
        }
    }
}

/// Rejects a demand that takes room which a process of any environment keeps with `spare_host`. Where the room is
/// missing already, only what makes that worse is rejected.
pub(crate) fn check(state: &State, env: EnvId, demand: Demand<'_>) -> Result<(), Rejection> {
    if !grows(state, env, &demand) || !(asks(demand.manifest) || is_asked(state)) {
        return Ok(());
    }
    compare(state, shortfalls(state, Some((env, demand))), env)
}

/// Whether a demand has a process that is new, needs more memory or instances than now, or has stricter placement
/// rules.
fn grows(state: &State, env: EnvId, demand: &Demand<'_>) -> bool {
    let present = demand_of(state, env);
    for (name, new) in &demand.manifest.processes {
        let Some(present) = &present else { return true };
        let Some(old) = present.manifest.processes.get(name) else { return true };
        let Some(old_count) = present.counts.get(name) else { return true };

        let needs_more_memory = state.replica_memory(env, name, new) > state.replica_memory(env, name, old);
        let has_more_instances = demand.counts.get(name).is_some_and(|count| count > old_count);
        let is_stricter = new.placement.require != old.placement.require
            || (new.placement.one_per_host && !old.placement.one_per_host)
            || (new.placement.spare_host && !old.placement.spare_host);
        if needs_more_memory || has_more_instances || is_stricter {
            return true;
        }
    }
    false
}

/// The same check for a change of an environment that leaves its demand as it is, such as a higher memory cap.
pub(crate) fn check_change(before: &State, after: &State, env: EnvId) -> Result<(), Rejection> {
    if is_asked(after) { compare(before, shortfalls(after, None), env) } else { Ok(()) }
}

fn asks(manifest: &Manifest) -> bool {
    manifest.processes.values().any(|process| process.placement.spare_host)
}

fn is_asked(state: &State) -> bool {
    state
        .envs
        .values()
        .filter_map(|env| state.release_of(env.target()))
        .any(|release| asks(&release.manifest))
}

/// Rejects a change of `env` after which a shortfall is worse than it is now.
fn compare(state: &State, after: BTreeMap<(EnvId, Name), Shortfall>, env: EnvId) -> Result<(), Rejection> {
    if after.is_empty() {
        return Ok(());
    }

    let before = shortfalls(state, None);
    for (key, shortfall) in after {
        if before.get(&key).is_some_and(|old| shortfall.count <= old.count) {
            continue;
        }
        // The caller may have no role on the other environment.
        let (owner, name) = key;
        let process = if owner == env { format!("process {name}") } else { "another environment".to_owned() };
        return Err(Rejection::NoSpareHost { process, why: shortfall.to_string() });
    }
    Ok(())
}

fn demand_of(state: &State, env: EnvId) -> Option<Demand<'_>> {
    if state.is_deleted(env) {
        return None;
    }
    let env = state.envs.get(&env)?;
    let release = state.release_of(env.target())?;
    let counts = match env.rolling.and_then(|id| state.deploys.get(&id)) {
        Some(deploy) => env.stopped.limit(deploy.scale.clone()),
        None => state.wanted(env),
    };
    Some(Demand { manifest: &release.manifest, counts })
}

/// Finds the processes with the `spare_host` option that would run out of room if one host were lost.
///
/// `changed` simulates a change: it gives one environment a different manifest or different replica counts.
pub(crate) fn shortfalls(
    state: &State,
    changed: Option<(EnvId, Demand<'_>)>,
) -> BTreeMap<(EnvId, Name), Shortfall> {
    let changed_env = changed.as_ref().map(|(env, _)| *env);
    let mut demands = Vec::new();
    for &id in state.envs.keys() {
        if changed_env != Some(id)
            && let Some(demand) = demand_of(state, id)
        {
            demands.push((id, demand));
        }
    }
    // The changed environment is placed last, so that its new instances do not displace those of others.
    demands.extend(changed);

    let mut asks = Vec::new();
    for (env, Demand { manifest, counts }) in demands {
        let sleeping = manifest.sleeping_processes();
        for (name, process) in manifest.processes.iter().filter(|(name, _)| !sleeping.contains(name)) {
            let count = counts.get(name).copied().unwrap_or(0);
            // The state does not record which nodes can run microVMs, so ignore that requirement.
            asks.push(Ask { microvm: None, ..Ask::new(state, env, name, process, count) });
        }
    }

    // Start with empty hosts, and put the running instances back where they are.
    let mut fleet = Fleet::empty(state);
    for ask in &mut asks {
        keep_running(state, &mut fleet, ask);
    }

    // Now `ask.count` is the number of instances without a node, and `ask.kept` lists the nodes of the others. Place
    // the instances without a node. Then add the memory of every placed instance to its host's list in `sizes`.
    let mut sizes = vec![Vec::new(); fleet.slots.len()];
    for ask in &mut asks {
        let chosen_nodes = fleet.place(state, ask).nodes;
        ask.count -= chosen_nodes.len() as u32;
        ask.kept.extend(chosen_nodes);
        for index in ask.kept.iter().filter_map(|node| fleet.find(*node)) {
            sizes[index].push(ask.memory.bytes());
        }
    }

    let mut shortfalls = BTreeMap::new();
    for ask in asks.iter().filter(|ask| ask.rules.spare_host) {
        if let Some(shortfall) = worst_loss(&fleet, &sizes, ask) {
            shortfalls.insert((ask.env, ask.process.clone()), shortfall);
        }
    }
    shortfalls
}

/// Leaves running instances where they are, as far as they are wanted and allowed there.
fn keep_running(state: &State, fleet: &mut Fleet, ask: &mut Ask) {
    for (_, instance) in state.replicas_of(ask.env) {
        let is_wanted = ask.count > 0 && instance.is_live() && instance.process == ask.process;
        if !is_wanted {
            continue;
        }
        let Some(index) = fleet.find(instance.node) else { continue };

        let is_doubled = ask.rules.one_per_host && ask.kept.contains(&instance.node);
        if fleet.slots[index].obstacle(ask, u32::from(is_doubled)).is_none() {
            fleet.take(index, ask);
            ask.kept.push(instance.node);
            ask.count -= 1;
        }
    }
}

/// The worst loss of one host for a process, if any leaves it short. `sizes` has the memory of each instance by slot.
///
/// Counts the vacancies for the process on the other hosts, less the most that the lost host's other instances can
/// spoil: each spoils at most as many as it is large, and all together no more than their memory pays for.
fn worst_loss(fleet: &Fleet, sizes: &[Vec<u64>], ask: &Ask) -> Option<Shortfall> {
    if ask.count > 0 {
        return Some(Shortfall { count: u64::from(ask.count), node: None });
    }

    let mut own_counts = vec![0u32; fleet.slots.len()];
    for index in ask.kept.iter().filter_map(|node| fleet.find(*node)) {
        own_counts[index] += 1;
    }
    let vacancies = Vacancies::new(fleet, ask, &own_counts);

    // Of equally bad losses, the last one is named.
    let mut worst: Option<(u64, usize)> = None;
    for (lost, &own_count) in own_counts.iter().enumerate().filter(|(_, count)| **count > 0) {
        let own_count = u64::from(own_count);
        let left = vacancies.left_after_loss(lost, own_count, &sizes[lost]);
        let homeless = own_count.saturating_sub(left);
        if homeless > 0 {
            worst = worst.max(Some((homeless, lost)));
        }
    }

    let (count, lost) = worst?;
    Some(Shortfall { count, node: Some(fleet.slots[lost].node.name.clone()) })
}

/// The room that hosts have for further instances of one process.
struct Vacancies<'a> {
    ask: &'a Ask,
    /// The memory of one instance, and at least one byte.
    instance_bytes: u64,
    max_per_host: u64,
    by_slot: Vec<u64>,
    total: u64,
    /// The bytes that spoil the first vacancy of a host, with its slot, cheapest first. Each further vacancy costs a
    /// whole instance.
    prices: Vec<(u64, usize)>,
}

impl<'a> Vacancies<'a> {
    /// `own_counts` has the number of instances of the process by slot.
    fn new(fleet: &Fleet, ask: &'a Ask, own_counts: &[u32]) -> Self {
        let instance_bytes = ask.memory.bytes().max(1);
        let max_per_host = if ask.rules.one_per_host { 1 } else { u64::MAX };

        let mut by_slot = vec![0; fleet.slots.len()];
        let mut prices = Vec::new();
        for (index, slot) in fleet.slots.iter().enumerate() {
            if slot.obstacle(ask, own_counts[index]).is_none() {
                by_slot[index] = (slot.free / instance_bytes).min(max_per_host);
                prices.push((slot.free - by_slot[index] * instance_bytes + 1, index));
            }
        }
        prices.sort_unstable();

        let total = by_slot.iter().sum();
        Self { ask, instance_bytes, max_per_host, by_slot, total, prices }
    }

    /// The vacancies that are sure to be left when the host of a slot is lost and its other instances have moved.
    /// `sizes` has the memory of all its instances, of which `own_count` are of the process.
    fn left_after_loss(&self, lost: usize, own_count: u64, sizes: &[u64]) -> u64 {
        let places: u64 =
            sizes.iter().map(|size| size.div_ceil(self.instance_bytes).min(self.max_per_host)).sum();
        let spoiled_by_size = places - own_count;

        let mut other_bytes = sizes.iter().sum::<u64>() - own_count * self.ask.memory.bytes();
        let mut spoiled_by_memory = 0;
        for (price, _) in
            self.prices.iter().filter(|(_, index)| *index != lost).take(spoiled_by_size as usize)
        {
            let Some(rest) = other_bytes.checked_sub(*price) else { break };
            other_bytes = rest;
            spoiled_by_memory += 1;
        }
        if !self.ask.rules.one_per_host {
            spoiled_by_memory += other_bytes / self.instance_bytes;
        }

        let on_other_hosts = self.total - self.by_slot[lost];
        on_other_hosts.saturating_sub(spoiled_by_size.min(spoiled_by_memory))
    }
}
