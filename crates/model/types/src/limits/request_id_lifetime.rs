//! How long a request id is valid, and how long its verdict is kept.

use super::CLIENT_RESPONSE_TIMEOUT;
use crate::DurationMs;

/// Request ids older than this are refused, so that forgetting a verdict can never run a request twice.
pub const REQUEST_ID_TTL: DurationMs = DurationMs::from_secs(24 * 3600);
/// Request ids from further ahead than this are refused: they would outlive the horizon.
pub const REQUEST_ID_SKEW_MAX: DurationMs = DurationMs::from_secs(300);
/// The minimum retention of a verdict: as long as a client waits for it ([`CLIENT_RESPONSE_TIMEOUT`]).
pub const VERDICT_RETENTION_MIN: DurationMs = CLIENT_RESPONSE_TIMEOUT;
