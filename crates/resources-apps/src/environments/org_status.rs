//! The status of all environments of an org, and a digest of it that is cheap enough for open pages to poll.

use super::status;
use crate::{
    deploys::{self, Snapshot},
    routes,
};
use holdfast_api::{EnvSummary, EnvUsage, Page, StatusDigest};
use holdfast_domain::{
    NodeHealth, State,
    plan::{Contact, Difference, Severity},
    routes::ports::EdgePorts,
    runs::{Cause, Run},
};
use holdfast_server_http::{
    Permission, Read, Result,
    status_cache::{EnvEntry, Freshness, OrgStatus},
};
use holdfast_types::{
    DurationMs, EnvHealth, EnvId, InstanceId, OrgId, RoleScope,
    env_fault::{ClosureCause, DeployFault, EnvFault},
    limits,
    run::Outcome,
};
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    mem::discriminant,
    sync::Arc,
};

/// Faults of one kind in a row, so that many hosts or links hide no failed task.
const FAULTS_MAX: usize = 5;
/// How long an environment may be deploying without progress before it is listed. Not every wait has a deadline.
const STALLED_AFTER: DurationMs = DurationMs::from_secs(600);
/// How long a failed run that a user started is listed, unless the task runs again.
const MANUAL_RUN_TTL: DurationMs = DurationMs::from_secs(24 * 3600);

/// `GET …/status`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<EnvSummary>> {
    let status = cached(&read, org, Freshness::Current).await?;
    Ok(page(&read, visible(&read, org, &status)))
}

/// `GET …/status/digest`
pub(crate) async fn digest(read: Read, org: OrgId) -> Result<StatusDigest> {
    let status = cached(&read, org, Freshness::Recent).await?;
    let mut hasher = DefaultHasher::new();
    for entry in visible(&read, org, &status) {
        entry.hash.hash(&mut hasher);
    }
    if read.caller.may(&read.state, Permission::ReadServer, &RoleScope::Cluster) {
        status.nodes_hash.hash(&mut hasher);
    }
    Ok(StatusDigest { digest: format!("{:016x}", hasher.finish()) })
}

/// The environments that the caller may see.
pub(crate) fn visible<'a>(read: &Read, org: OrgId, status: &'a OrgStatus) -> Vec<&'a EnvEntry> {
    let sees_all = read.caller.reaches(&read.state, read.state.org_scope(org));
    status.envs.iter().filter(|entry| sees_all || read.shows(org, entry.id)).collect()
}

fn page(read: &Read, entries: Vec<&EnvEntry>) -> Page<EnvSummary> {
    let rows = entries.into_iter().map(|entry| &entry.summary);
    let Page { rows, next } =
        read.page(rows.map(|row| ([row.app.as_str(), row.env.as_str()].join(" "), row)));
    Page { rows: rows.into_iter().cloned().collect(), next }
}

/// All environments of an org, whatever the caller may see.
fn of_org(read: &Read, org: OrgId) -> OrgStatus {
    let snapshot = &Snapshot::of(read);
    let Snapshot { state, observed, .. } = snapshot;
    let verdicts = status::verdicts(read, snapshot);
    let ports = EdgePorts::known(state, observed);
    let entry = |id: EnvId| {
        let env = state.envs.get(&id)?;
        let app = state.apps.get(&env.app).filter(|app| app.org == org)?;
        let verdict = verdicts.of(id)?;
        let mut hasher = DefaultHasher::new();
        for reason in &verdict.reasons {
            (id, reason.health as u8, reason.fault.to_string()).hash(&mut hasher);
        }
        let mut faults = faults(snapshot, id, verdict.reasons);
        faults.extend(failed_manual_runs(snapshot, id, &faults));
        for detail in faults.iter_mut().filter_map(|line| line.fault.detail_mut()) {
            *detail = holdfast_server_core::truncated(detail, limits::DETAIL_CHARS);
        }
        let summary = EnvSummary {
            app: app.name.clone(),
            env: env.name.clone(),
            health: verdict.health,
            ready: state.replicas_of(id).filter(|(_, it)| state.counts_as_ready(it)).count() as u32,
            desired: state.wanted(env).values().sum(),
            serving: deploys::serving(snapshot, id),
            usage: usage(read, id),
            address: address(state, ports, id),
        };
        Some(EnvEntry { id, summary, faults, hash: hasher.finish() })
    };
    // By name: a deleted environment has none, even if its instances are still running.
    OrgStatus {
        envs: state.env_names.values().copied().filter_map(entry).collect(),
        nodes_hash: nodes_hash(snapshot),
    }
}

/// The reasons of a verdict that need attention.
fn faults(Snapshot { state, now, .. }: &Snapshot, env: EnvId, lines: Vec<Difference>) -> Vec<Difference> {
    let is_stalled = || {
        let deploy = state.envs.get(&env).and_then(|env| state.deploys.get(&env.latest?));
        let changes = state.replicas_of(env).map(|(_, it)| it.since).chain(deploy.map(|it| it.started));
        changes.max().is_some_and(|at| now.since(at) >= STALLED_AFTER)
    };
    let mut faults = Vec::<Difference>::new();
    for line in lines {
        let is_listed = match (line.health, &line.fault) {
            (_, EnvFault::Deploy { state: DeployFault::NeedsSecrets, .. }) => true,
            // A fault of an edge may be why the first certificate does not come.
            (_, EnvFault::RouteClosed { causes, .. })
                if causes.iter().any(|it| it.cause == ClosureCause::Edge) =>
            {
                true
            }
            (EnvHealth::Deploying, _) => faults.is_empty() && is_stalled(),
            (health, _) => health > EnvHealth::Deploying,
        };
        let alike = faults.iter().filter(|known| discriminant(&known.fault) == discriminant(&line.fault));
        if is_listed && alike.count() < FAULTS_MAX {
            faults.push(line);
        }
    }
    faults
}

/// The tasks whose last run was started by a user, and failed by itself. They do not count for the verdict.
fn failed_manual_runs(
    Snapshot { state, now, .. }: &Snapshot,
    env: EnvId,
    known: &[Difference],
) -> Vec<Difference> {
    let of_tasks = state.runs.of(env).filter(|(_, run)| run.of.command.is_empty());
    let mut last = BTreeMap::new();
    for (id, run) in of_tasks {
        last.insert(&run.of.name, (id, run));
    }
    let failure = |(id, run): (InstanceId, &Run)| {
        let end = run.end.as_ref()?;
        let (at, event) = run.ended?;
        let name = &run.of.name;
        let is_listed = run.of.cause == Cause::Request
            && end.outcome == Outcome::Failed
            && run.withdrawn.is_none()
            && now.since(at) < MANUAL_RUN_TTL
            && !known.iter().any(|line| matches!(&line.fault, EnvFault::Task { task, .. } if task == name));
        let detail = format!("task {name} failed: {}", end.detail);
        let fault =
            EnvFault::Task { task: name.clone(), run: id, outcome: end.outcome, is_scheduled: false, detail };
        is_listed.then_some(Difference {
            health: EnvHealth::Healthy,
            severity: Severity::Info,
            fault,
            since: event,
        })
    };
    last.into_values().filter_map(failure).take(FAULTS_MAX).collect()
}

fn usage(read: &Read, env: EnvId) -> Option<EnvUsage> {
    let state = &read.state;
    let core = &read.http.core;
    let measured = state.instances_of(env).filter_map(|(id, instance)| {
        state.nodes.get(&instance.node).filter(|node| node.health != NodeHealth::Offline)?;
        core.heartbeats().usage(instance.node, id)
    });
    let mut sum = None::<EnvUsage>;
    for usage in measured {
        let sum = sum.get_or_insert_default();
        sum.memory_bytes = sum.memory_bytes.saturating_add(usage.memory_bytes);
        sum.memory_limit_bytes = sum.memory_limit_bytes.saturating_add(usage.memory_limit_bytes);
        sum.cpu_millicores = sum.cpu_millicores.saturating_add(usage.cpu_millicores);
    }
    // A former leader has outdated figures.
    sum.filter(|_| core.leads())
}

/// URLs come first, and of those the ones that are not redirects.
fn address(state: &State, ports: EdgePorts, env: EnvId) -> Option<String> {
    let ranked = state.routes_of(env).map(|(_, route)| {
        let url = routes::url(ports, &route.matches);
        (url.is_none(), route.process.is_none(), url.unwrap_or_else(|| route.matches.to_string()))
    });
    ranked.min().map(|(.., address)| address)
}

fn nodes_hash(Snapshot { state, observed, now, .. }: &Snapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (id, node) in &state.nodes {
        let seen = observed.nodes.get(id);
        seen.and_then(|seen| seen.agent.as_ref()?.pressure).is_some().hash(&mut hasher);
        seen.is_some_and(|seen| seen.apart.is_some()).hash(&mut hasher);
        for role in &node.roles {
            (observed.contact(state, *id, *role, *now) == Contact::Live).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// The status of an org, which is made anew if the cache has none that is fresh enough.
pub(crate) async fn cached(read: &Read, org: OrgId, freshness: Freshness) -> Result<Arc<OrgStatus>> {
    let Read { http, caller, state, .. } = read;
    http.status_cache.get(&http.core, caller, state, org, freshness, || of_org(read, org)).await
}
