//! The hash of a route's password, which servers make and edges check.
//!
//! It is fast on purpose, because an edge computes it for each request of a stranger. The reasons are in
//! docs/internals/edge.md.

use holdfast_types::manifest::PasswordHash;
use ring::hmac;

/// Hashes credentials as a request has them: `USER:PASSWORD` in base64, here without padding.
pub fn hash_credentials(salt: [u8; 32], credentials: &[u8]) -> PasswordHash {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salt), credentials);
    PasswordHash { salt, hash: tag.as_ref().try_into().expect("SHA-256 has 32 bytes") }
}
