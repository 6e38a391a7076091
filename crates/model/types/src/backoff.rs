//! How long to wait before the next attempt. Jitter is up to the caller, who has the randomness.

use crate::{DurationMs, limits};
use std::time::Duration;

/// A wait that grows with each failure, between two limits.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: DurationMs,
    max: DurationMs,
    factor: u64,
    failures: u32,
}

impl Backoff {
    /// A wait that doubles from `min` to `max`.
    pub const fn new(min: DurationMs, max: DurationMs) -> Self {
        Self { min, max, factor: 2, failures: 0 }
    }

    /// The wait between starts of a program that crashes.
    pub const fn restart() -> Self {
        Self::new(limits::RESTART_BACKOFF_MIN, limits::RESTART_BACKOFF_MAX)
    }

    /// The wait between attempts to reach another machine or to get an address.
    pub const fn link() -> Self {
        Self::new(limits::LINK_RETRY_MIN, limits::LINK_RETRY_MAX)
    }

    /// The wait between attempts to reach another member of the cluster.
    pub const fn peer() -> Self {
        Self::new(limits::PEER_RETRY_MIN, limits::PEER_RETRY_MAX)
    }

    /// Lets the wait grow by this factor instead of doubling.
    #[must_use]
    pub const fn with_factor(self, factor: u64) -> Self {
        Self { factor, ..self }
    }

    /// The wait that follows so many earlier ones, for callers that keep the count themselves.
    pub const fn nth_wait(self, earlier: u32) -> DurationMs {
        let grown = self.min.as_ms().saturating_mul(self.factor.saturating_pow(earlier));
        if grown < self.max.as_ms() { DurationMs::from_ms(grown) } else { self.max }
    }

    /// The wait after one more failure.
    pub fn next_wait(&mut self) -> Duration {
        let wait = self.nth_wait(self.failures);
        self.failures = self.failures.saturating_add(1);
        wait.into()
    }

    /// Whether nothing has failed since the start or the last reset.
    pub fn is_new(&self) -> bool {
        self.failures == 0
    }

    /// Starts again with the shortest wait.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_limit_and_resets() {
        let mut backoff = Backoff::restart();
        let waits: Vec<u128> = (0..12).map(|_| backoff.next_wait().as_millis()).collect();
        assert_eq!(waits[..5], [250, 500, 1000, 2000, 4000]);
        assert_eq!(waits[11], 60_000);
        backoff.reset();
        assert!(backoff.is_new());
        assert_eq!(backoff.next_wait().as_millis(), 250);
    }

    #[test]
    fn backoff_grows_by_its_factor_without_overflow() {
        let backoff = Backoff::new(DurationMs::from_ms(3), DurationMs::from_ms(100)).with_factor(4);
        assert_eq!(
            [0, 1, 2, 3, u32::MAX].map(|earlier| backoff.nth_wait(earlier).as_ms()),
            [3, 12, 48, 100, 100]
        );
    }
}
