//! Listens on a port and, on a loopback address, on a Unix socket (see [`holdfast_api::local_socket`]).

use holdfast_api::local_socket::{self, LocalSocket};
use holdfast_types::DurationMs;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};
use tokio::{
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::Mutex,
    time::Instant,
};

/// The interval at which a server checks that its local socket still exists.
const LOCAL_SOCKET_CHECK_INTERVAL: DurationMs = DurationMs::from_secs(2);

/// A port and its socket, if it has one.
#[derive(Debug)]
pub struct Listener {
    // Dropped before the port: the next server on this port creates a file of the same name.
    local: Option<Mutex<BoundSocket>>,
    port: TcpListener,
}

/// The socket. It is created again if its file is removed, since local clients need it.
#[derive(Debug)]
pub struct BoundSocket {
    address: SocketAddr,
    socket: Option<(LocalSocket, UnixListener)>,
    next_check: Instant,
}

impl BoundSocket {
    fn bind(address: SocketAddr) -> io::Result<(LocalSocket, UnixListener)> {
        let socket = local_socket::listen(address)?;
        socket.set_nonblocking(true)?;
        let listener = UnixListener::from_std(socket.try_clone()?)?;
        Ok((socket, listener))
    }

    async fn accept(&mut self) -> io::Result<UnixStream> {
        loop {
            let accepted = async {
                match &self.socket {
                    Some((_, listener)) => listener.accept().await,
                    None => std::future::pending().await,
                }
            };
            match tokio::time::timeout_at(self.next_check, accepted).await {
                Ok(accepted) => return accepted.map(|(stream, _)| stream),
                Err(_) => self.check_socket(),
            }
        }
    }

    fn check_socket(&mut self) {
        self.next_check = Instant::now() + LOCAL_SOCKET_CHECK_INTERVAL.into();
        if self.socket.as_ref().is_some_and(|(socket, _)| socket.is_there()) {
            return;
        }
        // Dropping it removes the file, so this comes first.
        self.socket = None;
        match Self::bind(self.address) {
            Ok(socket) => {
                tracing::warn!("the local client socket was removed; recreated it");
                self.socket = Some(socket);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot recreate the local client socket")
            }
        }
    }
}

/// A connection.
pub enum Accepted {
    Port(TcpStream),
    Local(UnixStream),
}

impl Accepted {
    /// The address of its client; `None` if that has already left.
    pub fn address(&self) -> Option<IpAddr> {
        match self {
            Self::Port(stream) => stream.peer_addr().ok().map(|peer| peer.ip()),
            Self::Local(_) => Some(Ipv4Addr::LOCALHOST.into()),
        }
    }
}

impl From<TcpListener> for Listener {
    fn from(port: TcpListener) -> Self {
        Self { local: None, port }
    }
}

impl Listener {
    /// With a socket if the address can have one: see [`can_have_socket`].
    ///
    /// # Errors
    /// The port is not bound, or the socket cannot be made.
    pub fn with_socket(port: TcpListener) -> io::Result<Self> {
        let address = port.local_addr()?;
        if !can_have_socket(address) {
            return Ok(Self { local: None, port });
        }

        let socket = BoundSocket::bind(address)?;
        let local = BoundSocket { address, socket: Some(socket), next_check: Instant::now() };
        Ok(Self { local: Some(Mutex::new(local)), port })
    }

    pub async fn accept(&self) -> io::Result<Accepted> {
        let port = async { self.port.accept().await.map(|(stream, _)| Accepted::Port(stream)) };
        let Some(local) = &self.local else { return port.await };
        let mut local = local.lock().await;
        tokio::select! {
            accepted = port => accepted,
            accepted = local.accept() => accepted.map(Accepted::Local),
        }
    }
}

/// Whether clients identify a server at this address by its socket. They identify others by fingerprint.
pub fn can_have_socket(address: SocketAddr) -> bool {
    address.ip().is_loopback() && local_socket::prepare().is_ok()
}
