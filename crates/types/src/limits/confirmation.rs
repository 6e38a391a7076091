//! Limits of guarded actions and their confirmation tokens.

use crate::DurationMs;

/// How long a confirmation token lives.
pub const CONFIRMATION_LIFE: DurationMs = DurationMs::from_secs(120);
/// Tokens of one principal; one more replaces the oldest.
pub const CONFIRMATIONS_PER_ACTOR: usize = 8;
/// Tokens on one server; past that the oldest of the user with the most makes room.
pub const CONFIRMATIONS: usize = 256;
/// The maximum size, as JSON, of the state that an explanation is bound to.
pub const CONFIRMATION_STATE: usize = 64 << 10;
/// The reason given for a guarded action, in characters.
pub const REASON_CHARS: usize = 500;
/// Acknowledgements in one confirmation.
pub const ACKNOWLEDGEMENTS: usize = 16;
/// One acknowledgement, in characters.
pub const ACKNOWLEDGEMENT_CHARS: usize = 200;
