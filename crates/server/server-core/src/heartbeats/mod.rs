//! Heartbeats of nodes (leases and acknowledged plans) and of configuration clients. They are kept in memory only:
//! after a restart nothing is known, which is not the same as nothing running (`partial_view_removes_nothing`).
//!
//! A node is *apart* if it holds a plan that this log never made. Its acknowledgements are ignored and it gets no new
//! plans until an operator adopts the plan. A node that once had a plan newer than the log stays apart while this
//! process runs: when the log reaches that number, it stands for another plan.

mod config_clients;
mod pacing;
#[cfg(test)]
mod tests;

pub use config_clients::{ConfigClients, ReportError};

use crate::text::LISTED_NAMES_MAX;
use holdfast_api::OverlayReport;
use holdfast_domain::{
    State,
    hosts::InstanceSources,
    plan::{DeadLinks, NodeStatus, Observed, RoleStatus},
    state::{ForeignReason, PlanOrigin},
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, EventId, Generation, HostName, InstanceId, InstanceNote, InstanceUsage,
    NodeId, NoteKind, PortRange, Timestamp, VolumeId, answers,
    layer::{DATA_PATHS_MAX, KEPT_LAYERS_MAX},
    limits,
    memory_caps::is_near,
    microvm::Support,
    network::IpPrefix,
    plan::{HttpListeners, Lease, Listening, NoUserNamespaces, NodeRole, StoredImages},
    plan_lineage::PlanVersion,
    sleep::Wake,
    standby::PairStatus,
    volume::{NodeVolumes, Usage},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

/// Holdfast's own ports that a role of a node reports in its lease.
const OWN_PORTS: usize = 64;
/// Clients whose heartbeat a server keeps.
pub const CONFIG_CLIENTS: usize = 20_000;
/// Such clients per token, user or node; a whole fleet may share one token.
pub const CONFIG_CLIENTS_PER_CALLER_MAX: usize = 10_000;
/// Public addresses of one edge.
const EDGE_ADDRESSES: usize = 8;
/// Networks of the proxies that one edge trusts. The largest CDNs publish a few hundred.
const EDGE_PROXY_NETWORKS: usize = 1024;
/// Instances that one lease names as running, or as draining: twice the addresses of a node.
const LEASE_INSTANCES_MAX: usize = 8192;
/// Instances of one node with such lines.
const INSTANCES_WITH_NOTES_MAX: usize = 1024;
/// A leader that has not looked at leases for this long was paused, and could not receive renewals either.
const LEASE_STALL: DurationMs = DurationMs::from_secs(3);

/// The newest lease of every node and role.
#[derive(Debug)]
pub struct Heartbeats {
    reports: Mutex<Reports>,
    changed: tokio::sync::watch::Sender<u64>,
    clients: ConfigClients,
    instance_sources: Mutex<Arc<InstanceSources>>,
}

#[derive(Debug)]
struct Reports {
    observed: Observed,
    /// Roles that have reported their plan.
    reported: BTreeSet<(NodeId, NodeRole)>,
    /// Roles that hold a plan which this log never made.
    foreign_by_role: BTreeMap<(NodeId, NodeRole), ForeignPlan>,
    /// Roles that hold an adopted plan and have not switched yet.
    adopting: BTreeSet<(NodeId, NodeRole)>,
    /// Disk usage of images by node.
    images: BTreeMap<NodeId, Arc<StoredImages>>,
    /// What instances use, by node.
    usage: BTreeMap<NodeId, BTreeMap<InstanceId, InstanceUsage>>,
    /// What has woken environments last, by node.
    wakes: BTreeMap<NodeId, BTreeMap<EnvId, Wake>>,
    /// The whole memory of the machine of each agent.
    machine_memory: BTreeMap<NodeId, ByteSize>,
    /// The state of tunnels by node.
    tunnels: BTreeMap<NodeId, Arc<OverlayReport>>,
    /// The nodes whose tunnel, or one of whose links, has a fault. It may also have nodes without a report.
    faulty_tunnels: BTreeSet<NodeId>,
    /// Counts the leases that have brought other addresses or listeners, and the times that leases were forgotten.
    address_changes: u64,
    /// Wall-clock and monotonic time of the last check for clock jumps.
    last_clock: Option<ClockReading>,
}

/// The wall clock and the monotonic clock, read at the same time.
#[derive(Clone, Copy, Debug)]
struct ClockReading {
    wall: Timestamp,
    steady: Timestamp,
}

/// A change of the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClockJump {
    Ahead(DurationMs),
    Back(DurationMs),
}

impl ClockJump {
    /// Smaller adjustments happen all the time and do not matter here.
    const MIN: DurationMs = DurationMs::from_secs(1);

    fn between(before: ClockReading, after: ClockReading) -> Option<Self> {
        let now = after.wall;
        let expected = before.wall.plus(after.steady.since(before.steady));
        let ahead = now.since(expected);
        let behind = expected.since(now);

        if ahead >= Self::MIN {
            Some(Self::Ahead(ahead))
        } else if behind >= Self::MIN {
            Some(Self::Back(behind))
        } else {
            None
        }
    }

    /// Shifts a timestamp so that its age stays the same.
    fn shift(self, time: &mut Timestamp) {
        *time = match self {
            Self::Ahead(span) => time.plus(span),
            Self::Back(span) => time.minus(span),
        };
    }
}

/// The log that the plans of nodes are compared with.
#[derive(Clone, Copy, Debug)]
pub struct LogRef<'a> {
    pub state: &'a State,
    /// The id of the cluster.
    pub identity: &'a str,
}

/// A plan that this log never made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignPlan {
    pub held: PlanVersion,
    /// Why it is not of this log.
    pub why: ForeignReason,
    /// The head of the log when the node reported it.
    pub head: EventId,
}

impl fmt::Display for ForeignPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { held, why, head } = self;
        match why {
            ForeignReason::OtherLog => write!(f, "it holds {held}, which is from another log"),
            ForeignReason::Ahead => write!(
                f,
                "it holds {held}, but this log ended at event {head} at the time: the log is older than the \
                 node's plan"
            ),
            ForeignReason::Branch => write!(f, "it holds {held}, which diverges from this log"),
        }
    }
}

/// The instances of a lease that need nearly all of their cap.
fn near_cap(lease: &Lease) -> BTreeSet<InstanceId> {
    lease
        .usage
        .iter()
        .filter(|(_, usage)| is_near(usage.memory_needed_bytes, usage.memory_limit_bytes))
        .take(LEASE_INSTANCES_MAX)
        .map(|(id, _)| *id)
        .collect()
}

/// The roles of a node that have renewed a lease.
fn roles_mut(status: &mut NodeStatus) -> impl Iterator<Item = &mut RoleStatus> {
    status.agent.iter_mut().chain(&mut status.edge)
}

impl Reports {
    /// Records the plan that a role of a node holds.
    fn record_plan(&mut self, node: NodeId, role: NodeRole, held: &PlanVersion, log_ref: LogRef<'_>) {
        self.reported.insert((node, role));

        let origin = log_ref.state.plan_origin(log_ref.identity, held);
        if origin == PlanOrigin::Adopted {
            self.adopting.insert((node, role));
        } else {
            self.adopting.remove(&(node, role));
        }

        if let PlanOrigin::Foreign(why) = origin {
            let foreign = ForeignPlan { held: held.clone(), why, head: log_ref.state.head };
            self.set_apart(node, role, foreign);
        } else {
            self.forget_resolved_plan(node, role, log_ref);
        }
    }

    /// Records a foreign plan of a role, unless it is recorded already.
    fn set_apart(&mut self, node: NodeId, role: NodeRole, foreign: ForeignPlan) {
        if self.foreign_by_role.get(&(node, role)).is_some_and(|recorded| recorded.held == foreign.held) {
            return;
        }
        tracing::error!(%node, ?role, "not pushing plans to a node: {foreign}");
        self.foreign_by_role.insert((node, role), foreign);

        // The node's earlier acknowledgements were for that other log too.
        if let Some(status) = self.observed.nodes.get_mut(&node) {
            for role in roles_mut(status) {
                role.generation = Generation::ZERO;
            }
        }
    }

    /// Forgets the foreign plan of a role that now reports a plan of this log, if that resolves it.
    fn forget_resolved_plan(&mut self, node: NodeId, role: NodeRole, log_ref: LogRef<'_>) {
        let Some(recorded) = self.foreign_by_role.get(&(node, role)) else { return };

        // A plan with this log's id stays foreign until it is adopted: the log may have grown past the number, which
        // then stands for another plan.
        let is_from_other_log = recorded.why == ForeignReason::OtherLog;
        if is_from_other_log || log_ref.state.has_adopted(log_ref.identity, &recorded.held) {
            tracing::info!(%node, ?role, "the node's plan matches this log or was adopted");
            self.foreign_by_role.remove(&(node, role));
        }
    }

    /// Ignores plans that were adopted since.
    fn foreign_plan(&self, node: NodeId, log_ref: LogRef<'_>) -> Option<&ForeignPlan> {
        for role in [NodeRole::Agent, NodeRole::Edge] {
            if let Some(foreign) = self.foreign_by_role.get(&(node, role))
                && !log_ref.state.has_adopted(log_ref.identity, &foreign.held)
            {
                return Some(foreign);
            }
        }
        None
    }

    /// Records what the images and the instances of a node use.
    fn record_usage(&mut self, node: NodeId, lease: &Lease) {
        if let Some(images) = &lease.images {
            let mut images = images.clone();
            images.images.truncate(limits::IMAGES_REPORTED_MAX);
            self.images.insert(node, Arc::new(images));
        }

        if lease.role == NodeRole::Agent {
            let usage =
                lease.usage.iter().take(LEASE_INSTANCES_MAX).map(|(id, usage)| (*id, *usage)).collect();
            self.usage.insert(node, usage);
        }
    }

    /// Records what has woken environments. Only those with an instance on the node are kept.
    fn record_wakes(&mut self, node: NodeId, lease: &Lease, state: &State) {
        if lease.role != NodeRole::Agent || lease.wakes.is_empty() {
            return;
        }

        let own_envs: BTreeSet<EnvId> = state.instances_on(node).map(|(_, instance)| instance.env).collect();
        let wakes = self.wakes.entry(node).or_default();
        wakes.retain(|env, _| own_envs.contains(env));
        for (env, wake) in lease.wakes.iter().filter(|(env, _)| own_envs.contains(env)) {
            wakes.insert(*env, Wake { at: wake.at, cause: wake.cause.clone().bounded() });
        }
    }

    /// The peers whose links a tunnel reports as down, except those that are outside the overlay.
    fn unreachable_peers(&self, report: &OverlayReport, state: &State) -> BTreeSet<NodeId> {
        let mut peers = BTreeSet::new();
        for link in report.links.iter().filter(|link| !link.is_up()) {
            let Some(peer) = state.node_names.get(&link.peer) else { continue };
            let is_outside = self.tunnels.get(peer).is_some_and(|peer_report| peer_report.is_outside);
            if !is_outside {
                peers.insert(*peer);
            }
        }
        peers
    }
}

impl Heartbeats {
    /// No heartbeats yet; observing since `now`.
    pub fn new(now: Timestamp) -> Self {
        let observed = Observed { since: now, ..Observed::default() };
        let reports = Mutex::new(Reports {
            observed,
            reported: BTreeSet::new(),
            foreign_by_role: BTreeMap::new(),
            adopting: BTreeSet::new(),
            images: BTreeMap::new(),
            wakes: BTreeMap::new(),
            usage: BTreeMap::new(),
            machine_memory: BTreeMap::new(),
            tunnels: BTreeMap::new(),
            faulty_tunnels: BTreeSet::new(),
            address_changes: 0,
            last_clock: None,
        });

        Self {
            reports,
            changed: tokio::sync::watch::Sender::new(0),
            clients: ConfigClients::new(now),
            instance_sources: Mutex::default(),
        }
    }

    /// Forgets the leases, which were renewed at another leader meanwhile. Foreign plans stay known: the log may have
    /// grown past their numbers.
    pub fn reset(&self, now: Timestamp) {
        let mut reports = self.reports.lock();
        reports.observed.since = now;
        reports.observed.nodes.clear();
        reports.address_changes += 1;
        reports.last_clock = None;
        reports.observed.resumed = now;
        reports.observed.lost_servers.clear();
        reports.images.clear();
        reports.usage.clear();
        reports.wakes.clear();
        reports.machine_memory.clear();
        reports.tunnels.clear();
        reports.faulty_tunnels.clear();
        drop(reports);

        self.clients.reset(now);
        self.changed.send_modify(|count| *count += 1);
    }

    /// Forgets what revoked nodes have reported: their ports, errors and foreign plans hold up nothing from now on.
    pub fn forget_revoked(&self, state: &State) {
        for (id, _) in state.nodes.iter().filter(|(_, node)| node.is_revoked) {
            let mut reports = self.reports.lock();
            reports.observed.nodes.remove(id);
            reports.images.remove(id);
            reports.usage.remove(id);
            reports.wakes.remove(id);
            reports.machine_memory.remove(id);
            reports.tunnels.remove(id);
            reports.foreign_by_role.retain(|(node, _), _| node != id);
        }
    }

    /// Keeps the ages of all heartbeats when the clock was set, and extends all leases when this server was paused.
    pub fn keep_ages(&self, now: Timestamp, steady: Timestamp) {
        let mut reports = self.reports.lock();
        let reading = ClockReading { wall: now, steady };
        let Some(previous) = reports.last_clock.replace(reading) else { return };
        let jump = ClockJump::between(previous, reading);

        let was_paused = steady.since(previous.steady) > LEASE_STALL;
        if was_paused {
            reports.observed.resumed = now;
        } else if let Some(jump) = jump {
            jump.shift(&mut reports.observed.resumed);
        }

        let Some(jump) = jump else { return };
        jump.shift(&mut reports.observed.since);
        reports.observed.update_nodes(|_, status| {
            for role in roles_mut(status) {
                jump.shift(&mut role.last);
            }
        });
        drop(reports);

        self.clients.keep_ages(jump);
    }

    /// Sets the ports that this server listens on, and the port range for routes.
    pub fn set_ports(&self, listens: BTreeSet<u16>, route_ports: PortRange) {
        let observed = &mut self.reports.lock().observed;
        observed.listens = listens;
        observed.route_ports = route_ports;
    }

    /// Adds a port that this server listens on.
    pub fn reserve_port(&self, port: u16) {
        self.reports.lock().observed.listens.insert(port);
    }

    /// Sets the host names of all servers.
    pub fn set_server_names(&self, names: BTreeSet<HostName>) {
        self.reports.lock().observed.server_names = names;
    }

    /// Notes which servers were lost around the change of the leader, by how long each has been silent. One that was
    /// lost long before, or never heard, may be booting after an outage of all.
    pub fn set_server_silences(&self, silences: &BTreeMap<NodeId, DurationMs>, now: Timestamp) {
        let observed = &mut self.reports.lock().observed;
        let half_lease_ms = observed.lease().as_ms() / 2;
        let leading_ms = now.since(observed.since).as_ms();
        let lost_range = half_lease_ms..=leading_ms + half_lease_ms;

        observed.lost_servers = silences
            .iter()
            .filter(|(_, silence)| lost_range.contains(&silence.as_ms()))
            .map(|(server, _)| *server)
            .collect();
    }

    /// Sets the length of leases.
    pub fn set_lease(&self, lease: DurationMs) {
        self.reports.lock().observed.node_lease = Some(lease);
    }

    /// Gives every node a whole lease from now on.
    pub fn resume(&self, now: Timestamp) {
        self.reports.lock().observed.resumed = now;
    }

    /// Notes that this server orders no certificates.
    pub fn set_acme_off(&self, is_off: bool) {
        self.reports.lock().observed.is_acme_off = is_off;
    }

    /// Ports that the edge of a node must not open; none while not all are known.
    pub fn reserved_on(&self, state: &State, node: NodeId) -> Option<BTreeSet<u16>> {
        holdfast_domain::routes::ports::reserved_on(state, &self.reports.lock().observed, node)
    }

    /// The networks that instances connect from. They are computed again only after nodes or their addresses have changed.
    pub fn instance_sources(&self, state: &State) -> Arc<InstanceSources> {
        let mut cached = self.instance_sources.lock();
        if !cached.is_current(state) {
            *cached = Arc::new(cached.updated(state));
        }
        Arc::clone(&cached)
    }

    /// The networks that the digest in the lease of an edge stands for. With an outdated digest, those that it confirmed before.
    fn confirmed_sources(
        &self,
        node: NodeId,
        lease: &Lease,
        state: &State,
    ) -> Option<Arc<BTreeSet<IpPrefix>>> {
        let digest = lease.instance_sources_digest.as_ref()?;
        let current = self.instance_sources(state);
        if current.digest(&lease.ports.addresses) == *digest {
            return Some(current.networks());
        }
        self.with_leases(|leases| leases.nodes.get(&node)?.edge.as_ref()?.instance_sources.clone())
    }

    /// The heartbeats of configuration clients.
    pub fn clients(&self) -> &ConfigClients {
        &self.clients
    }

    /// Records the plan that a role of a node holds.
    pub fn record_plan(&self, node: NodeId, role: NodeRole, held: &PlanVersion, log_ref: LogRef<'_>) {
        self.reports.lock().record_plan(node, role, held, log_ref);
    }

    /// Records the lease that a node has just renewed. Wakes the reconcilers only if something relevant has changed.
    pub fn record_lease(&self, node: NodeId, lease: &Lease, now: Timestamp, log_ref: LogRef<'_>) {
        let confirmed_sources = self.confirmed_sources(node, lease, log_ref.state);
        let mut reports = self.reports.lock();
        reports.record_usage(node, lease);
        reports.record_wakes(node, lease, log_ref.state);

        // Record which plan the node holds. A plan is foreign if this log neither made nor adopted it.
        let held_plan = match &lease.held {
            Some(version) => version.clone(),
            None => PlanVersion::from(lease.generation),
        };
        let role_key = (node, lease.role);
        let was_role_foreign = reports.foreign_by_role.contains_key(&role_key);
        reports.record_plan(node, lease.role, &held_plan, log_ref);
        let has_plan_origin_changed = reports.foreign_by_role.contains_key(&role_key) != was_role_foreign;

        // The lease's generation says which of our plans the node has applied. Use zero if either role of the node
        // holds a foreign plan, or if the plan dates from before this log adopted the cluster.
        let node_has_foreign_plan = reports.foreign_plan(node, log_ref).is_some();
        let generation = if node_has_foreign_plan || lease.generation < log_ref.state.adopted_since() {
            Generation::ZERO
        } else {
            lease.generation
        };

        // Everything that a node reports is bounded before it is kept.
        let asleep =
            lease.asleep.iter().take(LEASE_INSTANCES_MAX).map(|(env, state)| (*env, *state)).collect();
        let volumes = lease.volumes.as_ref().map(|volumes| limit_volumes(volumes, node, log_ref.state));
        let status = RoleStatus {
            last: now,
            generation,
            pressure: lease.pressure,
            running: limit_instances(&lease.running),
            asleep: Arc::new(asleep),
            notes: Arc::new(limit_notes(&lease.notes)),
            unapplied_caps: limit_instances(&lease.unapplied_caps),
            near_cap: near_cap(lease),
            draining: limit_instances(&lease.draining),
            draining_requests: limit_instances(&lease.draining_requests),
            answers: lease.answers.as_ref().map(answers::bounded).map(Arc::new),
            ports: Arc::new(limit_ports(&lease.ports)),
            instance_sources: confirmed_sources,
            volumes: volumes.map(Arc::new),
            layers: Arc::new(lease.layers.iter().take(KEPT_LAYERS_MAX).cloned().collect()),
            microvms: lease.microvms.as_ref().map(limit_support).map(Arc::new),
            builds: lease.builds,
            no_user_namespaces: lease.no_user_namespaces.as_ref().map(limit_no_user_namespaces),
        };

        let node_status = reports.observed.nodes.entry(node).or_default();
        let slot = match lease.role {
            NodeRole::Agent => &mut node_status.agent,
            NodeRole::Edge => &mut node_status.edge,
        };
        let has_changed = slot.as_ref().is_none_or(|previous| differs_for_planners(previous, &status));
        let has_other_addresses = slot.as_ref().is_none_or(|previous| {
            previous.ports.addresses != status.ports.addresses || previous.ports.http != status.ports.http
        });
        *slot = Some(status);
        reports.address_changes += u64::from(has_other_addresses);
        drop(reports);

        if has_changed || has_plan_origin_changed {
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// What an instance uses, by the last lease of its node.
    pub fn usage(&self, node: NodeId, instance: InstanceId) -> Option<InstanceUsage> {
        self.reports.lock().usage.get(&node)?.get(&instance).copied()
    }

    /// What has woken an environment last, by the agents of the instances that may sleep.
    pub fn last_wake(&self, state: &State, env: EnvId) -> Option<Wake> {
        let sleeps = state.release_of(state.envs.get(&env)?.serving)?.manifest.sleeps();
        if !sleeps {
            return None;
        }

        let reports = self.reports.lock();
        let wakes =
            state.instances_of(env).filter_map(|(_, instance)| reports.wakes.get(&instance.node)?.get(&env));
        wakes.max_by_key(|wake| wake.at).cloned()
    }

    /// Disk usage of images by node.
    pub fn images(&self) -> BTreeMap<NodeId, Arc<StoredImages>> {
        self.reports.lock().images.clone()
    }

    /// Records the whole memory of the machine of a node.
    pub fn record_machine_memory(&self, node: NodeId, size: ByteSize) {
        self.reports.lock().machine_memory.insert(node, size);
    }

    /// The whole memory of the machine of a node, if its agent has reported that to this server.
    pub fn machine_memory(&self, node: NodeId) -> Option<ByteSize> {
        self.reports.lock().machine_memory.get(&node).copied()
    }

    /// Records the state of a node's tunnel.
    pub fn record_tunnel(&self, node: NodeId, report: OverlayReport) {
        let mut reports = self.reports.lock();
        if report.error.is_some() || report.links.iter().any(|link| !link.is_up()) {
            reports.faulty_tunnels.insert(node);
        } else {
            reports.faulty_tunnels.remove(&node);
        }
        reports.tunnels.insert(node, Arc::new(report));
    }

    /// The state of a node's tunnel, as it was reported last.
    pub fn tunnel(&self, node: NodeId) -> Option<Arc<OverlayReport>> {
        self.reports.lock().tunnels.get(&node).cloned()
    }

    /// The reports in which the tunnel or one of its links has a fault.
    pub fn faulty_tunnels(&self) -> BTreeMap<NodeId, Arc<OverlayReport>> {
        let reports = self.reports.lock();
        let faulty = reports.faulty_tunnels.iter();
        faulty.filter_map(|node| Some((*node, Arc::clone(reports.tunnels.get(node)?)))).collect()
    }

    /// The links that nodes report as down, except those to agents that are reached by routes of their operators.
    pub fn dead_links(&self, state: &State) -> DeadLinks {
        let reports = self.reports.lock();
        let mut links = DeadLinks::new();
        for (node, report) in &reports.tunnels {
            let is_faulty = reports.faulty_tunnels.contains(node);
            let peers = if is_faulty { reports.unreachable_peers(report, state) } else { BTreeSet::new() };
            links.insert(*node, peers);
        }
        links
    }

    /// A number that changes whenever the leases name other addresses or listeners.
    pub fn address_changes(&self) -> u64 {
        self.reports.lock().address_changes
    }

    /// When a role renews its lease next; none if it keeps its own interval.
    pub fn renew_in(
        &self,
        state: &State,
        node: NodeId,
        role: NodeRole,
        now: Timestamp,
    ) -> Option<DurationMs> {
        pacing::renew_in(state.nodes.len(), self.reports.lock().observed.lease(), node, role, now)
    }

    /// Whether a role of a node has reported its plan since this process started.
    pub fn has_reported(&self, node: NodeId, role: NodeRole) -> bool {
        self.reports.lock().reported.contains(&(node, role))
    }

    /// Whether an agent still runs a plan of another log that this one has adopted: its reports are about that log. A
    /// node that was apart counts until its next heartbeat.
    pub fn is_switching(&self, node: NodeId) -> bool {
        let reports = self.reports.lock();
        let agent = (node, NodeRole::Agent);
        reports.adopting.contains(&agent) || reports.foreign_by_role.contains_key(&agent)
    }

    /// The plan of a node that this log neither made nor adopted.
    pub fn foreign_plan(&self, node: NodeId, log_ref: LogRef<'_>) -> Option<ForeignPlan> {
        self.reports.lock().foreign_plan(node, log_ref).cloned()
    }

    /// All such plans by node and role.
    pub fn foreign_plans(&self, log_ref: LogRef<'_>) -> BTreeMap<(NodeId, NodeRole), ForeignPlan> {
        let mut plans = self.reports.lock().foreign_by_role.clone();
        plans.retain(|_, foreign| !log_ref.state.has_adopted(log_ref.identity, &foreign.held));
        plans
    }

    /// Reads the leases under their lock, without the foreign plans that [`Self::snapshot`] adds. Keep it short: renewals
    /// wait.
    pub fn with_leases<R>(&self, read: impl FnOnce(&Observed) -> R) -> R {
        read(&self.reports.lock().observed)
    }

    /// A copy for planners. It shares the statuses of the nodes, so its cost does not grow with the cluster.
    pub fn snapshot(&self) -> Observed {
        let reports = self.reports.lock();
        let mut observed = reports.observed.clone();
        for ((node, _), foreign) in &reports.foreign_by_role {
            let apart = &mut observed.nodes.entry(*node).or_default().apart;
            apart.get_or_insert_with(|| format!("{foreign}; {HINT}"));
        }
        observed
    }

    /// Changes with every new heartbeat that differs from the last one.
    pub fn changed(&self) -> tokio::sync::watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

/// Whether a new lease may change what planners decide. They use neither ports nor most notes, and one that lacks room
/// for a volume tries again by itself.
fn differs_for_planners(old: &RoleStatus, new: &RoleStatus) -> bool {
    old.generation != new.generation
        || old.pressure != new.pressure
        || old.running != new.running
        || old.draining != new.draining
        || old.draining_requests != new.draining_requests
        || old.microvms != new.microvms
        || old.no_user_namespaces != new.no_user_namespaces
        || old.builds != new.builds
        || !probes(old).eq(probes(new))
        || !on_wrong_ports(old).eq(on_wrong_ports(new))
        || !pairs(old).eq(pairs(new))
        // Whether a failover begins also depends on how long the primary's agent has been silent.
        || pairs(new).any(|(_, status)| status.has_silent_primary())
}

/// What an agent says of its primaries and standbys.
fn pairs(status: &RoleStatus) -> impl Iterator<Item = (VolumeId, PairStatus)> {
    status.volumes.iter().flat_map(|volumes| &volumes.pairs).map(|(id, pair)| (*id, pair.without_lag()))
}

/// The instances that an agent has found to listen in the wrong place.
fn on_wrong_ports(status: &RoleStatus) -> impl Iterator<Item = &InstanceId> {
    let wrong = status.notes.iter().filter(|(_, notes)| notes.iter().any(|note| note.wrong_port.is_some()));
    wrong.map(|(instance, _)| instance)
}

/// What an edge's own requests got. Its counts change with every lease, so planners read those at their next tick.
fn probes(status: &RoleStatus) -> impl Iterator<Item = answers::ProbeResult> {
    status.answers.iter().flat_map(|report| report.values().flatten()).filter_map(|entry| entry.probe)
}

fn limit_instances(instances: &[InstanceId]) -> BTreeSet<InstanceId> {
    instances.iter().take(LEASE_INSTANCES_MAX).copied().collect()
}

fn limit_text(text: &str) -> String {
    text.chars().take(limits::DETAIL_CHARS).collect()
}

/// Limits the notes of an agent.
fn limit_notes(
    reported: &BTreeMap<InstanceId, Vec<InstanceNote>>,
) -> BTreeMap<InstanceId, Vec<InstanceNote>> {
    let mut limited = BTreeMap::new();
    for (instance, notes) in reported.iter().take(INSTANCES_WITH_NOTES_MAX) {
        let notes = notes.iter().take(limits::INSTANCE_NOTES).map(limit_note).collect();
        limited.insert(*instance, notes);
    }
    limited
}

fn limit_note(note: &InstanceNote) -> InstanceNote {
    let kind = match &note.kind {
        NoteKind::WrongProtocol { host } => NoteKind::WrongProtocol { host: limit_text(host) },
        other => other.clone(),
    };
    let data =
        note.data.iter().filter(|data| data.is_valid_finding()).take(DATA_PATHS_MAX).cloned().collect();
    InstanceNote { kind, text: limit_text(&note.text), wrong_port: note.wrong_port, data }
}

/// Limits the text of a node that cannot run microVMs: it becomes part of the failures of deploys.
fn limit_support(support: &Support) -> Support {
    match support {
        Support::Unavailable(why) => Support::Unavailable(limit_text(why)),
        other => other.clone(),
    }
}

/// Limits the text of a node that has no user namespaces, for the same reason.
fn limit_no_user_namespaces(missing: &NoUserNamespaces) -> Arc<NoUserNamespaces> {
    let why = missing.why.chars().filter(|letter| !letter.is_control()).take(limits::DETAIL_CHARS).collect();
    Arc::new(NoUserNamespaces { why, is_allowed: missing.is_allowed })
}

/// Keeps the usage of the node's own volumes and of the first unknown ones, and limits the texts.
fn limit_volumes(reported: &NodeVolumes, node: NodeId, state: &State) -> NodeVolumes {
    let unknown_ids = state.volumes.unknown(node, reported).take(LISTED_NAMES_MAX);
    let own_ids = state.volumes.on_node(node).map(|(id, _)| id);

    let mut usage_by_volume = BTreeMap::new();
    for id in own_ids.chain(unknown_ids) {
        let Some(usage) = reported.usage.get(&id) else { continue };
        let activity = usage.activity.as_deref().map(limit_text);
        let memory_wait = usage.memory_wait.as_deref().map(limit_text);
        let mut move_progress = usage.move_progress.clone();
        if let Some(progress) = &mut move_progress {
            progress.error = progress.error.as_deref().map(limit_text);
        }
        usage_by_volume.insert(id, Usage { activity, memory_wait, move_progress, ..*usage });
    }

    let unsupported = reported.unsupported.as_deref().map(limit_text);
    let mut pairs = reported.pairs.clone();
    pairs.retain(|id, _| state.volumes.get(*id).is_some_and(|volume| volume.node == node));
    NodeVolumes { room: reported.room, unsupported, usage: usage_by_volume, pairs }
}

fn limit_ports(ports: &Listening) -> Listening {
    let Listening { own, others, others_udp, certified, http, addresses } = ports;
    Listening {
        certified: certified.iter().take(limits::NODE_CERTIFICATE_NAMES).cloned().collect(),
        http: http.as_ref().map(limit_http_listeners),
        addresses: addresses.iter().copied().take(limits::HOST_ADDRESSES).collect(),
        own: own.iter().copied().take(OWN_PORTS).collect(),
        others: others.iter().copied().take(limits::LISTENING_PORTS).collect(),
        others_udp: others_udp.iter().copied().take(limits::LISTENING_PORTS).collect(),
    }
}

fn limit_http_listeners(http: &HttpListeners) -> HttpListeners {
    HttpListeners {
        plain_error: http.plain_error.as_deref().map(limit_text),
        certificate_error: http.certificate_error.clone().map(|error| error.bounded()),
        public: http.public.iter().copied().take(EDGE_ADDRESSES).collect(),
        trusted_proxies: http.trusted_proxies.iter().copied().take(EDGE_PROXY_NETWORKS).collect(),
        ..*http
    }
}

/// What to do about a node that is apart.
pub const HINT: &str =
    "the node gets no updates until an operator runs: holdfast cluster adopt --reason TEXT";
