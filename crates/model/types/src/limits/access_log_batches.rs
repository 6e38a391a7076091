//! How edges batch the access logs that they send to agents.

use crate::DurationMs;

/// The bytes that an edge holds for one agent, besides the batch that it is sending. Further lines are dropped.
pub const ACCESS_LOG_BATCH_BYTES: usize = 2 << 20;
/// How long an edge collects lines before it sends them, and waits before it tries again.
pub const ACCESS_LOG_SEND_INTERVAL: DurationMs = DurationMs::from_ms(50);
