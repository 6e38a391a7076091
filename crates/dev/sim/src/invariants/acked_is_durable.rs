//! `acked_is_durable`: an executed outcome survives any crash, and so does a refusal.

use crate::{History, Violation, invariants::observations::Observations};
use holdfast_domain::State;
use holdfast_server_core::{CommandResult, Sequencer};
use holdfast_types::{Epoch, EventId};

/// The invariant's name.
pub const NAME: &str = "acked_is_durable";

/// Checks that a restart has lost nothing that was acknowledged: no event, no snapshot and no answer to a request.
pub fn check(history: &History, state: &State, snapshot: EventId) -> Result<(), Violation> {
    if state.head < history.last_acked_event {
        let what = format!(
            "event {} was acknowledged, and the log ends at {}",
            history.last_acked_event, state.head
        );
        return Err(Violation::new(NAME, what));
    }
    if snapshot < history.snapshot {
        let what = format!("a snapshot at {} was saved, and the newest is at {snapshot}", history.snapshot);
        return Err(Violation::new(NAME, what));
    }

    // If a client resends one of the last requests, the log must replay the same response.
    for answered in history.answered.iter().rev().take(20) {
        let mut sequencer = Sequencer::new(state.clone(), Epoch::new(1));
        let decided = sequencer.decide(std::slice::from_ref(&answered.proposal), state.at, || 0);
        let new_answer = &decided.answers[0];
        let is_answer_valid = match (new_answer, answered.proposal.request) {
            // A request that is resent too late is refused and does not run again.
            (CommandResult::Refused { code, event: None, .. }, Some((request, _)))
                if state.requests.may_have_forgotten(request) =>
            {
                code == "request_expired"
            }
            _ => is_same(&answered.outcome, new_answer),
        };

        let has_run_again = !decided.batch.events.is_empty();
        if has_run_again || !is_answer_valid {
            let what = format!("{:?} was answered, and now {new_answer:?}", answered.outcome);
            return Err(Violation::new(NAME, what));
        }
    }
    Ok(())
}

/// Checks that every observed event is still readable after healing.
///
/// # Errors
/// An event is missing.
pub fn check_cluster(observed: &Observations) -> Result<(), Violation> {
    if (observed.events_read.len() as u64) < observed.last_known_event.get() {
        let what = format!(
            "event {} was acknowledged, and {} are read",
            observed.last_known_event,
            observed.events_read.len()
        );
        return Err(Violation::new(NAME, what));
    }
    Ok(())
}

/// Whether the second response is a replay of the first.
fn is_same(first: &CommandResult, second: &CommandResult) -> bool {
    match (first, second) {
        (
            CommandResult::Executed { done, event, .. },
            CommandResult::Executed { done: done_again, event: event_again, replayed: true, .. },
        ) => done == done_again && event == event_again,
        (
            CommandResult::Refused { code, text, event, .. },
            CommandResult::Refused {
                code: code_again,
                text: text_again,
                event: event_again,
                replayed: true,
                ..
            },
        ) => code == code_again && text == text_again && event == event_again,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_lost_acknowledged_write() {
        let mut history = History { last_acked_event: EventId::new(3), ..History::default() };
        let mut state = State::default();
        assert!(check(&history, &state, EventId::ZERO).is_err());
        state.head = EventId::new(3);
        assert_eq!(check(&history, &state, EventId::ZERO), Ok(()));
        history.snapshot = EventId::new(2);
        assert!(check(&history, &state, EventId::new(1)).is_err());
    }
}
