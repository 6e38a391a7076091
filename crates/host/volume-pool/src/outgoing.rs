//! The sending side of a move: the snapshots of its rounds, and reading what differs between two of them.

use crate::{
    btrfs::{self, Access},
    changes::{changed_ranges, data_ranges, next_data},
    error::{Context, Error},
    ext4::{self, BLOCK},
    guest_mark::is_marked,
    layout::{Entry, RoundId, Snapshot},
    pool::Pool,
    stream::{Header, Position, RECORD_BYTES, Round, TransferError, Writer},
    sys,
};
use holdfast_types::{ByteSize, VolumeId};
use rustix::fs::Advice;
use std::{
    fs::File,
    io::{self, Write},
    num::NonZeroU64,
    ops::Range,
    os::unix::fs::FileExt,
    path::PathBuf,
};

/// The chunks that the kernel reads while an earlier one is sent.
const READ_AHEAD_CHUNKS: usize = 64;
static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];

/// What a round is read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundImage {
    /// A snapshot from [`Pool::snapshot_running`].
    Running(RoundId),
    /// A [`Snapshot::Round`] that [`Pool::snapshot`] has taken after all writers were barred.
    LastSnapshot(RoundId),
    /// The volume itself, after all writers were barred and [`Pool::close`] was called.
    LastInPlace(RoundId),
}

/// A round that is ready to be sent.
#[derive(Debug)]
pub struct Outgoing {
    /// The receiver needs this before the records.
    pub header: Header,
    image: File,
    path: PathBuf,
    /// The ranges that are still to be sent.
    ranges: Vec<Range<u64>>,
}

impl Pool {
    /// Takes the snapshot for a round while the app runs. It pauses no writer and copies no WAL, so it is not consistent.
    /// Before the first one the volume is trimmed, so that deleted data is not sent.
    ///
    /// # Errors
    ///
    /// [`Error::NoRoom`] as for any snapshot. The volume must not be plain.
    pub fn snapshot_running(&self, id: VolumeId, round: RoundId) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        let root = self.root_containing(Entry::Ready(id.into()))?;
        let mount_point = self.layout.mount_point(id.into());
        let mounted_dir = sys::mounted(&mount_point)?;

        // What stays in the cache now would have to be sent while the app is stopped.
        if let Some(dir) = &mounted_dir {
            rustix::fs::syncfs(dir).context("sync", &mount_point)?;
        }
        let (reservation, _) = self.reserve_snapshot(id)?;
        if let Some(dir) = &mounted_dir
            && self.rounds(id)?.is_empty()
            && let Err(error) = ext4::trim(dir)
        {
            tracing::warn!(%error, volume = %id, "cannot trim; the move may include deleted data");
        }

        let entry = Entry::Snapshot(id, Snapshot::Round(round));
        let source = sys::open(&self.layout.subvolume(Entry::Ready(id.into())))?;
        btrfs::snapshot(&source, &root, &entry.to_string(), Access::ReadOnly)
            .context("create", &self.layout.subvolume(entry))?;

        // A direct write that began before the snapshot may still overwrite one of its blocks in place, which no later
        // comparison would show. The first sync waits until such writes are submitted, and the second until they are done.
        sys::sync(&self.image_path(id))?;
        rustix::fs::syncfs(&root).context("sync", &self.layout.root())?;
        drop(reservation);

        // Reserving zero bytes grows the pool to cover what was written since the reservation.
        if let Err(error) = self.reserve(0) {
            tracing::warn!(%error, volume = %id, "a snapshot used more space than reserved");
        }
        Ok(())
    }

    /// Makes the image of a volume that no process has complete and durable, so that it can be sent without a snapshot:
    /// it gets the WAL of its database, and is unmounted. That needs no room.
    pub fn close(&self, id: VolumeId) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        self.root_containing(Entry::Ready(id.into()))?;
        self.merge_wal(id)?;
        self.detach(id.into())?;
        sys::sync(&self.image_path(id))
    }

    /// The rounds of which a volume has snapshots.
    pub fn rounds(&self, id: VolumeId) -> Result<Vec<RoundId>, Error> {
        self.root()?;
        let mut rounds = Vec::new();
        for entry in self.layout.entries()? {
            if let Entry::Snapshot(volume, Snapshot::Round(round)) = entry
                && volume == id
            {
                rounds.push(round);
            }
        }
        Ok(rounds)
    }

    /// Deletes the snapshots of all rounds but these. That is not durable at once, so call it again after a restart.
    pub fn retain_rounds(&self, id: VolumeId, kept: &[RoundId]) -> Result<(), Error> {
        for round in self.rounds(id)? {
            if kept.contains(&round) {
                continue;
            }
            let _lock = self.lock(id.into());
            let entry = Entry::Snapshot(id, Snapshot::Round(round));
            btrfs::delete_subvolume(&self.root_containing(entry)?, &entry.to_string())
                .context("delete", &self.layout.subvolume(entry))?;
            self.ledger.lock().forget_measurement();
        }
        Ok(())
    }

    /// Makes a numbered snapshot with the content of a round, unless that number exists. It needs no room.
    pub fn number_round(&self, id: VolumeId, round: RoundId, number: u32) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        let numbered = Entry::Snapshot(id, Snapshot::Numbered(number));
        let source = Entry::Snapshot(id, Snapshot::Round(round));
        let root = self.root_containing(source)?;
        if self.has(numbered)? {
            return Ok(());
        }
        let source = sys::open(&self.layout.subvolume(source))?;
        btrfs::snapshot(&source, &root, &numbered.to_string(), Access::ReadOnly)
            .context("create", &self.layout.subvolume(numbered))
    }

    /// The file that a round is read from.
    pub fn round_path(&self, id: VolumeId, image: RoundImage) -> PathBuf {
        match image {
            RoundImage::Running(round) | RoundImage::LastSnapshot(round) => {
                self.snapshot_path(id, Snapshot::Round(round))
            }
            RoundImage::LastInPlace(_) => self.image_path(id),
        }
    }

    /// About how much a receiver at `position` lacks of the volume as it is now.
    pub fn unsent(&self, id: VolumeId, position: Option<Position>) -> Result<ByteSize, Error> {
        // What the app has just written is not in the image yet.
        let mount_point = self.layout.mount_point(id.into());
        if let Some(dir) = sys::mounted(&mount_point)? {
            rustix::fs::syncfs(dir).context("sync", &mount_point)?;
        }

        let path = self.image_path(id);
        let base = self.usable_base(id, position.and_then(completed_round))?;
        let ranges = self.ranges_since(id, base, &sys::open(&path)?)?;
        Ok(ByteSize::from_bytes(bytes_in(&ranges)))
    }

    /// Prepares the round that brings a receiver from `position` to the content of `image`. That is the rest of an
    /// interrupted round, or what has changed since a complete one. In any other case it is the whole image.
    pub fn outgoing(
        &self,
        id: VolumeId,
        image: RoundImage,
        position: Option<Position>,
    ) -> Result<Outgoing, Error> {
        let (RoundImage::Running(round_id)
        | RoundImage::LastSnapshot(round_id)
        | RoundImage::LastInPlace(round_id)) = image;
        let path = self.round_path(id, image);
        let file = sys::open(&path)?;

        let wanted_base = match position {
            Some(Position { round, resume_at: Some(_) }) if round.id == round_id => round.base,
            _ => position.and_then(completed_round),
        };
        let round = Round {
            id: round_id,
            base: self.usable_base(id, wanted_base)?,
            length: sys::length(&path)?,
            is_last: !matches!(image, RoundImage::Running(_)),
        };
        let start = match position {
            Some(Position { round: interrupted, resume_at: Some(offset) }) if interrupted == round => offset,
            _ => 0,
        };

        let mut ranges = self.ranges_since(id, round.base, &file)?;
        let total = bytes_in(&ranges);
        ranges.retain(|range| range.end > start);
        if let Some(first) = ranges.first_mut() {
            first.start = first.start.max(start);
        }

        let skipped = total - bytes_in(&ranges);
        let header = Header { round, start, total, skipped, is_marked: is_marked(&path) };
        Ok(Outgoing { header, image: file, path, ranges })
    }

    /// Returns `wanted` if the volume can be compared with that round.
    fn usable_base(&self, id: VolumeId, wanted: Option<RoundId>) -> Result<Option<RoundId>, Error> {
        let Some(round) = wanted else { return Ok(None) };
        let is_usable = self.has(Entry::Snapshot(id, Snapshot::Round(round)))? && !self.is_plain(id);
        Ok(if is_usable { wanted } else { None })
    }

    fn ranges_since(
        &self,
        id: VolumeId,
        base: Option<RoundId>,
        image: &File,
    ) -> Result<Vec<Range<u64>>, Error> {
        let Some(base) = base else { return data_ranges(image).context("inspect", &self.image_path(id)) };
        let path = self.snapshot_path(id, Snapshot::Round(base));
        changed_ranges(&sys::open(&path)?, image).context("compare with", &path)
    }
}

impl Outgoing {
    /// Sends the records. After each chunk of at most 256 KiB it calls `pace` with the bytes of data that it has sent of it.
    ///
    /// # Errors
    ///
    /// The image cannot be read, or `output` or `pace` fails.
    pub fn send(
        &self,
        output: impl Write,
        mut pace: impl FnMut(u64) -> io::Result<()>,
    ) -> Result<(), TransferError> {
        // The kernel's own read-ahead would also read what lies between the ranges.
        self.advise(0..0, Advice::Random);
        let mut upcoming = self.chunks();
        for chunk in upcoming.by_ref().take(READ_AHEAD_CHUNKS) {
            self.advise(chunk, Advice::WillNeed);
        }

        let mut writer = Writer::new(output, &self.header);
        let mut buffer = vec![0; RECORD_BYTES];
        for chunk in self.chunks() {
            if let Some(later) = upcoming.next() {
                self.advise(later, Advice::WillNeed);
            }

            let bytes = &mut buffer[..(chunk.end - chunk.start) as usize];
            let data_start = next_data(&self.image, chunk.start).context("read", &self.path)?;
            let mut sent = 0;
            if data_start.is_some_and(|start| start < chunk.end) {
                self.image.read_exact_at(bytes, chunk.start).context("read", &self.path)?;
                sent = write_blocks(&mut writer, chunk.start, bytes)?;
            } else {
                writer.hole(chunk.start, bytes.len())?;
            }

            // The image must not push the data of apps out of the cache.
            self.advise(chunk, Advice::DontNeed);
            pace(sent)?;
        }
        Ok(writer.end()?)
    }

    fn chunks(&self) -> impl Iterator<Item = Range<u64>> {
        self.ranges.iter().flat_map(split_into_chunks)
    }

    /// An empty range stands for the whole image.
    fn advise(&self, range: Range<u64>, advice: Advice) {
        let length = NonZeroU64::new(range.end - range.start);
        let _only_a_hint = rustix::fs::fadvise(&self.image, range.start, length, advice);
    }
}

fn completed_round(position: Position) -> Option<RoundId> {
    if position.resume_at.is_none() { Some(position.round.id) } else { None }
}

fn bytes_in(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

fn split_into_chunks(range: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
    range.clone().step_by(RECORD_BYTES).map(|start| start..range.end.min(start + RECORD_BYTES as u64))
}

/// Writes blocks of zeros as holes, and the others as data. Returns the bytes of data.
fn write_blocks(writer: &mut Writer<impl Write>, mut offset: u64, mut bytes: &[u8]) -> io::Result<u64> {
    let mut sent = 0;
    while let Some(first) = bytes.chunks(ZEROS.len()).next() {
        let is_hole = is_zero(first);
        let alike = bytes.chunks(ZEROS.len()).take_while(|block| is_zero(block) == is_hole);
        let (run, rest) = bytes.split_at(alike.map(<[u8]>::len).sum());
        if is_hole {
            writer.hole(offset, run.len())?;
        } else {
            writer.data(offset, run)?;
            sent += run.len() as u64;
        }
        offset += run.len() as u64;
        bytes = rest;
    }
    Ok(sent)
}

fn is_zero(block: &[u8]) -> bool {
    *block == ZEROS[..block.len()]
}
