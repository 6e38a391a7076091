//! Limits of leases, of moves after the loss of a node, and of the reconcilers' watchdog.

use crate::DurationMs;

/// The default lease: a node that is silent for this long is offline, and its instances are replaced.
pub const NODE_LEASE: DurationMs = DurationMs::from_secs(10);
/// The shortest lease that can be set: one renewal may fail.
pub const NODE_LEASE_MIN: DurationMs = DurationMs::from_secs(5);
/// The longest lease that can be set.
pub const NODE_LEASE_MAX: DurationMs = DurationMs::from_secs(3600);
/// The least time that a new leader gives nodes to find it.
pub const LEASE_FAILOVER: DurationMs = DurationMs::from_secs(20);
/// A leader that has not looked at leases for this long was paused, and could not receive renewals either.
pub const LEASE_STALL: DurationMs = DurationMs::from_secs(3);
/// How long a host that has booted waits for its current plan before it starts the stored one. It covers a network that
/// comes up after the agent, or one server that does not answer.
pub const BOOT_PLAN_WAIT: DurationMs = DurationMs::from_secs(10);

/// The wait between the first and the second loss whose instances an environment replaces. It doubles with each loss.
pub const MOVE_BACKOFF_MIN: DurationMs = DurationMs::from_secs(5);
/// The longest such wait.
pub const MOVE_BACKOFF_MAX: DurationMs = DurationMs::from_secs(300);
/// How long a move counts, for the backoff and for [`MOVES_PER_HOUR`].
pub const MOVE_WINDOW: DurationMs = DurationMs::from_secs(3600);
/// Instances that are moved off lost nodes in one hour; in a cluster with more instances, as many as it has.
pub const MOVES_PER_HOUR: usize = 100;

/// A planner that has not returned after this long hangs.
pub const PLANNER_HANG: DurationMs = DurationMs::from_secs(10);
/// Hanging runs of one planner. A thread cannot be killed, so no further run starts until one of them ends.
pub const PLANNERS_HANGING: usize = 2;
/// How long the alert about a restarted reconciler stays raised.
pub const RESTART_ALERT: DurationMs = DurationMs::from_secs(600);
/// Nodes that the text of one alert names; the rest is counted.
pub const ALERT_NAMED: usize = 5;
