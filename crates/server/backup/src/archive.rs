//! Archives the log continuously between two backups, so that a restore can go beyond the last backup.
//!
//! Each object contains a sealed part of the log, the entry it follows, and the entry it ends with; the hash
//! chain proves that it fits. There is no state to synchronise: after a restart, or with two archivers, some
//! entries are at worst sent twice.

use crate::{
    blocking::blocking,
    encryption::{self, Binding},
    key::{Key, sha256},
    manifest::{Digest, Manifest, list},
    part::Part,
    source::{Source, advance_to},
    store::{BACKUP_OBJECT_BYTES, BackupDestination, ObjectError},
    sum::Sum,
    verify_error::VerifyError,
};
use holdfast_log::{
    Head,
    wal::{Entries, EntriesError},
};
use holdfast_types::{DurationMs, Index};
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) const LOG: &str = "log";

/// Why archiving failed. Archived objects are unchanged, and the next step tries again.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// There is no readable backup to start from.
    #[error(transparent)]
    Backup(#[from] VerifyError),
    /// The log cannot be read, or differs from the one in the backup.
    #[error("cannot read the log")]
    Log(#[from] EntriesError),
    /// The store did not do what was asked.
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// The log ends before the last archived entry.
    #[error(
        "the log is committed up to entry {log}, but {archived} are archived: entries were lost, or this is an old copy"
    )]
    Behind {
        /// How far it is known to be committed.
        log: Index,
        /// Where the archive ends.
        archived: Index,
    },
}

/// What one step sent.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// Everything up to here can be restored.
    pub head: Head,
    pub sent: Sum,
}

/// Sends a log as it grows.
#[derive(Debug)]
pub struct Archiver {
    store: BackupDestination,
    key: Key,
    source: Arc<dyn Source>,
    cluster: String,
    /// Everything up to here is in the store.
    archived: Head,
    /// The reader at the next entry; opened again after an error.
    entries: Option<Entries>,
}

/// A part of the log that is ready to be uploaded.
struct SealedPart {
    name: String,
    bytes: bytes::Bytes,
    end: Head,
    /// Positioned after the part. It is used again only if the upload succeeds.
    reader: Entries,
}

impl Archiver {
    /// Continues after the last backup and the parts archived since.
    ///
    /// # Errors
    /// There is no backup yet, or it is of another cluster.
    pub async fn start(
        store: BackupDestination,
        key: Key,
        source: Arc<dyn Source>,
    ) -> Result<Self, ArchiveError> {
        let entries = {
            let source = Arc::clone(&source);
            blocking(move || source.entries()).await?
        };
        let cluster = entries.identity().cluster.clone();
        match store.check_owner(&key, &cluster).await {
            Err(ObjectError::Missing { store, .. }) => return Err(VerifyError::None { store }.into()),
            known => known?,
        }
        let newest = list(&store).await?.pop();
        let newest = newest.ok_or_else(|| VerifyError::None { store: store.to_string() })?;
        let manifest = Manifest::fetch(&store, &key, &cluster, newest.id).await?;
        let cursor = ArchiveCursor::begin(&store, manifest.head.head()).await?;
        let archived = cursor.find_end(&store, &key, &cluster).await?;
        Ok(Self { store, key, source, cluster, archived, entries: None })
    }

    /// Everything up to here is in the store.
    pub fn archived(&self) -> Head {
        self.archived
    }

    /// Archives everything since the last step, up to the current head.
    ///
    /// # Errors
    /// See [`ArchiveError`]; call it again.
    pub async fn step(&mut self) -> Result<Step, ArchiveError> {
        self.store.check_owner(&self.key, &self.cluster).await?;
        let head = self.head_of_log().await?;
        if head.index < self.archived.index {
            return Err(ArchiveError::Behind { log: head.index, archived: self.archived.index });
        }

        let mut sent = Sum::default();
        while self.archived.index < head.index {
            let Some(SealedPart { name, bytes, end, reader }) = self.seal_next_part(head.index).await? else {
                break;
            };
            sent.add(bytes.len() as u64);
            self.store.put_verified(&name, bytes).await?;
            self.archived = end;
            self.entries = Some(reader);
        }

        // The owner is checked again: if the disk of the directory was unmounted meanwhile, the parts were written to
        // the empty mount point.
        if sent.objects > 0 {
            self.store.check_owner(&self.key, &self.cluster).await?;
        }
        Ok(Step { head: self.archived, sent })
    }

    /// Returns the committed head of the log. The source may report an older head than the archive has, although the
    /// log has those entries; then they are read.
    async fn head_of_log(&self) -> Result<Head, ArchiveError> {
        let source = Arc::clone(&self.source);
        let archived = self.archived;
        let reading = blocking(move || {
            let reported_head = source.head()?;
            if reported_head.index >= archived.index {
                return Ok(reported_head);
            }
            let (head, _) = advance_to(source.entries()?, reported_head, archived)?;
            Ok(head)
        });
        Ok(reading.await?)
    }

    /// Reads and encrypts one part of the entries between the end of the archive and `until`.
    async fn seal_next_part(&mut self, until: Index) -> Result<Option<SealedPart>, ArchiveError> {
        let source = Arc::clone(&self.source);
        let archived = self.archived;
        let open_reader = self.entries.take();
        let key = self.key.clone();
        let cluster = self.cluster.clone();

        let sealing = blocking(move || {
            let mut reader = match open_reader {
                Some(reader) => reader,
                None => {
                    let mut reader = source.entries()?;
                    reader.seek(&archived)?;
                    reader
                }
            };
            let Some(part) = Part::cut(&mut reader, until, |_| Ok(()))? else { return Ok(None) };
            let (name, bytes) = seal(&key, &cluster, &part);
            Ok(Some(SealedPart { name, bytes, end: part.end, reader }))
        });
        Ok(sealing.await?)
    }

    /// Runs a step every `every`, and a last one when `stop` is set or dropped. `on_step` receives each result.
    pub async fn run(
        mut self,
        every: DurationMs,
        mut stop: watch::Receiver<bool>,
        mut on_step: impl FnMut(&Result<Step, ArchiveError>),
    ) {
        loop {
            on_step(&self.step().await);
            let stopped = stop.wait_for(|stop| *stop);
            if tokio::time::timeout(every.into(), stopped).await.is_ok() {
                on_step(&self.step().await);
                return;
            }
        }
    }
}

fn seal(key: &Key, cluster: &str, part: &Part) -> (String, bytes::Bytes) {
    let tag = Digest(key.name(&sha256(&part.content))).to_string();
    let name = format!("{LOG}/{:016}-{:016}-{}", part.before.index.get(), part.end.index.get(), &tag[..16]);
    let bytes = encryption::seal(key, Binding { cluster, name: &name }, &part.content);
    (name, bytes)
}

/// The entry before an archived part, and its last entry.
pub(crate) fn span(name: &str) -> Option<(Index, Index)> {
    let mut parts = name.strip_prefix(LOG)?.strip_prefix('/')?.split('-');
    let before = parts.next()?.parse().ok()?;
    let last = parts.next()?.parse().ok()?;
    Some((Index::new(before), Index::new(last)))
}

/// The archived parts after a backup, in order.
#[derive(Debug)]
pub(crate) struct ArchiveCursor {
    /// Before, last, name.
    all: Vec<(Index, Index, String)>,
    head: Head,
}

impl ArchiveCursor {
    /// Stands at the end of a backup.
    pub(crate) async fn begin(store: &BackupDestination, head: Head) -> Result<Self, ObjectError> {
        let mut all = Vec::new();
        for found in store.list(LOG).await? {
            let (before, last) = span(&found.name)
                .ok_or_else(|| store.damaged(&found.name, 0, "invalid name for a log part"))?;
            all.push((before, last, found.name));
        }
        Ok(Self { all, head })
    }

    pub(crate) fn head(&self) -> Head {
        self.head
    }

    pub(crate) fn advance_to(&mut self, head: Head) {
        self.head = head;
    }

    /// The parts that contain the entry after this one, longest first.
    fn after(&self, index: Index) -> Vec<&(Index, Index, String)> {
        let mut parts: Vec<_> =
            self.all.iter().filter(|(before, last, _)| *before <= index && index < *last).collect();
        parts.sort_by_key(|(_, last, _)| std::cmp::Reverse(*last));
        parts
    }

    /// Whether the next entry is missing but later ones exist. After an older backup they may have been
    /// pruned, because a newer backup contains them.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.after(self.head.index).is_empty()
            && self.all.iter().any(|(before, ..)| *before > self.head.index)
    }

    /// The part with the next entry, its name and its stored size; `None` at the end. A damaged part is
    /// skipped if another one contains the same entries.
    ///
    /// # Errors
    /// The part with the next entry cannot be read, or is gone while there are later ones.
    pub(crate) async fn next(
        &self,
        store: &BackupDestination,
        key: &Key,
        cluster: &str,
    ) -> Result<Option<(Part, String, u64)>, ObjectError> {
        let mut failed = None;
        for (_, _, name) in self.after(self.head.index) {
            match fetch(store, key, cluster, name).await {
                Ok((part, bytes)) => return Ok(Some((part, name.clone(), bytes))),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        if let Some(error) = failed {
            return Err(error);
        }
        if self.is_cut_off() {
            let object = format!("the archived part of the log after entry {}", self.head.index);
            return Err(ObjectError::Missing { store: store.to_string(), object });
        }
        Ok(None)
    }

    /// The end of the archive, according to the names and the last part. If that part is damaged, archiving
    /// starts again from the backup.
    async fn find_end(
        &self,
        store: &BackupDestination,
        key: &Key,
        cluster: &str,
    ) -> Result<Head, ObjectError> {
        let mut index = self.head.index;
        let mut newest = None;
        while let Some((_, last, name)) = self.after(index).first() {
            index = *last;
            newest = Some(name);
        }
        let Some(name) = newest else { return Ok(self.head) };
        match fetch(store, key, cluster, name).await {
            Ok((part, _)) => Ok(part.end),
            Err(error @ ObjectError::Store { .. }) => Err(error),
            Err(error) => {
                tracing::warn!(%error, "archiving again from the last backup on");
                Ok(self.head)
            }
        }
    }
}

async fn fetch(
    store: &BackupDestination,
    key: &Key,
    cluster: &str,
    name: &str,
) -> Result<(Part, u64), ObjectError> {
    let bytes = store.get(name, BACKUP_OBJECT_BYTES).await?;
    let content = encryption::open(key, Binding { cluster, name }, &bytes, BACKUP_OBJECT_BYTES)
        .map_err(|error| store.open_error(name, error, key.id()))?;
    let part = Part::read(content).map_err(|why| store.damaged(name, 0, why))?;
    if span(name) != Some((part.before.index, part.end.index)) {
        return Err(store.damaged(name, 0, "its entries do not match its name"));
    }
    Ok((part, bytes.len() as u64))
}
