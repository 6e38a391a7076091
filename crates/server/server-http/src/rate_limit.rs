//! The rate limit on the API requests of each token and user. The counters are in memory and bounded.

use crate::response::{ApiError, Result};
use holdfast_api::{Code, Problem};
use holdfast_domain::Actor;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Callers tracked by the rate limiter; beyond that the least recently active is evicted.
const RATE_LIMIT_CALLERS_MAX: usize = 10_000;
/// The sustained request rate of one token or user, per second. Nodes have their own.
pub(crate) const REQUESTS_PER_SECOND: u32 = 1_000;
/// The request burst of one token or user.
pub(crate) const REQUESTS_BURST: u32 = 4_000;

/// The requests of each caller: token buckets.
#[derive(Debug)]
pub struct RateLimiter {
    rate: u32,
    burst: u32,
    buckets: Mutex<BTreeMap<Actor, Bucket>>,
    rejected: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    left: f64,
    at: Instant,
}

impl RateLimiter {
    pub(crate) fn new(rate: u32, burst: u32) -> Self {
        Self { rate, burst, buckets: Mutex::default(), rejected: AtomicU64::new(0) }
    }

    /// The number of refused requests.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Counts a request. Nodes have limits of their own: [`crate::node_shares`].
    pub(crate) fn take(&self, caller: Actor) -> Result<()> {
        if matches!(caller, Actor::Node(_) | Actor::System) {
            return Ok(());
        }
        let Some(wait) = self.wait(caller, Instant::now()) else { return Ok(()) };
        self.rejected.fetch_add(1, Ordering::Relaxed);
        let detail = format!("more than {} requests in a second", self.rate);
        Err(rate_limited(&detail, wait, ""))
    }

    fn wait(&self, caller: Actor, now: Instant) -> Option<Duration> {
        let rate = f64::from(self.rate);
        let full = f64::from(self.burst);
        let mut buckets = locked(&self.buckets);
        if !buckets.contains_key(&caller) && buckets.len() >= RATE_LIMIT_CALLERS_MAX {
            let oldest = buckets.iter().min_by_key(|(_, bucket)| bucket.at).map(|(caller, _)| *caller);
            oldest.map(|oldest| buckets.remove(&oldest));
        }
        let bucket = buckets.entry(caller).or_insert(Bucket { left: full, at: now });
        bucket.left = (bucket.left + rate * now.duration_since(bucket.at).as_secs_f64()).min(full);
        bucket.at = now;
        if bucket.left < 1.0 {
            return Some(Duration::from_secs_f64((1.0 - bucket.left) / rate));
        }
        bucket.left -= 1.0;
        None
    }
}

pub(crate) fn locked<T>(all: &Mutex<T>) -> MutexGuard<'_, T> {
    all.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn rate_limited(detail: &str, wait: Duration, or: &str) -> ApiError {
    let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    let problem = Problem::new(Code::RateLimited, detail).with_hint(format!("try again in {seconds}s{or}"));
    Problem { retry_after_s: Some(seconds.max(1)), ..problem }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::TokenId;

    #[tokio::test(start_paused = true)]
    async fn allows_burst_then_limits_to_rate() {
        let limiter = RateLimiter::new(50, 200);
        let caller = Actor::Token(TokenId::from_u128(1));
        for _ in 0..200 {
            assert!(limiter.take(caller).is_ok());
        }
        let refused = limiter.take(caller).expect_err("too fast").problem;
        assert_eq!((refused.code, refused.retry_after_s), (Code::RateLimited, Some(1)));
        assert!(limiter.take(Actor::Token(TokenId::from_u128(2))).is_ok(), "another caller is not limited");
        tokio::time::advance(Duration::from_millis(100)).await;
        let taken = (0..200).filter(|_| limiter.take(caller).is_ok()).count();
        assert_eq!((taken, limiter.rejected()), (5, 1 + 195));
    }

    #[tokio::test(start_paused = true)]
    async fn callers_are_bounded() {
        let limiter = RateLimiter::new(1, 1);
        for nth in 0..RATE_LIMIT_CALLERS_MAX as u128 + 100 {
            assert!(limiter.take(Actor::Token(TokenId::from_u128(nth))).is_ok());
        }
        assert_eq!(locked(&limiter.buckets).len(), RATE_LIMIT_CALLERS_MAX);
    }
}
