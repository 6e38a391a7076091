//! Receivers of logs, configured by a URL.

use super::{Entry, SendError, otlp::Otlp, syslog};
use reqwest::Url;
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};
use std::{
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A receiver of logs: `syslog+tcp://HOST:PORT`, `syslog+tls://HOST:PORT`, `otlp+http://HOST:PORT` or `otlp+https://…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receiver {
    kind: Kind,
    url: Url,
    /// A file with the certificate authorities to trust instead of those of the host.
    ca: Option<PathBuf>,
    /// A file with headers for each request, one per line, for authentication.
    headers: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Syslog,
    SyslogTls,
    Otlp,
}

/// The forms of URLs, for error messages.
const SUPPORTED: &str =
    "syslog+tcp://HOST:PORT, syslog+tls://HOST:PORT, otlp+http://HOST:PORT or otlp+https://HOST:PORT";

/// The URL of a receiver is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnknownReceiver(String);

impl FromStr for Receiver {
    type Err = UnknownReceiver;

    fn from_str(text: &str) -> Result<Self, UnknownReceiver> {
        let url = Url::parse(text).map_err(|error| UnknownReceiver(format!("{error}; use {SUPPORTED}")))?;
        let kind = match url.scheme() {
            "syslog+tcp" => Kind::Syslog,
            "syslog+tls" => Kind::SyslogTls,
            "otlp+http" | "otlp+https" => Kind::Otlp,
            "syslog+udp" => {
                let why = "syslog over UDP loses lines whenever its receiver restarts: use syslog+tcp";
                return Err(UnknownReceiver(why.into()));
            }
            other => return Err(UnknownReceiver(format!("{other} is not supported; use {SUPPORTED}"))),
        };

        if url.host().is_none() {
            return Err(UnknownReceiver(format!("no host; use {SUPPORTED}")));
        }
        if !url.username().is_empty() || url.password().is_some() {
            let why = "put credentials into a file: ?headers=FILE, with one header per line";
            return Err(UnknownReceiver(why.into()));
        }

        let mut ca = None;
        let mut headers = None;
        for (key, value) in url.query_pairs() {
            match (&*key, kind) {
                ("ca", Kind::SyslogTls) => ca = Some(PathBuf::from(&*value)),
                ("headers", Kind::Otlp) => headers = Some(PathBuf::from(&*value)),
                (other, _) => {
                    return Err(UnknownReceiver(format!("{other} is not an option of {}", url.scheme())));
                }
            }
        }
        Ok(Self { kind, url, ca, headers })
    }
}

impl fmt::Display for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.url.fmt(f)
    }
}

/// Sends batches to a receiver.
pub(super) struct Sender {
    to: Receiver,
    host: String,
    otlp: Option<Otlp>,
}

impl Sender {
    pub(super) fn new(to: Receiver) -> Self {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let otlp = (to.kind == Kind::Otlp).then(|| Otlp::new(&to.url, to.headers.clone()));
        Self { to, host, otlp }
    }

    /// Sends a batch. Returns the number of lines that the receiver has refused.
    pub(super) async fn send(&self, entries: &[Entry]) -> Result<u64, SendError> {
        let Self { to, host, otlp } = self;
        if let Some(otlp) = otlp {
            return otlp.send(host, entries).await;
        }

        let name = to.url.host_str().expect("checked when it was parsed").trim_matches(['[', ']']);
        let port = to.url.port().unwrap_or(if to.kind == Kind::Syslog { 514 } else { 6514 });
        let stream = TcpStream::connect((name, port)).await.map_err(SendError::temporary)?;
        if to.kind == Kind::Syslog {
            return syslog::send(stream, |stream| stream, host, entries).await;
        }

        let server = ServerName::try_from(name.to_owned()).map_err(SendError::temporary)?;
        let tls = to.tls()?.connect(server, stream).await.map_err(SendError::temporary)?;
        syslog::send(tls, |tls| tls.get_ref().0, host, entries).await
    }
}

impl Receiver {
    /// The receiver's URL without options.
    pub fn address(&self) -> &str {
        self.url.as_str().split('?').next().unwrap_or_default()
    }

    fn tls(&self) -> Result<TlsConnector, SendError> {
        // This fails if one is installed already.
        holdfast_tls::install_provider();
        let config = match &self.ca {
            None => holdfast_egress::Verifier::new(&[]).map_err(SendError::temporary)?.into_config(),
            Some(path) => {
                let roots = read_roots(path)
                    .map_err(|error| SendError::Temporary(format!("{}: {error}", path.display())))?;
                holdfast_tls::client_builder().with_root_certificates(roots).with_no_client_auth()
            }
        };
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

fn read_roots(path: &Path) -> Result<rustls::RootCertStore, Box<dyn std::error::Error>> {
    let mut roots = rustls::RootCertStore::empty();
    for root in CertificateDer::pem_file_iter(path)? {
        roots.add(root?)?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn urls_of_receivers_are_parsed_and_checked() {
        let read =
            |text: &str| text.parse::<Receiver>().map(|read| read.to_string()).map_err(|error| error.0);
        assert_eq!(read("syslog+tcp://logs.test:514").as_deref(), Ok("syslog+tcp://logs.test:514"));
        assert!(read("otlp+https://logs.test:4318?headers=/etc/token").is_ok());
        for (text, why) in [
            ("syslog+udp://logs.test", "syslog over UDP"),
            ("http://logs.test", "plain HTTP"),
            ("logs.test:514", "no scheme"),
            ("otlp+http://user:secret@logs.test", "password in the URL"),
            ("syslog+tcp://logs.test?ca=/x", "unknown option"),
        ] {
            let error = read(text).expect_err(text);
            assert_wording!(why, error);
            assert!(!error.contains("secret"), "{text}: {error}");
        }
    }
}
