//! What PostgreSQL adds to the backups, verifications and restores of its volume.

use super::{
    pair,
    tool::{Tool, adopt, find_target, with_wal},
};
use crate::{
    volume_jobs::{
        Archive, DatabaseSteps, Failed, Repository, restore_to_image,
        snapshots_and_commands::{command, writer},
    },
    volumes::{Volume, archive_state},
};
use async_trait::async_trait;
use holdfast_types::{
    Timestamp,
    database::{Replay, WalBreak, WalEnd, WalStart},
    volume::Backup,
};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The [`DatabaseSteps`] of PostgreSQL.
pub(crate) struct Postgres;

#[async_trait]
impl DatabaseSteps for Postgres {
    async fn before_snapshot(&self, volume: &Volume) {
        checkpoint(volume).await;
    }

    async fn after_snapshot(&self, volume: &Volume) -> Result<(), Failed> {
        pair::await_standby(volume).await
    }

    /// Replays the archived WAL on the restored copy of a database, and checks the result. If the WAL is broken, this
    /// records the damage and ends the series.
    async fn check_backup(
        &self,
        volume: &Arc<Volume>,
        repository: &Repository,
        backup: &Backup,
        cancel: &CancellationToken,
    ) -> Result<(), Failed> {
        let tool = Tool { volume, model_volume: volume, cancel };
        let source = &Archive::from(repository);
        let Some(base) = backup.wal else {
            // This backup has no archived WAL to replay, so only the copy itself is checked.
            return tool.replay("prove", source, None).await;
        };

        // Find out how far the archived WAL must reach.
        let record = volume.record();
        let archive = &record.report.archive;
        let known_end = match archive_state::current(volume) {
            Some(open) if open.id == base.series => Some(open.end),
            _ => archive.ends.get(&base.series).copied(),
        };

        // A backup is usually verified right after it was made, when little WAL follows it. So the WAL since the last
        // verified backup is read too.
        let last_proven = record.report.backups.iter().rfind(|other| {
            let is_wal_kept = archive.kept_from.is_none_or(|kept_from| other.at >= kept_from);
            other.proof.is_some() && is_wal_kept
        });
        let proven_start = last_proven.and_then(|proven| proven.wal);

        let mut last_earlier_commit = WalEnd { lsn: base.lsn, at: Timestamp::ZERO };
        let checked = async {
            if let Some(proven) = proven_start
                && proven.series == base.series
            {
                last_earlier_commit = read_between(source, proven, base).await?;
            }
            let wal = find_target(source, Some(base), Some(Replay::all(known_end))).await?;
            tool.replay("prove", source, wal).await
        };

        let checked = checked.await;
        if let Err(Failed::Wal(intact_end, why)) = &checked {
            // The intact WAL may have no commit after the backup. `end` then takes its time from `last_earlier_commit`.
            let end = WalEnd { at: intact_end.at.max(last_earlier_commit.at), ..*intact_end };
            let wal_break = WalBreak { series: base.series, end };
            volume.update(move |record| record.report.damage.add_break(wal_break)).await?;
            archive_state::close(volume, base.series, end, Some(why.clone())).await?;
        }
        checked
    }

    async fn restore(
        &self,
        volume: &Arc<Volume>,
        archive: &Archive,
        backup: &Backup,
        replay: Option<Replay>,
        cancel: &CancellationToken,
    ) -> Result<(), Failed> {
        let wal = find_target(archive, backup.wal, replay).await?;
        restore_to_image(
            volume,
            &archive.repository,
            backup,
            holdfast_volume_pool::Image::Aside(volume.id),
            "restoring",
        )
        .await?;
        Tool { volume, model_volume: volume, cancel }.replay("restore", archive, wal).await?;

        // The old volume may go on archiving. A later restore must know where this history left that one.
        let replayed = wal.map(|(_, target)| WalEnd { lsn: target.cut, at: target.complete_at });
        volume.update(move |record| record.report.replayed = replayed).await?;
        adopt(volume).await
    }
}

/// Asks a running database for a checkpoint, so that the next snapshot needs little WAL. It is correct without one.
pub(super) async fn checkpoint(volume: &Volume) {
    let is_running = volume.plan.borrow().database.is_some() && volume.is_writer_ready();
    let words = ["psql", "-Xw", "--dbname=postgres", "--command=checkpoint"].map(String::from);
    if is_running
        && let Some(writer) = writer(volume)
        && let Err(error) = command(volume, writer, "before", &words).await
    {
        tracing::debug!(volume = %volume.id, %error, "no checkpoint before its snapshot");
    }
}

/// Reads the WAL from one base backup to a later one, and returns its last commit.
async fn read_between(archive: &Archive, from: WalStart, to: WalStart) -> Result<WalEnd, Failed> {
    let read = with_wal(archive, from, move |mut wal| {
        wal.send(to.lsn, std::io::sink(), |_, _| ())?;
        Ok(wal.intact())
    });
    read.await
}
