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
        Tool { volume, like: source, cancel }.run("the cleaning of the copy", &["scrub"], None).await?;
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
    let show = |step: &str| volume.set_activity(Some(format!("upgrading, {step}")));
    let upgrade_copy = async |name, stage| {
        copy_aside(volume, source).await?;
        Tool { volume, like: source, cancel }.run(name, &["pack", stage], None).await?;
        Tool { volume, like: volume, cancel }.run(name, &["upgrade", stage], None).await
    };
    let upgraded = async {
        // An earlier agent may have got further.
        if source.record().held_for != Some(volume.id) {
            show("backing up the old version");
            back_up(source, cancel).await?;
            show("rehearsing on a copy");
            upgrade_copy("the rehearsal", "rehearsal").await?;
            archiver::drain(source).await;
            hold(source, Some(volume.id)).await?;
        }
        show("stopping the old version");
        while source.state.borrow().holder.is_some() || source.has_processes() {
            cancel.run_until_cancelled(tokio::time::sleep(POLL)).await.ok_or("cancelled")?;
        }
        show("running pg_upgrade");
        upgrade_copy("pg_upgrade", "final").await?;
        adopt(volume).await?;
        back_up(volume, cancel).await
    };
    let upgraded = remove_if_failed(volume, upgraded.await).await;
    // While the new volume exists, it will replace the old one, which must not get writes that it lacks.
    if upgraded.is_err() && !volume.context.pool.image_path(volume.id).exists() {
        hold(source, None).await?;
    }
    upgraded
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
    let newest = || volume.record().report.backups.last().map(|backup| backup.id.clone());
    let before = newest();
    run_job(volume, Job::Backup, None, &Postgres, cancel).await?;
    if newest() != before {
        return Ok(());
    }
    let why = volume.record().report.backup_failure.clone().map_or("it was cancelled".into(), |it| it.error);
    Err(format!("the backup failed: {why}").into())
}

async fn copy_aside(volume: &Arc<Volume>, source: &Arc<Volume>) -> Result<(), Failed> {
    let _lock = source.jobs.snapshots.lock().await;
    checkpoint(source).await;
    let _frozen = source.freeze_in_guest().await?;
    let source = source.id;
    Ok(volume.on_thread(move |volume| volume.context.pool.copy_aside(source, volume.id)).await?)
}
