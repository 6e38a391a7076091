//! The format in which a move sends an image from one pool to another (`docs/internals/moves.md`).
//!
//! ```text
//! message   "HFMV"  version: u16  length: u16  JSON  checksum: u32
//! record    kind: u8  offset: u64  length: u32  [data]  checksum: u32        the kinds are data, hole and end
//! ```
//! Numbers are big-endian, and checksums are CRC-32C. A round is a message with its [`Header`], records in rising order,
//! and an end record. The checksum of a record covers all records so far. So the receiver writes nothing that is damaged,
//! and notices a missing record at the next one.

use crate::{error::Error, layout::RoundId, sys::field};
use crc32c::{crc32c, crc32c_append};
use holdfast_types::ByteSize;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    io::{self, BufReader, BufWriter, Read, Write},
    ops::Range,
};

const MAGIC: [u8; 4] = *b"HFMV";
const VERSION: u16 = 1;
/// The most JSON in a message.
const MESSAGE_BYTES: usize = 8 << 10;
/// The most bytes of an image that one record describes.
pub(crate) const RECORD_BYTES: usize = 256 << 10;
/// Small records are collected up to this size. Larger ones are not copied.
const BUFFER_BYTES: usize = 64 << 10;

const DATA: u8 = 1;
const HOLE: u8 = 2;
const END: u8 = 3;

/// What turns one content of an image into another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// The content that the round leads to.
    pub id: RoundId,
    /// The content that it must be applied to. `None` stands for an image of zeros.
    pub base: Option<RoundId>,
    /// The length of the image, in bytes.
    pub length: u64,
    /// Whether the sender had barred all writers before. Only such a round can become a volume.
    pub is_last: bool,
}

/// How far a receiver has durably applied a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub round: Round,
    /// The offset in the image at which the round has to go on. It is `None` after the end record.
    pub resume_at: Option<u64>,
}

/// What precedes the records of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub round: Round,
    /// The offset in the image at which the records begin. It is 0 unless the round is resumed.
    pub start: u64,
    /// The bytes of data and holes in the whole round.
    pub total: u64,
    /// The part of `total` that lies before `start`.
    pub skipped: u64,
    /// Whether the sender's image has the mark of guests.
    pub is_marked: bool,
}

/// Why a round was not sent or not received completely.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The connection has failed or ended.
    #[error("the connection was interrupted: {0}")]
    Link(#[from] io::Error),
    /// The other side has sent something that is not allowed. Nothing of that was written.
    #[error("the other node has sent invalid data: {0}")]
    Invalid(&'static str),
    /// The other side speaks another version of the format.
    #[error("the other node uses version {0} of the format of moves, not {VERSION}; upgrade both nodes")]
    Version(u16),
    /// The sender's image does not fit into the planned volume.
    #[error("the image has {length}, but the new volume is planned with only {size}")]
    TooLarge {
        /// The length of the sender's image.
        length: ByteSize,
        /// The planned size.
        size: ByteSize,
    },
    /// This side's pool has failed.
    #[error(transparent)]
    Pool(#[from] Error),
}

/// A checked record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Record<'a> {
    Data { offset: u64, bytes: &'a [u8] },
    Hole(Range<u64>),
    End,
}

/// Writes the records of a round.
pub(crate) struct Writer<W: Write> {
    output: BufWriter<W>,
    checksum: u32,
}

/// Reads and checks the records of a round.
pub(crate) struct Reader<R> {
    input: BufReader<R>,
    checksum: u32,
    /// The part of the image in which the next record must lie.
    allowed: Range<u64>,
    buffer: Vec<u8>,
}

/// Sends a message.
///
/// # Errors
///
/// The connection fails, or the message has more than 8 KiB.
pub fn write_message(mut output: impl Write, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    if json.len() > MESSAGE_BYTES {
        return Err(io::Error::other("the message is too long"));
    }

    let mut bytes = MAGIC.to_vec();
    bytes.extend(VERSION.to_be_bytes());
    bytes.extend((json.len() as u16).to_be_bytes());
    bytes.extend(&json);
    bytes.extend(crc32c(&json).to_be_bytes());
    output.write_all(&bytes)
}

/// Receives a message, and reads nothing beyond it.
///
/// # Errors
///
/// [`TransferError::Link`], [`TransferError::Version`] or [`TransferError::Invalid`].
pub fn read_message<T: DeserializeOwned>(mut input: impl Read) -> Result<T, TransferError> {
    let head: [u8; 8] = read_array(&mut input)?;
    if field(&head, 0) != MAGIC {
        return Err(TransferError::Invalid("it is not a message of a move"));
    }
    let version = u16::from_be_bytes(field(&head, 4));
    if version != VERSION {
        return Err(TransferError::Version(version));
    }
    let length = usize::from(u16::from_be_bytes(field(&head, 6)));
    if length > MESSAGE_BYTES {
        return Err(TransferError::Invalid("a message is too long"));
    }

    let mut json = vec![0; length];
    input.read_exact(&mut json)?;
    if u32::from_be_bytes(read_array(&mut input)?) != crc32c(&json) {
        return Err(TransferError::Invalid("the checksum of a message is wrong"));
    }
    serde_json::from_slice(&json).map_err(|_| TransferError::Invalid("a message is malformed"))
}

impl<W: Write> Writer<W> {
    pub(crate) fn new(output: W, header: &Header) -> Self {
        Self { output: BufWriter::with_capacity(BUFFER_BYTES, output), checksum: first_checksum(header) }
    }

    pub(crate) fn data(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.record(DATA, offset, bytes.len(), bytes)
    }

    pub(crate) fn hole(&mut self, offset: u64, length: usize) -> io::Result<()> {
        self.record(HOLE, offset, length, &[])
    }

    pub(crate) fn end(mut self) -> io::Result<()> {
        self.record(END, 0, 0, &[])?;
        self.output.flush()
    }

    fn record(&mut self, kind: u8, offset: u64, length: usize, bytes: &[u8]) -> io::Result<()> {
        let mut head = [kind; 13];
        head[1..9].copy_from_slice(&offset.to_be_bytes());
        head[9..].copy_from_slice(&(length as u32).to_be_bytes());
        self.checksum = crc32c_append(crc32c_append(self.checksum, &head), bytes);

        self.output.write_all(&head)?;
        self.output.write_all(bytes)?;
        self.output.write_all(&self.checksum.to_be_bytes())
    }
}

impl<R: Read> Reader<R> {
    /// It may read beyond the end record, so the sender must wait for a request after that.
    pub(crate) fn new(input: R, header: &Header) -> Self {
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            checksum: first_checksum(header),
            allowed: header.start..header.round.length,
            buffer: vec![0; RECORD_BYTES],
        }
    }

    pub(crate) fn next_record(&mut self) -> Result<Record<'_>, TransferError> {
        let head: [u8; 13] = read_array(&mut self.input)?;
        let kind = head[0];
        let offset = u64::from_be_bytes(field(&head, 1));
        let length = u32::from_be_bytes(field(&head, 9)) as usize;
        if length > RECORD_BYTES {
            return Err(TransferError::Invalid("a record is too long"));
        }

        let data_length = if kind == DATA { length } else { 0 };
        let bytes = &mut self.buffer[..data_length];
        self.input.read_exact(bytes)?;
        self.checksum = crc32c_append(crc32c_append(self.checksum, &head), bytes);
        if u32::from_be_bytes(read_array(&mut self.input)?) != self.checksum {
            return Err(TransferError::Invalid("the checksum of a record is wrong"));
        }
        if kind == END {
            return Ok(Record::End);
        }

        let end = offset.saturating_add(length as u64);
        if length == 0 || offset < self.allowed.start || end > self.allowed.end {
            return Err(TransferError::Invalid("a record is empty, out of order, or outside of the image"));
        }
        self.allowed.start = end;
        match kind {
            DATA => Ok(Record::Data { offset, bytes }),
            HOLE => Ok(Record::Hole(offset..end)),
            _ => Err(TransferError::Invalid("a record is of an unknown kind")),
        }
    }
}

/// Ties the records to their header.
fn first_checksum(header: &Header) -> u32 {
    crc32c([header.round.id.0, header.start].map(u64::to_be_bytes).as_flattened())
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Round = Round { id: RoundId(7), base: None, length: 100, is_last: false };
    const HEADER: Header = Header { round: ROUND, start: 10, total: 0, skipped: 0, is_marked: false };

    /// A round with a record of data at each of these offsets.
    fn encode(offsets: &[u64]) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_message(&mut bytes, &HEADER).unwrap();
        let mut writer = Writer::new(&mut bytes, &HEADER);
        for &offset in offsets {
            writer.data(offset, b"data").unwrap();
        }
        writer.end().unwrap();
        bytes
    }

    /// Reads a round to its end record, and counts the records before that.
    fn decode(mut bytes: &[u8]) -> Result<usize, TransferError> {
        let header = read_message(&mut bytes)?;
        let mut reader = Reader::new(bytes, &header);
        let mut count = 0;
        while reader.next_record()? != Record::End {
            count += 1;
        }
        Ok(count)
    }

    #[test]
    fn stream_that_ends_early_is_never_complete() {
        let bytes = encode(&[10, 96]);
        assert_eq!(decode(&bytes).unwrap(), 2);
        for length in 0..bytes.len() {
            assert!(matches!(decode(&bytes[..length]), Err(TransferError::Link(_))), "{length}");
        }
    }

    #[test]
    fn every_changed_byte_is_noticed() {
        let bytes = encode(&[10, 96]);
        for index in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[index] ^= 1;
            assert!(decode(&damaged).is_err(), "{index}");
        }
    }

    #[test]
    fn missing_record_is_noticed() {
        let mut bytes = encode(&[10, 96]);
        let end_record = bytes.len() - 17;
        bytes.drain(end_record - 21..end_record);
        assert!(matches!(decode(&bytes), Err(TransferError::Invalid(_))));
    }

    #[test]
    fn records_must_rise_within_the_image() {
        for offsets in [&[9][..], &[97], &[u64::MAX], &[20, 23], &[50, 20]] {
            assert!(matches!(decode(&encode(offsets)), Err(TransferError::Invalid(_))), "{offsets:?}");
        }
    }

    #[test]
    fn other_versions_and_long_messages_are_refused() {
        assert!(matches!(decode(b"HFMV\0\x02\0\0"), Err(TransferError::Version(2))));
        assert!(matches!(decode(b"HFMV\0\x01\xff\xff"), Err(TransferError::Invalid(_))));
    }
}
