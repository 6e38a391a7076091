//! Separates the backups of several clusters that have used the same store.
//!
//! ```text
//!   verify the newest backup of the owner ─► mark the store as the owner's
//!   for each other cluster, to others/<cluster>: objects ─► archived parts ─► marker ─► manifests
//! ```
//!
//! Invariants:
//! - Nothing is lost. Everything that is moved is verified, and can be listed, verified and restored at its new place.
//! - An interrupted run can be repeated. The manifests decide where a backup belongs, and are moved last.
//! - Objects are copied. The next prune of the owner removes those that no manifest names any more.

use crate::{
    archive::LOG,
    encryption::{self, Binding},
    key::{Key, sha256},
    manifest::{BACKUP_MANIFEST, Id, MANIFESTS, Manifest, OBJECTS, Surveyed, survey},
    origin::Origin,
    owner::Owner,
    store::{BACKUP_OBJECT_BYTES, BackupDestination, ObjectError},
    sum::Sum,
    verify,
    verify_error::VerifyError,
};
use bytes::Bytes;
use holdfast_types::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// Where the backups of others go.
const OTHERS: &str = "others";

/// Why a place was not parted.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The store failed, or the newest backup of the owner is damaged.
    #[error(transparent)]
    Backup(#[from] VerifyError),
    /// Several clusters have backups there, so the owner must be named.
    #[error("{store} holds backups of several clusters: {}", clusters.join(", "))]
    Several {
        store: String,
        /// The clusters, the one with the oldest backup first.
        clusters: Vec<String>,
    },
    /// The store has nothing of this cluster.
    #[error("{store} holds no backup of cluster {requested} that this key opens")]
    NotThere { store: String, requested: String },
}

impl From<ObjectError> for RepairError {
    fn from(error: ObjectError) -> Self {
        Self::Backup(error.into())
    }
}

/// The backups of one cluster, or of one unknown key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    pub origin: Origin,
    /// The backups of this origin, the oldest first.
    pub backups: Vec<Id>,
    /// The place within this one that they go to.
    pub to: String,
}

/// How the backups in a shared store are to be separated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairPlan {
    /// The cluster that the place is given to.
    pub owner: String,
    /// The owner's backups, the oldest first.
    pub backups: Vec<Id>,
    /// The owner that the store's mark names now.
    pub marked: Option<Owner>,
    /// What lies there of others.
    pub others: Vec<Share>,
}

impl RepairPlan {
    /// Whether it is as it should be.
    pub fn is_done(&self) -> bool {
        self.others.is_empty() && self.marked.as_ref().is_some_and(|marked| marked.cluster == self.owner)
    }

    /// A digest that changes with the backups and clusters in the plan.
    pub fn digest(&self) -> String {
        let digest = sha256(format!("{self:?}").as_bytes());
        digest[..8].iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Plans how to separate the backups of several clusters, without changing anything. The store will belong to
/// `owner`, or to the only cluster that has backups there under this key.
///
/// # Errors
/// There are none, or of several clusters; or the store failed.
pub async fn plan_repair(
    store: &BackupDestination,
    key: &Key,
    owner: Option<&str>,
) -> Result<RepairPlan, RepairError> {
    let marked = match store.owner().await {
        Ok(marked) => Some(marked),
        Err(ObjectError::Missing { .. } | ObjectError::Damaged { .. }) => None,
        Err(error) => return Err(error.into()),
    };

    let surveyed = survey(store, key).await?;
    let owner = match owner {
        Some(owner) => owner.to_owned(),
        None => only_cluster(store, key, &surveyed)?,
    };

    let Some(others) = foreign_shares(&surveyed, &owner) else {
        return Err(RepairError::NotThere { store: store.to_string(), requested: owner });
    };
    let backups = surveyed.iter().filter(|backup| backup.origin.is(&owner)).map(|backup| backup.id).collect();
    Ok(RepairPlan { owner, backups, marked, others })
}

/// Groups the backups of other clusters by their origin; `None` if the owner has no backup.
///
/// `backups` must be in the order of the log.
pub(crate) fn foreign_shares(backups: &[Surveyed], owner: &str) -> Option<Vec<Share>> {
    let first_own = backups.iter().find(|backup| backup.origin.is(owner))?;

    let mut ids_by_origin: BTreeMap<&Origin, Vec<Id>> = BTreeMap::new();
    for backup in backups {
        let is_foreign = match &backup.origin {
            Origin::Cluster(cluster) => cluster != owner,
            // The owner may have used another key before its first backup under this one.
            Origin::Key(_) => !precedes(backup, first_own),
            Origin::Damaged => false,
        };
        if is_foreign {
            ids_by_origin.entry(&backup.origin).or_default().push(backup.id);
        }
    }

    let mut shares = Vec::new();
    for (origin, ids) in ids_by_origin {
        let folder = match origin {
            Origin::Cluster(cluster) => cluster.clone(),
            Origin::Key(key) => format!("key-{key}"),
            Origin::Damaged => "damaged".to_owned(),
        };
        shares.push(Share { origin: origin.clone(), backups: ids, to: format!("{OTHERS}/{folder}") });
    }
    Some(shares)
}

/// Whether a backup may be an earlier one of the same log as `other`.
fn precedes(backup: &Surveyed, other: &Surveyed) -> bool {
    // Copying a store changes the time of all objects, so the time in the id counts too.
    let is_older = backup.written <= other.written || backup.id.time() <= other.id.time();
    is_older && backup.id.index() <= other.id.index()
}

/// Returns the id of the cluster that made the backups which `key` decrypts. Fails unless there is exactly one.
fn only_cluster(store: &BackupDestination, key: &Key, backups: &[Surveyed]) -> Result<String, RepairError> {
    let mut oldest_by_cluster: BTreeMap<&str, Timestamp> = BTreeMap::new();
    for backup in backups {
        if let Origin::Cluster(cluster) = &backup.origin {
            let oldest = oldest_by_cluster.entry(cluster).or_insert(backup.written);
            *oldest = backup.written.min(*oldest);
        }
    }
    let mut clusters: Vec<_> = oldest_by_cluster.into_iter().collect();
    clusters.sort_by_key(|(_, oldest)| *oldest);

    if let [(only, _)] = clusters[..] {
        return Ok(only.to_owned());
    }
    if clusters.len() > 1 {
        let clusters =
            clusters.into_iter().map(|(cluster, since)| format!("{cluster} (since {since})")).collect();
        return Err(RepairError::Several { store: store.to_string(), clusters });
    }

    // The key decrypts none of the backups. Report why it fails for the newest backup.
    let Some(newest) = backups.last() else {
        return Err(VerifyError::None { store: store.to_string() }.into());
    };
    let object = newest.id.object();
    let error = match newest.origin {
        Origin::Key(wanted) => {
            ObjectError::OtherKey { store: store.to_string(), object, wanted, given: key.id() }
        }
        Origin::Cluster(_) | Origin::Damaged => store.damaged(&object, 0, "it cannot be decrypted"),
    };
    Err(error.into())
}

/// Moves the backups of other clusters out of the store, as `plan` describes. Returns the amount of data copied.
///
/// An interrupted repair can be continued by calling this function again.
///
/// # Errors
/// If the owner's newest backup fails verification, nothing is changed. The repair also fails if the store fails, or
/// if another cluster still writes to the store.
pub async fn repair(store: &BackupDestination, key: &Key, plan: &RepairPlan) -> Result<Sum, RepairError> {
    // Check that the owner has a working backup before anything is changed.
    let newest = *plan.backups.last().ok_or_else(|| VerifyError::None { store: store.to_string() })?;
    let manifest = Manifest::fetch(store, key, &plan.owner, newest).await?;
    verify::objects(store, key, &manifest).await?;
    store.mark(&plan.owner).await?;

    // Copy the objects and the archived parts first, so that a moved manifest never refers to missing data.
    let mut copied = Sum::default();
    for share in &plan.others {
        for object in object_names(store, key, share).await? {
            copy(store, &store.within(&share.to), &object, &mut copied).await?;
        }
    }
    if !plan.others.is_empty() {
        copy_archived_parts(store, key, &plan.others, &mut copied).await?;
    }

    // Move the manifests. Each is removed from this store only after it has been copied.
    for share in &plan.others {
        let destination = store.within(&share.to);
        if let Origin::Cluster(cluster) = &share.origin {
            destination.mark(cluster).await?;
        }
        for id in &share.backups {
            copy(store, &destination, &id.object(), &mut copied).await?;
            store.remove(&id.object()).await?;
        }
    }

    // This fails if another cluster has written to the store during the repair.
    store.check_owner(key, &plan.owner).await?;
    Ok(copied)
}

/// Returns the names of the objects that belong to the backups in `share`.
///
/// If those backups are encrypted with another key, their manifests cannot be read. Then all objects with that key
/// are returned.
async fn object_names(
    store: &BackupDestination,
    key: &Key,
    share: &Share,
) -> Result<BTreeSet<String>, ObjectError> {
    let mut names = BTreeSet::new();
    match &share.origin {
        Origin::Cluster(cluster) => {
            for id in &share.backups {
                match Manifest::fetch(store, key, cluster, *id).await {
                    Ok(manifest) => names.extend(manifest.objects().map(|object| object.name())),
                    // An earlier, interrupted run has moved this manifest.
                    Err(ObjectError::Missing { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Origin::Key(other_key) => {
            for object in store.list(OBJECTS).await? {
                if object.bytes < encryption::MIN_SEALED_BYTES as u64 {
                    continue;
                }
                let header = store.start(&object.name, encryption::MIN_SEALED_BYTES).await?;
                if encryption::key_of(&header) == Some(*other_key) {
                    names.insert(object.name);
                }
            }
        }
        Origin::Damaged => {}
    }
    Ok(names)
}

/// Moves what was archived of others.
async fn copy_archived_parts(
    store: &BackupDestination,
    key: &Key,
    others: &[Share],
    copied: &mut Sum,
) -> Result<(), ObjectError> {
    for found in store.list(LOG).await? {
        let Some(bytes) = if_present(store.get(&found.name, BACKUP_OBJECT_BYTES).await)? else { continue };
        let Some(share) = others.iter().find(|share| is_of(key, &share.origin, &found.name, &bytes)) else {
            continue;
        };
        copy(store, &store.within(&share.to), &found.name, copied).await?;
        store.remove(&found.name).await?;
    }
    Ok(())
}

fn is_of(key: &Key, origin: &Origin, name: &str, bytes: &[u8]) -> bool {
    match origin {
        Origin::Cluster(cluster) => {
            encryption::open(key, Binding { cluster, name }, bytes, BACKUP_OBJECT_BYTES).is_ok()
        }
        Origin::Key(other) => encryption::key_of(bytes) == Some(*other),
        Origin::Damaged => false,
    }
}

/// Copies and verifies an object, unless it already exists. A missing object is skipped.
async fn copy(
    from: &BackupDestination,
    to: &BackupDestination,
    name: &str,
    copied: &mut Sum,
) -> Result<(), ObjectError> {
    let limit = if name.starts_with(MANIFESTS) { BACKUP_MANIFEST } else { BACKUP_OBJECT_BYTES };
    let Some(size) = from.size(name).await? else { return Ok(()) };
    if to.size(name).await? == Some(size) {
        return Ok(());
    }
    let Some(bytes) = if_present(from.get(name, limit).await)? else { return Ok(()) };
    to.put_verified(name, bytes).await?;
    copied.add(size);
    Ok(())
}

fn if_present(found: Result<Bytes, ObjectError>) -> Result<Option<Bytes>, ObjectError> {
    match found {
        Err(ObjectError::Missing { .. }) => Ok(None),
        found => found.map(Some),
    }
}
