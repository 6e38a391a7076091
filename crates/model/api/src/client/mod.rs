//! The client for people and programs. It sends each request once, and reports what is known if no answer comes.
//!
//! Invariant: no retries, redirects or reused connections. A failure to connect therefore means that nothing was
//! sent; after any later failure the request may have been executed.

mod apply;
mod audit;
mod calls;
pub(crate) mod config;
mod events;
mod exec;
mod failover;
pub(crate) mod image_push;
pub(crate) mod known_servers;
mod logs;
pub(crate) mod session;
mod streams;
pub(crate) mod volume_copy;

use crate::{
    Code, ConfigNewsPage, Fingerprint, Problem, ServerAddress, SseError, WatchQuery, local_socket,
    server_address::{FingerprintMismatch, pinned},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use holdfast_types::{DurationMs, EventId, RequestId, Timestamp, find_cause, limits, tls_in_words};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use rustls::CertificateError;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    error::Error,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::net::TcpStream;

/// How long a node waits for the answer to a lease; then it asks another server.
pub(crate) const LEASE_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(5);

/// How long a node keeps an idle connection to its server; less than the server's `REQUEST_HEAD_WAIT`.
const NODE_CONNECTION_IDLE: DurationMs = DurationMs::from_secs(20);
/// Smaller clock differences are ignored: an answer has the time in whole seconds, and takes a while.
const CLOCK_SKEW_THRESHOLD: DurationMs = DurationMs::from_secs(30);

/// The ways in which a call can fail; they differ in whether the request may have been executed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection failed: the request was not executed, and can be repeated.
    #[error("cannot reach {server}: {why}")]
    NotSent {
        /// The address of the server that could not be reached.
        server: String,
        /// The innermost cause of the failure, as text.
        why: String,
        /// The same cause as data, for programs.
        obstacle: ConnectObstacle,
    },
    /// The request was sent at least in part, and the answer is incomplete: it may have been executed.
    #[error("the connection to {server} was lost before the response was complete: {why}")]
    Unknown {
        /// The address of the server that may have executed the request.
        server: String,
        /// The innermost cause of the lost connection, as text.
        why: String,
    },
    /// The server answered with a problem.
    #[error(transparent)]
    Problem(#[from] Box<Problem>),
    /// The answer does not conform to this API.
    #[error("{server} did not return a Holdfast response: {why}")]
    BadAnswer {
        /// The address of the server that answered.
        server: String,
        /// The status of the answer.
        status: u16,
        /// The reason why the response cannot be read.
        why: String,
    },
}

/// What kept a request from being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectObstacle {
    /// The server has another fingerprint than the pinned one.
    FingerprintMismatch,
    /// The server's certificate is not valid at the time of this machine's clock.
    CertificateDates,
    /// A program listens on the local port, and does not prove that it is a Holdfast server.
    UnprovenListener,
    /// Anything else, such as a refused connection.
    Other,
}

impl ClientError {
    /// A request that was not sent, for a reason that callers do not tell apart.
    pub fn not_sent(server: impl Into<String>, why: impl Into<String>) -> Self {
        Self::NotSent { server: server.into(), why: why.into(), obstacle: ConnectObstacle::Other }
    }

    /// Whether the server has another fingerprint than the expected one.
    pub fn is_fingerprint_mismatch(&self) -> bool {
        matches!(self, Self::NotSent { obstacle: ConnectObstacle::FingerprintMismatch, .. })
    }

    /// Whether the certificate was rejected because this machine's clock differs.
    pub fn is_clock_skew(&self) -> bool {
        matches!(self, Self::NotSent { obstacle: ConnectObstacle::CertificateDates, .. })
    }

    /// The problem's code, if there is one.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Problem(problem) => Some(problem.code),
            _ => None,
        }
    }
}

/// A client of one server, or [of the first that it reaches](Self::with_failover), with one token.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) wire: Wire,
    pub(crate) at_least: Option<EventId>,
}

impl Client {
    /// A client of the server at this URL, as in `http://127.0.0.1:7070`.
    ///
    /// # Errors
    /// *Not sent*, if the URL is not valid for a server.
    pub fn new(server: &str, token: Option<String>) -> Result<Self, ClientError> {
        Ok(Self { wire: Wire::new(server, token, limits::CLIENT_RESPONSE_TIMEOUT.into())?, at_least: None })
    }

    /// Sets how long each call of this client may take.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.wire.timeout = timeout;
        self
    }

    /// Makes reads wait until this event is visible.
    #[must_use]
    pub fn at_least(mut self, event: EventId) -> Self {
        self.at_least = Some(event);
        self
    }

    /// Allows reads from a server that may be behind the leader.
    #[must_use]
    pub fn stale(mut self) -> Self {
        self.wire.aged = Some(Arc::default());
        self
    }

    /// The age of the first stale answer, from `Holdfast-Age`; none if the server leads.
    pub fn age(&self) -> Option<&str> {
        self.wire.aged.as_ref()?.get().map(String::as_str)
    }

    /// The server's time, as of its last answer; before that this machine's.
    pub fn time(&self) -> Timestamp {
        Timestamp::from_ms(now().as_ms().saturating_add_signed(self.wire.ahead.load(Ordering::Relaxed)))
    }

    /// Whether the server has a loopback address, with or without a certificate.
    pub fn is_local(&self) -> bool {
        self.wire.current().is_loopback()
    }

    /// Whether the client sends a bearer token.
    pub fn has_token(&self) -> bool {
        self.wire.secret.is_some()
    }

    /// The URL of the server in use with its fingerprint, as [`Self::new`] takes it.
    pub fn server(&self) -> String {
        self.wire.current().pinned_url()
    }
}

/// What both clients share: a server, a secret, and the classification of failures.
#[derive(Clone)]
pub(crate) struct Wire {
    pub(crate) server: String,
    pin: Option<Fingerprint>,
    /// The address and the socket of a server on this machine; none if the server has a certificate.
    local: Option<Arc<(SocketAddr, PathBuf)>>,
    pub(crate) secret: Option<String>,
    timeout: Duration,
    /// The age of stale reads; none if reads must not be stale.
    aged: Option<Arc<OnceLock<String>>>,
    /// How far the server's clock is ahead of this machine's, in milliseconds.
    ahead: Arc<AtomicI64>,
    http: reqwest::Client,
    /// This client has a read timeout, for event streams.
    streams: reqwest::Client,
    /// Keeps its connections open; see [`Self::with_keep_alive`].
    keep_alive: Option<reqwest::Client>,
    /// Where requests go instead. They are still made for `server`.
    failover: Option<Arc<failover::Failover>>,
}

impl std::fmt::Debug for Wire {
    /// Never shows the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wire").field("server", &self.server).finish_non_exhaustive()
    }
}

impl Wire {
    pub(crate) fn new(server: &str, secret: Option<String>, timeout: Duration) -> Result<Self, ClientError> {
        let address = server.parse::<ServerAddress>().map_err(|why| ClientError::not_sent(server, why))?;
        let local = address.local().map(|address| Arc::new((address, local_socket::path(address))));
        let ServerAddress { url: server, pin } = address;

        // Fails only if a provider is installed already.
        holdfast_tls::install_provider();
        let socket = local.as_deref().map(|(_, socket)| socket);
        let (http, streams) =
            http_clients(pin, socket).map_err(|why| ClientError::not_sent(server.clone(), why))?;

        Ok(Self {
            http,
            streams,
            keep_alive: None,
            failover: None,
            server,
            pin,
            local,
            secret,
            timeout,
            aged: None,
            ahead: Arc::default(),
        })
    }

    /// The server's URL with its fingerprint, as [`Self::new`] takes it.
    pub(crate) fn pinned_url(&self) -> String {
        ServerAddress { url: self.server.clone(), pin: self.pin }.to_string()
    }

    /// A call with a timeout.
    pub(crate) fn call(&self, method: Method, path: &str) -> RequestBuilder {
        self.open(method, path).timeout(self.timeout)
    }

    /// Keeps the connections of [`Self::call_keep_alive`] calls open: one for a long poll, and one for the others.
    pub(crate) fn with_keep_alive(self) -> Result<Self, ClientError> {
        let keep_alive =
            builder(self.pin, self.local.as_deref().map(|(_, socket)| socket)).and_then(|builder| {
                let idle = Duration::from(NODE_CONNECTION_IDLE);
                let builder = builder.pool_max_idle_per_host(2).pool_idle_timeout(idle);
                // The kernel would go on sending a renewal that was given up, and it could extend a lease much later.
                #[cfg(target_os = "linux")]
                let builder = builder.tcp_user_timeout(Duration::from(crate::client::LEASE_RESPONSE_TIMEOUT));
                builder.build().map_err(|error| innermost(&error))
            });
        let keep_alive = keep_alive.map_err(|why| ClientError::not_sent(self.server.clone(), why))?;
        Ok(Self { keep_alive: Some(keep_alive), ..self })
    }

    /// A call that is repeated all the time, so that a TLS handshake would be most of its cost. Others get a new
    /// connection: on an old one, a failure never proves that nothing was sent.
    pub(crate) fn call_keep_alive(&self, method: Method, path: &str) -> RequestBuilder {
        let http = self.keep_alive.as_ref().unwrap_or(&self.http);
        self.authorize(http.request(method, format!("{}{path}", self.server))).timeout(self.timeout)
    }

    /// A call without a timeout, for streamed bodies and answers.
    pub(crate) fn open(&self, method: Method, path: &str) -> RequestBuilder {
        let allows_stale = self.aged.is_some() && method == Method::GET;
        let request = self.authorize(self.http.request(method, format!("{}{path}", self.server)));
        if allows_stale { request.query(&[("consistency", "stale")]) } else { request }
    }

    /// A `GET` whose answer may be long, but may not pause.
    pub(crate) fn download(&self, path: &str) -> RequestBuilder {
        let request = self.authorize(self.streams.get(format!("{}{path}", self.server)));
        if self.failover.is_some() { request.header(failover::DOWNLOAD, "1") } else { request }
    }

    /// A call that opens an event stream.
    pub(crate) fn stream(&self, path: &str) -> RequestBuilder {
        self.download(path).header("accept", "text/event-stream")
    }

    fn authorize(&self, request: RequestBuilder) -> RequestBuilder {
        match &self.secret {
            Some(secret) => request.bearer_auth(secret),
            None => request,
        }
    }

    /// Sends a request, and classifies failures.
    pub(crate) async fn send(&self, request: RequestBuilder) -> Result<Response, ClientError> {
        match &self.failover {
            Some(failover) => Box::pin(failover.send(self, request)).await,
            None => self.send_here(request).await,
        }
    }

    /// Sends a request to this wire's server, without failover. A response with an error status becomes an error.
    async fn send_here(&self, request: RequestBuilder) -> Result<Response, ClientError> {
        // A server on this machine is reached through its Unix socket, which is checked before anything is sent.
        if let Some((address, socket)) = self.local.as_deref()
            && let Err(why) = local_socket::check(socket)
        {
            return Err(self.local_server_missing(*address, why.to_string()).await);
        }

        let response = match request.send().await {
            Ok(response) => response,
            Err(error) => {
                // A killed server leaves its socket behind, so the check above passes and only the connection fails.
                if error.is_connect()
                    && let Some((address, _)) = self.local.as_deref()
                {
                    return Err(self.local_server_missing(*address, innermost(&error)).await);
                }
                return Err(self.classify_error(&error));
            }
        };

        let status = response.status();
        let clock_skew = self.record_clock_skew(&response);
        if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
            self.record_age(&response);
            return Ok(response);
        }

        // The body of an error response should be a `Problem`. Any other body is quoted in the error.
        let body = self.body(response).await?;
        let Ok(problem) = serde_json::from_slice::<Problem>(&body) else {
            let excerpt = String::from_utf8_lossy(&body[..body.len().min(200)]);
            return Err(self.bad_answer(status, format!("status {status} with {excerpt:?}")));
        };
        Err(ClientError::Problem(Box::new(with_clocks(problem, clock_skew))))
    }

    /// Records the age of the first response that has one, if the caller has asked for it.
    fn record_age(&self, response: &Response) {
        if let Some(first_age) = &self.aged
            && let Some(header) = response.headers().get(crate::routes::HOLDFAST_AGE)
            && let Ok(age) = header.to_str()
        {
            first_age.get_or_init(|| age.to_owned());
        }
    }

    /// Records the difference to the server's clock, and describes it if it is large.
    fn record_clock_skew(&self, response: &Response) -> Option<String> {
        let date = response.headers().get("date")?.to_str().ok()?;
        let since_epoch = httpdate::parse_http_date(date).ok()?.duration_since(UNIX_EPOCH).ok()?;
        let server_time = Timestamp::from_ms(since_epoch.as_secs() * 1000);
        let own_time = now();

        let skew = server_time.since(own_time).max(own_time.since(server_time));
        if skew <= CLOCK_SKEW_THRESHOLD {
            self.ahead.store(0, Ordering::Relaxed);
            return None;
        }

        let server_ahead_ms = server_time.as_ms().cast_signed() - own_time.as_ms().cast_signed();
        self.ahead.store(server_ahead_ms, Ordering::Relaxed);
        let direction = if server_time > own_time { "behind" } else { "ahead of" };
        Some(format!("this machine's clock is {} {direction} the server's", skew.roughly()))
    }

    /// Nothing was sent, because there is no server at the socket. Reports whether another program uses its port.
    async fn local_server_missing(&self, address: SocketAddr, why: String) -> ClientError {
        let connect =
            tokio::time::timeout(limits::CLIENT_CONNECT_TIMEOUT.into(), TcpStream::connect(address));
        let connected = connect.await;
        let obstacle = if matches!(connected, Ok(Ok(_))) {
            ConnectObstacle::UnprovenListener
        } else {
            ConnectObstacle::Other
        };
        let why = match connected {
            Ok(Ok(_)) => format!(
                "the program listening there does not prove that it is a local Holdfast server ({why}); \
                 through a tunnel, or if the server does not \
                 run as root, pass its fingerprint: https://{address}#sha256=…"
            ),
            Ok(Err(error)) => innermost(&error),
            Err(_) => format!("no answer within {}", limits::CLIENT_CONNECT_TIMEOUT),
        };
        ClientError::NotSent { server: self.server.clone(), why, obstacle }
    }

    /// Returns a connection that sends no secret.
    pub(crate) fn without_secret(self) -> Self {
        Self { secret: None, ..self }
    }

    /// Sends and reads one JSON answer.
    pub(crate) async fn json<T: DeserializeOwned>(&self, request: RequestBuilder) -> Result<T, ClientError> {
        let response = self.send(request).await?;
        self.answer(response).await
    }

    /// Reads the body of a response as JSON.
    pub(crate) async fn answer<T: DeserializeOwned>(&self, response: Response) -> Result<T, ClientError> {
        let status = response.status();
        let body = self.body(response).await?;
        serde_json::from_slice(&body).map_err(|error| self.bad_answer(status, error.to_string()))
    }

    /// Sends and reads one JSON answer, or none if there is no content.
    pub(crate) async fn json_or_nothing<T: DeserializeOwned>(
        &self,
        request: RequestBuilder,
    ) -> Result<Option<T>, ClientError> {
        let response = self.send(request).await?;
        let status = response.status();
        if status == StatusCode::NO_CONTENT {
            return Ok(None);
        }
        let body = self.body(response).await?;
        serde_json::from_slice(&body).map(Some).map_err(|error| self.bad_answer(status, error.to_string()))
    }

    /// Sends a write with its request id.
    pub(crate) async fn write<T: DeserializeOwned>(
        &self,
        path: &str,
        request_id: RequestId,
        body: &(impl Serialize + Sync),
    ) -> Result<T, ClientError> {
        let request =
            self.call(Method::POST, path).header(crate::routes::IDEMPOTENCY_KEY, request_id.to_string());
        self.json(request.json(body)).await
    }

    /// Streams the body of an answer.
    pub(crate) fn bytes(
        &self,
        response: Response,
    ) -> impl Stream<Item = Result<Bytes, ClientError>> + Send + use<> {
        let wire = self.clone();
        response.bytes_stream().map_err(move |error| wire.classify_error(&error))
    }

    /// A page of changes of configuration. It can contain all values of a namespace, so only the time to the first
    /// byte and pauses are limited.
    pub(crate) async fn news(&self, path: &str, query: &WatchQuery) -> Result<ConfigNewsPage, ClientError> {
        let request = self.download(path).query(query);
        // A long poll is silent until there are changes.
        let timeout = if query.wait { limits::STREAM_READ_TIMEOUT } else { limits::CONFIG_RESPONSE_TIMEOUT };
        let response = tokio::time::timeout(timeout.into(), self.send(request)).await.map_err(|_| {
            let why = format!("it did not answer within {timeout}");
            ClientError::Unknown { server: self.current().server, why }
        })??;
        let status = response.status();
        let body = self.body_within(response, limits::CONFIG_CACHE_BYTES as usize).await?;
        serde_json::from_slice(&body).map_err(|error| self.bad_answer(status, error.to_string()))
    }

    async fn body(&self, response: Response) -> Result<Vec<u8>, ClientError> {
        self.body_within(response, limits::CLIENT_RESPONSE_BYTES).await
    }

    async fn body_within(&self, response: Response, max_bytes: usize) -> Result<Vec<u8>, ClientError> {
        let status = response.status();
        let mut whole = Vec::new();
        let mut bytes = response.bytes_stream();
        while let Some(piece) = bytes.next().await {
            whole.extend_from_slice(&piece.map_err(|error| self.classify_error(&error))?);
            if whole.len() > max_bytes {
                return Err(self.bad_answer(status, format!("it is larger than {max_bytes} bytes")));
            }
        }
        Ok(whole)
    }

    /// Only a failure to connect or to build the request proves that nothing was sent.
    fn classify_error(&self, error: &reqwest::Error) -> ClientError {
        let server = self.current().server;
        let mut why = innermost(error);
        if let Some(more) = about_tls(error, self.pin) {
            why.push_str(more);
        }
        if error.is_connect() || error.is_builder() {
            ClientError::NotSent { server, why, obstacle: obstacle(error) }
        } else {
            ClientError::Unknown { server, why }
        }
    }

    pub(crate) fn bad_answer(&self, status: StatusCode, why: String) -> ClientError {
        ClientError::BadAnswer { server: self.current().server, status: status.as_u16(), why }
    }

    pub(crate) fn unreadable(&self, error: &SseError) -> ClientError {
        self.bad_answer(StatusCode::OK, error.to_string())
    }
}

fn builder(pin: Option<Fingerprint>, socket: Option<&PathBuf>) -> Result<reqwest::ClientBuilder, String> {
    let builder = reqwest::Client::builder()
        .user_agent(concat!("holdfast/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(limits::CLIENT_CONNECT_TIMEOUT.into())
        .tcp_keepalive(Duration::from(limits::STREAM_PING))
        .pool_max_idle_per_host(0)
        // A proxy may offer HTTP/2, in which a connection cannot switch to WebSocket.
        .http1_only()
        .redirect(reqwest::redirect::Policy::none())
        .retry(reqwest::retry::never())
        .no_proxy();
    Ok(match (pin, socket) {
        (Some(pin), _) => builder.tls_backend_preconfigured(pinned(pin).map_err(|error| error.to_string())?),
        // Works without certificate roots.
        (None, Some(socket)) => builder.unix_socket(socket.as_path()).tls_certs_only([]),
        (None, None) => builder,
    })
}

/// The time by the clock of this machine.
fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Builds the client for requests, and the one for streams, which gives up when a stream is silent.
fn http_clients(
    pin: Option<Fingerprint>,
    socket: Option<&PathBuf>,
) -> Result<(reqwest::Client, reqwest::Client), String> {
    let for_requests = builder(pin, socket)?.build().map_err(|error| innermost(&error))?;
    let stream_builder = builder(pin, socket)?.read_timeout(limits::STREAM_READ_TIMEOUT.into());
    let for_streams = stream_builder.build().map_err(|error| innermost(&error))?;
    Ok((for_requests, for_streams))
}

/// A request id contains its time: if it is rejected for that, the clocks may differ.
fn with_clocks(mut problem: Problem, clocks: Option<String>) -> Problem {
    let is_about_time = matches!(problem.code, Code::RequestAhead | Code::RequestExpired);
    if is_about_time && let Some(clocks) = clocks {
        problem.detail.push_str(&format!("; {clocks}"));
    }
    problem
}

fn obstacle(error: &reqwest::Error) -> ConnectObstacle {
    match find_cause(error) {
        Some(rustls::Error::Other(own)) if own.0.is::<FingerprintMismatch>() => {
            ConnectObstacle::FingerprintMismatch
        }
        Some(rustls::Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        )) => ConnectObstacle::CertificateDates,
        _ => ConnectObstacle::Other,
    }
}

/// Explains errors of the TLS library.
fn about_tls(error: &reqwest::Error, pin: Option<Fingerprint>) -> Option<&'static str> {
    match find_cause(error)? {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) if pin.is_none() => {
            Some("; pass the fingerprint that the server prints: URL#sha256=…")
        }
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            Some("; use http:// for a server that listens only on loopback")
        }
        _ => None,
    }
}

/// The innermost cause: "connection refused" instead of "error sending request".
fn innermost(error: &(dyn Error + 'static)) -> String {
    let mut deepest = error;
    while let Some(cause) = deepest.source() {
        deepest = cause;
    }
    match find_cause(deepest) {
        // The library would add a prefix to the error of the certificate verifier.
        Some(rustls::Error::Other(own)) => own.0.to_string(),
        _ => tls_in_words(&deepest.to_string()),
    }
}
