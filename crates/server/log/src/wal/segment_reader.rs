//! Reads the records of a segment in order, from a file or from memory.

use super::{
    format::SEGMENT_HEADER,
    frame::{self, Check, Decoded, Frame},
};
use crate::Head;
use bytes::{Bytes, BytesMut};
use holdfast_os::{DiskError, DiskFile};
use std::sync::Arc;

/// The size of each read.
const CHUNK: usize = 256 << 10;

/// Where the records are stored.
#[derive(Clone, Debug)]
pub(super) enum Source {
    File(Arc<dyn DiskFile>),
    Memory(Bytes),
}

/// What follows in the segment.
#[derive(Debug)]
pub(super) enum Step {
    /// A valid record, and its offset.
    Frame(u64, Frame),
    /// The end of the records.
    End(u64),
    /// Something else, and what is wrong with it.
    Bad(u64, &'static str),
}

/// Reads records one after the other.
#[derive(Debug)]
pub(super) struct Reader {
    source: Source,
    check: Check,
    /// Where the next record begins.
    offset: u64,
    /// Nothing from here on is read.
    limit: u64,
    buffer: Bytes,
}

impl Reader {
    /// Reads from `offset` up to `limit`.
    pub(super) fn new(source: Source, offset: u64, limit: u64, check: Check) -> Self {
        assert!(offset >= SEGMENT_HEADER as u64, "records begin after the header");
        let buffer = match &source {
            Source::File(_) => Bytes::new(),
            Source::Memory(all) => {
                let end = all.len().min(usize::try_from(limit).unwrap_or(usize::MAX));
                let start = end.min(usize::try_from(offset).unwrap_or(usize::MAX));
                all.slice(start..end)
            }
        };
        Self { source, check, offset, limit, buffer }
    }

    /// Where the next record begins.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next record. The reader does not advance when it returns [`Step::End`] or [`Step::Bad`].
    pub(super) fn next(&mut self) -> Result<Step, DiskError> {
        let mut wanted = frame::ALIGN;
        loop {
            if self.buffer.len() < wanted {
                self.fill(wanted)?;
            }
            if self.buffer.is_empty() {
                return Ok(Step::End(self.offset));
            }

            match frame::decode(&self.buffer, self.check) {
                Decoded::Frame(record, size) => {
                    let record_offset = self.offset;
                    self.offset += size as u64;
                    self.buffer = self.buffer.slice(size..);
                    return Ok(Step::Frame(record_offset, record));
                }
                Decoded::Nothing => return Ok(Step::End(self.offset)),
                Decoded::Bad(why) => return Ok(Step::Bad(self.offset, why)),
                Decoded::Needs(size) => {
                    // The buffer was already filled for `wanted` bytes. If that did not supply the record's `size`, the
                    // file ends in the middle of the record.
                    if wanted >= size {
                        return Ok(Step::Bad(self.offset, "it is truncated"));
                    }
                    wanted = size;
                }
            }
        }
    }

    /// Fills the buffer with at least `wanted` bytes, if there are as many.
    fn fill(&mut self, wanted: usize) -> Result<(), DiskError> {
        let Source::File(file) = &self.source else { return Ok(()) };
        let left = usize::try_from(self.limit.saturating_sub(self.offset)).unwrap_or(usize::MAX);
        let size = wanted.max(CHUNK).min(left);
        let mut fresh = BytesMut::zeroed(size);
        let read = file.read_at(self.offset, &mut fresh)?;
        fresh.truncate(read);
        self.buffer = fresh.freeze();
        Ok(())
    }
}

/// Where the records of a segment stop.
#[derive(Debug)]
pub(super) enum Stop {
    /// At zeroes or the end of the file.
    Clean,
    /// At something that is not a record.
    Broken(u64, String),
    /// At a valid record in the wrong place. A crash cannot cause this.
    Misplaced(u64, String),
}

/// Passes every record after `before` to `each`: its offset, the record, and the offset of the next one. Each
/// record is checked against the one before it.
pub(super) fn walk(
    source: Source,
    before: Head,
    check: Check,
    mut each: impl FnMut(u64, &Frame, u64),
) -> Result<Stop, DiskError> {
    let mut reader = Reader::new(source, SEGMENT_HEADER as u64, u64::MAX, check);
    let mut head = before;
    loop {
        match reader.next()? {
            Step::Frame(offset, frame) => {
                if let Err(why) = frame.follows(&head, check) {
                    return Ok(Stop::Misplaced(offset, why));
                }
                head = frame.head();
                each(offset, &frame, reader.offset());
            }
            Step::End(_) => return Ok(Stop::Clean),
            Step::Bad(offset, why) => return Ok(Stop::Broken(offset, why.into())),
        }
    }
}
