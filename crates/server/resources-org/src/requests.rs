//! Requests: their outcome, and voiding one so that it never runs.

use crate::audit;
use axum::extract;
use holdfast_api::{Code, Outcome, Problem, RequestState, RequestVerdict};
use holdfast_domain::{Command, RequestCommand, State, Verdict};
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

    // The log is read after the journals, since a verdict is in the log before its line is in a journal.
    let in_log = request_state(&http.core.state(), caller, id, http.core.now());
    Ok(RequestState { attempts, unread, ..in_log })
}

fn parse(text: &str) -> Result<RequestId> {
    text.parse()
        .map_err(|error: holdfast_types::ParseError| refused(Code::InvalidRequestId, error.to_string()))
}

/// The state of a request for this caller. Requests outside its scopes count as not seen.
fn request_state(state: &State, caller: &Caller, id: RequestId, now: Timestamp) -> RequestState {
    let visible = state.requests.get(id).filter(|decided| is_visible(state, Some(caller), decided));
    let Some(decided) = visible else {
        let horizon = state.requests.horizon().max(now.minus(limits::REQUEST_ID_TTL));
        let verdict = if id.time() < horizon { RequestVerdict::Expired } else { RequestVerdict::NotSeen };
        return without_details(id, verdict);
    };

    let request = match &decided.verdict {
        Verdict::Executed(_) => without_details(id, RequestVerdict::Executed),
        Verdict::Refused { code, text, .. } => RequestState {
            reason: Some(text.clone()),
            code: code.parse().ok(),
            ..without_details(id, RequestVerdict::Refused)
        },
        Verdict::Voided => RequestState {
            reason: Some("voided: it will never run".to_owned()),
            ..without_details(id, RequestVerdict::Voided)
        },
    };
    RequestState { event: Some(decided.event), at: Some(decided.at), ..request }
}

fn without_details(id: RequestId, verdict: RequestVerdict) -> RequestState {
    RequestState {
        request_id: id,
        state: verdict,
        outcome: verdict.outcome(),
        is_final: verdict != RequestVerdict::NotSeen,
        event: None,
        reason: None,
        code: None,
        at: None,
        attempts: Vec::new(),
        unread: Vec::new(),
    }
}

/// `POST /v1/requests/{id}/void`
pub(crate) async fn void(
    extract::State(http): extract::State<Http>,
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
            Ok(Versioned::new(event, request_state(&state, &caller, request, http.core.now())))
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
    if is_expired {
        problem.hint = Some("it can no longer run; check the current state to see whether it did".to_owned());
    } else if outcome == Outcome::Unknown {
        problem.hint = Some(format!("holdfast requests void {request}"));
    }

    let event = decided.map(|decided| decided.event);
    ApiError { event, settled: true, ..problem.into() }
}
