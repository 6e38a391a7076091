//! Reading a certificate and its key.

use types::{Timestamp, certificate::Facts, plan::CertifiedKey};

/// A certificate whose key fits it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// What it says.
    pub facts: Facts,
    /// The chain and the key, each in PEM and with nothing else in it.
    pub pem: CertifiedKey,
}

/// Why a certificate cannot be served. The text says what to do, and holds nothing of the key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReadError(String);

/// Checks that edges can serve `chain` with `key` at `now`. Both are PEM; one text that holds both may be given twice.
pub fn check_upload(_chain: &str, _key: &str, _now: Timestamp) -> Result<Certificate, ReadError> {
    Err(ReadError("not written yet".into()))
}
