//! The status of all environments of an org, and a digest of it that is cheap enough for open pages to poll.

use super::status;
use crate::{
    deploys::{self, Snapshot},
    routes,
};
use holdfast_api::{EnvSummary, EnvUsage, Page, StatusDigest};
use holdfast_domain::{
    NodeHealth, State,
    plan::{Contact, Difference, Severity, Verdicts},
    routes::ports::EdgePorts,
    runs::Cause,
};
use holdfast_server_http::{
    Permission, Read, Result,
    status_cache::{EnvEntry, Freshness, OrgStatus},
};
use holdfast_types::{
    DurationMs, EnvHealth, EnvId, OrgId, RoleScope,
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
    let summaries = entries.into_iter().map(|entry| &entry.summary);
    let keyed = summaries.map(|summary| ([summary.app.as_str(), summary.env.as_str()].join(" "), summary));
    let Page { rows, next } = read.page(keyed);
    Page { rows: rows.into_iter().cloned().collect(), next }
}

/// Computes the status of all environments of an org, including those that the caller may not see.
fn of_org(read: &Read, org: OrgId) -> OrgStatus {
    let snapshot = &Snapshot::of(read);
    let Snapshot { state, observed, .. } = snapshot;
    let verdicts = status::verdicts(read, snapshot);
    let ports = EdgePorts::known(state, observed);

    // The index of names leaves out deleted environments, even if their instances are still running.
    let envs = state.env_names.values().filter_map(|id| entry(read, snapshot, &verdicts, ports, (org, *id)));
    OrgStatus { envs: envs.collect(), nodes_hash: nodes_hash(snapshot) }
}

/// Computes the status of one environment. Returns `None` if it does not exist or belongs to another org.
fn entry(
    read: &Read,
    snapshot: &Snapshot,
    verdicts: &Verdicts<'_>,
    ports: EdgePorts,
    (org, id): (OrgId, EnvId),
) -> Option<EnvEntry> {
    let state = &snapshot.state;
    let env = state.envs.get(&id)?;
    let app = state.apps.get(&env.app).filter(|app| app.org == org)?;
    let verdict = verdicts.of(id)?;

    // The hash changes whenever the reasons for the environment's health do.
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
        ready: state.replicas_of(id).filter(|(_, instance)| state.counts_as_ready(instance)).count() as u32,
        desired: state.wanted(env).values().sum(),
        serving: deploys::serving(snapshot, id),
        usage: usage(read, id),
        address: address(state, ports, id),
    };
    Some(EnvEntry { id, summary, faults, hash: hasher.finish() })
}

/// Selects the reasons of a verdict that need attention.
fn faults(snapshot: &Snapshot, env: EnvId, reasons: Vec<Difference>) -> Vec<Difference> {
    let mut faults = Vec::<Difference>::new();
    for reason in reasons {
        let needs_attention = match &reason.fault {
            EnvFault::Deploy { state: DeployFault::NeedsSecrets, .. } => true,
            // A fault of an edge may be why the first certificate does not come.
            EnvFault::RouteClosed { causes, .. }
                if causes.iter().any(|closure| closure.cause == ClosureCause::Edge) =>
            {
                true
            }
            _ if reason.health == EnvHealth::Deploying => faults.is_empty() && is_stalled(snapshot, env),
            _ => reason.health > EnvHealth::Deploying,
        };

        let kind = discriminant(&reason.fault);
        let listed_of_kind = faults.iter().filter(|listed| discriminant(&listed.fault) == kind).count();

        // Each of these is the cause of an incident, which would count as over if it were cut off. The manifest bounds them.
        let is_own_cause = matches!(
            reason.fault,
            EnvFault::Task { .. } | EnvFault::Volume { .. } | EnvFault::Symptom { .. }
        );
        if needs_attention && (is_own_cause || listed_of_kind < FAULTS_MAX) {
            faults.push(reason);
        }
    }
    faults
}

/// Whether no deploy has started, and no instance has changed its state, for a long time.
fn is_stalled(Snapshot { state, now, .. }: &Snapshot, env: EnvId) -> bool {
    let latest_deploy = state.envs.get(&env).and_then(|env| state.deploys.get(&env.latest?));
    let deploy_started = latest_deploy.map(|deploy| deploy.started);
    let instance_changed = state.replicas_of(env).map(|(_, instance)| instance.since).max();
    let last_progress = deploy_started.max(instance_changed);
    last_progress.is_some_and(|time| now.since(time) >= STALLED_AFTER)
}

/// Lists the tasks whose last run was started by a user and has failed, unless they are `listed` already. They do not
/// count for the verdict.
fn failed_manual_runs(
    Snapshot { state, now, .. }: &Snapshot,
    env: EnvId,
    listed: &[Difference],
) -> Vec<Difference> {
    // A run with a command of its own is a one-off, and not a run of a task.
    let mut last_runs = BTreeMap::new();
    for (id, run) in state.runs.of(env).filter(|(_, run)| run.of.command.is_empty()) {
        last_runs.insert(&run.of.name, (id, run));
    }

    let mut failures = Vec::new();
    for (name, (id, run)) in last_runs {
        let Some(end) = &run.end else { continue };
        let Some((ended_at, since)) = run.ended else { continue };
        let has_failed = end.outcome == Outcome::Failed && run.withdrawn.is_none();
        let is_recent = now.since(ended_at) < MANUAL_RUN_TTL;
        let is_listed =
            listed.iter().any(|line| matches!(&line.fault, EnvFault::Task { task, .. } if task == name));

        if run.of.cause == Cause::Request && has_failed && is_recent && !is_listed {
            let detail = format!("task {name} failed: {}", end.detail);
            let fault = EnvFault::Task {
                task: name.clone(),
                run: id,
                outcome: end.outcome,
                is_scheduled: false,
                detail,
            };
            failures.push(Difference { health: EnvHealth::Healthy, severity: Severity::Info, fault, since });
        }
    }
    failures.truncate(FAULTS_MAX);
    failures
}

/// Sums up what the instances of an environment use; none if nothing was measured.
fn usage(read: &Read, env: EnvId) -> Option<EnvUsage> {
    let state = &read.state;
    let core = &read.http.core;

    let mut total = None::<EnvUsage>;
    for (id, instance) in state.instances_of(env) {
        let is_online =
            state.nodes.get(&instance.node).is_some_and(|node| node.health != NodeHealth::Offline);
        if is_online && let Some(usage) = core.heartbeats().usage(instance.node, id) {
            let sum = total.get_or_insert_default();
            sum.memory_bytes = sum.memory_bytes.saturating_add(usage.memory_bytes);
            sum.memory_limit_bytes = sum.memory_limit_bytes.saturating_add(usage.memory_limit_bytes);
            sum.cpu_millicores = sum.cpu_millicores.saturating_add(usage.cpu_millicores);
        }
    }

    // A former leader has outdated figures.
    if core.leads() { total } else { None }
}

/// Chooses the address to show for an environment. URLs come first, and of those the ones that are not redirects.
fn address(state: &State, ports: EdgePorts, env: EnvId) -> Option<String> {
    let ranked = state.routes_of(env).map(|(_, route)| {
        let url = routes::url(ports, &route.matches);
        let lacks_url = url.is_none();
        let is_redirect = route.process.is_none();
        let address = url.unwrap_or_else(|| route.matches.to_string());
        (lacks_url, is_redirect, address)
    });
    ranked.min().map(|(.., address)| address)
}

fn nodes_hash(Snapshot { state, observed, now, .. }: &Snapshot) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (id, node) in &state.nodes {
        let status = observed.nodes.get(id);
        let has_pressure = status.and_then(|status| status.agent.as_ref()?.pressure).is_some();
        let is_apart = status.is_some_and(|status| status.apart.is_some());
        has_pressure.hash(&mut hasher);
        is_apart.hash(&mut hasher);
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
