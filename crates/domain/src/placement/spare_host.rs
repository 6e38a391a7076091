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
    let present = demand_of(state, env);
    let grows = demand.manifest.processes.iter().any(|(name, new)| {
        let old = present
            .as_ref()
            .and_then(|Demand { manifest, counts }| manifest.processes.get(name).zip(counts.get(name)));
        old.is_none_or(|(old, count)| {
            let was = &old.placement;
            let is = &new.placement;
            let is_stricter = is.require != was.require
                || (is.one_per_host && !was.one_per_host)
                || (is.spare_host && !was.spare_host);
            state.replica_memory(env, name, new) > state.replica_memory(env, name, old)
                || demand.counts.get(name) > Some(count)
                || is_stricter
        })
    });
    if !grows || !(asks(demand.manifest) || is_asked(state)) {
        return Ok(());
    }
    compare(state, shortfalls(state, Some((env, demand))), env)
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
    let before = if after.is_empty() { BTreeMap::new() } else { shortfalls(state, None) };
    let is_worse = |(key, is): &(_, Shortfall)| before.get(key).is_none_or(|was| is.count > was.count);
    let Some(((owner, name), shortfall)) = after.into_iter().find(is_worse) else { return Ok(()) };
    // The caller may have no role on the other environment.
    let process = if owner == env { format!("process {name}") } else { "another environment".to_owned() };
    Err(Rejection::NoSpareHost { process, why: shortfall.to_string() })
}

fn demand_of(state: &State, env: EnvId) -> Option<Demand<'_>> {
    let env = state.envs.get(&env).filter(|_| !state.is_deleted(env))?;
    let release = state.release_of(env.target())?;
    let rolling = env.rolling.and_then(|id| state.deploys.get(&id));
    let counts = rolling.map_or_else(|| state.wanted(env), |deploy| env.stopped.limit(deploy.scale.clone()));
    Some(Demand { manifest: &release.manifest, counts })
}

/// The processes with `spare_host` that lack the room, if one environment had another demand.
pub(crate) fn shortfalls(
    state: &State,
    changed: Option<(EnvId, Demand<'_>)>,
) -> BTreeMap<(EnvId, Name), Shortfall> {
    let others = state.envs.keys().filter(|id| changed.as_ref().is_none_or(|(env, _)| env != *id));
    let mut asks = Vec::new();
    // The changed one comes last: its instances may need more than they have, and must not displace others.
    let others: Vec<_> = others.filter_map(|id| Some((*id, demand_of(state, *id)?))).collect();
    for (env, Demand { manifest, counts }) in others.into_iter().chain(changed) {
        let count = |name| counts.get(name).copied().unwrap_or(0);
        let sleeping = manifest.sleeping_processes();
        // The log does not know which nodes run microVMs.
        asks.extend(manifest.processes.iter().filter(|(name, _)| !sleeping.contains(name)).map(
            |(name, process)| Ask { microvm: None, ..Ask::new(state, env, name, process, count(name)) },
        ));
    }
    let mut fleet = Fleet::empty(state);
    asks.iter_mut().for_each(|ask| keep_running(state, &mut fleet, ask));
    let mut sizes = vec![Vec::new(); fleet.slots.len()];
    for ask in &mut asks {
        let placed = fleet.place(state, ask).nodes;
        ask.count -= placed.len() as u32;
        ask.kept.extend(placed);
        ask.kept
            .iter()
            .filter_map(|node| fleet.find(*node))
            .for_each(|at| sizes[at].push(ask.memory.bytes()));
    }
    let protected = asks.iter().filter(|ask| ask.rules.spare_host);
    protected.filter_map(|ask| Some(((ask.env, ask.process.clone()), worst(&fleet, &sizes, ask)?))).collect()
}

/// Leaves running instances where they are, as far as they are wanted and allowed there.
fn keep_running(state: &State, fleet: &mut Fleet, ask: &mut Ask) {
    for (_, instance) in state.replicas_of(ask.env) {
        let is_wanted = ask.count > 0 && instance.is_live() && instance.process == ask.process;
        let Some(index) = fleet.find(instance.node).filter(|_| is_wanted) else { continue };
        let is_doubled = ask.rules.one_per_host && ask.kept.contains(&instance.node);
        if fleet.slots[index].obstacle(ask, u32::from(is_doubled)).is_none() {
            fleet.slots[index].take(ask);
            ask.kept.push(instance.node);
            ask.count -= 1;
        }
    }
}

/// The worst loss of one host for a process, if any leaves it short. `sizes` has the memory of each instance by slot.
///
/// Counts the vacancies for the process on the other hosts, less the most that the lost host's other instances can
/// spoil: each spoils at most as many as it is large, and all together no more than their memory pays for.
fn worst(fleet: &Fleet, sizes: &[Vec<u64>], ask: &Ask) -> Option<Shortfall> {
    if ask.count > 0 {
        return Some(Shortfall { count: u64::from(ask.count), node: None });
    }
    let memory = ask.memory.bytes().max(1);
    let max = if ask.rules.one_per_host { 1 } else { u64::MAX };
    let mut own = vec![0u32; fleet.slots.len()];
    ask.kept.iter().filter_map(|node| fleet.find(*node)).for_each(|index| own[index] += 1);
    let mut vacancies = vec![0; own.len()];
    let mut prices = Vec::new();
    for (index, slot) in fleet.slots.iter().enumerate() {
        if slot.obstacle(ask, own[index]).is_none() {
            vacancies[index] = (slot.free / memory).min(max);
            // The bytes that spoil the first vacancy of a host; each further one costs a whole instance.
            prices.push((slot.free - vacancies[index] * memory + 1, index));
        }
    }
    prices.sort_unstable();
    let all: u64 = vacancies.iter().sum();
    let short = |lost: usize| {
        let count = u64::from(own[lost]);
        let by_size = sizes[lost].iter().map(|size| size.div_ceil(memory).min(max)).sum::<u64>() - count;
        let mut bytes = sizes[lost].iter().sum::<u64>() - count * ask.memory.bytes();
        let mut by_memory = 0;
        for (price, _) in prices.iter().filter(|(_, index)| *index != lost).take(by_size as usize) {
            let Some(left) = bytes.checked_sub(*price) else { break };
            bytes = left;
            by_memory += 1;
        }
        let further = if ask.rules.one_per_host { 0 } else { bytes / memory };
        count.saturating_sub((all - vacancies[lost]).saturating_sub(by_size.min(by_memory + further)))
    };
    let (count, lost) = (0..own.len()).filter(|lost| own[*lost] > 0).map(|lost| (short(lost), lost)).max()?;
    (count > 0).then(|| Shortfall { count, node: Some(fleet.slots[lost].node.name.clone()) })
}
