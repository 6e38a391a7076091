//! How many instances an agent starts at once, and how often its parts reconcile.

use holdfast_types::DurationMs;

/// Instances an agent starts at once; the others wait their turn.
pub const AGENT_STARTS: usize = 8;
/// The interval of an agent's full reconciliation, besides those that updates trigger.
pub const AGENT_RECONCILE: DurationMs = DurationMs::from_secs(10);
