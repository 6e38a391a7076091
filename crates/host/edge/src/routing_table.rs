//! The routes of one plan, indexed by server name, host and path, and port.
//!
//! A table is built from a plan and never changed. Its invariants:
//! - `no_cross_env_route`: a route has only backends of its own environment;
//! - a name or port belongs to one route: if two claim it, the one with the lower id gets it;
//! - a port that Holdfast itself uses belongs to no route, also while the server on it restarts;
//! - the name of a server belongs to no route, and no wildcard covers it.
//!
//! Parts of the plan that break an invariant are left out and listed in [`Table::left_out`]. The rest is used.

use crate::{
    backend::Backends, reserved_ports::Reserved, route_counters::RouteCounters, target_ejection::Target,
    visitors::Visitors, waker::Waker,
};
use holdfast_os::{ClientAddress, SharedPool};
use holdfast_types::{
    EnvId, Generation, HostName, HostPattern, InstanceId, PathPrefix, RouteId,
    limits::HOLDFAST_UDP_PORTS,
    maintenance::MaintenancePlan,
    manifest::{HttpOptions, HttpVersion, PasswordHash, ProxyProtocol, RouteMode, RouteRules},
    plan::{Backend, EdgePlan, EdgeRoute, RouteMatch},
    plan_lineage::PlanVersion,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};
use tokio::sync::Notify;

/// All routes of one plan.
#[derive(Debug)]
pub struct Table {
    /// The generation of the plan.
    pub generation: Generation,
    /// The name of the plan.
    pub name: PlanVersion,
    /// Parts of the plan that are not used.
    pub left_out: Vec<LeftOut>,
    /// See [`EdgePlan::has_1_1_defaults`].
    pub has_1_1_defaults: bool,
    /// Who may visit the routes that have a login.
    pub visitors: Visitors,
    routes: BTreeMap<RouteId, Arc<Route>>,
    tls: HashMap<HostName, Arc<Route>>,
    /// TCP and UDP routes.
    ports: BTreeMap<(RouteMode, u16), Arc<Route>>,
    http: HashMap<HostPattern, Paths>,
    /// HTTP routes of wildcards, by the name after `*.`.
    wildcards: HashMap<String, Paths>,
    /// Names of servers.
    reserved: BTreeSet<HostName>,
    /// Notified when the table is dropped, that is, when no connection uses it any more.
    released: Arc<Notify>,
}

/// What serves a name.
#[derive(Clone, Copy, Debug)]
pub enum Named<'a> {
    /// An app that has the certificate.
    Passthrough(&'a Route),
    /// The edge.
    Http(&'a Paths),
}

/// The HTTP routes of one host, those with the longest prefix first.
#[derive(Debug, Default)]
pub struct Paths(Vec<(PathPrefix, Arc<Route>)>);

impl Paths {
    pub fn by_path(&self, path: &str) -> Option<&Route> {
        self.0.iter().find(|(prefix, _)| prefix.matches(path)).map(|(_, route)| &**route)
    }

    /// The route of a path, for an app that ignores case.
    pub fn by_path_in_any_case(&self, path: &str) -> Option<&Route> {
        self.0.iter().find(|(prefix, _)| matches_in_any_case(prefix, path)).map(|(_, route)| &**route)
    }

    /// All routes, those with the longest prefix first.
    pub fn iter(&self) -> impl Iterator<Item = &Route> {
        self.0.iter().map(|(_, route)| &**route)
    }

    /// Whether some route serves only some clients.
    pub fn is_restricted(&self) -> bool {
        self.0.iter().any(|(_, route)| route.rules.is_restricted())
    }

    /// The route with the shortest prefix.
    pub fn shortest(&self) -> Option<&Route> {
        self.0.last().map(|(_, route)| &**route)
    }

    /// Whether the path of a request matters.
    pub fn has_prefixes(&self) -> bool {
        self.0.first().is_some_and(|(longest, _)| !longest.is_root())
    }
}

fn matches_in_any_case(prefix: &PathPrefix, path: &str) -> bool {
    let Some((start, rest)) = path.split_at_checked(prefix.base().len()) else { return false };
    start.eq_ignore_ascii_case(prefix.base()) && (rest.is_empty() || rest.starts_with('/'))
}

/// One route and its backends.
#[derive(Debug)]
pub struct Route {
    pub id: RouteId,
    pub env: EnvId,
    pub matches: RouteMatch,
    /// For an HTTP route: its limits and options.
    pub options: HttpOptions,
    /// Which clients it serves, and where it redirects them.
    pub rules: RouteRules,
    /// The hash for `basic_auth` in its rules. Without one, such a route is closed.
    pub password: Option<PasswordHash>,
    /// Present while its environment is in maintenance.
    pub maintenance: Option<MaintenancePlan>,
    /// Whether a user has stopped its process.
    pub is_stopped: bool,
    /// Whether its requests wait for a later plan, because its environment moves.
    pub is_paused: bool,
    /// Whether search engines are told to leave its pages out.
    pub is_unlisted: bool,
    /// Present if its environment may sleep.
    pub waker: Option<Arc<Waker>>,
    /// The instances that its ranges may admit.
    pub own_instances: OwnInstances,
    /// All backends are of the route's environment.
    pub backends: Vec<RouteBackend>,
    /// The counters are shared with earlier and later tables.
    pub counters: Arc<RouteCounters>,
    /// For an HTTP route: the upper half of its `max_connections`; see [`crate::request_shares`].
    pub requests: SharedPool<ClientAddress>,
}

impl Route {
    /// The prefix of the paths that an HTTP route matches; `/` for any other route.
    pub fn prefix(&self) -> &str {
        match &self.matches {
            RouteMatch::Http { path, .. } => path.as_str(),
            RouteMatch::Tls { .. } | RouteMatch::Tcp { .. } | RouteMatch::Udp { .. } => "/",
        }
    }
}

/// The instances of a route's environment, as the edge recognises them among clients. Empty for an open route.
#[derive(Debug)]
pub struct OwnInstances {
    /// Their IPv6 addresses.
    pub addresses: BTreeSet<IpAddr>,
    /// The names of their interfaces, which their IPv4 addresses are routed to on their own machine.
    pub interfaces: BTreeSet<String>,
}

impl OwnInstances {
    fn of(route: &EdgeRoute) -> Self {
        Self {
            addresses: route.own_instances.values().copied().map(IpAddr::V6).collect(),
            interfaces: route.own_instances.keys().copied().map(holdfast_os::instance_interface).collect(),
        }
    }
}

/// A backend of a route.
#[derive(Debug)]
pub struct RouteBackend {
    pub target: Arc<Target>,
    /// Whether it gets the client's address. During a rollout this differs between releases.
    pub proxy_protocol: ProxyProtocol,
    /// For an HTTP route: the version that it speaks.
    pub version: HttpVersion,
}

/// A part of a plan that is not used because it breaks an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeftOut {
    /// A backend that belongs to another environment than the route.
    ForeignBackend {
        route: RouteId,
        /// The environment of the route.
        owner: EnvId,
        backend: Backend,
    },
    /// A route whose name or port belongs to another route.
    Duplicate {
        /// The route that was left out.
        route: RouteId,
        /// The route's name or port.
        matches: RouteMatch,
    },
    /// A route on a port or a name that Holdfast itself uses.
    Reserved {
        route: RouteId,
        /// The route's name or port.
        matches: RouteMatch,
    },
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ForeignBackend { route, owner, backend } => write!(
                f,
                "{} of {} may not serve {route}, which belongs to {owner}",
                backend.instance, backend.env
            ),
            Self::Duplicate { route, matches: RouteMatch::Tcp { listen } | RouteMatch::Udp { listen } } => {
                write!(f, "{route} claims the port {listen}, which belongs to another route")
            }
            Self::Duplicate { route, matches } => {
                write!(f, "{route} claims the name {matches}, which belongs to another route")
            }
            Self::Reserved { route, matches: RouteMatch::Tcp { listen } | RouteMatch::Udp { listen } } => {
                write!(f, "{route} claims the port {listen}, which Holdfast itself uses")
            }
            Self::Reserved { route, matches } => {
                write!(f, "{route} claims the name {matches}, which belongs to a server")
            }
        }
    }
}

impl Table {
    /// A table without routes, for an edge that has no plan yet.
    pub fn empty(released: Arc<Notify>) -> Self {
        Self {
            generation: Generation::ZERO,
            name: PlanVersion::default(),
            left_out: Vec::new(),
            has_1_1_defaults: false,
            visitors: Visitors::default(),
            routes: BTreeMap::new(),
            http: HashMap::new(),
            wildcards: HashMap::new(),
            tls: HashMap::new(),
            ports: BTreeMap::new(),
            reserved: BTreeSet::new(),
            released,
        }
    }

    /// Builds the routing table for a plan. Routes and backends that must not be served are listed in `left_out`.
    pub fn build(
        plan: &EdgePlan,
        reserved: &Reserved,
        backends: &mut Backends,
        released: Arc<Notify>,
    ) -> Self {
        let mut table = Self::empty(released);
        table.generation = plan.generation;
        table.name = plan.name();
        table.reserved.clone_from(&reserved.names);
        table.has_1_1_defaults = plan.has_1_1_defaults;
        table.visitors = plan.login.as_ref().map(Visitors::of).unwrap_or_default();

        let mut taken = BTreeSet::new();
        for (id, route) in &plan.routes {
            if is_reserved(&route.matches, reserved) {
                table.left_out.push(LeftOut::Reserved { route: *id, matches: route.matches.clone() });
                continue;
            }
            let is_first_claim = taken.insert(&route.matches);
            if !is_first_claim {
                table.left_out.push(LeftOut::Duplicate { route: *id, matches: route.matches.clone() });
                continue;
            }

            // A route may lead only to instances of its own environment.
            let mut own_backends = Vec::new();
            for backend in &route.backends {
                if backend.env == route.env {
                    own_backends.push(RouteBackend {
                        target: backends.target(backend),
                        proxy_protocol: backend.proxy_protocol.unwrap_or(route.proxy_protocol),
                        version: backend.version,
                    });
                } else {
                    table.left_out.push(LeftOut::ForeignBackend {
                        route: *id,
                        owner: route.env,
                        backend: backend.clone(),
                    });
                }
            }

            let waker = backends.waker(route);
            if let Some(waker) = &waker {
                waker.may_send_requests.store(plan.has_1_1_defaults, Relaxed);
            }

            table.insert(Arc::new(Route {
                id: *id,
                env: route.env,
                matches: route.matches.clone(),
                options: HttpOptions { compress: route.http.compress && plan.has_1_1_defaults, ..route.http },
                rules: route.rules.clone(),
                password: route.password.clone(),
                maintenance: plan.maintenance.get(&route.env).cloned(),
                is_stopped: route.is_stopped,
                is_paused: route.is_paused,
                is_unlisted: route.is_unlisted,
                waker,
                own_instances: OwnInstances::of(route),
                backends: own_backends,
                counters: backends.route(*id),
                requests: backends.requests(*id, route.http.max_connections),
            }));
        }
        table
    }

    fn insert(&mut self, route: Arc<Route>) {
        self.routes.insert(route.id, Arc::clone(&route));
        match route.matches.clone() {
            RouteMatch::Tls { host } => drop(self.tls.insert(host, route)),
            RouteMatch::Tcp { listen } => drop(self.ports.insert((RouteMode::Tcp, listen), route)),
            RouteMatch::Udp { listen } => drop(self.ports.insert((RouteMode::Udp, listen), route)),
            RouteMatch::Http { host, path } => {
                let paths = match host.wildcard_parent() {
                    Some(parent) => self.wildcards.entry(parent.to_owned()).or_default(),
                    None => self.http.entry(host).or_default(),
                };
                let index = paths.0.partition_point(|(other, _)| other.as_str().len() > path.as_str().len());
                paths.0.insert(index, (path, route));
            }
        }
    }

    /// What serves a name: its own routes, else those of its wildcard. There is no default route.
    ///
    /// A name has both kinds while a deploy changes its mode. Then the `tls` route serves as long as it has a backend.
    pub fn by_name(&self, name: &HostName) -> Option<Named<'_>> {
        match (self.tls.get(name), self.http.get(name.as_str())) {
            (Some(route), Some(paths)) if route.backends.is_empty() => Some(Named::Http(paths)),
            (Some(route), _) => Some(Named::Passthrough(route)),
            (None, Some(paths)) => Some(Named::Http(paths)),
            (None, None) if self.reserved.contains(name) => None,
            (None, None) => {
                let (_, parent) = name.as_str().split_once('.')?;
                self.wildcards.get(parent).map(Named::Http)
            }
        }
    }

    /// Whether all pages of a host are those of one environment.
    pub fn is_host_of(&self, name: &HostName, env: EnvId) -> bool {
        matches!(self.by_name(name), Some(Named::Http(paths)) if paths.iter().all(|route| route.env == env))
    }

    /// The hosts that have a login and only pages of this environment, without wildcards.
    pub fn login_hosts_of(&self, env: EnvId) -> BTreeSet<HostName> {
        let routes = self.routes.values().filter(|route| route.env == env && route.rules.login);
        routes
            .filter_map(|route| route.matches.host()?.exact())
            .filter(|host| self.is_host_of(host, env))
            .collect()
    }

    pub fn by_id(&self, id: RouteId) -> Option<&Route> {
        self.routes.get(&id).map(Arc::as_ref)
    }

    /// Whether there is an HTTP route.
    pub fn has_http(&self) -> bool {
        !(self.http.is_empty() && self.wildcards.is_empty())
    }

    /// The route of a TCP port.
    pub fn by_port(&self, port: u16) -> Option<&Route> {
        self.ports.get(&(RouteMode::Tcp, port)).map(Arc::as_ref)
    }

    /// The route of a UDP port.
    pub fn by_udp_port(&self, port: u16) -> Option<&Route> {
        self.ports.get(&(RouteMode::Udp, port)).map(Arc::as_ref)
    }

    /// The ports to listen on.
    pub fn ports(&self) -> impl Iterator<Item = (RouteMode, u16)> + '_ {
        self.ports.keys().copied()
    }

    /// The number of routes.
    pub fn route_count(&self) -> usize {
        self.routes.len()
    }

    /// All routes, in the order of their ids.
    pub fn routes(&self) -> Vec<&Route> {
        self.routes.values().map(Arc::as_ref).collect()
    }

    /// The instances that new connections may go to. An instance with several routes occurs several times.
    pub fn instances(&self) -> impl Iterator<Item = InstanceId> + '_ {
        let backends = self.routes.values().flat_map(|route| &route.backends);
        backends.map(|backend| backend.target.counters.instance)
    }
}

/// Whether Holdfast itself uses the port or the name of a route.
fn is_reserved(matches: &RouteMatch, reserved: &Reserved) -> bool {
    match matches {
        RouteMatch::Tcp { listen } => reserved.ports.contains(listen),
        RouteMatch::Udp { listen } => reserved.ports.contains(listen) || HOLDFAST_UDP_PORTS.contains(listen),
        RouteMatch::Tls { host } => reserved.names.contains(host),
        RouteMatch::Http { host, .. } => host.exact().is_some_and(|host| reserved.names.contains(&host)),
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.released.notify_one();
    }
}
