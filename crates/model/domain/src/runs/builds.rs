//! Builds: runs that make images for an environment (docs/internals/builds.md).
//!
//! A build has no release. Its instance takes memory and an address on a node, but [`State::instances_of`] does not list
//! it, so no rule of the environment's network, routes or sleep applies to it.

use super::{Cause, NewRun, Run, RunEvent};
use crate::{
    decide::{Context, Decision, Rejection, at_most, check_quotas, conflict, done, missing},
    environments::resolve_target,
    event::{Actor, Event},
    feature_gates::Feature,
    quotas::shares::Tenant,
    state::State,
};
use holdfast_types::{
    ByteSize, DeployId, DurationMs, EnvId, InstanceId, MilliCpu, NodeId, OrgId, ReleaseId,
    build::{self, BuildLimits},
    git::VALUES_OF_PREVIEWS,
    manifest::{EnvLabel, Process, Task},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// The builds of one environment that wait or run at once.
const OPEN_BUILDS_MAX: usize = 8;
/// How long a build may wait for its turn.
const START_WITHIN: DurationMs = DurationMs::from_secs(2 * 3600);
/// Stands for the release and the deploy that a build does not have.
const NO_ID: u128 = 0;

/// What makes a run a build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The user or token with whose rights its images are pushed.
    pub by: Actor,
    /// The connected environment and the number of the push that it builds. None if that user sends the files.
    pub push: Option<(EnvId, u64)>,
    /// The memory cap. It is the least possible one until the build is placed.
    pub memory: ByteSize,
}

impl Build {
    /// What a manifest would declare for it.
    pub(crate) fn workload(&self) -> Process {
        Process {
            command: build::COMMAND.map(String::from).into(),
            cpu: MilliCpu::new(1),
            init: true,
            stop_grace: DurationMs::from_secs(1),
            open_files: Some(65_536),
            tmpfs: [(build::MEMORY_DIR.to_owned(), ByteSize::from_mib(64))].into(),
            ..Process::new(self.memory)
        }
    }
}

impl State {
    /// The build with this id, if that run is one.
    pub fn build(&self, id: InstanceId) -> Option<&Build> {
        self.runs.get(id)?.of.build.as_ref()
    }

    /// The id under which a host isolates a build, and keeps its cache. Its steps and its secrets can leave anything there, so
    /// builds share a cache only if the same credential has started them, and the same other people have set their values.
    pub fn sandbox_of(&self, run: &Run) -> EnvId {
        let build = match run.of.build {
            Some(build) if self.supports(Feature::V1_1) => build,
            _ => return build::sandbox_of(run.of.env, 0),
        };

        let others = run.value_authors.iter().filter(|author| **author != build.by);
        let authors: BTreeSet<Actor> = others.map(|author| self.holder_of(*author)).collect();
        let key = postcard::to_vec(&(build.by, authors)).expect("actors are plain data");
        let hash = Sha256::digest(key);
        build::sandbox_of(run.of.env, u128::from_be_bytes(hash[..16].try_into().expect("it has 32 bytes")))
    }

    /// The authors of the values that a build gets if it starts now. That of a pull request first copies values to its preview.
    pub(super) fn authors_for_build(&self, id: InstanceId) -> BTreeSet<Actor> {
        let Some(run) = self.runs.get(id) else { return BTreeSet::new() };
        let mut authors = self.value_authors(run.of.env);

        let push = run.of.build.and_then(|build| build.push);
        let pull = push.and_then(|(env, number)| self.git.get(&env)?.pushes.get(&number)?.pull);
        if pull.is_some_and(|pull| !pull.is_fork)
            && let Some(source) = self.source_of_preview_values(run.of.env)
        {
            authors.extend(self.value_authors(source));
        }
        authors
    }

    /// The environment whose values the previews of pull requests get. One that merely has its name keeps its secrets.
    pub fn source_of_preview_values(&self, preview: EnvId) -> Option<EnvId> {
        let name = VALUES_OF_PREVIEWS.parse().expect("it is a valid name");
        let source = *self.env_names.get(&(self.envs.get(&preview)?.app, name))?;
        let only_has_values = !self.is_preview(source) && self.envs.get(&source)?.releases.is_empty();
        only_has_values.then_some(source)
    }

    /// The environments of the builds that hold memory on a node.
    pub(crate) fn envs_building_on(&self, node: NodeId) -> impl Iterator<Item = EnvId> {
        let builds = self
            .instances_on(node)
            .filter(|(id, instance)| instance.holds_memory() && self.build(*id).is_some());
        builds.map(|(_, instance)| instance.env)
    }

    /// Whether a node has a build that one for `env` has to wait for. On each node an org builds one image for previews at a
    /// time, and one for its other environments.
    pub(crate) fn is_building_for(&self, node: NodeId, env: EnvId) -> bool {
        self.envs_building_on(node).any(|other| {
            self.org_of(other) == self.org_of(env) && self.is_preview(other) == self.is_preview(env)
        })
    }
}

/// Creates a build, and its app and environment if they are new.
pub(super) fn start(
    state: &State,
    org: OrgId,
    label: &EnvLabel,
    push: Option<(EnvId, u64)>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let new_env = EnvId::from_parts(context.now, context.random_bits(1));
    let mut target = resolve_target(state, org, (&label.app, &label.env), new_env, context)?;
    Tenant { org, app: target.app, env: target.env }.check_environments(state, &target.events)?;

    let open = state.runs.of(target.env).filter(|(_, run)| run.of.build.is_some() && run.end.is_none());
    at_most("builds of one environment at a time", open.count() + 1, OPEN_BUILDS_MAX)?;

    let new = NewRun {
        env: target.env,
        name: build::RUN_NAME.parse().expect("it is a valid name"),
        release: ReleaseId::from_u128(NO_ID),
        cause: Cause::Request,
        attempt: 1,
        command: Vec::new(),
        skips_entrypoint: false,
        attached: None,
        volumes: None,
        timeout: Task::TIMEOUT,
        start_within: START_WITHIN,
        build: Some(Build { by: context.actor, push, memory: build::MEMORY_MIN }),
    };
    let run = InstanceId::from_parts(context.now, context.random_bits(2));
    target.events.push(Event::Run(RunEvent::Created { run, new }));
    Ok(done(target.events, format!("started a build for {label}")).with_env(target.app, target.env))
}

/// Places a build on a node, with as much memory as the node and the quotas allow, up to `limits.memory`.
pub(super) fn place(
    state: &State,
    (id, run): (InstanceId, &Run),
    node_id: NodeId,
    limits: BuildLimits,
    context: &Context,
) -> Result<Vec<Event>, Rejection> {
    let env = run.env();
    let node = state.nodes.get(&node_id).ok_or_else(|| missing(format!("node {node_id}")))?;
    if !run.is_pending() || !node.takes_instances() || state.is_building_for(node_id, env) {
        return Err(conflict(format!("build {id}"), "not due on this node", "be placed"));
    }

    let NewRun { name, release, .. } = &run.of;
    let allocated = Event::InstanceAllocated {
        instance: id,
        env,
        process: name.clone(),
        release: *release,
        // A build belongs to no deploy.
        deploy: DeployId::from_u128(NO_ID),
        node: node_id,
        address: node.address_of(id),
    };

    // Try decreasing memory sizes until one fits both the node and the quotas.
    let mut quota_refusal = None;
    let largest_cap = limits.memory.min(node.free());
    for memory in sizes(largest_cap) {
        let with_overhead = Process::new(memory).host_memory(state.required_microvm(env));
        if with_overhead > node.free() {
            continue;
        }

        let limited = RunEvent::Limited { run: id, limits: BuildLimits { memory, ..limits } };
        let events = vec![Event::Run(limited), allocated.clone()];
        match check_quotas(state, &events, context) {
            Ok(()) => return Ok(events),
            Err(refusal) => quota_refusal = Some(refusal),
        }
    }

    // No size worked. If a quota was the reason, cancel the build so that the user sees why.
    match quota_refusal {
        Some(refusal) => Ok(vec![super::withdrawn(id, &refusal.to_string())]),
        None => Err(Rejection::NoMemory {
            node: node.name.to_string(),
            free: node.free(),
            wanted: build::MEMORY_MIN,
        }),
    }
}

/// Memory caps from `largest` down to the least, each about an eighth below the one before.
pub(crate) fn sizes(largest: ByteSize) -> impl Iterator<Item = ByteSize> {
    let mebibytes = std::iter::successors(Some(largest.bytes() >> 20), |size| Some(size * 7 / 8 / 32 * 32));
    mebibytes.map(ByteSize::from_mib).take_while(|size| *size > build::MEMORY_MIN).chain([build::MEMORY_MIN])
}
