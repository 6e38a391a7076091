//! Removes old backups: first their manifests, then the objects that no manifest names any more.

use crate::{
    archive::{LOG, span},
    key::Key,
    manifest::{Id, MANIFESTS, Manifest, OBJECTS, survey},
    separate_clusters::shares,
    store::{ObjectError, Store},
    sum::Sum,
};
use holdfast_rt::Clock;
use holdfast_types::DurationMs;
use std::{collections::BTreeSet, num::NonZeroUsize};

/// Archived parts younger than this are not pruned: they are being verified.
const ARCHIVE_GRACE: DurationMs = DurationMs::from_secs(60);

/// What is left, and what is gone.
#[derive(Clone, Debug)]
pub struct Pruned {
    /// The backups that are kept, the oldest first.
    pub kept: Vec<Id>,
    /// The backups that are gone.
    pub removed: Vec<Id>,
    /// Unused objects, archived parts that the newest backup contains, and unfinished files.
    pub objects: Sum,
}

/// Removes all but the last `keep` backups, and the objects and archived parts that only the others need.
///
/// Objects younger than `grace` stay, because they may belong to a backup in progress. Use
/// [`holdfast_types::limits::BACKUP_GRACE`], unless nothing else can write to the store.
///
/// # Errors
/// Nothing is removed if the store also has backups of another cluster, or if the manifest of a kept backup cannot be
/// read. If the store fails, the call can be repeated.
pub async fn prune(
    store: &Store,
    key: &Key,
    clock: &dyn Clock,
    keep: NonZeroUsize,
    grace: DurationMs,
) -> Result<Pruned, ObjectError> {
    let cluster = store.owner().await?.cluster;

    // The objects are listed before the manifests, so that those of a newer backup are not taken for unused.
    let objects = store.list(OBJECTS).await?;
    let archived_parts = store.list(LOG).await?;
    let backups = survey(store, key).await?;
    let foreign_shares = shares(&backups, &cluster).unwrap_or_default();
    if let Some(share) = foreign_shares.into_iter().next() {
        let object = share.backups[0].object();
        return Err(ObjectError::Mixed { store: store.to_string(), owner: cluster, object, other: share.of });
    }

    let ids: Vec<Id> = backups.into_iter().map(|backup| backup.id).collect();
    let (old_ids, kept_ids) = ids.split_at(ids.len().saturating_sub(keep.get()));
    let mut used_objects = BTreeSet::new();
    for id in kept_ids {
        let manifest = Manifest::fetch(store, key, &cluster, *id).await?;
        used_objects.extend(manifest.objects().map(|object| object.name()));
    }

    // The manifests are removed first, so that no listed backup lacks an object.
    for id in old_ids {
        store.remove(&id.object()).await?;
    }
    let mut freed = Sum::default();
    let now = clock.now();
    for object in &objects {
        if !used_objects.contains(&object.name) && object.written.plus(grace) <= now {
            store.remove(&object.name).await?;
            freed.add(object.bytes);
        }
    }

    // An archived part is not needed once the newest backup contains its entries.
    if let Some(newest) = kept_ids.last() {
        for part in &archived_parts {
            let is_in_backup = span(&part.name).is_some_and(|(_, last)| last <= newest.index());
            if is_in_backup && part.written.plus(grace.min(ARCHIVE_GRACE)) <= now {
                store.remove(&part.name).await?;
                freed.add(part.bytes);
            }
        }
    }

    for folder in [OBJECTS, MANIFESTS, LOG] {
        for bytes in store.remove_unfinished(folder, now.minus(grace))? {
            freed.add(bytes);
        }
    }
    Ok(Pruned { kept: kept_ids.to_vec(), removed: old_ids.to_vec(), objects: freed })
}
