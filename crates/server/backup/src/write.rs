//! Making a backup.
//!
//! ```text
//!   committed head ─► entries after the full parts of the last backup ─► seal ─► objects
//!                     newest snapshot ──────────────────────────────────► seal ─► objects
//!   objects ─► read back, open, chain from the first entry to the head ─► manifest ─► read back
//! ```
//!
//! Invariants:
//!
//! - A manifest is written only when every object it names was read back from the store and is right.
//! - A crash at any point leaves only unreferenced objects, and every older backup intact.
//! - One part of the log is in memory at a time.

use crate::{
    blocking::blocking,
    key::Key,
    manifest::{Id, Manifest, Object, Run, Snapshot, VERSION, list},
    part::{Part, pieces},
    source::{Source, advance_to},
    store::{BackupDestination, ObjectError, Put},
    sum::Sum,
    verify,
    verify_error::VerifyError,
};
use bytes::Bytes;
use holdfast_log::{
    Head,
    wal::{Entries, EntriesError},
};
use holdfast_os::{Clock, OsRandom, Random};
use holdfast_types::{DurationMs, EventId, Index};
use std::sync::Arc;

/// Why no backup was made. Existing backups are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The log cannot be read.
    #[error("cannot read the log")]
    Log(#[from] EntriesError),
    /// The log is empty.
    #[error("there is nothing to back up: the log has no entry that is known to be committed")]
    Empty,
    /// The log ends before the last backup of it.
    #[error(
        "the log is committed up to entry {log}, but the last backup of this cluster, {last}, reaches \
         {backup}: entries were lost, this is an old copy, or this member has yet to catch up. Restore that \
         backup, or use another store"
    )]
    Behind {
        /// How far it is known to be committed.
        log: Index,
        /// Where the backup ends.
        backup: Index,
        last: Id,
    },
    /// An object cannot be written or read.
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// What was written is not right.
    #[error(
        "the backup was written but failed verification, so it does not count; create a new one without \
        reuse"
    )]
    Verify(#[from] VerifyError),
}

/// Which objects of the previous backup are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reuse {
    /// Existing objects are not sent again, but all are verified.
    Objects,
    /// Everything is sent, over what is there.
    Nothing,
}

/// A backup that is made and verified.
#[derive(Clone, Debug)]
pub struct Done {
    pub id: Id,
    /// The last entry it has.
    pub head: Head,
    /// The event of the snapshot in it.
    pub snapshot: Option<EventId>,
    /// Objects that were sent, and their bytes.
    pub sent: Sum,
    /// The reused objects.
    pub reused: Sum,
    /// How long it took, verifying included.
    pub took: DurationMs,
}

/// Backs up the log up to its current head. The log keeps accepting appends during the backup.
///
/// # Errors
/// See [`BackupError`]. A failed backup leaves the existing backups unchanged.
pub async fn backup(
    store: &BackupDestination,
    key: &Key,
    source: Arc<dyn Source>,
    clock: &dyn Clock,
    reuse: Reuse,
) -> Result<Done, BackupError> {
    let started = clock.now();
    let (mut head, mut entries) = blocking(move || Ok((source.head()?, source.entries()?))).await?;
    if head.index == Index::ZERO {
        return Err(BackupError::Empty);
    }

    let identity = entries.identity().clone();
    store.claim(key, &identity.cluster).await?;

    // The reported head may be older than the previous backup. In that case, advance it to the end of that backup.
    // A log that really is shorter than its backup is refused.
    let previous = previous_manifest(store, key, &identity.cluster).await?;
    if let Some(previous) = &previous {
        let reported_index = head.index;
        let previous_head = previous.head.head();
        (head, entries) = blocking(move || advance_to(entries, head, previous_head)).await?;
        if head.index < previous_head.index {
            return Err(BackupError::Behind {
                log: reported_index,
                backup: previous_head.index,
                last: previous.id,
            });
        }
    }

    let mut sender = Sender {
        store,
        key,
        cluster: &identity.cluster,
        reuse,
        sent: Sum::default(),
        reused: Sum::default(),
    };
    let (log, entries) = sender.log(entries, head, previous).await?;
    let snapshot = sender.snapshot(entries, head.event).await?;
    let Sender { sent, reused, .. } = sender;

    let nonce = OsRandom.u128() as u32;
    let manifest = Manifest {
        version: VERSION,
        id: Id::new(&head, started, nonce),
        cluster: identity.cluster,
        node: identity.node,
        time: started,
        key: key.id(),
        head: head.into(),
        log,
        snapshot,
    };

    // Read all objects back, and check that no other cluster has taken over the store. Only then is the manifest
    // written, which makes the backup visible.
    verify::objects(store, key, &manifest).await?;
    store.check_owner(key, &manifest.cluster).await?;
    store.put_verified(&manifest.id.object(), manifest.seal(key)).await?;

    let snapshot = manifest.snapshot.as_ref().map(|snapshot| snapshot.event);
    let took = clock.now().since(started);
    Ok(Done { id: manifest.id, head, snapshot, sent, reused, took })
}

/// The newest backup with this key. Backups with another key cannot be continued.
async fn previous_manifest(
    store: &BackupDestination,
    key: &Key,
    cluster: &str,
) -> Result<Option<Manifest>, ObjectError> {
    for listed in list(store).await?.into_iter().rev() {
        match Manifest::fetch(store, key, cluster, listed.id).await {
            Ok(manifest) => return Ok(Some(manifest)),
            Err(ObjectError::OtherKey { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

struct Sender<'a> {
    store: &'a BackupDestination,
    key: &'a Key,
    cluster: &'a str,
    reuse: Reuse,
    sent: Sum,
    reused: Sum,
}

impl Sender<'_> {
    /// Uploads the log up to `head` in parts. Returns the list of all parts, and hands the reader `entries` back.
    async fn log(
        &mut self,
        mut entries: Entries,
        head: Head,
        previous: Option<Manifest>,
    ) -> Result<(Vec<Run>, Entries), BackupError> {
        let previous_head = previous.as_ref().map(|manifest| manifest.head.head());

        // The full parts of the previous backup never change, so they need not be uploaded again. Each part is
        // listed as one run, and the full ones come first.
        let mut runs = previous.map(|manifest| manifest.log).unwrap_or_default();
        let reusable_count =
            if self.reuse == Reuse::Objects { runs.partition_point(|run| run.full) } else { 0 };
        runs.truncate(reusable_count);
        for run in &runs {
            self.reused.add(run.object.stored);
        }

        // Reading the log blocks, so `entries` is moved into a blocking task for each step and returned from it.
        let start = runs.last().map_or(Head::NOTHING, |run| run.end.head());
        entries = blocking(move || entries.seek(&start).map(|()| entries)).await?;

        // Cut, encrypt and upload one part at a time.
        loop {
            let key = self.key.clone();
            let cluster = self.cluster.to_owned();
            let sealing = blocking(move || {
                let part =
                    Part::cut(&mut entries, head.index, |passed| check_same_history(previous_head, passed))?;
                let sealed_part =
                    part.map(|part| (Object::seal(&key, &cluster, &part.content), part.end, part.full));
                Ok((sealed_part, entries))
            });
            let (sealed_part, returned_entries) = sealing.await?;
            entries = returned_entries;

            // No part is left once the reader has reached `head`.
            let Some((sealed, end, full)) = sealed_part else { return Ok((runs, entries)) };
            let object = self.send(sealed.object, sealed.bytes).await?;
            runs.push(Run { object, end: end.into(), full });
        }
    }

    async fn snapshot(&mut self, entries: Entries, last: EventId) -> Result<Option<Snapshot>, BackupError> {
        let Some((event, content)) = blocking(move || entries.snapshot(last)).await? else { return Ok(None) };
        let mut all = Vec::new();
        for piece in pieces(content) {
            let key = self.key.clone();
            let cluster = self.cluster.to_owned();
            let sealed = blocking(move || Ok(Object::seal(&key, &cluster, &piece))).await?;
            all.push(self.send(sealed.object, sealed.bytes).await?);
        }
        Ok(Some(Snapshot { event, pieces: all }))
    }

    /// Sends an object unless it exists with the same size. An object may have been compressed differently by
    /// another version; then it is replaced, because the manifest contains the new size.
    async fn send(&mut self, object: Object, bytes: Bytes) -> Result<Object, ObjectError> {
        let name = object.name();
        if self.reuse == Reuse::Objects && self.store.size(&name).await? == Some(object.stored) {
            self.reused.add(object.stored);
            return Ok(object);
        }
        self.sent.add(object.stored);
        self.store.put(&name, bytes, Put::Over).await?;
        Ok(object)
    }
}

fn check_same_history(previous_head: Option<Head>, passed: &Head) -> Result<(), EntriesError> {
    match previous_head {
        Some(previous_head) if previous_head.index == passed.index && previous_head != *passed => {
            Err(EntriesError::Diverged { dir: "the log".into(), at: previous_head.index })
        }
        _ => Ok(()),
    }
}
