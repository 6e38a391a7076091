//! The volumes of this node: their records, mounts and hand-overs. Like instances, they follow the stored plan and need
//! no control plane.
//!
//! Each volume has a durable record, which is what servers are told. Supervisors get volumes for their instances as an
//! [`Attachment`]. A volume that is not in the plan is left alone.
//!
//! This is the lowest layer of stored data. It holds the state of jobs and databases, because that is stored with the
//! record, but it never calls them. It may import `runtime`, but not the layers above it, from `volume_jobs` on.

pub(crate) mod archive_state;
mod attachment;
mod growth;
pub(crate) mod job_memory;
pub(crate) mod job_record;
pub(crate) mod job_state;
pub(crate) mod lifecycle;
#[cfg(test)]
mod power_loss_tests;
mod record;
mod set;
pub(crate) mod snapshot_record;
pub(crate) mod snapshots;
mod volume;

pub(crate) use attachment::{Attachment, VOLUME_CHECK_INTERVAL, runs_commands};
pub(crate) use record::{LastRound, Record, RecordError, Writer, error_text, millis};
pub(crate) use set::Volumes;
pub(crate) use volume::{Context, FreezeError, Volume};
