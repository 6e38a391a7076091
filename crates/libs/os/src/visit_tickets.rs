//! Signs and verifies the [tickets of visitors](holdfast_types::visit), with Ed25519 (RFC 8032).
//!
//! A ticket is the JSON of its session, a dot, and the signature of that text. Both parts are in base64 for URLs. Only
//! servers have the private key, so an edge can verify tickets and cannot make them.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use holdfast_types::visit::{Session, TICKET_BYTES_MAX};
use ring::{
    digest::{SHA256, digest},
    signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey},
};

/// The private key of a cluster's tickets.
#[derive(Debug)]
pub struct TicketKey(Ed25519KeyPair);

impl TicketKey {
    /// The key that these secret bytes stand for. They must be used for nothing else.
    pub fn new(seed: &[u8; 32]) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed"))
    }

    /// The key for [`verify`].
    pub fn public_key(&self) -> [u8; 32] {
        self.0.public_key().as_ref().try_into().expect("a key of Ed25519 has 32 bytes")
    }

    /// Makes the ticket of a session.
    pub fn sign(&self, session: &Session) -> String {
        let payload = URL_SAFE_NO_PAD.encode(serde_json::to_vec(session).expect("a session is plain data"));
        let signature = URL_SAFE_NO_PAD.encode(self.0.sign(payload.as_bytes()));
        format!("{payload}.{signature}")
    }
}

/// The session of a ticket that has the signature of this key. The session may have expired.
pub fn verify(public_key: &[u8; 32], ticket: &str) -> Option<Session> {
    if ticket.len() > TICKET_BYTES_MAX {
        return None;
    }

    let (payload, signature) = ticket.split_once('.')?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    UnparsedPublicKey::new(&ED25519, public_key).verify(payload.as_bytes(), &signature).ok()?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

/// SHA-256 of a random secret: a browser's nonce, a token, or the key of a link.
pub fn hash_secret(secret: &[u8]) -> [u8; 32] {
    digest(&SHA256, secret).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{
        EnvId, PersonId, Timestamp,
        visit::{LoginEvents, VisitorId},
    };

    #[test]
    fn ticket_is_valid_only_with_its_key_and_its_content() {
        let label = "a".repeat(63);
        let session = Session {
            visitor: VisitorId::User(PersonId::from_u128(1)),
            login: LoginEvents::OF_TOKEN,
            env: EnvId::from_u128(1),
            host: format!("{label}.{label}.{label}.{}", &label[..61]).parse().expect("the longest name"),
            nonce_hash: "0".repeat(64),
            logged_in: Timestamp::from_ms(1_800_000_000_000),
            expires: Timestamp::from_ms(1_800_000_000_001),
        };
        let key = TicketKey::new(&[1; 32]);
        let ticket = key.sign(&session);
        assert_eq!(verify(&key.public_key(), &ticket), Some(session.clone()));
        assert_eq!(verify(&TicketKey::new(&[2; 32]).public_key(), &ticket), None);

        let other = key.sign(&Session { env: EnvId::from_u128(2), ..session });
        let (other_payload, _) = other.split_once('.').expect("two parts");
        let (_, signature) = ticket.split_once('.').expect("two parts");
        assert_eq!(verify(&key.public_key(), &format!("{other_payload}.{signature}")), None);
    }
}
