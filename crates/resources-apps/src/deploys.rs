//! Deploys of an environment.

use holdfast_api::{DeployKind as ApiKind, DeployRow, DeployStep, Deployed, FailedInstance, Page};
use holdfast_domain::{
    DeployFailure, DeployKind, State,
    memory_caps::waiting_for_room,
    plan::{self, Observed},
    runs::Cause,
    state::{Deploy, DeployState, Instance, InstanceState},
    view::DeployHistory,
};
use holdfast_server_http::{Order, Read, Result, lookup::EnvironmentRef, missing, page};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{DeployId, EnvId, Timestamp, env_fault::EnvFault};
use std::{collections::BTreeSet, sync::Arc};

/// Such lines in the status of an environment.
pub(crate) const STATUS_NOTES: usize = 16;

/// What the status of environments and deploys is made from.
pub(crate) struct Snapshot {
    pub(crate) state: Arc<State>,
    /// Has the deploys that the state has forgotten.
    pub(crate) history: DeployHistory,
    pub(crate) observed: Observed,
    pub(crate) now: Timestamp,
}

impl Snapshot {
    pub(crate) fn of(read: &Read) -> Self {
        let (observed, now) = read.http.core.observed();
        let history = read.http.core.with_views(|views| views.deploys().clone());
        Self { state: read.state.clone(), history, observed, now }
    }
}

/// `GET …/deploys`, newest first.
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<Page<DeployRow>> {
    let snapshot = Snapshot::of(&read);
    let known = snapshot.history.envs.get(&env.id);
    let mut ids: BTreeSet<DeployId> = known.into_iter().flatten().copied().collect();
    ids.extend(env.record.latest);
    // By the event that started each. One that the view does not have yet is the newest.
    let started = |id: &DeployId| Some(snapshot.history.deploys.get(id)?.steps.first()?.mark.event.get());
    let rows = ids
        .into_iter()
        .rev()
        .filter_map(|id| Some((format!("{:020}", started(&id).unwrap_or(u64::MAX)), row(&snapshot, id)?)));
    Ok(page(rows, &read.query, Order::Descending))
}

/// `GET …/deploys/{deploy}`
pub(crate) async fn show(read: Read, env: EnvironmentRef) -> Result<DeployRow> {
    let text = &read.path["deploy"];
    let snapshot = Snapshot::of(&read);
    let find = |id: DeployId| {
        let owner = snapshot.state.deploys.get(&id).map(|deploy| deploy.env);
        let owner = owner.or_else(|| Some(snapshot.history.deploys.get(&id)?.env));
        row(&snapshot, id).filter(|_| owner == Some(env.id))
    };
    text.parse().ok().and_then(find).ok_or_else(|| missing(format_args!("deploy {text}")))
}

/// The deploy that brought the release which serves in an environment.
pub(crate) fn serving(Snapshot { state, history, .. }: &Snapshot, env: EnvId) -> Option<Deployed> {
    let id = state.envs.get(&env)?.serving?;
    let deploy = state.deploys.get(&id)?;
    let release = u64::from(state.releases.get(&deploy.release)?.number);
    // The view may lag behind the state.
    let mut found = Deployed { release, deploy: id, by: "unknown".to_owned(), at: deploy.started };
    for earlier in history.envs.get(&env).into_iter().flatten().rev().skip_while(|other| **other != id) {
        let kept = history.deploys.get(earlier);
        let Some(kept) = kept.filter(|kept| *earlier == id || kept.state == DeployState::Succeeded) else {
            continue;
        };
        if kept.release != deploy.release {
            break;
        }
        found = Deployed { release, deploy: *earlier, by: name_of(state, kept.by), at: started(kept) };
        if matches!(kept.kind, DeployKind::Apply | DeployKind::Rollback) {
            break;
        }
    }
    Some(found)
}

/// When a deploy of the view started.
pub(crate) fn started(kept: &holdfast_domain::view::DeployRow) -> Timestamp {
    kept.steps.first().map(|step| step.mark.at).unwrap_or_default()
}

pub(crate) const fn state_to_api(state: DeployState) -> holdfast_api::DeployState {
    use holdfast_api::DeployState as ApiState;
    match state {
        DeployState::Started => ApiState::Started,
        DeployState::Rolling => ApiState::Rolling,
        DeployState::Cutover => ApiState::Cutover,
        DeployState::Succeeded => ApiState::Succeeded,
        DeployState::Failed => ApiState::Failed,
    }
}

/// A deploy: from the state, or from the view if the state has forgotten it.
pub(crate) fn row(snapshot: &Snapshot, id: DeployId) -> Option<DeployRow> {
    let kept = snapshot.history.deploys.get(&id);
    let deploy = match (snapshot.state.deploys.get(&id), kept) {
        (Some(deploy), _) => deploy.as_ref().clone(),
        (None, Some(kept)) => from_view(kept),
        (None, None) => return None,
    };
    let last = kept.and_then(|kept| kept.steps.last());
    let ended = last.filter(|step| !step.state.is_active()).map(|step| step.mark.at);
    Some(row_of(snapshot, id, &deploy, ended))
}

fn from_view(kept: &holdfast_domain::view::DeployRow) -> Deploy {
    Deploy {
        env: kept.env,
        release: kept.release,
        kind: kept.kind,
        only: None,
        state: kept.state,
        started: started(kept),
        deadline: kept.deadline,
        attempts: kept.attempts,
        failures: 0,
        crashes: 0,
        last_failure: None,
        failure: kept.failure.clone(),
        ended: None,
        secrets: None,
        scale: Default::default(),
        sequence: 0,
    }
}

fn row_of(snapshot: &Snapshot, id: DeployId, deploy: &Deploy, ended: Option<Timestamp>) -> DeployRow {
    let Snapshot { state, history, observed, now } = snapshot;
    let release = state.releases.get(&deploy.release);
    let kind = match deploy.kind {
        DeployKind::Apply => ApiKind::Deploy,
        DeployKind::Rollback => ApiKind::Rollback,
        DeployKind::Restart => ApiKind::Restart,
        DeployKind::Secrets => ApiKind::Secrets,
    };
    let is_latest = state.envs.get(&deploy.env).is_some_and(|env| env.latest == Some(id));
    let reason = match &deploy.failure {
        Some(_) => deploy.failure_description(),
        None if deploy.state.is_active() && is_latest => {
            let lines = plan::explain(state, deploy.env, observed, *now);
            lines
                .into_iter()
                .find(|line| matches!(line.fault, EnvFault::Deploy { .. }))
                .map(|line| line.fault.why())
        }
        None => (deploy.crashes > 0).then(|| crashes(deploy)),
    };
    DeployRow {
        id,
        kind,
        by: history.deploys.get(&id).map(|kept| name_of(state, kept.by)).unwrap_or_default(),
        release: state.release_number(deploy.env, deploy.release).map_or(0, u64::from),
        state: state_to_api(deploy.state),
        started: deploy.started,
        deadline: deploy.deadline,
        ended,
        failures: deploy.failures,
        attempts: deploy.attempts,
        reason,
        way_back: match &deploy.failure {
            Some(DeployFailure::Superseded { by }) => Some(format!("holdfast wait {by}")),
            _ => plan::rollback_hint(state, id),
        },
        stable: release.map_or_else(Default::default, |release| release.manifest.deploy.settling()),
        last_failed: deploy.last_failure.as_ref().map(|last| FailedInstance {
            id: last.instance,
            reason: last.reason,
            detail: last.detail.clone(),
        }),
        superseded_by: match deploy.failure {
            Some(DeployFailure::Superseded { by }) => Some(by),
            _ => None,
        },
        steps: steps(state, id, deploy),
        waits: plan::deploy_waits(state, id, observed, *now),
    }
}

/// The crashes after a deploy had succeeded.
fn crashes(deploy: &Deploy) -> String {
    let last = deploy.last_failure.as_ref();
    let last = last.map_or_else(String::new, |last| {
        format!("; the last time it {}", last.reason.predicate(&last.detail))
    });
    let times = if deploy.crashes == 1 { "once".to_owned() } else { format!("{} times", deploy.crashes) };
    format!("it succeeded, but an instance has stopped unexpectedly {times} since{last}")
}

/// The gaps in which volumes passed to the instances of a deploy.
fn handovers(state: &State, id: DeployId, deploy: &Deploy) -> impl Iterator<Item = DeployStep> {
    let handed = state.volumes.of_env(deploy.env).filter_map(move |(_, volume)| {
        let handover = volume.report.handover?;
        let is_own = state.instances.get(&handover.to)?.deploy == id;
        is_own.then(|| DeployStep::HandedOver { volume: volume.short_name(), gap: handover.gap })
    });
    handed.take(STATUS_NOTES)
}

/// The runs of the tasks that a deploy has waited for.
fn migrations(state: &State, deploy: &Deploy) -> impl Iterator<Item = DeployStep> {
    let own = state.runs.of(deploy.env).filter(|(_, run)| {
        (run.of.cause, run.of.release) == (Cause::Deploy, deploy.release)
            && run.ended.is_none_or(|(at, _)| at >= deploy.started)
            && deploy.ended.is_none_or(|at| run.created <= at)
    });
    own.map(|(id, run)| DeployStep::Task {
        task: run.of.name.clone(),
        run: id,
        state: crate::tasks::state_of(run),
    })
}

/// What has happened and what comes next.
fn steps(state: &State, id: DeployId, deploy: &Deploy) -> Vec<DeployStep> {
    let of_env: Vec<&Arc<Instance>> = state.replicas_of(deploy.env).map(|(_, instance)| instance).collect();
    let new = of_env.iter().filter(|instance| instance.is_live() && state.is_as_of(instance, id));
    let ready = new.clone().filter(|instance| state.counts_as_ready(instance)).count() as u32;
    let stopped = state.envs.get(&deploy.env).map(|env| env.stopped.clone()).unwrap_or_default();
    let desired: u32 = stopped.limit(deploy.scale.clone()).values().sum();
    let old = of_env.iter().filter(|instance| instance.deploy != id);
    let draining = old.filter(|instance| instance.state == InstanceState::Draining).count() as u32;
    let mut steps = vec![DeployStep::Decided { at: deploy.started }];
    steps.extend(migrations(state, deploy));
    if deploy.state >= DeployState::Rolling {
        steps.push(DeployStep::Instances { ready, desired, placed: new.count() as u32 });
    }
    if deploy.failures > 0 {
        steps.push(DeployStep::Failures { failures: deploy.failures, attempts: deploy.attempts });
    }
    if draining > 0 {
        steps.push(DeployStep::Draining { count: draining });
    }
    steps.extend(handovers(state, id, deploy));
    if matches!(deploy.state, DeployState::Started | DeployState::Rolling) {
        let shortage = waiting_for_room(state, deploy.env);
        steps.extend(shortage.map(|it| DeployStep::WaitForRoom { process: it.process, memory: it.memory }));
    }
    let missing = state.missing_secrets(deploy);
    steps.push(match deploy.state {
        _ if !missing.is_empty() => DeployStep::SetSecrets { names: missing.into_iter().collect() },
        DeployState::Started => DeployStep::Place,
        DeployState::Rolling => {
            let release = state.releases.get(&deploy.release);
            DeployStep::CutOver {
                stable: release.map(|release| release.manifest.deploy.settling()).unwrap_or_default(),
            }
        }
        DeployState::Cutover => DeployStep::Drain,
        DeployState::Succeeded => DeployStep::Done,
        DeployState::Failed => DeployStep::GivenUp { detail: plan::serves(state, deploy.env) },
    });
    steps
}
