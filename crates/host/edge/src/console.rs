//! Passes TLS connections for the console's host name through to a server. The edge has no key for that name.
//!
//! The name comes with each lease and is not stored: without a server there is no console.

use crate::{backend_connect::set_keepalive, config::Config, connection_labels::Outcome, relay::Side};
use holdfast_api::ServerAddress;
use holdfast_os::{ClientAddress, ConnectionUsage, SharedPool};
use holdfast_types::{HostName, proxy_header};
use parking_lot::RwLock;
use std::net::SocketAddr;
use tokio::{net::TcpStream, time::timeout};

/// Connections that one edge passes to servers, which need most of theirs for nodes.
const CONSOLE_CONNECTIONS: usize = 1024;

/// Where the console is.
#[derive(Debug)]
pub struct Console {
    host: RwLock<Option<HostName>>,
    /// Hosts and ports. They are tried in order, since a session exists on one server only.
    servers: RwLock<Vec<(String, u16)>>,
    slots: SharedPool<ClientAddress>,
}

impl Default for Console {
    fn default() -> Self {
        let slots = SharedPool::new("connections to the console", CONSOLE_CONNECTIONS);
        Self { host: RwLock::default(), servers: RwLock::default(), slots }
    }
}

impl Console {
    /// Sets the name, and the URLs of the servers.
    pub fn set(&self, host: Option<HostName>, servers: &[String]) {
        // A node may have joined by the console's URL, which leads to an edge.
        let edge = host.as_ref().map(|host| (host.as_str(), 443));
        let servers = servers.iter().filter_map(|url| host_and_port(url));
        *self.servers.write() = servers.filter(|(name, port)| Some((name.as_str(), *port)) != edge).collect();
        *self.host.write() = host;
    }

    /// Whether this is the console's name.
    pub fn has_name(&self, name: &HostName) -> bool {
        self.host.read().as_ref() == Some(name)
    }
}

/// Relays a connection, of which `hello` was read already, to the first server that accepts it.
pub async fn pass_through(
    console: &Console,
    config: &Config,
    mut client: TcpStream,
    (from, to): (SocketAddr, SocketAddr),
    usage: &ConnectionUsage,
    hello: &[u8],
) -> Outcome {
    let Ok(_slot) = console.slots.try_take(from.ip().into()) else { return Outcome::OverBound };
    let servers = console.servers.read().clone();
    for (host, port) in servers {
        let connected = timeout(config.connect_wait, TcpStream::connect((host.as_str(), port))).await;
        let Ok(Ok(mut server)) = connected else { continue };
        let _best_effort = server.set_nodelay(true);
        set_keepalive(&server);
        let first_bytes = [&proxy_header::header(from, to)[..], hello].concat();
        let wait = config.half_closed_wait;
        return match crate::relay::relay(&mut client, &mut server, first_bytes, wait, usage, |_| ()).await {
            Side::Client => Outcome::ClientClosed,
            Side::Backend => Outcome::BackendClosed,
        };
    }
    Outcome::BackendsFailed
}

fn host_and_port(url: &str) -> Option<(String, u16)> {
    let address = url.parse::<ServerAddress>().ok()?;
    let authority = address.url.split('/').nth(2)?;
    let port = address.port()?;
    let host = authority.strip_suffix(format!(":{port}").as_str()).unwrap_or(authority);
    Some((host.trim_start_matches('[').trim_end_matches(']').to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_addresses_other_than_the_consoles_url() {
        let pinned = format!("https://[fd00::1]:7070#sha256={}", "ab".repeat(32));
        let urls =
            ["https://console.example", "http://127.0.0.1:7070", pinned.as_str(), "https://one.example"];
        let console = Console::default();
        console.set("console.example".parse().ok(), &urls.map(str::to_owned));
        let expected = [("127.0.0.1", 7070), ("fd00::1", 7070), ("one.example", 443)];
        assert_eq!(*console.servers.read(), expected.map(|(host, port)| (host.to_owned(), port)));
    }
}
