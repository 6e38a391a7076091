//! The externally observed history of a log. It survives all crashes.

use holdfast_log::Record;
use holdfast_server_core::{CommandResult, Proposal};
use holdfast_types::EventId;
use std::fmt;

/// An invariant violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// What was seen.
    pub what: String,
}

impl Violation {
    pub(crate) fn new(invariant: &'static str, what: impl Into<String>) -> Self {
        Self { invariant, what: what.into() }
    }

    /// Attributes the violation to a member.
    pub(crate) fn of(self, node: u64) -> Self {
        Self { what: format!("on {node}: {}", self.what), ..self }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

/// A request that was answered with an outcome that is recorded in the log.
#[derive(Clone, Debug)]
pub struct Answered {
    /// The request.
    pub proposal: Proposal,
    /// The response.
    pub outcome: CommandResult,
}

/// Everything that clients have observed.
#[derive(Debug, Default)]
pub struct History {
    /// Every event that was ever read, in order. These must never change.
    pub events_read: Vec<Record>,
    /// The last event of the last append that was acknowledged.
    pub last_acked_event: EventId,
    /// Requests that were answered.
    pub answered: Vec<Answered>,
    /// The newest snapshot whose save was acknowledged.
    pub snapshot: EventId,
}

impl History {
    /// Records the result of a read of the whole log.
    pub fn saw(&mut self, records: &[Record]) {
        let known = self.events_read.len();
        self.events_read.extend_from_slice(&records[known.min(records.len())..]);
    }
}
