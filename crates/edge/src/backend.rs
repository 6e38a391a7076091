//! Backends: their open connections, counters and recent failures.
//!
//! Each plan gets a new table. What is counted and known about a backend outlives it: [`Backends`] has it, and tables
//! refer to it.
//!
//! Ejection of a target:
//!
//! ```text
//!   healthy ──a connect fails──► ejected for BACKEND_EJECT ──time passes──► on trial
//!    ▲                               ▲                                        │
//!    └────────── its connect succeeds ─┼──────────────────────────────────────┤
//!                                      └──────────── its connect fails ───────┘
//! ```
//!
//! A target on trial gets exactly one connection while the others avoid it. So a backend that drops packets costs one
//! client a connect timeout, not all of them.

use crate::{
    host_health::{self, Host},
    http::{pool::Pool, shares},
    routing_table::{RouteCounters, Table},
};
use holdfast_rt::{ClientAddress, SharedPool};
use holdfast_types::{
    DurationMs, InstanceId, RouteId,
    plan::{Backend, EdgePlan},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
};
use tokio::sync::Notify;

/// How long an edge waits for one backend to accept.
pub(crate) const BACKEND_CONNECT: DurationMs = DurationMs::from_secs(2);
/// How long a backend that refused a connection is ejected.
const BACKEND_EJECT: DurationMs = DurationMs::from_secs(1);
/// Instances that left the plan and whose counters an edge still shows.
pub(crate) const METRICS_RETIRED_INSTANCES_MAX: usize = 1024;

/// The backends and counters that outlive tables.
#[derive(Debug)]
pub struct Backends {
    changed: Arc<Notify>,
    instances: BTreeMap<InstanceId, Arc<InstanceCounters>>,
    targets: BTreeMap<(InstanceId, SocketAddr), Arc<Target>>,
    hosts: BTreeMap<u64, Weak<Host>>,
    routes: BTreeMap<RouteId, Arc<RouteCounters>>,
    /// By route and its `max_connections`.
    requests: BTreeMap<(RouteId, u32), SharedPool<ClientAddress>>,
    /// Instances that have left the plan, in the order in which they left.
    retired: Vec<InstanceId>,
}

/// The counters of one instance, for metrics.
#[derive(Debug)]
pub struct InstanceMetrics {
    pub counters: Arc<InstanceCounters>,
    /// How many of its addresses are ejected now.
    pub ejected: usize,
}

impl Backends {
    /// Without backends. `changed` is notified when the last connection to an instance ends.
    pub fn new(changed: Arc<Notify>) -> Self {
        Self {
            changed,
            instances: BTreeMap::new(),
            targets: BTreeMap::new(),
            hosts: BTreeMap::new(),
            routes: BTreeMap::new(),
            requests: BTreeMap::new(),
            retired: Vec::new(),
        }
    }

    /// The target for this backend, the same one as in earlier tables.
    pub fn target(&mut self, backend: &Backend) -> Arc<Target> {
        let counters = self
            .instances
            .entry(backend.instance)
            .or_insert_with(|| Arc::new(InstanceCounters::new(backend.instance, Arc::clone(&self.changed))));
        let target = self.targets.entry((backend.instance, backend.address));
        Arc::clone(target.or_insert_with(|| {
            let prefix = host_health::prefix_of(backend.address.ip());
            let known = self.hosts.entry(prefix).or_default();
            let host = known.upgrade().unwrap_or_else(|| Arc::new(Host::new(prefix)));
            *known = Arc::downgrade(&host);
            let target = Arc::new(Target::new(backend.address, Arc::clone(counters), host));
            target.host.add(&target);
            target
        }))
    }

    /// The hosts that a table or a connection refers to.
    pub fn hosts(&self) -> Vec<Arc<Host>> {
        self.hosts.values().filter_map(Weak::upgrade).collect()
    }

    /// The counters of this route, the same ones as in earlier tables.
    pub fn route(&mut self, route: RouteId) -> Arc<RouteCounters> {
        Arc::clone(self.routes.entry(route).or_default())
    }

    /// The shares of this route's requests, the same ones as in earlier tables with this limit.
    pub fn requests(&mut self, route: RouteId, limit: u32) -> SharedPool<ClientAddress> {
        self.requests.entry((route, limit)).or_insert_with(|| shares::route_pool(limit)).clone()
    }

    /// Forgets what the new table does not use. The counters of an instance are kept until
    /// [`METRICS_RETIRED_INSTANCES_MAX`] others have left after it, and while a connection to it is open.
    pub fn forget_unused(&mut self, plan: &EdgePlan, table: &Table) {
        let used: BTreeSet<InstanceId> = table.instances().collect();
        self.routes.retain(|route, _| plan.routes.contains_key(route));
        self.requests.retain(|(id, limit), _| {
            plan.routes.get(id).is_some_and(|route| route.http.max_connections == *limit)
        });
        self.targets.retain(|_, target| Arc::strong_count(target) > 1);
        self.hosts.retain(|_, host| host.strong_count() > 0);
        self.retired.retain(|instance| !used.contains(instance));
        let known: BTreeSet<InstanceId> = self.retired.iter().copied().collect();
        let retired = self.instances.keys().filter(|id| !used.contains(id) && !known.contains(id));
        self.retired.extend(retired);
        for (id, counters) in &self.instances {
            counters.is_retired.store(!used.contains(id), SeqCst);
        }
        let mut excess = self.retired.len().saturating_sub(METRICS_RETIRED_INSTANCES_MAX);
        let instances = &mut self.instances;
        self.retired.retain(|instance| {
            let is_idle = instances.get(instance).is_none_or(|counters| counters.open() == 0);
            let is_forgotten = excess > 0 && is_idle;
            if is_forgotten {
                excess -= 1;
                instances.remove(instance);
            }
            !is_forgotten
        });
    }

    /// Instances that are not in the plan in effect, and have open connections other than streams.
    pub fn draining(&self) -> Vec<InstanceId> {
        self.retired_with(|counters| counters.has_open(Awaited::Connection) || counters.has_open(Awaited::Request))
    }

    /// The draining instances that have open requests of HTTP routes.
    pub fn draining_requests(&self) -> Vec<InstanceId> {
        self.retired_with(|counters| counters.has_open(Awaited::Request))
    }

    fn retired_with(&self, condition: impl Fn(&InstanceCounters) -> bool) -> Vec<InstanceId> {
        let matches = |id: &&InstanceId| self.instances.get(id).is_some_and(|counters| condition(counters));
        let mut found: Vec<_> = self.retired.iter().filter(matches).copied().collect();
        found.sort_unstable();
        found
    }

    /// All instances with their counters, in the order of their ids.
    pub fn metrics(&self) -> Vec<InstanceMetrics> {
        let mut ejected: BTreeMap<InstanceId, usize> = BTreeMap::new();
        for target in self.targets.values().filter(|target| target.is_ejected()) {
            *ejected.entry(target.counters.instance).or_default() += 1;
        }
        let metrics = |(id, counters): (&InstanceId, &Arc<InstanceCounters>)| InstanceMetrics {
            counters: Arc::clone(counters),
            ejected: ejected.get(id).copied().unwrap_or_default(),
        };
        self.instances.iter().map(metrics).collect()
    }
}

/// The counters of one instance, for all its addresses.
#[derive(Debug)]
pub struct InstanceCounters {
    pub instance: InstanceId,
    /// Connections open now.
    open: AtomicU64,
    /// The open connections of TCP and TLS routes.
    connections: AtomicU64,
    /// The open requests of HTTP routes, without WebSockets and event streams.
    requests: AtomicU64,
    /// Connections opened.
    pub opened: AtomicU64,
    /// Connections that have ended.
    pub closed: AtomicU64,
    /// Connections that the instance ended or reset while the client's side was still open.
    pub closed_first: AtomicU64,
    /// Connection attempts that failed or timed out.
    pub refused: AtomicU64,
    /// Whether it has left the plan.
    is_retired: AtomicBool,
    /// Notified when a retired instance has drained.
    changed: Arc<Notify>,
}

impl InstanceCounters {
    /// Starts at zero. `changed` is notified when the last open connection ends.
    pub fn new(instance: InstanceId, changed: Arc<Notify>) -> Self {
        let zero = AtomicU64::default;
        Self {
            instance,
            open: zero(),
            connections: zero(),
            requests: zero(),
            opened: zero(),
            closed: zero(),
            closed_first: zero(),
            refused: zero(),
            is_retired: AtomicBool::new(false),
            changed,
        }
    }

    /// Connections open now.
    pub fn open(&self) -> u64 {
        self.open.load(SeqCst)
    }

    /// How many of the open connections are of this kind.
    const fn awaited(&self, kind: Awaited) -> &AtomicU64 {
        match kind {
            Awaited::Connection => &self.connections,
            Awaited::Request => &self.requests,
        }
    }

    fn has_open(&self, kind: Awaited) -> bool {
        self.awaited(kind).load(SeqCst) > 0
    }
}

/// What a drain waits for. Each kind has a time limit of its own.
#[derive(Clone, Copy, Debug)]
pub enum Awaited {
    /// A connection of a TCP or TLS route.
    Connection,
    /// A request of an HTTP route.
    Request,
}

/// A connection to an instance, or a request of an HTTP route, counted as open until this is dropped.
#[derive(Debug)]
pub struct OpenConnection {
    counters: Arc<InstanceCounters>,
    /// `None` for a WebSocket or an event stream, which no drain waits for.
    awaited: Option<Awaited>,
}

impl OpenConnection {
    /// Counts one more open connection.
    pub fn new(counters: Arc<InstanceCounters>, kind: Awaited) -> Self {
        counters.open.fetch_add(1, Relaxed);
        counters.opened.fetch_add(1, Relaxed);
        counters.awaited(kind).fetch_add(1, Relaxed);
        Self { counters, awaited: Some(kind) }
    }

    /// Lets the instance drain although this connection is open.
    pub fn stop_awaiting(&mut self) {
        let Some(kind) = self.awaited.take() else { return };
        let was_last = self.counters.awaited(kind).fetch_sub(1, SeqCst) == 1;
        // If this misses the flag, the lease that follows the new plan sees the count.
        if was_last && self.counters.is_retired.load(SeqCst) {
            self.counters.changed.notify_one();
        }
    }

    pub fn instance(&self) -> InstanceId {
        self.counters.instance
    }

    /// Counts that the backend ended this connection before the client did.
    pub fn backend_closed_first(&self) {
        self.counters.closed_first.fetch_add(1, Relaxed);
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.counters.closed.fetch_add(1, Relaxed);
        self.counters.open.fetch_sub(1, SeqCst);
        self.stop_awaiting();
    }
}

/// One address of one instance.
#[derive(Debug)]
pub struct Target {
    pub address: SocketAddr,
    pub counters: Arc<InstanceCounters>,
    pub host: Arc<Host>,
    /// Connections that HTTP routes keep to it.
    pub pool: Pool,
    /// The end of its ejection, in the clock of [`crate::active_table::ActiveTable::now_ms`]. 0: it is healthy.
    ejected_until: AtomicU64,
}

/// Whether a connection should try a target now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Healthy,
    /// The target's ejection is over, and this connection tests it.
    Trial,
    /// The target is avoided while there are others.
    Ejected,
}

impl Target {
    /// A healthy target.
    pub fn new(address: SocketAddr, counters: Arc<InstanceCounters>, host: Arc<Host>) -> Self {
        Self { address, counters, host, pool: Pool::default(), ejected_until: AtomicU64::new(0) }
    }

    /// Whether to try it now. Only one caller gets `Trial`, and it must try the target.
    pub fn admit(&self, now_ms: u64) -> Admission {
        let until = self.ejected_until.load(Relaxed);
        if until == 0 {
            return Admission::Healthy;
        }
        let trial_ends = now_ms + BACKEND_CONNECT.as_ms() + 1;
        let is_trial = now_ms >= until
            && self.ejected_until.compare_exchange(until, trial_ends, Relaxed, Relaxed).is_ok();
        if is_trial { Admission::Trial } else { Admission::Ejected }
    }

    /// Notes that it accepted a connection. Returns whether it was ejected until now.
    pub fn accepted(&self) -> bool {
        self.ejected_until.load(Relaxed) != 0 && self.ejected_until.swap(0, Relaxed) != 0
    }

    /// Notes that it refused a connection. Returns whether it was healthy until now.
    pub fn refused(&self, now_ms: u64) -> bool {
        self.counters.refused.fetch_add(1, Relaxed);
        self.ejected_until.swap(now_ms + BACKEND_EJECT.as_ms(), Relaxed) == 0
    }

    /// Whether it is ejected or on trial.
    pub fn is_ejected(&self) -> bool {
        self.ejected_until.load(Relaxed) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ejects_refusing_backend_and_probes_with_one_connection() {
        let counters = Arc::new(InstanceCounters::new(InstanceId::from_u128(1), Arc::default()));
        let target = Target::new("[::1]:1".parse().expect("an address"), counters, Arc::default());
        let eject = BACKEND_EJECT.as_ms();
        assert_eq!(target.admit(10), Admission::Healthy);
        assert!(target.refused(10));
        assert_eq!(target.admit(10 + eject - 1), Admission::Ejected);
        assert_eq!(target.admit(10 + eject), Admission::Trial);
        assert_eq!(target.admit(10 + eject), Admission::Ejected, "one trial at a time");
        assert!(!target.refused(20 + eject), "it was ejected already");
        assert_eq!(target.admit(20 + 2 * eject), Admission::Trial);
        assert!(target.accepted());
        assert_eq!(target.admit(20 + 2 * eject), Admission::Healthy);
    }

    #[test]
    fn an_unfinished_trial_connection_is_repeated() {
        let counters = Arc::new(InstanceCounters::new(InstanceId::from_u128(1), Arc::default()));
        let target = Target::new("[::1]:1".parse().expect("an address"), counters, Arc::default());
        target.refused(0);
        let now = BACKEND_EJECT.as_ms();
        assert_eq!(target.admit(now), Admission::Trial);
        assert_eq!(target.admit(now + BACKEND_CONNECT.as_ms() + 1), Admission::Trial);
    }
}
