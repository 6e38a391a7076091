//! `requests`

use crate::{
    args::declarations::Uses,
    context::Context,
    failure::Failure,
    output::{self, Form},
};
use clap::Subcommand;
use holdfast_api::{ClientError, Code, Outcome, Problem, RequestState, RequestVerdict, routes};
use holdfast_types::RequestId;

#[derive(Debug, Subcommand)]
pub enum RequestsVerb {
    /// Show the outcome of a request
    #[command(add = Uses::READ)]
    Show {
        /// The id of the request, as the command that sent it printed it
        id: RequestId,
    },
    /// Void a request that was not executed, so that it can never run
    #[command(add = Uses::SERVER)]
    Void {
        /// The id of the request, as the command that sent it printed it
        id: RequestId,
    },
}

/// Shows or voids.
pub async fn run(context: &Context, verb: RequestsVerb) -> Result<(), Failure> {
    match verb {
        RequestsVerb::Show { id } => {
            let state = context.read(routes::REQUEST, &[&id]).await?;
            print(context.form, &state);
            if state.is_final {
                return Ok(());
            }
            let what = format!("request {id} was not seen so far; it may still arrive");
            Err(Problem::new(Code::UnknownOutcome, what)
                .with_request(id)
                .with_hint(format!("holdfast requests void {id} (then it can never run)"))
                .into())
        }
        RequestsVerb::Void { id } => {
            let state = match context.client.start(routes::REQUEST_VOID, &[&id]).await {
                Ok(state) => state,
                // Voiding is idempotent.
                Err(error @ (ClientError::Unknown { .. } | ClientError::BadAnswer { .. })) => {
                    let what = format!("{error}; the request may or may not be voided");
                    return Err(Problem::new(Code::UnknownOutcome, what)
                        .with_request(id)
                        .with_hint(format!("holdfast requests void {id}"))
                        .into());
                }
                Err(error) => return Err(not_voided(&error, id)),
            };
            print(context.form, &state);
            if matches!(state.state, RequestVerdict::Voided | RequestVerdict::Expired) {
                return Ok(());
            }
            let outcome = match state.state {
                RequestVerdict::Executed => Outcome::Executed,
                _ => Outcome::NotExecuted,
            };
            let what = format!("request {id} already has an outcome and cannot be voided");
            Err(Problem::new(Code::Conflict, what)
                .with_request(id)
                .with_outcome(outcome)
                .with_hint(format!("holdfast requests show {id}"))
                .into())
        }
    }
}

/// The void failed. That does not say whether the request was executed.
fn not_voided(error: &ClientError, id: RequestId) -> Failure {
    let mut failure = Failure::not_executed(error, id);
    if !matches!(error, ClientError::Problem(problem) if problem.request_id == Some(id)) {
        failure.problem.request_id = None;
        failure.problem.detail =
            format!("request {id} is not voided and may still run: {}", failure.problem.detail);
    }
    failure
}

fn print(form: Form, state: &RequestState) {
    if !form.is_text() {
        output::outcome_json(state);
        return;
    }
    let id = state.request_id;
    let at = state.at.map_or(String::new(), |at| format!(", {}", output::time(at)));
    let event = state.event.map_or(String::new(), |event| format!(" at event {event}"));
    let reason = state.reason.as_deref().map_or(String::new(), |reason| format!(": {reason}"));
    let verdict = match state.state {
        RequestVerdict::Executed => "executed",
        RequestVerdict::Refused => "refused",
        RequestVerdict::Voided => "voided",
        RequestVerdict::Expired => "expired: it can no longer run, and its outcome is no longer stored",
        RequestVerdict::NotSeen => "not seen so far",
    };
    let first = format!("{id}  {verdict}{event}{at}{reason}");
    let mut lines = vec![output::plain(&first).into_owned()];
    if !state.attempts.is_empty() {
        let word = if state.is_final { "final" } else { "not final" };
        lines.push(format!("attempts in the audit journals ({word}):"));
        lines.extend(state.attempts.iter().map(|row| format!("  {}", super::audit::line(row))));
    }
    output::outcome(&(lines.join("\n") + "\n"));
    if !state.unread.is_empty() {
        let names = state.unread.join(", ");
        output::note(&format!("note: the journals of these members could not be read: {names}"));
    }
}
