//! Verifies certificates with the authorities of this machine and configured ones. The error for an unknown authority has its
//! name.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::ring,
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
};
use std::sync::Arc;

/// A certificate is from an authority that is not known.
#[derive(Debug, thiserror::Error)]
#[error("it was issued by {issuer}, which this machine does not trust")]
pub struct Untrusted {
    issuer: String,
}

impl Untrusted {
    /// The cause of a failed request, if that is an unknown authority.
    pub fn of<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Self> {
        match holdfast_types::find_cause(error)? {
            Error::Other(other) => other.0.downcast_ref(),
            _ => None,
        }
    }
}

/// Parses the certificates in a PEM text.
///
/// # Errors
/// There is none, or one is invalid.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|error| format!("invalid PEM certificates: {error}"))?;
    if found.is_empty() { Err("it has no certificate in PEM form".to_owned()) } else { Ok(found) }
}

/// The verifier of the platform, with better messages.
#[derive(Debug)]
pub(crate) struct Verifier(rustls_platform_verifier::Verifier);

impl Verifier {
    /// Reads the authorities of the machine, which takes some time.
    pub(crate) fn new(more: &[CertificateDer<'static>]) -> Result<Self, Error> {
        let provider = Arc::new(ring::default_provider());
        rustls_platform_verifier::Verifier::new_with_extra_roots(more.to_vec(), provider).map(Self)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let found = self.0.verify_server_cert(certificate, chain, name, ocsp, now);
        found.map_err(|error| match error {
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                // The last one in the chain is the closest to the authority.
                let by = issuer(chain.last().unwrap_or(certificate)).unwrap_or_else(|| "an authority".into());
                Error::Other(OtherError(Arc::new(Untrusted { issuer: by })))
            }
            other => other,
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// The object identifiers of names, and the maximum length of a name in messages.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const ORGANIZATION: &[u8] = &[0x55, 0x04, 0x0a];
const NAME_CHARS_MAX: usize = 80;

/// The name of a certificate's issuer: its common name or organization (RFC 5280, 4.1.2.4).
fn issuer(certificate: &[u8]) -> Option<String> {
    /// Splits DER data into the tag and content of its first element, and the rest.
    fn element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
        let (&[tag, first], rest) = bytes.split_first_chunk()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
                (digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        Some((tag, content, rest))
    }
    let (_, certificate, _) = element(certificate)?;
    let (_, fields, _) = element(certificate)?;
    let (tag, _, after) = element(fields)?;
    // The version comes first, unless it is 1.
    let (_, _, after_serial) = element(if tag == 0xa0 { after } else { fields })?;
    let (_, _, after_algorithm) = element(after_serial)?;
    let (_, mut names, _) = element(after_algorithm)?;
    let mut found = (None, None);
    while let Some((_, set, rest)) = element(names) {
        names = rest;
        let (_, pair, _) = element(set)?;
        let (_, kind, value) = element(pair)?;
        let text = || element(value).map(|(_, text, _)| String::from_utf8_lossy(text).into_owned());
        match kind {
            COMMON_NAME => found.0 = text(),
            ORGANIZATION => found.1 = text(),
            _ => {}
        }
    }
    let name = found.0.or(found.1)?;
    Some(format!("{:?}", name.chars().take(NAME_CHARS_MAX).collect::<String>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An authority of a test, with a name in three parts: `O=Example, OU=Registries, CN=Example Root`.
    const AUTHORITY: &str = include_str!("../tests/authority.pem");

    #[test]
    fn a_certificate_names_its_issuer() {
        let found = certificates(AUTHORITY.as_bytes()).expect("one certificate");
        assert_eq!(issuer(&found[0]).as_deref(), Some("\"Example Root\""));
        for length in 0..found[0].len() {
            // Truncated data must not cause a panic.
            let _any = issuer(&found[0][..length]);
        }
        assert!(certificates(b"no certificate").is_err());
    }
}
