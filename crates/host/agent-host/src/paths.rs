//! The paths of an agent's files.
//!
//! What must survive a reboot is in the data directory. `/run` holds only the state of the container runtime and of
//! the helper processes. Control groups, `/run` and the firewall table use a name that is derived from the data
//! directory, so that several agents on one machine do not interfere.

pub use holdfast_volume_pool::Lifetime;

use holdfast_types::InstanceId;
use sha2::{Digest as _, Sha256};
use std::{
    io,
    path::{Path, PathBuf},
};

/// Paths and names of one agent.
#[derive(Clone, Debug)]
pub struct AgentPaths {
    /// Locked while an agent uses the data directory.
    pub lock: PathBuf,
    /// The image cache.
    pub images: PathBuf,
    /// Output of removed instances.
    pub logs: PathBuf,
    /// Delivery offsets of output, by receiver.
    pub deliveries: PathBuf,
    /// One directory per instance.
    pub instances: PathBuf,
    /// The writable layers of instances that have ended.
    pub layers: PathBuf,
    /// Encrypted copies of secrets.
    pub sealed: PathBuf,
    /// Encrypted copies of registry logins.
    pub logins: PathBuf,
    /// Encrypted copies of the backup stores of volumes.
    pub stores: PathBuf,
    /// One directory per container that runs a single command.
    pub one_offs: PathBuf,
    /// Configuration of instances: cached documents and mounted directories.
    pub config: PathBuf,
    /// The records of volumes.
    pub volumes: PathBuf,
    /// The data of volumes.
    pub pool: PathBuf,
    /// The IPv4 range of instances.
    pub instance_range: PathBuf,
    /// Which environment has which range of user ids.
    pub id_ranges: PathBuf,
    /// State of `runc`.
    pub runtime: PathBuf,
    /// Name of the control group and of the nftables table of this agent.
    pub name: String,
    /// A number that differs between agents on one machine.
    pub seed: u32,
}

impl AgentPaths {
    /// The paths of the agent with this absolute data directory.
    pub fn new(data: &Path) -> Self {
        let digest = Sha256::digest(data.as_os_str().as_encoded_bytes());
        let id = holdfast_types::hex::encode(&digest[..6]);
        Self {
            lock: data.join("agent.lock"),
            images: data.join("images"),
            logs: data.join("logs"),
            deliveries: data.join("deliveries"),
            instances: data.join("instances"),
            layers: data.join("layers"),
            sealed: data.join("sealed"),
            logins: data.join("logins"),
            stores: data.join("backup-stores"),
            one_offs: data.join("one-offs"),
            config: data.join("config"),
            volumes: data.join("volumes"),
            pool: data.join(holdfast_volume_pool::DIRECTORY),
            instance_range: data.join("instance-range"),
            id_ranges: data.join("id-ranges"),
            runtime: Path::new("/run/holdfast").join(&id).join("runc"),
            name: format!("holdfast-{id}"),
            seed: u32::from_str_radix(&id[..7], 16).expect("the id is hexadecimal"),
        }
    }

    /// Instances that have a directory.
    pub fn on_disk(&self) -> io::Result<Vec<InstanceId>> {
        match std::fs::read_dir(&self.instances) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
            Ok(entries) => {
                let names = entries.collect::<Result<Vec<_>, _>>()?;
                Ok(names.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
            }
        }
    }

    pub fn instance(&self, id: InstanceId) -> InstancePaths {
        InstancePaths::new(self.instances.join(id.to_string()))
    }

    /// Where the runtime finds the root file system of a container in a user namespace while it creates the container.
    pub fn exposed_root(&self, id: InstanceId) -> PathBuf {
        self.runtime.with_extension("roots").join(id.to_string()).join("root")
    }

    /// The directory of a helper process.
    pub fn helper(&self, role: &str) -> PathBuf {
        self.runtime.with_file_name(role)
    }
}

/// Paths of one instance.
#[derive(Clone, Debug)]
pub struct InstancePaths {
    /// Contains all others.
    pub dir: PathBuf,
    /// The specification that the current run was started with.
    pub spec: PathBuf,
    /// The instance's IPv4 address and interface group.
    pub endpoint: PathBuf,
    /// Holds the range of user ids of its environment.
    pub id_range: PathBuf,
    /// The ports on which it listens with IPv4 only.
    pub ipv4_only: PathBuf,
    /// The OCI bundle of the current run, and files of `conmon`.
    pub bundle: PathBuf,
    /// The exit status, written by `conmon`.
    pub exit: PathBuf,
    /// Mount point of the root file system. With a user namespace it is mounted only until the container exists.
    pub root: PathBuf,
    /// Mount point of the tmpfs with its secrets and files; see `crates/host/agent/src/runtime/files.rs`.
    pub secrets: PathBuf,
    /// Has mounts from which the container is made, until it exists: idmapped layers and volumes, and subdirectories of
    /// shared volumes. They must be unmounted before the directory of the instance is deleted.
    pub staged_mounts: PathBuf,
    /// Mount point of its scratch file system; a plain directory on a host that cannot make one.
    pub disk: PathBuf,
    /// Files that the instance has written over its image.
    pub scratch: PathBuf,
    /// The work directory that overlayfs needs beside the scratch layer.
    pub scratch_work: PathBuf,
    /// While this file exists, the next run ends a sleep, and gets the temporary files of the last one too.
    pub asleep: PathBuf,
    /// The file that `conmon` writes output to.
    pub log: PathBuf,
    /// The file that `conmon` writes to next; `conmon` defines its name.
    pub log_next: PathBuf,
    /// All output; see `crates/host/agent-logs/src/store.rs`.
    pub logs: PathBuf,
}

impl InstancePaths {
    pub fn new(dir: PathBuf) -> Self {
        let bundle = dir.join("run");
        Self {
            spec: dir.join("spec.json"),
            endpoint: dir.join("endpoint"),
            id_range: dir.join("id-range"),
            ipv4_only: dir.join("ipv4-only"),
            exit: bundle.join("exit"),
            bundle,
            root: dir.join("root"),
            secrets: dir.join("secrets"),
            staged_mounts: dir.join("mounts"),
            disk: dir.join("disk"),
            scratch: dir.join("disk/scratch"),
            scratch_work: dir.join("disk/scratch.work"),
            asleep: dir.join("disk/kept"),
            log: dir.join("log"),
            log_next: dir.join("log.tmp"),
            logs: dir.join("logs"),
            dir,
        }
    }
}
