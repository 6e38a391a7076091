//! One client's connection: what its requests share, and what is seen of its bytes.

use super::{
    behind_proxy::{self, Scheme},
    headers::Origin,
    websocket_upgrade::Tunnel,
};
use crate::{
    closed_routes::Arrival,
    http::head_limits::HTTP_HEAD_BYTES,
    state::EdgeState,
    trusted_proxies::{self, Peer},
};
use holdfast_os::ConnectionUsage;
use holdfast_types::HostName;
use hyper::HeaderMap;
use parking_lot::Mutex;
use std::{
    io::{self, IoSlice},
    net::IpAddr,
    ops::Deref,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A client on a connection. That of a trusted proxy has another for each request.
pub struct Client {
    pub address: IpAddr,
    /// Whether a proxy has named the address.
    pub arrival: Arrival,
    /// How it has reached the edge or the proxy.
    pub scheme: Scheme,
    /// The origin of its last request. Most connections have only one.
    pub origin: Mutex<Option<Arc<Origin>>>,
    connection: Arc<ClientConnection>,
}

impl Deref for Client {
    type Target = ClientConnection;

    fn deref(&self) -> &ClientConnection {
        &self.connection
    }
}

/// The state of one connection.
pub struct ClientConnection {
    pub shared: Arc<EdgeState>,
    /// Whether it comes from a trusted proxy.
    pub is_proxy: bool,
    /// The name of its TLS handshake, whose certificate limits its hosts; `None` without TLS, and for a proxy.
    pub server_name: Option<HostName>,
    /// The connection's requests and environment, which decide whether it keeps its slot in a full edge.
    pub usage: Arc<ConnectionUsage>,
    /// Interim responses of HTTP/1 that are not written yet.
    pub interim: Mutex<Vec<u8>>,
    /// Changes whenever the connection makes progress.
    activity: AtomicU32,
    /// What was read of the next HTTP/1 request.
    head: Mutex<Vec<u8>>,
    /// What the connection becomes after a 101 response.
    tunnel: Mutex<Option<Box<Tunnel>>>,
}

/// A request, counted as in progress until this is dropped.
pub struct InProgress {
    pub client: Arc<Client>,
    /// Over HTTP/1: its first bytes as they were sent, unless it was pipelined.
    pub raw_head: Vec<u8>,
    /// Whether its connection had another request in progress.
    pub is_parallel: bool,
}

impl Client {
    /// `None` if the client has already left.
    pub fn new(
        shared: &Arc<EdgeState>,
        stream: &TcpStream,
        peer: &Peer,
        usage: &Arc<ConnectionUsage>,
        server_name: Option<HostName>,
    ) -> Option<Arc<Self>> {
        // The kernel ends the connection if the client accepts no data for so long.
        socket2::SockRef::from(stream).set_tcp_user_timeout(Some(shared.config.send_wait)).ok()?;
        let connection = Arc::new(ClientConnection {
            shared: Arc::clone(shared),
            is_proxy: peer.is_proxy,
            server_name,
            usage: Arc::clone(usage),
            interim: Mutex::default(),
            activity: AtomicU32::new(0),
            head: Mutex::default(),
            tunnel: Mutex::default(),
        });
        let scheme = if peer.has_tls { Scheme::Https } else { Scheme::Http };
        Some(Arc::new(Self {
            address: peer.from.ip(),
            arrival: peer.arrival(),
            scheme,
            origin: Mutex::default(),
            connection,
        }))
    }

    /// The client that this one, a trusted proxy, names in a request.
    pub fn visitor(&self, headers: &HeaderMap) -> Arc<Self> {
        let (address, scheme) = behind_proxy::visitor(self.address, self.scheme, headers, |address| {
            trusted_proxies::trusts(&self.shared, address)
        });
        let arrival = if address == self.address { self.arrival } else { Arrival::Proxied };
        Arc::new(Self {
            address,
            arrival,
            scheme,
            origin: Mutex::default(),
            connection: Arc::clone(&self.connection),
        })
    }

    /// Whether it has used HTTPS.
    pub fn is_https(&self) -> bool {
        self.scheme == Scheme::Https
    }

    /// Counts a request whose head has been read.
    pub fn begin_request(self: &Arc<Self>) -> InProgress {
        let is_parallel = self.usage.begin_request() > 0;
        InProgress { client: Arc::clone(self), raw_head: std::mem::take(&mut self.head.lock()), is_parallel }
    }

    /// Whether the client has sent no request yet, or only a part of its next one's head.
    pub fn owes_head(&self) -> bool {
        !self.usage.has_spoken() || !self.head.lock().is_empty()
    }

    /// A number that changes whenever the connection makes progress.
    pub fn activity(&self) -> u32 {
        self.activity.load(Relaxed)
    }

    /// Continues the connection as this tunnel after the response.
    pub fn set_tunnel(&self, tunnel: Tunnel) {
        *self.tunnel.lock() = Some(Box::new(tunnel));
    }

    /// Takes what [`Self::set_tunnel`] got.
    pub fn take_tunnel(&self) -> Option<Box<Tunnel>> {
        self.tunnel.lock().take()
    }

    fn note_progress(&self) {
        self.activity.fetch_add(1, Relaxed);
    }

    /// Only the first bytes of a head count as progress: the timeout is for all of it.
    fn note_read(&self, bytes: &[u8]) {
        if self.usage.is_busy() {
            return self.note_progress();
        }
        let mut head = self.head.lock();
        // Some clients send an empty line after a body (RFC 9112, 2.2).
        let bytes = if head.is_empty() { bytes.trim_ascii_start() } else { bytes };
        if head.is_empty() && !bytes.is_empty() {
            self.note_progress();
        }
        let room = HTTP_HEAD_BYTES - head.len();
        head.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.client.usage.end_request();
        self.client.note_progress();
    }
}

/// A client's stream that reports its progress, and writes interim responses between those of hyper.
pub struct ClientIo<S> {
    stream: S,
    client: Arc<Client>,
    is_http1: bool,
    /// Whether hyper has written all that it had.
    is_flushed: bool,
}

impl<S> ClientIo<S> {
    /// For HTTP/1.
    pub fn http1(stream: S, client: &Arc<Client>) -> Self {
        Self { stream, client: Arc::clone(client), is_http1: true, is_flushed: true }
    }

    /// For HTTP/2.
    pub fn http2(stream: S, client: &Arc<Client>) -> Self {
        Self { stream, client: Arc::clone(client), is_http1: false, is_flushed: true }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientIo<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if self.is_http1 {
            self.client.note_read(&buffer.filled()[before..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> ClientIo<S> {
    /// Writes the interim responses, or drops them while hyper is in the middle of something else.
    fn poll_interim(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_http1 {
            let mut bytes = self.client.interim.lock();
            while self.is_flushed && !bytes.is_empty() {
                match ready!(Pin::new(&mut self.stream).poll_write(context, &bytes))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => drop(bytes.drain(..written)),
                }
            }
            *bytes = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientIo<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_interim(context))?;
        self.is_flushed = false;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        // Answers to the pings of a client without a request are no progress.
        if self.client.usage.has_spoken() {
            self.client.note_progress();
        }
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_flushed = true;
        ready!(self.poll_interim(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
