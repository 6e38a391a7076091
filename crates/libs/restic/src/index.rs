//! Which blob is where.

use crate::{
    Repository,
    error::Result,
    format::{Key, OVERHEAD, hash, unpack},
    objects::Kind,
    parallel,
};
use rustic_core::{Id, repofile::BlobType};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, num::NonZeroU32, ops::Range};

/// The size from which a pack of a volume's repository is uploaded. An interrupted backup loses those in progress.
pub(crate) const VOLUME_BACKUP_PACK: usize = 8 << 20;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct IndexFile {
    pub(crate) packs: Vec<Pack>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Pack {
    pub(crate) id: Id,
    pub(crate) blobs: Vec<Blob>,
}

/// A chunk or a tree in a pack.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub(crate) id: Id,
    #[serde(rename = "type")]
    pub(crate) kind: BlobType,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// Set if it is compressed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) uncompressed_length: Option<NonZeroU32>,
}

impl Blob {
    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.length)
    }

    pub(crate) fn plain_length(&self) -> u64 {
        self.uncompressed_length.map_or(self.length.saturating_sub(OVERHEAD), NonZeroU32::get).into()
    }

    /// The size of the blob's entry in the header of its pack.
    fn header_size(&self) -> u64 {
        if self.uncompressed_length.is_some() { 41 } else { 37 }
    }

    /// The blob's entry in the header of its pack.
    pub(crate) fn header(&self) -> Vec<u8> {
        let kind = u8::from(self.kind == BlobType::Tree) + 2 * u8::from(self.uncompressed_length.is_some());
        let mut entry = vec![kind];
        entry.extend(self.length.to_le_bytes());
        if let Some(length) = self.uncompressed_length {
            entry.extend(length.get().to_le_bytes());
        }
        let hex = self.id.to_hex();
        entry.extend(holdfast_types::hex::decode::<32>(hex.as_str()).expect("an id is hexadecimal"));
        entry
    }

    /// Takes the first entry from the header of a pack.
    fn from_header(header: &mut &[u8], offset: u32) -> Option<Self> {
        let [kind] = take::<1>(header).filter(|[kind]| *kind < 4)?;
        let length = u32::from_le_bytes(take(header)?);
        let uncompressed_length =
            if kind < 2 { None } else { NonZeroU32::new(u32::from_le_bytes(take(header)?)) };
        let kind = if kind & 1 == 0 { BlobType::Data } else { BlobType::Tree };
        Some(Self { id: Id::new(take(header)?), kind, offset, length, uncompressed_length })
    }

    /// The blob's content; `None` if it is damaged.
    pub(crate) fn open(&self, key: &Key, sealed: &[u8]) -> Option<Vec<u8>> {
        let stored = key.open(sealed)?;
        let length = self.plain_length();
        let plain = match self.uncompressed_length {
            None => stored,
            Some(_) if length <= VOLUME_BACKUP_PACK as u64 => {
                zstd::bulk::decompress(&stored, length as usize).ok()?
            }
            Some(_) => unpack(&stored, length)?,
        };
        (plain.len() as u64 == length && hash(&plain) == self.id).then_some(plain)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let all = *bytes;
    let (first, rest) = all.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}

impl Pack {
    fn from_header(id: Id, mut header: &[u8]) -> Option<Self> {
        let mut blobs = Vec::new();
        let mut offset = 0_u32;
        while !header.is_empty() {
            let blob = Blob::from_header(&mut header, offset)?;
            offset = offset.checked_add(blob.length)?;
            blobs.push(blob);
        }
        Some(Self { id, blobs })
    }

    /// The size of its file: blobs, the encrypted header, and the length of that.
    fn size(&self) -> u64 {
        let blobs: u64 = self.blobs.iter().map(|blob| u64::from(blob.length) + blob.header_size()).sum();
        blobs + u64::from(OVERHEAD) + 4
    }
}

/// The index files of a repository, compared with its packs. About 56 bytes for each chunk.
#[derive(Default)]
pub(crate) struct Index {
    /// The packs that are there with the right size.
    pub(crate) packs: Vec<Id>,
    /// The blobs of the packs by id, each with its pack's index in `packs`.
    pub(crate) blobs: Vec<(Blob, usize)>,
    /// Packs of the wrong size.
    pub(crate) wrong_size_packs: Vec<Pack>,
    /// Packs that no index file names, with their sizes.
    unindexed_packs: Vec<(Id, u64)>,
    /// Index files that cannot be read.
    pub(crate) unreadable_files: Vec<Id>,
    /// Whether the index names exactly the packs that there are.
    pub(crate) is_exact: bool,
}

impl Index {
    pub(crate) fn get(&self, kind: BlobType, id: &Id) -> Option<&(Blob, usize)> {
        let position =
            self.blobs.binary_search_by(|(blob, _)| (&blob.id, blob.kind).cmp(&(id, kind))).ok()?;
        Some(&self.blobs[position])
    }
}

impl Repository {
    /// Reads all index files, and compares them with the packs that the store really has.
    pub(crate) fn index(&self) -> Result<Index> {
        // List the index files first. A pack is written before its index file, so the second listing has every pack
        // that was written for those files.
        let file_ids: Vec<Id> = self.objects.list(Kind::Index)?.into_keys().collect();
        let stored_packs = self.objects.list(Kind::Pack)?;
        let files = parallel(&file_ids, |(): &mut (), id| {
            let file = self.read_file(Kind::Index, id)?;
            Ok(vec![(*id, file)])
        })?;

        let mut index = Index::default();
        let mut indexed_ids = BTreeSet::new();
        for (id, file) in files {
            let Some(IndexFile { packs }) = file else {
                index.unreadable_files.push(id);
                continue;
            };
            for pack in packs {
                let is_first_mention = indexed_ids.insert(pack.id);
                if !is_first_mention {
                    continue;
                }
                // The blobs of a pack are usable only if the store has the pack, with the size that the index expects.
                match stored_packs.get(&pack.id) {
                    Some(listed) if listed.size == pack.size() => {
                        let number = index.packs.len();
                        index.blobs.extend(pack.blobs.into_iter().map(|blob| (blob, number)));
                        index.packs.push(pack.id);
                    }
                    Some(_) => index.wrong_size_packs.push(pack),
                    None => {}
                }
            }
        }

        index.blobs.sort_unstable_by_key(|(blob, _)| (blob.id, blob.kind));
        let lists_exactly_the_stored_packs = indexed_ids.iter().eq(stored_packs.keys());
        index.is_exact = lists_exactly_the_stored_packs
            && index.wrong_size_packs.is_empty()
            && index.unreadable_files.is_empty();
        let unindexed = stored_packs.iter().filter(|(id, _)| !indexed_ids.contains(*id));
        index.unindexed_packs = unindexed.map(|(id, listed)| (*id, listed.size)).collect();
        Ok(index)
    }

    /// Reads the index, and adds the blobs of lost index files from the headers of their packs. Writes nothing.
    pub(crate) fn complete_index(&self) -> Result<Index> {
        let mut index = self.index()?;
        let packs =
            parallel(&index.unindexed_packs, |(): &mut (), (id, size)| match self.read_header(*id, *size) {
                Err(error) if error.is_damage() => Ok(Vec::new()),
                read => read.map(Vec::from_iter),
            })?;

        let mut recovered = Vec::new();
        for pack in packs {
            let number = index.packs.len();
            let new = pack.blobs.into_iter().filter(|blob| index.get(blob.kind, &blob.id).is_none());
            recovered.extend(new.map(|blob| (blob, number)));
            index.packs.push(pack.id);
        }
        index.blobs.extend(recovered);
        index.blobs.sort_unstable_by_key(|(blob, _)| (blob.id, blob.kind));
        Ok(index)
    }

    /// A pack ends with its header and the length of that. `None` if they are damaged.
    fn read_header(&self, id: Id, size: u64) -> Result<Option<Pack>> {
        let Some(end) = size.checked_sub(4) else { return Ok(None) };
        let last = self.objects.get_range(Kind::Pack, &id, end..size)?;
        let length = u64::from(take::<4>(&mut &last[..]).map_or(0, u32::from_le_bytes));
        if !(1..=end.min(VOLUME_BACKUP_PACK as u64)).contains(&length) {
            return Ok(None);
        }
        let header = self.key.open(&self.objects.get_range(Kind::Pack, &id, end - length..end)?);
        Ok(header.and_then(|header| Pack::from_header(id, &header)).filter(|pack| pack.size() == size))
    }
}
