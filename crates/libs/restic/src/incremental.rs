//! Reads only the chunks of an image that have changed since an earlier backup, and takes the others from that backup.
//!
//! The result is the list of chunks that reading the whole image gives. So the new backup does not depend on the earlier
//! one, and nothing in the repository tells how it was made.

use crate::{
    Progress, Repository,
    chunker::{self, Content, LARGE_CHUNK},
    error::{Error, Result},
    format::hash,
    index::Index,
    snapshot::SnapshotFile,
};
use holdfast_types::volume::Backup;
use rustic_core::{Id, repofile::BlobType};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    ops::Range,
    path::Path,
};

/// An earlier backup of the same volume, and what has changed since.
#[derive(Clone, Copy, Debug)]
pub struct Parent<'a> {
    /// Its id and its hash must not come from the repository.
    pub backup: &'a Backup,
    /// Sorted ranges of bytes, outside of which the image is the same as in `backup`.
    pub changed: &'a [Range<u64>],
    pub shortcut: Shortcut,
}

/// Whether a backup relies on [`Parent::changed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortcut {
    /// Read only what has changed.
    Take,
    /// Read the whole image, and check that nothing else has changed.
    Check,
}

/// How a backup has read its image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// It has read only what had changed.
    Changes,
    /// It has read all of it.
    Whole,
    /// It has read all of it, and has found a chunk that differs from its parent outside of [`Parent::changed`].
    Mismatch {
        /// The offset of the first such chunk, in bytes.
        offset: u64,
    },
}

/// The chunks of a parent that the new image should have too.
pub(crate) struct Unchanged {
    content: Content,
    /// Sorted ranges of whole chunks, which do not touch each other. `content` has no chunk in them.
    changed: Vec<Range<u64>>,
    shortcut: Shortcut,
}

impl Repository {
    /// Reads the list of chunks of a parent. Returns `None` if there is any doubt about it: the repository lacks it or
    /// one of its chunks, it does not have its recorded hash, or the image has another size now.
    pub(crate) fn unchanged_chunks(
        &self,
        parent: Parent<'_>,
        image: &Path,
        stored: &[(Backup, SnapshotFile)],
        index: &Index,
    ) -> Result<Option<Unchanged>> {
        let size = fs::metadata(image).map_err(Error::image(image))?.len();
        let Some((_, snapshot)) = stored.iter().find(|(backup, _)| backup.id == parent.backup.id) else {
            return Ok(None);
        };
        let mut content = match self.stored_content(index, &snapshot.tree) {
            Ok(content) => content,
            Err(error) if error.is_damage() => {
                tracing::warn!(%error, "cannot use the previous backup; reading the whole image");
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        // The same size also means the same size of chunks.
        if content.size != size || content.digest() != parent.backup.content {
            return Ok(None);
        }

        let changed = whole_chunks(parent.changed, size);
        content.chunks.retain(|(offset, _)| !contains(&changed, *offset));
        Ok(Some(Unchanged { content, changed, shortcut: parent.shortcut }))
    }

    /// What the image in a tree holds. It is damage if the index lacks one of its chunks.
    fn stored_content(&self, index: &Index, tree: &Id) -> Result<Content> {
        let mut zeros_by_length = BTreeMap::new();
        let mut content = Content { size: 0, chunks: Vec::new() };
        for id in self.chunk_ids(index, tree)? {
            let (blob, pack) = self.find_blob(index, BlobType::Data, &id)?;
            let length = blob.plain_length();
            if length > LARGE_CHUNK {
                return Err(self.bad_blob(&index.packs[*pack], blob));
            }

            let zeros = zeros_by_length.entry(length).or_insert_with(|| hash(&vec![0; length as usize]));
            if id != *zeros {
                content.chunks.push((content.size, id));
            }
            content.size += length;
        }
        Ok(content)
    }
}

impl Unchanged {
    /// Reads the image as [`chunker::read`] does, but only as much of it as is needed.
    pub(crate) fn read(
        self,
        image: &Path,
        progress: Progress<'_>,
        take: impl Fn(&[(Id, &[u8])]) -> Result<()> + Sync,
    ) -> Result<(Content, Reading)> {
        if self.shortcut == Shortcut::Check {
            let content = chunker::read(image, progress, take)?;
            let reading = self.compare(&content);
            return Ok((content, reading));
        }

        let mut content = chunker::read_parts(image, &self.changed, progress, take)?;
        content.chunks.extend(self.content.chunks);
        content.chunks.sort_by_key(|(offset, _)| *offset);
        Ok((content, Reading::Changes))
    }

    /// Compares the unchanged chunks with those of an image that was read whole.
    fn compare(&self, whole: &Content) -> Reading {
        let found = whole.chunks.iter().filter(|(offset, _)| !contains(&self.changed, *offset));
        if found.clone().eq(&self.content.chunks) {
            return Reading::Whole;
        }

        let found = BTreeSet::from_iter(found);
        let expected = BTreeSet::from_iter(&self.content.chunks);
        let (offset, _) = found.symmetric_difference(&expected).next().expect("the lists differ");
        Reading::Mismatch { offset: *offset }
    }
}

/// Widens sorted ranges to the chunks of an image of this size, and merges those that touch then.
fn whole_chunks(ranges: &[Range<u64>], size: u64) -> Vec<Range<u64>> {
    assert!(ranges.is_sorted_by_key(|range| range.start), "the changed ranges are sorted");
    let chunk = chunker::chunk_size(size);
    let mut widened: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        let start = range.start - range.start % chunk;
        let end = range.end.next_multiple_of(chunk);
        match widened.last_mut() {
            Some(last) if start <= last.end => last.end = last.end.max(end),
            _ => widened.push(start..end),
        }
    }
    widened
}

fn contains(sorted: &[Range<u64>], offset: u64) -> bool {
    let next = sorted.partition_point(|range| range.end <= offset);
    sorted.get(next).is_some_and(|range| range.contains(&offset))
}
