//! Checks of the way in: whether the hosts of routes lead to the edges, and whether the edges accept connections, each
//! from this machine and from the server. Findings say which clients cannot connect.

use super::Finding;
use crate::{commands::dns::record_type, context::Context};
use futures_util::future::join_all;
use holdfast_api::{Code, DnsEdge, DnsName, DnsStatus, TestConnection, routes};
use holdfast_types::limits;
use std::net::{IpAddr, SocketAddr};

const RECORDS: &str = "holdfast dns (prints the records to set)";
const LISTEN_ON_BOTH: &str =
    "start the edges with --tls-listen [::]:443 --http-listen [::]:80 --tcp-address ::";
const SET_ADDRESS: &str = "start the edge with --public-address IP";

pub(super) async fn check(context: &Context, resolver: Option<SocketAddr>) -> Vec<Finding> {
    let mut here = match context.client.read(routes::DNS, &[&context.org]).await {
        Ok(status) => status,
        Err(error) => return vec![Finding::skipped("edges", error.to_string())],
    };
    let at_server = async { context.client.read(routes::DNS_CHECK, &[&context.org]).await };
    let (at_server, ()) = tokio::join!(at_server, check_from_here(&mut here, resolver));
    let mut findings = judge(&here, at_server.as_ref().ok());
    findings.extend(at_server.err().map(|error| match error.code() {
        Some(Code::Forbidden) => {
            Finding::skipped("edges", "this token has no permission to check from the server")
        }
        _ => Finding::skipped("edges", format!("not checked from the server: {error}")),
    }));
    findings
}

async fn check_from_here(status: &mut DnsStatus, resolver: Option<SocketAddr>) {
    for edges in status.edges.chunks_mut(limits::DNS_CHECKS) {
        join_all(edges.iter_mut().map(async |edge| edge.connections = edge.connect().await)).await;
    }
    for names in status.names.chunks_mut(limits::DNS_CHECKS) {
        let look_up = async |name: &mut DnsName| {
            if let Some(host) = name.sample() {
                name.resolved = holdfast_acme::resolve(&host, resolver).await;
            }
        };
        join_all(names.iter_mut().map(look_up)).await;
    }
}

fn judge(here: &DnsStatus, at_server: Option<&DnsStatus>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(different_proxies(here));
    for edge in here.edges.iter().filter(|edge| edge.online) {
        let other = at_server.and_then(|status| status.edges.iter().find(|other| other.node == edge.node));
        for outside in &edge.connections {
            let inside =
                other.and_then(|other| other.connections.iter().find(|inside| inside.to == outside.to));
            findings.push(connection(edge, outside, inside));
        }
        if edge.addresses.is_empty() && !here.names.is_empty() {
            let what = format!("edge {} has no known address, so DNS cannot be checked for it", edge.node);
            findings.push(Finding::attention("edges", what, SET_ADDRESS));
        }
    }
    for name in &here.names {
        let other = at_server.and_then(|status| status.names.iter().find(|other| other.name == name.name));
        match other.filter(|other| other.resolved != name.resolved) {
            None => findings.extend(records(here, name, "")),
            Some(other) => {
                findings.extend(records(here, name, " (seen from here)"));
                findings.extend(records(here, other, " (seen from the server)"));
            }
        }
        findings.extend(families(here, name));
    }
    findings
}

/// An edge that does not trust the proxy of the others takes it for the visitor.
fn different_proxies(status: &DnsStatus) -> Option<Finding> {
    let groups = status.edges_by_proxies();
    let mut each = Vec::new();
    for (networks, edges) in &groups {
        let networks: Vec<String> = networks.iter().map(ToString::to_string).collect();
        let networks = if networks.is_empty() { "none".to_owned() } else { networks.join(",") };
        each.push(format!("{networks} at {}", edges.join(", ")));
    }
    let what = format!("edges trust different proxies: {}", each.join("; "));
    let next = "start all edges with the same --trusted-proxies";
    (groups.len() > 1).then(|| Finding::attention("edges", what, next))
}

const fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// One address of an edge, as tried from this machine and from the server.
fn connection(edge: &DnsEdge, outside: &TestConnection, inside: Option<&TestConnection>) -> Finding {
    let family = family(outside.to.ip());
    let at = format!("edge {} at {}", edge.node, outside.to);
    let blocked = |why: String, next: &str| {
        Finding::attention("edges", format!("{family} clients cannot connect through {at}: {why}"), next)
    };
    let listens = match edge.listen {
        Some(listen) if listen.is_ipv4() && outside.to.is_ipv6() => LISTEN_ON_BOTH,
        _ => "check --public-address and --tls-listen of that edge, and the firewall of its machine",
    };
    // Without a route the server says nothing about the edge.
    let inside = inside.filter(|inside| !inside.no_route).map(|inside| inside.error.as_deref());
    match (outside.error.as_deref(), inside) {
        (None, Some(None)) => {
            Finding::ok("edges", format!("{at} is reachable from here and from the server"))
        }
        (None, Some(Some(why))) => {
            Finding::ok("edges", format!("{at} is reachable from here, but not from the server ({why})"))
        }
        (None, None) => Finding::ok("edges", format!("{at} is reachable from here")),
        (Some(_), Some(Some(why))) if outside.no_route => blocked(format!("{why}, from the server"), listens),
        (Some(_), inside) if outside.no_route => {
            let server = if inside.is_some() { "; the server reaches it" } else { "" };
            Finding::skipped("edges", format!("this machine has no {family} route to {at}{server}"))
        }
        (Some(why), Some(None)) => blocked(
            format!("{why}, from here; the server reaches it, so a firewall or NAT in between blocks it"),
            &format!("allow TCP port {} in firewalls and security groups", outside.to.port()),
        ),
        (Some(why), Some(Some(other))) => {
            blocked(format!("{why}, from here; {other}, from the server"), listens)
        }
        (Some(why), None) => blocked(format!("{why}, from here"), listens),
    }
}

/// Compares what DNS says about a name with what it should say.
fn records(status: &DnsStatus, name: &DnsName, seen: &str) -> Vec<Finding> {
    let host = format!("{}{seen}", name.name);
    let wanted = status.wanted(name);
    let wrong = |what: String| Finding::attention("dns", format!("{host} {what}"), RECORDS);
    let found = match name.resolved.as_deref() {
        None => {
            let what =
                format!("{host} gets no answer from DNS: clients cannot connect once their caches expire");
            return vec![Finding::attention("dns", what, "check the zone's name servers, and the resolver")];
        }
        Some([]) => return vec![wrong("has no A or AAAA record: no client can connect".to_owned())],
        Some(found) => found,
    };
    let proxies = || status.edges.iter().flat_map(|edge| &edge.trusted_proxies);
    let is_edge = |address: &IpAddr| status.edges.iter().any(|edge| edge.addresses.contains(address));
    if found.iter().all(|address| !is_edge(address) && proxies().any(|network| network.contains(*address))) {
        return vec![Finding::ok("dns", format!("{host} resolves to a trusted proxy"))];
    }
    let mut findings = Vec::new();
    for address in found.iter().filter(|address| !wanted.contains(address)) {
        let lost = format!("{} clients that try it cannot connect", family(*address));
        findings.push(wrong(match status.edges.iter().find(|edge| edge.addresses.contains(address)) {
            None => format!("resolves to {address}, which is not an edge of this cluster: {lost}"),
            Some(edge) if !edge.online => {
                format!("resolves to {address} of edge {}, which is offline: {lost}", edge.node)
            }
            Some(_) => format!("has an A record for {address}, although its environment sets ipv4 = false"),
        }));
    }
    for address in wanted.iter().filter(|address| !found.contains(address)) {
        let effect = if found.iter().any(|other| other.is_ipv4() == address.is_ipv4()) {
            "that edge gets none of its clients".to_owned()
        } else {
            format!("{}-only clients cannot connect", family(*address))
        };
        findings.push(wrong(format!("has no {} record for {address}: {effect}", record_type(*address))));
    }
    if findings.is_empty() {
        let found: Vec<String> = found.iter().map(IpAddr::to_string).collect();
        findings.push(Finding::ok("dns", format!("{host} resolves to {}", found.join(", "))));
    }
    findings
}

/// The clients that even correct records leave out.
fn families(status: &DnsStatus, name: &DnsName) -> Option<Finding> {
    let host = &name.name;
    let wanted = status.wanted(name);
    let has_four = wanted.iter().any(IpAddr::is_ipv4);
    let has_six = wanted.iter().any(IpAddr::is_ipv6);
    let attention = |what: &str, next| Finding::attention("clients", format!("{host} {what}"), next);
    let ok = |what: &str| Finding::ok("clients", format!("{host} {what}"));
    Some(match (name.ipv4, has_four, has_six) {
        (true, true, true) => return None,
        (true, true, false) => {
            ok("is IPv4 only, since no edge serves an IPv6 address: IPv6-only clients cannot connect")
        }
        (true, false, true) => {
            attention("needs IPv4, which no edge has: IPv4-only clients cannot connect", SET_ADDRESS)
        }
        (true, false, false) => {
            attention("has no edge with an address: no client can connect", "holdfast nodes list")
        }
        (false, _, true) => {
            ok("is IPv6 only, because its manifest sets ipv4 = false: IPv4-only clients cannot connect")
        }
        (false, _, false) => attention(
            "has ipv4 = false, and no edge serves an IPv6 address: no client can connect",
            LISTEN_ON_BOTH,
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::{super::Verdict, *};
    use holdfast_golden::assert_wording;

    fn edge(address: &str, online: bool) -> DnsEdge {
        let node = "e1".parse().expect("a name");
        let addresses = vec![address.parse().expect("an address")];
        DnsEdge {
            node,
            online,
            listen: None,
            addresses,
            connections: Vec::new(),
            trusted_proxies: Vec::new(),
        }
    }

    #[test]
    fn a_machine_without_a_route_does_not_blame_the_edge() {
        let tried = |error: Option<&str>, no_route| TestConnection {
            to: "[2001:db8::1]:443".parse().expect("an address"),
            error: error.map(str::to_owned),
            no_route,
        };
        let open = tried(None, false);
        let refused = tried(Some("refused"), false);
        let lacking = tried(Some("none"), true);
        let verdict = |outside, inside| connection(&edge("2001:db8::1", true), outside, Some(inside)).verdict;
        assert_eq!(verdict(&lacking, &open), Verdict::Skipped);
        assert_eq!(verdict(&lacking, &lacking), Verdict::Skipped);
        assert_eq!(verdict(&lacking, &refused), Verdict::Attention);
        assert_eq!(verdict(&refused, &lacking), Verdict::Attention);
        assert_eq!(
            verdict(&open, &refused),
            Verdict::Ok,
            "many routers do not lead to their own public address"
        );
    }

    #[test]
    fn records_may_point_at_a_trusted_proxy() {
        let trusted_proxies = vec!["198.51.100.0/24".parse().expect("a network")];
        let edges = vec![DnsEdge { trusted_proxies, ..edge("192.0.2.1", true) }];
        let resolved = Some(vec![IpAddr::from([198, 51, 100, 7])]);
        let name = DnsName { name: "shop.example".parse().expect("a host"), ipv4: true, resolved };
        assert_eq!(records(&DnsStatus { edges, names: Vec::new() }, &name, "")[0].verdict, Verdict::Ok);
    }

    #[test]
    fn online_edges_must_trust_the_same_proxies() {
        let differ = |online: bool| {
            let trusted_proxies = vec!["198.51.100.0/24".parse().expect("a network")];
            let edges =
                vec![DnsEdge { trusted_proxies, ..edge("192.0.2.1", true) }, edge("192.0.2.2", online)];
            different_proxies(&DnsStatus { edges, names: Vec::new() }).is_some()
        };
        assert!(differ(true) && !differ(false));
    }

    #[test]
    fn a_record_of_an_offline_edge_is_named() {
        let status =
            DnsStatus { edges: vec![edge("192.0.2.1", false), edge("192.0.2.2", true)], names: Vec::new() };
        let resolved = Some(status.edges.iter().map(|edge| edge.addresses[0]).collect());
        let name = DnsName { name: "*.shop.example".parse().expect("a host"), ipv4: true, resolved };
        assert_eq!(name.sample().expect("a host").as_str(), "holdfast-check.shop.example");
        let [finding] = &records(&status, &name, "")[..] else { panic!("one finding") };
        assert_wording!("record of an offline edge", finding.what);
        assert!(finding.what.contains("192.0.2.1") && finding.what.contains("e1"), "{}", finding.what);
    }
}
