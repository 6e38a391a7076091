//! Limits of reading and ordering certificates.

/// Bytes of a chain of certificates in PEM.
pub const CHAIN_PEM: usize = 32 * 1024;
/// Bytes of a private key in PEM.
pub const KEY_PEM: usize = 16 * 1024;
/// Bytes of the message of a failed try.
pub const ACME_ERROR: usize = 2000;
