//! Selects the next server, and when to try it. Pure: time and randomness are parameters.
//!
//! ```text
//!               fails, some times in a row
//!   closed ───────────────────────────────▶ open: not tried for a while
//!     ▲                                       │
//!     └────── answers ────── one try ◀────────┘ (fails: open again, for longer)
//! ```
//! Each server has its own circuit breaker, so that a server that is down costs nothing while another answers. Waits
//! have jitter, so that clients that lost a server together do not reconnect together.

use holdfast_os::Random;
use holdfast_types::{Backoff, DurationMs, limits};
use std::time::Duration;
use tokio::time::Instant;

/// The first wait before such a client asks a server again that failed; doubles each time.
const CONFIG_RETRY_MIN: DurationMs = DurationMs::from_ms(100);
/// Consecutive failures after which a server is skipped for at least [`CONFIG_BREAKER_COOLDOWN`].
const CONFIG_BREAKER_FAILURES: u32 = 3;
/// See [`CONFIG_BREAKER_FAILURES`].
const CONFIG_BREAKER_COOLDOWN: DurationMs = DurationMs::from_secs(2);
/// The jitter over which clients that lost a server together connect to the next one.
const CONFIG_RECONNECT_JITTER: DurationMs = DurationMs::from_ms(300);

/// The state of all servers.
#[derive(Debug)]
pub(crate) struct ServerSelector {
    servers: Vec<ServerState>,
    /// The server that is tried first.
    at: usize,
    /// No server is tried before: spreads clients that lost a server together.
    paused_until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct ServerState {
    failures: u32,
    not_before: Instant,
    transport: Transport,
}

/// How changes are received from a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    /// Changes arrive as a stream of server-sent events.
    Stream,
    /// By long polls, where a proxy blocks streams.
    Poll,
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Try this server.
    Try(usize),
    /// Wait before the next try.
    Wait(Duration),
}

/// A random duration between half of the span and all of it.
fn jittered(span: Duration, random: &dyn Random) -> Duration {
    let part = (random.u128() % 1024) as u32;
    span / 2 + span / 2 * part / 1024
}

impl ServerSelector {
    /// Starts at a random server, so that clients spread.
    pub(crate) fn new(count: usize, now: Instant, random: &dyn Random) -> Self {
        let fresh = ServerState { failures: 0, not_before: now, transport: Transport::Stream };
        let at = (random.u128() % count.max(1) as u128) as usize;
        Self { servers: vec![fresh; count], at, paused_until: now }
    }

    /// The server to try now, or how long to wait.
    pub(crate) fn next(&self, now: Instant) -> Next {
        if now < self.paused_until {
            return Next::Wait(self.paused_until - now);
        }
        let count = self.servers.len();
        let in_turn = (0..count).map(|step| (self.at + step) % count);
        let first = in_turn.min_by_key(|index| self.servers[*index].not_before.max(now));
        match first {
            Some(index) if self.servers[index].not_before <= now => Next::Try(index),
            Some(index) => Next::Wait(self.servers[index].not_before - now),
            None => Next::Wait(limits::CONFIG_RETRY_MAX.into()),
        }
    }

    /// How changes are received from this server.
    pub(crate) fn transport(&self, index: usize) -> Transport {
        self.servers[index].transport
    }

    /// Sets how changes are received from this server.
    pub(crate) fn set_transport(&mut self, index: usize, transport: Transport) {
        self.servers[index].transport = transport;
    }

    /// The server has answered.
    pub(crate) fn succeeded(&mut self, index: usize) {
        self.servers[index].failures = 0;
        self.at = index;
    }

    /// Limits the backoff while the client has no values at all.
    pub(crate) fn shorten_backoff(&mut self, index: usize) {
        let failures = &mut self.servers[index].failures;
        *failures = (*failures).min(CONFIG_BREAKER_FAILURES - 1);
    }

    /// The server has failed: the next one is tried.
    pub(crate) fn failed(&mut self, index: usize, now: Instant, random: &dyn Random) {
        let was_good = self.servers[index].failures == 0;
        let server = &mut self.servers[index];
        server.failures = server.failures.saturating_add(1);
        let mut wait = Backoff::new(CONFIG_RETRY_MIN, limits::CONFIG_RETRY_MAX).nth_wait(server.failures);
        if server.failures >= CONFIG_BREAKER_FAILURES {
            wait = wait.max(CONFIG_BREAKER_COOLDOWN);
        }
        server.not_before = now + jittered(wait.into(), random);
        self.at = (index + 1) % self.servers.len();
        if was_good {
            let part = (random.u128() % 1024) as u32;
            self.paused_until = now + Duration::from(CONFIG_RECONNECT_JITTER) * part / 1024;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_os::SimRandom;

    fn next_server(selector: &ServerSelector, now: &mut Instant) -> usize {
        loop {
            match selector.next(*now) {
                Next::Try(index) => return index,
                Next::Wait(wait) => {
                    assert!(wait > Duration::ZERO, "a wait that is none would be a loop");
                    *now += wait;
                }
            }
        }
    }

    #[test]
    fn skips_failing_server_while_others_respond() {
        let random = SimRandom::new(1);
        let mut now = Instant::now();
        let mut selector = ServerSelector::new(3, now, &random);
        let first = next_server(&selector, &mut now);
        selector.failed(first, now, &random);
        let second = next_server(&selector, &mut now);
        assert_ne!(first, second);
        selector.succeeded(second);
        now += Duration::from_secs(3600);
        assert_eq!(next_server(&selector, &mut now), second, "a healthy server is kept");
    }

    #[test]
    fn backoff_is_capped_and_jittered() {
        let mut waits = Vec::new();
        for seed in 0..50 {
            let random = SimRandom::new(seed);
            let begin = Instant::now();
            let mut now = begin;
            let mut selector = ServerSelector::new(1, begin, &random);
            for _ in 0..10 {
                let index = next_server(&selector, &mut now);
                selector.failed(index, now, &random);
            }
            let before = now;
            next_server(&selector, &mut now);
            waits.push(now - before);
        }
        let max = Duration::from(limits::CONFIG_RETRY_MAX);
        assert!(waits.iter().all(|wait| *wait >= max / 2 && *wait <= max), "{waits:?}");
        waits.sort();
        waits.dedup();
        assert!(waits.len() > 40, "50 clients come back at {} different times", waits.len());
    }

    #[test]
    fn many_clients_begin_at_different_servers() {
        let firsts: std::collections::BTreeSet<usize> = (0..50)
            .map(|seed| {
                let now = Instant::now();
                match ServerSelector::new(3, now, &SimRandom::new(seed)).next(now) {
                    Next::Try(index) => index,
                    Next::Wait(wait) => panic!("{wait:?}"),
                }
            })
            .collect();
        assert_eq!(firsts.len(), 3);
    }
}
