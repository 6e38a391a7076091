//! HTTP routes: ends TLS, and routes each request by its host and path.
//!
//! ```text
//!   connection (here) ─► request: checked ─► proxy: route, limits ─► pool: a connection to an instance
//!                                              │                        │
//!                                            pages                 body, tunnel: streamed, with timeouts
//! ```
//!
//! hyper reads and writes both versions of HTTP. Nothing is buffered beyond its windows: a slow reader slows its writer.

mod body;
mod client_connection;
mod error_pages;
mod exchange;
mod forwarded;
mod headers;
pub mod pool;
mod proxy;
mod request_validation;
mod route_rules;
mod send_timeout;
pub mod shares;
mod socket;
mod upgrade;

use crate::{
    certificates::ACME_PROTOCOL, connection::Outcome, edge::HTTP_HEAD_WAIT, edge::Shared,
    trusted_proxies::Peer,
};
use client_connection::{Client, ClientIo};
use holdfast_rt::ConnectionUsage;
use holdfast_types::{HostName, manifest::HttpVersion};
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use socket::Socket;
use std::{
    convert::Infallible,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{Instant, sleep_until, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

/// The largest head of a request or response, in bytes.
const HTTP_HEAD_BYTES: usize = 64 << 10;
/// Requests in progress on one HTTP/2 connection (`http2_max_concurrent_streams`: 128).
const HTTP2_STREAMS: u32 = 128;
/// The flow-control window of an upload over HTTP/2: 10 MB/s at a round trip of 100 ms. That of a connection is larger,
/// so that an app which does not read holds up no other.
const UPLOAD_WINDOW: u32 = 1 << 20;
/// How long an idle connection stays open while the edge is crowded, and an HTTP/1 connection once it stops. A busy
/// client sends another request in this time; closing at once could cross that request.
const SHORT_IDLE: Duration = Duration::from_secs(1);

/// Serves a connection whose ClientHello, `hello`, asks for `name`. Only a trusted proxy may ask for none.
pub async fn serve_tls(
    shared: &Arc<Shared>,
    stream: TcpStream,
    peer: &Peer,
    usage: &Arc<ConnectionUsage>,
    name: Option<HostName>,
    hello: Vec<u8>,
) -> Outcome {
    // A CDN that forces HTTPS brings the CA's request over TLS, also for the first certificate.
    let is_validated = |name: &HostName| shared.certificates.challenge(name.as_str()).is_some();
    let has_fallback = peer.is_proxy || name.as_ref().is_some_and(is_validated);
    let config = if has_fallback { &shared.fallback_tls } else { &shared.tls };
    // A proxy uses one connection for any host.
    let name = name.filter(|_| !peer.is_proxy);
    let Some(client) = Client::new(shared, &stream, peer, usage, name) else { return Outcome::ClientLeft };
    // Boxed, so that the connection does not keep the memory of its handshake.
    let Some(stream) = Box::pin(handshake(config, stream, hello)).await else {
        return Outcome::HandshakeFailed;
    };
    match stream.get_ref().1.alpn_protocol() {
        Some(ACME_PROTOCOL) => {}
        Some(b"h2") => serve_http2(&client, stream).await,
        _ => serve_http1(&client, stream).await,
    }
    Outcome::HttpClosed
}

/// Serves a connection without TLS.
pub async fn serve_plain(
    shared: &Arc<Shared>,
    stream: TcpStream,
    peer: &Peer,
    usage: &Arc<ConnectionUsage>,
) -> Outcome {
    let Some(client) = Client::new(shared, &stream, peer, usage, None) else { return Outcome::ClientLeft };
    serve_http1(&client, Socket(stream)).await;
    Outcome::HttpClosed
}

async fn handshake(
    config: &Arc<rustls::ServerConfig>,
    stream: TcpStream,
    hello: Vec<u8>,
) -> Option<Box<TlsStream<Socket>>> {
    let mut is_valid = true;
    let accept = TlsAcceptor::from(Arc::clone(config)).accept_with(Socket(stream), |tls| {
        let mut rest = &hello[..];
        while is_valid && !rest.is_empty() {
            is_valid = tls.read_tls(&mut rest).is_ok() && tls.process_new_packets().is_ok();
        }
    });
    // After a refused ClientHello this only sends the alert.
    let wait = if is_valid { HTTP_HEAD_WAIT.into() } else { SHORT_IDLE };
    timeout(wait, accept).await.ok()?.ok().filter(|_| is_valid).map(Box::new)
}

fn respond(
    client: &Arc<Client>,
    request: hyper::Request<Incoming>,
) -> impl Future<Output = Result<hyper::Response<body::Download>, Infallible>> + use<> {
    let mut response = proxy::handle(client.begin_request(), request);
    poll_fn(move |context| send_timeout::note(response.as_mut().poll(context)).map(Ok))
}

async fn serve_http1(client: &Arc<Client>, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let io = TokioIo::new(ClientIo::http1(stream, client));
    let connection = http1::Builder::new()
        .header_read_timeout(None)
        .max_header_size(HTTP_HEAD_BYTES)
        .max_buf_size(HTTP_HEAD_BYTES)
        .title_case_headers(true)
        .serve_connection(io, service_fn(|request| respond(client, request)))
        .with_upgrades();
    drive(client, Box::pin(connection), HttpVersion::Http1, http1::UpgradeableConnection::graceful_shutdown)
        .await;
    if let Some(tunnel) = client.take_tunnel() {
        Box::pin(tunnel.run(client)).await;
    }
}

async fn serve_http2(client: &Arc<Client>, stream: Box<TlsStream<Socket>>) {
    let io = TokioIo::new(ClientIo::http2(stream, client));
    let connection = http2::Builder::new(send_timeout::Executor(client.shared.config.send_wait))
        .max_concurrent_streams(HTTP2_STREAMS)
        .max_header_list_size(HTTP_HEAD_BYTES as u32)
        .initial_stream_window_size(UPLOAD_WINDOW)
        .initial_connection_window_size(8 * UPLOAD_WINDOW)
        .max_send_buf_size(2 * HTTP_HEAD_BYTES)
        .serve_connection(io, service_fn(|request| respond(client, request)));
    drive(client, Box::pin(connection), HttpVersion::Http2, http2::Connection::graceful_shutdown).await;
}

/// Runs a connection until it ends. `shut_down` lets its requests end and takes no new ones. That is called when the
/// connection is idle for too long, and for HTTP/2, where it sends GOAWAY, as soon as the edge stops.
async fn drive<C: Future>(
    client: &Client,
    mut connection: Pin<Box<C>>,
    version: HttpVersion,
    shut_down: impl Fn(Pin<&mut C>),
) {
    let (shared, is_http2) = (&client.shared, version == HttpVersion::Http2);
    let address = client.usage.address();
    let mut stop = pin!(shared.stopping.raised());
    let (mut since, mut activity) = (Instant::now(), 0);
    let mut timer = pin!(sleep_until(since + shared.config.head_wait));
    let (mut is_stopping, mut is_closing) = (false, false);
    poll_fn(|context| {
        loop {
            // An error is the client's: it has left, or has not spoken HTTP and got hyper's answer to that.
            if connection.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            is_stopping = is_stopping || stop.as_mut().poll(context).is_ready();
            if is_closing || !(is_stopping && is_http2) {
                if client.activity() != activity {
                    (since, activity) = (Instant::now(), client.activity());
                }
                let (is_busy, is_due) = (client.usage.is_busy(), is_closing || client.is_due());
                let wait = match (is_busy, is_due) {
                    (false, true) => shared.config.head_wait,
                    (false, false) if is_stopping || shared.slots.is_crowded_for(address) => SHORT_IDLE,
                    _ => shared.config.keepalive,
                };
                // The timer is moved only to an earlier time, or when it fires: not with each request.
                if since + wait < timer.deadline() {
                    timer.as_mut().reset(since + wait);
                }
                std::task::ready!(timer.as_mut().poll(context));
                since = if is_busy { Instant::now() } else { since };
                if Instant::now() < since + wait {
                    timer.as_mut().reset(since + wait);
                    continue;
                }
                if is_closing || (is_due && !is_http2) {
                    return Poll::Ready(());
                }
            }
            (is_closing, since) = (true, Instant::now());
            shut_down(connection.as_mut());
        }
    })
    .await;
}
