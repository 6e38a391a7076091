//! Loop devices with direct I/O that detach themselves when their last user is gone, so that no crash leaks one.

use crate::{
    error::{Context, Error, if_exists},
    limits,
    sys::{self, field, put},
};
use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
};

// From linux/loop.h.
const GET_STATUS64: u32 = 0x4C05;
const SET_CAPACITY: u32 = 0x4C07;
const CONFIGURE: u32 = 0x4C0A;
const CTL_ADD: u32 = 0x4C80;
const CTL_REMOVE: u32 = 0x4C81;
const CTL_GET_FREE: u32 = 0x4C82;
const FLAGS_AUTOCLEAR: u32 = 4;
const FLAGS_DIRECT_IO: u32 = 16;
const INFO_BYTES: usize = 232;
const CONFIG_BYTES: usize = 304;

pub(crate) const CONTROL: &str = "/dev/loop-control";

/// Pools and plain images use the devices from this number on.
/// Turning discards off cannot be undone on recent kernels, so it is not
/// done to the devices that other programs get.
const FIRST_FOR_POOLS: i32 = 1000;
/// How many devices may be missing from `/dev` in one attach. A container's `/dev` shows no new device, and each further
/// attempt would leave one behind in the kernel.
const MISSING_DEVICES_MAX: u32 = 32;

/// An open loop device. It stays attached at least as long as this lives.
pub(crate) struct LoopDevice {
    number: i32,
    file: File,
}

/// What a device is for.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Pool,
    Image,
}

impl LoopDevice {
    /// Finds the device that is attached to this file, whichever mount namespace uses it.
    pub(crate) fn find(backing: &Path) -> Result<Option<Self>, Error> {
        let Some(wanted) = if_exists(fs::metadata(backing)).context("inspect", backing)? else {
            return Ok(None);
        };

        let devices = Path::new("/sys/block");
        for device in fs::read_dir(devices).context("list", devices)? {
            let device = device.context("list", devices)?;
            let Some(number) = number_if_backed_by_name(&device, backing) else { continue };

            // Files in other directories can have the same name, so the inode decides.
            match Self::open_if_backed_by(number, &wanted) {
                Ok(Some(device)) => return Ok(Some(device)),
                Ok(None) => {}
                // The device was detached meanwhile.
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENXIO | libc::ENOENT)) => {}
                Err(error) => return Err(error).context("inspect", &node(number)),
            }
        }
        Ok(None)
    }

    /// Opens a device, and returns it if it is attached to the file with this metadata.
    fn open_if_backed_by(number: i32, backing: &fs::Metadata) -> io::Result<Option<Self>> {
        let file = File::open(node(number))?;
        let mut info = [0; INFO_BYTES];
        // SAFETY: the kernel writes one `loop_info64`.
        unsafe { sys::ioctl(&file, GET_STATUS64, &mut info) }?;

        let file_system = u64::from_ne_bytes(field(&info, 0));
        let inode = u64::from_ne_bytes(field(&info, 8));
        if file_system != backing.dev() || inode != backing.ino() {
            return Ok(None);
        }
        Ok(Some(Self { number, file }))
    }

    /// Attaches a free device. The caller has seen that the file has none.
    pub(crate) fn attach(backing: &Path, role: Role) -> Result<Self, Error> {
        let image = sys::open_writable(backing)?;
        let mut config = [0; CONFIG_BYTES];
        put(&mut config, 0, image.as_raw_fd().to_ne_bytes());
        put(&mut config, 4, 4096u32.to_ne_bytes());
        put(&mut config, 60, (FLAGS_AUTOCLEAR | FLAGS_DIRECT_IO).to_ne_bytes());

        let mut missing = 0;
        for attempt in 0..limits::ATTACH_ATTEMPTS {
            let attached = free_number(role, attempt).and_then(|number| Self::configure(number, &mut config));
            match attached {
                // Another process has taken or removed it.
                Err(error) if matches!(error.raw_os_error(), Some(libc::EBUSY | libc::ENXIO)) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => missing += 1,
                other => return other.context("attach a loop device to", backing),
            }
            if missing == MISSING_DEVICES_MAX {
                break;
            }
        }
        Err(io::Error::other("none is free, or /dev does not show new devices"))
            .context("attach a loop device to", backing)
    }

    fn configure(number: i32, config: &mut [u8; CONFIG_BYTES]) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(node(number))?;
        // SAFETY: the kernel reads one `loop_config`.
        unsafe { sys::ioctl(&file, CONFIGURE, config) }?;
        Ok(Self { number, file })
    }

    /// Attaches the image of a volume. `fstrim` cannot punch the reserved room out of a plain one.
    pub(crate) fn attach_image(image: &Path) -> Result<Self, Error> {
        if !crate::layout::is_plain(image) {
            return Self::attach(image, Role::Image);
        }
        let device = Self::attach(image, Role::Pool)?;
        if let Err(error) = device.refuse_discards() {
            tracing::warn!(%error, "do not run fstrim on volumes: it would release reserved space");
        }
        Ok(device)
    }

    /// Waits until no device is attached to this file; `name` is for the error.
    pub(crate) fn wait_detached(backing: &Path, name: &str) -> Result<(), Error> {
        let is_detached = sys::wait_until(limits::DETACH_WAIT, || Ok(Self::find(backing)?.is_none()))?;
        if is_detached { Ok(()) } else { Err(Error::InUse(name.to_owned())) }
    }

    pub(crate) fn path(&self) -> PathBuf {
        node(self.number)
    }

    pub(crate) fn number(&self) -> i32 {
        self.number
    }

    /// Takes on the present length of the backing file.
    pub(crate) fn update_size(&self) -> Result<(), Error> {
        // SAFETY: the request has no argument.
        unsafe { sys::ioctl(&self.file, SET_CAPACITY, &mut []) }.context("resize", &self.path()).map(drop)
    }

    /// Keeps discards from punching holes in the backing file.
    pub(crate) fn refuse_discards(&self) -> Result<(), Error> {
        let limit = PathBuf::from(format!("/sys/block/loop{}/queue/discard_max_bytes", self.number));
        if sys::read_number(&limit)? == 0 {
            return Ok(());
        }
        fs::write(&limit, "0").context("write", &limit)
    }
}

/// Removes a device that a pool has used, unless it is in use again.
pub(crate) fn remove(number: i32) {
    if number >= FIRST_FOR_POOLS {
        let _ = control(CTL_REMOVE, number);
    }
}

/// Returns the number of a device in `/sys/block`, if it is a loop device whose file has the name of `backing`.
fn number_if_backed_by_name(device: &fs::DirEntry, backing: &Path) -> Option<i32> {
    // The path there depends on the mount, so only its last part is of use.
    let shown_path = fs::read_to_string(device.path().join("loop/backing_file")).ok()?;
    if Path::new(shown_path.trim_end()).file_name() != backing.file_name() {
        return None;
    }
    let name = device.file_name();
    name.to_str()?.strip_prefix("loop")?.parse().ok()
}

fn node(number: i32) -> PathBuf {
    PathBuf::from(format!("/dev/loop{number}"))
}

/// A device that may be free.
fn free_number(role: Role, attempt: i32) -> io::Result<i32> {
    match role {
        Role::Pool => match control(CTL_ADD, FIRST_FOR_POOLS + attempt) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(FIRST_FOR_POOLS + attempt),
            other => other,
        },
        Role::Image => match control(CTL_GET_FREE, 0)? {
            // The device may be left over from a pool, without discards.
            number @ FIRST_FOR_POOLS.. => {
                remove(number);
                control(CTL_ADD, -1)
            }
            number => Ok(number),
        },
    }
}

fn control(request: u32, number: i32) -> io::Result<i32> {
    let control = File::options().read(true).write(true).open(CONTROL)?;
    // SAFETY: the requests of this device take a number, and access no memory.
    match unsafe { libc::ioctl(control.as_raw_fd(), request as _, libc::c_long::from(number)) } {
        -1 => Err(io::Error::last_os_error()),
        result => Ok(result),
    }
}
