//! The time that a preview, or something that was deleted, has left before it is removed.
//!
//! Time counts against a lifetime only if both the cluster's time and the leader's steady clock have advanced by it. So a
//! clock that jumps counts for nothing, and neither does downtime. [`crate::Countdown`] measures the steady time.

use crate::event::Envelope;
use holdfast_types::{DurationMs, EventId, Timestamp};
use serde::{Deserialize, Serialize};

/// The time that something has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifetime {
    pub(crate) left: DurationMs,
    /// When `left` was set, by the log's time.
    pub(crate) since: Timestamp,
    /// The event that set it.
    pub(crate) event: EventId,
}

impl Lifetime {
    /// A lifetime that an event sets.
    pub(crate) const fn new(envelope: &Envelope, left: DurationMs) -> Self {
        Self { left, since: envelope.at, event: envelope.id }
    }

    /// When it ends, if it is not renewed and the cluster has a leader until then.
    pub const fn expires(&self) -> Timestamp {
        self.since.plus(self.left)
    }

    /// The part of `steady` time that counts, when the cluster's time is `now`.
    pub(crate) fn counted(&self, steady: DurationMs, now: Timestamp) -> DurationMs {
        steady.min(now.since(self.since))
    }

    /// The time that is left after that; `None` if the lifetime is over.
    pub(crate) fn left_after(&self, steady: DurationMs, now: Timestamp) -> Option<DurationMs> {
        let passed = self.counted(steady, now);
        if passed >= self.left {
            return None;
        }
        Some(DurationMs::from_ms(self.left.as_ms() - passed.as_ms()))
    }

    /// The same lifetime after a correction of the log's time: it counts from that time at the latest.
    pub(crate) fn corrected(self, to: Timestamp) -> Self {
        Self { since: self.since.min(to), ..self }
    }
}
