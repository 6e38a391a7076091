//! Verifies certificates with the authorities of this machine and configured ones. The error for an unknown authority has its
//! name. A server may also show one of those certificates itself, as curl and browsers allow.

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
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

/// A text has no certificates that can be used.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// A section of the text is malformed.
    #[error("invalid PEM certificates: {0}")]
    Invalid(rustls::pki_types::pem::Error),
    /// No section of the text is a certificate.
    #[error("it has no certificate in PEM form")]
    Empty,
}

/// Parses the certificates in a PEM text.
///
/// # Errors
/// There is none, or one is invalid.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let certificates = parsed.map_err(PemError::Invalid)?;
    if certificates.is_empty() { Err(PemError::Empty) } else { Ok(certificates) }
}

/// The verifier of the platform, with better messages.
#[derive(Debug)]
pub struct Verifier {
    platform: rustls_platform_verifier::Verifier,
    more: Vec<CertificateDer<'static>>,
}

impl Verifier {
    /// Reads the authorities of the machine, which takes some time.
    ///
    /// # Errors
    /// There are none, or one of `more` is invalid.
    pub fn new(more: &[CertificateDer<'static>]) -> Result<Self, Error> {
        let provider = Arc::new(holdfast_tls::provider());
        let platform = rustls_platform_verifier::Verifier::new_with_extra_roots(more.to_vec(), provider)?;
        Ok(Self { platform, more: more.to_vec() })
    }

    /// The configuration of a client that uses it.
    pub fn into_config(self) -> ClientConfig {
        holdfast_tls::client_builder()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_no_client_auth()
    }

    fn is_authority(&self, certificate: &CertificateDer<'_>) -> bool {
        let is_in = |all: &[CertificateDer<'_>]| all.iter().any(|trusted| **trusted == **certificate);
        is_in(&self.more) || is_in(&rustls_native_certs::load_native_certs().certs)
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
        match self.platform.verify_server_cert(certificate, chain, name, ocsp, now) {
            // `openssl req -x509` marks its certificate as an authority, which webpki refuses after it has checked the dates.
            Err(Error::InvalidCertificate(CertificateError::Other(_))) if self.is_authority(certificate) => {
                rustls::client::verify_server_name(&certificate.try_into()?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                // The last one in the chain is the closest to the authority.
                let issuer =
                    issuer(chain.last().unwrap_or(certificate)).unwrap_or_else(|| "an authority".into());
                Err(Error::Other(OtherError(Arc::new(Untrusted { issuer }))))
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.platform.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.platform.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.platform.supported_verify_schemes()
    }
}

/// The object identifiers of names, and the maximum length of a name in messages.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const ORGANIZATION: &[u8] = &[0x55, 0x04, 0x0a];
const NAME_CHARS_MAX: usize = 80;

/// The tag of a certificate's version.
const VERSION_TAG: u8 = 0xa0;

/// The name of a certificate's issuer: its common name or organization (RFC 5280, 4.1.2.4).
fn issuer(certificate: &[u8]) -> Option<String> {
    let outer = Element::first_of(certificate)?;
    let fields = Element::first_of(outer.content)?.content;

    // The fields begin with the version, unless that is 1. The serial number, the algorithm and the issuer follow.
    let first = Element::first_of(fields)?;
    let serial = if first.tag == VERSION_TAG { Element::first_of(first.rest)? } else { first };
    let algorithm = Element::first_of(serial.rest)?;
    let mut attributes = Element::first_of(algorithm.rest)?.content;

    let mut common_name = None;
    let mut organization = None;
    while let Some(set) = Element::first_of(attributes) {
        attributes = set.rest;
        let pair = Element::first_of(set.content)?;
        let kind = Element::first_of(pair.content)?;
        match kind.content {
            COMMON_NAME => common_name = Element::first_of(kind.rest),
            ORGANIZATION => organization = Element::first_of(kind.rest),
            _ => {}
        }
    }

    let name = String::from_utf8_lossy(common_name.or(organization)?.content);
    Some(format!("{:?}", name.chars().take(NAME_CHARS_MAX).collect::<String>()))
}

/// An element of DER data.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    /// The data after the element.
    rest: &'a [u8],
}

impl<'a> Element<'a> {
    fn first_of(bytes: &'a [u8]) -> Option<Self> {
        let (&[tag, length_byte], after_header) = bytes.split_first_chunk()?;

        // A short length is the byte itself. Otherwise the byte says how many bytes the length has.
        let (length, body) = match length_byte {
            0..=0x7f => (usize::from(length_byte), after_header),
            0x81..=0x84 => {
                let (digits, body) = after_header.split_at_checked(usize::from(length_byte - 0x80))?;
                (digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)), body)
            }
            _ => return None,
        };

        let (content, rest) = body.split_at_checked(length)?;
        Some(Self { tag, content, rest })
    }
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
