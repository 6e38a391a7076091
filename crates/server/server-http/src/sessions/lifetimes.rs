//! When a session expires, and how long a repeated login counts.

use holdfast_types::DurationMs;

/// A session expires after this long without a request.
pub const SESSION_IDLE: DurationMs = DurationMs::from_secs(30 * 60);
/// A session expires at this age.
pub const SESSION_TTL: DurationMs = DurationMs::from_secs(12 * 3600);
/// How long a session may create tokens, users and roles after its user has logged in again.
pub const REAUTHENTICATION_TTL: DurationMs = DurationMs::from_secs(5 * 60);
