//! An agent reports its volumes, and fetches their backup store.

use crate::{
    ClientError, NodeClient, routes,
    volumes::{NodeBackupStore, VolumeReports},
};
use holdfast_types::{
    VolumeId,
    volume::{RepositoryAccess, VolumeReport},
};
use reqwest::Method;
use std::collections::BTreeMap;

/// So many reports fit in the largest request body, each with all the backups that can be kept.
const REPORTS_PER_REQUEST: usize = 4;

impl NodeClient {
    /// Reports volumes of this node. They are durable when this succeeds; reports of unknown volumes are ignored.
    ///
    /// # Errors
    /// As any call; repeating a report is harmless.
    pub async fn report_volumes(
        &self,
        reports: &BTreeMap<VolumeId, VolumeReport>,
    ) -> Result<(), ClientError> {
        let wire = self.wire();
        let mut reports = reports.clone().into_iter().peekable();
        while reports.peek().is_some() {
            let body = VolumeReports { volumes: reports.by_ref().take(REPORTS_PER_REQUEST).collect() };
            wire.send(wire.call(Method::POST, routes::NODE_VOLUMES.path()).json(&body)).await?;
        }
        Ok(())
    }

    /// The backup store for a volume on this node; `None` if its org has none.
    ///
    /// # Errors
    /// As any call; *not found* if the volume is not active on this node.
    pub async fn backup_store(&self, volume: VolumeId) -> Result<Option<RepositoryAccess>, ClientError> {
        let wire = self.wire();
        let path = routes::NODE_BACKUP_STORE.filled(&[volume]);
        wire.json(wire.call(Method::GET, &path)).await.map(|NodeBackupStore { store }| store)
    }
}
