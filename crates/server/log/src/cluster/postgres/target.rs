//! Where the database is: a URL as libpq reads it, a password, and TLS.

use holdfast_os::{Disk as _, RealDisk};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{self, CryptoProvider},
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName, UnixTime,
        pem::{self, PemObject as _},
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt, io,
    net::{IpAddr, Ipv6Addr},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio_postgres::{Config, config::Host};
use tokio_postgres_rustls::MakeRustlsConnect;
use x509_cert::{
    Certificate,
    der::{Decode as _, Encode as _},
};

/// Parameters that name files.
const FILES: [&str; 4] = ["sslrootcert", "sslcert", "sslkey", "passfile"];
/// Parameters without effect: the log always goes to the primary, works through a pooler, and has its own heartbeats.
const IGNORED: [&str; 6] =
    ["target_session_attrs", "load_balance_hosts", "gssencmode", "pgbouncer", "supa", "keepalives_count"];
const NO_VERIFY: &str = "sslmode=no-verify";
const RESERVED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'&').add(b'@');
const RESERVED_IN_HOST: &AsciiSet = &RESERVED.add(b'/').add(b':').add(b'?');

/// Why the URL of a database, or a file that it names, cannot be used. The text never quotes the URL.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// The URL starts with neither `postgres://` nor `postgresql://`.
    #[error("expected postgres://USER@HOST:PORT/DATABASE")]
    Scheme,
    /// There is an `@` after the hosts, so it is unclear where the password ends.
    #[error("percent-encode / ? and @ in the password and in parameters: %2F %3F %40")]
    NotEncoded,
    /// A parameter has no `=`.
    #[error("a parameter has no value")]
    ParameterWithoutValue,
    /// A host is missing, or the hosts are named in two places.
    #[error("name the hosts as in postgres://USER@HOST:PORT,HOST:PORT/DATABASE")]
    Hosts,
    /// The list of ports does not fit the list of hosts.
    #[error("give one port, or one for each host")]
    PortCount,
    /// The parameter `sslmode` has an unknown value.
    #[error("sslmode must be disable, prefer, require, verify-ca, verify-full or no-verify")]
    SslMode,
    /// The driver does not accept the URL.
    #[error("{}", super::session::describe(.0))]
    Driver(tokio_postgres::Error),
    /// The path of a file cannot be made absolute.
    #[error("{0}")]
    Path(io::Error),
    /// A file cannot be read.
    #[error("cannot read {}: {error}", .path.display())]
    Read { path: PathBuf, error: io::Error },
    /// A file of certificates is not valid PEM.
    #[error("{path}: {error}")]
    Pem { path: String, error: pem::Error },
    /// A file of root certificates has none that can be used.
    #[error("{path} has no certificate in PEM format")]
    NoCertificate { path: String },
    /// The root certificates of the system cannot be loaded.
    #[error("{0}")]
    SystemRoots(rustls::Error),
    /// The server's certificate cannot be verified, because of this error with the root certificates.
    #[error("sslrootcert: {0}")]
    Roots(Box<TargetError>),
    /// The file `sslkey` has no private key.
    #[error("sslkey: {0}")]
    ClientKey(pem::Error),
    /// The client's certificate cannot be used with its key.
    #[error("{}", super::session::with_hint(format!("sslcert: {}", .0)))]
    ClientCertificate(rustls::Error),
    /// Only one of the client's certificate and its key is given.
    #[error("give both sslcert and sslkey")]
    IncompleteClientIdentity,
}

/// What an operator has declared about the replication of the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standby {
    /// The database should have a synchronous standby.
    #[default]
    Synchronous,
    /// The provider replicates its storage, which PostgreSQL does not show.
    Provider,
    /// The database has no standby.
    None,
}

/// A database for the log. Displayed as its user, hosts and name; the password is never shown or serialized.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    /// The URL, without a password.
    url: String,
    /// A file with the password, read for each connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// The password from the URL, until it is stored in a file.
    #[serde(skip)]
    pub password: Option<String>,
    /// What the operator has declared.
    #[serde(default)]
    pub standby: Standby,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.split('?').next().unwrap_or_default())
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The parts of a URL, still percent-encoded.
struct Parts<'a> {
    user: String,
    password: Option<&'a str>,
    hosts: String,
    name: &'a str,
    parameters: BTreeMap<&'a str, String>,
}

impl<'a> Parts<'a> {
    /// Errors never quote the URL: it may contain a password.
    fn of(url: &'a str) -> Result<Self, TargetError> {
        let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
        let rest = rest.ok_or(TargetError::Scheme)?;
        let (authority, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        // Otherwise a part of the password could be taken for a host, and be shown.
        if rest.contains('@') {
            return Err(TargetError::NotEncoded);
        }

        let (name, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, mut password) =
            login.split_once(':').map_or((login, None), |(user, password)| (user, Some(password)));

        let mut parameters = BTreeMap::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            match pair.split_once('=').ok_or(TargetError::ParameterWithoutValue)? {
                ("password", value) => password = Some(value),
                (key, value) => drop(parameters.insert(key, value.to_owned())),
            }
        }

        let user = if user.is_empty() { String::new() } else { format!("{}@", user.replace('@', "%40")) };
        let hosts = join_hosts(hosts, parameters.remove("host"), parameters.remove("port"))?;
        Ok(Self { user, password, hosts, name, parameters })
    }

    fn url(&self, hosts: &str) -> String {
        let query: Vec<String> =
            self.parameters.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let url = format!("postgres://{}{hosts}{}?{}", self.user, self.name, query.join("&"));
        url.trim_end_matches('?').to_owned()
    }
}

/// Writes the parameters `host` and `port`, which may be lists, as `HOST:PORT,HOST:PORT`.
fn join_hosts(authority: &str, names: Option<String>, ports: Option<String>) -> Result<String, TargetError> {
    let mut hosts: Vec<String> = match names {
        None => authority.split(',').map(str::to_owned).collect(),
        Some(names) if authority.is_empty() => decode(&names).split(',').map(encode_host).collect(),
        Some(_) => return Err(TargetError::Hosts),
    };

    if let Some(ports) = ports.as_deref().map(decode) {
        if ![1, hosts.len()].contains(&ports.split(',').count()) {
            return Err(TargetError::PortCount);
        }
        for (host, port) in hosts.iter_mut().zip(ports.split(',').cycle()) {
            *host = format!("{host}:{port}");
        }
    }
    Ok(hosts.join(","))
}

fn encode_host(name: &str) -> String {
    match name.parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]"),
        Err(_) => utf8_percent_encode(name, RESERVED_IN_HOST).to_string(),
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn read(path: &Path) -> Result<Vec<u8>, TargetError> {
    RealDisk.read(path).map_err(|error| TargetError::Read { path: path.to_owned(), error: error.source })
}

/// One host of a URL.
pub(super) struct Endpoint {
    pub config: Config,
    /// The name and port; none for a Unix socket.
    pub address: Option<(String, u16)>,
    /// The parameters that the driver does not know, decoded.
    local_parameters: BTreeMap<&'static str, String>,
}

impl Target {
    /// Reads a URL. Its files are made absolute, and not read yet.
    ///
    /// # Errors
    /// What is wrong with it, without quoting it.
    pub fn parse(url: &str) -> Result<Self, TargetError> {
        let mut parts = Parts::of(url.trim())?;
        for (_, value) in
            parts.parameters.iter_mut().filter(|(key, value)| FILES.contains(key) && *value != "system")
        {
            let path = std::path::absolute(decode(value)).map_err(TargetError::Path)?;
            *value = utf8_percent_encode(&path.to_string_lossy(), RESERVED).to_string();
        }
        let url = parts.url(&parts.hosts);
        let password = parts.password.map(decode);
        let target = Self { url, password_file: None, password, standby: Standby::default() };
        target.endpoints().map(|_| target)
    }

    /// Reads a URL that a user gives. Unless it is that of `stored`, the certificate of a server on another machine is
    /// verified. Providers print `sslmode=require`, so only `no-verify` and `disable` turn that off.
    ///
    /// # Errors
    /// As for [`Self::parse`].
    pub fn from_input(url: &str, stored: Option<&Self>) -> Result<Self, TargetError> {
        // The stored URL has only the modes of libpq.
        let target = Self::parse(&url.replace(NO_VERIFY, "sslmode=require"))?;
        if url.contains(NO_VERIFY) || !target.is_unverified() || stored.is_some_and(|it| it.url == target.url)
        {
            return Ok(target);
        }

        let mut parts = Parts::of(&target.url)?;
        parts.parameters.insert("sslmode", "verify-full".into());
        Ok(Self { url: parts.url(&parts.hosts), ..target.clone() })
    }

    /// Whether it may use TLS with a server on another machine, and accepts any certificate.
    pub fn is_unverified(&self) -> bool {
        self.endpoints().into_iter().flatten().any(|endpoint| {
            let is_remote = endpoint.address.is_some_and(|(host, _)| !is_loopback(&host));
            is_remote && ["prefer", "require"].contains(&&*endpoint.local_parameters["sslmode"])
        })
    }

    /// The URL, without a password.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The password from the URL or the file.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read_password(&self) -> Result<Option<String>, TargetError> {
        if self.password.is_some() {
            return Ok(self.password.clone());
        }
        let Some(path) = &self.password_file else { return Ok(None) };
        let content = read(path)?;
        Ok(Some(String::from_utf8_lossy(&content).trim_end_matches(['\r', '\n']).to_owned()))
    }

    /// Returns the connection settings of each host, in the order of the URL.
    pub(super) fn endpoints(&self) -> Result<Vec<Endpoint>, TargetError> {
        let mut parts = Parts::of(&self.url)?;
        parts.parameters.retain(|key, _| !IGNORED.contains(key));

        // The TLS parameters are taken out of the URL, because they are handled here and not by the PostgreSQL client.
        let mut tls_parameters: BTreeMap<_, _> =
            FILES.into_iter().filter_map(|key| Some((key, decode(&parts.parameters.remove(key)?)))).collect();

        let has_root_certificate = tls_parameters.contains_key("sslrootcert");
        let uses_system_roots = tls_parameters.get("sslrootcert").is_some_and(|root| root == "system");
        let requested_mode = parts.parameters.remove("sslmode").unwrap_or_else(|| "prefer".into());

        // As in libpq, giving a root certificate turns on verification. With the system's root certificates the host
        // name is verified too, because public authorities issue certificates to everyone.
        let mode = match &*requested_mode {
            "disable" => "disable",
            "allow" | "prefer" | "require" | "verify-ca" if uses_system_roots => "verify-full",
            "allow" | "prefer" | "require" if has_root_certificate => "verify-ca",
            "allow" | "prefer" => "prefer",
            // Without a root certificate the system's are used, so the host name is verified here too.
            "verify-ca" if !has_root_certificate => "verify-full",
            mode @ ("require" | "verify-ca" | "verify-full") => mode,
            _ => return Err(TargetError::SslMode),
        };
        tls_parameters.insert("sslmode", mode.to_owned());

        // The client does not know the verify modes. It only requires TLS, and our own verifier does the rest.
        parts.parameters.insert("sslmode", if mode.starts_with("verify") { "require" } else { mode }.into());
        parts.parameters.entry("application_name").or_insert_with(|| "holdfast".into());

        let mut endpoints = Vec::new();
        for host in parts.hosts.split(',') {
            let config: Config = parts.url(host).parse().map_err(TargetError::Driver)?;
            let address = match config.get_hosts() {
                [Host::Tcp(name)] if !name.is_empty() => {
                    // If `hostaddr` is given, it is the address to connect to, and the name only serves for TLS.
                    let name =
                        config.get_hostaddrs().first().map_or_else(|| name.clone(), ToString::to_string);
                    Some((name, config.get_ports().last().copied().unwrap_or(5432)))
                }
                [Host::Unix(_)] => None,
                _ => return Err(TargetError::Hosts),
            };
            endpoints.push(Endpoint { config, address, local_parameters: tls_parameters.clone() });
        }
        Ok(endpoints)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.address {
            Some((name, port)) if name.contains(':') => write!(f, "[{name}]:{port}"),
            Some((name, port)) => write!(f, "{name}:{port}"),
            None => f.write_str("its socket"),
        }
    }
}

impl Endpoint {
    /// Reads the password and the certificates from their files, and returns the client's settings and TLS connector.
    pub(super) fn load(&self, target: &Target) -> Result<(Config, MakeRustlsConnect), TargetError> {
        let mut config = self.config.clone();
        // The target's own password takes precedence over the `passfile` parameter.
        let password = match target.read_password()? {
            Some(password) => Some(password),
            None => self.passfile()?,
        };
        if let Some(password) = password {
            config.password(password);
        }

        let provider = Arc::new(holdfast_tls::provider());
        let verifier = self.verifier(&provider).map_err(|error| TargetError::Roots(Box::new(error)))?;
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.expect("ring has them").dangerous().with_custom_certificate_verifier(verifier);

        let mut tls = match (self.local_parameters.get("sslcert"), self.local_parameters.get("sslkey")) {
            (None, None) => builder.with_no_client_auth(),
            (Some(certificate), Some(key)) => {
                let key = PrivateKeyDer::from_pem_slice(&read(key.as_ref())?);
                let key = key.map_err(TargetError::ClientKey)?;
                let with_key = builder.with_client_auth_cert(certificates(certificate)?, key);
                with_key.map_err(TargetError::ClientCertificate)?
            }
            _ => return Err(TargetError::IncompleteClientIdentity),
        };

        // PostgreSQL requires this protocol name when `sslnegotiation=direct` is used.
        tls.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok((config, MakeRustlsConnect::new(tls)))
    }

    /// The password in the first matching line of `host:port:database:user:password`.
    fn passfile(&self) -> Result<Option<String>, TargetError> {
        let Some(path) = self.local_parameters.get("passfile") else { return Ok(None) };
        let (host, port) = self.address.clone().unwrap_or_else(|| ("localhost".into(), 5432));
        let user = self.config.get_user().unwrap_or_default();
        let wanted = [&*host, &port.to_string(), self.config.get_dbname().unwrap_or(user), user];
        let text =
            String::from_utf8_lossy(&read(path.as_ref())?).replace(r"\\", "\0").replace(r"\:", "\u{1}");
        Ok(text.lines().find_map(|line| {
            let mut fields = line.splitn(5, ':').map(|field| field.replace('\0', r"\").replace('\u{1}', ":"));
            let matches = wanted
                .iter()
                .all(|expected| fields.next().is_some_and(|field| field == "*" || field == *expected));
            if matches { fields.next() } else { None }
        }))
    }

    fn verifier(&self, provider: &Arc<CryptoProvider>) -> Result<Arc<Verifier>, TargetError> {
        let mode = &self.local_parameters["sslmode"];
        let mut pinned = Vec::new();
        let authorities: Option<Arc<dyn ServerCertVerifier>> = match self.local_parameters.get("sslrootcert")
        {
            _ if !mode.starts_with("verify") => None,
            Some(path) if path != "system" => {
                pinned = certificates(path)?;
                let mut roots = rustls::RootCertStore::empty();
                roots.add_parsable_certificates(pinned.clone());
                let builder = rustls::client::WebPkiServerVerifier::builder_with_provider(
                    roots.into(),
                    provider.clone(),
                );
                Some(builder.build().map_err(|_| TargetError::NoCertificate { path: path.clone() })?)
            }
            _ => {
                let system = rustls_platform_verifier::Verifier::new(provider.clone());
                Some(Arc::new(system.map_err(TargetError::SystemRoots)?))
            }
        };
        Ok(Arc::new(Verifier {
            authorities,
            pinned,
            checks_name: mode == "verify-full",
            provider: provider.clone(),
        }))
    }
}

fn certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, TargetError> {
    let all: Result<_, _> = CertificateDer::pem_slice_iter(&read(path.as_ref())?).collect();
    all.map_err(|error| TargetError::Pem { path: path.to_owned(), error })
}

/// Checks as much of a certificate as `sslmode` asks for.
#[derive(Debug)]
struct Verifier {
    authorities: Option<Arc<dyn ServerCertVerifier>>,
    /// A self-signed certificate may be its own authority, which rustls does not allow.
    pinned: Vec<CertificateDer<'static>>,
    checks_name: bool,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = match &self.authorities {
            None => Ok(()),
            Some(_) if self.pinned.iter().any(|pinned| **pinned == **certificate) => {
                rustls::client::verify_server_name(&certificate.try_into()?, name)
            }
            Some(all) => all.verify_server_cert(certificate, intermediates, name, ocsp, now).map(drop),
        };
        match verified {
            // The name is checked last.
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.checks_name => Ok(ServerCertVerified::assertion()),
            verified => verified.map(|()| ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        // With the key alone, because rustls does not read version 1, which the recipe in PostgreSQL's manual makes.
        let key = Certificate::from_der(certificate)
            .and_then(|parsed| parsed.tbs_certificate().subject_public_key_info().to_der());
        let key = key.map_err(|_| CertificateError::BadEncoding)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key.into(), signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn password_is_taken_out_of_the_url() {
        for (url, password) in [
            ("postgresql://me:s3%2Fc@ret@db/log", "s3/c@ret"),
            ("postgres://me@db/log?password=s3cret", "s3cret"),
        ] {
            let target = Target::parse(url).expect(url);
            assert_eq!((target.url(), target.password.as_deref()), ("postgres://me@db/log", Some(password)));
            assert_eq!(format!("{target:?}"), "postgres://me@db/log");
        }
    }

    #[test]
    fn errors_never_quote_the_password() {
        for (url, expected) in [
            ("mysql://me:s3cret@db/log", "another scheme"),
            ("postgres://me:s3cret/x@db/log", "slash in the password"),
            ("postgres://me:s3cret?x@db/log", "question mark in the password"),
            ("postgres://me:a@s3cret/x@db/log", "at sign in the password"),
            ("postgres://me:s3cret@/log?host=a,b,c&port=1,2", "fewer ports than hosts"),
            ("postgres://me:s3cret@/log?port=1", "port without a host"),
            ("postgres://me:s3cret@db:port/log", "port that is no number"),
            ("postgres://me:s3cret@/log", "no host"),
            ("postgres://me:s3cret@db/log?sslmode=strict", "unknown sslmode"),
            ("postgres://me:s3cret@db/log?sslmod=require", "unknown parameter"),
        ] {
            let error = Target::parse(url).expect_err(url).to_string();
            assert_wording!(expected, error);
            assert!(!error.contains("s3cret"), "{url}: {error}");
        }
    }

    #[test]
    fn reads_urls_of_providers() {
        let url = "postgres://me@a,[::1]:6432/log?sslmode=verify-full&target_session_attrs=primary&channel_binding=require";
        let endpoints = Target::parse(url).and_then(|target| target.endpoints()).expect("valid");
        assert_eq!(endpoints.iter().map(ToString::to_string).collect::<Vec<_>>(), ["a:5432", "[::1]:6432"]);
        for (query, mode) in [
            ("", "prefer"),
            ("sslmode=require", "require"),
            ("sslmode=require&sslrootcert=ca.pem", "verify-ca"),
            ("sslmode=verify-ca", "verify-full"),
            ("sslrootcert=system", "verify-full"),
        ] {
            let target = Target::parse(&format!("postgres://me@db/log?{query}")).expect(query);
            assert_eq!(target.endpoints().expect(query)[0].local_parameters["sslmode"], mode, "{query}");
            assert!(
                !target.url().contains("=ca.pem"),
                "a server starts in another directory: {}",
                target.url()
            );
        }
    }

    #[test]
    fn new_url_verifies_a_server_on_another_machine() {
        let stored = Target::parse("postgres://me@old/log").expect("valid");
        for (url, mode) in [
            ("db/log", "verify-full"),
            ("localhost,db/log?sslmode=require", "verify-full"),
            ("db/log?sslmode=no-verify", "require"),
            ("db/log?sslmode=disable", "disable"),
            ("localhost,[::1]/log", "prefer"),
            ("/log?host=/run/postgresql", "prefer"),
            ("old/log", "prefer"),
        ] {
            let target = Target::from_input(&format!("postgres://me@{url}"), Some(&stored)).expect(url);
            assert_eq!(target.endpoints().expect(url)[0].local_parameters["sslmode"], mode, "{url}");
        }
        assert!(stored.is_unverified());
    }

    #[test]
    fn reads_hosts_and_ports_from_parameters() {
        for (url, expected) in [
            ("postgres://me@/log?host=a,::1&port=1,2", "a:1 [::1]:2"),
            ("postgres://me@a,b/log?port=6432", "a:6432 b:6432"),
            ("postgres://me@a/log?hostaddr=10.0.0.1", "10.0.0.1:5432"),
            ("postgres://me@/log?host=/cloudsql/project:region:name&port=5433", "its socket"),
        ] {
            let target = Target::parse(url).expect(url);
            let hosts: Vec<String> = target.endpoints().expect(url).iter().map(ToString::to_string).collect();
            assert_eq!(hosts.join(" "), expected);
            assert_eq!(Target::parse(target.url()).expect(url).url(), target.url());
        }
    }

    #[test]
    fn passfile_gives_the_first_matching_line() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let lines = "other:*:*:*:no\n*:5432:log:me:a\\:b\\\\\n*:*:*:*:late\n";
        std::io::Write::write_all(&mut file.as_file(), lines.as_bytes()).expect("written");
        let target = Target::parse(&format!("postgres://me@db/log?passfile={}", file.path().display()));
        let endpoints = target.and_then(|target| target.endpoints()).expect("valid");
        assert_eq!(endpoints[0].passfile().expect("readable"), Some(r"a:b\".into()));
    }
}
