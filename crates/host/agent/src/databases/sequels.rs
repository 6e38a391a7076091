//! Reads the WAL of a database across promotions, as if it were one series.
//!
//! The archive of a promoted standby begins before its fork. From there on the former primary's is not read, since that may
//! have WAL which the standby never got.

use super::wal_reader::WalStore;
use holdfast_restic::{Error, WalChunk};
use holdfast_types::database::{Lsn, WalSequel};

/// A series and those that continue it. All chunks appear under the number of the first series.
pub(super) struct ContinuedWal<'a> {
    /// In the order of their starts. There is at least one.
    parts: Vec<Part<'a>>,
    sequels: Vec<&'a WalSequel>,
}

struct Part<'a> {
    store: &'a dyn WalStore,
    series: u64,
    start: Lsn,
}

impl<'a> ContinuedWal<'a> {
    pub(super) fn new(store: &'a dyn WalStore, series: u64) -> Self {
        Self { parts: vec![Part { store, series, start: Lsn(0) }], sequels: Vec::new() }
    }

    pub(super) fn continue_in(&mut self, store: &'a dyn WalStore, sequel: &'a WalSequel) {
        self.parts.push(Part { store, series: sequel.series, start: sequel.start });
        self.sequels.push(sequel);
    }

    /// The index of the part from which a chunk is read. No chunk crosses a segment, and parts begin with one.
    fn part_of(&self, chunk: WalChunk) -> usize {
        self.parts.iter().rposition(|part| part.start <= chunk.start).unwrap_or(0)
    }
}

impl WalStore for ContinuedWal<'_> {
    fn list_wal(&self) -> Result<Vec<WalChunk>, Error> {
        let mut chunks = Vec::new();
        for (index, part) in self.parts.iter().enumerate() {
            for chunk in part.store.list_wal()? {
                if chunk.series == part.series && self.part_of(chunk) == index {
                    chunks.push(WalChunk { series: self.parts[0].series, ..chunk });
                }
            }
        }
        Ok(chunks)
    }

    fn read_wal(&self, chunk: WalChunk) -> Result<Vec<u8>, Error> {
        let part = &self.parts[self.part_of(chunk)];
        part.store.read_wal(WalChunk { series: part.series, ..chunk })
    }

    fn later_timeline(&self, segment: Lsn, cut: Lsn) -> Option<u32> {
        let last =
            self.sequels.iter().rfind(|sequel| sequel.fork < cut && sequel.fork.segment_start() <= segment);
        last.map(|sequel| sequel.timeline)
    }
}

/// The arguments that tell the script which timelines a replay up to `cut` passes: each with its end, and then the last one.
/// There are none if it stays in the timeline of its base backup.
pub(super) fn timeline_arguments<'a>(
    first: u32,
    sequels: impl Iterator<Item = &'a WalSequel>,
    cut: Lsn,
) -> Vec<String> {
    let mut arguments = Vec::new();
    for sequel in sequels.filter(|sequel| sequel.fork < cut) {
        if arguments.is_empty() {
            arguments.push(first.to_string());
        }
        arguments.extend([sequel.fork.to_string(), sequel.timeline.to_string()]);
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{Timestamp, database::SEGMENT_BYTES};

    /// A series with one chunk for each of these segments. A chunk's only byte is the number of the series.
    struct Segments(u64, std::ops::Range<u64>);

    impl WalStore for Segments {
        fn list_wal(&self) -> Result<Vec<WalChunk>, Error> {
            let chunk = |number| WalChunk {
                series: self.0,
                start: at(number, 0),
                end: at(number, 1),
                written: Timestamp::ZERO,
            };
            Ok(self.1.clone().map(chunk).collect())
        }

        fn read_wal(&self, chunk: WalChunk) -> Result<Vec<u8>, Error> {
            assert_eq!(chunk.series, self.0);
            Ok(vec![self.0 as u8])
        }
    }

    const fn at(segment: u64, offset: u64) -> Lsn {
        Lsn(segment * SEGMENT_BYTES + offset)
    }

    fn sequel() -> WalSequel {
        WalSequel {
            repository: String::new(),
            series: 8,
            start: at(2, 0),
            fork: at(3, 500),
            timeline: 2,
            at: Timestamp::ZERO,
        }
    }

    #[test]
    fn wal_that_only_the_former_primary_had_is_not_read() {
        let former = Segments(7, 0..9);
        let promoted = Segments(8, 2..5);
        let sequel = sequel();
        let mut wal = ContinuedWal::new(&former, 7);
        wal.continue_in(&promoted, &sequel);

        let chunks = wal.list_wal().expect("a listing");
        let sources: Vec<u8> =
            chunks.iter().flat_map(|chunk| wal.read_wal(*chunk).expect("a chunk")).collect();
        assert_eq!(sources, [7, 7, 8, 8, 8]);
        assert!(chunks.iter().all(|chunk| chunk.series == 7));

        let timelines = |cut| [2, 3, 4].map(|segment| wal.later_timeline(at(segment, 0), cut));
        assert_eq!(timelines(at(4, 1)), [None, Some(2), Some(2)]);
        assert_eq!(timelines(sequel.fork), [None; 3]);
    }

    #[test]
    fn replay_learns_only_of_the_forks_that_it_passes() {
        let sequels = [sequel(), WalSequel { fork: at(6, 0), timeline: 3, ..sequel() }];
        let arguments = |cut| timeline_arguments(1, sequels.iter(), cut).join(" ");
        assert_eq!(arguments(at(3, 500)), "");
        assert_eq!(arguments(at(4, 0)), "1 0/30001F4 2");
        assert_eq!(arguments(at(7, 0)), "1 0/30001F4 2 0/6000000 3");
    }
}
