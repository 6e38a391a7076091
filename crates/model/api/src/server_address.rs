//! A server's address and pinned fingerprint.
//!
//! ```text
//!   http://127.0.0.1:7070                      a server of this machine, known by its socket (see `local_socket`)
//!   https://10.0.0.5:7070#sha256=3f…           known by the fingerprint of its authority's certificate
//!   https://holdfast.example                   known by a name and the roots that this machine trusts
//! ```
//! The fingerprint is that of the cluster's certificate authority or of the server's own certificate. With a
//! fingerprint nothing else is checked: not the name, the authority's dates or this machine's roots.

use crate::local_socket;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use sha2::{Digest as _, Sha256};
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    str::FromStr,
    sync::Arc,
};

/// Offered by ALPN when a fingerprint is pinned, so that a server presents its own certificate also under the console's
/// host name. It is never selected.
pub const PINNED_PROTOCOL: &[u8] = b"holdfast-pinned";
/// The prefix of a fingerprint.
const KIND: &str = "sha256=";

/// SHA-256 over a certificate, in DER.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    /// The fingerprint of a certificate.
    pub fn of(certificate: &[u8]) -> Self {
        Self(Sha256::digest(certificate).into())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(KIND)?;
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

fn parse_fingerprint(text: &str) -> Option<Fingerprint> {
    let digits = text.strip_prefix(KIND)?;
    if digits.len() != 64 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }

    let mut bytes = [0; 32];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[2 * index..2 * index + 2], 16).ok()?;
    }
    Some(Fingerprint(bytes))
}

impl FromStr for Fingerprint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_fingerprint(text).ok_or_else(|| format!("a fingerprint is {KIND} and 64 hexadecimal digits"))
    }
}

/// A server's address and pinned fingerprint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerAddress {
    /// Without a trailing slash.
    pub url: String,
    /// The only trusted authority or certificate; if none, the machine's roots are trusted.
    pub pin: Option<Fingerprint>,
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)?;
        self.pin.map_or(Ok(()), |pin| write!(f, "#{pin}"))
    }
}

impl FromStr for ServerAddress {
    type Err = String;

    /// Parses a server's URL, which may be followed by `#` and the fingerprint of the server's certificate.
    ///
    /// # Errors
    /// The URL is invalid, has a malformed fingerprint, or would send a token unencrypted over a network.
    fn from_str(text: &str) -> Result<Self, String> {
        let (url, pin) = match text.split_once('#') {
            Some((url, pin)) => (url, Some(pin.parse::<Fingerprint>()?)),
            None => (text, None),
        };
        let url = url.trim_end_matches('/').to_owned();

        let is_plain = url.starts_with("http://");
        let has_scheme = is_plain || url.starts_with("https://");
        let parsed = reqwest::Url::parse(&url).ok();
        let host = match parsed.as_ref().and_then(reqwest::Url::host_str) {
            Some(host) if has_scheme => host,
            _ => {
                return Err(
                    "the server's URL must begin with http:// or https://, and name a host".to_owned()
                );
            }
        };

        if is_plain && pin.is_some() {
            return Err("a certificate fingerprint cannot be used with http://: use https://".to_owned());
        }
        if is_plain && !is_loopback(host) {
            return Err(format!(
                "http:// would send tokens to {host} unencrypted: use https://, or a loopback address"
            ));
        }
        Ok(Self { url, pin })
    }
}

impl ServerAddress {
    /// The explicit or default port.
    pub fn port(&self) -> Option<u16> {
        reqwest::Url::parse(&self.url).ok()?.port_or_known_default()
    }

    /// The loopback address of a server that is known by its socket; none if it is known by a certificate.
    pub(crate) fn local(&self) -> Option<SocketAddr> {
        let url = reqwest::Url::parse(&self.url).ok().filter(|url| url.scheme() == "http")?;
        let port = url.port_or_known_default()?;
        let host = url.host_str()?.trim_start_matches('[').trim_end_matches(']');
        if let Ok(address) = host.parse::<IpAddr>() {
            return Some(SocketAddr::new(address, port));
        }
        // A name for both families: the one that a server listens on.
        let [four, six] = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)]
            .map(|address| SocketAddr::new(address, port));
        let is_six = !local_socket::path(four).exists() && local_socket::path(six).exists();
        Some(if is_six { six } else { four })
    }

    /// Whether both have the same address, ignoring fingerprints.
    pub fn is_at(&self, other: &Self) -> bool {
        self.without_scheme() == other.without_scheme()
    }

    fn without_scheme(&self) -> Option<&str> {
        self.url.split_once("://").map(|(_, rest)| rest)
    }
}

pub(crate) fn is_loopback(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || bare.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// How to connect to a server that is known by a fingerprint.
pub(crate) fn pinned(pin: Fingerprint) -> Result<ClientConfig, Error> {
    let provider = Arc::new(holdfast_tls::provider());
    let verifier = Arc::new(PinVerifier { pin, provider: Arc::clone(&provider) });
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec(), PINNED_PROTOCOL.to_vec()];
    Ok(config)
}

#[derive(Debug, thiserror::Error)]
#[error("its certificate is {shown}, but {pinned} is the pinned fingerprint")]
pub(crate) struct FingerprintMismatch {
    shown: Fingerprint,
    pinned: Fingerprint,
}

/// Trusts one authority or one certificate.
#[derive(Debug)]
struct PinVerifier {
    pin: Fingerprint,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if Fingerprint::of(certificate) == self.pin {
            return Ok(ServerCertVerified::assertion());
        }
        let Some(authority) = others.iter().find(|other| Fingerprint::of(other) == self.pin) else {
            let shown = Fingerprint::of(others.last().unwrap_or(certificate));
            return Err(Error::Other(rustls::OtherError(Arc::new(FingerprintMismatch {
                shown,
                pinned: self.pin,
            }))));
        };
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, others, now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn read(text: &str) -> Result<ServerAddress, String> {
        text.parse()
    }

    #[test]
    fn server_at_a_loopback_address_is_local_also_with_a_certificate() {
        let is_local = |url| crate::Client::new(url, None).expect("valid").is_local();
        let urls = ["http://127.0.0.1:7070", "https://[::1]:7070", "https://10.0.0.1:7070"];
        assert_eq!(urls.map(is_local), [true, true, false]);
    }

    #[test]
    fn server_address_round_trips() {
        let pin = "ab".repeat(32);
        for text in [
            "http://127.0.0.1:7070".to_owned(),
            "http://[::1]:7070".to_owned(),
            "http://localhost".to_owned(),
            "https://holdfast.example".to_owned(),
            format!("https://10.0.0.5:7070#sha256={pin}"),
        ] {
            assert_eq!(read(&text).expect("an address").to_string(), text);
        }
        let address =
            read(&format!("https://10.0.0.5:7070/#sha256={}", pin.to_uppercase())).expect("an address");
        assert_eq!(address.to_string(), format!("https://10.0.0.5:7070#sha256={pin}"));
    }

    #[test]
    fn rejects_url_with_credentials() {
        let pin = "ab".repeat(32);
        for (text, why) in [
            ("http://10.0.0.5:7070", "plain HTTP to an address"),
            ("http://holdfast.example", "plain HTTP to a name"),
            ("http://127.0.0.1.example", "plain HTTP to a name like loopback"),
            ("http://0.0.0.0:7070", "plain HTTP to any address"),
            (&format!("http://127.0.0.1:7070#sha256={pin}"), "pin without TLS"),
            ("https://10.0.0.5:7070#sha256=ab", "short pin"),
            ("https://10.0.0.5:7070#", "empty pin"),
            ("ftp://10.0.0.5", "unknown scheme"),
            ("10.0.0.5:7070", "no scheme"),
            ("https://", "no host"),
        ] {
            let error = read(text).expect_err(text);
            assert_wording!(why, error);
        }
    }
}
