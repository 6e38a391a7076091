//! The certificates that the edge serves, and its answers to ACME challenges.
//!
//! The plan names a certificate for each host. [`store`] fetches it and keeps it on disk. Until then a host keeps the
//! certificate that it has, so neither a renewal nor a crash in the middle of one leaves a gap.

pub mod store;

use holdfast_types::plan::CertificateError;
use holdfast_types::{
    Digest, HostName, HostPattern,
    plan::{CertifiedKey, Challenge, EdgePlan},
};
use parking_lot::{Mutex, RwLock};
use rustls::{
    ServerConfig,
    crypto::ring as provider,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject},
    },
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign,
};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};
use tokio::sync::watch;

/// The application protocol of TLS-ALPN-01 (RFC 8737, 4).
pub const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

/// A certificate that is ready for handshakes.
#[derive(Clone, Debug)]
struct Loaded {
    fingerprint: Digest,
    key: Arc<sign::CertifiedKey>,
}

/// Why a certificate cannot be used for handshakes.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    /// The chain is not valid PEM.
    #[error("its chain is not valid: {0}")]
    Chain(pem::Error),
    /// The key is not a private key in PEM.
    #[error("its key is not valid")]
    Key,
    /// The key is of an unsupported kind, or does not fit the chain.
    #[error("{0}")]
    Tls(rustls::Error),
}

impl Loaded {
    fn new(certified: &CertifiedKey) -> Result<Self, LoadError> {
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(certified.chain.as_bytes()).collect();
        let chain = chain.map_err(LoadError::Chain)?;
        let private_key =
            PrivateKeyDer::from_pem_slice(certified.key.as_bytes()).map_err(|_| LoadError::Key)?;
        let key = sign::CertifiedKey::from_der(chain, private_key, &holdfast_tls::provider())
            .map_err(LoadError::Tls)?;
        Ok(Self { fingerprint: certified.fingerprint.clone(), key: Arc::new(key) })
    }
}

/// The certificates and challenges in effect.
#[derive(Debug, Default)]
pub struct Certificates {
    served: RwLock<HashMap<HostPattern, Loaded>>,
    challenges: RwLock<Vec<Challenge>>,
    /// The certificates of the plan in effect; `None` without a plan.
    wanted: watch::Sender<Option<BTreeMap<HostPattern, Digest>>>,
    /// Why a wanted certificate is not served or not stored.
    error: Mutex<Option<CertificateError>>,
}

impl Certificates {
    /// Answers the challenges of this plan from now on, and has its certificates fetched.
    pub fn follow(&self, plan: &EdgePlan) {
        self.challenges.write().clone_from(&plan.challenges);
        if self.wanted.borrow().as_ref() != Some(&plan.certificates) {
            self.wanted.send_replace(Some(plan.certificates.clone()));
        }
    }

    /// Why a certificate of the plan is not served or not stored.
    pub fn error(&self) -> Option<CertificateError> {
        self.error.lock().clone()
    }

    /// The number of hosts that have a certificate.
    pub fn count(&self) -> usize {
        self.served.read().len()
    }

    /// Whether two names are served with one certificate.
    pub fn is_shared(&self, one: &HostName, other: &HostName) -> bool {
        let fingerprint = self.find(one.as_str()).map(|certificate| certificate.fingerprint);
        let other_fingerprint = self.find(other.as_str()).map(|certificate| certificate.fingerprint);
        fingerprint.is_some() && fingerprint == other_fingerprint
    }

    /// The answer to the HTTP-01 challenge with this token.
    pub fn key_authorization(&self, host: &HostName, token: &str) -> Option<String> {
        let challenges = self.challenges.read();
        for challenge in challenges.iter() {
            if challenge.host == *host
                && let Some((challenge_token, _)) = challenge.key_authorization.split_once('.')
                && challenge_token == token
            {
                return Some(challenge.key_authorization.clone());
            }
        }
        None
    }

    pub fn challenge(&self, name: &str) -> Option<Challenge> {
        self.challenges.read().iter().rfind(|challenge| challenge.host.as_str() == name).cloned()
    }

    /// Whether there is any challenge.
    pub fn has_challenges(&self) -> bool {
        !self.challenges.read().is_empty()
    }

    /// The certificate of the name, else that of its wildcard. There is no default certificate.
    fn find(&self, name: &str) -> Option<Loaded> {
        let served = self.served.read();
        if let Some(certificate) = served.get(name) {
            return Some(certificate.clone());
        }

        let (_, parent) = name.split_once('.')?;
        served.get(format!("*.{parent}").as_str()).cloned()
    }

    /// The TLS configuration that serves these certificates: TLS 1.2 and 1.3, resumption by tickets.
    pub fn tls_config(self: &Arc<Self>) -> Arc<ServerConfig> {
        let mut config = ServerConfig::builder_with_provider(Arc::new(holdfast_tls::provider()))
            .with_safe_default_protocol_versions()
            .expect("ring has the default versions")
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(self) as Arc<dyn ResolvesServerCert>);
        config.alpn_protocols = [b"h2", &b"http/1.1"[..], b"http/1.0", ACME_PROTOCOL].map(Vec::from).into();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.ticketer = provider::Ticketer::new().expect("Linux gives random bytes once it has started");
        Arc::new(config)
    }

    /// The TLS configuration for proxies, which may send no server name, or need a handshake before a name has its certificate.
    pub fn fallback_tls_config(self: &Arc<Self>) -> Arc<ServerConfig> {
        let params = rcgen::CertificateParams::new(["edge.invalid".to_owned()]).ok();
        let fallback = params.and_then(|params| self_signed(&params)).map(Arc::new);
        let mut config = Arc::unwrap_or_clone(self.tls_config());
        config.cert_resolver = Arc::new(WithFallback { certificates: Arc::clone(self), fallback });
        Arc::new(config)
    }
}

/// The certificates in effect, and one for all other handshakes.
#[derive(Debug)]
struct WithFallback {
    certificates: Arc<Certificates>,
    fallback: Option<Arc<sign::CertifiedKey>>,
}

impl ResolvesServerCert for WithFallback {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<sign::CertifiedKey>> {
        self.certificates.resolve(hello).or_else(|| self.fallback.clone())
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<sign::CertifiedKey>> {
        let name = HostName::from_wire(hello.server_name()?).ok()?;
        if hello.alpn().is_some_and(|offered| offered.eq([ACME_PROTOCOL])) {
            let challenge = self.challenge(name.as_str())?;
            challenge_certificate(&challenge).map(Arc::new)
        } else {
            self.find(name.as_str()).map(|certificate| certificate.key)
        }
    }
}

/// The self-signed certificate that answers a TLS-ALPN-01 challenge (RFC 8737, 3).
fn challenge_certificate(challenge: &Challenge) -> Option<sign::CertifiedKey> {
    let digest = ring::digest::digest(&ring::digest::SHA256, challenge.key_authorization.as_bytes());
    let mut params = rcgen::CertificateParams::new([challenge.host.to_string()]).ok()?;
    params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(digest.as_ref())];
    self_signed(&params)
}

fn self_signed(params: &rcgen::CertificateParams) -> Option<sign::CertifiedKey> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    let chain = vec![params.self_signed(&key).ok()?.der().clone()];
    let key = provider::sign::any_ecdsa_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into())).ok()?;
    // Not `from_der`: its check refuses the critical extension of a challenge.
    Some(sign::CertifiedKey::new(chain, key))
}
