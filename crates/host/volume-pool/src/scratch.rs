//! A file system for the writable layer of an instance, with a limit that the kernel enforces and that can change while it
//! is mounted (`docs/internals/isolation.md`).
//!
//! It is ext4 in a sparse image, which lies under its own mount point: programs that copy or search the data directory do
//! not meet it. Freed blocks become holes again.

use crate::{
    error::{Context, Error},
    ext4,
    fs_tools::{self, STDIN_IMAGE_PATH},
    loop_device::{LoopDevice, Role},
    sys,
};
use holdfast_types::ByteSize;
use parking_lot::Mutex;
use rustix::{
    fs::{CWD, FallocateFlags, MemfdFlags, Mode, OFlags, SeekFrom},
    io::Errno,
    mount::{MountFlags, OpenTreeFlags},
};
use std::{
    ffi::CString,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
};

const IMAGE: &str = "image";

/// With more data than this, an unmount drops it instead of writing it. That costs an alert in the kernel's log.
const FLUSH_MAX: ByteSize = ByteSize::from_mib(4);

/// One file per 64 KiB: the inode tables are outside of the limit, and take at most a 256th of the size.
const MKFS: &str = "-q -F -T default -b 4096 -I 256 -i 65536 -m 0 \
    -E lazy_itable_init=1,lazy_journal_init=1,nodiscard,num_backup_sb=0 -O \
    none,ext_attr,dir_index,filetype,extent,flex_bg,sparse_super,sparse_super2,large_file,huge_file,dir_nlink,\
    extra_isize,uninit_bg";
/// The journal is outside of the limit too, so it is small.
const MKFS_JOURNAL: &str = "-j -J size=8";

/// Delayed allocation would take the index blocks of sparse files from beyond the limit.
const OPTIONS: &str = "discard,nodelalloc,noinit_itable,errors=continue";
/// Kernels before 5.13 do not know this option.
const NO_PREFETCH: &str = "no_prefetch_block_bitmaps";

/// The empty file system that was made last, for each [`Lifetime`]. All scratch file systems of a host have one size, so
/// one run of `mkfs.ext4` serves them all. They then share a UUID, which ext4 allows and by which nothing mounts them.
static LAST_TEMPLATES: Mutex<[Option<Arc<Template>>; 2]> = Mutex::new([None, None]);
/// The position of `s_hash_seed` in an image. The superblock has no checksum with the features of [`MKFS`].
const HASH_SEED_OFFSET: u64 = 1024 + 0xec;

/// How long the files of a scratch file system are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// Until a task, a build or a command ends. There is no journal, and `fsync` does not wait for the disk.
    OneRun,
    /// Through crashes and power cuts.
    Instance,
}

/// An empty file system.
struct Template {
    size: u64,
    /// The blocks that are not all zeros, each with its offset.
    blocks: Vec<(u64, Vec<u8>)>,
}

/// A mounted scratch file system. It stays mounted when this is dropped.
#[derive(Debug)]
pub struct Scratch {
    at: PathBuf,
    /// Keeps the file system alive, so that `reserved` cannot come to mean another one.
    root: File,
    image: File,
    /// The setting of the blocks that not even root may use.
    reserved: PathBuf,
}

/// What a scratch file system holds, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScratchUsage {
    /// What counts towards its limit.
    pub used: u64,
    /// The part of that which has reached the host's disk. The rest is cached, or only allocated.
    pub written: u64,
}

impl Scratch {
    /// The lowest limit, and that of a new file system: enough to start a container.
    pub const MIN_LIMIT: ByteSize = ByteSize::from_mib(1);

    /// Makes a file system of `size` and mounts it at the new directory `at`. Call [`Scratch::remove`] after an error.
    pub fn create(at: &Path, size: ByteSize, lifetime: Lifetime) -> Result<Self, Error> {
        sys::make_dir(at)?;
        let path = at.join(IMAGE);
        let template = Template::shared(&path, size.bytes(), lifetime)?;
        let image = make_image(&path, &template)?;
        let device = LoopDevice::attach(&path, Role::Image)?;
        mount(&device, at, lifetime).context("mount", at)?;
        let scratch = Self::new(at, sys::open(at)?, image)?;
        scratch.set_limit(0)?;
        Ok(scratch)
    }

    /// Makes the image of a guest's scratch disk, as large as the file system that it is in, up to 64 GiB.
    pub fn create_inner(path: &Path, lifetime: Lifetime) -> Result<(), Error> {
        let outer =
            rustix::fs::statvfs(path.parent().unwrap_or(path)).context("inspect the parent of", path)?;
        let size = ((outer.f_blocks * outer.f_frsize) >> 20).min(64 << 10) << 20;
        make_image(path, &Template::format(path, size, lifetime)?).map(drop)
    }

    /// The file system at `at`, if there is one. It is mounted again if the host has restarted.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it cannot be mended.
    pub fn resume(at: &Path) -> Result<Option<Self>, Error> {
        if sys::mounted(at)?.is_none() && at.join(IMAGE).is_file() {
            mount_again(&at.join(IMAGE), at)?;
        }
        Self::open(at)
    }

    /// Mounts what `at` holds at the directory `target`, whether it is a mounted file system, an image or plain files.
    pub fn show(at: &Path, target: &Path) -> Result<(), Error> {
        if sys::mounted(at)?.is_none() && at.join(IMAGE).is_file() {
            return mount_again(&at.join(IMAGE), target);
        }
        rustix::mount::mount_bind(at, target).context("mount", target)
    }

    /// Unmounts the file system at `at` and renames its directory. Returns what it takes of the disk, and a file that keeps
    /// it alive: dropping that writes out what is cached, which may take long.
    pub fn put_away(at: &Path, to: &Path) -> Result<(ByteSize, Option<File>), Error> {
        let root = sys::mounted(at)?;
        if root.is_some() {
            rustix::mount::unmount(at, rustix::mount::UnmountFlags::DETACH).context("unmount", at)?;
        }
        fs::rename(at, to).context("rename", at)?;

        let allocated = fs::metadata(to.join(IMAGE)).map_or(0, |image| image.blocks() * 512);
        let cached = root.as_ref().and_then(|root| used(root).ok()).unwrap_or(0);
        Ok((ByteSize::from_bytes(allocated.max(cached)), root))
    }

    /// The bytes that count towards the limit of the file system at `at`; zero if none is mounted there.
    pub fn used_at(at: &Path) -> ByteSize {
        ByteSize::from_bytes(sys::mounted(at).ok().flatten().and_then(|root| used(&root).ok()).unwrap_or(0))
    }

    /// The file system that is mounted at `at`, if there is one.
    pub fn open(at: &Path) -> Result<Option<Self>, Error> {
        let Some(root) = sys::mounted(at)? else { return Ok(None) };
        // A copy of the parent's mount shows what the mounts below it hide.
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let parent = rustix::mount::open_tree(CWD, at.join(".."), flags).context("look under", at)?;
        let path = Path::new(at.file_name().unwrap_or_default()).join(IMAGE);
        let image = rustix::fs::openat(&parent, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
        Self::new(at, root, File::from(image.context("open the image under", at)?)).map(Some)
    }

    fn new(at: &Path, root: File, image: File) -> Result<Self, Error> {
        let reserved = ext4::settings(&root, at)?.join("reserved_clusters");
        Ok(Self { at: at.to_owned(), root, image, reserved })
    }

    /// The bytes that count towards its limit.
    pub fn used(&self) -> Result<u64, Error> {
        used(&self.root).context("inspect", &self.at)
    }

    /// Measures it.
    pub fn usage(&self) -> Result<ScratchUsage, Error> {
        let used = self.used()?;
        let allocated = self.image.metadata().context("inspect the image under", &self.at)?.blocks() * 512;
        Ok(ScratchUsage { used, written: allocated.min(used) })
    }

    /// From now on, writes beyond so many bytes in all fail with `ENOSPC`. What is there stays. Returns the limit that
    /// holds: at least [`Scratch::MIN_LIMIT`], at most the size.
    pub fn set_limit(&self, bytes: u64) -> Result<u64, Error> {
        let blocks = rustix::fs::fstatvfs(&self.root).context("inspect", &self.at)?.f_blocks;
        let allowed = (bytes.max(Self::MIN_LIMIT.bytes()) / ext4::BLOCK).min(blocks);
        fs::write(&self.reserved, (blocks - allowed).to_string()).context("write", &self.reserved)?;
        Ok(allowed * ext4::BLOCK)
    }

    /// Unmounts the file system at `at`, if there is one, and deletes the directory.
    pub fn remove(at: &Path) -> Result<(), Error> {
        if let Some(root) = sys::mounted(at)? {
            if used(&root).is_ok_and(|used| used > FLUSH_MAX.bytes()) {
                // If this fails, the unmount only takes longer.
                let _ = ext4::shut_down(&root);
            }
            rustix::mount::unmount(at, rustix::mount::UnmountFlags::DETACH).context("unmount", at)?;
        }
        crate::error::if_exists(fs::remove_dir_all(at)).context("remove", at).map(drop)
    }
}

impl Template {
    /// The last template if it has this size, or else a new one. `path` is for errors.
    fn shared(path: &Path, size: u64, lifetime: Lifetime) -> Result<Arc<Self>, Error> {
        let last = &mut LAST_TEMPLATES.lock()[lifetime as usize];
        if let Some(template) = last
            && template.size == size
        {
            return Ok(Arc::clone(template));
        }
        Ok(Arc::clone(last.insert(Arc::new(Self::format(path, size, lifetime)?))))
    }

    fn format(path: &Path, size: u64, lifetime: Lifetime) -> Result<Self, Error> {
        // In memory, because mkfs waits for the disk several times.
        let file =
            File::from(rustix::fs::memfd_create("scratch", MemfdFlags::CLOEXEC).context("format", path)?);
        file.set_len(size).context("format", path)?;

        let mut arguments: Vec<&str> = MKFS.split(' ').collect();
        if lifetime == Lifetime::Instance {
            arguments.extend(MKFS_JOURNAL.split(' '));
        }
        arguments.push(STDIN_IMAGE_PATH);
        fs_tools::run("mkfs.ext4", &arguments, Some(&file))?.success()?;
        Ok(Self { size, blocks: used_blocks(&file).context("format", path)? })
    }

    fn write_to(&self, image: &File) -> io::Result<()> {
        self.blocks.iter().try_for_each(|(offset, block)| image.write_all_at(block, *offset))?;
        // With one seed, a tenant could find file names whose hashes collide in the directories of another tenant.
        let mut seed = [0; 16];
        File::open("/dev/urandom")?.read_exact(&mut seed)?;
        image.write_all_at(&seed, HASH_SEED_OFFSET)
    }
}

fn mount(device: &LoopDevice, target: &Path, lifetime: Lifetime) -> Result<(), Errno> {
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    let barrier = if lifetime == Lifetime::Instance { "barrier" } else { "nobarrier" };
    let [options, older_options] =
        [format!("{OPTIONS},{barrier},{NO_PREFETCH}"), format!("{OPTIONS},{barrier}")]
            .map(|text| CString::new(text).expect("it has no zero byte"));
    match rustix::mount::mount(device.path(), target, "ext4", flags, &*options) {
        Err(Errno::INVAL) => rustix::mount::mount(device.path(), target, "ext4", flags, &*older_options),
        other => other,
    }
}

/// Mounts an image that has been in use. Only this host's kernel has written it, so the host may read it.
fn mount_again(path: &Path, target: &Path) -> Result<(), Error> {
    // With a second device the kernel would take a file system that something still holds for another one.
    if let Some(device) = LoopDevice::find(path)? {
        return mount(&device, target, Lifetime::Instance).context("mount", target);
    }

    // `e2fsck` replays the journal. It checks everything only after an error, or after a crash without a journal.
    let mended = fs_tools::run("e2fsck", &["-y", STDIN_IMAGE_PATH], Some(&sys::open_writable(path)?))?;
    match mount(&LoopDevice::attach(path, Role::Image)?, target, Lifetime::Instance) {
        Err(Errno::INVAL | Errno::UCLEAN | Errno::BADMSG) => Err(Error::Damaged(mended.output)),
        other => other.context("mount", target),
    }
}

/// Makes a sparse image with an empty file system.
fn make_image(path: &Path, template: &Template) -> Result<File, Error> {
    let image = File::create_new(path).context("create", path)?;
    image.set_len(template.size).context("resize", path)?;
    // Without holes the image would keep all that was ever written.
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(&image, punch, 0, ext4::BLOCK).context("punch a hole in", path)?;
    template.write_to(&image).context("write", path)?;
    Ok(image)
}

fn used(root: &File) -> Result<u64, Errno> {
    rustix::fs::fstatvfs(root).map(|space| space.f_blocks.saturating_sub(space.f_bfree) * ext4::BLOCK)
}

/// Reads the blocks that are not all zeros.
fn used_blocks(from: &File) -> io::Result<Vec<(u64, Vec<u8>)>> {
    let mut blocks = Vec::new();
    let mut block = [0; ext4::BLOCK as usize];
    let mut offset = 0;
    loop {
        offset = match rustix::fs::seek(from, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => return Ok(blocks),
            next => next?,
        };
        from.read_exact_at(&mut block, offset)?;
        if block.iter().any(|byte| *byte != 0) {
            blocks.push((offset, block.to_vec()));
        }
        offset += ext4::BLOCK;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_share_one_mkfs_but_not_their_hash_seed() {
        let dir = tempfile::tempdir().expect("a directory");
        let [first, second] = ["first", "second"].map(|name| {
            let path = dir.path().join(name);
            let template = Template::shared(&path, 1 << 30, Lifetime::Instance).expect("formatted");
            let image = make_image(&path, &template).expect("written");
            let checked = fs_tools::run("e2fsck", &["-fn", STDIN_IMAGE_PATH], Some(&image));
            checked.expect("it runs").success().expect("the file system is sound");
            let mut seed = [0; 16];
            image.read_exact_at(&mut seed, HASH_SEED_OFFSET).expect("read");
            (template, seed)
        });
        assert!(Arc::ptr_eq(&first.0, &second.0));
        assert_ne!(first.1, second.1);
    }
}
