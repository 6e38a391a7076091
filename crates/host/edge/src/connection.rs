//! One connection: reads the server name, finds the route, connects to a backend, and relays.
//!
//! ```text
//!   accepted ─► ClientHello (TLS only) ─► take table ─► try backends ─► release table ─► relay
//!                  │ invalid, too slow      │    │ no route  │ all refuse
//!                  ▼                        ▼    ▼           ▼
//!                closed             HTTP route   closed    closed
//! ```
//!
//! The table is taken only when the name is known, so a slow client does not delay the acknowledgement of plans; see
//! [`crate::active_table`].

use crate::{
    backend_connect::EDGE_CONNECT_TOTAL,
    certificates::ACME_PROTOCOL,
    client_hello, closed_routes,
    connection_labels::{Outcome, Source},
    console, http,
    instance_counters::{Awaited, OpenConnection},
    load_balancer::{self, Candidates},
    postgres,
    relay::{Side, relay, reset},
    route_counters::RouteCounters,
    routing_table::{Named, Route},
    state::EdgeState,
    target_ejection::Lost,
    trusted_proxies::Peer,
    waker::Hold,
};
use holdfast_os::ConnectionUsage;
use holdfast_types::{HostName, RouteId, limits, manifest::ProxyProtocol, proxy_header, sleep::WakeCause};
use socket2::SockRef;
use std::{
    cell::RefCell,
    io::{self, Read as _},
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};

thread_local! {
    /// The buffer for first bytes. One in each task would stay allocated as long as its connection.
    static CHUNK: RefCell<[u8; limits::CLIENT_HELLO_BYTES]> = const { RefCell::new([0; limits::CLIENT_HELLO_BYTES]) };
}

/// The beginning of a TLS connection.
struct Hello {
    name: HostName,
    /// All bytes that were read of the handshake.
    bytes: Vec<u8>,
    /// Whether the client has asked for TLS in PostgreSQL's way.
    is_postgres: bool,
}

/// A connection to a backend.
struct Connected {
    stream: TcpStream,
    open: OpenConnection,
    host_lost: Lost,
    proxy_protocol: ProxyProtocol,
    route: Arc<RouteCounters>,
}

/// One end of a relayed connection. An eviction resets it, so that truncated data does not look complete.
struct End<'a> {
    stream: TcpStream,
    usage: &'a ConnectionUsage,
}

impl Drop for End<'_> {
    fn drop(&mut self) {
        if self.usage.is_evicted() {
            reset(&self.stream);
        }
    }
}

/// Serves one accepted connection until it ends.
pub async fn serve(
    shared: &Arc<EdgeState>,
    source: Source,
    mut client: TcpStream,
    from: SocketAddr,
    usage: &Arc<ConnectionUsage>,
) -> Outcome {
    let peer = match Peer::identify(shared, source, &mut client, from).await {
        Ok(peer) => peer,
        Err(outcome) => return outcome,
    };
    usage.set_visitor(peer.from.ip().into());
    tokio::select! {
        biased;
        () = peer.trust_lost(shared) => Outcome::NotAllowed,
        outcome = serve_peer(shared, source, client, &peer, usage) => outcome,
    }
}

async fn serve_peer(
    shared: &Arc<EdgeState>,
    source: Source,
    mut client: TcpStream,
    peer: &Peer,
    usage: &Arc<ConnectionUsage>,
) -> Outcome {
    // The futures of HTTP are boxed, so that other connections do not have their size.
    let hello = match source {
        Source::Http => return Box::pin(http::serve_plain(shared, client, peer, usage)).await,
        Source::Tcp(_) => None,
        Source::Tls => {
            let mut reader = client_hello::Reader::default();
            let read = timeout(shared.config.hello_wait, read_hello(&mut client, &mut reader)).await;
            match read.unwrap_or(Err(Outcome::HelloTooSlow)) {
                Ok(hello) => Some(hello),
                Err(Outcome::NoName) if peer.is_proxy => {
                    return Box::pin(http::serve_tls(shared, client, peer, usage, None, reader.into_raw()))
                        .await;
                }
                Err(outcome) => return outcome,
            }
        }
    };
    dispatch(shared, source, client, peer, usage, hello).await
}

/// Finds the route of a connection by its TLS server name or by its port, and serves the connection.
async fn dispatch(
    shared: &Arc<EdgeState>,
    source: Source,
    client: TcpStream,
    peer: &Peer,
    usage: &Arc<ConnectionUsage>,
    hello: Option<Hello>,
) -> Outcome {
    // Connections for the console are relayed to a server, unless a CA is validating one of our challenges.
    if let Some(hello) = &hello
        && shared.console.has_name(&hello.name)
        && !is_validation(shared, hello)
    {
        let Some(addresses) = peer.addresses(&client) else { return Outcome::ClientLeft };
        let relaying =
            console::pass_through(&shared.console, &shared.config, client, addresses, usage, &hello.bytes);
        return Box::pin(relaying).await;
    }

    // Look for a `tls` or `tcp` route, whose bytes are relayed as they are. If `relayed_route` is `None`, the edge
    // terminates TLS itself and serves HTTP.
    let table = shared.active.table();
    let relayed_route = match (&hello, source) {
        // The edge answers a CA's validation itself, whatever the route is.
        (Some(hello), _) if is_validation(shared, hello) => None,
        (Some(hello), _) => match table.by_name(&hello.name) {
            Some(Named::Passthrough(route)) => {
                usage.set_env(route.env);
                Some(route)
            }
            Some(Named::Http(paths)) if !hello.is_postgres => {
                // The path is not known yet, so the connection counts for the route with the shortest prefix.
                if let Some(route) = paths.shortest() {
                    usage.set_env(route.env);
                }
                None
            }
            // A trusted proxy may send a server name that has no route. Its requests name the real host.
            None if peer.is_proxy && !hello.is_postgres => None,
            _ => return Outcome::NoRoute,
        },
        (None, Source::Tcp(port)) => table.by_port(port),
        (None, _) => None,
    };
    let Some(route) = relayed_route else {
        drop(table);
        let Some(Hello { name, bytes, .. }) = hello else { return Outcome::NoRoute };
        return Box::pin(http::serve_tls(shared, client, peer, usage, Some(name), bytes)).await;
    };

    if !closed_routes::admits(shared, route, peer.from.ip(), peer.arrival()) {
        return Outcome::NotAllowed;
    }

    // The table is released here, because waking the environment may take long.
    let route_id = route.id;
    let counters = Arc::clone(&route.counters);
    drop(table);

    let mut hold = Hold::default();
    let connected = connect_when_awake(shared, route_id, peer, &mut hold, hello.as_ref()).await;
    let counter = if connected.is_ok() { &counters.carried } else { &counters.closed };
    counter.fetch_add(1, Relaxed);
    match connected {
        Ok(backend) => pass_through(shared, client, peer, usage, backend, hello).await,
        Err(outcome) => outcome,
    }
}

/// Whether a CA validates a challenge of ours. The name may still have a `tls` route that an HTTP route is to replace.
fn is_validation(shared: &EdgeState, hello: &Hello) -> bool {
    shared.certificates.challenge(hello.name.as_str()).is_some()
        && hello.bytes.windows(ACME_PROTOCOL.len()).any(|bytes| bytes == ACME_PROTOCOL)
}

/// Relays a connection to a backend until it ends.
///
/// The backend first gets a PROXY header, if it expects one, and then the ClientHello that was already read.
async fn pass_through(
    shared: &EdgeState,
    client: TcpStream,
    peer: &Peer,
    usage: &ConnectionUsage,
    mut backend: Connected,
    hello: Option<Hello>,
) -> Outcome {
    let mut first_bytes = match backend.proxy_protocol {
        ProxyProtocol::Off => Vec::new(),
        version => match peer.addresses(&client) {
            Some((from, to)) if version == ProxyProtocol::V1 => proxy_header::header_v1(from, to),
            Some((from, to)) => proxy_header::header(from, to),
            // The socket has lost its addresses, which means that the client has disconnected.
            None => return Outcome::ClientLeft,
        },
    };

    if let Some(hello) = hello {
        if hello.is_postgres {
            // A PostgreSQL backend must first be asked for TLS, just as the client has asked the edge.
            let handshake = postgres::connect(&mut backend.stream, &first_bytes);
            let Ok(Some(())) = Box::pin(timeout(shared.config.hello_wait, handshake)).await else {
                return Outcome::BackendsFailed;
            };
            // The PROXY header was sent with that handshake.
            first_bytes.clear();
        }
        first_bytes = if first_bytes.is_empty() { hello.bytes } else { [first_bytes, hello.bytes].concat() };
    }

    let half_closed_wait = shared.config.half_closed_wait;
    let first_speakers = &backend.route.first_speakers;
    let mut client_end = End { stream: client, usage };
    let mut backend_end = End { stream: backend.stream, usage };
    let ended_by = tokio::select! {
        biased;
        side = relay(
            &mut client_end.stream,
            &mut backend_end.stream,
            first_bytes,
            half_closed_wait,
            usage,
            |side| first_speakers.record(side),
        ) => Some(side),
        () = &mut backend.host_lost => None,
        () = backend.open.deposed() => {
            reset(&client_end.stream);
            Some(Side::Backend)
        }
    };

    match ended_by {
        Some(Side::Client) => Outcome::ClientClosed,
        Some(Side::Backend) => {
            backend.open.backend_closed_first();
            Outcome::BackendClosed
        }
        None => {
            // The backend's host has stopped answering. Resetting the client tells it that the response is truncated.
            // Resetting the backend discards unsent data, which must not arrive when the host returns.
            reset(&client_end.stream);
            reset(&backend_end.stream);
            Outcome::HostSilent
        }
    }
}

/// The result of one read from a client whose server name is not known yet.
enum Received {
    /// The first bytes of PostgreSQL's request for TLS, which comes before the ClientHello.
    Postgres(Vec<u8>),
    Tls(client_hello::Progress),
}

/// Reads a client's TLS ClientHello up to the server name. A PostgreSQL client may negotiate TLS before that.
async fn read_hello(client: &mut TcpStream, reader: &mut client_hello::Reader) -> Result<Hello, Outcome> {
    let mut is_postgres = false;
    // The first data usually arrives with the connection, but tokio has not seen it yet. So the first read bypasses
    // tokio and does not wait.
    let mut is_first_read = true;

    loop {
        if !is_first_read {
            client.readable().await.map_err(|_| Outcome::ClientLeft)?;
        }

        let received = CHUNK.with_borrow_mut(|chunk| {
            let room = &mut chunk[..reader.room()];
            let result = if is_first_read {
                // `Read` is implemented for a shared reference to the socket.
                let socket = SockRef::from(&*client);
                (&*socket).read(room)
            } else {
                client.try_read(room)
            };
            let bytes = match result {
                Ok(0) => return Err(Outcome::ClientLeft),
                Ok(count) => &chunk[..count],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => &[],
                Err(_) => return Err(Outcome::ClientLeft),
            };

            // Only the very first bytes of a connection can be PostgreSQL's request for TLS.
            let is_reader_empty = reader.room() == limits::CLIENT_HELLO_BYTES;
            let is_start_of_connection = !is_postgres && is_reader_empty;
            if is_start_of_connection && postgres::begins(bytes) {
                return Ok(Received::Postgres(bytes.to_vec()));
            }
            reader.feed(bytes).map(Received::Tls).map_err(outcome_of_bad_hello)
        })?;
        is_first_read = false;

        match received {
            Received::Postgres(first_bytes) => {
                Box::pin(postgres::accept(client, &first_bytes)).await.ok_or(Outcome::NotTls)?;
                is_postgres = true;
            }
            Received::Tls(client_hello::Progress::Incomplete) => {}
            Received::Tls(client_hello::Progress::Name(name)) => {
                return Ok(Hello { name, bytes: std::mem::take(reader).into_raw(), is_postgres });
            }
        }
    }
}

fn outcome_of_bad_hello(error: client_hello::Error) -> Outcome {
    match error {
        client_hello::Error::NotTls | client_hello::Error::Malformed => Outcome::NotTls,
        client_hello::Error::NoName | client_hello::Error::BadName => Outcome::NoName,
        client_hello::Error::TooLong => Outcome::HelloTooLong,
    }
}

/// Connects to a backend of a route, after waking its environment if that sleeps.
async fn connect_when_awake(
    shared: &EdgeState,
    route: RouteId,
    peer: &Peer,
    hold: &mut Hold,
    hello: Option<&Hello>,
) -> Result<Connected, Outcome> {
    loop {
        // Held until the connection is counted as open: `acked_means_unused` depends on it.
        let table = shared.active.table();
        let route = table.by_id(route).ok_or(Outcome::NoRoute)?;
        let is_awake = hold.try_enter(route.waker.as_ref(), || WakeCause::Connection {
            route: route.matches.to_string(),
            client: peer.from.ip().to_string(),
        });
        if !is_awake {
            drop(table);
            Box::pin(hold.wait()).await.map_err(|_| Outcome::NoBackend)?;
            continue;
        }

        let outcome = match connect_any(shared, route, hello.is_some()).await {
            Ok(connected) => return Ok(connected),
            Err(outcome) => outcome,
        };
        drop(table);

        let Some(pause) = hold.retry_after() else { return Err(outcome) };
        tokio::time::sleep(pause).await;
    }
}

/// Connects to the first backend of a route that accepts. `has_hello`: the client has already spoken.
async fn connect_any(shared: &EdgeState, route: &Route, has_hello: bool) -> Result<Connected, Outcome> {
    let deadline = Instant::now() + Duration::from(EDGE_CONNECT_TOTAL);
    for backend in Candidates::new(shared, route) {
        let proxy_protocol = backend.proxy_protocol;
        let counters = &route.counters;
        let sends_first =
            has_hello || proxy_protocol != ProxyProtocol::Off || counters.first_speakers.is_client();
        if let Some(stream) =
            load_balancer::connect(shared, deadline, route, &backend.target, sends_first).await
        {
            let open = OpenConnection::new(Arc::clone(&backend.target.counters), Awaited::Connection);
            let host_lost = backend.target.host.wait_until_lost(Instant::now());
            return Ok(Connected { stream, open, host_lost, proxy_protocol, route: Arc::clone(counters) });
        }
    }
    Err(if route.backends.is_empty() { Outcome::NoBackend } else { Outcome::BackendsFailed })
}
