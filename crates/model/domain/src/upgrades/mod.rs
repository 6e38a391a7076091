//! Upgrades of Holdfast itself, host by host (docs/internals/upgrades.md).
//!
//! ```text
//!   started ─► backed up ─► a host's turn ─► that host is upgraded ─► finished ─► finalised, by a person
//!                                ▲───────────────────┘
//!   a failure, a timeout or a person ─► stopped
//! ```
//!
//! Invariants:
//! - At most one host has its turn, and none before the backup. A turn that has failed is never repeated.
//! - Only finalising raises the format of the log, and no upgrade goes below the finalised version.

mod decide;
mod plan;
mod state;
mod survey;

pub use decide::UpgradeCommand;
pub(crate) use decide::decide;
pub use plan::{Next, STEP_TIMEOUT, Wait, next};
pub use state::{End, Host, Plan, Process, Step, Upgrade, UpgradeEvent, Upgrades};
pub use survey::{Obstacle, Survey};
