//! Entries outside of a log directory: how a backup carries them, byte for byte the same from every
//! member.
//!
//! ```text
//! fields   as in a record: kind, index, term, leader, epoch, first event, count
//! chain    [u8;32]
//! length   u32   of the payload
//! payload
//! ```
//!
//! What a record has besides belongs to the directory it lies in: how far *that* log was durable when
//! it was written, its checksum, and padding.

use super::{
    format::{HEAD, get_head, put_head},
    frame::{Check, Frame},
    readable_state::LogDirectory,
    replica::RawEntry,
};
use crate::{EntryHeader, Head, ReadError, Record, entry::FIELDS};
use bytes::{Buf, Bytes};
use holdfast_types::{Index, limits};

/// The size of everything before the payload.
const FRONT: usize = FIELDS + 32 + 4;

/// An entry outside of a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedEntry {
    /// Everything but its payload.
    pub header: EntryHeader,
    /// The payload, encoded for its kind.
    pub payload: Bytes,
}

impl RawEntry {
    /// This entry at the position after `before`.
    pub(crate) fn after(self, before: &Head) -> ExportedEntry {
        let (mut header, _) = self.encode_after(before);
        header.chain = crate::entry::chain(&before.chain, &header.fields(), &self.payload);
        ExportedEntry { header, payload: self.payload }
    }
}

impl ExportedEntry {
    /// The encoded size in bytes.
    pub fn size(&self) -> usize {
        FRONT + self.payload.len()
    }

    /// Encodes the entry.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.header.fields());
        out.extend_from_slice(&self.header.chain);
        let length = u32::try_from(self.payload.len()).expect("a payload is far below 4 GiB");
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&self.payload);
    }

    /// Decodes the next entry from `bytes` without copying its payload. Its position is checked by
    /// [`Self::follows`].
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn take(bytes: &mut Bytes) -> Result<Self, &'static str> {
        if bytes.len() < FRONT {
            return Err("truncated entry");
        }
        let front = bytes.split_to(FRONT);
        let mut header = EntryHeader::from_fields(&front).ok_or("unknown entry kind")?;
        header.chain.copy_from_slice(&front[FIELDS..FIELDS + 32]);
        let length = (&front[FIELDS + 32..]).get_u32_le() as usize;
        if length > limits::BATCH_BYTES {
            return Err("entry too large");
        }
        if length > bytes.len() {
            return Err("truncated entry");
        }
        Ok(Self { header, payload: bytes.split_to(length) })
    }

    /// Checks that the entry follows `before`, by index, event, epoch and hash chain, and returns the head
    /// after it.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn follows(&self, before: &Head) -> Result<Head, String> {
        let frame = self.frame();
        frame.follows(before, Check::Full)?;
        Ok(frame.head())
    }

    /// The entry's events, without copying them.
    ///
    /// # Errors
    /// Their lengths do not add up. Never after [`Self::follows`] was fine.
    pub fn records(&self) -> Result<Vec<Record>, String> {
        let record = |(position, bytes)| Record {
            id: self.header.first.plus(position as u64),
            epoch: self.header.epoch,
            bytes,
        };
        Ok(self.frame().events()?.into_iter().enumerate().map(record).collect())
    }

    fn frame(&self) -> Frame {
        Frame { header: self.header, synced: Index::ZERO, payload: self.payload.clone() }
    }
}

/// The response to a member that lacks entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Export {
    /// Encoded entries, see [`ExportedEntry::put`].
    Entries(Vec<u8>),
    /// This log has a different entry there.
    Differs,
    /// This log ends earlier.
    Short,
}

impl LogDirectory {
    /// The durable entries after `after`, up to `until`: at least one, and about `max_bytes` in total.
    ///
    /// # Errors
    /// The disk failed or what is on it is not what was written.
    pub fn export(&self, after: &Head, until: Index, max_bytes: usize) -> Result<Export, ReadError> {
        if after.index >= until || until > self.tail().index {
            return Ok(Export::Short);
        }
        let mut entries = Vec::new();
        let mut differs = false;
        self.walk(after.index, |head, frame| {
            if head.index <= after.index {
                differs = head.chain != after.chain;
                return !differs;
            }
            let entry = ExportedEntry { header: frame.header, payload: frame.payload.clone() };
            if !entries.is_empty() && entries.len() + entry.size() > max_bytes {
                return false;
            }
            entry.put(&mut entries);
            head.index < until
        })?;
        Ok(if differs { Export::Differs } else { Export::Entries(entries) })
    }
}

impl Head {
    /// The head before the first entry.
    pub const NOTHING: Self = super::format::NOTHING;
    /// The encoded size of a head.
    pub const BYTES: usize = HEAD;

    /// Encodes index, event, term and epoch in little-endian order, followed by the hash chain.
    pub fn to_bytes(&self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        put_head(&mut out, self);
        out
    }

    /// Decodes the result of [`Self::to_bytes`].
    pub fn from_bytes(bytes: &[u8; Self::BYTES]) -> Self {
        get_head(bytes)
    }
}
