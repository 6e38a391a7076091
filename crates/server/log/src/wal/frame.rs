//! How an entry lies on disk.
//!
//! ```text
//! length   u32   bytes after the checksum, padding left out; 0 where nothing was written yet
//! checksum u32   crc32c over the length and everything after the checksum
//! fields         kind u8, index u64, term u64, leader u128, epoch u64, first event u64, count u32
//! synced   u64   the last index that was durable when this entry was written
//! chain  [u8;32] sha256 over the chain before, the fields and the payload
//! payload        for a batch: each event after its length as u32
//! padding        zeroes up to a multiple of 8
//! ```
//!
//! All numbers are little-endian. Records begin at multiples of 8, so that a search for records
//! behind damage has few places to look at.

use crate::entry::{self, Chain, EntryHeader, FIELDS, FRAME, Kind};
use bytes::Bytes;
use holdfast_types::{Index, limits};

/// The alignment of records.
pub(super) const ALIGN: usize = 8;
const PREFIX: usize = 8;
const SYNCED: usize = PREFIX + FIELDS;
const CHAIN: usize = SYNCED + 8;

/// Whether checksums are verified. Only the simulator ignores them, to prove that they are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    /// The checksum must match.
    Full,
    /// The checksum need not match.
    Ignored,
}

/// A record of the log.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub header: EntryHeader,
    /// The last durable entry when the record was written.
    pub synced: Index,
    pub payload: Bytes,
}

/// What is found at an offset.
#[derive(Debug)]
pub(super) enum Decoded {
    /// A complete record, and its size including padding.
    Frame(Frame, usize),
    /// No record: the length is zero.
    Nothing,
    /// An incomplete record that needs this many bytes in total.
    Needs(usize),
    /// Something else.
    Bad(&'static str),
}

/// The size of a record including padding.
pub(super) const fn padded(unpadded: usize) -> usize {
    unpadded.next_multiple_of(ALIGN)
}

/// Appends a record to `buffer`. `put` writes the payload; the hash chain is computed and set in the header.
pub(super) fn encode(
    buffer: &mut Vec<u8>,
    header: &mut EntryHeader,
    synced: Index,
    before: &Chain,
    put: impl FnOnce(&mut Vec<u8>),
) {
    let start = buffer.len();
    assert!(start.is_multiple_of(ALIGN), "records are aligned");
    buffer.resize(start + FRAME, 0);
    put(buffer);
    let end = buffer.len();
    let fields = header.fields();
    header.chain = entry::chain(before, &fields, &buffer[start + FRAME..end]);
    let record = &mut buffer[start..end];
    let length = u32::try_from(record.len() - PREFIX).expect("a record is far below 4 GiB");
    record[..4].copy_from_slice(&length.to_le_bytes());
    record[PREFIX..SYNCED].copy_from_slice(&fields);
    record[SYNCED..CHAIN].copy_from_slice(&synced.get().to_le_bytes());
    record[CHAIN..FRAME].copy_from_slice(&header.chain);
    let checksum = checksum(record);
    record[4..8].copy_from_slice(&checksum.to_le_bytes());
    buffer.resize(start + padded(end - start), 0);
}

fn checksum(record: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&record[..4]), &record[PREFIX..])
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("a range of four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("a range of eight bytes"))
}

/// Decodes the record at the start of `buffer`.
pub(super) fn decode(buffer: &Bytes, check: Check) -> Decoded {
    // Zero bytes are the unused space after the last record.
    if buffer.len() < PREFIX {
        return if buffer.iter().all(|byte| *byte == 0) { Decoded::Nothing } else { Decoded::Needs(FRAME) };
    }

    let length = u32_at(buffer, 0) as usize;
    if length == 0 {
        return Decoded::Nothing;
    }
    let size = length + PREFIX;
    if size < FRAME {
        return Decoded::Bad("record too short");
    }
    if size > limits::BATCH_BYTES {
        return Decoded::Bad("record too large");
    }
    if buffer.len() < padded(size) {
        return Decoded::Needs(padded(size));
    }

    if check == Check::Full && u32_at(buffer, 4) != checksum(&buffer[..size]) {
        return Decoded::Bad("checksum mismatch");
    }
    // The checksum does not cover the padding, which must be zero.
    if buffer[size..padded(size)].iter().any(|byte| *byte != 0) {
        return Decoded::Bad("non-zero padding after the record");
    }

    match header(buffer) {
        None => Decoded::Bad("unknown record kind"),
        Some(header) => {
            let synced = Index::new(u64_at(buffer, SYNCED));
            Decoded::Frame(Frame { header, synced, payload: buffer.slice(FRAME..size) }, padded(size))
        }
    }
}

fn header(bytes: &[u8]) -> Option<EntryHeader> {
    let mut header = EntryHeader::from_fields(&bytes[PREFIX..SYNCED])?;
    header.chain.copy_from_slice(&bytes[CHAIN..FRAME]);
    Some(header)
}

/// Whether a record of an entry in `range` may begin here. A cheap filter before [`decode`].
pub(super) fn may_begin(bytes: &[u8], range: &std::ops::RangeInclusive<u64>) -> bool {
    bytes.len() >= FRAME
        && Kind::from_code(bytes[PREFIX]).is_some()
        && range.contains(&u64_at(bytes, PREFIX + 1))
        && (FRAME..=limits::BATCH_BYTES).contains(&(u32_at(bytes, 0) as usize + PREFIX))
}

impl Frame {
    /// Checks that this record is a valid continuation of a log that ends at `before`.
    pub(super) fn follows(&self, before: &crate::Head, check: Check) -> Result<(), String> {
        let header = &self.header;
        if header.index != before.index.next() {
            return Err(format!("it has index {}, expected {}", header.index, before.index.next()));
        }
        if header.first != before.event.next() {
            return Err(format!("it begins at event {}, expected {}", header.first, before.event.next()));
        }

        let chain = entry::chain(&before.chain, &header.fields(), &self.payload);
        if check == Check::Full && header.chain != chain {
            return Err("its hash does not chain to the entry before it".into());
        }
        if header.epoch < before.epoch || header.term < before.term {
            return Err(format!(
                "its epoch {} or term {} is lower than before it",
                header.epoch, header.term
            ));
        }

        let has_right_count = match header.kind {
            Kind::Batch => header.count > 0,
            // A proposal that takes effect at this position must have events. Any other proposal must have none.
            Kind::Proposal => entry::takes_effect(&self.payload, before)? == (header.count > 0),
            Kind::Blank | Kind::Membership | Kind::Epoch => header.count == 0,
        };
        if !has_right_count {
            return Err("it has the wrong number of events for its kind and position".into());
        }

        // Finally, the payload must decode into events.
        self.events().map(|_| ())
    }

    /// The head after it.
    pub(super) fn head(&self) -> crate::Head {
        self.header.head()
    }

    /// The frame's events, without copying them; none for other kinds of entries and for void proposals.
    pub(super) fn events(&self) -> Result<Vec<Bytes>, String> {
        let events = match self.header.kind {
            Kind::Batch => entry::events_in(&self.payload, 0)?,
            Kind::Proposal if self.header.count > 0 => entry::events_in(&self.payload, entry::PROPOSAL)?,
            _ => return Ok(Vec::new()),
        };
        let length_mismatch = || entry::LENGTH_MISMATCH.to_string();
        if events.len() != self.header.count as usize { Err(length_mismatch()) } else { Ok(events) }
    }
}
