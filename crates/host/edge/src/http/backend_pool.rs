//! Connections to one instance that are kept for further requests.
//!
//! An HTTP/1 connection leaves the pool for each request. An HTTP/2 connection stays and is shared. Idle connections do
//! not count as open for draining, and are closed after [`HTTP_POOL_IDLE`].
//!
//! A request prefers a connection that its own thread has opened, because handing it to another thread costs more.

use super::{app_socket::AppSocket, body::Upload, socket::Socket};
use crate::{
    backend_connect::EDGE_CONNECT_TOTAL,
    http::head_limits::{HTTP_FIELDS, HTTP_HEAD_BYTES, HTTP_RESPONSE_HEAD_BYTES, HTTP2_FIELDS_OVERHEAD},
    target_ejection::{KeptConnections, Target},
};
use holdfast_types::{DurationMs, manifest::HttpVersion};
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use std::{
    any::Any,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread::{self, ThreadId},
    time::Duration,
};
use tokio::{net::TcpStream, time::Instant};

/// Idle connections that an edge keeps to one instance.
const HTTP_POOL: usize = 256;
/// How long an edge keeps an idle connection to an instance. Servers close theirs after 2 s (Gunicorn), 5 s (Node.js,
/// Apache, Uvicorn) or more; a request that is sent at that moment is lost, so the edge closes first.
const HTTP_POOL_IDLE: DurationMs = DurationMs::from_secs(1);
/// Requests on one HTTP/2 connection: the least that RFC 9113, 6.5.2, recommends servers to allow.
const STREAMS: usize = 100;
/// The flow-control window of one response. That of a connection has room for all, so a slow client stalls no other.
const WINDOW: u32 = 256 << 10;

/// The idle and shared connections of one target.
#[derive(Debug, Default)]
struct Pool(Mutex<Connections>);

impl Pool {
    fn of(target: &Target) -> &Self {
        let pool: &dyn Any = &**target.pool.get_or_init(|| Box::<Self>::default());
        pool.downcast_ref().expect("only this module gives a target its pool")
    }
}

impl KeptConnections for Pool {
    fn clear(&self) {
        self.0.lock().all.clear();
    }
}

#[derive(Debug, Default)]
struct Connections {
    /// The newest are last.
    all: Vec<Kept>,
    /// Whether a task closes those that are idle for too long.
    is_swept: bool,
}

#[derive(Debug)]
struct Kept {
    sender: Sender,
    /// The thread that has opened it.
    thread: ThreadId,
    used: Instant,
}

impl Kept {
    fn is_usable(&self, version: HttpVersion, now: Instant) -> bool {
        is_fresh(self.used, now) && self.sender.is_ready_for(version)
    }
}

#[derive(Debug)]
enum Sender {
    Http1(http1::SendRequest<Upload>),
    /// With the number of streams that the instance allows. The pool and each request hold that `Arc`.
    Http2(http2::SendRequest<Upload>, Arc<AtomicUsize>),
}

impl Sender {
    fn is_ready_for(&self, version: HttpVersion) -> bool {
        match (self, version) {
            (Self::Http1(sender), HttpVersion::Http1) => sender.is_ready(),
            (Self::Http2(sender, users), HttpVersion::Http2) => {
                sender.is_ready() && Arc::strong_count(users) <= users.load(Relaxed)
            }
            _ => false,
        }
    }

    /// Another handle of a connection that is shared.
    fn share(&self) -> Option<Self> {
        match self {
            Self::Http1(_) => None,
            Self::Http2(sender, users) => Some(Self::Http2(sender.clone(), Arc::clone(users))),
        }
    }
}

/// A connection that carries a request. If it is dropped before [`Self::give_back`], HTTP/1 closes it.
#[derive(Debug)]
pub struct Borrowed {
    sender: Option<Sender>,
    /// The thread that has opened it.
    thread: ThreadId,
    pub target: Arc<Target>,
    /// Whether it has carried a request before.
    pub is_reused: bool,
    /// When it was chosen for its request.
    pub chosen_at: Instant,
}

impl Borrowed {
    /// A connection from the pool of a target.
    pub fn pooled(target: &Arc<Target>, version: HttpVersion, now: Instant) -> Option<Self> {
        let all = &mut Pool::of(target).0.lock().all;
        let this_thread = thread::current().id();
        let own = all.iter().rposition(|kept| kept.thread == this_thread && kept.is_usable(version, now));
        let index = own.or_else(|| all.iter().rposition(|kept| kept.is_usable(version, now)))?;

        all[index].used = now;
        let thread = all[index].thread;
        let sender = match all[index].sender.share() {
            Some(shared) => shared,
            None => all.remove(index).sender,
        };
        Some(Self {
            sender: Some(sender),
            thread,
            target: Arc::clone(target),
            is_reused: true,
            chosen_at: now,
        })
    }

    /// Begins HTTP on a new connection.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn new(target: &Arc<Target>, version: HttpVersion, stream: TcpStream) -> hyper::Result<Self> {
        // The result of a connection's task is ignored, because its errors also reach its requests.
        let sender = match version {
            HttpVersion::Http1 => start_http1(Socket(stream)).await?,
            HttpVersion::Http2 => start_http2(Socket(stream)).await?,
        };

        let thread = thread::current().id();
        if let Some(shared) = sender.share() {
            keep(target, shared, thread);
        }
        Ok(Self {
            sender: Some(sender),
            thread,
            target: Arc::clone(target),
            is_reused: false,
            chosen_at: Instant::now(),
        })
    }

    /// The version that it speaks.
    pub const fn version(&self) -> HttpVersion {
        match self.sender {
            Some(Sender::Http2(..)) => HttpVersion::Http2,
            _ => HttpVersion::Http1,
        }
    }

    /// Sends a request.
    ///
    /// # Errors
    /// There is no response. The error has the request if no byte of it was written.
    #[expect(clippy::result_large_err, reason = "the error is hyper's, and hands the request back")]
    pub fn send(
        &mut self,
        request: Request<Upload>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<Upload>>>> {
        use futures_util::future::Either;
        match self.sender.as_mut().expect("it is given back after its response") {
            Sender::Http1(sender) => Either::Left(sender.try_send_request(request)),
            Sender::Http2(sender, _) => Either::Right(sender.try_send_request(request)),
        }
    }

    /// Gives an HTTP/1 connection no further request.
    pub fn retire(&mut self) {
        _ = self.sender.take_if(|sender| matches!(sender, Sender::Http1(_)));
    }

    /// Offers it to further requests, after a complete response.
    pub fn give_back(&mut self) {
        if let Some(Sender::Http1(sender)) = self.sender.take()
            && !sender.is_closed()
        {
            keep(&self.target, Sender::Http1(sender), self.thread);
        }
    }
}

async fn start_http1(socket: Socket) -> hyper::Result<Sender> {
    let (sender, connection) = http1_builder().handshake(TokioIo::new(AppSocket::new(socket))).await?;
    tokio::spawn(connection.with_upgrades());
    Ok(Sender::Http1(sender))
}

async fn start_http2(socket: Socket) -> hyper::Result<Sender> {
    // Without this timeout, requests would go on joining a connection to a machine that is gone.
    let _broken = socket2::SockRef::from(&socket.0).set_tcp_user_timeout(Some(EDGE_CONNECT_TOTAL.into()));
    let (sender, mut connection) = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(WINDOW * STREAMS as u32)
        .max_header_list_size((HTTP_RESPONSE_HEAD_BYTES + HTTP2_FIELDS_OVERHEAD) as u32)
        .max_send_buf_size(2 * HTTP_HEAD_BYTES)
        .handshake(TokioIo::new(socket))
        .await?;

    // The instance may change its limit of streams at any time, so the connection's task publishes it on each poll.
    // The task holds a weak reference, because strong ones count the users of the connection.
    let stream_limit = Arc::new(AtomicUsize::new(STREAMS));
    let weak_limit = Arc::downgrade(&stream_limit);
    tokio::spawn(poll_fn(move |context| {
        if let Some(limit) = weak_limit.upgrade() {
            limit.store(connection.current_max_send_streams().min(STREAMS), Relaxed);
        }
        Pin::new(&mut connection).poll(context)
    }));
    Ok(Sender::Http2(sender, stream_limit))
}

/// Reads the heads that browsers read. Clients get them in regular form (RFC 9112, 5.1 and 5.2).
fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .title_case_headers(true)
        .max_headers(HTTP_FIELDS)
        .max_header_size(HTTP_RESPONSE_HEAD_BYTES)
        .max_buf_size(HTTP_RESPONSE_HEAD_BYTES)
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true);
    builder
}

fn is_fresh(used: Instant, now: Instant) -> bool {
    now < used + Duration::from(HTTP_POOL_IDLE)
}

fn keep(target: &Arc<Target>, sender: Sender, thread: ThreadId) {
    let mut pool = Pool::of(target).0.lock();
    if pool.all.len() >= HTTP_POOL {
        pool.all.remove(0);
    }
    pool.all.push(Kept { sender, thread, used: Instant::now() });
    if !pool.is_swept {
        pool.is_swept = true;
        tokio::spawn(sweep(Arc::clone(target)));
    }
}

/// Drops the connections that were not used for a while, until there are none. Requests in progress go on.
async fn sweep(target: Arc<Target>) {
    loop {
        tokio::time::sleep(Duration::from(HTTP_POOL_IDLE) / 4).await;
        let mut pool = Pool::of(&target).0.lock();
        let now = Instant::now();
        pool.all.retain(|kept| is_fresh(kept.used, now));
        if pool.all.is_empty() {
            pool.is_swept = false;
            return;
        }
    }
}
