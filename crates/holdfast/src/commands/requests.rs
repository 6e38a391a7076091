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

/// Runs a subcommand of `requests`.
pub async fn run(context: &Context, verb: RequestsVerb) -> Result<(), Failure> {
    match verb {
        RequestsVerb::Show { id } => show(context, id).await,
        RequestsVerb::Void { id } => void(context, id).await,
    }
}

/// Prints the state of a request. Fails if its outcome is still open.
async fn show(context: &Context, id: RequestId) -> Result<(), Failure> {
    let state = context.read(routes::REQUEST, &[&id]).await?;
    print(context.form, &state);
    if state.is_final {
        return Ok(());
    }

    let what = format!("request {id} was not seen so far; it may still arrive");
    let hint = format!("holdfast requests void {id} (then it can never run)");
    Err(Problem::new(Code::UnknownOutcome, what).with_request(id).with_hint(hint).into())
}

/// Makes sure that a request never runs. Fails if it has an outcome already.
async fn void(context: &Context, id: RequestId) -> Result<(), Failure> {
    let state = match context.client.start(routes::REQUEST_VOID, &[&id]).await {
        Ok(state) => state,
        // Voiding is idempotent, so the user can simply repeat it.
        Err(error @ (ClientError::Unknown { .. } | ClientError::BadAnswer { .. })) => {
            let what = format!("{error}; the request may or may not be voided");
            let hint = format!("holdfast requests void {id}");
            return Err(Problem::new(Code::UnknownOutcome, what).with_request(id).with_hint(hint).into());
        }
        Err(error) => return Err(not_voided(&error, id)),
    };
    print(context.form, &state);

    let outcome = match state.state {
        RequestVerdict::Voided | RequestVerdict::Expired => return Ok(()),
        RequestVerdict::Executed => Outcome::Executed,
        RequestVerdict::Refused | RequestVerdict::NotSeen => Outcome::NotExecuted,
    };
    let what = format!("request {id} already has an outcome and cannot be voided");
    let hint = format!("holdfast requests show {id}");
    Err(Problem::new(Code::Conflict, what).with_request(id).with_outcome(outcome).with_hint(hint).into())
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

/// Prints the outcome of a request, and its attempts in the audit journals.
fn print(form: Form, state: &RequestState) {
    if !form.is_text() {
        output::outcome_json(state);
        return;
    }

    let id = state.request_id;
    let time = state.at.map(|at| format!(", {}", output::time(at))).unwrap_or_default();
    let event = state.event.map(|event| format!(" at event {event}")).unwrap_or_default();
    let reason = state.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let verdict = match state.state {
        RequestVerdict::Executed => "executed",
        RequestVerdict::Refused => "refused",
        RequestVerdict::Voided => "voided",
        RequestVerdict::Expired => "expired: it can no longer run, and its outcome is no longer stored",
        RequestVerdict::NotSeen => "not seen so far",
    };

    let heading = format!("{id}  {verdict}{event}{time}{reason}");
    let mut lines = vec![output::plain(&heading).into_owned()];
    if !state.attempts.is_empty() {
        let finality = if state.is_final { "final" } else { "not final" };
        lines.push(format!("attempts in the audit journals ({finality}):"));
        lines.extend(state.attempts.iter().map(|row| format!("  {}", super::audit::line(row))));
    }
    output::outcome(&(lines.join("\n") + "\n"));

    if !state.unread.is_empty() {
        let names = state.unread.join(", ");
        output::note(&format!("note: the journals of these members could not be read: {names}"));
    }
}
