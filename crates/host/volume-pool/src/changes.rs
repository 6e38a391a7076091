//! Finds what differs between two snapshots of a volume, without reading their data.
//!
//! An extent that a snapshot refers to is never overwritten. So where two images refer to the same place of the same
//! extent, they hold the same bytes. Everything else counts as changed, unless both images have a hole there.
//!
//! - Extents are not filtered by their age. That would miss trimmed blocks, and all changes after a rollback.
//! - Both maps are read afresh for each comparison, because a balance or a shrinking pool changes addresses.
//! - A balance during the comparison makes equal blocks look changed, but not the reverse. Even if it gives one extent
//!   the former address of another, it keeps their generations, and a block that was written after a snapshot has a later
//!   generation than all blocks in that snapshot.

use crate::{
    btrfs::{self, Extent, Extents},
    ext4::BLOCK,
    limits,
};
use rustix::{fs::SeekFrom, io::Errno};
use std::{fs::File, io, ops::Range};

/// Sorted ranges, of which there are never more than `limit`.
struct Ranges {
    ranges: Vec<Range<u64>>,
    limit: usize,
    /// Ranges are merged if at most so many bytes lie between them.
    gap: u64,
}

/// The extents of an image, read from its start to its end.
struct Cursor<'a> {
    extents: Extents<'a>,
    current: Option<Extent>,
}

/// What an image holds from some offset up to `end`.
struct Span {
    end: u64,
    /// `None` in a hole.
    source: Option<btrfs::Source>,
}

/// Returns the byte ranges of `new` outside of which it reads the same as `base`.
///
/// Both are images of one volume in one pool: two snapshots in either order, or a snapshot and the unmounted volume. If
/// `base` is shorter, it counts as extended with zeros.
///
/// The ranges are sorted, do not touch each other, and lie within the length of `new`. They begin and end at multiples
/// of 4 KiB, or at the end of `new`. They may include holes of `new`, and blocks that have not changed: after a balance,
/// or where nearby ranges were merged to keep their number within a limit.
///
/// # Errors
///
/// If the files are not in the same btrfs, as with a plain image, or the process may not read the trees of btrfs.
pub fn changed_ranges(base: &File, new: &File) -> io::Result<Vec<Range<u64>>> {
    if btrfs::sysfs_dir(base)? != btrfs::sysfs_dir(new)? {
        return Err(io::Error::new(io::ErrorKind::CrossesDevices, "the images are not in the same pool"));
    }

    // Cached writes have no extents yet.
    base.sync_data()?;
    new.sync_data()?;

    let length = new.metadata()?.len();
    let mut base_cursor = Cursor::new(base)?;
    let mut new_cursor = Cursor::new(new)?;
    let mut changed = Ranges::new(limits::CHANGED_RANGES);
    let mut offset = 0;
    while offset < length {
        let before = base_cursor.span_at(offset)?;
        let after = new_cursor.span_at(offset)?;
        let end = before.end.min(after.end).min(length);
        if before.source != after.source {
            changed.push(offset..end);
        }
        offset = end;
    }
    Ok(changed.ranges)
}

/// Returns sorted byte ranges of an image outside of which it has only holes. It may be a plain image.
pub(crate) fn data_ranges(image: &File) -> io::Result<Vec<Range<u64>>> {
    let mut data = Ranges::new(limits::CHANGED_RANGES);
    let mut end = 0;
    while let Some(start) = next_data(image, end)? {
        end = rustix::fs::seek(image, SeekFrom::Hole(start))?;
        data.push(start..end);
    }
    Ok(data.ranges)
}

/// The offset of the first data at or after `from`; `None` if only a hole follows.
pub(crate) fn next_data(image: &File, from: u64) -> io::Result<Option<u64>> {
    match rustix::fs::seek(image, SeekFrom::Data(from)) {
        Err(Errno::NXIO) => Ok(None),
        found => Ok(Some(found?)),
    }
}

impl<'a> Cursor<'a> {
    fn new(image: &'a File) -> io::Result<Self> {
        let mut extents = Extents::of(image)?;
        let current = extents.next_extent()?;
        Ok(Self { extents, current })
    }

    /// The offset must not be lower than in the call before.
    fn span_at(&mut self, offset: u64) -> io::Result<Span> {
        while let Some(extent) = &self.current {
            if offset < extent.range.start {
                return Ok(Span { end: extent.range.start, source: None });
            }
            if offset < extent.range.end {
                return Ok(Span { end: extent.range.end, source: Some(extent.source) });
            }
            self.current = self.extents.next_extent()?;
        }
        Ok(Span { end: u64::MAX, source: None })
    }
}

impl Ranges {
    fn new(limit: usize) -> Self {
        Self { ranges: Vec::new(), limit, gap: 0 }
    }

    /// Adds a range that lies after all others.
    fn push(&mut self, range: Range<u64>) {
        self.append(range);
        while self.ranges.len() > self.limit {
            self.gap = (self.gap * 2).max(BLOCK);
            for range in std::mem::take(&mut self.ranges) {
                self.append(range);
            }
        }
    }

    fn append(&mut self, range: Range<u64>) {
        match self.ranges.last_mut() {
            Some(last) if range.start - last.end <= self.gap => last.end = range.end,
            _ => self.ranges.push(range),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_ranges_are_merged_above_the_limit() {
        let mut changed = Ranges::new(3);
        for block in [0, 1, 3, 100] {
            changed.push(block * BLOCK..(block + 1) * BLOCK);
        }
        assert_eq!(changed.ranges, [0..2 * BLOCK, 3 * BLOCK..4 * BLOCK, 100 * BLOCK..101 * BLOCK]);

        for block in [104, 1000] {
            changed.push(block * BLOCK..(block + 1) * BLOCK);
        }
        assert_eq!(changed.ranges, [0..4 * BLOCK, 100 * BLOCK..105 * BLOCK, 1000 * BLOCK..1001 * BLOCK]);
    }
}
