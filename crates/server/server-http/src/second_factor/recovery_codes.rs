//! Recovery codes, which stand in for the authenticator app once each.
//!
//! A code has 80 random bits, so a fast hash protects it. The hash needs no key: a server without the master key can
//! check a recovery code.

use data_encoding::BASE32_NOPAD;
use holdfast_api::Password;
use holdfast_domain::second_factor::{RECOVERY_CODES, RecoveryHash, RecoveryHashes};
use holdfast_server_core::Core;
use holdfast_types::PersonId;
use sha2::{Digest, Sha256};

const CODE_BYTES: usize = 10;
/// The letters between two hyphens.
const GROUP_CHARS: usize = 4;

/// A new set of recovery codes.
pub struct RecoveryCodes {
    /// The codes, which are shown once.
    pub codes: Vec<Password>,
    /// What the log stores of them.
    pub hashes: RecoveryHashes,
}

impl RecoveryCodes {
    /// Makes random codes for a user.
    pub fn new(core: &Core, person: PersonId) -> Self {
        let mut codes = Vec::new();
        let mut hashes = Box::new([RecoveryHash([0; 32]); RECOVERY_CODES]);
        for stored in hashes.iter_mut() {
            let code = grouped(&core.random().u128().to_le_bytes()[..CODE_BYTES]);
            *stored = hash(person, &code);
            codes.push(Password::new(code));
        }

        Self { codes, hashes }
    }
}

/// The hash of a code, however a user has typed its case and its hyphens.
pub(super) fn hash(person: PersonId, code: &str) -> RecoveryHash {
    let letters: String = code.chars().filter(char::is_ascii_alphanumeric).collect();
    let text = format!("{person} {}", letters.to_ascii_lowercase());
    RecoveryHash(Sha256::digest(text).into())
}

fn grouped(bytes: &[u8]) -> String {
    let mut code = String::new();
    for (index, letter) in BASE32_NOPAD.encode(bytes).chars().enumerate() {
        if index > 0 && index.is_multiple_of(GROUP_CHARS) {
            code.push('-');
        }
        code.push(letter.to_ascii_lowercase());
    }
    code
}
