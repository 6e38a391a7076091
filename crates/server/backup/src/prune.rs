//! Removes old backups: first their manifests, then the objects that no manifest names any more.

use crate::{
    archive::{LOG, span},
    key::Key,
    manifest::{Id, MANIFESTS, Manifest, OBJECTS, survey},
    separate_clusters::foreign_shares,
    store::{BackupDestination, ObjectError},
    sum::Sum,
};
use holdfast_os::Clock;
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

/// Removes all backups except the newest `keep`, together with the data that no remaining backup needs.
///
/// Objects younger than `grace` stay, because they may belong to a backup in progress. Use
/// [`holdfast_types::limits::BACKUP_GRACE`], unless nothing else can write to the store.
///
/// # Errors
/// Nothing is removed if the store also has backups of another cluster, or if the manifest of a kept backup cannot be
/// read. If the store fails, the call can be repeated.
pub async fn prune(
    store: &BackupDestination,
    key: &Key,
    clock: &dyn Clock,
    keep: NonZeroUsize,
    grace: DurationMs,
) -> Result<Pruned, ObjectError> {
    let cluster = store.owner().await?.cluster;

    // The objects are listed before the backups. In the opposite order, the objects of a backup that finishes in
    // between would look unused.
    let objects = store.list(OBJECTS).await?;
    let archived_parts = store.list(LOG).await?;
    let backups = survey(store, key).await?;

    // A store that also has backups of another cluster is not pruned.
    let foreign_groups = foreign_shares(&backups, &cluster).unwrap_or_default();
    if let Some(foreign) = foreign_groups.into_iter().next() {
        let object = foreign.backups[0].object();
        return Err(ObjectError::Mixed {
            store: store.to_string(),
            owner: cluster,
            object,
            other: foreign.origin,
        });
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
        let is_used = used_objects.contains(&object.name);
        let is_past_grace = object.written.plus(grace) <= now;
        if !is_used && is_past_grace {
            store.remove(&object.name).await?;
            freed.add(object.bytes);
        }
    }

    // An archived part is not needed once the newest backup contains its entries.
    if let Some(newest) = kept_ids.last() {
        for part in &archived_parts {
            // `span` reads the part's range of entries from its name.
            let is_in_backup = span(&part.name).is_some_and(|(_, last_index)| last_index <= newest.index());
            let is_past_grace = part.written.plus(grace.min(ARCHIVE_GRACE)) <= now;
            if is_in_backup && is_past_grace {
                store.remove(&part.name).await?;
                freed.add(part.bytes);
            }
        }
    }

    // Remove the leftovers of interrupted uploads.
    for folder in [OBJECTS, MANIFESTS, LOG] {
        for bytes in store.remove_unfinished(folder, now.minus(grace))? {
            freed.add(bytes);
        }
    }
    Ok(Pruned { kept: kept_ids.to_vec(), removed: old_ids.to_vec(), objects: freed })
}
