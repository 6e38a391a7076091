//! The file system in an image: making, checking, mounting, freezing and growing it.

use crate::{
    btrfs,
    error::{Context, Error},
    fs_tools::{self, STDIN_IMAGE_PATH},
    layout::{DATA, is_plain},
    limits,
    sys::{self, field, put},
};
use holdfast_types::ByteSize;
use rustix::{
    fs::{Mode, OFlags, StatVfsMountFlags},
    io::Errno,
    mount::MountFlags,
};
use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

// From linux/fs.h and linux/ext4.h.
const FIFREEZE: u32 = 0xC004_5877;
const FITHAW: u32 = 0xC004_5878;
const FITRIM: u32 = 0xC018_5879;
const RESIZE_FS: u32 = 0x4008_6610;
const SHUTDOWN: u32 = 0x8004_587D;
const SHUTDOWN_NOLOGFLUSH: u32 = 2;

/// The block size of all images. Direct I/O on btrfs needs no less.
pub(crate) const BLOCK: u64 = 4096;

/// Not the host's defaults: a backup must also open on a host whose `e2fsck` is older.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,\
    large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/// How full a volume is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The size of its file system, with the journal and the tables.
    pub size: ByteSize,
    /// What its files take.
    pub used: ByteSize,
    /// What can still be written.
    pub free: ByteSize,
    /// The number of files, directories and links.
    pub inodes_used: u64,
    /// How many more of them it can have.
    pub inodes_free: u64,
}

/// What the superblock of an image says. Offsets are those of the kernel's documentation of ext4.
pub(crate) struct Superblock {
    pub(crate) size: u64,
    free: u64,
    overhead: u64,
    inodes_used: u32,
    inodes_free: u32,
    has_errors: bool,
    /// The next mount will replay the journal, or remove files that were deleted while open.
    needs_recovery: bool,
}

/// How much of a file system is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    Full,
    /// All of it if that is quick, else what the superblock has recorded.
    BeforeMount,
}

impl Superblock {
    /// Reads the superblock of the ext4 image at `path`. Offsets and flags are from the kernel's documentation of ext4.
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        // The superblock is the second KiB of the image. A shorter image fails the check of the magic number below.
        let mut bytes = [0; 1024];
        match sys::open(path)?.read_exact_at(&mut bytes, 1024) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => bytes.fill(0),
            other => other.context("read", path)?,
        }

        let has_magic = bytes[0x38..0x3A] == [0x53, 0xEF];
        let block_size_exponent = u32_at(&bytes, 0x18); // A block has 1024 << exponent bytes.
        let has_4k_blocks = block_size_exponent == 2;
        if !has_magic || !has_4k_blocks {
            return Err(Error::Damaged("it has no ext4 superblock with blocks of 4 KiB".to_owned()));
        }

        let inodes = u32_at(&bytes, 0x00);
        let inodes_free = u32_at(&bytes, 0x10);
        let has_error_state = bytes[0x3A] & 2 != 0;
        let error_count = u32_at(&bytes, 0x194);
        let has_journal_to_replay = u32_at(&bytes, 0x60) & 4 != 0;
        let has_orphan_list = u32_at(&bytes, 0xE8) != 0;
        let has_orphan_file_entries = u32_at(&bytes, 0x64) & 0x1_0000 != 0;

        // The counts of blocks are stored as a low and a high half.
        Ok(Self {
            size: blocks_to_bytes(u32_at(&bytes, 0x04), u32_at(&bytes, 0x150)),
            free: blocks_to_bytes(u32_at(&bytes, 0x0C), u32_at(&bytes, 0x158)),
            overhead: blocks_to_bytes(u32_at(&bytes, 0x248), 0),
            inodes_used: inodes.saturating_sub(inodes_free),
            inodes_free,
            has_errors: has_error_state || error_count != 0,
            needs_recovery: has_journal_to_replay || has_orphan_list || has_orphan_file_entries,
        })
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.has_errors {
            Err(Error::Damaged("the kernel has recorded errors in it".to_owned()))
        } else {
            Ok(())
        }
    }

    /// Returns the usage of the file system, given the length of its image.
    pub(crate) fn usage(&self, length: u64) -> Usage {
        let size = if fills(self.size, length) { length } else { self.size };
        // A mounted ext4 holds back a fiftieth, up to 4096 blocks.
        let held_back = (self.size / BLOCK / 50).min(4096) * BLOCK;
        let used = self.size.saturating_sub(self.overhead).saturating_sub(self.free);
        Usage {
            size: ByteSize::from_bytes(size),
            used: ByteSize::from_bytes(used),
            free: ByteSize::from_bytes(self.free.saturating_sub(held_back)),
            inodes_used: self.inodes_used.into(),
            inodes_free: self.inodes_free.into(),
        }
    }
}

/// Reads a 32-bit field of a superblock.
fn u32_at(superblock: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(field(superblock, offset))
}

/// Converts a count of blocks, which the superblock stores in two halves, to bytes.
fn blocks_to_bytes(low: u32, high: u32) -> u64 {
    let blocks = u64::from(high) << 32 | u64::from(low);
    blocks.saturating_mul(BLOCK)
}

/// Makes a file system with an empty `data` directory in an image that reads as zeros. Uses `scratch` for a moment.
pub(crate) fn make(image: &File, scratch: &Path) -> Result<(), Error> {
    let skeleton = scratch.join("skeleton");
    let data = scratch.join("skeleton").join(DATA);
    sys::make_dir(&data)?;
    fs::set_permissions(&data, Permissions::from_mode(0o755)).context("set the mode of", &data)?;
    let options =
        "-q -F -T default -b 4096 -I 256 -i 16384 -m 0 -E lazy_itable_init=1,lazy_journal_init=1 -d";
    let mut arguments: Vec<&OsStr> = options.split(' ').map(OsStr::new).collect();
    arguments.push(skeleton.as_os_str());
    arguments.extend(["-O", FEATURES, STDIN_IMAGE_PATH].map(OsStr::new));
    fs_tools::run("mkfs.ext4", &arguments, Some(image))?.success()?;
    fs::remove_dir_all(&skeleton).context("remove", &skeleton)
}

/// Checks an image that is not attached, without changing it.
pub(crate) fn check(path: &Path, depth: Depth) -> Result<(), Error> {
    crate::guest_mark::refuse(path)?;
    let superblock = Superblock::read(path)?;
    superblock.check()?;
    if depth == Depth::BeforeMount && superblock.inodes_used > limits::FULL_CHECK_INODES {
        return Ok(());
    }
    let image = sys::open(path)?;
    let arguments = ["-f", "-n", STDIN_IMAGE_PATH];
    if !superblock.needs_recovery {
        return e2fsck(&arguments, &image);
    }
    // `e2fsck -n` skips recovery, and then takes what recovery would mend for damage.
    e2fsck(&arguments, &recovered_copy(path)?)?;
    if is_plain(path) {
        return Ok(());
    }
    // Until then the blocks count as shared with the copy, and are not overwritten in place.
    btrfs::commit(&image).context("sync", path)
}

/// Whether a file system of `size` is all that fits in `length`. A last block group that is too short stays unused.
pub(crate) fn fills(size: u64, length: u64) -> bool {
    const GROUP: u64 = 8 * BLOCK * BLOCK;
    let unused = if size.is_multiple_of(GROUP) { GROUP / 16 } else { BLOCK };
    length.checked_sub(size).is_some_and(|rest| rest < unused)
}

/// A nameless copy of an image, grown to `size`. Resizing in place would not survive a crash.
pub(crate) fn grown_copy(path: &Path, size: u64) -> Result<File, Error> {
    check(path, Depth::Full)?;
    let copy = recovered_copy(path)?;
    let length = copy.metadata().context("inspect a copy of", path)?.len();
    fs_tools::run("resize2fs", &["-f", STDIN_IMAGE_PATH, &(size / BLOCK).to_string()], Some(&copy))?
        .success()?;
    // resize2fs cuts the file to the size of the file system.
    copy.set_len(length).and_then(|()| copy.sync_all()).context("sync a copy of", path)?;
    Ok(copy)
}

/// A nameless copy that shares its blocks with the image, with the journal replayed. A plain image cannot share blocks, so
/// it stands for its own copy.
fn recovered_copy(path: &Path) -> Result<File, Error> {
    let copy = if is_plain(path) { sys::open_writable(path)? } else { clone(path)? };
    e2fsck(&["-p", "-E", "journal_only", STDIN_IMAGE_PATH], &copy)?;
    Ok(copy)
}

fn clone(path: &Path) -> Result<File, Error> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let copy = rustix::fs::open(path.parent().unwrap_or(path), flags, Mode::RUSR | Mode::WUSR);
    let copy = File::from(copy.context("copy", path)?);
    rustix::fs::ioctl_ficlone(&copy, sys::open(path)?).context("copy", path)?;
    Ok(copy)
}

fn e2fsck(arguments: &[&str], image: &File) -> Result<(), Error> {
    let ended = fs_tools::run("e2fsck", arguments, Some(image))?;
    // 8 is an operational error, which is also the answer to a superblock or journal that cannot be read.
    let names_damage = ["superblock", "orrupt", "hecksum"].iter().any(|word| ended.output.contains(word));
    match ended.code {
        Some(0 | 1) => Ok(()),
        Some(code) if code & 4 != 0 => Err(Error::Damaged(ended.output)),
        Some(8) if names_damage => Err(Error::Damaged(ended.output)),
        _ => ended.success(),
    }
}

pub(crate) fn mount(device: &Path, target: &Path, flags: MountFlags) -> Result<(), Error> {
    let flags = flags | MountFlags::NOSUID | MountFlags::NODEV;
    // Inode tables lie in holes, which read as zeros. There is no `discard`: see `room.rs`.
    match rustix::mount::mount(device, target, "ext4", flags, c"errors=remount-ro,noinit_itable") {
        Err(error @ (Errno::UCLEAN | Errno::BADMSG)) => {
            Err(Error::Damaged(format!("the kernel refuses to mount it: {error}")))
        }
        other => other.context("mount", target),
    }
}

/// The directory in sysfs of the file system that is mounted at `dir`.
pub(crate) fn settings(dir: &File, path: &Path) -> Result<PathBuf, Error> {
    let device = dir.metadata().context("inspect", path)?.dev();
    let link = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let device = fs::read_link(&link).context("read", Path::new(&link))?;
    Ok(Path::new("/sys/fs/ext4").join(device.file_name().unwrap_or_default()))
}

/// What is wrong with the file system that is mounted at `dir`.
pub(crate) fn errors(dir: &File, path: &Path) -> Result<Option<String>, Error> {
    let count = sys::read_number(&settings(dir, path)?.join("errors_count"))?;
    if count > 0 {
        return Ok(Some(format!("the kernel has found errors in it ({count}); see the host's kernel log")));
    }
    let flags = rustix::fs::fstatvfs(dir).context("inspect", path)?.f_flag;
    if flags.contains(StatVfsMountFlags::RDONLY) {
        return Ok(Some("it has become read-only".to_owned()));
    }
    Ok(None)
}

/// Returns when all is in the image and consistent. Writers wait until [`thaw`].
pub(crate) fn freeze(dir: &File) -> io::Result<()> {
    // SAFETY: the request ignores its argument.
    unsafe { sys::ioctl(dir, FIFREEZE, &mut [0; 4]) }.map(drop)
}

/// Does nothing if it is not frozen.
pub(crate) fn thaw(dir: &File) -> io::Result<()> {
    // SAFETY: the request ignores its argument.
    match unsafe { sys::ioctl(dir, FITHAW, &mut [0; 4]) } {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        other => other.map(drop),
    }
}

/// Turns free blocks into holes of the image.
pub(crate) fn trim(dir: &File) -> io::Result<()> {
    let mut range = [0; 24];
    put(&mut range, 8, u64::MAX.to_ne_bytes());
    // SAFETY: the kernel reads and writes one `fstrim_range`.
    unsafe { sys::ioctl(dir, FITRIM, &mut range) }.map(drop)
}

/// Grows a mounted file system. The journal makes it atomic.
pub(crate) fn grow_mounted(dir: &File, size: u64) -> io::Result<()> {
    // SAFETY: the kernel reads one `u64`.
    unsafe { sys::ioctl(dir, RESIZE_FS, &mut (size / BLOCK).to_ne_bytes()) }.map(drop)
}

/// Stops all writes at once, and drops what was not synced.
pub(crate) fn shut_down(dir: &File) -> io::Result<()> {
    // SAFETY: the kernel reads one `u32`.
    unsafe { sys::ioctl(dir, SHUTDOWN, &mut SHUTDOWN_NOLOGFLUSH.to_ne_bytes()) }.map(drop)
}
