//! Sends a join request with nothing but a secret and the fingerprint of the CA.
//!
//! The fingerprint came with the secret: the secret is sent only to a server that presents a CA with this fingerprint
//! and a certificate issued by it.

use super::{
    PEER_CHUNK_BYTES,
    ca::VERIFICATION_TIME,
    connection::text,
    frame::{Frame, Kind, Reader, write_one},
};
use bytes::Bytes;
use holdfast_log::cluster::TransportError;
use holdfast_types::DurationMs;
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// How long reaching another member may take: connection, TLS and greeting together.
pub(super) const PEER_CONNECT: DurationMs = DurationMs::from_secs(2);
/// The timeout for a connecting peer to authenticate; also the time it gets to read a refusal.
pub(super) const PEER_HANDSHAKE_TIMEOUT: DurationMs = DurationMs::from_secs(5);

/// Why a server was certainly not admitted. The cluster sends it to the joining machine.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
pub enum JoinRefusal {
    #[error("the join token is unknown, used, or not for a server")]
    InvalidToken,
    /// The time in the id of the request is too far from the time of the cluster.
    #[error("{detail}: a clock is wrong, on the joining machine or in the cluster")]
    ClockSkew { detail: String },
    /// The joining machine would not be able to decrypt the cluster's secrets.
    #[error("{detail}")]
    MasterKey { detail: String },
    /// Another member has the name or the address.
    #[error("{detail}")]
    Taken { detail: String },
    #[error("there is no leader: no member can be admitted now; try again")]
    NoLeader,
    /// The cluster cannot decide now, and the same request may succeed later.
    #[error("{detail}; run the same command again")]
    Unavailable { detail: String },
    #[error("{detail}")]
    Other { detail: String },
}

/// Sends the request to this address and returns the admission, or why the cluster refuses it.
///
/// # Errors
/// *Unreachable*: certainly not received. *Refused*: with the reason. *Lost*: possibly received; the same request can
/// be sent again.
pub async fn ask_to_join(
    address: &str,
    authority: [u8; 32],
    request: Bytes,
) -> Result<Result<Bytes, JoinRefusal>, TransportError> {
    let mut stream = connect(address, authority).await?;
    if let Err(error) = write_one(&mut stream, &Frame::new(0, Kind::Join, request)).await {
        return Err(TransportError::Lost(format!("{address}: {error}")));
    }

    // Certificates, keys and the list of members fit into one frame.
    match Reader::new(PEER_CHUNK_BYTES).read(&mut stream).await {
        Ok(Frame { kind: Kind::Admitted, bytes, .. }) => Ok(Ok(bytes)),
        Ok(Frame { kind: Kind::Refusal, bytes, .. }) => match postcard::from_bytes(&bytes) {
            Ok(refusal) => Ok(Err(refusal)),
            Err(error) => Err(TransportError::Refused(format!("invalid refusal: {error}"))),
        },
        Ok(Frame { kind: Kind::Parting, bytes, .. }) => Err(TransportError::Refused(text(&bytes))),
        Ok(Frame { kind: Kind::Unclear, bytes, .. }) => Err(TransportError::Lost(text(&bytes))),
        Ok(Frame { kind, .. }) => Err(TransportError::Refused(format!("unexpected response {kind:?}"))),
        Err(error) => Err(TransportError::Lost(format!("{address}: {error}"))),
    }
}

/// Connects to a member whose certificate is from the CA with this fingerprint.
async fn connect(address: &str, authority: [u8; 32]) -> Result<TlsStream<TcpStream>, TransportError> {
    let stream = match timeout(PEER_CONNECT.into(), TcpStream::connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(unreachable(address, error.to_string())),
        Err(_) => return Err(unreachable(address, format!("no connection within {}", PEER_CONNECT))),
    };

    let name = ServerName::try_from("member").expect("letters");
    let handshake = TlsConnector::from(config(authority)).connect(name, stream);
    match timeout(PEER_HANDSHAKE_TIMEOUT.into(), handshake).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => {
            let why = format!("{address} does not belong to the cluster of the join token: {error}");
            Err(TransportError::Refused(why))
        }
        Err(_) => Err(unreachable(address, format!("no handshake within {}", PEER_HANDSHAKE_TIMEOUT))),
    }
}

fn unreachable(address: &str, why: String) -> TransportError {
    TransportError::Unreachable(format!("{address}: {why}"))
}

fn config(authority: [u8; 32]) -> Arc<ClientConfig> {
    let provider = Arc::new(holdfast_tls::provider());
    let pinned = Arc::new(Pinned { authority, provider: Arc::clone(&provider) });
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider knows TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(pinned)
        .with_no_client_auth();
    config.resumption = rustls::client::Resumption::disabled();
    Arc::new(config)
}

/// Accepts any certificate issued by the CA with this fingerprint.
#[derive(Debug)]
struct Pinned {
    authority: [u8; 32],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let pinned =
            others.iter().find(|certificate| <[u8; 32]>::from(Sha256::digest(certificate)) == self.authority);
        let Some(pinned) = pinned else {
            return Err(rustls::Error::General("it has a certificate of another CA".into()));
        };

        let mut roots = RootCertStore::empty();
        roots.add(pinned.clone().into_owned())?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let own = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&own, &roots, &[], VERIFICATION_TIME, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("members speak TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
