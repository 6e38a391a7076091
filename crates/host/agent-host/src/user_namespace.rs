//! User namespaces and idmapped mounts: root in a container is a user without an account on the host.
//!
//! ```text
//!  in the container    0 … DIRECT_IDS - 1              1000650000   …up to LARGE_IDS_MAX of them
//!                      │                               │
//!  on the host         first … first + DIRECT_IDS - 1  first + DIRECT_IDS …
//! ```
//! An idmapped mount applies the same map to the owners of files. So a file has on disk the id that the container sees,
//! and one directory serves containers with different ranges. See `docs/internals/isolation.md`.

use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
    process::{Gid, Pid, Uid, WaitId, WaitIdOptions, WaitIdStatus, waitid},
    thread::{self, CapabilitiesSecureBits, UnshareFlags},
};
use std::{
    collections::BTreeSet,
    ffi::{c_int, c_void},
    fs::{self, File},
    io,
    mem::MaybeUninit,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    ptr,
};

/// The number of the host's ids in the range of one environment.
pub const RANGE_IDS: u32 = 1 << 18;
/// The number of large ids that one container can have. Each takes a line, and the kernel accepts 4,096 bytes of lines.
pub const LARGE_IDS_MAX: usize = 128;
/// Every container has the ids below this one. The others are called large.
pub const DIRECT_IDS: u32 = RANGE_IDS - LARGE_IDS_MAX as u32;

/// The stack of the process that creates a namespace. It calls four small functions.
const CREATOR_STACK_BYTES: usize = 64 << 10;

/// Whether an id needs a line of its own in a map. The highest number is no id: it means "unchanged" to `chown`.
pub const fn is_large(id: u32) -> bool {
    id >= DIRECT_IDS && id != u32::MAX
}

/// Which ids of the host the ids of a container stand for. It is the same for users and groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdMap {
    first: u32,
    /// In ascending order, in which the kernel also reports them to a runtime that compares the two.
    large: Vec<u32>,
}

/// One line of an [`IdMap`]: `count` ids from `inside` on stand for as many from `outside` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    pub inside: u32,
    pub outside: u32,
    pub count: u32,
}

impl IdMap {
    /// A map into the range that begins at `first`. It has the first [`LARGE_IDS_MAX`] different large ids of `wanted`.
    pub fn new(first: u32, wanted: impl IntoIterator<Item = u32>) -> Self {
        let mut large = BTreeSet::new();
        for id in wanted.into_iter().filter(|id| is_large(*id)) {
            if large.len() < LARGE_IDS_MAX {
                large.insert(id);
            }
        }
        Self { first, large: large.into_iter().collect() }
    }

    /// The host's id of the container's root.
    pub const fn root(&self) -> u32 {
        self.first
    }

    /// The highest id of the container that is not above a large `limit`.
    pub fn highest_up_to(&self, limit: u32) -> u32 {
        self.large.iter().copied().rfind(|id| *id <= limit).unwrap_or(DIRECT_IDS - 1)
    }

    /// The host's id for an id of the container. An id that the map lacks counts as root.
    pub fn on_host(&self, id: u32) -> u32 {
        let extent =
            self.extents().find(|extent| (extent.inside..extent.inside + extent.count).contains(&id));
        extent.map_or(self.first, |extent| extent.outside + (id - extent.inside))
    }

    /// Its lines, in ascending order.
    pub fn extents(&self) -> impl Iterator<Item = Extent> {
        let direct = Extent { inside: 0, outside: self.first, count: DIRECT_IDS };
        let large = self.large.iter().zip(self.first + DIRECT_IDS..);
        [direct].into_iter().chain(large.map(|(&inside, outside)| Extent { inside, outside, count: 1 }))
    }

    fn text(&self) -> String {
        self.extents()
            .map(|extent| format!("{} {} {}\n", extent.inside, extent.outside, extent.count))
            .collect()
    }
}

/// A user namespace. It exists as long as this value, or a process or a mount that uses it.
#[derive(Debug)]
pub struct UserNamespace {
    file: File,
    map: IdMap,
}

/// Whether an idmapped mount can be written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountAccess {
    ReadOnly,
    ReadWrite,
}

impl UserNamespace {
    /// Creates a namespace with this map. Blocks for about a millisecond.
    ///
    /// The kernel counts inotify instances, pending signals and the like for the user who has created a namespace. If that
    /// were root, all containers and the host would share one limit. So the creator is the first id of the range.
    ///
    /// Afterwards this process writes no core dump, because another user has shared its memory for a moment.
    ///
    /// # Errors
    /// The kernel has no user namespaces or allows no more of them, or the host does not have these ids.
    pub fn create(map: IdMap) -> io::Result<Self> {
        let child = run_creator(map.first)?;

        // A process that has ended keeps its namespace until it is reaped. So no child outlives a killed agent.
        let opened = wait(child, WaitIdOptions::NOWAIT).and_then(|code| match code {
            Some(0) => open_with_map(child, &map),
            Some(errno) => Err(io::Error::from_raw_os_error(errno)),
            None => Err(io::Error::other("the process that creates it was killed")),
        });
        wait(child, WaitIdOptions::empty())?;
        Ok(Self { file: opened?, map })
    }

    pub const fn map(&self) -> &IdMap {
        &self.map
    }

    /// The path by which another process of root can join it, as long as this value exists.
    pub fn path(&self) -> PathBuf {
        // Without the dot, runc 1.1.15 and later compare the map of this process (findings/runc-user-namespace-by-descriptor.sh).
        format!("/proc/./{}/fd/{}", std::process::id(), self.file.as_raw_fd()).into()
    }

    /// Mounts the directory `source` at the directory `target`, with the owners of its files mapped into this namespace.
    /// The host's root cannot create files through that mount.
    ///
    /// # Errors
    /// `EINVAL` if the file system has no idmapped mounts, and `ENOSYS` before Linux 5.12.
    pub fn mount_idmapped(&self, source: &Path, target: &Path, access: MountAccess) -> io::Result<()> {
        let tree = open_tree(CWD, source, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
        let read_only = if access == MountAccess::ReadOnly { libc::MOUNT_ATTR_RDONLY } else { 0 };
        let attributes = libc::mount_attr {
            attr_set: libc::MOUNT_ATTR_IDMAP | read_only,
            // A runtime in a user namespace cannot clear this flag, and fails where it tries to.
            attr_clr: libc::MOUNT_ATTR_NOEXEC,
            propagation: libc::MS_PRIVATE,
            userns_fd: u64::from(self.file.as_raw_fd().cast_unsigned()),
        };
        // SAFETY: the pointers are valid during the call, and the size is that of the structure.
        let result = unsafe {
            libc::syscall(
                libc::SYS_mount_setattr,
                tree.as_raw_fd(),
                c"".as_ptr(),
                libc::AT_EMPTY_PATH,
                &raw const attributes,
                size_of::<libc::mount_attr>(),
            )
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(move_mount(&tree, c"", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
    }
}

/// Runs a child that creates a user namespace as this user, and ends with 0 or the number of the error.
///
/// Like the child of `posix_spawn`, it borrows the memory and the files of this process while this thread waits. A fork
/// would copy their tables, which grow with every instance.
fn run_creator(user: u32) -> io::Result<Pid> {
    extern "C" fn creator(user: *mut c_void) -> c_int {
        unshare_as(user.addr() as u32).map_or_else(rustix::io::Errno::raw_os_error, |()| 0)
    }

    let mut stack = vec![0_u128; CREATOR_STACK_BYTES / size_of::<u128>()];
    let stack_top = stack.as_mut_ptr_range().end.cast();
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::CLONE_FILES | libc::SIGCHLD;

    // No signal handler of the agent may run in the child.
    let mut all_signals = MaybeUninit::uninit();
    let mut blocked_before = MaybeUninit::uninit();
    // SAFETY: the first call fills the one set, and the second the other.
    unsafe {
        libc::sigfillset(all_signals.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, all_signals.as_ptr(), blocked_before.as_mut_ptr());
    }

    // SAFETY: the child has a stack of its own, makes only system calls, and has ended when this returns.
    let id = unsafe { libc::clone(creator, stack_top, flags, ptr::without_provenance_mut(user as usize)) };
    let child = Pid::from_raw(id.max(0)).ok_or_else(io::Error::last_os_error);

    // SAFETY: the set was filled above.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, blocked_before.as_ptr(), ptr::null_mut()) };
    child
}

/// Becomes this user, and enters a new user namespace. Called in the child of [`run_creator`].
fn unshare_as(id: u32) -> rustix::io::Result<()> {
    // The capabilities stay, because Ubuntu and hardened kernels deny user namespaces to processes without them.
    thread::set_capabilities_secure_bits(CapabilitiesSecureBits::NO_SETUID_FIXUP)?;
    thread::set_thread_gid(Gid::from_raw(id))?;
    thread::set_thread_uid(Uid::from_raw(id))?;
    // SAFETY: this process has one thread.
    unsafe { thread::unshare_unsafe(UnshareFlags::NEWUSER) }
}

/// Waits until a child has ended, and returns its exit code; `None` if it was killed.
fn wait(child: Pid, options: WaitIdOptions) -> io::Result<Option<i32>> {
    let ended = rustix::io::retry_on_intr(|| waitid(WaitId::Pid(child), WaitIdOptions::EXITED | options))?;
    Ok(ended.as_ref().and_then(WaitIdStatus::exit_status))
}

fn open_with_map(process: Pid, map: &IdMap) -> io::Result<File> {
    let dir = PathBuf::from(format!("/proc/{}", process.as_raw_nonzero()));
    for name in ["uid_map", "gid_map"] {
        fs::write(dir.join(name), map.text())?;
    }
    File::open(dir.join("ns/user"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, chown};

    const FIRST: u32 = 1 << 30;

    #[test]
    fn large_ids_stay_in_the_range_and_the_first_wanted_win() {
        let wanted = [2_000_000_000, 70_000, u32::MAX].into_iter().chain(1_000_000_000..1_000_001_000);
        let map = IdMap::new(FIRST, wanted);
        assert_eq!(map.on_host(70_000), FIRST + 70_000);
        assert_eq!(map.on_host(1_000_000_000), FIRST + DIRECT_IDS);
        assert_eq!(
            (map.highest_up_to(u32::MAX), map.on_host(2_000_000_000)),
            (2_000_000_000, FIRST + RANGE_IDS - 1)
        );
        assert_eq!(map.on_host(1_000_000_999), FIRST, "the map has no room for it");
        UserNamespace::create(map).expect("the kernel accepts the longest map; the test runs as root");
    }

    #[test]
    fn creator_is_the_first_id_of_the_range() {
        /// `NS_GET_OWNER_UID` of `linux/nsfs.h`.
        const GET_OWNER: libc::Ioctl = 0xb704;
        let namespace = UserNamespace::create(IdMap::new(FIRST, [])).expect("the test runs as root");
        let mut owner = 0_u32;
        // SAFETY: the request writes one id.
        assert_eq!(unsafe { libc::ioctl(namespace.file.as_raw_fd(), GET_OWNER, &raw mut owner) }, 0);
        assert_eq!(owner, FIRST);
    }

    #[test]
    fn idmapped_mount_shifts_owners_and_changes_none() {
        let [source, target] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let file = source.path().join("file");
        fs::write(&file, "").expect("written");
        chown(&file, Some(1_000_650_000), Some(70)).expect("the test runs as root");
        let namespace = UserNamespace::create(IdMap::new(FIRST, [1_000_650_000])).expect("created");
        namespace.mount_idmapped(source.path(), target.path(), MountAccess::ReadOnly).expect("mounted");
        let seen = fs::metadata(target.path().join("file"));
        crate::cleanup::unmount(target.path()).expect("unmounted");
        let owner =
            |found: io::Result<fs::Metadata>| found.map(|it| (it.uid(), it.gid())).expect("it exists");
        assert_eq!(owner(seen), (FIRST + DIRECT_IDS, FIRST + 70));
        assert_eq!(owner(fs::metadata(file)), (1_000_650_000, 70));
    }
}
