//! `request_runs_once`: a request id has at most one effect, whatever was resent or restarted.

use crate::{Violation, invariants::observations::Call};
use holdfast_domain::codec;
use holdfast_log::Record;
use holdfast_server_core::CommandResult;
use holdfast_types::{EventId, RequestId};
use std::collections::BTreeMap;

/// The invariant's name.
pub const NAME: &str = "request_runs_once";

/// The position of each request: its first and last event.
pub type EventRanges = BTreeMap<RequestId, (EventId, EventId)>;

/// The event range of each request.
///
/// # Errors
/// A request's events are not contiguous, or an event cannot be decoded.
pub fn event_ranges(read: &[Record]) -> Result<EventRanges, Violation> {
    let mut ranges = EventRanges::new();
    for record in read {
        let envelope = codec::decode(record.id, record.epoch, &record.bytes)
            .map_err(|error| Violation::new(NAME, format!("event {}: {error}", record.id)))?;
        let Some(request) = envelope.request else { continue };
        let (first, last) = ranges.entry(request).or_insert((record.id, record.id));
        if record.id > last.next() {
            let what = format!("request {request} has the events from {first} to {last}, and {}", record.id);
            return Err(Violation::new(NAME, what));
        }
        *last = record.id;
    }
    Ok(ranges)
}

/// Checks the log and all answers against each other.
///
/// # Errors
/// The violation.
pub fn check(read: &[Record], calls: &[Call]) -> Result<(), Violation> {
    event_ranges(read)?;
    let mut answers: BTreeMap<RequestId, (EventId, bool)> = BTreeMap::new();
    for call in calls {
        let Some((request, _)) = call.proposal.request else { continue };
        let observed = match &call.answer {
            Some(CommandResult::Executed { event, .. }) => (*event, true),
            Some(CommandResult::Refused { event: Some(event), .. }) => (*event, false),
            _ => continue,
        };
        let known = *answers.entry(request).or_insert(observed);
        if known != observed {
            let what = format!("request {request} was answered {known:?}, and {observed:?}");
            return Err(Violation::new(NAME, what));
        }
    }
    Ok(())
}
