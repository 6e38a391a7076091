//! How much the log records of the deliveries of webhooks.

/// Deliveries recorded in one batch.
pub const WEBHOOK_BATCH: usize = 100;
/// The maximum length of a delivery error, in characters.
pub const WEBHOOK_ERROR_CHARS: usize = 300;
