//! Takes and records snapshots, as hand-overs and jobs need them. The app's commands are left to the jobs.
//!
//! Invariant: a number is recorded before its snapshot is taken, and is never used again.

use super::{
    record::{Record, RecordError, millis},
    snapshot_record::Purpose,
    volume::{FreezeError, Volume},
};
use holdfast_agent_host::blocking::blocking;
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    DurationMs, Timestamp,
    volume::{Snapshot, TaskResult},
};
use std::sync::Arc;

/// A snapshot cannot be taken or recorded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error(transparent)]
    Freeze(#[from] FreezeError),
    #[error(transparent)]
    Pool(#[from] holdfast_volume_pool::Error),
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// A snapshot that the pool has taken.
pub(crate) struct TakenSnapshot {
    /// The snapshot holds all that was written before this time.
    pub(crate) at: Timestamp,
    pool: holdfast_volume_pool::SnapshotStats,
}

/// Takes a snapshot before a release first gets the volume. No process has the volume, and the new one waits.
pub(super) async fn snapshot_before_release(volume: &Arc<Volume>, release: u32) -> Result<(), SnapshotError> {
    let lock = Arc::clone(&volume.jobs.snapshots).lock_owned().await;
    let number = begin(volume, Purpose::BeforeRelease(release)).await?;
    let taken = freeze(volume, holdfast_volume_pool::Snapshot::Numbered(number)).await?;

    let volume = Arc::clone(volume);
    // The new instance does not wait for this write: after a crash the snapshot is found in the pool.
    tokio::spawn(async move {
        if let Err(error) = volume.update(move |record| add(record, number, &taken)).await {
            tracing::warn!(volume = %volume.id, number, %error, "cannot record a snapshot yet");
        }
        drop(lock);
        volume.jobs.snapshot_taken.notify_one();
    });
    Ok(())
}

/// Records the next number and its purpose.
pub(crate) async fn begin(volume: &Arc<Volume>, purpose: Purpose) -> Result<u32, SnapshotError> {
    // A hand-over can come before the recovery from a crash.
    if volume.record().jobs.snapshots.unfinished.is_some() {
        reconcile(volume).await?;
    }
    let next = volume.update(move |record| {
        let state = &mut record.jobs.snapshots;
        state.last += 1;
        state.unfinished = Some(purpose);
        state.last
    });
    Ok(next.await?)
}

/// Adds the snapshot that was begun last to the report.
pub(crate) fn add(record: &mut Record, number: u32, taken: &TakenSnapshot) {
    let purpose = record.jobs.snapshots.unfinished.take();
    record.report.snapshots.push(Snapshot {
        number,
        at: taken.at,
        before_release: purpose.and_then(Purpose::before_release),
        point: purpose.and_then(Purpose::point),
        size: taken.pool.reserved,
        pause: millis(taken.pool.pause),
    });
}

/// Takes a snapshot in the pool, while a guest that has the volume is frozen.
pub(crate) async fn freeze(
    volume: &Arc<Volume>,
    which: holdfast_volume_pool::Snapshot,
) -> Result<TakenSnapshot, SnapshotError> {
    let own = Arc::clone(volume);
    let at = SystemClock.now();
    let frozen = volume.freeze_in_guest().await?;
    let began = std::time::Instant::now();
    let mut pool = blocking(move || own.context.pool.snapshot(own.id, which)).await?;
    if frozen.is_some() {
        pool.pause = began.elapsed();
    }
    Ok(TakenSnapshot { at, pool })
}

/// Takes the numbered snapshots of several volumes in one freeze, also in the guests that have them.
pub(crate) async fn freeze_together(
    parts: &[(Arc<Volume>, u32)],
) -> Result<Vec<TakenSnapshot>, SnapshotError> {
    let Some((first, _)) = parts.first() else { return Ok(Vec::new()) };
    let at = SystemClock.now();
    let mut frozen = Vec::new();
    for (volume, _) in parts {
        frozen.push(volume.freeze_in_guest().await?);
    }

    let began = std::time::Instant::now();
    let in_pool: Vec<_> = parts.iter().map(|(volume, number)| (volume.id, *number)).collect();
    let all = first.run_blocking(move |volume| volume.context.pool.snapshot_point(&in_pool)).await?;

    let mut taken = Vec::new();
    for (mut pool, guest) in all.into_iter().zip(frozen) {
        if guest.is_some() {
            pool.pause = began.elapsed();
        }
        taken.push(TakenSnapshot { at, pool });
    }
    Ok(taken)
}

/// Makes the report list the snapshots that the pool has.
pub(crate) async fn reconcile(volume: &Arc<Volume>) -> Result<(), SnapshotError> {
    let own = Arc::clone(volume);
    blocking(move || {
        let mut in_pool = Vec::new();
        for number in own.context.pool.snapshots(own.id)? {
            let taken_at = last_written(&own, number).unwrap_or(SystemClock.now());
            in_pool.push((number, taken_at));
        }
        Ok(own.update_blocking(|record| adopt(record, &in_pool))?)
    })
    .await
}

/// When the image of a snapshot was last written, which was before it was taken.
fn last_written(volume: &Volume, number: u32) -> Option<Timestamp> {
    let path = volume.context.pool.snapshot_path(volume.id, holdfast_volume_pool::Snapshot::Numbered(number));
    let modified = std::fs::metadata(path).ok()?.modified().ok()?;
    let age = modified.elapsed().ok()?;
    Some(SystemClock.now().minus(millis(age)))
}

/// Makes `record` list exactly the snapshots `in_pool`, given by number and time. If an interrupted task did create its
/// snapshot, this also records the task's result.
fn adopt(record: &mut Record, in_pool: &[(u32, Timestamp)]) {
    let report = &mut record.report;
    let bookkeeping = &mut record.jobs.snapshots;
    let unfinished = bookkeeping.unfinished.take();
    report.snapshots.retain(|snapshot| in_pool.iter().any(|(number, _)| *number == snapshot.number));

    for &(number, at) in in_pool {
        if report.snapshots.iter().any(|snapshot| snapshot.number == number) {
            continue;
        }

        // `unfinished` holds the purpose of the interrupted snapshot, and only the newest number can be that snapshot.
        let purpose = if number == bookkeeping.last { unfinished } else { None };
        if let Some(Purpose::Task(task)) = purpose {
            report.results.insert(task, TaskResult::Snapshot(number));
        }
        report.snapshots.push(Snapshot {
            number,
            at,
            before_release: purpose.and_then(Purpose::before_release),
            point: purpose.and_then(Purpose::point),
            size: report.size,
            pause: DurationMs::default(),
        });
    }

    report.snapshots.sort_by_key(|snapshot| snapshot.number);

    // The last number never decreases, so that the number of a deleted snapshot is not used again.
    let highest_in_pool = in_pool.iter().map(|(number, _)| *number).max().unwrap_or(0);
    bookkeeping.last = bookkeeping.last.max(highest_in_pool);
}

#[cfg(test)]
mod tests {
    use super::{super::snapshot_record::State, *};

    /// The record after a crash during snapshot 3, if the pool has these.
    fn recovered(purpose: Purpose, numbers: &[u32]) -> Record {
        let mut record = Record::default();
        adopt(&mut record, &[(1, Timestamp::ZERO), (2, Timestamp::ZERO)]);
        record.jobs.snapshots = State { last: 3, unfinished: Some(purpose), ..State::default() };
        adopt(&mut record, &numbers.iter().map(|number| (*number, Timestamp::ZERO)).collect::<Vec<_>>());
        record
    }

    fn listed(record: &Record) -> Vec<(u32, Option<u32>)> {
        record.report.snapshots.iter().map(|snapshot| (snapshot.number, snapshot.before_release)).collect()
    }

    #[test]
    fn a_snapshot_that_was_taken_before_a_crash_is_not_taken_again() {
        let record = recovered(Purpose::Task(7), &[2, 3]);
        assert_eq!(listed(&record), [(2, None), (3, None)]);
        assert_eq!(record.report.results, [(7, TaskResult::Snapshot(3))].into());
        assert_eq!(listed(&recovered(Purpose::BeforeRelease(9), &[3])), [(3, Some(9))]);

        let at = Timestamp::from_ms(5);
        let record = recovered(Purpose::Point { at, before_release: None }, &[3]);
        assert_eq!(record.report.snapshots[0].point, Some(at));
    }

    #[test]
    fn untaken_snapshot_leaves_task_open_and_number_used() {
        let record = recovered(Purpose::Task(7), &[1, 2]);
        assert!(record.report.results.is_empty());
        assert_eq!(record.jobs.snapshots, State { last: 3, ..State::default() });
        assert_eq!(
            recovered(Purpose::Task(7), &[8]).jobs.snapshots.last,
            8,
            "the record is older than the pool"
        );
    }
}
