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

    // A check of one environment looks up its names, and does not connect to the edges.
    let resolver = read.http.acme.resolver();
    let tested_edges = if read.query.env.is_some() { &[] } else { &edges[..] };
    let (connections, lookups) = tokio::join!(
        join_all(tested_edges.iter().map(DnsEdge::connect)),
        join_all(names.iter().map(|name| look_up(name, resolver))),
    );

    for (edge, connections) in edges.iter_mut().zip(connections) {
        edge.connections = connections;
    }
    for (name, resolved) in names.iter_mut().zip(lookups) {
        name.resolved = resolved;
    }
    Ok(DnsStatus { edges, names })
}

async fn look_up(name: &DnsName, resolver: Option<std::net::SocketAddr>) -> Option<Vec<std::net::IpAddr>> {
    holdfast_acme::resolve(&name.sample()?, resolver).await
}

fn edges<Q>(read: &Read<Q>) -> Vec<DnsEdge> {
    let (observed, now) = read.http.core.observed();
    let mut edges = Vec::new();
    for (id, node) in &read.state.nodes {
        if !node.roles.contains(&NodeRole::Edge) || node.state == NodeState::Disabled {
            continue;
        }

        let report = observed.nodes.get(id).and_then(|status| status.edge.as_ref());
        let listeners = report.and_then(|report| report.ports.http.as_ref());
        let has_lease = report.is_some_and(|report| now < report.last.plus(observed.lease()));
        edges.push(DnsEdge {
            node: node.name.clone(),
            online: has_lease && node.health == NodeHealth::Reachable,
            listen: listeners.and_then(|listeners| listeners.tls),
            addresses: listeners.map(|listeners| listeners.public.clone()).unwrap_or_default(),
            connections: Vec::new(),
            trusted_proxies: listeners.map(|listeners| listeners.trusted_proxies.clone()).unwrap_or_default(),
        });
    }
    edges.sort_by(|left, right| left.node.cmp(&right.node));
    edges
}

fn names<Q>(read: &Read<Q>, org: OrgId, env: Option<EnvId>) -> Vec<DnsName> {
    let state = &read.state;
    let wildcard = generated::wildcard(&state.domain());
    let mut names: BTreeMap<HostPattern, bool> = wildcard.iter().map(|name| (name.clone(), true)).collect();
    let routes = state.routes.values().filter(|route| env.is_none_or(|env| env == route.env));
    for route in routes.filter(|route| read.shows(org, route.env)) {
        let Some(host) = route.matches.host() else { continue };
        let needs_ipv4 = wants_ipv4(state, route.env);
        let is_under_wildcard = wildcard.as_ref().is_some_and(|wildcard| wildcard.covers(host.as_str()));
        if needs_ipv4 && is_under_wildcard {
            continue;
        }
        *names.entry(host).or_default() |= needs_ipv4;
    }
    names.retain(|name, _| !name.is_local());
    names.into_iter().map(|(name, ipv4)| DnsName { name, ipv4, resolved: None }).collect()
}

/// Whether an environment wants IPv4, by the release that is being deployed, or else by the one that serves.
fn wants_ipv4(state: &State, env: EnvId) -> bool {
    let deploy = state.envs.get(&env).and_then(|env| env.rolling.or(env.serving));
    state.release_of(deploy).is_none_or(|release| release.manifest.network.ipv4)
}
