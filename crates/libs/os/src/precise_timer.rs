//! A timer for waits of less than a millisecond.

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::{os::fd::OwnedFd, time::Duration};
use tokio::{
    io::unix::AsyncFd,
    runtime::{Handle, RuntimeFlavor},
};

/// A timer with a higher resolution than tokio's, which is one millisecond.
///
/// This timer is one of the operating system, but only in a multi-threaded runtime. In a single-threaded one
/// the clock may be paused by a test or simulation, so it uses tokio's timer there.
#[derive(Debug)]
pub struct PreciseTimer(Option<AsyncFd<OwnedFd>>);

impl PreciseTimer {
    /// Creates the timer. Call it within a tokio runtime.
    pub fn new() -> Self {
        Self(Self::of_system())
    }

    fn of_system() -> Option<AsyncFd<OwnedFd>> {
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            return None;
        }
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok()?;
        // SAFETY: the registered value owns the descriptor.
        unsafe { AsyncFd::register(timer) }.ok()
    }

    /// Waits for this time or slightly longer. The future may be dropped.
    pub async fn wait(&mut self, wait: Duration) {
        let Some(timer) = &self.0 else { return tokio::time::sleep(wait).await };
        let nothing = Timespec { tv_sec: 0, tv_nsec: 0 };
        let wait = wait.max(Duration::from_nanos(1));
        let until = Timespec { tv_sec: wait.as_secs().cast_signed(), tv_nsec: wait.subsec_nanos().into() };
        let once = Itimerspec { it_interval: nothing, it_value: until };
        if timerfd_settime(timer, TimerfdTimerFlags::empty(), &once).is_err() {
            return tokio::time::sleep(wait).await;
        }
        while let Ok(mut ready) = timer.readable().await {
            // The event may be from an earlier wait. Only an expired timer can be read.
            if rustix::io::read(timer, &mut [0; 8]).is_ok() {
                return;
            }
            ready.clear_ready();
        }
    }
}

impl Default for PreciseTimer {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn waits_full_duration_even_after_cancelled_wait() {
        let mut moment = PreciseTimer::new();
        assert!(moment.0.is_some(), "the system has timers");
        for _ in 0..20 {
            let long = moment.wait(Duration::from_secs(3600));
            assert!(tokio::time::timeout(Duration::from_millis(1), long).await.is_err());
            let begun = Instant::now();
            let wait = Duration::from_micros(300);
            moment.wait(wait).await;
            assert!(begun.elapsed() >= wait);
            moment.wait(Duration::ZERO).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_follows_paused_clock() {
        let begun = tokio::time::Instant::now();
        let mut moment = PreciseTimer::new();
        moment.wait(Duration::from_millis(5)).await;
        assert!(begun.elapsed() >= Duration::from_millis(5));
    }
}
