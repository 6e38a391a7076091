//! Shares of the environments, routes and ports of the cluster, and of the plan of edges. They need no setting.
//!
//! An org has a [`share`] of each pool, an app of its org's share, and an environment of its app's. Only what is new is
//! checked.

use super::QuotaRefusal;
use crate::{
    event::{Actor, Event},
    state::State,
};
use holdfast_types::{
    AppId, EnvId, Name, OrgId, PortRange, limits,
    manifest::{Manifest, RouteRules},
    plan::RouteMatch,
    quota::share,
};
use std::collections::BTreeMap;

/// Routes of one preview, with those that superseded deploys left behind. One command must be able to remove them all.
pub(crate) const PREVIEW_ROUTES_MAX: usize = 3 * limits::ROUTES;

/// Environments of all orgs. Every server keeps them in memory, and the leader plans each.
const ENVIRONMENTS_MAX: u64 = 20_000;
/// Routes of all orgs. Every edge gets them all in one plan.
const ROUTES_MAX: u64 = 20_000;
/// What the names, rules and backends of those routes take in that plan, beyond [`FREE_ROUTE_BYTES`] for each.
///
/// An edge reads no plan above 32 MiB, and then gets no change of any org. The most routes take 17 MiB with their free
/// bytes, and deploys may double this pool for a while.
const ROUTE_BYTES_MAX: u64 = 6 << 20;
/// A route with a common name and two backends takes nothing from that pool.
const FREE_ROUTE_BYTES: u64 = 512;
/// The most that one instance takes in one list of a route, as JSON.
const LISTED_INSTANCE_BYTES: u64 = 200;
/// The most that an entry of a rule takes as JSON: an address range, or what surrounds a path or a name.
const RULE_ENTRY_BYTES: usize = 48;

/// An environment with its owners. It and its app may not exist yet.
#[derive(Clone, Copy)]
pub(crate) struct Tenant {
    pub(crate) org: OrgId,
    pub(crate) app: AppId,
    pub(crate) env: EnvId,
}

impl Tenant {
    /// Rejects a deploy of this manifest if it takes more than its share. An operator of the cluster may take any port of
    /// the range.
    pub(crate) fn check(
        self,
        state: &State,
        manifest: &Manifest,
        events: &[Event],
        range: PortRange,
        actor: Actor,
    ) -> Result<(), QuotaRefusal> {
        self.check_environments(state, events)?;

        let new_routes = events.iter().filter_map(|event| match event {
            Event::RouteRequested { matches, .. } => Some(matches),
            _ => None,
        });
        let held = state.routes_of(self.env).count();
        let more = new_routes.clone().count();
        if state.is_preview(self.env) && held + more > PREVIEW_ROUTES_MAX {
            let held = held as u64;
            let size = PREVIEW_ROUTES_MAX as u64;
            return Err(QuotaRefusal::Share { pool: "routes", holder: "this preview", held, size });
        }
        let routes = state.routes.values().map(|route| (route.env, 1));
        self.take(state, ("routes", ROUTES_MAX), routes, more as u64)?;

        let env = state.envs.get(&self.env).map(AsRef::as_ref);
        self.check_route_bytes(state, manifest, &state.replicas(env, manifest))?;

        if state.operates_cluster(actor) {
            return Ok(());
        }
        let ports = state
            .routes
            .values()
            .filter(|route| listens_in(&route.matches, range))
            .map(|route| (route.env, 1));
        let new_ports = new_routes.filter(|key| listens_in(key, range)).count();
        self.take(state, ("ports of the route range", range.size()), ports, new_ports as u64)
    }

    /// Rejects these numbers of instances of a manifest's processes if its routes then take more than their share of the
    /// plan of edges.
    pub(crate) fn check_route_bytes(
        self,
        state: &State,
        manifest: &Manifest,
        counts: &BTreeMap<Name, u32>,
    ) -> Result<(), QuotaRefusal> {
        let more = declared_route_bytes(manifest, counts).saturating_sub(held_route_bytes(state, self.env));
        let taken = state.envs.keys().map(|env| (*env, held_route_bytes(state, *env)));
        self.take(state, ("bytes in the names, rules and backends of routes", ROUTE_BYTES_MAX), taken, more)
    }

    /// Rejects events that create more than its share of environments.
    pub(crate) fn check_environments(self, state: &State, events: &[Event]) -> Result<(), QuotaRefusal> {
        let new_envs = events.iter().filter(|event| event.adds_environment());
        // Deleted environments that are kept have a limit of their own.
        let taken = state.envs.keys().copied().filter(|env| state.kept_env(*env).is_none());
        self.take(
            state,
            ("environments", ENVIRONMENTS_MAX),
            taken.map(|env| (env, 1)),
            new_envs.count() as u64,
        )
    }

    /// Rejects `more` units of a pool with this name and size. `taken` has the units in use, with their environments.
    fn take(
        self,
        state: &State,
        (pool, size): (&'static str, u64),
        taken: impl Iterator<Item = (EnvId, u64)>,
        more: u64,
    ) -> Result<(), QuotaRefusal> {
        if more == 0 {
            return Ok(());
        }

        let mut free = size;
        let mut of_org = 0;
        let mut of_app = 0;
        let mut of_env = 0;
        for (env, units) in taken {
            free = free.saturating_sub(units);
            if state.org_of(env) == Some(self.org) {
                of_org += units;
            }
            if state.envs.get(&env).is_some_and(|env| env.app == self.app) {
                of_app += units;
            }
            if env == self.env {
                of_env += units;
            }
        }

        for (holder, held) in [("this org", of_org), ("this app", of_app), ("this environment", of_env)] {
            // A holder that has none may take the last one.
            free = share(held, free).max(1).saturating_sub(held).min(free);
            if more > free {
                return Err(QuotaRefusal::Share { pool, holder, held, size });
            }
        }
        Ok(())
    }
}

/// What the routes of an environment take from [`ROUTE_BYTES_MAX`] now, or after its deploy if that is more. Stopped
/// processes count, because starting them is not checked.
fn held_route_bytes(state: &State, id: EnvId) -> u64 {
    let Some(env) = state.envs.get(&id) else { return 0 };

    // A superseded deploy may have left routes that no release declares.
    let mut held = 0;
    for (_, route) in state.routes_of(id) {
        held += rule_bytes(&route.rules).saturating_sub(FREE_ROUTE_BYTES);
    }

    for deploy in [env.serving, env.rolling] {
        if let Some(release) = state.release_of(deploy) {
            let counts = state.replicas(Some(env), &release.manifest);
            held = held.max(declared_route_bytes(&release.manifest, &counts));
        }
    }
    held
}

fn declared_route_bytes(manifest: &Manifest, counts: &BTreeMap<Name, u32>) -> u64 {
    let mut total = 0;
    for route in &manifest.routes {
        // A host is also listed with its certificate.
        let host_bytes = route.host.as_ref().map_or(0, |host| 2 * host.as_str().len());
        let name_bytes = (host_bytes + route.path.as_str().len()) as u64;

        let mut listed_instances = 0;
        for (process, count) in counts {
            if route.leads_to(process) {
                listed_instances += u64::from(*count);
            }
            // Such a route also lists all instances of its environment, as clients.
            if route.allow_from.is_some() {
                listed_instances += u64::from(*count);
            }
        }

        let bytes = name_bytes + rule_bytes(&route.rules()) + listed_instances * LISTED_INSTANCE_BYTES;
        total += bytes.saturating_sub(FREE_ROUTE_BYTES);
    }
    total
}

/// An upper bound of the rules as JSON. A check reckons with all routes, so writing them out would hold up the log.
fn rule_bytes(rules: &RouteRules) -> u64 {
    let RouteRules { allow_from, basic_auth, redirect_to, login: _, public_paths, while_asleep } = rules;

    let mut bytes = allow_from.as_ref().map_or(0, |ranges| ranges.len() * RULE_ENTRY_BYTES);
    for path in public_paths.iter().chain(while_asleep.iter().map(|answer| &answer.path)) {
        bytes += path.as_str().len() + RULE_ENTRY_BYTES;
    }
    if let Some(auth) = basic_auth {
        bytes += auth.user.len() + auth.secret.as_str().len() + RULE_ENTRY_BYTES;
    }
    if let Some(target) = redirect_to {
        bytes += target.to_string().len() + RULE_ENTRY_BYTES;
    }
    bytes as u64
}

fn listens_in(key: &RouteMatch, range: PortRange) -> bool {
    key.listen().is_some_and(|port| range.contains(port))
}
