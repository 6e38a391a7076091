//! The maintenance of an environment, and the links with which its team sees the app meanwhile.

use holdfast_api::{MaintenanceLinks, MaintenanceStatus, Problem};
use holdfast_domain::{Command, Feature, State, maintenance::MaintenanceCommand, routes::ports::EdgePorts};
use holdfast_server_http::{Prepared, Read, Result, Write, lookup::EnvironmentRef, submission};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    EnvId, HostName, HostPattern,
    maintenance::{LINK_PATH, Notice},
    manifest::RouteMode,
};
use std::collections::BTreeSet;

/// `POST …/maintenance/on`
pub(crate) async fn start(write: Write<Notice>, env: EnvironmentRef) -> Result<Prepared> {
    write.state.require(Feature::V1_1).map_err(|rejection| submission::would_be_refused(&rejection))?;
    let mut warnings = open_routes_warning(&write.state, env.id).into_iter().collect::<Vec<_>>();

    // A site may have to be closed in a hurry, so a missing master key costs only the link.
    if let Err(error) = write.http.core.ensure_cluster_key().await {
        warnings.push(format!("there is no link for your team, because {error}"));
    }

    let command = MaintenanceCommand::Start { env: env.id, notice: write.body };
    Ok(Prepared::new(Command::Maintenance(command)).with_warnings(warnings))
}

/// Names the routes that a maintenance does not close.
fn open_routes_warning(state: &State, env: EnvId) -> Option<String> {
    let others = state.routes_of(env).filter(|(_, route)| route.matches.mode() != RouteMode::Http);
    let names: Vec<String> = others.map(|(_, route)| route.matches.to_string()).collect();
    if names.is_empty() {
        return None;
    }
    Some(format!("maintenance closes only HTTP routes; these stay open: {}", names.join(", ")))
}

/// `POST …/maintenance/off`
pub(crate) async fn end(_: Write<()>, env: EnvironmentRef) -> Result<Command> {
    Ok(Command::Maintenance(MaintenanceCommand::End { env: env.id }))
}

/// `GET …/maintenance/links`
pub(crate) async fn links(read: Read, env: EnvironmentRef) -> Result<MaintenanceLinks> {
    let core = &read.http.core;
    let keyring = core.keyring().map_err(Problem::from)?;
    let Some(key) = keyring.maintenance_key(&read.state, env.id).map_err(Problem::from)? else {
        return Ok(MaintenanceLinks { links: Vec::new() });
    };

    let mut hosts = BTreeSet::new();
    for (_, route) in read.state.routes_of(env.id) {
        if route.matches.mode() == RouteMode::Http && route.process.is_some() {
            hosts.extend(route.matches.host().as_ref().and_then(example_host));
        }
    }

    let ports = EdgePorts::known(&read.state, &core.observed().0);
    let links = hosts.iter().map(|host| format!("{}{LINK_PATH}?key={key}", ports.url(host))).collect();
    Ok(MaintenanceLinks { links })
}

/// The host itself, or one name below a wildcard.
fn example_host(host: &HostPattern) -> Option<HostName> {
    match host.wildcard_parent() {
        Some(parent) => format!("www.{parent}").parse().ok(),
        None => host.exact(),
    }
}

/// The maintenance of an environment, for its status.
pub(crate) fn status(state: &State, env: &EnvironmentRef) -> Option<MaintenanceStatus> {
    let maintenance = env.record.maintenance.as_ref()?;
    Some(MaintenanceStatus {
        since: maintenance.since,
        by: name_of(state, maintenance.by),
        message: maintenance.notice.message.clone(),
        has_own_page: maintenance.notice.page.is_some(),
        retry_after: maintenance.notice.retry_after,
    })
}
