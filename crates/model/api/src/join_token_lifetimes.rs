//! How long join tokens last: the defaults of the command line, and the most that a server grants.

use holdfast_types::DurationMs;

/// The default lifetime of a token for a node.
pub const NODE_TOKEN_TTL: DurationMs = DurationMs::from_secs(3600);
/// The default lifetime of a token for a server.
pub const SERVER_TOKEN_TTL: DurationMs = DurationMs::from_secs(900);
/// The longest lifetime of a token for a server, which is worth the master key.
pub const SERVER_TOKEN_TTL_MAX: DurationMs = DurationMs::from_secs(3600);
