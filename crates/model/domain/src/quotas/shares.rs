//! Shares of the environments, routes, rules and ports of the cluster. They need no setting.
//!
//! An org has a [`share`] of each pool, an app of its org's share, and an environment of its app's. Only what is new is
//! checked.

use super::QuotaRefusal;
use crate::{
    event::{Actor, Event},
    state::State,
};
use holdfast_types::{
    AppId, EnvId, OrgId, PortRange, limits,
    manifest::{Manifest, RouteRules},
    plan::RouteMatch,
    quota::share,
};

/// Routes of one preview, with those that superseded deploys left behind. One command must be able to remove them all.
pub(crate) const PREVIEW_ROUTES_MAX: usize = 3 * limits::ROUTES;

/// Environments of all orgs. Every server keeps them in memory, and the leader plans each.
const ENVIRONMENTS_MAX: u64 = 20_000;
/// Routes of all orgs. Every edge gets them all in one plan.
const ROUTES_MAX: u64 = 20_000;
/// The rules of those routes, as JSON. An edge reads no plan above 16 MiB, and then gets no change of any org.
const RULE_BYTES_MAX: u64 = 4 << 20;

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

        let rules = state.envs.keys().map(|env| (*env, held_rule_bytes(state, *env)));
        let more_bytes = declared_rule_bytes(manifest).saturating_sub(held_rule_bytes(state, self.env));
        self.take(state, ("bytes in the rules of routes", RULE_BYTES_MAX), rules, more_bytes)?;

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

/// The bytes of an environment's rules now, or after its deploy if those are more.
fn held_rule_bytes(state: &State, env: EnvId) -> u64 {
    let present = state.routes_of(env).map(|(_, route)| rule_bytes(&route.rules)).sum();
    let rolling = state.envs.get(&env).and_then(|env| state.release_of(env.rolling));
    rolling.map_or(0, |release| declared_rule_bytes(&release.manifest)).max(present)
}

fn declared_rule_bytes(manifest: &Manifest) -> u64 {
    manifest.routes.iter().map(|route| rule_bytes(&route.rules())).sum()
}

fn rule_bytes(rules: &RouteRules) -> u64 {
    if *rules == RouteRules::default() {
        return 0;
    }
    serde_json::to_vec(rules).expect("rules are plain data").len() as u64
}

fn listens_in(key: &RouteMatch, range: PortRange) -> bool {
    key.listen().is_some_and(|port| range.contains(port))
}
