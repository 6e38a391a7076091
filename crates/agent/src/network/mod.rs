//! The network of instances: interfaces and addresses, the firewall, and the relay for IPv4-only apps.

pub(crate) mod conntrack_shares;
pub(crate) mod cross_host_rules;
pub(crate) mod firewall;
mod forwarding;
pub(crate) mod host_firewall_check;
mod host_rules;
pub(crate) mod ipam;
mod refusals;
pub(crate) mod relay;
pub(crate) mod veth;

use crate::{
    config::{AgentPaths, Config},
    host::preflight::Tools,
    process::command::ToolError,
};
use cross_host_rules::RemoteAccess;
use firewall::{Access, Firewall};
use holdfast_types::{EnvId, InstanceId, network::Remote, plan::NodePlan};
use ipam::{AddressPool, Endpoint, RangeError};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv6Addr,
};
use veth::{InterfaceConfig, NetworkError};

/// For each environment, the others that may connect to it.
pub(crate) type AllowedEnvs = BTreeMap<EnvId, BTreeSet<EnvId>>;

/// What a plan says about connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policy {
    allowed: AllowedEnvs,
    remote: Remote,
    /// What edges on other hosts may connect to.
    routed: BTreeSet<(Ipv6Addr, u16)>,
}

impl Policy {
    pub(crate) fn of(plan: &NodePlan) -> Self {
        Self {
            allowed: plan.allowed.clone(),
            remote: plan.remote.clone(),
            routed: cross_host_rules::routed(plan),
        }
    }
}

/// The network of all instances of one agent.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) addresses: AddressPool,
    firewall: Firewall,
    tools: Tools,
    policy: Mutex<Policy>,
    /// URLs of the control plane's servers.
    servers: Mutex<Vec<String>>,
}

impl Network {
    /// Assigns an address range. `instances` are those that have a directory.
    ///
    /// # Errors
    /// There is no range for instances.
    pub(crate) async fn open(
        tools: &Tools,
        paths: &AgentPaths,
        config: &Config,
        instances: &[(InstanceId, EnvId)],
        policy: Policy,
    ) -> Result<Self, RangeError> {
        let addresses = AddressPool::open(tools, paths, config.instance_range, instances).await?;
        let firewall = Firewall::new(tools.clone(), paths, config, &addresses);
        let (policy, servers) = (Mutex::new(policy), Mutex::default());
        Ok(Self { addresses, firewall, tools: tools.clone(), policy, servers })
    }

    /// Checks the firewall and the addresses, and repairs the firewall. Instances cannot connect to these servers.
    pub(crate) async fn enforce_firewall(&self, servers: Vec<String>) {
        *self.servers.lock() = servers;
        self.firewall.enforce(&self.addresses.groups_by_instance(), || self.access()).await;
        self.addresses.check_overlap(&self.tools).await;
    }

    /// Applies which environments may connect to which.
    pub(crate) async fn allow(&self, policy: Policy) {
        *self.policy.lock() = policy;
        if let Err(error) = self.firewall.apply(|| self.access()).await {
            tracing::error!(%error, "cannot update which environments may connect to each other");
        }
    }

    fn access(&self) -> Access {
        let policy = self.policy.lock();
        let pairs = self.addresses.pairs(&policy.allowed);
        let remote =
            RemoteAccess::of(&policy.remote, &policy.allowed, &policy.routed, &self.addresses.assigned());
        let servers = self.servers.lock().iter().filter_map(|url| firewall::socket_of(url)).collect();
        Access { pairs, servers, hosts: policy.remote.hosts.clone(), remote }
    }

    /// Notes on the connections of an instance that the firewall had refused at the last check.
    pub(crate) fn notes(&self, id: InstanceId) -> Vec<String> {
        self.firewall.notes(&veth::host_end(id))
    }

    /// Whether the firewall was in force at the last check.
    pub(crate) fn is_firewalled(&self) -> bool {
        self.firewall.in_force().is_ok()
    }

    fn interface(&self, address: Ipv6Addr, endpoint: Endpoint) -> InterfaceConfig {
        InterfaceConfig { address, endpoint, gateway: self.addresses.gateway() }
    }

    /// Connects the network namespace of an instance, behind the firewall.
    ///
    /// # Errors
    /// The firewall is not in force, or the interface cannot be made.
    pub(crate) async fn connect(
        &self,
        id: InstanceId,
        pid: i32,
        address: Ipv6Addr,
        endpoint: Endpoint,
    ) -> Result<(), NetworkError> {
        self.firewall.apply(|| self.access()).await.map_err(NetworkError::NoFirewall)?;
        veth::connect(&self.tools, id, pid, self.interface(address, endpoint)).await
    }

    /// Adds IPv4 to an instance that an earlier version connected without it.
    ///
    /// # Errors
    /// `ip` failed.
    pub(crate) async fn connect_ipv4(
        &self,
        id: InstanceId,
        pid: i32,
        address: Ipv6Addr,
        endpoint: Endpoint,
    ) -> Result<(), ToolError> {
        veth::connect_ipv4(&self.tools, id, pid, self.interface(address, endpoint)).await
    }

    /// Removes the firewall and the address range. Only for an agent without instances.
    pub(crate) async fn remove(&self) {
        self.firewall.remove().await;
        self.addresses.remove(&self.tools).await;
    }
}
