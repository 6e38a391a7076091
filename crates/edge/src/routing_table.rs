//! The routes of one plan, indexed by server name and port.
//!
//! A table is built from a plan and never changed. Its invariants:
//! - `no_cross_env_route`: a route has only backends of its own environment;
//! - a name or port belongs to one route: if two claim it, the one with the lower id gets it;
//! - a port that Holdfast itself uses belongs to no route, also while the server on it restarts.
//!
//! Parts of the plan that break an invariant are left out and listed in [`Table::left_out`]. The rest is used.

use crate::backend::{Backends, Target};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize},
    },
};
use tokio::sync::Notify;
use types::{
    EnvId, Generation, HostName, InstanceId, RouteId,
    history::Held,
    manifest::ProxyProtocol,
    plan::{Backend, EdgePlan, RouteMatch},
};

/// All routes of one plan.
#[derive(Debug)]
pub struct Table {
    /// The generation of the plan.
    pub generation: Generation,
    /// The name of the plan.
    pub name: Held,
    /// Parts of the plan that are not used.
    pub left_out: Vec<LeftOut>,
    tls: HashMap<HostName, Route>,
    tcp: BTreeMap<u16, Route>,
    /// Notified when the table is dropped, that is, when no connection uses it any more.
    released: Arc<Notify>,
}

/// One route and its backends.
#[derive(Debug)]
pub struct Route {
    /// Its id.
    pub id: RouteId,
    /// Its backends, all of the route's environment.
    pub backends: Vec<RouteBackend>,
    /// Its counters, shared with earlier and later tables.
    pub counters: Arc<RouteCounters>,
}

/// The counters of one route.
#[derive(Debug, Default)]
pub struct RouteCounters {
    /// The index of the backend that is tried first by the next connection.
    pub next: AtomicUsize,
    /// Connections carried to a backend.
    pub carried: AtomicU64,
    /// Connections closed because no backend accepted them.
    pub closed: AtomicU64,
}

/// A backend of a route.
#[derive(Debug)]
pub struct RouteBackend {
    /// Its address and state.
    pub target: Arc<Target>,
    /// Whether it gets the client's address. During a rollout this differs between releases.
    pub proxy_protocol: ProxyProtocol,
}

/// A part of a plan that is not used because it breaks an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeftOut {
    /// A backend that belongs to another environment than the route.
    ForeignBackend {
        /// The route.
        route: RouteId,
        /// The environment of the route.
        owner: EnvId,
        /// The backend.
        backend: Backend,
    },
    /// A route whose name or port belongs to another route.
    Duplicate {
        /// The route that was left out.
        route: RouteId,
        /// Its name or port.
        matches: RouteMatch,
    },
    /// A route on a port that Holdfast itself uses.
    Reserved {
        /// The route.
        route: RouteId,
        /// The port.
        listen: u16,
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
            Self::Duplicate { route, matches: RouteMatch::Tcp { listen } } => {
                write!(f, "{route} claims the port {listen}, which belongs to another route")
            }
            Self::Duplicate { route, matches } => {
                write!(f, "{route} claims the name {matches}, which belongs to another route")
            }
            Self::Reserved { route, listen } => {
                write!(f, "{route} claims the port {listen}, which Holdfast itself uses")
            }
        }
    }
}

impl Table {
    /// A table without routes, for an edge that has no plan yet.
    pub fn empty(released: Arc<Notify>) -> Self {
        Self {
            generation: Generation::ZERO,
            name: Held::default(),
            left_out: Vec::new(),
            tls: HashMap::new(),
            tcp: BTreeMap::new(),
            released,
        }
    }

    /// Builds the table of a plan. `reserved`: ports that Holdfast itself uses.
    pub fn build(
        plan: &EdgePlan,
        reserved: &BTreeSet<u16>,
        backends: &mut Backends,
        released: Arc<Notify>,
    ) -> Self {
        let mut table = Self::empty(released);
        table.generation = plan.generation;
        table.name = plan.name();
        for (id, route) in &plan.routes {
            if let RouteMatch::Tcp { listen } = route.matches
                && reserved.contains(&listen)
            {
                table.left_out.push(LeftOut::Reserved { route: *id, listen });
                continue;
            }
            let taken = match &route.matches {
                RouteMatch::Tls { host } => table.tls.contains_key(host),
                RouteMatch::Tcp { listen } => table.tcp.contains_key(listen),
                RouteMatch::Http { .. } => false,
            };
            if taken {
                table.left_out.push(LeftOut::Duplicate { route: *id, matches: route.matches.clone() });
                continue;
            }
            let (own, foreign): (Vec<_>, Vec<_>) =
                route.backends.iter().partition(|backend| backend.env == route.env);
            table.left_out.extend(foreign.into_iter().map(|backend| LeftOut::ForeignBackend {
                route: *id,
                owner: route.env,
                backend: backend.clone(),
            }));
            let of_route = |backend: &Backend| RouteBackend {
                target: backends.target(backend),
                proxy_protocol: backend.proxy_protocol.unwrap_or(route.proxy_protocol),
            };
            let own = own.into_iter().map(of_route).collect();
            let built = Route { id: *id, backends: own, counters: backends.route(*id) };
            match &route.matches {
                RouteMatch::Tls { host } => drop(table.tls.insert(host.clone(), built)),
                RouteMatch::Tcp { listen } => drop(table.tcp.insert(*listen, built)),
                RouteMatch::Http { .. } => {}
            }
        }
        table
    }

    /// The route of a server name. There is no default route.
    pub fn by_name(&self, name: &HostName) -> Option<&Route> {
        self.tls.get(name)
    }

    /// The route of a port.
    pub fn by_port(&self, port: u16) -> Option<&Route> {
        self.tcp.get(&port)
    }

    /// The ports to listen on.
    pub fn ports(&self) -> impl Iterator<Item = u16> + '_ {
        self.tcp.keys().copied()
    }

    /// The number of routes.
    pub fn route_count(&self) -> usize {
        self.tls.len() + self.tcp.len()
    }

    /// All routes, in the order of their ids.
    pub fn routes(&self) -> Vec<&Route> {
        let mut routes: Vec<&Route> = self.tls.values().chain(self.tcp.values()).collect();
        routes.sort_unstable_by_key(|route| route.id);
        routes
    }

    /// The instances that new connections may go to. An instance with several routes occurs several times.
    pub fn instances(&self) -> impl Iterator<Item = InstanceId> + '_ {
        let backends = self.tls.values().chain(self.tcp.values()).flat_map(|route| &route.backends);
        backends.map(|backend| backend.target.counters.instance)
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        self.released.notify_one();
    }
}
