//! The time that a thread may spend on compression: a token bucket that fills at half the speed of the clock.
//!
//! It counts the time on the clock and not that on the CPU. So a machine that is busy with apps compresses less too.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// Each second of work takes this many seconds to earn.
const SECONDS_PER_SECOND_OF_WORK: u32 = 2;
/// The work that a thread at rest may do at once. It is enough for the scripts of a large page.
const BURST: Duration = Duration::from_millis(500);

thread_local! {
    /// When all work so far will have been earned. A time in the past means that the bucket is full.
    static EARNED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Whether this thread may compress more at `now`.
pub fn has_time(now: Instant) -> bool {
    EARNED_AT.get().is_none_or(|earned_at| earned_at < now + BURST * SECONDS_PER_SECOND_OF_WORK)
}

/// Counts work that began at `started`.
pub fn spend(started: Instant, work: Duration) {
    let from = EARNED_AT.get().map_or(started, |earned_at| earned_at.max(started));
    EARNED_AT.set(Some(from + work * SECONDS_PER_SECOND_OF_WORK));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_demand_gets_half_of_the_time_and_one_burst() {
        let step = Duration::from_millis(1);
        let start = Instant::now();
        let mut worked = Duration::ZERO;
        for index in 0..10_000 {
            let now = start + step * index;
            if has_time(now) {
                spend(now, step);
                worked += step;
            }
        }

        assert_eq!(worked.as_millis(), 5000 + BURST.as_millis());
        assert!(has_time(start + Duration::from_millis(10_002)));
    }
}
