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

/// Keeps the last `keep` backups. Unused objects older than `grace` are removed
/// ([`holdfast_types::limits::BACKUP_GRACE`], unless nothing else can write to the store), because younger ones may
/// belong to a backup in progress.
///
/// # Errors
/// Backups of another cluster lie there too: then nothing is removed. A kept backup cannot be read, so that what it needs
/// is not known: then no object is removed. Or the store failed; call it again.
pub async fn prune(
    store: &Store,
    key: &Key,
    clock: &dyn Clock,
    keep: NonZeroUsize,
    grace: DurationMs,
) -> Result<Pruned, ObjectError> {
    let cluster = store.owner().await?.cluster;
    // List the objects before the manifests, so that new ones are not removed.
    let objects = store.list(OBJECTS).await?;
    let archived = store.list(LOG).await?;
    let all = survey(store, key).await?;
    if let Some(share) = shares(&all, &cluster).unwrap_or_default().into_iter().next() {
        let store = store.to_string();
        let owner = cluster;
        let object = share.backups[0].object();
        return Err(ObjectError::Mixed { store, owner, object, other: share.of });
    }
    let mut removed: Vec<Id> = all.into_iter().map(|one| one.id).collect();
    let kept = removed.split_off(removed.len().saturating_sub(keep.get()));
    let mut named = BTreeSet::new();
    for id in &kept {
        let manifest = Manifest::fetch(store, key, &cluster, *id).await?;
        named.extend(manifest.objects().map(|object| object.name()));
    }
    for id in &removed {
        store.remove(&id.object()).await?;
    }
    let mut gone = Sum::default();
    let now = clock.now();
    for object in objects.iter().filter(|object| !named.contains(&object.name)) {
        if object.written.plus(grace) <= now {
            store.remove(&object.name).await?;
            gone.add(object.bytes);
        }
    }
    let covered = kept.last().map(Id::index);
    for part in &archived {
        if let (Some(covered), Some((_, last))) = (covered, span(&part.name))
            && last <= covered
            && part.written.plus(grace.min(ARCHIVE_GRACE)) <= now
        {
            store.remove(&part.name).await?;
            gone.add(part.bytes);
        }
    }
    for folder in [OBJECTS, MANIFESTS, LOG] {
        store.remove_unfinished(folder, now.minus(grace))?.into_iter().for_each(|bytes| gone.add(bytes));
    }
    Ok(Pruned { kept, removed, objects: gone })
}
