//! Connections to backends: how they are dialled, how long that may take, and their keepalive.

use holdfast_types::DurationMs;
use socket2::{SockRef, TcpKeepalive};
use std::{io, net::SocketAddr, time::Duration};
use tokio::net::{TcpSocket, TcpStream};

/// How long a connection may be idle before TCP checks whether the peer is still there.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;
pub(crate) const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(KEEPALIVE_IDLE)
    .with_interval(KEEPALIVE_INTERVAL)
    .with_retries(KEEPALIVE_PROBES);
/// The total time that an edge tries backends for one connection.
pub(crate) const EDGE_CONNECT_TOTAL: DurationMs = DurationMs::from_secs(10);
/// How long an edge waits for one backend to accept.
pub(crate) const BACKEND_CONNECT: DurationMs = DurationMs::from_secs(2);

/// Lets TCP notice that a backend is gone.
pub fn set_keepalive(stream: &TcpStream) {
    // This fails only if the connection is broken, which its next use shows.
    let _ = SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE);
}

/// Connects without a timeout. If the caller `sends` first, the last packet of the handshake goes with its data, or after
/// 200 ms without any. The backend sees the connection only then.
pub async fn dial(address: SocketAddr, sends: bool) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_nodelay(true)?;
    if sends {
        socket2::SockRef::from(&socket).set_tcp_quickack(false)?;
    }
    socket.connect(address).await
}

/// Whether this machine is the cause of a failed connect: it has no descriptor, port or memory left.
pub fn is_local(error: &io::Error) -> bool {
    let local = [libc::EMFILE, libc::ENFILE, libc::EADDRNOTAVAIL, libc::ENOBUFS, libc::ENOMEM];
    error.raw_os_error().is_some_and(|code| local.contains(&code))
}
