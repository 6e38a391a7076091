//! Which host runs a build, and when a build has to make way.
//!
//! A build takes the memory that its host has left, so it can come to hold what others need. Invariant
//! `builds_block_no_deploy`: it is then stopped. A preview never stops the build of another kind of environment, and its
//! own build also makes way for their tasks.

use super::Observed;
use crate::{
    memory_caps::room::{is_run_short_with, is_short_with, lacks_instances},
    placement::{Ask, Fleet, Obstacle},
    runs::{Run, builds::sizes},
    state::State,
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, InstanceId, NodeId, Timestamp,
    build::{self, BuildLimits},
    manifest::Process,
};
use std::collections::BTreeMap;

/// What a user reads if no agent offers to build.
pub const NO_BUILDER: &str =
    "no host can build images; install the package holdfast-builder on one that has loop devices";

/// How long a deploy keeps later builds from the last memory of a host, so that its own instances are placed first.
const DEPLOY_HEAD_START: DurationMs = DurationMs::from_secs(20);
/// How long a new deploy waits before builds make way for it. The build of its own image ends within this time.
const DEPLOY_GRACE: DurationMs = DurationMs::from_secs(5);

/// Why a build has no host now.
pub(super) enum BuildWait {
    /// It starts when another build has ended.
    Turn,
    /// Waiting may not help.
    NoHost(String),
}

impl std::fmt::Display for BuildWait {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Turn => f.write_str("another build or a deploy has to end first"),
            Self::NoHost(why) => f.write_str(why),
        }
    }
}

/// A host that could start a build now.
struct BuildHost {
    node: NodeId,
    limits: BuildLimits,
    has_cache: bool,
}

/// Chooses the host for a pending build, and the limits that it gets there.
///
/// Hosts are ranked by how much memory they can give the build, and then by whether they have the environment's cache.
pub(super) fn choose_host(
    state: &State,
    observed: &Observed,
    fleet: &Fleet,
    now: Timestamp,
    (build, run): (InstanceId, &Run),
) -> Result<(NodeId, BuildLimits), BuildWait> {
    let env = run.of.env;
    let workload = state.workload_of(run).expect("a build has a workload");
    let memory = workload.host_memory(state.required_microvm(env));
    let ask = Ask { memory, ..Ask::new(state, env, &run.of.name, &workload, 1) };

    // The cache is on the node of the environment's last build.
    let earlier_builds = state.runs.of(env).filter(|(_, other)| other.of.build.is_some());
    let cache_node = earlier_builds.rev().find_map(|(_, other)| other.node);

    // A "lasting" build is one for an environment that is not a preview. The build of a preview leaves room for it.
    let must_yield = state.is_preview(env) && has_pending_lasting_build(state);
    let is_deploying = has_deploy_ahead(state, run, now);

    let mut candidates = Vec::new();
    let mut has_busy_host = false;
    let mut why = NO_BUILDER.to_owned();
    for node in observed.nodes.keys().copied() {
        let Some(limits) = observed.agent(node).and_then(|agent| agent.builds) else { continue };
        let Some(slot) = fleet.find(node).map(|index| &fleet.slots[index]) else {
            why = "the host that builds has only just joined, or is offline, drained or short of disk space"
                .to_owned();
            continue;
        };

        // If a deploy or another build holds memory for now, it is better to wait than to run with a lower limit.
        let has_other_builds = state.envs_building_on(node).next().is_some();
        let unreduced_bytes = limits.memory.bytes().max(memory.bytes());
        let is_crowded = (is_deploying || has_other_builds) && slot.free < unreduced_bytes;

        // A build that must yield starts only where a second build would fit beside it.
        let lacks_room_for_two = must_yield && slot.free < 2 * limits.memory.bytes();
        let is_busy = is_crowded || lacks_room_for_two || state.is_building_for(node, env);

        let sibling_instances = 0;
        let obstacle = slot.obstacle(&ask, sibling_instances);
        if let Some(Obstacle::Runtime(obstacle)) = obstacle {
            why = format!("the host that builds {obstacle}");
        } else if is_busy {
            has_busy_host = true;
        } else if obstacle.is_some() {
            why = format!(
                "no host has {} of memory left for a build; make room with: holdfast memory fit",
                build::MEMORY_MIN
            );
        } else if let Some(cap) = cap_that_spares_rivals(state, env, node, limits.memory) {
            let limits = BuildLimits { memory: cap, ..limits };
            candidates.push(BuildHost { node, limits, has_cache: cache_node == Some(node) });
        } else {
            // Even the smallest build would take memory that a deploy or a task needs.
            has_busy_host = true;
        }
    }

    let best_host = candidates.into_iter().max_by_key(|host| (host.limits.memory, host.has_cache, host.node));
    let Some(host) = best_host else {
        return Err(if has_busy_host { BuildWait::Turn } else { BuildWait::NoHost(why) });
    };

    // The apps of an org take turns, so a build may have to wait although a host is free.
    if next_in_line(state, run) != Some(build) {
        return Err(BuildWait::Turn);
    }
    Ok((host.node, host.limits))
}

/// Whether a deploy has a head start on a build. Later deploys have none, or a series of them would hold it up for
/// good.
fn has_deploy_ahead(state: &State, build: &Run, now: Timestamp) -> bool {
    for deploy in state.deploys.values() {
        let is_new = deploy.ended.is_none() && now.since(deploy.started) < DEPLOY_HEAD_START;
        if is_new && deploy.started <= build.created && !is_outranked(state, deploy.env, build.of.env) {
            return true;
        }
    }
    false
}

/// Whether an environment is a preview, and `other` is not.
fn is_outranked(state: &State, env: EnvId, other: EnvId) -> bool {
    state.is_preview(env) && !state.is_preview(other)
}

/// The pending build that the org of a run starts next. Its apps take turns. Previews have a line of their own.
fn next_in_line(state: &State, run: &Run) -> Option<InstanceId> {
    let mut last_turns = BTreeMap::new();
    let mut pending = Vec::new();
    for (env, record) in &state.envs {
        if state.org_of(*env) != state.org_of(run.of.env)
            || state.is_preview(*env) != state.is_preview(run.of.env)
        {
            continue;
        }
        for (id, build) in state.runs.of(*env).filter(|(_, run)| run.of.build.is_some()) {
            let last_turn = last_turns.entry(record.app).or_default();
            *last_turn = build.started.max(*last_turn);
            if build.is_pending() {
                pending.push((record.app, id));
            }
        }
    }

    let (_, next_build) = pending.into_iter().min_by_key(|(app, id)| (last_turns[app], *id))?;
    Some(next_build)
}

/// The pending builds of all environments that are no previews.
fn pending_lasting_builds(state: &State) -> impl Iterator<Item = (InstanceId, &Run)> {
    let lasting = state.envs.keys().filter(|env| !state.is_preview(**env));
    lasting.flat_map(|env| state.runs.of(*env)).filter(|(_, run)| run.of.build.is_some() && run.is_pending())
}

fn has_pending_lasting_build(state: &State) -> bool {
    pending_lasting_builds(state).next().is_some()
}

/// The environments that lack instances or have urgent runs, and that go before a build for `builder`.
fn rivals(state: &State, builder: EnvId) -> Vec<EnvId> {
    let mut rivals = Vec::new();
    for (id, env) in &state.envs {
        let rolling = env.rolling.and_then(|deploy| state.deploys.get(&deploy));
        // The build may be of the very change that lets its own environment start again.
        let needs_this_build = *id == builder && rolling.is_none();
        let awaits_secrets = rolling.is_some_and(|deploy| state.awaits_secrets(deploy));

        if is_outranked(state, *id, builder) || needs_this_build || awaits_secrets {
            continue;
        }
        if lacks_instances(state, *id) || !urgent_runs(state, *id, builder).is_empty() {
            rivals.push(*id);
        }
    }
    rivals
}

/// The pending runs of a rival that go before a build for `builder`. Only a preview makes way for all tasks, because a
/// frequent schedule could keep a long build from ever ending.
fn urgent_runs(state: &State, rival: EnvId, builder: EnvId) -> Vec<InstanceId> {
    let mut urgent = Vec::new();
    for (id, run) in state.runs.of(rival) {
        if !run.is_pending() || run.of.build.is_some() {
            continue;
        }
        if run.is_of_deploy()
            || (is_outranked(state, builder, rival) && state.blocking_run(id, run).is_none())
        {
            urgent.push(id);
        }
    }
    urgent
}

/// Whether a rival of a build for `builder` would lack room if a node had so much memory free.
fn would_lack_room(state: &State, rival: EnvId, builder: EnvId, node: NodeId, free: ByteSize) -> bool {
    let runs = urgent_runs(state, rival, builder);
    runs.iter().any(|run| is_run_short_with(state, *run, node, free))
        || is_short_with(state, rival, node, free)
}

/// The largest cap up to `wanted` with which a build for `env` leaves a node the memory that its rivals need. None if
/// even the least cap would hold one up.
fn cap_that_spares_rivals(state: &State, env: EnvId, node: NodeId, wanted: ByteSize) -> Option<ByteSize> {
    let free = state.nodes[&node].free();
    let mut rivals = rivals(state, env);
    rivals.retain(|rival| !would_lack_room(state, *rival, env, node, free));

    for cap in sizes(wanted.min(free)) {
        let taken = Process::new(cap).host_memory(state.required_microvm(env));
        let left = ByteSize::from_bytes(free.bytes().saturating_sub(taken.bytes()));
        if !rivals.iter().any(|rival| would_lack_room(state, *rival, env, node, left)) {
            return Some(cap);
        }
    }
    None
}

/// Returns the reason to stop a running build, if a deploy, a task or a more urgent build needs its memory.
pub(super) fn displacement(
    state: &State,
    observed: &Observed,
    fleet: &Fleet,
    now: Timestamp,
    id: InstanceId,
) -> Option<&'static str> {
    let build = state.instances.get(&id).filter(|instance| instance.is_live())?;
    let node = build.node;
    let free = state.nodes.get(&node)?.free();

    let mut build_bytes = 0;
    for (instance_id, instance) in state.instances_on(node) {
        if instance.holds_memory() && state.build(instance_id).is_some() {
            build_bytes += instance.memory.bytes();
        }
    }
    let free_without_builds = ByteSize::from_bytes(free.bytes() + build_bytes);

    // Rivals are the environments that compete with the build for memory. A deploy that has just begun stops no build.
    for rival in rivals(state, build.env) {
        let rolling = state.envs[&rival].rolling.and_then(|deploy| state.deploys.get(&deploy));
        if rolling.is_some_and(|deploy| now.since(deploy.started) < DEPLOY_GRACE) {
            continue;
        }

        // Stopping helps only if the rival lacks room now, and would have room without the node's builds.
        let lacks_room = would_lack_room(state, rival, build.env, node, free);
        if lacks_room && !would_lack_room(state, rival, build.env, node, free_without_builds) {
            let is_deploy = lacks_instances(state, rival);
            return Some(if is_deploy { "a deploy needed its memory" } else { "a task needed its memory" });
        }
    }

    // The build of a preview also makes way for a "lasting" build, whose environment is not a preview. That helps only
    // on a node that builds nothing but previews.
    let builds_only_previews = state.envs_building_on(node).all(|env| state.is_preview(env));
    if !builds_only_previews {
        return None;
    }

    let limits = observed.agent(node)?.builds?;
    let lacks_room_for_build = free < limits.memory;
    for (pending, run) in pending_lasting_builds(state) {
        let is_next = next_in_line(state, run) == Some(pending);
        if !is_next || !lacks_room_for_build {
            continue;
        }
        // Stop this build only if the pending one waits for a busy host. With `NoHost`, it keeps running.
        if let Err(BuildWait::Turn) = choose_host(state, observed, fleet, now, (pending, run)) {
            return Some("the build of an environment that is no preview needed its memory");
        }
    }
    None
}
