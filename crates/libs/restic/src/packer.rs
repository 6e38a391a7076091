//! Collects blobs into packs and uploads them, for several threads at once.
//!
//! The thread that fills a pack uploads it, so there is no queue.

use crate::{
    Repository,
    error::Result,
    format::{ZSTD_LEVEL, hash},
    index::{Blob, IndexFile, Pack, VOLUME_BACKUP_PACK},
    lock::{Lock, REPOSITORY_LOCK_RENEW},
    objects::{Kind, guard},
};
use holdfast_types::ByteSize;
use rustic_core::{Id, repofile::BlobType};
use std::{
    collections::HashSet,
    mem,
    num::NonZeroU32,
    sync::Mutex,
    time::{Duration, Instant},
};

/// Chunks in one index file of a volume's repository.
const VOLUME_BACKUP_INDEX_CHUNKS_MAX: usize = 20_000;

pub(crate) struct Packer<'a> {
    repository: &'a Repository,
    lock: &'a Lock,
    rate: Option<ByteSize>,
    /// The blobs that were added.
    seen: Mutex<HashSet<(BlobType, Id)>>,
    /// The pack that is being filled.
    open: Mutex<(Vec<u8>, Vec<Blob>)>,
    sent: Mutex<Sent>,
}

/// What was uploaded.
pub(crate) struct Sent {
    pub(crate) bytes: u64,
    pub(crate) packs: Vec<Id>,
    /// Packs that no index file names yet.
    unindexed: IndexFile,
    /// When the rate allows all that was begun.
    allowed: Instant,
}

impl<'a> Packer<'a> {
    pub(crate) fn new(repository: &'a Repository, lock: &'a Lock, rate: Option<ByteSize>) -> Self {
        let sent =
            Sent { bytes: 0, packs: Vec::new(), unindexed: IndexFile::default(), allowed: Instant::now() };
        Self {
            repository,
            lock,
            rate,
            seen: Mutex::default(),
            open: Mutex::default(),
            sent: Mutex::new(sent),
        }
    }

    /// Adds blobs of less than 4 GiB. A pack must have one kind: call [`Self::flush`] before another.
    pub(crate) fn add<'b>(&self, kind: BlobType, blobs: impl Iterator<Item = (Id, &'b [u8])>) -> Result<()> {
        self.lock.holder.renew_if_due()?;
        let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL).expect("the level is valid");
        for (id, plain) in blobs.filter(|(id, _)| guard(&self.seen).insert((kind, *id))) {
            let packed = compressor.compress(plain).expect("compression in memory does not fail");
            let sealed = self.repository.key.seal(&packed);
            let uncompressed_length = NonZeroU32::new(plain.len() as u32);
            let mut open = guard(&self.open);
            let offset = open.0.len() as u32;
            let length = sealed.len() as u32;
            if offset == 0 {
                open.0.reserve(VOLUME_BACKUP_PACK + VOLUME_BACKUP_PACK / 16);
            }
            open.0.extend_from_slice(&sealed);
            open.1.push(Blob { id, kind, offset, length, uncompressed_length });
            if open.0.len() >= VOLUME_BACKUP_PACK || open.1.len() >= VOLUME_BACKUP_INDEX_CHUNKS_MAX {
                let full = mem::take(&mut *open);
                drop(open);
                self.upload(full)?;
            }
        }
        Ok(())
    }

    /// Uploads the pack that was begun.
    pub(crate) fn flush(&self) -> Result<()> {
        let open = mem::take(&mut *guard(&self.open));
        if open.1.is_empty() { Ok(()) } else { self.upload(open) }
    }

    /// Uploads the rest, and the index of it.
    pub(crate) fn finish(self) -> Result<Sent> {
        self.flush()?;
        let unindexed = mem::take(&mut guard(&self.sent).unindexed);
        if !unindexed.packs.is_empty() {
            self.write_index(&unindexed)?;
        }
        Ok(self.sent.into_inner().expect("no thread has panicked"))
    }

    fn upload(&self, (mut bytes, blobs): (Vec<u8>, Vec<Blob>)) -> Result<()> {
        let header = self.repository.key.seal(&blobs.iter().flat_map(Blob::header).collect::<Vec<_>>());
        bytes.extend_from_slice(&header);
        bytes.extend((header.len() as u32).to_le_bytes());
        let id = hash(&bytes);
        self.put(Kind::Pack, id, bytes)?;
        let mut sent = guard(&self.sent);
        sent.packs.push(id);
        sent.unindexed.packs.push(Pack { id, blobs });
        if sent.unindexed.packs.iter().map(|pack| pack.blobs.len()).sum::<usize>()
            < VOLUME_BACKUP_INDEX_CHUNKS_MAX
        {
            return Ok(());
        }
        let full = mem::take(&mut sent.unindexed);
        drop(sent);
        self.write_index(&full)
    }

    fn write_index(&self, file: &IndexFile) -> Result<()> {
        let bytes = self.repository.key.seal_file(file);
        self.put(Kind::Index, hash(&bytes), bytes)
    }

    /// Waits as long as the file may take at the rate, and writes it.
    fn put(&self, kind: Kind, id: Id, bytes: Vec<u8>) -> Result<()> {
        let seconds = self.rate.map_or(0.0, |rate| bytes.len() as f64 / rate.bytes().max(1) as f64);
        let allowed = {
            let mut sent = guard(&self.sent);
            sent.bytes += bytes.len() as u64;
            sent.allowed = sent.allowed.max(Instant::now()) + Duration::from_secs_f64(seconds);
            sent.allowed
        };
        while let Some(wait) = allowed.checked_duration_since(Instant::now()) {
            let wait = wait.min(REPOSITORY_LOCK_RENEW.into());
            self.repository.objects.wait(async move { tokio::time::sleep(wait).await })?;
            self.lock.holder.renew_if_due()?;
        }
        self.repository.objects.put(kind, &id, bytes)
    }
}
