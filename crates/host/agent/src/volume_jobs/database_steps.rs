//! The steps that jobs leave to the layer of databases.

use super::{error::Failed, repository::Repository};
use crate::volumes::Volume;
use async_trait::async_trait;
use holdfast_types::{database::Replay, volume::Backup};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// What a backup, a verification and a restore do in addition if the volume holds a database.
#[async_trait]
pub(crate) trait DatabaseSteps: Sync {
    /// Prepares for the snapshot of a backup. Does nothing unless a database runs on the volume.
    async fn before_snapshot(&self, volume: &Volume);

    /// Checks the database in the copy that a verification has restored aside.
    async fn check_backup(
        &self,
        volume: &Arc<Volume>,
        repository: &Repository,
        backup: &Backup,
        cancel: &CancellationToken,
    ) -> Result<(), Failed>;

    /// Creates the volume from a base backup and the log that follows it.
    async fn restore(
        &self,
        volume: &Arc<Volume>,
        repository: &Repository,
        backup: &Backup,
        replay: Option<Replay>,
        cancel: &CancellationToken,
    ) -> Result<(), Failed>;
}
