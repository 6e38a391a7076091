//! Drains: how many instances move off a node at a time, and why a drain does not finish.
//!
//! A move lasts from the placement of a replacement until the old instance leaves the routes. A process has one move at
//! a time. One that stops first (`recreate`, `unique`) counts as one move while it stops. Deploys are not limited.

use super::volume_moves::{MoveWait, move_wait};
use super::{
    Observed,
    environment_inventory::{Group, Inventory, Mode},
    explain_volumes::staying_text,
    fresh,
    waits::{instance_wait, placement_wait},
};
use crate::{
    nodes::NodeHealth,
    state::{Environment, Instance, InstanceState, NodeState, State},
};
use holdfast_types::advice::Advice;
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

/// Reports how many instances are left on a draining node, and why any are stuck. Returns `None` for any other node.
pub fn drain(state: &State, id: NodeId, observed: &Observed, now: Timestamp) -> Option<Drain> {
    let node = state.nodes.get(&id).filter(|node| node.state == NodeState::Draining)?;
    let mut left = 0;
    let mut envs = BTreeSet::<EnvId>::new();
    for (_, instance) in state.instances_on(id).filter(|(_, instance)| instance.holds_memory()) {
        left += 1;
        envs.insert(instance.env);
    }

    let is_unreachable = node.health == NodeHealth::Offline || !fresh(observed.agent(id), now);
    if left > 0 && is_unreachable {
        let why = "its agent is unreachable and cannot stop instances; if the host is gone, disable and remove \
             the node";
        return Some(Drain { left, stuck: vec![why.to_owned()] });
    }

    let mut stuck = Vec::new();
    for (move_id, record) in state.volumes.moves.iter().filter(|(_, record)| record.from == id) {
        let wait = move_wait(state, observed, *move_id, now);
        if let Some(wait @ (MoveWait::Consent(_) | MoveWait::Work(_) | MoveWait::Interrupted(_))) = wait {
            let follow = Advice::MoveDataOff { node: node.name.to_string() };
            stuck.push(format!("{}: {wait}; to follow its move, run {follow}", state.env_label(record.env)));
        }
    }

    for env in envs {
        let Some(inventory) = Inventory::new(state, env, observed, now) else { continue };
        for (name, group) in &inventory.groups {
            if let Some(why) = why_stuck(&inventory, name, group, id) {
                stuck.push(format!("{} {name}: {why}", state.env_label(env)));
            }
        }
        if stuck.len() >= DRAIN_REASONS {
            break;
        }
    }
    stuck.truncate(DRAIN_REASONS);
    Some(Drain { left, stuck })
}

/// Says why the instances of a process are stuck on a draining node. Returns `None` if they are leaving as planned.
fn why_stuck(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>, node: NodeId) -> Option<String> {
    // A draining instance is stuck once it is well past the time that its open connections are given.
    for replica in group.draining.iter().filter(|replica| replica.instance.node == node) {
        let connection_grace = inventory.open_wait(replica).min(DRAIN_OPEN_MAX);
        let stuck_at = replica.instance.since.plus(connection_grace).plus(DRAIN_STUCK);
        if inventory.now >= stuck_at {
            return Some(instance_wait(inventory, replica).to_string());
        }
    }
    if let Some(text) = inventory.staying_standby_text(name, node) {
        return Some(text);
    }
    if inventory.drains_by_switchover(name) {
        return None;
    }
    if let Some(text) = staying_text(inventory, group, node) {
        return Some(text);
    }

    let awaits_replacement = group.old.iter().any(|replica| replica.instance.node == node);
    if !awaits_replacement {
        return None;
    }
    if matches!(inventory.mode, Mode::Idle) {
        return Some(
            "its first deploy failed, so nothing replaces it; apply again, or disable the node".to_owned(),
        );
    }
    if let Some(wait) = placement_wait(inventory, name, group) {
        return Some(wait.to_string());
    }

    // A replacement exists. It is an obstacle if it has reported a problem, or takes too long to become available.
    let failing = group.staying.iter().find(|replica| {
        let has_problem = replica.instance.reason.is_some();
        let is_late = inventory.now >= replica.instance.since.plus(DRAIN_STUCK);
        !replica.available && (has_problem || is_late)
    })?;
    Some(format!("its replacement {}", instance_wait(inventory, failing)))
}

/// The moves under way on draining nodes: those in the state, and those that were planned since.
#[derive(Default)]
pub(super) struct Moves(BTreeMap<NodeId, u32>);

impl Moves {
    /// A draining node of the group that has as many moves as it may.
    pub(super) fn node_at_move_limit(
        &mut self,
        inventory: &Inventory<'_>,
        group: &Group<'_>,
    ) -> Option<NodeId> {
        let state = inventory.state;
        sources(inventory, group)
            .into_iter()
            .find(|id| *self.on(state, *id) >= state.nodes[id].drain_parallel)
    }

    /// Counts a move of the group.
    pub(super) fn count_move(&mut self, inventory: &Inventory<'_>, group: &Group<'_>) {
        for node in sources(inventory, group) {
            *self.on(inventory.state, node) += 1;
        }
    }

    fn on(&mut self, state: &State, node: NodeId) -> &mut u32 {
        self.0.entry(node).or_insert_with(|| moves_in_progress(state, node))
    }
}

/// The draining nodes that a move of the group counts against.
fn sources(inventory: &Inventory<'_>, group: &Group<'_>) -> BTreeSet<NodeId> {
    if !matches!(inventory.mode, Mode::Steady(_)) {
        return BTreeSet::new();
    }
    let nodes = group.old.iter().map(|replica| replica.instance.node);
    nodes
        .filter(|id| inventory.state.nodes.get(id).is_some_and(|node| node.state == NodeState::Draining))
        .collect()
}

fn moves_in_progress(state: &State, node: NodeId) -> u32 {
    let mut moving = BTreeSet::new();
    for (id, instance) in state.instances_on(node) {
        if instance.is_run || state.has_volumes(id) {
            continue;
        }
        let Some(env) = state.envs.get(&instance.env).filter(|env| env.rolling.is_none()) else { continue };

        let is_moving = if state.strategy(env) == Strategy::Recreate || state.is_unique(instance) {
            instance.state == InstanceState::Draining
        } else {
            instance.is_live() && has_replacement(state, env, instance)
        };
        if is_moving {
            moving.insert((instance.env, &instance.process));
        }
    }
    moving.len() as u32
}

/// Whether the process of an instance has more live instances on reachable nodes than it should.
fn has_replacement(state: &State, env: &Environment, instance: &Instance) -> bool {
    let mut live = 0;
    for (_, other) in state.replicas_of(instance.env) {
        let is_reachable =
            state.nodes.get(&other.node).is_some_and(|node| node.health == NodeHealth::Reachable);
        if other.process == instance.process && other.is_live() && is_reachable {
            live += 1;
        }
    }
    state.wanted(env).get(&instance.process).is_some_and(|wanted| live > *wanted)
}
