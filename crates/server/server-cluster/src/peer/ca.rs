//! The cluster's certificate authority (CA) and the certificates of members.
//!
//! ```text
//! peer/                for its owner only, as are the files
//!   ca.pem             the authority's certificate; its name is the cluster's id
//!   ca.key             its key, which can impersonate any member
//!   member.pem         this member's certificate, which names it and nothing else
//!   member.key         that certificate's key
//! ```
//!
//! These certificates do not expire, since that would stop a healthy cluster; the log decides who is a member, and
//! that is checked for each connection. Their start date is ignored too: members with wrong clocks must reach each
//! other to find out which clock is wrong. Certificates for clients do expire: [`super::ApiCertificates`].

use super::API_CERTIFICATE_TTL;
use crate::peer::api_certificates::PEER_CERT_CLOCK_SKEW_MAX;
use holdfast_os::{Disk, DiskError, Operation, RealDisk};
use holdfast_types::{NodeId, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::{
    CertificateError, ClientConfig, RootCertStore, ServerConfig,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier, verify_server_name},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier},
    time_provider::TimeProvider,
};
use sha2::{Digest, Sha256};
use std::{
    fmt, fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

const DIR: &str = "peer";
const CA: &str = "ca.pem";
const CA_KEY: &str = "ca.key";
const MEMBER: &str = "member.pem";
const MEMBER_KEY: &str = "member.key";
/// Only the owner may enter the directory.
const DIR_MODE: u32 = 0o700;
/// The time at which member certificates are verified, whatever the clock says: one day before they end (see
/// [`valid`]).
pub(super) const VERIFICATION_TIME: UnixTime =
    UnixTime::since_unix_epoch(Duration::from_secs(253_402_128_000));

/// Verifies certificates at [`VERIFICATION_TIME`].
#[derive(Debug)]
struct NoClock;

impl TimeProvider for NoClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(VERIFICATION_TIME)
    }
}

/// Why a certificate cannot be created or used.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// A file cannot be read or written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A key or certificate could not be created.
    #[error("cannot create {what}: {why}")]
    Make {
        /// What could not be created.
        what: &'static str,
        /// The library's message.
        why: String,
    },
    /// A file is missing.
    #[error("{} is missing; {hint}", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
        /// What to do.
        hint: &'static str,
    },
    /// A file is invalid.
    #[error("{} is not usable: {why}; {hint}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: String,
        /// What to do.
        hint: &'static str,
    },
}

const REISSUE_HINT: &str = "have a member of the cluster issue a new certificate for this one";
const OTHER_MEMBER_HINT: &str =
    "issue certificates on a member that has the file, or restore it from a backup";
const RESTORE_HINT: &str = "take both ca.pem and ca.key from another member or a backup";

/// The host name in a member's certificate.
pub fn member_name(node: NodeId) -> String {
    format!("{}.member", node.to_string().replace('_', "-").to_ascii_lowercase())
}

pub(super) fn server_name(node: NodeId) -> ServerName<'static> {
    ServerName::try_from(member_name(node)).expect("letters, digits, a hyphen and a dot")
}

/// Whether a verified certificate names this member.
pub(super) fn names(certificate: &CertificateDer<'_>, node: NodeId) -> bool {
    let parsed = ParsedCertificate::try_from(certificate);
    parsed.is_ok_and(|parsed| verify_server_name(&parsed, &server_name(node)).is_ok())
}

/// The CA of one cluster. Its key is enough to create members.
pub struct Authority {
    cluster: String,
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a CA for this cluster.
    ///
    /// # Errors
    /// No randomness is available.
    pub fn make(cluster: &str, now: Timestamp) -> Result<Self, CaError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(authority_not_made)?;
        let params = authority_params(cluster, now);
        let certificate = params.self_signed(&key).map_err(authority_not_made)?.pem();
        Ok(Self { cluster: cluster.to_owned(), certificate, issuer: Issuer::new(params, key) })
    }

    /// Loads the CA from a data directory.
    ///
    /// # Errors
    /// The CA is missing, unreadable, or of another cluster.
    pub fn load(data_dir: &Path, cluster: &str) -> Result<Self, CaError> {
        let dir = data_dir.join(DIR);
        let certificate = read_required(&dir.join(CA), RESTORE_HINT, OTHER_MEMBER_HINT)?;
        let key = read_required(&dir.join(CA_KEY), RESTORE_HINT, OTHER_MEMBER_HINT)?;

        Self::from_parts(cluster, [certificate, key]).map_err(|error| match error {
            CaError::Unusable { path, why, .. } => {
                CaError::Unusable { path: dir.join(path), why, hint: RESTORE_HINT }
            }
            error => error,
        })
    }

    /// Stores the CA in a data directory. The certificate is written last: without it there is no CA.
    ///
    /// # Errors
    /// The disk fails.
    pub fn save(&self, data_dir: &Path) -> Result<(), CaError> {
        let dir = private_dir(data_dir)?;
        holdfast_os::replace_file(
            &RealDisk,
            &dir.join(CA_KEY),
            self.issuer.key().serialize_pem().as_bytes(),
        )?;
        holdfast_os::replace_file(&RealDisk, &dir.join(CA), self.certificate.as_bytes())?;
        Ok(())
    }

    /// A CA received from another member: certificate and key in PEM.
    ///
    /// # Errors
    /// The certificate and the key do not match, or are of another cluster.
    pub fn from_parts(cluster: &str, [certificate, key]: [String; 2]) -> Result<Self, CaError> {
        let key = KeyPair::from_pem(&key).map_err(|error| unusable(Path::new(CA_KEY), error.to_string()))?;
        // The dates in these parameters are not used: the certificate exists.
        let issuer = Issuer::new(authority_params(cluster, Timestamp::ZERO), key);
        let authority = Self { cluster: cluster.to_owned(), certificate, issuer };

        // A certificate issued by it must verify, or members would get unusable ones.
        let issued = authority.issue(NodeId::from_u128(0), Timestamp::ZERO)?;
        issued.verify().map_err(|InvalidFile { why, .. }| {
            let why = format!("it is not the certificate of {CA_KEY} and of cluster {cluster} ({why})");
            unusable(Path::new(CA), why)
        })?;
        Ok(authority)
    }

    /// The certificate and the key in PEM, as [`Self::from_parts`] takes them.
    pub fn parts(&self) -> [String; 2] {
        [self.certificate.clone(), self.issuer.key().serialize_pem()]
    }

    /// Issues a certificate and a key for a member.
    ///
    /// # Errors
    /// No randomness is available.
    pub fn issue(&self, node: NodeId, now: Timestamp) -> Result<Identity, CaError> {
        let mut params = named(vec![member_name(node)])?;
        valid(&mut params, now);
        params.distinguished_name.push(DnType::CommonName, node.to_string());
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let (certificate, key) = self.sign(params)?;
        Ok(Identity {
            cluster: self.cluster.clone(),
            node,
            authority: self.certificate.clone(),
            certificate,
            key,
        })
    }

    /// Issues the certificate of the API for these addresses and host names. It expires after
    /// [`API_CERTIFICATE_TTL`] and is not valid for members.
    ///
    /// # Errors
    /// No randomness is available, or a name is invalid.
    pub fn issue_for(&self, names: Vec<String>, now: Timestamp) -> Result<ServerConfig, CaError> {
        let mut params = named(names)?;
        valid(&mut params, now);
        let life = Duration::from_millis(now.plus(API_CERTIFICATE_TTL).as_ms());
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + life;
        params.distinguished_name.push(DnType::CommonName, "Holdfast API");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let (certificate, key) = self.sign(params)?;
        api_config([&certificate, &self.certificate], &key)
    }

    fn sign(&self, mut params: CertificateParams) -> Result<(String, String), CaError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(issue_error)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(issue_error)?.pem();
        Ok((certificate, key.serialize_pem()))
    }
}

fn named(names: Vec<String>) -> Result<CertificateParams, CaError> {
    let mut params = CertificateParams::new(names).map_err(issue_error)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params)
}

fn issue_error(error: rcgen::Error) -> CaError {
    CaError::Make { what: "a certificate", why: error.to_string() }
}

fn authority_params(cluster: &str, now: Timestamp) -> CertificateParams {
    let mut params = CertificateParams::default();
    valid(&mut params, now);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, cluster);
    params
}

/// Valid from a while ago, because clocks differ, and without an expiration date as in RFC 5280, 4.1.2.5.
fn valid(params: &mut CertificateParams, now: Timestamp) {
    let since = Duration::from_millis(now.minus(PEER_CERT_CLOCK_SKEW_MAX).as_ms());
    params.not_before = rcgen::date_time_ymd(1970, 1, 1) + since;
    params.not_after = rcgen::date_time_ymd(9999, 12, 31);
}

/// The certificate and key of a member, and the CA's certificate.
#[derive(Clone)]
pub struct Identity {
    cluster: String,
    node: NodeId,
    authority: String,
    certificate: String,
    key: String,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Identity");
        debug.field("cluster", &self.cluster).field("node", &self.node).finish_non_exhaustive()
    }
}

impl Identity {
    /// A member's identity as received from the member that issued it: three texts in PEM.
    ///
    /// # Errors
    /// The certificates and the key do not match.
    pub fn from_parts(
        cluster: String,
        node: NodeId,
        [authority, certificate, key]: [String; 3],
    ) -> Result<Self, CaError> {
        let identity = Self { cluster, node, authority, certificate, key };
        identity.verify()?;
        Ok(identity)
    }

    /// Loads the identity from a data directory; none if there is none.
    ///
    /// # Errors
    /// The stored identity is unreadable, incomplete, or of another member.
    pub fn load(data_dir: &Path, cluster: &str, node: NodeId) -> Result<Option<Self>, CaError> {
        let dir = data_dir.join(DIR);
        let Some(certificate) = read_text(&dir.join(MEMBER), REISSUE_HINT)? else { return Ok(None) };
        let authority = read_required(&dir.join(CA), REISSUE_HINT, REISSUE_HINT)?;
        let key = read_required(&dir.join(MEMBER_KEY), REISSUE_HINT, REISSUE_HINT)?;

        let identity = Self { cluster: cluster.to_owned(), node, authority, certificate, key };
        identity.verify().map_err(|InvalidFile { name, why }| unusable(&dir.join(name), why))?;
        Ok(Some(identity))
    }

    /// Stores the identity. The certificate is written last: without it there is no identity.
    ///
    /// # Errors
    /// The disk fails.
    pub fn save(&self, data_dir: &Path) -> Result<(), CaError> {
        let dir = private_dir(data_dir)?;
        for (name, text) in [(CA, &self.authority), (MEMBER_KEY, &self.key), (MEMBER, &self.certificate)] {
            holdfast_os::replace_file(&RealDisk, &dir.join(name), text.as_bytes())?;
        }
        Ok(())
    }

    /// The member's node id.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The CA's certificate, the member's, and the member's key, as [`Self::from_parts`] takes them.
    pub fn parts(&self) -> [&str; 3] {
        [&self.authority, &self.certificate, &self.key]
    }

    /// The fingerprint of the cluster's CA.
    ///
    /// # Errors
    /// The CA's certificate is invalid.
    pub fn fingerprint(&self) -> Result<[u8; 32], CaError> {
        fingerprint_of(&self.authority)
    }

    /// The TLS configuration for connections between members.
    ///
    /// # Errors
    /// The parts do not match.
    pub fn tls(&self) -> Result<Tls, CaError> {
        self.verify().map_err(CaError::from)
    }

    /// Serves the API with the member's certificate, where there is no CA.
    ///
    /// # Errors
    /// The parts do not match.
    pub fn api(&self) -> Result<ServerConfig, CaError> {
        api_config([&self.certificate, &self.authority], &self.key)
    }

    /// Builds the TLS configurations for connections between members.
    ///
    /// This also checks that the CA, the certificate and the key belong together. An error names the invalid file.
    fn verify(&self) -> Result<Tls, InvalidFile> {
        let ca_certificate = member_der(&self.authority).map_err(error_in(CA))?;
        let own_certificate = member_der(&self.certificate).map_err(error_in(MEMBER))?;
        let private_key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(error_in(MEMBER_KEY))?;
        // The CA's certificate is sent too, for clients that know only its fingerprint.
        let chain = vec![own_certificate.clone(), ca_certificate.clone()];

        let mut roots = RootCertStore::empty();
        roots.add(ca_certificate).map_err(error_in(CA))?;
        let roots = Arc::new(roots);
        let provider = provider();

        // The certificate must pass the check that other members will apply to it.
        let server_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(error_in(CA))?;
        let intermediates = &[];
        let ocsp_response = &[];
        server_verifier
            .verify_server_cert(
                &own_certificate,
                intermediates,
                &server_name(self.node),
                ocsp_response,
                VERIFICATION_TIME,
            )
            .map_err(|error| InvalidFile { name: MEMBER, why: self.explain(&error) })?;

        // A new server has no certificate yet, so it may connect without one. It can then only send a join request.
        let client_verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .map_err(error_in(CA))?;

        // Both sides are Holdfast, so TLS 1.3 is enough.
        let versions = &[&rustls::version::TLS13];
        let mut server = ServerConfig::builder_with_details(Arc::clone(&provider), Arc::new(NoClock))
            .with_protocol_versions(versions)
            .map_err(error_in(MEMBER_KEY))?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(chain, private_key.clone_key())
            .map_err(error_in(MEMBER_KEY))?;
        let mut client = ClientConfig::builder_with_details(provider, Arc::new(NoClock))
            .with_protocol_versions(versions)
            .map_err(error_in(MEMBER_KEY))?
            .with_webpki_verifier(server_verifier)
            .with_client_auth_cert(vec![own_certificate], private_key)
            .map_err(error_in(MEMBER_KEY))?;

        // Session resumption is disabled, so that every connection verifies both certificates again.
        client.resumption = rustls::client::Resumption::disabled();
        server.send_tls13_tickets = 0;

        Ok(Tls {
            cluster: self.cluster.clone(),
            node: self.node,
            mode: String::new(),
            server: Arc::new(server),
            client: Arc::new(client),
        })
    }

    fn explain(&self, error: &rustls::Error) -> String {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        match error {
            rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
                format!("it does not name this member, {}", self.node)
            }
            error => format!("{CA} did not issue it ({error})"),
        }
    }
}

/// The file of an identity that is wrong, and why.
#[derive(Debug)]
struct InvalidFile {
    name: &'static str,
    why: String,
}

impl From<InvalidFile> for CaError {
    fn from(InvalidFile { name, why }: InvalidFile) -> Self {
        unusable(Path::new(name), why)
    }
}

/// Blames an error on the file with this name.
fn error_in<E: fmt::Display>(name: &'static str) -> impl FnOnce(E) -> InvalidFile {
    move |error| InvalidFile { name, why: error.to_string() }
}

fn authority_not_made(error: rcgen::Error) -> CaError {
    CaError::Make { what: "an authority", why: error.to_string() }
}

/// Reads a file that must exist.
fn read_required(
    path: &Path,
    unreadable_hint: &'static str,
    missing_hint: &'static str,
) -> Result<String, CaError> {
    let text = read_text(path, unreadable_hint)?;
    text.ok_or_else(|| CaError::Missing { path: path.to_owned(), hint: missing_hint })
}

/// The TLS configuration of the API. Any client may connect, so TLS 1.2 is supported too.
fn api_config(chain: [&str; 2], key: &str) -> Result<ServerConfig, CaError> {
    let private_key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(error_in(MEMBER_KEY))?;
    let certificates =
        chain.into_iter().map(member_der).collect::<Result<_, _>>().map_err(error_in(MEMBER))?;
    Ok(https_config(certificates, private_key).map_err(error_in(MEMBER_KEY))?)
}

/// The TLS configuration for a chain of another CA and its key, both in PEM.
pub fn config_of_chain(chain: &str, key: &str) -> Result<ServerConfig, Box<dyn std::error::Error>> {
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    Ok(https_config(chain, PrivateKeyDer::from_pem_slice(key.as_bytes())?)?)
}

fn https_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn member_der(pem: &str) -> Result<CertificateDer<'static>, rustls::pki_types::pem::Error> {
    CertificateDer::from_pem_slice(pem.as_bytes())
}

/// The fingerprint of a CA: the SHA-256 of its certificate.
fn fingerprint_of(pem: &str) -> Result<[u8; 32], CaError> {
    let certificate = member_der(pem).map_err(|error| unusable(Path::new(CA), error.to_string()))?;
    Ok(Sha256::digest(&certificate).into())
}

fn unusable(path: &Path, why: String) -> CaError {
    CaError::Unusable { path: path.to_path_buf(), why, hint: REISSUE_HINT }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(holdfast_tls::provider())
}

/// The TLS configuration for connections between members.
#[derive(Clone, Debug)]
pub struct Tls {
    pub cluster: String,
    pub node: NodeId,
    pub mode: String,
    pub(super) server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
}

impl Tls {
    /// Sets the failover mode. Members with different modes refuse each other.
    #[must_use]
    pub fn in_mode(mut self, mode: &str) -> Self {
        mode.clone_into(&mut self.mode);
        self
    }

    /// Claims another cluster or member. For tests that this is refused.
    #[doc(hidden)]
    #[must_use]
    pub fn claiming(mut self, cluster: &str, node: NodeId) -> Self {
        self.cluster = cluster.to_owned();
        self.node = node;
        self
    }
}

fn private_dir(data_dir: &Path) -> Result<PathBuf, DiskError> {
    let dir = data_dir.join(DIR);
    RealDisk.create_dir(&dir)?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(DIR_MODE))
        .map_err(|source| DiskError::new(Operation::CreateDir, &dir, source))?;
    RealDisk.sync_dir(data_dir)?;
    Ok(dir)
}

fn read_text(path: &Path, hint: &'static str) -> Result<Option<String>, CaError> {
    let bytes = match RealDisk.read(path) {
        Err(error) if error.is_not_found() => return Ok(None),
        read => read?,
    };
    let text = String::from_utf8(bytes).map_err(|_| CaError::Unusable {
        path: path.to_path_buf(),
        why: "it is not text".into(),
        hint,
    })?;
    Ok(Some(text))
}
