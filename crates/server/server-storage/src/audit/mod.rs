//! The audit: every attempted change and its result.
//!
//! ```text
//!   executed ─────────────────────────────────────► the log ────────────┐
//!   guarded acts ─► journal first, then the act                         ├─► joined, for readers
//!   refused, denied, failed, abandoned ─► recorder ─► journal ──────────┘
//!                                          │ floods are counted, many share one sync
//! ```
//!
//! Invariants:
//! - A confirmed action continues only when its confirmation is durable in the journal of the node that executes it.
//! - Other attempts are answered whether they are recorded or not. Unrecorded ones are counted, and the count is
//!   written as soon as the disk works.
//! - No line contains a secret: see [`redact`].
//!
//! [`entry`] defines the lines, [`journal`] the files, [`segments`] reads them, [`recovery`] restores missing files
//! with the help of [`head`], [`recorder`] writes entries, [`flood`] limits them, and [`reading`] answers queries.

#![allow(clippy::single_range_in_vec_init, reason = "missing lines are a list of ranges, often of one")]

mod entry;
mod flood;
mod head;
mod journal;
mod mirrors;
mod reading;
mod recorder;
mod recovery;
mod redact;
mod segments;
pub use self::flood::source;
pub use self::mirrors::Mirrors;
pub use self::reading::Filter;
pub use self::reading::JournalPage;
pub use self::reading::JournalRequest;
pub use self::reading::JournalResponse;
pub use self::reading::confirmed_by;
pub use self::reading::last_of_log;
pub use self::reading::of_log;
pub use self::recorder::AuditedAttempt;
pub use self::redact::request;
pub use self::redact::scrubbed;

pub use self::{
    entry::{Entry, LogPosition, Note},
    flood::{FLOOD_LINES, FLOOD_WINDOW},
    journal::{Journal, JournalError, Verified},
    recorder::{Audit, RecordError, Recorder},
};
pub use holdfast_api::AuditType as Ended;

/// Attempts queued for the journal; further ones are counted as lost, and the count is recorded.
pub const AUDIT_QUEUE: usize = 1024;
