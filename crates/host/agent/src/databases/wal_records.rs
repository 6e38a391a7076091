//! Finds the ends of records and the times of commits in the WAL of PostgreSQL. Pure.
//!
//! The layout is that of `xlog_internal.h`, `xlogrecord.h` and `xact.h`, on little-endian machines. PostgreSQL's own
//! `recovery_target_time` stops only at the next commit, and so replays a `DROP DATABASE` that began after that time.

use holdfast_types::database::{Lsn, SEGMENT_BYTES};

const PAGE_BYTES: usize = 8192;
/// The size of a page's header.
const PAGE_HEADER_BYTES: usize = 24;
/// The size of the longer header that the first page of a segment has.
const FIRST_PAGE_HEADER_BYTES: usize = 40;
const RECORD_HEADER_BYTES: usize = 24;
/// Enough of a record for the time of a commit.
const HEAD_BYTES: usize = 48;
const XLP_FIRST_IS_CONTRECORD: u8 = 1;
const RM_XACT_ID: u8 = 1;
const XLOG_XACT_OPMASK: u8 = 0x70;
/// `XLOG_XACT_COMMIT` and `XLOG_XACT_COMMIT_PREPARED`.
const COMMITS: [u8; 2] = [0x00, 0x30];
/// PostgreSQL counts from the year 2000.
const EPOCH_MICROSECONDS: u64 = 946_684_800_000_000;

/// A complete record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WalRecord {
    pub(super) end: Lsn,
    /// For a commit: its time, in microseconds since 1970.
    pub(super) commit: Option<u64>,
}

/// Reads consecutive segments.
#[derive(Default)]
pub(super) struct Records {
    /// The first bytes of the record that is being read; `None` if it began before the first segment.
    head: Option<Vec<u8>>,
}

impl Records {
    /// Visits the records that end in a segment. Only the last segment may be incomplete.
    pub(super) fn read(&mut self, start: Lsn, segment: &[u8], mut visit: impl FnMut(WalRecord)) {
        for (index, page) in segment.chunks(PAGE_BYTES).enumerate() {
            let start = Lsn(start.0 + (index * PAGE_BYTES) as u64);
            if is_page_at(start, page) {
                let _is_cut = self.read_page(start.0, page, &mut visit);
            }
        }
    }

    /// Visits the records that end in the page at the position `start`. Returns `None` if the page is cut short or has
    /// no further record.
    fn read_page(&mut self, start: u64, page: &[u8], visit: &mut impl FnMut(WalRecord)) -> Option<()> {
        let is_first_page = start.is_multiple_of(SEGMENT_BYTES);
        let mut offset = if is_first_page { FIRST_PAGE_HEADER_BYTES } else { PAGE_HEADER_BYTES };

        // The page's header tells whether the page continues a record. The previous page cannot tell, because a crash
        // can leave its last record unfinished.
        const FLAGS_OFFSET: usize = 2;
        const REMAINING_LENGTH_OFFSET: usize = 16;
        let flags = page.get(FLAGS_OFFSET)?;
        let remaining_length = length_at(page, REMAINING_LENGTH_OFFSET)?;
        let is_continuation = flags & XLP_FIRST_IS_CONTRECORD != 0;
        let mut continued_length = is_continuation.then_some(remaining_length);

        loop {
            let length = match continued_length.take() {
                Some(length) => length,
                // A new record begins here.
                None => {
                    self.head = Some(Vec::with_capacity(HEAD_BYTES));
                    // A length too small for a record means padding, which fills a segment after a WAL switch.
                    length_at(page, offset).filter(|length| *length >= RECORD_HEADER_BYTES)?
                }
            };

            // Keep only the first bytes of the record, which are enough to find the time of a commit.
            let part = page.get(offset..page.len().min(offset + length))?;
            if let Some(head) = &mut self.head {
                let missing_bytes = HEAD_BYTES - head.len();
                head.extend_from_slice(&part[..part.len().min(missing_bytes)]);
            }
            let continues_on_next_page = part.len() < length;
            if continues_on_next_page {
                return Some(());
            }

            // Records are aligned to 8 bytes.
            offset = (offset + length).next_multiple_of(8);
            visit(WalRecord {
                end: Lsn(start + offset as u64),
                commit: self.head.as_deref().and_then(commit_time),
            });
        }
    }
}

/// Whether bytes begin with the header of the page at this position. After a switch, a segment may have older pages.
pub(super) fn is_page_at(start: Lsn, bytes: &[u8]) -> bool {
    bytes.get(8..16) == Some(&start.0.to_le_bytes())
}

fn length_at(page: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*page.get(at..)?.first_chunk()?) as usize)
}

fn commit_time(head: &[u8]) -> Option<u64> {
    if *head.get(17)? != RM_XACT_ID || !COMMITS.contains(&(head[16] & XLOG_XACT_OPMASK)) {
        return None;
    }
    // The headers of the origin and of the top transaction may come before that of the data, which is short or long.
    let mut at = RECORD_HEADER_BYTES;
    let data = loop {
        match head.get(at)? {
            255 => break at + 2,
            254 => break at + 5,
            253 => at += 3,
            252 => at += 5,
            _ => return None,
        }
    };
    u64::from_le_bytes(*head.get(data..)?.first_chunk()?).checked_add(EPOCH_MICROSECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(segment: &[u8]) -> Vec<WalRecord> {
        let mut all = Vec::new();
        Records::default().read(Lsn(0), segment, |record| all.push(record));
        all
    }

    #[test]
    fn commit_across_pages_counts_only_when_it_is_continued() {
        let mut wal = vec![0; PAGE_BYTES + 56];
        let mut put = |at: usize, bytes: &[u8]| wal[at..at + bytes.len()].copy_from_slice(bytes);
        put(40, &8144_u32.to_le_bytes());
        put(8184, &34_u32.to_le_bytes());
        put(PAGE_BYTES + 2, &[XLP_FIRST_IS_CONTRECORD]);
        put(PAGE_BYTES + 8, &PAGE_BYTES.to_le_bytes());
        put(PAGE_BYTES + 16, &26_u32.to_le_bytes());
        put(PAGE_BYTES + 24 + 9, &[RM_XACT_ID]);
        put(PAGE_BYTES + 24 + 16, &[255, 8, 7]);
        let first = WalRecord { end: Lsn(8184), commit: None };
        assert_eq!(read(&wal), [first, WalRecord { end: Lsn(8248), commit: Some(EPOCH_MICROSECONDS + 7) }]);
        assert_eq!(read(&wal[..PAGE_BYTES + 48]), [first]);
        wal[PAGE_BYTES + 2] = 0;
        assert_eq!(read(&wal), [first]);
    }

    proptest::proptest! {
        #[test]
        fn records_of_any_bytes_are_in_order(words in proptest::collection::vec(0..300_u32, 0..5000)) {
            let wal: Vec<u8> = [0; 4].into_iter().chain(words).flat_map(u32::to_le_bytes).collect();
            assert!(read(&wal).is_sorted_by_key(|record| record.end));
        }
    }
}
