//! The log on PostgreSQL: the database orders and replicates the entries, and each member keeps a copy.
//!
//! ```text
//!   append ─► proposal queue ─► one INSERT, sent once ─► clean commit: proven ─► own copy ─► answered
//!                                      │ anything else              └─► announced ─► other members read the rows
//!                                      ▼
//!                       refused or unknown; the leader steps down
//!
//!   take over: a clean heartbeat proves all rows ─► copy them ─► an epoch entry fences earlier writes
//! ```
//!
//! A row that can be read may still be lost in a failover, and a row that is missing may still be committed. So only a
//! *clean* commit proves anything: one that returned its row, and no warning.
//!
//! Invariants:
//!
//! - A member's copy has proven entries only. It is never truncated, so it shows whether the database went back.
//! - Every write names the hash chain of the last row, and the next index is a primary key: `one_authority` needs
//!   neither locks nor clocks. Timeouts only decide when to try.
//! - After an unknown outcome the leader opens a new epoch before it answers anything.
//!
//! The reasons are in docs/internals/consensus.md.

mod copy;
mod sequencer;
mod session;
mod target;

pub use copy::{CopyError, Stored, check, copy_from, copy_to, migrate};
pub use sequencer::DatabaseStatus;
pub(super) use sequencer::run;
pub use session::{DatabaseError, SCHEMA_VERSION};
pub use target::{Standby, Target, TargetError};
