//! Puts containers into user namespaces, and knows whether this host can do that.
//!
//! Each container has a namespace of its own, with the ids of its environment's range. A host that cannot make one starts
//! containers only if its operator has allowed that. A failure for one container is never a reason to start it without.

use super::{StartError, bind_mounts::Bind, user};
use holdfast_agent_host::{
    cleanup::{remove_tree, unmount},
    id_ranges::{self, IdRanges},
    paths::{AgentPaths, InstancePaths},
    user_namespace::{IdMap, MountAccess, UserNamespace},
};
use holdfast_agent_images::{UnpackedImage, rootfs};
use holdfast_types::{
    EnvId,
    plan::{InstanceSpec, NoUserNamespaces, Reason},
};
use parking_lot::Mutex;
use rustix::{
    fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid},
    thread::CapabilitySet,
};
use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

/// The owners of so many entries at the top of a volume get an id in the container.
const VOLUME_ENTRIES_MAX: usize = 256;

/// What an agent does with containers if its host has no user namespaces for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WithoutUserNamespaces {
    /// It starts none.
    #[default]
    Refuse,
    /// It starts them with the host's ids, so that root in a container is the host's root.
    Allow,
}

/// Why containers cannot run in user namespaces on a host, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum UserNamespaceError {
    /// No range of ids is left for containers.
    #[error(
        "it has no free user ids above 600 million; it may be a container itself, or /etc/subuid may give them all away"
    )]
    NoFreeIds,
    /// The kernel's limit of user namespaces is reached.
    #[error("the kernel allows no more of them; raise the limit with: sysctl user.max_user_namespaces=65536")]
    LimitReached,
    /// The kernel has refused a user namespace for another reason.
    #[error("the kernel refuses to create one ({0})")]
    Refused(io::Error),
    /// The kernel or the file system has no mounts with mapped ids.
    #[error(
        "its images cannot be mounted with mapped ids; that needs Linux 5.19 or later, and a data directory on ext4, \
         XFS or btrfs"
    )]
    NoMappedMounts,
}

/// The user namespaces of one agent.
#[derive(Debug)]
pub(crate) struct UserNamespaces {
    ranges: IdRanges,
    images: PathBuf,
    fallback: WithoutUserNamespaces,
    /// Why the last check has failed.
    obstacle: Mutex<Option<String>>,
}

impl UserNamespaces {
    /// Checks the host. Blocks for some milliseconds, and changes nothing.
    pub(crate) fn new(paths: &AgentPaths, fallback: WithoutUserNamespaces) -> Self {
        let ranges = IdRanges::new(paths.clone());
        let new = Self { ranges, images: paths.images.clone(), fallback, obstacle: Mutex::default() };
        new.check();
        new
    }

    /// `None` if containers get user namespaces.
    pub(crate) fn why_missing(&self) -> Option<NoUserNamespaces> {
        let is_allowed = self.fallback == WithoutUserNamespaces::Allow;
        self.obstacle.lock().clone().map(|why| NoUserNamespaces { why, is_allowed })
    }

    /// Checks the host again. Blocks.
    pub(crate) fn check(&self) {
        let obstacle = check_user_namespaces(&self.images).err().map(|error| error.to_string());
        let previous = std::mem::replace(&mut *self.obstacle.lock(), obstacle.clone());
        if previous != obstacle {
            match self.why_missing() {
                Some(missing) => tracing::warn!("this host {missing}"),
                None => tracing::info!("new containers get user namespaces"),
            }
        }
    }

    /// Creates the namespace of a container whose directory exists. `ids`: those that it may need, the most important
    /// first. `None` if the host has no user namespaces and may do without. Blocks.
    pub(super) fn create(
        &self,
        env: EnvId,
        own: &InstancePaths,
        ids: Vec<u32>,
    ) -> Result<Option<UserNamespace>, StartError> {
        match self.why_missing() {
            Some(missing) if missing.is_allowed => return Ok(None),
            Some(missing) => {
                return Err(StartError::new(Reason::RuntimeFailed, &format!("its host {missing}")));
            }
            None => {}
        }
        let first = self.ranges.hold(env, own).map_err(|error| StartError::io("its user ids", &error))?;
        let created = UserNamespace::create(IdMap::new(first, ids)).inspect_err(|_| self.check());
        created.map(Some).map_err(|error| StartError::io("its user namespace", &error))
    }
}

/// Tries whether containers whose images are stored at this path can run in user namespaces. The path need not exist yet.
/// Needs root, and changes nothing.
///
/// # Errors
/// They cannot. The text says why, and what to do.
pub fn check_user_namespaces(images: &Path) -> Result<(), UserNamespaceError> {
    let first = *id_ranges::usable().first().ok_or(UserNamespaceError::NoFreeIds)?;
    let namespace = UserNamespace::create(IdMap::new(first, [])).map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => UserNamespaceError::LimitReached,
        _ => UserNamespaceError::Refused(error),
    })?;

    let existing = images.ancestors().find(|dir| dir.exists()).unwrap_or(images);
    rootfs::check_idmap(existing, &namespace).map_err(|_| UserNamespaceError::NoMappedMounts)
}

/// Collects the user and group ids that a container may need in its user namespace, the most important first.
pub(super) fn wanted_ids(
    identity: &user::Identity,
    volumes: &[Bind],
    variables: &BTreeMap<String, String>,
    spec: &InstanceSpec,
    image: &UnpackedImage,
    image_root: &Path,
) -> Vec<u32> {
    let mut ids = vec![identity.uid, identity.gid];
    ids.extend(&identity.groups);

    // Add the owners of each volume and of the entries at its top level.
    for bind in volumes {
        if let Ok(top) = fs::metadata(&bind.source) {
            ids.extend([top.uid(), top.gid()]);
        }
        let Ok(entries) = fs::read_dir(&bind.source) else { continue };
        for entry in entries.flatten().take(VOLUME_ENTRIES_MAX) {
            if let Ok(file) = entry.metadata() {
                ids.extend([file.uid(), file.gid()]);
            }
        }
    }

    // Many entry points switch to the user in a variable such as `PUID`.
    for (name, value) in variables {
        let names_an_id = ["UID", "GID", "USER_ID", "GROUP_ID"].iter().any(|end| name.ends_with(end));
        if names_an_id && let Ok(id) = value.parse() {
            ids.push(id);
        }
    }

    ids.extend(user::account_ids(image_root));
    ids.extend(image.large_ids());

    // Any number in the command may be an id, for example the argument of a `chown`.
    let numbers = spec
        .command
        .iter()
        .chain(&spec.args)
        .flat_map(|word| word.split(|char: char| !char.is_ascii_digit()));
    ids.extend(numbers.filter_map(|number| number.parse::<u32>().ok()));
    ids
}

/// Mounts a directory of the host for the runtime to bind, so that the container sees the ids that the files have on disk.
/// `runc` ignores a map in the specification of a mount.
pub(super) fn stage(
    namespace: &UserNamespace,
    own: &InstancePaths,
    source: &Path,
    name: &str,
) -> io::Result<PathBuf> {
    let target = own.staged_mounts.join(name);
    fs::create_dir_all(&target)?;
    namespace.mount_idmapped(source, &target, MountAccess::ReadWrite)?;
    Ok(target)
}

/// Mounts the root file system of a container also at `at`, where only its own root can reach it. The runtime resolves
/// that path as the container's root, to which the data directory is closed.
pub(super) fn expose_root(own: &InstancePaths, at: &Path, map: &IdMap) -> io::Result<()> {
    fs::create_dir_all(at)?;
    let private = at.parent().expect("it is in the directory of one instance");
    chown(private, Some(0), Some(map.root()))?;
    fs::set_permissions(private, Permissions::from_mode(0o710))?;
    for dir in private.ancestors().skip(1).take_while(|dir| *dir != Path::new("/run")) {
        fs::set_permissions(dir, Permissions::from_mode(fs::metadata(dir)?.mode() | 0o011))?;
    }
    Ok(rustix::mount::mount_bind(&own.root, at)?)
}

/// Removes what [`expose_root`] has made. The empty directory is needed until then: `runc exec` begins in it.
pub(super) fn remove_exposed_root(at: &Path) -> io::Result<()> {
    unmount(at)?;
    at.parent().map_or(Ok(()), remove_tree)
}

/// Lets a command that runs `runc` set the limits of a container's processes, such as that of open files.
///
/// The kernel allows that with `CAP_SYS_RESOURCE`, which root lacks on some rented machines, or if the caller's real ids are
/// those of the process. So on such a machine the command gets the real ids of the container's root. It stays root otherwise.
pub(super) fn allow_setting_limits(command: &mut tokio::process::Command, exposed_root: &Path) {
    let Some(private) = exposed_root.parent().and_then(|dir| fs::metadata(dir).ok()) else { return };
    if can_raise_limits() {
        return;
    }
    let root = private.gid();
    // SAFETY: between fork and exec only two system calls are made.
    unsafe { command.pre_exec(move || set_real_ids(root)) };
}

/// Sets the real user and group of this thread. The effective ones stay those of root.
fn set_real_ids(id: u32) -> io::Result<()> {
    rustix::thread::set_thread_res_gid(Gid::from_raw(id), Gid::ROOT, Gid::ROOT)?;
    Ok(rustix::thread::set_thread_res_uid(Uid::from_raw(id), Uid::ROOT, Uid::ROOT)?)
}

/// Whether the agent has `CAP_SYS_RESOURCE`.
pub(super) fn can_raise_limits() -> bool {
    rustix::thread::capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE))
}

/// Gives the pipes of a created container's standard streams to its user, who could not open `/dev/stdout` otherwise. The
/// runtime tries that too, but from inside the namespace, where the owner of the monitor's pipes has no id.
pub(super) fn give_streams(pid: i32, user_on_host: u32) -> io::Result<()> {
    for number in 0..3 {
        let path = format!("/proc/{pid}/fd/{number}");
        let stream = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        // The others are the container's own terminal, and the host's `/dev/null`.
        if FileType::from_raw_mode(rustix::fs::fstat(&stream)?.st_mode) == FileType::Fifo {
            rustix::fs::chownat(&stream, c"", Some(Uid::from_raw(user_on_host)), None, AtFlags::EMPTY_PATH)?;
        }
    }
    Ok(())
}
