//! A message that only one recipient can read: X25519 with a new key on each side, HKDF-SHA-256, AES-256-GCM.
//!
//! It does not prove who has sealed it: TLS does that. It keeps the message from the member that forwards it.

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral},
    hkdf::{HKDF_SHA256, Salt},
    rand::SystemRandom,
};

/// An X25519 public key.
pub(crate) type PublicKey = [u8; 32];

/// A key pair for one message.
pub(crate) struct KeyPair {
    private: EphemeralPrivateKey,
    pub(crate) public: PublicKey,
}

impl KeyPair {
    pub(crate) fn generate() -> Self {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new());
        let private = private.expect("the kernel gives random bytes");
        let public = private.compute_public_key().expect("every X25519 key has one");
        Self { private, public: public.as_ref().try_into().expect("it has 32 bytes") }
    }

    /// Reads a message; none if it was sealed to another key, or changed.
    pub(crate) fn open(self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (sender, body) = sealed.split_first_chunk::<32>()?;
        let recipient = self.public;
        let mut body = body.to_vec();
        let key = self.agree(sender, &[sender.as_slice(), recipient.as_slice()])?;
        Some(key.open_in_place(nonce(), Aad::empty(), &mut body).ok()?.to_vec())
    }

    /// The key of the message between these two public keys.
    fn agree(self, other: &PublicKey, both: &[&[u8]]) -> Option<LessSafeKey> {
        let other_key = UnparsedPublicKey::new(&X25519, other);
        let agreed = agree_ephemeral(self.private, &other_key, |shared_secret| {
            let secret = Salt::new(HKDF_SHA256, b"holdfast sealed box 1").extract(shared_secret);
            let key = secret.expand(both, &AES_256_GCM).expect("32 bytes are not too many");
            LessSafeKey::new(UnboundKey::from(key))
        });
        agreed.ok()
    }
}

/// Seals a message; none if the key is invalid.
pub(crate) fn seal(recipient: &PublicKey, mut message: Vec<u8>) -> Option<Vec<u8>> {
    let own = KeyPair::generate();
    let sender = own.public;
    let key = own.agree(recipient, &[sender.as_slice(), recipient.as_slice()])?;
    key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut message).ok()?;
    Some([sender.as_slice(), message.as_slice()].concat())
}

/// Each key encrypts one message.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_recipient_reads_a_sealed_message() {
        let recipient = KeyPair::generate();
        let sealed = seal(&recipient.public, b"master key".to_vec()).expect("a valid key");
        assert!(!sealed.windows(6).any(|part| part == b"master"));
        assert_eq!(KeyPair::generate().open(&sealed), None);
        assert_eq!(KeyPair::generate().open(&sealed[..9]), None);
        assert_eq!(recipient.open(&sealed), Some(b"master key".to_vec()));
    }
}
