//! Builds on the cluster: runs that make images.

use crate::{ByteSize, DurationMs, EnvId};
use serde::{Deserialize, Serialize};

/// The name that a build has among the runs and the logs of its environment.
pub const RUN_NAME: &str = "holdfast-build";
/// The program of a build with its argument. The agent adds it to the builder's image.
pub const COMMAND: [&str; 2] = ["/holdfast", "builder"];
/// Where a build has its cache.
pub const CACHE_DIR: &str = "/cache";
/// Where a build keeps what must not reach a disk.
pub const MEMORY_DIR: &str = "/run/build";
/// The least memory that a build starts with.
pub const MEMORY_MIN: ByteSize = ByteSize::from_mib(256);

/// What a host gives to each build, as its agent reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildLimits {
    /// The memory cap. A build gets less if the host or a quota has less room.
    pub memory: ByteSize,
    /// The time after which a build is stopped.
    pub timeout: DurationMs,
}

/// The id under which a host isolates builds, and keeps their cache. No environment has it, so a build shares neither a
/// network nor user ids with any. The highest bit of an id is that of its time, and is first set in the year 6429.
///
/// `owner` tells the sandboxes of one environment apart. With 0 all builds of the environment share one, as in version 1.0.
pub const fn sandbox_of(env: EnvId, owner: u128) -> EnvId {
    EnvId::from_u128((env.as_u128() ^ owner) | 1 << 127)
}
