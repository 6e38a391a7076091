//! The status of an environment, and why it differs from its manifest.

use crate::{
    deploys::{self, STATUS_NOTES, Snapshot},
    instances, manifest_diff, microvms, releases, routes,
    volumes::to_api::Rows,
};
use holdfast_api::{EnvStatus, Explanation, ExplanationLine, ProcessStatus, operation::Permission};
use holdfast_domain::{
    NodeHealth,
    microvms::placed_before_warning,
    node_plans::edge_plan,
    plan::{self, EnvVerdict, Observed, Verdicts},
    state::{Instance, InstanceState},
};
use holdfast_server_http::{Read, Result, lookup::EnvironmentRef, missing};
use holdfast_types::{Generation, InstanceId, Name, RoleScope, env_fault::EnvFault, manifest::EnvLabel};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Everything about one environment.
pub(crate) fn of(read: &Read, env: &EnvironmentRef) -> Result<EnvStatus> {
    let snapshot = &Snapshot::of(read);
    let Snapshot { state, observed, now, .. } = snapshot;
    let verdict = verdict(read, snapshot, env)?;
    let edges = edge_plan(state, &state.cluster);
    let target = env.record.target().and_then(|id| state.deploys.get(&id)).map(|deploy| deploy.release);
    let routes = state.routes_of(env.id);
    Ok(EnvStatus {
        id: env.id,
        org: state.orgs.get(&env.org).map_or_else(|| env.app.clone(), |org| org.name.clone()),
        app: env.app.clone(),
        env: env.record.name.clone(),
        expires: state.expires(env.id),
        release: target.and_then(|id| releases::row(state, &env.record, id)),
        deploy: env.record.latest.and_then(|id| deploys::row(snapshot, id)),
        serving: deploys::serving(snapshot, env.id),
        depends_on: depends_on(snapshot, env),
        processes: processes(snapshot, env, &verdict.reasons),
        routes: routes.filter_map(|(id, route)| routes::row(state, &edges, observed, id, route)).collect(),
        volumes: Rows::new(state, observed, *now).of_env(env.id),
        converged: verdict.is_converged(),
        why: verdict.reasons.iter().map(|reason| reason.fault.to_string()).collect(),
        notes: notes(snapshot, env, &verdict.reasons),
        verdict: to_api(env, verdict),
        event: state.head,
    })
}

/// The verdicts that this server can give.
pub(super) fn verdicts<'a>(read: &Read, snapshot: &'a Snapshot) -> Verdicts<'a> {
    let core = &read.http.core;
    let Snapshot { state, observed, now, .. } = snapshot;
    let links = core.leads().then(|| core.heartbeats().dead_links(state));
    Verdicts::new(state, observed, links.as_ref(), *now)
}

fn verdict(read: &Read, snapshot: &Snapshot, env: &EnvironmentRef) -> Result<EnvVerdict> {
    let verdict = verdicts(read, snapshot).of(env.id);
    verdict.ok_or_else(|| missing(format_args!("environment {}/{}", env.app, env.record.name)))
}

fn to_api(env: &EnvironmentRef, EnvVerdict { health, summary, reasons }: EnvVerdict) -> Explanation {
    let line = |plan::Difference { health, severity, fault, since }| ExplanationLine {
        health: Some(health),
        awaited: severity == plan::Severity::Problem,
        subject: fault.subject(),
        desired: fault.desired(),
        actual: fault.actual(),
        why: fault.why(),
        since_event: Some(since),
        next: fault.next(&env.app, &env.record.name),
        fault: Some(fault),
    };
    Explanation { health, summary, lines: reasons.into_iter().map(line).collect(), placement: Vec::new() }
}

/// Warnings about its runtime and its data, then what agents report about its instances, without repetitions and without
/// the notes that are `reasons` of the verdict.
fn notes(
    Snapshot { state, observed, .. }: &Snapshot,
    env: &EnvironmentRef,
    reasons: &[plan::Difference],
) -> Vec<String> {
    let is_reason = |text: &String| {
        reasons.iter().any(|it| matches!(&it.fault, EnvFault::Symptom { detail, .. } if detail == text))
    };
    let all = state.instances_of(env.id).flat_map(|(id, instance)| {
        let notes = instances::notes(observed, id, instance).iter().filter(|note| !is_reason(&note.text));
        notes.map(|note| format!("{}: {note}", instance.process))
    });
    let all: BTreeSet<String> = all.collect();
    let warnings = manifest_diff::target(state, &env.record)
        .into_iter()
        .flat_map(|release| release.manifest.data_warnings(&release.images, &state.wanted(&env.record)));
    let label = EnvLabel { app: env.app.clone(), env: env.record.name.clone() };
    let warnings = placed_before_warning(state, env.org, Some(&label)).into_iter().chain(warnings);
    warnings.take(STATUS_NOTES).chain(all.into_iter().take(STATUS_NOTES)).collect()
}

fn depends_on(snapshot: &Snapshot, env: &EnvironmentRef) -> BTreeMap<Name, Vec<Name>> {
    let release = manifest_diff::target(&snapshot.state, &env.record);
    let workloads = release.into_iter().flat_map(|release| release.manifest.workloads());
    let dependent = workloads.filter(|(_, workload)| !workload.depends_on.is_empty());
    dependent.map(|(name, workload)| (name.clone(), workload.depends_on.iter().cloned().collect())).collect()
}

fn processes(
    Snapshot { state, observed, now, .. }: &Snapshot,
    env: &EnvironmentRef,
    lines: &[plan::Difference],
) -> Vec<ProcessStatus> {
    let release = manifest_diff::target(state, &env.record);
    let wanted = state.wanted(&env.record);
    let acknowledged = acknowledged(observed);
    let waits = plan::process_waits(state, env.id, observed, *now);
    let instances: Vec<(InstanceId, &Arc<Instance>)> = state.replicas_of(env.id).collect();
    let mut names: BTreeSet<&Name> =
        release.iter().flat_map(|release| release.manifest.processes.keys()).collect();
    names.extend(instances.iter().map(|(_, instance)| &instance.process));
    let one = |name: &Name| {
        let count = |counts: &dyn Fn(&Instance) -> bool| {
            let of_process = instances.iter().filter(|(_, instance)| instance.process == *name);
            of_process.filter(|(_, instance)| counts(instance)).count() as u32
        };
        let is_ready = |instance: &Instance| state.counts_as_ready(instance);
        let is_current =
            |instance: &Instance| env.record.target().is_some_and(|target| state.is_as_of(instance, target));
        let is_routed = state.is_routed(env.id, name);
        let declared = release.and_then(|release| release.manifest.processes.get(name));
        let in_microvm = declared.filter(|it| it.microvm(state.required_microvm(env.id)).is_some());
        // What was released on an offline node is not reported as stopped, perhaps never.
        let is_given_up = |instance: &Instance| {
            instance.released
                && state.nodes.get(&instance.node).is_none_or(|it| it.health == NodeHealth::Offline)
        };
        ProcessStatus {
            process: name.clone(),
            desired: wanted.get(name).copied().unwrap_or(0),
            stopped: env.record.stopped.contains(name),
            placed: count(&|instance| instance.state != InstanceState::Stopped && !is_given_up(instance)),
            ready: count(&is_ready),
            asleep: count(&|instance| is_ready(instance) && observed.sleep_state(instance).is_some()),
            current: count(&|instance| is_ready(instance) && is_current(instance)),
            starting: count(&|instance| {
                instance.is_live() && instance.state != InstanceState::Ready && !is_failing(instance)
            }),
            draining: count(&|instance| instance.state == InstanceState::Draining),
            failing: count(&is_failing),
            routed: count(&|instance| {
                is_routed
                    && is_ready(instance)
                    && acknowledged.is_some_and(|generation| generation >= instance.routed)
            }),
            waits: waits.get(name).cloned().unwrap_or_default(),
            microvm_overhead: in_microvm.map(microvms::overhead),
            why: lines.iter().find(|it| it.fault.is_of_process(name)).map(|line| line.fault.why()),
        }
    };
    names.into_iter().map(one).collect()
}

/// Whether it has crashed or cannot start.
fn is_failing(instance: &Instance) -> bool {
    let starting = instance.is_live() && instance.state != InstanceState::Ready;
    instance.state == InstanceState::Failed || (starting && instance.reason.is_some())
}

/// The newest plan that an edge has applied.
fn acknowledged(observed: &Observed) -> Option<Generation> {
    observed.nodes.values().filter_map(|node| node.edge.as_ref()).map(|edge| edge.generation).max()
}

/// The verdict on an environment, and where its instances can run.
pub(crate) fn explanation(read: &Read, env: &EnvironmentRef) -> Result<Explanation> {
    let snapshot = &Snapshot::of(read);
    let row = |plan::Candidate { process, node, instances, why }| holdfast_api::PlacementRow {
        process,
        node,
        instances,
        why,
    };
    let candidates = plan::candidates(&snapshot.state, env.id, &snapshot.observed, snapshot.now);
    // The rows name all nodes, with what is free on each.
    let may_list_nodes = read.caller.may(&read.state, Permission::ReadServer, &RoleScope::Cluster);
    let placement =
        candidates.into_iter().filter(|_| may_list_nodes && read.http.core.leads()).map(row).collect();
    Ok(Explanation { placement, ..to_api(env, verdict(read, snapshot, env)?) })
}
