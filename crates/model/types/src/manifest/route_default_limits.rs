//! The limits and timeouts of an HTTP route whose manifest does not set them.

use crate::{ByteSize, DurationMs};

/// The largest request body, unless a route says otherwise.
pub(super) const HTTP_BODY: ByteSize = ByteSize::from_mib(100);
/// Requests and WebSockets of one route in progress at one edge, unless the route says otherwise.
pub(super) const HTTP_ROUTE_CONNECTIONS: u32 = 4096;
/// How long an app may take to begin a response, unless a route says otherwise (`proxy_read_timeout`: 60 s). Long polls
/// of 60 seconds are common, so this is more.
pub(super) const HTTP_RESPONSE_WAIT: DurationMs = DurationMs::from_secs(120);
/// How long a client may pause in a request body, unless a route says otherwise (`client_body_timeout`: 60 s).
pub(super) const HTTP_CLIENT_WAIT: DurationMs = DurationMs::from_secs(60);
/// How long a response, WebSocket or gRPC call may be without data, unless a route says otherwise.
pub(super) const HTTP_STREAM_IDLE: DurationMs = DurationMs::from_secs(3600);
