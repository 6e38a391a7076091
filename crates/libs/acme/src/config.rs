//! The server's flags for ACME.

use holdfast_types::{DurationMs, HostName};
use std::{net::SocketAddr, path::PathBuf};

/// The first pause before a request is repeated or an order is polled. It doubles.
const ACME_REQUEST_BACKOFF_MIN: DurationMs = DurationMs::from_ms(100);
/// The default directory.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// Which CA to ask, and how. Make it with `Config { email, ..Config::new(directory) }`.
#[derive(Clone, Debug)]
pub struct Config {
    /// `--acme-directory`: an `https` URL.
    pub directory: String,
    /// `--acme-email`: the account's contact.
    pub email: Option<String>,
    /// `--acme-ca-file`: roots in PEM that the directory is trusted by, besides the system's.
    pub ca_file: Option<PathBuf>,
    /// `--acme-eab-kid` and the content of `--acme-eab-key-file`.
    pub external_account: Option<ExternalAccount>,
    /// `--acme-dns-command`: a program that is run as `PROGRAM present|cleanup _acme-challenge.NAME. VALUE`.
    pub dns_command: Option<PathBuf>,
    /// `--acme-dns-allow`: domains in which every tenant's names may be validated by that program.
    pub dns_allow: Vec<HostName>,
    /// `--acme-resolver`: the DNS server for the check of names, in place of the system's resolver.
    pub resolver: Option<SocketAddr>,
    /// Whether to count against the limits that Let's Encrypt publishes. By default only for its own directory.
    pub counts_limits: bool,
    /// The first pause before a request is repeated or an order is polled.
    pub pause: DurationMs,
}

impl Config {
    /// For a directory, with nothing else set.
    pub fn new(directory: impl Into<String>) -> Self {
        let directory = directory.into();
        Self {
            counts_limits: directory.starts_with("https://acme-v02.api.letsencrypt.org/"),
            pause: ACME_REQUEST_BACKOFF_MIN,
            directory,
            email: None,
            ca_file: None,
            external_account: None,
            dns_command: None,
            dns_allow: Vec::new(),
            resolver: None,
        }
    }
}

/// An external account binding (RFC 8555, 7.3.4).
#[derive(Clone)]
pub struct ExternalAccount {
    /// The key's identifier.
    pub kid: String,
    /// The MAC key in base64url, as CAs hand it out. White space around it is ignored.
    pub key: String,
}

impl std::fmt::Debug for ExternalAccount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExternalAccount").field("kid", &self.kid).finish_non_exhaustive()
    }
}

/// A flag cannot be used; the text names it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub(crate) String);
