//! Makes a backup: packs, then the index, then the snapshot. Without the snapshot there is no backup.

use crate::{
    Progress, Repository,
    chunker::{self, Content, LARGE_CHUNK},
    error::Result,
    format::hash,
    incremental::{Parent, Reading},
    index::Index,
    lock::{Lock, Mode},
    objects::Kind,
    packer::Packer,
    snapshot::{SnapshotFile, Source, Tree, next_number},
};
use holdfast_types::{ByteSize, DurationMs, volume::Backup};
use rustic_core::{Id, repofile::BlobType};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Instant,
};

/// `restic restore --sparse` leaves holes only in a file that has a chunk of exactly so many zeros.
const SPARSE_MARK: u64 = 512 << 10;

/// A backup that was just made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewBackup {
    pub backup: Backup,
    pub reading: Reading,
}

impl Repository {
    /// Backs up the image in `source`. Data that an interrupted backup has uploaded is reused, unless it was pruned since.
    ///
    /// # Errors
    /// The image cannot be read, the repository is locked, or the store fails.
    pub fn back_up(&self, source: &Source<'_>, progress: Progress<'_>) -> Result<Backup> {
        Ok(self.back_up_since(None, source, progress)?.backup)
    }

    /// Does what [`Self::back_up`] does, but reads only what has changed since `parent`. It reads the whole image if the
    /// repository does not have all of that backup, or if the size of the image has changed.
    ///
    /// # Errors
    /// The same.
    pub fn back_up_since(
        &self,
        parent: Option<Parent<'_>>,
        source: &Source<'_>,
        progress: Progress<'_>,
    ) -> Result<NewBackup> {
        let begun = Instant::now();
        let lock = Lock::take(&self.objects, &self.key, Mode::Shared)?;
        let index = self.exact_index(&lock)?;
        let stored = self.backups_among(self.snapshots_with_prefix("")?);
        let unchanged = match parent {
            Some(parent) => self.unchanged_chunks(parent, source.image, &stored, &index)?,
            None => None,
        };

        // Upload the chunks that the repository does not have yet.
        let packer = Packer::new(self, &lock, source.rate);
        let upload = |chunks: &[(Id, &[u8])]| add_new_chunks(chunks, &index, &packer);
        let (content, reading) = match unchanged {
            Some(unchanged) => unchanged.read(source.image, progress, upload)?,
            None => (chunker::read(source.image, progress, upload)?, Reading::Whole),
        };
        let tree = add_tree(source, &content, &index, &packer)?;
        let sent = packer.finish()?;

        // Check that all packs still exist, because a program that ignores locks may have pruned the repository.
        let stored_packs = self.objects.list(Kind::Pack)?;
        let has_all_packs = index.packs.iter().chain(&sent.packs).all(|pack| stored_packs.contains_key(pack));
        if !has_all_packs {
            return Err(self.objects.locked_error("another program has removed data during the backup"));
        }
        lock.holder.check_still_held()?;

        // The backup's id is the hash of its snapshot file, so it is filled in after that file is written.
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
        let snapshot = SnapshotFile::new(source, tree, &backup, next_number(&stored));
        let id = self.objects.add(Kind::Snapshot, self.key.seal_file(&snapshot))?;
        let backup = Backup { id: id.to_hex().as_str().into(), ..backup };
        Ok(NewBackup { backup, reading })
    }
}

fn add_new_chunks(chunks: &[(Id, &[u8])], index: &Index, packer: &Packer<'_>) -> Result<()> {
    let new_chunks = chunks.iter().filter(|(id, _)| index.get(BlobType::Data, id).is_none());
    packer.add(BlobType::Data, new_chunks.copied())
}

/// Adds the tree that lists all chunks of the image, and the chunks of zeros that it needs.
fn add_tree(source: &Source<'_>, content: &Content, index: &Index, packer: &Packer<'_>) -> Result<Id> {
    let mut list = ChunkList {
        index,
        packer,
        chunk_size: chunker::chunk_size(content.size),
        ids: Vec::new(),
        end: 0,
        zeros: BTreeMap::new(),
    };
    for (offset, id) in &content.chunks {
        list.add_zeros_up_to(*offset)?;
        list.ids.push(*id);
        list.end += list.chunk_size;
    }
    list.add_zeros_up_to(content.size)?;
    packer.flush()?;

    let tree = Tree::of_image(source, content.size, list.ids);
    let mut json = serde_json::to_vec(&tree).expect("a tree is JSON");
    json.push(b'\n');
    add_blob(BlobType::Tree, &json, index, packer)
}

/// The chunks of an image in order, with chunks of zeros where it has no data.
struct ChunkList<'a, 'packer> {
    index: &'a Index,
    packer: &'a Packer<'packer>,
    chunk_size: u64,
    ids: Vec<Id>,
    /// The offset in the image up to which `ids` reach.
    end: u64,
    /// The chunks of zeros that were added, by their length.
    zeros: BTreeMap<u64, Id>,
}

impl ChunkList<'_, '_> {
    fn add_zeros_up_to(&mut self, offset: u64) -> Result<()> {
        while self.end < offset {
            // Large chunks for long runs of zeros keep the list short.
            let length = match offset - self.end {
                SPARSE_MARK.. if !self.zeros.contains_key(&SPARSE_MARK) => SPARSE_MARK,
                LARGE_CHUNK.. => LARGE_CHUNK,
                rest => rest.min(self.chunk_size),
            };
            let id = match self.zeros.entry(length) {
                Entry::Occupied(entry) => *entry.get(),
                Entry::Vacant(entry) => {
                    let id = add_blob(BlobType::Data, &vec![0; length as usize], self.index, self.packer)?;
                    *entry.insert(id)
                }
            };
            self.ids.push(id);
            self.end += length;
        }
        Ok(())
    }
}

/// Adds a blob unless the repository has it, and returns its id.
fn add_blob(kind: BlobType, bytes: &[u8], index: &Index, packer: &Packer<'_>) -> Result<Id> {
    let id = hash(bytes);
    let new_blob = if index.get(kind, &id).is_none() { Some((id, bytes)) } else { None };
    // The packer also renews the lock, so it is called even without a blob.
    packer.add(kind, new_blob.into_iter())?;
    Ok(id)
}
