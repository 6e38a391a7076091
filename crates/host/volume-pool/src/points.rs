//! Recovery points: snapshots of several volumes from one moment, which give way to everything else.
//!
//! Invariants:
//! - The room that points hold is reported as free. A request that needs it removes the oldest points, each with all
//!   its parts in this pool.
//! - Points do not take the last of the host's disk, which images, logs and the files of instances need too.
//!
//! A block that was in a snapshot needs new room at its next write, even after that snapshot is deleted. So when the last
//! point has gone and room is still short, the volume's blocks are written again, which ends that need.
//!
//! The pool keeps no records, so its owner says which snapshots are parts of points.

use crate::{
    btrfs::{self, Access},
    error::{Context, Error, if_exists},
    layout::{Entry, Snapshot},
    limits,
    pool::{PointPart, Pool, RemovablePoints},
    reservations::{Reservation, is_clean},
    snapshots::SnapshotStats,
    sys,
    wal_files::Segments,
};
use holdfast_types::{ByteSize, VolumeId};
use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    time::{Duration, Instant},
};

/// The bytes of a volume that are written again before the pool looks whether that was enough.
const REWRITE_STEP: ByteSize = ByteSize::from_mib(128);

impl Pool {
    /// Takes the snapshots of a point while all their volumes are frozen. They are frozen in this order.
    ///
    /// # Errors
    ///
    /// [`Error::NoRoom`] if it does not fit even without the older points, and those of [`Self::snapshot`]. Some of the
    /// snapshots may exist after an error.
    pub fn snapshot_point(&self, parts: &[PointPart]) -> Result<Vec<SnapshotStats>, Error> {
        let ids: BTreeSet<VolumeId> = parts.iter().map(|(id, _)| *id).collect();
        let _locks: Vec<_> = ids.iter().map(|id| self.lock((*id).into())).collect();

        let mut mounted = Vec::new();
        for &part in parts {
            let (id, _) = part;
            self.root_containing(Entry::Ready(id.into()))?;
            self.refuse_existing(entry_of(part))?;
            if !self.is_plain(id) {
                mounted.extend(self.flush_for_snapshot(id)?);
            }
        }

        let (reservation, root, sizes) = self.reserve_point(parts)?;
        for volume in &mounted {
            self.flush(volume)?;
        }
        let pause = self.while_all_frozen(&mounted, Segments::ForRecovery, &|| {
            for &part in parts.iter().filter(|(id, _)| !self.is_plain(*id)) {
                self.create_snapshot(&root, part.0, entry_of(part), Access::ReadOnly)?;
            }
            Ok(())
        })?;
        drop(reservation);

        // A volume stays plain until its next start after it was disposable. The others do not wait for its copy.
        for &part in parts.iter().filter(|(id, _)| self.is_plain(*id)) {
            self.copy_plain(part.0, entry_of(part))?;
        }
        self.cover_late_writes();
        Ok(sizes.into_iter().map(|reserved| SnapshotStats { pause, reserved }).collect())
    }

    /// Names the points that the pool may remove, in place of the earlier ones.
    pub fn set_removable_points(&self, removable: RemovablePoints) {
        let mut points = self.points.lock();
        if points.removable != removable {
            points.volumes.extend(removable.values().flatten().map(|(id, _)| *id));
            points.removable = removable;
            points.held = None;
        }
    }

    /// Whether a point was removed to make room since the last call.
    pub fn take_has_removed_points(&self) -> bool {
        std::mem::take(&mut self.points.lock().has_removed)
    }

    /// Removes the oldest point if the host's disk runs short, and the pool has nothing else to give back. Call it
    /// regularly, when [`Self::shrink`] has nothing to do. Returns whether it did.
    pub fn yield_to_host(&self) -> Result<bool, Error> {
        if self.points.lock().volumes.is_empty() {
            return Ok(false);
        }
        let host = self.host_space()?;
        let is_short = host.free < host.floor() + host.floor() / 2;
        if !is_short || !self.ledger.lock().is_shrunk {
            return Ok(false);
        }
        self.give_way(&[])
    }

    /// Removes points and shrinks the pool until the host has so many bytes above its floor, if points can give that much.
    pub(crate) fn make_room_on_host(&self, bytes: u64) -> Result<(), Error> {
        loop {
            let host = self.host_space()?;
            let missing = (bytes + host.floor()).saturating_sub(host.free);
            if missing == 0 || missing > self.held_by_points()? || !self.give_way(&[])? {
                return Ok(());
            }
            while self.shrink()? {}
        }
    }

    /// Reserves space for `bytes` of images and `spare` bytes more, and removes the oldest points if that makes it fit.
    /// `snapshotted` are the volumes whose snapshots the space is for.
    pub(crate) fn reserve_in_place_of_points(
        &self,
        bytes: u64,
        spare: u64,
        snapshotted: &[VolumeId],
    ) -> Result<(Reservation<'_>, fs::File), Error> {
        loop {
            let (needed, available) = match self.try_reserve(bytes, spare) {
                Err(Error::NoRoom { needed, available }) => (needed, available),
                reserved => return reserved,
            };

            // Points are not given up for a request that would be refused without them too.
            let missing = needed.bytes().saturating_sub(available.bytes());
            if missing > self.held_by_points()? || !self.give_way(snapshotted)? {
                return Err(Error::NoRoom { needed, available });
            }
        }
    }

    /// Reserves the room of a point, and also returns the share of each part. It leaves the host twice its floor.
    fn reserve_point(
        &self,
        parts: &[PointPart],
    ) -> Result<(Reservation<'_>, fs::File, Vec<ByteSize>), Error> {
        let mut sizes = Vec::new();
        let mut total = 0;
        for &(id, _) in parts {
            let size = if self.is_plain(id) { 0 } else { self.bytes_in_place(id)? };
            sizes.push(ByteSize::from_bytes(size));
            total += size + self.wal_bytes(id);
        }

        let ids: Vec<VolumeId> = parts.iter().map(|(id, _)| *id).collect();
        let (reservation, root) = self.reserve_in_place_of_points(total, self.host_space()?.floor(), &ids)?;
        Ok((reservation, root, sizes))
    }

    /// Frees some of the room that points hold, and returns whether there was any. Volumes that are being `snapshotted`
    /// are not written again, since their snapshots would need that room back.
    fn give_way(&self, snapshotted: &[VolumeId]) -> Result<bool, Error> {
        let Some(root) = self.root()? else { return Ok(false) };
        if !self.remove_oldest_point(&root)? {
            let mut volumes = self.volumes_with_only_points()?.into_iter();
            let Some(id) = volumes.find(|id| !snapshotted.contains(id)) else { return Ok(false) };
            self.rewrite(id)?;
        }

        self.ledger.lock().forget_measurement();
        self.points.lock().held = None;
        Ok(true)
    }

    /// Writes a part of a volume again. Once that achieves nothing, the volume is done.
    fn rewrite(&self, id: VolumeId) -> Result<(), Error> {
        let path = self.image_path(id);
        let image = sys::open_writable(&path)?;
        let old_bytes = self.bytes_from_before_snapshot(id)?;
        btrfs::rewrite_old_extents(&image, REWRITE_STEP.bytes()).context("rewrite", &path)?;
        // The loop device reads past the page cache.
        let _ = rustix::fs::fadvise(&image, 0, None, rustix::fs::Advice::DontNeed);

        if self.bytes_from_before_snapshot(id)? >= old_bytes {
            self.points.lock().volumes.remove(&id);
        }
        Ok(())
    }

    fn bytes_from_before_snapshot(&self, id: VolumeId) -> Result<u64, Error> {
        Ok(allocated_bytes(&self.image_path(id))?.saturating_sub(self.bytes_in_place(id)?))
    }

    /// The volumes in the pool that have or had points, and no other snapshots.
    fn volumes_with_only_points(&self) -> Result<BTreeSet<VolumeId>, Error> {
        let entries = self.layout.entries()?;
        let mut points = self.points.lock();
        points.volumes.retain(|id| entries.contains(&Entry::Ready((*id).into())));
        let parts: BTreeSet<Entry> = points.removable.values().flatten().copied().map(entry_of).collect();
        let mut volumes = points.volumes.clone();
        drop(points);

        for entry in entries {
            if entry != Entry::Ready(entry.volume().into()) && !parts.contains(&entry) {
                volumes.remove(&entry.volume());
            }
        }
        volumes.retain(|id| !self.is_plain(*id));
        Ok(volumes)
    }

    /// Removes all parts of the oldest point, and returns whether there was one. It needs no lock of a volume, because a
    /// point that a restore reads is not removable.
    fn remove_oldest_point(&self, root: &fs::File) -> Result<bool, Error> {
        let Some(((at, env), parts)) = self.points.lock().removable.pop_first() else { return Ok(false) };
        tracing::info!(%env, %at, "space is short, so the oldest recovery point is removed");

        let removed = parts.into_iter().try_for_each(|part| self.remove(root, entry_of(part)));
        self.points.lock().has_removed = true;
        removed?;

        sys::wait_until(limits::CLEANER_WAIT, || is_clean(root).context("sync", &self.layout.root()))?;
        Ok(true)
    }

    /// The most bytes that the removal of all points could free.
    pub(crate) fn held_by_points(&self) -> Result<u64, Error> {
        if let Some((measured_at, bytes)) = self.points.lock().held
            && measured_at.elapsed() < Duration::from(limits::MEASUREMENT_AGE)
        {
            return Ok(bytes);
        }
        let bytes = self.measure_points()?;
        self.points.lock().held = Some((Instant::now(), bytes));
        Ok(bytes)
    }

    fn measure_points(&self) -> Result<u64, Error> {
        let parts: Vec<PointPart> = self.points.lock().removable.values().flatten().copied().collect();
        let root_path = self.layout.root();
        if self.points.lock().volumes.is_empty() {
            return Ok(0);
        }
        let Some(root) = sys::mounted(&root_path)? else { return Ok(0) };

        // Points hold at most what btrfs has beside the present data of volumes.
        let mut in_points = 0;
        for part in parts {
            in_points += allocated_bytes(&self.layout.image(entry_of(part)))?;
        }
        let mut in_volumes = 0;
        for path in self.layout.writable_images()? {
            in_volumes += allocated_bytes(&path)?;
        }

        let counters = btrfs::sysfs_dir(&root).context("inspect", &root_path)?;
        let used = sys::read_number(&counters.join("bytes_used"))?;
        let mut held = used.saturating_sub(in_volumes).min(in_points);

        // A volume may be deleted meanwhile, and then holds nothing.
        for id in self.volumes_with_only_points()? {
            held += self.bytes_from_before_snapshot(id).unwrap_or(0);
        }
        Ok(held)
    }
}

fn entry_of((id, number): PointPart) -> Entry {
    Entry::Snapshot(id, Snapshot::Numbered(number))
}

/// The bytes of a sparse file that are not holes; 0 if it is gone.
fn allocated_bytes(path: &Path) -> Result<u64, Error> {
    let metadata = if_exists(fs::metadata(path)).context("inspect", path)?;
    Ok(metadata.map_or(0, |metadata| metadata.blocks() * 512))
}
