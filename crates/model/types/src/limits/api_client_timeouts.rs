//! How long clients of the API wait, and how servers keep their streams and polls alive meanwhile.

use crate::DurationMs;

/// How long a client waits for a connection to a server.
pub const CLIENT_CONNECT_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// The default response timeout of a client.
pub const CLIENT_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// The interval of keep-alive comments on an idle stream.
pub const STREAM_PING: DurationMs = DurationMs::from_secs(10);
/// The read timeout of a stream.
pub const STREAM_READ_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// The polling interval while waiting for a condition.
pub const WAIT_POLL: DurationMs = DurationMs::from_ms(250);
/// How long a long poll is held open.
pub const POLL_WAIT: DurationMs = DurationMs::from_secs(25);
/// The first wait before an agent or an edge asks for its control plane again.
pub const LINK_RETRY_MIN: DurationMs = DurationMs::from_ms(100);
/// The longest wait before an agent or an edge asks for its control plane again.
pub const LINK_RETRY_MAX: DurationMs = DurationMs::from_secs(5);
