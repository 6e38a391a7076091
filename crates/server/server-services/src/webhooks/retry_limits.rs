//! How often a delivery is tried, and how long the waits between the attempts are.

use holdfast_types::DurationMs;

/// Times that one event is sent before it is given up.
pub const WEBHOOK_ATTEMPTS_MAX: u32 = 12;
/// The first retry delay of an event; each further one is roughly twice as long.
pub const WEBHOOK_BACKOFF_MIN: DurationMs = DurationMs::from_secs(1);
/// The longest of those waits, as a multiple of the first. A webhook that is suspended is tried as often.
pub(super) const WEBHOOK_BACKOFF_FACTOR_MAX: u64 = 300;
