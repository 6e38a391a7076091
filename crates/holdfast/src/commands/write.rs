//! Sends a write once and reports its outcome, also if it is interrupted; see [`holdfast_api::WriteAttempt`].

use super::write_progress::{self, PollError};
use crate::{
    context::Context,
    failure::Failure,
    interrupt,
    output::{self, Form},
};
use holdfast_api::{
    Client, ClientError, Code, EventRow, EventSummary, EventsQuery, Outcome, Problem, Receipt, RequestState,
    ResultBody, WriteAttempt, WriteResult,
    operation::{Operation, PathParams},
    routes,
};
use holdfast_os::Failpoint;
use holdfast_types::{DurationMs, EventId, EventKind, RequestId, ResourceKind, limits};
use serde::Serialize;
use tokio::time::Instant;

/// How long the command line polls for the outcome of a request after losing the connection.
const OUTCOME_POLL_TIMEOUT: DurationMs = DurationMs::from_secs(5);

/// A write that was executed.
#[derive(Debug)]
pub struct Executed {
    /// What it did, as far as known.
    pub receipt: Receipt,
    /// Why the events and the result of the receipt are unknown: its answer was lost, and its events could not be read.
    pub read_error: Option<String>,
    /// Whether its answer was lost, and with it any secret: the receipt is made from the log.
    pub is_recovered: bool,
    /// When it was sent.
    pub sent_at: Instant,
}

impl Context {
    /// Sends a write, and returns what it did. Operations without a body take `&()`.
    pub async fn write<I: Serialize>(
        &self,
        operation: Operation<I, Receipt>,
        path: PathParams<'_>,
        body: &I,
    ) -> Result<Executed, Failure> {
        let id = self.write_request_id();
        let sent_at = Instant::now();
        let result = once(self, id, &self.outcome_lookup_hint(id), async |client: &Client| {
            client.write(operation, path, id, body).await
        })
        .await?;
        let executed = match result {
            WriteResult::Answered(receipt) => {
                Executed { receipt, read_error: None, is_recovered: false, sent_at }
            }
            WriteResult::Recovered { state, by } => recover_receipt(&by, *state, sent_at).await,
        };
        interrupt::set_failure(self.stopped_waiting(&executed.receipt), self.form);
        Ok(executed)
    }

    /// What an interrupt reports after a write was executed.
    fn stopped_waiting(&self, receipt: &Receipt) -> Failure {
        let what =
            format!("executed at event {}; interrupted while waiting for it to complete", receipt.event);
        let problem = Problem::new(Code::StillGoing, what)
            .with_outcome(Outcome::Executed)
            .with_request(receipt.request_id)
            .with_hint("holdfast wait converged");
        if output::is_verbose() {
            return problem.into();
        }
        let text = match receipt.started() {
            Some((work, command)) => {
                format!("Stopped waiting. {} goes on; follow it with: {command}", output::capitalised(work))
            }
            None => "Stopped waiting. The change has been made.".to_owned(),
        };
        Failure::from(problem).with_text(self.advice(&text))
    }
}

/// Sends a change once; `next` is the command that shows its outcome if that stays unknown.
pub async fn once<T>(
    context: &Context,
    id: RequestId,
    next: &str,
    call: impl AsyncFnOnce(&Client) -> Result<T, ClientError>,
) -> Result<WriteResult<T>, Failure> {
    let what = format!(
        "interrupted before the server responded; the outcome of request {id} is unknown (not retried)"
    );
    let interrupted = Problem::new(Code::UnknownOutcome, what).with_request(id).with_hint(next);
    interrupt::set_failure(interrupted.into(), context.form);

    // The id lets a user find the request if this process is killed. Scripts pass the id themselves.
    if context.form.is_text() && !context.has_given_request_id() && output::is_verbose() {
        output::note(&format!("request {id}"));
    }

    let lookup_timeout = OUTCOME_POLL_TIMEOUT.into();
    let attempt =
        WriteAttempt { id, to: &context.client, others: &context.other_clients, lookup_timeout, next };
    Failpoint::CallBegun.reached();
    let response =
        attempt.once(call, |error: &ClientError| note_lost_response(context.form, id, error)).await;
    Failpoint::CallAnswered.reached();

    let result = response.map_err(|problem| Failure::of_write(with_earlier_attempt(context, problem)))?;
    if matches!(result, WriteResult::Recovered { .. }) {
        context.form.note("The answer was lost, but the log shows that the request was executed.");
    }
    Ok(result)
}

fn note_lost_response(form: Form, id: RequestId, error: &ClientError) {
    form.note(&error.to_string());
    form.note(&format!("checking the log for the outcome of request {id}"));
}

/// Adds to an inconclusive problem that an earlier command may have executed the request, if the user has named its id.
fn with_earlier_attempt(context: &Context, mut problem: Box<Problem>) -> Box<Problem> {
    let is_expired = problem.code == Code::RequestExpired;
    let is_inconclusive = is_expired || problem.exit_code() == 6;
    if context.has_given_request_id()
        && is_inconclusive
        && let Some(id) = problem.request_id
    {
        problem.detail.push_str("; the outcome of an earlier attempt of this request is unknown here");
        if is_expired {
            let hint = "holdfast status (was it done before? if not: the same command without --request-id)";
            problem.hint = Some(hint.to_owned());
            problem.outcome = Outcome::Unknown;
        } else {
            problem.hint = Some(format!("holdfast requests show {id}"));
        }
    }
    problem
}

/// Reads the events that one command can have caused if its last one is `last`. The error is `None` after a timeout.
async fn events_up_to(server: &Client, last: EventId) -> Result<Vec<EventRow>, PollError> {
    let client = server.clone().with_timeout(OUTCOME_POLL_TIMEOUT.into());
    let deadline = Instant::now() + OUTCOME_POLL_TIMEOUT.into();
    let after = EventId::new(last.get().saturating_sub(limits::COMMAND_EVENTS as u64));
    let query = EventsQuery { after, limit: Some(limits::COMMAND_EVENTS), ..EventsQuery::default() };

    // The form JSON keeps the progress off the screen.
    let mut progress = output::Progress::new(Form::Json);
    let read_events = async || client.read_with(routes::EVENTS, &[], &query).await;
    let page = write_progress::retry_until(read_events, deadline, &mut progress).await?;
    Ok(page.events)
}

/// Rebuilds the receipt of an executed request from the events in the log, after its response was lost.
async fn recover_receipt(server: &Client, state: RequestState, sent_at: Instant) -> Executed {
    let id = state.request_id;
    let last_event = state.event.unwrap_or(EventId::ZERO);

    // If the events cannot be read, the receipt has no events, and `read_error` says why.
    let (page, read_error) = match events_up_to(server, last_event).await {
        Ok(page) => (page, None),
        Err(PollError::Failed(error)) => (Vec::new(), Some(error.to_string())),
        Err(PollError::NoAnswer) => (Vec::new(), Some("no answer in time".to_owned())),
    };

    // The subjects of the events are the resources that the request has created or changed.
    let mut result = ResultBody::default();
    let mut events = Vec::new();
    for event in page.into_iter().filter(|event| event.request_id == Some(id)) {
        let subject = &event.subject.id;
        match event.subject.kind {
            ResourceKind::App => result.app = subject.parse().ok(),
            ResourceKind::Environment => result.env = subject.parse().ok(),
            ResourceKind::Release => result.release = subject.parse().ok(),
            ResourceKind::Deploy => result.deploy = subject.parse().ok(),
            ResourceKind::Node => result.node = subject.parse().ok(),
            ResourceKind::Namespace => result.namespace = subject.parse().ok(),
            ResourceKind::Change => result.change = subject.parse().ok(),
            ResourceKind::Volume => result.volume = subject.parse().ok(),
            ResourceKind::Instance if event.is(EventKind::RunCreated) => result.run = subject.parse().ok(),
            ResourceKind::Token => result.token = subject.parse().ok(),
            _ => {}
        }

        // A token's secret is not in the log. Say so in `unchanged`, which is printed with the receipt.
        if event.is(EventKind::TokenCreated) {
            result.unchanged = Some(
                "executed; the response with its secret was lost, and the secret cannot be recovered"
                    .to_owned(),
            );
        }
        events.push(EventSummary { id: event.id, kind: event.kind, subject: event.subject.id });
    }

    let receipt = Receipt { request_id: id, outcome: Outcome::Executed, event: last_event, events, result };
    Executed { receipt, read_error, is_recovered: true, sent_at }
}
