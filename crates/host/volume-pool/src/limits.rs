//! Sizes and waits of a pool.

use holdfast_types::{ByteSize, DurationMs};

/// The smallest pool: btrfs cannot be resized to less.
pub(crate) const POOL_MIN: ByteSize = ByteSize::from_mib(256);
/// The pool grows by multiples of this.
pub(crate) const POOL_STEP: ByteSize = ByteSize::from_mib(16);
/// The largest chunk that btrfs allocates, where the kernel lets it be set. The pool shrinks by whole chunks.
pub(crate) const POOL_CHUNK: ByteSize = ByteSize::from_mib(256);
/// Never given to volumes: for btrfs's transactions, and for what is written while a snapshot is admitted.
pub(crate) const POOL_SLACK: ByteSize = ByteSize::from_mib(64);
/// The pool does not grow into the last of the host's disk: this much, or a tenth of a small disk.
pub(crate) const HOST_FLOOR: ByteSize = ByteSize::from_mib(2048);
/// How long a measurement of the pool answers questions about room, if nothing was created or deleted.
pub(crate) const MEASUREMENT_AGE: DurationMs = DurationMs::from_secs(60);
/// How long to wait for btrfs to free deleted subvolumes before the pool grows instead.
pub(crate) const CLEANER_WAIT: DurationMs = DurationMs::from_secs(5);
/// How long an unmounted image may stay attached before it counts as in use.
pub(crate) const DETACH_WAIT: DurationMs = DurationMs::from_secs(3);
/// Attempts to get a free loop device before another process takes it. Plain images take one for each that is in use.
pub(crate) const ATTACH_ATTEMPTS: i32 = 4096;
/// Up to this many files, each mount is preceded by a full check. It takes about a second then.
pub(crate) const FULL_CHECK_INODES: u32 = 200_000;
/// The most ranges that a comparison of two images returns. They take 4 MiB of memory.
pub(crate) const CHANGED_RANGES: usize = 1 << 18;
/// How long a program may run.
pub(crate) const PROGRAM_TIME: DurationMs = DurationMs::from_secs(3600);
/// Bytes of a program's output that are kept.
pub(crate) const PROGRAM_OUTPUT_BYTES: usize = 600;

const _: () = assert!(
    HOST_FLOOR.bytes() > holdfast_types::limits::DISK_RESUME_FREE_BYTES.bytes(),
    "growth causes no pressure"
);
