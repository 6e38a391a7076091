//! Fills a new volume, or a temporary copy, from a backup.

use super::{
    background::{background, progress},
    database_steps::{Archive, DatabaseSteps},
    error::Failed,
    repository::Repository,
};
use crate::volumes::Volume;
use holdfast_agent_host::tenant::Tenant;
use holdfast_types::{
    database::{Replay, WalBreak, WalSequel},
    limits,
    volume::{Backup, Damage, PREFERRED_BACKUP},
};
use holdfast_volume_pool::Image;
use std::{fs::File, os::fd::AsRawFd, path::Path, sync::Arc};
use tokio_util::sync::CancellationToken;

/// The fields of [`holdfast_types::volume::Origin::Backup`].
pub(crate) struct WantedBackup<'a> {
    pub(crate) repository: &'a str,
    pub(crate) id: &'a str,
    pub(crate) cluster: Option<&'a str>,
    pub(crate) replay: Option<Replay>,
    pub(crate) sequels: &'a [WalSequel],
}

/// Creates a volume from a backup, at the size of the backup. It exists only once it is whole.
///
/// # Errors
/// Nothing of the volume is left.
pub(crate) async fn restore(
    volume: &Arc<Volume>,
    wanted: WantedBackup<'_>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    let cancel = cancel.child_token();
    // The threads also end if this is dropped.
    let _threads = cancel.clone().drop_guard();

    in_turn(volume, &cancel, restore_volume(volume, &wanted, database, &cancel)).await
}

/// Restores a backup as the [`Image::Copy`] of a volume, to read files from.
pub(super) async fn restore_for_reading(
    volume: &Arc<Volume>,
    wanted: WantedBackup<'_>,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    let cancel = cancel.child_token();
    // The threads also end if this is dropped.
    let _threads = cancel.clone().drop_guard();

    let restore = async {
        let (repository, backup) = find(volume, &wanted, &cancel).await?;
        restore_to_image(volume, &repository, &backup, Image::Copy(volume.id), "restoring").await
    };
    in_turn(volume, &cancel, restore).await
}

/// Runs a restore as soon as the node has a slot for it.
async fn in_turn(
    volume: &Volume,
    cancel: &CancellationToken,
    restore: impl Future<Output = Result<(), Failed>>,
) -> Result<(), Failed> {
    volume.set_activity(Some("waiting for other restores".into()));
    let tenant = Tenant::of_volume(&volume.plan.borrow());
    let slot = volume.context.jobs.restores.take(tenant.holders());
    let restored = match cancel.run_until_cancelled(slot).await {
        None => Err("cancelled".into()),
        Some(_slot) => restore.await,
    };
    volume.set_activity(None);
    restored
}

/// Restores a backup into the volume. Records any damage that it finds, so that the next restore picks another backup.
async fn restore_volume(
    volume: &Arc<Volume>,
    wanted: &WantedBackup<'_>,
    database: &dyn DatabaseSteps,
    cancel: &CancellationToken,
) -> Result<(), Failed> {
    // The block below sets `id` and `series` once it has found the backup. After a failure they name the damaged data.
    let mut id = wanted.id.to_owned();
    let mut series = None;
    let restored = async {
        let (repository, backup) = find(volume, wanted, cancel).await?;
        id.clone_from(&backup.id);
        series = backup.wal.map(|start| start.series);

        if volume.plan.borrow().database.is_none() {
            return restore_to_image(volume, &repository, &backup, volume.id.into(), "restoring").await;
        }
        let archive = Archive { repository, sequels: open_sequels(volume, wanted.sequels, cancel).await? };
        database.restore(volume, &archive, &backup, wanted.replay, cancel).await
    };
    let restored = restored.await;

    // Work out the volume's new record of damage. A successful restore clears it.
    let mut damage = Damage::default();
    match (&restored, series) {
        (Ok(()), _) => {}
        (Err(Failed::Repository(_) | Failed::Content(_)), _) => {
            damage.backups.insert(id);
        }
        (Err(Failed::Wal(end, _)), Some(series)) => damage.add_break(WalBreak { series, end: *end }),
        // This error says nothing about the data, so keep the damage that earlier attempts have found.
        (Err(_), _) => damage = volume.record().report.damage.clone(),
    }
    volume.update(move |record| record.report.damage = damage).await?;

    if volume.plan.borrow().database.is_none() {
        return restored;
    }
    remove_if_failed(volume, restored).await
}

async fn open_sequels(
    volume: &Arc<Volume>,
    sequels: &[WalSequel],
    cancel: &CancellationToken,
) -> Result<Vec<(WalSequel, Repository)>, Failed> {
    let mut opened = Vec::new();
    for sequel in sequels {
        let repository =
            Repository::open(volume, Some(&sequel.repository), holdfast_restic::Repository::open, cancel)
                .await;
        // Whatever is wrong with it, the base backup is not damaged.
        let repository =
            repository.map_err(|error| format!("cannot read the WAL from after a promotion: {error}"))?;
        opened.push((sequel.clone(), repository));
    }
    Ok(opened)
}

/// Removes what a failed attempt has left of a volume that was never ready.
pub(crate) async fn remove_if_failed(volume: &Arc<Volume>, made: Result<(), Failed>) -> Result<(), Failed> {
    volume.set_activity(None);
    let Err(failed) = made else { return Ok(()) };
    let own = Arc::clone(volume);
    if let Err(error) = background(move || Ok(own.context.pool.delete(Image::Volume(own.id))?)).await {
        tracing::warn!(volume = %volume.id, %error, "cannot remove an unfinished database");
    }
    Err(failed)
}

async fn find(
    volume: &Arc<Volume>,
    wanted: &WantedBackup<'_>,
    cancel: &CancellationToken,
) -> Result<(Repository, Backup), Failed> {
    volume.set_activity(Some("restoring".into()));
    let repository =
        Repository::open(volume, Some(wanted.repository), holdfast_restic::Repository::open, cancel).await?;

    let id = wanted.id.to_owned();
    let cluster = wanted.cluster.map(str::to_owned);
    let lookup = repository.call(move |repository| {
        let backup = match id.as_str() {
            PREFERRED_BACKUP => repository.find_preferred(cluster.as_deref()),
            id => repository.find(id, cluster.as_deref()),
        };
        match backup {
            Ok(backup) => Ok(Ok(backup)),
            // The repository is there, so a backup that it lacks is lost, and not out of reach.
            Err(error @ holdfast_restic::Error::NoBackup { .. }) => {
                Ok(Err(Failed::Repository(error.to_string())))
            }
            Err(error) => Err(error),
        }
    });
    let backup = lookup.await??;
    Ok((repository, backup))
}

/// Restores a backup into a new image of the pool, and checks its hash.
pub(crate) async fn restore_to_image(
    volume: &Arc<Volume>,
    repository: &Repository,
    backup: &Backup,
    image: Image,
    activity: &'static str,
) -> Result<(), Failed> {
    let size = backup.size;
    let name = short_id(&backup.id).to_owned();
    if !(limits::VOLUME_MIN..=limits::VOLUME_MAX).contains(&size) {
        return Err(format!("backup {name} is not a volume backup: its image has {size}").into());
    }

    let owned_volume = Arc::clone(volume);
    let backup = backup.clone();
    let filled = repository.call(move |repository| {
        // Keep the host from mounting the image if a guest has written the backup, or the plan requires microVMs.
        let is_for_guests =
            repository.is_guest_written(&backup)? || owned_volume.plan.borrow().microvm.is_some();
        let created = owned_volume.context.pool.create_filled(image, size, |file: &File| {
            let path = format!("/proc/self/fd/{}", file.as_raw_fd());
            if is_for_guests && let Err(error) = holdfast_volume_pool::mark(file) {
                return Err(holdfast_restic::Error::Image { path, why: error.to_string() });
            }
            repository.restore(&backup, Path::new(&path), &progress(&owned_volume, activity))
        });

        // `created` has the pool's error on the outside. Swap the two results, because `repository.call` expects the
        // repository's error on the outside.
        match created {
            Ok(restored) => restored.map(Ok),
            Err(pool_error) => Ok(Err(pool_error)),
        }
    });

    let created = filled.await?;
    created.map_err(|error| format!("cannot restore backup {name} ({size}) on this node: {error}").into())
}

/// An id as restic shows it.
pub(super) fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}
