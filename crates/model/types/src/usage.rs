//! What running instances use, as their agents measure it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What one instance uses. Counters begin at zero with each start of its process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct InstanceUsage {
    /// Without cached files that the kernel drops first, as `docker stats` counts.
    pub memory_bytes: u64,
    /// Without any cached files that the kernel can drop. The instance is killed when this reaches its limit.
    pub memory_needed_bytes: u64,
    /// The most that the instance has needed since its start, also between two measurements.
    pub memory_peak_bytes: u64,
    pub memory_limit_bytes: u64,
    /// Thousandths of a core, between the last two measurements.
    pub cpu_millicores: u64,
    /// CPU time so far.
    pub cpu_ms: u64,
    /// The bytes received from the network so far, without loopback.
    pub received_bytes: u64,
    /// The bytes sent to the network so far, without loopback.
    pub sent_bytes: u64,
    /// The bytes that the instance has written over its image.
    pub scratch_bytes: u64,
}
