//! Planners: what is still missing, as commands.
//!
//! Each planner reads the state and [`Observed`] (what is known outside the log), and returns [`Step`]s. A step is an
//! ordinary command that is decided against the current state, so a late planner does no harm. Planners return nothing
//! if nothing is missing, so they may run at any time and any number of times.
//!
//! Invariants:
//! - `partial_view_removes_nothing`: a silent edge acknowledges nothing, and a silent node is not lost until this
//!   observer has watched for a whole lease.
//! - a planner never reduces the availability of a process, or of a route's backends, below the lesser of the desired
//!   and the previously available count. Exceptions: confirmed removals (a disabled node, a deleted environment) and
//!   the strategy `recreate`. A drain is checked again against what is ready when it is decided; only the planner knows
//!   what edges have acknowledged.
//! - no serving instance is drained for a deploy before its first new instance is stable; a failed deploy leaves the
//!   desired count unchanged. With `recreate` no old instance runs beside a new one, except on lost nodes.
//! - an instance on an offline node is given up only when enough others are available. A `unique` one is replaced only
//!   when it is known to have stopped.
//! - an instance with volumes runs only on their node. One that has a volume to itself is replaced only by a hand-over
//!   or a move, which stop it first, or by the promotion of its standby.
//! - bounded: one pass returns at most [`PLAN_STEPS`] steps.

mod adopted_data;
mod alerts;
pub(crate) mod answer_statistics;
mod answer_trial;
mod answers;
mod builds;
pub mod closed_routes;
mod config_rollouts;
mod config_schedule;
mod drain_wait;
mod edge_acks;
mod env_points;
mod environment_inventory;
mod explain;
mod explain_placement;
mod explain_volumes;
mod memory_caps;
mod node_drains;
mod node_liveness;
mod pair_view;
mod process_order;
mod rollout;
mod service_address_acks;
mod shared_volumes;
mod spread;
mod standbys;
mod symptoms;
mod task_runs;
mod verdict;
mod volume_alerts;
mod volume_growth;
mod volume_handover;
mod volume_moves;
mod volume_placement;
mod waits;
mod wrong_ports;

pub use crate::observed::{Contact, NodeStatus, Observed, RoleStatus};
pub use alerts::{alert, alerts};
pub use answers::deploy_answers;
pub use builds::NO_BUILDER;
pub use config_rollouts::{ClientReport, ClientReports, staging};
pub use config_schedule::publishing;
pub use drain_wait::DRAIN_WAIT;
pub use edge_acks::edges_acknowledged;
pub use env_points::daily_points;
pub use explain::{Difference, Severity, explain, rollback_hint, serves, undo_hint};
pub use explain_placement::{Candidate, candidates};
pub use memory_caps::memory_caps;
pub use node_drains::{Drain, drain};
pub use node_liveness::{garbage, liveness, next_expiry, suspicion};
pub use pair_view::{PairView, PlannedPromotion};
pub use rollout::{Rollout, Round, next_wake, rollout};
pub use task_runs::run_wait;
pub use verdict::{DeadLinks, EnvVerdict, Verdicts};
pub use volume_alerts::{Fullness, Overdue};
pub use volume_growth::volume_growth;
pub use volume_moves::{DrainedEnv, MoveWait, move_progress, move_wait, plan_drain, plan_move};
pub use volume_placement::check_volumes;
pub use waits::{deploy_waits, process_waits};

use crate::{decide::Command, observed::fresh};
use holdfast_types::{Backoff, DurationMs, EventId};

/// The maximum steps that one planner pass returns.
pub const PLAN_STEPS: usize = 64;
/// Interval between attempts to move an instance that breaks a placement rule and has no other place.
pub const PLACEMENT_RETRY: DurationMs = DurationMs::from_secs(2);

/// A planner's command, the event that caused it, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub command: Command,
    /// The event that caused it.
    pub cause: EventId,
    /// The reason for the step, for the log and for users.
    pub why: String,
}

/// How long to wait before a replacement is placed after `failures` failures in a row: doubles from
/// [`holdfast_types::limits::RESTART_BACKOFF_MIN`] to [`holdfast_types::limits::RESTART_BACKOFF_MAX`].
pub const fn backoff(failures: u32) -> DurationMs {
    if failures == 0 {
        return DurationMs::from_ms(0);
    }
    Backoff::restart().nth_wait(failures - 1)
}
