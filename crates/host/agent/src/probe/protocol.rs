//! Finds out whether a port speaks what a route needs. Any answer in that protocol is enough.

use crate::{probe::http::PROBE_DRAIN_TIMEOUT, probe::http::PROBE_RESPONSE_HEAD_BYTES};
use holdfast_types::manifest::HttpVersion;
use std::fmt;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// What a port speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tls,
    /// TLS after PostgreSQL's `SSLRequest`.
    PostgresTls,
    /// Without TLS.
    Http(HttpVersion),
    /// HTTP/1.1 from a server that answers only the handshake of a WebSocket, perhaps only for this subprotocol.
    WebSocket(Option<&'static str>),
}

const HTTP1: Protocol = Protocol::Http(HttpVersion::Http1);
const HTTP2: Protocol = Protocol::Http(HttpVersion::Http2);

/// The preface of a client, with empty settings (RFC 9113, 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The acknowledgement of settings, and GOAWAY without an error.
const SETTINGS_ACK_AND_GOAWAY: &[u8] = b"\0\0\0\x04\x01\0\0\0\0\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0";
/// The headers that open a WebSocket, with the sample key of RFC 6455, 1.3.
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const POSTGRES_PORT: u16 = 5432;
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

impl Protocol {
    /// What to try at a port that should speak this. Servers log what they do not expect, so the likely one is first.
    pub(crate) fn candidates(self, port: u16) -> &'static [Self] {
        match self {
            // MQTT brokers hang up on a WebSocket without their subprotocol.
            HTTP1 => &[HTTP1, Self::WebSocket(None), Self::WebSocket(Some("mqtt")), Self::Tls, HTTP2],
            HTTP2 => &[HTTP2, Self::Tls, HTTP1],
            _ if port == POSTGRES_PORT => &[Self::PostgresTls, Self::Tls, HTTP1, HTTP2],
            _ => &[Self::Tls, HTTP1, HTTP2, Self::PostgresTls],
        }
    }

    /// What a route must be set to for a port that speaks this.
    pub(crate) const fn of_route(self) -> Self {
        match self {
            Self::PostgresTls => Self::Tls,
            Self::WebSocket(_) => HTTP1,
            Self::Tls | Self::Http(_) => self,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Self::Tls | Self::PostgresTls => "TLS",
            HTTP1 | Self::WebSocket(_) => "plain HTTP/1.1",
            HTTP2 => "plain HTTP/2",
        })
    }
}

/// Whether the app answers in this version of HTTP.
pub(crate) async fn speaks_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    version: HttpVersion,
    host: &str,
) -> std::io::Result<bool> {
    let request = get_request(host, "Connection: close\r\n");
    answers(stream, version, if version == HttpVersion::Http1 { request.as_bytes() } else { PREFACE }).await
}

/// Whether the app answers the handshake of a WebSocket in HTTP/1.1. It need not accept it.
pub(crate) async fn speaks_websocket(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    subprotocol: Option<&str>,
    host: &str,
) -> std::io::Result<bool> {
    let offer = subprotocol.map(|name| format!("Sec-WebSocket-Protocol: {name}\r\n")).unwrap_or_default();
    let request = get_request(host, &format!("{UPGRADE}{offer}"));
    answers(stream, HttpVersion::Http1, request.as_bytes()).await
}

/// A request for `/`. Each line of `headers` ends with CRLF.
fn get_request(host: &str, headers: &str) -> String {
    format!("GET / HTTP/1.1\r\nHost: {host}\r\nUser-Agent: holdfast-probe\r\n{headers}\r\n")
}

/// Sends a request, and tells whether the answer is in this version of HTTP.
async fn answers(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    version: HttpVersion,
    request: &[u8],
) -> std::io::Result<bool> {
    stream.write_all(request).await?;
    // As long as the head of a frame, and as `HTTP/1.1 `.
    let mut first = [0; 9];
    stream.read_exact(&mut first).await?;
    let speaks = match version {
        HttpVersion::Http1 => first.starts_with(b"HTTP/1."),
        HttpVersion::Http2 => {
            first[3..] == [4, 0, 0, 0, 0, 0] && stream.write_all(SETTINGS_ACK_AND_GOAWAY).await.is_ok()
        }
    };
    // Some apps log an error if they cannot send the rest.
    let mut rest = Vec::new();
    let mut stream = stream.take(PROBE_RESPONSE_HEAD_BYTES as u64);
    let _ = tokio::time::timeout(PROBE_DRAIN_TIMEOUT.into(), stream.read_to_end(&mut rest)).await;
    Ok(speaks && !(rest.starts_with(b"400") && super::http::names_tls(&String::from_utf8_lossy(&rest))))
}

/// Whether the app goes on with TLS when it is asked as PostgreSQL's clients do.
pub(crate) async fn starts_postgres_tls(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> std::io::Result<bool> {
    stream.write_all(&SSL_REQUEST).await?;
    Ok(stream.read_u8().await? == b'S')
}

/// The note for a route that needs one protocol at a port that speaks another, or none that is known.
pub(crate) fn mismatch(host: &str, port: u16, needed: Protocol, found: Option<Protocol>) -> String {
    let advice = match (needed, found) {
        (Protocol::Http(_), Some(HTTP1)) => "set protocol = \"http\" on the port",
        (Protocol::Http(_), Some(HTTP2)) => "set protocol = \"h2c\" on the port",
        (Protocol::Http(_), Some(_)) => "turn off TLS in the app, or set mode = \"tls\" on the route",
        (Protocol::Http(_), None) => "for other protocols, give the route a dedicated port (mode = \"tcp\")",
        (_, Some(HTTP1)) => "set mode = \"http\" on the route so that the edge terminates TLS",
        (_, Some(HTTP2)) => "set mode = \"http\" on the route and protocol = \"h2c\" on the port",
        (_, _) => "enable TLS in the app, or give the route a dedicated port (mode = \"tcp\")",
    };
    let found = match found {
        Some(protocol) => format!("speaks {protocol}"),
        None => "does not speak it".to_owned(),
    };
    format!(
        "the route {host} needs {needed} at port {port}, and the app {found}: its clients get no answer; {advice}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn response_must_match_probe_protocol() {
        let to_tls = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
        let answers: [(&[u8], _); 6] = [
            (b"HTTP/1.1 400 Bad Request\r\n\r\nunknown host", [true, false]),
            (b"HTTP/1.1 301 Moved\r\n\r\nuse HTTPS", [true, false]),
            (to_tls, [false, false]),
            (b"\0\0\0\x04\0\0\0\0\0", [false, true]),
            (b"220 mail.example ESMTP\r\n", [false, false]),
            (b"", [false, false]),
        ];
        for (answer, expected) in answers {
            for (version, expected) in [HttpVersion::Http1, HttpVersion::Http2].into_iter().zip(expected) {
                let app = tokio::io::join(answer, tokio::io::sink());
                let speaks = speaks_http(app, version, "shop.test").await.unwrap_or(false);
                assert_eq!(speaks, expected, "{version:?}: {}", answer.escape_ascii());
            }
        }
    }

    #[tokio::test]
    async fn port_that_serves_only_websockets_speaks_http() {
        let mqtt = Protocol::WebSocket(Some("mqtt"));
        assert!(HTTP1.candidates(9001).contains(&mqtt));
        assert_eq!(mqtt.of_route(), HTTP1);
        let mut sent = Vec::<u8>::new();
        let app = tokio::io::join(&b"HTTP/1.1 101 Switching Protocols\r\n\r\n"[..], &mut sent);
        assert!(speaks_websocket(app, Some("mqtt"), "shop.test").await.expect("an answer"));
        let sent = String::from_utf8(sent).expect("text");
        assert!(sent.contains("\r\nUpgrade: websocket\r\n"), "{sent}");
        assert!(sent.ends_with("==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"), "{sent}");
    }
}
