//! Which host runs a build.

use super::Observed;
use crate::{
    placement::{Ask, Fleet, Obstacle},
    runs::Run,
    state::State,
};
use holdfast_types::{
    DurationMs, InstanceId, NodeId, Timestamp,
    build::{self, BuildLimits},
};
use std::collections::BTreeMap;

/// What a user reads if no agent offers to build.
pub const NO_BUILDER: &str =
    "no host can build images; install the package holdfast-builder on one that has loop devices";

/// How long a new deploy keeps builds from the last memory of a host, so that its own instances are placed first.
const DEPLOY_HEAD_START: DurationMs = DurationMs::from_secs(20);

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

/// The host with the most memory for a pending build and, of equal ones, the host that has the environment's cache.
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
    let cached = state.runs.of(env).rev().find_map(|(_, it)| it.of.build.and(it.node));
    let is_build = |id: InstanceId| state.build(id).is_some();
    let is_deploying =
        state.deploys.values().any(|it| it.ended.is_none() && now.since(it.started) < DEPLOY_HEAD_START);
    let mut candidates = Vec::new();
    let mut has_turn = false;
    let mut why = NO_BUILDER.to_owned();
    for id in observed.nodes.keys().copied() {
        let Some(limits) = observed.agent(id).and_then(|agent| agent.builds) else { continue };
        let Some(slot) = fleet.find(id).map(|index| &fleet.slots[index]) else {
            why = "the host that builds has only just joined, or is offline, drained or short of disk space"
                .to_owned();
            continue;
        };
        let others = state.instances_on(id).filter(|(id, it)| it.holds_memory() && is_build(*id));
        // A build would rather wait for the memory of another build than fail for lack of it.
        let is_crowded =
            (is_deploying || others.count() > 0) && slot.free < limits.memory.bytes().max(memory.bytes());
        match slot.obstacle(&ask, 0) {
            Some(Obstacle::Runtime(obstacle)) => why = format!("the host that builds {obstacle}"),
            _ if is_crowded || state.is_building_for(id, env) => has_turn = true,
            Some(_) => {
                why = format!(
                    "no host has {} of memory left for a build; make room with: holdfast memory fit",
                    build::MEMORY_MIN
                );
            }
            None => candidates.push((slot.free.min(limits.memory.bytes()), cached == Some(id), id, limits)),
        }
    }
    match candidates.into_iter().max_by_key(|(memory, has_cache, id, _)| (*memory, *has_cache, *id)) {
        Some(_) if next_in_line(state, run) != Some(build) => Err(BuildWait::Turn),
        Some((_, _, id, limits)) => Ok((id, limits)),
        None if has_turn => Err(BuildWait::Turn),
        None => Err(BuildWait::NoHost(why)),
    }
}

/// The pending build that the org of a run starts next. Its apps take turns, and within an app previews come last.
fn next_in_line(state: &State, run: &Run) -> Option<InstanceId> {
    let mut last_turns = BTreeMap::new();
    let mut pending = Vec::new();
    for (env, record) in state.envs.iter().filter(|(env, _)| state.org_of(**env) == state.org_of(run.of.env))
    {
        for (id, build) in state.runs.of(*env).filter(|(_, it)| it.of.build.is_some()) {
            let last = last_turns.entry(record.app).or_default();
            *last = build.started.max(*last);
            pending.extend(build.is_pending().then(|| (record.app, state.is_preview(*env), id)));
        }
    }
    pending
        .into_iter()
        .map(|(app, is_preview, id)| (last_turns[&app], is_preview, id))
        .min()
        .map(|(.., id)| id)
}
