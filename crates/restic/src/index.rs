//! Which blob is where.

use crate::{
    Repository,
    error::Result,
    format::{Key, OVERHEAD, hash, unpack},
    objects::Kind,
    packer::VOLUME_BACKUP_PACK,
    parallel,
};
use rustic_core::{Id, repofile::BlobType};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, num::NonZeroU32, ops::Range};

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

    /// Its entry in the header of its pack.
    pub(crate) fn header(&self) -> Vec<u8> {
        let kind = u8::from(self.kind == BlobType::Tree) + 2 * u8::from(self.uncompressed_length.is_some());
        let mut entry = vec![kind];
        entry.extend(self.length.to_le_bytes());
        entry.extend(self.uncompressed_length.into_iter().flat_map(|length| length.get().to_le_bytes()));
        let hex = self.id.to_hex();
        entry.extend(holdfast_types::hex::decode::<32>(hex.as_str()).expect("an id is hexadecimal"));
        entry
    }

    /// Its content; `None` if it is damaged.
    pub(crate) fn open(&self, key: &Key, sealed: &[u8]) -> Option<Vec<u8>> {
        let (stored, length) = (key.open(sealed)?, self.plain_length());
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

impl Pack {
    /// The size of its file: blobs, the encrypted header, and the length of that.
    fn size(&self) -> u64 {
        let entry = |blob: &Blob| if blob.uncompressed_length.is_some() { 41 } else { 37 };
        self.blobs.iter().map(|blob| u64::from(blob.length) + entry(blob)).sum::<u64>()
            + u64::from(OVERHEAD)
            + 4
    }
}

/// The index files of a repository, compared with its packs. About 56 bytes for each chunk.
#[derive(Default)]
pub(crate) struct Index {
    /// The packs that are there with the right size.
    pub(crate) packs: Vec<Id>,
    /// Their blobs by id, each with its place in `packs`.
    pub(crate) blobs: Vec<(Blob, usize)>,
    /// Packs of the wrong size.
    pub(crate) cut: Vec<Pack>,
    /// Index files that cannot be read.
    pub(crate) unreadable: Vec<Id>,
    /// Whether the index names exactly the packs that there are.
    pub(crate) is_exact: bool,
}

impl Index {
    pub(crate) fn get(&self, kind: BlobType, id: &Id) -> Option<&(Blob, usize)> {
        let found = self.blobs.binary_search_by(|(blob, _)| (&blob.id, blob.kind).cmp(&(id, kind)));
        Some(&self.blobs[found.ok()?])
    }
}

impl Repository {
    pub(crate) fn index(&self) -> Result<Index> {
        let files: Vec<Id> = self.objects.list(Kind::Index)?.into_keys().collect();
        // Packs are written before the index files that name them.
        let present = self.objects.list(Kind::Pack)?;
        let files = parallel(&files, |(): &mut (), id| Ok(vec![(*id, self.read_file(Kind::Index, id)?)]))?;
        let (mut index, mut named) = (Index::default(), BTreeSet::new());
        for (id, file) in files {
            let Some(IndexFile { packs }) = file else {
                index.unreadable.push(id);
                continue;
            };
            for pack in packs.into_iter().filter(|pack| named.insert(pack.id)) {
                match present.get(&pack.id) {
                    Some(listed) if listed.size == pack.size() => {
                        let number = index.packs.len();
                        index.blobs.extend(pack.blobs.into_iter().map(|blob| (blob, number)));
                        index.packs.push(pack.id);
                    }
                    Some(_) => index.cut.push(pack),
                    None => {}
                }
            }
        }
        index.blobs.sort_unstable_by_key(|(blob, _)| (blob.id, blob.kind));
        index.is_exact =
            named.iter().eq(present.keys()) && index.cut.is_empty() && index.unreadable.is_empty();
        Ok(index)
    }
}
