//! Syslog messages (RFC 5424) over a stream, each after its length (RFC 6587).
//!
//! Syslog has no acknowledgements. So each batch gets its own connection, whose sending side is closed after the last
//! message: the receiver closes its side after it has read everything, or resets the connection if it fails before.
//! A receiver that closes before the batch arrives resets the connection only afterwards, so its end is awaited too.

use super::{Entry, SendError};
use holdfast_api::LogStream;
use holdfast_types::Timestamp;
use std::time::Duration;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};

/// The id of the structured data, with the number for examples of RFC 5612.
const DATA: &str = "holdfast@32473";
/// How long to wait until the receiver closes its side. After that the batch is considered delivered.
const CLOSE: Duration = Duration::from_secs(10);
/// How long data may go unacknowledged. Less than [`CLOSE`], so that a receiver that is gone does not pass for a slow one.
const UNACKNOWLEDGED_MS: u32 = 8_000;
/// How often to check whether the receiver has acknowledged the end of the connection.
const POLL: Duration = Duration::from_millis(5);

/// Sends a batch and waits until the receiver has read it. `socket` gives the connection that carries `stream`.
pub(super) async fn send<S: AsyncRead + AsyncWrite + Unpin>(
    mut stream: S,
    socket: fn(&S) -> &TcpStream,
    host: &str,
    entries: &[Entry],
) -> Result<u64, SendError> {
    rustix::net::sockopt::set_tcp_user_timeout(socket(&stream), UNACKNOWLEDGED_MS)
        .map_err(|errno| SendError::temporary(std::io::Error::from(errno)))?;

    let mut text = Vec::new();
    for entry in entries {
        write(host, entry, &mut text);
    }
    stream.write_all(&text).await.map_err(SendError::temporary)?;
    stream.shutdown().await.map_err(SendError::temporary)?;

    // After the timeout the batch counts as delivered. Syslog cannot refuse single lines.
    match tokio::time::timeout(CLOSE, wait_for_close(&mut stream, socket)).await {
        Ok(Err(error)) => Err(SendError::temporary(error)),
        Ok(Ok(())) | Err(_) => Ok(0),
    }
}

/// Waits until the receiver has closed its side and acknowledged all data. Fails if it has reset the connection.
async fn wait_for_close<S: AsyncRead + Unpin>(
    stream: &mut S,
    socket: fn(&S) -> &TcpStream,
) -> std::io::Result<()> {
    let mut ignored = [0; 512];
    while stream.read(&mut ignored).await? > 0 {}

    // A socket has no peer once all its data is acknowledged, or after a reset.
    while socket(stream).peer_addr().is_ok() {
        tokio::time::sleep(POLL).await;
    }
    match socket(stream).take_error()? {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

fn write(host: &str, Entry { instance, origin, line }: &Entry, into: &mut Vec<u8>) {
    // Facility: daemon. Severity: error or informational.
    let priority = if line.stream == LogStream::Stderr { 27 } else { 30 };
    let to_ms = Timestamp::from_ms(line.at / 1_000_000).to_string();
    let time = format!("{}{:03}Z", to_ms.trim_end_matches('Z'), line.at / 1000 % 1000);
    let crate::store::Origin { org, app, env, process, release, .. } = &**origin;
    // Names need no escaping. Those in the header are truncated to the limits of syslog.
    let release = release.map_or(String::new(), |release| format!(" release=\"{release}\""));
    let stream = if line.stream == LogStream::Access { " stream=\"access\"" } else { "" };
    let head = format!(
        "<{priority}>1 {time} {host} {app:.48} {instance} {process:.32} \
         [{DATA} org=\"{org}\" app=\"{app}\" env=\"{env}\" process=\"{process}\"{release} instance=\"{instance}\"{stream}] "
    );
    into.extend_from_slice(format!("{} {head}", head.len() + line.text.len()).as_bytes());
    into.extend_from_slice(&line.text);
}
