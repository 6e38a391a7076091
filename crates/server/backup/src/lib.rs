//! Backups of the log: sealed, verified, restored to any event.
//!
//! A backup is a consistent copy of the log up to a committed head, with the newest snapshot, in a
//! directory or an S3-compatible store. Between two backups the log is archived as it grows, so that a
//! restore may go to any event or time up to a moment ago. Read in this order: [`Source`] is what is
//! backed up, [`BackupDestination`] where to, [`Key`] what seals it; then [`backup()`], [`Archiver`], [`verify()`],
//! [`restore()`], [`drill()`] and [`prune()`].
//!
//! What it promises:
//!
//! - A backup counts only when all of it was read back, opened, and chained from the first entry to the
//!   head. Its manifest is written last.
//! - Making one never waits for the writer of the log, nor the writer for it.
//! - Nothing in the store can be read or changed unseen without the key: objects are bound to their
//!   cluster, their name and their order.
//! - A place belongs to one cluster. Any other cluster is refused and changes nothing there.
//! - A restored log ends at a batch's border, has the chain that the old one had there, and an identity
//!   of its own. A directory that is half restored is no log.

mod archive;
mod blocking;
mod drill;
mod encryption;
mod files;
pub mod key;
mod manifest;
mod origin;
mod owner;
mod part;
mod prune;
mod restore;
mod separate_clusters;
mod source;
mod store;
mod sum;
mod verify;
mod verify_error;
mod write;

#[cfg(test)]
mod claims_tests;

pub use archive::{ArchiveError, Archiver, Step};
pub use drill::{Drilled, clear_drill, drill};
pub use files::{FILE_CHUNK, Files, master_keys, store_master_keys};
pub use key::{Key, KeyError, KeyId};
pub use manifest::{Digest, Id, IdError, Listed, Surveyed, list, survey};
pub use object_store::aws::AmazonS3Builder;
pub use origin::Origin;
pub use owner::Owner;
pub use prune::{Pruned, prune};
pub use restore::{Fingerprinter, NewIdentity, RestoreError, Restored, To, restore};
pub use separate_clusters::{RepairError, RepairPlan, Share, plan_repair, repair};
pub use source::{Directory, Live, Source};
pub use store::{BackupDestination, ObjectError, OpenStoreError};
pub use sum::Sum;
pub use verify::{Verified, newest, verify};
pub use verify_error::VerifyError;
pub use write::{BackupError, Done, Reuse, backup};

// Limits that tests and benchmarks go by.
pub use store::BACKUP_PART;
