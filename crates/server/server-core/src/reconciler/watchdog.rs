//! The watchdog of reconcilers: notices a planner that hangs or panics, counts it, and raises an alert.
//!
//! A planner runs on a thread of its own and only returns steps; its reconciler submits them. The result of a run that
//! was given up has no receiver, so a planner that wakes late does nothing. The reconciler keeps its cursor, and plans
//! again from the newest state after a backoff.

use crate::writer::Core;
use holdfast_domain::{Actor, Alert, Command, SchedulerCommand, plan::backoff};
use holdfast_types::DurationMs;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// A planner that has not returned after this long hangs.
pub(super) const PLANNER_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// Hanging runs of one planner. A thread cannot be killed, so no further run starts until one of them ends.
const PLANNERS_HANGING: usize = 2;
/// A planner is waited for in steps of this length, so that a pause of the whole process counts as one step.
const STEP: Duration = Duration::from_secs(1);

/// Why a run of a planner has no result. The text continues "the reconciler of …".
#[derive(Debug, thiserror::Error)]
enum PlannerError {
    #[error("still hangs")]
    StillHanging,
    #[error("panicked")]
    Panicked,
    #[error("hung for {}", PLANNER_TIMEOUT)]
    TimedOut,
}

/// Watches the runs of one planner.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    /// Each run holds a clone until it ends.
    runs: Arc<()>,
    /// Failed runs in a row.
    failures: u32,
    /// The end of the backoff.
    retry: Option<Instant>,
}

impl Watchdog {
    /// Whether nothing has failed since the last good run, and nothing hangs.
    pub(super) fn is_idle(&self) -> bool {
        self.failures == 0 && Arc::strong_count(&self.runs) == 1
    }

    /// Runs a planner. Returns none if it hangs or panics, and during the backoff after that.
    pub(super) async fn run<T: Send + 'static>(
        &mut self,
        core: &Core,
        name: impl Fn() -> String,
        planner: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if self.retry.is_some_and(|backoff_end| Instant::now() < backoff_end) {
            return None;
        }

        let why = match self.attempt(planner).await {
            Ok(planned) => {
                self.failures = 0;
                self.retry = None;
                return Some(planned);
            }
            Err(why) => why,
        };

        self.failures = self.failures.saturating_add(1);
        self.retry = Some(Instant::now() + backoff(self.failures).into());
        core.metrics().reconciler_restarts.fetch_add(1, Ordering::Relaxed);

        let text = format!("the reconciler of {} {why}, and is restarted", name());
        tracing::error!(failures = self.failures, "{text}");
        let raise = Command::Scheduler(SchedulerCommand::Raise { alert: Alert::Restarted, text });
        if let Some(why) = core.submit(raise, Actor::System, None).await.failure() {
            tracing::warn!(why, "the alert about a restarted reconciler was not written");
        }
        None
    }

    async fn attempt<T: Send + 'static>(
        &self,
        planner: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PlannerError> {
        if Arc::strong_count(&self.runs) > PLANNERS_HANGING {
            return Err(PlannerError::StillHanging);
        }

        let run = Arc::clone(&self.runs);
        let mut planning = tokio::task::spawn_blocking(move || {
            let _run = run;
            planner()
        });

        for _ in 0..Duration::from(PLANNER_TIMEOUT).as_secs() {
            match timeout(STEP, &mut planning).await {
                Ok(Ok(planned)) => return Ok(planned),
                Ok(Err(_)) => return Err(PlannerError::Panicked),
                Err(_elapsed) => {}
            }
        }
        Err(PlannerError::TimedOut)
    }
}
