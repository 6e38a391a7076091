//! Limits of HTTP routes. Where nginx has a default for the same thing, it is named.

use crate::{ByteSize, DurationMs};

/// The largest request body, unless a route says otherwise.
pub const HTTP_BODY: ByteSize = ByteSize::from_mib(100);
/// Requests and WebSockets of one route in progress at one edge, unless the route says otherwise.
pub const HTTP_ROUTE_CONNECTIONS: u32 = 4096;
/// How long an app may take to begin a response, unless a route says otherwise (`proxy_read_timeout`: 60 s). Long polls
/// of 60 seconds are common, so this is more.
pub const HTTP_RESPONSE_WAIT: DurationMs = DurationMs::from_secs(120);
/// How long a client may pause in a request body, unless a route says otherwise (`client_body_timeout`: 60 s).
pub const HTTP_CLIENT_WAIT: DurationMs = DurationMs::from_secs(60);
/// How long a response, WebSocket or gRPC call may be without data, unless a route says otherwise.
pub const HTTP_STREAM_IDLE: DurationMs = DurationMs::from_secs(3600);
/// How long a client may take for the TLS handshake after its ClientHello, and for the head of a request.
pub const HTTP_HEAD_WAIT: DurationMs = DurationMs::from_secs(10);
/// How long a client's connection stays open without a request (`keepalive_timeout`: 75 s).
pub const HTTP_KEEPALIVE: DurationMs = DurationMs::from_secs(75);
/// How long a client may accept no byte of a response (`send_timeout`: 60 s).
pub const HTTP_SEND_WAIT: DurationMs = DurationMs::from_secs(60);
/// How long an edge reads and discards the rest of a request that is already answered (`lingering_time`: 30 s).
pub const HTTP_LINGER: DurationMs = DurationMs::from_secs(30);
/// How long the client may pause meanwhile (`lingering_timeout`: 5 s).
pub const HTTP_LINGER_PAUSE: DurationMs = DurationMs::from_secs(2);
/// The largest head of a request or response, in bytes.
pub const HTTP_HEAD: usize = 64 << 10;
/// Requests in progress on one HTTP/2 connection (`http2_max_concurrent_streams`: 128).
pub const HTTP2_STREAMS: u32 = 128;
/// Idle connections that an edge keeps to one instance.
pub const HTTP_POOL: usize = 256;
/// How long an edge keeps an idle connection to an instance. Servers close theirs after 2 s (Gunicorn), 5 s (Node.js,
/// Apache, Uvicorn) or more; a request that is sent at that moment is lost, so the edge closes first.
pub const HTTP_POOL_IDLE: DurationMs = DurationMs::from_secs(1);
/// Certificates that an edge fetches with one request.
pub const CERTIFICATES_FETCHED: usize = 64;
/// Bytes of a target, `Referer` or `User-Agent` in a line of the access log.
pub const ACCESS_LOG_FIELD: usize = 512;
/// Failed requests that an edge writes to its own log in one second.
pub const HTTP_REPORTS: u64 = 20;
