//! Backups: a temporary snapshot is copied to the volume's repository, and old backups are removed from it.

use super::{
    background::progress,
    database_steps::DatabaseSteps,
    error::Failed,
    inherited_backups,
    repository::{Listing, Repository, WhenGone},
    retention,
    schedule::{NOW, remaining},
    snapshots_and_commands,
    tasks::finish,
};
use crate::volumes::{Record, RecordError, Volume, archive_state};
use holdfast_agent_host::blocking::blocking;
use holdfast_rt::{Clock, SystemClock};
use holdfast_types::{
    DurationMs,
    volume::{Backup, Failure, Origin, TaskResult},
};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The shortest time between two prunes of a volume's repository, unless [`VOLUME_PRUNE_BATCH`] backups have expired.
const VOLUME_PRUNE_INTERVAL: DurationMs = DurationMs::from_secs(3600);
/// So many expired backups are pruned without waiting.
const VOLUME_PRUNE_BATCH: usize = 16;

/// A backup that was made.
struct BackupOutcome {
    backup: Backup,
    /// From before it was made.
    listed: Listing,
    /// Why the `after` command failed.
    warning: Option<Failed>,
    repository: Repository,
}

/// Makes a backup and records how that ended, unless it was cancelled.
pub(super) async fn run(
    volume: &Arc<Volume>,
    task: Option<u64>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<(), RecordError> {
    volume.set_activity(Some("backing up".into()));
    let made = back_up(volume, task, database, cancel).await;
    if made.is_err() && cancel.is_cancelled() {
        return Ok(());
    }
    volume.context.jobs.backups.add(made.as_ref().err());
    let BackupOutcome { backup, listed, warning, repository } = match made {
        Ok(made) => made,
        Err(error) => {
            tracing::warn!(volume = %volume.id, %error, "backup failed");
            let result = task.map(|task| (task, TaskResult::Failed(error.text())));
            let record = move |record: &mut Record| {
                record.jobs.schedule.backup.fail(SystemClock.now());
                record.jobs.repository.needs_repair |= matches!(error, Failed::Repository(_));
                record.report.backup_failure = Some(error.report());
            };
            return finish(volume, result, record).await;
        }
    };
    tracing::info!(volume = %volume.id, id = backup.id, added = %backup.added, took = %backup.took, "backed up");
    let result = task.map(|task| (task, TaskResult::Backup(backup.id.clone())));
    let warning = warning.map(|error| Failed::from(format!("the backup was made, but {error}")).report());
    let policy = volume.plan.borrow().backup.clone();
    let wanted = wanted(volume);
    let failure = warning.clone();
    let series = archive_state::current(volume);
    let record = move |record: &mut Record| {
        archive_state::report_end(record, series.as_ref());
        // A manual backup does not put off the next scheduled one, or daily ones would leave no history.
        let attempts = &mut record.jobs.schedule.backup;
        attempts.complete(attempts.completed.filter(|_| task.is_some()).unwrap_or(backup.at));
        reconcile(record, listed);
        let report = &mut record.report;
        let upkeep = &mut record.jobs.repository;
        upkeep.manual.retain(|id| report.backups.iter().any(|backup| backup.id == *id));
        upkeep.manual.extend(task.map(|_| backup.id.clone()));
        report.backups.push(backup);
        upkeep.expired.extend(retention::expired_backups(
            &report.backups,
            policy.as_ref(),
            &upkeep.manual,
            &wanted,
        ));
        report.backups.retain(|backup| !upkeep.expired.contains(&backup.id));
        // Otherwise the alert would end with each backup, and begin again with its prune.
        if !upkeep.has_prune_failed {
            report.backup_failure = failure;
        }
    };
    finish(volume, result, record).await?;
    if let Some(pruned) = prune(volume, &repository).await.filter(|_| !cancel.is_cancelled()) {
        record_prune(volume, pruned, warning).await?;
    }
    if let Err(error) = prune_wal(volume, &repository).await {
        tracing::warn!(volume = %volume.id, %error, "cannot remove expired WAL; retrying after the next backup");
    }
    if cancel.is_cancelled() { Ok(()) } else { inherited_backups::prune(volume, cancel).await }
}

/// Removes the expired WAL of a database, once the report no longer promises it.
async fn prune_wal(volume: &Arc<Volume>, repository: &Repository) -> Result<(), Failed> {
    let plan = volume.plan.borrow().clone();
    let record = volume.record();
    // By the backup before the newest, so that one pause or one wrong clock expires nothing.
    let (Some(_), Some(policy), [.., before, newest]) =
        (plan.database, plan.backup, &record.report.backups[..])
    else {
        return Ok(());
    };
    let since = before.at.min(newest.at).minus(policy.wal_span());
    let kept_from = record.report.archive.kept_from.max(Some(since)).min(Some(newest.at));
    volume.update(move |record| record.report.archive.kept_from = kept_from).await?;
    let open = record.report.archive.open.or(Some(newest.at.as_ms()));
    repository.call(move |repository| repository.prune_wal(since, open)).await
}

/// Records which backups were forgotten. `warning` is what remains to be said of the backup if the prune succeeded.
async fn record_prune(
    volume: &Arc<Volume>,
    pruned: Result<Vec<String>, Failed>,
    warning: Option<Failure>,
) -> Result<(), RecordError> {
    let record = move |record: &mut Record| {
        let upkeep = &mut record.jobs.repository;
        upkeep.has_prune_failed = pruned.is_err();
        record.report.backup_failure = match pruned {
            Ok(forgotten) => {
                upkeep.expired.retain(|id| !forgotten.contains(id));
                upkeep.pruned = Some(SystemClock.now());
                warning
            }
            Err(error) => {
                upkeep.needs_repair |= matches!(error, Failed::Repository(_));
                Some(
                    Failed::from(format!("the backup was made, but removing old ones failed: {error}"))
                        .report(),
                )
            }
        };
    };
    volume.update(record).await
}

/// Compares the report with what the repository has.
pub(super) fn reconcile(record: &mut Record, mut listed: Listing) {
    let expired = &mut record.jobs.repository.expired;
    expired.retain(|id| listed.backups.iter().any(|backup| backup.id == *id));
    listed.backups.retain(|backup| !expired.contains(&backup.id));
    record.report.backups = retention::reconcile(&record.report.backups, listed);
}

async fn back_up(
    volume: &Arc<Volume>,
    task: Option<u64>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<BackupOutcome, Failed> {
    let when_gone = if task.is_some() { WhenGone::StartAgain } else { WhenGone::Fail };
    // First, so that the app is not disturbed for a store that cannot be used.
    let repository = Repository::open_to_write(volume, when_gone, cancel).await?;
    if volume.record().jobs.repository.needs_repair {
        volume.set_activity(Some("repairing the repository".into()));
        let damaged = repository.call(holdfast_restic::Repository::repair).await?;
        tracing::warn!(volume = %volume.id, damaged, "removed damaged files from the repository");
        volume.update(|record| record.jobs.repository.needs_repair = false).await?;
    }
    // Before the upload, so that nothing can fail between that and its record.
    let listed = repository.list().await?;
    let series = archive_state::for_backup(volume, repository.url()).await?;
    let snapshot = snapshots_and_commands::take_for_backup(volume, database).await?;
    let wal = series.map(|series| series.start_of_backup(SystemClock.now().plus(DurationMs::from_ms(1))));
    let own = Arc::clone(volume);
    let plan = volume.plan.borrow().clone();
    let at = snapshot.taken.at;
    let copy = repository.call(move |repository| {
        let image = &own.context.pool.snapshot_path(own.id, holdfast_pool::Snapshot::Backup);
        let source = holdfast_restic::Source {
            image,
            is_guest_written: holdfast_pool::is_marked(image),
            cluster: &own.cluster(),
            volume: own.id,
            label: &plan.label,
            at,
            wal,
            rate: plan.backup.and_then(|policy| policy.rate),
        };
        repository.back_up(&source, &progress(&own, "backing up"))
    });
    let backup = copy.await;
    let own = Arc::clone(volume);
    let removed = blocking(move || own.context.pool.delete_snapshot(own.id, holdfast_pool::Snapshot::Backup));
    if let Err(error) = removed.await {
        tracing::warn!(volume = %volume.id, %error, "cannot remove the backup's snapshot; retrying later");
    }
    Ok(BackupOutcome { backup: backup?, listed, warning: snapshot.after, repository })
}

/// Removes the expired backups if that is due, and returns their ids. A prune reads the whole index and rewrites packs.
async fn prune(volume: &Arc<Volume>, repository: &Repository) -> Option<Result<Vec<String>, Failed>> {
    let upkeep = volume.record().jobs.repository.clone();
    let wanted = wanted(volume);
    let mut forget = upkeep.expired;
    forget.retain(|id| !wanted.iter().any(|prefix| id.starts_with(prefix)));
    let is_time =
        upkeep.pruned.is_none_or(|at| remaining(at, VOLUME_PRUNE_INTERVAL, SystemClock.now()) == NOW);
    let is_due = forget.len() >= if is_time { 1 } else { VOLUME_PRUNE_BATCH };
    if !is_due && !upkeep.has_prune_failed {
        return None;
    }
    volume.set_activity(Some("removing old backups".into()));
    Some(repository.call(move |repository| repository.prune(&forget).map(|()| forget)).await)
}

/// The ids, or their beginnings, of backups that volumes of this node are still to be made from.
fn wanted(volume: &Volume) -> Vec<String> {
    let plan = volume.context.plans.borrow().clone();
    let id = |origin: &Origin| match origin {
        Origin::Backup { id, .. } => Some(id.clone()),
        _ => None,
    };
    plan.iter()
        .flat_map(|plan| plan.volumes.values())
        .filter_map(|planned| id(planned.origin.as_ref()?))
        .collect()
}
