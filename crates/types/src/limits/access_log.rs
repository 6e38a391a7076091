//! Limits of access logs on their way from an edge to an agent.

use crate::DurationMs;

/// The bytes that an edge holds for one agent, besides the batch that it is sending. Further lines are dropped.
pub const ACCESS_LOG_BATCH: usize = 2 << 20;
/// How long an edge collects lines before it sends them, and waits before it tries again.
pub const ACCESS_LOG_PAUSE: DurationMs = DurationMs::from_ms(50);
/// How long an edge tries to send a batch. An agent restarts in less.
pub const ACCESS_LOG_WAIT: DurationMs = DurationMs::from_secs(15);
/// How long an edge that stops waits until its last lines are sent.
pub const ACCESS_LOG_FLUSH: DurationMs = DurationMs::from_secs(1);
/// How long an agent waits for the rest of a batch.
pub const ACCESS_LOG_READ: DurationMs = DurationMs::from_secs(2);
