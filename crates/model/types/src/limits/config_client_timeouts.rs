//! How long a client of configuration waits, how often it reports, and how much it keeps.

use crate::DurationMs;

/// How long a client of configuration waits for a server's first answer before it asks another.
pub const CONFIG_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// How long a program that has a copy waits for a live answer before it starts with the copy.
pub const CONFIG_STARTUP_TIMEOUT: DurationMs = DurationMs::from_secs(3);
/// The longest wait before a client of configuration tries a server again.
pub const CONFIG_RETRY_MAX: DurationMs = DurationMs::from_secs(15);
/// The heartbeat interval of a client whose status is unchanged.
pub const CONFIG_HEARTBEAT_INTERVAL: DurationMs = DurationMs::from_secs(30);
/// The maximum size of a client's problem text, in bytes.
pub const CONFIG_CLIENT_ERROR_BYTES: usize = 256;
/// The maximum size of a client's cache, on disk and in transit.
pub const CONFIG_CACHE_BYTES: u64 = 256 << 20;
