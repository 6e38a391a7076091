//! When a member of the cluster counts as unwell: its health checks, its disk, its clock, and retries of its connections.

use crate::DurationMs;

/// The interval of health checks between members.
pub const MEMBER_HEALTH_CHECK_INTERVAL: DurationMs = DurationMs::from_ms(250);
/// A disk that takes longer than this to make a write durable counts as hanging.
pub const DISK_STALL_THRESHOLD: DurationMs = DurationMs::from_secs(1);
/// A member's clock is wrong if it differs from the majority's by more than this, and the log's time if it is further
/// ahead than this. Synchronised clocks differ by milliseconds.
pub const CLOCK_SKEW_MAX: DurationMs = DurationMs::from_secs(5);
/// The first wait before a member is tried again; doubles each time. Short, because elections depend on it.
pub const PEER_RETRY_MIN: DurationMs = DurationMs::from_ms(50);
/// The longest such wait.
pub const PEER_RETRY_MAX: DurationMs = DurationMs::from_secs(1);
