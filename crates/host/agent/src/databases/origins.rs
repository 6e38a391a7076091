//! Makes the volume of a database from another one on this node: the copy for a preview, and a major upgrade.
//!
//! Both work on a snapshot, which becomes the new volume only when all has succeeded. The source's data never changes.

use super::{
    archiver,
    job_steps::{Postgres, checkpoint},
    tool::{Tool, adopt},
};
use crate::{
    volume_jobs::{Failed, Job, POLL, remove_if_failed, run_job},
    volumes::Volume,
};
use holdfast_types::VolumeId;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Copies a database for a preview. The source's image cleans the copy, because the preview may name any image.
///
/// # Errors
/// Nothing of the volume is left.
pub(crate) async fn copy(
    volume: &Arc<Volume>,
    source: &Arc<Volume>,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    volume.set_activity(Some("copying the database".into()));
    let copied = async {
        copy_aside(volume, source).await?;
        Tool { volume, model_volume: source, cancel }
            .run("the cleaning of the copy", &["scrub"], None)
            .await?;
        adopt(volume).await
    };
    remove_if_failed(volume, copied.await).await
}

/// Upgrades a database to the version of the new volume. The source is stopped for the last steps.
///
/// # Errors
/// Nothing of the new volume is left, and the source may run again.
pub(crate) async fn upgrade(
    volume: &Arc<Volume>,
    source: &Arc<Volume>,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    let upgraded = run_upgrade(volume, source, cancel).await;
    let upgraded = remove_if_failed(volume, upgraded).await;

    // A new volume that still exists will replace the source, so the source must not take further writes.
    if upgraded.is_err() && !volume.context.pool.image_path(volume.id).exists() {
        hold(source, None).await?;
    }
    upgraded
}

async fn run_upgrade(
    volume: &Arc<Volume>,
    source: &Arc<Volume>,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    // If the source is held already, an earlier agent has done these steps.
    if source.record().held_for != Some(volume.id) {
        show_step(volume, "backing up the old version");
        back_up(source, cancel).await?;

        show_step(volume, "rehearsing on a copy");
        upgrade_copy(volume, source, "the rehearsal", "rehearsal", cancel).await?;

        archiver::drain(source).await;
        hold(source, Some(volume.id)).await?;
    }

    show_step(volume, "stopping the old version");
    while source.state.borrow().holder.is_some() || source.has_processes() {
        cancel.run_until_cancelled(tokio::time::sleep(POLL)).await.ok_or("cancelled")?;
    }

    show_step(volume, "running pg_upgrade");
    upgrade_copy(volume, source, "pg_upgrade", "final", cancel).await?;
    adopt(volume).await?;
    back_up(volume, cancel).await
}

fn show_step(volume: &Volume, step: &str) {
    volume.set_activity(Some(format!("upgrading, {step}")));
}

/// Copies the source aside, and runs the script on the copy: first with the old image, then with the new one.
async fn upgrade_copy(
    volume: &Arc<Volume>,
    source: &Arc<Volume>,
    name: &'static str,
    stage: &str,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    copy_aside(volume, source).await?;
    Tool { volume, model_volume: source, cancel }.run(name, &["pack", stage], None).await?;
    Tool { volume, model_volume: volume, cancel }.run(name, &["upgrade", stage], None).await
}

/// Durably keeps all instances from a volume while `upgrade` is planned, or lets them have it again.
async fn hold(source: &Arc<Volume>, upgrade: Option<VolumeId>) -> Result<(), Failed> {
    source.update(move |record| record.held_for = upgrade).await?;
    source.state.send_modify(|_| ());
    Ok(())
}

/// Makes a backup now, if the volume has backups.
async fn back_up(volume: &Arc<Volume>, cancel: &CancellationToken) -> Result<(), Failed> {
    if volume.plan.borrow().backup.is_none() {
        return Ok(());
    }

    // The job records its result and does not return it.
    let previous = newest_backup(volume);
    run_job(volume, Job::Backup, None, &Postgres, cancel).await?;
    if newest_backup(volume) != previous {
        return Ok(());
    }

    let why = match &volume.record().report.backup_failure {
        Some(failure) => failure.error.clone(),
        None => "it was cancelled".into(),
    };
    Err(format!("the backup failed: {why}").into())
}

fn newest_backup(volume: &Volume) -> Option<String> {
    volume.record().report.backups.last().map(|backup| backup.id.clone())
}

async fn copy_aside(volume: &Arc<Volume>, source: &Arc<Volume>) -> Result<(), Failed> {
    let _lock = source.jobs.snapshots.lock().await;
    checkpoint(source).await;
    let _frozen = source.freeze_in_guest().await?;
    let source = source.id;
    Ok(volume.run_blocking(move |volume| volume.context.pool.copy_aside(source, volume.id)).await?)
}
