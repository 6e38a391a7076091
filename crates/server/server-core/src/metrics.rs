//! Counters of the log's writer, for `/metrics`. Counting never blocks.

use crate::command_result::CommandResult;
use holdfast_log::AppendError;
use holdfast_os::metrics::Histogram;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Refusals are counted for this many problem codes; further codes count as `other`.
const CODES: usize = 64;

/// Results of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Outcome {
    Executed,
    Refused,
    NoSpace,
    Unavailable,
    Unknown,
}

impl Outcome {
    pub const ALL: [(Self, &'static str); 5] = [
        (Self::Executed, "executed"),
        (Self::Refused, "refused"),
        (Self::NoSpace, "no_space"),
        (Self::Unavailable, "unavailable"),
        (Self::Unknown, "unknown"),
    ];
}

/// Counters of one server since its start.
#[derive(Debug, Default)]
pub struct Metrics {
    /// From passing a batch to the log until it is durable.
    pub append: Histogram,
    /// A write and its sync on the log's disk.
    pub sync: Histogram,
    /// Batches that the log did not confirm.
    append_failures: AtomicU64,
    /// How often this node became leader.
    pub leads_begun: AtomicU64,
    /// How often a planner hung or panicked.
    pub reconciler_restarts: AtomicU64,
    outcomes: [AtomicU64; Outcome::ALL.len()],
    refusals: Mutex<BTreeMap<String, u64>>,
}

impl Metrics {
    /// Counts the result of an append.
    pub(crate) fn count_append<T>(&self, time: Duration, result: &Result<T, AppendError>) {
        match result {
            Ok(_) => self.append.observe(time),
            Err(_) => drop(self.append_failures.fetch_add(1, Relaxed)),
        }
    }

    /// Counts the result of a command.
    pub(crate) fn count_answer(&self, answer: &CommandResult) {
        let outcome = match answer {
            CommandResult::Executed { .. } => Outcome::Executed,
            CommandResult::Refused { code, .. } => {
                self.refused(code);
                Outcome::Refused
            }
            CommandResult::Unavailable { storage_full: true, .. } => Outcome::NoSpace,
            CommandResult::Unavailable { .. } => Outcome::Unavailable,
            CommandResult::Unknown { .. } => Outcome::Unknown,
        };
        self.outcomes[outcome as usize].fetch_add(1, Relaxed);
    }

    fn refused(&self, code: &str) {
        let mut refusals = self.refusals.lock();
        let code = if refusals.contains_key(code) || refusals.len() < CODES { code } else { "other" };
        *refusals.entry(code.to_owned()).or_default() += 1;
    }

    pub fn append_failures(&self) -> u64 {
        self.append_failures.load(Relaxed)
    }

    pub fn commands(&self, outcome: Outcome) -> u64 {
        self.outcomes[outcome as usize].load(Relaxed)
    }

    /// Refused commands by problem code.
    pub fn refusals(&self) -> BTreeMap<String, u64> {
        self.refusals.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_kinds_are_bounded() {
        let metrics = Metrics::default();
        for nth in 0..CODES + 10 {
            let code = format!("code_{nth}");
            metrics.count_answer(&CommandResult::Refused {
                code,
                text: String::new(),
                path: None,
                event: None,
                replayed: false,
                retry_after: None,
            });
        }
        let refusals = metrics.refusals();
        assert_eq!((refusals.len(), refusals["other"]), (CODES + 1, 10));
        assert_eq!(metrics.commands(Outcome::Refused), CODES as u64 + 10);
    }
}
