//! The next possible steps of a change, checked with the rules that decide them.

use holdfast_api::{ChangeAction, OpenStepRow};
use holdfast_domain::{
    Command, Context, State,
    config::{ChangeStep, ConfigCommand},
    state::Change,
};
use holdfast_server_http::{Caller, Http, Permission, Result};
use holdfast_types::{ChangeId, DurationMs, Timestamp};
use std::sync::Arc;

/// The time of the hypothetical schedule.
const SCHEDULE_OFFSET: DurationMs = DurationMs::from_secs(3600);

/// The possible steps, each with the reason why the caller may not take it.
pub(crate) fn of(http: &Http, caller: &Caller, state: &State, id: ChangeId) -> Vec<OpenStepRow> {
    let Some(change) = state.config.changes.get(&id) else { return Vec::new() };
    let now = http.core.now();

    let mut rows = Vec::new();
    for (action, step) in possible(state, change, now) {
        let command = Command::Config(ConfigCommand::Change { change: id, step });
        let why_not = match check_permission(state, caller, change, action) {
            Err(error) => Some(error.problem.detail.clone()),
            Ok(()) => predicted_rejection(caller, state, &command, now),
        };
        rows.push(OpenStepRow { step: action, why_not });
    }
    rows
}

/// The permission that the route requires.
fn check_permission(state: &State, caller: &Caller, change: &Change, step: ChangeAction) -> Result<()> {
    let permission = if step == ChangeAction::Submit { Permission::Configure } else { Permission::Review };
    Caller { permission, ..*caller }.must_reach(state, state.namespace_scope(change.namespace))
}

/// The steps that the life cycle allows now.
fn possible(state: &State, change: &Change, now: Timestamp) -> Vec<(ChangeAction, ChangeStep)> {
    let revision = change.revision;
    let hash = change.hash;
    let why = Arc::from("why");
    let withdraw = (ChangeAction::Withdraw, ChangeStep::Withdraw { reason: Arc::clone(&why) });
    if !change.stage.is_reviewed() {
        return vec![(ChangeAction::Submit, ChangeStep::Submit), withdraw];
    }

    let mut steps = Vec::new();
    let (approvals, needed) = holdfast_domain::approvals(state, change, now);
    if approvals < needed {
        steps.push((ChangeAction::Approve, ChangeStep::Approve { revision, hash }));
    }
    steps.extend([
        (ChangeAction::Reject, ChangeStep::Reject { revision, reason: why }),
        (ChangeAction::Publish, ChangeStep::Publish),
        (ChangeAction::Schedule, ChangeStep::Schedule { at: Some(now.plus(SCHEDULE_OFFSET)) }),
        withdraw,
    ]);
    steps
}

/// Why a command would be refused or have no effect.
fn predicted_rejection(caller: &Caller, state: &State, command: &Command, now: Timestamp) -> Option<String> {
    let context = Context { now, actor: caller.actor(), judged: None, request: None, cause: None, random: 0 };
    match holdfast_domain::decide(state, command, &context) {
        Ok(decision) if decision.events.is_empty() => Some("you have already done this".to_owned()),
        Ok(_) => None,
        Err(rejection) if rejection.is_undecided() => None,
        Err(rejection) => Some(rejection.to_string()),
    }
}
