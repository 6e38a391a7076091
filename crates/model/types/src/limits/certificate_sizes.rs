//! How large a private key may be, and how many certificates travel at once.

/// Bytes of a private key in PEM.
pub const KEY_PEM_BYTES: usize = 16 * 1024;
/// Certificates that an edge fetches with one request.
pub const CERTIFICATE_FETCH_BATCH_MAX: usize = 64;
