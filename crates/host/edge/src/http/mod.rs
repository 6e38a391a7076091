//! HTTP routes: ends TLS, and routes each request by its host and path.
//!
//! ```text
//!   connection (here) ─► request: checked ─► proxy: route, front door, limits ─► pool: a connection to an instance
//!                                              │                                    │
//!                                            pages                body, tunnel: streamed or compressed, with timeouts
//! ```
//!
//! hyper reads and writes HTTP, but for HTTP/2 to clients ([`http2`]). The body of a request for an HTTP/1 app is
//! collected first ([`crate::body_buffer`]), and its large responses are read ahead ([`read_ahead`]). Nothing else is buffered beyond
//! its window: a slow reader slows its writer.

mod app_socket;
mod backend_pool;
mod basic_auth;
mod behind_proxy;
mod body;
mod client_connection;
mod compress;
mod edge_cookies;
mod error_pages;
mod exchange;
mod fetch_metadata;
mod front_door;
mod head_limits;
mod headers;
mod http2;
mod https_redirect;
mod interim;
mod login;
mod login_round;
mod maintenance;
mod pass;
mod probe;
mod proxy;
mod read_ahead;
mod request_validation;
mod route_rules;
mod siblings;
mod sleep_answers;
mod socket;
mod websocket_upgrade;

pub use probe::probe;

use crate::{
    certificates::ACME_PROTOCOL, client_timeouts::HTTP_HEAD_WAIT, connection_labels::Outcome,
    state::EdgeState, trusted_proxies::Peer,
};
use client_connection::{Client, ClientIo};
use futures_util::future::BoxFuture;
use head_limits::{HTTP_FIELDS, HTTP_HEAD_BYTES};
use holdfast_os::ConnectionUsage;
use holdfast_types::{HostName, manifest::HttpVersion};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use interim::Interim;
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

/// How long an idle connection stays open while the edge is crowded, and an HTTP/1 connection once it stops. A busy
/// client sends another request in this time; closing at once could cross that request.
const SHORT_IDLE: Duration = Duration::from_secs(1);

/// Serves a connection whose ClientHello, `hello`, asks for `name`. Only a trusted proxy may ask for none.
pub async fn serve_tls(
    shared: &Arc<EdgeState>,
    stream: TcpStream,
    peer: &Peer,
    usage: &Arc<ConnectionUsage>,
    name: Option<HostName>,
    hello: Vec<u8>,
) -> Outcome {
    // A CDN that forces HTTPS brings the CA's request over TLS, also for the first certificate.
    let has_fallback = peer.is_proxy
        || name.as_ref().is_some_and(|name| shared.certificates.challenge(name.as_str()).is_some());
    let config = if has_fallback { &shared.fallback_tls } else { &shared.tls };

    // A proxy uses one connection for any host.
    let name = if peer.is_proxy { None } else { name };
    let Some(client) = Client::new(shared, &stream, peer, usage, name) else { return Outcome::ClientLeft };

    // Boxed, so that the connection does not keep the memory of its handshake.
    let Some(stream) = Box::pin(handshake(config, stream, hello)).await else {
        return Outcome::HandshakeFailed;
    };
    match stream.get_ref().1.alpn_protocol() {
        Some(ACME_PROTOCOL) => {}
        Some(b"h2") => http2::serve(&client, ClientIo::http2(stream, &client)).await,
        _ => serve_http1(&client, stream).await,
    }
    Outcome::HttpClosed
}

/// Serves a connection without TLS.
pub async fn serve_plain(
    shared: &Arc<EdgeState>,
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
    match timeout(wait, accept).await {
        Ok(Ok(stream)) if is_valid => Some(Box::new(stream)),
        _ => None,
    }
}

/// Answers a request in either version of HTTP.
fn handle(
    client: &Arc<Client>,
    request: hyper::Request<body::Source>,
) -> BoxFuture<'static, hyper::Response<body::Download>> {
    proxy::handle(client.begin_request(), request)
}

fn respond(
    client: &Arc<Client>,
    mut request: hyper::Request<Incoming>,
) -> impl Future<Output = Result<hyper::Response<body::Download>, Infallible>> + use<> {
    let client = Arc::clone(client);
    let interim = Interim::of(&mut request);
    let mut response = handle(&client, request.map(body::Source::Http1));
    poll_fn(move |context| {
        let polled = response.as_mut().poll(context);
        for head in interim.take(context) {
            interim::encode(&head, &mut client.interim.lock());
        }
        polled.map(Ok)
    })
}

async fn serve_http1(client: &Arc<Client>, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let io = TokioIo::new(ClientIo::http1(stream, client));
    let connection = http1::Builder::new()
        .header_read_timeout(None)
        .max_header_size(HTTP_HEAD_BYTES)
        .max_headers(HTTP_FIELDS)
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

/// Polls an HTTP connection until it ends, and closes it when it has been idle for too long.
///
/// `shut_down` must begin a graceful shutdown, in which running requests finish and new ones are refused. It is called
/// when the connection is idle. On HTTP/2 it sends GOAWAY, and is also called as soon as the edge begins to stop.
async fn drive<C: Future>(
    client: &Client,
    mut connection: Pin<Box<C>>,
    version: HttpVersion,
    shut_down: impl Fn(Pin<&mut C>),
) {
    let shared = &client.shared;
    let is_http2 = version == HttpVersion::Http2;
    let address = client.usage.address();
    let mut stop = pin!(shared.stopping.raised());
    let mut idle_since = Instant::now();
    let mut last_activity = 0;
    let mut timer = pin!(sleep_until(idle_since + shared.config.head_wait));
    let mut is_stopping = false;
    let mut is_closing = false;

    poll_fn(|context| {
        loop {
            // Errors are ignored: the client has left, or hyper has already told it that its request is not HTTP.
            if connection.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }

            is_stopping = is_stopping || stop.as_mut().poll(context).is_ready();
            let must_send_goaway = is_stopping && is_http2 && !is_closing;

            // Unless GOAWAY is to be sent at once, wait until the connection has been idle for too long.
            if !must_send_goaway {
                if client.activity() != last_activity {
                    idle_since = Instant::now();
                    last_activity = client.activity();
                }

                // Choose how long to wait. It is the client's turn if it owes a request head or was asked to close.
                // An idle connection gets only `SHORT_IDLE` while the edge is stopping or crowded.
                let is_busy = client.usage.is_busy();
                let is_clients_turn = is_closing || client.owes_head();
                let wait = if is_busy {
                    shared.config.keepalive
                } else if is_clients_turn {
                    shared.config.head_wait
                } else if is_stopping || shared.slots.is_crowded_for(address) {
                    SHORT_IDLE
                } else {
                    shared.config.keepalive
                };

                // To save work, the timer is not postponed on each request. If it fires early, it is set again.
                if idle_since + wait < timer.deadline() {
                    timer.as_mut().reset(idle_since + wait);
                }
                std::task::ready!(timer.as_mut().poll(context));

                // The timer has fired. A connection with a running request is not idle, so its time starts again.
                if is_busy {
                    idle_since = Instant::now();
                }
                if Instant::now() < idle_since + wait {
                    timer.as_mut().reset(idle_since + wait);
                    continue;
                }

                // The time is up. Drop the connection if it is already closing, or if an HTTP/1 request head is late.
                let is_http1_head_late = is_clients_turn && !is_http2;
                if is_closing || is_http1_head_late {
                    return Poll::Ready(());
                }
            }

            // Begin the graceful shutdown, and give the client time to close.
            is_closing = true;
            idle_since = Instant::now();
            shut_down(connection.as_mut());
        }
    })
    .await;
}
