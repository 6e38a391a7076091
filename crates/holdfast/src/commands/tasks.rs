//! `holdfast tasks`: tasks and their runs.

use super::{
    logs, process_name,
    short_ids::IdArg,
    write::Executed,
    write_progress::{self, PollError},
};
use crate::{
    args::declarations::Uses,
    context::{Context, EnvironmentName, WAIT_DEFAULT},
    failure::Failure,
    output::{self, Progress},
};
use clap::{Subcommand, ValueEnum};
use holdfast_api::{
    Code, Outcome, Problem, RunConfirmRequest, RunRequest, RunRow, RunState, TaskSelection, routes,
};
use holdfast_types::{DurationMs, EventId, InstanceId, Name, limits};
use tokio::time::Instant;

#[derive(Debug, Subcommand)]
pub enum TasksVerb {
    /// List tasks with their next and last runs
    #[command(add = Uses::READ | Uses::ENV)]
    List,
    /// List the latest runs
    #[command(add = Uses::READ | Uses::ENV)]
    Runs {
        /// Only those of this task or process
        #[arg(value_parser = process_name::parse)]
        task: Option<Name>,
    },
    /// Print the output of a run
    #[command(add = Uses::READ | Uses::ENV)]
    Logs {
        /// A run (ins_…), or a task for its last run
        run: String,
        /// Print new lines as they arrive
        #[arg(long, short)]
        follow: bool,
    },
    /// Run a task now, and wait for its end
    #[command(alias = "run")]
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Start {
        /// The task
        #[arg(value_parser = process_name::parse)]
        task: Name,
    },
    /// Stop a run; it fails, and is not retried
    #[command(add = Uses::WRITE | Uses::ENV)]
    Stop {
        /// A run (ins_…), or a task for its last run that has not ended
        run: String,
    },
    /// Pause the schedule of a task; runs that have begun go on
    #[command(add = Uses::WRITE | Uses::ENV)]
    Pause {
        /// The task
        #[arg(value_parser = process_name::parse)]
        task: Name,
    },
    /// Resume a paused schedule. The task runs again at its next scheduled time
    #[command(add = Uses::WRITE | Uses::ENV)]
    Resume {
        /// The task
        #[arg(value_parser = process_name::parse)]
        task: Name,
    },
    /// Confirm how an unknown run ended, after checking what it did
    #[command(add = Uses::WRITE | Uses::ENV)]
    Confirm {
        /// The run
        run: IdArg<InstanceId>,
        /// How it ended
        outcome: RunOutcome,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum RunOutcome {
    /// The next apply runs the task of a deploy again
    Failed,
    /// Its release does not run it again
    Succeeded,
}

/// Runs a subcommand of `tasks` for the selected environment.
pub async fn run(context: &Context, verb: Option<TasksVerb>) -> Result<(), Failure> {
    let env = context.environment()?;
    match verb.unwrap_or(TasksVerb::List) {
        TasksVerb::List => context.list(routes::TASKS, &env.names()).await,
        TasksVerb::Runs { task } => {
            let mut rows = context.rows(routes::RUNS, &env.names()).await?;
            rows.retain(|row| task.as_ref().is_none_or(|task| *task == row.name));
            output::rows(context.form, &rows, context.client.time());
            Ok(())
        }
        TasksVerb::Logs { run, follow } => {
            let id = find(context, &env, &run, "has started", |row| row.started.is_some()).await?;
            let args =
                logs::LogsArgs { instance: Some(id), tail: Some(u32::MAX), follow, ..Default::default() };
            logs::run(context, args).await
        }

        TasksVerb::Start { task } => start(context, &env, task).await,
        TasksVerb::Stop { run } => {
            let id = find(context, &env, &run, "has not ended", may_still_run).await?;
            let done = context.write(routes::RUN_STOP, &[&env.org, &env.app, &env.env, &id], &()).await?;
            write_progress::print_receipt(context, done).await
        }
        TasksVerb::Confirm { run, outcome } => confirm(context, &env, run, outcome).await,

        TasksVerb::Pause { task } => {
            let flags = env.flags();
            let summary = format!(
                "The schedule of {task} is paused until you run: holdfast tasks resume {task}{flags}"
            );
            let done = context.write(routes::SCHEDULE_PAUSE, &env.names(), &TaskSelection { task }).await?;
            write_progress::finish_with(context, None, done, &summary).await
        }
        TasksVerb::Resume { task } => {
            let summary = format!("The schedule of {task} is no longer paused.");
            let done = context.write(routes::SCHEDULE_RESUME, &env.names(), &TaskSelection { task }).await?;
            write_progress::finish_with(context, None, done, &summary).await
        }
    }
}

async fn start(context: &Context, env: &EnvironmentName, task: Name) -> Result<(), Failure> {
    let request = RunRequest {
        name: Some(task),
        command: Vec::new(),
        skips_entrypoint: false,
        timeout: None,
        attached: false,
        terminal: false,
        volumes: None,
    };
    let done = context.write(routes::RUN_START, &env.names(), &request).await?;
    finish(context, env, done).await
}

/// Records how a run has ended whose outcome is unknown.
async fn confirm(
    context: &Context,
    env: &EnvironmentName,
    run: IdArg<InstanceId>,
    outcome: RunOutcome,
) -> Result<(), Failure> {
    let outcome = match outcome {
        RunOutcome::Failed => RunState::Failed,
        RunOutcome::Succeeded => RunState::Succeeded,
    };
    let id = whole_id(context, env, run).await?;
    let request = RunConfirmRequest { outcome };
    let done = context.write(routes::RUN_CONFIRM, &[&env.org, &env.app, &env.env, &id], &request).await?;
    write_progress::print_receipt(context, done).await
}

fn may_still_run(row: &RunRow) -> bool {
    !row.state.has_ended() || row.state == RunState::Unknown
}

/// Finds the run whose id is `text`, or the newest run of the task `text` that meets a condition.
/// `condition_text` describes the condition in the error.
async fn find(
    context: &Context,
    env: &EnvironmentName,
    text: &str,
    condition_text: &str,
    condition: impl Fn(&RunRow) -> bool,
) -> Result<InstanceId, Failure> {
    if let Ok(id) = text.parse() {
        return whole_id(context, env, id).await;
    }

    let rows = context.rows(routes::RUNS, &env.names()).await?;
    if let Ok(task) = process_name::parse(text)
        && let Some(row) = rows.iter().find(|row| row.name == task && condition(row))
    {
        return Ok(row.id);
    }
    Err(Failure::new(Code::NotFound, format!("{env} has no run of {text} that {condition_text}"), runs(env)))
}

async fn whole_id(
    context: &Context,
    env: &EnvironmentName,
    run: IdArg<InstanceId>,
) -> Result<InstanceId, Failure> {
    let known =
        async { Ok(context.rows(routes::RUNS, &env.names()).await?.iter().map(|row| row.id).collect()) };
    run.resolve(&runs(env), known).await
}

fn runs(env: &EnvironmentName) -> String {
    format!("holdfast tasks runs{}", env.flags())
}

/// Waits for the run that a write started, unless `--no-wait` was given, and fails unless it succeeds.
async fn finish(context: &Context, env: &EnvironmentName, done: Executed) -> Result<(), Failure> {
    if !context.wait {
        return write_progress::print_receipt(context, done).await;
    }
    let Some(id) = done.receipt.result.run else {
        write_progress::print_receipt(context, done).await?;
        return Err(failure_after_write(Code::StillGoing, "its run could not be read".to_owned(), runs(env)));
    };

    let row = until(context, env, id, done.receipt.event, |row| row.state.has_ended()).await?;
    let short = output::handle(id);
    context.form.result(&row, || format!("Run {short} of {}: {}", row.name, row.state));
    if row.state == RunState::Succeeded {
        return Ok(());
    }

    if context.form.is_text() {
        logs::show_last(context, env, |log| log.instance == id).await;
    }
    let what = format!("run {short} of {}: {}: {}", row.name, row.state, row.detail.unwrap_or_default());
    let next =
        if row.started.is_some() { format!("holdfast tasks logs {short}{}", env.flags()) } else { runs(env) };
    Err(failure_after_write(Code::RunFailed, what, next))
}

/// How long a run may wait for a host before a command without live progress says why.
const PENDING_NOTE_DELAY: DurationMs = DurationMs::from_secs(5);

/// Says why a run has no host, if that is still so after a moment. Never returns.
pub async fn report_if_pending<T>(context: &Context, env: &EnvironmentName, id: InstanceId) -> T {
    tokio::time::sleep(PENDING_NOTE_DELAY.into()).await;
    let row = context.client.read(routes::RUN, &[&env.org, &env.app, &env.env, &id]).await;
    if let Ok(RunRow { state: RunState::Pending, detail: Some(why), .. }) = row {
        context.form.note(&format!("The run is still pending: {why}"));
    }
    std::future::pending().await
}

/// Polls the run `id` until `is_reached` returns true for it, and shows its state in the meantime. Every read includes
/// the event `at_least`.
pub async fn until(
    context: &Context,
    env: &EnvironmentName,
    id: InstanceId,
    at_least: EventId,
    is_reached: impl Fn(&RunRow) -> bool,
) -> Result<RunRow, Failure> {
    let deadline = context.deadline(WAIT_DEFAULT);
    let client = context.client.clone().at_least(at_least);
    let mut progress = Progress::new(context.form);
    let read_run = async || client.read(routes::RUN, &[&env.org, &env.app, &env.env, &id]).await;

    // Without a terminal there is no progress line, so print one note if the run stays pending for long.
    let mut note_time = None;
    if context.form.is_text() && !output::is_interactive() {
        note_time = Some(Instant::now() + PENDING_NOTE_DELAY.into());
    }

    let last_status = loop {
        let row = match write_progress::retry_until(&read_run, deadline, &mut progress).await {
            Ok(row) if is_reached(&row) => return Ok(row),
            Ok(row) => row,
            Err(PollError::Failed(error)) => break error.to_string(),
            Err(PollError::NoAnswer) => break "no answer".to_owned(),
        };
        let state = match row.detail {
            Some(detail) => format!("{}: {detail}", row.state),
            None => row.state.to_string(),
        };
        if write_progress::is_out_of_time(deadline) {
            break state;
        }

        if row.state == RunState::Pending && note_time.is_some_and(|time| time <= Instant::now()) {
            note_time = None;
            progress.note(&format!("The run is still {state}"));
        }
        progress.show(&state);
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    };
    Err(failure_after_write(
        Code::StillGoing,
        format!("timed out waiting for run {id}: {last_status}"),
        runs(env),
    ))
}

fn failure_after_write(code: Code, what: String, next: String) -> Failure {
    Problem::new(code, what).with_outcome(Outcome::Executed).with_hint(next).into()
}
