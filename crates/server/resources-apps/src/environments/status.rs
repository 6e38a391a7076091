//! The status of an environment, and why it differs from its manifest.

use crate::{
    deploys::{self, STATUS_NOTES, Snapshot},
    instances, manifest_diff, microvms, releases, routes,
    volumes::to_api::Rows,
};
use holdfast_api::{EnvStatus, Explanation, ExplanationLine, ProcessStatus, operation::Permission};
use holdfast_domain::{
    NodeHealth, State,
    microvms::placed_before_warning,
    node_plans::edge_plan,
    plan::{self, EnvVerdict, Observed, Verdicts},
    state::{Instance, InstanceState},
};
use holdfast_server_http::{Read, Result, lookup::EnvironmentRef, missing};
use holdfast_types::{
    Generation, Name, RoleScope,
    env_fault::EnvFault,
    manifest::EnvLabel,
    plan::Reason,
    sleep::{Wake, WakeCause},
    web_port::{WEB_PROCESS, WebPort},
};
use std::collections::{BTreeMap, BTreeSet};

/// Gathers the full status of an environment: its release, deploy, processes, routes, volumes and health.
pub(crate) fn of(read: &Read, env: &EnvironmentRef) -> Result<EnvStatus> {
    let snapshot = &Snapshot::of(read);
    let Snapshot { state, observed, now, .. } = snapshot;
    let verdict = verdict(read, snapshot, env)?;
    let edges = edge_plan(state, &state.cluster);
    let target_deploy = env.record.target().and_then(|id| state.deploys.get(&id));
    let routes =
        state.routes_of(env.id).filter_map(|(id, route)| routes::row(state, &edges, observed, id, route));

    Ok(EnvStatus {
        id: env.id,
        org: state.orgs.get(&env.org).map_or_else(|| env.app.clone(), |org| org.name.clone()),
        app: env.app.clone(),
        env: env.record.name.clone(),
        expires: state.expires(env.id),
        maintenance: crate::maintenance::status(state, env),
        last_wake: last_wake(read, state, env),
        release: target_deploy.and_then(|deploy| releases::row(state, &env.record, deploy.release)),
        deploy: env.record.latest.and_then(|id| deploys::row(snapshot, id)),
        serving: deploys::serving(snapshot, env.id),
        web_port: web_port(state, env),
        depends_on: depends_on(snapshot, env),
        processes: processes(snapshot, env, &verdict.reasons),
        routes: routes.collect(),
        volumes: Rows::new(state, observed, *now).of_env(env.id),
        converged: verdict.is_converged(),
        why: verdict.reasons.iter().map(|reason| reason.fault.to_string()).collect(),
        notes: notes(snapshot, env, &verdict.reasons),
        verdict: to_api(env, verdict),
        event: state.head,
    })
}

/// What has woken an environment last. Only those who may read its access log learn the request and its sender.
fn last_wake(read: &Read, state: &State, env: &EnvironmentRef) -> Option<Wake> {
    let mut wake = read.http.core.heartbeats().last_wake(state, env.id)?;
    let may_read_logs = read.caller.may(state, Permission::ReadLogs, &state.env_scope(env.id)?);
    if !may_read_logs && matches!(wake.cause, WakeCause::Request { .. } | WakeCause::Connection { .. }) {
        wake.cause = WakeCause::Visitor;
    }
    Some(wake)
}

/// The port of `web` in the release that serves, which a project without a manifest keeps.
fn web_port(state: &State, env: &EnvironmentRef) -> Option<WebPort> {
    let mut serving = env.record.serving;
    if serving.is_none() {
        let parent = EnvLabel { app: env.app.clone(), env: env.record.parent.clone()? };
        serving = state.envs.get(&state.env_of(env.org, &parent)?)?.serving;
    }

    let release = state.release_of(serving)?;
    let name: Name = WEB_PROCESS.parse().expect("a valid name");
    let port = release.manifest.referenced_route(&name)?.port.as_ref()?;
    let number = release.manifest.processes.get(&name)?.port_number(port)?;
    Some(WebPort { number, exposed: release.images.get(Some(&name)).defaults.ports.clone() })
}

/// The verdicts that this server can give.
pub(super) fn verdicts<'a>(read: &Read, snapshot: &'a Snapshot) -> Verdicts<'a> {
    let core = &read.http.core;
    let Snapshot { state, observed, now, .. } = snapshot;
    let links = if core.leads() { Some(core.heartbeats().dead_links(state)) } else { None };
    Verdicts::new(state, observed, links.as_ref(), *now)
}

fn verdict(read: &Read, snapshot: &Snapshot, env: &EnvironmentRef) -> Result<EnvVerdict> {
    let verdict = verdicts(read, snapshot).of(env.id);
    verdict.ok_or_else(|| missing(format_args!("environment {}/{}", env.app, env.record.name)))
}

fn to_api(env: &EnvironmentRef, EnvVerdict { health, summary, reasons }: EnvVerdict) -> Explanation {
    let mut lines = Vec::new();
    for reason in reasons {
        let fault = reason.fault;
        lines.push(ExplanationLine {
            health: Some(reason.health),
            awaited: reason.severity == plan::Severity::Problem,
            subject: fault.subject(),
            desired: fault.desired(),
            actual: fault.actual(),
            why: fault.why(),
            since_event: Some(reason.since),
            next: fault.next(&env.app, &env.record.name),
            fault: Some(fault),
        });
    }
    Explanation { health, summary, lines, placement: Vec::new() }
}

/// Lists the warnings about an environment's runtime and data, and then what agents report about its instances. Notes
/// that are already among the `reasons` of the verdict are left out.
fn notes(
    Snapshot { state, observed, now, .. }: &Snapshot,
    env: &EnvironmentRef,
    reasons: &[plan::Difference],
) -> Vec<String> {
    let label = EnvLabel { app: env.app.clone(), env: env.record.name.clone() };
    let mut notes = crate::volumes::moves::status_notes(state, observed, *now, env.id);
    notes.extend(placed_before_warning(state, env.org, Some(&label)));
    if let Some(release) = manifest_diff::target(state, &env.record) {
        notes.extend(release.manifest.data_warnings(&release.images, &state.wanted(&env.record)));
    }
    notes.truncate(STATUS_NOTES);

    // Instances of one process often report the same, and the set has each note once.
    let mut agent_notes = BTreeSet::new();
    for (id, instance) in state.instances_of(env.id) {
        for note in instances::notes(observed, id, instance) {
            if !has_symptom(reasons, &note.text) {
                agent_notes.insert(format!("{}: {note}", instance.process));
            }
        }
    }
    notes.extend(agent_notes.into_iter().take(STATUS_NOTES));
    notes
}

fn has_symptom(reasons: &[plan::Difference], text: &str) -> bool {
    reasons.iter().any(|reason| matches!(&reason.fault, EnvFault::Symptom { detail, .. } if detail == text))
}

fn depends_on(snapshot: &Snapshot, env: &EnvironmentRef) -> BTreeMap<Name, Vec<Name>> {
    let Some(release) = manifest_diff::target(&snapshot.state, &env.record) else { return BTreeMap::new() };
    let dependent = release.manifest.workloads().filter(|(_, workload)| !workload.depends_on.is_empty());
    dependent.map(|(name, workload)| (name.clone(), workload.depends_on.iter().cloned().collect())).collect()
}

/// Describes each process that the environment declares or still has instances of.
fn processes(snapshot: &Snapshot, env: &EnvironmentRef, reasons: &[plan::Difference]) -> Vec<ProcessStatus> {
    let Snapshot { state, observed, now, .. } = snapshot;
    let release = manifest_diff::target(state, &env.record);
    let wanted = state.wanted(&env.record);
    let waits = plan::process_waits(state, env.id, observed, *now);
    let edge_generation = newest_edge_generation(observed);

    let mut names: BTreeSet<&Name> =
        state.replicas_of(env.id).map(|(_, instance)| &instance.process).collect();
    if let Some(release) = release {
        names.extend(release.manifest.processes.keys());
    }

    let mut statuses = Vec::new();
    for name in names {
        let declared = release.and_then(|release| release.manifest.processes.get(name));
        let microvm_process =
            declared.filter(|process| process.microvm(state.required_microvm(env.id)).is_some());
        let reason = reasons.iter().find(|reason| reason.fault.is_of_process(name));
        let mut status = ProcessStatus {
            process: name.clone(),
            desired: wanted.get(name).copied().unwrap_or(0),
            stopped: env.record.stopped.contains(name),
            placed: 0,
            ready: 0,
            asleep: 0,
            current: 0,
            starting: 0,
            draining: 0,
            failing: 0,
            routed: 0,
            waits: waits.get(name).cloned().unwrap_or_default(),
            microvm_overhead: microvm_process.map(microvms::overhead),
            why: reason.map(|reason| reason.fault.why()),
        };
        count_instances(snapshot, env, edge_generation, &mut status);
        statuses.push(status);
    }
    statuses
}

/// Adds each instance of a process to the counts in its status. `edge_generation` is the newest plan of any edge.
fn count_instances(
    Snapshot { state, observed, .. }: &Snapshot,
    env: &EnvironmentRef,
    edge_generation: Option<Generation>,
    status: &mut ProcessStatus,
) {
    let has_route = state.is_routed(env.id, &status.process);
    for (_, instance) in state.replicas_of(env.id) {
        if instance.process != status.process {
            continue;
        }

        if instance.state != InstanceState::Stopped && !is_given_up(state, instance) {
            status.placed += 1;
        }
        if is_failing(instance) {
            status.failing += 1;
        } else if instance.is_live() && instance.state != InstanceState::Ready {
            status.starting += 1;
        }
        if instance.state == InstanceState::Draining {
            status.draining += 1;
        }

        if !state.counts_as_ready(instance) {
            continue;
        }
        status.ready += 1;
        if observed.sleep_state(instance).is_some() {
            status.asleep += 1;
        }
        if env.record.target().is_some_and(|target| state.is_as_of(instance, target)) {
            status.current += 1;
        }
        if has_route && edge_generation.is_some_and(|generation| generation >= instance.routed) {
            status.routed += 1;
        }
    }
}

/// Whether an instance was released on an offline node. Its agent may never report that it has stopped.
fn is_given_up(state: &State, instance: &Instance) -> bool {
    instance.released && state.nodes.get(&instance.node).is_none_or(|node| node.health == NodeHealth::Offline)
}

/// Whether it has crashed or cannot start.
fn is_failing(instance: &Instance) -> bool {
    let starting = instance.is_live() && instance.state != InstanceState::Ready;
    // Every hand-over of a volume has this wait.
    let has_fault = instance.obstacle().is_some_and(|(reason, _)| reason != Reason::VolumeInUse);
    instance.state == InstanceState::Failed || (starting && has_fault)
}

/// The newest plan that an edge has applied.
fn newest_edge_generation(observed: &Observed) -> Option<Generation> {
    observed.nodes.values().filter_map(|node| node.edge.as_ref()).map(|edge| edge.generation).max()
}

/// The verdict on an environment, and where its instances can run.
pub(crate) fn explanation(read: &Read, env: &EnvironmentRef) -> Result<Explanation> {
    let snapshot = &Snapshot::of(read);

    // The rows name all nodes, with what is free on each, so only a caller who may list nodes gets them.
    let may_list_nodes = read.caller.may(&read.state, Permission::ReadServer, &RoleScope::Cluster);
    let mut placement = Vec::new();
    if may_list_nodes && read.http.core.leads() {
        for candidate in plan::candidates(&snapshot.state, env.id, &snapshot.observed, snapshot.now) {
            let plan::Candidate { process, node, instances, why } = candidate;
            placement.push(holdfast_api::PlacementRow { process, node, instances, why });
        }
    }

    let verdict = verdict(read, snapshot, env)?;
    Ok(Explanation { placement, ..to_api(env, verdict) })
}
