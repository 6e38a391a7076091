//! Makes a backup: packs, then the index, then the snapshot. Without the snapshot there is no backup.

use crate::{
    Progress, Repository,
    chunker::{self, Content, LARGE_CHUNK},
    error::Result,
    format::hash,
    index::Index,
    lock::{Lock, Mode},
    objects::Kind,
    packer::Packer,
    snapshot::{SnapshotFile, Source, Tree},
};
use holdfast_types::{ByteSize, DurationMs, volume::Backup};
use rustic_core::{Id, repofile::BlobType};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    iter,
    time::Instant,
};

/// `restic restore --sparse` leaves holes only in a file that has a chunk of exactly so many zeros.
const SPARSE_MARK: u64 = 512 << 10;

impl Repository {
    /// Makes a backup. What an interrupted one has uploaded is not uploaded again, unless a prune came between.
    ///
    /// # Errors
    /// The image cannot be read, the repository is locked, or the store fails.
    pub fn back_up(&self, source: &Source<'_>, progress: Progress<'_>) -> Result<Backup> {
        let begun = Instant::now();
        let lock = Lock::take(&self.objects, &self.key, Mode::Shared)?;
        let index = self.exact_index(&lock)?;
        let number = self.next_number()?;
        let packer = Packer::new(self, &lock, source.rate);
        let content = chunker::read(source.image, progress, |chunks| {
            let new = chunks.iter().filter(|(id, _)| index.get(BlobType::Data, id).is_none());
            packer.add(BlobType::Data, new.copied())
        })?;
        let tree = add_tree(source, &content, &index, &packer)?;
        let sent = packer.finish()?;

        // Programs that heed no locks may have pruned meanwhile.
        let present = self.objects.list(Kind::Pack)?;
        if !index.packs.iter().chain(&sent.packs).all(|pack| present.contains_key(pack)) {
            return Err(self.objects.locked("another program has removed data during the backup"));
        }
        lock.0.confirm()?;
        let backup = Backup {
            id: String::new(),
            repository: self.objects.url.clone(),
            at: source.at,
            size: ByteSize::from_bytes(content.size),
            added: ByteSize::from_bytes(sent.bytes),
            took: DurationMs::from_ms(begun.elapsed().as_millis() as u64),
            content: content.digest(),
            proof: None,
            wal: source.wal,
        };
        let id = self
            .objects
            .add(Kind::Snapshot, self.key.seal_file(&SnapshotFile::new(source, tree, &backup, number)))?;
        Ok(Backup { id: id.to_hex().as_str().into(), ..backup })
    }
}

/// Adds the tree that lists all chunks of the image, and the chunks of zeros that it needs.
fn add_tree(source: &Source<'_>, content: &Content, index: &Index, packer: &Packer<'_>) -> Result<Id> {
    let add = |kind, bytes: &[u8]| {
        let id = hash(bytes);
        packer.add(kind, iter::once((id, bytes)).filter(|_| index.get(kind, &id).is_none())).map(|()| id)
    };
    let mut ids = Vec::new();
    let mut zeros = BTreeMap::new();
    let mut end = 0;
    let chunk = chunker::chunk_size(content.size);
    for (offset, id) in content.chunks.iter().map(|(at, id)| (*at, Some(*id))).chain([(content.size, None)]) {
        while end < offset {
            // Large chunks for long runs of zeros keep the list short.
            let length = match offset - end {
                SPARSE_MARK.. if !zeros.contains_key(&SPARSE_MARK) => SPARSE_MARK,
                LARGE_CHUNK.. => LARGE_CHUNK,
                rest => rest.min(chunk),
            };
            ids.push(match zeros.entry(length) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => *new.insert(add(BlobType::Data, &vec![0; length as usize])?),
            });
            end += length;
        }
        ids.extend(id);
        end += chunk;
    }
    packer.flush()?;
    let mut json = serde_json::to_vec(&Tree::of_image(source, content.size, ids)).expect("a tree is JSON");
    json.push(b'\n');
    add(BlobType::Tree, &json)
}
