//! Tasks of an environment, and their runs.

use crate::exec;
use holdfast_api::{
    Page, RunCause, RunConfirmRequest, RunRequest, RunRow, RunState, TaskRow, TaskSelection, TaskTrigger,
};
use holdfast_domain::{
    Command, DeployCommand, State, plan,
    runs::{Cause, NewRun, Run, RunCommand},
};
use holdfast_server_http::{
    Caller, FromPath, Order, PathParams, Read, Result, Write, lookup::EnvironmentRef, missing, page,
};
use holdfast_types::{
    InstanceId,
    run::{Attached, Outcome},
};

/// A run that a path names.
pub(crate) struct RunRef {
    pub(crate) id: InstanceId,
    pub(crate) record: Run,
}

impl FromPath for RunRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let env = EnvironmentRef::find(state, caller, path)?;
        let text = &path["run"];
        let Some((id, run)) = state.runs.of(env.id).find(|(id, _)| text.parse() == Ok(*id)) else {
            return Err(missing(format_args!("run {text}")).with_hint("holdfast tasks runs"));
        };
        Ok(Self { id, record: run.clone() })
    }
}

/// `GET …/tasks`: the tasks of the release that a requested run would use.
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<Page<TaskRow>> {
    let state = &read.state;
    let release = state.release_of(state.deploy_for(env.id, Cause::Request));

    let mut rows = Vec::new();
    for (name, task) in release.into_iter().flat_map(|release| &release.manifest.tasks) {
        let last = state.runs.of(env.id).rfind(|(_, run)| run.of.name == *name && run.of.command.is_empty());
        let trigger = match (&task.schedule, task.when) {
            (Some(schedule), _) => TaskTrigger::Schedule {
                cron: schedule.to_string(),
                timezone: task.timezone.as_deref().unwrap_or("UTC").to_owned(),
            },
            (None, Some(_)) => TaskTrigger::Deploy,
            (None, None) => TaskTrigger::Request,
        };
        let row = TaskRow {
            name: name.clone(),
            trigger,
            next: state.next_instant(env.id, name),
            paused: env.record.paused_schedules.contains(name),
            last: last.map(|(id, run)| row(&read, id, run)),
            alert: state.runs.alert(env.id, name).map(|alert| alert.name().to_owned()),
        };
        rows.push((name.to_string(), row));
    }
    Ok(read.page(rows))
}

/// `POST …/schedules/pause`
pub(crate) async fn pause_schedule(write: Write<TaskSelection>, env: EnvironmentRef) -> Result<Command> {
    Ok(Command::Deploy(DeployCommand::PauseSchedule { env: env.id, task: write.body.task }))
}

/// `POST …/schedules/resume`
pub(crate) async fn resume_schedule(write: Write<TaskSelection>, env: EnvironmentRef) -> Result<Command> {
    Ok(Command::Deploy(DeployCommand::ResumeSchedule { env: env.id, task: write.body.task }))
}

/// `GET …/runs`, newest first.
pub(crate) async fn runs(read: Read, env: EnvironmentRef) -> Result<Page<RunRow>> {
    let rows = read.state.runs.of(env.id).map(|(id, run)| (id.to_string(), row(&read, id, run)));
    Ok(page(rows, &read.query, Order::Descending))
}

/// `GET …/runs/{run}`
pub(crate) async fn show(read: Read, run: RunRef) -> Result<RunRow> {
    Ok(row(&read, run.id, &run.record))
}

/// `POST …/runs`
pub(crate) async fn start(write: Write<RunRequest>, env: EnvironmentRef) -> Result<Command> {
    let state = &write.state;
    let RunRequest { name, command, skips_entrypoint, timeout, attached, terminal, volumes } = write.body;
    let name = match name {
        Some(name) => name,
        None => exec::process_of(state, &env, None)?,
    };
    let attachment = if terminal { Attached::Terminal } else { Attached::Pipes };
    let attached = attached.then_some(attachment);
    Ok(Command::Run(RunCommand::Start {
        env: env.id,
        name,
        command,
        skips_entrypoint,
        timeout,
        attached,
        volumes,
    }))
}

/// `POST …/runs/{run}/stop`
pub(crate) async fn stop(_: Write, run: RunRef) -> Result<Command> {
    Ok(Command::Run(RunCommand::Stop { run: run.id, why: "stopped on request".to_owned() }))
}

/// `POST …/runs/{run}/confirm`
pub(crate) async fn confirm(write: Write<RunConfirmRequest>, run: RunRef) -> Result<Command> {
    let outcome = match write.body.outcome {
        RunState::Succeeded => Outcome::Succeeded,
        RunState::Failed => Outcome::Failed,
        _ => Outcome::Unknown,
    };
    Ok(Command::Run(RunCommand::Confirm { run: run.id, outcome }))
}

/// The state of a run, as users see it.
pub(crate) fn state_of(run: &Run) -> RunState {
    match run.outcome() {
        Some(Outcome::Succeeded) => RunState::Succeeded,
        Some(Outcome::Failed) => RunState::Failed,
        Some(Outcome::Unknown) => RunState::Unknown,
        Some(Outcome::Missed) => RunState::Missed,
        None if run.started.is_some() => RunState::Running,
        None if run.is_pending() => RunState::Pending,
        None => RunState::Starting,
    }
}

/// Describes a run for the API.
fn row(read: &Read, id: InstanceId, run: &Run) -> RunRow {
    let state = &read.state;
    let NewRun { name, release, cause, attempt, command, .. } = &run.of;
    let (cause, instant) = match cause {
        Cause::Deploy => (RunCause::Deploy, None),
        Cause::Schedule(instant) => (RunCause::Schedule, Some(*instant)),
        Cause::Request => (RunCause::Request, None),
    };

    // The detail says how the run has ended, or what keeps it from starting.
    let detail = match &run.end {
        Some(end) => Some(end.detail.clone()),
        None if run.may_start() => {
            let (observed, now) = read.http.core.observed();
            plan::run_wait(state, &observed, now, id)
        }
        None => None,
    };

    RunRow {
        id,
        name: name.clone(),
        cause,
        instant,
        attempt: *attempt,
        release: state.releases.get(release).map_or(0, |release| u64::from(release.number)),
        command: command.clone(),
        node: run.node.and_then(|node| Some(state.nodes.get(&node)?.name.clone())),
        state: state_of(run),
        exit_code: run.end.as_ref().and_then(|end| end.code),
        detail,
        created: run.created,
        started: run.started,
        ended: run.ended.map(|(at, _)| at),
    }
}
