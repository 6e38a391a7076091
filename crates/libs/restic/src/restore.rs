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
    image_offset: u64,
}

impl Repository {
    /// Writes the image of a backup into a file, which is created or overwritten, and syncs it. Zeros become holes.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the backup is bad; see [`Self::repair`]. After any error the file is incomplete.
    pub fn restore(&self, backup: &Backup, image: &Path, progress: Progress<'_>) -> Result<()> {
        let before = self.index_files()?;
        let restored = self.write_image(backup, image, progress);
        if restored.as_ref().is_err_and(Error::is_damage) {
            // Data also seems lost when the store is unmounted, or when a prune moves it.
            if self.objects.size(Kind::Config, &Id::default())?.is_none() {
                return Err(self.objects.gone());
            }
            lock::check(&self.objects, &self.key, Mode::Shared, None)?;
            let after = self.index_files()?;
            if before.iter().any(|id| !after.contains(id)) {
                return Err(self.objects.locked_error("it was pruned during the restore"));
            }
        }
        restored
    }

    fn index_files(&self) -> Result<Vec<Id>> {
        Ok(self.objects.list(Kind::Index)?.into_keys().collect())
    }

    /// Downloads the image of `backup` into the file at `path`, and checks its digest.
    fn write_image(&self, backup: &Backup, path: &Path, progress: Progress<'_>) -> Result<()> {
        let snapshot = self.snapshot_of(backup)?;
        let index = self.complete_index()?;
        let size = backup.size.bytes();
        let mut uses = self.blob_uses(&index, &snapshot.tree, size)?;

        // Sort the blobs by their position in the store, so that one request can fetch a run of neighbors.
        uses.sort_unstable_by_key(|blob_use| (blob_use.pack, blob_use.blob.offset, blob_use.image_offset));
        let file = create(path, size).map_err(Error::image(path))?;

        let runs = runs(&uses);
        let total_bytes = runs.iter().map(|run| span(run)).map(|range| range.end - range.start).sum();
        let done_bytes = AtomicU64::new(0);
        let mut chunks = parallel(&runs, |(): &mut (), run| {
            let pack = &index.packs[run[0].pack];
            let bytes = self.objects.get_range(Kind::Pack, pack, span(run))?;
            let written = self.write_run(run, pack, &bytes, &file, path)?;
            let length = bytes.len() as u64;
            let done_before = done_bytes.fetch_add(length, Ordering::Relaxed);
            progress(done_before + length, total_bytes);
            Ok(written)
        })?;

        chunks.sort_unstable_by_key(|(offset, _)| *offset);
        let digest = Content { size, chunks }.digest();
        if digest != backup.content {
            let why = format!("backup {:.8} has content digest {digest}, not {}", backup.id, backup.content);
            return Err(self.objects.damaged(why));
        }
        file.sync_all().map_err(Error::image(path))
    }

    /// Writes the blobs of a run into the image, and returns the offset and the id of each chunk that is not all zeros.
    /// `bytes` are the [`span`] of the run in its pack.
    fn write_run(
        &self,
        run: &[BlobUse<'_>],
        pack: &Id,
        bytes: &[u8],
        image: &File,
        path: &Path,
    ) -> Result<Vec<(u64, Id)>> {
        let run_start = run[0].blob.range().start;
        let mut written = Vec::new();
        for uses_of_blob in run.chunk_by(|a, b| a.blob.id == b.blob.id) {
            let blob = uses_of_blob[0].blob;
            let start = (blob.range().start - run_start) as usize;
            let sealed = &bytes[start..][..blob.length as usize];
            let plain = blob.open(&self.key, sealed).ok_or_else(|| self.bad_blob(pack, blob))?;
            if is_zero(&plain) {
                continue;
            }
            for blob_use in uses_of_blob {
                image.write_all_at(&plain, blob_use.image_offset).map_err(Error::image(path))?;
                written.push((blob_use.image_offset, blob.id));
            }
        }

        // Starts writing to the disk now, and not only at the final sync.
        let offsets = written.iter().map(|(offset, _)| *offset);
        if let Some(first) = offsets.clone().min()
            && let Some(last) = offsets.max()
        {
            let _only_a_hint = fadvise(image, first, NonZero::new(last - first + 1), Advice::DontNeed);
        }
        Ok(written)
    }

    /// Lists all blobs of the image in a tree, each with its offset in the image.
    fn blob_uses<'a>(&self, index: &'a Index, tree: &Id, size: u64) -> Result<Vec<BlobUse<'a>>> {
        let mut uses = Vec::new();
        let mut offset = 0;
        for id in &self.chunk_ids(index, tree)? {
            let (blob, pack) = self.find_blob(index, BlobType::Data, id)?;
            if blob.plain_length().max(blob.length.into()) > VOLUME_BACKUP_PACK as u64 {
                return Err(self.bad_blob(&index.packs[*pack], blob));
            }
            uses.push(BlobUse { blob, pack: *pack, image_offset: offset });
            offset += blob.plain_length();
        }
        if offset != size {
            return Err(self.objects.damaged(format!("the image has {offset} bytes, not {size}")));
        }
        Ok(uses)
    }

    /// Reads a tree, and returns the chunks of its image in order.
    pub(crate) fn chunk_ids(&self, index: &Index, tree: &Id) -> Result<Vec<Id>> {
        let (blob, pack_number) = self.find_blob(index, BlobType::Tree, tree)?;
        let pack = &index.packs[*pack_number];
        let sealed = self.objects.get_range(Kind::Pack, pack, blob.range())?;
        if let Some(plain) = blob.open(&self.key, &sealed)
            && let Ok(tree) = serde_json::from_slice::<Tree>(&plain)
            && let Some(image) = tree.nodes.into_iter().find(|node| node.name == IMAGE)
        {
            return Ok(image.content);
        }
        Err(self.bad_blob(pack, blob))
    }

    pub(crate) fn find_blob<'a>(
        &self,
        index: &'a Index,
        kind: BlobType,
        id: &Id,
    ) -> Result<&'a (Blob, usize)> {
        index
            .get(kind, id)
            .ok_or_else(|| self.objects.damaged(format!("blob {id} is not in any intact pack")))
    }

    pub(crate) fn bad_blob(&self, pack: &Id, blob: &Blob) -> Error {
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
fn runs<'a>(uses: &'a [BlobUse<'a>]) -> Vec<&'a [BlobUse<'a>]> {
    let mut runs = Vec::new();
    let mut first = 0;
    for next in 1..uses.len() {
        if !continues_run(&uses[first], &uses[next - 1], &uses[next]) {
            runs.push(&uses[first..next]);
            first = next;
        }
    }
    if !uses.is_empty() {
        runs.push(&uses[first..]);
    }
    runs
}

/// Whether `next` can be read with the run from `first` to `last`.
fn continues_run(first: &BlobUse<'_>, last: &BlobUse<'_>, next: &BlobUse<'_>) -> bool {
    let next_start = next.blob.range().start;
    let is_near = last.pack == next.pack && next_start <= last.blob.range().end + GAP;
    is_near && next_start - first.blob.range().start <= VOLUME_BACKUP_PACK as u64
}

/// Returns the bytes of its pack that a run needs.
fn span(run: &[BlobUse<'_>]) -> std::ops::Range<u64> {
    let end = run.iter().map(|blob_use| blob_use.blob.range().end).max().unwrap_or(0);
    run[0].blob.range().start..end
}
