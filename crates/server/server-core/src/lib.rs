//! The core of a server: one writer over the log, the state that readers see, and the reconcilers that drive towards
//! what is declared. It opens no socket, and is all of a server that the simulator runs.
//!
//! Start reading at [`Sequencer`], which decides. Go on to [`Core`], which makes decisions durable and visible, and then
//! to [`reconciler`], which acts without being asked.

mod bearer_secret;
mod command_result;
pub mod encryption;
pub mod fixtures;
pub mod heartbeats;
pub mod membership;
pub mod metrics;
pub mod reconciler;
mod sequencer;
mod text;
mod writer;

pub use bearer_secret::Secret;
pub use command_result::{CommandResult, Guard};
pub use sequencer::{Decided, Proposal, Sequencer};
pub use text::{LISTED_NAMES_MAX, truncated};
pub use writer::{
    COMMAND_QUEUE, Core, Driver, NotVisible, STALE_AFTER, StartError,
    clock::{CLOCK_STABLE_PERIOD, Clocks, LEADER_WAIT},
    snapshot::SaveSnapshotError,
    views::{RebuildResult, VerifyViewsError},
};
