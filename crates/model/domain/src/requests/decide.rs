//! Whether a request may run, and how it is voided.

use super::{RequestCommand, Verdict};
use crate::{
    decide::{Context, Decision, Rejection, conflict, done},
    event::{Actor, Event},
    requests::VERDICTS,
    state::State,
};
use holdfast_types::{RequestId, Timestamp, limits};

/// Decides a command about requests.
pub(crate) fn decide(
    state: &State,
    command: &RequestCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        RequestCommand::Void { request } => void(state, *request, context),
        RequestCommand::MoveHorizon { to } => Ok(move_horizon(state, *to, context)),
    }
}

/// Whether a fresh id is young enough to be remembered, and there is room for it.
pub(crate) fn acceptable(state: &State, request: RequestId, context: &Context) -> Result<(), Rejection> {
    let horizon = state.requests.horizon().max(context.now.minus(limits::REQUEST_ID_TTL));
    if request.time() < horizon {
        return Err(Rejection::RequestExpired { request, horizon });
    }
    if request.time() > context.now.plus(limits::REQUEST_ID_SKEW_MAX) {
        return Err(Rejection::RequestAhead { request, now: context.now });
    }
    // Only principals that fill the memory must wait for the horizon to move.
    if state.requests.are_crowded_by(context.actor, 2 * VERDICTS) { Err(Rejection::Crowded) } else { Ok(()) }
}

fn void(state: &State, request: RequestId, context: &Context) -> Result<Decision, Rejection> {
    // A request cannot be both executed and voided.
    if context.request.is_some_and(|(own, _)| own == request) {
        return Err(Rejection::RequestReused(request));
    }
    if let Some(decided) = state.requests.get(request) {
        if decided.verdict == Verdict::Voided {
            return Ok(done(Vec::new(), "already voided"));
        }
        let is = match decided.verdict {
            Verdict::Executed(_) => "executed",
            _ => "refused",
        };
        let is = format!("{is} at event {}", decided.event);
        return Err(conflict(format!("request {request}"), is, "be voided"));
    }
    acceptable(state, request, context)?;
    let principal = context.actor;
    let verdict = Event::RequestDecided { request, principal, body: [0; 32], verdict: Verdict::Voided };
    Ok(done(vec![verdict], "voided: it will not run"))
}

fn move_horizon(state: &State, to: Timestamp, context: &Context) -> Decision {
    // A horizon in the future was planned before the log's time was corrected. It would refuse every request.
    if context.actor != Actor::System || to <= state.requests.horizon() || to > context.now {
        return Decision::default();
    }
    done(vec![Event::RequestHorizonMoved { to }], "horizon moved")
}
