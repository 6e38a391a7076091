//! An HTTP client for cluster tests: one connection per call, no retries. Errors tell whether the request may
//! have been sent.

use crate::net::Host;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::Value;
use std::{
    io::{Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream},
    os::unix::net::UnixStream,
    sync::Arc,
    time::{Duration, Instant},
};

/// The loopback address of a member's API, inside its own network namespace.
pub const API: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7070);

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct ApiResponse {
    /// The status code.
    pub status: u16,
    /// Names in lower case, and values.
    pub headers: Vec<(String, String)>,
    /// The JSON body. HTML becomes a string, and an empty body null.
    pub body: Value,
}

impl ApiResponse {
    /// The value of a header, by its name in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The `code` of an error response.
    pub fn code(&self) -> &str {
        self.body["code"].as_str().unwrap_or_default()
    }
}

/// A request that got no complete response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransportError {
    /// The request was not sent.
    NotSent(String),
    /// The request may have reached the server.
    Unknown(String),
}

/// A request.
pub struct Call<'a> {
    /// The HTTP method.
    pub method: &'a str,
    /// The path and query.
    pub path: &'a str,
    /// Additional headers.
    pub headers: &'a [(&'a str, &'a str)],
    /// JSON; a string is sent as a form.
    pub body: Option<&'a Value>,
}

impl<'a> Call<'a> {
    /// A GET request without headers.
    pub fn get(path: &'a str) -> Self {
        Self { method: "GET", path, headers: &[], body: None }
    }

    /// A POST request.
    pub fn post(path: &'a str, headers: &'a [(&'a str, &'a str)], body: &'a Value) -> Self {
        Self { method: "POST", path, headers, body: Some(body) }
    }

    /// Passes this request to `send`, with a bearer token.
    pub(super) fn with_token<T>(&self, token: &str, send: impl FnOnce(&Call<'_>) -> T) -> T {
        let bearer = format!("Bearer {token}");
        let headers = [&[("authorization", bearer.as_str())], self.headers].concat();
        send(&Call { method: self.method, path: self.path, headers: &headers, body: self.body })
    }
}

/// Calls the member on this machine.
pub fn call(host: &Host, call: &Call<'_>, timeout: Duration) -> Result<ApiResponse, TransportError> {
    let deadline = Instant::now() + timeout;
    let stream = connect(host, API, timeout)?;
    exchange(&stream, &stream, call, deadline)
}

/// [`call()`] with a bearer token.
pub fn call_as(
    host: &Host,
    token: &str,
    request: &Call<'_>,
    timeout: Duration,
) -> Result<ApiResponse, TransportError> {
    request.with_token(token, |request| call(host, request, timeout))
}

/// Calls a member on a loopback port, outside of the namespaces.
pub(super) fn call_on_loopback(
    address: SocketAddr,
    call: &Call<'_>,
    timeout: Duration,
) -> Result<ApiResponse, TransportError> {
    let deadline = Instant::now() + timeout;
    let stream = TcpStream::connect_timeout(&address, timeout).map_err(not_sent)?;
    exchange(&stream, &stream, call, deadline)
}

/// Sends a request to the member on this machine without reading the response. Drop the stream to disconnect.
pub fn send(host: &Host, call: &Call<'_>, timeout: Duration) -> TcpStream {
    let mut stream = connect(host, API, timeout).expect("a connection");
    stream.write_all(request(call).as_bytes()).expect("sent");
    stream
}

/// Calls the member on this machine over TLS, at its external address.
pub fn call_over_tls(
    host: &Host,
    tls: &Arc<ClientConfig>,
    call: &Call<'_>,
    timeout: Duration,
) -> Result<ApiResponse, TransportError> {
    let deadline = Instant::now() + timeout;
    let address = SocketAddr::new(host.address().into(), API.port());
    let stream = connect(host, address, timeout)?;
    let name = rustls::pki_types::ServerName::from(address.ip());
    let session = ClientConnection::new(tls.clone(), name).expect("a session");
    let clone = stream.try_clone().map_err(not_sent)?;
    exchange(StreamOwned::new(session, clone), &stream, call, deadline)
}

/// Copies between two sockets in both directions, in the background.
pub fn relay(one: &UnixStream, other: &UnixStream) {
    for (from, to) in [(one, other), (other, one)] {
        let [mut from, mut to] = [from, to].map(|side| side.try_clone().expect("a descriptor"));
        std::thread::spawn(move || {
            // When one side closes, so does the other.
            let _copied = std::io::copy(&mut from, &mut to);
            let _closed = to.shutdown(Shutdown::Write);
        });
    }
}

fn connect(host: &Host, address: SocketAddr, timeout: Duration) -> Result<TcpStream, TransportError> {
    host.inside(|| TcpStream::connect_timeout(&address, timeout)).map_err(not_sent)
}

fn not_sent(error: std::io::Error) -> TransportError {
    TransportError::NotSent(error.to_string())
}

fn request(call: &Call<'_>) -> String {
    let mut text =
        format!("{} {} HTTP/1.1\r\nhost: holdfast\r\nconnection: close\r\n", call.method, call.path);
    call.headers.iter().for_each(|(name, value)| text.push_str(&format!("{name}: {value}\r\n")));
    match call.body {
        Some(body) => {
            // A string is a URL-encoded form.
            let (kind, body) = match body {
                Value::String(form) => ("x-www-form-urlencoded", form.clone()),
                body => ("json", body.to_string()),
            };
            let length = body.len();
            text.push_str(&format!(
                "content-type: application/{kind}\r\ncontent-length: {length}\r\n\r\n{body}"
            ));
        }
        None => text.push_str("\r\n"),
    }
    text
}

fn exchange(
    mut stream: impl Read + Write,
    socket: &TcpStream,
    call: &Call<'_>,
    deadline: Instant,
) -> Result<ApiResponse, TransportError> {
    let failed = |error: std::io::Error| TransportError::Unknown(error.to_string());
    stream.write_all(request(call).as_bytes()).map_err(failed)?;
    let mut bytes = Vec::new();
    let mut chunk = vec![0; 64 << 10];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(TransportError::Unknown("no whole answer in time".into()));
        }
        socket.set_read_timeout(Some(left)).map_err(failed)?;
        match stream.read(&mut chunk).map_err(failed)? {
            0 => break,
            count => bytes.extend_from_slice(&chunk[..count]),
        }
    }
    read(&bytes).ok_or_else(|| TransportError::Unknown("the answer is not whole".into()))
}

/// Parses a response that was read to the end of the connection; `None` if it is truncated or invalid.
fn read(bytes: &[u8]) -> Option<ApiResponse> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..end]).ok()?;
    let mut lines = head.split("\r\n");
    let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let body = &bytes[end + 4..];
    let length = headers.iter().find(|(name, _)| name == "content-length");
    if length.is_some_and(|(_, length)| length.parse() != Ok(body.len())) {
        return None;
    }
    let is_page = headers.iter().any(|(name, kind)| name == "content-type" && kind.starts_with("text/html"));
    let body = match body {
        [] => Value::Null,
        page if is_page => Value::String(String::from_utf8_lossy(page).into_owned()),
        json => serde_json::from_slice(json).ok()?,
    };
    Some(ApiResponse { status, headers, body })
}
