//! Lets a backup read only what has changed since the last one, and decides when it reads the whole volume instead.
//!
//! The pool keeps the snapshot of the last backup as a *base*, and compares the next snapshot with it. An error in that
//! shortcut would pass from each backup to the next, and no proof would notice. So a full read checks it every day.

use super::{
    error::Failed,
    schedule::{NOW, remaining},
};
use crate::volumes::{Record, Volume, job_record::Upkeep};
use holdfast_agent_host::blocking::blocking;
use holdfast_restic::{NewBackup, Parent, Reading, Shortcut};
use holdfast_types::{
    DurationMs, Timestamp,
    volume::{Backup, Failure},
};
use holdfast_volume_pool::{BackupChanges, Snapshot};
use std::sync::{Arc, atomic::Ordering::Relaxed};

/// The longest time between two backups that read the whole volume. After a mismatch, all backups do so for this long.
const FULL_READ_INTERVAL: DurationMs = DurationMs::from_secs(24 * 3600);
/// The digits of a backup's id that name its base.
const TAG_DIGITS: usize = 16;

/// Compares the snapshot of a backup with the base. Returns `None` if the whole volume has to be read. Blocks.
pub(super) fn changes(volume: &Volume) -> Option<BackupChanges> {
    match volume.context.pool.backup_changes(volume.id) {
        Ok(changes) => changes,
        Err(error) => {
            tracing::warn!(volume = %volume.id, %error, "cannot find what has changed; reading the whole volume");
            None
        }
    }
}

/// The backup that was made from the base, if the volume still has it.
pub(super) fn parent<'a>(
    record: &'a Record,
    changes: &'a BackupChanges,
    now: Timestamp,
) -> Option<Parent<'a>> {
    let backup = record.report.backups.iter().rfind(|backup| tag(backup) == Some(changes.tag))?;
    Some(Parent { backup, changed: &changes.ranges, shortcut: shortcut(&record.jobs.repository, now) })
}

fn shortcut(upkeep: &Upkeep, now: Timestamp) -> Shortcut {
    let was_checked = upkeep.last_full_read.is_some_and(|at| is_recent(at, now));
    if was_checked && upkeep.mismatch.is_none() { Shortcut::Take } else { Shortcut::Check }
}

fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    remaining(at, FULL_READ_INTERVAL, now) > NOW
}

fn tag(backup: &Backup) -> Option<u64> {
    u64::from_str_radix(backup.id.get(..TAG_DIGITS)?, 16).ok()
}

/// Remembers how the backup from the time `at` has read the volume.
pub(super) fn record_reading(upkeep: &mut Upkeep, reading: Reading, at: Timestamp) {
    match reading {
        Reading::Changes => {}
        Reading::Whole => {
            upkeep.last_full_read = Some(at);
            upkeep.mismatch.take_if(|mismatch| !is_recent(mismatch.at, at));
        }
        Reading::Mismatch { offset } => {
            // It is unknown which side is right, so no backup is marked as damaged.
            let error = Failed::from(format!(
                "the backup was made, but at {at} the volume differed from the backup before it where nothing was \
                 written (byte {offset}). Its disk may return wrong data, or recent backups may lack a change; check \
                 the host's disk and the app's data"
            ));
            upkeep.last_full_read = Some(at);
            upkeep.mismatch = Some(Failure { at, error: error.text() });
        }
    }
}

/// Keeps the snapshot of a backup as the next base if the plan says so, and otherwise removes it. After a failure there is
/// no backup, and the earlier base stays.
pub(super) async fn keep_or_remove_snapshot(volume: &Arc<Volume>, made: Option<&NewBackup>) {
    let keeps_base = volume.plan.borrow().keeps_backup_base;
    let own = Arc::clone(volume);
    let done = match made.and_then(|made| tag(&made.backup)) {
        Some(tag) if keeps_base => blocking(move || own.context.pool.keep_backup_base(own.id, tag)).await,
        _ => blocking(move || own.context.pool.delete_snapshot(own.id, Snapshot::Backup)).await,
    };
    if let Err(error) = done {
        tracing::warn!(volume = %volume.id, %error, "cannot put away the backup's snapshot; the next replaces it");
    }
    volume.jobs.has_no_backup_base.store(false, Relaxed);
}

/// Removes the base of a volume that gets no more backups, such as a fenced one.
pub(crate) async fn remove_unwanted_base(volume: &Arc<Volume>) {
    let is_wanted = volume.plan.borrow().keeps_backup_base;
    if is_wanted || volume.jobs.has_no_backup_base.swap(true, Relaxed) {
        return;
    }

    let own = Arc::clone(volume);
    if let Err(error) = blocking(move || own.context.pool.delete_backup_base(own.id)).await {
        tracing::debug!(volume = %volume.id, %error, "cannot remove the snapshot of the last backup; retrying");
        volume.jobs.has_no_backup_base.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(number: u64) -> Timestamp {
        Timestamp::from_ms((1000 + number) * 3_600_000)
    }

    /// Makes a backup in each of these hours, and returns the hours in which it read the whole volume.
    fn full_reads(upkeep: &mut Upkeep, hours: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut full = Vec::new();
        for number in hours {
            if shortcut(upkeep, hour(number)) == Shortcut::Take {
                record_reading(upkeep, Reading::Changes, hour(number));
            } else {
                record_reading(upkeep, Reading::Whole, hour(number));
                full.push(number);
            }
        }
        full
    }

    #[test]
    fn whole_volume_is_read_daily_and_after_the_clock_went_back() {
        let mut upkeep = Upkeep::default();
        assert_eq!(full_reads(&mut upkeep, 0..60), [0, 24, 48]);
        assert_eq!(full_reads(&mut upkeep, 10..20), [10]);
    }

    #[test]
    fn mismatch_is_reported_and_ends_the_shortcut_for_a_day() {
        let mut upkeep = Upkeep::default();
        record_reading(&mut upkeep, Reading::Mismatch { offset: 65536 }, hour(0));
        assert_eq!(full_reads(&mut upkeep, 1..24), Vec::from_iter(1..24));
        assert!(upkeep.mismatch.as_ref().is_some_and(|failure| failure.error.ends_with("the app's data")));
        assert_eq!(full_reads(&mut upkeep, 24..40), [24]);
        assert_eq!(upkeep.mismatch, None);
    }
}
