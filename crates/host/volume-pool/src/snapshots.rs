//! Snapshots in constant time, while the volume is frozen for a moment.

use crate::{
    btrfs::{self, Access},
    error::{Context, Error},
    ext4, fs_tools,
    layout::{Entry, Image, Snapshot},
    loop_device::{LoopDevice, Role},
    pool::Pool,
    reservations::Reservation,
    sys,
    wal_files::Segments,
};
use holdfast_types::{ByteSize, VolumeId};
use std::{
    fs::File,
    io::Write,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

/// A snapshot that was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotStats {
    /// How long writers had to wait.
    pub pause: Duration,
    /// The room that it reserved: what was written since the volume's previous snapshot.
    pub reserved: ByteSize,
}

/// A volume that the host has mounted, with its top directory.
pub(crate) struct Mounted {
    id: VolumeId,
    dir: File,
}

/// A process that thaws a volume if this one dies, or drops the guard without dismissing it.
struct ThawGuard(Child);

impl Pool {
    /// Takes a snapshot, which holds all that was written before the call. The volume need not be mounted.
    ///
    /// # Errors
    ///
    /// [`Error::NoRoom`] if the volume could not be overwritten completely afterwards. [`Error::Damaged`] if its file
    /// system has met errors.
    pub fn snapshot(&self, id: VolumeId, which: Snapshot) -> Result<SnapshotStats, Error> {
        let _lock = self.lock(id.into());
        let root = self.root_containing(Entry::Ready(id.into()))?;
        let entry = Entry::Snapshot(id, which);
        match which {
            Snapshot::Numbered(_) | Snapshot::Round(_) => self.refuse_existing(entry)?,
            Snapshot::Backup => self.remove(&root, entry)?,
        }
        self.take(&root, id, entry, Access::ReadOnly)
    }

    /// Takes a snapshot as [`Image::Copy`], in place of an earlier one, mounts it read-only, and returns the directory
    /// that instances see of the volume. One with the mark of guests is not mounted: then this is `None`.
    pub fn mount_copy(&self, id: VolumeId) -> Result<Option<PathBuf>, Error> {
        let copy = Image::Copy(id);
        let _locks = (self.lock(id.into()), self.lock(copy));
        let root = self.root_containing(Entry::Ready(id.into()))?;
        self.delete_entries(copy, |entry| entry == Entry::Ready(copy))?;
        // Writable for the replay of its journal, which the pool's slack covers.
        self.take(&root, id, Entry::Ready(copy), Access::Writable)?;
        self.mount_unmarked(copy)
    }

    /// Takes a writable snapshot of `source` as the [`Image::Aside`] of another volume, in place of an earlier one.
    pub fn copy_aside(&self, source: VolumeId, id: VolumeId) -> Result<(), Error> {
        let aside = Image::Aside(id);
        let _locks = (self.lock(source.into()), self.lock(aside));
        self.root_containing(Entry::Ready(source.into()))?;
        self.delete_entries(aside, |entry| entry == Entry::Ready(aside))?;
        let (_room, root) = self.reserve(sys::length(&self.image_path(source))?)?;
        self.take(&root, source, Entry::Ready(aside), Access::Writable).map(drop)
    }

    /// Mounts a snapshot of a volume.
    pub fn mount_snapshot(&self, id: VolumeId, number: u32) -> Result<Option<PathBuf>, Error> {
        let copy = Image::Copy(id);
        let source = Entry::Snapshot(id, Snapshot::Numbered(number));
        let _locks = (self.lock(id.into()), self.lock(copy));
        let root = self.root_containing(source)?;
        self.delete_entries(copy, |entry| entry == Entry::Ready(copy))?;
        let source = sys::open(&self.layout.subvolume(source))?;
        btrfs::snapshot(&source, &root, &copy.to_string(), Access::Writable)
            .context("create", &self.layout.subvolume(Entry::Ready(copy)))?;
        self.mount_unmarked(copy)
    }

    /// Mounts an [`Image::Copy`] that [`Self::create_filled`] has made. It is checked first, as a volume is.
    pub fn mount_restored(&self, id: VolumeId) -> Result<Option<PathBuf>, Error> {
        let copy = Image::Copy(id);
        let _lock = self.lock(copy);
        if !self.is_marked(copy) {
            ext4::check(&self.image_path(copy), ext4::Depth::BeforeMount)?;
        }
        self.mount_unmarked(copy)
    }

    fn mount_unmarked(&self, copy: Image) -> Result<Option<PathBuf>, Error> {
        if self.is_marked(copy) {
            return Ok(None);
        }
        self.mount_device(copy, &LoopDevice::attach(&self.image_path(copy), Role::Image)?)?;
        Ok(Some(self.data_dir(copy)))
    }

    /// The numbers of a volume's snapshots, rising.
    pub fn snapshots(&self, id: VolumeId) -> Result<Vec<u32>, Error> {
        self.root()?;
        let mut numbers = Vec::new();
        for entry in self.layout.entries()? {
            if let Entry::Snapshot(volume, Snapshot::Numbered(number)) = entry
                && volume == id
            {
                numbers.push(number);
            }
        }
        Ok(numbers)
    }

    /// The read-only, sparse ext4 image of a snapshot.
    pub fn snapshot_path(&self, id: VolumeId, which: Snapshot) -> PathBuf {
        self.layout.image(Entry::Snapshot(id, which))
    }

    /// Deletes a snapshot, if it is there. Its room returns soon after its image is closed.
    pub fn delete_snapshot(&self, id: VolumeId, which: Snapshot) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        let Some(root) = self.root()? else { return Ok(()) };
        self.remove(&root, Entry::Snapshot(id, which))?;
        self.ledger.lock().forget_measurement();
        Ok(())
    }

    /// Runs `action` while the volume that is mounted at `dir` is frozen, and returns how long that was.
    pub(crate) fn while_frozen(
        &self,
        image: Image,
        dir: &File,
        action: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Duration, Error> {
        let path = self.layout.mount_point(image);
        let guard = ThawGuard::start(&path)?;
        let started = Instant::now();
        if let Err(error) = ext4::freeze(dir) {
            // If it is frozen already, that is another program's to undo.
            guard.dismiss();
            return Err(error).context("freeze", &path);
        }
        let done = action();
        ext4::thaw(dir).context("thaw", &path)?;
        let pause = started.elapsed();
        guard.dismiss();
        done.map(|()| pause)
    }

    /// Creates `entry` as a snapshot of the volume `id`. A mounted volume is frozen meanwhile, which pauses its writers.
    fn take(&self, root: &File, id: VolumeId, entry: Entry, access: Access) -> Result<SnapshotStats, Error> {
        if self.is_plain(id) {
            let (pause, reserved) = self.copy_plain(id, entry)?;
            return Ok(SnapshotStats { pause, reserved });
        }

        let Some(volume) = self.flush_for_snapshot(id)? else {
            // A volume that is not attached has no writers to pause.
            let (_reservation, reserved) = self.reserve_snapshot(id)?;
            self.create_snapshot(root, id, entry, access)?;
            return Ok(SnapshotStats { pause: Duration::ZERO, reserved });
        };
        let (reservation, reserved) = self.reserve_snapshot(id)?;

        // Before a backup, discard the free blocks, so that deleted data is not uploaded.
        let is_for_backup = entry == Entry::Snapshot(id, Snapshot::Backup);
        if is_for_backup && let Err(error) = ext4::trim(&volume.dir) {
            tracing::warn!(%error, volume = %id, "cannot trim; the backup may include deleted data");
        }

        // Flush once more right before the freeze, so that writers are paused for as short a time as possible.
        self.flush(&volume)?;
        let is_for_move = matches!(entry, Entry::Snapshot(_, Snapshot::Round(_)));
        let segments = if is_for_move { Segments::Retained } else { Segments::ForRecovery };
        let pause =
            self.while_all_frozen(&[volume], segments, &|| self.create_snapshot(root, id, entry, access))?;
        drop(reservation);

        self.cover_late_writes();
        Ok(SnapshotStats { pause, reserved })
    }

    /// Checks and flushes a volume in the pool. Returns `None` if it is not attached, and so has no writers.
    pub(crate) fn flush_for_snapshot(&self, id: VolumeId) -> Result<Option<Mounted>, Error> {
        // If the WAL has a separate image, it is copied into the volume for the snapshot, so both must be mounted.
        if self.is_plain(Image::Wal(id)) {
            self.mount_locked(id.into())?;
            self.mount_locked(Image::Wal(id))?;
        }

        let Some(dir) = self.mounted_dir(id.into())? else { return Ok(None) };
        if let Some(text) = ext4::errors(&dir, &self.layout.mount_point(id.into()))? {
            return Err(Error::Damaged(text));
        }
        let volume = Mounted { id, dir };
        self.flush(&volume)?;
        Ok(Some(volume))
    }

    pub(crate) fn flush(&self, volume: &Mounted) -> Result<(), Error> {
        rustix::fs::syncfs(&volume.dir).context("sync", &self.layout.mount_point(volume.id.into()))
    }

    /// Freezes volumes in their order, each database with its WAL, and runs `action`. Returns how long the writers of the
    /// first one had to wait.
    pub(crate) fn while_all_frozen(
        &self,
        volumes: &[Mounted],
        segments: Segments,
        action: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Duration, Error> {
        let Some((Mounted { id, dir }, others)) = volumes.split_first() else {
            return action().map(|()| Duration::ZERO);
        };
        let rest = || self.while_all_frozen(others, segments, action).map(drop);
        if self.is_plain(Image::Wal(*id)) {
            self.with_wal(*id, segments, || self.while_frozen(Image::Volume(*id), dir, rest).map(drop))
        } else {
            self.while_frozen(Image::Volume(*id), dir, rest)
        }
    }

    pub(crate) fn create_snapshot(
        &self,
        root: &File,
        id: VolumeId,
        entry: Entry,
        access: Access,
    ) -> Result<(), Error> {
        let source = sys::open(&self.layout.subvolume(Entry::Ready(id.into())))?;
        btrfs::snapshot(&source, root, &entry.to_string(), access)
            .context("create", &self.layout.subvolume(entry))
    }

    /// A snapshot also holds the data that was written since its reservation. Reserving zero bytes grows the pool to
    /// cover that data.
    pub(crate) fn cover_late_writes(&self) {
        if let Err(error) = self.reserve(0) {
            tracing::warn!(%error, "a snapshot used more space than reserved");
        }
    }

    pub(crate) fn reserve_snapshot(&self, id: VolumeId) -> Result<(Reservation<'_>, ByteSize), Error> {
        let bytes = self.bytes_in_place(id)?;
        let (room, _) = self.reserve_for_snapshots(bytes + self.wal_bytes(id), &[id])?;
        Ok((room, ByteSize::from_bytes(bytes)))
    }

    /// What a volume has written since its last snapshot. After the next one, that needs room again.
    pub(crate) fn bytes_in_place(&self, id: VolumeId) -> Result<u64, Error> {
        let path = self.image_path(id);
        btrfs::bytes_in_place(&sys::open(&path)?).context("measure", &path)
    }

    /// The most WAL that is copied into a volume for its snapshot.
    pub(crate) fn wal_bytes(&self, id: VolumeId) -> u64 {
        match rustix::fs::statvfs(self.data_dir(Image::Wal(id))) {
            Ok(space) => (space.f_blocks - space.f_bfree) * space.f_frsize,
            Err(_) => 0,
        }
    }
}

impl ThawGuard {
    fn start(mount_point: &Path) -> Result<Self, Error> {
        let child = Command::new("/bin/sh")
            .args(["-c", r#"read -r line || exec "$0" --unfreeze "$1""#])
            .arg(fs_tools::find("fsfreeze")?)
            .arg(mount_point)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A signal to the agent's group does not reach it.
            .process_group(0)
            .spawn();
        child.map(Self).context("start the thaw watchdog for", mount_point)
    }

    fn dismiss(mut self) {
        if let Some(input) = &mut self.0.stdin {
            let _ = input.write_all(b"\n");
        }
    }
}

impl Drop for ThawGuard {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_thaws_volume_when_parent_is_unresponsive() {
        let dir = tempfile::tempdir().unwrap();
        let pool = Pool::open(dir.path());
        let id = VolumeId::from_u128(1);
        let freeze_again = || {
            pool.create(id, ByteSize::from_mib(16))?;
            pool.mount(id)?;
            let path = pool.layout.mount_point(id.into());
            let top = sys::open(&path)?;
            let guard = ThawGuard::start(&path)?;
            ext4::freeze(&top).context("freeze", &path)?;
            // Closes the pipe, as the death of this process would.
            drop(guard);
            ext4::freeze(&top).context("freeze what the guard should have thawed:", &path)
        };
        freeze_again().and(crate::release(dir.path())).unwrap();
    }
}
