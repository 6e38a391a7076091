//! Which peers may name another client, and the PROXY headers in which they do. `http/behind_proxy.rs` reads what they say
//! in requests.
//!
//! No instance is trusted, whatever networks the operator has named. Those on this machine come from its instance range;
//! others, and those that come through a proxy, from their prefix or an address of their host, which servers list. Until
//! one has, only loopback can be trusted. The reasons are in docs/internals/edge.md.

use crate::{
    closed_routes::Arrival,
    connection_labels::{Outcome, Source},
    state::EdgeState,
};
use holdfast_types::proxy_header::{self, Header, NoHeader};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio::{
    io::AsyncReadExt as _,
    net::TcpStream,
    time::{sleep, timeout},
};

/// The wait for the rest of a PROXY header. Senders write it at once, and a peek cannot wait for more bytes.
const PARTIAL_HEADER_PAUSE: Duration = Duration::from_millis(10);

/// The client of a connection: the other end of its socket, or the one that a PROXY header has named.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// The client's address, never IPv4-mapped.
    pub from: SocketAddr,
    /// The address that it connected to, if that is not the socket's.
    to: Option<SocketAddr>,
    /// Whether it has used TLS, to the edge or to a proxy.
    pub has_tls: bool,
    /// Whether it is a trusted proxy, whose requests name their own clients.
    pub is_proxy: bool,
    /// The other end of the socket, if that was a trusted proxy when it connected.
    trusted_sender: Option<IpAddr>,
}

impl Peer {
    /// Identifies the client of a connection. If `from` is a trusted proxy, reads the client from its PROXY header.
    ///
    /// # Errors
    /// The header is late or invalid, or missing at a port that needs one.
    pub async fn identify(
        shared: &EdgeState,
        source: Source,
        stream: &mut TcpStream,
        from: SocketAddr,
    ) -> Result<Self, Outcome> {
        let from = canonical(from);
        let is_proxy = trusts(shared, from.ip());
        let trusted_sender = is_proxy.then_some(from.ip());
        let peer = Self { from, to: None, has_tls: source == Source::Tls, is_proxy, trusted_sender };

        // On a TCP route we cannot detect a PROXY header: the app may speak first, or the client's own bytes may look
        // like a header. So a TCP port reads a header only if it is configured to require one.
        let is_tcp = matches!(source, Source::Tcp(_));
        let is_required =
            matches!(source, Source::Tcp(port) if shared.config.proxy_protocol_ports.contains(&port));
        let port_accepts_header = if is_tcp { is_required } else { true };
        let may_have_header = peer.is_proxy && port_accepts_header;
        if !may_have_header {
            return Ok(peer);
        }

        let Ok(header) = Box::pin(timeout(shared.config.head_wait, read_header(stream))).await else {
            return Err(Outcome::HelloTooSlow);
        };
        match header? {
            None if is_required => Err(Outcome::NotTls),
            Some(Header { addresses: Some((client, to)), has_tls, .. }) => {
                // A remote proxy must not pass off a client as local to this machine.
                let client = canonical(client);
                let is_credible = may_speak_for(from.ip(), client.ip());
                Ok(Self {
                    from: if is_credible { client } else { from },
                    to: Some(to),
                    // Most load balancers do not report that they terminated TLS, so port 443 counts as TLS too.
                    has_tls: peer.has_tls || has_tls || to.port() == 443,
                    is_proxy: trusts(shared, client.ip()),
                    trusted_sender,
                })
            }
            _ => Ok(peer),
        }
    }

    /// Waits until a proxy of this connection turns out to be a host of instances, which may be never. A new host can
    /// run an instance before this edge has heard of the host.
    pub async fn trust_lost(&self, shared: &EdgeState) {
        let Some(sender) = self.trusted_sender else { return std::future::pending().await };
        let mut reserved = shared.ports.by_servers.subscribe();
        while trusts(shared, sender) && (!self.is_proxy || trusts(shared, self.from.ip())) {
            // The future is boxed, so that other connections do not have its size.
            Box::pin(reserved.changed()).await.expect("the edge's state has the sender");
        }
    }

    /// Whether a PROXY header has named the client.
    pub fn arrival(&self) -> Arrival {
        if self.to.is_some() { Arrival::Proxied } else { Arrival::Direct }
    }

    /// The addresses for a PROXY header to a backend; `None` if the client has left.
    pub fn addresses(&self, stream: &TcpStream) -> Option<(SocketAddr, SocketAddr)> {
        let to = match self.to {
            Some(to) => to,
            None => stream.local_addr().ok()?,
        };
        Some((self.from, to))
    }
}

/// Whether an address is that of a trusted proxy.
pub fn trusts(shared: &EdgeState, address: IpAddr) -> bool {
    if !shared.config.trusted_proxies.iter().any(|network| network.contains(address)) {
        return false;
    }
    address.is_loopback() || !may_be_instance(shared, address)
}

/// Whether an instance may connect from this address. Any address may, until a server has listed the sources.
pub fn may_be_instance(shared: &EdgeState, address: IpAddr) -> bool {
    let may_be_remote = match &shared.ports.by_servers.borrow().instance_sources {
        Some(sources) => sources.iter().any(|network| network.contains(address)),
        None => true,
    };
    may_be_remote || shared.local_instances.may_have(address)
}

/// Whether a proxy can speak of this client. Its loopback is not the edge's, whose clients get `localhost` routes.
pub fn may_speak_for(proxy: IpAddr, client: IpAddr) -> bool {
    proxy.is_loopback() || !client.is_loopback()
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Consumes a header, and nothing else.
async fn read_header(stream: &mut TcpStream) -> Result<Option<Header>, Outcome> {
    let mut buffer = vec![0; proxy_header::HEADER_BYTES];
    loop {
        let Ok(count @ 1..) = stream.peek(&mut buffer).await else { return Err(Outcome::ClientLeft) };
        match proxy_header::parse(&buffer[..count]) {
            Ok(header) => {
                stream.read_exact(&mut buffer[..header.length]).await.map_err(|_| Outcome::ClientLeft)?;
                return Ok(Some(header));
            }
            Err(NoHeader::Absent) => return Ok(None),
            Err(NoHeader::Incomplete) => sleep(PARTIAL_HEADER_PAUSE).await,
            Err(NoHeader::Invalid) => return Err(Outcome::NotTls),
        }
    }
}
