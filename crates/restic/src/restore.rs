//! Restores a backup, pack by pack. Each chunk is checked against its hash, and all of them against that of the image.
//!
//! It takes no lock: it must work with credentials that can only read, and when a lost host has left its lock behind.

use crate::{
    Progress, Repository,
    chunker::{Content, is_zero, next_data},
    error::{Error, Result},
    index::{Blob, Index, VOLUME_BACKUP_PACK},
    lock::{self, Mode},
    objects::Kind,
    parallel,
    snapshot::{IMAGE, Tree},
};
use holdfast_types::volume::Backup;
use rustic_core::{Id, repofile::BlobType};
use rustix::fs::{Advice, fadvise};
use std::{
    fs::File,
    io,
    num::NonZero,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

/// Up to this many bytes between two blobs are read along, to save a request.
const GAP: u64 = 1 << 20;

/// A blob, its pack in the index, and an offset in the image where it belongs.
struct BlobUse<'a> {
    blob: &'a Blob,
    pack: usize,
    at: u64,
}

impl Repository {
    /// Writes the image of a backup into a file, which is created or overwritten, and syncs it. Zeros become holes.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the backup is bad; see [`Self::repair`]. After any error the file is incomplete.
    pub fn restore(&self, backup: &Backup, image: &Path, progress: Progress<'_>) -> Result<()> {
        let indexes = || Ok::<Vec<Id>, Error>(self.objects.list(Kind::Index)?.into_keys().collect());
        let before = indexes()?;
        let restored = self.write_image(backup, image, progress);
        if restored.as_ref().is_err_and(Error::is_damage) {
            // Data also seems lost when the store is unmounted, or when a prune moves it.
            if self.objects.size(Kind::Config, &Id::default())?.is_none() {
                return Err(self.objects.gone());
            }
            lock::check(&self.objects, &self.key, Mode::Shared, None)?;
            let after = indexes()?;
            if before.iter().any(|id| !after.contains(id)) {
                return Err(self.objects.locked("it was pruned during the restore"));
            }
        }
        restored
    }

    fn write_image(&self, backup: &Backup, path: &Path, progress: Progress<'_>) -> Result<()> {
        let snapshot = self.snapshot_of(backup)?;
        let index = self.complete_index()?;
        let size = backup.size.bytes();
        let mut uses = self.uses(&index, &snapshot.tree, size)?;
        uses.sort_unstable_by_key(|each| (each.pack, each.blob.offset, each.at));
        let file = create(path, size).map_err(Error::image(path))?;
        let reads = reads(&uses);
        let done = AtomicU64::new(0);
        let all = reads.iter().map(|read| span(read)).map(|span| span.end - span.start).sum();
        let mut chunks = parallel(&reads, |(): &mut (), read| {
            let pack = &index.packs[read[0].pack];
            let span = span(read);
            let bytes = self.objects.get_range(Kind::Pack, pack, span.clone())?;
            let mut written = Vec::new();
            for same in read.chunk_by(|a, b| a.blob.id == b.blob.id) {
                let blob = same[0].blob;
                let sealed = &bytes[(blob.range().start - span.start) as usize..][..blob.length as usize];
                let plain = blob.open(&self.key, sealed).ok_or_else(|| self.bad_blob(pack, blob))?;
                for each in same.iter().take(if is_zero(&plain) { 0 } else { usize::MAX }) {
                    file.write_all_at(&plain, each.at).map_err(Error::image(path))?;
                    written.push((each.at, blob.id));
                }
            }
            // Starts writing to the disk now, and not only at the final sync.
            let offsets = written.iter().map(|(at, _)| *at);
            if let Some((first, last)) = offsets.clone().min().zip(offsets.max()) {
                let _only_a_hint = fadvise(&file, first, NonZero::new(last - first + 1), Advice::DontNeed);
            }
            progress(done.fetch_add(bytes.len() as u64, Ordering::Relaxed) + bytes.len() as u64, all);
            Ok(written)
        })?;
        chunks.sort_unstable_by_key(|(at, _)| *at);
        let found = Content { size, chunks }.digest();
        if found != backup.content {
            let why = format!("backup {:.8} has content digest {found}, not {}", backup.id, backup.content);
            return Err(self.objects.damaged(why));
        }
        file.sync_all().map_err(Error::image(path))
    }

    /// All blobs of the image in a tree.
    fn uses<'a>(&self, index: &'a Index, tree: &Id, size: u64) -> Result<Vec<BlobUse<'a>>> {
        let find = |kind, id: &Id| {
            let missing = || self.objects.damaged(format!("blob {id} is not in any intact pack"));
            index.get(kind, id).ok_or_else(missing)
        };
        let (blob, pack) = find(BlobType::Tree, tree)?;
        let pack = &index.packs[*pack];
        let plain = blob.open(&self.key, &self.objects.get_range(Kind::Pack, pack, blob.range())?);
        let tree = plain.and_then(|plain| serde_json::from_slice::<Tree>(&plain).ok());
        let node = tree.and_then(|tree| tree.nodes.into_iter().find(|node| node.name == IMAGE));
        let mut uses = Vec::new();
        let mut at = 0;
        for id in &node.ok_or_else(|| self.bad_blob(pack, blob))?.content {
            let (blob, pack) = find(BlobType::Data, id)?;
            if blob.plain_length().max(blob.length.into()) > VOLUME_BACKUP_PACK as u64 {
                return Err(self.bad_blob(&index.packs[*pack], blob));
            }
            uses.push(BlobUse { blob, pack: *pack, at });
            at += blob.plain_length();
        }
        if at == size {
            Ok(uses)
        } else {
            Err(self.objects.damaged(format!("the image has {at} bytes, not {size}")))
        }
    }

    fn bad_blob(&self, pack: &Id, blob: &Blob) -> Error {
        let name = Kind::Pack.name(pack);
        let offset = blob.offset;
        self.objects.damaged(format!("{name} failed its integrity check at offset {offset}"))
    }
}

/// A file of this size without data. Room that was reserved for an empty one stays.
fn create(path: &Path, size: u64) -> io::Result<File> {
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    if next_data(&file, 0)?.is_some() {
        file.set_len(0)?;
    }
    file.set_len(size)?;
    Ok(file)
}

/// Splits sorted uses into runs that one request reads.
fn reads<'a>(uses: &'a [BlobUse<'a>]) -> Vec<&'a [BlobUse<'a>]> {
    let mut start = uses.first().map_or(0, |first| first.blob.range().start);
    let together = |a: &BlobUse<'_>, b: &BlobUse<'_>| {
        let last = a.blob.range();
        let next = b.blob.range();
        let is_near = a.pack == b.pack && next.start <= last.end + GAP;
        let fits = is_near && next.start - start <= VOLUME_BACKUP_PACK as u64;
        start = if fits { start } else { next.start };
        fits
    };
    uses.chunk_by(together).collect()
}

/// The bytes of its pack that a run needs.
fn span(read: &[BlobUse<'_>]) -> std::ops::Range<u64> {
    read[0].blob.range().start..read.iter().map(|each| each.blob.range().end).max().unwrap_or(0)
}
