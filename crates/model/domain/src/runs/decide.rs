//! Decisions about runs.

use super::{
    Cause, NewRun, Run, RunCommand, RunEvent, RunRefusal, builds, deploy_tasks::Migration,
    lent_volumes::Loan, schedule::Due, withdrawn,
};
use crate::{
    decide::{Context, Decision, Rejection, at_most, check_quotas, conflict, done, missing},
    environments::check_env_exists,
    event::Event,
    instances::decide::{Placement, place},
    state::{InstanceState, State},
};
use holdfast_types::{
    DeployId, DurationMs, EnvId, InstanceId, Name, NodeId, ReleaseId, limits,
    manifest::Task,
    run::{Attached, Outcome, RunEnd, RunVolumes},
};

/// Runs of one environment that wait or run at once, besides that of a deploy.
const OPEN_RUNS_MAX: usize = 32;
/// Bytes of the command of a run.
const COMMAND_BYTES: usize = 16 << 10;

/// Decides a command about runs, which are one-off executions of a task, a command or a build.
pub(crate) fn decide(state: &State, command: &RunCommand, context: &Context) -> Result<Decision, Rejection> {
    let events = match command {
        RunCommand::Start { env, name, command, skips_entrypoint, timeout, attached, volumes } => {
            let options = StartOptions {
                command,
                skips_entrypoint: *skips_entrypoint,
                timeout: *timeout,
                attached: *attached,
                volumes: *volumes,
            };
            return start(state, *env, name, options, context);
        }
        RunCommand::Build { org, label, push } => return builds::start(state, *org, label, *push, context),
        RunCommand::PlaceBuild { run, node, limits } => {
            builds::place(state, (*run, find(state, *run)?), *node, *limits, context)?
        }
        RunCommand::Stop { run, why } => return stop(state, *run, why),
        RunCommand::Confirm { run, outcome } => return confirm(state, *run, *outcome),
        RunCommand::Migrate { deploy, task } => migrate(state, *deploy, task, context)?,
        RunCommand::Schedule { env, task } => schedule(state, *env, task, context)?,
        RunCommand::Place { run, node } => place_run(state, *run, *node, context)?,
        RunCommand::Withdraw { run, why } => {
            if find(state, *run)?.may_start() {
                vec![withdrawn(*run, why)]
            } else {
                Vec::new()
            }
        }
        RunCommand::Lose { run, why } => {
            let has_ended = find(state, *run)?.end.is_some();
            if has_ended {
                Vec::new()
            } else {
                vec![Event::Run(RunEvent::Judged { run: *run, end: RunEnd::new(Outcome::Unknown, why) })]
            }
        }
        RunCommand::Alert { env, task } => alert(state, *env, task),
    };
    Ok(done(events, "noted"))
}

impl State {
    /// The deploy whose release and secrets a run gets now. If nothing has served yet, a request gets those that were
    /// tried last, so that a user can find out why they failed.
    pub fn deploy_for(&self, env: EnvId, cause: Cause) -> Option<DeployId> {
        let env = self.envs.get(&env)?;
        match cause {
            Cause::Deploy => self.placed_for(env).filter(|id| env.rolling == Some(*id)),
            Cause::Schedule(_) => env.serving,
            Cause::Request => env.serving.or(env.latest),
        }
    }

    /// The deploy and the release that a run would be placed for; none if it is no longer wanted.
    pub(crate) fn target_of(&self, run: &Run) -> Option<(DeployId, ReleaseId)> {
        let NewRun { env, name, cause, command, .. } = &run.of;
        let deploy = self.deploy_for(*env, *cause)?;
        let release = self.deploys.get(&deploy)?.release;
        let manifest = &self.releases.get(&release)?.manifest;
        let is_wanted = match cause {
            Cause::Deploy => {
                release == run.of.release && self.unmigrated(*env, release, manifest).contains(&name)
            }
            Cause::Schedule(_) => manifest.tasks.get(name).is_some_and(|task| task.schedule.is_some()),
            Cause::Request if command.is_empty() => manifest.tasks.contains_key(name),
            // The run's user was checked for the image and the configuration of that release only.
            Cause::Request if run.is_pending() => release == run.of.release,
            Cause::Request => manifest.workload(name).is_some(),
        };
        is_wanted.then_some((deploy, release))
    }

    /// The run that has to end before this one is placed: an earlier one that waits, or any that may be running.
    pub(crate) fn blocking_run(&self, id: InstanceId, run: &Run) -> Option<(InstanceId, &Run)> {
        let task = self.task_of(run)?;
        let earlier = self.runs.of(run.of.env).take_while(|(other_id, _)| *other_id != id);
        let placed =
            self.runs.of(run.of.env).filter(|(other_id, other)| *other_id != id && other.node.is_some());

        placed.chain(earlier).find(|(other_id, other)| {
            let are_migrations = self.is_migration(run) && self.is_migration(other);
            let is_same_task = other.of.name == run.of.name && other.of.command.is_empty();
            let is_excluded = are_migrations || (is_same_task && !task.overlap);
            is_excluded && self.is_open(*other_id, other)
        })
    }

    /// Rejects another run of an environment, which is that of this task if it has one.
    fn check_open_runs(&self, env: EnvId, name: &Name, task: Option<&Task>) -> Result<(), Rejection> {
        let open_runs: Vec<(InstanceId, &Run)> =
            self.runs.of(env).filter(|(id, run)| self.is_open(*id, run)).collect();

        let forbids_overlap = task.is_some_and(|task| !task.overlap);
        let same_task = open_runs.iter().find(|(_, run)| run.of.name == *name && run.of.command.is_empty());
        if forbids_overlap && let Some(&(run, earlier)) = same_task {
            let task = name.clone();
            let refusal = if earlier.is_pending() {
                RunRefusal::StillPending { task }
            } else {
                RunRefusal::Overlap { task, run }
            };
            return Err(refusal.into());
        }
        at_most("runs of one environment at a time", open_runs.len() + 1, OPEN_RUNS_MAX)
    }
}

fn find(state: &State, id: InstanceId) -> Result<&Run, Rejection> {
    state.runs.get(id).ok_or_else(|| missing(format!("run {id}")))
}

/// Builds the record for the first attempt at running the task or process `name`.
///
/// `cause` determines the release in which `name` is looked up. If `name` is a task, its definition is returned too.
fn first_attempt<'a>(
    state: &'a State,
    env: EnvId,
    name: &Name,
    cause: Cause,
) -> Result<(NewRun, Option<&'a Task>), Rejection> {
    check_env_exists(state, env)?;
    let deploy = state.deploy_for(env, cause).and_then(|id| state.deploys.get(&id));
    let Some(release) = deploy.map(|deploy| deploy.release) else {
        return Err(conflict(
            format!("environment {}", state.env_label(env)),
            "not deployed yet",
            "run this",
        ));
    };

    let manifest = &state.releases[&release].manifest;
    if manifest.workload(name).is_none() {
        let names: Vec<&str> = manifest.workloads().map(|(name, _)| name.as_str()).collect();
        let available = names.join(", ");
        // `missing` completes this sentence with "does not exist".
        return Err(missing(format!("this app has {available}, but a task or process named {name}")));
    }

    let task = manifest.tasks.get(name);
    let new = NewRun {
        env,
        name: name.clone(),
        release,
        cause,
        attempt: 1,
        command: Vec::new(),
        skips_entrypoint: false,
        attached: None,
        volumes: None,
        timeout: task.map_or(Task::TIMEOUT, Task::timeout),
        start_within: task.map_or(Task::START_WITHIN, Task::start_within),
        build: None,
    };
    Ok((new, task))
}

/// The events of a run that the platform creates. One that a quota forbids fails, so that users learn of it.
fn create(state: &State, new: NewRun, context: &Context) -> Vec<Event> {
    let run = InstanceId::from_parts(context.now, context.random_bits(0));
    let mut events = vec![Event::Run(RunEvent::Created { run, new })];
    if let Err(refusal) = check_quotas(state, &events, context) {
        events.push(withdrawn(run, &refusal.to_string()));
    }
    events
}

/// What a user has chosen for a run.
struct StartOptions<'a> {
    command: &'a [String],
    skips_entrypoint: bool,
    timeout: Option<DurationMs>,
    attached: Option<Attached>,
    volumes: Option<RunVolumes>,
}

/// Starts a run at a user's request. It executes the task `name`, or a custom command with the image and settings of
/// the task or process `name`.
fn start(
    state: &State,
    env: EnvId,
    name: &Name,
    options: StartOptions<'_>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let StartOptions { command, skips_entrypoint, timeout, attached, volumes } = options;
    let (mut new, task) = first_attempt(state, env, name, Cause::Request)?;

    if task.is_none() && command.is_empty() {
        return Err(RunRefusal::NoCommand { name: name.clone() }.into());
    }
    if skips_entrypoint && command.is_empty() {
        let why = "is needed to run without the entry point";
        return Err(Rejection::Invalid { what: "a command".to_owned(), why });
    }
    at_most("arguments of a command", command.len(), limits::ARGUMENTS)?;
    at_most("bytes of a command", command.iter().map(String::len).sum(), COMMAND_BYTES)?;
    if command.iter().any(|word| word.contains('\0')) {
        return Err(Rejection::Invalid { what: "the command".to_owned(), why: "contains a NUL character" });
    }
    if timeout.is_some_and(|timeout| !Task::TIMEOUTS.contains(&timeout)) {
        return Err(Rejection::Invalid { what: "the timeout".to_owned(), why: "must be 1s to 7d" });
    }

    // A task's rule against overlapping runs does not apply to custom commands.
    let has_command = !command.is_empty();
    let task_to_run = if has_command { None } else { task };
    state.check_open_runs(env, name, task_to_run)?;

    new.attached = attached;
    new.timeout = timeout.unwrap_or(new.timeout);
    if has_command {
        new.command = command.to_vec();
        new.skips_entrypoint = skips_entrypoint;
        new.volumes = volumes;
    }

    // The run may be able to borrow the volumes of a process.
    if let Some(loan) = Loan::of(&new, &state.releases[&new.release].manifest) {
        // For a custom command, the user must choose whether to mount the volumes. With them, the process has to stop.
        // Without them, anything that the command writes is lost.
        if has_command && volumes.is_none() {
            let process = loan.lender.process.clone();
            let record = &state.envs[&env];
            let is_scaled_to_zero = state.scale_of(record).get(&process) == Some(&0);
            if record.stopped.contains(&process) || is_scaled_to_zero {
                return Err(RunRefusal::VolumesOfStoppedUndecided { process }.into());
            }
            return Err(RunRefusal::VolumesUndecided { process }.into());
        }
        loan.check_replicas(state)?;
    }

    let run = InstanceId::from_parts(context.now, context.random_bits(0));
    let decision = done(vec![Event::Run(RunEvent::Created { run, new })], format!("started {name} as {run}"));
    Ok(decision.with_env(state.envs[&env].app, env))
}

/// The events that end a run at once. None if nothing of it waits or runs.
fn stopping(state: &State, id: InstanceId, run: &Run, why: &str) -> Vec<Event> {
    let is_placed = state
        .instances
        .get(&id)
        .is_some_and(|instance| instance.may_go(InstanceState::Draining) && !instance.released);

    let mut events = Vec::new();
    if is_placed || run.is_pending() {
        events.push(withdrawn(id, why));
    }
    if is_placed {
        events.push(Event::InstanceDraining { instance: id });
        events.push(Event::InstanceReleased { instance: id, forced: false });
    }
    events
}

fn stop(state: &State, id: InstanceId, why: &str) -> Result<Decision, Rejection> {
    let run = find(state, id)?;
    let events = stopping(state, id, run, why);
    let summary =
        format!("run {id} {}", if events.is_empty() { "has ended or is stopping" } else { "stops" });
    Ok(done(events, summary).with_env(state.envs[&run.of.env].app, run.of.env))
}

fn confirm(state: &State, id: InstanceId, outcome: Outcome) -> Result<Decision, Rejection> {
    let run = find(state, id)?;
    let why = "confirmed by a user";
    if run.outcome() != Some(Outcome::Unknown) {
        return Err(conflict(format!("run {id}"), "not unknown", "be confirmed"));
    }
    if !matches!(outcome, Outcome::Succeeded | Outcome::Failed) {
        return Err(Rejection::Invalid {
            what: "the outcome".to_owned(),
            why: "must be failed or succeeded",
        });
    }
    let mut events = stopping(state, id, run, why);
    if events.is_empty() {
        events.push(withdrawn(id, why));
    }
    events.push(Event::Run(RunEvent::Judged { run: id, end: RunEnd::new(outcome, why) }));
    Ok(done(events, format!("confirmed run {id}")).with_env(state.envs[&run.of.env].app, run.of.env))
}

fn migrate(state: &State, deploy: DeployId, task: &Name, context: &Context) -> Result<Vec<Event>, Rejection> {
    let Some(env) = state.deploys.get(&deploy).map(|deploy| deploy.env) else {
        return Err(not_waiting_for(deploy, task));
    };
    if state.deploy_for(env, Cause::Deploy) != Some(deploy) {
        return Err(not_waiting_for(deploy, task));
    }

    let (new, _) = first_attempt(state, env, task, Cause::Deploy)?;
    let manifest = &state.releases[&new.release].manifest;
    let is_needed = state.unmigrated(env, new.release, manifest).contains(&task);
    match state.migration(env, new.release, task) {
        Migration::Due { attempt } if is_needed => Ok(create(state, NewRun { attempt, ..new }, context)),
        _ => Err(not_waiting_for(deploy, task)),
    }
}

fn not_waiting_for(deploy: DeployId, task: &Name) -> Rejection {
    conflict(format!("deploy {deploy}"), format!("not waiting for {task}"), "run it")
}

/// Creates the next run of a scheduled task, if a retry or a scheduled time is due.
///
/// Scheduled times that are too far in the past, or at which the task may not start, are recorded as missed.
fn schedule(state: &State, env: EnvId, name: &Name, context: &Context) -> Result<Vec<Event>, Rejection> {
    if let Some(failed) = state.retry_due(env, name) {
        let (new, _) = first_attempt(state, env, name, Cause::Schedule(context.now))?;
        let NewRun { cause, attempt: failed_attempt, .. } = failed.of;
        let retry = NewRun { cause, attempt: failed_attempt + 1, ..new };
        return Ok(create(state, retry, context));
    }
    let Some(Due { missed, instant }) = state.due(env, name, context.now) else { return Ok(Vec::new()) };

    let mut events = Vec::new();
    if let Some((first, through)) = missed {
        let (new, _) = first_attempt(state, env, name, Cause::Schedule(first))?;
        let run = InstanceId::from_parts(context.now, context.random_bits(1));
        let why = format!("no server could start it from {first} to {through}");
        events.push(Event::Run(RunEvent::Missed { run, new, through, why }));
    }

    if let Some(instant) = instant {
        let (new, task) = first_attempt(state, env, name, Cause::Schedule(instant))?;
        match state.check_open_runs(env, name, task) {
            Ok(()) => {
                // `start_within` counts from the scheduled time, so the run gets only what is left of it.
                let time_left = instant.plus(new.start_within).since(context.now);
                events.extend(create(state, NewRun { start_within: time_left, ..new }, context));
            }
            Err(refusal) => {
                let run = InstanceId::from_parts(context.now, context.random_bits(2));
                events.push(Event::Run(RunEvent::Missed {
                    run,
                    new,
                    through: instant,
                    why: refusal.to_string(),
                }));
            }
        }
    }
    Ok(events)
}

/// Places a run. A run that a quota has no room for any more fails, so that users learn of it.
fn place_run(
    state: &State,
    id: InstanceId,
    node: NodeId,
    context: &Context,
) -> Result<Vec<Event>, Rejection> {
    let run = find(state, id)?;
    let is_due = run.is_pending() && state.blocking_run(id, run).is_none();
    let (deploy, release) = match state.target_of(run) {
        Some(target) if is_due => target,
        _ => return Err(conflict(format!("run {id}"), "not waiting for a node", "be placed")),
    };

    let placement = Placement { instance: id, env: run.of.env, process: &run.of.name, release, deploy, node };
    let events = match Loan::of(&run.of, &state.releases[&release].manifest) {
        Some(loan) => loan.place(state, placement, context)?,
        None => place(state, placement)?,
    };
    match check_quotas(state, &events, context) {
        Ok(()) => Ok(events),
        Err(refusal) => Ok(vec![withdrawn(id, &refusal.to_string())]),
    }
}

fn alert(state: &State, env: EnvId, task: &Name) -> Vec<Event> {
    let raised = state.runs.alert(env, task);
    let task = task.clone();
    let event = match state.finding(env, &task) {
        Some((alert, text, _)) if raised != Some(alert) => RunEvent::AlertRaised { env, task, alert, text },
        None if raised.is_some() => RunEvent::AlertCleared { env, task },
        _ => return Vec::new(),
    };
    vec![Event::Run(event)]
}
