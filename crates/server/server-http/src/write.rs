//! Handlers that write: they get the body and the resource that the path names, and return a command.
//!
//! Everything else is the same for each of them and happens here: the request id, the verdict that the request got
//! before, `If-Match`, the check of what the command gets at, the decision of the log, and the receipt.

use crate::{
    caller::Caller,
    extract::{PathParams, RawRequest},
    instance_access,
    lookup::FromPath,
    receipt::Executed,
    response::{Result, Versioned},
    router::Handler,
    state::Http,
    submission::{Precondition, Submission},
};
use axum::extract;
use futures_util::future::BoxFuture;
use holdfast_api::{
    Receipt,
    operation::{Declared, Operation},
};
use holdfast_domain::{Command, State, config::ConfigCommand};
use holdfast_types::NamespacePath;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// One write, with its body.
pub struct Write<I = ()> {
    pub http: Http,
    pub caller: Caller,
    pub state: Arc<State>,
    pub path: PathParams,
    pub body: I,
    /// Already checked, if the resource has a version.
    pub precondition: Precondition,
}

impl<I> Write<I> {
    /// Finds the resource that the path names, checks the precondition, and parses the body.
    pub fn of<R: FromPath>(
        http: &Http,
        caller: &Caller,
        path: PathParams,
        submission: &Submission,
        body: impl FnOnce() -> Result<I>,
    ) -> Result<(Self, R)> {
        let state = http.core.state();
        let precondition = submission.precondition.clone();
        let resource = R::find(&state, caller, &path)?;
        if let Some(version) = resource.version() {
            precondition.check(Some(version))?;
        }
        let http = http.clone();
        let caller = *caller;
        let body = body()?;
        Ok((Self { http, caller, state, path, body, precondition }, resource))
    }
}

/// What a handler returns: a command, and what else belongs to it.
pub struct Prepared {
    command: Command,
    /// Shown in this answer only.
    secret: Option<String>,
    /// Held until the command is decided.
    lock: Option<OwnedMutexGuard<()>>,
    /// Named in a refusal, for the audit.
    namespace: Option<NamespacePath>,
    /// Shown in this answer only.
    warnings: Vec<String>,
}

impl Prepared {
    /// A command with nothing else attached.
    pub fn new(command: Command) -> Self {
        Self { command, secret: None, lock: None, namespace: None, warnings: Vec::new() }
    }

    /// Attaches a secret, such as a new token, that the client gets in this response and never again.
    pub fn with_secret(self, secret: String) -> Self {
        Self { secret: Some(secret), ..self }
    }

    /// Holds `lock` until the command is decided.
    pub fn with_lock(self, lock: OwnedMutexGuard<()>) -> Self {
        Self { lock: Some(lock), ..self }
    }

    /// Names the namespace that the audit records if the command is refused.
    pub fn with_namespace(self, namespace: NamespacePath) -> Self {
        Self { namespace: Some(namespace), ..self }
    }

    /// Changes the command.
    pub fn map(self, change: impl FnOnce(Command) -> Command) -> Self {
        Self { command: change(self.command), ..self }
    }

    /// Checks what the command gets at, and has the log decide it without a request.
    pub async fn decide(self, http: &Http, caller: &Caller) -> Result<()> {
        let Self { command, lock: _held, .. } = self;
        instance_access::check_command(http, caller, &command).await?;
        crate::submission::decide(http, caller.actor(), Some(caller.judged), command).await.map(drop)
    }

    /// Sets the warnings of the receipt.
    pub fn with_warnings(self, warnings: Vec<String>) -> Self {
        Self { warnings, ..self }
    }
}

impl From<Command> for Prepared {
    fn from(command: Command) -> Self {
        Self::new(command)
    }
}

impl From<ConfigCommand> for Prepared {
    fn from(command: ConfigCommand) -> Self {
        Self::new(Command::Config(command))
    }
}

/// Mounts a handler of an operation that writes.
pub fn write<I, R, C, F>(operation: Operation<I, Receipt>, handler: fn(Write<I>, R) -> F) -> Handler
where
    I: DeserializeOwned + Send + 'static,
    R: FromPath + Send + 'static,
    C: Into<Prepared>,
    F: Future<Output = Result<C>> + Send + 'static,
{
    let has_body = operation.declared().body.is_some();
    let start: Arc<StartWrite<Prepared>> = Arc::new(move |http, caller, path, submission, request| {
        let (write, resource) = Write::of(http, caller, path, submission, || request.body_of(has_body))?;
        let prepared = handler(write, resource);
        Ok(Box::pin(async move { Ok(prepared.await?.into()) }))
    });
    mount(&operation.declared(), start)
}

/// The part of a write or a guarded action that depends on the types of its handler.
pub(crate) type StartWrite<T> = dyn Fn(&Http, &Caller, PathParams, &Submission, &RawRequest) -> Result<BoxFuture<'static, Result<T>>>
    + Send
    + Sync;

/// The part that all writes share, which is compiled once.
fn mount(operation: &Declared, start: Arc<StartWrite<Prepared>>) -> Handler {
    Handler::new(
        operation,
        move |http: extract::State<Http>, caller: Caller, path: PathParams, request: RawRequest| async move {
            let (submission, earlier_result) = begin(&http, &caller, &request)?;
            if let Some(executed) = earlier_result {
                return Ok(submission.receipt(&http, executed, None).await);
            }

            let prepared = start(&http, &caller, path, &submission, &request)?.await?;
            execute(&http, &caller, &submission, prepared).await
        },
    )
}

/// Reads the headers of a write, and the verdict that it got before.
pub fn begin(http: &Http, caller: &Caller, request: &RawRequest) -> Result<(Submission, Option<Executed>)> {
    let submission = Submission::read(http, request, caller)?;
    let earlier_result = submission.earlier_result(&http.core.state())?;
    Ok((submission, earlier_result))
}

fn execute<'a>(
    http: &'a Http,
    caller: &'a Caller,
    submission: &'a Submission,
    prepared: Prepared,
) -> BoxFuture<'a, Result<Versioned<Receipt>>> {
    Box::pin(async move {
        let Prepared { command, secret, lock, namespace, warnings } = prepared;
        instance_access::check_command(http, caller, &command).await?;

        let executed = submission.submit(http, command).await;
        let executed = executed.map_err(|refused| match &namespace {
            Some(path) => refused.about(path),
            None => refused,
        })?;
        drop(lock);

        // If another copy of the request was executed first, this secret is not the valid one.
        let secret = if executed.replayed { None } else { secret };
        let mut receipt = submission.receipt(http, executed, secret).await;
        receipt.body.result.warnings.extend(warnings);
        Ok(receipt)
    })
}

/// Does what [`write()`] does, for a handler that extracts its parameters itself.
pub async fn once<C: Into<Prepared>>(
    http: &Http,
    caller: &Caller,
    request: &RawRequest,
    prepare: impl AsyncFnOnce(&Submission) -> Result<C>,
) -> Result<Versioned<Receipt>> {
    let (submission, earlier_result) = begin(http, caller, request)?;
    if let Some(executed) = earlier_result {
        return Ok(submission.receipt(http, executed, None).await);
    }
    let prepared = prepare(&submission).await?.into();
    execute(http, caller, &submission, prepared).await
}
