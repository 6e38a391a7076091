//! What a deploy and its processes wait for, found from the facts that the planner uses.

use super::{
    Contact, Observed, PLAN_STEPS,
    environment_inventory::{Group, Inventory, Replica},
    node_drains::Moves,
    rollout::placement_request,
    volume_placement::VolumePlacer,
};
use crate::{
    nodes::NodeHealth,
    placement::Fleet,
    state::{Deploy, DeployState, Instance, InstanceState, State},
};
use holdfast_types::{
    DeployId, EnvId, Generation, Name, Timestamp, labels_text, limits,
    manifest::Strategy,
    plan::{NodeRole, Reason},
    wait::{self, DeployWait, ProcessWait},
};
use std::collections::{BTreeMap, BTreeSet};

/// Instances named in one line; the rest is counted.
pub(super) const LISTED_INSTANCES_MAX: usize = 4;

/// What a deploy waits for; nothing unless it is under way and the latest of its environment.
pub fn deploy_waits(state: &State, id: DeployId, observed: &Observed, now: Timestamp) -> Vec<DeployWait> {
    let Some(deploy) = state.deploys.get(&id).filter(|deploy| deploy.state.is_active()) else {
        return Vec::new();
    };
    let Some(inventory) = Inventory::new(state, deploy.env, observed, now) else { return Vec::new() };
    if inventory.env.latest != Some(id) {
        return Vec::new();
    }

    if deploy.state != DeployState::Cutover
        && inventory.awaiting_secrets.is_some_and(|(waiting, _)| waiting == id)
    {
        return vec![secrets_wait(state, deploy)];
    }
    rollout_waits(&inventory)
}

/// What each process of an environment waits for.
pub fn process_waits(
    state: &State,
    env: EnvId,
    observed: &Observed,
    now: Timestamp,
) -> BTreeMap<Name, Vec<ProcessWait>> {
    let Some(inventory) = Inventory::new(state, env, observed, now) else { return BTreeMap::new() };
    inventory
        .groups
        .iter()
        .map(|(name, group)| (name.clone(), group_waits(&inventory, name, group)))
        .collect()
}

pub(super) fn secrets_wait(state: &State, deploy: &Deploy) -> DeployWait {
    DeployWait::Secrets { names: state.missing_secrets(deploy).into_iter().collect() }
}

/// What the deploy that is rolling out waits for, as a text of bounded length.
pub(super) fn describe_waits(inventory: &Inventory<'_>) -> String {
    let mut text = wait::joined(&rollout_waits(inventory));
    if let Some((cut, _)) = text.char_indices().nth(limits::DETAIL_CHARS) {
        text.truncate(cut);
        text.push('…');
    }
    text
}

/// What the deploy that is rolling out waits for. A cause comes before what waits for it, because texts are cut.
pub(super) fn rollout_waits(inventory: &Inventory<'_>) -> Vec<DeployWait> {
    let mut waits = Vec::new();
    if let Some((name, detail)) = inventory.unplaced_shared_volume() {
        waits.push(DeployWait::Volume { volume: name.clone(), detail });
    }
    if inventory.awaits_point() {
        waits.push(DeployWait::RecoveryPoint);
    }
    waits.extend(inventory.migration_wait());

    if inventory.is_cut_over() {
        waits.extend(cutover_waits(inventory));
    } else {
        let mut groups: Vec<_> = inventory.groups.iter().collect();
        groups.retain(|(_, group)| group.declared && !group.is_rolled_out(inventory.now));
        groups.sort_by_key(|(_, group)| group.held_back.is_some());
        waits.extend(groups.into_iter().map(|(name, group)| DeployWait::Process {
            process: name.clone(),
            available: group.kept_available(),
            desired: group.desired,
            waits: group_waits(inventory, name, group),
        }));
    }

    waits.extend(inventory.uncertified().map(|host| DeployWait::Certificate { host }));
    if waits.is_empty() {
        waits.push(DeployWait::Planner);
    }
    waits
}

/// What a deploy past its cutover still waits for. It succeeds when nothing is left.
pub(super) fn cutover_waits(inventory: &Inventory<'_>) -> Vec<DeployWait> {
    let mut waits = Vec::new();
    for (name, group) in &inventory.groups {
        if !group.old.is_empty() {
            waits.push(DeployWait::OldInstances { process: name.clone(), count: group.old.len() as u32 });
        }
        let surplus = (group.staying.len() as u32).saturating_sub(group.desired);
        if surplus > 0 {
            waits.push(DeployWait::Surplus { process: name.clone(), count: surplus });
        }
    }

    if let Some(generation) = cutover_generation(inventory) {
        let edges = BTreeSet::from_iter(inventory.edges.behind(generation));
        waits.extend(edges.into_iter().map(|detail| DeployWait::Edge { detail }));
    }
    waits
}

/// Whether a cutover waits for nothing. The edges are asked first, so that those which are behind are not put into words.
pub(super) fn is_cutover_complete(inventory: &Inventory<'_>) -> bool {
    cutover_generation(inventory).is_none_or(|generation| inventory.edges.have_acknowledged(generation))
        && cutover_waits(inventory).is_empty()
}

/// The first plan of edges that has the routes of a deploy, and none of the old instances. `None` if it needs no such plan.
fn cutover_generation(inventory: &Inventory<'_>) -> Option<Generation> {
    let draining = inventory.groups.values().flat_map(|group| &group.draining);
    let old = draining.filter(|replica| Some(replica.instance.deploy) != inventory.env.rolling);
    let of_routes = inventory.state.routes_of(inventory.env_id).map(|(_, route)| route.routed);
    old.map(|replica| replica.instance.routed).chain(of_routes).max()
}

/// Lists everything that a process is waiting for before it reaches its desired state.
pub(super) fn group_waits(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>) -> Vec<ProcessWait> {
    let starting =
        group.staying.iter().filter(|replica| !replica.available || !replica.is_stable(inventory.now));
    let unready_old = group.old.iter().filter(|replica| !replica.is_ready());
    let leaving = unready_old.chain(&group.evicted).chain(&group.failed).chain(&group.draining);
    let mut unsettled: Vec<&Replica<'_>> = starting.chain(leaving).collect();

    // Only a few instances are listed, so those that have reported a problem come first.
    unsettled.sort_by_key(|replica| replica.instance.reason.is_none());
    let listed = unsettled.iter().take(LISTED_INSTANCES_MAX);
    let mut waits: Vec<ProcessWait> = listed.map(|replica| instance_wait(inventory, replica)).collect();
    if unsettled.len() > LISTED_INSTANCES_MAX {
        waits.push(ProcessWait::MoreInstances { count: (unsettled.len() - LISTED_INSTANCES_MAX) as u32 });
    }

    waits.extend(placement_wait(inventory, name, group));
    waits.extend(hand_over_wait(inventory, group));
    if !group.has_volumes {
        waits.extend(unique_wait(inventory, group));
        waits.extend(move_wait(inventory, name, group));
    }
    if !group.stranded.is_empty() {
        let has_volumes = group.has_volumes || group.shares_volumes;
        waits.push(ProcessWait::OfflineNodes { count: group.stranded.len() as u32, has_volumes });
    }
    if !group.old.is_empty() {
        waits.push(ProcessWait::OldInstances { count: group.old.len() as u32 });
    }
    waits
}

/// Says why the missing instances of a process cannot be placed. Returns `None` if they can be.
pub(super) fn placement_wait(
    inventory: &Inventory<'_>,
    name: &Name,
    group: &Group<'_>,
) -> Option<ProcessWait> {
    let lacks_instances = (group.staying.len() as u32) < group.desired;
    if lacks_instances && group.held_back.is_some() {
        return group.held_back.clone();
    }

    // If the old instances have to stop first, what matters is whether the new ones would fit after that.
    let stops_old_first = inventory.strategy == Strategy::Recreate || group.unique;
    if stops_old_first && !group.has_volumes && !group.old.is_empty() {
        let unplaced = inventory.unplaced_without_old()?;
        return Some(ProcessWait::RoomWithoutOld { detail: unplaced.to_string() });
    }

    let count_to_place = inventory.placeable_count(group);
    if count_to_place == 0 {
        return None;
    }
    if let Some(until) = inventory.backoff_until() {
        return Some(ProcessWait::Backoff { failures: inventory.env.failed_in_a_row, until });
    }
    if group.has_volumes {
        return replica_wait(inventory, name, group);
    }

    // Try the placement to learn why it fails.
    let mut fleet = Fleet::new(inventory.state, inventory.observed, inventory.now);
    let ask = placement_request(inventory, name, count_to_place)?;
    let unplaced = inventory.place(&mut fleet, &ask).unplaced?;
    let detail = unplaced.to_string();

    // A rolling deploy may lack room only because the old instances still run.
    let is_cramped = inventory.strategy == Strategy::Rolling
        && !group.old.is_empty()
        && inventory.unplaced_without_old().is_none();
    Some(if is_cramped { ProcessWait::RoomBesideOld { detail } } else { ProcessWait::Room { detail } })
}

/// Why the first missing replica of a process with volumes is not placed.
fn replica_wait(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>) -> Option<ProcessWait> {
    if inventory.awaits_other_processes() {
        return Some(ProcessWait::OtherProcesses);
    }

    let mut fleet = Fleet::new(inventory.state, inventory.observed, inventory.now);
    let mut placer = VolumePlacer::new(inventory.observed);
    let mut chosen = Vec::new();
    for replica in inventory.vacancies(group).into_iter().take(PLAN_STEPS) {
        let replica_slot = inventory.replica_slot(name, replica)?;
        match placer.place_replica(inventory, &mut fleet, replica_slot, &chosen) {
            Ok(node) => chosen.push((replica, node)),
            Err(error) => return Some(ProcessWait::RoomForReplica { replica, detail: error.to_string() }),
        }
    }
    None
}

/// What the next hand-over waits for.
fn hand_over_wait(inventory: &Inventory<'_>, group: &Group<'_>) -> Option<ProcessWait> {
    let next = group.staying.iter().find(|replica| inventory.state.awaited(replica.id).next().is_some())?;
    let (old, predecessor) =
        inventory.state.awaited(next.id).max_by_key(|(_, instance)| instance.is_live())?;
    if predecessor.is_live()
        && let Some(detail) = inventory.hand_over_wait(group, next)
    {
        return Some(ProcessWait::HandOver { old, new: next.id, detail });
    }
    Some(ProcessWait::Predecessor { old, new: next.id })
}

/// What a unique process waits for before it starts again.
fn unique_wait(inventory: &Inventory<'_>, group: &Group<'_>) -> Option<ProcessWait> {
    if group.staying.len() as u32 >= group.desired {
        return None;
    }

    let instance = group.blocker?;
    let node_id = inventory.state.instances.get(&instance)?.node;
    let node = inventory.state.nodes.get(&node_id)?;
    Some(ProcessWait::Unique {
        instance,
        node: node.name.clone(),
        is_offline: node.health == NodeHealth::Offline,
    })
}

/// Why an old instance has to move, or has not begun to.
fn move_wait(inventory: &Inventory<'_>, name: &Name, group: &Group<'_>) -> Option<ProcessWait> {
    if group.live() <= group.desired
        && let Some(id) = Moves::default().node_at_move_limit(inventory, group)
    {
        let node = &inventory.state.nodes[&id];
        return Some(ProcessWait::DrainTurn { node: node.name.clone(), parallel: node.drain_parallel });
    }

    let rules = &inventory.process(name)?.placement;
    let replica = group.old.iter().find(|replica| inventory.misplaced.contains(&replica.id))?;
    let node = inventory.state.nodes.get(&replica.instance.node)?;
    Some(if rules.allows(&node.labels) {
        ProcessWait::SharedHost { instance: replica.id, node: node.name.clone() }
    } else {
        let labels = labels_text(rules.missing_required(&node.labels));
        ProcessWait::MissingLabels { instance: replica.id, node: node.name.clone(), labels }
    })
}

/// What an instance is doing, or waiting for.
pub(super) fn instance_wait(inventory: &Inventory<'_>, replica: &Replica<'_>) -> ProcessWait {
    let instance = replica.instance;
    let agent_contact =
        inventory.observed.contact(inventory.state, instance.node, NodeRole::Agent, inventory.now);
    let activity = match instance.state {
        InstanceState::Ready => ready_text(inventory, replica),
        InstanceState::Draining => draining_text(inventory, replica),
        InstanceState::Allocated if agent_contact == Contact::Silent => {
            "cannot start, because the agent of that host is silent".to_owned()
        }
        _ => unready_text(instance),
    };
    let mut detail = format!("on {} {activity}", inventory.state.node_name(instance.node));

    if instance.state != InstanceState::Ready
        && let Some(agent) = inventory.observed.agent(instance.node)
        && let Some(note) = agent.notes.get(&replica.id).and_then(|notes| notes.first())
    {
        detail.push_str(&format!(": {note}"));
    }
    ProcessWait::Instance { instance: replica.id, detail }
}

/// Why a ready instance does not count yet.
fn ready_text(inventory: &Inventory<'_>, replica: &Replica<'_>) -> String {
    let instance = replica.instance;
    let behind = inventory.edges.behind(instance.routed);
    if !behind.is_empty() {
        return format!("is ready, but {}", behind.join(", "));
    }
    match replica.stable_at.filter(|at| inventory.now < *at) {
        Some(at) => {
            let so_far = inventory.now.since(instance.since).roughly();
            format!("is ready, and must stay ready for {} ({so_far} so far)", at.since(instance.since))
        }
        None => "is ready".to_owned(),
    }
}

/// Why a draining instance has not stopped yet.
fn draining_text(inventory: &Inventory<'_>, replica: &Replica<'_>) -> String {
    let instance = replica.instance;
    if inventory.is_connected(replica.id) {
        return "is about to stop, but connections are still open".to_owned();
    }
    let behind = [inventory.edges.behind(instance.routed), inventory.callers_behind(instance)].concat();
    if behind.is_empty() {
        "is stopping".to_owned()
    } else {
        format!("is about to stop, but {}", behind.join(", "))
    }
}

/// What keeps an instance from being ready.
fn unready_text(instance: &Instance) -> String {
    let mut text = match (&instance.reason, instance.state) {
        (Some((Reason::OomKilled, _)), _) => {
            let limit = instance.cap;
            format!("{} at its limit of {limit}", Reason::OomKilled.predicate(""))
        }
        (Some((reason, detail)), _) => reason.predicate(detail),
        (None, InstanceState::Failed) => "has failed".to_owned(),
        (None, InstanceState::Stopped) => "has stopped".to_owned(),
        (None, InstanceState::Preparing) => "is being prepared".to_owned(),
        (None, InstanceState::Booting) if instance.was_ready => "is not ready".to_owned(),
        (None, _) => "is starting".to_owned(),
    };
    if instance.restarts > 0 {
        text.push_str(&format!(", and has ended {}", wait::counted(instance.restarts, "time")));
    }
    text
}
