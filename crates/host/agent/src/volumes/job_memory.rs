//! Reserves memory for the containers that work on a volume, and shows when one waits for it.

use super::volume::Volume;
use crate::runtime::{
    admission::{Job, NoRoom, Priority, Reservation},
    one_off::OneOffError,
};
use holdfast_types::plan::InstanceSpec;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Taking turns is normal. A longer wait is a problem in `status`.
const NORMAL_WAIT: Duration = Duration::from_secs(30);

/// What a container does with a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// It checks a backup. The schedule repeats a proof that could not run.
    Proof,
    /// It prepares a new volume: a restore, a scrubbed copy or an upgrade.
    Preparation,
    /// A client is connected and waits: an import or a copy of files.
    Transfer,
}

impl Work {
    /// How long it waits for memory. The volume's backups wait behind a proof, so that gives up soon.
    fn patience(self) -> Duration {
        match self {
            Self::Proof => Duration::from_secs(600),
            Self::Preparation => Duration::from_secs(6 * 3600),
            Self::Transfer => Duration::from_secs(30),
        }
    }
}

impl Volume {
    /// Waits for the memory of a container with this specification. It gets no more than the plan allows for the volume.
    ///
    /// # Errors
    /// [`OneOffError::NotRun`]: it was cancelled, or the node had no room in time.
    pub(crate) async fn reserve(
        &self,
        spec: &InstanceSpec,
        work: Work,
        cancel: &CancellationToken,
    ) -> Result<Reservation, OneOffError> {
        let mut job = Job::of(spec, Priority::Foreground);
        {
            let plan = self.plan.borrow();
            if work == Work::Proof || plan.is_of_preview {
                job.priority = Priority::Background;
            }
            if let Some(allowed) = plan.job_memory {
                job.memory = job.memory.min(allowed);
            }
        }

        let wait = MemoryWait(self);
        let reserve = &self.context.one_offs.reserve;
        let reserved = reserve.reserve(job, work.patience(), |cause, waited| wait.show(cause, waited));
        match cancel.run_until_cancelled(reserved).await {
            Some(Ok(reservation)) => Ok(reservation),
            Some(Err(cause)) => Err(OneOffError::NotRun(cause.to_string())),
            None => Err(OneOffError::NotRun("cancelled".into())),
        }
    }
}

/// Keeps [`Volume::memory_wait`] true, and clears it when it is dropped.
struct MemoryWait<'a>(&'a Volume);

impl MemoryWait<'_> {
    fn show(&self, cause: NoRoom, waited: Duration) {
        let is_problem = waited >= NORMAL_WAIT || matches!(cause, NoRoom::HostFull { .. });
        *self.0.memory_wait.lock() = is_problem.then_some(cause);
    }
}

impl Drop for MemoryWait<'_> {
    fn drop(&mut self) {
        *self.0.memory_wait.lock() = None;
    }
}
