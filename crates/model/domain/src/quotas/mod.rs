//! Quotas and ceilings of orgs and apps, and shares of what the cluster has only so many of.
//!
//! Quotas are checked twice, both times on the events of a command, so that no command can miss them. `check` refuses a
//! command that declares too much, while its user waits for the answer. `admit` sees every instance that is created,
//! whatever has caused it. Runs of tasks count while they wait and while they last, and the tasks of a deploy from its
//! start.

mod admission;
pub(crate) mod shares;
mod usage;

pub(crate) use admission::admit;
pub use usage::usage;

use crate::{
    decide::{Context, Decision, Rejection, applied, done},
    event::{Actor, Event},
    placement::spare_host::Demand,
    state::State,
};
use holdfast_types::{
    ByteSize, EnvId, MilliCpu, Name, OrgId, limits,
    manifest::{Manifest, Process},
    memory_caps::CapState,
    quota::{Amounts, Resource},
};
use std::collections::BTreeMap;

/// No deploy starts while instances hold more than this many times a quota. Twice is one whole deploy whose old
/// instances still stop.
const HELD_FACTOR: u64 = 2;

/// Changes the limits of an org, or of one of its apps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaCommand {
    pub org: OrgId,
    /// The app; none for the org itself.
    pub app: Option<Name>,
    /// The new limits; `None` removes one. The others stay.
    pub limits: BTreeMap<Resource, Option<u64>>,
}

/// The command that raises a limit of `holder`, which is `org NAME` or `app NAME`.
fn raise_command(holder: &str, resource: Resource) -> String {
    let command = match resource {
        Resource::Memory => "holdfast quotas set --memory SIZE",
        Resource::VolumeSpace => "holdfast quotas set --volume-space SIZE",
        Resource::ImageSpace => "holdfast quotas set --image-space SIZE",
        Resource::Instances => "holdfast quotas set --instances N",
        Resource::Cpu => "holdfast quotas set --cpu CORES",
        Resource::PidsLimit => "holdfast quotas set --pids-limit N",
    };
    format!("{command} --{holder}")
}

/// The rule that forbids a command. `holder` is `org NAME` or `app NAME`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuotaRefusal {
    #[error(
        "{holder} has a quota of {} for {resource}, uses {}, and would use {}; ask for less, free some, or have an operator raise it with {}",
        resource.text(*limit),
        resource.text(*used),
        resource.text(*needed),
        raise_command(holder, *resource)
    )]
    Exceeded { holder: String, resource: Resource, limit: u64, used: u64, needed: u64 },
    #[error(
        "{holder} has a quota of {} for {resource}, and holds {} with the instances of earlier deploys; wait until those have stopped, or scale down",
        resource.text(*limit),
        resource.text(*held)
    )]
    StillHeld { holder: String, resource: Resource, limit: u64, held: u64 },
    #[error(
        "previews may use half of the {resource} that other environments leave of the quota of {holder}: that is {}, and they would use {}; ask for less, or delete a preview",
        resource.text(*share),
        resource.text(*needed)
    )]
    Previews { holder: String, resource: Resource, share: u64, needed: u64 },
    #[error(
        "processes.{process}.{resource} is {}, and {holder} has a ceiling of {}; lower it, or have an operator raise the ceiling with {}",
        resource.text(*declared),
        resource.text(*limit),
        raise_command(holder, *resource)
    )]
    Ceiling { holder: String, resource: Resource, limit: u64, process: Name, declared: u64 },
    #[error(
        "too many {pool}: {holder} has {held} of {size}, and a part is kept for others; ask for fewer, or remove some"
    )]
    Share { pool: &'static str, holder: &'static str, held: u64, size: u64 },
    #[error("only an operator of {of} changes these limits")]
    NotOperator { of: &'static str },
}

impl QuotaRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Exceeded { .. } | Self::StillHeld { .. } | Self::Previews { .. } | Self::Ceiling { .. } => {
                "quota_exceeded"
            }
            Self::Share { .. } => "too_many",
            Self::NotOperator { .. } => "forbidden",
        }
    }
}

/// Changes the quotas of an org or an app. A limit below the current usage is accepted, and stops no instances.
pub(crate) fn decide(
    state: &State,
    command: &QuotaCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let org = command.org;
    let app = command.app.as_ref();
    let actor = context.actor;
    state.check_org_exists(org)?;

    // Limits are set from one level above: those of an app by its org, and those of an org by the cluster.
    let (is_operator, scope) = match app {
        Some(_) => (state.operates_org(actor, org), "the whole org"),
        None => (state.operates_cluster(actor), "the cluster"),
    };
    if !is_operator && actor != Actor::System {
        return Err(QuotaRefusal::NotOperator { of: scope }.into());
    }

    // Limits can be set for an app that does not exist yet. Mention that in the summary, in case the name is a typo.
    let mut holder = holder_text(state, org, app);
    if app.is_some_and(|app| !state.app_names.contains_key(&(org, app.clone()))) {
        holder.push_str(", which does not exist yet");
    }

    let old = state.limits(org, app);
    let mut new = old.clone();
    for (resource, limit) in &command.limits {
        match limit {
            Some(limit) => new.insert(*resource, *limit),
            None => new.remove(resource),
        };
    }
    if new.get(&Resource::PidsLimit).is_some_and(|limit| *limit < u64::from(limits::INSTANCE_PIDS_MIN)) {
        let why = "is below the least that a manifest may declare";
        return Err(Rejection::Invalid { what: "the ceiling for pids_limit".to_owned(), why });
    }

    if new == old {
        return Ok(done(Vec::new(), format!("{holder} already has these limits")));
    }
    let event = Event::QuotaSet { org, app: app.cloned(), limits: new };
    Ok(done(vec![event], format!("changed the limits of {holder}")))
}

/// Rejects `events` if they push the app or org of `env` over a quota, or further over one that it already exceeds.
pub(crate) fn check(
    before: &State,
    env: EnvId,
    events: &[Event],
    context: &Context,
) -> Result<(), Rejection> {
    if before.quotas.is_empty() {
        return Ok(());
    }

    let after = applied(before, events, context);
    let Some(owner) = after.envs.get(&env).and_then(|env| after.apps.get(&env.app)) else { return Ok(()) };
    let adds_instances = events.iter().any(|event| adds_instances(before, event));
    let sets_caps = events.iter().any(|event| matches!(event, Event::CapSet { .. }));

    // Check the app's limits first, and then the org's, for which `app` is `None`.
    for app in [Some(&owner.name), None] {
        for (resource, limit) in before.limits(owner.org, app) {
            // Only pushing an image takes image space, so these events cannot exceed that limit.
            if resource == Resource::ImageSpace {
                continue;
            }
            let holder = holder_text(before, owner.org, app);

            // A limit that does not apply to the total is a ceiling for each process.
            if !Resource::SUMMED.contains(&resource) {
                if let Some((process, declared)) = above_ceiling(before, &after, env, resource, limit) {
                    return Err(QuotaRefusal::Ceiling { holder, resource, limit, process, declared }.into());
                }
                continue;
            }

            let old = usage::total(before, owner.org, app, resource);
            let new = usage::total(&after, owner.org, app, resource);

            // `declared` is the usage that the settings ask for. `counted` adds memory that hosts have not given back
            // yet after a cap was lowered. Raising one cap while lowering another increases only `counted`.
            let declares_more = new.declared > old.declared;
            let caps_take_more = sets_caps && new.counted > old.counted;
            let grows = declares_more || caps_take_more;
            if grows && new.counted > limit {
                let used = old.counted;
                let needed = new.counted;
                return Err(QuotaRefusal::Exceeded { holder, resource, limit, used, needed }.into());
            }

            if grows && after.is_preview(env) {
                let (needed, share) = usage::preview_usage_and_share(&after, owner.org, app, resource, limit);
                if needed > share {
                    return Err(QuotaRefusal::Previews { holder, resource, share, needed }.into());
                }
            }

            // `held` also includes old instances that are still stopping. It is allowed to reach `HELD_FACTOR` times the
            // limit. If the earlier usage was already above the limit, that usage counts in place of the limit.
            let held_limit = limit.max(old.declared).saturating_mul(HELD_FACTOR);
            if (grows || adds_instances) && new.held > held_limit {
                return Err(QuotaRefusal::StillHeld { holder, resource, limit, held: new.held }.into());
            }
        }
    }
    Ok(())
}

/// Whether an event leads to new instances. It need not raise what is declared: during a deploy only the larger release
/// counts, and the smaller one can be scaled up.
fn adds_instances(before: &State, event: &Event) -> bool {
    match event {
        Event::DeployStarted { .. } => true,
        // Instances that size themselves are replaced. Fitting only lowers caps, so it cannot be repeated for ever.
        Event::CapSet { cap, .. } => cap.is_none_or(|cap| cap.state != CapState::Fitted),
        Event::Stop(event) => event.is_start(),
        Event::ScaleSet { env, process, replicas } => {
            let demands = before.demands(*env);
            demands.iter().filter_map(|demand| demand.counts.get(process)).any(|count| count < replicas)
        }
        _ => false,
    }
}

/// A process that is above a ceiling, with what it declares, unless it had as much for as many instances before.
fn above_ceiling(
    before: &State,
    after: &State,
    env: EnvId,
    resource: Resource,
    limit: u64,
) -> Option<(Name, u64)> {
    let old_demands = before.demands(env);
    for demand in &after.demands(env) {
        for (name, _) in demand.manifest.workloads() {
            let Some(new) = Declaration::of(demand, name, resource) else { continue };
            let mut earlier = old_demands.iter().filter_map(|old| Declaration::of(old, name, resource));
            if new.amount > limit
                && !earlier.any(|old| old.amount >= new.amount && old.instances >= new.instances)
            {
                return Some((name.clone(), new.amount));
            }
        }
    }
    None
}

/// What a process or a task declares of a resource that has a ceiling.
struct Declaration {
    amount: u64,
    instances: u32,
}

impl Declaration {
    fn of(demand: &Demand<'_>, name: &Name, resource: Resource) -> Option<Self> {
        let process = demand.manifest.workload(name)?;
        let amount = if resource == Resource::Cpu { process.cpu.get() } else { process.pids_limit };
        Some(Self { amount: u64::from(amount), instances: demand.counts.get(name).copied().unwrap_or(1) })
    }
}

/// A default value under the lowest of some ceilings, but not below the value that a process has now.
fn lowered_default(all_limits: &[Amounts], resource: Resource, default: u32, present: Option<u32>) -> u32 {
    let ceilings = all_limits.iter().filter_map(|limits| u32::try_from(*limits.get(&resource)?).ok());
    let ceiling = ceilings.min().unwrap_or(default);
    ceiling.max(present.unwrap_or(0)).min(default)
}

fn holder_text(state: &State, org: OrgId, app: Option<&Name>) -> String {
    match (app, state.orgs.get(&org)) {
        (Some(app), _) => format!("app {app}"),
        (None, Some(record)) => format!("org {}", record.name),
        (None, None) => format!("org {org}"),
    }
}

impl State {
    /// The limits of an org, or of one of its apps. An app is bound by both.
    pub fn limits(&self, org: OrgId, app: Option<&Name>) -> Amounts {
        self.quotas.get(&(org, app.cloned())).cloned().unwrap_or_default()
    }

    /// A manifest as it is deployed to an environment: a default `cpu` or `pids_limit` is lowered to its ceiling, but
    /// not below what the process has now.
    pub fn with_ceilings(&self, org: OrgId, env: &Name, manifest: &Manifest) -> Manifest {
        let app = self.app_names.get(&(org, manifest.app.clone()));
        let env = app.and_then(|app| self.envs.get(self.env_names.get(&(*app, env.clone()))?));
        let release = env.and_then(|env| self.release_of(env.target()));
        let all_limits = [self.limits(org, None), self.limits(org, Some(&manifest.app))];
        let default = Process::new(ByteSize::default());

        let mut manifest = manifest.clone();
        let tasks = manifest.tasks.iter_mut().map(|(name, task)| (name, &mut task.process));
        for (name, process) in manifest.processes.iter_mut().chain(tasks) {
            let deployed = release.and_then(|release| release.manifest.workload(name));
            if process.cpu == default.cpu {
                let present = deployed.map(|deployed| deployed.cpu.get());
                process.cpu =
                    MilliCpu::new(lowered_default(&all_limits, Resource::Cpu, default.cpu.get(), present));
            }
            if process.pids_limit == default.pids_limit {
                let present = deployed.map(|deployed| deployed.pids_limit);
                process.pids_limit =
                    lowered_default(&all_limits, Resource::PidsLimit, default.pids_limit, present);
            }
        }
        manifest
    }

    pub(crate) fn apply_quota(&mut self, key: (OrgId, Option<Name>), limits: Amounts, sequence: u64) {
        let Some(org) = self.orgs.get_mut(&key.0) else { return };
        org.sequence = sequence;
        if limits.is_empty() {
            self.quotas.remove(&key);
        } else {
            self.quotas.insert(key, limits);
        }
    }
}
