//! Submissions: a request with its id, and the one verdict that it gets.
//!
//! `request_runs_once`: a known verdict is returned before anything else is looked at, so that a request that is
//! repeated gets it even if what it needed then, such as a registry, is gone now. The sequencer checks again,
//! including requests in flight.

use crate::{
    bearer_tokens::NEW_TOKEN,
    caller::Caller,
    extract::RawRequest,
    inflight_requests::InFlight,
    layers::forwarding,
    receipt::{self, Executed},
    request_fingerprint::fingerprint,
    response::{ApiError, Result, Versioned, refused},
    state::Http,
};
use axum::http::{HeaderMap, header};
use futures_util::future::BoxFuture;
use holdfast_api::{Code, Outcome, Problem, Receipt, routes};
use holdfast_domain::{Actor, Command, Context, Event, Rejection, State, Verdict, config::Expect};
use holdfast_os::Failpoint;
use holdfast_server_cluster::clock_warnings;
use holdfast_server_core::{CommandResult, Proposal};
use holdfast_types::{DurationMs, EventId, RequestId, Timestamp, limits};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// How long a write waits for its verdict before its answer is *unknown*; less than `CLIENT_RESPONSE_TIMEOUT`.
const VERDICT_WAIT: DurationMs = DurationMs::from_secs(15);
/// How long a write waits for more schemas to be compiled; less than [`VERDICT_WAIT`].
const CONFIG_SCHEMA_COMPILE_TIMEOUT: DurationMs = DurationMs::from_secs(5);

/// A request that leaves a verdict in the log.
pub struct Submission {
    pub id: RequestId,
    pub precondition: Precondition,
    copy: Arc<InFlight>,
    actor: Actor,
    judged: Option<EventId>,
    hash: [u8; 32],
}

/// What `If-Match` or `If-None-Match: *` requires.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Precondition {
    #[default]
    None,
    Exists,
    Absent,
    OneOf(Vec<String>),
}

impl Submission {
    /// Reads the headers of a write. The request is in flight from here until the log has answered or the handler has
    /// ended.
    pub fn read(http: &Http, request: &RawRequest, caller: &Caller) -> Result<Self> {
        Self::of(http, request, caller.actor(), Some(caller.judged))
    }

    /// Reads the submission of a client without a credential, which is checked where the command is decided.
    pub fn of(http: &Http, request: &RawRequest, actor: Actor, judged: Option<EventId>) -> Result<Self> {
        let headers = &request.parts.headers;
        let Some(value) = headers.get(routes::IDEMPOTENCY_KEY) else {
            let detail = "a write must have a request id in the Idempotency-Key header";
            let hint = "send a fresh ULID or UUIDv7, and reuse it for retries";
            return Err(refused(Code::InvalidRequest, detail).with_hint(hint));
        };

        let text = value.to_str().unwrap_or("not text");
        let id = text.parse().map_err(|error: holdfast_types::ParseError| {
            let problem = Problem::new(Code::InvalidRequestId, error.to_string());
            problem.with_hint("use a fresh ULID or UUIDv7 for each write")
        })?;

        let hash = fingerprint(request)?;
        let copy = Arc::new(http.in_flight.enter(id));
        Ok(Self { id, precondition: Precondition::of(headers)?, copy, actor, judged, hash })
    }

    /// The verdict that this request got before.
    pub fn earlier_result(&self, state: &State) -> Result<Option<Executed>> {
        let Some(decided) = state.requests.get(self.id) else { return Ok(None) };
        if decided.verdict == Verdict::Voided {
            let detail = format!("request {} was voided: it may never run", self.id);
            return Err(refusal(Code::RequestVoided, detail, None, Some(decided.event)));
        }
        if decided.body != self.hash || decided.principal != self.actor {
            let detail = format!("request {} was already used for a different operation", self.id);
            return Err(refusal(Code::RequestIdReused, detail, None, None));
        }

        match &decided.verdict {
            Verdict::Executed(done) => {
                let done = done.clone();
                let caused = Vec::new();
                Ok(Some(Executed { done, event: decided.event, replayed: true, caused }))
            }
            Verdict::Refused { code, text, path } => {
                Err(refusal(problem_code(code), text.clone(), path.clone(), Some(decided.event)))
            }
            Verdict::Voided => unreachable!("answered above"),
        }
    }

    /// Submits a command to the log under this request's id, and waits for the result. The outcome is reported as
    /// unknown if no result arrives within [`VERDICT_WAIT`].
    pub fn submit<'a>(&'a self, http: &'a Http, command: Command) -> BoxFuture<'a, Result<Executed>> {
        Box::pin(async move {
            Failpoint::WriteReceived.reached();
            let command = http.core.encrypt_values(command).await.map_err(Problem::from)?;

            let request = Some((self.id, self.hash));
            let proposal = Proposal { command, actor: self.actor, judged: self.judged, request, cause: None };
            let deciding = self.decide(http, proposal);
            let Ok(answer) = tokio::time::timeout(VERDICT_WAIT.into(), deciding).await else {
                return Err(self.unknown_outcome(no_answer()));
            };
            Failpoint::WriteAnswered.reached();

            match answer {
                CommandResult::Executed { done, event, replayed, caused } => {
                    Ok(Executed { done, event, replayed, caused })
                }
                CommandResult::Refused { code, text, path, event, retry_after, .. } => {
                    let mut refused =
                        with_retry_after(refusal(problem_code(&code), text, path, event), retry_after);
                    add_clock_hint(http, &mut refused.problem);

                    // The request is too old to run now. But an earlier attempt may have run, and the log may have
                    // forgotten its result since. Then the outcome is unknown.
                    if refused.problem.code == Code::RequestExpired
                        && http.core.state().requests.may_have_forgotten(self.id)
                    {
                        refused.problem.outcome = Outcome::Unknown;
                    }
                    Err(refused)
                }
                CommandResult::Unavailable { storage_full, why } => {
                    Err(unavailable(storage_full, why).into())
                }
                CommandResult::Unknown { why } => Err(self.unknown_outcome(why)),
            }
        })
    }

    /// Proposes a command. If schemas must be parsed before it can be decided, they are parsed here, for up to
    /// [`CONFIG_SCHEMA_COMPILE_TIMEOUT`], and it is proposed again. So is one that a short stall has kept out of the log.
    async fn decide(&self, http: &Http, proposal: Proposal) -> CommandResult {
        let started = Instant::now();
        loop {
            // The request stays in flight until the log has answered, even if the client disconnects.
            let answer = http.core.propose_with(proposal.clone(), Some(self.copy.clone())).await;
            if matches!(answer, CommandResult::Unavailable { storage_full: false, .. })
                && forwarding::wait_out_stall(http, started).await
            {
                continue;
            }

            let needs_schemas = matches!(&answer, CommandResult::Refused { code, .. } if problem_code(code) == Code::Unavailable);
            if !needs_schemas || started.elapsed() >= Duration::from(CONFIG_SCHEMA_COMPILE_TIMEOUT) {
                return answer;
            }

            let state = http.core.state();
            let proposal = proposal.clone();
            let now = http.core.now();
            // If this fails, the next answer is a refusal.
            let _parsed =
                tokio::task::spawn_blocking(move || parse_schemas(&state, &proposal, now, started)).await;
        }
    }

    fn unknown_outcome(&self, why: String) -> ApiError {
        let problem = Problem::new(Code::UnknownOutcome, why).with_request(self.id);
        problem.with_hint(format!("holdfast requests show {}", self.id)).into()
    }

    /// The receipt, once readers see the write, with a secret that is shown this once.
    pub fn receipt<'a>(
        &'a self,
        http: &'a Http,
        executed: Executed,
        secret: Option<String>,
    ) -> BoxFuture<'a, Versioned<Receipt>> {
        Box::pin(async move {
            // Reads of configuration wait for their view themselves.
            if !executed.caused.iter().any(|envelope| matches!(envelope.event, Event::Config(_))) {
                // A late view does not change the receipt. A read that needs the event waits again.
                let _late = http.core.wait_for(executed.event).await;
            }
            receipt::receipt(http, self.id, executed, secret).await
        })
    }
}

impl Precondition {
    fn of(headers: &HeaderMap) -> Result<Self> {
        if let Some(value) = headers.get(header::IF_NONE_MATCH) {
            return match value.as_bytes() {
                b"*" => Ok(Self::Absent),
                _ => Err(refused(Code::InvalidRequest, "If-None-Match of a write can only be *")),
            };
        }

        let Some(value) = headers.get(header::IF_MATCH) else { return Ok(Self::None) };
        let text = value.to_str().map_err(|_| refused(Code::InvalidRequest, "If-Match is not text"))?;
        if text.trim() == "*" {
            return Ok(Self::Exists);
        }

        let tags = text.split(',').map(|tag| tag.trim().trim_start_matches("W/").trim_matches('"'));
        Ok(Self::OneOf(tags.map(str::to_owned).collect()))
    }

    /// Compares it with the version of the resource, before the command is queued. The order of the log decides between
    /// writes that are queued at the same time.
    pub fn check(&self, version: Option<EventId>) -> Result<()> {
        let is_met = match (self, version) {
            (Self::None, _) | (Self::Exists, Some(_)) | (Self::Absent, None) => true,
            (_, None) | (Self::Absent, Some(_)) => false,
            (Self::OneOf(tags), Some(event)) => tags.contains(&event.to_string()),
        };
        if is_met {
            return Ok(());
        }
        let now = version.map_or("it does not exist".to_owned(), |event| format!("it is at \"{event}\""));
        Err(refused(Code::PreconditionFailed, format!("If-Match does not match the current state: {now}"))
            .with_hint("read the current state and try again"))
    }

    /// The precondition for commands that compare it where they are decided.
    pub fn expected(&self) -> Option<Expect> {
        match self {
            Self::None => None,
            Self::Exists => Some(Expect::Something),
            Self::Absent => Some(Expect::Nothing),
            // A tag that is no event matches no state.
            Self::OneOf(tags) => {
                let events = tags.iter().filter_map(|tag| Some(EventId::new(tag.parse().ok()?)));
                Some(Expect::Event(events.collect()))
            }
        }
    }
}

/// Has a command without a request id decided, and returns its event.
pub fn decide(
    http: &Http,
    actor: Actor,
    judged: Option<EventId>,
    command: Command,
) -> BoxFuture<'_, Result<EventId>> {
    Box::pin(async move {
        let _permit = match actor {
            Actor::Node(node) => Some(http.node_shares.take_command(&http.core, node, &command)?),
            Actor::System | Actor::Token(_) | Actor::Person(_) => None,
        };

        let proposal = Proposal { command, actor, judged, request: None, cause: None };
        match tokio::time::timeout(VERDICT_WAIT.into(), http.core.propose(proposal)).await {
            Ok(CommandResult::Executed { event, .. }) => Ok(event),
            Ok(CommandResult::Refused { code, text, retry_after, .. }) => {
                Err(with_retry_after(refused(problem_code(&code), text), retry_after))
            }
            Ok(CommandResult::Unavailable { storage_full, why }) => {
                Err(unavailable(storage_full, why).into())
            }
            Ok(CommandResult::Unknown { why }) => Err(refused(Code::UnknownOutcome, why)),
            Err(_) => Err(refused(Code::UnknownOutcome, no_answer())),
        }
    })
}

fn no_answer() -> String {
    format!("the log did not answer within {}", VERDICT_WAIT)
}

/// A refusal that is in the log, or that is final for this request id.
fn refusal(code: Code, text: String, path: Option<String>, event: Option<EventId>) -> ApiError {
    let mut problem = Problem::new(code, text).with_outcome(Outcome::NotExecuted);
    problem.hint = hint(code).map(str::to_owned);
    problem.path = path;
    if code == Code::RateLimited {
        problem.retry_after_s = Some(limits::VERDICT_RETENTION_MIN.as_ms() / 1000);
    }

    // These are final for every copy of the request; other refusals without an event may pass.
    let final_codes =
        [Code::RequestIdReused, Code::RequestVoided, Code::RequestExpired, Code::Unauthenticated];
    ApiError { event, settled: event.is_some() || final_codes.contains(&code), ..problem.into() }
}

/// Sets `Retry-After`, if the domain knows how long the caller has to wait.
fn with_retry_after(mut error: ApiError, wait: Option<holdfast_types::DurationMs>) -> ApiError {
    if let Some(wait) = wait {
        error.problem.retry_after_s = Some(wait.as_ms().div_ceil(1000));
    }
    error
}

/// Says so if a request id is refused for its time because the log's time is wrong.
fn add_clock_hint(http: &Http, problem: &mut Problem) {
    let is_of_time = [Code::RequestAhead, Code::RequestExpired].contains(&problem.code);
    if is_of_time && let Some(why) = clock_warnings::of_log(http.core.clocks().log_ahead()) {
        problem.detail.push_str(&format!("; {why}"));
        problem.hint = Some("try again later with a new request id".to_owned());
    }
}

/// The hint for a write that was not executed for a temporary reason.
const RETRY_HINT: &str = "it was not executed; try again later";

fn hint(code: Code) -> Option<&'static str> {
    match code {
        Code::Unavailable | Code::RateLimited => Some(RETRY_HINT),
        Code::RequestIdReused | Code::RequestVoided => Some("use a new request id for each new operation"),
        Code::RequestExpired => Some(
            "if it was sent before, check whether it was executed; otherwise send it with a new request id, \
             and if that is too old as well, a clock is wrong: holdfast doctor",
        ),
        Code::Unauthenticated => Some(NEW_TOKEN),
        Code::RequestAhead => Some("one of the two clocks is wrong: holdfast doctor"),
        Code::RouteTaken => Some("holdfast routes"),
        Code::NoSuchProcess => Some("holdfast status"),
        Code::PreconditionFailed | Code::VersionConflict => Some("read the current state and try again"),
        Code::FourEyes => Some("ask another user of the org to review it"),
        Code::NotAWriter => {
            Some("ask one of the writers to do it, or ask to be added to the writers of the namespace")
        }
        _ => None,
    }
}

/// Parses the schemas that a command needs, so that they are cached when it is decided. Each round continues where the
/// last one ended.
fn parse_schemas(state: &State, proposal: &Proposal, now: Timestamp, started: Instant) {
    let Proposal { command, actor, judged, .. } = proposal;
    let context = Context { now, actor: *actor, judged: *judged, request: None, cause: None, random: 0 };
    while started.elapsed() < Duration::from(CONFIG_SCHEMA_COMPILE_TIMEOUT)
        && holdfast_domain::decide(state, command, &context).is_err_and(|why| why.is_undecided())
    {}
}

/// The error of a command that the domain would refuse.
pub fn would_be_refused(rejection: &Rejection) -> ApiError {
    let error = refusal(problem_code(rejection.code()), rejection.to_string(), rejection.path(), None);
    with_retry_after(error, rejection.retry_after())
}

/// The problem code of a refusal.
fn problem_code(code: &str) -> Code {
    code.parse().unwrap_or_else(|_| {
        tracing::error!(code, "unknown refusal code");
        Code::Conflict
    })
}

/// The problem of a command that was certainly not executed.
fn unavailable(storage_full: bool, why: String) -> Problem {
    let code = if storage_full { Code::StorageFull } else { Code::Unavailable };
    let hint = if storage_full {
        "free up space in the server's data directory; writes resume automatically"
    } else {
        RETRY_HINT
    };
    Problem::new(code, why).with_hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn disk_full_error_includes_remedy() {
        let full = unavailable(true, "no space".into());
        assert_eq!((full.code, full.outcome), (Code::StorageFull, Outcome::NotExecuted));
        assert_wording!("disk full", full.hint.expect("a hint"));
        let busy = unavailable(false, "the queue is full".into());
        assert_wording!("busy", busy.hint.expect("a hint"));
    }
}
