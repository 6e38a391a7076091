//! Decisions about instances.

use super::{
    InstanceCommand,
    shared_volumes::Sharer,
    volume_handover::{self, Allocation, ReplicaSlot},
};
use crate::{
    decide::{Context, Decision, Rejection, conflict, done, missing},
    event::Event,
    feature_gates::Feature,
    nodes::NodeHealth,
    routes::backends::served_routes,
    sleep::{Home, MemorySource},
    state::{Instance, InstanceState, Release, State},
};
use holdfast_types::{
    DeployId, EnvId, InstanceId, Name, NodeId, ReleaseId, RouteId,
    layer::{DATA_PATHS_MAX, DataPath},
    manifest::Strategy,
    microvm::with_overhead,
    plan::{Change, Transition},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Decides a command about instances.
pub(crate) fn decide(
    state: &State,
    command: &InstanceCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        InstanceCommand::Report { node, transitions } => Ok(report(state, *node, transitions)),
        InstanceCommand::Allocate { env, process, deploy, node } => {
            allocate(state, *env, process, *deploy, *node, context)
        }
        InstanceCommand::AllocateReplica { env, process, replica, deploy, node } => {
            let request =
                ReplicaRequest { env: *env, process, replica: *replica, deploy: *deploy, node: *node };
            allocate_replica(state, request, context)
        }
        InstanceCommand::HandOver { instance } => volume_handover::hand_over(state, *instance),
        InstanceCommand::Drain { instance } => drain(state, *instance),
        InstanceCommand::Release { instance, forced } => release(state, *instance, *forced),
        InstanceCommand::Lose { instance } => lose(state, *instance),
    }
}

/// The release of a deploy that may get instances of this process.
fn target<'a>(
    state: &'a State,
    env: EnvId,
    process: &Name,
    deploy: DeployId,
) -> Result<(ReleaseId, &'a Arc<Release>), Rejection> {
    let environment = state.envs.get(&env).ok_or_else(|| missing(format!("environment {env}")))?;
    let serves = state.serving_meanwhile(env, process).is_some_and(|(serving, _)| serving == deploy);
    if state.placed_for(environment) != Some(deploy) && !serves {
        return Err(conflict(format!("deploy {deploy}"), "no longer the target", "get instances"));
    }
    let id = state.deploys.get(&deploy).ok_or_else(|| missing(format!("deploy {deploy}")))?.release;
    let release = state.releases.get(&id).ok_or_else(|| missing(format!("release {id}")))?;
    if release.manifest.processes.contains_key(process) {
        Ok((id, release))
    } else {
        Err(missing(format!("process {process}")))
    }
}

/// A replica with volumes to allocate on a node.
struct ReplicaRequest<'a> {
    env: EnvId,
    process: &'a Name,
    replica: u32,
    deploy: DeployId,
    node: NodeId,
}

/// Places one instance with its volumes.
fn allocate_replica(
    state: &State,
    request: ReplicaRequest<'_>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let ReplicaRequest { env, process, replica, deploy, node } = request;
    let (release, record) = target(state, env, process, deploy)?;
    let manifest = &record.manifest;

    let is_wanted = state.wanted(&state.envs[&env]).get(process).is_some_and(|wanted| replica < *wanted);
    if !is_wanted || manifest.volumes_of(process).next().is_none() {
        return Err(conflict(
            format!("replica {replica} of {process}"),
            "not wanted with volumes",
            "be placed",
        ));
    }

    let instance = InstanceId::from_parts(context.now, context.random_bits(0));
    let replica_slot = ReplicaSlot { env, manifest, process, replica };
    let mut events =
        volume_handover::allocate(state, replica_slot, Allocation { instance, deploy, node }, context)?;
    let process = process.clone();
    let address = state.nodes[&node].address_of(instance);
    events.push(Event::InstanceAllocated { instance, env, process, release, deploy, node, address });
    Ok(done(events, "placed"))
}

/// Places one instance. `memory_is_never_oversubscribed` is decided here, and in [`volume_handover::allocate`].
fn allocate(
    state: &State,
    env: EnvId,
    process: &Name,
    deploy: DeployId,
    node: NodeId,
    context: &Context,
) -> Result<Decision, Rejection> {
    let (release_id, release) = target(state, env, process, deploy)?;
    if release.manifest.volumes_of(process).next().is_some() {
        return Err(conflict(format!("process {process}"), "declared with volumes", "run without them"));
    }
    if let Some(blocker) = state.blocking_instance(env, release, process) {
        let is = format!("unique and instance {blocker} may still run");
        return Err(conflict(format!("process {process}"), is, "get another instance"));
    }
    let instance = InstanceId::from_parts(context.now, context.random_bits(0));
    let placement = Placement { instance, env, process, release: release_id, deploy, node };
    Ok(done(place(state, placement)?, "placed"))
}

/// A new instance of a process or a task, and its node.
pub(crate) struct Placement<'a> {
    pub(crate) instance: InstanceId,
    pub(crate) env: EnvId,
    pub(crate) process: &'a Name,
    pub(crate) release: ReleaseId,
    pub(crate) deploy: DeployId,
    pub(crate) node: NodeId,
}

/// Returns the events that place an instance on a node, or rejects a node that cannot take it.
pub(crate) fn place(state: &State, placement: Placement<'_>) -> Result<Vec<Event>, Rejection> {
    let Placement { instance, env, process, release, deploy, node: node_id } = placement;
    let record = state.releases.get(&release).ok_or_else(|| missing(format!("release {release}")))?;
    let manifest = &record.manifest;
    let workload = manifest.workload(process).ok_or_else(|| missing(format!("process {process}")))?;
    let node = state.nodes.get(&node_id).ok_or_else(|| missing(format!("node {node_id}")))?;

    let sharer = Sharer { env, manifest, name: process };
    let mut events = sharer.attach(state, instance, node_id)?;
    // So far there is one event for each shared volume that the instance attaches.
    let mounts_shared_volume = !events.is_empty();

    // Volumes can tie the instance to this node: a shared volume that it mounts, or the volumes of an environment that
    // sleeps when idle. The node is then accepted even if it is draining or lacks a required label.
    let is_usable_node = state.is_reachable(node_id) && !state.is_disabled(node_id);
    let has_env_volumes_here = is_usable_node && state.home(env, manifest) == Some(Home::Fixed(node_id));
    let must_run_here = mounts_shared_volume || has_env_volumes_here;
    if !must_run_here && !node.takes_instances() {
        return Err(conflict(format!("node {}", node.name), "not active", "take instances"));
    }
    if !must_run_here && !workload.placement.allows(&node.labels) {
        return Err(conflict(
            format!("node {}", node.name),
            "without a required label",
            "take this instance",
        ));
    }

    let cap = state.first_cap(instance, env, process, workload);
    let memory = with_overhead(cap, workload.microvm(state.required_microvm(env)));
    let is_run = state.runs.get(instance).is_some();
    let source =
        if is_run { MemorySource::of_run(manifest) } else { MemorySource::of_replica(manifest, process) };
    let cost = state.memory_cost(node_id, env, memory, source);
    if node.free() < cost {
        return Err(Rejection::NoMemory { node: node.name.to_string(), free: node.free(), wanted: cost });
    }

    let process = process.clone();
    let address = node.address_of(instance);
    events.push(Event::InstanceAllocated { instance, env, process, release, deploy, node: node_id, address });
    Ok(events)
}

fn find(state: &State, id: InstanceId) -> Result<&Arc<Instance>, Rejection> {
    state.instances.get(&id).ok_or_else(|| missing(format!("instance {id}")))
}

fn check_transition(
    id: InstanceId,
    instance: &Instance,
    to: InstanceState,
    cannot: &'static str,
) -> Result<(), Rejection> {
    if instance.may_go(to) {
        return Ok(());
    }
    let is = format!("{:?}", instance.state).to_lowercase();
    Err(conflict(format!("instance {id}"), is, cannot))
}

/// Rejects draining an instance if its process would be left with too few ready instances.
///
/// The planner has already checked this, but other instances may have failed since then.
fn check_not_needed(state: &State, id: InstanceId, instance: &Instance) -> Result<(), Rejection> {
    if instance.state != InstanceState::Ready || state.is_evicted(instance) {
        return Ok(());
    }
    let Some(env) = state.envs.get(&instance.env) else { return Ok(()) };
    if state.is_pinned(id, instance) {
        return Err(conflict(format!("instance {id}"), "needed: it has the volumes of its replica", "drain"));
    }

    // A replica with its own volumes may drain when it is scaled away. No other instance could serve its data anyway.
    let wanted_count = state.wanted(env).get(&instance.process).copied();
    if let Some(replica) = state.replica_of(id)
        && wanted_count.is_some_and(|count| replica >= count)
    {
        return Ok(());
    }

    // A unique instance, or one under the `recreate` strategy, has to stop before its replacement starts.
    let target = state.placed_for(env);
    let is_unique =
        state.is_unique(instance) || State::declares_unique(state.release_of(target), &instance.process);
    let stops_first = is_unique || state.strategy(env) == Strategy::Recreate;
    if stops_first {
        let is_being_replaced = target.is_none_or(|target| !is_kept_by_deploy(state, id, instance, target));
        if is_being_replaced {
            return Ok(());
        }
    }

    // A process that the target release no longer declares needs no instances.
    let wanted = wanted_count.unwrap_or(0) as usize;
    let left = count_other_ready_instances(state, id, instance);
    if left < wanted {
        let situation = format!("needed: {wanted} are desired and only {left} others are ready");
        return Err(conflict(format!("instance {id}"), situation, "drain"));
    }
    Ok(())
}

/// Whether a deploy has no reason to replace or move an instance.
fn is_kept_by_deploy(state: &State, id: InstanceId, instance: &Instance, target: DeployId) -> bool {
    state.is_as_of(instance, target)
        && takes_instances(state, instance.node)
        && !state.has_outdated_cap(instance)
        && !state.misplaced(instance.env).contains(&id)
}

/// How many other instances of its process are ready, on the route to an instance that has the fewest.
fn count_other_ready_instances(state: &State, id: InstanceId, instance: &Instance) -> usize {
    let mut ready_by_release = BTreeMap::<ReleaseId, usize>::new();
    for (other_id, other) in state.replicas_of(instance.env) {
        if other_id != id && other.process == instance.process && other.state == InstanceState::Ready {
            *ready_by_release.entry(other.release).or_default() += 1;
        }
    }

    let mut fewest = ready_by_release.values().sum();
    for route in routes_in_release(state, instance, instance.release) {
        let serving: usize = ready_by_release
            .iter()
            .filter(|(release, _)| routes_in_release(state, instance, **release).contains(&route))
            .map(|(_, count)| count)
            .sum();
        fewest = serving.min(fewest);
    }
    fewest
}

/// The routes that the process of an instance serves in a release.
fn routes_in_release(state: &State, instance: &Instance, release: ReleaseId) -> BTreeSet<RouteId> {
    match state.releases.get(&release) {
        Some(release) => served_routes(state, instance.env, release, &instance.process),
        None => BTreeSet::new(),
    }
}

fn takes_instances(state: &State, node: NodeId) -> bool {
    state.nodes.get(&node).is_some_and(|node| node.takes_instances())
}

/// No new connection is to reach it.
fn drain(state: &State, id: InstanceId) -> Result<Decision, Rejection> {
    let instance = find(state, id)?;
    if instance.state == InstanceState::Draining {
        return Ok(Decision::default());
    }
    check_transition(id, instance, InstanceState::Draining, "drain")?;
    check_not_needed(state, id, instance)?;
    Ok(done(vec![Event::InstanceDraining { instance: id }], "draining"))
}

/// Records that a draining instance may be stopped now.
fn release(state: &State, id: InstanceId, forced: bool) -> Result<Decision, Rejection> {
    let instance = find(state, id)?;
    if instance.released {
        return Ok(Decision::default());
    }
    check_transition(id, instance, InstanceState::Stopped, "be released before it drains")?;
    Ok(done(vec![Event::InstanceReleased { instance: id, forced }], "released"))
}

/// Records that the node of an instance was lost.
fn lose(state: &State, id: InstanceId) -> Result<Decision, Rejection> {
    let instance = find(state, id)?;
    if !instance.is_live() {
        return Ok(Decision::default());
    }
    if state.nodes.get(&instance.node).is_some_and(|node| node.health == NodeHealth::Reachable) {
        return Err(conflict(format!("instance {id}"), "on a node that has returned", "be given up"));
    }
    if state.is_pinned(id, instance) {
        return Err(conflict(format!("instance {id}"), "bound to its volumes", "be given up"));
    }
    Ok(done(vec![Event::InstanceLost { instance: id }], "lost with its node"))
}

/// Whether the log can take this report of the data that an instance has outside of volumes.
fn is_valid_data(state: &State, instance: &Instance, data: &[DataPath]) -> bool {
    state.supports(Feature::V1_2)
        && !instance.is_run
        && data.len() <= DATA_PATHS_MAX
        && data.iter().all(DataPath::is_valid_finding)
}

/// Applies what an agent reports. Reports about forgotten instances, instances of other nodes, and repeated
/// reports are ignored.
fn report(state: &State, node: NodeId, transitions: &[Transition]) -> Decision {
    let mut newest = BTreeMap::new();
    let mut events = Vec::new();
    for transition in transitions {
        let Some(instance) = state.instances.get(&transition.instance) else { continue };
        if instance.node != node {
            continue;
        }
        if matches!(transition.change, Change::Ended(_)) && !instance.is_run {
            continue;
        }
        if let Change::Wrote(data) = &transition.change
            && !is_valid_data(state, instance, data)
        {
            continue;
        }

        let last = newest.entry(transition.instance).or_insert(instance.report);
        if transition.sequence <= *last {
            continue;
        }
        *last = transition.sequence;
        events.push(Event::InstanceChanged {
            instance: transition.instance,
            report: transition.sequence,
            seen: transition.at,
            change: transition.change.clone(),
        });
    }
    done(events, "noted")
}
