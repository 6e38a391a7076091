//! A host's volumes: a btrfs pool, ext4 images in it, and their snapshots.
//!
//! ```text
//! instance ─ bind mount ─ ext4 ─ loop ─ image in a subvolume ─ btrfs ─ loop ─ preallocated file ─ the host's disk
//! ```
//!
//! The ext4 image is the hard size, the subvolume is the snapshot in constant time, and the preallocated file is the
//! reservation (`docs/internals/volumes.md`). What stays true, also when the process is killed at any point:
//!
//! - An image under its final name is complete and durable.
//! - An image has at most one loop device.
//! - A write within a volume's size finds room, whatever else fills the host's disk.
//! - A damaged image is reported and left as it is.
//! - No volume stays frozen.
//! - The host neither mounts nor checks an image that a guest may have written.
//!
//! The pool keeps no records: its state is the names of its subvolumes, the kernel's mounts, and the position of each
//! [`Incoming`] image.
//!
//! [`Scratch`] is apart from the pool: a file system for what an instance writes outside of volumes.

mod backup_base;
mod btrfs;
pub mod cache_disk;
mod changes;
mod error;
mod ext4;
mod fs_tools;
mod guest_mark;
mod guests;
mod incoming;
mod layout;
mod ledger;
mod limits;
mod loop_device;
mod outgoing;
mod plain;
mod points;
mod pool;
mod reservations;
mod scratch;
mod snapshots;
pub mod stream;
mod sys;
mod volumes;
mod wal_files;

pub use backup_base::BackupChanges;
pub use changes::changed_ranges;
pub use error::{Error, Fault};
pub use ext4::Usage;
pub use guest_mark::{GUEST_OWNER, is_marked, mark};
pub use incoming::{Incoming, Original};
pub use layout::{Image, RoundId, Snapshot};
pub use outgoing::{Outgoing, RoundImage};
pub use pool::{PointPart, Pool, RemovablePoints, cut_power, release};
pub use scratch::{Lifetime, Scratch, ScratchUsage};
pub use snapshots::SnapshotStats;

/// The name of the pool's directory in an agent's data directory.
pub const DIRECTORY: &str = "pool";
