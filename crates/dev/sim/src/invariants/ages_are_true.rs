//! `ages_are_true`: a stale read includes every write acknowledged longer ago than its reported age.

use crate::Violation;
use holdfast_types::EventId;
use tokio::time::Instant;

/// The invariant's name.
pub const NAME: &str = "ages_are_true";

/// When each event was first known to be acknowledged, in chronological order.
pub type AcknowledgementTimes = Vec<(Instant, EventId)>;

/// Checks a read that reflects `event` against what was known before `since`.
///
/// # Errors
/// An acknowledged event is missing from the read.
pub fn check(known: &AcknowledgementTimes, event: EventId, since: Instant) -> Result<(), Violation> {
    // An event acknowledged at the same instant may have come after the read.
    let before = known.partition_point(|(at, _)| *at < since);
    let Some((at, newest)) = before.checked_sub(1).map(|last| known[last]) else { return Ok(()) };
    if event >= newest {
        return Ok(());
    }
    let late = since.duration_since(at);
    let what =
        format!("event {event} was read with too low an age: event {newest} was known {late:?} earlier");
    Err(Violation::new(NAME, what))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn detects_stale_data_reported_as_fresh() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let known = vec![(at(10), EventId::new(3)), (at(20), EventId::new(7))];
        assert_eq!(check(&known, EventId::ZERO, at(10)), Ok(()));
        assert_eq!(check(&known, EventId::new(3), at(20)), Ok(()));
        assert_eq!(check(&known, EventId::new(7), at(1000)), Ok(()));
        assert!(check(&known, EventId::new(2), at(11)).is_err());
        assert!(check(&known, EventId::new(6), at(21)).is_err());
    }
}
