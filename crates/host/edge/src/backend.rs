//! The backends of an edge, across plans.
//!
//! Each plan gets a new table. What is counted and known about a backend outlives it: [`Backends`] has it, and tables
//! refer to it.

use crate::{
    instance_counters::{Awaited, InstanceCounters},
    route_counters::RouteCounters,
    target_ejection::{Host, Target, prefix_of},
    waker::Waker,
};
use holdfast_os::{ClientAddress, SharedPool};
use holdfast_types::{
    EnvId, InstanceId, RouteId,
    plan::{Backend, EdgePlan, EdgeRoute},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::{Arc, Weak, atomic::Ordering::SeqCst},
};
use tokio::sync::Notify;

/// Instances that left the plan and whose counters an edge still shows.
pub(crate) const METRICS_RETIRED_INSTANCES_MAX: usize = 1024;

/// The backends and counters that outlive tables.
#[derive(Debug)]
pub struct Backends {
    changed: Arc<Notify>,
    instances: BTreeMap<InstanceId, Arc<InstanceCounters>>,
    targets: BTreeMap<(InstanceId, SocketAddr), Arc<Target>>,
    hosts: BTreeMap<u64, Weak<Host>>,
    /// By environment and its hosts.
    wakers: BTreeMap<(EnvId, BTreeSet<Ipv6Addr>), Arc<Waker>>,
    routes: BTreeMap<RouteId, Arc<RouteCounters>>,
    /// By route and its `max_connections`.
    request_pools: BTreeMap<(RouteId, u32), SharedPool<ClientAddress>>,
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
            wakers: BTreeMap::new(),
            routes: BTreeMap::new(),
            request_pools: BTreeMap::new(),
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
            let host = host_of(&mut self.hosts, backend.address.ip());
            let target = Arc::new(Target::new(backend.address, Arc::clone(counters), host));
            target.host.add(&target);
            target
        }))
    }

    /// What wakes the environment of this route, the same as in earlier tables; none if the environment does not sleep.
    pub fn waker(&mut self, route: &EdgeRoute) -> Option<Arc<Waker>> {
        if route.wakes.is_empty() {
            return None;
        }
        let waker = self.wakers.entry((route.env, route.wakes.clone())).or_insert_with(|| {
            let hosts = route.wakes.iter().map(|prefix| host_of(&mut self.hosts, IpAddr::V6(*prefix)));
            Arc::new(Waker::new(route.env, hosts.collect()))
        });
        Some(Arc::clone(waker))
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
        self.request_pools.entry((route, limit)).or_insert_with(|| route_pool(limit)).clone()
    }

    /// Drops the state of the routes and instances that a new plan no longer has.
    ///
    /// The counters of a removed instance are kept for the metrics. They are dropped once it has no open connection and
    /// more than [`METRICS_RETIRED_INSTANCES_MAX`] removed instances are kept, the oldest first.
    pub fn forget_unused(&mut self, plan: &EdgePlan, planned_instances: &BTreeSet<InstanceId>) {
        self.routes.retain(|route, _| plan.routes.contains_key(route));
        self.request_pools.retain(|(id, limit), _| {
            plan.routes.get(id).is_some_and(|route| route.http.max_connections == *limit)
        });

        // Drop the entries that only these maps still refer to.
        self.targets.retain(|_, target| Arc::strong_count(target) > 1);
        self.wakers.retain(|_, waker| Arc::strong_count(waker) > 1);
        self.hosts.retain(|_, host| host.strong_count() > 0);

        // `retired` lists the removed instances, the oldest first. Instances that are back in the plan are taken off.
        self.retired.retain(|instance| !planned_instances.contains(instance));
        let already_retired: BTreeSet<InstanceId> = self.retired.iter().copied().collect();
        for (id, counters) in &self.instances {
            let is_retired = !planned_instances.contains(id);
            if is_retired && !already_retired.contains(id) {
                self.retired.push(*id);
            }
            counters.is_retired.store(is_retired, SeqCst);
            if plan.deposed.contains(id) {
                counters.deposed.cancel();
            }
        }

        // If the list is too long, the oldest instances without an open connection are forgotten.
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
        self.retired_with(|counters| {
            counters.has_open(Awaited::Connection) || counters.has_open(Awaited::Request)
        })
    }

    /// The draining instances that have open requests of HTTP routes.
    pub fn draining_requests(&self) -> Vec<InstanceId> {
        self.retired_with(|counters| counters.has_open(Awaited::Request))
    }

    fn retired_with(&self, condition: impl Fn(&InstanceCounters) -> bool) -> Vec<InstanceId> {
        let mut matching = Vec::new();
        for id in &self.retired {
            if let Some(counters) = self.instances.get(id)
                && condition(counters)
            {
                matching.push(*id);
            }
        }
        matching.sort_unstable();
        matching
    }

    /// All instances with their counters, in the order of their ids.
    pub fn metrics(&self) -> Vec<InstanceMetrics> {
        let mut ejected: BTreeMap<InstanceId, usize> = BTreeMap::new();
        for target in self.targets.values().filter(|target| target.is_ejected()) {
            *ejected.entry(target.counters.instance).or_default() += 1;
        }

        self.instances
            .iter()
            .map(|(id, counters)| InstanceMetrics {
                counters: Arc::clone(counters),
                ejected: ejected.get(id).copied().unwrap_or_default(),
            })
            .collect()
    }
}

/// The upper half of a route's `max_connections`.
fn route_pool(limit: u32) -> SharedPool<ClientAddress> {
    SharedPool::new("requests in the upper half of a route's max_connections", limit.div_ceil(2) as usize)
}

/// The host that has this address, the same one as in earlier tables.
fn host_of(hosts: &mut BTreeMap<u64, Weak<Host>>, address: IpAddr) -> Arc<Host> {
    let prefix = prefix_of(address);
    let entry = hosts.entry(prefix).or_default();
    let host = entry.upgrade().unwrap_or_else(|| Arc::new(Host::new(prefix)));
    *entry = Arc::downgrade(&host);
    host
}
