//! Reading a certificate and its key.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use holdfast_types::{Digest, HostPattern, Timestamp, certificate::Facts, limits, plan::CertifiedKey};
use rustls::{
    InconsistentKeys,
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{ASN1Time, GeneralName, ParsedExtension, X509Certificate, X509Name};

/// Bytes of a chain of certificates in PEM.
pub const CHAIN_PEM_BYTES: usize = 32 * 1024;
/// Characters of an issuer's name that are kept.
const NAME_CHARS_MAX: usize = 128;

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

fn refuse<T>(why: impl Into<String>) -> Result<T, ReadError> {
    Err(ReadError(why.into()))
}

/// Checks that edges can serve `chain` with `key` at `now`. Both are PEM; one text that holds both may be given twice.
///
/// Whether clients trust the issuer is not checked: it may be a private CA.
pub fn check_upload(chain: &str, key: &str, now: Timestamp) -> Result<Certificate, ReadError> {
    let certificate = read(chain, key)?;
    let Facts { not_before, not_after, .. } = certificate.facts;
    if not_after <= now {
        return refuse(format!("the certificate expired at {not_after}; get a new one from its issuer"));
    }
    if now < not_before {
        return refuse(format!(
            "the certificate is not valid before {not_before}, and the server's clock says {now}; upload it then"
        ));
    }
    Ok(certificate)
}

/// Parses a certificate chain and its private key from PEM, and checks them. Expiry is not checked here.
pub(crate) fn read(chain: &str, key: &str) -> Result<Certificate, ReadError> {
    // The caller may pass one file with both the chain and the key, which then gets the larger limit.
    let key_limit = if key == chain { CHAIN_PEM_BYTES } else { limits::KEY_PEM_BYTES };
    for (part, size, max) in [("chain", chain.len(), CHAIN_PEM_BYTES), ("key", key.len(), key_limit)] {
        if size > max {
            return refuse(format!("the {part} is too large: {size} bytes (maximum {max})"));
        }
    }

    // The parser's error is not shown, because it may quote a line of the private key.
    let Ok(ders) = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>() else {
        return refuse("the chain is damaged: it is not valid PEM");
    };
    let mut parsed = Vec::new();
    for (index, der) in ders.iter().enumerate() {
        match x509_parser::parse_x509_certificate(der) {
            Ok((_, certificate)) => parsed.push(certificate),
            Err(error) => {
                return refuse(format!("certificate {} of the chain cannot be read: {error}", index + 1));
            }
        }
    }
    let Some(leaf) = parsed.first() else {
        return refuse("no certificate found: the chain must be PEM, with -----BEGIN CERTIFICATE-----");
    };
    check_order(&parsed)?;

    let leaf_der = &ders[0];
    let facts = read_facts(leaf, leaf_der)?;
    let certified_key = CertifiedKey {
        fingerprint: facts.fingerprint.clone(),
        key: read_key(key, leaf_der)?,
        chain: ders.iter().map(|der| encode_pem("CERTIFICATE", der)).collect(),
    };
    Ok(Certificate { pem: certified_key, facts })
}

/// Each certificate after the first must have issued an earlier one. That allows cross-signed alternatives.
fn check_order(chain: &[X509Certificate<'_>]) -> Result<(), ReadError> {
    for (index, certificate) in chain.iter().enumerate().skip(1) {
        if !chain[..index].iter().any(|earlier| earlier.issuer().as_raw() == certificate.subject().as_raw()) {
            return refuse(format!(
                "the chain is out of order: certificate {} ({}) did not issue any before it; put the server's \
                 certificate first, then its issuer, and so on",
                index + 1,
                display_name(certificate.subject())
            ));
        }
    }
    Ok(())
}

/// Reads the names, the issuer and the validity of a server's certificate. Fails if it cannot serve any name.
fn read_facts(leaf: &X509Certificate<'_>, der: &[u8]) -> Result<Facts, ReadError> {
    let mut names = Vec::<HostPattern>::new();
    let mut renewal_id = None;
    for extension in leaf.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(alternatives) => {
                names.extend(alternatives.general_names.iter().filter_map(dns_name));
            }
            ParsedExtension::AuthorityKeyIdentifier(authority) => {
                // The CA identifies a certificate to renew by the id of the issuer's key and the serial number.
                let issuer_key_id = authority.key_identifier.as_ref().map(|identifier| identifier.0);
                renewal_id = issuer_key_id.map(|key_id| encode_renewal_id(key_id, leaf.raw_serial()));
            }
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.server_auth && !usage.any => {
                return refuse("the certificate is not for servers: its extended key usage lacks serverAuth");
            }
            _ => {}
        }
    }

    names.sort();
    names.dedup();
    if names.is_empty() {
        return refuse(format!(
            "the certificate ({}) has no DNS name; clients ignore the common name, so get one with a subjectAltName",
            display_name(leaf.subject())
        ));
    }

    Ok(Facts {
        fingerprint: Digest::from_sha256(Sha256::digest(der).into()),
        names,
        issuer: display_name(leaf.issuer()),
        not_before: timestamp(leaf.validity().not_before),
        not_after: timestamp(leaf.validity().not_after),
        renewal_id,
    })
}

fn dns_name(name: &GeneralName<'_>) -> Option<HostPattern> {
    let GeneralName::DNSName(name) = name else { return None };
    name.to_ascii_lowercase().parse().ok()
}

/// The id under which a CA has the renewal information of a certificate.
fn encode_renewal_id(authority_key: &[u8], serial: &[u8]) -> String {
    [BASE64_URL_SAFE_NO_PAD.encode(authority_key), BASE64_URL_SAFE_NO_PAD.encode(serial)].join(".")
}

fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp::from_ms(u64::try_from(time.timestamp()).unwrap_or(0) * 1000)
}

/// The organization and the common name.
fn display_name(name: &X509Name<'_>) -> String {
    let organization = name.iter_organization().find_map(|part| part.as_str().ok());
    let text = match (organization, name.iter_common_name().find_map(|part| part.as_str().ok())) {
        (Some(organization), Some(common)) if !common.contains(organization) => {
            format!("{organization} {common}")
        }
        (_, Some(only)) | (Some(only), None) => only.to_owned(),
        (None, None) => "unnamed".to_owned(),
    };
    text.chars().filter(|letter| !letter.is_control()).take(NAME_CHARS_MAX).collect()
}

/// Parses a private key, checks that it belongs to the certificate `leaf`, and returns it as PEM.
fn read_key(text: &str, leaf: &CertificateDer<'static>) -> Result<String, ReadError> {
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return refuse("the key is encrypted; remove its passphrase with `openssl pkey -in KEY -out PLAIN`");
    }
    let Ok(key) = PrivateKeyDer::from_pem_slice(text.as_bytes()) else {
        return refuse("no private key found: the key must be PEM, with -----BEGIN PRIVATE KEY-----");
    };
    let Ok(signer) = any_supported_type(&key) else {
        return refuse(
            "the key is damaged or of an unsupported type; use ECDSA with P-256 or P-384, RSA with 2048 to 4096 bits, \
             or Ed25519",
        );
    };

    match rustls::sign::CertifiedKey::new(vec![leaf.clone()], signer).keys_match() {
        Ok(()) => {}
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            return refuse(
                "the key does not match the certificate; use the key that the certificate was requested with",
            );
        }
        Err(error) => return refuse(format!("the certificate cannot be served: {error}")),
    }

    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    Ok(encode_pem(label, key.secret_der()))
}

fn encode_pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
