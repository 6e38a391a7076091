//! TLS connections to an app, to check whether it answers. Certificates are not verified: that is up to its clients.

use holdfast_types::HostPattern;
use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use std::{
    io,
    sync::{Arc, LazyLock},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use x509_parser::extensions::GeneralName;

/// Names that an agent reads from the certificate of an app.
const APP_CERTIFICATE_NAMES: usize = 100;

/// A handshake has failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TlsError {
    /// The app does not use TLS, or closed the connection.
    #[error("{0}")]
    NotTls(String),
    /// The app uses TLS, but refused the handshake.
    #[error("{0}")]
    Refused(String),
}

/// Performs the handshake with this server name, unless it is an address.
pub(crate) async fn handshake(stream: TcpStream, host: &str) -> Result<TlsStream<TcpStream>, TlsError> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(config);
    // Without the port, and without the brackets of an IPv6 address.
    let bare = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    let name = ServerName::try_from(bare.to_owned())
        .map_err(|_| TlsError::Refused(format!("{bare:?} is not a valid server name")))?;
    TlsConnector::from(Arc::clone(&CONFIG)).connect(name, stream).await.map_err(|error| classify(&error))
}

/// The hosts that the app's certificate is for.
pub(crate) fn certified_names(stream: &TlsStream<TcpStream>) -> Vec<HostPattern> {
    let (_, connection) = stream.get_ref();
    let Some([der, ..]) = connection.peer_certificates() else { return Vec::new() };
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return Vec::new() };
    let Ok(Some(alternative_names)) = certificate.subject_alternative_name() else { return Vec::new() };

    let hosts = alternative_names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => name.to_ascii_lowercase().parse().ok(),
        _ => None,
    });
    hosts.take(APP_CERTIFICATE_NAMES).collect()
}

fn classify(error: &io::Error) -> TlsError {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidMessage(_)) => TlsError::NotTls("the app does not answer with TLS".into()),
        Some(refused) => TlsError::Refused(format!("TLS handshake: {refused}")),
        None => TlsError::NotTls("the app closes the connection".into()),
    }
}

fn config() -> Arc<ClientConfig> {
    let provider = Arc::new(holdfast_tls::provider());
    let schemes = provider.signature_verification_algorithms.supported_schemes();
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for them")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate { schemes }))
        .with_no_client_auth();
    config.resumption = rustls::client::Resumption::disabled();
    Arc::new(config)
}

/// Accepts any certificate.
#[derive(Debug)]
struct AnyCertificate {
    schemes: Vec<SignatureScheme>,
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _own: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}
