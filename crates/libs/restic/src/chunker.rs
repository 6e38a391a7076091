//! Reads an image in chunks, without its holes, and hashes its content.

use crate::{
    Progress,
    error::{Error, Result},
    format::hash,
    parallel,
};
use holdfast_types::Digest;
use rustic_core::Id;
use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};
use sha2::{Digest as _, Sha256};
use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};
use tokio_util::sync::CancellationToken;

/// The smallest chunk. Larger ones make each changed block cost more.
pub(crate) const CHUNK: usize = 64 << 10;
/// The largest chunk.
pub(crate) const LARGE_CHUNK: u64 = 4 << 20;
/// An image with more chunks than this gets larger ones: the lists of its chunks are held in memory.
const CHUNKS: u64 = 1 << 20;
/// What a thread reads at a time, at least.
const SEGMENT: u64 = 1 << 20;
static ZEROS: [u8; CHUNK] = [0; CHUNK];

/// Blocks of an image stay where they are, so its chunks have one size. The hash of its content depends on that.
pub(crate) fn chunk_size(image: u64) -> u64 {
    let mut chunk = CHUNK as u64;
    while chunk < LARGE_CHUNK && image > chunk * CHUNKS {
        chunk *= 4;
    }
    chunk
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(CHUNK).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

/// What an image holds.
pub(crate) struct Content {
    pub(crate) size: u64,
    /// The offset and the hash of each chunk that is not all zeros, in order.
    pub(crate) chunks: Vec<(u64, Id)>,
}

impl Content {
    /// SHA-256 of the size, and of the offset and the hexadecimal hash of each chunk. Numbers are 8 bytes, big-endian.
    pub(crate) fn digest(&self) -> Digest {
        let mut all = Sha256::new_with_prefix(self.size.to_be_bytes());
        for (offset, id) in &self.chunks {
            all.update(offset.to_be_bytes());
            all.update(id.to_hex().as_str());
        }
        Digest::from_sha256(all.finalize().into())
    }
}

/// The hash that a backup of this file has as its `content`. A hole and zeros count the same.
///
/// # Errors
/// It cannot be read, or `cancel` was cancelled.
pub fn content_hash(image: &Path, cancel: &CancellationToken) -> Result<Digest> {
    let check_cancelled =
        |_: &[(Id, &[u8])]| if cancel.is_cancelled() { Err(Error::Cancelled) } else { Ok(()) };
    Ok(read(image, &|_, _| (), check_cancelled)?.digest())
}

/// Gives `take` all chunks that are not zeros, a few at a time and from several threads.
pub(crate) fn read(
    path: &Path,
    progress: Progress<'_>,
    take: impl Fn(&[(Id, &[u8])]) -> Result<()> + Sync,
) -> Result<Content> {
    read_parts(path, std::slice::from_ref(&(0..u64::MAX)), progress, take)
}

/// Does what [`read`] does, but only within `parts`, which are sorted ranges of whole chunks.
pub(crate) fn read_parts(
    path: &Path,
    parts: &[Range<u64>],
    progress: Progress<'_>,
    take: impl Fn(&[(Id, &[u8])]) -> Result<()> + Sync,
) -> Result<Content> {
    let file = File::open(path).map_err(Error::image(path))?;
    let size = file.metadata().map_err(Error::image(path))?.len();
    let chunk = chunk_size(size) as usize;
    let segments = intersection(&segments(&file, size).map_err(Error::image(path))?, parts);
    let done = AtomicU64::new(0);
    let all = segments.iter().map(|segment| segment.end - segment.start).sum();
    let mut chunks = parallel(&segments, |buffer: &mut Vec<u8>, segment| {
        let length = segment.end - segment.start;
        buffer.resize(length as usize, 0);
        file.read_exact_at(buffer, segment.start).map_err(Error::image(path))?;
        let placed = (segment.start..).step_by(chunk).zip(buffer.chunks(chunk));
        let (offsets, chunks): (Vec<_>, Vec<_>) =
            placed.filter(|(_, chunk)| !is_zero(chunk)).map(|(at, chunk)| (at, (hash(chunk), chunk))).unzip();
        take(&chunks)?;
        progress(done.fetch_add(length, Ordering::Relaxed) + length, all);
        Ok(offsets.into_iter().zip(chunks.into_iter().map(|(id, _)| id)).collect())
    })?;
    chunks.sort_unstable_by_key(|(offset, _)| *offset);
    Ok(Content { size, chunks })
}

/// Where the next data is; `None` if only a hole follows.
pub(crate) fn next_data(file: &File, from: u64) -> io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(from)) {
        Err(Errno::NXIO) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// The parts of a file that may have data, in whole chunks.
fn segments(file: &File, size: u64) -> io::Result<Vec<Range<u64>>> {
    let mut segments = Vec::new();
    let mut end = 0;
    let chunk = chunk_size(size);
    let segment = chunk_size(size).max(SEGMENT);
    while let Some(data) = next_data(file, end)?.filter(|data| *data < size) {
        let start = data - data % chunk;
        end = seek(file, SeekFrom::Hole(data))?.max(data + 1).next_multiple_of(chunk).min(size);
        segments.extend((start..end).step_by(segment as usize).map(|at| at..end.min(at + segment)));
    }
    Ok(segments)
}

/// The ranges that two sorted lists of ranges have in common.
fn intersection(segments: &[Range<u64>], parts: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut common = Vec::new();
    for segment in segments {
        let first = parts.partition_point(|part| part.end <= segment.start);
        for part in parts[first..].iter().take_while(|part| part.start < segment.end) {
            common.push(part.start.max(segment.start)..part.end.min(segment.end));
        }
    }
    common
}
