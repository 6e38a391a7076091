//! The time.

use holdfast_types::{DurationMs, Timestamp};
use rustix::time::{ClockId, clock_gettime};
use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

/// For this long after a boot the clock may be unset, so the log's time is not set back to it.
pub const CLOCK_BOOT_GRACE_PERIOD: DurationMs = DurationMs::from_secs(180);

/// A wall clock. It may jump forwards and backwards.
pub trait Clock: Send + Sync + std::fmt::Debug {
    /// The current time.
    fn now(&self) -> Timestamp;

    /// The time since this process started, added to the wall clock at its start. It cannot be set, and
    /// continues while the machine is suspended. Use the difference of two values for ages and timeouts. It
    /// has no meaning outside this process, so do not store or display it.
    fn steady(&self) -> Timestamp;

    /// Whether the machine has been up for [`CLOCK_BOOT_GRACE_PERIOD`], long enough to set its clock. The kernel's
    /// own flag is not reliable: if the host of a virtual machine sets the clock, it never counts as
    /// synchronised.
    fn is_set(&self) -> bool {
        true
    }
}

/// The difference between steady time and the time since boot, in milliseconds.
static AHEAD: LazyLock<u64> = LazyLock::new(|| SystemClock.now().as_ms().saturating_sub(since_boot()));

/// Milliseconds since boot, including suspends.
pub fn since_boot() -> u64 {
    // The monotonic clock of macOS includes them.
    let time =
        clock_gettime(cfg_select! { target_os = "linux" => ClockId::Boottime, _ => ClockId::Monotonic });
    time.tv_sec.unsigned_abs() * 1000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

/// The clock of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        // Times before 1970 are reported as 1970.
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp::from_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn steady(&self) -> Timestamp {
        Timestamp::from_ms(*AHEAD + since_boot())
    }

    fn is_set(&self) -> bool {
        since_boot() >= CLOCK_BOOT_GRACE_PERIOD.as_ms()
    }
}

/// A clock for tests that advances only on request.
#[derive(Debug, Default)]
pub struct SimClock {
    shown: AtomicU64,
    steady: AtomicU64,
}

impl SimClock {
    /// A clock that shows this time.
    pub fn new(now: Timestamp) -> Self {
        Self { shown: AtomicU64::new(now.as_ms()), steady: AtomicU64::new(now.as_ms()) }
    }

    /// Sets the wall clock, also backwards. The steady time does not change.
    pub fn set(&self, now: Timestamp) {
        self.shown.store(now.as_ms(), Ordering::SeqCst);
    }

    /// Advances both times.
    pub fn advance(&self, span: DurationMs) {
        self.steady.fetch_add(span.as_ms(), Ordering::SeqCst);
        self.shown.fetch_add(span.as_ms(), Ordering::SeqCst);
    }
}

impl Clock for SimClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_ms(self.shown.load(Ordering::SeqCst))
    }

    fn steady(&self) -> Timestamp {
        Timestamp::from_ms(self.steady.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monotonic_time_ignores_wall_clock_changes() {
        let hour = DurationMs::from_secs(3600);
        let day = DurationMs::from_secs(24 * 3600);
        let clock = SimClock::new(Timestamp::ZERO.plus(day));
        let begun = clock.steady();
        clock.set(clock.now().plus(day));
        clock.advance(hour);
        clock.set(Timestamp::ZERO);
        assert_eq!((clock.steady().since(begun), clock.now()), (hour, Timestamp::ZERO));
        let shown = SystemClock.now();
        let steady = SystemClock.steady();
        assert!(steady.since(shown).max(shown.since(steady)) < hour, "it begins as the clock stands");
        assert!(SystemClock.steady() >= steady);
    }
}
