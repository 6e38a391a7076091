//! Removes expired backups of the volumes that had this one's name before a restore. Servers say which they are.

use super::{error::Failed, repository::Repository, store};
use crate::volumes::{RecordError, Volume};
use holdfast_restic::Error;
use holdfast_types::volume::EarlierRepository;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Removes them, and reports that. Those that cannot be removed stay listed: a node's access key may not reach them.
pub(super) async fn prune(volume: &Arc<Volume>, cancel: &CancellationToken) -> Result<(), RecordError> {
    let all = store::get(volume).await.map(|access| access.earlier).unwrap_or_default();
    let mut forgotten = Vec::new();
    for EarlierRepository { url, expired, .. } in all {
        if expired.is_empty() {
            continue;
        }
        match forget(volume, &url, expired, cancel).await {
            Ok(ids) => forgotten.extend(ids),
            Err(error) => {
                tracing::warn!(volume = %volume.id, %error, "cannot remove backups from before a restore")
            }
        }
    }
    if forgotten.is_empty() {
        Ok(())
    } else {
        volume.update(|record| record.report.forgotten = forgotten).await
    }
}

/// Returns the ids that are gone. Backups of another cluster stay: after a recovery, that one may still run.
async fn forget(
    volume: &Arc<Volume>,
    url: &str,
    expired: Vec<String>,
    cancel: &CancellationToken,
) -> Result<Vec<String>, Failed> {
    let repository = Repository::open(volume, Some(url), holdfast_restic::Repository::open, cancel).await?;
    let cluster = volume.cluster();
    let forget = repository.call(move |repository| {
        let mut present = Vec::new();
        let mut gone = Vec::new();
        for id in expired {
            match repository.find(&id, Some(&cluster)) {
                Ok(_) => present.push(id),
                Err(Error::NoBackup { .. }) => gone.push(id),
                Err(Error::OtherCluster { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        if !present.is_empty() {
            repository.prune(&present)?;
            repository.prune_wal(holdfast_types::Timestamp::ZERO, None)?;
        }
        Ok([present, gone].concat())
    });
    forget.await
}
