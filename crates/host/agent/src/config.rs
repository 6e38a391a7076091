//! Settings of an agent.

use holdfast_agent_logs::Receiver;
use holdfast_oci::Registries;
use holdfast_types::{ByteSize, NodeId, plan::Capacity};
use ipnet::Ipv4Net;
use std::{
    net::{Ipv6Addr, SocketAddr},
    path::PathBuf,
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
    /// The memory that proofs, restores, imports and copies share; `None`: a default that follows the capacity.
    pub job_memory: Option<ByteSize>,
    /// IPv4 addresses of instances; `None`: any range that the host does not use.
    pub instance_range: Option<Ipv4Net>,
    /// Edges on other machines. Besides the host, only they may connect to instances.
    pub edges: Vec<Ipv6Addr>,
    /// TCP services of the host that instances may connect to.
    pub services: Vec<SocketAddr>,
    /// The private networks that previews and their builds may connect to.
    pub preview_networks: Vec<ipnet::IpNet>,
    /// Settings of registries, and the egress policy for them.
    pub registries: Registries,
    /// External receivers of the output of instances.
    pub logs_to: Vec<Receiver>,
    /// The program with the role `resolver`. `None`: instances resolve no names.
    pub program: Option<PathBuf>,
    /// What happens to containers if the host has no user namespaces for them.
    pub without_user_namespaces: crate::WithoutUserNamespaces,
    /// How images are built. `None`: this host builds none.
    pub builds: Option<crate::BuildConfig>,
    /// How microVMs run.
    pub microvms: crate::MicroVmConfig,
}
