//! Routes of an org.

pub(crate) mod ports;

use crate::http::{Read, Result};
use holdfast_api::{BackendRow, Page, RouteRow};
use holdfast_domain::{
    State,
    node_plans::edge_plan,
    plan::Observed,
    state::{Route, RouteState},
};
use holdfast_types::{
    OrgId, RouteId,
    plan::{EdgePlan, RouteMatch},
};

/// `GET …/routes`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<RouteRow>> {
    let (state, core) = (&read.state, &read.http.core);
    let (plan, observed) = (edge_plan(state, &core.cluster_id()), core.heartbeats().snapshot());
    let of_org = state.routes.iter().filter(|(_, route)| read.shows(org, route.env));
    Ok(read.page(
        of_org.filter_map(|(id, route)| Some((id.to_string(), row(state, &plan, &observed, *id, route)?))),
    ))
}

/// A route, with its backends in the plan of the edges.
pub(crate) fn row(
    state: &State,
    plan: &EdgePlan,
    observed: &Observed,
    id: RouteId,
    route: &Route,
) -> Option<RouteRow> {
    let env = state.envs.get(&route.env)?;
    let app = state.apps.get(&env.app)?;
    let (path, listen) = match &route.matches {
        RouteMatch::Tls { .. } => (None, None),
        RouteMatch::Tcp { listen } => (None, Some(*listen)),
        RouteMatch::Http { path, .. } => (Some(path.clone()), None),
    };
    let state_name = match route.state {
        RouteState::Requested => "requested",
        RouteState::Validated => "validated",
        RouteState::Active => "active",
        RouteState::Updating => "updating",
    };
    let backends = plan.routes.get(&id).map(|planned| planned.backends.as_slice()).unwrap_or_default();
    Some(RouteRow {
        id,
        app: app.name.clone(),
        env: env.name.clone(),
        process: route.process.clone(),
        port: route.port.clone(),
        mode: route.matches.mode(),
        host: route.matches.host(),
        path,
        listen,
        state: state_name.to_owned(),
        backends: backends
            .iter()
            .map(|backend| BackendRow { instance: backend.instance, address: backend.address })
            .collect(),
        why: holdfast_domain::routes::ports::closed(state, observed, route),
        warning: holdfast_domain::routes::coalescing::warning(state, observed, route),
    })
}
