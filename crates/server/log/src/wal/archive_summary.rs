//! What a start needs to know about the archive, so that it decompresses no archived segment.
//!
//! Consensus asks where each term begins, and which entry opened the last epoch. Every restart begins a term, so the
//! answers are spread over the whole history.
//!
//! ```text
//! magic [u8;8], head after the last summarised entry, number of terms u64,
//! for each term: index u64, term u64, leader u128,
//! the last epoch entry, if there is one: index u64, term u64, leader u128, payload …,
//! crc32c u32 over all
//! ```
//!
//! The summary is only a shortcut. It counts only if its head, which includes the hash chain, is the end of an archived
//! segment of this log. Without it the archive is read, and the next snapshot writes it again.

use super::{
    format::{HEAD, checked, get_head, put_head, unchecked},
    readable_state::LogDirectory,
    replica::RawEntry,
};
use crate::{Head, Kind, ReadError};
use holdfast_types::{Index, NodeId, Term};

const FILE: &str = "summary";
const MAGIC: &[u8; 8] = b"HFSUMM\0\x01";
/// The size of the magic and the checksum.
const OVERHEAD: usize = 8 + 4;

/// An entry's index, its term, and the leader of that term.
type EntryId = (Index, Term, NodeId);

/// The terms and the last epoch of the log up to `end`.
#[derive(Debug)]
pub(super) struct Summary {
    pub end: Head,
    /// The first entry of each term, in order.
    terms: Vec<EntryId>,
    pub last_epoch: Option<(Index, RawEntry)>,
}

impl Summary {
    /// The stored summary; none if it is missing, unreadable, damaged or of another history.
    pub(super) fn load(store: &LogDirectory) -> Option<Self> {
        let bytes = store.disk.read(&store.dir.join(FILE)).ok()?;
        let summary = Self::decode(unchecked(MAGIC, &bytes, bytes.len().checked_sub(OVERHEAD)?)?)?;
        let is_ours = store.view().archived.iter().any(|archived| archived.end == summary.end);
        is_ours.then_some(summary)
    }

    /// As [`LogDirectory::leaders`], for the part of the range that is summarised.
    pub(super) fn leaders(&self, first: Index, last: Index) -> Vec<EntryId> {
        if first > self.end.index {
            return Vec::new();
        }
        let current = self.terms.partition_point(|(index, ..)| *index <= first).saturating_sub(1);
        let terms = self.terms[current..].iter().take_while(|(index, ..)| *index <= last);
        terms.map(|&(index, term, leader)| (index.max(first), term, leader)).collect()
    }

    fn encode(&self) -> Vec<u8> {
        let mut body = vec![0; HEAD];
        put_head(&mut body, &self.end);
        body.extend_from_slice(&(self.terms.len() as u64).to_le_bytes());
        for id in &self.terms {
            put_id(&mut body, *id);
        }
        if let Some((index, entry)) = &self.last_epoch {
            put_id(&mut body, (*index, entry.term, entry.leader));
            body.extend_from_slice(&entry.payload);
        }
        checked(MAGIC, &body)
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (end, mut rest) = body.split_at_checked(HEAD)?;
        let count = u64::from_le_bytes(take(&mut rest)?);
        let terms = (0..count).map(|_| take_id(&mut rest)).collect::<Option<Vec<_>>>()?;
        let last_epoch = take_id(&mut rest).map(|(index, term, leader)| {
            (index, RawEntry { kind: Kind::Epoch, term, leader, payload: rest.to_vec().into() })
        });
        Some(Self { end: get_head(end), terms, last_epoch })
    }
}

/// Extends the summary to the end of the archive. It reads only segments that are not summarised yet, and in which a
/// term or an epoch begins. The caller holds [`LogDirectory::sealing`].
pub(super) fn update(store: &LogDirectory) -> Result<(), ReadError> {
    let Some(end) = store.view().archived.last().map(|archived| archived.end) else { return Ok(()) };
    if Summary::load(store).is_some_and(|summary| summary.end == end) {
        return Ok(());
    }
    let terms = store.leaders(Index::new(1), end.index)?;
    let last_epoch = store.last_epoch_until(end.index)?;
    let bytes = Summary { end, terms, last_epoch }.encode();
    holdfast_os::replace_file(&*store.disk, &store.dir.join(FILE), &bytes).map_err(ReadError::Disk)
}

fn put_id(out: &mut Vec<u8>, (index, term, leader): EntryId) {
    out.extend_from_slice(&index.get().to_le_bytes());
    out.extend_from_slice(&term.get().to_le_bytes());
    out.extend_from_slice(&leader.as_u128().to_le_bytes());
}

fn take_id(bytes: &mut &[u8]) -> Option<EntryId> {
    let index = Index::new(u64::from_le_bytes(take(bytes)?));
    let term = Term::new(u64::from_le_bytes(take(bytes)?));
    let leader = NodeId::from_u128(u128::from_le_bytes(take(bytes)?));
    Some((index, term, leader))
}

/// Removes the first `N` bytes, and returns them.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = std::mem::take(bytes).split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fixtures::{DIR, create_member, id, share, small},
        wal::{Wal, epoch_payload},
    };
    use bytes::Bytes;
    use holdfast_os::{Disk as _, SimDisk};
    use std::path::Path;

    const TERMS: u64 = 6;
    const ENTRIES_PER_TERM: u64 = 17;

    fn open(disk: &SimDisk) -> Wal {
        Wal::open(share(disk), Path::new(DIR), small()).expect("opens").0
    }

    /// A log of several terms, each with an epoch, of which all but the last segment is archived.
    fn archived_log() -> SimDisk {
        let disk = create_member(1, id(1));
        let mut wal = open(&disk);
        for number in 1..=TERMS {
            let term = Term::new(number);
            let leader = id(u128::from(number % 3));
            let payload = epoch_payload(leader, b"elected");
            wal.append(&[RawEntry { kind: Kind::Epoch, term, leader, payload }]).expect("appends");
            for _ in 1..ENTRIES_PER_TERM {
                wal.append(&[RawEntry::batch(term, leader, &[Bytes::from(vec![7; 200])])]).expect("appends");
                wal.commit();
                wal.save_snapshot(wal.head().event, Box::new(|out| out.write_all(b"state"))).expect("saves");
            }
        }
        disk
    }

    #[test]
    fn terms_and_epoch_are_found_without_reading_the_archive() {
        let disk = archived_log();
        let files = disk.files().into_iter().map(|(path, _)| path);
        for path in files.filter(|path| path.starts_with("/log/archive")) {
            disk.damage(&path, |bytes| bytes[crate::wal::archive::HEADER..].fill(0));
        }
        let wal = open(&disk);
        let terms = wal.leaders(Index::new(1), wal.head().index).expect("the archive is not read");
        let starts: Vec<u64> = terms.iter().map(|(index, ..)| index.get()).collect();
        assert_eq!(starts, Vec::from_iter((0..TERMS).map(|nth| 1 + nth * ENTRIES_PER_TERM)));
        let (index, _) = wal.last_epoch().expect("the archive is not read").expect("an epoch");
        assert!(index <= wal.last_archived());
        assert_eq!(Some(&index.get()), starts.last());
    }

    #[test]
    fn damaged_summary_changes_no_answer_and_is_written_again() {
        let disk = archived_log();
        let path = Path::new(DIR).join(FILE);
        let stored = disk.read(&path).expect("there is a summary");
        let wal = open(&disk);
        let head = wal.head();
        let answers = || {
            let indexes = || (1..=head.index.get()).step_by(4).map(Index::new);
            let ranges = indexes().flat_map(|first| indexes().map(move |last| (first, last)));
            let ranges = ranges.filter(|(first, last)| first <= last);
            let terms: Vec<_> =
                ranges.map(|(first, last)| wal.leaders(first, last).expect("reads")).collect();
            (terms, wal.last_epoch().expect("reads"))
        };
        let summarised = answers();
        disk.damage(&path, |bytes| bytes[80] ^= 1);
        assert!(Summary::load(&wal).is_none());
        assert_eq!(answers(), summarised);
        wal.save_snapshot(head.event, Box::new(|out| out.write_all(b"state"))).expect("saves");
        let written = Summary::load(&wal).expect("it is written again");
        assert_eq!(written.end.index, wal.last_archived());
        assert_eq!(written.encode().len(), stored.len());
    }
}
