//! The jobs of a volume: snapshots, backups, verifications, restores and copies of files. Only a restore and a copy need
//! a server.
//!
//! ```text
//!   snapshot tasks, expiry ───────────────────────────────▶ snapshots_and_commands.rs ──▶ pool
//!   backup and verify tasks ─┬─▶ one at a time per node ─┬─▶ backup.rs ────▶ repository
//!   schedule.rs ─────────────┘                           └─▶ verify.rs ◀───┘
//! ```
//! The two lines run side by side, so a snapshot does not wait for a backup. Each takes its tasks in order. A task is
//! done when its result is in the record; one that a crash has interrupted runs again.
//!
//! This layer may import `volumes` and `runtime`, but not `databases`. Where a job needs a step of a database, it calls
//! the [`DatabaseSteps`] that its caller has passed.

mod background;
mod backup;
mod copy;
mod database_steps;
pub(crate) mod env_points;
mod error;
mod incremental;
mod inherited_backups;
mod repository;
mod restore;
mod retention;
mod runner;
mod schedule;
pub(crate) mod snapshots_and_commands;
mod store;
mod tasks;
mod verify;

pub(crate) use background::{POLL, background, progress};
pub(crate) use copy::{Copies, pipe_through};
pub(crate) use database_steps::{Archive, DatabaseSteps};
pub(crate) use error::Failed;
pub(crate) use incremental::remove_unwanted_base;
pub(crate) use repository::{Repository, WhenGone};
pub(crate) use restore::{WantedBackup, remove_if_failed, restore, restore_to_image};
pub(crate) use runner::{run_backups, run_job};
pub(crate) use schedule::Job;
pub(crate) use store::forget;
