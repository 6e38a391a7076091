//! A common beat for the regular work of a process.
//!
//! Waking a sleeping process costs more than most regular checks do. Loops that each sleep for their own period drift
//! apart, and wake the process one by one. Loops that wait for ticks wake it together.
//!
//! The beat belongs to the process, so code that the simulator runs must not use it.

use std::{sync::LazyLock, time::Duration};
use tokio::time::{Instant, Sleep};

/// The ticks of all periods are counted from this moment.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The last tick of this period that is not after `at`.
pub fn tick_before(at: Instant, period: Duration) -> Instant {
    let since_tick = at.saturating_duration_since(*ORIGIN).as_nanos() % period.as_nanos().max(1);
    at - Duration::from_nanos(since_tick as u64)
}

/// Waits for the next tick of this period, which is at most one period away.
pub fn next_tick(period: Duration) -> Sleep {
    tokio::time::sleep_until(tick_before(Instant::now() + period, period))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn many_deadlines_share_few_ticks_and_none_is_late() {
        let period = Duration::from_millis(500);
        let mut ticks = BTreeSet::new();
        for deadline in (0..2000).map(|ms| *ORIGIN + Duration::from_millis(ms)) {
            let tick = tick_before(deadline, period);
            assert!(tick <= deadline && deadline < tick + period);
            ticks.insert(tick);
        }
        assert_eq!(ticks.len(), 4);
    }
}
