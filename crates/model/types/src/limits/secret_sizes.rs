//! How many secrets an environment has, and how large they may be.

/// Secrets of one environment.
pub const SECRETS: usize = 256;
/// The maximum size of one secret.
pub const SECRET_VALUE_BYTES: usize = 64 << 10;
/// All secret values of one environment.
pub const SECRETS_BYTES: usize = 1 << 20;
