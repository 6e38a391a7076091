//! How long an edge waits for a slow or idle client. Timeouts that a route can set have their defaults in the manifest.

use holdfast_types::DurationMs;

/// How long a client may take to send its ClientHello.
pub(crate) const CLIENT_HELLO_WAIT: DurationMs = DurationMs::from_secs(5);
/// A connection whose backend has ended may stay this long without a byte before it is closed.
pub(crate) const EDGE_HALF_CLOSE_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// How long a client may take for the TLS handshake after its ClientHello, and for the head of a request.
pub(crate) const HTTP_HEAD_WAIT: DurationMs = DurationMs::from_secs(10);
/// How long a client's connection stays open without a request (`keepalive_timeout`: 75 s).
pub(crate) const HTTP_KEEPALIVE: DurationMs = DurationMs::from_secs(75);
/// How long a client may accept no byte of a response (`send_timeout`: 60 s).
pub(crate) const HTTP_SEND_WAIT: DurationMs = DurationMs::from_secs(60);
