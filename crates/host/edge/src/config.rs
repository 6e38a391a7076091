//! The settings of an edge.

use crate::{
    backend_connect::BACKEND_CONNECT,
    client_timeouts::{
        CLIENT_HELLO_WAIT, EDGE_HALF_CLOSE_TIMEOUT, HTTP_HEAD_WAIT, HTTP_KEEPALIVE, HTTP_SEND_WAIT,
    },
};
use holdfast_types::{limits, network::IpPrefix};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

/// The most disk space for buffered request bodies, however much is free.
const HTTP_BUFFER_BYTES: u64 = 256 << 30;

/// The configuration of an edge. Only tests change the timeouts and the room for bodies.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory of the stored plan, and of the files of request bodies.
    pub data_dir: PathBuf,
    /// The address for TLS connections; `None` for an edge with TCP routes only.
    pub listen_tls: Option<SocketAddr>,
    /// The address for plain HTTP, bound while there is an HTTP route; `None` to serve HTTPS only.
    pub listen_http: Option<SocketAddr>,
    /// The address on which the ports of TCP and UDP routes are opened.
    pub listen_tcp_address: IpAddr,
    /// The addresses at which clients reach it; if empty, those of this machine.
    pub public_addresses: Vec<IpAddr>,
    /// The networks of proxies whose forwarded headers and PROXY headers are believed.
    pub trusted_proxies: Vec<IpPrefix>,
    /// The ports of TCP routes at which those send a PROXY header.
    pub proxy_protocol_ports: Vec<u16>,
    /// The address of the metrics; `None` to serve none.
    pub metrics: Option<SocketAddr>,
    /// The ports of known servers: no route gets one of them, nor one that the edge itself uses.
    pub servers: BTreeSet<u16>,
    /// The maximum of open connections. For each further one, one of the largest holder is closed.
    pub max_connections: usize,
    /// The timeout for the whole ClientHello.
    pub hello_wait: Duration,
    /// The timeout for connecting to one backend.
    pub connect_wait: Duration,
    /// How long a client may be idle after its backend has closed the connection.
    pub half_closed_wait: Duration,
    /// The timeout for the TLS handshake of an HTTP route, and for the head of a request.
    pub head_wait: Duration,
    /// How long a connection of an HTTP route stays open without a request.
    pub keepalive: Duration,
    /// How long a client may accept nothing of a response.
    pub send_wait: Duration,
    /// The most disk space for buffered request bodies, in bytes.
    pub buffer_bytes: u64,
    /// How long open connections may go on after the stop.
    pub drain_wait: Duration,
    /// Whether the next edge of this node may start during that time. Then only the next one renews leases.
    pub successor: bool,
    /// Runtimes with one thread each, which take new connections in turns. Without any, the edge's own runtime serves them.
    pub workers: Vec<tokio::runtime::Handle>,
}

impl Config {
    /// The default configuration with this data directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen_tls: Some(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 443)),
            listen_http: Some(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 80)),
            listen_tcp_address: Ipv6Addr::UNSPECIFIED.into(),
            metrics: Some(SocketAddr::new(IpAddr::from([127, 0, 0, 1]), 7072)),
            public_addresses: Vec::new(),
            trusted_proxies: Vec::new(),
            proxy_protocol_ports: Vec::new(),
            servers: BTreeSet::new(),
            max_connections: limits::EDGE_CONNECTIONS,
            hello_wait: CLIENT_HELLO_WAIT.into(),
            connect_wait: BACKEND_CONNECT.into(),
            half_closed_wait: EDGE_HALF_CLOSE_TIMEOUT.into(),
            head_wait: HTTP_HEAD_WAIT.into(),
            keepalive: HTTP_KEEPALIVE.into(),
            send_wait: HTTP_SEND_WAIT.into(),
            buffer_bytes: HTTP_BUFFER_BYTES,
            drain_wait: limits::EDGE_DRAIN.into(),
            successor: false,
            workers: Vec::new(),
        }
    }
}
