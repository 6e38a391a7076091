//! Brings the record of a volume and its storage to the plan. Everything here blocks, and can be repeated after a
//! crash at any point.
//!
//! ```text
//!   Creating ◀──▶ Failed          (fenced: a mark beside the condition, never removed)
//!       │           │
//!       └─▶ Ready ◀─┘ ──▶ Damaged
//!             └──────────────┴──▶ Deleted
//! ```
//! Invariants, checked in `power_loss_tests.rs`:
//!
//! - The storage changes first, then the record. So what is reported has happened.
//! - A volume is created only if the plan has an origin and the record never was ready. A missing one is damaged.
//! - Only a plan that says *deleted* removes anything.

use super::record::{RecordError, RecordStore, error_text};
use holdfast_types::{
    ByteSize, Timestamp, VolumeId,
    volume::{Condition, DesiredVolume, Origin, VolumePlan},
    volume_move::MoveStage,
};

/// What the life of a volume needs of the pool. Each change is atomic, and durable when it returns.
pub(super) trait Storage {
    /// The size of a volume; `None` if it does not exist.
    fn size(&self, id: VolumeId) -> Result<Option<ByteSize>, holdfast_volume_pool::Error>;
    fn create(&self, id: VolumeId, size: ByteSize) -> Result<(), holdfast_volume_pool::Error>;
    fn create_from_snapshot(
        &self,
        id: VolumeId,
        source: VolumeId,
        number: u32,
    ) -> Result<(), holdfast_volume_pool::Error>;
    fn grow(&self, id: VolumeId, size: ByteSize) -> Result<(), holdfast_volume_pool::Error>;
    fn unmount(&self, id: VolumeId) -> Result<(), holdfast_volume_pool::Error>;
    fn delete(&self, id: VolumeId) -> Result<(), holdfast_volume_pool::Error>;
}

impl Storage for holdfast_volume_pool::Pool {
    fn size(&self, id: VolumeId) -> Result<Option<ByteSize>, holdfast_volume_pool::Error> {
        match self.usage(id) {
            Err(holdfast_volume_pool::Error::NotFound(_)) if !self.volumes()?.contains(&id) => Ok(None),
            usage => Ok(Some(usage?.size)),
        }
    }

    fn create(&self, id: VolumeId, size: ByteSize) -> Result<(), holdfast_volume_pool::Error> {
        Self::create(self, id, size)
    }

    fn create_from_snapshot(
        &self,
        id: VolumeId,
        source: VolumeId,
        number: u32,
    ) -> Result<(), holdfast_volume_pool::Error> {
        Self::create_from_snapshot(self, id, source, number)
    }

    fn grow(&self, id: VolumeId, size: ByteSize) -> Result<(), holdfast_volume_pool::Error> {
        Self::grow(self, id, size)
    }

    fn unmount(&self, id: VolumeId) -> Result<(), holdfast_volume_pool::Error> {
        Self::unmount(self, id)
    }

    fn delete(&self, id: VolumeId) -> Result<(), holdfast_volume_pool::Error> {
        Self::delete(self, id)
    }
}

/// A step failed, and is to be repeated later.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Pool(#[from] holdfast_volume_pool::Error),
    #[error("{0}")]
    Restore(String),
}

/// Whether something may write to a volume now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    InUse,
    Idle,
}

/// What is left to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Nothing,
    /// Fill it from the backup or the volume that is its origin, and advance again.
    Restore,
}

/// One volume, and its plan.
pub(crate) struct Lifecycle<'a> {
    pub(super) id: VolumeId,
    pub(crate) plan: &'a VolumePlan,
    pub(super) storage: &'a dyn Storage,
    pub(super) record: &'a RecordStore,
    pub(super) now: Timestamp,
}

impl Lifecycle<'_> {
    /// Does what can be done now.
    pub(crate) fn advance(&self, load: Load) -> Result<Next, StepError> {
        if self.condition() == Condition::Deleted {
            return Ok(Next::Nothing);
        }
        match self.plan.desired {
            DesiredVolume::Deleted if load == Load::InUse => return Ok(Next::Nothing),
            DesiredVolume::Deleted => return self.delete(),
            DesiredVolume::Fenced => self.record.update(|record| record.is_fenced = true)?,
            DesiredVolume::Active => {}
        }
        let next = match self.condition() {
            Condition::Creating | Condition::Failed(_) => {
                self.create().or_else(|error| self.failed(error))?
            }
            Condition::Damaged(why) if why != Condition::MISSING => Next::Nothing,
            _ => self.inspect()?,
        };
        self.grow(load)?;
        Ok(next)
    }

    /// Reports why it could not be created, and returns that error.
    pub(crate) fn failed(&self, error: StepError) -> Result<Next, StepError> {
        self.record.update(|record| {
            if matches!(record.report.condition, Condition::Creating | Condition::Failed(_)) {
                record.report.condition = Condition::Failed(error_text(&error));
            }
        })?;
        Err(error)
    }

    /// Reports damage of a volume that exists.
    pub(crate) fn record_damage(&self, why: &str) -> Result<(), RecordError> {
        self.record.update(|record| {
            if record.report.condition != Condition::Deleted {
                record.report.condition = Condition::Damaged(error_text(&why));
            }
        })
    }

    fn condition(&self) -> Condition {
        self.record.get().report.condition.clone()
    }

    fn create(&self) -> Result<Next, StepError> {
        // The volume exists if the agent ended before it could store that.
        match self.storage.size(self.id) {
            Ok(None) => {}
            Ok(Some(_)) | Err(holdfast_volume_pool::Error::Damaged(_)) => return self.inspect(),
            Err(error) => return Err(error.into()),
        }
        match &self.plan.origin {
            _ if self.record.get().is_fenced => return Ok(Next::Nothing),
            None => {}
            Some(Origin::Empty) => self.storage.create(self.id, self.plan.size)?,
            Some(Origin::Standby { .. }) => {
                self.record.update(|record| record.is_standby = true)?;
                self.storage.create(self.id, self.plan.size)?;
            }
            Some(Origin::Snapshot { volume, number }) => {
                self.storage.create_from_snapshot(self.id, *volume, *number)?;
            }
            // Each attempt would stop the app or the database again.
            Some(Origin::Upgrade { .. } | Origin::Move { .. }) if self.condition() != Condition::Creating => {
                return Ok(Next::Nothing);
            }
            // The move waits for its turn.
            Some(Origin::Move { .. }) if self.plan.receiving.is_none() => return Ok(Next::Nothing),
            Some(
                Origin::Backup { .. } | Origin::Copy { .. } | Origin::Upgrade { .. } | Origin::Move { .. },
            ) => {
                return Ok(Next::Restore);
            }
        }
        self.inspect()
    }

    /// Compares the record with a volume that should exist.
    fn inspect(&self) -> Result<Next, StepError> {
        match self.storage.size(self.id) {
            Ok(None) => self.record_damage(Condition::MISSING)?,
            // The volume may be written while it is read here. Mounts and the kernel find damage.
            Ok(Some(_)) | Err(holdfast_volume_pool::Error::Damaged(_))
                if self.condition() == Condition::Ready => {}
            Err(holdfast_volume_pool::Error::Damaged(why)) => self.record_damage(&why)?,
            Err(error) => return Err(error.into()),
            Ok(Some(size)) => self.record.update(|record| {
                record.report.condition = Condition::Ready;
                record.report.size = size;
                if self.plan.origin != Some(Origin::Empty) {
                    record.jobs.mark_used(self.now);
                }
            })?,
        }
        Ok(Next::Nothing)
    }

    /// Grows the volume to its planned size. If that fails, the reason goes into the volume's report.
    pub(super) fn grow(&self, load: Load) -> Result<(), StepError> {
        let id = self.id;
        let size = self.plan.size;
        let record = self.record.get();
        let is_large_enough = record.report.size >= size;
        let waits_until_idle = load == Load::InUse && record.grows_when_idle == Some(size);
        // The last round of a move may be read from the volume itself.
        let is_leaving = self.plan.sending.is_some_and(|sending| sending.stage != MoveStage::Copying);
        let is_writable = record.report.condition == Condition::Ready && !record.is_fenced && !is_leaving;
        if is_large_enough || waits_until_idle || !is_writable {
            return Ok(());
        }

        // Some hosts can grow a volume only while it is not mounted.
        let grown = match self.storage.grow(id, size) {
            Err(holdfast_volume_pool::Error::NeedsUnmount) if load == Load::Idle => {
                self.storage.unmount(id).and_then(|()| self.storage.grow(id, size))
            }
            grown => grown,
        };

        match grown {
            // `Shrink` means that the volume is already larger than planned.
            Ok(()) | Err(holdfast_volume_pool::Error::Shrink { .. }) => {
                self.record.update(|record| {
                    record.report.size = size;
                    record.report.grow_error = None;
                    record.grows_when_idle = None;
                })?;
            }
            Err(holdfast_volume_pool::Error::NeedsUnmount) => self.record.update(|record| {
                record.report.grow_error = Some(waits_to_grow(size));
                record.grows_when_idle = Some(size);
            })?,
            Err(holdfast_volume_pool::Error::Damaged(why)) if load == Load::Idle => {
                self.record_damage(&why)?
            }
            Err(error) => {
                self.record.update(|record| {
                    record.report.grow_error = Some(error_text(&error));
                    record.grows_when_idle = None;
                })?;
                return Err(error.into());
            }
        }
        Ok(())
    }

    fn delete(&self) -> Result<Next, StepError> {
        self.storage.delete(self.id)?;
        self.record.update(|record| {
            record.report.condition = Condition::Deleted;
            record.report.grow_error = None;
            record.grows_when_idle = None;
            record.report.snapshots.clear();
            record.writer = None;
        })?;
        Ok(Next::Nothing)
    }
}

/// Why a volume is smaller than planned until it is idle.
fn waits_to_grow(size: ByteSize) -> String {
    format!(
        "this node cannot grow a volume that is in use; it grows to {size} when `holdfast restart` restarts its \
         process or, if it is shared, when all its processes are stopped for a moment"
    )
}
