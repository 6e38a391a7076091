//! Routes of an org, grants of host names, and the domain of generated ones.

pub(crate) mod ports;

use holdfast_api::{
    AppDomain, ApplyRequest, BackendRow, Page, RouteGrant, RouteGrantWithdrawal, RouteRow,
    RouteState as ApiState,
};
use holdfast_domain::{
    Command, State,
    node_plans::edge_plan,
    plan::Observed,
    routes::{
        owners::{Grant, GrantCommand},
        ports::EdgePorts,
    },
    state::{Route, RouteState},
};
use holdfast_server_http::{Read, Result, Write, lookup::EnvironmentRef};
use holdfast_types::{
    EnvId, OrgId, RouteId,
    manifest::EnvLabel,
    plan::{EdgePlan, RouteMatch},
};

/// `GET …/routes`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<RouteRow>> {
    let state = &read.state;
    let core = &read.http.core;
    let plan = edge_plan(state, &core.cluster_id());
    let observed = core.heartbeats().snapshot();

    let visible = state.routes.iter().filter(|(_, route)| read.shows(org, route.env));
    let rows = visible.filter_map(|(id, route)| {
        let row = row(state, &plan, &observed, *id, route)?;
        Some((id.to_string(), row))
    });
    Ok(read.page(rows))
}

/// `GET …/route-grants`
pub(crate) async fn grants(read: Read, env: EnvironmentRef) -> Result<Page<RouteGrant>> {
    let grants = read.state.host_names.grants_of(env.id);
    let rows = grants.map(|grant| (format!("{}{} {}", grant.host, grant.path, grant.to()), grant_row(grant)));
    Ok(read.page(rows))
}

/// `POST …/route-grants`
pub(crate) async fn grant(write: Write<RouteGrant>, owner: EnvironmentRef) -> Result<Command> {
    let RouteGrant { host, path, app, env } = write.body;
    Ok(Command::Grant(GrantCommand::Give(Grant { owner: owner.id, host, app, env, path })))
}

/// `POST …/route-grants/withdraw`
pub(crate) async fn withdraw(write: Write<RouteGrantWithdrawal>, owner: EnvironmentRef) -> Result<Command> {
    let RouteGrantWithdrawal { host, app, env } = write.body;
    Ok(Command::Grant(GrantCommand::Withdraw { owner: owner.id, host, to: EnvLabel { app, env } }))
}

/// `GET /v1/domain`
pub(crate) async fn domain(read: Read, (): ()) -> Result<AppDomain> {
    Ok(AppDomain { domain: read.state.domain() })
}

/// `POST /v1/domain`
pub(crate) async fn set_domain(write: Write<AppDomain>, (): ()) -> Result<Command> {
    Ok(Command::Domain(write.body.domain))
}

/// Warns of the routes that an apply would leave closed, because the secrets with their passwords are not set.
pub(crate) fn missing_passwords(state: &State, env: Option<EnvId>, request: &ApplyRequest) -> Vec<String> {
    let manifest = &request.manifest;
    let mut warnings = Vec::new();
    for name in manifest.route_passwords() {
        let will_be_set = state.has_secret(env, &name)
            || manifest.secrets.generate.contains(&name)
            || request.secrets.contains_key(&name);
        if !will_be_set {
            warnings.push(format!(
                "a route stays closed until its password is set: holdfast secrets set {name} --app {} --env {}",
                manifest.app, request.env
            ));
        }
    }
    warnings
}

/// The address of an HTTP route in a browser.
pub(crate) fn url(ports: EdgePorts, route: &RouteMatch) -> Option<String> {
    let RouteMatch::Http { host, path } = route else { return None };
    let origin = ports.url(&host.exact()?);
    let suffix = if path.is_root() { "" } else { path.as_str() };
    Some(format!("{origin}{suffix}"))
}

fn grant_row(grant: &Grant) -> RouteGrant {
    let Grant { host, path, app, env, .. } = grant.clone();
    RouteGrant { host, path, app, env }
}

/// Describes a route for the API, with the backends that the edges send its traffic to.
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
        RouteMatch::Tcp { listen } | RouteMatch::Udp { listen } => (None, Some(*listen)),
        RouteMatch::Http { path, .. } => (Some(path.clone()), None),
    };
    let route_state = match route.state {
        RouteState::Requested => ApiState::Requested,
        RouteState::Validated => ApiState::Validated,
        RouteState::Active => ApiState::Active,
        RouteState::Updating => ApiState::Updating,
    };
    let backends = plan.routes.get(&id).map(|planned| planned.backends.as_slice()).unwrap_or_default();

    // List the grants of this environment that overlap the route's host name.
    let host = route.matches.host();
    let mut grants = Vec::new();
    if let Some(host) = &host {
        let overlapping = state.host_names.grants_of(route.env).filter(|grant| host.overlaps(&grant.host));
        grants.extend(overlapping.map(grant_row));
    }

    Some(RouteRow {
        id,
        app: app.name.clone(),
        env: env.name.clone(),
        process: route.process.clone(),
        port: route.port.clone(),
        redirect_to: route.rules.redirect_to.as_ref().map(ToString::to_string),
        allow_from: route.rules.allow_from.iter().flatten().map(ToString::to_string).collect(),
        basic_auth: route.rules.basic_auth.clone(),
        login: route.rules.login,
        public_paths: route.rules.public_paths.iter().cloned().collect(),
        mode: route.matches.mode(),
        host,
        path,
        url: url(EdgePorts::known(state, observed), &route.matches),
        listen,
        state: route_state,
        backends: backends
            .iter()
            .map(|backend| BackendRow { instance: backend.instance, address: backend.address })
            .collect(),
        why: holdfast_domain::plan::closed_routes::closed(state, observed, route),
        warning: holdfast_domain::routes::coalescing::warning(state, observed, route),
        granted: route.is_granted,
        grants,
    })
}
