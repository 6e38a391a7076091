//! Which ports of which instances a route leads to, and with which protocol.

use crate::state::{Instance, Release, Route, State};
use holdfast_types::{
    EnvId, InstanceId, Name, NodeId, RouteId,
    manifest::{self, HttpVersion, Manifest, ProxyProtocol, RouteMode},
    plan::RoutedPort,
};
use std::collections::{BTreeMap, BTreeSet};

/// What the routes of a release promise of the ports of this process. Of several routes to one port, one that has a
/// name counts.
pub(crate) fn routed(manifest: &Manifest, process: &Name) -> BTreeMap<Name, RoutedPort> {
    let mut ports = BTreeMap::<Name, RoutedPort>::new();
    for route in manifest.routes.iter().filter(|route| route.leads_to(process)) {
        let Some(name) = &route.port else { continue };
        let port = ports.entry(name.clone()).or_default();
        match (route.mode, &route.host) {
            (Some(RouteMode::Udp), _) => {
                port.udp = true;
                continue;
            }
            (Some(RouteMode::Http), Some(host)) => {
                let version = version_of(manifest, process, name);
                port.http.get_or_insert((host.clone(), version));
            }
            (_, host) => port.host = port.host.take().or_else(|| host.as_ref()?.exact()),
        }
        port.proxy_protocol = route.proxy_protocol;
    }
    ports
}

/// The version of HTTP that edges speak to a port.
fn version_of(manifest: &Manifest, process: &Name, port: &Name) -> HttpVersion {
    manifest.processes.get(process).and_then(|process| process.port(port)?.protocol).unwrap_or_default()
}

/// How instances of one release are spoken to through a route.
#[derive(Clone, Copy)]
pub(crate) struct BackendProtocol {
    pub(crate) port: u16,
    pub(crate) proxy_protocol: ProxyProtocol,
    pub(crate) version: HttpVersion,
}

/// What a release declares of a route that leads to this process.
pub(crate) fn declared<'a>(
    release: &'a Release,
    process: &Name,
    route: &Route,
) -> Option<&'a manifest::Route> {
    release
        .manifest
        .routes
        .iter()
        .find(|declared| declared.leads_to(process) && declared.key().as_ref() == Some(&route.matches))
}

/// Returns the port and protocol with which `route` reaches the instances of `process` in `release`.
///
/// During a deploy, one route serves instances of two releases, which may listen on different ports. Returns `None`
/// if this release has no suitable port.
pub(crate) fn backend_protocol(release: &Release, process: &Name, route: &Route) -> Option<BackendProtocol> {
    let manifest = &release.manifest;
    let process_spec = manifest.processes.get(process)?;

    // If the release declares this route, use its own settings.
    if let Some(declared_route) = declared(release, process, route) {
        let port_name = declared_route.port.as_ref()?;
        let version = version_of(manifest, process, port_name);
        return Some(BackendProtocol {
            port: process_spec.port_number(port_name)?,
            proxy_protocol: declared_route.proxy_protocol,
            version,
        });
    }

    // Otherwise use the route's current settings. That cannot work if the release speaks TLS on the port and the
    // route speaks plain HTTP, or the reverse.
    let has_tls_mismatch =
        manifest.routes.iter().any(|other| other.leads_to(process) && is_opposite(other, route));
    if has_tls_mismatch {
        return None;
    }

    let port_name = route.port.as_ref()?;
    let version = version_of(manifest, process, port_name);
    Some(BackendProtocol {
        port: process_spec.port(port_name)?.port,
        proxy_protocol: route.proxy_protocol,
        version,
    })
}

/// Whether two routes lead to the same port, and one needs TLS there while the other needs plain HTTP.
fn is_opposite(declared: &manifest::Route, route: &Route) -> bool {
    let has_opposite_mode = matches!(
        (declared.mode, route.matches.mode()),
        (Some(RouteMode::Http), RouteMode::Tls) | (Some(RouteMode::Tls), RouteMode::Http)
    );
    has_opposite_mode && declared.port == route.port
}

/// The ports at which routes of these modes may reach the instances of a node: every port that an edge's plan may name, and
/// those that the instance's own release routes, because an edge may still act on an older plan.
pub(crate) fn routed_ports(
    state: &State,
    node: NodeId,
    modes: &[RouteMode],
) -> BTreeMap<InstanceId, BTreeSet<u16>> {
    let mut all = BTreeMap::new();
    for (id, instance) in state.instances_on(node).filter(|(_, instance)| !instance.is_run) {
        let ports = routed_ports_of(state, instance, modes);
        if !ports.is_empty() {
            all.insert(id, ports);
        }
    }
    all
}

fn routed_ports_of(state: &State, instance: &Instance, modes: &[RouteMode]) -> BTreeSet<u16> {
    let name = &instance.process;
    let Some(release) = state.releases.get(&instance.release) else { return BTreeSet::new() };
    let Some(process) = release.manifest.processes.get(name) else { return BTreeSet::new() };

    let mut ports = BTreeSet::new();
    for route in &release.manifest.routes {
        if route.leads_to(name)
            && modes.contains(&route.mode())
            && let Some(port) = &route.port
        {
            ports.extend(process.port_number(port));
        }
    }
    for (_, route) in state.routes_of(instance.env) {
        if route.leads_to(name)
            && modes.contains(&route.matches.mode())
            && let Some(protocol) = backend_protocol(release, name, route)
        {
            ports.insert(protocol.port);
        }
    }
    ports
}

/// The routes that lead to instances of this process and release, as far as the serving release or the one
/// being deployed declares them. A failed deploy may have left others.
pub(crate) fn served_routes(
    state: &State,
    env: EnvId,
    release: &Release,
    process: &Name,
) -> BTreeSet<RouteId> {
    let Some(record) = state.envs.get(&env) else { return BTreeSet::new() };

    let mut routes = BTreeSet::new();
    for (id, route) in state.routes_of(env) {
        if !route.leads_to(process) || backend_protocol(release, process, route).is_none() {
            continue;
        }
        let mut current_releases =
            [record.serving, record.rolling].into_iter().filter_map(|deploy| state.release_of(deploy));
        if current_releases.any(|current| declared(current, process, route).is_some()) {
            routes.insert(id);
        }
    }
    routes
}
