//! Creating, mounting, growing and deleting images.

use crate::{
    btrfs::{self, Access},
    error::{Context, Error, Fault, if_exists},
    ext4::{self, Depth, Superblock, Usage},
    layout::{DATA, Entry, GROWN_IMAGE, Image, Snapshot},
    loop_device::LoopDevice,
    pool::Pool,
    sys::{self, length},
};
use holdfast_types::{ByteSize, VolumeId};
use rustix::{
    fs::{Advice, AtFlags, CWD, StatVfsMountFlags},
    mount::MountFlags,
};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::{Path, PathBuf},
};

impl Pool {
    pub fn volumes(&self) -> Result<BTreeSet<VolumeId>, Error> {
        self.root()?;
        let entries = self.layout.entries()?.into_iter();
        Ok(entries
            .filter(|entry| matches!(entry, Entry::Ready(Image::Volume(_))))
            .map(Entry::volume)
            .collect())
    }

    /// Creates an image with an empty file system.
    pub fn create(&self, image: impl Into<Image>, size: ByteSize) -> Result<(), Error> {
        let image = image.into();
        let scratch = self.layout.subvolume(Entry::New(image));
        self.create_filled(image, size, |file| ext4::make(file, &scratch))?
    }

    /// Creates a volume with the content and size of a snapshot, in constant time.
    pub fn create_from_snapshot(&self, id: VolumeId, source: VolumeId, number: u32) -> Result<(), Error> {
        let _lock = self.lock(id.into());
        let entry = Entry::Ready(id.into());
        let source = Entry::Snapshot(source, Snapshot::Numbered(number));
        self.refuse_existing(entry)?;
        self.root_containing(source)?;
        let (_room, root) = self.reserve(length(&self.layout.image(source))?)?;
        btrfs::snapshot(
            &sys::open(&self.layout.subvolume(source))?,
            &root,
            &entry.to_string(),
            Access::Writable,
        )
        .context("create", &self.layout.subvolume(entry))
    }

    /// Creates an image by letting `fill` write to a file of `size` that is all holes. It gets its name only when
    /// `fill` has succeeded and all is durable. An earlier [`Image::Aside`] is replaced.
    pub fn create_filled<T, E>(
        &self,
        image: impl Into<Image>,
        size: ByteSize,
        fill: impl FnOnce(&File) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        let image = image.into();
        let _lock = self.lock(image);
        match image {
            Image::Volume(_) | Image::Wal(_) => self.refuse_existing(Entry::Ready(image))?,
            Image::Aside(_) | Image::Copy(_) | Image::Import(_) => {
                self.delete_entries(image, |entry| entry == Entry::Ready(image))?
            }
        }

        let created = self.fill_new(image, size, fill);
        if !matches!(created, Ok(Ok(_)))
            && let Err(error) = self.remove_unfinished(image)
        {
            tracing::warn!(%error, %image, "cannot remove an unfinished image");
        }
        created
    }

    fn remove_unfinished(&self, image: Image) -> Result<(), Error> {
        if let Some(root) = self.root()? {
            self.remove(&root, Entry::New(image))?;
        }
        self.remove_file_if_empty()
    }

    /// Makes the [`Image::Aside`] of a volume that does not exist yet into that volume.
    pub fn create_from_aside(&self, id: VolumeId) -> Result<(), Error> {
        let aside = Image::Aside(id);
        let _locks = (self.lock(id.into()), self.lock(aside));
        self.refuse_existing(Entry::Ready(id.into()))?;
        let root = self.root_containing(Entry::Ready(aside))?;
        self.detach(aside)?;
        sys::sync(&self.image_path(aside))?;
        self.rename(&root, Entry::Ready(aside), Entry::Ready(id.into()))
    }

    /// Mounts an image unless it is mounted, and returns the directory for instances.
    ///
    /// # Errors
    ///
    /// [`Error::Damaged`] if the check before a mount fails, or the mounted file system has met errors.
    pub fn mount(&self, image: impl Into<Image>) -> Result<PathBuf, Error> {
        let image = image.into();
        let _lock = self.lock(image);
        let data = self.mount_locked(image)?;
        if let Image::Volume(id) = image
            && self.is_plain(Image::Wal(id))
        {
            self.mount_locked(Image::Wal(id))?;
            self.hold_back(id, length(&self.image_path(Image::Wal(id)))?)?;
        }
        Ok(data)
    }

    /// Mounts one image, for the holder of its lock. The lock of a volume is also that of its WAL.
    pub(crate) fn mount_locked(&self, image: Image) -> Result<PathBuf, Error> {
        self.root_containing(Entry::Ready(image))?;
        if self.mounted_dir(image)?.is_none() {
            let path = self.image_path(image);
            ext4::check(&path, Depth::BeforeMount)?;
            self.mount_device(image, &LoopDevice::attach_image(&path)?)?;
        }
        let path = self.layout.mount_point(image);
        let data = self.data_dir(image);
        let is_directory = fs::symlink_metadata(&data).is_ok_and(|data| data.is_dir());
        match ext4::errors(&sys::open(&path)?, &path)? {
            Some(text) => Err(Error::Damaged(text)),
            None if is_directory => Ok(data),
            None => Err(Error::Damaged(format!("it has no directory `{DATA}`"))),
        }
    }

    /// What [`Self::mount`] returns.
    pub fn data_dir(&self, image: impl Into<Image>) -> PathBuf {
        self.layout.mount_point(image.into()).join(DATA)
    }

    /// The file of an image.
    pub fn image_path(&self, image: impl Into<Image>) -> PathBuf {
        self.layout.image(Entry::Ready(image.into()))
    }

    /// Whether an image is mounted in this process's mount namespace.
    pub fn is_mounted(&self, image: impl Into<Image>) -> bool {
        matches!(sys::mounted(&self.layout.mount_point(image.into())), Ok(Some(_)))
    }

    /// Unmounts and detaches an image, if it is mounted.
    ///
    /// # Errors
    ///
    /// [`Error::InUse`] if a container or process still has it. It detaches itself after them, and can be mounted
    /// again meanwhile.
    pub fn unmount(&self, image: impl Into<Image>) -> Result<(), Error> {
        let image = image.into();
        let _lock = self.lock(image);
        self.root()?;
        self.detach(image)
    }

    /// Why a mounted volume must not be used any more. It does not wait for other calls on the volume.
    pub fn errors(&self, id: VolumeId) -> Result<Option<Fault>, Error> {
        let root = self.root_containing(Entry::Ready(id.into()))?;
        let flags = rustix::fs::fstatvfs(&root).context("inspect", &self.layout.root())?.f_flag;
        if flags.contains(StatVfsMountFlags::RDONLY) {
            let text =
                "the pool of volumes has become read-only; see the host's kernel log and check its disk";
            return Ok(Some(Fault::Pool(text.to_owned())));
        }
        for path in [Image::Volume(id), Image::Wal(id)].map(|image| self.layout.mount_point(image)) {
            if let Some(dir) = sys::mounted(&path)?
                && let Some(text) = ext4::errors(&dir, &path)?
            {
                return Ok(Some(Fault::FileSystem(text)));
            }
        }
        Ok(None)
    }

    /// How full a volume is. Unmounted after a crash, it is the usage of some earlier time. It does not wait for
    /// other calls on the volume. The room that is held back for the WAL of a database never counts as free.
    pub fn usage(&self, id: VolumeId) -> Result<Usage, Error> {
        // A snapshot may begin or end during the measurement.
        let earlier = self.usage_before_snapshot.lock().get(&id).copied();
        let measured = self.measure_usage(id)?;
        let later = self.usage_before_snapshot.lock().get(&id).copied();
        Ok(later.or(earlier).unwrap_or(measured))
    }

    fn measure_usage(&self, id: VolumeId) -> Result<Usage, Error> {
        self.root_containing(Entry::Ready(id.into()))?;
        let image = self.image_path(id);
        let path = self.layout.mount_point(id.into());
        let stored = Superblock::read(&image)?.usage(length(&image)?);
        if self.is_marked(id) {
            // A guest can have written anything there.
            let size = ByteSize::from_bytes(length(&image)?);
            return Ok(Usage { size, used: stored.used.min(size), free: stored.free.min(size), ..stored });
        }

        let Some(dir) = sys::mounted(&path)? else {
            // Only a mounted file system knows what is held back.
            let wal = self.length_of(Image::Wal(id)).unwrap_or_default();
            let free = ByteSize::from_bytes(stored.free.bytes().saturating_sub(wal.bytes()));
            return Ok(Usage { free, ..stored });
        };
        let live = rustix::fs::fstatvfs(&dir).context("inspect", &path)?;
        Ok(Usage {
            size: stored.size,
            used: ByteSize::from_bytes((live.f_blocks - live.f_bfree) * live.f_frsize),
            free: ByteSize::from_bytes(live.f_bavail * live.f_frsize),
            inodes_used: live.f_files.saturating_sub(live.f_ffree),
            inodes_free: live.f_ffree,
        })
    }

    /// Grows a volume. After a crash it has the old or the new size, and the call can be repeated.
    ///
    /// # Errors
    ///
    /// [`Error::NeedsUnmount`] if the host cannot grow a mounted volume. The space stays reserved for the next call.
    pub fn grow(&self, image: impl Into<Image>, size: ByteSize) -> Result<(), Error> {
        let image = image.into();
        let _lock = self.lock(image);
        // This fails if the image does not exist.
        self.root_containing(Entry::Ready(image))?;

        let path = self.image_path(image);
        let size = size.bytes();

        // The host does not parse a file system that a guest has written, so it uses the size of the file instead.
        let is_guest_written = self.is_marked(image);
        let present_size = if is_guest_written { length(&path)? } else { Superblock::read(&path)?.size };
        if size < present_size {
            return Err(Error::Shrink { size: ByteSize::from_bytes(present_size) });
        }

        // The image grows first, and then the file system in it.
        if self.is_plain(image) {
            self.extend_plain(&sys::open_writable(&path)?, &path, size)?;
        } else {
            self.extend_pooled(&path, size)?;
        }

        // The file system is left alone in two cases: a guest grows its own when it sees the larger disk, or it already
        // fills the new size.
        if is_guest_written || ext4::fills(present_size, size) {
            return Ok(());
        }

        let Some(dir) = self.mounted_dir(image)? else { return self.grow_unmounted(&path, size) };
        if let Some(device) = LoopDevice::find(&path)? {
            device.update_size()?;
        }
        match ext4::grow_mounted(&dir, size) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(Error::NeedsUnmount),
            other => other.context("grow", &path)?,
        }

        // Freeze and thaw the volume to flush its superblock, from which `usage` reads the new size.
        self.while_frozen(image, &dir, || Ok(()))?;
        Ok(())
    }

    /// Makes an image in the pool longer, unless it has this size already.
    fn extend_pooled(&self, path: &Path, size: u64) -> Result<(), Error> {
        let added_bytes = size.saturating_sub(length(path)?);
        if added_bytes == 0 {
            return Ok(());
        }
        let _room = self.reserve(added_bytes)?;
        let file = sys::open_writable(path)?;
        file.set_len(size).and_then(|()| file.sync_all()).context("extend", path)
    }

    /// Checks the whole file system of an unmounted image, without changing it.
    pub fn check(&self, image: impl Into<Image>) -> Result<(), Error> {
        let image = image.into();
        let _lock = self.lock(image);
        self.root_containing(Entry::Ready(image))?;
        LoopDevice::wait_detached(&self.image_path(image), &Entry::Ready(image).describe())?;
        ext4::check(&self.image_path(image), Depth::Full)
    }

    /// Unmounts and deletes an image, if it is there; a volume with its snapshots and its copies.
    pub fn delete(&self, image: impl Into<Image>) -> Result<(), Error> {
        let image = image.into();
        let _lock = self.lock(image);
        match image {
            Image::Aside(_) | Image::Copy(_) | Image::Import(_) => {
                self.delete_entries(image, |entry| entry == Entry::Ready(image))?
            }
            Image::Wal(_) => return Err(Error::InUse(Entry::Ready(image).describe())),
            Image::Volume(id) => {
                let copies = [Image::Aside(id), Image::Copy(id), Image::Import(id)];
                let _locks = copies.map(|copy| self.lock(copy));
                for copy in copies {
                    self.detach(copy)?;
                }
                self.remove_plain(Image::Wal(id))?;
                self.remove_plain(image)?;
                self.delete_entries(image, |entry| entry.volume() == id)?;
            }
        }
        if let Err(error) = self.remove_file_if_empty() {
            tracing::warn!(%error, "cannot remove the empty pool");
        }
        Ok(())
    }

    pub(crate) fn refuse_existing(&self, entry: Entry) -> Result<(), Error> {
        self.root()?;
        if self.has(entry)? { Err(Error::Exists(entry.describe())) } else { Ok(()) }
    }

    /// The top directory of an image, if it is attached. If only another mount namespace has it, the same device is
    /// mounted here too: that is one file system, whereas a second device would destroy it.
    pub(crate) fn mounted_dir(&self, image: Image) -> Result<Option<File>, Error> {
        let path = self.layout.mount_point(image);
        if let Some(dir) = sys::mounted(&path)? {
            return Ok(Some(dir));
        }
        let Some(device) = LoopDevice::find(&self.image_path(image))? else { return Ok(None) };
        self.mount_device(image, &device)?;
        sys::open(&path).map(Some)
    }

    pub(crate) fn mount_device(&self, image: Image, device: &LoopDevice) -> Result<(), Error> {
        crate::guest_mark::refuse(&self.image_path(image))?;
        let path = self.layout.mount_point(image);
        sys::make_dir(&path)?;
        let flags = if matches!(image, Image::Copy(_)) { MountFlags::RDONLY } else { MountFlags::empty() };
        ext4::mount(&device.path(), &path, flags)
    }

    pub(crate) fn detach(&self, image: Image) -> Result<(), Error> {
        if let Image::Volume(id) = image {
            self.detach(Image::Wal(id))?;
        }
        sys::unmount(&self.layout.mount_point(image))?;
        LoopDevice::wait_detached(&self.image_path(image), &Entry::Ready(image).describe())
    }

    /// Detaches an image and removes the chosen entries, a volume after its snapshots.
    pub(crate) fn delete_entries(
        &self,
        image: Image,
        is_chosen: impl Fn(Entry) -> bool,
    ) -> Result<(), Error> {
        let Some(root) = self.root()? else { return Ok(()) };
        self.detach(image)?;
        for entry in self.layout.entries()?.into_iter().rev() {
            if is_chosen(entry) {
                self.remove(&root, entry)?;
            }
        }
        Ok(())
    }

    fn fill_new<T, E>(
        &self,
        image: Image,
        size: ByteSize,
        fill: impl FnOnce(&File) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        let new = Entry::New(image);
        let path = self.layout.image(Entry::New(image));
        let (room, root) = self.reserve(size.bytes())?;
        self.remove(&root, new)?;
        btrfs::create_subvolume(&root, &new.to_string()).context("create", &self.layout.subvolume(new))?;
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .context("create", &path)?;
        file.set_len(size.bytes()).context("create", &path)?;
        drop(room);

        let filled = fill(&file);
        if filled.is_ok() {
            file.sync_all().context("sync", &path)?;
            // The loop device reads past the page cache.
            let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
            self.rename(&root, new, Entry::Ready(image))?;
        }
        Ok(filled)
    }

    fn grow_unmounted(&self, path: &Path, size: u64) -> Result<(), Error> {
        let copy = ext4::grown_copy(path, size)?;
        if crate::layout::is_plain(path) {
            return crate::pool::allocate(&copy, 0..size, path);
        }
        let grown = path.with_file_name(GROWN_IMAGE);
        if_exists(fs::remove_file(&grown)).context("remove", &grown)?;
        let nameless = format!("/proc/self/fd/{}", copy.as_raw_fd());
        rustix::fs::linkat(CWD, nameless, CWD, &grown, AtFlags::SYMLINK_FOLLOW).context("create", &grown)?;
        fs::rename(&grown, path).context("rename", &grown)?;
        btrfs::commit(&copy).context("sync", path)
    }
}
