//! The series of Holdfast's own requests to one instance.
//!
//! ```text
//!   passing ──3 failures in a row, or 2 timeouts──► failing
//!      ▲                                               │
//!      └───────────────5 passes in a row───────────────┘
//! ```

use holdfast_types::answers::HttpOutcome;
use std::time::Duration;

/// The failures in a row after which a page is failing. An app with 1 % of errors has them once in a million series.
const FAILURES_IN_A_ROW: u8 = 3;
/// The passes in a row after which it works again. There are more of them, so that a page that fails often stays failing.
const PASSES_IN_A_ROW: u8 = 5;
/// The pause after a probe that has failed while the page still counts as passing.
const SUSPECT_PAUSE: Duration = Duration::from_secs(1);
/// The pause between the probes of a failing page.
const FAILING_PAUSE: Duration = Duration::from_secs(3);
/// The least time between two series. It bounds the requests that a stranger can cause.
const SERIES_INTERVAL_MS: u64 = 5000;

#[derive(Debug, Default)]
pub struct Probes {
    /// What the last probe got.
    pub last: Option<HttpOutcome>,
    pub is_failing: bool,
    /// Whether there is a reason for another series.
    pub is_due: bool,
    /// Whether a task is making a series.
    pub is_running: bool,
    /// When the last probe ended.
    ended_ms: Option<u64>,
    /// The probes in a row that contradict `is_failing`.
    streak: u8,
}

impl Probes {
    pub const fn is_active(&self) -> bool {
        self.is_due || self.is_running
    }

    /// Whether the last probes contradict the state, and are too few to change it.
    pub const fn is_undecided(&self) -> bool {
        self.streak > 0
    }

    /// Whether the last probe of a running series has failed.
    pub fn finds_failures(&self) -> bool {
        self.is_running && self.last.is_some_and(HttpOutcome::is_failure)
    }

    /// Whether it is too early for another series.
    pub fn is_fresh(&self, now_ms: u64) -> bool {
        self.ended_ms.is_some_and(|ended_ms| now_ms < ended_ms + SERIES_INTERVAL_MS)
    }

    pub fn may_begin(&self, now_ms: u64) -> bool {
        self.is_due && !self.is_running && !self.is_fresh(now_ms)
    }

    /// Begins a series. What an earlier one has found may be out of date, so it has to be found again.
    pub const fn begin(&mut self) {
        self.is_due = false;
        self.is_running = true;
        self.is_failing = false;
        self.streak = 0;
    }

    /// Records a probe. One without an outcome voids the series.
    pub fn record(&mut self, outcome: Option<HttpOutcome>, now_ms: u64) {
        self.last = outcome;
        self.ended_ms = Some(now_ms);
        let Some(outcome) = outcome else {
            self.is_failing = false;
            self.streak = 0;
            return;
        };
        if outcome.is_failure() == self.is_failing {
            self.streak = 0;
            return;
        }

        // A timeout counts twice, because it takes so long.
        self.streak += if outcome == HttpOutcome::TimedOut { 2 } else { 1 };
        let needed = if self.is_failing { PASSES_IN_A_ROW } else { FAILURES_IN_A_ROW };
        if self.streak >= needed {
            self.is_failing = !self.is_failing;
            self.streak = 0;
        }
    }

    /// The pause before the next probe of the series.
    pub const fn pause(&self) -> Duration {
        if self.is_failing { FAILING_PAUSE } else { SUSPECT_PAUSE }
    }

    /// Forgets the result of a series that has ended before this time.
    pub fn forget_before(&mut self, time_ms: u64) {
        if !self.is_running && self.ended_ms.is_some_and(|ended_ms| ended_ms < time_ms) {
            self.last = None;
            self.is_failing = false;
        }
    }
}
