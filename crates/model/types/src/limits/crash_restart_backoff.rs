//! How long a crashed program waits before it is started again.

use crate::DurationMs;

/// The first wait before a crashed instance is started again; doubles each time.
pub const RESTART_BACKOFF_MIN: DurationMs = DurationMs::from_ms(250);
/// The longest wait before a crashed instance is started again.
pub const RESTART_BACKOFF_MAX: DurationMs = DurationMs::from_secs(60);
/// An instance that ran this long starts again with the first wait.
pub const RESTART_BACKOFF_RESET: DurationMs = DurationMs::from_secs(60);
