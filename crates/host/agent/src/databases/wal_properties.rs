//! What the reader of WAL must do with any archive. A property test runs this, and so does `fuzz/targets/wal_reader.rs`.
//!
//! A tenant's server writes the WAL, and the store may lose or damage any chunk. The reader must never panic, must send exactly
//! the archived bytes, and must not take missing WAL for the end of the archive.

use super::wal_reader::{WalError, WalReader, WalStore};
use holdfast_restic::{Error, WalChunk};
use holdfast_types::{
    Timestamp,
    database::{Lsn, Replay, SEGMENT_BYTES, WalEnd, WalStart},
};

const PAGE_BYTES: usize = 8192;
/// The first bytes of an input choose the archive's shape. The rest is the WAL.
const HEAD_BYTES: usize = 16;
/// The header of a segment's first page, within which no WAL ends.
const SEGMENT_HEADER_BYTES: u64 = 40;
const BASE: WalStart =
    WalStart { series: 1, timeline: 1, lsn: Lsn(SEGMENT_BYTES), finished: Timestamp::ZERO };

/// An archive in memory.
struct Archive {
    /// All WAL from [`BASE`] on.
    wal: Vec<u8>,
    listed: Vec<WalChunk>,
    damaged: Vec<WalChunk>,
    is_intact: bool,
}

/// Builds an archive from any bytes, and restores from it.
///
/// # Panics
/// The reader has broken one of its promises.
pub(super) fn check(input: &[u8]) {
    let Some(([flags, until, cuts @ ..], pages)) = input.split_first_chunk::<HEAD_BYTES>() else { return };
    let archive = Archive::new(wal_of(pages, *flags), cuts);
    if archive.end().0 % SEGMENT_BYTES < SEGMENT_HEADER_BYTES {
        return;
    }

    let until = if flags & 1 == 0 { None } else { Some(Timestamp::from_ms(u64::from(*until))) };
    let known = Some(WalEnd { lsn: archive.end(), at: Timestamp::from_ms(100) });
    let mut reader = WalReader::open(&archive, BASE).expect("the listing does not fail");
    let target = match reader.target(Replay { until, known, stops_at_known: false }) {
        Ok(target) => target,
        Err(WalError::Broken(intact)) => return check_break(&archive, intact),
        Err(error) => return assert!(until.is_some(), "the end of the archive is refused: {error}"),
    };
    assert!(target.record <= target.cut, "PostgreSQL gets the record that it must confirm");
    // The end of a record is rounded up, as the next one would begin there.
    assert!(target.cut.0 <= archive.end().0.next_multiple_of(8), "the cut is within the archive");

    let mut sent = Vec::new();
    if reader.send(target.cut, &mut sent, |_, _| ()).is_ok() {
        assert!(archive.has_all_before(target.cut), "missing WAL has gone unnoticed");
        assert!(sent == archive.stream_to(target.cut), "other bytes were sent than were archived");
    }
}

/// The next restore stops at the break that this one has reported, and gets all commits before it.
fn check_break(archive: &Archive, intact: WalEnd) {
    assert!(!archive.is_intact, "an intact archive is called broken");
    if !archive.has_all_before(intact.lsn) {
        // The search began after an earlier break, which the next restore finds.
        return;
    }

    let mut reader = WalReader::open(archive, BASE).expect("the listing does not fail");
    let target = reader.target(Replay::stopping_at(intact)).expect("the WAL before a break can be replayed");
    assert_eq!(target.cut, intact.lsn);
}

/// Makes bytes into pages with their addresses, so that the reader looks into them. They may straddle two segments.
fn wal_of(pages: &[u8], flags: u8) -> Vec<u8> {
    let straddles = flags >> 1 == 0x7F;
    let mut wal = vec![0; if straddles { SEGMENT_BYTES as usize - PAGE_BYTES } else { 0 }];
    wal.extend_from_slice(pages);

    for (index, page) in wal.chunks_mut(PAGE_BYTES).enumerate() {
        if let Some(address) = page.get_mut(8..16) {
            address.copy_from_slice(&(BASE.lsn.0 + (index * PAGE_BYTES) as u64).to_le_bytes());
        }
    }
    wal
}

impl Archive {
    /// Splits `wal` into chunks. Each byte of `cuts` decides the length of one chunk, and whether that chunk is missing,
    /// damaged or duplicated. When `cuts` is used up, the rest of each segment becomes one intact chunk.
    fn new(wal: Vec<u8>, cuts: &[u8]) -> Self {
        let mut archive = Self { wal, listed: Vec::new(), damaged: Vec::new(), is_intact: true };
        let mut cuts = cuts.iter().copied();
        let mut from = BASE.lsn;
        let mut written = 0;

        while from < archive.end() {
            let cut = cuts.next();
            // Lengths are multiples of 8 bytes, like the records of the WAL.
            let length = cut.map_or(SEGMENT_BYTES, |cut| 8 * (u64::from(cut) + 1));
            let segment_end = from.segment_start().0 + SEGMENT_BYTES;
            let end = (from.0 + length).min(segment_end).min(archive.end().0);
            written += 10;
            let chunk = WalChunk {
                series: BASE.series,
                start: from,
                end: Lsn(end),
                written: Timestamp::from_ms(written),
            };

            match cut.map(|cut| cut % 32) {
                // The chunk is missing.
                Some(31) => archive.is_intact = false,
                // The chunk is listed, but damaged.
                Some(30) => {
                    archive.is_intact = false;
                    archive.listed.push(chunk);
                    archive.damaged.push(chunk);
                }
                // The archiver replaces a small chunk by one that includes it, and may fail to remove the first.
                Some(24..30) => {
                    archive.listed.extend([chunk, WalChunk { start: from.segment_start(), ..chunk }])
                }
                _ => archive.listed.push(chunk),
            }
            from = chunk.end;
        }
        archive.listed.sort_unstable();
        archive
    }

    fn end(&self) -> Lsn {
        Lsn(BASE.lsn.0 + self.wal.len() as u64)
    }

    fn bytes(&self, from: Lsn, to: Lsn) -> &[u8] {
        &self.wal[(from.0 - BASE.lsn.0) as usize..(to.0 - BASE.lsn.0) as usize]
    }

    fn has_all_before(&self, cut: Lsn) -> bool {
        let mut reached = BASE.lsn;
        for chunk in &self.listed {
            if chunk.start <= reached && !self.damaged.contains(chunk) {
                reached = reached.max(chunk.end);
            }
        }
        reached >= cut
    }

    /// What the script is to read.
    fn stream_to(&self, cut: Lsn) -> Vec<u8> {
        let mut stream = Vec::new();
        for start in (BASE.lsn.0..cut.0).step_by(SEGMENT_BYTES as usize).map(Lsn) {
            let bytes = self.bytes(start, cut.min(Lsn(start.0 + SEGMENT_BYTES)));
            stream.extend(format!("{} {}\n", start.file_name(BASE.timeline), bytes.len()).bytes());
            stream.extend_from_slice(bytes);
        }
        stream
    }
}

impl WalStore for Archive {
    fn list_wal(&self) -> Result<Vec<WalChunk>, Error> {
        Ok(self.listed.clone())
    }

    fn read_wal(&self, chunk: WalChunk) -> Result<Vec<u8>, Error> {
        if self.damaged.contains(&chunk) {
            return Err(Error::Damaged { url: "memory".into(), why: "a chunk has changed".into() });
        }
        Ok(self.bytes(chunk.start, chunk.end).to_vec())
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::any};

    proptest::proptest! {
        #[test]
        fn any_archive_is_sent_exactly_or_refused(head in any::<[u8; 16]>(), words in vec(0..300_u32, 0..5000)) {
            let input: Vec<u8> = head.into_iter().chain(words.into_iter().flat_map(u32::to_le_bytes)).collect();
            super::check(&input);
        }
    }
}
