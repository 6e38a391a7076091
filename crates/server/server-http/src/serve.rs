//! Serves connections, with TLS where others could listen. The number of connections is limited, and slow clients are
//! disconnected. Plain HTTP on a TLS port gets an error.
//!
//! On shutdown streams, long polls and logs end at once (see [`Stopping`]), and other requests have
//! [`limits::SERVER_DRAIN`] to finish.

use crate::{
    listener::{Accepted, Listener},
    response::{self, ApiError},
    write_timeout::WriteTimeout,
};
use axum::{
    Router,
    extract::FromRequestParts,
    http::{Extensions, HeaderValue, header, request::Parts},
    response::Response,
};
use futures_util::future::BoxFuture;
use holdfast_api::{Code, Problem};
use holdfast_server_cluster::peer::ApiCertificates;
use holdfast_types::{DurationMs, limits, proxy_header};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::ServiceExt;

/// How long a peer may read nothing of what is sent to it before its connection is closed.
const READER_STALL: DurationMs = DurationMs::from_secs(30);
/// Connections a server holds open at once, if the process may have as many. For each further one, the address with
/// the most loses one.
pub const SERVER_CONNECTIONS: usize = 24_576;
/// File descriptors that a server reserves for its log, its journal and its peers.
pub const SERVER_RESERVED_FDS: usize = 512;
/// The timeout for reading a request head; also the idle timeout of a connection.
const REQUEST_HEAD_WAIT: DurationMs = DurationMs::from_secs(30);
/// The pause after a failed accept, for example without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Signals the shutdown of the server to streams. Never signalled if a router is called directly.
#[derive(Clone, Debug, Default)]
pub struct Stopping(CancellationToken);

impl Stopping {
    pub async fn stopped(&self) {
        self.0.cancelled().await;
    }

    pub fn is_stopped(&self) -> bool {
        self.0.is_cancelled()
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Stopping {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(parts.extensions.get::<Self>().cloned().unwrap_or_default())
    }
}

/// The protocol of a port.
#[derive(Clone, Debug)]
pub enum Transport {
    /// Plain HTTP.
    Plain,
    /// Plain HTTP and TLS, for an address that only this machine reaches.
    Either(ApiCertificates),
    /// TLS only.
    Tls(ApiCertificates),
}

/// Accepts and serves connections until `shutdown` is cancelled. Then it drops the listener, and waits until all
/// connections have ended.
pub fn serve_with(
    listener: Arc<Listener>,
    transport: Transport,
    router: Router,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let slots = holdfast_os::ConnectionPool::new("API connections", connection_limit());
        let connections = TaskTracker::new();
        let force_close = CancellationToken::new();

        loop {
            // Connections that the pool has evicted get to close before a new one is accepted.
            slots.let_evicted_close().await;
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = shutdown.cancelled() => break,
            };
            let stream = match accepted {
                Ok(stream) => stream,
                Err(error) => {
                    tracing::warn!(%error, "a connection could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            let Some(client_address) = stream.address() else { continue };

            // If the pool is full, a new connection may always replace one that has sent nothing yet.
            let may_replace_silent = || true;
            let client_env = None;
            let Some(permit) = slots.admit(client_address.into(), client_env, may_replace_silent) else {
                continue;
            };

            let connection = Connection {
                transport: transport.clone(),
                router: router.clone(),
                stopping: Stopping(shutdown.clone()),
                usage: Arc::clone(permit.usage()),
            };

            // The connection is served until it ends, the pool evicts it, or the shutdown forces it to close.
            let force_close = force_close.clone();
            drop(connections.spawn(async move {
                tokio::select! {
                    _ = force_close.run_until_cancelled_owned(connection.serve(stream)) => {}
                    () = permit.evicted() => {}
                }
            }));
        }

        // Requests that have begun get some time to finish.
        drop(listener);
        connections.close();
        let drained = tokio::time::timeout(limits::SERVER_DRAIN.into(), connections.wait()).await;
        if drained.is_err() {
            tracing::warn!("closing connections still open after {}", limits::SERVER_DRAIN);
        }

        // Force the remaining connections to close. Each of them keeps the log open, and the next server process
        // needs to lock it.
        force_close.cancel();
        connections.wait().await;
    })
}

/// The most connections, so that the log can always open its next file.
fn connection_limit() -> usize {
    let files = holdfast_os::open_files(SERVER_CONNECTIONS + SERVER_RESERVED_FDS);
    let room = files.saturating_sub(SERVER_RESERVED_FDS).max(files / 2);
    if room < SERVER_CONNECTIONS {
        tracing::info!(connections = room, "connections limited by ulimit -n ({files} files)");
    }
    room.min(SERVER_CONNECTIONS)
}

/// One connection.
struct Connection {
    transport: Transport,
    router: Router,
    stopping: Stopping,
    usage: Arc<holdfast_os::ConnectionUsage>,
}

/// The protocol that a client uses.
enum Negotiated {
    /// With the client, if an edge has passed it through and named it.
    Encrypted(Box<TlsStream<TcpStream>>, Option<Peer>),
    Plain(TcpStream),
}

impl Connection {
    /// Serves one connection, after a TLS handshake if the transport and the client use TLS.
    async fn serve(self, stream: Accepted) {
        let stream = match stream {
            Accepted::Port(stream) => stream,
            Accepted::Local(stream) => {
                let localhost = Peer(IpAddr::from(Ipv4Addr::LOCALHOST));
                return self.serve_http(stream, Some(localhost), None).await;
            }
        };

        // Without this option, the kernel would hold back small responses.
        let _best_effort = stream.set_nodelay(true);
        let peer = stream.peer_addr().ok().map(|peer| Peer(peer.ip()));

        let tls = match &self.transport {
            Transport::Plain => return self.serve_http(stream, peer, None).await,
            Transport::Either(certificates) | Transport::Tls(certificates) => certificates.clone(),
        };
        let allows_plain_http = matches!(self.transport, Transport::Either(_));

        let handshake = tokio::time::timeout(REQUEST_HEAD_WAIT.into(), negotiate(&tls, stream));
        let Some(outcome) = self.stopping.0.run_until_cancelled(handshake).await else { return };
        let Ok(negotiated) = outcome else {
            tracing::debug!("TLS handshake timed out");
            return;
        };

        match negotiated {
            Ok(Negotiated::Encrypted(stream, original_client)) => {
                self.serve_http(stream, original_client.or(peer), Some(Encrypted)).await
            }
            Ok(Negotiated::Plain(stream)) if allows_plain_http => self.serve_http(stream, peer, None).await,
            // The client speaks plain HTTP where TLS is required. Each of its requests gets an error that says so.
            Ok(Negotiated::Plain(stream)) => {
                let router = Router::new().fallback(tls_required);
                Self { router, ..self }.serve_http(stream, peer, None).await;
            }
            Err(error) => tracing::debug!(%error, "TLS handshake failed"),
        }
    }

    /// Serves HTTP/1 requests on a stream until the client closes it or the server stops.
    async fn serve_http(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        peer: Option<Peer>,
        encrypted: Option<Encrypted>,
    ) {
        let stopping = self.stopping.clone();
        let usage = self.usage;

        // Each request gets the details of its connection as extensions, where handlers can read them.
        let service = self.router.map_request(move |mut request: hyper::Request<hyper::body::Incoming>| {
            // The pool evicts connections that have not sent a request before those that have.
            usage.set_spoken();
            request.extensions_mut().insert(stopping.clone());
            if let Some(peer) = peer {
                request.extensions_mut().insert(peer);
            }
            if let Some(encrypted) = encrypted {
                request.extensions_mut().insert(encrypted);
            }
            request
        });

        let timed_stream = WriteTimeout::new(stream, READER_STALL.into());
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(Duration::from(REQUEST_HEAD_WAIT))
            .serve_connection(TokioIo::new(timed_stream), TowerToHyperService::new(service));
        let mut connection = std::pin::pin!(connection.with_upgrades());

        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = self.stopping.stopped() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a connection ended early");
        }
    }
}

async fn negotiate(tls: &ApiCertificates, mut stream: TcpStream) -> io::Result<Negotiated> {
    // An HTTP request begins with an uppercase letter, a TLS handshake with the byte 22.
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first[0].is_ascii_uppercase() {
        return Ok(Negotiated::Plain(stream));
    }

    let address = stream.local_addr().ok().map(|address| address.ip().to_canonical());
    let is_from_edge = first[0] == proxy_header::FIRST_BYTE;
    let client = if is_from_edge { read_proxy_header(&mut stream).await? } else { None };

    let handshake = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
    let config = match tls.of_console(&handshake.client_hello()) {
        Some(console_config) => console_config,
        None => tls.to(address).map_err(io::Error::other)?,
    };
    let stream = handshake.into_stream(config).await?;

    // Edges pass through only the clients of the console.
    let client = if tls.has_console() { client } else { None };
    Ok(Negotiated::Encrypted(Box::new(stream), client))
}

/// Reads the header with which an edge passes a client of the console through. Anyone can send one, so it names the
/// client only if it comes from this machine.
async fn read_proxy_header(stream: &mut TcpStream) -> io::Result<Option<Peer>> {
    let mut first = [0; 16];
    stream.read_exact(&mut first).await?;
    let mut remaining = vec![0; proxy_header::remaining(&first).ok_or(io::ErrorKind::InvalidData)?];
    stream.read_exact(&mut remaining).await?;

    let is_local = stream.peer_addr()?.ip().to_canonical() == stream.local_addr()?.ip().to_canonical();
    if !is_local {
        return Ok(None);
    }
    Ok(proxy_header::client(&remaining).map(Peer))
}

/// The answer to plain HTTP on a TLS port. There is no redirect: clients would keep sending their token in plain text
/// unnoticed.
async fn tls_required() -> Response {
    let detail = "plain HTTP request sent to a TLS port; it was not read";
    let hint = "use https:// instead of http://, with the server's fingerprint: --server \
        https://HOST:PORT#sha256=…";
    let mut response = response::written(Problem::new(Code::InvalidRequest, detail).with_hint(hint));
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// The peer's address of a connection; set on each request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Peer(pub(crate) IpAddr);

/// The request came over TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Encrypted;

/// The connection data of a request, for a request that is made on its behalf.
pub fn connection_of(request: &Extensions) -> Extensions {
    let mut connection = Extensions::new();
    copy_extension::<Stopping>(request, &mut connection);
    copy_extension::<Peer>(request, &mut connection);
    copy_extension::<Encrypted>(request, &mut connection);
    copy_extension::<hyper::upgrade::OnUpgrade>(request, &mut connection);
    connection
}

fn copy_extension<T: Clone + Send + Sync + 'static>(source: &Extensions, target: &mut Extensions) {
    if let Some(value) = source.get::<T>() {
        target.insert(value.clone());
    }
}
