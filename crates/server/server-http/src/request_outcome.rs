//! The outcome that a problem reports for its request.
//!
//! A refusal in the log is final. Every other problem (a full queue, an unavailable registry, a failed precondition) is
//! about one copy of the request, and another copy may have run or may be queued. So a problem reports *not executed* only
//! if the log has no verdict, cannot have forgotten one, and no other copy is in flight here.

use crate::{caller::Caller, request_visibility::is_visible, response::PendingProblem, state::Http};
use holdfast_api::{Code, Outcome, Problem};
use holdfast_domain::{State, Verdict, state::Decided};
use holdfast_types::RequestId;

/// Sets the request id and outcome of a problem, unless the log refused the request. Must be called after the copy with
/// the problem has left.
pub(crate) fn set_outcome(http: &Http, caller: Option<&Caller>, id: RequestId, pending: &mut PendingProblem) {
    let PendingProblem { problem, settled, .. } = pending;
    if *settled {
        problem.request_id = problem.request_id.or(Some(id));
        return;
    }
    if matches!(problem.code, Code::Unauthenticated | Code::Forbidden | Code::LoginRequired) {
        // Unauthorized callers learn nothing about the request.
        problem.request_id = None;
        if known(http, id, problem, |_, _| true) != Outcome::NotExecuted {
            problem.outcome = Outcome::Unknown;
        }
        return;
    }
    let outcome = known(http, id, problem, |state, decided| is_visible(state, caller, decided));
    problem.request_id = problem.request_id.or(Some(id));
    if outcome != problem.outcome {
        problem.outcome = outcome;
        problem.hint = Some(format!("holdfast requests show {id}"));
    }
}

/// Sets the outcome of a request that could not be forwarded: an earlier copy may have left a verdict here.
pub(crate) fn recall(http: &Http, caller: Option<&Caller>, id: RequestId, problem: &mut Problem) {
    let state = http.core.state();
    let decided = state.requests.get(id).filter(|decided| is_visible(&state, caller, decided));
    let outcome = match decided.map(|decided| decided.verdict) {
        Some(Verdict::Executed(_)) => Outcome::Executed,
        Some(Verdict::Refused { .. } | Verdict::Voided) => Outcome::NotExecuted,
        None if state.requests.may_have_forgotten(id) => Outcome::Unknown,
        None => return,
    };
    problem.request_id = Some(id);
    if outcome != problem.outcome {
        problem.outcome = outcome;
        problem.hint = Some(format!("holdfast requests show {id}"));
    }
}

/// The known outcome of a request. A verdict counts only if `is_looked_at`.
fn known(
    http: &Http,
    id: RequestId,
    problem: &Problem,
    include: impl Fn(&State, &Decided) -> bool,
) -> Outcome {
    // In this order: a copy leaves its verdict in the state before it is no longer in flight.
    let in_flight = http.in_flight.contains(id) || http.core.in_doubt();
    let state = http.core.state();
    let decided = state.requests.get(id).filter(|decided| include(&state, decided));
    match decided.map(|decided| decided.verdict) {
        Some(Verdict::Executed(_)) => Outcome::Executed,
        Some(Verdict::Refused { .. } | Verdict::Voided) => Outcome::NotExecuted,
        None if in_flight || state.requests.may_have_forgotten(id) => Outcome::Unknown,
        None => problem.outcome,
    }
}
