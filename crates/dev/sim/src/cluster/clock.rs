//! The wall clocks of machines: each runs with the simulated time, a little too fast or too slow, and can be
//! set.

use super::sim_cluster::START;
use holdfast_os::Clock;
use holdfast_types::{DurationMs, Timestamp};
use std::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// A wall clock. It keeps running when the processes of its machine end.
#[derive(Debug)]
pub(crate) struct MachineClock {
    begun: Instant,
    set: Mutex<Set>,
}

#[derive(Clone, Copy, Debug)]
struct Set {
    at: Instant,
    /// How far it was ahead of the true time then, in milliseconds.
    ahead: i64,
    /// The clock's drift, in milliseconds per second.
    gains: i64,
    /// The clock's largest offset ahead of the true time so far, in milliseconds.
    furthest: i64,
}

impl Set {
    fn ahead(&self) -> i64 {
        self.ahead + self.at.elapsed().as_millis() as i64 * self.gains / 1000
    }
}

impl MachineClock {
    /// A correct clock, in a simulation that started at this instant.
    pub(crate) fn new(begun: Instant) -> Self {
        Self { begun, set: Mutex::new(Set { at: begun, ahead: 0, gains: 0, furthest: 0 }) }
    }

    /// Sets the offset in milliseconds and the drift in milliseconds per second.
    pub(crate) fn set(&self, ahead: i64, gains: i64) {
        let furthest = self.furthest().max(ahead);
        *self.lock() = Set { at: Instant::now(), ahead, gains, furthest };
    }

    /// How far it is ahead of the true time, in milliseconds.
    pub(crate) fn ahead(&self) -> i64 {
        self.lock().ahead()
    }

    /// The clock's largest offset ahead of the true time so far, in milliseconds.
    pub(crate) fn furthest(&self) -> i64 {
        let set = self.lock();
        set.furthest.max(set.ahead())
    }

    fn lock(&self) -> MutexGuard<'_, Set> {
        self.set.lock().expect("no code panics while it holds this lock")
    }
}

impl Clock for MachineClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_ms(self.steady().as_ms().saturating_add_signed(self.ahead()))
    }

    fn steady(&self) -> Timestamp {
        START.plus(DurationMs::from_ms(self.begun.elapsed().as_millis() as u64))
    }
}
