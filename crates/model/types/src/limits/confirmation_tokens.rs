//! How long the confirmation of a guarded action is valid, and what it may hold.

use crate::DurationMs;

/// How long a confirmation token lives.
pub const CONFIRMATION_TTL: DurationMs = DurationMs::from_secs(120);
/// Confirmation tokens on one server; past that the oldest of the user with the most makes room.
pub const CONFIRMATIONS: usize = 256;
/// The reason given for a guarded action, in characters.
pub const REASON_CHARS: usize = 500;
/// Acknowledgements in one confirmation.
pub const ACKNOWLEDGEMENTS: usize = 16;
/// One acknowledgement, in characters.
pub const ACKNOWLEDGEMENT_CHARS: usize = 200;
