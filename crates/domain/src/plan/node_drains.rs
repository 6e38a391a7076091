//! Drains: how many instances move off a node at a time, and why a drain does not finish.
//!
//! A move lasts from the placement of a replacement until the old instance leaves the routes. A process has one move at
//! a time. One that stops first (`recreate`, `unique`) counts as one move while it stops. Deploys are not limited.

use super::{
    Observed,
    environment_inventory::{Group, Inventory, Mode, Replica},
    explain_volumes::staying_text,
    fresh,
    waits::{instance_wait, placement_wait},
};
use crate::{
    nodes::NodeHealth,
    state::{InstanceState, NodeState, State},
};
use holdfast_types::{DurationMs, EnvId, Name, NodeId, Timestamp, manifest::Strategy};
use std::collections::{BTreeMap, BTreeSet};

/// A drain is stuck when a replacement is not available this long after it was placed.
const DRAIN_STUCK: DurationMs = DurationMs::from_secs(300);
/// How long open requests may hold a drain before that time begins. Their route's timeout may be days.
const DRAIN_OPEN_MAX: DurationMs = DurationMs::from_secs(3600);
/// Reasons listed for one stuck drain.
const DRAIN_REASONS: usize = 8;

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drain {
    /// Instances that have not stopped yet.
    pub left: u32,
    /// Why it is stuck; empty if it is not.
    pub stuck: Vec<String>,
}

/// The progress of a node's drain; none if it is not draining.
pub fn drain(state: &State, id: NodeId, observed: &Observed, now: Timestamp) -> Option<Drain> {
    let node = state.nodes.get(&id).filter(|node| node.state == NodeState::Draining)?;
    let instances = || state.instances_on(id).filter(|(_, instance)| instance.holds_memory());
    let left = instances().count() as u32;
    if left > 0 && (node.health == NodeHealth::Offline || !fresh(observed.agent(id), now)) {
        let why = "its agent is unreachable and cannot stop instances; if the host is gone, disable and remove \
             the node";
        return Some(Drain { left, stuck: vec![why.to_owned()] });
    }
    let mut stuck = Vec::new();
    for env in instances().map(|(_, instance)| instance.env).collect::<BTreeSet<EnvId>>() {
        let Some(inventory) = Inventory::new(state, env, observed, now) else { continue };
        stuck.extend(inventory.groups.iter().filter_map(|(name, group)| {
            Some(format!("{} {name}: {}", state.env_label(env), obstacle(&inventory, name, group, id)?))
        }));
        if stuck.len() >= DRAIN_REASONS {
            break;
        }
    }
    stuck.truncate(DRAIN_REASONS);
    Some(Drain { left, stuck })
}

/// Why the instances of a process do not leave a node.
fn obstacle(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>, node: NodeId) -> Option<String> {
    let is_late = |since: Timestamp| inventory.now >= since.plus(DRAIN_STUCK);
    let is_here = |replica: &&Replica<'_>| replica.instance.node == node;
    let mut leaving = group.draining.iter().filter(is_here);
    let wait = |replica: &Replica<'_>| inventory.open_wait(replica).min(DRAIN_OPEN_MAX);
    if let Some(late) = leaving.find(|it| is_late(it.instance.since.plus(wait(it)))) {
        return Some(instance_wait(inventory, late).to_string());
    }
    if let Some(text) = staying_text(inventory, group, node) {
        return Some(text);
    }
    group.old.iter().find(is_here)?;
    if matches!(inventory.mode, Mode::Idle) {
        return Some(
            "its first deploy failed, so nothing replaces it; apply again, or disable the node".to_owned(),
        );
    }
    let is_failing = |it: &&Replica<'_>| it.instance.reason.is_some() || is_late(it.instance.since);
    let failing = group.keep.iter().filter(|it| !it.available).find(is_failing);
    placement_wait(inventory, name, group)
        .map(|wait| wait.to_string())
        .or_else(|| Some(format!("its replacement {}", instance_wait(inventory, failing?))))
}

/// The moves under way on draining nodes: those in the state, and those that were planned since.
#[derive(Default)]
pub(super) struct Moves(BTreeMap<NodeId, u32>);

impl Moves {
    /// A draining node of the group that has as many moves as it may.
    pub(super) fn at_limit(&mut self, inventory: &Inventory<'_>, group: &Group<'_>) -> Option<NodeId> {
        let state = inventory.state;
        sources(inventory, group)
            .into_iter()
            .find(|id| *self.on(state, *id) >= state.nodes[id].drain_parallel)
    }

    /// Counts a move of the group.
    pub(super) fn begin(&mut self, inventory: &Inventory<'_>, group: &Group<'_>) {
        sources(inventory, group).into_iter().for_each(|id| *self.on(inventory.state, id) += 1);
    }

    fn on(&mut self, state: &State, node: NodeId) -> &mut u32 {
        self.0.entry(node).or_insert_with(|| moves_in_progress(state, node))
    }
}

/// The draining nodes that a move of the group counts against.
fn sources(inventory: &Inventory<'_>, group: &Group<'_>) -> BTreeSet<NodeId> {
    let is_limited = |id: &NodeId| {
        matches!(inventory.mode, Mode::Steady(_))
            && inventory.state.nodes.get(id).is_some_and(|node| node.state == NodeState::Draining)
    };
    group.old.iter().map(|replica| replica.instance.node).filter(is_limited).collect()
}

fn moves_in_progress(state: &State, node: NodeId) -> u32 {
    let is_reachable = |id| state.nodes.get(&id).is_some_and(|node| node.health == NodeHealth::Reachable);
    let mut moving = BTreeSet::new();
    for (_, instance) in state.instances_on(node).filter(|(id, it)| !it.is_run && !state.has_volumes(*id)) {
        let Some(env) = state.envs.get(&instance.env).filter(|env| env.rolling.is_none()) else { continue };
        let has_replacement = || {
            let own = state.replicas_of(instance.env).filter(|(_, it)| it.process == instance.process);
            let live = own.filter(|(_, it)| it.is_live() && is_reachable(it.node)).count();
            state.wanted(env).get(&instance.process).is_some_and(|wanted| live > *wanted as usize)
        };
        let is_moving = if state.strategy(env) == Strategy::Recreate || state.is_unique(instance) {
            instance.state == InstanceState::Draining
        } else {
            instance.is_live() && has_replacement()
        };
        if is_moving {
            moving.insert((instance.env, &instance.process));
        }
    }
    moving.len() as u32
}
