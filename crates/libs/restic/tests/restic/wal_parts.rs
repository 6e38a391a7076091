//! What a recovery learns about archived WAL from the names of its chunks.

use holdfast_restic::{WAL_CHUNK_BYTES_MAX, WalChunk, stored_parts};
use holdfast_types::{Timestamp, database::Lsn};

fn chunk(series: u64, start: u64, end: u64, second: u64) -> WalChunk {
    WalChunk { series, start: Lsn(start), end: Lsn(end), written: Timestamp::from_ms(second * 1000) }
}

#[test]
fn parts_end_at_holes_and_claim_no_time_of_an_unfinished_round() {
    let limit = WAL_CHUNK_BYTES_MAX;
    let chunks = [
        chunk(1, 0, 50, 10),
        chunk(1, 0, 90, 12),
        chunk(1, 90, limit, 14),
        chunk(1, limit + 9, limit + 20, 16),
    ];
    let parts = stored_parts(&[&chunks[..], &[chunk(2, limit + 20, limit + 30, 18)]].concat());

    let ends: Vec<_> = parts.iter().map(|part| (part.series, part.end.lsn.0, part.end.at.as_ms())).collect();
    assert_eq!(ends, [(1, limit, 11_000), (1, limit + 20, 15_000), (2, limit + 30, 17_000)]);
}
