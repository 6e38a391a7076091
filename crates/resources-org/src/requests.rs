//! Requests: their outcome, and voiding one so that it never runs.

use crate::audit;
use axum::extract::State;
use holdfast_api::{Code, Outcome, Problem, RequestState, RequestVerdict};
use holdfast_domain::{Command, RequestCommand, State as Decided, Verdict};
use holdfast_server_http::{
    ApiError, Caller, Http, Path, Permission, Read, Result, Versioned, missing,
    permissions::PermissionRoles as _, refused, request_visibility::is_visible, submission,
};
use holdfast_types::{RequestId, Timestamp, limits};

/// `GET /v1/requests/{id}`
pub(crate) async fn show(read: Read, (): ()) -> Result<RequestState> {
    let http = &read.http;
    let caller = &read.caller;
    let id = parse(&read.path["id"])?;
    let mut attempts = Vec::new();
    let mut unread = Vec::new();
    if read.state.roles_of(caller.actor()).any(|(_, role)| Permission::ReadAccess.is_of(role)) {
        (attempts, unread) = audit::of_request(http, caller, id).await;
    }
    // Read after the journals, since a verdict is in the log before its line is in a journal.
    let known = known(&http.core.state(), caller, id, http.core.now());
    Ok(RequestState { attempts, unread, ..known })
}

fn parse(text: &str) -> Result<RequestId> {
    text.parse()
        .map_err(|error: holdfast_types::ParseError| refused(Code::InvalidRequestId, error.to_string()))
}

/// The state of a request for this caller. Requests outside its scopes count as not seen.
fn known(state: &Decided, caller: &Caller, id: RequestId, now: Timestamp) -> RequestState {
    let nothing = |verdict: RequestVerdict, is_final| RequestState {
        request_id: id,
        state: verdict,
        outcome: verdict.outcome(),
        is_final,
        event: None,
        reason: None,
        code: None,
        at: None,
        attempts: Vec::new(),
        unread: Vec::new(),
    };
    let visible = state.requests.get(id).filter(|decided| is_visible(state, Some(caller), decided));
    let Some(decided) = visible else {
        let horizon = state.requests.horizon().max(now.minus(limits::REQUEST_ID_TTL));
        return if id.time() < horizon {
            nothing(RequestVerdict::Expired, true)
        } else {
            nothing(RequestVerdict::NotSeen, false)
        };
    };
    let (verdict, reason, code) = match &decided.verdict {
        Verdict::Executed(_) => (RequestVerdict::Executed, None, None),
        Verdict::Refused { code, text, .. } => {
            (RequestVerdict::Refused, Some(text.clone()), code.parse().ok())
        }
        Verdict::Voided => (RequestVerdict::Voided, Some("voided: it will never run".to_owned()), None),
    };
    RequestState { event: Some(decided.event), at: Some(decided.at), reason, code, ..nothing(verdict, true) }
}

/// `POST /v1/requests/{id}/void`
pub(crate) async fn void(
    State(http): State<Http>,
    caller: Caller,
    Path(id): Path<String>,
) -> Result<Versioned<RequestState>> {
    let request = parse(&id)?;
    let state = http.core.state();
    if state.requests.get(request).is_some_and(|decided| !is_visible(&state, Some(&caller), &decided)) {
        return Err(missing(format_args!("request {request}")));
    }
    let command = Command::Request(RequestCommand::Void { request });
    match submission::decide(&http, caller.actor(), Some(caller.judged), command).await {
        Ok(event) => {
            let _late = http.core.wait_for(event).await;
            let state = http.core.state();
            Ok(Versioned::new(event, known(&state, &caller, request, http.core.now())))
        }
        Err(error) if error.problem.code == Code::Unauthenticated => Err(error),
        Err(error) => Err(undecided(&http, request, *error.problem)),
    }
}

/// The error of a failed void, with the outcome of the request that was to be voided: without a verdict it may still run,
/// unless it is too old.
fn undecided(http: &Http, request: RequestId, problem: Problem) -> ApiError {
    let state = http.core.state();
    let decided = state.requests.get(request);
    let is_expired = problem.code == Code::RequestExpired;
    let outcome = match decided.as_ref().map(|decided| &decided.verdict) {
        Some(Verdict::Executed(_)) => Outcome::Executed,
        Some(Verdict::Refused { .. } | Verdict::Voided) => Outcome::NotExecuted,
        None if is_expired && !state.requests.may_have_forgotten(request) => Outcome::NotExecuted,
        None => Outcome::Unknown,
    };
    let mut problem = problem.with_request(request).with_outcome(outcome);
    problem.hint = match outcome {
        _ if is_expired => {
            Some("it can no longer run; check the current state to see whether it did".to_owned())
        }
        Outcome::Unknown => Some(format!("holdfast requests void {request}")),
        _ => problem.hint,
    };
    let event = decided.map(|decided| decided.event);
    ApiError { event, settled: true, ..problem.into() }
}
