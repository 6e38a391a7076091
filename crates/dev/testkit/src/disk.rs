//! A virtual disk for one host. It can be filled up, and loses unsynced data on a simulated power cut.

use crate::{Failure, Outcome, image::run, process::wait_in_cleanup};
use std::{
    ffi::CString,
    fs::{self, File},
    io::Write as _,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// `FITHAW` of `linux/fs.h`.
const THAW: libc::Ioctl = 0xC004_5878;
/// `EXT4_IOC_SHUTDOWN` of `linux/ext4.h`.
const SHUT_DOWN: libc::Ioctl = 0x8004_587D;
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: neither data nor the journal is written any more.
const WITHOUT_FLUSH: u32 = 2;
/// `LOOP_CLR_FD` of `linux/loop.h`. A device in use is detached when its last user ends.
const DETACH: libc::Ioctl = 0x4C01;
/// How long the kernel may take to release a loop device.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// An ext4 file system in a sparse file next to its mount point. It is unmounted when dropped.
pub struct Disk {
    mount_point: PathBuf,
    image: PathBuf,
}

impl Disk {
    /// Creates it, and mounts it at `mount_point`.
    pub fn new(mount_point: &Path, mebibytes: u64) -> Outcome<Self> {
        let disk = Self { mount_point: mount_point.to_owned(), image: mount_point.with_extension("disk") };
        let made = fs::create_dir_all(mount_point)
            .and_then(|()| File::create(&disk.image)?.set_len(mebibytes << 20));
        made.map_err(|error| Failure::new(format!("make {}", disk.image.display()), error))?;
        let options = ["-q", "-m0", "-b4096", "-E", "lazy_journal_init=1"];
        run(Command::new("mkfs.ext4").args(options).arg(&disk.image))?;
        disk.mount()?;
        Ok(disk)
    }

    /// Shuts the file system down without flushing: unsynced data is lost.
    pub fn cut_power(&self) -> Outcome {
        control(&self.mount_point, SHUT_DOWN, WITHOUT_FLUSH)
            .map_err(|error| Failure::new("shut a disk down", error))
    }

    /// Remounts it, as after a reboot. It must not be in use.
    pub fn boot(&self) -> Outcome {
        self.unmount()?;
        self.mount()
    }

    /// Fills all free space.
    pub fn fill(&self) -> Outcome {
        let failed = |error| Failure::new("fill a disk", error);
        let mut file =
            File::options().create(true).append(true).open(self.mount_point.join("fill")).map_err(failed)?;
        let mut length = file.metadata().map_err(failed)?.len() as i64;
        for step in [64 << 20, 1 << 20, 4096] {
            // SAFETY: a plain system call with an open descriptor.
            while unsafe { libc::fallocate(file.as_raw_fd(), 0, length, step) } == 0 {
                length += step;
            }
        }
        while file.write_all(&[1; 4096]).is_ok() {}
        Ok(())
    }

    /// Frees what [`Disk::fill`] took.
    pub fn empty(&self) -> Outcome {
        fs::remove_file(self.mount_point.join("fill")).map_err(|error| Failure::new("empty a disk", error))
    }

    fn mount(&self) -> Outcome {
        run(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(&self.image).arg(&self.mount_point))
            .map(drop)
    }

    fn unmount(&self) -> Outcome {
        release(|path| path.starts_with(&self.mount_point) || path == self.image)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.unmount().ok();
    }
}

/// The mount points that match, in the order of mounting.
fn mounts(is_wanted: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let all = table.lines().filter_map(|line| line.split(' ').nth(4)).map(PathBuf::from);
    all.filter(|mount_point| is_wanted(mount_point)).collect()
}

/// Thaws the file systems below `dir`. A process that waits for a frozen one cannot be killed.
pub(crate) fn thaw_below(dir: &Path) {
    let devices = loop_devices(|file| file.starts_with(dir));
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    for line in table.lines() {
        let is_ours = |device: &LoopDevice| line.contains(&format!(" /dev/{} ", device.name));
        if let Some(mount_point) = line.split(' ').nth(4).filter(|_| devices.iter().any(is_ours)) {
            // This fails if it is not frozen.
            control(Path::new(mount_point), THAW, 0).ok();
        }
    }
}

/// Unmounts the mount points that match, and waits until the loop devices of the files that match are gone.
pub(crate) fn release(is_ours: impl Fn(&Path) -> bool) -> Outcome {
    // Find the devices first: unmounting changes the backing files' paths, and others may reuse the devices.
    let devices = loop_devices(&is_ours);
    for device in &devices {
        if let Ok(file) = File::open(format!("/dev/{}", device.name))
            && device.is_attached()
        {
            // SAFETY: a plain system call with an open descriptor.
            unsafe { libc::ioctl(file.as_raw_fd(), DETACH, 0) };
        }
    }
    for mount_point in mounts(&is_ours).into_iter().rev() {
        let path = CString::new(mount_point.as_os_str().as_encoded_bytes())
            .expect("the kernel's paths have no zero");
        // SAFETY: the path is a valid C string for the length of the call.
        unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) };
    }
    for device in devices {
        wait_in_cleanup(&format!("/dev/{} to be released", device.name), RELEASE_TIMEOUT, || {
            (!device.is_attached()).then_some(())
        })?;
    }
    Ok(())
}

/// One attachment of a file to a loop device.
struct LoopDevice {
    name: String,
    /// The kernel gives each attachment a new number.
    sequence: String,
}

impl LoopDevice {
    fn read(name: &str, what: &str) -> Option<String> {
        fs::read_to_string(format!("/sys/block/{name}/{what}")).ok()
    }

    fn is_attached(&self) -> bool {
        Self::read(&self.name, "loop/backing_file").is_some()
            && Self::read(&self.name, "diskseq").as_ref() == Some(&self.sequence)
    }
}

fn loop_devices(is_ours: impl Fn(&Path) -> bool) -> Vec<LoopDevice> {
    let device = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let sequence = LoopDevice::read(&name, "diskseq")?;
        let file = LoopDevice::read(&name, "loop/backing_file")?;
        is_ours(Path::new(file.trim_end())).then_some(LoopDevice { name, sequence })
    };
    fs::read_dir("/sys/block").into_iter().flatten().flatten().filter_map(device).collect()
}

/// Calls an ioctl on the file system at a mount point.
fn control(mount_point: &Path, request: libc::Ioctl, mut argument: u32) -> std::io::Result<()> {
    let directory = File::open(mount_point)?;
    // SAFETY: the requests of this file take a pointer to 32 bits, which outlive the call.
    match unsafe { libc::ioctl(directory.as_raw_fd(), request, &raw mut argument) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}
