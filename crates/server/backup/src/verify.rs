//! Verifies backups: opens and checks every object, and the hash chain of all entries.

use crate::{
    archive::ArchiveCursor,
    key::Key,
    manifest::{self, Id, Manifest, Surveyed, list},
    origin::Origin,
    part::{self, Part},
    store::{BackupDestination, ObjectError},
    sum::Sum,
    verify_error::VerifyError,
};
use holdfast_log::Head;

/// A backup that is right.
#[derive(Clone, Debug)]
pub struct Verified {
    pub id: Id,
    /// The last entry it has.
    pub head: Head,
    /// The last entry that can be restored, including the archive.
    pub reach: Head,
    pub read: Sum,
}

/// Verifies a backup (by default the newest) and the archive after it. After an older backup, parts of the
/// archive may have been pruned.
///
/// # Errors
/// It is not right; the error names the object.
pub async fn verify(store: &BackupDestination, key: &Key, id: Option<Id>) -> Result<Verified, VerifyError> {
    let manifest = choose(store, key, id).await?;
    let mut read = objects(store, key, &manifest).await?;
    let mut cursor = ArchiveCursor::begin(store, manifest.head.head()).await?;
    let newest = list(store).await?.last().is_none_or(|listed| listed.id == manifest.id);
    if !newest && cursor.is_cut_off() {
        return Ok(Verified { id: manifest.id, head: cursor.head(), reach: cursor.head(), read });
    }
    while let Some((part, name, bytes)) = cursor.next(store, key, &manifest.cluster).await? {
        read.add(bytes);
        let from = cursor.head();
        let end = part::check(store, &name, part, from).await?;
        cursor.advance_to(end);
    }
    Ok(Verified { id: manifest.id, head: manifest.head.head(), reach: cursor.head(), read })
}

/// The newest backup of this cluster, if there is one. Only its manifest is opened.
///
/// # Errors
/// The place is another cluster's. The newest is sealed with another key, or cannot be read.
pub async fn newest(store: &BackupDestination, key: &Key, cluster: &str) -> Result<Option<Id>, VerifyError> {
    match store.check_owner(key, cluster).await {
        Err(ObjectError::Missing { .. }) => return Ok(None),
        known => known?,
    }
    let Some(newest) = list(store).await?.pop() else { return Ok(None) };
    Ok(Some(Manifest::fetch(store, key, cluster, newest.id).await?.id))
}

/// The manifest of this backup, or of the newest one. A named backup may belong to any cluster; the newest is
/// only defined if all belong to one.
pub(crate) async fn choose(
    store: &BackupDestination,
    key: &Key,
    id: Option<Id>,
) -> Result<Manifest, VerifyError> {
    let (chosen, owner) = match id {
        Some(id) => (manifest::survey_one(store, key, id).await?, String::new()),
        None => newest_of_one(store, key).await?,
    };
    let cluster = match chosen.origin {
        Origin::Cluster(cluster) => cluster,
        // Fetching the manifest reports the error.
        Origin::Key(_) | Origin::Damaged => owner,
    };
    Ok(Manifest::fetch(store, key, &cluster, chosen.id).await?)
}

async fn newest_of_one(store: &BackupDestination, key: &Key) -> Result<(Surveyed, String), VerifyError> {
    let owner = match store.owner().await {
        Ok(owner) => owner.cluster,
        Err(ObjectError::Missing { store, .. }) => return Err(VerifyError::None { store }),
        Err(error) => return Err(error.into()),
    };

    let mut backups = manifest::survey(store, key).await?;
    for backup in &backups {
        if matches!(backup.origin, Origin::Cluster(_)) && !backup.origin.is(&owner) {
            let object = backup.id.object();
            let other = backup.origin.clone();
            return Err(ObjectError::Mixed { store: store.to_string(), owner, object, other }.into());
        }
    }

    let newest = backups.pop().ok_or_else(|| VerifyError::None { store: store.to_string() })?;
    Ok((newest, owner))
}

/// Reads and verifies every object in a manifest, and the hash chain.
pub(crate) async fn objects(
    store: &BackupDestination,
    key: &Key,
    manifest: &Manifest,
) -> Result<Sum, VerifyError> {
    let mut read = Sum::default();
    let mut head = Head::NOTHING;
    for run in &manifest.log {
        let content = run.object.fetch(store, key, &manifest.cluster).await?;
        read.add(run.object.stored);
        let name = run.object.name();
        let part = Part::read(content).map_err(|why| store.damaged(&name, 0, why))?;
        if part.end != run.end.head() {
            return Err(store.damaged(&name, 0, "its end does not match the manifest").into());
        }
        head = part::check(store, &name, part, head).await?;
    }

    if let Some(snapshot) = &manifest.snapshot {
        for piece in &snapshot.pieces {
            piece.fetch(store, key, &manifest.cluster).await?;
            read.add(piece.stored);
        }
    }

    if head != manifest.head.head() {
        let wanted = manifest.head.head().index;
        return Err(VerifyError::Ends { id: manifest.id, wanted, found: head.index });
    }
    Ok(read)
}
