//! The ioctls of btrfs that a pool uses. Offsets are those of linux/btrfs.h and linux/btrfs_tree.h.

use crate::sys::{self, field, put};
use std::{
    collections::VecDeque,
    fmt::Write as _,
    fs::File,
    io,
    ops::Range,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::PathBuf,
};

const RESIZE: u32 = 0x5000_9403;
const SYNC: u32 = 0x9408;
const SUBVOL_CREATE: u32 = 0x5000_940E;
const SNAP_DESTROY: u32 = 0x5000_940F;
const DEFRAG_RANGE: u32 = 0x4030_9410;
const TREE_SEARCH_V2: u32 = 0xC070_9411;
const INO_LOOKUP: u32 = 0xD000_9412;
const SNAP_CREATE_V2: u32 = 0x5000_9417;
const FS_INFO: u32 = 0x8400_941F;
const GET_LABEL: u32 = 0x8100_9431;
const SET_LABEL: u32 = 0x4100_9432;

const ROOT_TREE: u64 = 1;
const DEVICE_TREE: u64 = 4;
const ONLY_DEVICE: u64 = 1;
/// Stands for the subvolume of the descriptor.
const OWN_TREE: u64 = 0;
const FIRST_FREE_OBJECT: u64 = 256;
const ORPHAN_OBJECT: u64 = -5i64 as u64;
const ORPHAN_ITEM: u32 = 48;
const EXTENT_DATA: u32 = 108;
const ROOT_ITEM: u32 = 132;
const DEVICE_EXTENT: u32 = 204;
const INLINE_EXTENT: u8 = 0;
const PREALLOCATED_EXTENT: u8 = 2;

/// Whether a new snapshot can be written to. The values are its flags.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Writable = 0,
    ReadOnly = 2,
}

/// The items of one object and type in a tree, from leaves that changed in transaction `since` or later.
struct Search {
    tree: u64,
    object: u64,
    kind: u32,
    since: u64,
}

/// Reads the extents of a file in order, a page of them at a time. It leaves out what reads as zeros.
pub(crate) struct Extents<'a> {
    file: &'a File,
    search: Search,
    page: VecDeque<io::Result<Extent>>,
    /// The offset in the file at which the next page begins; `None` after the last page.
    next_page: Option<u64>,
}

/// A part of a file that holds data.
pub(crate) struct Extent {
    pub(crate) range: Range<u64>,
    pub(crate) source: Source,
}

/// Where the data of an [`Extent`] is. It stays the same for the rest of an extent that is partly overwritten.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Source {
    /// The transaction that wrote the data.
    generation: u64,
    address: u64,
    /// The offset in the file that corresponds to `address`. It wraps around if that is before the file's start.
    origin: u64,
}

pub(crate) fn create_subvolume(root: &File, name: &str) -> io::Result<()> {
    with_name(root, SUBVOL_CREATE, name)
}

/// The subvolume's room returns later, when the cleaner has run.
pub(crate) fn delete_subvolume(root: &File, name: &str) -> io::Result<()> {
    with_name(root, SNAP_DESTROY, name)
}

/// Grows the file system to the size of its device.
pub(crate) fn grow(root: &File) -> io::Result<()> {
    with_name(root, RESIZE, "max")
}

/// Shrinks the file system, and moves what lies beyond `bytes`. After an error or a crash it has its old size.
pub(crate) fn shrink(root: &File, bytes: u64) -> io::Result<()> {
    with_name(root, RESIZE, &bytes.to_string()).and_then(|()| commit(root))
}

/// The last part of the device that btrfs has allocated. It never frees one by itself, also if that is empty.
pub(crate) fn last_chunk(root: &File) -> io::Result<Range<u64>> {
    let mut last = 0..0;
    Search { tree: DEVICE_TREE, object: ONLY_DEVICE, kind: DEVICE_EXTENT, since: 0 }
        .run(root, |start, item| last = start..start + u64::from_le_bytes(field(item, 24)))?;
    Ok(last)
}

/// Atomic, and durable when it returns.
pub(crate) fn snapshot(source: &File, root: &File, name: &str, access: Access) -> io::Result<()> {
    let mut arguments = [0; 4096];
    put(&mut arguments, 0, i64::from(source.as_raw_fd()).to_ne_bytes());
    put(&mut arguments, 16, (access as u64).to_ne_bytes());
    put(&mut arguments, 56, name);
    // SAFETY: the kernel reads one `btrfs_ioctl_vol_args_v2`.
    unsafe { sys::ioctl(root, SNAP_CREATE_V2, &mut arguments) }.map(drop)
}

/// Commits the open transaction. It does not wait for cached data, of which a restore can have gigabytes.
///
/// Setting the label commits in the calling thread. `BTRFS_IOC_START_SYNC` leaves that to a thread of the kernel, which
/// misses the request while it ends another commit, and then sleeps for 30 s.
pub(crate) fn commit(root: &File) -> io::Result<()> {
    let mut label = [0; 256];
    // SAFETY: the kernel writes at most `FSLABEL_MAX` bytes.
    unsafe { sys::ioctl(root, GET_LABEL, &mut label) }?;
    // SAFETY: the kernel reads `FSLABEL_MAX` bytes.
    unsafe { sys::ioctl(root, SET_LABEL, &mut label) }.map(drop)
}

/// Syncs everything, and makes the cleaner look for deleted subvolumes now.
pub(crate) fn wake_cleaner(root: &File) -> io::Result<()> {
    // SAFETY: the request has no argument.
    unsafe { sys::ioctl(root, SYNC, &mut []) }.map(drop)
}

/// Whether deleted subvolumes still hold room.
pub(crate) fn is_cleaning(root: &File) -> io::Result<bool> {
    let mut has_orphans = false;
    let orphans = Search { tree: ROOT_TREE, object: ORPHAN_OBJECT, kind: ORPHAN_ITEM, since: 0 };
    orphans.run(root, |_, _| has_orphans = true)?;
    Ok(has_orphans)
}

/// The directory in sysfs with the counters of allocated bytes.
pub(crate) fn sysfs_dir(root: &File) -> io::Result<PathBuf> {
    let mut info = [0; 1024];
    // SAFETY: the kernel reads and writes one `btrfs_ioctl_fs_info_args`.
    unsafe { sys::ioctl(root, FS_INFO, &mut info) }?;
    let mut id = String::new();
    for (index, byte) in info[16..32].iter().enumerate() {
        let dash = if matches!(index, 4 | 6 | 8 | 10) { "-" } else { "" };
        write!(id, "{dash}{byte:02x}").expect("a string takes any text");
    }
    Ok(PathBuf::from(format!("/sys/fs/btrfs/{id}/allocation/mixed")))
}

/// The bytes of a NOCOW file that are overwritten in place: those written since its subvolume's last snapshot. All
/// others need new room once, even if that snapshot is deleted.
pub(crate) fn bytes_in_place(file: &File) -> io::Result<u64> {
    let last_snapshot = last_snapshot(file)?;
    let mut bytes = 0;
    let inode = file.metadata()?.ino();
    let extents = Search { tree: OWN_TREE, object: inode, kind: EXTENT_DATA, since: last_snapshot };
    extents.run(file, |_, item| {
        let is_inline = item[20] == INLINE_EXTENT;
        let generation = number_at(item, 0);
        if is_inline || generation <= last_snapshot {
            return;
        }
        let is_hole = number_at(item, 21) == 0;
        if !is_hole {
            bytes += number_at(item, 45);
        }
    })?;
    Ok(bytes)
}

/// Writes about `limit` bytes of a NOCOW file again that are older than its subvolume's last snapshot, so that they are
/// overwritten in place from then on. The content stays the same, and the file may be in use.
pub(crate) fn rewrite_old_extents(file: &File, limit: u64) -> io::Result<()> {
    /// Without this flag, defragmenting skips large extents. A NOCOW file is never compressed.
    const COMPRESS: u64 = 1;

    let last_snapshot = last_snapshot(file)?;
    let mut extents = Extents::of(file)?;
    let mut bytes = 0;
    while bytes < limit
        && let Some(Extent { range, source }) = extents.next_extent()?
    {
        if source.generation <= last_snapshot {
            let length = range.end - range.start;
            let mut arguments = [0; 48];
            put(&mut arguments, 0, [range.start, length, COMPRESS].map(u64::to_ne_bytes).as_flattened());
            // SAFETY: the kernel reads one `btrfs_ioctl_defrag_range_args`.
            unsafe { sys::ioctl(file, DEFRAG_RANGE, &mut arguments) }?;
            bytes += length;
        }
    }
    file.sync_all()
}

/// The transaction of the last snapshot of a file's subvolume.
fn last_snapshot(file: &File) -> io::Result<u64> {
    let mut lookup = [0; 4096];
    put(&mut lookup, 8, FIRST_FREE_OBJECT.to_ne_bytes());
    // SAFETY: the kernel reads and writes one `btrfs_ioctl_ino_lookup_args`.
    unsafe { sys::ioctl(file, INO_LOOKUP, &mut lookup) }?;
    let subvolume = u64::from_ne_bytes(field(&lookup, 0));

    let mut transaction = 0;
    let root_items = Search { tree: ROOT_TREE, object: subvolume, kind: ROOT_ITEM, since: 0 };
    root_items.run(file, |_, item| transaction = number_at(item, 200))?;
    Ok(transaction)
}

/// Reads a 64-bit field of an item of a tree.
fn number_at(item: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(field(item, offset))
}

fn with_name(root: &File, request: u32, name: &str) -> io::Result<()> {
    let mut arguments = [0; 4096];
    put(&mut arguments, 8, name);
    // SAFETY: each request that is passed here reads one `btrfs_ioctl_vol_args`.
    unsafe { sys::ioctl(root, request, &mut arguments) }.map(drop)
}

impl<'a> Extents<'a> {
    pub(crate) fn of(file: &'a File) -> io::Result<Self> {
        let search = Search { tree: OWN_TREE, object: file.metadata()?.ino(), kind: EXTENT_DATA, since: 0 };
        Ok(Self { file, search, page: VecDeque::new(), next_page: Some(0) })
    }

    pub(crate) fn next_extent(&mut self) -> io::Result<Option<Extent>> {
        while self.page.is_empty()
            && let Some(from) = self.next_page
        {
            let add = |offset, item: &[u8]| self.page.extend(Extent::parse(offset, item).transpose());
            self.next_page = self.search.run_page(self.file, from, add)?;
        }
        self.page.pop_front().transpose()
    }
}

impl Extent {
    /// Reads a `btrfs_file_extent_item` whose key has this offset. It is `None` if it reads as zeros.
    fn parse(offset: u64, item: &[u8]) -> io::Result<Option<Self>> {
        let kind = item[20];
        if kind == INLINE_EXTENT {
            // Only a file of less than one block has its data in the item.
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is too small for an image"));
        }
        let address = number_at(item, 21);
        if kind == PREALLOCATED_EXTENT || address == 0 {
            return Ok(None);
        }

        let origin = offset.wrapping_sub(number_at(item, 37));
        let source = Source { generation: number_at(item, 0), address, origin };
        Ok(Some(Self { range: offset..offset + number_at(item, 45), source }))
    }
}

impl Search {
    /// Visits each item with the offset of its key, in order.
    fn run(&self, file: &File, mut visit: impl FnMut(u64, &[u8])) -> io::Result<()> {
        let mut next_page = Some(0);
        while let Some(from) = next_page {
            next_page = self.run_page(file, from, &mut visit)?;
        }
        Ok(())
    }

    /// Visits as many items from the offset `from` on as one request returns. Returns the offset at which to go on.
    fn run_page(&self, file: &File, from: u64, mut visit: impl FnMut(u64, &[u8])) -> io::Result<Option<u64>> {
        const HEAD: usize = 112;
        const RESULTS: usize = 64 << 10;
        let mut buffer = vec![0; HEAD + RESULTS];
        let key = [self.tree, self.object, self.object, from, u64::MAX, self.since, u64::MAX];
        put(&mut buffer, 0, key.map(u64::to_ne_bytes).as_flattened());
        put(&mut buffer, 56, [self.kind, self.kind, u32::MAX].map(u32::to_ne_bytes).as_flattened());
        put(&mut buffer, 104, (RESULTS as u64).to_ne_bytes());
        // SAFETY: the kernel accesses the head, and as many bytes after it as the head says.
        unsafe { sys::ioctl(file, TREE_SEARCH_V2, &mut buffer) }?;

        let item_count = u32::from_ne_bytes(field(&buffer, 64));
        let mut rest = &buffer[HEAD..];
        let mut next_page = None;
        for _ in 0..item_count {
            let offset = u64::from_ne_bytes(field(rest, 16));
            next_page = offset.checked_add(1);
            let item_bytes = u32::from_ne_bytes(field(rest, 28)) as usize;
            let (item, after) = rest[32..].split_at(item_bytes);
            visit(offset, item);
            rest = after;
        }
        Ok(next_page)
    }
}
