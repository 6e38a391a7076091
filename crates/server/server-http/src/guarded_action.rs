//! Handlers of guarded actions, and how a guarded action runs.
//!
//! ```text
//!   denied ─► with a token: written to the journal ─► the error
//!   ?explain ─► the explanation with a token
//!   with the token ─► a task: confirmation written ─► run ─► end written ─► answer
//! ```
//!
//! From the moment its token is used up an action runs to its end, even if the client disconnects.

use crate::{
    audit_attempt::{self, Attempt},
    caller::Caller,
    confirmation::{self, ActionPreview},
    extract::{PathParams, RawRequest},
    lookup::FromPath,
    receipt::Executed,
    response::{ApiError, Result, Versioned, refused},
    router::Handler,
    state::Http,
    submission::Submission,
    write::{self, StartWrite, Write},
};
use axum::{
    Json, extract,
    response::{IntoResponse, Response},
};
use futures_util::future::BoxFuture;
use holdfast_api::{
    ActDone, Code, Explained, InvariantProof,
    operation::{Declared, Operation},
    routes,
};
use holdfast_domain::{Command, Confirmed, Content};
use holdfast_os::Failpoint;
use holdfast_server_storage::audit::Ended;
use holdfast_types::EventId;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;

/// A guarded action that is one command.
pub struct GuardedAction {
    /// Command and target, as in `apps delete shop`.
    name: String,
    /// What it would do now, or why it is not possible.
    explained: Result<ActionPreview>,
    confirm: Confirm,
    command: Box<dyn FnOnce(Option<Confirmed>) -> Command + Send>,
}

/// When an action needs a confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirm {
    Always,
    /// Only if the client asks for an explanation; otherwise the command is decided without one.
    IfRequested,
    /// Nothing would be lost.
    Never,
}

impl GuardedAction {
    /// Makes an action that always needs a confirmation.
    pub fn new(
        name: String,
        explained: Result<ActionPreview>,
        command: impl FnOnce(Confirmed) -> Command + Send + 'static,
    ) -> Self {
        Self::with(Confirm::Always, name, explained, |confirmed| {
            command(confirmed.expect("it is always confirmed"))
        })
    }

    pub fn with(
        confirm: Confirm,
        name: String,
        explained: Result<ActionPreview>,
        command: impl FnOnce(Option<Confirmed>) -> Command + Send + 'static,
    ) -> Self {
        Self { name, explained, confirm, command: Box::new(command) }
    }
}

/// Mounts a handler of a guarded action.
pub fn guarded<I, R, F>(operation: Operation<I, ActDone>, handler: fn(Write<I>, R) -> F) -> Handler
where
    I: DeserializeOwned + Send + 'static,
    R: FromPath + Send + 'static,
    F: Future<Output = Result<GuardedAction>> + Send + 'static,
{
    let start: Arc<StartWrite<GuardedAction>> = Arc::new(move |http, caller, path, submission, request| {
        let (write, resource) = Write::of(http, caller, path, submission, || request.json())?;
        Ok(Box::pin(handler(write, resource)))
    });
    mount(&operation.declared(), start)
}

/// The part that all guarded actions share, which is compiled once.
fn mount(operation: &Declared, start: Arc<StartWrite<GuardedAction>>) -> Handler {
    Handler::new(
        operation,
        move |http: extract::State<Http>, caller: Caller, path: PathParams, request: RawRequest| async move {
            let (submission, earlier_result) = write::begin(&http, &caller, &request)?;
            if let Some(executed) = earlier_result {
                return Ok(already_done(&executed));
            }

            let action = start(&http, &caller, path, &submission, &request)?.await?;
            decide(&http, &caller, request, submission, action).await
        },
    )
}

/// The answer to a request that was executed before.
pub fn already_done(executed: &Executed) -> Response {
    done(executed.event, "this request was already executed".to_owned()).into_response()
}

/// Explains an action, or has its command decided.
async fn decide(
    http: &Http,
    caller: &Caller,
    request: RawRequest,
    submission: Submission,
    action: GuardedAction,
) -> Result<Response> {
    let GuardedAction { name, explained, confirm, command } = action;
    let wants_explanation = confirmation::wants_explanation(&request);
    let is_confirmation_optional = match confirm {
        Confirm::Always => false,
        Confirm::IfRequested => !wants_explanation,
        Confirm::Never => true,
    };

    // A client with a token was told that something would be lost, so the token is checked against what is there now.
    if is_confirmation_optional && !request.parts.headers.contains_key(routes::CONFIRM) {
        if wants_explanation {
            let explanation = without_token(name, explained?);
            return Ok(Json(explanation).into_response());
        }
        let finished = submit(http, caller, &submission, command(None)).await;
        return Ok(finished.answer?.into_response());
    }

    let task_http = http.clone();
    let task_caller = *caller;
    run(http, caller, request, name, explained, move |confirmed| async move {
        submit(&task_http, &task_caller, &submission, command(Some(confirmed))).await
    })
    .await
}

fn without_token(act: String, explained: ActionPreview) -> Explained {
    let ActionPreview { will, remarks, touches, irreversible, invariants, overrides, facts, .. } = explained;
    let will = [will, remarks].concat();
    let token = String::new();
    let expires_ms = 0;
    Explained { act, will, touches, irreversible, invariants, overrides, facts, token, expires_ms }
}

async fn submit(http: &Http, caller: &Caller, submission: &Submission, command: Command) -> Finished {
    if let Err(error) = crate::instance_access::check_command(http, caller, &command).await {
        return Finished::refused(error);
    }
    match submission.submit(http, command).await {
        Ok(executed) => Finished::in_log(done(executed.event, executed.done.summary)),
        Err(error) => Finished::refused(error),
    }
}

fn done(event: EventId, outcome: String) -> Versioned<ActDone> {
    Versioned::new(event, ActDone { event: Some(event), ..ActDone::executed(outcome) })
}

/// The end of an action.
pub struct Finished {
    /// For the journal; none if the log has it.
    ended: Option<(Ended, String)>,
    answer: Result<Versioned<ActDone>>,
}

impl Finished {
    /// The action was executed and is not in the log.
    pub fn executed(how: String, answer: Versioned<ActDone>) -> Self {
        Self { ended: Some((Ended::Executed, how)), answer: Ok(answer) }
    }

    /// The action was executed, and the log has an event of it.
    pub fn in_log(answer: Versioned<ActDone>) -> Self {
        Self { ended: None, answer: Ok(answer) }
    }

    pub fn failed(ended: Ended, why: String, error: ApiError) -> Self {
        Self { ended: Some((ended, why)), answer: Err(error) }
    }

    /// The log refused its command.
    pub fn refused(error: ApiError) -> Self {
        let ended = audit_attempt::kind(&error.problem).map(|ended| (ended, error.problem.detail.clone()));
        Self { ended, answer: Err(error) }
    }
}

/// Explains an action, or confirms and runs it.
pub fn run<'a, F>(
    http: &'a Http,
    caller: &'a Caller,
    request: RawRequest,
    name: String,
    explained: Result<ActionPreview>,
    action: impl FnOnce(Confirmed) -> F + Send + 'static,
) -> BoxFuture<'a, Result<Response>>
where
    F: Future<Output = Finished> + Send + 'static,
{
    run_boxed(http, caller, request, name, explained, Box::new(|confirmed| Box::pin(action(confirmed))))
}

type Action = Box<dyn FnOnce(Confirmed) -> BoxFuture<'static, Finished> + Send>;

/// The body of [`run`], which is compiled once.
fn run_boxed<'a>(
    http: &'a Http,
    caller: &'a Caller,
    request: RawRequest,
    name: String,
    explained: Result<ActionPreview>,
    action: Action,
) -> BoxFuture<'a, Result<Response>> {
    Box::pin(async move {
        let preview = match explained {
            Ok(preview) => ActionPreview { act: name, ..preview },
            Err(denied) => {
                http.confirmations.denied(caller, &request, &name, &denied.problem).await;
                return Err(denied);
            }
        };

        if confirmation::wants_explanation(&request) {
            let explanation = http.confirmations.explain(caller, &request, preview)?;
            return Ok(Json(explanation).into_response());
        }

        let confirmed = http.confirmations.judge(caller, &request, &preview).await?;

        // The token is used up. Nothing is awaited before the task starts, so that a client that disconnects cannot stop
        // the action.
        Attempt::is_confirmed(&request.parts);
        let task = holdfast_os::spawn(run_confirmed(Arc::clone(http), confirmed, request, preview, action));

        let answer = task.await.map_err(|error| refused(Code::Internal, error.to_string()))?;
        Ok(answer?.into_response())
    })
}

/// Writes the confirmation to the journal, runs the action, and writes how it ended.
async fn run_confirmed(
    http: Http,
    confirmed: Confirmed,
    request: RawRequest,
    preview: ActionPreview,
    action: Action,
) -> Result<Versioned<ActDone>> {
    http.confirmations.confirm(&confirmed, &request, &preview).await?;

    let Finished { ended, answer } = action(confirmed.clone()).await;
    Failpoint::ActDone.reached();
    Attempt::is_written(&request.parts);

    if let Some((ended, why)) = &ended {
        let problem = answer.as_ref().err().map(|error| error.problem.as_ref());
        let result = confirmation::ActionResult { ended: *ended, why, problem };

        // If the journal cannot be written, the action is done all the same, and its confirmation is in the journal.
        if let Err(error) = http.confirmations.ended(&confirmed, &request, &preview, result).await {
            tracing::error!(why = error.problem.detail, "cannot record the outcome of a guarded action");
        }
    }
    answer
}

/// What the token of an action is bound to.
pub fn bound(content: &Content) -> Value {
    Value::Object(content.iter().map(|(name, value)| (name.to_owned(), json!(value))).collect())
}

/// An invariant, and what proves it.
pub fn proof(name: &str, proven_by: impl Into<String>) -> InvariantProof {
    InvariantProof { name: name.to_owned(), proven_by: proven_by.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_rejection_kind_is_journaled() {
        let ended = |code| Finished::refused(refused(code, "why")).ended.map(|(ended, _)| ended);
        assert_eq!(ended(Code::ConfirmationStale), Some(Ended::Refused));
        assert_eq!(ended(Code::TooMany), Some(Ended::Refused));
        assert_eq!(ended(Code::PreconditionFailed), Some(Ended::Refused));
        assert_eq!(ended(Code::Denied), Some(Ended::Denied));
        assert_eq!(ended(Code::UnknownOutcome), Some(Ended::Failed));
        assert_eq!(ended(Code::Unavailable), Some(Ended::Failed));
        assert_eq!(ended(Code::NotVisibleYet), None, "it is executed, and the log has it");
    }
}
