//! A small HTTP client for the load: GET requests with or without keep-alive, and TLS with the demo's
//! certificate authority.

use crate::{Failure, Outcome};
use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, ServerName},
    },
};

/// The `Host` header of requests without TLS.
pub const PLAIN_HOST: &str = "plain.example";

/// The destination of requests.
#[derive(Clone)]
pub struct Target {
    /// The edge's listener.
    pub address: SocketAddr,
    /// The server name and the TLS configuration; `None` for plain HTTP.
    pub tls: Option<(ServerName<'static>, TlsConnector)>,
}

impl Target {
    /// Plain HTTP at a loopback port.
    pub fn plain(port: u16) -> Self {
        Self { address: SocketAddr::from(([127, 0, 0, 1], port)), tls: None }
    }

    /// TLS at a loopback port, for `host`, trusting only the certificate `authority`.
    ///
    /// # Errors
    /// The certificate or the name is invalid.
    pub fn tls(port: u16, host: &str, authority: &[u8]) -> Outcome<Self> {
        let fail = |error: String| Failure::new("prepare a TLS client", error);
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(authority.to_vec())).map_err(|error| fail(error.to_string()))?;
        let provider = Arc::new(holdfast_tls::provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| fail(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        // Sessions are not resumed, so that the certificate is always checked.
        config.resumption = tokio_rustls::rustls::client::Resumption::disabled();
        let name = ServerName::try_from(host.to_owned()).map_err(|error| fail(error.to_string()))?;
        let tls = Some((name, TlsConnector::from(Arc::new(config))));
        Ok(Self { tls, ..Self::plain(port) })
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// The connection failed, or the certificate is wrong.
    pub async fn connect(&self) -> io::Result<Connection> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let (stream, host, certificate): (Box<dyn Stream>, _, _) = match &self.tls {
            None => (Box::new(stream), PLAIN_HOST.to_owned(), None),
            Some((name, connector)) => {
                let stream = connector.connect(name.clone(), stream).await?;
                let leaf =
                    stream.get_ref().1.peer_certificates().and_then(|chain| Some(chain.first()?.to_vec()));
                (Box::new(stream), name.to_str().into_owned(), leaf)
            }
        };
        Ok(Connection { stream, host, certificate, buffer: Vec::new(), opened: Instant::now() })
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// An open connection.
pub struct Connection {
    stream: Box<dyn Stream>,
    host: String,
    certificate: Option<Vec<u8>>,
    buffer: Vec<u8>,
    opened: Instant,
}

/// An answer.
#[derive(Clone, Debug)]
pub struct PlainResponse {
    /// The status code.
    pub status: u16,
    /// The content.
    pub body: Vec<u8>,
    /// Whether it has `Connection: close`.
    pub closes: bool,
    /// The server's certificate in DER; `None` without TLS.
    pub certificate: Option<Vec<u8>>,
}

impl Connection {
    /// How long it has been open.
    pub fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    /// Requests a page.
    ///
    /// # Errors
    /// The connection ends before the answer does, or the answer is not HTTP.
    pub async fn get(&mut self, path: &str) -> io::Result<PlainResponse> {
        let request = format!("GET {path} HTTP/1.1\r\nhost: {}\r\n\r\n", self.host);
        self.stream.write_all(request.as_bytes()).await?;
        self.stream.flush().await?;
        loop {
            if let Some(answer) = parse(&mut self.buffer)? {
                return Ok(PlainResponse { certificate: self.certificate.clone(), ..answer });
            }
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "closed before the answer was whole",
                ));
            }
        }
    }

    /// Closes the connection.
    pub async fn close(mut self) {
        // This fails if the server has closed it already.
        self.stream.shutdown().await.ok();
    }
}

fn parse(buffer: &mut Vec<u8>) -> io::Result<Option<PlainResponse>> {
    let Some(end) = buffer.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(None) };
    let head = String::from_utf8_lossy(&buffer[..end]).to_ascii_lowercase();
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.ok_or_else(|| io::Error::other("not an HTTP answer"))?;
    let header = |wanted: &str| {
        let fields = head.split("\r\n").skip(1).filter_map(|line| line.split_once(':'));
        fields.into_iter().find_map(|(name, value)| (name == wanted).then(|| value.trim().to_owned()))
    };
    let length: usize = header("content-length")
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| io::Error::other("an answer without content-length"))?;
    if buffer.len() < end + 4 + length {
        return Ok(None);
    }
    let closes = header("connection").is_some_and(|value| value == "close");
    let body = buffer[end + 4..end + 4 + length].to_vec();
    buffer.drain(..end + 4 + length);
    Ok(Some(PlainResponse { status, body, closes, certificate: None }))
}

/// Requests a page with a new connection.
///
/// # Errors
/// The page does not answer within the time, or not with HTTP.
pub async fn get_once(target: &Target, path: &str, limit: Duration) -> Outcome<PlainResponse> {
    request(target, None, path, limit).await
}

/// Requests a page with a new connection. `host` replaces the target's own `Host` header.
async fn request(target: &Target, host: Option<&str>, path: &str, limit: Duration) -> Outcome<PlainResponse> {
    let exchange = async {
        let mut connection = target.connect().await?;
        if let Some(host) = host {
            host.clone_into(&mut connection.host);
        }
        let answer = connection.get(path).await?;
        connection.close().await;
        Ok::<_, io::Error>(answer)
    };
    match timeout(limit, exchange).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(Failure::new(format!("GET {path} at {}", target.address), error)),
        Err(_) => Err(Failure::new(format!("GET {path} at {}", target.address), "no answer in time")),
    }
}

/// [`get_blocking`] with plain HTTP and an address.
///
/// # Errors
/// As [`get_once`].
pub fn get_plain(address: &str, path: &str, limit: Duration) -> Outcome<PlainResponse> {
    let address = address.parse().map_err(|error| Failure::new(address, error))?;
    get_blocking(&Target { address, tls: None }, path, limit)
}

/// [`get_once`] for blocking code.
///
/// # Errors
/// As [`get_once`].
pub fn get_blocking(target: &Target, path: &str, limit: Duration) -> Outcome<PlainResponse> {
    block_on(get_once(target, path, limit))
}

/// Requests a page of a host name, with plain HTTP at a loopback port.
///
/// # Errors
/// As [`get_once`].
pub fn get_from_host(port: u16, host: &str, path: &str, limit: Duration) -> Outcome<PlainResponse> {
    block_on(request(&Target::plain(port), Some(host), path, limit))
}

fn block_on(request: impl Future<Output = Outcome<PlainResponse>>) -> Outcome<PlainResponse> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new("start a client", error))?;
    runtime.block_on(request)
}
