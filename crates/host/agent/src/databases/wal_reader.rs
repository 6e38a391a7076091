//! Reads the archived WAL that follows a base backup, and finds where a restore ends. Everything here blocks.
//!
//! Invariant: WAL that is missing is an error. It is never taken for the end of the archive.

use super::wal_records::{Records, WalRecord, is_page_at};
use holdfast_restic::{Repository, WalChunk};
use holdfast_types::{
    Timestamp,
    database::{Lsn, Replay, SEGMENT_BYTES, WalEnd, WalStart},
};
use std::io::Write;

/// The chunks that are fetched at the same time.
const PARALLEL_READS: usize = 8;
/// How often a chunk is looked for. The archiver may have replaced it by a longer one since it was listed.
const LISTINGS_MAX: usize = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum WalError {
    #[error(transparent)]
    Store(#[from] holdfast_restic::Error),
    /// The archive is good only up to this end.
    #[error("the archived WAL is missing or damaged after {}{}", .0.lsn, restorable_until(.0))]
    Broken(WalEnd),
    #[error("the archive does not reach that time: it is known to be complete only up to {0}")]
    TooShort(Timestamp),
}

fn restorable_until(intact: &WalEnd) -> String {
    if intact.at == Timestamp::ZERO {
        return String::new();
    }
    format!("; the database can be restored up to {}", intact.at)
}

/// Where a replay ends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Target {
    /// The end of the bytes that PostgreSQL gets.
    pub(super) cut: Lsn,
    /// The end of a record at or before that, which PostgreSQL must confirm.
    pub(super) record: Lsn,
    /// The WAL before `cut` has every commit up to this time.
    pub(super) complete_at: Timestamp,
}

/// What the reader needs of a repository. The fuzzer has one in memory.
pub(super) trait WalStore: Sync {
    fn list_wal(&self) -> Result<Vec<WalChunk>, holdfast_restic::Error>;
    fn read_wal(&self, chunk: WalChunk) -> Result<Vec<u8>, holdfast_restic::Error>;

    /// The timeline that a promotion has begun in or before a segment, for a replay that ends at `cut`.
    fn later_timeline(&self, _segment: Lsn, _cut: Lsn) -> Option<u32> {
        None
    }
}

impl WalStore for Repository {
    fn list_wal(&self) -> Result<Vec<WalChunk>, holdfast_restic::Error> {
        Self::list_wal(self)
    }

    fn read_wal(&self, chunk: WalChunk) -> Result<Vec<u8>, holdfast_restic::Error> {
        Self::read_wal(self, chunk)
    }
}

pub(super) struct WalReader<'a> {
    repository: &'a dyn WalStore,
    base: WalStart,
    chunks: Vec<WalChunk>,
    /// The last commit that was read; before the first one, the start of the WAL and the time zero.
    last_commit: WalEnd,
}

impl<'a> WalReader<'a> {
    pub(super) fn open(repository: &'a dyn WalStore, base: WalStart) -> Result<Self, WalError> {
        let mut reader = Self {
            repository,
            base,
            chunks: Vec::new(),
            last_commit: WalEnd { lsn: base.lsn, at: Timestamp::ZERO },
        };
        reader.list().map(|()| reader)
    }

    fn list(&mut self) -> Result<(), WalError> {
        self.chunks = self.repository.list_wal()?;
        self.chunks.retain(|chunk| chunk.series == self.base.series && chunk.end > self.base.lsn);
        Ok(())
    }

    /// The end of the WAL that was read and found intact.
    pub(super) const fn intact(&self) -> WalEnd {
        self.last_commit
    }

    /// Finds the last commit that a restore is to have.
    pub(super) fn target(&mut self, replay: Replay) -> Result<Target, WalError> {
        let mut end = self.chunks.iter().map(|chunk| chunk.end).fold(self.base.lsn, Lsn::max);
        if let Some(known) = replay.known {
            // All that was committed by a time lies before the known end, whatever has happened to later WAL.
            let is_enough = replay.stops_at_known || replay.until.is_some_and(|until| until <= known.at);
            end = if is_enough { known.lsn } else { end.max(known.lsn) };
        }

        let mut wanted = self.base.lsn;
        for chunk in &self.chunks {
            if replay.until.is_some_and(|until| chunk.written > until) {
                break;
            }
            wanted = wanted.max(chunk.end.min(end));
        }

        // A commit may begin in the segment before.
        let from = Lsn(wanted.0.saturating_sub(SEGMENT_BYTES)).segment_start().max(self.base.lsn);
        match self.search(from, wanted, end, replay) {
            // Only a read from the start tells how much of the WAL is intact.
            Err(WalError::Broken(_)) if from > self.base.lsn => {
                self.last_commit = WalEnd { lsn: self.base.lsn, at: Timestamp::ZERO };
                self.search(self.base.lsn, wanted, end, replay)
            }
            found => found,
        }
    }

    /// Reads the WAL between `from` and `end` to find where a replay stops. The replay includes all WAL before
    /// `min_cut`, and all later commits up to the time `replay.until`.
    fn search(&mut self, from: Lsn, min_cut: Lsn, end: Lsn, replay: Replay) -> Result<Target, WalError> {
        let Replay { until, known: known_end, .. } = replay;
        let mut target = Target { cut: min_cut, ..Target::default() };
        let mut has_passed_until = false;
        self.read(from, end, |_segment_start, _bytes, records| {
            for record in records {
                let is_required = record.end <= min_cut;
                let is_too_late = match (record.commit, until) {
                    (Some(commit_micros), Some(until)) => commit_micros.div_ceil(1000) > until.as_ms(),
                    _ => false,
                };
                if is_too_late && !is_required {
                    has_passed_until = true;
                    break;
                }

                // Beyond the required WAL, a replay may stop only at a commit.
                if is_required || record.commit.is_some() {
                    target.cut = record.end.max(min_cut);
                    target.record = record.end;
                }
            }
            // Returning true asks for the next segment.
            !has_passed_until
        })?;

        let last_commit_at = self.last_commit.at;
        let complete_at = known_end.map_or(last_commit_at, |known_end| known_end.at.max(last_commit_at));
        let Some(until) = until else { return Ok(Target { complete_at, ..target }) };

        // The requested time can be restored only if the archive or the base backup reaches it.
        let latest_restorable = complete_at.max(self.base.finished);
        if has_passed_until || until <= latest_restorable {
            Ok(Target { complete_at: until, ..target })
        } else {
            Err(WalError::TooShort(latest_restorable))
        }
    }

    /// Writes the WAL up to `cut` as `postgres.sh` reads it. A reader that stops early is no error here.
    pub(super) fn send(
        &mut self,
        cut: Lsn,
        mut to: impl Write,
        progress: impl Fn(u64, u64),
    ) -> Result<(), WalError> {
        let base = self.base;
        let store = self.repository;
        self.read(base.lsn, cut, |start, bytes, _| {
            let timeline = store.later_timeline(start, cut).unwrap_or(base.timeline);
            progress(start.0 - base.lsn.0, cut.0 - base.lsn.0);
            writeln!(to, "{} {}", start.file_name(timeline), bytes.len())
                .and_then(|()| to.write_all(bytes))
                .is_ok()
        })
    }

    /// Gives `visit` each segment with its start and its records, until that returns false.
    fn read(
        &mut self,
        from: Lsn,
        end: Lsn,
        mut visit: impl FnMut(Lsn, &[u8], &[WalRecord]) -> bool,
    ) -> Result<(), WalError> {
        let mut parser = Records::default();
        for start in (from.0..end.0).step_by(SEGMENT_BYTES as usize).map(Lsn) {
            let length = SEGMENT_BYTES.min(end.0 - start.0) as usize;
            let bytes = self.fetch_segment(start, length)?;
            if !is_page_at(start, &bytes) {
                return Err(WalError::Broken(self.last_commit));
            }
            let mut records = Vec::new();
            parser.read(start, &bytes, |record| records.push(record));
            if let Some((lsn, at)) =
                records.iter().rev().find_map(|record| Some((record.end, record.commit?)))
            {
                self.last_commit = WalEnd { lsn, at: Timestamp::from_ms(at / 1000).max(self.last_commit.at) };
            }
            if !visit(start, &bytes, &records) {
                break;
            }
            if bytes.len() < length {
                return Err(WalError::Broken(self.last_commit));
            }
        }
        Ok(())
    }

    /// Fetches the first `length` bytes of the segment at `start`. Returns fewer if a chunk is missing or damaged.
    fn fetch_segment(&mut self, start: Lsn, length: usize) -> Result<Vec<u8>, WalError> {
        let mut bytes = Vec::with_capacity(length);
        let mut listing_count = 1;
        while bytes.len() < length {
            let length_before = bytes.len();
            let chunks = self.chunks_from(Lsn(start.0 + length_before as u64), Lsn(start.0 + length as u64));
            let fetched = fetch_in_parallel(self.repository, &chunks);

            for (chunk, fetched) in chunks.iter().zip(fetched) {
                // Chunks may overlap, so skip the bytes that an earlier chunk has supplied.
                let already_read = (start.0 + bytes.len() as u64 - chunk.start.0) as usize;
                match fetched {
                    Ok(fetched) => bytes.extend_from_slice(&fetched[already_read..]),
                    Err(error) if error.is_damage() => break,
                    Err(error) => return Err(error.into()),
                }
            }

            // Without progress, list the chunks again: the archiver may have replaced the next one meanwhile.
            if bytes.len() == length_before {
                if listing_count == LISTINGS_MAX {
                    break;
                }
                listing_count += 1;
                self.list()?;
            }
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    /// The next chunks that follow one another from a position.
    fn chunks_from(&self, from: Lsn, end: Lsn) -> Vec<WalChunk> {
        let first = self.chunks.partition_point(|chunk| chunk.start < from.segment_start());
        let in_segment = &self.chunks[first..];

        let mut chunks = Vec::new();
        let mut position = from;
        while position < end && chunks.len() < PARALLEL_READS {
            let begun = in_segment.iter().take_while(|chunk| chunk.start <= position);
            let Some(longest) = begun.max_by_key(|chunk| chunk.end) else { break };
            if longest.end <= position {
                break;
            }
            chunks.push(*longest);
            position = longest.end;
        }
        chunks
    }
}

/// Fetches each chunk in a thread of its own, and returns the results in the order of `chunks`.
fn fetch_in_parallel(
    repository: &dyn WalStore,
    chunks: &[WalChunk],
) -> Vec<Result<Vec<u8>, holdfast_restic::Error>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            chunks.iter().map(|chunk| scope.spawn(|| repository.read_wal(*chunk))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no reader panics")).collect()
    })
}
