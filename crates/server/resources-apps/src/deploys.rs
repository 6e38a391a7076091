//! Deploys of an environment.

use holdfast_api::{DeployKind as ApiKind, DeployRow, DeployStep, Deployed, FailedInstance, Page};
use holdfast_domain::{
    DeployFailure, DeployKind, State,
    memory_caps::waiting_for_room,
    plan::{self, Observed},
    runs::Cause,
    state::{Deploy, DeployState, InstanceState},
    view::DeployHistory,
};
use holdfast_server_http::{Order, Read, Result, lookup::EnvironmentRef, missing, page};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    DeployId, DurationMs, EnvId, Timestamp, answers::DeployAnswers, env_fault::EnvFault, limits,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The maximum number of notes of one kind in the status of an environment.
pub(crate) const STATUS_NOTES: usize = 16;
/// The time in which an old instance without open connections is released, after its deploy has succeeded.
const RELEASE_DELAY: DurationMs = DurationMs::from_secs(1);
/// The time for the order to stop an instance to reach its host, and for the host's report to come back.
const STOP_ROUND_TRIP: DurationMs = DurationMs::from_secs(2);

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
    let mut ids: BTreeSet<DeployId> =
        snapshot.history.envs.get(&env.id).into_iter().flatten().copied().collect();
    ids.extend(env.record.latest);

    // Rows are ordered by the event that started each deploy. A deploy that the history does not have yet is the
    // newest.
    let mut rows = Vec::new();
    for id in ids.into_iter().rev() {
        let Some(row) = row(&snapshot, id) else { continue };
        let first_step = snapshot.history.deploys.get(&id).and_then(|deploy| deploy.steps.first());
        let first_event = first_step.map_or(u64::MAX, |step| step.mark.event.get());
        rows.push((format!("{first_event:020}"), row));
    }
    Ok(page(rows, &read.query, Order::Descending))
}

/// `GET …/deploys/{deploy}`
pub(crate) async fn show(read: Read, env: EnvironmentRef) -> Result<DeployRow> {
    let text = &read.path["deploy"];
    let snapshot = Snapshot::of(&read);
    if let Ok(id) = text.parse()
        && env_of(&snapshot, id) == Some(env.id)
        && let Some(row) = row(&snapshot, id)
    {
        return Ok(row);
    }
    Err(missing(format_args!("deploy {text}")))
}

fn env_of(snapshot: &Snapshot, id: DeployId) -> Option<EnvId> {
    match snapshot.state.deploys.get(&id) {
        Some(deploy) => Some(deploy.env),
        None => snapshot.history.deploys.get(&id).map(|deploy| deploy.env),
    }
}

/// Finds the deploy that brought the release which serves in an environment.
pub(crate) fn serving(Snapshot { state, history, .. }: &Snapshot, env: EnvId) -> Option<Deployed> {
    let serving_id = state.envs.get(&env)?.serving?;
    let serving = state.deploys.get(&serving_id)?;
    let release = u64::from(state.releases.get(&serving.release)?.number);

    // The history may lag behind the state, and then does not know the author yet.
    let mut origin = Deployed { release, deploy: serving_id, by: "unknown".to_owned(), at: serving.started };

    // Restarts and changes of secrets keep the release, so go back past them to the apply or the rollback.
    let newest_first = history.envs.get(&env).into_iter().flatten().rev();
    for &id in newest_first.skip_while(|id| **id != serving_id) {
        let Some(deploy) = history.deploys.get(&id) else { continue };
        if id != serving_id && deploy.state != DeployState::Succeeded {
            continue;
        }
        if deploy.release != serving.release {
            break;
        }

        origin = Deployed { release, deploy: id, by: name_of(state, deploy.by), at: started(deploy) };
        if matches!(deploy.kind, DeployKind::Apply | DeployKind::Rollback) {
            break;
        }
    }
    Some(origin)
}

/// When a deploy of the history started.
pub(crate) fn started(deploy: &holdfast_domain::view::DeployRow) -> Timestamp {
    deploy.steps.first().map(|step| step.mark.at).unwrap_or_default()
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
    let recorded = snapshot.history.deploys.get(&id);
    let deploy = match snapshot.state.deploys.get(&id) {
        Some(deploy) => deploy.as_ref().clone(),
        None => from_view(recorded?),
    };
    let last_step = recorded.and_then(|recorded| recorded.steps.last());
    let ended = last_step.filter(|step| !step.state.is_active()).map(|step| step.mark.at);
    Some(row_of(snapshot, id, &deploy, ended))
}

fn from_view(recorded: &holdfast_domain::view::DeployRow) -> Deploy {
    Deploy {
        env: recorded.env,
        release: recorded.release,
        kind: recorded.kind,
        only: None,
        reopens: false,
        state: recorded.state,
        started: started(recorded),
        deadline: recorded.deadline,
        attempts: recorded.attempts,
        failures: 0,
        crashes: 0,
        last_failure: None,
        failure: recorded.failure.clone(),
        ended: None,
        secrets: None,
        scale: Default::default(),
        sequence: 0,
    }
}

/// Describes a deploy for the API, with the reason why it has failed or what it waits for.
fn row_of(snapshot: &Snapshot, id: DeployId, deploy: &Deploy, ended: Option<Timestamp>) -> DeployRow {
    let Snapshot { state, history, observed, now } = snapshot;
    let release = state.releases.get(&deploy.release);
    let kind = match deploy.kind {
        DeployKind::Apply => ApiKind::Deploy,
        DeployKind::Rollback => ApiKind::Rollback,
        DeployKind::Restart => ApiKind::Restart,
        DeployKind::Secrets => ApiKind::Secrets,
    };

    let answers = match &deploy.failure {
        Some(DeployFailure::Answers(regression)) => Some(DeployAnswers::Regression(regression.clone())),
        _ => plan::deploy_answers(state, id, observed, *now),
    };

    let is_latest = state.envs.get(&deploy.env).is_some_and(|env| env.latest == Some(id));
    let reason = if deploy.failure.is_some() {
        deploy.failure_description()
    } else if deploy.state.is_active() && is_latest {
        let lines = plan::explain(state, deploy.env, observed, *now);
        let deploy_line = lines.iter().find(|line| matches!(line.fault, EnvFault::Deploy { .. }));
        deploy_line.map(|line| line.fault.why())
    } else if deploy.crashes > 0 {
        Some(describe_crashes(deploy))
    } else {
        answers.as_ref().map(describe_answers)
    };

    let superseded_by = match deploy.failure {
        Some(DeployFailure::Superseded { by }) => Some(by),
        _ => None,
    };
    let advice = match superseded_by {
        Some(by) => Some(format!("holdfast wait {by}")),
        None if deploy.state == DeployState::Succeeded
            && answers.is_some()
            && deploy.kind != DeployKind::Rollback =>
        {
            plan::undo_hint(state, id)
        }
        None => plan::rollback_hint(state, id),
    };

    DeployRow {
        id,
        kind,
        by: history.deploys.get(&id).map(|recorded| name_of(state, recorded.by)).unwrap_or_default(),
        release: state.release_number(deploy.env, deploy.release).map_or(0, u64::from),
        state: state_to_api(deploy.state),
        started: deploy.started,
        deadline: deploy.deadline,
        ended,
        failures: deploy.failures,
        attempts: deploy.attempts,
        reason,
        way_back: advice,
        stable: release.map(|release| release.manifest.deploy.settling()).unwrap_or_default(),
        last_failed: deploy.last_failure.as_ref().map(|last| FailedInstance {
            id: last.instance,
            reason: last.reason,
            detail: last.detail.clone(),
        }),
        superseded_by,
        answers,
        killed: kills(history, id),
        stopping: if is_latest { count_stopping(state, deploy, *now) } else { 0 },
        steps: steps(state, id, deploy),
        waits: plan::deploy_waits(state, id, observed, *now),
    }
}

/// One sentence for each process whose old instances a deploy had to kill.
fn kills(history: &DeployHistory, id: DeployId) -> Vec<String> {
    let bars = history.deploys.get(&id).into_iter().flat_map(|deploy| &deploy.timeline.bars);
    let mut by_process = BTreeMap::new();
    for bar in bars.filter(|bar| bar.is_old) {
        if let Some(detail) = &bar.reason {
            let process = &bar.placed.process;
            by_process.insert(process, format!("an old instance of {process} {detail}"));
        }
    }
    by_process.into_values().collect()
}

/// The old instances whose end is worth a client's wait, after a deploy has succeeded. An instance with open connections
/// or with a long `stop_grace` may take minutes, so neither counts for long.
fn count_stopping(state: &State, deploy: &Deploy, now: Timestamp) -> u32 {
    let Some(ended) = deploy.ended.filter(|_| deploy.state == DeployState::Succeeded) else { return 0 };

    let mut count = 0;
    for (_, instance) in state.replicas_of(deploy.env) {
        let declared =
            state.releases.get(&instance.release).and_then(|it| it.manifest.workload(&instance.process));
        let grace = declared.map_or(limits::STOP_GRACE, |process| process.stop_grace.min(limits::STOP_GRACE));
        let wait_end = if instance.released {
            ended.plus(grace).plus(STOP_ROUND_TRIP)
        } else {
            ended.plus(RELEASE_DELAY)
        };
        if instance.state == InstanceState::Draining && now < wait_end {
            count += 1;
        }
    }
    count
}

/// Describes what is wrong with the answers of a deploy that has succeeded.
fn describe_answers(answers: &DeployAnswers) -> String {
    match answers.hint() {
        Some(hint) => format!("it succeeded, but {answers}; {hint}"),
        None => format!("it succeeded, but {answers}"),
    }
}

/// Describes the crashes after a deploy had succeeded.
fn describe_crashes(deploy: &Deploy) -> String {
    let last = match &deploy.last_failure {
        Some(failure) => format!("; the last time it {}", failure.reason.predicate(&failure.detail)),
        None => String::new(),
    };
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
    let runs = state.runs.of(deploy.env).filter(|(_, run)| {
        let is_of_release = run.of.cause == Cause::Deploy && run.of.release == deploy.release;
        let ended_earlier = run.ended.is_some_and(|(ended, _)| ended < deploy.started);
        let began_later = deploy.ended.is_some_and(|ended| run.created > ended);
        is_of_release && !ended_earlier && !began_later
    });
    runs.map(|(id, run)| DeployStep::Task {
        task: run.of.name.clone(),
        run: id,
        state: crate::tasks::state_of(run),
    })
}

/// Lists the steps that a deploy has taken so far, followed by its next step.
fn steps(state: &State, id: DeployId, deploy: &Deploy) -> Vec<DeployStep> {
    let mut placed = 0;
    let mut ready = 0;
    let mut draining = 0;
    for (_, instance) in state.replicas_of(deploy.env) {
        if instance.is_live() && state.is_as_of(instance, id) {
            placed += 1;
            if state.counts_as_ready(instance) {
                ready += 1;
            }
        }
        if instance.deploy != id && instance.state == InstanceState::Draining {
            draining += 1;
        }
    }

    // Stopped processes need no instances.
    let stopped = state.envs.get(&deploy.env).map(|env| env.stopped.clone()).unwrap_or_default();
    let replica_counts = stopped.limit(deploy.scale.clone());
    let desired: u32 = replica_counts.values().sum();

    let mut steps = vec![DeployStep::Decided { at: deploy.started }];
    steps.extend(migrations(state, deploy));
    let has_begun_rolling = deploy.state >= DeployState::Rolling;
    if has_begun_rolling {
        steps.push(DeployStep::Instances { ready, desired, placed });
    }
    if deploy.failures > 0 {
        steps.push(DeployStep::Failures { failures: deploy.failures, attempts: deploy.attempts });
    }
    if draining > 0 {
        steps.push(DeployStep::Draining { count: draining });
    }
    steps.extend(handovers(state, id, deploy));

    if matches!(deploy.state, DeployState::Started | DeployState::Rolling)
        && let Some(shortage) = waiting_for_room(state, deploy.env)
    {
        steps.push(DeployStep::WaitForRoom { process: shortage.process, memory: shortage.memory });
    }
    steps.push(next_step(state, deploy));
    steps
}

fn next_step(state: &State, deploy: &Deploy) -> DeployStep {
    let missing_secrets = state.missing_secrets(deploy);
    if !missing_secrets.is_empty() {
        return DeployStep::SetSecrets { names: missing_secrets.into_iter().collect() };
    }

    match deploy.state {
        DeployState::Started => DeployStep::Place,
        DeployState::Rolling => {
            let release = state.releases.get(&deploy.release);
            let stable = release.map(|release| release.manifest.deploy.settling()).unwrap_or_default();
            DeployStep::CutOver { stable }
        }
        DeployState::Cutover => DeployStep::Drain,
        DeployState::Succeeded => DeployStep::Done,
        DeployState::Failed => DeployStep::GivenUp { detail: plan::serves(state, deploy.env) },
    }
}
