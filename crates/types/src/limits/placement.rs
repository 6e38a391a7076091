//! Limits of placement and draining.

use crate::DurationMs;

/// Labels of one node, and labels in one placement rule.
pub const NODE_LABELS: usize = 32;
/// Instances that move off a draining node at a time, unless the node has another setting.
pub const DRAIN_PARALLEL: u32 = 4;
/// The highest such setting.
pub const DRAIN_PARALLEL_MAX: u32 = 1000;
/// A drain is stuck when a replacement is not available this long after it was placed.
pub const DRAIN_STUCK: DurationMs = DurationMs::from_secs(300);
/// Reasons listed for one stuck drain.
pub const DRAIN_REASONS: usize = 8;
/// Interval between attempts to move an instance that breaks a placement rule and has no other place.
pub const PLACEMENT_RETRY: DurationMs = DurationMs::from_secs(2);
/// Nodes that `explain` lists for one process.
pub const EXPLAINED_NODES: usize = 50;
