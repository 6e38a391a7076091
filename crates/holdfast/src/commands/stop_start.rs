//! `stop` and `start`

use super::{write::Executed, write_progress};
use crate::{
    context::{Context, EnvironmentName},
    failure::Failure,
};
use holdfast_api::{EnvStatus, ProcessSelection, ProcessStatus, routes};
use holdfast_types::Name;

/// Stops these processes, or the environment if there are none, and waits until their instances have ended.
pub async fn stop(context: &Context, processes: Vec<Name>) -> Result<(), Failure> {
    let env = context.environment()?;
    let summary = format!("✓ Stopped {}", names(&processes));
    let done = context.write(routes::STOP, &env.names(), &ProcessSelection { processes }).await?;
    finish(context, &env, done, "stopped", &summary, have_stopped).await
}

/// Whether no stopped process has an instance left.
fn have_stopped(status: &EnvStatus) -> bool {
    status.processes.iter().filter(|row| row.stopped).all(|row| row.placed == 0)
}

/// Starts these processes, or the environment if there are none, and waits until their instances serve.
pub async fn start(context: &Context, processes: Vec<Name>) -> Result<(), Failure> {
    let env = context.environment()?;
    let summary = format!("✓ Started {}", names(&processes));
    let request = ProcessSelection { processes };
    let done = context.write(routes::START, &env.names(), &request).await?;
    finish(context, &env, done, "started", &summary, |status| all_serve(status, &request.processes)).await
}

/// Whether these processes serve, or all processes if there are none.
fn all_serve(status: &EnvStatus, names: &[Name]) -> bool {
    let mut processes =
        status.processes.iter().filter(|row| names.is_empty() || names.contains(&row.process));
    processes.all(|row| serves(status, row))
}

fn names(processes: &[Name]) -> String {
    if processes.is_empty() {
        return "all processes".to_owned();
    }
    processes.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

/// Whether a process has all its instances ready, and the edges know of them.
fn serves(status: &EnvStatus, row: &ProcessStatus) -> bool {
    let is_awaited = status.verdict.lines.iter().any(|line| {
        line.awaited && line.fault.as_ref().is_some_and(|fault| fault.is_of_process(&row.process))
    });
    let is_routed = row.routed >= row.desired || !is_awaited;
    row.ready >= row.desired && is_routed
}

/// Waits until the environment has reached `goal`, unless `--no-wait` was given, and then prints `summary`.
pub(super) async fn finish(
    context: &Context,
    env: &EnvironmentName,
    done: Executed,
    goal: &str,
    summary: &str,
    is_reached: impl Fn(&EnvStatus) -> bool,
) -> Result<(), Failure> {
    const ACCEPTED: &str = "The change was accepted. See its progress with: holdfast status";
    let receipt = &done.receipt;
    if !context.wait || receipt.result.deploy.is_some() || done.read_error.is_some() {
        return write_progress::finish_with(context, Some(env), done, ACCEPTED).await;
    }

    // The receipt is printed even if the wait fails, because the change was made.
    match write_progress::until(context, env, receipt.event, goal, is_reached).await {
        Ok(_) => write_progress::finish_with(context, Some(env), done, summary).await,
        Err(ended) => {
            let failure = ended.into_write_failure(receipt, &env.wait_converged());
            write_progress::finish_with(context, Some(env), done, ACCEPTED).await?;
            Err(failure)
        }
    }
}
