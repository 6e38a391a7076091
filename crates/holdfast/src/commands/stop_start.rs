//! `stop` and `start`

use super::{write::Executed, write_progress};
use crate::{
    context::{Context, EnvironmentName},
    failure::Failure,
};
use holdfast_api::{EnvStatus, ExplanationLine, ProcessSelection, ProcessStatus, routes};
use holdfast_types::Name;

/// Stops these processes, or the environment if there are none, and waits until their instances have ended.
pub async fn stop(context: &Context, processes: Vec<Name>) -> Result<(), Failure> {
    let env = context.environment()?;
    let summary = format!("✓ Stopped {}", names(&processes));
    let done = context.write(routes::STOP, &env.names(), &ProcessSelection { processes }).await?;
    let has_ended = |status: &EnvStatus| status.processes.iter().all(|row| !row.stopped || row.placed == 0);
    finish(context, &env, done, "stopped", &summary, has_ended).await
}

/// Starts these processes, or the environment if there are none, and waits until their instances serve.
pub async fn start(context: &Context, processes: Vec<Name>) -> Result<(), Failure> {
    let env = context.environment()?;
    let summary = format!("✓ Started {}", names(&processes));
    let request = ProcessSelection { processes };
    let done = context.write(routes::START, &env.names(), &request).await?;
    let is_meant =
        |row: &ProcessStatus| request.processes.is_empty() || request.processes.contains(&row.process);
    let all_serve =
        |status: &EnvStatus| status.processes.iter().all(|row| !is_meant(row) || serves(status, row));
    finish(context, &env, done, "started", &summary, all_serve).await
}

fn names(processes: &[Name]) -> String {
    if processes.is_empty() {
        return "all processes".to_owned();
    }
    processes.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

/// Whether a process has all its instances ready, and the edges know of them.
fn serves(status: &EnvStatus, row: &ProcessStatus) -> bool {
    let is_awaited = |line: &ExplanationLine| {
        line.awaited && line.fault.as_ref().is_some_and(|fault| fault.is_of_process(&row.process))
    };
    row.ready >= row.desired && (row.routed >= row.desired || !status.verdict.lines.iter().any(is_awaited))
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
    if !context.wait || receipt.result.deploy.is_some() || done.unread.is_some() {
        return write_progress::finish_with(context, Some(env), done, ACCEPTED).await;
    }
    let reached = write_progress::until(context, env, receipt.event, goal, is_reached).await;
    let reached = reached.map(drop).map_err(|ended| ended.of_write(receipt, &env.wait_converged()));
    let summary = if reached.is_ok() { summary } else { ACCEPTED };
    write_progress::finish_with(context, Some(env), done, summary).await?;
    reached
}
