//! The steps that jobs leave to the layer of databases.

use super::{error::Failed, repository::Repository};
use crate::volumes::Volume;
use async_trait::async_trait;
use holdfast_types::{
    database::{Replay, WalSequel},
    volume::Backup,
};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The repositories that have a base backup and the WAL after it.
#[derive(Clone)]
pub(crate) struct Archive {
    /// The one with the backup.
    pub(crate) repository: Repository,
    /// Those of promoted standbys, in order.
    pub(crate) sequels: Vec<(WalSequel, Repository)>,
}

impl From<&Repository> for Archive {
    fn from(repository: &Repository) -> Self {
        Self { repository: repository.clone(), sequels: Vec::new() }
    }
}

/// What a backup, a verification and a restore do in addition if the volume holds a database.
#[async_trait]
pub(crate) trait DatabaseSteps: Sync {
    /// Prepares for the snapshot of a backup. Does nothing unless a database runs on the volume.
    async fn before_snapshot(&self, volume: &Volume);

    /// Makes sure that no promotion can leave the snapshot of a backup outside the database's history.
    async fn after_snapshot(&self, volume: &Volume) -> Result<(), Failed>;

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
        archive: &Archive,
        backup: &Backup,
        replay: Option<Replay>,
        cancel: &CancellationToken,
    ) -> Result<(), Failed>;
}
