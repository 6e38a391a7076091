//! The disks of a guest: the root of its image, a scratch disk over that, and its volumes.

use crate::{
    check, context,
    protocol::{Cause, Failure, Space, Volume},
    shared::{
        layer,
        seed::Seed,
        volume_root::{self, VolumeRoot},
    },
};
use rustix::{
    fs::{Mode, OFlags, ResolveFlags},
    mount::MountFlags,
};
use std::{
    ffi::CStr,
    fs::{self, File, Permissions},
    io::{self, Seek, SeekFrom},
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, PermissionsExt, chown},
    },
    path::{Path, PathBuf},
    sync::Mutex,
};

/// The root of the app.
pub(super) const ROOT: &str = "/root";
/// The image of the app.
pub(super) const IMAGE: &str = "/image";
/// The scratch disk, which has the app's layer.
pub(super) const SCRATCH: &str = "/scratch";
const BLOCK: u64 = 4096;

// From linux/fs.h and linux/ext4.h.
const FIFREEZE: u32 = 0xC004_5877;
const FITHAW: u32 = 0xC004_5878;
const RESIZE_FS: u32 = 0x4008_6610;

/// A mounted ext4.
#[derive(Debug)]
pub(crate) struct Disk {
    device: PathBuf,
    pub(super) top: File,
    /// Held while it is frozen: a second freeze would fail.
    pub(super) freezes: Mutex<()>,
}

/// Finds the device of the disk with this serial number.
pub(crate) fn device(serial: &str) -> io::Result<PathBuf> {
    for disk in fs::read_dir("/sys/block")?.flatten() {
        if fs::read(disk.path().join("serial")).is_ok_and(|bytes| bytes == serial.as_bytes()) {
            return Ok(Path::new("/dev").join(disk.file_name()));
        }
    }
    Err(io::Error::other(format!("no disk {serial}")))
}

/// Makes a mount point, and mounts a file system there.
pub(super) fn mount(
    source: impl AsRef<Path>,
    at: impl AsRef<Path>,
    kind: &str,
    options: &CStr,
) -> io::Result<()> {
    fs::create_dir_all(&at)?;
    let flags = match kind {
        "devtmpfs" => MountFlags::NOSUID,
        "erofs" => MountFlags::RDONLY,
        _ => MountFlags::NOSUID | MountFlags::NODEV,
    };
    context(
        format!("mounting {kind}"),
        rustix::mount::mount(source.as_ref(), at.as_ref(), kind, flags, options),
    )
}

impl Disk {
    fn mount(serial: &str, at: &Path, options: &CStr) -> io::Result<Self> {
        let device = device(serial)?;
        mount(&device, at, "ext4", options)?;
        Ok(Self { device, top: File::open(at)?, freezes: Mutex::new(()) })
    }

    /// Mounts the disk of a layer.
    pub(crate) fn layer(serial: &str, at: &Path) -> io::Result<Self> {
        Self::mount(serial, at, c"discard,noinit_itable,errors=continue,no_prefetch_block_bitmaps")
    }

    fn setting(&self, name: &str) -> PathBuf {
        Path::new("/sys/fs/ext4").join(self.device.file_name().unwrap_or_default()).join(name)
    }

    pub(super) fn space(&self) -> Space {
        let errors = fs::read_to_string(self.setting("errors_count")).unwrap_or_default();
        let Ok(space) = rustix::fs::fstatvfs(&self.top) else { return Space::default() };
        let used = space.f_blocks.saturating_sub(space.f_bfree) * BLOCK;
        let inodes = Some((space.f_files.saturating_sub(space.f_ffree), space.f_ffree));
        Space { used, free: space.f_bavail * BLOCK, errors: errors.trim().parse().unwrap_or(0), inodes }
    }

    /// From now on, writes beyond so many bytes in all fail with `ENOSPC`.
    pub(super) fn set_limit(&self, bytes: u64) -> io::Result<()> {
        let blocks = rustix::fs::fstatvfs(&self.top)?.f_blocks;
        fs::write(self.setting("reserved_clusters"), blocks.saturating_sub(bytes / BLOCK + 1).to_string())
    }

    /// Grows the file system to its disk, unless that still has `last_size`. Returns the size.
    pub(super) fn grow(&self, last_size: u64) -> io::Result<u64> {
        let size = File::open(&self.device)?.seek(SeekFrom::End(0))?;
        if size != last_size {
            ioctl(&self.top, RESIZE_FS, [size / BLOCK, 0, 0])?;
        }
        Ok(size)
    }
}

/// Mounts the app's image at [`IMAGE`].
pub(super) fn mount_image() -> Result<(), Failure> {
    mount(device("root")?, IMAGE, "erofs", c"").map_err(|error| {
        Cause::RootDisk.with(format!("its root disk was damaged, and is made again: {error}"))
    })
}

/// Joins the image and the layer at [`ROOT`], as the agent does for a container. The top directory gets the mode and the
/// owner of the image's.
pub(super) fn mount_root() -> io::Result<()> {
    let image = fs::metadata(IMAGE)?;
    let upper = Path::new(SCRATCH).join(layer::FILES);
    fs::create_dir_all("/scratch/work")?;
    fs::set_permissions(&upper, Permissions::from_mode(image.mode()))?;
    chown(&upper, Some(image.uid()), Some(image.gid()))?;
    let options =
        c"lowerdir=/image,upperdir=/scratch/scratch,workdir=/scratch/work,redirect_dir=on,index=off";
    mount("overlay", ROOT, "overlay", options)
}

/// Mounts a volume, and grows it if the host has grown its image.
pub(crate) fn mount_volume(index: usize, at: &Path) -> io::Result<Disk> {
    let disk = Disk::mount(&format!("volume{index}"), at, c"errors=remount-ro,noinit_itable")?;
    let _tried_again_while_the_app_runs = disk.grow(0);
    Ok(disk)
}

/// The directory of a volume that the app gets.
pub(crate) fn open_data(disk: &Disk) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    context("its directory `data`", rustix::fs::openat(&disk.top, "data", flags, Mode::empty()))
        .map(File::from)
}

/// Mounts a volume of the app, gives it its owner, and fills it from the image if it is empty.
pub(super) fn prepare_volume(index: usize, volume: &Volume) -> Result<Disk, Failure> {
    let mount_point = Volume::mount_point(index);
    let path = &volume.path;
    let mounted = mount_volume(index, &mount_point).and_then(|disk| open_data(&disk).map(|_| disk));
    let disk = mounted.map_err(|error| {
        let text =
            format!("the volume at {path} is damaged ({error}); `holdfast volumes restore NAME` replaces it");
        Cause::DamagedVolume.with(text)
    })?;

    let content = crate::shared::open_in(IMAGE.as_ref(), path, OFlags::DIRECTORY, ResolveFlags::empty())?;
    let shows_image = volume.adopted.as_ref().is_some_and(|adopted| adopted.shows_image);
    let seed = if shows_image { Some(Seed::EMPTY) } else { volume.seed.clone().map(Seed::Directory) };
    let top = VolumeRoot { dir: &mount_point.join("data"), content, seed, owners: volume.owners };
    top.prepare().map_err(|error| Cause::Volume.with(volume_root::explain(path, &error)))?;
    Ok(disk)
}

/// Returns when all is on the disk and consistent. Writers wait until [`thaw`].
pub(crate) fn freeze(dir: &File) -> io::Result<()> {
    ioctl(dir, FIFREEZE, [0; 3])
}

pub(super) fn thaw(dir: &File) -> io::Result<()> {
    ioctl(dir, FITHAW, [0; 3])
}

fn ioctl(file: &File, request: u32, mut argument: [u64; 3]) -> io::Result<()> {
    // SAFETY: none of the requests above accesses more than three numbers.
    check(unsafe { libc::ioctl(file.as_raw_fd(), request as _, argument.as_mut_ptr()) })
}
