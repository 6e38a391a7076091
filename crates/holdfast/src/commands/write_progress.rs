//! Waits for what a write started, and prints its receipt.
//!
//! A deploy continues if its server fails: reads are repeated until they succeed or time out.

use super::{
    deploy_progress::{self, Table},
    deploy_result,
    urls::{self, Serving, WithUrls},
    write::Executed,
};
use crate::{
    context::{Context, EnvironmentName, WAIT_DEFAULT},
    failure::Failure,
    output::{self, Progress},
};
use futures_util::{Stream, StreamExt as _, future::OptionFuture};
use holdfast_api::{
    ClientError, Code, DeployRow, DeployState, DeployStep, EnvStatus, Outcome, Problem, Receipt, routes,
};
use holdfast_types::{DeployId, DurationMs, EventId, EventKind, limits};
use serde::Serialize;
use tokio::time::Instant;

/// The delay before reopening a lost stream.
const STREAM_RECONNECT_DELAY: DurationMs = DurationMs::from_secs(1);

/// How often a deploy without live progress says what it waits for.
const REMINDER_INTERVAL: DurationMs = DurationMs::from_secs(30);

/// The result of a write as JSON.
#[derive(Debug, Serialize)]
struct Done<'a> {
    #[serde(flatten)]
    receipt: &'a Receipt,
    /// Why the events and the result of the receipt are unknown, if they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    unread: Option<&'a str>,
    /// The last known state of the deploy.
    #[serde(skip_serializing_if = "Option::is_none")]
    deploy: Option<&'a DeployRow>,
    /// The time since the write was sent.
    took_ms: u64,
    /// The write has only started something, whose end was not seen.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pending: bool,
}

impl<'a> Done<'a> {
    fn new(
        receipt: &'a Receipt,
        unread: Option<&'a str>,
        deploy: Option<&'a DeployRow>,
        took_ms: u64,
    ) -> Self {
        Self { receipt, unread, deploy, took_ms, pending: deploy.is_none() && receipt.started().is_some() }
    }

    /// The write's outcome in one word.
    fn outcome_word(&self) -> String {
        if self.pending { "started".to_owned() } else { self.receipt.outcome.to_string() }
    }

    /// What is still under way. A deploy has a line of its own.
    fn pending_work_line(&self) -> Option<String> {
        if self.receipt.result.deploy.is_some() {
            return None;
        }
        let (what, command) = self.receipt.started()?;
        Some(format!("{} is not finished yet. Follow it with: {command}", output::capitalised(what)))
    }
}

/// Waiting has failed.
#[derive(Debug)]
pub struct WaitError {
    /// The awaited condition, as the end of "it is not known whether …".
    goal: String,
    why: Cause,
}

#[derive(Debug)]
enum Cause {
    /// The condition was still not met at the timeout, for this reason.
    NotYet(String),
    /// There was no answer before the timeout.
    NoAnswer,
    /// Reading failed, permanently or until the timeout.
    Unread(ClientError),
}

/// Why [`retry_until`] has given up.
#[derive(Debug)]
pub enum PollError {
    /// A read has failed for good, or this was the last error before the deadline.
    Failed(ClientError),
    /// The first read got no answer before the deadline.
    NoAnswer,
}

impl From<PollError> for Cause {
    fn from(error: PollError) -> Self {
        match error {
            PollError::Failed(error) => Self::Unread(error),
            PollError::NoAnswer => Self::NoAnswer,
        }
    }
}

impl WaitError {
    fn unknown(whether: &str, why: impl std::fmt::Display) -> String {
        format!("it is not known whether {whether}: {why}")
    }

    /// For a command that only reads: a failed read is its failure.
    pub fn into_read_failure(self, next: &str) -> Failure {
        let what = match self.why {
            Cause::Unread(error) => return Failure::of_read(error),
            Cause::NoAnswer => Self::unknown(&self.goal, "timed out waiting for a response"),
            Cause::NotYet(why) => why,
        };
        Failure::new(Code::StillGoing, what, next)
    }

    /// For an executed write: a failed read does not change its outcome.
    pub fn into_write_failure(self, receipt: &Receipt, next: &str) -> Failure {
        let what = match self.why {
            Cause::Unread(error) => Self::unknown(&self.goal, error),
            Cause::NoAnswer => Self::unknown(&self.goal, "timed out waiting for a response"),
            Cause::NotYet(why) => why,
        };
        begun(receipt, &what, next)
    }
}

/// A write that was executed, and what it started was not seen to finish.
fn begun(receipt: &Receipt, what: &str, next: &str) -> Failure {
    Problem::new(Code::StillGoing, format!("the change was accepted; {what}"))
        .with_outcome(Outcome::Executed)
        .with_request(receipt.request_id)
        .with_hint(next)
        .into()
}

/// Prints the receipt of a write that starts no deploy.
pub async fn print_receipt(context: &Context, done: Executed) -> Result<(), Failure> {
    finish(context, None, done).await
}

/// Waits for the deploy that a write started, unless `--no-wait` was given, and prints the receipt.
pub async fn finish(context: &Context, env: Option<&EnvironmentName>, done: Executed) -> Result<(), Failure> {
    let summary = output::sentence(done.receipt.result.summary.as_deref().unwrap_or("done"));
    finish_with(context, env, done, &summary).await
}

/// Waits for the deploy that a write has started, unless `--no-wait` is given, and prints the result.
///
/// `summary` describes the write. It is printed if the write has not started a deploy.
pub async fn finish_with(
    context: &Context,
    env: Option<&EnvironmentName>,
    executed: Executed,
    summary: &str,
) -> Result<(), Failure> {
    let DeployEnd { deploy, failure } = match env {
        Some(env) if context.wait => wait_for_deploy(context, env, &executed).await,
        _ => DeployEnd::default(),
    };
    let Executed { receipt, read_error, sent_at, is_recovered } = executed;
    let took_ms = u64::try_from(sent_at.elapsed().as_millis()).unwrap_or(u64::MAX);
    let done = Done::new(&receipt, read_error.as_deref(), deploy.as_ref(), took_ms);

    // Read what the environment serves now. Its URLs are shown only if the write has created a release.
    let has_release = receipt.result.release.is_some();
    let shows_state = failure.is_none() && (context.wait || has_release);
    let mut serving = match env {
        Some(env) if shows_state => urls::read(context, env).await,
        _ => Serving::default(),
    };
    if !has_release {
        serving.urls.clear();
    }

    // Print the full receipt if the events or a secret are missing, because only the receipt says so. Also print it for
    // `--verbose` and `--request-id`. `recover_receipt` reports a lost secret in the field `unchanged`.
    let has_lost_secret = is_recovered && receipt.result.unchanged.is_some();
    let is_incomplete = read_error.is_some() || has_lost_secret;
    let wants_receipt = is_incomplete || output::is_verbose() || context.has_given_request_id();

    let app = env.map(|env| &env.app);
    if context.form.is_text() {
        let text = if wants_receipt { outcome_text(&done) } else { result_text(&done, &serving, summary) };
        output::outcome(&context.advice_about(app, &text));
    } else {
        output::outcome_json(&WithUrls { result: &done, serving: &serving });
    }
    urls::print(context, &serving);
    if let Some((env, deploy)) = env.zip(deploy.as_ref()) {
        deploy_result::warn_of_kills(context, env, deploy).await;
    }

    match failure {
        Some(failure) => Err(context.with_advice(app, failure)),
        None => Ok(()),
    }
}

/// How the wait for the deploy of a write has ended.
#[derive(Default)]
struct DeployEnd {
    /// The finished deploy, if the write has started one and its end was seen.
    deploy: Option<DeployRow>,
    /// Why the deploy or the wait has failed.
    failure: Option<Failure>,
}

async fn wait_for_deploy(context: &Context, env: &EnvironmentName, executed: &Executed) -> DeployEnd {
    let receipt = &executed.receipt;
    if let Some(why) = &executed.read_error {
        let what = format!("its progress could not be read: {why}");
        return DeployEnd { deploy: None, failure: Some(begun(receipt, &what, &env.wait_converged())) };
    }
    let Some(id) = receipt.result.deploy else { return DeployEnd::default() };

    match deploy_to_end(context, env, id, receipt.event).await {
        Ok(deploy) => {
            let mut failure = deploy_result::failure(context, env, &deploy).await;
            if let Some(failure) = &mut failure {
                failure.problem.request_id = Some(receipt.request_id);
            }
            DeployEnd { deploy: Some(deploy), failure }
        }
        Err(ended) => {
            DeployEnd { deploy: None, failure: Some(ended.into_write_failure(receipt, &env.wait_deploy(id))) }
        }
    }
}

fn has_started_rollout(receipt: &Receipt) -> bool {
    receipt.has_event(EventKind::RolloutStarted)
}

/// What a write has done. A failed deploy is reported when the command ends.
fn result_text(done: &Done<'_>, serving: &Serving, summary: &str) -> String {
    let result = &done.receipt.result;
    let last = match (done.deploy, result.deploy) {
        (Some(deploy), _) if deploy.state == DeployState::Failed => None,
        (Some(deploy), _) if serving.is_idle() => Some(deploy_result::succeeded(deploy)),
        (Some(deploy), _) => Some(deploy_result::live(deploy, Some(DurationMs::from_ms(done.took_ms)))),
        (None, Some(id)) => Some(format!("The deploy has started. Follow it with: holdfast wait {id}")),
        (None, None) => Some(match result.unchanged.as_deref() {
            Some("nothing to change") => "Nothing changed.".to_owned(),
            Some(why) => format!("Nothing changed: {why}"),
            None => summary.to_owned(),
        }),
    };

    let mut lines: Vec<String> =
        result.warnings.iter().map(|warning| format!("warning: {warning}")).collect();
    lines.extend(last);
    if has_started_rollout(done.receipt) {
        lines.push("The release goes out in stages.".to_owned());
    }
    lines.extend(done.pending_work_line());
    lines.extend(result.secret.clone());
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Formats the full receipt of a write as text: its events, the resources that it has created, and its deploy.
fn outcome_text(done: &Done<'_>) -> String {
    let receipt = done.receipt;
    let are_events_unknown = done.unread.is_some();
    let events = match receipt.events.as_slice() {
        _ if are_events_unknown => format!("as of event {}; its own events could not be read", receipt.event),
        [] => format!("nothing changed; as of event {}", receipt.event),
        [only] => format!("event {} ({})", only.id, only.kind),
        [first, .., last] => {
            format!("events {}–{} ({}, …, {})", first.id, last.id, first.kind, last.kind)
        }
    };
    let mut lines = vec![format!("{}  request {}  {events}", done.outcome_word(), receipt.request_id)];

    let result = &receipt.result;
    if let Some(why) = &result.unchanged {
        lines.push(format!("unchanged  {why}"));
    }
    if let Some(release) = result.release_number {
        match &result.image {
            Some(image) if result.images.is_empty() => {
                lines.push(format!("release {release}  {}", image.digest))
            }
            _ => lines.push(format!("release {release}")),
        }
        lines.extend(result.images.iter().map(|(name, image)| format!("  {name}  {}", image.digest)));
    }
    if let Some(release) = result.config_release {
        let in_stages = if has_started_rollout(receipt) { ", which goes out in stages" } else { "" };
        lines.push(format!("config release {release}{in_stages}"));
    }

    // Each of the following adds lines only if the receipt has that value.
    lines.extend(result.warnings.iter().map(|warning| format!("warning: {warning}")));
    if let Some(deploy) = done.deploy
        && deploy.state == DeployState::Succeeded
        && let Some(answers) = &deploy.answers
    {
        lines.push(format!("warning: the release is live, but {answers}"));
    }
    lines.extend(result.change.map(|change| format!("change {change}")));
    lines.extend(result.run.map(|run| format!("run {run}")));
    lines.extend(result.secret.clone());
    lines.extend(done.pending_work_line());

    // `done.deploy` is the deploy as it was after the wait. Without it, the receipt only has the id of the deploy.
    match (done.deploy, result.deploy) {
        (Some(deploy), _) => {
            let took = output::span(DurationMs::from_ms(done.took_ms));
            lines.push(format!("deploy {}  {} after {took}", deploy.id, deploy.state));
        }
        (None, Some(deploy_id)) => {
            lines.push(format!("deploy {deploy_id}  under way: holdfast wait {deploy_id}"))
        }
        (None, None) => {}
    }
    lines.join("\n") + "\n"
}

/// The longest pause between two questions about a deploy.
const DEPLOY_POLL_MAX: DurationMs = DurationMs::from_secs(1);

/// Polls a deploy until it succeeds or fails, and shows its progress in the meantime. Every read includes the event
/// `at_least`.
pub async fn deploy_to_end(
    context: &Context,
    env: &EnvironmentName,
    deploy: DeployId,
    at_least: EventId,
) -> Result<DeployRow, WaitError> {
    let deadline = context.deadline(WAIT_DEFAULT);
    let client = context.client.clone().at_least(at_least);
    let mut progress = Progress::new(context.form);
    let mut printed_steps = Vec::new();
    let mut live_table = if context.is_live { Some(Table::default()) } else { None };
    let started = Instant::now();
    let mut next_reminder = started + REMINDER_INTERVAL.into();
    let goal = format!("deploy {deploy} has succeeded");
    let read_deploy =
        async || client.read(routes::DEPLOY_ONE, &[&env.org, &env.app, &env.env, &deploy]).await;

    loop {
        // Refresh the live table, if there is one, while the deploy is being read.
        let refresh =
            OptionFuture::from(live_table.as_mut().map(|table| table.refresh(&client, env, deadline)));
        let (response, _) = tokio::join!(retry_until(&read_deploy, deadline, &mut progress), refresh);
        let row = match response {
            Ok(row) => row,
            Err(error) => return Err(WaitError { goal, why: error.into() }),
        };

        if context.form.is_text() {
            for text in new_step_lines(&row, &mut printed_steps) {
                progress.note(&context.advice_about(Some(&env.app), &format!("  {text}")));
            }
        }
        if row.state.is_final() {
            return Ok(row);
        }

        let waited = output::span(DurationMs::from_ms(started.elapsed().as_millis() as u64));
        let waits_for = row.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        if let Some(table) = &live_table {
            progress.show_lines(&table.lines(&row, &waited));
        } else {
            if context.form.is_text() && Instant::now() >= next_reminder {
                progress.note(&format!("  still deploying after {waited}{waits_for}"));
                next_reminder = Instant::now() + REMINDER_INTERVAL.into();
            }
            progress.show(&format!("{}{waits_for}", deploy_progress::heading(&row, &waited)));
        }

        if is_out_of_time(deadline) {
            let why = format!("timed out waiting for the deploy, which goes on{waits_for}");
            return Err(WaitError { goal, why: Cause::NotYet(why) });
        }

        // Poll less often as the deploy goes on: pause for a twentieth of the time so far, but for at most half of the
        // time that is left.
        let time_left = deadline.saturating_duration_since(Instant::now());
        let pause = (started.elapsed() / 20).min(time_left / 2);

        // The pause is never shorter than `WAIT_POLL`. With a live table, it is never longer either.
        let longest_pause = if live_table.is_some() { limits::WAIT_POLL } else { DEPLOY_POLL_MAX };
        tokio::time::sleep(pause.clamp(limits::WAIT_POLL.into(), longest_pause.into())).await;
    }
}

/// Returns the lines of those steps of a deploy that are not in `printed` yet, and adds the steps to it.
fn new_step_lines(deploy: &DeployRow, printed: &mut Vec<DeployStep>) -> Vec<String> {
    let mut lines = Vec::new();
    for step in &deploy.steps {
        if printed.contains(step) {
            continue;
        }
        let line =
            if output::is_verbose() { Some(step.to_string()) } else { deploy_progress::milestone(step) };
        if let Some(line) = line {
            lines.push(line);
            printed.push(step.clone());
        }
    }
    lines
}

/// Polls the status of an environment until `is_reached` accepts it. `goal` names that state in messages.
pub async fn until(
    context: &Context,
    env: &EnvironmentName,
    at_least: EventId,
    goal: &str,
    is_reached: impl Fn(&EnvStatus) -> bool,
) -> Result<EnvStatus, WaitError> {
    let deadline = context.deadline(WAIT_DEFAULT);
    let client = context.client.clone().at_least(at_least);
    let mut progress = Progress::new(context.form);
    let whether = format!("{env} is {goal}");
    let read_status = async || client.read(routes::ENV, &env.names()).await;

    loop {
        let status = match retry_until(&read_status, deadline, &mut progress).await {
            Ok(status) if is_reached(&status) => return Ok(status),
            Ok(status) => status,
            Err(error) => return Err(WaitError { goal: whether, why: error.into() }),
        };

        let summary = &status.verdict.summary;
        progress.show(&format!("waiting: {}", status.why.first().unwrap_or(summary)));
        if is_out_of_time(deadline) {
            let reasons = status.why.join("; ");
            let why = format!("timed out waiting for {env} to be {goal}; {summary}: {reasons}");
            return Err(WaitError { goal: whether, why: Cause::NotYet(why) });
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

/// Returns whether the next poll would come after `deadline`.
pub fn is_out_of_time(deadline: Instant) -> bool {
    Instant::now() + limits::WAIT_POLL.into() > deadline
}

/// Repeats a read until the deadline while the server is away or cannot answer yet. Any other problem ends it at once.
/// The error is [`PollError::NoAnswer`] if no attempt has ended before the deadline.
pub async fn retry_until<T>(
    poll: impl AsyncFn() -> Result<T, ClientError>,
    deadline: Instant,
    progress: &mut Progress,
) -> Result<T, PollError> {
    let mut last_error = PollError::NoAnswer;
    loop {
        let Ok(response) = tokio::time::timeout_at(deadline, poll()).await else { return Err(last_error) };
        match response {
            Ok(value) => return Ok(value),
            Err(error) if is_final(&error) => return Err(PollError::Failed(error)),
            Err(error) => {
                progress.show(&format!("{error}; retrying"));
                last_error = PollError::Failed(error);
            }
        }

        if is_out_of_time(deadline) {
            return Err(last_error);
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

/// Whether the server has stated a problem that waiting does not solve.
fn is_final(error: &ClientError) -> bool {
    let ClientError::Problem(problem) = error else { return false };
    !matches!(problem.code, Code::Unavailable | Code::NotVisibleYet | Code::EventAhead)
}

/// Opens a stream at a position, and passes each item to `take`, which returns the position after it. A lost stream is
/// reopened at the last position. Only the first opening fails if the server is away.
pub async fn stream<T, P, S: Stream<Item = Result<T, ClientError>>>(
    mut position: P,
    open: impl AsyncFn(&P) -> Result<S, ClientError>,
    mut take: impl FnMut(T) -> P,
) -> Result<(), Failure> {
    let mut stream = Box::pin(open(&position).await.map_err(Failure::of_read)?);
    loop {
        match stream.next().await {
            Some(Ok(item)) => {
                position = take(item);
                continue;
            }
            Some(Err(error @ ClientError::Problem(_))) => return Err(Failure::of_read(error)),
            Some(Err(_)) | None => output::note("the stream was lost; reopening it"),
        }

        stream = loop {
            tokio::time::sleep(STREAM_RECONNECT_DELAY.into()).await;
            match open(&position).await {
                Ok(stream) => break Box::pin(stream),
                Err(ClientError::Problem(problem)) if problem.code.exit_code() != 6 => {
                    return Err(Failure::of_read(ClientError::Problem(problem)));
                }
                Err(_) => {}
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::fresh_request_id;
    use holdfast_api::ResultBody;
    use holdfast_golden::assert_wording;

    #[test]
    fn result_is_a_sentence_and_the_secret_has_a_line_of_its_own() {
        let text = |result| {
            let request_id = fresh_request_id();
            let event = EventId::ZERO;
            let receipt =
                Receipt { request_id, outcome: Outcome::Executed, event, events: Vec::new(), result };
            result_text(&Done::new(&receipt, None, None, 0), &Serving::default(), "Created token ci.")
        };
        let created = ResultBody { secret: Some("hf_1".into()), ..ResultBody::default() };
        assert_eq!(text(created), "Created token ci.\nhf_1\n");
        let unchanged = ResultBody { unchanged: Some("already revoked".into()), ..ResultBody::default() };
        assert_eq!(text(unchanged), "Nothing changed: already revoked\n");
    }

    #[test]
    fn work_that_was_only_started_is_not_called_executed() {
        for kind in [
            "volume.task_requested",
            "volume.resized",
            "run.created",
            "certificate.requested",
            "node.draining",
        ] {
            let request_id = fresh_request_id();
            let event = EventId::ZERO;
            let result = ResultBody::default();
            let events =
                vec![holdfast_api::EventSummary { id: event, kind: kind.to_owned(), subject: String::new() }];
            let receipt = Receipt { request_id, outcome: Outcome::Executed, event, events, result };
            let done = Done::new(&receipt, None, None, 0);
            let full = outcome_text(&done);
            let brief = result_text(&done, &Serving::default(), "Accepted.");
            assert_wording!(kind, full);
            assert_wording!(format!("{kind} in brief"), brief);
            assert!(!full.contains("executed") && !brief.contains("executed"), "{full}\n{brief}");
            let json = serde_json::to_value(&done).expect("JSON");
            assert!(json["outcome"] == "executed" && json["pending"] == true, "{json}");
        }
    }
}
