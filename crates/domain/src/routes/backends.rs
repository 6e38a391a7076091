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
    let same = |declared: &manifest::Route| declared.key().as_ref() == Some(&route.matches);
    release.manifest.routes.iter().find(|declared| declared.leads_to(process) && same(declared))
}

/// How a route speaks to a process of a release, if that has a port for it.
///
/// An instance is spoken to as its own release declared it: the route takes a new port name or
/// protocol at cutover only, and until then instances of both releases answer through it. A release
/// that does not lead this route to this process is taken to listen as the route says now, unless
/// it has TLS on that port where the route needs plain HTTP, or the reverse.
pub(crate) fn backend_protocol(release: &Release, process: &Name, route: &Route) -> Option<BackendProtocol> {
    let manifest = &release.manifest;
    let own = declared(release, process, route);
    let is_opposite = |other: &manifest::Route| {
        let modes = [other.mode, Some(route.matches.mode())];
        other.leads_to(process)
            && other.port == route.port
            && modes.contains(&Some(RouteMode::Http))
            && modes.contains(&Some(RouteMode::Tls))
    };
    if own.is_none() && manifest.routes.iter().any(is_opposite) {
        return None;
    }
    let declared = manifest.processes.get(process)?;
    let (name, port, proxy_protocol) = match own {
        Some(own) => (own.port.as_ref()?, declared.port_number(own.port.as_ref()?)?, own.proxy_protocol),
        None => (route.port.as_ref()?, declared.port(route.port.as_ref()?)?.port, route.proxy_protocol),
    };
    Some(BackendProtocol { port, proxy_protocol, version: version_of(manifest, process, name) })
}

/// The ports at which routes of these modes may reach the instances of a node: every port that an edge's plan may name, and
/// those that the instance's own release routes, because an edge may still act on an older plan.
pub(crate) fn routed_ports(
    state: &State,
    node: NodeId,
    modes: &[RouteMode],
) -> BTreeMap<InstanceId, BTreeSet<u16>> {
    let ports = |instance: &Instance| -> Option<BTreeSet<u16>> {
        let release = state.releases.get(&instance.release)?;
        let name = &instance.process;
        let process = release.manifest.processes.get(name).filter(|_| !instance.is_run)?;
        let own = release
            .manifest
            .routes
            .iter()
            .filter(|route| route.leads_to(name) && modes.contains(&route.mode()));
        let own = own.filter_map(|route| process.port_number(route.port.as_ref()?));
        let current = state
            .routes_of(instance.env)
            .filter(|(_, route)| route.leads_to(name) && modes.contains(&route.matches.mode()));
        let current = current.filter_map(|(_, route)| Some(backend_protocol(release, name, route)?.port));
        Some(own.chain(current).collect())
    };
    let all = state.instances_on(node).filter_map(|(id, instance)| Some((id, ports(instance)?)));
    all.filter(|(_, ports)| !ports.is_empty()).collect()
}

/// The routes that lead to instances of this process and release, as far as the serving release or the one
/// being deployed declares them. A failed deploy may have left others.
pub(crate) fn served_routes(
    state: &State,
    env: EnvId,
    release: &Release,
    process: &Name,
) -> BTreeSet<RouteId> {
    let deploys = state.envs.get(&env).map_or([None, None], |env| [env.serving, env.rolling]);
    let counted = |route: &Route| {
        let releases = deploys.iter().flatten().filter_map(|id| state.deploys.get(id));
        let mut releases = releases.filter_map(|deploy| state.releases.get(&deploy.release));
        releases.any(|release| declared(release, process, route).is_some())
    };
    state
        .routes_of(env)
        .filter(|(_, route)| {
            route.leads_to(process) && backend_protocol(release, process, route).is_some() && counted(route)
        })
        .map(|(id, _)| id)
        .collect()
}
