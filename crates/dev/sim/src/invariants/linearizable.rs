//! `linearizable`: every executed request has one position in the order, after all events known when it was
//! sent and no later than its response. A request answered as not executed has none. A linearizable read
//! returns nothing older than what was known.
//!
//! The log is one register whose value is its head, and an append is a compare-and-set on it. So it is
//! enough that each call's event is later than the
//! [`Call::known_event`](crate::invariants::observations::Call) it began with.

use super::request_runs_once;
use crate::{Violation, invariants::observations::Observations};
use holdfast_server_core::CommandResult;
use holdfast_types::RequestId;
use std::collections::BTreeSet;

/// The invariant's name.
pub const NAME: &str = "linearizable";

/// Checks that the answer to every call agrees with the log, and that calls took effect in real-time order.
///
/// # Errors
/// The violation.
pub fn check(observed: &Observations) -> Result<(), Violation> {
    let ranges = request_runs_once::event_ranges(&observed.events_read)?;
    let not_executed = certainly_not_executed(observed);

    for call in &observed.calls {
        let Some((request, _)) = call.proposal.request else { continue };
        let range = ranges.get(&request);
        let (event, is_replayed) = match &call.answer {
            Some(
                CommandResult::Executed { event, replayed, .. }
                | CommandResult::Refused { event: Some(event), replayed, .. },
            ) => (*event, *replayed),
            // The answer names no event. A request that was certainly not executed must have no events in the log.
            _ => {
                if let Some(range) = range
                    && not_executed.contains(&request)
                {
                    return broken(format!("{request} was not executed, and has the events {range:?}"));
                }
                continue;
            }
        };

        // The event in the answer must be one of the request's events in the log.
        let Some((first, last)) = range else {
            return broken(format!("{request} was answered with event {event}, and the log has none"));
        };
        if event < *first || event > *last {
            return broken(format!("{request} was answered with event {event}, and has {first} to {last}"));
        }

        // Unless the answer is a replay, the request must come after everything that was known when it was sent.
        if !is_replayed && *first <= call.known_event {
            return broken(format!(
                "{request} was executed at {first}, when {} was known before it was sent",
                call.known_event
            ));
        }

        // The request must not run in an older epoch than was known when it was sent. Event ids count from 1.
        let epoch = observed.events_read[event.get() as usize - 1].epoch;
        if !is_replayed && epoch < call.known_epoch {
            let what = format!(
                "{request} was executed in epoch {epoch}, after epoch {} was known",
                call.known_epoch
            );
            return broken(what);
        }
    }
    Ok(())
}

fn broken(what: String) -> Result<(), Violation> {
    Err(Violation::new(NAME, what))
}

/// Requests of which every call was answered as certainly not executed.
fn certainly_not_executed(observed: &Observations) -> BTreeSet<RequestId> {
    let mut certain = BTreeSet::new();
    let mut other = BTreeSet::new();
    for call in &observed.calls {
        let Some((request, _)) = call.proposal.request else { continue };
        match call.answer {
            Some(CommandResult::Unavailable { .. } | CommandResult::Refused { event: None, .. }) => {
                certain.insert(request)
            }
            _ => other.insert(request),
        };
    }
    certain.difference(&other).copied().collect()
}
