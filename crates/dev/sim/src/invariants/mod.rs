//! The named invariants that hold in every round, one file each.
//!
//! Two invariants are checked here only for the log. `no_confirmation_no_act`: the server's HTTP layer and
//! journal thread issue and consume tokens, and are not simulated; rounds start where a confirmed operation
//! reaches the log. `generation_never_falls`: no real agent or edge runs here. `one_authority` and
//! `append_only` show that a plan's epoch and event never decrease within one log; the agents' part is tested
//! with the agents.

pub mod acked_is_durable;
pub mod ages_are_true;
pub mod append_only;
pub mod converges;
pub mod gapless_order;
pub mod linearizable;
pub mod memory_is_never_oversubscribed;
pub mod move_loses_nothing;
pub mod no_commit_is_lost;
pub mod no_confirmation_no_act;
pub(crate) mod observations;
pub mod one_authority;
pub mod one_primary_acknowledges;
pub mod one_writer;
pub mod partial_view_removes_nothing;
pub mod plans_arrive_intact;
pub mod promotion_is_atomic;
pub mod request_runs_once;
pub mod route_is_never_crossed;
pub mod task_starts_once;
pub mod time_is_of_a_majority;
pub mod unique_runs_once;
pub mod views_are_folds;
