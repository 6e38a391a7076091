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

    let server_check = async { context.client.read(routes::DNS_CHECK, &[&context.org]).await };
    let (at_server, ()) = tokio::join!(server_check, check_from_here(&mut here, resolver));

    let mut findings = collect_findings(&here, at_server.as_ref().ok());
    if let Err(error) = at_server {
        let why = match error.code() {
            Some(Code::Forbidden) => "this token has no permission to check from the server".to_owned(),
            _ => format!("not checked from the server: {error}"),
        };
        findings.push(Finding::skipped("edges", why));
    }
    findings
}

async fn check_from_here(status: &mut DnsStatus, resolver: Option<SocketAddr>) {
    for edges in status.edges.chunks_mut(limits::DNS_CHECKS) {
        join_all(edges.iter_mut().map(async |edge| edge.connections = edge.connect().await)).await;
    }
    for names in status.names.chunks_mut(limits::DNS_CHECKS) {
        join_all(names.iter_mut().map(|name| look_up(name, resolver))).await;
    }
}

async fn look_up(name: &mut DnsName, resolver: Option<SocketAddr>) {
    if let Some(host) = name.sample() {
        name.resolved = holdfast_acme::resolve(&host, resolver).await;
    }
}

/// Returns the findings about the edges and the DNS names. `here` has the results of the checks from this machine, and
/// `at_server` has the results of the same checks from the server.
fn collect_findings(here: &DnsStatus, at_server: Option<&DnsStatus>) -> Vec<Finding> {
    let server_edges = at_server.map(|status| status.edges.as_slice()).unwrap_or_default();
    let server_names = at_server.map(|status| status.names.as_slice()).unwrap_or_default();
    let mut findings = Vec::new();
    if let Some(finding) = different_proxies(here) {
        findings.push(finding);
    }

    for edge in here.edges.iter().filter(|edge| edge.online) {
        let edge_at_server = server_edges.iter().find(|other| other.node == edge.node);
        let server_connections = edge_at_server.map(|other| other.connections.as_slice()).unwrap_or_default();
        for from_here in &edge.connections {
            let from_server = server_connections.iter().find(|other| other.to == from_here.to);
            findings.push(check_connection(edge, from_here, from_server));
        }

        if edge.addresses.is_empty() && !here.names.is_empty() {
            let what = format!("edge {} has no known address, so DNS cannot be checked for it", edge.node);
            findings.push(Finding::attention("edges", what, SET_ADDRESS));
        }
    }

    for name in &here.names {
        // If this machine and the server get different answers from DNS, check both answers.
        match server_names.iter().find(|other| other.name == name.name) {
            Some(server_name) if server_name.resolved != name.resolved => {
                findings.extend(check_records(here, name, " (seen from here)"));
                findings.extend(check_records(here, server_name, " (seen from the server)"));
            }
            _ => findings.extend(check_records(here, name, "")),
        }
        findings.extend(check_ip_versions(here, name));
    }
    findings
}

/// An edge that does not trust the proxy of the others takes it for the visitor.
fn different_proxies(status: &DnsStatus) -> Option<Finding> {
    let groups = status.edges_by_proxies();
    if groups.len() <= 1 {
        return None;
    }

    let mut descriptions = Vec::new();
    for (networks, edges) in &groups {
        let networks: Vec<String> = networks.iter().map(ToString::to_string).collect();
        let list = if networks.is_empty() { "none".to_owned() } else { networks.join(",") };
        descriptions.push(format!("{list} at {}", edges.join(", ")));
    }
    let what = format!("edges trust different proxies: {}", descriptions.join("; "));
    Some(Finding::attention("edges", what, "start all edges with the same --trusted-proxies"))
}

const fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// What the server's test connection says about an address of an edge.
enum ServerTest<'a> {
    Connected,
    Failed(&'a str),
    /// The server has not tried, or has no route to the address.
    Inconclusive,
}

impl<'a> ServerTest<'a> {
    fn new(connection: Option<&'a TestConnection>) -> Self {
        match connection {
            Some(connection) if !connection.no_route => match &connection.error {
                Some(why) => Self::Failed(why),
                None => Self::Connected,
            },
            _ => Self::Inconclusive,
        }
    }
}

/// Checks whether one address of `edge` is reachable, given the test connections from this machine and from the server.
fn check_connection(
    edge: &DnsEdge,
    from_here: &TestConnection,
    from_server: Option<&TestConnection>,
) -> Finding {
    let address = from_here.to;
    let family = family(address.ip());
    let target = format!("edge {} at {address}", edge.node);
    let server_test = ServerTest::new(from_server);

    let Some(local_error) = &from_here.error else {
        let what = match server_test {
            ServerTest::Connected => format!("{target} is reachable from here and from the server"),
            ServerTest::Failed(why) => {
                format!("{target} is reachable from here, but not from the server ({why})")
            }
            ServerTest::Inconclusive => format!("{target} is reachable from here"),
        };
        return Finding::ok("edges", what);
    };

    // The connection from this machine has failed. Choose the advice that fits the edge's settings.
    let mut next = match edge.listen {
        Some(listen) if listen.is_ipv4() && address.is_ipv6() => LISTEN_ON_BOTH.to_owned(),
        _ => {
            "check --public-address and --tls-listen of that edge, and the firewall of its machine".to_owned()
        }
    };

    // With `no_route`, the error from this machine says nothing about the edge, so only the server's test counts.
    let why = match server_test {
        ServerTest::Connected if from_here.no_route => {
            let what = format!("this machine has no {family} route to {target}; the server reaches it");
            return Finding::skipped("edges", what);
        }
        ServerTest::Inconclusive if from_here.no_route => {
            return Finding::skipped("edges", format!("this machine has no {family} route to {target}"));
        }
        ServerTest::Failed(server_error) if from_here.no_route => format!("{server_error}, from the server"),
        ServerTest::Failed(server_error) => {
            format!("{local_error}, from here; {server_error}, from the server")
        }
        ServerTest::Inconclusive => format!("{local_error}, from here"),
        ServerTest::Connected => {
            next = format!("allow TCP port {} in firewalls and security groups", address.port());
            format!(
                "{local_error}, from here; the server reaches it, so a firewall or NAT in between blocks it"
            )
        }
    };
    Finding::attention("edges", format!("{family} clients cannot connect through {target}: {why}"), next)
}

/// Compares the addresses that `name` resolves to with the addresses that it should have.
///
/// `viewpoint` is appended to the name in each finding, and says where the lookup was made.
fn check_records(status: &DnsStatus, name: &DnsName, viewpoint: &str) -> Vec<Finding> {
    let host = format!("{}{viewpoint}", name.name);
    let wanted = status.wanted(name);

    let Some(resolved) = name.resolved.as_deref() else {
        let what = format!("{host} gets no answer from DNS: clients cannot connect once their caches expire");
        return vec![Finding::attention("dns", what, "check the zone's name servers, and the resolver")];
    };
    if resolved.is_empty() {
        return vec![wrong_records(&host, "has no A or AAAA record: no client can connect")];
    }
    if resolved.iter().all(|address| is_trusted_proxy(status, *address)) {
        return vec![Finding::ok("dns", format!("{host} resolves to a trusted proxy"))];
    }

    // Report the records that should not exist.
    let mut findings = Vec::new();
    for address in resolved.iter().filter(|address| !wanted.contains(address)) {
        let effect = format!("{} clients that try it cannot connect", family(*address));
        let what = match edge_at(status, *address) {
            None => format!("resolves to {address}, which is not an edge of this cluster: {effect}"),
            Some(edge) if !edge.online => {
                format!("resolves to {address} of edge {}, which is offline: {effect}", edge.node)
            }
            // The address of an online edge is unwanted only if the name has IPv4 turned off.
            Some(_) => format!("has an A record for {address}, although its environment sets ipv4 = false"),
        };
        findings.push(wrong_records(&host, &what));
    }

    // Report the records that are missing.
    for address in wanted.iter().filter(|address| !resolved.contains(address)) {
        let has_record_of_family = resolved.iter().any(|other| other.is_ipv4() == address.is_ipv4());
        let effect = if has_record_of_family {
            "that edge gets none of its clients".to_owned()
        } else {
            format!("{}-only clients cannot connect", family(*address))
        };
        let what = format!("has no {} record for {address}: {effect}", record_type(*address));
        findings.push(wrong_records(&host, &what));
    }

    if findings.is_empty() {
        let addresses: Vec<String> = resolved.iter().map(IpAddr::to_string).collect();
        findings.push(Finding::ok("dns", format!("{host} resolves to {}", addresses.join(", "))));
    }
    findings
}

fn wrong_records(host: &str, what: &str) -> Finding {
    Finding::attention("dns", format!("{host} {what}"), RECORDS)
}

fn edge_at(status: &DnsStatus, address: IpAddr) -> Option<&DnsEdge> {
    status.edges.iter().find(|edge| edge.addresses.contains(&address))
}

/// Whether an address belongs to a proxy that an edge trusts, and not to an edge itself.
fn is_trusted_proxy(status: &DnsStatus, address: IpAddr) -> bool {
    let mut networks = status.edges.iter().flat_map(|edge| &edge.trusted_proxies);
    edge_at(status, address).is_none() && networks.any(|network| network.contains(address))
}

/// Checks which IP versions the edges serve for `name`, and reports the clients that therefore cannot connect. Returns
/// `None` if both IPv4 and IPv6 clients can connect.
fn check_ip_versions(status: &DnsStatus, name: &DnsName) -> Option<Finding> {
    let wanted = status.wanted(name);
    let has_ipv4 = wanted.iter().any(IpAddr::is_ipv4);
    let has_ipv6 = wanted.iter().any(IpAddr::is_ipv6);

    let allows_ipv4 = name.ipv4;
    let (what, remedy) = if allows_ipv4 {
        match (has_ipv4, has_ipv6) {
            (true, true) => return None,
            (true, false) => {
                ("is IPv4 only, since no edge serves an IPv6 address: IPv6-only clients cannot connect", None)
            }
            (false, true) => {
                ("needs IPv4, which no edge has: IPv4-only clients cannot connect", Some(SET_ADDRESS))
            }
            (false, false) => {
                ("has no edge with an address: no client can connect", Some("holdfast nodes list"))
            }
        }
    } else if has_ipv6 {
        ("is IPv6 only, because its manifest sets ipv4 = false: IPv4-only clients cannot connect", None)
    } else {
        ("has ipv4 = false, and no edge serves an IPv6 address: no client can connect", Some(LISTEN_ON_BOTH))
    };

    let text = format!("{} {what}", name.name);
    match remedy {
        Some(next) => Some(Finding::attention("clients", text, next)),
        None => Some(Finding::ok("clients", text)),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::CheckStatus, *};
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
        let verdict =
            |outside, inside| check_connection(&edge("2001:db8::1", true), outside, Some(inside)).verdict;
        assert_eq!(verdict(&lacking, &open), CheckStatus::Skipped);
        assert_eq!(verdict(&lacking, &lacking), CheckStatus::Skipped);
        assert_eq!(verdict(&lacking, &refused), CheckStatus::Attention);
        assert_eq!(verdict(&refused, &lacking), CheckStatus::Attention);
        assert_eq!(
            verdict(&open, &refused),
            CheckStatus::Ok,
            "many routers do not lead to their own public address"
        );
    }

    #[test]
    fn records_may_point_at_a_trusted_proxy() {
        let trusted_proxies = vec!["198.51.100.0/24".parse().expect("a network")];
        let edges = vec![DnsEdge { trusted_proxies, ..edge("192.0.2.1", true) }];
        let resolved = Some(vec![IpAddr::from([198, 51, 100, 7])]);
        let name = DnsName { name: "shop.example".parse().expect("a host"), ipv4: true, resolved };
        assert_eq!(
            check_records(&DnsStatus { edges, names: Vec::new() }, &name, "")[0].verdict,
            CheckStatus::Ok
        );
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
        let [finding] = &check_records(&status, &name, "")[..] else { panic!("one finding") };
        assert_wording!("record of an offline edge", finding.what);
        assert!(finding.what.contains("192.0.2.1") && finding.what.contains("e1"), "{}", finding.what);
    }
}
