//! Plain images: preallocated files beside the pool, for data whose commits must be as fast as on the host.
//!
//! btrfs halves the rate of `fsync`, and a loop device alone costs almost nothing (`docs/internals/volumes.md`).
//! A plain image gets its name when it is complete. From then on it counts, and what the pool has in its place does not.

use crate::{
    btrfs,
    error::{Context, Error, if_exists},
    ext4,
    guest_mark::{is_marked, mark},
    layout::{DATA, Entry, IMAGE, Image},
    loop_device::LoopDevice,
    pool::{Pool, allocate},
    sys,
    wal_files::{Segments, WalFiles},
};
use holdfast_types::{
    ByteSize, VolumeId,
    database::{WAL_DIR, wal_size},
    volume::Storage,
};
use rustix::{
    fs::{IFlags, SeekFrom},
    io::Errno,
};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
    time::Duration,
};

/// The bytes of an image that are copied at once, unless they are all zeros.
const COPY_BYTES: usize = 256 << 10;
/// What ext4 holds back by itself in a volume of a database's size.
const HELD_BACK_BLOCKS: u64 = 4096;

impl Pool {
    /// Whether an image is plain.
    pub fn is_plain(&self, image: impl Into<Image>) -> bool {
        self.layout.plain(image.into()).exists()
    }

    /// Whether [`Self::arrange`] has nothing to do.
    pub fn is_arranged(&self, id: VolumeId, storage: Storage) -> bool {
        let volume_length = self.length_of(Image::Volume(id));
        let wanted_wal_length = match storage {
            Storage::PlainWal => volume_length.map(wal_size),
            Storage::Plain | Storage::Pooled => None,
        };
        let should_be_plain = storage == Storage::Plain;
        self.is_plain(id) == should_be_plain && self.length_of(Image::Wal(id)) == wanted_wal_length
    }

    pub(crate) fn length_of(&self, image: Image) -> Option<ByteSize> {
        let metadata = fs::metadata(self.image_path(image)).ok()?;
        Some(ByteSize::from_bytes(metadata.len()))
    }

    /// Moves a volume that no process has, or its WAL, into the pool or out of it.
    ///
    /// # Errors
    ///
    /// [`Error::NoRoom`], among others. After any error or crash the volume is whole, and can be used where it is.
    pub fn arrange(&self, id: VolumeId, storage: Storage) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        self.root_containing(Entry::Ready(id.into()))?;
        if self.is_arranged(id, storage) {
            return Ok(());
        }
        self.merge_wal(id)?;
        match (self.is_plain(id), storage) {
            (false, Storage::Plain) => self.leave_pool(id)?,
            (true, Storage::Pooled | Storage::PlainWal) => self.enter_pool(id)?,
            _ => {}
        }
        if storage == Storage::PlainWal { self.split_wal(id) } else { Ok(()) }
    }

    fn leave_pool(&self, id: VolumeId) -> Result<(), Error> {
        self.detach(id.into())?;
        let pooled = self.image_path(id);
        self.make_plain(id.into(), sys::length(&pooled)?, |file, _| copy_image(&pooled, file))?;
        fs::remove_file(&pooled).context("remove", &pooled)?;
        self.ledger.lock().forget_measurement();
        Ok(())
    }

    fn enter_pool(&self, id: VolumeId) -> Result<(), Error> {
        self.detach(id.into())?;
        let plain = self.image_path(id);
        let _room = self.reserve(sys::length(&plain)?)?;
        let pooled = create(&self.layout.subvolume(Entry::Ready(id.into())).join(IMAGE))?;
        copy_image(&plain, &pooled)?;
        self.remove_plain(id.into())
    }

    /// Moves the WAL of a database out of its volume into a new, separate image.
    fn split_wal(&self, id: VolumeId) -> Result<(), Error> {
        let data = self.mount_locked(id.into())?;
        let files_in_volume = WalFiles::open(&data.join(WAL_DIR))?;
        let volume_size = ByteSize::from_bytes(sys::length(&self.image_path(id))?);
        let size = wal_size(volume_size).bytes();
        let mount_point = self.layout.mount_point(Image::Wal(id));

        self.make_plain(Image::Wal(id), size, |file, path| {
            sys::unmount(&mount_point)?;
            ext4::make(file, &mount_point)?;
            // Allocate the file's space again, because `mkfs` has discarded it.
            allocate(file, 0..size, path)?;

            let Some(files) = &files_in_volume else { return Ok(()) };
            let device = LoopDevice::attach_image(path)?;
            ext4::mount(&device.path(), &mount_point, rustix::mount::MountFlags::empty())?;
            // Close the loop device now, so that it detaches itself after the unmount.
            drop(device);

            // Unmount even if the copy has failed.
            let copied = files.copy_all(&mount_point.join(DATA), size);
            let unmounted = sys::unmount(&mount_point);
            let detached = LoopDevice::wait_detached(path, "the new image of the WAL");
            unmounted?;
            detached?;
            copied
        })?;

        match files_in_volume {
            Some(files) => files.clear(),
            None => Ok(()),
        }
    }

    /// Moves the WAL back into its volume, if it has its own image.
    pub(crate) fn merge_wal(&self, id: VolumeId) -> Result<(), Error> {
        if !self.is_plain(Image::Wal(id)) {
            return Ok(());
        }
        let data = self.mount_locked(id.into())?;
        let wal = self.mount_locked(Image::Wal(id))?;
        let size = sys::length(&self.image_path(Image::Wal(id)))?;
        self.hold_back(id, 0)?;
        if let Some(files) = WalFiles::open(&wal)? {
            files.copy_all(&data.join(WAL_DIR), size)?;
        }
        self.remove_plain(Image::Wal(id))
    }

    /// Keeps so many bytes of a mounted volume free. So data and WAL together have its size, and the WAL fits into it.
    pub(crate) fn hold_back(&self, id: VolumeId, bytes: u64) -> Result<(), Error> {
        let mount_point = self.layout.mount_point(id.into());
        let setting = ext4::settings(&sys::open(&mount_point)?, &mount_point)?.join("reserved_clusters");
        fs::write(&setting, (HELD_BACK_BLOCKS + bytes / ext4::BLOCK).to_string()).context("write", &setting)
    }

    /// Runs `action` while a volume has a copy of the WAL that its data needs, and no more WAL can be written. PostgreSQL
    /// writes no data before its WAL, so the volume alone is then what a crash could have left. Returns how long commits
    /// had to wait.
    pub(crate) fn with_wal(
        &self,
        id: VolumeId,
        segments: Segments,
        action: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Duration, Error> {
        let image = Image::Wal(id);
        let data = self.data_dir(id);
        let wal = self.mount_locked(image)?;
        let size = sys::length(&self.image_path(image))?;
        let live = WalFiles::open(&wal)?.ok_or(io::ErrorKind::NotFound).context("open", &wal)?;

        // The room of the WAL is free for a moment, which must not make a full volume look half empty.
        let usage = self.usage(id)?;
        self.usage_before_snapshot.lock().insert(id, usage);

        // Complete segments are copied before the freeze, so that commits wait only for the rest.
        let copy = self.hold_back(id, 0).and_then(|()| live.copy_to(&data.join(WAL_DIR), size));
        let pause = copy.and_then(|mut copy| {
            match segments {
                Segments::ForRecovery => copy.add_complete(&data)?,
                Segments::Retained => copy.add_retained()?,
            }
            self.while_frozen(image, &sys::open(&wal)?, || copy.add_needed(&data).and_then(|()| action()))
        });

        // The copy is removed and the room held back again after a failure too.
        let cleared = clear_wal(&data.join(WAL_DIR));
        let held_back = self.hold_back(id, size);
        self.usage_before_snapshot.lock().remove(&id);
        held_back.and(cleared).and(pause)
    }

    /// Copies a plain volume into the pool as this entry. Its writers wait for the whole copy.
    pub(crate) fn copy_plain(&self, id: VolumeId, entry: Entry) -> Result<(Duration, ByteSize), Error> {
        let plain = self.image_path(id);
        let size = sys::length(&plain)?;
        let (_room, root) = self.reserve(size)?;
        let new = Entry::New(id.into());
        self.remove(&root, new)?;
        btrfs::create_subvolume(&root, &new.to_string()).context("create", &self.layout.subvolume(new))?;
        let file = create(&self.layout.image(new))?;
        let pause = match self.mounted_dir(id.into())? {
            Some(dir) => self.while_frozen(id.into(), &dir, || copy_image(&plain, &file))?,
            None => {
                copy_image(&plain, &file)?;
                Duration::ZERO
            }
        };
        self.rename(&root, new, entry)?;
        Ok((pause, ByteSize::from_bytes(size)))
    }

    /// Makes a plain image longer, unless that would take the last of the host's disk.
    pub(crate) fn extend_plain(&self, file: &File, path: &Path, size: u64) -> Result<(), Error> {
        let length = sys::length(path)?;
        let needed = ByteSize::from_bytes(size.saturating_sub(length));
        self.make_room_on_host(needed.bytes())?;

        let _no_other_growth = self.ledger.lock();
        let host = self.host_space()?;
        let available = ByteSize::from_bytes(host.free.saturating_sub(host.floor()));
        if needed > available {
            return Err(Error::NoRoom { needed, available });
        }

        if let Err(error) = allocate(file, length..size, path) {
            let _ = file.set_len(length);
            return Err(error);
        }
        file.sync_all().context("sync", path)
    }

    fn make_plain(
        &self,
        image: Image,
        size: u64,
        fill: impl FnOnce(&File, &Path) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let new = self.layout.new_plain(image.volume());
        let file = create(&new)?;
        // On a host with btrfs, only a NOCOW file is overwritten in its own room. Others refuse the flag.
        let _ = rustix::fs::ioctl_setflags(&file, IFlags::NOCOW);
        let filled = self
            .extend_plain(&file, &new, size)
            .and_then(|()| fill(&file, &new))
            .and_then(|()| file.sync_all().context("sync", &new));
        if let Err(error) = filled {
            let _ = fs::remove_file(&new);
            return Err(error);
        }

        fs::rename(&new, self.layout.plain(image)).context("rename", &new)?;
        sys::sync(&self.layout.0)
    }

    /// Unmounts and durably removes a plain image, if there is one.
    pub(crate) fn remove_plain(&self, image: Image) -> Result<(), Error> {
        let _none_was_interrupted = fs::remove_file(self.layout.new_plain(image.volume()));
        if !self.is_plain(image) {
            return Ok(());
        }
        self.detach(image)?;
        let path = self.layout.plain(image);
        fs::remove_file(&path).context("remove", &path)?;
        sys::sync(&self.layout.0)
    }
}

/// Removes the files of a directory with WAL, if it exists.
fn clear_wal(dir: &Path) -> Result<(), Error> {
    match WalFiles::open(dir)? {
        Some(files) => files.clear(),
        None => Ok(()),
    }
}

/// Creates a file in the place of what an interrupted attempt has left.
fn create(path: &Path) -> Result<File, Error> {
    if_exists(fs::remove_file(path)).context("remove", path)?;
    File::options().read(true).write(true).create_new(true).mode(0o600).open(path).context("create", path)
}

/// Durably copies an image, with the mark of guests, into a file that reads as zeros.
fn copy_image(path: &Path, to: &File) -> Result<(), Error> {
    let from = sys::open(path)?;
    let length = sys::length(path)?;
    // Pages that are read ahead would make preallocated blocks look like data.
    let _only_a_hint = rustix::fs::fadvise(&from, 0, None, rustix::fs::Advice::Random);

    if is_marked(path) {
        mark(to).context("copy", path)?;
    }
    copy_data(&from, to, length).context("copy", path)
}

/// Durably copies a file of `length`, and skips its holes and its parts that are all zeros.
fn copy_data(from: &File, to: &File, length: u64) -> io::Result<()> {
    to.set_len(length)?;
    let zeros = vec![0; COPY_BYTES];
    let mut buffer = zeros.clone();
    let mut offset = 0;
    loop {
        offset = match rustix::fs::seek(from, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => return to.sync_all(),
            next => next?,
        };
        let part_bytes = (length - offset).min(COPY_BYTES as u64) as usize;
        let part = &mut buffer[..part_bytes];
        from.read_exact_at(part, offset)?;
        if *part != zeros[..part.len()] {
            to.write_all_at(part, offset)?;
        }
        offset += part.len() as u64;
    }
}
