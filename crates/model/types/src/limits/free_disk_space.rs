//! How much free disk space a host needs to take new instances.

use crate::ByteSize;

/// Below this much free space an agent evicts caches and takes no new instances.
pub const DISK_LOW_FREE_BYTES: ByteSize = ByteSize::from_mib(512);
/// Above this much free space an agent takes new instances again.
pub const DISK_RESUME_FREE_BYTES: ByteSize = ByteSize::from_mib(768);
