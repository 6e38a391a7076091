//! Verification of ID tokens.
//!
//! OpenID Connect Core 1.0, section 3.1.3.7, with RFC 7515 (signatures), 7517 (keys) and 7518 (algorithms). `ring`
//! verifies the signatures.
//!
//! Invariants:
//! - Only the asymmetric algorithms of [`algorithm`] are accepted, each with a key of its own type.
//! - Keys come from the provider's key set; keys in a token (`jwk`, `jku`, `x5u`) are ignored.
//! - Claims are read only after the signature was verified.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use holdfast_types::{Timestamp, limits};
use ring::signature::{
    self, EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde::Deserialize;
use serde_json::Value;

/// Keys of a provider that are looked at.
const PROVIDER_KEYS: usize = 64;
/// Maximum clock difference in seconds for `nbf`.
const NBF_LEEWAY_SECS: f64 = 60.0;

const MALFORMED: InvalidToken = InvalidToken::Unreadable("it is malformed");

/// Why an ID token is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidToken {
    /// No known key signed it; the provider may have newer ones.
    #[error("its ID token is not signed with a published key")]
    Key,
    #[error("its ID token cannot be read: {0}")]
    Unreadable(&'static str),
    #[error("its ID token is signed with {0:?}, which is not accepted")]
    Algorithm(String),
    /// A claim is wrong.
    #[error("its ID token {0}")]
    Claim(&'static str),
    /// The token has expired or is not valid yet. Tokens are created for each login, so a clock must be wrong.
    #[error(
        "its ID token is valid {bounds}, but the server time is {now}: a clock is wrong, the provider's or \
         this server's"
    )]
    Clock {
        /// The times between which the token is valid.
        bounds: String,
        /// The time of the check.
        now: Timestamp,
    },
}

/// A public key of a provider (RFC 7517, section 4), with the fields that are used.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Key {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

/// The key set of a provider.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keys(Vec<Key>);

impl Keys {
    /// Decodes a key set. Unknown keys are skipped.
    ///
    /// # Errors
    /// The text is not a key set.
    pub(crate) fn read(text: &[u8]) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        struct Set {
            keys: Vec<Value>,
        }
        let Set { keys } = serde_json::from_slice(text)?;
        let readable_keys = keys.into_iter().filter_map(|key| serde_json::from_value(key).ok());
        Ok(Self(readable_keys.take(PROVIDER_KEYS).collect()))
    }
}

/// How a signature is verified.
#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static RsaParameters),
    /// The curve and the length of a coordinate.
    Ecdsa(&'static EcdsaVerificationAlgorithm, &'static str, usize),
    Ed25519,
}

/// The accepted algorithms.
fn algorithm(name: &str) -> Option<Algorithm> {
    Some(match name {
        "RS256" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => Algorithm::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
        "PS384" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
        "PS512" => Algorithm::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
        "ES256" => Algorithm::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED, "P-256", 32),
        "ES384" => Algorithm::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED, "P-384", 48),
        "EdDSA" | "Ed25519" => Algorithm::Ed25519,
        _ => return None,
    })
}

/// The header of a token (RFC 7515, section 4).
#[derive(Deserialize)]
struct Head {
    alg: String,
    kid: Option<String>,
    /// Critical extensions; none is supported.
    crit: Option<Value>,
}

#[derive(Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    aud: Audience,
    exp: f64,
    nbf: Option<f64>,
    nonce: Option<String>,
    azp: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Many(Vec<String>),
}

/// The claims that an ID token must have.
pub(crate) struct Expected<'a> {
    pub(crate) issuer: &'a str,
    pub(crate) client: &'a str,
    pub(crate) nonce: &'a str,
    pub(crate) now: Timestamp,
}

impl Expected<'_> {
    /// Verifies the signature and the claims of an ID token, and returns its subject.
    ///
    /// # Errors
    /// Fails if the token is malformed, badly signed or expired, or if it was issued for another login.
    pub(crate) fn subject(&self, token: &str, keys: &Keys) -> Result<String, InvalidToken> {
        let payload = verified_payload(token, keys)?;
        let claims: Claims = serde_json::from_slice(&payload)
            .map_err(|_| InvalidToken::Unreadable("its claims are invalid"))?;
        if claims.iss != self.issuer {
            return Err(InvalidToken::Claim("is from another provider"));
        }

        // This client must be the only audience. Any other client in the audience could replay the token here.
        let is_for_this_client = match &claims.aud {
            Audience::One(client) => client == self.client,
            Audience::Many(clients) => {
                !clients.is_empty() && clients.iter().all(|client| client == self.client)
            }
        };
        let names_other_party = claims.azp.is_some_and(|party| party != self.client);
        if !is_for_this_client || names_other_party {
            return Err(InvalidToken::Claim("is for another client"));
        }

        let now_secs = self.now.as_ms() as f64 / 1000.0;
        if now_secs >= claims.exp {
            return Err(self.clock_error("until", claims.exp));
        }
        if let Some(not_before) = claims.nbf
            && now_secs + NBF_LEEWAY_SECS < not_before
        {
            return Err(self.clock_error("from", not_before));
        }

        if claims.nonce.as_deref() != Some(self.nonce) {
            return Err(InvalidToken::Claim("is for another login"));
        }
        if claims.sub.is_empty() || claims.sub.len() > limits::OIDC_SUBJECT_BYTES {
            return Err(InvalidToken::Claim("has no valid subject"));
        }
        Ok(claims.sub)
    }

    fn clock_error(&self, word: &str, bound_secs: f64) -> InvalidToken {
        let bound = Timestamp::from_ms((bound_secs * 1000.0) as u64);
        InvalidToken::Clock { bounds: format!("{word} {bound}"), now: self.now }
    }
}

/// The payload of a token if one of these keys signed it (RFC 7515, section 5.2).
fn verified_payload(token: &str, keys: &Keys) -> Result<Vec<u8>, InvalidToken> {
    let (message, encoded_signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
    let (encoded_head, encoded_claims) = message.split_once('.').ok_or(MALFORMED)?;

    let head_json = decoded(encoded_head).ok_or(MALFORMED)?;
    let head: Head = serde_json::from_slice(&head_json).map_err(|_| MALFORMED)?;
    if head.crit.is_some() {
        return Err(InvalidToken::Unreadable("it has unknown critical extensions"));
    }
    let algorithm = algorithm(&head.alg).ok_or_else(|| InvalidToken::Algorithm(head.alg.clone()))?;

    let claims = decoded(encoded_claims).ok_or(MALFORMED)?;
    let signature = decoded(encoded_signature).ok_or(MALFORMED)?;
    for key in &keys.0 {
        if key.is_candidate_for(&head) && key.verify(algorithm, message, &signature).is_some() {
            return Ok(claims);
        }
    }
    Err(InvalidToken::Key)
}

impl Key {
    fn is_candidate_for(&self, head: &Head) -> bool {
        (head.kid.is_none() || self.kid == head.kid)
            && self.alg.as_ref().is_none_or(|alg| *alg == head.alg)
            && self.usage.as_ref().is_none_or(|usage| usage == "sig")
    }

    /// Verifies a signature; none if the key has another type or did not sign it.
    fn verify(&self, algorithm: Algorithm, message: &str, signature: &[u8]) -> Option<()> {
        let message = message.as_bytes();
        match algorithm {
            Algorithm::Rsa(parameters) if self.kty == "RSA" => {
                let n = number(&self.n)?;
                let e = number(&self.e)?;
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signature).ok()
            }
            Algorithm::Ecdsa(curve, name, size) if self.kty == "EC" && self.crv == name => {
                let x = decoded(&self.x)?;
                let y = decoded(&self.y)?;
                if x.len() != size || y.len() != size {
                    return None;
                }

                // The byte 4 marks an uncompressed point.
                let point = [&[4][..], &x, &y].concat();
                UnparsedPublicKey::new(curve, point).verify(message, signature).ok()
            }
            Algorithm::Ed25519 if self.kty == "OKP" && self.crv == "Ed25519" => {
                UnparsedPublicKey::new(&signature::ED25519, decoded(&self.x)?).verify(message, signature).ok()
            }
            _ => None,
        }
    }
}

fn decoded(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text).ok()
}

/// Decodes a number without leading zeros, which some providers write and `ring` does not accept.
fn number(text: &str) -> Option<Vec<u8>> {
    let bytes = decoded(text)?;
    let first = bytes.iter().position(|byte| *byte != 0)?;
    Some(bytes[first..].to_vec())
}

#[cfg(test)]
mod tests;
