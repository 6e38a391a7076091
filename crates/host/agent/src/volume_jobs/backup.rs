//! Backups: a temporary snapshot is copied to the volume's repository, and old backups are removed from it.

use super::{
    background::progress,
    database_steps::DatabaseSteps,
    error::Failed,
    incremental, inherited_backups,
    repository::{Listing, Repository, WhenGone},
    retention,
    schedule::{NOW, remaining},
    snapshots_and_commands,
    tasks::finish,
};
use crate::volumes::{Record, RecordError, Volume, archive_state};
use holdfast_os::{Clock, SystemClock};
use holdfast_restic::{NewBackup, Reading};
use holdfast_types::{
    DurationMs,
    volume::{Failure, Origin, TaskResult},
};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The shortest time between two prunes of a volume's repository, unless [`VOLUME_PRUNE_BATCH`] backups have expired.
const VOLUME_PRUNE_INTERVAL: DurationMs = DurationMs::from_secs(3600);
/// So many expired backups are pruned without waiting.
const VOLUME_PRUNE_BATCH: usize = 16;

/// A backup that was made.
struct BackupOutcome {
    made: NewBackup,
    /// From before it was made.
    listed: Listing,
    /// Why the `after` command failed.
    warning: Option<Failed>,
    repository: Repository,
}

/// Makes a backup, records the result, and removes expired data. A cancelled backup is not recorded. `task` is the
/// number of the user's request, or `None` for a scheduled backup.
pub(super) async fn run(
    volume: &Arc<Volume>,
    task: Option<u64>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<(), RecordError> {
    volume.set_activity(Some("backing up".into()));
    let outcome = back_up(volume, task, database, cancel).await;
    if outcome.is_err() && cancel.is_cancelled() {
        return Ok(());
    }

    // Count the attempt and its failure, if any, for the metrics.
    volume.context.jobs.backups.add(outcome.as_ref().err());
    let BackupOutcome { made, listed, warning, repository } = match outcome {
        Ok(outcome) => outcome,
        Err(error) => return record_failure(volume, task, error).await,
    };
    let NewBackup { backup, reading } = &made;
    tracing::info!(volume = %volume.id, id = backup.id, added = %backup.added, took = %backup.took, ?reading, "backed up");
    if let Reading::Mismatch { offset } = reading {
        tracing::error!(volume = %volume.id, offset, "the volume differs from its last backup where nothing was written");
    }
    let warning = warning.map(|error| Failed::from(format!("the backup was made, but {error}")).report());
    record_backup(volume, task, made, listed, warning.clone()).await?;

    // The backup is recorded by now, so a failure to remove old data cannot lose it.
    let pruned = prune(volume, &repository).await;
    // Removing WAL lists the whole archive, which is too much to do after each of many scheduled backups.
    let prunes_wal = task.is_some() || pruned.is_some() || has_prune_interval_passed(volume);
    if let Some(pruned) = pruned
        && !cancel.is_cancelled()
    {
        record_prune(volume, pruned, warning).await?;
    }
    if prunes_wal && let Err(error) = prune_wal(volume, &repository).await {
        tracing::warn!(volume = %volume.id, %error, "cannot remove expired WAL; retrying later");
    }
    if !cancel.is_cancelled() {
        inherited_backups::prune(volume, cancel).await?;
    }
    Ok(())
}

async fn record_failure(volume: &Arc<Volume>, task: Option<u64>, error: Failed) -> Result<(), RecordError> {
    tracing::warn!(volume = %volume.id, %error, "backup failed");
    let result = task.map(|task| (task, TaskResult::Failed(error.text())));
    finish(volume, result, move |record| {
        record.jobs.schedule.backup.fail(SystemClock.now());
        record.jobs.repository.needs_repair |= matches!(error, Failed::Repository(_));
        record.report.backup_failure = Some(error.report());
    })
    .await
}

/// Adds a new backup to the volume's report, and removes the backups that have now expired.
async fn record_backup(
    volume: &Arc<Volume>,
    task: Option<u64>,
    made: NewBackup,
    listed: Listing,
    warning: Option<Failure>,
) -> Result<(), RecordError> {
    let NewBackup { backup, reading } = made;
    let is_manual = task.is_some();
    let result = task.map(|task| (task, TaskResult::Backup(backup.id.clone())));
    let policy = volume.plan.borrow().backup.clone();
    let needed = needed_for_restores(volume);
    let series = archive_state::current(volume);

    finish(volume, result, move |record| {
        archive_state::report_end(record, series.as_ref());

        // The schedule counts from `attempts.completed`. A manual backup leaves an existing time unchanged, so that
        // frequent manual backups do not keep postponing the scheduled ones.
        let attempts = &mut record.jobs.schedule.backup;
        match attempts.completed {
            Some(last_completed) if is_manual => attempts.complete(last_completed),
            _ => attempts.complete(backup.at),
        }

        reconcile(record, listed);
        let report = &mut record.report;
        let upkeep = &mut record.jobs.repository;
        upkeep.manual.retain(|id| report.backups.iter().any(|backup| backup.id == *id));
        if is_manual {
            upkeep.manual.insert(backup.id.clone());
        }
        incremental::record_reading(upkeep, reading, backup.at);
        report.backups.push(backup);

        let expired = retention::expired_backups(&report.backups, policy.as_ref(), &upkeep.manual, &needed);
        upkeep.expired.extend(expired);
        report.backups.retain(|backup| !upkeep.expired.contains(&backup.id));

        // After a failed prune, `backup_failure` holds the prune's error. Keep that error, so that its alert does not
        // go off and on again with each backup.
        if !upkeep.has_prune_failed || upkeep.mismatch.is_some() {
            report.backup_failure = upkeep.mismatch.clone().or(warning);
        }
    })
    .await
}

/// Removes the expired WAL of a database, once the report no longer promises it.
async fn prune_wal(volume: &Arc<Volume>, repository: &Repository) -> Result<(), Failed> {
    let plan = volume.plan.borrow().clone();
    let record = volume.record();
    if plan.database.is_none() {
        return Ok(());
    }
    let Some(policy) = plan.backup else { return Ok(()) };
    let [.., before, newest] = &record.report.backups[..] else { return Ok(()) };

    // By the backup before the newest, so that one pause or one wrong clock expires nothing.
    let since = before.at.min(newest.at).minus(policy.wal_span());

    // The backups of a former primary need the WAL from before this volume's first backup.
    if record.report.archive.sequel.as_ref().is_some_and(|sequel| sequel.at >= since) {
        return Ok(());
    }

    let kept_from = record.report.archive.kept_from.max(Some(since)).min(Some(newest.at));
    let expire = volume.update(move |record| {
        record.report.archive.kept_from = kept_from;
        record.report.archive.sequel = None;
    });
    expire.await?;

    let open = record.report.archive.open.or(Some(newest.at.as_ms()));
    repository.call(move |repository| repository.prune_wal(since, open)).await
}

/// Records which backups were forgotten. `warning` is what remains to be said of the backup if the prune succeeded.
async fn record_prune(
    volume: &Arc<Volume>,
    pruned: Result<Vec<String>, Failed>,
    warning: Option<Failure>,
) -> Result<(), RecordError> {
    let update = volume.update(move |record| {
        let upkeep = &mut record.jobs.repository;
        upkeep.has_prune_failed = pruned.is_err();
        match pruned {
            Ok(forgotten) => {
                upkeep.expired.retain(|id| !forgotten.contains(id));
                upkeep.pruned = Some(SystemClock.now());
                record.report.backup_failure = upkeep.mismatch.clone().or(warning);
            }
            Err(error) => {
                upkeep.needs_repair |= matches!(error, Failed::Repository(_));
                let failure =
                    Failed::from(format!("the backup was made, but removing old ones failed: {error}"));
                record.report.backup_failure = upkeep.mismatch.clone().or(Some(failure.report()));
            }
        }
    });
    update.await
}

/// Compares the report with what the repository has.
pub(super) fn reconcile(record: &mut Record, mut listed: Listing) {
    let expired = &mut record.jobs.repository.expired;
    expired.retain(|id| listed.backups.iter().any(|backup| backup.id == *id));
    listed.backups.retain(|backup| !expired.contains(&backup.id));
    record.report.backups = retention::reconcile(&record.report.backups, listed);
}

/// Takes a snapshot of the volume and uploads it. Repairs the repository first if it is known to be damaged.
async fn back_up(
    volume: &Arc<Volume>,
    task: Option<u64>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<BackupOutcome, Failed> {
    // Open the repository first, so that the app is not paused for a snapshot that cannot be uploaded.
    // If the repository has vanished, only a backup that a user has requested may start a new one.
    let is_manual = task.is_some();
    let when_gone = if is_manual { WhenGone::StartAgain } else { WhenGone::Fail };
    let repository = Repository::open_to_write(volume, when_gone, cancel).await?;
    if volume.record().jobs.repository.needs_repair {
        volume.set_activity(Some("repairing the repository".into()));
        let damaged = repository.call(holdfast_restic::Repository::repair).await?;
        tracing::warn!(volume = %volume.id, damaged, "removed damaged files from the repository");
        volume.update(|record| record.jobs.repository.needs_repair = false).await?;
    }

    // List the repository before the upload, so that a failed listing cannot leave a finished backup unrecorded.
    let listed = repository.list().await?;
    let series = archive_state::for_backup(volume, repository.url()).await?;
    let snapshot = snapshots_and_commands::take_for_backup(volume, database).await?;

    // The clock counts whole milliseconds, so round up to get a time after the snapshot.
    let wal = series.map(|series| {
        let after_snapshot = SystemClock.now().plus(DurationMs::from_ms(1));
        series.start_of_backup(after_snapshot)
    });

    if let Err(error) = database.after_snapshot(volume).await {
        incremental::keep_or_remove_snapshot(volume, None).await;
        return Err(error);
    }

    let owned_volume = Arc::clone(volume);
    let plan = volume.plan.borrow().clone();
    let at = snapshot.taken.at;
    let upload = repository.call(move |repository| {
        let image =
            &owned_volume.context.pool.snapshot_path(owned_volume.id, holdfast_volume_pool::Snapshot::Backup);
        let source = holdfast_restic::Source {
            image,
            is_guest_written: holdfast_volume_pool::is_marked(image),
            cluster: &owned_volume.cluster(),
            volume: owned_volume.id,
            label: &plan.label,
            at,
            wal,
            rate: plan.backup.and_then(|policy| policy.rate),
        };
        let record = owned_volume.record();
        let changes = incremental::changes(&owned_volume);
        let parent = changes.as_ref().and_then(|changes| incremental::parent(&record, changes, at));
        repository.back_up_since(parent, &source, &progress(&owned_volume, "backing up"))
    });
    let made = upload.await;

    incremental::keep_or_remove_snapshot(volume, made.as_ref().ok()).await;
    Ok(BackupOutcome { made: made?, listed, warning: snapshot.command_failure, repository })
}

/// Removes the expired backups if that is due, and returns their ids. A prune reads the whole index and rewrites packs.
async fn prune(volume: &Arc<Volume>, repository: &Repository) -> Option<Result<Vec<String>, Failed>> {
    let upkeep = volume.record().jobs.repository.clone();
    let needed = needed_for_restores(volume);
    let mut forget = upkeep.expired;
    forget.retain(|id| !needed.iter().any(|prefix| id.starts_with(prefix)));

    let smallest_batch = if has_prune_interval_passed(volume) { 1 } else { VOLUME_PRUNE_BATCH };
    let is_due = forget.len() >= smallest_batch;
    if !is_due && !upkeep.has_prune_failed {
        return None;
    }

    volume.set_activity(Some("removing old backups".into()));
    Some(repository.call(move |repository| repository.prune(&forget).map(|()| forget)).await)
}

fn has_prune_interval_passed(volume: &Volume) -> bool {
    let pruned = volume.record().jobs.repository.pruned;
    pruned.is_none_or(|last| remaining(last, VOLUME_PRUNE_INTERVAL, SystemClock.now()) == NOW)
}

/// The ids, or their beginnings, of backups that volumes of this node are still to be made from.
fn needed_for_restores(volume: &Volume) -> Vec<String> {
    let Some(plan) = volume.context.plans.borrow().clone() else { return Vec::new() };

    let mut ids = Vec::new();
    for planned in plan.volumes.values() {
        if let Some(Origin::Backup { id, .. }) = &planned.origin {
            ids.push(id.clone());
        }
    }
    ids
}
