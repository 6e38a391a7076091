//! What orgs and apps use of memory, volume space and instances.

use crate::{
    placement::spare_host::Demand,
    state::{Environment, State},
};
use holdfast_types::{
    ByteSize, EnvId, Name, OrgId,
    quota::{Amounts, Resource},
    volume::DesiredVolume,
};
use std::collections::{BTreeMap, BTreeSet};

/// The use of one resource.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    /// What users have asked for. A command that does not raise it asks for nothing new.
    pub(super) declared: u64,
    /// What counts against a quota: that, or more with what failed deploys, restores and earlier caps have left.
    pub(super) counted: u64,
    /// What instances hold now, also those that are stopping.
    pub(super) held: u64,
}

/// What counts against quotas: of the org under `None`, and of each of its apps by name.
pub fn usage(state: &State, org: OrgId) -> BTreeMap<Option<Name>, Amounts> {
    let mut all = BTreeMap::<Option<Name>, Amounts>::new();
    for (app, id, env) in envs_of(state, org) {
        for resource in Resource::SUMMED {
            let counted = of_env(state, id, env, resource).counted;
            for holder in [None, Some(app.clone())] {
                let used = all.entry(holder).or_default().entry(resource).or_default();
                *used = counted.saturating_add(*used);
            }
        }
    }
    all
}

/// The use of an org, or of one of its apps.
pub(super) fn total(state: &State, org: OrgId, app: Option<&Name>, resource: Resource) -> Usage {
    let mut total = Usage::default();
    for (_, id, env) in envs_of(state, org).filter(|(name, ..)| app.is_none_or(|app| app == *name)) {
        let usage = of_env(state, id, env, resource);
        total.declared = total.declared.saturating_add(usage.declared);
        total.counted = total.counted.saturating_add(usage.counted);
        total.held = total.held.saturating_add(usage.held);
    }
    total
}

/// The part of that total which previews use, and the part of `limit` that they may use: half of what the other
/// environments leave.
pub(super) fn preview_usage_and_share(
    state: &State,
    org: OrgId,
    app: Option<&Name>,
    resource: Resource,
    limit: u64,
) -> (u64, u64) {
    let own = envs_of(state, org)
        .filter(|(name, id, _)| state.is_preview(*id) && app.is_none_or(|app| app == *name));
    let used = own.map(|(_, id, env)| of_env(state, id, env, resource).counted).fold(0, u64::saturating_add);
    let of_others = total(state, org, app, resource).counted.saturating_sub(used);
    (used, limit.saturating_sub(of_others) / 2)
}

/// What one instance with this much memory takes of the quota for memory, or of that for instances.
pub(super) fn cost_of(resource: Resource, memory: ByteSize) -> u64 {
    if resource == Resource::Memory { memory.bytes() } else { 1 }
}

/// The environments of an org with the names of their apps, also deleted ones whose instances still stop.
fn envs_of(state: &State, org: OrgId) -> impl Iterator<Item = (&Name, EnvId, &Environment)> {
    state.envs.iter().filter_map(move |(id, env)| {
        let app = state.apps.get(&env.app).filter(|app| app.org == org)?;
        Some((&app.name, *id, &**env))
    })
}

/// Computes one environment's usage of a resource, for checks against quotas.
fn of_env(state: &State, id: EnvId, env: &Environment, resource: Resource) -> Usage {
    if resource == Resource::VolumeSpace {
        return volume_space(state, id);
    }

    let mut left_by_failures = 0;
    let mut held = 0;
    let mut above_new_caps = 0;
    for (instance_id, instance) in state.instances_of(id) {
        // Skip instances that have stopped, are on an unreachable node, or are still waiting for their volumes.
        let is_waiting = state.predecessors.contains_key(&instance_id);
        if !instance.holds_memory() || !state.is_reachable(instance.node) || is_waiting {
            continue;
        }

        let cost = cost_of(resource, instance.memory);
        held += cost;
        // After its cap was lowered, an instance keeps the extra memory until its host has applied the new cap.
        above_new_caps += cost.saturating_sub(cost_of(resource, state.settled_memory(instance)));

        // A failed deploy can leave instances of both the old and the new release running.
        let is_live_replica = instance.is_live() && !instance.is_run;
        let is_of_earlier_deploy = env.is_unsettled() && Some(instance.deploy) != env.rolling;
        if is_live_replica && is_of_earlier_deploy {
            left_by_failures += cost;
        }
    }

    // During a deploy only the larger of the two releases counts, because only one of them will stay.
    let replicas =
        state.demands(id).iter().map(|demand| demand_cost(state, id, demand, resource)).max().unwrap_or(0);
    let runs = run_costs(state, id, resource);
    let largest_task = largest_deploy_task(state, id, env).map_or(0, |memory| cost_of(resource, memory));

    // A deploy's tasks, such as migrations, use the headroom that is reserved for rolling out its replicas. So take
    // the maximum instead of the sum.
    let declared = replicas.max(runs.of_deploys).max(largest_task);

    // Add the memory that hosts have not given back yet. Count at least what failed deploys have left running.
    let not_given_back = above_new_caps + above_declared_standbys(state, id, resource);
    let counted = (declared + not_given_back).max(left_by_failures);
    Usage { declared: declared + runs.others, counted: counted + runs.others, held }
}

/// What the standbys of an environment hold beyond the memory that their databases declare.
///
/// A standby gets a smaller cap, or is removed, only after the deploy, and not at all while its primary is unwell.
fn above_declared_standbys(state: &State, env: EnvId, resource: Resource) -> u64 {
    let mut above = 0;
    for (_, volume) in state.volumes.of_env(env).filter(|(_, volume)| volume.is_standby()) {
        let mut declared = 0;
        for demand in state.demands(env) {
            let has_standby = state.declared_standby(env, demand.manifest, &volume.name).is_some();
            if has_standby && let Some(process) = demand.manifest.processes.get(&volume.name) {
                declared = declared.max(cost_of(resource, state.replica_memory(env, &volume.name, process)));
            }
        }

        for instance in volume.instances.iter().filter_map(|id| state.instances.get(id)) {
            if instance.is_live() {
                above += cost_of(resource, state.settled_memory(instance)).saturating_sub(declared);
            }
        }
    }
    above
}

/// What all replicas of a demand take of a quota.
fn demand_cost(state: &State, env: EnvId, demand: &Demand<'_>, resource: Resource) -> u64 {
    let mut cost = 0;
    for (name, count) in &demand.counts {
        let memory = state.replica_memory(env, name, &demand.manifest.processes[name]);
        let has_standby = *count > 0 && state.declared_standby(env, demand.manifest, name).is_some();
        cost += cost_of(resource, memory) * (u64::from(*count) + u64::from(has_standby));
    }
    cost
}

/// What the runs of an environment take of a quota.
#[derive(Default)]
struct RunCosts {
    of_deploys: u64,
    others: u64,
}

/// Sums up how much of a resource the one-off runs of an environment use.
fn run_costs(state: &State, env: EnvId, resource: Resource) -> RunCosts {
    let required = state.required_microvm(env);

    let mut costs = RunCosts::default();
    for (id, run) in state.runs.of(env) {
        // Skip builds. A build takes all remaining quota, so counting it would block every deploy while it runs.
        if run.is_build() {
            continue;
        }

        // Skip finished runs. A run that was given up because its host was offline counts again if the host returns.
        let is_running = state
            .instances
            .get(&id)
            .is_some_and(|instance| instance.is_live() && state.is_reachable(instance.node));
        if run.end.is_some() && !is_running {
            continue;
        }
        let Some(workload) = state.workload_of(run) else { continue };

        let cost = cost_of(resource, workload.host_memory(required));
        if run.is_of_deploy() {
            costs.of_deploys += cost;
        } else {
            costs.others += cost;
        }
    }
    costs
}

/// The memory of the largest task that the deploy under way still waits for. It counts from the start of the deploy, so
/// that the plan is refused if the task does not fit, and nothing else can take its room later.
fn largest_deploy_task(state: &State, id: EnvId, env: &Environment) -> Option<ByteSize> {
    let release = state.deploys.get(&env.rolling?)?.release;
    let manifest = &state.releases.get(&release)?.manifest;
    let required = state.required_microvm(id);
    let tasks = state.unmigrated(id, release, manifest).into_iter();
    tasks.filter_map(|name| Some(manifest.workload(name)?.host_memory(required))).max()
}

/// Computes the disk space that the volumes of an environment count against its quota.
///
/// A volume counts from the moment a deploy declares it. Each snapshot taken by a user counts with the full size of its
/// volume, because it can grow that large.
fn volume_space(state: &State, env: EnvId) -> Usage {
    // Collect the sizes that the manifests declare, by volume name and replica.
    let mut planned = BTreeMap::<(&Name, u32), u64>::new();
    let mut with_standby = BTreeSet::new();
    for (release, Demand { manifest, counts }) in state.demands_by_release(env) {
        for volume in &manifest.volumes {
            if state.declared_standby(env, manifest, &volume.name).is_some() {
                with_standby.insert(release.volume_names.current_name(&volume.name));
            }
            for replica in 0..volume.count(&counts) {
                // A volume may have been renamed since this release declared it.
                let name = release.volume_names.current_name(&volume.name);
                let size = planned.entry((name, replica)).or_default();
                *size = volume.size.bytes().max(*size);
            }
        }
    }

    // Collect the sizes of existing volumes. A volume has several copies while it is being restored.
    let mut copies = BTreeMap::<(&Name, u32), Vec<u64>>::new();
    let mut snapshot_bytes = 0;
    for (_, volume) in state.volumes.of_env(env) {
        if volume.desired == DesiredVolume::Deleted {
            continue;
        }
        if volume.is_standby() {
            with_standby.insert(&volume.name);
            continue;
        }
        if state.is_passing_copy(volume) {
            // Otherwise a promotion or a move would make room for as many snapshots again.
            let size = volume.size.bytes();
            let bytes = if volume.is_former_primary() {
                volume.snapshot_space(size)
            } else {
                size.saturating_mul(state.lasting_snapshots(volume) as u64)
            };
            snapshot_bytes = bytes.saturating_add(snapshot_bytes);
            continue;
        }

        // Use the planned size if it is larger, because a deploy may be about to grow the volume.
        let key = (&volume.name, volume.replica);
        let mut size = volume.size.bytes();
        if volume.is_current() {
            let planned_size = planned.remove(&key).unwrap_or(0);
            size = size.max(planned_size);
        }
        copies.entry(key).or_default().push(size);
        snapshot_bytes = volume.snapshot_space(size).saturating_add(snapshot_bytes);
    }

    // The loop has removed the existing volumes from `planned`. Add the rest, which are declared but do not exist yet.
    for (key, size) in planned {
        copies.entry(key).or_default().push(size);
    }
    let mut counted = copies.values().flatten().copied().fold(snapshot_bytes, u64::saturating_add);

    // A standby is as large as its primary, and counts from the moment a deploy declares it until it is deleted.
    for name in with_standby {
        let size = copies.get(&(name, 0)).and_then(|sizes| sizes.iter().max());
        counted = counted.saturating_add(size.copied().unwrap_or(0));
    }

    // Leave one extra copy of each volume out of `declared`, so that a restore works even at the quota.
    let extra_copies: u64 =
        copies.values().filter(|sizes| sizes.len() > 1).filter_map(|sizes| sizes.iter().min()).sum();
    Usage { declared: counted.saturating_sub(extra_copies), counted, held: 0 }
}
