//! The archived WAL of a database, in the folder `wal` of its repository. restic does not look there.
//!
//! A chunk is compressed with zstd and encrypted with the repository's key, together with its name. The name says where the
//! bytes belong, so a listing is the whole index. Chunks may overlap, and none is ever overwritten.

use crate::{Repository, error::Result, format::ZSTD_LEVEL, objects::Kind, parallel};
use holdfast_types::{
    DurationMs, Timestamp,
    database::{Lsn, SEGMENT_BYTES, StoredWal, WalEnd},
};
use rustic_core::Id;

/// No chunk crosses a multiple of this, and so none crosses a segment.
pub const WAL_CHUNK_BYTES_MAX: u64 = 8 << 20;
/// The time between the archiver's look at the end of the WAL and its look at the clock is taken to be shorter than this.
const STAMP_DELAY_MAX: DurationMs = DurationMs::from_secs(1);

/// A chunk that is compressed and encrypted, and ready for the store.
pub struct SealedWal {
    chunk: WalChunk,
    bytes: Vec<u8>,
}

/// A range of the WAL within one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WalChunk {
    /// The series that it belongs to.
    pub series: u64,
    /// The position of its first byte.
    pub start: Lsn,
    /// The position after its last byte.
    pub end: Lsn,
    /// All WAL before `end` had been written by this time.
    pub written: Timestamp,
}

impl WalChunk {
    fn name(self) -> [u8; 32] {
        let parts = [self.series, self.start.0, self.end.0, self.written.as_ms()].map(u64::to_be_bytes);
        parts.as_flattened().try_into().expect("four numbers have 32 bytes")
    }

    fn id(self) -> Id {
        Id::new(self.name())
    }

    fn of(id: &Id) -> Option<Self> {
        let hex = id.to_hex();
        let name = hex.as_str();
        let start = Lsn(name_part(name, 1)?);
        let end = Lsn(name_part(name, 2)?);
        let chunk = Self {
            series: name_part(name, 0)?,
            start,
            end,
            written: Timestamp::from_ms(name_part(name, 3)?),
        };
        (start < end && end.0 - start.segment_start().0 <= SEGMENT_BYTES).then_some(chunk)
    }
}

/// Parses one of the four numbers in the hexadecimal name of a chunk.
fn name_part(name: &str, index: usize) -> Option<u64> {
    u64::from_str_radix(&name[index * 16..][..16], 16).ok()
}

impl Repository {
    /// Compresses and encrypts a chunk. It does not ask the store, so it can run while the chunk before is uploaded.
    pub fn seal_wal(&self, chunk: WalChunk, bytes: &[u8]) -> SealedWal {
        let mut plain = zstd::bulk::compress(bytes, ZSTD_LEVEL).expect("compression in memory does not fail");
        plain.extend(chunk.name());
        SealedWal { chunk, bytes: self.key.seal(&plain) }
    }

    /// Stores a chunk durably.
    ///
    /// # Errors
    /// The store fails, or no longer has this repository: a disk may have been unmounted, or a bucket emptied.
    pub fn add_wal(&self, sealed: SealedWal) -> Result<()> {
        self.check_presence()?;
        self.objects.put(Kind::Wal, &sealed.chunk.id(), sealed.bytes)?;
        // The chunk may have gone into the empty mount point.
        self.check_presence()
    }

    /// The bytes of a chunk.
    ///
    /// # Errors
    /// [`crate::Error::Damaged`] if it is gone, changed or renamed. The store may fail.
    pub fn read_wal(&self, chunk: WalChunk) -> Result<Vec<u8>> {
        let length = (chunk.end.0 - chunk.start.0) as usize;
        let plain = self.key.open(&self.objects.get_unchecked(Kind::Wal, &chunk.id())?);
        let packed = plain.as_ref().and_then(|plain| plain.strip_suffix(&chunk.name()));
        let bytes = packed.and_then(|packed| zstd::bulk::decompress(packed, length).ok());
        bytes.filter(|bytes| bytes.len() == length).ok_or_else(|| {
            self.objects.damaged(format!("the WAL at {} failed its integrity check", chunk.start))
        })
    }

    /// All chunks, by series and position.
    ///
    /// # Errors
    /// The store fails, or no longer has this repository.
    pub fn list_wal(&self) -> Result<Vec<WalChunk>> {
        let listed = self.objects.list(Kind::Wal)?;
        self.check_presence()?;
        Ok(listed.keys().filter_map(WalChunk::of).collect())
    }

    /// Removes a chunk, unless the store forbids that.
    ///
    /// # Errors
    /// The store fails.
    pub fn remove_wal(&self, chunk: WalChunk) -> Result<()> {
        self.objects.try_remove(Kind::Wal, &chunk.id()).map(drop)
    }

    /// Removes the WAL that no backup from `since` or later can replay. Series from `open` on may still get a backup.
    ///
    /// # Errors
    /// The store fails.
    pub fn prune_wal(&self, since: Timestamp, open: Option<u64>) -> Result<()> {
        let mut chunks = self.list_wal()?;
        if chunks.is_empty() {
            return Ok(());
        }

        let starts: Vec<_> =
            self.list()?.iter().filter(|backup| backup.at >= since).filter_map(|backup| backup.wal).collect();
        // Only the chunks to remove stay in the list.
        chunks.retain(|chunk| {
            let starts_in_series = starts.iter().filter(|start| start.series == chunk.series);
            match starts_in_series.map(|start| start.lsn).min() {
                Some(first_needed) => chunk.end <= first_needed,
                None => open.is_none_or(|open| chunk.series < open),
            }
        });
        parallel(&chunks, |(): &mut (), chunk| self.remove_wal(*chunk).map(|()| Vec::<()>::new())).map(drop)
    }
}

/// Joins chunks, which are ordered by series and position, into the parts that have no hole.
pub fn stored_parts(chunks: &[WalChunk]) -> Vec<StoredWal> {
    let mut parts: Vec<StoredWal> = Vec::new();
    for chunk in chunks {
        // A chunk that was cut at the size limit has the time of later WAL, which may never have arrived.
        let mut at = Timestamp::ZERO;
        if !chunk.end.0.is_multiple_of(WAL_CHUNK_BYTES_MAX) {
            at = chunk.written.minus(STAMP_DELAY_MAX);
        }

        match parts.last_mut() {
            Some(part) if part.series == chunk.series && chunk.start <= part.end.lsn => {
                part.end = WalEnd { lsn: part.end.lsn.max(chunk.end), at: part.end.at.max(at) };
            }
            _ => parts.push(StoredWal {
                series: chunk.series,
                start: chunk.start,
                end: WalEnd { lsn: chunk.end, at },
            }),
        }
    }
    parts
}
