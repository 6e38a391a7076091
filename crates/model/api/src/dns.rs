//! The host names of routes and the addresses of edges: what DNS should say, and whether it does.

use holdfast_types::{DurationMs, EnvId, HostName, HostPattern, Name, network::IpPrefix};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};
use tokio::{net::TcpStream, time::timeout};

/// The timeout for a test connection to an edge.
const EDGE_CHECK_TIMEOUT: DurationMs = DurationMs::from_secs(3);

/// The names of an org and the edges that serve them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsStatus {
    /// All edges that are not disabled.
    pub edges: Vec<DnsEdge>,
    /// The hosts of all routes but local ones. The wildcard of the domain stands for generated names.
    pub names: Vec<DnsName>,
}

/// The parameters of a check of DNS records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsQuery {
    /// Limits the check to the names of this environment, and makes no connections to edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<EnvId>,
}

/// An edge, as clients see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsEdge {
    /// The name of the edge's node.
    pub node: Name,
    /// Whether the edge sends heartbeats.
    pub online: bool,
    /// The address that it accepts TLS connections on, if it has reported that.
    pub listen: Option<SocketAddr>,
    /// The addresses at which clients reach it.
    pub addresses: Vec<IpAddr>,
    /// After a check: a test connection to each of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub connections: Vec<TestConnection>,
    /// The networks of the proxies that it trusts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<IpPrefix>,
}

/// The result of connecting to an edge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TestConnection {
    /// The address and port.
    pub to: SocketAddr,
    /// Why it has failed, if it has.
    pub error: Option<String>,
    /// The machine that tried has no route there, so the error says nothing about the edge.
    pub no_route: bool,
}

/// The host of one or more routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DnsName {
    /// The name, or a wildcard.
    pub name: HostPattern,
    /// Whether an environment with a route for it wants IPv4.
    pub ipv4: bool,
    /// After a check: its addresses in DNS. Absent if DNS gave no answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved: Option<Vec<IpAddr>>,
}

impl DnsStatus {
    /// The addresses that a name should have: those of all edges that are online, in the families that it wants.
    pub fn wanted(&self, name: &DnsName) -> BTreeSet<IpAddr> {
        let all = self.edges.iter().filter(|edge| edge.online).flat_map(|edge| &edge.addresses);
        all.copied().filter(|address| name.ipv4 || address.is_ipv6()).collect()
    }

    /// The edges that are online, grouped by the proxies that they trust.
    pub fn edges_by_proxies(&self) -> BTreeMap<BTreeSet<IpPrefix>, Vec<&str>> {
        let mut groups = BTreeMap::<BTreeSet<IpPrefix>, Vec<&str>>::new();
        for edge in self.edges.iter().filter(|edge| edge.online) {
            groups
                .entry(edge.trusted_proxies.iter().copied().collect())
                .or_default()
                .push(edge.node.as_str());
        }
        groups
    }
}

impl DnsEdge {
    /// Connects from this machine to the TLS port at each address, within [`EDGE_CHECK_TIMEOUT`]. Sends no data.
    pub async fn connect(&self) -> Vec<TestConnection> {
        let Some(listen) = self.listen else { return Vec::new() };
        let all = self.addresses.iter().map(|address| connect(SocketAddr::new(*address, listen.port())));
        futures_util::future::join_all(all).await
    }
}

async fn connect(to: SocketAddr) -> TestConnection {
    use std::io::ErrorKind::{AddrNotAvailable, ConnectionRefused, NetworkUnreachable};
    let (error, no_route) = match timeout(EDGE_CHECK_TIMEOUT.into(), TcpStream::connect(to)).await {
        Ok(Ok(_)) => (None, false),
        Ok(Err(error)) if error.kind() == ConnectionRefused => (Some("connection refused".to_owned()), false),
        Ok(Err(error)) => {
            (Some(error.to_string()), matches!(error.kind(), NetworkUnreachable | AddrNotAvailable))
        }
        Err(_) => (Some(format!("no answer within {}", EDGE_CHECK_TIMEOUT)), false),
    };
    TestConnection { to, error, no_route }
}

impl DnsName {
    /// The name to look up; for a wildcard, one that it covers.
    pub fn sample(&self) -> Option<HostName> {
        self.name.as_str().replacen('*', "holdfast-check", 1).parse().ok()
    }
}
