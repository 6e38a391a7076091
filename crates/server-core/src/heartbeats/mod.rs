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
use holdfast_domain::{
    State,
    hosts::InstanceSources,
    plan::{DeadLinks, NodeStatus, Observed, RoleStatus},
    state::{ForeignReason, PlanOrigin},
};
use holdfast_types::{
    ByteSize, DurationMs, EventId, Generation, HostName, InstanceId, InstanceNote, InstanceUsage, NodeId,
    NoteKind, PortRange, Timestamp, limits,
    memory_caps::is_near,
    microvm::Support,
    network::IpPrefix,
    plan::{HttpListeners, Lease, Listening, NoUserNamespaces, NodeRole, StoredImages},
    plan_lineage::PlanVersion,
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
    known: Mutex<Known>,
    changed: tokio::sync::watch::Sender<u64>,
    clients: ConfigClients,
    instance_sources: Mutex<Arc<InstanceSources>>,
}

#[derive(Debug)]
struct Known {
    observed: Observed,
    /// Roles that have reported their plan.
    reported: BTreeSet<(NodeId, NodeRole)>,
    /// Roles that hold a plan which this log never made.
    foreign: BTreeMap<(NodeId, NodeRole), ForeignPlan>,
    /// Roles that hold an adopted plan and have not switched yet.
    adopting: BTreeSet<(NodeId, NodeRole)>,
    /// Disk usage of images by node.
    images: BTreeMap<NodeId, Arc<StoredImages>>,
    /// What instances use, by node.
    usage: BTreeMap<NodeId, BTreeMap<InstanceId, InstanceUsage>>,
    /// The whole memory of the machine of each agent.
    machine_memory: BTreeMap<NodeId, ByteSize>,
    /// The state of tunnels by node.
    tunnels: BTreeMap<NodeId, holdfast_api::OverlayReport>,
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
        let jump =
            if now > expected { Self::Ahead(now.since(expected)) } else { Self::Back(expected.since(now)) };
        let (Self::Ahead(span) | Self::Back(span)) = jump;
        (span >= Self::MIN).then_some(jump)
    }

    /// Shifts a timestamp so that its age stays the same.
    fn shift(self, at: &mut Timestamp) {
        *at = match self {
            Self::Ahead(span) => at.plus(span),
            Self::Back(span) => at.minus(span),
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
    let near = lease.usage.iter().filter(|(_, it)| is_near(it.memory_needed_bytes, it.memory_limit_bytes));
    near.take(LEASE_INSTANCES_MAX).map(|(id, _)| *id).collect()
}

impl Known {
    /// Records the plan that a role of a node holds.
    fn record_plan(&mut self, node: NodeId, role: NodeRole, held: &PlanVersion, log_ref: LogRef<'_>) {
        self.reported.insert((node, role));
        let LogRef { state, identity } = log_ref;
        let was = self.foreign.get(&(node, role)).cloned();
        let origin = state.plan_origin(identity, held);
        match origin {
            PlanOrigin::Adopted => self.adopting.insert((node, role)),
            _ => self.adopting.remove(&(node, role)),
        };
        let PlanOrigin::Foreign(why) = origin else {
            // The log may have grown past the number, which then stands for another plan.
            let remains = |was: &ForeignPlan| {
                was.why != ForeignReason::OtherLog && !state.has_adopted(identity, &was.held)
            };
            if was.is_some_and(|was| !remains(&was)) {
                tracing::info!(%node, ?role, "the node's plan matches this log or was adopted");
                self.foreign.remove(&(node, role));
            }
            return;
        };
        if was.is_some_and(|was| was.held == *held) {
            return;
        }
        let foreign = ForeignPlan { held: held.clone(), why, head: state.head };
        tracing::error!(%node, ?role, "not pushing plans to a node: {foreign}");
        self.foreign.insert((node, role), foreign);
        // The node's earlier acknowledgements were for that other log too.
        let observed = self.observed.nodes.get_mut(&node).into_iter();
        for role in observed.flat_map(|observed| [&mut observed.agent, &mut observed.edge]).flatten() {
            role.generation = Generation::ZERO;
        }
    }

    /// Ignores plans that were adopted since.
    fn foreign_plan(&self, node: NodeId, log_ref: LogRef<'_>) -> Option<&ForeignPlan> {
        let known_plans = [NodeRole::Agent, NodeRole::Edge].map(|role| self.foreign.get(&(node, role)));
        known_plans
            .into_iter()
            .flatten()
            .find(|foreign| !log_ref.state.has_adopted(log_ref.identity, &foreign.held))
    }
}

impl Heartbeats {
    /// No heartbeats yet; observing since `now`.
    pub fn new(now: Timestamp) -> Self {
        let observed = Observed { since: now, ..Observed::default() };
        let known = Mutex::new(Known {
            observed,
            reported: BTreeSet::new(),
            foreign: BTreeMap::new(),
            adopting: BTreeSet::new(),
            images: BTreeMap::new(),
            usage: BTreeMap::new(),
            machine_memory: BTreeMap::new(),
            tunnels: BTreeMap::new(),
            last_clock: None,
        });
        Self {
            known,
            changed: tokio::sync::watch::Sender::new(0),
            clients: ConfigClients::new(now),
            instance_sources: Mutex::default(),
        }
    }

    /// Forgets the leases, which were renewed at another leader meanwhile. Foreign plans stay known: the log may have
    /// grown past their numbers.
    pub fn reset(&self, now: Timestamp) {
        let mut known = self.known.lock();
        known.observed.since = now;
        known.observed.nodes = BTreeMap::new();
        known.last_clock = None;
        known.observed.resumed = now;
        known.observed.lost_servers.clear();
        known.images.clear();
        known.usage.clear();
        known.machine_memory.clear();
        known.tunnels.clear();
        drop(known);
        self.clients.reset(now);
        self.changed.send_modify(|count| *count += 1);
    }

    /// Forgets what revoked nodes have reported: their ports, errors and foreign plans hold up nothing from now on.
    pub fn forget_revoked(&self, state: &State) {
        for (id, _) in state.nodes.iter().filter(|(_, node)| node.is_revoked) {
            let mut known = self.known.lock();
            known.observed.nodes.remove(id);
            known.images.remove(id);
            known.usage.remove(id);
            known.machine_memory.remove(id);
            known.tunnels.remove(id);
            known.foreign.retain(|(node, _), _| node != id);
        }
    }

    /// Keeps the ages of all heartbeats when the clock was set, and extends all leases when this server was paused.
    pub fn keep_ages(&self, now: Timestamp, steady: Timestamp) {
        let mut known = self.known.lock();
        let reading = ClockReading { wall: now, steady };
        let was = known.last_clock.replace(reading);
        let jump = was.and_then(|was| ClockJump::between(was, reading));
        if was.is_some_and(|was| steady.since(was.steady) > LEASE_STALL) {
            known.observed.resumed = now;
        } else if let Some(jump) = jump {
            jump.shift(&mut known.observed.resumed);
        }
        let Some(jump) = jump else { return };
        jump.shift(&mut known.observed.since);
        let roles =
            known.observed.nodes.values_mut().flat_map(|observed| [&mut observed.agent, &mut observed.edge]);
        roles.flatten().for_each(|role| jump.shift(&mut role.last));
        drop(known);
        self.clients.keep_ages(jump);
    }

    /// Sets the ports that this server listens on, and the port range for routes.
    pub fn set_ports(&self, listens: BTreeSet<u16>, route_ports: PortRange) {
        let observed = &mut self.known.lock().observed;
        observed.listens = listens;
        observed.route_ports = route_ports;
    }

    /// Adds a port that this server listens on.
    pub fn reserve_port(&self, port: u16) {
        self.known.lock().observed.listens.insert(port);
    }

    /// Sets the host names of all servers.
    pub fn set_server_names(&self, names: BTreeSet<HostName>) {
        self.known.lock().observed.server_names = names;
    }

    /// Notes which servers were lost around the change of the leader, by how long each has been silent. One that was
    /// lost long before, or never heard, may be booting after an outage of all.
    pub fn set_server_silences(&self, silences: &BTreeMap<NodeId, DurationMs>, now: Timestamp) {
        let observed = &mut self.known.lock().observed;
        let lease = observed.lease().as_ms();
        let lost = lease / 2..=now.since(observed.since).as_ms() + lease / 2;
        let servers = silences.iter().filter(|(_, silence)| lost.contains(&silence.as_ms()));
        observed.lost_servers = servers.map(|(server, _)| *server).collect();
    }

    /// Sets the length of leases.
    pub fn set_lease(&self, lease: DurationMs) {
        self.known.lock().observed.node_lease = Some(lease);
    }

    /// Gives every node a whole lease from now on.
    pub fn resume(&self, now: Timestamp) {
        self.known.lock().observed.resumed = now;
    }

    /// Notes that this server orders no certificates.
    pub fn set_acme_off(&self, is_off: bool) {
        self.known.lock().observed.is_acme_off = is_off;
    }

    /// Ports that the edge of a node must not open; none while not all are known.
    pub fn reserved_on(&self, state: &State, node: NodeId) -> Option<BTreeSet<u16>> {
        holdfast_domain::routes::ports::reserved_on(state, &self.known.lock().observed, node)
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
        self.known.lock().record_plan(node, role, held, log_ref);
    }

    /// Records a lease. Reconcilers are only woken if it differs from the last one.
    pub fn record_lease(&self, node: NodeId, lease: &Lease, now: Timestamp, log_ref: LogRef<'_>) {
        let confirmed_sources = self.confirmed_sources(node, lease, log_ref.state);
        let changed = {
            let mut known = self.known.lock();
            let unnamed = || PlanVersion::from(lease.generation);
            if let Some(images) = &lease.images {
                let mut images = images.clone();
                images.images.truncate(limits::IMAGES_REPORTED_MAX);
                known.images.insert(node, Arc::new(images));
            }
            if lease.role == NodeRole::Agent {
                let usage = lease.usage.iter().take(LEASE_INSTANCES_MAX);
                known.usage.insert(node, usage.map(|(id, usage)| (*id, *usage)).collect());
            }
            let was_recorded = known.foreign.contains_key(&(node, lease.role));
            known.record_plan(node, lease.role, &lease.held.clone().unwrap_or_else(unnamed), log_ref);
            let is_recorded = known.foreign.contains_key(&(node, lease.role));
            let is_foreign = known.foreign_plan(node, log_ref).is_some();
            // A plan of another log, or of before the takeover, acknowledges nothing.
            let generation = if is_foreign || lease.generation < log_ref.state.adopted_since() {
                Generation::ZERO
            } else {
                lease.generation
            };
            let fresh = RoleStatus {
                last: now,
                generation,
                pressure: lease.pressure,
                running: lease.running.iter().take(LEASE_INSTANCES_MAX).copied().collect(),
                asleep: Arc::new(
                    lease
                        .asleep
                        .iter()
                        .take(LEASE_INSTANCES_MAX)
                        .map(|(env, state)| (*env, *state))
                        .collect(),
                ),
                notes: Arc::new(limit_notes(&lease.notes)),
                unapplied_caps: lease.unapplied_caps.iter().take(LEASE_INSTANCES_MAX).copied().collect(),
                near_cap: near_cap(lease),
                draining: lease.draining.iter().take(LEASE_INSTANCES_MAX).copied().collect(),
                draining_requests: lease
                    .draining_requests
                    .iter()
                    .take(LEASE_INSTANCES_MAX)
                    .copied()
                    .collect(),
                ports: Arc::new(limit_ports(&lease.ports)),
                instance_sources: confirmed_sources,
                volumes: lease.volumes.as_ref().map(|all| Arc::new(limit_volumes(all, node, log_ref.state))),
                microvms: lease.microvms.as_ref().map(|support| Arc::new(limit_support(support))),
                builds: lease.builds,
                no_user_namespaces: lease.no_user_namespaces.as_ref().map(limit_no_user_namespaces),
            };
            let slot: &mut NodeStatus = known.observed.nodes.entry(node).or_default();
            let slot = match lease.role {
                NodeRole::Agent => &mut slot.agent,
                NodeRole::Edge => &mut slot.edge,
            };
            // Planners do not use ports and notes, and one that lacks room for a volume tries again by itself.
            let changed = slot.as_ref().is_none_or(|old| {
                (old.generation, old.pressure, &old.running, &old.draining)
                    != (fresh.generation, fresh.pressure, &fresh.running, &fresh.draining)
                    || old.draining_requests != fresh.draining_requests
                    || old.microvms != fresh.microvms
                    || old.no_user_namespaces != fresh.no_user_namespaces
                    || old.builds != fresh.builds
            });
            *slot = Some(fresh);
            changed || was_recorded != is_recorded
        };
        if changed {
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// What an instance uses, by the last lease of its node.
    pub fn usage(&self, node: NodeId, instance: InstanceId) -> Option<InstanceUsage> {
        self.known.lock().usage.get(&node)?.get(&instance).copied()
    }

    /// Disk usage of images by node.
    pub fn images(&self) -> BTreeMap<NodeId, Arc<StoredImages>> {
        self.known.lock().images.clone()
    }

    /// Records the whole memory of the machine of a node.
    pub fn record_machine_memory(&self, node: NodeId, size: ByteSize) {
        self.known.lock().machine_memory.insert(node, size);
    }

    /// The whole memory of the machine of a node, if its agent has reported that to this server.
    pub fn machine_memory(&self, node: NodeId) -> Option<ByteSize> {
        self.known.lock().machine_memory.get(&node).copied()
    }

    /// Records the state of a node's tunnel.
    pub fn record_tunnel(&self, node: NodeId, report: holdfast_api::OverlayReport) {
        self.known.lock().tunnels.insert(node, report);
    }

    /// The state of a node's tunnel, as it was reported last.
    pub fn tunnel(&self, node: NodeId) -> Option<holdfast_api::OverlayReport> {
        self.known.lock().tunnels.get(&node).cloned()
    }

    /// The report of a node's tunnel, if the tunnel or one of its links has a fault.
    pub fn faulty_tunnel(&self, node: NodeId) -> Option<holdfast_api::OverlayReport> {
        let is_faulty = |report: &&holdfast_api::OverlayReport| {
            report.error.is_some() || !report.links.iter().all(holdfast_api::Link::is_up)
        };
        self.known.lock().tunnels.get(&node).filter(is_faulty).cloned()
    }

    /// The links that nodes report as down, except those to agents that are reached by routes of their operators.
    pub fn dead_links(&self, state: &State) -> DeadLinks {
        let known = self.known.lock();
        let is_inside = |id: &NodeId| known.tunnels.get(id).is_none_or(|report| !report.is_outside);
        let dead = |report: &holdfast_api::OverlayReport| -> BTreeSet<NodeId> {
            let down = report.links.iter().filter(|link| !link.is_up());
            down.filter_map(|link| state.node_names.get(&link.peer).copied()).filter(is_inside).collect()
        };
        known.tunnels.iter().map(|(id, report)| (*id, dead(report))).collect()
    }

    /// When a role renews its lease next; none if it keeps its own interval.
    pub fn renew_in(
        &self,
        state: &State,
        node: NodeId,
        role: NodeRole,
        now: Timestamp,
    ) -> Option<DurationMs> {
        pacing::renew_in(state.nodes.len(), self.known.lock().observed.lease(), node, role, now)
    }

    /// Whether a role of a node has reported its plan since this process started.
    pub fn has_reported(&self, node: NodeId, role: NodeRole) -> bool {
        self.known.lock().reported.contains(&(node, role))
    }

    /// Whether an agent still runs a plan of another log that this one has adopted: its reports are about that log. A
    /// node that was apart counts until its next heartbeat.
    pub fn is_switching(&self, node: NodeId) -> bool {
        let known = self.known.lock();
        let agent = (node, NodeRole::Agent);
        known.adopting.contains(&agent) || known.foreign.contains_key(&agent)
    }

    /// The plan of a node that this log neither made nor adopted.
    pub fn foreign_plan(&self, node: NodeId, log_ref: LogRef<'_>) -> Option<ForeignPlan> {
        self.known.lock().foreign_plan(node, log_ref).cloned()
    }

    /// All such plans by node and role.
    pub fn foreign_plans(&self, log_ref: LogRef<'_>) -> BTreeMap<(NodeId, NodeRole), ForeignPlan> {
        let mut all = self.known.lock().foreign.clone();
        all.retain(|_, foreign| !log_ref.state.has_adopted(log_ref.identity, &foreign.held));
        all
    }

    /// Reads the leases under their lock, without the copy that [`Self::snapshot`] makes. Keep it short: renewals wait.
    pub fn with_leases<R>(&self, read: impl FnOnce(&Observed) -> R) -> R {
        read(&self.known.lock().observed)
    }

    /// A copy for planners.
    pub fn snapshot(&self) -> Observed {
        let known = self.known.lock();
        let mut observed = known.observed.clone();
        for ((node, _), foreign) in &known.foreign {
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

/// Limits the notes of an agent.
fn limit_notes(all: &BTreeMap<InstanceId, Vec<InstanceNote>>) -> BTreeMap<InstanceId, Vec<InstanceNote>> {
    let short = |text: &str| text.chars().take(limits::DETAIL_CHARS).collect::<String>();
    let cut = |note: &InstanceNote| {
        let kind = match &note.kind {
            NoteKind::WrongProtocol { host } => NoteKind::WrongProtocol { host: short(host) },
            other => other.clone(),
        };
        InstanceNote::new(kind, short(&note.text))
    };
    let few = |notes: &Vec<InstanceNote>| notes.iter().take(limits::INSTANCE_NOTES).map(cut).collect();
    all.iter().take(INSTANCES_WITH_NOTES_MAX).map(|(id, lines)| (*id, few(lines))).collect()
}

/// Limits the text of a node that cannot run microVMs: it becomes part of the failures of deploys.
fn limit_support(support: &Support) -> Support {
    match support {
        Support::Unavailable(why) => Support::Unavailable(why.chars().take(limits::DETAIL_CHARS).collect()),
        other => other.clone(),
    }
}

/// Limits the text of a node that has no user namespaces, for the same reason.
fn limit_no_user_namespaces(missing: &NoUserNamespaces) -> Arc<NoUserNamespaces> {
    let why = missing.why.chars().filter(|letter| !letter.is_control()).take(limits::DETAIL_CHARS).collect();
    Arc::new(NoUserNamespaces { why, is_allowed: missing.is_allowed })
}

/// Keeps the usage of the node's own volumes and of the first unknown ones, and limits the texts.
fn limit_volumes(all: &NodeVolumes, node: NodeId, state: &State) -> NodeVolumes {
    let cut = |text: &Option<String>| Some(text.as_ref()?.chars().take(limits::DETAIL_CHARS).collect());
    let unknown = state.volumes.unknown(node, all).take(LISTED_NAMES_MAX);
    let own = state.volumes.on_node(node).map(|(id, _)| id).chain(unknown).filter_map(|id| {
        let usage = all.usage.get(&id)?;
        Some((id, Usage { activity: cut(&usage.activity), memory_wait: cut(&usage.memory_wait), ..*usage }))
    });
    NodeVolumes { room: all.room, unsupported: cut(&all.unsupported), usage: own.collect() }
}

fn limit_ports(ports: &Listening) -> Listening {
    let Listening { own, others, others_udp, certified, http, addresses } = ports;
    let cut = |text: &Option<String>| Some(text.as_ref()?.chars().take(limits::DETAIL_CHARS).collect());
    let limited = |http: &HttpListeners| HttpListeners {
        plain_error: cut(&http.plain_error),
        certificate_error: http.certificate_error.clone().map(|error| error.bounded()),
        public: http.public.iter().copied().take(EDGE_ADDRESSES).collect(),
        trusted_proxies: http.trusted_proxies.iter().copied().take(EDGE_PROXY_NETWORKS).collect(),
        ..*http
    };
    Listening {
        certified: certified.iter().take(limits::NODE_CERTIFICATE_NAMES).cloned().collect(),
        http: http.as_ref().map(limited),
        addresses: addresses.iter().copied().take(limits::HOST_ADDRESSES).collect(),
        own: own.iter().copied().take(OWN_PORTS).collect(),
        others: others.iter().copied().take(limits::LISTENING_PORTS).collect(),
        others_udp: others_udp.iter().copied().take(limits::LISTENING_PORTS).collect(),
    }
}

/// What to do about a node that is apart.
pub const HINT: &str =
    "the node gets no updates until an operator runs: holdfast cluster adopt --reason TEXT";
