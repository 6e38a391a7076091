//! How long instances, edges and servers get to finish when they are told to stop.

use crate::DurationMs;

/// How long a stopping instance has between SIGTERM and SIGKILL.
pub const STOP_GRACE: DurationMs = DurationMs::from_secs(10);
/// How long an edge lets open connections finish after SIGTERM.
pub const EDGE_DRAIN: DurationMs = DurationMs::from_secs(30);
/// How long a stopping server lets responses finish.
pub const SERVER_DRAIN: DurationMs = DurationMs::from_secs(5);
