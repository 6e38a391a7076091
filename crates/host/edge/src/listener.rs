//! Listening sockets.
//!
//! A listener belongs to an address, not to a route: if a plan changes the route of a port, the socket and the
//! connections in its backlog stay. If another program uses a port, binding it is retried.

use crate::{
    backend_connect::KEEPALIVE,
    connection,
    connection_labels::{Outcome, Source},
    state::EdgeState,
};
use holdfast_os::jittered;
use holdfast_types::{Backoff, limits};
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    future::poll_fn, io, mem::MaybeUninit, net::SocketAddr, os::fd::AsRawFd, sync::Arc, time::Duration,
};
use tokio::{
    io::unix::AsyncFd,
    net::{TcpListener, TcpStream},
};
use tokio_util::sync::CancellationToken;

/// Connections that may wait to be accepted on one listener of an edge.
const EDGE_BACKLOG: i32 = 4096;
/// The wait after an accept that failed because descriptors or memory are used up.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// Listens on an address. `[::]` includes IPv4.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket =
        Socket::new(Domain::for_address(address), Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))?;
    if let SocketAddr::V6(v6) = address {
        socket.set_only_v6(!v6.ip().is_unspecified())?;
    }
    socket.set_reuse_address(true)?;
    // Accepted connections inherit these two.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    // The firewall lets instances on this machine connect to sockets with this mark. Setting it needs CAP_NET_ADMIN.
    if let Err(error) = socket.set_mark(limits::EDGE_MARK) {
        tracing::debug!(%address, %error, "instances on this machine cannot connect here");
    }
    socket.bind(&address.into())?;
    socket.listen(EDGE_BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Binds an address, and retries until that works or `stop` is cancelled. `failed` gets each error.
pub async fn bind_with_retries(
    address: SocketAddr,
    stop: &CancellationToken,
    failed: impl Fn(&io::Error),
) -> Option<TcpListener> {
    with_retries(address, stop, || bind(address).inspect_err(&failed)).await
}

/// Calls `bind` for an address until it succeeds or `stop` is cancelled.
pub async fn with_retries<T>(
    address: SocketAddr,
    stop: &CancellationToken,
    bind: impl Fn() -> io::Result<T>,
) -> Option<T> {
    let mut backoff = Backoff::link();
    let bound = stop.run_until_cancelled(async {
        loop {
            match bind() {
                Ok(listener) => return listener,
                Err(error) if backoff.is_new() => {
                    tracing::error!(%address, %error, "cannot listen; retrying");
                }
                Err(_) => {}
            }
            tokio::time::sleep(jittered(backoff.next_wait())).await;
        }
    });
    let listener = bound.await?;
    tracing::info!(%address, "listening");
    Some(listener)
}

/// Accepts connections until `stop`. Open ones continue after that.
pub async fn accept(shared: Arc<EdgeState>, listener: TcpListener, source: Source, stop: CancellationToken) {
    let listener = match register(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, ?source, "cannot accept connections"),
    };
    if source == Source::Tls {
        defer_accept(listener.get_ref());
    }

    let accept_loop = async {
        while let Ok(mut ready) = poll_fn(|context| listener.poll_read_ready(context)).await {
            match accept_one(&shared, listener.get_ref(), source) {
                // The listener stays marked as ready while more clients wait, so that the next turn accepts at once.
                Ok(()) if has_backlog(listener.get_ref()) => {}
                Ok(()) => ready.clear_ready(),
                Err(error) if is_about_one_connection(&error) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                Err(error) => {
                    tracing::error!(%error, ?source, "cannot accept connections; retrying");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    };
    stop.run_until_cancelled(accept_loop).await;

    // Accept the clients that are still in the backlog, because closing the listener resets them. The loop is bounded
    // because new clients may keep arriving.
    for _ in 0..EDGE_BACKLOG {
        match accept_one(&shared, listener.get_ref(), source) {
            Ok(()) => {}
            Err(error) if is_about_one_connection(&error) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(error) => return tracing::error!(%error, ?source, "clients in the backlog are lost"),
        }
    }
}

/// Registers the bare socket of a listener with the runtime, so that connections are accepted without the runtime.
fn register(listener: TcpListener) -> io::Result<AsyncFd<Socket>> {
    let socket = Socket::from(listener.into_std()?);
    // SAFETY: the registered value owns the descriptor.
    Ok(unsafe { AsyncFd::register(socket) }?)
}

fn accept_one(shared: &Arc<EdgeState>, listener: &Socket, source: Source) -> io::Result<()> {
    let (socket, address) = listener.accept4(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC)?;
    let from = address.as_socket().ok_or(io::ErrorKind::ConnectionAborted)?;
    serve(shared, source, socket, from)
}

/// Lets the kernel keep a connection until its first data comes, but at most for about a second. So a client that
/// speaks first wakes the edge once, not twice.
fn defer_accept(listener: &Socket) {
    let seconds: libc::c_int = 1;
    let value = (&raw const seconds).cast();
    let size = size_of_val(&seconds) as libc::socklen_t;
    // SAFETY: `value` points to `size` bytes. If the call fails, connections are accepted at once.
    unsafe { libc::setsockopt(listener.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, value, size) };
}

/// Whether a client may be waiting. Cheaper than an accept that fails, which first makes a socket.
fn has_backlog(listener: &Socket) -> bool {
    let mut poll_fd = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: this is one valid `pollfd`.
    unsafe { libc::poll(&raw mut poll_fd, 1, 0) != 0 }
}

/// Spawns the task that serves an accepted connection, or closes the connection if the edge is over its limits.
fn serve(shared: &Arc<EdgeState>, source: Source, socket: Socket, from: SocketAddr) -> io::Result<()> {
    shared.meter.count_accepted(source);
    let env = match source {
        Source::Tcp(port) => shared.active.table().by_port(port).map(|route| route.env),
        Source::Tls | Source::Http => None,
    };

    // Check the limits before the socket is registered with tokio, so that a refusal is cheap. The limits count by
    // address, and all clients behind a load balancer share one address. So if the edge is full, a client that has sent
    // data may replace a connection that has sent none.
    let Some(permit) = shared.slots.admit(from.ip().into(), env, || has_sent_data(&socket)) else {
        shared.meter.count_ended(Outcome::OverBound);
        return Ok(());
    };

    // Entering a worker's runtime puts both the socket and the task on that worker.
    let _on_worker = shared.next_worker().map(tokio::runtime::Handle::enter);
    let stream = TcpStream::from_std(socket.into())?;
    let task_state = Arc::clone(shared);
    shared.connections.spawn(async move {
        let shared = task_state;
        let outcome = tokio::select! {
            biased;
            outcome = connection::serve(&shared, source, stream, from, permit.usage()) => outcome,
            () = permit.evicted() => Outcome::Evicted,
            () = shared.abort.raised() => Outcome::Stopped,
        };
        drop(permit);
        shared.meter.count_ended(outcome);
    });
    Ok(())
}

fn has_sent_data(socket: &Socket) -> bool {
    socket.peek(&mut [MaybeUninit::uninit()]).is_ok_and(|count| count > 0)
}

/// Whether an accept failed because that client had already left; see accept(2).
fn is_about_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::ConnectionAborted
            | Kind::ConnectionReset
            | Kind::ConnectionRefused
            | Kind::Interrupted
            | Kind::NetworkUnreachable
            | Kind::HostUnreachable
            | Kind::NetworkDown
            | Kind::PermissionDenied
    )
}
