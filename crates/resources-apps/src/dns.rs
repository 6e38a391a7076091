//! The names of an org's routes and the addresses of the edges, and a check of both from this server.

use futures_util::future::join_all;
use holdfast_api::{DnsEdge, DnsName, DnsQuery, DnsStatus};
use holdfast_domain::{NodeHealth, State, routes::generated, state::NodeState};
use holdfast_server_http::{Read, Result};
use holdfast_types::{EnvId, HostPattern, OrgId, limits, plan::NodeRole};
use std::collections::BTreeMap;

/// `GET …/dns`
pub(crate) async fn show(read: Read, org: OrgId) -> Result<DnsStatus> {
    Ok(DnsStatus { edges: edges(&read), names: names(&read, org, None) })
}

/// `GET …/dns/check`. Tenants choose the names, so the server connects only to addresses that edges have reported.
pub(crate) async fn check(read: Read<DnsQuery>, org: OrgId) -> Result<DnsStatus> {
    let mut edges = edges(&read);
    let mut names = names(&read, org, read.query.env);
    edges.truncate(limits::DNS_CHECKS);
    names.truncate(limits::DNS_CHECKS);
    let resolver = read.http.acme.resolver();
    let tested = if read.query.env.is_some() { &[] } else { &edges[..] };
    let connections = join_all(tested.iter().map(DnsEdge::connect));
    let lookups = join_all(names.iter().map(|name| look_up(name, resolver)));
    let (connections, lookups) = tokio::join!(connections, lookups);
    edges.iter_mut().zip(connections).for_each(|(edge, connections)| edge.connections = connections);
    names.iter_mut().zip(lookups).for_each(|(name, resolved)| name.resolved = resolved);
    Ok(DnsStatus { edges, names })
}

async fn look_up(name: &DnsName, resolver: Option<std::net::SocketAddr>) -> Option<Vec<std::net::IpAddr>> {
    holdfast_acme::resolve(&name.sample()?, resolver).await
}

fn edges<Q>(read: &Read<Q>) -> Vec<DnsEdge> {
    let (observed, now) = read.http.core.observed();
    let nodes = read.state.nodes.iter();
    let nodes =
        nodes.filter(|(_, node)| node.roles.contains(&NodeRole::Edge) && node.state != NodeState::Disabled);
    let mut edges: Vec<DnsEdge> = nodes
        .map(|(id, node)| {
            let seen = observed.nodes.get(id).and_then(|seen| seen.edge.as_ref());
            let listeners = seen.and_then(|seen| seen.ports.http.as_ref());
            let is_heard = seen.is_some_and(|seen| now < seen.last.plus(observed.lease()));
            DnsEdge {
                node: node.name.clone(),
                online: is_heard && node.health == NodeHealth::Reachable,
                listen: listeners.and_then(|listeners| listeners.tls),
                addresses: listeners.map(|listeners| listeners.public.clone()).unwrap_or_default(),
                connections: Vec::new(),
                trusted_proxies: listeners.map(|it| it.trusted_proxies.clone()).unwrap_or_default(),
            }
        })
        .collect();
    edges.sort_by(|one, other| one.node.cmp(&other.node));
    edges
}

fn names<Q>(read: &Read<Q>, org: OrgId, env: Option<EnvId>) -> Vec<DnsName> {
    let state = &read.state;
    let wildcard = generated::wildcard(&state.domain());
    let mut names: BTreeMap<HostPattern, bool> = wildcard.iter().map(|name| (name.clone(), true)).collect();
    let routes = state.routes.values().filter(|route| env.is_none_or(|env| env == route.env));
    for route in routes.filter(|route| read.shows(org, route.env)) {
        let (Some(host), ipv4) = (route.matches.host(), wants_ipv4(state, route.env)) else { continue };
        if !(ipv4 && wildcard.as_ref().is_some_and(|wildcard| wildcard.covers(host.as_str()))) {
            *names.entry(host).or_default() |= ipv4;
        }
    }
    names.retain(|name, _| !name.is_local());
    names.into_iter().map(|(name, ipv4)| DnsName { name, ipv4, resolved: None }).collect()
}

/// As the release that is being deployed says, or else the one that serves.
fn wants_ipv4(state: &State, env: EnvId) -> bool {
    let deploy = state.envs.get(&env).and_then(|env| env.rolling.or(env.serving));
    state.release_of(deploy).is_none_or(|release| release.manifest.network.ipv4)
}
