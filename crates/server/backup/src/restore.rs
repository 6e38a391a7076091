//! Making a log from a backup and what was archived since, up to an event or a time.
//!
//! Invariants:
//!
//! - Nothing is written over: the directory must be empty.
//! - The new log has another identity. So members and data planes of the old one notice, and files of
//!   the two cannot be mixed up. Its last entry opens an epoch in the name of its own node, and no
//!   member of the old cluster is one of it.
//! - Every entry is checked on its way in, and all of them are read back from disk, before the directory
//!   counts as a log.

use crate::{
    archive::ArchiveCursor,
    key::Key,
    manifest::{Digest, Id, Manifest},
    part::{Part, Walk},
    store::{BackupDestination, ObjectError},
    sum::Sum,
    verify,
    verify_error::VerifyError,
};
use holdfast_log::{
    Head, ReadError, Record,
    wal::{NewLog, NewLogError, OpenError, Options, Wal},
};
use holdfast_os::{Disk, DiskError};
use holdfast_types::{ByteSize, EventId, NodeId, Timestamp};
use ring::digest;
use std::{fmt, io, path::Path, path::PathBuf, sync::Arc};

/// A drill aborts rather than leave less free space than this.
pub(crate) const DRILL_MIN_FREE_BYTES: ByteSize = ByteSize::from_mib(256);

/// How far a restore goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// As far as there is something.
    Last,
    /// Up to this event. If it is within a batch, up to the batch before.
    Event(EventId),
    /// Up to the last batch before the first event later than this.
    Time(Timestamp),
}

/// Why a restore failed. The directory contains no log, and is empty again if possible.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] VerifyError),
    /// The backup or the archive is damaged after this event.
    #[error(
        "everything up to event {reached} can be restored, by asking for that event; later events cannot be \
         read"
    )]
    Broken {
        /// The last event before what cannot be read.
        reached: EventId,
        /// What is wrong there.
        #[source]
        source: ObjectError,
    },
    /// There is no such event.
    #[error("asked for event {requested}, but the backup and what was archived since end at event {ends}")]
    Beyond {
        requested: EventId,
        /// The last there is.
        ends: EventId,
    },
    /// The new cluster has the identity of the old one.
    #[error(
        "the restored log must not reuse the cluster ID {cluster}: members of the old cluster would mistake \
         it for theirs"
    )]
    SameCluster {
        /// The identity of the old one.
        cluster: String,
    },
    /// The directory cannot be used or written.
    #[error(transparent)]
    New(#[from] NewLogError),
    /// What was written is not what was read.
    #[error(
        "the restored log differs from what was written, though its hash chain is valid; the memory or the \
         disk of this machine is faulty"
    )]
    Differs,
    /// What was written does not open as a log.
    #[error("cannot open the restored log")]
    Open(#[from] OpenError),
    /// What was restored does not read.
    #[error("cannot read the restored log")]
    Read(#[from] ReadError),
    /// The directory of the drill cannot be created or removed.
    #[error("cannot use {} for a drill", dir.display())]
    Scratch {
        dir: PathBuf,
        /// The system error.
        #[source]
        source: io::Error,
    },
    /// There is not enough space for a drill.
    #[error(
        "{} has {free} free, and a drill must leave {} free: use another directory",
        dir.display(), DRILL_MIN_FREE_BYTES
    )]
    NoRoom {
        /// Where it restores to.
        dir: PathBuf,
        /// What is left there.
        free: ByteSize,
    },
    /// Another drill is running, or the disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl From<ObjectError> for RestoreError {
    fn from(error: ObjectError) -> Self {
        Self::Backup(error.into())
    }
}

/// Computes a digest over events in order, including their ids and epochs.
#[derive(Clone)]
pub struct Fingerprinter(digest::Context);

impl fmt::Debug for Fingerprinter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fingerprinter")
    }
}

impl Default for Fingerprinter {
    fn default() -> Self {
        Self(digest::Context::new(&digest::SHA256))
    }
}

impl Fingerprinter {
    /// Takes the next event.
    pub fn add(&mut self, record: &Record) {
        self.0.update(&record.id.get().to_le_bytes());
        self.0.update(&record.epoch.get().to_le_bytes());
        self.0.update(&(record.bytes.len() as u64).to_le_bytes());
        self.0.update(&record.bytes);
    }

    /// The fingerprint of everything so far.
    pub fn finish(self) -> Digest {
        Digest(self.0.finish().as_ref().try_into().expect("such a digest has 32 bytes"))
    }
}

/// What the restored log is called.
#[derive(Clone, Debug)]
pub struct NewIdentity {
    /// The cluster: another than the old one.
    pub cluster: String,
    /// The node whose log it is.
    pub node: NodeId,
}

/// A log that was restored.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The backup it began with.
    pub from: Id,
    /// The cluster that the backup is of.
    pub source_cluster: String,
    /// The last restored entry, with the same hash chain as in the old log.
    pub head: Head,
    /// The end of the new log: one more entry, which opens an epoch for the new node.
    pub end: Head,
    /// The last event of the batch that contains the requested event, if the log ends before that batch.
    pub inside_batch_to: Option<EventId>,
    /// The event of the restored snapshot.
    pub snapshot: Option<EventId>,
    /// The digest of all events, as read back from disk.
    pub fingerprint: Digest,
    /// What was read from the store.
    pub read: Sum,
}

/// Creates a log in `dir`, which must be empty or missing, from a backup (by default the newest) and the
/// archive. `time_of` returns the time of an event, if known.
///
/// # Errors
/// See [`RestoreError`].
#[expect(clippy::too_many_arguments, reason = "each is a decision of the operator's")]
pub async fn restore(
    store: &BackupDestination,
    key: &Key,
    id: Option<Id>,
    disk: Arc<dyn Disk>,
    dir: &Path,
    to: To,
    identity: &NewIdentity,
    time_of: impl Fn(&Record) -> Option<Timestamp>,
) -> Result<Restored, RestoreError> {
    let all = Destination { disk, dir, min_free: ByteSize::default() };
    restore_into(store, key, id, all, to, identity, time_of).await
}

/// Where a log is restored to.
pub(crate) struct Destination<'a> {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: &'a Path,
    /// How much free space must remain.
    pub(crate) min_free: ByteSize,
}

impl Destination<'_> {
    fn check_space(&self, bytes: usize) -> Result<(), RestoreError> {
        if self.min_free == ByteSize::default() {
            return Ok(());
        }
        let free = self.disk.free_space(self.dir)?;
        if free >= self.min_free.bytes() + bytes as u64 {
            return Ok(());
        }
        Err(RestoreError::NoRoom { dir: self.dir.into(), free: ByteSize::from_bytes(free) })
    }
}

/// Restores a backup into a new log, up to the point `to`. If the restore fails, the partial log is removed.
///
/// Without an `id`, the newest backup is used. `time_of` returns the time of an event, and is needed only if `to` is
/// a time.
pub(crate) async fn restore_into(
    store: &BackupDestination,
    key: &Key,
    id: Option<Id>,
    destination: Destination<'_>,
    to: To,
    identity: &NewIdentity,
    time_of: impl Fn(&Record) -> Option<Timestamp>,
) -> Result<Restored, RestoreError> {
    let manifest = verify::choose(store, key, id).await?;
    let NewIdentity { cluster, node } = identity.clone();
    if cluster == manifest.cluster {
        return Err(RestoreError::SameCluster { cluster });
    }

    let log = NewLog::begin(Arc::clone(&destination.disk), destination.dir, &cluster, node)?;
    let mut filling = Filling {
        store,
        key,
        manifest: &manifest,
        destination: &destination,
        log,
        to,
        time_of,
        fingerprint: Fingerprinter::default(),
        inside_batch_to: None,
        read: Sum::default(),
    };
    let filled = filling.fill_and_finish().await;
    let Filling { log, inside_batch_to, read, .. } = filling;
    let Filled { head, snapshot, fingerprint } = match filled {
        Ok(filled) => filled,
        Err(error) => {
            log.abandon();
            return Err(error);
        }
    };

    // The new log is opened once, to check that a server can start from it.
    let end = log.head();
    drop(log);
    let (wal, recovered) = Wal::open(destination.disk, destination.dir, Options::default())?;
    assert!(recovered.head == end, "what was read back ends where it was written to");
    wal.close()?;

    Ok(Restored {
        from: manifest.id,
        source_cluster: manifest.cluster,
        head,
        end,
        inside_batch_to,
        snapshot,
        fingerprint,
        read,
    })
}

/// A log that is being filled.
struct Filling<'a, F> {
    store: &'a BackupDestination,
    key: &'a Key,
    manifest: &'a Manifest,
    destination: &'a Destination<'a>,
    log: NewLog,
    to: To,
    time_of: F,
    fingerprint: Fingerprinter,
    inside_batch_to: Option<EventId>,
    read: Sum,
}

/// A new log that has all its entries.
struct Filled {
    /// The last restored entry, before the one that opens the new epoch.
    head: Head,
    snapshot: Option<EventId>,
    fingerprint: Digest,
}

impl<F: Fn(&Record) -> Option<Timestamp>> Filling<'_, F> {
    async fn fill_and_finish(&mut self) -> Result<Filled, RestoreError> {
        let snapshot = self.fill().await?;
        let head = self.log.head();
        let fingerprint = self.finish()?;
        Ok(Filled { head, snapshot, fingerprint })
    }

    /// Adds the backup and the archive up to the requested point, and returns the event of the snapshot.
    async fn fill(&mut self) -> Result<Option<EventId>, RestoreError> {
        let stopped = self.take_backup().await? == Walk::Stop || self.take_archive().await? == Walk::Stop;
        let ends = self.log.head().event;
        match self.to {
            To::Event(requested) if !stopped && ends < requested => {
                Err(RestoreError::Beyond { requested, ends })
            }
            _ => self.snapshot().await,
        }
    }

    async fn take_backup(&mut self) -> Result<Walk, RestoreError> {
        for run in &self.manifest.log {
            if self.has_reached_target() {
                return Ok(Walk::Stop);
            }
            let content = run.object.fetch(self.store, self.key, &self.manifest.cluster).await;
            let content = content.map_err(|error| self.broken(error))?;
            self.read.add(run.object.stored);
            let name = run.object.name();
            let part = Part::read(content).map_err(|why| self.store.damaged(&name, 0, why))?;
            if self.append_part(&part, &name)? == Walk::Stop {
                return Ok(Walk::Stop);
            }
        }
        Ok(Walk::On)
    }

    async fn take_archive(&mut self) -> Result<Walk, RestoreError> {
        let mut cursor = ArchiveCursor::begin(self.store, self.log.head()).await?;
        while !self.has_reached_target() {
            let next = cursor.next(self.store, self.key, &self.manifest.cluster).await;
            let Some((part, name, bytes)) = next.map_err(|error| self.broken(error))? else {
                return Ok(Walk::On);
            };
            self.read.add(bytes);
            if self.append_part(&part, &name)? == Walk::Stop {
                return Ok(Walk::Stop);
            }
            cursor.advance_to(self.log.head());
        }
        Ok(Walk::Stop)
    }

    /// Whether the requested event is the last one, so that no more objects are needed.
    fn has_reached_target(&self) -> bool {
        // The entries before the first event are always needed.
        matches!(self.to, To::Event(target) if target != EventId::ZERO && target == self.log.head().event)
    }

    fn broken(&self, source: ObjectError) -> RestoreError {
        match self.log.head().event {
            EventId::ZERO => source.into(),
            reached => RestoreError::Broken { reached, source },
        }
    }

    /// Appends the entries of `part` to the new log. Returns [`Walk::Stop`] when the restore has reached its target.
    fn append_part(&mut self, part: &Part, name: &str) -> Result<Walk, RestoreError> {
        self.destination.check_space(part.content.len())?;

        let mut write_error = None;
        let mut outcome = Walk::On;
        let mut inside_batch_to = None;
        let Self { log, to, time_of, fingerprint, .. } = self;
        let walked = part.walk(log.head(), |entry, head| {
            let records = entry.records().expect("the walk has checked the records of this entry");
            let is_past_target = match *to {
                To::Last => false,
                To::Event(target) => !records.is_empty() && head.event > target,
                To::Time(target) => records.iter().filter_map(&*time_of).any(|time| time > target),
            };
            if is_past_target {
                // An entry is restored whole or not at all. If the target event lies inside this entry, the entry is
                // left out, and its last event is noted for the report.
                if let To::Event(target) = *to
                    && entry.header.first <= target
                {
                    inside_batch_to = Some(head.event);
                }
                outcome = Walk::Stop;
                return Walk::Stop;
            }

            if let Err(error) = log.push(entry) {
                write_error = Some(error);
                return Walk::Stop;
            }
            for record in &records {
                fingerprint.add(record);
            }
            Walk::On
        });

        if let Some(error) = write_error {
            return Err(error.into());
        }
        walked.map_err(|(offset, why)| self.broken(self.store.damaged(name, offset, why)))?;
        self.inside_batch_to = inside_batch_to;
        Ok(outcome)
    }

    /// Adds the snapshot of the backup, if it is not newer than the log.
    async fn snapshot(&mut self) -> Result<Option<EventId>, RestoreError> {
        let Some(snapshot) = &self.manifest.snapshot else { return Ok(None) };
        if snapshot.event > self.log.head().event {
            return Ok(None);
        }
        let mut content = Vec::new();
        for piece in &snapshot.pieces {
            content.extend_from_slice(&piece.fetch(self.store, self.key, &self.manifest.cluster).await?);
            self.read.add(piece.stored);
        }
        self.log.snapshot(snapshot.event, &content)?;
        Ok(Some(snapshot.event))
    }

    fn finish(&mut self) -> Result<Digest, RestoreError> {
        self.log.open_epoch(&format!("restored from backup {}", self.manifest.id))?;
        let mut read_back = Fingerprinter::default();
        self.log.finish(|record| read_back.add(record))?;
        let written = self.fingerprint.clone().finish();
        let on_disk = read_back.finish();
        if written == on_disk { Ok(on_disk) } else { Err(RestoreError::Differs) }
    }
}
