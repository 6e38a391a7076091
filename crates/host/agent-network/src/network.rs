//! The network of all instances of an agent: it follows the plan and the readiness of instances.

use crate::{
    config::NetworkConfig,
    conntrack,
    dns::{Entry, Table},
    edge_address::{EDGE_IPV4, EDGE_IPV6, http_ports},
    firewall::{
        self, Access, Firewall, RouteMonitor, confinement::Confined, cross_host_rules::RemoteAccess,
        refusals, service_balancing::Services,
    },
    ipam::{AddressPool, RangeError},
    nat64::Translation,
    veth::{self, Endpoint, InterfaceConfig, NetworkError},
};
use holdfast_agent_host::{blocking::blocking, paths::AgentPaths, preflight::Tools};
use holdfast_types::{
    EnvId, InstanceId, InstanceNote,
    network::SERVICE_RANGES,
    plan::{Change, Desired, NodePlan, Reason},
};
use parking_lot::Mutex;
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

/// A host that has been silent for this time counts as lost: connections to its instances are refused, and open ones are broken.
/// Connections outlast a shorter fault.
const HOST_LOST_AFTER: Duration = Duration::from_secs(10);

/// For each environment, the others that may connect to it.
pub type AllowedEnvs = BTreeMap<EnvId, BTreeSet<EnvId>>;

/// What decides where connections may go.
#[derive(Debug, Default)]
struct Policy {
    plan: Option<Arc<NodePlan>>,
    /// The instances of this host that pass their probes.
    ready: BTreeSet<InstanceId>,
    /// The instances of this host that run and do not pass their probes.
    starting: BTreeSet<InstanceId>,
    /// The hosts that do not answer, and since when.
    silent: BTreeMap<Ipv6Addr, Instant>,
    /// Those of them that have been silent for [`HOST_LOST_AFTER`].
    lost: BTreeSet<Ipv6Addr>,
    /// The ports on which instances listen with IPv4 only. Also stored with each, for the next agent.
    ipv4_only: BTreeMap<InstanceId, BTreeSet<u16>>,
}

/// The network of all instances of one agent.
#[derive(Debug)]
pub struct Network {
    pub addresses: AddressPool,
    firewall: Firewall,
    tools: Tools,
    paths: AgentPaths,
    policy: Mutex<Policy>,
    /// The addresses of instances that connections to service addresses may lead to. Locked during an update.
    balanced_addresses: tokio::sync::Mutex<BTreeSet<IpAddr>>,
    draining: Mutex<BTreeSet<InstanceId>>,
    /// URLs of the control plane's servers.
    servers: Mutex<Vec<String>>,
    /// Has listened since before the last check for overlapping networks.
    routes: Mutex<Option<RouteMonitor>>,
}

impl Network {
    /// Sets up the network of this host's instances. `instances` lists the instances that already exist on disk.
    ///
    /// # Errors
    /// There is no range for instances.
    pub async fn open(
        tools: &Tools,
        paths: &AgentPaths,
        config: &NetworkConfig,
        instances: &[(InstanceId, EnvId)],
        plan: Option<Arc<NodePlan>>,
    ) -> Result<Self, RangeError> {
        let addresses = AddressPool::open(tools, paths, config.instance_range, instances).await?;
        let firewall = Firewall::new(tools.clone(), paths, config, &addresses);

        // Load the stored ports on which each instance listens on IPv4 only.
        let mut ipv4_only = BTreeMap::new();
        for (id, _) in instances {
            if let Ok(bytes) = std::fs::read(paths.instance(*id).ipv4_only)
                && let Ok(ports) = serde_json::from_slice(&bytes)
            {
                ipv4_only.insert(*id, ports);
            }
        }

        let mut network = Self {
            addresses,
            firewall,
            tools: tools.clone(),
            paths: paths.clone(),
            policy: Mutex::new(Policy { plan, ipv4_only, ..Policy::default() }),
            balanced_addresses: tokio::sync::Mutex::default(),
            draining: Mutex::default(),
            servers: Mutex::default(),
            routes: Mutex::default(),
        };

        // The previous agent may have sent connections to any instance, so all addresses count as targets.
        let addresses = network.table().instances.into_iter().flat_map(|entry| entry.addresses).collect();
        *network.balanced_addresses.get_mut() = addresses;
        Ok(network)
    }

    /// Checks the firewall and the addresses, and repairs the firewall. Instances cannot connect to these servers.
    /// `is_untouched`: see [`Firewall::enforce`].
    pub async fn enforce_firewall(&self, servers: Vec<String>, is_untouched: bool) {
        *self.servers.lock() = servers;
        self.firewall.enforce(&self.addresses.groups_by_instance(), is_untouched, || self.access()).await;
        self.review_connections().await;

        let mut monitor = self.routes.lock().take().and_then(RouteMonitor::if_unchanged);
        if monitor.is_none() {
            // The new monitor starts before the check, so that it misses no change. A failed check is repeated.
            let new_monitor = RouteMonitor::listen().ok();
            if self.addresses.check_overlap(&self.tools).await.is_ok() {
                monitor = new_monitor;
            }
        }
        *self.routes.lock() = monitor;
    }

    /// Corrects the tracked connections of this host's instances, if the rules were loaded anew.
    async fn review_connections(&self) {
        // Only a plan has the IPv6 addresses, so the review waits for one.
        let Some(plan) = self.policy.lock().plan.clone() else { return };
        if !self.firewall.take_reload() {
            return;
        }

        let mut instances = BTreeSet::new();
        for (id, planned) in &plan.instances {
            instances.insert(IpAddr::V6(planned.spec.address));
            instances.extend(self.addresses.of(*id).map(|endpoint| IpAddr::V4(endpoint.address)));
        }

        if let Err(error) = blocking(move || conntrack::forget_picked_up(&instances)).await {
            tracing::warn!(%error, "cannot review tracked connections after loading the firewall rules");
        }
    }

    /// Puts a plan into effect.
    pub async fn follow(&self, plan: Arc<NodePlan>) {
        self.policy.lock().plan = Some(plan);
        self.update().await;
    }

    /// Notes the last report about each instance and which hosts are silent, for the next [`Network::update`].
    pub fn observe(&self, last: impl Fn(InstanceId) -> Option<Change>, silent: BTreeSet<Ipv6Addr>) {
        let mut policy = self.policy.lock();
        let mut ready = BTreeSet::new();
        let mut starting = BTreeSet::new();
        for id in policy.plan.iter().flat_map(|plan| plan.instances.keys().copied()) {
            match last(id) {
                Some(Change::Ready) => ready.insert(id),
                Some(
                    Change::Booting
                    | Change::Unready { .. }
                    | Change::Waiting { reason: Reason::HealthTimeout, .. },
                ) => starting.insert(id),
                _ => continue,
            };
        }
        policy.ready = ready;
        policy.starting = starting;

        policy.silent.retain(|host, _| silent.contains(host));
        policy.lost.clear();
        for host in silent {
            if policy.silent.entry(host).or_insert_with(Instant::now).elapsed() >= HOST_LOST_AFTER {
                policy.lost.insert(host);
            }
        }
    }

    /// The time until the next silent host counts as lost, and [`Network::observe`] has to be called.
    pub fn time_to_next_loss(&self) -> Option<Duration> {
        let policy = self.policy.lock();
        let not_yet_lost = policy.silent.iter().filter(|(host, _)| !policy.lost.contains(host));
        not_yet_lost.map(|(_, since)| HOST_LOST_AFTER.saturating_sub(since.elapsed())).min()
    }

    /// Updates the firewall, and looks for connections to instances that are no longer ready.
    pub async fn update(&self) {
        let mut used = self.balanced_addresses.lock().await;
        let table = self.table();
        if let Err(error) = self.firewall.apply(|| self.access()).await {
            return tracing::error!(%error, "cannot update the firewall and the service addresses");
        }

        // A starting instance gets connections too while its process has no ready one.
        let ready_processes: BTreeSet<_> =
            table.instances.iter().filter(|entry| entry.is_ready).map(Entry::path).collect();
        let mut serving = BTreeSet::new();
        for entry in &table.instances {
            if entry.is_ready || (entry.is_starting && !ready_processes.contains(&entry.path())) {
                serving.extend(entry.addresses.iter().copied());
            }
        }

        let removed = &*used - &serving;
        let mut still_connected = BTreeSet::new();
        if !removed.is_empty() {
            let lost = self.lost_among(&removed, &table);
            still_connected = sweep_connections(removed, lost).await;
        }
        *self.draining.lock() = still_connected
            .iter()
            .filter_map(|address| table.instance_at(*address))
            .map(|entry| entry.id)
            .collect();
        *used = &serving | &still_connected;
    }

    /// Picks the addresses from which no answer will come: those of instances that have left the plan, that are on a lost
    /// host, or that were primaries and can acknowledge nothing.
    fn lost_among(&self, addresses: &BTreeSet<IpAddr>, table: &Table) -> BTreeSet<IpAddr> {
        let policy = self.policy.lock();
        let remote_envs = policy.plan.iter().flat_map(|plan| plan.remote.envs.values());
        let deposed: BTreeSet<InstanceId> =
            remote_envs.flat_map(|env| &env.instances).filter(|it| it.is_deposed).map(|it| it.id).collect();

        let mut lost = addresses.clone();
        for entry in &table.instances {
            if !deposed.contains(&entry.id) && !entry.is_on_any(&policy.lost) {
                for address in &entry.addresses {
                    lost.remove(address);
                }
            }
        }
        lost
    }

    /// The instances that were no longer ready at the last update, and still had connections through a service address.
    pub fn draining(&self) -> BTreeSet<InstanceId> {
        self.draining.lock().clone()
    }

    /// The instances and services of the plan.
    pub fn table(&self) -> Table {
        self.table_of(&self.policy.lock())
    }

    fn table_of(&self, policy: &Policy) -> Table {
        let Some(plan) = &policy.plan else { return Table::default() };

        let mut local = Vec::new();
        for (id, planned) in &plan.instances {
            let mut volumes = planned.spec.volumes.iter().filter_map(|mount| plan.volumes.get(&mount.volume));
            let is_wanted = planned.desired == Desired::Running
                && !plan.services.draining.contains(id)
                && !volumes.any(|volume| volume.is_standby());
            let is_ready = is_wanted && policy.ready.contains(id);
            let is_starting = is_wanted && planned.spec.run.is_none() && policy.starting.contains(id);
            let ipv4 = self.addresses.of(*id).map(|endpoint| endpoint.address);
            local.push(Entry { is_starting, ..Entry::of(*id, &planned.spec, ipv4, is_ready) });
        }
        Table::of(plan, local.into_iter())
            .without(&policy.lost)
            .avoiding(&policy.silent.keys().copied().collect())
    }

    /// Computes the input of the firewall rules from the current plan and the local instances.
    fn access(&self) -> Access {
        let servers = self.servers.lock().iter().filter_map(|url| firewall::socket_of(url)).collect();
        let mut policy = self.policy.lock();
        let local = self.addresses.assigned();
        policy.ipv4_only.retain(|id, _| local.contains_key(id));
        let Some(plan) = &policy.plan else {
            return Access { pairs: self.addresses.pairs(&AllowedEnvs::new()), servers, ..Access::default() };
        };

        let mut services = Services::of(&self.table_of(&policy), plan, &local);
        for (id, planned) in &plan.instances {
            let Some([for_clients, for_edges]) = self.translations(*id, planned.spec.address) else {
                continue;
            };

            // IPv6 connections to a port that listens on IPv4 only are translated by NAT64.
            let ipv4_only = policy.ipv4_only.get(id);
            for port in ipv4_only.into_iter().flatten() {
                services.translate(for_clients.ipv6, *port, for_clients.source());
            }

            // On HTTP ports, connections from edges get a fixed source address.
            for port in http_ports(&planned.spec) {
                let is_translated = ipv4_only.is_some_and(|ports| ports.contains(&port));
                let source = if is_translated { for_edges.source() } else { EDGE_IPV6 };
                services.set_edge_source(for_edges.ipv6, port, source);
            }
        }

        let remote = RemoteAccess::of(plan, &local);
        let pairs = self.addresses.pairs(&plan.allowed);
        let hosts = plan.remote.hosts.clone();
        Access { pairs, servers, hosts, remote, services, confined: Confined::of(plan, &local) }
    }

    /// The translation for other clients, and the one for edges.
    fn translations(&self, id: InstanceId, ipv6: Ipv6Addr) -> Option<[Translation; 2]> {
        let ipv4 = self.addresses.of(id)?.address;
        let client = self.addresses.translated_client();
        let others = Translation { ipv6, ipv4, client, number: 0 };
        Some([others, Translation { client: EDGE_IPV4, number: 1, ..others }])
    }

    async fn attach_filters(&self, id: InstanceId, ipv6: Ipv6Addr) -> io::Result<()> {
        let translations = self.translations(id, ipv6).ok_or(io::ErrorKind::AddrNotAvailable)?;
        let task = tokio::task::spawn_blocking(move || {
            for translation in translations {
                translation.attach(&veth::host_end(id))?;
            }
            Ok(())
        });
        task.await?
    }

    /// Translates IPv6 to IPv4 for exactly these ports of a running instance.
    ///
    /// # Errors
    /// The kernel refuses the filters or the rules.
    pub async fn translate(&self, id: InstanceId, ipv6: Ipv6Addr, ports: &BTreeSet<u16>) -> io::Result<()> {
        if !ports.is_empty() {
            self.attach_filters(id, ipv6).await?;
        }
        let before = self.policy.lock().ipv4_only.insert(id, ports.clone()).unwrap_or_default();
        if before != *ports {
            // Without the file, the next agent translates them after its first probe.
            let _ = std::fs::write(self.paths.instance(id).ipv4_only, serde_json::to_vec(ports)?);
            self.firewall.apply(|| self.access()).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// The ports of an instance that were translated last, also in an earlier run.
    pub fn translated_ports(&self, id: InstanceId) -> BTreeSet<u16> {
        self.policy.lock().ipv4_only.get(&id).cloned().unwrap_or_default()
    }

    /// Notes on the connections of an instance that the firewall had refused at the last check. `table` is made once
    /// for all instances, if any needs it.
    pub fn notes(&self, id: InstanceId, table: &OnceCell<Table>) -> Vec<InstanceNote> {
        if !self.firewall.has_refusals() {
            return Vec::new();
        }
        let interface = veth::host_end(id);
        let denied = self.firewall.denied(&interface);
        let mut notes = self.firewall.notes(&interface);
        if !denied.is_empty() {
            notes.extend(self.not_allowed(id, table.get_or_init(|| self.table()), denied));
        }
        notes
    }

    /// The note on those refused connections that a grant would open.
    fn not_allowed(
        &self,
        id: InstanceId,
        table: &Table,
        denied: BTreeSet<SocketAddr>,
    ) -> Option<InstanceNote> {
        let plan = self.policy.lock().plan.clone()?;
        let client_env = plan.instances.get(&id)?.spec.env_id;
        let denied: Vec<SocketAddr> =
            denied.into_iter().filter(|to| needs_grant(&plan, table, client_env, to.ip())).collect();
        let client = table.instances.iter().find(|entry| entry.id == id)?;
        refusals::not_allowed(table, client, &denied)
    }

    /// Whether the firewall was in force at the last check.
    pub fn is_firewalled(&self) -> bool {
        self.firewall.check_in_force().is_ok()
    }

    fn interface(&self, address: Ipv6Addr, endpoint: Endpoint) -> InterfaceConfig {
        InterfaceConfig { address, endpoint, gateway: self.addresses.gateway() }
    }

    /// Connects the network namespace of an instance, behind the firewall.
    ///
    /// # Errors
    /// The firewall is not in force, or the interface cannot be made.
    pub async fn connect(
        &self,
        id: InstanceId,
        pid: i32,
        address: Ipv6Addr,
        endpoint: Endpoint,
    ) -> Result<(), NetworkError> {
        self.firewall.apply(|| self.access()).await.map_err(NetworkError::NoFirewall)?;
        veth::connect(id, pid, self.interface(address, endpoint)).await
    }

    /// Removes the firewall and the address range. Only for an agent without instances.
    pub async fn remove(&self) {
        self.firewall.remove().await;
        self.addresses.remove(&self.tools).await;
    }
}

/// Runs [`conntrack::sweep`], and returns the addresses of the instances that still have TCP connections.
async fn sweep_connections(removed: BTreeSet<IpAddr>, lost: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
    let task = tokio::task::spawn_blocking(move || conntrack::sweep(&removed, &lost));
    task.await.expect("reading connections does not panic").unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list tracked connections; draining does not wait for them");
        BTreeSet::new()
    })
}

/// Whether a grant would let the instances of an environment connect to this address.
fn needs_grant(plan: &NodePlan, table: &Table, client_env: EnvId, address: IpAddr) -> bool {
    let process = table.instance_at(address).map(Entry::path);
    let service = table
        .services
        .iter()
        .find(|service| service.addresses.contains(&address) || Some(service.path()) == process);

    let Some(service) = service else {
        // No grant opens a process that is gone, or another host's own address.
        let is_service_address = SERVICE_RANGES.iter().any(|range| range.contains(address));
        let is_host_address = matches!(address, IpAddr::V6(address) if address.to_bits() as u64 == 1);
        return !is_service_address && !is_host_address;
    };

    let is_allowed = plan.allowed.get(&service.env_id).is_some_and(|callers| callers.contains(&client_env));
    service.env_id != client_env && !is_allowed
}
