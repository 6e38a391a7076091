//! Lets the demo app prove that it has a secret without revealing it.

use sha2::{Digest as _, Sha256};

/// The first eight bytes of a secret's SHA-256, in hex. Safe only for long random secrets such as the demo's;
/// a short one could be brute-forced.
pub fn fingerprint(secret: &str) -> String {
    Sha256::digest(secret).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}
