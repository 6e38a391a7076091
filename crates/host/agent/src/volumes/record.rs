//! What the agent must remember of a volume. Invariants:
//!
//! - A record is durable before anybody can read it, so a sequence number is never reported with two contents.
//! - A change that could not be stored is not reported.
//! - Sequence numbers are at least the time in milliseconds, so that servers also accept those after a lost record.

use super::{growth::Samples, job_record};
use holdfast_os::{Clock, Disk, DiskError, Slot, SlotError, if_exists};
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, Timestamp, VolumeId, limits, plan::InstanceSpec, volume::VolumeReport,
};
use holdfast_volume_pool::{RoundId, RoundImage};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{fmt::Display, path::Path, sync::Arc, time::Duration};

/// The version of the stored form.
const VERSION: u32 = 1;

/// The durable state of one volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// What servers are told.
    pub(crate) report: VolumeReport,
    /// The size that the volume grows to when it is idle, because it cannot grow while it is mounted.
    pub(crate) grows_when_idle: Option<ByteSize>,
    /// The volume was replaced by a restore. No plan takes that back.
    pub(crate) is_fenced: bool,
    /// The upgrade that has stopped its database. No instance gets the volume while the plan wants that one.
    pub(crate) held_for: Option<VolumeId>,
    /// Present once a move has barred its writers. No instance, copy or job gets the volume while the plan has that move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_round: Option<LastRound>,
    /// The volume whose data a move has brought into this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moved_from: Option<VolumeId>,
    /// It was made for a standby, and its files are not yet those of a promoted database.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_standby: bool,
    /// The instance that has it, or had it last. Of a shared volume: the last of the process that runs its commands.
    pub(crate) writer: Option<Writer>,
    /// The volume's usage at earlier times.
    pub(crate) samples: Samples,
    /// The state of snapshots, backups and verifications.
    pub(crate) jobs: job_record::State,
}

/// The last round of a move, on its source.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LastRound {
    /// The new volume, which names the move.
    pub(crate) to: VolumeId,
    pub(crate) id: RoundId,
    /// Whether the round is read from the unmounted volume, because that cannot have a snapshot.
    pub(crate) is_in_place: bool,
    /// The number under which its snapshot is listed after the move.
    pub(crate) snapshot: Option<u32>,
}

/// An instance that got a volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Writer {
    pub(crate) id: InstanceId,
    pub(crate) spec: InstanceSpec,
}

#[derive(Serialize, Deserialize)]
struct Stored<R> {
    version: u32,
    record: R,
}

/// The record of a volume cannot be read or stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    /// The disk or the content is damaged, or the disk is full.
    #[error("the record of the volume: {0}")]
    Slot(#[from] SlotError),
    /// A newer version has written it.
    #[error(
        "the record of the volume has version {0}, which is newer than this binary supports; upgrade holdfast"
    )]
    Newer(u32),
    /// The file is not a record.
    #[error("the record of the volume is invalid: {0}")]
    Malformed(#[from] serde_json::Error),
}

/// The record of one volume on disk.
#[derive(Debug)]
pub(crate) struct RecordStore {
    /// Locked for a whole update.
    slot: Mutex<Slot>,
    /// Never locked while the disk is used.
    current: Mutex<Arc<Record>>,
    clock: Arc<dyn Clock>,
}

impl Record {
    /// Notes that a move fills the volume. Its data has long been in use, so its first backup is not delayed.
    pub(crate) fn note_move_from(&mut self, old_volume: VolumeId) {
        self.moved_from = Some(old_volume);
        self.jobs.mark_used(Timestamp::ZERO);
    }

    /// Notes that its standby has become a primary. Its first backup waits a moment for its archive of WAL to begin.
    pub(crate) fn note_promotion(&mut self, now: Timestamp) {
        self.is_standby = false;
        self.jobs.schedule.used_since = Some(now);
    }

    /// Notes the number of the last round's snapshot, so that no other snapshot gets it.
    pub(crate) fn number_last_round(&mut self, number: u32) {
        self.jobs.snapshots.last = self.jobs.snapshots.last.max(number);
        if let Some(last) = &mut self.last_round {
            last.snapshot = Some(number);
        }
    }
}

impl LastRound {
    pub(crate) fn image(self) -> RoundImage {
        if self.is_in_place { RoundImage::LastInPlace(self.id) } else { RoundImage::LastSnapshot(self.id) }
    }
}

impl RecordStore {
    /// Reads the record of a volume; an empty one if there is none. Blocks on the disk.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        dir: &Path,
        id: VolumeId,
    ) -> Result<Self, RecordError> {
        let mut slot = Slot::open(Arc::clone(&disk), dir, &id.to_string())?;
        // The previous agent may have been killed before its last record was durable.
        disk.sync_dir(dir).map_err(SlotError::from)?;
        let loaded = match slot.load() {
            Err(error @ SlotError::Damaged { .. }) => {
                tracing::error!(volume = %id, %error, "rebuilding the volume record from the plan and pool");
                None
            }
            loaded => loaded?,
        };
        let mut record = Record::default();
        if let Some(loaded) = loaded {
            let stored: Stored<serde_json::Value> = serde_json::from_slice(&loaded.bytes)?;
            if stored.version > VERSION {
                return Err(RecordError::Newer(stored.version));
            }
            record = serde_json::from_slice(&serde_json::to_vec(&stored.record)?)?;
            if loaded.fallback.is_some() {
                record.report.sequence = next_sequence(record.report.sequence + 1, &*clock);
                store(&mut slot, &record)?;
            }
        }
        Ok(Self { slot: Mutex::new(slot), current: Mutex::new(Arc::new(record)), clock })
    }

    /// The stored record. Does not block.
    pub(crate) fn get(&self) -> Arc<Record> {
        Arc::clone(&self.current.lock())
    }

    /// Changes and stores the record, and raises the sequence number if the report has changed. Blocks on the disk.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Record) -> T) -> Result<T, RecordError> {
        let mut slot = self.slot.lock();
        let before = self.get();
        let mut record = Record::clone(&before);
        let result = change(&mut record);
        if record == *before {
            return Ok(result);
        }
        if record.report != before.report {
            record.report.sequence = next_sequence(before.report.sequence, &*self.clock);
        }
        store(&mut slot, &record)?;
        *self.current.lock() = Arc::new(record);
        Ok(result)
    }

    /// Removes the files of a record that is no longer needed. Blocks on the disk.
    pub(crate) fn remove(&self, disk: &dyn Disk) -> Result<(), DiskError> {
        let slot = self.slot.lock();
        for path in [&slot.path().with_extension("previous"), slot.path()] {
            if_exists(disk.remove(path))?;
            disk.sync_dir(path.parent().expect("a record is in a directory"))?;
        }
        Ok(())
    }
}

fn next_sequence(last: u64, clock: &dyn Clock) -> u64 {
    (last + 1).max(clock.now().as_ms())
}

fn store(slot: &mut Slot, record: &Record) -> Result<(), RecordError> {
    Ok(slot.store(&serde_json::to_vec(&Stored { version: VERSION, record })?)?)
}

/// Shortens a text to the length of an error in the report of a volume.
pub(crate) fn error_text(error: &dyn Display) -> String {
    let mut text = error.to_string();
    text.truncate(text.floor_char_boundary(limits::VOLUME_ERROR_BYTES));
    text
}

/// Converts a span to the unit of reports.
pub(crate) fn millis(span: Duration) -> DurationMs {
    DurationMs::from_ms(span.as_millis().try_into().unwrap_or(u64::MAX))
}
