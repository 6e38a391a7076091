//! `time_is_of_a_majority`: neither event timestamps nor the time that the leader uses for deadlines are ever
//! ahead of a majority of the clocks.
//!
//! A majority's offset is that of the median clock. The check uses the largest offset so far, because the
//! log's time continues from it.

use crate::Violation;
use holdfast_types::{DurationMs, Timestamp, limits};

/// The invariant's name.
pub const NAME: &str = "time_is_of_a_majority";

/// The median of these clock offsets, in milliseconds.
pub fn of_majority(mut clocks: Vec<i64>) -> Option<i64> {
    clocks.sort_unstable_by_key(|ahead| std::cmp::Reverse(*ahead));
    clocks.get(clocks.len() / 2).copied()
}

/// Checks a time observed at `now`, the true time, against the majority's largest offset so far.
///
/// # Errors
/// It is further ahead than that by more than [`limits::CLOCK_SKEW_MAX`].
pub fn check(what: &str, observed: Timestamp, now: Timestamp, ahead: i64) -> Result<(), Violation> {
    let max = Timestamp::from_ms(now.as_ms().saturating_add_signed(ahead));
    if observed <= max.plus(limits::CLOCK_SKEW_MAX) {
        return Ok(());
    }
    let far = observed.since(now);
    let ahead = DurationMs::from_ms(ahead.max(0).cast_unsigned());
    let what = format!(
        "{what} is {far} ahead of the true time, and no majority of the clocks was ahead by more than {ahead}"
    );
    Err(Violation::new(NAME, what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_time_taken_from_single_clock() {
        let now = Timestamp::from_ms(1_800_000_000_000);
        let hour = 3_600_000;
        assert_eq!(of_majority(vec![0, hour, 3]), Some(3));
        assert_eq!(of_majority(vec![hour, 3]), Some(3));
        assert_eq!(of_majority(vec![hour]), Some(hour));
        assert_eq!(of_majority(vec![0, hour, hour, 0, 3]), Some(3));
        let ahead = now.plus(DurationMs::from_ms(hour.cast_unsigned()));
        assert!(check("it", ahead, now, 3).is_err());
        assert_eq!(check("it", ahead, now, hour), Ok(()));
    }
}
