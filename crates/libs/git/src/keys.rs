//! SSH keys in the formats of OpenSSH: RFC 8709 for public keys, and its `PROTOCOL.key` for private ones.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use holdfast_api::SecretText;
use ring::signature::{Ed25519KeyPair, KeyPair as _};

const KIND: &str = "ssh-ed25519";

/// An Ed25519 key pair.
pub struct DeployKey {
    /// The line that a forge takes.
    pub public: String,
    /// The text of the file that `ssh` takes.
    pub private: SecretText,
}

/// Byte strings, each after its length.
fn strings(all: &[&[u8]]) -> Vec<u8> {
    all.iter().flat_map(|bytes| [&(bytes.len() as u32).to_be_bytes(), *bytes].concat()).collect()
}

impl DeployKey {
    /// The key pair with this seed.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("a seed has 32 bytes");
        let point = pair.public_key().as_ref();
        let public = strings(&[KIND.as_bytes(), point]);
        // Two equal check numbers come first, and the comment is empty.
        let mut private = [&[0; 8], &public[..], &strings(&[&[seed, point].concat(), b""])].concat();
        private.extend((1..).take(private.len().next_multiple_of(8) - private.len()));
        let unencrypted = strings(&[b"none", b"none", b""]);
        let file =
            [b"openssh-key-v1\0", &unencrypted[..], &1_u32.to_be_bytes(), &strings(&[&public, &private])];
        let [begin, end] = ["BEGIN", "END"].map(|word| format!("-----{word} OPENSSH PRIVATE KEY-----\n"));
        Self {
            public: format!("{KIND} {} holdfast", STANDARD.encode(&public)),
            private: SecretText::new(format!("{begin}{}\n{end}", STANDARD.encode(file.concat()))),
        }
    }
}

/// The fingerprint of a public key such as `ssh-ed25519 AAAA…`, as `ssh` and forges show it; none if that is no key.
pub fn fingerprint(key: &str) -> Option<String> {
    let (kind, encoded) = key.split_once(' ')?;
    let digest = ring::digest::digest(&ring::digest::SHA256, &STANDARD.decode(encoded).ok()?);
    let is_word = kind.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    is_word.then(|| format!("SHA256:{}", STANDARD_NO_PAD.encode(digest)))
}
