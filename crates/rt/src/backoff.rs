//! How long to wait before the next attempt.

use holdfast_types::{DurationMs, limits};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The first wait before an agent or an edge asks for its control plane again.
pub const LINK_RETRY_MIN: DurationMs = DurationMs::from_ms(100);

/// A wait that doubles with each failure, between two limits.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: DurationMs,
    max: DurationMs,
    failures: u32,
}

impl Backoff {
    /// Between starts of a program that crashes.
    pub const fn restart() -> Self {
        Self { min: limits::RESTART_BACKOFF_MIN, max: limits::RESTART_BACKOFF_MAX, failures: 0 }
    }

    /// Between attempts to reach another machine or to get an address.
    pub const fn link() -> Self {
        Self { min: LINK_RETRY_MIN, max: limits::LINK_RETRY_MAX, failures: 0 }
    }

    /// The wait after one more failure.
    pub fn next_wait(&mut self) -> Duration {
        let doubled = self.min.as_ms().saturating_mul(1 << self.failures.min(32));
        self.failures = self.failures.saturating_add(1);
        DurationMs::from_ms(doubled.min(self.max.as_ms())).into()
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

/// A random duration between half of a wait and the whole, so that clients that failed together do not retry together.
/// The clock is random enough for this.
pub fn jittered(wait: Duration) -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    wait / 2 + wait / 2 * (now.subsec_nanos() % 1000) / 1000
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
        assert!(jittered(Duration::from_secs(2)) >= Duration::from_secs(1));
    }
}
