//! The check that every new instance passes, whichever command creates it.
//!
//! A replica that its environment has declared is always admitted: the declaration has counted against the quotas since
//! it was accepted. So a rolling deploy, a restart and a move work at a quota, and above one that was lowered later.
//! The same holds for the tasks of a deploy.
//!
//! Every other instance must fit at the moment when it is created. Those are the other runs, whose release and whose
//! quota may both have changed while they waited, and replicas that were planned before their process was scaled down.

use super::{QuotaRefusal, holder_text, usage};
use crate::{
    decide::{Context, applied},
    event::Event,
    state::{Instance, State},
};
use holdfast_types::{DeployId, EnvId, InstanceId, Name, quota::Resource};

/// Each declared replica may have a replacement beside it.
const INSTANCES_PER_REPLICA: usize = 2;

/// Rejects events that create an instance for which the quotas of its app or its org have no room.
pub(crate) fn admit(before: &State, events: &[Event], context: &Context) -> Result<(), QuotaRefusal> {
    if before.quotas.is_empty() {
        return Ok(());
    }
    for event in events {
        let Event::InstanceAllocated { instance, env, process, deploy, .. } = event else { continue };
        let has_counted = match before.runs.get(*instance) {
            Some(run) => run.is_of_deploy(),
            None => is_declared(before, *env, process, *deploy),
        };
        if !has_counted {
            check_room(&applied(before, events, context), *instance)?;
        }
    }
    Ok(())
}

/// Whether the declaration of an environment covers one more replica of a process for a deploy.
fn is_declared(state: &State, env: EnvId, process: &Name, deploy: DeployId) -> bool {
    let demands = state.demands(env);
    let declared = demands.iter().filter_map(|demand| demand.counts.get(process)).max().copied().unwrap_or(0);
    // Instances on a node that is lost or being drained are about to be replaced.
    let staying = state.replicas_of(env).filter(|(_, instance)| {
        instance.process == *process
            && instance.deploy == deploy
            && instance.is_live()
            && state.is_reachable(instance.node)
            && state.nodes.get(&instance.node).is_some_and(|node| node.takes_instances())
    });
    staying.count() < declared as usize * INSTANCES_PER_REPLICA
}

/// Rejects a new instance if it exceeds a quota of its app or org. `after` is the state that includes the instance.
fn check_room(after: &State, id: InstanceId) -> Result<(), QuotaRefusal> {
    let Some(instance) = after.instances.get(&id) else { return Ok(()) };
    let Some(owner) = after.envs.get(&instance.env).and_then(|env| after.apps.get(&env.app)) else {
        return Ok(());
    };

    // Check the app's limits first, and then the org's, for which `app` is `None`.
    for app in [Some(&owner.name), None] {
        for (resource, limit) in after.limits(owner.org, app) {
            let holder = holder_text(after, owner.org, app);

            // Memory and instance limits apply to the total. Other limits are ceilings for a single instance.
            let is_summed = matches!(resource, Resource::Memory | Resource::Instances);
            if !is_summed {
                if let Some(declared) = concurrent_run_above_ceiling(after, id, instance, resource, limit) {
                    let process = instance.process.clone();
                    return Err(QuotaRefusal::Ceiling { holder, resource, limit, process, declared });
                }
                continue;
            }

            let cost = usage::cost_of(resource, instance.memory);
            let total = usage::total(after, owner.org, app, resource).counted;
            // `total` comes from the manifests and the open runs, but leaves out builds. So it already includes this
            // instance if that is a run other than a build. Otherwise `cost` is added.
            let is_in_total = instance.is_run && after.build(id).is_none();
            let needed = if is_in_total { total } else { total.saturating_add(cost) };
            if needed > limit {
                let used = needed.saturating_sub(cost);
                return Err(QuotaRefusal::Exceeded { holder, resource, limit, used, needed });
            }

            // Previews together may use only a share of the limit.
            if after.is_preview(instance.env) {
                let (needed, share) = usage::preview_usage_and_share(after, owner.org, app, resource, limit);
                if needed > share {
                    return Err(QuotaRefusal::Previews { holder, resource, share, needed });
                }
            }
        }
    }
    Ok(())
}

/// What a run declares, if that is above a ceiling and another run of its task is under way. A task that was deployed
/// before its ceiling was lowered keeps one run at a time.
fn concurrent_run_above_ceiling(
    state: &State,
    id: InstanceId,
    instance: &Instance,
    resource: Resource,
    limit: u64,
) -> Option<u64> {
    let workload = state.workload_of(state.runs.get(id)?)?;
    let declared = match resource {
        Resource::Cpu => u64::from(workload.cpu.get()),
        Resource::PidsLimit => u64::from(workload.pids_limit),
        _ => return None,
    };
    let has_other = state.instances_of(instance.env).any(|(other_id, other)| {
        other_id != id && other.is_run && other.is_live() && other.process == instance.process
    });
    (declared > limit && has_other).then_some(declared)
}
