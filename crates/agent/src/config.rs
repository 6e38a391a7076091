//! Settings of an agent, and the paths of its files.
//!
//! What must survive a reboot is in the data directory. `/run` holds only the state of the container runtime and of
//! the helper processes. Control groups, `/run` and the firewall table use a name that is derived from the data
//! directory, so that several agents on one machine do not interfere.

use crate::logs::Receiver;
use holdfast_oci::Registries;
use holdfast_types::{InstanceId, NodeId, plan::Capacity};
use ipnet::Ipv4Net;
use sha2::{Digest as _, Sha256};
use std::{
    io,
    net::{Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
};

/// Settings of one agent.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory.
    pub data_dir: PathBuf,
    pub node: NodeId,
    /// The log that enrolled this node.
    pub cluster: String,
    /// Where metrics are served: a loopback address, or `None` for no metrics.
    pub metrics: Option<SocketAddr>,
    /// Resources for instances; `None`: detected from the machine.
    pub capacity: Option<Capacity>,
    /// IPv4 addresses of instances; `None`: any range that the host does not use.
    pub instance_range: Option<Ipv4Net>,
    /// Edges on other machines. Besides the host, only they may connect to instances.
    pub edges: Vec<Ipv6Addr>,
    /// TCP services of the host that instances may connect to.
    pub services: Vec<SocketAddr>,
    /// Settings of registries, and the egress policy for them.
    pub registries: Registries,
    /// External receivers of the output of instances.
    pub logs_to: Vec<Receiver>,
    /// The program with the role `resolver`. `None`: instances resolve no names.
    pub program: Option<PathBuf>,
    /// How microVMs run.
    pub microvms: crate::MicroVmConfig,
}

/// Paths and names of one agent.
#[derive(Clone, Debug)]
pub(crate) struct AgentPaths {
    /// Locked while an agent uses the data directory.
    pub(crate) lock: PathBuf,
    /// The image cache.
    pub(crate) images: PathBuf,
    /// Output of removed instances.
    pub(crate) logs: PathBuf,
    /// Delivery offsets of output, by receiver.
    pub(crate) deliveries: PathBuf,
    /// One directory per instance.
    pub(crate) instances: PathBuf,
    /// Encrypted copies of secrets.
    pub(crate) sealed: PathBuf,
    /// Encrypted copies of registry logins.
    pub(crate) logins: PathBuf,
    /// Encrypted copies of the backup stores of volumes.
    pub(crate) stores: PathBuf,
    /// One directory per container that runs a single command.
    pub(crate) one_offs: PathBuf,
    /// Configuration of instances: cached documents and mounted directories.
    pub(crate) config: PathBuf,
    /// The records of volumes.
    pub(crate) volumes: PathBuf,
    /// The data of volumes.
    pub(crate) pool: PathBuf,
    /// The IPv4 range of instances.
    pub(crate) instance_range: PathBuf,
    /// State of `runc`.
    pub(crate) runtime: PathBuf,
    /// Name of the control group and of the nftables table of this agent.
    pub(crate) name: String,
    /// A number that differs between agents on one machine.
    pub(crate) seed: u32,
}

impl AgentPaths {
    /// The paths of the agent with this absolute data directory.
    pub(crate) fn new(data: &Path) -> Self {
        let digest = Sha256::digest(data.as_os_str().as_encoded_bytes());
        let id = holdfast_types::hex::encode(&digest[..6]);
        Self {
            lock: data.join("agent.lock"),
            images: data.join("images"),
            logs: data.join("logs"),
            deliveries: data.join("deliveries"),
            instances: data.join("instances"),
            sealed: data.join("sealed"),
            logins: data.join("logins"),
            stores: data.join("backup-stores"),
            one_offs: data.join("one-offs"),
            config: data.join("config"),
            volumes: data.join("volumes"),
            pool: data.join(holdfast_pool::DIRECTORY),
            instance_range: data.join("instance-range"),
            runtime: Path::new("/run/holdfast").join(&id).join("runc"),
            name: format!("holdfast-{id}"),
            seed: u32::from_str_radix(&id[..7], 16).expect("the id is hexadecimal"),
        }
    }

    /// Instances that have a directory.
    pub(crate) fn on_disk(&self) -> io::Result<Vec<InstanceId>> {
        match std::fs::read_dir(&self.instances) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
            Ok(entries) => {
                let names = entries.collect::<Result<Vec<_>, _>>()?;
                Ok(names.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
            }
        }
    }

    pub(crate) fn instance(&self, id: InstanceId) -> InstancePaths {
        InstancePaths::new(self.instances.join(id.to_string()))
    }

    /// The directory of a helper process.
    pub(crate) fn helper(&self, role: &str) -> PathBuf {
        self.runtime.with_file_name(role)
    }
}

/// Paths of one instance.
#[derive(Clone, Debug)]
pub(crate) struct InstancePaths {
    /// Contains all others.
    pub(crate) dir: PathBuf,
    /// The specification that the current run was started with.
    pub(crate) spec: PathBuf,
    /// Its IPv4 address and interface group.
    pub(crate) endpoint: PathBuf,
    /// The ports on which it listens with IPv4 only.
    pub(crate) ipv4_only: PathBuf,
    /// The OCI bundle of the current run, and files of `conmon`.
    pub(crate) bundle: PathBuf,
    /// The exit status, written by `conmon`.
    pub(crate) exit: PathBuf,
    /// Mount point of the root file system.
    pub(crate) root: PathBuf,
    /// Mount point of the tmpfs with its secrets and files; see `runtime/files.rs`.
    pub(crate) secrets: PathBuf,
    /// Has the mount points of subdirectories of shared volumes until the container exists.
    pub(crate) subdirs: PathBuf,
    /// Mount point of its scratch file system; a plain directory on a host that cannot make one.
    pub(crate) disk: PathBuf,
    /// Files that the current run has written over its image.
    pub(crate) scratch: PathBuf,
    /// The work directory that overlayfs needs beside the scratch layer.
    pub(crate) scratch_work: PathBuf,
    /// `scratch` and `scratch_work` of a run that an earlier version started.
    pub(crate) scratch_before: [PathBuf; 2],
    /// The file that `conmon` writes output to.
    pub(crate) log: PathBuf,
    /// The file that `conmon` writes to next; `conmon` defines its name.
    pub(crate) log_next: PathBuf,
    /// All output; see `logs/store.rs`.
    pub(crate) logs: PathBuf,
    /// Output of earlier runs, as earlier versions kept it.
    pub(crate) log_before: PathBuf,
}

impl InstancePaths {
    pub(crate) fn new(dir: PathBuf) -> Self {
        let bundle = dir.join("run");
        Self {
            spec: dir.join("spec.json"),
            endpoint: dir.join("endpoint"),
            ipv4_only: dir.join("ipv4-only"),
            exit: bundle.join("exit"),
            bundle,
            root: dir.join("root"),
            secrets: dir.join("secrets"),
            subdirs: dir.join("subdirs"),
            disk: dir.join("disk"),
            scratch: dir.join("disk/scratch"),
            scratch_work: dir.join("disk/scratch.work"),
            scratch_before: [dir.join("scratch"), dir.join("scratch.work")],
            log: dir.join("log"),
            log_next: dir.join("log.tmp"),
            logs: dir.join("logs"),
            log_before: dir.join("log.1"),
            dir,
        }
    }
}
