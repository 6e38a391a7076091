//! Opening a pool, and the life of its file: made with the first volume, mounted, resized, removed with the last.

use crate::{
    btrfs,
    error::{Context, Error, if_exists},
    ext4, fs_tools,
    layout::{Entry, GROWN_IMAGE, Image, Layout},
    ledger::Ledger,
    loop_device::{self, LoopDevice, Role},
    sys,
};
use holdfast_types::{EnvId, Timestamp, VolumeId};
use parking_lot::{Condvar, Mutex};
use rustix::{
    fs::{FallocateFlags, IFlags},
    io::Errno,
    mount::MountFlags,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, File},
    ops::Range,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

/// What `statfs` calls ZFS.
const ZFS: rustix::fs::FsWord = 0x2FC1_2FC1;

/// The volumes of a host. All calls block. Calls that change one image run one after the other; other images do not
/// wait for them.
#[derive(Debug)]
pub struct Pool {
    pub(crate) layout: Layout,
    /// Held while the pool's file is made, mounted, measured, grown or removed. Taken after an image's lock.
    pub(crate) ledger: Mutex<Ledger>,
    /// The last answer of [`Pool::room`], for when the ledger is busy.
    pub(crate) last_room: AtomicU64,
    /// The usage of databases from before a snapshot that is under way, during which their volumes hold a copy of the WAL.
    pub(crate) usage_before_snapshot: Mutex<BTreeMap<VolumeId, ext4::Usage>>,
    /// Never held while the disk is used.
    pub(crate) points: Mutex<Points>,
    /// What an earlier process left half done is cleaned up.
    is_recovered: AtomicBool,
    locked: Mutex<BTreeSet<Image>>,
    unlocked: Condvar,
}

/// The right to change an image and its snapshots.
pub(crate) struct ImageLock<'a>(&'a Pool, Image);

impl Drop for ImageLock<'_> {
    fn drop(&mut self) {
        self.0.locked.lock().remove(&self.1);
        self.0.unlocked.notify_all();
    }
}

/// A snapshot that is a part of a point: its volume and its number.
pub type PointPart = (VolumeId, u32);
/// The points that the pool may remove, oldest first.
pub type RemovablePoints = BTreeMap<(Timestamp, EnvId), Vec<PointPart>>;

/// What a pool knows of its points.
#[derive(Debug, Default)]
pub(crate) struct Points {
    pub(crate) removable: RemovablePoints,
    /// The volumes that have or had points, and have not been written again since.
    pub(crate) volumes: BTreeSet<VolumeId>,
    /// A point was removed, and the pool's owner has not learnt of that yet.
    pub(crate) has_removed: bool,
    /// The last answer of `Pool::held_by_points`.
    pub(crate) held: Option<(std::time::Instant, u64)>,
}

impl Pool {
    /// Opens the pool in `dir`, which one process at a time may do. It makes nothing before the first volume.
    ///
    /// What is mounted stays mounted, frozen volumes are thawed, and temporary images are removed. If the pool cannot
    /// be mounted, each later call tries again and returns the reason.
    pub fn open(dir: &Path) -> Self {
        let pool = Self {
            layout: Layout(std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned())),
            ledger: Mutex::default(),
            last_room: AtomicU64::new(0),
            usage_before_snapshot: Mutex::default(),
            points: Mutex::default(),
            is_recovered: AtomicBool::new(false),
            locked: Mutex::default(),
            unlocked: Condvar::new(),
        };
        if let Err(error) = pool.root() {
            tracing::error!(%error, "cannot open the pool of volumes");
        }
        pool
    }

    /// Why this host cannot hold volumes, with the way on.
    pub fn unsupported(&self) -> Option<String> {
        if !rustix::process::geteuid().is_root() {
            return Some("the agent does not run as root".to_owned());
        }
        if let Some(Error::Unsupported(why)) =
            fs_tools::NEEDED.iter().find_map(|(name, _)| fs_tools::find(name).err())
        {
            return Some(why);
        }
        if !Path::new(loop_device::CONTROL).exists() {
            return Some(format!("{} is missing; run `modprobe loop`", loop_device::CONTROL));
        }
        // ZFS accepts `fallocate`, and reserves nothing.
        if rustix::fs::statfs(self.layout.nearest_existing_dir()).is_ok_and(|host| host.f_type == ZFS) {
            return Some(cannot_reserve(&self.layout.0));
        }

        let loaded = fs::read_to_string("/proc/filesystems").unwrap_or_default();
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        let missing = ["btrfs", "ext4"].into_iter().find(|name| !kernel_has(name, &loaded, &release))?;
        Some(format!("the kernel has no {missing}; install a kernel or module with it"))
    }

    pub(crate) fn lock(&self, image: Image) -> ImageLock<'_> {
        let mut locked = self.locked.lock();
        while !locked.insert(image) {
            self.unlocked.wait(&mut locked);
        }
        ImageLock(self, image)
    }

    /// The top directory of the pool, mounted if need be; `None` if there is no pool.
    pub(crate) fn root(&self) -> Result<Option<File>, Error> {
        if self.is_recovered.load(Ordering::Acquire)
            && let Some(root) = sys::mounted(&self.layout.root())?
        {
            return Ok(Some(root));
        }
        self.attach(&mut self.ledger.lock())
    }

    /// The top directory of the pool, if it has this entry.
    pub(crate) fn root_containing(&self, entry: Entry) -> Result<File, Error> {
        match self.root()? {
            Some(root) if self.has(entry)? => Ok(root),
            _ => Err(Error::NotFound(entry.describe())),
        }
    }

    pub(crate) fn has(&self, entry: Entry) -> Result<bool, Error> {
        let path = self.layout.image(entry);
        path.try_exists().context("inspect", &path)
    }

    /// [`Self::root`], for the holder of the ledger.
    pub(crate) fn attach(&self, ledger: &mut Ledger) -> Result<Option<File>, Error> {
        let file = self.layout.file();
        let target = self.layout.root();
        if sys::mounted(&target)?.is_none() {
            if !file.try_exists().context("inspect", &file)? {
                self.layout.remove_new_files()?;
                return Ok(None);
            }
            ledger.forget_measurement();
            mount(&self.layout)?;
        }
        let root = sys::open(&target)?;
        if !self.is_recovered.load(Ordering::Acquire) {
            self.recover(&root)?;
            self.is_recovered.store(true, Ordering::Release);
        }
        Ok(Some(root))
    }

    /// Cleans up after the previous process, which may have died in the middle of an operation.
    fn recover(&self, root: &File) -> Result<(), Error> {
        // Thaw the volumes that are still mounted, and unmount all other images. Errors are only logged, because one
        // damaged volume must not make the others unusable.
        for image in self.layout.mount_points()? {
            let path = self.layout.mount_point(image);
            let recovered = sys::mounted(&path).and_then(|mounted_dir| match (image, mounted_dir) {
                // This mount is left over from an image of the WAL that no longer exists.
                (Image::Wal(_), _) if !self.is_plain(image) => sys::unmount(&path),
                (Image::Volume(_) | Image::Wal(_), Some(dir)) => ext4::thaw(&dir).context("thaw", &path),
                _ => sys::unmount(&path),
            });
            if let Err(error) = recovered {
                tracing::error!(%error, %image, "cannot adopt a mounted volume");
            }
        }

        // Remove temporary images, and the copies that an interrupted resize has left.
        for entry in self.layout.entries()? {
            let grown = self.layout.subvolume(entry).join(GROWN_IMAGE);
            let removed = if entry.is_temporary() {
                self.remove(root, entry)
            } else if grown.exists() {
                fs::remove_file(&grown).context("remove", &grown)
            } else {
                Ok(())
            };
            if let Err(error) = removed {
                tracing::error!(%error, %entry, "cannot remove a temporary image");
            }
        }

        // Sync everything, because the previous process may have created or renamed an image without doing so.
        let committed = btrfs::commit(root).context("sync", &self.layout.root());
        let pool_dir = &self.layout.0;
        if let Err(error) = committed.and_then(|()| sys::sync(pool_dir)) {
            tracing::error!(%error, "cannot sync the pool of volumes");
        }
        Ok(())
    }

    /// Durably removes a subvolume, if it is there.
    pub(crate) fn remove(&self, root: &File, entry: Entry) -> Result<(), Error> {
        let path = self.layout.subvolume(entry);
        match if_exists(btrfs::delete_subvolume(root, &entry.to_string())).context("delete", &path)? {
            Some(()) => btrfs::commit(root).context("sync the deletion of", &path),
            None => Ok(()),
        }
    }

    /// Durably gives a subvolume another name.
    pub(crate) fn rename(&self, root: &File, from: Entry, to: Entry) -> Result<(), Error> {
        let path = self.layout.subvolume(from);
        // A measurement that lists the old name would miss the image.
        let ledger = self.ledger.lock();
        fs::rename(&path, self.layout.subvolume(to)).context("rename", &path)?;
        drop(ledger);
        btrfs::commit(root).context("sync", &path)
    }

    /// Makes the pool's file. It gets its name when it is complete.
    pub(crate) fn make_file(&self, bytes: u64) -> Result<(), Error> {
        let dir = &self.layout.0;
        let path = self.layout.new_file();
        sys::make_dir(dir)?;
        let file =
            File::options().write(true).create_new(true).mode(0o600).open(&path).context("create", &path)?;
        // On a host with btrfs, only a NOCOW file is overwritten in its own room. Others refuse the flag.
        let _ = rustix::fs::ioctl_setflags(&file, IFlags::NOCOW);
        let made = format_pool(&file, &path, bytes);
        if made.is_err() {
            let _ = fs::remove_file(&path);
            return made;
        }

        fs::rename(&path, self.layout.file()).context("rename", &path)?;
        sys::sync(dir)?;
        sys::sync(dir.parent().unwrap_or(dir))
    }

    /// Grows the pool to at least `bytes`. After a crash half way, the next call goes on.
    pub(crate) fn grow_file(&self, root: &File, bytes: u64) -> Result<(), Error> {
        let path = self.layout.file();
        let file = sys::open_writable(&path)?;
        let before = file.metadata().context("inspect", &path)?.len();
        // Only the new part: XFS wants free room also for what a file has already.
        if let Err(error) = allocate(&file, before..bytes, &path) {
            // A failed allocation keeps what it got, which would leave the host's disk full.
            file.set_len(before).context("truncate", &path)?;
            return Err(error);
        }
        file.sync_all().context("sync", &path)?;
        let device = LoopDevice::find(&path)?.ok_or(Errno::NXIO).context("find the loop device of", &path)?;
        device.update_size()?;
        btrfs::grow(root).and_then(|()| btrfs::commit(root)).context("grow", &path)
    }

    /// Gives the pool's room back to the host if nothing is in it or on its way.
    pub(crate) fn remove_file_if_empty(&self) -> Result<(), Error> {
        let mut ledger = self.ledger.lock();
        ledger.forget_measurement();
        let file = self.layout.file();
        let target = self.layout.root();
        let Some(root) = sys::mounted(&target)? else { return Ok(()) };
        // By the descriptor, and with any name: an unmounted directory or a foreign file must not pass for nothing.
        for entry in rustix::fs::Dir::read_from(&root).context("list", &target)? {
            let entry = entry.context("list", &target)?;
            if ![c".", c".."].contains(&entry.file_name()) {
                return Ok(());
            }
        }
        drop(root);
        if ledger.has_reservations() {
            return Ok(());
        }
        unmount(&self.layout)?;
        fs::remove_file(&file).context("remove", &file)
    }
}

/// Whether a file system is among the `loaded` ones, or is a module of this release of the kernel.
fn kernel_has(name: &str, loaded: &str, release: &str) -> bool {
    loaded.split_whitespace().any(|word| word == name)
        || Path::new(&format!("/lib/modules/{release}/kernel/fs/{name}")).exists()
}

/// Reserves `bytes` for a new file, and durably makes btrfs in it.
fn format_pool(file: &File, path: &Path, bytes: u64) -> Result<(), Error> {
    allocate(file, 0..bytes, path)?;
    let options = ["-q", "--nodiscard", "--mixed", "-d", "single", "-m", "single"];
    let mut arguments = options.map(OsStr::new).to_vec();
    arguments.push(path.as_os_str());
    fs_tools::run("mkfs.btrfs", &arguments, None)?.success()?;
    file.sync_all().context("sync", path)
}

/// Unmounts and detaches everything of the pool in `dir`, which no process may have open. All data stays.
///
/// # Errors
///
/// [`Error::InUse`] if a container still has a volume. Nothing is mounted below `dir` even then, and the devices
/// detach themselves when the container ends.
pub fn release(dir: &Path) -> Result<(), Error> {
    release_with(dir, |_| Ok(()))
}

/// As [`release`], but volumes lose what was not synced, as in a power cut. For tests and drills.
pub fn cut_power(dir: &Path) -> Result<(), Error> {
    release_with(dir, ext4::shut_down)
}

fn release_with(dir: &Path, last_act: fn(&File) -> std::io::Result<()>) -> Result<(), Error> {
    let layout = Layout(dir.to_owned());
    let mut result = Ok(());
    for image in layout.mount_points()? {
        let path = layout.mount_point(image);
        if let Ok(Some(dir)) = sys::mounted(&path) {
            let stopped = ext4::thaw(&dir).and_then(|()| last_act(&dir)).context("stop", &path);
            result = result.and(stopped);
        }
        result = result.and(sys::unmount(&path));
    }
    if layout.root().exists() {
        result = result.and(unmount(&layout));
    }
    result
}

fn mount(layout: &Layout) -> Result<(), Error> {
    let file = &layout.file();
    let target = &layout.root();
    let mounts = &layout.mounts();
    let device = match LoopDevice::find(file)? {
        Some(device) => device,
        None => LoopDevice::attach(file, Role::Pool)?,
    };
    // Or `fstrim` would punch the reserved room out of the file.
    if let Err(error) = device.refuse_discards() {
        tracing::warn!(%error, "do not run fstrim on {}: it would release reserved space", target.display());
    }
    // The volumes are of more use than a refusal.
    if let Err(error) = fill_holes(file) {
        tracing::error!(%error, "cannot reserve space for the pool; free disk space and restart the host");
    }

    sys::make_dir(target)?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC | MountFlags::NOATIME;
    if sys::mounted(mounts)?.is_none() {
        sys::make_dir(mounts)?;
        rustix::mount::mount("tmpfs", mounts, "tmpfs", flags, c"mode=700,size=1m")
            .context("mount", mounts)?;
    }
    rustix::mount::mount(device.path(), target, "btrfs", flags, c"nodatacow,nodiscard").context("mount", file)
}

fn unmount(layout: &Layout) -> Result<(), Error> {
    let number = LoopDevice::find(&layout.file()).map(|device| device.as_ref().map(LoopDevice::number));
    sys::unmount(&layout.root())?;
    sys::unmount(&layout.mounts())?;
    LoopDevice::wait_detached(&layout.file(), "the pool of volumes")?;
    if let Some(number) = number? {
        loop_device::remove(number);
    }
    Ok(())
}

/// Reserves the room again that a copy of the data directory has lost, unless that would fill the host's disk.
fn fill_holes(path: &Path) -> Result<(), Error> {
    let file = sys::open_writable(path)?;
    let metadata = file.metadata().context("inspect", path)?;
    let host = rustix::fs::fstatvfs(&file).context("inspect", path)?;
    let free = host.f_bavail * host.f_frsize;
    match metadata.len().saturating_sub(metadata.blocks() * 512) {
        0 => Ok(()),
        missing if missing >= free => Err(Errno::NOSPC).context("reserve space for", path),
        _ => allocate(&file, 0..metadata.len(), path),
    }
}

fn cannot_reserve(path: &Path) -> String {
    format!(
        "the file system of {} cannot reserve space; put the data directory on ext4, XFS or btrfs",
        path.display()
    )
}

pub(crate) fn allocate(file: &File, range: Range<u64>, path: &Path) -> Result<(), Error> {
    if range.is_empty() {
        return Ok(());
    }
    match rustix::fs::fallocate(file, FallocateFlags::empty(), range.start, range.end - range.start) {
        Err(Errno::OPNOTSUPP) => Err(Error::Unsupported(cannot_reserve(path))),
        other => other.context("reserve space for", path),
    }
}
