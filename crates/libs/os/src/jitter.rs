//! Spreads retries over time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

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
    fn jitter_keeps_at_least_half_of_a_wait() {
        let wait = Duration::from_secs(2);
        assert!((wait / 2..=wait).contains(&jittered(wait)));
    }
}
