//! The write-ahead log on one disk.
//!
//! ```text
//! log/
//!   format                       what this directory is, in which version, of which cluster
//!   lock                         held by the one process that may write
//!   vote                         the last vote of this node; used by a cluster only. It, the next but one
//!                                and the one after are replaced in place, which needs no space
//!   committed                    up to here a cluster had committed, and who its members were there
//!   incarnation                  which life of this node this is, and the last it heard of others
//!   fence                        whether this node must not sequence until another authority has begun
//!   refused                      if there: another member knows this directory for an older copy
//!   aside/….seg                  entries that were cut because they were never committed
//!   quarantine/                  damaged files as they were found
//!   mark                         up to here everything was durable once: a later end is damage
//!   00000000000000000001.seg     entries from index 1 on
//!   00000000000000004711.seg     … the last one is written to, its end is reserved and zero
//!   archive/….seg.zst            segments behind the oldest kept snapshot
//!   summary                      the terms and the last epoch of the archive, so that a start need not read it
//!   snapshots/….snap             the last two, named by the event they reflect
//! ```
//!
//! [`Wal`] is a plain state machine over a [`holdfast_os::Disk`]: no threads, no clock. The simulator drives
//! it as it is. [`MemberLog`] puts it behind a writer thread, with group commit: everything that
//! waits goes in one write and one sync.
//!
//! Invariants:
//!
//! - Nothing is answered or read before the sync that covers it has returned.
//! - After a failed write or sync nothing more is written: the process must end.
//! - Every record says up to which index the log was durable when it was written. So recovery can
//!   tell a torn tail (nothing after it knows of it as durable) from damage (something does).
//! - A file gets its final name only when its content is durable.

mod appender;
mod archive;
mod archive_summary;
mod create;
mod damage;
mod exported_entries;
mod fence_marker;
mod format;
mod frame;
mod incarnation;
mod inspect;
mod live_reader;
mod member;
mod offline;
mod preallocated_file;
mod quarantine;
mod readable_state;
pub(crate) mod recover;
mod repair;
mod replica;
#[cfg(test)]
mod replica_tests;
mod scrub;
mod segment_reader;
mod snapshot;
mod stale_copy_marker;
mod truncated;
mod writer;

pub use appender::{GroupError, Mistake, Options, Wal};
pub use create::{NewLog, NewLogError};
pub use exported_entries::{Export, ExportedEntry};
pub use format::{CreateError, Mode, Vote, VoteError};
pub use incarnation::{DurableState, Incarnation, Incarnations, Stale};
pub use inspect::{Problem, Report, ScanError, scan, scan_truncated, verify};
pub use live_reader::{Entries, EntriesError, Identity};
pub use member::{LogStopped, MemberLog, OnDurable};
pub use offline::{NewCluster, Position, RecoverError, fence, position, recover};
pub use quarantine::quarantined;
pub use readable_state::LogDirectory;
pub use recover::{Dropped, OpenError, Recovered, lock, node_of, owner, raise_version};
pub use repair::{Repair, RepairError, Repaired};
pub use replica::{Committed, RawEntry, check as check_entry, epoch_payload, read_epoch};
pub use scrub::Scrubbed;
pub use truncated::{TruncatedEntries, aside};
pub use writer::{Fatal, Synced};

/// Files of truncated entries that are kept; beyond that only the oldest remain.
pub const TRUNCATED_ENTRY_FILES_MAX: usize = 64;
