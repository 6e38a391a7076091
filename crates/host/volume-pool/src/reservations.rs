//! Reservations: no write to a volume ever finds the pool or the host full.
//!
//! Images are NOCOW, so a block needs new room at most once after each snapshot: when it is first written. Hence
//!
//! ```text
//! need = what btrfs has allocated + for each writable image (its size − its bytes that are overwritten in place)
//! ```
//!
//! plus an allowance for metadata. Writes move bytes from the second term to the first, and never raise the sum. Only
//! creating, growing and taking a snapshot do, and each first grows the preallocated file or is refused. The first
//! term is measured, so it includes what snapshots pin and the dead parts of extents that are partly overwritten.
//!
//! A discard would raise the sum: btrfs frees an extent only as a whole, while the hole needs room again. So volumes
//! are not mounted with `discard`, and are trimmed only under the reservation of a snapshot. After an `fstrim` by
//! another program, the next measurement grows the pool.
//!
//! The base of a backup keeps the sum where its snapshot has put it, and the next backup needs that much again. So the
//! room that is reported leaves bases alone, and they are removed only for a request that would be refused. After
//! them go the [recovery points](crate::points), whose room is reported as free.
//!
//! The file shrinks from its end. Moving a chunk from there costs as much as a snapshot of every volume: btrfs then
//! overwrites none of their blocks in place any more. So it is moved only if that fits in what remains.

use crate::{
    btrfs,
    error::{Context, Error, if_exists},
    layout::Entry,
    ledger::Ledger,
    limits,
    pool::Pool,
    sys,
};
use holdfast_types::{ByteSize, VolumeId};
use std::{
    fs::{self, File},
    io,
    ops::Range,
    path::Path,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

/// Room for an operation, held until its effect can be measured.
pub(crate) struct Reservation<'a>(&'a Pool, u64);

/// The sizes from which room follows, in bytes.
#[derive(Clone, Copy, Debug)]
struct Budget {
    need: u64,
    /// The size of btrfs.
    capacity: u64,
    /// The size to which the pool's file may grow.
    limit: u64,
}

/// The disk that the pool's file is on, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostSpace {
    pub(crate) free: u64,
    total: u64,
}

impl HostSpace {
    /// The free space that volumes leave to the host.
    pub(crate) fn floor(self) -> u64 {
        limits::HOST_FLOOR.bytes().min(self.total / 10)
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut ledger = self.0.ledger.lock();
        ledger.reservations -= 1;
        ledger.reserved -= self.1;
        ledger.forget_measurement();
    }
}

impl Budget {
    fn new(need: u64, capacity: u64, file: u64, host_free: u64, host_total: u64) -> Self {
        let floor = HostSpace { free: host_free, total: host_total }.floor();
        let limit = file + host_free.saturating_sub(floor);
        let limit = limit - limit % limits::POOL_STEP.bytes();
        let limit = if limit < limits::POOL_MIN.bytes() { 0 } else { limit.max(capacity) };
        Self { need, capacity, limit }
    }

    /// The bytes of images that can be added, in whole MiB.
    fn room(self) -> u64 {
        (self.limit.saturating_sub(self.need) / 9 * 8) & !((1 << 20) - 1)
    }

    /// The size that the pool must have for images of so many more bytes.
    fn size_for(self, bytes: u64) -> u64 {
        let size = self.need + with_metadata(bytes);
        size.next_multiple_of(limits::POOL_STEP.bytes()).max(limits::POOL_MIN.bytes())
    }

    /// The next smaller size of a file of `length`, whose volumes overwrite `in_place` bytes in place.
    fn smaller(self, length: u64, last_chunk: Range<u64>, in_place: u64) -> Option<u64> {
        let unmoved = self.size_for(0).max(last_chunk.end);
        let slack = limits::POOL_SLACK.bytes();
        if unmoved + slack <= length {
            return Some(unmoved);
        }
        (self.size_for(in_place + slack) <= last_chunk.start).then_some(last_chunk.start)
    }
}

/// At worst each block of 4 KiB becomes an extent, whose items take about 400 bytes of half-full leaves.
fn with_metadata(bytes: u64) -> u64 {
    bytes + bytes / 8
}

impl Pool {
    /// The sum of sizes of further volumes that would fit. It does not wait for other calls. Call it regularly: it also
    /// grows a pool that holds less than it has promised.
    pub fn room(&self) -> Result<ByteSize, Error> {
        if let Some(mut ledger) = self.ledger.try_lock_for(Duration::from_millis(100)) {
            let root = self.attach(&mut ledger)?;
            let budget = self.budget(&mut ledger, root.as_ref())?;
            let without_points =
                Budget { need: budget.need.saturating_sub(self.held_by_points()?), ..budget };
            self.last_room.store(without_points.room(), Ordering::Relaxed);
            // Beside an operation, or before the cleaner is done, the measurement is too high.
            let is_exact = ledger.measured.is_some() && !ledger.has_reservations();
            if is_exact
                && let Some(root) = root
                && let size = budget.size_for(0).min(budget.limit)
                && budget.need > budget.capacity + limits::POOL_STEP.bytes()
                && size > budget.capacity
            {
                self.grow_file(&root, size)?;
            }
        }
        Ok(ByteSize::from_bytes(self.last_room.load(Ordering::Relaxed)))
    }

    /// Gives room that is not reserved back to the host, one step at a time. Returns whether it did: then call it again.
    /// A step moves at most one chunk, and calls that need room wait for it.
    pub fn shrink(&self) -> Result<bool, Error> {
        let mut ledger = self.ledger.lock();
        let path = self.layout.root();
        if ledger.is_shrunk || ledger.has_reservations() {
            return Ok(false);
        }
        let Some(root) = sys::mounted(&path)? else { return Ok(false) };
        // A restore or a verification writes much, and ends with a deletion or a new volume.
        let entries = self.layout.entries()?;
        if entries.iter().any(|entry| entry.is_temporary() && entry.is_writable()) {
            return Ok(false);
        }
        // A move would have to send relocated blocks again, and its last round would wait for the pool to grow.
        if entries.iter().any(|entry| entry.is_of_move()) {
            return Ok(false);
        }
        if btrfs::is_cleaning(&root).context("inspect", &path)? {
            btrfs::wake_cleaner(&root).context("sync", &path)?;
            return Ok(false);
        }
        let shrunk = self.shrink_file(&mut ledger, &root);
        ledger.is_shrunk = !matches!(shrunk, Ok(true));
        shrunk
    }

    /// btrfs shrinks first and durably, then its file. After a crash in between, the next call goes on.
    fn shrink_file(&self, ledger: &mut Ledger, root: &File) -> Result<bool, Error> {
        let path = self.layout.file();
        let file = sys::open_writable(&path)?;
        let length = file.metadata().context("inspect", &path)?.len();
        let mut in_place = 0;
        for image in self.layout.writable_images()? {
            let bytes = File::open(&image).and_then(|image| btrfs::bytes_in_place(&image));
            in_place += if_exists(bytes).context("measure", &image)?.unwrap_or(0);
        }

        ledger.forget_measurement();
        let budget = self.budget(ledger, Some(root))?;
        let last_chunk = btrfs::last_chunk(root).context("inspect", &path)?;
        let Some(size) = budget.smaller(length, last_chunk, in_place) else { return Ok(false) };
        let shrunk = btrfs::shrink(root, size.min(budget.capacity)).context("shrink", &path);
        ledger.forget_measurement();
        shrunk?;

        // What was written during a move needs room again.
        let size = self.budget(ledger, Some(root))?.size_for(0).max(size).min(length);
        file.set_len(size).context("truncate", &path)?;
        self.grow_file(root, size)?;
        Ok(size < length)
    }

    /// Reserves space for `bytes` of images, and creates or grows the pool if needed. Returns the reservation and the
    /// pool's root directory.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<(Reservation<'_>, File), Error> {
        self.reserve_for_snapshots(bytes, &[])
    }

    /// [`Self::reserve`] for snapshots of these volumes.
    pub(crate) fn reserve_for_snapshots(
        &self,
        bytes: u64,
        volumes: &[VolumeId],
    ) -> Result<(Reservation<'_>, File), Error> {
        match self.try_reserve(bytes, 0) {
            Err(Error::NoRoom { .. }) => {
                self.remove_backup_bases()?;
                self.reserve_in_place_of_points(bytes, 0, volumes)
            }
            reserved => reserved,
        }
    }

    /// Removes the bases of all volumes. It needs no lock of a volume, because those who use a base expect that it
    /// vanishes.
    fn remove_backup_bases(&self) -> Result<(), Error> {
        let Some(root) = self.root()? else { return Ok(()) };
        let mut bases = self.layout.entries()?;
        bases.retain(|entry| matches!(entry, Entry::BackupBase(..)));
        for base in &bases {
            tracing::info!(volume = %base.volume(), "space is short, so the next backup reads the whole volume");
            self.remove(&root, *base)?;
        }
        self.ledger.lock().forget_measurement();
        Ok(())
    }

    /// Reserves space for `bytes` of images, provided that the pool could then still grow by `spare` bytes.
    pub(crate) fn try_reserve(&self, bytes: u64, spare: u64) -> Result<(Reservation<'_>, File), Error> {
        let mut ledger = self.ledger.lock();
        let root = self.attach(&mut ledger)?;
        let path = self.layout.root();

        // Measuring the pool reads all of its extents, so `budget` reuses a recent measurement. That is safe, because
        // writes to volumes never increase the space that the pool needs.
        let has_earlier_measurement = ledger.measured.is_some();
        let mut budget = self.budget(&mut ledger, root.as_ref())?;

        // Cap an absurd request just above the limit. It is still refused, but the sums below cannot overflow.
        let wanted = bytes.min(budget.limit + 1);
        // If the request does not fit, measure again before growing the pool.
        if has_earlier_measurement && budget.size_for(wanted) > budget.capacity {
            ledger.forget_measurement();
            budget = self.budget(&mut ledger, root.as_ref())?;
        }

        // btrfs frees deleted subvolumes in the background, and `budget` leaves `ledger.measured` empty during that
        // time. If space is short, wait until btrfs has finished and measure again.
        let is_cleaning = ledger.measured.is_none();
        if let Some(root) = &root
            && is_cleaning
            && budget.size_for(wanted) > budget.capacity
        {
            sys::wait_until(limits::CLEANER_WAIT, || is_clean(root).context("sync", &path))?;
            budget = self.budget(&mut ledger, Some(root))?;
        }

        let size = budget.size_for(wanted);
        if size + spare > budget.limit {
            return Err(no_room(bytes.saturating_add(spare), budget.room()));
        }
        let grown = match &root {
            Some(_) if size <= budget.capacity => Ok(()),
            Some(root) => self.grow_file(root, size),
            None => match self.unsupported() {
                Some(why) => Err(Error::Unsupported(why)),
                None => self.make_file(size),
            },
        };
        match grown {
            // Another program on the host has used up the free space meanwhile.
            Err(Error::Io { error, .. }) if error.kind() == io::ErrorKind::StorageFull => {
                let without_growth = Budget { limit: budget.capacity, ..budget };
                return Err(no_room(bytes, without_growth.room()));
            }
            other => other?,
        }

        // Attach again, because the pool may have been created just now.
        let root = self.attach(&mut ledger)?.ok_or(io::ErrorKind::NotFound).context("open", &path)?;

        // Make btrfs allocate small chunks. This fails harmlessly on kernels before 5.19, which lack the setting.
        let _ = btrfs::sysfs_dir(&root)
            .and_then(|dir| fs::write(dir.join("chunk_size"), limits::POOL_CHUNK.bytes().to_string()));

        ledger.reservations += 1;
        ledger.reserved += with_metadata(bytes);
        Ok((Reservation(self, with_metadata(bytes)), root))
    }

    pub(crate) fn host_space(&self) -> Result<HostSpace, Error> {
        let dir = self.layout.nearest_existing_dir();
        let host = rustix::fs::statvfs(dir).context("inspect", dir)?;
        Ok(HostSpace { free: host.f_bavail * host.f_frsize, total: host.f_blocks * host.f_frsize })
    }

    /// Calculates how much space the pool needs, has, and may grow to. `root` is `None` if the pool does not exist yet.
    fn budget(&self, ledger: &mut Ledger, root: Option<&File>) -> Result<Budget, Error> {
        let HostSpace { free, total } = self.host_space()?;
        let extra_need = limits::POOL_SLACK.bytes() + ledger.reserved;
        let Some(root) = root else {
            let capacity = 0;
            let file_length = 0;
            return Ok(Budget::new(extra_need, capacity, file_length, free, total));
        };

        let file = self.layout.file();
        let path = self.layout.root();
        let need = match ledger.measured {
            Some((measured_at, need)) if measured_at.elapsed() < Duration::from(limits::MEASUREMENT_AGE) => {
                need
            }
            _ => {
                let is_cleaning = btrfs::is_cleaning(root).context("inspect", &path)?;
                // Commit first, because btrfs counts freed space as allocated until the next commit.
                btrfs::commit(root).context("sync", &path)?;
                let need = self.measure(root)?;

                // While btrfs is still freeing deleted subvolumes, the result is too high to be reused.
                ledger.measured = if is_cleaning { None } else { Some((Instant::now(), need)) };
                need
            }
        };

        let pool = rustix::fs::fstatvfs(root).context("inspect", &path)?;
        let capacity = pool.f_blocks * pool.f_frsize;
        let file_length = fs::metadata(&file).context("inspect", &file)?.len();
        Ok(Budget::new(need + extra_need, capacity, file_length, free, total))
    }

    /// Reads each counter before the one that its bytes move to: a concurrent write is counted twice, not missed.
    fn measure(&self, root: &File) -> Result<u64, Error> {
        let mut unwritten = 0;
        for path in self.layout.writable_images()? {
            unwritten += if_exists(unwritten_bytes(&path)).context("measure", &path)?.unwrap_or(0);
        }
        let counters = btrfs::sysfs_dir(root).context("inspect", &self.layout.root())?;
        let allocated = sys::read_number(&counters.join("bytes_reserved"))?
            + sys::read_number(&counters.join("bytes_used"))?;
        // btrfs's own reserve grows with its trees.
        Ok(allocated + allocated / 64 + with_metadata(unwritten))
    }
}

/// Wakes the cleaner, and returns whether deleted subvolumes have given back all their room.
pub(crate) fn is_clean(root: &File) -> io::Result<bool> {
    btrfs::wake_cleaner(root)?;
    Ok(!btrfs::is_cleaning(root)?)
}

/// Counts the bytes of an image that need new room when they are next written.
fn unwritten_bytes(path: &Path) -> io::Result<u64> {
    let image = File::open(path)?;
    let length = image.metadata()?.len();
    Ok(length.saturating_sub(btrfs::bytes_in_place(&image)?))
}

fn no_room(needed: u64, available: u64) -> Error {
    Error::NoRoom { needed: ByteSize::from_bytes(needed), available: ByteSize::from_bytes(available) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn reported_capacity_fits_and_keeps_host_reserve() {
        for (free, total) in [(400, 512), (1000, 1024), (5000, 100_000), (77_777, 100_000)] {
            let budget = Budget::new(64 * MIB, 0, 0, free * MIB, total * MIB);
            let size = budget.size_for(budget.room());
            assert!(budget.room() > 0 && size <= budget.limit, "{budget:?}");
            assert!(free * MIB - size >= (total * MIB / 10).min(2048 * MIB), "{budget:?}");
            assert!(budget.size_for(budget.room() + 2 * MIB) > budget.limit, "{budget:?}");
        }
    }

    #[test]
    fn chunk_is_moved_only_if_all_reservations_fit_before_it() {
        let budget = Budget::new(400 * MIB, 2000 * MIB, 2000 * MIB, 0, 0);
        let smaller = |length: u64, chunk: u64, in_place: u64| {
            let chunk = chunk * MIB..(chunk + 256) * MIB;
            budget.smaller(length * MIB, chunk, in_place * MIB).map(|size| size / MIB)
        };
        assert_eq!([smaller(2000, 13, 300), smaller(2000, 525, 300)], [Some(400), Some(781)]);
        assert_eq!(
            [smaller(781, 525, 10), smaller(781, 525, 300), smaller(525, 269, 0)],
            [Some(525), None, None]
        );
    }

    #[test]
    fn full_host_reports_only_free_space_in_pool() {
        assert_eq!(Budget::new(64 * MIB, 0, 0, 200 * MIB, 1000 * MIB).room(), 0);
        assert_eq!(Budget::new(166 * MIB, 256 * MIB, 256 * MIB, 0, 1000 * MIB).room(), 80 * MIB);
    }
}
