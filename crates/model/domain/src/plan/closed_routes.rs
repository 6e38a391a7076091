//! Why edges do not serve a route that they have in their plan.

use crate::{
    certificates,
    observed::Observed,
    routes::{
        ports::{is_own_udp, listeners, of_servers, proxies_have_certificates},
        server_names,
    },
    state::{Route, State},
};
use holdfast_types::{
    env_fault::{ClosureCause, RouteClosure},
    limits::HOLDFAST_PORTS,
    manifest::RouteMode,
    plan::{CertificateError, RouteMatch},
};
use std::net::SocketAddr;

/// Why edges do not listen for a route that they have in their plan, if some do not.
pub fn closed(state: &State, observed: &Observed, route: &Route) -> Option<String> {
    let causes = closures(state, observed, route);
    if causes.is_empty() {
        return None;
    }
    Some(RouteClosure::text(&causes))
}

/// The reasons of [`closed`] as data.
pub(super) fn closures(state: &State, observed: &Observed, route: &Route) -> Vec<RouteClosure> {
    if let Some(detail) = server_names::closed(&observed.server_names, &route.matches) {
        return vec![RouteClosure { cause: ClosureCause::ServerName, detail }];
    }

    let mut causes = Vec::new();
    match &route.matches {
        RouteMatch::Tcp { listen } | RouteMatch::Udp { listen } => {
            causes.extend(port_error(state, observed, route, *listen).map(closed_by_edge));
        }
        RouteMatch::Tls { .. } => {}
        RouteMatch::Http { host, .. } => {
            causes.extend(missing_password(state, route));
            if route.rules.login
                && let Err(error) = state.console_for(host)
            {
                causes.push(RouteClosure { cause: ClosureCause::NoConsole, detail: error.to_string() });
            }
            if host.is_local() {
                causes.extend(loopback_error(state, observed).map(closed_by_edge));
            } else if let Some(no_certificate) = certificates::lacking(state, observed, host)
                && !proxies_have_certificates(state, observed)
            {
                causes.push(no_certificate);
            }
            causes.extend(http_error(state, observed, host).map(closed_by_edge));
        }
    }
    causes
}

fn closed_by_edge(detail: String) -> RouteClosure {
    RouteClosure { cause: ClosureCause::Edge, detail }
}

/// Says so if the secret with the password of a route is not set.
fn missing_password(state: &State, route: &Route) -> Option<RouteClosure> {
    let secret = &route.rules.basic_auth.as_ref()?.secret;
    if state.has_secret(Some(route.env), secret) {
        return None;
    }
    let env = state.envs.get(&route.env)?;
    let app = &state.apps.get(&env.app)?.name;
    let detail =
        format!("its password is not set: holdfast secrets set {secret} --app {app} --env {}", env.name);
    Some(RouteClosure { cause: ClosureCause::NoPassword, detail })
}

/// Explains why an edge does not open the port of a TCP or UDP route. Returns `None` if the port is free.
fn port_error(state: &State, observed: &Observed, route: &Route, listen: u16) -> Option<String> {
    let server_ports = of_servers(state, observed);
    let is_reserved_everywhere = HOLDFAST_PORTS.contains(&listen)
        || server_ports.contains(&listen)
        || is_own_udp(state, &route.matches);
    if is_reserved_everywhere {
        return Some(format!(
            "port {listen} is used by Holdfast itself, so edges do not open it: choose another one"
        ));
    }

    for (id, status) in &observed.nodes {
        let Some(node) = state.nodes.get(id) else { continue };
        if status.edge.is_some() && status.own_ports().any(|port| port == listen) {
            return Some(format!(
                "port {listen} is used by Holdfast itself on node {}, so the edge there does not open it: choose another one",
                node.name
            ));
        }
    }

    let is_udp = route.matches.mode() == RouteMode::Udp;
    for (id, status) in &observed.nodes {
        let Some(node) = state.nodes.get(id) else { continue };
        let Some(edge) = &status.edge else { continue };
        let ports_of_other_programs = if is_udp { &edge.ports.others_udp } else { &edge.ports.others };
        if ports_of_other_programs.contains(&listen) {
            return Some(format!(
                "another program listens on {} of node {}, and the edge there waits until it ends",
                route.matches, node.name
            ));
        }
    }
    None
}

/// Why an edge does not serve the HTTP routes of a host completely.
fn http_error(state: &State, observed: &Observed, host: &holdfast_types::HostPattern) -> Option<String> {
    observed.nodes.iter().find_map(|(id, status)| {
        let name = &state.nodes.get(id)?.name;
        let edge = status.edge.as_ref()?;
        let http = edge.ports.http.as_ref()?;
        let certificate_error = http.certificate_error.as_ref().and_then(|error| error_for_host(error, host));
        let error = certificate_error.or(http.plain_error.clone())?;
        Some(format!("the edge of node {name}: {error}"))
    })
}

/// What the owner of a host may read of an edge's error, which may name the host of another tenant.
fn error_for_host(error: &CertificateError, host: &holdfast_types::HostPattern) -> Option<String> {
    match error {
        CertificateError::NotSent { host: other } | CertificateError::Unusable { host: other, .. } => {
            if other == host { Some(error.to_string()) } else { None }
        }
        CertificateError::Fetch { .. } => Some(error.to_string()),
        CertificateError::NotStored { .. } => Some("cannot store certificates; see its log".to_owned()),
    }
}

/// Why no edge serves names below `localhost`.
fn loopback_error(state: &State, observed: &Observed) -> Option<String> {
    let addresses: Vec<SocketAddr> = listeners(state, observed).filter_map(|http| http.plain).collect();
    let has_loopback =
        addresses.iter().any(|address| address.ip().is_loopback() || address.ip().is_unspecified());
    if addresses.is_empty() || has_loopback {
        return None;
    }

    let why =
        "no edge listens on loopback: change --http-listen, or run holdfast domain set NAME and apply again";
    Some(why.to_owned())
}
