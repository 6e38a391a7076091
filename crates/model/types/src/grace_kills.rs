//! The report about an instance that had to be killed when it was stopped for good.
//!
//! It is a wait with the reason `killed`, and comes just before `stopped`. Nothing else reports that pair. Hosts are upgraded
//! before servers, and every version reads it, and counts no failure for it.

use crate::plan::{Change, Reason};

impl Change {
    /// The report that an instance was killed at the end of its `stop_grace`. `detail` is a predicate, with advice.
    pub const fn killed_after_grace(detail: String) -> Self {
        Self::Waiting { reason: Reason::Killed, detail }
    }

    /// The detail, if this is such a report.
    pub fn kill_after_grace(&self) -> Option<&str> {
        match self {
            Self::Waiting { reason: Reason::Killed, detail } => Some(detail),
            _ => None,
        }
    }
}
