//! HTTP probes: one GET request, with advice in the error message.
//!
//! Invariant: an answer whose first line has an expected status passes, whatever follows that line. Version 1.0 read no
//! further, and an upgrade must not make a healthy app fail.

use super::recorded_stream::RecordedStream;
use holdfast_types::{DurationMs, manifest::StatusCodes};
use http_body_util::BodyExt as _;
use hyper::{Response, body::Incoming, client::conn::http1};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::{collections::BTreeMap, error::Error as _, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::watch,
    time::timeout,
};

/// How long an agent drains a probe response after evaluating it, so that the app sees no broken connection.
pub(crate) const PROBE_DRAIN_TIMEOUT: DurationMs = DurationMs::from_secs(1);
/// The head of an answer to a probe.
pub(crate) const PROBE_RESPONSE_HEAD_BYTES: usize = 8 << 10;

/// The request and the expected status.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    pub(crate) path: &'a str,
    /// The name in the `Host` header.
    pub(crate) host: &'a str,
    /// Whether the manifest sets that host.
    pub(crate) is_host_declared: bool,
    pub(crate) headers: &'a BTreeMap<String, String>,
    pub(crate) expected: &'a StatusCodes,
    /// Whether a PROXY header was sent before.
    pub(crate) is_proxied: bool,
}

/// Why an HTTP probe of `path` has failed. Each message says how to fix the problem, if that is known.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HttpProbeError {
    /// The path cannot be written into a request.
    #[error("{path:?} is not a path")]
    InvalidPath { path: String },
    /// The request could not be built or sent, or the connection broke.
    #[error("GET {path}: {detail}")]
    Request { path: String, detail: String },
    /// The exchange in HTTP/2 has failed.
    #[error("GET {path} in HTTP/2: {detail}; {NOT_HTTP2}")]
    Http2Request { path: String, detail: String },
    /// The app keeps sending interim answers.
    #[error("GET {path}: no final status after {INTERIM_ANSWERS_MAX} interim answers")]
    NoFinalStatus { path: String },
    /// The app has answered in TLS, or has said that it needs TLS.
    #[error("GET {path}: the port speaks TLS; {HTTPS}")]
    SpeaksTls { path: String },
    /// The app has answered a request in HTTP/1 with a frame of HTTP/2.
    #[error("GET {path}: the port speaks HTTP/2; {HTTP2}")]
    SpeaksHttp2 { path: String },
    /// A gRPC server has answered with an unexpected status.
    #[error("GET {path}: status {code}; {GRPC}")]
    SpeaksGrpc { path: String, code: u16 },
    /// The app has sent nothing after it got a PROXY header.
    #[error("GET {path}: closed without an answer; {PROXIED}")]
    ClosedAfterProxyHeader { path: String },
    /// The app has sent nothing, and it got no PROXY header.
    #[error("GET {path}: closed without an answer; {UNPROXIED}")]
    ClosedWithoutProxyHeader { path: String },
    /// The app has answered in an unknown protocol.
    #[error("GET {path}: not an HTTP answer: {first_line:?}")]
    NotHttp { path: String, first_line: String },
    /// The status is unexpected, and the body does not explain it.
    #[error("GET {path}: status {code}; {advice}")]
    Status { path: String, code: u16, advice: Advice },
    /// The status is unexpected, and the first line of the body may explain it.
    #[error("GET {path}: status {code} ({first_line}); {advice}")]
    ExplainedStatus { path: String, code: u16, first_line: String, advice: Advice },
}

/// The likely reason for an unexpected status.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Advice {
    /// The port is for TLS.
    #[error("{HTTPS}")]
    UseHttps,
    /// The app may not understand the PROXY header.
    #[error("{PROXIED}")]
    TurnOffProxyHeader,
    /// The app may not know the name in the `Host` header.
    #[error("the request had the host {host}; if the app accepts only its own names, set health.host")]
    SetHost { host: String },
    /// No reason is known, so the message only names the statuses that would have passed.
    #[error("expected {expected}")]
    ExpectedStatus { expected: StatusCodes },
}

/// How long to wait for the rest of an unexpected answer, which may explain it.
const REASON_WAIT: Duration = Duration::from_millis(100);
/// The maximum length of quotes from an answer.
const QUOTE: usize = 120;
/// How many interim answers a probe waits through. An app may send one for each style sheet and script of a page.
const INTERIM_ANSWERS_MAX: usize = 100;

/// Sends a health probe's request over `stream`, and checks the status of the response. The caller sets the timeout.
///
/// # Errors
/// See [`HttpProbeError`].
pub(crate) async fn get<S>(mut stream: S, request: Request<'_>) -> Result<(), HttpProbeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let path = request.path;
    let has_space_or_control = path.bytes().any(|byte| byte <= b' ' || byte == 0x7f);
    if !path.starts_with('/') || has_space_or_control {
        return Err(HttpProbeError::InvalidPath { path: path.to_owned() });
    }

    stream.write_all(request.text().as_bytes()).await.map_err(|error| request.failure(&error))?;
    stream.flush().await.map_err(|error| request.failure(&error))?;

    // The request was written by hand above, but `hyper` parses a response only after it has sent a request itself. So
    // it gets a dummy request, which `RecordedStream` discards.
    let mut dummy = hyper::Request::new(String::new());
    let (counter, mut interim_answers) = watch::channel(0);
    hyper::ext::on_informational(&mut dummy, move |_| counter.send_modify(|count| *count += 1));

    let stream = RecordedStream::new(stream, PROBE_RESPONSE_HEAD_BYTES);
    let mut recording = stream.recording();
    let handshake = lenient_client().handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(|error| request.failure(&error))?;
    let response = sender.send_request(dummy);
    // The connection's task ends when the sender and the response are dropped.
    tokio::spawn(connection);

    // Wait for the first line, which has the status. The wait also ends if the connection closes.
    let _ =
        recording.wait_for(|start| start.contains(&b'\n') || start.len() == PROBE_RESPONSE_HEAD_BYTES).await;
    let first_code = parse_status(&recording.borrow());
    let response_in_time = match first_code {
        Some(code) if request.expected.contains(code) => {
            drain(response);
            return Ok(());
        }
        // The final answer follows an interim one, such as 103 Early Hints.
        Some(100..200) => tokio::select! {
            biased;
            response = response => Ok(response),
            Ok(_) = interim_answers.wait_for(|count| *count > INTERIM_ANSWERS_MAX) => {
                return Err(HttpProbeError::NoFinalStatus { path: path.to_owned() });
            }
        },
        // The probe has failed. Wait briefly for the rest of the response, which may explain why.
        _ => timeout(REASON_WAIT, response).await,
    };

    let received = recording.borrow().clone();
    match response_in_time {
        Ok(Ok(response)) => request.check_status(response).await,
        // The connection ended before the app sent anything.
        Ok(Err(error)) if received.is_empty() => match error.source() {
            Some(cause) => Err(request.failure(cause)),
            None => Err(request.non_http_error(&[])),
        },
        // The response was malformed or too slow. Show its status if it has one, or else its first bytes.
        _ => match first_code {
            Some(code) => Err(request.status_error(code, &[])),
            None => Err(request.non_http_error(&received)),
        },
    }
}

/// As [`get`], in HTTP/2 without TLS.
///
/// # Errors
/// See [`HttpProbeError`].
pub(crate) async fn get_http2<S>(stream: S, request: Request<'_>) -> Result<(), HttpProbeError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let path = request.path;
    let mut headers = request.all_headers();
    let host = headers.remove("host").map_or(request.host, |(_, host)| host);
    let mut head = hyper::Request::get(format!("http://{host}{path}"));
    for (name, value) in headers.into_values() {
        head = head.header(name, value.as_bytes());
    }
    let outgoing = head.body(String::new()).map_err(|error| request.failure(&error))?;

    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(|error| request.http2_failure(&error))?;
    // The connection's task ends when the sender is dropped.
    tokio::spawn(connection);

    let response = sender.send_request(outgoing).await.map_err(|error| request.http2_failure(&error))?;
    let code = response.status().as_u16();
    let is_grpc = response.headers().contains_key("grpc-status");
    drain(std::future::ready(Ok(response)));

    match code {
        code if request.expected.contains(code) => Ok(()),
        code if is_grpc => Err(HttpProbeError::SpeaksGrpc { path: path.to_owned(), code }),
        code => Err(request.status_error(code, &[])),
    }
}

/// Whether an answer in plain HTTP says that the port is for TLS, as those of nginx, Apache and Go do.
pub(crate) fn names_tls(answer: &str) -> bool {
    answer.contains("HTTPS") || answer.contains("SSL-enabled")
}

fn lenient_client() -> http1::Builder {
    let mut client = http1::Builder::new();
    client.allow_spaces_after_header_name_in_responses(true);
    client.allow_obsolete_multiline_headers_in_responses(true);
    client.ignore_invalid_headers_in_responses(true);
    client
}

/// Reads the rest of an answer in the background, because some apps log an error if they cannot send it.
fn drain(response: impl Future<Output = hyper::Result<Response<Incoming>>> + Send + 'static) {
    tokio::spawn(timeout(PROBE_DRAIN_TIMEOUT.into(), async {
        let Ok(mut response) = response.await else { return };
        while let Some(Ok(_)) = response.frame().await {}
    }));
}

/// Appends a body to `start`, until the body ends or the size limit is reached.
async fn read_start(mut body: Incoming, start: &mut Vec<u8>) {
    while start.len() < PROBE_RESPONSE_HEAD_BYTES
        && let Some(Ok(frame)) = body.frame().await
    {
        start.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    start.truncate(PROBE_RESPONSE_HEAD_BYTES);
}

impl Request<'_> {
    /// The headers, by their names in lower case.
    fn all_headers(&self) -> BTreeMap<String, (&str, &str)> {
        let mut headers: BTreeMap<String, (&str, &str)> = BTreeMap::new();
        for (name, value) in [("Host", self.host), ("User-Agent", "holdfast-probe"), ("Accept", "*/*")] {
            headers.insert(name.to_ascii_lowercase(), (name, value));
        }
        for (name, value) in self.headers {
            headers.insert(name.to_ascii_lowercase(), (name, value));
        }
        headers
    }

    /// The request for HTTP/1, spelled as in the manifest. `hyper` would change some paths and headers, and refuse others.
    fn text(&self) -> String {
        let mut headers = self.all_headers();
        headers.insert("connection".into(), ("Connection", "close"));
        let lines: String = headers.values().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        format!("GET {} HTTP/1.1\r\n{lines}\r\n", self.path)
    }

    /// Compares the status of a final answer with the expected ones.
    async fn check_status(&self, response: Response<Incoming>) -> Result<(), HttpProbeError> {
        let code = response.status().as_u16();
        if self.expected.contains(code) {
            drain(std::future::ready(Ok(response)));
            return Ok(());
        }

        let mut body = Vec::new();
        let _ = timeout(REASON_WAIT, read_start(response.into_body(), &mut body)).await;
        Err(self.status_error(code, &body))
    }

    fn failure(&self, error: &dyn std::fmt::Display) -> HttpProbeError {
        HttpProbeError::Request { path: self.path.to_owned(), detail: error.to_string() }
    }

    fn http2_failure(&self, error: &hyper::Error) -> HttpProbeError {
        HttpProbeError::Http2Request { path: self.path.to_owned(), detail: error.to_string() }
    }

    /// Builds the error for an answer that has no HTTP status. `answer` holds its first bytes.
    fn non_http_error(&self, answer: &[u8]) -> HttpProbeError {
        let path = self.path.to_owned();
        match answer {
            _ if is_from_tls_port(answer) => HttpProbeError::SpeaksTls { path },
            // These bytes begin a SETTINGS or a GOAWAY frame.
            [0, _, _, 4 | 7, ..] => HttpProbeError::SpeaksHttp2 { path },
            [] if self.is_proxied => HttpProbeError::ClosedAfterProxyHeader { path },
            [] => HttpProbeError::ClosedWithoutProxyHeader { path },
            _ => HttpProbeError::NotHttp { path, first_line: quote(&String::from_utf8_lossy(answer)) },
        }
    }

    /// Builds the error for a response with the unexpected status `code`.
    fn status_error(&self, code: u16, body: &[u8]) -> HttpProbeError {
        let path = self.path.to_owned();
        let advice = match code {
            400 if is_from_tls_port(body) => Advice::UseHttps,
            400 if self.is_proxied => Advice::TurnOffProxyHeader,
            // Django, Rails and servers with virtual hosts use these codes to reject an unknown `Host` header.
            400 | 403 | 404 | 421 if !self.is_host_declared => Advice::SetHost { host: self.host.to_owned() },
            _ => Advice::ExpectedStatus { expected: self.expected.clone() },
        };

        // The first line of an HTML page explains nothing.
        let first_line = quote(&String::from_utf8_lossy(body));
        if first_line.is_empty() || first_line.starts_with('<') {
            HttpProbeError::Status { path, code, advice }
        } else {
            HttpProbeError::ExplainedStatus { path, code, first_line, advice }
        }
    }
}

/// Whether an answer is a TLS alert, or a text that says that the port is for TLS.
fn is_from_tls_port(answer: &[u8]) -> bool {
    // The record of a TLS alert begins with the bytes 0x15 and 3.
    answer.starts_with(&[0x15, 3]) || names_tls(&String::from_utf8_lossy(answer))
}

const HTTPS: &str = "set health.scheme = \"https\"";
const HTTP2: &str = "set protocol = \"h2c\" on a port that has an http route, else health.type = \"tcp\"";
const GRPC: &str = "gRPC servers answer no GET: set health.type = \"tcp\"";
const NOT_HTTP2: &str = "an app that speaks HTTP/1.1 needs protocol = \"http\" on the port, and a gRPC server health.type = \"tcp\"";
const PROXIED: &str =
    "its route sends a PROXY header first: an app that does not read it needs proxy_protocol = \"off\"";
const UNPROXIED: &str = "if the app expects a PROXY header, set proxy_protocol on the route to this port";

/// The first line of a text, shortened.
fn quote(text: &str) -> String {
    let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    line.chars().filter(|char| !char.is_control()).take(QUOTE).collect()
}

/// Parses the status in `HTTP/1.1 200 OK`.
fn parse_status(head: &[u8]) -> Option<u16> {
    let line = head.split(|byte| *byte == b'\n').next()?;
    let rest = std::str::from_utf8(line).ok()?.strip_prefix("HTTP/1.")?;
    let code = rest.split_ascii_whitespace().nth(1)?;
    if code.len() == 3 { code.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::recorded_stream::ANSWER_BYTES_MAX;
    use holdfast_golden::assert_wording;
    use std::sync::LazyLock;
    use tokio::io::{AsyncReadExt as _, duplex};

    fn plain() -> Request<'static> {
        static HEADERS: BTreeMap<String, String> = BTreeMap::new();
        static EXPECTED: LazyLock<StatusCodes> = LazyLock::new(StatusCodes::default);
        Request {
            path: "/up",
            host: "[fd00::1]:80",
            is_host_declared: false,
            headers: &HEADERS,
            expected: &EXPECTED,
            is_proxied: false,
        }
    }

    /// The result of a probe that gets this response, and the request that it sent.
    async fn exchange(response: &[u8], request: Request<'_>) -> (Result<(), HttpProbeError>, String) {
        let (near, mut far) = duplex(64 << 10);
        let serve = async {
            let mut sent = Vec::new();
            while !sent.ends_with(b"\r\n\r\n") && far.read_buf(&mut sent).await.is_ok_and(|count| count > 0) {
            }
            far.write_all(response).await.expect("the probe reads");
            drop(far);
            String::from_utf8(sent).expect("text")
        };
        tokio::join!(get(near, request), serve)
    }

    async fn failure(response: &[u8], request: Request<'_>) -> String {
        exchange(response, request).await.0.expect_err("the probe fails").to_string()
    }

    #[test]
    fn a_status_is_read_from_the_first_line_only() {
        assert_eq!(parse_status(b"HTTP/1.1 204 No Content\r\nX: HTTP/1.1 500\r\n"), Some(204));
        assert_eq!(parse_status(b"HTTP/1.0 503\r\n"), Some(503));
        for wrong in [&b"SSH-2.0-x\r\n"[..], b"", b"HTTP/1.1 abc\r\n", b"HTTP/1.1 99999 x\r\n", b"\xff\xfe"] {
            assert_eq!(parse_status(wrong), None);
        }
    }

    #[tokio::test]
    async fn request_has_one_host_header_and_declared_headers() {
        let headers: BTreeMap<String, String> =
            [("user-agent".to_owned(), "me".to_owned()), ("X-Key".into(), "1".into())].into();
        let request = Request { host: "shop.test", headers: &headers, ..plain() };
        let (result, sent) = exchange(b"HTTP/1.1 302 Found\r\n\r\n", request).await;
        assert_eq!(result, Ok(()));
        assert!(sent.starts_with("GET /up HTTP/1.1\r\n") && sent.contains("Host: shop.test\r\n"), "{sent}");
        assert!(sent.contains("X-Key: 1\r\n") && sent.contains("user-agent: me\r\n"), "{sent}");
        assert_eq!(sent.to_ascii_lowercase().matches("user-agent").count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn final_status_counts_after_early_hints() {
        let hints = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n";
        let (near, mut far) = duplex(1024);
        let slow_app = async {
            far.write_all(hints.as_bytes()).await.expect("the probe reads");
            tokio::time::sleep(10 * REASON_WAIT).await;
            far.write_all(b"HTTP/1.1 200 OK\r\nno colon\r\n\r\n").await.expect("the probe waits");
        };
        assert_eq!(tokio::join!(get(near, plain()), slow_app).0, Ok(()));

        let sick = format!("{hints}{hints}HTTP/1.1 503 No\r\n\r\nno database");
        assert!(failure(sick.as_bytes(), plain()).await.contains("503 (no database)"));
        assert!(failure(hints.as_bytes(), plain()).await.contains("status 103"));
    }

    #[tokio::test(start_paused = true)]
    async fn inexact_answers_pass_as_in_version_1_0() {
        let many_headers = format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(2000));
        for answer in [
            "HTTP/1.0 200 OK\r\n\r\na body without an end",
            "HTTP/1.1 200\n\n",
            "HTTP/1.1 200 OK\n",
            "HTTP/1.2  200\tOK\r\n\r\n",
            "HTTP/1.1 200 OK\r\nA : b\r\n folded\r\nno colon\r\nContent-Length: some\r\n\r\n",
            &many_headers,
        ] {
            assert_eq!(exchange(answer.as_bytes(), plain()).await.0, Ok(()), "{answer}");

            // This app answers before it reads, and never closes the connection.
            let (near, mut far) = duplex(64 << 10);
            far.write_all(answer.as_bytes()).await.expect("there is room");
            assert_eq!(timeout(REASON_WAIT / 2, get(near, plain())).await, Ok(Ok(())), "{answer}");

            let mut sent = String::new();
            let closed = timeout(Duration::from_secs(5), far.read_to_string(&mut sent)).await;
            assert!(closed.is_ok() && sent.starts_with("GET /up "), "{answer}");
        }
        assert_eq!(exchange(b"HTTP/1.1 200 OK", plain()).await.0, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_probe_closes_its_connection() {
        let (near, mut far) = duplex(1024);
        assert!(timeout(REASON_WAIT, get(near, plain())).await.is_err());
        assert!(timeout(REASON_WAIT, far.read_to_end(&mut Vec::new())).await.is_ok());
    }

    #[tokio::test]
    async fn every_visible_character_can_be_in_a_path() {
        for letter in ('!'..='~').chain(['ä']) {
            let path = format!("/{letter}?{letter}");
            let request = Request { path: &path, ..plain() };
            let (result, sent) = exchange(b"HTTP/1.1 200 OK\r\n\r\n", request).await;
            assert_eq!(result, Ok(()));
            assert!(sent.starts_with(&format!("GET {path} HTTP/1.1")), "{sent}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn interim_answers_have_a_limit() {
        let (near, mut far) = duplex(64 << 10);
        let hints = "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(INTERIM_ANSWERS_MAX + 1);
        far.write_all(hints.as_bytes()).await.expect("there is room");

        let result = timeout(REASON_WAIT, get(near, plain())).await.expect("the probe gives up");
        assert!(result.is_err_and(|error| error.to_string().contains("interim answers")));
        assert!(timeout(REASON_WAIT, far.read_to_end(&mut Vec::new())).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn long_page_passes_and_is_not_read_to_its_end() {
        let (near, mut far) = duplex(64 << 10);
        let page = format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(2 * ANSWER_BYTES_MAX));

        let (result, sent) = tokio::join!(get(near, plain()), far.write_all(page.as_bytes()));
        assert_eq!(result, Ok(()));
        assert!(sent.is_err());
    }

    #[tokio::test]
    async fn probe_rejection_suggests_setting() {
        let unknown_host = b"HTTP/1.1 400 Bad Request\r\n\r\n<!doctype html>";
        let error = failure(unknown_host, plain()).await;
        assert!(error.contains("[fd00::1]:80") && error.contains("health.host"), "{error}");
        let error = failure(unknown_host, Request { is_host_declared: true, ..plain() }).await;
        assert!(error.ends_with("expected 200-399"), "{error}");
        let error = failure(unknown_host, Request { is_proxied: true, ..plain() }).await;
        assert!(error.contains("proxy_protocol"), "{error}");
        let nginx =
            b"HTTP/1.1 400 Bad Request\r\n\r\n<title>400 The plain HTTP request was sent to HTTPS port";
        for tls in [&nginx[..], b"\x15\x03\x01\x00\x02\x02\x16"] {
            assert!(failure(tls, plain()).await.ends_with("scheme = \"https\""));
        }
        let sick = b"HTTP/1.1 503 No\r\n\r\nno database\n";
        assert_eq!(failure(sick, plain()).await, "GET /up: status 503 (no database); expected 200-399");
        let chunked = b"HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nnope\n\r\n0\r\n\r\n";
        assert!(failure(chunked, plain()).await.contains("503 (nope)"));
        assert!(failure(b"", plain()).await.contains("PROXY header"));
        assert!(failure(b"SSH-2.0-x\r\n", plain()).await.contains("SSH-2.0"));
    }

    #[tokio::test]
    async fn probes_http2_server_over_http2() {
        let probe_path = async |path| {
            let (near, far) = duplex(64 << 10);
            let service = hyper::service::service_fn(|request: hyper::Request<_>| {
                let status = if request.uri() == "http://shop.test/up" { 200 } else { 503 };
                std::future::ready(hyper::Response::builder().status(status).body(String::from("text")))
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let served = tokio::spawn(server.serve_connection(TokioIo::new(far), service));
            let result = get_http2(near, Request { path, host: "shop.test", ..plain() }).await;
            // The probe closes its connection.
            let _ = served.await.expect("no panic");
            result
        };
        assert_eq!(probe_path("/up").await, Ok(()));
        assert_eq!(
            probe_path("/down").await.expect_err("503").to_string(),
            "GET /down: status 503; expected 200-399"
        );
        let settings = exchange(b"\0\0\0\x04\0\0\0\0\0", plain()).await.0;
        assert!(settings.expect_err("HTTP/2").to_string().contains("h2c"));
    }

    #[tokio::test]
    async fn invalid_probe_paths_are_refused() {
        for path in ["ready", "/ready HTTP/1.1\r\nHost: other", "/a b", "/\u{7f}"] {
            let (near, _far) = duplex(1024);
            let request = Request { path, ..plain() };
            let why = get(near, request).await.expect_err(path);
            assert_wording!(format!("path {path:?}"), why);
        }
    }
}
