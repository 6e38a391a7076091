//! How often an instance is probed, and after how many results its health changes.
//!
//! ```text
//!            first success                 PROBE_FAILURES failures
//!  waiting ───────────────▶ ready ───────────────────────────────▶ unready
//!     │                       ▲            one success                │ │
//!     │ grace period over     └───────────────────────────────────────┘ │ grace period over
//!     ▼                                                                 ▼
//!  HealthTimeout: killed and restarted                              HealthLost: the same
//! ```
//!
//! An instance without a probe is ready when it listens on its ports, and has no time limit for that.
//! [`HealthTracker`] is plain state and gets the time as an argument; `instance/prober.rs` runs the probes.

use crate::runtime::Exit;
use holdfast_types::{
    DurationMs,
    manifest::{Health, HealthKind},
    plan::{Change, Reason},
};
use std::time::Duration;
use tokio::time::Instant;

/// The probe interval of an instance that has not responded yet.
const PROBE_STARTUP_INTERVAL: DurationMs = DurationMs::from_ms(50);
/// The interval for checking that an instance without a probe still listens.
const PROBE_LISTEN_RECHECK_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// The interval of `exec` probes of an instance that has not answered yet: each costs some 30 ms of processor time.
const PROBE_EXEC_STARTUP_INTERVAL: DurationMs = DurationMs::from_ms(500);
/// The probe interval of an instance that wakes, for which a request waits.
const PROBE_WAKE_INTERVAL: DurationMs = DurationMs::from_ms(20);
/// After this long an agent reports why an instance is not ready yet; then after twice as long, and so on.
pub(crate) const PROBE_NOT_READY_REPORT_DELAY: DurationMs = DurationMs::from_secs(2);
/// Probes that fail in a row before an instance counts as not ready, unless its probe declares `retries`.
const PROBE_FAILURES: u32 = 3;
/// An instance whose health flaps becomes ready again once in this time, so that its reports fit into its part of the
/// node's share of the log.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(15);
/// Recoveries that are not delayed.
const RECOVERY_BURST: u32 = 5;

/// What follows from the result of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeEffect {
    /// Nothing has changed.
    Same,
    /// The health has changed.
    Report(Change),
    /// The instance is to be killed.
    Kill(Exit),
}

#[derive(Clone, Debug)]
enum State {
    /// `reported` is the last reported reason, and `report_after` when the next one may be reported.
    Waiting {
        since: Instant,
        report_after: Duration,
        reported: String,
    },
    Ready {
        failures: u32,
    },
    Unready {
        since: Instant,
    },
}

/// The health of one run of an instance.
#[derive(Clone, Debug)]
pub(crate) struct HealthTracker {
    state: State,
    /// The shortest interval, before the instance is ready.
    first: Duration,
    /// Whether requests wait until the instance is ready.
    is_awaited: bool,
    interval: Duration,
    /// `None`: it is never killed.
    grace: Option<Duration>,
    /// As declared. Then failures are an interval apart, as in Docker.
    retries: Option<u32>,
    /// When the instance has its whole [`RECOVERY_BURST`] again.
    burst_restored_at: Instant,
}

impl HealthTracker {
    /// For an instance that has just started, or that was ready when it was adopted. Without `health` it is probed by
    /// whether it listens.
    pub(crate) fn new(health: Option<&Health>, was_ready: bool, now: Instant) -> Self {
        let state = if was_ready {
            State::Ready { failures: 0 }
        } else {
            let report_after = PROBE_NOT_READY_REPORT_DELAY.into();
            State::Waiting { since: now, report_after, reported: String::new() }
        };
        let is_exec = health.is_some_and(|health| health.kind == HealthKind::Exec);
        let first = if is_exec { PROBE_EXEC_STARTUP_INTERVAL } else { PROBE_STARTUP_INTERVAL };
        let interval = health.map_or(PROBE_LISTEN_RECHECK_INTERVAL, |health| health.interval);
        let grace = health.map(|health| health.grace.into());
        let retries = health.and_then(|health| health.retries);
        Self {
            state,
            first: first.into(),
            is_awaited: false,
            interval: interval.into(),
            grace,
            retries,
            burst_restored_at: now,
        }
    }

    /// Probes more often until the instance is ready.
    pub(crate) const fn probe_more_often(&mut self) {
        self.is_awaited = true;
    }

    /// The wait before the next probe.
    pub(crate) fn pause(&self, now: Instant) -> Duration {
        match self.state {
            State::Waiting { since, .. } if self.is_awaited => {
                (now.duration_since(since) / 10).max(PROBE_WAKE_INTERVAL.into()).min(self.first)
            }
            // A slow start is probed less often: readiness is noticed at most 2 % late.
            State::Waiting { since, .. } => {
                (now.duration_since(since) / 50).max(self.first).min(self.interval)
            }
            State::Ready { failures } if failures == 0 || self.retries.is_some() => self.interval,
            // After a failure it is probed sooner, so that its traffic stops, or returns, quickly.
            State::Ready { .. } | State::Unready { .. } => (self.first * 4).min(self.interval),
        }
    }

    /// Counts a successful probe, and decides whether to report that the instance is ready.
    pub(crate) fn record_success(&mut self, now: Instant) -> ProbeEffect {
        match &mut self.state {
            State::Ready { failures } => {
                *failures = 0;
                return ProbeEffect::Same;
            }
            State::Unready { since } => {
                let is_burst_used_up =
                    self.burst_restored_at > now + RECOVERY_INTERVAL * (RECOVERY_BURST - 1);
                if is_burst_used_up {
                    // The recovery has to wait. But the instance answers, so its grace period starts again.
                    *since = now;
                    return ProbeEffect::Same;
                }
                self.burst_restored_at = self.burst_restored_at.max(now) + RECOVERY_INTERVAL;
            }
            State::Waiting { .. } => {}
        }

        self.state = State::Ready { failures: 0 };
        ProbeEffect::Report(Change::Ready)
    }

    /// Counts a failed probe, and decides whether to report a change or kill the instance.
    pub(crate) fn record_failure(&mut self, detail: String, now: Instant) -> ProbeEffect {
        match &mut self.state {
            State::Ready { failures } => {
                *failures += 1;
                if *failures < self.retries.unwrap_or(PROBE_FAILURES) {
                    return ProbeEffect::Same;
                }
                self.state = State::Unready { since: now };
                ProbeEffect::Report(Change::Unready { detail })
            }
            State::Waiting { since, report_after, reported } => {
                // A starting instance has its grace period, plus the time for its retries, to become ready.
                let waited = now.duration_since(*since);
                let retry_time = self.interval.saturating_mul(self.retries.unwrap_or(0));
                let start_limit = self.grace.map(|grace| grace.saturating_add(retry_time));
                if let Some(limit) = start_limit
                    && waited >= limit
                {
                    return kill(Reason::HealthTimeout, format!("not ready within {limit:?}: {detail}"));
                }

                // Report only a changed error, and double the time between reports.
                if waited < *report_after || *reported == detail {
                    return ProbeEffect::Same;
                }
                *report_after = waited * 2;
                *reported = detail.clone();
                ProbeEffect::Report(Change::Waiting { reason: Reason::HealthTimeout, detail })
            }
            State::Unready { since } => match self.grace {
                Some(grace) if now.duration_since(*since) >= grace => {
                    kill(Reason::HealthLost, format!("no answer for {grace:?}: {detail}"))
                }
                _ => ProbeEffect::Same,
            },
        }
    }
}

fn kill(reason: Reason, detail: String) -> ProbeEffect {
    ProbeEffect::Kill(Exit { reason, detail, code: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::DurationMs;

    impl HealthTracker {
        fn record(&mut self, result: Result<(), String>, now: Instant) -> ProbeEffect {
            match result {
                Ok(()) => self.record_success(now),
                Err(detail) => self.record_failure(detail, now),
            }
        }
    }

    fn health() -> Health {
        Health {
            path: Some("/ready".into()),
            interval: DurationMs::from_secs(5),
            timeout: DurationMs::from_ms(300),
            grace: DurationMs::from_secs(10),
            ..Health::new(HealthKind::Http, Some("http".parse().expect("a name")))
        }
    }

    fn late(detail: &str) -> ProbeEffect {
        ProbeEffect::Report(Change::Waiting { reason: Reason::HealthTimeout, detail: detail.into() })
    }

    fn bad() -> Result<(), String> {
        Err("refused".into())
    }

    #[test]
    fn flapping_instance_stays_unready_for_a_while() {
        let start = Instant::now();
        let mut tracker = HealthTracker::new(Some(&health()), true, start);
        let flaps = (0..100).flat_map(|_| [bad(), bad(), bad(), Ok(())]);
        let reports =
            flaps.filter(|result| tracker.record(result.clone(), start) != ProbeEffect::Same).count();
        assert_eq!(reports, 2 * RECOVERY_BURST as usize + 1);
        let soon = start + RECOVERY_INTERVAL - Duration::from_secs(1);
        assert_eq!(
            [Ok(()), bad()].map(|it| tracker.record(it, soon)),
            [ProbeEffect::Same, ProbeEffect::Same]
        );
        assert_eq!(tracker.record(Ok(()), start + RECOVERY_INTERVAL), ProbeEffect::Report(Change::Ready));
    }

    #[test]
    fn ready_after_one_success_unready_after_three_failures() {
        let start = Instant::now();
        let mut tracker = HealthTracker::new(Some(&health()), false, start);
        assert_eq!(tracker.record(bad(), start), ProbeEffect::Same);
        assert!(tracker.pause(start) < Duration::from_millis(100));
        assert_eq!(tracker.record(Ok(()), start), ProbeEffect::Report(Change::Ready));
        assert_eq!(tracker.record(Ok(()), start), ProbeEffect::Same);
        assert_eq!(tracker.pause(start), Duration::from_secs(5));
        assert_eq!(tracker.record(bad(), start), ProbeEffect::Same);
        assert_eq!(tracker.record(bad(), start), ProbeEffect::Same);
        assert_eq!(
            tracker.record(bad(), start),
            ProbeEffect::Report(Change::Unready { detail: "refused".into() })
        );
        assert_eq!(tracker.record(bad(), start), ProbeEffect::Same, "reported once");
        assert_eq!(tracker.record(Ok(()), start), ProbeEffect::Report(Change::Ready));
    }

    #[test]
    fn declared_retries_are_an_interval_apart_and_extend_the_start() {
        let start = Instant::now();
        let health = Health { retries: Some(6), ..health() };
        let mut tracker = HealthTracker::new(Some(&health), true, start);
        for _ in 0..5 {
            assert_eq!(
                (tracker.record(bad(), start), tracker.pause(start)),
                (ProbeEffect::Same, Duration::from_secs(5))
            );
        }
        assert!(matches!(tracker.record(bad(), start), ProbeEffect::Report(Change::Unready { .. })));
        let mut tracker = HealthTracker::new(Some(&health), false, start);
        assert_eq!(tracker.record(bad(), start + Duration::from_secs(39)), late("refused"));
        assert!(matches!(tracker.record(bad(), start + Duration::from_secs(40)), ProbeEffect::Kill(_)));
    }

    #[test]
    fn the_grace_period_ends_unready_and_unhealthy_instances() {
        let start = Instant::now();
        let mut tracker = HealthTracker::new(Some(&health()), false, start);
        let late = start + Duration::from_secs(10);
        assert!(matches!(
            tracker.record(bad(), late),
            ProbeEffect::Kill(Exit { reason: Reason::HealthTimeout, .. })
        ));
        let mut tracker = HealthTracker::new(Some(&health()), true, start);
        for _ in 0..3 {
            tracker.record(bad(), start);
        }
        assert!(matches!(
            tracker.record(bad(), late),
            ProbeEffect::Kill(Exit { reason: Reason::HealthLost, .. })
        ));
    }

    #[test]
    fn late_instance_without_probe_is_reported_not_stopped() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut tracker = HealthTracker::new(None, false, start);
        assert_eq!(tracker.record(bad(), after(1)), ProbeEffect::Same);
        assert_eq!(tracker.record(bad(), after(2)), late("refused"));
        assert_eq!(tracker.record(bad(), after(20)), ProbeEffect::Same, "already reported");
        assert_eq!(tracker.record(Err("localhost".into()), after(3600)), late("localhost"));
        assert_eq!(tracker.record(Ok(()), after(7200)), ProbeEffect::Report(Change::Ready));
        let lost: Vec<ProbeEffect> = (0..9).map(|_| tracker.record(bad(), after(9000))).collect();
        assert_eq!(lost.iter().filter(|verdict| **verdict != ProbeEffect::Same).count(), 1, "{lost:?}");
    }
}
