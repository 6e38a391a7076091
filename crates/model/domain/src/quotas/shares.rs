//! Shares of the environments, routes and ports of the cluster. They need no setting.
//!
//! An org has a [`share`] of each pool, an app of its org's share, and an environment of its app's. Only what is new is
//! checked.

use super::QuotaRefusal;
use crate::{
    event::{Actor, Event},
    state::State,
};
use holdfast_types::{AppId, EnvId, OrgId, PortRange, limits, plan::RouteMatch, quota::share};

/// Routes of one preview, with those that superseded deploys left behind. One command must be able to remove them all.
pub(crate) const PREVIEW_ROUTES_MAX: usize = 3 * limits::ROUTES;

/// Environments of all orgs. Every server keeps them in memory, and the leader plans each.
const ENVIRONMENTS_MAX: u64 = 20_000;
/// Routes of all orgs. Every edge gets them all in one plan.
const ROUTES_MAX: u64 = 20_000;

/// An environment with its owners. It and its app may not exist yet.
#[derive(Clone, Copy)]
pub(crate) struct Tenant {
    pub(crate) org: OrgId,
    pub(crate) app: AppId,
    pub(crate) env: EnvId,
}

impl Tenant {
    /// Rejects events that take more than its share. An operator of the cluster may take any port of the range.
    pub(crate) fn check(
        self,
        state: &State,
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
        let routes = state.routes.values().map(|route| route.env);
        self.take(state, ("routes", ROUTES_MAX), routes, more)?;

        if state.operates_cluster(actor) {
            return Ok(());
        }
        let ports =
            state.routes.values().filter(|route| listens_in(&route.matches, range)).map(|route| route.env);
        let new_ports = new_routes.filter(|key| listens_in(key, range)).count();
        self.take(state, ("ports of the route range", range.size()), ports, new_ports)
    }

    /// Rejects events that create more than its share of environments.
    pub(crate) fn check_environments(self, state: &State, events: &[Event]) -> Result<(), QuotaRefusal> {
        let new_envs = events.iter().filter(|event| event.adds_environment());
        // Deleted environments that are kept have a limit of their own.
        let taken = state.envs.keys().copied().filter(|env| state.kept_env(*env).is_none());
        self.take(state, ("environments", ENVIRONMENTS_MAX), taken, new_envs.count())
    }

    /// Rejects `more` units of a pool with this name and size. `taken` has the environment of each unit in use.
    fn take(
        self,
        state: &State,
        (pool, size): (&'static str, u64),
        taken: impl Iterator<Item = EnvId>,
        more: usize,
    ) -> Result<(), QuotaRefusal> {
        if more == 0 {
            return Ok(());
        }

        let mut free = size;
        let mut of_org = 0;
        let mut of_app = 0;
        let mut of_env = 0;
        for env in taken {
            free = free.saturating_sub(1);
            of_org += u64::from(state.org_of(env) == Some(self.org));
            of_app += u64::from(state.envs.get(&env).is_some_and(|env| env.app == self.app));
            of_env += u64::from(env == self.env);
        }

        for (holder, held) in [("this org", of_org), ("this app", of_app), ("this environment", of_env)] {
            // A holder that has none may take the last one.
            free = share(held, free).max(1).saturating_sub(held).min(free);
            if more as u64 > free {
                return Err(QuotaRefusal::Share { pool, holder, held, size });
            }
        }
        Ok(())
    }
}

fn listens_in(key: &RouteMatch, range: PortRange) -> bool {
    key.listen().is_some_and(|port| range.contains(port))
}
