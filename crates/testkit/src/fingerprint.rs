//! How the demo's server proves that it has a secret without saying it.

use sha2::{Digest as _, Sha256};

/// The first eight bytes of the SHA-256 of a secret, in hexadecimal digits. It tells nothing of one that is
/// long and random, as the demo's is; a short one could be guessed from it.
pub fn fingerprint(secret: &str) -> String {
    Sha256::digest(secret).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}
