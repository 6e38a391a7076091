//! `wait`: for a converged or healthy environment, the end of a deploy, a ready server or an event

use super::{
    deploy_result,
    envs_status::verdict_lines,
    write_progress::{self, PollError},
};
use crate::{
    context::{Context, WAIT_DEFAULT},
    failure::Failure,
    output::{self, Form, Progress},
};
use holdfast_api::{ClientError, Code, DeployRow, DeployState, EnvStatus, EventsQuery, Problem, routes};
use holdfast_types::{DeployId, EventId, env_fault::EnvFault, limits};

/// Waits for what is named.
pub async fn run(context: &Context, what: &str) -> Result<(), Failure> {
    if let Ok(deploy) = what.parse() {
        return wait_for_deploy(context, deploy).await;
    }
    if let Ok(event) = what.parse() {
        return wait_for_event(context, event).await;
    }
    match what {
        "converged" => wait_for_env(context, what, |status| status.converged).await,
        "healthy" => wait_for_env(context, what, |status| status.verdict.health.is_well()).await,
        "ready" => server_ready(context).await,
        _ => Err(Failure::usage(
            format!("unknown wait condition {what:?}"),
            "holdfast wait converged|healthy|ready|dep_…|EVENT",
        )),
    }
}

/// Waits until an environment is as wanted. A failed deploy that is in the way ends that at once.
async fn wait_for_env(
    context: &Context,
    goal: &str,
    is_reached: fn(&EnvStatus) -> bool,
) -> Result<(), Failure> {
    let env = context.environment()?;
    let status = write_progress::until(context, &env, EventId::ZERO, goal, |status| {
        is_reached(status) || blocking_deploy(status).is_some()
    })
    .await
    .map_err(|ended| ended.into_read_failure("holdfast explain"))?;

    if !is_reached(&status)
        && let Some(deploy) = blocking_deploy(&status)
        && let Some(failure) = deploy_result::failure(context, &env, deploy).await
    {
        return Err(failure);
    }

    context
        .form
        .print(&status, || verdict_lines(context, &status).iter().for_each(|line| output::line(line)));
    Ok(())
}

/// The last deploy, if it has failed, and the environment either waits for it or has stopped changing.
fn blocking_deploy(status: &EnvStatus) -> Option<&DeployRow> {
    let deploy = status.deploy.as_ref().filter(|deploy| deploy.state == DeployState::Failed)?;
    let lines = &status.verdict.lines;
    let is_awaited =
        lines.iter().any(|line| line.awaited && matches!(line.fault, Some(EnvFault::Deploy { .. })));
    if is_awaited || status.converged { Some(deploy) } else { None }
}

async fn wait_for_deploy(context: &Context, deploy: DeployId) -> Result<(), Failure> {
    let env = context.environment()?;
    let row = write_progress::deploy_to_end(context, &env, deploy, EventId::ZERO).await;
    let row = row.map_err(|ended| ended.into_read_failure(&env.wait_deploy(deploy)))?;
    match context.form {
        Form::Json => output::outcome_json(&row),
        Form::Text => deploy_result::print_followed(&row, &deploy_result::succeeded(&row)),
    }
    deploy_result::warn_of_kills(context, &env, &row).await;
    deploy_result::failure(context, &env, &row).await.map_or(Ok(()), Err)
}

/// Waits until the server accepts writes.
async fn server_ready(context: &Context) -> Result<(), Failure> {
    let deadline = context.deadline(WAIT_DEFAULT);
    let mut progress = Progress::new(context.form);
    let read_health = async || context.client.read(routes::HEALTH_READY, &[]).await;

    let ready = loop {
        let error = match write_progress::retry_until(&read_health, deadline, &mut progress).await {
            Ok(ready) => break ready,
            Err(PollError::Failed(error)) => error,
            Err(PollError::NoAnswer) => return Err(too_long("the server is not ready")),
        };

        // `retry_until` gives up when the cluster has no quorum, but this command waits for a quorum too.
        let can_retry = error.code() == Some(Code::NoQuorum)
            && tokio::time::Instant::now() + limits::WAIT_POLL.into() < deadline;
        if !can_retry {
            return Err(Failure::of_read(error));
        }
        progress.show(&error.to_string());
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    };

    context.form.print(&ready, || {
        let position = if output::is_verbose() {
            format!(" in epoch {}, at event {}", ready.epoch, ready.head)
        } else {
            String::new()
        };
        output::line(&format!("The server is ready: {}{position}", ready.role))
    });
    Ok(())
}

/// Waits until the log has reached an event, and prints that event.
async fn wait_for_event(context: &Context, event: EventId) -> Result<(), Failure> {
    let deadline = context.deadline(WAIT_DEFAULT);
    let mut progress = Progress::new(context.form);

    // The query returns the events after a given id, so start at the previous event.
    let previous_event = EventId::new(event.get().saturating_sub(1));
    let query = EventsQuery { after: previous_event, limit: Some(1), ..EventsQuery::default() };
    let read_event = async || context.client.read_with(routes::EVENTS, &[], &query).await;

    loop {
        let log_state = match write_progress::retry_until(&read_event, deadline, &mut progress).await {
            Ok(page) if page.head >= event => {
                // The page lacks the event if the user may not read it. The wait is over either way.
                if let Some(row) = page.events.iter().find(|row| row.id == event) {
                    super::events::print(context.form, row);
                }
                return Ok(());
            }
            Ok(page) => format!("the log is at event {}", page.head),
            Err(PollError::Failed(ClientError::Problem(problem))) if is_ahead(&problem) => problem.detail,
            Err(PollError::Failed(error)) => return Err(Failure::of_read(error)),
            Err(PollError::NoAnswer) => return Err(too_long("the event was not reached")),
        };

        progress.show(&log_state);
        if write_progress::is_out_of_time(deadline) {
            return Err(too_long(&format!("event {event} was not reached ({log_state})")));
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

/// The log has not reached the event to read from yet.
fn is_ahead(problem: &Problem) -> bool {
    problem.code == Code::InvalidRequest && problem.path.as_deref() == Some("after")
}

fn too_long(what: &str) -> Failure {
    Failure::new(Code::StillGoing, format!("timed out: {what}"), "the same command with a longer --timeout")
}

/// What an error calls a target that does not belong to an app. Returns `None` for the other targets.
pub fn cluster_wide_label(what: &str) -> Option<&'static str> {
    if what == "ready" {
        Some("ready")
    } else if what.parse::<EventId>().is_ok() {
        Some("EVENT")
    } else {
        None
    }
}
