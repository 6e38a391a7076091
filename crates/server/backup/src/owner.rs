//! Ensures that a store contains the backups of one cluster only.
//!
//! The object `cluster` names the owner. It is written once, when the store is claimed. Some S3-compatible stores ignore
//! conditional writes, or let two concurrent ones succeed, so a claim relies only on what it reads back:
//!
//! ```text
//!   `cluster` exists ──────────────────────────────► it is ours, or the claim is refused; nothing was written
//!   missing ─► write claims/<random> ─► list claims ─► only ours: `cluster` is still missing ─► write it
//!                                         ▲   ├─ another with a lower name: withdraw ours, refused
//!                                         └───┴─ others with higher names: wait until they withdraw
//! ```
//!
//! At most one cluster writes `cluster`: of two claims, the later one is followed by a list that shows the earlier one,
//! unless that was withdrawn. A claim is withdrawn only after its cluster has given up or has written `cluster`, and that
//! object is checked after the list. This requires read-after-write consistency, as S3 guarantees.

use crate::{
    key::Key,
    manifest::{Manifest, list, survey},
    store::{BACKUP_CLAIM_TTL, BackupDestination, ObjectError, ObjectInfo, Put},
};
use holdfast_os::{OsRandom, Random};
use holdfast_types::{DurationMs, Timestamp, limits};

/// How long a cluster that claims a backup destination waits for competing claims to be withdrawn.
const BACKUP_CLAIM_CONFLICT_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// The timeout for claiming a place for backups; well below [`BACKUP_CLAIM_TTL`].
const CLAIM_TIMEOUT: DurationMs = DurationMs::from_secs(600);
const CLUSTER: &str = "cluster";
const CLAIMS: &str = "claims";
const TITLE: &str = "holdfast log backup\nversion 1\n";
/// The title that earlier, unreleased builds wrote. They also had the version 1.
const PRERELEASE_TITLE: &str = "holdfast backup\n";
/// The most that such an object may have.
const MAX_OBJECT_BYTES: usize = 4 << 10;

/// The cluster whose backups a store holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub cluster: String,
    /// When that was written, by the clock of the store.
    pub since: Timestamp,
}

impl BackupDestination {
    /// The cluster that owns this store, according to its marker.
    ///
    /// # Errors
    /// There is no mark, or the store failed.
    pub async fn owner(&self) -> Result<Owner, ObjectError> {
        self.marked(CLUSTER).await
    }

    async fn marked(&self, name: &str) -> Result<Owner, ObjectError> {
        let (text, since) = self.get_dated(name, MAX_OBJECT_BYTES).await?;
        if text.starts_with(PRERELEASE_TITLE.as_bytes()) {
            return Err(ObjectError::Prerelease { store: self.to_string(), object: name.into() });
        }

        if let Ok(text) = std::str::from_utf8(&text)
            && let Some(line) = text.strip_prefix(TITLE)
            && let Some(rest) = line.strip_prefix("cluster ")
            && let Some(cluster) = rest.strip_suffix('\n')
        {
            return Ok(Owner { cluster: cluster.to_owned(), since });
        }
        Err(self.damaged(name, 0, "it names no owner, or a newer holdfast wrote it"))
    }

    /// Marks the store as owned by this cluster, replacing any other owner.
    pub(crate) async fn mark(&self, cluster: &str) -> Result<(), ObjectError> {
        self.put(CLUSTER, mark(cluster).into(), Put::Over).await
    }

    /// Checks that the store belongs to this cluster. An unmounted directory does not.
    pub(crate) async fn check_owner(&self, key: &Key, cluster: &str) -> Result<(), ObjectError> {
        let owner = self.owner().await?;
        self.is_owned(owner, key, cluster).await
    }

    async fn is_owned(&self, owner: Owner, key: &Key, cluster: &str) -> Result<(), ObjectError> {
        if owner.cluster == cluster {
            return Ok(());
        }

        let store = self.to_string();
        let requested = cluster.to_owned();
        let Owner { cluster: owner, since } = owner;
        let backups = survey(self, key).await.unwrap_or_default();
        if backups.iter().any(|backup| backup.origin.is(cluster)) {
            Err(ObjectError::Overtaken { store, owner, since, requested })
        } else {
            Err(ObjectError::OtherCluster { store, owner, since, requested })
        }
    }

    /// Makes this cluster the owner, unless the store belongs to another one. Then nothing is changed.
    pub(crate) async fn claim(&self, key: &Key, cluster: &str) -> Result<(), ObjectError> {
        match self.check_owner(key, cluster).await {
            Err(ObjectError::Missing { .. }) => {}
            known => return known,
        }
        // If only the marker was removed, for example by a lifecycle rule, the backups still belong to their
        // cluster.
        if let Some(newest) = list(self).await?.pop() {
            Manifest::fetch(self, key, cluster, newest.id).await?;
        }
        match tokio::time::timeout(CLAIM_TIMEOUT.into(), self.compete(key, cluster)).await {
            Ok(done) => done,
            Err(late) => {
                let source = object_store::Error::Generic { store: "claim", source: late.into() };
                Err(self.failed(CLUSTER)(source))
            }
        }
    }

    async fn compete(&self, key: &Key, cluster: &str) -> Result<(), ObjectError> {
        let claim = format!("{CLAIMS}/{:032x}", OsRandom.u128());
        self.put(&claim, mark(cluster).into(), Put::Over).await?;

        // A rival may win, or may have written the owner's mark meanwhile.
        if let Err(error) = self.wait_for_rivals(&claim, cluster).await {
            self.withdraw(&claim).await;
            return Err(error);
        }
        let ownership = self.check_owner(key, cluster).await;
        if !matches!(ownership, Err(ObjectError::Missing { .. })) {
            self.withdraw(&claim).await;
            return ownership;
        }

        match self.put(CLUSTER, mark(cluster).into(), Put::New).await {
            Ok(()) | Err(ObjectError::Exists { .. }) => {}
            // Some stores refuse all conditional writes. If a plain write fails too, it may still take effect later, so
            // the claim stays until it expires.
            Err(_) => self.mark(cluster).await?,
        }

        let ownership = self.check_owner(key, cluster).await;
        self.withdraw(&claim).await;
        ownership
    }

    /// Waits until no other cluster has a claim.
    async fn wait_for_rivals(&self, claim: &str, cluster: &str) -> Result<(), ObjectError> {
        let deadline = tokio::time::Instant::now() + BACKUP_CLAIM_CONFLICT_TIMEOUT.into();
        loop {
            let claims = self.list(CLAIMS).await?;
            let is_late = tokio::time::Instant::now() >= deadline;
            let Some(own_claim) = claims.iter().find(|object| object.name == claim) else {
                if is_late {
                    return Err(self.damaged(claim, 0, "it was written, and the store does not list it"));
                }
                tokio::time::sleep(limits::WAIT_POLL.into()).await;
                continue;
            };

            match self.rival(&claims, own_claim, cluster).await? {
                None => return Ok(()),
                // Of two claims, the one with the smaller name wins.
                Some((name, rival)) if is_late || name.as_str() < claim => {
                    let Owner { cluster: by, since } = rival;
                    return Err(ObjectError::Claimed { store: self.to_string(), by, since });
                }
                Some(_) => tokio::time::sleep(limits::WAIT_POLL.into()).await,
            }
        }
    }

    /// The first valid claim of another cluster.
    async fn rival(
        &self,
        claims: &[ObjectInfo],
        own: &ObjectInfo,
        cluster: &str,
    ) -> Result<Option<(String, Owner)>, ObjectError> {
        for found in claims {
            // On stores without deletion, a withdrawn claim is an empty object.
            if found.bytes == 0 || found.written.plus(BACKUP_CLAIM_TTL) < own.written {
                continue;
            }
            match self.marked(&found.name).await {
                Ok(rival) if rival.cluster != cluster => return Ok(Some((found.name.clone(), rival))),
                Ok(_) | Err(ObjectError::Missing { .. } | ObjectError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Withdraws a claim. If that fails, the claim expires.
    async fn withdraw(&self, claim: &str) {
        if self.remove(claim).await.is_err()
            && let Err(error) = self.put(claim, bytes::Bytes::new(), Put::Over).await
        {
            tracing::warn!(%error, "cannot release the claim on the backup destination");
        }
    }
}

fn mark(cluster: &str) -> String {
    format!("{TITLE}cluster {cluster}\n")
}
